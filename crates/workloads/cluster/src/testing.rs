//! A model of the masters for the tests of all policies. It panics at whatever the real ones would refuse.

use std::collections::BTreeMap;

use proffer_types::{AgentId, Quantities, Role};

use crate::{Agent, Cluster, Holder, NewVolume, Pools, Volume, VolumeState, add, quantities};

/// The agent `n<number>`, in the zone `z0` or `z1`.
pub fn agent(number: u64, total: Pools) -> Agent {
    Agent {
        id: AgentId(number),
        host: format!("n{number}"),
        address: format!("10.0.0.{number}"),
        attributes: [("zone".to_owned(), format!("z{}", number % 2))].into(),
        free: total.clone(),
        total,
        ..Agent::default()
    }
}

/// Amounts in the pool `*`.
pub fn unreserved(amounts: Quantities) -> Pools {
    [(Role::star(), amounts)].into()
}

/// The masters' records.
#[derive(Clone, Debug, Default)]
pub struct Masters {
    /// As they have declared themselves.
    pub agents: BTreeMap<AgentId, Agent>,
    pub volumes: BTreeMap<String, Volume>,
    pub reserved: BTreeMap<(AgentId, Holder), Pools>,
    /// How many volumes were created.
    pub created: u64,
}

impl Masters {
    /// Adds or replaces an agent.
    pub fn join(&mut self, agent: Agent) {
        self.agents.insert(agent.id, agent);
    }

    pub fn agent(&mut self, id: AgentId) -> &mut Agent {
        self.agents.get_mut(&id).expect("the agent exists")
    }

    /// Declares an agent gone.
    pub fn remove(&mut self, id: AgentId) {
        self.agents.remove(&id);
        self.reserved.retain(|(agent, _), _| *agent != id);
        self.volumes.values_mut().filter(|it| it.agent == id).for_each(|it| it.state = VolumeState::Lost);
    }

    pub fn create(&mut self, agent: AgentId, NewVolume { name, bytes, disk, .. }: NewVolume) {
        self.created += 1;
        let (uid, host, state) = (self.created, self.agent(agent).host.clone(), VolumeState::Ready);
        let volume = Volume {
            name: name.clone(),
            origin: None,
            uid,
            agent,
            host,
            disk,
            bytes,
            used_percent: 0,
            free_bytes: None,
            full: None,
            moving: false,
            state,
            problem: None,
        };
        assert_eq!(self.volumes.insert(name, volume), None, "a volume is replaced");
    }

    pub fn reserve(&mut self, agent: AgentId, holder: Holder, amounts: &Pools) {
        let held = self.reserved.entry((agent, holder)).or_default();
        amounts.iter().for_each(|(pool, part)| add(held, pool.clone(), part));
    }

    pub fn unreserve(&mut self, agent: AgentId, holder: Holder, amounts: &Pools) {
        subtract(self.reserved.entry((agent, holder)).or_default(), amounts);
        self.reserved.retain(|_, held| !held.values().all(Quantities::is_empty));
    }

    /// What the masters report while these tasks run: the agent, reservation and resources of each.
    pub fn observe(&self, tasks: impl Iterator<Item = (AgentId, Option<Holder>, Pools)>) -> Cluster {
        let mut rest = Self { agents: self.agents.clone(), ..Self::default() };
        rest.agents.values_mut().for_each(|agent| agent.free = agent.total.clone());
        for ((id, holder), held) in &self.reserved {
            let agent = rest.agent(*id);
            subtract(&mut agent.free, held);
            agent.storage.reserved.insert(holder.clone(), held.clone());
            let sum = held.values().fold(Quantities::default(), |sum, part| sum.saturating_add(part));
            agent.reserved.insert(holder.clone(), sum);
        }
        for volume in self.volumes.values() {
            let Some(Agent { free, storage, .. }) = rest.agents.get_mut(&volume.agent) else { continue };
            let disk = volume.disk.clone().map_or(free, |disk| storage.disks.entry(disk).or_default());
            subtract(disk, &unreserved(quantities([0, 0, volume.bytes, 0])));
        }
        for (id, holder, used) in tasks {
            let Agent { free, storage, .. } = rest.agent(id);
            subtract(holder.map_or(free, |holder| storage.reserved.entry(holder).or_default()), &used);
            storage.reserved.retain(|_, idle| !idle.values().all(Quantities::is_empty));
        }
        Cluster::new(rest.agents.into_values(), self.volumes.values().cloned().collect())
    }
}

fn subtract(pools: &mut Pools, amounts: &Pools) {
    for (pool, part) in amounts {
        let rest = pools.entry(pool.clone()).or_default();
        assert!(rest.contains(part), "overcommitted: {part} is taken from {rest}");
        *rest = rest.without(part);
    }
}
