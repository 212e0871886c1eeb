//! What a task reaches within its named network, its loopback ports, and its resolver.

use core::net::{IpAddr, Ipv4Addr};
use std::collections::BTreeSet;

use crate::canonical::{Canonical, Sink};
use crate::discovery::{PORTS_MAX, is_name};

/// The segment of the tasks that name none.
pub const DEFAULT_SEGMENT: &str = "default";
const ENTRIES_MAX: usize = 32;

/// `common.proto` documents the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NetworkOptions {
    pub segments: BTreeSet<String>,
    pub internal: bool,
    pub loopback_ports: Vec<LoopbackPort>,
    pub dns_servers: Vec<IpAddr>,
    pub dns_search: Vec<String>,
    pub dns_options: Vec<String>,
}

/// A port on the node's 127.0.0.1 that leads to a port of the container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LoopbackPort {
    pub host: u16,
    pub container: u16,
    pub udp: bool,
}

impl NetworkOptions {
    /// # Errors
    /// The first setting that is not allowed.
    pub fn check(&self) -> Result<(), String> {
        let counts =
            [self.segments.len(), self.dns_servers.len(), self.dns_search.len(), self.dns_options.len()];
        if counts.iter().any(|count| *count > ENTRIES_MAX) || self.loopback_ports.len() > PORTS_MAX {
            return Err(format!(
                "a task can have {PORTS_MAX} loopback ports, and {ENTRIES_MAX} each of segments, DNS servers, domains and options"
            ));
        }
        let is_word = |text: &String| {
            (1..=128).contains(&text.len())
                && text.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_.:".contains(&c))
        };
        let is_domain =
            |text: &String| text == "." || is_name(text.to_ascii_lowercase().trim_end_matches('.'));
        let mut words = self.segments.iter().chain(&self.dns_options);
        if let Some(text) =
            words.find(|it| !is_word(it)).or_else(|| self.dns_search.iter().find(|it| !is_domain(it)))
        {
            return Err(format!("`{:.130}` is not a valid name", text.escape_debug().to_string()));
        }
        // The node's programs trust that only root listens below 1024.
        if self.loopback_ports.iter().any(|port| port.host < 1_024 || port.container == 0) {
            return Err("a loopback port must be from 1024 to 65535".into());
        }
        // The agent queries these servers, and would reach its own loopback.
        match self.dns_servers.iter().map(IpAddr::to_canonical).find(|it| {
            it.is_loopback() || it.is_unspecified() || it.is_multicast() || *it == Ipv4Addr::BROADCAST
        }) {
            Some(address) => Err(format!("{address} cannot be a task's DNS server")),
            None => Ok(()),
        }
    }

    /// Whether they work only in a named network on the overlay.
    pub fn need_overlay(&self) -> bool {
        self.internal || !self.segments.is_empty() || !self.loopback_ports.is_empty()
    }

    /// The `SCOPE` of its first segment that is named `SCOPE::NAME`. Tasks of different scopes can have the same alias, each with a stable
    /// address of its own.
    pub fn scope(&self) -> Option<&str> {
        self.segments.iter().find_map(|it| Some(it.split_once("::")?.0))
    }

    pub fn is_in(&self, segment: &str) -> bool {
        self.segments.contains(segment) || (self.segments.is_empty() && segment == DEFAULT_SEGMENT)
    }

    /// Whether two tasks of one network reach each other.
    pub fn shares_segment(&self, other: &Self) -> bool {
        !self.segments.is_disjoint(&other.segments)
            || (self.is_in(DEFAULT_SEGMENT) && other.is_in(DEFAULT_SEGMENT))
    }
}

impl Canonical for NetworkOptions {
    fn encode(&self, out: &mut dyn Sink) {
        let ports = Vec::from_iter(self.loopback_ports.iter().map(|it| (it.udp, (it.host, it.container))));
        let servers = Vec::from_iter(self.dns_servers.iter().map(IpAddr::to_string));
        ((&self.segments, self.internal), (ports, servers)).encode(out);
        (&self.dns_search, &self.dns_options).encode(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_reach_neither_the_node_nor_other_lines_of_resolv_conf() {
        let none = NetworkOptions::default;
        let port = |host| NetworkOptions {
            loopback_ports: vec![LoopbackPort { host, container: 1, udp: false }],
            ..none()
        };
        let server = |text: &str| NetworkOptions { dns_servers: vec![text.parse().unwrap()], ..none() };
        let domain = |text: &str| NetworkOptions { dns_search: vec![text.into()], ..none() };
        for (good, bad) in [
            (port(1_024), port(25)),
            (server("192.0.2.1"), server("::ffff:127.0.0.1")),
            (domain("Example.com."), domain("a\nb")),
        ] {
            assert!(good.check().is_ok() && bad.check().is_err(), "{bad:?}");
        }
    }
}
