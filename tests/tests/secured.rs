//! Clusters with encryption and identities: from plaintext to there, and through changes of their keys.

mod failover;
mod restore;
mod revocation;
mod roles;

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use proffer_client::AdminClient;
use proffer_client::access;
use proffer_client::credentials::Credentials;
use proffer_identity::authority::{Authority, Key};
use proffer_identity::client::Client;
use proffer_identity::keyring::{Keyring, dir_of, is_encryption_required, open_authority, record_of};
use proffer_identity::seal::ClusterKey;
use proffer_identity::token::Token;
use proffer_tests::cluster::secure::{agents_joined, require_tls};
use proffer_tests::cluster::{Cluster, Framework, Options, Ran, info, ran, shell, until, until_true};
use proffer_types::{MasterId, TaskState};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::Command;

use super::access::Secured;
use super::masters::{Load, founded, voters};
use super::{LIMIT, good, python};

/// The tokens that a command has printed.
pub(super) fn tokens(text: &str, prefix: &str) -> Vec<String> {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    text.split(is_end).filter(|word| word.starts_with(prefix)).map(str::to_owned).collect()
}

/// Runs `proffer` as root on the machine of a master, whose settings are in a directory.
pub(super) async fn on_master(cluster: &Cluster, master: usize, args: &[&str]) -> Ran {
    if args[0] == "init" {
        Box::pin(founded(cluster)).await;
    }
    let daemon = &cluster.masters[master];
    let dir = daemon.dir.with_file_name("settings");
    fs::create_dir_all(&dir).expect("a directory of ours");
    let peers: Vec<String> =
        cluster.addresses().iter().enumerate().map(|(i, at)| format!("{}={at}", i + 1)).collect();
    let settings = format!(
        "id = {}\nlisten = \"{}\"\ndata-dir = \"{}\"\npeers = \"{}\"\n",
        master + 1,
        daemon.address,
        daemon.dir.display(),
        peers.join(",")
    );
    fs::write(dir.join("master.toml"), settings).expect("a file of ours");
    let (work, dir) = (dir.join("agent").display().to_string(), dir.display().to_string());
    // A key is made there before it is known what the machine becomes.
    let own: &[&str] = if args[0] == "join" { &["--work-dir", &work] } else { &[] };
    cluster.run(LIMIT, &[args, &["--config-dir", &dir], own].concat()).await
}

/// Runs `proffer` with an account's token.
async fn run_as(secured: &Secured, token: &Token, args: &[&str]) -> Ran {
    let mut command = secured.cluster.proffer(&secured.addresses(), args);
    command.env("PROFFER_TOKEN", token.text());
    ran(command, LIMIT).await
}

/// Secures a cluster as an operator does, with `proffer init` and `proffer join`. Returns the administrator's token.
pub(super) async fn secure(cluster: &Cluster) -> String {
    let begun = good(on_master(cluster, 0, &["init"]).await);
    let join = tokens(&begun, "pfj_").remove(0);
    for other in 1..cluster.masters.len() {
        good(on_master(cluster, other, &["join", &cluster.masters[0].address, &join]).await);
    }
    // A running master loads its keys without a restart, shortly after `join` has written them.
    let keyring = Keyring::open(&dir_of(&cluster.masters[0].dir)).expect("readable").expect("keys");
    let client = Client::new(keyring.trust());
    for address in cluster.addresses() {
        until("an encrypted connection", LIMIT, async || {
            let stream = TcpStream::connect(&address).await.ok()?;
            client.connect(stream).await.ok().map(drop)
        })
        .await;
    }
    tokens(&begun, "pft_").remove(0)
}

/// The same, and waits until all agents have joined. Also returns the administrator's client.
pub(super) async fn secure_with_agents(cluster: &Cluster) -> (String, AdminClient) {
    let token = secure(cluster).await;
    let admin =
        cluster.admin().with_credentials(Credentials::token(&token).expect("a token")).with_deadline(LIMIT);
    agents_joined(&admin, cluster.agents.len()).await;
    (token, admin)
}

#[tokio::test]
async fn a_running_cluster_is_secured_and_no_task_notices() {
    let mut cluster = Cluster::start(Options { masters: 3, agents: 2, ..Options::default() }).await;
    let mut framework = Framework::connect(&cluster.addresses(), info("old")).await;
    let names: Vec<String> = (0..50).map(|n| format!("t{n}")).collect();
    for name in &names {
        framework.launch(LIMIT, name, &shell("exec sleep 3600"), None).await;
    }
    for name in &names {
        framework.state(LIMIT, name, TaskState::Running).await;
    }
    let leader = cluster.leader().await;
    // Another one that led for a moment has begun that, too.
    let late = (leader + 1) % 3;
    let keys_of_late = dir_of(&cluster.masters[late].dir);
    let id = cluster.admin().status().await.expect("the status").0.cluster;
    let (cluster_key, now) = (ClusterKey::new(1), SystemTime::now());
    let authority = record_of(&Authority::new(id, 1, now).expect("an authority"), None, &cluster_key, id);
    let keys = Keyring::new(id, MasterId(late as u64 + 1), cluster_key, Key::generate(), authority);
    keys.save(&keys_of_late).expect("saved");
    let begun = good(on_master(&cluster, leader, &["init"]).await);
    until_true("it gives way", LIMIT, || Keyring::open(&keys_of_late).expect("readable").is_none()).await;
    let (join, account) = (tokens(&begun, "pfj_"), tokens(&begun, "pft_"));
    for other in (0..3).filter(|master| *master != leader) {
        good(on_master(&cluster, other, &["join", &cluster.masters[leader].address, &join[0]]).await);
    }
    let credentials = Credentials::token(&account[0]).expect("a token");
    let admin = AdminClient::new(&cluster.addresses()).with_credentials(credentials);
    agents_joined(&admin, 2).await;
    // The framework knows nothing of all that, and goes on.
    framework.launch(LIMIT, "later", &shell("true"), None).await;
    assert_eq!(framework.end_of(LIMIT, "later").await.state, TaskState::Finished);
    for name in &names {
        assert_eq!(framework.status(name).map(|status| status.state), Some(TaskState::Running), "{name}");
    }
    framework.handle.teardown().await.expect("torn down");

    let refused = cluster.run(LIMIT, &["auth", "require-tls"]).await;
    assert_ne!(refused.code, Some(0), "a caller in plaintext must not decide that: {refused:?}");
    require_tls(&admin).await.expect("plaintext is refused from now on");
    let late = until("a refusal of plaintext", LIMIT, async || {
        let ran = cluster.run(LIMIT, &["status"]).await;
        (ran.code != Some(0)).then_some(ran)
    })
    .await;
    assert!(late.stderr.contains("TLS") && late.stderr.contains("PROFFER_TOKEN"), "{late:?}");
    assert_eq!(admin.agents().await.expect("agents").len(), 2);
    // Who reads what a task wrote can be named afterwards.
    let mut reads = cluster.proffer(&cluster.addresses(), &["logs", "later"]);
    reads.env("PROFFER_TOKEN", &account[0]);
    good(ran(reads, LIMIT).await);
    until_true("a line in an audit log", LIMIT, || {
        let logs = cluster.masters.iter().map(|master| fs::read_to_string(master.dir.join("audit.jsonl")));
        let text: String = logs.map(|log| log.expect("a log")).collect();
        text.lines().any(|line| line.contains("task.output") && line.contains("/later"))
    })
    .await;
    // It may be a follower, which the refusals above did not wait for.
    let keys = dir_of(&cluster.masters[0].dir);
    until_true("the first master has stored that TLS is required", LIMIT, || is_encryption_required(&keys))
        .await;
    // A master that starts without the others knows it before it has heard of anything.
    cluster.masters.iter_mut().for_each(proffer_tests::cluster::Daemon::kill);
    cluster.masters[0].start();
    let refused = until("an answer in plaintext", LIMIT, async || {
        let ran = cluster.run(LIMIT, &["status"]).await;
        (!ran.stderr.contains("refused")).then_some(ran)
    })
    .await;
    assert!(refused.stderr.contains("TLS_REQUIRED"), "{refused:?}");
    // It cannot hear who loses a right, and so answers no account for long, whatever that asks.
    until("accounts are turned away", LIMIT, async || {
        let mut asks = cluster.proffer(&cluster.addresses()[..1], &["auth", "can-i", "task.kill"]);
        asks.env("PROFFER_TOKEN", &account[0]);
        let ran = ran(asks, LIMIT).await;
        (ran.code == Some(5)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_agent_that_failed_to_join_is_asked_again() {
    let cluster = Cluster::start(Options::default()).await;
    let (agent, obstacle) = (&cluster.agents[0], cluster.agents[0].dir.join("keys.new"));
    fs::write(&obstacle, "").expect("a file in place of the directory");
    let begun = good(on_master(&cluster, 0, &["init"]).await);
    until_true("a failed join", LIMIT, || agent.log_text().contains("cannot join the cluster")).await;
    fs::remove_file(obstacle).expect("removed");
    let credentials = Credentials::token(&tokens(&begun, "pft_")[0]).expect("a token");
    agents_joined(&AdminClient::new(&cluster.addresses()).with_credentials(credentials), 1).await;
}

/// Nothing else happens afterwards that would have them look for their keys.
#[tokio::test]
async fn stock_clients_come_in() {
    let cluster = Cluster::start(Options { agents: 0, ..Options::default() }).await;
    let begun = good(on_master(&cluster, 0, &["init"]).await);
    let token = tokens(&begun, "pft_").remove(0);
    let run = |args: &[&str]| {
        let mut command = cluster.proffer(&cluster.addresses(), args);
        command.env("PROFFER_TOKEN", &token);
        ran(command, LIMIT)
    };
    let ca = cluster.dir().join("ca.pem");
    fs::write(&ca, good(run(&["auth", "ca"]).await)).expect("a file of ours");
    let status = super::json(run(&["status", "-o", "json"]).await);
    let id = status["cluster_id"].as_str().expect("an id").to_owned();

    let url = format!("https://{}/api/v1/status", cluster.masters[0].address);
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--fail", "--cacert"]).arg(&ca);
    curl.arg("--header").arg(format!("authorization: Bearer {token}")).arg(url);
    match python::done(&mut curl, LIMIT).await {
        Ok(answer) => assert!(answer.contains(&id), "{answer}"),
        Err(why) if why.contains("No such file") => println!("SKIPPED: no curl: {why}"),
        Err(why) => panic!("{why}"),
    }
    let interpreter = match python::interpreter().await {
        Ok(interpreter) => interpreter,
        Err(why) => return println!("SKIPPED: no Python with gRPC: {why}"),
    };
    let stubs = cluster.dir().join("stubs");
    python::generate(&interpreter, &stubs).await;
    let mut client = Command::new(interpreter);
    client.arg(python::repository("tests/tests/stock_client.py")).arg(&cluster.masters[0].address).arg(&ca);
    client.env("PYTHONPATH", &stubs).env("PROFFER_TOKEN", &token);
    assert_eq!(python::done(&mut client, LIMIT).await, Ok(id));
}

/// No launch is lost or doubled, and no error reaches the framework.
#[tokio::test]
async fn the_ca_is_rotated_and_a_master_replaced_under_load() {
    let mut cluster = Cluster::start(Options { masters: 3, ..Options::default() }).await;
    let account = secure(&cluster).await;
    let credentials = Credentials::token(&account).expect("a token");
    let admin = AdminClient::new(&cluster.addresses()).with_credentials(credentials.clone());
    agents_joined(&admin, 1).await;
    let order = access::Order::RequireEncryption(access::RequireEncryption { force: true });
    access::change(&admin, order).await.expect("plaintext is refused from now on");

    let file = cluster.dir().join("ran");
    let load = Load::start_as(Some(credentials), cluster.addresses(), &file);
    let rotate = access::Order::RotateAuthority(access::RotateAuthority {});
    access::change(&admin, rotate).await.expect("a new authority");
    let keyring = until("the new authority on every master", LIMIT, async || {
        let keyrings =
            cluster.masters.iter().map(|master| Keyring::open(&dir_of(&master.dir)).ok().flatten());
        let mut keyrings = keyrings.collect::<Option<Vec<_>>>()?;
        keyrings.iter().all(|keyring| keyring.authorities.len() == 2).then(|| keyrings.remove(0))
    })
    .await;
    // Another machine takes the place of one that died with its disk.
    let id = MasterId(4);
    let fresh = Keyring { master: id, key: Key::generate(), ..keyring };
    fresh.save(&dir_of(&cluster.dir().join("master-4/data"))).expect("saved");
    cluster.join_master();
    cluster.masters[2].kill();
    until("the new master is added", LIMIT, async || admin.add_master(id, Some(MasterId(3))).await.ok())
        .await;
    voters(&admin, &[1, 2, 4]).await;
    until("some more launches", LIMIT, async || {
        (fs::read_to_string(&file).ok()?.lines().count() > 30).then_some(())
    })
    .await;
    load.end(&file).await;
}

/// Whoever has the disk of a master can make certificates with its keys, until those are replaced.
#[tokio::test]
async fn a_stolen_master_opens_nothing_any_more() {
    let mut cluster = Cluster::start(Options { masters: 3, ..Options::default() }).await;
    let account = secure(&cluster).await;
    let credentials = Credentials::token(&account).expect("a token");
    let admin = AdminClient::new(&cluster.addresses()).with_credentials(credentials.clone());
    agents_joined(&admin, 1).await;
    let (role, name, value) = ("eng".into(), "db".into(), b"swordfish".to_vec().into());
    let put = access::Order::PutSecret(access::PutSecret { role, name, value });
    access::change(&admin, put).await.expect("a secret");

    let keyring = |cluster: &Cluster, master: usize| {
        Keyring::open(&dir_of(&cluster.masters[master].dir)).expect("readable").expect("keys")
    };
    let thief = keyring(&cluster, 2);
    let forged = Keyring { master: MasterId(1), key: Key::generate(), ..keyring(&cluster, 2) };
    let forged = forged.credentials(&[], SystemTime::now()).expect("a certificate");
    let addresses = cluster.addresses();
    let thieves = || {
        let credentials = Credentials::node(thief.trust(), &forged);
        AdminClient::new(&addresses[..2]).with_credentials(credentials)
    };
    access::get(&thieves()).await.expect("so far it is as good as any");
    cluster.masters[2].kill();

    let file = cluster.dir().join("ran");
    let load = Load::start_as(Some(credentials), cluster.addresses(), &file);
    let run = |args: &[&str]| {
        let mut command = cluster.proffer(&addresses[..2], args);
        command.env("PROFFER_TOKEN", &account);
        ran(command, LIMIT)
    };
    let refused = run(&["auth", "rotate-key"]).await;
    assert!(
        refused.code != Some(0) && refused.stderr.contains("master 3 cannot take the new keys"),
        "{refused:?}"
    );
    assert_eq!(keyring(&cluster, 0).authorities.len(), 1);
    let removed = run(&["master", "remove", "3", "--stolen"]).await;
    assert!(removed.code == Some(0) && removed.stderr.contains("eng/db"), "{removed:?}");

    let error = access::get(&thieves()).await.expect_err("its certificates are of the former CA");
    assert!(error.to_string().contains("TOKEN_REQUIRED"), "{error}");
    for master in [0, 1] {
        until("only the new cluster key is needed", LIMIT, async || {
            let keys = keyring(&cluster, master);
            (keys.cluster_key.number() == 2 && keys.other_keys.is_empty()).then_some(())
        })
        .await;
    }
    let newest = keyring(&cluster, 0).authorities.pop().expect("there are two");
    assert!(open_authority(thief.cluster, &thief.cluster_key, &newest).is_err());
    until("some more launches", LIMIT, async || {
        (fs::read_to_string(&file).ok()?.lines().count() > 30).then_some(())
    })
    .await;
    load.end(&file).await;
}

/// Whoever opens thousands of connections and says nothing, or half of a handshake, keeps nobody out.
#[tokio::test]
async fn half_open_handshakes_by_the_thousand_keep_nobody_out() {
    const STRANGERS: usize = 10_000;
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    let needed = 2 * STRANGERS as u64;
    if hard < needed {
        return println!("SKIPPED: a process may open {hard} files here, and this needs {needed}");
    }
    // The masters have fewer places than there are strangers.
    let limit = |files| setrlimit(Resource::RLIMIT_NOFILE, files, hard).expect("it is below the hard limit");
    limit(STRANGERS as u64 / 2);
    let cluster = Cluster::start(Options { masters: 3, agents: 0, ..Options::default() }).await;
    limit(soft.max(needed));
    let (account, admin) = secure_with_agents(&cluster).await;
    let in_contact = async || {
        let masters = admin.masters().await.ok()?;
        masters.iter().all(|master| master.role != "unknown").then_some(())
    };
    // Masters reconnect to each other when they get their keys.
    until("all masters in contact", LIMIT, in_contact).await;
    let leader = cluster.leader().await;
    let address: SocketAddr = cluster.masters[leader].address.parse().expect("an address");
    let mut strangers = Vec::with_capacity(STRANGERS);
    for n in 0..STRANGERS {
        // From as many addresses as a botnet of this size would have, and half of them as other masters.
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from(([127, 1, (n / 200) as u8, 1], 0))).expect("an address of the loopback");
        let Ok(mut stream) = socket.connect(address).await else { continue };
        let begin: &[u8] = if n % 2 == 0 { &[0x16, 3, 1, 2, 0, 1, 0] } else { &[0xB7, 2] };
        let _ = stream.write_all(begin).await;
        strangers.push(stream);
    }
    assert!(strangers.len() > STRANGERS / 2, "{} could connect", strangers.len());
    let run = |args: &[&str]| {
        let mut command = cluster.proffer(&cluster.addresses(), args);
        command.env("PROFFER_TOKEN", &account);
        ran(command, LIMIT)
    };
    let masters = super::json(run(&["master", "list", "-o", "json"]).await);
    assert_eq!(masters["masters"].as_array().map(Vec::len), Some(3), "{masters}");
    // A master that comes back finds the others, although strangers hold the places for masters.
    let mut cluster = cluster;
    let other = (leader + 1) % 3;
    cluster.masters[other].kill();
    cluster.masters[other].start();
    until("it follows again", LIMIT, in_contact).await;
    drop(strangers);
}

#[tokio::test]
async fn init_makes_the_keys_on_its_own_master_even_if_that_is_a_slow_follower() {
    let cluster = Cluster::start(Options { masters: 3, agents: 0, ..Options::default() }).await;
    founded(&cluster).await;
    let own = cluster.follower().await;
    cluster.masters[own].signal(Signal::SIGSTOP);
    let resume = async {
        // The length of the injected stall, which must exceed the timeout of `init`'s first call.
        tokio::time::sleep(Duration::from_secs(6)).await;
        cluster.masters[own].signal(Signal::SIGCONT);
    };
    good(tokio::join!(Box::pin(on_master(&cluster, own, &["init", "--skip-checks"])), resume).0);
    let has_keys =
        |it: &usize| Keyring::open(&dir_of(&cluster.masters[*it].dir)).expect("readable").is_some();
    assert_eq!(Vec::from_iter((0..3).filter(has_keys)), [own]);
    assert_eq!(cluster.end(), Vec::<String>::new());
}
