//! The roles and what they hold.

use std::collections::BTreeMap;

use askama::Template;
use proffer_types::resources::milli;

use crate::columns::{Column, columns};
use crate::data::{Frame, RoleRow, Roles};
use crate::format::{NONE, bytes, count, cpus, percent, things, with_unit};
use crate::frame::{Place, Top};
use crate::look::{Palette, Role};
use crate::meter::Meter;
use crate::page::Page;
use crate::url;
use crate::words::Word;

/// Steps that the style sheet indents.
const DEPTH_MAX: usize = 2;

#[derive(Template)]
#[template(path = "roles.html")]
struct View<'a> {
    top: Top<'a>,
    title: String,
    columns: Vec<Column>,
    rows: Vec<Row>,
    has_volumes: bool,
    form: Option<Form>,
}

/// The settings of a role, as they are typed.
struct Form {
    role: String,
    weight: String,
    guarantee: String,
    limit: String,
    lend: bool,
    force: bool,
    /// Whether the form has shown the settings of its role.
    is_known: bool,
    error: String,
}

struct Row {
    depth: usize,
    role: Role,
    href: String,
    edit: String,
    weight: String,
    share: String,
    guarantee: String,
    limit: String,
    preemption: String,
    cpus: String,
    meter: Meter,
    tasks: String,
    memory: String,
    gpus: String,
    volumes: Word,
    frameworks: Vec<Word>,
}

/// `/ui/roles`.
pub fn roles(frame: &Frame, data: &Roles) -> Page {
    let form = |role: &proffer_records::Role| Form {
        role: role.name.clone(),
        weight: if role.name.is_empty() { String::new() } else { role.weight.to_string() },
        guarantee: role.exact.guarantee.to_string(),
        limit: role.exact.limit.to_string(),
        lend: role.lend,
        force: false,
        is_known: !role.name.is_empty(),
        error: String::new(),
    };
    render(frame, data, data.edited.as_ref().map(form))
}

/// The same page after its form was refused.
pub fn roles_refused(frame: &Frame, data: &Roles, typed: &crate::Typed, error: String) -> Page {
    let [role, weight, guarantee, limit] =
        ["role", "weight", "guarantee", "limit"].map(|name| typed.get(name).to_owned());
    let [keep_free, force, is_known] =
        ["keep_free", "force", "reset"].map(|name| !typed.get(name).is_empty());
    render(
        frame,
        data,
        Some(Form { role, weight, guarantee, limit, lend: !keep_free, force, is_known, error }),
    )
}

fn render(frame: &Frame, data: &Roles, form: Option<Form>) -> Page {
    let largest = |RoleRow { role, .. }: &RoleRow| {
        let (used, guarantee) = (role.exact.used.amount("cpus"), role.exact.guarantee.amount("cpus"));
        used.max(guarantee).max(role.exact.limit.get("cpus").unwrap_or(0))
    };
    let most = data.roles.iter().map(largest).max().unwrap_or(0);
    let depths = depths(&data.roles);
    let colours = Palette::new(frame);
    let row = |(one, depth): (&RoleRow, usize)| row(one, depth, most, colours.colour(&one.role.name));
    let rows = data.roles.iter().zip(depths).map(row).collect();
    let headers = [
        ("Role", "w-m", "name"),
        ("Weight", "num p3 w-n", ""),
        ("Share", "num p2 w-n", "-share"),
        ("CPUs allocated", "", "-cpus"),
        ("Memory", "num p3 w-n", "-memory"),
        ("GPUs", "num p4 w-n", "-gpus"),
        ("Guarantee", "p2 w-m", ""),
        ("Limit", "p2 w-m", ""),
        ("Tasks", "num p3 w-n", "-tasks"),
        ("Volumes", "num p4 w-v", ""),
        ("Frameworks", "p5 w-m", ""),
        ("Settings", "num w-n", ""),
    ];
    let headers = headers.into_iter().filter(|(title, ..)| frame.has_gpus || *title != "GPUs");
    let has_volumes = data.roles.iter().any(|role| role.volumes.0 > 0);
    let headers = headers.filter(|(title, ..)| has_volumes || *title != "Volumes");
    let headers = headers.filter(|(title, ..)| frame.may_act || *title != "Settings");
    Page::of(&View {
        columns: columns(&frame.sort, "name", headers),
        top: Top::new(frame, Place::Roles, "Roles"),
        title: if data.roles.is_empty() {
            "No roles yet".into()
        } else {
            things(data.roles.len() as u64, "role")
        },
        rows,
        has_volumes,
        form,
    })
}

/// How many of a role's ancestors are in the list.
fn depths(roles: &[RoleRow]) -> Vec<usize> {
    let mut known: BTreeMap<&str, usize> = BTreeMap::new();
    let mut depths = Vec::with_capacity(roles.len());
    for RoleRow { role, .. } in roles {
        let parent = role.name.rsplit_once('/').and_then(|(parent, _)| known.get(parent));
        let depth = parent.map_or(0, |depth| depth + 1);
        known.insert(&role.name, depth);
        depths.push(depth);
    }
    depths
}

/// `8 CPUs, 0 GPUs`: in a limit, zero matters.
fn quota<'a>(amounts: impl Iterator<Item = (&'a str, u64)>) -> String {
    let mut amounts = Vec::from_iter(amounts);
    amounts.sort_by_key(|(kind, _)| {
        ["cpus", "mem", "disk", "gpus"].iter().position(|it| it == kind).unwrap_or(4)
    });
    let one = |(kind, amount)| match kind {
        "cpus" => with_unit(amount, "CPU"),
        "mem" => bytes(amount),
        "disk" => format!("{} disk", bytes(amount)),
        "gpus" => with_unit(amount, "GPU"),
        _ => format!("{} {kind}", milli(amount)),
    };
    if amounts.is_empty() { NONE.into() } else { amounts.into_iter().map(one).collect::<Vec<_>>().join(", ") }
}

fn row(given: &RoleRow, depth: usize, most: u64, colour: &'static str) -> Row {
    let (role, exact) = (&given.role, &given.role.exact);
    // Below its parent the last part of the name is enough.
    let name = match role.name.rsplit_once('/') {
        Some((_, last)) if depth > 0 => last,
        _ => &role.name,
    };
    let used = exact.used.amount("cpus");
    let mut meter = Meter::new(with_unit(used, "CPU"), most, &[(colour, used)]);
    let guaranteed = Some(exact.guarantee.amount("cpus")).filter(|cpus| *cpus > 0);
    for (class, name, amount) in
        [("tick", "guarantee", guaranteed), ("tick lim", "limit", exact.limit.get("cpus"))]
    {
        if let Some(amount) = amount {
            meter.mark(class, amount, most);
            meter.label += &format!(", {name} {}", cpus(amount));
        }
    }
    let mut frameworks = Vec::new();
    for (id, name) in &given.frameworks {
        if !frameworks.is_empty() {
            frameworks.push(Word::text(", "));
        }
        frameworks.push(Word::link(if name.is_empty() { id } else { name }, url::framework(id)));
    }
    if frameworks.is_empty() {
        frameworks.push(Word::text(NONE));
    }
    Row {
        depth: depth.min(DEPTH_MAX),
        role: Role { name: name.to_owned(), colour },
        href: url::query("/ui/tasks", &[("role", &role.name)]),
        edit: url::query("/ui/roles", &[("view", "edit"), ("role", &role.name)]),
        weight: role.weight.to_string(),
        share: percent((role.share * 1e6).round() as u64, 1_000_000),
        guarantee: quota(exact.guarantee.amounts()) + if role.lend { "" } else { " (not\u{a0}lent)" },
        limit: quota(exact.limit.iter()),
        preemption: role.preemption.clone().unwrap_or_default(),
        cpus: cpus(used),
        meter,
        tasks: count(role.live_tasks),
        memory: bytes(exact.used.amount("mem")),
        gpus: Some(exact.used.amount("gpus")).filter(|gpus| *gpus > 0).map_or_else(|| NONE.into(), cpus),
        volumes: match given.volumes {
            (0, _) => Word::text(NONE),
            (number, size) => Word::link(
                format!("{} ({})", count(number), bytes(size)),
                url::query("/ui/volumes", &[("role", &role.name)]),
            ),
        },
        frameworks,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_roles_below_their_parent_are_indented() {
        let role = |name: &str| RoleRow {
            role: proffer_records::Role::unused(name),
            frameworks: Vec::new(),
            volumes: (0, 0),
        };
        let roles = ["prod", "prod/web", "prod/web/eu", "ci/fast", "*"].map(role);
        assert_eq!(depths(&roles), [0, 1, 2, 0, 0]);
        let names: Vec<String> =
            roles.iter().zip(depths(&roles)).map(|(role, depth)| row(role, depth, 0, "").role.name).collect();
        assert_eq!(names, ["prod", "web", "eu", "ci/fast", "*"]);
    }
}
