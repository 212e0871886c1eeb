//! The replicated state and its queries.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_types::access::NodeRole;
use proffer_types::agent::holdings_digest;
use proffer_types::command::Answer;
use proffer_types::event::Group;
use proffer_types::framework::SERVICES_NAME;
use proffer_types::level;
use proffer_types::maintenance::{AfterDrain, Drain, GUARD_PREFIX, GoneAgent, Window};
use proffer_types::record::{Task, TaskSpec};
use proffer_types::snapshot::Meta;
use proffer_types::volume::{PersistentVolume, VolumeName};
use proffer_types::{
    Agent, AgentId, AgentService, Caller, ClusterId, ClusterTime, ExecutorId, Framework, FrameworkId,
    LaunchId, Master, MasterId, RequestId, SessionId, SpecDigest, TaskId,
};

use crate::access::Access;
use crate::store::Store;
use crate::table::{Keys, Lookup, Table};

/// All ids come from one counter. Above this bit is the recovery generation; the bits below it last for 890 years at
/// 10,000 ids a second.
pub(crate) const GENERATION_SHIFT: u32 = 48;

/// The replicated state of a cluster, equal on all masters that have applied the same entries.
///
/// Cloning is cheap, because clones share structure. Snapshots, reads and hashes use a clone, on another thread, while
/// this one is changed.
#[derive(Clone)]
pub struct Registry {
    pub(crate) meta: Meta,
    pub(crate) agents: Table<AgentId, Agent>,
    pub(crate) frameworks: Table<FrameworkId, Framework>,
    /// The current session of each framework.
    pub(crate) sessions: Table<SessionId, Session>,
    /// The stored state of each framework that has any.
    pub(crate) stores: Table<FrameworkId, Store>,
    pub(crate) admin_answers: Table<RequestId, AdminAnswer>,
    pub(crate) specs: Table<(FrameworkId, SpecDigest), SpecUse>,
    /// Tasks until they are terminal and acknowledged, and executors until they are terminal.
    pub(crate) tasks: Table<LaunchId, Task>,
    /// The history, in the order in which records were moved here.
    pub(crate) finished: Table<u64, Task>,
    /// Agents that operators have removed.
    pub(crate) gone: Table<AgentId, GoneAgent>,
    /// Volumes whose agents were removed.
    pub(crate) lost: Table<VolumeName, PersistentVolume>,
    /// The settings of roles, except for defaults.
    pub(crate) roles: Table<proffer_types::Role, proffer_types::roles::RoleSettings>,
    pub(crate) networks: Table<u64, proffer_types::network::NamedNetwork>,
    pub(crate) access: Access,
    pub(crate) index: Index,
}

/// A framework's session, with the stored answers to calls that may be repeated.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Session {
    pub(crate) framework: FrameworkId,
    pub(crate) origin: RequestId,
    pub(crate) done_below: u64,
    pub(crate) answers: Table<u64, Answer>,
}

/// The stored answer to an operator's call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AdminAnswer {
    pub(crate) until: ClusterTime,
    pub(crate) answer: Answer,
}

/// A spec in use by one framework.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SpecUse {
    pub(crate) spec: Arc<TaskSpec>,
    /// Encoded size. It counts towards the framework's limit while a live task uses the spec.
    pub(crate) bytes: u64,
    /// Live tasks that use it.
    pub(crate) tasks: u64,
    /// Finished tasks that use it.
    pub(crate) finished: u64,
}

/// Indexes over the tables. They are derived, so neither snapshots nor hashes contain them.
#[derive(Clone, Default)]
pub(crate) struct Index {
    pub(crate) instances: Lookup<RequestId, AgentId>,
    pub(crate) origins: Lookup<(Caller, RequestId), FrameworkId>,
    /// Frameworks that subscribed by name and are not completed.
    pub(crate) named: Keys<(String, FrameworkId)>,
    pub(crate) names: Lookup<(FrameworkId, TaskId), LaunchId>,
    pub(crate) of_framework: Keys<(FrameworkId, LaunchId)>,
    /// Live executors.
    pub(crate) executors: Keys<(FrameworkId, AgentId, ExecutorId, LaunchId)>,
    /// Live tasks and executors.
    pub(crate) live_on_agent: Keys<(AgentId, LaunchId)>,
    pub(crate) finished: crate::history::FinishedIndex,
    pub(crate) counts: Lookup<FrameworkId, Counts>,
    /// Completed frameworks, oldest first.
    pub(crate) completed: Keys<(ClusterTime, FrameworkId)>,
    /// Completed frameworks without tasks, oldest first.
    pub(crate) settled: Keys<(ClusterTime, FrameworkId)>,
    pub(crate) admin_until: Keys<(ClusterTime, RequestId)>,
    /// The agents that have a volume with a name, in any state.
    pub(crate) volumes: Keys<(VolumeName, AgentId)>,
}

/// Numbers of records of one framework.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) tasks: u64,
    pub(crate) finished: u64,
}

/// An order for an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    /// Start a task or an executor; the details are in its record.
    Launch {
        /// Number in the agent's sequence of orders.
        agent_seq: u64,
        launch: LaunchId,
    },
    /// Kill a task.
    Kill {
        /// Number in the agent's sequence of orders.
        agent_seq: u64,
        launch: LaunchId,
        /// Time between SIGTERM and SIGKILL (milliseconds).
        grace_ms: u64,
    },
}

impl Order {
    /// Number in the agent's sequence of orders.
    pub fn agent_seq(&self) -> u64 {
        match self {
            Self::Launch { agent_seq, .. } | Self::Kill { agent_seq, .. } => *agent_seq,
        }
    }
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let meta = &self.meta;
        f.debug_struct("Registry")
            .field("applied", &meta.applied)
            .field("time", &meta.time)
            .field("agents", &self.agents.len())
            .field("frameworks", &self.frameworks.len())
            .field("tasks", &self.tasks.len())
            .field("finished", &self.finished.len())
            .finish_non_exhaustive()
    }
}

impl Default for Registry {
    fn default() -> Self {
        Self {
            meta: Meta { level: level::FIRST, ..Meta::default() },
            agents: Table::default(),
            frameworks: Table::default(),
            sessions: Table::default(),
            stores: Table::default(),
            admin_answers: Table::default(),
            specs: Table::default(),
            tasks: Table::default(),
            finished: Table::default(),
            gone: Table::default(),
            lost: Table::default(),
            roles: Table::default(),
            networks: Table::default(),
            access: Access::default(),
            index: Index::default(),
        }
    }
}

impl Registry {
    /// The empty state, before the first entry.
    pub fn new() -> Self {
        Self::default()
    }

    /// The cluster's id, once it has been formed.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.meta.cluster
    }

    /// The masters, by id.
    pub fn masters(&self) -> &[Master] {
        &self.meta.masters
    }

    /// One master.
    pub fn master(&self, id: MasterId) -> Option<&Master> {
        self.meta.masters.iter().find(|master| master.id == id)
    }

    /// The masters that have the cluster's keys: those that have joined and were not revoked, and those of which only their
    /// certificates say it.
    pub fn masters_with_keys(&self) -> BTreeSet<MasterId> {
        let is_revoked = |id| {
            let mut nodes = self.access.nodes().filter(|node| node.role == NodeRole::Master(id)).peekable();
            nodes.peek().is_some() && nodes.all(|node| node.revoked)
        };
        let joined = self.access.nodes().filter_map(|node| match node.role {
            NodeRole::Master(id) => Some(id),
            NodeRole::Agent(_) => None,
        });
        let members = self.meta.masters.iter().map(|master| master.id);
        joined.chain(members).filter(|id| !is_revoked(*id)).collect()
    }

    /// The level of the log; see [`proffer_types::level`].
    pub fn level(&self) -> u32 {
        self.meta.level
    }

    /// Who may come in.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Cluster time as of the last applied entry.
    pub fn time(&self) -> ClusterTime {
        self.meta.time
    }

    /// Log index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.meta.applied
    }

    /// The highest id that was assigned.
    pub fn last_id(&self) -> u64 {
        self.meta.last_id
    }

    /// One agent.
    pub fn agent(&self, id: AgentId) -> Option<&Agent> {
        self.agents.get(&id)
    }

    /// All agents, by id.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> + '_ {
        self.agents.values()
    }

    /// How many agents there are.
    pub fn agents_len(&self) -> usize {
        self.agents.len()
    }

    /// What is remembered of an agent that an operator has removed.
    pub fn gone_agent(&self, id: AgentId) -> Option<&GoneAgent> {
        self.gone.get(&id)
    }

    /// Agents that operators have removed, by id.
    pub fn gone_agents(&self) -> impl Iterator<Item = &GoneAgent> + '_ {
        self.gone.values()
    }

    /// When the next thing that was decided or planned for an agent is due.
    pub fn service_due(&self, agent: AgentId) -> Option<ClusterTime> {
        let record = self.agent(agent)?;
        let window = record.windows.first().map(Window::drains_at);
        let returns = record.service.drain().and_then(|drain| match drain.then {
            AfterDrain::Return(end) => Some(end.at),
            AfterDrain::Stay | AfterDrain::Remove => None,
        });
        let kill = match &record.service {
            AgentService::Draining(drain) => {
                let left = |task: &&Task| task.kill.is_none_or(|kill| kill.grace_ms > drain.grace_ms(task));
                self.launches_on_agent(agent)
                    .filter(left)
                    .filter_map(|task| self.drain_kills_at(drain, task))
                    .min()
            }
            _ => None,
        };
        let moves = record.claims.incoming.iter().map(|it| it.expires);
        window.into_iter().chain(returns).chain(kill).chain(moves).min()
    }

    pub(crate) fn drain_kills_at(&self, drain: &Drain, task: &Task) -> Option<ClusterTime> {
        (!(drain.waits && self.is_guarded(task))).then(|| drain.kills_at(task))
    }

    /// Whether drains and moves leave it to `proffer-services` to stop this task.
    pub(crate) fn is_guarded(&self, task: &Task) -> bool {
        !task.spec.container.persistent.is_empty()
            && self.name_owner(SERVICES_NAME) == Some(task.framework)
            && self.store(task.framework).get(&format!("{GUARD_PREFIX}{}", task.role)).is_some()
    }

    /// The agent that registered with this instance id.
    pub fn agent_by_instance(&self, instance: RequestId) -> Option<&Agent> {
        self.agent(self.index.instances.get(&instance)?)
    }

    /// A framework, also a completed one.
    pub fn framework(&self, id: FrameworkId) -> Option<&Framework> {
        self.frameworks.get(&id)
    }

    /// All frameworks by id, including completed ones.
    pub fn frameworks(&self) -> impl Iterator<Item = &Framework> + '_ {
        self.frameworks.values()
    }

    /// The framework that `owner` registered with the Subscribe that carried `origin`.
    pub fn framework_by_origin(&self, owner: &Caller, origin: RequestId) -> Option<&Framework> {
        self.framework(self.index.origins.get(&(owner.clone(), origin))?)
    }

    /// Completed frameworks, oldest first.
    pub fn completed_frameworks(&self) -> impl Iterator<Item = &Framework> + '_ {
        self.index.completed.iter().filter_map(|(_, id)| self.framework(*id))
    }

    /// The random id of the Subscribe that opened a current session.
    pub fn session_origin(&self, session: SessionId) -> Option<RequestId> {
        self.sessions.get(&session).map(|s| s.origin)
    }

    /// The record of a launch that is not in the history yet.
    pub fn task(&self, launch: LaunchId) -> Option<&Task> {
        self.tasks.get(&launch)
    }

    /// All tasks and executors that are not in the history yet, by launch id.
    pub fn launches(&self) -> impl Iterator<Item = &Task> + '_ {
        self.tasks.values()
    }

    /// All tasks that are not in the history yet, by launch id.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> + '_ {
        self.launches().filter(|task| !task.is_executor())
    }

    /// All live executors, by launch id.
    pub fn executors(&self) -> impl Iterator<Item = &Task> + '_ {
        self.index.executors.iter().filter_map(|(.., launch)| self.task(*launch))
    }

    /// The launches that were added, changed or removed since `before`. If that is an earlier clone of this registry, the
    /// cost depends only on their number.
    pub fn launches_changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = LaunchId> + 'a {
        self.tasks.changed_since(&before.tasks).copied()
    }

    /// The same for agents.
    pub fn agents_changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = AgentId> + 'a {
        self.agents.changed_since(&before.agents).copied()
    }

    /// The number of records in [`Self::launches`].
    pub fn tasks_len(&self) -> usize {
        self.tasks.len()
    }

    /// The framework's task with this id, unless it is in the history.
    pub fn task_by_name(&self, framework: FrameworkId, task: &TaskId) -> Option<&Task> {
        self.task(self.index.names.get(&(framework, task.clone()))?)
    }

    /// The framework's newest live executor with this id on the agent. An older one may still be ending; it
    /// gets no more tasks.
    pub fn executor(&self, framework: FrameworkId, agent: AgentId, executor: &ExecutorId) -> Option<&Task> {
        let key = |launch| (framework, agent, executor.clone(), LaunchId(launch));
        let (.., launch) = self.index.executors.range(key(0)..=key(u64::MAX)).last()?;
        self.task(*launch)
    }

    /// A framework's executors on an agent.
    pub fn executors_on(&self, framework: FrameworkId, agent: AgentId) -> impl Iterator<Item = &Task> + '_ {
        let least = ExecutorId::new(" ").expect("a space is the lowest valid name");
        let first = (framework, agent, least, LaunchId(0));
        let own =
            self.index.executors.range(first..).take_while(move |key| (key.0, key.1) == (framework, agent));
        own.filter_map(|(.., launch)| self.task(*launch))
    }

    /// A framework's tasks and executors that are not in the history yet, by launch id.
    pub fn launches_of_framework(&self, framework: FrameworkId) -> impl Iterator<Item = &Task> + '_ {
        let keys = (framework, LaunchId(0))..=(framework, LaunchId(u64::MAX));
        self.index.of_framework.range(keys).filter_map(|(_, launch)| self.task(*launch))
    }

    /// A framework's tasks that are not in the history yet, by launch id.
    pub fn tasks_of_framework(&self, framework: FrameworkId) -> impl Iterator<Item = &Task> + '_ {
        self.launches_of_framework(framework).filter(|task| !task.is_executor())
    }

    /// The live tasks and executors on an agent, which use its resources, by launch id.
    pub fn launches_on_agent(&self, agent: AgentId) -> impl Iterator<Item = &Task> + '_ {
        let keys = (agent, LaunchId(0))..=(agent, LaunchId(u64::MAX));
        self.index.live_on_agent.range(keys).filter_map(|(_, launch)| self.task(*launch))
    }

    /// The live tasks on an agent, by launch id.
    pub fn tasks_on_agent(&self, agent: AgentId) -> impl Iterator<Item = &Task> + '_ {
        self.launches_on_agent(agent).filter(|task| !task.is_executor())
    }

    /// The history of tasks, oldest first.
    pub fn history(&self) -> impl Iterator<Item = &Task> + '_ {
        self.finished.values().filter(|task| !task.is_executor())
    }

    /// The history of executors, oldest first.
    pub fn executor_history(&self) -> impl Iterator<Item = &Task> + '_ {
        self.finished.values().filter(|task| task.is_executor())
    }

    /// The history of a framework's tasks, oldest first.
    pub fn history_of_framework(&self, framework: FrameworkId) -> impl Iterator<Item = &Task> + '_ {
        let tasks =
            self.index.finished.of_framework(framework).filter_map(|number| self.finished.get(&number));
        tasks.filter(|task| !task.is_executor())
    }

    /// The stored answer to a call of a current session.
    pub fn answer(&self, session: SessionId, seq: u64) -> Option<&Answer> {
        self.sessions.get(&session)?.answers.get(&seq)
    }

    /// The highest `seq` that a current session is known to have used, or 0. A new call needs a higher one: a lower one
    /// without a stored answer is refused as a late copy.
    pub fn last_seq(&self, session: SessionId) -> u64 {
        let Some(session) = self.sessions.get(&session) else { return 0 };
        let stored = session.answers.iter().map(|(seq, _)| *seq).last().unwrap_or(0);
        stored.max(session.done_below.saturating_sub(1))
    }

    /// The clients of a current session have the answers to all its calls with lower numbers than this.
    pub fn done_below(&self, session: SessionId) -> u64 {
        self.sessions.get(&session).map_or(0, |session| session.done_below)
    }

    /// The stored answer to an operator's request.
    pub fn admin_answer(&self, request: RequestId) -> Option<&Answer> {
        self.admin_answers.get(&request).map(|stored| &stored.answer)
    }

    /// The digest that an agent must report if it agrees with this state and has received its orders up to `last_seq`.
    /// It covers the agent's live launches, each with the agent's newest `task_seq`.
    pub fn digest_of_agent(&self, agent: AgentId, last_seq: u64) -> u64 {
        let seen = self.launches_on_agent(agent).filter(|task| task.agent_seq <= last_seq);
        holdings_digest(seen.map(|task| (task.launch_id, agent_task_seq(task))))
    }

    /// The orders for an agent that has received those up to `after_seq`: later launches, each with its whole group,
    /// and the kill orders of all live tasks, even if it has received them.
    pub fn orders_for(&self, agent: AgentId, after_seq: u64) -> Vec<Order> {
        let mut orders = Vec::new();
        for task in self.launches_on_agent(agent) {
            // The numbers of a group's members follow one another as their launches do.
            let last_of_group = |group: Group| {
                task.agent_seq + (group.first.0 + u64::from(group.size) - 1) - task.launch_id.0
            };
            if task.group.map_or(task.agent_seq, last_of_group) > after_seq {
                orders.push(Order::Launch { agent_seq: task.agent_seq, launch: task.launch_id });
            }
            if let Some(kill) = task.kill {
                let (agent_seq, grace_ms) = (kill.agent_seq, kill.grace_ms);
                orders.push(Order::Kill { agent_seq, launch: task.launch_id, grace_ms });
            }
        }
        orders.sort_by_key(Order::agent_seq);
        orders
    }

    /// Whether the masters acknowledge statuses on the framework's behalf: it is completed, or it is disconnected and
    /// ends with its tasks.
    pub fn acknowledges_for(&self, framework: FrameworkId) -> bool {
        use proffer_types::FrameworkState as S;
        self.framework(framework).is_none_or(|f| match f.state {
            S::Connected => false,
            S::Disconnected { .. } => f.info.ends_with_tasks,
            S::Completed { .. } => true,
        })
    }

    pub(crate) fn counts(&self, framework: FrameworkId) -> Counts {
        self.index.counts.get(&framework).unwrap_or_default()
    }
}

/// The newest `task_seq` that the agent has reported for the task, or 0.
pub(crate) fn agent_task_seq(task: &Task) -> u32 {
    task.agent_status().map_or(0, |status| status.task_seq)
}
