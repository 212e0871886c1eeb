//! What is wrong at start is told with the path, the key or the id and what to do, and the files stay as they were.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use proffer_agent::core::Record;
use proffer_agent::recover::Store;
use proffer_tests::cluster::{
    Cluster, Daemon, Framework, Options, audit, info, is_root, program, ran, until, until_true,
};
use proffer_types::BootId;
use proffer_wal::FsDisk;

use super::dev::Dev;
use super::recovery::state_of;
use super::{LIMIT, good};

/// Starts a daemon that must refuse to, and returns what it says.
async fn refuses(daemon: &mut Daemon, code: i32) -> String {
    let from = daemon.log_text().len();
    daemon.start();
    let status = daemon.ended().await;
    let said = daemon.log_text().split_off(from);
    assert_eq!(status.code(), Some(code), "{said}");
    said
}

/// A cluster of one master that has some records on disk and does not run.
async fn stopped(masters: usize) -> Cluster {
    let mut cluster = Cluster::start(Options { masters, agents: 0, ..Options::default() }).await;
    // Something to write about.
    drop(Framework::connect(&cluster.addresses(), info("x")).await);
    // Two of three elect a leader, while the third may not yet have stored its cluster or be handling SIGTERM.
    let admin = cluster.admin();
    until("entries on every master", LIMIT, async || {
        let rows = admin.masters().await.ok()?;
        (rows.iter().filter(|row| row.index > 0).count() == masters).then_some(())
    })
    .await;
    for master in &mut cluster.masters {
        assert!(master.stop().await.success());
    }
    cluster
}

fn segment(data: &Path) -> PathBuf {
    let files = fs::read_dir(data.join("log")).expect("the log").flatten().map(|entry| entry.path());
    files.into_iter().find(|path| path.extension().is_some_and(|end| end == "log")).expect("a segment")
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).expect("a file");
    change(&mut bytes);
    fs::write(path, bytes).expect("written");
}

#[tokio::test]
async fn a_flipped_bit_in_the_log_is_told_and_left_alone() {
    let mut cluster = stopped(1).await;
    let master = &mut cluster.masters[0];
    let path = segment(&master.dir);
    // In the payload of the first record: 64 bytes of header, 32 of the record's own.
    change(&path, |bytes| bytes[100] ^= 0x10);
    let before = audit::digest(&master.dir);
    let said = refuses(master, 1).await;
    assert!(said.contains(path.to_str().expect("text")), "{said}");
    assert!(said.contains("is damaged at byte") && said.contains("Restore this data directory"), "{said}");
    assert_eq!(audit::digest(&master.dir), before, "untouched");
    // Whole again, it starts.
    change(&path, |bytes| bytes[100] ^= 0x10);
    master.start();
    cluster.leader().await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_data_directory_of_a_newer_version_is_told_and_left_alone() {
    let mut cluster = stopped(1).await;
    let master = &mut cluster.masters[0];
    let path = segment(&master.dir);
    change(&path, |bytes| {
        bytes[8..12].copy_from_slice(&2u32.to_le_bytes());
        let mut crc = crc32fast::Hasher::new();
        crc.update(&bytes[..12]);
        crc.update(&bytes[16..64]);
        bytes[12..16].copy_from_slice(&crc.finalize().to_le_bytes());
    });
    let before = audit::digest(&master.dir);
    let said = refuses(master, 1).await;
    assert!(said.contains(path.to_str().expect("text")), "{said}");
    assert!(said.contains("version 2") && said.contains("Start the version that wrote it"), "{said}");
    assert_eq!(audit::digest(&master.dir), before, "untouched");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_data_directory_of_another_master_is_told_and_left_alone() {
    let mut three = stopped(3).await;
    let second = three.masters[1].dir.clone();
    let first = three.masters[0].dir.clone();
    fs::rename(&first, first.with_extension("away")).expect("moved");
    fs::rename(&second, &first).expect("moved");
    let before = audit::digest(&first);
    let said = refuses(&mut three.masters[0], 1).await;
    assert!(said.contains(first.to_str().expect("text")), "{said}");
    assert!(said.contains("belongs to master 2, but this is master 1") && said.contains("--id 2"), "{said}");
    assert_eq!(audit::digest(&first), before, "untouched");
    assert_eq!(three.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_data_directory_of_another_cluster_is_told_and_left_alone() {
    let strangers = stopped(3).await;
    let mut cluster = stopped(3).await;
    let own = cluster.masters[2].dir.clone();
    fs::rename(&own, own.with_extension("away")).expect("moved");
    fs::rename(&strangers.masters[2].dir, &own).expect("moved");
    cluster.masters[0].start();
    cluster.masters[1].start();
    cluster.leader().await;
    let before = audit::digest(&own);
    let said = refuses(&mut cluster.masters[2], 1).await;
    assert!(said.contains(own.to_str().expect("text")), "{said}");
    assert!(said.contains("cluster"), "{said}");
    let (view, _) = cluster.admin().status().await.expect("the others go on");
    assert!(said.contains(&view.cluster.to_string()), "names {}: {said}", view.cluster);
    assert_eq!(audit::digest(&own), before, "untouched");
    assert_eq!(cluster.end(), Vec::<String>::new());
    fs::create_dir_all(&strangers.masters[2].dir).expect("a directory");
    assert_eq!(strangers.end(), Vec::<String>::new());
}

#[tokio::test]
async fn an_agent_of_another_cluster_says_so_and_stops() {
    let mut strangers = Cluster::start(Options::default()).await;
    let mut cluster = Cluster::start(Options::default()).await;
    let theirs = strangers.admin().status().await.expect("a status").0.cluster;
    assert!(strangers.agents[0].stop().await.success() && cluster.agents[0].stop().await.success());
    let own = cluster.agents[0].dir.clone();
    fs::rename(&own, own.with_extension("away")).expect("moved");
    fs::rename(&strangers.agents[0].dir, &own).expect("moved");
    let before = audit::digest(&own);
    let said = refuses(&mut cluster.agents[0], 1).await;
    for part in [&theirs.to_string(), "--masters", "stop its tasks"] {
        assert!(said.contains(part), "{part} in {said}");
    }
    assert_eq!(audit::digest(&own), before, "untouched");
    assert_eq!(cluster.agent_rows().await.len(), 1, "it was not taken in");
    assert_eq!(cluster.end(), Vec::<String>::new());
    fs::create_dir_all(&strangers.agents[0].dir).expect("a directory");
    assert_eq!(strangers.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_busy_port_is_told_before_any_file_is_touched() {
    let mut cluster = Cluster::prepare(&Options::default());
    for daemon in cluster.masters.iter_mut().chain(&mut cluster.agents) {
        let _busy = std::net::TcpListener::bind(&daemon.address).expect("our own address");
        let before = audit::digest(&daemon.dir);
        let said = refuses(daemon, 1).await;
        assert!(said.contains(&daemon.address) && said.contains("--listen"), "{said}");
        assert_eq!(audit::digest(&daemon.dir), before, "untouched");
    }
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn an_unknown_key_in_a_configuration_is_told_with_all_else_that_is_wrong() {
    let cluster = Cluster::prepare(&Options::default());
    let path = cluster.dir().join("settings.toml");
    fs::write(&path, "colour = \"red\"\nlisten = \"nowhere\"\n").expect("a file");
    for name in ["proffer-master", "proffer-agent"] {
        let mut command = tokio::process::Command::new(program(name));
        command.env_clear().arg("--config").arg(&path).kill_on_drop(true);
        let ran = ran(command, LIMIT).await;
        assert_eq!(ran.code, Some(2), "{name}: {ran:?}");
        for part in [path.to_str().expect("text"), "colour", "listen", "nowhere"] {
            assert!(ran.stderr.contains(part), "{name}: {part} in {}", ran.stderr);
        }
    }
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// The files of a small cluster of release 8ef0f4a, copied when both daemons had been killed: six tasks that have
/// ended, one that ran, a framework that waited for more than there is, and a snapshot in the middle of the log. The
/// `.json` files are what that release listed just before.
const RELEASE: &str = "8ef0f4a";
/// The files of a master of the version before masters could change, and what it listed before it was killed.
const FIXED_MASTERS: &str = "3f8b026";

fn files_of(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(release)
}

/// Copies a directory of a release. Segments are kept there without the zeros up to their full length.
fn copy_release(release: &str, name: &str, to: &Path, segment_bytes: u64) {
    let mut waiting = vec![PathBuf::new()];
    while let Some(below) = waiting.pop() {
        fs::create_dir_all(to.join(&below)).expect("a directory");
        for entry in fs::read_dir(files_of(release).join(name).join(&below)).expect("a list").flatten() {
            let path = below.join(entry.file_name());
            if entry.path().is_dir() {
                waiting.push(path);
                continue;
            }
            fs::copy(entry.path(), to.join(&path)).expect("copied");
            if path.extension().is_some_and(|end| end == "log") {
                let file = fs::File::options().write(true).open(to.join(&path)).expect("a segment");
                file.set_len(segment_bytes).expect("longer");
            }
        }
    }
}

/// Every object of `kind` that the release listed is listed now, and equal but for `volatile` fields.
async fn is_listed_as_before(cluster: &Cluster, release: &str, kind: &str, volatile: &[&str]) {
    let ran = cluster.run(LIMIT, &[kind, "list", "-o", "json"]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let before = fs::read_to_string(files_of(release).join(format!("{kind}s.json"))).expect("a list");
    let rows = |text: &str| -> Vec<serde_json::Map<String, serde_json::Value>> {
        let mut list: serde_json::Value = serde_json::from_str(text).expect("JSON");
        serde_json::from_value(list[format!("{kind}s")].take()).expect("rows")
    };
    let (before, now) = (rows(&before), rows(&ran.stdout));
    assert_eq!(before.len(), now.len(), "{}", ran.stdout);
    for (before, now) in before.iter().zip(&now) {
        for (key, value) in before.iter().filter(|(key, _)| !volatile.contains(&key.as_str())) {
            assert_eq!(now.get(key), Some(value), "{kind} {before:?}: {key}");
        }
    }
}

/// Directories of masters with the hash of their state, as the release before computed it. `upgraded` is `master` after
/// today's programs had run tasks in it: the release before can go on there, too.
const STATES: [(&str, &str, &str); 3] = [
    (RELEASE, "master", "f6bc648cbed53e1c24fc4112c21231f921b5a089ffcb92d9538a95d2bb78a213"),
    (FIXED_MASTERS, "master", "ec3f53f5eaec24868236dd318c4263f045a3863ede7e349e22d166e6c9f0c946"),
    (FIXED_MASTERS, "upgraded", "63bccebdc580a962a2fb3b054e01dc62180f66caceff9ce18bbfaa72597a0f1d"),
];

#[test]
fn the_release_before_has_the_same_states() {
    for (release, name, hash) in STATES {
        let copy = tempfile::Builder::new().prefix("proffer-").tempdir().expect("a directory");
        copy_release(release, name, copy.path(), 16 << 20);
        let state = state_of(copy.path(), u64::MAX).state_hash();
        let state: String = state.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(state, hash, "{release}/{name}");
    }
}

/// Its masters cannot change until an operator has finished the upgrade.
#[tokio::test]
async fn a_master_of_the_version_before_is_upgraded() {
    let mut cluster = Cluster::prepare(&Options { agents: 0, ..Options::default() });
    copy_release(FIXED_MASTERS, "master", &cluster.masters[0].dir.clone(), 16 << 20);
    cluster.masters[0].start();
    cluster.leader().await;
    is_listed_as_before(&cluster, FIXED_MASTERS, "task", &[]).await;
    is_listed_as_before(&cluster, FIXED_MASTERS, "agent", &["connected", "offered", "state"]).await;
    is_listed_as_before(&cluster, FIXED_MASTERS, "framework", &["offered", "remaining_ms", "state"]).await;
    let early = cluster.run(LIMIT, &["master", "add", "2"]).await;
    assert!(early.code == Some(6) && early.stderr.contains("proffer admin finish-upgrade"), "{early:?}");
    for _ in 0..2 {
        let finished = cluster.run(LIMIT, &["admin", "finish-upgrade"]).await;
        assert_eq!(finished.code, Some(0), "{finished:?}");
    }
    let later = cluster.run(LIMIT, &["master", "add", "2"]).await;
    assert!(later.stderr.contains("master 2 has not requested to join"), "{later:?}");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn dev_says_why_an_older_directory_has_no_services() {
    let temp = tempfile::tempdir().expect("a directory");
    copy_release(FIXED_MASTERS, "master", &temp.path().join("master-1/data"), 16 << 20);
    let free = std::net::TcpListener::bind("127.0.0.1:0").and_then(|probe| probe.local_addr());
    let (dir, port) = (temp.path().display().to_string(), free.expect("a port").port().to_string());
    let log = temp.path().join("stderr");
    let stderr = fs::File::create(&log).expect("a file of ours");
    let args = ["--dir", &dir, "--port", &port];
    Dev::start_with(temp.path(), &args, stderr.into()).await.interrupt().await;
    let said = fs::read_to_string(&log).expect("it was written");
    assert!(said.contains("run `proffer admin finish-upgrade`"), "{said}");
}

#[tokio::test]
async fn a_run_that_needs_the_upgrade_says_so() {
    if !is_root("a_run_that_needs_the_upgrade_says_so") {
        return;
    }
    let mut cluster = Cluster::prepare(&Options { containerizer: "linux", ..Options::default() });
    copy_release(FIXED_MASTERS, "master", &cluster.masters[0].dir.clone(), 16 << 20);
    cluster.masters[0].start();
    cluster.agents[0].start();
    cluster.leader().await;
    let typed = ["run", "--network", "none", "--", "echo", "alone"];
    let early = cluster.run(LIMIT, &typed).await;
    assert!(early.code == Some(125) && early.stderr.contains("proffer admin finish-upgrade"), "{early:?}");
    good(cluster.run(LIMIT, &["admin", "finish-upgrade"]).await);
    assert_eq!(good(cluster.run(LIMIT, &typed).await), "alone\n");
}

#[tokio::test]
async fn what_the_release_before_has_written_is_all_there() {
    let mut cluster = Cluster::prepare(&Options::default());
    let (master, agent) = (cluster.masters[0].dir.clone(), cluster.agents[0].dir.clone());
    copy_release(RELEASE, "master", &master, 16 << 20);
    copy_release(RELEASE, "agent", &agent, 4 << 20);
    cluster.masters[0].start();
    cluster.leader().await;
    is_listed_as_before(&cluster, RELEASE, "task", &[]).await;
    is_listed_as_before(&cluster, RELEASE, "agent", &["connected", "offered", "state"]).await;
    is_listed_as_before(&cluster, RELEASE, "framework", &["offered", "remaining_ms", "state"]).await;

    // The agent's checkpoint, read as on the machine on which it was written.
    let open = |copy: &Path, boot| Store::open(Arc::new(FsDisk), copy, boot).expect("its work directory").1;
    let copies = ["one", "two"].map(|name| cluster.dir().join(name));
    copies.iter().for_each(|copy| copy_release(RELEASE, "agent", copy, 4 << 20));
    let boot = open(&copies[0], BootId(0)).identity.expect("an identity").boot_id;
    let records = open(&copies[1], boot).records;
    let launches = records.iter().filter(|record| matches!(record, Record::Launch(_))).count();
    assert_eq!(launches, 7, "{records:?}");

    // The agent itself finds that its machine is another now, and stays the agent that it was.
    cluster.agents[0].start();
    let ended = until("the end of the task that ran", LIMIT, async || {
        let ran = cluster.run(LIMIT, &["task", "list", "-o", "json"]).await;
        let list: serde_json::Value = serde_json::from_str(&ran.stdout).expect("JSON");
        let mut tasks = list["tasks"].as_array().expect("tasks").clone().into_iter();
        tasks.find(|task| task["task_id"] == "runs-on" && task["state"] != "RUNNING")
    });
    let ended = ended.await;
    // On the machine and in the boot in which the directory was written, only the supervisor is gone.
    let (state, reason) = (ended["state"].as_str(), ended["reason"].as_str().expect("a reason"));
    assert!(state == Some("FAILED") && ["host_rebooted", "supervisor_lost"].contains(&reason), "{ended}");
    assert_eq!(cluster.agent_rows().await.len(), 1, "no second agent");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_master_says_which_others_it_cannot_reach_and_why() {
    let mut cluster = Cluster::prepare(&Options { masters: 3, agents: 0, ..Options::default() });
    let addresses = cluster.addresses();
    // The third answers, but is no master.
    let stranger = std::net::TcpListener::bind(&addresses[2]).expect("its address");
    std::thread::spawn(move || stranger.incoming().for_each(drop));
    cluster.masters[0].start();
    for (id, why) in [(2, "nothing listens there"), (3, "does not respond like a master")] {
        let start = format!("no connection to master {id} at {}", addresses[id - 1]);
        let log = &cluster.masters[0];
        let said = until(&start, LIMIT, async || {
            log.log_text().lines().find(|line| line.contains(&start)).map(str::to_owned)
        });
        let said = said.await;
        assert!(said.contains(why) && said.contains("--peers"), "{said}");
    }
    assert!(cluster.masters[0].stop().await.success());
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// One direction of two works, so the cluster is formed, and something is still wrong.
#[tokio::test]
async fn a_master_says_which_others_cannot_reach_it() {
    let mut cluster = Cluster::prepare(&Options { masters: 3, agents: 0, ..Options::default() });
    let addresses = cluster.addresses();
    let nowhere = format!("{}:1", addresses[0].split(':').next().expect("a host"));
    let wrong = format!("1={nowhere},2={},3={}", addresses[1], addresses[2]);
    // If any of them knew the right address, the log could tell it to master 2.
    cluster.masters[1].replace_flag("--peers", &wrong);
    cluster.masters[2].replace_flag("--peers", &wrong);
    cluster.masters[0].flag("--advertise", &nowhere);
    cluster.masters.iter_mut().for_each(Daemon::start);
    let said = "master 2 can be reached, but has not connected to this one";
    let log = &cluster.masters[0];
    until_true(said, LIMIT, || log.log_text().contains(said)).await;
    let said = format!("no connection to master 1 at {nowhere}");
    let log = &cluster.masters[1];
    until_true(&said, LIMIT, || log.log_text().contains(&said)).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// Unit files and scripts set variables whether they have a value or not.
#[tokio::test]
async fn an_empty_variable_is_as_good_as_none() {
    for name in ["proffer-master", "proffer-agent"] {
        let command = |args: &[&str]| {
            let mut command = tokio::process::Command::new(program(name));
            command.env_clear().args(args).kill_on_drop(true);
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
            command
        };
        let help = ran(command(&["--help"]), LIMIT).await.stdout;
        let named = help.split("[env: ").skip(1).filter_map(|rest| rest.split_once('='));
        let variables: Vec<&str> = named.map(|(variable, _)| variable).collect();
        assert!(variables.len() >= 11 && variables.contains(&"PROFFER_CONFIG"), "{help}");
        // The one thing that is wrong keeps it from starting, and is all that it complains of.
        let mut wrong = command(&["--listen", "nowhere"]);
        wrong.envs(variables.iter().map(|variable| (variable, "")));
        let ran = ran(wrong, LIMIT).await;
        assert_eq!(ran.code, Some(2), "{name}: {ran:?}");
        let problems: Vec<&str> = ran.stderr.lines().skip(1).collect();
        assert!(problems.len() == 1 && problems[0].contains("nowhere"), "{name}: {}", ran.stderr);
    }
}
