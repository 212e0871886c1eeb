//! How a task got where it is.

use proffer_records::Event;
use proffer_types::TaskState;

use crate::format::{clock, moment, took};
use crate::lines::{after_name, change, linked};
use crate::look::{self, State};
use crate::words::Word;

/// A state that a task came to.
pub(crate) struct Step {
    pub(crate) state: State,
    pub(crate) at: String,
    /// The time of the first; for the others, how long after the one before.
    pub(crate) time: String,
    pub(crate) text: Vec<Word>,
}

pub(crate) fn steps(timeline: &[Event], now_ms: u64, sees_agents: bool) -> Vec<Step> {
    let mut before = None;
    let step = |event: &Event| {
        let at = moment(&event.at);
        let time = match (before, at) {
            (Some(before), Some(at)) => format!("+ {}", took(at.saturating_sub(before))),
            (_, Some(at)) => clock(at, now_ms),
            _ => String::new(),
        };
        before = at.or(before);
        let state =
            if event.kind.ends_with("KILL_ORDERED") { TaskState::Killing.name() } else { &event.state };
        Step {
            state: look::task(state),
            at: event.at.clone(),
            time,
            text: linked(&detail(event), event, sees_agents),
        }
    };
    timeline.iter().map(step).collect()
}

/// What the text of an event says besides the task's name and its states, which stand above it.
fn detail(event: &Event) -> String {
    let rest = match change(event) {
        Some(rest) => rest.trim_start_matches([',', ':']).to_owned(),
        None if event.kind.ends_with("KILL_ORDERED") => "kill requested".to_owned(),
        None => after_name(event).unwrap_or(&event.text).to_owned(),
    };
    look::capital(rest.trim().trim_start_matches("is ").trim_start_matches("was "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(state: &str, text: &str, at: &str) -> Event {
        Event {
            index: 1,
            ordinal: 0,
            kind: "TASK_STATUS".into(),
            at: at.into(),
            framework_id: Some("fw_1".into()),
            task_id: "web".into(),
            state: state.into(),
            text: text.into(),
            ..Event::default()
        }
    }

    #[test]
    fn what_stands_above_is_not_repeated() {
        let cases = [
            ("STAGING", "task fw_1/web is launched on agt_1 with cpus:1", "Launched on agt_1 with cpus:1"),
            ("RUNNING", "task fw_1/web: RUNNING after STARTING", ""),
            ("FAILED", "task fw_1/web: FAILED after RUNNING, oom: it held 32 MiB", "Oom: it held 32 MiB"),
            ("FAILED", "task fw_1/web: FAILED after RUNNING: gone", "Gone"),
            ("FAILED", "something else", "Something else"),
            ("", "", ""),
        ];
        for (state, text, detail) in cases {
            assert_eq!(super::detail(&event(state, text, "")), detail);
        }
    }

    #[test]
    fn later_steps_say_how_long_they_took() {
        let at = ["2026-12-18T15:14:09Z", "2026-12-18T15:14:09.053Z", "?", "2026-12-18T15:14:13.253Z"];
        let timeline = at.map(|at| event("RUNNING", "", at));
        let times: Vec<String> =
            steps(&timeline, 0, true).into_iter().map(|step| step.time.replace('\u{a0}', " ")).collect();
        assert_eq!(times, ["18 Dec 15:14:09 UTC", "+ 53 ms", "", "+ 4.2 s"]);
    }
}
