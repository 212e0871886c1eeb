//! Requests to the leader from frameworks, agents and operators, after the protocol has been parsed.

use crate::access::AccessOrder;
use crate::claim::ClaimOrder;
use crate::command::{Ack, AdminId, CallId, Held, Operation};
use crate::event::Hello;
use crate::maintenance::ServiceOrder;
use crate::network::NetworkOrder;
use crate::record::Status;
use crate::roles::RoleOrder;
use crate::store::StateWrite;
use crate::volume::VolumeReport;
use crate::{
    AgentId, ExecutorId, FrameworkId, FrameworkInfo, LaunchId, MasterId, OfferId, RequestId, Role, SessionId,
    TaskId,
};

/// The number of a framework's or agent's connection, given by the code that serves it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// The number of a call whose caller waits for an answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplyId(pub u64);

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Subscribe: a framework opens its event stream on `connection`.
    Subscribe {
        /// The stream.
        connection: ConnectionId,
        /// An existing framework.
        framework: Option<FrameworkId>,
        /// Its session, to resume it; without one a new session begins and fences the old.
        session: Option<SessionId>,
        /// Random, the same in repetitions.
        origin: RequestId,
        /// What the framework says of itself.
        info: FrameworkInfo,
        /// Roles in which it wants no offers for now.
        suppressed: Vec<Role>,
        /// The highest `seq` whose Suppress and Revive calls `suppressed` includes; 0 if unknown.
        last_seq: u64,
    },
    /// An instance of a framework subscribes by the name in `info`, unless another instance is active. The fields are
    /// those of [`Call::Subscribe`].
    SubscribeByName {
        connection: ConnectionId,
        origin: RequestId,
        info: FrameworkInfo,
        suppressed: Vec<Role>,
        last_seq: u64,
    },
    /// Renew the lease of a session.
    KeepAlive { framework: FrameworkId, session: SessionId },
    /// Change keys of the framework's state, all or none.
    PutState { call: CallId, writes: Vec<StateWrite> },
    /// A framework's stream is gone.
    SubscriberGone {
        /// The stream.
        connection: ConnectionId,
    },
    /// Use offers.
    Accept {
        call: CallId,
        /// All or nothing.
        atomic: bool,
        /// One part per agent.
        parts: Vec<AcceptCallPart>,
        /// How long what is not used is not offered again (milliseconds).
        filter_ms: u64,
    },
    /// Give offers back.
    Decline {
        framework: FrameworkId,
        session: SessionId,
        /// Which; unknown ones are ignored.
        offers: Vec<OfferId>,
        /// How long what they hold is not offered again (milliseconds).
        filter_ms: u64,
    },
    /// Stop offers in these roles (empty: all). Not logged: the leader compares the sequence numbers.
    Suppress { call: CallId, roles: Vec<Role> },
    /// Resume offers in these roles (empty: all) and clear their filters. Not logged either.
    Revive { call: CallId, roles: Vec<Role> },
    /// Replace the demand and the queue in a role; `None` withdraws it. Not logged either.
    SetDemand {
        call: CallId,
        role: Role,
        demand: Option<crate::demand::Demand>,
        queue: Vec<crate::demand::QueueEntry>,
    },
    /// End a task.
    Kill {
        call: CallId,
        task: TaskId,
        /// Grace instead of the task's own (milliseconds).
        grace_ms: Option<u64>,
    },
    /// Acknowledge statuses.
    Acknowledge {
        call: CallId,
        /// Up to where, per launch.
        acks: Vec<Ack>,
    },
    /// Send the newest status of these tasks (empty: all) again.
    Reconcile { framework: FrameworkId, session: SessionId, tasks: Vec<TaskId> },
    /// End an executor.
    ShutdownExecutor { call: CallId, agent: AgentId, executor: ExecutorId },
    /// Bytes for an executor.
    SendMessage {
        framework: FrameworkId,
        session: SessionId,
        /// Where the executor is.
        agent: AgentId,
        executor: ExecutorId,
        /// The bytes.
        data: Vec<u8>,
    },
    /// Change the description of the framework.
    UpdateFramework {
        call: CallId,
        /// What it says now.
        info: FrameworkInfo,
    },
    /// End the framework.
    Teardown { call: CallId },
    /// An operator ends a task.
    AdminKill {
        call: AdminId,
        framework: FrameworkId,
        task: TaskId,
        /// Grace instead of the task's own (milliseconds).
        grace_ms: Option<u64>,
    },
    /// An operator ends a framework.
    AdminTeardown { call: AdminId, framework: FrameworkId },
    /// An operator changes the masters, or finishes their upgrade.
    ChangeMasters { call: AdminId, change: MasterChange },
    /// The leader noticed that a master has moved or left.
    MasterNews(MasterNews),
    /// Commits an entry that changes only the time, as a position that all masters know.
    Tick,
    /// An operator decides whether an agent takes tasks.
    OrderService { call: AdminId, agent: AgentId, order: ServiceOrder },
    /// Somebody changes who may come in, or joins.
    ChangeAccess { call: AdminId, order: AccessOrder },
    /// An operator changes reservations or volumes.
    Claim { call: AdminId, order: ClaimOrder },
    /// An operator changes the settings of roles.
    SetRoles { call: AdminId, order: RoleOrder },
    /// An operator changes named networks.
    ChangeNetwork { call: AdminId, order: NetworkOrder<String> },
    /// An operator changes a cluster-wide setting.
    SetSetting { call: AdminId, order: crate::settings::SettingOrder },
    /// An agent is about to exit, and its tasks keep running.
    AgentStopping { connection: ConnectionId },
    /// An agent no longer reaches the machines of these agents. The list replaces its previous one.
    AgentLostPeers { connection: ConnectionId, peers: Vec<AgentId> },
    /// An agent lists all volumes that it holds.
    AgentVolumes { connection: ConnectionId, volumes: Vec<VolumeReport> },
    /// An agent estimates how much revocable tasks may hold in total. Not logged.
    AgentRevocable { connection: ConnectionId, cpus_milli: u64, memory_bytes: u64 },
    /// An agent opens its session: registers if it has no id, attaches if it has.
    AgentHello {
        /// The stream.
        connection: ConnectionId,
        /// What it brings.
        hello: Box<Hello>,
    },
    /// An agent lists everything it holds, because it was asked.
    AgentListing {
        /// The stream.
        connection: ConnectionId,
        /// Sorted by launch.
        held: Vec<Held>,
    },
    AgentStatuses {
        /// The stream.
        connection: ConnectionId,
        /// (launch, status), in the agent's order.
        statuses: Vec<(LaunchId, Status)>,
    },
    /// An agent answered a ping.
    AgentAlive {
        /// The stream.
        connection: ConnectionId,
        /// The ping's number.
        ping: u64,
    },
    /// An agent has emptied the containers that it was told to forget.
    AgentCleaned {
        /// The stream.
        connection: ConnectionId,
        /// The launches that are gone.
        launches: Vec<LaunchId>,
    },
    /// An executor's bytes for its framework.
    AgentMessage {
        /// The stream.
        connection: ConnectionId,
        /// The executor's launch.
        launch: LaunchId,
        /// The bytes.
        data: Vec<u8>,
    },
    /// An agent's stream is gone.
    AgentGone {
        /// The stream.
        connection: ConnectionId,
    },
}

impl Call {
    /// The existing framework that the caller speaks for. Nobody but its owner may.
    pub fn speaks_for(&self) -> Option<FrameworkId> {
        match self {
            Self::Subscribe { framework, .. } => *framework,
            Self::Accept { call, .. }
            | Self::Suppress { call, .. }
            | Self::Revive { call, .. }
            | Self::SetDemand { call, .. }
            | Self::Kill { call, .. }
            | Self::Acknowledge { call, .. }
            | Self::ShutdownExecutor { call, .. }
            | Self::UpdateFramework { call, .. }
            | Self::PutState { call, .. }
            | Self::Teardown { call } => Some(call.framework),
            Self::Decline { framework, .. }
            | Self::Reconcile { framework, .. }
            | Self::KeepAlive { framework, .. }
            | Self::SendMessage { framework, .. } => Some(*framework),
            Self::SubscriberGone { .. }
            | Self::SubscribeByName { .. }
            | Self::AdminKill { .. }
            | Self::AdminTeardown { .. }
            | Self::ChangeMasters { .. }
            | Self::MasterNews(_)
            | Self::Tick
            | Self::OrderService { .. }
            | Self::ChangeAccess { .. }
            | Self::Claim { .. }
            | Self::SetRoles { .. }
            | Self::SetSetting { .. }
            | Self::ChangeNetwork { .. }
            | Self::AgentVolumes { .. }
            | Self::AgentRevocable { .. }
            | Self::AgentHello { .. }
            | Self::AgentListing { .. }
            | Self::AgentStatuses { .. }
            | Self::AgentAlive { .. }
            | Self::AgentStopping { .. }
            | Self::AgentLostPeers { .. }
            | Self::AgentCleaned { .. }
            | Self::AgentMessage { .. }
            | Self::AgentGone { .. } => None,
        }
    }
}

/// What an operator does with the masters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MasterChange {
    /// All masters run the new version, whose log has this level.
    FinishUpgrade {
        level: u32,
    },
    Add {
        master: MasterId,
        address: String,
        /// The random number of its data directory.
        nonce: [u8; 16],
        /// A master whose place it takes.
        replaces: Option<MasterId>,
    },
    Remove {
        master: MasterId,
    },
}

/// What the leader noticed of a master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MasterNews {
    /// It has another address.
    Moved { master: MasterId, address: String },
    /// It was removed, and takes no part in Raft any more.
    Left { master: MasterId },
}

/// One agent's part of an Accept call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptCallPart {
    /// Offers of one agent and one role.
    pub offers: Vec<OfferId>,
    /// What to do with them, in order.
    pub operations: Vec<Operation>,
}
