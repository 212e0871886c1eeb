//! Agents.

use std::collections::BTreeMap;

use proffer_types::{AttributeValue, CellTag, features};
use proffer_wire::rows::{AgentRow, DrainRow, WindowRow};
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::{Amounts, text};

/// An agent.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Agent {
    pub agent_id: String,
    pub hostname: String,
    /// The IP address at which its tasks are reached. Absent before version 0.3 of the agent or the cluster.
    pub address: Option<String>,
    pub state: String,
    pub connected: bool,
    pub isolation: String,
    pub version: String,
    pub live_tasks: u64,
    pub total: Amounts,
    /// The parts of `total` that are reserved, by role.
    pub reserved: BTreeMap<String, Amounts>,
    pub used: Amounts,
    pub offered: Amounts,
    /// Its estimate of allocated but idle resources. Not part of `total`; absent unless it oversubscribes.
    pub revocable: Option<Amounts>,
    /// The revocable resources that tasks hold. Not part of `used`; absent unless it oversubscribes.
    pub revocable_used: Option<Amounts>,
    pub attributes: BTreeMap<String, Value>,
    pub features: Vec<String>,
    pub registered_at: String,
    /// Whether it takes tasks: `ACTIVE`, `DEACTIVATED`, `DRAINING` or `DRAINED`.
    pub service: String,
    /// Its drain, if it is one of the last two.
    pub drain: Option<Drain>,
    /// Times for which it will be out of service, the next one first.
    pub windows: Vec<Window>,
    /// The row that it was made of.
    #[serde(skip)]
    #[schema(ignore)]
    pub row: AgentRow,
}

/// How an agent is emptied.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Drain {
    /// When it began.
    pub since: String,
    /// When no task may be left.
    pub deadline: String,
    /// How long until the deadline.
    pub remaining_ms: u64,
    /// When the agent takes tasks again by itself; absent if an operator must reactivate it.
    pub returns_at: Option<String>,
    /// Whether the agent is removed when it is drained and out of contact.
    pub remove: bool,
}

impl From<&DrainRow> for Drain {
    fn from(row: &DrainRow) -> Self {
        Self {
            since: text::time(row.since_ms),
            deadline: text::time(row.deadline_ms),
            remaining_ms: row.remaining_ms,
            returns_at: row.returns_ms.map(text::time),
            remove: row.remove,
        }
    }
}

/// A time for which an agent will be out of service.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Window {
    /// No task is on the agent from then on.
    pub begins_at: String,
    /// The agent takes tasks again from then on.
    pub ends_at: String,
    /// When its tasks are asked to leave.
    pub drains_at: String,
}

impl From<&WindowRow> for Window {
    fn from(row: &WindowRow) -> Self {
        Self {
            begins_at: text::time(row.begins_ms),
            ends_at: text::time(row.begins_ms.saturating_add(row.length_ms)),
            drains_at: text::time(row.begins_ms.saturating_sub(row.notice_ms)),
        }
    }
}

impl Agent {
    pub fn new(row: AgentRow, cell: CellTag) -> Self {
        let value = |value: &AttributeValue| match value {
            AttributeValue::Text(text) => json!(text),
            AttributeValue::Milli(milli) if milli % 1_000 == 0 => json!(milli / 1_000),
            AttributeValue::Milli(milli) => json!(*milli as f64 / 1_000.0),
        };
        let oversubscribes = row.features.contains(features::REVOCABLE) || !row.revocable_used.is_empty();
        Self {
            agent_id: row.id.text(cell),
            hostname: row.hostname.clone(),
            address: row.address.map(|address| address.to_string()),
            state: row.state.clone(),
            connected: row.connected,
            isolation: row.isolation.clone(),
            version: row.version.clone(),
            live_tasks: row.live_tasks,
            total: (&row.total).into(),
            reserved: row
                .total
                .reservations()
                .iter()
                .map(|(role, part)| (role.to_string(), part.into()))
                .collect(),
            used: (&row.used).into(),
            offered: (&row.offered).into(),
            revocable: oversubscribes.then(|| (&row.revocable).into()),
            revocable_used: oversubscribes.then(|| (&row.revocable_used).into()),
            attributes: row.attributes.iter().map(|(name, v)| (name.clone(), value(v))).collect(),
            features: row.features.iter().cloned().collect(),
            registered_at: text::time(row.registered_ms),
            service: row.service.clone(),
            drain: row.drain.as_ref().map(Drain::from),
            windows: row.windows.iter().map(Window::from).collect(),
            row,
        }
    }
}
