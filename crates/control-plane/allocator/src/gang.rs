//! Places a demand on several agents in one step. A gang is offered all at once or not at all.

use std::collections::BTreeMap;

use proffer_types::Resources;
use proffer_types::offer::Allotment;

use crate::fitted::with_claims;
use crate::holds::{Access, Hold, NEVER, Occupants};
use crate::wants::{Instances, Wants};
use crate::{Allocator, Grant};

/// Where the instances of a demand fit.
pub(crate) struct Placement {
    pub(crate) tag: u64,
    pub(crate) placed: u64,
    ends_ms: u64,
    /// By the agent's position in the search.
    parts: BTreeMap<usize, (u32, Instances, Resources)>,
}

impl Allocator {
    /// Grants all of a gang, or notes that it does not fit. O(open agents).
    pub(crate) fn try_gang(
        &mut self,
        client: u32,
        tag: u64,
        occupants: Option<Occupants<'_>>,
        grants: &mut Vec<Grant>,
    ) {
        let wants = self.client(client).tagged(tag).expect("it has its turn");
        match self.place(client, wants).filter(|it| it.placed == wants.unmet) {
            Some(placement) => self.grant_placement(client, placement, occupants, grants),
            None => drop(self.stuck.insert((client, tag))),
        }
    }

    /// Grants nothing if room is first held for a demand that it would overtake.
    pub(crate) fn grant_placement(
        &mut self,
        client: u32,
        placement: Placement,
        occupants: Option<Occupants<'_>>,
        grants: &mut Vec<Grant>,
    ) {
        let Placement { tag, ends_ms, parts, .. } = placement;
        if parts.values().any(|(at, ..)| self.hold_for_overtaken(client, tag, *at, occupants)) {
            return;
        }
        self.on_served(client, tag);
        let deadline_ms = self
            .holds
            .all
            .iter()
            .filter(|it| it.lends_until(ends_ms))
            .map(|it| it.lent_ms)
            .min()
            .unwrap_or(NEVER);
        for (at, instances, resources) in parts.into_values() {
            let allotment = (tag > 0)
                .then(|| Box::new(Allotment { tag, instances: instances.to_vec(), ends_ms, deadline_ms }));
            grants.push(self.grant_part(at, client, resources, &instances, allotment));
        }
    }

    /// The most of a gang that fits on the open agents; `None` if there are none.
    pub(crate) fn place(&self, client: u32, wants: &Wants) -> Option<Placement> {
        let mut agents = Vec::from_iter(self.open.iter());
        agents.sort_by_cached_key(|at| (self.packing_key(*at), self.agent(*at).id));
        let mut best: Option<Placement> = None;
        for access in self.accesses(client, Some(wants), self.agent(*agents.first()?)) {
            // The search is greedy, and could miss the very layout that is held.
            for layout in access.own.map(|own| Some(&self.holds.all[own])).into_iter().chain([None]) {
                let placement = self.place_on(&access, wants, &agents, layout);
                if placement.placed == wants.unmet {
                    return Some(placement);
                }
                best = best.filter(|best| best.placed > placement.placed).or(Some(placement));
            }
        }
        best
    }

    /// Places the unmet instances shape by shape, filling the agents in order.
    pub(crate) fn place_on(
        &self,
        access: &Access,
        wants: &Wants,
        agents: &[u32],
        layout: Option<&Hold>,
    ) -> Placement {
        let mut placement =
            Placement { tag: wants.tag, placed: 0, ends_ms: access.ends_ms, parts: BTreeMap::new() };
        let (client, mut room) = (access.client, self.unheld_room(access, agents));
        let mut tenant_room = self.client(client).tenant.map(|tenant| self.ledger.under_limits(Some(tenant)));
        // A hold's precedence over later ones is for the held instance only.
        let most = if access.own.is_some() && !wants.is_gang { 1 } else { u64::MAX };
        for (number, item) in wants.items.iter().enumerate() {
            let mut missing = u64::from(item.unmet()).min(most - placement.placed);
            for (position, at) in agents.iter().enumerate() {
                // On an agent that later holds wait for, it may take only what it holds, unless it ends in time.
                let shared = access.own.map(|own| &self.holds.all[own..]).filter(|all| {
                    all[0].places.contains_key(at)
                        && all[1..]
                            .iter()
                            .any(|it| it.places.contains_key(at) && !it.lends_until(access.ends_ms))
                });
                let layout = layout.or_else(|| shared?.first().filter(|_| access.guarantee.is_none()));
                let (spot, allowed) =
                    (self.spot(*at, self.now_ms), layout.map_or(missing, |hold| hold.count(*at, number)));
                if missing == 0 {
                    break;
                } else if allowed == 0
                    || item.shape.fits(&spot.agent.free) == 0
                    || !self.is_eligible(client, wants, number, spot)
                {
                    continue;
                }
                let mut free = self.unheld(access, spot, &spot.agent.free);
                if let Some((.., taken)) = placement.parts.get(&position) {
                    free.to_mut().sub(taken).expect("it was drawn from this");
                }
                let mut usable = self.usable(client, spot, &free, &room);
                if let Some(room) = &tenant_room {
                    usable = self.ledger.cut_for_tenant(usable, room);
                }
                let count = item.shape.fits(&usable).min(missing).min(allowed);
                let Some(drawn) = (count > 0).then(|| item.shape.draw(&usable, count)).flatten() else {
                    continue;
                };
                room.iter_mut().zip(self.ledger.unreserved(&drawn)).for_each(|(room, more)| *room -= more);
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
        for (at, _, taken) in placement.parts.values_mut() {
            *taken = with_claims(
                std::mem::take(taken),
                &self.agent(*at).free.available_to(&self.client(client).role),
            );
        }
        placement
    }
}
