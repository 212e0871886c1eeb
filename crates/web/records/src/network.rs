//! Named networks.

use proffer_types::{AgentId, CellTag, FrameworkId};
use proffer_wire::admin::v1 as pb;
use serde::Serialize;
use utoipa::ToSchema;

use crate::optional;

/// A network in which each task has an address of its own.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct NamedNetwork {
    pub name: String,
    /// The top-level role that owns it.
    pub team: String,
    /// The roles, with their sub-roles, whose tasks may join; `*` for all.
    pub roles: Vec<String>,
    /// `overlay` or `cni`.
    pub driver: String,
    pub subnet: Option<String>,
    /// The prefix length of the blocks that agents lease.
    pub block: Option<u32>,
    /// How many blocks its subnet has.
    pub blocks: u32,
    /// How many of them have tasks.
    pub blocks_used: u32,
    /// Whether its tasks reach nothing outside named networks.
    pub internal: bool,
    pub allow: Vec<NetworkRule>,
    /// The name of its CNI configuration on the agents.
    pub cni_config: Option<String>,
    pub live_tasks: u64,
}

/// Lets connections from outside reach the tasks of a network.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct NetworkRule {
    /// `nodes` or `network:TEAM/NAME`.
    pub from: String,
    /// Absent for all traffic.
    pub ports: Option<String>,
}

/// A network with its agents and tasks, at most 1,000 of each.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct NetworkDetails {
    #[serde(flatten)]
    pub network: NamedNetwork,
    pub agents: Vec<NetworkAgent>,
    pub tasks: Vec<NetworkTask>,
}

/// An agent that has blocks or tasks of a network, or cannot take part in it.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct NetworkAgent {
    pub agent_id: String,
    pub hostname: String,
    pub blocks: Vec<String>,
    /// Why it cannot run the network's tasks.
    pub problem: Option<String>,
}

/// A task in a network.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct NetworkTask {
    pub task_id: String,
    pub framework_id: String,
    pub hostname: String,
    /// Absent until a CNI plugin has assigned one.
    pub address: Option<String>,
    pub aliases: Vec<String>,
}

/// The result of sending test packets between the agents of a network.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct NetworkCheck {
    /// How many agents were tested.
    pub agents: u32,
    /// The size of the full-size packets.
    pub mtu: u32,
    pub problems: Vec<NetworkProblem>,
}

/// An agent cannot reach another one, or could not be tested.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct NetworkProblem {
    /// The agent's host name.
    pub from: String,
    /// Absent if the problem is with the first agent alone.
    pub to: Option<String>,
    /// `tunnel_blocked`, `packets_too_large`, `unreachable`, `firewall`, `unusable` or `not_tested`.
    pub kind: String,
    /// The cause and its remedy.
    pub message: String,
}

impl From<pb::NamedNetwork> for NamedNetwork {
    fn from(row: pb::NamedNetwork) -> Self {
        Self {
            name: row.name,
            team: row.team,
            roles: row.roles,
            driver: row.driver,
            subnet: optional(&row.subnet),
            block: Some(row.block).filter(|block| *block > 0),
            blocks: row.blocks,
            blocks_used: row.blocks_used,
            internal: row.internal,
            allow: row
                .allow
                .into_iter()
                .map(|rule| NetworkRule { from: rule.from, ports: optional(&rule.ports) })
                .collect(),
            cni_config: optional(&row.cni_config),
            live_tasks: row.tasks,
        }
    }
}

impl NamedNetwork {
    /// `TEAM/NAME`, which no other network has.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.team, self.name)
    }

    /// Its rules, for people.
    pub fn rules(&self) -> String {
        let rule = |it: &NetworkRule| format!("{} ({})", it.from, it.ports.as_deref().unwrap_or("all ports"));
        self.allow.iter().map(rule).collect::<Vec<_>>().join(", ")
    }

    /// Its subnet, or where its addresses come from.
    pub fn addresses(&self) -> String {
        self.subnet.clone().or_else(|| Some(format!("cni:{}", self.cni_config.as_ref()?))).unwrap_or_default()
    }
}

impl NetworkDetails {
    pub fn new(given: pb::GetNetworkResponse, cell: CellTag) -> Self {
        let agent = |it: pb::NetworkAgent| NetworkAgent {
            agent_id: AgentId(it.agent_id).text(cell),
            hostname: it.hostname,
            blocks: it.blocks,
            problem: optional(&it.problem),
        };
        let task = |it: pb::NetworkTask| NetworkTask {
            task_id: it.task_id,
            framework_id: FrameworkId(it.framework_id).text(cell),
            hostname: it.hostname,
            address: optional(&it.address),
            aliases: it.aliases,
        };
        Self {
            network: given.network.unwrap_or_default().into(),
            agents: given.agents.into_iter().map(agent).collect(),
            tasks: given.tasks.into_iter().map(task).collect(),
        }
    }
}

impl From<pb::CheckNetworkResponse> for NetworkCheck {
    fn from(given: pb::CheckNetworkResponse) -> Self {
        let problem = |it: pb::NetworkProblem| NetworkProblem {
            from: it.from,
            to: optional(&it.to),
            kind: it.kind,
            message: it.message,
        };
        Self {
            agents: given.agents,
            mtu: given.mtu,
            problems: given.problems.into_iter().map(problem).collect(),
        }
    }
}

impl NetworkCheck {
    /// The result in one sentence.
    pub fn summary(&self) -> String {
        match (self.problems.len(), self.agents) {
            (0, 0 | 1) => "Nothing to test: fewer than two agents take part in this network.".into(),
            (0, agents) => {
                format!("All {agents} agents reach each other, with packets of up to {} bytes.", self.mtu)
            }
            (1, agents) => format!("1 problem among {agents} agents."),
            (count, agents) => format!("{count} problems among {agents} agents."),
        }
    }
}
