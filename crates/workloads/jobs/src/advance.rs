//! Derives the next facts to store: results of attempts, ends of runs, and runs that are due.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_types::TaskState;
use proffer_types::team::team_of;

use crate::state::Omission;
use crate::{Concurrency, Entry, Jobs, Run, Tasks, cron, limits};

/// How much more a job may store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    Ample,
    /// Its history shrinks.
    Tight,
    /// It gets no new run, either.
    Full,
}

/// Why a run is created.
pub(crate) struct Cause<'a> {
    pub(crate) started_by: String,
    /// The schedule's id and time, which make the run's id.
    pub(crate) scheduled: Option<(&'a str, u64)>,
}

impl Jobs {
    /// Applies the tasks' results and the time. Returns the ids of the jobs that have changed.
    pub fn advance(&mut self, tasks: &Tasks, now: u64, room: impl Fn(&Entry) -> Room) -> Vec<Arc<str>> {
        let mut changed = Vec::new();
        for (id, entry) in &self.entries.clone() {
            let progress = Vec::from_iter(entry.active.iter().filter_map(|run| progress(run, tasks, now)));
            if !progress.is_empty() {
                let mut entry = Entry::clone(entry);
                let room = room(&entry);
                progress.into_iter().for_each(|run| entry.update(run, room));
                self.set(id, Some(Arc::new(entry)));
                changed.push(Arc::clone(id));
            }
        }
        // After all ends, so that they count for concurrency policies and dependencies.
        let mut counts = None;
        for (id, entry) in &self.entries.clone() {
            let is_due = entry.record.schedules.iter().any(|it| it.next_ms.is_some_and(|next| next <= now));
            let parents = self.trigger(entry);
            if !is_due && parents.is_none() {
                continue;
            }
            let team = counts.get_or_insert_with(|| self.active_runs()).entry(entry.team().to_owned());
            let (team, room) = (team.or_default(), room(entry));
            let mut new = Entry::clone(entry);
            match parents {
                Some(_) if new.obstacle(*team, room).is_some() => continue,
                Some(consumed) => {
                    new.record_mut().consumed.extend(consumed);
                    new.create(Cause { started_by: "dependencies".into(), scheduled: None }, now);
                }
                None => (0..new.record.schedules.len()).for_each(|at| new.follow(at, *team, room, now)),
            }
            *team += new.active.len() - entry.active.len();
            self.set(id, Some(Arc::new(new)));
            changed.push(Arc::clone(id));
        }
        changed.sort();
        changed.dedup();
        changed
    }

    /// Gives up all that may have run since a backup was made: times up to `now`, pending triggers, and further attempts
    /// of active runs. Returns the ids of all jobs.
    pub fn after_restore(&mut self, now: u64) -> Vec<Arc<str>> {
        for (id, entry) in &self.entries.clone() {
            let mut new = Entry::clone(entry);
            new.active.iter_mut().for_each(|run| Arc::make_mut(run).is_restored = true);
            let record = new.record_mut();
            record.schedules.iter_mut().for_each(|schedule| schedule.move_cursor(now));
            record.consumed.extend(self.fresh_successes(entry).unwrap_or_default());
            self.set(id, Some(Arc::new(new)));
        }
        self.entries.keys().cloned().collect()
    }

    pub(crate) fn active_runs(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for entry in self.all().filter(|entry| !entry.active.is_empty()) {
            *counts.entry(entry.team().to_owned()).or_default() += entry.active.len();
        }
        counts
    }
}

/// The run after what has happened to its tasks; `None` if that changes nothing.
fn progress(stored: &Run, tasks: &Tasks, now: u64) -> Option<Run> {
    let mut run = std::borrow::Cow::Borrowed(stored);
    let (mut ended, mut is_alive) = (Vec::new(), false);
    for (name, task) in tasks.of(&stored.job, &stored.id) {
        let has_run = task.status.state == TaskState::Finished || task.status.exit_code.is_some();
        if run.started_ms.is_none() && (has_run || task.started_ms.is_some()) {
            run.to_mut().started_ms = Some(task.started_ms.unwrap_or(task.status.wall_ms));
        }
        is_alive |= !task.has_ended();
        ended.extend(task.has_ended().then_some((name, task)));
    }
    // The first failure in a gang explains the others.
    ended.sort_by_key(|(_, task)| task.status.wall_ms);
    for (name, task) in ended {
        if run.awaits(name) {
            run.to_mut().record(name, task, now);
        }
    }
    if run.failure.is_none() {
        if let Some(Err(invalid)) = stored.definition.as_ref().map(|definition| definition.meaning()) {
            run.to_mut().stop(format!("its definition is no longer valid: {invalid}"));
        } else if run.policy().max_failures.is_some_and(|most| run.failed.count() >= most)
            && !run.is_decided()
        {
            let why = format!("{}, which is the limit of failures", run.describe_failure());
            run.to_mut().stop(why);
        } else if run.started_ms.is_none() && run.start_by_ms.is_some_and(|deadline| now > deadline) {
            run.to_mut().stop("no task had started by its starting deadline".into());
        }
    }
    if !is_alive && run.is_restored && !run.is_decided() {
        run.to_mut()
            .stop("the masters were restored from a backup, so its other tasks may have run already".into());
    }
    if !is_alive && run.is_decided() {
        run.to_mut().conclude(now);
    }
    match run {
        std::borrow::Cow::Owned(run) => Some(run),
        std::borrow::Cow::Borrowed(_) => None,
    }
}

impl Entry {
    pub fn team(&self) -> &str {
        team_of(self.role().as_str())
    }

    /// Replaces an active run. One that has ended moves to the history.
    fn update(&mut self, run: Run, room: Room) {
        let Some(at) = self.active.iter().position(|it| it.id == run.id) else { return };
        if run.ended_ms.is_none() {
            self.active[at] = Arc::new(run);
            return;
        }
        self.active.remove(at);
        let open = Vec::from_iter(self.active.iter().filter_map(|it| it.scheduled_ms));
        let (record, is_success) = (self.record_mut(), run.failure.is_none());
        let tally = if is_success { &mut record.successes } else { &mut record.failures };
        (tally.count, tally.last_ms) = (tally.count + 1, run.ended_ms);
        // Runs that overlap can end in any order.
        if run.number > record.success_number {
            record.success = is_success.then(|| Arc::clone(&run.id));
            record.success_number = if is_success { run.number } else { record.success_number };
        }
        if is_success {
            let is_open = |time: &u64| *time > run.created_ms && open.contains(time);
            record.schedules.iter_mut().for_each(|it| it.unanswered.retain(is_open));
        }
        self.history.push_front(Arc::new(run));
        let is_alike = |run: &Run| run.failure.is_none() == is_success;
        let count = self.history.iter().filter(|run| is_alike(run)).count();
        let mut kept = if room == Room::Ample { limits::HISTORY } else { (count / 2).max(1) };
        self.history.retain(|run| !is_alike(run) || kept.checked_sub(1).map(|rest| kept = rest).is_some());
    }

    /// Why the job can have no further run, if its team has `team_runs` active ones.
    pub(crate) fn obstacle(&self, team_runs: usize, room: Room) -> Option<String> {
        match () {
            () if self.active.len() >= limits::JOB_RUNS => {
                Some(format!("the job has {} active runs, which is the limit", limits::JOB_RUNS))
            }
            () if team_runs >= limits::TEAM_RUNS => {
                Some(format!("{} has {} active runs, which is the limit", self.team(), limits::TEAM_RUNS))
            }
            () if room == Room::Full => {
                Some(format!("{} has used up its share of the state store", self.team()))
            }
            () => None,
        }
    }

    /// Decides the times of one schedule up to `now`. Only the newest can have a run.
    fn follow(&mut self, at: usize, team_runs: usize, room: Room, now: u64) {
        let scheduled = &mut self.record_mut().schedules[at];
        let (Some(first), Some(timetable)) =
            (scheduled.next_ms.filter(|next| *next <= now), &scheduled.timetable)
        else {
            return;
        };
        let later = timetable.times_after(first).take_while(|time| *time <= now);
        let times = Vec::from_iter([first].into_iter().chain(later).take(limits::MISSED + 1));
        let last = times[times.len() - 1];
        let newest = if times.len() > limits::MISSED { timetable.last_between(last, now) } else { last };
        scheduled.unanswered.extend(times.iter().take(2));
        scheduled.unanswered.truncate(2);
        scheduled.move_cursor(newest);

        let schedule = scheduled.schedule.clone();
        let start_by_ms = newest + u64::from(schedule.starting_deadline_seconds) * 1_000;
        if now > start_by_ms {
            return self.omit(&schedule.id, newest, times.len().min(limits::MISSED), None);
        }
        if let [.., missed, _] = times[..] {
            self.omit(&schedule.id, missed, times.len() - 1, None);
        }
        let is_busy = schedule.concurrency_policy == Concurrency::Forbid && !self.active.is_empty();
        let replaces = is_busy && self.record.definition.policy().replaces;
        let cause = Cause {
            started_by: format!("schedule {}", schedule.id),
            scheduled: Some((&schedule.id, newest)),
        };
        let obstacle = match self.active.first() {
            Some(run) if is_busy && !replaces => Some(format!("run {} was still active", run.id)),
            // A schedule was removed and added again while the clock was set back.
            _ if self.run(&self.run_id(&cause, now)).is_some() => Some("this time already had a run".into()),
            _ => self.obstacle(team_runs, room),
        };
        if obstacle.is_some() {
            return self.omit(&schedule.id, newest, 1, obstacle);
        }
        if replaces {
            let why = format!("replaced by the run for {}", cron::rfc3339(newest));
            self.active.iter_mut().for_each(|run| Arc::make_mut(run).stop(why.clone()));
        }
        let run = self.create(cause, now);
        (run.start_by_ms, run.replaces) = (Some(start_by_ms), replaces);
    }

    fn omit(&mut self, schedule: &str, at_ms: u64, count: usize, skipped: Option<String>) {
        let omissions = &mut self.record_mut().omissions;
        omissions.push(Omission { schedule: schedule.to_owned(), at_ms, count: count as u32, skipped });
        if omissions.len() > limits::OMISSIONS {
            omissions.remove(0);
        }
    }

    /// The time, and five characters that depend on the schedule or on the run's number.
    fn run_id(&self, cause: &Cause, now: u64) -> String {
        let number = format!("{} {now}", self.record.runs + 1);
        let (source, time) = cause.scheduled.unwrap_or((&number, now));
        // FNV-1a, because the ids must not change with the standard library.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let hash = source.bytes().chain(self.id().bytes()).fold(0xcbf2_9ce4_8422_2325, mix);
        let digits = (0..5).filter_map(|place| char::from_digit((hash / 36_u64.pow(place) % 36) as u32, 36));
        cron::utc(time, "%Y%m%d%H%M%S") + &String::from_iter(digits)
    }

    pub(crate) fn create(&mut self, cause: Cause, now: u64) -> &mut Run {
        let (job, id) = (self.id().into(), self.run_id(&cause, now).into());
        let record = self.record_mut();
        record.runs += 1;
        let run = Run {
            job,
            id,
            number: record.runs,
            version: record.version,
            layout: record.definition.policy().layout,
            definition: Some(Arc::clone(&record.definition)),
            started_by: cause.started_by,
            created_ms: now,
            scheduled_ms: cause.scheduled.map(|(_, time)| time),
            ..Run::default()
        };
        self.active.push(Arc::new(run));
        Arc::make_mut(self.active.last_mut().expect("it was just added"))
    }
}
