//! The form in which a service's JSON is written.

use askama::Template;
use askama::filters::Safe;

use super::changes::Changes;
use super::{EDITOR, ServiceEditor, service_url};
use crate::data::Frame;
use crate::escape::verbatim;
use crate::frame::{Place, Top};
use crate::look::statement;
use crate::page::Page;
use crate::words::Word;

/// What the editor of a new service starts with. It runs on any agent with Python.
const EXAMPLE: &str = r#"{
  "id": "/hello",
  "cmd": "python3 -m http.server $PORT0",
  "cpus": 0.1,
  "mem": 64,
  "instances": 1
}
"#;

/// The form for a new service: each field's name, label and help.
const FIELDS: [(&str, &str, &str); 8] = [
    ("id", "ID", "For example /shop/web, which is in the group /shop."),
    ("image", "Image", "For example nginx:1.27. Without one, the command runs with the agent’s files."),
    ("instances", "Instances", "How many run at once."),
    ("cpus", "CPUs", "For each instance."),
    ("mem", "Memory (MiB)", "For each instance."),
    ("port", "Container port", "If empty, the service uses the agent’s network and must listen on $PORT0."),
    ("health", "Health check path", "For example /health. Instances that fail this HTTP check are replaced."),
    ("host", "Public host name", "Exposes the port through the edge proxy under this name."),
];

#[derive(Template)]
#[template(path = "service-editor.html")]
struct View<'a> {
    top: Top<'a>,
    title: String,
    data: &'a ServiceEditor,
    action: String,
    back: String,
    error: String,
    /// The services that were saved.
    saved: Vec<Word>,
    text: Safe<String>,
    changes: Option<Changes>,
}

/// `/ui/service-editor`, and the result of submitting it.
pub fn service_editor(frame: &Frame, data: &ServiceEditor) -> Page {
    let title = match data.service.as_str() {
        "" => "New service".to_owned(),
        id if frame.may_act => format!("Edit {id}"),
        id => format!("Definition of {id}"),
    };
    let is_untouched = data.text.is_empty() && data.error.is_empty();
    let saved = data.changed.iter().flat_map(|changed| &changed.services);
    Page::of(&View {
        top: Top::new(frame, Place::Services, title.clone()),
        title,
        data,
        action: format!("{EDITOR}/save"),
        back: service_url(&data.service),
        error: statement(&data.error),
        saved: saved.map(|id| Word::link(id.clone(), service_url(id))).collect(),
        changes: data.preview.as_ref().map(Changes::new),
        text: verbatim(if is_untouched { EXAMPLE } else { &data.text }),
    })
}
