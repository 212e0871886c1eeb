//! The statuses of one launch: numbered, in order, each kept until its commit is confirmed.

use std::collections::VecDeque;

use proffer_types::limits::{MESSAGE_BYTES_MAX, PENDING_STATUSES_MAX};
use proffer_types::record::{Backlog, Status};
use proffer_types::{Reason, Source, TaskState};

/// The statuses of one launch. Of a container's, only the newest [`PENDING_STATUSES_MAX`] are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Updates {
    newest: Option<Status>,
    unconfirmed: VecDeque<Status>,
    /// They come from an executor, so none may be skipped. Back-pressure bounds them.
    is_lossless: bool,
}

impl Updates {
    pub(super) fn new(is_lossless: bool) -> Self {
        Self { is_lossless, ..Self::default() }
    }

    /// Whether the unconfirmed statuses have reached `limit`.
    pub(super) fn has_reached(&self, limit: Backlog) -> bool {
        let count = self.unconfirmed.len();
        count >= limit.statuses || limit.fitting(self.unconfirmed.iter()) < count
    }

    /// The number of the newest status; 0 if there is none.
    pub(super) fn task_seq(&self) -> u32 {
        self.newest.as_ref().map_or(0, |s| s.task_seq)
    }

    /// The state in the newest status.
    pub(super) fn state(&self) -> Option<TaskState> {
        self.newest.as_ref().map(|s| s.state)
    }

    /// Whether more was said than that it waits to be set up.
    pub(super) fn has_started(&self) -> bool {
        self.state().is_some_and(|state| state != TaskState::Staging)
    }

    /// The newest status, if there is one.
    pub(super) fn newest(&self) -> Option<&Status> {
        self.newest.as_ref()
    }

    /// The status for the listing. The masters ignore all earlier ones from then on, so an executor's task lists its
    /// oldest, and the rest follow once the session is open.
    pub(super) fn listed(&self) -> Status {
        let oldest = self.unconfirmed.front().filter(|_| self.is_lossless);
        oldest
            .or_else(|| self.newest())
            .cloned()
            .unwrap_or_else(|| Status::new(TaskState::Staging, Reason::None, Source::Agent))
    }

    /// Numbers a new status and keeps it. Nothing may follow a final one. `address` is the task's in a named network, and
    /// `devices` are its exclusive ones.
    pub(super) fn push(
        &mut self,
        mut status: Status,
        address: Option<core::net::Ipv4Addr>,
        devices: &[String],
    ) -> Status {
        assert!(
            self.state().is_none_or(|state| state.may_become(status.state)),
            "{} cannot follow {:?}: the caller looks at the phase first",
            status.state,
            self.state()
        );
        status.task_seq = self.task_seq() + 1;
        // True for the whole life of a launch, and asked for most when it is over.
        if status.isolation.is_none() {
            status.isolation = self.newest.as_ref().and_then(|newest| newest.isolation.clone());
        }
        if let Some(newest) = &self.newest {
            status.image = status.image.or(newest.image);
            status.healthy = status.healthy.or(newest.healthy);
            status.ready = status.ready.or(newest.ready);
            if status.checks().is_empty() {
                status.set_checks(newest.checks());
            }
        }
        if let Some(address) = address {
            status.set_network_address(address);
        }
        if !devices.is_empty() {
            status.set_devices(devices);
        }
        truncate(&mut status.message);
        // Only the last of many results of a check is worth telling.
        let check = |s: &Status| s.reason == Reason::CheckChanged && s.state == status.state;
        if !self.is_lossless && check(&status) && self.unconfirmed.back().is_some_and(check) {
            self.unconfirmed.pop_back();
        }
        self.restore(status.clone());
        status
    }

    /// Takes back a status that was numbered in an earlier life.
    pub(super) fn restore(&mut self, status: Status) {
        self.newest = Some(status.clone());
        self.unconfirmed.push_back(status);
        // The checkpoint does not record confirmations. Whatever its replay adds beyond `Backlog::MAX` was confirmed.
        let kept = match self.is_lossless {
            true => Backlog::MAX.fitting(self.unconfirmed.iter().rev()),
            false => PENDING_STATUSES_MAX,
        };
        self.unconfirmed.drain(..self.unconfirmed.len().saturating_sub(kept));
    }

    /// Lets go of what is committed.
    pub(super) fn confirm(&mut self, task_seq: u32) {
        while self.unconfirmed.front().is_some_and(|s| s.task_seq <= task_seq) {
            self.unconfirmed.pop_front();
        }
    }

    /// Whether nothing waits for a confirmation.
    pub(super) fn is_confirmed(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// What must be sent again to a new leader, in order.
    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = &Status> {
        self.unconfirmed.iter()
    }

    /// What a rewritten checkpoint must hold: what waits, and the newest for its number.
    pub(super) fn kept(&self) -> impl Iterator<Item = &Status> {
        let newest = if self.unconfirmed.is_empty() { self.newest.as_ref() } else { None };
        self.unconfirmed.iter().chain(newest)
    }
}

/// Cuts a status message to its limit, and marks the cut.
pub(crate) fn truncate(message: &mut String) {
    if message.len() > MESSAGE_BYTES_MAX {
        let mut end = MESSAGE_BYTES_MAX - "…".len();
        while !message.is_char_boundary(end) {
            end -= 1;
        }
        message.truncate(end);
        message.push('…');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_cut_at_a_character() {
        let mut updates = Updates::default();
        let mut status = Status::new(TaskState::Failed, Reason::ExitCode, Source::Task);
        status.message = "ä".repeat(MESSAGE_BYTES_MAX);
        let said = updates.push(status, None, &[]);
        assert!(said.message.len() <= MESSAGE_BYTES_MAX && said.message.ends_with("ä…"));
    }

    #[test]
    fn who_says_much_is_not_remembered_without_end() {
        let mut updates = Updates::default();
        let mut checked = |healthy, reason| {
            let mut status = Status::new(TaskState::Running, reason, Source::Agent);
            status.healthy = healthy;
            updates.push(status, None, &[]);
            updates.unconfirmed().map(|s| s.task_seq).collect::<Vec<_>>()
        };
        checked(None, Reason::None);
        checked(Some(true), Reason::CheckChanged);
        assert_eq!(checked(Some(false), Reason::CheckChanged), [1, 3]);
        for _ in 0..PENDING_STATUSES_MAX {
            checked(None, Reason::None);
        }
        let ended = updates.push(Status::new(TaskState::Failed, Reason::Unhealthy, Source::Agent), None, &[]);
        assert_eq!(ended.healthy, Some(false), "what was known stays known");
        let waiting: Vec<_> = updates.unconfirmed().collect();
        assert_eq!((waiting.len(), waiting.last().copied()), (PENDING_STATUSES_MAX, Some(&ended)));
    }

    #[test]
    fn the_isolation_is_told_to_the_end() {
        let mut updates = Updates::default();
        let mut running = Status::new(TaskState::Running, Reason::None, Source::Agent);
        running.isolation = Some("linux".into());
        updates.push(running, None, &[]);
        let ended = updates.push(Status::new(TaskState::Finished, Reason::None, Source::Task), None, &[]);
        assert_eq!(ended.isolation.as_deref(), Some("linux"));
    }

    #[test]
    fn confirmations_are_cumulative_and_repeatable() {
        let mut updates = Updates::default();
        for state in [TaskState::Running, TaskState::Killing, TaskState::Killed] {
            updates.push(Status::new(state, Reason::None, Source::Agent), None, &[]);
        }
        updates.confirm(2);
        updates.confirm(1);
        assert_eq!(updates.unconfirmed().map(|s| s.task_seq).collect::<Vec<_>>(), [3]);
        updates.confirm(3);
        assert!(updates.is_confirmed());
        assert_eq!(updates.task_seq(), 3);
    }
}
