//! Commits named networks and their leases.

use proffer_types::AgentId;
use proffer_types::command::Rejection;
use proffer_types::network::{Driver, Lease, NetworkOrder, Overlay, Peer};
use proffer_types::record::{Assignment, Link};

use super::Step;
use crate::networks::Place;

impl Step<'_> {
    pub(super) fn change_network(&mut self, order: &NetworkOrder) -> Result<(), Rejection> {
        let record = self.state.check_network_order(order).map_err(|_| Rejection::NetworkConflict)?;
        if let Some(mut record) = record {
            if record.id == 0 {
                record.id = self.mint();
            }
            self.state.networks.insert(record.id, record);
        }
        if *order == NetworkOrder::RotateKeys {
            // Keys that are still being introduced are replaced too: the caller may distrust them.
            self.state.meta.encryption.expires = self.state.meta.time;
        }
        if let NetworkOrder::Remove(id) = order {
            self.state.networks.remove(id);
            self.change_overlays(|overlay| overlay.allow.retain(|rule| rule.from != Peer::Network(*id)));
        }
        Ok(())
    }

    /// Takes the steps of the overlay's encryption that are due.
    pub(super) fn advance_encryption(&mut self) {
        let state = &mut *self.state;
        while let Some(next) = state
            .encryption()
            .next(state.wants_encryption(), state.meta.time, || state.awaited_agents().next().is_none())
        {
            state.meta.encryption = next;
        }
    }

    /// Leases the block of a new task's address to its agent.
    pub(super) fn join_network(
        &mut self,
        agent: AgentId,
        (network, address): Place,
    ) -> Option<Box<Assignment>> {
        let link = match &mut self.state.networks.get_mut(&network)?.driver {
            Driver::Overlay(overlay) => {
                let last = address?;
                overlay.leases.insert(overlay.block_at(last).network(), Lease { agent, last });
                Link::Overlay(last)
            }
            Driver::Cni(config) => Link::Cni(config.clone()),
        };
        Some(Box::new(Assignment { network, link }))
    }

    pub(super) fn return_blocks(&mut self, agent: AgentId) {
        self.change_overlays(|overlay| overlay.leases.retain(|_, lease| lease.agent != agent));
    }

    fn change_overlays(&mut self, change: impl Fn(&mut Overlay)) {
        for id in self.state.networks().map(|network| network.id).collect::<Vec<_>>() {
            if let Some(Driver::Overlay(overlay)) =
                self.state.networks.get_mut(&id).map(|network| &mut network.driver)
            {
                change(overlay);
            }
        }
    }
}
