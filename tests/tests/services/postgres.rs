//! PostgreSQL as the manual's resident service keeps every committed row, whatever is killed or restored.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proffer_client::api::Request;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_tests::cluster::secure::require_tls;
use proffer_tests::cluster::{Cluster, Daemon, Options, audit, program, until, until_true};
use serde_json::{Value, json};
use tokio::process::Command;

use super::marathon::blocks;
use super::{Services, add_with_account};
use crate::python::{done, repository};
use crate::secured::secure_with_agents;
use crate::software::Registry;
use crate::{LIMIT, ran_on};

const VOLUME: &str = "services/db.0.var-lib-postgresql-data";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Runs a statement as the stock client. Returns its output if it succeeded.
async fn sql(address: &str, statement: &str) -> Option<String> {
    let mut psql = Command::new("psql");
    psql.env("PGPASSWORD", "change-me").env("PGCONNECT_TIMEOUT", "5");
    psql.args(["-XAtq", &format!("postgresql://postgres@{address}?sslmode=disable"), "-c", statement]);
    done(&mut psql, Duration::from_secs(10)).await.ok()
}

/// What the test shares with its writer.
#[derive(Default)]
struct Ledger {
    address: String,
    committed: BTreeSet<u64>,
}

/// Inserts rows all the time, so that each failure interrupts a busy server.
async fn write(ledger: Arc<Mutex<Ledger>>) {
    for row in 0..u64::MAX {
        let address = ledger.lock().unwrap().address.clone();
        if sql(&address, &format!("insert into rows values ({row})")).await.is_some() {
            ledger.lock().unwrap().committed.insert(row);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

struct Journey {
    services: Services,
    token: String,
    ledger: Arc<Mutex<Ledger>>,
    began: Instant,
}

impl Journey {
    /// Runs a script as the cluster's administrator.
    async fn shell(&self, script: &str) -> String {
        let cluster = &self.services.cluster;
        let path = format!("{}:/usr/bin:/bin", program("proffer").parent().expect("a directory").display());
        let mut command = Command::new("sh");
        command.env_clear().env("PATH", path).env("HOME", cluster.dir()).current_dir(cluster.dir());
        command.env("PROFFER_MASTER", cluster.addresses().join(",")).env("PROFFER_TOKEN", &self.token);
        done(command.args(["-ec", script]), LIMIT * 3).await.unwrap_or_else(|why| panic!("{why}"))
    }

    /// The service's record; null during a failover.
    async fn show(&self) -> Value {
        let request = Request::new("GET", "/proffer/v1/services/db");
        let response = self.services.api.0.call_framework("marathon", request).await.ok();
        response.and_then(|response| serde_json::from_slice(&response.body).ok()).unwrap_or_default()
    }

    /// Waits for a healthy task other than `old`, and points the writer at it. Returns its id and its address.
    async fn serving(&self, old: &str) -> (String, String) {
        let endpoint = until("a healthy instance", LIMIT * 2, async || {
            let endpoint = self.show().await["endpoints"][0].clone();
            (endpoint["healthy"] == true && endpoint["task"] != old).then_some(endpoint)
        })
        .await;
        let address = format!("{}:{}", endpoint["address"].as_str().unwrap(), endpoint["port"]);
        self.ledger.lock().unwrap().address.clone_from(&address);
        (endpoint["task"].as_str().unwrap().to_owned(), address)
    }

    /// Waits for further commits, and checks that the table has all that were ever acknowledged.
    async fn has_every_row(&self, after: &str) {
        let count = || self.ledger.lock().unwrap().committed.len();
        let before = count();
        until_true(&format!("commits after {after}"), LIMIT, || count() >= before + 3).await;
        let (address, committed) =
            self.ledger.lock().map(|it| (it.address.clone(), it.committed.clone())).unwrap();
        let stored = until("the rows", LIMIT, async || sql(&address, "select n from rows").await).await;
        let stored: BTreeSet<u64> = stored.lines().map(|line| line.parse().expect("a number")).collect();
        assert_eq!(Vec::from_iter(committed.difference(&stored)), [&0; 0], "rows were lost after {after}");
        println!("{:>5.1} s: {} rows after {after}", self.began.elapsed().as_secs_f32(), committed.len());
    }

    fn agent(&mut self) -> &mut Daemon {
        &mut self.services.cluster.agents[0]
    }
}

/// Each may have ended with one before it.
fn kill_all(pids: impl IntoIterator<Item = audit::RawPid>) {
    pids.into_iter().for_each(|pid| _ = kill(Pid::from_raw(pid), Signal::SIGKILL));
}

/// Three masters, two daemons, and two agents that are known and do not run.
async fn secured_cluster(registry: &Registry) -> Journey {
    let resources = "cpus:2;mem:2GiB;disk:4GiB;ports:[31780-31789]";
    let mut cluster = Cluster::prepare(&Options {
        masters: 3,
        agents: 2,
        containerizer: "linux",
        resources,
        ..Options::default()
    });
    for (n, agent) in cluster.agents.iter_mut().enumerate() {
        agent.flag("--image-mirrors", &format!("docker.io={}", registry.address));
        agent.flag("--hostname", &format!("node-{n}"));
    }
    let mut cluster = cluster.started().await;
    let (token, admin) = secure_with_agents(&cluster).await;
    require_tls(&admin).await.expect("plaintext is refused from now on");
    add_with_account(&mut cluster, &token, 2).await;
    for agent in &mut cluster.agents {
        agent.stop().await;
    }
    let services = Services::launch(cluster, 0, admin, None).await;
    Journey { services, token, ledger: Arc::default(), began: Instant::now() }
}

/// Starts the first agent in a mount namespace in which the kernel seems to have another boot id. Its next start is
/// then one after a reboot.
async fn start_in_an_earlier_boot(journey: &mut Journey) {
    let file = journey.services.cluster.dir().join("boot_id");
    fs::write(&file, "00000000-0000-4000-8000-000000000001\n").expect("a file of ours");
    let script = format!("mount --bind {} {BOOT_ID} && exec \"$@\"", file.display());
    journey.agent().start_under(&["unshare", "--mount", "--propagation", "slave", "sh", "-c", &script, "sh"]);
    until("the volume", LIMIT, async || journey.show().await["volumes"].get(0).map(drop)).await;
    // A user namespace can mount its own /proc only while nothing covers a part of it.
    let mut umount = Command::new("nsenter");
    umount.args(["--mount", "--target", &journey.agent().pid().to_string(), "umount", "--no-mtab", BOOT_ID]);
    done(&mut umount, LIMIT).await.expect("our own mount");
}

/// Ends every process of the first agent, and removes what the kernel would not have kept.
async fn power_off(journey: &mut Journey) {
    let (work, supervisors) = (journey.agent().dir.clone(), journey.services.cluster.supervisors(0));
    journey.agent().kill();
    kill_all(supervisors);
    let home = work.parent().expect("the agent's directory");
    until_true("the end of its processes", LIMIT, || {
        let left = Vec::from_iter(audit::contained(&work).into_iter().chain(audit::processes(home)));
        kill_all(left.iter().copied());
        left.is_empty()
    })
    .await;
    fs::remove_dir_all(home.join("run")).expect("a directory of ours");
}

/// Replaces all masters by one that has only the backup.
fn restore(cluster: &mut Cluster) {
    cluster.masters.iter_mut().for_each(Daemon::kill);
    let (backup, key) = (cluster.dir().join("backup"), cluster.dir().join("recovery.key"));
    let master = &mut cluster.masters[0];
    let keys = Keyring::open(&dir_of(&master.dir)).expect("readable").expect("keys");
    fs::write(&key, keys.cluster_key.text().as_bytes()).expect("a file of ours");
    [dir_of(&master.dir), master.dir.clone()].iter().for_each(|dir| fs::remove_dir_all(dir).expect("ours"));
    master.drop_flag("--peers");
    let [backup, key] = [&backup, &key].map(|path| path.to_str().expect("a path of ours"));
    let restored = master.run_to_end(&["restore", backup, "--recovery-key-file", key]);
    assert!(restored.status.success(), "{restored:?}");
    master.start();
}

#[tokio::test]
async fn postgresql_keeps_every_committed_row() {
    let Some(registry) = Registry::of_software("postgresql_keeps_every_committed_row").await else { return };
    let page = fs::read_to_string(repository("docs/services.md")).expect("the manual");
    let (_, section) = page.split_once("\n## Persistent volumes\n").expect("the section");
    let (app, commands) = (blocks(section, "json")[0], blocks(section, "sh")[0]);
    assert_eq!(app, fs::read_to_string(repository("examples/services/db.json")).expect("the example"));
    // The test's image has Debian's version, whichever that is.
    let mut app: Value = serde_json::from_str(&app.replace("postgres:17", "postgres")).expect("JSON");
    let mut journey = secured_cluster(&registry).await;
    let file = journey.services.cluster.dir().join("db.json");
    fs::write(&file, app.to_string()).expect("a file of ours");

    // The backup has a service that wants an instance, and no volume.
    journey.shell(commands.lines().next().expect("the secret")).await;
    journey.shell("proffer service add db.json; proffer admin snapshot save backup").await;
    start_in_an_earlier_boot(&mut journey).await;
    journey.services.cluster.agents[1].start();
    assert!(journey.shell(commands).await.contains(VOLUME));
    let (mut task, address) = journey.serving("").await;
    sql(&address, "create table rows (n bigint primary key)").await.expect("it is healthy");
    let writer = tokio::spawn(write(journey.ledger.clone()));
    journey.has_every_row("the start").await;
    let mut restarts = async |journey: &Journey, after: &str| {
        let (next, at) = journey.serving(&task).await;
        assert_eq!(at, address, "the agent and the port stay after {after}");
        task = next;
        journey.has_every_row(after).await;
    };

    kill_all(audit::contained(&journey.agent().dir));
    restarts(&journey, "kill -9 of the task").await;
    kill_all(journey.services.cluster.supervisors(0));
    restarts(&journey, "kill -9 of the supervisor").await;
    power_off(&mut journey).await;
    journey.agent().start();
    restarts(&journey, "a reboot").await;
    let tasks = journey.shell("proffer task list -o json").await;
    assert!(tasks.contains("host_rebooted"), "{tasks}");

    let (same, _) = journey.serving("").await;
    journey.agent().kill();
    journey.has_every_row("kill -9 of the agent").await;
    journey.agent().start();
    let active = journey.services.active().await;
    journey.services.cluster.services[active].kill();
    journey.has_every_row("kill -9 of the services daemon").await;
    journey.services.cluster.services[active].start();
    journey.services.cluster.masters.iter_mut().for_each(Daemon::kill);
    journey.has_every_row("kill -9 of all masters").await;
    journey.services.cluster.masters.iter_mut().for_each(Daemon::start);
    assert_eq!(journey.serving("").await.0, same, "none of these ends the task");

    app["args"] = json!(["postgres", "-c", "max_connections=42"]);
    fs::write(&file, app.to_string()).expect("a file of ours");
    journey.shell("proffer service add db.json --wait").await;
    restarts(&journey, "an upgrade").await;
    assert_eq!(sql(&address, "show max_connections").await.as_deref(), Some("42"));

    restore(&mut journey.services.cluster);
    let waiting = until("the forgotten volume", LIMIT, async || {
        Some(journey.show().await).filter(|shown| shown["explanation"]["cause"] == "VOLUME")
    })
    .await;
    assert_eq!(
        json!([waiting["tasks"], waiting["volumes"][0]["state"]]),
        json!([[], "UNCLAIMED"]),
        "{waiting}"
    );
    let command = waiting["explanation"]["would_help"].as_str().expect("advice").trim_matches('`');
    assert_eq!(command, format!("proffer volume adopt {VOLUME}"));
    journey.shell(command).await;
    journey.serving("").await;
    journey.has_every_row("a restore of the masters").await;
    assert_eq!(journey.shell("proffer volume list -q").await, VOLUME, "no second volume was made");

    writer.abort();
    assert_eq!(journey.services.cluster.end(), Vec::<String>::new());
    ran_on();
}
