//! Which frameworks want resources. For those that state no demand, it follows from what they do with offers.

use std::collections::BTreeMap;

use proffer_allocator::{Event, Grant};
use proffer_types::{FrameworkId, Quantities, Role};

use super::Want;
use super::scene::unreserved;
use crate::Broker;

/// A framework without demand counts only after it has wanted offers for this long. One that has just subscribed or
/// revived may be about to state its demand or to get an offer.
const SETTLE_MS: u64 = 500;
/// Each demand costs a pass over the agents, and one role's queue must not use up the budget of a plan.
const DEMANDS_MAX: usize = 32;

/// What a framework has done with its offers in one role.
#[derive(Debug, Default)]
pub(super) struct Appetite {
    /// The amounts of its last launch.
    last_launch: Quantities,
    /// Whether it has since declined or ignored an offer that it could have used.
    is_sated: bool,
    /// Since when it has wanted offers without stating a demand.
    since: Option<u64>,
}

pub(super) type Appetites = BTreeMap<FrameworkId, BTreeMap<Role, Appetite>>;

impl Broker {
    /// Learns from an event of the allocator. Does nothing while no role has a guarantee.
    pub(crate) fn watch_appetite(&mut self, event: &Event) {
        let preemptor = &mut self.preemptor;
        if preemptor.guaranteed.is_empty() {
            return;
        }
        match event {
            Event::Launched(grant) | Event::Used(grant) if preemptor.is_guaranteed(&grant.role) => {
                let amounts = unreserved(&grant.resources.flattened()).only_scalars();
                preemptor.note_launch(&grant.role, &amounts, self.now);
                let appetite = appetite(&mut preemptor.appetites, grant);
                (appetite.last_launch, appetite.is_sated) = (amounts, false);
            }
            Event::Declined { grant, .. } | Event::Expired(grant) if preemptor.is_guaranteed(&grant.role) => {
                let appetite = appetite(&mut preemptor.appetites, grant);
                let offered = unreserved(&grant.resources.flattened());
                appetite.is_sated |= match appetite.last_launch.is_empty() {
                    true => grant.resources.cpus_milli() > 0 && grant.resources.memory_bytes() > 0,
                    false => offered.contains(&appetite.last_launch),
                };
            }
            Event::Revived { framework, roles } => {
                let all = preemptor.appetites.get_mut(framework).into_iter().flatten();
                for (_, appetite) in all.filter(|(role, _)| roles.is_empty() || roles.contains(role)) {
                    appetite.is_sated = false;
                }
            }
            Event::FrameworkRemoved { framework } => drop(preemptor.appetites.remove(framework)),
            _ => {}
        }
    }

    /// Notes which frameworks want offers without stating a demand.
    pub(super) fn settle_appetites(&mut self) {
        let mut before = BTreeMap::new();
        for (framework, roles) in &mut self.preemptor.appetites {
            for (role, appetite) in roles {
                before.extend(appetite.since.take().map(|since| ((*framework, role.clone()), since)));
            }
        }
        for client in self.allocator.wanting_clients() {
            if client.unmet.is_none() && self.preemptor.is_guaranteed(&client.role) {
                let since = before.get(&(client.framework, client.role.clone())).copied().unwrap_or(self.now);
                let roles = self.preemptor.appetites.entry(client.framework).or_default();
                roles.entry(client.role).or_default().since = Some(since);
            }
        }
    }

    /// Whether a framework has just begun to want whole offers in a role, and so is not among the [wants](Self::wants) yet.
    pub(super) fn is_settling(&self, role: &Role) -> bool {
        let mut appetites = self.preemptor.appetites.values().filter_map(|roles| roles.get(role));
        appetites.any(|it| it.since.is_some_and(|since| since + SETTLE_MS > self.now))
    }

    /// What the frameworks in roles with a guarantee want. Roles whose preemption is paused are left out.
    pub fn wants(&self) -> Vec<Want> {
        let preemptor = &self.preemptor;
        let all = self.allocator.wanting_clients();
        let clients = all
            .chunk_by(|a, b| (a.framework, &a.role) == (b.framework, &b.role))
            .flat_map(|own| own.iter().take(DEMANDS_MAX).cloned());
        let clients = clients
            .filter(|it| preemptor.is_guaranteed(&it.role) && !preemptor.is_paused(&it.role, self.now));
        let wants = clients.filter_map(|client| {
            let mut least = Quantities::default();
            if client.unmet.is_none() {
                let appetite = preemptor.appetites.get(&client.framework)?.get(&client.role)?;
                if appetite.is_sated || appetite.since? + SETTLE_MS > self.now {
                    return None;
                }
                least = appetite.last_launch.clone();
            }
            Some(Want { framework: client.framework, role: client.role, demand: client.unmet, least })
        });
        wants.collect()
    }
}

fn appetite<'a>(appetites: &'a mut Appetites, grant: &Grant) -> &'a mut Appetite {
    appetites.entry(grant.framework).or_default().entry(grant.role.clone()).or_default()
}
