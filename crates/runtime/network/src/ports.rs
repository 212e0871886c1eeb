//! Mapped ports: which are possible, and keeping them free of other programs.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::sockopt::{Ipv6V6Only, ReuseAddr};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, setsockopt};

use crate::Error;

/// A container's record is the target of a symbolic link, which has at most 4,095 bytes. A port takes up to 16.
pub(crate) const PORTS_MAX: usize = 128;

/// What a port belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

/// A port of the node that leads to a port of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port {
    pub protocol: Protocol,
    /// The node's port. It must belong to the container's task already.
    pub host: u16,
    /// The port on which the program in the container listens.
    pub container: u16,
}

/// Refuses ports that are none, or that are there twice.
pub(crate) fn check(ports: &[Port]) -> Result<(), Error> {
    if ports.len() > PORTS_MAX {
        return Err(Error::TooManyPorts { count: ports.len(), max: PORTS_MAX });
    }
    let mut seen = BTreeSet::new();
    for &Port { protocol, host, container } in ports {
        for (side, port) in [("host", host), ("container", container)] {
            let why = match port {
                0 => "does not exist: a port is 1 to 65535",
                _ if !seen.insert((side, protocol, port)) => "is listed twice: map each port once",
                _ => continue,
            };
            return Err(Error::Port { side, protocol, port, why });
        }
    }
    Ok(())
}

/// Takes a host port, so that no other program gets it while the socket is open. Nothing ever arrives there: packets
/// go to the container.
pub(crate) fn hold(port: &Port) -> Result<OwnedFd, Error> {
    let result = match bind(port, false) {
        // Connections that ended a moment ago keep the port from everybody who does not share it. Who waits for
        // connections shares it with nobody.
        Err(Errno::EADDRINUSE) if port.protocol == Protocol::Tcp => bind(port, true),
        result => result,
    };
    result.map_err(|error| match error {
        Errno::EADDRINUSE => Error::PortHeld { protocol: port.protocol, port: port.host },
        error => Error::Kernel { operation: "hold a host port", source: error.into() },
    })
}

fn bind(port: &Port, share: bool) -> Result<OwnedFd, Errno> {
    // The IPv6 socket keeps the port on IPv4 addresses, too.
    match bind_to(port, Ipv6Addr::UNSPECIFIED.into(), share) {
        Err(Errno::EAFNOSUPPORT | Errno::EADDRNOTAVAIL) => bind_to(port, Ipv4Addr::UNSPECIFIED.into(), share),
        result => result,
    }
}

fn bind_to(port: &Port, address: IpAddr, share: bool) -> Result<OwnedFd, Errno> {
    let family = if address.is_ipv6() { AddressFamily::Inet6 } else { AddressFamily::Inet };
    let kind = match port.protocol {
        Protocol::Tcp => SockType::Stream,
        Protocol::Udp => SockType::Datagram,
    };
    let socket = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?;
    if address.is_ipv6() {
        setsockopt(&socket, Ipv6V6Only, &false)?;
    }
    if share {
        setsockopt(&socket, ReuseAddr, &true)?;
    }
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(address, port.host)))?;
    if share {
        setsockopt(&socket, ReuseAddr, &false)?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    fn tcp(host: u16, container: u16) -> Port {
        Port { protocol: Protocol::Tcp, host, container }
    }

    #[test]
    fn ports_that_contradict_each_other_are_named() {
        let refusal = |ports: &[Port]| check(ports).unwrap_err().to_string();
        assert!(
            refusal(&[tcp(8001, 80), tcp(8002, 80)]).starts_with("container port 80/tcp is listed twice")
        );
        assert!(refusal(&[tcp(8001, 80), tcp(8001, 81)]).starts_with("host port 8001/tcp is listed twice"));
        assert!(refusal(&[tcp(0, 80)]).starts_with("host port 0/tcp does not exist"));
        assert!(refusal(&[tcp(8001, 0)]).starts_with("container port 0/tcp does not exist"));
        let many: Vec<Port> = (1..=129).map(|port| tcp(port, port)).collect();
        assert!(refusal(&many).starts_with("129 mapped ports"));
        check(&many[1..]).unwrap();
        let both = [tcp(53, 53), Port { protocol: Protocol::Udp, ..tcp(53, 53) }];
        check(&both).unwrap();
    }

    #[test]
    fn a_port_of_another_program_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = tcp(listener.local_addr().unwrap().port(), 80);
        assert!(matches!(hold(&port), Err(Error::PortHeld { port: held, .. }) if held == port.host));
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        let port = Port { protocol: Protocol::Udp, host: socket.local_addr().unwrap().port(), container: 80 };
        assert!(matches!(hold(&port), Err(Error::PortHeld { port: held, .. }) if held == port.host));
    }

    #[test]
    fn a_held_port_is_nobody_elses_until_it_is_dropped() {
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let held = hold(&tcp(free, 80)).unwrap();
        assert!(matches!(hold(&tcp(free, 80)), Err(Error::PortHeld { .. })), "another agent");
        // The standard library's listeners share a port with others that do.
        assert_eq!(TcpListener::bind(("127.0.0.1", free)).unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(held);
        TcpListener::bind(("127.0.0.1", free)).unwrap();
    }

    #[test]
    fn a_server_that_has_just_ended_holds_nothing() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let client = TcpStream::connect(address).unwrap();
        // Who closes first keeps the port for a minute.
        drop(listener.accept().unwrap());
        drop((client, listener));
        let port = tcp(address.port(), 80);
        assert_eq!(bind(&port, false).unwrap_err(), Errno::EADDRINUSE);
        let held = hold(&port).unwrap();
        assert_eq!(TcpListener::bind(address).unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(held);
    }
}
