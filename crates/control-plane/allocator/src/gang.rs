//! Gangs: demand that is offered all at once or not at all.
//!
//! When a gang's turn comes on an agent, it is placed on all open agents together. If it does not fit yet, but would
//! fit into the empty cluster, the agents that it can use are held: clients behind it in the order get nothing of them.
//! Otherwise a stream of small tasks would starve it. Only one gang holds agents at a time, and it is offered nothing
//! until it fits, so gangs cannot block each other. A hold ends when it makes no progress.

use std::collections::BTreeMap;

use proffer_types::Resources;

use crate::fitted::{Spot, with_claims};
use crate::round::Decision;
use crate::wants::{Instances, Wants};
use crate::{Allocator, Grant, Reach};

/// The gang for which agents are held.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) client: u32,
    pub(crate) until_ms: u64,
    /// The most instances that have fitted so far.
    placed: u64,
}

/// Where the instances of a gang fit.
#[derive(Default)]
pub(crate) struct Placement {
    pub(crate) placed: u64,
    /// By the agent's position in the search.
    parts: BTreeMap<usize, (u32, Instances, Resources)>,
}

/// Which resources a gang is placed on.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Basis {
    Free,
    /// Everything that ready agents have, as if no task ran.
    Total,
}

impl Allocator {
    /// What happens when a gang's turn comes on an agent, of which it may have `usable` now.
    pub(crate) fn turn_of_gang(
        &self,
        client: u32,
        wants: &Wants,
        spot: Spot<'_>,
        usable: &Resources,
    ) -> Option<Decision> {
        let fits = |all: &Resources| {
            self.eligible(client, wants, spot).any(|at| wants.items[at].shape.fits(all) > 0)
        };
        let holds = self.hold.is_some_and(|hold| hold.client == client);
        let waits = holds || self.may_hold(client, spot.now_ms);
        if !(fits(usable) || waits && fits(&spot.agent.total.available_to(&self.client(client).role))) {
            return None;
        }
        if self.stuck.contains(client) {
            holds.then_some(Decision::Held(client))
        } else {
            Some(Decision::Gang(client))
        }
    }

    fn may_hold(&self, client: u32, now_ms: u64) -> bool {
        self.hold.is_none() && self.client(client).rests_until_ms <= now_ms
    }

    /// Grants all of a gang, or notes that it does not fit. O(open agents).
    pub(crate) fn try_gang(&mut self, client: u32, grants: &mut Vec<Grant>) {
        let (now_ms, placement) = (self.now_ms, self.place(client, Basis::Free, self.now_ms));
        let wanted = self.client(client).wants.as_ref().map_or(0, |wants| wants.unmet);
        if placement.placed == wanted {
            self.client_mut(client).rests_until_ms = 0;
            for (at, instances, resources) in placement.parts.into_values() {
                grants.push(self.grant_part(at, client, resources, &instances));
            }
            return;
        }
        self.stuck.insert(client);
        let holds_on = match self.hold {
            Some(hold) => hold.client == client && placement.placed > hold.placed,
            None if !self.may_hold(client, now_ms) => false,
            None => {
                // Also limits how often the whole cluster is searched for a gang that is too large.
                self.client_mut(client).rests_until_ms = now_ms.saturating_add(self.policy.gang_hold_ms);
                self.place(client, Basis::Total, now_ms).placed == wanted
            }
        };
        if holds_on {
            let until_ms = now_ms.saturating_add(self.policy.gang_hold_ms);
            self.hold = Some(Hold { client, until_ms, placed: placement.placed });
            self.client_mut(client).rests_until_ms = until_ms.saturating_add(self.policy.gang_pause_ms);
        }
    }

    /// Gives the held agents back to everybody.
    pub(crate) fn end_hold(&mut self) {
        self.hold = None;
        self.stuck.clear();
        self.demand += 1;
        self.dirty.add_all(&self.open);
    }

    /// Places the unmet instances shape by shape, filling agents in the order of their ids.
    pub(crate) fn place(&self, client: u32, basis: Basis, now_ms: u64) -> Placement {
        let mut placement = Placement::default();
        let Some(wants) = self.client(client).wants.as_deref() else { return placement };
        let mut agents: Vec<u32> = match basis {
            Basis::Free => self.open.iter().collect(),
            Basis::Total => self
                .agent_numbers
                .values()
                .copied()
                .filter(|at| self.agent(*at).reach == Reach::Ready)
                .collect(),
        };
        agents.sort_by_key(|at| self.agent(*at).id);
        let (role, account) = (&self.client(client).role, self.client(client).account);
        let mut room = match basis {
            Basis::Free => self.room_on(client, &agents, now_ms),
            Basis::Total => self.ledger.under_limits(account),
        };
        let mut tenant_room = self.client(client).tenant.map(|tenant| self.ledger.under_limits(Some(tenant)));
        for (number, item) in wants.items.iter().enumerate() {
            let mut missing = u64::from(item.unmet());
            for (position, at) in agents.iter().enumerate() {
                let spot = self.spot(*at, now_ms);
                if missing == 0 {
                    break;
                } else if !self.is_eligible(client, wants, number, spot) {
                    continue;
                }
                let all = if basis == Basis::Free { &spot.agent.free } else { &spot.agent.total };
                let taken = placement.parts.get(&position).map(|(_, _, taken)| taken);
                let left = taken.map(|taken| all.checked_sub(taken).expect("it was drawn from this"));
                let mut usable = self.usable(client, spot, left.as_ref().unwrap_or(all), &room);
                if let Some(room) = &tenant_room {
                    usable = self.ledger.cut_for_tenant(usable, room);
                }
                let count = item.shape.fits(&usable).min(missing);
                let Some(drawn) = (count > 0).then(|| item.shape.draw(&usable, count)).flatten() else {
                    continue;
                };
                let more = self.ledger.unreserved(&drawn);
                room.iter_mut().zip(more).for_each(|(room, more)| *room -= more);
                if let Some(room) = &mut tenant_room {
                    room.iter_mut().zip(self.ledger.of_tenant(&drawn)).for_each(|(room, more)| *room -= more);
                }
                let part = placement
                    .parts
                    .entry(position)
                    .or_insert_with(|| (*at, Instances::new(), Resources::new()));
                part.1.push((number as u32, count as u32));
                part.2.add(&drawn).expect("parts of one agent add up");
                (missing, placement.placed) = (missing - count, placement.placed + count);
            }
        }
        for (at, _, taken) in placement.parts.values_mut().filter(|_| basis == Basis::Free) {
            *taken = with_claims(std::mem::take(taken), &self.agent(*at).free.available_to(role));
        }
        placement
    }
}
