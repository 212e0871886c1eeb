//! Times the allocator alone and prints one JSON object per figure.
//!
//! `bench_allocator [ITERATIONS] [AGENTS_MAX]`: 5 iterations and 50,000 agents unless told otherwise. Each agent has
//! 2 cpus, 1 GiB of memory, 4 GiB of disk and some ports; each framework is in one role.
//!
//! `full_cycle_reserved` compares two clusters in alternating runs. In one, every third agent has half of its CPUs,
//! memory and disk reserved for one of the frameworks' roles, with a volume. `full_cycle_quota` does the same for a
//! cluster in which each role has a guarantee and a limit. In `full_cycle_quota_constraints` each
//! framework also states demand with two constraints. These comparisons count CPU time, which other load hardly changes.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "a stopwatch reads the clock and prints; the library does neither"
)]

use std::time::{Duration, Instant};

use proffer_allocator::{Allocator, Event, Grant, Policy};
use proffer_types::demand::{Demand, Shape};
use proffer_types::quota::{Limit, Quota};
use proffer_types::resources::{Attribution, AttributionParts, Volume};
use proffer_types::{AgentId, AttributeValue, FrameworkId, Quantities, Resources, Role};
use serde_json::json;

/// Agents, frameworks, and the longest a full cycle may take: what a release must keep, what would be excellent.
const SIZES: [(u64, u64, u64, u64); 4] = [
    (1_000, 100, 1_000, 200),
    (10_000, 1_000, 10_000, 2_000),
    (20_000, 2_000, 25_000, 4_000),
    (50_000, 6_000, 60_000, 10_000),
];
/// The longest that one event with its round may take, at any size (microseconds).
const EVENT_MUST_US: u64 = 20;
const EVENT_REACH_US: u64 = 2;
/// The cost of a cycle with reservations, or with quota and constraints, relative to one without.
const RATIO_MUST: u64 = 2;
/// Frameworks in each role of a cluster with quota, and zones of its agents.
const PER_ROLE: u64 = 10;
const ZONES: u64 = 10;
/// Events timed one by one.
const EVENTS: usize = 2_000;
/// Rounds in which everybody declines.
const DECLINE_ROUNDS: u64 = 20;

fn main() {
    let mut args = std::env::args().skip(1).map(|arg| arg.parse::<u64>());
    let number = |arg: Option<Result<u64, _>>, default| match arg {
        None => default,
        Some(Ok(number)) => number,
        Some(Err(_)) => {
            eprintln!("usage: bench_allocator [ITERATIONS] [AGENTS_MAX]");
            std::process::exit(2);
        }
    };
    let (iterations, agents_max) = (number(args.next(), 5).max(1), number(args.next(), 50_000));
    for (agents, frameworks, must_us, reach_us) in SIZES.into_iter().filter(|s| s.0 <= agents_max) {
        let size = Size { agents, frameworks, iterations };
        size.full_cycle("full_cycle", must_us, reach_us, |_| {});
        size.full_cycle("full_cycle_1_percent_unsuppressed", must_us, reach_us, |engine| {
            for n in (0..frameworks).filter(|n| n % 100 != 0) {
                let roles = Vec::new();
                apply(engine, 0, Event::Suppressed { framework: FrameworkId(n), roles });
            }
        });
        for roles in [10, frameworks] {
            size.full_cycle_reserved(roles, must_us, reach_us);
        }
        let (roles, quota) = (frameworks / PER_ROLE, size.cluster_with_quota(200));
        let (plain, both) = (size.cluster_of(|_| plain_total(), team), size.with_demand(quota.clone()));
        size.compare("full_cycle_quota", roles, [plain.clone(), quota], must_us, reach_us);
        size.compare("full_cycle_quota_constraints", roles, [plain, both.clone()], must_us, reach_us);
        size.one_freed_agent("one_freed_agent", size.cluster());
        size.one_freed_agent("one_freed_agent_quota_constraints", both);
        // Half of the cluster stays free, so there are many agents that the freed room could go to.
        size.one_freed_agent("one_freed_agent_at_limit", size.with_demand(size.cluster_with_quota(50)));
        size.decline_rounds(must_us, reach_us);
    }
}

struct Size {
    agents: u64,
    frameworks: u64,
    iterations: u64,
}

/// How long this thread has run.
fn cpu_time() -> Duration {
    // The kernel updates the figure when it schedules.
    std::thread::yield_now();
    let text =
        std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has scheduler statistics");
    Duration::from_nanos(
        text.split(' ').next().and_then(|ns| ns.parse().ok()).expect("it begins with nanoseconds"),
    )
}

fn apply(engine: &mut Allocator, now_ms: u64, event: Event) {
    engine.apply(now_ms, &event).expect("the bench's events make sense");
}

impl Size {
    fn cluster(&self) -> Allocator {
        self.cluster_of(|_| plain_total(), |_| Role::star())
    }

    /// The arguments give each agent's total and each framework's role, by their numbers.
    fn cluster_of(&self, total: impl Fn(u64) -> Resources, role: impl Fn(u64) -> Role) -> Allocator {
        let mut engine = Allocator::new(Policy::default());
        for n in 0..self.agents {
            apply(&mut engine, 0, Event::AgentAdded { agent: AgentId(n), total: total(n) });
        }
        for n in 0..self.frameworks {
            let framework = FrameworkId(n);
            apply(
                &mut engine,
                0,
                Event::FrameworkAdded { framework, roles: vec![role(n)], suppressed: vec![] },
            );
            apply(&mut engine, 0, Event::FrameworkActivated { framework });
        }
        engine
    }

    /// Each role is guaranteed half of an equal part of the cluster, which one in ten does not lend. It may have
    /// `limit_percent` of an equal part, but one in five at most 80 %.
    fn cluster_with_quota(&self, limit_percent: u64) -> Allocator {
        let mut engine = self.cluster_of(|_| plain_total(), team);
        let roles = self.frameworks / PER_ROLE;
        let part = |percent: u64| {
            Quantities::scalars(2_000, 1 << 30, 0, 0).times(self.agents / roles * percent / 100)
        };
        let quota = |n: u64| {
            let limit = part(if n % 5 == 1 { limit_percent.min(80) } else { limit_percent });
            let limit =
                Limit::new(limit.amounts().map(|(kind, amount)| (kind.to_owned(), amount))).expect("amounts");
            (team(n * PER_ROLE), Quota { guarantee: part(50), limit, lend: !n.is_multiple_of(10) })
        };
        apply(&mut engine, 0, Event::QuotasSet((0..roles).map(quota).collect()));
        engine
    }

    /// Each framework wants two instances on each agent of one zone.
    fn with_demand(&self, mut engine: Allocator) -> Allocator {
        for n in 0..self.agents {
            let attributes = [("zone".to_owned(), AttributeValue::Text(format!("z{}", n % ZONES)))].into();
            apply(
                &mut engine,
                0,
                Event::AgentDescribed {
                    agent: AgentId(n),
                    hostname: format!("node-{n}"),
                    attributes: std::sync::Arc::new(attributes),
                },
            );
        }
        let one = Resources::parse("cpus:1;mem:256MiB;disk:1GiB").expect("constant");
        for n in 0..self.frameworks {
            let constraints = [format!("zone=z{}", n % ZONES), r"hostname:LIKE:node-\d+".to_owned()];
            let constraints = constraints.iter().map(|text| text.parse().expect("a constraint")).collect();
            let shape = Shape { ports: 1, constraints, ..Shape::new(one.clone(), 10_000) };
            let demand = Some(Demand { shapes: vec![shape], gang: false });
            apply(&mut engine, 0, Event::DemandStated { framework: FrameworkId(n), role: team(n), demand });
        }
        engine
    }

    /// Nothing is out: everything is granted in one round.
    fn full_cycle(&self, figure: &str, must_us: u64, reach_us: u64, prepare: impl Fn(&mut Allocator)) {
        let mut engine = self.cluster();
        prepare(&mut engine);
        let mut grants = 0;
        let times = (0..self.iterations).map(|seed| {
            let mut engine = engine.clone();
            let start = Instant::now();
            grants = engine.next(1, seed, usize::MAX).len();
            start.elapsed()
        });
        let times: Vec<Duration> = times.collect();
        self.print(figure, times, must_us, reach_us, json!({ "grants": grants }));
    }

    /// A full cycle with and without reservations, with the frameworks spread over `roles` roles.
    fn full_cycle_reserved(&self, roles: u64, must_us: u64, reach_us: u64) {
        let role = |n: u64| Role::new(&format!("role{}", n % roles)).expect("a role");
        let total = |n: u64| if n.is_multiple_of(3) { reserved_total(role(n / 3), n) } else { plain_total() };
        let clusters = [self.cluster_of(|_| plain_total(), role), self.cluster_of(total, role)];
        self.compare("full_cycle_reserved", roles, clusters, must_us, reach_us);
    }

    /// Full cycles of a plain cluster and another one, in turns.
    fn compare(&self, figure: &str, roles: u64, clusters: [Allocator; 2], must_us: u64, reach_us: u64) {
        let (mut times, mut grants) = ([Vec::new(), Vec::new()], 0);
        for seed in 0..self.iterations {
            for (cluster, times) in clusters.iter().zip(&mut times) {
                let mut engine = cluster.clone();
                let start = cpu_time();
                grants = engine.next(1, seed, usize::MAX).len();
                times.push(cpu_time() - start);
            }
        }
        let [plain_us, other_us] = times.each_mut().map(|times| {
            times.sort_unstable();
            times[times.len() / 2].as_secs_f64() * 1e6
        });
        let parameters = json!({
            "roles": roles,
            "grants": grants,
            "plain_median_us": plain_us,
            "ratio": other_us / plain_us,
            "ratio_must": RATIO_MUST,
        });
        let [_, other] = times;
        self.print(figure, other, must_us, reach_us, parameters);
    }

    /// Everything that may be used is in use; one agent's share returns and is granted again.
    fn one_freed_agent(&self, figure: &str, mut engine: Allocator) {
        let grants = engine.next(1, 1, usize::MAX);
        grants.iter().for_each(|grant| apply(&mut engine, 1, Event::Launched(grant.clone())));
        engine.next(1, 1, usize::MAX);
        let (mut times, visits) = (Vec::with_capacity(EVENTS), engine.counters().visits);
        for (n, grant) in grants.iter().cycle().step_by(7).take(EVENTS.min(grants.len() / 7)).enumerate() {
            let returned = Event::Returned(grant.clone());
            let start = Instant::now();
            engine.apply(2, &returned).expect("it is in use");
            let again = engine.next(2, n as u64, usize::MAX);
            times.push(start.elapsed());
            assert!(!again.is_empty(), "what returns is granted at once");
        }
        let parameters =
            json!({ "visits_per_event": (engine.counters().visits - visits) as f64 / times.len() as f64 });
        self.print(figure, times, EVENT_MUST_US, EVENT_REACH_US, parameters);
    }

    /// Everybody declines everything for 5 s, and everything is granted to others, again and again.
    fn decline_rounds(&self, must_us: u64, reach_us: u64) {
        let mut engine = self.cluster();
        let mut grants = engine.next(1, 1, usize::MAX);
        let (mut declines, mut rounds, mut granted) = (Vec::new(), Vec::new(), 0);
        for round in 0..DECLINE_ROUNDS {
            let declined: Vec<Event> = grants.into_iter().map(decline).collect();
            let start = Instant::now();
            declined.iter().for_each(|event| engine.apply(round, event).expect("it is on offer"));
            let between = Instant::now();
            grants = engine.next(round, round, usize::MAX);
            rounds.push(between.elapsed());
            declines.push(between - start);
            granted += grants.len();
        }
        let parameters = json!({ "rounds": DECLINE_ROUNDS, "grants": granted });
        self.print("decline_round_events", declines, must_us, reach_us, parameters.clone());
        self.print("decline_round_grants", rounds, must_us, reach_us, parameters);
        let start = Instant::now();
        let grants = engine.next(20_000, 1, usize::MAX).len();
        let parameters = json!({ "filters": DECLINE_ROUNDS * self.agents, "grants": grants });
        self.print("filters_end_together", vec![start.elapsed()], must_us, reach_us, parameters);
    }

    fn print(
        &self,
        figure: &str,
        mut times: Vec<Duration>,
        must_us: u64,
        reach_us: u64,
        extra: serde_json::Value,
    ) {
        times.sort_unstable();
        let us = |at: usize| times[at.min(times.len() - 1)].as_nanos() as f64 / 1000.0;
        let (median, p99, max) = (us(times.len() / 2), us(times.len() * 99 / 100), us(times.len()));
        let line = json!({
            "bench": "allocator",
            "figure": figure,
            "agents": self.agents,
            "frameworks": self.frameworks,
            "samples": times.len(),
            "median_us": median,
            "p99_us": p99,
            "max_us": max,
            "must_us": must_us,
            "reach_us": reach_us,
            "parameters": extra,
            "optimised": !cfg!(debug_assertions),
            "pid": std::process::id(),
            "binary": std::env::current_exe().ok(),
        });
        println!("{line}");
    }
}

/// The role of a framework in a cluster with quota.
fn team(framework: u64) -> Role {
    Role::new(&format!("team{}", framework / PER_ROLE)).expect("a role")
}

fn plain_total() -> Resources {
    Resources::parse("cpus:2;mem:1GiB;disk:4GiB;ports:[31000-32000]").expect("constant")
}

/// The same amounts, with a reservation and a volume of `role`.
fn reserved_total(role: Role, agent: u64) -> Resources {
    let of = |attribution, text| {
        let plain = Resources::parse(text).expect("constant");
        Resources::of(attribution, plain.part(&Attribution::unreserved()))
    };
    let labels = [("instance".to_owned(), agent.to_string())].into();
    let reserved = AttributionParts { reservation: vec![role], dynamic: vec![labels], ..Default::default() };
    let volume = Some(Volume { id: format!("data-{agent}"), container_path: String::new() });
    let mut total = of(Attribution::unreserved(), "cpus:1;mem:512MiB;disk:2GiB;ports:[31001-32000]");
    total.add(&of(reserved.clone().into(), "cpus:1;mem:512MiB;ports:[31000]")).expect("disjoint");
    total.add(&of(AttributionParts { volume, ..reserved }.into(), "disk:2GiB")).expect("disjoint");
    total
}

fn decline(grant: Grant) -> Event {
    Event::Declined { grant, filter_ms: 5_000 }
}
