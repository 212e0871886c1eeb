//! Reads where a project's services run, so that its jobs can follow them.

use std::collections::BTreeSet;

use proffer_compose::{Placement, Project, Site, Step, Unplaced};
use proffer_marathon::status::ServiceDetail;
use proffer_marathon::{PathId, Spec, parse_app};
use serde_json::Value;

use super::orphans::call;
use crate::cmd::Cluster;
use crate::cmd::service::api;
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

/// `None` if the jobs cannot miss a host directory.
pub(super) struct Sites(Option<Placement>);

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

impl Sites {
    /// Refuses a job that cannot be placed, before anything is changed.
    pub(super) async fn check(cluster: &Cluster, project: &Project) -> Result<Self, Failure> {
        let placement = Placement::of(project).map_err(|it| Failure::new(Code::Usage, it.to_string()))?;
        let Some(mut placement) = placement else { return Ok(Self(None)) };
        // An account that may not list the agents has to assume several.
        let agents = cluster.admin.agents().await.unwrap_or_default();
        if BTreeSet::from_iter(agents.iter().map(|it| &it.hostname)).len() == 1 {
            return Ok(Self(None));
        }
        observe(cluster, project, &mut placement).await?;
        for (index, step) in project.steps.iter().enumerate() {
            if let (Step::Run(job), Site::Unpinned) = (step, placement.site(index, 0).map_err(refusal)?) {
                tell!(
                    "proffer: warning: each run of {} can write to another agent's directory; choose the agent in \
                     x-proffer.run.placement",
                    job["id"].as_str().unwrap_or_default()
                );
            }
        }
        Ok(Self(Some(placement)))
    }

    /// The job of `step` with its constraint. The earlier steps must be complete.
    pub(super) async fn place(
        &mut self,
        cluster: &Cluster,
        project: &Project,
        step: usize,
        job: &Value,
    ) -> Result<Value, Failure> {
        let Some(placement) = &mut self.0 else { return Ok(job.clone()) };
        observe(cluster, project, placement).await?;
        Ok(placement.site(step, step).map_err(refusal)?.constrain(job))
    }
}
