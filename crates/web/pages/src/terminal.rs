//! A terminal in a task. `assets/terminal.js` connects it.

use askama::Template;
use proffer_records::Task;

use crate::data::Frame;
use crate::frame::{Place, Top};
use crate::page::Page;
use crate::rows::label;
use crate::url;

/// The `Content-Security-Policy` of the terminal's page. Unlike on other pages, xterm.js needs inline styles.
pub const TERMINAL_POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; script-src 'self'; \
     img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

#[derive(Template)]
#[template(path = "terminal.html")]
struct View<'a> {
    top: Top<'a>,
    name: String,
    task: String,
    host: &'a str,
}

/// `/ui/tasks/FRAMEWORK/TASK/terminal`.
pub fn terminal(frame: &Frame, task: &Task) -> Page {
    Page::of(&View {
        top: Top::new(frame, Place::Tasks, format!("Terminal in {}", label(task))),
        name: label(task),
        task: url::task(&task.framework_id, &task.task_id),
        host: &task.hostname,
    })
}
