//! What must hold whatever happens, and what must come right once the faults end.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use proffer_client::core::{CallError, Operation, Reply as SdkReply, TaskView};
use proffer_registry::{Difference, Registry};
use proffer_types::access::TokenId;
use proffer_types::event::{Group, LaunchKind, Reply};
use proffer_types::{Agent, AgentService, AgentState, FrameworkId, LaunchId, TaskId, TaskState};

use super::world::World;

/// How much of everything a seed saw.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Things that happened.
    pub events: u64,
    /// Terms in which somebody led.
    pub leaderships: u64,
    /// Crashes of masters.
    pub crashes: u64,
    /// … that lost unsynced writes.
    pub lossy_crashes: u64,
    /// Masters that ended because their disk failed.
    pub disk_faults: u64,
    /// Crashes of agents' processes.
    pub agent_crashes: u64,
    /// Crashes of a node's core, one before each effect of a story.
    pub node_crashes: u64,
    /// Restarts of agents' hosts.
    pub reboots: u64,
    /// Crashes of frameworks.
    pub framework_crashes: u64,
    /// Entries applied, by whoever was first.
    pub entries: u64,
    /// Changes of the masters.
    pub master_changes: u64,
    /// Snapshots made.
    pub images: u64,
    /// Snapshots installed.
    pub installs: u64,
    /// Proposals that failed for certain.
    pub failed: u64,
    /// Old messages delivered once more.
    pub replays: u64,
    /// Answers of masters that an error of a library or a proxy replaced.
    pub lost_answers: u64,
    /// Tasks accepted.
    pub launched: u64,
    /// Tasks that ended.
    pub ended: u64,
    /// Updates that authors saw.
    pub updates: u64,
    /// Groups that were started.
    pub groups: u64,
    /// Executors that were started.
    pub executors: u64,
    /// Messages that arrived, in either direction.
    pub messages: u64,
    /// Agents that were drained.
    pub drains: u64,
    /// Tasks that were killed for that.
    pub drain_kills: u64,
    /// Launches that got reserved resources.
    pub reserved: u64,
    /// Launches on revocable resources, …
    pub revocable: u64,
    /// … and those that were evicted.
    pub evicted: u64,
    /// Volumes that agents made, …
    pub volumes_made: u64,
    /// … grew …
    pub volumes_grown: u64,
    /// … and deleted.
    pub volumes_deleted: u64,
    /// Unclaimed volumes that were adopted.
    pub volumes_adopted: u64,
    /// Launches that started on a volume.
    pub volume_users: u64,
    /// … beside another one.
    pub volume_sharers: u64,
    /// Entries that changed dynamic reservations.
    pub reservations_changed: u64,
    /// Nodes that joined.
    pub joined: u64,
    /// Agents that did so while they ran.
    pub enrolled: u64,
    /// Frameworks that an account took over.
    pub taken: u64,
    /// Entries of accounts that had changed meanwhile.
    pub void: u64,
    /// Writes of frameworks' stored state.
    pub state_writes: u64,
    /// New sessions that were opened by name.
    pub takeovers: u64,
    /// What checks said.
    pub checks: u64,
    /// Things that were made for launches before they started.
    pub made: u64,
    /// Entries that changed the settings of roles.
    pub role_changes: u64,
    /// Entries that launched in a role with a limit.
    pub limited: u64,
    /// Demands that frameworks stated.
    pub demands: u64,
    /// Preemption notices, …
    pub notices: u64,
    /// … those that were withdrawn, …
    pub notices_withdrawn: u64,
    /// … and launches that were killed after one.
    pub preempted: u64,
    /// Launches that started in a named network.
    pub network_users: u64,
    /// Launches that were refused because their network was full.
    pub networks_full: u64,
    /// Blocks of addresses that moved to another agent.
    pub blocks_moved: u64,
    /// Networks that were removed.
    pub networks_removed: u64,
    /// Launches that started with GPUs.
    pub gpu_users: u64,
    /// Calls of executors that met a full backlog.
    pub deferrals: u64,
    /// Hash over the whole history.
    pub trace: u64,
}

/// The memory of everything that was promised.
#[derive(Default)]
pub(crate) struct Checker {
    pub(crate) counts: Counts,
    pub(crate) replicas: super::replicas::Replicas,
    leaders: BTreeMap<u64, usize>,
    /// The state after the newest entry that anyone applied.
    pub(super) newest: Rc<Registry>,
    /// Every launch that any entry made.
    launched: BTreeSet<LaunchId>,
    /// The same for tasks, by their names: no framework here uses a name twice.
    launched_tasks: BTreeMap<(FrameworkId, TaskId), LaunchId>,
    /// Tasks that their author was told are refused.
    told_refused: BTreeSet<(FrameworkId, TaskId)>,
    /// Launches that an author was told are accepted.
    told_launched: BTreeSet<LaunchId>,
    /// The terminal status that authors were told, and its position.
    told_terminal: BTreeMap<LaunchId, (TaskState, (u32, u32))>,
    /// The newest status that one life of one framework was told by an update.
    told: BTreeMap<(usize, u64, LaunchId), (u32, u32)>,
    /// How often the program of each launch was started.
    starts: BTreeMap<LaunchId, u32>,
    /// Exit codes of programs that ended by themselves; `None` if they were ended.
    ends: BTreeMap<LaunchId, Option<i32>>,
    /// Launches whose terminal status an author was told in an update.
    updated: BTreeSet<LaunchId>,
    /// The groups, by their first launches.
    groups: BTreeMap<LaunchId, Group>,
    /// The number of the last message of each executor that one life of one framework was told.
    messages: BTreeMap<(usize, u64, LaunchId), u64>,
    /// How many nodes each join token may let in.
    pub(crate) join_tokens: BTreeMap<TokenId, u32>,
    pub(crate) statuses: super::statuses::Statuses,
    pub(crate) writes: super::store::Writes,
    pub(crate) creates: super::claims::Creates,
    pub(crate) absences: super::sharing::Absences,
    pub(crate) fates: super::volumes::Fates,
}

impl Checker {
    pub(crate) fn on_leader(&mut self, term: u64, master: usize, gate_open: bool) {
        let first = *self.leaders.entry(term).or_insert(master);
        assert_eq!(first, master, "term {term} has two leaders");
        self.counts.leaderships += u64::from(gate_open);
    }

    /// An author is told what became of the tasks of an Accept. That must be what the log says: a repeated call that is
    /// executed anew is told of refusals, as its offers are used and its names taken, while the tasks run.
    pub(crate) fn on_accept_answered<'a>(
        &mut self,
        framework: FrameworkId,
        operations: impl Iterator<Item = &'a Operation>,
        result: &Result<SdkReply, CallError>,
    ) {
        let tasks = operations.flat_map(|operation| operation.tasks().map(|(_, task)| &task.task_id));
        let tasks: Vec<&TaskId> = tasks.collect();
        let mut outcomes = match result {
            Ok(SdkReply::Accepted(accepted)) => accepted.tasks().map(|task| task.as_ref().ok()).collect(),
            Ok(SdkReply::Done { .. } | SdkReply::State(_)) => Vec::new(),
            Err(CallError::Refused(_)) => vec![None; tasks.len()],
            // Nobody knows.
            Err(CallError::Ended(_) | CallError::Lost) => return,
        }
        .into_iter();
        for task in tasks {
            let told = outcomes.next().expect("an outcome for each task").copied();
            let name = (framework, task.clone());
            let truth = self.launched_tasks.get(&name).copied();
            assert_eq!(truth, told, "what became of {name:?}: the log, and what its framework is told");
            match told {
                Some(launch) => drop(self.told_launched.insert(launch)),
                None => drop(self.told_refused.insert(name)),
            }
        }
    }

    /// A master answers a call: what it says must have been applied.
    pub(crate) fn on_answer(&mut self, reply: &Reply) {
        if let Reply::Accepted(answer) = reply {
            assert!(
                answer.index <= self.newest.applied(),
                "an answer of entry {}, and only {} are applied",
                answer.index,
                self.newest.applied()
            );
        }
    }

    /// A life of a framework is told of a task. A later life may hear again what an earlier one did not acknowledge.
    pub(crate) fn on_told(&mut self, framework: usize, life: u64, view: &TaskView, update: bool) {
        self.counts.updates += u64::from(update);
        let (state, position) = (view.status.state, view.status.position());
        if update {
            self.statuses.on_update(view);
            let before = self.told.insert((framework, life, view.launch), position);
            let grows = before.is_none_or(|before| before < position);
            assert!(grows, "{:?} was told at {before:?}, then at {position:?}", view.launch);
        }
        if let Some((end, at)) = self.told_terminal.get(&view.launch) {
            let consistent =
                if position == *at { state == *end } else { position < *at && !state.is_terminal() };
            assert!(
                consistent,
                "{:?} was told to be {end} at {at:?}, and now {state} at {position:?}",
                view.launch
            );
        }
        if !state.is_terminal() {
            return;
        }
        self.told_terminal.insert(view.launch, (state, position));
        if update {
            self.updated.insert(view.launch);
        }
        if state == TaskState::Finished || view.status.exit_code.is_some() {
            let truth = self.ends.get(&view.launch).copied().flatten();
            assert_eq!(view.status.exit_code, truth, "{:?} is told to have ended so", view.launch);
        }
    }

    /// A life of a framework hears from an executor: in order, and nothing twice.
    pub(crate) fn on_message(&mut self, framework: usize, life: u64, data: &[u8]) {
        self.counts.messages += 1;
        let word = |at: usize| u64::from_le_bytes(data[at..at + 8].try_into().expect("eight bytes"));
        let (executor, number) = (LaunchId(word(0)), word(8));
        let before = self.messages.insert((framework, life, executor), number);
        assert!(before.is_none_or(|before| before < number), "{executor:?} says {number} after {before:?}");
    }

    pub(crate) fn on_started(&mut self, launch: LaunchId) {
        let starts = self.starts.entry(launch).or_default();
        *starts += 1;
        assert!(*starts == 1, "{launch:?} was started {starts} times");
        assert!(self.launched.contains(&launch), "{launch:?} was started, and no entry launched it");
    }

    pub(crate) fn on_ended(&mut self, launch: LaunchId, code: Option<i32>) {
        self.ends.insert(launch, code);
        self.counts.ended += 1;
    }

    pub(super) fn mix(&mut self, word: u64) {
        self.counts.trace = proffer_simulate::Rng(self.counts.trace ^ word).draw();
    }
}

impl World {
    /// An entry was applied for the first time.
    pub(super) fn check_launches(&mut self, change: &Difference<'_>) {
        let Difference { before, after, old, new, .. } = change;
        let kills = Self::check_service(change);
        let drained = |agent: &&Agent| matches!(agent.service, AgentService::Drained(_));
        let was = |agent: &&Agent| before.agent(agent.id).is_some_and(|before| drained(&before));
        let drains = new.agents().filter(drained).filter(|agent| !was(agent)).count();
        self.checker.counts.drains += drains as u64;
        self.checker.counts.drain_kills += kills;
        for task in new.launches().filter(|task| before.task(task.launch_id).is_none()) {
            if let Some(group) = task.group {
                self.checker.groups.insert(group.first, group);
            }
            if let LaunchKind::TaskOf(executor) = task.kind {
                let by = before
                    .task(executor)
                    .or_else(|| after.task(executor))
                    .expect("it is made with its first task");
                let ends = by.kill.is_some() || by.is_terminal();
                assert!(!ends, "{:?} is for {executor:?}, which ends", task.launch_id);
            }
            assert!(self.checker.launched.insert(task.launch_id), "{:?} was launched twice", task.launch_id);
            if !matches!(task.kind, LaunchKind::Executor(_)) {
                let name = (task.framework, task.task_id.clone());
                assert!(!self.checker.told_refused.contains(&name), "{name:?} was refused, and is launched");
                let before = self.checker.launched_tasks.insert(name.clone(), task.launch_id);
                assert_eq!(before, None, "{name:?} is launched twice");
            }
            self.checker.counts.launched += 1;
            let is_allowed = task.resources.available_to(&task.role) == task.resources;
            assert!(is_allowed, "{:?} of role {} holds {}", task.launch_id, task.role, task.resources);
            self.checker.counts.reserved += u64::from(task.resources.has_reservations());
            self.checker.counts.revocable += u64::from(task.resources.has_revocable());
        }
        for task in old.launches().filter(|task| !task.is_terminal()) {
            let ended = after.task(task.launch_id).is_none_or(|now| now.is_terminal());
            if after.task(task.launch_id).is_some_and(|now| ended && now.status.reason_word() == "evicted") {
                assert!(
                    task.resources.has_revocable(),
                    "{:?} is evicted from regular resources",
                    task.launch_id
                );
                self.checker.counts.evicted += 1;
            }
            let returned = ended && after.agent(task.agent).is_some();
            // Resources come back only when nothing of the task runs any more.
            if returned {
                let host = self.agents.iter().find(|agent| agent.agent_id() == Some(task.agent));
                let runs = host.is_some_and(|agent| agent.runs(task.launch_id));
                assert!(!runs, "{:?} runs, and its resources are free", task.launch_id);
            }
        }
    }

    /// A leader's broker and the state agree.
    pub(crate) fn check_leader(&self, n: usize) {
        let Some(live) = &self.masters[n].live else { return };
        if let Some(broker) = live.replica.broker()
            && let Err(why) = broker.check(live.replica.registry())
        {
            panic!("master {n}: {why}");
        }
        for offer in live.replica.broker().iter().flat_map(|broker| broker.offers()).map(|live| &live.offer) {
            let is_allowed = offer.resources.available_to(&offer.role) == offer.resources;
            assert!(is_allowed, "role {} is offered {}", offer.role, offer.resources);
        }
    }

    /// Whether everything has come right.
    pub(crate) fn has_settled(&self) -> Result<(), String> {
        let leaders: Vec<_> = self.masters.iter().filter_map(|m| m.live.as_ref()).collect();
        let leader = leaders.iter().find(|live| live.replica.broker().is_some()).ok_or("nobody leads")?;
        let registry = leader.replica.registry();
        let broker = leader.replica.broker().ok_or("nobody leads")?;
        let conf = leader.conf();
        if !conf.outgoing.is_empty() || conf.voters.len() % 2 == 0 {
            return Err(format!("the masters change: {conf:?}"));
        }
        for n in conf.members().map(|id| id as usize - 1) {
            let master = &self.masters[n];
            let applied = master.live.as_ref().map_or(0, |live| live.replica.registry().applied());
            if applied + 50 < registry.applied() {
                return Err(format!("master {n} is at {applied} of {}", registry.applied()));
            }
        }
        if let Some(agent) = self.out_of_service().first() {
            return Err(format!("{agent:?} is out of service"));
        }
        let connected: BTreeSet<_> = broker.connected_agents().collect();
        for (n, agent) in self.agents.iter().enumerate() {
            if agent.agent_id().is_none_or(|id| !connected.contains(&id)) {
                return Err(format!("agent {n} has no session"));
            }
        }
        for (n, framework) in self.frameworks.iter().enumerate() {
            let mut instances = self.frameworks.iter().filter(|other| other.first == framework.first);
            let live = instances.any(|other| other.live.as_ref().is_some_and(|live| live.core.is_live()));
            if !live && !framework.over {
                return Err(format!("framework {n} has no stream"));
            }
        }
        for task in registry.launches() {
            let age = registry.time().since_ms(task.created_at);
            let stuck = matches!(
                task.status.state,
                TaskState::Staging | TaskState::Starting | TaskState::Unreachable
            );
            let record = registry.agent(task.agent);
            let waits = record.is_some_and(|a| matches!(a.state, AgentState::Unreachable { .. }));
            if stuck && !waits && age > 10_000 {
                return Err(format!("task {:?} is {} for {age} ms", task.launch_id, task.status.state));
            }
            let ours = self.frameworks.iter().any(|f| f.id == Some(task.framework) && f.live.is_some());
            if ours && task.is_terminal() && age > 30_000 {
                return Err(format!("the end of {:?} is not acknowledged", task.launch_id));
            }
        }
        self.volumes_have_settled(registry)
    }

    /// At the end everything that was promised is there.
    pub(crate) fn check_end(&self) {
        let checker = &self.checker;
        for group in checker.groups.values() {
            let started = group.launches().filter(|launch| checker.starts.contains_key(launch)).count();
            assert!(started == 0 || started == group.size as usize, "{started} of {group:?} were started");
        }
        for (n, agent) in self.agents.iter().enumerate() {
            let core = agent.live.as_ref().map(|live| &live.core).expect("all agents live");
            for launch in agent.things.launches() {
                let lives =
                    core.launch(launch).is_some_and(|held| held.phase != proffer_agent::core::Phase::Ended);
                assert!(lives, "agent {n} keeps what was made for {launch:?}, which has ended");
            }
        }
        for launch in &checker.told_launched {
            assert!(checker.launched.contains(launch), "{launch:?} was acknowledged and is lost");
        }
        // What was retired had been told, or its framework is gone.
        for task in checker.newest.history() {
            let told = checker.updated.contains(&task.launch_id)
                || checker.told_terminal.contains_key(&task.launch_id);
            let lives = checker.newest.framework(task.framework).is_some_and(|f| !f.is_completed());
            assert!(told || !lives, "the end of {:?} was never told", task.launch_id);
        }
    }
}
