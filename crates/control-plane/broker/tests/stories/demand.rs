//! SetDemand: ordered by its sequence number, and forgotten with the stream.

use proffer_types::call::Call;
use proffer_types::command::CallId;
use proffer_types::demand::{Demand, Shape};
use proffer_types::event::Refused;
use proffer_types::{Resources, Role};

use crate::harness::Harness;

fn wants(call: CallId, role: &str, count: u32) -> Call {
    let shapes = vec![Shape::new(Resources::parse("cpus:1;mem:1GiB").expect("resources"), count)];
    Call::SetDemand {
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
