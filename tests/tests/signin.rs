//! How people come in with a browser, and programs with HTTP, where the cluster asks who calls.

use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use proffer_identity::Trust;
use proffer_identity::client::Client;
use proffer_tests::cluster::{Cluster, Options, until};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::Command;

use super::access::Secured;
use super::python::done;
use super::{LIMIT, browser};

/// Somebody with a browser, at one address.
pub(super) struct Visitor {
    trust: Trust,
    from: IpAddr,
    cookie: String,
    bearer: String,
}

#[derive(Debug)]
pub(super) struct Answer {
    status: u16,
    headers: HeaderMap,
    text: String,
}

impl Answer {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map(|value| value.to_str().expect("text")).unwrap_or_default()
    }

    /// Whether this is a page for those who have signed in.
    pub(super) fn is_for(&self, account: &str) -> bool {
        self.status == 200 && self.text.contains(&format!("Signed in as <b>{account}</b>"))
    }

    pub(super) fn asks_for_a_token(&self) -> bool {
        self.status == 401 && self.text.contains("action=\"/ui/sign-in\"")
    }
}

impl Visitor {
    pub(super) fn new(trust: &Trust, last: u8) -> Self {
        let from = IpAddr::from([127, 0, 0, last]);
        Self { trust: trust.clone(), from, cookie: String::new(), bearer: String::new() }
    }

    pub(super) async fn get(&self, master: &str, path: &str) -> Answer {
        self.send(master, Method::GET, path, "").await
    }

    /// Signs in with a token, and keeps the cookie. `to` is encoded, as in a form.
    pub(super) async fn sign_in(&mut self, master: &str, to: &str, token: &str) -> Answer {
        let entered = self.post(master, "/ui/sign-in", &format!("to={to}&token={token}")).await;
        entered.header("set-cookie").split(';').next().expect("its value").clone_into(&mut self.cookie);
        entered
    }

    /// Sends a form.
    async fn post(&self, master: &str, path: &str, form: &str) -> Answer {
        self.send(master, Method::POST, path, form).await
    }

    async fn send(&self, master: &str, method: Method, path: &str, body: &str) -> Answer {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::new(self.from, 0)).expect("an address of this machine");
        let stream = socket.connect(master.parse().expect("an address")).await.expect("the port is open");
        let stream = Client::new(self.trust.clone()).http1().connect(stream).await.expect("TLS");
        let (mut sender, connection) = handshake(TokioIo::new(stream)).await.expect("HTTP");
        tokio::spawn(connection);
        let kind =
            if path.starts_with("/api/") { "application/json" } else { "application/x-www-form-urlencoded" };
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, master)
            .header(header::ORIGIN, format!("https://{master}"))
            .header(header::CONTENT_TYPE, kind);
        if !self.cookie.is_empty() {
            request = request.header(header::COOKIE, format!("other=1; {}", self.cookie));
        }
        if !self.bearer.is_empty() {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.bearer));
        }
        let request = request.body(Full::new(Bytes::from(body.to_owned()))).expect("a request");
        let (parts, body) = sender.send_request(request).await.expect("an answer").into_parts();
        let body = body.collect().await.expect("all of it").to_bytes();
        let text = String::from_utf8_lossy(&body).into_owned();
        Answer { status: parts.status.as_u16(), headers: parts.headers, text }
    }
}

/// What a form has in a hidden field.
fn hidden<'a>(page: &'a str, form: &str, field: &str) -> &'a str {
    let form = page.split(&format!("action=\"{form}\"")).nth(1).expect("the form");
    let value = form.split(&format!("name=\"{field}\" value=\"")).nth(1).expect("the field");
    value.split('"').next().expect("its end")
}

#[tokio::test]
async fn a_session_counts_on_every_master_from_one_address_until_it_is_ended() {
    let mut secured = Secured::start().await;
    let (leader, follower) = secured.with_follower().await;
    let trust = secured.keyring.trust();
    let token = secured.token("ops", &["admin:/"], 0).await.text();

    // Through the follower, which cannot answer by itself.
    let mut visitor = Visitor::new(&trust, 2);
    let page = visitor.get(&follower, "/ui/agents?view=table").await;
    assert!(page.asks_for_a_token(), "{page:?}");
    assert_eq!(hidden(&page.text, "/ui/sign-in", "to"), "/ui/agents?view=table");
    let wrong = visitor.post(&follower, "/ui/sign-in", &format!("to=/ui/roles&token={}x", &token[1..])).await;
    assert!(wrong.asks_for_a_token() && wrong.text.contains("role=\"alert\""), "{wrong:?}");
    assert_eq!(hidden(&wrong.text, "/ui/sign-in", "to"), "/ui/roles");
    let entered = visitor.sign_in(&follower, "%2Fui%2Fagents%3Fview%3Dtable", &token).await;
    assert_eq!((entered.status, entered.header("location")), (303, "/ui/agents?view=table"), "{entered:?}");
    let cookie = entered.header("set-cookie");
    for rule in ["__Host-proffer=pft_", "; Path=/", "; Secure", "; HttpOnly", "; SameSite=Strict"] {
        assert!(cookie.contains(rule), "{rule} in {cookie}");
    }
    assert!(!cookie.contains(&token), "the session has a token of its own");

    for master in [&follower, &leader] {
        let page = visitor.get(master, "/ui/agents?view=table").await;
        assert!(page.is_for("ops"), "{page:?}");
        assert_eq!(visitor.get(master, "/api/v1/status").await.status, 200);
    }
    // Whoever has stolen it is somewhere else. No master takes his word for where.
    let thief = Visitor { cookie: visitor.cookie.clone(), ..Visitor::new(&trust, 3) };
    for master in [&follower, &leader] {
        let page = thief.get(master, "/ui").await;
        assert!(page.asks_for_a_token(), "{page:?}");
        assert_eq!(thief.get(master, "/api/v1/status").await.status, 401);
    }

    let page = visitor.get(&follower, "/ui").await;
    let form = format!("token={}", hidden(&page.text, "/ui/sign-out", "token"));
    let left = visitor.post(&follower, "/ui/sign-out", &form).await;
    assert_eq!((left.status, left.header("location")), (303, "/ui"), "{left:?}");
    assert!(left.header("set-cookie").starts_with("__Host-proffer=; Max-Age=0"), "{left:?}");
    let page = visitor.get(&leader, "/ui").await;
    assert!(page.asks_for_a_token(), "{page:?}");
    until("the follower knows it too", LIMIT, async || {
        visitor.get(&follower, "/ui").await.asks_for_a_token().then_some(())
    })
    .await;
    assert_eq!(secured.cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn programs_show_their_token_on_every_route() {
    let mut secured = Secured::start().await;
    let (leader, follower) = secured.with_follower().await;
    let trust = secured.keyring.trust();
    let mut program = Visitor::new(&trust, 1);
    for path in ["/api/v1/status", "/api/v1/events", "/api/v1/openapi.json", "/metrics"] {
        let answer = program.get(&follower, path).await;
        assert_eq!((answer.status, answer.header("www-authenticate")), (401, "Bearer"), "{path}: {answer:?}");
    }
    program.bearer = secured.token("ci", &["operator:/"], 0).await.text();
    let description = program.get(&follower, "/api/v1/openapi.json").await.text;
    let description: serde_json::Value = serde_json::from_str(&description).expect("JSON");
    let paths = description["paths"].as_object().expect("paths");
    for (path, methods) in paths {
        let there = path.replace("{framework}", "none").replace("{task}", "none").replace("{agent}", "none");
        let there = there.replace("{role}", "none").replace("{network}", "none");
        for method in methods.as_object().expect("methods").keys() {
            let method: Method = method.to_uppercase().parse().expect("a method");
            for master in [&follower, &leader] {
                let body = if path == "/api/v1/tasks" && method == Method::POST {
                    "{\"command\": [\"true\"]}"
                } else {
                    "{}"
                };
                let answer = program.send(master, method.clone(), &there, body).await;
                // There are neither agents nor tasks. Whoever were not let in would not be told so.
                let expected =
                    answer.status == 200 || answer.status == 404 || answer.text.contains("NO_OFFER");
                // A body is validated only after the permission is checked.
                let has_body = path.starts_with("/api/v1/volumes") || path.starts_with("/api/v1/networks");
                let expected = expected || (has_body && answer.status == 400);
                // Scaling creates join tokens, which an operator may not. The refusal names the account.
                let expected = expected
                    || (path == "/api/v1/cluster/scale"
                        && answer.text.contains("account ci lacks the permission auth.change"));
                let expected = expected
                    || (["/api/v1/settings", "/api/v1/network-keys/rotate"].contains(&path.as_str())
                        && answer.text.contains("account ci lacks the permission master.change"));
                assert!(expected, "{method} {path}: {answer:?}");
            }
        }
    }
    assert_eq!(secured.cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_framework_account_gets_the_pages_of_its_own_tasks() {
    let secured = Secured::start().await;
    let master = secured.addresses().remove(0);
    let mut visitor = Visitor::new(&secured.keyring.trust(), 1);
    visitor.sign_in(&master, "/ui", &secured.token("ads", &["framework:ads"], 0).await.text()).await;
    let start = visitor.get(&master, "/ui").await;
    assert_eq!((start.status, start.header("location")), (303, "/ui/tasks"), "{start:?}");
    for path in ["/ui/tasks", "/ui/tasks?q=agt", "/ui/frameworks", "/ui/roles", "/ui/events"] {
        let page = visitor.get(&master, path).await;
        assert!(page.is_for("ads") && !page.text.contains("/ui/agents"), "{path}: {page:?}");
    }
    for path in
        ["/ui/agents", "/ui/agents/none", "/ui/masters", "/ui/stream?page=/ui", "/ui/stream?page=/ui/agents"]
    {
        assert_eq!(visitor.get(&master, path).await.status, 403, "{path}");
    }
    assert_eq!(secured.cluster.end(), Vec::<String>::new());
}

/// What a browser gets that was not told to encrypt.
#[tokio::test]
async fn plaintext_is_told_to_encrypt() {
    let secured = Secured::start().await;
    let master = secured.addresses().remove(0);
    for (path, status, part) in [
        ("/healthz", 200, "alive".to_owned()),
        ("/readyz", 200, "ready".to_owned()),
        ("/ui/tasks", 400, format!("use https://{master}/ui/tasks")),
        ("/api/v1/status", 400, format!("use https://{master}/api/v1/status")),
        ("/ui/assets/style.css", 400, "https://".to_owned()),
        ("/metrics", 400, "https://".to_owned()),
    ] {
        let stream = TcpStream::connect(&master).await.expect("the port is open");
        let (mut sender, connection) = handshake(TokioIo::new(stream)).await.expect("HTTP");
        tokio::spawn(connection);
        let request = Request::get(path).header(header::HOST, &master).body(Full::<Bytes>::default());
        let answer = sender.send_request(request.expect("a request")).await.expect("an answer");
        let got = answer.status().as_u16();
        let text = answer.into_body().collect().await.expect("all of it").to_bytes();
        let text = String::from_utf8_lossy(&text);
        assert!(got == status && text.contains(&part), "{path}: {got} {text}");
    }
    assert_eq!(secured.cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn people_sign_in_with_a_browser() {
    let (script, chromium) = match browser::script().await {
        Ok(found) => found,
        Err(why) => return println!("SKIPPED: {why}"),
    };
    let mut secured = Secured::start().await;
    let (_, follower) = secured.with_follower().await;
    let token = secured.token("ops", &["admin:/"], 0).await.text();
    let mut walk = Command::new("node");
    walk.arg(&script).args(["sign-in", &format!("https://{follower}")]);
    // Not as an argument, which everybody on this machine could read.
    walk.env("CHROMIUM", chromium).env("TOKEN", token).stdin(Stdio::null());
    let told = done(&mut walk, LIMIT).await.unwrap_or_else(|problems| panic!("{problems}"));
    assert!(told.contains("signed out"), "{told}");
    assert_eq!(secured.cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_wrong_certificate_for_browsers_is_named_at_the_start() {
    let cluster = Cluster::prepare(&Options { masters: 1, agents: 0, ..Options::default() });
    let file = cluster.dir().join("cert.pem");
    std::fs::write(&file, "nothing").expect("written");
    let file = file.to_string_lossy();
    let said = |flags: &[&str]| {
        let ran = cluster.masters[0].run_to_end(flags);
        assert!(!ran.status.success());
        String::from_utf8_lossy(&ran.stderr).into_owned()
    };
    let alone = said(&["--browser-cert", &file]);
    assert!(alone.contains("browser-key: it is missing"), "{alone}");
    let both = said(&["--browser-cert", &file, "--browser-key", &file]);
    assert!(both.contains(&format!("{file} has no certificate")), "{both}");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_form_survives_signing_in() {
    let mut secured = Secured::start().await;
    let (_, follower) = secured.with_follower().await;
    let token = secured.token("ops", &["admin:/"], 0).await.text();
    let mut visitor = Visitor::new(&secured.keyring.trust(), 2);
    let asked = visitor.post(&follower, "/ui/roles/set", "token=old&role=ml&weight=2.5").await;
    let kept = "name=\"typed.weight\">\n2.5</textarea>";
    assert!(asked.asks_for_a_token() && asked.text.contains(kept), "{asked:?}");
    let action = hidden(&asked.text, "/ui/sign-in", "action");
    let to = format!("/ui/roles&action={action}&typed.role=ml&typed.weight=2.5");
    assert!(visitor.sign_in(&follower, &to, "pft_wrong").await.text.contains(kept));
    let entered = visitor.sign_in(&follower, &to, &token).await;
    assert!(!entered.text.contains(&token), "{entered:?}");
    assert!(
        !visitor.get(&follower, "/api/v1/roles").await.text.contains("2.5"),
        "signing in performs nothing"
    );
    let form =
        ["token", "role", "weight"].map(|name| format!("{name}={}", hidden(&entered.text, action, name)));
    assert_eq!(visitor.post(&follower, action, &form.join("&")).await.status, 303);
    assert!(visitor.get(&follower, "/api/v1/roles").await.text.contains("2.5"));
    assert_eq!(secured.cluster.end(), Vec::<String>::new());
}
