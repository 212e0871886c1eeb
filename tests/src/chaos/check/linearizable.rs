//! Linearizability of the calls, with the Wing-Gong-Lowe checker of `todc-utils`.
//!
//! A history is linearizable if that of each object is, so every key and task is checked alone. The workload keeps
//! those histories short.

use std::collections::BTreeMap;

use todc_utils::{Action, History, Specification, WGLChecker};

use crate::chaos::history::{ABSENT, Call, Operation, Outcome, Record};

/// The sequential specification of a key, and of a task.
struct Model;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    Absent,
    Value(u64),
    /// A task whose launch had no response, so that its launch id is not known yet.
    Launched,
    Task(Record),
}

fn holding(value: u64) -> State {
    if value == ABSENT { State::Absent } else { State::Value(value) }
}

impl Specification for Model {
    type State = State;
    type Operation = Operation;

    fn init() -> State {
        State::Absent
    }

    fn apply(operation: &Operation, &state: &State) -> (bool, State) {
        match *operation {
            Operation::Read(value) => (state == holding(value), state),
            Operation::Write { value, expect, outcome } => {
                let matches = expect.is_none_or(|expected| state == holding(expected));
                match outcome {
                    Outcome::Done(()) => (matches, holding(value)),
                    Outcome::Conflict => (!matches, state),
                    Outcome::Unknown if matches => (true, holding(value)),
                    Outcome::Unknown | Outcome::Refused => (true, state),
                }
            }
            Operation::Launch(Outcome::Done(launch)) => {
                (state == State::Absent, State::Task(Record { launch, terminal: false }))
            }
            Operation::Launch(Outcome::Unknown) => (state == State::Absent, State::Launched),
            Operation::Launch(Outcome::Refused | Outcome::Conflict) => (true, state),
            Operation::GetTask(None) => (state == State::Absent, state),
            // A task terminates without a call, so the read that first sees that is the transition.
            Operation::GetTask(Some(seen)) => match state {
                State::Task(known) => {
                    (known.launch == seen.launch && (seen.terminal || !known.terminal), State::Task(seen))
                }
                _ => (state == State::Launched, State::Task(seen)),
            },
        }
    }
}

/// Returns one violation for each object whose history is not linearizable.
pub(super) fn check(calls: &[Call]) -> Vec<String> {
    let mut objects: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
    calls.iter().for_each(|call| objects.entry(&call.object).or_default().push(call));
    let violation = |(object, mut calls): (&str, Vec<&Call>)| {
        if is_linearizable(&calls, u64::MAX) {
            return None;
        }
        // Every prefix of a linearizable history is linearizable, so bisection finds the first impossible response.
        calls.sort_by_key(|call| call.end_us.unwrap_or(u64::MAX));
        let first = calls.partition_point(|call| is_linearizable(&calls, call.end_us.unwrap_or(u64::MAX)));
        let Call { operation, start_us, .. } = calls[first];
        Some(format!("not linearizable: {object}: {operation:?}, called at {start_us} us"))
    };
    objects.into_iter().filter_map(violation).collect()
}

/// Checks the history as it was at `now_us`.
fn is_linearizable(calls: &[&Call], now_us: u64) -> bool {
    let mut actions = Vec::new();
    for (process, call) in calls.iter().enumerate().filter(|(_, call)| call.start_us <= now_us) {
        // A call without a response returns after all others, where its effect is the same as none.
        let (operation, end_us) = match (call.operation, call.end_us.filter(|end_us| *end_us <= now_us)) {
            (operation, Some(end_us)) => (operation, end_us),
            (Operation::Write { value, expect, .. }, None) => {
                (Operation::Write { value, expect, outcome: Outcome::Unknown }, u64::MAX)
            }
            (Operation::Launch(_), None) => (Operation::Launch(Outcome::Unknown), u64::MAX),
            (Operation::Read(_) | Operation::GetTask(_), None) => continue,
        };
        actions.push((call.start_us, process, Action::Call(operation)));
        actions.push((end_us, process, Action::Response(operation)));
    }
    // Calls sort before responses of the same microsecond, which makes the two concurrent.
    actions.sort_by_key(|(time, _, action)| (*time, matches!(action, Action::Response(_))));
    let actions = actions.into_iter().map(|(_, process, action)| (process, action)).collect();
    WGLChecker::<Model>::is_linearizable(History::from_actions(actions))
}
