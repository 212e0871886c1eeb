//! Tasks with images: their files, users and commands, networks of their own, and what becomes of them in a crash.

mod docker;
mod kernels;
mod mounts;
mod networks;
pub(super) mod registry;
mod roles;

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use proffer_tests::cluster::{Cluster, Framework, Options, info, is_root, ran, spec, until};
use proffer_types::TaskSpec;
use proffer_types::container::{Container, File, UserNamespace};
use registry::{Parts, Registry};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::ChildStderr;

use super::secured::{on_master, tokens};
use super::{LIMIT, good, json, ran_on};

/// What an image is made of; `None`, with the reason told, where it cannot be used.
pub(super) fn busybox(test: &str) -> Option<&'static Path> {
    let path = ["/bin/busybox", "/usr/bin/busybox"].map(Path::new).into_iter().find(|path| path.is_file());
    match is_root(test) {
        true if path.is_none() => {
            println!("SKIPPED: {test}: there is no busybox (Debian's package busybox-static)");
            None
        }
        true => path,
        false => None,
    }
}

async fn cluster(resources: &'static str) -> Cluster {
    Cluster::start(Options { containerizer: "linux", resources, ..Options::default() }).await
}

#[tokio::test]
async fn a_task_has_files_user_and_command_of_its_image() {
    let Some(busybox) = busybox("a_task_has_files_user_and_command_of_its_image") else { return };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let cluster = cluster("cpus:4;mem:4GiB").await;

    // The image's command, as its user, in its directory.
    let said = good(cluster.run(LIMIT, &["run", "--image", &image]).await);
    assert_eq!(said, "uid=1000(web) gid=1000(web) groups=44(video) image /srv\n");
    // What is typed follows the entrypoint, and a variable of the task counts more.
    let typed = ["run", "--image", &image, "--env", "FROM=task", "--", "echo $FROM; cat /srv/index.html"];
    assert_eq!(good(cluster.run(LIMIT, &typed).await), "task\nhello\n");
    // Nothing of the node is seen, and the image stays as it is for the next task.
    let own = cluster.dir().join("own.conf");
    std::fs::write(&own, "own\n").expect("a file of ours");
    let file = format!("/etc/app/own.conf={}", own.display());
    let script =
        "cat /etc/app/own.conf; ls /; echo changed > /tmp/x; touch /srv/new 2>&1; grep -c . /etc/hosts";
    let typed = [
        "run",
        "--image",
        &image,
        "--user",
        "root",
        "--file",
        &file,
        "--no-entrypoint",
        "--",
        "/bin/sh",
        "-c",
        script,
    ];
    let said = good(cluster.run(LIMIT, &typed).await);
    assert!(said.starts_with("own\nbin\ndev\netc\nmnt\nproc\nsrv\nsys\ntmp\n"), "{said}");
    // Files may take all of their 64 KiB, and a program stays one.
    let typed = ["run", "--image", &image, "--file", &file, "--", "/etc/app/own.conf"];
    std::fs::set_permissions(&own, std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("ours");
    let program = |bytes: usize| {
        b"#!/bin/sh\nwc -c < $0\n"
            .iter()
            .copied()
            .chain(std::iter::repeat(b'#'))
            .take(bytes)
            .collect::<Vec<u8>>()
    };
    std::fs::write(&own, program(65_536)).expect("a file of ours");
    assert_eq!(good(cluster.run(LIMIT, &typed).await), "65536\n");
    std::fs::write(&own, program(65_537)).expect("a file of ours");
    let refused = cluster.run(LIMIT, &typed).await;
    assert!(refused.stderr.contains("more than 65536 bytes in all"), "{refused:?}");
    let next = good(cluster.run(LIMIT, &["run", "--image", &image, "--", "ls /srv /tmp"]).await);
    assert_eq!(next, "/srv:\nindex.html\n\n/tmp:\n");
    assert_eq!(registry.blobs_served(), 2, "the configuration and the layer, once each");
    ran_on();
}

#[tokio::test]
async fn directories_that_an_image_only_names_are_there() {
    let Some(busybox) = busybox("directories_that_an_image_only_names_are_there") else { return };
    let image = |name: &str, volumes: serde_json::Value| {
        let script = "pwd; busybox stat -c '%n %u' . /var /var/data /srv; ls /srv";
        let process = serde_json::json!({
            "User": "web", "WorkingDir": "/app", "Volumes": volumes, "Cmd": ["/bin/sh", "-c", script],
        });
        Parts::new(name, vec![registry::layer(busybox)], process)
    };
    let few = ["/var/data/", "/srv", "/proc/x", "/etc/passwd"].map(|path| (path, serde_json::json!({})));
    let many = (0..65).map(|n| (format!("/{n}"), serde_json::json!({})));
    let registry =
        Registry::serving(&[image("few", few.into_iter().collect()), image("many", many.collect())]).await;
    let cluster = cluster("cpus:4;mem:4GiB").await;
    let said = good(cluster.run(LIMIT, &["run", "--image", &registry.image("lib/few:1")]).await);
    assert_eq!(said, "/app\n. 1000\n/var 0\n/var/data 1000\n/srv 0\nindex.html\n");
    let refused = cluster.run(LIMIT, &["run", "--image", &registry.image("lib/many:1")]).await;
    assert!(refused.code == Some(125) && refused.stderr.contains("more than 64 volumes"), "{refused:?}");
    ran_on();
}

#[tokio::test]
async fn files_belong_to_whom_a_task_runs_as() {
    let Some(busybox) = busybox("files_belong_to_whom_a_task_runs_as") else { return };
    let registry = Registry::start(busybox).await;
    let cluster = cluster("cpus:4;mem:4GiB").await;
    let mut framework = Framework::connect(&cluster.addresses(), info("owners")).await;
    for (name, users, uid) in [("own", UserNamespace::Default, 1000), ("nodes", UserNamespace::Host, 65534)] {
        let files = vec![File { path: "/key".into(), content: "mine\n".into(), mode: 0o400, owner: None }];
        let container =
            Container { image: registry.image("lib/box:1"), users, files, ..Container::default() };
        let reads = TaskSpec { container, ..(*spec("cpus:1;mem:64MiB", &["id -u; cat /key"])).clone() };
        framework.launch(LIMIT, name, &Arc::new(reads), None).await;
        framework.end_of(LIMIT, name).await;
        assert_eq!(good(cluster.run(LIMIT, &["logs", name]).await), format!("{uid}\nmine\n"));
    }
    ran_on();
}

#[tokio::test]
async fn root_of_an_image_becomes_another_user() {
    let Some(busybox) = busybox("root_of_an_image_becomes_another_user") else { return };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let cluster = cluster("cpus:4;mem:4GiB").await;
    // It opens its output again, as servers do that write their log to a link.
    let script = "id; busybox chown -R web /srv; exec busybox su web -c '
        id; echo mine > /srv/index.html; echo again > /dev/stdout; echo again > /dev/stderr; exec sleep 3600'";
    good(
        cluster
            .run(
                LIMIT,
                &["run", "--detach", "--name", "root", "--image", &image, "--user", "root", "--", script],
            )
            .await,
    );
    let wanted = "uid=0(root) gid=0(root)\nuid=1000(web) gid=1000(web) groups=44(video),1000(web)\nagain\n";
    until("its output", LIMIT, async || {
        let said = cluster.run(LIMIT, &["logs", "root"]).await;
        (said.stdout == wanted && said.stderr == "again\n").then_some(())
    })
    .await;
    let script = "cat /srv/index.html; busybox su web -c 'echo inside > /dev/stdout; cat < /dev/stdin'";
    let said = good(cluster.run(LIMIT, &["exec", "root", "--", "sh", "-c", script]).await);
    assert_eq!(said, "mine\ninside\n");
    // It gets the signal although it is not the user that the task started as.
    good(cluster.run(LIMIT, &["kill", "--grace", "100s", "root"]).await);
    until("its end", LIMIT, async || {
        let task = json(cluster.run(LIMIT, &["task", "show", "root", "-o", "json"]).await);
        (task["state"] == "KILLED" && task["signal"] == 15).then_some(())
    })
    .await;
    ran_on();
}

#[tokio::test]
async fn two_tasks_listen_on_one_port_and_outlive_the_agent() {
    let Some(busybox) = busybox("two_tasks_listen_on_one_port_and_outlive_the_agent") else { return };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let mut cluster = cluster("cpus:4;mem:4GiB;ports:[31741-31742]").await;
    for name in ["one", "two"] {
        let served =
            format!("mkdir /tmp/w; echo {name} > /tmp/w/index.html; exec /bin/httpd -f -p 8080 -h /tmp/w");
        let typed =
            ["run", "--detach", "--name", name, "--image", &image, "--publish", "8080", "--", &served];
        good(cluster.run(LIMIT, &typed).await);
    }
    let both = async || {
        let mut said = [page(31741).await?, page(31742).await?];
        said.sort();
        (said == ["one", "two"]).then_some(())
    };
    until("both answer on ports of their own", LIMIT, both).await;

    cluster.agents[0].kill();
    until("they need no agent", LIMIT, both).await;
    cluster.agents[0].start();
    until("the agent knows them again", LIMIT, async || {
        let listed = good(cluster.run(LIMIT, &["ps"]).await);
        (listed.matches("RUNNING").count() == 2).then_some(())
    })
    .await;
    until("nobody touched them", LIMIT, both).await;
    good(cluster.run(LIMIT, &["kill", "one", "two"]).await);
    let layers = cluster.agents[0].dir.join("layers");
    until("nothing is left of them", LIMIT, async || {
        let is_empty = std::fs::read_dir(&layers).ok()?.next().is_none();
        (is_empty && page(31741).await.is_none() && page(31742).await.is_none()).then_some(())
    })
    .await;
    ran_on();
}

/// The first line of what is served on a port of this machine.
pub(super) async fn page(port: u16) -> Option<String> {
    let get = async {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await.ok()?;
        Some(text.split("\r\n\r\n").nth(1)?.trim().to_owned())
    };
    tokio::time::timeout(Duration::from_secs(2), get).await.ok()?
}

#[tokio::test]
async fn a_pull_goes_on_after_a_crash_and_ends_with_its_task() {
    let Some(busybox) = busybox("a_pull_goes_on_after_a_crash_and_ends_with_its_task") else { return };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let mut cluster = cluster("cpus:4;mem:4GiB").await;
    registry.hold(true);
    let mut task = cluster.proffer(&cluster.addresses(), &["run", "--image", &image, "--", "echo once"]);
    task.kill_on_drop(true);
    let task = tokio::spawn(ran(task, LIMIT));
    until("the pull waits for its layer", LIMIT, async || registry.is_asked().then_some(())).await;
    cluster.agents[0].kill();
    cluster.agents[0].start();
    registry.hold(false);
    assert_eq!(good(task.await.expect("no panic")), "once\n");

    // One that waits for its image ends at once when it is killed.
    registry.hold(true);
    let other = registry.image("lib/other:1");
    let typed = ["run", "--name", "late", "--image", &other, "--", "true"];
    let mut late = cluster.proffer(&cluster.addresses(), &typed);
    let mut late = late.stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("the program");
    let mut said = BufReader::new(late.stderr.take().expect("a pipe")).lines();
    told(&mut said, "lib/other:1: downloading, 0 of ").await;
    until("the other pull waits", LIMIT, async || registry.is_asked().then_some(())).await;
    until("its status says how far it is", LIMIT, async || {
        good(cluster.run(LIMIT, &["task", "show", "late"]).await).contains("downloading, 0 of ").then_some(())
    })
    .await;
    good(cluster.run(LIMIT, &["kill", "late"]).await);
    until("it is over", LIMIT, async || {
        let listed = good(cluster.run(LIMIT, &["ps", "--all"]).await);
        listed.contains("killed_during_launch").then_some(())
    })
    .await;

    // An operator's pull ends with the agent, and holds nothing afterwards.
    let mut pull = cluster.proffer(&cluster.addresses(), &["image", "pull", &other]);
    let pull = pull.kill_on_drop(true).spawn().expect("the program");
    let hold = cluster.agents[0].dir.with_file_name("run").join("image-holds/pull-0");
    until("the pull holds its image", LIMIT, async || hold.is_symlink().then_some(())).await;
    cluster.agents[0].kill();
    drop(pull);
    cluster.agents[0].start();
    until("the hold is gone", LIMIT, async || (!hold.is_symlink()).then_some(())).await;
    ran_on();
}

#[tokio::test]
async fn volumes_are_mounted_and_images_are_kept_in_order() {
    let Some(busybox) = busybox("volumes_are_mounted_and_images_are_kept_in_order") else { return };
    let registry = Registry::start(busybox).await;
    let (image, other) = (registry.image("lib/box:1"), registry.image("lib/other:1"));
    let options = Options { containerizer: "linux", resources: "cpus:4;mem:4GiB", ..Options::default() };
    let mut cluster = Cluster::prepare(&options);
    // Only root enters it, and what is in it may be anybody's.
    let volumes = cluster.dir().join("volumes");
    let shared = volumes.join("shared");
    std::fs::create_dir_all(&shared).expect("a directory of ours");
    std::fs::set_permissions(&volumes, std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("ours");
    std::os::unix::fs::chown(&shared, Some(1000), Some(1000)).expect("it is ours, and this is root");
    let shared = shared.to_str().expect("a text").to_owned();
    cluster.agents[0].flag("--volume-dirs", volumes.to_str().expect("a text"));
    let cluster = cluster.started().await;

    let tools = format!("/opt/tools=image:{other}");
    let [data, read] = [format!("/data={shared}"), format!("{shared}:/read:ro")];
    let volumes =
        ["--volume", &data, "--volume", &read, "--volume", &tools, "--volume", "/cache=memory:1MiB"];
    let script = "echo kept > /data/file && cat /read/file; touch /read/x 2>/dev/null || echo fixed
        cat /opt/tools/srv/index.html; head -c 2000000 /dev/zero > /cache/x 2>/dev/null || wc -c < /cache/x";
    let typed = [&["run", "--image", &image][..], &volumes, &["--", script]].concat();
    assert_eq!(good(cluster.run(LIMIT, &typed).await), "kept\nfixed\nhello\n1048576\n");
    assert_eq!(std::fs::read_to_string(format!("{shared}/file")).expect("it was written"), "kept\n");
    let refused = cluster.run(LIMIT, &["run", "--image", &image, "--volume", "/x=/etc", "--", "true"]).await;
    assert!(refused.code != Some(0) && refused.stderr.contains("--volume-dirs"), "{refused:?}");

    // The tag is known by its digest, and what nobody has can go.
    let listed = good(cluster.run(LIMIT, &["image", "list", "-o", "json"]).await);
    let listed: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
    let images = listed["images"].as_array().expect("a list");
    assert_eq!(images.len(), 2, "{listed}");
    let digest =
        images.iter().find(|of| of["names"][0].as_str().is_some_and(|name| name.contains("lib/box")));
    let digest = digest.expect("it was run")["digest"].as_str().expect("a digest").to_owned();
    let sleeps = ["run", "--detach", "--name", "sleeps", "--image", &image, "--", "sleep 3600"];
    good(cluster.run(LIMIT, &sleeps).await);
    until("the task tells its digest", LIMIT, async || {
        let shown = good(cluster.run(LIMIT, &["task", "show", "sleeps", "-o", "json"]).await);
        let shown: serde_json::Value = serde_json::from_str(&shown).expect("JSON");
        (shown["image_digest"] == digest.as_str()).then_some(())
    })
    .await;
    assert!(good(cluster.run(LIMIT, &["task", "show", "sleeps"]).await).contains(&digest));
    let said = good(cluster.run(LIMIT, &["image", "prune"]).await);
    assert!(said.starts_with("removed 1 image"), "{said}");
    good(cluster.run(LIMIT, &["kill", "sleeps"]).await);
    until("nobody has it", LIMIT, async || {
        let said = good(cluster.run(LIMIT, &["image", "prune"]).await);
        said.starts_with("removed 1 image").then_some(())
    })
    .await;
    let said = good(cluster.run(LIMIT, &["image", "pull", &image]).await);
    assert!(said.contains(&digest), "{said}");
    let missing = cluster.run(LIMIT, &["image", "pull", &registry.image("lib/nothing:1")]).await;
    assert!(missing.code != Some(0) && missing.stderr.contains("check the name and the tag"), "{missing:?}");
    ran_on();
}

#[tokio::test]
async fn a_path_that_cannot_be_used_is_named_with_the_reason() {
    let Some(busybox) = busybox("a_path_that_cannot_be_used_is_named_with_the_reason") else { return };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let cluster = cluster("cpus:4;mem:4GiB").await;
    let cases = [
        (
            "--volume /dev=memory:1MiB",
            "container.volumes[0].path: \"/dev\": /proc, /sys, /dev and /mnt/proffer are reserved",
        ),
        (
            "--file /proc/x=/etc/passwd",
            "container.files[0].path: \"/proc/x\": /proc, /sys, /dev and /mnt/proffer are reserved",
        ),
        ("--file /srv=/etc/passwd", "/srv: the image has a directory there"),
        ("--volume /etc/passwd=memory:1MiB", "a file is where this path needs a directory"),
        ("--volume /a=memory:1MiB --volume /a/b=memory:1MiB", "\"/a/b\" is in the volume \"/a\""),
        ("--volume /a/=memory:1MiB --file /a/b=/etc/passwd", "would be hidden by what is mounted at \"/a/\""),
    ];
    for (flags, reason) in cases {
        let flags: Vec<&str> = flags.split(' ').collect();
        let ran =
            cluster.run(LIMIT, &[&["run", "--image", &image][..], &flags, &["--", "true"]].concat()).await;
        assert!(ran.code == Some(125) && ran.stderr.contains(reason), "{flags:?}: {ran:?}");
    }
    let listed = good(cluster.run(LIMIT, &["ps", "--all"]).await);
    assert!(!listed.contains("launch_failed"), "nothing is wrong with the node: {listed}");
    let beside = ["--volume", "/a=memory:1MiB", "--file", "/ab=/etc/passwd", "--", "ls /ab"];
    assert_eq!(good(cluster.run(LIMIT, &[&["run", "--image", &image][..], &beside].concat()).await), "/ab\n");
    ran_on();
}

#[tokio::test]
async fn a_run_waits_for_an_agent_that_has_images() {
    let Some(busybox) = busybox("a_run_waits_for_an_agent_that_has_images") else { return };
    let registry = Registry::start(busybox).await;
    let options =
        Options { agents: 2, containerizer: "linux", resources: "cpus:1;mem:1GiB", ..Options::default() };
    let mut cluster = Cluster::prepare(&options);
    cluster.agents[1].replace_flag("--containerizer", "cgroup");
    let cluster = cluster.started().await;
    let run = ["run", "--image", &registry.image("lib/box:1"), "--cpus", "1"];
    good(
        cluster.run(LIMIT, &[&run[..], &["--detach", "--name", "first", "--", "sleep 3600"]].concat()).await,
    );
    // The other agent is free, and of no use.
    let mut second = cluster.proffer(&cluster.addresses(), &[&run[..], &["--", "true"]].concat());
    let mut second = second.stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("the program");
    let mut said = BufReader::new(second.stderr.take().expect("a pipe")).lines();
    told(&mut said, "free at once").await;
    good(cluster.run(LIMIT, &["kill", "first"]).await);
    let ended = tokio::time::timeout(LIMIT, second.wait()).await.expect("it ends").expect("its end");
    assert!(ended.success(), "{ended}");
}

/// Reads up to a line with these words.
async fn told(said: &mut Lines<BufReader<ChildStderr>>, words: &str) {
    let found = async { while !said.next_line().await.expect("text").expect("more").contains(words) {} };
    tokio::time::timeout(LIMIT, found).await.unwrap_or_else(|_| panic!("it does not say {words:?}"));
}

#[tokio::test]
async fn all_tasks_of_a_run_have_one_image() {
    let Some(busybox) = busybox("all_tasks_of_a_run_have_one_image") else { return };
    let registry = Registry::start(busybox).await;
    let cluster = cluster("cpus:4;mem:4GiB").await;
    let image = registry.image("lib/box:1");
    let typed = ["run", "--array", "1-4", "--image", &image, "--", "cat /srv/index.html"];
    assert_eq!(good(cluster.run(LIMIT, &typed).await).matches("hello").count(), 4);
    assert_eq!(registry.tags_asked(), 1, "the tag may have another meaning when it is asked for again");
    ran_on();
}

#[tokio::test]
async fn an_image_that_cannot_be_had_is_named_with_the_reason() {
    let Some(busybox) = busybox("an_image_that_cannot_be_had_is_named_with_the_reason") else { return };
    let registry = Registry::start(busybox).await;
    let cluster = cluster("cpus:4;mem:4GiB").await;
    // A port of this test on which nobody listens.
    let away = TcpSocket::new_v4().expect("a socket");
    away.bind(([127, 0, 0, 1], 0).into()).expect("a port of the loopback");
    let cases = [
        (registry.image("lib/nothing:1"), "check the name and the tag"),
        (registry.image("lib/foreign:1"), "this node is"),
        (registry.image("lib/foreign:1"), "; use an image that was built for this CPU architecture"),
        (format!("{}/box", away.local_addr().expect("it is bound")), "; check the registry's name"),
        (registry.image("lib/lies:1"), "the source's copy is corrupt; push the image again"),
        ("Redis".to_owned(), "upper-case letters"),
        ("oci:/etc/image".to_owned(), "--image-dirs"),
    ];
    for (image, reason) in cases {
        let ran = cluster.run(LIMIT, &["run", "--image", &image, "--", "true"]).await;
        assert!(ran.code == Some(125) && ran.stderr.contains(reason), "{image}: {ran:?}");
    }
    let nothing = registry.image("lib/nothing:1");
    let many = cluster.run(LIMIT, &["run", "--array", "1-1000", "--image", &nothing, "--", "true"]).await;
    assert!(many.code == Some(125) && many.stderr.contains("the others are not started"), "{many:?}");
    // The node goes on.
    let typed = ["run", "--image", &registry.image("lib/box:1"), "--", "echo well"];
    assert_eq!(good(cluster.run(LIMIT, &typed).await), "well\n");
}

/// What an agent downloads arrives in the sandbox, belongs to the task, and is had once.
#[tokio::test]
async fn files_are_downloaded_before_a_task_starts() {
    let Some(busybox) = busybox("files_are_downloaded_before_a_task_starts") else { return };
    let registry = Registry::start(busybox).await;
    let options = Options { containerizer: "linux", resources: "cpus:4;mem:4GiB", ..Options::default() };
    let mut cluster = Cluster::prepare(&options);
    // No URL leads to the node itself, but its operator's mirror may be there.
    let mirrors = format!("files.example=http://{}", registry.image("files"));
    cluster.agents[0].flag("--image-mirrors", &mirrors);
    let cluster = cluster.started().await;
    let digest = registry::digest(registry::TOOL.as_bytes()).split_off("sha256:".len());
    let url = format!("https://files.example/tool#sha256={digest},executable");
    for _ in 0..2 {
        let script = "./tool && stat -c '%U %a' tool";
        let typed = ["run", "--download", &url, "--", "sh", "-c", script];
        assert_eq!(good(cluster.run(LIMIT, &typed).await), "a tool\nnobody 755\n");
    }
    assert_eq!(registry.files_served(), 1, "the second task has it of the first");
    let with_image = [
        "run",
        "--image",
        &registry.image("lib/box:1"),
        "--download",
        &url,
        "--",
        "cat /mnt/proffer/sandbox/tool",
    ];
    assert_eq!(good(cluster.run(LIMIT, &with_image).await), "#!/bin/sh\necho a tool\n");

    let waived = "https://files.example/tool#unverified";
    good(cluster.run(LIMIT, &["run", "--name", "waived", "--download", waived, "--", "cat", "tool"]).await);
    let shown = good(cluster.run(LIMIT, &["task", "show", "waived"]).await);
    assert!(shown.contains("1 unverified, without a SHA-256"), "{shown}");
    let shown = json(cluster.run(LIMIT, &["task", "show", "waived", "-o", "json"]).await);
    assert_eq!(shown["unverified_downloads"], 1);

    let other = url.replace(&digest, &"0".repeat(64));
    let cases = [
        (other, "expected sha256:0000"),
        // Of a known digest nobody would be asked.
        ("https://files.example/none#unverified".to_owned(), "the server has no such file"),
        (format!("http://{}#unverified", registry.image("files/tool")), "refused to connect"),
    ];
    for (url, reason) in cases {
        let ran = cluster.run(LIMIT, &["run", "--download", &url, "--", "true"]).await;
        assert!(ran.code == Some(125) && ran.stderr.contains(reason), "{url}: {ran:?}");
    }
    ran_on();
}

/// The value is in the container's memory, and nowhere on a disk; neither are the tokens that let somebody in.
#[tokio::test]
async fn a_secret_is_a_file_that_only_the_task_reads() {
    const VALUE: &str = "proffer-canary-4711";
    let Some(busybox) = busybox("a_secret_is_a_file_that_only_the_task_reads") else { return };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let options = Options { containerizer: "linux", resources: "cpus:4;mem:4GiB", ..Options::default() };
    let mut cluster = Cluster::prepare(&options);
    cluster.masters.iter_mut().chain(&mut cluster.agents).for_each(|daemon| daemon.flag("--log", "trace"));
    let cluster = cluster.started().await;
    let begun = good(on_master(&cluster, 0, &["init"]).await);
    let token = tokens(&begun, "pft_").remove(0);
    let join_token = tokens(&begun, "pfj_").remove(0);
    let run = |args: &[&str]| {
        let mut command = cluster.proffer(&cluster.addresses(), args);
        command.env("PROFFER_TOKEN", &token);
        ran(command, LIMIT)
    };
    until("an agent with a key", LIMIT, async || {
        good(run(&["auth", "status"]).await).contains("agt_").then_some(())
    })
    .await;
    let value = cluster.dir().join("value");
    std::fs::write(&value, VALUE).expect("a file of ours");
    let mut command = cluster.proffer(&cluster.addresses(), &["secret", "put", "eng/db"]);
    command.env("PROFFER_TOKEN", &token).stdin(std::fs::File::open(&value).expect("it was written"));
    good(ran(command, LIMIT).await);
    std::fs::remove_file(&value).expect("it was written");

    let script =
        "ls -ln /run/secrets; cat /run/secrets/password; touch /run/secrets/x 2>/dev/null || echo fixed";
    let typed = ["run", "--image", &image, "--secret", "eng/db=password", "--", script];
    let said = good(run(&typed).await);
    assert!(said.contains("-r--------    1 1000     1000") && said.ends_with("fixed\n"), "{said}");
    assert!(said.contains(VALUE), "{said}");
    // Root may read it as another user, as PostgreSQL's image does.
    let script = "busybox su web -c 'cat /run/secrets/password'";
    let typed = ["run", "--image", &image, "--user", "root", "--secret", "eng/db=password", "--", script];
    assert_eq!(good(run(&typed).await).trim(), VALUE.trim());
    let both = ["--secret", "eng/db", "--secret-env", "FROM=eng/db", "--", "echo $FROM; ls /run/secrets"];
    assert_eq!(good(run(&[&["run", "--image", &image][..], &both].concat()).await), format!("{VALUE}\ndb\n"));
    let plain = ["run", "--secret-env", "PASSWORD=eng/db", "--", "printenv", "PASSWORD"];
    assert_eq!(good(run(&plain).await).trim(), VALUE);
    let missing = run(&["run", "--image", &image, "--secret", "eng/other", "--", "true"]).await;
    assert!(missing.code == Some(125) && missing.stderr.contains("eng/other"), "{missing:?}");
    let listed = good(run(&["ps", "--all"]).await);
    assert!(listed.contains("container_refused") && !listed.contains("image_failed"), "{listed}");
    // An account without a grant for the secret's role is told so.
    good(run(&["auth", "grant", "shop", "framework:shop"]).await);
    let shop = tokens(&good(run(&["auth", "token", "create", "shop"]).await), "pft_").remove(0);
    let typed = ["run", "--role", "shop", "--image", &image, "--secret", "eng/db", "--", "true"];
    let mut command = cluster.proffer(&cluster.addresses(), &typed);
    command.env("PROFFER_TOKEN", &shop);
    let denied = ran(command, LIMIT).await;
    assert!(denied.code == Some(125) && denied.stderr.contains("secret.use in role eng"), "{denied:?}");

    let as_shop = |args: &[&str]| {
        let mut command = cluster.proffer(&cluster.addresses(), args);
        command.env("PROFFER_TOKEN", &shop);
        ran(command, LIMIT)
    };
    let denied = as_shop(&["run", "--role", "shop", "--secret-env", "A=eng/db", "--", "true"]).await;
    assert!(denied.code == Some(125) && denied.stderr.contains("secret.use in role eng"), "{denied:?}");
    // It may enter its task, but only as a user that it could launch a task as.
    good(run(&["auth", "grant", "shop", "viewer:shop"]).await);
    good(as_shop(&["run", "-d", "--role", "shop", "--name", "idle", "--", "sleep", "3600"]).await);
    good(as_shop(&["exec", "--user", "nobody", "idle", "--", "true"]).await);
    let denied = as_shop(&["exec", "--user", "daemon", "idle", "--", "true"]).await;
    assert!(denied.code != Some(0) && denied.stderr.contains("as user daemon"), "{denied:?}");

    // What a task prints is in its logs; nothing else has the value.
    let having = |text: &str| {
        let found = std::process::Command::new("grep").args(["-rlF", text]).arg(cluster.dir()).output();
        String::from_utf8_lossy(&found.expect("grep").stdout).into_owned()
    };
    let found = having(VALUE);
    assert!(!found.is_empty() && found.lines().all(|file| file.contains("/logs/")), "{found}");
    for token in [token, join_token] {
        // Its id may be told, and whom it trusts.
        let secret = token.split('_').nth(2).expect("a token has one");
        assert!(secret.len() > 20 && having(secret).is_empty(), "{token}");
    }
}
