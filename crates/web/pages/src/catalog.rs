//! The catalog, and the form that installs a package.

use askama::Template;
use proffer_packages::plan::records::{PodNeeds, Preview, Summary};
use proffer_packages::{About, Setting};

use crate::data::Frame;
use crate::format::{bytes, count, cpus, things, with_unit};
use crate::frame::{Place, Top};
use crate::look::{capital, statement};
use crate::page::Page;
use crate::services::service_url;
use crate::url;
use crate::words::{Fact, Word, shell};

/// `/ui/catalog`.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub packages: Vec<About>,
    pub installed: Vec<Summary>,
    /// The search.
    pub q: String,
}

/// `/ui/catalog/NAME`, before or after its form was submitted.
#[derive(Clone, Debug, Default)]
pub struct InstallForm {
    pub about: About,
    /// Whether only the CLI can install it, because that takes several steps.
    pub needs_cli: bool,
    /// The name of the installation.
    pub name: String,
    /// The role above its own; empty for the default.
    pub role: String,
    /// Each option, with the text of its field.
    pub options: Vec<(Setting, String)>,
    /// `KEY=VALUE` for the options that differ from their defaults.
    pub assignments: Vec<String>,
    /// What it would use with these options.
    pub preview: Option<Preview>,
    /// Why it was not installed, or cannot be; one problem per line.
    pub error: String,
    /// The installations of this package.
    pub installed: Vec<Summary>,
}

#[derive(Template)]
#[template(path = "catalog.html")]
struct Shelf<'a> {
    top: Top<'a>,
    q: &'a str,
    total: String,
    cards: Vec<Card<'a>>,
}

struct Card<'a> {
    about: &'a About,
    href: String,
    colour: &'static str,
    initial: String,
    is_installed: bool,
    /// Its version and licenses.
    under: String,
}

/// `/ui/catalog`.
pub fn catalog(frame: &Frame, data: &Catalog) -> Page {
    const COLOURS: [&str; 7] = ["r1", "r2", "r7", "r5", "r4", "r3", "r6"];
    let q = data.q.trim().to_lowercase();
    let is_found = |about: &About| {
        [&about.name, &about.description]
            .into_iter()
            .chain(&about.tags)
            .any(|text| text.to_lowercase().contains(&q))
    };
    let found = data.packages.iter().zip(COLOURS.into_iter().cycle()).filter(|(about, _)| is_found(about));
    let cards = found.map(|(about, colour)| Card {
        about,
        href: package_url(&about.name),
        colour,
        initial: capital(&about.name).chars().take(1).collect(),
        is_installed: data.installed.iter().any(|installed| installed.package == about.name),
        under: [about.version.clone(), licenses(about)].join(", ").trim_end_matches([',', ' ']).to_owned(),
    });
    Page::of(&Shelf {
        top: Top::new(frame, Place::Catalog, "Catalog"),
        q: &data.q,
        total: things(data.packages.len() as u64, "package"),
        cards: cards.collect(),
    })
}

fn package_url(name: &str) -> String {
    format!("/ui/catalog/{}", url::segment(name))
}

fn licenses(about: &About) -> String {
    about.licenses.iter().map(|license| license.name.as_str()).collect::<Vec<_>>().join(", ")
}

#[derive(Template)]
#[template(path = "install.html")]
struct Form<'a> {
    top: Top<'a>,
    data: &'a InstallForm,
    here: String,
    /// The options by the first part of their keys.
    groups: Vec<(String, Vec<Field<'a>>)>,
    needs: Vec<Fact>,
    pods: Vec<Fact>,
    installed: Vec<Word>,
    facts: Vec<Fact>,
    command: String,
}

struct Field<'a> {
    /// Its position among all options.
    at: usize,
    label: String,
    setting: &'a Setting,
    text: &'a str,
}

/// `/ui/catalog/NAME`.
pub fn install_form(frame: &Frame, data: &InstallForm) -> Page {
    let about = &data.about;
    let mut groups: Vec<(String, Vec<Field<'_>>)> = Vec::new();
    for (at, (setting, text)) in data.options.iter().enumerate() {
        let (group, name) = setting.key.split_once('.').unwrap_or(("options", setting.key.as_str()));
        let (title, field) = (label(group), Field { at, label: label(name), setting, text });
        match groups.iter_mut().find(|(known, _)| *known == title) {
            Some((_, fields)) => fields.push(field),
            None => groups.push((title, vec![field])),
        }
    }
    let mut command = vec!["proffer package install".to_owned(), shell(&about.name)];
    let flags = [("--name", &data.name), ("--role", &data.role)].into_iter();
    let flags = flags.filter(|(flag, value)| !value.is_empty() && (*flag, *value) != ("--name", &about.name));
    let flags = flags.chain(data.assignments.iter().map(|assignment| ("--set", assignment)));
    command.extend(flags.map(|(flag, value)| format!("{flag} {}", shell(value))));
    let needs = data.preview.iter().flat_map(|preview| {
        [
            Fact::text("Fits now", if preview.fits { "Yes" } else { "No" }),
            Fact::text("CPUs", cpus(preview.cpus_milli)),
            Fact::text("Memory", bytes(preview.mem_bytes)),
            Fact::text(
                "Volumes",
                if preview.disk_bytes == 0 { "None".into() } else { bytes(preview.disk_bytes) },
            ),
            Fact::text("Role", preview.role.clone()),
        ]
    });
    Page::of(&Form {
        top: Top::new(frame, Place::Catalog, about.name.clone()),
        data,
        here: package_url(&about.name),
        groups,
        needs: needs.collect(),
        pods: data.preview.iter().flat_map(|preview| &preview.pods).map(pods).collect(),
        installed: data
            .installed
            .iter()
            .map(|one| Word::link(one.name.clone(), service_url(&one.name)))
            .collect(),
        facts: Fact::said(vec![
            Fact::text("Version", about.version.clone()),
            Fact::text("License", licenses(about)),
            Fact::text("Website", about.website.clone().unwrap_or_default()),
            Fact::text("Tested", statement(about.tested.as_deref().unwrap_or("not tested"))),
        ]),
        command: command.join(" "),
    })
}

/// `retention_hours` as `Retention hours`.
fn label(key: &str) -> String {
    match key {
        "cpus" => "CPUs".into(),
        "mem" => "Memory".into(),
        key => capital(&key.replace(['_', '.'], " ")),
    }
}

fn pods(pods: &PodNeeds) -> Fact {
    let volume =
        if pods.disk_bytes > 0 { format!(", {} disk", bytes(pods.disk_bytes)) } else { String::new() };
    let each = format!("{}, {}{volume}", with_unit(pods.cpus_milli, "CPU"), bytes(pods.mem_bytes));
    Fact::new(format!("{} × {}", count(pods.count.into()), pods.kind), Word::text(each))
}
