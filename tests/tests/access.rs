//! Who is let in to a cluster that asks who calls, and what each may do there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::Method;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use proffer_client::AdminClient;
use proffer_client::access::{self, Order};
use proffer_client::channel::{self, Channel, Habits};
use proffer_client::credentials::Credentials;
use proffer_identity::Credentials as KeyPair;
use proffer_identity::authority::Key;
use proffer_identity::client::Client;
use proffer_identity::keyring::{Keyring, dir_of};
use proffer_identity::token::{Kind, Pin, Token};
use proffer_master::serve::Rpc;
use proffer_tests::cluster::{Cluster, Identity, Options, PlayedAgent, ran, secure, spec, until};
use proffer_types::access::{NodeKind, Permission};
use proffer_types::record::{Grant, Rights};
use proffer_types::{Caller, ClusterId, FrameworkId, FrameworkInfo, MasterId, Role, TaskSpec, TaskState};
use proffer_wire::admin::v1::WatchEventsRequest;
use proffer_wire::admin::v1::admin_service_client::AdminServiceClient;
use proffer_wire::common::v1 as common;
use proffer_wire::scheduler::v1 as pb;
use proffer_wire::scheduler::v1::event::Event;
use proffer_wire::scheduler::v1::scheduler_service_client::SchedulerServiceClient;
use proffer_wire::to_proto;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use super::{LIMIT, good};

/// A master that has made the keys of its cluster.
pub(super) struct Secured {
    pub(super) cluster: Cluster,
    pub(super) keyring: Keyring,
}

impl Secured {
    pub(super) async fn start() -> Self {
        let mut cluster = Cluster::prepare(&Options { masters: 1, agents: 0, ..Options::default() });
        cluster.masters[0].flag("--secure", "true");
        let keyring = secure::bootstrap(&mut cluster).await.expect("keys");
        Self { cluster, keyring }
    }

    /// A cluster with an agent that is being secured while it runs: agents may still come without a key.
    pub(super) async fn while_running() -> Self {
        Self::of(Cluster::start(Options::default()).await).await
    }

    /// The same for a given cluster.
    pub(super) async fn of(cluster: Cluster) -> Self {
        let keyring = secure::enable(&cluster).await.expect("keys");
        let secured = Self { cluster, keyring };
        // Each agent reconnects to switch to TLS, which rescinds its offers.
        secure::agents_joined(&secured.root(), secured.cluster.agents.len()).await;
        secured
    }

    /// Adds a second master. Returns the addresses of the leader and of the other one.
    pub(super) async fn with_follower(&mut self) -> (String, String) {
        let (key, token) = (Key::generate(), self.join_token(NodeKind::Master, 1).await);
        let joined = access::join(&self.addresses(), &token.text(), &KeyPair::node(&key), "node", None).await;
        let keyring =
            secure::master_keys(&self.keyring, joined.expect("joined"), key).expect("a master's keys");
        keyring.save(&dir_of(&self.cluster.dir().join("master-2/data"))).expect("saved");
        self.cluster.join_master();
        let root = self.root();
        until("a second master", LIMIT, async || root.add_master(keyring.master, None).await.ok()).await;
        let leader = until("both in contact", LIMIT, async || {
            let settled = root.masters().await.ok()?;
            // The second of two never votes: the loss of either would then stop the cluster.
            let settled = settled.len() == 2 && settled.iter().all(|one| one.role != "unknown");
            let leader = root.status().await.ok()?.1.leader;
            settled.then_some(leader)
        })
        .await;
        let follower = self.addresses().into_iter().find(|one| *one != leader).expect("there are two");
        (leader, follower)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.cluster.addresses()
    }

    pub(super) fn root_key(&self) -> Arc<KeyPair> {
        self.keyring.credentials(&[], SystemTime::now()).expect("a certificate")
    }

    /// Root on the master.
    pub(super) fn root(&self) -> AdminClient {
        secure::root(&self.cluster, &self.keyring).expect("a certificate")
    }

    pub(super) fn pin(&self) -> Pin {
        self.keyring.signer().expect("its key opens").pin()
    }

    pub(super) async fn change(&self, order: Order) {
        access::change(&self.root(), order).await.unwrap_or_else(|error| panic!("{error}"));
    }

    /// A token of an account with these grants, once every running master has applied it. Until then, a follower redirects
    /// its calls to the leader.
    pub(super) async fn token(&self, account: &str, grants: &[&str], ttl_ms: u64) -> Token {
        let token = secure::account_token(&self.root(), &self.keyring, account, grants, ttl_ms).await;
        let (token, masters) = (token.expect("a token"), &self.cluster.masters);
        for master in masters.iter().filter(|master| masters.len() > 1 && master.is_running()) {
            until("every master knows the token", LIMIT, async || {
                let mut client = AdminServiceClient::new(dial(&master.address, &token).await);
                let result = client.watch_events(WatchEventsRequest { after: None, follow: false }).await;
                let refusals = [tonic::Code::PermissionDenied, tonic::Code::Unauthenticated];
                result.err().is_none_or(|status| refusals.contains(&status.code())).then_some(())
            })
            .await;
        }
        token
    }

    /// A token with which so many nodes join.
    pub(super) async fn join_token(&self, node: NodeKind, uses: u32) -> Token {
        secure::join_token(&self.root(), &self.keyring, node, uses).await.expect("a join token")
    }

    /// A node that has joined as an agent.
    pub(super) async fn agent(&self) -> Arc<KeyPair> {
        let key = KeyPair::node(&Key::generate());
        let token = self.join_token(NodeKind::Agent, 1).await;
        access::join(&self.addresses(), &token.text(), &key, "node", None).await.expect("joined");
        key
    }
}

/// How somebody comes in.
pub(super) enum Way {
    Plain,
    Tls(Client, Option<String>),
}

/// Without Nagle's algorithm, which delays each of the thousand short connections of a test by 40 ms.
async fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).await.expect("the port is open");
    stream.set_nodelay(true).expect("an open socket");
    stream
}

/// Calls a method with an empty message, and returns the status: its code and its text. Whoever passes the check of who he is
/// gets an answer, or is told what is wrong with the message.
pub(super) async fn call(address: &str, way: &Way, path: &str) -> (u32, String) {
    let stream = connect(address).await;
    let mut request = http::Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let executor = TokioExecutor::new();
    let mut sender = match way {
        Way::Plain => {
            let (sender, connection) =
                hyper::client::conn::http2::handshake(executor, TokioIo::new(stream)).await.expect("HTTP/2");
            tokio::spawn(connection);
            sender
        }
        Way::Tls(client, token) => {
            if let Some(token) = token {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            let connector = tokio_rustls::TlsConnector::from(client.config.clone());
            let stream = connector.connect(client.server_name.clone(), stream).await.expect("TLS");
            let (sender, connection) =
                hyper::client::conn::http2::handshake(executor, TokioIo::new(stream)).await.expect("HTTP/2");
            tokio::spawn(connection);
            sender
        }
    };
    let empty = Full::new(bytes::Bytes::from_static(&[0; 5]));
    let answer = sender.send_request(request.body(empty).expect("a request")).await.expect("an answer");
    // Whoever is refused is told in the headers. A stream that has begun may stay open for ever.
    let text = |name| answer.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    (text("grpc-status").parse().unwrap_or_default(), text("grpc-message").to_owned())
}

/// Calls every method, and returns which of them somebody is let in to, with what he was told.
pub(super) async fn call_all(address: &str, way: &Way) -> Vec<(Rpc, bool, String)> {
    let mut told = Vec::new();
    for rpc in Rpc::ALL {
        let (code, text) = call(address, way, rpc.path()).await;
        let let_in = !matches!(code, PERMISSION_DENIED | UNAUTHENTICATED);
        told.push((*rpc, let_in, format!("{code} {text}")));
    }
    told
}

/// Reads a page, or a record of the REST interface.
pub(super) async fn get(address: &str, way: &Way, path: &str) -> (u16, String) {
    let answer = ask(address, way, Method::GET, path).await;
    let status = answer.status().as_u16();
    let body = answer.into_body().collect().await.expect("a body").to_bytes();
    (status, String::from_utf8_lossy(&body).into_owned())
}

/// Asks for something over HTTP. What is answered may go on for ever.
pub(super) async fn ask(address: &str, way: &Way, method: Method, path: &str) -> http::Response<Incoming> {
    let Way::Tls(client, token) = way else { panic!("a token is shown over TLS only") };
    let stream = connect(address).await;
    let connector = tokio_rustls::TlsConnector::from(client.config.clone());
    let stream = connector.connect(client.server_name.clone(), stream).await.expect("TLS");
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.expect("HTTP/2");
    tokio::spawn(connection);
    let mut request = http::Request::builder().method(&method).uri(format!("https://{address}{path}"));
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let request = request.header("content-type", "application/json");
    let body = Full::new(bytes::Bytes::from_static(if method == Method::GET { b"" } else { b"{}" }));
    sender.send_request(request.body(body).expect("a request")).await.expect("an answer")
}

/// A connection that shows a token.
pub(super) async fn dial(address: &str, token: &Token) -> Channel {
    dial_as(address, &Credentials::token(&token.text()).expect("a token")).await
}

pub(super) async fn dial_as(address: &str, credentials: &Credentials) -> Channel {
    let habits = Habits {
        ping_every: Duration::from_secs(30),
        ping_timeout: Duration::from_secs(30),
        stream_window: None,
    };
    channel::connect(address, &habits, Some(credentials)).await.expect("a connection")
}

/// A framework of an account, call by call.
pub(super) struct Framework {
    client: SchedulerServiceClient<Channel>,
    pub(super) events: Streaming<pb::Events>,
    header: pb::CallHeader,
}

impl Framework {
    pub(super) async fn subscribe(
        secured: &Secured,
        token: &Token,
        name: &str,
        roles: &[&str],
    ) -> Result<Self, Status> {
        let mut client = SchedulerServiceClient::new(dial(&secured.addresses()[0], token).await);
        let roles = roles.iter().map(|role| Role::new(role).expect("a role")).collect();
        let info = FrameworkInfo { name: name.into(), roles, ..FrameworkInfo::default() };
        let origin = name.bytes().chain([0; 16]).take(16).collect::<Vec<u8>>().into();
        let info = Some(to_proto::framework_info(&info));
        let request = pb::SubscribeRequest { info, origin, ..pb::SubscribeRequest::default() };
        let events = client.subscribe(request).await?.into_inner();
        let mut framework = Self { client, events, header: pb::CallHeader::default() };
        framework.header = framework
            .next(|event| match event {
                Event::Subscribed(event) => Some(pb::CallHeader {
                    framework_id: event.framework_id,
                    session: event.session,
                    ..pb::CallHeader::default()
                }),
                _ => None,
            })
            .await;
        Ok(framework)
    }

    /// The first event that `pick` takes.
    async fn next<T>(&mut self, pick: impl Fn(Event) -> Option<T>) -> T {
        let found = async {
            loop {
                let events = self.events.message().await.expect("a stream").expect("it goes on").events;
                if let Some(found) = events.into_iter().filter_map(|event| event.event).find_map(&pick) {
                    return found;
                }
            }
        };
        timeout(LIMIT, found).await.expect("an event")
    }

    /// Uses the next offer for tasks, each with its name and its Unix user. Returns why each was refused.
    async fn launch(&mut self, tasks: &[(&str, &str)]) -> Vec<String> {
        let offer = self.next(|event| match event {
            Event::Offers(offers) => offers.offers.into_iter().next()?.id,
            _ => None,
        });
        let offer = offer.await;
        let operation = |(name, user): &(&str, &str)| {
            let spec = TaskSpec {
                user: (*user).into(),
                ..(*spec("cpus:0.1;mem:32MiB", &["sleep", "3600"])).clone()
            };
            let task = common::TaskLaunch { task_id: (*name).into(), ..common::TaskLaunch::default() };
            let launch = pb::Launch {
                spec: Some(to_proto::task_spec(&proffer_types::record::TaskSpec::from_frozen(&spec))),
                tasks: vec![task],
            };
            pb::Operation { operation: Some(pb::operation::Operation::Launch(launch)) }
        };
        let part = pb::accept_request::Part {
            offer_ids: vec![offer],
            operations: tasks.iter().map(operation).collect(),
        };
        let call = Some(self.header);
        let request = pb::AcceptRequest { call, parts: vec![part], filter_ms: Some(0), atomic: false };
        let answer = self.client.accept(request).await.expect("an answer").into_inner();
        let outcomes = answer.parts.into_iter().flat_map(|part| part.operations).flat_map(|one| one.tasks);
        outcomes.map(|outcome| outcome.refused).collect()
    }
}

const PERMISSION_DENIED: u32 = 7;
const UNAUTHENTICATED: u32 = 16;

/// Every method is called by every kind of caller. Who is let in follows from the one table of rights.
#[tokio::test]
async fn each_method_is_open_to_those_whom_the_table_names() {
    let secured = Secured::start().await;
    let address = secured.addresses().remove(0);
    let trust = secured.keyring.trust();
    let with = |token: &Token| Way::Tls(Client::new(trust.clone()), Some(token.text()));
    let node = |key: &Arc<KeyPair>| Way::Tls(Client::node(trust.clone(), key), None);
    let granted = |grant: &str| Rights::Granted([Grant::parse(grant).expect("a grant")].into());

    let revoked = secured.token("gone", &["admin:/"], 0).await;
    secured.change(Order::RevokeToken(access::RevokeToken { id: revoked.id().to_string() })).await;
    let ended = secured.token("late", &["admin:/"], 1).await;
    // Another cluster's master: its certificate says nothing here.
    let foreign = {
        let keys = proffer_identity::authority::Authority::new(ClusterId([9; 16]), 1, SystemTime::now())
            .expect("a CA");
        let key = Key::generate();
        let certificate = keys.sign_master(MasterId(1), &[], &key, SystemTime::now()).expect("signed");
        KeyPair::new(keys.chain(certificate, &[]), &key).expect("a pair")
    };
    let agent = secured.agent().await;
    // `None` for those who show something that counts for nothing.
    let mut callers: Vec<(&str, Way, Option<Rights>)> = vec![
        ("plaintext", Way::Plain, None),
        ("no token", Way::Tls(Client::new(trust.clone()), None), Some(Rights::Nobody)),
        ("a revoked token", with(&revoked), None),
        ("an ended token", with(&ended), None),
        ("a made-up token", with(&Token::new(Kind::Account, secured.pin())), None),
        ("an unknown key", node(&KeyPair::node(&Key::generate())), Some(Rights::Nobody)),
        ("another cluster's master", node(&foreign), Some(Rights::Nobody)),
        ("an agent", node(&agent), Some(Rights::Agent)),
        ("root", node(&secured.root_key()), Some(Rights::Root)),
    ];
    for policy in ["viewer:/", "framework:/", "operator:/", "admin:/", "viewer:eng", "operator:eng"] {
        let token = secured.token(&policy.replace([':', '/'], "-"), &[policy], 0).await;
        callers.push((policy, with(&token), Some(granted(policy))));
    }
    let mut wrong: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, way, rights) in &callers {
        for (rpc, let_in, told) in call_all(&address, way).await {
            // An empty WhatIf is a valid request, and about all roles. So is every KeepBlobs.
            let is_of_all = matches!(rpc, Rpc::WhatIf | Rpc::KeepBlobs);
            let object = if is_of_all { proffer_types::Object::Cluster } else { rpc.object() };
            let allowed = match rights {
                Some(rights) => rights.authorize(&Caller::anonymous(), rpc.permission(), object).is_ok(),
                None => rpc.permission() == Permission::Ask,
            };
            // No account but that of the services daemon reads a key back.
            let allowed = allowed && (rpc != Rpc::GetCertificates || *name == "root");
            // Nor does any other act for an author or reach the backups, unless it administers the cluster.
            let is_for_daemon = matches!(rpc, Rpc::Delegate | Rpc::GetBackupKeys | Rpc::RunBackupJob);
            let allowed = allowed && (!is_for_daemon || ["root", "admin:/"].contains(name));
            if let_in != allowed {
                wrong.entry(name).or_default().push(format!("{rpc:?}: {told}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// What each team has does not exist for the other, however either asks. The names begin alike: `eng` and `engineering`, `ci`
/// and `ci-2`.
#[tokio::test]
async fn what_is_of_another_role_does_not_exist() {
    let secured = Secured::while_running().await;
    let address = secured.addresses().remove(0);
    let [ci, ci_2] = [
        secured.token("ci", &["framework:eng"], 0).await,
        secured.token("ci-2", &["framework:engineering"], 0).await,
    ];
    let refused = Framework::subscribe(&secured, &ci, "greedy", &["eng", "engineering"]).await.err();
    assert_eq!(refused.map(|status| status.code()), Some(Code::PermissionDenied));

    // One offer at a time: each framework uses its own, and goes on living.
    let mut teams = Vec::new();
    for (token, name, role) in [(&ci, "quince", "eng"), (&ci_2, "medlar", "engineering")] {
        let mut framework = Framework::subscribe(&secured, token, name, &[role]).await.expect("a stream");
        // The third operation is not allowed; the others stand.
        let tasks = [format!("{name}-1"), format!("{name}-2"), format!("{name}-3"), format!("{name}-4")];
        let users = ["", "nobody", "root", ""];
        let tasks: Vec<(&str, &str)> = tasks.iter().map(String::as_str).zip(users).collect();
        assert_eq!(framework.launch(&tasks).await, ["", "", "DENIED", ""]);
        if teams.is_empty() {
            // Otherwise the next framework's offer could be recalled for this one.
            let request = pb::SuppressRequest { call: Some(framework.header), roles: Vec::new() };
            framework.client.suppress(request).await.expect("suppressed");
        }
        teams.push((FrameworkId(framework.header.framework_id), framework));
    }
    // Their files are listed below, and a task has no sandbox when its launch is committed.
    until("the first task of each runs", LIMIT, async || {
        let tasks = secured.root().tasks(&Default::default()).await.ok()?;
        let running = tasks.iter().filter(|task| task.status.state == TaskState::Running);
        (running.filter(|task| task.task_id.as_str().ends_with("-1")).count() == 2).then_some(())
    })
    .await;
    let cell = secured.root().status().await.expect("the status").0.cluster.tag();
    let [quince, medlar] = [0, 1].map(|at| teams[at].0.text(cell));
    let agent = secured.cluster.admin().agents().await.expect("the agents")[0].id.text(cell);
    // Ids of frameworks that never were.
    let nobody = FrameworkId(999_999).text(cell);

    let mut callers = Vec::new();
    for (name, grant, sees) in [
        ("eye", "viewer:eng", ["quince"].as_slice()),
        ("eye-2", "viewer:engineering", &["medlar"]),
        ("ops", "operator:eng", &["quince"]),
        ("all", "viewer:/", &["quince", "medlar"]),
    ] {
        callers.push((secured.token(name, &[grant], 0).await, sees));
    }
    let mut wrong: Vec<String> = Vec::new();
    for (token, sees) in &callers {
        let way = Way::Tls(Client::new(secured.keyring.trust()), Some(token.text()));
        let lists = [
            "/api/v1/tasks",
            "/api/v1/frameworks",
            "/api/v1/events",
            "/ui/tasks",
            "/ui/frameworks",
            "/ui",
            "/ui/events",
        ];
        for path in lists {
            let (status, text) = get(&address, &way, path).await;
            for (name, role) in [("quince", "\"eng\""), ("medlar", "engineering")] {
                // Roles show too, in lists and in what can be chosen.
                let shown = text.contains(name) || (name == "medlar" && text.contains(role));
                if status != 200 || shown != sees.contains(&name) {
                    wrong.push(format!("{sees:?} {path}: {status}, {name} is there: {shown}"));
                }
            }
        }
        for path in ["/api/v1/offers", "/api/v1/executors", "/ui/roles", "/metrics", "/api/v1/agents"] {
            let (status, text) = get(&address, &way, path).await;
            let other = text.contains("engineering") || text.contains(&medlar);
            if status != 200 || (other && !sees.contains(&"medlar")) {
                wrong.push(format!("{sees:?} {path}: {status} {text}"));
            }
        }
        // Agents are everybody's; whose tasks they have is not.
        for path in [format!("/api/v1/agents/{agent}/explain"), format!("/ui/agents/{agent}")] {
            let (status, text) = get(&address, &way, &path).await;
            let other =
                ["quince", "medlar"].into_iter().any(|name| text.contains(name) && !sees.contains(&name));
            if status != 200 || other {
                wrong.push(format!("{sees:?} {path}: {status} {text}"));
            }
        }
        for (name, id) in [("quince", &quince), ("medlar", &medlar)] {
            let task = format!("{name}-1");
            for (path, needs) in [
                (format!("/api/v1/frameworks/{id}"), "GetFramework"),
                (format!("/api/v1/frameworks/{id}/explain"), "Explain"),
                (format!("/api/v1/frameworks/{name}"), "by name"),
                (format!("/api/v1/tasks/{id}/{task}"), "GetTask"),
                (format!("/api/v1/tasks/{id}/{task}/explain"), "Explain"),
                (format!("/api/v1/tasks?framework={id}"), "a filter"),
                (format!("/api/v1/tasks/{id}/{task}/output"), "ReadLogs"),
                (format!("/api/v1/tasks/{id}/{task}/files"), "ListFiles"),
                (format!("/ui/frameworks/{id}"), "a page"),
                (format!("/ui/tasks/{id}/{task}"), "a page"),
            ] {
                let (status, text) = get(&address, &way, &path).await;
                // Viewers read no output, whether there is any or not.
                let is_denied = status == 403 && needs.starts_with(['R', 'L']);
                if sees.contains(&name) {
                    if status != 200 && !is_denied {
                        wrong.push(format!("{sees:?} {needs} {path}: {status} {text}"));
                    }
                    continue;
                }
                // Word for word what is said of a framework that never was.
                let never =
                    get(&address, &way, &path.replace(id.as_str(), &nobody).replace(name, "plum")).await;
                let said =
                    |text: &str| without_numbers(&text.replace(id.as_str(), &nobody).replace(name, "plum"));
                if !(status == 404 || is_denied) || (status, said(&text)) != (never.0, said(&never.1)) {
                    wrong.push(format!("{sees:?} {needs} {path}: {status} {text}\nand never: {never:?}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let admin = |token: &Token| {
        let credentials = Credentials::token(&token.text()).expect("a token");
        AdminClient::new(&secured.addresses()).with_credentials(credentials)
    };

    // Counts are of what is seen, and pages too.
    for (token, sees) in &callers {
        let (_, status) = admin(token).status().await.expect("the status");
        assert_eq!(status.tasks.values().sum::<u64>(), 3 * sees.len() as u64, "{sees:?}");
        assert_eq!(status.frameworks.values().sum::<u64>(), sees.len() as u64, "{sees:?}");
    }

    // A framework's account sees its own, and may end it; nobody else's.
    let task = |name: &str| proffer_types::TaskId::new(name).expect("a name");
    let filter = proffer_client::rows::TaskFilter::default();
    for (token, own, other, (name, others)) in [
        (&ci, teams[0].0, teams[1].0, ("quince", "medlar")),
        (&ci_2, teams[1].0, teams[0].0, ("medlar", "quince")),
    ] {
        let client = admin(token);
        let found: Vec<FrameworkId> =
            client.tasks(&filter).await.expect("a list").iter().map(|task| task.framework).collect();
        assert_eq!(found, [own; 3]);
        let hidden = client.kill_task(other, &task(&format!("{others}-1")), None).await.expect_err("not his");
        let never = client.kill_task(FrameworkId(999_999), &task("plum"), None).await.expect_err("never was");
        assert_eq!(hidden.to_string(), never.to_string());
        assert!(client.teardown(other).await.expect_err("not his").is_not_found());
        client.kill_task(own, &task(&format!("{name}-1")), None).await.expect("his own");
    }
    // Who may look may not touch.
    let denied =
        admin(&callers[0].0).kill_task(teams[0].0, &task("quince-2"), None).await.expect_err("a viewer");
    assert!(denied.to_string().contains("account eye lacks the permission task.kill"), "{denied}");
    admin(&callers[2].0).kill_task(teams[0].0, &task("quince-2"), None).await.expect("an operator");
}

/// What happens to accounts, tokens and keys is told to those who administer them, and not to everybody who sees the tasks.
#[tokio::test]
async fn administrators_are_told_who_may_come_in() {
    let secured = Secured::start().await;
    let ops = secured.token("ops", &["admin:/"], 0).await;
    let eye = secured.token("eye", &["operator:/"], 0).await;
    let run = async |token: &Token, args: &[&str]| {
        let mut command = secured.cluster.proffer(&secured.addresses(), args);
        command.env("PROFFER_TOKEN", token.text());
        good(ran(command, LIMIT).await)
    };
    run(&ops, &["auth", "grant", "ci", "framework:eng"]).await;
    let made = run(&ops, &["auth", "token", "create", "ci"]).await;
    let made = Token::parse(made.trim()).expect("a token");
    run(&ops, &["auth", "revoke", &made.id().to_string()]).await;
    run(&ops, &["auth", "rotate-key"]).await;
    let told = run(&ops, &["events"]).await;
    for text in [
        "account ci was granted framework:eng, by account ops".to_owned(),
        format!("account ci has a new token, {}, by account ops", made.id()),
        format!("token {} of account ci was revoked, by account ops", made.id()),
        "the cluster key was rotated to key 2, by account ops".to_owned(),
    ] {
        assert!(told.contains(&text), "{text} in {told}");
    }
    let told = run(&eye, &["events"]).await;
    assert!(told.contains("the cluster is formed") && !told.contains("account"), "{told}");
    for (token, is_told) in [(&ops, true), (&eye, false)] {
        let way = Way::Tls(Client::new(secured.keyring.trust()), Some(token.text()));
        let (_, page) = get(&secured.addresses()[0], &way, "/ui/events?kind=access").await;
        assert_eq!(page.contains("Account ci was granted framework:eng"), is_told, "{page}");
    }
}

/// What differs between two readings of the same page: log indexes, times and tokens of forms.
fn without_numbers(text: &str) -> String {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    let words = words.filter(|word| !word.is_empty() && !word.bytes().any(|byte| byte.is_ascii_digit()));
    words.collect::<Vec<_>>().join(" ")
}

/// Others' checks of rights were passed by paths that only looked different (grpc-go, CVE-2026-33186).
#[tokio::test]
async fn a_method_has_one_path() {
    const UNIMPLEMENTED: u32 = 12;
    let secured = Secured::start().await;
    let address = secured.addresses().remove(0);
    let root = Way::Tls(Client::node(secured.keyring.trust(), &secured.root_key()), None);
    let path = Rpc::ListTasks.path();
    assert_ne!(call(&address, &root, path).await.0, UNIMPLEMENTED);
    let others = [
        format!("/{path}"),
        format!("{path}/"),
        path.replace("ListTasks", "%4cistTasks"),
        path.replace("ListTasks", "listtasks"),
        path.to_uppercase(),
        path.replace("/ListTasks", "//ListTasks"),
        path.replace("/ListTasks", "/../AdminService/ListTasks"),
    ];
    for other in others {
        assert_eq!(call(&address, &root, &other).await.0, UNIMPLEMENTED, "{other}");
    }
}

#[tokio::test]
async fn only_the_leader_rejects_a_key_as_unknown() {
    let mut secured = Secured::start().await;
    let (leader, follower) = secured.with_follower().await;
    let credentials = Credentials::node(secured.keyring.trust(), &KeyPair::node(&Key::generate()));
    for (master, code) in [(follower, Code::Unavailable), (leader, Code::Unauthenticated)] {
        let opened = PlayedAgent::open(&master, &credentials, &mut Identity::new(1)).await;
        let error = opened.expect_err("the key has not joined");
        assert_eq!(error.downcast_ref::<Status>().map(Status::code), Some(code), "{error}");
    }
}
