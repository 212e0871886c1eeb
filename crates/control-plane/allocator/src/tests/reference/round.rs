//! A round of the reference: each client in turn is asked whether it takes something of an agent.

use proffer_types::{AgentId, Quantities, Resources};

use super::demand::Part;
use super::{Client, Filter, Reach, Reference, for_role, has_claims};
use crate::round::shuffled;
use crate::{Grant, Service};

/// What a client without stated demand does in its turn.
enum Turn {
    Pass,
    Take(Resources),
    /// It waits for so many milli-cpus and bytes.
    Save(u64, u64),
}

impl Reference {
    /// Looks at every agent.
    pub(in crate::tests) fn allocate(&mut self, now_ms: u64, seed: u64) -> Vec<Grant> {
        let mut agents: Vec<AgentId> = self.agents.keys().copied().collect();
        agents.sort_by_key(|id| shuffled(seed, *id));
        self.allocate_in_order(now_ms, &agents)
    }

    /// Looks at these agents, after dropping what is over.
    pub(in crate::tests) fn allocate_in_order(&mut self, now_ms: u64, agents: &[AgentId]) -> Vec<Grant> {
        self.pass_time(now_ms);
        let now_ms = self.now_ms;
        self.filters.retain(|f| now_ms < f.until_ms);
        self.agents
            .values_mut()
            .for_each(|agent| agent.earmarks.retain(|_, (_, until_ms)| now_ms < *until_ms));

        let mut grants = Vec::new();
        for agent in agents {
            while self.allocate_on(*agent, &mut grants) {}
        }
        grants
    }

    /// What a look at every agent would still grant.
    pub(in crate::tests) fn overlooked(&self) -> Vec<Grant> {
        let mut copy = self.clone();
        copy.stuck.clear();
        copy.allocate(self.now_ms, 0)
    }

    /// Returns whether to look at the agent again.
    fn allocate_on(&mut self, id: AgentId, grants: &mut Vec<Grant>) -> bool {
        let agent = &self.agents[&id];
        let Some(free) = agent.free().filter(|free| agent.reach == Reach::Ready && self.is_enough(free))
        else {
            return false;
        };
        let missing = |(until_ms, cpus, memory): (u64, u64, u64)| {
            self.now_ms < until_ms && (free.cpus_milli() < cpus || free.memory_bytes() < memory)
        };
        if agent.saving.is_some_and(missing) {
            return false;
        }
        let is_earmarked = !agent.earmarks.is_empty();
        let is_plain =
            self.kinds().is_empty() && !is_earmarked && !self.stated.keys().any(|client| self.wants(client));
        let may_save = self.agents.get_mut(&id).unwrap().saving.take().is_none() && !is_earmarked;
        let by_share = if self.somebody_answers() { self.order() } else { self.order_of_last() };
        let mut order = by_share.clone();
        order.sort_by_cached_key(|client| (!self.is_earmarked(id, &client.1), !self.is_owed(&client.1)));
        let before = grants.len();
        for client in &order {
            let left = self.agents[&id].free().unwrap();
            if !self.stated.contains_key(client) && !self.is_enough(&for_role(&left, &client.1)) {
                continue;
            }
            let usable = self.first_not_declined(client, id, &left);
            self.cuts += u64::from(usable != for_role(&left, &client.1));
            let parts: Vec<(AgentId, Part)> = if self.limit(client, id, &left).is_none() {
                continue;
            } else if self.is_gang(client) {
                match (self.concerns_gang(client, id, &usable), self.stuck.contains(client)) {
                    (true, false) => self.try_gang(client).into_iter().collect(),

                    _ => continue,
                }
            } else if self.stated.contains_key(client) {
                let Some(part) = Some(self.pack(client, id, &usable, true)).filter(|part| !part.1.is_empty())
                else {
                    continue;
                };
                vec![(id, part)]
            } else {
                match self.turn(client, id, &usable, may_save.then_some(&free)) {
                    Turn::Pass => continue,
                    Turn::Take(offer) => vec![(id, (offer, Vec::new()))],
                    Turn::Save(..) if grants.len() > before => break,
                    Turn::Save(cpus, memory) => {
                        self.savings += 1;
                        let until_ms = self.now_ms + self.policy.saving_ms;
                        self.agents.get_mut(&id).unwrap().saving = Some((until_ms, cpus, memory));
                        break;
                    }
                }
            };
            self.overtakes += u64::from(order[0] == *client && by_share[0] != *client);
            grants.extend(parts.into_iter().map(|(id, part)| self.grant(client, id, part)));
            if !is_plain {
                return true;
            }
        }
        grants.len() > before
    }

    /// What a client may have. If it has declined that, and states no demand, the first disks are left out one by one.
    fn first_not_declined(&self, client: &Client, id: AgentId, free: &Resources) -> Resources {
        let room = self.room(&client.1, Some(&[id]));
        let mut spaces = free.filter(|given| given.role().is_none()).entries().to_vec();
        spaces.sort_by_key(|entry| entry.attribution.disk_name().to_owned());
        let (mut rest, mut offers) = (free.clone(), vec![self.usable(&client.1, id, free, &room)]);
        for entry in &spaces[..spaces.len().saturating_sub(1)] {
            let space = Quantities::scalars(0, 0, entry.quantities.amount("disk"), 0);
            rest.sub(&Resources::of(entry.attribution.clone(), space)).unwrap();
            offers.push(self.usable(&client.1, id, &rest, &room));
        }
        let is_open = |offer: &&Resources| {
            self.stated.contains_key(client)
                || !self
                    .filters
                    .iter()
                    .any(|f| f.client == *client && f.agent == id && f.refused.contains(offer))
        };
        offers.iter().find(is_open).unwrap_or(&offers[0]).clone()
    }

    /// `free` is all that is free on the agent, if the client may wait for more.
    fn turn(&mut self, client: &Client, id: AgentId, usable: &Resources, free: Option<&Resources>) -> Turn {
        if !self.is_enough(usable) {
            return Turn::Pass;
        }
        let offer = self.limit(client, id, usable).unwrap();
        let contested = self.somebody_answers() && self.order().len() > 1;
        let limited = contested && matches!(self.service(client), Service::Part | Service::Trial { .. });
        let whole = self.limit(client, id, &self.agents[&id].total).unwrap();
        let (cpus, memory) = (whole.cpus_milli(), whole.memory_bytes());
        let lacks = offer.cpus_milli() < self.policy.min_cpus_milli.min(cpus)
            || offer.memory_bytes() < self.policy.min_memory_bytes.min(memory);
        if limited && lacks && !has_claims(&offer) {
            return Turn::Pass;
        }
        let refused = |f: &Filter| f.client == *client && f.agent == id && f.refused.contains(&offer);
        if self.filters.iter().any(refused) {
            self.held_back += 1;
            return Turn::Pass;
        }
        if limited && free.is_some_and(|free| free.cpus_milli() < cpus || free.memory_bytes() < memory) {
            return Turn::Save(cpus, memory);
        }
        self.parts += u64::from(offer != *usable);
        self.last += u64::from(!self.somebody_answers());
        Turn::Take(offer)
    }

    fn grant(&mut self, client: &Client, id: AgentId, (resources, shapes): Part) -> Grant {
        self.agents.get_mut(&id).unwrap().offered.entry(client.clone()).or_default().add(&resources).unwrap();
        self.grants += 1;
        self.turns.insert(client.clone(), self.grants);
        self.pending.insert(client.clone());
        self.count(client);
        if let Some(stated) = self.stated.get_mut(client) {
            stated.cover(id, &shapes);
            self.fitted += 1;
        }

        Grant { framework: client.0, role: client.1.clone(), agent: id, resources, allotment: None }
    }
}
