//! Which addresses a registry can make this machine connect to.
//!
//! A registry chooses where redirects and requests for tokens go. Without a rule it could reach what only this machine
//! can: services on its loopback, and the cloud's metadata service with the machine's credentials.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{PoisonError, RwLock};

use ipnet::IpNet;

/// What a registry may lead to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Other machines.
    Others,
    /// Also this machine's loopback, where the registry itself is.
    Loopback,
}

/// Metadata services that have no link-local address: of Alibaba Cloud, Azure, Oracle Cloud and AWS.
const METADATA: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// The cluster's setting. It applies to all connections of this process, whichever store or download makes them.
static CONFIGURED: RwLock<Vec<IpNet>> = RwLock::new(Vec::new());

/// Keeps image pulls and downloads from these networks, besides the built-in ones.
pub fn set_metadata_addresses(networks: Vec<IpNet>) {
    *CONFIGURED.write().unwrap_or_else(PoisonError::into_inner) = networks;
}

pub(crate) fn metadata_addresses() -> Vec<IpNet> {
    CONFIGURED.read().unwrap_or_else(PoisonError::into_inner).clone()
}

impl Reach {
    /// Why an address is out of reach, if it is.
    pub(crate) fn forbids(self, address: IpAddr) -> Option<&'static str> {
        let address = plain(address);
        let link_local = match address {
            IpAddr::V4(v4) => v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        if link_local {
            Some("a link-local address")
        } else if METADATA.contains(&address) || metadata_addresses().iter().any(|it| it.contains(&address)) {
            Some("the address of a cloud's metadata service")
        } else if address.is_unspecified() || address.is_multicast() || is_broadcast(address) {
            Some("not a unicast address")
        } else if address.is_loopback() && self == Self::Others {
            Some("a loopback address, and the registry is on another host")
        } else {
            None
        }
    }
}

fn is_broadcast(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(v4) if v4.is_broadcast() || v4.octets()[0] == 0)
}

/// The IPv4 address within an IPv6 address that routers or the kernel translate.
fn plain(address: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = address.to_canonical() else { return address.to_canonical() };
    let v4 = |high: u16, low: u16| {
        let ([a, b], [c, d]) = (high.to_be_bytes(), low.to_be_bytes());
        IpAddr::V4(Ipv4Addr::new(a, b, c, d))
    };
    match v6.segments() {
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => v4(high, low),
        [0, 0, 0, 0, 0, 0, high, low] if high != 0 => v4(high, low),
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(address: &str) -> (bool, bool) {
        let address = address.parse().expect("an address");
        (Reach::Others.forbids(address).is_none(), Reach::Loopback.forbids(address).is_none())
    }

    #[test]
    fn loopback_is_for_registries_on_loopback() {
        for address in ["127.0.0.1", "127.3.2.1", "::1", "::ffff:127.0.0.1", "64:ff9b::7f00:1"] {
            assert_eq!(allowed(address), (false, true), "{address}");
        }
    }

    #[test]
    fn other_machines_can_be_reached_in_every_network() {
        for address in
            ["10.0.0.1", "192.168.1.1", "172.16.0.1", "100.64.0.1", "198.51.100.7", "2001:db8::1", "fd00::1"]
        {
            assert_eq!(allowed(address), (true, true), "{address}");
        }
    }

    #[test]
    fn nobody_leads_to_link_local_addresses() {
        for address in [
            "169.254.0.1",
            "169.254.255.255",
            "fe80::1",
            "febf::1",
            "::ffff:169.254.1.2",
            "::169.254.1.2",
            "64:ff9b::a9fe:102",
            "2002:a9fe:102::1",
            "0.0.0.0",
            "0.1.2.3",
            "::",
            "255.255.255.255",
            "224.0.0.1",
        ] {
            assert_eq!(allowed(address), (false, false), "{address}");
        }
        assert!(METADATA.iter().all(|address| Reach::Loopback.forbids(*address).is_some()));
    }
}
