//! The last good backup of every volume.

use askama::Template;
use proffer_records::backup::{Mode, Protection, Source, Status};

use crate::data::Frame;
use crate::format::{bytes, date, exact};
use crate::frame::{Place, Top};
use crate::look::{self, State, statement};
use crate::page::Page;
use crate::url;
use crate::words::Word;

const ROWS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "backups.html")]
struct View<'a> {
    top: Top<'a>,
    problem: &'a str,
    filter: &'a str,
    status: &'a Status,
    next: String,
    warning: String,
    rows: Vec<Row>,
    found: usize,
}

struct Row {
    name: Word,
    state: State,
    note: String,
    last: Word,
    log: Word,
    verified: Word,
    size: String,
}

fn row(source: &Source, now_ms: u64) -> Row {
    let error = source.failure.iter().chain(&source.verification).find_map(|it| it.error.as_ref());
    let note =
        error.or(source.log_error.as_ref()).or(source.waits_for.as_ref()).and_then(|it| it.lines().next());
    let (last, age) = (source.last_good.as_ref(), |at: Option<u64>| {
        at.map(|at| Word::age_of(at, now_ms)).unwrap_or_default()
    });
    Row {
        name: source
            .volume
            .as_ref()
            .map_or_else(|| Word::text(&source.name), |it| Word::link(&source.name, url::volume(it, ""))),
        state: look::protection(source.state),
        note: note.map(statement).unwrap_or_default(),
        last: age(last.map(|it| it.time_ms)),
        log: age(last.and_then(|it| it.until_ms)),
        verified: age(last.and_then(|it| it.verified_ms)),
        size: last.map(|it| bytes(it.bytes)).unwrap_or_default(),
    }
}

/// `/ui/backups`. `problem` is why the status cannot be read; empty if it can.
pub fn backups(frame: &Frame, status: &Status, filter: &str, problem: &str) -> Page {
    let is_found = |it: &&Source| it.volume.iter().chain([&it.name]).any(|name| name.contains(filter));
    let mut sources = Vec::from_iter(status.sources.iter().filter(is_found));
    sources.sort_by_key(|it| !matches!(it.state, Protection::Failed | Protection::Overdue));
    let warning = match (status.mode, status.target_failure.iter().find_map(|it| it.error.as_ref())) {
        (_, Some(why)) => statement(&format!("the target cannot be read: {why}")),
        (Mode::Drill, _) => "This site is a restored copy, and takes no backups.".into(),
        (Mode::Replaced, _) => {
            "A restored site has taken over the target, so this one takes no backups.".into()
        }
        _ => String::new(),
    };
    Page::of(&View {
        top: Top::new(frame, Place::Volumes, "Backups"),
        problem,
        filter,
        status,
        next: status.next_run_ms.map(|at| date(&exact(at))).unwrap_or_default(),
        warning,
        rows: sources.iter().take(ROWS_MAX).map(|it| row(it, frame.now_ms)).collect(),
        found: sources.len(),
    })
}
