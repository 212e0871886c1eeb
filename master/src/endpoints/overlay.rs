//! The records from which agents build the overlay: its networks, and the agents that take part.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use proffer_registry::Registry;
use proffer_types::AgentId;
use proffer_types::discovery::Record;
use proffer_types::network::encryption::State;
use proffer_types::network::{NetworkRecord, TUNNEL_RANGE, TunnelRecord, underlay_mtu};

/// The key of the record of encryption. It would be that of the tunnel of agent 0, which does not exist.
const ENCRYPTION_KEY: u64 = u64::MAX;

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
    let tunnels = registry.overlay_participants().into_iter().filter_map(|(agent, blocks)| {
        let record = registry.agent(agent)?;
        let (info, keys) = (&record.info, record.info.conditions.encryption.keys.clone());
        let Some(IpAddr::V4(address)) = info.address else { return None };
        let inner = inner_address(agent, &mut taken);
        let (mtu, is_silent) = (underlay_mtu(info), !keys.is_empty() && record.is_silent());
        let needs_mesh =
            !keys.is_empty() && registry.encryption().keeps_mesh_for(info.conditions.encryption.step);
        let tunnel = TunnelRecord { agent, address, inner, mtu, blocks, keys, is_silent, needs_mesh };
        Some((!agent.0, Record::Tunnel(tunnel)))
    });
    let encryption = Some(*registry.encryption()).filter(|it| it.state() != State::Off);
    networks.chain(tunnels).chain(encryption.map(|it| (ENCRYPTION_KEY, Record::Encryption(it)))).collect()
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
