//! The machine shuts down.

use proffer_types::ExecutorId;
use proffer_types::event::Group;
use proffer_types::executor::ExecutorUpdate;

use super::*;

/// A server (1) with a sidecar (2), and a batch task (3).
fn with_server(delay_ms: u64) -> Story {
    let mut story = Story::open();
    let group = Some(Group { first: LaunchId(1), size: 2 });
    let mut orders = [1, 2].map(|n| LaunchOrder { group, ..order(n, n) });
    Arc::make_mut(&mut orders[0].spec).traffic.shutdown_delay_ms = delay_ms;
    story.orders(5, vec![AgentOrder::LaunchGroup(orders.into())]);
    story.launch(3, 3);
    (1..=3).for_each(|n| drop(story.event(started(n))));
    story
}

fn kills_at(story: &mut Story, now_ms: u64) -> Vec<String> {
    story.core.on_time(now_ms, 0);
    story.effects().into_iter().filter(|effect| effect.starts_with("kill ")).collect()
}

fn result(story: &Story, launch: u64) -> (TaskState, Reason) {
    let status = story.core.launch(LaunchId(launch)).unwrap().status.unwrap();
    (status.state, status.reason)
}

#[test]
fn traffic_gets_its_delay_but_at_most_ten_seconds() {
    for (delay_ms, has_master, stop_ms) in
        [(4_000, true, 4_000), (300_000, true, 10_000), (4_000, false, 10_000)]
    {
        let mut story = with_server(delay_ms);
        story.core.on_shutdown();
        assert_eq!(kills_at(&mut story, 0), ["kill 3 3000"]);
        assert_eq!(result(&story, 1), (TaskState::Killing, Reason::HostRebooted));
        if has_master {
            story.attach(5);
            story.orders(5, vec![confirm(1, 2)]);
        }
        assert!(kills_at(&mut story, stop_ms - 1).is_empty());
        assert_eq!(story.core.deadline_ms(), Some(stop_ms));
        assert_eq!(kills_at(&mut story, stop_ms), ["kill 2 3000", "kill 1 3000"]);
        assert!(!story.core.has_shut_down());
        kills_at(&mut story, 43_000);
        assert!(story.core.has_shut_down(), "processes that survive SIGKILL do not hold the machine");
    }
}

#[test]
fn only_work_that_completed_before_its_signal_is_a_success() {
    let mut story = with_server(0);
    story.core.on_shutdown();
    story.attach(5);
    story.event(Event::Health { problem: None });
    assert!(story.core.problem().is_some());
    story.launch(4, 4);
    story.event(ended(1, End { kill_sent: KillSent::Term, ..end(Some(0), None) }));
    story.event(ended(2, end(Some(1), None)));
    story.event(ended(3, end(Some(0), None)));
    let stopped = (TaskState::Failed, Reason::HostRebooted);
    assert_eq!(
        [1, 2, 3, 4].map(|launch| result(&story, launch)),
        [stopped, stopped, (TaskState::Finished, Reason::None), (TaskState::Dropped, Reason::HostRebooted)]
    );
    assert!(!story.core.has_shut_down());
    kills_at(&mut story, 3_000);
    assert!(story.core.has_shut_down());
}

#[test]
fn an_earlier_exit_or_kill_keeps_its_reason() {
    let mut story = with_server(0);
    story.orders(5, vec![kill(4, 1, 9_000)]);
    story.restart();
    story.core.on_shutdown();
    story.effects();
    story.event(ended(3, end(Some(1), None)));
    assert!(story.event(Event::Recovered).contains(&"kill 1 9000".to_owned()));
    story.event(ended(1, End { kill_sent: KillSent::Term, ..end(Some(0), None) }));
    assert_eq!([1, 3].map(|launch| result(&story, launch).1), [Reason::KillRequested, Reason::ExitCode]);
}

#[test]
fn an_executor_gets_the_time_of_its_tasks() {
    let mut story = Story::open();
    let executor = LaunchOrder { kind: LaunchKind::Executor(ExecutorId::new("ex").unwrap()), ..order(1, 1) };
    let mut task = LaunchOrder { kind: LaunchKind::TaskOf(LaunchId(1)), ..order(2, 2) };
    Arc::make_mut(&mut task.spec).kill_grace_ms = 60_000;
    story.orders(5, [executor, task].map(|it| AgentOrder::Launch(Box::new(it))).into());
    story.event(started(1));
    story.core.on_executor_subscribed(LaunchId(1), 1, &[]).unwrap();
    story.effects();
    story.core.on_shutdown();
    assert!(story.effects().contains(&"shut down 1 60000".to_owned()));
    let finished = ExecutorUpdate::new(LaunchId(2), 1, TaskState::Finished);
    story.core.on_executor_updates(LaunchId(1), vec![finished], true).unwrap();
    assert_eq!(result(&story, 2), (TaskState::Failed, Reason::HostRebooted));
}
