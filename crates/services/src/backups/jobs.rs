//! Has agents perform the planned jobs, and stores their results.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use proffer_client::RefusedKind;
use proffer_client::admin;
use proffer_client::backup_jobs;
use proffer_client::sealed::{Sealed, from_text, to_text};
use proffer_client::volumes::{Volume, VolumeFilter};
use proffer_cluster::AgentId;
use proffer_packages::plan::BackupHook;
use proffer_records::backup::{Attempt, CLUSTER, Mode};
use proffer_restic::{CLAIMS_HOST, Kind, Record, Target, VolumeFacts};
use proffer_types::team::CLUSTER_ROLE;
use proffer_types::volume::VolumeState;
use proffer_types::{ErrorReason, Role};
use proffer_wire::backups::v1 as pb;
use proffer_wire::backups::v1::run_backup_job_request::Job;
use tracing::{debug, info, warn};

use super::catalog::{DAY_MS, batch_tags, last_claim};
use super::plan::{LOG_PERIOD_MS, Work};
use super::state::{Cause, Failure, Repository, State, team_of};
use super::world::{Source, World, source_name};
use super::{Backups, Running};
use crate::{Services, now_ms, store};

/// A check tries so many agents, because one may lack restic or the mount.
const CHECK_AGENTS: usize = 3;
/// So many ids fit a request.
const FORGOTTEN_AT_ONCE: usize = 10_000;

/// What a job has returned.
#[derive(Debug, Default)]
pub(crate) struct Results {
    pub(crate) outcome: pb::Outcome,
    pub(crate) snapshots: Vec<pb::Snapshot>,
    records: Vec<Record>,
}

impl From<admin::Error> for Cause {
    fn from(error: admin::Error) -> Self {
        let Some(refused) = error.refused() else {
            return Self { is_transient: true, ..Self::new(error.to_string()) };
        };
        let reason = ErrorReason::from_name(&refused.reason);
        // The planner may not know yet that the agent was removed.
        let is_transient = error.is_not_found()
            || matches!(
                reason,
                Some(
                    ErrorReason::AgentLost
                        | ErrorReason::AgentUnreachable
                        | ErrorReason::ConnectionLost
                        | ErrorReason::Busy
                )
            );
        match refused.kind {
            RefusedKind::Unimplemented => Self::new("the leading master is too old for backups; upgrade it"),
            _ => Self { is_transient, ..Self::new(&refused.message) },
        }
    }
}

impl From<store::Error> for Cause {
    fn from(error: store::Error) -> Self {
        Self { is_transient: matches!(error, store::Error::Lost(_)), ..Self::new(error.to_string()) }
    }
}

fn hook(BackupHook { task, argv, timeout_ms }: &BackupHook) -> pb::Hook {
    pb::Hook { task_id: task.clone(), argv: argv.clone(), timeout_ms: *timeout_ms }
}

pub(crate) fn facts(row: &Volume) -> VolumeFacts {
    let Volume { size_bytes, shared, disk, labels, hostname: host, .. } = row.clone();
    VolumeFacts { uid: row.uid, size_bytes, shared, disk, labels, host, ..VolumeFacts::default() }
}

/// A volume, and those that share a task with it, directly or through others.
fn connected<'a>(rows: &'a [Volume], name: &str) -> Vec<&'a Volume> {
    let (mut group, mut rest): (Vec<_>, Vec<_>) = rows.iter().partition(|it| it.name == name);
    let mut next = 0;
    while let Some(member) = group.get(next).copied() {
        group.extend(rest.extract_if(.., |other| other.users.iter().any(|user| member.users.contains(user))));
        next += 1;
    }
    group
}

impl Backups {
    pub(crate) async fn seal(&self, text: String) -> Result<String, Cause> {
        let role = Role::new(CLUSTER_ROLE).unwrap_or_default();
        match self.term.handle.seal(&role, vec![text.into_bytes()]).await? {
            Sealed::Values(values) => Ok(to_text(&values.concat())),
            _ => Err(Cause::new(
                "not all masters have the cluster's keys yet; `proffer auth status` names them",
            )),
        }
    }

    pub(crate) async fn unseal(&self, text: &str) -> Result<String, Cause> {
        let sealed = from_text(text).ok_or_else(|| Cause::new("there is no backup target"))?;
        Ok(String::from_utf8_lossy(&self.term.handle.unseal(&sealed).await?).into_owned())
    }

    /// Reads the number of the recovery key. Returns a repository's password under it.
    pub(crate) async fn keys(&self, repository: &str) -> Result<(u32, String), Cause> {
        let keys = backup_jobs::keys(&self.term.admin, vec![repository.into()]).await?;
        self.edit(|state| {
            if state.site.key != keys.key && state.site.mode != Mode::Off {
                state.item(CLUSTER).want(now_ms());
            }
            if state.site.series != keys.series {
                state.each_item(|_, item| {
                    item.log.close();
                    item.want(now_ms());
                });
            }
            (state.site.key, state.site.series) = (keys.key, keys.series);
        })
        .await?;
        Ok((keys.key, keys.passwords.concat()))
    }

    pub(crate) async fn repository(&self, name: &str) -> Result<pb::Repository, Cause> {
        let state = self.state();
        let stored =
            state.site.repositories.get(name).ok_or_else(|| Cause::new("the backup target has changed"))?;
        let target = self.unseal(&state.site.target).await?;
        let Target { url, env } =
            serde_json::from_str(&target).map_err(|_| Cause::new("the stored target is unreadable"))?;
        Ok(pb::Repository {
            target: url,
            env,
            name: name.into(),
            password: self.unseal(&stored.password).await?,
        })
    }

    /// Runs a job. What it has returned before a failure is in `results` too.
    async fn run_into(
        &self,
        (agent, repository, job): (AgentId, pb::Repository, Job),
        running: Option<&Running>,
        results: &mut Results,
    ) -> Result<(), Cause> {
        let request =
            pb::RunBackupJobRequest { agent_id: agent.0, repository: Some(repository), job: Some(job) };
        let each = |response: pb::RunBackupJobResponse| {
            if let Some(running) = running {
                *running.progress.lock().unwrap_or_else(PoisonError::into_inner) =
                    (response.done_bytes, response.total_bytes);
            }
            results.snapshots.extend(response.snapshots);
            results.records.extend(serde_json::from_str::<Record>(&response.record));
        };
        let cancelled = async {
            match running {
                Some(running) => running.cancelled.notified().await,
                None => std::future::pending().await,
            }
        };
        results.outcome = tokio::select! {
            outcome = Box::pin(backup_jobs::run(&self.term.admin, &request, each)) => outcome?,
            () = cancelled => return Err(Cause { is_transient: true, ..Cause::new("it was cancelled") }),
        };
        match &results.outcome {
            pb::Outcome { error, .. } if error.is_empty() => Ok(()),
            outcome => Err(Cause {
                is_damage: outcome.damaged,
                is_log_damage: outcome.log_damaged,
                missing_repository: Some(outcome.missing_repository.clone()).filter(|it| !it.is_empty()),
                ..Cause::new(&outcome.error)
            }),
        }
    }

    pub(crate) async fn run(
        &self,
        job: (AgentId, pb::Repository, Job),
        running: Option<&Running>,
    ) -> Result<Results, Cause> {
        let mut results = Results::default();
        Box::pin(self.run_into(job, running, &mut results)).await.map(|()| results)
    }

    /// The highest claim on the target, and the agent that has read it.
    pub(crate) async fn read_claims(&self, agents: &[AgentId]) -> Result<(u32, AgentId), Cause> {
        let repository = self.repository(proffer_restic::CLUSTER).await?;
        let mut cause = Cause::new("no agent that can run restic is connected");
        for agent in agents.iter().take(CHECK_AGENTS) {
            match self
                .run((*agent, repository.clone(), Job::List(pb::List { host: CLAIMS_HOST.into() })), None)
                .await
            {
                Ok(listed) => return Ok((last_claim(&listed.snapshots), *agent)),
                Err(error) => cause = error,
            }
        }
        Err(cause)
    }
}

/// A job that has started.
pub(super) struct Worker<'a> {
    pub(super) services: &'a Services,
    pub(super) backups: &'a Backups,
    pub(super) running: &'a Running,
    /// As they were at its start.
    pub(super) state: Arc<State>,
    pub(super) world: Arc<World>,
    pub(super) started_ms: u64,
}

/// Returns its argument once the result is stored.
pub(super) async fn perform(services: &Services, running: Arc<Running>) -> Arc<Running> {
    let backups = &*services.backups;
    let (state, world) = (backups.state(), Arc::clone(&backups.shared().world));
    let worker = Worker { services, backups, running: &running, state, world, started_ms: now_ms() };
    let result = match &running.task.work {
        Work::Check => Box::pin(worker.check()).await,
        Work::Open { name, team, is_log } => {
            let new = Repository { team: team.clone(), is_log: *is_log, ..Repository::default() };
            worker.maintained(name, Box::pin(worker.open(name, new)).await).await
        }
        Work::Tidy { name, deletes } => {
            worker.maintained(name, Box::pin(worker.tidy(name, *deletes)).await).await
        }
        Work::Unlock(name) => Box::pin(worker.unlock(name)).await,
        Work::Save(name) => Box::pin(worker.save(name)).await,
        Work::Log(name) => Box::pin(worker.log(name)).await,
        Work::Verify(name) => Box::pin(worker.verify(name)).await,
        Work::Fetch(name) => Box::pin(worker.fetch(name)).await,
        Work::Restore(id, index) => Box::pin(worker.restore(*id, *index)).await,
        Work::Finish(id) => Box::pin(worker.finish(*id)).await,
    };
    match result {
        Ok(()) => debug!(work = ?running.task.work, "a backup job has ended"),
        Err(cause) => {
            _ = Box::pin(worker.note_missing(&cause)).await;
            let (agent, cause) = (
                services.view().agent_text(running.task.agent),
                cause.text.lines().next().map(str::to_owned),
            );
            warn!(work = ?running.task.work, agent, cause, "a backup job has failed");
            // Its failure may not have been stored, and then nothing else delays the next attempt.
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    }
    running
}

impl Worker<'_> {
    pub(super) async fn run(&self, repository: &str, job: Job) -> Result<Results, Cause> {
        let job = (self.running.task.agent, self.backups.repository(repository).await?, job);
        self.backups.run(job, Some(self.running)).await.map_err(|cause| self.located(cause))
    }

    /// Names the agent in a cause that may be its own.
    fn located(&self, cause: Cause) -> Cause {
        let view = self.services.view();
        Cause {
            text: format!("on {}: {}", view.actual.cluster().host(self.running.task.agent), cause.text),
            ..cause
        }
    }

    /// Stores a change, unless the job was for another target.
    pub(super) async fn edit(&self, change: impl FnOnce(&mut State, u64)) -> Result<(), Cause> {
        let same = |state: &mut State| {
            (state.site.target_id == self.state.site.target_id).then(|| change(state, now_ms()))
        };
        self.backups.edit(same).await?.ok_or_else(|| Cause::new("the backup target has changed"))
    }

    async fn check(&self) -> Result<(), Cause> {
        let checked = async {
            self.backups.keys(proffer_restic::CLUSTER).await?;
            // Different agents get their turn after failures.
            let failures = self.backups.shared().check.failure.as_ref().map_or(0, |it| it.count as usize);
            let (first, mut agents) = (self.running.task.agent, self.world.agents.clone());
            let at = agents.iter().position(|it| *it == first).unwrap_or(0) + failures * CHECK_AGENTS;
            let count = agents.len().max(1);
            agents.rotate_left(at % count);
            let (claim, agent) = self.backups.read_claims(&agents).await?;
            self.edit(|State { site, .. }, _| {
                if claim > site.claim && site.mode == Mode::Active {
                    warn!(
                        claim,
                        "a restored site has taken over the backup target; this one no longer writes to it"
                    );
                    site.mode = Mode::Replaced;
                }
            })
            .await?;
            Ok(agent)
        };
        let result = checked.await;
        // Its result says nothing of a target that was set meanwhile.
        if self.backups.state().site.target == self.state.site.target {
            self.backups.shared().check.note(&result, self.started_ms, now_ms());
        }
        result.map(drop)
    }

    /// Forgets a team's repository that has disappeared from a target that works. The next backup creates it again.
    async fn note_missing(&self, cause: &Cause) -> Result<(), Cause> {
        let is_missing = |name: &&String| cause.missing_repository.as_ref() == Some(name);
        let task = &self.running.task;
        let found = task
            .repositories
            .iter()
            .find(is_missing)
            .filter(|_| !task.team.is_empty() && self.state.site.mode == Mode::Active);
        let Some(name) = found else { return Ok(()) };
        self.backups.read_claims(&[task.agent]).await?;
        self.edit(|state, now| {
            state.each_item(|_, item| {
                if item.listed().any(|it| it.repository == *name) {
                    let error = Some(format!(
                        "there is no repository {name} at the target any more: its backups are lost"
                    ));
                    item.verification = Some(Attempt { started_ms: now, error });
                    item.want(now);
                }
            });
            state.merge(name, &[], true);
            if let Some(it) = state.site.repositories.get_mut(name) {
                (it.exists, it.must_scan, it.prune_ms, it.failure) = (false, false, None, None);
            }
            state.item(CLUSTER).want(now);
        })
        .await
    }

    async fn maintained(&self, name: &str, result: Result<(), Cause>) -> Result<(), Cause> {
        self.edit(|state, now| {
            if let Some(repository) = state.site.repositories.get_mut(name) {
                Failure::note(&mut repository.failure, &result, self.started_ms, now);
            }
        })
        .await?;
        result
    }

    async fn open(&self, name: &str, new: Repository) -> Result<(), Cause> {
        let (key, new_password) = self.backups.keys(name).await?;
        let password = self.backups.seal(new_password.clone()).await?;
        // First, or a rotation of the key could leave a repository whose password nobody knows.
        let new = Repository { password: password.clone(), key, ..new };
        self.edit(|state, _| _ = state.site.repositories.entry(name.into()).or_insert(new)).await?;
        let create = self.state.site.repositories.get(name).is_none_or(|it| !it.exists);
        self.run(name, Job::Open(pb::Open { create, new_password })).await?;
        self.edit(|state, now| {
            let repository = state.site.repositories.entry(name.into()).or_default();
            (repository.password, repository.key, repository.exists) = (password, key, true);
            repository.must_scan |= create;
            state.item(CLUSTER).want(now);
        })
        .await
    }

    /// Records which agent may have the exclusive lock, in case that agent never returns.
    async fn forget(&self, name: &str, job: pb::Forget) -> Result<(), Cause> {
        let agent = self.running.task.agent.0;
        self.edit(|state, _| _ = state.site.repositories.get_mut(name).map(|it| it.lockers.insert(agent)))
            .await?;
        let result = self.run(name, Job::Forget(job)).await.map(drop);
        self.edit(|state, _| match (state.site.repositories.get_mut(name), &result) {
            (Some(it), Ok(())) => it.lockers.clear(),
            (Some(it), Err(cause)) if !cause.is_transient => _ = it.lockers.remove(&agent),
            _ => {}
        })
        .await?;
        result
    }

    async fn unlock(&self, name: &str) -> Result<(), Cause> {
        let result = self.run(name, Job::Unlock(pb::Unlock {})).await.map(drop);
        self.edit(|state, _| {
            // After a failure the lock expires by itself.
            let is_over = !result.as_ref().is_err_and(|it| it.is_transient);
            if let Some(repository) = state.site.repositories.get_mut(name).filter(|_| is_over) {
                repository.lockers.clear();
                Failure::hurry(&mut repository.failure);
            }
            state.each_item(|source, item| {
                if team_of(source) == self.running.task.team {
                    Failure::hurry(&mut item.failure);
                }
            });
        })
        .await?;
        result
    }

    async fn tidy(&self, name: &str, deletes: bool) -> Result<(), Cause> {
        let Results { outcome, mut snapshots, .. } = self.run(name, Job::List(pb::List::default())).await?;
        let (is_whole, mut expired) = (outcome.incomplete.is_empty(), Vec::new());
        let images = self.services.pushed.read().await?;
        let has_image = |name: &str| {
            name.rsplit_once('/')
                .is_some_and(|(role, digest)| images.0.contains_key(&(role.to_owned(), digest.to_owned())))
        };
        self.edit(|state, now| {
            state.merge(name, &snapshots, is_whole);
            let repository = state.site.repositories.entry(name.into()).or_default();
            (repository.must_scan, repository.scanned_ms) = (false, now);
            if deletes && is_whole {
                expired = state.expire(name, &snapshots, has_image, now);
            }
        })
        .await?;
        if !deletes {
            return Ok(());
        } else if !is_whole {
            return Err(Cause::new(format!(
                "nothing is deleted while a snapshot cannot be read: {}",
                outcome.incomplete
            )));
        }
        let repository = self.state.site.repositories.get(name).cloned().unwrap_or_default();
        // Each upload of a log adds an index file, which slows the next ones until a prune joins them.
        let prune = repository.prune_ms.is_some()
            || repository.is_log
            || repository.pruned_ms + DAY_MS <= self.started_ms;
        for some in expired.chunks(FORGOTTEN_AT_ONCE) {
            self.forget(name, pb::Forget { snapshots: some.into(), prune: false }).await?;
        }
        let expired = BTreeSet::from_iter(expired);
        snapshots.retain(|it| !expired.contains(&it.id));
        self.edit(|state, _| state.merge(name, &snapshots, true)).await?;
        if prune {
            match self.forget(name, pb::Forget { snapshots: Vec::new(), prune }).await {
                // Its space is freed once the damaged backups have expired.
                Err(cause) if cause.is_damage && !repository.team.is_empty() => {
                    self.edit(|state, now| state.abandon(name, now)).await?
                }
                other => other?,
            }
        }
        self.edit(|state, _| {
            let repository = state.site.repositories.entry(name.into()).or_default();
            (repository.tidy_ms, repository.prune_ms) =
                (None, repository.prune_ms.filter(|at| *at > self.started_ms));
            repository.pruned_ms = if prune { self.started_ms } else { repository.pruned_ms };
        })
        .await
    }

    pub(super) fn source(&self, name: &str) -> Result<&Source, Cause> {
        self.world
            .sources
            .get(name)
            .ok_or_else(|| Cause { is_transient: true, ..Cause::new("it no longer exists") })
    }

    fn record(&self, name: &str, kind: Kind) -> Record {
        Record {
            name: name.into(),
            kind,
            started_ms: self.started_ms,
            claim: self.state.site.claim,
            ..Record::default()
        }
    }

    /// The job that backs up a volume, with the others that its tasks use, and the names of their sources.
    async fn volumes_job(&self, volume: &str, repository: &str) -> Result<(Job, Vec<String>), Cause> {
        let filter = VolumeFilter { agent: Some(self.running.task.agent), ..VolumeFilter::default() };
        let mut rows = self.backups.term.admin.volumes(&filter).await?;
        rows.retain(|it| it.state == VolumeState::Ready);
        let (mut sources, mut names) = (Vec::new(), Vec::new());
        for row in connected(&rows, volume) {
            let pod = self.world.pods.get(&row.name).map(|(_, pod)| pod);
            let name = source_name(&row.name, pod);
            let item = self.state.items.get(&name).cloned().unwrap_or_default();
            // An executor may run tasks of several teams.
            if item.is_excluded || self.state.repository_for(&name, false) != repository {
                continue;
            }
            // After a failover, another volume has the same data.
            let continued =
                item.good().next().filter(|it| it.record.log.is_some() && it.record.log == item.log.open);
            let record = Record {
                volume: VolumeFacts {
                    uid: continued.map_or(row.uid, |it| it.record.volume.uid),
                    pod: pod.map(|it| it.pod.to_string()),
                    leads: pod.is_some_and(|it| it.leads),
                    peers: pod.map_or(0, |it| it.peers),
                    after: pod.and_then(|it| it.after.clone()),
                    ..facts(row)
                },
                archive: pod.and_then(|it| Some(it.backup.as_ref()?.1.clone())),
                log: item.log.open.filter(|_| pod.is_some_and(|it| it.log.is_some())),
                ..self.record(&name, Kind::Volume)
            };
            let last =
                item.listed().next_back().filter(|it| it.repository == repository && it.damage.is_none());
            sources.push(pb::Source {
                volume: Some(pb::VolumeId { name: row.name.clone(), uid: row.uid }),
                record: record.json(),
                parent: last.map(|it| it.record.parent.clone()).unwrap_or_default(),
                hook: pod.and_then(|it| Some(hook(&it.backup.as_ref()?.0))),
            });
            names.push(name);
        }
        if sources.is_empty() {
            return Err(Cause { is_transient: true, ..Cause::new("its agent has not created it yet") });
        }
        Ok((
            Job::SaveVolumes(pb::SaveVolumes {
                sources,
                pause_max_ms: self.state.site.schedule.max_pause_ms,
            }),
            names,
        ))
    }

    async fn save(&self, name: &str) -> Result<(), Cause> {
        let (repository, mut results, mut names) =
            (self.running.task.repositories.concat(), Results::default(), vec![name.to_owned()]);
        let saved = async {
            let source = self.source(name)?;
            let record = self.record(name, source.kind).json();
            let job = match (&source.volume, &source.image) {
                (Some(volume), _) => {
                    let job;
                    (job, names) = self.volumes_job(volume, &repository).await?;
                    self.running.covers.get_or_init(|| names.clone());
                    job
                }
                (_, Some((_, files))) => Job::SaveImage(pb::SaveImage { record, files: files.clone() }),
                _ => Job::SaveState(pb::SaveState { record, ..Default::default() }),
            };
            let job = (self.running.task.agent, self.backups.repository(&repository).await?, job);
            self.backups
                .run_into(job, Some(self.running), &mut results)
                .await
                .map_err(|cause| self.located(cause))
        };
        let result = Box::pin(saved).await;
        self.edit(|state, now| {
            for name in &names {
                let record = results.records.iter().find(|it| it.name == *name);
                let item = state.item(name);
                Failure::note(
                    &mut item.failure,
                    if record.is_some() { &Ok(()) } else { &result },
                    self.started_ms,
                    now,
                );
                let Some(record) = record else { continue };
                info!(
                    name,
                    snapshot = record.snapshot,
                    bytes = record.bytes,
                    pause_ms = record.pause_ms,
                    "took a backup"
                );
                item.add(&repository, record.clone());
                if item.verification.as_ref().is_some_and(|it| it.error.is_some()) {
                    item.verify_ms.get_or_insert(now);
                }
                // Without its position, the hook sends a batch that is newer than this base.
                let log = &mut item.log;
                (log.cursor, log.next_ms) = (log.cursor.split(' ').next().unwrap_or_default().into(), 0);
                if name != CLUSTER {
                    state.item(CLUSTER).want(now);
                }
            }
            state.touch(&repository, now);
        })
        .await?;
        result
    }

    async fn log(&self, name: &str) -> Result<(), Cause> {
        let (repository, log) = (
            self.running.task.repositories.concat(),
            &self.state.items.get(name).cloned().unwrap_or_default().log,
        );
        let archive = log.open.unwrap_or(self.started_ms);
        let saved = async {
            let pod = self.world.pod(self.source(name)?).ok_or_else(|| Cause::new("it has no pod"))?;
            let save = pb::SaveLog {
                volume: Some(pb::VolumeId { name: pod.volume.clone(), uid: 0 }),
                hook: pod.log.as_ref().map(hook),
                cursor: log.cursor.clone(),
                host: name.into(),
                tags: batch_tags(archive, log.batch, self.started_ms),
            };
            Ok(self.run(&repository, Job::SaveLog(save)).await?.outcome)
        };
        // A primary that has just stopped fails its hook too.
        let result = Box::pin(saved).await.map_err(|cause: Cause| Cause { is_transient: true, ..cause });
        self.edit(|state, now| {
            let stored = &mut state.item(name).log;
            Failure::note(&mut stored.failure, &result, self.started_ms, now);
            stored.failure.iter_mut().for_each(|it| it.retry_ms = it.retry_ms.min(now + LOG_PERIOD_MS));
            match &result {
                _ if (stored.open, stored.batch) != (log.open, log.batch) => {}
                Ok(outcome) if outcome.gap && log.open.is_some() => {
                    warn!(name, "the log has a gap; starting a new archive and a new base backup");
                    stored.gap_ms = Some(now);
                    stored.close();
                }
                Ok(outcome) if outcome.gap || (outcome.cursor.is_empty() && log.open.is_none()) => {
                    let cause = Cause::new("its package's hook has returned no cursor");
                    stored.failure = Some(Failure::after(None, cause, self.started_ms, now));
                }
                // A base has ended meanwhile, and needs a batch of its own.
                Ok(_) if stored.cursor != log.cursor => {}
                Ok(outcome) => {
                    state.logged(name, (archive, &repository), outcome.cursor.clone(), self.started_ms)
                }
                Err(_) => {}
            }
        })
        .await?;
        result.map(drop)
    }
}
