//! The cluster at a glance.

use std::collections::BTreeMap;

use proffer_types::ClusterId;
use proffer_wire::rows::{MasterRow, StatusSummary};
use serde::Serialize;
use utoipa::ToSchema;

use crate::Amounts;

/// A master.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Master {
    pub id: u64,
    pub addr: String,
    pub role: String,
    pub index: u64,
    /// `voter`, `learner` while it only receives the log, or `leaving`.
    pub standing: String,
    /// The highest log level that its program knows; 0 if unknown.
    pub log_level: u32,
}

impl From<MasterRow> for Master {
    fn from(row: MasterRow) -> Self {
        Self {
            id: row.id.0,
            addr: row.addr,
            role: row.role,
            index: row.index,
            standing: row.standing,
            log_level: row.log_level,
        }
    }
}

/// The cluster at a glance.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Status {
    pub cluster_id: String,
    pub leader: String,
    pub leader_id: u64,
    pub term: u64,
    pub masters: Vec<Master>,
    pub agents: AgentCounts,
    pub resources: Pool,
    /// Number of tasks by state.
    pub tasks: BTreeMap<String, u64>,
    /// Number of frameworks by state.
    pub frameworks: BTreeMap<String, u64>,
    /// The current problems. Only the CLI adds them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(ignore)]
    pub warnings: Vec<String>,
    /// The state of the setting `network-encryption`. Only the CLI adds it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(ignore)]
    pub network_encryption: Option<String>,
    /// The summary that it was made of.
    #[serde(skip)]
    #[schema(ignore)]
    pub summary: StatusSummary,
}

/// Agents by state.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AgentCounts {
    pub reachable: u32,
    pub unreachable: u32,
    /// In contact and in service: those that take tasks.
    pub active: u32,
    pub deactivated: u32,
    pub draining: u32,
    pub drained: u32,
}

/// The resources of all reachable agents.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Pool {
    pub total: Amounts,
    pub used: Amounts,
    pub offered: Amounts,
    pub free: Amounts,
}

impl Status {
    pub fn new(cluster: ClusterId, summary: StatusSummary) -> Self {
        Self {
            cluster_id: cluster.to_string(),
            leader: summary.leader.clone(),
            leader_id: summary.leader_id.0,
            term: summary.term,
            masters: summary.masters.iter().cloned().map(Master::from).collect(),
            agents: AgentCounts {
                reachable: summary.agents_reachable,
                unreachable: summary.agents_unreachable,
                active: summary.agents_active,
                deactivated: summary.agents_out[0],
                draining: summary.agents_out[1],
                drained: summary.agents_out[2],
            },
            resources: Pool {
                total: (&summary.total).into(),
                used: (&summary.used).into(),
                offered: (&summary.offered).into(),
                free: (&summary.free).into(),
            },
            tasks: summary.tasks.clone(),
            frameworks: summary.frameworks.clone(),
            warnings: Vec::new(),
            network_encryption: None,
            summary,
        }
    }
}
