//! Reads where a project's services run, so that its jobs can follow them.

use std::collections::BTreeSet;

use proffer_compose::{Placement, Project, Site, Step, Unplaced};
use proffer_marathon::project::RolloutRequest;
use proffer_marathon::status::ServiceDetail;
use proffer_marathon::{PathId, Spec, parse_app};

use super::orphans::call;
use crate::cmd::Cluster;
use crate::cmd::service::api;
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

fn refusal(Unplaced { cause, remedy }: Unplaced) -> Failure {
    Failure::new(Code::Conflict, clean(&cause)).next(remedy)
}

async fn observe(cluster: &Cluster, project: &Project, placement: &mut Placement) -> Result<(), Failure> {
    for service in api::services(cluster).await? {
        if !service.id.parse::<PathId>().is_ok_and(|id| id.parent() == project.group) {
            continue;
        }
        let detail: Option<ServiceDetail> = call(cluster, "GET", &format!("services{}", service.id)).await?;
        let Some(ServiceDetail { definition, tasks, .. }) = detail else { continue };
        let Ok(spec) = parse_app(&definition, &project.group).map(|it| Spec::from(it.0)) else { continue };
        if spec.settings().project.as_deref() == Some(project.name()) {
            // Only an instance that has started is pinned.
            let started = tasks.into_iter().filter(|it| it.started_ms.is_some() && !it.host.is_empty());
            placement.observe(spec, started.map(|it| it.host).collect());
        }
    }
    Ok(())
}

/// The project's steps, with the constraints that are known already. Refuses a job that cannot be placed.
pub(super) async fn place(cluster: &Cluster, project: &Project) -> Result<RolloutRequest, Failure> {
    let mut request = RolloutRequest {
        steps: project.steps.clone(),
        only_started: project.only_started.clone(),
        optional: project.optional.clone(),
        ..RolloutRequest::default()
    };
    let placement = Placement::of(project).map_err(|it| Failure::new(Code::Usage, it.to_string()))?;
    let Some(mut placement) = placement else { return Ok(request) };
    // An account that may not list the agents has to assume several.
    let agents = cluster.admin.agents().await.unwrap_or_default();
    if BTreeSet::from_iter(agents.iter().map(|it| &it.hostname)).len() == 1 {
        return Ok(request);
    }
    observe(cluster, project, &mut placement).await?;
    for (index, step) in request.steps.iter_mut().enumerate() {
        let Step::Run(job) = step else { continue };
        match placement.site(index, 0).map_err(refusal)? {
            Site::Unpinned => tell!(
                "proffer: warning: each run of {} can write to another agent's directory; choose the agent in \
                 x-proffer.run.placement",
                job["id"].as_str().unwrap_or_default()
            ),
            Site::Pending => _ = request.unplaced.insert(index),
            site => *job = site.constrain(job),
        }
    }
    Ok(request)
}
