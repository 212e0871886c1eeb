//! The settings of roles: operators' orders, and the offers that new settings make wrong.
//!
//! The allocator never offers more than a limit allows. For that to bound launches, no offer may outlive a lower limit:
//! offers are rescinded when the limit is applied, and cannot be accepted while it waits for its commit.

use std::collections::BTreeMap;

use proffer_allocator::Event;
use proffer_registry::{Registry, chargeable, total_guarantee};
use proffer_types::call::{AcceptCallPart, ReplyId};
use proffer_types::command::{AdminId, Command};
use proffer_types::event::Refused;
use proffer_types::quota::Quota;
use proffer_types::roles::{RoleOrder, WEIGHT_DEFAULT_MILLI};
use proffer_types::{Action, Object, Offer, Quantities, Role, Sight};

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
        self.proposed_limits.retain(|(tag, _)| self.waiting.contains_key(tag));
        if self.tags > last {
            self.proposed_limits.extend(limited.into_iter().map(|role| (Tag(self.tags), role)));
        }
        Ok(())
    }

    /// Delays an Accept that would be applied after a limit which its offers do not reflect yet.
    pub(crate) fn await_limits(&self, parts: &[AcceptCallPart]) -> Result<(), Refused> {
        let mut pending = self.proposed_limits.iter().filter(|(tag, _)| self.waiting.contains_key(tag));
        let offers = || parts.iter().flat_map(|part| &part.offers).filter_map(|id| self.offers.get(id));
        match pending.any(|(_, role)| offers().any(|live| live.offer.role.is_within(role))) {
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
            let amounts = chargeable(&offer.resources);
            let is_over = registry.limits_of(&offer.role).any(|(role, limit)| {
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
    let amounts = chargeable(&offer.resources);
    for role in offer.role.lineage() {
        let sum = consumed.entry(role).or_default();
        *sum = sum.saturating_add(&amounts);
    }
}
