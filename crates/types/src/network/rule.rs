//! The rules that let traffic into a network.

use std::fmt;

use crate::canonical::{Canonical, Sink};

/// Lets connections from outside reach a network's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    pub from: Peer,
    /// `None` for every port and protocol.
    pub ports: Option<PortRange>,
}

/// Where a connection comes from. `N` refers to a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer<N = u64> {
    /// The agents' nodes, with their host and bridge tasks.
    Nodes,
    Network(N),
}

/// Ports of one protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRange {
    pub udp: bool,
    pub first: u16,
    pub last: u16,
}

impl Rule {
    /// Whether it lets `from` connect to a TCP port.
    pub fn allows_tcp(&self, from: Peer, port: u16) -> bool {
        self.from == from && self.ports.is_none_or(|it| !it.udp && (it.first..=it.last).contains(&port))
    }
}

impl Peer<String> {
    /// Parses `nodes` or `network:NAME`.
    ///
    /// # Errors
    /// What it must be.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.strip_prefix("network:") {
            None if text == "nodes" => Ok(Self::Nodes),
            Some(name) if !name.is_empty() => Ok(Self::Network(name.to_owned())),
            _ => Err("must be `nodes` or `network:NAME`".into()),
        }
    }
}

impl<N: fmt::Display> fmt::Display for Peer<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes => f.write_str("nodes"),
            Self::Network(network) => write!(f, "network:{network}"),
        }
    }
}

impl PortRange {
    /// Parses a list such as `80,8000-8100/tcp,53/udp`. The default protocol is TCP.
    ///
    /// # Errors
    /// What it must be.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let one = |word: &str| {
            let (range, protocol) = word.trim().split_once('/').unwrap_or_else(|| (word.trim(), "tcp"));
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let range = Self { udp: protocol == "udp", first: first.parse().ok()?, last: last.parse().ok()? };
            (matches!(protocol, "tcp" | "udp") && (1..=range.last).contains(&range.first)).then_some(range)
        };
        // An empty item is an error, because an empty list opens every port.
        let list = text.split(',').filter(|_| !text.is_empty()).map(one).collect::<Option<_>>();
        list.ok_or_else(|| "must be ports or ranges from 1 to 65535, as in 80,8000-8100/tcp,53/udp".into())
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = if self.udp { "udp" } else { "tcp" };
        match self.first == self.last {
            true => write!(f, "{}/{protocol}", self.first),
            false => write!(f, "{}-{}/{protocol}", self.first, self.last),
        }
    }
}

impl Canonical for Rule {
    fn encode(&self, out: &mut dyn Sink) {
        let from = if let Peer::Network(id) = self.from { Some(id) } else { None };
        (from, self.ports.map(|ports| (ports.udp, (ports.first, ports.last)))).encode(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_parsed_and_matched() {
        let ports = PortRange::parse_list("80, 8000-8100/tcp,53/udp").unwrap();
        assert_eq!(
            ports.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["80/tcp", "8000-8100/tcp", "53/udp"]
        );
        let open = |port| {
            ports.iter().any(|it| Rule { from: Peer::Nodes, ports: Some(*it) }.allows_tcp(Peer::Nodes, port))
        };
        assert_eq!([80, 8_100, 8_101, 53].map(open), [true, true, false, false]);
        for text in [",", " ", "0", "9-8", "65536", "80/sctp", "http"] {
            assert!(PortRange::parse_list(text).is_err(), "{text}");
        }
    }
}
