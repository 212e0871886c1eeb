//! `/proffer/v1/jobs`, and the changes that it shares with Metronome's routes. A job belongs to its role, as a service does.

use std::sync::Arc;
use std::time::Duration;

use proffer_client::api::Response;
use proffer_client::rows::MasterRow;
use proffer_jobs::status::{Explanation, Runs, Saved};
use proffer_jobs::{Definition, Entry, Job, Jobs, Refusal, Report, Run, Schedule, parse_job};
use proffer_marathon::repeated_keys;
use proffer_types::{Role, level};
use serde_json::json;

use super::access::Access;
use super::call::Call;
use super::fault::{Fault, Reply, ok, reply};
use crate::jobs::Snapshot;
use crate::{quota, task_spec};

/// How long a definition waits for the list of masters.
const MASTERS_DEADLINE: Duration = Duration::from_secs(5);
/// The role of jobs on a cluster that is not secured, and of those whose id has no dot.
const DEFAULT_ROLE: &str = "jobs";
/// Runs of one job for which `explain` asks the masters about quota.
const QUESTIONS_MAX: usize = 4;

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Invalid(invalid) => invalid.into(),
            Refusal::Conflict(message) => Self::new(409, message),
            Refusal::Limit(message) => Self::new(403, message),
        }
    }
}

/// Also the response for a job that the caller may not see.
fn find<'a>(jobs: &'a Jobs, access: &Access, id: &str) -> Result<&'a Entry, Fault> {
    let found = jobs.get(id).filter(|entry| access.sees(entry.role().as_str()));
    found.ok_or_else(|| Fault(reply(404, &json!({"id": id, "message": "Job not found"}))))
}

pub(super) fn missing_run(job: &str, run: &str) -> Fault {
    Fault(reply(404, &json!({"id": job, "runId": run, "message": "Job Run not found"})))
}

/// Checks that the caller could launch the job's tasks with `proffer run`.
pub(super) fn require_launch(access: &Access, definition: &Definition) -> Result<(), Fault> {
    let (spec, _) = definition.meaning().map_err(Clone::clone)?;
    access.require_for_tasks(&task_spec::needs(spec).map_err(|invalid| definition.job.relocate(invalid))?)
}

/// Whether a definition may create a job, replace one, or both.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Create,
    Replace,
    Either,
}

/// A request about jobs, and the state when it arrived.
pub(super) struct JobCall<'a> {
    pub(super) call: &'a Call,
    pub(super) snapshot: Arc<Snapshot>,
}

impl<'a> JobCall<'a> {
    pub(super) fn new(call: &'a Call) -> Self {
        Self { call, snapshot: call.services.jobs.snapshot() }
    }

    pub(super) fn report(&self) -> Report<'_> {
        let (view, Snapshot { jobs, tasks }) = (&self.call.view, &*self.snapshot);
        let (cluster, now) = (view.actual.cluster(), self.call.now);
        Report { jobs, tasks, cluster, cell: view.cell, framework: &view.framework, now }
    }

    pub(super) fn visible(&self) -> impl Iterator<Item = &Entry> {
        self.snapshot.jobs.all().filter(|entry| self.call.access.sees(entry.role().as_str()))
    }

    pub(super) fn job(&self, id: &str) -> Result<&Entry, Fault> {
        find(&self.snapshot.jobs, &self.call.access, id)
    }

    pub(super) fn is_editor(&self, entry: &Entry) -> bool {
        self.call.access.changes(entry.role().as_str())
    }

    /// Changes a job that the caller may change, and returns it as it was stored.
    pub(super) async fn edit(
        &self,
        id: &str,
        edit: impl FnOnce(&Jobs, &Entry, &Access, u64) -> Result<Entry, Fault> + Send + 'static,
    ) -> Result<Entry, Fault> {
        let (access, own) = (self.call.access.clone(), id.to_owned());
        let change = move |jobs: &Jobs, now| {
            let entry = find(jobs, &access, &own)?;
            access.require(entry.role().as_str())?;
            edit(jobs, entry, &access, now).map(|new| (Some(new.clone()), new))
        };
        self.call.services.jobs.change(id, change).await?
    }

    /// Returns the job, and whether it is new. With `schedules` of `None`, it keeps those that it has.
    pub(super) async fn define(
        &self,
        job: Job,
        schedules: Option<Vec<Schedule>>,
        mode: Mode,
    ) -> Result<(Entry, bool), Fault> {
        let (access, id) = (self.call.access.clone(), job.id.clone());
        // A job keeps its role, so one from before the cluster was secured stays in the default role.
        let known = self.job(&id).map(|entry| entry.role().clone());
        // As a service can, a job may ask for the role that it would have on a secured cluster, to join that role's network.
        // It needs that role for volumes too.
        let is_own = |(team, _): &(&str, &str)| {
            self.call.view.secured
                || self.call.parameter("role") == Some(team)
                || !job.labels.settings().mounts.is_empty()
        };
        let role = match (known, id.split_once('.').filter(is_own)) {
            (Ok(role), _) => role,
            (Err(missing), _) if mode == Mode::Replace => return Err(missing),
            (Err(_), team) => Role::new(team.map_or(DEFAULT_ROLE, |(team, _)| team))
                .map_err(|error| Fault::rule("/id", format!("its first word is not a role: {error}")))?,
        };
        if let (Err(_), Some(own)) =
            (access.require(role.as_str()), access.only_role().filter(|it| !it.contains('/')))
        {
            let name = id.rsplit('.').next().unwrap_or_default();
            let caller = access.author();
            return Err(Fault::new(
                403,
                format!("{caller} may not add jobs in the role {role}: use an id such as {own}.{name}"),
            ));
        }
        let mut definition = Definition::new(job, role);
        require_launch(&access, &definition)?;
        let admin = self.call.services.jobs.admin.clone().with_deadline(MASTERS_DEADLINE);
        require_upgraded(&admin.masters().await.unwrap_or_default())?;
        let needs = task_spec::features_of(&task_spec::of_job(&definition, true)?, &definition.role);
        definition.features = needs;
        let change = move |jobs: &Jobs, now| {
            let (id, old) = (&definition.job.id, jobs.get(&definition.job.id));
            if old.is_some_and(|old| mode == Mode::Create || *old.role() != definition.role) {
                return Err(Fault::new(409, format!("Job with this id already exists: `{id}`")));
            }
            if mode == Mode::Replace {
                find(jobs, &access, id)?;
            }
            let new = jobs.define(definition, schedules, now)?;
            Ok((Some(new.clone()), (new, old.is_none())))
        };
        self.call.services.jobs.change(&id, change).await?
    }

    pub(super) async fn remove(&self, id: &str, stops_runs: bool) -> Result<Entry, Fault> {
        let (access, own) = (self.call.access.clone(), id.to_owned());
        let change = move |jobs: &Jobs, _| {
            let entry = find(jobs, &access, &own)?;
            access.require(entry.role().as_str())?;
            jobs.check_removal(entry, stops_runs)?;
            Ok((None, entry.clone()))
        };
        self.call.services.jobs.change(id, change).await?
    }

    pub(super) async fn start(&self, id: &str) -> Result<Arc<Run>, Fault> {
        let started = self.edit(id, |jobs, entry, access, now| {
            require_launch(access, &entry.record.definition)?;
            Ok(jobs.start(entry, access.author(), now)?)
        });
        Ok(started.await?.active.pop().expect("the new run is the last"))
    }

    /// Stops one active run, or all, and returns them.
    pub(super) async fn stop(&self, id: &str, run: Option<&str>) -> Result<Vec<Arc<Run>>, Fault> {
        let own = run.map(str::to_owned);
        let entry = self
            .edit(id, move |_, entry, access, _| Ok(entry.stop(own.as_deref(), &access.author())))
            .await?;
        let stopped =
            Vec::from_iter(entry.active.iter().filter(|it| run.is_none_or(|id| id == &*it.id)).cloned());
        match run.filter(|_| stopped.is_empty()) {
            Some(run) => Err(missing_run(id, run)),
            None => Ok(stopped),
        }
    }

    fn detail(&self, entry: &Entry) -> Response {
        reply(200, &self.report().detail(entry, self.is_editor(entry)))
    }

    async fn save(&self, id: &str) -> Reply {
        let parsed = parse_job(&self.call.body()?, Some(id), &self.snapshot.jobs.zones)?;
        let mode = if self.call.flag("create", false)? { Mode::Create } else { Mode::Either };
        let (entry, created) = self.define(parsed.job, Some(parsed.schedules), mode).await?;
        let warnings = repeated_keys(&self.call.incoming.request.body).into_iter().chain(parsed.warnings);
        let misfit = proffer_jobs::fit_warning(&entry.record.definition, self.report().cluster);
        let warnings = warnings.map(|warning| warning.to_string()).chain(misfit).collect();
        ok(&Saved { job: self.report().detail(&entry, true), created, warnings })
    }

    async fn explain(&self, entry: &Entry) -> Explanation {
        let mut explanation = self.report().explain(entry);
        let runs = explanation.runs.iter_mut().zip(&entry.active);
        for (waiting, run) in
            runs.filter(|(it, _)| ["offers", "no_room"].contains(&&*it.cause)).take(QUESTIONS_MAX)
        {
            let count = if let proffer_jobs::Layout::Gang(size) = run.layout { size } else { 1 };
            let meaning = run.definition.as_ref().and_then(|definition| definition.meaning().ok());
            let Some(question) = meaning.and_then(|(spec, _)| quota::question(spec, count.into())) else {
                continue;
            };
            if let Some(obstacle) = quota::ask(&self.call.services.jobs.admin, &question).await {
                (waiting.cause, waiting.message) = ("quota".into(), obstacle.message);
                waiting.would_help = obstacle.help;
            }
        }
        explanation
    }
}

pub(super) async fn route(call: &Call, segments: &[&str]) -> Reply {
    let jobs = JobCall::new(call);
    let report = jobs.report();
    match (call.method(), segments) {
        ("GET", []) => ok(&json!({"jobs": Vec::from_iter(jobs.visible().map(|entry| report.job(entry)))})),
        ("GET", [id]) => Ok(jobs.detail(jobs.job(id)?)),
        ("PUT", [id]) => jobs.save(id).await,
        ("DELETE", [id]) => ok(&report.job(&jobs.remove(id, call.flag("stop", false)?).await?)),
        ("POST", [id, "pause"]) => {
            Ok(jobs.detail(&jobs.edit(id, |jobs, entry, _, now| Ok(jobs.pause(entry, now)?)).await?))
        }
        ("POST", [id, "resume"]) => {
            let resumed = jobs.edit(id, |jobs, entry, access, now| {
                require_launch(access, &entry.record.definition)?;
                Ok(jobs.resume(entry, now)?)
            });
            Ok(jobs.detail(&resumed.await?))
        }
        ("GET", [id, "explain"]) => ok(&jobs.explain(jobs.job(id)?).await),
        ("GET", [id, "runs"]) => ok(&report.runs(jobs.job(id)?)),
        ("POST", [id, "runs"]) => Ok(reply(201, &report.run(&*jobs.start(id).await?))),
        ("GET", [id, "runs", run]) => {
            ok(&report.run(jobs.job(id)?.run(run).ok_or_else(|| missing_run(id, run))?))
        }
        ("POST", [id, "runs", run, "stop"]) => ok(&report.run(&jobs.stop(id, Some(run)).await?[0])),
        ("POST", [id, "stop"]) => {
            let runs = jobs.stop(id, None).await?.iter().rev().map(|run| report.summary(run)).collect();
            ok(&Runs { runs, omitted: Vec::new() })
        }
        (_, [] | [_, "explain"] | [_, "runs", _]) => Err(Fault::method("GET")),
        (_, [_]) => Err(Fault::method("GET, PUT, DELETE")),
        (_, [_, "runs"]) => Err(Fault::method("GET, POST")),
        (_, [_, "pause" | "resume" | "stop"] | [_, "runs", _, "stop"]) => Err(Fault::method("POST")),
        _ => Err(call.no_route()),
    }
}

/// Refuses jobs while a master is of a release without them. If its `proffer-services` took over, it would acknowledge the ends
/// of attempts without storing them, and they would run again. The level of a master that has not been heard from is 0.
fn require_upgraded(masters: &[MasterRow]) -> Result<(), Fault> {
    let Some(old) = masters.iter().find(|master| (1..level::V0_4).contains(&master.log_level)) else {
        return Ok(());
    };
    let why =
        format!("jobs need version 0.4 on all masters: upgrade the one at {} (UPGRADE_UNFINISHED)", old.addr);
    Err(Fault::new(412, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_wait_for_an_old_master_but_not_for_an_absent_one() {
        let accepts = |other: u32| {
            let masters =
                [level::V0_4, other].map(|log_level| MasterRow { log_level, ..MasterRow::default() });
            require_upgraded(&masters).is_ok()
        };
        assert_eq!([level::V0_3, 0, level::V0_4].map(accepts), [false, true, true]);
    }
}
