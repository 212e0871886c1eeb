//! All projects, and the writes that change them. The newest accepted write wins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_deployments::{Deployment, Desired};
use proffer_marathon::project::Rollout;
use proffer_marathon::status::Changed;
use proffer_marathon::{PathId, Spec, Tree};

use crate::handover::Suspension;
use crate::{Action, Fact, Manifest, Observed, Release, Revision, Step, release, revision};

/// How many releases of a project are kept.
const RELEASES_MAX: usize = 10;
/// A team's ended sets are kept for their clients to read: this many, and all that are younger than this.
const ENDED_SETS_MAX: usize = 8;
const ENDED_SET_MS: u64 = 60_000;

type ByGroup<T> = Arc<BTreeMap<PathId, Arc<T>>>;

/// The state of each project, by group. The revision of a set has an id of its own in place of a group.
/// A clone shares everything.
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

/// The ids of the services and jobs that a revision has yet to write.
fn members(revision: &Revision) -> impl Iterator<Item = &str> {
    revision.manifest.services.iter().map(PathId::as_str).chain(revision.manifest.jobs().map(String::as_str))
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
            match revision::parse(&group, &revision.request, revision.set.as_deref()) {
                Ok(manifest) => revision.manifest = Arc::new(manifest),
                Err(_) if !revision.status.is_active() => {}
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
                let status = last.status.clone();
                if last.awaited_set.is_some() {
                    self.get_mut(&group).expect("it was just read").awaited_set = new.awaited_set;
                }
                return status;
            }
            new.status.id = observed.now.max(last.status.id + 1);
            new.suspended.clone_from(&last.suspended);
            new.secrets.displaced.clone_from(&last.secrets.displaced);
        }
        new.secrets.displace(&group, &new.manifest, observed.desired);
        self.supersede(&new);
        let status = new.status.clone();
        Arc::make_mut(&mut self.revisions).insert(group, Arc::new(new));
        status
    }

    /// Accepts the revision of a set, and those of its projects as by [`submit`](Self::submit). Returns its id, in `team`.
    pub fn submit_set(
        &mut self,
        team: &PathId,
        mut new: Revision,
        projects: Vec<(Revision, u64)>,
        observed: Observed<'_>,
    ) -> PathId {
        let own = self.revisions.iter().filter(|(id, it)| it.set.is_some() && id.parent() == *team);
        let ended = own.filter(|(_, it)| it.is_settled()).rev().skip(ENDED_SETS_MAX);
        let expired = ended.filter(|(_, it)| it.status.id + ENDED_SET_MS < observed.now);
        Vec::from_iter(expired.map(|(id, _)| id.clone())).iter().for_each(|id| self.forget(id));

        let mut ids =
            (observed.now..).map(|it| PathId::parse(&format!("set--{it}"), team).expect("it is valid"));
        let id = ids.find(|id| self.get(id).is_none()).expect("only finitely many are taken");
        let set = Arc::make_mut(new.set.as_mut().expect("it is the revision of a set"));
        set.basis = observed.desired.tree().version();
        for ((group, accepted), (mut revision, since)) in set.projects.iter_mut().zip(projects) {
            revision.awaited_set = Some(id.clone());
            *accepted = self.submit(group.clone(), revision, since, observed).id;
        }
        self.submit(id.clone(), new, u64::MAX, observed);
        id
    }

    /// Ends the revisions under other ids that could undo a new one. Only a set shares members with others.
    fn supersede(&mut self, new: &Revision) {
        let (author, own) = (&new.status.author, new.set.as_deref());
        let is_rival = |id: &PathId, it: &Revision| match own {
            Some(set) => set.projects.iter().all(|(group, _)| group != id),
            None => it.set.is_some(),
        };
        let rivals = self.revisions.iter().filter(|(id, it)| !it.is_settled() && is_rival(id, it));
        for (id, old) in Vec::from_iter(rivals.map(|(id, it)| (id.clone(), Arc::clone(it)))) {
            let is_replaced = own.is_some_and(|own| match &old.set {
                Some(earlier) => own.replaces(earlier),
                None => own.disowns(&old),
            });
            if is_replaced {
                let why = format!("{author} has applied the set again meanwhile");
                self.record(
                    &id,
                    if old.status.is_active() { Fact::Failed(why) } else { Fact::Abandoned(why) },
                );
                continue;
            }
            let (wanted, unwanted) = (BTreeSet::from_iter(members(new)), &new.status.to_prune);
            let shared = members(&old).find(|it| wanted.contains(it) || unwanted.contains(*it));
            if let Some(member) = shared {
                self.end(&id, format!("{author} has changed or removed {member} meanwhile"));
            }
            wanted.into_iter().for_each(|member| _ = self.spare(&id, member, author));
        }
    }

    /// The sets that still have something to do.
    fn pending_sets(&self) -> impl Iterator<Item = (&PathId, &Arc<Revision>)> {
        self.revisions.iter().filter(|(_, it)| it.set.is_some() && !it.is_settled())
    }

    /// Notes which releases lose their read-only files to a manifest. This must precede its upload.
    pub fn overwrite_copies(&mut self, group: &PathId, manifest: &Manifest) {
        let specs = || manifest.stages.iter().flat_map(|it| it.work.specs());
        let lost =
            Vec::from_iter(self.releases(group).iter().map(|it| &it.clashes(specs()) - &it.overwritten));
        for (index, lost) in lost.into_iter().enumerate().filter(|(_, it)| !it.is_empty()) {
            let all = Arc::make_mut(&mut self.releases).get_mut(group).expect("it was just read");
            Arc::make_mut(&mut Arc::make_mut(all)[index]).overwritten.extend(lost);
        }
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
                revision.status.kept_volumes.append(&mut changed.kept_volumes);
                revision.status.prune_deployment = changed.deployment;
                ids.iter().for_each(|id| revision.record(Fact::Pruned(id.to_string())));
            }
            _ => {}
        }
    }

    /// Ends the revisions that could undo a user's write. Returns a warning for each.
    pub fn overrule(&mut self, write: &Write<'_>, may_change: impl Fn(&PathId) -> bool) -> Vec<String> {
        let (author, mut warnings) = (&write.deployment.author, Vec::new());
        let sets = Vec::from_iter(self.pending_sets().map(|(id, _)| id.clone()));
        let holders = |id: &PathId| sets.iter().cloned().chain([id.parent()]);
        for (id, group) in write.named.iter().flat_map(|id| holders(id).map(move |group| (id, group))) {
            let Some(revision) = self.get(&group).cloned() else { continue };
            let (old, new) = (write.before.tree().get(id), write.after.get(id));
            let joins = revision.set.is_none()
                && old.is_none()
                && new.is_some_and(|it| it.spec.settings().project.is_some());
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
            let has_member = |it: &Revision| it.manifest.services.iter().any(|id| id.is_child_of(removed));
            let sets = self.pending_sets().filter(|(_, it)| may_change(removed) && has_member(it));
            let sets = Vec::from_iter(sets.map(|(id, _)| id.clone()));
            for group in self.inside(removed).into_iter().filter(&may_change).chain(sets) {
                warnings.extend(self.end(&group, format!("{author} has removed {removed} meanwhile")));
            }
        }
        warnings
    }

    /// The revisions that could still define, run or prune this job, as far as a user's write to it may end them.
    pub fn of_job(&self, job: &str, may_change: impl Fn(&PathId) -> bool) -> Vec<PathId> {
        let group =
            job.rsplit_once('.').and_then(|(group, _)| group.replace('.', "/").parse::<PathId>().ok());
        let project = group.filter(may_change).and_then(|it| self.revisions.get_key_value(&it));
        let all = project.into_iter().chain(self.pending_sets());
        all.filter(|(_, it)| it.defines_job(job) || it.status.to_prune.contains(job))
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Keeps a revision from undoing a user's write to a job. Returns a warning.
    pub fn overrule_job(&mut self, group: &PathId, job: &str, author: &str) -> Option<String> {
        let why = format!("{author} has changed or removed the job {job} meanwhile");
        let defines = self.get(group)?.defines_job(job);
        self.spare(group, job, author).or_else(|| defines.then(|| self.end(group, why))?)
    }

    /// Keeps a service or job that a user has written from being pruned. Returns a warning.
    fn spare(&mut self, group: &PathId, id: &str, author: &str) -> Option<String> {
        let title = self.get(group).filter(|it| it.status.to_prune.contains(id))?.title(group);
        let status = &mut self.get_mut(group)?.status;
        status.to_prune.remove(id);
        status.warnings.push(format!("{id} is not pruned, because {author} has changed it meanwhile"));
        Some(format!("this change keeps {title} from pruning {id}"))
    }

    /// Deletes a project's revision and releases.
    pub fn forget(&mut self, group: &PathId) {
        Arc::make_mut(&mut self.revisions).remove(group);
        Arc::make_mut(&mut self.releases).remove(group);
    }

    /// The projects that are in a group, or are that group.
    pub fn inside(&self, outer: &PathId) -> Vec<PathId> {
        let near =
            self.revisions.range(outer.clone()..).filter(|(_, it)| it.set.is_none()).map(|(group, _)| group);
        let near = near.take_while(|group| group.as_str().starts_with(outer.as_str()));
        near.filter(|group| *group == outer || group.is_child_of(outer)).cloned().collect()
    }

    fn end(&mut self, group: &PathId, why: String) -> Option<String> {
        let revision = self.get(group).filter(|it| it.status.is_active())?;
        let (title, verb) = (revision.title(group), if revision.set.is_some() { "apply" } else { "add" });
        self.record(group, Fact::Failed(why));
        Some(format!("this change ends the unfinished deployment of {title}; {verb} it again to continue"))
    }
}
