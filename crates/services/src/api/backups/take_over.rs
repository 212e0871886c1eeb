//! Turns a drill into the site that replaces the original.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_records::backup::{CLUSTER, Mode, RestoreRequest};
use proffer_records::text::second;
use proffer_types::Action;
use proffer_wire::backups::v1 as pb;
use proffer_wire::backups::v1::run_backup_job_request::Job;

use super::super::call::Call;
use super::super::fault::{Fault, Reply, ok};
use super::restore::{Planner, is_lost};
use crate::backups::state::{Part, State, role_of};
use crate::backups::world::source_name;

impl Planner<'_> {
    /// The volumes that a drill has restored before their newest backup. Those with a chosen time are kept, and listed.
    fn outdated(&mut self) -> BTreeSet<String> {
        let (state, mut last) = (Arc::clone(&self.state), BTreeMap::new());
        for (id, restore) in &state.restores {
            let exists = |part: &&Part| {
                self.rows.get(&part.volume).is_some_and(|row| Some(row.uid) == part.uid && !is_lost(row))
            };
            last.extend(
                restore
                    .parts
                    .iter()
                    .filter(|it| it.is_done)
                    .filter(exists)
                    .map(|part| (&part.volume, (id, restore, part))),
            );
        }
        let is_behind = |part: &Part| {
            let Some(used) = &part.backup else { return false };
            let pod = self.world.pods.get(&part.volume).map(|(_, pod)| pod);
            let item = state
                .items
                .get(&used.record.name)
                .filter(|_| source_name(&part.volume, pod) == used.record.name);
            item.and_then(|it| it.choose(None).ok()).is_some_and(|(newest, log)| {
                newest.record.snapshot != used.record.snapshot || log != part.archive.as_ref()
            })
        };
        // A database's empty standby belongs to its primary.
        let behind = BTreeSet::from_iter(
            last.values()
                .filter(|(.., part)| is_behind(part))
                .map(|(id, _, part)| (*id, role_of(&part.volume))),
        );
        let mut names = BTreeSet::new();
        for (name, (id, restore, _)) in last {
            match restore.at_ms {
                Some(at_ms) => {
                    self.skip(name, format!("it keeps the data that was restored as of {}", second(at_ms)))
                }
                None => names.extend(behind.contains(&(id, role_of(name))).then(|| name.clone())),
            }
        }
        names
    }
}

/// The original may have got services, secrets and volumes since a drill began.
fn require_newest_state(state: &State) -> Result<(), Fault> {
    let all = state.items.get(CLUSTER).into_iter().flat_map(|it| it.good());
    match Vec::from_iter(all.filter(|it| it.record.started_ms > state.site.listed_state_ms))[..] {
        [newest, _, ..] => Err(Fault::conflict(
            format!(
                "the target has a newer state of the cluster than this site, from {}",
                second(newest.record.time_ms)
            ),
            "nothing was changed: reset these machines and run `proffer init --restore` again, or add --as-is to lose the changes since",
        )),
        _ => Ok(()),
    }
}

/// Makes a restored site the real one: claims the target, restores the lost volumes, and resumes the workloads.
pub(super) async fn start(call: &Call) -> Reply {
    call.access.require_for_cluster(Action::ChangeMasters)?;
    let (backups, dry_run) = (&call.services.backups, call.flag("dry_run", false)?);
    let state = backups.state();
    if let Some((id, running)) = state.unfinished().find(|(_, it)| it.resumes) {
        return ok(&backups.report(call.now).restore(*id, running));
    } else if state.site.mode == Mode::Active {
        let advice = "`proffer backup restore ID` restores a volume, and `proffer framework resume` starts what is suspended";
        return Err(Fault::conflict("this site has its backup target already", advice));
    }
    let mut planner = Planner::new(call, RestoreRequest { dry_run, ..RestoreRequest::default() }).await?;
    if state.site.mode == Mode::Drill {
        let mut names =
            BTreeSet::from_iter(planner.rows.values().filter(|it| is_lost(it)).map(|it| it.name.clone()));
        if !call.flag("as_is", false)? {
            require_newest_state(&planner.state)?;
            names.extend(planner.outdated());
        }
        planner.request.overwrite = true;
        planner.volumes(&names)?;
        planner.place()?;
        // The site had these volumes, whatever its teams' limits are.
        (planner.restore.author, planner.restore.resumes) = (None, true);
    }
    let mut claim = 0;
    if !dry_run {
        let (last, agent) = backups.read_claims(&planner.world.agents).await?;
        claim = last.max(state.site.claim) + 1;
        let job = Job::Claim(pb::Claim { number: claim });
        let claimed =
            backups.run((agent, backups.repository(proffer_restic::CLUSTER).await?, job), None).await;
        claimed.map_err(|cause| {
            Fault::conflict(
                format!("cannot write to the target: {}", cause.text),
                "give credentials that may, with `proffer backup target URL --env-file FILE`",
            )
        })?;
    }
    let reply = planner.commit(|state| {
        let site = &mut state.site;
        (site.mode, site.claim, site.claimed_ms) = (Mode::Active, claim, call.now);
        (site.ordered_ms, site.verified_ms) = (call.now, call.now);
        state.each_item(|_, item| {
            (item.due_ms, item.failure, item.log.failure) = (None, None, None);
            item.log.close();
        });
        state.item(CLUSTER).want(call.now);
        state.distrust();
    });
    reply.await.inspect(|_| backups.check_again())
}
