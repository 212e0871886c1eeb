//! A WireGuard mesh: what a node's device should have, and the changes that get it there. No I/O.
//!
//! Blocks are routed straight into the device, without VXLAN. WireGuard then also checks that a packet's source belongs to the
//! node that has sent it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use curve25519_dalek::MontgomeryPoint;
use ipnet::Ipv4Net;

use super::{Peer, TUNNEL_RANGE};

/// The addresses of the devices, which only probes use. A reply to one returns through the same mesh, whichever carries traffic.
pub(crate) const PROBE_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(241, 0, 0, 0), 8);
/// The outer IPv4 and UDP headers, and WireGuard's header and tag.
pub(super) const OVERHEAD: u32 = 60;
/// Keeps the mapping of a router that translates addresses, so that the node behind it stays reachable.
pub(super) const KEEPALIVE_SECONDS: u16 = 25;

/// A node's key in one mesh.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyPair {
    pub private: [u8; 32],
    pub public: [u8; 32],
}

impl KeyPair {
    /// From 32 random bytes.
    pub fn new(private: [u8; 32]) -> Self {
        Self { private, public: MontgomeryPoint::mul_base_clamped(private).to_bytes() }
    }
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyPair").field("public", &self.public).finish_non_exhaustive()
    }
}

/// A device has only one key, so a node is in two meshes while keys are replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mesh {
    /// The UDP port. Of two meshes, one has an even port.
    pub port: u16,
    pub key: KeyPair,
    /// The public keys of [`Plan::peers`](super::Plan::peers). A peer without one is not reached.
    pub peers: BTreeMap<u64, [u8; 32]>,
}

/// How packets travel between nodes. The default is VXLAN alone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encryption {
    /// Those whose packets are accepted.
    pub meshes: Vec<Mesh>,
    /// The port of the mesh through which packets are sent; `None` for VXLAN.
    pub sending: Option<u16>,
    pub refuses_cleartext: bool,
    /// The peers that do not accept cleartext yet. Instead of VXLAN, the first mesh leads to them.
    pub exceptions: BTreeSet<u64>,
}

/// A peer as a device has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) allowed: BTreeSet<Ipv4Net>,
}

pub(super) type Entries = BTreeMap<[u8; 32], Entry>;

/// The half of [`PROBE_RANGE`] for the mesh with this port.
pub(super) fn probe_range(port: u16) -> Ipv4Net {
    let half = Ipv4Addr::new(0, if port.is_multiple_of(2) { 0 } else { 128 }, 0, 0);
    Ipv4Net::new_assert(PROBE_RANGE.network() | half, TUNNEL_RANGE.prefix_len())
}

/// The address there of the node with the tunnel address `inner`.
pub(super) fn probe_address(port: u16, inner: Ipv4Addr) -> Ipv4Addr {
    probe_range(port).network() | (inner & TUNNEL_RANGE.hostmask())
}

impl Mesh {
    /// Of nodes that report the same key, the oldest keeps it.
    pub(super) fn entries(&self, remote: &BTreeMap<u64, Peer>) -> Entries {
        let mut all = Entries::new();
        for (id, peer) in remote {
            let Some(key) = self.peers.get(id).filter(|key| **key != self.key.public) else { continue };
            let own = [peer.inner, probe_address(self.port, peer.inner)].map(Ipv4Net::from);
            all.entry(*key).or_insert_with(|| Entry {
                endpoint: Some((peer.address, self.port).into()),
                allowed: peer.blocks.iter().copied().chain(own).collect(),
            });
        }
        all
    }
}

/// The peers to write, or with `None` to remove. Other peers are left alone, so that their sessions continue.
///
/// A `connected` peer keeps its endpoint, which the device has learnt from its packets: behind a router that translates
/// addresses, the advertised one does not lead to it.
pub(super) fn changes(
    found: &Entries,
    connected: &BTreeSet<[u8; 32]>,
    wanted: Entries,
) -> Vec<([u8; 32], Option<Entry>)> {
    let mut all =
        Vec::from_iter(found.keys().filter(|key| !wanted.contains_key(*key)).map(|key| (*key, None)));
    for (key, mut entry) in wanted {
        let before = found.get(&key);
        entry
            .endpoint
            .take_if(|new| connected.contains(&key) || before.is_some_and(|it| it.endpoint == Some(*new)));
        if entry.endpoint.is_some() || before.is_none_or(|it| it.allowed != entry.allowed) {
            all.push((key, Some(entry)));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(nodes: std::ops::RangeInclusive<u8>) -> Entries {
        let peer = |n| Peer {
            address: [192, 0, 2, n].into(),
            inner: [240, 128, 0, n].into(),
            mtu: 1_500,
            blocks: vec![Ipv4Net::new_assert([10, 64, n, 0].into(), 26)],
        };
        let peers = nodes.clone().map(|n| (n.into(), [n; 32])).collect();
        Mesh { port: 4_793, key: KeyPair::new([7; 32]), peers }
            .entries(&nodes.map(|n| (n.into(), peer(n))).collect())
    }

    #[test]
    fn a_node_that_joins_or_leaves_is_one_change() {
        let (before, after, none) = (entries(1..=200), entries(1..=201), BTreeSet::new());
        assert_eq!(changes(&before, &none, before.clone()), []);
        assert_eq!(changes(&before, &none, after.clone()), [([201; 32], Some(after[&[201; 32]].clone()))]);
        assert_eq!(changes(&after, &none, before), [([201; 32], None)]);
    }

    #[test]
    fn a_learnt_endpoint_stays_while_the_peer_is_connected() {
        let (mut found, wanted) = (entries(1..=1), entries(1..=1));
        found.get_mut(&[1; 32]).unwrap().endpoint = Some(([198, 51, 100, 1], 40_000).into());
        assert_eq!(changes(&found, &[[1; 32]].into(), wanted.clone()), []);
        assert_eq!(changes(&found, &[].into(), wanted.clone()), [([1; 32], Some(wanted[&[1; 32]].clone()))]);
    }
}
