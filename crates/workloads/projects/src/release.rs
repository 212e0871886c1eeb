//! Follows a deployed revision until it works, prunes what it has left behind, and keeps it for rollbacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_jobs::{Job, Schedule};
use proffer_marathon::project::Prune;
use proffer_marathon::{Edit, ParsedLabels, PathId, Service, Spec, Tree, Version, labels};
use serde::{Deserialize, Serialize};

use crate::bridges::is_bridge;
use crate::{Action, Fact, Observed, Revision, Supplied};

/// Without a health check, only an early exit shows that an instance does not work.
const SETTLE_MS: u64 = 1_000;

/// A revision whose services have all worked.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Release {
    /// That of the first revision with this content, which is its time.
    pub id: u64,
    /// That of the last one.
    pub(crate) confirmed: u64,
    /// With the digests of their images.
    pub services: Vec<Arc<Service>>,
    pub jobs: Vec<(Job, Vec<Schedule>)>,
    pub secrets: BTreeMap<String, Supplied>,
    /// Its jobs, and what else the project had then. A rollback prunes only the rest.
    pub spared: BTreeSet<PathId>,
    /// The service ports that its manifest named. The others were assigned.
    pub(crate) chosen_ports: BTreeSet<u16>,
    /// The volumes in which later revisions have replaced its read-only files.
    pub(crate) overwritten: BTreeSet<String>,
}

/// What a revision has deployed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Watch {
    pub(crate) services: BTreeMap<PathId, Version>,
    pub(crate) jobs: BTreeSet<String>,
    pub(crate) chosen_ports: BTreeSet<u16>,
}

fn needs_restart(old: &Service, new: &Service) -> bool {
    Spec::needs_restart(&old.spec, &new.spec) || old.has_other_image(new)
}

impl Release {
    pub(crate) fn of(group: &PathId, revision: &Revision, observed: Observed<'_>) -> Option<Self> {
        let (watch, id) = (revision.watch.as_ref()?, revision.status.id);
        let mut release =
            Self { id, confirmed: id, secrets: revision.secrets.supplied.clone(), ..Self::default() };
        release.chosen_ports.clone_from(&watch.chosen_ports);
        release
            .services
            .extend(watch.services.keys().filter_map(|id| observed.desired.tree().get(id)).cloned());
        let stays = |id: &str| !revision.status.to_prune.contains(id);
        let others = observed.services_of(group).map(|it| it.id());
        release
            .spared
            .extend(others.filter(|id| !watch.services.contains_key(*id) && stays(id.as_str())).cloned());
        for (job, spec) in observed.jobs_of(group).filter(|(job, _)| stays(job.id())) {
            release.spared.insert(spec.id().clone());
            if watch.jobs.contains(job.id()) {
                let schedules = job.record.schedules.iter().map(|it| it.schedule.clone()).collect();
                release.jobs.push((job.record.definition.job.clone(), schedules));
            }
        }
        Some(release)
    }

    pub(crate) fn has_content_of(&self, other: &Self) -> bool {
        let is_same = |(a, b): (&Arc<Service>, &Arc<Service>)| a.spec == b.spec && !a.has_other_image(b);
        self.services.len() == other.services.len()
            && self.services.iter().zip(&other.services).all(is_same)
            && (&self.jobs, &self.secrets) == (&other.jobs, &other.secrets)
    }

    /// Whether its services still have its configurations, at any size.
    pub fn is_in(&self, tree: &Tree) -> bool {
        self.services.iter().all(|own| {
            tree.get(own.id())
                .is_some_and(|it| !needs_restart(own, it) && own.spec.labels() == it.spec.labels())
        })
    }

    /// Its definitions, which ask for a new service port where another service was assigned theirs meanwhile.
    pub fn specs(&self, tree: &Tree) -> Vec<Spec> {
        let mut holders = BTreeMap::new();
        for service in tree.services().values() {
            holders.extend(service.spec.ports().iter().map(|port| (port.service_port, service.id())));
        }
        holders.retain(|number, _| !self.chosen_ports.contains(number));
        let spec = |service: &Arc<Service>| {
            let mut spec = service.spec.clone();
            let Spec::App(app) = &mut spec else { return spec };
            let defined = app.port_definitions.iter_mut().flatten().map(|it| &mut it.port);
            let mappings = app.container.iter_mut().flat_map(|it| it.port_mappings.iter_mut().flatten());
            for number in defined.chain(mappings.map(|it| &mut it.service_port)) {
                if holders.get(number).is_some_and(|id| *id != service.id()) {
                    *number = 0;
                }
            }
            spec
        };
        self.services.iter().map(spec).collect()
    }

    /// Writes the definitions of a rollback's stage with the release's images. One that is as in `tree` keeps its instances.
    pub fn restore(&self, specs: &[Spec], tree: &Tree, edit: &mut Edit) {
        for spec in specs.iter().cloned() {
            let Some(service) = self.services.iter().find(|it| it.id() == spec.id()) else { continue };
            if is_bridge(&spec, &service.spec) {
                edit.put(spec);
                for (container, digest) in
                    service.spec.tags().filter_map(|it| Some((it.container, service.digest(it.container)?)))
                {
                    edit.set_digest(service.id(), container.into(), digest.clone());
                }
            } else if tree.get(service.id()).is_some_and(|it| !needs_restart(service, it)) {
                edit.put(spec);
            } else {
                edit.restore(&Service { spec, ..Service::clone(service) });
            }
        }
    }
}

/// Whether the services work. The error says why they never will as this revision deployed them.
pub(crate) fn works(watch: &Watch, Observed { desired, actual, .. }: Observed<'_>) -> Result<bool, String> {
    let mut all = true;
    for (id, config) in &watch.services {
        let found = desired.tree().get(id).filter(|it| it.last_config_change_at == *config);
        let service = found.ok_or_else(|| format!("{id} was changed, reverted or removed meanwhile"))?;
        let is_idle = desired.exited(id).0 > 0 || service.spec.instances() == 0;
        all &= desired.deployment_of(id).is_none()
            && !desired.is_held(id)
            && (is_idle || actual.running(service).any(|it| it.serves(&service.spec)));
    }
    Ok(all)
}

/// What remains to do once all stages are complete.
pub(crate) fn plan(group: &PathId, revision: &Revision, observed: Observed<'_>) -> Option<Action> {
    let abandon = |why: String| Some(Action::Record(Fact::Abandoned(why)));
    let is_pruning = !revision.status.to_prune.is_empty();
    if revision.generation != observed.generation && (is_pruning || revision.watch.is_some()) {
        return abandon(crate::plan::RESTORED.into());
    }
    if let Some(watch) = &revision.watch {
        let projects_work = || revision.set.as_ref().map_or(Ok(true), |it| it.projects_work(&observed));
        match works(watch, observed).and_then(|own| Ok(projects_work()? && own)) {
            Err(why) => return abandon(why),
            // A later revision must find it kept, so this waits for nothing else.
            Ok(true) if !revision.has_worked && revision.set.is_none() => return Some(Action::KeepRelease),
            Ok(true) if !is_pruning => return Some(Action::Record(Fact::Concluded)),
            Ok(true) if has_settled(watch, observed) => {}
            _ if revision.prune == Prune::AtOnce => {}
            _ => return None,
        }
    }
    prune(group, revision, observed)
}

fn has_settled(watch: &Watch, Observed { desired, actual, now, .. }: Observed<'_>) -> bool {
    let services = watch.services.keys().filter_map(|id| desired.tree().get(id));
    let mut tasks = services
        .filter(|it| !it.spec.has_health_checks())
        .flat_map(|it| actual.running(it))
        .flat_map(|it| &it.tasks);
    tasks.all(|it| it.started_ms.is_some_and(|ms| ms.abs_diff(now) >= SETTLE_MS))
}

fn prune(group: &PathId, revision: &Revision, observed: Observed<'_>) -> Option<Action> {
    let wanted = &revision.status.to_prune;
    // A daemon of release 0.5 may have given it to another owner.
    let is_own = |labels: &ParsedLabels| match &revision.set {
        Some(set) => labels.get(labels::SET) == set.name.as_ref(),
        None => labels.settings().project.as_deref() == Some(&group.as_str()[1..]),
    };
    let services = wanted.iter().filter_map(|id| observed.desired.tree().services().get(id.as_str()));
    let services = Vec::from_iter(services.filter(|it| is_own(it.spec.labels())).map(|it| it.id().clone()));
    if !services.is_empty() {
        return Some(Action::Prune(services));
    }
    let find = |id: &String| observed.jobs.get(id).filter(|it| is_own(&it.record.definition.job.labels));
    if let Some(gone) = wanted.iter().find(|id| find(id).is_none()) {
        return Some(Action::Record(Fact::Pruned(gone.clone())));
    }
    let jobs = || wanted.iter().filter_map(find);
    let parents = BTreeSet::from_iter(jobs().flat_map(|it| it.record.definition.job.parents()));
    let job = jobs().find(|it| !parents.contains(it.id())).or_else(|| jobs().next())?;
    let (id, is_migration) = (job.id(), job.record.definition.job.labels.settings().project.is_some());
    if !is_migration || job.active.iter().all(|run| run.scheduled_ms.is_some()) {
        return Some(Action::PruneJob(id.into()));
    }
    let notice = format!("{id} is pruned once its run has ended; `proffer job stop {id}` stops it");
    (!revision.status.warnings.contains(&notice)).then_some(Action::Record(Fact::Notice(notice)))
}
