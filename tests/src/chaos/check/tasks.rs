//! Compares what the tasks wrote with what the masters reported.

use std::collections::BTreeMap;

use proffer_types::{Reason, TaskState};

use crate::chaos::history::{History, Operation, Outcome, Update, event};

/// Returns the violations. Missing terminal statuses count only if the cluster converged.
pub(super) fn check(history: &History, converged: bool) -> Vec<String> {
    let mut violations = Vec::new();
    let mut events: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (event, task) in history.journal.lines().filter_map(|line| line.split_once(' ')) {
        events.entry(task).or_default().push(event);
    }
    let mut updates: BTreeMap<&str, Vec<&Update>> = BTreeMap::new();
    history.updates.iter().for_each(|update| updates.entry(&update.task).or_default().push(update));

    for (task, events) in &events {
        violations.extend(check_events(events).map(|problem| format!("{problem}: {task}")));
    }
    for call in &history.calls {
        let Operation::Launch(outcome) = call.operation else { continue };
        let task = call.object.as_str();
        let events = events.get(task).map_or(&[][..], Vec::as_slice);
        let mut updates = updates.remove(task).unwrap_or_default();
        // A status can be delivered more than once.
        updates.sort_by_key(|update| update.position);
        updates.dedup();
        let problem = check_launch(outcome, &updates, events, converged);
        violations.extend(problem.map(|problem| format!("{problem}: {task}")));
    }
    violations
}

fn check_events(events: &[&str]) -> Option<&'static str> {
    if events.iter().filter(|event| **event == event::START).count() > 1 {
        return Some("a launch started twice");
    }
    if events.contains(&event::CONTENDED) {
        return Some("an exclusive volume had two writers");
    }
    let mut after_report = events.iter().skip_while(|event| **event != event::REPORTED);
    after_report.any(|event| *event != event::REPORTED).then_some("a task ran after its terminal status")
}

fn check_launch(
    outcome: Outcome<u64>,
    updates: &[&Update],
    events: &[&str],
    converged: bool,
) -> Option<&'static str> {
    let started = events.contains(&event::START);
    if outcome == Outcome::Refused {
        return (started || !updates.is_empty()).then_some("a refused launch took effect");
    }
    let is_valid =
        |pair: &[&Update]| pair[0].position != pair[1].position && pair[0].state.may_become(pair[1].state);
    if !updates.windows(2).all(is_valid) {
        return Some("statuses contradict each other");
    }
    let Some(last) = updates.last().filter(|last| last.state.is_terminal()) else {
        let exists = started || outcome != Outcome::Unknown;
        return (converged && exists).then_some("a launch has no terminal status");
    };
    match last.state {
        // No fault deletes an agent's checkpoint.
        _ if last.reason == Reason::LaunchLost => Some("an agent lost a launch"),
        TaskState::Finished if !events.contains(&event::END) => {
            Some("a FINISHED task did not run to its end")
        }
        TaskState::Dropped | TaskState::Error if started => {
            Some("a task that was reported as never started ran")
        }
        _ => None,
    }
}
