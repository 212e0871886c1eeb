//! The settings of roles, what roles consume, and the checks that keep the settings satisfiable.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::event::Refused;
use proffer_types::quota::{KINDS_MAX, Limit, Quota, QuotaError, check_quotas, show_amount};
use proffer_types::roles::{ROLES_MAX, RoleOrder, RoleSettings, WEIGHT_MAX_MILLI};
use proffer_types::{Agent, Attribution, Quantities, Resources, Role, level, team};

use crate::Registry;

/// What a role and its sub-roles hold on reachable agents. Revocable resources do not count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleUsage {
    /// The resources of tasks and executors.
    pub used: Quantities,
    /// What counts towards quota: reservations, used or not, and the unreserved resources of tasks and executors.
    /// It includes what the role holds as a tenant of the public agents.
    pub consumed: Quantities,
    /// Tasks that are not terminal.
    pub tasks: u64,
}

/// Why a [`RoleOrder`] is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleConflict {
    /// The position of the change that causes it.
    pub change: usize,
    /// The setting of that change.
    pub field: &'static str,
    pub reason: String,
}

impl From<RoleConflict> for Refused {
    fn from(RoleConflict { change, field, reason }: RoleConflict) -> Self {
        Self::Invalid { field: format!("roles[{change}].{field}"), reason }
    }
}

/// What of an offer or a task counts towards quota. Reservations count for their role whether they are used or not.
pub fn chargeable(resources: &Resources) -> Quantities {
    scalars(resources, |given| given.role().is_none())
}

/// What of an offer or a task in `role` counts towards the quota of `account`.
pub fn charged_to(account: &Role, role: &Role, resources: &Resources) -> Quantities {
    match () {
        () if role.is_within(account) => chargeable(resources),
        () if counts_for(role, account) => resources.tenant_amounts(),
        () => Quantities::default(),
    }
}

/// The roles whose quotas count what `role` holds: itself and those above, then the same for its tenant.
pub fn accounts_of(role: &Role) -> impl Iterator<Item = Role> + use<> {
    role.lineage().chain(role.tenant().into_iter().flat_map(|tenant| tenant.lineage()))
}

pub(crate) fn counts_for(role: &Role, account: &Role) -> bool {
    role.is_within(account) || role.tenant().is_some_and(|tenant| tenant.is_within(account))
}

/// The sum of the scalars that are not revocable, whatever they are reserved for.
pub fn amounts(resources: &Resources) -> Quantities {
    scalars(resources, |_| true)
}

fn scalars(resources: &Resources, keep: impl Fn(&Attribution) -> bool) -> Quantities {
    let kept =
        resources.entries().iter().filter(|it| keep(&it.attribution) && !it.attribution.is_revocable());
    kept.map(|entry| entry.quantities.only_scalars()).reduce(|a, b| a.saturating_add(&b)).unwrap_or_default()
}

fn declared<'a>(agents: impl Iterator<Item = &'a Agent>) -> Quantities {
    agents.fold(Quantities::default(), |sum, agent| sum.saturating_add(&amounts(&agent.info.resources)))
}

impl RoleUsage {
    /// Adds what another role or task holds.
    pub fn add(&mut self, other: &Self) {
        self.used = self.used.saturating_add(&other.used);
        self.consumed = self.consumed.saturating_add(&other.consumed);
        self.tasks += other.tasks;
    }
}

impl Registry {
    /// The settings of a role, unless they are the defaults.
    pub fn role(&self, role: &Role) -> Option<&RoleSettings> {
        self.roles.get(role)
    }

    /// The roles whose settings are not the defaults, by name.
    pub fn roles(&self) -> impl Iterator<Item = (&Role, &RoleSettings)> + '_ {
        self.roles.iter()
    }

    /// The quotas that are not the default.
    pub fn quotas(&self) -> BTreeMap<Role, Quota> {
        let set = self.roles().filter(|(_, own)| !own.quota.is_default());
        set.map(|(role, own)| (role.clone(), own.quota.clone())).collect()
    }

    /// The limits that apply to a role: its own, then those of the roles above it, then its tenant's.
    pub fn limits_of(&self, role: &Role) -> impl Iterator<Item = (Role, &Limit)> + use<'_> {
        let limits =
            accounts_of(role).filter_map(|role| self.role(&role).map(|own| (role, &own.quota.limit)));
        limits.filter(|(_, limit)| !limit.is_empty())
    }

    /// The role and the kind whose limit `role` would exceed if it consumed `more`.
    pub fn exceeded_limit(
        &self,
        role: &Role,
        more: &Quantities,
        usage: &BTreeMap<Role, RoleUsage>,
    ) -> Option<(Role, String)> {
        self.limits_of(role).find_map(|(role, limit)| {
            let after =
                usage.get(&role).map_or_else(|| more.clone(), |usage| usage.consumed.saturating_add(more));
            let (kind, _) =
                limit.iter().find(|(kind, most)| more.amount(kind) > 0 && after.amount(kind) > *most)?;
            Some((role, kind.to_owned()))
        })
    }

    /// Whether a table that teams share may grow to `total`; see [`team::has_room`]. Before cluster version 8, the limit
    /// was for all teams together.
    pub(crate) fn has_room(&self, limit: usize, total: usize, own: impl FnOnce() -> usize) -> bool {
        total <= limit || (self.level() >= level::V0_4 && team::has_room(limit, total, own))
    }

    /// The scalars that the reachable agents declare.
    pub fn capacity(&self) -> Quantities {
        declared(self.agents().filter(|agent| agent.is_reachable()))
    }

    /// What each role holds, for the roles that hold anything and those above them. Visits every task and agent.
    pub fn role_usage(&self) -> BTreeMap<Role, RoleUsage> {
        let mut own: BTreeMap<Role, RoleUsage> = BTreeMap::new();
        for agent in self.agents().filter(|agent| agent.is_reachable()) {
            for entry in agent.total().entries() {
                if let Some(role) = entry.attribution.role() {
                    let reserved =
                        RoleUsage { consumed: entry.quantities.only_scalars(), ..RoleUsage::default() };
                    for role in role.tenant().into_iter().chain([role.clone()]) {
                        own.entry(role).or_default().add(&reserved);
                    }
                }
            }
            for task in self.launches_on_agent(agent.id) {
                own.entry(task.role.clone()).or_default().add(&RoleUsage {
                    used: amounts(&task.resources),
                    consumed: chargeable(&task.resources),
                    tasks: u64::from(!task.is_executor()),
                });
                if let Some(tenant) = task.role.tenant() {
                    let consumed = task.resources.tenant_amounts();
                    own.entry(tenant).or_default().add(&RoleUsage { consumed, ..RoleUsage::default() });
                }
            }
        }
        let mut all: BTreeMap<Role, RoleUsage> = BTreeMap::new();
        for (role, usage) in &own {
            role.lineage().for_each(|above| all.entry(above).or_default().add(usage));
        }
        all
    }

    /// Checks that the settings would be satisfiable after `order`.
    ///
    /// A cluster can shrink below its guarantees, and `force` can put a limit below consumption. So an order is checked
    /// against those two only where it raises guarantees or lowers a limit.
    pub fn check_roles_order(&self, order: &RoleOrder) -> Result<(), RoleConflict> {
        let mut after = self.roles.clone();
        for (at, change) in order.changes.iter().enumerate() {
            let conflict = |field, reason| Err(RoleConflict { change: at, field, reason });
            let new = change.applied_to(&after.remove(&change.role).unwrap_or_default());
            if !(1..=WEIGHT_MAX_MILLI).contains(&new.weight_milli) {
                return conflict("weight", "is out of range".into());
            }
            new.quota.validate().or_else(|error| conflict(error.field, error.reason))?;
            if new != RoleSettings::default() {
                after.insert(change.role.clone(), new);
            }
        }
        if after.len() > ROLES_MAX {
            let reason = format!("at most {ROLES_MAX} roles can have settings: unset some");
            return Err(RoleConflict { change: 0, field: "role", reason });
        }
        // The allocator keeps a sum for each of these kinds in each role.
        let amounts =
            after.values().flat_map(|own| own.quota.guarantee.amounts().chain(own.quota.limit.iter()));
        if amounts.map(|(kind, _)| kind).collect::<BTreeSet<&str>>().len() > KINDS_MAX {
            let field =
                if order.changes.iter().any(|change| change.limit.is_some()) { "limit" } else { "guarantee" };
            let reason =
                format!("all guarantees and limits together may name at most {KINDS_MAX} kinds of resources");
            return Err(RoleConflict { change: 0, field, reason });
        }
        let quotas = after.iter().map(|(role, own)| (role.clone(), own.quota.clone())).collect();
        check_quotas(&quotas, None).map_err(|error| blame(order, error))?;
        if order.force {
            return Ok(());
        }
        // Unreachable agents count, because they are expected to return.
        let (cluster, old) = (declared(self.agents()), total_guarantee(&self.quotas()));
        let new = total_guarantee(&quotas);
        if let Some((kind, sum)) =
            new.amounts().find(|(kind, sum)| *sum > old.amount(kind).max(cluster.amount(kind)))
        {
            let [sum, there] = [sum, cluster.amount(kind)].map(|amount| show_amount(kind, amount));
            let reason = format!(
                "all guarantees would add up to {kind}:{sum}, but the cluster has {kind}:{there}: guarantee less, add agents, or force it"
            );
            return Err(blame(order, QuotaError { field: "guarantee", reason }));
        }
        self.check_consumption(order)
    }

    fn check_consumption(&self, order: &RoleOrder) -> Result<(), RoleConflict> {
        let usage = std::cell::LazyCell::new(|| self.role_usage());
        for (at, change) in order.changes.iter().enumerate() {
            let role = &change.role;
            for (kind, limit) in change.limit.iter().flat_map(Limit::iter) {
                if self.role(role).and_then(|old| old.quota.limit.get(kind)).is_some_and(|old| old <= limit) {
                    continue;
                }
                let consumed = usage.get(role).map_or(0, |usage| usage.consumed.amount(kind));
                if consumed > limit {
                    let [limit, consumed] = [limit, consumed].map(|amount| show_amount(kind, amount));
                    let reason = format!(
                        "{kind}:{limit} is below the {kind}:{consumed} that {role} consumes now: stop tasks first, or force it, which kills nothing"
                    );
                    return Err(RoleConflict { change: at, field: "limit", reason });
                }
            }
        }
        Ok(())
    }
}

/// The sum of all guarantees. Those of sub-roles count only for kinds that no role above them guarantees.
pub fn total_guarantee(quotas: &BTreeMap<Role, Quota>) -> Quantities {
    quotas.iter().fold(Quantities::default(), |sum, (role, quota)| {
        let above = || role.lineage().skip(1).filter_map(|above| quotas.get(&above));
        let own =
            quota.guarantee.amounts().filter(|(kind, _)| above().all(|it| it.guarantee.amount(kind) == 0));
        sum.saturating_add(&Quantities::from_amounts(own))
    })
}

/// Attributes an error of the whole set to the first change that sets its field, or else a guarantee.
fn blame(order: &RoleOrder, QuotaError { field, reason }: QuotaError) -> RoleConflict {
    let limit = order.changes.iter().position(|change| field == "limit" && change.limit.is_some());
    let guarantee = order.changes.iter().position(|change| change.guarantee.is_some());
    let field = if limit.is_some() { "limit" } else { "guarantee" };
    RoleConflict { change: limit.or(guarantee).unwrap_or(0), field, reason }
}
