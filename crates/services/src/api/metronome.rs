//! Metronome's REST API: `/v1/jobs`, `/v0/scheduled-jobs` and `/v1/queue`, also under `/metronome`.

use proffer_client::api::Response;
use proffer_jobs::{Entry, Refusal, Schedule, Scheduled, metronome, parse_job, parse_schedule};
use proffer_types::text::quoted;
use serde_json::{Value, json};

use super::call::Call;
use super::fault::{Fault, Reply, ok, reply};
use super::info;
use super::jobs::{JobCall, Mode, missing_run, require_launch};

/// The Metronome release whose API is served.
const VERSION: &str = "0.6.48";
const EMBEDS: [&str; 4] = ["activeRuns", "schedules", "history", "historySummary"];
/// Warnings that a response carries as headers.
const WARNINGS_MAX: usize = 10;

pub(super) async fn route(call: &Call, segments: &[&str]) -> Reply {
    let jobs = JobCall::new(call);
    match (call.method(), segments) {
        ("GET", ["ping"]) => Ok(info::ping(call)),
        ("GET", ["info"] | ["v1", "info"]) => {
            ok(&json!({"version": VERSION, "libVersion": info::MARATHON_VERSION}))
        }
        ("GET", ["leader"]) => ok(&json!({"leader": call.incoming.leader})),
        ("GET", ["v1", "queue"]) => {
            ok(&Value::from_iter(jobs.visible().filter_map(|entry| metronome::queued(&jobs.report(), entry))))
        }
        ("GET", ["v1", "jobs"]) => {
            check_embeds(call)?;
            ok(&Value::from_iter(jobs.visible().map(|entry| jobs.embedded(entry))))
        }
        ("GET", ["v1", "jobs", id]) => check_embeds(call).and_then(|()| ok(&jobs.embedded(jobs.job(id)?))),
        ("POST", ["v1", "jobs"] | ["v0", "scheduled-jobs"]) => jobs.store(None, true).await,
        ("PUT", ["v1", "jobs", id]) => jobs.store(Some(id), false).await,
        ("PUT", ["v0", "scheduled-jobs", id]) => jobs.store(Some(id), true).await,
        ("DELETE", ["v1", "jobs", id]) => {
            ok(&jobs.embedded(&jobs.remove(id, call.flag("stopCurrentJobRuns", false)?).await?))
        }
        (_, ["v1", "jobs", id, "schedules", rest @ ..]) => jobs.route_schedules(id, rest).await,
        (_, ["v1", "jobs", id, "runs", rest @ ..]) => jobs.route_runs(id, rest).await,
        (_, ["ping" | "info" | "leader"] | ["v1", "queue"]) => Err(Fault::method("GET")),
        (_, ["v1", "jobs"]) => Err(Fault::method("GET, POST")),
        (_, ["v1", "jobs", _]) => Err(Fault::method("GET, PUT, DELETE")),
        (_, ["v0", "scheduled-jobs"]) => Err(Fault::method("POST")),
        (_, ["v0", "scheduled-jobs", _]) => Err(Fault::method("PUT")),
        _ => Err(call.no_route()),
    }
}

fn check_embeds(call: &Call) -> Result<(), Fault> {
    let mut names = call.parameters("embed").flat_map(|list| list.split(',')).map(str::trim);
    match names.find(|name| !name.is_empty() && !EMBEDS.contains(name)) {
        Some(name) => {
            Err(Fault::new(400, format!("Unknown embed {}; use {}", quoted(name), EMBEDS.join(", "))))
        }
        None => Ok(()),
    }
}

/// Metronome's bodies have no place for warnings.
fn warned(response: Response, warnings: &[impl ToString]) -> Response {
    let texts = warnings.iter().take(WARNINGS_MAX).map(|warning| warning.to_string());
    let printable = |text: String| text.replace(|c: char| !(' '..='~').contains(&c), "?");
    texts.fold(response, |response, text| response.with_header("proffer-warning", &printable(text)))
}

fn schedule_of<'a>(entry: &'a Entry, id: &str) -> Result<&'a Scheduled, Fault> {
    let found = entry.record.schedules.iter().find(|it| it.schedule.id == id);
    found.ok_or_else(|| Fault(reply(404, &json!({"id": id, "message": "Schedule not found"}))))
}

impl JobCall<'_> {
    fn embedded(&self, entry: &Entry) -> Value {
        metronome::job(&self.report(), entry, self.is_editor(entry), |what| self.call.embeds(what))
    }

    /// Replaces the job `id`, or creates one.
    async fn store(&self, id: Option<&str>, with_schedules: bool) -> Reply {
        let mut body = self.call.body()?;
        if let Some(object) = body.as_object_mut().filter(|_| !with_schedules) {
            object.remove("schedules");
        }
        let parsed = parse_job(&body, id, &self.snapshot.jobs.zones)?;
        let (mode, status) = if id.is_some() { (Mode::Replace, 200) } else { (Mode::Create, 201) };
        let (entry, _, missing) =
            self.define(parsed.job, with_schedules.then_some(parsed.schedules), mode).await?;
        Ok(warned(warned(reply(status, &self.embedded(&entry)), &parsed.warnings), &missing))
    }

    async fn route_schedules(&self, job: &str, segments: &[&str]) -> Reply {
        let entry = self.job(job)?;
        match (self.call.method(), segments) {
            ("GET", []) => ok(&Value::from_iter(entry.record.schedules.iter().map(metronome::schedule))),
            ("GET", [id]) => ok(&metronome::schedule(schedule_of(entry, id)?)),
            ("POST", []) => self.store_schedule(job, None).await,
            ("PUT", [id]) => self.store_schedule(job, Some(id)).await,
            ("DELETE", [id]) => {
                let id = (*id).to_owned();
                let removed = self.edit(job, move |jobs, entry, _, now| {
                    schedule_of(entry, &id)?;
                    Ok(jobs.reschedule(
                        entry,
                        entry.schedules().into_iter().filter(|it| it.id != id).collect(),
                        now,
                    )?)
                });
                removed.await.map(|_| Response::new(200))
            }
            (_, []) => Err(Fault::method("GET, POST")),
            (_, [_]) => Err(Fault::method("GET, PUT, DELETE")),
            _ => Err(self.call.no_route()),
        }
    }

    /// Replaces the schedule `id`, or adds one.
    async fn store_schedule(&self, job: &str, id: Option<&str>) -> Reply {
        let (new, warnings): (Schedule, _) =
            parse_schedule(&self.call.body()?, id, &self.snapshot.jobs.zones)?;
        let (name, replaces) = (new.id.clone(), id.is_some());
        let stored = self.edit(job, move |jobs, entry, access, now| {
            if new.enabled {
                require_launch(access, &entry.record.definition)?;
            }
            let mut schedules = entry.schedules();
            match (schedules.iter_mut().find(|old| old.id == new.id), replaces) {
                (Some(old), true) => *old = new,
                (Some(_), false) => {
                    return Err(Fault::new(409, format!("A schedule with id {} already exists", new.id)));
                }
                (None, true) => return schedule_of(entry, &new.id).map(|_| entry.clone()),
                (None, false) => schedules.push(new),
            }
            jobs.reschedule(entry, schedules, now).map_err(|refusal| match refusal {
                Refusal::Invalid(invalid) if invalid.problems[0].path.ends_with("/cron") => {
                    Fault::rule("/cron", &invalid.problems[0].message)
                }
                other => other.into(),
            })
        });
        let body = metronome::schedule(schedule_of(&stored.await?, &name)?);
        Ok(warned(reply(if replaces { 200 } else { 201 }, &body), &warnings))
    }

    async fn route_runs(&self, job: &str, segments: &[&str]) -> Reply {
        let (report, active) = (self.report(), &self.job(job)?.active);
        match (self.call.method(), segments) {
            ("GET", []) => ok(&Value::from_iter(active.iter().map(|run| metronome::run(&report, run)))),
            ("GET", [id]) => {
                let run = active.iter().find(|run| &*run.id == *id).ok_or_else(|| missing_run(job, id))?;
                ok(&metronome::run(&report, run))
            }
            ("POST", []) => Ok(reply(201, &metronome::run(&report, &*self.start(job).await?))),
            ("POST", [id, "actions", "stop"]) => {
                ok(&metronome::run(&report, &self.stop(job, Some(id)).await?[0]))
            }
            (_, []) => Err(Fault::method("GET, POST")),
            (_, [_]) => Err(Fault::method("GET")),
            (_, [_, "actions", "stop"]) => Err(Fault::method("POST")),
            _ => Err(self.call.no_route()),
        }
    }
}
