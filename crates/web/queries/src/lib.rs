//! What callers read of a master's state, filtered by their permissions: records, explanations and events. gRPC, REST and the
//! dashboard all read through this crate. No I/O.

mod edge;
pub mod encryption;
pub mod endpoints;
pub mod events;
pub mod explain;
mod metadata;
mod networks;
pub mod problems;
pub mod roles;
pub mod rows;
pub mod seen;
pub mod storage;
pub mod what_if;

use std::sync::Arc;

use proffer_broker::{LiveOffer, Standing, Verdict};
use proffer_registry::Registry;
use proffer_types::volume::VolumeReport;
use proffer_types::{AgentId, ClusterTime, Epoch, Role, Sight};

use seen::Seen;

/// A master, as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterView {
    pub id: u64,
    /// Its address for clients.
    pub address: String,
    /// Whether it leads; `None` if it is disconnected.
    pub leads: Option<bool>,
    /// `voter`, `learner` while it only receives the log, or `leaving`.
    pub standing: proffer_types::states::Standing,
    /// Whether its data disk will soon be full.
    pub is_disk_low: bool,
    /// The highest log level that its program knows; 0 while that is unknown.
    pub level: u32,
    /// The newest log index that it is known to have.
    pub index: u64,
}

/// What each agent last reported of its volumes.
pub type VolumeReports = Arc<std::collections::BTreeMap<AgentId, Arc<[VolumeReport]>>>;

/// An immutable snapshot of the state as somebody sees it, with what only the leader knows. Nothing is copied.
#[derive(Clone, Debug)]
pub struct View {
    /// The replicated state.
    pub registry: Seen,
    /// The outstanding offers, hidden ones too. Readers use [`View::offers`].
    pub unfiltered_offers: Arc<Vec<LiveOffer>>,
    /// Agents with an open session.
    pub connected: Arc<std::collections::BTreeSet<AgentId>>,
    /// For each agent, some of the connected agents whose nodes it does not reach through the tunnel.
    pub broken_paths: Arc<std::collections::BTreeMap<AgentId, Vec<AgentId>>>,
    pub volume_reports: VolumeReports,
    /// The roles on whose behalf preemption is active, paused or blocked.
    pub preemption: Arc<std::collections::BTreeMap<Role, proffer_broker::preemption::RoleState>>,
    /// The agents' estimates of revocable resources.
    pub revocable: Arc<std::collections::BTreeMap<AgentId, proffer_types::Resources>>,
    /// Unmet demand, that of hidden frameworks and roles too.
    pub demands: Arc<proffer_broker::Demands>,
    pub masters: Arc<Vec<MasterView>>,
    pub leader_id: u64,
    /// The leader's address.
    pub leader: String,
    /// The leader's epoch.
    pub epoch: Epoch,
    pub time: ClusterTime,
}

impl View {
    /// An unrestricted view, on a leader without agents.
    pub fn of(registry: Registry, epoch: Epoch) -> Self {
        Self {
            registry: Seen::new(registry, Sight::master()),
            unfiltered_offers: Arc::default(),
            connected: Arc::default(),
            broken_paths: Arc::default(),
            volume_reports: Arc::default(),
            preemption: Arc::default(),
            revocable: Arc::default(),
            demands: Arc::default(),
            masters: Arc::default(),
            leader_id: 1,
            leader: "127.0.0.1:5050".into(),
            epoch,
            time: ClusterTime(1),
        }
    }

    /// The outstanding offers that may be known.
    pub fn offers(&self) -> impl Iterator<Item = &LiveOffer> + '_ {
        let all = self.registry.sees_all();
        self.unfiltered_offers.iter().filter(move |live| all || self.registry.sees_offer(live))
    }

    /// All outstanding offers, to be summed up. Of those that may not be known, nobody may be told whose they are.
    pub fn all_offers(&self) -> &[LiveOffer] {
        &self.unfiltered_offers
    }
}

/// What the allocator says of a framework.
#[derive(Clone, Debug, Default)]
pub struct Verdicts {
    pub standings: Vec<Standing>,
    /// For each of its roles on each agent, ordered by agent.
    pub on_agents: Vec<(AgentId, Role, Verdict)>,
    /// The agent to continue after, if there are more.
    pub more: Option<AgentId>,
}
