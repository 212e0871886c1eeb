//! Addresses that outlive a service's tasks. They follow from the network and the name, so nothing stores them. No I/O.

use std::net::Ipv4Addr;

use proffer_containerizer::overlay::STABLE_RANGE;
use proffer_types::canonical::digest;
use proffer_types::discovery::Member;

/// Running clients have cached the result, so it must be the same in every release. A name that is a private address stands for itself.
pub(crate) fn address(network: u64, scope: Option<&str>, name: &str) -> Ipv4Addr {
    if let Some(address) = name.parse().ok().filter(Ipv4Addr::is_private) {
        return address;
    }
    let [a, b, c, d, ..] =
        scope.map_or_else(|| digest(&(network, name)), |it| digest(&((network, name), it)));
    STABLE_RANGE.network() | (Ipv4Addr::new(a, b, c, d) & STABLE_RANGE.hostmask())
}

pub(crate) fn scope(member: &Member) -> Option<&str> {
    member.options.as_ref()?.scope()
}
