//! What the endpoint table means for this node's links, routes and rules. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proffer_containerizer::Protocol;
use proffer_containerizer::overlay::{Allow, NamedNetwork, Peer, Plan, TUNNEL_RANGE};
use proffer_types::AgentId;
use proffer_types::discovery::Record;
use proffer_types::network::{self, PortRange, Rule};

// The masters choose addresses in the range that nodes route.
const _: () = assert!(
    TUNNEL_RANGE.addr().to_bits() == network::TUNNEL_RANGE.addr().to_bits()
        && TUNNEL_RANGE.prefix_len() == network::TUNNEL_RANGE.prefix_len()
);

/// The plan of the agent with this id and advertised address.
pub(super) fn of(records: &BTreeMap<u64, Record>, agent: Option<AgentId>, address: Option<IpAddr>) -> Plan {
    let allow = |rule: &Rule| {
        let from = match rule.from {
            network::Peer::Nodes => None,
            network::Peer::Network(id) => match records.get(&id)? {
                Record::Network(source) => Some(source.subnet),
                _ => return None,
            },
        };
        let ports =
            |PortRange { udp, first, last }| (if udp { Protocol::Udp } else { Protocol::Tcp }, first, last);
        Some(Allow { from, ports: rule.ports.map(ports) })
    };
    let mut plan = Plan::default();
    if let Some(IpAddr::V4(address)) = address {
        plan.address = Some(address);
    }
    for (id, record) in records {
        match record {
            Record::Network(it) => {
                let allow = it.allow.iter().filter_map(allow).collect();
                plan.networks.push(NamedNetwork { id: *id, subnet: it.subnet, internal: it.internal, allow });
                plan.port = it.port;
            }
            Record::Tunnel(it) => {
                let peer =
                    Peer { address: it.address, inner: it.inner, mtu: it.mtu, blocks: it.blocks.clone() };
                match Some(it.agent) == agent {
                    true => plan.own = Some(peer),
                    false => drop(plan.peers.insert(it.agent.0, peer)),
                }
            }
            Record::Task(_) | Record::Agent { .. } => {}
        }
    }
    plan
}
