//! Whether an agent takes tasks: what its operators have decided, and what is planned for it.

use crate::record::Task;
use crate::states::MaintenanceState;
use crate::{Agent, AgentId, ClusterTime};

/// How long a drain takes unless its operator says otherwise (milliseconds).
pub const DEFAULT_DEADLINE_MS: u64 = 600_000;
/// Stands for the default deadline in an order, and makes the drain [wait](Drain::waits).
pub const NO_DEADLINE: u64 = u64::MAX;
/// `proffer-services` stores this key with a role appended if it stops that role's volume users itself, once that is safe.
pub const GUARD_PREFIX: &str = "disruption-guard:";

/// A moment by both clocks. Cluster time decides; the wall clock is what people type and read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment {
    pub at: ClusterTime,
    /// Milliseconds since 1970.
    pub wall_ms: u64,
}

impl Moment {
    /// `self` plus `ms` milliseconds.
    pub fn plus_ms(self, ms: u64) -> Self {
        Self { at: self.at.plus_ms(ms), wall_ms: self.wall_ms.saturating_add(ms) }
    }

    /// Whether it has come by either clock. Cluster time stands still while no master runs, and wall clocks may lag.
    pub fn has_come(self, now: Self) -> bool {
        self.at <= now.at || self.wall_ms <= now.wall_ms
    }
}

/// Whether an agent takes tasks. New leaders, restarts of the agent and its absence do not change that.
///
/// ```text
/// Active ◄──► Deactivated ◄──► Draining ──(its last task has ended)──► Drained
///    ◄──────────────────────────────┴─────────────────────────────────────┘
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum AgentService {
    /// It takes tasks.
    #[default]
    Active,
    /// It takes no more tasks. Those that it has go on.
    Deactivated,
    /// It takes no more tasks, and those that it has must leave.
    Draining(Drain),
    /// The same, and none are left.
    Drained(Drain),
}

impl AgentService {
    /// The word in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => MaintenanceState::Active.name(),
            Self::Deactivated => MaintenanceState::Deactivated.name(),
            Self::Draining(_) => MaintenanceState::Draining.name(),
            Self::Drained(_) => MaintenanceState::Drained.name(),
        }
    }

    /// The words in the API, in their order.
    pub const NAMES: [&'static str; 4] = [
        MaintenanceState::Active.name(),
        MaintenanceState::Deactivated.name(),
        MaintenanceState::Draining.name(),
        MaintenanceState::Drained.name(),
    ];

    /// The drain, also when it is over.
    pub fn drain(&self) -> Option<&Drain> {
        match self {
            Self::Draining(drain) | Self::Drained(drain) => Some(drain),
            Self::Active | Self::Deactivated => None,
        }
    }
}

/// How an agent is emptied. Its frameworks are told at once and may move their tasks. What is left is killed in time
/// to be gone at the deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Drain {
    /// When it began.
    pub since: Moment,
    /// When no task may be left.
    pub deadline: Moment,
    /// The longest time between SIGTERM and SIGKILL (milliseconds); each task's own if that is shorter.
    pub grace_max_ms: Option<u64>,
    pub then: AfterDrain,
    /// The deadline does not apply to [guarded](GUARD_PREFIX) tasks.
    pub waits: bool,
}

/// What happens to a drained agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum AfterDrain {
    /// It stays as it is until an operator reactivates it.
    #[default]
    Stay,
    /// It takes tasks again from this moment on: the window for which it was drained is over.
    Return(Moment),
    /// It is removed as soon as it is out of contact.
    Remove,
}

/// From the kill of a task's last process until its end is committed (milliseconds).
const KILL_MARGIN_MS: u64 = 1_000;

impl Drain {
    /// The time between SIGTERM and SIGKILL for a task.
    pub fn grace_ms(&self, task: &Task) -> u64 {
        task.spec.kill_grace_ms.min(self.grace_max_ms.unwrap_or(u64::MAX))
    }

    /// When a task is killed if it has not ended before.
    pub fn kills_at(&self, task: &Task) -> ClusterTime {
        let ahead = self.grace_ms(task).saturating_add(KILL_MARGIN_MS);
        self.since.at.max(ClusterTime(self.deadline.at.0.saturating_sub(ahead)))
    }
}

/// A time for which an agent will be out of service. It is drained before, and takes tasks again after.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Window {
    /// From then on no task is on it.
    pub begins: Moment,
    /// Milliseconds.
    pub length_ms: u64,
    /// How long before its beginning the agent is drained (milliseconds).
    pub notice_ms: u64,
    /// The drain's [`Drain::grace_max_ms`].
    pub grace_max_ms: Option<u64>,
}

impl Window {
    /// When its drain begins.
    pub fn drains_at(&self) -> ClusterTime {
        ClusterTime(self.begins.at.0.saturating_sub(self.notice_ms))
    }

    /// When the agent takes tasks again.
    pub fn ends(&self) -> Moment {
        self.begins.plus_ms(self.length_ms)
    }
}

/// When an agent will be without tasks, as its frameworks are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Unavailability {
    /// How long until then (milliseconds).
    pub begins_in_ms: u64,
    /// The same as wall time (milliseconds since 1970).
    pub begins_wall_ms: u64,
    /// For how long (milliseconds), if that is known.
    pub length_ms: Option<u64>,
}

impl Agent {
    /// Whether tasks may be launched on it, as far as the replicated state knows.
    pub fn takes_tasks(&self) -> bool {
        self.is_reachable() && self.service == AgentService::Active
    }

    /// When it will be without tasks, if that is decided.
    pub fn unavailability(&self, now: ClusterTime) -> Option<Unavailability> {
        let (begins, length_ms) = match self.service.drain() {
            Some(drain) => {
                let length_ms = match drain.then {
                    AfterDrain::Return(end) => Some(end.at.since_ms(drain.deadline.at)),
                    AfterDrain::Stay | AfterDrain::Remove => None,
                };
                (drain.deadline, length_ms)
            }
            None => self.windows.first().map(|window| (window.begins, Some(window.length_ms)))?,
        };
        let begins_in_ms = begins.at.since_ms(now);
        Some(Unavailability { begins_in_ms, begins_wall_ms: begins.wall_ms, length_ms })
    }
}

/// What an operator decides about an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ServiceOrder {
    /// No more tasks; those that it has must have left after this time (milliseconds).
    Drain {
        deadline_ms: u64,
        grace_max_ms: Option<u64>,
        /// Whether the node will not return after that.
        remove: bool,
    },
    /// The same for a time that is planned.
    Plan {
        /// Wall time (milliseconds since 1970).
        begins_wall_ms: u64,
        length_ms: u64,
        notice_ms: u64,
        grace_max_ms: Option<u64>,
    },
    /// No more tasks; those that it has go on.
    Deactivate,
    /// It takes tasks again.
    Reactivate {
        /// Whether what is planned for it is cancelled too.
        windows: bool,
    },
    /// Its node is gone for good.
    Remove {
        /// Whether that holds even if tasks may still run there.
        with_tasks: bool,
    },
}

/// What is remembered of an agent that an operator has removed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct GoneAgent {
    pub id: AgentId,
    pub hostname: String,
    /// When it was removed.
    pub since: Moment,
    /// It was known to have no volumes. Never set before cluster version 8.
    pub was_empty: bool,
}
