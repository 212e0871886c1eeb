//! The progress of `proffer cluster scale`.

use proffer_types::states::MachineState;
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
    /// `CREATING`, `JOINING`, `READY`, `DRAINING` or `DELETING`. A machine that was kept instead of deleted has the cause:
    /// `HAS_VOLUMES`, `MAINTENANCE`, `UNREPORTED`, `UNKNOWN`, `AGENT_GONE` or `OTHER_HOSTNAME`.
    pub state: String,
}

/// The states of kept machines, with the cause and the remedy.
const KEPT: [(MachineState, &str); 6] = [
    (
        MachineState::HasVolumes,
        "it holds persistent volumes; `proffer volume list` shows them, and `proffer volume destroy` deletes one",
    ),
    (
        MachineState::Maintenance,
        "its agent is drained or deactivated for maintenance; allow its deletion with `proffer agent reactivate AGENT_ID`",
    ),
    (
        MachineState::Unreported,
        "its agent is disconnected or has not reported its volumes; start it, or if it is lost, run `proffer agent gone \
         AGENT_ID`",
    ),
    (
        MachineState::Unknown,
        "the masters have no record of what it holds, as after a restore; run `proffer join` on it, or delete it with your \
         cloud's tools",
    ),
    (
        MachineState::AgentGone,
        "its agent was removed, and may have left volumes; start the agent and `proffer volume adopt` them, or delete the \
         machine with your cloud's tools",
    ),
    (
        MachineState::OtherHostname,
        "its agent has another host name, which `proffer auth status` shows; correct that and restart the agent",
    ),
];
/// How many machines a line names.
const NAMES_MAX: usize = 5;

impl Scaling {
    /// Why machines were kept instead of deleted, and what to do about it: one line for each cause.
    pub fn kept(&self) -> Vec<String> {
        let line = |(state, advice): (MachineState, &str)| {
            let machines = self.machines.iter().filter(|machine| machine.state == state);
            let names: Vec<&str> = machines.map(|machine| machine.name.as_str()).collect();
            let (shown, rest) = names.split_at(names.len().min(NAMES_MAX));
            let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
            (!names.is_empty()).then(|| format!("kept {}{more}: {advice}", shown.join(", ")))
        };
        KEPT.into_iter().filter_map(line).collect()
    }

    /// The machines that are changing, as in `2 joining, 1 draining`; empty if none are.
    pub fn activity(&self) -> String {
        let counted =
            [MachineState::Creating, MachineState::Joining, MachineState::Draining, MachineState::Deleting]
                .into_iter()
                .filter_map(|state| {
                    let count = self.machines.iter().filter(|machine| machine.state == state).count();
                    (count > 0).then(|| format!("{count} {}", state.name().to_lowercase()))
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
