//! The services and jobs that a project created, and that its files no longer have.

use std::collections::{BTreeMap, BTreeSet};

use proffer_compose::{Project, job_id};
use proffer_jobs::status::JobDetail;
use proffer_marathon::status::{Changed, ServiceDetail};
use proffer_marathon::{Labels, ParsedLabels, PathId, Spec, parse_app};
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
    /// Those of `services` whose host directory or port another service takes, each with the conflict.
    replaced: BTreeMap<PathId, String>,
    /// The same, each with the step that replaces it.
    pub(super) deferred: BTreeMap<PathId, usize>,
}

fn claimed_ports(app: &Value, group: &PathId) -> BTreeSet<proffer_marathon::FixedPort> {
    parse_app(app, group).map(|it| Spec::from(it.0).claimed_ports()).unwrap_or_default()
}

/// The app, if it is pinned to a host directory.
fn writer(app: &Value, group: &PathId) -> Option<Spec> {
    Some(Spec::from(parse_app(app, group).ok()?.0)).filter(|spec| spec.pinned_directories().next().is_some())
}

/// `None` if the object has been removed meanwhile.
pub(super) async fn call<T: DeserializeOwned>(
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
        let services = api::services(cluster).await?;
        let existing = BTreeSet::from_iter(services.iter().filter_map(|it| it.id.parse::<PathId>().ok()));
        let writers = project.apps().filter_map(|app| writer(app, &project.group));
        let added = Vec::from_iter(writers.filter(|spec| !existing.contains(spec.id())));
        let ports = |app: &Value| claimed_ports(app, &project.group);
        let wanted_ports = project.apps().flat_map(ports).collect();
        for id in existing {
            if id.parent() == project.group
                && !wanted.contains(id.as_str())
                && !project.inactive.contains(&id)
            {
                let detail: Option<ServiceDetail> = call(cluster, "GET", &format!("services{id}")).await?;
                let Some(detail) = detail.filter(|it| is_own(&it.labels)) else { continue };
                let (old, held) = (writer(&detail.definition, &project.group), ports(&detail.definition));
                let successor =
                    added.iter().find_map(|new| Some((new.id(), old.as_ref()?.common_directory(new)?)));
                let conflict = match successor {
                    Some((new, path)) => {
                        Some(format!("{new} would write to {} together with {id}", path.display()))
                    }
                    None => held
                        .intersection(&wanted_ports)
                        .next()
                        .map(|port| format!("port {port} is used by {id}")),
                };
                if let Some(conflict) = conflict {
                    let takes = |app: &Value| {
                        successor.is_some_and(|(new, _)| app["id"] == new.as_str())
                            || !ports(app).is_disjoint(&held)
                    };
                    orphans.deferred.insert(id.clone(), project.step_of(takes).unwrap_or(0));
                    orphans.replaced.insert(id.clone(), conflict);
                }
                orphans.services.push(id);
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

    pub(super) fn replaced_ids(&self) -> Vec<String> {
        self.replaced.keys().map(PathId::to_string).collect()
    }

    /// The parameters with which a dry run assumes that the replaced services are removed, and takes new services for renamed ones.
    pub(super) fn query(&self, prune: bool) -> String {
        let prunes = (prune && !self.services.is_empty()).then_some("&prunes=true");
        self.replaced.keys().flat_map(|id| ["&remove=", id.as_str()]).chain(prunes).collect()
    }

    pub(super) fn warn(&self) {
        for id in self.ids() {
            tell!("proffer: warning: {} is no longer in the project; --prune removes it", clean(&id));
        }
    }

    /// Refuses what looks like a rename without `--prune`, which would run both services on one directory or port.
    pub(super) fn check_kept(&self) -> Result<(), Failure> {
        let Some((old, conflict)) = self.replaced.first_key_value() else { return Ok(()) };
        let what = format!("{}, which is no longer in the project", clean(conflict));
        Err(Failure::new(Code::Conflict, what)
            .next(format!("add --prune to stop {old} first, or keep it in the file to run both")))
    }

    /// Returns the volumes that are kept.
    pub(super) async fn remove_rest(&self, cluster: &Cluster) -> Result<Vec<String>, Failure> {
        let mut kept = Vec::new();
        for id in self.services.iter().filter(|id| !self.replaced.contains_key(*id)) {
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
