//! Named networks: operators' requests, log entries, snapshots and the agents' table.

use proffer_types::call::Call;
use proffer_types::container::Network;
use proffer_types::network::{
    self, Definition, Driver, Ipv4Net, Lease, NamedNetwork, NetworkOrder, NetworkRecord, Overlay, Peer,
    PortRange, ROLES_MAX, RULES_MAX, Rule, Settings, TunnelRecord,
};
use proffer_types::record::TaskSpec;
use proffer_types::{AgentId, Role, names};

use super::admin::admin_id;
use super::records::{each, there};
use super::role;
use crate::admin::v1 as pb;
use crate::agent::v1 as agent;
use crate::common::v1 as common;
use crate::log::v1 as log;
use crate::malformed::{Malformed, Path, Problems, parse};
use log::change_network::Order;

const ROOT: Path<'static> = Path::Root;

fn valid<T>(result: Result<T, impl std::fmt::Display>, at: Path<'_>, problems: &mut Problems) -> Option<T> {
    result.map_or_else(|why| problems.invalid(at, why), Some)
}

/// `Some(None)` for an empty text.
fn subnet(text: &str, at: Path<'_>, problems: &mut Problems) -> Option<Option<Ipv4Net>> {
    valid((!text.is_empty()).then(|| network::parse_subnet(text)).transpose(), at, problems)
}

fn roles(given: Vec<String>, at: &Path<'_>, problems: &mut Problems) -> Option<Vec<Role>> {
    if !(1..=ROLES_MAX).contains(&given.len()) {
        return problems.invalid(at.field("roles"), format_args!("must list 1 to {ROLES_MAX} roles"));
    }
    each(given, at, "roles", problems, |text, at, problems| role(&text, *at, problems))
}

fn definition(given: pb::CreateNetworkRequest, problems: &mut Problems) -> Option<Definition> {
    let name = valid(network::check_name(&given.name), ROOT.field("name"), problems);
    let roles = roles(given.roles, &ROOT, problems);
    let subnet = subnet(&given.subnet, ROOT.field("subnet"), problems)?;
    let block = (given.block > 0).then(|| u8::try_from(given.block).unwrap_or(u8::MAX));
    let cni = Some(given.cni_config).filter(|config| !config.is_empty());
    if let Some(config) = &cni {
        valid(names::check_name(&network::cni_feature(config)), ROOT.field("cni_config"), problems)?;
        let unwanted =
            [(subnet.is_some(), "subnet"), (block.is_some(), "block"), (given.internal, "internal")];
        if let Some((_, field)) = unwanted.into_iter().find(|(given, _)| *given) {
            return problems
                .invalid(ROOT.field(field), "is only for the overlay: a CNI network's plugins decide this");
        }
    }
    name?;
    Some(Definition { name: given.name, roles: roles?, subnet, block, internal: given.internal, cni })
}

fn call(
    call: Option<pb::AdminCall>,
    order: impl FnOnce(&mut Problems) -> Option<NetworkOrder<String>>,
) -> Result<Call, Malformed> {
    parse(|problems| {
        let (call, order) = (admin_id(call, problems), order(problems));
        Some(Call::ChangeNetwork { call: call?, order: order? })
    })
}

fn reference(name: String, problems: &mut Problems) -> Option<String> {
    match name.is_empty() || name.len() > 320 || name.contains(char::is_control) {
        true => problems.invalid(ROOT.field("name"), "must be NAME or TEAM/NAME"),
        false => Some(name),
    }
}

fn ports(text: &str, at: &Path<'_>, problems: &mut Problems) -> Option<Vec<PortRange>> {
    match valid(PortRange::parse_list(text), at.field("ports"), problems)? {
        ports if ports.len() > RULES_MAX => {
            problems.invalid(at.field("ports"), format_args!("at most {RULES_MAX}"))
        }
        ports => Some(ports),
    }
}

/// An operator creates a network.
pub fn create_network(mut request: pb::CreateNetworkRequest) -> Result<Call, Malformed> {
    call(request.call.take(), |problems| {
        Some(NetworkOrder::Create {
            definition: definition(request, problems)?,
            settings: Settings::default(),
            by_team: true,
        })
    })
}

/// An operator replaces the keys of the overlay.
pub fn rotate_network_keys(request: pb::RotateNetworkKeysRequest) -> Result<Call, Malformed> {
    call(request.call, |_| Some(NetworkOrder::RotateKeys))
}

/// An operator removes a network.
pub fn remove_network(request: pb::RemoveNetworkRequest) -> Result<Call, Malformed> {
    call(request.call, |problems| reference(request.name, problems).map(NetworkOrder::Remove))
}

/// An operator adds rules.
pub fn allow_network(request: pb::AllowNetworkRequest) -> Result<Call, Malformed> {
    call(request.call, |problems| {
        let from = valid(Peer::parse(&request.from), ROOT.field("from"), problems);
        let ports = ports(&request.ports, &ROOT, problems);
        Some(NetworkOrder::Allow { network: reference(request.name, problems)?, from: from?, ports: ports? })
    })
}

/// An operator removes rules.
pub fn deny_network(request: pb::DenyNetworkRequest) -> Result<Call, Malformed> {
    call(request.call, |problems| {
        let from = valid(Peer::parse(&request.from), ROOT.field("from"), problems);
        let ports = ports(&request.ports, &ROOT, problems);
        Some(NetworkOrder::Deny { network: reference(request.name, problems)?, from: from?, ports: ports? })
    })
}

/// Checks a spec's named network against its other settings. A spec on the host's network is moved to the bridge.
pub(super) fn membership(spec: &mut TaskSpec, at: &Path<'_>, problems: &mut Problems) -> Option<()> {
    match spec.membership {
        None if spec.options.network.as_ref().is_some_and(|it| it.need_overlay()) => problems
            .invalid(at.field("membership"), "segments, `internal` and loopback ports need a named network"),
        None => Some(()),
        Some(_) if spec.executor.is_some() => problems.invalid(
            at.field("membership"),
            "a task with an executor runs in that executor's network: name the network there",
        ),
        Some(_) if spec.container.network == Network::None => problems
            .invalid(at.field("membership"), "a named network cannot be combined with the network `none`"),
        Some(_) => {
            spec.container.network = Network::Bridge;
            Some(())
        }
    }
}

fn rules(
    given: &common::InboundRule,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<(Peer, Vec<PortRange>)> {
    let from = if given.from_network_id == 0 { Peer::Nodes } else { Peer::Network(given.from_network_id) };
    Some((from, ports(&given.ports, at, problems)?))
}

fn rule(given: common::InboundRule, at: &Path<'_>, problems: &mut Problems) -> Option<Rule> {
    rules(&given, at, problems).map(|(from, ports)| Rule { from, ports: ports.first().copied() })
}

pub(super) fn logged(order: Option<Order>, problems: &mut Problems) -> Option<NetworkOrder> {
    let at = ROOT.field("order");
    Some(match there(order, at, problems)? {
        Order::Create(log::NewNetwork {
            name,
            roles,
            subnet: own,
            block,
            internal,
            cni_config,
            pool,
            per_team,
            port,
            by_team,
        }) => {
            let given = pb::CreateNetworkRequest {
                call: None,
                name,
                roles,
                subnet: own,
                block,
                internal,
                cni_config,
            };
            let pool = subnet(&pool, at.field("pool"), problems)?;
            let settings =
                Settings { pool, per_team, port: valid(port.try_into(), at.field("port"), problems)? };
            NetworkOrder::Create { definition: definition(given, problems)?, settings, by_team }
        }
        Order::Remove(network) => NetworkOrder::Remove(network),
        Order::RotateKeys(_) => NetworkOrder::RotateKeys,
        Order::Allow(given) => {
            let (from, ports) = rules(&there(given.rules, at, problems)?, &at, problems)?;
            NetworkOrder::Allow { network: given.network, from, ports }
        }
        Order::Deny(given) => {
            let (from, ports) = rules(&there(given.rules, at, problems)?, &at, problems)?;
            NetworkOrder::Deny { network: given.network, from, ports }
        }
    })
}

pub(super) fn stored(
    given: log::NamedNetwork,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<NamedNetwork> {
    let driver = if given.cni_config.is_empty() {
        let subnet = valid(network::parse_subnet(&given.subnet), at.field("subnet"), problems)?;
        let block = network::block_prefix(subnet.prefix_len(), Some(given.block.try_into().unwrap_or(0)));
        let lease =
            |it: log::BlockLease| (it.first.into(), Lease { agent: AgentId(it.agent), last: it.last.into() });
        Driver::Overlay(Overlay {
            subnet,
            block: valid(block, at.field("block"), problems)?,
            internal: given.internal,
            port: valid(given.port.try_into(), at.field("port"), problems)?,
            allow: each(given.allow, at, "allow", problems, rule)?,
            leases: given.leases.into_iter().map(lease).collect(),
        })
    } else {
        Driver::Cni(given.cni_config)
    };
    Some(NamedNetwork { id: given.id, name: given.name, roles: roles(given.roles, at, problems)?, driver })
}

pub(super) fn network_record(given: agent::NetworkRecord, problems: &mut Problems) -> Option<NetworkRecord> {
    let at = ROOT.field("network");
    Some(NetworkRecord {
        name: given.name,
        subnet: valid(given.subnet.parse(), at.field("subnet"), problems)?,
        internal: given.internal,
        port: valid(given.port.try_into(), at.field("port"), problems)?,
        allow: each(given.allow, &at, "allow", problems, rule)?,
    })
}

pub(super) fn tunnel_record(
    id: u64,
    given: agent::TunnelRecord,
    problems: &mut Problems,
) -> Option<TunnelRecord> {
    let blocks = each(given.blocks, &ROOT, "blocks", problems, |text, at, problems| {
        valid(text.parse(), *at, problems)
    })?;
    Some(TunnelRecord {
        agent: AgentId(!id),
        address: given.address.into(),
        inner: given.inner.into(),
        mtu: given.mtu,
        blocks,
        keys: super::encryption::keys(given.keys, &ROOT, problems)?,
        is_silent: given.silent,
        needs_mesh: given.needs_mesh,
    })
}
