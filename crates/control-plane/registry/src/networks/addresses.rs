//! Assigns the addresses of an Accept's tasks, before anything is changed.
//!
//! An address is in use while a task that has it is not terminal. So the records of tasks are the only account of addresses, and
//! none can leak. An agent keeps an empty block, because moving one changes the routes of all agents, until another agent needs it.

use core::net::Ipv4Addr;
use std::collections::{BTreeMap, BTreeSet};

use proffer_types::command::Refusal;
use proffer_types::network::{Ipv4Net, Lease, Overlay};
use proffer_types::record::TaskSpec;
use proffer_types::{Agent, AgentId, Role};

use crate::Registry;

/// A task's network, and its address unless a CNI plugin chooses that.
pub(crate) type Place = (u64, Option<Ipv4Addr>);

/// The addresses as they would be after the tasks that were placed so far.
pub(crate) struct Addresses<'s> {
    state: &'s Registry,
    /// Those in use on each agent that was looked at.
    used: BTreeMap<AgentId, BTreeSet<Ipv4Addr>>,
    /// The leases that differ from the state's.
    leases: BTreeMap<Ipv4Addr, Lease>,
}

impl<'s> Addresses<'s> {
    pub(crate) fn new(state: &'s Registry) -> Self {
        Self { state, used: BTreeMap::new(), leases: BTreeMap::new() }
    }

    /// Finds the network that `spec` names, if any, and takes an address in it.
    pub(crate) fn assign(
        &mut self,
        agent: &Agent,
        role: &Role,
        spec: &TaskSpec,
    ) -> Result<Option<Place>, Refusal> {
        let Some(membership) = spec.membership.as_ref() else { return Ok(None) };
        let network = self.state.network_for(role, &membership.network).ok_or(Refusal::UnknownNetwork)?;
        if network.obstacle(&agent.info).is_some() {
            return Err(Refusal::NetworkUnavailable);
        }
        let address = network.overlay().map(|overlay| self.take(overlay, agent.id)).transpose()?;
        Ok(Some((network.id, address)))
    }

    fn take(&mut self, overlay: &Overlay, agent: AgentId) -> Result<Ipv4Addr, Refusal> {
        let own: Vec<(Ipv4Addr, Ipv4Addr)> = (overlay.leases.iter().chain(&self.leases))
            .filter(|(first, _)| overlay.subnet.contains(*first))
            .filter(|(first, lease)| {
                lease.agent == agent && self.leases.get(first).is_none_or(|newer| newer == *lease)
            })
            .map(|(first, lease)| (*first, lease.last))
            .collect();
        let used = self.used(agent);
        let found =
            own.into_iter().find_map(|(first, last)| next_free(overlay, overlay.block_at(first), last, used));
        let address = match found {
            Some(address) => address,
            None => {
                let (block, last) = self.spare_block(overlay)?;
                next_free(overlay, block, last, self.used(agent)).ok_or(Refusal::NetworkFull)?
            }
        };
        self.used(agent).insert(address);
        self.leases.insert(overlay.block_at(address).network(), Lease { agent, last: address });
        Ok(address)
    }

    /// A block that nobody has leased, or else an empty one of a reachable agent; and where its search continues.
    fn spare_block(&mut self, overlay: &Overlay) -> Result<(Ipv4Net, Ipv4Addr), Refusal> {
        // Agents may still run tasks in blocks that the restored masters have forgotten.
        if self.state.is_recovering(self.state.time()) {
            return Err(Refusal::Recovering);
        }
        let is_new = |block: &Ipv4Net| {
            [&overlay.leases, &self.leases].iter().all(|it| !it.contains_key(&block.network()))
        };
        if let Some(block) = overlay.blocks().find(is_new) {
            return Ok((block, block.broadcast()));
        }
        for (first, lease) in &overlay.leases {
            let block = overlay.block_at(*first);
            if !self.leases.contains_key(first)
                && self.state.agent(lease.agent).is_some_and(Agent::is_reachable)
                && self.used(lease.agent).range(block.network()..=block.broadcast()).next().is_none()
            {
                return Ok((block, lease.last));
            }
        }
        Err(Refusal::NetworkFull)
    }

    fn used(&mut self, agent: AgentId) -> &mut BTreeSet<Ipv4Addr> {
        let tasks =
            || self.state.launches_on_agent(agent).filter_map(|task| task.assignment.as_ref()?.address());
        self.used.entry(agent).or_insert_with(|| tasks().collect())
    }
}

/// The first free address of a block after `last`, wrapping around. Some programs reject the first and last of a subnet.
fn next_free(
    overlay: &Overlay,
    block: Ipv4Net,
    last: Ipv4Addr,
    used: &BTreeSet<Ipv4Addr>,
) -> Option<Ipv4Addr> {
    let (first, mask) = (block.network().to_bits(), block.hostmask().to_bits());
    let mut all = (0..=mask).map(|n| Ipv4Addr::from(first | (last.to_bits().wrapping_add(n + 1) & mask)));
    all.find(|it| !used.contains(it) && ![overlay.subnet.network(), overlay.subnet.broadcast()].contains(it))
}
