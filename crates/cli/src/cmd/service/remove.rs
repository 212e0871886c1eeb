//! `proffer service remove`.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_client::orders::DestroyVolumeRequest;
use proffer_marathon::PathId;
use proffer_marathon::project::Disposal;
use proffer_marathon::status::Changed;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::api::{self, request};
use super::{announce, wait};
use crate::args::service::RemoveArgs;
use crate::cmd::{Cluster, confirm};
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{Out, tell, warn};

/// For what follows the end of a project's tasks.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn remove(cluster: &Cluster, args: &RemoveArgs, out: &Out) -> Result<u8, Failure> {
    let id = &args.id.service;
    let confirmed =
        if args.volumes { confirm_volumes(cluster, id, args.yes).await? } else { BTreeSet::new() };
    let query = format!("force=true&recursive={}&networks=true", args.recursive);
    let mut record: Value = match api::about(cluster, id, request("DELETE", &format!("services{id}?{query}")))
        .await
    {
        Err(failure) if failure.code == Code::Conflict && !args.recursive => {
            return Err(failure.next(format!("proffer service remove --recursive {id}")));
        }
        // Volumes outlive their project.
        Err(failure) if failure.code == Code::NotFound && !confirmed.is_empty() => json!(Changed::default()),
        other => other?,
    };
    let mut list = |key| {
        let found = record.as_object_mut().and_then(|it| it.remove(key)).unwrap_or_default();
        serde_json::from_value::<Vec<String>>(found).unwrap_or_default()
    };
    let (jobs, networks) = (list("removed_jobs"), list("removed_networks"));
    let mut changed: Changed = serde_json::from_value(record.clone()).unwrap_or_default();
    record["removed_jobs"] = json!(jobs);
    let mut lines = Vec::from_iter(jobs.iter().map(|id| format!("job {} removed", clean(id))));
    if args.volumes {
        if wait::wait(cluster, &changed, args.wait.timeout).await? != 0 {
            return Err(Failure::new(Code::Timeout, "tasks still run, so no volume was deleted")
                .next("run this command again"));
        }
        let deleted = delete_volumes(cluster, id, &confirmed).await?;
        changed.kept_volumes.retain(|name| !deleted.contains(name));
        lines.extend(deleted.iter().map(|name| format!("volume {} deleted", clean(name))));
        (record["deleted_volumes"], record["kept_volumes"]) = (json!(deleted), json!(changed.kept_volumes));
    }
    announce(&changed, &record, "removed", lines, out)?;
    let waits = args.wait.wait && !args.volumes;
    let code = if waits { wait::wait(cluster, &changed, args.wait.timeout).await? } else { 0 };
    await_networks(cluster, &networks).await;
    Ok(code)
}

async fn disposal(cluster: &Cluster, group: &PathId, is_planned: bool) -> Result<Disposal, Failure> {
    let route = format!("projects{group}::disposal?planned={is_planned}");
    api::find(cluster, request("GET", &route)).await?.ok_or_else(super::compose::old_daemon)
}

async fn confirm_volumes(cluster: &Cluster, group: &PathId, yes: bool) -> Result<BTreeSet<String>, Failure> {
    let Disposal { deleted, kept } = disposal(cluster, group, true).await?;
    kept.iter().for_each(|(name, why)| warn(&format!("volume {name} is kept, because {why}")));
    if !yes && !deleted.is_empty() {
        let names = String::from_iter(deleted.iter().map(|name| format!("\n  {}", clean(name))));
        confirm(&format!("this removes {group}, and deletes all data in these volumes{names}"))?;
    }
    Ok(deleted)
}

/// Spares those that have gained a user since the confirmation. Returns once the names can be used again.
async fn delete_volumes(
    cluster: &Cluster,
    group: &PathId,
    confirmed: &BTreeSet<String>,
) -> Result<BTreeSet<String>, Failure> {
    let (deadline, mut deleted) = (Instant::now() + CLEANUP_TIMEOUT, BTreeSet::new());
    loop {
        let now = disposal(cluster, group, false).await?;
        let mut refusal = None;
        for name in &(&now.deleted & confirmed) - &deleted {
            match cluster.admin.order(DestroyVolumeRequest { name: name.clone(), ..Default::default() }).await
            {
                Ok(_) => drop(deleted.insert(name)),
                // A job's task may still be ending.
                Err(error) => refusal = Some(crate::cmd::volume::refusal(error)),
            }
        }
        if now.deleted.is_disjoint(confirmed) || Instant::now() > deadline {
            for (name, why) in now.kept.iter().filter(|(name, _)| confirmed.contains(*name)) {
                warn(&format!("volume {name} is kept, because {why}"));
            }
            for name in now.deleted.intersection(&deleted) {
                warn(&format!("the files of volume {name} are deleted once its agent responds"));
            }
            return refusal.map_or(Ok(deleted), Err);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The daemon removes a project's network once its last task has ended.
async fn await_networks(cluster: &Cluster, names: &[String]) {
    let deadline = Instant::now() + CLEANUP_TIMEOUT;
    for full in names {
        let (team, name) = full.split_once('/').unwrap_or_default();
        while let Ok(all) = cluster.admin.networks().await {
            if !all.iter().any(|it| it.team == team && it.name == name) {
                if !cluster.quiet {
                    tell!("network {} removed", clean(name));
                }
                break;
            } else if Instant::now() > deadline {
                warn(&format!(
                    "tasks still run in the network {name}; if it stays, run `proffer network remove {full}`"
                ));
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
