//! The tasks of jobs, as the masters report them. None of this is stored.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use proffer_types::{AgentId, Quantities, Reason, Role, Source, Status, TaskState};

use crate::Jobs;
use crate::avoid::{Failures, Freed};

/// A task id: `job:ID:RUN:INDEX:ATTEMPT`. No id of a service or package has a colon.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskName {
    pub job: Arc<str>,
    pub run: Arc<str>,
    /// The index in an array or the rank in a gang; otherwise 1.
    pub index: u32,
    pub attempt: u32,
}

impl TaskName {
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix("job:")?.split(':');
        let (job, run) = (parts.next()?.into(), parts.next()?.into());
        Some(Self { job, run, index: parts.next()?.parse().ok()?, attempt: parts.next()?.parse().ok()? })
    }
}

impl fmt::Display for TaskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "job:{}:{}:{}:{}", self.job, self.run, self.index, self.attempt)
    }
}

/// An attempt that was launched.
#[derive(Clone, Debug)]
pub struct Task {
    pub agent: AgentId,
    pub host: String,
    /// 0 until the masters have reported it.
    pub launch: u64,
    pub status: Status,
    pub started_ms: Option<u64>,
    /// Whether the masters have accepted a kill in this term.
    pub is_killed: bool,
}

impl Task {
    /// A task whose Accept is being sent.
    pub fn staged(agent: AgentId, host: String) -> Self {
        let status = Status::new(TaskState::Staging, Reason::None, Source::Master);
        Self { agent, host, launch: 0, status, started_ms: None, is_killed: false }
    }

    pub fn has_ended(&self) -> bool {
        self.status.state.is_terminal()
    }

    /// Whether it has ended because its machine rebooted or was lost.
    pub(crate) fn is_lost(&self) -> bool {
        use Reason::{AgentExpired, AgentGone, AgentLost, AgentUnreachable, HostRebooted};
        matches!(self.status.reason, HostRebooted | AgentUnreachable | AgentLost | AgentExpired | AgentGone)
    }
}

/// The tasks that have not ended, and those whose result is not stored yet. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    pub by_name: OrdMap<TaskName, Arc<Task>>,
    pub(crate) failures: Failures,
    pub(crate) freed: Freed,
}

impl Tasks {
    /// By index.
    pub(crate) fn of<'a>(
        &'a self,
        job: &Arc<str>,
        run: &Arc<str>,
    ) -> impl Iterator<Item = (&'a TaskName, &'a Task)> + use<'a> {
        let name = |index| TaskName { job: Arc::clone(job), run: Arc::clone(run), index, attempt: 0 };
        self.by_name.range(name(0)..name(u32::MAX)).map(|(name, task)| (name, &**task))
    }

    /// What the jobs of some roles hold on each agent.
    pub fn held(&self, jobs: &Jobs, counts: impl Fn(&Role) -> bool) -> BTreeMap<AgentId, Quantities> {
        let mut held: BTreeMap<AgentId, Quantities> = BTreeMap::new();
        for run in jobs
            .all()
            .filter(|entry| counts(entry.role()))
            .flat_map(|entry| &entry.active)
            .filter(|run| !run.policy().is_revocable)
        {
            let each = proffer_cluster::quantities(run.amounts());
            for (_, task) in self.of(&run.job, &run.id) {
                let sum = held.entry(task.agent).or_default();
                *sum = sum.saturating_add(&each);
            }
        }
        held
    }

    /// Takes a status, unless the task is known to have ended.
    pub fn update(&mut self, name: TaskName, mut task: Task) {
        if let Some(known) = self.by_name.get(&name) {
            if known.has_ended() {
                return;
            }
            (task.started_ms, task.is_killed) = (known.started_ms, known.is_killed);
        }
        if task.status.state == TaskState::Running {
            task.started_ms.get_or_insert(task.status.wall_ms);
        }
        self.by_name.insert(name, Arc::new(task));
    }

    /// Ends a task that the masters refused or no longer have.
    pub fn end(&mut self, name: &TaskName, state: TaskState, message: String, now: u64) {
        if let Some(task) = self.by_name.get_mut(name).filter(|task| !task.has_ended()) {
            let status = Status::new(state, Reason::None, Source::Master);
            Arc::make_mut(task).status = Status { message, wall_ms: now, ..status };
        }
    }

    pub fn killed(&mut self, name: &TaskName) {
        if let Some(task) = self.by_name.get_mut(name) {
            Arc::make_mut(task).is_killed = true;
        }
    }

    /// Drops the ended tasks whose result `stored` has, or does not need. Their statuses may then be acknowledged.
    pub fn settle(&mut self, stored: &Jobs) {
        let is_settled = |(name, task): &(&TaskName, &Arc<Task>)| {
            task.has_ended() && !stored.run_of(name).is_some_and(|run| run.awaits(name))
        };
        for name in Vec::from_iter(self.by_name.iter().filter(is_settled).map(|(name, _)| name.clone())) {
            let Some((task, entry)) = self.by_name.remove(&name).zip(stored.get(&name.job)) else { continue };
            let Status { state, source, wall_ms, .. } = task.status;
            self.freed.record(task.agent, entry.record.definition.fit().unwrap_or_default().wanted, wall_ms);
            if matches!(state, TaskState::Finished | TaskState::Failed)
                && source != Source::Master
                && !task.is_lost()
            {
                self.failures.record(
                    entry.role(),
                    &name.job,
                    task.agent,
                    state == TaskState::Failed,
                    wall_ms,
                );
            }
        }
    }
}
