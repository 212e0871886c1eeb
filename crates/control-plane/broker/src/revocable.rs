//! Offers of revocable resources.
//!
//! They form a pool with its own allocator, to which they look like unreserved resources. They therefore never affect
//! quota or the shares of regular resources, and the frameworks that opt in share them fairly among themselves.

use std::collections::{BTreeMap, BTreeSet};

use proffer_allocator::{Allocator, Event, Grant, Policy, Refused};
use proffer_registry::Registry;
use proffer_types::call::{Call, ConnectionId};
use proffer_types::demand::{Demand, Shape};
use proffer_types::{AgentId, FrameworkId, Quantities, Resources, features, level};

use crate::{Broker, OFFER_BUDGET};

/// The revocable resources of all agents.
#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) allocator: Allocator,
    /// The frameworks that opted in.
    takers: BTreeSet<FrameworkId>,
    /// The latest estimate of each agent, unless it is empty.
    estimates: BTreeMap<AgentId, Resources>,
}

impl Pool {
    pub(crate) fn new(policy: Policy) -> Self {
        Self { allocator: Allocator::new(policy), takers: BTreeSet::new(), estimates: BTreeMap::new() }
    }

    /// Applies the pool's part of an event. Returns the rest, which is for the allocator of regular resources.
    pub(crate) fn apply(&mut self, now: u64, mut event: Event) -> Result<Option<Event>, Refused> {
        if let Some(grant) = grant_of(&mut event) {
            if !grant.resources.has_revocable() {
                return Ok(Some(event));
            }
            let (revocable, regular) =
                (grant.resources.revocable_part(), grant.resources.without_revocable());
            let has_regular = !regular.is_empty();
            grant.resources = regular;
            let mut own = event.clone();
            if let Some(grant) = grant_of(&mut own) {
                grant.resources = plain(&revocable);
            }
            self.allocator.apply(now, &own)?;
            return Ok(has_regular.then_some(event));
        }
        if let Event::AgentPaused { agent } | Event::AgentLost { agent } | Event::AgentRemoved { agent } =
            event
        {
            self.set_estimate(now, agent, Resources::new())?;
        }
        if let Event::DemandStated { framework, role, demand } = &mut event {
            if self.takers.contains(framework) {
                let demand = demand.as_ref().map(demand_on_pool);
                self.allocator
                    .apply(now, &Event::DemandStated { framework: *framework, role: role.clone(), demand })?;
            }
            if let Some(demand) =
                demand.as_mut().filter(|it| it.shapes.iter().any(|it| it.resources.has_revocable()))
            {
                demand
                    .shapes
                    .iter_mut()
                    .for_each(|shape| shape.resources = shape.resources.without_revocable());
                demand.shapes.retain(|shape| !shape.resources.is_empty());
            }
        }
        if let Event::QueueStated { framework, role, entries, .. } = &mut event {
            let mut entries = Vec::from_iter(entries.extract_if(.., |it| it.is_revocable()));
            entries.iter_mut().for_each(|it| it.demand = demand_on_pool(&it.demand));
            self.allocator.apply(
                now,
                &Event::QueueStated { framework: *framework, role: role.clone(), entries, is_trusted: false },
            )?;
        }
        if let Event::FrameworkRemoved { framework } = event {
            self.takers.remove(&framework);
        }
        match event {
            Event::AgentAdded { agent, .. } => {
                self.allocator.apply(now, &Event::AgentAdded { agent, total: Resources::new() })?
            }
            Event::FrameworkActivated { framework } if !self.takers.contains(&framework) => {}
            Event::AgentPaused { .. }
            | Event::AgentLost { .. }
            | Event::AgentDescribed { .. }
            | Event::AgentResumed { .. }
            | Event::AgentRemoved { .. }
            | Event::FrameworkAdded { .. }
            | Event::FrameworkChanged { .. }
            | Event::FrameworkActivated { .. }
            | Event::FrameworkDeactivated { .. }
            | Event::FrameworkRemoved { .. }
            | Event::ServiceChanged { .. }
            | Event::Suppressed { .. }
            | Event::Revived { .. }
            | Event::WeightSet { .. } => self.allocator.apply(now, &event)?,
            // Totals and quota concern regular resources only.
            _ => {}
        }
        Ok(Some(event))
    }

    /// Grants free revocable resources.
    pub(crate) fn next(&mut self, now: u64, seed: u64) -> impl Iterator<Item = Grant> + use<> {
        let grants = self.allocator.next(now, seed, OFFER_BUDGET).into_iter();
        grants.map(|grant| Grant { resources: grant.resources.as_revocable(), ..grant })
    }

    /// Whether others would take the revocable part of offers that are not answered.
    pub(crate) fn is_wanted(&self, agent: AgentId, offered: &Resources, holder: Option<FrameworkId>) -> bool {
        offered.has_revocable() && self.allocator.is_wanted(agent, &plain(&offered.revocable_part()), holder)
    }

    fn set_estimate(&mut self, now: u64, agent: AgentId, estimate: Resources) -> Result<(), Refused> {
        let total = plain(&estimate);
        let before = match estimate.is_empty() {
            true => self.estimates.remove(&agent),
            false => self.estimates.insert(agent, estimate),
        };
        match plain(&before.unwrap_or_default()) == total {
            true => Ok(()),
            false => self.allocator.apply(now, &Event::AgentChanged { agent, total }),
        }
    }
}

fn grant_of(event: &mut Event) -> Option<&mut Grant> {
    match event {
        Event::Launched(grant)
        | Event::Used(grant)
        | Event::Returned(grant)
        | Event::Declined { grant, .. }
        | Event::Rescinded(grant)
        | Event::Expired(grant) => Some(grant),
        _ => None,
    }
}

/// Revocable resources as the pool's allocator sees them.
fn plain(revocable: &Resources) -> Resources {
    Quantities::scalars(revocable.cpus_milli(), revocable.memory_bytes(), 0, 0).into()
}

/// The CPU and memory of a demand that revocable resources can meet.
fn demand_on_pool(demand: &Demand) -> Demand {
    let on_pool = |shape: &Shape| {
        let wanted = match shape.resources.has_revocable() {
            true => shape.resources.revocable_part(),
            false => shape.resources.as_revocable().revocable_part(),
        };
        (!wanted.is_empty()).then(|| Shape { resources: plain(&wanted), ports: 0, ..shape.clone() })
    };
    Demand { shapes: demand.shapes.iter().filter_map(on_pool).collect(), gang: demand.gang }
}

/// Whether a call opts in before all masters can store that.
pub(crate) fn is_too_early(registry: &Registry, call: &Call) -> bool {
    let opts_in =
        matches!(call, Call::Subscribe { info, .. } | Call::UpdateFramework { info, .. } if info.revocable);
    opts_in && registry.level() < level::V0_3
}

impl Broker {
    /// The agents' latest estimates of revocable resources.
    pub fn revocable_estimates(&self) -> &BTreeMap<AgentId, Resources> {
        &self.revocable.estimates
    }

    /// Takes an agent's new estimate, and rescinds its revocable offers if they no longer fit.
    pub(crate) fn agent_revocable(
        &mut self,
        registry: &Registry,
        connection: ConnectionId,
        cpus_milli: u64,
        memory_bytes: u64,
    ) {
        let record = self.agent_of(connection).and_then(|(agent, _)| registry.agent(agent));
        let Some(record) = record.filter(|record| record.info.features.contains(features::REVOCABLE)) else {
            return;
        };
        let (agent, total) = (record.id, &record.info.resources);
        let estimate =
            Resources::revocable(cpus_milli.min(total.cpus_milli()), memory_bytes.min(total.memory_bytes()));
        let before = self.revocable.estimates.get(&agent).map(plain).unwrap_or_default();
        let free = self.revocable.allocator.free(agent).cloned().unwrap_or_default();
        if !before.checked_sub(&free).is_ok_and(|held| plain(&estimate).contains(&held)) {
            let mut ids = self.offers_of_agent(agent);
            ids.retain(|id| self.offers[id].offer.resources.has_revocable());
            self.rescind_all(ids);
        }
        let result = self.revocable.set_estimate(self.now, agent, estimate);
        self.expect_applied(result);
    }

    /// Records whether a framework wants revocable offers, and starts or stops them if it is connected.
    pub(crate) fn set_takes_revocable(&mut self, framework: FrameworkId, takes: bool) {
        let takers = &mut self.revocable.takers;
        let has_changed = if takes { takers.insert(framework) } else { takers.remove(&framework) };
        if !has_changed || !self.subscribers.contains_key(&framework) {
            return;
        }
        let event = if takes {
            Event::FrameworkActivated { framework }
        } else {
            self.rescind(|offer| offer.framework == framework && offer.resources.has_revocable());
            Event::FrameworkDeactivated { framework }
        };
        let result = self.revocable.allocator.apply(self.now, &event);
        self.expect_applied(result);
    }

    /// Raises an alarm if the pool's allocator refused an event.
    pub(crate) fn expect_applied<T>(&mut self, result: Result<T, Refused>) -> Option<T> {
        if let Err(refused) = &result {
            debug_assert!(false, "the revocable pool refused an event: {refused}");
            self.alarm(format!("the revocable pool refused an event: {refused}"));
        }
        result.ok()
    }
}
