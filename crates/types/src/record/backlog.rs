//! Limits on the statuses of an executor's task that wait for its framework.
//!
//! The masters commit every status at once, so a terminal one frees its resources whatever the framework does. But they
//! confirm to the agent only those within [`Backlog::CONFIRMED`]. The agent keeps the others, and stops accepting statuses
//! at [`Backlog::RUNNING`]. That bounds the masters' record too.

use super::Status;
use crate::limits::PENDING_STATUSES_MAX;

/// An amount of statuses of one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    pub statuses: usize,
    /// Of their messages and data.
    pub bytes: usize,
}

impl Backlog {
    /// What the masters confirm to the agent before the framework has acknowledged it.
    pub const CONFIRMED: Self = Self { statuses: PENDING_STATUSES_MAX, bytes: 64 << 10 };
    /// With this much unconfirmed, the agent accepts only a terminal status.
    pub const RUNNING: Self = Self { statuses: 64, bytes: 256 << 10 };
    /// The same for a task that is ending, whose terminal status may be queued behind others in its executor.
    pub const ENDING: Self = Self { statuses: 512, bytes: 512 << 10 };
    /// Beyond this the oldest are dropped. It exceeds the sum of [`Self::CONFIRMED`], [`Self::ENDING`], one call of an
    /// executor and what agent and masters add, so an agent that applies back-pressure never reaches it.
    pub const MAX: Self = Self { statuses: 1_600, bytes: 1_536 << 10 };

    /// How many of the first `statuses` are within this limit.
    pub fn fitting<'a>(self, statuses: impl Iterator<Item = &'a Status>) -> usize {
        let mut bytes = 0;
        let fits = |status: &&Status| {
            bytes += status.message.len() + status.payload.heap_bytes();
            bytes <= self.bytes
        };
        statuses.take(self.statuses).take_while(fits).count()
    }
}
