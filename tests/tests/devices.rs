//! Devices and privileges in real containers. Loop devices of the test's own stand for GPUs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use proffer_client::rows::TaskRow;
use proffer_tests::cluster::mesos::{Scheduler, launch, merged, scalar, task};
use proffer_tests::cluster::{Cluster, Framework, Options, Ran, info, is_root, spec, until};
use proffer_types::container::UserNamespace;
use proffer_types::resources::ScalarKind;
use proffer_types::{Reason, TaskState};
use serde_json::{Value, json};

use super::images::busybox;
use super::images::registry::{Parts, Registry, layer};
use super::{LIMIT, good, ran_on};

/// Succeeds if the task has exactly the devices that its variable names, and can read them.
pub(super) const READS_ITS_OWN: &str = r#"read=; for card in /dev/card*; do read="$read,$(head -c 1 $card)"; done
[ "$read" = ",$PROFFER_DEVICES_GPUS" ]"#;

/// Loop devices that begin with their one-letter names, and a CDI spec that has them as /dev/card-NAME.
pub(super) struct Cards {
    dir: tempfile::TempDir,
    loops: Vec<String>,
}

impl Cards {
    pub(super) fn new(names: &str) -> Self {
        let mut cards = Self { dir: directory(), loops: Vec::new() };
        let mut devices = Vec::new();
        for name in names.chars() {
            let script = format!(
                "printf {name} >{name}.img; truncate -s 4096 {name}.img; loop=$(losetup --find --show {name}.img); \
                 echo $loop; cp -a $loop {name}; chown 0:6 {name}; chmod 660 {name}"
            );
            cards.loops.push(sh(cards.dir.path(), &script).trim().to_owned());
            let node = json!({"path": format!("/dev/card-{name}"), "hostPath": cards.dir.path().join(name.to_string())});
            devices.push(json!({"name": name, "containerEdits": {"deviceNodes": [node]}}));
        }
        let spec = json!({"cdiVersion": "0.6.0", "kind": "proffer.test/card", "devices": devices});
        write_spec(&cards.dir.path().join("cards.json"), &spec.to_string());
        cards
    }

    pub(super) fn offer(&self, cluster: &mut Cluster, agent: usize) {
        cluster.agents[agent].flag("--cdi-dirs", self.dir.path().to_str().expect("a text"));
        cluster.agents[agent].flag("--devices", "gpus=proffer.test/card");
    }
}

impl Drop for Cards {
    fn drop(&mut self) {
        for device in &self.loops {
            let _ = Command::new("losetup").args(["--detach", device]).status();
        }
    }
}

/// Not in /tmp, which may be mounted `noexec`.
fn directory() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("proffer-test").tempdir_in("/opt").expect("a directory")
}

fn sh(dir: &Path, script: &str) -> String {
    let ran = Command::new("sh").args(["-ec", script]).current_dir(dir).output().expect("a shell");
    assert!(ran.status.success(), "{script}: {ran:?}");
    String::from_utf8_lossy(&ran.stdout).into_owned()
}

/// By renaming, so that an agent never reads half of it.
fn write_spec(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).expect("a file");
    fs::set_permissions(&new, fs::Permissions::from_mode(0o644)).expect("ours");
    fs::rename(new, path).expect("renamed");
}

fn prepare() -> Cluster {
    Cluster::prepare(&Options { containerizer: "linux", ..Options::default() })
}

/// Serves `lib/box:1` without an entrypoint, which would take a script for its arguments.
async fn serve_image(busybox: &Path) -> Registry {
    Registry::serving(&[Parts::new("box", vec![layer(busybox)], json!({"Env": ["PATH=/bin"]}))]).await
}

/// `proffer LINE -- sh -c SCRIPT`.
async fn script(cluster: &Cluster, line: &str, script: &str) -> Ran {
    let args: Vec<&str> = line.split_whitespace().chain(["--", "sh", "-c", script]).collect();
    cluster.run(LIMIT, &args).await
}

pub(super) async fn running(cluster: &Cluster, count: usize) -> Vec<TaskRow> {
    until(&format!("{count} running tasks"), LIMIT, async || {
        let mut tasks = cluster.admin().tasks(&Default::default()).await.ok()?;
        tasks.retain(|task| task.status.state == TaskState::Running);
        (tasks.len() == count).then_some(tasks)
    })
    .await
}

/// Waits until the only agent offers so many GPUs and its explanation has `words`.
async fn agent_has(cluster: &Cluster, gpus: u64, words: &str) {
    until(&format!("{gpus} GPUs and `{words}`"), LIMIT, async || {
        let total = cluster.admin().agents().await.ok()?.pop()?.total.scalar(ScalarKind::Gpus);
        let list: Value =
            serde_json::from_str(&cluster.run(LIMIT, &["agent", "list", "-o", "json"]).await.stdout).ok()?;
        let why = cluster
            .run(LIMIT, &["agent", "explain", list["agents"][0]["agent_id"].as_str()?, "-o", "json"])
            .await;
        (total == gpus * 1_000 && why.stdout.contains(words)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn each_device_has_one_user_through_a_restart_of_the_agent() {
    let Some(busybox) = busybox("each_device_has_one_user_through_a_restart_of_the_agent") else { return };
    let (registry, cards) = (serve_image(busybox).await, Cards::new("ab"));
    let image = registry.image("lib/box:1");
    let mut cluster = prepare();
    cards.offer(&mut cluster, 0);
    let mut cluster = cluster.started().await;

    // On the host, the nodes belong to root:disk with mode 660.
    good(script(&cluster, "run --detach --name first --gpus 1", "exec sleep 3600").await);
    running(&cluster, 1).await;
    let second = format!("run --detach --name second --gpus 1 --user 1000 --image {image}");
    good(script(&cluster, &second, "exec sleep 3600").await);
    let mut tasks = running(&cluster, 2).await;
    tasks.sort_by_key(|task| task.launch);
    for (task, device) in tasks.iter().zip(["gpus=a", "gpus=b"]) {
        good(script(&cluster, &format!("exec {}", task.task_id), READS_ITS_OWN).await);
        let shown =
            super::json(cluster.run(LIMIT, &["task", "show", task.task_id.as_str(), "-o", "json"]).await);
        assert_eq!(shown["devices"], json!([device]));
    }

    cluster.agents[0].kill();
    cluster.agents[0].start();
    cluster.ready(LIMIT).await;
    let mut third = cluster
        .proffer(&cluster.addresses(), &["run", "--gpus", "1", "--", "sh", "-c", "head -c 1 /dev/card*"]);
    let third = third.stdout(Stdio::piped()).spawn().expect("proffer starts");
    good(script(&cluster, "run", "! ls /dev/card*").await);
    running(&cluster, 2).await;
    good(cluster.run(LIMIT, &["kill", tasks[1].task_id.as_str()]).await);
    let third =
        tokio::time::timeout(LIMIT, third.wait_with_output()).await.expect("in time").expect("its output");
    assert_eq!(String::from_utf8_lossy(&third.stdout).trim(), "b", "{third:?}");

    let mut framework = Framework::connect(&cluster.addresses(), info("others")).await;
    framework.launch(LIMIT, "half", &spec("cpus:0.1;mem:32MiB;gpus:0.5", &["true"]), None).await;
    assert_eq!(framework.end_of(LIMIT, "half").await.reason, Reason::ContainerRefused);
    framework.handle.teardown().await.expect("torn down");
    let mut framework = Framework::connect(&cluster.addresses(), info("host-users")).await;
    good(cluster.run(LIMIT, &["kill", tasks[0].task_id.as_str()]).await);
    let mut with_host_ids = spec("cpus:0.1;mem:32MiB;gpus:1", &["sh", "-c", READS_ITS_OWN]);
    Arc::make_mut(&mut with_host_ids).container.users = UserNamespace::Host;
    framework.launch(LIMIT, "host", &with_host_ids, None).await;
    assert_eq!(framework.end_of(LIMIT, "host").await.state, TaskState::Finished);
    framework.handle.teardown().await.expect("torn down");
    ran_on();
}

#[tokio::test]
async fn nvidias_spec_gives_a_task_one_gpu_and_its_libraries() {
    let Some(busybox) = busybox("nvidias_spec_gives_a_task_one_gpu_and_its_libraries") else { return };
    // Any shared library can stand for the driver's. The nodes are never opened.
    let maps = fs::read_to_string("/proc/self/maps").expect("this process's mappings");
    let library = maps.split_whitespace().find(|word| word.contains("/libgcc_s")).expect("Rust's unwinder");
    let dir = directory();
    let root = dir.path().to_str().expect("a text");
    let files = format!(
        "mkdir -p dev usr/bin usr/lib64 outside; mknod dev/nvidia0 c 195 0; mknod dev/nvidia1 c 195 1; \
         mknod dev/nvidiactl c 195 255; mknod dev/nvidia-uvm c 510 0; mknod dev/nvidia-uvm-tools c 510 1; \
         for file in bin/nvidia-smi lib64/libcuda.so.580.1 lib64/libnvidia-ml.so.570.86.15; do \
         install -m 755 {library} usr/$file; done"
    );
    sh(dir.path(), &files);
    // Without an image, a mount in /usr/bin would take one more for each of the machine's programs.
    let golden = include_str!("../../agent/tests/golden/nvidia-cdi.yaml")
        .replace("/mnt/driver", root)
        .replace("containerPath: /usr/bin/", "containerPath: /usr/lib64/");
    write_spec(&dir.path().join("nvidia.yaml"), &golden);

    // The directory of the driver's links leads out of this image.
    let mut link = tar::Header::new_gnu();
    link.set_entry_type(tar::EntryType::Symlink);
    link.set_size(0);
    link.set_mode(0o777);
    link.set_uid(0);
    link.set_gid(0);
    link.set_mtime(0);
    let mut hostile = tar::Builder::new(Vec::new());
    hostile.append_link(&mut link, "usr/lib64", format!("/../..{root}/outside")).expect("a link");
    let layers = vec![layer(busybox), hostile.into_inner().expect("an archive")];
    let process = json!({"Env": ["PATH=/bin", "NVIDIA_VISIBLE_DEVICES=all", "LD_LIBRARY_PATH=/own"]});
    let registry = Registry::serving(&[Parts::new("cuda", layers, process)]).await;

    let mut cluster = prepare();
    cluster.agents[0].flag("--cdi-dirs", root);
    let cluster = cluster.started().await;
    agent_has(&cluster, 0, "libcuda.so.570.86.15").await;
    write_spec(&dir.path().join("nvidia.yaml"), &golden.replace("libcuda.so.570.86.15", "libcuda.so.580.1"));
    agent_has(&cluster, 2, "").await;

    let nodes = "set -e; [ -c /dev/nvidia1 ]; [ -c /dev/nvidiactl ]; [ ! -e /dev/nvidia0 ]; [ -z \"$CUDA_VISIBLE_DEVICES\" ]";
    let loads = format!(
        "{nodes}; LD_PRELOAD=libcuda.so.1 grep -q libcuda /proc/self/maps; echo $PROFFER_DEVICES_GPUS"
    );
    assert_eq!(
        good(script(&cluster, "run --gpus 1", &loads).await),
        "GPU-11111111-2222-3333-4444-555555555555\n"
    );

    let run = format!("run --image {}", registry.image("lib/cuda:1"));
    let links = format!(
        "{nodes}; [ -L /usr/lib64/libcuda.so.1 ]; [ -s /usr/lib64/libcuda.so ]; echo $NVIDIA_VISIBLE_DEVICES $LD_LIBRARY_PATH"
    );
    assert_eq!(
        good(script(&cluster, &format!("{run} --gpus 1"), &links).await),
        "void /own:/dev/proffer-libraries\n"
    );
    assert_eq!(fs::read_dir(dir.path().join("outside")).expect("a directory").count(), 0);
    good(script(&cluster, &run, "! ls /dev/nvidia*").await);
    ran_on();
}

/// A driver with a library in /usr/lib/driver, and two images with a program that prints where its libraries are from.
const LIBRARIES: &str = r#"
library() { mkdir -p ${1%/*}; echo "const char *$2(void) { return \"$3\"; }" | cc -shared -fPIC -x c - -Wl,-soname,lib$2.so.1 -o $1; }
library ./libcuda.so.570 cuda driver; mknod gpu0 c 1 5; mknod gpu1 c 1 5
library root/opt/libnccl.so.1 nccl bundled; library root/usr/lib/driver/libnccl.so.1 nccl system
library root/usr/local/lib/libblas.so.1 blas local
printf %s 'int printf(const char *, ...); char *cuda(), *nccl(), *blas(); int main() { printf("%s %s %s\n", cuda(), nccl(), blas()); }' |
    cc -x c - -x none libcuda.so.570 root/opt/*.1 root/usr/local/lib/*.1 -Wl,--enable-new-dtags,-rpath,/opt -o root/show
cp -L --parents $(ldd /bin/true | grep -o '/[^ ]*') root
tar -cf plain.tar -C root .
mkdir root/etc; echo /usr/local/lib >root/etc/ld.so.conf; /sbin/ldconfig -r root
tar -cf cached.tar -C root ."#;

#[tokio::test]
async fn a_drivers_libraries_open_by_their_soname_and_displace_no_others() {
    const TEST: &str = "a_drivers_libraries_open_by_their_soname_and_displace_no_others";
    if !is_root(TEST) {
        return;
    }
    if Command::new("cc").arg("--version").output().is_err() {
        return println!("SKIPPED: {TEST}: there is no cc");
    }
    let dir = directory();
    sh(dir.path(), LIBRARIES);
    let path = |name: &str| dir.path().join(name);
    let gpu = |name| json!({"name": name, "containerEdits": {"deviceNodes": [{"path": format!("/dev/{name}"), "hostPath": path(name)}]}});
    let spec = json!({
        "cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": [gpu("gpu0"), gpu("gpu1")],
        "containerEdits": {
            "mounts": [{"hostPath": path("libcuda.so.570"), "containerPath": "/usr/lib/driver/libcuda.so.570"}],
            "hooks": [{"path": "/hook", "args": ["hook", "update-ldcache", "--folder", "/usr/lib/driver"]}],
        },
    });
    write_spec(&path("nvidia.json"), &spec.to_string());
    let image = |name: &'static str, env: &[&str]| {
        Parts::new(name, vec![fs::read(path(&format!("{name}.tar"))).expect("a layer")], json!({"Env": env}))
    };
    let registry =
        Registry::serving(&[image("plain", &["LD_LIBRARY_PATH=/usr/local/lib"]), image("cached", &[])]).await;
    let mut cluster = prepare();
    cluster.agents[0].flag("--cdi-dirs", dir.path().to_str().expect("a text"));
    cluster.agents[0].flag("--hostname", "gpu-node");
    let cluster = cluster.started().await;
    agent_has(&cluster, 2, "").await;
    let list = good(cluster.run(LIMIT, &["agent", "list"]).await);
    assert!(list.contains("GPUS\n") && list.ends_with(" 0/2\n"), "{list}");
    good(cluster.run(LIMIT, &["agent", "explain", "gpu-node"]).await);
    for name in ["lib/plain:1", "lib/cached:1"] {
        let run =
            ["run", "--gpus", "1", "--env", "LD_DEBUG=libs", "--image", &registry.image(name), "--", "/show"];
        let ran = cluster.run(LIMIT, &run).await;
        assert_eq!(ran.stderr.contains("(LD_LIBRARY_PATH)"), name == "lib/plain:1", "{ran:?}");
        assert_eq!(good(ran), "driver bundled local\n");
    }
    ran_on();
}

#[tokio::test]
async fn an_unhealthy_device_is_not_offered_and_a_hanging_check_blocks_nothing() {
    if !is_root("an_unhealthy_device_is_not_offered_and_a_hanging_check_blocks_nothing") {
        return;
    }
    let cards = Cards::new("ab");
    let verdict = cards.dir.path().join("verdict");
    let mut cluster = prepare();
    cards.offer(&mut cluster, 0);
    // It hangs until the test has written its output, and ends with the agent.
    let check =
        format!("until cat {} 2>/dev/null; do kill -0 $PPID || exit; sleep 0.2; done", verdict.display());
    cluster.agents[0].flag("--device-check", &check);
    let cluster = cluster.started().await;

    good(script(&cluster, "run --detach --name stays --gpus 1", "exec sleep 3600").await);
    let stays = running(&cluster, 1).await.remove(0);
    write_spec(&verdict, r#"{"name":"a","healthy":true} {"name":"b","healthy":false}"#);
    agent_has(&cluster, 1, "unhealthy").await;
    let overview = crate::volumes::web::page(&cluster.masters[0].address, "/ui").await;
    assert!(overview.contains("reports it as unhealthy"), "{overview}");
    good(script(&cluster, &format!("exec {}", stays.task_id), READS_ITS_OWN).await);
    good(cluster.run(LIMIT, &["kill", stays.task_id.as_str()]).await);
    running(&cluster, 0).await;
}

#[tokio::test]
async fn shared_devices_and_privileges_are_for_the_roles_that_the_agent_names() {
    let Some(busybox) = busybox("shared_devices_and_privileges_are_for_the_roles_that_the_agent_names")
    else {
        return;
    };
    let (registry, cards) = (serve_image(busybox).await, Cards::new("ab"));
    let (image, other) = (registry.image("lib/box:1"), &cards.loops[0]);
    // The emulated machine has no FUSE.
    let shared = if fs::File::open("/dev/fuse").is_ok() { "/dev/fuse" } else { cards.loops[1].as_str() };
    let mut cluster = prepare();
    cluster.agents[0].flag("--shared-devices", &format!("{shared}@eng"));
    cluster.agents[0].flag("--privileged-roles", "ops");
    let cluster = cluster.started().await;

    let has = |set: &str| format!("grep -q 'CapEff:.0*{set}$' /proc/self/status");
    let mounts = format!("mkdir /tmp/m && {} mount -t tmpfs none /tmp/m", busybox.display());
    let owns_node = format!("[ $(head -c 1 {other}) = a ] && [ -w /proc/sys/kernel/hostname ]");
    for (flags, test) in [
        (format!("eng/ml --device {shared}"), format!("true <>{shared} && [ ! -e {other} ]")),
        (format!("eng --device {shared} --image {image} --user 1000"), format!("true <>{shared}")),
        (format!("eng --image {image} --user 0 --cap-drop ALL --cap-add CHOWN"), has("01")),
        ("ops --cap-add NET_ADMIN".to_owned(), format!("{} && [ ! -e {other} ]", has("a00415fb"))),
        ("ops --cap-add NET_RAW".to_owned(), "grep -q 'Seccomp:.2' /proc/self/status".to_owned()),
        ("ops --cap-add SYS_ADMIN".to_owned(), mounts),
        ("ops --privileged".to_owned(), owns_node.clone()),
        (format!("ops --privileged --image {image} --user 0"), owns_node),
        (
            format!("ops --privileged --image {image} --user 1000"),
            format!("[ $(id -u) = 1000 ] && {}", has("0")),
        ),
        (format!("ops --pid host --image {image} --user 0"), has("a00405fb")),
        ("ops --pid host".to_owned(), format!("[ -d /proc/{} ] && [ $PPID != 1 ]", std::process::id())),
    ] {
        let ran = script(&cluster, &format!("run --role {flags}"), &format!("{test} && echo passed")).await;
        assert_eq!(ran.stdout, "passed\n", "{flags}: {ran:?}");
    }
    for (flags, why) in [
        (format!("ops --device {shared}"), "--shared-devices"),
        (format!("eng --device {other}"), "--shared-devices"),
        ("eng --privileged".to_owned(), "--privileged-roles"),
        ("eng --cap-add NET_RAW".to_owned(), "--privileged-roles"),
        ("ops --privileged --user nobody".to_owned(), "only root has capabilities"),
    ] {
        let refused = script(&cluster, &format!("run --role {flags}"), "true").await;
        assert!(refused.code == Some(125) && refused.stderr.contains(why), "{flags}: {refused:?}");
    }
    ran_on();
}

#[tokio::test]
async fn a_mesos_framework_gets_gpus_and_privileges() {
    let Some(busybox) = busybox("a_mesos_framework_gets_gpus_and_privileges") else { return };
    let (registry, cards) = (serve_image(busybox).await, Cards::new("ab"));
    let mut cluster = prepare();
    cards.offer(&mut cluster, 0);
    cluster.agents[0].flag("--privileged-roles", "/");
    let cluster = cluster.started().await;
    let capable = json!({"capabilities": [{"type": "GPU_RESOURCES"}]});
    let mut scheduler = Scheduler::subscribe(&cluster.masters[0].address, capable).await;

    let resources = [scalar("cpus", 0.1), scalar("mem", 32.0), scalar("gpus", 1.0)];
    scheduler
        .operate(&[launch(&[merged(task("gpu", READS_ITS_OWN), json!({"resources": resources}))])])
        .await;
    scheduler.state("gpu", "TASK_FINISHED").await;
    let reads = format!("[ $(head -c 1 {}) = b ]", cards.loops[1]);
    for (name, privileged, end) in [("root", true, "TASK_FINISHED"), ("plain", false, "TASK_FAILED")] {
        let docker = json!({"image": registry.image("lib/box:1"), "privileged": privileged});
        let container = json!({"container": {"type": "DOCKER", "docker": docker}});
        scheduler.operate(&[launch(&[merged(task(name, &reads), container)])]).await;
        scheduler.state(name, end).await;
    }
    ran_on();
}

/// From the response to an Accept until the task's terminal status, alternately with and without a device.
#[tokio::test]
#[ignore = "a measurement"]
async fn launch_time() {
    const LAUNCHES: usize = 100;
    if !is_root("launch_time") {
        return;
    }
    let cards = Cards::new("a");
    let mut cluster = prepare();
    cards.offer(&mut cluster, 0);
    let cluster = cluster.started().await;
    let mut framework = Framework::connect(&cluster.addresses(), info("launches")).await;
    let specs =
        ["cpus:0.1;mem:32MiB", "cpus:0.1;mem:32MiB;gpus:1"].map(|resources| spec(resources, &["/bin/true"]));
    let mut times = [Vec::new(), Vec::new()];
    for number in 0..2 * LAUNCHES {
        let task = format!("t{number}");
        framework.launch(LIMIT, &task, &specs[number % 2], None).await;
        let accepted = Instant::now();
        assert_eq!(framework.end_of(LIMIT, &task).await.state, TaskState::Finished);
        times[number % 2].push(accepted.elapsed());
    }
    framework.handle.teardown().await.expect("torn down");
    let [without, with] = times.map(|mut times| {
        times.sort_unstable();
        times[LAUNCHES / 2].as_secs_f64() * 1e3
    });
    println!(
        "{}",
        json!({"launches": LAUNCHES, "median_ms": without, "median_with_device_ms": with, "ratio": with / without})
    );
}
