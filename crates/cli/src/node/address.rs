//! Where others reach this machine.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use proffer_support::address::{self, Own};

use crate::fail::{Code, Failure};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The only address at which others reach this machine.
pub(crate) fn own() -> Result<IpAddr, Failure> {
    choose(address::all())
}

/// The addresses of `HOST:PORT`; none if the lookup fails.
pub(crate) async fn resolve(address: &str) -> Vec<IpAddr> {
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(address)).await;
    found.into_iter().flatten().flatten().map(|it| it.ip()).collect()
}

/// An address of the family on which a master must listen to be reached at `advertise`. IPv6 includes IPv4.
pub(crate) async fn family(advertise: &str) -> IpAddr {
    if let Ok(literal) = advertise.parse::<SocketAddr>() {
        return literal.ip();
    }
    let named = resolve(advertise).await;
    let named = address::all().into_iter().filter(|own| own.is_for_others() && named.contains(&own.address));
    let named = named.map(|own| own.address).min_by_key(IpAddr::is_ipv6);
    named.or_else(address::primary).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED))
}

fn choose(own: Vec<Own>) -> Result<IpAddr, Failure> {
    let mut reachable: Vec<Own> = own.into_iter().filter(Own::is_for_others).collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(list: &[(&str, &str)]) -> Result<String, String> {
        let own = |(interface, address): &(&str, &str)| Own {
            interface: (*interface).into(),
            address: address.parse().expect("an address"),
            inward: interface.starts_with("docker"),
            has_default_route: false,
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
}
