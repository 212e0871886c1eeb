//! The settings of roles: operators' orders, and the offers that new settings make wrong.
//!
//! The allocator never offers more than a limit allows. For that to bound launches, no offer may outlive a lower limit:
//! offers are rescinded when the limit is applied, and cannot be accepted while it waits for its commit.

use std::collections::BTreeMap;

use proffer_allocator::Event;
use proffer_registry::{Registry, accounts_of, chargeable, charged_to, total_guarantee};
use proffer_types::call::{AcceptCallPart, ReplyId};
use proffer_types::claim::ClaimOrder;
use proffer_types::command::{AdminId, Command, Refusal};
use proffer_types::event::Refused;
use proffer_types::quota::{Quota, show_amount};
use proffer_types::roles::{RoleOrder, WEIGHT_DEFAULT_MILLI};
use proffer_types::{Action, ClusterTime, Object, Offer, Quantities, Role, Sight};

use crate::{Broker, Tag};

/// When to retry an Accept that waits for a limit's commit (milliseconds).
const RETRY_MS: u64 = 20;

impl Broker {
    pub(crate) fn set_roles(
        &mut self,
        registry: &Registry,
        sight: &Sight,
        reply: Option<ReplyId>,
        call: AdminId,
        order: RoleOrder,
    ) -> Result<(), Refused> {
        sight.check(Action::ChangeRoles, Object::Cluster)?;
        if registry.admin_answer(call.request).is_none() {
            registry.check_roles_order(&order)?;
        }
        let limited =
            order.changes.iter().filter(|change| change.limit.as_ref().is_some_and(|it| !it.is_empty()));
        let (limited, last): (Vec<Role>, _) =
            (limited.map(|change| change.role.clone()).collect(), self.tags);
        self.propose_admin(registry, sight.caller().clone(), reply, call, Command::SetRoles { call, order });
        self.note_proposed(last, limited.into_iter().map(|role| (role, Quantities::default())));
        Ok(())
    }

    /// Remembers what the proposal after `last`, if there is one, adds to roles with a limit.
    pub(crate) fn note_proposed(&mut self, last: u64, growth: impl IntoIterator<Item = (Role, Quantities)>) {
        self.proposed_limits.retain(|(tag, ..)| self.waiting.contains_key(tag));
        if self.tags > last {
            self.proposed_limits.extend(growth.into_iter().map(|(role, more)| (Tag(self.tags), role, more)));
        }
    }

    fn pending_limits(&self) -> impl Iterator<Item = (&Role, &Quantities)> {
        let pending = self.proposed_limits.iter().filter(|(tag, ..)| self.waiting.contains_key(tag));
        pending.map(|(_, role, more)| (role, more))
    }

    /// Checks an order against the limits of its role, and returns what it adds to them. Only a caller with a grant above
    /// a role may exceed that role's limit. Outstanding offers do not count: they are rescinded when the order is applied.
    pub(crate) fn check_limits(
        &self,
        registry: &Registry,
        sight: &Sight,
        order: &ClaimOrder,
    ) -> Result<Vec<(Role, Quantities)>, Refused> {
        let now = ClusterTime(self.now);
        let is_bound = !sight.may(Action::ChangeVolumes, Object::Cluster);
        if let Some(kind) = is_bound.then(|| registry.order_takes_from_guarantees(order, now)).flatten() {
            let message = format!(
                "cannot {order}: the rest of the cluster's {kind} is guaranteed to other roles, and reservations are \
                 never preempted: reserve less, or ask an operator"
            );
            return Err(Refused::Claim { refusal: Refusal::NoRoom, message });
        }
        let growth = registry.growth_under_limits(order, now);
        let usage = std::cell::LazyCell::new(|| registry.role_usage());
        for (role, more) in &growth {
            let parent = role.parent();
            let above =
                parent.as_ref().map_or(Object::Cluster, |role| Object::Role { role, own: false, user: None });
            let Some(settings) = registry.role(role).filter(|_| !sight.may(Action::ChangeVolumes, above))
            else {
                continue;
            };
            let refuse =
                |refusal, why| Err(Refused::Claim { refusal, message: format!("cannot {order}: {why}") });
            // What is on an unreachable agent does not count, so there would be no bound.
            let agent = match order {
                ClaimOrder::Reserve { agent, .. } => Some(*agent),
                ClaimOrder::Grow { name, .. } | ClaimOrder::Adopt { name, .. } => {
                    registry.volume(name).map(|it| it.agent)
                }
                _ => None,
            };
            if agent.and_then(|agent| registry.agent(agent)).is_some_and(|agent| !agent.is_reachable()) {
                return refuse(Refusal::AgentUnavailable, "the agent is unreachable".to_owned());
            }
            let accepted =
                self.in_flight().map(|live| charged_to(role, &live.offer.role, &live.offer.resources));
            let ordered =
                self.pending_limits().filter(|(other, _)| *other == role).map(|(_, more)| more.clone());
            let stored = usage.get(role).map(|usage| usage.consumed.clone()).unwrap_or_default();
            let consumed = accepted.chain(ordered).fold(stored, |sum, more| sum.saturating_add(&more));
            let after = consumed.saturating_add(more);
            let is_over = |(kind, most): &(&str, u64)| more.amount(kind) > 0 && after.amount(kind) > *most;
            if let Some((kind, most)) = settings.quota.limit.iter().find(is_over) {
                let [most, consumed] = [most, consumed.amount(kind)].map(|amount| show_amount(kind, amount));
                let why = format!(
                    "role {role} has a limit of {kind}:{most}, and consumes {kind}:{consumed}: free some, or ask an \
                     operator to raise it with `proffer role set {role} --limit`"
                );
                return refuse(Refusal::NoRoom, why);
            }
        }
        Ok(growth)
    }

    /// Delays an Accept that would be applied after a limit or a reservation which its offers do not reflect yet.
    pub(crate) fn await_limits(&self, parts: &[AcceptCallPart]) -> Result<(), Refused> {
        let offers = || parts.iter().flat_map(|part| &part.offers).filter_map(|id| self.offers.get(id));
        match self
            .pending_limits()
            .any(|(role, _)| offers().any(|live| accounts_of(&live.offer.role).any(|it| it == *role)))
        {
            true => Err(Refused::Busy { retry_ms: RETRY_MS }),
            false => Ok(()),
        }
    }

    pub(crate) fn tell_weight(&mut self, registry: &Registry, role: &Role) {
        let weight_milli = registry.role(role).map_or(WEIGHT_DEFAULT_MILLI, |own| own.weight_milli);
        self.tell(Event::WeightSet { role: role.clone(), weight_milli });
    }

    /// Tells the allocator all quotas, and rescinds the offers that exceed a limit or take what must be kept free.
    pub(crate) fn enforce_quotas(&mut self, registry: &Registry) {
        let quotas = registry.quotas();
        self.tell(Event::QuotasSet(quotas.clone()));
        if quotas.is_empty() || self.offers.is_empty() {
            return;
        }
        let usage = registry.role_usage().into_iter();
        let mut consumed: BTreeMap<Role, Quantities> =
            usage.map(|(role, usage)| (role, usage.consumed)).collect();
        self.in_flight().for_each(|live| charge(&mut consumed, &live.offer));
        // Older offers stay.
        self.rescind(|offer| {
            let is_over = registry.limits_of(&offer.role).any(|(role, limit)| {
                let amounts = charged_to(&role, &offer.role, &offer.resources);
                let after =
                    consumed.get(&role).map_or_else(|| amounts.clone(), |sum| sum.saturating_add(&amounts));
                limit.iter().any(|(kind, most)| amounts.amount(kind) > 0 && after.amount(kind) > most)
            });
            if !is_over {
                charge(&mut consumed, offer);
            }
            is_over
        });
        self.restore_headroom(registry, quotas, &consumed);
    }

    /// Rescinds as many offers as it takes for the guarantees that are not lent to be free.
    fn restore_headroom(
        &mut self,
        registry: &Registry,
        mut quotas: BTreeMap<Role, Quota>,
        consumed: &BTreeMap<Role, Quantities>,
    ) {
        quotas.retain(|_, quota| !quota.lend);
        for (role, quota) in &mut quotas {
            quota.guarantee = quota.guarantee.without(&consumed.get(role).cloned().unwrap_or_default());
        }
        let reachable = registry.agents().filter(|agent| agent.is_reachable());
        let free = reachable.filter_map(|agent| self.allocator.free(agent.id)).map(chargeable);
        let mut short = free.fold(total_guarantee(&quotas), |short, free| short.without(&free));
        self.rescind(|offer| {
            let amounts = chargeable(&offer.resources);
            // An offer that counts towards a guarantee is in the right hands.
            let is_owed = |kind| {
                offer
                    .role
                    .lineage()
                    .any(|role| quotas.get(&role).is_some_and(|it| it.guarantee.amount(kind) > 0))
            };
            let helps = short.amounts().any(|(kind, _)| amounts.amount(kind) > 0 && !is_owed(kind));
            if helps {
                short = short.without(&amounts);
            }
            helps
        });
    }
}

fn charge(consumed: &mut BTreeMap<Role, Quantities>, offer: &Offer) {
    for role in accounts_of(&offer.role) {
        let amounts = charged_to(&role, &offer.role, &offer.resources);
        let sum = consumed.entry(role).or_default();
        *sum = sum.saturating_add(&amounts);
    }
}
