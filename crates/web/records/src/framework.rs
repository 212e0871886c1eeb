//! Frameworks and their offers.

use std::collections::BTreeMap;

use proffer_types::CellTag;
use proffer_types::states::FrameworkPhase;
use proffer_wire::rows::{FrameworkRow, OfferRow};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{Amounts, optional, text};

/// A framework.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Framework {
    pub framework_id: String,
    pub name: String,
    pub state: String,
    pub roles: Vec<String>,
    pub user: String,
    pub hostname: String,
    pub principal: String,
    pub ends_with_tasks: bool,
    pub failover_timeout_ms: u64,
    pub remaining_ms: Option<u64>,
    pub completion_reason: Option<String>,
    pub live_tasks: u64,
    pub used: Amounts,
    pub offered: Amounts,
    /// What it has stated that it wants to launch, and has not been offered.
    pub demand: Vec<Wanted>,
    pub labels: BTreeMap<String, String>,
    pub registered_at: String,
    /// The row that it was made of.
    #[serde(skip)]
    #[schema(ignore)]
    pub row: FrameworkRow,
}

impl Framework {
    /// Whether this is `proffer-services`. Marathon itself has the same name, but a shorter failover timeout.
    pub fn is_built_in(&self) -> bool {
        self.name == proffer_types::framework::SERVICES_NAME
            && self.failover_timeout_ms == proffer_types::limits::FAILOVER_TIMEOUT_MAX_MS
            && self.state != FrameworkPhase::Completed
    }

    pub fn new(row: FrameworkRow, cell: CellTag) -> Self {
        Self {
            framework_id: row.id.text(cell),
            name: row.info.name.clone(),
            state: row.state.clone(),
            roles: row.info.roles.iter().map(ToString::to_string).collect(),
            user: if row.info.user.is_empty() { "nobody".into() } else { row.info.user.clone() },
            hostname: row.info.hostname.clone(),
            principal: row.principal.clone(),
            ends_with_tasks: row.info.ends_with_tasks,
            failover_timeout_ms: row.info.failover_timeout_ms,
            remaining_ms: row.remaining_ms,
            completion_reason: optional(&row.completion_reason),
            live_tasks: row.live_tasks,
            used: (&row.used).into(),
            offered: (&row.offered).into(),
            demand: Wanted::all(&row, cell),
            labels: row.info.labels.clone(),
            registered_at: text::time(row.registered_ms),
            row,
        }
    }
}

/// Tasks of one shape that a framework wants to launch.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Wanted {
    pub role: String,
    pub count: u32,
    /// What each needs.
    pub resources: Amounts,
    /// Ports with any number that each needs.
    pub ports: u32,
    pub constraints: Vec<String>,
    pub one_per_agent: bool,
    /// The only acceptable agent.
    pub agent_id: Option<String>,
    /// Whether all tasks of the role must fit at once.
    pub gang: bool,
    /// All of this in one line.
    pub summary: String,
}

impl Wanted {
    fn all(row: &FrameworkRow, cell: CellTag) -> Vec<Self> {
        let mut all = Vec::new();
        for (role, demand) in &row.demand {
            for shape in demand.shapes.iter().filter(|shape| shape.count > 0) {
                let constraints: Vec<String> = shape.constraints.iter().map(ToString::to_string).collect();
                let agent_id = shape.agent.map(|agent| agent.text(cell));
                let mut parts =
                    vec![format!("{} x {} in role {role}", shape.count, text::amounts(&shape.resources))];
                parts.extend((shape.ports > 0).then(|| format!("ports {}", shape.ports)));
                parts.extend(constraints.iter().cloned());
                parts.extend(agent_id.iter().map(|agent| format!("on agent {agent}")));
                parts.extend(shape.one_per_agent.then(|| "one per agent".to_owned()));
                parts.extend(demand.gang.then(|| "all at once".to_owned()));
                all.push(Self {
                    role: role.to_string(),
                    count: shape.count,
                    resources: (&shape.resources).into(),
                    ports: shape.ports,
                    constraints,
                    one_per_agent: shape.one_per_agent,
                    agent_id,
                    gang: demand.gang,
                    summary: parts.join("; "),
                });
            }
        }
        all
    }
}

/// An outstanding offer.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Offer {
    pub offer_id: String,
    pub framework_id: String,
    pub agent_id: String,
    pub role: String,
    pub resources: Amounts,
    pub age_ms: u64,
    /// The row that it was made of.
    #[serde(skip)]
    #[schema(ignore)]
    pub row: OfferRow,
}

impl Offer {
    pub fn new(row: OfferRow, cell: CellTag) -> Self {
        Self {
            offer_id: row.id.clone(),
            framework_id: row.framework.text(cell),
            agent_id: row.agent.text(cell),
            role: row.role.to_string(),
            resources: (&row.resources).into(),
            age_ms: row.age_ms,
            row,
        }
    }
}
