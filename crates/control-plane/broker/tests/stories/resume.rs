//! Unchanged agents return in shared entries.

use proffer_broker::Lost;
use proffer_types::call::Call;
use proffer_types::event::AgentOrder;

use crate::quota::cluster;

#[test]
fn agents_share_an_entry_and_one_that_differs_attaches_alone() {
    let (mut h, mut agents) = cluster(20);
    h.new_leader();
    h.hold = true;
    for (n, agent) in agents.iter_mut().enumerate() {
        let mut hello = agent.hello(Some(agent.id));
        hello.digest ^= u64::from(n == 1);
        hello.info.hostname.extend((n == 2).then_some('x'));
        agent.connection = h.connection();
        h.tell(Call::AgentHello { connection: agent.connection, hello });
    }
    let before = h.registry.applied();
    h.lose_one(Lost::Failed);
    h.hold = false;
    h.settle();
    assert_eq!((h.registry.applied() - before, h.broker.connected_agents().count()), (2, 18));
    assert!(h.streams[&agents[0].connection].end.is_some(), "its entry was lost");
    assert_eq!(h.orders(agents[1].connection), [AgentOrder::SendListing]);
    assert_eq!(h.registry.agent(agents[2].id).expect("known").info.hostname, "x");
}
