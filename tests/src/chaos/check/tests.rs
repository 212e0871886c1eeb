//! Each rule of the checker, with a history that breaks it.

use proffer_types::Reason;

use super::*;
use crate::chaos::Kind;
use crate::chaos::history::{ABSENT, Call, Record, Update};

fn call(object: &str, operation: Operation, start_us: u64, end_us: u64) -> Call {
    let unknown = matches!(
        operation,
        Operation::Write { outcome: Outcome::Unknown, .. } | Operation::Launch(Outcome::Unknown)
    );
    Call { object: object.into(), operation, start_us, end_us: (!unknown).then_some(end_us) }
}

fn write(value: u64, expect: Option<u64>, outcome: Outcome<()>) -> Operation {
    Operation::Write { value, expect, outcome }
}

fn put(value: u64) -> Operation {
    write(value, None, Outcome::Done(()))
}

fn found(launch: u64, terminal: bool) -> Operation {
    Operation::GetTask(Some(Record { launch, terminal }))
}

fn update(task: &str, seq: u32, state: TaskState) -> Update {
    Update { task: task.into(), position: (0, seq), state, reason: Reason::None }
}

/// A valid history in which enough has happened.
fn valid() -> History {
    let mut history = History {
        faults: Kind::ALL.map(|(kind, _)| (kind, 1)).into(),
        kinds: Kind::of_run(true),
        ..History::default()
    };
    for n in 1..=COUNT_MIN as u64 {
        let (task, at) = (format!("t{n}"), n * 10);
        history.calls.extend([
            call("key", put(n), at, at + 1),
            call("key", Operation::Read(n), at + 2, at + 3),
            call(&task, Operation::Launch(Outcome::Done(n)), at, at + 1),
            call(&task, found(n, false), at + 2, at + 3),
        ]);
        history.updates.extend([update(&task, 1, TaskState::Running), update(&task, 2, TaskState::Finished)]);
        history.journal += &format!("start {task}\nlocked {task}\nend {task}\nreported {task}\n");
        history.rows_acknowledged.insert(n);
    }
    history.rows_stored = Some(history.rows_acknowledged.clone());
    history
}

fn violations(change: impl FnOnce(&mut History)) -> Vec<String> {
    let mut history = valid();
    change(&mut history);
    check(&history)
}

/// Whether these operations, one after the other, are linearizable.
fn sequence(operations: &[Operation]) -> bool {
    let calls = (0..).zip(operations).map(|(n, operation)| call("x", *operation, 2 * n, 2 * n + 1));
    linearizable::check(&Vec::from_iter(calls)).is_empty()
}

/// The violations after one more launch, with these states and journal events.
fn with_launch(outcome: Outcome<u64>, states: &[TaskState], events: &[&str]) -> Vec<String> {
    violations(|history| {
        history.calls.push(call("x", Operation::Launch(outcome), 0, 1));
        history.updates.extend((1..).zip(states).map(|(seq, state)| update("x", seq, *state)));
        events.iter().for_each(|event| history.journal += &format!("{event} x\n"));
    })
}

#[test]
fn a_valid_history_passes_even_with_redelivered_statuses() {
    assert_eq!(violations(|history| history.updates.extend(history.updates.clone())), [""; 0]);
}

#[test]
fn a_stale_read_is_named_unless_it_overlaps_the_write() {
    let stale = |start_us| violations(|it| it.calls.push(call("key", Operation::Read(1), start_us, 35)));
    assert_eq!(stale(22), ["not linearizable: key: Read(1), called at 22 us"]);
    assert_eq!(stale(21), [""; 0]);
}

#[test]
fn writes_follow_their_conditions() {
    let (done, read) = (Outcome::Done(()), Operation::Read);
    assert!(sequence(&[put(1), write(2, Some(1), done), write(3, Some(1), Outcome::Conflict), read(2)]));
    assert!(sequence(&[put(1), write(ABSENT, Some(1), done), read(ABSENT), write(2, Some(ABSENT), done)]));
    assert!(!sequence(&[put(1), read(ABSENT)]));
    assert!(!sequence(&[put(1), write(2, Some(1), done), write(3, Some(1), done)]));
    assert!(!sequence(&[put(1), write(2, Some(1), Outcome::Conflict)]));
    assert!(!sequence(&[write(1, None, Outcome::Refused), read(1)]));
}

#[test]
fn a_write_without_a_response_takes_effect_at_most_once() {
    let (unknown, read) = (write(2, None, Outcome::Unknown), Operation::Read);
    assert!(sequence(&[put(1), unknown, read(1)]));
    assert!(sequence(&[put(1), unknown, put(3), read(3), read(2)]));
    assert!(!sequence(&[put(1), unknown, read(2), put(3), read(2)]));
    assert!(!sequence(&[put(1), write(2, Some(9), Outcome::Unknown), read(2)]));
}

#[test]
fn reads_of_a_task_agree_with_its_launch() {
    let (launch, missing) = (Operation::Launch, Operation::GetTask(None));
    assert!(sequence(&[missing, launch(Outcome::Done(7)), found(7, false), found(7, true)]));
    assert!(sequence(&[launch(Outcome::Unknown), missing, found(7, false)]));
    assert!(!sequence(&[launch(Outcome::Done(7)), missing]));
    assert!(!sequence(&[launch(Outcome::Done(7)), found(8, false)]));
    assert!(!sequence(&[launch(Outcome::Done(7)), found(7, true), found(7, false)]));
    assert!(!sequence(&[launch(Outcome::Refused), found(7, false)]));
}

#[test]
fn the_journal_must_agree_with_the_statuses() {
    use TaskState::{Dropped, Failed, Finished, Running};
    let done = Outcome::Done(9);
    let cases: [(_, &[TaskState], &[&str], _); 9] = [
        (done, &[Finished], &["start", "start", "end"], "a launch started twice"),
        (done, &[Finished], &["start", "contended", "end"], "an exclusive volume had two writers"),
        (done, &[Failed], &["start", "reported", "end"], "a task ran after its terminal status"),
        (Outcome::Refused, &[], &["start"], "a refused launch took effect"),
        (done, &[Failed, Running], &["start"], "statuses contradict each other"),
        (done, &[], &[], "a launch has no terminal status"),
        (Outcome::Unknown, &[Running], &["start"], "a launch has no terminal status"),
        (done, &[Finished], &["start"], "a FINISHED task did not run to its end"),
        (done, &[Dropped], &["start"], "a task that was reported as never started ran"),
    ];
    for (outcome, states, events, expected) in cases {
        assert_eq!(with_launch(outcome, states, events), [format!("{expected}: x")]);
    }
    assert_eq!(with_launch(Outcome::Unknown, &[], &[]), [""; 0]);
    assert_eq!(violations(|it| it.updates[1].reason = Reason::LaunchLost), ["an agent lost a launch: t1"]);
}

#[test]
fn a_lost_row_is_a_violation_and_an_unacknowledged_one_is_not() {
    assert_eq!(violations(|it| it.rows_stored = Some((1..99).collect())), [""; 0]);
    let lost = violations(|it| it.rows_stored = Some((3..99).collect()));
    assert_eq!(lost, ["the database lost 2 acknowledged rows, first 1"]);
}

#[test]
fn a_run_in_which_too_little_happened_fails() {
    let empty =
        History { rows_stored: Some(BTreeSet::new()), kinds: Kind::of_run(true), ..History::default() };
    assert_eq!(check(&empty).len(), counts(&empty).len() + Kind::ALL.len());
    assert_eq!(
        violations(|it| _ = it.faults.remove(&Kind::Partition)),
        ["too little happened: no partition"]
    );
    assert_eq!(violations(|it| it.rows_stored = None), ["the run ended before the cluster converged"]);
}
