//! When autoscaling adds and removes machines. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use proffer_broker::Demands;
use proffer_registry::{Registry, RoleUsage, amounts};
use proffer_types::access::machine_name;
use proffer_types::demand::Shape;
use proffer_types::{Agent, AgentId, Resources, Role};

use super::config::Limits;
use super::decide::Goal;
use super::fleet::Fleet;

/// How long demand must be unmet before machines are added (milliseconds). Tasks that end make room too.
const UNMET_MS: u64 = 5_000;
/// Shapes that are compared with all agents at each check.
const SHAPES_MAX: usize = 64;
/// Of those, the most that one gang may use.
const GANG_SHAPES_MAX: usize = 16;

/// What the cluster lacks, and what it can do without.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    size: usize,
    /// How many more machines would hold the unmet demand.
    pub(super) missing: usize,
    /// Whether waiting tasks could use one of the provider's machines.
    is_wanted: bool,
    /// The agents without tasks whose machines could be deleted, each with the number of its last order. That reveals tasks that
    /// ran between two checks.
    idle: Vec<(AgentId, u64)>,
}

impl Load {
    /// New machines are assumed to be like the provider's newest one. While there is none, one is added to find out.
    pub(super) fn of(registry: &Registry, fleet: &Fleet, demands: &Demands) -> Self {
        let serving = || registry.agents().filter(|agent| agent.takes_tasks());
        let own = || serving().filter(|agent| fleet.number(machine_name(&agent.info.hostname)).is_some());
        let model = own().last();
        let mut all = Vec::from_iter(
            demands.values().flatten().flat_map(|(role, all)| all.iter().map(move |it| (role, it))).flat_map(
                |(role, demand)| {
                    demand
                        .shapes
                        .chunks(if demand.gang { usize::MAX } else { 1 })
                        .map(move |shapes| (role, shapes, demand.gang))
                },
            ),
        );
        all.retain(|(_, shapes, _)| shapes.iter().any(|shape| shape.count > 0 && shape.agent.is_none()));
        // Teams take turns, so that the shapes of one cannot hide those of another.
        let mut turns = BTreeMap::<&str, usize>::new();
        all.sort_by_cached_key(|(role, shapes, _)| {
            *turns.entry(role.team()).and_modify(|turn| *turn += shapes.len()).or_default()
        });
        let mut free = Vec::from_iter(
            serving().filter(|_| !all.is_empty()).filter_map(|agent| Some((agent, agent.free()?))),
        );
        let (mut usage, mut budget, mut missing, mut is_wanted) = (None, SHAPES_MAX, 0_u64, false);
        for (role, shapes, is_gang) in all {
            let (before, shapes) = (usage.clone(), &shapes[..shapes.len().min(budget).min(GANG_SHAPES_MAX)]);
            if shapes.is_empty() {
                break;
            }
            budget -= shapes.len();
            let counts = Vec::from_iter(
                shapes.iter().map(|shape| (shape, within_limits(registry, &mut usage, role, shape))),
            );
            // No machine helps a gang that exceeds its limit.
            if is_gang && counts.iter().any(|(shape, count)| *count < shape.count.into()) {
                usage = before;
                continue;
            }
            for (shape, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
                let unmet = free
                    .iter_mut()
                    .fold(count, |unmet, (agent, free)| unmet - take_room(shape, unmet, role, agent, free));
                let each = model.map_or(u64::MAX, |model| new_room(shape, role, model));
                is_wanted |= each > 0;
                missing = missing.saturating_add(if each > 0 { unmet.div_ceil(each) } else { 0 });
                // Later shapes can use the rest of the last new machine.
                if let Some((model, last @ 1..)) = model.zip(unmet.checked_rem(each)) {
                    let mut rest = model.info.resources.clone();
                    free.extend(
                        (take_room(shape, last, role, model, &mut rest) == last).then_some((model, rest)),
                    );
                }
            }
        }
        let is_idle = |agent: &&Agent| {
            let machine = machine_name(&agent.info.hostname);
            fleet.obstacle(machine).is_none() && fleet.agents_of(machine).iter().all(|node| node.tasks == 0)
        };
        let missing =
            usize::try_from(if model.is_some() { missing } else { missing.min(1) }).unwrap_or(usize::MAX);
        Self {
            size: fleet.size(),
            missing,
            is_wanted,
            idle: own().filter(is_idle).map(|agent| (agent.id, agent.last_seq)).collect(),
        }
    }
}

/// How many instances the limits of `role` allow. Adds them to `usage`, which is computed at the first limit.
fn within_limits(
    registry: &Registry,
    usage: &mut Option<BTreeMap<Role, RoleUsage>>,
    role: &Role,
    shape: &Shape,
) -> u64 {
    let (one, mut count) = (amounts(&shape.resources), u64::from(shape.count));
    for (limited, limit) in registry.limits_of(role) {
        let consumed =
            &usage.get_or_insert_with(|| registry.role_usage()).entry(limited).or_default().consumed;
        let fit = |(kind, most): (&str, u64)| {
            most.saturating_sub(consumed.amount(kind)).checked_div(one.amount(kind))
        };
        count = limit.iter().filter_map(fit).fold(count, u64::min);
    }
    for (limited, _) in registry.limits_of(role) {
        if let Some(own) = usage.as_mut().and_then(|usage| usage.get_mut(&limited)) {
            own.consumed = own.consumed.saturating_add(&one.times(count));
        }
    }
    count
}

/// Takes up to `most` instances out of what is free on an agent, and returns how many.
fn take_room(shape: &Shape, most: u64, role: &Role, agent: &Agent, free: &mut Resources) -> u64 {
    if most == 0 || !shape.allows(agent.id, &agent.info.hostname, &agent.info.published_attributes()) {
        return 0;
    }
    let usable = free.available_to(role);
    let count = shape.fits(&usable).min(most);
    shape.draw(&usable, count).and_then(|drawn| free.sub(&drawn).ok()).map_or(0, |()| count)
}

/// How many would fit on a new machine like `model`.
fn new_room(shape: &Shape, role: &Role, model: &Agent) -> u64 {
    let info = &model.info;
    // A framework that avoids an empty machine has reasons of its own, and would avoid the next one too.
    let is_avoided = shape.avoid.contains(&model.id) && model.used.is_empty();
    let suits = !is_avoided
        && shape.constraints.iter().all(|it| it.allows(&info.hostname, &info.published_attributes()));
    if suits { shape.fits(&info.resources.available_to(role)) } else { 0 }
}

/// Since when demand has been unmet and machines have been idle, in cluster time.
#[derive(Debug, Default)]
pub(super) struct History {
    unmet_since: Option<u64>,
    idle_since: BTreeMap<(AgentId, u64), u64>,
}

impl History {
    /// What to scale to, if the number of agents should change now.
    pub(super) fn goal(&mut self, limits: Limits, load: &Load, now: u64) -> Option<Goal> {
        self.unmet_since = (load.missing > 0).then(|| self.unmet_since.unwrap_or(now));
        let since = |agent: &(AgentId, u64)| (*agent, self.idle_since.get(agent).copied().unwrap_or(now));
        self.idle_since = load.idle.iter().filter(|_| !load.is_wanted).map(since).collect();
        let expired = self.idle_since.iter().filter(|(_, since)| *since + limits.idle_ms <= now);
        let expired: BTreeSet<AgentId> = expired.map(|((agent, _), _)| *agent).collect();
        let wanted = match self.unmet_since {
            // A cluster above the maximum loses only idle machines.
            Some(since) if since + UNMET_MS <= now => {
                load.size.saturating_add(load.missing).min(limits.max).max(load.size)
            }
            _ => load.size.saturating_sub(expired.len()),
        };
        let target = Some(wanted.max(limits.min)).filter(|target| *target != load.size)?;
        // New machines get time to be offered.
        self.unmet_since = None;
        // Those that the operation cannot delete must not start another one at every check.
        self.idle_since.retain(|(agent, _), _| !expired.contains(agent));
        Some(Goal { target: Some(target), idle: Some(expired), ..Goal::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { min: 2, max: 5, idle_ms: 60_000 };

    impl History {
        fn target(&mut self, limits: Limits, load: &Load, now: u64) -> Option<usize> {
            self.goal(limits, load, now)?.target
        }
    }

    #[test]
    fn demand_counts_only_as_far_as_a_limit_allows() {
        use proffer_types::command::{AdminId, Command, Entry};
        use proffer_types::roles::{RoleChange, RoleOrder};
        use proffer_types::{Caller, ClusterId, ClusterTime, MasterId, RequestId, Resources, level, quota};

        let role = |name| Role::new(name).unwrap();
        let limit = RoleChange {
            role: role("red"),
            limit: quota::Limit::parse("cpus:3").ok(),
            ..RoleChange::default()
        };
        let call = |n| AdminId { request: RequestId(n), time: ClusterTime(0) };
        let mut registry = Registry::default();
        for command in [
            Command::Form { cluster: ClusterId([7; 16]), masters: vec![(MasterId(1), "a:1".into())] },
            Command::Upgrade { call: call(1), level: level::KNOWN },
            Command::SetRoles { call: call(2), order: RoleOrder { changes: vec![limit], force: false } },
        ] {
            let entry =
                Entry { term: 1, time: ClusterTime(0), wall_ms: 0, caller: Caller::master(), command };
            registry.apply(registry.applied() + 1, 1, &entry);
        }
        let (shape, mut usage) = (Shape::new(Resources::parse("cpus:1;mem:1GiB").unwrap(), 2), None);
        let counts = ["red/a", "red/b", "red", "blue"]
            .map(|name| within_limits(&registry, &mut usage, &role(name), &shape));
        assert_eq!(counts, [2, 1, 0, 2]);
    }

    #[test]
    fn lasting_demand_grows_the_cluster_up_to_the_maximum() {
        let mut history = History::default();
        let load = |size, missing| Load { size, missing, is_wanted: missing > 0, idle: Vec::new() };
        assert_eq!(history.target(LIMITS, &load(0, 0), 0), Some(2));
        assert_eq!(history.target(LIMITS, &load(2, 1), 0), None);
        assert_eq!(history.target(LIMITS, &load(2, 0), 4_000), None);
        assert_eq!(history.target(LIMITS, &load(2, 1), 6_000), None, "the wait starts again");
        assert_eq!(history.target(LIMITS, &load(2, 9), 11_000), Some(5));
        for now in [12_000, 99_000] {
            assert_eq!(history.target(LIMITS, &load(6, 9), now), None);
        }
    }

    #[test]
    fn machines_are_removed_after_being_idle_and_unwanted() {
        let mut history = History::default();
        let idle = |ids: &[u64]| Load {
            size: 4,
            idle: ids.iter().copied().map(|id| (AgentId(id), 0)).collect(),
            ..Load::default()
        };
        assert_eq!(history.target(LIMITS, &idle(&[1]), 0), None);
        assert_eq!(history.target(LIMITS, &idle(&[1, 2, 3]), 30_000), None);
        assert_eq!(history.target(LIMITS, &idle(&[1, 2, 3]), 60_000), Some(3));
        assert_eq!(history.target(LIMITS, &idle(&[1, 2, 3]), 90_000), Some(2));
        // A gang leaves machines idle until all of it fits.
        assert_eq!(history.target(LIMITS, &Load { is_wanted: true, ..idle(&[1, 2, 3]) }, 91_000), None);
    }
}
