//! Ports on the node's 127.0.0.1 that lead to containers. They are not part of a container's record, because they pass from one
//! instance to the next while both run.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;

use crate::{Port, Protocol, ports};

/// The loopback ports of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loopback {
    /// Where new connections go.
    pub ports: BTreeMap<(Protocol, u16), SocketAddrV4>,
    /// The users whose connections are refused.
    pub task_uids: Vec<RangeInclusive<u32>>,
}

impl Loopback {
    pub(super) fn changed_udp_ports(&self, before: &Self) -> BTreeSet<u16> {
        let changed = self
            .ports
            .keys()
            .chain(before.ports.keys())
            .filter(|key| self.ports.get(key) != before.ports.get(key));
        changed.filter(|(protocol, _)| *protocol == Protocol::Udp).map(|(_, port)| *port).collect()
    }
}

/// The sockets that keep the ports from other programs.
#[derive(Default)]
pub(super) struct Held(BTreeMap<(Protocol, u16), OwnedFd>);

impl Held {
    /// Returns `wanted` without the ports of other programs, whose clients must not be redirected.
    pub(super) fn update(&mut self, wanted: &Loopback) -> Loopback {
        self.0.retain(|key, _| wanted.ports.contains_key(key));
        let mut held = wanted.clone();
        held.ports.retain(|&(protocol, host), to| match self.0.entry((protocol, host)) {
            Entry::Occupied(_) => true,
            Entry::Vacant(entry) => ports::hold(&Port { protocol, host, container: to.port() })
                .map(|socket| entry.insert(socket))
                .is_ok(),
        });
        held
    }

    pub(super) fn missing(&self, wanted: &Loopback) -> BTreeSet<(Protocol, u16)> {
        wanted.ports.keys().filter(|key| !self.0.contains_key(key)).copied().collect()
    }
}
