//! A model of the tasks and of the engine's shell. It takes one event at a time, and checks the invariants at each.

use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::testing::{self, Masters, unreserved};
use proffer_cluster::{AgentId, NewVolume, pools};
use proffer_types::record::TaskSpec;
use proffer_types::{Quantities, Ranges};
use serde_json::Value;

use super::{id, release};
use crate::plan::records::{self, Detail};
use crate::plan::{
    Actual, Agent, AgentState, Error, Hook, Installation, Operation, Step, Survey, TaskName, TaskState, Verb,
    holder,
};

#[derive(Clone)]
pub(super) struct Task {
    pub agent: AgentId,
    pub claim: String,
    pub spec: TaskSpec,
    pub state: TaskState,
    pub has_led: bool,
}

#[derive(Clone, Default)]
pub(super) struct Cluster {
    pub masters: Masters,
    pub tasks: BTreeMap<TaskName, Task>,
    pub stored: Option<Installation>,
    /// What has happened, such as `launch broker-0`.
    pub log: Vec<String>,
    /// Hooks with these programs fail.
    pub failing: BTreeSet<&'static str>,
    /// The engine is killed before the event with this number.
    pub kill_at: Option<usize>,
    /// All tasks of this pod type crash before the event with this number.
    pub crash_at: Option<(usize, &'static str)>,
    pub events: usize,
    /// The fewest ready brokers since this was last set.
    pub fewest_ready: usize,
    pub now: u64,
    /// The hooks that run. They end by themselves unless `holds_hooks` is set.
    pub hooks: Vec<Hook>,
    pub holds_hooks: bool,
    /// How often the masters were restored from a backup.
    pub generation: u16,
    pub actual: Actual,
    /// Numbers launches.
    last_id: u64,
}

impl Cluster {
    /// Agents n1, n2… with 4 CPUs, 2 GiB of memory and 1 GiB of disk.
    pub(super) fn new(agents: u64) -> Self {
        let mut cluster = Self::default();
        (1..=agents).for_each(|number| cluster.join(number));
        cluster
    }

    pub(super) fn join(&mut self, number: u64) {
        let features = ["containment", "images", "checks", "mounts", "persistent_volumes", "more_checks"];
        let features = Some(features.map(str::to_owned).into());
        self.masters.join(Agent { features, ..testing::agent(number, unreserved(Self::total())) });
    }

    pub(super) fn total() -> Quantities {
        Quantities::scalars(4_000, 2 << 30, 1 << 30, 0)
            .with_ports(Ranges::new("ports", [(31_000, 31_999)]).unwrap())
    }

    pub(super) fn candidate(&self, plan: &str, options: Value) -> Result<Installation, Error> {
        let seed = [self.events as u8; 32];
        let (release, earlier) = (release(plan, options)?, self.stored.as_ref());
        Installation::new(("log", "services"), release, earlier, seed, (&self.clone().observed(), self.now))
    }

    pub(super) fn install(&mut self, plan: &str, options: Value) -> &mut Self {
        self.stored = Some(self.candidate(plan, options).unwrap());
        self.run()
    }

    pub(super) fn installed(&self) -> &Installation {
        self.stored.as_ref().unwrap()
    }

    pub(super) fn updated(&self, over: &Value) -> Installation {
        let old = self.installed().release();
        let mut options = old.given.clone();
        crate::merge(&mut options, over);
        self.installed()
            .update(crate::plan::Release::new(old.package.clone(), options).unwrap(), false, self.now)
            .unwrap()
    }

    pub(super) fn update(&mut self, over: Value) -> &mut Self {
        self.stored = Some(self.updated(&over));
        self.run()
    }

    pub(super) fn change(&mut self, change: impl FnOnce(&Installation) -> Installation) -> &mut Self {
        self.stored = Some(change(self.installed()));
        self.run()
    }

    pub(super) fn order(&mut self, pod: &str, verb: Verb) -> &mut Self {
        self.stored = Some(self.ordered(pod, verb, false).unwrap());
        self.run()
    }

    pub(super) fn ordered(&self, pod: &str, verb: Verb, accepts_loss: bool) -> Result<Installation, Error> {
        self.installed().order(&id(pod), verb, accepts_loss, self.now)
    }

    /// Creates a volume, or replaces one with a restored backup.
    pub(super) fn put_volume(&mut self, name: &str, agent: AgentId, bytes: u64) {
        self.masters.volumes.remove(name);
        self.masters.create(agent, NewVolume { name: name.into(), bytes, ..NewVolume::default() });
    }

    /// Commits the move of an idle volume, or else cancels it.
    pub(super) fn end_move(&mut self, name: &str, to: AgentId) {
        let is_possible = self.tasks.values().all(|task| task.claim != name)
            && self.masters.agent(to).state() == AgentState::Open;
        let Some(volume) = self.masters.volumes.get_mut(name) else { return };
        if std::mem::take(&mut volume.moving) && is_possible && volume.is_usable() {
            volume.agent = to;
            self.log.push(format!("> moved {name} to {to:?}"));
        }
    }

    /// What the masters report.
    pub(super) fn listed(&self) -> proffer_cluster::Cluster {
        self.masters.observe(self.tasks.iter().map(|(name, task)| {
            (task.agent, (!name.is_pull()).then(|| holder(&task.claim)), pools(&task.spec.resources))
        }))
    }

    pub(super) fn observed(&mut self) -> Actual {
        self.actual.observe(self.listed(), self.now);
        self.actual.set_generation(self.generation);
        self.actual.clone()
    }

    pub(super) fn detail(&self) -> Detail {
        Survey::new(self.installed(), &self.actual, self.now).describe(&|agent| agent.0.to_string())
    }

    pub(super) fn pod(&self, name: &str) -> records::Pod {
        self.detail().pods.into_iter().find(|pod| pod.name == name).unwrap()
    }

    pub(super) fn task(&self, pod: &str) -> (&TaskName, &Task) {
        self.tasks.iter().rfind(|(name, _)| name.pod == id(pod)).unwrap()
    }

    /// Takes the entries of the log that start with one of these words.
    pub(super) fn took(&mut self, words: &[&str]) -> Vec<String> {
        let log = std::mem::take(&mut self.log).into_iter();
        log.filter(|entry| words.iter().any(|word| entry.starts_with(word))).collect()
    }

    pub(super) fn crash(&mut self, pod: &str) -> &mut Self {
        self.set(&self.task(pod).0.clone(), ended("terminated by signal 9"));
        self
    }

    /// `proffer kill`. The engine may see nothing but the task's end.
    pub(super) fn kill(&mut self, name: &TaskName) {
        self.actual.shut_down(name);
        self.set(name, ended("killed by an operator"));
    }

    /// A reboot, a drain or a preemption.
    pub(super) fn interrupt(&mut self, name: &TaskName) {
        self.actual.interrupted(name);
        self.set(name, ended("the host rebooted"));
    }

    /// Makes the agent report its volumes as full, or as having room.
    pub(super) fn set_full(&mut self, agent: AgentId, is_full: bool) -> &mut Self {
        for volume in self.masters.volumes.values_mut().filter(|it| it.agent == agent) {
            volume.full = is_full.then(|| proffer_types::volume::full("the disk", "nothing is free"));
        }
        self
    }

    pub(super) fn disconnect(&mut self, agent: AgentId, away: bool) -> &mut Self {
        self.set_away(agent, away);
        self.run()
    }

    pub(super) fn set_away(&mut self, agent: AgentId, away: bool) {
        self.masters.agent(agent).unreachable = away;
        let state = if away { TaskState::Unreachable } else { running(Some(true)) };
        self.on(agent).iter().for_each(|name| self.set(name, state.clone()));
        // The masters send the kills that were ordered meanwhile.
        let killed = self.on(agent).into_iter().filter(|name| !away && self.actual.tasks[name].kill_sent);
        Vec::from_iter(killed).iter().for_each(|name| self.set(name, TaskState::Killing));
    }

    pub(super) fn remove_agent(&mut self, agent: AgentId) -> &mut Self {
        self.set_gone(agent);
        self.run()
    }

    pub(super) fn set_gone(&mut self, agent: AgentId) {
        self.masters.remove(agent);
        self.on(agent).iter().for_each(|name| self.set(name, ended("the agent is gone")));
    }

    pub(super) fn on(&self, agent: AgentId) -> Vec<TaskName> {
        self.tasks.iter().filter(|(_, task)| task.agent == agent).map(|(name, _)| name.clone()).collect()
    }

    /// Runs until nothing more happens, or for two minutes of retries.
    pub(super) fn run(&mut self) -> &mut Self {
        let (end_ms, most) = (self.now + 120_000, self.events + 2_000);
        while self.now < end_ms {
            if self.kill_at == Some(self.events) {
                self.fail_over();
            }
            let crashes = |name: &&TaskName| self.crash_at == Some((self.events, &name.pod.kind));
            for name in Vec::from_iter(self.tasks.keys().filter(crashes).cloned()) {
                self.set(&name, ended("terminated by signal 9"));
            }
            self.events += 1;
            assert!(self.events < most, "the engine does not come to rest: {:?}", self.log);
            let is_ready = |task: &Task| matches!(task.state, TaskState::Running { ready: Some(true), .. });
            let ready = self.tasks.iter().filter(|(name, task)| name.pod.kind == "broker" && is_ready(task));
            self.fewest_ready = self.fewest_ready.min(ready.count());
            if !self.event() {
                break;
            }
        }
        self
    }

    /// The new instance has only what is stored and what the masters report. Running hooks are hung up on.
    pub(super) fn fail_over(&mut self) {
        self.stored = serde_json::from_str(&serde_json::to_string(&self.stored).unwrap()).unwrap();
        (self.actual, self.hooks) = Default::default();
        for (name, task) in &self.tasks {
            self.actual.report(name.clone(), task.agent, task.state.clone(), self.now);
        }
    }

    pub(super) fn event(&mut self) -> bool {
        let (actual, Some(stored)) = (self.observed(), self.stored.clone()) else { return false };
        let survey = Survey::new(&stored, &actual, self.now);
        self.stored = survey.settle();
        if self.stored.as_ref() != Some(&stored) {
            return true;
        }
        let mut actions = survey.act();
        if let Some(name) = actions.kill.pop() {
            self.log.push(format!("kill {}", name.pod));
            self.actual.killed(&name);
            if self.masters.agent(self.tasks[&name].agent).state() != AgentState::Away {
                self.set(&name, TaskState::Killing);
            }
        } else if let Some(hook) = actions.hooks.pop() {
            self.start(hook);
        } else if let Some((agent, claim, amount)) = actions.unreserve.pop() {
            self.masters.unreserve(agent, holder(&claim), &unreserved(amount));
        } else if let Some((agent, name)) = actions.destroy.pop() {
            assert!(self.tasks.values().all(|task| task.claim != name), "{name} is in use");
            self.log.push(format!("destroy {name}"));
            assert_eq!(self.masters.volumes.remove(&name).unwrap().agent, agent);
        } else if let Some((name, bytes)) = actions.grow.pop() {
            self.log.push(format!("grow {name}"));
            self.masters.volumes.get_mut(&name).unwrap().bytes = bytes;
        } else if !actions.steps.is_empty() {
            self.perform(actions.steps.swap_remove(0));
        } else if let Some(hook) = self.hooks.pop_if(|_| !self.holds_hooks) {
            self.end(&hook, !self.failing.contains(&*hook.argv[0]));
        } else if let Some((name, state)) =
            self.tasks.iter().find_map(|(name, task)| Some((name.clone(), next(task)?)))
        {
            self.set(&name, state);
        } else {
            self.now = actions.wake_ms.unwrap_or(self.now);
            return actions.wake_ms.is_some();
        }
        true
    }

    pub(super) fn set(&mut self, name: &TaskName, state: TaskState) {
        let task = self.tasks.get_mut(name).unwrap();
        self.actual.report(name.clone(), task.agent, state.clone(), self.now);
        match &state {
            TaskState::Ended { .. } => return drop(self.tasks.remove(name)),
            TaskState::Running { ready: Some(true), .. } => self.log.push(format!("ready {}", name.pod)),
            _ => {}
        }
        task.state = state;
    }

    pub(super) fn end(&mut self, hook: &Hook, succeeds: bool) {
        let warning = hook.argv[0].strip_prefix("warning: ").map(str::to_owned);
        let result = if succeeds { Ok(warning) } else { Err("exited with 1".into()) };
        self.actual.hook_ended(&hook.id, result, self.now);
    }

    fn start(&mut self, hook: Hook) {
        assert!(matches!(self.tasks[&hook.id.task].state, TaskState::Running { .. }), "{hook:?}");
        if hook.argv[0] == "lead" {
            let fails_over = self.installed().fails_over(&hook.id.task.pod.kind);
            assert!(
                fails_over || self.tasks.iter().all(|(name, task)| !task.has_led || *name == hook.id.task),
                "two leaders"
            );
            self.tasks.get_mut(&hook.id.task).unwrap().has_led = true;
        }
        self.log.push(hook.argv.join(" "));
        self.actual.hook_started(hook.id.clone());
        self.hooks.push(hook);
    }

    fn perform(&mut self, Step { agent: number, claim, operation }: Step) {
        assert_eq!(self.masters.agent(number).state(), AgentState::Open, "only these are offered");
        let is_used = self.tasks.values().any(|task| task.claim == claim);
        match operation {
            Operation::Reserve { amount, create } => {
                self.masters.reserve(number, holder(&claim), &unreserved(amount));
                self.log.push(format!("reserve {claim}"));
                if let Some(volume) = create {
                    self.log.push(format!("create {claim}"));
                    self.masters.create(number, volume);
                }
            }
            Operation::Grow(bytes) => {
                assert!(!is_used, "{claim} is in use");
                assert!(
                    std::mem::replace(&mut self.masters.volumes.get_mut(&claim).unwrap().bytes, bytes)
                        <= bytes
                );
            }
            Operation::Launch(launch) => {
                assert!(!is_used, "{claim} has two tasks");
                assert!(
                    launch.spec.container.persistent.is_empty()
                        || (self.masters.volumes[&claim].agent == number
                            && !self.masters.volumes[&claim].moving)
                );
                self.last_id += 1;
                let (name, state) = (TaskName { nonce: self.last_id, ..launch.task }, TaskState::Starting);
                assert_eq!(TaskName::parse(&name.to_string()).as_ref(), Some(&name));
                self.log.push(format!("{} {}", if name.is_pull() { "pull" } else { "launch" }, name.pod));
                self.actual.report(name.clone(), number, state.clone(), self.now);
                self.tasks
                    .insert(name, Task { agent: number, claim, spec: launch.spec, state, has_led: false });
            }
        }
    }
}

pub(super) fn running(ready: Option<bool>) -> TaskState {
    TaskState::Running { ready, image: None }
}

pub(super) fn ended(message: &str) -> TaskState {
    TaskState::Ended { message: message.into(), image_failed: false }
}

/// What a task does next by itself. The argument `crashing` makes it exit, and `stuck` keeps it from becoming ready.
fn next(task: &Task) -> Option<TaskState> {
    let has = |word: &str| task.spec.argv.iter().any(|argument| argument == word);
    match &task.state {
        TaskState::Starting if task.spec.container.image.ends_with(":missing") => {
            Some(TaskState::Ended { message: "no such tag".into(), image_failed: true })
        }
        TaskState::Running { .. } if has("true") => Some(ended("exited with code 0")),
        TaskState::Starting => {
            let image = (!task.spec.container.image.is_empty()).then(|| "d1".to_owned());
            Some(TaskState::Running { ready: None, image })
        }
        TaskState::Running { .. } if has("crashing") => Some(ended("exited with code 1")),
        TaskState::Running { ready: None, .. } if task.spec.readiness.is_some() => {
            Some(running(Some(!has("stuck"))))
        }
        TaskState::Killing => Some(ended("killed")),
        _ => None,
    }
}
