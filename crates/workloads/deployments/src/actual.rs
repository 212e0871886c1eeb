//! What runs where. None of it is stored: the masters report it again after a failover.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_cluster::{Agent, AgentId, Cluster, Requirement, Volume};
use proffer_marathon::{Claim, PathId, Version};
use proffer_types::Reason;

use crate::ids::scramble;
use crate::rebalance::is_steady;
use crate::sharing::{Affinity, Sharing};
use crate::volumes::{Volumes, by_owner};
use crate::{
    Chore, Failure, Instance, InstanceId, OfferStats, Owner, Plan, Report, Route, State, Stop, Task,
};

/// A configuration that waits for offers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waiting {
    pub since_ms: u64,
    /// Since when it has declined offers that fit, to spread better, without a launch.
    pub deferred_ms: Option<u64>,
    /// What the last plan wanted, and how many instances were placed then.
    pub count: u32,
    pub placed: usize,
    pub affinity: Affinity,
    pub offers: OfferStats,
}

/// Instances and agents. A clone shares them.
#[derive(Clone, Debug, Default)]
pub struct Actual {
    instances: BTreeMap<PathId, Arc<BTreeMap<u128, Arc<Instance>>>>,
    pub(crate) cluster: Cluster,
    pub(crate) draining: BTreeSet<AgentId>,
    silent: BTreeSet<AgentId>,
    /// The reservations of instances that have no task.
    pub(crate) idle: Arc<Vec<(Owner, AgentId)>>,
    volumes: Arc<Volumes>,
    /// Those of the last plan.
    pub(crate) chores: BTreeSet<Chore>,
    pub(crate) sharing: Arc<Sharing>,
    pub(crate) waiting: BTreeMap<(PathId, Version), Arc<Waiting>>,
    needs: Arc<BTreeMap<(PathId, Version), Vec<Requirement>>>,
    /// For each configuration, the agent of the last instance that has run and ended, possibly between two plans.
    pub(crate) last_ran: Arc<BTreeMap<(PathId, Version), AgentId>>,
    /// What the masters report of quota for services that wait.
    pub obstacles: Arc<BTreeMap<PathId, crate::Obstacle>>,
    /// The notes of the [`Autoscaler`](crate::Autoscaler). Only explanations use them.
    pub scaling: Arc<BTreeMap<PathId, String>>,
    /// For services whose old instances wait for a silent edge proxy: its agent. Only explanations use this.
    pub awaited_proxies: BTreeMap<PathId, AgentId>,
    /// Since when each agent has been in service without interruption, as far as this term has seen.
    pub(crate) steady_since_ms: Arc<BTreeMap<AgentId, u64>>,
    /// When instances that share an agent are next examined.
    pub(crate) next_search_ms: u64,
    /// The result of the last such search.
    pub(crate) cramped: Arc<BTreeMap<PathId, crate::Want>>,
    entropy: u128,
}

impl Actual {
    /// The agents and volumes.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// No instances and no agents. Instance ids derive from `seed`, which must be random.
    pub fn new(seed: u128) -> Self {
        Self { entropy: scramble(seed), ..Self::default() }
    }

    /// The running instances of a service's current configuration.
    pub fn running<'a>(
        &'a self,
        service: &'a proffer_marathon::Service,
    ) -> impl Iterator<Item = &'a Arc<Instance>> {
        self.instances(service.id())
            .filter(|it| it.id.config() == service.last_config_change_at && it.state() == State::Running)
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
        let silent = self.silent.contains(&agent);
        let service = Arc::make_mut(self.instances.entry(id.service.clone()).or_default());
        let instance = Arc::make_mut(service.entry(id.uuid).or_insert_with(|| {
            let route = Route::default();
            Arc::new(Instance { id: id.clone(), agent, tasks: Vec::new(), route, stop: None, silent })
        }));
        let at = instance.tasks.iter().position(|known| known.id == task).unwrap_or_else(|| {
            instance.tasks.push(Task::staging(task.clone(), Vec::new(), at_ms));
            instance.tasks.len() - 1
        });
        if instance.tasks[at].state.is_terminal() {
            return None;
        }
        let was_broken = instance.is_broken();
        let (reason, word) = (Reason::from_name(&report.reason), report.reason.clone());
        instance.tasks[at].update(report);
        let ended = instance.tasks.iter().all(|task| task.state.is_terminal());
        let failed = match (state, reason) {
            (_, Some(Reason::AgentDraining | Reason::GroupEnded | Reason::GroupNotStarted)) => false,
            (State::Killed, Some(Reason::Unhealthy)) => instance.stop.is_none(),
            // The other members of a pod may be reported, and the rest killed, before the one that failed.
            (State::Failed | State::Error, _)
            | (State::Dropped, Some(Reason::LaunchFailed | Reason::Unsupported)) => {
                let blamed = |it: &Task| {
                    it.id != task && matches!(it.state, State::Failed | State::Error | State::Dropped)
                };
                let first = !instance.tasks.iter().any(|it| blamed(it) && !it.bystander);
                first && (instance.stop.is_none() || was_broken)
            }
            (State::Finished, _) => ended && !was_broken && instance.stop.is_none(),
            _ => false,
        };
        instance.tasks[at].bystander = matches!(reason, Some(Reason::GroupEnded | Reason::GroupNotStarted))
            || (state == State::Dropped && !failed);
        let is_reboot = reason == Some(Reason::HostRebooted);
        let failure = failed.then(|| {
            let message = instance.tasks[at].message.clone();
            let had_settled = instance.tasks[at].started_ms.is_some_and(|since| at_ms >= since + 10_000);
            Failure {
                task,
                agent,
                host,
                state,
                message: if message.is_empty() { word } else { message },
                at_ms,
                had_settled,
                had_served: instance.tasks[at].was_healthy
                    || (had_settled && reason != Some(Reason::Unhealthy)),
                is_reboot,
                has_exited: state == State::Finished
                    || matches!(reason, Some(Reason::ExitCode | Reason::Signal | Reason::OutOfMemory)),
            }
        });
        if ended {
            if instance.has_started() {
                Arc::make_mut(&mut self.last_ran).insert((id.service.clone(), id.config()), agent);
            }
            self.forget(&id);
        }
        if is_reboot {
            Arc::make_mut(&mut self.steady_since_ms).remove(&agent);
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
        let steady = || self.agents().filter(|it| is_steady(it)).map(|it| it.id);
        if !steady().eq(self.steady_since_ms.keys().copied()) {
            let since = |id| (id, self.steady_since_ms.get(&id).copied().unwrap_or(now));
            self.steady_since_ms = Arc::new(steady().map(since).collect());
        }
        self.next_search_ms = plan.next_search_ms;
        self.cramped.clone_from(&plan.cramped);
        self.chores.clone_from(&plan.chores);
        self.sharing.clone_from(&plan.sharing);
        let mut before = std::mem::take(&mut self.waiting);
        for want in &plan.wants {
            let key = want.key();
            let new = || Arc::new(Waiting { since_ms: now, ..Waiting::default() });
            let mut waiting = before.remove(&key).unwrap_or_else(new);
            if (waiting.count, waiting.placed) != (want.count, want.placed.len()) {
                let waiting = Arc::make_mut(&mut waiting);
                (waiting.count, waiting.placed) = (want.count, want.placed.len());
            }
            if waiting.affinity != want.affinity {
                Arc::make_mut(&mut waiting).affinity.clone_from(&want.affinity);
            }
            self.waiting.insert(key, waiting);
        }
        if let Some(desired) = &plan.desired {
            let known = |(id, config): &(PathId, Version)| desired.configuration(id, *config).is_some();
            if !self.last_ran.keys().all(known) {
                Arc::make_mut(&mut self.last_ran).retain(|key, _| known(key));
            }
            if !self.needs.keys().all(known) {
                Arc::make_mut(&mut self.needs).retain(|key, _| known(key));
            }
        }
    }

    /// Takes a new picture of the cluster. Returns whether anything has changed.
    pub fn observe(&mut self, cluster: Cluster) -> bool {
        if cluster == self.cluster {
            return false;
        }
        self.draining = cluster.agents().filter(|agent| agent.draining).map(|agent| agent.id).collect();
        let idle = cluster.agents().flat_map(|agent| {
            agent.storage.reserved.keys().filter_map(|holder| Some((Owner::of(holder)?, agent.id)))
        });
        (self.idle, self.volumes) = (Arc::new(idle.collect()), Arc::new(by_owner(&cluster)));
        self.cluster = cluster;
        self.mark_silent();
        true
    }

    fn mark_silent(&mut self) {
        let silent = BTreeSet::from_iter(self.agents().filter(|it| it.contact.is_silent()).map(|it| it.id));
        if silent == self.silent {
            return;
        }
        let outdated = self.all_instances().filter(|it| it.silent != silent.contains(&it.agent));
        for id in Vec::from_iter(outdated.map(|it| it.id.clone())) {
            if let Some(instance) = self.instance_mut(&id) {
                instance.silent = !instance.silent;
            }
        }
        self.silent = silent;
    }

    /// Takes what an offer shows of an agent, ahead of the next picture. Its reservations must be unchanged.
    pub fn set_agent(&mut self, agent: Agent) {
        _ = if agent.draining { self.draining.insert(agent.id) } else { self.draining.remove(&agent.id) };
        let has_changed = agent.contact.is_silent() != self.silent.contains(&agent.id);
        self.cluster.set_agent(agent);
        if has_changed {
            self.mark_silent();
        }
    }

    /// The volumes of a service in all roles, whether or not it exists.
    pub fn volumes<'a>(&'a self, id: &PathId) -> impl Iterator<Item = (&'a Owner, &'a Volume)> + use<'a> {
        self.volumes.get(id).into_iter().flatten().map(|(owner, volume)| (owner, volume))
    }

    pub(crate) fn volume(&self, owner: &Owner, claim: Claim) -> Option<&Volume> {
        self.cluster.volumes.get(&owner.volume(claim))
    }

    /// Records the features and consents that an agent needs to run a configuration.
    pub fn set_needs(&mut self, id: &PathId, config: Version, features: Vec<Requirement>) {
        if self.needs(id, config) != features {
            Arc::make_mut(&mut self.needs).insert((id.clone(), config), features);
        }
    }

    pub(crate) fn needs(&self, id: &PathId, config: Version) -> &[Requirement] {
        self.needs.get(&(id.clone(), config)).map_or(&[], Vec::as_slice)
    }

    /// An agent by id.
    pub fn agent(&self, id: AgentId) -> Option<&Agent> {
        self.cluster.agent(id)
    }

    /// All agents.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.cluster.agents()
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
}
