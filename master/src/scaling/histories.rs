//! Random histories of commands and faults, over the real registry and the deciding functions.
//!
//! The cloud is the truth: its machines have disks, whatever the masters know. An operation advances by one effect at a time,
//! in the order of [`super::operation`], so that anything can happen between a decision and its effects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use proffer_queries::View;
use proffer_registry::{Change, Registry};
use proffer_types::access::{AccessOrder, MachineRecord};
use proffer_types::claim::ClaimOrder;
use proffer_types::command::{AcceptPart, AdminId, Attach, CallId, Command, Entry, Launch, Operation};
use proffer_types::maintenance::{AfterDrain, ServiceOrder};
use proffer_types::record::{Status, TaskSpec};
use proffer_types::volume::{NewVolume, VolumeCondition, VolumeInfo, VolumeReport, VolumeState};
use proffer_types::{
    AgentId, AgentInfo, AgentService, BootId, Caller, ClusterId, ClusterTime, Epoch, FrameworkInfo, Master,
    MasterId, Reason, RequestId, Resources, Role, Source, TaskId, TaskLaunch, TaskState, features, level,
};

use super::auto::{History, Load};
use super::config::Limits;
use super::decide::{Goal, decide};
use super::fleet::Fleet;
use super::operation::record;

const SEEDS: u64 = 300;
const STEPS: usize = 300;
const IDLE_MS: u64 = 20_000;
/// Longer than a history, like a real fence is longer than a call of the provider.
const FENCE_MS: u64 = 1_000_000_000;

#[derive(Default)]
struct Machine {
    /// Its agent never starts.
    is_broken: bool,
    agent: Option<AgentId>,
    disk: Vec<VolumeInfo>,
    /// When it last had a task.
    busy_at: u64,
    /// The generation of the masters that created it.
    generation: u16,
}

enum Effect {
    Drain(AgentId),
    Reactivate(AgentId),
    Record(String),
    Create(String),
    Fence(String),
    /// With the fence from before.
    Check(String, ClusterTime),
    Delete(String, ClusterTime),
}

struct Run {
    goal: Goal,
    machines: BTreeSet<String>,
    effects: VecDeque<Effect>,
}

#[derive(Default)]
struct World {
    seed: u64,
    random: u64,
    now: u64,
    registry: Registry,
    backups: Vec<Registry>,
    cloud: BTreeMap<String, Machine>,
    is_provider_failing: bool,
    limits: Option<Limits>,
    /// Only on the leader.
    connected: BTreeSet<AgentId>,
    reports: BTreeMap<AgentId, Arc<[VolumeReport]>>,
    history: History,
    run: Option<Run>,
    /// Calls of `delete` that have outlived their leader.
    late_deletes: Vec<String>,
    /// How often the cases occurred that the histories are for.
    seen: BTreeMap<&'static str, usize>,
}

fn resources(text: &str) -> Resources {
    Resources::parse(text).expect("resources")
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self { seed, random: seed, ..Self::default() };
        world
            .apply(Command::Form { cluster: ClusterId([7; 16]), masters: vec![(MasterId(1), "a:1".into())] });
        world.admin(|call| Command::Upgrade { call, level: level::KNOWN });
        let info = FrameworkInfo { roles: vec![Role::star()], ..FrameworkInfo::default() };
        world.apply(Command::OpenSession { framework: None, origin: RequestId(1), info });
        assert_eq!(world.registry.level(), level::KNOWN);
        world
    }

    fn below(&mut self, n: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % n
    }

    fn fresh(&mut self) -> RequestId {
        self.below(1);
        RequestId(u128::from(self.random) + 2)
    }

    fn pick<T: Clone>(&mut self, of: &[T]) -> Option<T> {
        let at = self.below(of.len().max(1));
        of.get(at).cloned()
    }

    fn see(&mut self, case: &'static str) {
        *self.seen.entry(case).or_default() += 1;
    }

    fn apply(&mut self, command: Command) -> Vec<Change> {
        let (time, caller) = (ClusterTime(self.now), Caller::master());
        let entry = Entry { term: 1, time, wall_ms: self.now, caller, command };
        self.registry.apply(self.registry.applied() + 1, 1, &entry)
    }

    /// Whether it was accepted.
    fn admin(&mut self, command: impl FnOnce(AdminId) -> Command) -> bool {
        let call = AdminId { request: self.fresh(), time: ClusterTime(self.now) };
        let changes = self.apply(command(call));
        matches!(changes.last(), Some(Change::Answered { answer, .. }) if answer.rejected.is_none())
    }

    fn service(&mut self, agent: AgentId, order: ServiceOrder) -> bool {
        self.admin(|call| Command::OrderService { call, agent, order })
    }

    fn claim(&mut self, order: ClaimOrder) -> bool {
        self.admin(|call| Command::Claim { call, order })
    }

    fn put(&mut self, record: MachineRecord) {
        assert!(self.admin(|call| Command::ChangeAccess { call, order: AccessOrder::PutMachine(record) }));
    }

    fn fleet(&self) -> Fleet {
        let view = View {
            connected: Arc::new(self.connected.clone()),
            volume_reports: Arc::new(self.reports.clone()),
            time: ClusterTime(self.now),
            ..View::of(self.registry.clone(), Epoch::default())
        };
        Fleet::of(&self.registry, &view)
    }

    fn connect(&mut self, name: &str) {
        let Some(machine) = self.cloud.get(name).filter(|machine| !machine.is_broken) else { return };
        let info = AgentInfo {
            hostname: format!("{name}.example"),
            resources: resources("cpus:8;disk:10GiB"),
            features: [features::PERSISTENT_VOLUMES.to_owned()].into(),
            ..AgentInfo::default()
        };
        let agent =
            machine.agent.filter(|agent| self.registry.agent(*agent).is_some()).unwrap_or_else(|| {
                let instance = self.fresh();
                match self.apply(Command::RegisterAgent { instance, info: info.clone(), boot_id: BootId(1) })
                    [..]
                {
                    [Change::AgentRegistered { agent, .. }] => agent,
                    ref changes => panic!("{changes:?}"),
                }
            });
        self.cloud.get_mut(name).expect("a machine").agent = Some(agent);
        if self.connected.insert(agent) {
            let known = self.registry.agent(agent).expect("an agent");
            let (instance, boot_id, last_seq) = (known.instance, known.boot_id, known.last_seq);
            let digest = self.registry.digest_of_agent(agent, last_seq);
            self.apply(Command::AttachAgent(Attach {
                agent,
                instance,
                info,
                boot_id,
                last_seq,
                digest,
                held: None,
            }));
        }
    }

    /// An agent creates and deletes volumes as its records say, and reports. The log may get the report later.
    fn report(&mut self, name: &str, is_committed: bool) {
        let Some(machine) = self.cloud.get_mut(name) else { return };
        let Some(agent) = machine.agent.filter(|agent| self.connected.contains(agent)) else { return };
        let known = self.registry.agent(agent).expect("an agent");
        let mut volumes = Vec::new();
        for volume in &known.claims.volumes {
            if volume.state == VolumeState::Destroying {
                machine.disk.retain(|info| *info != volume.info);
                volumes.push((volume.info.clone(), VolumeCondition::Deleted));
            } else if volume.state == VolumeState::Creating && !machine.disk.contains(&volume.info) {
                machine.disk.push(volume.info.clone());
            }
        }
        volumes.extend(machine.disk.iter().map(|info| (info.clone(), VolumeCondition::Ready)));
        let report = |(info, condition)| VolumeReport {
            info,
            condition,
            used_bytes: None,
            enforced: false,
            problem: String::new(),
        };
        self.reports.insert(agent, volumes.iter().cloned().map(report).collect());
        if is_committed {
            self.apply(Command::ReportVolumes { agent, attachment: known.attachment, volumes });
        }
    }

    fn launch(&mut self, agent: AgentId) {
        let framework = self.registry.frameworks().next().expect("a framework");
        let call =
            CallId { framework: framework.id, session: framework.session, seq: 0, done_below: 0, content: 0 };
        let spec =
            TaskSpec { argv: vec!["true".into()], resources: resources("cpus:1"), ..TaskSpec::default() };
        let task_id = TaskId::new(&format!("t{}", self.fresh().0)).expect("a name");
        let task = TaskLaunch { task_id, name: String::new(), env: BTreeMap::new(), array: None };
        let operations = vec![Operation::Launch(Launch { spec: Arc::new(spec), tasks: vec![Ok(task)] })];
        let part = AcceptPart { agent, role: Role::star(), offered: resources("cpus:1"), operations };
        self.apply(Command::Accept { call, atomic: false, parts: vec![part] });
        if self.registry.launches_on_agent(agent).next().is_some() {
            self.see("task");
        }
    }

    fn finish_tasks(&mut self, agent: AgentId) {
        let Some(attachment) = self.registry.agent(agent).map(|known| known.attachment) else { return };
        let status = Status { task_seq: 1, ..Status::new(TaskState::Finished, Reason::None, Source::Agent) };
        let statuses =
            self.registry.launches_on_agent(agent).map(|task| (task.launch_id, status.clone())).collect();
        self.apply(Command::Statuses { agent, attachment, statuses });
    }

    fn fail_over(&mut self) {
        if let Some(Effect::Delete(name, _)) = self.run.take().and_then(|mut run| run.effects.pop_front()) {
            self.late_deletes.push(name);
        }
        (self.connected, self.reports, self.history) = Default::default();
    }

    fn restore(&mut self) {
        let at = self.below(self.backups.len().max(1));
        let Some(backup) = self.backups.get(at).cloned() else { return };
        self.fail_over();
        // A restore takes longer than a call of the provider.
        self.finish_late_deletes();
        self.registry =
            backup.recovered(self.registry.generation() + 1, Master::founder(MasterId(1), "a:1".into()));
        self.cloud.values_mut().for_each(|machine| machine.busy_at = 0);
    }

    fn finish_late_deletes(&mut self) {
        for name in std::mem::take(&mut self.late_deletes) {
            self.delete(&name);
        }
    }

    fn delete(&mut self, name: &str) {
        let Some(machine) = self.cloud.remove(name) else { return };
        assert!(machine.disk.is_empty(), "seed {}: deleted {name} with a volume", self.seed);
        self.see(if machine.agent.is_some() { "deleted" } else { "deleted before it joined" });
        self.connected.retain(|agent| machine.agent != Some(*agent));
    }

    fn start(&mut self, goal: Goal) {
        // A new order waits for running calls of the provider.
        while self.run.as_ref().is_some_and(|run| !run.effects.is_empty()) {
            self.advance();
        }
        let machines = self.cloud.keys().cloned().collect();
        self.run = (!self.is_provider_failing).then(|| Run { goal, machines, effects: VecDeque::new() });
    }

    /// What the leader does every few seconds while no operation runs.
    fn check(&mut self) {
        let fleet = self.fleet();
        let load = Load::of(&self.registry, &fleet, &proffer_broker::Demands::default());
        let goal = self.limits.and_then(|limits| self.history.goal(limits, &load, self.now));
        if let Some(goal) = goal.or_else(|| fleet.has_leftover().then(Goal::default)) {
            self.start(goal);
        }
    }

    /// One decision or one effect of the running operation.
    fn advance(&mut self) {
        let Some(mut run) = self.run.take() else { return self.check() };
        let goes_on = match run.effects.pop_front() {
            Some(effect) => self.perform(&mut run, effect),
            None => self.plan(&mut run),
        };
        self.run = goes_on.then_some(run);
    }

    fn plan(&mut self, run: &mut Run) -> bool {
        run.goal.waits = self.below(2) == 0;
        let plan = decide(&self.fleet(), &run.machines, &run.goal);
        for obstacle in plan.kept.values() {
            self.see(obstacle.state().name());
        }
        for (name, machine) in &self.cloud {
            let Some(agent) = machine.agent.filter(|agent| plan.drain.contains(agent)) else { continue };
            let service = self.registry.agent(agent).expect("an agent").service;
            assert!(
                service == AgentService::Active,
                "seed {}: chose {name} during its maintenance",
                self.seed
            );
            let was_idle = self.registry.launches_on_agent(agent).next().is_none();
            assert!(
                run.goal.idle.is_none() || was_idle,
                "seed {}: autoscaling chose the busy {name}",
                self.seed
            );
        }
        let is_final = plan.is_final();
        // The join timeout.
        let late = plan.joining.into_iter().filter(|_| self.below(8) == 0);
        run.effects.extend(late.map(Effect::Fence));
        run.effects.extend(plan.reactivate.into_iter().map(Effect::Reactivate));
        run.effects.extend(plan.drain.into_iter().map(Effect::Drain));
        run.effects.extend(plan.create.into_iter().map(Effect::Record));
        run.effects.extend(plan.delete.into_iter().map(Effect::Fence));
        !is_final
    }

    /// Returns false if the operation fails.
    fn perform(&mut self, run: &mut Run, effect: Effect) -> bool {
        match effect {
            Effect::Drain(agent) => {
                run.goal.drained.insert(agent);
                return self.service(
                    agent,
                    ServiceOrder::Drain { deadline_ms: 600_000, grace_max_ms: None, remove: true },
                );
            }
            Effect::Reactivate(agent) => {
                self.see("reactivated");
                run.goal.reactivated(agent);
                return self.service(agent, ServiceOrder::Reactivate { windows: false });
            }
            Effect::Record(name) => {
                self.put(MachineRecord { is_new: true, ..record(&self.registry, &name) });
                run.effects.push_front(Effect::Create(name));
            }
            Effect::Create(name) => {
                // A call that fails may have created the machine.
                let (is_broken, generation) = (self.below(5) == 0, self.registry.generation());
                self.cloud.entry(name.clone()).or_insert_with(|| Machine {
                    is_broken,
                    generation,
                    ..Machine::default()
                });
                run.machines.insert(name.clone());
                if self.is_provider_failing {
                    run.effects.push_front(Effect::Fence(name));
                }
            }
            Effect::Fence(name) => {
                let before = record(&self.registry, &name);
                run.effects.push_front(Effect::Check(name, before.fenced_until));
                self.put(MachineRecord { fenced_until: ClusterTime(self.now + FENCE_MS), ..before });
            }
            Effect::Check(name, fenced_until) if !self.fleet().may_delete(&name) => {
                self.see("kept at the last check");
                self.put(MachineRecord { fenced_until, ..record(&self.registry, &name) });
            }
            Effect::Check(name, fenced_until) => {
                let agent = self.cloud.get(&name).and_then(|machine| self.registry.agent(machine.agent?));
                if let Some(agent) = agent {
                    let has_tasks = self.registry.launches_on_agent(agent.id).next().is_some();
                    let is_leaving =
                        agent.service.drain().is_some_and(|drain| drain.then == AfterDrain::Remove);
                    assert!(is_leaving && !has_tasks, "seed {}: deleting {name}, which is in use", self.seed);
                }
                run.effects.push_front(Effect::Delete(name, fenced_until));
            }
            Effect::Delete(..) if self.is_provider_failing => return false,
            Effect::Delete(name, fenced_until) => {
                self.delete(&name);
                for node in self.fleet().agents_of(&name) {
                    self.service(node.id, ServiceOrder::Remove { with_tasks: false });
                }
                run.machines.remove(&name);
                self.put(MachineRecord { name, fenced_until, ..MachineRecord::default() });
            }
        }
        true
    }

    fn step(&mut self) {
        self.now += self.below(3_000) as u64;
        let agents: Vec<AgentId> = self.registry.agents().map(|agent| agent.id).collect();
        let agent = self.pick(&agents).unwrap_or_default();
        let name = self.pick(&self.cloud.keys().cloned().collect::<Vec<_>>()).unwrap_or_default();
        let volume = self.pick(&self.registry.volumes().map(|it| it.info.name.clone()).collect::<Vec<_>>());
        let is_connected = self.connected.contains(&agent);
        match self.below(100) {
            0..4 => {
                let target = Some(self.below(6));
                self.start(Goal { target, ..Goal::default() });
            }
            4 => {
                self.limits =
                    (self.below(3) > 0).then(|| Limits { min: self.below(3), max: 6, idle_ms: IDLE_MS })
            }
            5..7 => {
                let remove = self.below(3) == 0;
                self.service(agent, ServiceOrder::Drain { deadline_ms: 600_000, grace_max_ms: None, remove });
            }
            7 => _ = self.service(agent, ServiceOrder::Deactivate),
            8..11 => _ = self.service(agent, ServiceOrder::Reactivate { windows: false }),
            11..14 if !is_connected => _ = self.service(agent, ServiceOrder::Remove { with_tasks: true }),
            14..18 => {
                let name = format!("db/v{}", self.below(4)).parse().expect("a name");
                let volume = NewVolume { name, bytes: 1 << 20, shared: false, labels: BTreeMap::new() };
                // A restore replaces a lost volume's record, and works during a recovery.
                let restore = self.below(3) == 0;
                self.claim(ClaimOrder::Create { volume, agent: Some(agent), disk: None, restore });
            }
            18..21 => _ = volume.map(|name| self.claim(ClaimOrder::Destroy { name, agent: None })),
            21..25 if is_connected => self.launch(agent),
            25..29 if is_connected => self.finish_tasks(agent),
            29..31 => self.fail_over(),
            31 => self.backups.push(self.registry.clone()),
            // Half of the histories have no restore, after which other rules apply.
            32 if self.seed.is_multiple_of(2) => self.restore(),
            33..35 => _ = self.connected.remove(&agent),
            35..37 if !is_connected => {
                let attachment = self.registry.agent(agent).map_or(0, |known| known.attachment);
                self.apply(Command::MarkUnreachable { agent, attachment });
            }
            37 => self.is_provider_failing = self.below(3) == 0,
            38 => self.finish_late_deletes(),
            39..50 => self.connect(&name),
            50..64 => {
                let is_committed = self.below(4) > 0;
                self.report(&name, is_committed);
            }
            _ => self.step_leader(),
        }
        for machine in self.cloud.values_mut() {
            if machine.agent.is_some_and(|agent| self.registry.launches_on_agent(agent).next().is_some()) {
                machine.busy_at = self.now;
            }
        }
    }

    /// Advances the leader, and checks the agents that autoscaling chooses.
    fn step_leader(&mut self) {
        let was_running = self.run.is_some();
        self.advance();
        let idle = self.run.as_ref().filter(|_| !was_running).and_then(|run| run.goal.idle.clone());
        for agent in idle.into_iter().flatten() {
            self.see("idle");
            let machine = self.cloud.values().find(|machine| machine.agent == Some(agent));
            let was_idle = machine.is_none_or(|machine| machine.busy_at + IDLE_MS <= self.now);
            assert!(was_idle, "seed {}: autoscaling chose a machine that was busy a moment ago", self.seed);
        }
    }

    /// All agents that can do so connect, report and finish their tasks.
    fn heal(&mut self) {
        for name in self.cloud.keys().cloned().collect::<Vec<_>>() {
            self.connect(&name);
            self.report(&name, true);
            self.report(&name, true);
        }
        for agent in self.registry.agents().map(|agent| agent.id).collect::<Vec<_>>() {
            if self.connected.contains(&agent) {
                self.finish_tasks(agent);
            } else {
                self.service(agent, ServiceOrder::Remove { with_tasks: true });
            }
        }
    }

    /// Without faults and maintenance, only volumes keep the cluster from its target.
    fn converge(&mut self) {
        self.fail_over();
        self.finish_late_deletes();
        (self.is_provider_failing, self.limits) = (false, None);
        self.heal();
        for agent in self.connected.clone() {
            self.service(agent, ServiceOrder::Reactivate { windows: false });
        }
        let target = self.below(6);
        self.start(Goal { target: Some(target), ..Goal::default() });
        let rounds = (0..2_000).take_while(|_| {
            self.advance();
            if self.run.as_ref().is_some_and(|run| run.effects.is_empty()) {
                self.heal();
            }
            self.run.is_some()
        });
        assert!(rounds.count() < 2_000, "seed {}: the operation does not end", self.seed);
        let stateful =
            self.connected.iter().filter(|agent| self.registry.volumes_on(**agent).next().is_some());
        assert_eq!(self.registry.agents_len(), target.max(stateful.count()), "seed {}", self.seed);
        // One that has no agent stays only if a restore hides that it never had one.
        for (name, machine) in self.cloud.iter().filter(|(_, machine)| machine.is_broken) {
            let is_hidden = machine.generation < self.registry.generation();
            assert!(is_hidden, "seed {}: {name} never joined, and is still there", self.seed);
        }
    }
}

#[test]
fn no_history_deletes_data_or_busy_machines_and_each_converges() {
    let mut seen = BTreeMap::new();
    for seed in 0..SEEDS {
        let mut world = World { seen, ..World::new(seed) };
        (0..STEPS).for_each(|_| world.step());
        world.converge();
        seen = world.seen;
    }
    let actions =
        ["task", "idle", "deleted", "deleted before it joined", "reactivated", "kept at the last check"];
    for case in
        actions.into_iter().chain(["HAS_VOLUMES", "MAINTENANCE", "UNREPORTED", "UNKNOWN", "AGENT_GONE"])
    {
        assert!(seen.contains_key(case), "no history had the case `{case}`: {seen:?}");
    }
}

#[test]
fn the_shapes_of_a_gang_do_not_count_the_same_free_room() {
    use proffer_types::demand::{Demand, Shape};
    let mut world = World::new(1);
    world.start(Goal { target: Some(1), ..Goal::default() });
    while world.cloud.is_empty() {
        world.advance();
    }
    world.cloud.values_mut().for_each(|machine| machine.is_broken = false);
    world.connect(&world.cloud.keys().next().unwrap().clone());
    for (size, missing) in [("cpus:8", 2), ("cpus:4", 1), ("cpus:2", 0)] {
        let gang =
            Demand { shapes: [1, 2].map(|count| Shape::new(resources(size), count)).into(), gang: true };
        let demands = [(proffer_types::FrameworkId(1), [(Role::star(), vec![gang])].into())].into();
        assert_eq!(Load::of(&world.registry, &world.fleet(), &demands).missing, missing, "{size}");
    }
}
