//! BPF programs that refuse or rewrite the addresses in a cgroup's socket calls. They run per call, not per packet, and in
//! every network namespace.

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::Path;

use proffer_types::metadata::{IpNet, OPEN_PORTS};

use super::bpf::*;
use crate::Error;

const BPF_PROG_TYPE_CGROUP_SOCK_ADDR: u32 = 18;
/// Offsets in `struct bpf_sock_addr`, whose fields are in network byte order.
const USER_IP4: i16 = 4;
const USER_IP6: i16 = 8;
const USER_PORT: i16 = 24;

/// An address that a router translates to one of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Translation {
    pub advertised: IpAddr,
    /// Of the same family.
    pub local: IpAddr,
}

/// What the address of a call is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    Bind,
    Destination,
    OwnName,
    PeerName,
}

/// The attach types for IPv4 of bind, connect, sendmsg, recvmsg, getpeername and getsockname. Each is followed by that for IPv6.
const HOOKS: [(u32, Call); 6] = [
    (8, Call::Bind),
    (10, Call::Destination),
    (14, Call::Destination),
    (19, Call::PeerName),
    (29, Call::PeerName),
    (31, Call::OwnName),
];

/// Hooks, each with its program or none.
#[derive(Debug, Default)]
pub(crate) struct Programs(Vec<(u32, Option<OwnedFd>)>);

impl Programs {
    /// For the group above all containers.
    pub(crate) fn for_all(denied: &[IpNet], translation: Option<Translation>) -> Result<Self, Error> {
        Self::load(denied, translation, |call| {
            translation.is_some() || call == Call::Destination && !denied.is_empty()
        })
    }

    /// For the group of a container to which nothing is denied.
    pub(crate) fn exemption(translation: Option<Translation>) -> Result<Self, Error> {
        let mut programs = Self::load(&[], translation, |call| call == Call::Destination)?;
        programs.0.retain(|(_, program)| program.is_some());
        Ok(programs)
    }

    /// Tries a program without effect on a group that has none.
    pub(crate) fn probe(dir: &Path) -> Result<(), Error> {
        let programs = Self::load(&[], None, |call| call == Call::OwnName)?;
        programs.attach(dir).and_then(|()| programs.detach(dir))
    }

    fn load(
        denied: &[IpNet],
        translation: Option<Translation>,
        is_needed: impl Fn(Call) -> bool,
    ) -> Result<Self, Error> {
        let hooks = HOOKS.into_iter().flat_map(|(hook, call)| [(hook, call, false), (hook + 1, call, true)]);
        let loaded = hooks.map(|(hook, call, is_v6)| {
            let code = is_needed(call).then(|| program(call, is_v6, denied, translation));
            let loaded =
                code.map(|code| load(*b"proffer_sockets\0", BPF_PROG_TYPE_CGROUP_SOCK_ADDR, hook, &code));
            loaded.transpose().map(|program| (hook, program))
        });
        let loaded = loaded.collect::<Result<_, _>>();
        loaded.map(Self).map_err(|source| Error::System { operation: "load the socket filter (bpf)", source })
    }

    /// Replaces what a group has at these hooks.
    pub(crate) fn attach(&self, dir: &Path) -> Result<(), Error> {
        self.set(dir, true)
    }

    pub(crate) fn detach(&self, dir: &Path) -> Result<(), Error> {
        self.set(dir, false)
    }

    fn set(&self, dir: &Path, is_wanted: bool) -> Result<(), Error> {
        let set = File::open(dir).and_then(|group| {
            self.0.iter().try_for_each(|(hook, program)| match program {
                Some(program) if is_wanted => attach(&group, *hook, program, ALLOW_OVERRIDE),
                _ => detach(&group, *hook),
            })
        });
        set.map_err(|source| Error::Path {
            operation: "set the socket filter (bpf) of",
            path: dir.into(),
            source,
        })
    }
}

/// A word of the context: its offset, a mask, and its value under the mask.
type Word = (i16, i32, i32);

/// A network as a socket of one family names it. An IPv6 socket names IPv4 addresses as `::ffff:A.B.C.D`.
fn words(network: IpNet, is_v6: bool) -> Option<Vec<Word>> {
    let address = match network.network() {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => is_v6.then_some(v6)?,
    };
    let mask = u128::MAX.checked_shl((network.max_prefix_len() - network.prefix_len()).into()).unwrap_or(0);
    let part = |bits: u128, index: i16| ((bits >> (96 - 32 * index)) as i32).to_be();
    let word = |offset, index| (offset, part(mask, index), part(address.to_bits(), index));
    Some(if is_v6 {
        (0..4).map(|index| word(USER_IP6 + 4 * index, index)).collect()
    } else {
        vec![word(USER_IP4, 3)]
    })
}

/// Runs `then` if all words match.
fn when(words: &[Word], then: &[Instruction]) -> Vec<Instruction> {
    words.iter().fold(then.to_vec(), |rest, &(offset, mask, value)| {
        let test = [
            instruction(LOAD_WORD, 2, 1, offset, 0),
            instruction(AND_32, 2, 0, 0, mask),
            instruction(JUMP_UNLESS_EQUAL_32, 2, 0, rest.len() as i16, value),
        ];
        [&test[..], &rest].concat()
    })
}

/// It returns 1 to let the call proceed, and 0 to fail it with `EPERM`.
fn program(call: Call, is_v6: bool, denied: &[IpNet], translation: Option<Translation>) -> Vec<Instruction> {
    let [deny, allow] =
        [0, 1].map(|result| [instruction(SET, 0, 0, 0, result), instruction(EXIT, 0, 0, 0, 0)]);
    let mut program = Vec::new();
    if matches!(call, Call::Destination | Call::PeerName) {
        // Not translated either: a resolver ignores a response from another address than the one that it has queried.
        for port in OPEN_PORTS {
            program.extend(when(&[(USER_PORT, 0xffff, port.to_be().into())], &allow));
        }
    }
    if let Some(Translation { advertised, local }) = translation {
        let ends = if matches!(call, Call::Bind | Call::Destination) {
            [advertised, local]
        } else {
            [local, advertised]
        };
        if let [Some(from), Some(to)] = ends.map(|address| words(address.into(), is_v6)) {
            let store = |(offset, _, value)| {
                [instruction(SET, 2, 0, 0, value), instruction(STORE_WORD, 1, 2, offset, 0)]
            };
            program.extend(when(&from, &Vec::from_iter(to.into_iter().flat_map(store))));
        }
    }
    if call == Call::Destination {
        program.extend(denied.iter().filter_map(|it| words(*it, is_v6)).flat_map(|it| when(&it, &deny)));
    }
    program.extend(allow);
    program
}
