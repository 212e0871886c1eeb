//! What the endpoint table means for this node's links, routes and rules. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddrV4};

use proffer_containerizer::Protocol;
use proffer_containerizer::overlay::{Allow, Isolation, NamedNetwork, Peer, Plan, Stable, TUNNEL_RANGE};
use proffer_types::AgentId;
use proffer_types::discovery::{Member, Record, TaskRecord};
use proffer_types::network::{self, PortRange, Rule};
use proffer_types::record::{DEFAULT_SEGMENT, LoopbackPort};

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
    let mut edge_ports: BTreeMap<u64, BTreeSet<_>> = BTreeMap::new();
    for (task, member) in members(records) {
        edge_ports.entry(member.network).or_default().extend(ports_for_edge(task, member));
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
            Record::Task(_) | Record::Agent { .. } | Record::Encryption(_) => {}
        }
    }
    plan.stable = stable(records, &plan, lost);
    plan.isolation = isolation(records, &plan);
    plan.loopback.ports = loopback_ports(records, agent);
    plan
}

/// The subnets of the networks that have blocks on this node.
fn local_networks(plan: &Plan) -> BTreeMap<u64, network::Ipv4Net> {
    let blocks = plan.own.as_ref().map_or(&[][..], |own| &own.blocks);
    let local = plan.networks.iter().filter(|it| blocks.iter().any(|block| it.subnet.contains(block)));
    local.map(|it| (it.id, it.subnet)).collect()
}

fn isolation(records: &BTreeMap<u64, Record>, plan: &Plan) -> Isolation {
    let (mut all, local) = (Isolation::default(), local_networks(plan));
    for (_, Member { network, address, options, .. }) in members(records) {
        let (Some(subnet), Some(options)) = (local.get(network), options) else { continue };
        all.known.insert(*address);
        all.internal.extend(options.internal.then_some(address));
        all.separate.extend((!options.is_in(DEFAULT_SEGMENT)).then_some(address));
        for name in options.segments.iter().filter(|name| *name != DEFAULT_SEGMENT) {
            all.segments.entry(*subnet).or_default().entry(name.clone()).or_default().insert(*address);
        }
    }
    all
}

pub(super) fn loopback_key(port: &LoopbackPort) -> (Protocol, u16) {
    (if port.udp { Protocol::Udp } else { Protocol::Tcp }, port.host)
}

/// A port belongs to the network and the role of the oldest task that has it, and leads to the oldest of their best tasks.
fn loopback_ports(
    records: &BTreeMap<u64, Record>,
    agent: Option<AgentId>,
) -> BTreeMap<(Protocol, u16), SocketAddrV4> {
    let mut chosen = BTreeMap::new();
    for (task, member) in members(records).filter(|(task, _)| Some(task.agent) == agent) {
        let (owner, rank) = ((member.network, &task.role), (!member.aliases.is_empty(), task.preference));
        for port in member.options.iter().flat_map(|options| &options.loopback_ports) {
            let own = (owner, rank, SocketAddrV4::new(member.address, port.container));
            let best = chosen.entry(loopback_key(port)).or_insert(own);
            if best.0 == owner && best.1 < rank {
                *best = own;
            }
        }
    }
    chosen.into_iter().map(|(key, (.., to))| (key, to)).collect()
}

/// Whether a loopback port is served by another agent of this machine, as during an update in `proffer dev`.
pub(super) fn is_on_sibling(
    records: &BTreeMap<u64, Record>,
    agent: Option<AgentId>,
    key: (Protocol, u16),
) -> bool {
    let siblings =
        members(records).filter(|(task, _)| Some(task.agent) != agent && task.address.is_loopback());
    siblings
        .flat_map(|(_, member)| &member.options)
        .flat_map(|it| &it.loopback_ports)
        .any(|it| loopback_key(it) == key)
}

fn members(records: &BTreeMap<u64, Record>) -> impl Iterator<Item = (&TaskRecord, &Member)> {
    records.values().filter_map(|record| match record {
        Record::Task(task) => Some((task, task.member.as_ref()?)),
        _ => None,
    })
}

/// Its routed ports, and those that its node publishes anyway. With encryption, the proxy reaches the latter through the network too.
/// They are always open, so that the proxy can change its path at any time.
fn ports_for_edge(task: &TaskRecord, member: &Member) -> BTreeSet<(Protocol, u16)> {
    let mut all = BTreeSet::from_iter(member.edge_ports.iter().map(|port| (Protocol::Tcp, *port)));
    for (port, named) in member.ports.iter().take(task.ports.len()) {
        all.extend(named.protocol.has_tcp().then_some((Protocol::Tcp, *port)));
        all.extend(named.protocol.has_udp().then_some((Protocol::Udp, *port)));
    }
    all
}

/// The stable addresses of the networks that have blocks on this node.
fn stable(records: &BTreeMap<u64, Record>, plan: &Plan, lost: &BTreeSet<u64>) -> Stable {
    let (mut stable, mut named) = (Stable::default(), BTreeMap::<_, Vec<_>>::new());
    let Some(own) = &plan.own else { return stable };
    let local = local_networks(plan);
    for (task, member) in members(records) {
        let Some(subnet) = local.get(&member.network) else { continue };
        for name in &member.stable_names {
            stable.tasks.insert(member.address);
            let scope = super::stable::scope(member);
            let address = super::stable::address(member.network, scope, name);
            named.entry((*subnet, address)).or_default().push((
                (name, scope, &task.role),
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
