//! Messages as their receivers see them, where the types of `proffer-types` do not fit: events, offers with their
//! hosts, outcomes of an Accept, pieces of output.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proffer_types::command::Refusal;
use proffer_types::event::{AgentReport, StreamEnd, Update};
use proffer_types::record::Status;
use proffer_types::{
    AgentId, AttributeValue, ClusterId, Epoch, ErrorReason, ExecutorId, FrameworkId, LaunchId, OfferId,
    Resources, Role, SessionId, TaskId,
};

/// The `what` of a Failure event that reports the end of an executor.
pub(crate) const EXECUTOR_ENDED: &str = "executor_ended";

/// An event as a framework receives it.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The subscription is open.
    Subscribed(Subscribed),
    /// Some of the framework's tasks.
    Snapshot(Vec<KnownTask>),
    /// The snapshot is complete.
    SnapshotEnd {
        /// The log index of the snapshot.
        index: u64,
    },
    /// New offers.
    Offers(Vec<HostOffer>),
    /// Offers that are no longer valid.
    Rescind(Vec<OfferId>),
    /// A task's new status.
    Update(Update),
    /// An agent is unreachable or was removed.
    Failure {
        agent: AgentId,
        /// Whether it was removed from the cluster.
        removed: bool,
    },
    /// An agent with tasks of the framework will be without tasks, or will not after all.
    AgentUnavailability { agent: AgentId, unavailability: Option<Unavailability> },
    /// An executor has ended.
    ExecutorEnded {
        /// The agent that it ran on.
        agent: AgentId,
        executor: ExecutorId,
        /// How it ended.
        status: Box<Status>,
    },
    /// Bytes from an executor.
    Message {
        /// The agent that it runs on.
        agent: AgentId,
        executor: ExecutorId,
        data: Bytes,
    },
    /// The stream ends.
    Error {
        /// The parsed `code`; `None` if it comes from a later version.
        end: Option<StreamEnd>,
        /// The reason as a word, such as `RESYNC`.
        code: String,
        /// An explanation for people.
        message: String,
    },
    /// Sent when there was no other event for a while.
    Heartbeat {
        /// The newest log index that the leader has applied.
        index: u64,
    },
    /// An event of a later version.
    Other,
}

/// The first event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribed {
    pub framework: FrameworkId,
    pub session: SessionId,
    /// Time between heartbeats (milliseconds).
    pub heartbeat_ms: u64,
    pub cluster: ClusterId,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The highest sequence number that the session is known to have used; 0 for none.
    pub last_seq: u64,
}

/// A task of a framework's snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownTask {
    /// Identifies this launch; never used again.
    pub launch: LaunchId,
    /// The id that the framework chose.
    pub task_id: TaskId,
    /// The agent that runs it.
    pub agent: AgentId,
    /// The role whose resources it uses.
    pub role: Role,
    /// The resources allocated to it.
    pub resources: Resources,
    /// Its newest status.
    pub status: Status,
    /// Whether a status is not acknowledged yet and follows as an Update.
    pub unacknowledged: bool,
}

/// How an agent shall be drained.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DrainOptions {
    /// How long its tasks have (milliseconds).
    pub deadline_ms: u64,
    /// The longest time between SIGTERM and SIGKILL (milliseconds).
    pub grace_max_ms: Option<u64>,
    /// Whether the node will not return after that.
    pub remove: bool,
    /// A planned time instead of now: its beginning, in milliseconds since 1970, and its length in milliseconds.
    pub window: Option<(u64, u64)>,
}

/// A planned time without tasks on an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unavailability {
    /// How long until it begins, from when the message was sent.
    pub begins_in: Duration,
    /// Its length, if that is known.
    pub length: Option<Duration>,
}

/// An offer with the properties of its agent that matter for placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostOffer {
    /// The entry of the queue that it is for, or 0.
    pub tag: u64,
    pub id: OfferId,
    /// The agent that has the resources.
    pub agent: AgentId,
    /// The role in which they are offered.
    pub role: Role,
    /// The offered resources.
    pub resources: Resources,
    /// The agent's host name.
    pub hostname: String,
    /// The agent's advertised address, if it has one.
    pub address: Option<std::net::IpAddr>,
    /// The agent's attributes.
    pub attributes: BTreeMap<String, AttributeValue>,
    /// When the agent will be without tasks, if that is planned.
    pub unavailability: Option<Unavailability>,
}

/// The outcome of an Accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// The log index at which it took effect.
    pub index: u64,
    /// The outcomes by part, operation and task, in the order of the request.
    pub parts: Vec<Vec<Vec<Result<LaunchId, TaskRefused>>>>,
}

/// Why a task of an Accept was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct TaskRefused {
    /// The reason as a word, such as `TASK_ID_IN_USE`.
    pub code: String,
    /// An explanation for people.
    pub message: String,
}

/// The reason of a refusal as the protocol spells it.
pub fn refusal_code(refusal: Refusal) -> &'static str {
    let reason = match refusal {
        Refusal::InvalidTaskId => ErrorReason::InvalidTaskId,
        Refusal::TaskIdInUse => ErrorReason::TaskIdInUse,
        Refusal::InvalidSpec => ErrorReason::InvalidSpec,
        Refusal::NotOffered => ErrorReason::NotOffered,
        Refusal::AgentUnavailable => ErrorReason::AgentUnavailable,
        Refusal::LimitReached => ErrorReason::LimitReached,
        Refusal::FeatureUnknown => ErrorReason::FeatureUnknown,
        Refusal::Atomic => ErrorReason::Atomic,
        Refusal::Group => ErrorReason::Group,
        Refusal::ExecutorDiffers => ErrorReason::ExecutorDiffers,
        Refusal::Denied => ErrorReason::Denied,
        Refusal::InvalidOperation => ErrorReason::InvalidOperation,
        Refusal::VolumeExists => ErrorReason::VolumeExists,
        Refusal::VolumeUnclaimed => ErrorReason::VolumeUnclaimed,
        Refusal::UnknownVolume => ErrorReason::UnknownVolume,
        Refusal::InUse => ErrorReason::InUse,
        Refusal::VolumeUnavailable => ErrorReason::VolumeUnavailable,
        Refusal::OtherRole => ErrorReason::OtherRole,
        Refusal::NoRoom => ErrorReason::NoRoom,
        Refusal::Recovering => ErrorReason::Recovering,
        Refusal::TooManyClaims => ErrorReason::TooManyClaims,
        Refusal::NotReserved => ErrorReason::NotReserved,
        Refusal::UnknownNetwork => ErrorReason::UnknownNetwork,
        Refusal::NetworkFull => ErrorReason::NetworkFull,
        Refusal::NetworkUnavailable => ErrorReason::NetworkUnavailable,
        Refusal::NetworkExists => ErrorReason::NetworkExists,
    };
    reason.name()
}

/// A message of an agent's session.
#[derive(Clone, Debug, PartialEq)]
pub struct AgentMessage {
    /// The agent; `None` if it has no id yet.
    pub agent: Option<AgentId>,
    /// The epoch of the leader that it follows; `None` in its hello.
    pub epoch: Option<Epoch>,
    /// What it reports.
    pub reports: Vec<AgentReport>,
}

/// A stream of a task's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LogStream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl LogStream {
    /// The name as users write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// The part of an output to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRange {
    /// Standard output or standard error.
    pub stream: LogStream,
    /// The first byte to read. Negative: that many bytes before the current end.
    pub offset: i64,
    /// The largest number of bytes to read; 0 for no limit.
    pub limit: u64,
    /// Whether to wait for more output until the task has ended.
    pub follow: bool,
    /// Skips output that was written more than so many milliseconds ago; 0 for none.
    pub max_age_ms: u64,
    /// Whether to return when the output was written.
    pub times: bool,
    /// A time since 1970 that overrides `max_age_ms`; 0 for none.
    pub since_ms: u64,
}

/// The reason given when a task's output is not kept any more.
pub const OUTPUT_GONE: &str = ErrorReason::OutputGone.name();

/// A piece of output from an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogChunk {
    /// The position of `data`, in bytes from the start of the output.
    pub offset: u64,
    pub data: Bytes,
    /// Whether this is the last piece.
    pub end: bool,
    /// Requested bytes before `offset` that are no longer kept.
    pub lost: u64,
    /// Why the output cannot be read, if it cannot.
    pub error: Option<String>,
    /// Whether it cannot be read because it is not kept any more.
    pub gone: bool,
}

/// A program to run in a task's container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecCommand {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// Environment variables, added to those of the task.
    pub env: BTreeMap<String, String>,
    /// The working directory; empty for the task's.
    pub working_directory: String,
    /// The size of its terminal; `None` to run it with pipes and without a terminal.
    pub terminal: Option<WindowSize>,
    /// `USER` or `USER:GROUP` to run as; empty for the task's user.
    pub user: String,
}

/// A terminal's size in characters; 0 for the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowSize {
    /// Lines.
    pub rows: u16,
    /// Characters in a line.
    pub cols: u16,
}
