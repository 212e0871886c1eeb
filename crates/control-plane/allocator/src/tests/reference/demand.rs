//! Stated demand and gangs, one instance at a time, with every constraint evaluated each time.

use std::collections::BTreeMap;

use proffer_types::demand::{Demand, Shape};
use proffer_types::{AgentId, Quantities, Resources};

use super::quota::sum;
use super::{Client, Reach, Reference, for_role};
use crate::wants::size;

#[derive(Clone)]
pub(super) struct Stated {
    pub(super) demand: Demand,
    /// For each instance that an offer covers, its agent and the position of its shape.
    covered: Vec<(AgentId, usize)>,
    /// Launches that make no whole instance yet.
    launched: BTreeMap<AgentId, Quantities>,
}

/// What a client gets of one agent, and for which shapes.
pub(super) type Part = (Resources, Vec<usize>);

impl Stated {
    fn unmet(&self, shape: usize) -> u64 {
        u64::from(self.demand.shapes[shape].count)
            - self.covered.iter().filter(|(_, of)| *of == shape).count() as u64
    }

    pub(super) fn all_unmet(&self) -> u64 {
        (0..self.demand.shapes.len()).map(|shape| self.unmet(shape)).sum()
    }

    pub(super) fn cover(&mut self, agent: AgentId, shapes: &[usize]) {
        self.covered.extend(shapes.iter().map(|shape| (agent, *shape)));
        self.covered.sort();
    }

    pub(super) fn launch(&mut self, agent: AgentId, resources: &Resources) {
        let launched = self.launched.entry(agent).or_default();
        *launched = launched.saturating_add(&size(resources));
        for round in 0.. {
            let one = |shape: usize| size(&self.demand.shapes[shape].resources);
            let exact = self.covered.iter().position(|(on, shape)| *on == agent && one(*shape) == *launched);
            let within =
                self.covered.iter().position(|(on, shape)| *on == agent && launched.contains(&one(*shape)));
            let Some(at) = exact.filter(|_| round == 0).or(within) else { return };
            let shape = &mut self.demand.shapes[self.covered.remove(at).1];
            *launched = launched.without(&size(&shape.resources));
            shape.count -= 1;
            shape.avoid.extend(shape.one_per_agent.then_some(agent));
        }
    }

    pub(super) fn trim(&mut self, agent: AgentId, offered: Option<&Resources>) {
        if offered.is_none() {
            self.launched.remove(&agent);
        }
        let launched = self.launched.get(&agent).cloned().unwrap_or_default();
        let mut left = offered.map(size).unwrap_or_default().saturating_add(&launched);
        self.covered.retain(|(on, shape)| {
            let one = size(&self.demand.shapes[*shape].resources);
            let stays = *on == agent && left.contains(&one);
            left = if stays { left.without(&one) } else { left.clone() };
            stays || *on != agent
        });
    }
}

/// Adds as many instances as fit into `free`, up to `most`.
fn fill(part: &mut Part, (at, shape): (usize, &Shape), free: &Resources, most: u64) -> Resources {
    let most = if shape.one_per_agent { most.min(1) } else { most };
    let count = (1..=most).take_while(|count| shape.draw(free, *count).is_some()).count();
    let drawn = if count == 0 { Resources::new() } else { shape.draw(free, count as u64).unwrap() };
    part.0.add(&drawn).unwrap();
    part.1.extend(std::iter::repeat_n(at, count));
    drawn
}

fn add_claims(part: &mut Part, free: &Resources) {
    let left = free.checked_sub(&part.0).unwrap();
    part.0.add(&left.filter(|given| given.role().is_some() && !given.is_interchangeable())).unwrap();
}

impl Reference {
    pub(super) fn state(&mut self, client: Client, demand: Option<&Demand>) -> bool {
        let is_in_role = self.frameworks.get(&client.0).is_some_and(|f| f.roles.contains_key(&client.1));
        if !is_in_role || demand.is_some_and(|demand| demand.validate().is_err()) {
            return false;
        }
        let like = |all: &Demand, one: &Shape| -> u32 {
            let key = |s: &Shape| (s.resources.clone(), s.ports, s.constraints.clone(), s.agent);
            all.shapes.iter().filter(|other| key(other) == key(one)).map(|other| other.count).sum()
        };
        let has_grown = match (self.stated.remove(&client), demand) {
            (Some(old), Some(new)) => {
                new.shapes.iter().any(|shape| like(new, shape) > like(&old.demand, shape))
            }
            (old, new) => old.is_some() || new.is_some(),
        };
        if has_grown {
            self.forgive(|other| *other == client);
        }
        let Some(demand) = demand.cloned() else { return true };
        self.stated.insert(client.clone(), Stated { demand, covered: Vec::new(), launched: BTreeMap::new() });
        for (id, offered) in
            self.agents.iter().filter_map(|(id, agent)| Some((*id, agent.offered.get(&client)?)))
        {
            let (_, shapes) = self.pack(&client, id, offered, false);
            self.stated.get_mut(&client).unwrap().cover(id, &shapes);
        }
        true
    }

    /// The unmet shapes that accept an agent, and that fit into nothing declined there if `filtered`.
    fn shapes(&self, client: &Client, id: AgentId, filtered: bool) -> Vec<(usize, &Shape)> {
        let (stated, (hostname, attributes)) = (&self.stated[client], &self.agents[&id].facts);
        let is_declined = |shape: &Shape| {
            let mut own = self
                .filters
                .iter()
                .filter(|f| f.client == *client && f.agent == id && self.now_ms < f.until_ms);
            filtered && own.any(|filter| shape.draw(&filter.refused, 1).is_some())
        };
        let shapes = stated.demand.shapes.iter().enumerate();
        shapes
            .filter(|(at, shape)| {
                stated.unmet(*at) > 0 && shape.allows(id, hostname, attributes) && !is_declined(shape)
            })
            .filter(|(at, shape)| !(shape.one_per_agent && stated.covered.contains(&(id, *at))))
            .collect()
    }

    pub(super) fn pack(&self, client: &Client, id: AgentId, free: &Resources, filtered: bool) -> Part {
        let mut part = Part::default();
        for shape in self.shapes(client, id, filtered) {
            let left = free.checked_sub(&part.0).unwrap();
            fill(&mut part, shape, &left, self.stated[client].unmet(shape.0));
        }
        add_claims(&mut part, free);
        part
    }

    /// Where a gang's instances fit.
    fn place(&self, client: &Client) -> BTreeMap<AgentId, Part> {
        let free = |id: &AgentId| self.agents[id].free().unwrap_or_default();
        let ready = self.agents.iter().filter(|(_, agent)| agent.reach == Reach::Ready).map(|(id, _)| *id);
        let agents: Vec<AgentId> = ready.filter(|id| self.is_enough(&free(id))).collect();
        let mut room = self.room(&client.1, Some(&agents[..]));
        let mut parts: BTreeMap<AgentId, Part> = BTreeMap::new();
        for at in 0..self.stated[client].demand.shapes.len() {
            for id in &agents {
                let Some(shape) = self.shapes(client, *id, true).into_iter().find(|(of, _)| *of == at) else {
                    continue;
                };
                let placed = parts.values().flat_map(|part| &part.1).filter(|of| **of == at).count() as u64;
                let part = parts.entry(*id).or_default();
                let all = free(id);
                let usable = self.usable(&client.1, *id, &all.checked_sub(&part.0).unwrap(), &room);
                let drawn = fill(part, shape, &usable, self.stated[client].unmet(at) - placed);
                room.iter_mut().for_each(|(kind, room)| *room -= sum(&drawn, kind, false));
            }
        }
        parts.retain(|_, part| !part.1.is_empty());
        for (id, part) in &mut parts {
            add_claims(part, &for_role(&free(id), &client.1));
        }
        parts
    }

    /// Whether a gang could use an agent now.
    pub(super) fn concerns_gang(&self, client: &Client, id: AgentId, usable: &Resources) -> bool {
        !self.pack(client, id, usable, true).1.is_empty()
    }

    /// The parts of a gang, if all of it fits.
    pub(super) fn try_gang(&mut self, client: &Client) -> BTreeMap<AgentId, Part> {
        let count =
            |parts: &BTreeMap<AgentId, Part>| parts.values().map(|part| part.1.len() as u64).sum::<u64>();
        let (parts, wanted) = (self.place(client), self.stated[client].all_unmet());
        if count(&parts) == wanted {
            self.gangs += u64::from(parts.len() > 1);
            return parts;
        }
        self.stuck.insert(client.clone());

        BTreeMap::new()
    }
}
