//! Events.

use proffer_types::CellTag;
use proffer_wire::rows::EventRow;
use serde::Serialize;
use utoipa::ToSchema;

use crate::text;

/// An event of the cluster.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct Event {
    pub index: u64,
    pub ordinal: u32,
    pub kind: String,
    pub at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub framework_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub launch_id: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub task_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub executor_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub state: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The exit code, if the event reports that a task or executor exited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The signal that terminated the task or executor, if one did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// The agent's host name, in events about agents, launches and kills.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub hostname: String,
    /// The framework's name, in events about frameworks.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub framework_name: String,
    pub text: String,
}

impl Event {
    pub fn new(row: EventRow, cell: CellTag) -> Self {
        Self {
            index: row.index,
            ordinal: row.ordinal,
            kind: row.kind,
            at: text::time(row.wall_ms),
            framework_id: row.framework.map(|id| id.text(cell)),
            agent_id: row.agent.map(|id| id.text(cell)),
            launch_id: row.launch.map(|id| id.text(cell)),
            task_id: row.task_id,
            executor_id: row.executor_id,
            state: row.state,
            reason: row.reason,
            exit_code: row.exit_code,
            signal: row.signal,
            hostname: row.hostname,
            framework_name: row.framework_name,
            text: row.text,
        }
    }
}
