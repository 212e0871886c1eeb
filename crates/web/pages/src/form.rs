//! The forms for jobs, networks and Compose projects. They share one template.

use askama::Template;
use proffer_marathon::preview::Preview;

use self::Control::{Check, Hidden, Line, Text};
use crate::data::Frame;
use crate::frame::{Place, Top};
use crate::page::Page;
use crate::services::changes::Changes;
use crate::{Typed, job_url, url};

/// What a form creates or changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormKind {
    /// The job in the field `job`, or a new one.
    Job,
    /// The same in Metronome's JSON.
    JobJson,
    Network,
    /// A new rule of this network.
    Rule {
        team: String,
        name: String,
    },
    Compose,
}

/// A form with its input, and the result of submitting it.
#[derive(Clone, Debug)]
pub struct Form {
    pub kind: FormKind,
    pub typed: Typed,
    /// Why it was refused; empty if it was not.
    pub error: String,
    /// The details of the error, each with its path in the definition.
    pub problems: Vec<(String, String)>,
    /// Those of a change that was saved.
    pub warnings: Vec<String>,
    pub preview: Option<Preview>,
    /// What else the previewed change does, as sentences.
    pub notes: Vec<String>,
}

impl Form {
    pub fn new(kind: FormKind, typed: Typed) -> Self {
        Self {
            kind,
            typed,
            error: String::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            preview: None,
            notes: Vec::new(),
        }
    }
}

enum Control {
    Hidden,
    Line,
    /// With its number of rows.
    Text(u8),
    Check,
}

/// With its name, label and help.
type Field = (Control, &'static str, &'static str, &'static str);

const REQUIRED: [&str; 7] = ["id", "json", "name", "roles", "from", "project", "file"];
const EXPECT: Field = (Hidden, "expect", "", "");
const EDITED_JOB: Field = (Hidden, "job", "", "");

const JOB: &[Field] = &[
    (Line, "id", "ID", "For example eng.backup. On a secured cluster, the first word is its role."),
    (Line, "description", "Description", "Shown on its page, and found by the search."),
    (
        Text(2),
        "cmd",
        "Command",
        "Run by /bin/sh, unless it is a JSON list of arguments. If empty, the image’s own command runs.",
    ),
    (Line, "cron", "Schedule", "For example 30 2 * * * or @hourly. If empty, it runs on request."),
    (Line, "timezone", "Time zone", "For example Europe/Berlin. UTC by default."),
    (
        Check,
        "forbid",
        "Do not let scheduled runs overlap",
        "By default, a run starts even while another is active.",
    ),
    (
        Line,
        "image",
        "Image",
        "For example postgres:17. Without one, the command runs with the agent’s files.",
    ),
    (Line, "cpus", "CPUs", "For each task."),
    (Line, "mem", "Memory (MiB)", "For each task."),
    (Line, "gpus", "GPUs", "For each task."),
    (Line, "retries", "Retries", "How often a failed task is started again."),
    (Line, "timeout", "Time limit", "Of each attempt, for example 30m. None by default."),
    (
        Text(3),
        "env",
        "Environment",
        "One NAME=value on each line. Secrets and values of several lines appear only in JSON.",
    ),
    EDITED_JOB,
    EXPECT,
];

const JOB_JSON: &[Field] =
    &[(Text(24), "json", "Definition", "Metronome’s JSON, with its schedules."), EDITED_JOB, EXPECT];

const NETWORK: &[Field] = &[
    (Line, "name", "Name", "A DNS label, for example backend."),
    (Line, "roles", "Roles", "The roles whose tasks may join, separated by commas; * for all."),
    (Line, "subnet", "Subnet", "For example 10.64.0.0/18. By default, the next free one."),
    (
        Line,
        "cni_config",
        "CNI configuration",
        "The name of one on the agents, to use instead of the built-in overlay.",
    ),
    (Check, "internal", "Internal", "Its tasks reach nothing outside named networks."),
];

const RULE: &[Field] = &[
    (Line, "from", "Source", "network:NAME for the tasks of another network, or nodes."),
    (Line, "ports", "Ports", "For example 80,8000-8100/tcp,53/udp. If empty, all traffic."),
];

const COMPOSE: &[Field] = &[
    (
        Line,
        "project",
        "Project",
        "ROLE/NAME, or a NAME that is also its role. An existing project is updated.",
    ),
    (Text(18), "file", "Compose file", "The text of compose.yaml."),
    (
        Text(4),
        "variables",
        "Variables",
        "The text of .env: one NAME=value on each line. COMPOSE_PROFILES selects profiles.",
    ),
    (
        Check,
        "force",
        "Force",
        "Replace a running deployment, and deploy despite an unreadable image or the role’s limit.",
    ),
    EXPECT,
];

#[derive(Template)]
#[template(path = "form.html")]
struct View<'a> {
    top: Top<'a>,
    data: &'a Form,
    sub: &'static str,
    fields: &'static [Field],
    action: String,
    back: String,
    /// Each with its value of `preview`. The first is the default.
    buttons: &'static [(&'static str, &'static str)],
    previews_live: bool,
    changes: Option<Changes>,
}

impl View<'_> {
    fn required(&self, name: &str) -> &'static str {
        if REQUIRED.contains(&name) { " required" } else { "" }
    }
}

/// The page of a form.
pub fn form(frame: &Frame, data: &Form) -> Page {
    let mut changes = data.preview.as_ref().map(Changes::new);
    if let Some(changes) = &mut changes {
        changes.notes.splice(..0, data.notes.iter().cloned());
    }
    let job = data.typed.get("job");
    let view = View {
        top: Top::new(
            frame,
            Place::Jobs,
            if job.is_empty() { "New job".into() } else { format!("Edit {job}") },
        ),
        data,
        sub: "For arrays, gangs, dependencies, volumes and further schedules, continue in JSON.",
        // A job keeps its ID.
        fields: &JOB[usize::from(!job.is_empty())..],
        action: "/ui/job-editor/save".into(),
        back: job_url(job),
        buttons: &[("Save job", ""), ("Preview changes", "on"), ("Continue in JSON", "json")],
        // Not of a project, whose preview makes the agents ask the registries.
        previews_live: matches!(data.kind, FormKind::Job | FormKind::JobJson),
        changes,
    };
    Page::of(&match &data.kind {
        FormKind::Job => view,
        FormKind::JobJson => View {
            sub: "Active runs keep the definition that they started with.",
            fields: JOB_JSON,
            buttons: &view.buttons[..2],
            ..view
        },
        FormKind::Network => View {
            top: Top::new(frame, Place::Networks, "New network"),
            sub: "Only its own tasks reach it, until you add a rule.",
            fields: NETWORK,
            action: "/ui/new-network/create".into(),
            back: "/ui/networks".into(),
            buttons: &[("Create network", "")],
            ..view
        },
        FormKind::Rule { team, name } => View {
            top: Top::new(frame, Place::Networks, format!("New rule for {name}")),
            sub: "A rule lets connections from outside reach the network’s tasks.",
            fields: RULE,
            action: url::network(team, name) + "/allow",
            back: url::network(team, name),
            buttons: &[("Add rule", "")],
            ..view
        },
        FormKind::Compose => View {
            top: Top::new(frame, Place::Services, "Compose project"),
            sub: "Preview a file, then deploy it. A project that uses local files needs `proffer service add compose.yaml`.",
            fields: COMPOSE,
            action: "/ui/compose/deploy".into(),
            back: "/ui/services".into(),
            buttons: if data.preview.is_some() {
                &[("Deploy", ""), ("Preview changes", "on")]
            } else {
                &[("Preview changes", "on")]
            },
            ..view
        },
    })
}
