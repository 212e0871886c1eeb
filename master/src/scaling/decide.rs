//! Which machines to create, drain and delete. No I/O.
//!
//! The only inputs are the target, the provider's machines and the registry's agents, so a new leader needs no record of what
//! the previous one did. Names are deterministic: two leaders that grow the same cluster request the same machines.

use std::collections::{BTreeMap, BTreeSet};

use proffer_registry::Registry;
use proffer_types::maintenance::AfterDrain;
use proffer_types::{AgentId, AgentService, ClusterId};

/// Whether an agent is being emptied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Drained,
    Draining,
    InService,
}

/// What scaling needs to know about an agent.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) id: AgentId,
    pub(super) stage: Stage,
    /// It is drained in order to be removed, and no longer counts towards the size of the cluster.
    pub(super) is_leaving: bool,
    pub(super) has_volumes: bool,
    pub(super) tasks: usize,
}

/// The cluster, as scaling sees it.
#[derive(Clone, Debug, Default)]
pub(super) struct Fleet {
    /// The start of the name of each of this cluster's machines.
    pub(super) prefix: String,
    /// Agents by host name, without its domain.
    pub(super) hosts: BTreeMap<String, Vec<Node>>,
    /// Host names of removed agents. They are not used again, so that a late `delete` cannot hit a new machine.
    pub(super) retired: BTreeSet<String>,
}

/// The next actions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) create: Vec<String>,
    pub(super) drain: Vec<AgentId>,
    pub(super) delete: Vec<String>,
    /// Machines that have no agent yet.
    pub(super) joining: Vec<String>,
    /// Machines that are deleted once their tasks have left.
    pub(super) draining: Vec<String>,
    /// Agents above the target that must not be deleted.
    pub(super) excess: usize,
}

/// The start of the names of a cluster's machines.
pub(super) fn prefix(cluster: ClusterId) -> String {
    format!("proffer-{:.8}-", cluster.to_string())
}

/// A host name without its domain.
pub(super) fn short(hostname: &str) -> &str {
    hostname.split('.').next().unwrap_or(hostname)
}

impl Fleet {
    pub(super) fn of(registry: &Registry) -> Self {
        let mut hosts: BTreeMap<String, Vec<Node>> = BTreeMap::new();
        for agent in registry.agents() {
            hosts.entry(short(&agent.info.hostname).to_owned()).or_default().push(Node {
                id: agent.id,
                stage: match agent.service {
                    AgentService::Drained(_) => Stage::Drained,
                    AgentService::Draining(_) => Stage::Draining,
                    AgentService::Active | AgentService::Deactivated => Stage::InService,
                },
                is_leaving: agent.service.drain().is_some_and(|drain| drain.then == AfterDrain::Remove),
                has_volumes: !agent.claims.volumes.is_empty() || agent.claims.unreported,
                tasks: registry.launches_on_agent(agent.id).count(),
            });
        }
        let retired = registry.gone_agents().map(|gone| short(&gone.hostname).to_owned()).collect();
        Self { prefix: prefix(registry.cluster().unwrap_or_default()), hosts, retired }
    }

    /// The number in the name of one of this cluster's machines; `None` for any other name.
    pub(super) fn number(&self, name: &str) -> Option<u32> {
        let digits = name.strip_prefix(&self.prefix)?;
        digits.parse().ok().filter(|number: &u32| number.to_string() == digits)
    }

    /// The agents of a machine. There are several if it was reinstalled.
    pub(super) fn agents_of(&self, machine: &str) -> &[Node] {
        self.hosts.get(machine).map_or(&[], Vec::as_slice)
    }

    /// The number of agents that are not leaving.
    pub(super) fn size(&self) -> usize {
        self.hosts.values().flatten().filter(|node| !node.is_leaving).count()
    }

    /// Whether a machine was drained for removal, perhaps by a previous leader, and is ready to be deleted.
    pub(super) fn has_leftover(&self) -> bool {
        let is_done = |node: &Node| node.is_leaving && node.stage == Stage::Drained && !node.has_volumes;
        self.hosts.iter().any(|(host, nodes)| self.number(host).is_some() && nodes.iter().all(is_done))
    }
}

/// Plans the way to `target` agents. Without a target, it only finishes removals.
pub(super) fn decide(fleet: &Fleet, machines: &BTreeSet<String>, target: Option<usize>) -> Plan {
    let mut plan = Plan::default();
    let own = machines.iter().filter(|name| fleet.number(name).is_some());
    let spared = |name: &&String| fleet.agents_of(name).iter().any(|node| node.has_volumes);
    // What each adds to the size of the cluster: a machine without an agent is about to have one.
    let weight = |name: &str| match fleet.agents_of(name) {
        [] => 1,
        nodes => nodes.iter().filter(|node| !node.is_leaving).count(),
    };
    let mut size = fleet.size() + own.clone().filter(|name| fleet.agents_of(name).is_empty()).count();
    let mut candidates: Vec<&String> = own.filter(|name| !spared(name)).collect();
    // The cheapest to lose first: without an agent, already drained, with the fewest tasks, the newest.
    candidates.sort_by_key(|name| {
        let nodes = fleet.agents_of(name);
        let tasks: usize = nodes.iter().map(|node| node.tasks).sum();
        (nodes.iter().map(|node| node.stage).max(), tasks, std::cmp::Reverse(fleet.number(name)))
    });
    for name in candidates {
        let (nodes, weight) = (fleet.agents_of(name), weight(name));
        if weight > 0 && target.is_none_or(|target| size < target + weight) {
            plan.joining.extend((nodes.is_empty() && target.is_some()).then(|| name.clone()));
            continue;
        }
        size -= weight;
        plan.drain.extend(nodes.iter().filter(|node| node.stage == Stage::InService).map(|node| node.id));
        let is_empty = nodes.iter().all(|node| node.stage == Stage::Drained);
        if is_empty { &mut plan.delete } else { &mut plan.draining }.push(name.clone());
    }
    let Some(target) = target else { return plan };
    let is_free = |name: &String| {
        !machines.contains(name) && !fleet.hosts.contains_key(name) && !fleet.retired.contains(name)
    };
    let names = (1_u32..).map(|number| format!("{}{number}", fleet.prefix));
    plan.create = names.filter(is_free).take(target.saturating_sub(size)).collect();
    plan.excess = size.saturating_sub(target);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Node =
        Node { id: AgentId(0), stage: Stage::InService, is_leaving: false, has_volumes: false, tasks: 0 };

    /// Agents are numbered from 1.
    fn fleet(agents: &[(&str, Node)]) -> Fleet {
        let numbered = agents.iter().zip(1..);
        let hosts =
            numbered.map(|((host, node), id)| ((*host).to_owned(), vec![Node { id: AgentId(id), ..*node }]));
        Fleet { prefix: "m-".into(), hosts: hosts.collect(), retired: BTreeSet::new() }
    }

    fn plan(fleet: &Fleet, machines: &[&str], target: Option<usize>) -> Plan {
        decide(fleet, &machines.iter().map(|name| (*name).to_owned()).collect(), target)
    }

    #[test]
    fn a_new_leader_requests_the_same_machines_however_far_the_old_one_got() {
        let mut fleet = fleet(&[("manual", IDLE)]);
        fleet.retired.insert("m-2".into());
        let first = plan(&fleet, &[], Some(4)).create;
        assert_eq!(first, ["m-1", "m-3", "m-4"]);
        for subset in 0..8 {
            let exists = |at: &usize| subset >> at & 1 == 1;
            let listed: Vec<&str> = (0..3).filter(exists).map(|at| first[at].as_str()).collect();
            let next = plan(&fleet, &listed, Some(4));
            let mut all = [next.create, next.joining].concat();
            all.sort();
            assert_eq!((all, next.delete), (first.clone(), Vec::new()), "{listed:?}");
        }
    }

    #[test]
    fn shrinking_drains_first_and_takes_the_cheapest_machines() {
        let busy = Node { tasks: 3, ..IDLE };
        let all = ["m-1", "m-2", "m-3", "m-4"];
        let before = fleet(&[("m-1", IDLE), ("m-2", IDLE), ("m-3", busy)]);
        let first = plan(&before, &all, Some(2));
        assert_eq!((first.delete, first.drain), (vec!["m-4".into()], vec![AgentId(2)]));
        let leaving = |stage| Node { stage, is_leaving: true, ..IDLE };
        let during = fleet(&[("m-1", IDLE), ("m-2", leaving(Stage::Draining)), ("m-3", IDLE)]);
        assert_eq!(
            plan(&during, &all[..3], Some(2)),
            Plan { draining: vec!["m-2".into()], ..Plan::default() }
        );
        // A leader that never saw the request finishes it.
        let after = fleet(&[("m-1", IDLE), ("m-2", leaving(Stage::Drained)), ("m-3", IDLE)]);
        assert!(after.has_leftover() && !during.has_leftover());
        assert_eq!(plan(&after, &all, None), Plan { delete: vec!["m-2".into()], ..Plan::default() });
    }

    #[test]
    fn only_own_machines_without_volumes_are_deleted() {
        let stateful = Node { has_volumes: true, ..IDLE };
        let drained = Node { stage: Stage::Drained, is_leaving: true, ..stateful };
        let fleet = fleet(&[("manual", IDLE), ("m-1", stateful), ("m-2", drained), ("m-3", IDLE)]);
        // The provider does not list m-3, and lists machines that are not this cluster's.
        let plan = plan(&fleet, &["manual", "database", "m-01", "m-+5", "m-1", "m-2"], Some(0));
        assert_eq!(plan, Plan { excess: 3, ..Plan::default() });
        assert!(!fleet.has_leftover());
    }
}
