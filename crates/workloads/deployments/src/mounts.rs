//! Services and jobs that mount the same volume, and so run on one agent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use proffer_cluster::{Fit, Miss, Misses, Requirement, Scalars, Short, Usable, scalars};
use proffer_marathon::Spec;
use proffer_marathon::status::Cause;

use crate::assess::Assessment;
use crate::changes::some_of;
use crate::resident::volumes_of;
use crate::sharing::root;
use crate::{Actual, Agent, Desired, Obstacle, Owner, Pools, Volume};

/// Workloads that are connected by their mounts.
#[derive(Debug, Default)]
pub struct Group<'a> {
    pub apps: Vec<&'a Spec>,
    pub jobs: Vec<&'a Spec>,
}

impl<'a> Group<'a> {
    /// The groups that mount a volume. A host directory and a shared network connect their users too.
    pub fn all(apps: &[&'a Spec], jobs: &[&'a Spec]) -> Vec<Self> {
        let specs = [apps, jobs].concat();
        let written = BTreeSet::from_iter(specs.iter().flat_map(|it| it.pinned_directories()));
        let (mut parents, mut users) = (Vec::from_iter(0..specs.len()), BTreeMap::new());
        for (at, spec) in specs.iter().enumerate() {
            let directories =
                spec.shared_directories().flat_map(Path::ancestors).filter(|it| written.contains(it));
            let network = format!(
                "network of {} {}",
                spec.role(),
                spec.network_of().as_ref().unwrap_or_else(|| spec.id())
            );
            let others = directories.map(|it| it.display().to_string()).chain([network]);
            for key in spec.mounts().map(|(name, _)| name).chain(others) {
                let (own, other) =
                    (root(&mut parents, at), root(&mut parents, *users.entry(key).or_insert(at)));
                parents[own] = other;
            }
        }
        let mut groups: BTreeMap<usize, Self> = BTreeMap::new();
        for (at, spec) in specs.into_iter().enumerate() {
            let group = groups.entry(root(&mut parents, at)).or_default();
            if at < apps.len() { &mut group.apps } else { &mut group.jobs }.push(spec);
        }
        groups.into_values().filter(|group| !group.mounted().is_empty()).collect()
    }

    pub fn members(&self) -> impl Iterator<Item = &'a Spec> {
        self.apps.iter().chain(&self.jobs).copied()
    }

    pub(crate) fn names(&self) -> String {
        some_of(&Vec::from_iter(self.members().map(Spec::id)))
    }

    pub(crate) fn mounted(&self) -> BTreeSet<String> {
        self.members().flat_map(Spec::mounts).map(|(name, _)| name).collect()
    }

    /// The existing volumes that must be on one agent, by name.
    pub fn volumes<'v>(&self, desired: &Desired, actual: &'v Actual) -> BTreeMap<&'v str, &'v Volume> {
        let mut all =
            Vec::from_iter(self.mounted().iter().filter_map(|name| actual.cluster.volumes.get(name)));
        for spec in &self.apps {
            let numbers = desired.residency(spec.id()).order.iter().take(spec.instances().max(1) as usize);
            numbers.for_each(|number| all.extend(volumes_of(actual, spec, &Owner::new(spec, *number))));
        }
        all.into_iter().map(|volume| (volume.name.as_str(), volume)).collect()
    }

    /// All instances, and the largest job.
    pub(crate) fn wanted(&self) -> Scalars {
        [0, 1, 2, 3].map(|kind| {
            let each = |spec: &Spec| scalars(spec.resources())[kind];
            let job = self.jobs.iter().map(|spec| each(spec)).max().unwrap_or(0);
            self.apps
                .iter()
                .map(|spec| each(spec).saturating_mul(spec.instances().into()))
                .fold(job, u64::saturating_add)
        })
    }

    /// Why `pools` are too small for all of it.
    pub fn shortage(&self, pools: &Pools) -> Option<String> {
        let (wanted, available) = (self.wanted(), Usable(self.members().next()?.into(), pools).scalars());
        let kind = (0..wanted.len()).find(|kind| wanted[*kind] > available[*kind])?;
        let (unit, name) =
            [(1e3, "CPUs"), (1_048_576.0, "MiB of memory"), (1_048_576.0, "MiB of disk"), (1e3, "GPUs")]
                [kind];
        Some(format!(
            "has {} of the {} {name} that are needed",
            available[kind] as f64 / unit,
            wanted[kind] as f64 / unit
        ))
    }

    /// Why it could not run on `agent`, even if that were empty. Constraints do not apply where the data already is.
    pub(crate) fn objection(
        &self,
        agent: &Agent,
        is_home: bool,
        actual: &Actual,
        needs: &[Requirement],
    ) -> Option<String> {
        for spec in self.members() {
            let others = vec![agent.id; spec.instances().saturating_sub(1) as usize];
            let fit = Fit::of(spec, needs).among(spec.instances(), &[], &actual.cluster, &others);
            let mut shorts = fit.lacks(agent, &agent.total);
            shorts.retain(|short| {
                !matches!(short, Short::Scalar(_)) && (!is_home || matches!(short, Short::Feature(_)))
            });
            if !shorts.is_empty() {
                return Some(Misses::new(fit, vec![Miss { agent, shorts }]).closest());
            }
        }
        self.shortage(&agent.total)
            .filter(|_| agent.problem.is_none())
            .map(|why| format!("{} {why}", agent.host))
    }
}

/// The full names of the volumes that an instance writes to.
pub(crate) fn written(spec: &Spec, number: u16) -> impl Iterator<Item = String> {
    let mounted = spec.mounts().filter(|(_, mount)| !mount.read_only).map(|(name, _)| name);
    mounted.chain(spec.claims().map(move |claim| Owner::new(spec, number).volume(claim)))
}

impl Assessment<'_> {
    /// What keeps all instances of `spec` from starting, apart from the state of their volumes.
    pub(crate) fn mount_obstacle(&self, spec: &Spec) -> Option<Obstacle> {
        let stopping = |message| Obstacle { cause: Cause::Stopping, message, help: None };
        if spec.is_pinned() && self.members.iter().any(|it| it.instance.id.number().is_none()) {
            return Some(stopping("Waiting for the earlier instances to stop.".into()));
        }
        _ = spec.mounts().next()?;
        if let Some((name, _)) =
            spec.mounts().find(|(name, _)| !self.actual.cluster.volumes.contains_key(name))
        {
            let create = if spec.settings().project.is_some() {
                "adding the project again"
            } else {
                "`proffer volume create`"
            };
            let help = format!(
                "`proffer backup restore {name}` or `proffer volume restore {name} FILE`, or {create} to start empty"
            );
            return Some(Obstacle {
                cause: Cause::Volume,
                message: format!("Waiting for the volume {name}, which does not exist yet."),
                help: Some(help),
            });
        }
        // A shared volume admits a renamed database beside its predecessor, so the order is kept here.
        let own = BTreeSet::from_iter(written(spec, 0));
        self.desired.earlier.values().filter(|old| old.id() != self.id).find_map(|old| {
            let target = self.desired.tree.get(old.id()).map(|it| &it.spec).filter(|it| it.instances() > 0);
            let is_given_up =
                |name: &String| target.is_none_or(|it| it.mounts().all(|(kept, _)| kept != *name));
            let name = written(&old.spec, 0).find(|name| own.contains(name) && is_given_up(name))?;
            let mut instances =
                self.actual.instances(old.id()).filter(|it| it.id.config() == old.last_config_change_at);
            // One that has not been told to stop may be waiting for this service.
            instances.any(|it| it.is_ending() || self.desired.tree.get(old.id()).is_none()).then(|| {
                stopping(format!(
                    "Waiting for {} to stop, which still writes to the volume {name}.",
                    old.id()
                ))
            })
        })
    }
}
