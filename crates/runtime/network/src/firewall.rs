//! Finds the rules of other firewalls that drop the containers' traffic.
//!
//! A packet must pass every base chain of a hook, so proffer's table cannot accept what another table drops. Only the
//! operator can change that table.

use std::net::Ipv4Addr;

use crate::gateway::{self, Gateway, Sockets};
use crate::nftables::foreign::Ruleset;
use crate::nftables::trace::{Interface, Packet};
use crate::options::PREFIX;
use crate::{Error, Options, Watch, route};

/// Stands for any public address. Nothing is sent there.
const REMOTE: Ipv4Addr = Ipv4Addr::new(11, 22, 33, 44);
const CLIENT_PORT: u16 = 49_152;
const OUTBOUND_PORT: u16 = 443;
const PUBLISHED_PORT: u16 = 80;

/// A base chain that drops or rejects the containers' traffic: by a rule, in a chain that it calls, or by its policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    /// The tool that manages the table: `firewalld`, `ufw`, `docker`, `iptables` or `nft`.
    pub tool: &'static str,
    /// `ip` or `inet`.
    pub family: &'static str,
    /// The table's name.
    pub table: String,
    /// The base chain's name.
    pub chain: String,
}

/// Calls `report` whenever the chains that drop the traffic of this agent's containers have changed; initially there are none.
/// Changes nothing on the node, and works before the first container.
///
/// # Errors
/// If the kernel has no netfilter, or the caller is not root.
pub fn watch_firewall(
    options: Options,
    mut report: impl FnMut(&[Blocker]) + Send + 'static,
) -> Result<Watch, Error> {
    let mut sockets = Sockets::open()?;
    let mut known = Vec::new();
    Watch::start("inspect the node's firewall", move |changes| {
        if changes.exceed(|table| table.starts_with(PREFIX)) {
            let found = blockers(&mut sockets, &options)?;
            if found != known {
                report(&found);
                known = found;
            }
        }
        Ok(())
    })
}

pub(crate) fn blockers(sockets: &mut Sockets, options: &Options) -> Result<Vec<Blocker>, Error> {
    let ruleset =
        Ruleset::read(&mut sockets.netfilter).map_err(Error::kernel("list the rules of nftables"))?;
    if ruleset.tables.is_empty() {
        return Ok(Vec::new());
    }
    let packets = packets(sockets, options)?;
    let mut found = Vec::new();
    for table in &ruleset.tables {
        let drops = |chain: &&String| packets.iter().any(|packet| table.drops(chain, packet));
        found.extend(table.forward.iter().filter(drops).map(|chain| {
            let has = |chain| table.chains.contains_key(chain);
            let tool = match (table.family, table.name.as_str(), chain.as_str()) {
                (_, "firewalld", _) => "firewalld",
                ("ip", "filter", "FORWARD") if has("ufw-user-forward") => "ufw",
                ("ip", "filter", "FORWARD") if has("DOCKER-USER") => "docker",
                ("ip", "filter" | "mangle" | "security", "FORWARD") => "iptables",
                _ => "nft",
            };
            Blocker { tool, family: table.family, table: table.name.clone(), chain: chain.clone() }
        }));
    }
    Ok(found)
}

/// Both directions of a connection from a container, and of one to a published port, over the link of the default route.
fn packets(sockets: &mut Sockets, options: &Options) -> Result<[Packet; 4], Error> {
    let listed = "list the node's addresses and routes";
    let links = route::links(&mut sockets.route).map_err(Error::kernel(listed))?;
    let addresses = route::addresses(&mut sockets.route).map_err(Error::kernel(listed))?;
    let routes = route::routes(&mut sockets.route).map_err(Error::kernel(listed))?;
    let name = options.gateway_link();
    let index = links.iter().find(|link| link.name == name).map_or(0, |link| link.index);
    let subnet = match addresses.iter().find(|(link, _)| *link == index) {
        Some((_, address)) => address.trunc(),
        // If none can be chosen, that is reported with the first container.
        None => (Gateway::new(options).choose(&mut sockets.route, options, &[]))
            .map_or(gateway::TRIAL_SUBNET, |shared| shared.subnet),
    };
    let inside = Interface { index, name };
    let widest = |link: &route::Link| {
        let own = routes.iter().filter(|route| route.link == Some(link.index));
        own.map(|route| route.to.prefix_len()).min()
    };
    let others = links.iter().filter(|link| !link.name.starts_with(PREFIX));
    let uplink = others.filter_map(|link| Some((widest(link)?, link))).min_by_key(|(prefix, _)| *prefix);
    let outside = uplink.map_or_else(Interface::default, |(_, link)| Interface {
        index: link.index,
        name: link.name.clone(),
    });
    let container = Ipv4Addr::from(u32::from(subnet.network()) + 2);
    let outbound = Packet {
        from: (inside.clone(), container, CLIENT_PORT),
        to: (outside.clone(), REMOTE, OUTBOUND_PORT),
        is_reply: false,
        is_published: false,
    };
    let inbound = Packet {
        from: (outside, REMOTE, CLIENT_PORT),
        to: (inside, container, PUBLISHED_PORT),
        is_reply: false,
        is_published: true,
    };
    Ok([outbound.reply(), inbound.reply(), outbound, inbound])
}
