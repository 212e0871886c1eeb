//! Random histories of users' commands and faults. `PROFFER_JOB_SEEDS=0..1000` selects other histories.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::{Role, TaskState};
use serde_json::json;

use super::{World, every, job};
use crate::{Entry, Layout, writes};

const MINUTE: u64 = 60_000;
/// Users redefine this job, but never change its schedule.
const TICK: &str = "tick";

struct History {
    world: World,
    dice: Dice,
    /// The latest time that the clock has shown.
    latest: u64,
    /// For each scheduled time of [`TICK`], the ids of its runs and omissions.
    decided: BTreeMap<u64, BTreeSet<String>>,
}

pub(super) struct Dice(pub(super) u64);

impl Dice {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    pub(super) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize].clone()
    }
}

impl History {
    fn define(&mut self, id: &str) {
        let mut labels = self.dice.pick(&[
            json!({}),
            json!({"PROFFER_REPLACE": "true"}),
            json!({"PROFFER_ARRAY": "6", "PROFFER_PARALLELISM": "2"}),
            json!({"PROFFER_GANG": "3"}),
            json!({"PROFFER_ARRAY": "6", "PROFFER_MAX_FAILURES": "1", "PROFFER_PRIORITY": "5"}),
            json!({"PROFFER_GANG": "2", "PROFFER_GANG_SUCCESS": "leader"}),
        ]);
        if self.dice.below(3) > 0 {
            labels["PROFFER_RETRIES"] = self.dice.below(3).to_string().into();
        }
        let (policy, command) =
            (self.dice.pick(&["ALLOW", "FORBID"]), self.dice.pick(&["0", "3", "3 1", "20", "80"]));
        let (key, value) = match if id == TICK { 0 } else { self.dice.below(4) } {
            0 => ("schedules", every("* * * * *", policy)),
            1 => ("schedules", every("*/3 * * * *", policy)),
            2 => ("dependencies", json!([{"id": self.dice.pick(&[TICK, "a", "b"])}])),
            _ => ("dependencies", json!([])),
        };
        let result = self.world.define(&job(id, command, &json!({"labels": labels, key: value})));
        assert!(result.is_ok() || key == "dependencies", "{result:?}");
    }

    fn command(&mut self) {
        let (id, choice) = (self.dice.pick(&[TICK, "a", "b"]), self.dice.below(9));
        let (jobs, now) = (self.world.jobs.clone(), self.world.now);
        // A removed job takes its cursors along, so a new one of that name would repeat times of a clock set back.
        if jobs.get(id).is_none() && now < self.latest {
            return;
        }
        let Some(entry) = jobs.get(id).filter(|_| choice > 0) else { return self.define(id) };
        match choice {
            1 | 2 => self.world.start(id),
            3 => self.world.write(id, Some(entry.stop(None, "test"))),
            7 | 8 => self.world.write(id, Some(entry.hold(None, (choice == 7).then_some("test"), now))),
            _ if id == TICK => {}
            4 if entry.record.version.is_multiple_of(2) => {
                let suspended = jobs.suspend(&jobs.suspend(entry, now), now);
                assert!(suspended.is_paused());
                assert_eq!(suspended.is_suspended(), entry.is_suspended() || !entry.is_paused());
                self.world.write(id, Some(suspended));
            }
            4 => self.world.write(id, Some(jobs.pause(entry, now).unwrap())),
            5 => self.world.write(id, Some(jobs.resume(entry, now).unwrap())),
            _ if jobs.check_removal(entry, true).is_ok() => self.world.write(id, None),
            _ => {}
        }
    }

    fn fault(&mut self) {
        let alive = self.world.alive();
        let victim = (!alive.is_empty()).then(|| self.dice.pick(&alive));
        match (self.dice.below(8), victim) {
            (0, _) => {
                (0..self.dice.below(1_500)).for_each(|_| self.world.tick());
                self.world.fail_over();
            }
            (1, _) if self.world.now == self.latest => self.world.now -= self.dice.below(200_000),
            (2, Some(name)) => _ = self.world.end(&name, TaskState::Failed),
            (3, Some(name)) => _ = self.world.end(&name, TaskState::Dropped),
            (4, Some(name)) => self.world.end(&name, TaskState::Killed).set_preempted(&Role::star()),
            (5, Some(name)) => _ = self.world.end(&name, TaskState::Unreachable),
            _ => self.world.crash_after = Some(1 + self.dice.below(6)),
        }
    }

    fn step(&mut self) {
        self.world.run_for(1);
        self.latest = self.latest.max(self.world.now);
        let tick = self.world.jobs.get(TICK).unwrap();
        let runs = tick.runs().filter_map(|run| Some((run.scheduled_ms?, format!("run {}", run.number))));
        let omitted = tick.record.omissions.iter().flat_map(|it| {
            (0..u64::from(it.count)).map(|back| (it.at_ms - back * MINUTE, format!("omission {}", it.at_ms)))
        });
        runs.chain(omitted).for_each(|(time, what)| _ = self.decided.entry(time).or_default().insert(what));
        self.world.jobs.all().for_each(|entry| self.check(entry));
        assert!(
            self.world.alive().iter().all(|name| self.world.jobs.run_of(name).is_some()),
            "an orphan runs"
        );
    }

    fn check(&self, entry: &Entry) {
        for run in &entry.active {
            let own =
                self.world.alive().into_iter().filter(|name| (&name.job, &name.run) == (&run.job, &run.id));
            let own = Vec::from_iter(own);
            assert!(own.len() <= run.policy().parallelism as usize, "{own:?}");
            assert!(own.is_sorted_by(|one, next| one.index < next.index), "{own:?}");
            assert!(!run.layout.is_gang() || own.iter().all(|it| it.attempt == own[0].attempt), "{own:?}");
        }
        let Some(run) = entry.history.front() else { return };
        let finished =
            self.world.finished.iter().filter(|name| (&name.job, &name.run) == (&run.job, &run.id));
        let finished = Vec::from_iter(finished.map(|name| name.index));
        if let Layout::Gang(_) = run.layout {
            assert!(run.failure.is_some() || finished.contains(&0), "{run:?}");
        } else {
            assert_eq!(finished.len() as u32, run.succeeded.count(), "{run:?}");
            assert!(run.failure.is_some() || run.succeeded.count() == run.layout.size(), "{run:?}");
        }
    }
}

fn run(seed: u64) -> u64 {
    let world = World { has_0_6_defaults: !seed.is_multiple_of(4), ..World::new(4) };
    let began = world.now;
    let mut history = History { world, dice: Dice(seed), latest: began, decided: BTreeMap::new() };
    history.define(TICK);
    for _ in 0..600 {
        match history.dice.below(20) {
            0 => history.command(),
            1 => history.fault(),
            _ => {}
        }
        history.step();
    }
    let times = (began + MINUTE..=history.latest).step_by(MINUTE as usize);
    assert_eq!(Vec::from_iter(history.decided.keys().copied()), Vec::from_iter(times));
    assert!(history.decided.values().all(|what| what.len() == 1), "{:?}", history.decided);

    let mut world = history.world;
    for entry in world.jobs.clone().all() {
        let stored =
            Vec::from_iter(world.store[entry.id()].iter().map(|(name, it)| (name.clone(), Some(it.clone()))));
        assert_eq!(BTreeMap::from_iter(writes(None, Some(entry))), BTreeMap::from_iter(stored));
        world.write(entry.id(), world.jobs.pause(&entry.hold(None, None, world.now), world.now).ok());
    }
    for _ in 0..20_000 {
        if world.jobs.all().all(|entry| entry.active.is_empty()) && world.processes.is_empty() {
            return world.crashes;
        }
        world.run_for(1);
    }
    panic!("runs never end: {:?}", Vec::from_iter(world.jobs.all().flat_map(|entry| &entry.active)));
}

/// The sum of the histories' results.
#[expect(clippy::disallowed_methods, reason = "the seeds of a test")]
pub(super) fn for_each_seed(run: fn(u64) -> u64) -> u64 {
    let seeds = std::env::var("PROFFER_JOB_SEEDS").unwrap_or_else(|_| "0..40".into());
    let (first, end) = seeds.split_once("..").unwrap();
    let one =
        |seed| std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("seed {seed} has failed"));
    (first.parse().unwrap()..end.parse().unwrap()).map(one).sum()
}

#[test]
fn each_time_has_one_record_and_no_attempt_starts_twice() {
    assert!(for_each_seed(run) > 0);
}
