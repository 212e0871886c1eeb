//! The records of `/proffer/v1/jobs`, which the CLI and the dashboard read. Times are RFC 3339 in UTC, to the second.

use std::collections::BTreeMap;

use proffer_marathon::status::{Setup, Shortfall};
use serde::{Deserialize, Serialize};

/// A row of the list of jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    pub id: String,
    pub role: String,
    pub description: String,
    pub kind: Kind,
    /// The indexes of an array, or the members of a gang; otherwise 1.
    pub size: u32,
    pub schedules: Vec<Schedule>,
    /// The jobs whose success starts it.
    pub dependencies: Vec<String>,
    /// Whether neither a schedule nor a dependency starts it, although it has one.
    pub paused: bool,
    /// Whether a scheduled time has passed without a success since.
    pub overdue: bool,
    pub next_run_at: Option<String>,
    pub active_runs: u32,
    /// The newest run, without its attempts.
    pub last_run: Option<Run>,
    pub success_count: u64,
    pub failure_count: u64,
    pub last_success_at: Option<String>,
    pub last_failure_at: Option<String>,
    /// The set of `proffer apply` that it belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<String>,
    /// Why its oldest active run would not fit even on an empty cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub misfit: Option<String>,
    /// Why a run waits without a deadline for an unreachable agent, and what ends the wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
}

/// What a run consists of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    #[default]
    Single,
    /// Independent tasks, with indexes from 1.
    Array,
    /// Tasks that start and fail together, with ranks from 0.
    Gang,
}

/// A job with its details.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobDetail {
    #[serde(flatten)]
    pub job: Job,
    #[serde(flatten)]
    pub setup: Setup,
    /// The next three scheduled times.
    pub next_runs: Vec<String>,
    pub labels: BTreeMap<String, String>,
    /// Metronome's JSON, with the schedules. Viewers get neither `env` nor the text of files.
    pub definition: serde_json::Value,
    /// The id of the framework that its tasks belong to.
    pub framework: String,
}

/// The response to a new or changed definition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Saved {
    #[serde(flatten)]
    pub job: JobDetail,
    pub created: bool,
    /// Ignored keys, doubtful schedules, and tasks that fit on no agent.
    pub warnings: Vec<String>,
}

/// A schedule, with its next times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Schedule {
    pub id: String,
    pub cron: String,
    pub timezone: String,
    pub enabled: bool,
    /// `ALLOW` or `FORBID`.
    pub concurrency_policy: String,
    /// The next three times in the schedule's zone, as in `2027-03-14T03:00:00-04:00`.
    pub next_runs: Vec<String>,
}

/// The runs of a job, and the scheduled times without one. Newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Runs {
    /// Without their attempts, except for `last_failure`.
    pub runs: Vec<Run>,
    pub omitted: Vec<Omitted>,
}

/// The status of a run, as in Metronome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Status {
    /// No task has been launched.
    #[default]
    Initial,
    /// No task has started.
    Starting,
    Active,
    Success,
    Failed,
}

/// One execution of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    pub id: String,
    pub job: String,
    pub status: Status,
    /// Whether its tasks are being killed. It fails when they have ended.
    pub stopping: bool,
    /// The account that keeps it from starting tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_by: Option<String>,
    /// Why it failed or is stopping. It names the failed indexes.
    pub message: Option<String>,
    /// `schedule ID`, `dependencies`, or the account that started it.
    pub started_by: String,
    pub scheduled_at: Option<String>,
    pub created_at: String,
    /// When its first task started.
    pub started_at: Option<String>,
    pub completed_at: Option<String>,
    /// From its creation to its end, or to now.
    pub duration_ms: u64,
    pub kind: Kind,
    pub size: u32,
    /// Tasks that are launched and have not ended.
    pub running: u32,
    /// Those of them whose agent is unreachable.
    pub unreachable: u32,
    pub succeeded: u32,
    pub failed: u32,
    /// The indexes or ranks that failed, as in `4,7-9`.
    pub failed_indexes: String,
    /// The newest attempt that failed. Of a gang, the member that failed first.
    pub last_failure: Option<Attempt>,
    /// By index, then by number. A large run keeps the newest 300 each of those that run, succeeded and failed.
    pub attempts: Vec<Attempt>,
    /// The id of the framework that its tasks belong to.
    pub framework: String,
}

/// One task of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    /// The task's id.
    pub task: String,
    /// The index in an array, or the rank in a gang; otherwise 1.
    pub index: u32,
    /// From 1.
    pub attempt: u32,
    /// The task's state, such as `RUNNING`.
    pub state: String,
    /// The agent's id.
    pub agent: String,
    pub host: String,
    /// Its own address in a named network, until it ends.
    pub network_address: Option<String>,
    /// 0 if the launch was refused.
    pub launch: u64,
    pub exit_code: Option<i32>,
    /// As in a task's status, such as `oom` or `preempted`.
    pub reason: String,
    pub message: String,
    pub started_at: Option<String>,
    pub completed_at: Option<String>,
}

/// Consecutive scheduled times that had no run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Omitted {
    pub schedule: String,
    /// `MISSED` after an outage, otherwise `SKIPPED`.
    pub status: String,
    /// The newest of the times.
    pub scheduled_at: String,
    /// At most 1,000 are counted.
    pub count: u32,
    pub message: String,
}

/// What a job is waiting for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Explanation {
    pub job: String,
    /// What starts its next run, as sentences.
    pub message: String,
    /// One for each active run, the oldest first.
    pub runs: Vec<Waiting>,
}

/// What a run is waiting for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Waiting {
    pub run: String,
    /// `running`, `starting`, `stopping`, `unreachable`, `held`, `earlier_run`, `backoff`, `quota`, `guarantee`, `no_room` or `offers`.
    pub cause: String,
    pub message: String,
    /// What each agent lacks, the closest first.
    pub agents: Vec<Shortfall>,
    /// How many further agents are not listed.
    pub more_agents: u32,
    /// The smallest change that helps.
    pub would_help: Option<String>,
}

/// A run that waits for room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Queued {
    pub job: String,
    pub run: String,
    pub role: String,
    /// Within its role, from 1.
    pub position: u32,
    /// The job's, plus what the run has gained by waiting.
    pub priority: i64,
    /// The tasks that could start now.
    pub waiting: u32,
    pub created_at: String,
    /// Such as `GPUs` or `quota`. Empty if there is room, which is held for others or about to be offered.
    pub missing: Vec<String>,
    /// When time limits will have made room for its next task, if they say so. An estimate.
    pub expected_start_at: Option<String>,
}

/// How a run is started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Start {
    pub env: BTreeMap<String, String>,
    /// Leaves out the indexes that succeeded in the newest run, and takes that run's variables.
    pub failed: bool,
    /// Starts no task until the run is released.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hold: bool,
}

/// Where the output of an ended attempt is. The masters ask for it once they have forgotten the task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Output {
    pub role: String,
    pub agent: u64,
    pub launch: u64,
    /// Of standard output and standard error.
    pub last_lines: Option<[String; 2]>,
}
