//! Chooses the number of instances of autoscaled services from their measured use.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use proffer_marathon::{Autoscale, PathId, Service, Sizing, Version, limits, team_of};

use crate::explain::duration;
use crate::{Actual, AgentId, Desired, Instance, TaskId};

/// Use within this many percent of the target changes nothing.
const TOLERANCE: u64 = 10;
/// How many reviews in a row must call for more instances, so that a spike or a start-up adds none.
const GROW_REVIEWS: usize = 3;

/// The counters of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// The agent's monotonic time.
    pub at_usec: u64,
    /// The CPU time since the task started.
    pub cpu_usec: u64,
    /// The memory in use.
    pub memory_bytes: u64,
}

/// A change of a service's number of instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resize {
    /// The definition that the decision is based on.
    pub service: Arc<Service>,
    /// The new number.
    pub to: u32,
}

/// The recent measurements. They are not stored, so a failover starts every window again.
#[derive(Clone, Debug, Default)]
pub struct Autoscaler {
    samples: BTreeMap<TaskId, Sample>,
    tracks: BTreeMap<PathId, Track>,
}

#[derive(Clone, Debug, Default)]
struct Track {
    /// The number of instances that each review called for, without gaps and oldest first.
    needs: VecDeque<(u64, u32)>,
    seen: String,
    last: String,
    blind: String,
}

fn autoscaled(desired: &Desired) -> impl Iterator<Item = (&Arc<Service>, Autoscale)> {
    desired.tree.services().values().filter_map(|service| match service.spec.sizing() {
        Sizing::Auto(settings) if service.spec.instances() > 0 => Some((service, settings)),
        _ => None,
    })
}

impl Autoscaler {
    /// The agents whose tasks the next review needs samples of.
    pub fn agents(desired: &Desired, actual: &Actual) -> BTreeSet<AgentId> {
        autoscaled(desired).flat_map(|(it, _)| actual.instances(it.id())).map(|it| it.agent).collect()
    }

    /// Takes a round of samples, and returns the changes that are due.
    pub fn review(
        &mut self,
        desired: &Desired,
        actual: &Actual,
        samples: BTreeMap<TaskId, Sample>,
        now: u64,
    ) -> Vec<Resize> {
        let before = std::mem::replace(&mut self.samples, samples);
        let (mut tracks, mut changes) = (std::mem::take(&mut self.tracks), Vec::new());
        for (service, settings) in autoscaled(desired) {
            let id = service.id();
            let mut track = tracks.remove(id).unwrap_or_default();
            let serving = actual.instances(id).filter(|it| it.serves(&service.spec));
            let uses = Vec::from_iter(serving.filter_map(|it| usage(it, &before, &self.samples)));
            if desired.is_locked(id) || uses.is_empty() {
                let what = if desired.is_locked(id) { "a completed deployment" } else { "measurements" };
                track.seen = format!("waiting for {what}");
                track.needs.clear();
            } else {
                let need = track.measure(service, settings, &uses);
                let to = track.stabilize(service.spec.instances(), need, settings.window_ms, now);
                changes.extend(to.map(|to| Resize { service: service.clone(), to }));
            }
            track.blind = unmeasured(service, actual, &self.samples).unwrap_or_default();
            track.seen = format!("Autoscaled from {} to {}: {}", settings.min, settings.max, track.seen);
            self.tracks.insert(id.clone(), track);
        }
        changes
    }

    /// Records that a change was stored.
    pub fn applied(&mut self, Resize { service, to }: &Resize, now: u64) {
        if let Some(track) = self.tracks.get_mut(service.id()) {
            track.last =
                format!(" Last scaled from {} to {to} at {}.", service.spec.instances(), Version(now));
            track.needs.clear();
        }
    }

    /// Records what keeps a service from growing.
    pub fn limited(&mut self, id: &PathId, by: &str) {
        if let Some(track) = self.tracks.get_mut(id) {
            track.seen += &format!(", but {by} allows no more");
        }
    }

    /// For each service: what was measured, and the last change.
    pub fn notes(&self) -> BTreeMap<PathId, String> {
        self.tracks
            .iter()
            .map(|(id, it)| (id.clone(), format!("{}.{}{}", it.seen, it.last, it.blind)))
            .collect()
    }
}

/// Names an agent that may never measure its instance. Agents without containers have cgroups or not.
fn unmeasured(service: &Service, actual: &Actual, samples: &BTreeMap<TaskId, Sample>) -> Option<String> {
    let serving = actual.instances(service.id()).filter(|it| it.serves(&service.spec));
    let silent = serving.filter(|it| !it.tasks.iter().any(|task| samples.contains_key(&task.id)));
    let host = &silent.filter_map(|it| actual.agent(it.agent)).find(|agent| agent.uncontained)?.host;
    Some(format!(
        " {host} reports no use: agents measure it only with the containerizer `linux` or `cgroup`."
    ))
}

/// Thousandths of a CPU and bytes. `None` unless each task has two samples.
fn usage(
    of: &Instance,
    before: &BTreeMap<TaskId, Sample>,
    now: &BTreeMap<TaskId, Sample>,
) -> Option<[u64; 2]> {
    of.tasks.iter().filter(|task| !task.state.is_terminal()).try_fold([0_u64; 2], |[cpu, memory], task| {
        let (old, new) = (before.get(&task.id)?, now.get(&task.id)?);
        let elapsed_ms = new.at_usec.checked_sub(old.at_usec)? / 1_000;
        let rate = new.cpu_usec.checked_sub(old.cpu_usec)?.checked_div(elapsed_ms)?;
        Some([cpu.saturating_add(rate), memory.saturating_add(new.memory_bytes)])
    })
}

impl Track {
    /// How many instances these uses call for.
    fn measure(&mut self, service: &Service, settings: Autoscale, uses: &[[u64; 2]]) -> u32 {
        let (size, measured) = (u64::from(service.spec.instances()), uses.len() as u64);
        let request = service.spec.resources();
        let (mut need, mut parts) = (0, Vec::new());
        for (kind, (name, request)) in
            [("CPU", request.milli_cpus), ("memory", request.mem_bytes)].into_iter().enumerate()
        {
            let Some(target) = settings.targets[kind] else { continue };
            let used = uses.iter().map(|it| it[kind]).fold(0, u64::saturating_add);
            let load = used.saturating_mul(1_000) / request.max(1);
            parts.push(format!(
                "{name} at {}% of the request (target {}%)",
                load / measured / 10,
                target / 10
            ));
            // An instance without samples counts as idle for growing, and as at the target for shrinking.
            let upper = load.saturating_add(size.saturating_sub(measured) * target);
            need = need.max(if load.saturating_mul(100) > size * target * (100 + TOLERANCE) {
                load.div_ceil(target)
            } else if upper.saturating_mul(100) < size * target * (100 - TOLERANCE) {
                upper.div_ceil(target)
            } else {
                size
            });
        }
        let need = need.clamp(settings.min.into(), settings.max.into()) as u32;
        self.seen = format!("{} on {measured} of {size} instances calls for {need}", parts.join(" and "));
        need
    }

    /// The new number of instances, once the need for it has lasted.
    fn stabilize(&mut self, size: u32, need: u32, window_ms: u64, now: u64) -> Option<u32> {
        self.needs.push_back((now, need));
        while self.needs.len() > GROW_REVIEWS && self.needs[1].0 + window_ms <= now {
            self.needs.pop_front();
        }
        if need < size {
            self.seen += &format!(", once that has lasted for {}", duration(window_ms));
        }
        let needs = || self.needs.iter().rev().map(|(_, need)| *need);
        let (least, most) = (needs().take(GROW_REVIEWS).min()?, needs().max()?);
        match self.needs.len() {
            ..GROW_REVIEWS => None,
            _ if least > size => Some(least.min(size * 2)),
            _ => (most < size && self.needs[0].0 + window_ms <= now).then_some(most),
        }
    }
}

impl Desired {
    fn is_locked(&self, id: &PathId) -> bool {
        self.deployment_of(id).is_some() || self.is_held(id)
    }

    /// The most instances that the limits of its team allow a service.
    pub fn most_instances(&self, service: &Service) -> u32 {
        let team = team_of(service.spec.role());
        let own = self.tree.services().values().filter(|it| team_of(it.spec.role()) == team);
        let free = limits::TOTAL_INSTANCES.saturating_sub(own.map(|it| u64::from(it.spec.instances())).sum());
        (service.spec.instances() + free as u32).min(limits::INSTANCES)
    }

    /// Applies a decision of the autoscaler. `None` if the service or its team has changed since.
    pub fn resize(&self, Resize { service, to }: &Resize) -> Option<Desired> {
        let holds = self.tree.get(service.id()) == Some(service) && !self.is_locked(service.id());
        (holds && *to <= self.most_instances(service)).then(|| {
            let mut next = self.clone();
            next.set_size(service, *to);
            next
        })
    }

    /// The version stays, so that neither a deployment nor an entry in the history results.
    pub(crate) fn set_size(&mut self, service: &Service, instances: u32) {
        let mut service = service.clone();
        service.spec.set_instances(instances);
        Arc::make_mut(&mut self.tree).insert(Arc::new(service));
    }
}
