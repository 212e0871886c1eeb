//! Detects silent agents long before they are unreachable. Suspicion closes the session, so only an attachment ends it.

use std::collections::BTreeSet;

use proffer_allocator::Event;
use proffer_registry::Registry;
use proffer_types::agent::Contact;
use proffer_types::call::ConnectionId;
use proffer_types::command::Command;
use proffer_types::event::AgentOrder;
use proffer_types::framework::SERVICES_NAME;
use proffer_types::{Agent, AgentId, Caller, level};

use crate::timers::Timer;
use crate::{Broker, Effect, Then, Waiting};

/// The silence after which an agent is suspect. After twice as long it is missing, or at once if most nodes cannot reach it.
const SUSPECT_MS: u64 = 10_000;
/// In a large cluster that time grows, which bounds the probes at 600 per second.
const SUSPECT_MS_PER_AGENT: u64 = 5;
/// Time for services to ask for replacements, before the role's other waiting work can take the room under its limit.
const DISCOUNT_DELAY_MS: u64 = 2_000;
/// A path counts as broken after this multiple of `suspect_ms`. By then its node has pinged every peer again.
const BROKEN_PATH_PERIODS: u64 = 4;
/// Per agent. A partition of the tunnels would otherwise take quadratic memory.
const BROKEN_PATHS_MAX: usize = 8;

impl Broker {
    fn suspect_ms(&self) -> u64 {
        // An operator who has raised the timeout expects long silences.
        let configured = self.settings.agent_silence_ms() / 8;
        SUSPECT_MS.max(configured).max(self.agents.len() as u64 * SUSPECT_MS_PER_AGENT)
    }

    pub(crate) fn arm_probe(&mut self) {
        self.at(self.now + self.suspect_ms() / 10, Timer::Probe);
    }

    /// Pings the quiet agents, and proposes the next stage for those that stay silent.
    pub(crate) fn probe(&mut self, registry: &Registry) {
        self.arm_probe();
        if registry.level() < level::V0_5 {
            return;
        }
        let (limit, mut expected, mut silent) = (self.suspect_ms(), 0, Vec::new());
        for agent in registry.agents().filter(|it| it.is_reachable() && it.contact != Contact::Restarting) {
            let Some(session) = self.agents.get_mut(&agent.id) else { continue };
            let quiet_ms = self.now.saturating_sub(session.heard_at);
            if let Some(connection) = session.open_connection().filter(|_| quiet_ms >= limit / 3) {
                session.pings += 1;
                self.effects
                    .push(Effect::ToAgent { connection, order: AgentOrder::Ping { n: session.pings } });
            }
            expected += 1;
            if quiet_ms > limit / 2 {
                silent.push((agent, quiet_ms, session.lost_by.len()));
            } else {
                session.lost_by.clear();
            }
        }
        // The fault is then more likely at the leader. Afterwards every agent gets the full time to reconnect.
        if silent.len() * 2 > expected {
            self.mass_silence_at = self.now;
        }
        for (agent, quiet_ms, witnesses) in silent {
            let contact = match quiet_ms.min(self.now - self.mass_silence_at) / limit {
                0 => Contact::Normal,
                // The second period is for an agent that is slow or has lost only the leader. Its kernel would answer the nodes.
                1 if witnesses * 2 <= expected => Contact::Suspect,
                _ => Contact::Missing,
            };
            // Subscribers get an event only for the first stage.
            for stage in [Contact::Suspect, Contact::Missing] {
                if agent.contact < stage && stage <= contact {
                    self.propose_contact(agent, stage);
                }
            }
        }
    }

    fn propose_contact(&mut self, agent: &Agent, contact: Contact) {
        let command = Command::NoteContact { agent: agent.id, attachment: agent.attachment, contact };
        self.propose(Caller::master(), command, Waiting { replies: Vec::new(), then: Then::Answer });
    }

    pub(crate) fn agent_stopping(&mut self, registry: &Registry, connection: ConnectionId) {
        match self.agent_of(connection).and_then(|(agent, _)| registry.agent(agent)) {
            Some(agent) if registry.level() >= level::V0_5 => {
                self.propose_contact(agent, Contact::Restarting)
            }
            _ => self.send_away(registry, connection),
        }
    }

    /// Notes the witnesses of a silent node. An announced restart excuses the silence of an agent, but not that of its kernel.
    pub(crate) fn agent_lost_peers(
        &mut self,
        registry: &Registry,
        connection: ConnectionId,
        peers: &[AgentId],
    ) {
        let Some((witness, _)) = self.agent_of(connection) else { return };
        let mut responsive = Vec::new();
        let heard_after = self.now.saturating_sub(self.suspect_ms());
        for peer in BTreeSet::from_iter(peers).into_iter().filter_map(|id| registry.agent(*id)) {
            if peer.is_reachable() && peer.contact == Contact::Restarting {
                self.propose_contact(peer, Contact::Suspect);
            }
            if let Some(session) = self.agents.get_mut(&peer.id) {
                session.lost_by.insert(witness);
                responsive.extend((session.is_open() && session.heard_at >= heard_after).then_some(peer.id));
            }
        }
        if let Some(session) = self.agents.get_mut(&witness) {
            let since = |peer| (peer, session.broken_paths.get(&peer).copied().unwrap_or(self.now));
            session.broken_paths = responsive.into_iter().take(BROKEN_PATHS_MAX).map(since).collect();
        }
    }

    /// For each agent, the peers that its node has not reached for some time, although both agents were in contact.
    pub fn broken_paths(&self) -> impl Iterator<Item = (AgentId, Vec<AgentId>)> {
        let min_ms = self.suspect_ms() * BROKEN_PATH_PERIODS;
        self.agents.iter().filter_map(move |(agent, session)| {
            let broken = session.broken_paths.iter().filter(|(_, since)| **since + min_ms <= self.now);
            let peers = Vec::from_iter(broken.map(|(peer, _)| *peer));
            (!peers.is_empty()).then_some((*agent, peers))
        })
    }

    pub(crate) fn contact_changed(&mut self, registry: &Registry, agent: AgentId, contact: Contact) {
        if let Some(connection) = self.agent_connection(agent) {
            self.send_away(registry, connection);
        }
        if contact == Contact::Missing {
            self.at(self.now + DISCOUNT_DELAY_MS, Timer::Discount(agent));
        }
        // This event makes `proffer-services` list the agents at once.
        if let Some(services) = registry.name_owner(SERVICES_NAME).and_then(|id| self.subscribers.get(&id)) {
            self.tell_unavailability(registry, agent, services.connection);
        }
    }

    /// Stops counting the tasks of a missing agent towards limits.
    pub(crate) fn discount(&mut self, registry: &Registry, agent: AgentId) {
        if registry.agent(agent).is_some_and(|record| record.contact == Contact::Missing) {
            self.tell(Event::AgentLost { agent });
        }
    }
}
