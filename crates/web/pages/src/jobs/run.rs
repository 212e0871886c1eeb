//! One run of a job.

use std::cmp::Reverse;

use askama::Template;
use proffer_jobs::status::{Attempt, Kind, Run, Status, Waiting};
use proffer_types::TaskState;

use super::{Why, attempt_name, duration, has_ended, job_url, kind, outcome, output_url, run_state, run_url};
use crate::data::{Frame, Output};
use crate::format::{NONE, count, date, moment, span};
use crate::frame::{Place, Top};
use crate::log::Log;
use crate::look::{self, State, capital, sentence, statement};
use crate::meter::Meter;
use crate::page::Page;
use crate::url;
use crate::words::{Fact, Word, shell};

/// The most rows of attempts.
const ATTEMPTS_MAX: usize = 200;

/// `/ui/jobs/ID/runs/RUN`.
#[derive(Clone, Debug, Default)]
pub struct RunPage {
    pub run: Run,
    pub waiting: Option<Waiting>,
    /// The attempt whose output is shown.
    pub shown: Option<Attempt>,
    pub output: Output,
}

impl RunPage {
    /// The attempt with this task, or else the one that made the run fail, or else the newest of the lowest index.
    pub fn choose(&self, task: &str) -> Option<&Attempt> {
        let run = &self.run;
        let all = || run.attempts.iter().chain(&run.last_failure).filter(|attempt| has_output(attempt));
        let cause = run.last_failure.as_ref().filter(|it| run.status == Status::Failed && has_output(it));
        let first = || all().min_by_key(|attempt| (attempt.index, Reverse(attempt.attempt)));
        all().find(|attempt| attempt.task == task).or(cause).or_else(first)
    }
}

fn has_output(attempt: &Attempt) -> bool {
    attempt.launch != 0 && attempt.state != TaskState::Staging
}

#[derive(Template)]
#[template(path = "run.html")]
struct View<'a> {
    top: Top<'a>,
    run: &'a Run,
    job: String,
    here: String,
    state: State,
    outcome: Vec<Word>,
    can_stop: bool,
    whys: Vec<Why<'a>>,
    meter: Meter,
    rows: Vec<Row>,
    is_partial: bool,
    log: Option<Log>,
    facts: Vec<Fact>,
    command: String,
}

struct Row {
    state: State,
    /// Links to its output, if it has any.
    name: Word,
    agent: Word,
    address: Option<String>,
    result: String,
    duration: Word,
}

/// `/ui/jobs/ID/runs/RUN`.
pub fn run(frame: &Frame, data: &RunPage) -> Page {
    let (run, here) = (&data.run, run_url(&data.run.job, &data.run.id));
    let [size, succeeded, running, failed] =
        [run.size, run.succeeded, run.running, run.failed].map(u64::from);
    let progress = format!(
        "{} of {} succeeded, {} running, {} failed",
        count(succeeded),
        count(size),
        count(running),
        count(failed)
    );
    // Failures first, because a large run has more attempts than rows.
    let mut attempts = Vec::from_iter(&run.attempts);
    attempts.sort_by_key(|attempt| (attempt.state == TaskState::Finished, attempt.completed_at.is_none()));
    let log = data.shown.as_ref().map(|attempt| {
        let name = Word::link(attempt_name(run, attempt), url::task(&run.framework, &attempt.task));
        Log::new(name, &attempt.task, &data.output, attempt.completed_at.is_some(), &here)
    });
    let page = Page::of(&View {
        top: Top::new(frame, Place::Jobs, format!("{} {}", run.job, run.id)),
        run,
        job: job_url(&run.job),
        state: run_state(run),
        outcome: outcome(run),
        can_stop: frame.may_act && !has_ended(run) && !run.stopping,
        whys: data.waiting.iter().filter_map(|waiting| Why::new(&run.job, waiting)).collect(),
        meter: Meter::new(progress, size, &[("u", succeeded), ("fb", failed), ("o", running)]),
        rows: attempts.iter().take(ATTEMPTS_MAX).map(|attempt| row(frame, run, attempt)).collect(),
        is_partial: attempts.len() > ATTEMPTS_MAX,
        log,
        facts: facts(run, frame.now_ms),
        command: format!("proffer job logs {} {}", shell(&run.job), shell(&run.id)),
        here,
    });
    if data.shown.is_none() {
        return page;
    }
    // For those who opened the page before there was a task.
    let reload = r#"<p class="note" id="no-output" data-reload>A task has started. <a href="">Show its output</a></p>"#;
    page.with_elsewhere("no-output", reload.into())
}

fn row(frame: &Frame, run: &Run, attempt: &Attempt) -> Row {
    let href = if has_output(attempt) { output_url(run, attempt) } else { String::new() };
    let [started, completed] = [&attempt.started_at, &attempt.completed_at].map(|at| moment(at.as_deref()?));
    Row {
        state: look::task(&attempt.state),
        name: Word::link(capital(&attempt_name(run, attempt)), href),
        agent: Word::agent(&attempt.host, &attempt.agent, frame),
        address: attempt.network_address.clone(),
        result: match attempt.exit_code {
            Some(code) if attempt.message.is_empty() => format!("Exit code {code}."),
            _ if attempt.message.is_empty() => statement(&sentence(&attempt.reason)),
            _ => statement(&attempt.message),
        },
        duration: match (started, completed) {
            (Some(from), Some(to)) => Word::text(span(to.saturating_sub(from))),
            (Some(from), None) => Word::age_of(from, frame.now_ms),
            (None, _) => Word::text(NONE),
        },
    }
}

fn facts(run: &Run, now_ms: u64) -> Vec<Fact> {
    let time = |name, at: &Option<String>| Fact::text(name, at.as_deref().map(date).unwrap_or_default());
    Fact::said(vec![
        match run.kind {
            Kind::Single => Fact::default(),
            Kind::Array => Fact::text("Failed indexes", run.failed_indexes.clone()),
            Kind::Gang => Fact::text("Failed ranks", run.failed_indexes.clone()),
        },
        Fact::text("Type", kind(run.kind, run.size)),
        Fact::text("Started by", run.started_by.clone()),
        time("Scheduled", &run.scheduled_at),
        Fact::text("Created", date(&run.created_at)),
        time("Started", &run.started_at),
        time("Completed", &run.completed_at),
        Fact::new("Duration", duration(run, now_ms)),
    ])
}
