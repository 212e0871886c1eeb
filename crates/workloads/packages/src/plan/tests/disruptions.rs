//! Random histories of drains, moves, bad settings, full volumes and lost machines.
//!
//! No planned stop leaves a system with fewer pods than it needs, and every drain ends once the other machines are back.

use proffer_cluster::DrainStage;
use proffer_types::AgentId;
use serde_json::json;

use super::cluster::{Cluster, ended, running};
use super::copies::{CHECKED, PAIR};
use super::failover_histories::FAILOVER;
use super::histories::{below, seeds};
use crate::plan::{Release, Survey, TaskState, Verb};

const RING: &str = r#"
[pod.db]
count = "{{controllers}}"
cpus = 0.1
mem = 32
argv = ["db", "{{motto}}"]
ports = ["peer"]
keep_ports = true
volume = { path = "/data", size = 1 }
ready = { tcp = "peer" }
caught_up = { command = ["follow", "{{pod.name}}"] }
"#;

pub(super) fn ring(agents: u64, pods: u32, more: &str) -> Cluster {
    let mut cluster = Cluster::new(agents);
    cluster.install(&format!("{RING}{more}"), json!({"controllers": pods}));
    cluster
}

struct History {
    random: u64,
    cluster: Cluster,
    pods: usize,
}

impl History {
    fn serving(&self) -> usize {
        self.cluster.tasks.values().filter(|task| task.state == running(Some(true))).count()
    }

    fn advance(&mut self, events: usize) {
        for _ in 0..events {
            let (before, acted) = (self.serving(), self.cluster.event());
            // A follower restarts after its leader has, to catch up again.
            let killed = self.cluster.log.last().and_then(|it| it.strip_prefix("kill "));
            let is_stale =
                killed.is_some_and(|pod| self.cluster.installed().pods[&super::id(pod)].data.is_behind());
            assert!(
                is_stale || self.serving() >= before.min(self.pods - 1),
                "too few pods are left: {:?}",
                self.cluster.log
            );
            // A program does not start on a full volume.
            for (name, task) in self.cluster.tasks.clone().into_iter().filter(|(name, _)| !name.is_pull()) {
                let volume = self.cluster.masters.volumes.get_mut(&task.claim).unwrap();
                if volume.used_percent == 100
                    && volume.bytes == 100 << 20
                    && task.state == TaskState::Starting
                {
                    self.cluster.set(&name, ended("no space left"));
                }
            }
            if !acted {
                break;
            }
        }
    }

    fn disturb(&mut self) {
        let (kind, index) = (below(&mut self.random, 8), below(&mut self.random, self.pods));
        let name = format!("services/log/db-{index}");
        let agent = self.cluster.masters.volumes[&name].agent;
        self.cluster.log.push(format!("> disturbance {kind} of db-{index}"));
        match kind {
            0 | 1 => {
                let agent = self.cluster.masters.agent(agent);
                (agent.draining, agent.overdue) = (true, kind == 1);
                agent.drain_stage = DrainStage::Packages;
            }
            2 => self.cluster.masters.volumes.get_mut(&name).unwrap().moving = true,
            3 => self.end_moves(),
            4 => self.cluster.fail_over(),
            5 => {
                self.cluster.stored =
                    Some(self.cluster.updated(&json!({"motto": (["a", "crashing", "b"][index])})))
            }
            6 => self.cluster.masters.volumes.get_mut(&name).unwrap().used_percent = 100,
            _ => {
                // A stop that is under way cannot be called back.
                self.advance(100);
                self.cluster.set_away(agent, true);
            }
        }
    }

    fn end_moves(&mut self) {
        for name in Vec::from_iter(self.cluster.masters.volumes.keys().cloned()) {
            let empty =
                (1..).map(AgentId).find(|id| self.cluster.masters.volumes.values().all(|it| it.agent != *id));
            self.cluster.end_move(&name, empty.unwrap());
        }
    }

    fn run(&mut self) {
        for _ in 0..6 {
            self.disturb();
            let events = [0, 1, 3, 10, 60][below(&mut self.random, 5)];
            self.advance(events);
        }
        self.end_moves();
        for id in (1..=4).map(AgentId) {
            let agent = self.cluster.masters.agent(id);
            (agent.draining, agent.overdue) = (false, false);
            if agent.unreachable {
                self.cluster.set_away(id, false);
            }
        }
        let cluster = self.cluster.update(json!({"disk": 200, "motto": "a"}));
        assert!(cluster.detail().summary.settled, "{:?} {:?}", cluster.detail().summary.waiting, cluster.log);
        let agent = cluster.task("db-0").1.agent;
        cluster.masters.agent(agent).draining = true;
        assert_eq!(cluster.run().on(agent), [], "{:?}", cluster.log);
    }
}

#[test]
fn planned_stops_leave_enough_pods() {
    for (plan, pods) in [(RING.to_owned(), 3), (format!("{PAIR}{CHECKED}\n{FAILOVER}"), 2)] {
        let plan = format!("auto_rollback = true\n{plan}").replace("size = 1", "size = '{{disk}}'");
        for random in seeds() {
            let mut cluster = Cluster::new(4);
            cluster.install(&plan, json!({"controllers": pods})).log =
                vec![format!("{pods} pods, seed {random}")];
            History { random, cluster, pods }.run();
        }
    }
}

#[test]
fn the_second_of_two_drains_says_what_it_waits_for() {
    let mut cluster = ring(3, 3, "");
    let agents = ["db-0", "db-1"].map(|pod| cluster.task(pod).1.agent);
    agents.into_iter().for_each(|agent| cluster.masters.agent(agent).draining = true);
    assert_eq!(cluster.run().took(&["kill"]), ["kill db-1"]);
    assert_eq!(
        cluster.pod("db-0").waiting.unwrap(),
        "the drain of n1 waits for db-1 to be ready and current"
    );
    cluster.masters.agent(agents[1]).draining = false;
    assert_eq!(cluster.run().took(&["kill", "follow"]), ["follow db-1", "kill db-0"]);
}

#[test]
fn a_system_that_needs_the_machine_serves_until_the_deadline() {
    let mut cluster = ring(2, 3, "");
    assert_eq!(cluster.detail().warnings, ["2 of 3 db pods are on n1, whose loss can stop log"]);
    cluster.masters.agent(AgentId(1)).draining = true;
    cluster.masters.agent(AgentId(1)).drain_stage = DrainStage::Packages;
    assert!(cluster.run().pod("db-0").waiting.unwrap().contains("waits for its deadline"));
    cluster.masters.agent(AgentId(1)).overdue = true;
    assert_eq!(cluster.run().took(&["kill"]), ["kill db-2", "kill db-0"]);
}

#[test]
fn a_drain_stops_a_system_on_one_machine_once_the_others_have_left() {
    let client = "[pod.web]\ncpus = 0.1\nmem = 32\nargv = ['web']";
    let mut cluster = Cluster::new(1);
    cluster.install(&format!("phases = ['db', 'web']\n{RING}{client}"), json!({"controllers": 1}));
    cluster.masters.agent(AgentId(1)).draining = true;
    assert!(cluster.run().took(&["kill"]).is_empty());
    cluster.masters.agent(AgentId(1)).drain_stage = DrainStage::Packages;
    assert_eq!(cluster.run().took(&["kill"]), ["kill web-0", "kill db-0"]);
    cluster.masters.agent(AgentId(1)).draining = false;
    assert!(cluster.run().detail().summary.settled);
}

#[test]
fn reboots_are_no_crash_loop() {
    let mut cluster = ring(1, 1, "");
    for _ in 0..4 {
        let name = cluster.task("db-0").0.clone();
        cluster.interrupt(&name);
        assert_eq!(cluster.pod("db-0").failures, 0);
        cluster.run();
    }
}

#[test]
fn an_update_waits_for_a_stopped_replica_unless_it_is_forced() {
    let mut cluster = ring(3, 3, "");
    assert_eq!(
        cluster.order("db-2", Verb::Stop).update(json!({"motto": "new"})).took(&["kill"]),
        ["kill db-2"]
    );
    assert!(cluster.detail().summary.waiting.unwrap().contains("because db-2 is stopped"));
    assert!(
        cluster
            .change(|it| it.update(Release::clone(it.release()), true, 0).unwrap())
            .detail()
            .summary
            .settled
    );
}

#[test]
fn a_second_move_waits_until_the_first_is_known() {
    let client = "[pod.web]\ncpus = 0.1\nmem = 32\nargv = ['web', '{{#pods.db}}{{host}} {{/pods.db}}']";
    let mut cluster = Cluster::new(4);
    cluster.install(&format!("phases = ['db', 'web']\n{RING}{client}"), json!({"controllers": 3}));
    for name in ["services/log/db-0", "services/log/db-1"] {
        cluster.masters.volumes.get_mut(name).unwrap().moving = true;
    }
    cluster.run().end_move("services/log/db-1", AgentId(4));
    assert_eq!(cluster.run().took(&["kill"]), ["kill db-1", "kill web-0", "kill db-0"]);
}

#[test]
fn a_move_needs_an_allowed_agent_with_room_and_no_replica() {
    let mut cluster = ring(5, 2, "constraints = 'hostname:UNLIKE:n3'");
    cluster.masters.agent(AgentId(4)).total.clear();
    let actual = cluster.order("db-0", Verb::Stop).observed();
    let survey = Survey::new(cluster.installed(), &actual, 0);
    let objection = |to| survey.objection_to_move("services/log/db-0", &actual.cluster.agents[&AgentId(to)]);
    for (to, cause) in [(2, "while n5 has none"), (3, "constraint"), (4, "lacks 32MiB")] {
        assert!(objection(to).unwrap().contains(cause), "{cause}");
    }
    assert_eq!(objection(5), None);
}
