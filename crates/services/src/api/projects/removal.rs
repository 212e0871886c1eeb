//! Removes a group, with the jobs and revisions of its Compose projects. With `?networks=true`, their networks follow once they
//! are empty. Volumes and secrets stay.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_client::networks::{NamedNetwork, is_customized};
use proffer_marathon::{PathId, Spec, team_of};
use proffer_types::access::Permission;

use super::{ProjectCall, project_of, role_of, secrets, spec_of};
use crate::Services;
use crate::api::call::Call;
use crate::api::change::Outcome;
use crate::api::fault::Fault;
use crate::api::groups;
use crate::api::jobs::JobCall;

/// How long a network's last task is waited for.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(in crate::api) struct Parts {
    pub jobs: Vec<String>,
    /// As `TEAM/NAME`. They are removed in the background.
    pub networks: Vec<String>,
}

fn is_inside(group: &PathId, spec: &Spec) -> bool {
    project_of(spec).is_some_and(|it| it == *group || it.is_child_of(group))
}

/// Whether there is such a group, or a project whose first job has not let it create a service.
pub(in crate::api) fn finds(call: &Call, group: &PathId) -> bool {
    let has_revision = || call.view.projects.inside(group).iter().any(|it| call.access.changes_project(it));
    let has_job = || JobCall::new(call).visible().filter_map(spec_of).any(|it| is_inside(group, it));
    groups::find(call, group).is_ok()
        || (call.view.desired.tree().get(group).is_none() && (has_revision() || has_job()))
}

pub(in crate::api) async fn remove(call: &Call, group: PathId) -> Result<Outcome, Fault> {
    let takes_networks = call.flag("networks", false)?;
    let mut outcome = match groups::find(call, &group) {
        Ok(_) => groups::remove(call, group.clone()).await?,
        Err(_) => call.deploy(true, |_| Ok(())).await?,
    };
    if !call.is_dry_run() {
        for project in call.view.projects.inside(&group).iter().filter(|it| call.access.changes_project(it)) {
            Box::pin(forget(ProjectCall::new(call, project, &role_of(project)?)?)).await?;
        }
        // A revision may just have defined a job.
        call.services.jobs.flush().await?;
    }
    let (jobs, mut parts) = (JobCall::new(call), Parts::default());
    let own = Vec::from_iter(
        jobs.visible().filter_map(|job| Some((job.id(), spec_of(job).filter(|it| is_inside(&group, it))?))),
    );
    if call.is_dry_run() {
        outcome.warnings.extend(own.iter().map(|(id, _)| format!("the job {id} is stopped and removed too")));
        return Ok(outcome);
    }
    for (id, _) in &own {
        match jobs.remove(id, true).await {
            Ok(_) => parts.jobs.push((*id).into()),
            Err(fault) => outcome.warnings.push(format!("job {id} is kept: {}", fault.text())),
        }
    }
    let specs = outcome.old.services_in(&group).map(|it| &it.spec).chain(own.iter().map(|(_, spec)| *spec));
    let projects =
        specs.filter_map(|it| project_of(it).filter(|project| takes_networks && joins(it, project)));
    let (projects, mut doomed) = (BTreeSet::from_iter(projects), Vec::new());
    let all = if projects.is_empty() { Vec::new() } else { call.networks().await.unwrap_or_default() };
    for project in projects {
        let Some(network) = network_of(&all, &project) else { continue };
        let (name, full) = (&network.name, format!("{}/{}", network.team, network.name));
        let denial = call.access.require_in_role(Permission::ChangeNetworks, &role_of(&project)?).err();
        match denial.map(|it| it.text()).or_else(|| objection(&call.services, &all, network, &project)) {
            Some(why) => outcome
                .warnings
                .push(format!("network {name} is kept: {why}; `proffer network remove {full}` removes it")),
            None => {
                parts.networks.push(full);
                doomed.push(project);
            }
        }
    }
    let (services, runtime) = (call.services.clone(), tokio::runtime::Handle::current());
    // On a thread, because the futures of `AdminClient` are not `Send`.
    tokio::task::spawn_blocking(move || {
        runtime.block_on(Box::pin(async {
            tokio::select! {
                _ = futures_util::future::join_all(doomed.iter().map(|it| remove_network(&services, it))) => {}
                () = services.ended() => {}
                () = tokio::time::sleep(STOP_TIMEOUT) => {}
            }
        }));
    });
    Ok(Outcome { parts: Some(parts), ..outcome })
}

/// Deletes the revision, the releases and the hidden copies of secrets, unless a newer revision has been accepted.
async fn forget(project: ProjectCall<'_>) -> Result<(), Fault> {
    let ProjectCall { call, group, .. } = project;
    let _lock = call.services.locks.hold(group).await;
    let (known, own) = (call.view.projects.get(group).map(|it| it.status.id), group.clone());
    let forgotten = call.services.change_projects(move |all, _, _| {
        if all.get(&own).map(|it| it.status.id) == known {
            all.forget(&own);
        }
    });
    forgotten.await?;
    if call.services.identities.get(group).await.is_some_and(|it| !it.secrets.is_empty()) {
        secrets::sweep(project).await;
    }
    Ok(())
}

fn joins(spec: &Spec, project: &PathId) -> bool {
    spec.network() == Some(project.name()) && team_of(spec.role()) == project.top().name()
}

fn network_of<'a>(all: &'a [NamedNetwork], project: &PathId) -> Option<&'a NamedNetwork> {
    all.iter().find(|it| it.team == project.top().name() && it.name == project.name())
}

/// Why a project's network must stay. The masters would let it be removed under an idle job or a suspended service.
fn objection(
    services: &Services,
    all: &[NamedNetwork],
    network: &NamedNetwork,
    project: &PathId,
) -> Option<String> {
    let (view, jobs) = (services.view(), services.jobs.snapshot());
    let service = view.desired.tree().services().values().find(|it| joins(&it.spec, project));
    let job = jobs.jobs.all().find(|it| spec_of(it).is_some_and(|it| joins(it, project)));
    let user = service.map(|it| it.id().to_string()).or_else(|| job.map(|it| format!("the job {}", it.id())));
    let settings = "it has rules or settings that adding the project would not restore";
    user.map(|it| format!("{it} uses it")).or_else(|| is_customized(network, all).then(|| settings.into()))
}

async fn remove_network(services: &Services, project: &PathId) {
    let admin = &services.jobs.admin;
    loop {
        let lock = services.locks.hold(project).await;
        let Ok(all) = admin.networks().await else { return };
        let Some(network) = network_of(&all, project) else { return };
        // The project may have been added again.
        if services.view().projects.get(project).is_some()
            || objection(services, &all, network, project).is_some()
        {
            return;
        }
        if network.tasks == 0
            && admin.remove_network(&format!("{}/{}", network.team, network.name)).await.is_ok()
        {
            return;
        }
        drop(lock);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
