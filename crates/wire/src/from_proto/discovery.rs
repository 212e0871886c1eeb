//! DNS names, named ports and endpoints.

use proffer_types::discovery::{
    Discovery, Endpoint, Member, NAME_RULE, NAMES_MAX, NamedPort, PORTS_MAX, Preference, Protocol, Record,
    SHUTDOWN_DELAY_MAX_MS, TaskRecord, Traffic, VIPS_MAX, Vip, is_label, is_name,
};
use proffer_types::{AgentId, FrameworkId};

use super::role;
use crate::admin::v1 as admin;
use crate::agent::v1 as agent;
use crate::common::v1 as pb;
use crate::malformed::{Malformed, Path, Problems, parse};
use crate::rows::EndpointRow;

pub(crate) fn discovery(
    given: Option<pb::Discovery>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Discovery> {
    let pb::Discovery { names, ports } = given.unwrap_or_default();
    for (field, count, most) in [("names", names.len(), NAMES_MAX), ("ports", ports.len(), PORTS_MAX)] {
        if count > most {
            return problems
                .invalid(at.field(field), format_args!("has {count} entries, the limit is {most}"));
        }
    }
    if let Some(i) = names.iter().position(|name| !is_name(name)) {
        return problems.invalid(at.item("names", i), NAME_RULE);
    }
    let ports =
        ports.into_iter().enumerate().map(|(i, port)| named_port(port, &at.item("ports", i), problems));
    Some(Discovery { names, ports: ports.collect::<Option<_>>()? })
}

fn named_port(given: pb::NamedPort, at: &Path<'_>, problems: &mut Problems) -> Option<NamedPort> {
    if !given.name.is_empty() && !is_label(&given.name) {
        let why = "must be empty or a DNS label: 1 to 63 characters from a-z, 0-9, `-` and `_`";
        return problems.invalid(at.field("name"), why);
    }
    let Some(protocol) = Protocol::from_number(given.protocol) else {
        return problems.invalid(at.field("protocol"), format_args!("{} is not a protocol", given.protocol));
    };
    if given.vips.len() > VIPS_MAX {
        return problems.invalid(at.field("vips"), format_args!("has more than {VIPS_MAX} entries"));
    }
    if !given.vips.is_empty() && !protocol.has_tcp() {
        return problems.invalid(at.field("vips"), "VIPs carry only TCP; find a UDP port by its SRV record");
    }
    let mut vips = Vec::with_capacity(given.vips.len());
    for (i, vip) in given.vips.into_iter().enumerate() {
        let at = at.item("vips", i);
        if !is_name(&vip.name) {
            return problems.invalid(at.field("name"), NAME_RULE);
        }
        match u16::try_from(vip.port) {
            Ok(port @ 1..) => vips.push(Vip { name: vip.name, port }),
            _ => return problems.invalid(at.field("port"), "must be 1 to 65535"),
        }
    }
    Some(NamedPort { name: given.name, protocol, vips })
}

pub(crate) fn endpoint(given: admin::Endpoint) -> Endpoint {
    Endpoint {
        name: given.name,
        address: given.address,
        port: given.port.try_into().unwrap_or_default(),
        protocol: Protocol::from_number(given.protocol).unwrap_or_default(),
        dns: given.dns,
        healthy: given.healthy,
        vips: given.vips,
    }
}

/// The endpoints of one task.
pub fn endpoint_rows(task: admin::TaskEndpoints) -> Vec<EndpointRow> {
    let row = |given| EndpointRow {
        task_id: task.task_id.clone(),
        framework: FrameworkId(task.framework_id),
        agent: AgentId(task.agent_id),
        role: task.role.clone(),
        endpoint: endpoint(given),
    };
    task.endpoints.iter().cloned().map(row).collect()
}

/// An entry of the endpoint table.
pub fn endpoint_record(given: agent::EndpointRecord) -> Result<Record, Malformed> {
    parse(|problems| {
        let at = Path::Root;
        if let Some(network) = given.network {
            return super::networks::network_record(network, problems).map(Record::Network);
        }
        if let Some(tunnel) = given.tunnel {
            return super::networks::tunnel_record(given.id, tunnel, problems).map(Record::Tunnel);
        }
        if let Some(state) = given.encryption {
            return super::encryption::state(state, problems).map(Record::Encryption);
        }
        let Ok(address) = given.address.parse() else {
            return problems.invalid(at.field("address"), "must be an IP address");
        };
        if given.framework.is_empty() && given.member.is_none() {
            return Some(Record::Agent { hostname: given.hostname, address });
        }
        let Discovery { names, ports } = discovery(given.discovery, &at.field("discovery"), problems)?;
        let numbered = |numbers: Vec<u32>, ports: Vec<NamedPort>| {
            numbers.into_iter().map(|port| port.try_into().unwrap_or_default()).zip(ports).collect()
        };
        let member = match given.member {
            None => None,
            Some(member) => Some(Member {
                network: member.network_id,
                address: member.address.into(),
                aliases: member.aliases,
                stable_names: member.stable_names,
                options: super::options::network_options(member.options, &at, problems)?,
                edge_ports: edge_ports(member.edge_ports, &at, problems)?,
                ports: numbered(
                    member.ports,
                    discovery(member.discovery, &at.field("member"), problems)?.ports,
                ),
            }),
        };
        Some(Record::Task(TaskRecord {
            framework: given.framework,
            role: role(&given.role, at.field("role"), problems)?,
            agent: AgentId(given.agent_id),
            address,
            preference: match (given.good, given.was_good) {
                (true, _) => Preference::Good,
                (false, true) => Preference::Silent,
                (false, false) => Preference::Failing,
            },
            names,
            ports: numbered(given.ports, ports),
            member,
        }))
    })
}

pub(super) fn traffic(given: Option<pb::Traffic>, at: &Path<'_>, problems: &mut Problems) -> Option<Traffic> {
    let pb::Traffic { stable_address, edge_ports: ports, shutdown_delay_ms } = given.unwrap_or_default();
    if shutdown_delay_ms > SHUTDOWN_DELAY_MAX_MS {
        return problems
            .invalid(at.field("shutdown_delay_ms"), format_args!("at most {SHUTDOWN_DELAY_MAX_MS}"));
    }
    Some(Traffic { stable_address, edge_ports: edge_ports(ports, at, problems)?, shutdown_delay_ms })
}

fn edge_ports(given: Vec<u32>, at: &Path<'_>, problems: &mut Problems) -> Option<Vec<u16>> {
    let ports: Option<Vec<u16>> = given.into_iter().map(|port| port.try_into().ok()).collect();
    let ports = ports.filter(|ports| ports.len() <= PORTS_MAX);
    ports.or_else(|| {
        problems.invalid(at.field("edge_ports"), format_args!("must list at most {PORTS_MAX} ports"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::to_proto;

    fn valid() -> Discovery {
        let vips = vec![Vip { name: "web".into(), port: 80 }];
        let port = NamedPort { name: "http".into(), protocol: Protocol::Both, vips };
        Discovery { names: vec!["web.shop".into()], ports: vec![port, NamedPort::default()] }
    }

    #[test]
    fn invalid_names_are_refused_with_their_field() {
        let read = |given: &Discovery| {
            parse(|problems| discovery(to_proto::discovery::discovery(given), &Path::Root, problems))
        };
        assert_eq!(read(&valid()).unwrap(), valid());
        type Change = fn(&mut Discovery);
        let cases: [(Change, &str); 6] = [
            (|d| d.names[0] = "Web".into(), "names[0]"),
            (|d| d.names[0] = "_web._tcp".into(), "names[0]"),
            (|d| d.names = vec!["a".into(); 9], "limit is 8"),
            (|d| d.ports[1].name = "a.b".into(), "ports[1].name"),
            (|d| d.ports[0].protocol = Protocol::Udp, "only TCP"),
            (|d| d.ports[0].vips[0].port = 0, "vips[0].port"),
        ];
        for (change, wanted) in cases {
            let mut given = valid();
            change(&mut given);
            let why = read(&given).unwrap_err().to_string();
            assert!(why.contains(wanted), "{why}");
        }
    }

    #[test]
    fn records_survive_the_wire() {
        let (address, Discovery { names, ports }) = ([192, 0, 2, 1].into(), valid());
        let task = TaskRecord {
            framework: "marathon".into(),
            role: proffer_types::Role::star(),
            agent: AgentId(1),
            address,
            preference: Preference::Silent,
            names,
            ports: [31_001, 31_000].into_iter().zip(ports).collect(),
            member: Some(Member {
                network: 5,
                address: [10, 64, 0, 2].into(),
                aliases: vec!["my_db".into()],
                stable_names: vec!["my_db".into()],
                edge_ports: vec![80],
                options: Some(Box::new(proffer_types::record::NetworkOptions {
                    segments: ["back".into()].into(),
                    dns_servers: vec![address],
                    ..Default::default()
                })),
                ports: [80, 81].into_iter().zip(valid().ports).collect(),
            }),
        };
        for record in [Record::Task(task), Record::Agent { hostname: "n1".into(), address }] {
            assert_eq!(endpoint_record(to_proto::endpoint_record(7, &record)).unwrap(), record);
        }
    }
}
