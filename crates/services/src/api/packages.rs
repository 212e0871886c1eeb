//! `/proffer/v1/packages`, and installed packages among the services.

use std::collections::BTreeMap;

use proffer_marathon::status::{self, Cause, Explanation, ServiceDetail};
use proffer_marathon::{PathId, Version};
use proffer_plans::records::{Detail, Install, PodState, Preview, Summary, Update};
use proffer_plans::{Error, Installation, PodId, Provenance, Release, Survey, Verb};
use proffer_types::Role;
use proffer_wire::from_proto::check_spec;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracing::info;

use super::access::Access;
use super::call::Call;
use super::fault::{Fault, Reply, ok, reply};
use crate::packages::{OUTPUT, Snapshot};
use crate::task_spec::Needs;

/// Every installation is surveyed at each event of any of them.
const INSTALLATIONS_MAX: usize = 256;
const OPTIONS_BYTES_MAX: usize = 64 << 10;

/// What is known about the generated values in each volume of a role.
type Origins = BTreeMap<String, Provenance>;

/// What a change has to pass before it is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Checks {
    /// It starts nothing.
    None,
    /// The caller's grants must cover its tasks.
    Grants,
    /// The cluster must also have room.
    GrantsAndRoom,
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::Invalid(_) => 422,
            Error::Conflict(_) => 409,
            Error::Missing(_) => 404,
        };
        Self::new(status, error)
    }
}

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    let snapshot = call.services.packages.snapshot();
    let shown = |name: &str| {
        let installation = find(&call.access, &snapshot, name)?;
        let users = snapshot.installations.values().filter(|other| call.access.sees(&other.role));
        let used_by =
            users.filter(|other| installation.is_used_by(other)).map(|it| it.name.clone()).collect();
        Ok::<_, Fault>(Detail { used_by, ..detail(call, &snapshot, installation) })
    };
    let (force, delete_data) = (call.flag("force", false)?, call.flag("delete_data", false)?);
    match (call.method(), path) {
        ("GET", []) => ok(&json!({"packages": summaries(call, call.flag("all", false)?)})),
        ("GET", [name]) => ok(&shown(name)?),
        ("GET", [name, "endpoints"]) => ok(&json!({"endpoints": shown(name)?.endpoints})),
        ("POST", []) => install(call).await,
        ("PATCH", [name]) => {
            let Update { package, options, replace_options } = body(call)?;
            edit(call, name, Checks::GrantsAndRoom, move |old, now| {
                let given = merged((!replace_options).then_some(old), &options);
                old.update(
                    release(package.unwrap_or_else(|| old.release().package.clone()), given)?,
                    force,
                    now,
                )
            })
            .await
        }
        ("POST", [name, "rollback"]) => edit(call, name, Checks::Grants, Installation::rollback).await,
        ("DELETE", [name]) => {
            edit(call, name, Checks::None, move |old, now| Ok(old.uninstall(delete_data, now))).await
        }
        ("POST", [name, "pods", kind, index, verb]) => {
            let index =
                index.parse().map_err(|_| Fault::new(400, format!("the index {index:?} is not a number")))?;
            let (verb, checks) = match *verb {
                "add" => (Verb::Add { start: call.flag("start", false)? }, Checks::GrantsAndRoom),
                "start" => (Verb::Start, Checks::GrantsAndRoom),
                "stop" => (Verb::Stop, Checks::None),
                "restart" => (Verb::Restart, Checks::None),
                "replace" => (Verb::Replace { delete_data }, Checks::Grants),
                "promote" => (Verb::Promote, Checks::None),
                "remove" => (Verb::Remove { delete_data, force }, Checks::None),
                _ => {
                    return Err(Fault::new(
                        404,
                        "expected add, start, stop, restart, replace, promote or remove",
                    ));
                }
            };
            let id = PodId { kind: (*kind).to_owned(), index };
            let accepts_loss = call.flag("accept_data_loss", false)?;
            edit(call, name, checks, move |old, now| old.order(&id, verb, accepts_loss, now)).await
        }
        _ => Err(call.no_route()),
    }
}

fn body<T: DeserializeOwned>(call: &Call) -> Result<T, Fault> {
    serde_json::from_value(call.body()?).map_err(|error| Fault::new(422, error))
}

/// `options` over those that were given to `earlier`.
fn merged(earlier: Option<&Installation>, options: &Value) -> Value {
    let mut given = earlier.map_or_else(|| json!({}), |earlier| earlier.release().given.clone());
    if !options.is_null() {
        proffer_catalog::merge(&mut given, options);
    }
    given
}

/// Names the options that a reinstall has in common with the earlier installation.
fn kept_options(earlier: &Installation, new: &Installation) -> Option<String> {
    let (old, given) = (earlier.release().given.as_object()?, new.release().given.as_object()?);
    let kept = Vec::from_iter(old.keys().filter(|key| given.get(*key) == old.get(*key)).map(String::as_str));
    let advice = "--reset-options starts from the defaults";
    (!kept.is_empty())
        .then(|| format!("{} keeps its earlier options for {}; {advice}", new.name, kept.join(", ")))
}

fn release(package: proffer_catalog::Package, given: Value) -> Result<Release, Error> {
    if given.to_string().len() > OPTIONS_BYTES_MAX {
        return Err(Error::Invalid(format!("the options have more than {OPTIONS_BYTES_MAX} bytes")));
    }
    Release::new(package, given)
}

fn find<'a>(access: &Access, snapshot: &'a Snapshot, name: &str) -> Result<&'a Installation, Fault> {
    let found = snapshot.installations.get(name).filter(|installation| access.sees(&installation.role));
    let missing = || format!("no package is installed as {name:?}; `proffer package list` shows the names");
    Ok(found.ok_or_else(|| Fault::new(404, missing()))?)
}

async fn install(call: &Call) -> Reply {
    let Install { name, role, package, options, replace_options } = body(call)?;
    let name = name.unwrap_or_else(|| package.about().name.clone());
    let parent = role.unwrap_or_else(|| call.view.desired.options().default_role.clone());
    call.access.require(&format!("{parent}/{name}"))?;
    let taken = format!("the name {name} is in use; choose another one with --name");
    // They would have the same DNS names.
    let tree = call.view.desired.tree();
    if name.parse().is_ok_and(|id: PathId| tree.get(&id).is_some() || tree.services_in(&id).next().is_some())
    {
        return Err(Fault::new(409, taken));
    }
    let mut seed = [0; 32];
    getrandom::fill(&mut seed)
        .map_err(|error| Fault::new(500, format!("cannot generate a random number: {error}")))?;
    let access = call.access.clone();
    let origins = origins(call, &format!("{parent}/{name}")).await?;
    commit(call, 201, Checks::GrantsAndRoom, origins, move |snapshot, now| {
        let earlier = snapshot.installations.get(&name).map(|earlier| &**earlier);
        if earlier.is_some_and(|earlier| !access.sees(&earlier.role)) {
            return Err(Fault::new(409, taken));
        } else if earlier.is_none() && snapshot.installations.len() >= INSTALLATIONS_MAX {
            return Err(Fault::new(
                409,
                format!("a cluster has at most {INSTALLATIONS_MAX} packages; uninstall one"),
            ));
        }
        // Options such as `auth` protect the data, and must not fall back to their defaults.
        let kept = earlier.filter(|earlier| {
            earlier.is_uninstalled()
                && earlier.role == format!("{parent}/{name}")
                && earlier.release().package.about().name == package.about().name
        });
        let release = release(package, merged(kept.filter(|_| !replace_options), &options))?;
        Ok(Installation::new((&name, &parent), release, earlier, seed, (&snapshot.actual, now))?)
    })
    .await
}

async fn edit(
    call: &Call,
    name: &str,
    checks: Checks,
    edit: impl FnOnce(&Installation, u64) -> Result<Installation, Error> + Send + 'static,
) -> Reply {
    let (access, name) = (call.access.clone(), name.to_owned());
    let snapshot = call.services.packages.snapshot();
    // A pod that starts may have a restored volume.
    let origins = match checks {
        Checks::GrantsAndRoom => origins(call, &find(&access, &snapshot, &name)?.role).await?,
        _ => Origins::new(),
    };
    commit(call, 200, checks, origins, move |snapshot, now| {
        let old = find(&access, snapshot, &name)?;
        access.require(&old.role)?;
        Ok(edit(old, now)?)
    })
    .await
}

async fn origins(call: &Call, role: &str) -> Result<Origins, Fault> {
    let origins =
        call.services.packages.origins(&call.services.handle, role, |role| call.access.changes(role));
    origins.await.map_err(|error| Fault::new(503, error))
}

async fn commit(
    call: &Call,
    status: u16,
    checks: Checks,
    origins: Origins,
    make: impl FnOnce(&Snapshot, u64) -> Result<Installation, Fault> + Send + 'static,
) -> Reply {
    let (access, dry_run) = (call.access.clone(), call.flag("dry_run", false)?);
    let change = move |snapshot: &Snapshot, now| -> Result<(_, (Installation, Preview)), Fault> {
        let mut new = make(snapshot, now)?;
        let before = snapshot.installations.get(&new.name).map(|before| &**before);
        let mut warnings = new.inherit(&origins, before);
        let earlier = before.filter(|before| before.is_uninstalled() && status == 201);
        warnings.extend(earlier.and_then(|earlier| kept_options(earlier, &new)));
        if checks != Checks::None {
            access.require_for_tasks(&needs(&new)?)?;
        }
        let needs_room = checks == Checks::GrantsAndRoom;
        if let Some(before) = before.filter(|_| needs_room) {
            new.check_sizes(before, &snapshot.actual)?;
        }
        let preview = (dry_run || needs_room).then(|| new.preview(before, &snapshot.actual, now));
        let preview = Preview { warnings, ..preview.unwrap_or_default() };
        if needs_room && !dry_run && !preview.fits {
            let advice = "Add agents, free resources, or choose smaller options with --set";
            let message = format!("{} does not fit. {}. {advice}", new.name, preview.missing.join(". "));
            return Err(Fault(reply(422, &json!({"message": message, "missing": preview.missing}))));
        }
        Ok(((!dry_run).then(|| new.clone()), (new, preview)))
    };
    let (new, preview) = call.services.packages.change(change).await??;
    if dry_run {
        return ok(&preview);
    }
    let request = &call.incoming.request;
    info!(package = new.name, author = call.access.author(), request.method, request.path, "package changed");
    let snapshot = call.services.packages.snapshot();
    // An uninstall may have left nothing already.
    let detail = detail(call, &snapshot, snapshot.installations.get(&new.name).map_or(&new, |it| it));
    Ok(reply(status, &Detail { warnings: preview.warnings, ..detail }))
}

/// Validates the tasks as the masters would, and lists the permissions that they take.
fn needs(installation: &Installation) -> Result<Needs, Fault> {
    let role = Role::new(&installation.role).map_err(|error| Fault::new(422, error))?;
    let mut needs = Needs { roles: vec![role], ..Needs::default() };
    for (pod, task) in installation.samples()? {
        check_spec(&task)
            .map_err(|why| Fault::new(422, format!("the cluster cannot run the pod {pod}: {why}")))?;
        needs.add(&task);
    }
    Ok(needs)
}

fn detail(call: &Call, snapshot: &Snapshot, installation: &Installation) -> Detail {
    let survey = Survey::new(installation, &snapshot.actual, crate::now_ms());
    let mut detail = survey.describe(&|agent| call.view.agent_text(agent));
    detail.framework.clone_from(&call.view.framework);
    if !call.access.changes(&installation.role) {
        (detail.options, detail.given, detail.context, detail.secrets) = Default::default();
        let sentences =
            detail.pods.iter_mut().map(|pod| &mut pod.waiting).chain([&mut detail.summary.waiting]);
        sentences.flatten().for_each(|text| text.truncate(text.find(OUTPUT).unwrap_or(text.len())));
    }
    detail
}

fn summaries(call: &Call, all: bool) -> Vec<Summary> {
    let snapshot = call.services.packages.snapshot();
    let shown = snapshot
        .installations
        .values()
        .filter(|it| call.access.sees(&it.role) && (all || !it.is_uninstalled()));
    shown.map(|installation| detail(call, &snapshot, installation).summary).collect()
}

/// Refuses a new service that would have the id or the DNS names of a package.
pub(super) fn check_name(snapshot: &Snapshot, id: &PathId) -> Result<(), Fault> {
    match id
        .segments()
        .next()
        .and_then(|top| snapshot.installations.get(top))
        .filter(|it| !it.is_uninstalled())
    {
        Some(package) => Err(Fault::new(
            409,
            format!("'/{}' is an installed package; choose another id than '{id}'", package.name),
        )),
        None => Ok(()),
    }
}

/// The rows of packages in the list of services.
pub(super) fn rows(call: &Call) -> impl Iterator<Item = status::Service> {
    summaries(call, false).into_iter().map(row)
}

fn row(summary: Summary) -> status::Service {
    status::Service {
        id: format!("/{}", summary.name),
        kind: "package".into(),
        status: summary.status,
        role: summary.role,
        instances: summary.instances,
        running: summary.running,
        healthy: summary.healthy,
        has_health_checks: true,
        cpus_milli: summary.cpus_milli / u64::from(summary.instances.max(1)),
        mem_bytes: summary.mem_bytes / u64::from(summary.instances.max(1)),
        disk_bytes: summary.disk_bytes / u64::from(summary.instances.max(1)),
        version: Version(summary.changed_ms).to_string(),
        waiting: summary.waiting,
        ..status::Service::default()
    }
}

/// The response of `/proffer/v1/services/ID`, if that is a package.
pub(super) fn as_service(call: &Call, id: &PathId, verb: &[&str]) -> Option<Reply> {
    let snapshot = call.services.packages.snapshot();
    let installation = find(&call.access, &snapshot, id.as_str().trim_start_matches('/')).ok();
    let detail = detail(call, &snapshot, installation.filter(|it| !it.is_uninstalled())?);
    let Detail { summary, framework, pods, endpoints, .. } = detail;
    let cause = |state| match state {
        PodState::Placing => Some(Cause::NoAgentFits),
        PodState::Unreachable => Some(Cause::AgentUnreachable),
        PodState::Failing => Some(Cause::Backoff),
        PodState::Starting => Some(Cause::NotReady),
        PodState::Stopping | PodState::Removing => Some(Cause::Stopping),
        PodState::Pending | PodState::Ready | PodState::Stopped => None,
    };
    let message = summary.waiting.clone().unwrap_or_default();
    let named = pods.iter().find(|pod| message.starts_with(&format!("{}:", pod.name)));
    let explanation = Explanation {
        service: id.to_string(),
        cause: named.map_or(Cause::None, |pod| cause(pod.state).unwrap_or(Cause::Dependency)),
        missing: summary.instances - summary.healthy,
        ever: true,
        message,
        ..Explanation::default()
    };
    let endpoint = |it: proffer_plans::records::Endpoint| status::Endpoint {
        task: pods.iter().find(|pod| pod.name == it.pod).and_then(|pod| pod.task.clone()),
        name: it.name,
        address: it.address,
        port: it.port,
        dns: it.dns,
        healthy: it.healthy,
        protocol: "tcp".into(),
    };
    let endpoints = Vec::from_iter(endpoints.into_iter().map(endpoint));
    let task = |pod: proffer_plans::records::Pod| {
        Some(status::Task {
            id: pod.task?,
            container: Some(pod.name),
            state: pod.task_state?,
            agent: pod.agent.unwrap_or_default(),
            host: pod.host.unwrap_or_default(),
            address: pod.address.unwrap_or_default(),
            ports: pod.ports.into_values().collect(),
            ready: Some(pod.state == PodState::Ready),
            current: pod.current,
            ..status::Task::default()
        })
    };
    Some(match (call.method(), verb) {
        ("GET", ["endpoints"]) => ok(&json!({"endpoints": endpoints})),
        ("GET", ["explain"]) => ok(&explanation),
        ("GET", []) => {
            let (service, tasks) = (row(summary), pods.into_iter().filter_map(task).collect());
            ok(&ServiceDetail {
                service,
                tasks,
                endpoints,
                explanation,
                framework,
                ..ServiceDetail::default()
            })
        }
        _ => Err(Fault::new(422, format!("'{id}' is a package: change it with `proffer package`"))),
    })
}
