//! What keeps the overlay's encryption from working, or a change of it from completing.

use proffer_records::EDGE_ENCRYPTED_KEY;
use proffer_types::agent::Contact;
use proffer_types::features::NETWORK_ENCRYPTION;
use proffer_types::framework::SERVICES_NAME;
use proffer_types::network::encryption::{self, CLEARTEXT, Encryption, State};
use proffer_types::network::{NamedNetwork, TUNNEL_PORT};
use proffer_types::{Action, Agent, Object};

use crate::Seen;

/// The obstacles that a warning spells out.
const OBSTACLES_MAX: usize = 3;
const EDGE_WAITS: &str = "The edge proxy still reaches published ports in cleartext. It needs new routes from proffer-services: check \
                          that this daemon and the proxies' agents run";

/// A fault of an agent, or of its path to another one.
pub struct Obstacle<'a> {
    pub agent: &'a Agent,
    pub peer: Option<&'a Agent>,
    pub cause: String,
    pub remedy: String,
}

impl Seen {
    pub fn encryption(&self) -> &Encryption {
        self.registry.encryption()
    }

    /// The agents whose edge proxies connect into a network.
    pub fn edge_agents(&self, network: u64) -> impl Iterator<Item = &Agent> + '_ {
        // With encryption, the proxies use no host ports.
        let is_exposed = self.registry.network_members(network).any(|it| {
            !it.spec.traffic.edge_ports.is_empty()
                || (self.registry.wants_encryption() && !it.spec.container.ports.is_empty())
        });
        let participants = if is_exposed { self.registry.overlay_participants() } else { Default::default() };
        participants.into_keys().filter_map(|id| self.agent(id)).filter(|it| it.has_edge())
    }

    /// Why the change that is under way cannot complete by itself. Faults of single agents come first, because they also
    /// make paths fail.
    pub fn encryption_obstacles(&self) -> Vec<Obstacle<'_>> {
        let mut all = Vec::new();
        let is_wanted = self.registry.wants_encryption();
        // When switching off, a fault that the agent has reported ends with the mesh.
        let is_obstacle = |it: &&Agent| is_wanted || it.is_silent() || it.contact == Contact::Restarting;
        for agent in self.registry.awaited_agents().filter(is_obstacle) {
            match self.agent_obstacle(agent) {
                Some(obstacle) => all.push(obstacle),
                None => {
                    all.extend(self.encryption().on_trial().into_iter().flat_map(|it| self.paths(agent, it)))
                }
            }
        }
        all.sort_by_key(|it| it.peer.is_some());
        all
    }

    /// The same as a warning about the setting.
    pub(crate) fn encryption_warning(&self) -> Option<String> {
        self.sight().check(Action::ViewAgents, Object::Any).ok()?;
        let all = self.encryption_obstacles();
        let mut text = match self.encryption().state() {
            _ if all.is_empty() => return self.edge_uses_host_ports().then(|| EDGE_WAITS.into()),
            State::Rotating => "The replacement of keys waits, and traffic stays encrypted",
            State::SwitchingOn => "Encryption waits, and traffic continues in cleartext",
            _ => "Encryption is off, except to agents that have not confirmed that",
        }
        .to_owned();
        let shown = &all[..all.len().min(OBSTACLES_MAX)];
        for alike in shown.chunk_by(|one, other| one.remedy == other.remedy) {
            let causes = Vec::from_iter(alike.iter().map(|it| it.cause.as_str()));
            text += &format!(". {}: {}", causes.join("; "), alike[0].remedy);
        }
        if all.len() > shown.len() {
            text += &format!(". `proffer network check` lists {} more", all.len() - shown.len());
        }
        Some(text)
    }

    /// Whether the edge proxies may still bypass the encryption. They get their routes from `proffer-services`.
    fn edge_uses_host_ports(&self) -> bool {
        let Some(services) = self.registry.name_owner(SERVICES_NAME) else { return false };
        let tasks = || self.registry.launches_of_framework(services).filter(|it| !it.is_terminal());
        matches!(self.encryption().state(), State::On | State::Rotating)
            && self.registry.store(services).get(EDGE_ENCRYPTED_KEY).is_none()
            && tasks().any(|it| it.task_id.as_str().starts_with("proffer-edge."))
            && tasks().any(|it| it.network().is_some() && !it.spec.container.ports.is_empty())
    }

    /// What stops an agent's encrypted traffic now.
    pub(crate) fn encryption_outages<'a>(&'a self, agent: &'a Agent) -> Vec<Obstacle<'a>> {
        let sending = self.encryption().sending();
        if sending == CLEARTEXT || agent.is_silent() {
            return Vec::new();
        }
        let conditions = &agent.info.conditions;
        // The report alone may concern the next generation.
        if self.registry.is_too_old(&agent.info)
            || (conditions.encryption.failure.is_some() && conditions.underlay.failure.is_some())
        {
            return self.agent_obstacle(agent).into_iter().collect();
        }
        self.paths(agent, sending)
    }

    fn agent_obstacle<'a>(&self, agent: &'a Agent) -> Option<Obstacle<'a>> {
        let (host, id) = (&agent.info.hostname, agent.id.text(self.cluster().unwrap_or_default().tag()));
        let (cause, remedy) = if agent.is_silent() {
            let remedy = format!("bring it back, or run `proffer agent gone {id}`");
            (format!("{host} is unreachable, and its tasks would be cut off"), remedy)
        } else if agent.contact == Contact::Restarting && !self.registry.wants_encryption() {
            (format!("The agent on {host} is stopped"), "start it".into())
        } else if !agent.info.features.contains(NETWORK_ENCRYPTION) {
            (format!("The agent on {host} has version {}", agent.info.version), "upgrade it to 0.6".into())
        } else {
            (format!("{host} cannot encrypt"), agent.info.conditions.encryption.failure.clone()?)
        };
        Some(Obstacle { agent, peer: None, cause, remedy })
    }

    /// The paths from an agent that have failed its probes through a generation.
    fn paths<'a>(&'a self, agent: &'a Agent, generation: u64) -> Vec<Obstacle<'a>> {
        let report = &agent.info.conditions.encryption;
        let base = self.registry.networks().find_map(NamedNetwork::overlay).map_or(TUNNEL_PORT, |it| it.port);
        let (port, [first, second]) = (encryption::port(base, generation), encryption::ports(base));
        let blocked = report.blocked.iter().map(|id| (id, true));
        let failed = blocked.chain(report.only_small.iter().map(|id| (id, false)));
        let describe = |(id, is_blocked): (&_, bool)| {
            let peer = self.agent(*id).filter(|peer| report.probed == generation && !peer.is_silent())?;
            // That is reported by itself, and no firewall is to blame.
            peer.info.conditions.encryption.failure.is_none().then_some(())?;
            let (one, other) = (&agent.info.hostname, &peer.info.hostname);
            let (cause, remedy) = if is_blocked {
                let remedy = format!(
                    "allow UDP ports {first} and {second} between them, and ICMP on the links proffer-*. One of them must be \
                     reachable at its advertised address"
                );
                (format!("{one} does not reach {other} through WireGuard on UDP port {port}"), remedy)
            } else {
                let remedy = "lower the MTU of the link of one of them to that of the path".into();
                (format!("Only small packets get from {one} to {other} through WireGuard"), remedy)
            };
            Some(Obstacle { agent, peer: Some(peer), cause, remedy })
        };
        failed.filter_map(describe).collect()
    }
}
