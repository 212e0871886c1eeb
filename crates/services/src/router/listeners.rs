//! The listening sockets of a router.
//!
//! Every HAProxy process inherits them. So a port that is in use affects only its own route, and connections wait in the
//! backlog while a process is replaced or restarted.

#![allow(unsafe_code, reason = "inherited sockets are known only by number")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use rustix::net::{self, AddressFamily, SocketType, sockopt};

use super::Settings;

const BACKLOG: i32 = 4_096;

#[derive(Debug)]
pub(super) struct Listeners {
    /// The IPv4 sockets that the agent has opened for ports below 1024.
    inherited: BTreeMap<u16, RawFd>,
    own: BTreeMap<u16, BTreeMap<IpAddr, OwnedFd>>,
    /// The addresses of the second IP version that cannot be bound.
    missing: BTreeSet<SocketAddr>,
}

impl Listeners {
    pub(super) fn new(settings: &Settings) -> Self {
        let inherited =
            |port: u16| Some((port, std::env::var(format!("PROFFER_LISTEN_FD_{port}")).ok()?.parse().ok()?));
        let inherited = [settings.http_port, settings.https_port].into_iter().filter_map(inherited).collect();
        Self { inherited, own: BTreeMap::new(), missing: BTreeSet::new() }
    }

    /// Opens and closes sockets. Returns the ports that cannot be opened.
    pub(super) fn update(&mut self, settings: &Settings, wanted: BTreeSet<u16>) -> BTreeMap<u16, String> {
        self.own.retain(|port, _| wanted.contains(port));
        let (mut closed, missing) = (BTreeMap::new(), std::mem::take(&mut self.missing));
        for port in wanted {
            let first = SocketAddr::new(settings.address_for(port), port);
            let other: IpAddr =
                if first.is_ipv4() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
            let second = SocketAddr::new(other, port);
            if let Err(error) = self.open(settings, first) {
                closed.insert(port, error.to_string());
            } else if first.ip().is_unspecified()
                && let Err(error) = self.open(settings, second)
            {
                self.missing.insert(second);
                if !missing.contains(&second) {
                    tracing::info!(%error, "cannot listen on {second}; serving only {first}");
                }
            }
        }
        closed
    }

    fn open(&mut self, settings: &Settings, address: SocketAddr) -> io::Result<()> {
        let (ip, port) = (address.ip(), address.port());
        if (ip.is_ipv4() && self.inherited.contains_key(&port))
            || self.own.get(&port).is_some_and(|it| it.contains_key(&ip))
        {
            return Ok(());
        }
        settings.check_port(port)?;
        let socket = net::socket(
            if ip.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 },
            SocketType::STREAM,
            None,
        )?;
        if ip.is_ipv6() {
            // One socket for both versions would report IPv4 clients as `::ffff:192.0.2.1`.
            sockopt::set_ipv6_v6only(&socket, true)?;
        }
        sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &address)?;
        net::listen(&socket, BACKLOG)?;
        self.own.entry(port).or_default().insert(ip, socket);
        Ok(())
    }

    pub(super) fn of(&self, port: u16) -> impl Iterator<Item = BorrowedFd<'_>> {
        // SAFETY: the agent has passed it to this process, which never closes it.
        let inherited = self.inherited.get(&port).map(|fd| unsafe { BorrowedFd::borrow_raw(*fd) });
        self.own.get(&port).into_iter().flat_map(BTreeMap::values).map(AsFd::as_fd).chain(inherited)
    }

    /// The sockets of each open port, as HAProxy's `bind` names them.
    pub(super) fn binds(&self) -> BTreeMap<u16, String> {
        let bind = |port| Vec::from_iter(self.of(port).map(|it| format!("fd@{}", it.as_raw_fd()))).join(",");
        self.own.keys().chain(self.inherited.keys()).map(|port| (*port, bind(*port))).collect()
    }

    /// Refuses new connections. Closing the sockets would not do, because other processes have them too.
    pub(super) fn pause(&self, port: u16) {
        // A second shutdown would mark the socket as closed for reading, and all later connections would inherit that.
        for listener in self.of(port).filter(|it| sockopt::socket_acceptconn(it) == Ok(true)) {
            let _ = net::shutdown(listener, net::Shutdown::Read);
        }
    }

    pub(super) fn pause_all(&self) {
        self.own.keys().chain(self.inherited.keys()).for_each(|port| self.pause(*port));
    }

    /// Returns whether the port accepts connections again.
    pub(super) fn resume(&self, port: u16) -> bool {
        self.of(port).all(|it| net::listen(it, BACKLOG).is_ok())
    }
}
