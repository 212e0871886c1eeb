//! The result of each check of a task.

#[cfg(doc)]
use crate::Status;

/// The longest [`CheckResult::last_failure`], in bytes. The results of all checks must fit into a status's data.
pub const CAUSE_BYTES_MAX: usize = 120;

named_enum!(
    /// What a check is for.
    #[derive(Default)]
    CheckKind {
        /// It decides [`Status::healthy`], and may kill the task.
        #[default]
        Health = 1 "health",
        /// It decides [`Status::ready`].
        Readiness = 2 "readiness",
        /// Its result is only reported.
        Report = 3 "report",
    }
);

/// The state of one check when a status was created. Times are wall times in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CheckResult {
    pub kind: CheckKind,
    /// Its position among the task's checks of this kind.
    pub index: u32,
    /// Whether the newest probe succeeded.
    pub passing: bool,
    /// Failures since the last success. Those within a health check's grace period do not count.
    pub consecutive_failures: u32,
    /// The HTTP status or exit code of the newest probe, if it had one.
    pub code: Option<u32>,
    /// The cause of the newest failure, which is kept after a recovery; empty if there was none.
    pub last_failure: String,
    pub first_success_ms: Option<u64>,
    pub last_success_ms: Option<u64>,
    pub last_failure_ms: Option<u64>,
}
