//! The records from which agents build the overlay: its networks, and the agents that take part.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use proffer_registry::Registry;
use proffer_types::discovery::Record;
use proffer_types::network::{Ipv4Net, NetworkRecord, Peer, TUNNEL_RANGE, TunnelRecord, underlay_mtu};
use proffer_types::{Agent, AgentId, Role, features};

/// The most agents that take part without a block. Each costs every other agent a route.
const GUESTS_MAX: usize = 1_000;

/// The agents that take part, with their blocks. One without a block does so for its edge proxy, or if a rule lets the nodes into a network.
fn participants(registry: &Registry) -> BTreeMap<AgentId, Vec<Ipv4Net>> {
    let overlays = || registry.networks().filter_map(|network| network.overlay());
    let mut agents: BTreeMap<AgentId, Vec<Ipv4Net>> = BTreeMap::new();
    for overlay in overlays() {
        for (first, lease) in &overlay.leases {
            agents.entry(lease.agent).or_default().push(overlay.block_at(*first));
        }
    }
    let admits_nodes = overlays().flat_map(|overlay| &overlay.allow).any(|rule| rule.from == Peer::Nodes);
    if admits_nodes || !agents.is_empty() {
        let has_edge = |agent: &Agent| {
            agent.info.resources.entries().iter().any(|it| it.attribution.role().is_some_and(Role::is_edge))
        };
        let guests = registry.agents().filter(|agent| admits_nodes || has_edge(agent));
        for agent in guests.filter(|it| it.info.features.contains(features::NAMED_NETWORKS)).take(GUESTS_MAX)
        {
            agents.entry(agent.id).or_default();
        }
    }
    agents
}

/// The records with their keys.
pub(super) fn records(registry: &Registry) -> BTreeMap<u64, Record> {
    let networks = registry.networks().filter_map(|network| {
        let it = network.overlay()?;
        let (name, allow) = (network.name.clone(), it.allow.clone());
        Some((
            network.id,
            Record::Network(NetworkRecord {
                name,
                subnet: it.subnet,
                internal: it.internal,
                port: it.port,
                allow,
            }),
        ))
    });
    let mut taken = BTreeSet::new();
    let tunnels = participants(registry).into_iter().filter_map(|(agent, blocks)| {
        let Agent { info, .. } = registry.agent(agent)?;
        let Some(IpAddr::V4(address)) = info.address else { return None };
        let inner = inner_address(agent, &mut taken);
        Some((
            !agent.0,
            Record::Tunnel(TunnelRecord { agent, address, inner, mtu: underlay_mtu(info), blocks }),
        ))
    });
    networks.chain(tunnels).collect()
}

/// An agent's address inside the tunnel. It follows from the id, so every leader chooses the same. The first two of the range are
/// not an agent's.
fn inner_address(agent: AgentId, taken: &mut BTreeSet<u64>) -> Ipv4Addr {
    let size = u64::from(TUNNEL_RANGE.hostmask().to_bits()) - 2;
    let free = (agent.0 % size..size).chain(0..size).find(|number| taken.insert(*number)).unwrap_or_default();
    Ipv4Addr::from(TUNNEL_RANGE.network().to_bits() + 2 + free as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_whose_ids_collide_get_different_addresses() {
        let (size, mut taken) = ((1 << 23) - 3, BTreeSet::new());
        let found = [size - 1, 2 * size - 1, 7].map(|id| inner_address(AgentId(id), &mut taken).to_string());
        assert_eq!(found, ["240.255.255.254", "240.128.0.2", "240.128.0.9"]);
    }
}
