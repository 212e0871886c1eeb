//! Tasks as the SDK presents them: specifications, states, statuses and records.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::container::{Burst, Check, Container, ExecutorSpec, HealthCheck};
use crate::discovery::Discovery;
use crate::event::{Group, LaunchKind};
use crate::preemption::Preemption;
use crate::{AgentId, ClusterTime, FrameworkId, LaunchId, Resources, Role, SpecDigest, TaskId};

/// What to run, and with which resources. Many tasks can share a spec. It is identified by its digest.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TaskSpec {
    /// The program and its arguments; the program is looked up in `PATH` if it has no `/`.
    pub argv: Vec<String>,
    /// Variables in addition to those that every task gets.
    pub env: BTreeMap<String, String>,
    /// The Unix user. If it is empty, the framework's user; if that is empty too, `nobody`.
    pub user: String,
    /// The resources of one task.
    pub resources: Resources,
    /// Time between SIGTERM and SIGKILL (milliseconds).
    pub kill_grace_ms: u64,
    /// The most processes and threads; 0 for the default.
    pub pids_max: u64,
    /// Features an agent must know to run this (see [`crate::AgentInfo::features`]), sorted.
    pub needs: Vec<String>,
    /// Free text, for display and search.
    pub labels: BTreeMap<String, String>,
    /// Its DNS names and the names of its ports.
    pub discovery: Discovery,
    /// Settings of the container.
    pub container: Container,
    /// Resources that it may use beyond its own while they are idle.
    pub burst: Burst,
    /// A check that ends the task when it fails.
    pub health: Option<HealthCheck>,
    /// A check that tells whether the task is ready to serve.
    pub readiness: Option<Check>,
    /// The longest time that it may run (milliseconds); 0 for no limit.
    pub max_completion_ms: u64,
    /// The executor that runs the task. `argv` is then empty.
    pub executor: Option<ExecutorSpec>,
    /// Data for its executor.
    pub data: Vec<u8>,
    /// More checks that end the task when they fail, besides `health`. It is healthy if all succeed.
    pub more_health: Vec<HealthCheck>,
    /// Checks whose results are only reported, in [`Status::checks`].
    pub report_checks: Vec<Check>,
}

/// One task of a launch: its id, and what differs from the spec.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TaskLaunch {
    /// Unique among the framework's retained tasks.
    pub task_id: TaskId,
    /// For display; empty for the task id.
    pub name: String,
    /// Variables in addition to the spec's.
    pub env: BTreeMap<String, String>,
    /// Its position in an array, from 1, and the array's size.
    pub array: Option<(u32, u32)>,
}

named_enum!(
    /// A task's state.
    ///
    /// ```text
    /// STAGING ─► STARTING ─► RUNNING ─► KILLING ─┬─► FINISHED FAILED KILLED          (from the agent)
    ///    │          │           │          │     └─► DROPPED ERROR GONE_BY_OPERATOR  (from the master too)
    ///    └──────────┴───────────┴──────────┴──◄──► UNREACHABLE (its agent is out of contact)
    /// ```
    /// Any state before the terminal ones may be skipped; a terminal state is final.
    TaskState {
        /// Accepted, but not started yet.
        Staging = 1 "STAGING",
        /// The agent is setting it up.
        Starting = 2 "STARTING",
        /// Its program runs.
        Running = 3 "RUNNING",
        /// It has a kill order and has not ended yet.
        Killing = 4 "KILLING",
        /// Its agent is out of contact; it may still run.
        Unreachable = 5 "UNREACHABLE",
        /// Ended by itself with exit code 0.
        Finished = 6 "FINISHED",
        /// Ended in another way without a kill, or could not be started.
        Failed = 7 "FAILED",
        /// Ended by a kill order.
        Killed = 8 "KILLED",
        /// Its spec is invalid.
        Error = 9 "ERROR",
        /// Never started, for a temporary reason. It is safe to launch it again.
        Dropped = 10 "DROPPED",
        /// Its agent was removed. If that agent returns, it ends the task first.
        GoneByOperator = 11 "GONE_BY_OPERATOR",
    }
);

impl TaskState {
    /// Whether the state is final.
    pub fn is_terminal(self) -> bool {
        match self {
            Self::Staging | Self::Starting | Self::Running | Self::Killing | Self::Unreachable => false,
            Self::Finished
            | Self::Failed
            | Self::Killed
            | Self::Error
            | Self::Dropped
            | Self::GoneByOperator => true,
        }
    }

    /// Whether a status with state `next` may follow one with state `self`. A state may be repeated, with new facts.
    pub fn may_become(self, next: Self) -> bool {
        match self {
            _ if self.is_terminal() => false,
            Self::Unreachable => true,
            Self::Killing => matches!(next, Self::Killing | Self::Unreachable) || next.is_terminal(),
            Self::Running => {
                matches!(next, Self::Running | Self::Killing | Self::Unreachable) || next.is_terminal()
            }
            Self::Starting => next != Self::Staging,
            _ => true,
        }
    }
}

named_enum!(
    /// The origin of a status.
    Source {
        /// The master.
        Master = 1 "MASTER",
        /// The agent.
        Agent = 2 "AGENT",
        /// The task itself, by how it ended.
        Task = 3 "TASK",
    }
);

named_enum!(
    /// Why a task is in its state.
    Reason {
        /// The state says everything.
        None = 0 "",
        /// The program exited with a code other than 0.
        ExitCode = 1 "exit_code",
        /// The program was ended by a signal that proffer did not send.
        Signal = 2 "signal",
        /// The kernel killed it because it had reached its memory limit.
        OutOfMemory = 3 "oom",
        /// The container could not be set up.
        LaunchFailed = 4 "launch_failed",
        /// The program could not be executed.
        ExecFailed = 5 "exec_failed",
        /// Its supervisor was lost while it started the task.
        LaunchInterrupted = 6 "launch_interrupted",
        /// The agent has lost the launch.
        LaunchLost = 7 "launch_lost",
        /// Its supervisor was lost, which ended the task.
        SupervisorLost = 8 "supervisor_lost",
        /// The host restarted.
        HostRebooted = 9 "host_rebooted",
        /// The agent was out of contact when the launch would have been sent.
        AgentUnreachable = 10 "agent_unreachable",
        /// The agent missed its ping budget.
        AgentLost = 11 "agent_lost",
        /// The agent was unreachable for so long that it was removed.
        AgentExpired = 12 "agent_expired",
        /// The agent is back in contact.
        AgentReturned = 13 "agent_returned",
        /// Its framework killed it.
        KillRequested = 14 "kill_requested",
        /// An operator killed it, or it was preempted or evicted: see [`Status::reclaim`].
        KilledByOperator = 15 "killed_by_operator",
        /// It was killed before it had started.
        KilledDuringLaunch = 16 "killed_during_launch",
        /// Its framework was removed.
        FrameworkRemoved = 17 "framework_removed",
        /// The agent cannot run such a task.
        Unsupported = 18 "unsupported",
        /// The status answers a Reconcile.
        Reconciliation = 19 "reconciliation",
        /// Its user does not exist on the agent, or is not allowed there.
        UserRefused = 20 "user_refused",
        /// It reached its longest time to run.
        MaxCompletion = 21 "max_completion_time",
        /// Its health check failed too often.
        Unhealthy = 22 "unhealthy",
        /// A check's result changed.
        CheckChanged = 23 "check_changed",
        /// Another task of its group failed or was killed.
        GroupEnded = 24 "group_ended",
        /// Another task of its group could not be started.
        GroupNotStarted = 25 "group_not_started",
        /// Its executor ended.
        ExecutorEnded = 26 "executor_ended",
        /// Its executor did not register in time.
        ExecutorUnregistered = 27 "executor_registration_timeout",
        /// Its executor broke the protocol and was killed.
        ExecutorMisbehaved = 28 "executor_misbehaved",
        /// The agent cannot provide a container with its settings.
        ContainerRefused = 29 "container_refused",
        /// Its agent was drained, and the task had not ended or moved before the deadline.
        AgentDraining = 30 "agent_draining",
        /// An operator said that its agent's node is gone for good.
        AgentGone = 31 "agent_gone",
        /// Its image could not be had, or does not say what to run.
        ImageFailed = 32 "image_failed",
        /// A file that was to be downloaded could not be had.
        DownloadFailed = 33 "download_failed",
    }
);

/// The status of a task. Statuses of a launch are ordered by (`master_seq`, `task_seq`).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Status {
    /// Grows with each status that the master creates.
    pub master_seq: u32,
    /// Grows with each status that the agent creates; 0 before the first.
    pub task_seq: u32,
    pub state: TaskState,
    pub reason: Reason,
    pub source: Source,
    /// A message for people, of at most [`crate::limits::MESSAGE_BYTES_MAX`] bytes.
    pub message: String,
    /// The program's exit code, if it exited.
    pub exit_code: Option<i32>,
    /// The signal that ended the program, if one did.
    pub signal: Option<i32>,
    /// Peak memory, if known (bytes).
    pub memory_peak_bytes: Option<u64>,
    /// The isolation in force, once started.
    pub isolation: Option<String>,
    /// Wall time where it was created, for display (milliseconds since 1970).
    pub wall_ms: u64,
    /// The result of its health check, if there is one.
    pub healthy: Option<bool>,
    /// The result of its readiness check, if there is one.
    pub ready: Option<bool>,
    /// Bytes of output that were discarded, because the disk was full or the task wrote too fast. Set when it ends.
    pub output_dropped_bytes: Option<u64>,
    /// Data from its executor, at most [`crate::limits::STATUS_DATA_BYTES_MAX`]. Without an executor it encodes
    /// [`Status::checks`].
    pub data: Vec<u8>,
    /// The SHA-256 of its image's manifest, once it is known.
    pub image: Option<[u8; 32]>,
}

/// An order to kill a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KillOrder {
    /// Time between SIGTERM and SIGKILL (milliseconds).
    pub grace_ms: u64,
    /// Number in the agent's sequence of orders.
    pub agent_seq: u64,
    /// The reason in the final status.
    pub reason: Reason,
}

/// A task's record: kept until it is terminal and its framework has acknowledged that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// Unique for ever.
    pub launch_id: LaunchId,
    /// Its name.
    pub task_id: TaskId,
    /// For display; empty for the task id.
    pub name: String,
    pub framework: FrameworkId,
    pub agent: AgentId,
    /// The role that is charged for its resources.
    pub role: Role,
    pub spec: Arc<TaskSpec>,
    pub digest: SpecDigest,
    /// Added to the spec's environment.
    pub env: BTreeMap<String, String>,
    /// Its place in an array, from 1, and the array's size.
    pub array: Option<(u32, u32)>,
    /// Its resources: the spec's amounts, with the ports that it was given, and its exclusive volumes.
    pub resources: Resources,
    /// Number of its launch in the agent's sequence of orders.
    pub agent_seq: u64,
    pub kill: Option<KillOrder>,
    /// The newest status.
    pub status: Status,
    /// See [`Task::agent_status`].
    pub agent_status: AgentStatus,
    /// Statuses the framework has not acknowledged, in order; the last one is the newest.
    pub pending: Vec<Status>,
    /// When it was accepted.
    pub created_at: ClusterTime,
    /// Wall time of the acceptance, for display (milliseconds since 1970).
    pub created_wall_ms: u64,
    /// Wall time of the first RUNNING, for display.
    pub started_wall_ms: Option<u64>,
    /// Wall time of the end, for display.
    pub finished_wall_ms: Option<u64>,
    /// Its task group.
    pub group: Option<Group>,
    /// Whether this is a task or an executor. An executor has a record like a task, with its executor id as `task_id`.
    /// Its framework gets no statuses of it, so none are pending.
    pub kind: LaunchKind,
    /// Set while it has a preemption notice, and after it was killed for one. Boxed, because few tasks have one.
    pub preemption: Option<Box<Preemption>>,
}

crate::record::status_accessors!();

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_has_time_to_end_unless_it_wants_none() {
        assert_eq!(TaskSpec::default().kill_grace_ms, 5_000);
    }

    #[test]
    fn terminal_states_are_final() {
        for &from in TaskState::ALL {
            for &to in TaskState::ALL {
                assert!(!(from.is_terminal() && from.may_become(to)), "{from} -> {to}");
            }
        }
        assert!(!TaskState::Running.may_become(TaskState::Starting));
        assert!(TaskState::Unreachable.may_become(TaskState::Running));
    }

    #[test]
    fn numbers_and_names_are_unique() {
        let numbers: std::collections::BTreeSet<_> = Reason::ALL.iter().map(|r| r.number()).collect();
        let names: std::collections::BTreeSet<_> = Reason::ALL.iter().map(|r| r.name()).collect();
        assert_eq!((numbers.len(), names.len()), (Reason::ALL.len(), Reason::ALL.len()));
        for &state in TaskState::ALL {
            assert_eq!(TaskState::from_number(state.number().into()), Some(state));
        }
    }
}
