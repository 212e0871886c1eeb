//! The stored form of the masters' types, for `#[serde(with = "…")]`.

use proffer_types::{AgentId, TaskState};
use serde::{Deserialize, Serialize};

/// An agent's id as a number.
#[derive(Serialize, Deserialize)]
#[serde(remote = "AgentId")]
pub struct AgentNumber(pub u64);

/// A task's state by Marathon's name.
#[derive(Serialize, Deserialize)]
#[serde(remote = "TaskState", rename_all = "SCREAMING_SNAKE_CASE")]
pub enum StateName {
    Staging,
    Starting,
    Running,
    Killing,
    Unreachable,
    Finished,
    Failed,
    Killed,
    Error,
    Dropped,
    #[serde(rename = "GONE")]
    GoneByOperator,
}
