//! Reserved resources: who is offered them, and what happens while an upgrade is not finished.

use proffer_types::call::{Call, MasterChange};
use proffer_types::command::AdminId;
use proffer_types::event::StreamEnd;
use proffer_types::{Resources, level};

use crate::harness::Harness;

fn r(text: &str) -> Resources {
    Resources::parse(text).expect(text)
}

fn finish_upgrade(h: &mut Harness) {
    let change = MasterChange::FinishUpgrade { level: level::KNOWN };
    h.call(Call::ChangeMasters { call: AdminId::default(), change });
}

#[test]
fn a_reservation_is_offered_only_to_its_role_and_those_below() {
    let mut h = Harness::new();
    finish_upgrade(&mut h);
    let others = h.framework(&["*", "engineering"]);
    h.agent("cpus(eng):4;mem(eng):4GiB");
    h.pass(1_000);
    assert_eq!(h.offers(&others), []);

    let mut web = h.framework(&["eng/web"]);
    let offer = h.offers(&web).remove(0);
    assert_eq!(offer.resources, r("cpus(eng):4;mem(eng):4GiB"));
    let launch = h.launch(&mut web, &offer, "t", "cpus:1;mem:1GiB");
    assert_eq!(h.registry.task(launch).expect("it runs").resources, r("cpus(eng):1;mem(eng):1GiB"));
    h.pass(6_000);
    assert_eq!(h.offers(&web).remove(0).resources, r("cpus(eng):3;mem(eng):3GiB"));
    assert_eq!(h.offers(&others), []);
}

#[test]
fn reservations_and_addresses_stay_out_of_the_log_until_the_upgrade_is_finished() {
    let mut h = Harness::new();
    let (old, mut new) = (h.agent("cpus:1"), h.agent("cpus:1;cpus(eng):2"));
    let reconnect = |h: &mut Harness, new: &mut crate::harness::TestAgent| {
        h.tell(Call::AgentGone { connection: new.connection });
        new.connection = h.connection();
        let mut hello = new.hello(Some(new.id));
        hello.info.address = Some([10, 0, 0, 4].into());
        h.tell(Call::AgentHello { connection: new.connection, hello });
        let info = &h.registry.agent(new.id).expect("it is registered").info;
        (info.resources.clone(), info.address.is_some(), info.conditions.reservations_withheld)
    };
    assert_eq!(reconnect(&mut h, &mut new), (r("cpus:1"), false, true));

    finish_upgrade(&mut h);
    assert_eq!(h.streams[&new.connection].end, Some(StreamEnd::Resync));
    assert_eq!(h.streams[&old.connection].end, None);
    assert_eq!(reconnect(&mut h, &mut new), (r("cpus:1;cpus(eng):2"), true, false));
}

#[test]
fn conditions_are_limited_to_their_old_encoding_until_the_upgrade_is_finished() {
    let mut h = Harness::new();
    let mut agent = h.agent("cpus:1");
    let mut overlaps_kept = |h: &mut Harness| {
        h.tell(Call::AgentGone { connection: agent.connection });
        agent.connection = h.connection();
        let mut hello = agent.hello(Some(agent.id));
        hello.info.conditions.underlay.overlaps =
            (100..140).map(|n| format!("10.100.{n}.0/24").parse().unwrap()).collect();
        h.tell(Call::AgentHello { connection: agent.connection, hello });
        h.registry.agent(agent.id).expect("it is registered").info.conditions.underlay.overlaps.len()
    };
    assert_eq!(overlaps_kept(&mut h), 16);
    finish_upgrade(&mut h);
    assert_eq!(overlaps_kept(&mut h), 40);
}
