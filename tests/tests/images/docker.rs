//! What users of Docker expect: its process model, host names, users, volumes and flags.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proffer_tests::cluster::{Cluster, Framework, Options, info, spec, until};
use proffer_types::container::{Check, Container, Probe};
use proffer_types::{Reason, TaskSpec, TaskState};
use serde_json::Value;

use super::super::{LIMIT, good, json, ran_on};
use super::registry::Registry;
use super::{busybox, cluster, page};

/// Runs a script in `image` with flags that are separated by spaces.
async fn run(cluster: &Cluster, image: &str, flags: &str, script: &str) -> proffer_tests::cluster::Ran {
    let flags: Vec<&str> = flags.split_whitespace().collect();
    cluster.run(LIMIT, &[&["run", "--image", image][..], &flags, &["--", script]].concat()).await
}

async fn prints(cluster: &Cluster, task: &str, wanted: &str) {
    until(wanted, LIMIT, async || (cluster.run(LIMIT, &["logs", task]).await.stdout == wanted).then_some(()))
        .await;
}

/// Stops a task with a grace period that no test outlasts.
async fn stopped(cluster: &Cluster, task: &str) -> Value {
    good(cluster.run(LIMIT, &["kill", "--grace", "50m", task]).await);
    until("it has stopped", LIMIT, async || {
        let shown = json(cluster.run(LIMIT, &["task", "show", task, "-o", "json"]).await);
        (shown["state"] == "KILLED").then_some(shown)
    })
    .await
}

#[tokio::test]
async fn without_init_the_command_is_pid_1_and_alone_gets_the_stop_signal() {
    let Some(busybox) = busybox("without_init_the_command_is_pid_1_and_alone_gets_the_stop_signal") else {
        return;
    };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let cluster = cluster("cpus:4;mem:4GiB").await;

    let script = "echo $$ $(id -u) $(ls /proc/1/fd) > /tmp/x; cat /tmp/x > /proc/1/fd/1; exit 7";
    let ran = run(&cluster, &image, "--no-init", script).await;
    assert!(ran.code == Some(7) && ran.stdout.starts_with("1 1000 0 1 2"), "{ran:?}");
    // It is confined as a child of init is, and inherits no descriptor.
    let script = "grep -E '^(Cap|NoNewPrivs|Seccomp|Sig(Blk|Ign))' /proc/self/status; exec ls /proc/self/fd";
    for user in ["web", "root"] {
        let with_init = good(run(&cluster, &image, &format!("-u {user}"), script).await);
        assert!(with_init.contains("Seccomp:\t2"), "{with_init}");
        assert_eq!(good(run(&cluster, &image, &format!("-u {user} --no-init"), script).await), with_init);
    }
    let missing = run(&cluster, &image, "--no-init --no-entrypoint", "/nothing").await;
    assert_eq!(missing.code, Some(127), "{missing:?}");
    let hungry =
        run(&cluster, &image, "--no-init --name hungry --mem 8MiB", "exec busybox tail /dev/zero").await;
    let shown = json(cluster.run(LIMIT, &["task", "show", "hungry", "-o", "json"]).await);
    assert_eq!(shown["reason"], "oom", "{hungry:?}");

    // An init system is PID 1 without the flag.
    let init = cluster.dir().join("init");
    std::fs::write(&init, "#!/bin/sh\necho $$\n").expect("a file of ours");
    std::fs::set_permissions(&init, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("ours");
    let flags = format!("--no-entrypoint --file /init={}", init.display());
    assert_eq!(good(run(&cluster, &image, &flags, "/init").await), "1\n");

    let script = "trap 'echo > /tmp/stop' TERM
        sh -c 'echo ready; until [ -e /tmp/stop ]; do sleep 0.05; done; echo drained' & wait; wait; exit 3";
    good(run(&cluster, &image, "--no-init -d --name drains", script).await);
    good(run(&cluster, &image, "--no-init -d --name deaf", "echo ready; exec sleep 3600").await);
    prints(&cluster, "drains", "ready\n").await;
    prints(&cluster, "deaf", "ready\n").await;
    until("sleep is PID 1", LIMIT, async || {
        let name = good(cluster.run(LIMIT, &["exec", "deaf", "--", "cat", "/proc/1/comm"]).await);
        (name == "sleep\n").then_some(())
    })
    .await;
    assert_eq!(stopped(&cluster, "drains").await["exit_code"], 3);
    prints(&cluster, "drains", "ready\ndrained\n").await;
    assert_eq!(stopped(&cluster, "deaf").await["signal"], 9);

    // tini and dumb-init install no handler: they wait in sigwait(3).
    if Path::new("/usr/bin/python3").exists() {
        let script = "import signal; signal.pthread_sigmask(signal.SIG_BLOCK, [15]); print('ready', flush=True); \
                      exit(signal.sigwait([15]))";
        let typed = ["run", "--no-init", "-d", "--name", "waits", "--", "/usr/bin/python3", "-c", script];
        good(cluster.run(LIMIT, &typed).await);
        prints(&cluster, "waits", "ready\n").await;
        assert_eq!(stopped(&cluster, "waits").await["exit_code"], 15);
    }
    ran_on();
}

#[tokio::test]
async fn without_init_groups_and_checks_work_and_nothing_outlives_its_supervisor() {
    let test = "without_init_groups_and_checks_work_and_nothing_outlives_its_supervisor";
    let Some(busybox) = busybox(test) else { return };
    let registry = Registry::start(busybox).await;
    let cluster = cluster("cpus:4;mem:4GiB").await;
    let mut framework = Framework::connect(&cluster.addresses(), info("pid1")).await;
    let member = |argv: &[&str]| TaskSpec {
        user: "root".into(),
        container: Container {
            image: registry.image("lib/box:1"),
            no_entrypoint: true,
            no_init: true,
            ..Container::default()
        },
        ..(*spec("cpus:1;mem:64MiB", argv)).clone()
    };
    let needed = "cpus:2;mem:128MiB";
    let members = [("early", member(&["echo", "ran"])), ("wrong", member(&["/etc/passwd"]))];
    framework.launch_group(LIMIT, needed, &members.map(|(name, spec)| (name, Arc::new(spec)))).await;
    assert_eq!(framework.end_of(LIMIT, "early").await.reason, Reason::GroupNotStarted);
    assert_eq!(framework.end_of(LIMIT, "wrong").await.reason, Reason::ExecFailed);

    // Changing the user clears the signal that a process gets when its parent dies.
    let writer = member(&["sh", "-c", "echo $$ > /dev/shm/pid; exec busybox su web -c 'exec sleep 3600'"]);
    let probe = Probe::Command(["grep", "-x", "1", "/dev/shm/pid"].map(str::to_owned).into());
    let readiness = Some(Check { probe, delay_ms: 0, interval_ms: 100, timeout_ms: 20_000 });
    let reader = TaskSpec { readiness, ..member(&["sleep", "3600"]) };
    framework
        .launch_group(LIMIT, needed, &[("writer", Arc::new(writer)), ("reader", Arc::new(reader))])
        .await;
    framework.until("it is ready", LIMIT, |it| it.status("reader")?.ready.filter(|ready| *ready)).await;
    for supervisor in cluster.supervisors(0) {
        kill(Pid::from_raw(supervisor), Signal::SIGKILL).expect("a supervisor of this cluster");
    }
    assert_eq!(framework.end_of(LIMIT, "writer").await.state, TaskState::Failed);
    assert_eq!(framework.end_of(LIMIT, "reader").await.state, TaskState::Failed);
    assert_eq!(cluster.end(), Vec::<String>::new());
    ran_on();
}

#[tokio::test]
async fn flags_of_docker_set_user_directory_environment_and_host_name() {
    let Some(busybox) = busybox("flags_of_docker_set_user_directory_environment_and_host_name") else {
        return;
    };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let cluster = cluster("cpus:4;mem:4GiB;ports:[31761-31763]").await;
    let file = cluster.dir().join("env");
    std::fs::write(&file, "\u{feff}A=file\r\n# comment\r\nB=file\r\n").expect("a file of ours");
    let flags = format!("-u 7:8 -w /new/dir --hostname box --env-file {} -e B=flag", file.display());
    let script = "echo $(id -u) $(id -g) $PWD $A $B; busybox env | grep ^HOSTNAME=; touch file";
    assert_eq!(good(run(&cluster, &image, &flags, script).await), "7 8 /new/dir file flag\nHOSTNAME=box\n");
    assert_eq!(good(run(&cluster, &image, "-u web:video", "id -u; id -g").await), "1000\n44\n");

    // A server that listens on the address of its host name, behind the second of its ports.
    let script =
        "echo $PORT0 $PORT1 $PORT2 > /tmp/index.html; exec httpd -f -h /tmp -p $(busybox hostname -i):8080";
    good(run(&cluster, &image, "-d --name web -p 31763:90,31761:8080,70", script).await);
    assert_eq!(until("its page", LIMIT, async || page(31761).await).await, "31763 31761 31762");

    let exec = async |flags: &[&str], script: &str| {
        cluster.run(LIMIT, &[&["exec"][..], flags, &["web", "--", "sh", "-c", script]].concat()).await
    };
    let script =
        "echo $(id -u) $FROM $A; busybox chown 5 /tmp/index.html; echo new:x:77:78::/new: >> /etc/passwd";
    assert_eq!(good(exec(&["--user", "root", "-e", "A=1"], script).await), "0 image 1\n");
    assert_eq!(
        good(exec(&["-u", "new"], "echo $(id -u) $(id -g) $HOME > /dev/stdout").await),
        "77 78 /new\n"
    );
    let unknown = exec(&["-u", "nemo"], "true").await;
    assert!(unknown.code != Some(0) && unknown.stderr.contains("no user \"nemo\""), "{unknown:?}");
    ran_on();
}

#[tokio::test]
async fn exec_as_a_user_of_the_node_is_limited_like_a_launch() {
    let Some(_) = busybox("exec_as_a_user_of_the_node_is_limited_like_a_launch") else { return };
    let mut cluster = Cluster::prepare(&Options { containerizer: "linux", ..Options::default() });
    cluster.agents[0].flag("--user-namespaces", "off");
    cluster.agents[0].flag("--task-users", "daemon,root");
    let cluster = cluster.started().await;
    good(cluster.run(LIMIT, &["run", "-d", "--name", "idle", "--", "sleep", "3600"]).await);
    let exec = async |user| cluster.run(LIMIT, &["exec", "--user", user, "idle", "--", "id", "-un"]).await;
    assert_eq!(good(exec("daemon").await), "daemon\n");
    for (user, why) in
        [("bin", "--task-users"), ("daemon:0", "user namespace"), ("root", "started as that user")]
    {
        let refused = exec(user).await;
        assert!(refused.code != Some(0) && refused.stderr.contains(why), "{user}: {refused:?}");
    }
    ran_on();
}

/// A bind mount that this test has made.
struct Bound(PathBuf);

impl Drop for Bound {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
    }
}

#[tokio::test]
async fn mounts_below_a_volume_are_visible_and_as_writable_as_the_volume() {
    let Some(busybox) = busybox("mounts_below_a_volume_are_visible_and_as_writable_as_the_volume") else {
        return;
    };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let mut cluster = Cluster::prepare(&Options { containerizer: "linux", ..Options::default() });
    let (volumes, disk) = (cluster.dir().join("volumes"), cluster.dir().join("disk"));
    let below = volumes.join("proffer-disk");
    for dir in [&below, &disk] {
        std::fs::create_dir_all(dir).expect("a directory of ours");
    }
    std::fs::set_permissions(&volumes, std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("ours");
    cluster.agents[0].flag("--volume-dirs", volumes.to_str().expect("a text"));
    let cluster = cluster.started().await;
    nix::mount::mount(Some(&disk), &below, None::<&str>, nix::mount::MsFlags::MS_BIND, None::<&str>)
        .expect("a mount");
    let _bound = Bound(below);

    let flags = format!("-u root -v {0}:/rw:Z -v {0}:/ro:ro,z", volumes.display());
    let script = "echo rows > /rw/proffer-disk/table; cat /ro/proffer-disk/table; touch /ro/proffer-disk/x || echo fixed";
    assert_eq!(good(run(&cluster, &image, &flags, script).await), "rows\nfixed\n");
    assert!(disk.join("table").exists());
    ran_on();
}
