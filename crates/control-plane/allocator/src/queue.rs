//! A client's queue: further demands, each with offers and filters of its own.
//!
//! Its offers are booked as used. So they neither count against the client's ordinary demand, nor filter its ordinary offers.

use std::collections::BTreeMap;

use proffer_types::demand::{Purpose, QueueEntry};
use proffer_types::offer::Allotment;
use proffer_types::{FrameworkId, Resources, Role};

use crate::filters::refusal_ends_ms;
use crate::fitted::Spot;
use crate::round::Decision;
use crate::wants::Wants;
use crate::{Allocator, Client, Grant, Refused};

#[derive(Clone, Debug, Default)]
pub(crate) struct Queue {
    /// Those of services come first.
    pub(crate) entries: Vec<Wants>,
    /// Whether its services precede the batch work of other clients.
    pub(crate) is_trusted: bool,
    /// When it last had an offer, or began to wait.
    pub(crate) served_ms: u64,
    /// By agent.
    pub(crate) offers: BTreeMap<u32, Vec<(Allotment, Resources)>>,
    /// Until when a tag is not offered an agent.
    pub(crate) filters: BTreeMap<(u64, u32), u64>,
}

impl Queue {
    /// The entries that want offers.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Wants> {
        self.entries.iter().filter(|it| it.unmet > 0 && it.purpose == Purpose::Batch)
    }

    /// What the client's ordinary offers are for.
    pub(crate) fn purpose(&self) -> Purpose {
        self.entries.first().map_or(Purpose::Batch, |it| it.purpose)
    }

    fn counts(&self) -> BTreeMap<u64, u64> {
        let mut counts = BTreeMap::new();
        self.entries.iter().for_each(|it| *counts.entry(it.tag).or_default() += it.unmet);
        counts
    }

    pub(crate) fn add_offer(&mut self, at: u32, allotment: Allotment, resources: Resources) {
        for (item, mut count) in allotment.instances.iter().copied() {
            for wants in self.entries.iter_mut().filter(|it| it.tag == allotment.tag) {
                let part = wants.items.get(item as usize).map_or(0, |it| it.unmet().min(count));
                if part > 0 {
                    wants.cover(at, &[(item, part)]);
                    count -= part;
                }
            }
        }
        self.offers.entry(at).or_default().push((allotment, resources));
    }
}

impl Client {
    /// The first unmet demand with this tag. That of the ordinary demand is 0.
    pub(crate) fn tagged(&self, tag: u64) -> Option<&Wants> {
        self.demands().find(|it| it.tag == tag)
    }

    /// Its unmet demands, in order.
    pub(crate) fn demands(&self) -> impl Iterator<Item = &Wants> {
        self.wants.as_deref().into_iter().chain(&self.queue.entries).filter(|it| it.unmet > 0)
    }
}

impl Allocator {
    pub(crate) fn state_queue(
        &mut self,
        framework: FrameworkId,
        role: &Role,
        entries: &[QueueEntry],
        is_trusted: bool,
    ) -> Result<(), Refused> {
        let client = self.subscribed(framework, std::slice::from_ref(role))?[0];
        QueueEntry::validate(entries).map_err(Refused::Demand)?;
        if entries.is_empty() && self.client(client).queue.entries.is_empty() {
            return Ok(());
        }
        let mut new = Vec::from_iter(entries.iter().map(|it| Wants {
            tag: it.tag,
            purpose: it.purpose,
            time_limit_ms: it.time_limit_ms,
            ..self.wants_for(&it.demand)
        }));
        new.sort_by_key(|it| it.purpose);
        let (now_ms, queue) = (self.now_ms, &mut self.client_mut(client).queue);
        let (before, old) = (queue.counts(), std::mem::replace(&mut queue.entries, new));
        queue.is_trusted = is_trusted;
        for (at, offers) in std::mem::take(&mut queue.offers) {
            offers.into_iter().for_each(|(allotment, resources)| queue.add_offer(at, allotment, resources));
        }
        let after = queue.counts();
        queue.filters.retain(|(tag, _), until_ms| now_ms < *until_ms && after.get(tag) <= before.get(tag));
        // A queue is restated after every launch, which must not cost a visit of all agents.
        let known = BTreeMap::from_iter(old.iter().filter(|it| it.unmet > 0).map(|it| (it.tag, it)));
        let is_new = |it: &Wants| known.get(&it.tag).is_none_or(|old| !old.is_like(it));
        if queue.entries.iter().any(is_new) {
            self.reconsider();
        }
        old.into_iter().for_each(|wants| self.release_shapes(&wants));
        // A service's next instance waits for its role's turn again.
        self.end_holds(|it| {
            it.client == client && it.purpose == Purpose::Service && after.get(&it.tag) < before.get(&it.tag)
        });
        self.refresh_active(client);
        Ok(())
    }

    /// The caller must refresh whether the client is active.
    pub(crate) fn forget_queue(&mut self, client: u32) {
        for wants in std::mem::take(&mut self.client_mut(client).queue.entries) {
            self.release_shapes(&wants);
        }
    }

    /// Ends an offer for an entry. Its resources are returned separately.
    pub(crate) fn end_allotment(&mut self, client: u32, at: u32, allotment: &Allotment, is_used: bool) {
        let (id, queue) = (self.agent(at).id, &mut self.client_mut(client).queue);
        let mut offers = queue.offers.remove(&at).unwrap_or_default();
        drop(offers.extract_if(.., |(it, _)| it == allotment).next());
        queue.offers.extend((!offers.is_empty()).then_some((at, offers)));
        for (item, mut count) in allotment.instances.iter().copied() {
            for wants in queue.entries.iter_mut().filter(|it| it.tag == allotment.tag) {
                count -= wants.uncover(at, item, count, is_used.then_some(id));
            }
        }
        if is_used {
            self.client_mut(client).floors.clear();
        } else {
            self.reconsider();
        }
        self.refresh_active(client);
    }

    pub(crate) fn filter_allotment(&mut self, client: u32, at: u32, grant: &Grant, filter_ms: u64) {
        let Some((client, allotment)) = self.clients[client as usize].as_mut().zip(grant.allotment.as_ref())
        else {
            return;
        };
        let floor_ms = client.floors.refuse(&self.policy, self.now_ms, &grant.resources);
        let until_ms = refusal_ends_ms(self.now_ms, filter_ms.max(floor_ms));
        client.queue.filters.insert((allotment.tag, at), until_ms);
        self.wheel.entry(until_ms).or_default().insert(at);
    }

    /// The first entry that can use something of an agent.
    pub(crate) fn take_queued(&self, client: u32, spot: Spot<'_>) -> Option<Decision> {
        self.client(client)
            .queue
            .waiting()
            .filter(|wants| self.fits(client, wants, spot, &spot.agent.free))
            .find_map(|wants| {
                if self.stuck.contains(&(client, wants.tag)) {
                    return None;
                }
                let placement = self.accesses(client, Some(wants), spot.agent).find_map(|access| {
                    Some(self.place_on(&access, wants, &[spot.at], None))
                        .filter(|it| it.placed > 0 && !self.is_needless(&access, Some(wants), spot.at))
                })?;
                Some(if wants.is_gang {
                    Decision::Gang(client, wants.tag)
                } else {
                    Decision::Queued(client, placement)
                })
            })
    }
}
