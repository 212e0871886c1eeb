//! What an agent may set, and the names that follow from its own.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use ipnet::Ipv4Net;

use crate::{Error, Redirect};

/// The beginning of every name that the crate gives to a link or a table.
pub(crate) const PREFIX: &str = "proffer-";
/// A link's name has at most 15 bytes.
const SHORT_NAME_MAX: usize = 7;
const NAME_MAX: usize = 64;
/// The directory is part of a link's alias, which has at most 255 bytes.
const DIRECTORY_MAX: usize = 200;
/// A whole subnet of containers is smaller than this prefix only if the operator wants it.
const PREFIXES: std::ops::RangeInclusive<u8> = 8..=28;
/// Every IPv4 host takes packets of 576 bytes; more than 65,535 do not fit into a packet.
const MTUS: std::ops::RangeInclusive<u32> = 576..=65_535;

/// How an agent's containers are connected.
#[derive(Clone, Debug)]
pub struct Options {
    /// Tells the agents of a machine apart: 1 to 64 of `a-z`, `0-9` and `-`. It must not change while the agent has
    /// containers.
    pub name: String,
    /// Where the crate writes down what it has made. The directory is made if it is missing, belongs to this agent's
    /// [`Maker`](crate::Maker) alone, and lies on a tmpfs: what it describes does not survive a reboot either.
    pub directory: PathBuf,
    /// The containers' addresses. Without it a `/20` of a private range is chosen that overlaps no address and no route
    /// of the machine, the same one each time as long as it is free. A change counts when the agent starts without
    /// containers.
    pub subnet: Option<Ipv4Net>,
    /// The largest packet. Without it, that of the machine's default route.
    pub mtu: Option<u32>,
    /// The link-local addresses (169.254.0.0/16) that containers reach. That is where clouds give a machine its
    /// credentials, so the default is none. DNS and NTP always pass.
    pub link_local: crate::LinkLocal,
    /// Addresses that lead containers to servers on the node's loopback.
    pub redirects: Vec<Redirect>,
}

/// Reads an [`Options::subnet`] as people type it.
///
/// # Errors
/// With what it must be.
pub fn parse_subnet(text: &str) -> Result<Ipv4Net, String> {
    let subnet = text.trim().parse().ok().filter(|subnet| is_usable(*subnet));
    subnet.ok_or_else(|| format!("must be {SUBNET_WANTED}"))
}

const SUBNET_WANTED: &str =
    "the first address of a network of unicast addresses, and a prefix from 8 to 28, such as 10.200.0.0/20";

fn is_usable(subnet: Ipv4Net) -> bool {
    let first = subnet.network();
    let is_unicast = !first.is_loopback() && !first.is_link_local() && (1..224).contains(&first.octets()[0]);
    is_unicast && subnet == subnet.trunc() && PREFIXES.contains(&subnet.prefix_len())
}

impl Options {
    /// The defaults for an agent of this name that keeps its records in `directory`.
    pub fn new(name: impl Into<String>, directory: impl Into<PathBuf>) -> Self {
        Self {
            name: name.into(),
            directory: directory.into(),
            subnet: None,
            mtu: None,
            link_local: crate::LinkLocal::default(),
            redirects: Vec::new(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let invalid = |option, value: String, wanted| Err(Error::Option { option, value, wanted });
        let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        if !(1..=NAME_MAX).contains(&self.name.len()) || !self.name.bytes().all(allowed) {
            return invalid("name", self.name.clone(), "1 to 64 of a-z, 0-9 and -");
        }
        if self.directory.as_os_str().len() > DIRECTORY_MAX {
            return invalid("directory", self.directory.display().to_string(), "at most 200 bytes long");
        }
        if let Some(mtu) = self.mtu.filter(|mtu| !MTUS.contains(mtu)) {
            return invalid("MTU", mtu.to_string(), "576 to 65535");
        }
        if let Some(subnet) = self.subnet.filter(|subnet| !is_usable(*subnet)) {
            return invalid("subnet", subnet.to_string(), SUBNET_WANTED);
        }
        Ok(())
    }

    /// The agent's table of nftables.
    pub(crate) fn table(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }

    /// The node's end of the link on which all containers are.
    pub(crate) fn gateway_link(&self) -> String {
        format!("{PREFIX}{}", self.short_name())
    }

    /// The containers' end. No agent's name has the `_`.
    pub(crate) fn lower_link(&self) -> String {
        format!("proffer_{}", self.short_name())
    }

    /// The name if a link's name has room for it, otherwise 35 bits of its hash. Their digits are upper case, so that
    /// no name looks like the hash of another.
    fn short_name(&self) -> String {
        if self.name.len() <= SHORT_NAME_MAX {
            return self.name.clone();
        }
        const DIGITS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
        let hash = self.hash();
        (0..SHORT_NAME_MAX).map(|n| char::from(DIGITS[(hash >> (5 * n)) as usize % 32])).collect()
    }

    /// FNV-1a of the name. Programs of all versions must agree on it.
    pub(crate) fn hash(&self) -> u64 {
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        self.name.bytes().fold(0xcbf2_9ce4_8422_2325, step)
    }
}

/// Chooses the containers' subnet: the first that overlaps nothing in `taken`, from a place on that depends on the
/// agent's name, so that agents which start at the same time do not choose the same.
pub(crate) fn choose_subnet(taken: &[Ipv4Net], hash: u64) -> Option<Ipv4Net> {
    // The upper half of 10.0.0.0/8 first: people and clouds count from below, and Docker takes the other two ranges.
    const RANGES: [([u8; 4], u32); 4] =
        [([10, 128, 0, 0], 2048), ([10, 0, 0, 0], 2048), ([172, 16, 0, 0], 256), ([192, 168, 0, 0], 16)];
    let subnets = RANGES.into_iter().flat_map(|(first, count)| {
        let start = u32::try_from(hash % u64::from(count)).expect("the count is small");
        (0..count).map(move |n| u32::from(Ipv4Addr::from(first)) + (start + n) % count * 4096)
    });
    subnets
        .map(|first| Ipv4Net::new_assert(first.into(), 20))
        .find(|subnet| !taken.iter().any(|other| overlap(other, subnet)))
}

/// Whether two networks have an address in common.
pub(crate) fn overlap(one: &Ipv4Net, other: &Ipv4Net) -> bool {
    one.contains(&other.network()) || other.contains(&one.network())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(name: &str) -> Options {
        Options::new(name, "/run/x")
    }

    #[test]
    fn names_of_links_have_at_most_15_bytes_and_differ() {
        let names =
            ["a", "default", "default2", "a-name-that-no-link-can-have", "a-name-that-no-link-can-hawe"];
        let mut links: Vec<String> = names
            .iter()
            .flat_map(|name| [options(name).gateway_link(), options(name).lower_link()])
            .collect();
        assert!(links.iter().all(|link| link.len() <= 15), "{links:?}");
        assert_eq!(links[..4], ["proffer-a", "proffer_a", "proffer-default", "proffer_default"]);
        links.sort();
        links.dedup();
        assert_eq!(links.len(), 10);
    }

    #[test]
    fn what_cannot_be_is_refused_by_its_name() {
        let long = "a".repeat(65);
        for name in ["", "A", "a_b", "a/b", "a b", "é", &long] {
            assert!(options(name).check().unwrap_err().to_string().contains("name"), "{name}");
        }
        for subnet in
            ["10.0.0.1/20", "10.0.0.0/29", "127.0.0.0/20", "169.254.0.0/20", "224.0.0.0/20", "0.0.0.0/8"]
        {
            let options = Options { subnet: Some(subnet.parse().unwrap()), ..options("a") };
            assert!(options.check().unwrap_err().to_string().contains(subnet), "{subnet}");
        }
        let directory = format!("/run/{}", "x".repeat(196)).into();
        assert!(Options { directory, ..options("a") }.check().unwrap_err().to_string().contains("200 bytes"));
        for mtu in [0, 575, 65_536] {
            assert!(Options { mtu: Some(mtu), ..options("a") }.check().is_err(), "{mtu}");
        }
        let subnet = Some("192.168.7.0/24".parse().unwrap());
        Options { subnet, mtu: Some(1400), ..options(&"a".repeat(64)) }.check().unwrap();
    }

    #[test]
    fn the_chosen_subnet_is_free_and_stays_the_same() {
        let taken = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<Ipv4Net>>();
        let first = choose_subnet(&[], 7).unwrap();
        assert_eq!(first, choose_subnet(&[], 7).unwrap());
        assert_ne!(first, choose_subnet(&[], 8).unwrap());
        // A single address of it is enough, and so is a network around it.
        let address = format!("{}/32", first.broadcast());
        assert_ne!(first, choose_subnet(&taken(&[&address]), 7).unwrap());
        let other = choose_subnet(&taken(&["10.0.0.0/8"]), 7).unwrap();
        assert!("172.16.0.0/12".parse::<Ipv4Net>().unwrap().contains(&other), "{other}");
        let last = choose_subnet(&taken(&["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/17"]), 7).unwrap();
        assert!("192.168.128.0/17".parse::<Ipv4Net>().unwrap().contains(&last), "{last}");
        assert_eq!(choose_subnet(&taken(&["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"]), 7), None);
    }
}
