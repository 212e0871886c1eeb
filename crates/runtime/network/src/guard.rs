//! Routing rules that keep the node from routing between its own links.
//!
//! Replies to containers need `forwarding` on the node's links. The nftables rule that restricts it disappears with
//! `nft flush ruleset`, and the agent may not be running then. Routing rules are not part of the ruleset and outlive the
//! agent, so they repeat the restriction. `ip rule` shows:
//!
//! ```text
//! 32764: from all to 10.200.0.0/20 lookup main     for each agent's subnet; the destination is that after DNAT
//! 32764: from all iif eth0 lookup local            for each link that forwards only for containers
//! 32765: from all iif eth0 blackhole
//! ```
//!
//! They come last before the main table, because the operator's rules may deliver packets locally (VRFs, transparent
//! proxies), and dropping those would cut the node off. For the same reason the local table is looked up again: its own rule
//! can be moved behind these.
//!
//! The rules follow from the state of the kernel alone, so all agents of a machine maintain the same set.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use libc::{RT_TABLE_LOCAL, RT_TABLE_MAIN, RTM_DELRULE, RTM_GETRULE, RTM_NEWRULE, RTPROT_KERNEL};

use crate::netlink::{ACK, CREATE, EXCLUSIVE, Messages, Socket, attribute, number, text};
use crate::options::PREFIX;
use crate::route;

// From `include/uapi/linux/fib_rules.h`.
pub(crate) const FRA_DST: u16 = 1;
pub(crate) const FRA_IIFNAME: u16 = 3;
pub(crate) const FRA_PRIORITY: u16 = 6;
pub(crate) const FRA_PROTOCOL: u16 = 21;
pub(crate) const FR_ACT_TO_TBL: u8 = 1;
const FR_ACT_BLACKHOLE: u8 = 6;

const PASS: u32 = 32_764;
const DROP: u32 = 32_765;
/// systemd-networkd deletes all rules that it does not know, except those of this protocol.
pub(crate) const PROTOCOL: u8 = RTPROT_KERNEL;

/// Ordered as they must be added: no packet that should pass meets only the last.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    ToContainers(Ipv4Net),
    ToNode(String),
    DropRest(String),
}

/// Makes the rules fit `links`, which may forward to containers only. No links, no rules.
pub(crate) fn enforce(socket: &mut Socket, links: &[String]) -> io::Result<()> {
    crate::precedence::enforce(socket)?;
    let Some((found, wanted)) = compare(socket, links)? else {
        if !links.is_empty() {
            tracing::warn!(
                "the kernel lacks policy routing (CONFIG_IP_MULTIPLE_TABLES): if the nftables ruleset is flushed while the \
                 agent is stopped, this node routes between its networks"
            );
        }
        return Ok(());
    };
    // Another agent may be doing the same.
    let tolerate = |code, result: io::Result<()>| match result {
        Err(error) if error.raw_os_error() == Some(code) => Ok(()),
        result => result,
    };
    for rule in wanted.difference(&found) {
        tolerate(libc::EEXIST, rule.send(socket, RTM_NEWRULE, CREATE | EXCLUSIVE))?;
    }
    for rule in found.iter().rev().filter(|rule| !wanted.contains(rule)) {
        tolerate(libc::ENOENT, rule.send(socket, RTM_DELRULE, 0))?;
    }
    Ok(())
}

/// Whether [`enforce`] would change nothing.
pub(crate) fn is_enforced(socket: &mut Socket, links: &[String]) -> io::Result<bool> {
    Ok(compare(socket, links)?.is_none_or(|(found, wanted)| found == wanted))
}

/// The rules that exist and those that should; `None` if the kernel has no routing rules.
fn compare(socket: &mut Socket, links: &[String]) -> io::Result<Option<(BTreeSet<Rule>, BTreeSet<Rule>)>> {
    // Before the subnets: another agent creates its link first, so a new rule of it is never taken for a stale one.
    let all = match socket.dump(RTM_GETRULE, &header(0, 0, 0), |_| ()) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EAFNOSUPPORT)) => {
            Vec::new()
        }
        all => all?,
    };
    if all.is_empty() {
        return Ok(None);
    }
    let found = all.iter().filter_map(|content| Rule::read(content)).collect();
    let mut wanted: BTreeSet<Rule> =
        links.iter().flat_map(|link| [Rule::ToNode(link.clone()), Rule::DropRest(link.clone())]).collect();
    if !links.is_empty() {
        let mut gateways = route::links(socket)?;
        gateways.retain(|link| link.name.starts_with(PREFIX));
        let mut addresses = route::addresses(socket)?;
        // The links of named networks have single addresses, and rules of their own.
        addresses.retain(|(index, address)| {
            address.prefix_len() < 32 && gateways.iter().any(|link| link.index == *index)
        });
        wanted.extend(addresses.iter().map(|(_, address)| Rule::ToContainers(address.trunc())));
    }
    Ok(Some((found, wanted)))
}

impl Rule {
    /// `None` if the rule is not proffer's.
    fn read(content: &[u8]) -> Option<Self> {
        let (header, attributes) = content.split_at_checked(12)?;
        if attribute(attributes, FRA_PROTOCOL)? != [PROTOCOL] {
            return None;
        }
        let link = || attribute(attributes, FRA_IIFNAME).map(text);
        match (number(attribute(attributes, FRA_PRIORITY)?)?, header[7], header[4]) {
            (PASS, FR_ACT_TO_TBL, RT_TABLE_MAIN) => {
                let address = <[u8; 4]>::try_from(attribute(attributes, FRA_DST)?).ok()?;
                Ipv4Net::new(Ipv4Addr::from(address), header[1]).ok().map(Self::ToContainers)
            }
            (PASS, FR_ACT_TO_TBL, RT_TABLE_LOCAL) => link().map(Self::ToNode),
            (DROP, FR_ACT_BLACKHOLE, _) => link().map(Self::DropRest),
            _ => None,
        }
    }

    fn send(&self, socket: &mut Socket, kind: u16, flags: u16) -> io::Result<()> {
        let (priority, header) = match self {
            Self::ToContainers(subnet) => (PASS, header(subnet.prefix_len(), RT_TABLE_MAIN, FR_ACT_TO_TBL)),
            Self::ToNode(_) => (PASS, header(0, RT_TABLE_LOCAL, FR_ACT_TO_TBL)),
            Self::DropRest(_) => (DROP, header(0, 0, FR_ACT_BLACKHOLE)),
        };
        let mut messages = Messages::default();
        messages.add(kind, flags | ACK, &header, |rule| {
            rule.number(FRA_PRIORITY, priority);
            rule.bytes(FRA_PROTOCOL, &[PROTOCOL]);
            match self {
                Self::ToContainers(subnet) => rule.bytes(FRA_DST, &subnet.network().octets()),
                Self::ToNode(link) | Self::DropRest(link) => rule.text(FRA_IIFNAME, link),
            }
        });
        socket.send(&mut messages)
    }
}

/// `struct fib_rule_hdr`.
pub(crate) fn header(destination_prefix: u8, table: u8, action: u8) -> [u8; 12] {
    [libc::AF_INET as u8, destination_prefix, 0, 0, table, 0, 0, action, 0, 0, 0, 0]
}
