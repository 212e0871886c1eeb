//! Lets a new allocator make offers for the batches, and accepts them.

use std::collections::{BTreeMap, BTreeSet};

use proffer_allocator::{Allocator, Event, Grant, Policy};
use proffer_registry::{Registry, RoleUsage, amounts, chargeable};
use proffer_types::demand::{Demand, Shape};
use proffer_types::what_if::value_of;
use proffer_types::{Agent, FrameworkId, LaunchId, Role};

use super::batch::{Batch, Placement};
use crate::grant;
use crate::preemption::Plan;

/// Bounds the time of a prediction.
pub(super) const LAUNCHES_MAX: u64 = 100_000;
/// The simulated clock stands still, so filters and earmarks never expire.
const FOREVER_MS: u64 = 3_600_000;

/// The outcome, by the position of each batch.
pub(super) struct Placed {
    allocator: Allocator,
    /// The launches of each shape.
    launched: Vec<Vec<u32>>,
    /// The launches by field and value of [`Batch::max_per`].
    spread: Vec<BTreeMap<(String, String), u32>>,
    pub(super) usage: Vec<RoleUsage>,
    pub(super) is_partial: bool,
}

/// Each batch is a framework of its own. Minted ids never get this high.
fn framework(batch: usize) -> FrameworkId {
    FrameworkId(u64::MAX - batch as u64)
}

/// Places the batches, after the victims of `plan` have left.
pub(super) fn place(registry: &Registry, batches: &[Batch], plan: &Plan) -> Placed {
    let mut placed = Placed {
        allocator: Allocator::new(Policy::default()),
        launched: batches.iter().map(|batch| vec![0; batch.demand.shapes.len()]).collect(),
        spread: vec![BTreeMap::new(); batches.len()],
        usage: vec![RoleUsage::default(); batches.len()],
        is_partial: false,
    };
    placed.load(registry, plan);
    for (at, Batch { role, demand, .. }) in batches.iter().enumerate() {
        let framework = framework(at);
        placed.tell(Event::FrameworkAdded { framework, roles: vec![role.clone()], suppressed: Vec::new() });
        placed.tell(Event::FrameworkActivated { framework });
        placed.tell(Event::DemandStated { framework, role: role.clone(), demand: Some(demand.clone()) });
    }
    placed.run(registry, batches);
    // A gang that does not fit keeps agents from others, but only for a while.
    for (at, batch) in batches.iter().enumerate().filter(|(_, batch)| batch.demand.gang) {
        let (framework, role) = (framework(at), batch.role.clone());
        placed.tell(Event::DemandStated { framework, role, demand: Some(Demand::default()) });
    }
    placed.run(registry, batches);
    placed
}

impl Placed {
    fn tell(&mut self, event: Event) {
        let result = self.allocator.apply(0, &event);
        debug_assert!(result.is_ok(), "{event:?}: {result:?}");
    }

    fn load(&mut self, registry: &Registry, plan: &Plan) {
        let victims: BTreeSet<&LaunchId> = plan.victims.iter().flat_map(|victim| &victim.launches).collect();
        for (role, own) in registry.roles() {
            self.tell(Event::WeightSet { role: role.clone(), weight_milli: own.weight_milli });
        }
        self.tell(Event::QuotasSet(registry.quotas()));
        for record in registry.agents().filter(|agent| agent.is_reachable()) {
            let (agent, hostname) = (record.id, record.info.hostname.clone());
            self.tell(Event::AgentAdded { agent, total: record.total().into_owned() });
            self.tell(Event::AgentDescribed {
                agent,
                hostname,
                attributes: record.info.published_attributes().into_owned().into(),
            });
            for task in registry.launches_on_agent(agent).filter(|task| !victims.contains(&task.launch_id)) {
                self.tell(Event::Used(grant(
                    task.framework,
                    &task.role,
                    agent,
                    &task.resources.without_revocable(),
                )));
            }
            if !record.takes_tasks() {
                self.tell(Event::AgentPaused { agent });
            }
        }
        // Without a victim, the allocator's own order decides.
        for ((role, agent), amount) in plan.places.iter().filter(|_| !victims.is_empty()) {
            let (role, amount) = (role.clone(), amount.clone());
            self.tell(Event::Earmarked { agent: *agent, role, amount, until_ms: FOREVER_MS });
        }
    }

    fn run(&mut self, registry: &Registry, batches: &[Batch]) {
        let mut left = LAUNCHES_MAX;
        loop {
            let grants = self.allocator.next(0, 0, usize::MAX);
            if grants.is_empty() || self.is_partial {
                return;
            }
            for offer in grants {
                let at = (u64::MAX - offer.framework.0) as usize;
                let agent = registry.agent(offer.agent).expect("the allocator was loaded from this state");
                left = left.saturating_sub(self.accept(at, &batches[at], agent, offer, left).max(1));
            }
            self.is_partial = left == 0;
        }
    }

    /// Launches at most `most` tasks on an offer, and declines the rest. Returns how many.
    fn accept(&mut self, at: usize, batch: &Batch, agent: &Agent, mut offer: Grant, most: u64) -> u64 {
        let mut launches = 0;
        for (number, shape) in batch.demand.shapes.iter().enumerate() {
            let mut left = (shape.count - self.launched[at][number]).min(self.room(at, batch, shape, agent));
            while left > 0
                && launches < most
                && let Some(resources) = shape.draw(&offer.resources, 1)
                && offer.resources.sub(&resources).is_ok()
            {
                let (used, consumed) = (amounts(&resources), chargeable(&resources));
                self.usage[at].add(&RoleUsage { used, consumed, tasks: 1 });
                self.tell(Event::Launched(grant(offer.framework, &offer.role, offer.agent, &resources)));
                for key in batch.max_per.keys().filter_map(|field| key(field, agent)) {
                    *self.spread[at].entry(key).or_default() += 1;
                }
                self.launched[at][number] += 1;
                (left, launches) = (left - 1, launches + 1);
            }
        }
        self.tell(Event::Declined { grant: offer, filter_ms: FOREVER_MS });
        launches
    }

    /// How many more tasks of a shape the constraints allow on an agent.
    fn room(&self, at: usize, batch: &Batch, shape: &Shape, agent: &Agent) -> u32 {
        if !shape.allows(agent.id, &agent.info.hostname, &agent.info.published_attributes()) {
            return 0;
        }
        let rooms = batch.max_per.iter().map(|(field, most)| {
            key(field, agent)
                .map_or(0, |key| most.saturating_sub(self.spread[at].get(&key).copied().unwrap_or(0)))
        });
        rooms.fold(if shape.one_per_agent { 1 } else { u32::MAX }, u32::min)
    }

    /// One entry per shape. `unaided` is the outcome without preemption.
    pub(super) fn report(
        &self,
        registry: &Registry,
        batches: &[Batch],
        usage: &BTreeMap<Role, RoleUsage>,
        unaided: Option<&Self>,
    ) -> Vec<Placement> {
        let mut placements = Vec::new();
        for (at, batch) in batches.iter().enumerate() {
            for (number, shape) in batch.demand.shapes.iter().enumerate().filter(|(_, shape)| shape.count > 0)
            {
                let fit = self.launched[at][number];
                placements.push(Placement {
                    name: batch.name.clone(),
                    source: batch.source,
                    role: batch.role.clone(),
                    resources: amounts(&shape.resources),
                    count: shape.count.into(),
                    fit: fit.into(),
                    by_preemption: unaided.map_or(0, |it| fit.saturating_sub(it.launched[at][number])).into(),
                    cause: if fit < shape.count {
                        self.cause(registry, usage, (at, batch), shape)
                    } else {
                        ""
                    },
                });
            }
        }
        placements
    }

    /// Why another task of a shape does not fit.
    fn cause(
        &self,
        registry: &Registry,
        usage: &BTreeMap<Role, RoleUsage>,
        (at, batch): (usize, &Batch),
        shape: &Shape,
    ) -> &'static str {
        let active = || registry.agents().filter(|agent| agent.takes_tasks());
        let allowed = || active().filter(|agent| self.room(at, batch, shape, agent) > 0);
        let fits = |free: &proffer_types::Resources| shape.fits(&free.available_to(&batch.role)) > 0;
        let need = amounts(&shape.resources);
        match () {
            () if active().next().is_none() => "no_room",
            () if allowed().next().is_none() => "constraints",
            () if !allowed().any(|agent| fits(&agent.total())) => "too_large",
            () if registry.exceeded_limit(&batch.role, &need, usage).is_some() => "limit",
            () if !allowed().filter_map(|agent| self.allocator.free(agent.id)).any(fits) => "no_room",
            () if batch.demand.gang => "gang",
            () if self.is_partial || shape.one_per_agent => "no_room",
            () => "headroom",
        }
    }
}

fn key(field: &str, agent: &Agent) -> Option<(String, String)> {
    Some((
        field.to_owned(),
        value_of(field, &agent.info.hostname, &agent.info.published_attributes())?.into_owned(),
    ))
}
