//! What can go wrong, and what to do about it.

use std::io;
use std::path::PathBuf;

use ipnet::Ipv4Net;

use crate::Protocol;

/// Why a network was not made.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An option that cannot be.
    #[error("container networking: {option} {value:?} is not allowed: it must be {wanted}")]
    Option { option: &'static str, value: String, wanted: &'static str },
    /// The machine lacks something.
    #[error("container networking is not available on this node: {missing}; {remedy}")]
    Missing {
        missing: &'static str,
        remedy: &'static str,
        #[source]
        source: io::Error,
    },
    /// The chosen subnet is somebody's, or no private range is free.
    #[error(
        "the containers' subnet {subnet} overlaps {other}, which this node already uses: choose another (--bridge-subnet)"
    )]
    SubnetTaken { subnet: Ipv4Net, other: Ipv4Net },
    /// Every private range has routes.
    #[error(
        "this node has routes to every private range: choose a subnet for its containers (--bridge-subnet)"
    )]
    NoSubnet,
    /// Another agent of this machine has the same name.
    #[error(
        "{link} belongs to another agent called {name:?} ({owner}): give this one another name, or, if that one is permanently gone, run `ip link delete {link}`"
    )]
    NameTaken { name: String, link: String, owner: String },
    /// Another program has a host port that a container was to have.
    #[error(
        "host port {port}/{protocol} is in use by another process on the node: stop it, or remove the port from the \
         agent's resources (`ss -anp 'sport = :{port}'` on the node shows the process)"
    )]
    PortHeld { protocol: Protocol, port: u16 },
    /// Another container has the host port.
    #[error("host port {port}/{protocol} is mapped to another container, {key}")]
    PortMapped { protocol: Protocol, port: u16, key: u64 },
    /// Ports that contradict each other, or are none.
    #[error("{side} port {port}/{protocol} {why}")]
    Port {
        /// `host` or `container`.
        side: &'static str,
        protocol: Protocol,
        port: u16,
        why: &'static str,
    },
    /// A container can have only so many ports.
    #[error("{count} mapped ports: a container can have {max}")]
    TooManyPorts { count: usize, max: usize },
    /// The caller must release a key before he uses it again.
    #[error("network {0} exists already")]
    Exists(u64),
    /// Every address is in use.
    #[error(
        "all {count} addresses of the containers' subnet {subnet} are in use: choose a larger subnet (--bridge-subnet)"
    )]
    Full { subnet: Ipv4Net, count: u32 },
    /// Another program, or another VXLAN device, has the tunnel's port.
    #[error(
        "UDP port {port} of the tunnel is in use on the node: free it, or give the masters another --network-port"
    )]
    TunnelPort {
        port: u16,
        #[source]
        source: io::Error,
    },
    /// A WireGuard device cannot be set up. The text is the remedy.
    #[error("{0}")]
    WireGuard(String),
    /// The node has no block with this address.
    #[error("the named network of {0} is not installed on this node: `proffer agent explain` says why")]
    NotInstalled(std::net::Ipv4Addr),
    /// A file could not be read or written.
    #[error("{operation} {path}", path = path.display())]
    Path {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The kernel refused something that it did before.
    #[error("{operation}")]
    Kernel {
        operation: &'static str,
        #[source]
        source: io::Error,
    },
}

impl Error {
    /// Whether the container's own request is the cause, so that no other node would do better.
    pub fn is_invalid_request(&self) -> bool {
        matches!(self, Self::Port { .. } | Self::TooManyPorts { .. })
    }

    /// For `map_err`.
    pub(crate) fn kernel(operation: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Kernel { operation, source }
    }
}
