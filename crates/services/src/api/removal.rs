//! Removes a group, with the jobs and rollouts of its Compose projects. With `?networks=true`, their networks follow once they
//! are empty. The CLI removes those itself, so that it can report the result.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_client::networks::is_customized;
use proffer_marathon::{PathId, Spec, team_of};

use super::call::Call;
use super::change::Outcome;
use super::fault::Fault;
use super::jobs::JobCall;
use super::projects::{project_of, spec_of};
use crate::Services;

/// How long a network's last task is waited for.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn remove(call: &Call, group: PathId) -> Result<Outcome, Fault> {
    let takes_networks = call.flag("networks", false)?;
    let mut outcome = super::groups::remove(call, group.clone()).await?;
    // The removal has ended the projects' revisions, but one of them may just have defined a job.
    call.services.jobs.flush().await?;
    let jobs = JobCall::new(call);
    let is_inside = |spec| project_of(spec).is_some_and(|it| it == group || it.is_child_of(&group));
    let ids = jobs.visible().filter(|job| spec_of(job).is_some_and(is_inside)).map(|job| job.id());
    if call.is_dry_run() {
        outcome.warnings.extend(ids.map(|id| format!("the job {id} is stopped and removed too")));
        return Ok(outcome);
    }
    let (removed, access) = (group.clone(), call.access.clone());
    call.services
        .change_projects(move |all, _, _| all.forget(&removed, |it| access.changes_project(it)))
        .await?;
    for id in ids {
        let failure = jobs.remove(id, true).await.err();
        outcome.warnings.extend(failure.map(|fault| format!("job {id} is kept: {}", fault.text())));
    }
    let projects = outcome
        .old
        .services_in(&group)
        .filter_map(|it| project_of(&it.spec).filter(|project| joins(&it.spec, project)));
    let projects = BTreeSet::from_iter(
        projects.filter(|it| takes_networks && call.access.changes_networks(it.top().name())),
    );
    let (services, runtime) = (call.services.clone(), tokio::runtime::Handle::current());
    // On a thread, because the futures of `AdminClient` are not `Send`.
    tokio::task::spawn_blocking(move || {
        runtime.block_on(Box::pin(async {
            tokio::select! {
                _ = futures_util::future::join_all(projects.iter().map(|it| remove_network(&services, it))) => {}
                () = services.ended() => {}
                () = tokio::time::sleep(STOP_TIMEOUT) => {}
            }
        }));
    });
    Ok(outcome)
}

fn joins(spec: &Spec, project: &PathId) -> bool {
    spec.network() == Some(project.name()) && team_of(spec.role()) == project.top().name()
}

async fn remove_network(services: &Services, project: &PathId) {
    let (admin, team) = (&services.jobs.admin, project.top());
    while let Ok(all) = admin.networks().await {
        let (view, jobs) = (services.view(), services.jobs.snapshot());
        let mut specs = view
            .desired
            .tree()
            .services()
            .values()
            .map(|it| &it.spec)
            .chain(jobs.jobs.all().filter_map(spec_of));
        let Some(network) = all.iter().find(|it| it.team == team.name() && it.name == project.name()) else {
            return;
        };
        // The masters would let it be removed under an idle job or a suspended service.
        if is_customized(network, &all) || specs.any(|spec| joins(spec, project)) {
            return;
        }
        if network.tasks == 0
            && admin.remove_network(&format!("{}/{}", network.team, network.name)).await.is_ok()
        {
            return;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
