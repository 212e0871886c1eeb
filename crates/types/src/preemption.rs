//! Preemption and eviction: the record, the command, and how a status reports them.
//!
//! [`Status`] and [`Reason`] cannot grow, so a fixed prefix of the status's message carries these facts in Rust, in the
//! log and in checkpoints. The protobuf API has fields for them. An executor cannot forge a preemption, because only
//! masters create statuses with [`Source::Master`].

use crate::canonical::{Canonical, Sink};
use crate::limits::MESSAGE_BYTES_MAX;
use crate::{ClusterTime, LaunchId, Reason, Role, Source, Status, TaskState};

/// The reason of a preempted task, as the API shows it.
pub const PREEMPTED: &str = "preempted";
/// The reason of an evicted task, as the API shows it.
pub const EVICTED: &str = "evicted";

const NOTICE_PREFIX: &str = "to be preempted for role ";
const PREEMPTED_PREFIX: &str = "preempted for role ";
/// Precedes what the message said before. Roles contain no white space.
const SEPARATOR: &str = " - ";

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
#[derive(Clone, Debug, PartialEq, Eq)]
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

impl Status {
    /// Whether the task is about to be preempted, or was preempted or evicted. [`Status::reason`] shows the last two as
    /// [`Reason::KilledByOperator`].
    pub fn reclaim(&self) -> Option<Reclaim> {
        let head = self.message.split(SEPARATOR).next()?;
        let from_master = self.source == Source::Master;
        if matches!(self.state, TaskState::Killing | TaskState::Killed)
            && self.reason == Reason::KilledByOperator
        {
            if head.strip_prefix(EVICTED).is_some_and(|rest| rest.starts_with(": ")) {
                return Some(Reclaim::Evicted);
            }
            let role = head.strip_prefix(PREEMPTED_PREFIX).filter(|_| from_master)?;
            return Some(Reclaim::Preempted { role: Role::new(role).ok()? });
        }
        let (role, rest) = head.strip_prefix(NOTICE_PREFIX).filter(|_| from_master)?.split_once(" in ")?;
        let seconds: u64 = rest.strip_suffix(" s")?.parse().ok()?;
        Some(Reclaim::Notice { role: Role::new(role).ok()?, kill_in_ms: seconds.saturating_mul(1_000) })
    }

    /// Whether the task was preempted or evicted. It has not failed, and can be launched again at once.
    pub fn is_reclaimed(&self) -> bool {
        matches!(self.reclaim(), Some(Reclaim::Preempted { .. } | Reclaim::Evicted))
    }

    /// The reason as the API shows it: `preempted`, `evicted`, or the name of [`Status::reason`].
    pub fn reason_word(&self) -> &'static str {
        match self.reclaim() {
            Some(Reclaim::Preempted { .. }) => PREEMPTED,
            Some(Reclaim::Evicted) => EVICTED,
            Some(Reclaim::Notice { .. }) | None => self.reason.name(),
        }
    }

    /// Marks a `KILLING` or `KILLED` status as an eviction.
    pub fn set_evicted(&mut self, why: &str) {
        self.reason = Reason::KilledByOperator;
        self.prepend(format!("{EVICTED}: {why}"));
    }

    /// Marks a `KILLING` or `KILLED` status as a preemption for `role`.
    pub fn set_preempted(&mut self, role: &Role) {
        (self.reason, self.source) = (Reason::KilledByOperator, Source::Master);
        self.prepend(format!("{PREEMPTED_PREFIX}{role}"));
    }

    /// Adds a preemption notice to the status of a live task.
    pub fn set_notice(&mut self, role: &Role, kill_in_ms: u64) {
        self.source = Source::Master;
        self.prepend(format!("{NOTICE_PREFIX}{role} in {} s", kill_in_ms / 1_000));
    }

    /// Removes a preemption notice.
    pub fn clear_notice(&mut self) {
        if matches!(self.reclaim(), Some(Reclaim::Notice { .. })) {
            self.message = self.message.split_once(SEPARATOR).map_or("", |(_, rest)| rest).to_owned();
        }
    }

    fn prepend(&mut self, mut head: String) {
        if !self.message.is_empty() {
            head.push_str(SEPARATOR);
            head.push_str(&self.message);
        }
        head.truncate(head.floor_char_boundary(MESSAGE_BYTES_MAX));
        self.message = head;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(state: TaskState, message: &str) -> Status {
        Status { message: message.into(), ..Status::new(state, Reason::None, Source::Agent) }
    }

    #[test]
    fn a_notice_is_read_back_and_removed_without_a_trace_in_the_message() {
        let role = Role::new("eng/in").unwrap();
        for message in ["", "pulling - layer 3"] {
            let mut noticed = status(TaskState::Running, message);
            noticed.set_notice(&role, 29_900);
            assert_eq!(noticed.reclaim(), Some(Reclaim::Notice { role: role.clone(), kill_in_ms: 29_000 }));
            assert_eq!((noticed.is_reclaimed(), noticed.reason_word()), (false, ""));
            noticed.clear_notice();
            assert_eq!((noticed.reclaim(), noticed.message.as_str()), (None, message));
        }
    }

    #[test]
    fn preemption_and_eviction_have_their_own_words_and_the_nearest_old_reason() {
        let role = Role::new("web").unwrap();
        let mut preempted = status(TaskState::Killed, &"ä".repeat(MESSAGE_BYTES_MAX / 2));
        preempted.set_preempted(&role);
        assert_eq!(preempted.reclaim(), Some(Reclaim::Preempted { role }));
        assert!(preempted.message.len() <= MESSAGE_BYTES_MAX);
        let mut evicted = status(TaskState::Killed, "");
        evicted.set_evicted("memory pressure");
        for (status, word) in [(preempted, "preempted"), (evicted, "evicted")] {
            assert_eq!((status.reason, status.reason_word()), (Reason::KilledByOperator, word));
        }
    }

    #[test]
    fn an_executor_cannot_forge_a_preemption() {
        assert_eq!(status(TaskState::Running, "to be preempted for role web in 3 s").reclaim(), None);
        let killed = status(TaskState::Killed, "preempted for role web");
        assert_eq!(Status { reason: Reason::KilledByOperator, ..killed }.reclaim(), None);
    }
}
