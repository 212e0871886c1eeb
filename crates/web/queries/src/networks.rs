//! Named networks as a caller may see them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use proffer_types::event::{LaunchKind, Refused};
use proffer_types::network::{Driver, NamedNetwork, Overlay, Peer, Rule};
use proffer_types::record::Task;
use proffer_types::{Action, Agent, Object};
use proffer_wire::admin::v1 as pb;
use proffer_wire::message;

use crate::seen::Seen;

/// The most agents, and the most tasks, in the details of a network.
const ROWS_MAX: usize = 1_000;

/// The number of a network's tasks, and the addresses that they have.
type Usage = (u64, Vec<Ipv4Addr>);

impl Seen {
    /// The networks that the caller's roles may join, oldest first.
    pub fn networks(&self) -> impl Iterator<Item = &NamedNetwork> + '_ {
        self.registry.networks().filter(|network| self.sight().sees_network(network))
    }

    /// The network called `NAME` or `TEAM/NAME`.
    ///
    /// # Errors
    /// The caller sees none, or several.
    pub fn network(&self, reference: &str) -> Result<&NamedNetwork, Refused> {
        proffer_broker::find_network(&self.registry, self.sight(), reference)
    }

    /// The address of a task, or of its executor, in a named network.
    pub fn network_address(&self, task: &Task) -> Option<Ipv4Addr> {
        match task.kind {
            LaunchKind::TaskOf(executor) => self.registry.task(executor)?.network()?.1,
            LaunchKind::Task | LaunchKind::Executor(_) => task.network()?.1,
        }
    }

    /// The network that a rule lets in.
    pub fn source_overlay(&self, rule: &Rule) -> Option<&Overlay> {
        let Peer::Network(id) = rule.from else { return None };
        self.registry.network(id)?.overlay()
    }

    /// The rows of [`networks`](Self::networks), each with its id.
    pub fn network_rows(&self) -> Vec<(u64, pb::NamedNetwork)> {
        let mut usage: BTreeMap<u64, Usage> = BTreeMap::new();
        let tasks = self.networks().next().map(|_| self.registry.launches()).into_iter().flatten();
        for (id, address) in tasks.filter(|task| !task.is_terminal()).filter_map(|task| task.network()) {
            let (count, addresses) = usage.entry(id).or_default();
            *count += 1;
            addresses.extend(address);
        }
        self.networks()
            .map(|network| {
                (network.id, self.network_row(network, usage.remove(&network.id).unwrap_or_default()))
            })
            .collect()
    }

    fn network_row(&self, network: &NamedNetwork, (tasks, addresses): Usage) -> pb::NamedNetwork {
        let roles = network.roles.iter().map(ToString::to_string).collect();
        let row = message!(pb::NamedNetwork {
            name: network.name.clone(),
            team: network.team().into(),
            roles,
            tasks
        });
        let rule = |rule: &Rule| {
            let from = match rule.from {
                Peer::Nodes => Peer::Nodes,
                Peer::Network(id) => {
                    Peer::Network(self.registry.network(id).map(NamedNetwork::full_name).unwrap_or_default())
                }
            };
            message!(pb::NetworkRule {
                from: from.to_string(),
                ports: rule.ports.map(|ports| ports.to_string()).unwrap_or_default(),
            })
        };
        match &network.driver {
            Driver::Cni(config) => {
                message!(pb::NamedNetwork { driver: "cni".into(), cni_config: config.clone(), ..row })
            }
            Driver::Overlay(overlay) => message!(pb::NamedNetwork {
                driver: "overlay".into(),
                subnet: overlay.subnet.to_string(),
                block: overlay.block.into(),
                internal: overlay.internal,
                allow: overlay.allow.iter().map(rule).collect(),
                blocks: overlay.blocks().count() as u32,
                blocks_used: addresses
                    .into_iter()
                    .map(|it| overlay.block_at(it))
                    .collect::<BTreeSet<_>>()
                    .len() as u32,
                ..row
            }),
        }
    }

    /// A network with its agents and tasks, without the view's stamp.
    ///
    /// # Errors
    /// See [`network`](Self::network).
    pub fn network_details(&self, reference: &str) -> Result<pb::GetNetworkResponse, Refused> {
        let network = self.network(reference)?;
        let members: Vec<_> = self.registry.network_members(network.id).collect();
        let usage = (members.len() as u64, members.iter().filter_map(|task| task.network()?.1).collect());
        let hosts: BTreeSet<_> = members.iter().map(|task| task.agent).collect();
        let mut blocks: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (overlay, (first, lease)) in
            network.overlay().iter().flat_map(|it| it.leases.iter().map(move |lease| (it, lease)))
        {
            blocks.entry(lease.agent).or_default().push(overlay.block_at(*first).to_string());
        }
        let agent = |agent: &Agent| {
            let (blocks, problem) =
                (blocks.remove(&agent.id).unwrap_or_default(), network.obstacle(&agent.info));
            let is_listed = !blocks.is_empty() || problem.is_some() || hosts.contains(&agent.id);
            let (hostname, problem) = (agent.info.hostname.clone(), problem.unwrap_or_default());
            is_listed.then_some(message!(pb::NetworkAgent {
                agent_id: agent.id.0,
                hostname,
                blocks,
                problem
            }))
        };
        let sees_agents = self.sight().may(Action::ViewAgents, Object::Any);
        let tasks = members.iter().filter(|task| self.sees(task)).take(ROWS_MAX).map(|task| {
            message!(pb::NetworkTask {
                task_id: task.task_id.to_string(),
                framework_id: task.framework.0,
                hostname: self.agent(task.agent).map(|agent| agent.info.hostname.clone()).unwrap_or_default(),
                address: task
                    .network()
                    .and_then(|(_, address)| address)
                    .map(|it| it.to_string())
                    .unwrap_or_default(),
                aliases: task
                    .spec
                    .membership
                    .as_ref()
                    .map(|membership| membership.aliases.clone())
                    .unwrap_or_default(),
            })
        });
        Ok(message!(pb::GetNetworkResponse {
            view: None,
            network: Some(self.network_row(network, usage)),
            agents: self.agents().filter(|_| sees_agents).filter_map(agent).take(ROWS_MAX).collect(),
            tasks: tasks.collect(),
        }))
    }
}
