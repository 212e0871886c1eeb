//! The link-local addresses that containers may reach.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError};

use ipnet::Ipv4Net;

pub(crate) const LINK_LOCAL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16);
/// DNS and NTP, by protocol and port.
pub(crate) const ALWAYS_OPEN: [(u8, u16); 3] =
    [(libc::IPPROTO_UDP as u8, 53), (libc::IPPROTO_TCP as u8, 53), (libc::IPPROTO_UDP as u8, 123)];

/// Networks that are excepted from the rule that drops link-local packets. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct LinkLocal(Arc<Mutex<Vec<Ipv4Net>>>);

impl LinkLocal {
    pub(crate) fn get(&self) -> Vec<Ipv4Net> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, open: &[Ipv4Net]) {
        let overlapping = open.iter().filter(|it| LINK_LOCAL.contains(*it) || it.contains(&LINK_LOCAL));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = overlapping.copied().collect();
    }
}
