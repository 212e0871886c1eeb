//! The inputs and outputs of the core. The events and results are also the vocabulary of the SDK.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_types::command::Ack;
use proffer_types::store::{StatePage, StateWrite};
use proffer_types::{
    AgentId, AttributeValue, ClusterId, Epoch, ErrorReason, ExecutorId, FrameworkId, FrameworkInfo, LaunchId,
    OfferId, RequestId, Resources, Role, SessionId, Status, TaskId, TaskLaunch, TaskSpec,
};
pub use proffer_wire::messages::Unavailability;

use super::Plan;

/// Identifies an event stream, or an attempt to open one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DialId(pub u64);

/// Identifies a call of the framework until it is answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// The content of a Subscribe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    /// The framework's description.
    pub info: FrameworkInfo,
    /// The framework to take over or to reconnect; `None` to register a new one.
    pub framework: Option<FrameworkId>,
    /// The session to resume; `None` to open a new one.
    pub session: Option<SessionId>,
    /// A random number that is the same when the Subscribe is repeated. It prevents a second framework if an answer is
    /// lost.
    pub origin: RequestId,
    /// Roles without offers.
    pub suppressed: Vec<Role>,
    /// The highest `seq` of a call that was made before.
    pub last_seq: u64,
    /// Whether it is a SubscribeByName.
    pub by_name: bool,
}

/// The header of a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub framework: FrameworkId,
    /// The framework's session.
    pub session: SessionId,
    /// Numbers the session's calls from 1; 0 for calls that do no harm when they are executed twice.
    pub seq: u64,
    /// All calls with lower numbers are answered.
    pub done_below: u64,
}

/// Offers of one agent in one role, and the operations on them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// The offers. Their resources are added up.
    pub offers: Vec<OfferId>,
    /// Executed in order; each can use what the ones before have left.
    pub operations: Vec<Operation>,
}

/// An operation on offered resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Launch tasks independently of each other.
    Launch(Launch),
    /// Launch tasks that start together or not at all, and end together.
    LaunchGroup(Vec<Member>),
}

impl Operation {
    /// The tasks with their specs, in the order of their outcomes.
    pub fn tasks(&self) -> impl Iterator<Item = (&Arc<TaskSpec>, &TaskLaunch)> + '_ {
        let (launch, members) = match self {
            Self::Launch(launch) => (Some(launch), &[][..]),
            Self::LaunchGroup(members) => (None, members.as_slice()),
        };
        let alone = launch.into_iter().flat_map(|l| l.tasks.iter().map(move |task| (&l.spec, task)));
        alone.chain(members.iter().map(|member| (&member.spec, &member.task)))
    }
}

/// One task of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its program and resources.
    pub spec: Arc<TaskSpec>,
    /// Its id and environment.
    pub task: TaskLaunch,
}

/// Tasks that share one spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Launch {
    /// The program and resources of each task.
    pub spec: Arc<TaskSpec>,
    /// The tasks; at most 10,000 in one call.
    pub tasks: Vec<TaskLaunch>,
}

/// A call to the leader. See the methods of [`Handle`](crate::Handle).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Launch tasks on offered resources.
    Accept {
        /// One part for each agent and role.
        parts: Vec<Part>,
        /// Whether one refused task refuses the whole call.
        atomic: bool,
        /// How long the unused resources are not offered again (milliseconds); `None` for the master's default.
        filter_ms: Option<u64>,
    },
    /// An Accept that can also reserve resources and manage volumes. The other fields are those of [`Request::Accept`].
    AcceptPlans { plans: Vec<Plan>, atomic: bool, filter_ms: Option<u64> },
    /// Decline offers.
    Decline {
        offers: Vec<OfferId>,
        /// How long their resources are not offered again (milliseconds); `None` for the master's default.
        filter_ms: Option<u64>,
    },
    /// Stop offers in these roles (empty: all).
    Suppress(Vec<Role>),
    /// Resume offers in these roles (empty: all) and clear their filters.
    Revive(Vec<Role>),
    /// Replace the demand in a role; `None` withdraws it.
    SetDemand { role: Role, demand: Option<proffer_types::demand::Demand> },
    /// Kill a task.
    Kill {
        task: TaskId,
        /// Time between SIGTERM and SIGKILL (milliseconds); `None` for the task's own.
        grace_ms: Option<u64>,
    },
    /// Shut an executor down, and with it its tasks.
    ShutdownExecutor {
        /// The agent that it runs on.
        agent: AgentId,
        executor: ExecutorId,
    },
    /// Send bytes to an executor. Never repeated, as they must arrive at most once.
    SendMessage {
        /// The agent that it runs on.
        agent: AgentId,
        executor: ExecutorId,
        /// The bytes.
        data: Vec<u8>,
    },
    /// Replace the framework's info.
    UpdateFramework(FrameworkInfo),
    /// Acknowledge statuses. The core makes these calls by itself.
    Acknowledge(Vec<Ack>),
    /// Request the newest status of these tasks (empty: all).
    Reconcile(Vec<TaskId>),
    /// Change keys of the framework's state, all or none.
    PutState(Vec<StateWrite>),
    /// Read at most `limit` (0: any number of) keys that start with `prefix` and are greater than `after`.
    GetState { prefix: String, after: String, limit: u32 },
    /// Renew the lease. The core makes these calls by itself.
    KeepAlive,
    /// End the framework and kill all its tasks.
    Teardown,
}

impl Request {
    /// Whether the call needs a sequence number, because a late or repeated execution would do harm.
    pub(super) fn is_protected(&self) -> bool {
        match self {
            Self::Accept { .. }
            | Self::AcceptPlans { .. }
            | Self::Kill { .. }
            | Self::ShutdownExecutor { .. }
            | Self::UpdateFramework(_)
            | Self::PutState(_)
            | Self::Suppress(_)
            | Self::Revive(_)
            | Self::SetDemand { .. }
            | Self::Teardown => true,
            Self::SendMessage { .. }
            | Self::Decline { .. }
            | Self::Acknowledge(_)
            | Self::Reconcile(_)
            | Self::GetState { .. }
            | Self::KeepAlive => false,
        }
    }
}

/// The leader's answer to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The call was executed.
    Done {
        /// The log index at which it took effect; 0 for calls that are not logged.
        index: u64,
    },
    /// The outcome of an Accept.
    Accepted(Accepted),
    /// The response to a GetState.
    State(StatePage),
}

/// The outcome of an Accept that was not refused as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accepted {
    /// The log index at which it took effect.
    pub index: u64,
    /// The outcomes by part, operation and task, in the order of the call. A conversion has no tasks.
    pub parts: Vec<Vec<Vec<Result<LaunchId, RefusedTask>>>>,
    /// The outcome of each conversion, in the order of the call.
    pub conversions: Vec<Result<(), RefusedTask>>,
}

impl Accepted {
    /// The outcomes of all tasks, in the order of the call.
    pub fn tasks(&self) -> impl Iterator<Item = &Result<LaunchId, RefusedTask>> {
        self.parts.iter().flatten().flatten()
    }

    /// Everything that was refused: conversions first, as tasks often depend on them.
    pub fn refusals(&self) -> impl Iterator<Item = &RefusedTask> {
        let conversions = self.conversions.iter().filter_map(|outcome| outcome.as_ref().err());
        conversions.chain(self.tasks().filter_map(|outcome| outcome.as_ref().err()))
    }
}

/// Why a task or a conversion was refused. A refused task does not exist, and no status follows.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {message}")]
pub struct RefusedTask {
    /// The reason as a word, such as `TASK_ID_IN_USE`.
    pub reason: String,
    /// An explanation for people.
    pub message: String,
}

/// The leader's refusal of a whole call. It was not executed, and repeating it would not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}{}{}", if reason.is_empty() { "" } else { " " }, if reason.is_empty() { String::new() } else { format!("({reason})") })]
pub struct Refused {
    /// The kind of refusal.
    pub kind: RefusedKind,
    /// The reason as a word, such as `INVALID_OFFER`; may be empty.
    pub reason: String,
    /// An explanation for people.
    pub message: String,
}

impl Refused {
    /// Whether a key of [`Handle::put_state`](crate::Handle::put_state) did not have the expected revision.
    pub fn is_state_conflict(&self) -> bool {
        self.reason == ErrorReason::StateConflict
    }
}

/// Kinds of refusals, named after gRPC status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusedKind {
    /// A field has an invalid value.
    Invalid,
    /// The object does not exist.
    NotFound,
    /// The name is in use.
    AlreadyExists,
    /// The object is not in the state that the call requires.
    Precondition,
    /// The caller is not allowed to do this.
    Denied,
    /// The master's version does not support this.
    Unimplemented,
    /// The message or a number exceeds its limit.
    OutOfRange,
}

/// Why a call or a stream failed, as far as the core must distinguish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The connection, a library or a proxy failed. It is not known whether the call was executed.
    Transport(String),
    /// This master is not the leader.
    NotLeader {
        /// The leader's address, if the master knows it.
        leader: Option<String>,
    },
    /// The leader was lost before the call was committed. It is not known whether it will be.
    OutcomeUnknown,
    /// Another instance of the framework has opened a later session.
    Fenced,
    /// The framework is completed.
    Completed(String),
    /// The stream was closed because the reader was too slow. Subscribe again.
    Resync,
    /// The master is too busy, or a proxy limits the rate of calls. Repeat the call later.
    Busy {
        /// The delay before the call is repeated (milliseconds).
        retry_after_ms: u64,
    },
    /// The leader refused the call for good.
    Refused(Refused),
}

/// A message on the event stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    /// The subscription is open.
    Subscribed {
        framework: FrameworkId,
        /// The session id that all calls must carry.
        session: SessionId,
        /// Time between heartbeats (milliseconds).
        heartbeat_ms: u64,
        cluster: ClusterId,
        /// The leader's epoch.
        epoch: Epoch,
        /// The highest sequence number that the session is known to have used.
        last_seq: u64,
    },
    /// Some of the framework's tasks.
    Snapshot(Vec<SnapshotTask>),
    /// The snapshot is complete.
    SnapshotEnd {
        /// The log index of the snapshot.
        index: u64,
    },
    /// New offers.
    Offers(Vec<Offer>),
    /// Offers that are no longer valid.
    Rescind(Vec<OfferId>),
    /// A task's new status, which must be acknowledged.
    Update(Update),
    /// An answer to Reconcile.
    Reconciled {
        task: TaskId,
        /// Its newest status; `None` if there is no such task.
        update: Option<Update>,
    },
    /// An agent is unreachable or was removed.
    AgentLost {
        agent: AgentId,
        /// Whether it was removed from the cluster. If not, it may come back.
        removed: bool,
    },
    /// An agent will be without tasks, or will not after all.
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
        /// The bytes.
        data: Vec<u8>,
    },
    /// Sent when there was no other message for a while.
    Heartbeat,
    /// The stream ends.
    End(Failure),
}

/// A task in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotTask {
    pub view: TaskView,
    /// Whether it has statuses that are not acknowledged yet. They follow as updates.
    pub unacknowledged: bool,
}

/// A task's new status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// Identifies this launch; never used again.
    pub launch: LaunchId,
    pub task: TaskId,
    /// The agent that runs it.
    pub agent: AgentId,
    pub status: Status,
}

/// What a framework knows of one of its tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskView {
    /// Identifies this launch; never used again.
    pub launch: LaunchId,
    /// The id that the framework chose.
    pub task: TaskId,
    /// The agent that runs it.
    pub agent: AgentId,
    /// The role whose resources it uses. `None` if only an update of the task has been received.
    pub role: Option<Role>,
    /// The resources allocated to it. `None` if only an update of the task has been received.
    pub resources: Option<Resources>,
    pub status: Status,
}

/// Free resources of one agent, offered to the framework in one role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    pub id: OfferId,
    /// The agent that has the resources.
    pub agent: AgentId,
    /// The role in which they are offered.
    pub role: Role,
    /// The offered resources. They include volumes, labelled reservations and extra disks only with
    /// [`Options::volumes`](crate::Options::volumes).
    pub resources: Resources,
    /// The agent's host name.
    pub hostname: String,
    /// The agent's attributes.
    pub attributes: BTreeMap<String, AttributeValue>,
    /// When the agent will be without tasks, if that is planned: tasks that run longer should go elsewhere.
    pub unavailability: Option<Unavailability>,
}

/// An event for the framework.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The framework is connected, for the first time or again.
    Subscribed {
        framework: FrameworkId,
        /// The framework's session.
        session: SessionId,
        cluster: ClusterId,
        /// Whether this is a reconnect within the same session.
        resumed: bool,
    },
    /// The framework's view of its tasks was compared with the leader's, after each [`Event::Subscribed`]. Statuses
    /// that are not acknowledged follow as updates.
    Synced {
        /// Tasks that are new or have changed.
        changed: Vec<TaskView>,
        /// Tasks that the leader no longer has, as they were last known here.
        gone: Vec<TaskView>,
    },
    /// New offers.
    Offers(Vec<Offer>),
    /// Offers that are no longer valid.
    Rescinded(Vec<OfferId>),
    /// A task has a new status. It is acknowledged when the next event is requested.
    Update(TaskView),
    /// An answer to [`Handle::reconcile`](crate::Handle::reconcile).
    Reconciled {
        task: TaskId,
        /// The task's newest status; `None` if there is no such task.
        view: Option<TaskView>,
    },
    /// An agent that runs tasks of the framework is unreachable or was removed.
    AgentLost {
        agent: AgentId,
        /// Whether it was removed from the cluster. If not, it may come back.
        removed: bool,
    },
    /// Operators have decided when an agent that runs tasks of the framework will be without tasks. Start replacements
    /// elsewhere and end the tasks there before that time; nothing is killed earlier. What is still there then is
    /// killed, with the reason [`Reason::AgentDraining`](proffer_types::Reason::AgentDraining).
    AgentUnavailability {
        agent: AgentId,
        /// When; `None` if the agent is not taken out of service after all.
        unavailability: Option<Unavailability>,
    },
    /// An executor of the framework has ended. This event may be lost in a reconnect; the statuses of its tasks are
    /// not.
    ExecutorEnded {
        /// The agent that it ran on.
        agent: AgentId,
        executor: ExecutorId,
        /// How it ended.
        status: Box<Status>,
    },
    /// Bytes from an executor, delivered at most once.
    Message {
        /// The agent that it runs on.
        agent: AgentId,
        executor: ExecutorId,
        /// The bytes.
        data: Vec<u8>,
    },
    /// The connection to the leader was lost. All offers are invalid, and calls wait until there is a leader again.
    Disconnected,
}

/// Why the event stream has ended for good.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// Another instance of the framework has taken over. This one must stop.
    #[error("another instance of this framework has taken over (SESSION_FENCED): this one must stop")]
    Fenced,
    /// The framework was completed: it was torn down, or disconnected for longer than its failover timeout.
    #[error("the framework is completed: {0}")]
    Completed(String),
    /// The leader refused the framework.
    #[error("the subscription was refused: {0}")]
    Refused(#[source] Refused),
    /// This program called [`Handle::teardown`](crate::Handle::teardown).
    #[error("the framework was torn down")]
    TornDown,
    /// This program dropped its handles.
    #[error("the connection was closed by this process")]
    Closed,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The leader refused the call.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The event stream has ended for good. It is not known whether the call was executed.
    #[error("the subscription is closed: {0}")]
    Ended(#[source] Ended),
    /// The answer was lost, and calls of this kind are not repeated. It is not known whether it was executed.
    #[error("the leader was lost before it responded")]
    Lost,
}

/// An action for the driver.
#[allow(clippy::large_enum_variant, reason = "each is moved once, and most are the large one")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Open an event stream.
    Dial {
        /// Identifies the attempt in everything that follows from it.
        dial: DialId,
        /// The master's address, `host:port`.
        master: String,
        /// The content of the Subscribe.
        subscribe: Box<Subscribe>,
    },
    /// Close an event stream, or give up the attempt to open it.
    Hang {
        /// The stream.
        dial: DialId,
    },
    /// Close all connections to a master that may be dead.
    Forget {
        /// The master's address.
        master: String,
    },
    /// Make a call.
    Send {
        /// The event stream to which the call belongs.
        dial: DialId,
        /// The master's address, `host:port`.
        master: String,
        ticket: Ticket,
        header: Header,
        /// The content of the call.
        request: Arc<Request>,
    },
    /// A call of the framework has ended.
    Answer {
        /// The call.
        ticket: Ticket,
        result: Result<Reply, CallError>,
    },
    /// Pass an event to the framework. Once it is processed, call [`super::Core::handed`] with `ack` if there is one.
    Deliver {
        event: Event,
        /// The acknowledgement of the status in the event.
        ack: Option<Ack>,
    },
    /// The session has ended for good. Nothing follows.
    End(Ended),
}
