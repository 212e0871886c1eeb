//! The DNS server and the VIP proxy that run on each node for its tasks.
//!
//! A [`Zone`] holds the endpoint table and decides what a name means, without I/O. [`serve_dns`] and [`serve_vips`] put it on
//! sockets. All sockets are on the node's loopback (see [`Addresses`]), so other machines cannot use them.

mod abandoned;
mod addresses;
mod admission;
mod cache;
mod forward;
mod hold;
mod members;
mod proxy;
mod resolver;
mod server;
mod splice;
#[cfg(test)]
mod tests;
mod zone;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

pub use addresses::{Addresses, DNS_PORT, PROXY_PORT, VIP_PREFIX};
pub use proxy::serve_vips;
pub use resolver::{name_servers, with_name_server, with_search_domain};
pub use server::serve_dns;
pub(crate) use zone::preferred;
pub use zone::{NETWORK_DOMAIN, Zone};

/// What the servers respond from.
#[derive(Debug, Default)]
pub struct State {
    pub zone: Zone,
    /// The DNS servers to which other names are forwarded.
    pub upstreams: Vec<SocketAddr>,
    /// Addresses that are out of reach, and whose tasks may have been replaced without this node's knowledge.
    pub(crate) doubtful: BTreeSet<IpAddr>,
    /// Backends that have not responded to the proxy. Without a leader, nobody else withdraws them.
    pub(crate) unresponsive: BTreeSet<SocketAddr>,
    pub(crate) translation: Option<proffer_containerizer::Translation>,
}

/// A [`State`] that can be changed while it is served. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Shared(Arc<RwLock<State>>);

impl Shared {
    /// Locks it for a change. Queries wait meanwhile.
    pub fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks it for reading.
    pub fn read(&self) -> RwLockReadGuard<'_, State> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Puts items in a random order, and keeps at most `most`.
fn sample<T: std::hash::Hash>(mut items: Vec<T>, most: usize) -> Vec<T> {
    use std::hash::{BuildHasher, RandomState};
    let random = RandomState::new();
    items.sort_by_cached_key(|item| random.hash_one(item));
    items.truncate(most);
    items
}
