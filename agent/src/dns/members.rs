//! Which named network a client is in, and what it may reach. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use proffer_types::network::{NetworkRecord, Peer};
use proffer_types::record::NetworkOptions;

/// The networks on the overlay.
#[derive(Debug, Default)]
pub(crate) struct Networks {
    pub(super) by_id: BTreeMap<u64, NetworkRecord>,
    /// By a task's address, and the id of its record.
    pub(super) options: BTreeMap<(IpAddr, u64), NetworkOptions>,
}

impl Networks {
    /// The network that has an address. Nodes drop packets whose source is not in their sender's network.
    pub(crate) fn of(&self, address: IpAddr) -> Option<(u64, &NetworkRecord)> {
        let IpAddr::V4(address) = address else { return None };
        self.by_id
            .iter()
            .find(|(_, network)| network.subnet.contains(&address))
            .map(|(id, network)| (*id, network))
    }

    pub(crate) fn options(&self, address: IpAddr) -> Option<&NetworkOptions> {
        self.options.range((address, 0)..=(address, u64::MAX)).next_back().map(|(_, options)| options)
    }

    pub(super) fn is_internal(&self, address: IpAddr) -> bool {
        self.options(address).is_some_and(|options| options.internal)
    }

    /// Whether two tasks of one network reach each other.
    pub(super) fn share_segment(&self, one: IpAddr, other: IpAddr) -> bool {
        let none = NetworkOptions::default();
        self.options(one).unwrap_or(&none).shares_segment(self.options(other).unwrap_or(&none))
    }

    /// Whether the policy lets `client` open a TCP connection to `server`. The VIP proxy connects in its place.
    pub(crate) fn permit(&self, client: IpAddr, server: SocketAddr) -> bool {
        match (self.of(client), self.of(server.ip())) {
            (Some((own, _)), Some((id, _))) if own == id => self.share_segment(client, server.ip()),
            _ if self.is_internal(client) => false,
            (own, None) => !own.is_some_and(|(_, own)| own.internal),
            (own, Some((_, network))) => {
                let from = own.map_or(Peer::Nodes, |(own, _)| Peer::Network(own));
                network.allow.iter().any(|rule| rule.allows_tcp(from, server.port()))
            }
        }
    }
}
