//! What the endpoint table means for this node's links, routes and rules. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use proffer_containerizer::Protocol;
use proffer_containerizer::overlay::{Allow, NamedNetwork, Peer, Plan, Stable, TUNNEL_RANGE};
use proffer_types::AgentId;
use proffer_types::discovery::{Member, Record, TaskRecord};
use proffer_types::network::{self, PortRange, Rule};

use crate::dns::preferred;

/// Each backend is a rule. A node uses this many of a larger service, and other nodes use others.
const BACKENDS_MAX: usize = 64;

// The masters choose addresses in the range that nodes route.
const _: () = assert!(
    TUNNEL_RANGE.addr().to_bits() == network::TUNNEL_RANGE.addr().to_bits()
        && TUNNEL_RANGE.prefix_len() == network::TUNNEL_RANGE.prefix_len()
);

/// The plan of the agent with this id and advertised address, which cannot reach the agents `lost`.
pub(super) fn of(
    records: &BTreeMap<u64, Record>,
    agent: Option<AgentId>,
    address: Option<IpAddr>,
    lost: &BTreeSet<u64>,
) -> Plan {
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
    let mut edge_ports: BTreeMap<u64, BTreeSet<u16>> = BTreeMap::new();
    for (_, member) in members(records) {
        edge_ports.entry(member.network).or_default().extend(&member.edge_ports);
    }
    if let Some(IpAddr::V4(address)) = address {
        plan.address = Some(address);
    }
    for (id, record) in records {
        match record {
            Record::Network(it) => {
                let allow = it.allow.iter().filter_map(allow).collect();
                plan.networks.push(NamedNetwork {
                    id: *id,
                    subnet: it.subnet,
                    internal: it.internal,
                    allow,
                    edge_ports: edge_ports.remove(id).unwrap_or_default(),
                });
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
    plan.stable = stable(records, &plan, lost);
    plan
}

fn members(records: &BTreeMap<u64, Record>) -> impl Iterator<Item = (&TaskRecord, &Member)> {
    records.values().filter_map(|record| match record {
        Record::Task(task) => Some((task, task.member.as_ref()?)),
        _ => None,
    })
}

/// The stable addresses of the networks that have blocks on this node.
fn stable(records: &BTreeMap<u64, Record>, plan: &Plan, lost: &BTreeSet<u64>) -> Stable {
    let (mut stable, mut named) = (Stable::default(), BTreeMap::<_, Vec<_>>::new());
    let Some(own) = &plan.own else { return stable };
    let local = plan.networks.iter().filter(|it| own.blocks.iter().any(|block| it.subnet.contains(block)));
    let local = BTreeMap::from_iter(local.map(|it| (it.id, it.subnet)));
    for (task, member) in members(records) {
        let Some(subnet) = local.get(&member.network) else { continue };
        for name in &member.stable_names {
            stable.tasks.insert(member.address);
            let address = super::stable::address(member.network, name);
            named.entry((*subnet, address)).or_default().push((
                (name, &task.role),
                task.preference_without(lost),
                member,
            ));
        }
    }
    for (key, tasks) in named {
        // As in DNS, the oldest task decides whose address it is.
        let serving =
            tasks.iter().filter(|(owner, _, member)| *owner == tasks[0].0 && !member.aliases.is_empty());
        let mut backends = preferred(serving.map(|(_, preference, member)| (*preference, member.address)));
        backends.sort_by_key(|backend| (backend.to_bits() ^ own.inner.to_bits()).wrapping_mul(0x9e37_79b9));
        backends.truncate(BACKENDS_MAX);
        stable.backends.insert(key, backends);
    }
    stable
}
