//! Services that were stopped so that others could take their volumes. They resume if that does not happen.

use std::collections::{BTreeMap, BTreeSet};

use proffer_deployments::Desired;
use proffer_marathon::{PathId, Spec};
use serde::{Deserialize, Serialize};

use crate::{Action, Fact, Observed};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Suspension {
    instances: u32,
    /// For each of its volumes: the writers at that time, and whether each had instances.
    writers: BTreeMap<String, BTreeMap<PathId, bool>>,
}

impl Suspension {
    /// `desired` is the state before the service is stopped.
    pub(crate) fn new(desired: &Desired, id: &PathId) -> Option<Self> {
        let spec = &desired.tree().get(id)?.spec;
        let mut writers = BTreeMap::from_iter(desired.written_volumes(spec).map(|it| (it, BTreeMap::new())));
        for other in desired.tree().services_in(&id.parent()) {
            for name in desired.written_volumes(&other.spec) {
                writers
                    .entry(name)
                    .and_modify(|all| _ = all.insert(other.id().clone(), other.spec.instances() > 0));
            }
        }
        Some(Self { instances: spec.instances(), writers })
    }

    /// Whether `other` has begun to write to one of `volumes`.
    fn is_taken_by(
        &self,
        desired: &Desired,
        volumes: &BTreeSet<String>,
        other: &Spec,
        is_running: bool,
    ) -> bool {
        desired.written_volumes(other).filter(|name| volumes.contains(name)).any(|name| {
            let before = self.writers.get(&name).and_then(|all| all.get(other.id()));
            before.is_none_or(|was_running| is_running && !was_running)
        })
    }
}

/// What becomes of the suspended services once no revision is active.
pub(crate) fn plan(
    group: &PathId,
    suspended: &BTreeMap<PathId, Suspension>,
    observed: &Observed<'_>,
) -> Option<Action> {
    let Observed { desired, actual, .. } = *observed;
    // Cancelling a service's deployment can restore its suspended definition.
    suspended.iter().filter(|(id, _)| desired.deployment_of(id).is_none()).find_map(|(id, suspension)| {
        let release = || Action::Record(Fact::Released(vec![id.clone()]));
        let Some(own) = desired.tree().get(id).filter(|it| it.spec.instances() == 0) else {
            return Some(release());
        };
        let volumes = desired.written_volumes(&own.spec).collect();
        let takes = |other: &Spec, is_running| {
            other.id() != id && suspension.is_taken_by(desired, &volumes, other, is_running)
        };
        let successors =
            desired.tree().services_in(group).filter(|it| takes(&it.spec, it.spec.instances() > 0));
        let successors = Vec::from_iter(successors.map(|it| it.id()));
        if !successors.is_empty() {
            let works = |id: &PathId| desired.deployment_of(id).is_none() && !desired.is_held(id);
            return successors.into_iter().any(works).then(release);
        }
        let instances =
            actual.services().filter(|it| it.is_child_of(group)).flat_map(|it| actual.instances(it));
        let mut stopping = instances.filter_map(|it| desired.configuration(&it.id.service, it.id.config()));
        stopping.all(|it| !takes(&it.spec, true)).then(|| Action::Resume(id.clone(), suspension.instances))
    })
}
