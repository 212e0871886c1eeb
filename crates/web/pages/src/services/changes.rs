//! The result of a dry run, and the difference between two versions.

use askama::Template;
use proffer_marathon::preview::{Action, Effect, Field, Preview};
use proffer_marathon::status::VersionInfo;

use super::{ACTION, service_url};
use crate::data::Frame;
use crate::format::{date, things};
use crate::frame::{Place, Top};
use crate::look::statement;
use crate::page::Page;
use crate::tasks::{Choice, choices};
use crate::url;

/// Services whose fields are listed. All are named.
const DETAILED_MAX: usize = 50;

/// A field's path, and its values before and after; empty if it is not set.
type Row = (String, String, String);

pub(crate) struct Changes {
    pub(crate) items: Vec<Item>,
    pub(crate) notes: Vec<String>,
}

pub(crate) struct Item {
    pub(crate) id: String,
    pub(crate) summary: String,
    pub(crate) creates: bool,
    pub(crate) removes: bool,
    pub(crate) fields: Vec<Row>,
}

fn rows(fields: &[Field]) -> Vec<Row> {
    let row = |field: &Field| {
        let [old, new] =
            [&field.old, &field.new].map(|it| if it.is_null() { String::new() } else { it.to_string() });
        (field.path.clone(), old, new)
    };
    fields.iter().map(row).collect()
}

impl Changes {
    pub(crate) fn new(preview: &Preview) -> Self {
        let services = preview.services.iter().map(|service| ("", service));
        let all = services.chain(preview.groups.iter().map(|group| ("The group ", group)));
        let item = |(index, (kind, effect)): (usize, (&str, &Effect))| Item {
            id: format!("{kind}{}", effect.id),
            summary: effect.summary(),
            creates: effect.action == Action::Create,
            removes: effect.action == Action::Remove,
            fields: if index < DETAILED_MAX { rows(&effect.fields) } else { Vec::new() },
        };
        let volume =
            |name| format!("The volume {name} keeps its data and its disk space until you destroy it.");
        let mut notes = Vec::from_iter(preview.kept_volumes.iter().map(volume));
        if preview.services.len() > DETAILED_MAX {
            notes.push(format!("Fields are listed for the first {DETAILED_MAX} services."));
        }
        notes.extend(preview.replaces.iter().map(|id| format!("Deployment {id} ends unfinished.")));
        notes.extend(preview.warnings.iter().map(|warning| statement(&format!("warning: {warning}"))));
        Self { items: all.enumerate().map(item).collect(), notes }
    }
}

/// `/ui/service-versions`.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    pub service: String,
    /// The newest first.
    pub versions: Vec<VersionInfo>,
    pub from: String,
    pub to: String,
    pub fields: Vec<Field>,
}

#[derive(Template)]
#[template(path = "service-versions.html")]
struct View<'a> {
    top: Top<'a>,
    data: &'a Comparison,
    back: String,
    restore: String,
    sides: [(&'static str, &'static str, Vec<Choice>); 2],
    rows: Vec<Row>,
}

/// `/ui/service-versions`.
pub fn comparison(frame: &Frame, data: &Comparison) -> Page {
    let option = |it: &VersionInfo| {
        let current = if it.current { " (current)" } else { "" };
        (
            it.version.clone(),
            format!("{}, {}{current}", date(&it.version), things(it.instances.into(), "instance")),
        )
    };
    let side = |name, label, chosen: &str| (name, label, choices(data.versions.iter().map(option), chosen));
    let is_earlier = data.versions.iter().any(|it| it.version == data.from && !it.current);
    let restore =
        url::query(ACTION, &[("service", &data.service), ("view", "rollback"), ("from", &data.from)]);
    Page::of(&View {
        top: Top::new(frame, Place::Services, format!("Versions of {}", data.service)),
        data,
        back: service_url(&data.service),
        restore: if frame.may_act && is_earlier { restore } else { String::new() },
        sides: [side("from", "Before", &data.from), side("to", "After", &data.to)],
        rows: rows(&data.fields),
    })
}
