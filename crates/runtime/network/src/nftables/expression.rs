//! Rules of nf_tables: lists of expressions, which load values into registers and compare them. The first that does not
//! match ends the rule.
//!
//! The numbers are those of `include/uapi/linux/netfilter/nf_tables.h`; `nft --debug=netlink` prints a rule in this
//! form.

use ipnet::Ipv4Net;
use libc::{NFPROTO_IPV4, NFT_CMP_EQ, NFT_CMP_NEQ, NFT_REG_1, NFT_REG_VERDICT};

use crate::netlink::Attributes;
use crate::{Protocol, Redirect};

const NFTA_LIST_ELEM: u16 = 1;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
const NFTA_DATA_VALUE: u16 = 1;
const NFTA_DATA_VERDICT: u16 = 2;
const NFTA_VERDICT_CODE: u16 = 1;
const NFTA_LOOKUP_SET: u16 = 1;
const NFTA_LOOKUP_SREG: u16 = 2;
const NFTA_META_KEY: u16 = 2;
const NFTA_CT_KEY: u16 = 2;
/// `IP_CT_DIR_ORIGINAL`: as the first packet had it.
const ORIGINAL: u8 = 0;
const REPLY: u8 = 1;
/// The second register of 4 bytes. What is loaded there follows what is in register 1.
const REGISTER_1_NEXT: u32 = 9;
const RTN_LOCAL: u32 = 2;
/// IPS_DST_NAT of `nf_conntrack_common.h`: the connection's destination was exchanged.
const DESTINATION_NAT: u32 = 1 << 5;
/// The states established (2) and related (4), as `nft_ct` numbers them.
const KNOWN: u32 = 2 | 4;

const NETWORK_HEADER: u32 = libc::NFT_PAYLOAD_NETWORK_HEADER as u32;
const TRANSPORT_HEADER: u32 = libc::NFT_PAYLOAD_TRANSPORT_HEADER as u32;

/// What happens to a packet that a rule matches.
#[derive(Clone, Copy)]
pub(super) enum Verdict {
    Drop = 0,
    Accept = 1,
}

/// Which link a packet came by or leaves by.
#[derive(Clone, Copy)]
pub(super) enum Way {
    In,
    Out,
}

/// Which address of a packet.
#[derive(Clone, Copy)]
pub(super) enum End {
    Source,
    Destination,
    /// Who opened its connection.
    Client,
    /// Who accepted its connection, after any redirection.
    Server,
    /// Where its connection was sent, before any redirection.
    FirstDestination,
}

/// The expressions of one rule.
pub(super) struct Rule<'a, 'b>(pub(super) &'a mut Attributes<'b>);

impl Rule<'_, '_> {
    /// The link is, or is not, this one.
    pub(super) fn link(&mut self, way: Way, is: bool, name: &str) -> &mut Self {
        let mut whole = [0; libc::IFNAMSIZ];
        whole[..name.len()].copy_from_slice(name.as_bytes());
        self.link_bytes(way, is, &whole)
    }

    /// The link's name does not begin so.
    pub(super) fn link_outside(&mut self, way: Way, prefix: &str) -> &mut Self {
        self.link_bytes(way, false, prefix.as_bytes())
    }

    /// The link's name begins so.
    pub(super) fn link_inside(&mut self, way: Way, prefix: &str) -> &mut Self {
        self.link_bytes(way, true, prefix.as_bytes())
    }

    fn link_bytes(&mut self, way: Way, is: bool, name: &[u8]) -> &mut Self {
        self.meta(match way {
            Way::In => libc::NFT_META_IIFNAME,
            Way::Out => libc::NFT_META_OIFNAME,
        });
        self.compare(is, name)
    }

    /// It is an IPv4 packet with this address in, or not in, a network.
    pub(super) fn address(&mut self, end: End, is: bool, network: Ipv4Net) -> &mut Self {
        self.load_address(end);
        self.mask(network.netmask().octets());
        self.compare(is, &network.network().octets())
    }

    /// It is an IPv4 packet with this address in, or not in, a set.
    pub(super) fn listed(&mut self, end: End, is: bool, set: &str) -> &mut Self {
        const NFTA_LOOKUP_FLAGS: u16 = 5;
        self.load_address(end);
        self.expression("lookup", |data| {
            data.text(NFTA_LOOKUP_SET, set);
            data.network_number(NFTA_LOOKUP_SREG, NFT_REG_1 as u32);
            data.network_number(NFTA_LOOKUP_FLAGS, if is { 0 } else { libc::NFT_LOOKUP_F_INV as u32 });
        });
        self
    }

    fn load_address(&mut self, end: End) {
        self.ipv4();
        match end {
            End::Source => self.payload(NETWORK_HEADER, 12, 4, NFT_REG_1 as u32),
            End::Destination => self.payload(NETWORK_HEADER, 16, 4, NFT_REG_1 as u32),
            End::Client => self.load_connection(libc::NFT_CT_SRC_IP, Some(ORIGINAL)),
            End::FirstDestination => self.load_connection(libc::NFT_CT_DST_IP, Some(ORIGINAL)),
            End::Server => self.load_connection(libc::NFT_CT_SRC_IP, Some(REPLY)),
        }
    }

    /// The server of its connection has one of these ports.
    pub(super) fn server_ports(&mut self, protocol: Protocol, first: u16, last: u16) -> &mut Self {
        // With the connection's protocol in place of the packet's, `nft` could not load a saved ruleset again.
        self.protocol(number(protocol));
        self.load_connection(libc::NFT_CT_PROTO_SRC, Some(REPLY));
        self.compare_by(libc::NFT_CMP_GTE, &first.to_be_bytes())
            .compare_by(libc::NFT_CMP_LTE, &last.to_be_bytes())
    }

    /// Matches one of `count` packets, at random. Unlike `numgen`, this needs no further kernel module.
    pub(super) fn one_in(&mut self, count: u32) -> &mut Self {
        self.meta(libc::NFT_META_PRANDOM);
        self.compare_by(libc::NFT_CMP_LTE, &(u32::MAX / count).to_be_bytes())
    }

    /// Its socket belongs to this Unix group.
    pub(super) fn socket_group(&mut self, gid: u32) -> &mut Self {
        self.meta(libc::NFT_META_SKGID);
        self.compare(true, &gid.to_ne_bytes())
    }

    /// Its socket belongs to one of these users.
    pub(super) fn socket_user(&mut self, uids: &std::ops::RangeInclusive<u32>) -> &mut Self {
        const NFTA_BYTEORDER_SREG: u16 = 1;
        const NFTA_BYTEORDER_DREG: u16 = 2;
        const NFTA_BYTEORDER_OP: u16 = 3;
        const NFTA_BYTEORDER_LEN: u16 = 4;
        const NFTA_BYTEORDER_SIZE: u16 = 5;
        self.meta(libc::NFT_META_SKUID);
        // Comparisons are bytewise.
        self.expression("byteorder", |data| {
            data.network_number(NFTA_BYTEORDER_SREG, NFT_REG_1 as u32);
            data.network_number(NFTA_BYTEORDER_DREG, NFT_REG_1 as u32);
            data.network_number(NFTA_BYTEORDER_OP, libc::NFT_BYTEORDER_HTON as u32);
            data.network_number(NFTA_BYTEORDER_LEN, 4);
            data.network_number(NFTA_BYTEORDER_SIZE, 4);
        });
        self.compare_by(libc::NFT_CMP_GTE, &uids.start().to_be_bytes())
            .compare_by(libc::NFT_CMP_LTE, &uids.end().to_be_bytes())
    }

    /// Translates its destination address, and keeps the port.
    pub(super) fn send_to(&mut self, address: std::net::Ipv4Addr) {
        self.immediate(NFT_REG_1 as u32, |data| data.bytes(NFTA_DATA_VALUE, &address.octets()));
        self.translate(libc::NFT_NAT_DNAT as u32, None);
    }

    /// It is an ICMP error about a connection.
    pub(super) fn icmp_error(&mut self) -> &mut Self {
        const RELATED: u32 = 4;
        self.protocol(libc::IPPROTO_ICMP as u8).connection(libc::NFT_CT_STATE, RELATED, true)
    }

    /// It is an ICMP message of another type. Only the first fragment has the type.
    pub(super) fn icmp_other_than(&mut self, kind: u8) -> &mut Self {
        self.protocol(libc::IPPROTO_ICMP as u8).payload(TRANSPORT_HEADER, 0, 1, NFT_REG_1 as u32);
        self.compare(false, &[kind])
    }

    /// It is an IPv4 packet whose header is longer than 20 bytes.
    pub(super) fn has_ip_options(&mut self) -> &mut Self {
        const VERSION_AND_LENGTH: u8 = 0x45;
        self.ipv4().payload(NETWORK_HEADER, 0, 1, NFT_REG_1 as u32);
        self.compare(false, &[VERSION_AND_LENGTH])
    }

    /// It comes from the client of its connection.
    pub(super) fn towards_server(&mut self) -> &mut Self {
        self.load_connection(libc::NFT_CT_DIRECTION, None);
        self.compare(true, &[ORIGINAL])
    }

    /// Its mark has this bit, or lacks it.
    pub(super) fn marked(&mut self, is: bool, bit: u32) -> &mut Self {
        self.meta(libc::NFT_META_MARK);
        self.mask(bit.to_ne_bytes());
        self.compare(!is, &[0; 4])
    }

    pub(super) fn connection_marked(&mut self, bit: u32) -> &mut Self {
        self.connection(libc::NFT_CT_MARK, bit, true)
    }

    /// Sets a bit of its mark.
    pub(super) fn mark(&mut self, bit: u32) {
        self.meta(libc::NFT_META_MARK);
        self.bitwise((!bit).to_ne_bytes(), bit.to_ne_bytes());
        self.store_mark();
    }

    pub(super) fn clear_mark(&mut self) {
        self.immediate(NFT_REG_1 as u32, |data| data.bytes(NFTA_DATA_VALUE, &[0; 4]));
        self.store_mark();
    }

    fn store_mark(&mut self) {
        const NFTA_META_SREG: u16 = 3;
        self.expression("meta", |data| {
            data.network_number(NFTA_META_KEY, libc::NFT_META_MARK as u32);
            data.network_number(NFTA_META_SREG, NFT_REG_1 as u32);
        });
    }

    /// Sets a bit of its connection's mark.
    pub(super) fn mark_connection(&mut self, bit: u32) {
        const NFTA_CT_SREG: u16 = 4;
        self.load_connection(libc::NFT_CT_MARK, None);
        self.bitwise((!bit).to_ne_bytes(), bit.to_ne_bytes());
        self.expression("ct", |data| {
            data.network_number(NFTA_CT_KEY, libc::NFT_CT_MARK as u32);
            data.network_number(NFTA_CT_SREG, NFT_REG_1 as u32);
        });
    }

    /// Another chain decides.
    pub(super) fn go_to(&mut self, chain: &str) {
        const NFTA_VERDICT_CHAIN: u16 = 2;
        self.immediate(NFT_REG_VERDICT as u32, |data| {
            data.nest(NFTA_DATA_VERDICT, |data| {
                data.network_number(NFTA_VERDICT_CODE, libc::NFT_GOTO as u32);
                data.text(NFTA_VERDICT_CHAIN, chain);
            });
        });
    }

    /// It is an IPv4 packet.
    pub(super) fn ipv4(&mut self) -> &mut Self {
        self.meta(libc::NFT_META_NFPROTO);
        self.compare(true, &[NFPROTO_IPV4 as u8])
    }

    pub(super) fn protocol(&mut self, protocol: u8) -> &mut Self {
        self.meta(libc::NFT_META_L4PROTO);
        self.compare(true, &[protocol])
    }

    pub(super) fn destination_port(&mut self, port: u16) -> &mut Self {
        self.payload(TRANSPORT_HEADER, 2, 2, NFT_REG_1 as u32);
        self.compare(true, &port.to_be_bytes())
    }

    /// It is for an address of this machine.
    pub(super) fn for_this_machine(&mut self) -> &mut Self {
        const NFTA_FIB_DREG: u16 = 1;
        const NFTA_FIB_RESULT: u16 = 2;
        const NFTA_FIB_FLAGS: u16 = 3;
        const ADDRESS_TYPE: u32 = 3;
        const DESTINATION: u32 = 2;
        self.expression("fib", |data| {
            data.network_number(NFTA_FIB_DREG, NFT_REG_1 as u32);
            data.network_number(NFTA_FIB_RESULT, ADDRESS_TYPE);
            data.network_number(NFTA_FIB_FLAGS, DESTINATION);
        });
        self.compare(true, &RTN_LOCAL.to_ne_bytes())
    }

    /// It belongs to a connection that was let through, or does not.
    pub(super) fn known(&mut self, is: bool) -> &mut Self {
        self.connection(libc::NFT_CT_STATE, KNOWN, is)
    }

    /// It belongs to a connection that was redirected, as to a mapped port, or does not.
    pub(super) fn redirected(&mut self, is: bool) -> &mut Self {
        self.connection(libc::NFT_CT_STATUS, DESTINATION_NAT, is)
    }

    fn connection(&mut self, key: i32, bits: u32, any: bool) -> &mut Self {
        self.load_connection(key, None);
        self.mask(bits.to_ne_bytes());
        self.compare(!any, &[0; 4])
    }

    pub(super) fn verdict(&mut self, verdict: Verdict) {
        self.immediate(NFT_REG_VERDICT as u32, |data| {
            data.nest(NFTA_DATA_VERDICT, |data| data.network_number(NFTA_VERDICT_CODE, verdict as u32));
        });
    }

    /// Its protocol and port lead, by a map, to another address and port.
    pub(super) fn redirect_by(&mut self, map: &str) {
        const NFTA_LOOKUP_DREG: u16 = 3;
        self.meta(libc::NFT_META_L4PROTO);
        self.payload(TRANSPORT_HEADER, 2, 2, REGISTER_1_NEXT);
        self.expression("lookup", |data| {
            data.text(NFTA_LOOKUP_SET, map);
            data.network_number(NFTA_LOOKUP_SREG, NFT_REG_1 as u32);
            data.network_number(NFTA_LOOKUP_DREG, NFT_REG_1 as u32);
        });
        self.translate(libc::NFT_NAT_DNAT as u32, Some(REGISTER_1_NEXT));
    }

    /// If `redirect` applies to it, it goes to that server.
    pub(super) fn redirect(&mut self, redirect: &Redirect) {
        self.address(End::Destination, true, redirect.from).protocol(number(redirect.protocol));
        if let Some(port) = redirect.port {
            self.destination_port(port);
        }
        let (address, port) = (redirect.to.ip().octets(), redirect.to.port().to_be_bytes());
        self.immediate(NFT_REG_1 as u32, |data| data.bytes(NFTA_DATA_VALUE, &address));
        self.immediate(libc::NFT_REG_2 as u32, |data| data.bytes(NFTA_DATA_VALUE, &port));
        self.translate(libc::NFT_NAT_DNAT as u32, Some(libc::NFT_REG_2 as u32));
    }

    /// It comes from this address from now on.
    pub(super) fn come_from(&mut self, address: std::net::Ipv4Addr) {
        self.immediate(NFT_REG_1 as u32, |data| data.bytes(NFTA_DATA_VALUE, &address.octets()));
        self.translate(libc::NFT_NAT_SNAT as u32, None);
    }

    /// It comes from now on from the address to which it was sent before it was redirected.
    pub(super) fn come_from_first_destination(&mut self) {
        self.load_connection(libc::NFT_CT_DST_IP, Some(ORIGINAL));
        self.translate(libc::NFT_NAT_SNAT as u32, None);
    }

    /// It comes from now on from this machine's address on the link by which it leaves.
    pub(super) fn masquerade(&mut self) {
        self.expression("masq", |_| ());
    }

    /// The address is in register 1.
    fn translate(&mut self, kind: u32, port: Option<u32>) {
        const NFTA_NAT_TYPE: u16 = 1;
        const NFTA_NAT_FAMILY: u16 = 2;
        const NFTA_NAT_REG_ADDR_MIN: u16 = 3;
        const NFTA_NAT_REG_PROTO_MIN: u16 = 5;
        self.expression("nat", |data| {
            data.network_number(NFTA_NAT_TYPE, kind);
            data.network_number(NFTA_NAT_FAMILY, NFPROTO_IPV4 as u32);
            data.network_number(NFTA_NAT_REG_ADDR_MIN, NFT_REG_1 as u32);
            if let Some(register) = port {
                data.network_number(NFTA_NAT_REG_PROTO_MIN, register);
            }
        });
    }

    fn meta(&mut self, key: i32) {
        const NFTA_META_DREG: u16 = 1;
        self.expression("meta", |data| {
            data.network_number(NFTA_META_KEY, key as u32);
            data.network_number(NFTA_META_DREG, NFT_REG_1 as u32);
        });
    }

    fn payload(&mut self, base: u32, offset: u32, length: u32, register: u32) {
        const NFTA_PAYLOAD_DREG: u16 = 1;
        const NFTA_PAYLOAD_BASE: u16 = 2;
        const NFTA_PAYLOAD_OFFSET: u16 = 3;
        const NFTA_PAYLOAD_LEN: u16 = 4;
        self.expression("payload", |data| {
            data.network_number(NFTA_PAYLOAD_DREG, register);
            data.network_number(NFTA_PAYLOAD_BASE, base);
            data.network_number(NFTA_PAYLOAD_OFFSET, offset);
            data.network_number(NFTA_PAYLOAD_LEN, length);
        });
    }

    fn load_connection(&mut self, key: i32, direction: Option<u8>) {
        const NFTA_CT_DREG: u16 = 1;
        const NFTA_CT_DIRECTION: u16 = 3;
        self.expression("ct", |data| {
            data.network_number(NFTA_CT_KEY, key as u32);
            data.network_number(NFTA_CT_DREG, NFT_REG_1 as u32);
            if let Some(direction) = direction {
                data.bytes(NFTA_CT_DIRECTION, &[direction]);
            }
        });
    }

    fn mask(&mut self, mask: [u8; 4]) {
        self.bitwise(mask, [0; 4]);
    }

    fn bitwise(&mut self, mask: [u8; 4], xor: [u8; 4]) {
        const NFTA_BITWISE_SREG: u16 = 1;
        const NFTA_BITWISE_DREG: u16 = 2;
        const NFTA_BITWISE_LEN: u16 = 3;
        const NFTA_BITWISE_MASK: u16 = 4;
        const NFTA_BITWISE_XOR: u16 = 5;
        self.expression("bitwise", |data| {
            data.network_number(NFTA_BITWISE_SREG, NFT_REG_1 as u32);
            data.network_number(NFTA_BITWISE_DREG, NFT_REG_1 as u32);
            data.network_number(NFTA_BITWISE_LEN, 4);
            data.nest(NFTA_BITWISE_MASK, |data| data.bytes(NFTA_DATA_VALUE, &mask));
            data.nest(NFTA_BITWISE_XOR, |data| data.bytes(NFTA_DATA_VALUE, &xor));
        });
    }

    fn compare(&mut self, equal: bool, value: &[u8]) -> &mut Self {
        self.compare_by(if equal { NFT_CMP_EQ } else { NFT_CMP_NEQ }, value)
    }

    fn compare_by(&mut self, operator: i32, value: &[u8]) -> &mut Self {
        const NFTA_CMP_SREG: u16 = 1;
        const NFTA_CMP_OP: u16 = 2;
        const NFTA_CMP_DATA: u16 = 3;
        self.expression("cmp", |data| {
            data.network_number(NFTA_CMP_SREG, NFT_REG_1 as u32);
            data.network_number(NFTA_CMP_OP, operator as u32);
            data.nest(NFTA_CMP_DATA, |data| data.bytes(NFTA_DATA_VALUE, value));
        });
        self
    }

    fn immediate(&mut self, register: u32, value: impl FnOnce(&mut Attributes<'_>)) {
        const NFTA_IMMEDIATE_DREG: u16 = 1;
        const NFTA_IMMEDIATE_DATA: u16 = 2;
        self.expression("immediate", |data| {
            data.network_number(NFTA_IMMEDIATE_DREG, register);
            data.nest(NFTA_IMMEDIATE_DATA, value);
        });
    }

    fn expression(&mut self, name: &str, data: impl FnOnce(&mut Attributes<'_>)) {
        self.0.nest(NFTA_LIST_ELEM, |expression| {
            expression.text(NFTA_EXPR_NAME, name);
            expression.nest(NFTA_EXPR_DATA, data);
        });
    }
}

pub(super) fn number(protocol: Protocol) -> u8 {
    (if protocol == Protocol::Tcp { libc::IPPROTO_TCP } else { libc::IPPROTO_UDP }) as u8
}
