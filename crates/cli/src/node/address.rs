//! Where others reach this machine.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use crate::fail::{Code, Failure};

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Own {
    interface: String,
    address: IpAddr,
    /// A bridge without a default route: containers or virtual machines of this host are behind it.
    inward: bool,
}

/// The only address at which others reach this machine.
pub(crate) fn own() -> Result<IpAddr, Failure> {
    let interfaces = getifaddrs().map_err(|errno| {
        Failure::new(Code::Failed, format!("cannot list this machine's addresses: {errno}"))
    })?;
    let outward = default_routes();
    let up = interfaces.filter(|one| one.flags.contains(InterfaceFlags::IFF_UP));
    let own = up.filter_map(|one| {
        let storage = one.address?;
        let v4 = storage.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        let address = v4.or_else(|| storage.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))?;
        let is_bridge = Path::new("/sys/class/net").join(&one.interface_name).join("bridge").exists();
        let inward = is_bridge && !outward.contains(&one.interface_name);
        Some(Own { interface: one.interface_name, address, inward })
    });
    choose(own.collect())
}

fn choose(own: Vec<Own>) -> Result<IpAddr, Failure> {
    let mut reachable: Vec<Own> =
        own.into_iter().filter(|own| !own.inward && is_for_others(own.address)).collect();
    // A machine has any number of IPv6 addresses besides, and some of them change.
    if reachable.iter().any(|own| own.address.is_ipv4()) {
        reachable.retain(|own| own.address.is_ipv4());
    }
    let found = match reachable.as_slice() {
        [one] => return Ok(one.address),
        [] => "this machine has no address that others could reach".to_owned(),
        several => {
            let list: Vec<String> =
                several.iter().map(|own| format!("{} ({})", own.address, own.interface)).collect();
            format!("this machine has several addresses: {}", list.join(", "))
        }
    };
    Err(Failure::new(Code::Usage, found).next(
        "specify the address at which other machines reach it: --advertise \
     HOST:PORT",
    ))
}

fn is_for_others(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local() && !v4.is_unspecified(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local() && !v6.is_unspecified(),
    }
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

    fn chosen(list: &[(&str, &str)]) -> Result<String, String> {
        let own = |(interface, address): &(&str, &str)| Own {
            interface: (*interface).into(),
            address: address.parse().expect("an address"),
            inward: interface.starts_with("docker"),
        };
        choose(list.iter().map(own).collect()).map(|ip| ip.to_string()).map_err(|failure| failure.to_string())
    }

    #[test]
    fn the_only_address_for_others_is_taken() {
        let own = [
            ("lo", "127.0.0.1"),
            ("lo", "::1"),
            ("eth0", "10.0.0.1"),
            ("eth0", "fe80::1"),
            ("eth0", "2001:db8::1"),
            ("docker0", "172.17.0.1"),
            ("eth1", "169.254.3.4"),
        ];
        assert_eq!(chosen(&own), Ok("10.0.0.1".into()));
        assert_eq!(chosen(&[("eth0", "fe80::1"), ("eth0", "2001:db8::1")]), Ok("2001:db8::1".into()));
    }

    #[test]
    fn of_several_addresses_a_person_chooses() {
        let failure = chosen(&[("eth0", "10.0.0.1"), ("eth1", "192.168.0.1")]).expect_err("two");
        for part in ["10.0.0.1 (eth0)", "192.168.0.1 (eth1)", "--advertise"] {
            assert!(failure.contains(part), "{part} in {failure}");
        }
        assert!(chosen(&[("lo", "127.0.0.1")]).expect_err("none").contains("no address"));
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
