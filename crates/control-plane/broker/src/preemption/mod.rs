//! Preemption: roles below their guarantee take back what others have borrowed.
//!
//! [`plan`] is a pure function of the registry and of what frameworks want. The leader runs it periodically, and
//! proposes the difference between its victims and the notices in the registry.

mod choose;
mod plan;
mod rounds;
mod scene;
mod wants;

pub use plan::{Obstacle, Plan, Situation, Victim, Want, plan};
pub(crate) use rounds::Preemptor;
pub use rounds::RoleState;

/// The default of [`Settings::notice_ms`].
pub const NOTICE_MS: u64 = 10_000;
/// The default of [`Settings::grace_max_ms`].
pub const GRACE_MAX_MS: u64 = 30_000;

/// How long preempted tasks have to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The time between the notice and SIGTERM.
    pub notice_ms: u64,
    /// The longest time between SIGTERM and SIGKILL.
    pub grace_max_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { notice_ms: NOTICE_MS, grace_max_ms: GRACE_MAX_MS }
    }
}
