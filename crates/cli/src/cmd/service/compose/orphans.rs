//! The services and jobs that a project created, and that its files no longer have.

use std::collections::BTreeSet;

use proffer_compose::{Project, job_id};
use proffer_jobs::status::JobDetail;
use proffer_marathon::status::{Changed, ServiceDetail};
use proffer_marathon::{Labels, ParsedLabels, PathId};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cmd::service::api::{self, request};
use crate::cmd::{Cluster, job};
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

#[derive(Default)]
pub(super) struct Orphans {
    services: Vec<PathId>,
    jobs: Vec<String>,
}

/// `None` if the object has been removed meanwhile.
async fn call<T: DeserializeOwned>(
    cluster: &Cluster,
    method: &str,
    route: &str,
) -> Result<Option<T>, Failure> {
    match api::call(cluster, request(method, route)).await {
        Err(failure) if failure.code == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl Orphans {
    /// The project's group may be a team's, with services from other sources, so only those with its label count.
    pub(super) async fn find(cluster: &Cluster, project: &Project) -> Result<Self, Failure> {
        // From the labels, because an older daemon sends no `project`.
        let is_own = |labels: &Labels| {
            ParsedLabels::from(labels.clone()).settings().project.as_deref() == Some(project.name())
        };
        let wanted =
            BTreeSet::from_iter(project.apps().chain(project.jobs()).filter_map(|it| it["id"].as_str()));
        let mut orphans = Self::default();
        for id in api::services(cluster).await?.iter().filter_map(|service| service.id.parse::<PathId>().ok())
        {
            if id.parent() == project.group
                && !wanted.contains(id.as_str())
                && !project.inactive.contains(&id)
            {
                let detail: Option<ServiceDetail> = call(cluster, "GET", &format!("services{id}")).await?;
                orphans.services.extend(detail.filter(|it| is_own(&it.labels)).map(|_| id));
            }
        }
        let (group, inactive) =
            (job_id(&project.group), BTreeSet::from_iter(project.inactive.iter().map(job_id)));
        let jobs = match job::jobs(cluster).await {
            // An older daemon has no jobs, which matters only to a project that has some.
            Err(failure) if failure.code == Code::Failed && project.jobs().next().is_none() => Vec::new(),
            other => other?,
        };
        for id in jobs.into_iter().map(|job| job.id) {
            let is_inside = id.rsplit_once('.').is_some_and(|(parent, _)| parent == group);
            if is_inside && !wanted.contains(id.as_str()) && !inactive.contains(&id) {
                let detail: Option<JobDetail> = call(cluster, "GET", &format!("jobs/{id}")).await?;
                orphans.jobs.extend(detail.filter(|it| is_own(&it.labels)).map(|_| id));
            }
        }
        Ok(orphans)
    }

    pub(super) fn ids(&self) -> Vec<String> {
        self.services.iter().map(PathId::to_string).chain(self.jobs.iter().cloned()).collect()
    }

    pub(super) fn warn(&self) {
        for id in self.ids() {
            tell!("proffer: warning: {} is no longer in the project; --prune removes it", clean(&id));
        }
    }

    /// Returns the volumes that are kept.
    pub(super) async fn remove(&self, cluster: &Cluster) -> Result<Vec<String>, Failure> {
        let mut kept = Vec::new();
        for id in &self.services {
            let changed: Option<Changed> =
                call(cluster, "DELETE", &format!("services{id}?force=true")).await?;
            kept.extend(changed.into_iter().flat_map(|it| it.kept_volumes));
        }
        for id in &self.jobs {
            call::<Value>(cluster, "DELETE", &format!("jobs/{id}?stop=true")).await?;
        }
        Ok(kept)
    }
}
