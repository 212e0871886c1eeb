//! The services and jobs that a project created, and that its manifest no longer has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_jobs::Entry;
use proffer_marathon::{PathId, Service, Spec};

use crate::{Manifest, Observed};

/// The services and jobs that have left a project.
#[derive(Debug, Default)]
pub struct Orphans {
    pub services: BTreeSet<PathId>,
    pub jobs: BTreeSet<String>,
    /// Those of `services` whose host directory or port another service takes, each with that stage and the conflict.
    pub replaced: BTreeMap<PathId, (usize, String)>,
}

/// The project's group may be a team's, with services from other sources, so only those with its label count.
fn is_member(group: &PathId, spec: &Spec) -> bool {
    spec.id().parent() == *group && spec.settings().project.as_deref() == Some(&group.as_str()[1..])
}

impl<'a> Observed<'a> {
    /// The services that the project has created.
    pub fn services_of(self, group: &'a PathId) -> impl Iterator<Item = &'a Arc<Service>> {
        self.desired.tree().services_in(group).filter(|it| is_member(group, &it.spec))
    }

    /// The jobs that the project has created, each also in the form of a service.
    pub fn jobs_of(self, group: &'a PathId) -> impl Iterator<Item = (&'a Entry, &'a Spec)> {
        let prefix: Arc<str> = String::from_iter(group.segments().flat_map(|it| [it, "."])).into();
        let near =
            self.jobs.entries.range(prefix.clone()..).take_while(move |(id, _)| id.starts_with(&*prefix));
        let all = near.filter_map(|(_, it)| Some((&**it, &it.record.definition.meaning().ok()?.0)));
        all.filter(|(_, spec)| is_member(group, spec))
    }
}

impl Manifest {
    /// Leaves out the services and jobs in `spared`, and those of roles that the author does not see.
    pub fn orphans(
        &self,
        group: &PathId,
        spared: &BTreeSet<PathId>,
        observed: Observed<'_>,
        sees: impl Fn(&str) -> bool,
    ) -> Orphans {
        let has_left = |id: &PathId, role: &str| !spared.contains(id) && sees(role);
        let mut orphans = Orphans::default();
        let apps = BTreeSet::from_iter(self.apps().map(|(_, it)| it.id()));
        for old in observed.services_of(group).map(|it| &it.spec) {
            if has_left(old.id(), old.role()) && !apps.contains(old.id()) {
                orphans.services.insert(old.id().clone());
                orphans.replaced.extend(self.conflict(old, observed).map(|it| (old.id().clone(), it)));
            }
        }
        let jobs = BTreeSet::from_iter(self.migrations().map(|it| it.definition.job.id.as_str()));
        let left = observed.jobs_of(group).filter(|(job, spec)| has_left(spec.id(), job.role().as_str()));
        orphans.jobs.extend(left.map(|(job, _)| job.id()).filter(|id| !jobs.contains(id)).map(str::to_owned));
        orphans
    }

    fn conflict(&self, old: &Spec, observed: Observed<'_>) -> Option<(usize, String)> {
        let (id, ports) = (old.id(), old.claimed_ports());
        let is_writer = |spec: &Spec| spec.pinned_directories().next().is_some();
        self.apps().find_map(|(stage, new)| {
            let is_added =
                is_writer(old) && is_writer(new) && observed.desired.tree().get(new.id()).is_none();
            let why = match old.common_directory(new).filter(|_| is_added) {
                Some(path) => format!("{} would write to {} together with {id}", new.id(), path.display()),
                None => format!("port {} is used by {id}", ports.intersection(&new.claimed_ports()).next()?),
            };
            Some((stage, why))
        })
    }
}
