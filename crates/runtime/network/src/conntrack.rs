//! Makes the kernel forget UDP conversations with a port, and the connections of an address.
//!
//! The kernel decides where a conversation goes at its first packet, and remembers it as long as packets come. A
//! program that sends to a port every few seconds would therefore never reach a container that was started later, and
//! would go on sending to one that has ended. TCP connections end by themselves: the container's kernel closes them.
//!
//! The numbers are those of `include/uapi/linux/netfilter/nfnetlink_conntrack.h` and `nf_internals.h`.

use std::io;
use std::net::Ipv4Addr;

use libc::{NFNL_SUBSYS_CTNETLINK, NFPROTO_IPV4};

use crate::netlink::{ACK, Attributes, Messages, Socket, attribute, attributes};

const IPCTNL_MSG_CT_GET: i32 = 1;
const IPCTNL_MSG_CT_DELETE: i32 = 2;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_DST_PORT: u16 = 3;
/// The filter looks at the protocol's number and the destination port.
const PROTOCOL_AND_PORT: u32 = 1 << 3 | 1 << 5;

/// `struct nfgenmsg`.
const HEADER: [u8; 4] = [NFPROTO_IPV4 as u8, 0, 0, 0];

/// Forgets every conversation that was begun with this UDP port of the node.
pub(crate) fn forget(socket: &mut Socket, port: u16) -> io::Result<()> {
    let mut messages = Messages::default();
    messages.add(message(IPCTNL_MSG_CT_DELETE), ACK, &HEADER, |query| begun_with(query, port));
    match socket.send(&mut messages) {
        // Older kernels take this for the name of one conversation, with half of it missing.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => forget_each(socket, port),
        result => result,
    }
}

/// The same for kernels that only list by a filter, such as Linux 6.1. They take some milliseconds, whatever they find.
fn forget_each(socket: &mut Socket, port: u16) -> io::Result<()> {
    let conversations = socket.dump(message(IPCTNL_MSG_CT_GET), &HEADER, |query| begun_with(query, port))?;
    delete(socket, conversations.iter())
}

/// An entry of conntrack.
pub(crate) struct Connection {
    pub(crate) client: Ipv4Addr,
    /// Before any translation.
    pub(crate) destination: Ipv4Addr,
    pub(crate) server: Ipv4Addr,
    /// It is TCP, and the server has responded.
    pub(crate) is_established: bool,
}

impl Connection {
    fn read(content: &[u8]) -> Option<Self> {
        const CTA_TUPLE_REPLY: u16 = 2;
        const CTA_STATUS: u16 = 3;
        const CTA_TUPLE_IP: u16 = 1;
        const CTA_IP_V4_SRC: u16 = 1;
        const CTA_IP_V4_DST: u16 = 2;
        const IPS_SEEN_REPLY: u8 = 2;
        let nested = |path: &[u16]| {
            path.iter().try_fold(content.get(HEADER.len()..)?, |outer, kind| attribute(outer, *kind))
        };
        let address = |direction, end| crate::route::address(nested(&[direction, CTA_TUPLE_IP, end])?);
        let is_tcp = nested(&[CTA_TUPLE_ORIG, CTA_TUPLE_PROTO, CTA_PROTO_NUM])? == [libc::IPPROTO_TCP as u8];
        Some(Self {
            client: address(CTA_TUPLE_ORIG, CTA_IP_V4_SRC)?,
            destination: address(CTA_TUPLE_ORIG, CTA_IP_V4_DST)?,
            server: address(CTA_TUPLE_REPLY, CTA_IP_V4_SRC)?,
            is_established: is_tcp && nested(&[CTA_STATUS])?.last()? & IPS_SEEN_REPLY != 0,
        })
    }
}

pub(crate) fn forget_where(socket: &mut Socket, is_stale: impl Fn(Connection) -> bool) -> io::Result<()> {
    let all = socket.dump(message(IPCTNL_MSG_CT_GET), &HEADER, |_| ())?;
    delete(socket, all.iter().filter(|content| Connection::read(content).is_some_and(&is_stale)))
}

fn delete<'a>(socket: &mut Socket, conversations: impl Iterator<Item = &'a Vec<u8>>) -> io::Result<()> {
    for conversation in conversations {
        let mut messages = Messages::default();
        messages.add(message(IPCTNL_MSG_CT_DELETE), ACK, &HEADER, |name| {
            for (kind, value) in attributes(conversation.get(HEADER.len()..).unwrap_or_default()) {
                match kind {
                    CTA_TUPLE_ORIG => name.nest_after(kind, value, |_| ()),
                    CTA_ID | CTA_ZONE => name.bytes(kind, value),
                    _ => (),
                }
            }
        });
        match socket.send(&mut messages) {
            Err(error) if error.raw_os_error() != Some(libc::ENOENT) => return Err(error),
            // It had ended meanwhile.
            _ => (),
        }
    }
    Ok(())
}

fn begun_with(query: &mut Attributes<'_>, port: u16) {
    query.nest(CTA_TUPLE_ORIG, |tuple| {
        tuple.nest(CTA_TUPLE_PROTO, |protocol| {
            protocol.bytes(CTA_PROTO_NUM, &[libc::IPPROTO_UDP as u8]);
            protocol.bytes(CTA_PROTO_DST_PORT, &port.to_be_bytes());
        });
    });
    query.nest(CTA_FILTER, |filter| filter.number(CTA_FILTER_ORIG_FLAGS, PROTOCOL_AND_PORT));
}

const fn message(kind: i32) -> u16 {
    ((NFNL_SUBSYS_CTNETLINK << 8) | kind) as u16
}
