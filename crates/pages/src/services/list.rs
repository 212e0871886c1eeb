//! The list of services.

use askama::Template;
use proffer_marathon::status::{Service, Status};

use super::{EDITOR, Services, instances, service_url};
use crate::columns::{Column, columns};
use crate::data::Frame;
use crate::format::{bytes, count, cpus, things};
use crate::frame::{Place, Top};
use crate::look::{self, Palette, Role, State, statement};
use crate::meter::Meter;
use crate::page::Page;
use crate::tasks::Pager;
use crate::words::Word;

#[derive(Template)]
#[template(path = "services.html")]
struct View<'a> {
    top: Top<'a>,
    title: String,
    sub: String,
    /// Where to create a service; empty if the reader cannot.
    create: &'static str,
    q: &'a str,
    problem: String,
    has_any: bool,
    columns: Vec<Column>,
    rows: Vec<Row>,
    pager: Pager,
}

struct Row {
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
    let all: u64 = data.statuses.iter().map(|(_, number)| number).sum();
    let palette = Palette::new(frame);
    let row = |service: &Service| {
        let (meter, instances) = instances(service);
        let times = |each: u64| each.saturating_mul(service.instances.into());
        let package =
            data.packages.iter().find(|package| service.id.strip_prefix('/') == Some(package.name.as_str()));
        let source = package.map(|package| format!("package {} {}", package.package, package.version));
        Row {
            ui: package.map(super::package::ui).unwrap_or_default().to_owned(),
            state: look::service(service.status),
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
    let status =
        |(status, number): &(Status, u64)| format!("{} {}", count(*number), status.name().to_lowercase());
    let statuses: Vec<String> = data.statuses.iter().filter(|(_, number)| *number > 0).map(status).collect();
    Page::of(&View {
        top: Top::new(frame, Place::Services, "Services"),
        title: if all == 0 { "Services".into() } else { things(all, "service") },
        sub: statement(&statuses.join(", ")),
        create: if frame.may_act && data.problem.is_empty() { EDITOR } else { "" },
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
        rows: data.services.iter().map(row).collect(),
        pager: Pager::new(&data.page, data.services.len()),
    })
}
