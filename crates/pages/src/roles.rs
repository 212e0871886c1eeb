//! The roles and what they hold.

use std::collections::BTreeMap;

use askama::Template;

use crate::columns::{Column, columns};
use crate::data::{Frame, RoleRow, Roles};
use crate::format::{NONE, bytes, count, cpus, things, with_unit};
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
}

struct Row {
    depth: usize,
    role: Role,
    href: String,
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
    let most = data.roles.iter().map(|role| role.used.cpus_milli).max().unwrap_or(0);
    let depths = depths(&data.roles);
    let colours = Palette::new(frame);
    let row = |(one, depth): (&RoleRow, usize)| row(one, depth, most, colours.colour(&one.name));
    let rows = data.roles.iter().zip(depths).map(row).collect();
    let headers = [
        ("Role", "w-l", "name"),
        ("CPUs allocated", "", "-cpus"),
        ("Tasks", "num p2 w-n", "-tasks"),
        ("Memory", "num p3 w-n", "-memory"),
        ("GPUs", "num p3 w-n", "-gpus"),
        ("Volumes", "num p2 w-m", ""),
        ("Frameworks", "p4 w-l", ""),
    ];
    let headers = headers.into_iter().filter(|(title, ..)| frame.has_gpus || *title != "GPUs");
    let has_volumes = data.roles.iter().any(|role| role.volumes.0 > 0);
    let headers = headers.filter(|(title, ..)| has_volumes || *title != "Volumes");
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
    })
}

/// How many of a role's ancestors are in the list.
fn depths(roles: &[RoleRow]) -> Vec<usize> {
    let mut known: BTreeMap<&str, usize> = BTreeMap::new();
    let mut depths = Vec::with_capacity(roles.len());
    for role in roles {
        let parent = role.name.rsplit_once('/').and_then(|(parent, _)| known.get(parent));
        let depth = parent.map_or(0, |depth| depth + 1);
        known.insert(&role.name, depth);
        depths.push(depth);
    }
    depths
}

fn row(role: &RoleRow, depth: usize, most: u64, colour: &'static str) -> Row {
    // Below its parent the last part of the name is enough.
    let name = match role.name.rsplit_once('/') {
        Some((_, last)) if depth > 0 => last,
        _ => &role.name,
    };
    let used = &role.used;
    let mut frameworks = Vec::new();
    for (id, name) in &role.frameworks {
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
        cpus: cpus(used.cpus_milli),
        meter: Meter::new(with_unit(used.cpus_milli, "CPU"), most, &[(colour, used.cpus_milli)]),
        tasks: count(role.live_tasks),
        memory: bytes(used.memory_bytes),
        gpus: if used.gpus_milli == 0 { NONE.into() } else { cpus(used.gpus_milli) },
        volumes: match role.volumes {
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
            name: name.into(),
            used: Default::default(),
            live_tasks: 0,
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
