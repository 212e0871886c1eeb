//! What is known about the cluster's machines, and whether that is enough to delete one. No I/O.
//!
//! Deleting needs evidence. A machine with an agent needs that agent's report to this leader. One without needs a record that
//! these masters created it, or a registry that has not forgotten any agent.

use std::collections::{BTreeMap, BTreeSet};

use proffer_queries::View;
use proffer_registry::Registry;
use proffer_types::access::{NodeRole, machine_name};
use proffer_types::legacy::is_per_agent;
use proffer_types::limits::GONE_AGENTS_MAX;
use proffer_types::maintenance::AfterDrain;
use proffer_types::states::MachineState;
use proffer_types::volume::VolumeCondition;
use proffer_types::{Agent, AgentId, AgentService, ClusterId, features};

/// Whether an agent is being emptied for its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Drained,
    Draining,
    /// It counts towards the size of the cluster.
    Staying,
}

/// Why a machine must not be deleted. The first one that applies is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    HasVolumes,
    /// An operator has drained or deactivated its agent, and expects it back.
    Maintenance,
    /// Its agent is unreachable.
    Unreachable,
    /// Its agent is about to reconnect or to report, as after a failover.
    Unreported,
    /// It has no agent, but may have had one that the masters have forgotten.
    Unknown,
    /// Its agent was removed with volumes, or before it had reported them.
    AgentGone,
    /// Its agent has registered with another host name.
    OtherHostname,
}

impl Obstacle {
    /// The state of such a machine in the API.
    pub(super) fn state(self) -> MachineState {
        match self {
            Self::HasVolumes => MachineState::HasVolumes,
            Self::Maintenance => MachineState::Maintenance,
            Self::Unreachable | Self::Unreported => MachineState::Unreported,
            Self::Unknown => MachineState::Unknown,
            Self::AgentGone => MachineState::AgentGone,
            Self::OtherHostname => MachineState::OtherHostname,
        }
    }
}

/// What scaling needs to know about an agent.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) id: AgentId,
    pub(super) stage: Stage,
    pub(super) obstacle: Option<Obstacle>,
    pub(super) tasks: usize,
}

/// The cluster, as scaling sees it.
#[derive(Clone, Debug, Default)]
pub(super) struct Fleet {
    /// The start of the name of each of this cluster's machines.
    pub(super) prefix: String,
    /// Agents by host name, without its domain.
    pub(super) hosts: BTreeMap<String, Vec<Node>>,
    /// Names that had an agent or may have one elsewhere, with the obstacle if they have none now. They are not used again, so
    /// that a late `delete` cannot hit a new machine.
    pub(super) used: BTreeMap<String, Option<Obstacle>>,
    /// Machines that these masters created, and that have had no agent.
    pub(super) new: BTreeSet<String>,
    /// Machines that the provider may be deleting.
    pub(super) fenced: BTreeSet<String>,
    /// After a restore, or once the list of removed agents has overflowed.
    pub(super) has_forgotten: bool,
}

/// The start of the names of a cluster's machines.
pub(super) fn prefix(cluster: ClusterId) -> String {
    format!("proffer-{:.8}-", cluster.to_string())
}

impl Node {
    fn of(agent: &Agent, registry: &Registry, view: &View) -> Self {
        let is_leaving = agent.service.drain().is_some_and(|drain| drain.then == AfterDrain::Remove);
        // The records lag behind the report.
        let report = view.volume_reports.get(&agent.id);
        let holds = report.is_some_and(|all| all.iter().any(|it| it.condition != VolumeCondition::Deleted));
        let has_reported = report.is_some() || !agent.info.features.contains(features::PERSISTENT_VOLUMES);
        let is_known = has_reported && view.connected.contains(&agent.id) && !agent.claims.unreported;
        let obstacles = [
            (holds || !agent.claims.volumes.is_empty(), Obstacle::HasVolumes),
            (agent.service != AgentService::Active && !is_leaving, Obstacle::Maintenance),
            (!agent.is_reachable(), Obstacle::Unreachable),
            (!is_known, Obstacle::Unreported),
        ];
        Self {
            id: agent.id,
            stage: match agent.service {
                AgentService::Drained(_) if is_leaving => Stage::Drained,
                AgentService::Draining(_) if is_leaving => Stage::Draining,
                _ => Stage::Staying,
            },
            obstacle: obstacles.into_iter().find_map(|(applies, obstacle)| applies.then_some(obstacle)),
            // Every machine has the per-agent services, so they are no reason to keep one.
            tasks: registry.launches_on_agent(agent.id).filter(|task| !is_per_agent(&task.spec)).count(),
        }
    }
}

impl Fleet {
    /// `registry` is that of `view`.
    pub(super) fn of(registry: &Registry, view: &View) -> Self {
        let mut fleet = Self {
            prefix: prefix(registry.cluster().unwrap_or_default()),
            has_forgotten: registry.generation() > 0 || registry.gone_agents().count() >= GONE_AGENTS_MAX,
            ..Self::default()
        };
        for agent in registry.agents() {
            let nodes = fleet.hosts.entry(machine_name(&agent.info.hostname).to_owned()).or_default();
            nodes.push(Node::of(agent, registry, view));
        }
        for gone in registry.gone_agents() {
            // An earlier or later agent of the same machine may be among the forgotten ones.
            let forgotten = fleet.has_forgotten.then_some(Obstacle::Unknown);
            fleet.note(&gone.hostname, if gone.was_empty { forgotten } else { Some(Obstacle::AgentGone) });
        }
        let access = registry.access();
        for agent in access.unknown_agents().unwrap_or_default() {
            fleet.note(&agent.hostname, Some(Obstacle::Unknown));
        }
        let mut by_token = BTreeMap::new();
        for record in access.machines() {
            by_token.extend(record.token.map(|token| (token, record.name.as_str())));
            fleet.new.extend(record.is_new.then(|| record.name.clone()));
            fleet.fenced.extend((view.time < record.fenced_until).then(|| record.name.clone()));
        }
        for node in access.nodes() {
            let NodeRole::Agent(Some(id)) = node.role else { continue };
            let given = node.token.and_then(|token| by_token.get(&token).copied());
            let machine = given.unwrap_or_else(|| machine_name(&node.name));
            let hostname = registry.agent(id).map(|agent| &agent.info.hostname);
            let hostname = hostname.or_else(|| registry.gone_agent(id).map(|gone| &gone.hostname));
            if hostname.is_some_and(|hostname| machine_name(hostname) != machine) {
                fleet.note(machine, Some(Obstacle::OtherHostname));
            }
        }
        fleet
    }

    fn note(&mut self, hostname: &str, obstacle: Option<Obstacle>) {
        let known = self.used.entry(machine_name(hostname).to_owned()).or_default();
        *known = obstacle.max(*known);
    }

    /// The number in the name of one of this cluster's machines; `None` for any other name.
    pub(super) fn number(&self, name: &str) -> Option<u32> {
        let digits = name.strip_prefix(&self.prefix)?;
        digits.parse().ok().filter(|number: &u32| number.to_string() == digits)
    }

    /// The agents of a machine. There are several if it was reinstalled.
    pub(super) fn agents_of(&self, machine: &str) -> &[Node] {
        self.hosts.get(machine).map_or(&[], Vec::as_slice)
    }

    /// The number of agents that are not leaving.
    pub(super) fn size(&self) -> usize {
        self.hosts.values().flatten().filter(|node| node.stage == Stage::Staying).count()
    }

    /// Why a machine must not be deleted, even after a drain.
    pub(super) fn obstacle(&self, machine: &str) -> Option<Obstacle> {
        match (self.agents_of(machine), self.used.get(machine)) {
            ([], Some(obstacle)) => *obstacle,
            ([], None) => (self.has_forgotten && !self.new.contains(machine)).then_some(Obstacle::Unknown),
            (nodes, _) => nodes.iter().filter_map(|node| node.obstacle).min(),
        }
    }

    /// Whether a machine is known to have never had an agent.
    pub(super) fn is_joining(&self, machine: &str) -> bool {
        self.agents_of(machine).is_empty()
            && !self.used.contains_key(machine)
            && self.obstacle(machine).is_none()
    }

    /// Whether a machine is known to hold no volume and no task.
    pub(super) fn may_delete(&self, machine: &str) -> bool {
        self.obstacle(machine).is_none()
            && self.agents_of(machine).iter().all(|node| node.stage == Stage::Drained)
    }

    /// Whether a machine was drained for removal, perhaps by a previous leader, and is ready to be deleted.
    pub(super) fn has_leftover(&self) -> bool {
        self.hosts.keys().any(|host| self.number(host).is_some() && self.may_delete(host))
    }
}
