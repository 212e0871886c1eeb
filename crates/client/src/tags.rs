//! The entries of the queue that open offers are for. The released [`Offer`](crate::Offer) has no field for them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proffer_types::OfferId;
use proffer_wire::messages::Event;

use crate::Handle;
use crate::core::Request;

/// Shared by the reader of the event stream, the driver and the handles.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tags(Arc<Mutex<BTreeMap<OfferId, u64>>>);

impl Tags {
    pub(crate) fn learn(&self, event: &Event) {
        match event {
            Event::Offers(offers) => {
                self.lock().extend(offers.iter().filter(|it| it.tag > 0).map(|it| (it.id, it.tag)))
            }
            Event::Rescind(offers) => self.remove(offers),
            Event::Subscribed(_) => self.lock().clear(),
            _ => {}
        }
    }

    pub(crate) fn forget_answered(&self, request: &Request) {
        match request {
            Request::Decline { offers, .. } => self.remove(offers),
            _ => request.accepted_offers().into_iter().for_each(|offers| self.remove(offers)),
        }
    }

    fn remove(&self, offers: &[OfferId]) {
        let mut known = self.lock();
        offers.iter().for_each(|id| _ = known.remove(id));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<OfferId, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// The tag of the [queue's](Self::set_queue) entry that an offer is for. `None` for an ordinary offer, and for one that has ended.
    pub fn offer_tag(&self, offer: OfferId) -> Option<u64> {
        self.tags.lock().get(&offer).copied()
    }
}
