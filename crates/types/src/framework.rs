//! Frameworks: the programs that decide what runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::caller::{Caller, CallerKind};
use crate::command::Rejection;
use crate::limits::FAILOVER_TIMEOUT_MS;
use crate::{ClusterTime, FrameworkId, RequestId, Role, SessionId};

/// The name of the service framework. Its owner receives the service definitions of all users.
pub const SERVICES_NAME: &str = "marathon";
/// The key that a teardown adds to the service framework's stored state. Its value is a decimal id that is greater than
/// those of all earlier launches, and less than those of all later ones.
pub const SERVICES_TEARDOWN_KEY: &str = "teardown";
/// The key that tells the service framework that its state was restored on new machines, perhaps only as a drill.
pub const SERVICES_RESTORED_KEY: &str = "restored-site";

/// What a framework says of itself when it subscribes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FrameworkInfo {
    /// For display; need not be unique.
    pub name: String,
    /// The Unix user its tasks run as unless they say otherwise; empty for `nobody`. Cannot change.
    pub user: String,
    /// The roles in which it wants offers; at least one, no duplicates.
    pub roles: Vec<Role>,
    /// How long its tasks live on after it disconnects (milliseconds); 0 ends them at once.
    pub failover_timeout_ms: u64,
    /// Whether the cluster acknowledges for it and completes it once it is disconnected and all its tasks, at least
    /// one, are terminal.
    pub ends_with_tasks: bool,
    /// The host it runs on, for display.
    pub hostname: String,
    /// Anything, for display and search.
    pub labels: BTreeMap<String, String>,
    /// Whether it is also offered revocable resources. Tasks that use them can be evicted at any time.
    pub revocable: bool,
}

/// Nameless and without a role, with time to return after a disconnection.
impl Default for FrameworkInfo {
    fn default() -> Self {
        Self {
            name: String::new(),
            user: String::new(),
            roles: Vec::new(),
            failover_timeout_ms: FAILOVER_TIMEOUT_MS,
            ends_with_tasks: false,
            hostname: String::new(),
            labels: BTreeMap::new(),
            revocable: false,
        }
    }
}

/// Where a framework is in its life.
///
/// ```text
/// subscribe ─► Connected ◄──► Disconnected ──(deadline, teardown)──► Completed ──(history full)──► no record
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FrameworkState {
    /// Has an event stream, as far as is known.
    Connected,
    /// Has none.
    Disconnected {
        /// When it is completed unless it returns.
        deadline: ClusterTime,
    },
    /// Gone for good; the record goes with its last task.
    Completed {
        /// When it was completed.
        at: ClusterTime,
    },
}

/// A framework's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Framework {
    pub id: FrameworkId,
    /// What it last said of itself.
    pub info: FrameworkInfo,
    /// Who registered it, or the account that took it over.
    pub owner: Caller,
    /// An account that takes it over as soon as it subscribes for it.
    pub given_to: Option<Arc<str>>,
    /// Whether it was created by a subscription by name. Its name cannot change then.
    pub by_name: bool,
    /// The random number of the Subscribe that made it: a repetition finds it instead of making another.
    pub origin: RequestId,
    /// The session whose calls are obeyed.
    pub session: SessionId,
    /// Where it is in its life.
    pub state: FrameworkState,
    /// Why it was completed, empty before.
    pub completion_reason: String,
    /// Whether it ever launched a task.
    pub launched: bool,
    /// How many of its tasks are not terminal.
    pub live_tasks: u64,
    /// Bytes of the distinct specs its tasks refer to.
    pub spec_bytes: u64,
    /// When it registered.
    pub registered_at: ClusterTime,
    /// Wall time of the registration, for display (milliseconds since 1970).
    pub registered_wall_ms: u64,
}

impl Framework {
    /// Whether it is gone for good.
    pub fn is_completed(&self) -> bool {
        matches!(self.state, FrameworkState::Completed { .. })
    }

    /// Why a caller may not speak for it; `None` if it may. A stranger is told what he would be told if it did not exist.
    pub fn refusal(&self, caller: &Caller) -> Option<Rejection> {
        match caller.kind {
            _ if self.owner.is(caller) => None,
            CallerKind::Account if self.owner.kind == CallerKind::Anonymous => {
                Some(Rejection::FrameworkNotGiven)
            }
            _ => Some(Rejection::UnknownFramework),
        }
    }

    /// Whether `info` keeps everything that cannot change.
    pub fn may_become(&self, info: &FrameworkInfo) -> bool {
        self.info.user == info.user && (!self.by_name || self.info.name == info.name)
    }

    /// Whether it was given to this caller, which has not subscribed for it yet.
    pub fn is_given_to(&self, caller: &Caller) -> bool {
        caller.kind == CallerKind::Account && self.given_to.as_deref() == Some(&*caller.principal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_framework_has_a_week_to_return_unless_it_says_otherwise() {
        assert_eq!(FrameworkInfo::default().failover_timeout_ms, 7 * 24 * 60 * 60 * 1_000);
    }
}
