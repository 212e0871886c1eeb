//! Agents: the nodes of the cluster.

mod conditions;
pub mod firewall;

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[doc(hidden)]
pub use conditions::{Conditions, DEVICE_PROBLEMS_MAX, Underlay, one_line};

use crate::claim::Claims;
use crate::host_access::Consent;
use crate::maintenance::Window;
use crate::resources::milli;
use crate::text::parse_milli;
use crate::{AgentId, AgentService, BootId, ClusterTime, LaunchId, RequestId, Resources, level};

/// The value of an agent's attribute.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AttributeValue {
    /// Any text.
    Text(String),
    /// A number in thousandths.
    Milli(i64),
}

impl AttributeValue {
    /// Reads a value as an operator wrote it. It is a number only if the number is displayed as the same text: `3` and `2.5`
    /// are numbers; `007`, `1.10`, `1e3` and numerals of more than 15 digits are text.
    pub fn parse(text: &str) -> Self {
        /// Clients read JSON numbers as doubles, which keep this many digits.
        const DIGITS_MAX: usize = 15;
        let is_short = text.bytes().filter(u8::is_ascii_digit).count() <= DIGITS_MAX;
        let number = parse_milli(text).ok().filter(|number| is_short && milli(*number) == text);
        number
            .and_then(|number| number.try_into().ok())
            .map_or_else(|| Self::Text(text.to_owned()), Self::Milli)
    }

    /// The value in thousandths, for comparing amounts: also of a text that is a decimal number, such as `2.50`.
    pub fn as_milli(&self) -> Option<i64> {
        match self {
            Self::Milli(number) => Some(*number),
            Self::Text(text) => parse_milli(text).ok()?.try_into().ok(),
        }
    }
}

/// The description with which an agent registers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AgentInfo {
    /// For display and for frameworks' own placement rules.
    pub hostname: String,
    /// Everything the node offers.
    pub resources: Resources,
    /// Facts about the node. Clients and constraints see [`published_attributes`](Self::published_attributes).
    pub attributes: BTreeMap<String, AttributeValue>,
    /// Names of the task features that this agent understands; it is not offered for specs that need others.
    pub features: BTreeSet<String>,
    /// The isolation it gives by default: `linux`, `cgroup` or `process`.
    pub isolation: String,
    /// The program version, for display.
    pub version: String,
    /// The address at which its tasks are reached. `None` before version 0.3 of the agent or the cluster.
    pub address: Option<IpAddr>,
    /// The shared devices and privileges that it allows.
    pub consents: BTreeSet<Consent>,
    /// What is wrong or unusual on the node.
    pub conditions: Box<Conditions>,
}

impl AgentInfo {
    /// Whether its test of mounting an image has failed. It keeps the feature, which also covers settings that need no image.
    pub fn cannot_mount_images(&self) -> bool {
        self.conditions.missing_features.contains_key(crate::features::IMAGES)
    }

    /// The lowest level of a log that may have it.
    pub fn level(&self) -> u32 {
        if self.address.is_some() || self.resources.has_reservations() || !self.resources.is_static() {
            level::V0_3
        } else {
            level::FIRST
        }
    }
}

/// The state of an agent.
///
/// ```text
/// register ─► Reachable ◄──► Unreachable ──(expiry)──► removed (no record)
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AgentState {
    /// Answers pings, or has missed fewer than its budget.
    Reachable,
    /// Missed its ping budget. Its tasks may still run.
    Unreachable {
        /// When it was marked.
        since: ClusterTime,
    },
}

named_enum!(
    /// How long an agent has been silent, in the stages before it is unreachable. Its next attachment resets this.
    #[derive(Default)]
    Contact {
        /// It responds, or its silence is not suspicious.
        #[default]
        Normal = 0 "NORMAL",
        /// It has announced that it stops while its tasks keep running.
        Restarting = 1 "RESTARTING",
        /// Traffic avoids its tasks.
        Suspect = 2 "SUSPECT",
        /// Its tasks also no longer count towards limits, so that stateless ones can be replaced.
        Missing = 3 "MISSING",
    }
);

impl Contact {
    /// Whether the machine may be down.
    pub fn is_silent(self) -> bool {
        self >= Self::Suspect
    }
}

/// An agent's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agent {
    pub id: AgentId,
    /// Its latest description.
    pub info: AgentInfo,
    /// The random number of its installation, by which a repeated registration is recognised.
    pub instance: RequestId,
    /// The boot id of its host when it last attached.
    pub boot_id: BootId,
    /// Where it is in its life.
    pub state: AgentState,
    pub contact: Contact,
    /// The number of the last launch or kill assigned to it. Numbers of one agent rise by one.
    pub last_seq: u64,
    /// What its non-terminal tasks hold, without revocable resources.
    pub used: Resources,
    /// Rises with each attachment; a message of an older attachment is void.
    pub attachment: u64,
    /// When it registered.
    pub registered_at: ClusterTime,
    /// Wall time of the registration, for display (milliseconds since 1970).
    pub registered_wall_ms: u64,
    /// What its operators have decided.
    pub service: AgentService,
    /// What they have planned: windows that do not overlap, the next one first.
    pub windows: Vec<Window>,
    /// Its dynamic reservations and volumes.
    pub claims: Arc<Claims>,
}

impl Agent {
    /// Whether tasks can be sent to it, as far as the replicated state knows.
    pub fn is_reachable(&self) -> bool {
        self.state == AgentState::Reachable
    }

    /// Whether the health of its tasks is unknown.
    pub fn is_silent(&self) -> bool {
        self.contact.is_silent() || !self.is_reachable()
    }

    /// Whether it has resources for the edge proxy.
    pub fn has_edge(&self) -> bool {
        self.info.resources.entries().iter().filter_map(|it| it.attribution.role()).any(crate::Role::is_edge)
    }

    /// What is neither used nor, as the record knows, promised; `None` if more is used than there is.
    pub fn free(&self) -> Option<Resources> {
        self.total().checked_sub(&self.used).ok()
    }
}

/// Hash of what an agent holds: its launches in ascending order, each with the newest `task_seq` that the agent gave
/// a status of it (0 for none yet). Agent and registry compute it alike, and list the launches only if it differs.
///
/// It is FNV-1a (64 bits) over the little-endian bytes of each id and number, stirred at the end; it detects
/// lost messages, not forged ones.
pub fn holdings_digest(holdings: impl IntoIterator<Item = (LaunchId, u32)>) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for (launch, task_seq) in holdings {
        for byte in launch.0.to_le_bytes().into_iter().chain(task_seq.to_le_bytes()) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
    }
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attribute_is_a_number_only_if_its_text_survives() {
        for (text, number) in [("0", 0), ("3", 3_000), ("100", 100_000), ("2.5", 2_500), ("0.001", 1)] {
            assert_eq!(AttributeValue::parse(text), AttributeValue::Milli(number));
        }
        for text in
            ["007", "1.10", "3.0", "3.", ".5", "1e3", "1.2345", "-5", "+5", "0x10", "9007199254740993", "a1"]
        {
            assert_eq!(AttributeValue::parse(text), AttributeValue::Text(text.into()));
        }
        assert_eq!(
            ["2.50", "3", "a1"].map(|text| AttributeValue::parse(text).as_milli()),
            [Some(2_500), Some(3_000), None]
        );
    }

    #[test]
    fn holdings_differ_by_launch_and_by_status() {
        let of = |items: &[(u64, u32)]| holdings_digest(items.iter().map(|(l, s)| (LaunchId(*l), *s)));
        let all = [of(&[]), of(&[(1, 0)]), of(&[(1, 1)]), of(&[(2, 0)]), of(&[(1, 0), (2, 0)])];
        for (i, a) in all.iter().enumerate() {
            assert!(!all[i + 1..].contains(a));
        }
        // Agents and masters of different versions must agree.
        assert_eq!(of(&[(1, 2), (3, 4)]), 0xd634_8142_45f0_394e);
    }
}
