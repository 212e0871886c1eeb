//! The planning function.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_deployments::{Actual, Desired};
use proffer_jobs::{Entry, Jobs, TaskName, Tasks};
use proffer_marathon::{Edit, PathId};

use crate::{Fact, Migration, Projects, Revision, Stage, Work, handover, release, secrets, sets};

pub(crate) const RESTORED: &str = "the masters were restored from a backup";

/// Everything that a plan depends on.
#[derive(Clone, Copy, Debug)]
pub struct Observed<'a> {
    pub projects: &'a Projects,
    pub desired: &'a Desired,
    pub actual: &'a Actual,
    pub jobs: &'a Jobs,
    pub tasks: &'a Tasks,
    /// The masters' generation, which a restore increases.
    pub generation: u16,
    pub now: u64,
}

/// A write that the daemon makes for a project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Give a secret the value of the revision's copy, and record [`Fact::Published`].
    PublishSecret(String),
    /// Record [`Fact::Settled`]. With `restore`, first give the secret that copy's value, if it has one of `published`.
    SettleSecret {
        name: String,
        restore: Option<String>,
        published: BTreeSet<String>,
    },
    Suspend(Vec<PathId>),
    /// Scale a suspended service to its earlier size.
    Resume(PathId, u32),
    Remove(Vec<PathId>),
    /// Deploy the stage's services. The same deployment removes others, so that cancelling it restores them.
    Deploy {
        remove: Vec<PathId>,
    },
    /// Define the stage's job, and record [`Fact::Defined`].
    DefineJob,
    StartJob(String),
    /// Store the stage's jobs, and record [`Fact::Complete`].
    StoreJobs,
    /// Define this job of the release that is restored, without running it, and record [`Fact::JobRestored`].
    RestoreJob(usize),
    /// Call [`Projects::keep_release`].
    KeepRelease,
    Prune(Vec<PathId>),
    PruneJob(String),
    Record(Fact),
}

/// The next action for one project.
#[derive(Clone, Debug)]
pub struct Step {
    pub group: PathId,
    pub revision: Arc<Revision>,
    pub action: Action,
}

impl Step {
    /// Whether nothing has replaced this step since it was planned.
    pub fn is_due(&self, observed: &Observed<'_>) -> bool {
        plan(&self.group, observed)
            .is_some_and(|now| Arc::ptr_eq(&now.revision, &self.revision) && now.action == self.action)
    }

    /// Whether it needs its author's current grants. The others only undo or record what the author was allowed to do.
    pub fn needs_grants(&self) -> bool {
        !matches!(
            self.action,
            Action::Resume(..) | Action::SettleSecret { .. } | Action::KeepRelease | Action::Record(_)
        )
    }

    /// What to record if the step is refused; `None` if it must be retried.
    pub fn refused(&self, why: String) -> Option<Fact> {
        let is_active = self.revision.status.is_active();
        self.needs_grants().then_some(if is_active { Fact::Refused(why) } else { Fact::NotPruned(why) })
    }

    /// Suspends, resumes or removes the services that the action names.
    pub fn resize(&self, edit: &mut Edit) {
        match &self.action {
            Action::Suspend(ids) => ids.iter().for_each(|id| _ = edit.scale(id, 0)),
            Action::Resume(id, instances) => _ = edit.scale(id, *instances),
            Action::Remove(ids) | Action::Prune(ids) => ids.iter().for_each(|id| _ = edit.remove(id)),
            _ => {}
        }
    }
}

/// `None` while the project waits or has nothing to do.
pub fn plan(group: &PathId, observed: &Observed<'_>) -> Option<Step> {
    let revision = observed.projects.get(group)?;
    let action = match revision.stage() {
        None => handover::plan(group, &revision.suspended, observed)
            .or_else(|| release::plan(group, revision, *observed))
            .or_else(|| secrets::plan(group, revision, observed.desired)),
        Some(_) if revision.generation != observed.generation => Some(fail(RESTORED.into())),
        Some(_) if let Some(set) = &revision.awaited_set => {
            sets::await_turn(group, observed.projects.get(set).map(Arc::as_ref))
        }
        Some(stage) => advance(group, revision, stage, observed),
    };
    Some(Step { action: action?, group: group.clone(), revision: Arc::clone(revision) })
}

pub(crate) fn fail(why: String) -> Action {
    Action::Record(Fact::Failed(why))
}

fn advance(group: &PathId, revision: &Revision, stage: &Stage, observed: &Observed<'_>) -> Option<Action> {
    if let Some(name) = revision.secrets.unpublished.keys().next() {
        return Some(Action::PublishSecret(name.clone()));
    }
    if revision.restores.as_ref().is_some_and(|it| revision.restored_jobs < it.jobs.len()) {
        return Some(Action::RestoreJob(revision.restored_jobs));
    }
    if revision.status.changes.contains_key(&revision.status.done) {
        return await_services(revision, observed);
    }
    let (desired, tree) = (observed.desired, observed.desired.tree());
    let running = stage.suspend.iter().filter(|id| tree.get(id).is_some_and(|it| it.spec.instances() > 0));
    let running = Vec::from_iter(running.cloned());
    if !running.is_empty() {
        return Some(Action::Suspend(running));
    }
    if stage.suspend.iter().any(|id| desired.deployment_of(id).is_some()) {
        return None;
    }
    let remove = stage.remove.iter().chain(sets::handed_over(group, revision, observed));
    let remove = Vec::from_iter(remove.filter(|id| tree.get(id).is_some()).cloned());
    match &stage.work {
        Work::Services(specs, _) => {
            // A standby of release 0.5 accepts writes without ending a set.
            let is_newer = |id: &&PathId| {
                revision
                    .set
                    .as_ref()
                    .zip(tree.get(id))
                    .is_some_and(|(set, it)| it.last_config_change_at > set.basis)
            };
            let changed = specs.iter().map(|it| it.id()).find(is_newer);
            Some(changed.map_or(Action::Deploy { remove }, |id| fail(format!("{id} was changed meanwhile"))))
        }
        Work::Job(_) if !remove.is_empty() => Some(Action::Remove(remove)),
        Work::Job(job) => run(revision, job, observed),
        Work::Project(group) => revision.set.as_ref()?.await_project(group, observed),
        Work::Definitions(_) => Some(Action::StoreJobs),
    }
}

fn await_services(
    revision: &Revision,
    observed @ Observed { desired, actual, .. }: &Observed<'_>,
) -> Option<Action> {
    if revision
        .set
        .as_ref()
        .is_some_and(|it| !it.waits || sets::awaits_promotion(revision.deployed.keys(), observed))
    {
        return Some(Action::Record(Fact::Complete));
    }
    let mut is_complete = true;
    for (id, &(config, has_instances)) in &revision.deployed {
        let found = desired.tree().get(id);
        let Some(service) =
            found.filter(|it| (it.last_config_change_at, it.spec.instances() > 0) == (config, has_instances))
        else {
            return Some(fail(format!("{id} was changed, reverted or removed meanwhile")));
        };
        let (has_exited, mut running) = (desired.exited(id).0 > 0, actual.running(service));
        is_complete &= if revision.request.only_started.contains(id) {
            has_exited || running.count() >= service.spec.instances() as usize
        } else {
            desired.deployment_of(id).is_none()
                && (has_exited || !has_instances || running.any(|it| it.serves(&service.spec)))
        };
    }
    is_complete.then_some(Action::Record(Fact::Complete))
}

/// The number of the job's last run is stored before the next is started, so a failover never repeats a migration.
fn run(revision: &Revision, job: &Migration, observed: &Observed<'_>) -> Option<Action> {
    let id = &job.definition.job.id;
    let entry = observed.jobs.get(id);
    if let Some((_, started)) = revision.status.runs.get(&revision.status.done) {
        let Some(run) = entry.and_then(|it| it.run(started)) else {
            return Some(fail(format!("the job {id} was removed")));
        };
        return match run.failure.as_ref().filter(|_| !job.may_fail) {
            Some(why) => Some(fail(format!("run {started} of {id} failed: {why}"))),
            None => run.ended_ms.map(|_| Action::Record(Fact::Complete)),
        };
    }
    if let Some(own) = revision.last_run.and_then(|last| entry?.runs().find(|run| run.number > last)) {
        return Some(Action::Record(Fact::Started { job: id.clone(), run: own.id.to_string() }));
    }
    match other_migration(job, observed) {
        Some(notice) if revision.status.warnings.contains(&notice) => None,
        Some(notice) => Some(Action::Record(Fact::Notice(notice))),
        None if revision.last_run.is_none() => Some(Action::DefineJob),
        None => Some(Action::StartJob(id.clone())),
    }
}

/// Describes a migration of the same project that still runs. An earlier revision may have given it another name.
fn other_migration(job: &Migration, Observed { jobs, tasks, .. }: &Observed<'_>) -> Option<String> {
    let own = &job.definition.job;
    let prefix: Arc<str> = own.id[..=own.id.rfind('.')?].into();
    let project = &own.labels.settings().project;
    let is_migration = |it: &&Entry| {
        let is_sibling = project.is_some()
            && it.record.definition.job.labels.settings().project == *project
            && *it.role() == job.definition.role;
        it.active.iter().any(|run| it.id() == own.id || (is_sibling && run.scheduled_ms.is_none()))
    };
    let near = jobs.entries.range(prefix.clone()..).take_while(|(id, _)| id.starts_with(&*prefix));
    if let Some(id) = near.map(|(_, it)| &**it).find(is_migration).map(Entry::id) {
        return Some(format!("waiting for the earlier run of {id}; `proffer job stop {id}` stops it"));
    }
    // A removed job's tasks outlive it by their grace period. Those on a lost agent may never report their end.
    let near = tasks.by_name.range(TaskName { job: prefix.clone(), ..TaskName::default() }..);
    let mut near = near.take_while(|(name, _)| name.job.starts_with(&*prefix));
    let (name, _) = near.find(|(name, task)| {
        !name.job[prefix.len()..].contains('.')
            && !task.has_ended()
            && task.status.state != proffer_types::TaskState::Unreachable
            && jobs.get(&name.job).and_then(|it| it.run(&name.run)).is_none()
    })?;
    Some(format!("waiting for a task of the removed job {} to stop", name.job))
}
