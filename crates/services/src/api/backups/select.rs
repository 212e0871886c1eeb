//! Which sources an id names.

use std::collections::BTreeSet;

use proffer_marathon::{Claim, PathId};

use super::super::call::Call;
use super::super::fault::Fault;
use super::super::installations;
use super::sees;
use crate::backups::state::{State, role_of};
use crate::backups::world::{World, source_name};

/// The service or project whose name a volume has, also after that was removed.
pub(super) fn owner(volume: &str) -> Option<PathId> {
    let (_, name) = volume.rsplit_once('/')?;
    match name.split_once("__") {
        Some((project, _)) => PathId::from_safe(project).ok(),
        None => Claim::owner(name).map(|(service, _)| service),
    }
}

/// The role of the package that `id` names.
pub(super) fn package_role(call: &Call, state: &State, id: &str) -> Option<String> {
    let snapshot = call.services.packages.snapshot();
    if let Ok(installation) = installations::find(&call.access, &snapshot, id) {
        return Some(installation.role.clone());
    }
    // Only its backups may be left.
    let of_pods = state
        .items
        .iter()
        .filter(|(name, item)| sees(call, name) && item.listed().any(|it| it.record.volume.pod.is_some()));
    let roles = of_pods.filter_map(|(name, _)| role_of(name));
    let mut roles =
        BTreeSet::from_iter(roles.filter(|role| *role == id || role.rsplit('/').next() == Some(id)));
    roles.pop_first().filter(|_| roles.is_empty()).map(Into::into)
}

/// The sources that the caller may see, of a volume, service, job, project, package or role. All of them without an id.
pub(super) fn sources(
    call: &Call,
    state: &State,
    world: &World,
    id: Option<&str>,
) -> Result<Vec<String>, Fault> {
    let all =
        BTreeSet::from_iter(state.items.keys().chain(world.sources.keys()).filter(|name| sees(call, name)));
    let is_role = id.is_some_and(|id| id.ends_with('/'));
    let Some(id) = id.map(|id| id.trim_matches('/')) else { return Ok(all.into_iter().cloned().collect()) };
    let exact = source_name(id, world.pods.get(id).map(|(_, pod)| pod));
    if all.contains(&exact) {
        return Ok(vec![exact]);
    }
    let names: Vec<String> = if let Some(role) = package_role(call, state, id) {
        all.into_iter().filter(|name| role_of(name) == Some(&role)).cloned().collect()
    } else {
        let (path, jobs) = (id.parse::<PathId>().ok(), call.services.jobs.snapshot());
        let is_within = |other: &PathId| {
            path.as_ref().is_some_and(|path| other == path || other.ancestors().any(|it| it == *path))
        };
        let services = call.view.desired.tree().services().values().map(|it| &it.spec);
        let job = format!("/{}", id.replace('.', "/"));
        let specs = services
            .chain(jobs.jobs.specs())
            .filter(|it| is_within(it.id()) || it.id().as_str().replace('.', "/") == job);
        let mounted = BTreeSet::from_iter(specs.flat_map(|it| it.mounts()).map(|(name, _)| name));
        let is_used =
            |name: &&&String| mounted.contains(**name) || owner(name).as_ref().is_some_and(is_within);
        let is_in_role = |name: &&&String| name.strip_prefix(id).is_some_and(|rest| rest.starts_with('/'));
        // The volumes of a role with a workload's name are not that workload's. A team's role contains its workloads.
        let is_workload = !is_role && id.contains('/') && all.iter().any(|name| is_used(&name));
        let is_named = |name: &&&String| {
            if is_workload { is_used(name) } else { is_in_role(name) || (!is_role && is_used(name)) }
        };
        all.iter().filter(is_named).map(|name| (*name).clone()).collect()
    };
    match names.is_empty() {
        true => Err(Fault::new(
            404,
            format!("{id:?} has no volume and no backup; `proffer backup status` shows the names"),
        )),
        false => Ok(names),
    }
}
