//! An agent in a cluster that is, or is being, secured: real handshakes over loopback.

use std::time::SystemTime;

use proffer_client::node::NodeKeys;
use proffer_identity::Credentials;
use proffer_identity::authority::{Authority, Key};
use proffer_wire::agent::v1::master_item::Item;
use proffer_wire::status;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tonic::{Code, Status};

use super::*;
use crate::master::Secured;

fn item(item: Item) -> Vec<pb::MasterItem> {
    vec![pb::MasterItem { item: Some(item) }]
}

fn enrol(token: String) -> Vec<pb::MasterItem> {
    item(Item::Enrol(pb::Enrol { token }))
}

fn authorities(list: &[&Authority]) -> Vec<pb::MasterItem> {
    let certificates = list.iter().map(|one| one.certificate().to_vec().into()).collect();
    item(Item::Authorities(pb::Authorities { certificates }))
}

/// Says that this node has joined.
fn join(dir: &Path, secured: &Secured) {
    NodeKeys::create(dir).unwrap().save_cluster(CLUSTER, &[secured.authority()]).unwrap();
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..12_000 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("never: {what}");
}

/// An agent and its master, with launch 100 running.
async fn with_task(dir: &Path, node: &Node, secured: &Secured) -> (Master, Agent) {
    let mut master = Master::start_as(secured.clone()).await;
    let agent = Agent::start(dir, node, &[&master.address], 1);
    master.hello().await;
    master.send(5, vec![master.welcome(0), master.welcome(0), launch(1, 100)]).await;
    master.hello().await;
    assert_eq!(status(&mut master).await, (100, 1, TaskState::Running));
    (master, agent)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_running_agent_enrols_and_its_tasks_notice_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new();
    let secured = Secured::new();
    let (mut master, agent) = with_task(dir.path(), &node, &secured).await;
    master.send(5, vec![AgentOrder::Confirm { launch: LaunchId(100), task_seq: 1 }]).await;
    assert!(secured.connections().iter().all(Option::is_none));

    // In plaintext anybody could say whom to trust.
    master.say(5, authorities(&[&Authority::new(CLUSTER, 9, SystemTime::now()).unwrap()])).await;
    // A join that fails changes nothing.
    secured.refuse(Some(Status::unauthenticated("the token has ended")));
    master.say(5, enrol(secured.join_token())).await;
    until("the agent tries to join", || secured.connections().iter().any(Option::is_some)).await;
    master.send(5, vec![AgentOrder::Ping { n: 1 }]).await;
    assert_eq!(master.report().await, AgentReport::Pong { n: 1 });
    assert!(!dir.path().join("keys").exists());
    secured.refuse(None);

    // The first attempt may not have ended yet: the master asks until the agent has joined, and then it leaves the stream.
    let mut hello = None;
    for _ in 0..100 {
        master.try_to_say(5, enrol(secured.join_token())).await;
        hello = tokio::time::timeout(Duration::from_millis(500), master.hello()).await.ok();
        if hello.is_some() {
            break;
        }
    }
    assert_eq!(hello.expect("it opens its session anew").agent, Some(AgentId(9)));
    let joins = secured.joins();
    assert!(!joins.is_empty() && joins.iter().all(|join| join.hostname == "node"), "{joins:?}");
    let known = secured.connections();
    assert!(known.last().unwrap().is_some(), "the new session is encrypted");
    master.send(5, vec![master.welcome(1), AgentOrder::Ping { n: 2 }]).await;
    assert_eq!(master.report().await, AgentReport::Pong { n: 2 }, "no status is told again");
    assert_eq!(node.running(), [LaunchId(100)]);
    agent.stop().await;

    let before = secured.connections().len();
    let agent = Agent::start(dir.path(), &node, &[&master.address], 1);
    master.hello().await;
    master.send(5, vec![master.welcome(1)]).await;
    node.write_stdout(LaunchId(100), b"hello");
    let (ticket, launch) = ([1; 16], LaunchId(100));
    let (principal, action) = ("me".into(), DataAction::ReadLogs);
    master
        .send(5, vec![AgentOrder::OpenData { ticket, principal, action, launch, expires_ms: 60_000 }])
        .await;
    let request =
        pb::DataRequest { launch_id: 100, stream: pb::Stream::Stdout.into(), limit: 5, ..Default::default() };
    let chunks = master.data(ticket, request).await;
    assert_eq!(chunks[0].data.as_ref(), b"hello");
    let key = secured.connections().iter().flatten().next().copied();
    let connections = secured.connections().split_off(before);
    assert!(connections.len() >= 2 && connections.iter().all(|one| *one == key), "{connections:?}");
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_new_authority_is_taken_up_before_the_old_one_goes() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new();
    let secured = Secured::new();
    join(dir.path(), &secured);
    let mut master = Master::start_as(secured.clone()).await;
    let agent = Agent::start(dir.path(), &node, &[&master.address], 1);
    master.hello().await;
    master.send(5, vec![master.welcome(0)]).await;
    master.hello().await;
    master.send(5, vec![master.welcome(0)]).await;
    // One that was told by a master with nothing in it keeps nobody out.
    master.say(5, authorities(&[])).await;
    let next = Authority::new(CLUSTER, 2, SystemTime::now()).unwrap();
    // On the encrypted connection there is nothing to enrol for.
    master.say(5, enrol(secured.join_token())).await;
    master.say(5, authorities(&[&next])).await;
    until("it is written down", || {
        let keys = NodeKeys::open(dir.path()).unwrap().unwrap();
        keys.authorities() == [next.certificate().clone()]
    })
    .await;
    secured.use_authority(next);
    master.follow(None);
    master.end_with_not_leader().await;
    master.lead();
    master.hello().await;
    assert!(secured.joins().is_empty());
    agent.stop().await;
}

/// A follower may not know the key yet, and the leader may have forgotten it: neither is for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_whose_key_is_unknown_goes_on_trying() {
    let dir = tempfile::tempdir().unwrap();
    let secured = Secured::new();
    join(dir.path(), &secured);
    let mut master = Master::start_as(secured.clone()).await;
    let agent = Agent::start(dir.path(), &Node::new(), &[&master.address], 1);
    for code in [Code::Unauthenticated, Code::Unavailable] {
        secured.refuse(Some(status::status(code, "UNKNOWN_KEY", "who is that?".into(), &[])));
        let before = secured.refusals();
        until("it tries again", || secured.refusals() > before + 4).await;
    }
    secured.refuse(None);
    master.hello().await;
    assert!(secured.connections().iter().all(Option::is_some));
    agent.stop().await;
}

/// What looks like a master answers in plaintext, belongs to another cluster, or is another agent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_has_joined_says_nothing_to_strangers() {
    let dir = tempfile::tempdir().unwrap();
    let (node, secured) = (Node::new(), Secured::new());
    join(dir.path(), &secured);
    let (_master, agent) = with_task(dir.path(), &node, &secured).await;
    agent.stop().await;

    // Another CA of the same name, and a key that makes nobody a master.
    let authority = Authority::new(CLUSTER, 1, SystemTime::now()).unwrap();
    let an_agent = Secured::with(authority, Credentials::node(&Key::generate()));
    for stranger in [Secured::new(), an_agent] {
        let master = Master::start_as(stranger.clone()).await;
        let agent = Agent::start(dir.path(), &node, &[&master.address], 1);
        until("it tries again and again", || stranger.attempts() > 4).await;
        assert!(stranger.connections().is_empty());
        agent.stop().await;
    }

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let agent = Agent::start(dir.path(), &node, &[&address], 1);
    for _ in 0..6 {
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut first = [0; 3];
        socket.read_exact(&mut first).await.unwrap();
        assert_eq!(first, [22, 3, 1], "the beginning of a TLS handshake");
        // The beginning of HTTP/2: an empty SETTINGS frame.
        socket.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
        let mut rest = Vec::new();
        let _ = socket.read_to_end(&mut rest).await;
        assert!(!String::from_utf8_lossy(&rest).contains("HTTP/2"), "it goes on in plaintext: {rest:?}");
    }
    agent.stop().await;
    assert_eq!(node.running(), [LaunchId(100)]);
}
