//! The newest status of each task that a stream has carried.
//!
//! The leader repeats all unacknowledged statuses, but a Mesos scheduler expects that none follows a later one.
//! Acknowledgements are cumulative, so repeating the newest is enough.

use std::collections::BTreeMap;

use proffer_types::LaunchId;
use proffer_types::record::Status;

const PRUNE_MIN: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Delivered {
    newest: BTreeMap<LaunchId, (u32, u32)>,
    /// How many tasks the last pruning kept.
    kept: usize,
}

impl Delivered {
    /// Records `status`, and returns whether it may be sent.
    pub(super) fn advance(&mut self, launch: LaunchId, status: &Status) -> bool {
        let newest = self.newest.entry(launch).or_default();
        *newest = status.position().max(*newest);
        *newest == status.position()
    }

    /// Forgets the tasks that the leader no longer repeats, in amortized constant time.
    pub(super) fn prune(&mut self, is_pending: impl Fn(LaunchId) -> bool) {
        if self.newest.len() > PRUNE_MIN.max(2 * self.kept) {
            self.newest.retain(|launch, _| is_pending(*launch));
            self.kept = self.newest.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::{Reason, Source, TaskState};

    use super::*;

    #[test]
    fn only_the_newest_status_is_repeated() {
        let status =
            |task_seq| Status { task_seq, ..Status::new(TaskState::Running, Reason::None, Source::Task) };
        let mut delivered = Delivered::default();
        for launch in 0..=PRUNE_MIN as u64 {
            let sent = [1, 2, 1, 2, 3].map(|seq| delivered.advance(LaunchId(launch), &status(seq)));
            assert_eq!(sent, [true, true, false, true, true]);
        }
        delivered.prune(|launch| launch == LaunchId(7));
        assert_eq!(delivered.newest.len(), 1);
        assert!(!delivered.advance(LaunchId(7), &status(2)));
    }
}
