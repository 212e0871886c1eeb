//! What people see of backups: their status, and their problems. No I/O.

use std::sync::{Arc, PoisonError};

use proffer_records::backup::{self as shown, Attempt, CLUSTER, Mode, Protection, Status};
use proffer_records::problem::{Problem, Severity, kind};
use proffer_records::text::{second, span};

use super::Backups;
use super::plan::{Check, SOURCES_MAX, Work, next_time};
use super::state::{Backup, Failure, Item, Restore, State, role_of, team_of};
use super::world::{Source, World};

/// How long a backup may wait for its turn, and how long it may take.
const OVERDUE_MS: u64 = 3_600_000;
const RUNNING_MAX_MS: u64 = 24 * 3_600_000;
/// How long a gap in a log stays a problem.
const GAP_SHOWN_MS: u64 = 3_600_000;
/// The same for a log that is behind without an error, as while its primary is down.
const LOG_LAG_MS: u64 = 300_000;

/// Everything at one moment.
pub(crate) struct Report {
    pub(super) state: Arc<State>,
    pub(super) world: Arc<World>,
    pub(super) check: Check,
    pub(super) progress: Vec<(Work, (u64, u64))>,
    pub(super) now: u64,
}

impl Backups {
    pub(crate) fn report(&self, now: u64) -> Report {
        let shared = self.shared();
        let progress = shared
            .running
            .iter()
            .map(|it| (it.task.work.clone(), *it.progress.lock().unwrap_or_else(PoisonError::into_inner)));
        Report {
            state: Arc::clone(&shared.state),
            world: Arc::clone(&shared.world),
            check: shared.check.clone(),
            progress: progress.collect(),
            now,
        }
    }

    pub(crate) fn problems(&self, now: u64) -> Vec<Problem> {
        self.report(now).problems()
    }
}

impl Item {
    pub(crate) fn show(&self, backup: &Backup) -> shown::Backup {
        let record = &backup.record;
        shown::Backup {
            name: record.name.clone(),
            role: role_of(&record.name).map(Into::into),
            repository: backup.repository.clone(),
            snapshot: format!("{:.8}", record.snapshot),
            started_ms: record.started_ms,
            time_ms: record.time_ms,
            until_ms: self.archive(backup).map(|it| it.until_ms),
            bytes: record.bytes,
            added_bytes: record.added_bytes,
            files: record.files,
            pause_ms: record.pause_ms,
            verified_ms: backup.verified_ms,
            of_earlier_volume: self
                .listed()
                .next_back()
                .is_some_and(|it| it.record.volume.uid != record.volume.uid),
            damage: backup.damage.clone().or_else(|| self.archive(backup)?.damage.clone()),
        }
    }
}

impl Report {
    /// With another list of sources than the planner's last.
    #[must_use]
    pub(crate) fn of(self, world: World) -> Self {
        Self { world: Arc::new(world), ..self }
    }

    fn progress_of(&self, work: &Work) -> Option<(u64, u64)> {
        self.progress.iter().find(|(other, _)| other == work).map(|(_, progress)| *progress)
    }

    /// Why a repository cannot be written.
    fn obstacle(&self, source: &str, is_log: bool) -> Option<Attempt> {
        let name = self.state.repository_for(source, is_log);
        Failure::shown(
            self.state
                .site
                .repositories
                .get(&name)
                .filter(|_| !self.state.is_writable(&name))?
                .failure
                .as_ref(),
        )
    }

    fn log_error(&self, name: &str, item: &Item) -> Option<String> {
        let log = &item.log;
        let failure = Failure::shown(log.failure.as_ref())
            .or_else(|| self.obstacle(name, true).filter(|_| log.open.is_none()));
        let has_log = self.world.sources.get(name).is_some_and(|it| self.world.has_log(it));
        let behind =
            log.open.and_then(|id| log.archives.get(&id)).filter(|it| it.until_ms + LOG_LAG_MS < self.now);
        let gap = log.gap_ms.filter(|at| self.now < at + GAP_SHOWN_MS);
        let error = failure
            .and_then(|it| it.error)
            .or_else(|| Some(format!("it is archived only up to {}", second(behind?.until_ms))));
        error.filter(|_| has_log).or_else(|| {
            Some(format!("it has a gap from {} to the next base backup, because its database was replaced or had recycled it", second(gap?)))
        })
    }

    /// How the last restore of a volume that is still waiting for data has failed.
    fn failed_restore(&self, source: &Source) -> Option<Attempt> {
        let volume = source.volume.as_ref().filter(|_| source.is_restoring)?;
        let mut restores = self.state.restores.values().rev();
        let (restore, part) =
            restores.find_map(|it| Some((it, it.parts.iter().find(|part| part.volume == *volume)?)))?;
        Failure::shown(part.failure.as_ref())
            .or_else(|| Failure::shown(restore.failure.as_ref()))
            .filter(|_| !part.is_done)
    }

    fn source(&self, name: &str, item: &Item) -> shown::Source {
        let (source, is_active) = (self.world.sources.get(name), self.state.site.mode == Mode::Active);
        let is_wanted = is_active && source.is_some() && !item.is_excluded;
        let saving = self.progress_of(&Work::Save(name.into()));
        let failure = self
            .obstacle(name, false)
            .or_else(|| Failure::shown(item.failure.as_ref()))
            .filter(|_| is_wanted);
        let failure = source.and_then(|it| self.failed_restore(it)).or(failure);
        let is_unreadable = item.verification.as_ref().is_some_and(|it| it.error.is_some());
        let patience = if saving.is_some() { RUNNING_MAX_MS } else { OVERDUE_MS };
        let state = match () {
            () if source.is_none() => Protection::Removed,
            () if item.is_excluded => Protection::Excluded,
            () if failure.is_some() || is_unreadable => Protection::Failed,
            () if is_wanted && item.due_ms.is_some_and(|due| due + patience < self.now) => {
                Protection::Overdue
            }
            () if saving.is_some() => Protection::Running,
            () if source.and_then(|it| item.current(it)).is_some() => Protection::Good,
            () => Protection::Pending,
        };
        shown::Source {
            name: name.into(),
            role: role_of(name).map(Into::into),
            volume: source.and_then(|it| it.volume.clone()),
            state,
            waits_for: source.and_then(|it| it.obstacle.clone()),
            last_good: item.good().next().map(|it| item.show(it)),
            failure,
            log_error: self.log_error(name, item).filter(|_| is_wanted),
            verification: item.verification.clone(),
            progress: saving.or_else(|| self.progress_of(&Work::Verify(name.into()))),
        }
    }

    fn sources(&self) -> impl Iterator<Item = shown::Source> {
        let new = self.world.sources.keys().filter(|name| !self.state.items.contains_key(*name));
        let known = self
            .state
            .items
            .iter()
            .filter(|(name, it)| self.world.sources.contains_key(*name) || it.listed().next().is_some());
        known
            .map(|(name, item)| self.source(name, item))
            .chain(new.map(|name| self.source(name, &Item::default())))
    }

    pub(crate) fn restore(&self, id: u64, restore: &Restore) -> shown::Restore {
        let volumes = restore.parts.iter().enumerate().map(|(index, part)| shown::RestoredVolume {
            volume: part.volume.clone(),
            host: part.host.clone(),
            backup_ms: part.backup.as_ref().map(|it| it.record.time_ms),
            until_ms: part.archive.as_ref().map(|it| part.until_ms.unwrap_or(it.until_ms)),
            overwrites: part.overwrites,
            done: part.is_done,
            progress: self.progress_of(&Work::Restore(id, index)),
            error: Failure::shown(part.failure.as_ref()).and_then(|it| it.error),
        });
        shown::Restore {
            id,
            volumes: volumes.collect(),
            skipped: restore.skipped.clone(),
            installs: restore.sibling.as_ref().map(|it| it.name.clone()),
            advice: restore.advice.clone(),
            ended: restore.ended_ms.is_some(),
            error: Failure::shown(restore.failure.as_ref()).and_then(|it| it.error),
        }
    }

    /// The unfiltered status. The API applies the caller's permissions.
    pub(crate) fn status(&self) -> Status {
        let site = &self.state.site;
        let state = self.state.items.get(CLUSTER).and_then(|it| it.good().next());
        let pruning = site.repositories.iter().filter(|(_, it)| it.prune_ms.is_some());
        Status {
            mode: site.mode,
            target: (site.mode != Mode::Off).then(|| site.shown.clone()),
            target_failure: Failure::shown(self.check.failure.as_ref()).filter(|_| site.mode != Mode::Off),
            has_current_key: site.repositories.values().all(|it| !it.exists || it.key == site.key)
                && state.is_some_and(|it| it.record.key == site.key),
            pruning: pruning.map(|(name, it)| (name.clone(), Failure::shown(it.failure.as_ref()))).collect(),
            schedule: site.schedule.clone(),
            next_run_ms: next_time(&site.schedule.cron, &site.schedule.time_zone, site.ordered_ms)
                .filter(|_| site.mode == Mode::Active),
            sources: self.sources().collect(),
            unprotected: self.world.unprotected.clone(),
            restores: self.state.restores.iter().map(|(id, it)| self.restore(*id, it)).collect(),
        }
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let site = &self.state.site;
        let of_target = |object: &str, severity, summary: &str| {
            Problem::new(kind::BACKUP_TARGET, object, severity, summary.into())
        };
        match site.mode {
            Mode::Off => return Vec::new(),
            Mode::Drill => {
                let cause = "Its workloads are suspended, and it takes no backups, sends no notifications and orders no certificates";
                let problem = of_target("drill", Severity::Notice, "This site is a restored copy");
                return vec![
                    problem.because(cause, "If it replaces the original, run `proffer backup take-over`"),
                ];
            }
            Mode::Replaced => {
                let cause = "A site that was restored from these backups has taken over their target";
                let remedy =
                    "Shut this site down, or give it another target with `proffer backup target URL`";
                return vec![
                    of_target("replaced", Severity::Critical, "This site takes no backups any more")
                        .because(cause, remedy),
                ];
            }
            Mode::Active => {}
        }
        let mut all = Vec::from_iter(site.inside.iter().map(|why| {
            let problem = of_target("location", Severity::Warning, "The backups would be lost with the site");
            problem.because(why, "Choose a target elsewhere with `proffer backup target URL`")
        }));
        // It is the cause of all others.
        if let Some(cause) = Failure::shown(self.check.failure.as_ref()).and_then(|it| it.error) {
            let remedy =
                "Repair it, or correct its credentials with `proffer backup target URL --env-file FILE`";
            all.push(
                of_target("access", Severity::Warning, "The backup target cannot be read")
                    .because(&cause, remedy),
            );
            return all;
        }
        for (name, failure) in
            site.repositories.iter().filter_map(|(name, it)| Some((name, it.failure.as_ref()?)))
        {
            let problem =
                of_target(name, Severity::Warning, &format!("The repository {name} cannot be maintained"));
            all.extend(
                (failure.count >= super::plan::TIDY_FAILURES)
                    .then(|| problem.because(&failure.cause, "Correct that, and run `proffer backup prune`")),
            );
        }
        for (team, _) in self.state.counts().into_iter().filter(|(_, count)| *count >= SOURCES_MAX) {
            let problem = Problem::new(
                kind::BACKUP_FAILING,
                &team,
                Severity::Warning,
                format!("New volumes of {team} get no backups"),
            );
            let cause = format!("It has backups of {SOURCES_MAX} volumes and images, which is the limit");
            all.push(
                problem
                    .of(&team)
                    .because(&cause, "Delete those of removed volumes with `proffer backup remove ID`"),
            );
        }
        all.extend(self.sources().filter_map(|source| self.problem(source)));
        all
    }

    fn problem(&self, source: shown::Source) -> Option<Problem> {
        let name = &source.name;
        let last = source.last_good.as_ref().map_or_else(
            || "it has none yet".into(),
            |it| format!("the last good one is {} old", span(it.time_ms, self.now)),
        );
        let again = format!("Correct that, and run `proffer backup run {name} --wait`");
        let (summary, cause, remedy) = match (
            source.state,
            source.failure,
            source.log_error,
            source.verification.and_then(|it| it.error),
        ) {
            (Protection::Removed | Protection::Excluded, ..) => return None,
            (_, Some(failure), ..) if self.world.sources.get(name).is_some_and(|it| it.is_restoring) => {
                let remedy = format!(
                    "Correct that, and repeat the restore; --at chooses an earlier backup. After a take-over, run `proffer backup restore {name}`"
                );
                (format!("The restore of {name} has failed"), failure.error?, remedy)
            }
            (_, Some(failure), ..) => {
                (format!("The backup of {name} has failed; {last}"), failure.error?, again)
            }
            (Protection::Overdue, ..) => {
                let cause = source
                    .waits_for
                    .unwrap_or_else(|| format!("The backups of {} take too long", team_of(name)));
                (format!("The backup of {name} is overdue; {last}"), cause, again)
            }
            (_, _, Some(error), _) => (
                format!("The log of {name} is incomplete"),
                error,
                format!("`proffer backup list {name}` shows the times to which it can be restored"),
            ),
            (.., Some(error)) => {
                let remedy = format!(
                    "Correct that, and run `proffer backup run {name} --wait` and `proffer backup verify {name}`"
                );
                (format!("The backup of {name} cannot be restored"), error, remedy)
            }
            _ => return None,
        };
        // Notifications leave the cluster, so they omit the output of a hook.
        let problem = Problem::new(kind::BACKUP_FAILING, name, Severity::Warning, summary)
            .because(cause.lines().next()?, &remedy);
        Some(source.role.iter().fold(problem, |problem, role| problem.of(role)))
    }
}
