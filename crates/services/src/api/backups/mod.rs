//! `/proffer/v1/backups`.

mod catch_up;
mod place;
mod restore;
mod select;
mod take_over;
mod target;

use proffer_cluster::Cluster;
use proffer_jobs::{Timetable, system_zones};
use proffer_marathon::Spec;
use proffer_records::backup::{Attempt, CLUSTER, Mode, Ordered, Schedule, Status, Unprotected};
use proffer_types::access::Permission;
use proffer_types::{Action, Role};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::call::Call;
use super::fault::{Fault, Reply, ok};
use crate::backups::state::{Cause, Failure, Item, State, role_of};
use crate::backups::world::World;
pub(super) use catch_up::archive_logs;

const PAUSE_RANGE_MS: std::ops::RangeInclusive<u64> = 100..=600_000;

impl From<Cause> for Fault {
    fn from(cause: Cause) -> Self {
        Self::new(if cause.is_transient { 503 } else { 409 }, cause.text)
    }
}

fn body<T: DeserializeOwned>(call: &Call) -> Result<T, Fault> {
    serde_json::from_value(call.body()?).map_err(|error| Fault::new(422, error))
}

async fn edit<T>(call: &Call, change: impl FnOnce(&mut State) -> T) -> Result<T, Fault> {
    Ok(call.services.backups.edit(change).await.map_err(crate::Error::from)?)
}

/// The cluster as it is now, because a user may have created a volume a moment ago.
async fn survey(call: &Call) -> Result<(Cluster, World), Fault> {
    let cluster = call.services.packages.cluster().await.map_err(|error| Fault::new(503, error))?;
    let world = crate::backups::survey(&call.services, &cluster).await.map_err(crate::Error::from)?;
    Ok((cluster, world))
}

/// Checks a permission in the role of a source. The cluster's state needs an administrator.
fn require(call: &Call, permission: Permission, source: &str) -> Result<(), Fault> {
    match role_of(source).and_then(|role| Role::new(role).ok()) {
        Some(role) => call.access.require_in_role(permission, &role),
        None if permission == Permission::ViewVolumes => call.access.require_for_cluster(Action::ViewTasks),
        None => call.access.require_for_cluster(Action::ChangeMasters),
    }
}

fn sees(call: &Call, source: &str) -> bool {
    require(call, Permission::ViewVolumes, source).is_ok()
}

fn require_mode(state: &State, writes: bool) -> Result<(), Fault> {
    match state.site.mode {
        Mode::Off => Err(Fault::conflict(
            "the cluster has no backup target",
            "an administrator sets one with `proffer backup target URL`",
        )),
        Mode::Drill if writes => Err(Fault::conflict(
            "this site is a restored copy, and only reads the backup target",
            "if it replaces the original, run `proffer backup take-over`",
        )),
        Mode::Replaced if writes => Err(Fault::conflict(
            "a restored site has taken over the backup target",
            "give this site another one with `proffer backup target URL`",
        )),
        _ => Ok(()),
    }
}

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    match (call.method(), path) {
        ("GET", []) => list(call).await,
        ("GET", ["status"]) => ok(&Box::pin(status(call)).await?),
        ("PUT", ["target"]) => Box::pin(target::set(call)).await,
        ("DELETE", ["target"]) => target::remove(call).await,
        ("PUT", ["schedule"]) => schedule(call).await,
        ("POST", ["restores"]) => Box::pin(restore::start(call)).await,
        ("DELETE", ["restores", id]) => restore::cancel(call, id).await,
        ("POST", ["take-over"]) => Box::pin(take_over::start(call)).await,
        ("POST", ["prune"]) => prune(call).await,
        ("POST", ["keys"]) => {
            call.access.require_for_cluster(Action::ChangeMasters)?;
            require_mode(&call.services.backups.state(), true)?;
            call.services.backups.keys(proffer_restic::CLUSTER).await?;
            ok(&json!({}))
        }
        ("POST", [verb @ ("run" | "verify" | "exclude" | "include" | "remove")]) => {
            Box::pin(order(call, verb)).await
        }
        _ => Err(call.no_route()),
    }
}

async fn list(call: &Call) -> Reply {
    let (state, (_, world)) = (call.services.backups.state(), survey(call).await?);
    let names = select::sources(call, &state, &world, call.parameter("id"))?;
    let items = names.iter().filter_map(|name| state.items.get(name));
    ok(&json!({"backups": Vec::from_iter(items.flat_map(|item| item.listed().map(|it| item.show(it))))}))
}

async fn status(call: &Call) -> Result<Status, Fault> {
    let world = crate::backups::survey(&call.services, call.view.actual.cluster())
        .await
        .map_err(crate::Error::from)?;
    let mut status = call.services.backups.report(call.now).of(world).status();
    status.sources.retain(|it| sees(call, &it.name));
    status.unprotected.retain(|it| sees(call, &it.name));
    status.restores.retain(|it| {
        it.volumes
            .iter()
            .map(|it| &it.volume)
            .chain(it.skipped.iter().map(|it| &it.name))
            .all(|name| sees(call, name))
    });
    for source in
        status.sources.iter_mut().filter(|it| require(call, Permission::ReadOutput, &it.name).is_err())
    {
        let errors = source.failure.iter_mut().flat_map(|it| &mut it.error).chain(&mut source.log_error);
        errors.for_each(|error| error.truncate(error.find('\n').unwrap_or(error.len())));
    }
    if !sees(call, CLUSTER) {
        let hidden = |it: Attempt| Attempt { error: Some("an administrator can see the cause".into()), ..it };
        (status.target, status.target_failure) = (None, status.target_failure.map(hidden));
        status.pruning.clear();
    }
    let jobs = call.services.jobs.snapshot();
    let specs = call.view.desired.tree().services().values().map(|it| &it.spec).chain(jobs.jobs.specs());
    for spec in specs.filter(|it: &&Spec| call.access.sees(it.role())) {
        let why = format!("it is a host directory, which {} writes to", spec.id());
        status.unprotected.extend(
            spec.written_directories()
                .map(|dir| Unprotected { name: dir.display().to_string(), why: why.clone() }),
        );
    }
    Ok(status)
}

async fn schedule(call: &Call) -> Reply {
    call.access.require_for_cluster(Action::ChangeMasters)?;
    let schedule: Schedule = body(call)?;
    for cron in [&schedule.cron].into_iter().chain(&schedule.verify) {
        let times = Timetable::new(cron, &schedule.time_zone, system_zones());
        let times = times.map_err(|invalid| Fault::new(422, Fault::from(invalid).text()))?;
        times
            .after(call.now)
            .ok_or_else(|| Fault::new(422, format!("the schedule {cron:?} has no future time")))?;
    }
    schedule.keep.check().map_err(|why| Fault::new(422, why))?;
    if !PAUSE_RANGE_MS.contains(&schedule.max_pause_ms) {
        return Err(Fault::new(422, "the longest pause must be between 100ms and 10m"));
    }
    target::require_version(call).await?;
    edit(call, |State { site, .. }| {
        (site.schedule, site.ordered_ms, site.verified_ms) = (schedule.clone(), call.now, call.now)
    })
    .await?;
    ok(&schedule)
}

async fn prune(call: &Call) -> Reply {
    call.access.require_for_cluster(Action::ChangeMasters)?;
    require_mode(&call.services.backups.state(), true)?;
    let names = edit(call, |state| {
        let all = state.site.repositories.iter_mut().filter(|(_, it)| it.exists);
        let order = |(name, repository): (&String, &mut crate::backups::state::Repository)| {
            repository.prune_ms = Some(call.now);
            Failure::hurry(&mut repository.failure);
            name.clone()
        };
        all.map(order).collect()
    });
    let names = names.await?;
    call.services.backups.retry_check();
    ok(&Ordered { names, since_ms: call.now })
}

/// An order for the sources that `?id=` names, or for all that the caller may change.
async fn order(call: &Call, verb: &str) -> Reply {
    let (state, id) = (call.services.backups.state(), call.parameter("id"));
    match verb {
        "exclude" | "include" => target::require_version(call).await?,
        _ => require_mode(&state, verb != "verify")?,
    }
    if id.is_none() && !matches!(verb, "run" | "verify") {
        return Err(Fault::new(400, "?id must name a volume, service, project or package"));
    }
    let (_, world) = survey(call).await?;
    let mut names = select::sources(call, &state, &world, id)?;
    let permission = if verb == "run" { Permission::ChangeVolumes } else { Permission::ReadVolume };
    if id.is_none() && names.iter().any(|name| require(call, permission, name).is_ok()) {
        names.retain(|name| require(call, permission, name).is_ok());
    }
    names.iter().try_for_each(|name| require(call, permission, name))?;
    let (default, exists) = (Item::default(), |name: &String| world.sources.get(name));
    let item = |name: &String| state.items.get(name).unwrap_or(&default);
    let is_volume = |name: &String| exists(name).is_some_and(|it| it.volume.is_some());
    // An image never changes.
    let is_saved = |name: &String| {
        exists(name).is_some_and(|it| it.image.is_some()) && item(name).good().next().is_some()
    };
    let (is_concerned, otherwise): (&dyn Fn(&String) -> bool, _) = match verb {
        "run" => (
            &|name| exists(name).is_some() && !item(name).is_excluded && !is_saved(name),
            "is excluded, or no longer exists",
        ),
        "verify" => (
            &|name| item(name).good().next().is_some() && (id.is_some() || exists(name).is_some()),
            "has no backup to verify",
        ),
        "remove" => (
            &|name| name != CLUSTER && item(name).listed().next().is_some(),
            "has no backup that can be removed",
        ),
        "include" => (&|name| is_volume(name) || item(name).is_excluded, "has no volume"),
        _ => (&is_volume, "has no volume"),
    };
    names.retain(is_concerned);
    if names.is_empty() {
        return Err(Fault::new(
            409,
            format!("{} {otherwise}", id.unwrap_or("everything that you may change")),
        ));
    }
    let now = crate::now_ms();
    if !call.flag("dry_run", false)? {
        edit(call, |state| names.iter().for_each(|name| apply(state, verb, name, now))).await?;
        call.services.backups.retry_check();
    }
    ok(&Ordered { names, since_ms: now })
}

fn apply(state: &mut State, verb: &str, name: &str, now: u64) {
    let (written, item) = ([false, true].map(|is_log| state.repository_for(name, is_log)), state.item(name));
    match verb {
        "run" => {
            item.want(now);
            Failure::hurry(&mut item.failure);
            state
                .site
                .repositories
                .iter_mut()
                .filter(|(name, _)| written.contains(name))
                .for_each(|(_, it)| Failure::hurry(&mut it.failure));
        }
        "verify" => item.verify_ms = Some(now),
        "include" => (item.is_excluded, item.due_ms) = (false, item.due_ms.or(Some(now))),
        "exclude" => {
            (item.is_excluded, item.due_ms, item.failure) = (true, None, None);
            item.log.close();
        }
        _ => {
            item.backups.iter_mut().for_each(|it| it.is_doomed = true);
            item.log.close();
            item.verification = None;
            let logs = item.log.archives.values().map(|it| it.repository.clone());
            let used = Vec::from_iter(item.backups.iter().map(|it| it.repository.clone()).chain(logs));
            state
                .site
                .repositories
                .iter_mut()
                .filter(|(name, _)| used.contains(name))
                .for_each(|(_, it)| it.prune_ms = Some(now));
        }
    }
}
