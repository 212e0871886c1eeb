//! The jobs that read backups: restores, verifications, and the return of lost images.

use std::time::Duration;

use proffer_client::delegation::{Order, delegate};
use proffer_client::orders::CreateVolumeRequest;
use proffer_client::volumes::Volume;
use proffer_packages::plan::PodId;
use proffer_records::backup::Attempt;
use proffer_records::text::time;
use proffer_types::volume::VolumeState;
use proffer_wire::backups::v1 as pb;
use proffer_wire::backups::v1::run_backup_job_request::Job;
use proffer_wire::proxy::v1::Principal;
use tracing::info;

use super::catalog::log_for;
use super::jobs::Worker;
use super::state::{Archive, Backup, Cause, Failure, Part, Restore, Sibling, State, role_of};
use super::world::source_name;
use crate::packages::Snapshot;

/// How long the masters may take to hear that a volume is ready.
const READY_POLLS: usize = 300;
const POLL: Duration = Duration::from_millis(100);

/// The size of a volume with room for `bytes`, in whole MiB.
pub(crate) fn size_for(size: u64, bytes: u64) -> u64 {
    size.max(bytes.saturating_add(bytes / 10).next_multiple_of(1 << 20))
}

fn transient(text: impl Into<String>) -> Cause {
    Cause { is_transient: true, ..Cause::new(text) }
}

/// Records whether a backup could be read.
fn note_read(state: &mut State, backup: &Backup, result: &Result<(), Cause>, now: u64) {
    if let Some(cause) = result.as_ref().err().filter(|it| it.is_damage) {
        state.abandon(&backup.repository, now);
        if cause.is_log_damage {
            let archives = &mut state.item(&backup.record.name).log.archives;
            backup
                .record
                .log
                .and_then(|id| archives.get_mut(&id))
                .into_iter()
                .for_each(|it| it.damage = Some(cause.text.clone()));
            return;
        }
    }
    let item = state.item(&backup.record.name);
    let Some(stored) = item.backups.iter_mut().find(|it| it.record.snapshot == backup.record.snapshot) else {
        return;
    };
    match result {
        Ok(()) => stored.verified_ms = Some(now),
        Err(cause) if cause.is_damage => stored.damage = Some(cause.text.clone()),
        Err(_) => {}
    }
}

impl Worker<'_> {
    /// The job that reads a backup and its log.
    async fn reading(
        &self,
        backup: &Backup,
        archive: Option<&Archive>,
        until_ms: Option<u64>,
    ) -> Result<pb::Restore, Cause> {
        let mut job = pb::Restore { record: backup.record.json(), ..Default::default() };
        if let Some(Archive { repository, .. }) = archive {
            let listed =
                self.run(repository, Job::List(pb::List { host: backup.record.name.clone() })).await?;
            if !listed.outcome.incomplete.is_empty() {
                return Err(Cause::new(format!(
                    "a part of the log cannot be read: {}",
                    listed.outcome.incomplete
                )));
            }
            let log = log_for(&backup.record, until_ms, &listed.snapshots).map_err(Cause::new)?;
            // Prefixes keep the request small.
            job.log = log.iter().map(|it| format!("{:.16}", it.id)).collect();
            job.log_bytes = log.iter().map(|it| it.bytes).sum();
            job.log_repository = Some(self.backups.repository(repository).await?);
            job.until = until_ms.map(time).unwrap_or_default();
        }
        Ok(job)
    }

    fn newest(&self, name: &str) -> Result<(&Backup, Option<&Archive>), Cause> {
        self.state
            .items
            .get(name)
            .ok_or_else(|| Cause::new("it has no backup"))?
            .choose(None)
            .map_err(Cause::new)
    }

    pub(super) async fn verify(&self, name: &str) -> Result<(), Cause> {
        let (backup, archive) = self.newest(name)?;
        let verified = async {
            let job = pb::Restore { verify: true, ..self.reading(backup, archive, None).await? };
            self.run(&backup.repository, Job::Restore(job)).await.map(drop)
        };
        let result = Box::pin(verified).await;
        self.edit(|state, now| {
            note_read(state, backup, &result, now);
            let item = state.item(name);
            Failure::note(&mut item.read_failure, &result, self.started_ms, now);
            if item.read_failure.as_ref().is_none_or(|it| it.is_final) {
                let error = item.read_failure.take().map(|it| it.cause);
                item.verification = Some(Attempt { started_ms: self.started_ms, error });
                item.verify_ms = item.verify_ms.filter(|at| *at > self.started_ms);
            }
        })
        .await?;
        result
    }

    pub(super) async fn fetch(&self, name: &str) -> Result<(), Cause> {
        let (backup, _) = self.newest(name)?;
        let fetched = async {
            let Some((key, _)) = &self.source(name)?.image else { return Ok(()) };
            self.run(&backup.repository, Job::Restore(self.reading(backup, None, None).await?)).await?;
            let view = self.services.view();
            let agents = crate::pushed::agents(&view);
            self.services.pushed.edit(|it| it.add_holder(key, self.running.task.agent, &agents)).await?;
            self.services.pushed.wanted.notify_one();
            Ok(())
        };
        let result = Box::pin(fetched).await;
        self.edit(|state, now| {
            Failure::note(&mut state.item(name).read_failure, &result, self.started_ms, now)
        })
        .await?;
        result
    }

    async fn change_part(
        &self,
        (id, index): (u64, usize),
        change: impl FnOnce(&mut Part, u64),
    ) -> Result<(), Cause> {
        self.edit(|state, now| _ = state.restores.get_mut(&id).map(|it| change(&mut it.parts[index], now)))
            .await
    }

    pub(super) async fn restore(&self, id: u64, index: usize) -> Result<(), Cause> {
        let Some(restore) = self.state.restores.get(&id) else { return Ok(()) };
        let part = &restore.parts[index];
        let result = Box::pin(self.fill(restore, part, (id, index))).await;
        if let Some(backup) = &part.backup {
            self.edit(|state, now| note_read(state, backup, &result, now)).await?;
        }
        self.change_part((id, index), |part, now| {
            part.is_done = result.is_ok();
            Failure::note(&mut part.failure, &result, self.started_ms, now);
        })
        .await?;
        result
    }

    async fn row(&self, name: &str) -> Result<Option<(Volume, VolumeState)>, Cause> {
        match self.backups.term.admin.volume(name).await {
            Err(error) if error.is_not_found() => Ok(None),
            row => Ok(row.map(|row| VolumeState::from_name(&row.state).map(|state| (row, state)))?),
        }
    }

    async fn fill(&self, restore: &Restore, part: &Part, place: (u64, usize)) -> Result<(), Cause> {
        let name = &part.volume;
        let mut job = match &part.backup {
            Some(backup) => self.reading(backup, part.archive.as_ref(), part.until_ms).await?,
            None => pb::Restore::default(),
        };
        let uid = match self.row(name).await? {
            Some((row, VolumeState::Ready)) if Some(row.uid) == part.uid && !part.overwrites => return Ok(()),
            Some((row, VolumeState::Ready)) if Some(row.uid) == part.uid => row.uid,
            _ if part.overwrites => {
                return Err(Cause::new("it has changed meanwhile; run the restore again"));
            }
            Some((row, VolumeState::Restoring)) if row.agent_id == part.agent => row.uid,
            Some((_, VolumeState::Destroying)) => {
                return Err(transient("an earlier volume with its name is being deleted"));
            }
            None if part.uid.is_some() => return Err(Cause::new("it was destroyed meanwhile")),
            None | Some((_, VolumeState::Lost | VolumeState::Missing)) => {
                self.create(restore, part, job.log_bytes).await?
            }
            Some(_) => {
                return Err(Cause::new(
                    "another volume with its name was created meanwhile, and is left as it is",
                ));
            }
        };
        self.change_part(place, |part, _| part.uid = Some(uid)).await?;
        (job.volume, job.overwrite) = (Some(pb::VolumeId { name: name.clone(), uid }), part.overwrites);
        // An empty volume needs no repository, and its agent no password.
        match &part.backup {
            Some(backup) => self.run(&backup.repository, Job::Restore(job)).await?,
            None => {
                let target = pb::Repository { target: "/none".into(), ..Default::default() };
                self.backups
                    .run((self.running.task.agent, target, Job::Restore(job)), Some(self.running))
                    .await?
            }
        };
        for _ in 0..READY_POLLS {
            if self.row(name).await?.is_none_or(|(_, state)| state != VolumeState::Restoring) {
                info!(volume = name, "restored a volume");
                return Ok(());
            }
            tokio::time::sleep(POLL).await;
        }
        Err(transient("its agent has not reported it"))
    }

    /// Returns the uid of the new volume.
    async fn create(&self, restore: &Restore, part: &Part, log_bytes: u64) -> Result<u64, Cause> {
        let bytes = part.backup.as_ref().map_or(0, |it| it.record.bytes).saturating_add(log_bytes);
        let order = CreateVolumeRequest {
            call: None,
            name: part.volume.clone(),
            size_bytes: size_for(part.facts.size_bytes, bytes),
            agent_id: part.agent,
            shared: part.facts.shared,
            disk: Some(part.facts.disk.clone()),
            labels: part.facts.labels.clone(),
            restore: true,
        };
        let author =
            restore.author.clone().map(|(name, kind)| Principal { name, kind, ..Principal::default() });
        Box::pin(delegate(&self.backups.term.admin, author, Some(Order::CreateVolume(order)))).await?;
        Ok(self.row(&part.volume).await?.ok_or_else(|| transient("it was not created"))?.0.uid)
    }

    pub(super) async fn finish(&self, id: u64) -> Result<(), Cause> {
        let Some(restore) = self.state.restores.get(&id) else { return Ok(()) };
        let result = Box::pin(self.start_workloads(restore)).await;
        self.edit(|state, now| {
            let Some(restore) = state.restores.get_mut(&id) else { return };
            Failure::note(&mut restore.failure, &result, self.started_ms, now);
            restore.ended_ms = restore.failure.as_ref().is_none_or(|it| it.is_final).then_some(now);
        })
        .await?;
        result
    }

    async fn start_workloads(&self, restore: &Restore) -> Result<(), Cause> {
        let (packages, away) = (&self.services.packages, |error: crate::Error| transient(error.to_string()));
        // The restored data has another history than the log that follows it.
        let names = restore
            .parts
            .iter()
            .map(|it| source_name(&it.volume, self.world.pods.get(&it.volume).map(|it| &it.1)));
        let names = Vec::from_iter(
            names.zip(&restore.parts).filter(|(_, part)| part.is_done && part.backup.is_some()),
        );
        self.edit(|state, _| names.iter().for_each(|(name, _)| state.item(name).log.close())).await?;
        let failed = Vec::from_iter(
            restore.parts.iter().filter(|it| !it.is_done).filter_map(|it| role_of(&it.volume)),
        );
        for (name, pods) in &restore.leaders {
            if packages
                .snapshot()
                .installations
                .get(name)
                .is_some_and(|it| !failed.contains(&it.role.as_str()))
            {
                let (name, pods): (String, Vec<PodId>) = (name.clone(), pods.clone());
                let lead = move |snapshot: &Snapshot, now| {
                    Ok::<_, ()>((
                        snapshot
                            .installations
                            .get(&name)
                            .map(|it| it.continue_from(&pods, &snapshot.actual, now)),
                        (),
                    ))
                };
                _ = packages.change(lead).await.map_err(away)?;
            }
        }
        if let Some(Sibling { of, name, parent }) = restore.sibling.clone().filter(|_| failed.is_empty()) {
            let install = move |snapshot: &Snapshot, now| {
                if snapshot.installations.contains_key(&name) {
                    return Ok((None, ()));
                }
                let gone = || {
                    format!(
                        "{of} was uninstalled; install its package as {name}, which takes over the volume"
                    )
                };
                let original = snapshot.installations.get(&of).ok_or_else(gone)?;
                original
                    .sibling((&name, &parent), &snapshot.actual, now)
                    .map(|new| (Some(new), ()))
                    .map_err(|it| it.to_string())
            };
            packages.change(install).await.map_err(away)?.map_err(Cause::new)?;
        }
        if restore.resumes {
            Box::pin(crate::api::resume_all(self.services)).await.map_err(transient)?;
        }
        Ok(())
    }
}
