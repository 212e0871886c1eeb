//! The cluster as `proffer-services` sees it, and the placement rules that its policies share. No I/O, clock or randomness.
//!
//! A [`Cluster`] holds agents, reservations and volumes. A [`Fit`] says what keeps an instance off an agent, [`Misses`]
//! explains that, and [`Requests`] tells the masters what is waiting. Services and packages decide what to run.

mod agent;
mod demand;
mod fit;
mod requirement;
mod resources;
mod shortfall;
mod storage;
pub mod stored;
pub mod testing;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use agent::{Agent, AgentState, DrainStage};
pub use demand::{Need, Requests, tag};
pub use fit::{Fit, Short};
pub use proffer_types::AgentId;
pub use proffer_types::settings::Defaults;
pub use requirement::Requirement;
pub use resources::{Accepts, Pools, Scalars, Usable, add, pool, pools, port_ranges, quantities, scalars};
pub use shortfall::{Miss, Misses, space_for};
pub use storage::{Holder, NewVolume, Storage, Volume, VolumeState, allot};

/// How agents of all releases report that a registry has responded, and lacks an image.
pub const IMAGE_NOT_FOUND: &str = "the registry has no ";

/// What the masters report of agents and volumes. None of it is stored. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    pub agents: Arc<BTreeMap<AgentId, Arc<Agent>>>,
    /// By `ROLE/NAME`. If several have one name, this is the masters' record.
    pub volumes: Arc<BTreeMap<String, Volume>>,
    /// The others, which are unclaimed or being destroyed.
    pub copies: Arc<Vec<Volume>>,
    /// What a definition gets when it is first stored.
    pub defaults: Defaults,
}

impl Cluster {
    pub fn new(agents: impl IntoIterator<Item = Agent>, mut all: Vec<Volume>) -> Self {
        let mut agents = BTreeMap::from_iter(agents.into_iter().map(|agent| (agent.id, Arc::new(agent))));
        for volume in all.iter().filter(|it| it.is_usable() && !it.moving) {
            if let Some(agent) = agents.get_mut(&volume.agent) {
                Arc::make_mut(agent).volumes.insert(volume.name.clone());
            }
        }
        let (mut volumes, mut copies) = (BTreeMap::new(), Vec::new());
        all.sort_by_key(|volume| (volume.state, volume.uid));
        for volume in all {
            if volumes.contains_key(&volume.name) {
                copies.push(volume);
            } else {
                volumes.insert(volume.name.clone(), volume);
            }
        }
        Self {
            agents: Arc::new(agents),
            volumes: Arc::new(volumes),
            copies: Arc::new(copies),
            defaults: Defaults::default(),
        }
    }

    pub fn agent(&self, id: AgentId) -> Option<&Agent> {
        self.agents.get(&id).map(Arc::as_ref)
    }

    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.agents.values().map(Arc::as_ref)
    }

    /// Adds or replaces an agent.
    pub fn set_agent(&mut self, agent: Agent) {
        Arc::make_mut(&mut self.agents).insert(agent.id, Arc::new(agent));
    }

    /// Whether offers of an agent can be expected.
    pub fn takes_tasks(&self, id: AgentId) -> bool {
        self.agent(id).is_some_and(Agent::takes_tasks)
    }

    /// The host name of an agent, for messages.
    pub fn host(&self, id: AgentId) -> &str {
        self.agent(id).map_or("an agent that is gone", |agent| &agent.host)
    }

    /// Treats tasks on unreserved resources as ended: those that hold these amounts, or else all.
    pub fn reclaim(&mut self, only: Option<&BTreeMap<AgentId, proffer_types::Quantities>>) {
        for agent in Arc::make_mut(&mut self.agents).values_mut().map(Arc::make_mut) {
            let freed = only
                .map_or(Some(&agent.lent), |it| it.get(&agent.id))
                .map(|it| it.intersection(&agent.lent))
                .unwrap_or_default();
            agent.lent = agent.lent.without(&freed);
            add(&mut agent.free, proffer_types::Role::star(), &freed);
        }
    }
}
