//! What those are offered who are slow to answer or do not answer, and whether somebody wants what they hold.
//!
//! An offer blocks its resources until it is answered. A framework that takes long therefore gets no more at a time
//! than an equal part of the cluster: of few agents that is a part of one.

use proffer_types::resources::{Custom, Quantities, Ranges};
use proffer_types::{AgentId, FrameworkId, Resources};

use crate::bits::Bits;
use crate::policy::is_claimed;
use crate::{Agent, Allocator, Policy, Saving, Service};

impl Allocator {
    /// Whether a framework that has nothing to answer now would take what is free on the agent together with `more`,
    /// which is what some offers of the agent hold. `except`: the framework that holds all of these, if it is one.
    pub fn is_wanted(&self, agent: AgentId, more: &Resources, except: Option<FrameworkId>) -> bool {
        let Some(spot) = self.agent_numbers.get(&agent).map(|at| self.spot(*at, self.now_ms)) else {
            return false;
        };
        let agent = spot.agent;
        let Ok(all) = agent.free.checked_add(more) else { return false };
        if self.answering() == 0 {
            return false;
        }
        let mut clients = self.active.clone();
        clients.remove_all(&self.pending);
        agent.layers.take_from(&mut clients, &all, self.now_ms);
        let unfiltered = clients.clone();
        clients.add_within(&self.queuing, &self.active);
        clients.iter().filter(|client| Some(self.client(*client).framework) != except).any(|client| {
            let own = self.client(client);
            let ordinary =
                (unfiltered.contains(client) && self.wants_offers(own)).then_some(own.wants.as_deref());
            ordinary.into_iter().chain(own.queue.waiting().map(Some)).any(|wants| {
                self.accesses(client, wants, agent).any(|access| {
                    let unheld = self.unheld(&access, spot, &all);
                    let usable = self.usable(client, spot, &unheld, &self.unheld_room(&access, &[spot.at]));
                    wants.map_or_else(
                        || self.policy.is_enough(&usable),
                        |wants| self.fits(client, wants, spot, &usable),
                    )
                })
            })
        })
    }

    /// Changes whenever [`Self::is_wanted`] may have become true.
    pub fn demand(&self) -> u64 {
        self.demand
    }

    /// Whether several frameworks want offers, and one of them at least is not known to leave them unanswered.
    pub fn is_contested(&self) -> bool {
        self.active_count > 1 && self.answering() > 0
    }

    /// How many clients want offers.
    pub fn wanting(&self) -> u64 {
        self.active_count + self.last.len() as u64
    }

    /// How many clients (a framework in a role) want offers and are not known to leave them unanswered.
    pub fn answering(&self) -> u64 {
        self.active_count - self.trial_count
    }

    /// One of how many equal parts of the cluster a client is offered at a time; 1 for no limit.
    fn parts(&self, client: u32) -> u64 {
        let client = self.client(client);
        if self.answering() == 0 {
            let clients = self.active_count + self.last.len() as u64;
            return clients.min(client.service.parts());
        }
        match client.service {
            Service::Part | Service::Trial { .. } => self.active_count.max(client.service.parts()),
            Service::Full | Service::New | Service::Last { .. } => 1,
        }
    }

    /// Whether a client gets parts, since others want offers too and it may take long to answer.
    pub(crate) fn is_limited(&self, client: u32) -> bool {
        let slow = matches!(self.client(client).service, Service::Part | Service::Trial { .. });
        slow && self.is_contested()
    }

    /// Whether a client must answer before it is offered more.
    pub(crate) fn must_answer(&self, client: u32) -> bool {
        if !self.is_contested() || !self.limited.contains(client) {
            return false;
        }
        let (agents, client) = (self.agent_numbers.len() as u64, self.client(client));
        let parts = self.active_count.max(client.service.parts());
        client.offers >= (agents / parts).max(1)
    }

    /// Takes those out of `clients` that must answer first.
    pub(crate) fn take_unanswering(&self, clients: &mut Bits) {
        for at in self.limited.iter().filter(|at| self.must_answer(*at)) {
            clients.remove(at);
        }
    }

    /// What a slow client, or one on trial, is offered on an agent while others want offers; `free` is what it may take.
    pub(crate) fn turn_of(&self, client: u32, agent: &Agent, free: &Resources) -> Turn {
        let parts = self.parts(client).div_ceil(self.agent_numbers.len() as u64);
        let part = part_of(&self.policy, &agent.total, free, parts);
        let whole = part_of(&self.policy, &agent.total, &agent.total, parts);
        let lacks = |has: u64, least: u64, all: u64| has < least.min(all);
        let runs_nothing = lacks(part.cpus_milli(), self.policy.min_cpus_milli, whole.cpus_milli())
            || lacks(part.memory_bytes(), self.policy.min_memory_bytes, whole.memory_bytes());
        if runs_nothing && !part.entries().iter().any(|entry| is_claimed(&entry.attribution)) {
            return Turn::Useless;
        }
        let complete = Saving {
            until_ms: self.now_ms + self.policy.saving_ms,
            cpus_milli: whole.cpus_milli(),
            memory_bytes: whole.memory_bytes(),
        };
        let saves = agent.saving.is_none() && !complete.is_reached(&agent.free);
        if saves { Turn::Save(part, complete) } else { Turn::Take(part) }
    }

    /// What a client is offered where `free` is all that it may take; `None` for all of it.
    pub(crate) fn part_for(&self, client: u32, agent: &Agent, free: &Resources) -> Option<Resources> {
        let parts = self.parts(client).div_ceil(self.agent_numbers.len() as u64);
        (parts > 1).then(|| part_of(&self.policy, &agent.total, free, parts))
    }
}

/// What a limited client does on an agent when its turn comes.
pub(crate) enum Turn {
    /// Nothing runs on what it would get.
    Useless,
    /// It is offered this.
    Take(Resources),
    /// It would be offered this, but there may soon be more.
    Save(Resources, Saving),
}

impl Saving {
    pub(crate) fn is_reached(&self, free: &Resources) -> bool {
        free.cpus_milli() >= self.cpus_milli && free.memory_bytes() >= self.memory_bytes
    }
}

impl Service {
    /// One of how many parts of the cluster may be offered at a time, whoever else wants offers.
    fn parts(self) -> u64 {
        match self {
            Service::Full | Service::New | Service::Part => 1,
            Service::Trial { parts } | Service::Last { parts } => u64::from(parts.max(1)),
        }
    }

    pub(crate) fn is_trial(self) -> bool {
        matches!(self, Service::Trial { .. })
    }
}

/// As much of `free` as is one of `parts` equal parts of `total`: in whole units, rounded up, and at least the smallest
/// offer. Volumes and labelled reservations are not divided.
/// Of less that is free this never gives more, so that a round need not look at a client twice.
pub(crate) fn part_of(policy: &Policy, total: &Resources, free: &Resources, parts: u64) -> Resources {
    let mut part = Resources::new();
    for entry in free.entries() {
        if entry.attribution.is_indivisible() || entry.attribution.labels().is_some() {
            part.add(&Resources::of(entry.attribution.clone(), entry.quantities.clone()))
                .expect("it is free");
            continue;
        }
        let all = total.entries().iter().find(|of| of.attribution == entry.attribution).unwrap_or(entry);
        let quantities = part_of_quantities(policy, &all.quantities, &entry.quantities, parts);
        part.add(&Resources::of(entry.attribution.clone(), quantities)).expect("parts of what adds up");
    }
    part
}

fn part_of_quantities(policy: &Policy, total: &Quantities, free: &Quantities, parts: u64) -> Quantities {
    // Milli-cpus, MiB, MiB, whole gpus; and the least of each that a part has.
    const UNITS: [u64; 4] = [1, 1 << 20, 1 << 20, 1_000];
    let least = [policy.min_cpus_milli, policy.min_memory_bytes, 0, 0];
    let scalar = |total: u64, unit: u64| total.div_ceil(unit).div_ceil(parts) * unit;
    let ranges = |total: &Ranges, free: &Ranges| {
        let count = free.count().min(total.count().div_ceil(parts));
        free.take_first(count).expect("no more than there are")
    };
    let mut scalars = free.scalar_array();
    for (kind, free) in scalars.iter_mut().enumerate() {
        *free = scalar(total.scalar_array()[kind], UNITS[kind]).max(least[kind]).min(*free);
    }
    let [cpus_milli, memory_bytes, disk_bytes, gpus_milli] = scalars;
    let part = Quantities::scalars(cpus_milli, memory_bytes, disk_bytes, gpus_milli)
        .with_ports(ranges(total.ports(), free.ports()));
    let Some(custom) = free.custom() else { return part };
    let none = Custom::default();
    let all = total.custom().unwrap_or(&none);
    let mut of_custom = Custom::default();
    for (kind, free) in &custom.scalars {
        let total = all.scalars.get(kind).unwrap_or(free);
        of_custom.scalars.insert(kind.clone(), scalar(*total, 1_000).min(*free));
    }
    for (kind, free) in &custom.ranges {
        of_custom.ranges.insert(kind.clone(), ranges(all.ranges.get(kind).unwrap_or(free), free));
    }
    for (kind, free) in &custom.sets {
        let count = (all.sets.get(kind).unwrap_or(free).len() as u64).div_ceil(parts);
        of_custom.sets.insert(kind.clone(), free.iter().take(count as usize).cloned().collect());
    }
    part.with_custom(of_custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(total: &str, free: &str, parts: u64) -> String {
        let [total, free] = [total, free].map(|text| Resources::parse(text).expect(text));
        part_of(&Policy::default(), &total, &free, parts).to_string()
    }

    #[test]
    fn parts_are_whole_units_of_the_total() {
        let total = "cpus:4;mem:4GiB;gpus:1;ports:[1-10];fpga:3;rack:{a,b,c,d}";
        let half = "cpus:2;mem:2GiB;gpus:1;ports:[1-5];fpga:2;rack:{a,b}";
        assert_eq!(part(total, total, 2), Resources::parse(half).unwrap().to_string());
        assert_eq!(part("cpus:1;mem:1000MiB", "cpus:1;mem:1000MiB", 3), "cpus:0.334;mem:334MiB");
        assert_eq!(
            part("cpus:4;mem:4GiB", "cpus:0.5;mem:3GiB", 4),
            "cpus:0.5;mem:1GiB",
            "no more than is free"
        );
    }

    #[test]
    fn a_part_is_worth_an_offer() {
        assert_eq!(part("cpus:0.05;mem:40MiB", "cpus:0.05;mem:40MiB", 10), "cpus:0.01;mem:32MiB");
    }
}
