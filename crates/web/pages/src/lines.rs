//! Events as lines of a list: what they are about is linked.

use askama::Template;
use proffer_records::Event;
use proffer_types::TaskState;

use crate::format::{clock, moment};
use crate::look;
use crate::url;
use crate::words::Word;

/// How the [`change`] of a failed check begins: only failures have a message.
const FAILED_CHECK: &str = ", check changed:";

/// An event.
pub(crate) struct Line {
    pub(crate) at: String,
    pub(crate) clock: String,
    pub(crate) class: &'static str,
    pub(crate) icon: &'static str,
    pub(crate) words: Vec<Word>,
}

impl Line {
    pub(crate) fn new(event: &Event, now_ms: u64, sees_agents: bool) -> Self {
        let (class, icon) = if change(event).is_some_and(|rest| rest.starts_with(FAILED_CHECK)) {
            (look::WARN, look::WARNING)
        } else {
            look::event(&event.kind, &event.state)
        };
        let clock = moment(&event.at).map_or_else(String::new, |at| clock(at, now_ms));
        Self { at: event.at.clone(), clock, class, icon, words: words(event, sees_agents) }
    }
}

#[derive(Template)]
#[template(source = r#"{% import "parts.html" as p %}{{ p::line(line) }}"#, ext = "html")]
struct Item {
    line: Line,
}

/// An event as an item of the list `events`, to be added at its top.
pub fn event_item(event: &Event, now_ms: u64, sees_agents: bool) -> String {
    Item { line: Line::new(event, now_ms, sees_agents) }.render().unwrap_or_default()
}

/// What happened, as a sentence about its task if there is one.
fn words(event: &Event, sees_agents: bool) -> Vec<Word> {
    match (change(event), &event.framework_id) {
        (Some(rest), Some(framework)) => {
            let failure = rest.strip_prefix(FAILED_CHECK);
            let verb = match TaskState::from_name(&event.state) {
                _ if failure.is_some() => "failed a check:",
                Some(TaskState::Starting) => "is starting",
                Some(TaskState::Running) => "is running",
                Some(TaskState::Killing) => "is being killed",
                Some(TaskState::Finished) => "finished",
                Some(TaskState::Failed) => "failed",
                Some(TaskState::Killed) => "was killed",
                Some(TaskState::Dropped) => "was dropped",
                Some(TaskState::Staging) => "is staging",
                Some(TaskState::Unreachable) => "is unreachable",
                Some(TaskState::Error) => "was rejected",
                Some(TaskState::GoneByOperator) => "is gone",
                _ => return linked(&event.text, event, sees_agents),
            };
            let link = Word::link(crate::names::or_id(&event.task_id), url::task(framework, &event.task_id));
            let mut words = vec![link, Word::text(format!(" {verb}"))];
            words.extend(linked(failure.unwrap_or(&rest), event, sees_agents));
            words
        }
        _ => match event.text.strip_prefix("task ") {
            Some(text) => linked(text, event, sees_agents),
            None => linked(&look::capital(&event.text), event, sees_agents),
        },
    }
}

/// The text of an event about a task, after `task FRAMEWORK/TASK`.
pub(crate) fn after_name(event: &Event) -> Option<&str> {
    let rest = event.text.strip_prefix("task ")?.strip_prefix(event.framework_id.as_deref()?)?;
    rest.strip_prefix('/')?.strip_prefix(event.task_id.as_str())
}

/// What the text of an event about a task's new state says besides the task and the states: `, exit code 7`.
pub(crate) fn change(event: &Event) -> Option<String> {
    let rest =
        after_name(event)?.strip_prefix(": ")?.strip_prefix(event.state.as_str())?.strip_prefix(" after ")?;
    Some(rest.find([',', ':']).map_or("", |at| &rest[at..]).to_owned())
}

/// `text` with links where it names the task, the agent or the framework of `event`.
/// `ID (NAME)` is shortened to the name.
pub(crate) fn linked(text: &str, event: &Event, sees_agents: bool) -> Vec<Word> {
    let mut known: Vec<(String, Word)> = Vec::new();
    let mut add = |id: &String, name: &str, href: String| {
        let link = Word::link(if name.is_empty() { id.as_str() } else { name }, href);
        known.extend([(format!("{id} ({name})"), link.clone()), (id.clone(), link)]);
    };
    if let Some(id) = &event.agent_id {
        add(id, &event.hostname, if sees_agents { url::agent(id) } else { String::new() });
    }
    if let Some(framework) = &event.framework_id {
        add(framework, &event.framework_name, url::framework(framework));
        if !event.task_id.is_empty() {
            let link = Word::link(crate::names::or_id(&event.task_id), url::task(framework, &event.task_id));
            known.extend(crate::task_name(&event.task_id).map(|_| (event.task_id.clone(), link.clone())));
            known.push((format!("{framework}/{}", event.task_id), link));
        }
    } else {
        known.extend(crate::task_name(&event.task_id).map(|name| (event.task_id.clone(), Word::text(name))));
    }
    known.retain(|(name, _)| !name.is_empty());

    let mut words = Vec::new();
    let mut rest = text;
    // The first to come; of two at the same place, the longer one.
    while let Some((at, name, link)) = known
        .iter()
        .filter_map(|(name, link)| Some((place(rest, name)?, name, link)))
        .min_by_key(|(at, name, _)| (*at, usize::MAX - name.len()))
    {
        if at > 0 {
            words.push(Word::text(&rest[..at]));
        }
        words.push(link.clone());
        rest = &rest[at + name.len()..];
    }
    if !rest.is_empty() {
        words.push(Word::text(rest));
    }
    words
}

/// Where `name` is in `text` and not the beginning of a longer id.
fn place(text: &str, name: &str) -> Option<usize> {
    let ends =
        |at: usize| !text[at + name.len()..].starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
    text.match_indices(name).map(|(at, _)| at).find(|at| ends(*at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event() -> Event {
        Event {
            index: 7,
            ordinal: 0,
            kind: "TASK_STATUS".into(),
            at: "2026-12-18T15:14:09Z".into(),
            framework_id: Some("fw_7f3a_1".into()),
            agent_id: Some("agt_7f3a_c".into()),
            task_id: "a b".into(),
            state: "FAILED".into(),
            reason: "not_oom".into(),
            text: "task fw_7f3a_1/a b: FAILED on agt_7f3a_c, not agt_7f3a_c1".into(),
            ..Event::default()
        }
    }

    #[test]
    fn what_an_event_is_about_is_linked() {
        let words = linked(&event().text, &event(), true);
        let expected = [
            Word::text("task "),
            Word::link("a b", "/ui/tasks/fw_7f3a_1/a%20b".into()),
            Word::text(": FAILED on "),
            Word::link("agt_7f3a_c", "/ui/agents/agt_7f3a_c".into()),
            Word::text(", not agt_7f3a_c1"),
        ];
        assert_eq!(words, expected);
        assert_eq!(linked("", &event(), true), []);
        let named = Event { hostname: "node1".into(), ..event() };
        assert_eq!(linked("on agt_7f3a_c (node1)", &named, false), [Word::text("on "), Word::text("node1")]);
    }

    #[test]
    fn new_states_are_sentences() {
        let text = |text: &str| {
            let event = Event { text: text.into(), ..event() };
            words(&event, true).into_iter().map(|word| word.text).collect::<String>()
        };
        assert_eq!(text("task fw_7f3a_1/a b: FAILED after RUNNING, oom: 32MiB"), "a b failed, oom: 32MiB");
        assert_eq!(text("task fw_7f3a_1/a b: FAILED after RUNNING"), "a b failed");
        assert_eq!(text("task fw_7f3a_1/a b: FAILED after RUNNING, exit code 7"), "a b failed, exit code 7");
        assert_eq!(text("task fw_7f3a_1/a b is launched"), "a b is launched");
        assert_eq!(text("agent x reconnected"), "Agent x reconnected");
    }

    #[test]
    fn an_item_is_one_element() {
        let html = event_item(&event(), 0, true);
        assert!(html.starts_with("<li><time") && html.ends_with("</p></li>"), "{html}");
        assert!(html.contains("<span class=\"bad\">") && html.contains(">18 Dec 15:14:09 UTC<"), "{html}");
    }
}
