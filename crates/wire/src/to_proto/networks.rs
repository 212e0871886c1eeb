//! Named networks: log entries, snapshots and the agents' table.

use proffer_types::network::{Driver, Ipv4Net, NamedNetwork, NetworkOrder, Peer, PortRange, Rule};

use crate::common::v1 as common;
use crate::log::v1 as log;
use log::change_network::Order;

fn text(subnet: Option<Ipv4Net>) -> String {
    subnet.map(|subnet| subnet.to_string()).unwrap_or_default()
}

fn rules(from: Peer, ports: &[PortRange]) -> common::InboundRule {
    let ports: Vec<String> = ports.iter().map(ToString::to_string).collect();
    let from_network_id = if let Peer::Network(id) = from { id } else { 0 };
    common::InboundRule { from_network_id, ports: ports.join(",") }
}

pub(super) fn rule(rule: &Rule) -> common::InboundRule {
    rules(rule.from, rule.ports.as_slice())
}

pub(super) fn order(order: &NetworkOrder) -> Order {
    match order {
        NetworkOrder::Create { definition, settings, by_team } => Order::Create(log::NewNetwork {
            name: definition.name.clone(),
            roles: definition.roles.iter().map(ToString::to_string).collect(),
            subnet: text(definition.subnet),
            block: definition.block.unwrap_or(0).into(),
            internal: definition.internal,
            cni_config: definition.cni.clone().unwrap_or_default(),
            pool: text(settings.pool),
            per_team: settings.per_team,
            port: settings.port.into(),
            by_team: *by_team,
        }),
        NetworkOrder::Remove(network) => Order::Remove(*network),
        NetworkOrder::RotateKeys => Order::RotateKeys(true),
        NetworkOrder::Allow { network, from, ports } => {
            Order::Allow(log::NetworkRules { network: *network, rules: Some(rules(*from, ports)) })
        }
        NetworkOrder::Deny { network, from, ports } => {
            Order::Deny(log::NetworkRules { network: *network, rules: Some(rules(*from, ports)) })
        }
    }
}

pub(super) fn stored(network: &NamedNetwork) -> log::NamedNetwork {
    let roles = network.roles.iter().map(ToString::to_string).collect();
    let common =
        log::NamedNetwork { id: network.id, name: network.name.clone(), roles, ..Default::default() };
    match &network.driver {
        Driver::Cni(config) => log::NamedNetwork { cni_config: config.clone(), ..common },
        Driver::Overlay(overlay) => log::NamedNetwork {
            subnet: overlay.subnet.to_string(),
            block: overlay.block.into(),
            internal: overlay.internal,
            port: overlay.port.into(),
            allow: overlay.allow.iter().map(rule).collect(),
            leases: (overlay.leases.iter())
                .map(|(first, it)| log::BlockLease {
                    first: first.to_bits(),
                    agent: it.agent.0,
                    last: it.last.to_bits(),
                })
                .collect(),
            ..common
        },
    }
}
