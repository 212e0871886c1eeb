//! What nodes and tasks use, as measured by their agents.

use proffer_types::{CellTag, FrameworkId};
use proffer_wire::admin::v1 as pb;
use serde::Serialize;
use utoipa::ToSchema;

/// What some nodes and their tasks use.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct Usage {
    pub agents: Vec<NodeUsage>,
    pub tasks: Vec<TaskUsage>,
}

/// What a whole node uses.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct NodeUsage {
    pub agent_id: String,
    pub hostname: String,
    /// The average since the measurement before.
    pub cpus_used: f64,
    pub cpus: u32,
    pub memory_used_bytes: u64,
    pub memory_bytes: u64,
    pub agent_memory_bytes: u64,
    /// Number of running tasks.
    pub tasks: usize,
    /// Why there is no newer measurement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// What a task uses.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct TaskUsage {
    pub framework_id: String,
    pub task_id: String,
    pub agent_id: String,
    /// The average since the measurement before.
    pub cpus_used: f64,
    pub cpus: f64,
    pub memory_used_bytes: u64,
    pub memory_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_peak_bytes: Option<u64>,
    pub pids: u64,
}

impl NodeUsage {
    /// Two measurements of a node that runs so many tasks.
    pub fn between(before: &pb::NodeUsage, now: &pb::NodeUsage, agent_id: String, tasks: usize) -> Self {
        Self {
            agent_id,
            hostname: String::new(),
            cpus_used: rate((before.cpu_usec, now.cpu_usec), (before.at_usec, now.at_usec)),
            cpus: now.cpus,
            memory_used_bytes: now.memory_bytes.saturating_sub(now.memory_available_bytes),
            memory_bytes: now.memory_bytes,
            agent_memory_bytes: now.agent_memory_bytes,
            tasks,
            error: None,
        }
    }
}

impl TaskUsage {
    /// Two measurements of a task.
    pub fn between(before: &pb::TaskUsage, now: &pb::TaskUsage, agent_id: String, cell: CellTag) -> Self {
        Self {
            framework_id: FrameworkId(now.framework_id).text(cell),
            task_id: now.task_id.clone(),
            agent_id,
            cpus_used: rate((before.cpu_usec, now.cpu_usec), (before.at_usec, now.at_usec)),
            cpus: now.cpus_milli as f64 / 1_000.0,
            memory_used_bytes: now.memory_bytes,
            memory_bytes: now.memory_limit_bytes,
            memory_peak_bytes: now.memory_peak_bytes,
            pids: now.pids,
        }
    }
}

/// Average number of processors in use between two measurements.
fn rate(cpu: (u64, u64), at: (u64, u64)) -> f64 {
    let (used, passed) = (cpu.1.saturating_sub(cpu.0), at.1.saturating_sub(at.0));
    if passed == 0 { 0.0 } else { used as f64 / passed as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_what_was_used_between_two_measurements() {
        assert_eq!(rate((1_000_000, 2_000_000), (0, 2_000_000)), 0.5);
        assert_eq!(rate((5, 4), (0, 0)), 0.0, "a clock that stands, a counter that fell");
    }
}
