//! The file `/etc/resolv.conf`.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};

use crate::dns::DNS_PORT;

/// The argument of a `nameserver` line.
fn name_server(line: &str) -> Option<&str> {
    let mut words = line.split(['#', ';']).next()?.split_whitespace();
    words.next().filter(|word| *word == "nameserver").and_then(|_| words.next())
}

/// The DNS servers that a `resolv.conf` lists. Without any, the C library uses the local machine.
pub fn name_servers(resolv_conf: &str) -> Vec<SocketAddr> {
    let parse = |text: &str| match text.split_once('%') {
        Some((address, link)) => {
            let index = link.parse().ok().or_else(|| link_index(link))?;
            Some(SocketAddrV6::new(address.parse().ok()?, DNS_PORT, 0, index).into())
        }
        None => Some(SocketAddr::new(text.parse().ok()?, DNS_PORT)),
    };
    let servers: Vec<SocketAddr> = resolv_conf.lines().filter_map(name_server).filter_map(parse).collect();
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, DNS_PORT).into()] } else { servers }
}

fn link_index(link: &str) -> Option<u32> {
    std::fs::read_to_string(format!("/sys/class/net/{link}/ifindex")).ok()?.trim().parse().ok()
}

/// A `resolv.conf` with `server` as its only DNS server; search domains and options are kept.
///
/// The others cannot stay as a fallback: musl queries all at once and takes the first response, which may be their NXDOMAIN.
pub fn with_name_server(resolv_conf: &str, server: Ipv4Addr) -> String {
    let is_setting =
        |line: &&str| line.starts_with(|c: char| c.is_ascii_alphabetic()) && name_server(line).is_none();
    let kept = resolv_conf.lines().map(str::trim).filter(is_setting);
    kept.fold(format!("nameserver {server}\n"), |text, line| text + line + "\n")
}

/// A `resolv.conf` that searches `domain` before its own domains.
pub fn with_search_domain(resolv_conf: &str, domain: &str) -> String {
    let is_search = |line: &&str| matches!(line.split_whitespace().next(), Some("search" | "domain"));
    let (searches, kept): (Vec<&str>, Vec<&str>) = resolv_conf.lines().partition(is_search);
    // The last such line counts.
    let others = searches.last().into_iter().flat_map(|line| line.split_whitespace().skip(1));
    let search = others.fold(format!("search {domain}"), |line, other| line + " " + other);
    kept.into_iter().chain([search.as_str()]).fold(String::new(), |text, line| text + line + "\n")
}
