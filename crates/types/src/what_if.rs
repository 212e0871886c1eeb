//! Hypothetical changes of a cluster.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::resources::milli;
use crate::roles::RoleChange;
use crate::{AgentId, AttributeValue, Resources, Role};

/// The most agents that a scenario adds.
pub const ADDED_AGENTS_MAX: u32 = 10_000;
/// The most workloads of a scenario.
pub const WORKLOADS_MAX: usize = 200;
/// The most tasks in all workloads of a scenario.
pub const TASKS_MAX: u64 = 20_000;

/// Changes that apply together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scenario {
    /// How many agents are added, and the agent that they are copies of.
    pub add: Option<(u32, AgentId)>,
    /// Agents that are lost.
    pub remove: BTreeSet<AgentId>,
    pub roles: Vec<RoleChange>,
    pub workloads: Vec<Workload>,
}

/// Equal tasks that are to be launched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Workload {
    /// For display.
    pub name: String,
    pub role: Role,
    /// The unreserved resources of each task.
    pub resources: Resources,
    /// How many arbitrary ports each needs in addition.
    pub ports: u32,
    pub count: u64,
    /// Agents on which they cannot run.
    pub excluded: BTreeSet<AgentId>,
    /// The most tasks on agents with the same value of an attribute, or of `@hostname`.
    pub max_per: BTreeMap<String, u32>,
}

/// An agent's value for the field of a constraint: `@hostname`, or the name of an attribute with or without `@`.
pub fn value_of<'a>(
    field: &str,
    hostname: &'a str,
    attributes: &'a BTreeMap<String, AttributeValue>,
) -> Option<Cow<'a, str>> {
    if field == "@hostname" {
        return Some(hostname.into());
    }
    Some(match attributes.get(field.trim_start_matches('@'))? {
        AttributeValue::Text(text) => text.into(),
        AttributeValue::Milli(number) => {
            format!("{}{}", if *number < 0 { "-" } else { "" }, milli(number.unsigned_abs())).into()
        }
    })
}
