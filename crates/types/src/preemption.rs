//! Preemption and eviction: the record, the command, and how a status reports them.

use crate::canonical::{Canonical, Sink};
use crate::{ClusterTime, LaunchId, Role};

/// The reason of a preempted task, as the API shows it.
pub const PREEMPTED: &str = "preempted";
/// The reason of an evicted task, as the API shows it.
pub const EVICTED: &str = "evicted";

/// Part of a task's record: its resources are needed for another role's guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preemption {
    /// The role that gets the resources.
    pub role: Role,
    /// The end of the notice period.
    pub kill_at: ClusterTime,
    /// Whether the kill was ordered. Until then the notice can be withdrawn.
    pub killed: bool,
}

impl Canonical for Preemption {
    fn encode(&self, out: &mut dyn Sink) {
        (&self.role, (self.kill_at, self.killed)).encode(out);
    }
}

/// The leader's decisions about preemption.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct PreemptionOrder {
    /// Launches that get a notice, each with the role that needs its resources. An earlier notice keeps its deadline.
    pub notices: Vec<(LaunchId, Role)>,
    /// The length of new notices.
    pub notice_ms: u64,
    /// Launches whose notice is withdrawn.
    pub withdrawals: Vec<LaunchId>,
    /// Launches whose notice has expired. Each is killed together with its group or executor.
    pub kills: Vec<LaunchId>,
    /// The longest grace period of these kills.
    pub grace_max_ms: u64,
}

/// Why the cluster takes a task's resources back.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reclaim {
    /// The task will be preempted. A later status without a notice withdraws it.
    Notice {
        /// The role that needs the resources.
        role: Role,
        /// The time from this status until SIGTERM, rounded down to whole seconds.
        kill_in_ms: u64,
    },
    /// The task was killed so that a role gets its guarantee.
    Preempted { role: Role },
    /// The task used revocable resources, and its agent killed it because their owners needed them.
    Evicted,
}
