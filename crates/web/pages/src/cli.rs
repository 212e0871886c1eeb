//! How to install the CLI and connect it to this cluster.

use askama::Template;

use crate::data::Frame;
use crate::frame::{Place, Top};
use crate::page::Page;
use crate::words::shell;

#[derive(Template)]
#[template(path = "cli.html")]
struct View<'a> {
    top: Top<'a>,
    version: &'static str,
    export: String,
}

/// `/ui/cli`. `masters` are the masters' addresses, with commas between them.
pub fn cli(frame: &Frame, masters: &str) -> Page {
    let version = env!("CARGO_PKG_VERSION");
    let token = if frame.user.is_empty() { "" } else { " PROFFER_TOKEN=pft_…" };
    Page::of(&View {
        top: Top::new(frame, Place::Cli, "Install the CLI"),
        version,
        export: format!("export PROFFER_MASTER={}{token}", shell(masters)),
    })
}
