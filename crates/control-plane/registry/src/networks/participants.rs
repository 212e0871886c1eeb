//! Which agents take part in the overlay, and for which of them a change of its encryption waits.

use std::collections::BTreeMap;

use proffer_types::agent::Contact;
use proffer_types::features::{NAMED_NETWORKS, NETWORK_ENCRYPTION};
use proffer_types::network::encryption::{CLEARTEXT, Encryption, Phase};
use proffer_types::network::{Ipv4Net, Peer};
use proffer_types::settings::Name;
use proffer_types::{Agent, AgentId, AgentInfo};

use crate::Registry;

/// The most agents that take part without a block. Each costs every other agent a route.
const GUESTS_MAX: usize = 1_000;

impl Registry {
    /// The agents that take part, with their blocks. One without a block does so for its edge proxy, or if a rule lets the nodes
    /// into a network.
    pub fn overlay_participants(&self) -> BTreeMap<AgentId, Vec<Ipv4Net>> {
        let overlays = || self.networks().filter_map(|network| network.overlay());
        let mut agents: BTreeMap<AgentId, Vec<Ipv4Net>> = BTreeMap::new();
        for overlay in overlays() {
            for (first, lease) in &overlay.leases {
                agents.entry(lease.agent).or_default().push(overlay.block_at(*first));
            }
        }
        let admits_nodes = overlays().flat_map(|overlay| &overlay.allow).any(|rule| rule.from == Peer::Nodes);
        if admits_nodes || !agents.is_empty() {
            let guests = self.agents().filter(|agent| admits_nodes || agent.has_edge());
            for agent in guests.filter(|it| it.info.features.contains(NAMED_NETWORKS)).take(GUESTS_MAX) {
                agents.entry(agent.id).or_default();
            }
        }
        agents.retain(|id, _| {
            self.agent(*id).is_some_and(|it| !self.is_revoked(it) && !self.is_too_old(&it.info))
        });
        agents
    }

    pub fn encryption(&self) -> &Encryption {
        &self.meta.encryption
    }

    /// The value of the setting. An imported one does not count, because only an administrator may change it.
    pub fn wants_encryption(&self) -> bool {
        self.meta.settings.get(&Name::NetworkEncryption).is_some_and(|it| it.set.as_deref() == Some("true"))
    }

    /// The agents that have not completed the current step of the encryption.
    pub fn awaited_agents(&self) -> impl Iterator<Item = &Agent> + '_ {
        let (state, is_wanted) = (self.encryption(), self.wants_encryption());
        let participants = (state.phase != Phase::Settled).then(|| self.overlay_participants());
        let checks_support = state.on_trial().is_some() && state.from == CLEARTEXT;
        self.agents().filter(move |agent| {
            let Some(participants) = &participants else { return false };
            let (features, conditions) = (&agent.info.features, &agent.info.conditions);
            let is_behind = conditions.encryption.step != state.step;
            let could_run_tasks = !agent.is_silent() && conditions.underlay.failure.is_none();
            match (is_wanted, participants.contains_key(&agent.id)) {
                // Its tasks may still serve, and would be cut off.
                (true, true) => is_behind || (agent.is_silent() && state.on_trial().is_some()),
                // Until then, the others reach it through the old mesh.
                (false, true) if state.phase == Phase::Switching && state.to == CLEARTEXT => {
                    is_behind && features.contains(NETWORK_ENCRYPTION)
                }
                // Switching off is the way out of a failure, so it must not wait for one.
                (false, true) => {
                    is_behind
                        && could_run_tasks
                        && agent.contact == Contact::Normal
                        && features.contains(NETWORK_ENCRYPTION)
                }
                (_, false) => {
                    checks_support
                        && is_behind
                        && could_run_tasks
                        && features.contains(NAMED_NETWORKS)
                        && !self.is_revoked(agent)
                }
            }
        })
    }

    /// Whether an agent would send cleartext where the others encrypt.
    pub fn is_too_old(&self, AgentInfo { features, .. }: &AgentInfo) -> bool {
        self.encryption().sending() != CLEARTEXT
            && features.contains(NAMED_NETWORKS)
            && !features.contains(NETWORK_ENCRYPTION)
    }

    /// The record of a revoked key may have been dropped.
    fn is_revoked(&self, agent: &Agent) -> bool {
        let key = self.access.key_of_agent(agent.id);
        key.is_some_and(|key| self.access.node(key).is_none_or(|node| node.revoked))
    }
}
