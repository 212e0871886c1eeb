//! What the agent offers when it has less than its tasks hold, and when it can start none.

use proffer_types::agent::Underlay;
use proffer_types::agent::firewall::Chain;

use super::*;

/// What the Hello among these effects offers.
fn offered(core: &mut Core) -> Option<String> {
    said(core).map(|info| info.resources.to_string())
}

/// What the Hello among these effects says of the node.
fn said(core: &mut Core) -> Option<AgentInfo> {
    let effects = core.take_effects(&mut |_| InstanceId(1));
    effects.into_iter().find_map(|effect| match effect {
        Effect::Send(AgentReport::Hello(hello)) => Some(hello.info),
        _ => None,
    })
}

/// Masters offer nothing of an agent whose tasks hold something that it does not have.
#[test]
fn an_agent_with_fewer_resources_than_are_held_offers_the_rest() {
    let mut story = Story::open();
    story.launch(1, 100);
    story.launch(2, 101);
    story.event(started(100));
    story.event(started(101));
    let mut fewer = config(1);
    fewer.info.resources = Resources::parse("cpus:1.5;ports:[5-9]").unwrap();
    story.core = Core::recover(fewer, story.identity.clone(), story.records.clone(), RequestId(1));
    story.core.on_container_event(Event::Recovered);
    story.effects();
    story.core.on_connected(RequestId(1));
    let info = said(&mut story.core).expect("a hello");
    assert_eq!(info.resources.to_string(), "cpus:2;mem:64MiB;ports:[5-9]");
    assert_eq!(info.conditions.tasks_hold_more, ["cpus", "mem"]);
    story.orders(5, vec![welcome(2)]);
    assert_eq!(story.orders(5, vec![AgentOrder::Ping { n: 1 }]), ["pong 1"]);

    // What only a task had is not offered when it ends: its end is told with the new offer.
    let over = story.event(ended(100, end(Some(0), None)));
    assert_eq!(over, ["write 100 2:FINISHED", "reconnect OfferChanged"]);
    story.core.on_connected(RequestId(1));
    assert_eq!(offered(&mut story.core).as_deref(), Some("cpus:1.5;mem:32MiB;ports:[5-9]"));
}

#[test]
fn a_changed_condition_is_reported_once() {
    let changes: [fn(&mut Core); 5] = [
        |core| core.on_isolated(true),
        |core| core.on_low_disk(Some("/work")),
        |core| core.on_firewall(vec![Chain::new("ufw", "ip", "filter", "FORWARD")]),
        |core| core.on_networks(Underlay { mtu: Some(9_000), ..Underlay::default() }),
        |core| {
            core.on_devices(crate::core::Inventory {
                problems: vec!["no driver".into()],
                ..Default::default()
            })
        },
    ];
    for change in changes {
        let mut story = Story::open();
        change(&mut story.core);
        assert_eq!(story.effects(), ["reconnect OfferChanged"]);
        story.core.on_connected(RequestId(1));
        let info = said(&mut story.core).expect("a hello");
        assert_eq!((info.attributes.len(), info.published_attributes().len()), (0, 1));
        story.orders(5, vec![welcome(0)]);
        change(&mut story.core);
        assert_eq!(story.effects(), [""; 0]);
    }
}

#[test]
fn an_agent_that_can_start_nothing_offers_nothing_until_it_can() {
    let mut story = Story::open();
    story.launch(1, 100);
    story.event(started(100));
    let problem = Some("the disk is full".to_owned());
    assert_eq!(story.event(Event::Health { problem }), ["reconnect OfferChanged"]);
    story.core.on_connected(RequestId(1));
    let effects = story.core.take_effects(&mut |_| InstanceId(1));
    let [Effect::Send(AgentReport::Hello(hello))] = effects.as_slice() else { panic!("{effects:?}") };
    assert_eq!(hello.info.resources, order(1, 100).resources, "its task goes on");
    assert_eq!(hello.info.conditions.cannot_start_tasks.as_deref(), Some("the disk is full"));
    story.orders(5, vec![welcome(1)]);

    // Soon after the last time: not at once, so that many changes are one.
    assert_eq!(story.event(Event::Health { problem: None }), ["reconnect OfferChanged"]);
    assert!(!story.core.wants_session());
    let due = story.core.deadline_ms().expect("a time to go on");
    story.core.on_time(due, 0);
    assert!(story.core.wants_session());
    story.core.on_connected(RequestId(1));
    assert_eq!(offered(&mut story.core), Some(config(1).info.resources.to_string()));
}

#[test]
fn a_feature_that_returns_during_a_handshake_is_offered() {
    let mut story = Story::open();
    story.core.on_feature("first");
    assert_eq!(story.effects(), ["reconnect OfferChanged"]);
    story.core.on_connected(RequestId(1));
    story.core.on_feature("second");
    assert!(story.orders(5, vec![welcome(0)]).contains(&"reconnect OfferChanged".to_owned()));
}
