//! Accepts the revisions of projects. Their steps run with the daemon's rights, so all are authorized here.

use proffer_jobs::Definition;
use proffer_marathon::PathId;
use proffer_projects::{Manifest, Revision, Submission, Work};

use super::call::{Call, Kind};
use super::fault::{Fault, Reply, ok};
use super::jobs::require_launch;
use super::references::{self, Workload};

/// Replaces the project's revision. An equal one that has ended after `?since=`, or is active, is joined instead.
pub(super) async fn submit(call: &Call, group: PathId) -> Reply {
    let submission = Submission {
        request: serde_json::from_value(call.body()?).map_err(|error| Fault::new(400, error))?,
        author: call.access.author(),
        force: call.flag("force", false)?,
        generation: call.services.handle.generation(),
    };
    let revision = Revision::new(&group, submission)?;
    Box::pin(authorize(call, &revision.manifest)).await?;
    let since = call.parameter("since").and_then(|text| text.parse().ok()).unwrap_or(u64::MAX);
    let status =
        call.services.change_projects(move |all, _, now| all.submit(group, revision, since, now)).await?;
    call.services.submitted.notify_one();
    ok(&status)
}

/// The caller must be allowed each definition, even one that is deployed already.
async fn authorize(call: &Call, manifest: &Manifest) -> Result<(), Fault> {
    let (jobs, mut runs) = (call.services.jobs.snapshot(), Vec::new());
    for definition in manifest.migrations().map(|it| &it.definition) {
        require_launch(&call.access, definition)?;
        if let Some(old) = jobs.jobs.get(&definition.job.id) {
            require_launch(&call.access, &Definition::new(definition.job.clone(), old.role().clone()))?;
        }
        runs.push(Workload { replaces: true, ..Workload::of_job(definition) });
    }
    let target = super::change::target(&call.view, call.now, &call.access, |draft| {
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
    super::successors::check(call, &target.tree).await?;
    references::check(call, &runs).await?;
    match target.outage {
        Some(why) if !call.flag("force", false)? => Err(Fault::rule("/labels", why)),
        _ => Ok(()),
    }
}
