//! Decides who gets what of an agent when quotas, stated demand or earmarks apply.
//!
//! Roles with an earmark on the agent come first, then those below their guarantee, then all; each group in the order
//! of shares. One client is served at a time, because its grant changes the room of the others.

use std::borrow::Cow;
use std::collections::BTreeSet;

use proffer_types::resources::ScalarKind;
use proffer_types::{Attribution, Quantities, Resources};

use crate::bits::Bits;
use crate::holds::Access;
use crate::ledger::{Above, PerKind, Sought, counts_for_tenant};
use crate::limit::Turn;
use crate::round::Decision;
use crate::sorter::Sorter;
use crate::wants::{Wants, pack};
use crate::{Agent, Allocator};

/// An agent at some time.
#[derive(Clone, Copy)]
pub(crate) struct Spot<'a> {
    pub(crate) at: u32,
    pub(crate) agent: &'a Agent,
    pub(crate) now_ms: u64,
}

impl Allocator {
    pub(crate) fn spot(&self, at: u32, now_ms: u64) -> Spot<'_> {
        Spot { at, agent: self.agent(at), now_ms }
    }

    /// Whether only shares, reservations and filters decide on this agent.
    pub(crate) fn is_plain(&self, agent: &Agent) -> bool {
        self.ledger.is_empty()
            && agent.earmarks.is_empty()
            && self.stating.is_empty()
            && self.queuing.is_empty()
            && self.replacing.is_empty()
            && self.holds.all.is_empty()
            && agent.vacancies.is_empty()
    }

    /// As [`Self::decide`], on an agent that is not plain.
    pub(crate) fn decide_fitted(&self, order: &Sorter, spot: Spot<'_>, row: &mut Bits) -> Decision {
        let Spot { agent, now_ms, .. } = spot;
        let is_ordered = self.answering() > 0;
        row.copy_from(&self.active);
        if !is_ordered {
            row.add_all(&self.last);
        }
        agent.layers.take_from(row, &agent.free, now_ms);
        let may_fit = self.sizes.may_fit(&agent.free);
        if may_fit {
            // Queues have filters of their own.
            row.add_within(&self.queuing, if is_ordered { &self.active } else { &self.queuing });
        } else {
            row.remove_all(&self.stating);
        }
        if row.is_empty() {
            return Decision::Unwanted;
        }
        // If few clients are left, comparing them is faster than walking through all others.
        let are_few = || (row.len() as u64).pow(2) <= 4 * self.active_count;
        let are_few = !(may_fit && agent.layers.is_empty()) && are_few();
        let is_candidate = |client: u32| {
            row.contains(client) && (self.matches.may_allow(client, spot.at) || self.queuing.contains(client))
        };
        let decision = if is_ordered && !are_few && agent.earmarks.is_empty() {
            let mut decision = None;
            self.search(order, agent, &mut |client| {
                is_candidate(client).then(|| decision = self.take(client, spot))?;
                decision.is_some().then_some(())
            });
            decision
        } else {
            let group = |client: u32| {
                let client = self.client(client);
                let is_marked =
                    agent.earmarks.iter().any(|m| now_ms < m.until_ms && client.role.is_within(&m.role));
                (!is_marked, !self.ledger.is_owed(client.account))
            };
            let takers =
                row.iter().filter(|at| is_candidate(*at)).filter_map(|at| Some((at, self.take(at, spot)?)));
            let within = |a: u32, b: u32| match is_ordered {
                true => order.compare(a, b),
                false => self.client(a).turn().cmp(&self.client(b).turn()),
            };
            let first =
                takers.min_by(|(a, _), (b, _)| group(*a).cmp(&group(*b)).then_with(|| within(*a, *b)));
            first.map(|(_, decision)| decision)
        };
        decision.unwrap_or(Decision::Unwanted)
    }

    /// Walks the role tree, and skips the subtrees that can take nothing.
    fn search(&self, order: &Sorter, agent: &Agent, take: &mut impl FnMut(u32) -> Option<()>) -> Option<()> {
        let with_room = !agent.free.has_reservations();
        let keeping = with_room && self.ledger.is_all_kept();
        let mut walk = |owed| {
            let sought = Sought { owed, with_room, keeping };
            order.find_where(
                Above::default(),
                &|above, account| self.ledger.enter(sought, above, account),
                take,
            )
        };
        self.ledger.is_anyone_short().then(|| walk(true)).flatten().or_else(|| walk(false))
    }

    /// What happens if it is this client's turn on an agent; `None` if it passes.
    pub(crate) fn take(&self, client: u32, spot: Spot<'_>) -> Option<Decision> {
        if self.must_answer(client) {
            return None;
        }
        let (wants, is_queuing) = (self.client(client).wants.as_deref(), self.queuing.contains(client));
        let ordinary = (!is_queuing || self.wants_offers(self.client(client))).then(|| {
            self.accesses(client, wants, spot.agent).find_map(|access| {
                self.take_ordinary(&access, wants, spot)
                    .filter(|_| !self.is_needless(&access, wants, spot.at))
            })
        });
        ordinary.flatten().or_else(|| is_queuing.then(|| self.take_queued(client, spot))?)
    }

    fn take_ordinary(&self, access: &Access, wants: Option<&Wants>, spot: Spot<'_>) -> Option<Decision> {
        let (Spot { agent, now_ms, .. }, client) = (spot, access.client);
        let free = self.past_declined_disks(access, spot);
        let usable = self.within_quota(access, spot, &free);
        if let Some(wants) = wants {
            if wants.is_gang {
                return (!self.stuck.contains(&(client, 0)) && self.fits(client, wants, spot, &usable))
                    .then_some(Decision::Gang(client, 0));
            }
            let (instances, taken) = pack(wants, &usable, |item| self.is_eligible(client, wants, item, spot));
            return (!instances.is_empty())
                .then(|| Decision::One(client, with_claims(taken, &usable), instances));
        }
        if !self.policy.is_enough(&usable) {
            return None;
        }
        let (offer, saving) = match self.is_limited(client).then(|| self.turn_of(client, agent, &usable)) {
            Some(Turn::Useless) => return None,
            Some(Turn::Take(part)) => (part, None),
            // What was freed for a role does not wait.
            Some(Turn::Save(part, saving)) => (part, agent.earmarks.is_empty().then_some(saving)),
            None => (self.part_for(client, agent, &usable).unwrap_or_else(|| usable.into_owned()), None),
        };
        if agent.layers.longest(client, &offer, now_ms).is_some() {
            return None;
        }
        Some(saving.map_or(Decision::One(client, offer, Default::default()), |saving| {
            Decision::Save(client, saving)
        }))
    }

    /// What holds and quotas leave of `free`.
    pub(crate) fn within_quota<'a>(
        &self,
        access: &Access,
        spot: Spot<'_>,
        free: &'a Resources,
    ) -> Cow<'a, Resources> {
        let (client, room) = (access.client, self.unheld_room(access, &[spot.at]));
        let usable = match self.unheld(access, spot, free) {
            Cow::Borrowed(free) => self.usable(client, spot, free, &room),
            Cow::Owned(free) => Cow::Owned(self.usable(client, spot, &free, &room).into_owned()),
        };
        match self.client(client).tenant {
            None => usable,
            tenant => self.ledger.cut_for_tenant(usable, &self.ledger.under_limits(tenant)),
        }
    }

    /// What is free, less the space of the first disks if the client has declined them. A quota is filled from one disk
    /// after the other, so the later ones would otherwise never be offered.
    pub(crate) fn past_declined_disks<'a>(&self, access: &Access, spot: Spot<'a>) -> Cow<'a, Resources> {
        let (Agent { free, layers, .. }, client) = (spot.agent, access.client);
        // One more refusal would be merged away, and the same offer would be made again without a pause.
        let is_full = layers.iter().count() >= self.policy.layers_max;
        if layers.is_empty() || is_full || self.client(client).wants.is_some() {
            return Cow::Borrowed(free);
        }
        let is_space = |it: &Attribution| counts_for_tenant(it) && !it.is_volume();
        let spaces = free.entries().iter().map(|entry| &entry.attribution).filter(|it| is_space(it));
        let disks = BTreeSet::from_iter(spaces.map(Attribution::disk_name).filter(|name| !name.is_empty()));
        let is_declined = |free: &Resources| {
            layers.longest(client, &self.within_quota(access, spot, free), spot.now_ms).is_some()
        };
        if disks.is_empty() || !is_declined(free) {
            return Cow::Borrowed(free);
        }
        let starting_at = |first: &str| {
            let mut rest = free.clone();
            let earlier = |it: &Attribution| is_space(it) && it.disk_name() < first;
            for entry in free.entries().iter().filter(|entry| earlier(&entry.attribution)) {
                let space = Quantities::scalars(0, 0, entry.quantities.scalar(ScalarKind::Disk), 0);
                rest.sub(&Resources::of(entry.attribution.clone(), space)).expect("it is free");
            }
            rest
        };
        disks.into_iter().map(starting_at).find(|it| !is_declined(it)).map_or(Cow::Borrowed(free), Cow::Owned)
    }

    /// How much of each kind with a quota a client may take of these agents. Its earmarks are exempt from the headroom.
    pub(crate) fn room_on(&self, client: u32, agents: &[u32], now_ms: u64) -> PerKind {
        let client = self.client(client);
        if self.earmarked.is_empty() {
            return self.ledger.room(client.account);
        }
        let marks = agents.iter().flat_map(|at| self.kept(self.agent(*at), now_ms));
        let own = marks.filter(|(role, _)| client.role.is_within(role)).map(|(_, kept)| kept);
        let own = own.fold(Quantities::default(), |sum, kept| sum.saturating_add(&kept));
        let bounds = self.ledger.bounds(client.account).zip(self.ledger.amounts(&own));
        bounds.map(|(bounds, own)| bounds.under_limit().min(bounds.headroom.max(own))).collect()
    }

    /// What a client may have of `free`: no reservations or earmarks of others, and no more than `room`.
    pub(crate) fn usable<'a>(
        &self,
        client: u32,
        spot: Spot<'_>,
        free: &'a Resources,
        room: &[u64],
    ) -> Cow<'a, Resources> {
        let role = &self.client(client).role;
        let mut usable =
            if free.has_reservations() { Cow::Owned(free.available_to(role)) } else { Cow::Borrowed(free) };
        for (_, kept) in self.kept(spot.agent, spot.now_ms).filter(|(owner, _)| !role.is_within(owner)) {
            let kept = usable.unreserved_part().map(|free| free.intersection(&kept)).unwrap_or_default();
            usable.to_mut().sub(&kept.into()).expect("the intersection is part of it");
        }
        self.ledger.cut(usable, room)
    }

    /// The shapes of which a client wants an instance on this agent.
    pub(crate) fn eligible(&self, client: u32, wants: &Wants, spot: Spot<'_>) -> impl Iterator<Item = usize> {
        (0..wants.items.len()).filter(move |item| {
            wants.items[*item].unmet() > 0 && self.is_eligible(client, wants, *item, spot)
        })
    }

    /// Whether one of those shapes fits into `resources`.
    pub(crate) fn fits(&self, client: u32, wants: &Wants, spot: Spot<'_>, resources: &Resources) -> bool {
        self.eligible(client, wants, spot).any(|at| wants.items[at].shape.fits(resources) > 0)
    }

    /// Whether a shape accepts the agent, and does not fit into an offer of it that the client has declined.
    pub(crate) fn is_eligible(&self, client: u32, wants: &Wants, item: usize, spot: Spot<'_>) -> bool {
        self.accepts(wants, item, spot.at)
            && match wants.tag {
                0 => spot.agent.layers.longest_for(client, &wants.items[item].shape, spot.now_ms).is_none(),
                tag => self
                    .client(client)
                    .queue
                    .filters
                    .get(&(tag, spot.at))
                    .is_none_or(|until_ms| *until_ms <= spot.now_ms),
            }
    }
}

/// Adds the volumes and labelled reservations in `usable`. A shape cannot always name them, and no other role can use
/// them.
pub(crate) fn with_claims(mut taken: Resources, usable: &Resources) -> Resources {
    if usable.has_reservations() {
        let left = usable.checked_sub(&taken).expect("it was drawn from this");
        let claims =
            left.filter(|attribution| attribution.role().is_some() && !attribution.is_interchangeable());
        taken.add(&claims).expect("parts of what is free");
    }
    taken
}
