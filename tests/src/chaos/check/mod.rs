//! The checker: a pure function from a run's history to its violations.

mod linearizable;
mod tasks;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::TaskState;

use super::history::{History, Operation, Outcome, event};

/// A run with less than this of any [count](counts) has shown nothing.
const COUNT_MIN: usize = 5;

/// Returns all violations.
pub(super) fn check(history: &History) -> Vec<String> {
    let mut violations = linearizable::check(&history.calls);
    violations.extend(tasks::check(history, history.rows_stored.is_some()));
    let Some(stored) = &history.rows_stored else {
        violations.push("the run ended before the cluster converged".into());
        return violations;
    };
    let lost: Vec<&u64> = history.rows_acknowledged.difference(stored).collect();
    if let Some(first) = lost.first() {
        violations.push(format!("the database lost {} acknowledged rows, first {first}", lost.len()));
    }
    for (what, count) in counts(history).into_iter().filter(|(_, count)| *count < COUNT_MIN) {
        violations.push(format!("too little happened: {count} {what}"));
    }
    for kind in history.kinds.iter().filter(|kind| !history.faults.contains_key(kind)) {
        violations.push(format!("too little happened: no {}", kind.name()));
    }
    violations
}

/// How many operations of each kind succeeded.
pub(super) fn counts(history: &History) -> BTreeMap<&'static str, usize> {
    let calls = |is: fn(&Operation) -> bool| history.calls.iter().filter(|call| is(&call.operation)).count();
    let events = |event| history.journal.lines().filter(|line| line.starts_with(event)).count();
    let finished = history.updates.iter().filter(|update| update.state == TaskState::Finished);
    BTreeMap::from([
        ("state_reads", calls(|it| matches!(it, Operation::Read(_)))),
        ("state_writes", calls(|it| matches!(it, Operation::Write { outcome: Outcome::Done(()), .. }))),
        ("launches", calls(|it| matches!(it, Operation::Launch(Outcome::Done(_))))),
        ("task_reads", calls(|it| matches!(it, Operation::GetTask(_)))),
        ("task_starts", events(event::START)),
        ("tasks_finished", BTreeSet::from_iter(finished.map(|update| &update.task)).len()),
        ("volume_locks", events(event::LOCKED)),
        ("database_rows", history.rows_acknowledged.len()),
    ])
}
