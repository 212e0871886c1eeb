//! Users' changes. Each returns the new state of one job.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_marathon::Invalid;
use proffer_types::team::team_of;
use proffer_types::text::quoted;

use crate::advance::Cause;
use crate::status::Start;
use crate::{Definition, Entry, Jobs, Room, Schedule, Scheduled, limits};

/// Why a change is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    Invalid(Invalid),
    /// The state of the job, or of another, forbids it.
    Conflict(String),
    Limit(String),
}

impl From<Invalid> for Refusal {
    fn from(invalid: Invalid) -> Self {
        Self::Invalid(invalid)
    }
}

impl Jobs {
    /// Creates or replaces a job. With `schedules` of `None`, it keeps those that it has. A paused job stays paused.
    pub fn define(
        &self,
        mut definition: Definition,
        schedules: Option<Vec<Schedule>>,
        now: u64,
    ) -> Result<Entry, Refusal> {
        self.check_parents(&definition)?;
        if let Some(old) = self.get(&definition.job.id) {
            definition.has_0_6_defaults = old.record.definition.has_0_6_defaults;
        }
        let definition = Arc::new(definition);
        let mut entry = match self.get(&definition.job.id) {
            Some(entry) => entry.clone(),
            None => self.new_entry(&definition)?,
        };
        let record = entry.record_mut();
        if record.consumed.len() > proffer_marathon::limits::DEPENDENCIES {
            record.consumed.retain(|consumed, _| definition.job.parents().any(|parent| parent == consumed));
        }
        (record.version, record.definition) = (record.version + 1, definition);
        let mut schedules = schedules.unwrap_or_else(|| entry.schedules());
        if let Some(paused) = &mut entry.record_mut().paused {
            let resumes = |it: &&Schedule| it.enabled || paused.contains(&it.id);
            *paused = schedules.iter().filter(resumes).map(|it| it.id.clone()).collect();
            schedules.iter_mut().for_each(|schedule| schedule.enabled = false);
        }
        self.reschedule(&entry, schedules, now)
    }

    fn new_entry(&self, definition: &Definition) -> Result<Entry, Refusal> {
        let team = team_of(definition.role.as_str());
        if self.entries.len() >= limits::JOBS
            && self.all().filter(|it| it.team() == team).count() >= limits::JOBS
        {
            return Err(Refusal::Limit(format!(
                "{team} has {} jobs, which is the limit; remove some",
                limits::JOBS
            )));
        }
        Ok(Entry { record: Arc::default(), active: Vec::new(), history: imbl::Vector::new() })
    }

    /// Parents have the job's role: a child reveals their results, and keeps them from being removed.
    fn check_parents(&self, Definition { job, role, .. }: &Definition) -> Result<(), Invalid> {
        let mut visited = BTreeSet::new();
        for (index, parent) in job.parents().enumerate() {
            let refuse = |message: String| Err(Invalid::rule(format!("/dependencies({index})/id"), message));
            if parent == job.id {
                return refuse("a job cannot depend on itself".into());
            }
            if self.get(parent).is_none_or(|parent| parent.role() != role) {
                return refuse(format!(
                    "there is no job {} in the role {role}; add it first",
                    quoted(parent)
                ));
            }
            let mut open = vec![parent];
            while let Some(entry) = open.pop().and_then(|id| self.get(id)) {
                let above = entry.record.definition.job.parents();
                if entry.id() == job.id {
                    return refuse(format!("this is a cycle: `{parent}` already depends on `{}`", job.id));
                }
                open.extend(above.filter(|id| self.get(id).is_some() && visited.insert(*id)));
            }
        }
        Ok(())
    }

    /// Replaces the schedules of a job. One that is new, enabled or changed in its times begins after `now`.
    pub fn reschedule(&self, entry: &Entry, schedules: Vec<Schedule>, now: u64) -> Result<Entry, Refusal> {
        if schedules.len() > limits::SCHEDULES {
            return Err(
                Invalid::rule("/schedules", format!("a job has at most {}", limits::SCHEDULES)).into()
            );
        }
        if !schedules.is_empty() && !entry.record.definition.job.dependencies.is_empty() {
            return Err(Invalid::rule("/schedules", "a job with dependencies cannot have schedules").into());
        }
        let mut list = Vec::new();
        for (index, schedule) in schedules.into_iter().enumerate() {
            let old = entry.record.schedules.iter().find(|old| old.schedule.id == schedule.id);
            let same = old.filter(|Scheduled { schedule: old, .. }| {
                (&old.cron, &old.timezone) == (&schedule.cron, &schedule.timezone)
            });
            if let Some(same) = same.filter(|same| same.schedule.enabled == schedule.enabled) {
                list.push(Scheduled { schedule, ..same.clone() });
                continue;
            }
            let new = Scheduled::new(schedule, old.map_or(now, |old| old.cursor_ms.max(now)), &self.zones);
            if same.is_none() && new.timetable.as_ref().and_then(|times| times.after(now)).is_none() {
                let message = format!("{} has no time in the future", quoted(&new.schedule.cron));
                return Err(Invalid::rule(format!("/schedules({index})/cron"), message).into());
            }
            list.push(new);
        }
        let mut entry = entry.clone();
        let record = entry.record_mut();
        record.paused.take_if(|_| list.iter().any(|it| it.schedule.enabled));
        record.schedules = list;
        Ok(entry)
    }

    /// Keeps schedules and dependencies from starting the job. Active runs continue.
    pub fn pause(&self, entry: &Entry, now: u64) -> Result<Entry, Refusal> {
        let mut schedules = entry.schedules();
        let enabled = schedules.iter().filter(|it| it.enabled).map(|it| it.id.clone()).collect();
        schedules.iter_mut().for_each(|schedule| schedule.enabled = false);
        let mut entry = self.reschedule(entry, schedules, now)?;
        entry.record_mut().paused.get_or_insert(enabled);
        entry.record_mut().suspended = false;
        Ok(entry)
    }

    /// Stops the runs of a job and pauses it, after a teardown of the framework. Idempotent.
    pub fn suspend(&self, entry: &Entry, now: u64) -> Entry {
        let stopped = entry.stop(None, "a teardown of the framework");
        let Some(mut paused) = self.pause(&stopped, now).ok().filter(|_| !entry.is_paused()) else {
            return stopped;
        };
        paused.record_mut().suspended = true;
        paused
    }

    /// Enables the schedules that the pause has disabled, or all if none would be enabled otherwise.
    pub fn resume(&self, entry: &Entry, now: u64) -> Result<Entry, Refusal> {
        let (mut schedules, paused) = (entry.schedules(), entry.record.paused.clone().unwrap_or_default());
        schedules.iter_mut().for_each(|schedule| schedule.enabled |= paused.contains(&schedule.id));
        if !schedules.iter().any(|schedule| schedule.enabled) {
            schedules.iter_mut().for_each(|schedule| schedule.enabled = true);
        }
        let mut entry = self.reschedule(entry, schedules, now)?;
        entry.record_mut().paused = None;
        Ok(entry)
    }

    /// Adds a run, whatever the concurrency policy. It is the last of the active ones.
    pub fn start(&self, entry: &Entry, author: String, start: Start, now: u64) -> Result<Entry, Refusal> {
        let team_runs = self.active_runs().get(entry.team()).copied().unwrap_or(0);
        if let Some(obstacle) = entry.obstacle(team_runs, Room::Ample) {
            return Err(Refusal::Limit(format!("{obstacle}; wait, or stop some with `proffer job stop`")));
        }
        let earlier = start.failed.then(|| entry.failed_run()).transpose()?;
        let env = earlier.iter().flat_map(|run| run.env.clone()).chain(start.env).collect();
        check_variables(&entry.record.definition, &env)?;
        let mut entry = entry.clone();
        let run = entry.create(Cause { started_by: author, scheduled: None }, now);
        run.env = env;
        run.held_by = start.hold.then(|| run.started_by.clone());
        run.repeats_ms = earlier.and_then(|it| it.scheduled_ms.or(it.repeats_ms));
        run.succeeded =
            earlier.filter(|it| !it.layout.is_gang()).map(|it| it.succeeded.clone()).unwrap_or_default();
        Ok(entry)
    }

    /// Checks that a job may be removed. Its tasks are then killed, because they belong to no run.
    pub fn check_removal(&self, entry: &Entry, stops_runs: bool) -> Result<(), Refusal> {
        let id = entry.id();
        let is_child = |other: &&Entry| other.record.definition.job.parents().any(|parent| parent == id);
        if let Some(child) = self.all().filter(|other| other.role() == entry.role()).find(is_child) {
            return Err(Refusal::Conflict(format!(
                "`{}` depends on `{id}`; change or remove it first",
                child.id()
            )));
        }
        if !entry.active.is_empty() && !stops_runs {
            return Err(Refusal::Conflict(format!(
                "There are active job runs of `{id}`. Stop them with `proffer job remove --stop`, or with \
                 ?stopCurrentJobRuns=true"
            )));
        }
        Ok(())
    }
}

fn check_variables(definition: &Definition, env: &BTreeMap<String, String>) -> Result<(), Invalid> {
    if env.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > limits::RUN_ENV_BYTES
        || env.len() > limits::RUN_VARIABLES
    {
        return Err(Invalid::rule(
            "/env",
            format!(
                "a run has at most {} variables with {} KiB; put the rest in the job",
                limits::RUN_VARIABLES,
                limits::RUN_ENV_BYTES >> 10
            ),
        ));
    }
    for (name, value) in env {
        let why = match () {
            () if name.is_empty() || name.contains(['=', '\0']) || value.contains('\0') => {
                "is not a valid variable"
            }
            () if name.starts_with("PROFFER_") => "is reserved: choose a name without PROFFER_",
            () if definition.job.run.env.get(name).is_some_and(|it| serde_json::json!(it).is_object()) => {
                "is a secret of the job"
            }
            () => continue,
        };
        return Err(Invalid::rule("/env", format!("{} {why}", quoted(name))));
    }
    Ok(())
}

impl Entry {
    /// The newest run, if what it has left undone can be run again.
    fn failed_run(&self) -> Result<&crate::Run, Refusal> {
        let why = match self.runs().max_by_key(|run| run.number) {
            None => "the job has not run yet".into(),
            Some(run) if run.ended_ms.is_none() => {
                format!("run {} is still active; wait for it, or stop it", run.id)
            }
            Some(run) if run.failure.is_none() => format!("the newest run, {}, has succeeded", run.id),
            Some(run) if run.layout != self.record.definition.policy().layout => {
                format!("the job's size has changed since run {}", run.id)
            }
            Some(run) => return Ok(run),
        };
        Err(Refusal::Conflict(format!("cannot run only the failed indexes: {why}")))
    }

    /// Whether a teardown has paused it, and no user has paused or resumed it since.
    pub fn is_suspended(&self) -> bool {
        self.record.suspended && self.record.paused.is_some()
    }

    pub fn schedules(&self) -> Vec<Schedule> {
        self.record.schedules.iter().map(|it| it.schedule.clone()).collect()
    }

    /// Keeps one active run, or all, from starting tasks; with `by` of `None`, releases them.
    #[must_use]
    pub fn hold(&self, run: Option<&str>, by: Option<&str>, now: u64) -> Self {
        let mut entry = self.clone();
        let chosen = entry.active.iter_mut().filter(|it| run.is_none_or(|id| id == &*it.id));
        for run in chosen.filter(|it| it.held_by.is_some() != by.is_some()).map(Arc::make_mut) {
            // The wait is the user's choice, so it neither fails the run nor raises its priority.
            (run.held_by, run.start_by_ms, run.released_ms) = (by.map(str::to_owned), None, Some(now));
        }
        entry
    }

    /// Stops one active run, or all. They fail once their tasks have ended.
    #[must_use]
    pub fn stop(&self, run: Option<&str>, author: &str) -> Self {
        let mut entry = self.clone();
        for run in entry.active.iter_mut().filter(|it| run.is_none_or(|id| id == &*it.id)) {
            Arc::make_mut(run).stop(format!("stopped by {author}"));
            Arc::make_mut(run).is_stopped = true;
        }
        entry
    }
}
