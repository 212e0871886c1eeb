//! Random histories with quotas, demand, gangs and earmarks.
//!
//! The order in which a sweep visits agents is arbitrary. The reference follows the engine's order and must make the same
//! grants. It then looks at every agent, and must find nothing more to grant.

use proffer_types::demand::{Demand, Shape};
use proffer_types::quota::{Limit, Quota, parse_guarantee};
use proffer_types::{AgentId, AttributeValue};

use super::histories::{Dealer, ROLES, in_slices};
use super::reference::Reference;
use super::{agent, framework, r, role};
use crate::{Allocator, Event, Policy, Reach, Verdict};

impl Dealer {
    fn pick<T: Clone>(&mut self, list: &[T]) -> T {
        self.dice.one_of(list).unwrap().clone()
    }

    fn some_quota(&mut self) -> Quota {
        let guarantee =
            self.pick(&["", "", "cpus:1", "cpus:3", "cpus:2;mem:4GiB", "mem:6GiB", "gpus:1;fpga:1"]);
        let limit =
            self.pick(&["", "", "cpus:3", "cpus:5.5;mem:9GiB", "mem:6GiB", "gpus:0", "disk:10GiB;fpga:1"]);
        let (guarantee, limit) = (parse_guarantee(guarantee).unwrap(), Limit::parse(limit).unwrap());
        let quota = Quota { guarantee, limit, lend: self.dice.throw(3) > 0 };
        if quota.validate().is_ok() { quota } else { self.some_quota() }
    }

    fn some_shape(&mut self) -> Shape {
        let sizes = [
            "cpus:1;mem:1GiB",
            "cpus:0.5;mem:256MiB",
            "cpus:2;mem:2GiB",
            "cpus:1;gpus:1",
            "cpus:1;ports:[3]",
        ];
        let constraints = ["zone=a", "zone!=a", "zone:EXISTS", "hostname:LIKE:h[0-3]"];
        Shape {
            resources: r(sizes[self.dice.throw(13).saturating_sub(3) as usize / 2]),
            ports: self.pick(&[0, 0, 0, 0, 0, 7]),
            count: self.pick(&[0, 1, 2, 3, 5, 8]),
            constraints: (0..self.pick(&[0, 0, 0, 1, 2]))
                .map(|_| self.pick(&constraints).parse().unwrap())
                .collect(),
            one_per_agent: self.dice.throw(4) == 0,
            agent: (self.dice.throw(12) == 0).then(|| self.some_agent()),
            avoid: (self.dice.throw(6) == 0).then(|| self.some_agent()).into_iter().collect(),
        }
    }

    fn policy_event(&mut self, engine: &Allocator) -> Event {
        let clients: Vec<_> =
            engine.clients.iter().flatten().map(|c| (c.framework, c.role.clone())).collect();
        match (self.dice.throw(30), self.dice.one_of(&clients).cloned()) {
            (0, _) => self.some_quotas(),
            (1..=2, _) => {
                let agent = self.some_agent();
                let zone = self.pick(&[None, Some("a"), Some("b")]);
                let attributes =
                    zone.map(|zone| ("zone".into(), AttributeValue::parse(zone))).into_iter().collect();
                Event::AgentDescribed {
                    agent,
                    hostname: format!("h{}", agent.0),
                    attributes: std::sync::Arc::new(attributes),
                }
            }
            (3..=7, Some((framework, role))) => {
                let shapes = (0..self.pick(&[0, 1, 1, 1, 2, 3])).map(|_| self.some_shape()).collect();
                let demand = Demand { shapes, gang: self.dice.throw(3) == 0 };
                let demand = (self.dice.throw(8) > 0).then_some(demand);
                Event::DemandStated { framework, role, demand }
            }
            (8, _) => Event::Earmarked {
                agent: self.some_agent(),
                role: self.some_role(),
                amount: parse_guarantee(self.pick(&["", "cpus:1", "cpus:2;mem:2GiB"])).unwrap(),
                until_ms: self.now_ms + self.pick(&[0, 3_000, 200_000]),
            },
            (9..=12, _) if !self.uses.is_empty() => Event::Returned(self.uses.remove(0)),
            _ => self.next(engine),
        }
    }

    fn some_quotas(&mut self) -> Event {
        Event::QuotasSet((0..self.dice.throw(5)).map(|_| (self.some_role(), self.some_quota())).collect())
    }

    /// A cluster to start with, so that most steps have something to decide.
    fn opening(&mut self) -> Vec<Event> {
        let mut events = vec![self.some_quotas()];
        events
            .extend((0..5).map(|_| Event::AgentAdded { agent: self.some_agent(), total: self.some_total() }));
        for framework in (0..3).map(framework) {
            events.push(Event::FrameworkAdded {
                framework,
                roles: vec![self.some_role()],
                suppressed: Vec::new(),
            });
            events.push(Event::FrameworkActivated { framework });
        }
        events
    }
}

fn history(seed: u64) -> Reference {
    let policy = Policy { layers_max: usize::MAX, ..Policy::default() };
    let (mut engine, mut reference) = (Allocator::new(policy.clone()), Reference::new(policy));
    let mut dealer = Dealer::new(seed);
    for event in dealer.opening() {
        assert_eq!(engine.apply(0, &event).is_ok(), reference.apply(0, &event));
    }
    for step in 0..50 {
        let mut at = format!("seed {seed}, step {step}");
        for _ in 0..=dealer.dice.throw(3) {
            if dealer.dice.throw(3) == 0 {
                dealer.pass_time();
            }
            let event = dealer.policy_event(&engine);
            at += &format!("\n{event:?}");
            let taken = engine.apply(dealer.now_ms, &event).is_ok();
            assert_eq!(taken, reference.apply(dealer.now_ms, &event), "{at}");
            engine.check().unwrap_or_else(|why| panic!("{at}: {why}"));
            dealer.note(&event, taken);
        }
        let grants =
            in_slices(&mut engine, dealer.now_ms, dealer.dice.throw(1 << 30), dealer.dice.throw(4) as usize);
        assert_eq!(
            grants,
            reference.allocate_in_order(dealer.now_ms, &std::mem::take(&mut engine.visited)),
            "{at}"
        );
        assert_eq!(reference.overlooked(), [], "{at}");
        engine.check().unwrap_or_else(|why| panic!("{at}, after the round: {why}"));
        check_queries(&engine, &reference, agent(step % 7), &at);
        dealer.offers.extend(grants);
    }
    reference
}

fn check_queries(engine: &Allocator, reference: &Reference, id: AgentId, at: &str) {
    let Some(agent) = engine.agent_numbers.get(&id).map(|at| engine.agent(*at)) else { return };
    let offered = agent.holdings.iter().fold(r(""), |sum, (_, held)| sum.checked_add(&held.offered).unwrap());
    assert_eq!(engine.is_wanted(id, &offered, None), reference.is_wanted(id, None), "{at}");
    for client in engine.clients.iter().flatten() {
        // It must not panic, and after a round no stated demand is next.
        let verdict = engine.explain_on(engine.now_ms, client.framework, &client.role, id);
        let is_next = matches!(verdict, Verdict::Next(_)) && agent.saving.is_none();
        assert!(!(is_next && client.wants.as_ref().is_some_and(|wants| !wants.is_gang)), "{at}: {verdict:?}");
    }
    if engine.agents.iter().flatten().all(|agent| agent.reach != Reach::Lost) {
        let (roles, role) = (engine.roles(), role(ROLES[id.0 as usize]));
        let consumed = roles.get(&role).map_or(0, |role| role.consumed.amount("cpus"));
        assert_eq!(consumed, reference.consumed(&role, "cpus"), "{at}");
    }
}

#[test]
fn the_engine_agrees_with_the_reference_under_quotas_demand_and_earmarks() {
    let mut seen = [0; 4];
    for seed in 0..150 {
        let Reference { cuts, overtakes, fitted, gangs, .. } = history(seed);
        seen.iter_mut().zip([cuts, overtakes, fitted, gangs]).for_each(|(sum, more)| *sum += more);
    }
    // What never happens is not tested.
    assert!(seen.iter().zip([4_000, 150, 300, 3]).all(|(seen, least)| *seen > least), "{seen:?}");
}
