//! Tasks in the network of another task, its owner.
//!
//! A task joins the oldest owner that has no kill order. So nothing records which one it has joined: it is an owner without an older
//! one beside it, or all older ones are ending.

use proffer_types::record::{LaunchOrder, Status};
use proffer_types::task::KillOrder;
use proffer_types::{LaunchId, Reason, Source, TaskState};

use super::task::Task;
use super::{Core, Effect, Phase, Record};

impl Core {
    /// The launches whose network `order` names, the oldest first.
    fn network_owners<'a>(&'a self, order: &'a LaunchOrder) -> impl Iterator<Item = (LaunchId, &'a Task)> {
        let is_owner = |it: &LaunchOrder| {
            (it.framework, &it.role) == (order.framework, &order.role)
                && it.spec.options.network_of.is_empty()
                && it.spec.discovery.names.contains(&order.spec.options.network_of)
        };
        let living = self.held.iter().filter(|(_, task)| task.phase != Phase::Ended);
        living
            .filter(move |(_, task)| task.order.as_ref().is_some_and(is_owner))
            .map(|(id, task)| (*id, task))
    }

    /// The launch whose network `order` would join now.
    pub fn network_owner(&self, order: &LaunchOrder) -> Option<LaunchId> {
        let named = Some(order).filter(|it| !it.spec.options.network_of.is_empty())?;
        let (launch, task) = self.network_owners(named).find(|(_, task)| task.kill.is_none())?;
        (task.phase == Phase::Running).then_some(launch)
    }

    /// Drops a member that has no network to join, and returns whether there was one. The rest of its group then ends too.
    pub(super) fn drop_without_owner(&mut self, members: &[LaunchId]) -> bool {
        let mut orders = members
            .iter()
            .filter(|it| self.guests.contains(it))
            .filter_map(|it| self.held.get(it)?.order.as_ref());
        let Some(order) = orders.find(|it| self.network_owner(it).is_none()) else { return false };
        let mut status = Status::new(TaskState::Dropped, Reason::GroupNotStarted, Source::Agent);
        status.message = format!(
            "never started: it uses the network of {}, which does not run here",
            order.spec.options.network_of
        );
        self.conclude(order.launch, status);
        true
    }

    /// Kills the tasks in the network of a launch that has ended, whose address another task may get.
    pub(super) fn stop_guests_of(&mut self, owner: LaunchId) {
        let has_joined = |launch: &LaunchId| {
            let task = self.held.get(launch).filter(|it| it.phase != Phase::Staged)?;
            let order = task.order.as_ref()?;
            (self.network_owners(order).next()?.0 == owner).then_some((*launch, order.spec.kill_grace_ms))
        };
        for (launch, grace_ms) in Vec::from_iter(self.guests.iter().filter_map(has_joined)) {
            let order = KillOrder { grace_ms, agent_seq: 0, reason: Reason::GroupEnded };
            let unkilled = self.held.get_mut(&launch).filter(|it| it.kill.is_none());
            if let Some(order) = unkilled.and_then(|it| it.accept_kill(order)) {
                self.effects.push(Effect::Checkpoint(Record::Kill { launch, order }));
                self.enforce_kill(launch);
            }
        }
    }
}
