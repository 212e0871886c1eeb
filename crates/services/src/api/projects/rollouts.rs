//! Accepts revisions, also those that the client of release 0.5 has prepared.

use std::sync::Arc;

use proffer_jobs::Definition;
use proffer_marathon::PathId;
use proffer_marathon::project::{Rollout, RolloutRequest};
use proffer_projects::{Manifest, Revision, Submission, Work};

use super::{ProjectCall, body, steps};
use crate::View;
use crate::api::call::{Call, Kind};
use crate::api::fault::{Fault, Reply, ok};
use crate::api::jobs::require_launch;
use crate::api::references::{self, Workload};
use crate::api::{change, successors};

/// An equal revision that is active, or whose id is above this, is joined and not repeated.
pub(super) fn since(call: &Call) -> u64 {
    call.parameter("since").and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

pub(super) fn submission(call: &Call, request: RolloutRequest) -> Result<Submission, Fault> {
    Ok(Submission {
        request,
        shown_author: call.access.author(),
        author: Some(call.access.principal()),
        force: call.flag("force", false)?,
        generation: call.services.handle.generation(),
        ..Submission::default()
    })
}

/// Replaces the project's revision. With `expected`, only if its services are still as in that state.
pub(super) async fn accept(
    project: ProjectCall<'_>,
    revision: Revision,
    since: u64,
    expected: Option<Arc<View>>,
) -> Result<Rollout, Fault> {
    let (services, group) = (project.call.services.clone(), project.group.clone());
    let accepted = project.call.services.change_projects(move |all, view, now| {
        require_free(view, &group)?;
        let versions = |view: &View| {
            Vec::from_iter(view.desired.tree().services_in(&group).map(|it| (it.id().clone(), it.version)))
        };
        if expected.is_some_and(|it| versions(&it) != versions(view)) {
            return Err(Fault::new(
                412,
                "nothing was deployed, because a service of the project was changed meanwhile",
            ));
        }
        Ok(steps::observe(&services, view, |observed| {
            all.submit(group, revision, since, proffer_projects::Observed { now, ..observed })
        }))
    });
    let status = accepted.await??;
    project.call.services.submitted.notify_one();
    Ok(status)
}

/// The revisions of projects and sets share their ids.
pub(super) fn require_free(view: &View, group: &PathId) -> Result<(), Fault> {
    match view.projects.get(group).is_some_and(|it| it.set.is_some()) {
        true => Err(Fault::conflict(
            format!("the name {group} is reserved"),
            "choose another name for the project",
        )),
        false => Ok(()),
    }
}

/// `::rollout`
pub(super) async fn submit(project: ProjectCall<'_>) -> Reply {
    let call = project.call;
    let revision = Revision::new(project.group, submission(call, body(call)?)?)?;
    Box::pin(authorize(call, &revision.manifest)).await?;
    let _lock = call.services.locks.hold(project.group).await;
    ok(&accept(project, revision, since(call), None).await?)
}

/// Otherwise a job would be refused only after the stages before it.
pub(super) async fn authorize_jobs(call: &Call, manifest: &Manifest) -> Result<(), Fault> {
    let (jobs, mut runs) = (call.services.jobs.snapshot(), Vec::new());
    for definition in manifest.migrations().map(|it| &it.definition) {
        require_launch(&call.access, definition)?;
        if let Some(old) = jobs.jobs.get(&definition.job.id) {
            require_launch(&call.access, &Definition::new(definition.job.clone(), old.role().clone()))?;
        }
        runs.push(Workload { replaces: true, ..Workload::of_job(definition) });
    }
    references::check(call, &runs).await.map(drop)
}

/// The caller must be allowed each definition, even one that is deployed already.
async fn authorize(call: &Call, manifest: &Manifest) -> Result<(), Fault> {
    let target = change::target(&call.view, call.now, &call.access, |draft| {
        for stage in &manifest.stages {
            for id in stage.suspend.iter().chain(&stage.remove) {
                draft.existing(Kind::Any, id)?;
            }
            stage.remove.iter().for_each(|id| _ = draft.edit.remove(id));
            let Work::Services(specs, _) = &stage.work else { continue };
            for spec in specs {
                call.access.require(spec.role())?;
                call.access.require_for_tasks(&crate::task_spec::needs(spec)?)?;
                draft.put(spec.clone())?;
            }
        }
        Ok(())
    })?;
    // Otherwise the stage would be refused only after the migration.
    successors::check(call, &target.tree).await?;
    authorize_jobs(call, manifest).await?;
    match target.outage {
        Some(why) if !call.flag("force", false)? => Err(Fault::rule("/labels", why)),
        _ => Ok(()),
    }
}
