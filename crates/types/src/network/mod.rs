//! Named networks: their definitions, their policy, and the operators' orders that change them.

pub mod encryption;
mod membership;
mod rule;

use core::net::Ipv4Addr;
use std::collections::BTreeMap;

pub use ipnet::Ipv4Net;
pub(crate) use membership::words;
pub use membership::{ADDRESS_VARIABLE, ALIASES_MAX, CNI_VARIABLE, ID_VARIABLE, Membership, parse_aliases};
pub use rule::{Peer, PortRange, Rule};

use crate::canonical::{Canonical, Sink};
pub use crate::legacy::labels::PUBLISH_LABEL;
use crate::{AgentId, AgentInfo, Role, discovery};

/// The most networks of a cluster.
pub const NETWORKS_MAX: usize = 1_024;
/// The most roles of a network.
pub const ROLES_MAX: usize = 16;
/// The most rules of a network.
pub const RULES_MAX: usize = 64;
/// The prefix length of a subnet that is taken from the pool.
pub const POOL_PREFIX: u8 = 18;
/// The default prefix length of a block.
pub const BLOCK_PREFIX: u8 = 26;
/// A subnet has at most 2 to the power of this many blocks.
const BLOCK_BITS_MAX: u8 = 12;
/// The default UDP port of the tunnel.
pub const TUNNEL_PORT: u16 = 4_789;
/// The addresses that agents have inside the tunnel. They are in a reserved range, so they hide no real network.
pub const TUNNEL_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 128, 0, 0), 9);
/// The MTU of an agent that reports none.
pub const UNDERLAY_MTU: u32 = 1_500;
/// Names that mean something else where a network is named.
const RESERVED: [&str; 4] = ["host", "bridge", "none", "mesos-bridge"];

/// A network's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedNetwork {
    /// Minted by the log.
    pub id: u64,
    pub name: String,
    /// The roles, with their sub-roles, whose tasks may join. `*` stands for all. The first one's team owns it.
    pub roles: Vec<Role>,
    pub driver: Driver,
}

/// What connects the tasks of a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Driver {
    Overlay(Overlay),
    /// The plugins of the agents' CNI configuration with this name.
    Cni(String),
}

/// A network on the built-in overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlay {
    pub subnet: Ipv4Net,
    /// The prefix length of the blocks that agents lease.
    pub block: u8,
    /// Its tasks reach nothing outside named networks.
    pub internal: bool,
    /// The UDP port of the tunnel, which is the same for all networks.
    pub port: u16,
    pub allow: Vec<Rule>,
    /// By the first address of the block.
    pub leases: BTreeMap<Ipv4Addr, Lease>,
}

/// A block whose addresses are routed to an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub agent: AgentId,
    /// The address that was assigned last. The search continues after it, so that an address is reused as late as possible.
    pub last: Ipv4Addr,
}

impl NamedNetwork {
    /// Its settings, unless it is a CNI network.
    pub fn overlay(&self) -> Option<&Overlay> {
        if let Driver::Overlay(overlay) = &self.driver { Some(overlay) } else { None }
    }

    /// The team that owns it.
    pub fn team(&self) -> &str {
        self.roles.first().map_or("", Role::team)
    }

    /// `TEAM/NAME`, which no other network has.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.team(), self.name)
    }

    /// Whether `reference` is its name or its full name.
    pub fn is_called(&self, reference: &str) -> bool {
        match reference.split_once('/') {
            Some((team, name)) => team == self.team() && name == self.name,
            None => reference == self.name,
        }
    }

    /// Whether tasks of a role may join.
    pub fn admits(&self, role: &Role) -> bool {
        admits(&self.roles, role)
    }

    /// Why an agent cannot run its tasks, with the remedy.
    pub fn obstacle(&self, agent: &AgentInfo) -> Option<String> {
        if !agent.features.contains(crate::features::NAMED_NETWORKS) {
            return Some(
                "the agent does not support named networks: it needs version 0.4, isolation `linux` and its DNS server".into(),
            );
        }
        let overlay = match &self.driver {
            Driver::Overlay(overlay) => overlay,
            Driver::Cni(config) if agent.features.contains(&cni_feature(config)) => return None,
            Driver::Cni(config) => {
                return Some(format!(
                    "the agent has no CNI configuration `{config}`: add it to its --cni-config-dir and restart it"
                ));
            }
        };
        let underlay = &agent.conditions.underlay;
        if let Some(failure) = &underlay.failure {
            return Some(failure.clone());
        }
        if !agent.address.is_some_and(|address| address.is_ipv4()) {
            return Some("the overlay needs an IPv4 address: set the agent's --advertise".into());
        }
        let own = underlay.overlaps.iter().find(|own| overlap(**own, overlay.subnet))?;
        Some(format!(
            "the node's route or bridge subnet {own} overlaps {}: remove the route, change the agent's --bridge-subnet, \
             or create the network with another subnet",
            overlay.subnet
        ))
    }
}

/// Whether one of `roles` covers `role`, or the tenant that it stands for on public agents.
pub fn admits(roles: &[Role], role: &Role) -> bool {
    let tenant = role.tenant();
    let role = tenant.as_ref().unwrap_or(role);
    roles.iter().any(|listed| *listed == Role::star() || role.is_within(listed))
}

/// The feature by which an agent reports a CNI configuration.
pub fn cni_feature(config: &str) -> String {
    format!("cni.{config}")
}

/// The MTU of the link over which an agent reaches the others.
pub fn underlay_mtu(agent: &AgentInfo) -> u32 {
    // The smallest one applies to all agents, so it must stay usable.
    agent.conditions.underlay.mtu.map_or(UNDERLAY_MTU, |mtu| mtu.clamp(1_000, 65_000))
}

impl Overlay {
    /// The block that starts at an address.
    pub fn block_at(&self, first: Ipv4Addr) -> Ipv4Net {
        Ipv4Net::new(first, self.block).map_or_else(|_| first.into(), |block| block.trunc())
    }

    /// All its blocks, in order.
    pub fn blocks(&self) -> impl Iterator<Item = Ipv4Net> + use<> {
        self.subnet.subnets(self.block).into_iter().flatten()
    }
}

/// Whether two subnets have an address in common.
pub fn overlap(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.contains(&other.network()) || other.contains(&one.network())
}

/// Checks the name of a network.
///
/// # Errors
/// What it must be.
pub fn check_name(name: &str) -> Result<(), String> {
    if RESERVED.contains(&name) {
        return Err(format!("`{name}` is a built-in network mode: choose another name"));
    }
    match discovery::is_label(name) && !name.contains('_') {
        true => Ok(()),
        false => {
            Err("must be a DNS label: 1 to 63 characters from a-z, 0-9 and `-`, with no `-` at either end"
                .into())
        }
    }
}

/// Parses the subnet of a network or of the pool.
///
/// # Errors
/// What it must be.
pub fn parse_subnet(text: &str) -> Result<Ipv4Net, String> {
    let subnet: Ipv4Net =
        text.trim().parse().map_err(|_| "must be an IPv4 subnet, such as 10.64.0.0/16".to_owned())?;
    if !(8..=28).contains(&subnet.prefix_len()) {
        return Err("must have a prefix length from 8 to 28".into());
    }
    if subnet != subnet.trunc() {
        return Err(format!("must start at the first address of its range, as in {}", subnet.trunc()));
    }
    let special = [([0, 0, 0, 0], 8), ([127, 0, 0, 0], 8), ([169, 254, 0, 0], 16), ([224, 0, 0, 0], 3)];
    let mut special = special.into_iter().map(|(first, prefix)| Ipv4Net::new_assert(first.into(), prefix));
    match special.find(|special| overlap(*special, subnet)) {
        Some(special) => Err(format!("overlaps the reserved range {special}")),
        None => Ok(subnet),
    }
}

/// The prefix length of the blocks in a subnet with the prefix length `subnet`: `wanted`, or else the nearest to the default.
///
/// # Errors
/// The range that it must be in.
pub fn block_prefix(subnet: u8, wanted: Option<u8>) -> Result<u8, String> {
    let (least, most) = (subnet.min(30), subnet.saturating_add(BLOCK_BITS_MAX).min(30));
    match wanted {
        None => Ok(BLOCK_PREFIX.clamp(least, most)),
        Some(block) if (least..=most).contains(&block) => Ok(block),
        Some(_) => Err(format!("must be from {least} to {most} in a /{subnet}")),
    }
}

/// What an operator asks of a new network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definition {
    pub name: String,
    pub roles: Vec<Role>,
    /// `None` for one from the pool.
    pub subnet: Option<Ipv4Net>,
    pub block: Option<u8>,
    pub internal: bool,
    /// The name of a CNI configuration; `None` for the overlay.
    pub cni: Option<String>,
}

/// The leader's settings. A command carries them, so that all masters apply it alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    pub pool: Option<Ipv4Net>,
    /// The most networks that a team can have by its own orders.
    pub per_team: u32,
    pub port: u16,
}

impl Default for Settings {
    fn default() -> Self {
        Self { pool: None, per_team: 8, port: TUNNEL_PORT }
    }
}

/// An operator's change. `N` refers to a network: by name in a call, and by id in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkOrder<N = u64> {
    Create {
        definition: Definition,
        /// Set by the leader.
        settings: Settings,
        /// Set by the leader: the caller is bound to the pool and the cap.
        by_team: bool,
    },
    Remove(N),
    /// Adds rules, one for each of `ports`, or one for all traffic.
    Allow {
        network: N,
        from: Peer<N>,
        ports: Vec<PortRange>,
    },
    /// Removes the rules with these ports, or without ports all rules for `from`.
    Deny {
        network: N,
        from: Peer<N>,
        ports: Vec<PortRange>,
    },
    /// Replaces the keys of all agents.
    RotateKeys,
}

/// What agents know of a network on the overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkRecord {
    pub name: String,
    pub subnet: Ipv4Net,
    pub internal: bool,
    pub port: u16,
    pub allow: Vec<Rule>,
}

/// What agents know of an agent that takes part in the overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TunnelRecord {
    pub agent: AgentId,
    /// Its advertised address.
    pub address: Ipv4Addr,
    /// Its address in [`TUNNEL_RANGE`].
    pub inner: Ipv4Addr,
    /// Of its underlay.
    pub mtu: u32,
    /// Of all networks.
    pub blocks: Vec<Ipv4Net>,
    pub keys: encryption::PublicKeys,
    /// It has keys, and the masters have no contact with it. Probes to it then say nothing about the path.
    pub is_silent: bool,
    /// See [`Encryption::keeps_mesh_for`](encryption::Encryption::keeps_mesh_for).
    pub needs_mesh: bool,
}

impl Canonical for NamedNetwork {
    fn encode(&self, out: &mut dyn Sink) {
        (self.id, (&self.name, &self.roles)).encode(out);
        match &self.driver {
            Driver::Cni(config) => (false, config).encode(out),
            Driver::Overlay(Overlay { subnet, block, internal, port, allow, leases }) => {
                (true, (subnet.network().to_bits(), subnet.prefix_len())).encode(out);
                ((block, internal), (port, allow)).encode(out);
                (leases.len() as u64).encode(out);
                for (first, lease) in leases {
                    (first.to_bits(), (lease.agent, lease.last.to_bits())).encode(out);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_subnets_and_names_are_refused_with_the_cause() {
        assert_eq!(parse_subnet(" 10.64.0.0/16").map(|subnet| subnet.prefix_len()), Ok(16));
        for (text, cause) in [
            ("10.64.0.0", "IPv4 subnet"),
            ("fd00::/64", "IPv4 subnet"),
            ("10.64.0.1/16", "10.64.0.0/16"),
            ("10.0.0.0/30", "8 to 28"),
            ("127.5.0.0/16", "127.0.0.0/8"),
            ("240.64.0.0/16", "224.0.0.0/3"),
            ("169.0.0.0/8", "169.254.0.0/16"),
        ] {
            assert!(parse_subnet(text).unwrap_err().contains(cause), "{text}");
        }
        for name in ["", "Shop", "a_b", "a.b", "-a", "host", "mesos-bridge"] {
            assert!(check_name(name).is_err(), "{name}");
        }
        assert_eq!([8, 18, 28].map(|subnet| block_prefix(subnet, None)), [Ok(20), Ok(26), Ok(28)]);
        assert!(block_prefix(18, Some(17)).is_err() && block_prefix(24, Some(31)).is_err());
    }

    #[test]
    fn sub_roles_and_their_public_roles_are_admitted() {
        let role = |text: &str| Role::new(text).unwrap();
        let admitted = ["eng", "eng/web", "slave_public/eng/web", "engineering", "slave_public", "*"];
        assert_eq!(
            admitted.map(|it| admits(&[role("eng")], &role(it))),
            [true, true, true, false, false, false]
        );
        assert!(admitted.iter().all(|it| admits(&[Role::star()], &role(it))));
    }
}
