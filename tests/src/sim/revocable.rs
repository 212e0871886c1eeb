//! Oversubscription: every second agent lends, and every second framework borrows.

use proffer_agent::core::{NodeMemory, Oversubscription, Phase, Sample};
use proffer_client::Offer;
use proffer_types::record::{ExecutorSpec, TaskSpec};
use proffer_types::{AgentInfo, features, level};

use super::world::World;

const SETTINGS: Oversubscription = Oversubscription { margin_percent: 20, window_ms: 1_000 };

impl World {
    pub(super) fn declare_revocable(&mut self, n: usize, info: &mut AgentInfo) {
        // Sometimes it is restarted without the setting.
        if n.is_multiple_of(2) && self.rng.percent(90) {
            info.features.insert(features::REVOCABLE.into());
        }
    }

    pub(super) fn opts_in(&self, n: usize) -> bool {
        n.is_multiple_of(2) && self.checker.newest.level() >= level::V0_3
    }

    /// Tasks are idle, but fill their memory for two seconds out of ten.
    pub(super) fn measure_usage(&mut self, n: usize) {
        let now = self.now;
        let Some(core) = self.agents[n].live.as_mut().map(|live| &mut live.core) else { return };
        if !core.info().features.contains(features::REVOCABLE) {
            return;
        }
        let running = core.held().filter(|held| held.phase == Phase::Running);
        let samples: Vec<Sample> = (running.filter_map(|held| held.order))
            .map(|order| {
                let memory_bytes = if now % 10_000 < 2_000 { order.resources.memory_bytes() } else { 0 };
                Sample { launch: order.launch, at_ms: now, cpu_usec: 0, memory_bytes }
            })
            .collect();
        core.on_usage(SETTINGS, &samples, NodeMemory::default());
    }
}

/// The spec as it is launched on this offer.
pub(super) fn adapt(mut spec: TaskSpec, offer: &Offer) -> TaskSpec {
    if offer.resources.has_revocable() {
        spec.resources = spec.resources.as_revocable();
        spec.needs.push(features::REVOCABLE.into());
        spec.needs.sort();
        let adapted =
            |it: ExecutorSpec| ExecutorSpec { spec: adapt(TaskSpec::clone(&it.spec), offer).into(), ..it };
        spec.executor = spec.executor.map(adapted);
    }
    spec
}
