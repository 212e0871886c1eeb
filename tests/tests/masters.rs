//! Masters come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use proffer_client::AdminClient;
use proffer_client::credentials::Credentials;
use proffer_tests::cluster::{Cluster, Framework, Options, info, is_root, shell, until, until_true};
use proffer_types::{MasterId, TaskState, level};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::{LIMIT, good};

/// A framework that launches one task after the other until it is told to stop.
pub(super) struct Load {
    stop: watch::Sender<bool>,
    worker: JoinHandle<usize>,
}

impl Load {
    /// Each task writes its number into a file.
    pub(super) fn start(masters: Vec<String>, file: &Path) -> Self {
        Self::start_as(None, masters, file)
    }

    pub(super) fn start_as(credentials: Option<Credentials>, masters: Vec<String>, file: &Path) -> Self {
        fs::write(file, "").expect("a file of ours");
        fs::set_permissions(file, fs::Permissions::from_mode(0o666)).expect("a file of ours");
        let (stop, stopped) = watch::channel(false);
        let file = file.display().to_string();
        let worker = tokio::spawn(async move {
            let options = proffer_client::Options { connect_timeout: LIMIT, ..Default::default() };
            let mut framework = Framework::connect_as(credentials, &masters, info("load"), options).await;
            let mut launched = 0;
            while !*stopped.borrow() {
                launched += 1;
                let task = format!("t{launched}");
                framework.launch(LIMIT, &task, &shell(&format!("echo {launched} >> {file}")), None).await;
                assert_eq!(framework.end_of(LIMIT, &task).await.state, TaskState::Finished, "{task}");
            }
            framework.handle.teardown().await.expect("torn down");
            launched
        });
        Self { stop, worker }
    }

    /// Every launch must have run, and none twice.
    pub(super) async fn end(self, file: &Path) {
        self.stop.send(true).expect("it runs");
        let launched = self.worker.await.expect("the framework saw no error");
        let mut runs: BTreeMap<usize, usize> = (1..=launched).map(|n| (n, 0)).collect();
        for line in fs::read_to_string(file).expect("a file of ours").lines() {
            *runs.entry(line.parse().expect("a number")).or_default() += 1;
        }
        let wrong: Vec<_> = runs.iter().filter(|(_, runs)| **runs != 1).collect();
        assert!(
            launched > 10 && wrong.is_empty(),
            "of {launched} launches these ran 0 or several times: {wrong:?}"
        );
        println!("{launched} launches, each run once");
    }
}

/// Waits until a new cluster has the current version. Its first leader raises it only while it is connected to all masters.
pub(super) async fn founded(cluster: &Cluster) {
    let admin = cluster.admin();
    until("the cluster version", LIMIT, async || {
        admin.cluster_version().await.ok().filter(|it| *it == level::KNOWN)
    })
    .await;
}

/// Waits until these masters vote, and no others belong to the cluster.
pub(super) async fn voters(admin: &AdminClient, wanted: &[u64]) {
    until(&format!("masters {wanted:?}"), LIMIT, async || {
        let masters = admin.masters().await.ok()?;
        let settled = masters.iter().all(|master| master.standing == "voter" && master.role != "unknown");
        (settled && masters.iter().map(|master| master.id.0).eq(wanted.iter().copied())).then_some(())
    })
    .await;
}

#[tokio::test]
async fn masters_are_replaced_added_removed_and_moved_under_load() {
    let options = Options { masters: 3, agents: 2, ..Options::default() };
    let mut cluster = match Cluster::prepare_in_namespaces(&options) {
        Ok(cluster) => cluster.started().await,
        Err(why) => {
            println!("on loopback, without namespaces: {why}");
            Cluster::start(options).await
        }
    };
    founded(&cluster).await;
    let file = cluster.dir().join("runs");
    let load = Load::start(cluster.addresses(), &file);
    // Each of the three dies with its disk, and another machine takes its place.
    for old in 0..3 {
        let new = cluster.join_master();
        cluster.masters[old].kill();
        let (new_id, old_id) = (MasterId(new as u64 + 1), MasterId(old as u64 + 1));
        let admin = cluster.admin();
        until("the new master is added", LIMIT, async || admin.add_master(new_id, Some(old_id)).await.ok())
            .await;
        let masters: Vec<u64> = (old as u64 + 2..=new as u64 + 1).collect();
        voters(&admin, &masters).await;
    }
    for _ in 0..2 {
        let new = cluster.join_master();
        let admin = cluster.admin();
        let id = MasterId(new as u64 + 1);
        until("one more master", LIMIT, async || admin.add_master(id, None).await.ok()).await;
    }
    voters(&cluster.admin(), &[4, 5, 6, 7, 8]).await;
    let leader = cluster.leader().await;
    let gone: Vec<usize> = (3..8).filter(|i| *i != leader).take(2).collect();
    for i in &gone {
        cluster.admin().remove_master(MasterId(*i as u64 + 1)).await.expect("removed");
    }
    let left: Vec<usize> = (3..8).filter(|i| !gone.contains(i)).collect();
    voters(&cluster.admin(), &left.iter().map(|i| *i as u64 + 1).collect::<Vec<_>>()).await;
    gone.iter().for_each(|i| cluster.masters[*i].kill());
    // One of the rest moves to another port.
    let moves = *left.iter().find(|i| **i != leader).expect("three are left");
    assert!(cluster.masters[moves].stop().await.success());
    let address = cluster.masters[moves].address.replace(":5050", ":5999");
    cluster.masters[moves].replace_flag("--listen", &address);
    cluster.masters[moves].address.clone_from(&address);
    cluster.masters[moves].start();
    until("its new address", LIMIT, async || {
        let masters = cluster.admin().masters().await.ok()?;
        masters.iter().any(|master| master.addr == address && master.role != "unknown").then_some(())
    })
    .await;
    // It can lead from there.
    let moved = Some(MasterId(moves as u64 + 1));
    cluster.admin().transfer_leadership(moved).await.expect("handed over");
    until("it leads", LIMIT, async || {
        // Raft abandons a transfer after one election timeout, in which a restarted master may not catch up.
        cluster.admin().transfer_leadership(moved).await.ok()?;
        (cluster.admin().status().await.ok()?.1.leader == address).then_some(())
    })
    .await;
    until_true("enough launches", LIMIT, || {
        fs::read_to_string(&file).is_ok_and(|text| text.lines().count() > 10)
    })
    .await;
    load.end(&file).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// Each says what is wrong and what to type, and changes nothing.
#[tokio::test]
async fn wrong_changes_of_masters_are_refused() {
    let mut cluster = Cluster::start(Options { masters: 3, agents: 0, ..Options::default() }).await;
    founded(&cluster).await;
    let leader = cluster.leader().await + 1;
    let before = good(cluster.run(LIMIT, &["master", "list", "-o", "json"]).await);
    let masters = |text: &str| {
        let list: serde_json::Value = serde_json::from_str(text).expect("JSON");
        list["masters"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|m| (m["id"].clone(), m["standing"].clone()))
            .collect::<Vec<_>>()
    };
    let (leads, follower) = (leader.to_string(), (leader % 3 + 1).to_string());
    let wrong: [(&[&str], i32, &str); 7] = [
        (&["master", "remove", &leads], 6, "proffer master transfer"),
        (&["master", "remove", "9"], 3, "proffer master list"),
        (&["master", "add", "9"], 6, "--join --peers"),
        (&["master", "add", &follower], 6, "another --id"),
        (&["master", "add", "9", "--replace", "8"], 3, "proffer master list"),
        (&["master", "transfer", "9"], 3, "proffer master list"),
        (&["master", "add", "x"], 2, "invalid value"),
    ];
    for (args, code, advice) in wrong {
        let ran = cluster.run(LIMIT, args).await;
        assert!(ran.code == Some(code) && ran.stderr.contains(advice), "{args:?}: {ran:?}");
    }
    // With one of the followers dead, the other one is needed.
    let dead = leader % 3;
    cluster.masters[dead].kill();
    let needed = ((leader + 1) % 3 + 1).to_string();
    // Until then, the removal would be accepted.
    until("its death is seen", LIMIT, async || {
        let rows = cluster.admin().masters().await.ok()?;
        rows.iter().any(|row| row.id == MasterId(dead as u64 + 1) && row.role == "unknown").then_some(())
    })
    .await;
    until("the refusal", LIMIT, async || {
        let ran = cluster.run(LIMIT, &["master", "remove", &needed]).await;
        ran.stderr.contains("no majority would be left").then_some(())
    })
    .await;
    let after = good(cluster.run(LIMIT, &["master", "list", "-o", "json"]).await);
    assert_eq!(masters(&before), masters(&after));
}

#[tokio::test]
async fn a_new_master_takes_the_address_of_a_removed_one() {
    let mut cluster = Cluster::start(Options { masters: 3, agents: 0, ..Options::default() }).await;
    founded(&cluster).await;
    let lost = cluster.follower().await;
    let old = lost as u64 + 1;
    let master = &mut cluster.masters[lost];
    master.kill();
    fs::remove_dir_all(&master.dir).expect("its data directory");
    master.replace_flag("--id", "4");
    master.flag("--join", "true");
    master.start();
    until("advice to replace it", LIMIT, async || {
        let ran = cluster.run(LIMIT, &["master", "add", "4"]).await;
        ran.stderr.contains(&format!("--replace {old}")).then_some(())
    })
    .await;
    let admin = cluster.admin();
    admin.remove_master(MasterId(old)).await.expect("removed");
    until("the new master is added", LIMIT, async || admin.add_master(MasterId(4), None).await.ok()).await;
    voters(&admin, &(1..=4).filter(|id| *id != old).collect::<Vec<_>>()).await;
}

#[tokio::test]
async fn a_restarted_agent_remembers_masters_that_its_settings_lack() {
    let mut cluster = Cluster::prepare(&Options { masters: 3, ..Options::default() });
    let addresses = cluster.addresses();
    cluster.agents[0].replace_flag("--masters", &addresses[0]);
    let mut cluster = cluster.started().await;
    let file = cluster.agents[0].dir.join("masters");
    until_true("the stored masters", LIMIT, || {
        fs::read_to_string(&file).is_ok_and(|text| text.contains(&addresses[2]))
    })
    .await;
    cluster.agents[0].kill();
    cluster.masters[0].kill();
    cluster.agents[0].start();
    assert_eq!(good(cluster.run(LIMIT, &["run", "--", "echo", "found"]).await), "found\n");
}

/// Makes the packets of one namespace to an address fail.
fn block(cluster: &Cluster, from: u8, address: &str) {
    let (host, _) = address.rsplit_once(':').expect("a port");
    let mut route = std::process::Command::new("ip");
    route.args(["-n", &cluster.net().namespace(from), "route", "add", "unreachable", host]);
    assert!(route.status().expect("ip").success());
}

#[tokio::test]
async fn a_leader_that_no_agent_can_reach_hands_over() {
    let mut cluster = match Cluster::prepare_in_namespaces(&Options { masters: 3, ..Options::default() }) {
        Ok(cluster) => cluster,
        Err(why) => return println!("SKIPPED: a_leader_that_no_agent_can_reach_hands_over: {why}"),
    };
    cluster.masters.iter_mut().for_each(|master| master.start());
    let reachable = cluster.follower().await;
    for other in (0..3).filter(|master| *master != reachable) {
        block(&cluster, cluster.agent_node(0), &cluster.masters[other].address);
    }
    cluster.agents[0].start();
    cluster.ready(LIMIT).await;
    assert_eq!(cluster.leader().await, reachable);
}

#[tokio::test]
async fn a_master_that_only_the_leader_can_reach_is_not_added() {
    let options = Options { masters: 3, agents: 0, ..Options::default() };
    let mut cluster = match Cluster::prepare_in_namespaces(&options) {
        Ok(cluster) => cluster.started().await,
        Err(why) => return println!("SKIPPED: a_master_that_only_the_leader_can_reach_is_not_added: {why}"),
    };
    voters(&cluster.admin(), &[1, 2, 3]).await;
    let cut_off = cluster.follower().await;
    let address = cluster.masters[2].address.replace(".3:", ".4:");
    block(&cluster, cluster.master_node(cut_off), &address);
    let new = cluster.join_master();
    assert_eq!(cluster.masters[new].address, address);
    until("the refusal", LIMIT, async || {
        let refusal = cluster.admin().add_master(MasterId(4), None).await.expect_err("it is not added");
        refusal.to_string().contains(&format!("with these masters: {}.", cut_off + 1)).then_some(())
    })
    .await;
}

/// A small file system, until it is dropped.
struct Disk(std::path::PathBuf);

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

/// Its log is preallocated, so Raft does not notice for a long time.
#[tokio::test]
async fn a_leader_with_a_full_disk_hands_over() {
    if !is_root("a_leader_with_a_full_disk_hands_over") {
        return;
    }
    let mut cluster = Cluster::prepare(&Options { masters: 3, agents: 0, ..Options::default() });
    let dir = cluster.masters[0].dir.clone();
    mount(Some("proffer-full"), &dir, Some("tmpfs"), MsFlags::empty(), Some("size=20m")).expect("a tmpfs");
    let _disk = Disk(dir.clone());
    cluster.masters.iter_mut().for_each(|master| master.start());
    let admin = cluster.admin();
    until("master 1 leads", LIMIT, async || {
        admin.transfer_leadership(Some(MasterId(1))).await.ok()?;
        (cluster.leader().await == 0).then_some(())
    })
    .await;
    fs::write(dir.join("other"), vec![0; 20 << 20]).expect_err("it fills the disk");
    until("another leader", LIMIT, async || (cluster.leader().await != 0).then_some(())).await;
    assert!(cluster.masters[0].poll().is_none(), "it still replicates");
}

#[tokio::test]
async fn the_low_disk_of_a_follower_or_an_agent_is_a_problem_until_it_has_room() {
    if !is_root("the_low_disk_of_a_follower_or_an_agent_is_a_problem_until_it_has_room") {
        return;
    }
    let mut cluster = Cluster::prepare(&Options { masters: 3, agents: 1, ..Options::default() });
    let dirs = [cluster.masters[0].dir.clone(), cluster.agents[0].dir.clone()];
    let _disks = dirs.clone().map(|dir| {
        mount(Some("proffer-low"), &dir, Some("tmpfs"), MsFlags::empty(), Some("nr_inodes=1000"))
            .expect("a tmpfs");
        Disk(dir)
    });
    cluster.masters.iter_mut().chain(&mut cluster.agents).for_each(|it| it.start());
    let admin = cluster.admin();
    until("master 2 leads", LIMIT, async || {
        admin.transfer_leadership(Some(MasterId(2))).await.ok()?;
        (cluster.leader().await == 1).then_some(())
    })
    .await;
    let lists = async |expected: &[&str]| {
        until(&format!("the problems {expected:?}"), LIMIT, async || {
            let all = proffer_client::problems::list(&admin, true).await.ok()?;
            let kinds = BTreeSet::from_iter(all.iter().map(|it| &it.kind).filter(|it| it.contains("disk")));
            kinds.into_iter().eq(expected).then_some(())
        })
        .await;
    };
    for dir in &dirs {
        fs::create_dir(dir.join("other")).expect("a directory");
        let free = nix::sys::statvfs::statvfs(dir).expect("its file system").files_available();
        (70..free).for_each(|it| fs::write(dir.join(format!("other/{it}")), "").expect("a file"));
    }
    lists(&["agent_disk_space", "master_disk_space"]).await;
    dirs.iter().for_each(|dir| fs::remove_dir_all(dir.join("other")).expect("they are ours"));
    lists(&[]).await;
    cluster.masters.iter_mut().chain(&mut cluster.agents).for_each(|it| it.kill());
}
