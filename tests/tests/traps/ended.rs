//! Tokens, keys and sessions that were ended, and still opened something elsewhere (Nomad, issue 6937).

use std::fs;
use std::sync::Arc;
use std::time::SystemTime;

use proffer_client::AdminClient;
use proffer_client::access;
use proffer_client::credentials::Credentials;
use proffer_identity::Credentials as KeyPair;
use proffer_identity::authority::Key;
use proffer_identity::client::Client;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_identity::token::Token;
use proffer_tests::cluster::{Identity, PlayedAgent, Ran, ran, until};
use proffer_types::access::NodeKind;

use crate::access::{Secured, Way, get};
use crate::signin::Visitor;
use crate::{LIMIT, good};

async fn run(secured: &Secured, token: &Token, args: &[&str]) -> Ran {
    let mut command = secured.cluster.proffer(&secured.addresses(), args);
    command.env("PROFFER_TOKEN", token.text());
    ran(command, LIMIT).await
}

/// Why a node with this key is not let in.
async fn refusal(secured: &Secured, token: &Token, key: &Arc<KeyPair>) -> String {
    let joined = access::join(&secured.addresses(), &token.text(), key, "node", None).await;
    joined.map(|joined| joined.cluster).expect_err("it is not let in").to_string()
}

fn new_key() -> Arc<KeyPair> {
    KeyPair::node(&Key::generate())
}

#[tokio::test]
async fn what_was_revoked_opens_nothing() {
    let secured = Secured::start().await;
    let (master, trust) = (secured.addresses().remove(0), secured.keyring.trust());
    let admin = secured.token("ops", &["admin:/"], 0).await;

    // A browser was let in by a token that leaked.
    let leaked = secured.token("eve", &["viewer:/"], 0).await;
    let mut visitor = Visitor::new(&trust, 2);
    visitor.sign_in(&master, "/ui", &leaked.text()).await;
    assert!(visitor.get(&master, "/ui").await.is_for("eve"));
    good(run(&secured, &admin, &["auth", "revoke", &leaked.id().to_string()]).await);
    let signed_out = async || visitor.get(&master, "/ui").await.asks_for_a_token().then_some(());
    until("its session ends", LIMIT, signed_out).await;

    // An agent was stolen, with the token that is still in its cloud-init.
    let (token, key) = (secured.join_token(NodeKind::Agent, 9).await, new_key());
    access::join(&secured.addresses(), &token.text(), &key, "node", None).await.expect("joined");
    let (credentials, mut me) = (Credentials::node(trust, &key), Identity::new(1));
    let agent = PlayedAgent::open(&master, &credentials, &mut me).await.expect("a session");
    let cell = secured.root().status().await.expect("the status").0.cluster.tag();
    good(run(&secured, &admin, &["agent", "gone", &agent.id.text(cell), "--revoke", "--yes"]).await);
    let refused = PlayedAgent::open(&master, &credentials, &mut me).await.map(|agent| agent.id);
    let refused = refused.expect_err("its key was revoked").to_string();
    assert!(refused.contains("was revoked"), "{refused}");
    for key in [&key, &new_key()] {
        let refused = refusal(&secured, &token, key).await;
        assert!(refused.contains("revoked"), "{refused}");
    }

    // One that has never registered has no id, only its key.
    let key = secured.agent().await;
    let nodes = access::get(&secured.root()).await.expect("a list").nodes;
    let node = nodes.iter().find(|node| node.agent_id == 0 && node.master_id == 0).expect("it has joined");
    good(run(&secured, &admin, &["auth", "revoke", &node.key[..16]]).await);
    let credentials = Credentials::node(secured.keyring.trust(), &key);
    let refused = PlayedAgent::open(&master, &credentials, &mut Identity::new(2)).await.map(|agent| agent.id);
    assert!(refused.expect_err("its key was revoked").to_string().contains("was revoked"));

    // A token that nobody has used yet.
    let token = secured.join_token(NodeKind::Agent, 1).await;
    good(run(&secured, &admin, &["auth", "revoke", &token.text()]).await);
    let refused = refusal(&secured, &token, &new_key()).await;
    assert!(refused.contains("revoked"), "{refused}");
}

/// Its disk may still be somewhere, with a certificate for weeks.
#[tokio::test]
async fn a_master_that_was_removed_is_root_no_more() {
    let mut secured = Secured::start().await;
    let admin = secured.token("ops", &["admin:/"], 0).await;
    let leader = secured.addresses();
    secured.with_follower().await;
    let keyring = Keyring::open(&dir_of(&secured.cluster.masters[1].dir)).expect("readable").expect("keys");
    let key = keyring.credentials(&[], SystemTime::now()).expect("a certificate");
    let removed = AdminClient::new(&leader).with_credentials(Credentials::node(keyring.trust(), &key));
    access::get(&removed).await.expect("so far it is root on a master");
    good(run(&secured, &admin, &["master", "remove", "2"]).await);
    let refused = until("its key is refused", LIMIT, async || access::get(&removed).await.err()).await;
    assert!(refused.to_string().contains("was revoked"), "{refused}");
}

/// What was revoked after a backup comes back with it. So nothing comes back that lets in others for a while.
#[tokio::test]
async fn a_backup_brings_back_no_session_and_no_join_token() {
    let mut secured = Secured::start().await;
    let master = secured.addresses().remove(0);
    let admin = secured.token("ops", &["admin:/"], 0).await;
    let token = secured.join_token(NodeKind::Agent, 9).await;
    secured.agent().await;
    let mut visitor = Visitor::new(&secured.keyring.trust(), 2);
    visitor.sign_in(&master, "/ui", &admin.text()).await;
    assert!(visitor.get(&master, "/ui").await.is_for("ops"));
    let backup = secured.cluster.dir().join("backup");
    let backup = backup.to_str().expect("text");
    good(run(&secured, &admin, &["admin", "snapshot", "save", backup]).await);

    let daemon = &mut secured.cluster.masters[0];
    daemon.kill();
    fs::remove_dir_all(&daemon.dir).expect("a directory of ours");
    let restored = daemon.run_to_end(&["restore", backup]);
    assert!(restored.status.success(), "{restored:?}");
    let told = String::from_utf8_lossy(&restored.stdout);
    let lasting = format!("account ops: grants admin:/; tokens {}\n", admin.id());
    assert!(
        told.contains(&lasting) && told.contains("agent with the key ") && told.contains("master 1 ("),
        "{told}"
    );
    daemon.start();
    let way = Way::Tls(Client::new(secured.keyring.trust()), Some(admin.text()));
    until("lasting tokens count", LIMIT, async || {
        tokio::net::TcpStream::connect(&master).await.ok()?;
        (get(&master, &way, "/api/v1/status").await.0 == 200).then_some(())
    })
    .await;
    assert!(visitor.get(&master, "/ui").await.asks_for_a_token());
    let refused = refusal(&secured, &token, &new_key()).await;
    assert!(refused.contains("revoked"), "{refused}");

    // One of the lasting tokens may have been revoked, too.
    let daemon = &mut secured.cluster.masters[0];
    daemon.kill();
    fs::remove_dir_all(&daemon.dir).expect("a directory of ours");
    let restored = daemon.run_to_end(&["restore", backup, "--revoke-tokens"]);
    let told = String::from_utf8_lossy(&restored.stdout);
    assert!(told.contains("account ops: grants admin:/; tokens none"), "{restored:?}");
    daemon.start();
    // Only a leader rejects a token as unknown.
    until("a leader", LIMIT, async || {
        tokio::net::TcpStream::connect(&master).await.ok()?;
        (get(&master, &way, "/readyz").await.0 == 200).then_some(())
    })
    .await;
    assert_eq!(get(&master, &way, "/api/v1/status").await.0, 401);
}
