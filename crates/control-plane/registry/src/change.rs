//! What one log entry changed. The leader's broker acts on nothing else.

use std::sync::Arc;

use proffer_types::access::{KeyId, Protection, TokenId};
use proffer_types::command::{Answer, CompletionReason, Rejection};
use proffer_types::record::{Grant, Status};
use proffer_types::volume::{VolumeName, VolumeState};
use proffer_types::{
    Action, AgentId, AgentService, ExecutorId, FrameworkId, LaunchId, MasterId, RequestId, Resources, Role,
    SessionId, TaskState,
};

/// What changed of the masters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MastersChange {
    /// An upgrade is finished: the log has this level now.
    Upgraded {
        level: u32,
    },
    /// A master was added; `replaces` is to leave for it.
    Added {
        master: MasterId,
        replaces: Option<MasterId>,
    },
    /// A master is to leave.
    Removed {
        master: MasterId,
    },
    Moved {
        master: MasterId,
    },
    /// A master that was removed is gone.
    Left {
        master: MasterId,
    },
}

/// What changed of who may come in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessChange {
    AuthorityAdded {
        number: u32,
    },
    /// Those below this number are not trusted any more.
    AuthoritiesRetired {
        below: u32,
    },
    /// The newest authority is sealed with this cluster key, and the secrets will be.
    KeyReplaced {
        number: u32,
    },
    /// Masters believe each other only by authorities from this number on.
    MastersTrusted {
        from: u32,
    },
    Protected(Protection),
    JoinTokenAdded {
        token: TokenId,
    },
    NodeJoined {
        key: KeyId,
    },
    NodeRevoked {
        key: KeyId,
    },
    /// An agent has proved a key for the first time. Nobody takes its place without it.
    AgentBound {
        agent: AgentId,
        key: KeyId,
    },
    /// The record of an agent with a key was removed.
    AgentUnbound {
        agent: AgentId,
    },
    /// The account got a grant, and has perhaps begun with it.
    Granted {
        account: Arc<str>,
        grant: Grant,
    },
    Withdrawn {
        account: Arc<str>,
        grant: Grant,
    },
    TokenAdded {
        account: Arc<str>,
        token: TokenId,
    },
    /// `account` is `None` for a join token.
    TokenRevoked {
        token: TokenId,
        account: Option<Arc<str>>,
    },
    AccountRemoved {
        account: Arc<str>,
        /// What it could do.
        grants: Arc<[Grant]>,
    },
    /// An identity provider was added, or has other settings or rules.
    ProviderChanged {
        provider: Arc<str>,
    },
    ProviderRemoved {
        provider: Arc<str>,
    },
    /// A provider's rules give the account other grants.
    GrantsDerived {
        account: Arc<str>,
        before: Arc<[Grant]>,
    },
    SignedIn {
        account: Arc<str>,
        token: TokenId,
    },
    SessionRenewed,
    /// The framework will belong to the account as soon as that subscribes.
    FrameworkGiven {
        framework: FrameworkId,
        account: Arc<str>,
    },
    /// The account has subscribed for a framework that it was given.
    FrameworkTaken {
        framework: FrameworkId,
        account: Arc<str>,
    },
    SecretPut {
        role: Role,
        name: Arc<str>,
        version: u64,
    },
    SecretDeleted {
        role: Role,
        name: Arc<str>,
    },
    /// The same value is sealed with a later cluster key.
    SecretResealed {
        role: Role,
        name: Arc<str>,
    },
    /// The entry's caller is about to do this. Nothing has changed.
    Audited {
        action: Action,
        object: String,
    },
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The command changed nothing.
    Rejected { rejection: Rejection },
    /// The cluster has an id.
    Formed,
    /// The masters changed, or the level of their log.
    Masters(MastersChange),
    /// Who may come in has changed.
    Access(AccessChange),
    /// An agent was registered, or its registration was repeated.
    AgentRegistered {
        /// Its id.
        agent: AgentId,
        /// Whether the record was there before.
        repeated: bool,
    },
    /// An agent's session is open, under a new attachment number. [`crate::Registry::orders_for`] lists the orders that
    /// it must be sent now. Statuses that changed with the attachment follow as [`Change::StatusChanged`].
    AgentAttached {
        agent: AgentId,
        /// Its new attachment number.
        attachment: u64,
        /// Launches that the agent must kill, if they run, and forget. Until then its resources are not offered.
        forget: Vec<LaunchId>,
        /// Launches whose newest status is committed: the agent may drop their statuses up to this `task_seq`.
        confirm: Vec<(LaunchId, u32)>,
        /// Whether the agent's host name, total resources or attributes differ from before.
        info_changed: bool,
        /// Whether it was unreachable.
        returned: bool,
    },
    /// An agent has reached a later stage of silence.
    ContactChanged { agent: AgentId, contact: proffer_types::agent::Contact },
    /// An agent became unreachable.
    AgentUnreachable { agent: AgentId },
    /// An agent's record was removed.
    AgentRemoved { agent: AgentId },
    /// What operators have decided or planned for an agent has changed, or its drain is over.
    ServiceChanged {
        agent: AgentId,
        service: AgentService,
        /// How many windows are planned.
        windows: usize,
    },
    /// What was due for an agent is done. Something else may be due later.
    AgentDueDone { agent: AgentId },
    /// An agent's reservations or volumes have changed. Comes before the tasks that the same entry launches.
    ClaimsChanged { agent: AgentId },
    /// A live task holds more than `before`, because its exclusive volume has grown. Follows [`Self::ClaimsChanged`].
    TaskGrew { launch: LaunchId, before: Resources },
    /// A volume's record is new, or has another state or size. `state` is `None` if the record was removed.
    VolumeChanged { name: VolumeName, uid: u64, agent: AgentId, state: Option<VolumeState> },
    /// A role has other settings.
    RoleChanged { role: Role, settings: Box<proffer_types::roles::RoleSettings> },
    /// A framework was registered, by its first session.
    FrameworkAdded { framework: FrameworkId },
    /// A framework's session was opened, or the Subscribe that opened it was repeated. Older sessions are fenced.
    SessionOpened {
        framework: FrameworkId,
        session: SessionId,
        /// The random number of the Subscribe.
        origin: RequestId,
    },
    /// A framework counts as connected again.
    FrameworkReconnected { framework: FrameworkId },
    /// A framework was disconnected; its failover timeout has begun.
    FrameworkDisconnected { framework: FrameworkId },
    /// A framework was completed. Its live tasks have kill orders, each reported as [`Change::KillOrdered`].
    FrameworkCompleted { framework: FrameworkId, reason: CompletionReason },
    /// A framework's description changed: perhaps its roles and, if it is disconnected, its deadline.
    FrameworkUpdated { framework: FrameworkId },
    /// A framework's record was dropped from the history.
    FrameworkForgotten { framework: FrameworkId },
    /// The answer to a call: it took effect, was refused, or had been answered before.
    Answered {
        answer: Answer,
        /// Whether this is the stored answer of a repeated call, which changed nothing.
        repeated: bool,
    },
    /// A task or an executor was created; its resources are in use.
    TaskLaunched {
        launch: LaunchId,
        framework: FrameworkId,
        role: Role,
        agent: AgentId,
        resources: Resources,
    },
    /// A task has a kill order: a new one, or one with a shorter grace. It has a new number in the agent's order.
    KillOrdered { launch: LaunchId, agent: AgentId },
    /// A launch of this role has reached a step of its preemption. Its status or kill order is a change of its own.
    Preemption { role: Role, step: PreemptionStep },
    /// A task or an executor has a new status. Frameworks receive and acknowledge those of tasks only.
    StatusChanged {
        launch: LaunchId,
        framework: FrameworkId,
        agent: AgentId,
        /// The state before.
        from: TaskState,
        status: Status,
    },
    /// An agent's status is committed. The agent may forget it; after a terminal one it may forget the launch.
    /// [`crate::Registry::confirmable`] limits what the agent is told.
    StatusConfirmed {
        launch: LaunchId,
        agent: AgentId,
        /// The last committed status of the agent.
        task_seq: u32,
    },
    /// A task is terminal and its resources are free. Comes once per launch, after its [`Change::StatusChanged`].
    ResourcesReturned {
        launch: LaunchId,
        framework: FrameworkId,
        role: Role,
        agent: AgentId,
        resources: Resources,
    },
    /// An executor is terminal. Comes once per executor, after its [`Change::StatusChanged`].
    ExecutorEnded {
        launch: LaunchId,
        /// Its name.
        executor: ExecutorId,
        framework: FrameworkId,
        agent: AgentId,
        status: Status,
    },
    /// A framework acknowledged statuses. The record has those that are still unacknowledged.
    Acknowledged { launch: LaunchId, framework: FrameworkId },
    /// A task is terminal and acknowledged; its record moved to the history.
    TaskRetired { launch: LaunchId, framework: FrameworkId },
}

/// A step of a launch's preemption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreemptionStep {
    /// It got a notice.
    Noticed,
    /// Its notice was withdrawn.
    Withdrawn,
    /// Its kill was ordered.
    Killed { for_role: Role },
}
