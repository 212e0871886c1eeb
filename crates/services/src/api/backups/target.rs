//! Sets and removes the backup target.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use proffer_cluster::{AgentId, Cluster};
use proffer_records::backup::Mode;
use proffer_restic::{CLUSTER, Target};
use proffer_types::discovery::DOMAIN;
use proffer_types::{Action, level};
use proffer_wire::backups::v1 as pb;
use proffer_wire::backups::v1::run_backup_job_request::Job;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::super::call::Call;
use super::super::fault::{Fault, Reply, ok};
use super::{body, edit, survey};
use crate::backups::state::{Cause, Failure, Repository, Site, State};

/// The masters wait 30 s for a response.
const LIMIT: Duration = Duration::from_secs(26);
/// So many agents try the target at once. The others' problems show at their first backup.
const PROBES_MAX: usize = 8;

pub(super) async fn require_version(call: &Call) -> Result<(), Fault> {
    match call.services.jobs.admin.cluster_version().await.map_err(|error| Fault::new(503, error))? {
        level::V0_6.. => Ok(()),
        _ => Err(crate::Error::UpgradeUnfinished("backups").into()),
    }
}

/// Why the loss of the site would destroy the target.
fn inside(target: &Target, probe: &pb::Outcome, cluster: &Cluster) -> Option<String> {
    if probe.local {
        return Some(format!("{} is on a disk of an agent", target.shown()));
    }
    let host = target.host()?;
    let is_own = |address: &String| {
        address.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
            || cluster.agents().any(|it| it.address == *address || it.host == *address)
    };
    let is_inside = [DOMAIN, ".thisdcos.directory"].iter().any(|it| host.ends_with(it))
        || probe.addresses.iter().chain([&host]).any(is_own);
    is_inside.then(|| format!("The target's server {host} is in this cluster"))
}

/// Forgets the repositories and their backups, which stay in the target.
fn forget_target(state: &mut State) {
    let Site { schedule, generation, key, series, .. } = std::mem::take(&mut state.site);
    state.site = Site { schedule, generation, key, series, ..Site::default() };
    state.items = state
        .items
        .keys()
        .filter(|name| state.items[*name].is_excluded)
        .map(|name| (name.clone(), crate::backups::state::Item { is_excluded: true, ..Default::default() }))
        .collect();
    state.restores.clear();
}

fn require_no_restore(state: &State) -> Result<(), Fault> {
    match state.unfinished().next() {
        Some((id, _)) => Err(Fault::conflict(
            "a restore is running",
            format!("wait for it, or run `proffer backup cancel {id}`"),
        )),
        None => Ok(()),
    }
}

pub(super) async fn remove(call: &Call) -> Reply {
    call.access.require_for_cluster(Action::ChangeMasters)?;
    let state = call.services.backups.state();
    super::require_mode(&state, state.site.mode == Mode::Drill).and_then(|()| require_no_restore(&state))?;
    edit(call, forget_target).await?;
    ok(&json!({"target": state.site.shown}))
}

pub(super) async fn set(call: &Call) -> Reply {
    call.access.require_for_cluster(Action::ChangeMasters)?;
    let (backups, deadline, Target { url, env }) =
        (&call.services.backups, Instant::now() + LIMIT, body(call)?);
    let target = Target::new(&url, env).map_err(|why| Fault::new(422, why))?;
    require_version(call).await?;
    let (key, new_password) = backups.keys(CLUSTER).await?;
    let (sealed, state) = (backups.seal(json!(target).to_string()).await?, backups.state());
    // A drill may have other credentials than the original, and must not write.
    if state.site.mode == Mode::Drill {
        edit(call, |state| {
            (state.site.target, state.site.shown) = (sealed, target.shown());
            state.distrust();
        })
        .await?;
        backups.check_again();
        return ok(&json!({"target": target.shown(), "warnings": []}));
    }
    let (cluster, world) = survey(call).await?;
    let password = match state.site.repositories.get(CLUSTER) {
        Some(known) => backups.unseal(&known.password).await?,
        None => new_password.clone(),
    };
    let repository = pb::Repository {
        target: target.url.clone(),
        env: target.env.clone(),
        name: CLUSTER.into(),
        password,
    };
    let open = async |agent: AgentId, create: bool| {
        let job =
            (agent, repository.clone(), Job::Open(pb::Open { create, new_password: new_password.clone() }));
        let silent = || Cause::new(format!("{} does not respond", target.shown()));
        let opened = timeout_at(deadline, backups.run(job, None)).await.unwrap_or_else(|_| Err(silent()));
        opened.map(|it| it.outcome).map_err(|cause| format!("on {}: {}", cluster.host(agent), cause.text))
    };
    let Some((first, others)) = world.agents.split_first() else {
        return Err(Fault::conflict(
            "no agent that can run backups is connected",
            "join an agent of this release",
        ));
    };
    let probe = open(*first, true)
        .await
        .map_err(|why| Fault::conflict(format!("cannot use the target {why}"), "nothing was changed"))?;
    let others = join_all(others.iter().take(PROBES_MAX).map(|agent| Box::pin(open(*agent, false)))).await;
    let inside = inside(&target, &probe, &cluster);
    let mut warnings = Vec::from_iter(
        others.into_iter().filter_map(Result::err).map(|why| format!("backups will fail {why}")),
    );
    warnings.extend(inside.iter().map(|why| format!("{why}, so the backups would be lost with the site")));
    let is_same = probe.repository_id == state.site.target_id;
    if !is_same && state.site.mode != Mode::Off {
        require_no_restore(&state)?;
        warnings.push(format!("the backups in {} stay there, and are no longer listed", state.site.shown));
    }
    let password = backups.seal(new_password).await?;
    edit(call, |state| {
        if !is_same {
            forget_target(state);
            (state.site.mode, state.site.ordered_ms, state.site.verified_ms) =
                (Mode::Active, call.now, call.now);
            world.sources.keys().for_each(|name| state.item(name).want(call.now));
        }
        state.each_item(|_, item| Failure::hurry(&mut item.failure));
        let site = &mut state.site;
        (site.target, site.shown, site.target_id, site.inside) =
            (sealed, target.shown(), probe.repository_id, inside);
        site.repositories
            .insert(CLUSTER.into(), Repository { password, key, exists: true, ..Repository::default() });
        // It may be a mirror that lacks the newest snapshots.
        site.repositories.values_mut().for_each(|it| (it.must_scan, it.failure) = (true, None));
    })
    .await?;
    backups.check_again();
    ok(&json!({"target": target.shown(), "warnings": warnings}))
}
