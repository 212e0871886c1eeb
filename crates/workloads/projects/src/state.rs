//! All projects, and the writes that change them. The newest accepted write wins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_deployments::{Deployment, Desired};
use proffer_marathon::project::Rollout;
use proffer_marathon::status::Changed;
use proffer_marathon::{PathId, Spec, Tree};

use crate::handover::Suspension;
use crate::{Action, Fact, Manifest, Observed, Release, Revision, Step, release};

/// How many releases of a project are kept.
const RELEASES_MAX: usize = 10;

type ByGroup<T> = Arc<BTreeMap<PathId, Arc<T>>>;

/// The state of each project, by group. A clone shares everything.
#[derive(Clone, Debug, Default)]
pub struct Projects {
    /// The newest.
    revisions: ByGroup<Revision>,
    /// Oldest first.
    releases: ByGroup<Vec<Arc<Release>>>,
}

/// The records to write or delete.
fn writes<'a, T>(old: &'a ByGroup<T>, new: &'a ByGroup<T>) -> Vec<(&'a PathId, Option<&'a T>)> {
    if Arc::ptr_eq(old, new) {
        return Vec::new();
    }
    let changed = new.iter().filter(|(group, new)| old.get(*group).is_none_or(|it| !Arc::ptr_eq(it, new)));
    let removed = old.keys().filter(|group| !new.contains_key(*group));
    changed.map(|(group, it)| (group, Some(&**it))).chain(removed.map(|group| (group, None))).collect()
}

/// An accepted change of services.
#[derive(Debug)]
pub struct Write<'a> {
    pub before: &'a Desired,
    pub after: &'a Tree,
    pub deployment: &'a Deployment,
    /// The services that it names or changes.
    pub named: &'a BTreeSet<PathId>,
}

impl Projects {
    pub fn load(stored: BTreeMap<PathId, Revision>, releases: BTreeMap<PathId, Vec<Arc<Release>>>) -> Self {
        let parse = |(group, mut revision): (PathId, Revision)| {
            match Manifest::parse(&group, &revision.request) {
                Ok(manifest) => revision.manifest = Arc::new(manifest),
                // Another release may have accepted it.
                Err(invalid) => revision.record(Fact::Failed(invalid.to_string())),
            }
            (group, Arc::new(revision))
        };
        Self {
            revisions: Arc::new(stored.into_iter().map(parse).collect()),
            releases: Arc::new(releases.into_iter().map(|(group, all)| (group, Arc::new(all))).collect()),
        }
    }

    pub fn get(&self, group: &PathId) -> Option<&Arc<Revision>> {
        self.revisions.get(group)
    }

    pub fn all(&self) -> impl Iterator<Item = (&PathId, &Arc<Revision>)> {
        self.revisions.iter()
    }

    /// Oldest first.
    pub fn releases(&self, group: &PathId) -> &[Arc<Release>] {
        self.releases.get(group).map_or(&[], |all| all)
    }

    pub fn changed_revisions<'a>(&'a self, old: &'a Self) -> Vec<(&'a PathId, Option<&'a Revision>)> {
        writes(&old.revisions, &self.revisions)
    }

    pub fn changed_releases<'a>(&'a self, old: &'a Self) -> Vec<(&'a PathId, Option<&'a Vec<Arc<Release>>>)> {
        writes(&old.releases, &self.releases)
    }

    /// The newest release, unless a later revision or a user has changed the project.
    pub fn current_release(&self, group: &PathId, tree: &Tree) -> Option<&Arc<Release>> {
        let id = self.get(group)?.status.id;
        self.releases(group).last().filter(|it| it.confirmed == id && it.is_in(tree))
    }

    /// The release that a rollback restores by default.
    pub fn previous_release(&self, group: &PathId, tree: &Tree) -> Option<&Arc<Release>> {
        self.releases(group).iter().nth_back(usize::from(self.current_release(group, tree).is_some()))
    }

    /// The hidden copy that the tasks of a definition get in place of the secret `name` of `role`.
    pub fn secret_copy(&self, spec: &Spec, role: &str, name: &str) -> Option<&String> {
        let secrets = &self.get(&spec.id().parent())?.secrets;
        secrets.copy_for(spec, name).filter(|_| spec.id().top().name() == role)
    }

    /// The hidden copies that a project still needs.
    pub fn secret_copies(&self, group: &PathId) -> BTreeSet<&String> {
        let released = self.releases(group).iter().flat_map(|it| it.secrets.values()).map(|it| &it.copy);
        self.get(group).into_iter().flat_map(|it| it.secrets.copies()).chain(released).collect()
    }

    fn get_mut(&mut self, group: &PathId) -> Option<&mut Revision> {
        Arc::make_mut(&mut self.revisions).get_mut(group).map(Arc::make_mut)
    }

    /// Replaces the project's revision. An equal one is joined instead, if it is active or its id is above `since`.
    pub fn submit(
        &mut self,
        group: PathId,
        mut new: Revision,
        since: u64,
        observed: Observed<'_>,
    ) -> Rollout {
        self.keep_release(&group, observed);
        new.status.id = observed.now;
        if let Some(last) = self.get(&group) {
            if last.digest == new.digest && (last.status.is_active() || last.status.id > since) {
                return last.status.clone();
            }
            new.status.id = observed.now.max(last.status.id + 1);
            new.suspended.clone_from(&last.suspended);
            new.secrets.displaced.clone_from(&last.secrets.displaced);
        }
        new.secrets.displace(&group, &new.manifest, observed.desired);
        let status = new.status.clone();
        Arc::make_mut(&mut self.revisions).insert(group, Arc::new(new));
        status
    }

    /// Keeps the newest revision as a release, if it works. That is read here, because images' digests arrive with commits.
    pub fn keep_release(&mut self, group: &PathId, observed: Observed<'_>) {
        let deployed = self.get(group).filter(|it| !it.status.is_active() && !it.has_worked);
        let works = |it: &&Arc<Revision>| {
            it.watch.as_ref().is_some_and(|it| release::works(it, observed) == Ok(true))
        };
        let Some(mut new) = deployed.filter(works).and_then(|it| Release::of(group, it, observed)) else {
            return;
        };
        let all = Arc::make_mut(Arc::make_mut(&mut self.releases).entry(group.clone()).or_default());
        if let Some(same) = all.pop_if(|last| last.has_content_of(&new)) {
            new.id = same.id;
        }
        all.push(Arc::new(new));
        all.drain(..all.len().saturating_sub(RELEASES_MAX));
        self.get_mut(group).expect("it was just read").has_worked = true;
    }

    pub fn record(&mut self, group: &PathId, fact: Fact) {
        if let Some(revision) = self.get_mut(group) {
            revision.record(fact);
        }
    }

    /// Records a write that the planner has asked for.
    pub fn record_step(&mut self, step: &Step, write: &Write<'_>, mut changed: Changed) {
        let Some(revision) = self.get_mut(&step.group) else { return };
        match &step.action {
            Action::Suspend(ids) => {
                let all = ids.iter().filter_map(|id| Some((id.clone(), Suspension::new(write.before, id)?)));
                revision.suspended.extend(all);
            }
            Action::Deploy { remove } => {
                // Clients report removals separately.
                changed.services.retain(|id| remove.iter().all(|it| it.as_str() != id));
                revision.record_deployment(write.after, changed);
            }
            Action::Prune(ids) => {
                revision.status.kept_volumes.extend(changed.kept_volumes);
                ids.iter().for_each(|id| revision.record(Fact::Pruned(id.to_string())));
            }
            _ => {}
        }
    }

    /// Ends the revisions that could undo a user's write. Returns a warning for each.
    pub fn overrule(&mut self, write: &Write<'_>, may_change: impl Fn(&PathId) -> bool) -> Vec<String> {
        let (author, mut warnings) = (&write.deployment.author, Vec::new());
        for id in write.named {
            let group = id.parent();
            let Some(revision) = self.get(&group).cloned() else { continue };
            let (old, new) = (write.before.tree().get(id), write.after.get(id));
            let joins = old.is_none() && new.is_some_and(|it| it.spec.settings().project.is_some());
            if revision.manifest.services.contains(id) || (joins && may_change(&group)) {
                let verb = if new.is_some() { "changed" } else { "removed" };
                warnings.extend(self.end(&group, format!("{author} has {verb} {id} meanwhile")));
            }
            if new.is_some() {
                warnings.extend(self.spare(&group, id.as_str(), author));
            }
            // The user has chosen its size, or has confirmed the size of 0.
            let [before, after] = [old, new].map(|it| it.map(|it| it.spec.instances()));
            let is_sized = write.deployment.reverts.is_none() && (old == new || before != after);
            if is_sized && revision.suspended.contains_key(id) {
                self.record(&group, Fact::Released(vec![id.clone()]));
            }
        }
        for removed in write.deployment.groups().filter(|id| write.after.group(id).is_none()) {
            for group in self.inside(removed).into_iter().filter(&may_change) {
                warnings.extend(self.end(&group, format!("{author} has removed {removed} meanwhile")));
            }
        }
        warnings
    }

    /// The project whose revision could still define, run or prune this job.
    pub fn of_job(&self, job: &str) -> Option<PathId> {
        let group: PathId = job.rsplit_once('.')?.0.replace('.', "/").parse().ok()?;
        let revision = self.get(&group)?;
        let restored = revision.restores.iter().flat_map(|it| &it.jobs).map(|(it, _)| it);
        let mut own = revision.manifest.migrations().map(|it| &it.definition.job).chain(restored);
        (own.any(|it| it.id == job) || revision.status.to_prune.contains(job)).then_some(group)
    }

    /// Keeps a revision from undoing a user's write to a job. Returns a warning.
    pub fn overrule_job(&mut self, job: &str, author: &str) -> Option<String> {
        let group = self.of_job(job)?;
        let why = format!("{author} has changed or removed the job {job} meanwhile");
        self.spare(&group, job, author).or_else(|| self.end(&group, why))
    }

    /// Keeps a service or job that a user has written from being pruned. Returns a warning.
    fn spare(&mut self, group: &PathId, id: &str, author: &str) -> Option<String> {
        self.get(group).filter(|it| it.status.to_prune.contains(id))?;
        let status = &mut self.get_mut(group)?.status;
        status.to_prune.remove(id);
        status.warnings.push(format!("{id} is not pruned, because {author} has changed it meanwhile"));
        Some(format!("this change keeps the project {group} from pruning {id}"))
    }

    /// Deletes a project's revision and releases.
    pub fn forget(&mut self, group: &PathId) {
        Arc::make_mut(&mut self.revisions).remove(group);
        Arc::make_mut(&mut self.releases).remove(group);
    }

    /// The projects that are in a group, or are that group.
    pub fn inside(&self, outer: &PathId) -> Vec<PathId> {
        let near = self.revisions.range(outer.clone()..).map(|(group, _)| group);
        let near = near.take_while(|group| group.as_str().starts_with(outer.as_str()));
        near.filter(|group| *group == outer || group.is_child_of(outer)).cloned().collect()
    }

    fn end(&mut self, group: &PathId, why: String) -> Option<String> {
        self.get(group).filter(|it| it.status.is_active())?;
        self.record(group, Fact::Failed(why));
        Some(format!(
            "this change ends the unfinished deployment of the project {group}; add it again to continue"
        ))
    }
}
