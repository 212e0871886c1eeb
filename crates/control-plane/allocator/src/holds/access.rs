//! Who may use held room: services, roles within their guarantee, and tasks that end in time.

use std::borrow::Cow;

use proffer_types::demand::Purpose;
use proffer_types::{Quantities, Resources};

use super::{Hold, NEVER, less, plus};
use crate::fitted::Spot;
use crate::ledger::PerKind;
use crate::wants::{Wants, size};
use crate::{Agent, Allocator};

/// The grounds on which a demand asks for room.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) client: u32,
    tag: u64,
    /// When its tasks would have ended.
    pub(crate) ends_ms: u64,
    /// The position of its hold.
    pub(crate) own: Option<usize>,
    /// The account whose guarantee it invokes, and what is left of that.
    pub(crate) guarantee: Option<(u32, PerKind)>,
}

impl Allocator {
    /// What the offers for a tag are used for.
    pub(super) fn purpose(&self, client: u32, tag: u64) -> Purpose {
        if tag == 0 { self.client(client).queue.purpose() } else { Purpose::Batch }
    }

    pub(super) fn rank(&self, client: u32, purpose: Purpose) -> Purpose {
        if self.client(client).queue.is_trusted { purpose } else { Purpose::Batch }
    }

    /// The grounds to try, in order.
    pub(crate) fn accesses(
        &self,
        client: u32,
        wants: Option<&Wants>,
        agent: &Agent,
    ) -> impl Iterator<Item = Access> + use<> {
        let (tag, limit_ms) = wants.map_or((0, None), |it| (it.tag, it.time_limit_ms));
        let ends_ms = self.now_ms.saturating_add(limit_ms.unwrap_or(NEVER));
        let plain = Access { client, tag, ends_ms, own: self.holds.position(client, tag), guarantee: None };
        let account = self.client(client).account.filter(|_| !self.holds.all.is_empty());
        let guarantee = account.and_then(|account| {
            let wanted = match wants {
                Some(wants) => wants
                    .items
                    .iter()
                    .filter(|it| it.unmet() > 0)
                    .fold(Quantities::default(), |sum, it| sum.saturating_add(&size(&it.shape.resources))),
                None => size(&agent.free),
            };
            let first = wants.filter(|it| it.items.len() == 1).map(|_| wanted.clone());
            self.ledger.guarantee(
                account,
                &first
                    .unwrap_or_else(|| Quantities::from_amounts(wanted.amounts().map(|(kind, _)| (kind, 1)))),
            )
        });
        let guaranteed = guarantee.map(|it| Access { guarantee: Some(it), ..plain.clone() });
        // Whole offers would otherwise come in two parts, of which neither may be enough.
        let is_held =
            || self.holds.all.iter().any(|it| it.places.contains_key(&self.agent_numbers[&agent.id]));
        if wants.is_none() && guaranteed.is_some() && is_held() {
            [guaranteed, Some(plain)]
        } else {
            [Some(plain), guaranteed]
        }
        .into_iter()
        .flatten()
    }

    /// Whether a demand invokes its guarantee on an agent although it fits somewhere without that, or in the room of a later hold.
    pub(crate) fn is_needless(&self, access: &Access, wants: Option<&Wants>, on: u32) -> bool {
        let Some(wants) = wants.filter(|it| access.guarantee.is_some() && !it.is_gang) else { return false };
        let plain = Access { guarantee: None, ..access.clone() };
        let first_hold = |at| self.holds.all.iter().take_while(|it| !it.places.contains_key(&at)).count();
        let own = first_hold(on);
        self.open.iter().any(|at| {
            self.place_on(&plain, wants, &[at], None).placed > 0
                || (first_hold(at) > own && self.place_on(access, wants, &[at], None).placed > 0)
        })
    }

    /// The holds that a demand must respect on an agent, or with `None` under a quota.
    pub(crate) fn binding(&self, access: &Access, at: Option<u32>) -> impl Iterator<Item = &Hold> {
        let binds = move |(position, hold): &(usize, &Hold)| {
            let purpose = self.purpose(access.client, access.tag);
            let rank = self.rank(access.client, purpose);
            let is_there = |hold: &Hold| at.is_none_or(|at| hold.places.contains_key(&at));
            let is_service = (rank < Purpose::Batch && rank <= hold.rank)
                || (purpose < Purpose::Batch && hold.client == access.client);
            let is_earlier = access.own.is_some_and(|own| own <= *position && is_there(&self.holds.all[own]));
            let is_guaranteed = access.guarantee.as_ref().is_some_and(|(account, _)| {
                // What was preempted for a demand must not go to a larger one of its role.
                !self.members[*account as usize].contains(hold.client)
                    || (!hold.is_guaranteed && at.is_some_and(|at| self.has_earmark(access.client, at)))
            });
            is_there(hold) && !(is_service || is_earlier || is_guaranteed || hold.lends_until(access.ends_ms))
        };
        // A detour is of no use if later holds keep its role out.
        let has_detour =
            |hold: &Hold| hold.detours.iter().any(|it| Some(it.at) == at && self.is_for(it, access.client));
        let count = self.holds.all.iter().position(has_detour).map_or(usize::MAX, |position| position + 1);
        self.holds.all.iter().take(count).enumerate().filter(binds).map(|(_, hold)| hold)
    }

    pub(super) fn has_earmark(&self, client: u32, at: u32) -> bool {
        self.agent(at).earmarks.iter().any(|it| self.client(client).role.is_within(&it.role))
    }

    /// What holds and vacancies leave of `free`.
    pub(crate) fn unheld<'a>(
        &self,
        access: &Access,
        spot: Spot<'_>,
        free: &'a Resources,
    ) -> Cow<'a, Resources> {
        if self.holds.all.is_empty() && spot.agent.vacancies.is_empty() {
            return Cow::Borrowed(free);
        }
        // Each place includes the holds before it, so the largest counts.
        let kept = self.binding(access, Some(spot.at)).fold(Resources::new(), |most, hold| {
            let place = &hold.places[&spot.at];
            plus(less(&less(&plus(place.need.clone(), &place.before), &place.coming), &most), &most)
        });
        let kept = plus(kept, &self.detours_on(spot.at, access));
        // No hold can keep a vacancy from its owner.
        let kept = less(free, &self.vacancies(spot.at, None)).intersection(&kept);
        let kept = plus(kept, &self.vacancies(spot.at, (access.tag == 0).then_some(access.client)));
        if kept.is_empty() { Cow::Borrowed(free) } else { Cow::Owned(less(free, &kept)) }
    }

    /// What is kept on an agent for other roles' guaranteed tasks. Services, guarantees and earlier holds may use it.
    fn detours_on(&self, at: u32, access: &Access) -> Resources {
        let is_batch = self.rank(access.client, self.purpose(access.client, access.tag)) == Purpose::Batch;
        let holds = &self.holds.all[..access.own.unwrap_or(self.holds.all.len())];
        let detours =
            holds.iter().filter(|_| is_batch && access.guarantee.is_none()).flat_map(|it| &it.detours);
        let kept = detours.filter(|it| it.at == at && !self.is_for(it, access.client));
        kept.fold(Resources::new(), |sum, it| plus(sum, &it.amounts.clone().into()))
    }

    /// What they leave of the client's room under quotas.
    pub(crate) fn unheld_room(&self, access: &Access, agents: &[u32]) -> PerKind {
        let (client, mut room) =
            (self.client(access.client), self.room_on(access.client, agents, self.now_ms));
        if self.holds.all.is_empty() && self.vacant.is_empty() {
            return room;
        }
        for (scope, left) in self.ledger.scopes(client.account) {
            let held =
                self.binding(access, None).map(|hold| (&self.client(hold.client).role, hold.unreserved()));
            let vacant = self.vacant.iter().filter(|(owner, _)| access.tag > 0 || !client.is(owner));
            let all = held.chain(vacant.map(|((_, role), amounts)| (role, amounts.clone())));
            let kept = all
                .filter(|(role, _)| self.ledger.is_in_scope(scope, role, client.account))
                .fold(Quantities::default(), |sum, (_, more)| sum.saturating_add(&more));
            for ((room, left), kept) in
                room.iter_mut().zip(left).zip(self.ledger.amounts(&kept)).filter(|(_, kept)| *kept > 0)
            {
                *room = left.saturating_sub(kept).min(*room);
            }
        }
        for (room, left) in room.iter_mut().zip(access.guarantee.iter().flat_map(|(_, left)| left)) {
            *room = (*left).min(*room);
        }
        room
    }
}
