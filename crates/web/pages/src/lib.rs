//! The dashboard's pages: data in, HTML out. The templates are compiled in.
//!
//! A [`Page`] knows its live parts: the elements that are sent again, to readers who have the page open, when they
//! change. `assets/live.js` puts them in their place by id. The lists `events` and `log` are no such parts, because
//! they only grow: [`event_item`] and [`OutputHtml`] give what is added to them.

mod agent;
mod agents;
mod backups;
mod catalog;
mod cli;
mod columns;
pub mod data;
mod escape;
mod events;
mod floor;
mod form;
pub mod format;
mod frame;
mod framework;
mod frameworks;
mod gauge;
mod history;
mod jobs;
mod lines;
mod log;
mod look;
mod masters;
mod meter;
mod names;
mod networks;
mod new_volume;
mod output;
mod overview;
mod page;
mod problem;
mod problems;
mod roles;
mod rows;
mod secrets;
mod services;
mod session;
mod setup;
mod shortfalls;
mod steps;
mod storage;
mod task;
mod tasks;
mod terminal;
mod tiles;
mod unsent;
mod url;
mod volumes;
mod why;
mod words;

pub use agent::agent;
pub use agents::agents;
pub use backups::backups;
pub use catalog::{Catalog, InstallForm, catalog, install_form};
pub use cli::cli;
pub use events::events;
pub use form::{Form, FormKind, form};
pub use framework::framework;
pub use frameworks::frameworks;
pub use history::{HistoryPage, history};
pub use jobs::{JobPage, Jobs, RunPage, job, job_status, job_url, jobs, run, run_url};
pub use lines::event_item;
pub use look::statement;
pub use masters::masters;
pub use names::task_name;
pub use networks::{network, networks};
pub use new_volume::{NewVolume, new_volume};
pub use output::OutputHtml;
pub use overview::overview;
pub use page::{Page, differs};
pub use problem::{no_leader, problem};
pub use problems::{notices, problems};
pub use roles::{roles, roles_refused};
pub use secrets::{Secret, Secrets, secrets};
pub use services::{
    ActionForm, Comparison, EDITOR, GroupSums, ServiceEditor, ServicePage, Services, Verb, ancestors,
    certificates, comparison, deployments, package, service, service_action, service_editor, service_notice,
    service_url, services, shown_status,
};
pub use services::{
    Labelled, MergedLogs, PackageAction, PackageChange, PodVerb, merged_logs, package_change,
};
pub use services::{UsageHistory, UsagePoint};
pub use session::{come_in, sign_in};
pub use task::task;
pub use tasks::tasks;
pub use terminal::{TERMINAL_POLICY, terminal};
pub use unsent::{Typed, unsent};
pub use url::{network as network_url, volume as volume_url};
pub use volumes::{volume, volumes};

/// The files under `/ui/assets/`: file name, content type, bytes.
pub const ASSETS: &[(&str, &str, &[u8])] = &[
    ("style.css", "text/css; charset=utf-8", include_bytes!("../assets/style.css")),
    ("live.js", "text/javascript; charset=utf-8", include_bytes!("../assets/live.js")),
    ("terminal.js", "text/javascript; charset=utf-8", include_bytes!("../assets/terminal.js")),
    ("xterm.js", "text/javascript; charset=utf-8", include_bytes!("../assets/xterm/xterm.js")),
    ("addon-fit.js", "text/javascript; charset=utf-8", include_bytes!("../assets/xterm/addon-fit.js")),
    ("xterm.css", "text/css; charset=utf-8", include_bytes!("../assets/xterm/xterm.css")),
    ("mark.svg", "image/svg+xml", include_bytes!("../assets/mark.svg")),
];

/// The value of the `Content-Security-Policy` header of every page.
pub const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
     form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
