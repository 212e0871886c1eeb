//! The overlay's links, routes and routing rules, by rtnetlink. The numbers are those of `include/uapi/linux/if_link.h`,
//! `rtnetlink.h`, `neighbour.h` and `fib_rules.h`.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use libc::{
    RT_SCOPE_LINK, RT_TABLE_MAIN, RTM_DELADDR, RTM_DELNEIGH, RTM_DELROUTE, RTM_DELRULE, RTM_GETROUTE,
    RTM_GETRULE, RTM_NEWLINK, RTM_NEWNEIGH, RTM_NEWROUTE, RTM_NEWRULE, RTN_UNICAST, RTN_UNSPEC,
};

use super::ROUTE_MARK;
use crate::guard::{self, FR_ACT_TO_TBL, FRA_DST, FRA_IIFNAME, FRA_PRIORITY, FRA_PROTOCOL};
use crate::netlink::{
    ACK, Attributes, CREATE, EXCLUSIVE, Messages, REPLACE, Socket, attribute, number, text,
};
use crate::route::{
    self, IFA_LOCAL, IFLA_ADDRESS, IFLA_IFALIAS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINKINFO,
    IFLA_MTU, Mac, NDA_DST, NDA_LLADDR, RTA_DST, RTA_GATEWAY, RTA_OIF, RTNH_F_ONLINK, VETH_INFO_PEER,
    address, link_header,
};

const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_LEARNING: u16 = 7;
const IFLA_VXLAN_PORT: u16 = 15;
const RTA_PRIORITY: u16 = 6;
const RTA_PREFSRC: u16 = 7;
const RTA_TABLE: u16 = 15;
const FRA_SRC: u16 = 2;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FRA_FWMASK: u16 = 16;
const FRA_IP_PROTO: u16 = 22;
const FRA_DPORT_RANGE: u16 = 24;
const FR_ACT_PROHIBIT: u8 = 8;

const VNI: u32 = 7_077;

fn send(
    socket: &mut Socket,
    kind: u16,
    flags: u16,
    header: &[u8],
    content: impl FnOnce(&mut Attributes<'_>),
) -> io::Result<()> {
    socket.send(Messages::default().add(kind, flags | ACK, header, content))
}

/// Treats the removal of what is gone as done.
fn removed(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH | libc::ENODEV)) => {
            Ok(())
        }
        result => result,
    }
}

/// Creates the VXLAN device, down.
pub(super) fn add_tunnel(
    socket: &mut Socket,
    name: &str,
    mac: Mac,
    source: Option<Ipv4Addr>,
    port: u16,
) -> io::Result<()> {
    send(socket, RTM_NEWLINK, CREATE | EXCLUSIVE, &link_header(0, false), |link| {
        link.text(IFLA_IFNAME, name);
        // udev replaces an address that the kernel has chosen.
        link.bytes(IFLA_ADDRESS, &mac);
        link.nest(IFLA_LINKINFO, |info| {
            info.text(IFLA_INFO_KIND, "vxlan");
            info.nest(IFLA_INFO_DATA, |data| {
                data.number(IFLA_VXLAN_ID, VNI);
                data.bytes(IFLA_VXLAN_LEARNING, &[0]);
                data.bytes(IFLA_VXLAN_PORT, &port.to_be_bytes());
                if let Some(source) = source {
                    data.bytes(IFLA_VXLAN_LOCAL, &source.octets());
                }
            });
        });
    })
}

/// Creates a device of the kernel's WireGuard, down.
pub(super) fn add_wireguard(socket: &mut Socket, name: &str) -> io::Result<()> {
    send(socket, RTM_NEWLINK, CREATE | EXCLUSIVE, &link_header(0, false), |link| {
        link.text(IFLA_IFNAME, name);
        link.nest(IFLA_LINKINFO, |info| info.text(IFLA_INFO_KIND, "wireguard"));
    })
}

/// Creates a pair of links, down. A sink resolves no addresses: it sends frames to its own, which the other end discards.
pub(super) fn add_pair(
    socket: &mut Socket,
    name: &str,
    lower: &str,
    mac: Mac,
    is_sink: bool,
) -> io::Result<()> {
    let mut header = link_header(0, false);
    let flags = if is_sink { libc::IFF_NOARP as u32 } else { 0 }.to_ne_bytes();
    header[8..].copy_from_slice(&[flags, flags].concat());
    send(socket, RTM_NEWLINK, CREATE | EXCLUSIVE, &header, |link| {
        link.text(IFLA_IFNAME, name);
        link.bytes(IFLA_ADDRESS, &mac);
        link.nest(IFLA_LINKINFO, |info| {
            info.text(IFLA_INFO_KIND, "veth");
            info.nest(IFLA_INFO_DATA, |data| {
                data.nest_after(VETH_INFO_PEER, &link_header(0, false), |peer| peer.text(IFLA_IFNAME, lower));
            });
        });
    })
}

/// Brings a link up. The kernel lowers the MTU of the macvlan links on it too.
pub(super) fn start_link(socket: &mut Socket, index: u32, mtu: u32, alias: &str) -> io::Result<()> {
    send(socket, RTM_NEWLINK, 0, &link_header(index, true), |link| {
        link.number(IFLA_MTU, mtu);
        link.bytes(IFLA_IFALIAS, alias.as_bytes());
    })
}

/// The kernel then drops the link's neighbours.
pub(super) fn set_mac(socket: &mut Socket, index: u32, mac: Mac) -> io::Result<()> {
    send(socket, RTM_NEWLINK, 0, &link_header(index, false), |link| link.bytes(IFLA_ADDRESS, &mac))
}

/// Makes `wanted` the only address of a link that has those in `found`.
pub(super) fn set_address(
    socket: &mut Socket,
    link: u32,
    found: &[Ipv4Net],
    wanted: Ipv4Addr,
) -> io::Result<()> {
    // First, because a link that loses its last address loses its neighbours.
    if !found.contains(&wanted.into()) {
        let mut messages = Messages::default();
        route::add_address(&mut messages, ACK, link, wanted.into());
        socket.send(&mut messages)?;
    }
    found.iter().filter(|other| **other != wanted.into()).try_for_each(|other| {
        let header = route::address_header(other.prefix_len(), link);
        send(socket, RTM_DELADDR, 0, &header, |address| address.bytes(IFA_LOCAL, &other.addr().octets()))
    })
}

/// `struct ndmsg` for an entry of a VXLAN device's forwarding database.
fn forwarding_header(link: u32) -> [u8; 12] {
    let mut header = route::neighbour_header(link, libc::NUD_PERMANENT);
    (header[0], header[10]) = (libc::AF_BRIDGE as u8, libc::NTF_SELF);
    header
}

/// Tells the tunnel that the node with the address `inner` is reached at `outer`.
pub(super) fn add_peer(
    socket: &mut Socket,
    link: u32,
    inner: Ipv4Addr,
    mac: Mac,
    outer: Ipv4Addr,
) -> io::Result<()> {
    let mut messages = Messages::default();
    route::add_neighbour(&mut messages, 0, link, route::Port { address: inner, mac });
    messages.add(RTM_NEWNEIGH, CREATE | REPLACE | ACK, &forwarding_header(link), |entry| {
        entry.bytes(NDA_LLADDR, &mac);
        entry.bytes(NDA_DST, &outer.octets());
    });
    socket.send(&mut messages)
}

pub(super) fn remove_peer(socket: &mut Socket, link: u32, inner: Ipv4Addr, mac: Mac) -> io::Result<()> {
    removed(send(socket, RTM_DELNEIGH, 0, &forwarding_header(link), |entry| entry.bytes(NDA_LLADDR, &mac)))?;
    route::disconnect(socket, link, inner)
}

/// A route of the overlay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route {
    /// It is in the main table, and not in the agent's.
    pub(super) is_sink: bool,
    pub(super) to: Ipv4Net,
    pub(super) link: u32,
    pub(super) via: Option<Ipv4Addr>,
}

impl Route {
    /// `None` unless it is the agent's, which has this `own` number.
    fn read(content: &[u8], own: u32) -> Option<Self> {
        let (header, attributes) = content.split_at_checked(12)?;
        let value = |kind| attribute(attributes, kind);
        let is_sink = header[4] == RT_TABLE_MAIN;
        (number(value(if is_sink { RTA_PRIORITY } else { RTA_TABLE })?)? == own).then_some(())?;
        let to = Ipv4Net::new(address(value(RTA_DST)?)?, header[1]).ok()?;
        Some(Self { is_sink, to, link: number(value(RTA_OIF)?)?, via: value(RTA_GATEWAY).and_then(address) })
    }

    fn send(&self, socket: &mut Socket, kind: u16, flags: u16, own: u32, source: Ipv4Addr) -> io::Result<()> {
        let mut header = route::route_header(if self.via.is_some() { RTNH_F_ONLINK } else { 0 }, RTN_UNICAST);
        header[1] = self.to.prefix_len();
        if self.via.is_none() {
            header[6] = RT_SCOPE_LINK;
        }
        send(socket, kind, flags, &header, |route| {
            route.bytes(RTA_DST, &self.to.network().octets());
            route.number(RTA_OIF, self.link);
            route.number(if self.is_sink { RTA_PRIORITY } else { RTA_TABLE }, own);
            if let Some(via) = self.via {
                route.bytes(RTA_GATEWAY, &via.octets());
            }
            if self.is_sink && kind == RTM_NEWROUTE {
                route.bytes(RTA_PREFSRC, &source.octets());
            }
        })
    }
}

/// Makes `wanted` the routes of the agent with this number, and returns those that it had besides. The node's own connections
/// come from `source`.
pub(super) fn set_routes(
    socket: &mut Socket,
    own: u32,
    source: Ipv4Addr,
    wanted: &BTreeSet<Route>,
) -> io::Result<Vec<Route>> {
    let all = socket.dump(RTM_GETROUTE, &route::route_header(0, RTN_UNSPEC), |_| ())?;
    let found: BTreeSet<Route> = all.iter().filter_map(|content| Route::read(content, own)).collect();
    for route in wanted.difference(&found) {
        route.send(socket, RTM_NEWROUTE, CREATE | REPLACE, own, source)?;
    }
    let stale: Vec<Route> = found.difference(wanted).copied().collect();
    stale.iter().try_for_each(|route| removed(route.send(socket, RTM_DELROUTE, 0, own, source)))?;
    Ok(stale)
}

/// A routing rule that leads to the agent's table.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// For packets that nftables has marked.
    Marked,
    /// For packets from a link that stay within a subnet.
    Within(String, Ipv4Net),
}

impl Rule {
    fn read(content: &[u8], table: u32) -> Option<Self> {
        let (header, attributes) = content.split_at_checked(12)?;
        (number(attribute(attributes, FRA_TABLE)?)? == table).then_some(())?;
        let Some(link) = attribute(attributes, FRA_IIFNAME) else { return Some(Self::Marked) };
        Some(Self::Within(
            text(link),
            Ipv4Net::new(address(attribute(attributes, FRA_DST)?)?, header[1]).ok()?,
        ))
    }

    fn send(&self, socket: &mut Socket, kind: u16, flags: u16, table: u32, priority: u32) -> io::Result<()> {
        let prefix = if let Self::Within(_, subnet) = self { subnet.prefix_len() } else { 0 };
        let mut header = guard::header(prefix, 0, FR_ACT_TO_TBL);
        header[2] = prefix;
        send(socket, kind, flags, &header, |rule| {
            rule.number(FRA_PRIORITY, priority);
            rule.number(FRA_TABLE, table);
            rule.bytes(FRA_PROTOCOL, &[guard::PROTOCOL]);
            match self {
                Self::Marked => {
                    [FRA_FWMARK, FRA_FWMASK].into_iter().for_each(|kind| rule.number(kind, ROUTE_MARK))
                }
                Self::Within(link, subnet) => {
                    rule.text(FRA_IIFNAME, link);
                    [FRA_SRC, FRA_DST]
                        .into_iter()
                        .for_each(|kind| rule.bytes(kind, &subnet.network().octets()));
                }
            }
        })
    }
}

/// Makes `wanted` the rules that lead to a table.
pub(super) fn set_rules(socket: &mut Socket, table: u32, wanted: &BTreeSet<Rule>) -> io::Result<()> {
    let all = socket.dump(RTM_GETRULE, &guard::header(0, 0, 0), |_| ())?;
    let read =
        |it: &Vec<u8>| Some((number(attribute(it.get(12..)?, FRA_PRIORITY)?)?, Rule::read(it, table)?));
    let (found, first) = (Vec::from_iter(all.iter().filter_map(read)), crate::precedence::first(&all));
    for rule in
        wanted.iter().filter(|rule| !found.iter().any(|(priority, it)| *priority == first && it == *rule))
    {
        rule.send(socket, RTM_NEWRULE, CREATE, table, first)?;
    }
    crate::precedence::enforce(socket)?;
    let mut stale = found.iter().filter(|(priority, rule)| *priority != first || !wanted.contains(rule));
    stale.try_for_each(|(priority, rule)| removed(rule.send(socket, RTM_DELRULE, 0, table, *priority)))
}

/// Makes every send to a UDP port fail in the socket's namespace.
pub(super) fn prohibit_udp_port(socket: &mut Socket, port: u16) -> io::Result<()> {
    send(socket, RTM_NEWRULE, CREATE, &guard::header(0, 0, FR_ACT_PROHIBIT), |rule| {
        rule.bytes(FRA_IP_PROTO, &[libc::IPPROTO_UDP as u8]);
        rule.bytes(FRA_DPORT_RANGE, &[port.to_ne_bytes(), port.to_ne_bytes()].concat());
    })
}
