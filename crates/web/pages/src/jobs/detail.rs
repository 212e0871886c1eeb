//! One job.

use std::cmp::Reverse;

use askama::Template;
use proffer_jobs::status::{Explanation, Job, JobDetail, Omitted, Run, Runs, Status};

use super::{Why, duration, has_ended, job_status, job_url, kind, outcome, run_state, run_url};
use crate::data::Frame;
use crate::format::{NONE, bytes, count, date, things, took};
use crate::frame::{Place, Top};
use crate::look::{self, Palette, State, statement};
use crate::meter::visible;
use crate::page::Page;
use crate::setup;
use crate::words::{Fact, Word, shell};

/// The most bars of the chart, which is as many units wide.
const BARS_MAX: usize = 50;
/// The most runs whose waiting is explained here. Each has its own page.
const WHY_MAX: usize = 3;

/// `/ui/jobs/ID`.
#[derive(Clone, Debug, Default)]
pub struct JobPage {
    pub detail: JobDetail,
    pub runs: Runs,
    pub explanation: Explanation,
}

#[derive(Template)]
#[template(path = "job.html")]
struct View<'a> {
    top: Top<'a>,
    job: &'a Job,
    here: String,
    state: State,
    can_pause: bool,
    whys: Vec<Why<'a>>,
    totals: String,
    /// The oldest first.
    bars: Vec<Bar>,
    longest: String,
    rows: Vec<Row>,
    next_start: &'a str,
    next_times: Vec<Fact>,
    facts: Vec<Fact>,
    command: String,
}

/// A run, or scheduled times without one.
struct Row {
    at: String,
    state: State,
    time: Word,
    started_by: String,
    outcome: Vec<Word>,
    duration: Word,
    /// The class of its bar, and the duration; `None` while it is active.
    bar: Option<(&'static str, u64)>,
}

struct Bar {
    class: &'static str,
    /// Of 100.
    height: u64,
    title: String,
}

/// `/ui/jobs/ID`.
pub fn job(frame: &Frame, data: &JobPage) -> Page {
    let (detail, job) = (&data.detail, &data.detail.job);
    let runs = data.runs.runs.iter().map(|run| run_row(run, frame.now_ms));
    let mut rows = Vec::from_iter(runs.chain(data.runs.omitted.iter().map(omitted_row)));
    rows.sort_by_key(|row| Reverse(row.at.clone()));
    let charted = Vec::from_iter(rows.iter().filter_map(|row| Some((row, row.bar?))).take(BARS_MAX));
    let longest = charted.iter().map(|(_, (_, ms))| *ms).max().unwrap_or(0);
    let bar = |&(row, (class, ms)): &(&Row, (&'static str, u64))| Bar {
        class,
        height: visible(ms, longest, 100, 0).max(6),
        title: format!("{}: {}, {}", row.time.text, row.state.word, row.duration.text),
    };
    Page::of(&View {
        top: Top::new(frame, Place::Jobs, job.id.clone()),
        job,
        here: job_url(&job.id),
        state: look::job(job_status(job)),
        can_pause: !job.schedules.is_empty() || !job.dependencies.is_empty(),
        whys: data.explanation.runs.iter().filter_map(|it| Why::new(&job.id, it)).take(WHY_MAX).collect(),
        totals: format!("{} succeeded, {} failed", count(job.success_count), count(job.failure_count)),
        bars: charted.iter().rev().map(bar).collect(),
        longest: took(longest),
        rows,
        next_start: &data.explanation.message,
        next_times: next_times(job),
        facts: facts(frame, detail),
        command: format!("proffer job show {} --definition", shell(&job.id)),
    })
}

fn run_row(run: &Run, now_ms: u64) -> Row {
    let at = run.scheduled_at.as_ref().unwrap_or(&run.created_at);
    Row {
        at: at.clone(),
        state: run_state(run),
        time: Word::link(date(at), run_url(&run.job, &run.id)),
        started_by: run.started_by.clone(),
        outcome: outcome(run),
        duration: duration(run, now_ms),
        bar: has_ended(run)
            .then_some((if run.status == Status::Failed { "fb" } else { "u" }, run.duration_ms)),
    }
}

fn omitted_row(omitted: &Omitted) -> Row {
    let earlier = match omitted.count {
        0 | 1 => String::new(),
        all => format!("With {}. ", things(u64::from(all) - 1, "earlier time")),
    };
    Row {
        at: omitted.scheduled_at.clone(),
        state: look::job(&omitted.status),
        time: Word::text(date(&omitted.scheduled_at)),
        started_by: format!("schedule {}", omitted.schedule),
        outcome: vec![Word::text(earlier + &statement(&omitted.message))],
        duration: Word::text(NONE),
        bar: Some(("fw", 0)),
    }
}

/// Each schedule with its next times, which are in its own zone.
fn next_times(job: &Job) -> Vec<Fact> {
    let mut facts = Vec::new();
    for schedule in &job.schedules {
        let disabled = if schedule.enabled { "" } else { ", disabled" };
        facts.push(Fact::id("Schedule", format!("{} ({}{disabled})", schedule.cron, schedule.timezone)));
        facts.extend(schedule.next_runs.iter().enumerate().map(|(index, at)| {
            let local = at.parse::<jiff::civil::DateTime>().map(|local| local.strftime("%a %-d %b %Y %H:%M"));
            Fact::text(
                if index == 0 { "Next" } else { "Then" },
                local.map_or_else(|_| date(at), |it| it.to_string()),
            )
        }));
    }
    let parent = |id: &String| Fact::new("After", Word::link(id.clone(), job_url(id)));
    facts.extend(job.dependencies.iter().map(parent));
    facts
}

fn facts(frame: &Frame, detail: &JobDetail) -> Vec<Fact> {
    let (job, run) = (&detail.job, &detail.definition["run"]);
    let size = |key: &str| {
        let mib = run[key].as_f64().filter(|mib| *mib > 0.0);
        mib.map(|mib| bytes((mib * f64::from(1 << 20)) as u64)).unwrap_or_default()
    };
    let args = run["args"].as_array().into_iter().flatten().filter_map(|word| word.as_str()).map(shell);
    let image = run["docker"]["image"].as_str().or_else(|| run["ucr"]["image"]["id"].as_str());
    let past = |name, at: &Option<String>| {
        Fact::new(name, at.as_ref().map(|at| Word::past(at, frame.now_ms)).unwrap_or_default())
    };
    let mut facts = vec![
        past("Last success", &job.last_success_at),
        past("Last failure", &job.last_failure_at),
        Fact::text("Type", kind(job.kind, job.size)),
        Fact::role("Role", &Palette::new(frame).role(&job.role)),
        Fact::text("CPUs", run["cpus"].as_f64().map(|cpus| cpus.to_string()).unwrap_or_default()),
        Fact::text("Memory", size("mem")),
        Fact::text("Disk", size("disk")),
        setup::gpus(&detail.setup),
        Fact::id("Image", image.unwrap_or_default()),
        Fact::id(
            "Command",
            run["cmd"].as_str().map_or_else(|| Vec::from_iter(args).join(" "), str::to_owned),
        ),
    ];
    facts.extend(setup::facts(&detail.setup, &detail.labels));
    Fact::said(facts)
}
