//! Everything that a run observed. The checker needs nothing else.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::{Reason, TaskState};

use super::schedule::Kind;

/// The value of a key that does not exist. All other values are written once.
pub(super) const ABSENT: u64 = 0;

/// The result of a call that changes something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome<T> {
    Done(T),
    /// The key did not have the expected value.
    Conflict,
    /// The leader stated that the call had no effect.
    Refused,
    /// There was no response. The call may take effect at any later time, or never.
    Unknown,
}

/// A task as a read returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Record {
    pub(super) launch: u64,
    pub(super) terminal: bool,
}

/// A call with its result. Reads that failed are not recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Read(u64),
    /// Deletes the key if `value` is [`ABSENT`].
    Write {
        value: u64,
        expect: Option<u64>,
        outcome: Outcome<()>,
    },
    /// The outcome has the launch id.
    Launch(Outcome<u64>),
    GetTask(Option<Record>),
}

/// An operation on one key or task. Times are microseconds from the start of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Call {
    /// The key or the task id.
    pub(super) object: String,
    pub(super) operation: Operation,
    pub(super) start_us: u64,
    /// `None` while the outcome is unknown.
    pub(super) end_us: Option<u64>,
}

/// A status update that the batch framework received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Update {
    pub(super) task: String,
    pub(super) position: (u32, u32),
    pub(super) state: TaskState,
    pub(super) reason: Reason,
}

/// The observations of a run.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) calls: Vec<Call>,
    pub(super) updates: Vec<Update>,
    /// The file to which all tasks append lines `EVENT TASK_ID`. See [`event`].
    pub(super) journal: String,
    /// The rows whose insertion the database acknowledged.
    pub(super) rows_acknowledged: BTreeSet<u64>,
    /// The rows in the database at the end. `None` if the cluster did not converge.
    pub(super) rows_stored: Option<BTreeSet<u64>>,
    /// How often each fault was injected.
    pub(super) faults: BTreeMap<Kind, u64>,
    /// The kinds that must have had an effect by the end.
    pub(super) kinds: Vec<Kind>,
}

/// The events in [`History::journal`].
pub(super) mod event {
    /// The first thing that a task does.
    pub(in crate::chaos) const START: &str = "start";
    /// It got the lock on its exclusive volume, and keeps it until it exits.
    pub(in crate::chaos) const LOCKED: &str = "locked";
    /// Another task had that lock.
    pub(in crate::chaos) const CONTENDED: &str = "contended";
    /// The last thing that a batch task does.
    pub(in crate::chaos) const END: &str = "end";
    /// Written by the framework when it receives the task's terminal status.
    pub(in crate::chaos) const REPORTED: &str = "reported";
}
