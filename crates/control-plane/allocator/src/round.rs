//! Decides who gets the next offer.
//!
//! A round considers the agents on which something may have changed: resources became free, a filter ended, or a client
//! wants offers again. On all others, nobody wanted the free resources, and that still holds. The free resources of an
//! agent go to the first client in the order that may have them and has not declined them. The order changes only
//! between agents: the next agent sees the shares after this one's grants.

use std::collections::BTreeSet;

use proffer_types::offer::Allotment;
use proffer_types::resources::ScalarKind;
use proffer_types::{AgentId, Resources};

use crate::bits::Bits;
use crate::gang::Placement;
use crate::holds::Occupants;
use crate::sorter::Sorter;
use crate::wants::Instances;
use crate::{Agent, Allocator, Grant, Saving};

/// The decision for one agent.
pub(crate) enum Decision {
    /// Nobody wants the free resources.
    Unwanted,
    /// All free resources go to this client.
    All(u32),
    /// Several clients get parts, because of reservations or because a client may get only a part. The second
    /// field is what stays free.
    Parts(Vec<(u32, Resources)>, Resources),
    /// A slow client is next, and there may soon be more for it.
    Save(u32, Saving),
    /// This client gets this part, for these instances if it has stated demand.
    One(u32, Resources, Instances),
    /// This client's gang with this tag is next, if all of it fits.
    Gang(u32, u64),
    /// An entry of this client's queue gets a part.
    Queued(u32, Placement),
}

impl Allocator {
    /// Grants free resources, which then count as offered. It considers at most `budget` agents, in an order that
    /// depends on `seed`. If there are more, [`Self::next_wakeup_ms`] is in the past: call this again. Without quotas
    /// and stated demand, the same seed gives the same result as with a larger budget.
    pub fn next(&mut self, now_ms: u64, seed: u64, budget: usize) -> Vec<Grant> {
        self.allocate(now_ms, seed, budget, None)
    }

    /// As [`Self::next`], and holds room for demands that do not fit yet. An allocator must always be run in the same of these two ways.
    pub fn next_with_holds(
        &mut self,
        now_ms: u64,
        seed: u64,
        budget: usize,
        occupants: Occupants<'_>,
    ) -> Vec<Grant> {
        self.allocate(now_ms, seed, budget, Some(occupants))
    }

    fn allocate(
        &mut self,
        now_ms: u64,
        seed: u64,
        budget: usize,
        occupants: Option<Occupants<'_>>,
    ) -> Vec<Grant> {
        self.pass_time(now_ms);
        self.end_refusals();
        if let Some(occupants) = occupants {
            self.review_holds(occupants);
            self.hold_for_starved(occupants);
        }
        self.sorter.settle();
        let (mut grants, end) = (Vec::new(), self.visits.saturating_add(budget as u64));
        loop {
            self.restart_sweep();
            for at in self.next_agents(seed, (end - self.visits) as usize) {
                self.visit(at, occupants, &mut grants);
            }
            while self.visits < end
                && let Some(at) = self.next_in_sweep(seed)
            {
                self.visit(at, occupants, &mut grants);
            }

            if self.visits == end || !self.has_work() {
                return grants;
            }
        }
    }

    pub(crate) fn pass_time(&mut self, now_ms: u64) {
        if now_ms > self.now_ms {
            self.now_ms = now_ms;
            self.stuck.clear();
        }
    }

    fn has_work(&self) -> bool {
        !self.dirty.is_empty() || !self.woken.is_empty()
    }

    /// When [`Self::next`] may grant something if no event comes first: now, if there are agents to consider; otherwise
    /// when the first filter, earmark or vacancy ends, or holds are planned again; `None` for never.
    pub fn next_wakeup_ms(&self) -> Option<u64> {
        if self.has_work() {
            return Some(self.now_ms);
        }
        self.wheel.keys().next().copied().into_iter().chain(self.holds.due_ms()).min()
    }

    /// Ends the filters, the earmarks and the vacancies that are over.
    fn end_refusals(&mut self) {
        while let Some(entry) = self.wheel.first_entry().filter(|e| *e.key() <= self.now_ms) {
            self.demand += 1;
            entry.remove().for_each(|at| {
                self.end_vacancies(at, self.now_ms);
                // The number may now belong to another agent, which is then considered without need.
                let Some(agent) = &mut self.agents[at as usize] else { return };
                agent.earmarks.retain(|mark| self.now_ms < mark.until_ms);
                let clients = &mut self.clients;
                agent.layers.expire(self.now_ms, |client| {
                    clients[client as usize].as_mut().expect("layers are of live clients").filters -= 1;
                });
                if self.open.contains(at) {
                    self.dirty.insert(at);
                }
            });
        }
    }

    /// The agents to consider. Their order does not depend on their number or the budget.
    fn next_agents(&self, seed: u64, budget: usize) -> Vec<u32> {
        let dirty = self.dirty.iter();
        // Complete holds come first, so that their clients can hold the next room before others take it.
        let complete = self.holds.all.iter().filter(|it| it.start_ms <= self.now_ms);
        let first = BTreeSet::from_iter(complete.flat_map(|it| it.places.keys().copied()));
        let position = |at: u32| shuffled(seed, self.agent(at).id);
        if self.queuing.is_empty() && first.is_empty() {
            return least(dirty.map(|at| (position(at), at)).collect(), budget);
        }
        least(
            dirty.map(|at| ((!first.contains(&at), self.packing_key(at), position(at)), at)).collect(),
            budget,
        )
    }

    /// While a queue waits, the fullest agents come first and those with GPUs last. That keeps whole agents free for large requests.
    pub(crate) fn packing_key(&self, at: u32) -> (bool, u64, u64) {
        if self.queuing.is_empty() {
            return Default::default();
        }
        let Agent { total, free, .. } = self.agent(at);
        (total.scalar(ScalarKind::Gpus) > 0, free.scalar(ScalarKind::Gpus), free.cpus_milli())
    }

    fn visit(&mut self, at: u32, occupants: Option<Occupants<'_>>, grants: &mut Vec<Grant>) {
        self.dirty.remove(at);
        self.sweep.remove(at);
        self.visits += 1;
        #[cfg(test)]
        self.visited.push(self.agent(at).id);
        let (now_ms, agent) = (self.now_ms, self.agent(at));
        if agent.saving.is_some_and(|saving| now_ms < saving.until_ms && !saving.is_reached(&agent.free)) {
            return;
        }
        let before = grants.len();
        // Decides again after parts were granted: a client that declined its part may not have declined what is left.
        while self.policy.is_enough(&self.agent(at).free) {
            let mut row = std::mem::take(&mut self.row);
            let decision = self.decide(&self.sorter, at, self.now_ms, &mut row);
            self.row = row;
            self.agent_mut(at).saving = None;
            match decision {
                Decision::Gang(client, tag) => self.try_gang(client, tag, occupants, grants),
                Decision::Queued(client, placement) => {
                    self.grant_placement(client, placement, occupants, grants)
                }
                Decision::One(client, part, instances) => {
                    if !self.hold_for_overtaken(client, 0, at, occupants) {
                        self.on_served(client, 0);
                        grants.push(self.grant_part(at, client, part, &instances, None));
                    }
                }
                Decision::Save(_, saving) => {
                    self.agent_mut(at).saving = Some(saving);
                    self.wheel.entry(saving.until_ms).or_default().insert(at);
                    break;
                }
                Decision::Unwanted => {
                    self.visits_unwanted += u64::from(grants.len() == before);
                    break;
                }
                Decision::All(client) => {
                    let all = std::mem::take(&mut self.agent_mut(at).free);
                    grants.push(self.grant(at, client, all, None));
                }
                Decision::Parts(parts, left) => {
                    self.agent_mut(at).free = left;
                    for (client, part) in parts {
                        grants.push(self.grant(at, client, part, None));
                    }
                }
            }
        }
        let enough = self.policy.is_enough(&self.agent(at).free);
        self.close_unless(at, enough);
        self.withheld.set(at, enough && self.ledger.is_headroom_tight(&self.largest));
    }

    fn close_unless(&mut self, at: u32, is_enough: bool) {
        if !is_enough {
            self.open.remove(at);
            self.dirty.remove(at);
        }
    }

    /// Grants a part of what is free on an agent.
    pub(crate) fn grant_part(
        &mut self,
        at: u32,
        client: u32,
        part: Resources,
        instances: &Instances,
        allotment: Option<Box<Allotment>>,
    ) -> Grant {
        let free = &mut self.agent_mut(at).free;
        if *free == part {
            *free = Resources::new();
        } else {
            free.sub(&part).expect("an offer is part of what is free");
        }
        self.close_unless(at, self.policy.is_enough(&self.agent(at).free));
        self.count_idle(at);
        let grant = self.grant(at, client, part, allotment);
        if let Some(allotment) = grant.allotment.as_deref() {
            self.client_mut(client).queue.served_ms = self.now_ms;
            self.client_mut(client).queue.add_offer(at, allotment.clone(), grant.resources.clone());
            self.refresh_active(client);
        } else if let Some(wants) = &mut self.client_mut(client).wants {
            wants.cover(at, instances);
            if wants.unmet == 0 {
                self.refresh_active(client);
            }
        }
        grant
    }

    fn grant(
        &mut self,
        at: u32,
        client: u32,
        resources: Resources,
        allotment: Option<Box<Allotment>>,
    ) -> Grant {
        self.give(at, client, &resources, allotment.is_some());
        let (agent, client) = (self.agent(at).id, self.client(client));
        Grant { framework: client.framework, role: client.role.clone(), agent, resources, allotment }
    }

    /// Decides who gets the free resources of an agent. `order` must be settled; `row` is scratch space.
    pub(crate) fn decide(&self, order: &Sorter, at: u32, now_ms: u64, row: &mut Bits) -> Decision {
        let agent = self.agent(at);
        if !self.is_plain(agent) {
            return self.decide_fitted(order, self.spot(at, now_ms), row);
        }
        if self.answering() == 0 {
            return self.decide_last(agent, now_ms, row);
        }
        let Some(first) = order.first() else { return Decision::Unwanted };
        if agent.free.entries().iter().any(|e| e.attribution.role().is_some()) {
            return self.decide_parts(order, agent, now_ms);
        }
        if !agent.layers.any(&agent.free, now_ms) && !self.limited.contains(first) {
            return Decision::All(first);
        }
        row.copy_from(&self.active);
        agent.layers.take_from(row, &agent.free, now_ms);
        self.take_unanswering(row);
        if row.contains(first) && !self.is_limited(first) {
            return Decision::All(first);
        }
        // If few clients have not declined it, comparing them is faster than walking through all others.
        let few = row.len() as u64;
        let next = if few * few <= 4 * self.active_count {
            row.iter().min_by(|a, b| order.compare(*a, *b))
        } else {
            order.find_within(None, &mut |client| row.contains(client).then_some(client))
        };
        match next {
            None => Decision::Unwanted,
            Some(next) if self.is_limited(next) => self.decide_parts(order, agent, now_ms),
            Some(next) => Decision::All(next),
        }
    }

    /// The decision when only frameworks that do not answer want offers: the one with the oldest grant is next.
    fn decide_last(&self, agent: &Agent, now_ms: u64, row: &mut Bits) -> Decision {
        row.copy_from(&self.last);
        row.add_all(&self.active);
        agent.layers.take_from(row, &agent.free, now_ms);
        let mut left = agent.free.clone();
        let mut parts = Vec::new();
        let turn = |at: &u32| self.client(*at).turn();
        while self.policy.is_enough(&left) {
            let Some(next) = row.iter().min_by(|a, b| turn(a).cmp(&turn(b))) else { break };
            row.remove(next);
            let all = left.available_to(&self.client(next).role);
            let offer = self.part_for(next, agent, &all).unwrap_or(all);
            if self.policy.is_enough(&offer) && agent.layers.longest(next, &offer, now_ms).is_none() {
                left.sub(&offer).expect("an offer is part of what is left");
                parts.push((next, offer));
            }
        }
        if parts.is_empty() { Decision::Unwanted } else { Decision::Parts(parts, left) }
    }
}

/// The `count` agents with the least keys, in order.
fn least<K: Ord>(mut agents: Vec<(K, u32)>, count: usize) -> Vec<u32> {
    if count < agents.len() {
        agents.select_nth_unstable(count);
        agents.truncate(count);
    }
    agents.sort_unstable();
    agents.into_iter().map(|(_, at)| at).collect()
}

/// The agent's position in a pseudo-random order. The finisher of splitmix64 is a bijection, so positions are unique.
pub(crate) fn shuffled(seed: u64, agent: AgentId) -> u64 {
    let mix = |mut x: u64| {
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    };
    mix(agent.0.wrapping_add(mix(seed.wrapping_add(0x9e37_79b9_7f4a_7c15))))
}
