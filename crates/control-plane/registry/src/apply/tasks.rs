//! Tasks: statuses, kill orders, end, and history.

use proffer_types::event::LaunchKind;
use proffer_types::limits::{KILL_GRACE_MAX_MS, MESSAGE_BYTES_MAX, PENDING_STATUSES_MAX};
use proffer_types::record::{AgentStatus, Payload, Status, Task};
use proffer_types::task::KillOrder;
use proffer_types::{AgentId, FrameworkId, LaunchId, Reason, Source, TaskState};

use super::Step;
use crate::Change;
use crate::state::{Counts, agent_task_seq};

/// Whether a status from an agent is new and its state may follow. For an UNREACHABLE task, the agent's own last state
/// counts. States that only a master can know are never accepted from an agent.
pub(super) fn is_news(task: &Task, status: &Status) -> bool {
    let from = match task.status.state {
        TaskState::Unreachable => task.agent_status().map_or(TaskState::Staging, |s| s.state),
        state => state,
    };
    status.task_seq > agent_task_seq(task)
        && from.may_become(status.state)
        && !matches!(status.state, TaskState::Unreachable | TaskState::GoneByOperator)
}

impl Step<'_> {
    /// Records a status that the master itself creates.
    pub(super) fn master_status(&mut self, launch: LaunchId, state: TaskState, reason: Reason) {
        let Some(task) = self.state.task(launch) else { return };
        let status = Status {
            master_seq: task.status.master_seq.saturating_add(1),
            task_seq: task.status.task_seq,
            wall_ms: self.entry.wall_ms,
            ..Status::new(state, reason, Source::Master)
        };
        self.put_status(launch, status);
    }

    /// Records a status from the agent for which [`is_news`] holds. When the task returns from UNREACHABLE,
    /// `master_seq` grows, so that the status is later than the ones the master created meanwhile.
    pub(super) fn agent_status(&mut self, launch: LaunchId, status: &Status) {
        let Some(task) = self.state.task(launch) else { return };
        let mut status = status.clone();
        let returned = task.status.state == TaskState::Unreachable;
        status.master_seq = task.status.master_seq.saturating_add(u32::from(returned));
        if status.source == Source::Master {
            status.source = Source::Agent;
        }
        if status.message.len() > MESSAGE_BYTES_MAX {
            status.message.truncate(status.message.floor_char_boundary(MESSAGE_BYTES_MAX));
        }
        let from_agent = Some(status.clone());
        if returned && status.reason == Reason::None && !status.state.is_terminal() {
            status.reason = Reason::AgentReturned;
        }
        self.record_status(launch, status, from_agent);
    }

    /// Reports the agent's last status of a task that was UNREACHABLE again, with a new number.
    pub(super) fn repeat_agent_status(&mut self, launch: LaunchId) {
        let Some(task) = self.state.task(launch) else { return };
        let nothing = || Status::new(TaskState::Staging, Reason::None, Source::Master);
        let mut last = task.agent_status().cloned().unwrap_or_else(nothing);
        // The status with this data is still pending, or was acknowledged.
        if self.state.keeps_backlog(task) {
            last.payload = Payload::None;
        }
        let status = Status {
            master_seq: task.status.master_seq.saturating_add(1),
            reason: Reason::AgentReturned,
            wall_ms: self.entry.wall_ms,
            reclaim: None,
            ..last
        };
        self.put_status(launch, status);
    }

    pub(super) fn put_status(&mut self, launch: LaunchId, status: Status) {
        self.record_status(launch, status, None);
    }

    fn record_status(&mut self, launch: LaunchId, mut status: Status, from_agent: Option<Status>) {
        self.mark_preemption(launch, &mut status);
        let Some(task) = self.state.task(launch) else { return };
        let framework = task.framework;
        // Frameworks get no statuses of executors, only their end and the statuses of their tasks.
        let acknowledged = task.is_executor() || self.state.acknowledges_for(framework);
        // A backlog outlasts a downgrade of its agent.
        let keeps_backlog = self.state.keeps_backlog(task) || task.pending.len() > PENDING_STATUSES_MAX;
        let wall_ms = if status.wall_ms > 0 { status.wall_ms } else { self.entry.wall_ms };
        let Some(task) = self.state.tasks.get_mut(&launch) else { return };
        let (from, agent) = (task.status.state, task.agent);
        task.set_status(status.clone(), from_agent);
        if status.state == TaskState::Running {
            task.started_wall_ms.get_or_insert(wall_ms);
        }
        if !acknowledged {
            let latest_check =
                |last: &Status| last.is_check() && status.is_check() && last.state == status.state;
            if task.pending.last().is_some_and(latest_check) {
                task.pending.pop();
            }
            task.pending.reserve_exact(1);
            task.pending.push(status.clone());
            if keeps_backlog {
                crate::backlog::trim(&mut task.pending);
            } else if task.pending.len() > PENDING_STATUSES_MAX {
                // This never drops the terminal status, which is always the last.
                task.pending.remove(0);
            }
        }
        let terminal = status.state.is_terminal();
        if terminal {
            task.finished_wall_ms = Some(wall_ms);
        }
        self.tell(Change::StatusChanged { launch, framework, agent, from, status });
        if terminal {
            self.finish(launch, acknowledged);
        }
    }

    /// Frees the resources of a task that has just become terminal.
    fn finish(&mut self, launch: LaunchId, acknowledged: bool) {
        let Some(task) = self.state.task(launch) else { return };
        let (framework, agent) = (task.framework, task.agent);
        let (role, resources) = (task.role.clone(), task.resources.clone());
        let executor = match &task.kind {
            LaunchKind::Executor(id) => Some((id.clone(), task.status.clone())),
            LaunchKind::Task | LaunchKind::TaskOf(_) => None,
        };
        self.state.index.live_on_agent.remove(&(agent, launch));
        if let Some(record) = self.state.agents.get_mut(&agent) {
            let left = record.used.checked_sub(&resources.without_revocable());
            record.used = left.expect("what an agent's live tasks hold was added to its use at launch");
        }
        if executor.is_none()
            && let Some(record) = self.state.frameworks.get_mut(&framework)
        {
            record.live_tasks -= 1;
        }
        self.tell(Change::ResourcesReturned { launch, framework, role, agent, resources });
        self.left_agent(agent);
        if let Some((executor, status)) = executor {
            self.state.index.executors.remove(&(framework, agent, executor.clone(), launch));
            self.tell(Change::ExecutorEnded { launch, executor, framework, agent, status });
        }
        if acknowledged {
            self.retire(launch);
        }
        self.after_task_end(framework);
    }

    /// Moves a record to the history: a terminal and acknowledged task, or a terminal executor.
    pub(super) fn retire(&mut self, launch: LaunchId) {
        let Some(mut task) = self.state.tasks.remove(&launch) else { return };
        let framework = task.framework;
        // The history only shows how a task ended.
        task.agent_status = AgentStatus::None;
        task.pending = Vec::new();
        let index = &mut self.state.index;
        if !task.is_executor() {
            index.names.remove(&(framework, task.task_id.clone()));
        }
        index.of_framework.remove(&(framework, launch));
        let Counts { tasks, finished } = self.state.counts(framework);
        self.state.index.counts.insert(framework, Counts { tasks: tasks - 1, finished });
        if let Some(used) = self.state.specs.get_mut(&(framework, task.digest)) {
            used.tasks -= 1;
            used.finished += 1;
            if used.tasks == 0
                && let Some(record) = self.state.frameworks.get_mut(&framework)
            {
                record.spec_bytes -= used.bytes;
            }
        }
        self.state.meta.last_finished += 1;
        let number = self.state.meta.last_finished;
        self.state.index_finished(number, &task);
        let role = task.role.clone();
        self.state.finished.insert(number, task);
        self.tell(Change::TaskRetired { launch, framework });
        while let Some(number) = self.state.surplus_task(framework, &role) {
            self.drop_finished(number);
        }
    }

    /// Drops a task from the history, and its spec if nothing else uses it.
    pub(super) fn drop_finished(&mut self, number: u64) {
        let Some(task) = self.state.finished.remove(&number) else { return };
        let framework = task.framework;
        self.state.index.finished.remove(number, framework);
        let Counts { tasks, finished } = self.state.counts(framework);
        self.state.index.counts.insert(framework, Counts { tasks, finished: finished - 1 });
        let key = (framework, task.digest);
        if let Some(used) = self.state.specs.get_mut(&key) {
            used.finished -= 1;
            if used.tasks == 0 && used.finished == 0 {
                self.state.specs.remove(&key);
            }
        }
    }

    /// Lets the leader confirm more of a backlog. Call it before an acknowledgement shortens the backlog.
    pub(super) fn confirm_withheld(&mut self, launch: LaunchId) {
        if let Some(task) = self.state.withholding(launch) {
            self.tell(Change::StatusConfirmed { launch, agent: task.agent, task_seq: agent_task_seq(task) });
        }
    }

    /// Acknowledges all statuses of a framework.
    pub(super) fn acknowledge_all(&mut self, framework: FrameworkId) {
        let pending: Vec<(LaunchId, bool)> = (self.state.tasks_of_framework(framework))
            .filter(|task| !task.pending.is_empty())
            .map(|task| (task.launch_id, task.is_terminal()))
            .collect();
        for (launch, terminal) in pending {
            self.confirm_withheld(launch);
            if let Some(task) = self.state.tasks.get_mut(&launch) {
                task.pending = Vec::new();
            }
            if terminal {
                self.retire(launch);
            }
        }
    }

    /// Records a kill order. A repeated one can only shorten the grace and keeps the first reason. A terminal task is
    /// left alone.
    pub(super) fn order_kill(&mut self, launch: LaunchId, grace_ms: Option<u64>, reason: Reason) {
        let Some(task) = self.state.task(launch).filter(|task| !task.is_terminal()) else { return };
        let grace_ms = grace_ms.unwrap_or(task.spec.kill_grace_ms).min(KILL_GRACE_MAX_MS);
        let (agent, before) = (task.agent, task.kill);
        if before.is_some_and(|order| order.grace_ms <= grace_ms) {
            return;
        }
        let reason = before.map_or(reason, |order| order.reason);
        let Some(agent_seq) = self.next_agent_seq(agent) else { return };
        if let Some(task) = self.state.tasks.get_mut(&launch) {
            task.kill = Some(KillOrder { grace_ms, agent_seq, reason });
        }
        self.tell(Change::KillOrdered { launch, agent });
    }

    pub(super) fn next_agent_seq(&mut self, agent: AgentId) -> Option<u64> {
        let record = self.state.agents.get_mut(&agent)?;
        record.last_seq += 1;
        Some(record.last_seq)
    }
}
