//! When a service's change may begin. Marathon's services wait for their stage, and those of a Compose project only for their
//! own dependencies.

use std::collections::BTreeSet;

use proffer_marathon::{PathId, Spec, labels};

use crate::assess::{Assessment, Mode};
use crate::{Action, Change, Deployment, Desired, State};

/// The dependencies in other deployments that a change still waits for. Depths only decrease, so waits have no cycle.
pub(crate) fn blockers<'a>(desired: &'a Desired, change: &'a Change) -> impl Iterator<Item = &'a PathId> {
    let is_below = |id: &&PathId| desired.unfinished(id).is_some_and(|(_, it)| it.depth < change.depth);
    let is_starting = |id: &&PathId| desired.unfinished(id).is_some_and(|(_, it)| it.action != Action::Stop);
    change.after.iter().filter(is_below).chain(change.successors.iter().filter(is_starting))
}

/// The services among `started` that must work before `old` stops. As in an upgrade, both then run side by side.
/// Only projects and sets have renames: Marathon's clients expect removals to come first.
pub(crate) fn successors(old: &Spec, started: &[&Spec]) -> Vec<PathId> {
    let is_renamable = old.settings().project.is_some() || old.labels().contains_key(labels::SET);
    let holds_agent = old.claims().next().is_some()
        || old.mounts().any(|(_, it)| !it.read_only)
        || old.written_directories().next().is_some()
        || !old.settings().loopback_ports.is_empty()
        || old.ports().iter().any(|it| it.host_port != 0);
    // Storage forces this strategy. Without storage, it is the user's way to say that two versions must not overlap.
    let strategy = old.upgrade_strategy();
    let is_exclusive = !old.has_own_data()
        && strategy.minimum_health_capacity.mul_ceil(old.instances().into()) == 0
        && strategy.maximum_over_capacity.mul_ceil(old.instances().into()) == 0;
    if !is_renamable || holds_agent || is_exclusive || old.instances() == 0 || old.ports().is_empty() {
        return Vec::new();
    }
    let heirs = Vec::from_iter(started.iter().filter(|it| it.role() == old.role() && !it.ports().is_empty()));
    // A volume may allow only one task.
    if heirs.iter().flat_map(|it| it.mounts()).any(|(name, _)| old.mounts().any(|(own, _)| own == name)) {
        return Vec::new();
    }
    // A service with data stops first only for its own earlier instances.
    heirs.iter().filter(|it| it.has_own_data() || !it.stops_first()).map(|it| it.id().clone()).collect()
}

pub(crate) fn is_blocked(desired: &Desired, deployment: &Deployment, change: &Change) -> bool {
    !change.early && (change.stage > deployment.reached || blockers(desired, change).next().is_some())
}

/// How far the services with an unfinished change are.
#[derive(Default)]
pub(crate) struct Dependencies<'a> {
    started: BTreeSet<&'a PathId>,
    at_target: BTreeSet<&'a PathId>,
    waiting: Vec<(&'a Spec, &'a Deployment, &'a Change)>,
}

impl<'a> Dependencies<'a> {
    pub(crate) fn add(&mut self, service: &Assessment<'a>) {
        let (Some((deployment, change)), Some(target)) = (service.change, service.target) else { return };
        if service.mode == Mode::Active {
            let running =
                service.count(|it| it.current && it.is_active() && it.instance.state() == State::Running);
            self.started.extend((running + service.succeeded >= service.size()).then_some(service.id));
            self.at_target.extend(service.is_at_target().then_some(service.id));
        } else if service.mode == Mode::Blocked && target.spec.settings().project.is_some() {
            self.waiting.push((&target.spec, deployment, change));
        }
    }

    /// Stores which changes begin early, so that a dependency's later failure does not stop them.
    pub(crate) fn unblock(&self, desired: &Desired, next: &mut Desired) {
        for (spec, deployment, change) in &self.waiting {
            if self.are_met(desired, spec) && !needs_stage(spec, deployment, change) {
                let stored = next.deployment_mut(&deployment.id).and_then(|it| it.changes.get_mut(spec.id()));
                stored.into_iter().for_each(|change| change.early = true);
            }
        }
    }

    /// Looks through dependencies that do not change to their own ones.
    fn are_met(&self, desired: &Desired, spec: &Spec) -> bool {
        let (mut pending, mut seen) = (vec![spec], BTreeSet::new());
        while let Some(spec) = pending.pop() {
            for id in desired.tree.dependencies_of(spec.id()) {
                let skips_checks = spec.settings().after_start.iter().any(|it| it == id.as_str());
                let met = if skips_checks { &self.started } else { &self.at_target };
                if desired.unfinished(&id).is_none() {
                    pending
                        .extend(desired.tree.get(&id).map(|it| &it.spec).filter(|it| seen.insert(it.id())));
                } else if !met.contains(&id) {
                    return false;
                }
            }
        }
        true
    }
}

/// Canaries are promoted by stage, removals come first, and a host directory's former writer may have yet to begin its change.
fn needs_stage(spec: &Spec, deployment: &Deployment, change: &Change) -> bool {
    let writes = spec.written_directories().next().is_some();
    let mut earlier =
        deployment.changes.values().filter(|it| (deployment.reached..=change.stage).contains(&it.stage));
    change.canaries > 0
        || earlier.any(|it| match it.action {
            Action::Stop => it.successors.is_empty(),
            Action::Start => false,
            Action::Scale | Action::Restart => {
                writes && it.stage > deployment.reached && !it.early && !std::ptr::eq(it, change)
            }
        })
}
