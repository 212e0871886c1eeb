//! Chooses the range for named networks. It hides whatever else the site has in it from the nodes.

use std::net::Ipv4Addr;

use proffer_types::network::{Ipv4Net, overlap};

const POOLS: [&str; 3] = ["10.64.0.0/10", "10.128.0.0/10", "172.24.0.0/13"];

/// The first pool of whose use this machine shows no sign.
pub(crate) fn unused() -> Option<Ipv4Net> {
    let read = |paths: &[&str]| Vec::from_iter(paths.iter().flat_map(std::fs::read_to_string)).join("\n");
    choose(
        &read(&["/proc/net/route"]),
        &read(&["/proc/net/tcp", "/proc/net/udp"]),
        &read(&["/etc/hosts", "/etc/resolv.conf", "/run/systemd/resolve/resolv.conf", "/proc/self/mounts"]),
    )
}

/// A cloud machine reaches other subnets by its default route, so the hosts that it knows count besides its routes.
fn choose(routes: &str, sockets: &str, settings: &str) -> Option<Ipv4Net> {
    let column = |line: &str, n: usize| {
        let hex = line.split_whitespace().nth(n)?.split(':').next()?;
        Some(Ipv4Addr::from(u32::from_str_radix(hex, 16).ok()?.to_ne_bytes()))
    };
    let routed =
        routes.lines().filter_map(|line| Ipv4Net::with_netmask(column(line, 1)?, column(line, 7)?).ok());
    let routed = Vec::from_iter(routed.filter(|route| route.prefix_len() >= 8));
    let ends =
        routes.lines().chain(sockets.lines()).flat_map(|line| [1, 2].map(|n| column(line, n))).flatten();
    let named = settings.split(|c: char| !c.is_ascii_digit() && c != '.').flat_map(str::parse::<Ipv4Addr>);
    let hosts = Vec::from_iter(ends.chain(named));
    POOLS
        .into_iter()
        .flat_map(str::parse::<Ipv4Net>)
        .filter(|pool| !routed.iter().any(|route| overlap(*route, *pool)))
        .min_by_key(|pool| hosts.iter().any(|host| pool.contains(host)))
}

#[test]
fn the_pool_avoids_routes_and_known_hosts() {
    let pool = |(to, mask), sockets, settings| {
        choose(&format!("eth0 {to} 00000000 0001 0 0 0 {mask}"), sockets, settings).unwrap().to_string()
    };
    let (default, ssh) = (("00000000", "00000000"), "0: 0500000A:0016 0901410A:C000 01");
    assert_eq!(pool(default, "", ""), POOLS[0]);
    assert_eq!(pool(("0001410A", "00FFFFFF"), "", ""), POOLS[1]);
    assert_eq!(pool(("0000000A", "000000FF"), "", ""), POOLS[2]);
    assert_eq!(pool(default, ssh, ""), POOLS[1]);
    assert_eq!(pool(default, ssh, "nameserver 10.130.0.2"), POOLS[2]);
}
