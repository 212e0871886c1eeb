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

/// A role as its name.
pub mod role {
    use proffer_types::Role;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(role: &Role, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(role.as_str())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Role, D::Error> {
        Role::new(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
