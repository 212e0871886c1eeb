//! `/proffer/v1/projects`: a Compose project as a whole, and what the CLI asks before it deploys one.
//! A team may not list the agents itself.

use proffer_client::volumes::Volume;
use proffer_cluster::{Fit, Requirement};
use proffer_deployments::project::Project;
use proffer_deployments::{Actual, Group};
use proffer_jobs::{Definition, Zones, parse_job};
use proffer_marathon::project::{ImageFacts, Overview, PortStatus, StorageRequest, Survey};
use proffer_marathon::{PathId, Spec, parse_app};
use proffer_types::{Quantities, Role, features, level};
use proffer_wire::admin::v1::InspectImageRequest;
use proffer_wire::common::v1::PullSecret;

use super::call::{Call, split_verb};
use super::fault::{Fault, Reply, ok};
use super::jobs::JobCall;
use super::references::{self, Workload};
use crate::task_spec;

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    let (group, verb) = split_verb(path)?;
    let role = Role::new(group.segments().next().unwrap_or_default()).map_err(|_| call.no_route())?;
    if call.method() == "GET" && verb.is_empty() {
        return overview(call, &group, &role);
    }
    call.access.require(role.as_str())?;
    match (call.method(), verb.as_slice()) {
        ("GET", ["survey"]) => {
            let rollout = call.view.projects.get(&group).map(|it| it.status.clone()).unwrap_or_default();
            let survey =
                Project { group: &group, desired: &call.view.desired, actual: &observe(call).await?.0 }
                    .survey();
            ok(&Survey {
                identity: call.services.identities.get(&group).await,
                denies_low_ports: !call.access.publishes_low_ports(),
                ended_rollout: rollout.id - u64::from(rollout.is_active()),
                ..survey
            })
        }
        ("POST", ["identity"]) => {
            let identity = serde_json::from_value(call.body()?).map_err(|error| Fault::new(400, error))?;
            ok(&call.services.identities.put(group, identity).await.map_err(crate::Error::from)?)
        }
        ("POST", ["rollout"]) => super::rollouts::submit(call, group).await,
        ("POST", ["image"]) => image(call, &group, &role).await,
        ("POST", ["storage"]) => storage(call, group, &role).await,
        _ => Err(call.no_route()),
    }
}

/// The project that has created a service or a job.
pub(super) fn project_of(spec: &Spec) -> Option<PathId> {
    PathId::parse(spec.settings().project.as_ref()?, &PathId::root())
        .ok()
        .filter(|group| *group == spec.id().parent())
}

pub(super) fn spec_of(job: &proffer_jobs::Entry) -> Option<&Spec> {
    Some(&job.record.definition.meaning().ok()?.0)
}

fn overview(call: &Call, group: &PathId, role: &Role) -> Reply {
    let (view, all_jobs) = (&call.view, JobCall::new(call));
    let is_own = |spec: &Spec| project_of(spec).as_ref() == Some(group) && call.access.sees(spec.role());
    let rollout =
        view.projects.get(group).filter(|_| call.access.sees(role.as_str())).map(|it| it.status.clone());
    let (mut all, mut specs) = (Overview { rollout, ..Overview::default() }, Vec::new());
    for (job, spec) in all_jobs.visible().filter_map(|job| Some((job, spec_of(job).filter(|it| is_own(it))?)))
    {
        all.jobs.push(job.id().to_owned());
        all.volumes.extend(spec.mounts().map(|(name, _)| name));
        specs.push(spec);
    }
    for service in view.desired.tree().services_in(group).filter(|it| is_own(&it.spec)) {
        all.volumes.extend(super::volumes::records(view, service).into_iter().map(|volume| volume.name));
        all.ports.extend(view.edge.ports(&service.spec).into_iter().chain(loopback_ports(view, service)));
        specs.push(&service.spec);
    }
    all.network =
        specs.iter().find_map(|spec| spec.network().filter(|name| *name == group.name())).map(str::to_owned);
    if specs.is_empty() && all.rollout.is_none() { Err(Fault::missing("Project", group)) } else { ok(&all) }
}

fn loopback_ports(view: &crate::View, service: &proffer_marathon::Service) -> Vec<PortStatus> {
    let hosts = view.actual.running(service).filter_map(|it| Some(view.actual.agent(it.agent)?.host.clone()));
    let hosts = std::collections::BTreeSet::from_iter(hosts);
    let status = |&(port, container_port): &(proffer_marathon::FixedPort, u16)| PortStatus {
        service: service.id().to_string(),
        container_port,
        protocol: if port.udp { "udp" } else { "tcp" }.into(),
        edge_port: port.number,
        loopback: true,
        addresses: hosts.iter().cloned().collect(),
        ..PortStatus::default()
    };
    service.spec.settings().loopback_ports.iter().map(status).collect()
}

/// The loop's own list lacks the volumes of the last seconds.
pub(super) async fn observe(call: &Call) -> Result<(Actual, Vec<Volume>), Fault> {
    let (cluster, rows) = Box::pin(crate::observe::list(&call.services.jobs.admin))
        .await
        .map_err(|error| Fault::new(503, error))?;
    let mut actual = call.view.actual.clone();
    actual.observe(cluster);
    Ok((actual, rows))
}

async fn is_upgraded(call: &Call) -> Result<bool, Fault> {
    Ok(call.services.jobs.admin.cluster_version().await.map_err(|error| Fault::new(503, error))?
        >= level::V0_5)
}

/// The body is an app. Responds with what its image declares, or with null if no agent can be asked.
async fn image(call: &Call, group: &PathId, role: &Role) -> Reply {
    let spec = Spec::from(parse_app(&call.body()?, group)?.0);
    let image = spec.as_app().and_then(|app| app.docker()).map_or("", |docker| &docker.image);
    if !is_upgraded(call).await? {
        return ok(&None::<ImageFacts>);
    }
    let mut pull_secret = None;
    if spec.as_app().and_then(|app| app.docker()).is_some_and(|it| it.pull_config.is_some()) {
        call.access.require_for_tasks(&task_spec::needs(&spec)?)?;
        let secret = task_spec::sample(&spec)?.pop().and_then(|task| task.container.pull_secret);
        pull_secret = secret.map(|it| PullSecret { role: it.role.to_string(), name: it.name });
    }
    let request = InspectImageRequest {
        image: image.into(),
        role: role.to_string(),
        pull_secret,
        ..Default::default()
    };
    let found = Box::pin(super::images::inspect(call, &observe(call).await?.0, &spec, request))
        .await
        .map_err(|why| Fault::new(409, why))?;
    ok(&found.map(|it| ImageFacts {
        volumes: it.volumes,
        health_check: serde_json::from_str(&it.health_check).unwrap_or_default(),
        rlimits: it.rlimits,
    }))
}

/// Plans the volumes. With `?adopt=true`, also stores which volumes of release 0.4 the project's names stand for.
async fn storage(call: &Call, group: PathId, role: &Role) -> Reply {
    let request: StorageRequest =
        serde_json::from_value(call.body()?).map_err(|error| Fault::new(400, error))?;
    let (mut apps, mut jobs) = (Vec::new(), Vec::new());
    for app in &request.apps {
        apps.push(Spec::from(parse_app(app, &group)?.0));
    }
    for job in &request.jobs {
        let definition = Definition::new(parse_job(job, None, &Zones::none())?.job, role.clone());
        jobs.push(definition.meaning().map_err(Clone::clone)?.0.clone());
    }
    let parts = Group { apps: apps.iter().collect(), jobs: jobs.iter().collect() };
    let ((actual, rows), is_upgraded) = (observe(call).await?, is_upgraded(call).await?);
    for spec in parts.members() {
        // The plan reveals where a part's data is.
        call.access.require(spec.role())?;
        call.view.desired.tree().get(spec.id()).map_or(Ok(()), |old| call.access.require(old.spec.role()))?;
        task_spec::needs(spec)?;
        check_features(spec, &actual, is_upgraded)?;
    }
    let tree = call.view.desired.tree();
    let others = Vec::from_iter(
        tree.services()
            .values()
            .map(|it| &it.spec)
            .filter(|it| it.id().parent() != group && it.role() == role.as_str()),
    );
    check_exclusive(&parts, &others, &rows)?;
    if call.parameter("planned").is_some() {
        Box::pin(check_secrets(call, &jobs)).await?;
    }
    let project = Project { group: &group, desired: &call.view.desired, actual: &actual };
    let plan = project.plan(&request, &parts, task_spec::features).map_err(|why| Fault::new(409, why))?;
    if !plan.create.is_empty() || !request.adopt.is_empty() {
        call.access.require_volumes(role.as_str())?;
    }
    if !call.flag("force", false)? && !call.flag("adopt", false)? {
        let bytes = plan
            .create
            .keys()
            .filter_map(|name| request.sizes.get(name))
            .fold(0, |sum: u64, it| sum.saturating_add(*it));
        check_limit(call, role, &apps, bytes).await?;
    }
    if call.flag("adopt", false)? {
        let (mut names, legacy) = (request.adopt, project.survey().legacy);
        names.retain(|key, name| {
            key.len() <= proffer_marathon::limits::VOLUME_NAME_BYTES && legacy.values().any(|it| it == name)
        });
        call.adjust(move |view, _| {
            Ok(Project { group: &group, desired: &view.desired, actual: &view.actual }.adopt(&names))
        })
        .await?;
    }
    ok(&plan)
}

/// A project's dry run has only its services, and its jobs must not fail after its files were uploaded.
async fn check_secrets(call: &Call, jobs: &[Spec]) -> Result<(), Fault> {
    jobs.iter().try_for_each(|it| call.access.require_for_tasks(&task_spec::needs(it)?))?;
    let names = jobs.iter().flat_map(|it| Workload::of(it).secrets());
    let external = names.filter(|name| call.parameters("secret").all(|it| it != name));
    references::require_secrets(call, external.collect(), "A job of the project needs it").await
}

/// A service with volumes stops before its successor is launched, so that launch must be possible.
fn check_features(spec: &Spec, actual: &Actual, is_upgraded: bool) -> Result<(), Fault> {
    let needs = task_spec::features(spec);
    if !needs.contains(&Requirement::feature(features::RUN_OPTIONS)) {
        return Ok(());
    }
    if !is_upgraded {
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
