//! Spreads the instances of a service over zones, and then over agents.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use proffer_cluster::{Cluster, Fit, quantities};
use proffer_types::Role;

use crate::assess::Assessment;
use crate::{Actual, Agent, AgentId, Desired, Plan, Pools, Want};

/// Larger services are spread only over agents. Each instance changes the rank of its whole zone, which takes time.
const ZONED_INSTANCES_MAX: u32 = 100;

/// How long the last instance waits for room on a second agent. Its role's batch work yields within that time.
const SECOND_HOST_MS: u64 = 30_000;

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

    /// Whether moving an instance evens out the agents, and does not make the zones less even.
    pub(crate) fn improves(&self, from: &'a Agent, to: &'a Agent) -> bool {
        let (old, new) = (self.load(from), self.load(to));
        new.1 + 1 < old.1 && (new.0 < old.0 || self.zone(from) == self.zone(to))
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

impl Want {
    /// The agent that has all other instances, while the last one seeks another.
    pub(crate) fn crowded(&self) -> Option<AgentId> {
        let is_last = self.seeks_second_host && self.placed.len() as u32 + 1 == self.service.spec.instances();
        self.placed.first().copied().filter(|_| is_last)
    }
}

/// On a full cluster all instances would fit into the first room that becomes free, and then fail together.
pub(crate) fn seek_second_hosts(plan: &mut Plan, desired: &Desired, actual: &Actual, now: u64) {
    let busy = std::cell::LazyCell::new(|| without_other_work(desired, actual));
    for want in &mut plan.wants {
        let (spec, host) = (&want.service.spec, want.placed.first());
        let has_choice = want.only.is_none()
            && !spec.is_resident()
            && !spec.is_pinned()
            && spec.shared_directories().next().is_none();
        // A crashed instance takes its room back at once.
        let returns = host.is_some() && actual.last_ran.get(&want.key()) == host;
        if spec.instances() < 2 || !has_choice || returns || want.placed.iter().any(|it| Some(it) != host) {
            continue;
        }
        let since_ms =
            actual.waiting.get(&want.key()).map_or(now, |it| it.offers.last_used_ms.unwrap_or(it.since_ms));
        let fit = want.fit(actual);
        want.seeks_second_host = now.abs_diff(since_ms) < SECOND_HOST_MS
            && actual.cluster.agents.len() > 1
            && busy.iter().any(|(agent, free)| {
                Some(&agent.id) != host
                    && want.avoided.get(&agent.id).is_none_or(|it| !it.is_unfit())
                    && fit.lacks(agent, free).is_empty()
            });
        if want.seeks_second_host {
            plan.wake_ms = plan.wake_ms.into_iter().chain([since_ms + SECOND_HOST_MS]).min();
        }
    }
}

/// The agents that run more than services, each with what would be free otherwise.
fn without_other_work<'a>(desired: &Desired, actual: &'a Actual) -> Vec<(&'a Agent, Pools)> {
    let mut others = BTreeMap::from_iter(
        actual.agents().filter(|it| !it.disconnected).map(|it| (it.id, it.lent.scalar_array())),
    );
    for (id, service) in desired.tree.services().iter().filter(|(_, it)| !it.spec.is_resident()) {
        let each = Fit::of(&service.spec, &[]).wanted;
        for instance in actual.instances(id) {
            others
                .entry(instance.agent)
                .and_modify(|left| *left = [0, 1, 2, 3].map(|kind| left[kind].saturating_sub(each[kind])));
        }
    }
    let freed = |(id, amounts)| {
        let agent = actual.agent(id)?;
        let mut free = agent.free.clone();
        let unreserved = free.entry(Role::star()).or_default();
        *unreserved = unreserved.saturating_add(&quantities(amounts));
        Some((agent, free))
    };
    others.into_iter().filter(|(_, amounts)| *amounts != [0; 4]).filter_map(freed).collect()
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
