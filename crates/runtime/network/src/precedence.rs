//! Keeps the routes of containers ahead of other programs' routing rules, such as a VPN's default route.
//!
//! A fixed priority is not enough: a rule that is added without one, as wg-quick does, comes before all others. The result
//! follows from the state of the kernel alone, so all agents of a machine agree.

use std::collections::BTreeSet;
use std::io;

use ipnet::Ipv4Net;
use libc::{RT_TABLE_MAIN, RTM_DELRULE, RTM_GETRULE, RTM_NEWRULE};

use crate::guard::{FR_ACT_TO_TBL, FRA_DST, FRA_PRIORITY, FRA_PROTOCOL, PROTOCOL, header};
use crate::netlink::{ACK, CREATE, EXCLUSIVE, Messages, Socket, attribute, number};
use crate::options::PREFIX;
use crate::route;

/// Before the rules of `guard.rs`, which would drop replies from outside.
const USUAL: u32 = 32_750;

/// The priority for the overlay's rules, given the dump of all rules. The next one is for those of this module.
pub(crate) fn first(rules: &[Vec<u8>]) -> u32 {
    let foreign = rules
        .iter()
        .filter_map(|rule| rule.get(12..))
        .filter(|it| attribute(it, FRA_PROTOCOL) != Some(&[PROTOCOL]));
    let priorities = foreign.filter_map(|it| number(attribute(it, FRA_PRIORITY)?));
    priorities.filter(|priority| *priority > 2).map(|priority| priority - 2).fold(USUAL, u32::min)
}

/// A priority, and a subnet that is looked up in the main table.
type Rule = (u32, Ipv4Net);

fn read(content: &[u8]) -> Option<Rule> {
    let (header, attributes) = content.split_at_checked(12)?;
    let priority = number(attribute(attributes, FRA_PRIORITY)?)?;
    let subnet = Ipv4Net::new(route::address(attribute(attributes, FRA_DST)?)?, header[1]).ok()?;
    let is_own = attribute(attributes, FRA_PROTOCOL)? == [PROTOCOL] && header[4] == RT_TABLE_MAIN;
    (is_own && priority <= USUAL).then_some((priority, subnet))
}

/// Adds and removes rules. A node without foreign rules gets none.
pub(crate) fn enforce(socket: &mut Socket) -> io::Result<()> {
    // A kernel without policy routing has no rules.
    let all = socket.dump(RTM_GETRULE, &header(0, 0, 0), |_| ()).unwrap_or_default();
    let (found, mut wanted) = (BTreeSet::from_iter(all.iter().filter_map(|it| read(it))), BTreeSet::new());
    if first(&all) < USUAL {
        let links = route::links(socket)?.into_iter().filter(|link| link.name.starts_with(PREFIX));
        let own = BTreeSet::from_iter(links.map(|link| Some(link.index)));
        let routes = route::routes(socket)?.into_iter().filter(|route| own.contains(&route.link));
        let subnets = Ipv4Net::aggregate(&routes.map(|route| route.to).collect());
        wanted.extend(subnets.into_iter().map(|subnet| (first(&all) + 1, subnet)));
    }
    // Stale rules go first: they could lead to the sink before the overlay's own rules apply.
    let stale = found.difference(&wanted).map(|rule| (rule, RTM_DELRULE, 0));
    let missing = wanted.difference(&found).map(|rule| (rule, RTM_NEWRULE, CREATE | EXCLUSIVE));
    for ((priority, subnet), kind, flags) in stale.chain(missing) {
        let mut messages = Messages::default();
        messages.add(kind, flags | ACK, &header(subnet.prefix_len(), RT_TABLE_MAIN, FR_ACT_TO_TBL), |rule| {
            rule.number(FRA_PRIORITY, *priority);
            rule.bytes(FRA_PROTOCOL, &[PROTOCOL]);
            rule.bytes(FRA_DST, &subnet.network().octets());
        });
        match socket.send(&mut messages) {
            // Another agent is doing the same.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EEXIST | libc::ENOENT)) => {}
            result => result?,
        }
    }
    Ok(())
}
