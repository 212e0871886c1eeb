//! Tasks and offers as rows of tables.

use std::collections::BTreeMap;

use proffer_records::{Offer, Task, outcome};
use proffer_types::Reason;

use crate::columns::{Column, columns};
use crate::data::Frame;
use crate::format::{NONE, amounts, bytes, count, cpus, moment, took};
use crate::look::{self, Palette, Role, State};
use crate::url;
use crate::words::Word;

/// A task.
pub(crate) struct TaskRow {
    pub(crate) id: String,
    pub(crate) state: State,
    pub(crate) name: Word,
    /// Its framework, and why it is in its state.
    pub(crate) under: String,
    pub(crate) agent: Word,
    pub(crate) role: Role,
    pub(crate) cpus: String,
    pub(crate) memory: String,
    /// How long it has been running, or ran.
    pub(crate) duration: Word,
    pub(crate) created: Word,
}

/// A table of tasks.
pub(crate) struct TaskTable {
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: Vec<TaskRow>,
    pub(crate) with_agent: bool,
    /// Whether each row is a live part; otherwise what is around the table may be one.
    pub(crate) live: bool,
    /// Says that there are more tasks than rows; empty if there are not.
    pub(crate) cut: String,
}

impl TaskTable {
    /// `names` are those of the frameworks, by id.
    pub(crate) fn new(
        tasks: &[Task],
        names: &BTreeMap<String, String>,
        frame: &Frame,
        with_agent: bool,
    ) -> Self {
        let colours = Palette::new(frame);
        let rows = tasks.iter().map(|task| TaskRow::new(task, names, &colours, frame)).collect();
        let headers = [
            ("State", "w-st", "state"),
            ("Task", "", "name"),
            ("Agent", "p3 w-m", "agent"),
            ("Role", "p4 w-m", "role"),
            ("CPUs", "num p2 w-n", "-cpus"),
            ("Memory", "num p3 w-n", "-memory"),
            ("Duration", "num w-n", "-duration"),
            ("Created", "num p3 w-m", "-created"),
        ];
        let headers = headers.into_iter().filter(|(title, ..)| with_agent || *title != "Agent");
        let columns = columns(&frame.sort, "-created", headers);
        Self { columns, rows, with_agent, live: false, cut: String::new() }
    }

    /// The table shows some or all of `total` tasks.
    pub(crate) fn of(mut self, total: u64) -> Self {
        let shown = self.rows.len() as u64;
        if shown < total {
            self.cut = format!("Showing {} of {} tasks.", count(shown), count(total));
        }
        self
    }
}

impl TaskRow {
    fn new(task: &Task, names: &BTreeMap<String, String>, colours: &Palette<'_>, frame: &Frame) -> Self {
        let framework = names.get(&task.framework_id).filter(|name| !name.is_empty());
        let framework = framework.unwrap_or(&task.framework_id);
        let why = match (task.row.status.state.is_terminal(), task.healthy, task.ready) {
            _ if task.preempted_for.is_some() => task.why(),
            (false, Some(false), _) => "unhealthy".into(),
            (false, _, Some(false)) => "not ready".into(),
            _ if task.reason == Some(Reason::CheckChanged.name()) => String::new(),
            _ => outcome(
                task.reason.unwrap_or_default(),
                task.exit_code.filter(|code| *code != 0),
                task.signal,
            ),
        };
        Self {
            id: url::task_row(&task.framework_id, &task.task_id),
            state: look::task(task.state),
            name: Word::link(label(task), url::task(&task.framework_id, &task.task_id)),
            under: match (why.is_empty(), *framework == task.task_id) {
                (_, true) => why,
                (true, false) => framework.clone(),
                (false, false) => format!("{why} · {framework}"),
            },
            agent: Word::agent(&task.hostname, &task.agent_id, frame),
            role: colours.role(&task.role),
            cpus: cpus(task.row.resources.cpus_milli()),
            memory: bytes(task.row.resources.memory_bytes()),
            duration: duration(task, frame.now_ms),
            created: Word::past(&task.created_at, frame.now_ms),
        }
    }
}

/// What a task is called on pages. Outside of services it includes the ID, because an array's tasks share their name.
pub(crate) fn label(task: &Task) -> String {
    if let Some(name) = crate::task_name(&task.task_id) {
        name
    } else if task.task_id.contains(&task.name) {
        task.task_id.clone()
    } else {
        format!("{} ({})", task.name, task.task_id)
    }
}

fn duration(task: &Task, now_ms: u64) -> Word {
    match (task.started_at.as_deref().and_then(moment), task.finished_at.as_deref().and_then(moment)) {
        (Some(started), None) => Word::age_of(started, now_ms),
        (Some(started), Some(finished)) => Word::text(took(finished.saturating_sub(started))),
        (None, _) => Word::text(NONE),
    }
}

/// An outstanding offer.
pub(crate) struct OfferRow {
    pub(crate) id: String,
    /// Who holds it, or where it is.
    pub(crate) who: Word,
    pub(crate) resources: String,
    pub(crate) role: Role,
    pub(crate) age: Word,
}

impl OfferRow {
    pub(crate) fn new(offer: &Offer, who: Word, colours: &Palette<'_>, now_ms: u64) -> Self {
        // To the second: the age is measured by another clock, and the row would differ each time.
        let at = now_ms.saturating_sub(offer.age_ms) / 1_000 * 1_000;
        Self {
            id: offer.offer_id.clone(),
            who,
            resources: amounts(&offer.row.resources),
            role: colours.role(&offer.role),
            age: Word::age_of(at, now_ms),
        }
    }
}

/// A link to `id`, with its name if `names` has one.
pub(crate) fn named(names: &BTreeMap<String, String>, id: &str, href: String) -> Word {
    let name = names.get(id).filter(|name| !name.is_empty());
    Word::link(name.map_or(id, String::as_str), href)
}
