//! The addresses at which tasks reach the DNS server and the VIPs.
//!
//! Each agent of a machine takes one of the 128 blocks of 127.64.0.0/10. A bridge network has a loopback of its own, so its
//! tasks use [`Addresses::BRIDGE`], which the node translates.

use std::net::Ipv4Addr;

/// The port of the DNS server. `/etc/resolv.conf` cannot name another.
pub const DNS_PORT: u16 = 53;
/// The port to which connections to all VIPs are redirected. Listening on the VIPs' own ports would keep other programs from
/// binding them, such as a web server on port 80.
pub const PROXY_PORT: u16 = 54;
/// The prefix length of a block's VIPs, which are its upper half.
pub const VIP_PREFIX: u8 = 18;
/// The number of VIPs in a block.
pub(crate) const VIP_SLOTS: u16 = 1 << (32 - VIP_PREFIX);

const FIRST: u32 = Ipv4Addr::new(127, 64, 0, 0).to_bits();
const BLOCKS: u32 = 128;
const BLOCK_SIZE: u32 = 2 * VIP_SLOTS as u32;

/// A block of addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses(u32);

impl Addresses {
    /// The block that tasks in bridge networks use. It is in a reserved range, so it hides no real network.
    pub const BRIDGE: Self = Self(Ipv4Addr::new(240, 64, 0, 0).to_bits());

    /// All loopback blocks, from one that depends on `name`.
    pub fn candidates(name: &str) -> impl Iterator<Item = Self> + use<> {
        let start = hash(name) % BLOCKS;
        (0..BLOCKS).map(move |n| Self(FIRST + (start + n) % BLOCKS * BLOCK_SIZE))
    }

    /// The block that contains an address.
    pub fn around(address: Ipv4Addr) -> Self {
        Self(address.to_bits() / BLOCK_SIZE * BLOCK_SIZE)
    }

    /// The address of the DNS server and the proxy.
    pub fn server(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.0 + 53)
    }

    /// The address of the VIP in a slot. That of slot 0 starts the range.
    pub fn vip(self, slot: u16) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.0 + u32::from(VIP_SLOTS) + u32::from(slot))
    }

    /// The slot of a VIP in any block.
    pub(crate) fn slot(address: Ipv4Addr) -> Option<u16> {
        u16::try_from(address.to_bits() % BLOCK_SIZE).ok()?.checked_sub(VIP_SLOTS)
    }
}

/// FNV-1a. It must not change, because addresses follow from it.
pub(crate) fn hash(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x100_0193))
}
