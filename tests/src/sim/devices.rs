//! GPUs, which fail and recover. No GPU has two users, also across agent crashes, and none leaks.

use std::collections::{BTreeMap, BTreeSet};

use proffer_agent::core::{Device, Inventory, Pool};
use proffer_client::Offer;
use proffer_types::record::{LaunchOrder, TaskSpec};
use proffer_types::resources::ScalarKind;
use proffer_types::{LaunchId, Quantities, Resources, TaskState};

use super::world::World;

/// The number of GPUs of each host.
const GPUS: u64 = 4;
/// Without faults, a launch gets its GPUs within this time (milliseconds).
const WAIT_MAX_MS: u64 = 10_000;

/// The GPUs of a host. Containers keep theirs when the agent crashes.
#[derive(Default)]
pub(crate) struct Gpus {
    broken: Option<u64>,
    /// The device nodes that each container was given.
    given: BTreeMap<LaunchId, BTreeSet<String>>,
}

impl Gpus {
    pub(crate) fn inventory(&self) -> Inventory {
        let device = |n: u64| Device {
            name: n.to_string(),
            key: node_of(n),
            is_usable: self.broken != Some(n),
            groups: [Some(format!("switch{}", n / 2)), None],
            edits: Vec::new(),
        };
        let pool = Pool { devices: (0..GPUS).map(device).collect(), is_declared: false };
        Inventory { pools: [("gpus".to_owned(), pool)].into(), ..Inventory::default() }
    }
}

fn node_of(gpu: u64) -> String {
    format!("/dev/gpu{gpu}")
}

fn count(resources: &Resources) -> u64 {
    resources.scalar(ScalarKind::Gpus) / 1_000
}

impl World {
    /// Sometimes adds GPUs to a spec, if the offer has enough for `tasks` tasks.
    pub(crate) fn add_gpus(&mut self, spec: &mut TaskSpec, offer: &Offer, tasks: u64) {
        let wanted = self.rng.one_of(&[0, 0, 1, 1, 2]).min(count(&offer.resources) / tasks);
        if wanted > 0 {
            spec.resources
                .add(&Quantities::scalars(0, 0, 0, wanted * 1_000).into())
                .expect("it has no GPUs yet");
        }
    }

    /// A GPU of some host fails, or its broken one recovers.
    pub(crate) fn trouble_gpu(&mut self) {
        let (n, gpu) = (self.rng.below(self.agents.len() as u64) as usize, self.rng.below(GPUS));
        self.set_broken_gpu(n, self.agents[n].gpus.broken.is_none().then_some(gpu));
    }

    pub(crate) fn set_broken_gpu(&mut self, n: usize, broken: Option<u64>) {
        let node = &mut self.agents[n];
        node.gpus.broken = broken;
        if let Some(live) = &mut node.live {
            live.core.on_devices(node.gpus.inventory());
            self.flush_agent(n);
        }
    }

    /// A launch is handed to the containerizer, which gives it the nodes of its devices.
    pub(crate) fn give_gpus(&mut self, n: usize, order: &LaunchOrder) {
        let (node, launch) = (&mut self.agents[n], order.launch);
        let grants = node.live.as_ref().expect("it acts").core.devices_of(launch);
        let own: BTreeSet<String> = grants.iter().map(|grant| grant.key.clone()).collect();
        assert_eq!(own.len() as u64, count(&order.resources), "{launch:?} gets {own:?}");
        assert!(
            node.gpus.broken.is_none_or(|gpu| !own.contains(&node_of(gpu))),
            "{launch:?} gets a broken GPU"
        );
        if !own.is_empty() {
            let first = node.gpus.given.entry(launch).or_insert_with(|| own.clone());
            assert_eq!(*first, own, "{launch:?} is handed over again with other GPUs");
        }
    }

    /// A launch has started.
    pub(crate) fn check_gpu_users(&mut self, n: usize, launch: LaunchId) {
        let node = &self.agents[n];
        let Some(own) = node.gpus.given.get(&launch) else { return };
        for other in node.host.machine.running().filter(|other| *other != launch) {
            let shared = node.gpus.given.get(&other).and_then(|gpus| gpus.intersection(own).next());
            assert!(shared.is_none(), "GPU {shared:?} has two users: {launch:?} and {other:?}");
        }
        self.checker.counts.gpu_users += 1;
    }

    /// Without faults, agents declare all their GPUs, and grant those that the masters count as free.
    pub(crate) fn check_gpus_are_available(&self) {
        let registry = &self.checker.newest;
        for agent in self.agents.iter().filter_map(|node| registry.agent(node.agent_id()?)) {
            assert_eq!(count(&agent.total()), GPUS, "the GPUs of {:?}", agent.id);
            for task in registry.launches_on_agent(agent.id).filter(|task| count(&task.resources) > 0) {
                let waits = task.status.state == TaskState::Staging
                    && registry.time().since_ms(task.created_at) > WAIT_MAX_MS;
                assert!(!waits, "{:?} does not get its GPUs: {}", task.launch_id, task.status.message);
            }
        }
    }
}
