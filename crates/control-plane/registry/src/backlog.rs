//! Which statuses of a task are kept for its framework, and which are confirmed to its agent. See [`Backlog`].

use proffer_types::limits::PENDING_STATUSES_MAX;
use proffer_types::record::{Backlog, Status, Task};
use proffer_types::{LaunchId, LaunchKind, features, level};

use crate::Registry;
use crate::state::agent_task_seq;

impl Registry {
    /// Whether every status from the task's agent is kept until it is acknowledged.
    pub fn keeps_backlog(&self, task: &Task) -> bool {
        self.level() >= level::V0_5
            && matches!(task.kind, LaunchKind::TaskOf(_))
            && self
                .agent(task.agent)
                .is_some_and(|agent| agent.info.features.contains(features::STATUS_BACKLOG))
    }

    /// The `task_seq` to confirm to an agent that has reported up to `reported`.
    pub fn confirmable(&self, launch: LaunchId, reported: u32) -> u32 {
        let Some(task) = self.live_with_backlog(launch) else { return reported };
        match first_withheld(task) {
            Some(status) => status.task_seq.saturating_sub(1),
            None => reported.max(agent_task_seq(task)),
        }
    }

    /// Whether an agent repeats a committed status of a backlog, as it does in each new session. The attachment or a later
    /// acknowledgement confirms it.
    pub fn repeats_backlog(&self, launch: LaunchId, status: &Status) -> bool {
        self.live_with_backlog(launch).is_some_and(|task| status.task_seq <= agent_task_seq(task))
    }

    /// Whether a status would leave a gap in a backlog. A busy log can refuse one proposal and take the next; the leader
    /// then closes the session, and the agent sends both again. A listing may skip, as it must after a disaster recovery.
    pub(crate) fn skips_backlog(&self, launch: LaunchId, status: &Status) -> bool {
        self.live_with_backlog(launch)
            .is_some_and(|task| status.task_seq.saturating_sub(1) > agent_task_seq(task))
    }

    /// The task, if its agent waits for a confirmation until the framework acknowledges more.
    pub(crate) fn withholding(&self, launch: LaunchId) -> Option<&Task> {
        self.live_with_backlog(launch).filter(|task| first_withheld(task).is_some())
    }

    fn live_with_backlog(&self, launch: LaunchId) -> Option<&Task> {
        self.task(launch).filter(|task| !task.is_terminal() && self.keeps_backlog(task))
    }
}

fn first_withheld(task: &Task) -> Option<&Status> {
    task.pending.get(Backlog::CONFIRMED.fitting(task.pending.iter()))
}

/// Bounds a backlog that has grown by one status. That one, the last, is never dropped.
pub(crate) fn trim(pending: &mut Vec<Status>) {
    // No back-pressure limits the masters' own statuses, such as those about a flapping agent. They repeat the `task_seq`
    // of their predecessor. The source does not identify them, because a preemption notice changes it.
    let mut own = (1..pending.len()).filter(|at| pending[*at].task_seq == pending[at - 1].task_seq);
    if let Some(oldest) = own.next()
        && own.count() >= PENDING_STATUSES_MAX
    {
        pending.remove(oldest);
    }
    let kept = Backlog::MAX.fitting(pending.iter().rev()).max(1);
    pending.drain(..pending.len().saturating_sub(kept));
}
