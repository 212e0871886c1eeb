//! Destination NAT to servers on the node's loopback.

use std::net::SocketAddrV4;

use ipnet::Ipv4Net;

use crate::gateway::Sockets;
use crate::netlink::Socket;
use crate::options::PREFIX;
use crate::{Error, Protocol, nftables};

/// Sends the packets for some addresses to one server instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redirect {
    pub from: Ipv4Net,
    pub protocol: Protocol,
    /// Only packets for this port; `None` for all.
    pub port: Option<u16>,
    pub to: SocketAddrV4,
}

/// Redirects that apply to the node's own processes.
///
/// Their nftables table is owned by a netlink socket. The kernel keeps other programs from changing or flushing it, and removes
/// it when this value is dropped or its process dies.
pub struct LocalRedirects {
    _owner: Socket,
}

impl LocalRedirects {
    /// Creates the table `proffer-NAME`. From then on the kernel tracks all connections of the node.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn install(name: &str, redirects: &[Redirect]) -> Result<Self, Error> {
        let mut socket = Sockets::open()?.netfilter;
        nftables::install_owned(&mut socket, &format!("{PREFIX}{name}"), redirects)
            .map_err(Error::kernel("write the nftables rules of virtual addresses"))?;
        Ok(Self { _owner: socket })
    }
}
