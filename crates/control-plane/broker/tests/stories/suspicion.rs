//! The stages of an agent's silence, and what exempts it from them.

use proffer_types::agent::Contact::{self, Missing, Normal, Restarting, Suspect};
use proffer_types::call::Call;
use proffer_types::event::AgentOrder;

use crate::harness::{Harness, TestAgent};
use crate::quota::{cluster, limit};

/// Lets time pass while `alive` respond to pings. Returns the stage of every agent.
fn after(h: &mut Harness, seconds: u64, alive: &[TestAgent]) -> Vec<Contact> {
    for _ in 0..seconds {
        h.pass(1_000);
        for &TestAgent { connection, .. } in alive {
            for order in h.orders(connection) {
                if let AgentOrder::Ping { n } = order {
                    h.tell(Call::AgentAlive { connection, ping: n });
                }
            }
        }
    }
    h.registry.agents().map(|agent| agent.contact).collect()
}

#[test]
fn a_silent_agent_becomes_suspect_and_then_frees_its_part_of_a_limit() {
    let (mut h, agents) = cluster(3);
    h.fill("eng", 1);
    h.set_roles(&[limit("eng", "cpus:3")], false);
    h.framework(&["eng"]);
    for (seconds, contact, cpus) in
        [(9, Normal, 0), (1, Suspect, 0), (9, Suspect, 0), (1, Missing, 0), (2, Missing, 1)]
    {
        assert_eq!(after(&mut h, seconds, &agents[1..]), [contact, Normal, Normal]);
        assert_eq!(h.offered_cpus("eng"), cpus);
    }
}

#[test]
fn an_announced_restart_outlasts_an_election_and_ends_with_the_next_session() {
    let (mut h, mut agents) = cluster(3);
    h.tell(Call::AgentStopping { connection: agents[0].connection });
    h.new_leader();
    agents[1..].iter_mut().for_each(|agent| drop(h.attach(agent)));
    assert_eq!(after(&mut h, 60, &agents[1..]), [Restarting, Normal, Normal]);
    h.attach(&mut agents[0]);
    assert_eq!(after(&mut h, 11, &agents[1..]), [Suspect, Normal, Normal]);
}

#[test]
fn no_agent_is_suspect_while_most_are_silent_or_just_after() {
    let (mut h, agents) = cluster(3);
    assert_eq!(after(&mut h, 40, &agents[2..]), [Normal; 3]);
    assert_eq!(after(&mut h, 9, &agents[1..]), [Normal; 3]);
    assert_eq!(after(&mut h, 3, &agents[1..]), [Suspect, Normal, Normal]);
}

#[test]
fn a_peer_can_make_only_a_stopped_agent_suspect() {
    let (mut h, agents) = cluster(3);
    h.tell(Call::AgentStopping { connection: agents[0].connection });
    h.tell(Call::AgentLostPeers {
        connection: agents[2].connection,
        peers: vec![agents[0].id, agents[1].id],
    });
    assert_eq!(after(&mut h, 1, &agents[1..]), [Suspect, Normal, Normal]);
    assert_eq!(after(&mut h, 20, &agents[1..]), [Missing, Normal, Normal]);
}

/// Reports from each of `witnesses` that its node cannot reach that of `lost`.
fn report(h: &mut Harness, witnesses: &[TestAgent], lost: &TestAgent) {
    for &TestAgent { connection, .. } in witnesses {
        h.tell(Call::AgentLostPeers { connection, peers: vec![lost.id] });
    }
}

#[test]
fn a_silent_agent_is_missing_early_only_if_most_nodes_cannot_reach_it() {
    for (size, witnesses, contact) in [(3, 1, Suspect), (3, 2, Missing), (4, 2, Suspect), (4, 3, Missing)] {
        let (mut h, agents) = cluster(size);
        after(&mut h, 7, &agents[1..]);
        for _ in 0..2 {
            report(&mut h, &agents[1..=witnesses], &agents[0]);
        }
        assert_eq!(after(&mut h, 2, &agents[1..])[0], Normal);
        assert_eq!(after(&mut h, 1, &agents[1..])[0], contact, "{witnesses} of {size}");
    }
}

#[test]
fn reports_from_before_an_agents_last_message_do_not_count() {
    let (mut h, agents) = cluster(3);
    after(&mut h, 7, &agents[1..]);
    report(&mut h, &agents[1..], &agents[0]);
    assert_eq!(after(&mut h, 1, &agents), [Normal; 3]);
    assert_eq!(after(&mut h, 12, &agents[1..]), [Suspect, Normal, Normal]);
}

/// Lets time pass while `alive` respond, and the first agent cannot reach the node of the last. Returns whether that is a broken path.
fn is_broken_after(h: &mut Harness, seconds: u64, agents: &[TestAgent], alive: usize) -> bool {
    for _ in 0..seconds {
        report(h, &agents[..1], &agents[2]);
        after(h, 1, &agents[..alive]);
    }
    Vec::from_iter(h.broker.broken_paths()) == [(agents[0].id, vec![agents[2].id])]
}

#[test]
fn a_path_between_agents_in_contact_is_broken_until_it_is_no_longer_reported() {
    let (mut h, agents) = cluster(3);
    for _ in 0..2 {
        assert!(!is_broken_after(&mut h, 39, &agents, 3));
        assert!(is_broken_after(&mut h, 1, &agents, 3));
        h.tell(Call::AgentLostPeers { connection: agents[0].connection, peers: Vec::new() });
        assert_eq!(h.broker.broken_paths().count(), 0);
    }
}

#[test]
fn a_machine_that_has_just_returned_has_no_broken_path() {
    let (mut h, mut agents) = cluster(3);
    assert!(!is_broken_after(&mut h, 60, &agents, 2));
    h.attach(&mut agents[2]);
    assert!(!is_broken_after(&mut h, 39, &agents, 3));
    assert!(is_broken_after(&mut h, 1, &agents, 3));
}
