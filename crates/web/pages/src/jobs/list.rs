//! The list of jobs.

use std::collections::BTreeMap;

use askama::Template;
use proffer_jobs::status::{Job, Queued, Status};

use super::{job_status, job_url, run_state, run_url};
use crate::data::{Frame, Pages};
use crate::format::{NONE, clock, count, moment, things};
use crate::frame::{Place, Top};
use crate::look::{self, Palette, Role, State, statement};
use crate::page::Page;
use crate::tasks::Pager;
use crate::words::Word;

/// The positions that are shown of each role's queue.
const POSITIONS: u32 = 10;

/// `/ui/jobs`.
#[derive(Clone, Debug, Default)]
pub struct Jobs {
    /// The rows of this page.
    pub jobs: Vec<Job>,
    pub page: Pages,
    /// The runs that wait for room.
    pub queue: Vec<Queued>,
    /// How many jobs have each [`job_status`], before the filter.
    pub statuses: BTreeMap<&'static str, u64>,
    /// The filter.
    pub q: String,
    /// Why the jobs cannot be read; empty if they can.
    pub problem: String,
}

#[derive(Template)]
#[template(path = "jobs.html")]
struct View<'a> {
    top: Top<'a>,
    data: &'a Jobs,
    title: String,
    sub: String,
    rows: Vec<Row>,
    /// Each with its link and its expected start.
    queue: Vec<(&'a Queued, Word, String)>,
    pager: Pager,
}

struct Row {
    state: State,
    name: Word,
    triggers: String,
    /// The last run, and its address.
    last: Option<(State, String)>,
    started: Word,
    next: String,
    role: Role,
}

/// `/ui/jobs`.
pub fn jobs(frame: &Frame, data: &Jobs) -> Page {
    let (palette, now) = (Palette::new(frame), frame.now_ms);
    let row = |job: &Job| {
        let schedules = job.schedules.iter().map(|it| format!("{} ({})", it.cron, it.timezone));
        let parents = job.dependencies.iter().map(|parent| format!("after {parent}"));
        Row {
            state: look::job(job_status(job)),
            name: Word::link(job.id.clone(), job_url(&job.id)),
            triggers: Vec::from_iter(schedules.chain(parents)).join("; "),
            last: job.last_run.as_ref().map(|run| {
                let anchor = if run.status == Status::Failed { "#output" } else { "" };
                (run_state(run), run_url(&job.id, &run.id) + anchor)
            }),
            started: Word::past(job.last_run.as_ref().map_or("", |run| &run.created_at), now),
            next: job
                .next_run_at
                .as_deref()
                .and_then(moment)
                .map_or_else(|| NONE.into(), |at| clock(at, now)),
            role: palette.role(&job.role),
        }
    };
    let all: u64 = data.statuses.values().sum();
    let status = |(status, number): (&&str, &u64)| format!("{} {}", count(*number), status.to_lowercase());
    Page::of(&View {
        top: Top::new(frame, Place::Jobs, "Jobs"),
        data,
        title: if all == 0 { "Jobs".into() } else { things(all, "job") },
        sub: statement(&Vec::from_iter(data.statuses.iter().map(status)).join(", ")),
        rows: data.jobs.iter().map(row).collect(),
        queue: data
            .queue
            .iter()
            .filter(|it| it.position <= POSITIONS)
            .map(|it| {
                let start = it
                    .expected_start_at
                    .as_deref()
                    .and_then(moment)
                    .map_or_else(|| NONE.into(), |at| clock(at, now));
                (it, Word::link(it.job.clone(), run_url(&it.job, &it.run)), start)
            })
            .collect(),
        pager: Pager::new(&data.page, data.jobs.len()),
    })
}
