//! Plans a project's volumes. Its team may not list the agents itself.

use std::collections::BTreeMap;

use proffer_client::volumes::Volume;
use proffer_cluster::{Fit, Requirement};
use proffer_deployments::project::Project;
use proffer_deployments::{Actual, Group};
use proffer_jobs::{Definition, Zones, parse_job};
use proffer_marathon::project::{StoragePlan, StorageRequest};
use proffer_marathon::{Spec, parse_app};
use proffer_types::{Quantities, Role, features, level};

use super::{ProjectCall, cluster_version, observe};
use crate::api::call::Call;
use crate::api::fault::Fault;
use crate::api::references::{self, Workload};
use crate::task_spec;

/// Returns the plan, and all volumes. With `ignores_limit`, an earlier request has checked the role's limit.
pub(super) async fn plan(
    ProjectCall { call, group, role }: ProjectCall<'_>,
    request: &StorageRequest,
    ignores_limit: bool,
) -> Result<(StoragePlan, Vec<Volume>), Fault> {
    let (mut apps, mut jobs) = (Vec::new(), Vec::new());
    for app in &request.apps {
        apps.push(Spec::from(parse_app(app, group)?.0));
    }
    for job in &request.jobs {
        let definition = Definition::new(parse_job(job, None, &Zones::none())?.job, role.clone());
        jobs.push(definition.meaning().map_err(Clone::clone)?.0.clone());
    }
    let parts = Group { apps: apps.iter().collect(), jobs: jobs.iter().collect() };
    let ((actual, rows), version) = (observe(call).await?, cluster_version(call).await?);
    for spec in parts.members() {
        // The plan reveals where a part's data is.
        call.access.require(spec.role())?;
        call.view.desired.tree().get(spec.id()).map_or(Ok(()), |old| call.access.require(old.spec.role()))?;
        task_spec::needs(spec)?;
        check_features(spec, &actual, version)?;
    }
    let tree = call.view.desired.tree();
    let others = Vec::from_iter(
        tree.services()
            .values()
            .map(|it| &it.spec)
            .filter(|it| it.id().parent() != *group && it.role() == role.as_str()),
    );
    check_exclusive(&parts, &others, &rows)?;
    if call.parameter("planned").is_some() {
        Box::pin(check_secrets(call, &jobs)).await?;
    }
    let project = Project { group, desired: &call.view.desired, actual: &actual };
    let plan = project.plan(request, &parts, task_spec::features).map_err(|why| Fault::new(409, why))?;
    if !plan.create.is_empty() || !request.adopt.is_empty() {
        call.access.require_volumes(role.as_str())?;
    }
    if !call.flag("force", false)? && !ignores_limit {
        let bytes = plan
            .create
            .keys()
            .filter_map(|name| request.sizes.get(name))
            .fold(0, |sum: u64, it| sum.saturating_add(*it));
        check_limit(call, role, &apps, bytes).await?;
    }
    Ok((plan, rows))
}

/// Stores which volumes of release 0.4 the project's names stand for.
pub(super) async fn adopt(
    project: ProjectCall<'_>,
    mut names: BTreeMap<String, String>,
) -> Result<(), Fault> {
    let (group, legacy) = (project.group.clone(), project.survey().await?.legacy);
    names.retain(|key, name| {
        key.len() <= proffer_marathon::limits::VOLUME_NAME_BYTES && legacy.values().any(|it| it == name)
    });
    let adopted = project.call.adjust(move |view, _| {
        Ok(Project { group: &group, desired: &view.desired, actual: &view.actual }.adopt(&names))
    });
    adopted.await
}

/// A project's dry run has only its services, and its jobs must not fail after its files were uploaded.
async fn check_secrets(call: &Call, jobs: &[Spec]) -> Result<(), Fault> {
    jobs.iter().try_for_each(|it| call.access.require_for_tasks(&task_spec::needs(it)?))?;
    let names = jobs.iter().flat_map(|it| Workload::of(it).secrets());
    let external = names.filter(|name| call.parameters("secret").all(|it| it != name));
    references::require_secrets(call, external.collect(), "A job of the project needs it").await
}

/// A service with volumes stops before its successor is launched, so that launch must be possible.
fn check_features(spec: &Spec, actual: &Actual, version: u32) -> Result<(), Fault> {
    let needs = task_spec::features(spec);
    if !needs.contains(&Requirement::feature(features::RUN_OPTIONS)) {
        return Ok(());
    }
    let is_new = needs.contains(&Requirement::feature(features::DOCKER_DEFAULTS));
    if version < if is_new { level::V0_6 } else { level::V0_5 } {
        return Err(crate::Error::UpgradeUnfinished("this project's volumes and container options").into());
    }
    let needs = Vec::from_iter(needs.into_iter().filter(|it| matches!(it, Requirement::Feature(_))));
    Fit::new([0; 4], 0, &[], &needs)
        .ever(spec.id().as_str(), 1, actual.cluster())
        .map_err(|why| Fault::new(409, why))
}

/// Such a launch must also fit the role's limit, together with new volumes of `bytes`.
async fn check_limit(call: &Call, role: &Role, apps: &[Spec], bytes: u64) -> Result<(), Fault> {
    let amounts = |spec: &Spec, count: u64| {
        let mut each = proffer_cluster::scalars(spec.resources());
        each[2] = spec.claims().fold(each[2], |sum, claim| sum.saturating_add(claim.bytes()));
        proffer_cluster::quantities(each.map(|amount| amount.saturating_mul(count)))
    };
    let (mut before, mut after) = (Quantities::default(), Quantities::default());
    for spec in apps.iter().filter(|spec| spec.has_own_data()) {
        let Some(old) = call.view.desired.tree().get(spec.id()) else { continue };
        let count = call.view.actual.running(old).count() as u64;
        before = before.saturating_add(&amounts(&old.spec, count));
        after = after.saturating_add(&amounts(spec, count.min(spec.instances().into())));
    }
    let more = after.without(&before);
    if more.is_empty() {
        return Ok(());
    }
    let more = more.saturating_add(&proffer_cluster::quantities([0, 0, bytes, 0]));
    match crate::quota::ask(&call.services.jobs.admin, &(role.clone(), more)).await {
        Some(found) if found.cause == proffer_marathon::status::Cause::Limit => Err(Fault::new(
            409,
            format!(
                "services with storage would stop, and could not start again with more resources. {} Ask for less or for a higher limit, or add --force",
                found.message
            ),
        )),
        _ => Ok(()),
    }
}

fn check_exclusive(parts: &Group, others: &[&Spec], rows: &[Volume]) -> Result<(), Fault> {
    for Volume { name, .. } in rows.iter().filter(|it| !it.shared) {
        let mounts = |spec: &&&Spec| spec.mounts().any(|(own, _)| own == *name);
        let tasks = parts.apps.iter().filter(mounts).map(|it| it.instances() as usize).sum::<usize>();
        let tasks = tasks + parts.jobs.iter().filter(mounts).take(1).count();
        if tasks > 1 || (tasks == 1 && others.iter().filter(mounts).any(|it| it.instances() > 0)) {
            return Err(Fault::new(
                409,
                format!(
                    "only one task can mount the volume {name}. To share it, stop its service, and run `proffer volume backup`, `volume destroy`, `volume create --shared` and `volume restore` with that name"
                ),
            ));
        }
    }
    Ok(())
}
