//! What each role holds and wants: for display, preemption and scaling.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::demand::{Demand, Shape};
use proffer_types::quota::Quota;
use proffer_types::{AgentId, FrameworkId, Quantities, Resources, Role};

use crate::sorter::WEIGHT_MILLI;
use crate::wants::{Wants, size};
use crate::{Allocator, Reach};

/// The settings of a role, and the scalars that its subtree holds. Unreachable agents do not count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleStanding {
    pub weight_milli: u32,
    pub quota: Quota,
    /// By tasks, reserved or not.
    pub used: Quantities,
    pub offered: Quantities,
    /// Used or not.
    pub reserved: Quantities,
    /// What counts against the quota: reservations, and unreserved resources that are used or offered.
    pub consumed: Quantities,
    /// The part of the guarantee that is not consumed.
    pub missing: Quantities,
    /// The dominant share before weights, in millionths.
    pub share_millionths: u64,
    /// Whether a framework in the subtree wants offers.
    pub wants: bool,
}

/// A framework that wants offers in a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanting {
    pub framework: FrameworkId,
    pub role: Role,
    /// The instances that are neither launched nor offered; `None` if it has stated no demand.
    pub unmet: Option<Demand>,
}

impl Allocator {
    /// Each role that has a framework, a setting or a reservation, and the roles above them. O(agents).
    pub fn roles(&self) -> BTreeMap<Role, RoleStanding> {
        let clients = self.clients.iter().flatten().map(|client| &client.role);
        let named = clients.chain(self.sorter.weights().keys()).chain(self.ledger.quotas().keys());
        let named: BTreeSet<&Role> = named.chain(self.owners.keys()).collect();
        let mut roles: BTreeMap<Role, RoleStanding> =
            named.into_iter().flat_map(Role::lineage).map(|role| (role, RoleStanding::default())).collect();
        self.add_holdings(&mut roles);
        for client in self.active.iter() {
            roles.entry(self.client(client).role.clone()).or_default().wants = true;
        }
        let mut done = BTreeMap::new();
        // A role sorts before its sub-roles.
        while let Some((role, mut own)) = roles.pop_last() {
            if let Some(above) = role.parent().and_then(|parent| roles.get_mut(&parent)) {
                add(&mut above.used, &own.used);
                add(&mut above.offered, &own.offered);
                add(&mut above.reserved, &own.reserved);
                add(&mut above.consumed, &own.consumed);
                above.wants |= own.wants;
            }
            own.weight_milli = self.sorter.weights().get(&role).copied().unwrap_or(WEIGHT_MILLI);
            own.quota = self.ledger.quotas().get(&role).cloned().unwrap_or_default();
            own.missing = own.quota.guarantee.without(&own.consumed);
            own.share_millionths = self.sorter.share_of_role(&role).map_or(0, |share| share.millionths());
            done.insert(role, own);
        }
        done
    }

    /// Adds what each role holds itself, without its sub-roles.
    fn add_holdings(&self, roles: &mut BTreeMap<Role, RoleStanding>) {
        let unreserved = |held: &Resources| size(&held.filter(|attribution| attribution.role().is_none()));
        for agent in self.agents.iter().flatten().filter(|agent| agent.reach != Reach::Lost) {
            for entry in agent.total.entries() {
                let Some(own) = entry.attribution.role().and_then(|role| roles.get_mut(role)) else {
                    continue;
                };
                add(&mut own.reserved, &entry.quantities.only_scalars());
                add(&mut own.consumed, &entry.quantities.only_scalars());
            }
            for (client, held) in &agent.holdings {
                let own =
                    roles.get_mut(&self.client(*client).role).expect("the roles of all clients are listed");
                add(&mut own.used, &size(&held.used));
                add(&mut own.offered, &size(&held.offered));
                add(&mut own.consumed, &unreserved(&held.used).saturating_add(&unreserved(&held.offered)));
            }
        }
    }

    /// The frameworks that want offers and are not known to leave them unanswered, by framework and role. Each entry of a queue
    /// is listed separately.
    pub fn wanting_clients(&self) -> Vec<Wanting> {
        let clients = self.frameworks.values().flat_map(|framework| framework.clients.values());
        let wanting = clients.filter(|at| self.active.contains(**at)).map(|at| self.client(*at));
        wanting
            .flat_map(|client| {
                let ordinary = self.wants_offers(client).then_some(client.wants.as_deref());
                ordinary.into_iter().chain(client.queue.waiting().map(Some)).map(|wants| Wanting {
                    framework: client.framework,
                    role: client.role.clone(),
                    unmet: wants.map(|wants| self.unmet(wants)),
                })
            })
            .collect()
    }

    fn unmet(&self, wants: &Wants) -> Demand {
        let mut shapes = Vec::new();
        for (at, item) in wants.items.iter().enumerate().filter(|(_, item)| item.unmet() > 0) {
            let mut shape = Shape { count: item.unmet(), ..item.shape.clone() };
            let taken =
                wants.places.keys().filter(|agent| item.shape.one_per_agent && wants.is_placed(at, **agent));
            shape.avoid.extend(taken.map(|agent| self.agent(*agent).id));
            shapes.push(shape);
        }
        Demand { shapes, gang: wants.is_gang }
    }

    /// Whether one of [`Self::wanting_clients`] is in this role or below it.
    pub fn wants(&self, role: &Role) -> bool {
        self.active.iter().any(|client| self.client(client).role.is_within(role))
    }

    /// The agents that a shape accepts, whatever is free on them. O(agents).
    pub fn matching_agents(&self, shape: &Shape) -> BTreeSet<AgentId> {
        let agents = self.agents.iter().flatten();
        agents
            .filter(|a| shape.allows(a.id, &a.facts.hostname, &a.facts.attributes))
            .map(|agent| agent.id)
            .collect()
    }
}

fn add(sum: &mut Quantities, more: &Quantities) {
    *sum = sum.saturating_add(more);
}
