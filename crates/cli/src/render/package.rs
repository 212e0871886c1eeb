//! Packages and their installations for people.

use proffer_marathon::Decimal;
use proffer_packages::plan::records::{Detail, Endpoint, Pod, Preview, State, Summary};
use proffer_packages::template::{Escape, render};
use proffer_packages::{About, Package, Setting};
use serde::Serialize;
use serde_json::{Value, json};

use super::text::{self, clean, or_dash, size};
use super::{Cell, Out, Record, tell};
use crate::cmd::package::check::Finding;
use crate::cmd::package::repository::{Entry, Repository};
use crate::fail::Failure;

/// Implements [`Record`] for a type that is only listed. Its first column is its id.
macro_rules! listed {
    ($type:ty, $plural:literal, $columns:expr, $optional:expr, |$row:ident| $cells:expr $(, $extra:literal = $value:expr)?) => {
        impl Record for $type {
            const PLURAL: &'static str = $plural;
            const COLUMNS: &'static [&'static str] = &$columns;
            const OPTIONAL: &'static [&'static str] = &$optional;
            $(
                const EXTRA: &'static str = $extra;

                fn extra(&self) -> String {
                    let $row = self;
                    clean($value.as_deref().unwrap_or_default())
                }
            )?

            fn id(&self) -> String {
                self.details().swap_remove(0).1
            }

            fn row(&self, _: u64) -> Vec<Cell> {
                self.details().into_iter().map(|(_, value)| value.into()).collect()
            }

            fn details(&self) -> Vec<(&'static str, String)> {
                let $row = self;
                Self::COLUMNS.iter().copied().zip($cells.map(|cell: String| or_dash(clean(&cell)))).collect()
            }
        }
    };
}

/// A row of `package search`.
#[derive(Serialize)]
pub(crate) struct Listed {
    repository: String,
    #[serde(flatten)]
    about: About,
}

impl From<Entry> for Listed {
    fn from(entry: Entry) -> Self {
        Self { about: entry.package.about().clone(), repository: entry.repository }
    }
}

listed!(Listed, "packages", ["PACKAGE", "VERSION", "REPOSITORY", "DESCRIPTION"], ["REPOSITORY"], |row| {
    let description =
        row.about.description.split(". ").next().unwrap_or_default().chars().take(120).collect();
    [row.about.name.clone(), row.about.version.clone(), row.repository.clone(), description]
});
listed!(Repository, "repositories", ["REPOSITORY", "PACKAGES", "SOURCE"], [], |row| {
    [row.name.clone(), row.packages.to_string(), row.source.clone()]
});
listed!(Finding, "checks", ["IMAGE", "EXPECTED", "RESULT", "FOUND"], [], |row| {
    let result = if row.ok { "ok" } else { "FAILED" };
    [row.image.clone(), row.expected.clone(), result.into(), row.found.clone()]
});
listed!(Setting, "options", ["OPTION", "DEFAULT", "DESCRIPTION"], [], |row| {
    let default = if row.default.is_null() { String::new() } else { row.default.to_string() };
    [row.key.clone(), default, row.description.clone()]
});
listed!(
    Summary,
    "packages",
    ["NAME", "PACKAGE", "VERSION", "STATUS", "READY", "MEM", "UI"],
    ["UI", "MEM", "PACKAGE"],
    |row| {
        let status = if row.state == State::Installed { row.status.name().into() } else { name(row.state) };
        let (ready, ui) = (format!("{}/{}", row.healthy, row.instances), row.ui.clone().unwrap_or_default());
        [row.name.clone(), row.package.clone(), row.version.clone(), status, ready, size(row.mem_bytes), ui]
    },
    "WHY" = row.waiting
);
listed!(
    Pod,
    "pods",
    ["POD", "STATE", "ENDPOINT", "AGENT", "VOLUME", "DATA"],
    ["VOLUME", "AGENT", "DATA"],
    |row| {
        let endpoints =
            row.address.iter().flat_map(|host| row.ports.values().map(|port| host_and_port(host, *port)));
        let state = name(row.state) + if row.leads { " (leads)" } else { "" };
        let (agent, volume) = (row.host.clone().unwrap_or_default(), row.volume.clone().unwrap_or_default());
        [
            row.name.clone(),
            state,
            endpoints.collect::<Vec<_>>().join(" "),
            agent,
            volume,
            name(row.data).replace('_', " "),
        ]
    },
    "WHY" = row.waiting
);
listed!(Endpoint, "endpoints", ["ADDRESS", "NAME", "POD", "HEALTHY", "DNS"], ["DNS", "POD"], |row| {
    let (shown, healthy) =
        (row.url.clone().unwrap_or_else(|| address(row)), if row.healthy { "yes" } else { "no" });
    [shown, row.name.clone(), row.pod.clone(), healthy.into(), row.dns.clone()]
});

/// An installation without the package's files and the template context.
#[derive(Serialize)]
pub(crate) struct Shown<'a> {
    #[serde(flatten)]
    summary: &'a Summary,
    pods: &'a [Pod],
    endpoints: &'a [Endpoint],
    options: &'a Value,
    secrets: &'a Value,
    warnings: &'a [String],
}

impl<'a> Shown<'a> {
    pub(crate) fn of(detail: &'a Detail) -> Self {
        let Detail { summary, pods, endpoints, options, secrets, warnings, .. } = detail;
        Self { summary, pods, endpoints, options, secrets, warnings }
    }
}

fn name(state: impl Serialize) -> String {
    json!(state).as_str().unwrap_or_default().to_owned()
}

fn cpus(milli: u64) -> String {
    Decimal::milli(milli.try_into().unwrap_or(u32::MAX)).to_string()
}

fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

pub(crate) fn address(endpoint: &Endpoint) -> String {
    host_and_port(&endpoint.address, endpoint.port)
}

/// Text from a package, without control characters other than line breaks.
pub(crate) fn lines(text: &str) -> String {
    text.lines().map(clean).collect::<Vec<_>>().join("\n")
}

/// What a user should know before an installation.
pub(crate) fn terms(about: &About) -> String {
    let licenses: Vec<&str> = about.licenses.iter().map(|license| license.name.as_str()).collect();
    let mut text = format!("{} {}, license: {}\n", about.name, about.version, or_dash(licenses.join(", ")));
    text.extend(about.pre_install_notes.iter().map(|notes| format!("{notes}\n")));
    lines(&text) + "\n"
}

pub(crate) fn describe(out: &Out, package: &Package) -> Result<(), Failure> {
    let (about, commands) = (package.about(), package.commands()?);
    let requires: Vec<String> = package.installation()?.requires.iter().map(ToString::to_string).collect();
    let mut text = format!("{}{}\n\n", terms(about), about.description);
    let tested = about.tested.clone().unwrap_or_else(|| "unknown".into());
    let facts = [
        ("website", about.website.clone().unwrap_or_default()),
        ("requires", requires.join(", ")),
        ("tested", tested),
    ];
    text.extend(
        facts
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(label, value)| format!("{label:10}{value}\n")),
    );
    text += &format!("options   proffer package describe {} --options\n\n", about.name);
    text.extend(
        commands
            .iter()
            .map(|command| format!("proffer {} {:16} {}\n", about.name, command.name, command.help)),
    );
    let mut record = json!(about);
    let commands: Vec<Value> =
        commands.iter().map(|command| json!({"name": command.name, "help": command.help})).collect();
    proffer_packages::merge(
        &mut record,
        &json!({"requires": requires, "commands": commands, "options": package.settings()}),
    );
    out.said(&record, &lines(&text))
}

pub(crate) fn preview(out: &Out, preview: &Preview) -> String {
    let rows = preview.pods.iter().map(|pod| {
        let amounts =
            [pod.count.to_string(), cpus(pod.cpus_milli), size(pod.mem_bytes), size(pod.disk_bytes)];
        [clean(&pod.kind)]
            .into_iter()
            .chain(amounts)
            .chain([or_dash(clean(&pod.image))])
            .map(Cell::from)
            .collect()
    });
    let table = out.table(&["POD", "COUNT", "CPUS", "MEM", "VOLUME", "IMAGE"], &["IMAGE"], rows.collect());
    let (cpus, mem, disk) = (cpus(preview.cpus_milli), size(preview.mem_bytes), size(preview.disk_bytes));
    let gpus = match preview.pods.iter().map(|pod| pod.gpus.unwrap_or(0) * u64::from(pod.count)).sum() {
        0_u64 => String::new(),
        1 => "1 GPU, ".into(),
        gpus => format!("{gpus} GPUs, "),
    };
    format!("{table}in total {cpus} CPUs, {gpus}{mem} of memory and {disk} of disk\n")
}

/// The lines that an update removes and adds.
pub(crate) fn changes(preview: &Preview) -> String {
    let mut text = String::new();
    for change in &preview.changes {
        text += &format!("{}: {}\n", change.pod, change.part);
        for (sign, own, other) in [('-', &change.before, &change.after), ('+', &change.after, &change.before)]
        {
            let only = own.lines().filter(|line| !other.lines().any(|kept| kept == *line));
            text.extend(only.map(|line| format!("  {sign} {line}\n")));
        }
    }
    if text.is_empty() { "no pod changes".into() } else { lines(&text) }
}

pub(crate) fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| tell!("proffer: warning: {}", clean(warning)));
}

/// Prints the warnings that are not in `shown`, and adds them to it.
pub(crate) fn warn_once(warnings: &[String], shown: &mut Vec<String>) {
    let new = Vec::from_iter(warnings.iter().filter(|warning| !shown.contains(warning)).cloned());
    warn(&new);
    shown.extend(new);
}

fn table<R: Record>(out: &Out, rows: &[R]) -> String {
    if rows.is_empty() { String::new() } else { out.list_text(rows, text::now_ms()) + "\n" }
}

pub(crate) fn installed(out: &Out, detail: &Detail, about: &About) -> String {
    warn(&detail.warnings);
    let notes = about.post_install_notes.clone().unwrap_or_default();
    let notes = render(&notes, &detail.context, Escape::None).unwrap_or(notes);
    format!(
        "{} is installed\n{}{}",
        clean(&detail.summary.name),
        table(out, &detail.endpoints),
        lines(&notes)
    )
}

pub(crate) fn show(out: &Out, detail: &Detail) -> Result<(), Failure> {
    let summary = std::slice::from_ref(&detail.summary);
    let mut text = [table(out, summary), table(out, &detail.pods), table(out, &detail.endpoints)].concat();
    text.extend(
        detail.left.iter().map(|left| {
            clean(&format!("{} {} on {}: {}", left.kind, left.name, left.host, left.note)) + "\n"
        }),
    );
    let vips = std::collections::BTreeSet::from_iter(
        detail.endpoints.iter().filter_map(|it| it.leader_vip.as_ref()),
    );
    text.extend(vips.into_iter().map(|vip| format!("Tasks reach the leader at {}\n", clean(vip))));
    text.extend(detail.warnings.iter().map(|warning| format!("warning: {}\n", clean(warning))));
    out.said(&Shown::of(detail), &text)
}
