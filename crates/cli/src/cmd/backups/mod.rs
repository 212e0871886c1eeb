//! `proffer backup`

mod show;
pub(crate) mod site;
mod wait;

use std::time::{Duration, Instant};

use proffer_client::api::Request;
use proffer_records::backup::{Backup, Ordered, Restore, RestoreRequest, Status};
use proffer_restic::Target;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::service::api;
use super::{Cluster, confirm};
use crate::args::backups::{BackupRestoreArgs, BackupScheduleArgs, BackupVerb};
use crate::fail::{Code, Failure};
use crate::node::with_progress;
use crate::parse::EnvFile;
use crate::render::text::clean;
use crate::render::{Out, tell, warn};

pub(crate) use wait::{for_current_key, is_active};

/// For a failover, or for reading the list of backups from the target.
const PATIENCE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(500);

fn request(method: &str, route: &str) -> Request {
    api::request(method, format!("backups/{route}").trim_end_matches('/'))
}

fn about(mut request: Request, id: Option<&str>, dry_run: bool) -> Request {
    let pairs = id.map(|id| ("id", id)).into_iter().chain(dry_run.then_some(("dry_run", "true")));
    request.query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    request
}

/// Repeats a request while the daemon is unavailable.
async fn patiently<T: DeserializeOwned>(cluster: &Cluster, request: Request) -> Result<T, Failure> {
    let (started, mut told) = (Instant::now(), cluster.quiet);
    loop {
        match Box::pin(api::call(cluster, request.clone())).await {
            Err(failure) if failure.code == Code::Unavailable && started.elapsed() < PATIENCE => {
                if !std::mem::replace(&mut told, true) {
                    tell!("proffer: waiting, because {}", failure.what);
                }
                tokio::time::sleep(POLL).await;
            }
            result => return result,
        }
    }
}

async fn status(cluster: &Cluster) -> Result<Status, Failure> {
    Box::pin(api::call(cluster, request("GET", "status"))).await
}

fn target_of(url: &str, env_file: Option<&EnvFile>) -> Result<Target, Failure> {
    let env = env_file.iter().flat_map(|it| it.0.clone()).collect();
    Target::new(url, env).map_err(|why| Failure::new(Code::Usage, clean(&why)))
}

pub(crate) async fn backup(cluster: &Cluster, verb: BackupVerb, out: &Out) -> Result<(), Failure> {
    let order = async |verb: &str, id: Option<&str>, dry_run: bool| {
        Box::pin(api::call::<Ordered>(cluster, about(request("POST", verb), id, dry_run))).await
    };
    let said =
        |ordered: &Ordered, what: &str| out.said(ordered, &format!("{what} {}", show::names(&ordered.names)));
    match verb {
        BackupVerb::Target { url: Some(url), env_file, .. } => {
            set_target(cluster, &target_of(&url, env_file.as_ref())?, out).await
        }
        BackupVerb::Target { .. } => {
            let removed: Value = api::call(cluster, request("DELETE", "target")).await?;
            let target = clean(removed["target"].as_str().unwrap_or_default());
            out.said(&removed, &format!("no more backups are taken; the existing ones stay in {target}"))
        }
        BackupVerb::Schedule(args) => schedule(cluster, args, out).await,
        BackupVerb::Status => {
            let status = status(cluster).await?;
            out.said(&status, &show::status(&status, out))
        }
        BackupVerb::List { id } => {
            let listed = api::call(cluster, about(request("GET", ""), id.as_deref(), false)).await?;
            out.list::<Backup>(&api::items(listed, "backups")?)
        }
        BackupVerb::Run { id, wait } => match order("run", id.as_deref(), false).await? {
            ordered if wait => out.list(&wait::for_backups(cluster, &ordered).await?),
            ordered => said(&ordered, "`proffer backup status` shows the progress of the backups of"),
        },
        BackupVerb::Verify { id } => {
            out.list(&wait::for_verifications(cluster, &order("verify", id.as_deref(), false).await?).await?)
        }
        BackupVerb::Restore(args) => restore(cluster, args, out).await,
        BackupVerb::Cancel { restore } => {
            let cancelled: Restore =
                api::call(cluster, request("DELETE", &format!("restores/{restore}"))).await?;
            out.said(
                &cancelled,
                "cancelled; run the restore again to continue it, or destroy its unfinished volumes",
            )
        }
        BackupVerb::Exclude { id } => {
            said(&order("exclude", Some(&id), false).await?, "no more backups are taken of")
        }
        BackupVerb::Include { id } => {
            said(&order("include", Some(&id), false).await?, "backups are taken of")
        }
        BackupVerb::Remove { id, yes } => {
            if !yes {
                confirm(&format!(
                    "this deletes all backups of {}",
                    show::names(&order("remove", Some(&id), true).await?.names)
                ))?;
            }
            said(
                &order("remove", Some(&id), false).await?,
                "these backups are no longer listed, and will be deleted from the target:",
            )
        }
        BackupVerb::Prune => {
            let ordered = order("prune", None, false).await?;
            with_progress(out, "pruning", wait::for_pruning(cluster, &ordered)).await?;
            said(&ordered, "pruned")
        }
        BackupVerb::TakeOver { as_is, dry_run, yes } => take_over(cluster, [as_is, dry_run, yes], out).await,
    }
}

async fn set_target(cluster: &Cluster, target: &Target, out: &Out) -> Result<(), Failure> {
    let set = api::call::<Value>(cluster, request("PUT", "target").with_json(json!(target).to_string()));
    let set = with_progress(out, "trying the target", Box::pin(set)).await?;
    set["warnings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .for_each(|it| warn(&clean(it)));
    let text = format!(
        "backups go to {}; `proffer backup status` shows them\nnothing can be restored without the recovery key: keep the \
         output of `sudo proffer auth recovery-key` outside the site",
        target.shown()
    );
    out.said(&set, &text)
}

async fn schedule(cluster: &Cluster, args: BackupScheduleArgs, out: &Out) -> Result<(), Failure> {
    let old = status(cluster).await?.schedule;
    let mut new = old.clone();
    new.cron = args.cron.unwrap_or(new.cron);
    new.keep = args.keep.unwrap_or(new.keep);
    new.verify = args.verify.or(new.verify).filter(|it| it != "never");
    new.time_zone = args.time_zone.unwrap_or(new.time_zone);
    new.max_pause_ms =
        args.max_pause.map_or(new.max_pause_ms, |it| it.as_millis().try_into().unwrap_or(u64::MAX));
    if new != old {
        new = api::call(cluster, request("PUT", "schedule").with_json(json!(new).to_string())).await?;
    }
    out.said(&new, &show::schedule(&new))
}

async fn restore(cluster: &Cluster, args: BackupRestoreArgs, out: &Out) -> Result<(), Failure> {
    let BackupRestoreArgs { id, machine, at, new_name, overwrite, agent, dry_run } = args;
    let body = RestoreRequest { id, machine, at_ms: at, new_name, agent, overwrite, dry_run };
    let restore: Restore =
        patiently(cluster, request("POST", "restores").with_json(json!(body).to_string())).await?;
    if dry_run {
        return out.said(&restore, &show::plan(&restore, out));
    } else if !out.is_quiet() {
        tell!("{}", show::plan(&restore, out));
    }
    let restore = wait::for_restore(cluster, restore).await?;
    let names = Vec::from_iter(restore.volumes.iter().map(|it| it.volume.clone()));
    let installed = restore.installs.iter().map(|name| format!(", and installed {name}")).collect::<String>();
    out.said(
        &restore,
        &format!(
            "restored {}{}\n{}",
            show::names(&names),
            clean(&installed),
            clean(restore.advice.as_deref().unwrap_or_default())
        ),
    )
}

async fn take_over(cluster: &Cluster, [as_is, dry_run, yes]: [bool; 3], out: &Out) -> Result<(), Failure> {
    let order = |dry_run| {
        patiently::<Restore>(cluster, request("POST", &format!("take-over?as_is={as_is}&dry_run={dry_run}")))
    };
    let mut restore = order(true).await?;
    if dry_run {
        return out.said(&restore, &show::plan(&restore, out));
    } else if !out.is_quiet() || !yes {
        tell!("{}", show::plan(&restore, out));
    }
    // One with an id is running already.
    if restore.id == 0 {
        if !yes {
            confirm(
                "this site starts all workloads and takes over the backups. The original must not run any more",
            )?;
        }
        restore = order(false).await?;
    }
    let restore = wait::for_restore(cluster, restore).await?;
    restore.skipped.iter().for_each(|it| warn(&clean(&format!("{} was not restored: {}", it.name, it.why))));
    out.said(&restore, "this site has taken over, and its workloads are starting; `proffer problems` shows what still needs you")
}
