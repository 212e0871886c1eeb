//! The list of services.

use std::collections::BTreeSet;

use askama::Template;
use proffer_marathon::status::Service;

use super::action::Form;
use super::{EDITOR, Services, ancestors, instances, links, service_url};
use crate::columns::{Column, columns};
use crate::data::Frame;
use crate::format::{bytes, count, cpus, things};
use crate::frame::{Place, Top};
use crate::look::{Palette, Role, State, statement};
use crate::meter::Meter;
use crate::page::Page;
use crate::tasks::Pager;
use crate::words::Word;

/// Steps that the style sheet indents.
const DEPTH_MAX: usize = 3;

#[derive(Template)]
#[template(path = "services.html")]
struct View<'a> {
    top: Top<'a>,
    title: String,
    sub: String,
    /// Where to create a service; empty if the reader cannot.
    create: String,
    /// The page's own address, and the groups above it.
    here: String,
    crumbs: Option<Vec<Word>>,
    actions: Vec<Form<'a>>,
    q: &'a str,
    problem: String,
    has_any: bool,
    project: Option<&'a proffer_marathon::project::Overview>,
    team: &'a str,
    columns: Vec<Column>,
    rows: Vec<Row>,
    pager: Pager,
}

struct Row {
    is_group: bool,
    depth: usize,
    state: State,
    name: Word,
    under: String,
    /// The link to a package's own web interface.
    ui: String,
    meter: Meter,
    instances: String,
    role: Role,
    cpus: String,
    memory: String,
    changed: Word,
}

/// `/ui/services`.
pub fn services(frame: &Frame, data: &Services) -> Page {
    let all: u64 = data.statuses.values().sum();
    let palette = Palette::new(frame);
    let inside = |group: &&str| group.len() > data.group.len() && data.groups.contains_key(*group);
    let row = |service: &Service| {
        let (meter, instances) = instances(service);
        let times = |each: u64| each.saturating_mul(service.instances.into());
        let package =
            data.packages.iter().find(|package| service.id.strip_prefix('/') == Some(package.name.as_str()));
        let source = package.map(|package| format!("package {} {}", package.package, package.version));
        Row {
            is_group: false,
            depth: ancestors(&service.id).filter(inside).count().min(DEPTH_MAX),
            ui: package.map(super::package::ui).unwrap_or_default().to_owned(),
            state: super::state(service),
            name: Word::link(service.id.clone(), service_url(&service.id)),
            under: service
                .waiting
                .as_ref()
                .or(service.image.as_ref())
                .or(source.as_ref())
                .cloned()
                .unwrap_or_default(),
            meter,
            instances,
            role: palette.role(&service.role),
            cpus: cpus(times(service.cpus_milli)),
            memory: bytes(times(service.mem_bytes)),
            changed: Word::age(&service.version, frame.now_ms),
        }
    };
    let (mut rows, mut seen) = (Vec::new(), BTreeSet::new());
    for service in &data.services {
        for id in ancestors(&service.id).filter(inside).filter(|id| seen.insert(*id)) {
            let (sums, total) = (&data.groups[id], &data.groups[id].total);
            let (cpus, memory) = (cpus(total.cpus_milli), bytes(total.mem_bytes));
            rows.push(Row {
                is_group: true,
                under: things(sums.services, "service"),
                cpus,
                memory,
                ..row(total)
            });
        }
        rows.push(row(service));
    }
    let status = |(status, number): (&&str, &u64)| format!("{} {}", count(*number), status.to_lowercase());
    let statuses: Vec<String> = data.statuses.iter().map(status).collect();
    Page::of(&View {
        top: Top::new(frame, Place::Services, if data.group.is_empty() { "Services" } else { &data.group }),
        here: service_url(&data.group),
        project: data.project.as_ref(),
        team: data.group.split('/').nth(1).unwrap_or_default(),
        crumbs: (!data.group.is_empty()).then(|| links::groups(&data.group)),
        actions: data.actions.iter().map(Form::new).collect(),
        title: if !data.group.is_empty() {
            data.group.clone()
        } else if all == 0 {
            "Services".into()
        } else {
            things(all, "service")
        },
        sub: statement(&statuses.join(", ")),
        create: if frame.may_act && data.problem.is_empty() {
            format!("{EDITOR}?view=form")
        } else {
            String::new()
        },
        q: &data.q,
        problem: data.problem.clone(),
        has_any: all > 0,
        columns: columns(
            &frame.sort,
            "name",
            [
                ("Status", "w-st", "state"),
                ("Service", "", "name"),
                ("Instances", "w-i", "-tasks"),
                ("Role", "p4 w-m", "role"),
                ("CPUs", "num p3 w-n", "-cpus"),
                ("Memory", "num p3 w-n", "-memory"),
                ("Changed", "num p3 w-n", "-created"),
            ],
        ),
        rows,
        pager: Pager::new(&data.page, data.services.len()),
    })
}
