//! The dashboard's pages: data in, HTML out. The templates are compiled in.
//!
//! A [`Page`] knows its live parts: the elements that are sent again, to readers who have the page open, when they
//! change. `assets/live.js` puts them in their place by id. The lists `events` and `log` are no such parts, because
//! they only grow: [`event_item`] and [`OutputHtml`] give what is added to them.

mod agent;
mod agents;
mod catalog;
mod columns;
pub mod data;
mod escape;
mod events;
mod floor;
pub mod format;
mod frame;
mod framework;
mod frameworks;
mod gauge;
mod lines;
mod look;
mod masters;
mod meter;
mod output;
mod overview;
mod page;
mod problem;
mod roles;
mod rows;
mod services;
mod session;
mod steps;
mod storage;
mod task;
mod tasks;
mod tiles;
mod url;
mod volumes;
mod why;
mod words;

pub use agent::agent;
pub use agents::agents;
pub use catalog::{Catalog, InstallForm, catalog, install_form};
pub use events::events;
pub use framework::framework;
pub use frameworks::frameworks;
pub use lines::event_item;
pub use look::statement;
pub use masters::masters;
pub use output::OutputHtml;
pub use overview::overview;
pub use page::{Page, differs};
pub use problem::{no_leader, problem};
pub use roles::roles;
pub use services::{
    EDITOR, ServiceEditor, ServicePage, Services, package, service, service_editor, service_notice,
    service_url, services,
};
pub use session::{come_in, sign_in};
pub use task::task;
pub use tasks::tasks;
pub use url::volume as volume_url;
pub use volumes::{volume, volumes};

/// The files under `/ui/assets/`: file name, content type, bytes.
pub const ASSETS: &[(&str, &str, &[u8])] = &[
    ("style.css", "text/css; charset=utf-8", include_bytes!("../assets/style.css")),
    ("live.js", "text/javascript; charset=utf-8", include_bytes!("../assets/live.js")),
    ("mark.svg", "image/svg+xml", include_bytes!("../assets/mark.svg")),
];

/// The value of the `Content-Security-Policy` header of every page.
pub const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
     form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
