//! Random histories: the engine and the reference must agree at every step.

use proffer_types::resources::{Attribution, Custom, Quantities};
use proffer_types::{AgentId, FrameworkId, Resources, Role};

use super::conversions::operation;
use super::reference::Reference;
use super::{Dice, agent, framework, r, role};
use crate::{Allocator, Event, Grant, Policy, Service};

pub(super) const ROLES: [&str; 8] = ["*", "a", "a/x", "a/y", "b", "b/z", "b/z/q", "c"];
const AGENTS: u64 = 7;
const FRAMEWORKS: u64 = 6;

/// Deals events that mostly make sense.
pub(super) struct Dealer {
    pub(super) dice: Dice,
    pub(super) now_ms: u64,
    pub(super) offers: Vec<Grant>,
    pub(super) uses: Vec<Grant>,
    agents: u64,
    /// Mostly refuses.
    picky: bool,
    /// Often reserves and makes volumes.
    converts: bool,
    volumes: u64,
}

impl Dealer {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            dice: Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            now_ms: 0,
            offers: Vec::new(),
            uses: Vec::new(),
            agents: if seed % 4 == 1 { 2 } else { AGENTS },
            picky: seed.is_multiple_of(3),
            converts: seed % 5 < 2,
            volumes: 0,
        }
    }

    pub(super) fn some_role(&mut self) -> Role {
        role(self.dice.one_of(&ROLES).unwrap())
    }

    fn some_roles(&mut self, most: u64) -> Vec<Role> {
        (0..self.dice.throw(most + 1)).map(|_| self.some_role()).collect()
    }

    pub(super) fn some_agent(&mut self) -> AgentId {
        agent(self.dice.throw(self.agents))
    }

    fn some_framework(&mut self) -> FrameworkId {
        framework(self.dice.throw(FRAMEWORKS))
    }

    /// Like agents are frequent, so that shares tie.
    pub(super) fn some_total(&mut self) -> Resources {
        let mut total = r([
            "cpus:2;mem:4GiB",
            "cpus:2;mem:4GiB",
            "cpus:4;mem:4GiB;ports:[1-20]",
            "cpus:1;mem:8GiB;gpus:1",
            "cpus:3;mem:1GiB;disk:9GiB;fpga:2",
        ][self.dice.throw(5) as usize]);
        for _ in 0..self.dice.throw(5).saturating_sub(2) {
            let reserved = Attribution::reserved(vec![self.some_role()]);
            let amount = r(["cpus:1;mem:1GiB", "cpus:0.005;mem:64MiB"][self.dice.throw(2) as usize]);
            let amount = amount.unreserved_part().unwrap().clone();
            total.add(&Resources::of(reserved, amount)).unwrap();
        }
        if self.converts {
            total.add(&r("disk:8GiB")).unwrap();
            total.add(&Resources::extra_disk("ssd", self.dice.throw(2) << 32)).unwrap();
        }
        total
    }

    /// Some of `whole`: all, or a random part of each amount, perhaps nothing.
    fn part(&mut self, whole: &Resources) -> Resources {
        if self.dice.throw(3) == 0 {
            return whole.clone();
        }
        let mut part = Resources::new();
        for entry in whole.entries() {
            let quarters = self.dice.throw(5);
            if entry.attribution.is_indivisible() {
                part.add(&whole.filter(|given| *given == entry.attribution && quarters > 1)).unwrap();
                continue;
            }
            let [cpus, mem, disk, gpus] = entry.quantities.scalar_array().map(|all| all / 4 * quarters);
            let ports = entry.quantities.ports();
            let ports = ports.take_first(ports.count() * quarters / 4).unwrap();
            let mut custom = Custom::default();
            for (kind, all) in entry.quantities.custom().iter().flat_map(|c| &c.scalars) {
                custom.scalars.insert(kind.clone(), all * quarters / 4);
            }
            // Whole MiB, as the reference counts.
            let quantities = Quantities::scalars(cpus, mem >> 20 << 20, disk >> 20 << 20, gpus);
            let quantities = quantities.with_ports(ports).with_custom(custom);
            part.add(&Resources::of(entry.attribution.clone(), quantities)).unwrap();
        }
        part
    }

    /// A part of an outstanding offer, taken out of it here too.
    fn offered(&mut self) -> Option<Grant> {
        Self::taken(&mut self.offers, self.dice.throw(1 << 20)).map(|whole| self.cut(whole, true))
    }

    fn used(&mut self) -> Option<Grant> {
        Self::taken(&mut self.uses, self.dice.throw(1 << 20)).map(|whole| self.cut(whole, false))
    }

    fn taken(list: &mut Vec<Grant>, at: u64) -> Option<Grant> {
        (!list.is_empty()).then(|| list.swap_remove(at as usize % list.len()))
    }

    fn cut(&mut self, whole: Grant, offered: bool) -> Grant {
        let part = Grant { resources: self.part(&whole.resources), ..whole.clone() };
        let rest = whole.resources.checked_sub(&part.resources).unwrap();
        if !rest.is_empty() {
            let list = if offered { &mut self.offers } else { &mut self.uses };
            list.push(Grant { resources: rest, ..whole });
        }
        part
    }

    /// An operation on what is free, or sometimes on what is offered. Then the agent has less than is held until the
    /// offer comes back.
    fn conversion(&mut self, engine: &Allocator) -> Option<Event> {
        self.volumes += 1;
        let (agent, name) = (self.some_agent(), format!("v{}", self.volumes));
        let record = engine.agent(*engine.agent_numbers.get(&agent)?);
        let offer = self.offers.iter().find(|offer| offer.agent == agent).filter(|_| self.dice.throw(6) == 0);
        let available = offer.map_or(&record.free, |offer| &offer.resources).clone();
        let role = self.some_role();
        let (from, into) = operation(&mut self.dice, &available, &role, &name)?;
        let total = record.total.checked_sub(&from).ok()?.checked_add(&into).ok()?;
        Some(Event::AgentChanged { agent, total })
    }

    pub(super) fn next(&mut self, engine: &Allocator) -> Event {
        let converts = self.converts && self.dice.throw(5) < 2;
        converts.then(|| self.conversion(engine)).flatten().unwrap_or_else(|| self.event())
    }

    fn event(&mut self) -> Event {
        let refuse = self.picky && self.dice.throw(2) == 0;
        if let Some(grant) = refuse.then(|| self.offered()).flatten() {
            return Event::Declined { grant, filter_ms: 60_000 * self.dice.throw(2) };
        }
        match self.dice.throw(105) {
            0..=9 => Event::AgentAdded { agent: self.some_agent(), total: self.some_total() },
            10..=11 => Event::AgentChanged { agent: self.some_agent(), total: self.some_total() },
            12..=13 => Event::AgentPaused { agent: self.some_agent() },
            14..=15 => Event::AgentLost { agent: self.some_agent() },
            16..=21 => Event::AgentResumed { agent: self.some_agent() },
            22 => {
                let agent = self.some_agent();
                self.offers.retain(|g| g.agent != agent);
                self.uses.retain(|g| g.agent != agent);
                Event::AgentRemoved { agent }
            }
            23..=30 => {
                let (framework, roles) = (self.some_framework(), self.some_roles(3));
                let suppressed =
                    if self.dice.throw(4) == 0 { roles[..roles.len() / 2].to_vec() } else { vec![] };
                Event::FrameworkAdded { framework, roles, suppressed }
            }
            31..=33 => {
                let (framework, roles) = (self.some_framework(), self.some_roles(4));
                let suppressed = if self.dice.throw(3) == 0 { self.some_roles(1) } else { vec![] };
                Event::FrameworkChanged { framework, roles, suppressed }
            }
            34..=42 => Event::FrameworkActivated { framework: self.some_framework() },
            43..=44 => Event::FrameworkDeactivated { framework: self.some_framework() },
            45 => Event::FrameworkRemoved { framework: self.some_framework() },
            46..=48 => Event::Suppressed { framework: self.some_framework(), roles: self.some_roles(1) },
            49..=53 => Event::Revived { framework: self.some_framework(), roles: self.some_roles(1) },
            54..=65 => {
                let Some(mut grant) = self.offered() else { return self.event() };
                // Using a shared volume does not consume it.
                let shared = grant.resources.filter(Attribution::is_shared);
                if !shared.is_empty() {
                    grant.resources.sub(&shared).unwrap();
                    self.offers.push(Grant { resources: shared, ..grant.clone() });
                }
                self.uses.push(grant.clone());
                Event::Launched(grant)
            }
            66..=67 => {
                let (framework, role, agent) = (self.some_framework(), self.some_role(), self.some_agent());
                let whole = self.some_total();
                let grant = Grant { framework, role, agent, resources: self.part(&whole), allotment: None };
                Event::Used(grant)
            }
            68..=75 => match self.used() {
                Some(grant) => Event::Returned(grant),
                None => self.event(),
            },
            76..=89 => {
                let filter_ms = [0, 0, 5_000, 5_000, 50, 1_000, u64::MAX][self.dice.throw(7) as usize];
                match self.offered() {
                    Some(grant) => Event::Declined { grant, filter_ms },
                    None => self.event(),
                }
            }
            90..=92 => self.offered().map_or_else(|| self.event(), Event::Rescinded),
            93..=95 => self.offered().map_or_else(|| self.event(), Event::Expired),
            96 => {
                // Something that is not held.
                let (framework, role, agent) = (self.some_framework(), self.some_role(), self.some_agent());
                Event::Returned(Grant {
                    framework,
                    role,
                    agent,
                    resources: r("cpus:100;disk:1TiB"),
                    allotment: None,
                })
            }
            100.. => {
                use Service::{Full, Last, New, Part, Trial};
                let (trial, last) = (Trial { parts: 5 }, [Last { parts: 1 }, Last { parts: 4 }]);
                let service = [Full, New, Part, Part, Part, trial, last[0], last[1]];
                Event::ServiceChanged {
                    framework: self.some_framework(),
                    service: service[self.dice.throw(8) as usize],
                }
            }
            _ => {
                let weight_milli = [1_000, 500, 2_000, 3_000, 1, 0][self.dice.throw(6) as usize];
                Event::WeightSet { role: self.some_role(), weight_milli }
            }
        }
    }

    pub(super) fn pass_time(&mut self) {
        self.now_ms += [0, 0, 1, 16, 100, 1_000, 5_000, 70_000][self.dice.throw(8) as usize];
    }

    /// Told what became of an event.
    pub(super) fn note(&mut self, event: &Event, taken: bool) {
        match event {
            Event::Used(grant) if taken && !grant.resources.is_empty() => self.uses.push(grant.clone()),
            _ => {}
        }
    }
}

#[derive(Default)]
struct Seen {
    grants: u64,
    held_back: u64,
    refused: u64,
    parts: u64,
    savings: u64,
    last: u64,
    wanted: u64,
    conversions: u64,
    volumes: u64,
    shared: u64,
    refined: u64,
}

fn history(seed: u64, steps: usize) -> Seen {
    let policy = Policy { layers_max: usize::MAX, ..Policy::default() };
    let (mut engine, mut reference) = (Allocator::new(policy.clone()), Reference::new(policy));
    let mut dealer = Dealer::new(seed);
    let mut seen = Seen::default();
    for step in 0..steps {
        for _ in 0..=dealer.dice.throw(3) {
            dealer.pass_time();
            let event = dealer.next(&engine);
            let at = format!("seed {seed}, step {step}, {event:?}");
            let before = (step % 8 == 0).then(|| books(&engine));
            let answer = engine.apply(dealer.now_ms, &event);
            assert_eq!(answer.is_ok(), reference.apply(dealer.now_ms, &event), "{at}: {answer:?}");
            engine.check().unwrap_or_else(|why| panic!("{at}: {why}"));
            if answer.is_err() {
                seen.refused += 1;
                assert!(before.is_none_or(|before| before == books(&engine)), "{at}: refused but changed");
            }
            seen.conversions +=
                u64::from(matches!(event, Event::AgentChanged { .. }) && answer.is_ok() && dealer.converts);
            dealer.note(&event, answer.is_ok());
        }
        dealer.pass_time();
        let draw = dealer.dice.throw(1 << 30);
        let grants = in_slices(&mut engine, dealer.now_ms, draw, dealer.dice.throw(4) as usize);
        let expected = reference.allocate(dealer.now_ms, draw);
        assert_eq!(grants, expected, "seed {seed}, step {step}, {} ms", dealer.now_ms);
        engine.check().unwrap_or_else(|why| panic!("seed {seed}, step {step}, after the round: {why}"));
        for id in (0..AGENTS).map(agent) {
            assert_eq!(engine.free(id).cloned(), reference.free(id), "seed {seed}, step {step}, {id:?}");
            let Some(at) = engine.agent_numbers.get(&id) else { continue };
            let mut offered = Resources::new();
            engine.agent(*at).holdings.iter().for_each(|(_, held)| offered.add(&held.offered).unwrap());
            let except = (step % 2 == 0).then_some(framework(step as u64 % FRAMEWORKS));
            let wanted = engine.is_wanted(id, &offered, except);
            assert_eq!(wanted, reference.is_wanted(id, except), "seed {seed}, step {step}, {id:?}");
            seen.wanted += u64::from(wanted);
        }
        seen.grants += grants.len() as u64;
        for entry in grants.iter().flat_map(|grant| grant.resources.entries()) {
            seen.volumes += u64::from(entry.attribution.is_volume());
            seen.shared += u64::from(entry.attribution.is_shared());
            seen.refined +=
                u64::from(entry.attribution.parts().is_some_and(|parts| parts.reservation.len() > 1));
        }
        dealer.offers.extend(grants);
    }
    seen.savings = reference.savings;
    (seen.held_back, seen.parts, seen.last) = (reference.held_back, reference.parts, reference.last);
    seen
}

/// Everything that a refused event must leave alone.
fn books(engine: &Allocator) -> String {
    let Allocator { agents, frameworks, active, open, dirty, wheel, .. } = engine;
    format!("{agents:?} {frameworks:?} {active:?} {open:?} {dirty:?} {wheel:?}")
}

/// A round in slices of `budget` agents; 0 for all at once.
pub(super) fn in_slices(engine: &mut Allocator, now_ms: u64, seed: u64, budget: usize) -> Vec<Grant> {
    if budget == 0 {
        return engine.next(now_ms, seed, usize::MAX);
    }
    let mut grants = engine.next(now_ms, seed, budget);
    while engine.next_wakeup_ms().is_some_and(|at| at <= now_ms) {
        grants.extend(engine.next(now_ms, seed, budget));
    }
    grants
}

#[test]
fn the_engine_agrees_with_the_reference() {
    let mut all = Seen::default();
    for seed in 0..2_200 {
        let seen = history(seed, 40);
        all.grants += seen.grants;
        all.held_back += seen.held_back;
        all.refused += seen.refused;
        all.parts += seen.parts;
        all.savings += seen.savings;
        all.last += seen.last;
        all.wanted += seen.wanted;
        all.conversions += seen.conversions;
        all.volumes += seen.volumes;
        all.shared += seen.shared;
        all.refined += seen.refined;
    }
    // What never happens is not tested.
    assert!(all.grants > 15_000, "{} grants", all.grants);
    assert!(all.held_back > 8_000, "{} held back", all.held_back);
    assert!(all.refused > 5_000, "{} events refused", all.refused);
    assert!(all.parts > 300, "{} parts", all.parts);
    assert!(all.savings > 300, "{} savings", all.savings);
    assert!(all.last > 300, "{} grants to those served last", all.last);
    assert!(all.wanted > 1_000, "{} offers wanted by others", all.wanted);
    assert!(all.conversions > 3_000, "{} conversions", all.conversions);
    assert!(all.volumes > 200, "{} grants of volumes", all.volumes);
    assert!(all.shared > 20, "{} grants of shared volumes", all.shared);
    assert!(all.refined > 20, "{} grants of refined reservations", all.refined);
}

/// With few layers filters are merged, so somebody may be offered what they refused; nothing else may break.
#[test]
fn merged_filters_break_nothing() {
    for seed in 0..300 {
        let mut engine = Allocator::new(Policy { layers_max: 2, ..Policy::default() });
        let mut dealer = Dealer::new(seed);
        for step in 0..80 {
            dealer.pass_time();
            let event = dealer.next(&engine);
            let taken = engine.apply(dealer.now_ms, &event).is_ok();
            dealer.note(&event, taken);
            let grants = engine.next(dealer.now_ms, step, usize::MAX);
            engine.check().unwrap_or_else(|why| panic!("seed {seed}, step {step}, {event:?}: {why}"));
            dealer.offers.extend(grants);
        }
    }
}

/// Nothing is granted that is not there, and nothing twice.
#[test]
fn what_is_out_never_exceeds_what_there_is() {
    for seed in 0..300 {
        let mut engine = Allocator::new(Policy::default());
        let mut dealer = Dealer::new(seed);
        for step in 0..80 {
            dealer.pass_time();
            let event = dealer.event();
            // Uses that are forced on an agent, and totals that shrink, may exceed; offers may not.
            if matches!(event, Event::Used(_) | Event::AgentChanged { .. }) {
                continue;
            }
            let taken = engine.apply(dealer.now_ms, &event).is_ok();
            dealer.note(&event, taken);
            dealer.offers.extend(engine.next(dealer.now_ms, step, usize::MAX));
            for at in engine.agents.iter().flatten() {
                let out = dealer.offers.iter().chain(&dealer.uses).filter(|g| g.agent == at.id);
                let sum = out.fold(at.free.clone(), |sum, g| sum.checked_add(&g.resources).unwrap());
                assert_eq!(sum, at.total, "seed {seed}, step {step}, {:?}", at.id);
            }
        }
    }
}
