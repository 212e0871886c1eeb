//! Tasks in another task's network.

use super::*;

fn launch(seq: u64, launch: u64, change: impl FnOnce(&mut LaunchOrder, &mut TaskSpec)) -> Vec<AgentOrder> {
    let mut order = order(seq, launch);
    let mut spec = TaskSpec::clone(&order.spec);
    change(&mut order, &mut spec);
    vec![AgentOrder::Launch(Box::new(LaunchOrder { spec: Arc::new(spec), ..order }))]
}

fn owner(_: &mut LaunchOrder, spec: &mut TaskSpec) {
    spec.discovery.names = vec!["vpn".into()];
}

fn guest(_: &mut LaunchOrder, spec: &mut TaskSpec) {
    spec.options.network_of = "vpn".into();
}

fn state(story: &Story, launch: u64) -> Option<TaskState> {
    Some(story.core.launch(LaunchId(launch))?.status?.state)
}

#[test]
fn a_guest_joins_only_a_running_task_of_its_framework_and_role() {
    for (role, framework, has_started, joins) in
        [("*", 1, true, true), ("*", 1, false, false), ("ads", 1, true, false), ("*", 2, true, false)]
    {
        let mut story = Story::open();
        let other = |order: &mut LaunchOrder, spec: &mut TaskSpec| {
            (order.role, order.framework) = (Role::new(role).unwrap(), FrameworkId(framework));
            owner(order, spec);
        };
        story.orders(5, launch(1, 100, other));
        if has_started {
            story.event(started(100));
        }
        story.orders(5, launch(2, 101, guest));
        assert_eq!(
            state(&story, 101),
            (!joins).then_some(TaskState::Dropped),
            "{role} {framework} {has_started}"
        );
    }
}

#[test]
fn a_guest_ends_with_its_owner_and_not_with_a_newer_one() {
    let mut story = Story::open();
    for (seq, id, kind) in [(1, 100, owner as fn(&mut _, &mut _)), (2, 101, owner), (3, 102, guest)] {
        story.orders(5, launch(seq, id, kind));
        story.event(started(id));
    }
    story.event(ended(101, end(Some(1), None)));
    assert_eq!(state(&story, 102), Some(TaskState::Running));
    let effects = story.event(ended(100, end(Some(1), None)));
    assert_eq!(state(&story, 102), Some(TaskState::Killing));
    // Otherwise a crash between the two would leave the guest running.
    assert!(effects[0].starts_with("write kill 102"), "{effects:?}");
}
