//! All projects, and the writes that change them. The newest accepted write wins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_deployments::{Deployment, Desired};
use proffer_marathon::project::Rollout;
use proffer_marathon::status::Changed;
use proffer_marathon::{PathId, Tree};

use crate::handover::Suspension;
use crate::{Action, Fact, Manifest, Revision, Step};

/// The newest revision of each project, by group. A clone shares everything.
#[derive(Clone, Debug, Default)]
pub struct Projects(Arc<BTreeMap<PathId, Arc<Revision>>>);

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
    pub fn load(stored: BTreeMap<PathId, Revision>) -> Self {
        let parse = |(group, mut revision): (PathId, Revision)| {
            match Manifest::parse(&group, &revision.request) {
                Ok(manifest) => revision.manifest = Arc::new(manifest),
                // Another release may have accepted it.
                Err(invalid) => revision.record(Fact::Failed(invalid.to_string())),
            }
            (group, Arc::new(revision))
        };
        Self(Arc::new(stored.into_iter().map(parse).collect()))
    }

    pub fn get(&self, group: &PathId) -> Option<&Arc<Revision>> {
        self.0.get(group)
    }

    pub fn all(&self) -> impl Iterator<Item = (&PathId, &Arc<Revision>)> {
        self.0.iter()
    }

    /// The records to write or delete.
    pub fn writes_since<'a>(&'a self, old: &'a Self) -> Vec<(&'a PathId, Option<&'a Revision>)> {
        if Arc::ptr_eq(&self.0, &old.0) {
            return Vec::new();
        }
        let changed = self.all().filter(|(group, new)| old.get(group).is_none_or(|it| !Arc::ptr_eq(it, new)));
        let removed = old.0.keys().filter(|group| self.get(group).is_none());
        changed.map(|(group, it)| (group, Some(&**it))).chain(removed.map(|group| (group, None))).collect()
    }

    fn get_mut(&mut self, group: &PathId) -> Option<&mut Revision> {
        Arc::make_mut(&mut self.0).get_mut(group).map(Arc::make_mut)
    }

    /// Replaces the project's revision. An equal one is joined instead, if it is active or its id is above `since`.
    pub fn submit(&mut self, group: PathId, mut new: Revision, since: u64, now: u64) -> Rollout {
        new.status.id = now;
        if let Some(last) = self.get(&group) {
            if last.digest == new.digest && (last.status.is_active() || last.status.id > since) {
                return last.status.clone();
            }
            new.status.id = now.max(last.status.id + 1);
            new.suspended.clone_from(&last.suspended);
        }
        let status = new.status.clone();
        Arc::make_mut(&mut self.0).insert(group, Arc::new(new));
        status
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

    /// The project whose active revision has this job.
    pub fn of_job(&self, job: &str) -> Option<PathId> {
        let group: PathId = job.rsplit_once('.')?.0.replace('.', "/").parse().ok()?;
        self.get(&group)?.manifest.migrations().any(|it| it.definition.job.id == job).then_some(group)
    }

    /// Ends the revision that could undo a user's write to a job. Returns a warning.
    pub fn overrule_job(&mut self, job: &str, author: &str) -> Option<String> {
        self.end(&self.of_job(job)?, format!("{author} has changed or removed the job {job} meanwhile"))
    }

    /// Deletes the ended revisions in a group that was removed.
    pub fn forget(&mut self, removed: &PathId, may_change: impl Fn(&PathId) -> bool) {
        for group in self.inside(removed).into_iter().filter(may_change) {
            if !self.0[&group].status.is_active() {
                Arc::make_mut(&mut self.0).remove(&group);
            }
        }
    }

    fn inside(&self, outer: &PathId) -> Vec<PathId> {
        let near = self.0.range(outer.clone()..).map(|(group, _)| group);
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
