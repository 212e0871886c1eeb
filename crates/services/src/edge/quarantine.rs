//! Keeps a host port from other teams while a router that is cut off may still send requests to it.

use std::collections::BTreeMap;

use proffer_client::Offer;
use proffer_cluster::port_ranges;
use proffer_types::{AgentId, Quantities, Resources, Role};

use crate::router::Generation;

/// An agent, a port on it, and the role of the instance that listens there.
pub(super) type Target = (AgentId, u16, Role);

/// The numbers of the first and the last table that had each target.
#[derive(Debug, Default)]
pub(super) struct Quarantine(BTreeMap<Target, (u64, u64)>);

impl Quarantine {
    /// Takes the targets of the newest table, and the tables that the routers have confirmed.
    pub(super) fn update(
        &mut self,
        targets: Vec<Target>,
        (session, newest): Generation,
        confirmed: &[Generation],
    ) {
        for target in targets {
            self.0.entry(target).or_insert((newest, newest)).1 = newest;
        }
        // A former daemon's table is taken to be like the first. A router may also have the one that it failed to confirm.
        let known = || confirmed.iter().map(|(its, number)| if *its == session { *number } else { 0 });
        self.0
            .retain(|_, (first, last)| *last == newest || known().any(|it| *first <= it + 1 && it <= *last));
    }

    pub(super) fn withhold(&self, offer: &mut Offer) {
        let own = self.0.range((offer.agent, 0, Role::star())..).take_while(|(it, _)| it.0 == offer.agent);
        let ports = port_ranges(own.filter(|(it, _)| it.2.team() != offer.role.team()).map(|(it, _)| it.1));
        if ports.is_empty() {
            return;
        }
        for entry in offer.resources.clone().entries().iter().filter(|it| it.attribution.is_interchangeable())
        {
            let hidden = Quantities::default().with_ports(entry.quantities.ports().intersection(&ports));
            offer
                .resources
                .sub(&Resources::of(entry.attribution.clone(), hidden))
                .expect("it has these ports");
        }
    }
}
