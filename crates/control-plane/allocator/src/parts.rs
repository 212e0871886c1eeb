//! Divides an agent's free resources among several clients, because some are reserved or a client may get only a part.
//!
//! Once the unreserved resources are taken, only the subtrees of the roles with a reservation are searched, so the cost
//! does not depend on the number of other roles and frameworks.

use std::borrow::Cow;

use proffer_types::{Resources, Role};
use smallvec::SmallVec;

use crate::filters::Layer;
use crate::limit::Turn;
use crate::round::Decision;
use crate::sorter::Sorter;
use crate::{Agent, Allocator, Saving};

/// The next client that gets something.
struct Taker {
    client: u32,
    /// What it gets, if that is less than everything that its role may have.
    part: Option<Resources>,
    saving: Option<Saving>,
}

/// One search for a [`Taker`].
#[derive(Clone, Copy)]
struct Search<'a> {
    order: &'a Sorter,
    agent: &'a Agent,
    now_ms: u64,
    left: &'a Resources,
    /// The previous taker. Clients up to it in the order have had their turn.
    after: Option<u32>,
}

/// The deepest role with a reservation that a role is within, and whether it is that role itself. Roles with the same
/// claim may have the same resources.
type Claim<'a> = Option<(&'a Role, bool)>;

/// The layers that hold back what one claim may have.
type Filters<'a> = SmallVec<&'a Layer, 4>;

impl Allocator {
    /// As [`Self::decide`], in the general case.
    pub(crate) fn decide_parts(&self, order: &Sorter, agent: &Agent, now_ms: u64) -> Decision {
        let mut left = Cow::Borrowed(&agent.free);
        let mut parts: Vec<(u32, Resources)> = Vec::new();
        while self.policy.is_enough(&left) {
            let after = parts.last().map(|(client, _)| *client);
            let search = Search { order, agent, now_ms, left: &left, after };
            let Some(Taker { client, part, saving }) = self.next_taker(search) else { break };
            match saving {
                Some(saving) if parts.is_empty() => return Decision::Save(client, saving),
                // Clients earlier in the order take their resources first.
                Some(_) => break,
                None => {}
            }
            let role = &self.client(client).role;
            let rest = match &part {
                Some(part) => left.checked_sub(part).expect("an offer is part of what is left"),
                None => left.filter(|attribution| !attribution.is_available_to(role)),
            };
            let before = std::mem::replace(&mut left, Cow::Owned(rest));
            let all = || if left.is_empty() { before.into_owned() } else { before.available_to(role) };
            parts.push((client, part.unwrap_or_else(all)));
        }
        if parts.is_empty() { Decision::Unwanted } else { Decision::Parts(parts, left.into_owned()) }
    }

    fn next_taker(&self, search: Search<'_>) -> Option<Taker> {
        if self.policy.is_enough_of(search.left, |attribution| attribution.role().is_none()) {
            return self.taker_within(search, None);
        }
        let mut owners: SmallVec<&Role, 4> = owners(search.left).collect();
        owners.dedup();
        owners
            .into_iter()
            .filter(|owner| self.policy.is_enough_of(search.left, |given| given.is_available_to(owner)))
            .filter_map(|owner| self.taker_within(search, Some(owner)))
            .min_by(|a, b| search.order.compare(a.client, b.client))
    }

    /// The first taker in the subtree of `owner`, or in the whole tree. Enough must be left for `owner`, or unreserved.
    fn taker_within(&self, search: Search<'_>, owner: Option<&Role>) -> Option<Taker> {
        let Search { order, agent, now_ms, left, after } = search;
        let mut filters: SmallVec<(Claim<'_>, Filters<'_>), 2> = SmallVec::new();
        order.find_within(owner, &mut |client| {
            let role = &self.client(client).role;
            // Sub-roles do not get the owner's volumes and labelled reservations.
            let is_enough = owner.is_none_or(|owner| owner == role)
                || self.policy.is_enough_of(left, |given| given.is_available_to(role));
            if !is_enough || self.must_answer(client) {
                return None;
            }
            let has_had_turn = || after.is_some_and(|after| order.compare(client, after).is_le());
            if self.is_limited(client) {
                if has_had_turn() {
                    return None;
                }
                let (part, saving) = match self.turn_of(client, agent, &left.available_to(role)) {
                    Turn::Useless => return None,
                    Turn::Take(part) => (part, None),
                    Turn::Save(part, saving) => (part, Some(saving)),
                };
                let is_declined = agent.layers.longest(client, &part, now_ms).is_some();
                return (!is_declined).then_some(Taker { client, part: Some(part), saving });
            }
            if !agent.layers.is_empty() {
                let claim = owners(left).filter(|owner| role.is_within(owner)).max();
                let claim = claim.map(|owner| (owner, owner == role));
                let at = filters.iter().position(|(known, _)| *known == claim).unwrap_or_else(|| {
                    filters.push((claim, agent.layers.holding(&left.available_to(role), now_ms).collect()));
                    filters.len() - 1
                });
                if filters[at].1.iter().any(|layer| layer.who.contains(client)) {
                    return None;
                }
            }
            // No need to check its turn: a client that has had it took everything, or declined more than this.
            Some(Taker { client, part: None, saving: None })
        })
    }
}

fn owners(resources: &Resources) -> impl Iterator<Item = &Role> {
    resources.entries().iter().filter_map(|entry| entry.attribution.role())
}
