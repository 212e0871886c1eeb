//! Holes that other systems had, each tried here.

mod agents;
mod canary;
mod ended;
mod peers;
mod streams;

use http::Method;
use proffer_client::AdminClient;
use proffer_client::access::{self, Order};
use proffer_client::credentials::Credentials;
use proffer_identity::client::Client;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_identity::token::{Kind, Pin, Token};
use proffer_tests::cluster::{Cluster, Options, until};
use proffer_types::access::Permission;
use tokio::net::TcpStream;

use super::access::{Secured, Way, ask, call_all, get};
use super::secured::{on_master, tokens};
use super::{LIMIT, good};

/// Whoever came first became the administrator elsewhere (Nomad, issue 3940).
#[tokio::test]
async fn a_cluster_without_an_administrator_answers_nobody_but_root() {
    // It waits for others, and so has no keys yet.
    let mut cluster = Cluster::prepare(&Options { masters: 3, agents: 0, ..Options::default() });
    cluster.masters[0].flag("--secure", "true");
    cluster.masters[0].flag("--join", "true");
    cluster.masters[0].start();
    let address = cluster.addresses().remove(0);
    until("its port", LIMIT, async || TcpStream::connect(&address).await.ok()).await;
    assert!(Keyring::open(&dir_of(&cluster.masters[0].dir)).expect("readable").is_none());
    let mut callers = vec![("before there are keys", address, Way::Plain)];

    let secured = Secured::start().await;
    let address = secured.addresses().remove(0);
    let stranger = Client::new(secured.keyring.trust());
    callers.push(("in plaintext", address.clone(), Way::Plain));
    callers.push(("without a token", address, Way::Tls(stranger, None)));
    for (who, address, way) in &callers {
        for (rpc, let_in, told) in call_all(address, way).await {
            // Joining needs a token, and there is none.
            let expected = match rpc.permission() {
                Permission::Ask => let_in,
                // Signing in needs no token, and fails without a provider.
                Permission::Join if rpc.path().contains("SignInService") => {
                    !let_in || (matches!(way, Way::Tls(..)) && !told.starts_with("0 "))
                }
                Permission::Join => !let_in || told.contains("token"),
                _ => !let_in,
            };
            assert!(expected, "{who}, {rpc:?}: {told}");
        }
    }
}

/// The same, one step earlier: what somebody makes while nobody is asked who he is must not count when everybody is.
#[tokio::test]
async fn nobody_prepares_himself_a_way_into_a_cluster_that_is_to_have_keys() {
    let cluster = Cluster::start(Options { agents: 0, ..Options::default() }).await;
    let early = cluster.admin();
    let [account, join] = [Kind::Account, Kind::Join].map(|kind| Token::new(kind, Pin([0; 16])));
    let (id, secret_sha256) = (account.id().to_string(), account.secret_hash().to_vec().into());
    let account = access::AccountToken { id, secret_sha256, ..access::AccountToken::default() };
    let (id, secret_sha256) = (join.id().to_string(), join.secret_hash().to_vec().into());
    let (for_masters, uses, ttl_ms) = (true, 9, 3_600_000);
    let join =
        access::JoinToken { id, secret_sha256, for_masters, uses, ttl_ms, ..access::JoinToken::default() };
    let grant = access::Grant { policy: "admin".into(), roles: "/".into(), users: Vec::new() };
    let secret = access::PutSecret { role: "eng".into(), name: "db".into(), value: b"his".to_vec().into() };
    for order in [
        Order::Grant(access::ChangeGrant { account: "first".into(), grant: Some(grant) }),
        Order::AddToken(access::AddToken { account: "first".into(), token: Some(account) }),
        Order::AddJoinToken(join),
        Order::PutSecret(secret),
    ] {
        let refused = access::change(&early, order.clone()).await.map(drop);
        let why = refused.expect_err("it would count later").to_string();
        assert!(why.contains("proffer init"), "{order:?}: {why}");
    }
    let begun = good(on_master(&cluster, 0, &["init"]).await);
    assert_eq!((tokens(&begun, "pft_").len(), tokens(&begun, "pfj_").len()), (1, 2), "{begun}");
}

/// Side services had no checks elsewhere (etcd, CVE-2026-33413).
#[tokio::test]
async fn routes_and_pages_ask_as_calls_do() {
    /// What reads, but not for viewers.
    const OUTPUT: [&str; 3] = ["readOutput", "listFiles", "readFile"];
    let secured = Secured::start().await;
    let address = secured.addresses().remove(0);
    let way = |token: Option<&Token>| Way::Tls(Client::new(secured.keyring.trust()), token.map(Token::text));
    let viewer = way(Some(&secured.token("eye", &["viewer:/"], 0).await));
    let revoked = secured.token("gone", &["admin:/"], 0).await;
    secured.change(Order::RevokeToken(access::RevokeToken { id: revoked.id().to_string() })).await;
    let strangers = [way(None), way(Some(&revoked))];

    let (_, document) = get(&address, &viewer, "/api/v1/openapi.json").await;
    let document: serde_json::Value = serde_json::from_str(&document).expect("JSON");
    let mut routes: Vec<(Method, String, bool)> = Vec::new();
    for (path, methods) in document["paths"].as_object().expect("paths") {
        let path = path.replace("{framework}", "none").replace("{task}", "none").replace("{agent}", "none");
        let path = path.replace("{volume}", "none%2Fnone");
        for (method, operation) in methods.as_object().expect("methods") {
            let method: Method = method.to_uppercase().parse().expect("a method");
            let reads = method == Method::GET && !OUTPUT.iter().any(|id| operation["operationId"] == *id);
            routes.push((method, path.clone(), reads));
        }
    }
    let pages = [
        "/",
        "/metrics",
        "/api/v1/openapi.json",
        "/ui",
        "/ui/tasks",
        "/ui/volumes",
        "/ui/events",
        "/ui/stream?page=/ui",
    ];
    routes.extend(pages.map(|path| (Method::GET, path.to_owned(), true)));
    assert!(routes.len() > 30, "{routes:?}");
    for (method, path, is_viewers) in routes {
        for stranger in &strangers {
            let status = ask(&address, stranger, method.clone(), &path).await.status();
            assert_eq!(status, 401, "{method} {path}");
        }
        let status = ask(&address, &viewer, method.clone(), &path).await.status();
        assert_eq!(status == 403, !is_viewers, "{method} {path}: {status}");
    }
}

/// Policies were found by the beginning of their names elsewhere (Nomad, CVE-2025-4922).
#[tokio::test]
async fn an_administrator_of_a_role_stays_in_it() {
    let secured = Secured::start().await;
    let lead = secured.token("lead", &["admin:eng"], 0).await;
    let own = secured.token("ci", &["framework:eng"], 0).await;
    let other = secured.token("ci-2", &["framework:engineering"], 0).await;
    let lead = Credentials::token(&lead.text()).expect("a token");
    let lead = AdminClient::new(&secured.addresses()).with_credentials(lead);
    let grant = |account: &str, roles: &str, users: &[&str]| {
        let users = users.iter().map(|user| (*user).to_owned()).collect();
        let grant = Some(access::Grant { policy: "viewer".into(), roles: roles.into(), users });
        Order::Grant(access::ChangeGrant { account: account.into(), grant })
    };
    let token = |account: &str| {
        let token = Token::new(Kind::Account, Pin([0; 16]));
        let (id, secret_sha256) = (token.id().to_string(), token.secret_hash().to_vec().into());
        let token = Some(access::AccountToken { id, secret_sha256, ..access::AccountToken::default() });
        Order::AddToken(access::AddToken { account: account.into(), token })
    };
    let secret = |role: &str| {
        let value = b"swordfish".to_vec().into();
        Order::PutSecret(access::PutSecret { role: role.into(), name: "db".into(), value })
    };
    let revoke = |token: &Token| Order::RevokeToken(access::RevokeToken { id: token.id().to_string() });
    let remove = |account: &str| Order::RemoveAccount(access::RemoveAccount { account: account.into() });
    secured.change(secret("engineering")).await;
    // Once more than that role's, and nobody's now.
    secured.token("former", &["viewer:/"], 0).await;
    let Order::Grant(all) = grant("former", "/", &[]) else { unreachable!() };
    secured.change(Order::Withdraw(all)).await;
    for order in [
        grant("ci", "engineering", &[]),
        grant("ci", "/", &[]),
        grant("ci", "eng", &["root"]),
        grant("ci-2", "eng", &[]),
        token("ci-2"),
        secret("engineering"),
        revoke(&other),
        remove("ci-2"),
    ] {
        let denied = access::change(&lead, order.clone()).await.map(drop).expect_err("it is out of reach");
        assert!(denied.to_string().contains("account lead lacks the permission"), "{order:?}: {denied}");
    }
    for order in [grant("ci", "eng/web", &[]), token("ci"), secret("eng"), revoke(&own), remove("ci")] {
        access::change(&lead, order.clone()).await.unwrap_or_else(|error| panic!("{order:?}: {error}"));
    }
    let seen = access::get(&lead).await.expect("a list");
    let accounts: Vec<&str> = seen.accounts.iter().map(|account| account.name.as_str()).collect();
    let secrets: Vec<&str> = seen.secrets.iter().map(|secret| secret.role.as_str()).collect();
    assert_eq!((accounts, secrets), (vec!["lead"], vec!["eng"]));
    assert_eq!(seen.join_tokens.len() + seen.nodes.len(), 0);
    // Whoever was removed took nobody along.
    let way = Way::Tls(Client::new(secured.keyring.trust()), Some(other.text()));
    assert_eq!(get(&secured.addresses()[0], &way, "/api/v1/frameworks").await.0, 200);
}

/// Secrets have a right of their own, which opens nothing else that is asked for by the same calls.
#[tokio::test]
async fn an_operator_changes_secrets_and_no_accounts() {
    let secured = Secured::start().await;
    let operator = secured.token("ops", &["operator:eng"], 0).await;
    let put = |role: &str| {
        let value = b"swordfish".to_vec().into();
        Order::PutSecret(access::PutSecret { role: role.into(), name: "db".into(), value })
    };
    secured.change(put("sales")).await;
    let credentials = Credentials::token(&operator.text()).expect("a token");
    let client = AdminClient::new(&secured.addresses()).with_credentials(credentials);
    access::change(&client, put("eng/web")).await.expect("its own role");
    let secrets = access::list_secrets(&client).await.expect("a list");
    let roles: Vec<&str> = secrets.iter().map(|secret| secret.role.as_str()).collect();
    assert_eq!(roles, ["eng/web"]);
    let denied = access::get(&client).await.expect_err("accounts are for administrators").to_string();
    assert!(denied.contains("auth.change") && denied.contains("admin:eng"), "{denied}");
    let delete =
        |role: &str| Order::DeleteSecret(access::DeleteSecret { role: role.into(), name: "db".into() });
    access::change(&client, delete("eng/web")).await.expect("its own role");
    // Whether an account exists is not its business either.
    let remove = |account: &str| Order::RemoveAccount(access::RemoveAccount { account: account.into() });
    for order in [put("sales"), delete("sales"), remove("ops"), remove("nobody")] {
        let denied = access::change(&client, order.clone()).await.map(drop).expect_err("it is out of reach");
        assert!(denied.to_string().contains("account ops lacks the permission"), "{order:?}: {denied}");
    }
}
