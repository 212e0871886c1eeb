//! What the cluster reports, and what this instance remembers of failures and hooks. None of it is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use proffer_cluster::{Agent, AgentId, AgentState, Cluster};
use proffer_marathon::{Backoff, Decimal};

use crate::plan::format::HookKind;
use crate::plan::full::FullPeriods;
use crate::plan::{Installation, PodId};

/// Applies from the second failure on: the first retry is immediate.
const BACKOFF: Backoff = Backoff {
    backoff: Decimal::milli(500),
    backoff_factor: Decimal::whole(2),
    max_launch_delay: Decimal::whole(30),
};
/// A task that ran this long does not continue a series of failures.
const STABLE_MS: u64 = 60_000;

/// The id of a pod's task. It says everything that the engine needs to know about the task, so a launch needs no write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskName {
    /// The installation's name.
    pub package: String,
    /// The pod.
    pub pod: PodId,
    pub(crate) epoch: u64,
    /// Covers what requires a restart when other pods change.
    pub(crate) fingerprint: u64,
    /// Tells the launches of one epoch apart.
    pub nonce: u64,
}

impl TaskName {
    /// `None` for tasks that are not pods of packages.
    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.strip_prefix("package.")?.rsplitn(5, '.').collect();
        let [nonce, fingerprint, epoch, pod, package] = parts[..] else { return None };
        let number = |text| u64::from_str_radix(text, 16).ok();
        Some(Self {
            package: package.to_owned(),
            pod: pod.to_owned().try_into().ok()?,
            epoch: number(epoch)?,
            fingerprint: number(fingerprint)?,
            nonce: number(nonce)?,
        })
    }

    /// Whether the task only pulls the pod's next image. It runs on unreserved resources.
    pub fn is_pull(&self) -> bool {
        self.epoch == 0
    }
}

impl fmt::Display for TaskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { package, pod, epoch, fingerprint, nonce } = self;
        write!(f, "package.{package}.{pod}.{epoch:x}.{fingerprint:x}.{nonce:x}")
    }
}

/// The state of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskState {
    /// Its program does not run yet.
    Starting,
    /// Its program runs.
    Running {
        /// The last result of its readiness check.
        ready: Option<bool>,
        /// The digest of its image, in hexadecimal.
        image: Option<String>,
    },
    /// It has been told to end.
    Killing,
    /// It may still run.
    Unreachable,
    /// It has ended.
    Ended {
        /// Why.
        message: String,
        /// Whether the image could not be pulled.
        image_failed: bool,
    },
}

impl TaskState {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Starting => "STARTING",
            Self::Running { .. } => "RUNNING",
            Self::Killing => "KILLING",
            Self::Unreachable => "UNREACHABLE",
            Self::Ended { .. } => "ENDED",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub agent: AgentId,
    pub state: TaskState,
    pub running_since_ms: Option<u64>,
    pub unready_since_ms: Option<u64>,
    pub kill_sent: bool,
}

/// A series of failures of a pod's tasks or of a hook.
#[derive(Clone, Debug)]
pub(crate) struct Failures {
    pub count: u32,
    pub message: String,
    pub retry_ms: u64,
}

impl Failures {
    fn after(earlier: u32, message: String, now: u64) -> Self {
        Self { count: earlier.saturating_add(1), message, retry_ms: now + BACKOFF.delay_ms(earlier) }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Crash {
    pub task: TaskName,
    pub image_failed: bool,
    pub failures: Failures,
}

/// One hook in one task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HookId {
    /// Where it runs.
    pub task: TaskName,
    pub(crate) kind: HookKind,
    /// Tells the occasions apart; usually the epoch of the pod that it is about.
    pub(crate) epoch: u64,
}

impl HookId {
    /// Its key in `plan.toml`.
    pub fn name(&self) -> &'static str {
        self.kind.name()
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct HookState {
    pub running: bool,
    pub warning: Option<String>,
    pub succeeded: bool,
    pub failures: Option<Failures>,
}

/// The attempts to pull the images of one pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pull {
    pub task: Option<TaskName>,
    pub kill_sent: bool,
    pub succeeded: bool,
    pub failures: Option<Failures>,
}

/// The cluster as the engine sees it. Agents and volumes must have been read after the last operation on them.
#[derive(Clone, Debug, Default)]
pub struct Actual {
    /// How often the masters were restored from a backup.
    pub(crate) generation: u16,
    /// When the cluster was first observed.
    pub(crate) since_ms: Option<u64>,
    /// By the task's name without its nonce.
    pub(crate) pulls: BTreeMap<TaskName, Pull>,
    /// The agents and volumes as they were last [observed](Self::observe).
    pub cluster: Cluster,
    pub(crate) away_since_ms: BTreeMap<AgentId, u64>,
    pub(crate) full_periods: FullPeriods,
    pub(crate) tasks: BTreeMap<TaskName, Task>,
    pub(crate) crashes: BTreeMap<(String, PodId), Crash>,
    /// The tasks that were shut down on purpose, until their pods start again.
    pub(crate) shutdowns: BTreeSet<TaskName>,
    pub(crate) hooks: BTreeMap<HookId, HookState>,
    pub(crate) refusals: BTreeMap<String, Failures>,
}

impl Actual {
    /// Takes a new picture of the cluster.
    pub fn observe(&mut self, cluster: Cluster, now: u64) {
        let away = cluster.agents().filter(|agent| agent.state() == AgentState::Away);
        self.away_since_ms =
            away.map(|it| (it.id, *self.away_since_ms.get(&it.id).unwrap_or(&now))).collect();
        // A follower may fall behind while its agent is away.
        self.hooks.retain(|hook, state| {
            let is_away =
                self.tasks.get(&hook.task).is_some_and(|it| self.away_since_ms.contains_key(&it.agent));
            !(is_away && state.succeeded && hook.kind == HookKind::CaughtUp)
        });
        // Machines often fail together, so an earlier probe proves nothing.
        let doubt = |it: &Agent| (it.is_silent(), it.disconnected);
        if cluster.agents().any(|it| doubt(it) > self.cluster.agent(it.id).map(doubt).unwrap_or_default()) {
            self.hooks.retain(|hook, state| hook.kind != HookKind::Health || state.running);
        }
        self.full_periods.observe(&self.cluster, &cluster, now);
        self.cluster = cluster;
        self.since_ms.get_or_insert(now);
    }

    /// The cluster as it would be if all tasks on unreserved resources had ended, or only those that hold these amounts.
    #[must_use]
    pub fn reclaimed(&self, only: Option<&BTreeMap<AgentId, proffer_types::Quantities>>) -> Self {
        let mut all = self.clone();
        all.cluster.reclaim(only);
        all
    }

    /// Takes the masters' generation, which a restore from a backup increments.
    pub fn set_generation(&mut self, generation: u16) {
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.hooks.retain(|hook, _| !matches!(hook.kind, HookKind::CaughtUp | HookKind::Follows));
        }
    }

    fn report_pull(&mut self, name: TaskName, state: TaskState, now: u64) {
        let key = TaskName { nonce: 0, ..name.clone() };
        self.pulls.retain(|other, pull| {
            pull.task.is_some() || *other == key || (&other.package, &other.pod) != (&key.package, &key.pod)
        });
        let pull = self.pulls.entry(key).or_default();
        let TaskState::Ended { message, image_failed } = state else { return pull.task = Some(name) };
        let earlier = pull.failures.as_ref().map_or(0, |failures| failures.count);
        // Whether the image has the program does not matter.
        let failures = image_failed.then(|| Failures::after(earlier, message, now));
        *pull = Pull { succeeded: !image_failed && !pull.kill_sent, failures, ..Pull::default() };
    }

    /// Takes the newest state of a task.
    pub fn report(&mut self, name: TaskName, agent: AgentId, state: TaskState, now: u64) {
        if name.is_pull() {
            return self.report_pull(name, state, now);
        } else if state == TaskState::Starting {
            self.shutdowns.retain(|it| (&it.package, &it.pod) != (&name.package, &name.pod));
        } else if state == TaskState::Unreachable {
            self.hooks.retain(|hook, _| hook.task != name || hook.kind != HookKind::CaughtUp);
        } else if matches!(state, TaskState::Running { ready: Some(false), .. }) {
            self.hooks
                .retain(|hook, it| hook.task != name || hook.kind != HookKind::CaughtUp || !it.succeeded);
        }
        let known = self.tasks.remove(&name);
        let since = known.as_ref().and_then(|task| task.running_since_ms);
        let TaskState::Ended { message, image_failed } = state else {
            let running_since_ms =
                since.or_else(|| matches!(state, TaskState::Running { .. }).then_some(now));
            let is_unready = matches!(state, TaskState::Running { ready: Some(false), .. });
            let earlier = known.as_ref().and_then(|task| task.unready_since_ms);
            if is_unready && earlier.is_none() {
                // The cause may be the failure of its leader, which therefore needs a new probe.
                let is_peer =
                    |it: &TaskName| it.package == name.package && it.pod.kind == name.pod.kind && *it != name;
                self.hooks.retain(|hook, _| hook.kind != HookKind::Health || !is_peer(&hook.task));
            }
            let unready_since_ms = is_unready.then_some(earlier.unwrap_or(now));
            let kill_sent = known.is_some_and(|task| task.kill_sent);
            self.tasks.insert(name, Task { agent, state, running_since_ms, unready_since_ms, kill_sent });
            return;
        };
        // What a follower has shown before its leader's end is no longer valid.
        let is_probe = |hook: &HookId| {
            hook.task.package == name.package
                && matches!(hook.kind, HookKind::Health | HookKind::BeforeSwitchover | HookKind::Follows)
        };
        self.hooks.retain(|hook, it| hook.task != name && (!is_probe(hook) || it.running));
        if known.is_some_and(|task| !task.kill_sent) {
            let key = (name.package.clone(), name.pod.clone());
            let was_stable = since.is_some_and(|since| since + STABLE_MS <= now);
            let series = self.crashes.get(&key).filter(|it| it.task.epoch == name.epoch && !was_stable);
            let failures = Failures::after(series.map_or(0, |it| it.failures.count), message, now);
            self.crashes.insert(key, Crash { task: name, image_failed, failures });
        }
    }

    /// Notes that the masters have accepted the order to kill a task.
    pub fn killed(&mut self, name: &TaskName) {
        self.tasks.entry(name.clone()).and_modify(|task| task.kill_sent = true);
        self.pulls.entry(TaskName { nonce: 0, ..name.clone() }).and_modify(|pull| pull.kill_sent = true);
    }

    /// Notes that a task is about to be reported as ended by a reboot, a drain, a preemption or the loss of its machine. That
    /// is no crash, and ends a series of them, which could otherwise roll back an update while the machine is away.
    pub fn interrupted(&mut self, name: &TaskName) {
        self.killed(name);
        self.crashes.retain(|_, Crash { task, .. }| {
            (&task.package, &task.pod, task.epoch) != (&name.package, &name.pod, name.epoch)
        });
    }

    /// Notes that a task is ending or has ended on purpose, for example by `proffer kill`.
    pub fn shut_down(&mut self, name: &TaskName) {
        self.shutdowns.insert(name.clone());
    }

    /// Notes that a hook has been started.
    pub fn hook_started(&mut self, id: HookId) {
        let is_superseded = |it: &HookId| it.task == id.task && it.kind == id.kind && it.epoch != id.epoch;
        self.hooks.retain(|hook, _| hook.kind == HookKind::AfterRemove || !is_superseded(hook));
        self.hooks.entry(id).or_default().running = true;
    }

    /// Takes the result of a hook. One that succeeds may have printed a warning.
    pub fn hook_ended(&mut self, id: &HookId, result: Result<Option<String>, String>, now: u64) {
        let Some(hook) = self.hooks.get_mut(id) else { return };
        let earlier = hook.failures.as_ref().map_or(0, |failures| failures.count);
        let warning = result.clone().ok().flatten();
        let failures = result.err().map(|message| Failures::after(earlier, message, now));
        *hook = HookState { running: false, succeeded: failures.is_none(), warning, failures };
    }

    /// Takes the result of an operation on a reservation or volume.
    pub fn operated(&mut self, claim: &str, result: Result<(), String>, now: u64) {
        let earlier = self.refusals.remove(claim).map_or(1, |failures| failures.count);
        self.refusals.extend(result.err().map(|why| (claim.to_owned(), Failures::after(earlier, why, now))));
    }

    /// Forgets the failures of an installation that no longer exists.
    pub fn forget(&mut self, gone: &Installation) {
        self.crashes.retain(|(name, _), _| *name != gone.name);
        self.shutdowns.retain(|task| task.package != gone.name);
        self.pulls.retain(|task, _| task.package != gone.name);
        self.refusals.retain(|claim, _| !gone.owns(claim));
    }
}
