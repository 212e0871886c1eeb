//! Order and limits of preparing launches. What must hold under faults is checked by the simulator.

use proffer_types::{FrameworkId, Reason};

use super::*;

const INSTANCE: InstanceId = InstanceId(1);

/// Makes at once what is quick, and leaves the rest to the test.
#[derive(Default)]
struct Desk {
    now: u64,
    is_full: bool,
    effects: Vec<Effect>,
}

impl Facts for Desk {
    fn now_ms(&self) -> u64 {
        self.now
    }

    fn unix_ms(&self) -> u64 {
        0
    }

    fn recorded(&self, _: InstanceId, _: LaunchId) -> Recorded {
        Recorded::Nothing
    }

    fn population(&self, _: LaunchId) -> Option<usize> {
        Some(0)
    }

    fn counters(&self, _: LaunchId) -> Counters {
        Counters::default()
    }
}

impl Host for Desk {
    fn perform(&mut self, effect: Effect) -> Option<Input> {
        self.effects.push(effect.clone());
        match effect {
            Effect::Make { launch, need: need @ Need::Sandbox } if self.is_full => {
                let unfit = Unfit { reason: Reason::LaunchFailed, message: "full".into(), no_room: true };
                Some(Input::Made { launch, need, result: Err(unfit) })
            }
            Effect::Make { launch, need } if !need.is_slow() => Some(made(launch.0, need)),
            Effect::Release { launch, need: Need::Cgroup } => {
                Some(Input::CgroupReleased { launch, is_gone: true })
            }
            _ => None,
        }
    }
}

struct Story {
    node: Node,
    desk: Desk,
}

impl Story {
    /// With a supervisor that is up.
    fn new() -> Self {
        let (supervisor_idle_ms, supervisor_answers_ms) = (u64::MAX, u64::MAX);
        let config = Config {
            isolation: "linux",
            trusts_supervisor: false,
            supervisor_idle_ms,
            supervisor_answers_ms,
        };
        let mut story = Self { node: Node::new(config), desk: Desk::default() };
        story.hear(Input::TrySupervisor { instance: INSTANCE, framework: FrameworkId(1) });
        story.hear(Input::Listed { instance: INSTANCE, launches: BTreeMap::new(), is_outdated: false });
        story
    }

    fn hear(&mut self, input: Input) -> Vec<Effect> {
        self.node.handle(input, &mut self.desk);
        std::mem::take(&mut self.desk.effects)
    }

    fn launch(&mut self, ids: &[u64], more: &[Need]) -> Vec<Effect> {
        let needs = || [Need::Cgroup, Need::Sandbox].iter().chain(more).copied().collect();
        let members =
            ids.iter().map(|id| Request { launch: LaunchId(*id), needs: needs(), memory_bytes: 0 }).collect();
        self.hear(Input::Launch { instance: INSTANCE, new_for: None, members })
    }
}

fn made(id: u64, need: Need) -> Input {
    Input::Made { launch: LaunchId(id), need, result: Ok(()) }
}

fn make(id: u64, need: Need) -> Effect {
    Effect::Make { launch: LaunchId(id), need }
}

fn send(id: u64) -> Effect {
    Effect::Deliver { instance: INSTANCE, launches: vec![LaunchId(id)] }
}

#[test]
fn few_launches_copy_downloads_at_once_and_others_pass_them() {
    let mut story = Story::new();
    let begun = (1..=100).filter(|id| !story.launch(&[*id], &[Need::Downloads]).is_empty());
    assert_eq!(begun.collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    assert_eq!(story.launch(&[101], &[]), [make(101, Need::Cgroup), make(101, Need::Sandbox), send(101)]);
    let next = [send(3), make(6, Need::Cgroup), make(6, Need::Sandbox), make(6, Need::Downloads)];
    assert_eq!(story.hear(made(3, Need::Downloads)), next);
}

#[test]
fn a_group_is_sent_whole_and_in_its_order() {
    let mut story = Story::new();
    story.launch(&[1, 2], &[Need::Root]);
    assert_eq!(story.hear(made(2, Need::Root)), []);
    assert_eq!(
        story.hear(made(1, Need::Root)),
        [Effect::Deliver { instance: INSTANCE, launches: vec![LaunchId(1), LaunchId(2)] }]
    );
}

#[test]
fn nothing_is_made_while_the_connection_is_full() {
    let mut story = Story::new();
    story.hear(Input::Congested { instance: INSTANCE, is_full: true });
    assert_eq!([story.launch(&[1], &[]), story.launch(&[2], &[])], [[], []]);
    let in_turn = [1, 2].map(|id| [make(id, Need::Cgroup), make(id, Need::Sandbox), send(id)]);
    assert_eq!(story.hear(Input::Congested { instance: INSTANCE, is_full: false }), in_turn.concat());
}

#[test]
fn all_launches_wait_for_room_side_by_side_and_not_for_ever() {
    let mut story = Story::new();
    story.desk.is_full = true;
    assert!((1..=20).all(|id| story.launch(&[id], &[]).contains(&Effect::MakeRoom)));
    let mut failed_at = |now| {
        story.desk.now = now;
        story
            .hear(Input::Time)
            .iter()
            .filter(|it| matches!(it, Effect::Tell(Event::LaunchFailed { .. })))
            .count()
    };
    assert_eq!([failed_at(9_500), failed_at(10_000)], [0, 20]);
}

#[test]
fn a_launch_that_has_not_left_is_killed_at_once_and_keeps_no_user_ids() {
    let launch = LaunchId(1);
    let stays = Input::NotDelivered { instance: INSTANCE, launches: vec![launch] };
    let returns = Input::Dead { instance: INSTANCE, complaint: None };
    for (needs, trouble) in [(&[][..], stays), (&[Need::Root], returns)] {
        let mut story = Story::new();
        story.launch(&[1], needs);
        story.hear(trouble);
        let mut effects = story.hear(Input::Kill { launch, grace_ms: 0 });
        let Some(Effect::Tell(Event::LaunchFailed { reason, .. })) = effects.last() else {
            panic!("{effects:?}")
        };
        assert_eq!(*reason, Reason::KilledDuringLaunch);
        effects.extend(needs.iter().flat_map(|need| story.hear(made(1, *need))));
        assert!(effects.contains(&Effect::Release { launch, need: Need::Cgroup }), "{effects:?}");
    }
}

#[test]
fn nobody_has_killed_a_group_that_its_supervisor_refuses() {
    let mut story = Story::new();
    story.launch(&[1, 2], &[]);
    for (id, expected) in [(1, Reason::LaunchFailed), (2, Reason::GroupNotStarted)] {
        let effects = story.hear(Input::Refused { launch: LaunchId(id), reason: String::new() });
        let is_told = |it: &Effect| matches!(it, Effect::Tell(Event::LaunchFailed { reason, .. }) if *reason == expected);
        assert!(effects.iter().any(is_told), "{effects:?}");
    }
}

#[test]
fn the_rest_of_a_group_that_has_failed_is_not_sent_again() {
    let mut story = Story::new();
    story.launch(&[1, 2], &[]);
    // The supervisor's refusal of the first member was lost with the connection.
    let launches = [(LaunchId(2), Listed::Ended(Outcome::Failed(Failure::default())))].into();
    let effects = story.hear(Input::Listed { instance: INSTANCE, launches, is_outdated: false });
    assert!(!effects.contains(&send(1)), "{effects:?}");
    assert!(effects.contains(&Effect::Tell(Event::NotStarted { launch: LaunchId(1) })), "{effects:?}");
}

#[test]
fn a_network_that_was_not_listed_goes_before_the_end_is_told() {
    let (mut story, launch) = (Story::new(), LaunchId(1));
    let known = vec![Known {
        launch,
        framework: FrameworkId(1),
        instance: InstanceId(2),
        memory_bytes: 0,
        started: true,
        ended: false,
    }];
    let effects = story.hear(Input::Recover { known, found: Found::default() });
    let released = effects.iter().position(|it| *it == Effect::Release { launch, need: Need::Network });
    let told = effects.iter().position(|it| matches!(it, Effect::Tell(Event::Ended { .. })));
    assert!(released.is_some() && released < told, "{effects:?}");
}

#[test]
fn a_supervisor_is_told_to_end_once() {
    let mut story = Story::new();
    let ends = Effect::Send { instance: INSTANCE, order: Order::Shutdown };
    assert!(story.hear(Input::Retire(INSTANCE)).contains(&ends));
    assert_eq!(story.hear(Input::Retire(INSTANCE)), []);
}
