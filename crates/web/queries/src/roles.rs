//! Roles with their settings and what they hold.

use std::collections::{BTreeMap, BTreeSet};

use proffer_broker::LiveOffer;
use proffer_registry::{Registry, RoleUsage};
use proffer_types::{Quantities, Role};
use proffer_wire::admin::v1 as pb;
use proffer_wire::to_proto::quota;

use crate::View;

/// The sums of all roles at one moment.
#[derive(Debug)]
pub struct Ledger<'a> {
    pub(crate) registry: &'a Registry,
    pub(crate) usage: BTreeMap<Role, RoleUsage>,
    pub(crate) offered: BTreeMap<Role, Quantities>,
    pub(crate) capacity: Quantities,
}

impl<'a> Ledger<'a> {
    pub(crate) fn new(registry: &'a Registry, offers: &[LiveOffer]) -> Self {
        let mut offered: BTreeMap<Role, Quantities> = BTreeMap::new();
        for LiveOffer { offer, .. } in offers {
            let amounts = proffer_registry::amounts(&offer.resources);
            for role in offer.role.lineage() {
                let sum = offered.entry(role).or_default();
                *sum = sum.saturating_add(&amounts);
            }
        }
        Self { registry, usage: registry.role_usage(), offered, capacity: registry.capacity() }
    }

    /// The roles that have settings, frameworks, tasks or reservations, and those above them. Each comes directly before
    /// its sub-roles.
    pub(crate) fn names(&self) -> Vec<Role> {
        let live = self.registry.frameworks().filter(|framework| !framework.is_completed());
        let named = live.flat_map(|framework| &framework.info.roles);
        let named: BTreeSet<&Role> =
            named.chain(self.registry.roles().map(|(role, _)| role)).chain(self.usage.keys()).collect();
        let mut all = Vec::from_iter(named.into_iter().flat_map(Role::lineage).collect::<BTreeSet<_>>());
        all.sort_by(|a, b| a.components().cmp(b.components()));
        all
    }

    pub(crate) fn row(&self, role: &Role) -> pb::Role {
        let settings = self.registry.role(role).cloned().unwrap_or_default();
        let usage = self.usage.get(role).cloned().unwrap_or_default();
        let shares = self.capacity.amounts().map(|(kind, all)| usage.used.amount(kind) as f64 / all as f64);
        let share = shares.fold(0.0, f64::max);
        pb::Role {
            name: role.to_string(),
            weight: f64::from(settings.weight_milli) / 1_000.0,
            guarantee: Some(quota(settings.quota.guarantee.amounts())),
            limit: Some(quota(settings.quota.limit.iter())),
            lend: settings.quota.lend,
            used: Some(quota(usage.used.amounts())),
            consumed: Some(quota(usage.consumed.amounts())),
            offered: Some(self.offered.get(role).map(|sum| quota(sum.amounts())).unwrap_or_default()),
            share: (share * 1e6).round() / 1e6,
            live_tasks: usage.tasks,
            preemption: String::new(),
        }
    }
}

/// The roles that the caller may view, each before its sub-roles.
pub fn list(view: &View) -> Vec<pb::Role> {
    let ledger = view.registry.ledger(view.all_offers());
    let names = ledger.names().into_iter().filter(|role| view.registry.sees_role(role));
    names.map(|role| row(view, &ledger, &role)).collect()
}

/// One role, if the caller may view it.
pub fn one(view: &View, role: &Role) -> Option<pb::Role> {
    view.registry.sees_role(role).then(|| row(view, &view.registry.ledger(view.all_offers()), role))
}

fn row(view: &View, ledger: &Ledger<'_>, role: &Role) -> pb::Role {
    let preemption = crate::explain::preemption(view, role).map(|cause| cause.text).unwrap_or_default();
    pb::Role { preemption, ..ledger.row(role) }
}
