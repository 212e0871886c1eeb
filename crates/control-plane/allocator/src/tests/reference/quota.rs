//! Quota by its definition: the room is found by trying amounts, and every sum is computed from what is held.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::{AgentId, Quantities, Resources, Role};

use super::{Reach, Reference, for_role};

/// More than any agent has of anything.
const PLENTY: u64 = 1 << 40;

/// An amount for each kind.
pub(super) type Room = BTreeMap<String, u64>;

pub(super) fn sum(resources: &Resources, kind: &str, reserved: bool) -> u64 {
    let entries = resources.entries().iter().filter(|entry| entry.attribution.role().is_some() == reserved);
    entries.map(|entry| entry.quantities.amount(kind)).sum()
}

/// One kind in one role: what the subtree consumes, and the same for its sub-roles with a quota at or below them.
struct Tree {
    role: Option<Role>,
    consumed: u64,
    guarantee: u64,
    lends: bool,
    limit: Option<u64>,
    children: Vec<Tree>,
}

/// Who takes how much more.
type Taking<'a> = (&'a Role, u64);

impl Tree {
    fn has(&self, role: &Role) -> bool {
        self.role.as_ref().is_none_or(|own| role.is_within(own))
    }

    fn consumed(&self, (role, more): Taking<'_>) -> u64 {
        self.consumed + if self.has(role) { more } else { 0 }
    }

    /// What the guarantees in the subtree lack: all of them, or those that are not lent.
    fn missing(&self, taking: Taking<'_>, all: bool) -> u64 {
        let own = if all || !self.lends { self.guarantee.saturating_sub(self.consumed(taking)) } else { 0 };
        own.max(self.children.iter().map(|child| child.missing(taking, all)).sum())
    }

    /// Whether what must stay free still fits into `space` afterwards, or lacks no more than before.
    fn leaves(&self, (role, more): Taking<'_>, space: u64) -> bool {
        more + self.missing((role, more), false) <= space.max(self.missing((role, 0), false))
    }

    fn limits_allow(&self, taking: Taking<'_>) -> bool {
        let space =
            self.limit.filter(|_| self.has(taking.0)).map(|limit| limit.saturating_sub(self.consumed));
        space.is_none_or(|space| taking.1 <= space && self.leaves(taking, space))
            && self.children.iter().all(|child| child.limits_allow(taking))
    }
}

fn most(allows: impl Fn(u64) -> bool) -> u64 {
    let (mut low, mut high) = (if allows(PLENTY) { PLENTY } else { 0 }, PLENTY);
    while low < high {
        let middle = (low + high).div_ceil(2);
        if allows(middle) { low = middle } else { high = middle - 1 }
    }
    low
}

impl Reference {
    pub(super) fn kinds(&self) -> BTreeSet<&str> {
        let amounts =
            self.quotas.values().flat_map(|quota| quota.guarantee.amounts().chain(quota.limit.iter()));
        amounts.map(|(kind, _)| kind).collect()
    }

    pub(in crate::tests) fn consumed(&self, role: &Role, kind: &str) -> u64 {
        let mut consumed = 0;
        for agent in self.agents.values() {
            let is_there = agent.reach != Reach::Lost;
            let held = agent.offered.iter().chain(agent.used.iter().filter(|_| is_there));
            consumed += held
                .filter(|(client, _)| client.1.is_within(role))
                .map(|(_, r)| sum(r, kind, false))
                .sum::<u64>();
            let own = agent
                .total
                .filter(|given| is_there && given.role().is_some_and(|owner| owner.is_within(role)));
            consumed += sum(&own, kind, true);
        }
        consumed
    }

    fn tree(&self, role: Option<Role>, kind: &str) -> Tree {
        let quota = role.as_ref().and_then(|role| self.quotas.get(role)).cloned().unwrap_or_default();
        let below: BTreeSet<Role> =
            self.quotas.keys().flat_map(Role::lineage).filter(|r| r.parent() == role).collect();
        Tree {
            consumed: role.as_ref().map_or(0, |role| self.consumed(role, kind)),
            guarantee: quota.guarantee.amount(kind),
            lends: quota.lend,
            limit: quota.limit.get(kind),
            children: below.into_iter().map(|child| self.tree(Some(child), kind)).collect(),
            role,
        }
    }

    /// Whether a role, or one above it, lacks something of each kind beyond what its sub-roles lack.
    pub(super) fn is_owed(&self, role: &Role) -> bool {
        let guarantees =
            self.quotas.iter().filter(|(own, quota)| role.is_within(own) && !quota.guarantee.is_empty());
        guarantees.into_iter().any(|(own, quota)| {
            quota.guarantee.amounts().all(|(kind, guarantee)| {
                let tree = self.tree(Some(own.clone()), kind);
                tree.consumed + tree.children.iter().map(|child| child.missing((own, 0), true)).sum::<u64>()
                    < guarantee
            })
        })
    }

    /// What a role may take of `agents`; `None` ignores the headroom.
    pub(super) fn room(&self, role: &Role, agents: Option<&[AgentId]>) -> Room {
        let room = |kind: &str| {
            let tree = self.tree(None, kind);
            let ready = self.agents.values().filter(|agent| agent.reach == Reach::Ready);
            let idle = ready.map(|agent| sum(&agent.free().unwrap_or_default(), kind, false)).sum();
            let marks = agents.into_iter().flatten().flat_map(|id| self.kept(*id));
            let own: u64 =
                marks.filter(|(owner, _)| role.is_within(owner)).map(|(_, kept)| kept.amount(kind)).sum();
            let ignores = agents.is_none() || tree.missing((role, 0), false) == 0;
            most(|more| {
                tree.limits_allow((role, more)) && (ignores || more <= own || tree.leaves((role, more), idle))
            })
        };
        self.kinds().into_iter().map(|kind| (kind.to_owned(), room(kind))).collect()
    }

    /// The earmarks of an agent, less what is offered to their roles.
    fn kept(&self, id: AgentId) -> Vec<(Role, Quantities)> {
        let agent = &self.agents[&id];
        let mut kept = Vec::new();
        for (role, (amount, _)) in agent.earmarks.iter().filter(|(_, (_, until_ms))| self.now_ms < *until_ms)
        {
            let offered = agent.offered.iter().filter(|(client, _)| client.1.is_within(role));
            let left =
                offered.fold(amount.clone(), |left, (_, r)| left.without(&r.part(&Default::default())));
            kept.push((role.clone(), left));
        }
        kept
    }

    pub(super) fn is_earmarked(&self, id: AgentId, role: &Role) -> bool {
        self.kept(id).iter().any(|(owner, _)| role.is_within(owner))
    }

    /// What a role may have of `free`.
    pub(super) fn usable(&self, role: &Role, id: AgentId, free: &Resources, room: &Room) -> Resources {
        let mut all = for_role(free, role);
        for (_, kept) in self.kept(id).iter().filter(|(owner, _)| !role.is_within(owner)) {
            all.sub(&all.intersection(&kept.clone().into())).unwrap();
        }
        let mut usable = all.filter(|given| given.role().is_some());
        for (kind, least) in [("cpus", self.policy.min_cpus_milli), ("mem", self.policy.min_memory_bytes)] {
            if room.get(kind).is_some_and(|room| *room < least) && sum(&all, kind, true) < least {
                return usable;
            }
        }
        for entry in all.entries().iter().filter(|entry| entry.attribution.role().is_none()) {
            let over = room.iter().map(|(kind, room)| {
                (
                    kind.as_str(),
                    entry.quantities.amount(kind).saturating_sub(room - sum(&usable, kind, false)),
                )
            });
            let over = Quantities::from_amounts(over);
            if over.is_empty() || !entry.attribution.is_indivisible() {
                usable
                    .add(&Resources::of(entry.attribution.clone(), entry.quantities.without(&over)))
                    .unwrap();
            }
        }
        usable
    }
}
