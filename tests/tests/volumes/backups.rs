//! `proffer volume backup`, `restore` and `move`.

use std::fs;
use std::process::Stdio;

use proffer_client::{AdminClient, credentials::Credentials};
use proffer_tests::cluster::{Cluster, until, until_true};
use proffer_types::AgentId;
use proffer_types::claim::MoveStep;
use tokio::io::AsyncWriteExt;

use super::roles::run_as;
use super::{cli, cluster, create, directories, hold, refused, sh, show, until_volume};
use crate::access::Secured;
use crate::{LIMIT, good, json};

const FILL: &str =
    "cd data; mkdir -m 700 base; head -c 3000000 /dev/urandom > base/table; ln base/table again
    ln -s /nowhere out; ln -s .. up; chmod 640 again; touch -d 2001-02-03 again";
const DESCRIBE: &str = "cd data; find . -printf '%p %y %m %U %n %T@ %l\\n' | sort; sha256sum base/table";

fn file(cluster: &Cluster, name: &str) -> String {
    cluster.dir().join(name).display().to_string()
}

#[tokio::test]
async fn a_backup_is_restored_on_another_agent_and_never_over_data() {
    let Some(cluster) = cluster("a_backup_is_restored_on_another_agent_and_never_over_data", 2).await else {
        return;
    };
    let agents = good(cli(&cluster, "agent list -q").await);
    let (first, second) = agents.trim().split_once('\n').expect("two agents");
    create(&cluster, "db/pg", &format!("--agent {first} --label app=shop")).await;
    good(sh(&cluster, "db/pg", FILL).await);
    let (original, backup) = (good(sh(&cluster, "db/pg", DESCRIBE).await), file(&cluster, "pg.tar"));
    let saved = json(cli(&cluster, &format!("volume backup db/pg {backup} -o json")).await);
    assert_eq!((&saved["files"], &saved["bytes"]), (&6.into(), &3_000_000.into()));

    refused(&cli(&cluster, &format!("volume restore db/pg {backup}")).await, 6, "has data");
    refused(&cli(&cluster, &format!("volume restore db/pg {backup} --agent {second}")).await, 6, "--agent");
    refused(&cli(&cluster, &format!("volume restore db/../pg {backup}")).await, 2, "ROLE/NAME");
    create(&cluster, "db/empty", "").await;
    good(cli(&cluster, &format!("volume restore db/empty {backup}")).await);
    assert_eq!(good(sh(&cluster, "db/empty", DESCRIBE).await), original);

    hold(&cluster, "db/empty", "holder").await;
    until("its start", LIMIT, async || {
        (json(cli(&cluster, "task show holder -o json").await)["state"] == "RUNNING").then_some(())
    })
    .await;
    let live = file(&cluster, "live.tar");
    refused(&cli(&cluster, &format!("volume backup db/empty {live}")).await, 6, "--live");
    assert!(!fs::exists(&live).expect("a directory"));
    good(cli(&cluster, &format!("volume backup db/empty {live} --live")).await);

    good(cli(&cluster, "volume destroy db/pg --yes").await);
    good(cli(&cluster, &format!("volume restore db/pg {backup} --agent {second}")).await);
    let moved = show(&cluster, "db/pg").await;
    assert!(
        moved["agent_id"] == second && moved["size_bytes"] == 16 << 20 && moved["labels"]["app"] == "shop",
        "{moved}"
    );
    assert_eq!(good(sh(&cluster, "db/pg", DESCRIBE).await), original);
}

#[tokio::test]
async fn an_interrupted_restore_yields_no_usable_volume() {
    let Some(mut cluster) = cluster("an_interrupted_restore_yields_no_usable_volume", 1).await else {
        return;
    };
    create(&cluster, "db/pg", "").await;
    good(sh(&cluster, "db/pg", FILL).await);
    let (backup, cut) = (file(&cluster, "pg.tar"), file(&cluster, "cut.tar"));
    good(cli(&cluster, &format!("volume backup db/pg {backup}")).await);
    let archive = fs::read(&backup).expect("the backup");
    let volumes = cluster.agents[0].dir.join("volumes");
    let is_staged = || {
        let mut entries = fs::read_dir(&volumes).expect("a directory").flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with(".new-"))
    };

    // All files are whole, and only the end marker is missing.
    fs::write(&cut, &archive[..archive.len() - 1_024]).expect("written");
    refused(&cli(&cluster, &format!("volume restore db/copy {cut}")).await, 6, "truncated");
    refused(
        &cli(&cluster, &format!("volume restore db/small {backup} --size 1MiB")).await,
        6,
        "larger than the volume",
    );
    for kills_agent in [false, true] {
        let mut command = cluster.proffer(&cluster.addresses(), &["volume", "restore", "db/copy", "-"]);
        let mut client = command.stdin(Stdio::piped()).spawn().expect("proffer");
        let mut input = client.stdin.take().expect("a pipe");
        input.write_all(&archive[..2_000_000]).await.expect("it reads");
        until_true("the start of the restore", LIMIT, is_staged).await;
        if kills_agent {
            cluster.agents[0].kill();
            cluster.agents[0].start();
        }
        client.kill().await.expect("killed");
        until_true("the removal of the part", LIMIT, || !is_staged()).await;
        assert_eq!(show(&cluster, "db/copy").await["state"], "RESTORING");
        assert_ne!(sh(&cluster, "db/copy", "true").await.code, Some(0));
        assert_eq!(directories(&cluster, 0).len(), 1);
    }
    cluster.ready(LIMIT).await;
    good(cli(&cluster, &format!("volume restore db/copy {backup}")).await);
    assert_eq!(good(sh(&cluster, "db/copy", DESCRIBE).await), good(sh(&cluster, "db/pg", DESCRIBE).await));
}

#[tokio::test]
async fn a_backup_starts_again_once_its_agent_is_back() {
    let Some(mut cluster) = cluster("a_backup_starts_again_once_its_agent_is_back", 1).await else { return };
    create(&cluster, "db/pg", "").await;
    cluster.agents[0].kill();
    let mut command =
        cluster.proffer(&cluster.addresses(), &["volume", "backup", "db/pg", &file(&cluster, "pg.tar")]);
    let mut client = command.stderr(Stdio::piped()).spawn().expect("proffer");
    tokio::io::AsyncReadExt::read_u8(client.stderr.as_mut().expect("a pipe"))
        .await
        .expect("the first failure");
    cluster.agents[0].start();
    let ended = client.wait_with_output().await.expect("its end");
    assert!(ended.status.success(), "{ended:?}");
}

#[tokio::test]
async fn one_role_cannot_back_up_or_restore_the_volume_of_another() {
    let Some(cluster) = cluster("one_role_cannot_back_up_or_restore_the_volume_of_another", 1).await else {
        return;
    };
    create(&cluster, "eng/pg", "").await;
    let volume = cluster.admin().volume("eng/pg").await.expect("its record");
    let secured = Secured::of(cluster).await;
    let owner = secured.token("ana", &["operator:eng"], 0).await;
    let backup = file(&secured.cluster, "pg.tar");
    // The agent reconnects when the cluster is secured.
    until("a backup", LIMIT, async || {
        (run_as(&secured, &owner, &format!("volume backup eng/pg {backup}")).await.code == Some(0))
            .then_some(())
    })
    .await;
    let archive = fs::read(&backup).expect("the backup");

    for (account, grant) in [("bo", "operator:engineering"), ("cy", "viewer:eng"), ("di", "operator:eng/sub")]
    {
        let token = secured.token(account, &[grant], 0).await;
        assert_ne!(run_as(&secured, &token, "volume backup eng/pg -").await.code, Some(0));
        // With name and uid, and without the CLI's look at the record.
        let credentials = Credentials::token(&token.text()).expect("a token");
        let admin = AdminClient::new(&secured.addresses()).with_credentials(credentials);
        let denied = admin.back_up_volume(&volume, true).await.expect_err(grant).to_string();
        assert!(denied.contains("volume.read"), "{denied}");
        let writer = admin.restore_volume(&volume).await.expect("a leader");
        writer.send(archive.clone().into()).await;
        let denied = writer.finish().await.expect_err(grant).to_string();
        assert!(denied.contains("volume.change"), "{denied}");
    }
    until("a restore", LIMIT, async || {
        (run_as(&secured, &owner, &format!("volume restore eng/pg {backup}")).await.code == Some(0))
            .then_some(())
    })
    .await;
    until_true("the audit lines", LIMIT, || {
        let log = fs::read_to_string(secured.cluster.masters[0].dir.join("audit.jsonl")).unwrap_or_default();
        let is_logged = |what: &str| log.lines().any(|line| line.contains(what) && line.contains("ana"));
        ["backup_volume eng/pg", "restore_volume eng/pg"].into_iter().all(is_logged)
    })
    .await;
}

#[tokio::test]
async fn a_move_needs_room_and_outlasts_its_client_and_the_leader() {
    let Some(mut cluster) = cluster("a_move_needs_room_and_outlasts_its_client_and_the_leader", 2).await
    else {
        return;
    };
    let from = create(&cluster, "db/pg", "").await["agent_id"].clone();
    let agents = good(cli(&cluster, "agent list -q").await);
    let to = agents.lines().find(|it| from != *it).expect("two agents");
    let source = usize::from(directories(&cluster, 0).is_empty());
    good(sh(&cluster, "db/pg", FILL).await);
    let (original, line) =
        (good(sh(&cluster, "db/pg", DESCRIBE).await), format!("volume move db/pg --to {to}"));
    hold(&cluster, "db/pg", "holder").await;
    for (amounts, cause) in [("disk:1020MiB", "16MiB free"), ("cpus:4", "CPUs or memory")] {
        good(cli(&cluster, &format!("reservation add other {amounts} --agent {to}")).await);
        refused(&cli(&cluster, &line).await, 6, cause);
        good(cli(&cluster, &format!("reservation remove other --agent {to}")).await);
    }
    assert_eq!(show(&cluster, "db/pg").await["in_use"], true);

    let step = MoveStep::Start { to: AgentId::parse(to).expect("an id").1, disk: None, force: false };
    cluster.admin().move_volume("db/pg", &step).await.expect("it starts");
    until_volume(&cluster, "db/pg", "in_use", false).await;
    cluster.masters[0].kill();
    cluster.masters[0].start();
    cluster.ready(LIMIT).await;
    refused(&cli(&cluster, "volume destroy db/pg --yes").await, 6, "being moved");
    assert_eq!(json(cli(&cluster, &format!("{line} -o json")).await)["volumes"][0]["agent_id"], to);
    assert_eq!(good(sh(&cluster, "db/pg", DESCRIBE).await), original);
    until_true("the deletion of the original", LIMIT, || directories(&cluster, source).is_empty()).await;
}

#[tokio::test]
async fn a_damaged_copy_does_not_replace_its_original() {
    let Some(cluster) = cluster("a_damaged_copy_does_not_replace_its_original", 2).await else { return };
    let from = create(&cluster, "db/pg", "").await["agent_id"].clone();
    let agents = good(cli(&cluster, "agent list -q").await);
    let (to, admin) = (agents.lines().find(|it| from != *it).expect("two agents"), cluster.admin());
    good(sh(&cluster, "db/pg", "echo 1 > data/row").await);
    good(cli(&cluster, &format!("volume backup db/pg {}", file(&cluster, "old.tar"))).await);
    good(sh(&cluster, "db/pg", "echo 2 > data/row").await);
    let step = MoveStep::Start { to: AgentId::parse(to).expect("an id").1, disk: None, force: false };
    admin.move_volume("db/pg", &step).await.expect("it starts");
    let listed = async || admin.volumes_with_moves(&Default::default()).await.expect("a list").remove(0);
    let (mut copy, moves) = listed().await;
    copy.uid = moves.expect("a move").copy_uid;
    let writer = admin.restore_volume(&copy).await.expect("a leader");
    writer.send(fs::read(file(&cluster, "old.tar")).expect("the backup").into()).await;
    writer.finish().await.expect("restored");
    until("the copy", LIMIT, async || listed().await.1.filter(|it| it.copied)).await;
    refused(&cli(&cluster, &format!("volume move db/pg --to {to}")).await, 1, "differs from the original");
    assert_eq!(good(sh(&cluster, "db/pg", "cat data/row").await), "2\n");

    until("another move", LIMIT, async || admin.move_volume("db/pg", &step).await.ok()).await;
    good(cli(&cluster, "volume move db/pg --cancel").await);
    assert!(
        admin.volumes_with_moves(&Default::default()).await.expect("a list").iter().all(|it| it.1.is_none())
    );
    assert_eq!(good(sh(&cluster, "db/pg", "cat data/row").await), "2\n");
}
