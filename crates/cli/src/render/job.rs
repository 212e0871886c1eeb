//! Jobs and their runs for people.

use std::cmp::Reverse;

use comfy_table::Color;
use proffer_jobs::status::{
    Attempt, Explanation, Job, JobDetail, Kind, Omitted, Queued, Run, Runs, Schedule, Status, Waiting,
};
use proffer_types::states::JobState;

use super::service::{one_line, optional, setup_lines, shortfalls, table_below, tasks_below};
use super::text::{self, clean, or_dash};
use super::{Cell, Out, Record};
use crate::args::Format;
use crate::fail::Failure;

fn status(run: &Run) -> (&'static str, Color) {
    match run.status {
        Status::Success => ("SUCCESS", Color::Green),
        Status::Failed => ("FAILED", Color::Red),
        _ if run.stopping => ("STOPPING", Color::Yellow),
        _ if run.held_by.is_some() => (JobState::Held.name(), Color::DarkGrey),
        Status::Initial => ("INITIAL", Color::Yellow),
        Status::Starting => ("STARTING", Color::Yellow),
        Status::Active => ("ACTIVE", Color::Cyan),
    }
}

fn status_cell(run: &Run) -> Cell {
    let (name, colour) = status(run);
    Cell::new(name).fg(colour)
}

fn state(job: &Job) -> (&'static str, Color) {
    match job {
        Job { blocked: Some(_), .. } => (JobState::Blocked.name(), Color::Red),
        Job { paused: true, .. } => (JobState::Paused.name(), Color::DarkGrey),
        Job { overdue: true, .. } => (JobState::Overdue.name(), Color::Red),
        Job { active_runs: 1.., .. } => (JobState::Active.name(), Color::Cyan),
        Job { next_run_at: Some(_), .. } => (JobState::Scheduled.name(), Color::Green),
        _ => (JobState::Idle.name(), Color::DarkGrey),
    }
}

fn kind(kind: Kind, size: u32) -> String {
    match kind {
        Kind::Single => "one task".into(),
        Kind::Array => format!("array of {size}"),
        Kind::Gang => format!("gang of {size}"),
    }
}

fn ago(at: &str, now_ms: u64) -> String {
    text::parse_time(at).map_or_else(|| "-".into(), |at_ms| format!("{} ago", text::age(at_ms, now_ms)))
}

/// `0.4s`, `12s`, `3m05s` or `2h10m`.
pub(crate) fn duration(ms: u64) -> String {
    match ms / 1_000 {
        0..10 => format!("{}.{}s", ms / 1_000, ms % 1_000 / 100),
        seconds @ 10..60 => format!("{seconds}s"),
        seconds @ 60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        seconds => format!("{}h{:02}m", seconds / 3_600, seconds % 3_600 / 60),
    }
}

fn schedule(schedule: &Schedule) -> String {
    let disabled = if schedule.enabled { "" } else { ", disabled" };
    clean(&format!("{} ({}{disabled})", schedule.cron, schedule.timezone))
}

impl Record for Queued {
    const PLURAL: &'static str = "queue";
    const COLUMNS: &'static [&'static str] =
        &["JOB", "ROLE", "POSITION", "PRIORITY", "TASKS", "CREATED", "MISSING", "EXPECTED", "RUN"];
    const OPTIONAL: &'static [&'static str] = &["RUN", "CREATED", "PRIORITY"];

    fn id(&self) -> String {
        self.job.clone()
    }

    fn row(&self, now_ms: u64) -> Vec<Cell> {
        [
            clean(&self.job),
            clean(&self.role),
            self.position.to_string(),
            self.priority.to_string(),
            self.waiting.to_string(),
            ago(&self.created_at, now_ms),
            or_dash(clean(&self.missing.join(", "))),
            optional(self.expected_start_at.as_ref()),
            clean(&self.run),
        ]
        .map(Cell::from)
        .into()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![("job", clean(&self.job)), ("position", self.position.to_string())]
    }
}

impl Record for Job {
    const PLURAL: &'static str = "jobs";
    const COLUMNS: &'static [&'static str] = &["JOB", "STATE", "LAST", "STARTED", "NEXT", "ROLE", "SCHEDULE"];
    const OPTIONAL: &'static [&'static str] = &["ROLE", "SCHEDULE", "STARTED"];

    fn id(&self) -> String {
        self.id.clone()
    }

    fn row(&self, now_ms: u64) -> Vec<Cell> {
        let (state, colour) = state(self);
        let parents = self.dependencies.iter().map(|parent| format!("after {}", clean(parent)));
        let triggers = Vec::from_iter(self.schedules.iter().map(schedule).chain(parents));
        vec![
            clean(&self.id).into(),
            Cell::new(state).fg(colour),
            self.last_run.as_ref().map_or_else(|| "-".into(), status_cell),
            ago(self.last_run.as_ref().map_or("", |run| &run.created_at), now_ms).into(),
            optional(self.next_run_at.as_ref()).into(),
            clean(&self.role).into(),
            or_dash(triggers.join("; ")).into(),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let mut lines = vec![
            ("job", format!("{} ({})", clean(&self.id), kind(self.kind, self.size))),
            ("description", one_line(&self.description)),
            ("state", state(self).0.into()),
            ("blocked", one_line(self.blocked.as_deref().unwrap_or_default())),
            ("role", clean(&self.role)),
            ("after", clean(&self.dependencies.join(", "))),
        ];
        for one in &self.schedules {
            let (id, policy) = (clean(&one.id), clean(&one.concurrency_policy));
            lines.push(("schedule", format!("{id}: {}, concurrency {policy}", schedule(one))));
        }
        let (active, succeeded, failed) = (self.active_runs, self.success_count, self.failure_count);
        lines.extend([
            ("runs", format!("{active} active, {succeeded} succeeded, {failed} failed")),
            ("last success", optional(self.last_success_at.as_ref())),
            ("last failure", optional(self.last_failure_at.as_ref())),
        ]);
        lines.retain(|(_, value)| !value.is_empty());
        lines
    }
}

impl Record for Run {
    const PLURAL: &'static str = "runs";
    const COLUMNS: &'static [&'static str] =
        &["RUN", "STATUS", "TIME", "DURATION", "DONE", "STARTED BY", "WHY"];
    const OPTIONAL: &'static [&'static str] = &["STARTED BY", "DONE", "DURATION"];

    fn id(&self) -> String {
        self.id.clone()
    }

    fn row(&self, _: u64) -> Vec<Cell> {
        vec![
            clean(&self.id).into(),
            status_cell(self),
            clean(time_of(self)).into(),
            duration(self.duration_ms).into(),
            format!("{}/{}", self.succeeded, self.size).into(),
            or_dash(clean(&self.started_by)).into(),
            or_dash(one_line(self.message.as_deref().unwrap_or_default())).into(),
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let mut lines = vec![
            ("run", clean(&self.id)),
            ("job", format!("{} ({})", clean(&self.job), kind(self.kind, self.size))),
            ("status", status(self).0.into()),
        ];
        lines.extend(self.message.as_ref().map(|message| ("reason", one_line(message))));
        lines.extend(failures(self));
        lines.extend([
            ("tasks", counts(self)),
            ("started by", or_dash(clean(&self.started_by))),
            ("scheduled", optional(self.scheduled_at.as_ref())),
            ("created", clean(&self.created_at)),
            ("started", optional(self.started_at.as_ref())),
            ("completed", optional(self.completed_at.as_ref())),
            ("duration", duration(self.duration_ms)),
        ]);
        lines
    }
}

fn time_of(run: &Run) -> &str {
    run.scheduled_at.as_deref().unwrap_or(&run.created_at)
}

/// How far a run is.
pub(crate) fn counts(run: &Run) -> String {
    format!("{} of {} succeeded, {} running, {} failed", run.succeeded, run.size, run.running, run.failed)
}

/// `attempt 2`, or `index 4, attempt 2`.
pub(crate) fn attempt_name(run: &Run, attempt: &Attempt) -> String {
    match run.kind {
        Kind::Single => format!("attempt {}", attempt.attempt),
        Kind::Array => format!("index {}, attempt {}", attempt.index, attempt.attempt),
        Kind::Gang => format!("rank {}, attempt {}", attempt.index, attempt.attempt),
    }
}

fn outcome(attempt: &Attempt) -> String {
    match attempt.exit_code {
        Some(code) if attempt.message.is_empty() => format!("exit code {code}"),
        _ if attempt.message.is_empty() => or_dash(clean(&attempt.reason)),
        _ => one_line(&attempt.message),
    }
}

/// What failed in a run, as labels and values.
pub(crate) fn failures(run: &Run) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    if run.kind != Kind::Single && !run.failed_indexes.is_empty() {
        let label = if run.kind == Kind::Gang { "failed ranks" } else { "failed indexes" };
        lines.push((label, clean(&run.failed_indexes)));
    }
    lines.extend(run.last_failure.as_ref().map(|attempt| {
        let (name, host) = (attempt_name(run, attempt), or_dash(clean(&attempt.host)));
        ("last failure", format!("{name} on {host}: {}", outcome(attempt)))
    }));
    lines
}

/// The next three scheduled times, each in its schedule's zone.
fn next_times(detail: &JobDetail) -> Vec<String> {
    let zoned = |at: &String| {
        let mut all = detail.job.schedules.iter().flat_map(|it| it.next_runs.iter().map(move |at| (at, it)));
        match all.find(|(local, _)| text::parse_time(local) == text::parse_time(at)) {
            Some((local, schedule)) => clean(&format!("{local} ({})", schedule.timezone)),
            None => clean(at),
        }
    };
    detail.next_runs.iter().map(zoned).collect()
}

/// What starts a job next.
pub(crate) fn next_runs(detail: &JobDetail) -> String {
    let (job, id) = (&detail.job, clean(&detail.job.id));
    match next_times(detail) {
        _ if job.paused => format!("it is paused: `proffer job resume {id}` resumes it"),
        times if !times.is_empty() => format!("next runs:\n  {}", times.join("\n  ")),
        _ if !job.dependencies.is_empty() => {
            format!("it runs after {}", clean(&job.dependencies.join(" and ")))
        }
        _ => format!("it has no scheduled time: `proffer job run {id}` starts it"),
    }
}

/// Prints a job with its next times and its last run.
pub(crate) fn show_job(out: &Out, detail: &JobDetail) -> Result<(), Failure> {
    let mut lines = detail.job.details();
    lines.extend(setup_lines(&detail.setup));
    lines.extend(next_times(detail).into_iter().map(|time| ("next run", time)));
    out.text(&out.show_text(detail, &detail.job.id, &lines))?;
    table_below(out, Run::COLUMNS, Run::OPTIONAL, detail.job.last_run.iter().map(|run| run.row(0)).collect())
}

/// Prints a run with its attempts.
pub(crate) fn show_run(out: &Out, run: &Run) -> Result<(), Failure> {
    out.show(run)?;
    let rows = run.attempts.iter().map(|attempt| {
        vec![
            Cell::new(attempt.index),
            Cell::new(attempt.attempt),
            clean(&attempt.state).into(),
            or_dash(clean(&attempt.host)).into(),
            clean(&attempt.task).into(),
            outcome(attempt).into(),
        ]
    });
    let index = if run.kind == Kind::Gang { "RANK" } else { "INDEX" };
    let titles = [index, "ATTEMPT", "STATE", "HOST", "TASK", "RESULT"];
    let addresses = run.attempts.iter().map(|attempt| attempt.network_address.as_ref());
    tasks_below(out, &titles, &["TASK"], rows.collect(), addresses)
}

/// Prints the runs of a job. A table has the times without a run between them.
pub(crate) fn list_runs(out: &Out, all: &Runs) -> Result<(), Failure> {
    match out.format() {
        Format::Json => return out.document(all),
        Format::Table if !out.is_quiet() => {}
        Format::Table | Format::Jsonl => return out.list(&all.runs),
    }
    let omitted = |one: &Omitted| {
        let times = if one.count > 1 { format!("{} times: ", one.count) } else { String::new() };
        vec![
            "-".into(),
            Cell::new(clean(&one.status)).fg(Color::Yellow),
            clean(&one.scheduled_at).into(),
            "-".into(),
            "-".into(),
            format!("schedule {}", clean(&one.schedule)).into(),
            or_dash(times + &one_line(&one.message)).into(),
        ]
    };
    let mut rows = Vec::from_iter(all.runs.iter().map(|run| (time_of(run), run.row(0))));
    rows.extend(all.omitted.iter().map(|one| (one.scheduled_at.as_str(), omitted(one))));
    rows.sort_by_key(|(at, _)| Reverse(*at));
    out.text(&out.table(Run::COLUMNS, Run::OPTIONAL, rows.into_iter().map(|(_, row)| row).collect()))
}

/// The result of `job stop`.
pub(crate) fn stopped(job: &str, runs: &[Run]) -> String {
    let line = |run: &Run| {
        let state = if run.completed_at.is_some() { "has ended" } else { "is stopping" };
        format!("run {} of {job} {state}\n", clean(&run.id))
    };
    if runs.is_empty() { format!("{job} has no active run") } else { runs.iter().map(line).collect() }
}

/// The result of `job hold` or `job release`, as a line.
pub(crate) fn held(run: &Run) -> String {
    let (job, id) = (clean(&run.job), clean(&run.id));
    match run.held_by {
        Some(_) => {
            format!("run {id} of {job} is held: it starts no task until `proffer job release {job} {id}`\n")
        }
        None => format!("run {id} of {job} is released\n"),
    }
}

/// What a run is waiting for, what each agent lacks, and what would help.
pub(crate) fn waiting(waiting: &Waiting) -> String {
    let mut lines = vec![format!("run {}: {}", clean(&waiting.run), one_line(&waiting.message))];
    lines.extend(shortfalls(&waiting.agents, waiting.more_agents, waiting.would_help.as_deref()));
    lines.join("\n")
}

pub(crate) fn explanation(explanation: &Explanation) -> String {
    let first = format!("{}: {}", clean(&explanation.job), one_line(&explanation.message));
    explanation.runs.iter().fold(first, |text, run| format!("{text}\n{}", waiting(run)))
}
