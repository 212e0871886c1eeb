//! The list of events.

use askama::Template;

use crate::data::{Events, Frame};
use crate::frame::{Place, Top};
use crate::lines::Line;
use crate::page::Page;
use crate::tasks::{Choice, choices};
use crate::url;

#[derive(Template)]
#[template(path = "events.html")]
struct View<'a> {
    top: Top<'a>,
    kinds: Vec<Choice>,
    before: &'a str,
    lines: Vec<Line>,
    newest: String,
    older: String,
}

/// `/ui/events`.
pub fn events(frame: &Frame, data: &Events) -> Page {
    let kinds = [
        ("all", "Any, with normal starts", true),
        ("tasks", "Tasks", true),
        ("agents", "Agents", frame.sees_agents),
        ("frameworks", "Frameworks", true),
        ("masters", "Masters", frame.sees_cluster),
        ("access", "Access", data.administers),
    ];
    let kinds = kinds.into_iter().filter(|(.., is_seen)| *is_seen);
    let kinds = kinds.map(|(value, text, _)| (value.to_owned(), text.to_owned()));
    Page::of(&View {
        top: Top::new(frame, Place::Events, "Events"),
        kinds: choices(kinds, &data.kind),
        before: &data.before,
        lines: data.events.iter().map(|event| Line::new(event, frame.now_ms, frame.sees_agents)).collect(),
        newest: url::query("/ui/events", &[("kind", &data.kind)]),
        older: if data.older.is_empty() { String::new() } else { url::local(&data.older) },
    })
}
