//! An agent and what it has left.

use std::collections::{BTreeMap, BTreeSet};

use proffer_marathon::{Constraint, Operator};
use proffer_types::agent::Contact;
use proffer_types::host_access::Consent;
use proffer_types::{AgentId, Quantities, Role};

use crate::{Holder, Pools, Storage};

/// An agent that has not been removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Agent {
    pub id: AgentId,
    pub host: String,
    /// Where its tasks are reached.
    pub address: String,
    pub attributes: BTreeMap<String, String>,
    /// `None` while the agent is known only from an offer.
    pub features: Option<BTreeSet<String>>,
    /// Known together with `features`.
    pub consents: BTreeSet<Consent>,
    /// Why it cannot start tasks, such as a full disk. It then advertises only the resources that its tasks hold.
    pub problem: Option<String>,
    /// Whether its tasks have no mount namespace.
    pub uncontained: bool,
    pub total: Pools,
    /// What no task of any framework uses.
    pub free: Pools,
    /// Its extra disks and the idle part of reservations, which `free` does not include.
    pub storage: Storage,
    /// The reservations, in use or not.
    pub reserved: BTreeMap<Holder, Quantities>,
    /// What tasks hold that is not reserved. Preemption may free it.
    pub lent: Quantities,
    /// The volumes that tasks can mount there now.
    pub volumes: BTreeSet<String>,
    /// Whether most other nodes do not respond to it through the tunnel.
    pub isolated: bool,
    pub disconnected: bool,
    pub contact: Contact,
    /// Whether it has been disconnected for longer than the masters' timeout.
    pub unreachable: bool,
    /// Whether its tasks have to leave.
    pub draining: bool,
    /// Whether the drain's deadline has passed.
    pub overdue: bool,
    pub drain_stage: DrainStage,
    /// Whether it takes no new tasks, but keeps those that it has.
    pub closed: bool,
    /// The wall time at which the drain for its next announced maintenance begins.
    pub maintenance_ms: Option<u64>,
}

/// Whose turn it is to leave a draining agent. What cannot move serves until its turn or the deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DrainStage {
    /// Jobs or other frameworks still have tasks there, or the drain is for a window that has not begun.
    #[default]
    Others,
    Services,
    /// Only pods of packages and the edge proxy are left.
    Packages,
}

/// The most severe of an agent's conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentState {
    Open,
    Closed,
    Draining,
    /// Disconnected or unreachable.
    Away,
}

impl Agent {
    /// A colon and the cause, if it reports why it lacks a feature.
    pub fn why_missing(&self, feature: &str) -> String {
        proffer_types::legacy::agent::why_missing(&self.attributes, feature)
            .map(|why| format!(": {why}"))
            .unwrap_or_default()
    }

    pub fn has_gpus(&self) -> bool {
        self.total.values().any(|amounts| amounts.scalar_array()[crate::resources::GPUS] > 0)
    }

    pub fn state(&self) -> AgentState {
        match () {
            () if self.disconnected || self.unreachable => AgentState::Away,
            () if self.draining => AgentState::Draining,
            () if self.closed => AgentState::Closed,
            () => AgentState::Open,
        }
    }

    /// Whether its offers can be expected. A short disconnect only delays them.
    pub fn takes_tasks(&self) -> bool {
        !(self.is_silent() || self.draining || self.closed)
    }

    /// Whether its drain has reached `stage`, and it can be told to stop tasks.
    pub fn is_drained_to(&self, stage: DrainStage) -> bool {
        self.state() == AgentState::Draining && self.drain_stage >= stage
    }

    /// Whether it is suspect or unreachable.
    pub fn is_silent(&self) -> bool {
        self.unreachable || self.contact.is_silent()
    }

    /// Whether it has announced a restart, and the masters' timeout has not passed.
    pub fn is_restarting(&self) -> bool {
        self.contact == Contact::Restarting && !self.unreachable
    }

    /// The reservation that has the edge proxy's ports, if the agent is to run one.
    pub fn edge_pool(&self) -> Option<&Quantities> {
        let of = |is_wanted: fn(&Role) -> bool| self.total.iter().find(|(role, _)| is_wanted(role));
        let own = of(Role::is_edge).filter(|(_, pool)| !pool.ports().is_empty());
        Some(own.or_else(|| of(Role::is_public))?.1)
    }

    /// What is neither reserved nor used.
    pub fn unreserved(&self) -> Quantities {
        self.free.get(&Role::star()).cloned().unwrap_or_default()
    }

    /// The unreserved space on an extra disk, or on the work directory's.
    pub fn space(&self, disk: Option<&str>) -> u64 {
        let pools = disk.map_or(Some(&self.free), |disk| self.storage.disks.get(disk));
        pools.map_or(0, |pools| crate::Usable(crate::Accepts::UNRESERVED, pools).scalars()[2])
    }

    /// Whether the agent's value passes a constraint. A task's `host` is an address, and tools copy it into constraints.
    pub fn passes(&self, constraint: &Constraint) -> bool {
        let by_value = constraint.allows(self.value(constraint.field()));
        let is_numeric =
            constraint.value().is_some_and(|value| value.starts_with(|c: char| c.is_ascii_digit()));
        if constraint.field() != "@hostname" || !is_numeric {
            return by_value;
        }
        let by_address = constraint.allows(Some(&self.address));
        if constraint.operator() == Operator::Unlike {
            by_value && by_address
        } else {
            by_value || by_address
        }
    }

    /// The value that a constraint on `field` compares.
    pub fn value(&self, field: &str) -> Option<&str> {
        match field {
            "@hostname" => Some(&self.host),
            "@region" | "@zone" => self.attributes.get(&field[1..]).map(String::as_str),
            _ => self.attributes.get(field).map(String::as_str),
        }
    }
}
