//! Addresses that outlive a service's tasks. They follow from the network and the name, so nothing stores them. No I/O.

use std::net::Ipv4Addr;

use proffer_containerizer::overlay::STABLE_RANGE;
use proffer_types::canonical::digest;

/// Running clients have cached the result, so it must be the same in every release.
pub(crate) fn address(network: u64, name: &str) -> Ipv4Addr {
    let [a, b, c, d, ..] = digest(&(network, name));
    STABLE_RANGE.network() | (Ipv4Addr::new(a, b, c, d) & STABLE_RANGE.hostmask())
}
