//! Which named network a client is in, and what it may reach. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use proffer_types::network::{NetworkRecord, Peer};

/// The networks on the overlay, by id.
#[derive(Debug, Default)]
pub(crate) struct Networks(pub(super) BTreeMap<u64, NetworkRecord>);

impl Networks {
    /// The network that has an address. Nodes drop packets whose source is not in their sender's network.
    pub(crate) fn of(&self, address: IpAddr) -> Option<(u64, &NetworkRecord)> {
        let IpAddr::V4(address) = address else { return None };
        self.0
            .iter()
            .find(|(_, network)| network.subnet.contains(&address))
            .map(|(id, network)| (*id, network))
    }

    /// Whether the policy lets `client` open a TCP connection to `server`. The VIP proxy connects in its place.
    pub(crate) fn permit(&self, client: IpAddr, server: SocketAddr) -> bool {
        let client = self.of(client);
        let Some((id, network)) = self.of(server.ip()) else {
            return !client.is_some_and(|(_, own)| own.internal);
        };
        let from = client.map_or(Peer::Nodes, |(own, _)| Peer::Network(own));
        from == Peer::Network(id) || network.allow.iter().any(|rule| rule.allows_tcp(from, server.port()))
    }
}
