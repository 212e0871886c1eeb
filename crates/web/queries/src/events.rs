//! What became true, as operators watch it: every master keeps the last of it in a ring, fed from what it applies.

mod access;
mod feed;

use std::collections::BTreeMap;

use proffer_pages::format::readable;
use proffer_records::outcome;
use proffer_registry::{Change, MastersChange, Registry};
use proffer_types::access::{Protection, Subtree};
use proffer_types::command::Entry;
use proffer_types::event::LaunchKind;
use proffer_types::states::FrameworkPhase;
use proffer_types::{
    Action, AgentId, AgentService, Caller, CellTag, ExecutorId, FrameworkId, LaunchId, Object, Reason, Role,
    Sight, TaskId, TaskState,
};
use proffer_wire::admin::v1 as pb;

pub use self::feed::{Batch, Feed, HIDDEN_MAX, Lost};

/// A place in the order of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    /// The log index.
    pub index: u64,
    /// The place among what became true at that index.
    pub ordinal: u32,
}

impl Cursor {
    /// Reads `INDEX.ORDINAL`, or `INDEX` for the end of what became true at that index.
    pub fn parse(text: &str) -> Option<Self> {
        let (index, ordinal) = text.split_once('.').unwrap_or((text, ""));
        let ordinal = if ordinal.is_empty() { u32::MAX } else { ordinal.parse().ok()? };
        Some(Self { index: index.parse().ok()?, ordinal })
    }
}

impl std::fmt::Display for Cursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.index, self.ordinal)
    }
}

/// One thing that became true.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Its place.
    pub at: Cursor,
    /// Wall time at the leader, for display (milliseconds since 1970).
    pub wall_ms: u64,
    cell: CellTag,
    /// The task or executor it is about.
    subject: Option<Subject>,
    /// What its agent or framework calls itself; the whole text of a change of who may come in.
    name: String,
    whose: Whose,
    fact: Fact,
}

/// What happened.
#[derive(Clone, Debug, PartialEq)]
enum Fact {
    Changed(Change),
    /// A master became the leader. The log does not say which, so only a master that was running at the time knows.
    Elected {
        term: u64,
        leader: Option<u64>,
    },
}

/// Whom an event is of, and so who is told.
#[derive(Clone, Debug, PartialEq)]
enum Whose {
    /// The cluster's and its masters'.
    Clusters,
    Agents,
    /// A framework's, in all of its roles.
    Frameworks {
        owner: Caller,
        roles: Vec<Role>,
    },
    /// A task's or an executor's.
    Launch {
        owner: Caller,
        role: Role,
    },
    /// Of those who may view the volumes of this role.
    Volumes(Role),
    /// Of those who administer these parts of the role tree: seeing everything else is not enough.
    Administrators(Vec<Subtree>),
    /// Nobody knows. Only those are told who see everything.
    Unknown,
}

impl Whose {
    fn is_seen(&self, sight: &Sight) -> bool {
        match self {
            Self::Administrators(parts) => access::is_seen(parts, sight),
            _ if sight.sees_all() => true,
            Self::Clusters => sight.may(Action::ViewCluster, Object::Any),
            Self::Agents => sight.may(Action::ViewAgents, Object::Any),
            Self::Frameworks { owner, roles } => {
                let sees =
                    |role: &Role| sight.sees(Action::ViewFrameworks, role, || owner.is(sight.caller()));
                roles.iter().any(sees)
            }
            Self::Launch { owner, role } => sight.sees(Action::ViewTasks, role, || owner.is(sight.caller())),
            Self::Volumes(role) => sight.sees_volumes(role),
            Self::Unknown => false,
        }
    }
}

/// Whether no event is hidden from somebody.
pub fn are_all_seen(sight: &Sight) -> bool {
    sight.sees_all() && sight.may(Action::ChangeAccess, Object::Cluster)
}

/// What a launch is.
#[derive(Clone, Debug, PartialEq)]
enum Subject {
    Task(TaskId),
    Executor(ExecutorId),
}

/// What an entry made true that operators are told of. `registry` is the state right after it.
pub fn of(registry: &Registry, index: u64, entry: &Entry, changes: Vec<Change>) -> Vec<Event> {
    let wall_ms = entry.wall_ms;
    let cell = registry.cluster().unwrap_or_default().tag();
    let mut events = Vec::new();
    // An executor's record goes with the entry that ends it.
    let ended: BTreeMap<LaunchId, ExecutorId> = changes
        .iter()
        .filter_map(|change| match change {
            Change::ExecutorEnded { launch, executor, .. } => Some((*launch, executor.clone())),
            _ => None,
        })
        .collect();
    // Where nobody is asked who he is, nothing is hidden.
    let hides = registry.access().protection() != Protection::Off;
    let freed: BTreeMap<LaunchId, Role> = changes
        .iter()
        .filter(|_| hides)
        .filter_map(|change| match change {
            Change::ResourcesReturned { launch, role, .. } => Some((*launch, role.clone())),
            _ => None,
        })
        .collect();
    for (ordinal, change) in changes.into_iter().enumerate() {
        let launch = launch_of(&change);
        let subject = launch.and_then(|launch| match ended.get(&launch) {
            Some(executor) => Some(Subject::Executor(executor.clone())),
            None => subject_of(registry, launch, &change),
        });
        if kind(&change, subject.as_ref()).is_none() {
            continue;
        }
        let at = Cursor { index, ordinal: u32::try_from(ordinal).unwrap_or(u32::MAX) };
        let name = match &change {
            Change::Access(change) => access::text(registry, &entry.caller, change),
            change => name_of(registry, change),
        };
        let role =
            || launch.and_then(|id| registry.task(id).map(|task| &task.role).or_else(|| freed.get(&id)));
        let whose = match &change {
            Change::Access(change) => Whose::Administrators(access::parts(registry.access(), change)),
            change if hides => whose(registry, change, role),
            _ => Whose::Unknown,
        };
        events.push(Event { at, wall_ms, cell, subject, name, whose, fact: Fact::Changed(change) });
    }
    events
}

/// The event for the empty entry with which a leader starts its term; `None` for the election that forms the cluster.
pub fn elected(
    registry: &Registry,
    index: u64,
    term: u64,
    leader: Option<u64>,
    wall_ms: u64,
) -> Option<Event> {
    Some(Event {
        at: Cursor { index, ordinal: 0 },
        wall_ms,
        cell: registry.cluster()?.tag(),
        subject: None,
        name: String::new(),
        whose: Whose::Clusters,
        fact: Fact::Elected { term, leader },
    })
}

/// `role` finds the role of the change's launch.
fn whose<'a>(registry: &Registry, change: &Change, role: impl FnOnce() -> Option<&'a Role>) -> Whose {
    let launch = launch_of(change);
    let record = framework_of(change).or_else(|| registry.task(launch?).map(|task| task.framework));
    let record = record.and_then(|id| registry.framework(id));
    let owner = || record.map(|framework| framework.owner.clone()).unwrap_or_default();
    match change {
        Change::RoleChanged { role, .. } => Whose::Frameworks { owner: owner(), roles: vec![role.clone()] },
        Change::VolumeChanged { name, .. } => Whose::Volumes(name.role().clone()),
        _ if launch.is_some() => role().map_or(Whose::Unknown, |role| {
            let role = role.clone();
            Whose::Launch { owner: owner(), role }
        }),
        _ if framework_of(change).is_some() => {
            let roles = record.map(|framework| framework.info.roles.clone()).unwrap_or_default();
            Whose::Frameworks { owner: owner(), roles }
        }
        _ if agent_of(change).is_some() => Whose::Agents,
        _ => Whose::Clusters,
    }
}

/// The word for it; `None` for what is only bookkeeping.
fn kind(change: &Change, subject: Option<&Subject>) -> Option<&'static str> {
    let is_executor = matches!(subject, Some(Subject::Executor(_)));
    Some(match change {
        Change::Formed => "CLUSTER_FORMED",
        Change::Masters(change) => match change {
            MastersChange::Upgraded { .. } => "UPGRADE_FINISHED",
            MastersChange::Added { .. } => "MASTER_ADDED",
            MastersChange::Removed { .. } => "MASTER_REMOVED",
            MastersChange::Moved { .. } => "MASTER_MOVED",
            MastersChange::Left { .. } => "MASTER_LEFT",
        },
        Change::Access(change) => return access::kind(change),
        Change::AgentRegistered { repeated: false, .. } => "AGENT_REGISTERED",
        Change::AgentAttached { .. } => "AGENT_ATTACHED",
        Change::ContactChanged { contact: proffer_types::agent::Contact::Suspect, .. } => "AGENT_SUSPECT",
        Change::AgentUnreachable { .. } => "AGENT_UNREACHABLE",
        Change::AgentRemoved { .. } => "AGENT_REMOVED",
        Change::ServiceChanged { .. } => "AGENT_SERVICE",
        Change::RoleChanged { .. } => "ROLE_CHANGED",
        Change::VolumeChanged { state: Some(_), .. } => "VOLUME_CHANGED",
        Change::VolumeChanged { state: None, .. } => "VOLUME_REMOVED",
        Change::FrameworkAdded { .. } => "FRAMEWORK_REGISTERED",
        Change::SessionOpened { .. } => "FRAMEWORK_SESSION",
        Change::FrameworkReconnected { .. } => "FRAMEWORK_CONNECTED",
        Change::FrameworkDisconnected { .. } => "FRAMEWORK_DISCONNECTED",
        Change::FrameworkUpdated { .. } => "FRAMEWORK_UPDATED",
        Change::FrameworkCompleted { .. } => "FRAMEWORK_COMPLETED",
        Change::TaskLaunched { .. } if is_executor => "EXECUTOR_LAUNCHED",
        Change::KillOrdered { .. } if is_executor => "EXECUTOR_KILL_ORDERED",
        Change::StatusChanged { .. } if is_executor => "EXECUTOR_STATUS",
        Change::TaskLaunched { .. } => "TASK_LAUNCHED",
        Change::KillOrdered { .. } => "TASK_KILL_ORDERED",
        Change::StatusChanged { .. } => "TASK_STATUS",
        _ => return None,
    })
}

fn launch_of(change: &Change) -> Option<LaunchId> {
    match change {
        Change::TaskLaunched { launch, .. }
        | Change::KillOrdered { launch, .. }
        | Change::StatusChanged { launch, .. } => Some(*launch),
        _ => None,
    }
}

fn agent_of(change: &Change) -> Option<AgentId> {
    match change {
        Change::AgentRegistered { agent, .. }
        | Change::AgentAttached { agent, .. }
        | Change::ContactChanged { agent, .. }
        | Change::AgentUnreachable { agent }
        | Change::AgentRemoved { agent }
        | Change::ServiceChanged { agent, .. }
        | Change::VolumeChanged { agent, .. }
        | Change::TaskLaunched { agent, .. }
        | Change::KillOrdered { agent, .. }
        | Change::StatusChanged { agent, .. } => Some(*agent),
        _ => None,
    }
}

fn framework_of(change: &Change) -> Option<FrameworkId> {
    match change {
        Change::FrameworkAdded { framework }
        | Change::SessionOpened { framework, .. }
        | Change::FrameworkReconnected { framework }
        | Change::FrameworkDisconnected { framework }
        | Change::FrameworkUpdated { framework }
        | Change::FrameworkCompleted { framework, .. }
        | Change::TaskLaunched { framework, .. }
        | Change::StatusChanged { framework, .. } => Some(*framework),
        _ => None,
    }
}

fn subject_of(registry: &Registry, launch: LaunchId, change: &Change) -> Option<Subject> {
    if let Some(task) = registry.task(launch) {
        return Some(match &task.kind {
            LaunchKind::Executor(executor) => Subject::Executor(executor.clone()),
            LaunchKind::Task | LaunchKind::TaskOf(_) => Subject::Task(task.task_id.clone()),
        });
    }
    // It was retired by the very same entry.
    let framework = framework_of(change)?;
    let task = registry.history_of_framework(framework).filter(|task| task.launch_id == launch).last()?;
    Some(Subject::Task(task.task_id.clone()))
}

fn name_of(registry: &Registry, change: &Change) -> String {
    match change {
        Change::AgentRegistered { agent, .. }
        | Change::AgentAttached { agent, .. }
        | Change::ContactChanged { agent, .. }
        | Change::AgentUnreachable { agent }
        | Change::TaskLaunched { agent, .. }
        | Change::KillOrdered { agent, .. }
        | Change::VolumeChanged { agent, .. }
        | Change::ServiceChanged { agent, .. } => {
            registry.agent(*agent).map(|agent| agent.info.hostname.clone()).unwrap_or_default()
        }
        Change::FrameworkAdded { framework }
        | Change::SessionOpened { framework, .. }
        | Change::FrameworkReconnected { framework }
        | Change::FrameworkDisconnected { framework }
        | Change::FrameworkUpdated { framework }
        | Change::FrameworkCompleted { framework, .. } => {
            registry.framework(*framework).map(|framework| framework.info.name.clone()).unwrap_or_default()
        }
        _ => String::new(),
    }
}

impl Event {
    fn kind(&self) -> &'static str {
        match &self.fact {
            Fact::Changed(change) => kind(change, self.subject.as_ref()).unwrap_or_default(),
            Fact::Elected { .. } => "LEADER_CHANGED",
        }
    }

    /// The group of kinds that the dashboard filters by.
    pub fn topic(&self) -> &'static str {
        match self.kind().split('_').next() {
            Some("TASK" | "EXECUTOR") => "tasks",
            Some("AGENT" | "VOLUME") => "agents",
            Some("FRAMEWORK") => "frameworks",
            Some("ACCESS") => "access",
            _ => "masters",
        }
    }

    /// Whether it is a step of a task's normal start, up to its first passing checks.
    pub fn is_normal_start(&self) -> bool {
        match self.change() {
            Some(Change::TaskLaunched { .. }) => true,
            Some(Change::StatusChanged { from, status, .. }) => {
                use proffer_types::TaskState::{Running, Staging, Starting};
                let is_up = |state| matches!(state, Staging | Starting | Running);
                let is_failing =
                    status.healthy == Some(false) || (*from == Running && status.ready == Some(false));
                is_up(*from)
                    && is_up(status.state)
                    && !is_failing
                    && matches!(
                        Reason::from_name(status.reason_word()),
                        Some(Reason::None | Reason::CheckChanged)
                    )
            }
            _ => false,
        }
    }

    /// Whether somebody may be told.
    fn is_seen(&self, sight: &Sight) -> bool {
        self.whose.is_seen(sight)
    }

    /// The change of the state; `None` for an election.
    pub fn change(&self) -> Option<&Change> {
        match &self.fact {
            Fact::Changed(change) => Some(change),
            Fact::Elected { .. } => None,
        }
    }

    /// The launch that it is about.
    pub fn launch(&self) -> Option<LaunchId> {
        self.change().and_then(launch_of)
    }

    /// As operators are told.
    pub fn told(&self) -> pb::Event {
        let mut event = pb::Event {
            index: self.at.index,
            ordinal: self.at.ordinal,
            kind: self.kind().into(),
            wall_ms: self.wall_ms,
            ..pb::Event::default()
        };
        let change = match &self.fact {
            Fact::Changed(change) => change,
            Fact::Elected { term, leader } => {
                let who = leader.map_or_else(|| "a master".to_owned(), |id| format!("master {id}"));
                return pb::Event { text: format!("{who} was elected leader for term {term}"), ..event };
            }
        };
        match change {
            Change::StatusChanged { status, .. } => {
                (event.state, event.reason) = (status.state.name().into(), status.reason_word().into());
                (event.exit_code, event.signal) = (status.exit_code, status.signal);
            }
            Change::FrameworkCompleted { reason, .. } => {
                (event.state, event.reason) = (FrameworkPhase::Completed.into(), reason.name().into());
            }
            Change::VolumeChanged { state: Some(state), .. } => event.state = state.name().into(),
            Change::TaskLaunched { .. } => event.state = TaskState::Staging.name().into(),
            Change::ServiceChanged { service, .. } => event.state = service.name().into(),
            _ => {}
        }
        match &self.subject {
            Some(Subject::Task(task)) => event.task_id = task.to_string(),
            Some(Subject::Executor(executor)) => event.executor_id = executor.to_string(),
            None => {}
        }
        match (agent_of(change), framework_of(change)) {
            (Some(_), _) => event.hostname.clone_from(&self.name),
            (None, Some(_)) => event.framework_name.clone_from(&self.name),
            (None, None) => {}
        }
        pb::Event {
            framework_id: framework_of(change).unwrap_or_default().0,
            agent_id: agent_of(change).unwrap_or_default().0,
            launch_id: launch_of(change).unwrap_or_default().0,
            text: self.text(change),
            ..event
        }
    }

    fn text(&self, change: &Change) -> String {
        let named = |id: String| if self.name.is_empty() { id } else { format!("{id} ({})", self.name) };
        let framework_id = framework_of(change).map(|id| id.text(self.cell)).unwrap_or_default();
        let framework = named(framework_id.clone());
        let agent = named(agent_of(change).map(|id| id.text(self.cell)).unwrap_or_default());
        let (what, name) = match &self.subject {
            Some(Subject::Task(task)) => ("task", task.as_str()),
            Some(Subject::Executor(executor)) => ("executor", executor.as_str()),
            None => ("task", "?"),
        };
        match change {
            Change::Formed => "the cluster is formed".into(),
            Change::Masters(change) => masters_text(change),
            Change::Access(_) => self.name.clone(),
            Change::AgentRegistered { .. } => format!("agent {agent} registered"),
            Change::AgentAttached { returned: true, .. } => format!("agent {agent} is reachable again"),
            Change::AgentAttached { .. } => format!("agent {agent} connected"),
            Change::ContactChanged { .. } => format!("agent {agent} is not responding"),
            Change::AgentUnreachable { .. } => format!("agent {agent} is unreachable"),
            Change::AgentRemoved { .. } => format!("agent {agent} was removed"),
            Change::ServiceChanged { service, windows, .. } => {
                let planned = match windows {
                    0 => String::new(),
                    1 => "; 1 maintenance window is scheduled".to_owned(),
                    windows => format!("; {windows} maintenance windows are scheduled"),
                };
                let what = match service {
                    AgentService::Active => "is active",
                    AgentService::Deactivated => "is deactivated",
                    AgentService::Draining(_) => "is draining",
                    AgentService::Drained(_) => "is drained",
                };
                format!("agent {agent} {what}{planned}")
            }
            Change::RoleChanged { role, settings } => {
                format!("role {}", proffer_types::roles::RoleChange::to(role.clone(), (**settings).clone()))
            }
            Change::VolumeChanged { name, state: Some(state), .. } => {
                format!("volume {name} is {} on agent {agent}", state.name())
            }
            Change::VolumeChanged { name, .. } => format!("volume {name} was removed from agent {agent}"),
            Change::FrameworkAdded { .. } => format!("framework {framework} registered"),
            Change::SessionOpened { .. } => format!("framework {framework} opened a session"),
            Change::FrameworkReconnected { .. } => format!("framework {framework} reconnected"),
            Change::FrameworkDisconnected { .. } => format!("framework {framework} disconnected"),
            Change::FrameworkUpdated { .. } => format!("framework {framework} was updated"),
            Change::FrameworkCompleted { reason, .. } => {
                format!("framework {framework} completed: {}", reason.name().replace('_', " "))
            }
            Change::TaskLaunched { resources, .. } => {
                let resources = readable(resources);
                format!("{what} {framework_id}/{name} was launched on {agent} with {resources}")
            }
            Change::KillOrdered { .. } => format!("{what} {name} is being killed on {agent}"),
            Change::StatusChanged { from, status, .. } => {
                let mut text = format!("{what} {framework_id}/{name}: {} after {}", status.state, from);
                let outcome = outcome(status.reason_word(), status.exit_code, status.signal);
                if !outcome.is_empty() {
                    text.push_str(&format!(", {outcome}"));
                }
                if !status.message.is_empty() {
                    text.push_str(&format!(": {}", status.message));
                }
                text
            }
            _ => String::new(),
        }
    }
}

fn masters_text(change: &MastersChange) -> String {
    match change {
        MastersChange::Upgraded { level } => {
            format!("the upgrade is finished: the cluster version is {level}")
        }
        MastersChange::Added { master, replaces: Some(old) } => {
            format!("master {} was added to replace master {}", master.0, old.0)
        }
        MastersChange::Added { master, replaces: None } => format!("master {} was added", master.0),
        MastersChange::Removed { master } => format!("master {} was removed", master.0),
        MastersChange::Moved { master } => format!("master {} changed its address", master.0),
        MastersChange::Left { master } => format!("master {} has left", master.0),
    }
}
