//! Random histories of a pair with `failover`, in which deposed leaders keep running and hooks arrive late.
//!
//! Whichever task can acknowledge a write has all earlier ones. After the loss of one machine, or with one full disk, writes resume
//! without a command.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use proffer_types::AgentId;
use proffer_types::agent::Contact;
use serde_json::{Value, json};

use super::cluster::{Cluster, ended, running};
use super::copies::{CHECKED, pair};
use super::histories::{below, seeds};
use super::system::Writes;
use crate::plan::records::PodData;
use crate::plan::{AgentState, Hook, Release, TaskName, TaskState, Verb};

pub(super) const FAILOVER: &str = "max = 2\nunique = true\nfailover = true\nkeep_lead = true\nwait_for = { command = ['wait_for', \
    '{{leader.db.revision}}', '{{#pods.db}}{{#awaited}}{{name}}{{/awaited}}{{/pods.db}}'] }";

struct History {
    random: u64,
    cluster: Cluster,
    volumes: BTreeMap<String, Writes>,
    acknowledged: Writes,
    /// The tasks that accept writes, with the revision of their last order, and whether they wait for a follower.
    leaders: BTreeMap<TaskName, (u64, bool)>,
    /// Whether the pods cannot reach each other.
    is_cut: bool,
    /// The machine without power.
    dead: Option<AgentId>,
    /// The machines with a full disk, and whether that also keeps tasks from starting. Nothing can be written there.
    full: BTreeMap<AgentId, bool>,
    /// All orders so far. Any of them can arrive again.
    orders: Vec<Hook>,
}

impl History {
    fn new(random: u64) -> Self {
        let more = format!("ready_while_following = {}\nports = ['sql']", random.is_multiple_of(2));
        let mut cluster = pair(&format!(
            "{CHECKED}\n{FAILOVER}\n{more}\n[endpoints]\nsql = {{ pod = 'db', port = 'sql' }}"
        ));
        cluster.holds_hooks = true;
        let leaders = [(cluster.task("db-0").0.clone(), (0, true))].into();
        let (volumes, acknowledged, full, orders) = Default::default();
        Self { random, cluster, volumes, acknowledged, leaders, is_cut: false, dead: None, full, orders }
    }

    fn below(&mut self, end: usize) -> usize {
        below(&mut self.random, end)
    }

    fn runs(&self, name: &TaskName) -> bool {
        self.cluster
            .tasks
            .get(name)
            .is_some_and(|task| Some(task.agent) != self.dead && task.state != TaskState::Starting)
    }

    fn has_room(&self, name: &TaskName) -> bool {
        !self.full.contains_key(&self.cluster.tasks[name].agent)
    }

    fn report_disks(&mut self) {
        for id in [AgentId(1), AgentId(2)] {
            self.cluster.set_full(id, self.full.contains_key(&id));
            self.cluster.masters.agent(id).problem =
                (self.full.get(&id) == Some(&true)).then(|| "no space".into());
        }
    }

    /// An operator may react before the agent has reported it.
    fn fill(&mut self, agent: AgentId) {
        let is_machine = self.below(2) == 0;
        self.full.insert(agent, is_machine);
        let own = self.cluster.on(agent);
        if own.iter().any(|it| self.leaders.contains_key(it)) {
            match self.below(3) {
                0 => self.order(&format!("db-{}", 1 - own[0].pod.index), Verb::Promote),
                1 => self.cluster.masters.agent(agent).draining = true,
                _ => {}
            }
        }
        let reported_ms = self.cluster.now + 5_000;
        for _ in 0..self.below(40) {
            self.advance(usize::from(self.cluster.now < reported_ms));
        }
        self.report_disks();
    }

    fn is_connected(&self, name: &TaskName) -> bool {
        self.runs(name)
            && self.cluster.masters.agents[&self.cluster.tasks[name].agent].state() != AgentState::Away
    }

    /// The leader that a task follows. It never returns to one that lacks acknowledged writes, which stands for an earlier term.
    fn source(&self, name: &TaskName) -> Option<&TaskName> {
        let follows =
            !self.is_cut && self.runs(name) && self.has_room(name) && !self.leaders.contains_key(name);
        self.leaders.keys().find(|it| follows && self.runs(it) && it.pod != name.pod && self.is_complete(it))
    }

    fn is_complete(&self, name: &TaskName) -> bool {
        self.volumes
            .get(&self.cluster.tasks[name].claim)
            .unwrap_or(&Writes::new())
            .is_superset(&self.acknowledged)
    }

    /// Clients write to every leader. A follower lags behind one that does not wait for it.
    fn write(&mut self) -> bool {
        let before = self.acknowledged.len();
        for (leader, (_, waits)) in self.leaders.clone() {
            let follower =
                self.cluster.tasks.keys().find(|it| waits && self.source(it) == Some(&leader)).cloned();
            if self.runs(&leader) && self.has_room(&leader) && (!waits || follower.is_some()) {
                assert!(self.is_complete(&leader), "{leader} acknowledges a write without all earlier ones");
                self.acknowledged.insert(self.acknowledged.len() as u64);
                follower.iter().chain([&leader]).for_each(|name| self.complete(name));
            }
        }
        self.acknowledged.len() > before
    }

    fn complete(&mut self, name: &TaskName) {
        self.volumes.insert(self.cluster.tasks[name].claim.clone(), self.acknowledged.clone());
    }

    fn run_hook(&mut self, hook: &Hook) -> bool {
        let name = &hook.id.task;
        match &*hook.argv[0] {
            "lead" => {
                assert!(self.is_complete(name), "{name} leads without all writes");
                self.leaders.entry(name.clone()).or_insert((0, true));
                true
            }
            "wait_for" => {
                let order = (hook.argv[1].parse().unwrap(), hook.argv.len() > 2);
                let known = self.leaders.get_mut(name).unwrap();
                *known = order.max(*known);
                *known == order
            }
            // A leader cannot write its last record to a full disk.
            "has_end" => self.full.is_empty(),
            // A check that writes may still fit into space that the leader has allocated.
            "follow" if !self.full.is_empty() && self.random % 2 == 1 => false,
            "follow" => {
                self.source(name).is_some_and(|it| self.leaders[it].1).then(|| self.complete(name)).is_some()
            }
            _ => true,
        }
    }

    fn advance(&mut self, events: usize) {
        for _ in 0..events {
            let has_acted = self.cluster.event();
            self.volumes.retain(|name, _| self.cluster.masters.volumes.contains_key(name));
            let mut is_busy = has_acted || !self.cluster.hooks.is_empty();
            if !self.cluster.hooks.is_empty() && self.below(2) == 0 {
                let index = self.below(self.cluster.hooks.len());
                let hook = self.cluster.hooks.remove(index);
                self.orders.extend((hook.argv[0] == "wait_for").then(|| hook.clone()));
                let succeeds = self.is_connected(&hook.id.task) && self.run_hook(&hook);
                self.cluster.end(&hook, succeeds);
            }
            let index = self.below(self.orders.len() * 3);
            if let Some(late) = self.orders.get(index).cloned() {
                self.run_hook(&late);
            }
            for (name, task) in self.cluster.tasks.clone() {
                let state = running(Some(self.leaders.contains_key(&name) || self.source(&name).is_some()));
                if self.is_connected(&name)
                    && matches!(task.state, TaskState::Running { .. })
                    && task.state != state
                {
                    self.cluster.set(&name, state);
                    is_busy = true;
                }
            }
            self.write();
            if !is_busy {
                break;
            }
        }
    }

    fn pause(&mut self) {
        let events = [0, 1, 3, 8, 25][self.below(5)];
        self.advance(events);
    }

    /// The masters lose an agent, in stages.
    fn silence(&mut self, id: AgentId) {
        for contact in [Contact::Normal, Contact::Suspect, Contact::Missing] {
            self.pause();
            let agent = self.cluster.masters.agent(id);
            (agent.disconnected, agent.contact) = (true, contact.max(agent.contact));
        }
        if self.below(2) == 0 {
            self.pause();
            self.cluster.set_away(id, true);
        }
    }

    fn crash(&mut self, agent: AgentId) {
        self.cluster.on(agent).iter().for_each(|name| self.cluster.set(name, ended("it has crashed")));
    }

    fn heal(&mut self) {
        self.cluster.log.push("> heal".into());
        for name in self.dead.take().map(|agent| self.cluster.on(agent)).unwrap_or_default() {
            self.cluster.interrupt(&name);
        }
        self.is_cut = false;
        self.full.clear();
        self.report_disks();
        for id in [AgentId(1), AgentId(2)] {
            let agent = self.cluster.masters.agent(id);
            (agent.contact, agent.draining, agent.isolated) = (Contact::Normal, false, false);
            if std::mem::take(&mut agent.disconnected) {
                self.cluster.set_away(id, false);
            }
        }
    }

    fn disturb(&mut self) {
        let (kind, agent, pod) =
            (self.below(13), AgentId(1 + self.below(2) as u64), ["db-0", "db-1"][self.below(2)]);
        self.cluster.log.push(format!("> disturbance {kind} of {agent:?} or {pod}"));
        match kind {
            0 => self.silence(agent),
            1 => self.is_cut = true,
            2 => {
                (self.is_cut, self.cluster.masters.agent(agent).disconnected) = (true, true);
                self.silence(agent);
            }
            3 => {
                self.dead.get_or_insert(agent);
                self.silence(agent);
            }
            4 if self.cluster.masters.agent(agent).state() == AgentState::Open => self.crash(agent),
            5 => self.cluster.fail_over(),
            9 => {
                self.dead.get_or_insert(agent);
                let agent = self.cluster.masters.agent(agent);
                (agent.disconnected, agent.contact) = (true, Contact::Restarting);
            }
            10 | 11 => self.fill(agent),
            12 => (self.is_cut, self.cluster.masters.agent(agent).isolated) = (true, true),
            6 => {
                let (motto, count) = (["a", "b"][self.below(2)], 1 + self.below(2));
                self.update(&json!({"motto": motto, "controllers": count}));
            }
            _ => {
                let verb = [Verb::Restart, Verb::Promote, Verb::Stop, Verb::Replace { delete_data: true }]
                    [self.below(4)];
                self.order(pod, verb);
            }
        }
    }

    fn update(&mut self, options: &Value) {
        let old = self.cluster.installed();
        let release = Release::new(old.release().package.clone(), options.clone()).unwrap();
        if let Ok(new) = old.update(release, false, self.cluster.now) {
            self.cluster.log.push(format!("> update to {options}"));
            self.cluster.stored = Some(new);
        }
    }

    fn order(&mut self, pod: &str, verb: Verb) {
        self.cluster.log.push(format!("> {verb:?} {pod}"));
        self.cluster.stored =
            self.cluster.ordered(pod, verb, false).ok().or_else(|| self.cluster.stored.take());
    }

    fn run(&mut self) {
        for _ in 0..4 {
            self.disturb();
            if self.below(2) == 0 {
                self.advance(100);
                assert!(self.write(), "writes do not resume: {:#?}", self.cluster.detail().pods);
            }
            for _ in 0..self.below(5) {
                self.pause();
                if self.below(4) == 0 { self.heal() } else { self.disturb() }
            }
            self.pause();
            if !self.full.is_empty() {
                self.advance(200);
                let leaders = self.leaders.len();
                self.advance(200);
                assert_eq!(self.leaders.len(), leaders, "the lead keeps moving");
            }
            self.heal();
            self.update(&json!({"controllers": 2}));
            ["db-0", "db-1"].into_iter().for_each(|pod| self.order(pod, Verb::Start));
            self.advance(400);
            let detail = self.cluster.detail();
            assert!(detail.summary.settled && self.write(), "it does not settle: {:#?}", detail.pods);
            assert!(self.cluster.tasks.keys().all(|it| self.is_complete(it)), "a settled pair has one copy");
        }
    }
}

#[test]
fn a_pair_continues_on_either_machine_and_loses_no_write() {
    for seed in seeds() {
        let mut history = History::new(seed);
        let result = catch_unwind(AssertUnwindSafe(|| history.run()));
        history.cluster.log.dedup();
        assert!(result.is_ok(), "Failover, seed {seed}: {}", history.cluster.log.join("; "));
    }
}

#[test]
fn restored_masters_trust_a_leader_only_if_it_is_followed() {
    for has_failed_over in [false, true] {
        let mut history = History::new(1);
        let backup = history.cluster.stored.clone();
        if has_failed_over {
            history.silence(history.cluster.task("db-0").1.agent);
            history.advance(100);
        }
        (history.cluster.stored, history.cluster.generation) = (backup, 1);
        history.cluster.fail_over();
        history.heal();
        history.advance(200);
        let summary = history.cluster.detail().summary;
        assert_eq!((summary.needs_decision, summary.settled), (has_failed_over, !has_failed_over));
    }
}

#[test]
fn after_both_machines_fail_either_one_suffices() {
    for pod in ["db-0", "db-1"] {
        let mut cluster = pair(&format!("{CHECKED}\n{FAILOVER}"));
        let agent = cluster.task(pod).1.agent;
        [1, 2].into_iter().for_each(|it| cluster.set_away(AgentId(it), true));
        assert_eq!(cluster.run().pod("db-1").data, Some(PodData::Current));
        assert!(cluster.crash(pod).disconnect(agent, false).pod(pod).leads);
        assert_eq!(
            cluster.detail().warnings,
            [format!("{pod} continues alone, and has the only copy of new writes")]
        );
    }
}

#[test]
fn a_follower_of_a_shared_log_takes_over_after_a_shutdown() {
    let mut cluster = pair(&format!("{CHECKED}\nmax = 2\nshared_log = true\nfailover = true"));
    let (began, id) = (cluster.now, cluster.task("db-0").1.agent);
    let agent = cluster.masters.agent(id);
    (agent.disconnected, agent.contact) = (true, Contact::Restarting);
    while !cluster.pod("db-1").leads {
        assert!(cluster.event(), "{:?}", cluster.log);
    }
    assert_eq!(cluster.now - began, 20_000);
}

/// A pair whose follower shows whether its leader works, and the leader's agent.
fn observed_pair() -> (History, AgentId) {
    let history = History::new(2);
    let agent = history.cluster.task("db-0").1.agent;
    (history, agent)
}

#[test]
fn a_leader_that_is_followed_outlasts_its_agent() {
    for (order, is_unreachable) in
        ["none", "promote", "restart", "drain", "update"].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let (mut history, agent) = observed_pair();
        let follower = history.cluster.task("db-1").0.clone();
        let silent = history.cluster.masters.agent(agent);
        (silent.disconnected, silent.contact) = (true, Contact::Missing);
        history.cluster.set_away(agent, is_unreachable);
        history.advance(100);
        assert_eq!(history.cluster.detail().endpoints.iter().filter(|it| it.healthy).count(), 2);
        // It cannot be stopped, so a successor would lack its asynchronous commits.
        match order {
            "promote" => history.order("db-1", Verb::Promote),
            "restart" => history.order("db-0", Verb::Restart),
            "drain" => history.cluster.masters.agent(agent).draining = true,
            "update" => history.update(&json!({"motto": "b", "controllers": 2})),
            _ => {}
        }
        history.advance(100);
        assert!(history.cluster.pod("db-0").leads && history.write(), "{order}");
        assert_eq!(
            history.cluster.took(&["kill"]),
            [""; 0],
            "{order}: a kill would withdraw it from its VIP"
        );
        assert_eq!(*history.cluster.task("db-1").0, follower, "{order}");
        assert!(!history.cluster.detail().summary.settled, "{order}");
        history.is_cut = true;
        history.advance(100);
        assert!(history.cluster.pod("db-1").leads && history.write(), "{order}");
    }
}

#[test]
fn a_leader_without_its_agent_and_its_follower_is_not_shown_as_serving() {
    let (mut history, _) = observed_pair();
    // The pod that comes first must not hide the cause.
    history.order("db-1", Verb::Promote);
    history.advance(200);
    let agent = history.cluster.task("db-1").1.agent;
    let stopped = history.cluster.masters.agent(agent);
    (stopped.disconnected, stopped.contact) = (true, Contact::Restarting);
    let other = history.cluster.task("db-0").1.agent;
    history.dead = Some(other);
    history.silence(other);
    history.advance(100);
    let detail = history.cluster.detail();
    assert!(!history.write() && !detail.endpoints.iter().any(|it| it.healthy));
    let why = detail.summary.waiting.unwrap_or_default();
    assert!(why.contains(&format!("start the agent on n{}", agent.0)), "{why}");
}

#[test]
fn an_isolated_leader_yields_only_to_a_follower_that_has_lost_it_and_is_not_isolated() {
    for (is_cut, are_both, leader) in [(true, false, "db-1"), (false, false, "db-0"), (true, true, "db-0")] {
        let (mut history, agent) = observed_pair();
        for id in [AgentId(1), AgentId(2)] {
            history.cluster.masters.agent(id).isolated = are_both || id == agent;
        }
        history.is_cut = is_cut;
        history.advance(100);
        assert!(history.cluster.pod(leader).leads && history.write(), "{is_cut}, {are_both}");
    }
}
