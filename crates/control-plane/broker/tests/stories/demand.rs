//! SetDemand: ordered by its sequence number, and forgotten with the stream.

use proffer_types::call::Call;
use proffer_types::command::{CallId, Operation};
use proffer_types::demand::{Demand, QueueEntry, Shape};
use proffer_types::event::Refused;
use proffer_types::{Resources, Role};

use crate::harness::Harness;

fn wants(call: CallId, role: &str, count: u32) -> Call {
    let shapes = vec![Shape::new(Resources::parse("cpus:1;mem:1GiB").expect("resources"), count)];
    Call::SetDemand {
        queue: Vec::new(),
        call,
        role: Role::new(role).expect("a role"),
        demand: Some(Demand { shapes, gang: false }),
    }
}

#[test]
fn a_late_or_repeated_demand_does_not_replace_the_newest() {
    let mut h = Harness::new();
    let mut a = h.framework(&["a"]);
    let (older, newer) = (a.call_id(), a.call_id());
    h.call(wants(newer, "a", 1));
    h.call(wants(older, "a", 3));
    h.agent("cpus:4;mem:4GiB");
    let offer = h.offers(&a).remove(0);
    assert_eq!(offer.resources.to_string(), "cpus:1;mem:1GiB");
    h.launch(&mut a, &offer, "t", "cpus:1;mem:1GiB");
    h.call(wants(newer, "a", 1));
    h.pass(6_000);
    assert_eq!(h.offers(&a), []);

    let reply = h.call(wants(a.call_id(), "b", 1));
    assert!(matches!(&h.answers[&reply], Err(Refused::Invalid { field, .. }) if field == "role"));
}

#[test]
fn held_room_is_refused_to_a_task_without_the_stated_time_limit() {
    for (limit_ms, is_accepted) in [(0, false), (700_000, false), (60_000, true)] {
        let mut h = Harness::new();
        let mut a = h.framework(&["a"]);
        let sizes = ["cpus:1", "cpus:2", "cpus:1"].map(|it| Resources::parse(it).expect("resources"));
        let mut queue = Vec::from_iter(sizes.into_iter().zip(1..).map(|(size, tag)| {
            QueueEntry::new(tag, Demand { shapes: vec![Shape::new(size, 1)], gang: false })
        }));
        queue[2].time_limit_ms = Some(65_000);
        h.call(Call::SetDemand {
            call: a.call_id(),
            role: Role::new("a").expect("a role"),
            demand: Some(Demand::default()),
            queue,
        });
        h.agent("cpus:2");
        for (tag, limit_ms, is_accepted) in [(1, 600_000, true), (3, limit_ms, is_accepted)] {
            let [offer] = &h.offers(&a)[..] else { panic!("one offer for {tag}") };
            assert_eq!(offer.allotment.as_ref().map(|it| it.tag), Some(tag));
            let mut accept = a.accept(&[offer.id], &[(&format!("t{tag}"), "cpus:1")], 0);
            let Call::Accept { parts, .. } = &mut accept else { panic!("an Accept") };
            let Operation::Launch(launch) = &mut parts[0].operations[0] else { panic!("a launch") };
            std::sync::Arc::make_mut(&mut launch.spec).max_completion_ms = limit_ms;
            let reply = h.call(accept);
            h.pass(100);
            assert_eq!(h.answers[&reply].is_ok(), is_accepted, "{:?}", h.answers[&reply]);
        }
    }
}
