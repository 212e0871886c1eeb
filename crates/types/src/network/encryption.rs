//! The steps by which the overlay changes from cleartext to WireGuard, from one set of keys to the next, and back.
//!
//! A *generation* is one WireGuard mesh, with its own key on each agent. Cleartext is generation 0, so all changes work alike:
//! agents accept the new generation, then send through it, and then drop the old one. Each step waits for the previous one on
//! all agents, so no agent sends what another one refuses.

use std::collections::BTreeMap;

use crate::canonical::{Canonical, Sink};
use crate::{AgentId, ClusterTime};

/// The generation without encryption.
pub const CLEARTEXT: u64 = 0;
/// How long keys are used before they are replaced.
pub const KEY_LIFETIME_MS: u64 = 30 * 24 * 3_600_000;
/// The most peers that a [`Report`] names in each list.
pub const PEERS_MAX: usize = 8;

/// An agent's public keys, by generation.
pub type PublicKeys = BTreeMap<u64, [u8; 32]>;

named_enum!(
    /// The progress of a change.
    #[derive(Default)]
    Phase {
        /// Nothing changes.
        #[default]
        Settled = 0 "settled",
        /// Agents accept both generations, send through the old one, and test the new one.
        Preparing = 1 "preparing",
        /// They accept both, and send through the new one.
        Switching = 2 "switching",
        /// They remove the old one.
        Retiring = 3 "retiring",
    }
);

named_enum!(
    /// What operators are told.
    State {
        /// Nothing is encrypted.
        Off = 0 "off",
        /// Some agents may still send or accept cleartext.
        SwitchingOn = 1 "switching_on",
        /// All agents refuse cleartext.
        On = 2 "on",
        /// As `On`, while keys are replaced.
        Rotating = 3 "rotating",
        /// Some agents may already send or accept cleartext.
        SwitchingOff = 4 "switching_off",
    }
);

/// The replicated state of the overlay's encryption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Encryption {
    /// Counts the changes of the phase, so that agents can confirm one.
    pub step: u64,
    pub phase: Phase,
    /// The old and the new generation. They are equal once settled.
    pub from: u64,
    pub to: u64,
    /// The highest generation so far.
    pub last: u64,
    /// When the keys of `to` are due for replacement.
    pub expires: ClusterTime,
}

impl Encryption {
    /// The generation through which agents send.
    pub fn sending(&self) -> u64 {
        if self.phase == Phase::Preparing { self.from } else { self.to }
    }

    /// Whether agents accept packets of a generation.
    pub fn accepts(&self, generation: u64) -> bool {
        generation == self.to
            || (generation == self.from && matches!(self.phase, Phase::Preparing | Phase::Switching))
    }

    /// The generations for which agents need keys.
    pub fn meshes(&self) -> impl Iterator<Item = u64> + '_ {
        let old = Some(self.from).filter(|from| *from != self.to);
        old.into_iter().chain([self.to]).filter(|it| *it != CLEARTEXT && self.accepts(*it))
    }

    /// The generation that must pass the agents' probes before it is used.
    pub fn on_trial(&self) -> Option<u64> {
        Some(self.to).filter(|to| self.phase == Phase::Preparing && *to != CLEARTEXT)
    }

    /// Whether an agent that has confirmed this step is still sent to through the old mesh. Switching off is the way out of a
    /// failure, so it does not wait for absent agents, whose tasks must not be cut off either.
    pub fn keeps_mesh_for(&self, confirmed: u64) -> bool {
        self.phase == Phase::Switching && self.to == CLEARTEXT && confirmed < self.step.saturating_sub(1)
    }

    pub fn state(&self) -> State {
        match (self.phase, self.from, self.to) {
            (Phase::Settled, _, CLEARTEXT) => State::Off,
            (Phase::Settled, ..) => State::On,
            (_, _, CLEARTEXT) => State::SwitchingOff,
            (_, CLEARTEXT, _) => State::SwitchingOn,
            _ => State::Rotating,
        }
    }

    /// The next step, if one is due. `is_confirmed` tells whether the agents have completed the current one.
    pub fn next(
        &self,
        is_wanted: bool,
        now: ClusterTime,
        is_confirmed: impl FnOnce() -> bool,
    ) -> Option<Self> {
        use Phase::{Preparing, Retiring, Settled, Switching};
        let Self { from, to, .. } = *self;
        let step = |phase, from, to| Self { step: self.step + 1, phase, from, to, ..*self };
        let new_keys = || {
            // Both generations need a port, and parity chooses it.
            let new = self.last + 1 + u64::from((self.last + 1) % 2 == to % 2);
            Self { last: new, expires: now.plus_ms(KEY_LIFETIME_MS), ..step(Preparing, to, new) }
        };
        Some(match (self.phase, is_wanted, to != CLEARTEXT) {
            (Settled | Retiring, true, false) => new_keys(),
            (Settled, true, true) if self.expires <= now => new_keys(),
            (Settled | Retiring, false, true) => step(Preparing, to, CLEARTEXT),
            (Settled, ..) => return None,
            // The old keys stay due, in case this is taken back.
            (Preparing, false, true) if from != CLEARTEXT => {
                Self { expires: now, ..step(Preparing, from, CLEARTEXT) }
            }
            // Nothing was sent through the new generation.
            (Preparing, false, true) | (Preparing, true, false) => step(Retiring, to, from),
            (Switching, false, true) if from == CLEARTEXT => step(Switching, to, from),
            _ if !is_confirmed() => return None,
            (Preparing, ..) => step(Switching, from, to),
            (Switching, ..) => step(Retiring, from, to),
            (Retiring, ..) => step(Settled, to, to),
        })
    }
}

/// The UDP ports of the odd and the even generations, given the port for cleartext. The defaults are unassigned ones.
pub fn ports(tunnel_port: u16) -> [u16; 2] {
    let first = if tunnel_port < u16::MAX - 4 { tunnel_port + 4 } else { tunnel_port - 5 };
    [first, first + 1]
}

/// The UDP port of a generation.
pub fn port(tunnel_port: u16, generation: u64) -> u16 {
    match generation {
        CLEARTEXT => tunnel_port,
        _ => ports(tunnel_port)[usize::from(generation.is_multiple_of(2))],
    }
}

/// What an agent reports of its part. Its private keys never leave its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Report {
    /// The [`Encryption::step`] that it has completed, or 0.
    pub step: u64,
    pub keys: PublicKeys,
    /// Why it cannot set up a mesh.
    pub failure: Option<String>,
    /// The generation to which the two lists refer.
    pub probed: u64,
    /// The peers that do not respond through it.
    pub blocked: Vec<AgentId>,
    /// Those that respond only to small packets.
    pub only_small: Vec<AgentId>,
}

impl Canonical for Encryption {
    fn encode(&self, out: &mut dyn Sink) {
        let Self { step, phase, from, to, last, expires } = self;
        ((step, phase.number()), ((from, to), (last, expires))).encode(out);
    }
}

impl Canonical for Report {
    fn encode(&self, out: &mut dyn Sink) {
        let Self { step, keys, failure, probed, blocked, only_small } = self;
        ((step, failure), (probed, (blocked, only_small))).encode(out);
        Vec::from_iter(keys.iter().map(|(generation, key)| (generation, &key[..]))).encode(out);
    }
}
