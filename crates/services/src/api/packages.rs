//! `/proffer/v1/packages`, and installed packages among the services.

use std::collections::BTreeMap;

use proffer_marathon::preview::digest;
use proffer_marathon::status::{self, Cause, Explanation, ServiceDetail};
use proffer_marathon::{PathId, Version};
use proffer_packages::plan::records::{Detail, Install, PodState, Preview, Summary, Update};
use proffer_packages::plan::{Actual, Error, Installation, PodId, Provenance, Release, Survey, Verb};
use proffer_types::Role;
use proffer_types::record::TaskSpec;
use proffer_wire::from_proto::check_spec;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracing::info;

use super::call::Call;
use super::fault::{Fault, Reply, ok, reply};
use super::installations::{self, Quotas, find};
use super::references::{self, Workload};
use crate::packages::{OUTPUT, Snapshot};
use crate::task_spec::Needs;

const OPTIONS_BYTES_MAX: usize = 64 << 10;

/// What the masters know about an installation's role.
#[derive(Default)]
struct Facts {
    /// The generated values in each volume.
    origins: BTreeMap<String, Provenance>,
    quotas: Quotas,
    /// What the parent role's jobs hold on each agent. A package comes before them.
    batch: Batch,
}

type Batch = BTreeMap<proffer_types::AgentId, proffer_types::Quantities>;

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
            users.clone().filter(|other| installation.is_used_by(other)).map(|it| it.name.clone()).collect();
        let uninstall_loses =
            installation.uninstall(false, call.now).losses(installation, &snapshot.actual, call.now);
        let mut shown = Detail { used_by, uninstall_loses, ..detail(call, &snapshot, installation) };
        let missing = users.filter(|other| other.is_uninstalled() && other.is_used_by(installation));
        shown.warnings.extend(
            missing.map(|it| format!("it needs {}, which is uninstalled; install that again", it.name)),
        );
        Ok::<_, Fault>(shown)
    };
    let (force, delete_data) = (call.flag("force", false)?, call.flag("delete_data", false)?);
    if let ("DELETE", [name]) | ("POST", [name, "pods", _, _, "stop"]) = (call.method(), path)
        && !call.flag("dry_run", false)?
    {
        let role = &find(&call.access, &snapshot, name)?.role;
        call.access.require(role)?;
        Box::pin(super::backups::archive_logs(call, role)).await?;
    }
    match (call.method(), path) {
        ("GET", []) => ok(&json!({"packages": summaries(call, call.flag("all", false)?)})),
        ("GET", [name]) => {
            let (volumes, fingerprint) =
                precondition(find(&call.access, &snapshot, name)?, &snapshot.actual, call.now);
            let mut body = json!(shown(name)?);
            (body["volumes"], body["fingerprint"]) = (volumes.into(), fingerprint.into());
            ok(&body)
        }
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
                "replace" if force => (Verb::Replace { delete_data }, Checks::Grants),
                "replace" => (Verb::Replace { delete_data }, Checks::GrantsAndRoom),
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

/// The volumes that an uninstall can destroy, and a fingerprint of them and of the installation's last change.
fn precondition(installation: &Installation, actual: &Actual, now: u64) -> (Vec<String>, String) {
    let volumes = installation.uninstall(true, now).preview(None, actual, now).destroys;
    let changed_ms = Survey::new(installation, actual, now).describe(&|_| String::new()).summary.changed_ms;
    let identities = volumes.iter().map(|name| format!("{name} {}", actual.cluster.volumes[name].uid));
    let fingerprint = digest(identities.chain([format!("{} {changed_ms}", installation.role)]));
    (volumes, fingerprint)
}

fn body<T: DeserializeOwned>(call: &Call) -> Result<T, Fault> {
    serde_json::from_value(call.body()?).map_err(|error| Fault::new(422, error))
}

/// `options` over those that were given to `earlier`.
fn merged(earlier: Option<&Installation>, options: &Value) -> Value {
    let mut given = earlier.map_or_else(|| json!({}), |earlier| earlier.release().given.clone());
    if !options.is_null() {
        proffer_packages::merge(&mut given, options);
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

fn release(package: proffer_packages::Package, given: Value) -> Result<Release, Error> {
    if given.to_string().len() > OPTIONS_BYTES_MAX {
        return Err(Error::Invalid(format!("the options have more than {OPTIONS_BYTES_MAX} bytes")));
    }
    Release::new(package, given)
}

async fn install(call: &Call) -> Reply {
    let Install { name, role, network, package, options, replace_options } = body(call)?;
    let name = name.unwrap_or_else(|| package.about().name.clone());
    let (access, view) = (call.access.clone(), call.view.clone());
    let default_role = view.desired.options().default_role.clone();
    let own = || access.only_role().filter(|_| !access.changes(&default_role)).map(str::to_owned);
    let parent = role.or_else(own).unwrap_or_else(|| default_role.clone());
    let role = format!("{parent}/{}", name.split('.').next().unwrap_or_default());
    access.require(&role)?;
    if let Some(network) = network.as_deref().filter(|network| *network != "host") {
        let networks = call
            .networks()
            .await
            .ok_or_else(|| Fault::new(503, "cannot list the cluster's networks; try again"))?;
        super::change::require_network(&networks, network, &role, &parent)
            .map_err(|why| Fault::rule("/network", why))?;
    }
    let mut seed = [0; 32];
    getrandom::fill(&mut seed)
        .map_err(|error| Fault::new(500, format!("cannot generate a random number: {error}")))?;
    let facts = facts(call, &role).await?;
    commit(call, 201, Checks::GrantsAndRoom, facts, move |snapshot, now| {
        let name =
            installations::choose(&access, (snapshot, view.desired.tree()), &default_role, (&name, &parent))?;
        let earlier = snapshot.installations.get(&name).map(|earlier| &**earlier);
        // Options such as `auth` protect the data, and must not fall back to their defaults.
        let kept = earlier.filter(|earlier| {
            earlier.is_uninstalled() && earlier.release().package.about().name == package.about().name
        });
        let release = release(package, merged(kept.filter(|_| !replace_options), &options))?;
        let mut new = Installation::new((&name, &parent), release, earlier, seed, (&snapshot.actual, now))?;
        new.network = network.or_else(|| new.network.take()).filter(|network| network != "host");
        Ok(new)
    })
    .await
}

async fn edit(
    call: &Call,
    name: &str,
    checks: Checks,
    edit: impl FnOnce(&Installation, u64) -> Result<Installation, Error> + Clone + Send + 'static,
) -> Reply {
    let (access, name) = (call.access.clone(), name.to_owned());
    let snapshot = call.services.packages.snapshot();
    // A pod that starts may have a restored volume.
    let facts = match checks {
        Checks::GrantsAndRoom => facts(call, &find(&access, &snapshot, &name)?.role).await?,
        _ => Facts::default(),
    };
    let expected = call.parameter("expect").map(str::to_owned);
    commit(call, 200, checks, facts, move |snapshot, now| {
        let old = find(&access, snapshot, &name)?;
        access.require(&old.role)?;
        if expected.is_some_and(|expected| expected != precondition(old, &snapshot.actual, now).1) {
            let advice = "Load it again, and check what would change";
            return Err(Fault::new(
                412,
                format!(
                    "Nothing was changed: {name} or its volumes have changed since it was read. {advice}"
                ),
            ));
        }
        let new = edit(old, now)?;
        new.check_successors(old, &snapshot.actual, now)?;
        if new.release() != old.release() {
            new.check_required(old, snapshot.installations.values().map(|it| &**it))?;
        }
        Ok(new)
    })
    .await
}

async fn facts(call: &Call, role: &str) -> Result<Facts, Fault> {
    let packages = &call.services.packages;
    let origins = packages.origins(role, |role| call.access.changes(role));
    let origins = origins.await.map_err(|error| Fault::new(503, error))?;
    let roles = packages.roles().await.map_err(|error| Fault::new(503, error))?;
    let (jobs, own) = (call.services.jobs.snapshot(), proffer_types::Role::new(role).unwrap_or_default());
    let owner = own.parent().unwrap_or(own);
    // A replacement stops its pod first, which must not then wait for long jobs.
    let may_wait = !call.incoming.request.path.ends_with("/replace");
    Ok(Facts {
        origins,
        batch: jobs.tasks.held(&jobs.jobs, |role| may_wait && role.is_within(&owner)),
        quotas: Quotas::new(role, roles),
    })
}

/// The preview of a change that needs room, with the limits and guarantees of its role.
fn room(
    quotas: &Quotas,
    batch: &Batch,
    new: &Installation,
    before: Option<&Installation>,
    actual: &Actual,
    now: u64,
) -> Preview {
    let new = &new.after_hand_overs(before.unwrap_or(new));
    let (actual, released) = &actual.after_replacements(before.unwrap_or(new), new);
    let (preview, more) = (new.preview(before, actual, now), new.unreserved(actual, now).without(released));
    // Pods that waited before must not block the change that helps them.
    let grows = before.is_none_or(|before| !before.unreserved(actual, now).contains(&more));
    let beyond_batch = batch.values().fold(more.clone(), |rest, held| rest.without(held));
    if let Some(why) = quotas.exceeded(&more).filter(|_| grows && quotas.exceeded(&beyond_batch).is_some()) {
        return Preview { fits: false, missing: vec![why], ..preview };
    }
    let ways = [
        (quotas.guarantee(&more), None, "tasks that borrow its role's guarantee have been preempted"),
        (!batch.is_empty(), Some(batch), "its role's jobs have made room"),
    ];
    if let Some((.., when)) = ways.into_iter().find(|(applies, only, _)| {
        !preview.fits && *applies && new.preview(before, &actual.reclaimed(*only), now).fits
    }) {
        let warning = format!("{} starts once {when}", new.name);
        return Preview {
            fits: true,
            preempts: true,
            missing: Vec::new(),
            warnings: vec![warning],
            ..preview
        };
    }
    preview
}

async fn commit(
    call: &Call,
    status: u16,
    checks: Checks,
    Facts { origins, quotas, batch }: Facts,
    make: impl FnOnce(&Snapshot, u64) -> Result<Installation, Fault> + Clone + Send + 'static,
) -> Reply {
    let (access, dry_run) = (call.access.clone(), call.flag("dry_run", false)?);
    let advice = match call.incoming.request.path.ends_with("/replace") {
        true => "Add agents or free resources, or add --force to stop the old pod and let the new one wait",
        false => "Add agents, free resources, or choose smaller options with --set",
    };
    // This waits for agents, and so cannot run in the engine's loop.
    let snapshot = call.services.packages.snapshot();
    let workloads = workloads(call, &make.clone()(&snapshot, call.now)?, &snapshot)?;
    let missing = Box::pin(references::check(call, &workloads)).await?;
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
        if before.is_none() && new.short_name() != new.name && access.changes_all() {
            warnings.push(format!("its full name is {}, because {} is in use", new.name, new.short_name()));
        }
        let mut preview = match (needs_room, dry_run) {
            (true, _) => room(&quotas, &batch, &new, before, &snapshot.actual, now),
            (_, true) => new.preview(before, &snapshot.actual, now),
            _ => Preview::default(),
        };
        preview.warnings.extend(warnings.into_iter().chain(missing));
        if needs_room && !dry_run && !preview.fits {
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
    let about = new.release().package.about();
    let what = match (call.method(), &call.segments()[3..]) {
        (_, [_, "pods", kind, index, verb]) => format!("Ordered `{verb}` for the pod {kind}-{index}"),
        (_, [_, "rollback"]) => format!("Rolled back to version {}", about.version),
        ("DELETE", _) => "Uninstalled".into(),
        ("PATCH", _) => format!("Upgraded or reconfigured, with version {}", about.version),
        _ => format!("Installed {} {}", about.name, about.version),
    };
    call.note(("package", &new.name), &new.role, what);
    let snapshot = call.services.packages.snapshot();
    // An uninstall may have left nothing already.
    let detail = detail(call, &snapshot, snapshot.installations.get(&new.name).map_or(&new, |it| it));
    Ok(reply(status, &Detail { warnings: preview.warnings, ..detail }))
}

/// The pod types whose references a change has to check.
fn workloads(call: &Call, new: &Installation, snapshot: &Snapshot) -> Result<Vec<Workload>, Fault> {
    let before = snapshot.installations.get(&new.name).filter(|it| !it.is_uninstalled());
    let restarted = match call.segments()[..] {
        [.., "pods", kind, _, "restart" | "replace"] => Some(kind.to_owned()),
        _ if call.method() == "DELETE" || before.is_some_and(|it| it.release() == new.release()) => {
            return Ok(Vec::new());
        }
        _ => None,
    };
    // The result would reveal secrets. A change that needs these grants is refused later.
    if call.access.require_for_tasks(&needs(new)?).is_err() {
        return Ok(Vec::new());
    }
    let earlier = BTreeMap::from_iter(before.and_then(|it| it.samples().ok()).unwrap_or_default());
    let external = |TaskSpec { user, container: it, .. }: &TaskSpec| {
        (user.clone(), it.image.clone(), it.volumes.clone(), it.downloads.clone())
    };
    let workload = |(id, mut task): (PodId, TaskSpec)| {
        let homes = new.homes(&id.kind, &snapshot.actual);
        // A registry that is down must not block a rollback, or a change of other options.
        let asks_agents = call.method() == "PATCH" && earlier.get(&id).map(external) != Some(external(&task));
        task.container.image = new.pinned(&task.container.image);
        // These contain passwords.
        (task.env, task.container.files) = Default::default();
        Workload {
            name: format!("the {} pods of {}", id.kind, new.name),
            role: Role::new(&new.role).unwrap_or_default(),
            tasks: vec![task],
            replaces: !homes.is_empty(),
            homes: if asks_agents { homes } else { Vec::new() },
            ..Workload::default()
        }
    };
    let is_concerned = |id: &PodId| id.index == 0 && restarted.as_ref().is_none_or(|kind| *kind == id.kind);
    Ok(new.samples()?.into_iter().filter(|(id, _)| is_concerned(id)).map(workload).collect())
}

/// Validates the tasks as the masters would, and lists the permissions that they take.
pub(super) fn needs(installation: &Installation) -> Result<Needs, Fault> {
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
    detail.summary.name = installations::shown_name(&call.access, snapshot, installation);
    if call.access.changes(&installation.role) {
        detail.warnings.extend(installation.notices());
    } else {
        (detail.options, detail.given, detail.context, detail.secrets) = Default::default();
        let sentences = detail
            .pods
            .iter_mut()
            .map(|pod| &mut pod.waiting)
            .chain([&mut detail.summary.waiting, &mut detail.rolled_back]);
        sentences
            .flatten()
            .chain(&mut detail.warnings)
            .for_each(|text| text.truncate(text.find(OUTPUT).unwrap_or(text.len())));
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
    let endpoint = |it: proffer_packages::plan::records::Endpoint| status::Endpoint {
        task: pods.iter().find(|pod| pod.name == it.pod).and_then(|pod| pod.task.clone()),
        name: it.name,
        address: it.address,
        port: it.port,
        dns: it.dns,
        healthy: it.healthy,
        protocol: "tcp".into(),
    };
    let endpoints = Vec::from_iter(endpoints.into_iter().map(endpoint));
    let task = |pod: proffer_packages::plan::records::Pod| {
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
            leads: pod.leads,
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
