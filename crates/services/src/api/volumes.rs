//! The persistent volumes of services: how they are shown, and `wipe`.

use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::{Agent, Fit, Short};
use proffer_deployments::{Desired, Group, Instance, Owner, volumes};
use proffer_marathon::labels::PINNED;
use proffer_marathon::project::FileCopy;
use proffer_marathon::{Claim, PathId, Service, Sizing, Spec, Tree, status};
use proffer_packages::plan::Survey;
use proffer_types::AgentId;
use proffer_types::states::VolumeUse;
use serde_json::{Value, json};

use super::access::Access;
use super::call::{Call, Kind};
use super::fault::{Fault, Reply, ok};
use super::references::{self, Workload};
use crate::View;

pub(super) fn records(view: &View, service: &Service) -> Vec<status::Volume> {
    let spec = &service.spec;
    let record = |(owner, volume, state): (&Owner, &proffer_cluster::Volume, &str)| status::Volume {
        name: volume.name.clone(),
        instance: owner.number,
        path: spec.claims().find(|it| owner.volume(*it) == volume.name).map_or("", |it| it.path).to_owned(),
        size_bytes: volume.bytes,
        agent: view.agent_text(volume.agent),
        host: volume.host.clone(),
        state: state.to_owned(),
    };
    let mounted = spec.mounts().filter_map(|(name, mount)| {
        let volume = view.actual.cluster().volumes.get(&name)?;
        let state = if volume.is_usable() { VolumeUse::Attached.name() } else { volume.state.name() };
        Some(status::Volume { path: mount.path.clone(), ..record((&Owner::new(spec, 0), volume, state)) })
    });
    volumes(&view.desired, &view.actual, spec.id(), spec.role())
        .into_iter()
        .map(record)
        .chain(mounted)
        .collect()
}

/// Marathon's `localVolumes` of an instance.
pub(super) fn local(service: &Service, instance: &Instance) -> Value {
    let id = service.id();
    let one = |(number, claim)| {
        let name = Owner::new(&service.spec, number).volume(claim);
        json!({"runSpecId": id, "containerPath": claim.path, "persistenceId": name})
    };
    service.spec.claims().filter_map(|claim| Some((instance.id.number()?, claim))).map(one).collect()
}

/// The volumes that the change from `view` to `next` detaches, and all those of the services that it removes.
pub(super) fn kept<'a>(
    view: &View,
    next: &Desired,
    changed: impl Iterator<Item = &'a PathId>,
) -> Vec<String> {
    let mut names = Vec::new();
    let mounted = std::cell::LazyCell::new(|| {
        BTreeSet::from_iter(
            next.tree().services().values().flat_map(|it| it.spec.mounts()).map(|(name, _)| name),
        )
    });
    let mut unmounted = BTreeSet::new();
    for service in changed.filter_map(|id| view.desired.tree().get(id)) {
        let states = |desired| volumes(desired, &view.actual, service.id(), service.spec.role());
        let is_removed = next.tree().get(service.id()).is_none();
        // A service alternates between the copies of its read-only files.
        let mounts =
            service.spec.mounts().filter(|(_, it)| is_removed || FileCopy::stem(&it.volume).is_none());
        unmounted.extend(mounts.map(|(name, _)| name).filter(|name| !mounted.contains(name)));
        for ((_, volume, before), (.., after)) in states(&view.desired).into_iter().zip(states(next)) {
            if (is_removed && after != VolumeUse::Wiping)
                || (before == VolumeUse::Attached && after == VolumeUse::Detached)
            {
                names.push(volume.name.clone());
            }
        }
    }
    names.retain(|name| !mounted.contains(name));
    names.extend(unmounted);
    names
}

/// Warns of new services that write to the same path as one in another group, as when a project is added under a second name.
pub(super) fn other_writers(old: &Tree, new: &Tree, access: &Access) -> Vec<String> {
    let (mut writers, mut added) = (BTreeMap::new(), Vec::new());
    for (id, service) in new.services() {
        for path in service.spec.pinned_directories() {
            if old.get(id).is_none() {
                added.push((id, path));
            } else if access.changes(service.spec.role()) {
                writers.insert(path, id);
            }
        }
    }
    let warnings = added.into_iter().filter_map(|(id, path)| {
        let other = writers.get(path).filter(|other| other.parent() != id.parent())?;
        Some(format!(
            "{id}: {other} also writes to {}; on one agent both write to the same files, and on two their data is \
             separate. To rename a project, remove it before you add it again",
            path.display()
        ))
    });
    warnings.collect()
}

/// A warning if the definition can split its data or give it two writers, and its author may not expect that.
pub(super) fn risk(spec: &Spec) -> Option<String> {
    let (id, size) = (spec.id(), spec.instances());
    if let Some((name, _)) = spec.mounts().find(|(_, mount)| !mount.read_only && size > 1) {
        return Some(format!("all instances of {id} run on one agent, and write to the same volume {name}"));
    }
    if spec.is_resident() {
        let is_split = size > 1 && spec.claims().next().is_some() && spec.settings().project.is_some();
        return is_split
            .then(|| format!("each instance of {id} has its own volume, and a new one starts empty"));
    }
    let path = spec.written_host_path().filter(|_| size > 0 && spec.sizing() != Sizing::PerAgent)?;
    match spec.pinning() {
        None => Some(format!(
            "{id} writes to {path} on its agent, but a new instance can start beside the old one or on another agent; \
             set the label {PINNED} to true to prevent that, or to false to confirm it"
        )),
        Some(true) if size > 1 => Some(format!(
            "instances of {id} on one agent share {path}, and those on other agents have separate data"
        )),
        Some(_) => None,
    }
}

/// Destroys the volumes of these instances, of all or of none. Tasks that use them are stopped first.
pub(super) async fn wipe(call: &Call, instances: Vec<(PathId, u16)>) -> Result<(), Fault> {
    let access = call.access.clone();
    call.adjust(move |view, _| {
        let mut desired = view.desired.clone();
        for id in instances.iter().map(|(id, _)| id).collect::<BTreeSet<_>>() {
            let role = access.find(view.desired.tree(), Kind::Any, id)?.spec.role();
            access.require_volumes(role)?;
            let numbers = instances.iter().filter(|(own, _)| own == id).map(|(_, number)| *number).collect();
            desired = desired.wipe(&view.actual, id, role, &numbers).map_err(|why| Fault::new(409, why))?;
        }
        Ok(desired)
    })
    .await
}

/// Kills instances, and with `?wipe=true` destroys their volumes and those of `others`.
pub(super) async fn kill(
    call: &Call,
    instances: &[&Instance],
    others: Vec<(PathId, u16)>,
) -> Result<(), Fault> {
    let wipes = call.flag("wipe", false)?;
    let (resident, plain): (Vec<_>, Vec<_>) =
        instances.iter().map(|it| it.id.clone()).partition(|id| wipes && id.number().is_some());
    let numbered = resident.into_iter().filter_map(|id| Some((id.service.clone(), id.number()?)));
    let doomed: Vec<_> = numbered.chain(others).collect();
    if wipes && !doomed.is_empty() {
        wipe(call, doomed).await?;
    }
    Ok(call.services.kill(plain).await?)
}

/// `POST services/ID::wipe`. Responds with the volumes that are being destroyed.
pub(super) async fn route(call: &Call, id: &PathId) -> Reply {
    let service = call.service(Kind::Any, id)?;
    let numbers = serde_json::from_value::<BTreeSet<u16>>(call.body()?["instances"].take());
    let numbers = (numbers.ok().filter(|numbers| !numbers.is_empty()))
        .ok_or_else(|| Fault::rule("/instances", "expected a list of instance numbers"))?;
    wipe(call, numbers.iter().map(|number| (id.clone(), *number)).collect()).await?;
    let wiped = records(&call.view, service).into_iter().filter(|it| {
        numbers.contains(&it.instance) && service.spec.mounts().all(|(name, _)| name != it.name)
    });
    let wiping = wiped.map(|it| status::Volume { state: VolumeUse::Wiping.into(), ..it });
    ok(&json!({"volumes": Vec::from_iter(wiping)}))
}

/// Says why the service or package that uses `volume` may not run on `agent`, or null, which images it needs, and what the cluster lacks for it.
pub(super) async fn check_move(call: &Call) -> Reply {
    call.only("GET")?;
    let volume = call.parameter("volume").unwrap_or_default();
    let (role, name) =
        volume.rsplit_once('/').ok_or_else(|| Fault::new(400, "`volume` must be ROLE/NAME"))?;
    call.access.require(role)?;
    // The loops' own lists lack the tasks of the last seconds.
    let cluster = call.services.packages.cluster().await.map_err(|error| Fault::new(503, error))?;
    let agent = call.parameter("agent").and_then(|text| cluster.agent(AgentId::parse(text).ok()?.1));
    let agent = agent.ok_or_else(|| Fault::new(404, "`agent` must be the full id of an agent"))?;
    let packages = call.services.packages.snapshot();
    let (objection, images, users) = match packages.installations.values().find(|it| it.role == role) {
        Some(owner) => {
            let survey = Survey::new(owner, &packages.actual, call.now);
            (
                survey.objection_to_move(volume, agent),
                survey.images_for(volume),
                vec![Workload::of_package(owner)],
            )
        }
        None => {
            let (view, jobs) = (&call.view, call.services.jobs.snapshots.borrow().clone());
            let group = groups(call, &jobs.jobs)
                .into_iter()
                .find(|it| it.volumes(&view.desired, &view.actual).contains_key(volume));
            let resident = Claim::owner(name).and_then(|(id, number)| {
                Some((
                    view.desired.tree().get(&id).map(|it| &it.spec).filter(|it| it.role() == role)?,
                    number,
                ))
            });
            let specs = match &group {
                Some(group) => Vec::from_iter(group.members().map(|spec| (spec, 0))),
                None => Vec::from_iter(resident),
            };
            let why = (group.as_ref().and_then(|it| it.shortage(&agent.free)))
                .or_else(|| specs.iter().find_map(|(spec, number)| objection(view, spec, *number, agent)));
            let running = specs.iter().filter(|(spec, _)| view.actual.instances(spec.id()).next().is_some());
            (
                why,
                specs.iter().flat_map(|(spec, _)| images(spec)).collect(),
                running.map(|(spec, _)| Workload::of(spec)).collect(),
            )
        }
    };
    let missing = Box::pin(references::missing(call, &users)).await?.concat();
    ok(&json!({"objection": objection, "images": BTreeSet::from_iter(images), "missing": missing}))
}

/// The workloads that share volumes, in the roles that the caller may change.
pub(super) fn groups<'a>(call: &'a Call, jobs: &'a proffer_jobs::Jobs) -> Vec<Group<'a>> {
    let is_relevant = |spec: &&Spec| spec.mounts().next().is_some() && call.access.changes(spec.role());
    let apps = call.view.desired.tree().services().values().map(|it| &it.spec);
    Group::all(&Vec::from_iter(apps.filter(is_relevant)), &Vec::from_iter(jobs.specs().filter(is_relevant)))
}

/// `GET volume-groups`: the sets of volumes that must stay on one agent.
pub(super) fn list_groups(call: &Call) -> Reply {
    call.only("GET")?;
    let jobs = call.services.jobs.snapshots.borrow().clone();
    let names =
        |group: &Group| Vec::from_iter(group.volumes(&call.view.desired, &call.view.actual).into_keys());
    ok(&json!({"groups": Vec::from_iter(groups(call, &jobs.jobs).iter().map(names))}))
}

/// Omits images with a pull secret, which only a task can use.
fn images(spec: &Spec) -> Vec<String> {
    let docker = spec.as_app().and_then(|app| app.container.as_ref()?.docker.as_ref());
    let members = spec.as_pod().into_iter().flat_map(|pod| &pod.containers).flat_map(|it| &it.image);
    let all =
        members.map(|it| (&it.id, &it.pull_config)).chain(docker.map(|it| (&it.image, &it.pull_config)));
    all.filter(|(_, secret)| secret.is_none()).map(|(image, _)| image.clone()).collect()
}

pub(super) fn objection(view: &View, spec: &Spec, number: u16, to: &Agent) -> Option<String> {
    let others = volumes(&view.desired, &view.actual, spec.id(), spec.role()).into_iter();
    let others = others.filter(|(owner, _, state)| owner.number != number && *state == VolumeUse::Attached);
    let homes = BTreeMap::from_iter(others.map(|(owner, volume, _)| (owner.number, volume.agent)));
    let fit = Fit::of(spec, &[]).among(
        spec.instances(),
        &[],
        view.actual.cluster(),
        &Vec::from_iter(homes.into_values()),
    );
    fit.lacks(to, &to.free).into_iter().find_map(|short| match short {
        Short::Value(it) | Short::Spread(it) => Some(format!("is excluded by the constraint {it}")),
        // The third is the disk, which the masters check.
        Short::Scalar(0 | 1 | 3) | Short::DynamicPorts | Short::Role => {
            Some("has no room for its task".into())
        }
        Short::Port(port) => Some(format!("does not have the port {port} free")),
        _ => None,
    })
}
