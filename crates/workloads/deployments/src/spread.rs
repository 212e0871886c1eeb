//! Spreads the instances of a service over zones, and then over agents.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use proffer_cluster::{Cluster, Fit, quantities};

use crate::assess::Assessment;
use crate::{Agent, AgentId, Pools, Want};

/// Larger services are spread only over agents. Each instance changes the rank of its whole zone, which takes time.
const ZONED_INSTANCES_MAX: u32 = 100;

/// The instances in an agent's zone, and those on the agent.
pub(crate) type Load = (u32, u32);

/// Where the instances of one configuration are, or are meant to go.
pub(crate) struct Spread<'a> {
    cluster: &'a Cluster,
    uses_zones: bool,
    zones: BTreeMap<&'a str, u32>,
    agents: BTreeMap<AgentId, u32>,
    /// The agents whose offers may still come, once they are needed. A load in it may be outdated.
    awaited: Option<BinaryHeap<Reverse<(Load, AgentId)>>>,
    /// What those have left after the instances that were deferred for them.
    free: BTreeMap<AgentId, Pools>,
}

impl<'a> Spread<'a> {
    pub(crate) fn new(want: &Want, cluster: &'a Cluster) -> Self {
        let (zones, agents, free) = Default::default();
        let uses_zones = want.service.spec.instances() <= ZONED_INSTANCES_MAX;
        let mut spread = Self { cluster, uses_zones, zones, agents, awaited: None, free };
        want.placed.iter().filter_map(|id| cluster.agent(*id)).for_each(|agent| spread.add(agent));
        spread
    }

    fn zone(&self, agent: &'a Agent) -> Option<&'a str> {
        self.uses_zones.then(|| agent.value("@zone"))?
    }

    /// An agent without a zone is a zone of its own.
    pub(crate) fn load(&self, agent: &'a Agent) -> Load {
        let own = self.agents.get(&agent.id).copied().unwrap_or(0);
        (self.zone(agent).map_or(own, |zone| self.zones.get(zone).copied().unwrap_or(0)), own)
    }

    pub(crate) fn add(&mut self, agent: &'a Agent) {
        *self.agents.entry(agent.id).or_default() += 1;
        if let Some(zone) = self.zone(agent) {
            *self.zones.entry(zone).or_default() += 1;
        }
    }

    /// Leaves one instance for an awaited agent that has room and less than `load`, if there is one. A role with a limit is
    /// offered one agent at a time, and each takes its whole share at once this way.
    pub(crate) fn defer(&mut self, load: Load, fit: &Fit, is_awaited: impl Fn(&Agent) -> bool) -> bool {
        if load == (0, 0) {
            return false;
        }
        let cluster = self.cluster;
        let mut awaited = self.awaited.take().unwrap_or_else(|| {
            cluster.agents().filter(|it| is_awaited(it)).map(|it| Reverse((self.load(it), it.id))).collect()
        });
        let mut is_deferred = false;
        while !is_deferred && let Some(&Reverse((known, id))) = awaited.peek().filter(|it| it.0.0 < load) {
            awaited.pop();
            let Some(agent) = cluster.agent(id) else { continue };
            if known == self.load(agent) {
                if !fit.lacks(agent, self.free.get(&id).unwrap_or(&agent.free)).is_empty() {
                    continue;
                }
                let free = self.free.entry(id).or_insert_with(|| agent.free.clone());
                fit.accepts.take(free, quantities(fit.wanted), &mut Pools::new());
                self.add(agent);
                is_deferred = true;
            }
            awaited.push(Reverse((self.load(agent), id)));
        }
        self.awaited = Some(awaited);
        is_deferred
    }
}

impl Assessment<'_> {
    /// The host of all instances, if there are several and a restart could move one to another agent.
    pub(crate) fn only_host(&self) -> Option<String> {
        let target = self.target.filter(|_| self.size() > 1 && self.is_at_target())?;
        let (spec, actual) = (&target.spec, self.actual);
        let active = self.members.iter().filter(|it| it.is_active());
        let agents = Vec::from_iter(BTreeSet::from_iter(active.map(|it| it.instance.agent)));
        let [own] = agents[..] else { return None };
        if spec.is_resident() || self.is_pinned() || spec.shared_directories().next().is_some() {
            return None;
        }
        let needs = actual.needs(self.id, target.last_config_change_at);
        let fit = Fit::of(spec, needs).among(spec.instances(), &[], &actual.cluster, &agents);
        actual.agents().find(|it| it.id != own && fit.lacks(it, &it.free).is_empty())?;
        Some(actual.agent(own)?.host.clone())
    }
}
