//! Frameworks that answer, slowly or not at all, side by side.

use std::collections::VecDeque;

use proffer_types::call::Call;
use proffer_types::command::Ack;
use proffer_types::event::{FrameworkEvent, Reply};
use proffer_types::{LaunchId, Offer, Resources, TaskState};

use crate::harness::{Harness, TestAgent, TestFramework};

/// How often everybody looks at what has come (milliseconds).
const STEP_MS: u64 = 50;
const TASK_MS: u64 = 1_000;

/// How a framework deals with its offers.
#[derive(Clone, Copy, PartialEq)]
enum Manner {
    /// It never answers.
    Silent,
    /// It launches what fits, up to so many tasks in all.
    Works { tasks: usize },
    /// It thinks about one offer after the other, and then launches one task. Offers that were withdrawn meanwhile are
    /// dropped from its queue, or not.
    Slow { thinks_ms: u64, heeds_rescinds: bool },
}

struct Player {
    framework: TestFramework,
    manner: Manner,
    task: &'static str,
    queue: VecDeque<Offer>,
    thinks_until: Option<u64>,
    /// When each launch ends, and where it is.
    running: Vec<(u64, LaunchId, usize)>,
    launched: Vec<u64>,
    ended: usize,
}

struct Stage {
    h: Harness,
    agents: Vec<TestAgent>,
    players: Vec<Player>,
}

impl Stage {
    fn new(agents: usize) -> Self {
        let mut h = Harness::new();
        let agents = (0..agents).map(|_| h.agent("cpus:4;mem:4GiB;ports:[1-100]")).collect();
        Self { h, agents, players: Vec::new() }
    }

    /// A framework joins; returns its place.
    fn join(&mut self, manner: Manner, task: &'static str) -> usize {
        let framework = self.h.framework(&["*"]);
        self.players.push(Player {
            framework,
            manner,
            task,
            queue: VecDeque::new(),
            thinks_until: None,
            running: Vec::new(),
            launched: Vec::new(),
            ended: 0,
        });
        self.players.len() - 1
    }

    fn join_silent(&mut self, count: usize) {
        for _ in 0..count {
            self.join(Manner::Silent, "");
        }
    }

    /// Lets time go on until `done`, for `limit_ms` at most; returns how long it took.
    fn play(&mut self, limit_ms: u64, done: impl Fn(&Self) -> bool) -> Option<u64> {
        let begun = self.h.now;
        while self.h.now < begun + limit_ms {
            self.h.pass(STEP_MS);
            if self.h.now % 10_000 < STEP_MS {
                let connections: Vec<_> = self.agents.iter().map(|agent| agent.connection).collect();
                connections
                    .into_iter()
                    .for_each(|connection| self.h.tell(Call::AgentAlive { connection, ping: 0 }));
            }
            (0..self.players.len()).for_each(|at| self.act(at));
            if done(self) {
                return Some(self.h.now - begun);
            }
        }
        None
    }

    fn act(&mut self, at: usize) {
        let Self { h, agents, players } = self;
        let player = &mut players[at];
        let now = h.now;
        for event in h.take_events(&player.framework) {
            match event {
                FrameworkEvent::Offers(offers) => player.queue.extend(offers),
                FrameworkEvent::Rescind(ids) => {
                    let heeds = !matches!(player.manner, Manner::Slow { heeds_rescinds: false, .. });
                    player.queue.retain(|offer| !heeds || !ids.contains(&offer.id));
                }
                _ => {}
            }
        }
        let (over, running): (Vec<_>, Vec<_>) =
            std::mem::take(&mut player.running).into_iter().partition(|(end, ..)| *end <= now);
        player.running = running;
        for (_, launch, agent) in over {
            h.status(&agents[agent], launch, 1, TaskState::Finished);
            let call = player.framework.call_id();
            h.call(Call::Acknowledge { call, acks: vec![Ack { launch, master_seq: 0, task_seq: 1 }] });
            player.ended += 1;
        }
        match player.manner {
            Manner::Silent => {}
            Manner::Works { tasks } => {
                while let Some(offer) = player.queue.pop_front() {
                    player.launch(h, agents, &offer, tasks);
                }
            }
            Manner::Slow { thinks_ms, .. } => match player.thinks_until {
                None if !player.queue.is_empty() => player.thinks_until = Some(now + thinks_ms),
                Some(until) if until <= now => {
                    player.thinks_until = None;
                    if let Some(offer) = player.queue.pop_front() {
                        let most = player.launched.len() + 1;
                        player.launch(h, agents, &offer, most);
                    }
                }
                _ => {}
            },
        }
    }
}

impl Player {
    /// Launches what fits in an offer, until there were `most` in all; declines one of no use.
    fn launch(&mut self, h: &mut Harness, agents: &[TestAgent], offer: &Offer, most: usize) {
        let need = Resources::parse(self.task).expect("resources");
        let mut left = offer.resources.clone();
        let mut names = Vec::new();
        while self.launched.len() + names.len() < most && left.sub(&need).is_ok() {
            names.push(format!("t{}-{}", self.framework.seq, names.len()));
        }
        if names.is_empty() {
            h.call(self.framework.decline(std::slice::from_ref(offer), 5_000));
            return;
        }
        let tasks: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), self.task)).collect();
        let reply = h.call(self.framework.accept(&[offer.id], &tasks, 5_000));
        // The offer may have been recalled.
        let Ok(Reply::Accepted(answer)) = &h.answers[&reply] else { return };
        let agent = agents.iter().position(|agent| agent.id == offer.agent).expect("an agent of ours");
        for n in 0..names.len() as u64 {
            self.running.push((h.now + TASK_MS, LaunchId(answer.first_launch.0 + n), agent));
            self.launched.push(h.now);
        }
    }
}

const TASK: &str = "cpus:1;mem:512MiB";

/// How long 40 tasks take beside these many silent frameworks that were there `before_ms` earlier.
fn forty_tasks(agents: usize, silent: usize, before_ms: u64) -> u64 {
    let mut stage = Stage::new(agents);
    stage.join_silent(silent);
    stage.play(before_ms, |_| false);
    let worker = stage.join(Manner::Works { tasks: 40 }, TASK);
    let took = stage.play(100_000, |stage| stage.players[worker].ended == 40);
    took.unwrap_or_else(|| panic!("{} of 40 ended", stage.players[worker].ended))
}

#[test]
fn silent_frameworks_do_not_starve_one_that_works() {
    for agents in [1, 2] {
        let alone = forty_tasks(agents, 0, 0);
        for before_ms in [0, 500, 2_000, 20_000, 32_000, 45_000, 100_000, 250_000] {
            let beside = forty_tasks(agents, 6, before_ms);
            assert!(
                beside <= 2 * alone + 5_000,
                "{agents} agents, silent ones {before_ms} ms earlier: {beside} ms, alone {alone}"
            );
        }
    }
}

/// It may take a second for each that is found out; many new ones share three seconds.
#[test]
fn who_answers_gets_its_share_within_five_seconds() {
    for (agents, silent) in [(1, 1), (1, 6), (1, 12), (2, 20), (4, 6)] {
        for before_ms in [0, 700, 40_000] {
            let mut stage = Stage::new(agents);
            stage.join_silent(silent);
            stage.play(before_ms, |_| false);
            // Long tasks: nothing comes back.
            let worker = stage.join(Manner::Works { tasks: 1_000 }, TASK);
            let share = (4 * agents).div_ceil(silent + 1).max(1);
            let took = stage.play(5_000, |stage| stage.players[worker].launched.len() >= share);
            assert!(took.is_some(), "{agents} agents, {silent} silent, {before_ms} ms earlier");
        }
    }
}

/// Times at which a framework that needs 20 s for each answer launched something in 200 s.
fn slow_launches(agents: usize, heeds_rescinds: bool, silent: usize, busy: usize) -> Vec<u64> {
    let mut stage = Stage::new(agents);
    stage.join_silent(silent);
    for _ in 0..busy {
        stage.join(Manner::Works { tasks: usize::MAX }, TASK);
    }
    let slow = stage.join(Manner::Slow { thinks_ms: 20_000, heeds_rescinds }, TASK);
    stage.play(200_000, |_| false);
    std::mem::take(&mut stage.players[slow].launched)
}

#[test]
fn who_needs_twenty_seconds_for_each_answer_still_launches() {
    for agents in [1, 2] {
        for (silent, busy) in [(0, 0), (6, 0), (0, 1), (6, 1), (0, 3)] {
            let launches = slow_launches(agents, false, silent, busy);
            assert!(
                launches.len() >= 3 && launches[0] <= 65_000,
                "{agents} agents, {silent} silent, {busy} busy: launched at {launches:?}"
            );
        }
    }
}

/// It never answers a recalled offer, so nothing shows how long it needs but a trial.
#[test]
fn who_is_slow_and_heeds_rescinds_launches_too() {
    for agents in [1, 2] {
        for (silent, busy) in [(0, 0), (6, 0), (0, 1), (2, 1)] {
            let launches = slow_launches(agents, true, silent, busy);
            assert!(!launches.is_empty(), "{agents} agents, {silent} silent, {busy} busy");
        }
    }
}

/// What silent frameworks hold of one agent becomes one again.
#[test]
fn a_large_task_finds_room_beside_silent_frameworks() {
    for before_ms in [0, 5_000, 33_000, 70_000] {
        let mut stage = Stage::new(2);
        stage.join_silent(6);
        stage.play(before_ms, |_| false);
        let worker = stage.join(Manner::Works { tasks: 1 }, "cpus:4;mem:4GiB;ports:[1-100]");
        let took = stage.play(5_000, |stage| stage.players[worker].ended == 1);
        assert!(took.is_some(), "{before_ms} ms after the silent ones");
    }
}

/// Nobody is hurried when nobody waits.
#[test]
fn an_offer_that_nobody_else_wants_stays_out() {
    let mut stage = Stage::new(1);
    let idle = stage.join(Manner::Silent, "");
    stage.play(20_000, |_| false);
    let offer = stage.players[idle].queue.front().expect("an offer").clone();
    let framework = &mut stage.players[idle].framework;
    stage.h.launch(framework, &offer, "late", TASK);
    // Two that both hold something leave each other alone.
    let mut stage = Stage::new(2);
    stage.join_silent(2);
    stage.play(20_000, |_| false);
    assert!(stage.players.iter().all(|player| player.queue.len() == 1), "one agent each");
    assert!(stage.h.broker.offers().all(|live| live.made_at < 2_000));
}

/// Each response postpones all older offers of a framework. When the responses stop, those offers must still be recalled.
#[test]
fn queued_offers_are_kept_while_their_holder_responds_and_recalled_when_it_stops() {
    let mut h = Harness::new();
    let _agents = Vec::from_iter((0..8).map(|_| h.agent("cpus:4;mem:4GiB")));
    let holder = h.framework(&["*"]);
    let offers = h.offers(&holder);
    assert_eq!(offers.len(), 8);
    let mut other = h.framework(&["*"]);
    let held = |h: &Harness| h.broker.offers().filter(|live| live.offer.framework == holder.id).count();
    for (done, offer) in offers[..5].iter().enumerate() {
        h.pass(600);
        assert_eq!(held(&h), 8 - done);
        h.call(holder.decline(std::slice::from_ref(offer), 60_000));
        for offer in h.offers(&other) {
            h.launch(&mut other, &offer, &format!("t{done}"), "cpus:4;mem:4GiB");
        }
    }
    h.pass(2_000);
    assert_eq!(held(&h), 2, "the other one gets one of three, and must respond before it gets more");
}

/// However late it comes, a response to a recalled offer puts a framework back into the order of shares.
#[test]
fn a_late_response_restores_the_turn() {
    for late_ms in [200, 1_500, 4_000, 20_000] {
        let mut h = Harness::new();
        let agent = h.agent("cpus:2;mem:512MiB");
        let late = h.framework(&["*"]);
        let recalled = h.offers(&late);
        let mut busy = h.framework(&["*"]);
        h.pass(1_200);
        let first = h.offers(&busy).remove(0);
        let half = "cpus:1;mem:256MiB";
        let reply = h.call(busy.accept(&[first.id], &[("a", half), ("b", half)], 0));
        let Ok(Reply::Accepted(answer)) = h.answers[&reply].clone() else { panic!("refused") };
        h.pass(late_ms);
        h.call(late.decline(&recalled, 5_000));
        h.status(&agent, answer.first_launch, 1, TaskState::Finished);
        assert_eq!((h.offers(&late).len(), h.offers(&busy).len()), (1, 0), "{late_ms} ms late");
    }
}
