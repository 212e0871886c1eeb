//! The order of the dashboard's tables.

use std::cmp::Ordering;

use proffer_marathon::status::Service;
use proffer_pages::data::{RoleRow, Sort};
use proffer_types::record::Task;
use proffer_types::resources::ScalarKind;
use proffer_types::states::{FrameworkPhase, Reachability};
use proffer_types::{Agent, Framework};

use super::problem::Problem;
use super::query::invalid;
use proffer_queries::View;
use proffer_queries::rows;

/// The columns of all tables. A table that lacks the column keeps its default order.
const KEYS: [&str; 13] = [
    "state", "name", "agent", "role", "tasks", "cpus", "memory", "gpus", "share", "offers", "duration",
    "created", "size",
];

/// Parses the parameter `sort` of the page at `address`.
pub(super) fn parse(given: &str, address: String) -> Result<Sort, Problem> {
    let sort = Sort::new(given, address);
    if sort.key.is_empty() || KEYS.contains(&sort.key.as_str()) {
        return Ok(sort);
    }
    let advice = format!("use one of {}; a leading `-` reverses the order", KEYS.join(", "));
    Err(invalid("sort", "unknown column").advice(advice))
}

/// What a row is sorted by.
#[derive(Clone, Copy, Debug)]
enum Key<'a> {
    Number(u64),
    Text(&'a str),
}

/// Sorts rows that are in their default order, which breaks ties. `key` is `None` for a column that they lack.
fn by<'a, T: Copy>(rows: &mut [T], sort: &Sort, key: impl Fn(T) -> Option<Key<'a>>) {
    let keyed: Option<Vec<(Key<'a>, T)>> = rows.iter().map(|row| Some((key(*row)?, *row))).collect();
    let Some(mut keyed) = keyed else { return };
    keyed.sort_by(|(a, _), (b, _)| {
        let order = match (a, b) {
            (Key::Number(a), Key::Number(b)) => a.cmp(b),
            (Key::Text(a), Key::Text(b)) => natural(a, b),
            _ => Ordering::Equal,
        };
        if sort.descending { order.reverse() } else { order }
    });
    rows.iter_mut().zip(keyed).for_each(|(place, (_, row))| *place = row);
}

pub(super) fn volumes(volumes: &mut [&proffer_records::Volume], sort: &Sort) {
    volumes.sort_by(|a, b| natural(&a.name, &b.name));
    by(volumes, sort, |volume| {
        Some(match sort.key.as_str() {
            "state" => Key::Text(if volume.in_use { "IN USE" } else { &volume.state }),
            "name" => Key::Text(&volume.name),
            "agent" => Key::Text(&volume.hostname),
            "size" => Key::Number(volume.size_bytes),
            _ => return None,
        })
    });
}

pub(super) fn services(services: &mut [&Service], sort: &Sort) {
    services.sort_by(|a, b| natural(&a.id, &b.id));
    by(services, sort, |service| {
        let total = |each: u64| Key::Number(each.saturating_mul(service.instances.into()));
        Some(match sort.key.as_str() {
            "state" => Key::Text(proffer_pages::shown_status(service)),
            "name" => Key::Text(&service.id),
            "role" => Key::Text(&service.role),
            "created" => Key::Text(&service.version),
            "tasks" => total(1),
            "cpus" => total(service.cpus_milli),
            "memory" => total(service.mem_bytes),
            _ => return None,
        })
    });
}

/// Compares names as people expect: case is ignored, and `node2` comes before `node10`.
pub(super) fn natural(a: &str, b: &str) -> Ordering {
    /// Each number as its length and digits, without leading zeros; any other byte by itself.
    fn pieces(text: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
        text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit()).map(|piece| {
            if !piece[0].is_ascii_digit() {
                return (piece[0].to_ascii_lowercase(), 0, &piece[..0]);
            }
            let digits = &piece[piece.iter().take_while(|digit| **digit == b'0').count()..];
            (b'0', digits.len(), digits)
        })
    }
    pieces(a).cmp(pieces(b)).then_with(|| a.cmp(b))
}

/// Tasks, each with whether it is retired. By default the newest come first.
pub(super) fn tasks<'a>(view: &'a View, tasks: &mut [(&'a Task, bool)], sort: &Sort) {
    let now_ms = proffer_records::text::now_ms();
    tasks.sort_unstable_by_key(|(task, _)| std::cmp::Reverse(task.launch_id));
    by(tasks, sort, |(task, _)| {
        Some(match sort.key.as_str() {
            "state" => Key::Text(task.status.state.name()),
            "name" if task.task_id.as_str().contains(&task.name) => Key::Text(task.task_id.as_str()),
            "name" => Key::Text(&task.name),
            "agent" => {
                Key::Text(view.registry.agent(task.agent).map_or("", |agent| agent.info.hostname.as_str()))
            }
            "role" => Key::Text(task.role.as_str()),
            "cpus" => Key::Number(task.resources.cpus_milli()),
            "memory" => Key::Number(task.resources.memory_bytes()),
            "duration" => {
                let end = task.finished_wall_ms.unwrap_or(now_ms);
                Key::Number(task.started_wall_ms.map_or(0, |started| end.saturating_sub(started)))
            }
            "created" => Key::Number(task.launch_id.0),
            _ => return None,
        })
    });
}

/// By default, agents are sorted by host name.
pub(super) fn agents(view: &View, agents: &mut [&Agent], sort: &Sort) {
    agents.sort_by(|a, b| natural(&a.info.hostname, &b.info.hostname).then(a.id.cmp(&b.id)));
    by(agents, sort, |agent| {
        Some(match sort.key.as_str() {
            "state" if !agent.is_reachable() => Key::Text(Reachability::Unreachable.name()),
            "state" if agent.takes_tasks() => Key::Text(Reachability::Reachable.name()),
            "state" => Key::Text(agent.service.name()),
            "name" => Key::Text(&agent.info.hostname),
            "tasks" => Key::Number(view.registry.tasks_on_agent(agent.id).count() as u64),
            "cpus" => Key::Number(agent.used.cpus_milli()),
            "memory" => Key::Number(agent.used.memory_bytes()),
            "gpus" => Key::Number(agent.used.scalar(ScalarKind::Gpus)),
            "created" => Key::Number(agent.registered_wall_ms),
            _ => return None,
        })
    });
}

/// By default, the frameworks with the largest share come first.
pub(super) fn frameworks(
    view: &View,
    frameworks: &mut [&Framework],
    sort: &Sort,
    share: impl Fn(&Framework) -> u64,
) {
    frameworks.sort_by_key(|one| (std::cmp::Reverse((share(one), one.live_tasks)), one.id));
    by(frameworks, sort, |framework| {
        Some(match sort.key.as_str() {
            "state"
                if framework.info.ends_with_tasks
                    && rows::framework_state(framework) == FrameworkPhase::Disconnected =>
            {
                Key::Text("DETACHED")
            }
            "state" => Key::Text(rows::framework_state(framework).name()),
            "name" => Key::Text(&framework.info.name),
            "share" => Key::Number(share(framework)),
            "tasks" => Key::Number(view.registry.live_tasks(framework)),
            "offers" => {
                Key::Number(view.offers().filter(|live| live.offer.framework == framework.id).count() as u64)
            }
            _ => return None,
        })
    });
}

/// Sorts the children of each role among themselves, so that the table stays a tree.
pub(super) fn roles(all: &[RoleRow], sort: &Sort) -> Vec<RoleRow> {
    let mut flat: Vec<&RoleRow> = all.iter().collect();
    flat.sort_by(|a, b| natural(&a.role.name, &b.role.name));
    by(&mut flat, sort, |RoleRow { role, .. }| {
        let used = |kind| Key::Number(role.exact.used.amount(kind));
        Some(match sort.key.as_str() {
            "name" => Key::Text(&role.name),
            "cpus" => used("cpus"),
            "memory" => used("mem"),
            "gpus" => used("gpus"),
            "share" => Key::Number((role.share * 1e6) as u64),
            "tasks" => Key::Number(role.live_tasks),
            _ => return None,
        })
    });
    let ranks: std::collections::BTreeMap<&str, usize> =
        flat.iter().map(|row| row.role.name.as_str()).zip(0..).collect();
    flat.sort_by_cached_key(|RoleRow { role, .. }| {
        let ends = role.name.match_indices('/').map(|(at, _)| at).chain([role.name.len()]);
        ends.map(|end| ranks.get(&role.name[..end]).copied()).collect::<Vec<_>>()
    });
    flat.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_names_are_compared_as_numbers() {
        let mut names =
            ["batch.10", "Web", "batch.2", "batch.02", "api", "batch", "batch.99999999999999999999999"];
        names.sort_by(|a, b| natural(a, b));
        assert_eq!(
            names,
            ["api", "batch", "batch.02", "batch.2", "batch.10", "batch.99999999999999999999999", "Web"]
        );
    }

    #[test]
    fn sorted_roles_stay_below_their_parents() {
        let role = |(name, live_tasks): (&str, u64)| RoleRow {
            volumes: (0, 0),
            role: proffer_records::Role { live_tasks, ..proffer_records::Role::unused(name) },
            frameworks: Vec::new(),
        };
        let all = [("a", 9), ("a-b", 5), ("a/x", 1), ("a/y", 8), ("c", 20)].map(role);
        let names = |given| {
            let sorted = roles(&all, &parse(given, String::new()).unwrap());
            sorted.into_iter().map(|row| row.role.name).collect::<Vec<_>>()
        };
        assert_eq!(names(""), ["a", "a/x", "a/y", "a-b", "c"]);
        assert_eq!(names("-tasks"), ["c", "a", "a/y", "a/x", "a-b"]);
        assert_eq!(parse("colour", String::new()).unwrap_err().status, 400);
    }
}
