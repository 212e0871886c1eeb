//! Revocation, rotation and denials, as an administrator meets them on the command line.

use std::fs;

use proffer_client::access;
use proffer_identity::Credentials as KeyPair;
use proffer_identity::authority::Key;
use proffer_identity::token::Token;
use proffer_tests::cluster::{Ran, until};
use proffer_types::access::NodeKind;

use super::{agents_joined, run_as};
use crate::access::Secured;
use crate::{LIMIT, good, json};

/// A cluster in which the account `ann` runs the task `job` in `eng/web`. Returns an administrator's token, and hers.
async fn with_a_task() -> (Secured, Token, Token) {
    let secured = Secured::while_running().await;
    let ops = secured.token("ops", &["admin:/"], 0).await;
    let ann = secured.token("ann", &["framework:eng"], 0).await;
    agents_joined(&secured.root(), 1).await;
    let args = [
        "run",
        "-d",
        "--role",
        "eng/web",
        "--name",
        "job",
        "--",
        "sh",
        "-c",
        "echo >result; echo hello; exec sleep 3600",
    ];
    good(run_as(&secured, &ann, &args).await);
    until("its output", LIMIT, async || {
        run_as(&secured, &ann, &["logs", "job"]).await.stdout.contains("hello").then_some(())
    })
    .await;
    (secured, ops, ann)
}

fn fails(ran: &Ran, with: &str) {
    assert!(ran.code != Some(0) && ran.stderr.contains(with), "{with}: {ran:?}");
}

#[tokio::test]
async fn an_account_with_a_task_is_revoked_and_its_name_inherits_nothing() {
    let (secured, ops, ann) = with_a_task().await;
    // Its output can be read before its status is committed.
    until("the task runs", LIMIT, async || {
        run_as(&secured, &ops, &["ps"]).await.stdout.contains("RUNNING").then_some(())
    })
    .await;
    let revoked = json(run_as(&secured, &ops, &["auth", "revoke", "ann", "-o", "json"]).await);
    let framework = revoked["frameworks"][0].as_str().expect("her framework");
    fails(&run_as(&secured, &ann, &["ps"]).await, "revoked");
    assert!(good(run_as(&secured, &ops, &["ps"]).await).contains("RUNNING"));
    let other = secured.token("ann", &["framework:eng"], 0).await;
    assert!(!good(run_as(&secured, &other, &["ps"]).await).contains("job"));
    good(run_as(&secured, &ops, &["framework", "teardown", framework]).await);
}

#[tokio::test]
async fn a_command_that_fails_has_changed_nothing() {
    let (secured, ops, _) = with_a_task().await;
    let lead = secured.token("lead", &["admin:eng"], 0).await;
    let status = async || json(run_as(&secured, &ops, &["auth", "status", "-o", "json"]).await);
    let before = status().await;
    let agent = before["nodes"].as_array().expect("nodes").iter().find_map(|node| node["agent_id"].as_str());
    let agent = agent.expect("an agent");
    fails(&run_as(&secured, &ops, &["agent", "gone", agent, "--revoke"]).await, "--revoke --yes");
    fails(&run_as(&secured, &ops, &["master", "remove", "7", "--stolen"]).await, "no master 7");
    for account in ["ann", "new"] {
        let args = ["auth", "token", "create", account, "--grant", "operator:eng", "--grant", "viewer:ads"];
        fails(&run_as(&secured, &lead, &args).await, "admin:ads");
    }
    let after = status().await;
    for part in ["accounts", "nodes", "authorities"] {
        assert_eq!(after[part], before[part]);
    }
}

#[tokio::test]
async fn a_denial_advises_the_smallest_grant_that_helps() {
    let (secured, ops, _) = with_a_task().await;
    let eye = secured.token("eye", &["viewer:/"], 0).await;
    let ads = secured.token("ads", &["framework:ads"], 0).await;
    for (token, args, advised) in [
        (&eye, &["logs", "job"][..], "eye logs:eng/web`"),
        (&eye, &["kill", "job"], "eye operator:eng/web`"),
        (&eye, &["run", "--role", "ads/x", "--", "true"], "eye framework:ads/x`"),
        (&ads, &["status"], "ads viewer:ads`"),
        (&ads, &["secret", "list"], "ads operator:ads`"),
        (&ads, &["secret", "delete", "eng/db"], "ads operator:eng`"),
        (&ads, &["auth", "rotate-ca"], "ads admin:/`"),
    ] {
        fails(&run_as(&secured, token, args).await, advised);
    }
    let reader =
        good(run_as(&secured, &ops, &["auth", "token", "create", "log", "--grant", "logs:eng"]).await);
    let reader = Token::parse(reader.trim()).expect("a token");
    assert!(good(run_as(&secured, &reader, &["logs", "job"]).await).contains("hello"));
    assert!(good(run_as(&secured, &reader, &["task", "files", "job"]).await).contains("result"));
    fails(&run_as(&secured, &reader, &["kill", "job"]).await, "task.kill");
    fails(&run_as(&secured, &reader, &["exec", "job", "--", "true"]).await, "task.enter");
}

#[tokio::test]
async fn revoking_a_machine_revokes_every_token_it_joined_with() {
    let secured = Secured::start().await;
    let (addresses, key) = (secured.addresses(), Key::generate());
    let mut tokens = Vec::new();
    for _ in 0..3 {
        let token = secured.join_token(NodeKind::Agent, 9).await.text();
        access::join(&addresses, &token, &KeyPair::node(&key), "node", None).await.expect("joined");
        tokens.push(token);
    }
    let key = proffer_types::access::KeyId(key.public_hash()).to_string();
    secured.change(access::Order::RevokeNode(access::RevokeNode { agent_id: 0, key })).await;
    for token in tokens {
        let joined = access::join(&addresses, &token, &KeyPair::node(&Key::generate()), "node", None).await;
        assert!(joined.expect_err("its token is revoked").to_string().contains("revoked"));
    }
}

#[tokio::test]
async fn a_token_outlives_rotations_until_the_command_that_names_it() {
    let secured = Secured::start().await;
    let first = secured.token("ops", &["admin:/"], 0).await;
    for verb in ["rotate-ca", "rotate-key", "rotate-key"] {
        good(run_as(&secured, &first, &["auth", verb]).await);
    }
    fails(&run_as(&secured, &first, &["auth", "rotate-key"]).await, "retire-ca");
    let second = good(run_as(&secured, &first, &["auth", "token", "create", "ops"]).await);
    let second = Token::parse(second.trim()).expect("a token");
    let retired = json(run_as(&secured, &second, &["auth", "retire-ca", "-o", "json"]).await);
    assert_eq!(retired["tokens"], serde_json::json!([first.id().to_string()]));
    good(run_as(&secured, &second, &["auth", "rotate-key"]).await);
}

#[tokio::test]
async fn access_does_not_change_while_the_audit_log_cannot_be_written() {
    let secured = Secured::start().await;
    let ops = secured.token("ops", &["admin:/"], 0).await;
    let join = secured.join_token(NodeKind::Agent, 1).await.text();
    let log = secured.cluster.masters[0].dir.join("audit.jsonl");
    // The writer creates the file again if it comes in between.
    while fs::create_dir(&log).is_err() {
        fs::remove_file(&log).expect("ours");
    }
    let grant = ["auth", "grant", "eve", "admin:/"];
    fails(&run_as(&secured, &ops, &grant).await, "cannot write its audit log");
    let joined =
        access::join(&secured.addresses(), &join, &KeyPair::node(&Key::generate()), "node", None).await;
    assert!(joined.expect_err("it would not be recorded").to_string().contains("audit log"));
    let status = json(run_as(&secured, &ops, &["auth", "status", "-o", "json"]).await);
    assert_eq!(status["accounts"].as_array().map(Vec::len), Some(1), "{status}");
    fs::remove_dir(&log).expect("ours");
    good(run_as(&secured, &ops, &grant).await);
    until("its line", LIMIT, async || fs::read_to_string(&log).ok()?.contains("grant eve").then_some(()))
        .await;
}
