//! The running and the recently ended deployments.

use askama::Template;
use proffer_marathon::status::{Cause, Deployment, DeploymentState, Progress};
use proffer_types::TaskState;

use super::{ACTION, service_url};
use crate::data::Frame;
use crate::format::{count, things};
use crate::frame::{Place, Top};
use crate::look::{self, State, capital, statement};
use crate::meter::Meter;
use crate::page::Page;
use crate::url;
use crate::words::Word;

const ROWS_MAX: usize = 50;
const NAMED_MAX: usize = 5;

/// The last segment of a button's path, its label, and its effect.
pub(super) type Next = (&'static str, &'static str, &'static str);

#[derive(Template)]
#[template(path = "deployments.html")]
struct View<'a> {
    top: Top<'a>,
    title: String,
    problem: &'a str,
    running: Vec<Running<'a>>,
    ended: Vec<Ended>,
}

struct Running<'a> {
    id: &'a str,
    short: String,
    state: &'static str,
    started: Vec<Word>,
    rows: Vec<Row<'a>>,
    more: usize,
    next: Next,
    cancel: String,
}

struct Row<'a> {
    name: Word,
    why: &'a str,
    action: String,
    meter: Meter,
    done: String,
}

struct Ended {
    state: State,
    changes: String,
    reason: String,
    started: Vec<Word>,
}

/// A running deployment's title, and the button that changes its state.
pub(super) fn steering(state: DeploymentState) -> (&'static str, Next) {
    match state {
        DeploymentState::Paused => {
            ("Deployment paused", ("resume", "Resume", "Resume continues it for all its services."))
        }
        DeploymentState::AwaitingPromotion => (
            "Deployment awaits promotion",
            ("promote", "Promote", "Promote replaces the remaining old instances."),
        ),
        _ => ("Deployment in progress", ("pause", "Pause", "Pause suspends it for all its services.")),
    }
}

/// `5 min ago by ops`.
pub(super) fn started(deployment: &Deployment, now: u64) -> Vec<Word> {
    let by = if deployment.author.is_empty() { String::new() } else { format!(" by {}", deployment.author) };
    vec![Word::age_of(deployment.started_ms, now), Word::text(format!(" ago{by}"))]
}

/// The first few of a list, and how many more there are.
pub(super) fn some_of(items: &[String]) -> String {
    let named = items[..items.len().min(NAMED_MAX)].join(", ");
    if items.len() > NAMED_MAX { format!("{named} and {} more", items.len() - NAMED_MAX) } else { named }
}

fn row(progress: &Progress) -> Row<'_> {
    let [good, target] = [progress.good, progress.target].map(u64::from);
    let done = format!("{} of {}", count(good), count(target));
    Row {
        name: Word::link(progress.id.clone(), service_url(&progress.id)),
        why: if progress.explanation.cause == Cause::None { "" } else { &progress.explanation.message },
        action: capital(&progress.action),
        meter: Meter::new(format!("{done} instances ready"), target, &[("u", good)]),
        done,
    }
}

fn running(deployment: &Deployment, now: u64) -> Running<'_> {
    let (state, next) = steering(deployment.state);
    let mut rows = Vec::from_iter(deployment.services.iter().map(row));
    // What it waits for comes first.
    rows.sort_by_key(|row| row.why.is_empty());
    rows.truncate(ROWS_MAX);
    Running {
        id: &deployment.id,
        short: deployment.id.chars().take(8).collect(),
        state,
        started: started(deployment, now),
        rows,
        more: deployment.services.len().saturating_sub(ROWS_MAX),
        next,
        cancel: url::query(ACTION, &[("view", "cancel"), ("deployment", &deployment.id)]),
    }
}

fn ended(deployment: &Deployment, now: u64) -> Ended {
    let changes = Vec::from_iter(deployment.services.iter().map(|it| format!("{} {}", it.action, it.id)));
    Ended {
        state: look::task(if deployment.state == DeploymentState::Failed {
            TaskState::Failed.name()
        } else {
            TaskState::Finished.name()
        }),
        changes: capital(&some_of(&changes)),
        reason: statement(deployment.reason.as_deref().unwrap_or_default()),
        started: started(deployment, now),
    }
}

/// `/ui/deployments`. `problem` is why they cannot be read; empty if they can.
pub fn deployments(frame: &Frame, all: &[Deployment], problem: &str) -> Page {
    let (over, mut open): (Vec<&Deployment>, Vec<&Deployment>) =
        all.iter().partition(|it| matches!(it.state, DeploymentState::Succeeded | DeploymentState::Failed));
    // A new one goes to the end, so that no button moves under the pointer.
    open.sort_by_key(|it| it.started_ms);
    Page::of(&View {
        top: Top::new(frame, Place::Deployments, "Deployments"),
        title: match open.len() as u64 {
            _ if !problem.is_empty() => "Deployments".into(),
            0 => "No deployment in progress".into(),
            number => format!("{} in progress", things(number, "deployment")),
        },
        problem,
        running: open.into_iter().map(|it| running(it, frame.now_ms)).collect(),
        ended: over.into_iter().map(|it| ended(it, frame.now_ms)).collect(),
    })
}
