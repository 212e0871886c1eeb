//! Holds: room that is kept for a demand until enough tasks have ended, so that smaller ones cannot overtake it for ever.
//!
//! A hold begins only when a grant is about to overtake a demand, so a cluster with room, or with tasks of one size, has none.
//! Holds on the same agent follow each other in the order of [`Holds::all`], which rules out a deadlock. `plan.rs` chooses
//! their places, and `access.rs` says who may use held room.

mod access;
mod guaranteed;
mod plan;
mod starved;

use std::collections::BTreeMap;

use proffer_types::demand::Purpose;
use proffer_types::{AgentId, Quantities, Resources, Role};

pub(crate) use access::Access;

use crate::Allocator;
use crate::wants::{Instances, Wants};

/// A time that is not known.
pub(crate) const NEVER: u64 = u64::MAX;
/// What a framework has to accept an offer of held room.
const ACCEPT_MS: u64 = 1_000;
/// The pause after no place was found for a demand.
const RETRY_MS: u64 = 1_000;
/// Holds are planned again this often even without events, because the caller's view of tasks depends on their age.
const PERIOD_MS: u64 = 10_000;
/// Planning may examine this many agents and tasks per millisecond, and save that up for `BURST_MS`.
const WORK_PER_MS: u64 = 100;
const BURST_MS: u64 = 2_000;

/// How long a demand's first hold keeps room idle behind tasks without a time limit.
const PATIENCE_MS: u64 = 600_000;
/// Holds for the batch work of one client.
const BATCH_HOLDS_MAX: usize = 4;
/// Clients that are examined before a grant.
const OVERTAKEN_MAX: usize = 64;

/// A task that is expected to end.
#[derive(Clone, Copy, Debug)]
pub struct Occupant<'a> {
    pub role: &'a Role,
    pub resources: &'a Resources,
    pub launched_ms: u64,
    /// The latest time; `u64::MAX` if it has no limit.
    pub ends_ms: u64,
}

/// Lists those of an agent. The allocator keeps no record of single tasks.
pub type Occupants<'a> = &'a dyn Fn(AgentId) -> Vec<Occupant<'a>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Holds {
    /// By rank, then oldest first.
    pub(crate) all: Vec<Hold>,
    /// Whether something has happened since they were planned.
    pub(crate) is_stale: bool,
    planned_ms: u64,
    starved_ms: u64,
    /// Since when a client's service has been seen waiting.
    waiting_services: BTreeMap<u32, u64>,
    /// The work done so far, on a scale of `WORK_PER_MS` per millisecond of cluster time.
    work: u64,
    /// Until when a client's tag is not planned for.
    rests: BTreeMap<(u32, u64), u64>,
    /// By client and tag, until the demand is served or withdrawn.
    pub(crate) expired: BTreeMap<(u32, u64), Expired>,
}

/// When the first and the last expired hold of a demand began.
///
/// Tasks without a limit that have outlasted a hold may never end, so the demand no longer waits for them. Each further hold lasts
/// twice as long as the wait before it, and so eventually outlasts any task that does end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expired {
    first_ms: u64,
    last_ms: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Hold {
    pub(crate) client: u32,
    pub(crate) tag: u64,
    pub(crate) purpose: Purpose,
    /// Its purpose, as far as other clients must respect it.
    rank: Purpose,
    /// When all of it will be free.
    pub(crate) start_ms: u64,
    /// Until when its room is lent: its start, if that is known.
    pub(crate) lent_ms: u64,
    since_ms: u64,
    /// When its tasks will have ended; `None` for a service.
    ends_ms: Option<u64>,
    /// Counts towards its client's share and limits.
    pub(crate) total: Resources,
    is_guaranteed: bool,
    /// By agent. Empty while it waits for room under a limit.
    pub(crate) places: BTreeMap<u32, Place>,
    detours: Vec<guaranteed::Detour>,
    /// When all of those were last needed.
    detours_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    instances: Instances,
    need: Resources,
    /// What earlier holds will still have at the start.
    before: Resources,
    /// What tasks will have freed by then, and so need not be kept now.
    coming: Resources,
}

impl Hold {
    /// Whether a task that ends at this time cannot delay it.
    pub(crate) fn lends_until(&self, ends_ms: u64) -> bool {
        ends_ms.saturating_add(ACCEPT_MS) <= self.lent_ms
    }

    /// The held instances of a shape on an agent.
    pub(crate) fn count(&self, at: u32, item: usize) -> u64 {
        let instances = self.places.get(&at).into_iter().flat_map(|place| &place.instances);
        instances.filter(|(of, _)| *of as usize == item).map(|(_, count)| u64::from(*count)).sum()
    }

    /// The agents on which it keeps room.
    fn agents(&self) -> impl Iterator<Item = u32> {
        self.places.keys().copied().chain(self.detours.iter().map(|it| it.at))
    }

    fn wait_for(&mut self, time_ms: u64) {
        self.start_ms = self.start_ms.max(time_ms);
        self.lent_ms = if time_ms == NEVER { self.lent_ms } else { self.lent_ms.max(time_ms) };
    }

    fn unreserved(&self) -> Quantities {
        self.total.unreserved_part().cloned().unwrap_or_default()
    }
}

impl Holds {
    fn position(&self, client: u32, tag: u64) -> Option<usize> {
        self.all.iter().position(|it| (it.client, it.tag) == (client, tag))
    }

    /// When they are to be planned again. Half of the budget is left for new holds.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        let period_ms = if self.is_stale { 0 } else { PERIOD_MS };
        (!self.all.is_empty()).then(|| {
            (self.planned_ms + period_ms).max((self.work / WORK_PER_MS).saturating_sub(BURST_MS / 2))
        })
    }

    /// Records whether a hold without a known start has lasted too long.
    fn expire(&mut self, hold: &Hold, now_ms: u64) -> bool {
        let key = (hold.client, hold.tag);
        let first_ms = self.expired.get(&key).map_or(hold.since_ms, |it| it.first_ms);
        let is_expired = hold.rank == Purpose::Batch
            && hold.start_ms == NEVER
            && now_ms - hold.since_ms >= PATIENCE_MS.max(2 * (hold.since_ms - first_ms));
        if is_expired {
            self.expired.insert(key, Expired { first_ms, last_ms: hold.since_ms });
        }
        is_expired
    }

    fn spend(&mut self, now_ms: u64, work: u64) {
        self.work = self.work.max(now_ms.saturating_mul(WORK_PER_MS)).saturating_add(work);
    }

    /// Until the next plan, whatever is freed is taken for something that was expected.
    pub(crate) fn on_freed(&mut self, at: u32, freed: &Resources) {
        for place in self.all.iter_mut().filter_map(|hold| hold.places.get_mut(&at)) {
            place.coming = less(&place.coming, &scalars(freed));
        }
    }
}

/// The amounts that any task can use, with their reservations.
pub(crate) fn scalars(resources: &Resources) -> Resources {
    let entries = resources
        .entries()
        .iter()
        .filter(|it| it.attribution.is_interchangeable() && !it.attribution.is_revocable());
    entries.fold(Resources::new(), |sum, it| {
        plus(sum, &Resources::of(it.attribution.clone(), it.quantities.only_scalars()))
    })
}

/// Leaves `sum` as it is if the two cannot be added, as with a port that both have.
pub(crate) fn plus(mut sum: Resources, more: &Resources) -> Resources {
    _ = sum.add(more);
    sum
}

/// Subtracts as much as there is.
pub(crate) fn less(all: &Resources, part: &Resources) -> Resources {
    all.checked_sub(&all.intersection(part)).expect("the intersection is part of it")
}

impl Allocator {
    /// Holds room for one demand that a grant on this agent would overtake. Returns whether there was one.
    pub(crate) fn hold_for_overtaken(
        &mut self,
        taker: u32,
        tag: u64,
        at: u32,
        occupants: Option<Occupants<'_>>,
    ) -> bool {
        let Some(occupants) = occupants else { return false };
        self.hold_first(self.overtaken(taker, tag, Some(at)), occupants)
            || (self.spends_share_of_earlier(taker, tag, at)
                && self.hold_first(self.overtaken(taker, tag, None), occupants))
    }

    /// Whether the taker has an earlier demand that needs other agents. The grant raises the taker's share, so it may never be next on those.
    fn spends_share_of_earlier(&self, taker: u32, tag: u64, at: u32) -> bool {
        let spot = self.spot(at, self.now_ms);
        let earlier = self.client(taker).queue.waiting().take_while(|it| tag > 0 && it.tag != tag);
        earlier
            .take_while(|it| self.holds.position(taker, it.tag).is_none())
            .any(|it| !self.rests(taker, it.tag) && !self.fits(taker, it, spot, &spot.agent.total))
    }

    fn rests(&self, client: u32, tag: u64) -> bool {
        self.holds.rests.get(&(client, tag)).is_some_and(|until_ms| self.now_ms < *until_ms)
    }

    /// Holds room for the first of these demands that has none and finds a place.
    fn hold_first(&mut self, demands: Vec<(u32, u64)>, occupants: Occupants<'_>) -> bool {
        for (client, tag) in demands {
            if self.holds.position(client, tag).is_some() || self.rests(client, tag) {
                continue;
            }
            if self.holds.work / WORK_PER_MS > self.now_ms + BURST_MS {
                break;
            }
            let (hold, work) = self.plan_hold(client, tag, occupants);
            self.holds.spend(self.now_ms, work);
            let Some(hold) = hold else {
                self.holds.rests.retain(|_, until_ms| self.now_ms < *until_ms);
                // One client's hopeless demands must not use up the budget.
                let own = self.holds.rests.range((client, 0)..=(client, u64::MAX)).count() as u64;
                self.holds
                    .rests
                    .insert((client, tag), self.now_ms + RETRY_MS + work * (own + 4) / WORK_PER_MS);
                continue;
            };
            self.sorter.charge(client, &hold.total, false);
            let position = self.holds.all.partition_point(|it| it.rank <= hold.rank);
            self.holds.is_stale |= position < self.holds.all.len();
            self.holds.all.insert(position, hold);
            self.revisit_held();
            return true;
        }
        false
    }

    /// The demands that come before the taker's and compete with it on an agent, or with `None` anywhere, in order.
    fn overtaken(&self, taker: u32, tag: u64, at: Option<u32>) -> Vec<(u32, u64)> {
        if self.stating.is_empty() && self.queuing.is_empty() && self.replacing.is_empty() {
            return Vec::new();
        }
        let (spot, rank) =
            (at.map(|at| self.spot(at, self.now_ms)), self.rank(taker, self.purpose(taker, tag)));
        let competes = |client: u32, wants: &Wants| {
            spot.is_none_or(|spot| self.fits(client, wants, spot, &spot.agent.total))
                || (self.ledger.share_limit(self.client(client).account, self.client(taker).account))
        };
        let mut found = Vec::new();
        for client in self.replacing.iter().filter(|_| rank > Purpose::Replacement) {
            let lost = self
                .client(client)
                .demands()
                .filter(|it| it.purpose == Purpose::Replacement && competes(client, it));
            found.extend(lost.map(|it| (client, it.tag)));
        }
        let (mut examined, mut is_next) = (0, true);
        let mut examine = |client: u32| {
            let ahead =
                self.client(client).demands().take_while(|it| client != taker || (tag > 0 && it.tag != tag));
            // The ordinary demand of services has entries that hold its room.
            let mut ahead = ahead.filter(|it| {
                (it.tag > 0 || self.purpose(client, 0) == Purpose::Batch) && competes(client, it)
            });
            let held =
                self.holds.all.iter().filter(|it| it.client == client && it.rank == Purpose::Batch).count();
            while let Some(wants) = ahead.next() {
                match self.holds.position(client, wants.tag).map(|own| &self.holds.all[own]) {
                    Some(hold) if hold.purpose == Purpose::Batch => {
                        // Even with its hold it has the smaller share, so the next room is its too.
                        let wants_more = (!wants.is_gang && wants.unmet > 1) || ahead.next().is_some();
                        is_next &= !(wants_more && hold.start_ms < NEVER && !hold.places.is_empty());
                        break;
                    }
                    None if self.rank(client, wants.purpose) < Purpose::Batch
                        || (is_next && held < BATCH_HOLDS_MAX) =>
                    {
                        found.push((client, wants.tag))
                    }
                    _ => {}
                }
            }
        };
        if rank == Purpose::Batch && self.active.contains(taker) {
            self.sorter.find_within(None, &mut |client| {
                examined += 1;
                if client == taker || examined > OVERTAKEN_MAX {
                    return Some(());
                }
                if !self.must_answer(client) {
                    examine(client);
                }
                None
            });
            examine(taker);
            // Among clients that have nothing the order is arbitrary, so the one that has waited longer counts as ahead.
            let is_tied = |it: &u32| {
                *it != taker
                    && self.client(*it).holdings == 0
                    && self.active.contains(*it)
                    && self.client(*it).queue.served_ms <= self.client(taker).queue.served_ms
            };
            if tag > 0 && self.client(taker).holdings == 0 && self.holds.position(taker, tag).is_none() {
                self.queuing
                    .iter()
                    .filter(is_tied)
                    .filter(|it| {
                        self.client(*it).queue.waiting().next().is_some_and(|wants| {
                            wants.is_gang
                                || spot.is_some_and(|spot| !self.fits(*it, wants, spot, &spot.agent.free))
                        })
                    })
                    .take(OVERTAKEN_MAX)
                    .for_each(examine);
            }
        }

        found
    }

    /// Moves holds to where room will be free sooner, and ends those that can no longer be met.
    pub(crate) fn review_holds(&mut self, occupants: Occupants<'_>) {
        if self.holds.due_ms().is_none_or(|due_ms| self.now_ms < due_ms) {
            return;
        }
        for (client, tag) in Vec::from_iter(self.holds.all.iter().map(|it| (it.client, it.tag))) {
            let (new, work) = self.plan_hold(client, tag, occupants);
            self.holds.spend(self.now_ms, work);
            let position = self.holds.position(client, tag).expect("only its own turn removes it");
            let Some(new) = new.filter(|new| {
                new.rank == self.holds.all[position].rank && !self.holds.expire(new, self.now_ms)
            }) else {
                self.end_holds(|it| (it.client, it.tag) == (client, tag));
                continue;
            };
            let old = &self.holds.all[position];
            self.sorter.discharge(client, &old.total);
            self.sorter.charge(client, &new.total, false);
            if old.places != new.places
                || old.detours != new.detours
                || old.total != new.total
                || old.lent_ms.max(self.now_ms + ACCEPT_MS) < new.lent_ms
            {
                self.release_room(Vec::from_iter(old.agents().chain(new.agents())));
            }
            self.holds.all[position] = new;
        }
        self.revisit_held();
        (self.holds.is_stale, self.holds.planned_ms) = (false, self.now_ms);
    }

    /// A role within its guarantee passes held room while it sees other room, which may be gone or held now.
    fn revisit_held(&mut self) {
        let held = self.holds.all.iter().filter(|_| !self.ledger.is_empty()).flat_map(|it| it.places.keys());
        for at in held.filter(|at| self.open.contains(**at)) {
            self.dirty.insert(*at);
        }
    }

    pub(crate) fn on_served(&mut self, client: u32, tag: u64) {
        self.holds.expired.remove(&(client, tag));
        self.end_holds(|it| (it.client, it.tag) == (client, tag));
    }

    pub(crate) fn end_holds(&mut self, mut which: impl FnMut(&Hold) -> bool) {
        for hold in Vec::from_iter(self.holds.all.extract_if(.., |it| which(it))) {
            self.sorter.discharge(hold.client, &hold.total);
            self.holds.is_stale = true;
            self.release_room(hold.agents());
        }
    }

    /// Less is kept on these agents. Under a quota that can make room on any other.
    pub(crate) fn release_room(&mut self, agents: impl IntoIterator<Item = u32>) {
        self.stuck.clear();
        self.demand += 1;
        for at in agents.into_iter().filter(|at| self.open.contains(*at)) {
            self.dirty.insert(at);
        }
        if !self.ledger.is_empty() {
            self.is_sweep_stale |= self.woken.add_any(&self.active);
        }
    }
}
