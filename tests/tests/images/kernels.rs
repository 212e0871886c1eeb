//! Nodes whose kernel or work directory lacks something that images need, and mounts that come and go.

use std::fs;
use std::path::{Path, PathBuf};

use proffer_tests::cluster::{Cluster, Options, is_root, until};

use super::{LIMIT, Registry, busybox, good};

fn prepare() -> Cluster {
    Cluster::prepare(&Options { containerizer: "linux", resources: "cpus:4;mem:4GiB", ..Options::default() })
}

/// Runs a script in `dir`.
fn shell(dir: &Path, script: &str) -> bool {
    std::process::Command::new("sh")
        .args(["-ec", script])
        .current_dir(dir)
        .status()
        .expect("a shell")
        .success()
}

struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH);
    }
}

#[tokio::test]
async fn images_run_without_idmapped_layers_and_through_a_change_of_method() {
    let Some(busybox) = busybox("images_run_without_idmapped_layers_and_through_a_change_of_method") else {
        return;
    };
    let registry = Registry::start(busybox).await;
    let image = registry.image("lib/box:1");
    let mut cluster = prepare();
    cluster.agents[0].flag("--image-mounts", "chown");
    let mut cluster = cluster.started().await;
    let layers = cluster.agents[0].dir.join("layers");
    let count = || {
        let entries = fs::read_dir(&layers).expect("layers").flatten();
        entries.filter(|it| it.file_name().to_string_lossy().starts_with("owners.")).count()
    };
    let run = ["run", "--image", &image, "--user", "root"];
    let volume = format!("/opt/other=image:{}", registry.image("lib/other:1"));
    let script = "busybox stat -c %u / /etc/passwd /opt/other/etc/passwd; cat /opt/other/srv/index.html";
    let typed = [&run[..], &["--volume", &volume, "--", script]].concat();
    assert_eq!(good(cluster.run(LIMIT, &typed).await), "0\n0\n0\nhello\n");
    let plain = ["run", "--volume", &volume, "--", "stat", "-c", "%u", "/opt/other/etc/passwd"];
    assert_eq!(good(cluster.run(LIMIT, &plain).await), "0\n");
    good(
        cluster.run(LIMIT, &[&run[..], &["--detach", "--name", "stays", "--", "sleep 3600"]].concat()).await,
    );
    let exec = async |cluster: &Cluster, script: &str| {
        let ran = cluster.run(LIMIT, &["exec", "stays", "--", "/bin/sh", "-c", script]).await;
        (ran.code == Some(0)).then_some(ran.stdout)
    };
    let map = until("it runs", LIMIT, async || exec(&cluster, "cat /proc/self/uid_map").await).await;
    assert_ne!(map.split_whitespace().nth(1), Some("0"));
    assert!(count() >= 3);

    cluster.agents[0].kill();
    cluster.agents[0].replace_flag("--image-mounts", "auto");
    cluster.agents[0].start();
    until("only the layer in use is left", LIMIT, async || (count() == 1).then_some(())).await;
    let script = "echo more >> /srv/index.html && head -n 2 /srv/index.html";
    assert_eq!(
        until("it has its files", LIMIT, async || exec(&cluster, script).await).await,
        "hello\nmore\n"
    );
    good(cluster.run(LIMIT, &["kill", "stays"]).await);
    until("its layer is removed", LIMIT, async || (count() == 0).then_some(())).await;
    assert_eq!(good(cluster.run(LIMIT, &typed).await), "0\n0\n0\nhello\n");
}

#[tokio::test]
async fn images_are_offered_only_once_they_can_be_mounted() {
    let Some(busybox) = busybox("images_are_offered_only_once_they_can_be_mounted") else { return };
    let registry = Registry::start(busybox).await;
    let cluster = prepare();
    let layers = cluster.agents[0].dir.join("layers");
    let mount = "mount -t overlay -o lowerdir=low,upperdir=up,workdir=tmp proffer";
    assert!(shell(cluster.dir(), &format!("mkdir -p low up tmp {0}; {mount} {0}", layers.display())));
    let overlay = Mounted(layers);
    let cluster = cluster.started().await;
    let run = ["run", "--image", &registry.image("lib/box:1"), "--", "ulimit -Sn; ulimit -Hn"];
    let refused = cluster.run(LIMIT, &run).await;
    assert!(
        refused.stderr.contains("no agent can run it") && refused.stderr.contains("work-dir on ext4"),
        "{refused:?}"
    );
    let without_image = ["run", "--stop-signal", "USR2", "--", "echo", "plain"];
    assert_eq!(good(cluster.run(LIMIT, &without_image).await), "plain\n");
    drop(overlay);
    let has_images = async || cluster.agent_rows().await[0].features.contains("images").then_some(());
    until("the agent has tried again", LIMIT, has_images).await;
    let limits = good(cluster.run(LIMIT, &run).await);
    let limits = Vec::from_iter(limits.lines().map(|line| line.parse::<u64>().expect("a number")));
    assert_eq!(limits[0], limits[1].min(65_536));
}

#[tokio::test]
async fn a_hidden_mount_is_not_kept_in_use() {
    if !is_root("a_hidden_mount_is_not_kept_in_use") {
        return;
    }
    let dir = tempfile::Builder::new().prefix("proffer-hidden").tempdir_in("/var/tmp").expect("a directory");
    assert!(shell(dir.path(), "mount -t ramfs proffer-hidden ."));
    let _mounted = Mounted(dir.path().to_owned());
    let cluster = prepare().started().await;
    let mounts = good(cluster.run(LIMIT, &["run", "--", "cat", "/proc/self/mountinfo"]).await);
    assert!(!mounts.contains("proffer-hidden"), "{mounts}");
}
