//! Chooses the places of a hold: where its instances will fit soonest, without any service ending.

use std::collections::BTreeMap;

use proffer_types::Resources;
use proffer_types::demand::{Purpose, Shape};

use super::{Hold, NEVER, Occupants, PERIOD_MS, Place, RETRY_MS, less, plus, scalars};
use crate::wants::{Wants, size};
use crate::{Allocator, Reach};

/// The shapes of a demand that are tried until one finds a place.
const SHAPES_MAX: usize = 8;

/// What an agent will have over time.
struct Timeline {
    free: Resources,
    /// What becomes free, in order of time.
    ends: Vec<(u64, Resources)>,
    /// What is promised to others, and until when; `None` means permanently.
    promises: Vec<(Option<u64>, Resources)>,
}

impl Timeline {
    fn promised(&self, time_ms: u64) -> Resources {
        let lasting = self.promises.iter().filter(|(until_ms, _)| until_ms.is_none_or(|it| it > time_ms));
        lasting.fold(Resources::new(), |sum, (_, more)| plus(sum, more))
    }

    /// What is available now, and at each later time at which that grows.
    fn steps(&self, now_ms: u64) -> impl Iterator<Item = (u64, Resources)> {
        let mut times = Vec::from_iter(
            self.ends.iter().map(|it| it.0).chain(self.promises.iter().filter_map(|it| it.0)).chain([now_ms]),
        );
        times.sort_unstable();
        times.dedup();
        let (mut free, mut ends) = (self.free.clone(), self.ends.iter().peekable());
        times.into_iter().map(move |time_ms| {
            while let Some((_, more)) = ends.next_if(|it| it.0 <= time_ms) {
                free = plus(std::mem::take(&mut free), more);
            }
            (time_ms, less(&free, &self.promised(time_ms)))
        })
    }
}

/// Room for some instances. Less is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    /// Whether it waits for a task like its own. That room returns to the role anyway, whose share would then never grow.
    is_own: bool,
    time_ms: u64,
    /// A hold that moved for no gain would wait for ever new tasks.
    is_new: bool,
    /// How much of an instance is missing now, in thousandths.
    shortage: u64,
    packing: (bool, u64, u64),
    at: u32,
    count: u64,
}

struct Planner<'a, 'o> {
    allocator: &'a Allocator,
    occupants: Occupants<'o>,
    wants: &'a Wants,
    /// The hold so far, and those before and after it.
    old: Option<&'a Hold>,
    earlier: &'a [Hold],
    later: &'a [Hold],
    hold: Hold,
    work: u64,
}

impl Allocator {
    /// Also returns how many agents and tasks it has examined.
    pub(super) fn plan_hold(&self, client: u32, tag: u64, occupants: Occupants<'_>) -> (Option<Hold>, u64) {
        let expired = self.holds.expired.get(&(client, tag));
        let occupants = &|agent| {
            let mut tasks = occupants(agent);
            tasks.retain(|task| {
                task.ends_ms < NEVER || expired.is_none_or(|it| task.launched_ms > it.last_ms)
            });
            tasks
        };
        let (hold, mut work) = self.plan_among(client, tag, occupants);
        let Some(hold) = hold else { return (None, work) };
        match self.detours(&hold, occupants, &mut work) {
            Ok(detours) => {
                // A successor is stated only after its predecessor has ended, and must still find its room.
                let old = self.holds.position(client, tag).map(|at| &self.holds.all[at]).filter(|old| {
                    old.detours.len() > detours.len() && self.now_ms < old.detours_ms + PERIOD_MS + RETRY_MS
                });
                let (detours, detours_ms) =
                    old.map_or((detours, self.now_ms), |it| (it.detours.clone(), it.detours_ms));
                (Some(Hold { detours, detours_ms, ..hold }), work)
            }
            Err(staying) => {
                let (hold, more) = self.plan_among(client, tag, &|agent| {
                    let all = occupants(agent).into_iter().enumerate();
                    all.filter(|(position, _)| !staying.contains(&(agent, *position)))
                        .map(|it| it.1)
                        .collect()
                });
                (hold, work + more)
            }
        }
    }

    /// Counts on the room of all `occupants`.
    fn plan_among(&self, client: u32, tag: u64, occupants: Occupants<'_>) -> (Option<Hold>, u64) {
        let Some(wants) = self.client(client).tagged(tag) else { return (None, 0) };
        let (rank, own) = (self.rank(client, wants.purpose), self.holds.position(client, tag));
        let (earlier, later) = self
            .holds
            .all
            .split_at(own.unwrap_or_else(|| self.holds.all.partition_point(|it| it.rank <= rank)));
        let (old, later) = (own.and_then(|_| later.first()), &later[usize::from(own.is_some())..]);
        let unmet = Vec::from_iter(
            wants.items.iter().map(|it| u64::from(it.unmet())).enumerate().filter(|(_, count)| *count > 0),
        );
        let singles =
            unmet.iter().filter(|_| !wants.is_gang).take(SHAPES_MAX).map(|(item, _)| vec![(*item, 1)]);
        let mut work = 0;
        let hold = (wants.is_gang || (rank == Purpose::Replacement && wants.unmet > 1))
            .then(|| unmet.clone())
            .into_iter()
            .chain(singles)
            .find_map(|counts| {
                let sizes = counts
                    .iter()
                    .map(|(item, count)| size(&wants.items[*item].shape.resources).times(*count));
                let sum = sizes.reduce(|sum, more| sum.saturating_add(&more))?;
                let is_guaranteed =
                    self.client(client).account.is_some_and(|it| self.ledger.guarantee(it, &sum).is_some());
                let hold = Hold {
                    client,
                    tag,
                    purpose: wants.purpose,
                    rank,
                    start_ms: self.now_ms,
                    lent_ms: 0,
                    since_ms: old.map_or(self.now_ms, |it| it.since_ms),
                    ends_ms: None,
                    total: Resources::new(),
                    is_guaranteed,
                    places: BTreeMap::new(),
                    detours: Vec::new(),
                    detours_ms: self.now_ms,
                };
                let mut planner =
                    Planner { allocator: self, occupants, wants, old, earlier, later, hold, work: 1 };
                let planned = planner.plan(&counts);
                work += planner.work;
                planned.map(|()| planner.hold)
            });
        (hold, work)
    }
}

impl Planner<'_, '_> {
    fn plan(&mut self, counts: &[(usize, u64)]) -> Option<()> {
        for (item, count) in counts {
            if self.place(*item, *count) < *count && self.wants.is_gang {
                return None;
            }
        }
        self.hold.places.first_key_value()?;
        self.await_quotas()?;
        let start_ms = self.hold.start_ms;
        if start_ms == NEVER {
            // One endless task must not keep the room idle. Lending it for as long as the hold has lasted at most doubles the wait.
            self.hold.wait_for(2 * self.allocator.now_ms - self.hold.since_ms);
        }
        self.hold.ends_ms = (self.wants.purpose == Purpose::Batch)
            .then(|| start_ms.saturating_add(self.wants.time_limit_ms.unwrap_or(NEVER)));
        for (at, mut place) in std::mem::take(&mut self.hold.places) {
            for earlier in self.earlier.iter().filter(|it| start_ms == NEVER && it.places.contains_key(&at)) {
                self.hold.wait_for(earlier.lent_ms);
            }
            // Without a known start, any task may turn out to be the last, so nothing is counted on.
            let known_ms = if start_ms == NEVER { 0 } else { start_ms };
            let ends = self.timeline(at).ends.into_iter().filter(|it| it.0 <= known_ms);
            place.coming = ends.fold(Resources::new(), |sum, (_, more)| plus(sum, &scalars(&more)));
            let lasting = self.earlier_on(at).filter(|(until_ms, _)| until_ms.is_none_or(|it| it > known_ms));
            place.before = lasting.fold(Resources::new(), |sum, (_, more)| plus(sum, &more));
            self.hold.places.insert(at, place);
        }
        Some(())
    }

    /// Whether room was preempted for it on an agent, so that other roles' holds do not count there.
    fn is_earmarked(&self, at: u32) -> bool {
        self.hold.is_guaranteed && self.allocator.has_earmark(self.hold.client, at)
    }

    fn earlier_on(&self, at: u32) -> impl Iterator<Item = (Option<u64>, Resources)> {
        let earlier = self
            .earlier
            .iter()
            .filter(move |it| !self.is_earmarked(at) || (it.client == self.hold.client && it.is_guaranteed));
        earlier.filter_map(move |it| {
            Some((it.ends_ms.map(|ms| ms.max(self.allocator.now_ms + 1)), it.places.get(&at)?.need.clone()))
        })
    }

    fn timeline(&mut self, at: u32) -> Timeline {
        let (all, agent) = (self.allocator, self.allocator.agent(at));
        let role = &all.client(self.hold.client).role;
        let own = |ends_ms: u64, resources: &Resources| {
            (ends_ms.max(all.now_ms + 1), resources.without_revocable().available_to(role))
        };
        let mut ends =
            Vec::from_iter((self.occupants)(agent.id).into_iter().map(|it| own(it.ends_ms, it.resources)));
        for (client, held) in &agent.holdings {
            let queue = &all.client(*client).queue;
            ends.extend(
                queue.offers.get(&at).into_iter().flatten().map(|(it, resources)| own(it.ends_ms, resources)),
            );
            // Services are offered held room and decline most of it, which must not drive the hold away.
            let returns =
                queue.purpose() < Purpose::Batch && self.old.is_some_and(|it| it.places.contains_key(&at));
            ends.extend(
                (!held.offered.is_empty()).then(|| own(if returns { 0 } else { NEVER }, &held.offered)),
            );
        }
        ends.sort_by_key(|it| it.0);
        self.work += ends.len() as u64;
        let earmarks = all
            .kept(agent, all.now_ms)
            .filter(|(owner, _)| !(self.hold.is_guaranteed && role.is_within(owner)));
        let vacant = all.vacancies(at, (self.wants.purpose < Purpose::Batch).then_some(self.hold.client));
        let promises = self
            .earlier_on(at)
            .chain(earmarks.map(|(_, kept)| (Some(NEVER), kept.into())))
            .chain([(None, vacant)])
            .chain(self.hold.places.get(&at).map(|it| (None, it.need.clone())));
        Timeline { free: agent.free.available_to(role), ends, promises: promises.collect() }
    }

    /// Adds places for up to `count` instances of a shape, and returns for how many.
    fn place(&mut self, item: usize, count: u64) -> u64 {
        let (all, shape) = (self.allocator, &self.wants.items[item].shape);
        let (old, mut slots, mut ready) = (self.old, Vec::new(), 0);
        let agents = shape
            .agent
            .map_or_else(|| all.agent_numbers.range(..), |id| all.agent_numbers.range(id..=id))
            .map(|(_, at)| *at);
        let others = agents.filter(|at| old.is_none_or(|it| !it.places.contains_key(at)));
        for at in old.into_iter().flat_map(|it| it.places.keys().copied()).chain(others) {
            let spot = all.spot(at, all.now_ms);
            self.work += 1;
            if spot.agent.reach != Reach::Ready
                || shape.fits(&spot.agent.total) == 0
                || !all.is_eligible(self.hold.client, self.wants, item, spot)
            {
                continue;
            }
            let found = self.slots(at, shape, count, old.map_or(0, |it| it.count(at, item)));
            ready += found.iter().filter(|it| it.time_ms == all.now_ms).map(|it| it.count).sum::<u64>();
            slots.extend(found);
            if ready >= count {
                break;
            }
        }
        slots.sort_unstable();
        let (mut chosen, mut missing) = (BTreeMap::<u32, u64>::new(), count);
        for slot in slots {
            let taken = slot.count.min(missing);
            if taken == 0 {
                break;
            }
            *chosen.entry(slot.at).or_default() += taken;
            missing -= taken;
            self.hold.wait_for(slot.time_ms);
        }
        for (at, taken) in chosen {
            let need = self.timeline(at).steps(all.now_ms).find_map(|(_, free)| shape.draw(&free, taken));
            let need = scalars(&need.unwrap_or_default());
            let place: &mut Place = self.hold.places.entry(at).or_default();
            place.instances.push((item as u32, taken as u32));
            (place.need, self.hold.total) = (plus(need.clone(), &place.need), plus(need, &self.hold.total));
        }
        count - missing
    }

    /// The room of an agent for up to `count` instances, of which `held` are there already.
    fn slots(&mut self, at: u32, shape: &Shape, count: u64, held: u64) -> Vec<Slot> {
        // Later holds were promised their start without it.
        let is_shared = !self.is_earmarked(at)
            && self.later.iter().any(|it| it.rank == self.hold.rank && it.places.contains_key(&at));
        let (most, timeline) = (if is_shared { held.min(count) } else { count }, self.timeline(at));
        let (one, free, promised) =
            (size(&shape.resources), size(&timeline.free), size(&timeline.promised(0)));
        let lack = |(kind, amount): (&str, u64)| {
            amount
                .saturating_add(promised.amount(kind))
                .saturating_sub(free.amount(kind))
                .saturating_mul(1_000)
                / amount
        };
        let (shortage, packing) =
            (one.amounts().map(lack).max().unwrap_or(0), self.allocator.packing_key(at));
        let client = self.allocator.client(self.hold.client);
        let is_own = !self.wants.is_gang
            && self.wants.unmet > 1
            && self.wants.purpose == Purpose::Batch
            && (client.queue.offers.get(&at).into_iter().flatten().any(|(it, _)| it.tag == self.hold.tag)
                || (self.occupants)(self.allocator.agent(at).id)
                    .iter()
                    .any(|it| *it.role == client.role && size(it.resources) == one));
        let (mut slots, mut found) = (Vec::new(), 0);
        for (time_ms, free) in timeline.steps(self.allocator.now_ms) {
            let fitting = shape.fits(&free).min(most);
            for (is_new, upto) in [(false, fitting.min(held)), (true, fitting)] {
                if upto > found {
                    slots.push(Slot {
                        is_own: is_own && is_new && time_ms > self.allocator.now_ms,
                        time_ms,
                        is_new,
                        shortage,
                        packing,
                        at,
                        count: upto - found,
                    });
                    found = upto;
                }
            }
            if found == most {
                break;
            }
        }
        slots
    }

    /// Delays the start until the limits and the headroom allow it; `None` if they never will.
    fn await_quotas(&mut self) -> Option<()> {
        let (all, ledger) = (self.allocator, &self.allocator.ledger);
        let client = all.client(self.hold.client);
        if ledger
            .under_limits(client.tenant)
            .into_iter()
            .zip(ledger.of_tenant(&self.hold.total))
            .any(|(room, need)| room < need)
        {
            return None;
        }
        for (scope, left) in ledger.scopes(client.account) {
            let counts = |role| ledger.is_in_scope(scope, role, client.account);
            let earlier =
                Vec::from_iter(self.earlier.iter().filter(|it| counts(&all.client(it.client).role)));
            let need = ledger
                .unreserved(&earlier.iter().fold(self.hold.total.clone(), |sum, it| plus(sum, &it.total)));
            let own = ledger.unreserved(&self.hold.total);
            let mut lack = Vec::from_iter(
                (0..own.len())
                    .map(|kind| if own[kind] == 0 { 0 } else { need[kind].saturating_sub(left[kind]) }),
            );
            if lack.iter().all(|it| *it == 0) {
                continue;
            }
            let agents = all.agents.iter().flatten().filter(|it| it.reach != Reach::Lost);
            let tasks = Vec::from_iter(agents.flat_map(|it| (self.occupants)(it.id)));
            self.work += (tasks.len() + all.agents.len()) as u64;
            let offers = all
                .clients
                .iter()
                .flatten()
                .filter(|it| counts(&it.role))
                .flat_map(|it| it.queue.offers.values().flatten());
            let mut ends = Vec::from_iter(
                tasks.iter().filter(|it| counts(it.role)).map(|it| (it.ends_ms, it.resources)),
            );
            ends.extend(
                offers
                    .map(|(it, resources)| (it.ends_ms, resources))
                    .chain(earlier.iter().filter_map(|it| Some((it.ends_ms?, &it.total)))),
            );
            ends.sort_by_key(|it| it.0);
            let (time_ms, _) = ends.into_iter().find(|(_, freed)| {
                lack.iter_mut()
                    .zip(ledger.unreserved(freed))
                    .for_each(|(lack, freed)| *lack = lack.saturating_sub(freed));
                lack.iter().all(|it| *it == 0)
            })?;
            self.hold.wait_for(time_ms);
            if scope.is_some() {
                // With its tasks it would keep more from other roles than its limit.
                self.hold.places.clear();
            }
        }
        Some(())
    }
}
