//! Tasks that start together or not at all.

use std::collections::BTreeSet;

use proffer_types::event::Group;
use proffer_types::record::Status;
use proffer_types::{LaunchId, Reason, Source, TaskState};

use super::{Core, Phase};

impl Core {
    /// An executor is handed a group when that is written down of all its members. If it is of some only, a crash came
    /// between, and none was handed over.
    pub(super) fn take_back_halves(&mut self) {
        let staged =
            self.held.values().filter(|task| task.phase == Phase::Staged && task.executor().is_some());
        let groups: BTreeSet<LaunchId> = staged.filter_map(|task| Some(task.group()?.first)).collect();
        for task in self.held.values_mut() {
            let half = task.group().is_some_and(|group| groups.contains(&group.first));
            if half && task.phase == Phase::Launching {
                task.phase = Phase::Staged;
            }
        }
    }

    /// One of a group has ended or is held no more: those that waited for what becomes of it wait no longer.
    pub(super) fn look_at(&mut self, group: Option<Group>) {
        let members = group.into_iter().flat_map(Group::launches);
        let waits = |launch: &LaunchId| self.held.get(launch).is_some_and(|task| task.phase == Phase::Staged);
        let waiting: Vec<LaunchId> = members.filter(waits).collect();
        self.staged.extend(waiting);
    }

    /// Whether a task of the same group was dropped. Then the whole group can be launched again.
    pub(super) fn has_dropped_member(&self, task: &super::task::Task) -> bool {
        let mut members = task.group().into_iter().flat_map(Group::launches);
        members.any(|member| {
            self.held.get(&member).is_some_and(|it| it.updates.state() == Some(TaskState::Dropped))
        })
    }

    /// Ends a single launch, or the members of a group, that can no longer start.
    pub(super) fn end_unstarted(&mut self, members: &[LaunchId]) {
        let killed = members.iter().any(|member| {
            let killed = |status: &Status| status.state == TaskState::Killed;
            let task = self.held.get(member);
            task.is_some_and(|task| task.kill.is_some() || task.updates.newest().is_some_and(killed))
        });
        for launch in members {
            let Some(task) = self.held.get(launch).filter(|task| task.phase == Phase::Staged) else {
                continue;
            };
            if let Some(status) = self.unsupported(task).filter(|_| task.kill.is_none()) {
                self.conclude(*launch, status);
                continue;
            }
            let (state, reason, message) = match (task.kill, killed) {
                (Some(kill), _) => (
                    TaskState::Killed,
                    Reason::KilledDuringLaunch,
                    format!("never started: it was killed first ({})", kill.reason),
                ),
                (None, true) => (
                    TaskState::Killed,
                    Reason::GroupNotStarted,
                    "never started: another task of its group was killed first".to_owned(),
                ),
                (None, false) => (
                    TaskState::Dropped,
                    Reason::GroupNotStarted,
                    "never started: its group is incomplete".to_owned(),
                ),
            };
            let mut status = Status::new(state, reason, Source::Agent);
            status.message = message;
            self.conclude(*launch, status);
        }
    }
}
