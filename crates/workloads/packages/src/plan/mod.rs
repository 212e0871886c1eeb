//! The plan engine: runs the pods that a package's `plan.toml` describes. No I/O, clock or randomness.
//!
//! An [`Installation`] holds facts, and is stored. [`Actual`] is what the cluster reports, and is rebuilt after a
//! failover. A [`Survey`] of both gives the facts that follow ([`Survey::settle`]) and, once those are stored, what to do
//! ([`Survey::act`]). No step is remembered. See `docs/plans.md`.

mod act;
mod actual;
mod backups;
mod context;
mod copies;
mod describe;
mod disruption;
mod failover;
mod format;
mod full;
mod installation;
mod leaders;
mod links;
mod losses;
mod orders;
mod origin;
mod place;
mod preview;
mod pull;
pub mod records;
mod release;
mod render;
mod replace;
mod settle;
mod stored;
mod survey;
mod switchover;
#[cfg(test)]
mod tests;
mod upgrade;
mod upkeep;
mod vips;
mod warnings;

pub use act::{Actions, Hook, Launch, Operation, Step};
pub use actual::{Actual, HookId, TaskName, TaskState};
pub use backups::{BackupHook, PodVolume};
pub use installation::{Installation, PodId};
pub use orders::Verb;
pub use origin::{Origin, Provenance};
pub use place::holder;
pub use preview::check;
use proffer_cluster::{Agent, AgentState, Volume, VolumeState};
pub use release::Release;
pub use survey::Survey;

/// The most pods of one type.
pub const PODS_MAX: u32 = 100;

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The package, its options or the request are wrong.
    #[error("{0}")]
    Invalid(String),
    /// The request does not apply in the current state.
    #[error("{0}")]
    Conflict(String),
    /// There is no such pod.
    #[error("{0}")]
    Missing(String),
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        Self::Invalid(error.message)
    }
}
