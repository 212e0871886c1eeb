//! The advertised addresses of agents, as offers have told them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proffer_types::AgentId;
use proffer_wire::messages::Event;

use crate::Handle;

/// Shared by the reader of the event stream and the handles.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses(Arc<Mutex<BTreeMap<AgentId, IpAddr>>>);

impl Addresses {
    pub(crate) fn learn(&self, event: &Event) {
        let Event::Offers(offers) = event else { return };
        let mut known = self.lock();
        for offer in offers {
            match offer.address {
                Some(address) => known.insert(offer.agent, address),
                None => known.remove(&offer.agent),
            };
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<AgentId, IpAddr>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// The IP address at which the tasks of an agent are reached, as of its newest offer to this process. `None` if
    /// there was no offer, or the agent or the cluster is older than version 0.3: use the offer's host name then.
    pub fn agent_address(&self, agent: AgentId) -> Option<IpAddr> {
        self.addresses.lock().get(&agent).copied()
    }
}
