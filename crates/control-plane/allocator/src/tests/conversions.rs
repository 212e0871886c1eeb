//! Reservations and volumes: random operations for the histories, and stories.

use proffer_types::resources::{Attribution, AttributionParts, Entry, Quantities};
use proffer_types::volume::Labels;
use proffer_types::{Resources, Role};

use super::stories::{cluster, decline, to};
use super::{Dice, Expect, agent, framework, held, r, role, volume};
use crate::{Allocator, Event, Grant, Service};

const HOUR_MS: u64 = 3_600_000;

/// What a random operation in `role` consumes of `available`, and what it produces. `name` is for a new volume.
pub(super) fn operation(
    dice: &mut Dice,
    available: &Resources,
    role: &Role,
    name: &str,
) -> Option<(Resources, Resources)> {
    let Entry { attribution, quantities, .. } = dice.one_of(available.entries())?;
    let of = |attribution: &Attribution, quantities| Resources::of(attribution.clone(), quantities);
    let disk = |bytes| Quantities::scalars(0, 0, bytes, 0);
    let [cpus, memory, size, _] = quantities.scalar_array();
    if attribution.is_volume() {
        let whole = of(attribution, disk(size));
        let space = AttributionParts { volume: None, shared: false, ..attribution.parts()?.clone() }.into();
        let grown = sum(&[&whole, &of(&space, disk(1 << 20))]);
        return match dice.throw(4) {
            0 => Some((whole, Resources::new())),
            1 => Some((whole, of(&space, disk(size)))),
            _ => available.contains(&grown).then(|| (grown, of(attribution, disk(size + (1 << 20))))),
        };
    }
    // Whole MiB, as the reference counts.
    let half = of(attribution, Quantities::scalars(cpus / 2, memory >> 21 << 20, size >> 21 << 20, 0));
    let labels = if dice.throw(2) == 0 { Labels::new() } else { labels(name) };
    match dice.throw(4) {
        0 => Some((of(attribution, quantities.clone()), of(&attribution.unreserve()?, quantities.clone()))),
        1 if size >= 2 << 20 => {
            let space = of(attribution, disk(size >> 21 << 20));
            let reserved =
                if space.has_reservations() { space.clone() } else { space.reserve(role, &labels)? };
            Some((space, volume(&reserved, name, dice.throw(2) == 0)))
        }
        _ => Some((half.clone(), half.reserve(role, &labels)?)),
    }
}

fn labels(purpose: &str) -> Labels {
    [("for".to_owned(), purpose.to_owned())].into()
}

fn sum(parts: &[&Resources]) -> Resources {
    parts.iter().fold(Resources::new(), |sum, part| sum.checked_add(part).unwrap())
}

fn with(grant: &Grant, resources: &Resources) -> Grant {
    Grant { resources: resources.clone(), ..grant.clone() }
}

/// One agent with `plain` resources and a volume of role `db`.
fn with_volume(plain: &str, roles: &[&str]) -> (Allocator, Resources) {
    let data = volume(&r("disk(db):1GiB"), "data", false);
    let mut engine = cluster(1, plain, roles);
    engine.tell(0, Event::AgentChanged { agent: agent(0), total: sum(&[&r(plain), &data]) });
    (engine, data)
}

#[test]
fn free_resources_are_reserved_while_others_are_used_and_offered() {
    let mut engine = cluster(1, "cpus:4", &["db"]);
    let first = engine.round(0).remove(0);
    engine.tell(0, Event::Launched(with(&first, &r("cpus:1"))));
    engine.tell(0, Event::Rescinded(with(&first, &r("cpus:2"))));
    let reserved = r("cpus:2").reserve(&role("db"), &labels("pg")).unwrap();
    engine.tell(0, Event::AgentChanged { agent: agent(0), total: sum(&[&r("cpus:2"), &reserved]) });
    assert_eq!(held(&engine, agent(0), framework(0), &role("db")), (r("cpus:1"), r("cpus:1")));
    assert_eq!(engine.round(0), [with(&first, &reserved)]);
}

#[test]
fn a_volume_is_offered_even_if_the_agent_is_full() {
    let (mut engine, data) = with_volume("cpus:2", &["other", "db"]);
    let task = Grant {
        framework: framework(0),
        role: role("other"),
        agent: agent(0),
        resources: r("cpus:2"),
        allotment: None,
    };
    engine.tell(0, Event::Used(task));
    let grants = engine.round(0);
    assert_eq!((to(&grants), &grants[0].resources), (vec![1], &data));
}

#[test]
fn a_volume_and_cpus_that_were_declined_apart_are_offered_together() {
    let (mut engine, data) = with_volume("cpus:2", &["a", "db"]);
    let apart = engine.round(0);
    assert_eq!(to(&apart), [0, 1]);
    engine.tell(0, decline(&apart[0], HOUR_MS));
    let cpus = engine.round(0).remove(0);
    engine.tell(0, decline(&apart[1], HOUR_MS));
    engine.tell(0, decline(&cpus, HOUR_MS));
    assert_eq!(engine.round(0), [with(&cpus, &sum(&[&r("cpus:2"), &data]))]);
}

#[test]
fn a_volume_is_offered_only_to_its_own_role() {
    let (mut engine, data) = with_volume("cpus(db):1", &["db/replica", "other"]);
    let grants = engine.round(0);
    assert_eq!((to(&grants), &grants[0].resources), (vec![0], &r("cpus(db):1")));
    assert_eq!(engine.free(agent(0)), Some(&data));
}

#[test]
fn a_freed_volume_passes_filters() {
    let (mut engine, data) = with_volume("cpus:2", &["db", "db"]);
    let declined = engine.round(0).remove(0);
    engine.tell(0, decline(&declined, HOUR_MS));
    let used = engine.round(0).remove(0);
    engine.tell(0, Event::Launched(used.clone()));
    engine.tell(0, Event::Suppressed { framework: used.framework, roles: vec![] });
    engine.tell(1, Event::Returned(used));
    let again = engine.round(1);
    assert_eq!(again, [with(&declined, &sum(&[&r("cpus:2"), &data]))]);
    engine.tell(1, decline(&again[0], HOUR_MS));
    assert_eq!(engine.round(2), [], "a new filter holds");
}

#[test]
fn a_reservation_that_is_made_again_passes_filters() {
    let mut engine = cluster(1, "cpus:1;cpus(db):1", &["db"]);
    let declined = engine.round(0).remove(0);
    engine.tell(0, decline(&declined, HOUR_MS));
    engine.tell(0, Event::AgentChanged { agent: agent(0), total: r("cpus:1") });
    assert_eq!(engine.round(0), []);
    engine.tell(0, Event::AgentChanged { agent: agent(0), total: declined.resources.clone() });
    assert_eq!(engine.round(0), [declined]);
}

#[test]
fn a_slow_framework_gets_its_volume_whole() {
    let (mut engine, data) = with_volume("cpus:4;mem:4GiB", &["db", "other"]);
    engine.tell(0, Event::ServiceChanged { framework: framework(0), service: Service::Part });
    let grants = engine.round(0);
    assert_eq!(grants[0].resources, sum(&[&r("cpus:2;mem:2GiB"), &data]));
    assert_eq!(grants[1].resources.filter(Attribution::is_unreserved), r("cpus:2;mem:2GiB"));
}
