//! Limits the proxy's connections, so that one client of one VIP leaves room for all others, and for DNS.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

const CONNECTIONS_MAX: u64 = 24_576;
/// A client may have this many connections for each that is still free.
const SHARE: u64 = 3;

/// A client's address and the slot of a VIP.
type Client = (IpAddr, u16);

#[derive(Clone)]
pub(super) struct Admission(Arc<Mutex<Counts>>);

struct Counts {
    free: u64,
    open: BTreeMap<Client, u64>,
}

/// Counts as a connection until it is dropped.
pub(super) struct Permit(Admission, Client);

impl Admission {
    /// A connection takes two file descriptors, and a quarter of them is kept for DNS.
    pub(super) fn new(descriptors: u64) -> Self {
        let free = CONNECTIONS_MAX.min(descriptors / 8 * 3);
        Self(Arc::new(Mutex::new(Counts { free, open: BTreeMap::new() })))
    }

    pub(super) fn admit(&self, client: Client) -> Option<Permit> {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (counts.open.get(&client).copied().unwrap_or(0) < SHARE * counts.free).then(|| {
            counts.free -= 1;
            *counts.open.entry(client).or_default() += 1;
            Permit(self.clone(), client)
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        counts.free += 1;
        if let Some(open @ 2..) = counts.open.remove(&self.1) {
            counts.open.insert(self.1, open - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_leaves_room_for_others() {
        for (descriptors, expected) in [(1_024, [288, 72]), (65_536, [18_432, 4_608])] {
            let admission = Admission::new(descriptors);
            let fill =
                |slot| Vec::from_iter(std::iter::from_fn(|| admission.admit(([127, 0, 0, 1].into(), slot))));
            for _ in 0..2 {
                assert_eq!([fill(1), fill(2)].map(|it| it.len()), expected);
            }
        }
    }
}
