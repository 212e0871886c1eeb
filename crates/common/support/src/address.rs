//! This machine's addresses.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Own {
    pub interface: String,
    pub address: IpAddr,
    /// Only containers or virtual machines of this host are behind it.
    pub inward: bool,
    pub has_default_route: bool,
}

impl Own {
    /// Whether other machines may be able to connect to it.
    pub fn is_for_others(&self) -> bool {
        let is_link_local = match self.address {
            IpAddr::V4(v4) => v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        !(self.inward || is_link_local || self.address.is_loopback() || self.address.is_unspecified())
    }
}

/// The addresses of the interfaces that are up.
pub fn all() -> Vec<Own> {
    let outward = default_routes();
    let up = getifaddrs().into_iter().flatten().filter(|one| one.flags.contains(InterfaceFlags::IFF_UP));
    let own = up.filter_map(|one| {
        let (storage, interface) = (one.address?, one.interface_name);
        let v4 = storage.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        let address = v4.or_else(|| storage.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))?;
        let is_bridge = Path::new("/sys/class/net").join(&interface).join("bridge").exists();
        let has_default_route = outward.contains(&interface);
        let inward = (is_bridge || interface.starts_with("proffer")) && !has_default_route;
        Some(Own { interface, address, inward, has_default_route })
    });
    own.collect()
}

/// The address that other machines most likely use: IPv4 if possible, on the interface with the default route.
pub fn primary() -> Option<IpAddr> {
    let usable = all().into_iter().filter(Own::is_for_others);
    usable.min_by_key(|own| (own.address.is_ipv6(), !own.has_default_route)).map(|own| own.address)
}

/// Whether `HOST:PORT` has a name that other machines may resolve differently. Debian's installer and cloud-init map a
/// machine's own name to 127.0.1.1.
pub fn is_machine_name(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).to_ascii_lowercase();
    let is_localhost = host.split('.').any(|label| label.trim_start_matches("ip6-") == "localhost");
    !is_localhost && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
}

/// The interfaces that lead everywhere.
fn default_routes() -> Vec<String> {
    let read = |name: &str| fs::read_to_string(format!("/proc/self/net/{name}")).unwrap_or_default();
    routes_v4(&read("route")).chain(routes_v6(&read("ipv6_route"))).map(str::to_owned).collect()
}

/// Lines are: interface, destination, gateway, flags, three numbers, mask.
fn routes_v4(table: &str) -> impl Iterator<Item = &str> {
    table.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        (fields.get(1) == Some(&"00000000") && fields.get(7) == Some(&"00000000")).then(|| fields[0])
    })
}

/// Lines are: destination, its length, and more; the interface is the last.
fn routes_v6(table: &str) -> impl Iterator<Item = &str> {
    table.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        (fields.get(1) == Some(&"00")).then(|| fields.last().copied()).flatten()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_and_localhost_are_not_machine_names() {
        assert!(is_machine_name("m1.example:5050") && is_machine_name("m1:1"));
        assert!(!["127.0.1.1:1", "[::1]:1", "LocalHost:1", "a.localhost:1"].into_iter().any(is_machine_name));
    }

    #[test]
    fn default_routes_are_read_as_the_kernel_writes_them() {
        let v4 = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                  eth0\t00000000\t010000C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                  br0\t000000C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
        assert_eq!(routes_v4(v4).collect::<Vec<_>>(), ["eth0"]);
        let zero = "0".repeat(32);
        let v6 = format!(
            "{zero} 00 {zero} 00 fe800000000000000000000000000001 00000400 1 0 00000003 eth1\n\
                          fe80{} 40 {zero} 00 {zero} 00000100 1 0 00000001 br0\n",
            &zero[4..]
        );
        assert_eq!(routes_v6(&v6).collect::<Vec<_>>(), ["eth1"]);
    }
}
