//! Persistent volumes as containers and the node see them.

use std::fs;
use std::os::unix::fs::MetadataExt;

use proffer_tests::cluster::{Cluster, until};

use super::{cli, cluster, create, directories, hold, options, sh, until_volume};
use crate::images::busybox;
use crate::images::registry::Registry;
use crate::{LIMIT, good, ran_on};

#[tokio::test]
async fn a_volume_belongs_to_the_user_of_its_task() {
    let Some(busybox) = busybox("a_volume_belongs_to_the_user_of_its_task") else { return };
    let registry = Registry::start(busybox).await;
    let (image, cluster) = (registry.image("lib/box:1"), Cluster::start(options(1)).await);
    let in_image = async |flags: &str, script: &str| {
        let flags: Vec<&str> = flags.split_whitespace().collect();
        cluster.run(LIMIT, &[&["run", "--image", &image], &flags[..], &["--", script]].concat()).await
    };
    create(&cluster, "db/pg", "").await;
    let data = directories(&cluster, 0)[0].join("data");
    let owner = |name: &str| fs::metadata(data.join(name)).expect("on the node").uid();

    assert_eq!(good(sh(&cluster, "db/pg", "ls -A data; echo plain > data/plain").await), "");
    assert_eq!((owner(""), owner("plain")), (65_534, 65_534));
    good(cli(&cluster, "run -v /srv/db/data=volume:db/pg -- touch /srv/db/data/absolute").await);
    // The image has the user web, in a user namespace.
    let script = "cat /var/lib/pg/plain && echo image > /var/lib/pg/image";
    assert_eq!(good(in_image("-v /var/lib/pg=volume:db/pg", script).await), "plain\n");
    assert_eq!((owner(""), owner("image"), owner("absolute")), (1_000, 1_000, 65_534));
    let script = "cat $PROFFER_SANDBOX/state/image";
    assert_eq!(good(in_image("-v state=volume:db/pg", script).await), "image\n");
    // An entrypoint that runs as root finds what it has given to its server's user.
    good(in_image("--user root -v /data=volume:db/pg", "echo root >> /data/image").await);
    assert_eq!(owner(""), 1_000);

    for ran in [
        sh(&cluster, "db/pg:ro", "cat data/plain; echo x > data/plain").await,
        in_image("-v /data=volume:db/pg:ro", "cat /data/plain; echo x > /data/image").await,
    ] {
        assert!(ran.stdout == "plain\n" && ran.stderr.contains("Read-only file system"), "{ran:?}");
    }
    assert_eq!(owner(""), 1_000);

    create(&cluster, "db/files", "--shared").await;
    good(sh(&cluster, "db/files", "echo first > data/first").await);
    hold(&cluster, "db/files", "holder").await;
    let script = "cat /files/first && touch /files/second && busybox stat -c %u /files";
    assert_eq!(good(in_image("-v /files=volume:db/files", script).await), "first\n65534\n");
    ran_on();
}

#[tokio::test]
async fn a_directory_that_was_deleted_by_hand_is_never_replaced() {
    let Some(mut cluster) = cluster("a_directory_that_was_deleted_by_hand_is_never_replaced", 1).await else {
        return;
    };
    create(&cluster, "db/pg", "").await;
    let data = directories(&cluster, 0)[0].join("data");
    fs::remove_dir(&data).expect("it is empty");
    // Before the agent's next scan.
    let ran = sh(&cluster, "db/pg", "echo started").await;
    assert!(ran.code != Some(0) && ran.stdout.is_empty() && ran.stderr.contains("volume"), "{ran:?}");
    cluster.agents[0].kill();
    cluster.agents[0].start();
    let missing = until_volume(&cluster, "db/pg", "state", "MISSING").await;
    assert!(missing["message"].as_str().is_some_and(|why| why.contains("directory is gone")), "{missing}");
    assert!(!data.exists());
}

#[tokio::test]
async fn a_volume_outlives_a_reset_of_its_agent() {
    let Some(mut cluster) = cluster("a_volume_outlives_a_reset_of_its_agent", 1).await else { return };
    let old = create(&cluster, "db/pg", "").await;
    good(sh(&cluster, "db/pg", "echo kept > data/rows").await);
    cluster.agents[0].stop().await;
    until_volume(&cluster, "db/pg", "agent_connected", false).await;
    good(cli(&cluster, &format!("agent gone {} --yes", old["agent_id"].as_str().expect("an id"))).await);
    let (work, config) = (cluster.agents[0].dir.clone(), cluster.dir().join("no-settings"));
    let dirs =
        [("config", &config), ("log", &config), ("work", &work), ("runtime", &work.with_file_name("run"))];
    let dirs = dirs.map(|(name, dir)| format!("--{name}-dir {}", dir.display())).join(" ");
    let said = cli(&cluster, &format!("reset --only agent --force --yes {dirs}")).await;
    let volumes = work.join("volumes").display().to_string();
    assert!(
        said.code == Some(0) && [&said.stdout, &said.stderr].iter().any(|text| text.contains(&volumes)),
        "{said:?}"
    );
    assert!(!work.join("identity").exists());

    cluster.agents[0].start();
    until("the unclaimed volume", LIMIT, async || {
        good(cli(&cluster, "volume list").await).contains("UNCLAIMED").then_some(())
    })
    .await;
    good(cli(&cluster, "volume adopt db/pg").await);
    assert_eq!(good(sh(&cluster, "db/pg", "cat data/rows").await), "kept\n");
}
