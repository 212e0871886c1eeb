//! The /etc/hosts of a container. Servers advertise the address of their host name, so that must be one which
//! others can reach.

use std::net::{IpAddr, Ipv4Addr};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// The start of every such file.
pub(super) const LOCALHOST: &str = "127.0.0.1 localhost\n::1 localhost ip6-localhost\n";
/// The address of a host name where there is no network.
pub(super) const NO_NETWORK: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// A host name as /etc/hosts lists it: a qualified one is followed by its short form.
pub(super) fn names(host: &str) -> String {
    match host.split_once('.') {
        Some((short, _)) if !short.is_empty() => format!("{host} {short}"),
        _ => host.to_owned(),
    }
}

/// The file for the node's network. It is `of_node`, except that the names `node` and `host` (the container's) have the
/// node's real address: the one in that file unless it is loopback, as Debian's 127.0.1.1 is, or else `detect()`.
pub(super) fn for_host_network(of_node: &str, node: &str, host: &str, detect: impl Fn() -> IpAddr) -> String {
    let entries: Vec<(IpAddr, Vec<&str>)> = of_node.lines().filter_map(entry).collect();
    let has = |names: &[&str], wanted: &str| names.iter().any(|name| name.eq_ignore_ascii_case(wanted));
    let listed = |wanted: &str| {
        entries
            .iter()
            .find(|(address, names)| !address.is_loopback() && has(names, wanted))
            .map(|entry| entry.0)
    };
    let real = listed(node).unwrap_or_else(detect);
    let is_local = |name: &&str| name.starts_with("localhost") || name.starts_with("ip6-");
    let mut text = LOCALHOST.to_owned();
    let mut moved: Vec<&str> = Vec::new();
    for line in of_node.lines() {
        match entry(line) {
            Some((address, names)) if address.is_loopback() && (has(&names, node) || has(&names, host)) => {
                // A line for the node alone moves with its aliases. On localhost's line, other names are meant as loopback.
                let is_shared = address == Ipv4Addr::LOCALHOST || names.iter().any(is_local);
                let is_own = |name: &str| {
                    [node, host].iter().any(|own| has(&[name, name.split('.').next().unwrap_or(name)], own))
                };
                let (kept, own): (Vec<&str>, Vec<&str>) =
                    names.into_iter().partition(|name| is_local(name) || (is_shared && !is_own(name)));
                if !kept.is_empty() {
                    text += &format!("{address} {}\n", kept.join(" "));
                }
                for name in own {
                    if listed(name).is_none() && !has(&moved, name) {
                        moved.push(name);
                    }
                }
            }
            _ => text += &format!("{line}\n"),
        }
    }
    if !moved.is_empty() {
        text += &format!("{real} {}\n", moved.join(" "));
    }
    if listed(host).is_none() && !has(&moved, host) && !is_local(&host) {
        text += &format!("{real} {}\n", names(host));
    }
    text
}

/// Whether a file has an address for `name`.
pub(super) fn lists(file: &str, name: &str) -> bool {
    file.lines()
        .filter_map(entry)
        .any(|(_, names)| names.iter().any(|found| found.eq_ignore_ascii_case(name)))
}

/// A file without `name` at the addresses that are `unwanted`.
pub(super) fn without(file: &str, name: &str, unwanted: impl Fn(IpAddr) -> bool) -> String {
    let kept = |line: &str| match entry(line) {
        Some((address, mut names)) if unwanted(address) && lists(line, name) => {
            names.retain(|found| !found.eq_ignore_ascii_case(name));
            (!names.is_empty()).then(|| format!("{address} {}\n", names.join(" ")))
        }
        _ => Some(format!("{line}\n")),
    };
    file.lines().filter_map(kept).collect()
}

fn entry(line: &str) -> Option<(IpAddr, Vec<&str>)> {
    let mut words = line.split('#').next()?.split_whitespace();
    Some((words.next()?.parse().ok()?, words.collect()))
}

/// The node's IPv4 address: that of the interface with the default route, or else of the first one that is up.
pub(super) fn node_address() -> IpAddr {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let preferred = default_interface(&routes);
    let usable = getifaddrs().into_iter().flatten().filter_map(|interface| {
        let address = interface.address?.as_sockaddr_in()?.ip();
        // Links named `proffer…` are the gateways of bridge networks.
        let is_usable = interface.flags.contains(InterfaceFlags::IFF_UP)
            && !interface.interface_name.starts_with("proffer")
            && !address.is_loopback()
            && !address.is_link_local();
        let is_preferred = preferred == Some(interface.interface_name.as_str());
        (is_usable || is_preferred && !address.is_loopback()).then_some((!is_preferred, !is_usable, address))
    });
    usable
        .min_by_key(|&(other, unusable, _)| (unusable, other))
        .map_or(NO_NETWORK, |(.., address)| address)
        .into()
}

/// The interface of the default route with the lowest metric, from /proc/net/route.
fn default_interface(routes: &str) -> Option<&str> {
    let defaults = routes.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [interface, "00000000", _, _, _, _, metric, "00000000", ..] => {
            Some((metric.parse::<u32>().ok()?, interface))
        }
        _ => None,
    });
    defaults.min().map(|(_, interface)| interface)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_have_the_real_address() {
        let made = |of_node: &str, host: &str| {
            let text = for_host_network(of_node, "n1", host, || Ipv4Addr::new(192, 0, 2, 99).into());
            text.strip_prefix(LOCALHOST).expect("localhost comes first").to_owned()
        };
        for (of_node, host, wanted) in [
            ("192.0.2.10 n1\n192.0.2.11 n2", "n1", "192.0.2.10 n1\n192.0.2.11 n2\n"),
            ("127.0.1.1\tn1.example n1 # installer\n", "n1", "192.0.2.99 n1.example n1\n"),
            ("127.0.1.1 n1\n192.0.2.10 N1\n", "n1", "192.0.2.10 N1\n"),
            ("127.0.0.1 localhost n1 db\n::1 n1\n", "n1", "127.0.0.1 localhost db\n192.0.2.99 n1\n"),
            ("# 192.0.2.1 n1\n", "n1", "# 192.0.2.1 n1\n192.0.2.99 n1\n"),
            ("192.0.2.10 n1\n", "web.example", "192.0.2.10 n1\n192.0.2.10 web.example web\n"),
        ] {
            assert_eq!(made(of_node, host), wanted, "{of_node:?}");
        }
    }

    #[test]
    fn the_default_route_with_the_lowest_metric_wins() {
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask\n\
            docker0 000011AC 00000000 0001 0 0 0 0000FFFF\n\
            wlan0 00000000 010200C0 0003 0 0 600 00000000\n\
            eth0 00000000 010200C0 0003 0 0 100 00000000\n";
        assert_eq!(default_interface(routes), Some("eth0"));
    }
}
