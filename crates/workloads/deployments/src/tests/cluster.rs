//! A model of the tasks, the edge proxy and the daemon's loop. It checks every action against its own
//! records, which the planner does not see.
//!
//! A task whose command starts with `crash` fails at once, one with `picky` does so on agent 0, and one with `sick` never
//! passes its health check. The label `ROUTED` puts a service behind the edge proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_cluster::testing::{self, Masters};
use proffer_cluster::{DrainStage, port_ranges, quantities};
use proffer_marathon::status::{Cause, Explanation, Status};
use proffer_marathon::{Edit, Options, Service, Sizing, Spec};
use proffer_types::agent::Contact;

use super::path;
use crate::assess::{Mode, assess};
use crate::ids::scramble;
use crate::*;

/// A task as the masters know it.
#[derive(Clone)]
pub(super) struct Record {
    pub service: Arc<Service>,
    /// What a snapshot shows.
    pub status: Report,
    /// The masters know this, and a snapshot does not show it.
    pub kill_ordered: bool,
    pub resources: Pools,
    pub host_name: String,
    /// Its state on the agent while that is silent.
    hidden: Option<State>,
}

impl Record {
    pub(super) fn cmd(&self) -> &str {
        self.service.spec.as_app().and_then(|app| app.cmd.as_deref()).unwrap_or("pod")
    }

    fn is_good(&self) -> bool {
        let spec = &self.service.spec;
        self.status.state == State::Running
            && !self.kill_ordered
            && self.hidden.is_none()
            && (self.status.healthy == Some(true) || !spec.has_health_checks())
            && (self.status.was_ready || !spec.has_readiness_checks())
    }
}

#[derive(Clone)]
pub(super) struct Cluster {
    pub now: u64,
    pub desired: Desired,
    pub actual: Actual,
    pub plan: Plan,
    pub masters: Masters,
    pub tasks: BTreeMap<TaskId, Record>,
    /// The uids of the volumes that a user has wiped.
    pub wiped: BTreeSet<u64>,
    pub store: BTreeMap<String, Vec<u8>>,
    pub launched: BTreeSet<TaskId>,
    pub notices: Vec<Notice>,
    /// Instances for which the floor is not checked: a user has named them, or their stop has been checked already.
    pub named: BTreeSet<InstanceId>,
    /// The instances to which the edge proxy sends requests.
    pub proxy: BTreeSet<InstanceId>,
    /// Counts the points at which the daemon can die.
    pub events: u64,
    pub fail_over_at: Option<u64>,
    pub random: u128,
    /// False to launch as release 0.5 did.
    pub names_hosts: bool,
    /// The role's limit, in tasks.
    pub limit: usize,
}

pub(super) fn agent(number: u64, cpus: u64, role: &str) -> Agent {
    let amounts = quantities([cpus * 1000, 1 << 40, 0, 0]).with_ports(port_ranges(31000..=32000));
    testing::agent(number, [(super::role(role), amounts)].into())
}

impl Cluster {
    pub(super) fn new(agents: u64, cpus: u64) -> Self {
        Self::with((0..agents).map(|id| agent(id, cpus, "*")).collect(), 1)
    }

    pub(super) fn with(agents: Vec<Agent>, seed: u64) -> Self {
        let mut cluster = Self {
            now: 1_772_355_600_000,
            desired: Desired::default(),
            actual: Actual::new(seed.into()),
            plan: Plan::default(),
            masters: Masters::default(),
            tasks: BTreeMap::new(),
            wiped: BTreeSet::new(),
            store: BTreeMap::new(),
            launched: BTreeSet::new(),
            notices: Vec::new(),
            named: BTreeSet::new(),
            proxy: BTreeSet::new(),
            events: 0,
            fail_over_at: None,
            names_hosts: true,
            limit: usize::MAX,
            random: u128::from(seed) << 64,
        };
        agents.into_iter().for_each(|agent| cluster.masters.join(agent));
        cluster.cycle();
        cluster
    }

    pub(super) fn agent(&mut self, number: usize) -> &mut Agent {
        self.masters.agent(AgentId(number as u64))
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.random += 1;
        (scramble(self.random) % bound as u128) as usize
    }

    pub(super) fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len().max(1))).cloned()
    }

    pub(super) fn request(&self, force: bool) -> Request {
        Request { now: self.now, author: "ada".into(), force, may_move: force, ..Request::default() }
    }

    pub(super) fn try_edit(
        &mut self,
        force: bool,
        change: impl FnOnce(&mut Edit),
    ) -> Result<String, Refusal> {
        let mut edit = self.desired.edit(self.now);
        change(&mut edit);
        let (desired, deployment) = self.desired.submit(edit.finish()?, &self.request(force))?;
        self.change(desired);
        Ok(deployment.id.clone())
    }

    /// Returns the deployment's id.
    pub(super) fn put(&mut self, specs: impl IntoIterator<Item = Spec>) -> String {
        self.try_edit(true, |edit| specs.into_iter().for_each(|spec| edit.put(spec))).unwrap()
    }

    pub(super) fn deploy(&mut self, spec: Spec) -> String {
        let id = self.put([spec]);
        self.settle();
        id
    }

    pub(super) fn change(&mut self, desired: Desired) {
        self.commit(desired);
        self.dies();
        self.cycle();
    }

    fn commit(&mut self, desired: Desired) {
        for (key, value) in desired.writes_since(&self.desired) {
            match value {
                Some(value) => drop(self.store.insert(key, value)),
                None => assert!(self.store.remove(&key).is_some(), "{key}"),
            }
        }
        self.notices.extend(desired.notices_since(&self.desired));
        self.desired = desired;
    }

    fn dies(&mut self) -> bool {
        self.events += 1;
        let dies = self.fail_over_at == Some(self.events);
        if dies {
            self.fail_over();
        }
        dies
    }

    /// Forgets everything but the store and the masters' snapshot.
    pub(super) fn fail_over(&mut self) {
        let (before, observed) = (self.traffic(), self.actual.cluster.clone());
        self.desired =
            Desired::load(self.desired.tree().clone(), Options::default(), self.store.clone()).unwrap();
        self.actual = Actual::new(self.below(usize::MAX) as u128);
        self.actual.observe(observed);
        for record in self.tasks.values() {
            self.actual.update(record.status.clone());
            if self.proxy.contains(&record.status.task.instance) {
                self.actual.set_route(&record.status.task.instance, Route::In);
            }
        }
        assert_eq!(self.traffic(), before, "property 3");
    }

    /// For each running instance of an app: whether it has been ready, and whether the edge proxy's table has it.
    fn traffic(&self) -> BTreeMap<InstanceId, (bool, bool)> {
        let mut all = BTreeMap::new();
        for id in self.actual.services() {
            for member in assess(&self.desired, &self.actual, id, self.now).members {
                let instance = member.instance;
                let Some(service) = self.desired.configuration(id, instance.id.config()) else { continue };
                if service.spec.as_app().is_some() && instance.state() == State::Running {
                    let is_routed = !member.doomed && instance.serves(&service.spec);
                    all.insert(instance.id.clone(), (instance.tasks[0].was_ready, is_routed));
                }
            }
        }
        all
    }

    /// Plans and acts until the planner has nothing more to do now.
    pub(super) fn cycle(&mut self) {
        for _ in 0..200 {
            self.actual.observe(self.masters.observe(self.tasks.iter().map(|(id, record)| {
                let holder = id.instance.number().map(|it| Owner::new(&record.service.spec, it).holder());
                (record.status.agent, holder, record.resources.clone())
            })));
            for (id, record) in &self.tasks {
                let waits = self.actual.instance(&id.instance).is_some_and(|it| it.route == Route::NotRouted);
                if waits && record.service.spec.labels().contains_key("ROUTED") {
                    self.actual.set_route(&id.instance, Route::Joining);
                }
            }
            if !self.act() {
                return self.check_rest();
            }
        }
        panic!("property 1: the planner does not come to rest: {:?}", self.plan);
    }

    fn act(&mut self) -> bool {
        self.plan = plan(&self.desired, &self.actual, self.now);
        let plan = self.plan.clone();
        assert_eq!(plan.wants.is_empty() && plan.chores.is_empty(), plan.roles.is_empty(), "property 8");
        if let Some(desired) = &plan.desired {
            self.commit(desired.clone());
            if self.dies() {
                return true;
            }
        }
        for task in &plan.kill {
            let record = &self.tasks[task];
            let serving = record.status.state == State::Running
                && record.hidden.is_none()
                && self.proxy.contains(&task.instance);
            assert!(!serving, "property 7: {task} is killed while it gets requests");
            let was_good = record.is_good() && !record.service.spec.labels().contains_key("ROUTED");
            self.tasks.get_mut(task).unwrap().kill_ordered = true;
            if was_good {
                self.check_floor(&task.instance);
            }
            if self.dies() {
                return true;
            }
        }
        self.actual.apply(&plan, self.now);
        for id in plan.withdraw.iter().filter(|id| self.proxy.contains(id) && self.is_good(id)) {
            self.check_floor(id);
        }
        let mut offers = Vec::new();
        for agent in self.actual.agents().filter(|it| !it.unreachable && !it.draining && !it.disconnected) {
            let public = agent.total.keys().any(proffer_types::Role::is_public);
            if let Some(role) =
                plan.roles.iter().find(|role| role.as_str().starts_with("slave_public/") == public)
            {
                offers.push(Offer {
                    id: String::new(),
                    agent: agent.id,
                    role: role.clone(),
                    resources: agent.free.clone(),
                    storage: agent.storage.clone(),
                    volumes: self.offered(agent.id),
                });
            }
        }
        let mut wants = plan.wants.clone();
        for want in &mut wants {
            want.count = self.limit.saturating_sub(self.tasks.len()).min(want.count as usize) as u32;
        }
        let mut launches = place(&wants, &offers, &mut self.actual, self.now);
        for launch in &mut launches {
            let host_name = match self.names_hosts {
                true => launch.name_host(&self.desired, &mut self.actual),
                false => format!("{:012x}", launch.instance.uuid & 0xffff_ffff_ffff),
            };
            self.bind(launch, offers[launch.offer].agent);
            for task in &launch.tasks {
                assert!(self.launched.insert(task.id.clone()), "{} is launched twice", task.id);
                let mut status =
                    Report::new(task.id.clone(), offers[launch.offer].agent, State::Staging, self.now);
                (status.ports, status.staged_ms) = (Some(task.ports.clone()), Some(self.now));
                let (service, resources) = (launch.service.clone(), task.resources.clone());
                self.tasks.insert(
                    task.id.clone(),
                    Record {
                        service,
                        status,
                        kill_ordered: false,
                        resources,
                        host_name: host_name.clone(),
                        hidden: None,
                    },
                );
            }
            self.check_ceiling(&launch.instance);
            if self.dies() {
                return true;
            }
        }
        for chore in &plan.chores {
            self.perform(chore);
            if self.dies() {
                return true;
            }
        }
        let is_calm = plan.kill.is_empty() && plan.withdraw.is_empty() && plan.chores.is_empty();
        plan.desired.is_some() || !(is_calm && launches.is_empty())
    }

    fn is_good(&self, id: &InstanceId) -> bool {
        self.tasks.iter().any(|(task, record)| task.instance == *id && record.is_good())
    }

    /// The sizes that a service has in the tree and had before its deployment.
    fn sizes(&self, id: &InstanceId) -> Option<(&Spec, Mode, Vec<u64>)> {
        let target = self.desired.tree().get(&id.service)?;
        let service = assess(&self.desired, &self.actual, &id.service, self.now);
        let mut sizes = vec![target.spec.instances().into()];
        if service.mode != Mode::Active {
            let from = service.change.and_then(|(_, change)| self.desired.version(&id.service, change.from?));
            sizes.push(self.desired.stable(&id.service).map_or(0, |it| it.spec.instances().into()));
            sizes.extend(from.map(|it| u64::from(it.spec.instances())));
        }
        Some((&target.spec, service.mode, sizes))
    }

    fn check_floor(&self, stopped: &InstanceId) {
        let Some((spec @ Spec::App(_), _, sizes)) = self.sizes(stopped) else { return };
        if spec.sizing() == Sizing::PerAgent {
            return;
        }
        let size = sizes.into_iter().min().unwrap();
        let mut floor = spec.upgrade_strategy().minimum_health_capacity.mul_ceil(size);
        if let Some(number) = stopped.number() {
            // Scaling down detaches by number, whichever instances are good.
            let is_attached = self
                .desired
                .residency(&stopped.service)
                .order
                .iter()
                .take(size as usize)
                .any(|it| *it == number);
            floor = if is_attached { floor.min(size - 1) } else { 0 };
        }
        if spec.is_resident() {
            floor = floor.min(size.saturating_sub(1));
        }
        if spec.is_pinned() {
            let pins = assess(&self.desired, &self.actual, &stopped.service, self.now).pins.len() as u64;
            floor = if pins > size { 0 } else { floor.min(size.saturating_sub(1)) };
        }
        // A drain may stop what nothing can replace. It must leave the replicas on other agents.
        let agent = self.actual.agent(self.actual.instance(stopped).unwrap().agent).unwrap();
        if agent.is_drained_to(DrainStage::Services) {
            floor = floor.min(size.saturating_sub(
                self.actual.instances(&stopped.service).filter(|it| it.agent == agent.id).count() as u64,
            ));
        }
        let good = self.tasks.iter().filter(|(task, record)| {
            let routed = record.service.spec.labels().contains_key("ROUTED");
            let leaving = self.actual.instance(&task.instance).is_some_and(|it| it.route == Route::Leaving);
            task.instance.service == stopped.service
                && record.is_good()
                && (!routed || (self.proxy.contains(&task.instance) && !leaving))
        });
        let good = good.count() as u64;
        assert!(
            good >= floor || self.named.contains(stopped),
            "property 2: {good} good, floor {floor}, after {stopped}: {:?}",
            self.actual.instances(&stopped.service).collect::<Vec<_>>()
        );
    }

    fn check_ceiling(&self, started: &InstanceId) {
        let Some((spec @ Spec::App(_), mode, sizes)) = self.sizes(started) else { return };
        if spec.sizing() == Sizing::PerAgent {
            let agent = self.actual.instance(started).unwrap().agent;
            let here = self
                .tasks
                .iter()
                .filter(|(id, it)| id.instance.service == started.service && it.status.agent == agent);
            return assert_eq!(here.count(), 1, "two instances on one agent");
        }
        if spec.is_pinned() && sizes.iter().all(|size| *size <= 1) {
            let agent = self.actual.instance(started).unwrap().agent;
            let own = self.tasks.iter().filter(|(id, _)| id.instance.service == started.service);
            assert_eq!(
                own.filter(|(_, it)| it.status.agent == agent).count(),
                1,
                "two writers of one directory"
            );
        }
        // `bind` has checked that it has no second task. Detached instances may still be stopping.
        if spec.is_resident() {
            return;
        }
        let strategy = spec.upgrade_strategy();
        let ceiling = |n: u64| {
            (n + strategy.maximum_over_capacity.mul_floor(n))
                .max(strategy.minimum_health_capacity.mul_ceil(n) + 1)
        };
        // Canaries run in addition, and have a ceiling of their own.
        let config = self.desired.tree().get(&started.service).unwrap().last_config_change_at;
        let pool = |id: &InstanceId| {
            if let Mode::Canary(count) = mode { (id.config() == config).then_some(count) } else { None }
        };
        let most = ceiling(pool(started).map_or_else(|| sizes.into_iter().max().unwrap(), u64::from));
        let live = self.tasks.iter().filter(|(id, it)| {
            id.instance.service == started.service
                && pool(&id.instance) == pool(started)
                && it.hidden.is_none()
        });
        let live = live.count() as u64;
        assert!(live <= most, "property 2: {live} live, ceiling {most}");
    }

    fn check_rest(&mut self) {
        let again = plan(&self.desired, &self.actual, self.now);
        assert!(again.revive.is_empty() && again.wants == self.plan.wants, "property 1: {again:?}");
        assert!(again.wake_ms.is_none_or(|at| at > self.now));
        for (id, service) in
            self.desired.tree().services().iter().filter(|(_, it)| it.spec.as_app().is_some())
        {
            let records: Vec<_> =
                self.tasks.values().filter(|it| it.status.task.instance.service == *id).collect();
            let good = records.iter().filter(|record| {
                let instance = self.actual.instance(&record.status.task.instance).unwrap();
                record.is_good()
                    && instance.stop.is_none()
                    && instance.id.config() == service.last_config_change_at
            });
            let size = assess(&self.desired, &self.actual, id, self.now).size() as usize;
            let staying = good.clone().filter(|it| !self.masters.agents[&it.status.agent].draining).count();
            let old = records
                .iter()
                .any(|it| it.is_good() && it.service.last_config_change_at != service.last_config_change_at);
            if good.count() + (self.desired.exited(id).0 as usize) < size || old {
                let why = explain(&self.desired, &self.actual, id, self.now);
                assert_ne!(why.cause, Cause::None, "property 5: {id} waits without a cause");
                assert_ne!(why.cause, Cause::NoOffers, "property 8: {id} has left an offer unused: {why:?}");
            }
            let assessed = assess(&self.desired, &self.actual, id, self.now);
            assert!(
                staying <= size + usize::from(assessed.is_moving()) || assessed.mode != Mode::Active,
                "property 6: {id} has {staying} of {size}"
            );
        }
        let stopped = self.actual.all_instances().filter(|instance| instance.stop.is_some());
        self.named.extend(stopped.map(|instance| instance.id.clone()));
    }

    /// Changes a task's status, and delivers the update.
    pub(super) fn report(&mut self, task: &TaskId, change: impl FnOnce(&mut Report)) {
        self.deliver(task, change);
        self.dies();
        self.cycle();
    }

    fn deliver(&mut self, task: &TaskId, change: impl FnOnce(&mut Report)) {
        let status = &mut self.tasks.get_mut(task).unwrap().status;
        change(status);
        status.at_ms = self.now;
        status.was_ready |= status.ready == Some(true);
        status.started_ms =
            status.started_ms.or_else(|| (status.state == State::Running).then_some(self.now));
        let status = status.clone();
        if status.state != State::Running {
            self.proxy.remove(&task.instance);
        }
        if status.state.is_terminal() {
            self.tasks.remove(task);
        }
        if let Some(failure) = self.actual.update(status) {
            let mut desired = self.desired.clone();
            desired.record_failure(failure);
            self.commit(desired);
        }
    }

    /// Takes a reachable agent to the next stage of its silence. `set_unreachable` ends it.
    pub(super) fn silence(&mut self, index: usize) {
        let agent = self.agent(index);
        if agent.unreachable {
            return;
        }
        agent.contact = if agent.contact.is_silent() { Contact::Missing } else { Contact::Suspect };
        agent.disconnected = true;
        for record in self.tasks.values_mut().filter(|it| it.status.agent.0 == index as u64) {
            record.hidden = Some(record.status.state);
        }
        self.cycle();
    }

    pub(super) fn set_unreachable(&mut self, agent: usize, unreachable: bool) {
        if !self.agent(agent).unreachable {
            (self.agent(agent).contact, self.agent(agent).disconnected) = (Contact::Normal, false);
            self.tasks
                .values_mut()
                .filter(|it| it.status.agent.0 == agent as u64)
                .for_each(|it| it.hidden = None);
        }
        if std::mem::replace(&mut self.agent(agent).unreachable, unreachable) == unreachable {
            return;
        }
        let on_agent = self.tasks.iter().filter(|(_, record)| record.status.agent.0 == agent as u64);
        for task in on_agent.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            let record = self.tasks.get_mut(&task).unwrap();
            let state = record.hidden.unwrap_or(State::Unreachable);
            record.hidden = unreachable.then_some(record.status.state);
            self.deliver(&task, |status| status.state = state);
            if self.actual.instance(&task.instance).is_some_and(|it| it.route == Route::In) {
                self.actual.set_route(&task.instance, Route::Joining);
            }
        }
        self.cycle();
    }

    /// Brings an agent back without its tasks.
    pub(super) fn reboot(&mut self, index: usize) {
        let delays = |it: &Self| {
            Vec::from_iter(it.desired.tree().services().keys().map(|id| it.desired.delay_until(id)))
        };
        let before = delays(self);
        let there = self.tasks.iter().filter(|(_, it)| it.status.agent.0 == index as u64);
        for task in Vec::from_iter(there.map(|(id, _)| id.clone())) {
            self.deliver(&task, |it| (it.state, it.reason) = (State::Failed, "host_rebooted".into()));
        }
        assert_eq!(delays(self), before, "property 9");
        self.set_unreachable(index, false);
        self.cycle();
    }

    /// Lets one thing happen that an agent or the edge proxy owes. Returns false if there is none.
    pub(super) fn step(&mut self) -> bool {
        type Event = Result<fn(&mut Report), Route>;
        let mut due: Vec<(TaskId, Event)> = Vec::new();
        for (id, record) in self.tasks.iter().filter(|(_, record)| record.hidden.is_none()) {
            let (status, spec) = (&record.status, &record.service.spec);
            let change: Option<fn(&mut Report)> = match status.state {
                State::Killing => Some(|it| it.state = State::Killed),
                _ if record.kill_ordered => Some(|it| it.state = State::Killing),
                State::Staging => Some(|it| it.state = State::Running),
                _ if record.cmd().starts_with("crash")
                    || (record.cmd() == "picky" && status.agent.0 == 0) =>
                {
                    Some(|it| (it.state, it.message) = (State::Failed, "exit code 1".into()))
                }
                _ if record.cmd().starts_with("sick") => None,
                _ if spec.has_health_checks() && status.healthy != Some(true) => {
                    Some(|it| it.healthy = Some(true))
                }
                _ if spec.has_readiness_checks() && status.ready.is_none() => {
                    Some(|it| it.ready = Some(true))
                }
                _ => None,
            };
            due.extend(change.map(|change| (id.clone(), Ok(change))));
            let instance = self.actual.instance(&id.instance).unwrap();
            match instance.route {
                Route::Joining if instance.serves(spec) => due.push((id.clone(), Err(Route::In))),
                Route::Leaving => due.push((id.clone(), Err(Route::Out))),
                _ => {}
            }
        }
        let Some((task, event)) = self.pick(&due) else { return self.delete_volume() };
        self.now += 1;
        match event {
            Ok(change) => self.report(&task, change),
            Err(route) => {
                self.proxy.retain(|id| *id != task.instance);
                self.proxy.extend((route == Route::In).then(|| task.instance.clone()));
                self.actual.set_route(&task.instance, route);
                self.dies();
                self.cycle();
            }
        }
        true
    }

    /// Runs until only time can change anything.
    pub(super) fn settle(&mut self) {
        assert!((0..20_000).any(|_| !self.step()), "the cluster does not settle");
    }

    /// Lets time pass, waking the planner only when it has asked for that.
    pub(super) fn wait(&mut self, ms: u64) {
        let end = self.now + ms;
        self.settle();
        while let Some(at) = self.plan.wake_ms.filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.cycle();
            self.settle();
        }
        self.now = self.now.max(end);
    }

    /// The ids of a service's tasks, oldest first.
    pub(super) fn tasks_of(&self, id: &str) -> Vec<TaskId> {
        let mut tasks: Vec<TaskId> =
            self.tasks.keys().filter(|it| it.instance.service.as_str() == id).cloned().collect();
        tasks.sort_by_key(|task| self.tasks[task].status.started_ms.unwrap_or(u64::MAX));
        tasks
    }

    /// How many tasks have each command, as in `v1=4 v2=1`.
    pub(super) fn census(&self) -> String {
        let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
        self.tasks.values().for_each(|record| *counts.entry(record.cmd()).or_default() += 1);
        counts.iter().map(|(cmd, count)| format!("{cmd}={count}")).collect::<Vec<_>>().join(" ")
    }

    /// How many tasks each agent has.
    pub(super) fn spread(&self) -> Vec<usize> {
        self.masters
            .agents
            .values()
            .map(|agent| self.tasks.values().filter(|it| it.status.agent == agent.id).count())
            .collect()
    }

    pub(super) fn why(&self, id: &str) -> Explanation {
        explain(&self.desired, &self.actual, &path(id), self.now)
    }

    pub(super) fn status(&self, id: &str) -> Status {
        summary(&self.desired, &self.actual, &path(id), self.now).unwrap().status
    }

    pub(super) fn is_idle(&self) -> bool {
        self.desired.deployments().next().is_none()
    }
}
