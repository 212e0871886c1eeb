//! Limits on jobs. Input past a limit is refused.

/// Jobs of one team.
pub const JOBS: usize = 10_000;
/// Active runs of one team.
pub const TEAM_RUNS: usize = 10_000;
/// Active runs of one job.
pub const JOB_RUNS: usize = 1_000;
/// Schedules of a job.
pub const SCHEDULES: usize = 16;
/// Indexes of an array.
pub const ARRAY: u32 = 100_000;
/// Indexes of one run that are launched or wait for a retry.
pub const OPEN_INDEXES: u32 = 10_000;
/// Members of a gang.
pub const GANG: u32 = 256;
/// Stored runs of a job that succeeded, and again of those that failed.
pub const HISTORY: usize = 100;
/// Stored attempts of a run that succeeded, and again of those that failed. More than a gang has members.
pub const ATTEMPTS: usize = 300;
/// Stored records of scheduled times without a run, per job.
pub const OMISSIONS: usize = 50;
/// Missed times that are counted after one outage.
pub const MISSED: usize = 1_000;
/// Further launches of a task that was dropped before it started.
pub const DROPS: u32 = 10;
/// The variables that are given to one run.
pub const RUN_VARIABLES: usize = 100;
/// Their total size.
pub const RUN_ENV_BYTES: usize = 16 << 10;
/// The failed attempts of a run whose last lines are stored.
pub const LAST_LINES: usize = 3;
/// What is stored of each stream.
pub const LAST_LINES_BYTES: usize = 2 << 10;
/// Reboots and lost machines that an index or a gang survives without using a retry.
pub(crate) const LOSSES: u32 = 10;
