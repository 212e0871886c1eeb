//! The signals that stop a run.

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use super::exit;
use crate::fail::{Code, Failure};

/// Ctrl-C may arrive twice, once for this process and once for its group: a repetition within this time does not count.
const SAME_SIGNAL: Duration = Duration::from_secs(1);

/// Ctrl-C and SIGTERM.
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub(super) fn new() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::new(Code::Failed, format!("cannot listen for signals: {error}")))
        };
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    /// Waits for one; returns the exit code that it stands for.
    pub(super) async fn next(&mut self) -> u8 {
        tokio::select! {
            _ = self.interrupt.recv() => exit::INTERRUPTED,
            _ = self.terminate.recv() => exit::TERMINATED,
        }
    }

    /// The same, without the repetition of a signal that came at `last`.
    pub(super) async fn next_after(&mut self, last: Option<Instant>) -> u8 {
        loop {
            let code = self.next().await;
            if last.is_none_or(|last| last.elapsed() >= SAME_SIGNAL) {
                return code;
            }
        }
    }
}
