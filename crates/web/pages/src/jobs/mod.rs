//! The pages of jobs: their list, one job, and one run.

mod detail;
mod list;
mod run;

use proffer_jobs::status::{Attempt, Job, Kind, Run, Status, Waiting};
use proffer_types::states::JobState;

use crate::format::{count, took};
use crate::look::{self, State, statement};
use crate::shortfalls::Shortfalls;
use crate::url;
use crate::words::Word;

pub use detail::{JobPage, job};
pub use list::{Jobs, jobs};
pub use run::{RunPage, run};

/// The address of a job's page.
pub fn job_url(id: &str) -> String {
    format!("/ui/jobs/{}", url::segment(id))
}

/// The address of a run's page.
pub fn run_url(job: &str, run: &str) -> String {
    format!("{}/runs/{}", job_url(job), url::segment(run))
}

/// The status by which a job is listed, counted and filtered.
pub fn job_status(job: &Job) -> &'static str {
    match job {
        Job { blocked: Some(_), .. } => JobState::Blocked.name(),
        Job { paused: true, .. } => JobState::Paused.name(),
        Job { overdue: true, .. } => JobState::Overdue.name(),
        Job { active_runs: 1.., .. } => JobState::Active.name(),
        Job { next_run_at: Some(_), .. } => JobState::Scheduled.name(),
        _ => JobState::Idle.name(),
    }
}

fn has_ended(run: &Run) -> bool {
    matches!(run.status, Status::Success | Status::Failed)
}

fn run_state(run: &Run) -> State {
    look::job(match run.status {
        Status::Success => JobState::Succeeded.name(),
        Status::Failed => JobState::Failed.name(),
        _ if run.stopping => JobState::Stopping.name(),
        _ if run.held_by.is_some() => JobState::Held.name(),
        Status::Initial => JobState::Waiting.name(),
        Status::Starting => JobState::Starting.name(),
        Status::Active => JobState::Active.name(),
    })
}

/// That of an active run is an age, which the browser keeps up to date.
fn duration(run: &Run, now_ms: u64) -> Word {
    if has_ended(run) { Word::text(took(run.duration_ms)) } else { Word::age(&run.created_at, now_ms) }
}

fn kind(kind: Kind, size: u32) -> String {
    match kind {
        Kind::Single => "One task".into(),
        Kind::Array => format!("Array of {}", count(size.into())),
        Kind::Gang => format!("Gang of {}", count(size.into())),
    }
}

/// `attempt 2`, or `index 4, attempt 2`.
fn attempt_name(run: &Run, attempt: &Attempt) -> String {
    match run.kind {
        Kind::Single => format!("attempt {}", attempt.attempt),
        Kind::Array => format!("index {}, attempt {}", attempt.index, attempt.attempt),
        Kind::Gang => format!("rank {}, attempt {}", attempt.index, attempt.attempt),
    }
}

fn output_url(run: &Run, attempt: &Attempt) -> String {
    url::query(&run_url(&run.job, &run.id), &[("task", &attempt.task)]) + "#output"
}

/// Why a run failed or how far it is, with a link to the output of the attempt that failed.
fn outcome(run: &Run) -> Vec<Word> {
    let progress = || format!("{} of {} succeeded.", count(run.succeeded.into()), count(run.size.into()));
    let text = run.message.as_deref().map(statement).or_else(|| (run.size > 1).then(progress));
    let failure = run.last_failure.as_ref().filter(|it| run.status != Status::Success && it.launch != 0);
    let link =
        failure.map(|it| Word::link(format!("Output of {}", attempt_name(run, it)), output_url(run, it)));
    text.map(|text| Word::text(text + " ")).into_iter().chain(link).collect()
}

/// Why an active run waits.
struct Why<'a> {
    run: Word,
    message: String,
    shortfalls: Shortfalls<'a>,
}

impl<'a> Why<'a> {
    /// `None` if it only runs.
    fn new(job: &str, waiting: &'a Waiting) -> Option<Self> {
        (waiting.cause != "running").then(|| Self {
            run: Word::link(waiting.run.clone(), run_url(job, &waiting.run)),
            message: statement(&waiting.message),
            shortfalls: Shortfalls::new(&waiting.agents, waiting.more_agents, waiting.would_help.as_deref()),
        })
    }
}
