//! DNS names, named ports and endpoints.

use proffer_types::discovery::{Discovery, Endpoint, NamedPort, Preference, Record, Traffic, Vip};

use crate::admin::v1 as admin;
use crate::agent::v1 as agent;
use crate::common::v1 as pb;

pub(crate) fn discovery(given: &Discovery) -> Option<pb::Discovery> {
    let ports = given.ports.iter().map(named_port).collect();
    (!given.is_empty()).then(|| pb::Discovery { names: given.names.clone(), ports })
}

fn named_port(port: &NamedPort) -> pb::NamedPort {
    let vip = |vip: &Vip| pb::Vip { name: vip.name.clone(), port: vip.port.into() };
    pb::NamedPort {
        name: port.name.clone(),
        protocol: port.protocol.number().into(),
        vips: port.vips.iter().map(vip).collect(),
    }
}

/// Where a port of a task is reached.
pub fn endpoint(endpoint: &Endpoint) -> admin::Endpoint {
    admin::Endpoint {
        name: endpoint.name.clone(),
        address: endpoint.address.clone(),
        port: endpoint.port.into(),
        protocol: endpoint.protocol.number().into(),
        dns: endpoint.dns.clone(),
        healthy: endpoint.healthy,
        vips: endpoint.vips.clone(),
    }
}

/// An entry of the endpoint table.
pub fn endpoint_record(id: u64, record: &Record) -> agent::EndpointRecord {
    match record {
        Record::Agent { hostname, address } => agent::EndpointRecord {
            id,
            address: address.to_string(),
            hostname: hostname.clone(),
            ..agent::EndpointRecord::default()
        },
        Record::Network(network) => {
            let network = agent::NetworkRecord {
                name: network.name.clone(),
                subnet: network.subnet.to_string(),
                internal: network.internal,
                port: network.port.into(),
                allow: network.allow.iter().map(super::networks::rule).collect(),
            };
            agent::EndpointRecord { id, network: Some(network), ..agent::EndpointRecord::default() }
        }
        Record::Tunnel(tunnel) => {
            let tunnel = agent::TunnelRecord {
                address: tunnel.address.to_bits(),
                inner: tunnel.inner.to_bits(),
                mtu: tunnel.mtu,
                blocks: tunnel.blocks.iter().map(ToString::to_string).collect(),
                keys: super::encryption::keys(&tunnel.keys),
                silent: tunnel.is_silent,
                needs_mesh: tunnel.needs_mesh,
            };
            agent::EndpointRecord { id, tunnel: Some(tunnel), ..agent::EndpointRecord::default() }
        }
        Record::Encryption(state) => agent::EndpointRecord {
            id,
            encryption: Some(super::encryption::state(state)),
            ..agent::EndpointRecord::default()
        },
        Record::Task(task) => agent::EndpointRecord {
            id,
            address: task.address.to_string(),
            hostname: String::new(),
            framework: task.framework.clone(),
            role: task.role.as_str().into(),
            agent_id: task.agent.0,
            good: task.preference == Preference::Good,
            was_good: task.preference == Preference::Silent,
            encryption: None,
            discovery: Some(pb::Discovery {
                names: task.names.clone(),
                ports: task.ports.iter().map(|(_, port)| named_port(port)).collect(),
            }),
            ports: task.ports.iter().map(|(port, _)| u32::from(*port)).collect(),
            member: task.member.as_ref().map(|member| agent::MemberRecord {
                network_id: member.network,
                address: member.address.to_bits(),
                aliases: member.aliases.clone(),
                stable_names: member.stable_names.clone(),
                options: member.options.as_deref().map(super::options::network_options),
                edge_ports: member.edge_ports.iter().copied().map(u32::from).collect(),
                ports: member.ports.iter().map(|(port, _)| u32::from(*port)).collect(),
                discovery: Some(pb::Discovery {
                    names: Vec::new(),
                    ports: member.ports.iter().map(|(_, port)| named_port(port)).collect(),
                }),
            }),
            network: None,
            tunnel: None,
        },
    }
}

pub(super) fn traffic(traffic: &Traffic) -> Option<pb::Traffic> {
    (*traffic != Traffic::default()).then(|| pb::Traffic {
        stable_address: traffic.stable_address,
        edge_ports: traffic.edge_ports.iter().copied().map(u32::from).collect(),
        shutdown_delay_ms: traffic.shutdown_delay_ms,
    })
}
