//! Commits named networks and their leases.

use std::collections::BTreeMap;

use proffer_types::AgentId;
use proffer_types::command::Rejection;
use proffer_types::network::{
    ADDRESS_VARIABLE, CNI_VARIABLE, Driver, ID_VARIABLE, Lease, NetworkOrder, Overlay, Peer,
};

use super::Step;
use crate::networks::Assignment;

impl Step<'_> {
    pub(super) fn change_network(&mut self, order: &NetworkOrder) -> Result<(), Rejection> {
        let record = self.state.check_network_order(order).map_err(|_| Rejection::NetworkConflict)?;
        if let Some(mut record) = record {
            if record.id == 0 {
                record.id = self.mint();
            }
            self.state.networks.insert(record.id, record);
        }
        if let NetworkOrder::Remove(id) = order {
            self.state.networks.remove(id);
            self.change_overlays(|overlay| overlay.allow.retain(|rule| rule.from != Peer::Network(*id)));
        }
        Ok(())
    }

    /// Leases the block of a new task's address to its agent, and writes the assignment into the task's variables.
    pub(super) fn join_network(
        &mut self,
        agent: AgentId,
        (id, address): Assignment,
        env: &mut BTreeMap<String, String>,
    ) {
        env.insert(ID_VARIABLE.to_owned(), id.to_string());
        // A framework's own value must not be taken for an assignment.
        env.remove(ADDRESS_VARIABLE);
        match (self.state.networks.get_mut(&id).map(|network| &mut network.driver), address) {
            (Some(Driver::Overlay(overlay)), Some(last)) => {
                overlay.leases.insert(overlay.block_at(last).network(), Lease { agent, last });
                env.insert(ADDRESS_VARIABLE.to_owned(), last.to_string());
            }
            (Some(Driver::Cni(config)), _) => drop(env.insert(CNI_VARIABLE.to_owned(), config.clone())),
            _ => {}
        }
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
