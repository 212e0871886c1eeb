//! Which machines to create, drain and delete. No I/O.
//!
//! The only inputs are the goal, the provider's machines and the [`Fleet`], so a new leader needs no record of what the previous
//! one did. Names are deterministic: two leaders that grow the same cluster request the same machines.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::AgentId;

use super::fleet::{Fleet, Node, Obstacle, Stage};

/// What an operation is to achieve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Goal {
    /// The number of agents. `None` to only finish removals.
    pub(super) target: Option<usize>,
    /// For autoscaling: the only agents that may be removed, and only while they have no tasks.
    pub(super) idle: Option<BTreeSet<AgentId>>,
    /// The agents that this operation has drained.
    pub(super) drained: BTreeSet<AgentId>,
    /// Whether to wait for agents that have not reported yet, instead of keeping their machines.
    pub(super) waits: bool,
}

/// The next actions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) create: Vec<String>,
    pub(super) drain: Vec<AgentId>,
    /// Agents that got a volume, or a task that autoscaling must not kill, after they were chosen.
    pub(super) reactivate: Vec<AgentId>,
    pub(super) delete: Vec<String>,
    /// Machines that have no agent yet.
    pub(super) joining: Vec<String>,
    /// Machines that are deleted once their tasks have left.
    pub(super) draining: Vec<String>,
    /// Whether a machine would be removed if its agent had reported.
    pub(super) awaits_report: bool,
    /// Machines that would be deleted without their obstacle.
    pub(super) kept: BTreeMap<String, Obstacle>,
    /// Agents above the target that must not be deleted.
    pub(super) excess: usize,
}

impl Goal {
    /// Notes that an agent is back in service.
    pub(super) fn reactivated(&mut self, agent: AgentId) {
        self.drained.remove(&agent);
        if let Some(idle) = &mut self.idle {
            idle.remove(&agent);
        }
    }

    fn may_remove(&self, node: &Node) -> bool {
        self.idle.as_ref().is_none_or(|idle| idle.contains(&node.id) && node.tasks == 0)
    }
}

impl Plan {
    /// Whether there is nothing to do, and nothing to wait for.
    pub(super) fn is_final(&self) -> bool {
        let machines = [&self.create, &self.delete, &self.joining, &self.draining];
        machines.iter().all(|names| names.is_empty()) && self.reactivate.is_empty() && !self.awaits_report
    }
}

/// Plans the way to a goal.
pub(super) fn decide(fleet: &Fleet, machines: &BTreeSet<String>, goal: &Goal) -> Plan {
    let mut own: Vec<&String> = machines.iter().filter(|name| fleet.number(name).is_some()).collect();
    let is_mistake = |node: &&Node| {
        let is_needed = node.obstacle == Some(Obstacle::HasVolumes) || !goal.may_remove(node);
        goal.drained.contains(&node.id) && node.stage != Stage::Staying && is_needed
    };
    let mistakes = own.iter().flat_map(|name| fleet.agents_of(name)).filter(is_mistake);
    let mut plan = Plan { reactivate: mistakes.map(|node| node.id).collect(), ..Plan::default() };
    if !plan.reactivate.is_empty() {
        return plan;
    }
    let staying = |name| fleet.agents_of(name).iter().filter(|node| node.stage == Stage::Staying);
    // What each adds to the size of the cluster: a new machine is about to have an agent.
    let weight = |name| staying(name).count() + usize::from(fleet.is_joining(name));
    let mut size = fleet.size() + own.iter().filter(|name| fleet.is_joining(name)).count();
    // The cheapest to lose first: without an agent, already leaving, with the fewest tasks, the newest.
    own.sort_by_key(|name| {
        let nodes = fleet.agents_of(name);
        let tasks: usize = nodes.iter().map(|node| node.tasks).sum();
        (nodes.iter().map(|node| node.stage).max(), tasks, std::cmp::Reverse(fleet.number(name)))
    });
    for name in own {
        let (obstacle, weight) = (fleet.obstacle(name), weight(name));
        if let Some(obstacle) = obstacle.filter(|obstacle| *obstacle != Obstacle::Unreported || !goal.waits) {
            plan.kept.insert(name.clone(), obstacle);
            continue;
        }
        let is_needed = weight > 0 && goal.target.is_none_or(|target| size < target + weight);
        if is_needed || !staying(name).all(|node| goal.may_remove(node)) {
            plan.joining.extend((fleet.is_joining(name) && goal.target.is_some()).then(|| name.clone()));
            continue;
        }
        size -= weight;
        if obstacle.is_some() {
            plan.awaits_report = true;
            continue;
        }
        plan.drain.extend(staying(name).map(|node| node.id));
        if fleet.may_delete(name) { &mut plan.delete } else { &mut plan.draining }.push(name.clone());
    }
    let target = goal.target.unwrap_or(size);
    let is_free = |name: &String| {
        let is_known = fleet.hosts.contains_key(name) || fleet.used.contains_key(name);
        !is_known && !machines.contains(name) && !fleet.fenced.contains(name)
    };
    let names = (1_u32..).map(|number| format!("{}{number}", fleet.prefix));
    plan.create = names.filter(is_free).take(target.saturating_sub(size)).collect();
    plan.excess = size.saturating_sub(target);
    if plan.excess == 0 {
        plan.kept.retain(|name, _| fleet.agents_of(name).iter().all(|node| node.stage != Stage::Staying));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Node = Node { id: AgentId(0), stage: Stage::Staying, obstacle: None, tasks: 0 };

    /// Agents are numbered from 1.
    fn fleet(agents: &[(&str, Node)]) -> Fleet {
        let numbered = agents.iter().zip(1..);
        let hosts =
            numbered.map(|((host, node), id)| ((*host).to_owned(), vec![Node { id: AgentId(id), ..*node }]));
        Fleet { prefix: "m-".into(), hosts: hosts.collect(), ..Fleet::default() }
    }

    fn plan(fleet: &Fleet, machines: &[&str], target: Option<usize>) -> Plan {
        decide(
            fleet,
            &machines.iter().map(|name| (*name).to_owned()).collect(),
            &Goal { target, ..Goal::default() },
        )
    }

    #[test]
    fn a_new_leader_requests_the_same_machines_however_far_the_old_one_got() {
        let mut fleet = fleet(&[("manual", IDLE)]);
        fleet.used.insert("m-2".into(), None);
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
        let leaving = |stage| Node { stage, ..IDLE };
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
    fn a_busy_machine_is_not_drained_while_an_idle_one_is_about_to_report() {
        let silent = Node { obstacle: Some(Obstacle::Unreported), ..IDLE };
        let fleet = fleet(&[("m-1", Node { tasks: 1, ..IDLE }), ("m-2", silent)]);
        let machines = ["m-1", "m-2"].map(str::to_owned).into();
        let plan = |waits| decide(&fleet, &machines, &Goal { target: Some(1), waits, ..Goal::default() });
        assert_eq!(plan(true), Plan { awaits_report: true, ..Plan::default() });
        assert_eq!(plan(false).drain, [AgentId(1)]);
    }

    #[test]
    fn only_own_machines_without_volumes_are_deleted() {
        let stateful = Node { obstacle: Some(Obstacle::HasVolumes), ..IDLE };
        let drained = Node { stage: Stage::Drained, ..stateful };
        let fleet = fleet(&[("manual", IDLE), ("m-1", stateful), ("m-2", drained), ("m-3", IDLE)]);
        // The provider does not list m-3, and lists machines that are not this cluster's.
        let plan = plan(&fleet, &["manual", "database", "m-01", "m-+5", "m-1", "m-2"], Some(0));
        let kept = ["m-1", "m-2"].map(|name| (name.to_owned(), Obstacle::HasVolumes)).into();
        assert_eq!(plan, Plan { excess: 3, kept, ..Plan::default() });
        assert!(!fleet.has_leftover());
    }
}
