//! The working copy of the cluster on which a plan is made. Every change can be undone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use proffer_registry::{Account, Accounts, Registry, Unit, is_leaving};
use proffer_types::record::Lifetime;
use proffer_types::{Agent, AgentId, LaunchId, Quantities, Resources, Role};

use super::plan::{Situation, Want};

/// An agent on which tasks can be launched.
pub(super) struct Node<'a> {
    pub(super) agent: &'a Agent,
    /// Unreserved resources that are available without rescinding an offer or waiting for a launch to end.
    pub(super) idle: Quantities,
    /// Unreserved resources that the plan can still use: idle, rescindable, or held by victims and leaving launches.
    pub(super) free: Quantities,
    /// Unused reservations and volumes.
    pub(super) reserved: Resources,
    /// Its part of [`Scene::candidates`], youngest first.
    pub(super) candidates: Range<usize>,
    /// Positions in [`Situation::offers`] of those that may be rescinded.
    pub(super) offers: Vec<usize>,
}

/// A unit that holds unreserved resources.
pub(super) struct Candidate<'a> {
    pub(super) unit: Unit<'a>,
    pub(super) node: usize,
    /// The unreserved resources that its kill frees.
    pub(super) frees: Quantities,
    /// The role for which it has a notice.
    pub(super) noticed_for: Option<&'a Role>,
    /// The role for which the plan kills it.
    pub(super) taken_for: Option<Role>,
}

impl Candidate<'_> {
    /// Packages and other frameworks state no lifetime, but only servers have checks.
    pub(super) fn is_service(&self) -> bool {
        self.unit.members.iter().any(|task| match task.spec.lifetime {
            Lifetime::Unknown => task.spec.health.is_some() || task.spec.readiness.is_some(),
            stated => stated == Lifetime::Service,
        })
    }

    /// Launch ids grow, so the youngest has the highest.
    pub(super) fn first_launch(&self) -> LaunchId {
        self.unit.members[0].launch_id
    }
}

/// A change of the scene.
pub(super) enum Step {
    /// A candidate became a victim. `for_limit`: to make room under a limit, not on its agent.
    Took { candidate: usize, for_limit: bool },
    /// A role got a place.
    Placed { role: Role, node: usize, unreserved: Quantities, reserved: Resources },
}

pub(super) struct Scene<'a> {
    pub(super) accounts: Accounts,
    /// By account: offers and places, which count when it preempts but do not expose its tasks to preemption.
    promised: BTreeMap<Role, Quantities>,
    /// By role: what is hidden from the roles that are planned before it, and on which node.
    locks: BTreeMap<Role, Vec<(usize, Quantities)>>,
    /// The offers that count against a stated demand: role, agent and amounts.
    pub(super) granted: Vec<((Role, AgentId), Quantities)>,
    pub(super) nodes: Vec<Node<'a>>,
    pub(super) candidates: Vec<Candidate<'a>>,
    pub(super) steps: Vec<Step>,
    /// Whether choices prefer the victims and agents of the previous plan.
    pub(super) follows_notices: bool,
    /// How many agents and units were examined.
    pub(super) work: u64,
}

pub(super) fn unreserved(resources: &Resources) -> Quantities {
    resources.unreserved_part().cloned().unwrap_or_default()
}

/// Whether both have some of the same kind.
pub(super) fn overlaps(one: &Quantities, other: &Quantities) -> bool {
    !one.intersection(other).is_empty()
}

impl<'a> Scene<'a> {
    pub(super) fn new(registry: &'a Registry, wants: &[Want], situation: &Situation) -> Self {
        let mut scene = Self {
            accounts: registry.accounts(situation.grace_max_ms),
            promised: BTreeMap::new(),
            locks: BTreeMap::new(),
            granted: Vec::new(),
            nodes: Vec::new(),
            candidates: Vec::new(),
            steps: Vec::new(),
            follows_notices: true,
            work: (registry.tasks_len() + registry.agents_len()) as u64,
        };
        let is_open = |agent: &&Agent| {
            agent.is_reachable() && agent.takes_tasks() && !situation.disconnected.contains(&agent.id)
        };
        for agent in registry.agents().filter(is_open) {
            scene.add_node(registry, agent, situation.grace_max_ms);
        }
        scene.add_offers(wants, situation);
        for ((role, agent), amounts) in &situation.earmarks {
            let Some(node) = scene.node_of(*agent) else { continue };
            let candidates = scene.candidates[scene.nodes[node].candidates.clone()].iter();
            let noticed = candidates.filter(|it| it.noticed_for == Some(role));
            let freed = noticed.fold(amounts.clone(), |rest, it| rest.without(&it.frees));
            scene.lock(role, node, &freed);
        }
        scene
    }

    fn node_of(&self, agent: AgentId) -> Option<usize> {
        self.nodes.binary_search_by_key(&agent, |node| node.agent.id).ok()
    }

    /// Offers to roles below their guarantee stay, because they may be what was just freed. The others are rescindable.
    fn add_offers(&mut self, wants: &[Want], situation: &Situation) {
        let without_demand: BTreeSet<_> = wants
            .iter()
            .filter(|want| want.demand.is_none())
            .map(|want| (want.framework, &want.role))
            .collect();
        for (at, offer) in situation.offers.iter().enumerate() {
            let Some(node) = self.node_of(offer.agent) else { continue };
            let amounts = unreserved(&offer.resources);
            if !self.accounts.of(&offer.role).any(|account| self.missing(account).is_some()) {
                self.nodes[node].idle = self.nodes[node].idle.without(&amounts);
                self.nodes[node].offers.push(at);
            } else if without_demand.contains(&(offer.framework, &offer.role)) {
                // It may be a useless rest, such as memory without CPUs, so it does not lower what the role wants.
                self.lock(&offer.role, node, &amounts);
            } else {
                self.nodes[node].idle = self.nodes[node].idle.without(&amounts);
                self.nodes[node].free = self.nodes[node].free.without(&amounts);
                self.promise(&offer.role, &amounts, Quantities::saturating_add);
                self.granted.push(((offer.role.clone(), offer.agent), amounts.only_scalars()));
            }
        }
    }

    fn lock(&mut self, role: &Role, at: usize, amounts: &Quantities) {
        let node = &mut self.nodes[at];
        self.locks.entry(role.clone()).or_default().push((at, amounts.intersection(&node.free)));
        node.free = node.free.without(amounts);
    }

    /// Makes available what was hidden for a role.
    pub(super) fn unlock(&mut self, role: &Role) {
        for (node, amounts) in self.locks.remove(role).unwrap_or_default() {
            self.nodes[node].free = self.nodes[node].free.saturating_add(&amounts);
        }
    }

    fn add_node(&mut self, registry: &'a Registry, agent: &'a Agent, grace_max_ms: u64) {
        let Some(unused) = agent.free() else { return };
        let idle = unreserved(&unused);
        let (mut free, first) = (idle.clone(), self.candidates.len());
        for unit in registry.units_on(agent.id).into_iter().rev() {
            let (mut frees, mut noticed_for) = (Quantities::default(), None);
            for &task in &unit.members {
                if is_leaving(task, grace_max_ms) {
                    free = free.saturating_add(&unreserved(&task.resources));
                } else {
                    frees = frees.saturating_add(&unreserved(&task.resources));
                    noticed_for = noticed_for.or_else(|| task.preemption.as_ref().map(|notice| &notice.role));
                }
            }
            if !frees.is_empty() {
                let node = self.nodes.len();
                self.candidates.push(Candidate { unit, node, frees, noticed_for, taken_for: None });
            }
        }
        let reserved = unused.filter(|attribution| !attribution.is_unreserved());
        let candidates = first..self.candidates.len();
        self.nodes.push(Node { agent, idle, free, reserved, candidates, offers: Vec::new() });
    }

    /// What an account consumes, including offers and places.
    pub(super) fn consumed(&self, account: &Account) -> Quantities {
        self.promised
            .get(&account.role)
            .map_or_else(|| account.used.clone(), |it| it.saturating_add(&account.used))
    }

    /// The rest of a guarantee, if there is one and some of every kind is left.
    pub(super) fn missing(&self, account: &Account) -> Option<Quantities> {
        let guarantee = &account.quota.guarantee;
        let missing = guarantee.without(&self.consumed(account));
        (!missing.is_empty() && missing.amounts().count() == guarantee.amounts().count()).then_some(missing)
    }

    /// Whether an account's guarantee has room for `need`; `None` if it guarantees no kind of it.
    pub(super) fn covers(&self, account: &Account, need: &Quantities) -> Option<bool> {
        let guarantee = &account.quota.guarantee;
        let consumed = self.consumed(account);
        let mut kinds = guarantee.amounts().filter(|(kind, _)| need.amount(kind) > 0).peekable();
        kinds.peek()?;
        Some(kinds.all(|(kind, most)| consumed.amount(kind).saturating_add(need.amount(kind)) <= most))
    }

    /// Whether `role` may kill a candidate to get `need`: the highest guarantee that the two do not share must have
    /// room for it, and the candidate must be borrowed.
    pub(super) fn may_take(&self, at: usize, role: &Role, need: &Quantities, short: &Quantities) -> bool {
        let candidate = &self.candidates[at];
        let is_entitled = |victim: &Role| {
            let mut own = self.accounts.of(role).filter(|account| !victim.is_within(&account.role));
            own.find_map(|account| self.covers(account, need)) == Some(true)
        };
        candidate.taken_for.is_none()
            && candidate.unit.members.iter().all(|task| is_entitled(&task.role))
            && self.accounts.may_take(&candidate.unit, role, short)
    }

    pub(super) fn take(&mut self, at: usize, role: &Role) {
        let candidate = &mut self.candidates[at];
        candidate.taken_for = Some(role.clone());
        self.accounts.take(&candidate.unit);
        let node = &mut self.nodes[candidate.node];
        node.free = node.free.saturating_add(&candidate.frees);
    }

    /// The reverse of [`Self::take`].
    pub(super) fn spare(&mut self, at: usize) {
        let candidate = &mut self.candidates[at];
        candidate.taken_for = None;
        self.accounts.add(&candidate.unit);
        let node = &mut self.nodes[candidate.node];
        node.free = node.free.without(&candidate.frees);
    }

    pub(super) fn place(&mut self, role: &Role, at: usize, unreserved: Quantities, reserved: Resources) {
        let node = &mut self.nodes[at];
        node.free = node.free.without(&unreserved);
        node.reserved = node.reserved.checked_sub(&reserved).unwrap_or_default();
        self.promise(role, &unreserved, Quantities::saturating_add);
        self.steps.push(Step::Placed { role: role.clone(), node: at, unreserved, reserved });
    }

    /// Undoes all steps after the first `count`.
    pub(super) fn undo(&mut self, count: usize) {
        for step in self.steps.split_off(count).into_iter().rev() {
            match step {
                Step::Took { candidate, .. } => self.spare(candidate),
                Step::Placed { role, node, unreserved, reserved } => {
                    self.promise(&role, &unreserved, Quantities::without);
                    let node = &mut self.nodes[node];
                    node.free = node.free.saturating_add(&unreserved);
                    node.reserved = node.reserved.checked_add(&reserved).unwrap_or_default();
                }
            }
        }
    }

    fn promise(&mut self, role: &Role, by: &Quantities, how: fn(&Quantities, &Quantities) -> Quantities) {
        for account in self.accounts.of(role) {
            let promised = self.promised.entry(account.role.clone()).or_default();
            *promised = how(promised, &by.only_scalars());
        }
    }
}
