//! Follows backups and restores, which continue without this command.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use proffer_client::AdminClient;
use proffer_records::backup::{
    Attempt, Backup, Mode, Ordered, Protection, Restore, RestoredVolume, Source, Status,
};

use super::{PATIENCE, POLL, patiently, request, show};
use crate::args::access::Places;
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::node::root;
use crate::render::text::clean;
use crate::render::{tell, warn};

const REPORT_PERIOD: Duration = Duration::from_secs(5);
/// The status may lack a new volume for this long.
const STATUS_LAG: Duration = Duration::from_secs(10);
/// A failover or a restart may delay a backup for this long.
const OBSTACLE_MAX: Duration = Duration::from_secs(60);

/// Polls the status until `look` returns a result. `look` adds what is in progress to its list.
async fn follow<T>(
    cluster: &Cluster,
    mut look: impl FnMut(Status, &mut Vec<String>) -> Option<T>,
) -> Result<T, Failure> {
    let mut reported = Instant::now();
    loop {
        let (began, mut running) = (Instant::now(), Vec::new());
        if let Some(result) = look(patiently(cluster, request("GET", "status")).await?, &mut running) {
            return Ok(result);
        }
        if !cluster.quiet && !running.is_empty() && reported.elapsed() >= REPORT_PERIOD {
            reported = Instant::now();
            tell!("{}", show::names(&running));
        }
        tokio::time::sleep((began.elapsed() * 4).clamp(POLL / 4, REPORT_PERIOD)).await;
    }
}

fn error_since(attempt: Option<&Attempt>, ordered: &Ordered) -> Option<String> {
    attempt.filter(|it| it.started_ms >= ordered.since_ms)?.error.clone()
}

/// Why nothing can be written.
fn target_error(status: &Status, ordered: &Ordered) -> Option<String> {
    let lost =
        (status.mode != Mode::Active).then(|| "this site no longer writes to a backup target".to_owned());
    lost.or_else(|| error_since(status.target_failure.as_ref(), ordered))
}

fn failure(what: &str, errors: &[(String, String)]) -> Failure {
    let lines =
        errors.iter().flat_map(|(name, why)| format!("{name}: {why}").lines().map(clean).collect::<Vec<_>>());
    Failure::new(Code::Failed, format!("{what}\n  {}", Vec::from_iter(lines).join("\n  ")))
}

/// Waits until `end` has a result for every source of an order. Returns their last good backups.
async fn for_sources(
    cluster: &Cluster,
    (ordered, what): (&Ordered, &str),
    end: impl Fn(&Status, &Source) -> Option<Result<(), String>>,
) -> Result<Vec<Backup>, Failure> {
    let (mut open, mut done, mut errors) = (BTreeSet::from_iter(&ordered.names), Vec::new(), Vec::new());
    let started = Instant::now();
    let look = |status: Status, running: &mut Vec<String>| {
        let (mut gone, is_early) = (std::mem::take(&mut open), started.elapsed() < STATUS_LAG);
        for source in &status.sources {
            let Some(name) = gone.take(&source.name) else { continue };
            match end(&status, source) {
                Some(Ok(())) => done.extend(source.last_good.clone()),
                Some(Err(why)) => errors.push((name.clone(), why)),
                None => {
                    open.insert(name);
                    running.push(format!(
                        "{name}: {}",
                        show::activity(source).unwrap_or_else(|| "waiting for its turn".into())
                    ));
                }
            }
        }
        if is_early {
            open.append(&mut gone);
        }
        errors.extend(gone.into_iter().map(|name| (name.clone(), "it no longer exists".to_owned())));
        open.is_empty().then_some(())
    };
    follow(cluster, look).await?;
    done.sort_by(|a, b| a.name.cmp(&b.name));
    if errors.is_empty() {
        Ok(done)
    } else {
        Err(failure(&format!("{} of {} {what} failed", errors.len(), ordered.names.len()), &errors))
    }
}

pub(super) async fn for_backups(cluster: &Cluster, ordered: &Ordered) -> Result<Vec<Backup>, Failure> {
    let started = Instant::now();
    let end = |status: &Status, source: &Source| {
        if source.last_good.as_ref().is_some_and(|it| it.started_ms >= ordered.since_ms) {
            return Some(Ok(()));
        }
        let dropped = matches!(source.state, Protection::Excluded | Protection::Removed)
            .then(|| format!("it is {}", source.state.name()))
            .filter(|_| started.elapsed() > STATUS_LAG);
        let obstacle = source.waits_for.clone().filter(|_| started.elapsed() > OBSTACLE_MAX);
        error_since(source.failure.as_ref(), ordered)
            .or_else(|| target_error(status, ordered))
            .or(dropped)
            .or(obstacle)
            .map(Err)
    };
    for_sources(cluster, (ordered, "backups"), end).await
}

pub(super) async fn for_verifications(cluster: &Cluster, ordered: &Ordered) -> Result<Vec<Backup>, Failure> {
    let end = |_: &Status, source: &Source| match source
        .verification
        .as_ref()
        .filter(|it| it.started_ms >= ordered.since_ms)
    {
        Some(attempt) => Some(attempt.error.clone().map_or(Ok(()), Err)),
        None => source.last_good.is_none().then(|| Err("it has no backup".into())),
    };
    for_sources(cluster, (ordered, "verifications"), end).await
}

pub(super) async fn for_pruning(cluster: &Cluster, ordered: &Ordered) -> Result<(), Failure> {
    let look = |status: Status, _: &mut Vec<String>| {
        let error = |attempt: &Option<Attempt>| {
            error_since(attempt.as_ref(), ordered).or_else(|| target_error(&status, ordered))
        };
        status
            .pruning
            .iter()
            .map(|(name, attempt)| Some((name.clone(), error(attempt)?)))
            .collect::<Option<Vec<_>>>()
    };
    let errors = follow(cluster, look).await?;
    if errors.is_empty() { Ok(()) } else { Err(failure("not all repositories were pruned", &errors)) }
}

pub(super) async fn for_restore(cluster: &Cluster, started: Restore) -> Result<Restore, Failure> {
    let look = |status: Status, running: &mut Vec<String>| {
        let Some(restore) = status.restores.into_iter().find(|it| it.id == started.id) else {
            return Some(None);
        };
        let activity = |it: &RestoredVolume| {
            it.progress.map_or_else(|| format!("waiting for {}", it.host), show::progress)
        };
        let open = restore.volumes.iter().filter(|it| !it.done && it.error.is_none());
        running.extend(open.map(|it| format!("{}: {}", it.volume, activity(it))));
        restore.ended.then_some(Some(restore))
    };
    let restore = follow(cluster, look)
        .await?
        .ok_or_else(|| Failure::new(Code::Failed, "the restore is no longer known"))?;
    let volumes = restore.volumes.iter().filter_map(|it| Some((it.volume.clone(), it.error.clone()?)));
    let errors = Vec::from_iter(volumes.chain(restore.error.clone().map(|why| ("the restore".into(), why))));
    if errors.is_empty() {
        return Ok(restore);
    }
    let done = restore.volumes.iter().filter(|it| it.done).count();
    Err(failure(&format!("{done} of {} volumes were restored", restore.volumes.len()), &errors).next(
        "correct that, and run `proffer backup restore ID` for the rest, which continues where it has stopped",
    ))
}

/// Whether the cluster takes backups. It asks without retries, because a cluster may have no `proffer-services`.
pub(crate) async fn is_active(cluster: &Cluster) -> bool {
    let response = cluster.admin.call_framework("marathon", request("GET", "status")).await;
    response
        .is_ok_and(|it| serde_json::from_slice::<Status>(&it.body).is_ok_and(|it| it.mode == Mode::Active))
}

/// After a rotation, waits until the new recovery key alone restores the site.
pub(crate) async fn for_current_key(cluster: &Cluster) {
    let look = |status: Status, running: &mut Vec<String>| {
        running.push("giving the new key to the backups".into());
        status.has_current_key.then_some(())
    };
    let given = async {
        // The rotation invalidates root's certificate, and this machine's master stores its new keys a moment later.
        let renewed = || root::find(Path::new(Places::CONFIG_DIR), Some(&cluster.masters));
        let mut cluster = cluster.clone();
        loop {
            let read = patiently::<serde_json::Value>(&cluster, request("POST", "keys")).await;
            let Err(failure) = async {
                read?;
                follow(&cluster, look).await
            }
            .await
            else {
                return Ok::<_, Failure>(());
            };
            tokio::time::sleep(POLL).await;
            cluster.admin =
                AdminClient::new(&cluster.masters).with_credentials(renewed().ok_or(failure)?.credentials);
        }
    };
    if !matches!(tokio::time::timeout(PATIENCE, Box::pin(given)).await, Ok(Ok(()))) {
        warn(
            "the backups still need the previous recovery key; keep it while `proffer backup status` says so",
        );
    }
}
