//! What preemption may kill. The leader plans by these rules, and `apply` checks each kill against them again.

use std::collections::BTreeMap;

use proffer_types::event::LaunchKind;
use proffer_types::quota::Quota;
use proffer_types::record::Task;
use proffer_types::{AgentId, LaunchId, Quantities, Role};

use crate::{Registry, chargeable};

/// Live launches that can only be killed together: a task, a task group, or an executor with its tasks.
#[derive(Clone, Debug)]
pub struct Unit<'a> {
    /// Oldest first; never empty.
    pub members: Vec<&'a Task>,
}

impl Unit<'_> {
    /// Whether a member mounts a persistent volume.
    pub fn has_volume(&self) -> bool {
        self.members.iter().any(|task| !task.spec.container.persistent.is_empty())
    }
}

/// Whether a launch will be gone within `grace_max_ms` anyway. Its resources then count as free.
pub fn is_leaving(task: &Task, grace_max_ms: u64) -> bool {
    task.kill.is_some_and(|kill| kill.grace_ms <= grace_max_ms)
}

/// A role with a quota, and what it and its sub-roles consume.
#[derive(Clone, Debug)]
pub struct Account {
    pub role: Role,
    pub quota: Quota,
    /// Reservations, and the unreserved resources of launches that are not leaving. Unreachable agents do not count.
    pub used: Quantities,
}

/// The accounts of all roles that have a quota.
#[derive(Clone, Debug)]
pub struct Accounts {
    by_path: BTreeMap<String, Account>,
    grace_max_ms: u64,
}

/// The paths of a role's ancestors and its own, from the top.
fn paths(role: &Role) -> impl Iterator<Item = &str> {
    let path = role.as_str();
    path.match_indices('/').map(|(end, _)| &path[..end]).chain([path])
}

impl Accounts {
    /// The accounts that a role's use is charged to, from the top.
    pub fn of<'a>(&'a self, role: &'a Role) -> impl Iterator<Item = &'a Account> {
        paths(role).filter_map(|path| self.by_path.get(path))
    }

    /// Whether killing `unit` for `claimant` leaves every guarantee intact, apart from those that both share.
    ///
    /// For each guarantee, the unit must be entirely borrowed in one guaranteed kind; in one that is `short`, if it
    /// holds such a kind. Its role then has no room left in that kind, so it cannot preempt in return.
    pub fn may_take(&self, unit: &Unit<'_>, claimant: &Role, short: &Quantities) -> bool {
        let accounts = unit.members.iter().flat_map(|task| self.of(&task.role));
        let mut accounts = accounts.filter(|account| !claimant.is_within(&account.role));
        !unit.has_volume()
            && accounts.all(|account| {
                let own = self.staying(unit).filter(|task| task.role.is_within(&account.role));
                let held = own.fold(Quantities::default(), |sum, task| {
                    sum.saturating_add(&chargeable(&task.resources))
                });
                let left = account.used.without(&held);
                let guaranteed =
                    || account.quota.guarantee.amounts().filter(|(kind, _)| held.amount(kind) > 0);
                let is_contested = guaranteed().any(|(kind, _)| short.amount(kind) > 0);
                let mut kinds =
                    guaranteed().filter(|(kind, _)| !is_contested || short.amount(kind) > 0).peekable();
                kinds.peek().is_none() || kinds.any(|(kind, guarantee)| left.amount(kind) >= guarantee)
            })
    }

    /// Removes a unit from its roles' use.
    pub fn take(&mut self, unit: &Unit<'_>) {
        for task in self.staying(unit) {
            self.change(&task.role, &chargeable(&task.resources), Quantities::without);
        }
    }

    /// Adds a unit to its roles' use.
    pub fn add(&mut self, unit: &Unit<'_>) {
        for task in self.staying(unit) {
            self.change(&task.role, &chargeable(&task.resources), Quantities::saturating_add);
        }
    }

    fn staying<'u, 'a>(&self, unit: &'u Unit<'a>) -> impl Iterator<Item = &'a Task> + use<'u, 'a> {
        let grace_max_ms = self.grace_max_ms;
        unit.members.iter().copied().filter(move |task| !is_leaving(task, grace_max_ms))
    }

    fn change(&mut self, role: &Role, by: &Quantities, how: fn(&Quantities, &Quantities) -> Quantities) {
        for path in paths(role) {
            if let Some(account) = self.by_path.get_mut(path) {
                account.used = how(&account.used, by);
            }
        }
    }
}

/// The launch that identifies a task's unit: its executor, the first member of its group, or the task itself.
fn unit_id(task: &Task) -> LaunchId {
    match task.kind {
        LaunchKind::TaskOf(executor) => executor,
        LaunchKind::Task | LaunchKind::Executor(_) => task.group.map_or(task.launch_id, |group| group.first),
    }
}

impl Registry {
    /// The units on an agent, oldest first.
    pub fn units_on(&self, agent: AgentId) -> Vec<Unit<'_>> {
        let mut units: BTreeMap<LaunchId, Vec<&Task>> = BTreeMap::new();
        self.launches_on_agent(agent).for_each(|task| units.entry(unit_id(task)).or_default().push(task));
        units.into_values().map(|members| Unit { members }).collect()
    }

    /// The unit of a live launch.
    pub(crate) fn unit_of(&self, task: &Task) -> Unit<'_> {
        let members = self.launches_on_agent(task.agent).filter(|other| unit_id(other) == unit_id(task));
        Unit { members: members.collect() }
    }

    /// What the roles with a quota consume. Visits every agent and task.
    pub fn accounts(&self, grace_max_ms: u64) -> Accounts {
        let account = |(role, quota): (Role, Quota)| {
            (role.to_string(), Account { role, quota, used: Quantities::default() })
        };
        let mut accounts =
            Accounts { by_path: self.quotas().into_iter().map(account).collect(), grace_max_ms };
        for agent in self.agents().filter(|agent| agent.is_reachable()) {
            for entry in agent.total().entries() {
                let role = entry.attribution.role();
                for role in role.into_iter().chain(&role.and_then(Role::tenant)) {
                    accounts.change(role, &entry.quantities.only_scalars(), Quantities::saturating_add);
                }
            }
            for task in self.launches_on_agent(agent.id).filter(|task| !is_leaving(task, grace_max_ms)) {
                accounts.change(&task.role, &chargeable(&task.resources), Quantities::saturating_add);
                if let Some(tenant) = task.role.tenant() {
                    accounts.change(&tenant, &task.resources.tenant_amounts(), Quantities::saturating_add);
                }
            }
        }
        accounts
    }
}
