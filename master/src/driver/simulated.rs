//! The driver's log and clock, which are Raft and the system's, or those of a simulation.

use std::time::{Instant, UNIX_EPOCH};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::Driver;
use crate::replica::Now;

/// Entries that a master wants in the log.
#[derive(Debug)]
pub struct Proposals {
    /// The term in which they are valid.
    pub term: u64,
    /// Each entry with the tag by which its outcome is reported.
    pub entries: Vec<(u64, Bytes)>,
}

/// What a simulation provides instead of Raft and the wall clock.
#[derive(Clone, Debug)]
pub struct Simulated {
    /// Takes the proposals. Their outcomes come back through [`Handle::raft_events`](super::Handle::raft_events).
    pub log: mpsc::UnboundedSender<Proposals>,
    /// The wall time at which the driver was created (milliseconds since 1970).
    pub wall_ms: u64,
}

impl Driver {
    /// Runs on the caller's runtime, without Raft.
    pub(crate) async fn run_simulated(mut self, simulated: Simulated) -> anyhow::Result<()> {
        self.simulated = Some(simulated);
        self.turns().await
    }

    pub(super) fn now(&self) -> Now {
        let mono_ms = self.started.elapsed().as_millis() as u64;
        let wall_ms = match &self.simulated {
            Some(simulated) => simulated.wall_ms + mono_ms,
            None => UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
        };
        Now { mono_ms, wall_ms }
    }

    pub(super) fn propose(&mut self, term: u64, entries: Vec<(u64, Bytes)>) {
        if let Some(raft) = &self.raft {
            let now = Instant::now();
            self.proposed.extend(entries.iter().map(|(tag, _)| (*tag, now)));
            raft.propose(term, entries);
        } else if let Some(simulated) = &self.simulated {
            drop(simulated.log.send(Proposals { term, entries }));
        }
    }
}
