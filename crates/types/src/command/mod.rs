//! Commands: the entries of the replicated log.
//!
//! A command is validated completely before it is proposed, and rechecked when it is applied. Times, random numbers
//! and the caller are fields; minted ids come from the replicated counter as the command is applied, so that every
//! replica mints the same and none is ever skipped or doubled by a lost proposal.

mod refusal;

use std::sync::Arc;

use crate::access::AccessOrder;
use crate::caller::Caller;
use crate::claim::{ClaimOrder, Conversion};
use crate::maintenance::ServiceOrder;
use crate::network::NetworkOrder;
use crate::preemption::PreemptionOrder;
use crate::record::{Status, TaskSpec};
use crate::roles::RoleOrder;
use crate::store::StateWrite;
use crate::volume::{VolumeCondition, VolumeInfo};
use crate::{
    AgentId, AgentInfo, BootId, ClusterId, ClusterTime, ExecutorId, FrameworkId, FrameworkInfo, LaunchId,
    MasterId, Reason, RequestId, Resources, Role, SessionId, TaskId, TaskLaunch,
};

pub use refusal::Refusal;

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that proposed it. An entry of another term is rejected as it is applied.
    pub term: u64,
    /// The leader's cluster time.
    pub time: ClusterTime,
    /// The leader's wall clock, for display only (milliseconds since 1970).
    pub wall_ms: u64,
    /// Who asked for it.
    pub caller: Caller,
    /// The command to apply.
    pub command: Command,
}

/// Identifies a framework's mutating call, so that a repetition gets the stored answer instead of being executed again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CallId {
    pub framework: FrameworkId,
    pub session: SessionId,
    /// Counts the session's calls from 1; 0 means no protection against repetition.
    pub seq: u64,
    /// The client has seen the answers of all calls below this.
    pub done_below: u64,
    /// Hash of the call's content: the same `seq` with another hash is refused.
    pub content: u64,
}

/// What an operator's mutating call carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AdminId {
    /// Random.
    pub request: RequestId,
    /// The cluster time of any answer the operator's client got.
    pub time: ClusterTime,
}

/// One agent's part of an Accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptPart {
    /// The agent whose offers the part uses.
    pub agent: AgentId,
    /// The role of the offers.
    pub role: Role,
    /// What the offers hold together: the part may not use more.
    pub offered: Resources,
    /// What to do, in order, each against what the ones before have left.
    pub operations: Vec<Operation>,
}

/// What to do with offered resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Launch tasks of one spec, each for itself.
    Launch(Launch),
    /// Launch tasks that start together or not at all, and end together.
    LaunchGroup(Vec<Member>),
    /// Change reservations or volumes.
    Convert(Conversion),
}

impl Operation {
    /// How many outcomes it has in an [`Answer`]: one per task, or one for a conversion.
    pub fn outcomes(&self) -> usize {
        if matches!(self, Self::Convert(_)) { 1 } else { self.tasks().count() }
    }

    /// What the tasks run.
    pub fn specs(&self) -> impl Iterator<Item = &Arc<TaskSpec>> + '_ {
        let (launch, members) = match self {
            Self::Launch(launch) => (Some(launch), &[][..]),
            Self::LaunchGroup(members) => (None, members.as_slice()),
            Self::Convert(_) => (None, &[][..]),
        };
        launch.into_iter().map(|launch| &launch.spec).chain(members.iter().map(|member| &member.spec))
    }

    /// The tasks with what they run, in the order of their outcomes.
    pub fn tasks(&self) -> impl Iterator<Item = (&Arc<TaskSpec>, &Result<TaskLaunch, Refusal>)> + '_ {
        let (launch, members) = match self {
            Self::Launch(launch) => (Some(launch), &[][..]),
            Self::LaunchGroup(members) => (None, members.as_slice()),
            Self::Convert(_) => (None, &[][..]),
        };
        let alone = launch.into_iter().flat_map(|l| l.tasks.iter().map(move |task| (&l.spec, task)));
        alone.chain(members.iter().map(|member| (&member.spec, &member.task)))
    }
}

/// One spec × N tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Launch {
    /// What all of them run.
    pub spec: Arc<TaskSpec>,
    /// The tasks; one that was refused before the proposal keeps its place so that outcomes line up.
    pub tasks: Vec<Result<TaskLaunch, Refusal>>,
}

/// One task of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// What it runs.
    pub spec: Arc<TaskSpec>,
    /// The task, or why it was refused before the proposal.
    pub task: Result<TaskLaunch, Refusal>,
}

/// A position up to which a framework has seen the statuses of a launch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ack {
    pub launch: LaunchId,
    /// The status's `master_seq`.
    pub master_seq: u32,
    /// The status's `task_seq`.
    pub task_seq: u32,
}

/// What an agent holds of one launch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub launch: LaunchId,
    /// Its newest status.
    pub status: Status,
}

/// An [`Attach`] that changes nothing but the attachment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resume {
    pub agent: AgentId,
    /// Who sent its Hello.
    pub caller: Caller,
    /// The attachment whose description and boot id it still has.
    pub attachment: u64,
    pub last_seq: u64,
    pub digest: u64,
}

/// How an agent opens its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attach {
    pub agent: AgentId,
    /// Its instance number, which must be the registered one.
    pub instance: RequestId,
    /// What it says of itself now.
    pub info: AgentInfo,
    /// The life of its host.
    pub boot_id: BootId,
    /// The last launch or kill it has seen.
    pub last_seq: u64,
    /// Hash of its sorted (launch id, newest task_seq).
    pub digest: u64,
    /// What it holds, sorted by launch; `None` if the digest shall be enough.
    pub held: Option<Vec<Held>>,
}

/// Why a framework is completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum CompletionReason {
    /// It asked for it.
    Teardown = 1,
    /// An operator asked for it.
    TeardownByOperator = 2,
    /// It was away for longer than its failover timeout.
    FailoverTimeout = 3,
    /// All its tasks had ended, and it had asked to end with them.
    EndsWithTasks = 4,
}

impl CompletionReason {
    /// Every reason.
    pub const ALL: [Self; 4] =
        [Self::Teardown, Self::TeardownByOperator, Self::FailoverTimeout, Self::EndsWithTasks];

    /// For people, and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Teardown => "teardown",
            Self::TeardownByOperator => "teardown_by_operator",
            Self::FailoverTimeout => "failover_timeout",
            Self::EndsWithTasks => "ends_with_tasks",
        }
    }
}

/// A change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The cluster begins: its id and founding masters. Rejected once there is an id.
    Form {
        /// The cluster's id.
        cluster: ClusterId,
        /// The masters and their addresses.
        masters: Vec<(MasterId, String)>,
    },
    /// Only advances the cluster time.
    Tick,
    /// A new agent, or the repetition of its registration.
    RegisterAgent {
        /// Its random number, by which a repetition is recognised.
        instance: RequestId,
        /// What it says of itself.
        info: AgentInfo,
        /// The life of its host.
        boot_id: BootId,
    },
    /// An agent opens its session; differences between it and the record are resolved.
    AttachAgent(Attach),
    /// Unchanged agents open their sessions. One that no longer matches its record is skipped.
    ResumeAgents(Vec<Resume>),
    /// An agent missed its ping budget.
    MarkUnreachable {
        agent: AgentId,
        /// The attachment that went silent; a later one makes this void.
        attachment: u64,
    },
    /// An agent is removed, its tasks with it.
    RemoveAgent { agent: AgentId },
    /// A framework begins a session: a new framework if there is no id.
    OpenSession {
        /// An existing framework.
        framework: Option<FrameworkId>,
        /// The random number of this Subscribe; a repetition gets the same session.
        origin: RequestId,
        /// What it says of itself.
        info: FrameworkInfo,
    },
    /// An instance subscribes by name. It creates the caller's framework of that name, or opens a new session if the
    /// framework is not connected.
    ClaimName {
        /// The random number of this Subscribe; a retry gets the same session.
        origin: RequestId,
        info: FrameworkInfo,
        /// A session whose lease the leader saw expire. It does not count as connected.
        expired: Option<SessionId>,
    },
    /// A framework changes keys of its state, all or none.
    PutState { call: CallId, writes: Vec<StateWrite> },
    /// A framework resumed its session while it counted as disconnected.
    Reconnect { framework: FrameworkId, session: SessionId },
    /// A framework's stream ended: its failover timeout begins.
    Disconnect {
        framework: FrameworkId,
        /// The session that ended; a later one makes this void.
        session: SessionId,
    },
    /// A framework uses offers.
    Accept {
        call: CallId,
        /// Whether everything is void if anything is refused.
        atomic: bool,
        /// One part per agent.
        parts: Vec<AcceptPart>,
    },
    /// A framework asks for the end of a task.
    Kill {
        call: CallId,
        task: TaskId,
        /// Grace instead of the task's own (milliseconds).
        grace_ms: Option<u64>,
    },
    /// A framework has seen statuses.
    Acknowledge {
        call: CallId,
        /// Up to where, per launch.
        acks: Vec<Ack>,
    },
    /// A framework asks for its own end.
    Teardown { call: CallId },
    /// An operator asks for the end of a task.
    AdminKill {
        call: AdminId,
        framework: FrameworkId,
        task: TaskId,
        /// Grace instead of the task's own (milliseconds).
        grace_ms: Option<u64>,
    },
    /// An operator asks for the end of a framework.
    AdminTeardown { call: AdminId, framework: FrameworkId },
    /// The master completes a framework: its failover timeout has passed, or its tasks have ended.
    Complete {
        framework: FrameworkId,
        /// The session it had when that was decided; a later one makes this void.
        session: SessionId,
        reason: CompletionReason,
    },
    /// A framework says something else of itself.
    UpdateFramework {
        call: CallId,
        /// What it says now; its user is the old one.
        info: FrameworkInfo,
    },
    /// A framework asks for the end of an executor.
    ShutdownExecutor { call: CallId, agent: AgentId, executor: ExecutorId },
    /// An operator finishes an upgrade: from now on the log may hold what programs of this level know.
    Upgrade { call: AdminId, level: u32 },
    /// An operator adds a master.
    AddMaster {
        call: AdminId,
        master: MasterId,
        address: String,
        /// The random number of its data directory.
        nonce: [u8; 16],
        /// A master whose place it takes.
        replaces: Option<MasterId>,
    },
    /// An operator removes a master.
    RemoveMaster { call: AdminId, master: MasterId },
    /// A master says that it has another address.
    MoveMaster { master: MasterId, address: String },
    /// A master that was removed takes no part in Raft any more.
    ForgetMaster { master: MasterId },
    /// An operator decides whether an agent takes tasks.
    OrderService { call: AdminId, agent: AgentId, order: ServiceOrder },
    /// The time of something that was decided or planned for an agent has come.
    AgentDue { agent: AgentId },
    /// The leader gives or withdraws preemption notices, or kills tasks whose notice has expired.
    Preempt(PreemptionOrder),
    /// Somebody changes who may come in, or joins.
    ChangeAccess { call: AdminId, order: AccessOrder },
    /// An operator changes reservations or volumes.
    Claim { call: AdminId, order: ClaimOrder },
    /// An operator changes the settings of roles.
    SetRoles { call: AdminId, order: RoleOrder },
    /// An operator changes named networks.
    ChangeNetwork { call: AdminId, order: NetworkOrder },
    /// A cluster-wide setting changes.
    SetSetting { call: AdminId, order: crate::settings::SettingOrder },
    /// An agent has reached a later stage of silence during this attachment.
    NoteContact { agent: AgentId, attachment: u64, contact: crate::agent::Contact },
    /// All volumes that an agent holds.
    ReportVolumes {
        agent: AgentId,
        /// Its attachment; a report of an older one is void.
        attachment: u64,
        volumes: Vec<(VolumeInfo, VolumeCondition)>,
    },
    /// Statuses from an agent.
    Statuses {
        agent: AgentId,
        /// Its attachment; statuses of an older one are void.
        attachment: u64,
        /// (launch, status), in the agent's order.
        statuses: Vec<(LaunchId, Status)>,
    },
}

/// What a repeated call is answered with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The log index at which the call took effect.
    pub index: u64,
    /// The call's content hash.
    pub content: u64,
    /// The first launch id that an Accept minted for a task; they follow one another.
    pub first_launch: LaunchId,
    /// For an Accept: per task or conversion, in order, `None` if it succeeded. For a refused [`Command::Claim`]: why.
    /// Otherwise empty.
    pub outcomes: Vec<Option<Refusal>>,
    /// Why the call as a whole was refused.
    pub rejected: Option<Rejection>,
}

/// Why a command changed nothing (or, for a call, why it is refused).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Rejection {
    /// The entry's term is not its proposer's.
    WrongTerm = 1,
    /// No such framework.
    UnknownFramework = 2,
    /// The framework is completed.
    FrameworkCompleted = 3,
    /// A later session exists.
    SessionFenced = 4,
    /// No such task.
    UnknownTask = 5,
    /// No such agent.
    UnknownAgent = 6,
    /// The agent's instance number is another.
    WrongInstance = 7,
    /// The agent must list what it holds.
    ListingNeeded = 8,
    /// A later attachment, session or state made it void.
    Stale = 9,
    /// The same sequence number was used with other content.
    ContentDiffers = 10,
    /// The session has as many unanswered calls as it may.
    TooManyOpen = 11,
    /// A repeated admin call is too old to be recognised.
    TooOld = 12,
    /// A field that cannot change would change.
    Immutable = 13,
    /// The cluster has begun already.
    AlreadyFormed = 14,
    /// Part of an `atomic` Accept was refused.
    Atomic = 15,
    /// No such executor.
    UnknownExecutor = 16,
    /// Some masters may run a program that does not know this.
    UpgradeUnfinished = 17,
    /// The cluster has a master of this id.
    MasterExists = 18,
    /// No such master.
    UnknownMaster = 19,
    /// Without this master there would be none.
    LastMaster = 20,
    /// The agent takes tasks, and nothing is planned for it.
    AgentActive = 45,
    /// The agent takes no tasks already.
    AgentDeactivated = 46,
    /// The agent is being drained already.
    AgentDraining = 47,
    /// The agent is drained already.
    AgentDrained = 48,
    /// An operator has removed the agent.
    AgentGone = 49,
    /// The agent is in contact, so it is not gone.
    AgentConnected = 50,
    /// Tasks may still run on the agent.
    AgentHasTasks = 51,
    /// The planned time has begun already.
    WindowPast = 52,
    /// Another one is planned for the same time.
    WindowOverlaps = 53,
    /// As many are planned as may be.
    TooManyWindows = 54,
    /// The account has changed since its rights were looked at.
    AccessChanged = 60,
    /// The framework was registered by a program without an account.
    FrameworkNotGiven = 61,
    /// No node has this key.
    UnknownNode = 62,
    /// The node's key opens nothing any more.
    NodeRevoked = 63,
    /// A master has the key of an agent, or the other way round.
    NodeOfOtherKind = 64,
    /// No such join token.
    UnknownJoinToken = 65,
    /// The join token's time is over.
    JoinTokenExpired = 66,
    /// The join token has let in as many nodes as it may.
    JoinTokenUsedUp = 67,
    /// An operator has ended the join token.
    JoinTokenRevoked = 68,
    /// The join token is for masters, and an agent joins, or the other way round.
    JoinTokenForOther = 69,
    /// There is a token of this id.
    TokenExists = 70,
    /// No such token.
    UnknownToken = 71,
    /// No such account.
    UnknownAccount = 72,
    /// The account has no such grant.
    UnknownGrant = 73,
    /// No such secret.
    UnknownSecret = 74,
    /// There would be no authority that signs masters' certificates.
    NoAuthority = 75,
    /// The authority is not the next one.
    AuthorityExists = 76,
    /// There are as many accounts as there may be.
    TooManyAccounts = 77,
    /// The account has as many grants as it may.
    TooManyGrants = 78,
    /// The account has as many tokens as it may.
    TooManyTokens = 79,
    /// There are as many join tokens as there may be.
    TooManyJoinTokens = 80,
    /// There are as many nodes as there may be.
    TooManyNodes = 81,
    /// The secret is larger than one may be.
    SecretTooLarge = 82,
    /// There is no room for more secrets.
    TooManySecrets = 83,
    /// Another master has got keys, or lost them, meanwhile.
    MastersChanged = 84,
    /// Another instance of the framework is active.
    FrameworkActive = 100,
    /// A key does not have the expected revision.
    StateConflict = 101,
    /// The framework's state would exceed a limit.
    StateFull = 102,
    /// An operator's change of reservations or volumes was refused; the answer's outcome says why.
    ClaimRefused = 160,
    /// The settings of roles would not be satisfiable.
    RolesConflict = 230,
    /// An operator's change of networks is no longer possible.
    NetworkConflict = 240,
}

impl Rejection {
    /// Every rejection.
    pub const ALL: [Self; 61] = [
        Self::WrongTerm,
        Self::UnknownFramework,
        Self::FrameworkCompleted,
        Self::SessionFenced,
        Self::UnknownTask,
        Self::UnknownAgent,
        Self::WrongInstance,
        Self::ListingNeeded,
        Self::Stale,
        Self::ContentDiffers,
        Self::TooManyOpen,
        Self::TooOld,
        Self::Immutable,
        Self::AlreadyFormed,
        Self::Atomic,
        Self::UnknownExecutor,
        Self::UpgradeUnfinished,
        Self::MasterExists,
        Self::UnknownMaster,
        Self::LastMaster,
        Self::AgentActive,
        Self::AgentDeactivated,
        Self::AgentDraining,
        Self::AgentDrained,
        Self::AgentGone,
        Self::AgentConnected,
        Self::AgentHasTasks,
        Self::WindowPast,
        Self::WindowOverlaps,
        Self::TooManyWindows,
        Self::AccessChanged,
        Self::FrameworkNotGiven,
        Self::UnknownNode,
        Self::NodeRevoked,
        Self::NodeOfOtherKind,
        Self::UnknownJoinToken,
        Self::JoinTokenExpired,
        Self::JoinTokenUsedUp,
        Self::JoinTokenRevoked,
        Self::JoinTokenForOther,
        Self::TokenExists,
        Self::UnknownToken,
        Self::UnknownAccount,
        Self::UnknownGrant,
        Self::UnknownSecret,
        Self::NoAuthority,
        Self::AuthorityExists,
        Self::TooManyAccounts,
        Self::TooManyGrants,
        Self::TooManyTokens,
        Self::TooManyJoinTokens,
        Self::TooManyNodes,
        Self::SecretTooLarge,
        Self::TooManySecrets,
        Self::MastersChanged,
        Self::FrameworkActive,
        Self::StateConflict,
        Self::StateFull,
        Self::ClaimRefused,
        Self::RolesConflict,
        Self::NetworkConflict,
    ];

    /// The number in snapshots; never reused.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The rejection with this number.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|r| r.number() == number)
    }
}

/// The reason that kills of a completed framework's tasks carry.
pub const TEARDOWN_REASON: Reason = Reason::FrameworkRemoved;

impl std::fmt::Display for Rejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::WrongTerm => "the log entry belongs to another term",
            Self::UnknownFramework => "no such framework",
            Self::FrameworkCompleted => {
                "the framework is completed: subscribe without an id to register a new one"
            }
            Self::SessionFenced => "a newer session of this framework exists",
            Self::UnknownTask => "no such task",
            Self::UnknownAgent => "no such agent: `proffer agent list` shows them",
            Self::WrongInstance => "the agent's record belongs to another installation",
            Self::ListingNeeded => "the agent must report its tasks first",
            Self::Stale => "a later change has superseded this one",
            Self::ContentDiffers => "this seq was already used for a call with different content",
            Self::TooManyOpen => "too many calls of this session are open: raise done_below",
            Self::TooOld => {
                "the request is too old to be distinguished from a retry: check the current state before sending a new one"
            }
            Self::Immutable => "the framework's user and owner cannot change, nor can its name if it subscribed by name",
            Self::AlreadyFormed => "the cluster is already bootstrapped",
            Self::Atomic => "a part of the atomic call was refused, so nothing was changed",
            Self::UnknownExecutor => "no such executor",
            Self::UpgradeUnfinished => {
                "the upgrade of the masters is not finished, and the previous version does not support this: once all masters run the new version, run `proffer admin finish-upgrade`"
            }
            Self::MasterExists => "the cluster already has a master with this id: start the new one with another --id",
            Self::UnknownMaster => "no such master: `proffer master list` shows them",
            Self::LastMaster => "a cluster needs at least one master: add another one first",
            Self::AgentActive => {
                "the agent is already active and has no maintenance planned"
            }
            Self::AgentDeactivated => "the agent is already deactivated",
            Self::AgentDraining => "the agent is already draining",
            Self::AgentDrained => "the agent is already drained",
            Self::AgentGone => "the agent is gone: an operator has removed it",
            Self::AgentConnected => "the agent is connected, so its node is not gone",
            Self::AgentHasTasks => "tasks may still be running on the agent",
            Self::WindowPast => "the maintenance window has already started",
            Self::WindowOverlaps => "it overlaps another maintenance window",
            Self::TooManyWindows => "the agent has reached its limit of maintenance windows",
            Self::AccessChanged => "the caller's account was changed concurrently: retry the call",
            Self::FrameworkNotGiven => {
                "the framework was registered without an account: an administrator can assign it to yours with `proffer framework give`"
            }
            Self::UnknownNode => "no node has this key",
            Self::NodeRevoked => "the node's key was revoked: run `proffer reset` on it, then join with a new token",
            Self::NodeOfOtherKind => {
                "this key belongs to the other kind of node: masters and agents need separate keys"
            }
            Self::UnknownJoinToken => "no such join token: create one with `proffer auth join-token`",
            Self::JoinTokenExpired => "the join token has expired: create a new one with `proffer auth join-token`",
            Self::JoinTokenUsedUp => {
                "the join token is used up: create one for more nodes with `proffer auth join-token --uses N`"
            }
            Self::JoinTokenRevoked => "the join token was revoked: create a new one with `proffer auth join-token`",
            Self::JoinTokenForOther => {
                "the join token is for the other kind of node: create one with `proffer auth join-token` and --agent or --master"
            }
            Self::TokenExists => "a token with this id already exists: create a new one",
            Self::UnknownToken => "no such token: `proffer auth status` lists them",
            Self::UnknownAccount => "no such account: `proffer auth status` lists them",
            Self::UnknownGrant => "the account has no such grant: `proffer auth status` lists them",
            Self::UnknownSecret => "no such secret",
            Self::NoAuthority => {
                "the cluster would be left without a certificate authority: `proffer init` creates the first, and `proffer auth rotate-ca` replaces it"
            }
            Self::AuthorityExists => {
                "the cluster's certificate authority was changed concurrently: check `proffer auth status` before retrying"
            }
            Self::TooManyAccounts => "the limit of accounts is reached: remove some",
            Self::TooManyGrants => {
                "the account has reached its limit of grants: withdraw some, or grant a parent role instead"
            }
            Self::TooManyTokens => "the account has reached its limit of tokens: revoke some",
            Self::TooManyJoinTokens => "the limit of join tokens is reached: revoke some",
            Self::TooManyNodes => {
                "the limit of nodes is reached: remove those that will not return with `proffer agent gone`"
            }
            Self::SecretTooLarge => "the secret is larger than 64 KiB",
            Self::TooManySecrets => {
                "the limit on the total size of secrets is reached: delete some"
            }
            Self::MastersChanged => "another master joined or was removed concurrently: try again",
            Self::FrameworkActive => "another instance of this framework is active: retry to wait as a standby",
            Self::StateConflict => {
                "a key does not have the expected revision, so nothing was written: read the state again"
            }
            Self::RolesConflict => "a concurrent change conflicts with these role settings: try again for details",
            Self::NetworkConflict => "a concurrent change conflicts with this change of networks: try again for details",
            Self::ClaimRefused => "the change of reservations or volumes was refused",
            Self::StateFull => {
                "the framework's state would exceed 200,000 keys or 256 MiB, so nothing was written: delete some keys"
            }
        })
    }
}
