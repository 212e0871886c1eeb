//! The connections that clients keep to masters that do not lead.

use proffer_client::access;
use proffer_client::channel::Habits;
use proffer_client::credentials::Credentials;
use proffer_client::leader::{Connections, watch_leader_as};
use proffer_identity::Credentials as KeyPair;
use proffer_identity::authority::Key;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_tests::cluster::secure::join_token;
use proffer_tests::cluster::{Cluster, Framework, Handshakes, Options, info, shell, until, until_true};
use proffer_types::TaskState;
use proffer_types::access::{KeyId, NodeKind};

use super::secure_with_agents;
use crate::LIMIT;

#[tokio::test]
async fn a_failover_needs_no_handshake_and_revocation_closes_idle_connections() {
    let mut cluster = Cluster::start(Options { masters: 3, ..Options::default() }).await;
    let (token, admin) = secure_with_agents(&cluster).await;
    let (masters, credentials) = (cluster.addresses(), Credentials::token(&token).expect("a token"));
    let mut framework =
        Framework::connect_as(Some(credentials.clone()), &masters, info("f"), Default::default()).await;
    let elected = watch_leader_as(&masters, move || Ok(Some(credentials.clone())));
    let mut launches = 0;
    let mut run_a_task = async || {
        launches += 1;
        let name = format!("t{launches}");
        framework.launch(LIMIT, &name, &shell("true"), None).await;
        assert_eq!(framework.end_of(LIMIT, &name).await.state, TaskState::Finished);
    };
    run_a_task().await;

    // Clients may still be connecting to a master that has just started, so one failover without a handshake is enough.
    until("a failover without a handshake", 2 * LIMIT, async || {
        let old = elected.borrow().clone()?;
        let old_index = masters.iter().position(|master| *master == old.address)?;
        let mut counters = Vec::new();
        for master in masters.iter().filter(|master| **master != old.address) {
            counters.push(Handshakes::from_now(master, &token).await.ok()?);
        }
        cluster.masters[old_index].kill();
        until_true("an election", LIMIT, || elected.borrow().as_ref().is_some_and(|it| it.epoch > old.epoch))
            .await;
        run_a_task().await;
        let mut counts = Vec::new();
        for counter in counters {
            counts.push(counter.count().await.ok());
        }
        cluster.masters[old_index].start();
        println!("handshakes with nodes and others: {counts:?}");
        (counts == [Some([0, 0]); 2]).then_some(())
    })
    .await;

    let keyring = Keyring::open(&dir_of(&cluster.masters[0].dir)).expect("readable").expect("keys");
    let (key, join) =
        (Key::generate(), join_token(&admin, &keyring, NodeKind::Agent, 1).await.expect("a token"));
    let pair = KeyPair::node(&key);
    until("a join", LIMIT, async || access::join(&masters, &join.text(), &pair, "node", None).await.ok())
        .await;
    let node = Credentials::node(keyring.trust(), &pair);
    let habits = Habits { ping_every: LIMIT, ping_timeout: LIMIT, stream_window: None };
    let connections = Connections::of_agent(&masters, habits, None, move || Ok(Some(node.clone())));
    until_true("standby sessions with the followers", LIMIT, || {
        connections.count() >= 2 && connections.call_deadline().is_some()
    })
    .await;
    let revoke = access::RevokeNode { agent_id: 0, key: KeyId(key.public_hash()).to_string() };
    access::change(&admin, access::Order::RevokeNode(revoke)).await.expect("revoked");
    until_true("the end of all connections", LIMIT, || {
        connections.count() == 0 && connections.call_deadline().is_none()
    })
    .await;
}
