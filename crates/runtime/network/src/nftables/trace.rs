//! Evaluates a foreign table for an imagined TCP packet, as the kernel would.
//!
//! Looking for `policy drop` is not enough: firewalld rejects with its last rule, and a warning must stop once the operator
//! has added a rule. A rule with an expression that is not known here is assumed not to match: such rules single out special
//! packets. Attribute numbers are those of `include/uapi/linux/netfilter/nf_tables.h`.

use std::net::Ipv4Addr;

use super::foreign::{Expression, NFTA_LOOKUP_SET, Table, field, name};
use crate::netlink::attribute;

const NFTA_DATA_VALUE: u16 = 1;
const NFTA_DATA_VERDICT: u16 = 2;
/// The verdict register and four data registers.
const REGISTER_BYTES: usize = 80;
/// The kernel rejects loops, but a listing may be inconsistent.
const JUMPS_MAX: usize = 10_000;
const DEPTH_MAX: usize = 64;
/// Connection states, which nftables and xtables number alike.
const ESTABLISHED: u32 = 1 << 1;
const NEW: u32 = 1 << 3;

#[derive(Clone, Default)]
pub(crate) struct Interface {
    pub(crate) index: u32,
    pub(crate) name: String,
}

/// A packet on the forward hook: after DNAT and before SNAT.
pub(crate) struct Packet {
    /// Link, address and port.
    pub(crate) from: (Interface, Ipv4Addr, u16),
    pub(crate) to: (Interface, Ipv4Addr, u16),
    /// Otherwise it opens its connection.
    pub(crate) is_reply: bool,
    /// Its connection is one to a published port.
    pub(crate) is_published: bool,
}

impl Packet {
    pub(crate) fn reply(&self) -> Self {
        Self { from: self.to.clone(), to: self.from.clone(), is_reply: true, is_published: self.is_published }
    }

    fn meta(&self, key: u32) -> Option<Vec<u8>> {
        let padded =
            |link: &Interface| link.name.bytes().chain([0; libc::IFNAMSIZ]).take(libc::IFNAMSIZ).collect();
        Some(match i32::try_from(key).ok()? {
            libc::NFT_META_PROTOCOL => (libc::ETH_P_IP as u16).to_be_bytes().into(),
            libc::NFT_META_MARK => vec![0; 4],
            libc::NFT_META_IIF => self.from.0.index.to_ne_bytes().into(),
            libc::NFT_META_OIF => self.to.0.index.to_ne_bytes().into(),
            libc::NFT_META_IIFNAME => padded(&self.from.0),
            libc::NFT_META_OIFNAME => padded(&self.to.0),
            libc::NFT_META_NFPROTO => vec![libc::NFPROTO_IPV4 as u8],
            libc::NFT_META_L4PROTO => vec![libc::IPPROTO_TCP as u8],
            _ => return None,
        })
    }

    fn state(&self) -> u32 {
        if self.is_reply { ESTABLISHED } else { NEW }
    }

    fn connection(&self, key: u32) -> Option<Vec<u8>> {
        // From `nf_conntrack_common.h`.
        const SEEN_REPLY_AND_CONFIRMED: u32 = 1 << 1 | 1 << 3;
        const SOURCE_NAT: u32 = 1 << 4;
        const DESTINATION_NAT: u32 = 1 << 5;
        let status = match (self.is_published, self.is_reply) {
            (true, false) => DESTINATION_NAT,
            (true, true) => DESTINATION_NAT | SEEN_REPLY_AND_CONFIRMED,
            (false, false) => 0,
            (false, true) => SOURCE_NAT | SEEN_REPLY_AND_CONFIRMED,
        };
        Some(match i32::try_from(key).ok()? {
            libc::NFT_CT_STATE => self.state().to_ne_bytes().into(),
            libc::NFT_CT_DIRECTION => vec![self.is_reply.into()],
            libc::NFT_CT_STATUS => status.to_ne_bytes().into(),
            libc::NFT_CT_MARK => vec![0; 4],
            _ => return None,
        })
    }

    fn header(&self, base: u32) -> Option<[u8; 20]> {
        const SYN: u8 = 0x02;
        const ACK: u8 = 0x10;
        let mut header = [0; 20];
        match i32::try_from(base).ok()? {
            libc::NFT_PAYLOAD_NETWORK_HEADER => {
                // Version and header length, total length, TTL, protocol.
                (header[0], header[3], header[8], header[9]) = (0x45, 40, 63, libc::IPPROTO_TCP as u8);
                header[12..16].copy_from_slice(&self.from.1.octets());
                header[16..].copy_from_slice(&self.to.1.octets());
            }
            libc::NFT_PAYLOAD_TRANSPORT_HEADER => {
                header[..2].copy_from_slice(&self.from.2.to_be_bytes());
                header[2..4].copy_from_slice(&self.to.2.to_be_bytes());
                (header[12], header[13]) = (0x50, if self.is_reply { SYN | ACK } else { SYN });
            }
            _ => return None,
        }
        Some(header)
    }

    /// Whether it passes a match of iptables-nft that has no native expression.
    fn passes_xtables(&self, data: &[u8]) -> Option<bool> {
        // `struct xt_conntrack_mtinfo3`, from `xt_conntrack.h`.
        const MATCH_FLAGS_AT: usize = 146;
        const INVERT_FLAGS_AT: usize = 148;
        const STATE_MASK_AT: usize = 150;
        const STATE: u32 = 1;
        const STATE_ALIAS: u32 = 1 << 13;
        const STATE_DNAT: u32 = 1 << 7;
        let info = attribute(data, 3)?;
        let short = |at: usize| Some(u32::from(u16::from_ne_bytes(info.get(at..at + 2)?.try_into().ok()?)));
        match name(data, 1)?.as_str() {
            "comment" | "limit" => Some(true),
            "conntrack" if short(MATCH_FLAGS_AT)? & !STATE_ALIAS == STATE => {
                let state = self.state() | if self.is_published { STATE_DNAT } else { 0 };
                Some((short(STATE_MASK_AT)? & state != 0) != (short(INVERT_FLAGS_AT)? & STATE != 0))
            }
            _ => None,
        }
    }
}

enum Verdict {
    /// On to the next expression, or at the end of a rule to the next rule.
    Continue,
    Accept,
    Drop,
    Jump(String),
    Goto(String),
    Return,
}

impl Table {
    /// Whether a base chain drops or rejects the packet.
    pub(crate) fn drops(&self, chain: &str, packet: &Packet) -> bool {
        let rules = |chain: &str| self.chains.get(chain).map_or(&[][..], |chain| &chain.rules).iter();
        let (mut stack, mut jumps) = (vec![rules(chain)], 0);
        while let Some(rest) = stack.last_mut() {
            match rest.next().map_or(Verdict::Return, |rule| self.verdict(rule, packet)) {
                Verdict::Continue => {}
                Verdict::Accept => return false,
                Verdict::Drop => return true,
                Verdict::Return => drop(stack.pop()),
                Verdict::Goto(next) => (*rest, jumps) = (rules(&next), jumps + 1),
                Verdict::Jump(next) => {
                    stack.push(rules(&next));
                    jumps += 1;
                }
            }
            if jumps > JUMPS_MAX || stack.len() > DEPTH_MAX {
                return false;
            }
        }
        self.chains.get(chain).is_some_and(|chain| chain.drops_by_policy)
    }

    fn verdict(&self, rule: &[Expression], packet: &Packet) -> Verdict {
        let mut registers = Registers([0; REGISTER_BYTES]);
        for expression in rule {
            match self.evaluate(expression, packet, &mut registers) {
                Some(Verdict::Continue) => {}
                Some(verdict) => return verdict,
                None => break,
            }
        }
        Verdict::Continue
    }

    /// `None` if the rule does not match.
    fn evaluate(
        &self,
        expression: &Expression,
        packet: &Packet,
        registers: &mut Registers,
    ) -> Option<Verdict> {
        let data = expression.data.as_slice();
        let number = |kind| field(data, kind);
        let value = |kind| attribute(attribute(data, kind)?, NFTA_DATA_VALUE);
        let passes = |yes: bool| yes.then_some(Verdict::Continue);
        match expression.name.as_str() {
            "counter" | "log" | "last" | "flow_offload" => passes(true),
            // Without a destination register, these set something.
            "meta" | "ct" | "payload" if number(1).is_none() => passes(true),
            "meta" => registers.store(number(1)?, &packet.meta(number(2)?)?),
            "ct" => registers.store(number(1)?, &packet.connection(number(2)?)?),
            "payload" => {
                let (header, offset) = (packet.header(number(2)?)?, number(3)? as usize);
                registers.store(number(1)?, header.get(offset..)?.get(..number(4)? as usize)?)
            }
            "bitwise" => {
                let (mask, xor) = (value(4)?, value(5)?);
                let source = registers.load(number(1)?, mask.len())?;
                let result: Vec<u8> = source.iter().zip(mask).zip(xor).map(|((a, b), c)| a & b ^ c).collect();
                registers.store(number(2)?, &result)
            }
            "cmp" => {
                let order = registers.load(number(1)?, value(3)?.len())?.cmp(value(3)?);
                let results = [
                    order.is_eq(),
                    order.is_ne(),
                    order.is_lt(),
                    order.is_le(),
                    order.is_gt(),
                    order.is_ge(),
                ];
                passes(*results.get(number(2)? as usize)?)
            }
            "range" => {
                let found = registers.load(number(1)?, value(3)?.len())?;
                passes((value(3)?..=value(4)?).contains(&found) == (number(2)? == 0))
            }
            "lookup" => {
                let element = find(self.sets.get(&name(data, NFTA_LOOKUP_SET)?)?, registers, number(2)?);
                match number(3) {
                    Some(register) => registers.assign(register, attribute(element?, 2)?),
                    None => passes(element.is_some() != (number(5).unwrap_or(0) & 1 != 0)),
                }
            }
            "immediate" => registers.assign(number(1)?, attribute(data, 2)?),
            // Not `limit rate over`.
            "limit" => passes(number(5).unwrap_or(0) & 1 == 0),
            "reject" => Some(Verdict::Drop),
            "match" => passes(packet.passes_xtables(data)?),
            "target" if name(data, 1)? == "REJECT" => Some(Verdict::Drop),
            _ => None,
        }
    }
}

/// The element of a set that covers the key in `register`.
fn find<'a>(set: &'a [Vec<u8>], registers: &Registers, register: u32) -> Option<&'a [u8]> {
    const KEY: u16 = 1;
    const FLAGS: u16 = 3;
    const KEY_END: u16 = 10;
    const INTERVAL_END: u32 = 1;
    let bound = |element: &'a [u8], kind| attribute(attribute(element, kind)?, NFTA_DATA_VALUE);
    let is_end = |element: &[u8]| field(element, FLAGS).unwrap_or(0) & INTERVAL_END != 0;
    let elements = || set.iter().map(Vec::as_slice);
    let keyed = || elements().filter_map(|element| Some((bound(element, KEY)?, element)));
    let found = || {
        let key = registers.load(register, keyed().next()?.0.len())?;
        if elements().any(is_end) {
            // An interval is two elements: its start, and the first key after it.
            let before = keyed().filter(|(start, _)| *start <= key);
            before.max_by_key(|(start, element)| (*start, !is_end(element))).filter(|(_, last)| !is_end(last))
        } else {
            // Each field of a concatenation takes whole registers, and has its own range.
            keyed().find(|(start, element)| {
                let ranges = start.chunks(4).zip(bound(element, KEY_END).unwrap_or(start).chunks(4));
                ranges.zip(key.chunks(4)).all(|((start, end), key)| (start..=end).contains(&key))
            })
        }
    };
    let catch_all = || elements().find(|element| bound(element, KEY).is_none());
    found().map(|(_, element)| element).or_else(catch_all)
}

struct Registers([u8; REGISTER_BYTES]);

impl Registers {
    /// Registers 0 to 4 have 16 bytes. Those from 8 on have 4, and overlay 1 to 4.
    fn offset(register: u32) -> usize {
        let register = register.min(u16::MAX.into()) as usize;
        if register < 8 { register * 16 } else { (register - 4) * 4 }
    }

    fn load(&self, register: u32, length: usize) -> Option<&[u8]> {
        self.0.get(Self::offset(register)..)?.get(..length)
    }

    fn store(&mut self, register: u32, value: &[u8]) -> Option<Verdict> {
        let place = self.0.get_mut(Self::offset(register)..)?.get_mut(..value.len().next_multiple_of(4))?;
        place.fill(0);
        place[..value.len()].copy_from_slice(value);
        Some(Verdict::Continue)
    }

    /// Takes data that is a value or a verdict.
    fn assign(&mut self, register: u32, data: &[u8]) -> Option<Verdict> {
        let Some(verdict) = attribute(data, NFTA_DATA_VERDICT) else {
            return self.store(register, attribute(data, NFTA_DATA_VALUE)?);
        };
        match field(verdict, 1)? as i32 {
            libc::NF_ACCEPT => Some(Verdict::Accept),
            libc::NF_DROP => Some(Verdict::Drop),
            libc::NFT_JUMP => name(verdict, 2).map(Verdict::Jump),
            libc::NFT_GOTO => name(verdict, 2).map(Verdict::Goto),
            libc::NFT_RETURN => Some(Verdict::Return),
            _ => None,
        }
    }
}
