//! Queues on a full cluster: single rules, and random histories. `PROFFER_HOLD_SEEDS=0..1000` selects other histories.

mod guarantees;

use std::collections::BTreeMap;

use proffer_types::demand::{Demand, Purpose, QueueEntry, Shape};
use proffer_types::quota::{Limit, Quota, parse_guarantee};

use super::histories::Dealer;
use super::{Expect, agent, framework, r, role};
use crate::holds::NEVER;
use crate::{Allocator, Event, Grant, Occupant, Policy, Verdict};

const TEAMS: [&str; 3] = ["a", "b", "c"];

struct Task {
    grant: Grant,
    launched_ms: u64,
    ends_ms: u64,
    /// `None` for a service.
    limit_ms: Option<u64>,
}

struct Job {
    team: &'static str,
    entry: QueueEntry,
    seconds: u64,
}

/// One framework with a queue for each team. It launches on every offer, and on ordinary ones a service.
struct World {
    engine: Allocator,
    now_ms: u64,
    is_trusted: bool,
    tasks: Vec<Task>,
    waiting: Vec<Job>,
    tags: u64,
    /// When each job started its first task, in seconds.
    starts: BTreeMap<u64, u64>,
}

impl World {
    fn new(totals: &[&str]) -> Self {
        let mut engine = Allocator::new(Policy::default());
        totals
            .iter()
            .zip(0..)
            .for_each(|(total, n)| engine.tell(0, Event::AgentAdded { agent: agent(n), total: r(total) }));
        engine.tell(
            0,
            Event::FrameworkAdded {
                framework: framework(0),
                roles: TEAMS.map(role).into(),
                suppressed: Vec::new(),
            },
        );
        engine.tell(0, Event::FrameworkActivated { framework: framework(0) });
        let mut world = Self {
            engine,
            now_ms: 0,
            is_trusted: true,
            tasks: Vec::new(),
            waiting: Vec::new(),
            tags: 0,
            starts: BTreeMap::new(),
        };
        TEAMS.into_iter().for_each(|team| world.demand(team, Demand::default()));
        world
    }

    fn tell(&mut self, event: Event) {
        self.engine.tell(self.now_ms, event);
    }

    fn demand(&mut self, team: &str, demand: Demand) {
        self.tell(Event::DemandStated { framework: framework(0), role: role(team), demand: Some(demand) });
    }

    fn quota(&mut self, team: &str, guarantee: &str, limit: &str, lend: bool) {
        let mut quotas = self.engine.ledger.quotas().clone();
        quotas.insert(
            role(team),
            Quota {
                guarantee: parse_guarantee(guarantee).unwrap(),
                limit: Limit::parse(limit).unwrap(),
                lend,
            },
        );
        self.tell(Event::QuotasSet(quotas));
    }

    /// Tags count from 1.
    fn submit(&mut self, team: &'static str, size: &str, count: u32, seconds: u64) -> &mut QueueEntry {
        self.tags += 1;
        self.waiting.push(Job { team, entry: QueueEntry::new(self.tags, demand(size, count)), seconds });
        &mut self.waiting.last_mut().unwrap().entry
    }

    /// Fills four CPUs with tasks that end after 10, 20, 30 and 40 s.
    fn stagger(&mut self, team: &'static str, has_limits: bool) {
        for seconds in [10, 20, 30, 40] {
            self.submit(team, "cpus:1", 1, seconds).time_limit_ms = has_limits.then_some(seconds * 1_000);
        }
        self.settle();
    }

    fn round(&mut self) -> Vec<Grant> {
        let occupants = |id| {
            self.tasks
                .iter()
                .filter(|it| it.grant.agent == id)
                .filter_map(|it| {
                    Some(Occupant {
                        role: &it.grant.role,
                        resources: &it.grant.resources,
                        launched_ms: it.launched_ms,
                        ends_ms: it.limit_ms?,
                    })
                })
                .collect()
        };
        let grants = self.engine.next_with_holds(self.now_ms, self.now_ms, usize::MAX, &occupants);
        self.engine.check().unwrap();
        grants
    }

    fn state(&mut self) {
        self.waiting.retain(|job| job.entry.demand.shapes[0].count > 0);
        for team in TEAMS {
            let entries =
                self.waiting.iter().filter(|job| job.team == team).map(|job| job.entry.clone()).collect();
            self.tell(Event::QueueStated {
                framework: framework(0),
                role: role(team),
                entries,
                is_trusted: self.is_trusted,
            });
        }
    }

    fn settle(&mut self) {
        loop {
            self.state();
            let grants = self.round();
            if grants.is_empty() {
                return;
            }
            grants.into_iter().for_each(|grant| self.launch(grant));
        }
    }

    fn launch(&mut self, offer: Grant) {
        let grant = Grant { allotment: None, ..offer.clone() };
        let Some(allotment) = offer.allotment.clone() else {
            self.tell(Event::Launched(offer));
            return self.tasks.push(Task { grant, launched_ms: self.now_ms, ends_ms: NEVER, limit_ms: None });
        };
        self.tell(Event::Returned(offer));
        self.tell(Event::Used(grant.clone()));
        let job = self.waiting.iter_mut().find(|job| job.entry.tag == allotment.tag).unwrap();
        job.entry.demand.shapes[0].count -= allotment.instances[0].1;
        let started = *self.starts.entry(allotment.tag).or_insert(self.now_ms / 1_000);
        assert!(!job.entry.demand.gang || started == self.now_ms / 1_000, "a gang starts in parts");
        self.tasks.push(Task {
            grant,
            launched_ms: self.now_ms,
            ends_ms: self.now_ms + job.seconds * 1_000,
            limit_ms: Some(allotment.ends_ms),
        });
    }

    fn run_for(&mut self, seconds: u64) {
        self.settle();
        for _ in 0..seconds {
            self.now_ms += 1_000;
            for task in Vec::from_iter(self.tasks.extract_if(.., |task| task.ends_ms <= self.now_ms)) {
                self.tell(Event::Returned(task.grant.clone()));
                if task.limit_ms.is_none() {
                    self.tell(Event::Vacated(task.grant));
                }
            }
            self.settle();
        }
    }

    fn services(&self) -> usize {
        self.tasks.iter().filter(|task| task.limit_ms.is_none()).count()
    }

    fn cpus(&self, team: &str) -> u64 {
        self.tasks
            .iter()
            .filter(|it| it.grant.role == role(team))
            .map(|it| it.grant.resources.cpus_milli())
            .sum::<u64>()
            / 1_000
    }
}

fn demand(size: &str, count: u32) -> Demand {
    Demand { shapes: vec![Shape::new(r(size), count)], gang: false }
}

#[test]
fn a_large_request_waits_only_for_the_tasks_that_ran_before_it() {
    for team in ["a", "b"] {
        let mut world = World::new(&["cpus:4"]);
        world.stagger("a", false);
        world.submit(team, "cpus:4", 1, 5);
        world.submit("a", "cpus:1", 100, 40);
        world.run_for(50);
        assert_eq!((world.starts[&5], world.starts[&6]), (40, 45), "{team}");
    }
}

#[test]
fn later_work_on_other_agents_does_not_keep_a_request_from_its_roles_share() {
    let mut world = World::new(&["cpus:4;gpus:1"]);
    world.stagger("b", false);
    world.tell(Event::AgentAdded { agent: agent(1), total: r("cpus:4") });
    world.run_for(5);
    world.stagger("a", false);
    world.submit("a", "cpus:2;gpus:1", 1, 5);
    for team in ["a", "b"] {
        world.submit(team, "cpus:1", 100, 40);
    }
    world.run_for(200);
    assert_eq!(world.starts.get(&9), Some(&30));
}

#[test]
fn held_room_is_lent_to_tasks_that_end_in_time() {
    let mut world = World::new(&["cpus:4"]);
    world.stagger("a", true);
    world.submit("b", "cpus:4", 1, 5);
    for seconds in [31, 25] {
        world.submit("a", "cpus:1", 1, seconds).time_limit_ms = Some(seconds * 1_000);
    }
    world.run_for(20);
    assert_eq!(
        world.engine.explain_on(world.now_ms, framework(0), &role("a"), agent(0)),
        Verdict::Held { framework: framework(0), role: role("b") }
    );
    world.run_for(30);
    assert_eq!([5, 6, 7].map(|tag| world.starts[&tag]), [40, 45, 10]);
}

#[test]
fn room_is_held_under_a_limit_without_keeping_it_from_other_roles() {
    let mut world = World::new(&["cpus:8"]);
    world.quota("a", "", "cpus:4", true);
    world.stagger("a", false);
    world.submit("a", "cpus:5", 1, 5);
    world.submit("a", "cpus:4", 1, 5);
    world.submit("a", "cpus:1", 100, 40);
    world.run_for(15);
    world.submit("b", "cpus:5", 1, 5);
    world.run_for(35);
    assert_eq!([5, 6, 7, 8].map(|tag| world.starts.get(&tag).copied()), [None, Some(40), Some(45), Some(15)]);
}

#[test]
fn room_behind_an_endless_task_is_lent_for_as_long_as_it_has_been_held() {
    let mut world = World::new(&["cpus:4"]);
    world.submit("a", "cpus:1", 1, 100);
    world.submit("a", "cpus:4", 1, 5);
    world.submit("a", "cpus:1", 100, 15).time_limit_ms = Some(15_000);
    world.run_for(110);
    assert_eq!((world.starts[&2], world.starts[&3]), (106, 16));
}

#[test]
fn a_hold_behind_an_endless_task_expires_and_returns_once_that_has_ended() {
    let mut world = World::new(&["cpus:4"]);
    world.submit("a", "cpus:1", 1, 3_000);
    world.submit("a", "cpus:2", 2, 5).demand.gang = true;
    world.submit("a", "cpus:1", 100, 1_100);
    world.run_for(4_000);
    assert_eq!((world.starts[&3], world.starts[&2]), (600, 3_900));
}

#[test]
fn an_expired_hold_moves_to_tasks_that_do_end() {
    let mut world = World::new(&["cpus:4"]);
    world.submit("a", "cpus:1", 1, 9_000);
    world.settle();
    world.submit("a", "cpus:3", 1, 1);
    world.settle();
    world.tell(Event::AgentAdded { agent: agent(1), total: r("cpus:4") });
    world.stagger("a", false);
    world.submit("a", "cpus:4", 1, 5);
    world.submit("a", "cpus:1", 1_000, 40);
    world.run_for(700);
    assert!(world.starts.contains_key(&7));
}

#[test]
fn a_guarantee_takes_held_room_only_if_there_is_no_other() {
    let mut world = World::new(&["cpus:4;gpus:1"]);
    world.quota("a", "cpus:4", "", true);
    world.stagger("a", false);
    world.tell(Event::AgentAdded { agent: agent(1), total: r("cpus:3;gpus:2") });
    world.submit("b", "cpus:4", 1, 5);
    world.run_for(10);
    world.submit("a", "cpus:1", 1, 900);
    world.run_for(30);
    assert_eq!((world.starts[&5], world.starts[&6]), (40, 10));
}

#[test]
fn a_team_whose_services_exceed_its_share_still_runs_a_job() {
    let mut world = World::new(&["cpus:9"]);
    world.demand("a", demand("cpus:5", 1));
    world.stagger("b", false);
    world.submit("b", "cpus:1", 100, 40);
    world.submit("a", "cpus:1", 100, 900);
    world.run_for(200);
    assert_eq!((world.starts[&6], world.cpus("a")), (60, 6));
}

#[test]
fn a_team_with_the_same_share_does_not_overtake_a_large_request() {
    for (large, small) in [("b", "c"), ("c", "b")] {
        let mut world = World::new(&["cpus:4"]);
        world.stagger("a", true);
        world.run_for(10);
        world.submit(large, "cpus:4", 1, 5);
        world.submit(small, "cpus:1", 1, 900);
        world.run_for(40);
        assert_eq!(world.starts.get(&5), Some(&40));
    }
}

#[test]
fn large_tasks_with_short_limits_reach_their_weighted_share() {
    let mut world = World::new(&["cpus:4"; 2]);
    world.tell(Event::WeightSet { role: role("a"), weight_milli: 10_000 });
    world.submit("a", "cpus:3", 1, 7).time_limit_ms = Some(8_000);
    world.settle();
    world.submit("b", "cpus:1", 1, 900);
    world.stagger("b", true);
    world.submit("b", "cpus:1", 100, 40).time_limit_ms = Some(40_000);
    world.submit("a", "cpus:3", 100, 7).time_limit_ms = Some(8_000);
    world.run_for(100);
    assert_eq!(world.cpus("a"), 6);
}

#[test]
fn nothing_is_held_where_a_service_would_have_to_end() {
    let mut world = World::new(&["cpus:4"; 2]);
    world.demand("c", demand("cpus:1", 1));
    world.settle();
    world.submit("a", "cpus:4", 2, 5).demand.gang = true;
    world.submit("a", "cpus:1", 100, 40);
    world.settle();
    assert_eq!((world.cpus("a"), world.starts.get(&1)), (7, None));
}

#[test]
fn two_large_gangs_start_against_a_stream_of_small_tasks() {
    let mut world = World::new(&["cpus:4"; 4]);
    (0..4).for_each(|_| world.stagger("a", false));
    world.submit("a", "cpus:1", 1_000, 40);
    world.submit("b", "cpus:4", 3, 5).demand.gang = true;
    world.demand("c", Demand { gang: true, ..demand("cpus:4", 3) });
    world.run_for(45);
    assert_eq!((world.starts[&18], world.services()), (40, 3));
}

#[test]
fn a_gang_that_waits_for_gpus_blocks_nothing_else_and_gpus_are_packed() {
    let mut world = World::new(&["cpus:8;gpus:2", "cpus:1", "cpus:8;gpus:2", "cpus:8;gpus:2"]);
    for size in ["cpus:1", "cpus:1;gpus:1", "cpus:1;gpus:1"] {
        world.submit("a", size, 1, 100);
        world.run_for(1);
    }
    assert_eq!(
        (world.tasks[0].grant.agent, world.tasks[1].grant.agent),
        (agent(1), world.tasks[2].grant.agent)
    );
    world.submit("a", "cpus:1;gpus:2", 3, 5).demand.gang = true;
    world.submit("a", "cpus:1;gpus:1", 1, 5);
    world.submit("a", "cpus:1", 100, 5);
    world.settle();
    assert_eq!((world.cpus("a"), world.starts.get(&5)), (22, None));
}

#[test]
fn a_service_keeps_its_room_through_a_long_delay_but_not_after_its_removal() {
    for (delay, is_replaced) in [(2, true), (60, true), (6, false)] {
        let mut world = World::new(&["cpus:4"]);
        world.demand("a", demand("cpus:1", 1));
        world.settle();
        world.submit("a", "cpus:2", 1, 900);
        world.settle();
        world.submit("b", "cpus:1", 100, 900);
        world.tasks[0].ends_ms = 0;
        world.run_for(1);
        if delay == 60 {
            world.submit("a", "cpus:1", 1, 0).purpose = Purpose::Replacement;
        }
        world.run_for(delay);
        world.demand("a", demand("cpus:1", 1));
        world.settle();
        assert_eq!(world.services(), usize::from(is_replaced), "{delay}");
    }
}

#[test]
fn vacancies_are_bounded_by_their_roles_limit() {
    let mut world = World::new(&["cpus:1"; 8]);
    world.quota("a", "", "cpus:1", true);
    for n in 0..8 {
        world.tell(Event::Vacated(Grant {
            framework: framework(0),
            role: role("a"),
            agent: agent(n),
            resources: r("cpus:1"),
            allotment: None,
        }));
    }
    world.submit("b", "cpus:1", 8, 5);
    world.settle();
    assert_eq!(world.cpus("b"), 6);
}

#[test]
fn a_hold_yields_to_a_guarantee_and_to_trusted_services_only() {
    for (is_trusted, guarantee, expected) in
        [(false, "", 0), (false, "gpus:1", 0), (false, "cpus:1", 1), (true, "", 2)]
    {
        let mut world = World::new(&["cpus:4"]);
        world.is_trusted = is_trusted;
        world.quota("c", guarantee, "", true);
        world.stagger("a", false);
        world.submit("b", "cpus:4", 1, 5);
        world.submit("a", "cpus:1", 100, 40);
        world.run_for(20);
        world.submit("c", "cpus:1", 2, 0).purpose = Purpose::Replacement;
        world.demand("c", demand("cpus:1", 2));
        world.state();
        world.round().into_iter().for_each(|grant| world.launch(grant));
        assert_eq!(world.cpus("c"), expected, "{is_trusted} {guarantee}");
    }
}

impl World {
    /// No job waits while it fits into room that it may use. With quotas, that is known only of `b`, within its guarantee of 6 CPUs.
    fn check_idle_room(&mut self, has_quotas: bool) {
        for Job { team, entry, .. } in &self.waiting {
            let (shape, holds) = (&entry.demand.shapes[0], &self.engine.holds.all);
            let count = if entry.demand.gang { shape.count.into() } else { 1 };
            let ends_ms = entry.time_limit_ms.map_or(NEVER, |it| self.now_ms + it + 1_000);
            let is_open = |at: &u32| {
                holds.iter().filter(|it| it.places.contains_key(at)).all(|it| {
                    (it.start_ms < NEVER && ends_ms <= it.start_ms)
                        || (has_quotas && self.engine.client(it.client).role != role("b"))
                })
            };
            let room: u64 = self
                .engine
                .open
                .iter()
                .filter(is_open)
                .map(|at| shape.fits(&self.engine.agent(at).free))
                .sum();
            let own_held: u64 = holds
                .iter()
                .filter(|it| self.engine.client(it.client).role == role("b"))
                .map(|it| it.total.cpus_milli())
                .sum();
            let is_entitled = !has_quotas
                || (*team == "b"
                    && self.cpus("b") + (own_held + count * shape.resources.cpus_milli()) / 1_000 <= 6);
            assert!(
                room < count || !is_entitled,
                "{entry:?} of {team} waits at {} beside {holds:#?}",
                self.now_ms
            );
        }
        self.engine.dirty.add_all(&self.engine.open);
        self.engine.stuck.clear();
        assert_eq!(self.round(), [], "an agent was overlooked at {}", self.now_ms);
    }

    /// Notes by when each hold must end: at its planned start, or once the tasks on its agents have ended.
    fn check_bounds(&self, bounds: &mut BTreeMap<(u64, u32), u64>) {
        for Job { entry, .. } in &self.waiting {
            let (key, holds) = ((entry.tag, entry.demand.shapes[0].count), &self.engine.holds.all);
            if let Some((position, hold)) = holds.iter().enumerate().find(|(_, it)| it.tag == entry.tag) {
                let there = self.tasks.iter().filter(|it| {
                    it.limit_ms.is_some()
                        && hold.places.contains_key(&self.engine.agent_numbers[&it.grant.agent])
                });
                let last_ms = there
                    .map(|it| it.ends_ms)
                    .max()
                    .filter(|_| position == 0 && entry.time_limit_ms.is_none());
                let bound = bounds.entry(key).or_insert(NEVER);
                *bound = last_ms.unwrap_or(hold.start_ms).min(*bound);
            }
            assert!(
                bounds.get(&key).is_none_or(|it| self.now_ms <= *it),
                "{entry:?} is late at {}: {holds:?}",
                self.now_ms
            );
        }
    }
}

/// Returns the number of holds whose bound was checked.
fn history(seed: u64) -> usize {
    let totals = [
        "cpus:4;mem:8GiB",
        "cpus:4;mem:8GiB",
        "cpus:4;mem:4GiB",
        "cpus:6;mem:8GiB;gpus:2",
        "cpus:4;mem:8GiB;gpus:2",
    ];
    let (mut world, mut dice, mut bounds) = (World::new(&totals), Dealer::new(seed).dice, BTreeMap::new());
    // Guarantees and faults may delay a hold, so the bound is checked in the histories without them.
    let has_faults = seed % 3 == 2;
    world.demand("c", demand("cpus:1", 1));
    world.settle();
    if has_faults {
        world.quota("a", "", "cpus:12", true);
        world.quota("b", "cpus:6", "", seed.is_multiple_of(2));
    }
    for step in 0..3_000 {
        while step < 200 && world.waiting.len() < 9 {
            let sizes = [
                "cpus:1;mem:1GiB",
                "cpus:1;mem:1GiB",
                "cpus:1;mem:3GiB",
                "cpus:2;mem:1GiB",
                "cpus:4;mem:4GiB",
                "cpus:1;gpus:1",
            ];
            let seconds = 1 + dice.throw(30);
            let entry = world.submit(
                dice.one_of(&TEAMS).unwrap(),
                dice.one_of(&sizes).unwrap(),
                1 + dice.throw(3) as u32,
                seconds,
            );
            entry.demand.gang = dice.throw(3) == 0;
            entry.time_limit_ms = [true, false, dice.throw(3) > 0][seed as usize % 3]
                .then(|| (seconds + dice.throw(10)) * 1_000);
        }
        match dice.throw(40) {
            0 if has_faults => {
                let n = dice.throw(5);
                world.tasks.retain(|task| task.grant.agent != agent(n));
                world.tell(Event::AgentRemoved { agent: agent(n) });
                world.settle();
                world.tell(Event::AgentAdded { agent: agent(n), total: r(totals[n as usize]) });
            }
            1 if !world.waiting.is_empty() => drop(world.waiting.remove(0)),
            2 => world.waiting.reverse(),
            _ => {}
        }
        world.run_for(1);
        world.check_idle_room(has_faults);
        if !has_faults {
            world.check_bounds(&mut bounds);
        }
        if step >= 200 && world.waiting.is_empty() {
            return bounds.len();
        }
    }
    panic!("jobs never start: {:#?}", world.engine.holds);
}

/// The sum of the histories' results.
#[expect(clippy::disallowed_methods, reason = "the seeds of a test")]
fn for_each_seed(history: fn(u64) -> usize) -> usize {
    let seeds = std::env::var("PROFFER_HOLD_SEEDS").unwrap_or_else(|_| "0..60".into());
    let (first, end) = seeds.split_once("..").unwrap();
    let one = |seed| {
        std::panic::catch_unwind(|| history(seed)).unwrap_or_else(|_| panic!("seed {seed} has failed"))
    };
    (first.parse().unwrap()..end.parse().unwrap()).map(one).sum()
}

#[test]
fn held_requests_start_in_time_and_no_usable_room_stays_idle() {
    assert!(for_each_seed(history) > 20);
}

#[test]
fn a_service_is_not_starved_by_the_share_of_its_teams_batch_work() {
    for (services, batch, expected) in [("cpus:1", "cpus:5", 7), ("cpus:5", "cpus:1", 6)] {
        let mut world = World::new(&["cpus:10"]);
        world.demand("a", demand(services, 1));
        world.submit("a", batch, 1, 9_000);
        world.stagger("b", true);
        world.submit("b", "cpus:1", 100, 40).time_limit_ms = Some(40_000);
        world.submit("a", "cpus:1", 1, 0).purpose = Purpose::Service;
        world.demand("a", demand("cpus:1", 1));
        world.run_for(55);
        assert_eq!(world.cpus("a"), 6);
        world.run_for(30);
        assert_eq!(world.cpus("a"), expected, "{services}");
    }
}
