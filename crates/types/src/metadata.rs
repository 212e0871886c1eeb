//! Which tasks may connect to a cloud's metadata service, which hands out the node's credentials.

use core::fmt;
use std::collections::BTreeSet;

pub use ipnet::IpNet;

use crate::Role;
use crate::settings::{DEFAULT, format_networks, parse_networks};

/// Link-local addresses; those of Alibaba Cloud, Azure and Oracle Cloud; the IPv6 addresses of AWS, Google Cloud, Oracle Cloud,
/// Scaleway, Linode and OpenStack.
const ADDRESSES: &str = "169.254.0.0/16, 100.100.100.200, 168.63.129.16, 192.0.0.192, fd00:ec2::254, fd20:ce::254, \
    fd00:c1::a9fe:a9fe, fd00:42::42, fd00:a9fe:a9fe::1, fe80::a9fe:a9fe";
/// Each connection of a task is compared with all of them.
const ADDRESSES_MAX: usize = 64;
const PREFIX_MIN: u8 = 8;
/// DNS and NTP, which some clouds serve at the same address.
pub const OPEN_PORTS: [u16; 2] = [53, 123];

/// The setting `metadata-roles`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Roles {
    /// As before 0.6: no filter, except that bridge and named networks drop packets to link-local addresses.
    HostNetwork,
    All,
    /// These, their sub-roles, and their tasks on public agents.
    Listed(BTreeSet<Role>),
}

impl Roles {
    pub const NONE: Self = Self::Listed(BTreeSet::new());

    /// Parses the setting.
    ///
    /// # Errors
    /// What the text must be.
    pub fn parse(text: &str) -> Result<Self, String> {
        let keyword = |word: &str| match word {
            "none" | DEFAULT => Some(Self::NONE),
            "all" => Some(Self::All),
            "host-network" => Some(Self::HostNetwork),
            _ => None,
        };
        let role = |word: &str| {
            Role::new(word).ok().filter(|_| keyword(word).is_none()).ok_or_else(|| {
                format!(
                    "must be none, all, host-network, or roles such as eng,data/etl: `{word}` is not a role"
                )
            })
        };
        let listed = || text.split(',').map(str::trim).map(role).collect::<Result<_, _>>().map(Self::Listed);
        keyword(text).map_or_else(listed, Ok)
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HostNetwork => f.write_str("host-network"),
            Self::All => f.write_str("all"),
            Self::Listed(roles) if roles.is_empty() => f.write_str("none"),
            Self::Listed(roles) => f.write_str(&Vec::from_iter(roles.iter().map(Role::as_str)).join(",")),
        }
    }
}

/// Parses the setting `metadata-addresses`, in which `default` stands for the built-in list.
///
/// # Errors
/// The first invalid item.
pub fn parse_addresses(text: &str) -> Result<Vec<IpNet>, String> {
    let mut networks = Vec::new();
    for word in text.split(',').map(str::trim) {
        if word.is_empty() {
            return Err("has an empty item: write `none` for no address".into());
        }
        for (address, bits) in parse_networks(if word == DEFAULT { ADDRESSES } else { word })? {
            if bits < PREFIX_MIN {
                return Err(format!("`{word}` would cut tasks off: use a prefix of /{PREFIX_MIN} or longer"));
            }
            if address != address.to_canonical() {
                return Err(format!("`{word}` must be written as an IPv4 address"));
            }
            networks.extend(IpNet::new(address, bits));
        }
    }
    if networks.len() > ADDRESSES_MAX {
        Err(format!("has more than {ADDRESSES_MAX} items"))
    } else {
        Ok(networks)
    }
}

/// The inverse of [`parse_addresses`].
pub fn format_addresses(networks: &[IpNet]) -> String {
    format_networks(&Vec::from_iter(networks.iter().map(|it| (it.addr(), it.prefix_len()))))
}

/// Both settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    pub roles: Roles,
    pub addresses: Vec<IpNet>,
}

impl Policy {
    /// The policy of the values that are set. An unreadable value grants nothing.
    pub fn new(roles: Option<&str>, addresses: Option<&str>) -> Self {
        let addresses = addresses.into_iter().chain([DEFAULT]).find_map(|it| parse_addresses(it).ok());
        Self {
            roles: roles.map_or(Roles::HostNetwork, |it| Roles::parse(it).unwrap_or(Roles::NONE)),
            addresses: addresses.unwrap_or_default(),
        }
    }

    /// The addresses that are closed to all tasks that are not [exempt](Self::exempts).
    pub fn denied(&self) -> &[IpNet] {
        if matches!(self.roles, Roles::Listed(_)) { &self.addresses } else { &[] }
    }

    /// The addresses that some role may reach from any network.
    pub fn granted(&self) -> &[IpNet] {
        if [Roles::HostNetwork, Roles::NONE].contains(&self.roles) { &[] } else { &self.addresses }
    }

    /// Whether the list covers a role. `slave_public` does not cover the teams that run under it.
    pub fn exempts(&self, role: &Role) -> bool {
        let Roles::Listed(roles) = &self.roles else { return false };
        roles.iter().any(|listed| match role.tenant() {
            Some(tenant) if listed.tenant().is_none() => tenant.is_within(listed),
            _ => role.is_within(listed),
        })
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self::new(None, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_covers_only_its_own_team() {
        let policy = Policy::new(Some("eng/etl, slave_public, slave_public/web"), None);
        let exempts = |role: &str| policy.exempts(&Role::new(role).unwrap());
        for role in ["eng/etl", "eng/etl/a", "slave_public/eng/etl", "slave_public", "slave_public/web/a"] {
            assert!(exempts(role), "{role}");
        }
        for role in ["*", "eng", "eng/etl2", "web", "ops/eng/etl", "slave_public/ops", "slave_public/proffer"]
        {
            assert!(!exempts(role), "{role}");
        }
    }

    #[test]
    fn invalid_values_are_refused_and_grant_nothing() {
        for roles in ["", "eng,", "eng,all", "a b"] {
            assert!(Roles::parse(roles).is_err(), "{roles}");
        }
        for addresses in ["", ",", "metadata", "0.0.0.0/0", "192.0.2.1:80", "::ffff:192.0.2.1"] {
            assert!(parse_addresses(addresses).is_err(), "{addresses}");
        }
        assert_eq!(Policy::new(Some("a b"), Some("x")).denied().len(), 10);
        assert_eq!(parse_addresses("default,192.0.2.1").unwrap().len(), 11);
    }
}
