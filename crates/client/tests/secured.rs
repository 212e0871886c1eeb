//! The SDK against secured masters: real handshakes over loopback.

mod fake;

use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use fake::Fake;
use proffer_client::credentials::{self, Credentials};
use proffer_client::node::NodeKeys;
use proffer_client::{AdminClient, ConnectError, Ended, Event, Options, Scheduler, access};
use proffer_identity::authority::{Authority, Key};
use proffer_identity::server::Server;
use proffer_identity::token::{Kind, Token};
use proffer_identity::{Credentials as KeyPair, Trust};
use proffer_types::{ClusterId, FrameworkInfo, MasterId, Role};
use proffer_wire::status;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tonic::{Code, Status};

const CLUSTER: ClusterId = ClusterId([0xab; 16]);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a search that must fail is tried.
const BRIEFLY: Duration = Duration::from_secs(3);
/// The child's variable for the master's address.
const MASTER: &str = "PROFFER_TEST_MASTER";

/// Credentials are the process's: tests that set them take turns.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

fn authority() -> Authority {
    Authority::new(CLUSTER, 1, SystemTime::now()).expect("the clock is right")
}

/// What a master sends whose certificate was made at this time.
fn master_at(authority: &Authority, time: SystemTime) -> Arc<KeyPair> {
    let key = Key::generate();
    let own = authority.sign_master(MasterId(1), &[], &key, time).expect("no further names");
    KeyPair::new(authority.chain(own, &[]), &key).expect("the key is the certificate's")
}

fn master(authority: &Authority) -> Arc<KeyPair> {
    master_at(authority, SystemTime::now())
}

fn token(authority: &Authority) -> String {
    Token::new(Kind::Account, authority.pin()).text()
}

fn info() -> FrameworkInfo {
    FrameworkInfo { name: "test".into(), roles: vec![Role::star()], ..FrameworkInfo::default() }
}

/// What becomes of a framework that is not let in.
async fn refusal(master: &str) -> ConnectError {
    let options = Options { connect_timeout: BRIEFLY, ..Options::default() };
    Scheduler::connect(&[master.to_owned()], info(), options).await.expect_err("it is not let in")
}

fn unauthenticated(reason: &str, text: &str) -> Status {
    status::status(Code::Unauthenticated, reason, text.into(), &[])
}

/// Reads all that a client says, and answers once.
async fn stranger(answer: &'static [u8]) -> (String, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let heard = Arc::new(Mutex::new(Vec::new()));
    let ears = heard.clone();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let ears = ears.clone();
            tokio::spawn(async move {
                let mut buffer = [0; 4_096];
                let mut answered = false;
                while let Ok(n @ 1..) = socket.read(&mut buffer).await {
                    ears.lock().unwrap().extend_from_slice(&buffer[..n]);
                    if answer.is_empty() {
                        break;
                    }
                    if !std::mem::replace(&mut answered, true) {
                        let _ = socket.write_all(answer).await;
                    }
                }
            });
        }
    });
    (address, heard)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_needs_nothing_but_the_variable() {
    if let Ok(master) = std::env::var(MASTER) {
        // The program, in a process that has the variable. It knows nothing of credentials.
        let (handle, mut events) = Scheduler::connect(&[master], info(), Options::default()).await.unwrap();
        while !matches!(events.next().await.unwrap(), Event::Offers(_)) {}
        return handle.teardown().await.unwrap();
    }
    let authority = authority();
    let fake = Fake::start_secured(Server::new(&master(&authority))).await;
    let token = token(&authority);
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", "a_program_needs_nothing_but_the_variable"]);
    child.env(MASTER, fake.addr()).env(credentials::TOKEN_VARIABLE, &token);
    let output = tokio::task::spawn_blocking(move || child.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    let state = fake.state();
    assert_eq!(state.subscriptions, 1);
    let bearer = Some(format!("Bearer {token}"));
    assert!(state.shown.len() > 2 && state.shown.iter().all(|shown| *shown == bearer), "{:?}", state.shown);
}

#[tokio::test]
async fn a_master_of_another_authority_is_named_as_the_reason() {
    let _turn = TURN.lock().await;
    let fake = Fake::start_secured(Server::new(&master(&authority()))).await;
    credentials::set(Some(Credentials::token(&token(&authority())).unwrap()));
    let refused = refusal(&fake.addr()).await;
    assert!(matches!(refused, ConnectError::NoLeader { .. }), "{refused:?}");
    assert!(refused.to_string().contains("is not signed by the expected CA"), "{refused}");
    let client = AdminClient::new(&[fake.addr()]).with_deadline(BRIEFLY);
    let refused = client.status().await.unwrap_err().to_string();
    assert!(refused.contains("is not signed by the expected CA"), "{refused}");
    assert!(fake.state().shown.is_empty(), "nobody was called");
}

#[tokio::test]
async fn nothing_is_said_in_plaintext() {
    let _turn = TURN.lock().await;
    let token = token(&authority());
    credentials::set(Some(Credentials::token(&token).unwrap()));
    for (answer, why) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "does not speak TLS"),
        (&b"\0\0\0\x04\0\0\0\0\0"[..], "does not speak TLS"),
        (b"", "closed the connection"),
    ] {
        let (address, heard) = stranger(answer).await;
        let refused = refusal(&address).await.to_string();
        assert!(refused.contains(why), "{refused}");
        let heard = heard.lock().unwrap();
        assert_eq!(heard[..3], [22, 3, 1], "the beginning of a TLS handshake");
        let secret = token.split('_').nth(2).unwrap();
        for words in [secret, "PRI * HTTP/2", "pft_", "authorization"] {
            assert!(!heard.windows(words.len()).any(|part| part == words.as_bytes()), "{words}");
        }
    }
}

#[tokio::test]
async fn without_credentials_a_secured_master_s_answer_ends_the_search() {
    let _turn = TURN.lock().await;
    credentials::set(None);
    let fake = Fake::start().await;
    fake.refuse(unauthenticated("TLS_REQUIRED", "this cluster is secured: set PROFFER_TOKEN"));
    let refused = refusal(&fake.addr()).await;
    assert!(matches!(refused, ConnectError::Ended(Ended::Refused(_))), "{refused:?}");
    assert!(refused.to_string().contains("set PROFFER_TOKEN"), "{refused}");
    let refused = AdminClient::new(&[fake.addr()]).status().await.unwrap_err();
    assert_eq!(refused.refused().expect("no search").reason, "TLS_REQUIRED");
}

#[tokio::test]
async fn a_token_that_was_revoked_ends_its_framework_with_the_reason() {
    let _turn = TURN.lock().await;
    let authority = authority();
    let fake = Fake::start_secured(Server::new(&master(&authority))).await;
    credentials::set(Some(Credentials::token(&token(&authority)).unwrap()));
    // A follower that has not heard of a new token.
    fake.refuse(status::status(Code::Unavailable, "UNKNOWN_YET", "who is that?".into(), &[]));
    let calls = fake.clone();
    tokio::spawn(async move {
        while calls.state().shown.len() < 5 {
            tokio::task::yield_now().await;
        }
        calls.state().refuses = None;
    });
    let (_handle, mut events) = Scheduler::connect(&[fake.addr()], info(), Options::default()).await.unwrap();
    fake.refuse(unauthenticated("UNKNOWN_TOKEN", "the token was revoked: ask for another one"));
    let ended = loop {
        if let Err(ended) = events.next().await {
            break ended;
        }
    };
    assert!(matches!(&ended, Ended::Refused(why) if why.reason == "UNKNOWN_TOKEN"), "{ended:?}");
    assert!(ended.to_string().contains("was revoked: ask for another one"), "{ended}");
}

#[tokio::test]
async fn a_node_joins_with_its_key_and_is_told_whom_to_trust() {
    let authority = authority();
    let fake = Fake::start_secured(Server::new(&master(&authority))).await;
    fake.state().joins = Some(access::JoinResponse {
        cluster_id: CLUSTER.to_string(),
        authorities: vec![authority.certificate().to_vec().into()],
        ..access::JoinResponse::default()
    });
    let dir = tempfile::Builder::new().prefix("proffer-node-").tempdir().unwrap();
    assert!(NodeKeys::open(dir.path()).unwrap().is_none());
    let mut keys = NodeKeys::create(dir.path()).unwrap();
    let token = Token::new(Kind::Join, authority.pin()).text();
    // The answer is lost once: it is the same join.
    fake.state().lost_answers = vec![Code::Unavailable];
    let masters = [fake.addr()];
    let joined = access::join(&masters, &token, keys.key(), "n1", None).await.unwrap();
    assert_eq!((joined.cluster, &joined.problem), (CLUSTER, &None));
    keys.save_cluster(joined.cluster, &joined.authorities).unwrap();
    {
        let state = fake.state();
        assert_eq!(state.joined.len(), 2);
        assert!(state.joined.iter().all(|join| join.token == token && join.hostname == "n1"));
        assert!(state.keys.len() > 1 && state.keys.iter().all(|key| *key == state.keys[0]));
    }

    // After a restart it is the same node, and its credentials are good for everything.
    let again = NodeKeys::open(dir.path()).unwrap().expect("it has joined");
    let client = AdminClient::new(&masters).with_credentials(again.credentials().unwrap());
    let order = access::Order::RevokeToken(access::RevokeToken { id: "0".into() });
    fake.state().lost_answers = vec![Code::Unavailable];
    client.status().await.unwrap();
    fake.state().lost_answers = vec![Code::Unavailable];
    access::change(&client, order).await.unwrap();
    assert_eq!(access::get(&client).await.unwrap().encryption, "required");
    let ask = |action: &str| access::CheckAccessRequest { action: action.into(), ..Default::default() };
    assert!(access::check(&client, ask("task.kill")).await.unwrap().allowed);
    assert!(!access::check(&client, ask("auth.change")).await.unwrap().allowed);
    let state = fake.state();
    assert!(state.keys.iter().all(|key| *key == state.keys[0]), "another key after the restart");
    assert_eq!(state.access_requests.len(), 2, "the answer was lost once");
    assert_eq!(
        state.access_requests[0], state.access_requests[1],
        "and the change was repeated as another one"
    );
}

#[tokio::test]
async fn a_wrong_clock_keeps_nobody_from_joining_but_is_told() {
    let authority = authority();
    let old = SystemTime::now() - 200 * DAY;
    let fake = Fake::start_secured(Server::new(&master_at(&authority, old))).await;
    fake.state().joins = Some(access::JoinResponse {
        cluster_id: CLUSTER.to_string(),
        authorities: vec![authority.certificate().to_vec().into()],
        ..access::JoinResponse::default()
    });
    let key = KeyPair::node(&Key::generate());
    let token = Token::new(Kind::Join, authority.pin()).text();
    let joined = access::join(&[fake.addr()], &token, &key, "n1", None).await.unwrap();
    assert!(joined.problem.as_ref().is_some_and(|why| why.contains("the clocks differ")), "{joined:?}");
}

#[tokio::test]
async fn a_join_that_cannot_succeed_says_why() {
    let authority = authority();
    let fake = Fake::start_secured(Server::new(&master(&authority))).await;
    let key = KeyPair::node(&Key::generate());
    let join = async |token: String| {
        access::join(&[fake.addr()], &token, &key, "n1", None).await.unwrap_err().to_string()
    };
    let good = Token::new(Kind::Join, authority.pin()).text();
    assert!(join(good.replace("pfj_", "pfj_a")).await.contains("mistyped"));
    assert!(join(token(&authority)).await.contains("a join token (pfj_…) is required"));
    fake.refuse(unauthenticated("TOKEN_ENDED", "the token ended an hour ago"));
    assert!(join(good).await.contains("ended an hour ago"));
    let other = Token::new(Kind::Join, self::authority().pin()).text();
    let why = join(other).await;
    assert!(why.contains("the connection is being intercepted"), "{why}");
}

/// A node that trusts only the authorities of its file goes on when those are replaced.
#[tokio::test]
async fn new_authorities_are_used_for_the_next_connection() {
    let (old, new) = (authority(), Authority::new(CLUSTER, 2, SystemTime::now()).unwrap());
    let dir = tempfile::Builder::new().prefix("proffer-node-").tempdir().unwrap();
    let mut keys = NodeKeys::create(dir.path()).unwrap();
    keys.save_cluster(CLUSTER, &[old.certificate().clone()]).unwrap();
    let fake = Fake::start_secured(Server::new(&master(&new))).await;
    let client =
        |keys: &NodeKeys| AdminClient::new(&[fake.addr()]).with_credentials(keys.credentials().unwrap());
    let status = async |keys: &NodeKeys| client(keys).status().await;
    let why = client(&keys).with_deadline(BRIEFLY).status().await.unwrap_err().to_string();
    assert!(why.contains("the CA was rotated and retired, or the connection is being intercepted"), "{why}");
    keys.save_cluster(CLUSTER, &[old.certificate().clone(), new.certificate().clone()]).unwrap();
    status(&keys).await.unwrap();
    let again = NodeKeys::open(dir.path()).unwrap().unwrap();
    assert_eq!(again.authorities().len(), 2);
    status(&again).await.unwrap();
    // Another trust for the same key.
    let other = Credentials::node(Trust::authorities(vec![old.certificate().clone()]), keys.key());
    let other = other.trusting(Trust::pin(new.pin()));
    AdminClient::new(&[fake.addr()]).with_credentials(other).status().await.unwrap();
}
