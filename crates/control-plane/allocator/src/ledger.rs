//! Quota: what each role consumes, what it may still take, and whether it is below its guarantee.
//!
//! A role consumes the reservations of its subtree, used or not, and the unreserved resources that the subtree uses or
//! is offered. Each role with a quota, and each role above it, has an account. A change updates the accounts on its way
//! to the root, so its cost does not depend on the size of the cluster.
//!
//! A role `slave_public/ROLE` is also charged to its tenant `ROLE`, and there the resources of public agents count too.
//!
//! An account *claims* the larger of its guarantee and what fills it: its own consumption plus its sub-roles' claims.
//! The rest of the guarantee is *spare*, and belongs to everything within the role. The same sums over only the
//! guarantees that are not lent give the headroom that must stay free.

use std::borrow::Cow;
use std::collections::BTreeMap;

use proffer_types::quota::Quota;
use proffer_types::resources::ScalarKind;
use proffer_types::{Attribution, Quantities, Resources, Role};
use smallvec::SmallVec;

use crate::Policy;
use crate::bits::Bits;

/// An amount of each kind that some quota names.
pub(crate) type PerKind = SmallVec<u64, 4>;

/// Indexes of the sums over all guarantees, and over those that are not lent.
const ALL: usize = 0;
const KEPT: usize = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ledger {
    quotas: BTreeMap<Role, Quota>,
    kinds: Vec<Kind>,
    accounts: Vec<Account>,
    numbers: BTreeMap<Role, u32>,
    /// Whether some guarantee is not lent.
    keeps: bool,
    /// Accounts that are below their guarantee.
    short: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Kind {
    name: String,
    known: Option<ScalarKind>,
    /// With less room than this, no task can run.
    least: u64,
    /// Unreserved and free on ready agents. Counted only if some guarantee is not lent.
    idle: i128,
    /// How much of `idle` must stay free.
    headroom: i128,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Account {
    role: Role,
    parent: Option<u32>,
    lines: SmallVec<Line, 2>,
    /// Whether something is spare in every kind that it is guaranteed.
    is_short: bool,
    /// Short accounts at or below it.
    short_within: u32,
    /// Whether its limit leaves no room for a task.
    is_capped: bool,
    keeps: bool,
    keeps_within: bool,
}

/// One kind of one account.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Line {
    limit: Option<u64>,
    guarantee: [u64; 2],
    filled: [i128; 2],
    consumed: i128,
}

/// What a search of the role tree has passed on its way down.
#[derive(Clone, Copy, Default)]
pub(crate) struct Above {
    is_short: bool,
    keeps: bool,
}

/// What bounds a role's room in one kind.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// The least room under a limit, and whose limit that is.
    pub(crate) limit: Option<(u64, u32)>,
    pub(crate) headroom: u64,
}

impl Bounds {
    pub(crate) fn under_limit(&self) -> u64 {
        self.limit.map_or(u64::MAX, |(room, _)| room)
    }
}

impl Line {
    /// What its limit leaves to a client that has `own` spare in guarantees. Those that other sub-roles do not lend stay free.
    fn room(&self, own: i128) -> Option<u64> {
        let limit = i128::from(self.limit?);
        Some(clamp((limit - self.consumed).min(own + (limit - self.claim(KEPT)).max(0))))
    }

    fn claim(&self, which: usize) -> i128 {
        self.filled[which].max(self.guarantee[which].into())
    }

    fn spare(&self, which: usize) -> i128 {
        self.claim(which) - self.filled[which]
    }
}

impl Kind {
    fn of(&self, quantities: &Quantities) -> u64 {
        self.known.map_or_else(|| quantities.amount(&self.name), |kind| quantities.scalar(kind))
    }

    fn sum(&self, resources: &Resources, counts: impl Fn(&Attribution) -> bool) -> u64 {
        let entries = resources.entries().iter().filter(|entry| counts(&entry.attribution));
        entries.fold(0, |sum, entry| sum.saturating_add(self.of(&entry.quantities)))
    }
}

fn is_unreserved(attribution: &Attribution) -> bool {
    attribution.role().is_none()
}

pub(crate) fn counts_for_tenant(attribution: &Attribution) -> bool {
    attribution.role().is_none_or(Role::is_public)
}

fn clamp(amount: i128) -> u64 {
    amount.clamp(0, u64::MAX.into()) as u64
}

impl Ledger {
    /// Accounts for these quotas, with nothing consumed.
    pub(crate) fn new(quotas: &BTreeMap<Role, Quota>, policy: &Policy) -> Self {
        let mut ledger = Self { quotas: quotas.clone(), ..Self::default() };
        for (name, _) in quotas.values().flat_map(|quota| quota.guarantee.amounts().chain(quota.limit.iter()))
        {
            if ledger.kinds.iter().all(|kind| kind.name != name) {
                let known = ScalarKind::ALL.into_iter().find(|kind| kind.name() == name);
                let least = match known {
                    Some(ScalarKind::Cpus) => policy.min_cpus_milli,
                    Some(ScalarKind::Memory) => policy.min_memory_bytes,
                    _ => 0,
                };
                ledger.kinds.push(Kind { name: name.into(), known, least, idle: 0, headroom: 0 });
            }
        }
        ledger.numbers = quotas.keys().flat_map(Role::lineage).map(|role| (role, 0)).collect();
        ledger.numbers.values_mut().zip(0..).for_each(|(number, at)| *number = at);
        let none = Quota::default();
        for role in ledger.numbers.keys() {
            let quota = quotas.get(role).unwrap_or(&none);
            let line = |kind: &Kind| {
                let guarantee = kind.of(&quota.guarantee);
                let guarantee = [guarantee, if quota.lend { 0 } else { guarantee }];
                Line { limit: quota.limit.get(&kind.name), guarantee, filled: [0; 2], consumed: 0 }
            };
            let keeps = !quota.lend && !quota.guarantee.is_empty();
            ledger.accounts.push(Account {
                role: role.clone(),
                parent: role.parent().map(|parent| ledger.numbers[&parent]),
                lines: ledger.kinds.iter().map(line).collect(),
                is_short: false,
                short_within: 0,
                is_capped: false,
                keeps,
                keeps_within: keeps,
            });
        }
        // Sub-roles have higher numbers than their parents.
        (0..ledger.accounts.len()).rev().for_each(|at| ledger.open(at));
        ledger
    }

    /// Passes the claims of a new account up. Those of its sub-roles must be in it.
    fn open(&mut self, at: usize) {
        self.mark(at as u32);
        let Account { parent, lines, keeps_within, .. } = self.accounts[at].clone();
        self.keeps |= keeps_within;
        let Some(parent) = parent.map(|parent| &mut self.accounts[parent as usize]) else {
            return self
                .kinds
                .iter_mut()
                .zip(&lines)
                .for_each(|(kind, line)| kind.headroom += line.claim(KEPT));
        };
        parent.keeps_within |= keeps_within;
        for (above, line) in parent.lines.iter_mut().zip(&lines) {
            above.filled = [ALL, KEPT].map(|which| above.filled[which] + line.claim(which));
        }
    }

    /// Whether no quota has an effect.
    pub(crate) fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    pub(crate) fn quotas(&self) -> &BTreeMap<Role, Quota> {
        &self.quotas
    }

    pub(crate) fn numbers(&self) -> &BTreeMap<Role, u32> {
        &self.numbers
    }

    /// The account of a role, or else of the nearest role above it that has one.
    pub(crate) fn account_of(&self, role: &Role) -> Option<u32> {
        (!self.is_empty()).then(|| role.lineage().find_map(|role| self.numbers.get(&role).copied()))?
    }

    pub(crate) fn role_of(&self, account: u32) -> &Role {
        &self.accounts[account as usize].role
    }

    pub(crate) fn name_of(&self, kind: usize) -> &str {
        &self.kinds[kind].name
    }

    /// An account and those above it.
    pub(crate) fn chain(&self, account: Option<u32>) -> impl Iterator<Item = u32> {
        std::iter::successors(account, |at| self.accounts[*at as usize].parent)
    }

    /// The unreserved amounts of `resources`.
    pub(crate) fn unreserved(&self, resources: &Resources) -> PerKind {
        self.kinds.iter().map(|kind| kind.sum(resources, is_unreserved)).collect()
    }

    /// The amounts of `resources` that count for the tenant of the role that holds them.
    pub(crate) fn of_tenant(&self, resources: &Resources) -> PerKind {
        self.kinds.iter().map(|kind| kind.sum(resources, counts_for_tenant)).collect()
    }

    /// The account of a role's tenant, if it has one.
    pub(crate) fn tenant_account_of(&self, role: &Role) -> Option<u32> {
        self.account_of(&role.tenant()?)
    }

    /// How much of each kind the limits at and above `account` leave.
    pub(crate) fn under_limits(&self, account: Option<u32>) -> PerKind {
        self.bounds(account).map(|bounds| bounds.under_limit()).collect()
    }

    pub(crate) fn amounts(&self, quantities: &Quantities) -> PerKind {
        self.kinds.iter().map(|kind| kind.of(quantities)).collect()
    }

    /// Adds to what an account consumes; `sign` is 1 or -1.
    pub(crate) fn charge(&mut self, account: u32, amounts: &[u64], sign: i128) {
        for (kind, amount) in amounts.iter().enumerate() {
            let amount = sign * i128::from(*amount);
            let (mut next, mut claims) = (Some(account), [amount; 2]);
            while let Some(at) = next {
                let account = &mut self.accounts[at as usize];
                let line = &mut account.lines[kind];
                line.consumed += amount;
                for (which, claim) in claims.iter_mut().enumerate() {
                    let before = line.claim(which);
                    line.filled[which] += *claim;
                    *claim = line.claim(which) - before;
                }
                next = account.parent;
            }
            self.kinds[kind].headroom += claims[KEPT] - amount;
        }
        let mut next = Some(account);
        while let Some(at) = next {
            self.mark(at);
            next = self.accounts[at as usize].parent;
        }
    }

    /// Updates the flags of an account.
    fn mark(&mut self, at: u32) {
        let account = &mut self.accounts[at as usize];
        let is_capped = |(line, kind): (&Line, &Kind)| {
            line.limit.is_some_and(|limit| clamp(i128::from(limit) - line.consumed) < kind.least)
        };
        account.is_capped = account.lines.iter().zip(&self.kinds).any(is_capped);
        let mut guaranteed = account.lines.iter().filter(|line| line.guarantee[ALL] > 0).peekable();
        let is_short = guaranteed.peek().is_some() && guaranteed.all(|line| line.spare(ALL) > 0);
        if std::mem::replace(&mut account.is_short, is_short) == is_short {
            return;
        }
        let count = |short: &mut u32| *short = if is_short { *short + 1 } else { *short - 1 };
        count(&mut self.short);
        let mut next = Some(at);
        while let Some(at) = next {
            count(&mut self.accounts[at as usize].short_within);
            next = self.accounts[at as usize].parent;
        }
    }

    /// Whether the idle resources must be counted.
    pub(crate) fn keeps(&self) -> bool {
        self.keeps
    }

    /// Replaces one agent's part of the idle resources.
    pub(crate) fn replace_idle(&mut self, old: &[u64], new: &[u64]) {
        for (at, kind) in self.kinds.iter_mut().enumerate() {
            let [old, new] = [old, new].map(|amounts| i128::from(amounts.get(at).copied().unwrap_or(0)));
            kind.idle += new - old;
        }
    }

    /// What bounds the unreserved resources that a client under `account` may take, by kind.
    pub(crate) fn bounds(&self, account: Option<u32>) -> impl Iterator<Item = Bounds> {
        self.kinds.iter().enumerate().map(move |(at, kind)| {
            let (mut own, mut least) = (0, None);
            for account in self.chain(account) {
                let line = &self.accounts[account as usize].lines[at];
                own += line.spare(KEPT);
                let Some(room) = line.room(own) else { continue };
                if least.is_none_or(|(least, _)| room < least) {
                    least = Some((room, account));
                }
            }
            let headroom =
                if kind.headroom == 0 { u64::MAX } else { clamp(own + (kind.idle - kind.headroom).max(0)) };
            Bounds { limit: least, headroom }
        })
    }

    /// The room under each limit at or above `account`, and with `None` that beside the headroom.
    pub(crate) fn scopes(&self, account: Option<u32>) -> impl Iterator<Item = (Option<u32>, PerKind)> {
        let mut own = vec![0; self.kinds.len()];
        let limits = self.chain(account).map(move |at| {
            let rooms = self.accounts[at as usize].lines.iter().zip(&mut own).map(|(line, own)| {
                *own += line.spare(KEPT);
                line.room(*own).unwrap_or(u64::MAX)
            });
            (Some(at), PerKind::from_iter(rooms))
        });
        let all = limits.chain([(None, self.bounds(account).map(|it| it.headroom).collect())]);
        all.filter(|(_, rooms)| rooms.iter().any(|room| *room < u64::MAX))
    }

    /// Whether what `role` consumes takes from the room that a client under `account` has in one of its [scopes](Self::scopes).
    pub(crate) fn is_in_scope(&self, scope: Option<u32>, role: &Role, account: Option<u32>) -> bool {
        let is_apart = |at: u32| {
            let other = &self.accounts[at as usize];
            other.keeps
                && other
                    .lines
                    .iter()
                    .all(|it| it.guarantee[KEPT] == 0 || it.filled[KEPT] <= it.guarantee[KEPT].into())
                && self.chain(account).all(|own| own != at)
        };
        scope.is_none_or(|at| role.is_within(self.role_of(at)))
            && !(self.keeps && self.chain(self.account_of(role)).any(is_apart))
    }

    pub(crate) fn share_limit(&self, one: Option<u32>, other: Option<u32>) -> bool {
        let is_limited = |at: &u32| self.accounts[*at as usize].lines.iter().any(|it| it.limit.is_some());
        self.chain(one).filter(is_limited).any(|at| self.chain(other).any(|it| it == at))
    }

    /// The lowest account from `account` up whose guarantee has room for `need`, and that room.
    pub(crate) fn guarantee(&self, account: u32, need: &Quantities) -> Option<(u32, PerKind)> {
        let need = self.amounts(need);
        self.chain(Some(account)).find_map(|at| {
            let spare =
                |line: &Line| if line.guarantee[ALL] == 0 { u64::MAX } else { clamp(line.spare(ALL)) };
            let room = PerKind::from_iter(self.accounts[at as usize].lines.iter().map(spare));
            let concerned = || room.iter().zip(&need).filter(|(room, need)| **room < u64::MAX && **need > 0);
            (concerned().next().is_some() && concerned().all(|(room, need)| need <= room))
                .then_some((at, room))
        })
    }

    /// The highest account with a guarantee that `role` is in, and that a client under `own` is not.
    pub(crate) fn other_guarantee(&self, role: &Role, own: Option<u32>) -> Option<u32> {
        let is_other = |at: &u32| {
            self.accounts[*at as usize].lines.iter().any(|it| it.guarantee[ALL] > 0)
                && self.chain(own).all(|it| it != *at)
        };
        self.chain(self.account_of(role)).filter(is_other).last()
    }

    /// For each guaranteed kind, the guarantee less what the account consumes. Negative while it borrows.
    pub(crate) fn unused_guarantee(&self, account: u32) -> Vec<(usize, i128)> {
        let lines = self.accounts[account as usize].lines.iter().enumerate();
        let guaranteed = lines.filter(|(_, it)| it.guarantee[ALL] > 0);
        guaranteed.map(|(kind, it)| (kind, i128::from(it.guarantee[ALL]) - it.consumed)).collect()
    }

    /// How much of each kind a client under `account` may take.
    pub(crate) fn room(&self, account: Option<u32>) -> PerKind {
        self.bounds(account).map(|bounds| bounds.under_limit().min(bounds.headroom)).collect()
    }

    /// A kind in which `room` is too small for any task, unless `offer` has reservations of it.
    pub(crate) fn lacking(&self, room: &[u64], offer: &Resources) -> Option<usize> {
        self.lacking_where(room, offer, is_unreserved)
    }

    fn lacking_where(
        &self,
        room: &[u64],
        offer: &Resources,
        counts: impl Fn(&Attribution) -> bool,
    ) -> Option<usize> {
        let lacks = |(kind, room): (&Kind, &u64)| {
            *room < kind.least && kind.sum(offer, |it| !counts(it)) < kind.least
        };
        self.kinds.iter().zip(room).position(lacks)
    }

    /// A kind of which `resources` has more unreserved than `room`.
    pub(crate) fn exceeding(&self, room: &[u64], resources: &Resources) -> Option<usize> {
        self.kinds.iter().zip(room).position(|(kind, room)| kind.sum(resources, is_unreserved) > *room)
    }

    /// Cuts the unreserved part of `offer` down to `room`. A whole disk stays or goes.
    pub(crate) fn cut<'a>(&self, offer: Cow<'a, Resources>, room: &[u64]) -> Cow<'a, Resources> {
        self.cut_where(offer, room, is_unreserved)
    }

    /// Cuts what counts for a tenant down to the `room` under its limits.
    pub(crate) fn cut_for_tenant<'a>(&self, offer: Cow<'a, Resources>, room: &[u64]) -> Cow<'a, Resources> {
        self.cut_where(offer, room, counts_for_tenant)
    }

    fn cut_where<'a>(
        &self,
        offer: Cow<'a, Resources>,
        room: &[u64],
        counts: impl Fn(&Attribution) -> bool + Copy,
    ) -> Cow<'a, Resources> {
        let is_useless = self.lacking_where(room, &offer, counts).is_some();
        if !is_useless && self.kinds.iter().zip(room).all(|(kind, room)| kind.sum(&offer, counts) <= *room) {
            return offer;
        }
        let mut cut = offer.filter(|attribution| !counts(attribution));
        let mut room = PerKind::from(room);
        for entry in offer.entries().iter().filter(|entry| !is_useless && counts(&entry.attribution)) {
            let amounts = self.amounts(&entry.quantities);
            let over = |at: usize| (self.name_of(at), amounts[at].saturating_sub(room[at]));
            let over = Quantities::from_amounts((0..room.len()).map(over));
            if over.is_empty() || !entry.attribution.is_indivisible() {
                let part = Resources::of(entry.attribution.clone(), entry.quantities.without(&over));
                cut.add(&part).expect("parts of an offer add up");
                room.iter_mut().zip(amounts).for_each(|(room, amount)| *room = room.saturating_sub(amount));
            }
        }
        Cow::Owned(cut)
    }

    /// Whether some role is below its guarantee.
    pub(crate) fn is_anyone_short(&self) -> bool {
        self.short > 0
    }

    /// Whether a client under `account` is served first.
    pub(crate) fn is_owed(&self, account: Option<u32>) -> bool {
        self.chain(account).any(|at| self.accounts[at as usize].is_short)
    }

    /// Whether the headroom leaves nothing to roles that it is not kept for.
    pub(crate) fn is_all_kept(&self) -> bool {
        self.kinds.iter().any(|kind| kind.headroom > 0 && clamp(kind.idle - kind.headroom) < kind.least)
    }

    /// Whether a grant of `amounts` takes all the headroom of a kind of which too little is idle for any task.
    pub(crate) fn ends_last_headroom(&self, account: u32, amounts: &[u64]) -> bool {
        self.kinds.iter().zip(amounts).enumerate().any(|(at, (kind, amount))| {
            let spare = |account: u32| self.accounts[account as usize].lines[at].spare(KEPT);
            kind.idle < kind.least.into()
                && (1..=i128::from(*amount)).contains(&kind.headroom)
                && kind.headroom <= self.chain(Some(account)).map(spare).sum()
        })
    }

    /// Steps down to a node of the role tree, which may have an account; `None` if no client below it is `sought`.
    pub(crate) fn enter(&self, sought: Sought, above: Above, account: Option<u32>) -> Option<Above> {
        let Some(account) = account.map(|at| &self.accounts[at as usize]) else {
            return ((above.is_short || !sought.owed) && (above.keeps || !sought.keeping)).then_some(above);
        };
        let is_passed = (sought.with_room && account.is_capped)
            || (sought.owed && !above.is_short && account.short_within == 0)
            || (sought.keeping && !above.keeps && !account.keeps_within);
        let here =
            Above { is_short: above.is_short || account.is_short, keeps: above.keeps || account.keeps };
        (!is_passed).then_some(here)
    }

    /// Whether the headroom may have cut an offer of an agent that has at most `largest`.
    pub(crate) fn is_headroom_tight(&self, largest: &[u64]) -> bool {
        let is_tight = |(kind, largest): (&Kind, &u64)| {
            kind.headroom > 0 && kind.idle - kind.headroom < kind.least.max(*largest).into()
        };
        self.kinds.iter().zip(largest).any(is_tight)
    }

    /// The same for the limit of an account.
    pub(crate) fn is_limit_tight(&self, account: u32, largest: &[u64]) -> bool {
        let lines = self.accounts[account as usize].lines.iter().zip(&self.kinds).zip(largest);
        lines.into_iter().any(|((line, kind), largest)| {
            line.limit
                .is_some_and(|limit| i128::from(limit) - line.claim(KEPT) < kind.least.max(*largest).into())
        })
    }

    /// An account at or above `account` that is over its limit in a kind of which `amounts` has some.
    pub(crate) fn overdrawn(&self, account: u32, amounts: &[u64]) -> Option<u32> {
        let is_over = |(line, amount): (&Line, &u64)| {
            *amount > 0 && line.limit.is_some_and(|limit| line.consumed > limit.into())
        };
        self.chain(Some(account))
            .find(|at| self.accounts[*at as usize].lines.iter().zip(amounts).any(is_over))
    }

    /// An empty set of clients for each account.
    pub(crate) fn empty_members(&self) -> Vec<Bits> {
        vec![Bits::default(); self.accounts.len()]
    }
}

/// Which clients a search of the role tree looks for.
#[derive(Clone, Copy)]
pub(crate) struct Sought {
    /// Only those below their guarantee.
    pub(crate) owed: bool,
    /// Only those that are not at a limit.
    pub(crate) with_room: bool,
    /// Only those for which headroom may be kept.
    pub(crate) keeping: bool,
}
