//! Weights, quota, demand and preemption, on a third of the seeds.

use std::collections::BTreeMap;

use proffer_broker::preemption::Settings;
use proffer_client::core::Request;
use proffer_registry::{Difference, Registry};
use proffer_types::call::Call;
use proffer_types::demand::{Demand, Shape};
use proffer_types::event::LaunchKind;
use proffer_types::quota::Limit;
use proffer_types::record::Task;
use proffer_types::roles::{RoleChange, RoleOrder};
use proffer_types::{AgentId, Quantities, Resources, Role};

use super::frameworks::own_role;
use super::world::World;

/// Short enough for the simulated tasks, which run for a few seconds and have grace periods of up to two.
pub(super) const PREEMPTION: Settings = Settings { notice_ms: 300, grace_max_ms: 1_000 };

const ROLES: [&str; 3] = ["role0", "role1", SUB_ROLE];
const SUB_ROLE: &str = "role0/sub";
const CONSTRAINTS: [&str; 3] = ["hostname:LIKE:host[02].*", "hostname:UNLIKE:host0.*", "rack:ABSENT"];

/// The highest id at the time when each agent was last unreachable.
#[derive(Default)]
pub(crate) struct Absences(BTreeMap<AgentId, u64>);

/// Whether a seed has role settings and demand. These seeds overlap with those that have volumes.
pub(super) fn is_sharing(seed: u64) -> bool {
    seed % 3 == 2
}

/// What a task adds to its role's consumption of one kind.
fn charge(task: &Task, kind: &str) -> u64 {
    let entries = task.resources.entries().iter();
    let charged =
        entries.filter(|entry| entry.attribution.role().is_none() && !entry.attribution.is_revocable());
    charged.map(|entry| entry.quantities.amount(kind)).sum()
}

/// The live launches of a role and its sub-roles on reachable agents.
fn launches_of<'a>(registry: &'a Registry, role: &'a Role) -> impl Iterator<Item = &'a Task> {
    let agents = registry.agents().filter(|agent| agent.is_reachable());
    agents.flat_map(|agent| registry.launches_on_agent(agent.id)).filter(|task| task.role.is_within(role))
}

fn reserved(registry: &Registry, role: &Role, kind: &str) -> u64 {
    let of = |total: &Resources| -> u64 {
        let own = total.filter(|attribution| attribution.role().is_some_and(|owner| owner.is_within(role)));
        own.entries().iter().map(|entry| entry.quantities.amount(kind)).sum()
    };
    registry.agents().filter(|agent| agent.is_reachable()).map(|agent| of(&agent.total())).sum()
}

impl World {
    pub(crate) fn is_sharing(&self) -> bool {
        is_sharing(self.seed)
    }

    /// The role that frameworks join and leave.
    pub(crate) fn second_role(&self) -> Role {
        Role::new(if self.is_sharing() { SUB_ROLE } else { "other" }).expect("a role")
    }

    /// An operator changes a role's settings, which may be refused. Once the faults are over, all are removed.
    pub(crate) fn change_roles(&mut self) {
        if !self.is_sharing() {
            return;
        }
        let reset = |role: Role| RoleChange {
            role,
            weight_milli: Some(1_000),
            guarantee: Some(Quantities::default()),
            limit: Some(Limit::default()),
            lend: Some(true),
        };
        let changes: Vec<RoleChange> = if self.calm {
            self.leader().into_iter().flat_map(Registry::roles).map(|(role, _)| reset(role.clone())).collect()
        } else {
            let rng = &mut self.rng;
            let role = Role::new(rng.one_of(&ROLES)).expect("a role");
            let cpus = rng.below(13) * 500;
            let memory = if rng.percent(30) { cpus << 20 } else { 0 };
            let limit = rng.percent(40).then(|| ("cpus".to_owned(), cpus + rng.below(6) * 500));
            vec![RoleChange {
                role,
                weight_milli: Some(rng.one_of(&[500, 1_000, 3_000])),
                guarantee: Some(Quantities::scalars(cpus, memory, 0, 0)),
                limit: Some(Limit::new(limit).expect("a limit")),
                lend: Some(rng.percent(85)),
            }]
        };
        if !changes.is_empty() {
            let order = RoleOrder { changes, force: self.rng.percent(80) };
            self.call_masters(|call| Call::SetRoles { call, order: order.clone() });
        }
    }

    /// A framework states or withdraws its demand. What it then launches may differ from what it stated.
    pub(crate) fn change_demand(&mut self, n: usize) {
        if !self.is_sharing() {
            return;
        }
        let Some(live) = self.frameworks[n].live.as_mut().filter(|live| live.core.is_live()) else { return };
        let rng = &mut self.rng;
        let changes = if self.calm { live.has_demand == Some(true) } else { rng.percent(8) };
        if !changes {
            return;
        }
        let demand = (!self.calm && rng.percent(75)).then(|| {
            let (count, gang) = (1 + rng.below(2), rng.percent(30));
            let shape = |_| {
                let size = rng.one_of(&["cpus:1;mem:512MiB", "cpus:1;mem:1GiB", "cpus:2;mem:2GiB"]);
                let constraint =
                    rng.percent(30).then(|| rng.one_of(&CONSTRAINTS).parse().expect("a constraint"));
                Shape {
                    constraints: constraint.into_iter().collect(),
                    one_per_agent: rng.percent(20),
                    ..Shape::new(Resources::parse(size).expect("resources"), 1 + rng.below(4) as u32)
                }
            };
            Demand { shapes: (0..count).map(shape).collect(), gang }
        });
        self.checker.counts.demands += u64::from(demand.is_some());
        (live.has_demand, live.waits_since) = (Some(demand.is_some()), self.now);
        live.core.call(self.now, Request::SetDemand { role: own_role(n), demand });
    }

    /// An entry was applied for the first time.
    pub(crate) fn check_sharing(&mut self, change: &Difference<'_>) {
        let Difference { before, after, old, new, .. } = change;
        for agent in after
            .agents()
            .filter(|it| !it.is_reachable() || it.contact == proffer_types::agent::Contact::Missing)
        {
            self.checker.absences.0.insert(agent.id, after.last_id());
        }
        self.checker.counts.role_changes += u64::from(old.roles().ne(new.roles()));
        if after.last_id() > before.last_id() {
            self.check_limits(before, after);
        }
        for task in new.launches() {
            let earlier = before.task(task.launch_id).and_then(|task| task.preemption.as_ref());
            let counts = &mut self.checker.counts;
            match (earlier, &task.preemption) {
                (None, Some(now)) if !now.killed => counts.notices += 1,
                (Some(_), None) => counts.notices_withdrawn += 1,
                (earlier, Some(now)) if now.killed && earlier.is_none_or(|earlier| !earlier.killed) => {
                    counts.preempted += 1;
                    check_victim(after, task, &now.role);
                    assert!(
                        now.kill_at <= after.time(),
                        "{:?} is preempted before its notice expires",
                        task.launch_id
                    );
                }
                _ => {}
            }
        }
    }

    /// No launch takes a role above its limit. A role may be above it for other reasons: an operator lowered it by force,
    /// an agent with reservations joined, or an agent returned whose tasks did not count while it was unreachable.
    fn check_limits(&mut self, before: &Registry, after: &Registry) {
        let absences = &self.checker.absences.0;
        let counts = |task: &&Task| absences.get(&task.agent).is_none_or(|last| task.launch_id.0 > *last);
        for (role, settings) in after.roles() {
            for (kind, limit) in settings.quota.limit.iter() {
                let is_new = |task: &Task| before.task(task.launch_id).is_none() && charge(task, kind) > 0;
                if launches_of(after, role).any(is_new) {
                    let used: u64 =
                        launches_of(after, role).filter(counts).map(|task| charge(task, kind)).sum();
                    assert!(used <= limit, "role {role} uses {used} {kind}, above its limit of {limit}");
                    self.checker.counts.limited += 1;
                }
            }
        }
    }
}

/// What must hold after the kill of `victim` for `claimant` was ordered.
fn check_victim(registry: &Registry, victim: &Task, claimant: &Role) {
    let id = victim.launch_id;
    let is_leaving = |task: &Task| task.kill.is_some_and(|kill| kill.grace_ms <= PREEMPTION.grace_max_ms);
    let executor = |task: &Task| match task.kind {
        LaunchKind::Task => None,
        LaunchKind::TaskOf(executor) => Some(executor),
        LaunchKind::Executor(_) => Some(task.launch_id),
    };
    for task in registry.launches_on_agent(victim.agent) {
        let belongs = task.launch_id == id
            || victim.group.is_some() && task.group == victim.group
            || executor(victim).is_some() && executor(task) == executor(victim);
        if belongs {
            assert!(
                task.spec.container.persistent.is_empty(),
                "{id:?} is preempted, and {task:?} has a volume"
            );
            assert!(is_leaving(task), "{id:?} is preempted without {:?}", task.launch_id);
        }
    }
    for role in victim.role.lineage().filter(|role| !claimant.is_within(role)) {
        let Some(guarantee) = registry.role(&role).map(|settings| &settings.quota.guarantee) else {
            continue;
        };
        let keeps = |(kind, guaranteed): (&str, u64)| {
            let staying = launches_of(registry, &role).filter(|task| !is_leaving(task));
            staying.map(|task| charge(task, kind)).sum::<u64>() + reserved(registry, &role, kind)
                >= guaranteed
        };
        let is_concerned = guarantee.amounts().any(|(kind, _)| charge(victim, kind) > 0);
        assert!(
            !is_concerned || guarantee.amounts().any(keeps),
            "{id:?} is preempted for {claimant} within the guarantee of {role}"
        );
    }
}
