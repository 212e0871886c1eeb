//! Invariants of named networks.

use std::collections::BTreeMap;

use proffer_types::network::{Peer, overlap};

use super::{Violation, ensure};
use crate::Registry;

impl Registry {
    pub(super) fn check_networks(&self) -> Result<(), Violation> {
        let overlays: Vec<_> =
            self.networks().filter_map(|network| Some((network.id, network.overlay()?))).collect();
        for (i, (id, overlay)) in overlays.iter().enumerate() {
            let detail = || format!("network {id}: {overlay:?}");
            let is_apart = overlays[..i].iter().all(|(_, other)| !overlap(other.subnet, overlay.subnet));
            ensure("the subnets of networks do not overlap", is_apart, detail)?;
            let has_agents = overlay.leases.values().all(|lease| self.agent(lease.agent).is_some());
            ensure("a block is leased to an agent that exists", has_agents, detail)?;
            let is_known = |from| !matches!(from, Peer::Network(source) if self.network(source).is_none());
            ensure(
                "a rule names a network that exists",
                overlay.allow.iter().all(|rule| is_known(rule.from)),
                detail,
            )?;
        }
        let mut users = BTreeMap::new();
        for task in self.launches().filter(|task| !task.is_terminal()) {
            let Some(assignment) = &task.assignment else { continue };
            let (id, address) = (assignment.network, assignment.address());
            let detail = || format!("{:?} has {address:?} in network {id}", task.launch_id);
            let network = self.network(id).filter(|network| network.admits(&task.role));
            ensure("a task is in a network that admits its role", network.is_some(), detail)?;
            let Some((address, overlay)) = address.zip(network.and_then(|network| network.overlay())) else {
                continue;
            };
            let lease = overlay.leases.get(&overlay.block_at(address).network());
            ensure(
                "an address is in a block of its agent",
                lease.is_some_and(|it| it.agent == task.agent),
                detail,
            )?;
            let user = task.group.map_or(task.launch_id, |group| group.first);
            ensure(
                "an address has one task or group",
                *users.entry(address).or_insert(user) == user,
                detail,
            )?;
        }
        Ok(())
    }
}
