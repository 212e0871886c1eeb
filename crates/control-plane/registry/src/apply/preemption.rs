//! Preemption notices and kills.

use proffer_types::preemption::{Preemption, PreemptionOrder};
use proffer_types::record::{Payload, Status};
use proffer_types::{LaunchId, Quantities, Reason, Role, Source, TaskState};

use super::Step;
use crate::{Accounts, Change, PreemptionStep, is_leaving};

impl Step<'_> {
    pub(super) fn preempt(&mut self, order: &PreemptionOrder) {
        for launch in &order.withdrawals {
            self.set_notice(*launch, None, 0);
        }
        for (launch, role) in &order.notices {
            self.set_notice(*launch, Some(role), order.notice_ms);
        }
        if !order.kills.is_empty() {
            let mut accounts = self.state.accounts(order.grace_max_ms);
            for launch in &order.kills {
                self.kill_noticed(*launch, order.grace_max_ms, &mut accounts);
            }
        }
    }

    /// Gives, redirects or withdraws a notice, and reports the change in a status.
    fn set_notice(&mut self, launch: LaunchId, role: Option<&Role>, notice_ms: u64) {
        let Some(task) = self.state.task(launch).filter(|task| !task.is_terminal()) else { return };
        let before = task.preemption.as_deref();
        if before.is_some_and(|before| before.killed) || before.map(|before| &before.role) == role {
            return;
        }
        let kill_at = before.map_or_else(|| self.now().plus_ms(notice_ms), |before| before.kill_at);
        let step = match role {
            Some(_) => before.is_none().then_some(PreemptionStep::Noticed),
            None => Some(PreemptionStep::Withdrawn),
        };
        let change = step.map(|step| Change::Preemption { role: task.role.clone(), step });
        let mut status = task.status.clone();
        status.clear_notice();
        status.master_seq = status.master_seq.saturating_add(1);
        (status.source, status.wall_ms) = (Source::Master, self.entry.wall_ms);
        if !matches!(status.state, TaskState::Unreachable | TaskState::Killing) {
            status.reason = Reason::None;
        }
        // The framework must not get its executor's data twice.
        if task.spec.executor.is_some() {
            status.payload = Payload::None;
        }
        if let Some(task) = self.state.tasks.get_mut(&launch) {
            task.preemption =
                role.map(|role| Box::new(Preemption { role: role.clone(), kill_at, killed: false }));
        }
        self.changes.extend(change);
        self.put_status(launch, status);
    }

    /// Kills the unit of a launch whose notice has expired. The state may have changed since the leader decided, so the
    /// guarantees are checked again; if they forbid the kill, the leader withdraws the notice.
    fn kill_noticed(&mut self, launch: LaunchId, grace_max_ms: u64, accounts: &mut Accounts) {
        let Some(task) = self.state.task(launch).filter(|task| !task.is_terminal()) else { return };
        let is_due = |notice: &Preemption| notice.kill_at <= self.now();
        let Some(notice) = task.preemption.as_deref().cloned().filter(is_due) else { return };
        let unit = self.state.unit_of(task);
        let is_counted = self.state.agent(task.agent).is_some_and(|agent| agent.is_reachable());
        let has_guarantee = accounts.of(&notice.role).any(|account| !account.quota.guarantee.is_empty());
        if !is_counted || !has_guarantee || !accounts.may_take(&unit, &notice.role, &Quantities::default()) {
            return;
        }
        accounts.take(&unit);
        // Tasks come before their executor, which is the oldest launch.
        let members = unit.members.iter().rev().filter(|task| !is_leaving(task, grace_max_ms));
        let members: Vec<_> =
            members.map(|task| (task.launch_id, task.role.clone(), task.spec.kill_grace_ms)).collect();
        for (launch, role, grace_ms) in members {
            if let Some(task) = self.state.tasks.get_mut(&launch) {
                task.preemption = Some(Box::new(Preemption { killed: true, ..notice.clone() }));
            }
            self.tell(Change::Preemption {
                role,
                step: PreemptionStep::Killed { for_role: notice.role.clone() },
            });
            self.order_kill(launch, Some(grace_ms.min(grace_max_ms)), Reason::KilledByOperator);
        }
    }

    /// Adds a task's notice or preemption to its new status. Agents know of neither, so they can be of any version.
    pub(super) fn mark_preemption(&self, launch: LaunchId, status: &mut Status) {
        let Some(task) = self.state.task(launch) else { return };
        let Some(preemption) = &task.preemption else { return };
        if !matches!(status.state, TaskState::Killing | TaskState::Killed) {
            if !status.state.is_terminal() {
                status.set_notice(&preemption.role, preemption.kill_at.0.saturating_sub(self.now().0));
            }
        } else if preemption.killed && task.kill.is_some_and(|kill| kill.reason == Reason::KilledByOperator) {
            status.set_preempted(&preemption.role);
        }
    }
}
