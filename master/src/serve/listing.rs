//! What an agent holds, put together of the messages in which it lists it.

use proffer_types::ErrorReason;
use proffer_types::command::Held;
use proffer_wire::status;
use tonic::Status;

use super::body::Budget;

/// When an agent may come again whose listing has found no room (milliseconds).
const RETRY_MS: u64 = 1_000;

/// A listing of which some parts have come.
pub(super) struct Listing {
    held: Vec<Held>,
    /// Memory that the parts take. The log's entry that is made of them is smaller, and so within Raft's limit.
    bytes: usize,
    budget: Budget,
}

impl Listing {
    /// Nothing has come yet. What comes is counted in `budget`.
    pub(super) fn new(budget: Budget) -> Self {
        Self { held: Vec::new(), bytes: 0, budget }
    }

    /// Another part has come, and more will.
    pub(super) fn add(&mut self, mut part: Vec<Held>) -> Result<(), Status> {
        let sizes = part.iter().map(|Held { status, .. }| {
            size_of::<Held>() + status.message.len() + status.payload.heap_bytes()
        });
        let bytes = sizes.sum();
        if !self.budget.take(bytes) {
            let text = "the master has no memory left for task lists from reconnecting agents";
            return Err(status::busy(ErrorReason::Busy, text.into(), RETRY_MS));
        }
        self.bytes += bytes;
        self.held.append(&mut part);
        Ok(())
    }

    /// The rest has come: this is everything.
    pub(super) fn end(&mut self, rest: Vec<Held>) -> Result<Vec<Held>, Status> {
        if self.held.is_empty() {
            return Ok(rest);
        }
        self.add(rest)?;
        self.budget.give(std::mem::take(&mut self.bytes));
        Ok(std::mem::take(&mut self.held))
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.budget.give(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::record::Status as TaskStatus;
    use proffer_types::{LaunchId, Reason, Source, TaskState};

    use super::*;

    fn part(launches: std::ops::Range<u64>, data: usize) -> Vec<Held> {
        let status = TaskStatus::new(TaskState::Running, Reason::None, Source::Agent);
        let status =
            TaskStatus { payload: proffer_types::record::Payload::Data(vec![0; data].into()), ..status };
        launches.map(|n| Held { launch: LaunchId(n), status: status.clone() }).collect()
    }

    #[test]
    fn parts_are_put_together_within_bounds() {
        let budget = Budget::new();
        let mut listing = Listing::new(budget.for_connection());
        for _ in 0..2 {
            listing.add(part(1..3, 0)).expect("room");
            listing.add(part(3..4, 0)).expect("room");
            assert_eq!(listing.end(part(4..6, 0)).expect("room"), part(1..6, 0));
        }
        // One agent has no room without end, and takes none with it when it goes.
        let mut parts = 0;
        while listing.add(part(0..1, 1 << 20)).is_ok() {
            parts += 1;
        }
        assert_eq!(parts, 31);
        drop(listing);
        assert!((0..8).all(|_| budget.for_connection().take(32 << 20)));
    }
}
