//! Quota, demand, gangs and earmarks, one rule per test. `sorter.rs` has the vectors TV-1 to TV-3.

use proffer_types::demand::{Demand, Shape};
use proffer_types::quota::{Limit, Quota, parse_guarantee};
use proffer_types::{AttributeValue, Resources};

use super::{Expect, agent, framework, r, role};
use crate::{Allocator, Event, Grant, Policy, Refused, Verdict};

/// Agents are numbered from 0. Even ones are in zone `a`.
fn cluster(totals: &[&str]) -> Allocator {
    let mut engine = Allocator::new(Policy::default());
    for (total, n) in totals.iter().zip(0..) {
        engine.apply(0, &Event::AgentAdded { agent: agent(n), total: r(total) }).unwrap();
        let attributes = [("zone".into(), AttributeValue::parse(["a", "b"][n as usize % 2]))].into();
        engine
            .apply(
                0,
                &Event::AgentDescribed {
                    agent: agent(n),
                    hostname: format!("h{n}"),
                    attributes: std::sync::Arc::new(attributes),
                },
            )
            .unwrap();
    }
    engine
}

fn shape(size: &str, count: u32) -> Shape {
    Shape::new(r(size), count)
}

fn cpus(grants: &[Grant], n: u64) -> u64 {
    grants
        .iter()
        .filter(|grant| grant.framework == framework(n))
        .map(|g| g.resources.cpus_milli())
        .sum::<u64>()
        / 1_000
}

fn part(grant: &Grant, size: &str) -> Grant {
    Grant { resources: r(size), ..grant.clone() }
}

impl Allocator {
    fn join(&mut self, n: u64, path: &str) {
        self.tell(
            0,
            Event::FrameworkAdded { framework: framework(n), roles: vec![role(path)], suppressed: vec![] },
        );
        self.tell(0, Event::FrameworkActivated { framework: framework(n) });
    }

    fn role_of(&self, n: u64) -> proffer_types::Role {
        self.frameworks[&framework(n)].clients.keys().next().unwrap().clone()
    }

    /// Role, guarantee, limit, and whether it lends.
    fn quotas(&mut self, quotas: &[(&str, &str, &str, bool)]) {
        let quota = |(path, guarantee, limit, lend): &(&str, &str, &str, bool)| {
            let (guarantee, limit) = (parse_guarantee(guarantee).unwrap(), Limit::parse(limit).unwrap());
            (role(path), Quota { guarantee, limit, lend: *lend })
        };
        self.tell(0, Event::QuotasSet(quotas.iter().map(quota).collect()));
    }

    fn state(&mut self, n: u64, gang: bool, shapes: &[Shape]) {
        let demand = Some(Demand { shapes: shapes.to_vec(), gang });
        self.tell(0, Event::DemandStated { framework: framework(n), role: self.role_of(n), demand });
    }

    fn launch_all(&mut self, now_ms: u64) -> Vec<Grant> {
        let grants = self.round(now_ms);
        grants.iter().for_each(|grant| self.tell(now_ms, Event::Launched(grant.clone())));
        grants
    }

    fn verdict(&self, n: u64, on: u64) -> Verdict {
        self.explain_on(self.now_ms, framework(n), &self.role_of(n), agent(on))
    }
}

#[test]
fn tv_5_a_limit_cuts_the_offer() {
    let mut engine = cluster(&["cpus:15;mem:8GiB"]);
    engine.quotas(&[("r", "", "cpus:10", true)]);
    engine.join(1, "r/x");
    assert_eq!(
        engine.round(0)[..].iter().map(|g| &g.resources).collect::<Vec<_>>(),
        [&r("cpus:10;mem:8GiB")]
    );
    assert_eq!(engine.verdict(1, 0), Verdict::AtLimit { role: role("r"), kind: "cpus".into() });
    engine.quotas(&[]);
    assert_eq!(cpus(&engine.round(0), 1), 5);
}

#[test]
fn tv_6_a_guarantee_that_is_not_lent_stays_free() {
    for (lend, offered) in [(false, 8), (true, 20)] {
        let mut engine = cluster(&["cpus:10;mem:1GiB"; 2]);
        engine.quotas(&[("r", "cpus:12", "", lend)]);
        engine.join(1, "s");
        let grants = engine.round(0);
        assert_eq!(cpus(&grants, 1), offered);
        assert_eq!(engine.verdict(1, grants[0].agent.0) == Verdict::Headroom { kind: "cpus".into() }, !lend);
        engine.join(2, "r");
        assert_eq!(cpus(&engine.round(0), 2), 20 - offered);
    }
}

#[test]
fn others_are_served_again_when_a_grant_ends_the_headroom() {
    // The order of the two visits depends on the seed.
    for seed in 0..8 {
        let mut engine = cluster(&["cpus:1;mem:1GiB", "mem:1GiB"]);
        engine.quotas(&[("r", "cpus:1", "", false)]);
        engine.join(1, "s");
        assert_eq!(engine.round(0), []);
        engine.join(2, "r");
        engine.state(2, false, &[shape("cpus:1;mem:1GiB", 1)]);
        let grants = engine.next(0, seed, usize::MAX);
        let takers: Vec<_> = grants.iter().map(|grant| (grant.framework, grant.agent)).collect();
        assert_eq!(takers, [(framework(2), agent(0)), (framework(1), agent(1))], "seed {seed}");
    }
}

#[test]
fn refilling_the_last_guarantee_costs_a_constant_number_of_visits() {
    for agents in [20, 2_000] {
        // Every CPU is used, and every agent has memory left.
        let mut engine = cluster(&vec!["cpus:1;mem:4GiB"; agents]);
        engine.quotas(&[("r", &format!("cpus:{agents}"), "", false)]);
        for (n, role, count) in [(1, "r", agents + 10), (2, "s", 1)] {
            engine.join(n, role);
            engine.state(n, false, &[shape("cpus:1;mem:1GiB", count as u32)]);
        }
        let grants = engine.launch_all(0);
        assert_eq!(grants.len(), agents);
        for freed in &grants[..5] {
            let before = engine.counters().visits;
            engine.tell(0, Event::Returned(freed.clone()));
            assert_eq!(cpus(&engine.launch_all(0), 1), 1);
            assert!(engine.counters().visits - before <= 2, "{} visits", engine.counters().visits - before);
        }
    }
}

#[test]
fn tv_7_reservations_count_against_the_limit() {
    let mut engine = cluster(&["cpus(r):6", "cpus:20"]);
    engine.quotas(&[("r", "cpus:8", "cpus:10", true)]);
    assert_eq!(engine.roles()[&role("r")].missing, parse_guarantee("cpus:2").unwrap());
    engine.join(1, "r");
    let mut offers: Vec<Resources> = engine.round(0).into_iter().map(|grant| grant.resources).collect();
    offers.sort();
    assert_eq!(offers, [r("cpus:4"), r("cpus(r):6")]);
}

#[test]
fn a_role_below_its_guarantee_comes_before_smaller_shares() {
    let mut engine = cluster(&["cpus:1"; 10]);
    engine.quotas(&[("a", "cpus:8", "", true), ("a/y", "cpus:7", "", true)]);
    ["a/x", "a/y", "b"].into_iter().zip(0..).for_each(|(path, n)| engine.join(n, path));
    let grants = engine.round(0);
    assert_eq!([0, 1, 2].map(|n| cpus(&grants, n)), [1, 7, 2]);
}

#[test]
fn a_sub_role_cannot_take_what_its_sibling_keeps_under_their_limit() {
    let mut engine = cluster(&["cpus:30"]);
    engine.quotas(&[("a", "", "cpus:10", true), ("a/y", "cpus:6", "", false)]);
    engine.join(1, "a/x");
    assert_eq!(cpus(&engine.round(0), 1), 4);
}

#[test]
fn a_freed_task_of_a_role_at_its_limit_costs_a_constant_number_of_visits() {
    for agents in [20, 2_000] {
        let mut engine = cluster(&vec!["cpus:4;mem:4GiB"; agents]);
        engine.quotas(&[("a", "", "cpus:8.5", true)]);
        engine.join(1, "a");
        engine.state(1, false, &[Shape { one_per_agent: true, ..shape("cpus:1;mem:1GiB", 100) }]);
        let grants = engine.launch_all(0);
        let before = engine.counters().visits;
        engine.tell(0, Event::Returned(grants[0].clone()));
        // The freed agent is used up for this shape, so the room goes to one on which nothing has changed.
        assert_eq!((grants.len(), engine.round(0).len()), (8, 1));
        assert!(engine.counters().visits - before <= 9, "{} visits", engine.counters().visits - before);
    }
}

#[test]
fn demand_gets_fitting_amounts_on_matching_agents_until_it_is_met() {
    let mut engine = cluster(&["cpus:4;mem:4GiB;ports:[1-9]"; 2]);
    engine.join(1, "a");
    let constraints = vec!["zone=b".parse().unwrap()];
    engine.state(
        1,
        false,
        &[Shape { ports: 2, constraints: constraints.clone(), ..shape("cpus:1;mem:1GiB", 3) }],
    );
    assert_eq!(engine.verdict(1, 0), Verdict::Constraint(constraints[0].clone()));
    let [offer] = &engine.round(0)[..] else { panic!("one offer") };
    assert_eq!((offer.agent, &offer.resources), (agent(1), &r("cpus:3;mem:3GiB;ports:[1-6]")));
    assert_eq!((engine.verdict(1, 1), engine.wants(&role("a"))), (Verdict::DemandMet, false));

    // The two tasks of a group make one instance. What is rescinded is wanted again.
    engine.tell(0, Event::Launched(part(offer, "cpus:0.5;mem:512MiB;ports:[1]")));
    engine.tell(0, Event::Launched(part(offer, "cpus:0.5;mem:512MiB;ports:[2]")));
    assert_eq!(engine.round(0), []);
    engine.tell(0, Event::Rescinded(part(offer, "cpus:2;mem:2GiB;ports:[3-6]")));
    assert_eq!(engine.wanting_clients()[0].unmet.as_ref().unwrap().shapes[0].count, 2);
    assert_eq!(engine.round(0), [part(offer, "cpus:2;mem:2GiB;ports:[3-6]")]);

    engine.state(1, false, &[shape("cpus:1;mem:1GiB", 2), shape("cpus:5", 1)]);
    assert_eq!(engine.round(0), [], "the offer that is out counts");
    assert!(matches!(engine.verdict(1, 0), Verdict::NoShapeFits(_)));
    let demand = Some(Demand { shapes: vec![shape("cpus:1", 1); 2_000], gang: false });
    let refused = engine.apply(0, &Event::DemandStated { framework: framework(1), role: role("a"), demand });
    assert!(matches!(refused, Err(Refused::Demand(_))));
}

#[test]
fn only_more_demand_ends_a_filter() {
    let mut engine = cluster(&["cpus:4"]);
    engine.join(1, "a");
    engine.state(1, false, &[shape("cpus:1", 1)]);
    let grant = engine.round(0).remove(0);
    engine.tell(0, Event::Declined { grant, filter_ms: 60_000 });
    engine.state(1, false, &[shape("cpus:1", 1)]);
    assert_eq!(engine.round(0), []);
    engine.state(1, false, &[shape("cpus:1", 2)]);
    assert_eq!(cpus(&engine.round(0), 1), 2);
}

#[test]
fn an_earmark_lasts_until_its_role_launches_or_it_expires() {
    for launches in [true, false] {
        let mut engine = cluster(&["cpus:4"]);
        engine.join(1, "batch");
        let all = engine.launch_all(0).remove(0);
        engine.join(2, "web");
        engine.state(2, false, &[shape("cpus:2", 1)]);
        let amount = parse_guarantee("cpus:2").unwrap();
        engine.tell(0, Event::Earmarked { agent: agent(0), role: role("web"), amount, until_ms: 9_000 });
        engine.tell(0, Event::Returned(part(&all, "cpus:1")));
        assert_eq!(
            (engine.round(0), engine.verdict(1, 0)),
            (vec![], Verdict::Earmarked { role: role("web") })
        );
        engine.tell(0, Event::Returned(part(&all, "cpus:2")));
        let grants = engine.round(0);
        assert_eq!([1, 2].map(|n| cpus(&grants, n)), [1, 2]);
        if launches {
            engine.tell(0, Event::Launched(grants[0].clone()));
            assert_eq!(engine.earmarks(agent(0)), []);
        } else {
            engine.tell(0, Event::Declined { grant: grants[0].clone(), filter_ms: 60_000 });
            assert_eq!(engine.round(8_999), []);
            assert_eq!(cpus(&engine.round(9_000), 1), 2);
        }
    }
}

/// The offers that a role with a disk limit gets of an agent with extra disks, if it declines each at once.
fn offers_under_a_disk_limit(disks: usize) -> Vec<Resources> {
    let (mut engine, mut total) = (cluster(&[]), r("cpus:1;disk:100GiB"));
    (0..disks).for_each(|n| total.add(&Resources::extra_disk(&format!("d{n}"), 100 << 30)).unwrap());
    engine.tell(0, Event::AgentAdded { agent: agent(0), total });
    engine.quotas(&[("eng", "", "disk:10GiB", true)]);
    engine.join(1, "eng");
    let decline = || {
        let grant = engine.round(0).pop()?;
        engine.tell(0, Event::Declined { grant: grant.clone(), filter_ms: 5_000 });
        Some(grant.resources)
    };
    std::iter::from_fn(decline).take(100).collect()
}

#[test]
fn a_disk_limit_offers_each_disk_in_turn() {
    let on = |disk| r("cpus:1").checked_add(&Resources::extra_disk(disk, 10 << 30)).unwrap();
    assert_eq!(offers_under_a_disk_limit(2), ["", "d0", "d1"].map(on));
    assert_eq!(offers_under_a_disk_limit(30).len(), Policy::default().layers_max);
}
