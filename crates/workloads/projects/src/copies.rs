//! Which definitions need which volumes of read-only files.

use std::collections::{BTreeMap, BTreeSet};

use proffer_marathon::project::FileCopy;
use proffer_marathon::{ParsedLabels, PathId, Spec, Tree, labels};

use crate::{Manifest, Observed, Release};

/// The copies that clients are uploading to, each with its content label.
pub type Uploads = BTreeMap<String, Option<String>>;

impl Manifest {
    pub fn copies(&self) -> Uploads {
        let all = self.stages.iter().flat_map(|it| it.work.specs()).flat_map(|it| mounted(it.labels()));
        all.map(|(name, content)| (name.clone(), content.cloned())).collect()
    }
}

/// The copies that a definition mounts, each with its content label.
pub(crate) fn mounted(labels: &ParsedLabels) -> impl Iterator<Item = (&String, Option<&String>)> {
    let copies = labels.settings().mounts.iter().filter(|it| FileCopy::stem(&it.volume).is_some());
    copies.map(|it| (&it.volume, labels.get(labels::CONTENT)))
}

impl Release {
    fn copies(&self) -> impl Iterator<Item = (&String, Option<&String>)> {
        let services = self.services.iter().map(|it| it.spec.labels());
        services.chain(self.jobs.iter().map(|(job, _)| &job.labels)).flat_map(mounted)
    }

    /// Its copies that `specs` mount with other files.
    pub(crate) fn clashes<'a>(&self, specs: impl Iterator<Item = &'a Spec>) -> BTreeSet<String> {
        let others = BTreeMap::from_iter(specs.flat_map(|it| mounted(it.labels())));
        let lost = self.copies().filter(|(name, content)| others.get(name).is_some_and(|it| it != content));
        lost.map(|(name, _)| name.clone()).collect()
    }

    /// The volumes that no longer have its read-only files. The client of release 0.5 overwrites them without notice.
    pub fn lost_copies(&self, group: &PathId, tree: &Tree) -> BTreeSet<String> {
        &self.overwritten | &self.clashes(tree.services_in(group).map(|it| &it.spec))
    }
}

impl Observed<'_> {
    /// Orders the project's copies by their last use. `volumes` has the agent of each volume of its role.
    pub fn copies(
        self,
        group: &PathId,
        mut volumes: BTreeMap<&str, u64>,
        uploads: &Uploads,
    ) -> Vec<FileCopy> {
        volumes.retain(|name, _| FileCopy::stem(name).is_some_and(|(project, _)| project == group.safe()));
        let pending = self.projects.get(group).into_iter().flat_map(|it| it.pending());
        let earlier = self.desired.earlier_configurations().map(|it| &it.spec);
        let live = (pending.chain(self.services_of(group).map(|it| &it.spec)))
            .chain(self.jobs_of(group).map(|(_, spec)| spec))
            .chain(earlier.filter(|it| it.id().parent() == *group));
        let released = (self.projects.releases(group).iter().rev())
            .flat_map(|it| it.copies().filter(|(name, _)| !it.overwritten.contains(*name)));
        let mut all = Vec::new();
        let uploaded = uploads.iter().map(|(name, content)| (name, content.as_ref()));
        let busy = live.flat_map(|it| mounted(it.labels())).chain(uploaded);
        for ((name, content), is_busy) in busy.map(|it| (it, true)).chain(released.map(|it| (it, false))) {
            let copy = |agent| FileCopy { volume: name.clone(), agent, content: content.cloned(), is_busy };
            all.extend(volumes.remove(name.as_str()).map(copy));
        }
        let unused =
            |(name, agent): (&str, u64)| FileCopy { volume: name.into(), agent, ..FileCopy::default() };
        all.extend(volumes.into_iter().map(unused));
        all
    }
}
