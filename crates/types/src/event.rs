//! Messages of the leader to frameworks and agents, independent of the protocol.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::command::{Answer, Held, Refusal, Rejection};
use crate::record::{self, Status};
use crate::volume::{VolumeRecord, VolumeReport};
use crate::{
    AgentId, AgentInfo, BootId, ClusterId, Denied, Epoch, ErrorReason, ExecutorId, FrameworkId, LaunchId,
    Offer, OfferId, Reason, RequestId, Resources, Role, SessionId, TaskId, TaskState, Unavailability,
};

/// To a framework, on its event stream.
#[derive(Clone, Debug, PartialEq)]
pub enum FrameworkEvent {
    /// The subscription is open; the framework's tasks follow as a snapshot, which whoever serves the stream reads
    /// from the registry as it is now.
    Subscribed {
        framework: FrameworkId,
        session: SessionId,
        /// The highest sequence number that the session is known to have used; 0 for none.
        last_seq: u64,
    },
    /// New offers.
    Offers(Vec<Offer>),
    /// Rescinded offers.
    Rescind(Vec<OfferId>),
    /// A task's status.
    Update(Update),
    /// The framework asked for the newest status of all its tasks, which whoever serves the stream reads from the
    /// registry as it is now.
    Tasks { framework: FrameworkId },
    /// An agent with tasks of the framework is out of contact, or gone for good.
    Failure {
        agent: AgentId,
        /// Gone for good.
        removed: bool,
    },
    /// An agent with tasks of the framework will be without tasks, or will not after all.
    Unavailability { agent: AgentId, unavailability: Option<Unavailability> },
    /// An executor of the framework has ended.
    ExecutorEnded {
        /// Where it was.
        agent: AgentId,
        executor: ExecutorId,
        status: Box<Status>,
    },
    /// Bytes from an executor; may be lost.
    Message {
        agent: AgentId,
        executor: ExecutorId,
        /// The bytes.
        data: Vec<u8>,
    },
    /// The subscription ends.
    Error(StreamEnd),
    /// A heartbeat.
    Heartbeat,
}

/// A task's status on its way to the framework.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// The launch; `None` in the answer to a reconciliation of an unknown task.
    pub launch: Option<LaunchId>,
    /// The task.
    pub task_id: TaskId,
    /// Where it runs.
    pub agent: AgentId,
    /// The status; `None`: no such task.
    pub status: Option<Status>,
    /// Whether it must be acknowledged.
    pub acknowledge: bool,
}

/// Why a stream ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StreamEnd {
    /// A later session of the framework exists. Final.
    SessionFenced,
    /// The same session was resumed on another connection.
    Replaced,
    /// The framework is completed. Final.
    FrameworkCompleted,
    /// This master does not lead (any more).
    NotLeader,
    /// The reader was too slow, or the state was replaced: subscribe again.
    Resync,
    /// Nothing was heard of the agent for its ping budget.
    Silent,
}

impl StreamEnd {
    /// The word in the protocol.
    pub fn code(self) -> &'static str {
        match self {
            Self::SessionFenced => ErrorReason::SessionFenced.name(),
            Self::Replaced => ErrorReason::Replaced.name(),
            Self::FrameworkCompleted => ErrorReason::FrameworkCompleted.name(),
            Self::NotLeader => ErrorReason::NotLeader.name(),
            Self::Resync => ErrorReason::Resync.name(),
            Self::Silent => ErrorReason::Silent.name(),
        }
    }
}

/// To an agent, on its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentOrder {
    /// The session is open, or the agent has an id now.
    Welcome {
        /// The agent's id.
        agent: AgentId,
        cluster: ClusterId,
        /// Time between pings (milliseconds).
        ping_ms: u64,
        /// Spread the next session's opening over this (milliseconds).
        reattach_spread_ms: u64,
        /// The last launch or kill that counts as seen.
        last_seq: u64,
    },
    /// List everything held.
    SendListing,
    /// Start a task, or an executor.
    Launch(Box<record::LaunchOrder>),
    /// Start these tasks of one [`Group`], all or none, if they are all there are in it: otherwise none of those that
    /// have not started may. They come in one message.
    LaunchGroup(Vec<record::LaunchOrder>),
    /// End a task.
    Kill {
        /// The order's number.
        agent_seq: u64,
        launch: LaunchId,
        /// Time between SIGTERM and SIGKILL (milliseconds).
        grace_ms: u64,
        /// What the final status gives as the reason.
        reason: Reason,
    },
    /// Statuses up to here are committed.
    Confirm {
        launch: LaunchId,
        /// Up to which.
        task_seq: u32,
    },
    /// End a launch if it runs, and forget it without a status.
    Forget { launch: LaunchId },
    /// Bytes for an executor; lost if it cannot take them.
    Message {
        /// The executor's launch.
        launch: LaunchId,
        /// The bytes.
        data: Vec<u8>,
    },
    /// A ping, which the agent answers.
    Ping {
        /// Counts.
        n: u64,
    },
    /// Open a connection for bulk data.
    OpenData {
        /// Names the request.
        ticket: [u8; 16],
        principal: String,
        /// What it is good for.
        action: DataAction,
        /// Which launch; 0 for the whole agent.
        launch: LaunchId,
        /// Void after this (milliseconds).
        expires_ms: u64,
    },
    /// The metadata policy. It comes after the Welcome and each change, before launches that it applies to.
    Metadata(Arc<crate::metadata::Policy>),
    /// All records of the agent's volumes. They come after the Welcome and each change, before launches that need them.
    Volumes(Vec<VolumeRecord>),
    /// The session is refused.
    Refused(AgentRefusal),
}

named_enum!(
    /// What a data connection between an agent and a master is for.
    DataAction {
        /// A task's output is read.
        ReadLogs = 1 "read_logs",
        /// A program is run in a task's container.
        Exec = 2 "exec",
        /// A task is joined.
        Attach = 3 "attach",
        /// Files of a sandbox are listed or read.
        ReadFiles = 4 "read_files",
        /// Files are put into a sandbox.
        WriteFiles = 5 "write_files",
        /// What the agent's tasks use is measured.
        WatchUsage = 6 "watch_usage",
        /// The agent's images are listed.
        ReadImages = 7 "read_images",
        /// Images are pulled or removed.
        ChangeImages = 8 "change_images",
        /// A persistent volume is read.
        BackupVolume = 9 "backup_volume",
        /// A persistent volume is filled.
        RestoreVolume = 10 "restore_volume",
        /// The agent sends test packets to other agents.
        ProbeNetwork = 11 "probe_network",
    }
);

/// Why a master refuses an agent's session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AgentRefusal {
    /// It has no record: it must end everything and register anew.
    UnknownAgent,
    /// Its record belongs to another installation.
    WrongInstance,
    /// It belongs to another cluster.
    WrongCluster,
    /// Another agent with the same identity is connected and answers.
    Duplicate {
        /// The name of the host on which that one runs.
        host: String,
    },
}

impl AgentRefusal {
    /// The word in the protocol.
    pub fn code(&self) -> &'static str {
        match self {
            Self::UnknownAgent => ErrorReason::UnknownAgent.name(),
            // An agent that knows no duplicates stops at this word, and leaves its tasks alone.
            Self::WrongInstance | Self::Duplicate { .. } => ErrorReason::WrongInstance.name(),
            Self::WrongCluster => ErrorReason::WrongCluster.name(),
        }
    }
}

/// Everything an agent needs to start a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaunchOrder {
    /// The order's number.
    pub agent_seq: u64,
    pub launch: LaunchId,
    pub framework: FrameworkId,
    /// The framework's name for it.
    pub task_id: TaskId,
    pub role: Role,
    /// What it runs; the user is the spec's, or the framework's if that is empty.
    pub spec: Arc<crate::TaskSpec>,
    /// The framework's user, for a spec without one.
    pub framework_user: String,
    /// What it holds.
    pub resources: Resources,
    /// Added to the spec's environment.
    pub env: BTreeMap<String, String>,
    /// Its place in an array, from 1, and the array's size.
    pub array: Option<(u32, u32)>,
    /// The group that it starts and ends with. All orders of a group are sent together.
    pub group: Option<Group>,
    /// What sort of launch it is.
    pub kind: LaunchKind,
}

/// Tasks that start together or not at all, and end together. Their launches and the numbers of their orders follow
/// one another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Group {
    /// The launch of its first member; the others' follow by one each.
    pub first: LaunchId,
    /// How many members it has.
    pub size: u32,
}

/// Puts the launches of each group, which follow one another, together.
pub fn grouped(orders: impl IntoIterator<Item = AgentOrder>) -> Vec<AgentOrder> {
    let mut all = Vec::new();
    for order in orders {
        match order {
            AgentOrder::Launch(launch) if launch.group.is_some() => match all.last_mut() {
                Some(AgentOrder::LaunchGroup(before)) if before[0].group == launch.group => {
                    before.push(*launch)
                }
                _ => all.push(AgentOrder::LaunchGroup(vec![*launch])),
            },
            other => all.push(other),
        }
    }
    all
}

impl Group {
    /// The launches of its members.
    pub fn launches(self) -> impl Iterator<Item = LaunchId> {
        (self.first.0..self.first.0.saturating_add(self.size.into())).map(LaunchId)
    }
}

/// What sort of launch it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum LaunchKind {
    /// Runs the spec's command.
    #[default]
    Task,
    /// Runs the spec's command as an executor, to which tasks are handed.
    Executor(ExecutorId),
    /// Hands the task to the executor that this launch runs, on the same agent.
    TaskOf(LaunchId),
}

/// From an agent, on its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentReport {
    /// Opens the session.
    Hello(Box<Hello>),
    /// Everything held, sorted by launch, or what the parts before have left of it.
    Listing(Vec<Held>),
    /// The beginning of what is held, which is too much for one message.
    ListingPart(Vec<Held>),
    /// A new status.
    Status { launch: LaunchId, status: Status },
    /// Answer to a ping.
    Pong {
        /// The ping's number.
        n: u64,
    },
    /// All volumes that it holds: once in every session, and after each change.
    Volumes(Vec<VolumeReport>),
    /// The allocated but idle resources that revocable tasks may hold in total. Valid until the session ends.
    Revocable { cpus_milli: u64, memory_bytes: u64 },
    /// Launches it was told to forget, of which nothing is left.
    Cleaned(Vec<LaunchId>),
    /// Bytes from an executor for its framework; may be lost.
    Message {
        /// The executor's launch.
        launch: LaunchId,
        /// The bytes.
        data: Vec<u8>,
    },
}

/// [`Hello::last_seq`] of an agent that has lost its records. It may have started whatever it was ever sent, so none of
/// that is sent again.
pub const ALL_SEEN: u64 = u64::MAX;

/// How an agent opens its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Its id, if it has one.
    pub agent: Option<AgentId>,
    /// Random, of this installation.
    pub instance: RequestId,
    /// What the node offers.
    pub info: AgentInfo,
    /// The life of its host.
    pub boot_id: BootId,
    /// The last launch or kill it has seen, or [`ALL_SEEN`].
    pub last_seq: u64,
    /// Hash of its sorted (launch, newest task_seq).
    pub digest: u64,
    /// The greatest leadership it has seen.
    pub epoch_seen: Epoch,
    /// The cluster it belongs to, if any yet.
    pub cluster: Option<ClusterId>,
}

/// What a unary call is answered with.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A call took effect whose answer is stored; an Accept's has outcomes.
    Accepted(Answer),
    /// The call took effect.
    Done {
        /// At this log index; for calls that leave no entry, the index applied.
        index: u64,
    },
}

impl Reply {
    /// The log index at which the call took effect.
    pub fn index(&self) -> u64 {
        match self {
            Self::Accepted(answer) => answer.index,
            Self::Done { index } => *index,
        }
    }
}

/// Why a call is refused, or has no answer.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Refused {
    /// This master does not lead.
    #[error("this master is not the leader{}", leader.as_ref().map(|l| format!("; {l} is")).unwrap_or_default())]
    NotLeader {
        /// Who does, if known.
        leader: Option<String>,
    },
    /// The leader was lost before the outcome was known: repeat with the same sequence number.
    #[error("the outcome is unknown: retry the call with the same seq")]
    OutcomeUnknown,
    /// Too much waits.
    #[error("the master is busy: try again in {retry_ms} ms")]
    Busy {
        /// When to try again (milliseconds).
        retry_ms: u64,
    },
    /// An offer that does not exist, or not for this framework.
    #[error("offer {} is not valid: {why}", offer.n)]
    InvalidOffer { offer: OfferId, why: &'static str },
    /// A field that contradicts another.
    #[error("{field}: {reason}")]
    Invalid {
        /// Its path.
        field: String,
        /// What is wrong.
        reason: String,
    },
    /// Something must be done first.
    #[error("{reason}")]
    NotNow { reason: String },
    /// The state says no.
    #[error("{0}")]
    Rejected(Rejection),
    /// Nothing of an atomic Accept happened, because of some of its tasks.
    #[error(
        "the atomic call changed nothing: its task {task} (counted from 0 over all operations) was refused: {}{}",
        refusal.text(),
        if *more > 0 { format!("; and {more} more") } else { String::new() }
    )]
    Atomic {
        /// The first that was refused for a reason of its own.
        task: usize,
        refusal: Refusal,
        /// How many others were.
        more: usize,
    },
    /// An operator's change of reservations, volumes or networks is not possible.
    #[error("{message}")]
    Claim { refusal: Refusal, message: String },
    /// The caller may not.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// Only in a running task can anything be done.
    #[error("the task is not running: it is {state}")]
    TaskNotRunning { state: TaskState },
    /// The agent cannot be asked.
    #[error("the task's agent is disconnected: try again when it has reconnected")]
    AgentUnreachable { agent: AgentId },
    /// Nothing of this name.
    #[error("{what} not found")]
    NotFound { what: String },
}
