//! What runs where. None of it is stored: the masters report it again after a failover.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_marathon::{Claim, PathId, Version};

use crate::ids::scramble;
use crate::volumes::{Volumes, by_owner};
use crate::{
    Chore, Failure, Instance, InstanceId, OfferStats, Owner, Plan, Pools, Report, Route, State, Stop,
    Storage, Task, TaskId, Volume,
};

/// The number of an agent's id.
pub type AgentId = u64;

/// An agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Agent {
    /// Its id.
    pub id: AgentId,
    /// Its host name.
    pub host: String,
    /// Its advertised address.
    pub address: String,
    /// Its attributes, as text.
    pub attributes: BTreeMap<String, String>,
    /// All its resources.
    pub total: Pools,
    /// What no task of any framework uses.
    pub free: Pools,
    /// Its extra disks and idle reservations, which `free` does not include.
    pub storage: Storage,
    /// Whether the masters have lost contact with it.
    pub unreachable: bool,
    /// Whether its instances are to be moved away.
    pub draining: bool,
    /// Whether it takes no new tasks, but keeps those that it has.
    pub closed: bool,
    /// Its features, if they are known.
    pub features: Option<BTreeSet<String>>,
}

impl Agent {
    /// Why it cannot start tasks, such as a full disk. It then advertises only the resources that its tasks hold.
    pub fn problem(&self) -> Option<&str> {
        self.attributes.get("cannot_start_tasks").map(String::as_str)
    }

    /// Whether the agent's value passes a constraint. A task's `host` is an address, and tools copy it into constraints.
    pub(crate) fn passes(&self, constraint: &proffer_marathon::Constraint) -> bool {
        let by_value = constraint.allows(self.value(constraint.field()));
        let is_numeric =
            constraint.value().is_some_and(|value| value.starts_with(|c: char| c.is_ascii_digit()));
        if constraint.field() != "@hostname" || !is_numeric {
            return by_value;
        }
        let by_address = constraint.allows(Some(&self.address));
        if constraint.operator() == proffer_marathon::Operator::Unlike {
            by_value && by_address
        } else {
            by_value || by_address
        }
    }

    /// The value that a constraint on `field` compares.
    pub(crate) fn value(&self, field: &str) -> Option<&str> {
        match field {
            "@hostname" => Some(&self.host),
            "@region" | "@zone" => self.attributes.get(&field[1..]).map(String::as_str),
            _ => self.attributes.get(field).map(String::as_str),
        }
    }
}

pub(crate) type Agents = BTreeMap<AgentId, Arc<Agent>>;

/// A configuration that waits for offers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waiting {
    pub since_ms: u64,
    /// What the last plan wanted, and how many instances were placed then.
    pub count: u32,
    pub placed: usize,
    pub offers: OfferStats,
}

/// Instances and agents. A clone shares them.
#[derive(Clone, Debug, Default)]
pub struct Actual {
    instances: BTreeMap<PathId, Arc<BTreeMap<u128, Arc<Instance>>>>,
    pub(crate) agents: Arc<Agents>,
    pub(crate) draining: BTreeSet<AgentId>,
    /// The agents that have idle reservations.
    pub(crate) reserving: BTreeSet<AgentId>,
    volumes: Arc<Volumes>,
    /// Those of the last plan.
    pub(crate) chores: BTreeSet<Chore>,
    pub(crate) waiting: BTreeMap<(PathId, Version), Arc<Waiting>>,
    needs: Arc<BTreeMap<(PathId, Version), Vec<String>>>,
    /// What the masters report of quota for services that wait. Only explanations use it.
    pub obstacles: Arc<BTreeMap<PathId, crate::Obstacle>>,
    entropy: u128,
}

impl Actual {
    /// No instances and no agents. Instance ids derive from `seed`, which must be random.
    pub fn new(seed: u128) -> Self {
        Self { entropy: scramble(seed), ..Self::default() }
    }

    /// The services that wait for offers.
    pub fn waiting_services(&self) -> impl Iterator<Item = &PathId> {
        self.waiting.keys().map(|(id, _)| id)
    }

    /// Records a status. Returns a failure, at most once per instance, if it counts for the service's backoff.
    pub fn update(&mut self, report: Report) -> Option<Failure> {
        let (id, task, state) = (report.task.instance.clone(), report.task.clone(), report.state);
        let (agent, at_ms) = (report.agent, report.at_ms);
        let host = self.agent(agent).map(|agent| agent.host.clone()).unwrap_or_default();
        let service = Arc::make_mut(self.instances.entry(id.service.clone()).or_default());
        let instance = Arc::make_mut(service.entry(id.uuid).or_insert_with(|| {
            let route = Route::default();
            Arc::new(Instance { id: id.clone(), agent, tasks: Vec::new(), route, stop: None })
        }));
        let at = instance.tasks.iter().position(|known| known.id == task).unwrap_or_else(|| {
            instance.tasks.push(Task::staging(task.clone(), Vec::new(), at_ms));
            instance.tasks.len() - 1
        });
        if instance.tasks[at].state.is_terminal() {
            return None;
        }
        let was_broken = instance.is_broken();
        let reason = report.reason.clone();
        instance.tasks[at].update(report);
        let ended = instance.tasks.iter().all(|task| task.state.is_terminal());
        let failed = match (state, reason.as_str()) {
            (_, "agent_draining" | "group_ended" | "group_not_started") => false,
            (State::Killed, "unhealthy") => instance.stop.is_none(),
            // The other members of a pod may be reported, and the rest killed, before the one that failed.
            (State::Failed | State::Error, _) => {
                let blamed = |it: &Task| it.id != task && matches!(it.state, State::Failed | State::Error);
                let first = !instance.tasks.iter().any(|it| blamed(it) && !it.bystander);
                first && (instance.stop.is_none() || was_broken)
            }
            (State::Finished, _) => ended && !was_broken && instance.stop.is_none(),
            _ => false,
        };
        instance.tasks[at].bystander = reason.starts_with("group_");
        let failure = failed.then(|| {
            let message = instance.tasks[at].message.clone();
            Failure {
                task,
                agent,
                host,
                state,
                message: if message.is_empty() { reason } else { message },
                at_ms,
            }
        });
        if ended {
            self.forget(&id);
        }
        failure
    }

    /// Removes an instance whose launch was refused or lost.
    pub fn forget(&mut self, id: &InstanceId) {
        if let Some(service) = self.instances.get_mut(&id.service) {
            Arc::make_mut(service).remove(&id.uuid);
            if service.is_empty() {
                self.instances.remove(&id.service);
            }
        }
    }

    /// Removes the tasks that a new snapshot does not have.
    pub fn retain_tasks(&mut self, keep: impl Fn(&TaskId) -> bool) {
        let stale = self.all_instances().filter(|it| !it.tasks.iter().all(|task| keep(&task.id)));
        for id in stale.map(|instance| instance.id.clone()).collect::<Vec<_>>() {
            let Some(instance) = self.instance_mut(&id) else { continue };
            instance.tasks.retain(|task| keep(&task.id));
            if instance.tasks.iter().all(|task| task.state.is_terminal()) {
                self.forget(&id);
            }
        }
    }

    /// Makes the next plan kill an instance again, after the call has failed.
    pub fn retry_kill(&mut self, id: &InstanceId) {
        if let Some(instance) = self.instance_mut(id).filter(|instance| instance.stop.is_some()) {
            instance.stop = Some(Stop::Withdrawn);
        }
    }

    /// Records what the edge proxy reports. A withdrawn instance cannot join again.
    pub fn set_route(&mut self, id: &InstanceId, route: Route) {
        let differs = self.instance(id).is_some_and(|instance| {
            instance.route != route
                && !(instance.stop.is_some() && matches!(route, Route::Joining | Route::In))
        });
        if differs && let Some(instance) = self.instance_mut(id) {
            instance.route = route;
        }
    }

    /// Records that the actions of `plan` are being performed.
    pub fn apply(&mut self, plan: &Plan, now: u64) {
        for id in &plan.withdraw {
            if let Some(instance) = self.instance_mut(id) {
                (instance.stop, instance.route) = (Some(Stop::Withdrawn), Route::Leaving);
            }
        }
        for task in &plan.kill {
            if let Some(instance) = self.instance_mut(&task.instance) {
                instance.stop = Some(Stop::Killed);
            }
        }
        self.chores.clone_from(&plan.chores);
        let mut before = std::mem::take(&mut self.waiting);
        for want in &plan.wants {
            let key = want.key();
            let new = || Arc::new(Waiting { since_ms: now, ..Waiting::default() });
            let mut waiting = before.remove(&key).unwrap_or_else(new);
            if (waiting.count, waiting.placed) != (want.count, want.placed.len()) {
                let waiting = Arc::make_mut(&mut waiting);
                (waiting.count, waiting.placed) = (want.count, want.placed.len());
            }
            self.waiting.insert(key, waiting);
        }
        if let Some(desired) = &plan.desired {
            let known = |(id, config): &(PathId, Version)| desired.configuration(id, *config).is_some();
            if !self.needs.keys().all(known) {
                Arc::make_mut(&mut self.needs).retain(|key, _| known(key));
            }
        }
    }

    /// Adds or replaces an agent.
    pub fn set_agent(&mut self, agent: Agent) {
        if self.agent(agent.id).is_some_and(|known| **known == agent) {
            return;
        }
        let reserves = !agent.storage.reserved.is_empty();
        for (set, is_member) in [(&mut self.draining, agent.draining), (&mut self.reserving, reserves)] {
            _ = if is_member { set.insert(agent.id) } else { set.remove(&agent.id) };
        }
        Arc::make_mut(&mut self.agents).insert(agent.id, Arc::new(agent));
    }

    /// Removes an agent. Its instances stay until their statuses arrive.
    pub fn remove_agent(&mut self, id: AgentId) {
        self.draining.remove(&id);
        self.reserving.remove(&id);
        Arc::make_mut(&mut self.agents).remove(&id);
    }

    /// Takes the list of all volumes. Returns whether those of services have changed.
    pub fn set_volumes(&mut self, all: impl IntoIterator<Item = Volume>) -> bool {
        let volumes = Arc::new(by_owner(all));
        std::mem::replace(&mut self.volumes, volumes) != self.volumes
    }

    /// The volumes of a service in all roles, whether or not it exists.
    pub fn volumes<'a>(&'a self, id: &PathId) -> impl Iterator<Item = (&'a Owner, &'a Volume)> + use<'a> {
        let (id, first) = (id.clone(), Owner { service: id.clone(), role: String::new(), number: 0 });
        let own = self.volumes.range(first..).take_while(move |(owner, _)| owner.service == id);
        own.flat_map(|(owner, volumes)| volumes.iter().map(move |volume| (owner, volume)))
    }

    pub(crate) fn volume(&self, owner: &Owner, claim: Claim) -> Option<&Volume> {
        let name = owner.volume(claim);
        self.volumes.get(owner)?.iter().find(|volume| volume.name == name)
    }

    /// Whether offers of an agent can be expected.
    pub(crate) fn takes_tasks(&self, id: AgentId) -> bool {
        self.agent(id).is_some_and(|agent| !(agent.unreachable || agent.draining || agent.closed))
    }

    /// Records the features that an agent needs to run a configuration.
    pub fn set_needs(&mut self, id: &PathId, config: Version, features: Vec<String>) {
        if self.needs(id, config) != features {
            Arc::make_mut(&mut self.needs).insert((id.clone(), config), features);
        }
    }

    pub(crate) fn needs(&self, id: &PathId, config: Version) -> &[String] {
        self.needs.get(&(id.clone(), config)).map_or(&[], Vec::as_slice)
    }

    /// An agent by id.
    pub fn agent(&self, id: AgentId) -> Option<&Arc<Agent>> {
        self.agents.get(&id)
    }

    /// All agents.
    pub fn agents(&self) -> impl Iterator<Item = &Arc<Agent>> {
        self.agents.values()
    }

    /// The services that have instances.
    pub fn services(&self) -> impl Iterator<Item = &PathId> {
        self.instances.keys()
    }

    /// The instances of a service.
    pub fn instances<'a>(&'a self, id: &PathId) -> impl Iterator<Item = &'a Arc<Instance>> + use<'a> {
        self.instances.get(id).map(|service| service.values()).unwrap_or_default()
    }

    /// The instances of all services.
    pub fn all_instances(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.instances.values().flat_map(|service| service.values())
    }

    /// An instance by id.
    pub fn instance(&self, id: &InstanceId) -> Option<&Arc<Instance>> {
        self.instances.get(&id.service)?.get(&id.uuid)
    }

    fn instance_mut(&mut self, id: &InstanceId) -> Option<&mut Instance> {
        Arc::make_mut(self.instances.get_mut(&id.service)?).get_mut(&id.uuid).map(Arc::make_mut)
    }

    pub(crate) fn insert(&mut self, instance: Instance) {
        let service = Arc::make_mut(self.instances.entry(instance.id.service.clone()).or_default());
        service.insert(instance.id.uuid, Arc::new(instance));
    }

    pub(crate) fn next_entropy(&mut self) -> u128 {
        self.entropy = self.entropy.wrapping_add(1);
        scramble(self.entropy)
    }

    /// The host name of an agent, for messages.
    pub(crate) fn host(&self, id: AgentId) -> &str {
        self.agent(id).map_or("an unknown agent", |agent| &agent.host)
    }
}
