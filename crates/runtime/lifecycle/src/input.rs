//! What the node hears: from its caller, from makers, from supervisors and about them.

use std::collections::BTreeMap;

use proffer_types::{FrameworkId, LaunchId, Reason};

use crate::{CheckKind, InstanceId, Need, Needs, Outcome};

/// In this order: the caller's commands, answers of makers, news about supervisors, their messages, and the clock.
#[derive(Clone, Debug)]
pub enum Input {
    /// Once, before the first launch.
    Recover {
        known: Vec<Known>,
        found: Found,
    },
    /// One launch, or the members of a group in their order. Ignored if one of them is known.
    Launch {
        instance: InstanceId,
        /// The supervisor has never run, and is to be started for this framework.
        new_for: Option<FrameworkId>,
        members: Vec<Request>,
    },
    Kill {
        launch: LaunchId,
        grace_ms: u64,
    },
    Resize {
        launch: LaunchId,
        size: Size,
    },
    Forget(LaunchId),

    /// Answers every [`Effect::Make`](crate::Effect::Make), a cancelled one too. Parts may be left after a failure.
    Made {
        launch: LaunchId,
        need: Need,
        result: Result<(), Unfit>,
    },
    /// Answers the release of a cgroup at once. The kernel may hold it busy.
    CgroupReleased {
        launch: LaunchId,
        is_gone: bool,
    },
    /// More memory is in use than the new limit allows. `is_shrinking`: the kernel is taking back cache.
    NotResized {
        launch: LaunchId,
        size: Size,
        is_shrinking: bool,
    },

    /// A supervisor is to be started only to see whether that works.
    TrySupervisor {
        instance: InstanceId,
        framework: FrameworkId,
    },
    /// A supervisor is to get no more launches, and to end with its last.
    Retire(InstanceId),
    /// It was greeted, and owes its list.
    Connected(InstanceId),
    /// The connection has ended, or could not be made. What was not read from it never will be, once there is another.
    Disconnected(InstanceId),
    /// Answers [`Effect::Deliver`](crate::Effect::Deliver) at once, if the connection is full.
    NotDelivered {
        instance: InstanceId,
        launches: Vec<LaunchId>,
    },
    /// Whether orders wait for room on the connection.
    Congested {
        instance: InstanceId,
        is_full: bool,
    },
    /// Its process is gone, or did not start for the reason given.
    Dead {
        instance: InstanceId,
        complaint: Option<String>,
    },

    /// A supervisor has said something, whatever that is.
    Spoke(InstanceId),
    /// All that it knows. `is_outdated`: new supervisors run another program.
    Listed {
        instance: InstanceId,
        launches: BTreeMap<LaunchId, Listed>,
        is_outdated: bool,
    },
    Started {
        launch: LaunchId,
        unix_ms: u64,
    },
    Checked {
        launch: LaunchId,
        result: CheckResult,
    },
    Ended {
        instance: InstanceId,
        launch: LaunchId,
        outcome: Outcome,
    },
    /// A launch was not taken, and has left no trace in its supervisor.
    Refused {
        launch: LaunchId,
        reason: String,
    },

    Time,
}

/// A container to start. What it runs is the host's concern.
#[derive(Clone, Debug)]
pub struct Request {
    pub launch: LaunchId,
    pub needs: Needs,
    /// Its memory limit (0 for none).
    pub memory_bytes: u64,
}

/// Processor time and memory of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    pub cpus_milli: u64,
    pub memory_bytes: u64,
}

/// Why something was not made.
#[derive(Clone, Debug)]
pub struct Unfit {
    pub reason: Reason,
    pub message: String,
    /// The disk is full.
    pub no_room: bool,
}

/// What a supervisor says of one of its launches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listed {
    Starting,
    Running { unix_ms: u64, checks: Vec<CheckResult> },
    Ended(Outcome),
}

/// As in [`Event::Checked`](crate::Event::Checked).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResult {
    pub kind: CheckKind,
    pub ok: bool,
    pub consecutive_failures: u32,
    pub message: String,
    pub details: Vec<proffer_types::checks::CheckResult>,
}

/// What earlier lives of the agent have left on the node.
#[derive(Clone, Debug, Default)]
pub struct Found {
    pub supervisors: BTreeMap<InstanceId, FoundSupervisor>,
    /// What the makers hold.
    pub held: Vec<(LaunchId, Need)>,
}

/// A supervisor that has left files.
#[derive(Clone, Debug)]
pub enum FoundSupervisor {
    Living(FrameworkId),
    /// With the launches in its journal.
    Dead(Vec<LaunchId>),
}

/// A launch that the caller has on record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Known {
    pub launch: LaunchId,
    pub framework: FrameworkId,
    /// As written down before it was launched.
    pub instance: InstanceId,
    /// Its memory limit (bytes, 0 for none), to report with an end for want of memory.
    pub memory_bytes: u64,
    /// Its start is on the caller's record: whatever becomes of its supervisor, it cannot begin any more.
    pub started: bool,
    /// Its end is on the caller's record: it is not told again, and waits to be forgotten.
    pub ended: bool,
}
