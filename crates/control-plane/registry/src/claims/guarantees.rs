//! Reservations are never preempted, so one team's must leave what the guarantees of the others need.

use std::collections::BTreeMap;

use proffer_types::claim::{ClaimOrder, Claims};
use proffer_types::quota::Quota;
use proffer_types::{Agent, AgentId, ClusterTime, Quantities, Role};

use super::Draft;
use crate::{Registry, chargeable, total_guarantee};

/// What the agents have, before a draft.
pub(super) struct Pool {
    unreserved: Quantities,
    /// The part of each team's guarantees that its reservations do not cover.
    owed: BTreeMap<String, Quantities>,
}

impl Pool {
    fn of(state: &Registry) -> Self {
        let mut teams: BTreeMap<String, BTreeMap<Role, Quota>> = BTreeMap::new();
        for (role, quota) in state.quotas().into_iter().filter(|(_, quota)| !quota.guarantee.is_empty()) {
            teams.entry(role.team().to_owned()).or_default().insert(role, quota);
        }
        let owed = teams.into_iter().map(|(team, quotas)| (team, total_guarantee(&quotas))).collect();
        let mut pool = Self { unreserved: Quantities::default(), owed };
        if pool.owed.is_empty() {
            return pool;
        }
        // Unreachable agents count, because they are expected to return.
        for total in state.agents().map(Agent::total) {
            pool.unreserved = pool.unreserved.saturating_add(&chargeable(&total));
            for entry in total.entries() {
                if let Some(owed) = entry.attribution.role().and_then(|role| pool.owed.get_mut(role.team())) {
                    *owed = owed.without(&entry.quantities);
                }
            }
        }
        pool
    }
}

impl Draft<'_> {
    /// The kind of which the draft, with `last` as well, would reserve for `role` what other teams are guaranteed.
    pub(crate) fn taken_from_guarantees(
        &self,
        role: &Role,
        last: Option<(AgentId, &Claims)>,
    ) -> Option<String> {
        let pool = self.pool.get_or_init(|| Pool::of(self.state));
        let others = pool.owed.iter().filter(|(team, _)| *team != role.team());
        let others = others.map(|(_, owed)| owed.clone()).reduce(|sum, owed| sum.saturating_add(&owed))?;
        let edits = self.edits.claims.iter().map(|(agent, claims)| (*agent, claims));
        let (mut before, mut after) = (Quantities::default(), Quantities::default());
        for (id, claims) in edits.chain(last).collect::<BTreeMap<_, _>>() {
            let agent = self.state.agent(id)?;
            before = before.saturating_add(&chargeable(&agent.total()));
            after = after.saturating_add(&chargeable(&claims.total(&agent.info.resources)));
        }
        let (taken, spare) = (before.without(&after), pool.unreserved.without(&others));
        // A team may always reserve within its own guarantee.
        let own = pool.owed.get(role.team()).cloned().unwrap_or_default();
        let is_too_much = |(kind, amount): &(&str, u64)| *amount > spare.amount(kind).max(own.amount(kind));
        taken.amounts().find(is_too_much).map(|(kind, _)| kind.to_owned())
    }
}

impl Registry {
    /// The kind of which an order would reserve what other teams are guaranteed.
    pub fn order_takes_from_guarantees(&self, order: &ClaimOrder, now: ClusterTime) -> Option<String> {
        let mut draft = Draft::new(self, None, now, 0);
        draft.order(order).ok()?;
        draft.taken_from_guarantees(order.role(), None)
    }
}
