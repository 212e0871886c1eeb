//! Starts the parts of a simulated cluster, and holds what they share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_master::driver::{self, Handle, MasterSettings, Simulated, View};
use proffer_master::embedded::Embedded;
use proffer_types::event::LaunchOrder;
use proffer_types::{AttributeValue, Resources, Sight, level};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

use crate::agent::{Agent, Trouble};
use crate::links::Links;
use crate::log::Log;
use crate::program::Program;
use crate::rng::Rng;
use crate::state::{Run, State};

/// An agent is unreachable after five missed heartbeats. The default of 75 s would leave little time for other faults.
const HEARTBEAT_MS: u64 = 2_000;
const POLL: Duration = Duration::from_millis(20);

/// What an agent offers.
#[derive(Clone, Debug)]
pub struct Node {
    /// Its resources.
    pub resources: Resources,
    /// Its attributes.
    pub attributes: BTreeMap<String, AttributeValue>,
}

impl Node {
    /// `count` agents with 4 CPUs, 16 GiB of memory, 100 GiB of disk and 1,000 ports each, in three zones.
    ///
    /// # Panics
    /// Never.
    pub fn standard(count: usize) -> Vec<Self> {
        let resources = Resources::parse("cpus:4;mem:16GiB;disk:100GiB;ports:[31000-31999]").expect("valid");
        let zone = |n: usize| ("zone".to_owned(), AttributeValue::Text(format!("zone-{}", n % 3 + 1)));
        (0..count).map(|n| Self { resources: resources.clone(), attributes: [zone(n)].into() }).collect()
    }
}

/// The description of a cluster.
#[derive(Clone)]
pub struct Settings {
    /// Decides every delay and fault.
    pub seed: u64,
    /// The address of each master, as clients are told it. There must be at least one.
    pub masters: Vec<String>,
    /// The agents.
    pub nodes: Vec<Node>,
    /// Decides what each task does.
    pub program: Arc<dyn Fn(&LaunchOrder) -> Program + Send + Sync>,
    /// The wall time at the start (milliseconds since 1970).
    pub wall_ms: u64,
    /// Gets a line for each fault and each start and end of a task, with the time since the start.
    pub trace: Arc<dyn Fn(Duration, String) + Send + Sync>,
}

#[derive(Default)]
pub(crate) struct Records {
    pub(crate) leader: Option<usize>,
    pub(crate) runs: Vec<Run>,
    /// The time until which schedulers were kept from responding.
    pub(crate) disturbed_until_ms: u64,
}

pub(crate) struct Shared {
    pub(crate) settings: Settings,
    pub(crate) masters: Vec<Embedded>,
    pub(crate) agents: Vec<mpsc::UnboundedSender<Trouble>>,
    pub(crate) links: Links,
    pub(crate) fail_leader: Notify,
    /// Notified when a scheduler's call is in the log and not yet committed.
    pub(crate) writing: Notify,
    began: Instant,
    records: Mutex<Records>,
}

impl Shared {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    pub(crate) fn wall_ms(&self) -> u64 {
        self.settings.wall_ms + self.now_ms()
    }

    pub(crate) fn note(&self, text: String) {
        (self.settings.trace)(self.began.elapsed(), text);
    }

    pub(crate) fn leader(&self) -> Option<Handle> {
        self.lock().leader.map(|n| self.masters[n].handle().clone())
    }

    /// Waits for a leader.
    pub(crate) async fn leading(&self) -> (Handle, driver::State) {
        loop {
            if let Some(master) = self.leader()
                && let Ok(state) = master.state().await
            {
                return (master, state);
            }
            sleep(POLL).await;
        }
    }
}

/// A cluster that runs until its runtime ends. Cheap to clone.
#[derive(Clone)]
pub struct Cluster(pub(crate) Arc<Shared>);

impl Cluster {
    /// Starts a cluster on the current runtime, and waits until all its agents are connected.
    pub async fn start(settings: Settings) -> Self {
        let (began, mut rng) = (Instant::now(), Rng(settings.seed));
        let (log, proposals) = mpsc::unbounded_channel();
        let addresses: Vec<(u64, String)> = (1..).zip(settings.masters.iter().cloned()).collect();
        let mut masters = Vec::new();
        for (id, advertise) in addresses.iter().cloned() {
            let broker = proffer_broker::Settings { heartbeat_ms: HEARTBEAT_MS, ..Default::default() };
            let master = MasterSettings { id, advertise, masters: addresses.clone(), broker };
            let simulated = Simulated { log: log.clone(), wall_ms: settings.wall_ms };
            masters.push(Box::pin(Embedded::start(master, simulated)).await);
        }
        let (agents, troubles): (_, Vec<_>) =
            settings.nodes.iter().map(|_| mpsc::unbounded_channel()).unzip();
        let (links, fail_leader, writing, records) = Default::default();
        let shared =
            Arc::new(Shared { settings, masters, agents, links, fail_leader, writing, began, records });
        let log = Log { shared: Arc::clone(&shared), rng: Rng(rng.draw()), term: 0, index: 0 };
        tokio::spawn(log.run(proposals));
        // An agent that registers earlier would lose what the first cluster version cannot store.
        while shared.leading().await.1.registry.level() < level::KNOWN {
            sleep(POLL).await;
        }
        for (n, (node, troubles)) in shared.settings.nodes.iter().zip(troubles).enumerate() {
            tokio::spawn(Agent::new(Arc::clone(&shared), n, node, Rng(rng.draw())).run(troubles));
        }
        let cluster = Self(shared);
        while !cluster.is_whole().await {
            sleep(POLL).await;
        }
        cluster
    }

    /// Whether every agent is connected to a leader.
    pub async fn is_whole(&self) -> bool {
        self.view().await.is_some_and(|view| view.connected.len() == self.0.agents.len())
    }

    /// The state of the cluster, once it has a leader.
    pub async fn state(&self) -> State {
        let registry = self.0.leading().await.1.registry;
        State { registry, runs: self.0.lock().runs.clone(), tasks: Default::default() }
    }

    /// Adds a line to the trace.
    pub fn note(&self, text: String) {
        self.0.note(text);
    }

    pub(crate) async fn view(&self) -> Option<View> {
        self.0.leader()?.view(Sight::master(), false, 0).await.ok()
    }
}
