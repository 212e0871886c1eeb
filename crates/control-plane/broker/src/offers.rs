//! Makes offers from the allocator's grants, and rescinds them.

use std::collections::BTreeMap;

use proffer_allocator::Event;
use proffer_registry::Registry;
use proffer_types::event::FrameworkEvent;
use proffer_types::{AgentId, ClusterTime, FrameworkId, Offer, OfferId, Role};

use crate::{Broker, Effect, OFFER_BUDGET, grant};

/// An outstanding offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveOffer {
    pub offer: Offer,
    /// When it was made, in cluster time (milliseconds).
    pub made_at: u64,
    /// Whether others wanted offers when it was made, and its holder got no more than its part.
    pub(crate) is_part: bool,
    /// When to look at it again.
    pub(crate) due_at: u64,
    /// Its agent's reservations or volumes changed while its Accept was not applied yet, and it no longer fits.
    pub(crate) is_outdated: bool,
}

/// How an offer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OfferEnd {
    /// It was named in an Accept, whether or not that had an effect.
    Accepted,
    Declined,
    /// Its framework had its time and did not answer.
    Expired,
    /// It was taken back for another reason.
    Rescinded,
}

/// An offer that has ended, for statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedOffer {
    pub role: Role,
    pub end: OfferEnd,
    /// The time since it was made (milliseconds).
    pub lived_ms: u64,
}

impl Broker {
    /// Takes the offers that have ended since the last time.
    pub fn take_ended_offers(&mut self) -> Vec<EndedOffer> {
        std::mem::take(&mut self.ended_offers)
    }

    pub(crate) fn note_end(&mut self, live: &LiveOffer, end: OfferEnd) {
        let lived_ms = self.now.saturating_sub(live.made_at);
        self.ended_offers.push(EndedOffer { role: live.offer.role.clone(), end, lived_ms });
    }

    /// Offers everything that can be offered now.
    pub(crate) fn make_offers(&mut self, registry: &Registry) {
        self.rounds += 1;
        let seed = self.epoch.term.rotate_left(32) ^ self.rounds;
        let occupants = |agent| crate::holds::occupants(registry, agent, self.now);
        let mut grants = self.allocator.next_with_holds(self.now, seed, OFFER_BUDGET, &occupants);
        grants.extend(self.revocable.next(self.now, seed));
        if grants.is_empty() {
            return;
        }
        let is_part = self.allocator.is_contested();
        let mut events: BTreeMap<FrameworkId, Vec<Offer>> = BTreeMap::new();
        for granted in grants {
            // The allocator may not yet know that a framework has disconnected or that an agent was removed.
            let agent = registry.agent(granted.agent);
            let Some(agent) = agent.filter(|_| self.subscribers.contains_key(&granted.framework)) else {
                self.tell(Event::Rescinded(granted));
                continue;
            };
            self.offers_made += 1;
            let id = OfferId { epoch: self.epoch, n: self.offers_made };
            let offer = Offer {
                id,
                framework: granted.framework,
                role: granted.role,
                agent: granted.agent,
                resources: granted.resources,
                allotment: granted.allotment,
                unavailability: agent.unavailability(ClusterTime(self.now)),
            };
            events.entry(offer.framework).or_default().push(offer.clone());
            self.offers_of_agents.insert((offer.agent, id));
            self.offers.insert(
                id,
                LiveOffer { offer, made_at: self.now, is_part, due_at: self.now, is_outdated: false },
            );
            self.watch_offer(id);
        }
        for (framework, offers) in events {
            let connection = self.subscribers[&framework].connection;
            self.effects.push(Effect::ToFramework { connection, event: FrameworkEvent::Offers(offers) });
        }
    }

    /// Removes an open offer.
    pub(crate) fn remove_offer(&mut self, id: OfferId) -> Option<LiveOffer> {
        let live = self.offers.remove(&id)?;
        self.offers_of_agents.remove(&(live.offer.agent, id));
        self.unwatch_offer(&live);
        Some(live)
    }

    /// Rescinds all offers for which `which` is true, and informs their frameworks.
    pub(crate) fn rescind(&mut self, mut which: impl FnMut(&Offer) -> bool) {
        let ids = self.offers.values().filter(|o| which(&o.offer)).map(|o| o.offer.id).collect();
        self.rescind_all(ids);
    }

    pub(crate) fn rescind_all(&mut self, ids: Vec<OfferId>) {
        let mut events: BTreeMap<FrameworkId, Vec<OfferId>> = BTreeMap::new();
        for id in ids {
            if let Some(live) = self.remove_offer(id) {
                self.tell(Event::Rescinded(granted(&live.offer)));
                self.note_end(&live, OfferEnd::Rescinded);
                events.entry(live.offer.framework).or_default().push(id);
            }
        }
        for (framework, ids) in events {
            self.rescind_event(framework, ids);
        }
    }

    pub(crate) fn offers_of_agent(&self, agent: AgentId) -> Vec<OfferId> {
        let offers = self.offers_of_agents.range((agent, OfferId::default())..);
        offers.take_while(|(of, _)| *of == agent).map(|(_, id)| *id).collect()
    }

    pub(crate) fn rescind_of_agent(&mut self, agent: AgentId) {
        self.rescind_all(self.offers_of_agent(agent));
    }

    pub(crate) fn rescind_of_framework(&mut self, framework: FrameworkId) {
        self.rescind(|offer| offer.framework == framework);
    }

    pub(crate) fn rescind_event(&mut self, framework: FrameworkId, ids: Vec<OfferId>) {
        if let Some(subscriber) = self.subscribers.get(&framework) {
            let connection = subscriber.connection;
            self.effects.push(Effect::ToFramework { connection, event: FrameworkEvent::Rescind(ids) });
        }
    }

    /// Opens an Accept's offers again, because the same call will be repeated. Those that would be rescinded by now are.
    pub(crate) fn reopen(&mut self, registry: &Registry, offers: impl IntoIterator<Item = LiveOffer>) {
        for live in offers {
            let (id, agent, framework) = (live.offer.id, live.offer.agent, live.offer.framework);
            let stands = !live.is_outdated
                && self.agent_connection(agent).is_some()
                && registry.agent(agent).is_some_and(|record| record.takes_tasks())
                && self.subscribers.contains_key(&framework);
            if stands {
                self.offers_of_agents.insert((agent, id));
                self.offers.insert(id, live);
                self.watch_offer(id);
            } else {
                self.give_back([live]);
                self.rescind_event(framework, vec![id]);
            }
        }
    }

    /// Returns the resources of an Accept's offers to the allocator, without a filter.
    pub(crate) fn give_back(&mut self, offers: impl IntoIterator<Item = LiveOffer>) {
        for live in offers {
            self.tell(Event::Rescinded(granted(&live.offer)));
        }
    }
}

pub(crate) fn granted(offer: &Offer) -> proffer_allocator::Grant {
    proffer_allocator::Grant {
        allotment: offer.allotment.clone(),
        ..grant(offer.framework, &offer.role, offer.agent, &offer.resources)
    }
}
