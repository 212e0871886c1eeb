//! Decides what is due, and which jobs may run together. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_cluster::AgentId;
use proffer_jobs::{Timetable, system_zones};
use proffer_records::backup::{CLUSTER, Mode};
use proffer_restic::{Kind, repository_name};

use super::catalog::DAY_MS;
use super::state::{Failure, Item, Repository, State, team_of};
use super::world::{Source, World};

/// With the time of one upload, this is what a database can lose.
pub(super) const LOG_PERIOD_MS: u64 = 20_000;
const STATE_PERIOD_MS: u64 = 15 * 60_000;
/// A new volume gets its first files meanwhile.
const FIRST_BACKUP_MS: u64 = 60_000;
/// How often the target is checked, also after a failure. Nothing is written unless a check has recently found no other claim.
const CHECK_PERIOD_MS: u64 = 120_000;
const CHECK_RETRY_MS: u64 = 15_000;
const CHECK_VALID_MS: u64 = 300_000;
/// Retention waits for this long after a backup, so that one run of it follows many.
pub(super) const TIDY_DELAY_MS: u64 = 3_600_000;
/// After this time it no longer waits until nothing else is due.
const TIDY_PATIENCE_MS: u64 = 6 * 3_600_000;
/// The lock of a killed restic expires before so many attempts.
pub(super) const TIDY_FAILURES: u32 = 7;
/// Of backups, restores and maintenance on one agent. One team has only one of each, and so cannot delay all others.
const JOBS_PER_AGENT: usize = 2;
/// After this time a job no longer delays others: it leaves its slot for one of a second set.
pub(super) const LONG_JOB: Duration = Duration::from_secs(120);
const LOGS_PER_AGENT: usize = 4;
/// Each job holds one of the leader's connections to agents.
const JOBS_MAX: usize = 64;
/// The most sources of a team, including removed ones that have backups.
pub(super) const SOURCES_MAX: usize = 20_000;
/// An order may name a volume before the planner sees it.
const VIEW_LAG_MS: u64 = 60_000;
const RESTORES_KEPT: usize = 50;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Reads the keys, and the claims on the target.
    Check,
    /// Creates a repository for a team, or for its logs, or gives it the current key.
    Open {
        name: String,
        team: String,
        is_log: bool,
    },
    /// Reads a repository into the catalog, and applies retention if it `deletes`.
    Tidy {
        name: String,
        deletes: bool,
    },
    /// Removes the lock of a machine that was declared gone.
    Unlock(String),
    Save(String),
    Log(String),
    Verify(String),
    /// Brings back a pushed image that no agent has.
    Fetch(String),
    Restore(u64, usize),
    Finish(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Task {
    pub(crate) work: Work,
    pub(crate) agent: AgentId,
    pub(crate) team: String,
    pub(crate) repositories: Vec<String>,
    /// Whether it has run for [`LONG_JOB`].
    pub(crate) is_long: bool,
    /// The sources that it backs up from the same instant.
    pub(crate) covers: Vec<String>,
}

/// The last check of the target in this term.
#[derive(Clone, Debug, Default)]
pub(crate) struct Check {
    pub(crate) next_ms: u64,
    /// When one has last succeeded, and on which agent.
    pub(crate) passed: Option<(u64, AgentId)>,
    pub(crate) failure: Option<Failure>,
}

impl Check {
    pub(super) fn note(&mut self, result: &Result<AgentId, super::state::Cause>, started_ms: u64, now: u64) {
        Failure::note(&mut self.failure, result, started_ms, now);
        self.passed = result.as_ref().ok().map(|agent| (started_ms, *agent));
        self.next_ms =
            self.failure.as_ref().map_or(now + CHECK_PERIOD_MS, |it| it.retry_ms.min(now + CHECK_RETRY_MS));
    }
}

impl Task {
    fn is_exclusive(&self) -> bool {
        matches!(self.work, Work::Open { .. } | Work::Tidy { .. } | Work::Unlock(_))
    }

    /// Jobs of one lane share the slots of an agent.
    fn lane(&self) -> u8 {
        match self.work {
            Work::Check | Work::Finish(_) => 0,
            Work::Log(_) => 1,
            Work::Open { is_log: true, .. } | Work::Unlock(_) => 2,
            Work::Open { .. } | Work::Tidy { .. } => 3,
            Work::Restore(..) | Work::Fetch(_) => 4,
            Work::Save(_) | Work::Verify(_) if self.team.is_empty() => 5,
            Work::Save(_) | Work::Verify(_) => 6,
        }
    }

    fn fits(&self, running: &[Task]) -> bool {
        // A check takes no lock.
        let shares = |other: &Task| {
            other.work != Work::Check && other.repositories.iter().any(|it| self.repositories.contains(it))
        };
        let conflicts = |other: &Task| {
            other.work == self.work
                || matches!(&self.work, Work::Save(name) if other.covers.contains(name))
                || (shares(other) && (self.is_exclusive() || other.is_exclusive()))
        };
        let lane = || running.iter().filter(|it| it.lane() == self.lane());
        let here = || lane().filter(|it| it.agent == self.agent);
        let own = here().filter(|it| it.team == self.team).count();
        let has_slot = match self.lane() {
            0 => return running.iter().all(|it| it.work != self.work),
            1 => here().count() < LOGS_PER_AGENT && own < LOGS_PER_AGENT / 2,
            _ => {
                let recent = || here().filter(|it| !it.is_long);
                let has_first = recent().count() < JOBS_PER_AGENT && recent().all(|it| it.team != self.team);
                has_first && here().count() < 2 * JOBS_PER_AGENT && own < 2
            }
        };
        has_slot && lane().count() < JOBS_MAX && !running.iter().any(conflicts)
    }
}

pub(crate) fn next_time(cron: &str, zone: &str, after_ms: u64) -> Option<u64> {
    Timetable::new(cron, zone, system_zones()).ok()?.after(after_ms)
}

impl State {
    /// The repository that a source's backups, or its log, go to now.
    pub(crate) fn repository_for(&self, source: &str, is_log: bool) -> String {
        match source {
            CLUSTER => proffer_restic::CLUSTER.into(),
            _ => {
                let name = repository_name(team_of(source), is_log, self.site.series);
                self.site
                    .renewals
                    .get(team_of(source))
                    .map_or_else(|| name.clone(), |count| format!("{name}.r{count}"))
            }
        }
    }

    /// Gives new repositories to the team of a damaged one. In the old ones, restic would reuse the damaged data.
    pub(super) fn abandon(&mut self, repository: &str, now: u64) {
        let team = &*self.site.repositories.get(repository).map(|it| it.team.clone()).unwrap_or_default();
        let is_current = [false, true]
            .iter()
            .any(|is_log| self.repository_for(&format!("{team}/"), *is_log) == repository);
        if self.site.mode != Mode::Active || team.is_empty() || !is_current {
            return;
        }
        *self.site.renewals.entry(team.into()).or_default() += 1;
        self.each_item(|name, item| {
            if team_of(name) == team && !item.is_excluded {
                item.log.close();
                item.want(now);
            }
        });
    }

    pub(crate) fn is_writable(&self, repository: &str) -> bool {
        self.site.repositories.get(repository).is_some_and(|it| it.exists && it.key == self.site.key)
    }

    /// Records the new sources, and what the schedule has made due.
    pub(super) fn observe(&mut self, world: &World, generation: u16, now: u64) {
        if self.site.generation != generation {
            self.site.generation = generation;
            self.distrust();
        }
        let is_dead = |(name, item): &(&String, &Item)| {
            !world.sources.contains_key(*name)
                && item.backups.is_empty()
                && item.log.archives.is_empty()
                && !item.is_excluded
                && item.wanted_ms + VIEW_LAG_MS < now
        };
        for name in Vec::from_iter(self.items.iter().filter(is_dead).map(|(name, _)| name.clone())) {
            self.items.remove(&name);
        }
        if self.site.mode != Mode::Active {
            return;
        }
        let ended =
            Vec::from_iter(self.restores.iter().rev().filter_map(|(id, it)| Some((*id, it.ended_ms?))));
        for (_, (id, _)) in
            ended.into_iter().enumerate().filter(|(at, (_, ms))| *at >= RESTORES_KEPT || ms + DAY_MS < now)
        {
            self.restores.remove(&id);
        }
        let (schedule, mut counts) = (self.site.schedule.clone(), None);
        let passes = |cron: Option<&String>, cursor: &mut u64| {
            let is_due = cron
                .and_then(|cron| next_time(cron, &schedule.time_zone, *cursor))
                .is_some_and(|at| at <= now);
            *cursor = if is_due { now } else { *cursor };
            is_due
        };
        let saves = passes(Some(&schedule.cron), &mut self.site.ordered_ms);
        let verifies = passes(schedule.verify.as_ref(), &mut self.site.verified_ms);
        let overtaken = self.overtaken(world);
        for (name, source) in &world.sources {
            if !self.items.contains_key(name) {
                let count =
                    counts.get_or_insert_with(|| self.counts()).entry(team_of(name).to_owned()).or_default();
                *count += 1;
                if *count > SOURCES_MAX {
                    continue;
                }
                self.item(name);
            }
            let item = &self.items[name];
            let newest = item.current(source).map(|it| it.record.started_ms);
            let wanted = match (source.kind, newest) {
                _ if item.is_excluded => None,
                (Kind::Volume, _) if saves => Some(now),
                _ if item.due_ms.is_some() => None,
                (Kind::Volume, None) => Some(now + FIRST_BACKUP_MS),
                (_, None) => Some(now),
                _ if overtaken.contains(name.as_str()) => Some(now),
                (Kind::State, Some(started)) if started + STATE_PERIOD_MS <= now => Some(now),
                _ => None,
            };
            wanted.into_iter().for_each(|at| self.item(name).want(at));
            if verifies && newest.is_some() {
                self.item(name).verify_ms.get_or_insert(now);
            }
        }
    }

    pub(super) fn counts(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        self.items.keys().for_each(|name| *counts.entry(team_of(name).to_owned()).or_default() += 1);
        counts
    }

    /// Takes the result of a log's hook: its next cursor, which is empty if nothing was new.
    pub(super) fn logged(
        &mut self,
        source: &str,
        (archive, repository): (u64, &str),
        cursor: String,
        started_ms: u64,
    ) {
        let item = self.item(source);
        if item.log.open.replace(archive).is_none() {
            // The archive is of no use without a base.
            item.want(started_ms + 1);
            Failure::hurry(&mut item.failure);
        }
        let log = &mut item.log;
        log.archives.insert(
            archive,
            super::state::Archive { repository: repository.into(), until_ms: started_ms, damage: None },
        );
        log.next_ms = started_ms + LOG_PERIOD_MS;
        if !cursor.is_empty() {
            log.batch += u64::from(cursor.split(' ').next() != log.cursor.split(' ').next());
            log.cursor = cursor;
            self.touch(repository, started_ms);
        }
    }

    /// A repository has new snapshots.
    pub(super) fn touch(&mut self, repository: &str, now: u64) {
        if let Some(repository) = self.site.repositories.get_mut(repository) {
            repository.tidy_ms.get_or_insert(now + TIDY_DELAY_MS);
        }
    }
}

struct Planner<'a> {
    state: &'a State,
    world: &'a World,
    now: u64,
    /// The running tasks, and then the new ones.
    tasks: Vec<Task>,
    /// The repositories whose maintenance waits for the running jobs. No others start on them.
    reserved: BTreeSet<String>,
    /// The agents that have each team's data.
    holders: BTreeMap<&'a str, Vec<AgentId>>,
    /// The agent that has last reached the target.
    any: AgentId,
}

/// The jobs to start now.
pub(super) fn next(state: &State, world: &World, check: &Check, running: Vec<Task>, now: u64) -> Vec<Task> {
    let passed = check.passed.filter(|(_, agent)| world.agents.contains(agent));
    let Some(any) = passed.map(|(_, agent)| agent).or_else(|| world.agents.first().copied()) else {
        return Vec::new();
    };
    let mut holders = BTreeMap::<_, Vec<_>>::new();
    for (name, source) in &world.sources {
        holders
            .entry(team_of(name))
            .or_default()
            .extend(source.agent.filter(|it| world.agents.binary_search(it).is_ok()));
    }
    for agents in holders.values_mut() {
        agents.sort_unstable();
        agents.dedup();
    }
    let before = running.len();
    let mut planner = Planner { state, world, now, tasks: running, reserved: BTreeSet::new(), holders, any };
    if check.next_ms <= now {
        planner.add(Work::Check, any, "", vec![proffer_restic::CLUSTER.into()]);
    }
    let may_write =
        state.site.mode == Mode::Active && check.passed.is_some_and(|(at, _)| now < at + CHECK_VALID_MS);
    planner.restores();
    planner.maintenance(may_write, true);
    planner.sources(may_write);
    planner.maintenance(may_write, false);
    planner.tasks.split_off(before)
}

impl Planner<'_> {
    fn add(&mut self, work: Work, agent: AgentId, team: &str, repositories: Vec<String>) {
        let task = Task { work, agent, team: team.into(), repositories, is_long: false, covers: Vec::new() };
        if task.fits(&self.tasks) && !task.repositories.iter().any(|it| self.reserved.contains(it)) {
            self.tasks.push(task);
        }
    }

    /// An agent that has the team's password anyway. After a killed job, only the same machine can remove the lock.
    fn agent_of(&self, team: &str, failure: Option<&Failure>) -> AgentId {
        let holders = self.holders.get(team).filter(|it| !it.is_empty());
        holders.map_or(self.any, |all| all[failure.map_or(0, |it| it.count as usize / 2) % all.len()])
    }

    /// A connected agent whose interrupted prune may still lock the repository for all others.
    fn locker_of(&self, repository: &Repository) -> Option<AgentId> {
        let failures = repository.failure.as_ref().map_or(0, |it| it.count);
        let lockers = repository.lockers.iter().map(|id| AgentId(*id));
        let connected = lockers.filter(|it| self.world.agents.binary_search(it).is_ok());
        connected.cycle().nth(failures as usize).filter(|_| failures < TIDY_FAILURES)
    }

    fn restores(&mut self) {
        let awaits_images = self.world.sources.iter().any(|(name, source)| {
            let item = self.state.items.get(name).filter(|_| source.is_lost);
            item.is_some_and(|it| {
                it.good().next().is_some() && Failure::shown(it.read_failure.as_ref()).is_none()
            })
        });
        for (id, restore) in self.state.unfinished() {
            for (index, part) in restore.parts.iter().enumerate() {
                let is_away = self.world.away.contains(&AgentId(part.agent));
                if !part.has_ended() && !is_away && Failure::allows(part.failure.as_ref(), self.now) {
                    self.add(
                        Work::Restore(*id, index),
                        AgentId(part.agent),
                        team_of(&part.volume),
                        part.repositories(),
                    );
                }
            }
            let is_ready =
                restore.parts.iter().all(|it| it.has_ended()) && !(restore.resumes && awaits_images);
            if is_ready && Failure::allows(restore.failure.as_ref(), self.now) {
                self.add(Work::Finish(*id), self.any, "", Vec::new());
            }
        }
    }

    /// Urgent maintenance comes before backups, and the rest after them.
    fn maintenance(&mut self, may_write: bool, is_urgent: bool) {
        let (site, now) = (&self.state.site, self.now);
        let parts = self.state.unfinished().flat_map(|(_, it)| &it.parts).filter(|it| !it.has_ended());
        let read = BTreeSet::from_iter(parts.flat_map(|it| it.repositories()));
        // A log must not be deleted because its bases are not listed yet.
        let unscanned =
            BTreeSet::from_iter(site.repositories.values().filter(|it| it.must_scan).map(|it| &it.team));
        for (name, repository) in &site.repositories {
            let (team, failure) = (&repository.team, repository.failure.as_ref());
            let patience = if is_urgent && !repository.is_log { TIDY_PATIENCE_MS } else { 0 };
            let is_due =
                repository.prune_ms.is_some() || repository.tidy_ms.is_some_and(|at| at + patience <= now);
            // An agent that is only away may still be deleting data.
            let is_gone = |id: &u64| {
                [&self.world.agents, &self.world.away].iter().all(|it| !it.contains(&AgentId(*id)))
            };
            let work = match () {
                () if may_write
                    && !repository.lockers.is_empty()
                    && repository.lockers.iter().all(is_gone) =>
                {
                    Work::Unlock(name.clone())
                }
                () if !Failure::allows(failure, now) || !repository.exists => continue,
                () if may_write && repository.key != site.key => {
                    Work::Open { name: name.clone(), team: team.clone(), is_log: repository.is_log }
                }
                () if repository.must_scan => Work::Tidy { name: name.clone(), deletes: false },
                () if may_write && is_due && !read.contains(name) && !unscanned.contains(team) => {
                    Work::Tidy { name: name.clone(), deletes: true }
                }
                () => continue,
            };
            let agent = self.locker_of(repository).unwrap_or_else(|| self.agent_of(team, failure));
            self.add(work, agent, team, vec![name.clone()]);
            // A log's uploads are short, and must not wait for another repository's maintenance.
            let is_held_up = self.tasks.iter().any(|it| it.is_long && it.repositories.contains(name));
            self.reserved.extend((is_urgent && !repository.is_log && !is_held_up).then(|| name.clone()));
        }
    }

    fn sources(&mut self, may_write: bool) {
        let (state, world, now) = (self.state, self.world, self.now);
        let (mut items, awaited) = (Vec::from_iter(&state.items), state.awaited(world, now));
        // The state goes last, so that it has the catalog of the others.
        items.sort_by_key(|(name, item)| (*name == CLUSTER, item.due_ms));
        for (name, item) in items {
            let (source, team) = (world.sources.get(name), team_of(name));
            if let Some(source) = source.filter(|it| may_write && !item.is_excluded && it.obstacle.is_none())
            {
                self.save(name, source, item, source.after.as_deref().is_some_and(|it| awaited.contains(it)));
            }
            let Some(newest) =
                item.good().next().filter(|_| Failure::allows(item.read_failure.as_ref(), now))
            else {
                continue;
            };
            let log = item.archive(newest).map(|it| it.repository.clone());
            let repositories = Vec::from_iter([newest.repository.clone()].into_iter().chain(log));
            let own = source.and_then(|it| it.agent).filter(|it| world.agents.binary_search(it).is_ok());
            let agent = own.unwrap_or_else(|| self.agent_of(team, item.read_failure.as_ref()));
            if source.is_some_and(|it| it.is_lost) {
                self.add(Work::Fetch(name.clone()), agent, team, repositories);
            } else if item.verify_ms.is_some() {
                self.add(Work::Verify(name.clone()), agent, team, repositories);
            }
        }
    }

    fn save(&mut self, name: &str, source: &Source, item: &Item, awaits_pods: bool) {
        let (now, agent, has_log) = (self.now, source.agent.unwrap_or(self.any), self.world.has_log(source));
        if has_log && item.log.next_ms <= now && Failure::allows(item.log.failure.as_ref(), now) {
            self.write(Work::Log(name.into()), agent, name, true);
        }
        let Some(due_ms) =
            item.due_ms.filter(|due| *due <= now && Failure::allows(item.failure.as_ref(), now))
        else {
            return;
        };
        let log = self.state.site.repositories.get(&self.state.repository_for(name, true));
        let is_log_broken = item.log.failure.is_some() || log.is_some_and(|it| it.failure.is_some());
        let awaits_log = has_log && item.log.open.is_none() && !is_log_broken;
        let awaits_others = source.kind == Kind::State
            && now < due_ms + STATE_PERIOD_MS
            && item.good().next().is_some_and(|it| it.record.key == self.state.site.key)
            && self.tasks.iter().any(|it| matches!(it.work, Work::Save(_)));
        if !awaits_log && !awaits_pods && !awaits_others {
            self.write(Work::Save(name.into()), agent, name, false);
        }
    }

    /// Adds a job that writes, or else the one that creates its repository.
    fn write(&mut self, work: Work, agent: AgentId, source: &str, is_log: bool) {
        let (name, team) = (self.state.repository_for(source, is_log), team_of(source));
        let known = self.state.site.repositories.get(&name);
        if self.state.is_writable(&name) {
            self.add(work, agent, team, vec![name]);
        } else if known.is_none_or(|it| !it.exists && Failure::allows(it.failure.as_ref(), self.now)) {
            let agent = known.map_or(agent, |it| self.agent_of(team, it.failure.as_ref()));
            self.add(Work::Open { name: name.clone(), team: team.into(), is_log }, agent, team, vec![name]);
        }
    }
}
