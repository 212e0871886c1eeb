//! Named networks, which are so small that addresses are reused and blocks move between agents.
//!
//! No address has two users, no block is in use on two hosts, and neither leaks. The first two are checked on the
//! containers that run, because the registry already checks its own records.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use proffer_client::Offer;
use proffer_registry::{Difference, Registry};
use proffer_types::call::Call;
use proffer_types::command::{Command, Entry, Operation, Refusal};
use proffer_types::network::{Definition, Ipv4Net, Membership, NetworkOrder, Overlay, Peer, Settings};
use proffer_types::record::{LaunchOrder, TaskSpec};
use proffer_types::{AgentId, LaunchId, Role, features};

use super::world::World;

/// Each network's name, and the role that it admits.
const NETWORKS: [(&str, &str); 2] = [("shared", "*"), ("team", "role0")];
/// There are few, so that they collide, and are used again after a removal.
const SUBNETS: [&str; 3] = ["10.64.0.0/28", "10.64.0.16/28", "10.64.0.32/28"];

/// A container's place in a network.
pub(crate) struct Attachment {
    /// The host's identity at the launch.
    agent: AgentId,
    address: Ipv4Addr,
    block: Ipv4Net,
    /// The launch, or the first of a group that shares its address.
    owner: LaunchId,
}

/// The attachments of a host's containers.
pub(crate) type Attachments = BTreeMap<LaunchId, Attachment>;

impl World {
    /// An operator creates or removes a network, or changes its rules. The order may be refused.
    pub(crate) fn change_networks(&mut self) {
        let (name, role) = self.rng.one_of(&NETWORKS);
        let exists = self.checker.newest.networks().any(|network| network.name == name);
        let (network, from) = (name.to_owned(), Peer::Network(self.rng.one_of(&NETWORKS).0.to_owned()));
        let order = match self.rng.below(8) {
            0 if exists => NetworkOrder::Remove(network),
            1..4 if exists => NetworkOrder::Allow { network, from, ports: Vec::new() },
            4 if exists => NetworkOrder::Deny { network, from, ports: Vec::new() },
            _ => {
                let definition = Definition {
                    name: network,
                    roles: vec![Role::new(role).expect("a role")],
                    subnet: self.rng.one_of(&SUBNETS).parse().ok(),
                    block: Some(self.rng.one_of(&[28, 29, 30, 30])),
                    ..Definition::default()
                };
                NetworkOrder::Create { definition, settings: Settings::default(), by_team: false }
            }
        };
        self.call_masters(|call| Call::ChangeNetwork { call, order: order.clone() });
    }

    /// Sometimes puts a spec into a network, and rarely into one that does not admit the offer's role.
    pub(crate) fn add_network(&mut self, spec: &mut TaskSpec, offer: &Offer, is_group: bool) {
        let (name, _) = self.rng.one_of(&NETWORKS);
        let Some(network) = self.checker.newest.networks().find(|network| network.name == name) else {
            return;
        };
        if self.rng.percent(if network.admits(&offer.role) { 60 } else { 3 }) {
            spec.join_network(&Membership::new(name));
            spec.container.group_network = is_group && self.rng.percent(50);
            spec.needs.extend(spec.container.group_network.then(|| features::GROUP_NETWORK.into()));
            spec.needs.sort();
        }
    }

    /// A launch is handed to the containerizer, which gives it the address in its order.
    pub(crate) fn attach(&mut self, n: usize, order: &LaunchOrder) {
        let (node, registry, launch) = (&mut self.agents[n], &self.checker.newest, order.launch);
        let agent = node.agent_id().filter(|agent| registry.agent(*agent).is_some());
        let (Some(agent), Some(_)) = (agent, order.spec.membership.as_ref()) else { return };
        let Some((id, Some(address))) = order.assignment.as_ref().map(|it| (it.network, it.address())) else {
            panic!("{launch:?} has no address")
        };
        let overlay = registry.network(id).and_then(|network| network.overlay());
        let block =
            overlay.unwrap_or_else(|| panic!("the network of {launch:?} was removed")).block_at(address);
        let owner =
            order.group.filter(|_| order.spec.container.group_network).map_or(launch, |group| group.first);
        node.attachments.insert(launch, Attachment { agent, address, block, owner });
    }

    /// A launch has started.
    pub(crate) fn check_address_users(&mut self, n: usize, launch: LaunchId) {
        // The containers of a removed agent run until it learns of that, but nothing is routed to them.
        let is_routed = |it: &&Attachment| self.checker.newest.agent(it.agent).is_some();
        let Some(own) = self.agents[n].attachments.get(&launch).filter(is_routed) else { return };
        for (host, node) in self.agents.iter().enumerate() {
            let running = node.host.machine.running().filter_map(|other| node.attachments.get(&other));
            for Attachment { address, owner, .. } in running.filter(is_routed) {
                assert!(
                    *address != own.address || *owner == own.owner,
                    "address {address} has two users: {launch:?} and {owner:?}"
                );
                assert!(
                    host == n || !own.block.contains(address),
                    "block {} is in use on hosts {n} and {host}",
                    own.block
                );
            }
        }
        self.checker.counts.network_users += 1;
    }

    /// Nothing leaks: a task is refused an address only if none is available to its agent.
    pub(crate) fn check_networks(&mut self, entry: &Entry, change: &Difference<'_>) {
        let (after, counts) = (change.after, &mut self.checker.counts);
        for network in change.old.networks() {
            let (Some(old), Some(new)) =
                (network.overlay(), after.network(network.id).and_then(|it| it.overlay()))
            else {
                counts.networks_removed += 1;
                continue;
            };
            let moved = old
                .leases
                .iter()
                .filter(|(first, was)| new.leases.get(first).is_some_and(|now| now.agent != was.agent));
            counts.blocks_moved += moved.count() as u64;
        }
        // Groups and atomic calls are left out, because a refusal frees the addresses of their other tasks.
        let Command::Accept { call, atomic: false, parts } = &entry.command else { return };
        let [part] = &parts[..] else { return };
        let [Operation::Launch(launch)] = &part.operations[..] else { return };
        let answer = after.answer(call.session, call.seq).filter(|answer| answer.index == after.applied());
        if answer.is_some_and(|answer| answer.outcomes.contains(&Some(Refusal::NetworkFull))) {
            let overlay = launch
                .spec
                .membership
                .as_ref()
                .and_then(|it| after.network_for(&part.role, &it.network)?.overlay());
            let free = available_block(after, overlay.expect("only an overlay can be full"), part.agent);
            assert!(free.is_none(), "{:?} is refused an address, but {free:?} has a free one", part.agent);
            counts.networks_full += 1;
        }
    }
}

/// A block with an address that `agent` could get.
fn available_block(registry: &Registry, overlay: &Overlay, agent: AgentId) -> Option<Ipv4Net> {
    let live = registry.launches().filter(|task| !task.is_terminal());
    let used: Vec<Ipv4Addr> = live.filter_map(|task| task.network()?.1).collect();
    overlay.blocks().find(|block| {
        let mut addresses = overlay.subnet.hosts().filter(|address| block.contains(address));
        match overlay.leases.get(&block.network()).and_then(|lease| registry.agent(lease.agent)) {
            Some(other) if other.id != agent => {
                other.is_reachable() && addresses.all(|it| !used.contains(&it))
            }
            _ => addresses.any(|it| !used.contains(&it)),
        }
    })
}
