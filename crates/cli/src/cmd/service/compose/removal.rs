//! The jobs and networks that are removed with their Compose projects.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_compose::job_id;
use proffer_jobs::status::JobDetail;
use proffer_marathon::status::ServiceDetail;
use proffer_marathon::{Labels, ParsedLabels, PathId};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::orphans::call;
use crate::cmd::service::api;
use crate::cmd::{Cluster, job};
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

/// How long the command waits for the last task in a network.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(in crate::cmd::service) struct Parts {
    pub(in crate::cmd::service) jobs: Vec<String>,
    /// Each with its team.
    networks: BTreeSet<(String, String)>,
}

/// The group of the project that created a service or a job.
fn project(labels: Labels) -> Option<PathId> {
    PathId::parse(ParsedLabels::from(labels).settings().project.as_ref()?, &PathId::root()).ok()
}

fn joins(task: &Value, network: &str) -> bool {
    let names = task["networks"].as_array().into_iter().flatten().filter_map(|it| it["name"].as_str());
    names.filter_map(|it| it.rsplit('/').next()).any(|it| it == network)
}

impl Parts {
    /// The parts of the projects that are in `group`, or are that group.
    pub(in crate::cmd::service) async fn find(cluster: &Cluster, group: &PathId) -> Result<Self, Failure> {
        let mut parts = Self::default();
        for id in api::members(cluster, group).await? {
            let detail: Option<ServiceDetail> = call(cluster, "GET", &format!("services{id}")).await?;
            if let Some(detail) = detail
                && project(detail.labels) == Some(id.parent())
            {
                parts.add_network(&id.parent(), &detail.definition);
            }
        }
        let jobs = match job::jobs(cluster).await {
            // An older daemon has no jobs.
            Err(failure) if matches!(failure.code, Code::Failed | Code::Denied) => Vec::new(),
            other => other?,
        };
        let prefix = format!("{}.", job_id(group));
        for id in jobs.into_iter().map(|it| it.id).filter(|id| id.starts_with(&prefix)) {
            let detail: Option<JobDetail> = call(cluster, "GET", &format!("jobs/{id}")).await?;
            if let Some(detail) = detail
                && let Some(project) = project(detail.labels)
                && (project == *group || project.parent() == *group)
            {
                parts.add_network(&project, &detail.definition["run"]);
                parts.jobs.push(id);
            }
        }
        Ok(parts)
    }

    fn add_network(&mut self, project: &PathId, task: &Value) {
        let team = project.segments().next().filter(|_| joins(task, project.name()));
        self.networks.extend(team.map(|team| (team.to_owned(), project.name().to_owned())));
    }

    /// Returns those that it has removed.
    pub(in crate::cmd::service) async fn remove_jobs(
        &self,
        cluster: &Cluster,
    ) -> Result<Vec<&String>, Failure> {
        let mut removed = Vec::new();
        for id in &self.jobs {
            match call::<Value>(cluster, "DELETE", &format!("jobs/{id}?stop=true")).await {
                Ok(_) => removed.push(id),
                Err(failure) if failure.code == Code::Unavailable => return Err(failure),
                Err(failure) => tell!("proffer: warning: job {} is kept: {}", clean(id), failure.what),
            }
        }
        Ok(removed)
    }

    /// The services of `group` have been removed.
    pub(in crate::cmd::service) async fn remove_networks(&self, cluster: &Cluster, group: &PathId) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        for (team, name) in &self.networks {
            match remove_network(cluster, group, (team, name), deadline).await {
                Ok(true) if !cluster.quiet => tell!("network {name} removed"),
                Ok(_) => {}
                Err(failure) => tell!(
                    "proffer: warning: network {name} is kept: {}; `proffer network remove {team}/{name}` removes it",
                    failure.what
                ),
            }
        }
    }
}

/// Returns whether it existed.
async fn remove_network(
    cluster: &Cluster,
    group: &PathId,
    (team, name): (&str, &str),
    deadline: Instant,
) -> Result<bool, Failure> {
    let keep = |why: &str| Err(Failure::new(Code::Conflict, clean(why)));
    if let Some(user) = other_user(cluster, group, (team, name)).await? {
        return keep(&format!("{user} uses it"));
    }

    loop {
        let all = cluster.admin.networks().await?;
        let Some(network) = all.iter().find(|it| it.team == team && it.name == name) else {
            return Ok(false);
        };
        if proffer_client::networks::is_customized(network, &all) {
            return keep("it has rules or settings that adding the project would not restore");
        } else if network.tasks == 0 {
            cluster.admin.remove_network(&format!("{team}/{name}")).await?;
            return Ok(true);
        } else if Instant::now() > deadline {
            return keep("tasks still run in it");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The masters would let the network be removed under an idle job or a suspended service.
async fn other_user(
    cluster: &Cluster,
    removed: &PathId,
    (team, name): (&str, &str),
) -> Result<Option<String>, Failure> {
    let is_own = |role: &str| role.split('/').next() == Some(team);
    let prefix = format!("{removed}/");
    for service in
        api::services(cluster).await?.into_iter().filter(|it| is_own(&it.role) && !it.id.starts_with(&prefix))
    {
        let route = format!("services/{}", service.id.trim_start_matches('/'));
        let detail: Option<ServiceDetail> = call(cluster, "GET", &route).await?;
        if detail.is_some_and(|it| joins(&it.definition, name)) {
            return Ok(Some(service.id));
        }
    }
    for job in job::jobs(cluster).await?.into_iter().filter(|it| is_own(&it.role)) {
        let detail: Option<JobDetail> = call(cluster, "GET", &format!("jobs/{}", job.id)).await?;
        if detail.is_some_and(|it| joins(&it.definition["run"], name)) {
            return Ok(Some(format!("the job {}", job.id)));
        }
    }
    Ok(None)
}
