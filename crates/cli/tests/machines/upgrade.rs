//! A rolling upgrade from the real programs of the last release, its rollback, and a second upgrade that is finished.
//!
//! The workstation keeps the released CLI throughout. Each stage adds tasks and a grant, which all later stages check.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::manual::{IMAGE, agent, voters_are};
use crate::operator::{OPERATE, Operator};
use crate::site::{PROGRAMS, site};

/// Names the directory with the released programs.
const RELEASED_BIN: &str = "PROFFER_RELEASED_BIN";
const YOU: &str = "workstation";
const MASTERS: [&str; 3] = ["master-1", "master-2", "master-3"];
const NODES: [&str; 2] = ["node-1", "node-2"];
/// Copies of /dev/full stand for devices. The missing shared device gives each agent a problem to report. The
/// links become part of [`IMAGE`].
const EQUIP: &str = r#"mkdir -p /etc/cdi
for name in 1 2 3 4 5 6 7 8 9 10 shared; do
    case $name in shared) kind=bus ;; *) kind=card ;; esac
    mknod /var/lib/$kind-$name c 1 7
    echo '{"cdiVersion": "0.6.0", "kind": "proffer.test/'$kind'", "devices": [{"name": "'$name'", "containerEdits":
      {"deviceNodes": [{"path": "/dev/'$kind-$name'", "hostPath": "/var/lib/'$kind-$name'"}]}}]}' >/etc/cdi/$name.json
done
cat >>/etc/proffer/agent.toml <<END
resources = "cpus:8;mem:4GiB;disk:1GiB;ports:[31000-31099]"
devices = ["gpus=proffer.test/card"]
shared-devices = ["proffer.test/bus=shared@eng", "/dev/missing"]
privileged-roles = ["eng"]
END
mkdir -p root/bin
for name in busybox grep head sh sleep; do ln -s cat root/bin/$name; done"#;
const CREATE: &str = "proffer auth token create plain --grant operator:eng >plain.token
proffer auth token create any --grant operator:eng --as-user '(any)' >any.token
proffer network create shop --role eng
proffer service add site.json --wait
proffer service add each.json --wait
proffer job create eng.open --cpus 0.1 --network shop --retries 2 --timeout 10h -- sleep 86400
proffer job run eng.open";
const ACCESS: &str = "--cpus 0.1 --network shop --device proffer.test/bus=shared";
/// Services and jobs have shared devices and privileges only with an image.
const IN_IMAGE: &str = "--image docker-archive:/var/lib/images/cat.tar";
/// Succeeds in a task with [`ACCESS`].
const USE_ACCESS: &str =
    "head -c 1 /dev/bus-shared >/dev/null; busybox wget -qO- www:8080/motto | grep -q hello";
/// Masters take a snapshot after 64 MiB of log entries.
const FILL_LOG: &str = "head -c 65536 /dev/urandom >filler
for n in $(seq 1024); do proffer secret put eng/filler <filler; done";

#[derive(Clone, Copy, Debug)]
enum Version {
    Released,
    Current,
}

#[test]
#[ignore = "needs the last release's programs; `cargo xtask test --long upgrade` runs it"]
fn a_rolling_upgrade_and_its_rollback_restart_no_task() {
    let released = std::env::var_os(RELEASED_BIN).map(PathBuf::from);
    let released = released
        .filter(|dir| dir.is_absolute() && PROGRAMS.iter().all(|name| dir.join(name).is_file()))
        .unwrap_or_else(|| {
            panic!(
                "set {RELEASED_BIN} to the absolute path of a directory with the last release's {PROGRAMS:?}"
            )
        });
    let names = [YOU, MASTERS[0], MASTERS[1], MASTERS[2], NODES[0], NODES[1]];
    let Some(site) = site("a_rolling_upgrade_and_its_rollback_restart_no_task", names) else { return };
    let mut cluster = Cluster::start(Operator::new(&site, OPERATE), &released);
    cluster.stage("released");

    cluster.switch(&["master-1", "node-1"], Version::Current);
    cluster.elect(2);
    cluster.stage("old-leader");
    cluster.elect(1);
    cluster.stage("new-leader");
    cluster.switch(&["master-2", "master-3", "node-2"], Version::Current);
    cluster.stage("upgraded");

    cluster.you.on("master-1", FILL_LOG);
    cluster.all_masters_log("snapshot stored");
    cluster.switch(&MASTERS, Version::Released);
    cluster.all_masters_log("state restored from a snapshot");
    cluster.stage("old-masters");
    cluster.switch(&NODES, Version::Released);
    cluster.stage("rolled-back");

    cluster.switch(&MASTERS, Version::Current);
    cluster.released_services_block_the_upgrade();
    cluster.switch(&["node-1"], Version::Current);
    cluster.you.on("master-1", "proffer admin finish-upgrade");
    cluster.stage("finished");
    // The masters now read the old snapshot, and entries of both cluster versions.
    cluster.switch(&["node-2", "master-1", "master-2", "master-3"], Version::Current);
    cluster.stage("restarted");
    cluster.you.until("master-1", "proffer cluster settings -o json", |list| {
        let has = |name: &str, value: &str| {
            items(&list["settings"]).iter().any(|it| it["name"] == name && it["value"] == value)
        };
        has("network-pool", "10.64.0.0/14") && has("defaults", "0.5")
    });

    let warning = cluster.you.on("master-1", "proffer cluster set edge-health-path /up 2>&1");
    cluster
        .you
        .on("master-1", warning.split('`').nth(1).expect("a command that replaces the released proxy"));
    cluster.you.until(YOU, "busybox wget -qO /dev/null http://node-1.example/up\necho 1", |_| true);
    assert!(!cluster.you.on("master-1", "proffer status 2>&1").contains("edge-health-path"));

    install(&cluster.you, "master-3", Version::Released);
    cluster.you.on("master-3", "systemctl restart proffer-master || true");
    let has_stopped = "systemctl is-active proffer-master | grep -c inactive";
    cluster.you.until("master-3", has_stopped, |_| true);
    println!(
        "too late for a rollback: {}",
        cluster.you.on("master-3", "tail -n 1 /var/log/proffer/master.log")
    );
}

struct Cluster<'a> {
    you: Operator<'a>,
    /// The agents, as the released programs listed them.
    agents: Value,
    stages: Vec<&'static str>,
    /// The live tasks after the last stage, by launch.
    tasks: BTreeMap<String, Value>,
    /// Their processes, by node.
    processes: [String; 2],
}

impl<'a> Cluster<'a> {
    /// Sets up a secured cluster with the released programs, and starts two services and a job.
    fn start(mut you: Operator<'a>, released: &Path) -> Self {
        let bin = you.machine(YOU).bin.display().to_string();
        you.on(
            YOU,
            &format!(
                "mkdir {bin}/released\ncd '{}'\ncp {} {bin}/released",
                released.display(),
                PROGRAMS.join(" ")
            ),
        );
        for name in [YOU].into_iter().chain(MASTERS).chain(NODES) {
            you.on(name, &format!("mkdir {bin}/{name}\nmount --bind {bin}/{name} /usr/local/bin"));
            install(&you, name, Version::Released);
        }
        for block in 1..=3 {
            you.follow("Masters", block);
        }
        voters_are(&you, &MASTERS);
        you.on(YOU, "proffer cluster set network-pool 10.64.0.0/14");
        for name in NODES {
            let token = you.on(YOU, "proffer auth join-token --agent | grep -o 'pfj_[^ ]*'");
            let edge = if name == NODES[0] { "--edge" } else { "" };
            you.on(name, &format!("proffer join {edge} master-1.example:5050 {token}{EQUIP}\n{IMAGE}"));
            let id = agent(&read(&you, "proffer agent list -o json"), name)["agent_id"].clone();
            you.until(YOU, &format!("proffer agent explain {id} -o json"), |why| {
                why.to_string().contains("/dev/missing")
            });
        }
        let site = json!({
            "id": "/eng/site", "cmd": "exec busybox httpd -f -p 8080", "cpus": 0.1, "mem": 32, "gpus": 1,
            "networks": [{"mode": "container", "name": "shop"}],
            "container": {"type": "MESOS", "portMappings": [{"containerPort": 8080}]},
            "labels": {
                "PROFFER_ALIASES": "www", "PROFFER_FILE:motto": "hello", "PROFFER_PLAIN_ENV": "true",
                "PROFFER_AUTOSCALE": "min=1,max=1,cpu=0.6", "PROFFER_MIN_HEALTHY": "1s",
                "HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": "www.example.com",
            },
        });
        let each = json!({
            "id": "/eng/each", "args": ["sleep", "86400"], "cpus": 0.1, "mem": 32, "labels": {"PROFFER_PER_AGENT": "true"},
        });
        you.until(YOU, "proffer service list -o json", |_| true);
        you.on(YOU, &format!("echo '{site}' >site.json\necho '{each}' >each.json\n{CREATE}"));
        for name in NODES {
            you.copy(YOU, name, &["any.token"]);
        }
        let agents = read(&you, "proffer agent list -o json");
        let mut cluster =
            Self { you, agents, stages: Vec::new(), tasks: BTreeMap::new(), processes: Default::default() };
        cluster.record(3 + NODES.len());
        cluster
    }

    /// Replaces the programs of one machine at a time. A master's `proffer-services` restarts with it.
    fn switch(&self, machines: &[&str], version: Version) {
        for name in machines {
            println!("{name}: {version:?}");
            install(&self.you, name, version);
            let daemon = if MASTERS.contains(name) { "master" } else { "agent" };
            // The log then has only what this version wrote.
            self.you.on(name, &format!("systemctl stop proffer-{daemon}\nrm /var/log/proffer/{daemon}.log\nsystemctl start proffer-{daemon}"));
            self.settle();
        }
    }

    /// Makes a released `proffer-services` the active one under current masters, and then upgrades it.
    fn released_services_block_the_upgrade(&self) {
        for name in MASTERS {
            self.you.on(name, "systemctl stop proffer-services");
        }
        let bin = self.you.machine("master-3").bin.display();
        self.you.on("master-3", &format!("ln -f {bin}/released/proffer-services {bin}/master-3"));
        self.you.on("master-3", "systemctl restart proffer-master");
        self.settle();
        // The leader may not have heard from the restarted master yet, which is another reason to refuse.
        let refusals = "proffer admin finish-upgrade 2>&1 | grep -c 'the active proffer-services'";
        self.you.until(YOU, refusals, |_| true);
        self.switch(&MASTERS, Version::Current);
    }

    fn elect(&self, id: usize) {
        let transfer = format!("proffer master transfer {id} >&2 || true\nproffer master list -o json");
        self.you.until(YOU, &transfer, |list| list["masters"][id - 1]["role"] == "leader");
        self.settle();
    }

    fn settle(&self) {
        voters_are(&self.you, &MASTERS);
        self.you.until(YOU, "proffer agent list -o json", |list| {
            NODES.iter().all(|name| agent(list, name)["connected"] == true)
        });
        self.you.until(YOU, "proffer service list -o json", |_| true);
    }

    fn all_masters_log(&self, text: &str) {
        for name in MASTERS {
            self.you.until(name, &format!("grep -c '{text}' /var/log/proffer/master.log"), |_| true);
        }
    }

    /// Checks everything from earlier stages, and adds to it with each machine's own CLI.
    fn stage(&mut self, stage: &'static str) {
        println!("stage {stage}");
        self.check_agents();
        if let Some(last) = self.stages.last() {
            self.you.on(YOU, &format!("proffer job run eng.{last} --wait --timeout 2m"));
        }
        // The definition is unchanged for every version, and an update is possible although released agents cannot check it.
        self.you.on(YOU, "proffer apply site.json each.json\nsed s/86400/86401/ each.json >next.json\nproffer apply next.json --dry-run");
        self.record(0);

        for node in NODES {
            let run = format!(
                "PROFFER_TOKEN=$(cat any.token) proffer --master master-1.example:5050 run -d --role eng --name {stage}-{node} \
                 --constraint hostname={node} {ACCESS} --gpus 1 --cap-add NET_ADMIN -- sleep 86400"
            );
            self.you.on(node, &run);
        }
        let add = format!(
            "proffer service run eng/{stage} {IN_IMAGE} {ACCESS} --alias {stage}-alias --file name=/etc/hosts --wait -- sleep 86400
             proffer job create eng.{stage} {IN_IMAGE} {ACCESS} --array 2 --retries 3 -- sh -ec '{USE_ACCESS}'
             proffer auth token create {stage} --grant viewer:eng >{stage}.token"
        );
        self.you.on("master-1", &add);
        self.you.copy("master-1", YOU, &[&format!("{stage}.token")]);
        self.stages.push(stage);
        self.check_grants();
        self.record(NODES.len() + 1);
        for (stage, node) in self.stages.iter().flat_map(|stage| NODES.map(|node| (stage, node))) {
            let script =
                format!("{USE_ACCESS}; getent hosts {stage}-alias >&2; head -c 1 /dev/card-* | wc -c");
            self.you.until(YOU, &format!("proffer exec {stage}-{node} -- sh -ec '{script}'"), |bytes| {
                *bytes == 1
            });
        }
    }

    fn check_agents(&self) {
        let list = read(&self.you, "proffer agent list -o json");
        for name in NODES {
            let (then, now) = (agent(&self.agents, name), agent(&list, name));
            assert_eq!((&now["agent_id"], &now["attributes"]), (&then["agent_id"], &then["attributes"]));
            assert!(
                items(&then["features"]).iter().all(|it| items(&now["features"]).contains(it)),
                "{then}\n{now}"
            );
            let why = self.you.on(YOU, &format!("proffer agent explain {} -o json", now["agent_id"]));
            assert!(why.contains("/dev/missing"), "{why}");
        }
    }

    fn check_grants(&self) {
        let with = |account: &str, line: &str| {
            self.you.attempt(YOU, &format!("PROFFER_TOKEN=$(cat {account}.token) proffer {line}"))
        };
        let denied = with("plain", &format!("service run eng/denied {IN_IMAGE} --cap-add NET_ADMIN -- sh"))
            .expect_err("no permission");
        assert!(denied.contains("task.privileged"), "{denied}");
        let allow = "network allow shop --from nodes --ports 9";
        with("plain", allow).expect("an operator may");
        with("plain", "network deny shop --from nodes").expect("an operator may");
        for viewer in &self.stages {
            assert!(with(viewer, "service list").expect("a viewer may").contains("site"));
            with(viewer, allow).expect_err("a viewer may not");
        }
    }

    /// Waits until `added` more tasks run, and checks that all others and their processes are unchanged.
    fn record(&mut self, added: usize) {
        self.you.until(YOU, "proffer ps -o json", |list| {
            let tasks = items(&list["tasks"]);
            tasks.len() == self.tasks.len() + added && tasks.iter().all(|task| task["state"] == "RUNNING")
        });
        let list = read(&self.you, "proffer ps -o json");
        let tasks: BTreeMap<_, _> =
            items(&list["tasks"]).iter().map(|task| (task["launch_id"].to_string(), task.clone())).collect();
        for (launch, task) in &self.tasks {
            assert_eq!(tasks.get(launch), Some(task));
        }
        let processes = NODES
            .map(|name| self.you.on(name, "pgrep -fx 'sleep 86400'\npgrep -of '^busybox httpd' || true"));
        for (then, now) in self.processes.iter().zip(&processes) {
            assert!(then.lines().all(|pid| now.lines().any(|it| it == pid)), "{then:?} became {now:?}");
        }
        (self.tasks, self.processes) = (tasks, processes);
    }
}

/// Replaces the files under the running processes, as a package manager does.
fn install(you: &Operator<'_>, machine: &str, version: Version) {
    let bin = you.machine(machine).bin.display();
    let from = match version {
        Version::Released => "released",
        Version::Current => ".",
    };
    you.on(machine, &format!("cd {bin}/{from}\nln -f {} {bin}/{machine}", PROGRAMS.join(" ")));
}

fn read(you: &Operator<'_>, command: &str) -> Value {
    serde_json::from_str(&you.on(YOU, command)).expect("JSON")
}

fn items(list: &Value) -> &[Value] {
    list.as_array().expect("a list")
}
