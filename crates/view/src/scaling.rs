//! The progress of `proffer cluster scale`.

use proffer_wire::scaling::v1 as pb;
use serde::Serialize;
use utoipa::ToSchema;

use crate::optional;

/// The leader's current or last scaling operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Scaling {
    /// `NO_PROVIDER`, `IDLE` (no operation on this leader), `SCALING`, `DONE` or `FAILED`.
    pub state: String,
    /// The requested number of agents.
    pub target: Option<u64>,
    /// The number of agents now.
    pub agents: u64,
    /// The provider's machines, as of that operation.
    pub machines: Vec<Machine>,
    /// Why it failed.
    pub error: Option<String>,
    /// The fewest and the most agents; absent if autoscaling is off.
    pub autoscale: Option<[u64; 2]>,
}

/// A machine of the provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Machine {
    /// Also the host name of its agent.
    pub name: String,
    /// `CREATING`, `JOINING`, `READY`, `DRAINING` or `DELETING`.
    pub state: String,
}

impl Scaling {
    /// The machines that are changing, as in `2 joining, 1 draining`; empty if none are.
    pub fn activity(&self) -> String {
        let counted = ["CREATING", "JOINING", "DRAINING", "DELETING"].into_iter().filter_map(|state| {
            let count = self.machines.iter().filter(|machine| machine.state == state).count();
            (count > 0).then(|| format!("{count} {}", state.to_lowercase()))
        });
        counted.collect::<Vec<_>>().join(", ")
    }
}

impl From<pb::Scaling> for Scaling {
    fn from(sent: pb::Scaling) -> Self {
        Self {
            state: sent.state,
            target: sent.target,
            agents: sent.agents,
            machines: sent
                .machines
                .into_iter()
                .map(|pb::Machine { name, state }| Machine { name, state })
                .collect(),
            error: optional(&sent.error),
            autoscale: sent.autoscale_max.map(|max| [sent.autoscale_min, max]),
        }
    }
}
