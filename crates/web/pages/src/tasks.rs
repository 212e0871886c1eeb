//! All tasks, and those that a filter lets through.

use askama::Template;
use proffer_types::TaskState;
use proffer_types::limits::FINISHED_TASKS_PER_FRAMEWORK;

use crate::data::{Frame, Matches, Pages, TaskFilter, Tasks};
use crate::format::{count, things};
use crate::frame::{Place, Top};
use crate::look::{self, TASK_STATES};
use crate::page::Page;
use crate::rows::TaskTable;
use crate::url;
use crate::words::Word;

#[derive(Template)]
#[template(path = "tasks.html")]
struct View<'a> {
    top: Top<'a>,
    title: String,
    running: String,
    kept: String,
    filter: &'a TaskFilter,
    frameworks: Vec<Choice>,
    roles: Vec<Choice>,
    found: Vec<Found>,
    picks: Vec<Pick>,
    table: TaskTable,
    pager: Pager,
}

/// Agents or frameworks that match the search.
struct Found {
    title: &'static str,
    number: String,
    links: Vec<Word>,
}

/// An option of a `<select>`.
pub(crate) struct Choice {
    pub(crate) value: String,
    pub(crate) text: String,
    pub(crate) chosen: bool,
}

/// A link to the tasks in one state.
struct Pick {
    href: String,
    icon: &'static str,
    word: String,
    number: String,
    here: bool,
}

/// Which rows are shown, and where the others are.
pub(crate) struct Pager {
    pub(crate) range: String,
    pub(crate) previous: String,
    pub(crate) next: String,
}

/// `/ui/tasks`.
pub fn tasks(frame: &Frame, data: &Tasks) -> Page {
    let filter = &data.filter;
    let all = data.states.values().fold(0_u64, |sum, number| sum.saturating_add(*number));
    let filtered = [&filter.q, &filter.framework, &filter.role, &filter.agent, &filter.state]
        .into_iter()
        .any(|value| !value.is_empty());
    let title = match (data.tasks.is_empty(), filtered) {
        (true, true) => "No task matches".into(),
        (true, false) => "No tasks yet".into(),
        (false, true) => format!("{} of {}", count(data.page.rows), things(all, "task")),
        (false, false) => things(data.page.rows, "task"),
    };
    let roles = data.roles.iter().map(|role| (role.clone(), role.clone()));
    let mut table = TaskTable::new(&data.tasks, &data.names, frame, true);
    table.live = true;
    Page::of(&View {
        top: Top::new(frame, Place::Tasks, "Tasks"),
        title,
        running: count(data.states.get(TaskState::Running.name()).copied().unwrap_or(0)),
        kept: count(FINISHED_TASKS_PER_FRAMEWORK as u64),
        frameworks: choices(data.frameworks.iter().cloned(), &filter.framework),
        roles: choices(roles, &filter.role),
        found: [
            found("Services", &data.found_services, crate::service_url),
            found("Compose projects", &data.found_projects, crate::service_url),
            found("Jobs", &data.found_jobs, crate::job_url),
            found("Networks", &data.found_networks, url::local),
            found("Agents", &data.found_agents, url::agent),
            found("Frameworks", &data.found_frameworks, url::framework),
        ]
        .into_iter()
        .flatten()
        .collect(),
        picks: picks(data, all, &frame.sort.text()),
        table,
        pager: Pager::new(&data.page, data.tasks.len()),
        filter,
    })
}

/// Options of values and texts. The chosen value is among them even if it is gone, so that the form keeps it.
pub(crate) fn choices(all: impl Iterator<Item = (String, String)>, chosen: &str) -> Vec<Choice> {
    let choice = |(value, text): (String, String)| {
        let text = if text.is_empty() { value.clone() } else { text };
        Choice { chosen: value == chosen, value, text }
    };
    let mut choices: Vec<Choice> = all.map(choice).collect();
    if !chosen.is_empty() && !choices.iter().any(|choice| choice.chosen) {
        choices.push(Choice { value: chosen.into(), text: chosen.into(), chosen: true });
    }
    choices
}

fn found(title: &'static str, matches: &Matches, href: fn(&str) -> String) -> Option<Found> {
    let mut links = Vec::new();
    for (id, name) in &matches.first {
        if !links.is_empty() {
            links.push(Word::text(", "));
        }
        links.push(Word::link(if name.is_empty() { id } else { name }, href(id)));
    }
    let more = matches.total.saturating_sub(matches.first.len() as u64);
    if more > 0 {
        links.push(Word::text(format!(" and {} more", count(more))));
    }
    (matches.total > 0).then(|| Found { title, number: count(matches.total), links })
}

fn picks(data: &Tasks, all: u64, sort: &str) -> Vec<Pick> {
    let filter = &data.filter;
    let href = |state: &str| {
        let rest = [("framework", &filter.framework), ("role", &filter.role), ("agent", &filter.agent)];
        let mut values = vec![("q", filter.q.as_str())];
        values.extend(rest.map(|(name, value)| (name, value.as_str())));
        values.extend([("state", state), ("sort", sort)]);
        url::query("/ui/tasks", &values)
    };
    let first = Pick {
        href: href(""),
        icon: "",
        word: "All".into(),
        number: count(all),
        here: filter.state.is_empty(),
    };
    let number = |state: &str| data.states.get(state).copied().unwrap_or(0);
    let shown = TASK_STATES
        .into_iter()
        .map(TaskState::name)
        .filter(|state| number(state) > 0 || *state == filter.state);
    let pick = |state: &str| {
        let look = look::task(state);
        let here = state == filter.state;
        Pick { href: href(state), icon: look.icon, word: look.word, number: count(number(state)), here }
    };
    std::iter::once(first).chain(shown.map(pick)).collect()
}

impl Pager {
    /// For `shown` rows.
    pub(crate) fn new(page: &Pages, shown: usize) -> Self {
        let last = page.first.saturating_add(shown as u64).saturating_sub(1);
        let link = |href: &String| if href.is_empty() { String::new() } else { url::local(href) };
        Self {
            range: match shown {
                0 => String::new(),
                _ => format!("{}–{} of {}", count(page.first), count(last), count(page.rows)),
            },
            previous: link(&page.previous),
            next: link(&page.next),
        }
    }

    /// Whether there is more than this page.
    pub(crate) fn is_needed(&self) -> bool {
        !self.previous.is_empty() || !self.next.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_value_is_kept_though_it_is_gone() {
        let all = || [("a".to_owned(), "A".to_owned()), ("b".to_owned(), String::new())].into_iter();
        let texts =
            |chosen| choices(all(), chosen).into_iter().map(|c| (c.text, c.chosen)).collect::<Vec<_>>();
        assert_eq!(texts(""), [("A".into(), false), ("b".into(), false)]);
        assert_eq!(texts("b"), [("A".into(), false), ("b".into(), true)]);
        assert_eq!(texts("c"), [("A".into(), false), ("b".into(), false), ("c".into(), true)]);
    }

    #[test]
    fn pagers_count_from_one() {
        let page = Pages { first: 51, rows: 4_078, previous: "//evil".into(), next: String::new() };
        let pager = Pager::new(&page, 50);
        assert_eq!((pager.range.as_str(), pager.previous.as_str()), ("51–100 of 4,078", "/ui"));
        assert!(pager.is_needed() && !Pager::new(&Pages::default(), 0).is_needed());
    }
}
