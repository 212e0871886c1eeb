//! `proffer join`

mod master;
pub(super) mod preflight;

use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use proffer_client::access::{self, JoinError, Joined, MasterKeys};
use proffer_client::admin;
use proffer_client::node::NodeKeys;
use proffer_identity::keyring::Keyring;
use proffer_identity::seal::{self, ClusterKey};
use proffer_identity::token::{Kind, Token, TokenError};
use proffer_identity::{Trust, Why};
use proffer_types::access::Authority;
use proffer_types::{ErrorReason, MasterId};
use tokio::task::JoinSet;
use tokio_rustls::rustls;
use toml::Value;

use super::reset::{self, LocalMaster};
use crate::args::access::JoinArgs;
use crate::args::reset::Daemon;
use crate::fail::{Code, Failure};
use crate::node::http::{self, Glimpse, Health};
use crate::node::service::Service;
use crate::node::settings::{Agent, DATA_DIR, File, Master, WORK_DIR, has_state, keys_beside};
use crate::node::staged::{Staged, chain};
use crate::node::{self, is_revoked, root, with_progress};
use crate::render::{Out, tell};

/// A token of the other kind than the node is already.
const OTHER_KIND: [ErrorReason; 2] = [ErrorReason::NodeOfOtherKind, ErrorReason::JoinTokenForOther];
/// The subdirectory of an agent's work directory that holds a new master's key until it has joined.
const MASTER_STAGING: &str = "joining-master";

pub(crate) async fn join(args: JoinArgs, out: &Out) -> Result<(), Failure> {
    node::needs_root(&args.places, "join")?;
    let (record, sentence) = enroll(args.clone(), out).await?;
    if args.agent && record["node"] == "master" {
        Box::pin(add_agent(args, out)).await?;
    }
    out.said(&record, &sentence)
}

/// Joins the machine of a new master as an agent too. `--listen` and `--advertise` were the master's.
async fn add_agent(args: JoinArgs, out: &Out) -> Result<(), Failure> {
    let (keyring, _) = root::keyring(&args.places.config_dir)?;
    let admin = admin::AdminClient::new(&args.addresses.0).with_credentials(root::credentials(&keyring)?);
    let pin = super::auth::tokens::pin(&access::get(&admin).await?)?;
    let agent = JoinArgs { token_file: None, replace: None, listen: None, advertise: None, ..args };
    super::init::enroll_agent(agent, &admin, pin, out).await
}

/// Joins, and returns the result as JSON and as a sentence.
pub(super) async fn enroll(args: JoinArgs, out: &Out) -> Result<(serde_json::Value, String), Failure> {
    let text = token(&args)?;
    let token = Token::parse_as(Kind::Join, &text).map_err(|error| mistyped(&error))?;
    let mut before = Before::read(&args)?;
    preflight::check_settings(&args)?;
    let reached = reach(&args.addresses.0, Trust::pin(token.pin()).at_any_date());
    let glimpse =
        with_progress(out, &format!("connecting to {}", args.addresses.0.join(", ")), reached).await?;
    if !args.skip_checks {
        Box::pin(preflight::check(&args, &text, &before, glimpse, out)).await?;
    }
    if let Some(old) = before.master.clone().filter(|master| !has_state(&master.data_dir)) {
        if args.replace == Some(old.id) {
            // Only its settings and keys are left.
            LocalMaster::of(old).reset(&args.places).await?;
            before = Before::read(&args)?;
        } else if before.keyring.is_none() && before.agent.is_none() {
            return Err(master::lost_data(&args, &old));
        }
    }
    let (joined, key) = with_progress(out, "waiting for the leader", ask(&args, &text, &before)).await?;
    if let Some(problem) = &joined.problem {
        tell!("proffer: the node is registered, but will not be able to connect: {problem}");
    }
    if let Some(flag) = exposure(&args).filter(|_| joined.master.is_some() && !args.agent) {
        tell!("proffer: this token is for masters, so --{flag} is ignored");
    }
    let dir = if joined.master.is_some() { &before.data_dir } else { &before.work_dir };
    node::install::ensure(&args.places, dir, out)?;
    let node = match (&joined.master, key) {
        (Some(keys), key) => Node::Master(
            keys.master_id,
            master::join(&args, &before, (&joined, keys), key, glimpse.from, out).await?,
        ),
        (None, Key::Staged(Staged { keys, .. }) | Key::Agent(keys)) => {
            if args.replace.is_some() {
                tell!("proffer: this token is for agents, so --replace is ignored and no master is replaced");
            }
            Node::Agent(agent(&args, &before, &joined, keys, out).await?)
        }
        (None, Key::Master) => {
            return Err(Failure::new(Code::Failed, "the master's response has no keys for a master"));
        }
    };
    let cluster = joined.cluster.to_string();
    let (kind, id, sentence) = match node {
        Node::Master(id, notice) => {
            ("master", Some(id), format!("this machine is master {id} of cluster {cluster}{notice}"))
        }
        Node::Agent(notice) => {
            ("agent", None, format!("this machine is an agent of cluster {cluster}{notice}"))
        }
    };
    let (daemon, former) = match id {
        Some(_) => (Daemon::Master, &before.former_master),
        None => (Daemon::Agent, &before.former_agent),
    };
    if former.is_some() && !out.is_quiet() {
        tell!("settings were carried over from {}", File::retired(&daemon.settings(&args.places)).display());
    }
    let record = serde_json::json!({ "node": kind, "master_id": id, "cluster_id": cluster });
    Ok((record, sentence))
}

/// The given flag, and setting of that name, that makes an agent face the outside.
fn exposure(args: &JoinArgs) -> Option<&'static str> {
    args.public.then_some("public").or_else(|| args.edge.then_some("edge"))
}

/// Existing settings take precedence over flags, and an agent must not stay private unnoticed.
fn check_exposure(args: &JoinArgs) -> Result<(), Failure> {
    let Some(flag) = exposure(args) else { return Ok(()) };
    let path = Daemon::Agent.settings(&args.places);
    if File::read(&path)?.is_none_or(|file| file.text(flag).as_deref() == Some("true")) {
        return Ok(());
    }
    let what = format!("--{flag} is given, but {} exists and does not have `{flag} = true`", path.display());
    Err(Failure::new(Code::Conflict, what)
        .next("add that line, restart the agent if it is running, and run this again"))
}

/// What the machine has become, with what there is to add.
enum Node {
    Master(u64, String),
    Agent(String),
}

/// What this machine was before.
struct Before {
    work_dir: PathBuf,
    data_dir: PathBuf,
    keys_dir: PathBuf,
    agent: Option<NodeKeys>,
    master: Option<Master>,
    keyring: Option<Keyring>,
    /// The settings that `reset` has retired, unless there are new ones.
    former_master: Option<File>,
    former_agent: Option<File>,
}

impl Before {
    fn read(args: &JoinArgs) -> Result<Self, Failure> {
        let config_dir = &args.places.config_dir;
        let former = |daemon: Daemon| {
            let path = daemon.settings(&args.places);
            if path.exists() { Ok(None) } else { File::read(&File::retired(&path)) }
        };
        let (former_master, former_agent) = (former(Daemon::Master)?, former(Daemon::Agent)?);
        let work_dir = Agent::read(config_dir)?.map(|agent| agent.work_dir).or_else(|| args.work_dir.clone());
        let work_dir =
            work_dir.or_else(|| former_agent.as_ref()?.dir("work-dir")).unwrap_or_else(|| WORK_DIR.into());
        let agent = NodeKeys::open(&work_dir).map_err(|error| Failure::new(Code::Failed, chain(&error)))?;
        let master = Master::read(config_dir)?;
        let (data_dir, keys_dir) = match (&master, &args.places.data_dir) {
            (Some(master), _) => (master.data_dir.clone(), master.keys_dir.clone()),
            (None, Some(dir)) => (dir.clone(), keys_beside(dir)),
            (None, None) => {
                let dir = |key: &str| former_master.as_ref()?.dir(key);
                let data_dir = dir("data-dir").unwrap_or_else(|| DATA_DIR.into());
                let keys_dir = dir("keys-dir").unwrap_or_else(|| keys_beside(&data_dir));
                (data_dir, keys_dir)
            }
        };
        let keyring = Keyring::open(&keys_dir).map_err(root::unusable)?;
        Ok(Self { work_dir, data_dir, keys_dir, agent, master, keyring, former_master, former_agent })
    }
}

/// The key with which the node has joined.
enum Key {
    Staged(Staged),
    Agent(NodeKeys),
    Master,
}

/// Joins with the key that the machine has, so that it is the same join again; otherwise with a new one.
async fn ask(args: &JoinArgs, token: &str, before: &Before) -> Result<(Joined, Key), Failure> {
    let addresses = &args.addresses.0;
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default();
    let or_reset = |error: JoinError, daemon: Daemon, dir: &Path, this: &str| match &error {
        JoinError::Call(call) if is_revoked(call) => {
            let what = format!(
                "this machine's {} was removed or revoked, and cannot join with its old key",
                daemon.name()
            );
            let reset = reset::command(daemon, &args.places, dir);
            Failure::new(Code::Denied, what).next(format!("run `{reset}`, then join again"))
        }
        _ => refused(error, this),
    };
    if before.agent.is_some() {
        // Opened once more, because it is to be changed.
        let keys = Staged::make(&before.work_dir)?.keys;
        match access::join(addresses, token, keys.key(), &host, None).await {
            Ok(joined) => return Ok((joined, Key::Agent(keys))),
            // The token is for masters, and this machine's master gets a key of its own.
            Err(JoinError::Call(error)) if is_for_other(&error) => {}
            Err(error) => return Err(or_reset(error, Daemon::Agent, &before.work_dir, "an agent")),
        }
        if let (Some(old), None) = (&before.master, &before.keyring)
            && !has_state(&old.data_dir)
        {
            return Err(master::lost_data(args, old));
        }
    }
    if let Some(keyring) = &before.keyring {
        let key = keyring.credentials(&[], SystemTime::now()).map_err(root::unusable)?;
        match access::join(addresses, token, &key, &host, None).await {
            Ok(joined) => return Ok((joined, Key::Master)),
            // A master's machine may be an agent besides.
            Err(JoinError::Call(error)) if is_for_other(&error) => {}
            Err(error) => return Err(or_reset(error, Daemon::Master, &before.data_dir, "a master")),
        }
    }
    // A master from before the cluster was secured keeps its id.
    let id = before.master.as_ref().filter(|_| before.keyring.is_none()).map(|master| MasterId(master.id));
    let staged = match before.agent {
        Some(_) => Staged::make(&before.work_dir.join(MASTER_STAGING))?,
        None => Staged::make(&before.work_dir)?,
    };
    match access::join(addresses, token, staged.keys.key(), &host, id).await {
        Ok(joined) => Ok((joined, Key::Staged(staged))),
        Err(error) => {
            // Otherwise the answer may have been lost: then the key counts, and is shown again the next time.
            if !matches!(error, JoinError::Call(admin::Error::Unavailable { .. })) {
                staged.discard();
            }
            let is_unknown = matches!(&error, JoinError::Call(error) if error.is_not_found());
            let failure = refused(error, if id.is_some() { "a master" } else { "a new machine" });
            Err(match id.filter(|_| is_unknown) {
                Some(id) => {
                    let reset = reset::command(Daemon::Master, &args.places, &before.data_dir);
                    failure.next(format!(
                        "this machine was master {}: if that was removed, run `{reset}` first",
                        id.0
                    ))
                }
                None => failure,
            })
        }
    }
}

fn is_for_other(error: &admin::Error) -> bool {
    error.refused().is_some_and(|refused| OTHER_KIND.iter().any(|reason| refused.reason == *reason))
}

fn refused(error: JoinError, this: &str) -> Failure {
    let other = matches!(&error, JoinError::Call(error) if is_for_other(error));
    let failure = match error {
        JoinError::Token(error) => return mistyped(&error),
        JoinError::Call(error) => Failure::from(error),
        error @ JoinError::Malformed(_) => Failure::new(Code::Failed, error.to_string()),
    };
    match failure.code {
        _ if other => failure.next(format!(
            "this machine is {this}. `proffer auth join-token` creates a token with --agent or --master"
        )),
        Code::Unavailable => failure.next("retry: `proffer join` is idempotent"),
        _ => failure,
    }
}

fn mistyped(error: &TokenError) -> Failure {
    Failure::new(Code::Usage, error.to_string())
        .next("nothing was sent. `proffer auth join-token` creates a new token")
}

fn token(args: &JoinArgs) -> Result<String, Failure> {
    let (text, from) = match (&args.token, &args.token_file) {
        (Some(token), _) if token != "-" => return Ok(token.clone()),
        (_, Some(path)) => (std::fs::read_to_string(path), path.display().to_string()),
        _ => {
            let mut text = String::new();
            (std::io::stdin().take(4_096).read_to_string(&mut text).map(|_| text), "standard input".into())
        }
    };
    text.map_err(|error| Failure::new(Code::Usage, format!("cannot read a token from {from}: {error}")))
}

/// The first master that answers and is the token's. Nothing is written before that.
async fn reach(addresses: &[String], trust: Trust) -> Result<Glimpse, Failure> {
    let mut looks = JoinSet::new();
    for (at, address) in addresses.iter().cloned().enumerate() {
        let trust = trust.clone();
        looks.spawn(async move { (at, http::glimpse(&address, trust).await) });
    }
    let mut problems = Vec::new();
    while let Some(look) = looks.join_next().await {
        match look {
            Ok((_, Ok(glimpse))) => return Ok(glimpse),
            Ok((at, Err(error))) => problems.push((at, error)),
            Err(error) => problems.push((addresses.len(), std::io::Error::other(error))),
        }
    }
    problems.sort_by_key(|(at, _)| *at);
    let stranger = problems.iter().any(|(_, error)| Why::within(error).is_some());
    let list = problems.iter().map(|(at, error)| {
        let address = addresses.get(*at).map_or("", String::as_str);
        format!("{address}: {}", reason(error))
    });
    let what = format!("no master can be joined: {}", list.collect::<Vec<_>>().join("; "));
    Err(match stranger {
        true => Failure::new(Code::Denied, what)
            .next("compare address and token with what `proffer auth join-token` printed"),
        false => Failure::new(Code::Unavailable, what)
            .next("is this the address of a master, and do firewalls allow its port?"),
    })
}

fn reason(error: &std::io::Error) -> String {
    if let Some(why) = Why::within(error) {
        return why.to_string();
    }
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidMessage(_)) => {
            "it does not speak TLS: the cluster is not secured (`proffer init` does that), or this is no master".into()
        }
        _ if error.kind() == std::io::ErrorKind::TimedOut => "no answer".into(),
        _ => error.to_string(),
    }
}

fn agent_address(args: &JoinArgs) -> Result<Option<IpAddr>, Failure> {
    let Some(given) = &args.advertise else { return Ok(None) };
    given.parse::<SocketAddr>().map(|it| Some(it.ip())).map_err(|_| {
        Failure::new(
            Code::Usage,
            format!("--advertise {given}: an agent advertises an IP address, not a name"),
        )
        .next("run this again with the address, or without the flag")
    })
}

/// The message if an existing agent's settings override `--advertise`.
fn ignored_address(args: &JoinArgs) -> Result<Option<String>, Failure> {
    let path = args.places.config_dir.join("agent.toml");
    let (Ok(Some(given)), Some(file)) = (agent_address(args), File::read(&path)?) else { return Ok(None) };
    let differs = file.text("advertise") != Some(given.to_string());
    Ok(differs.then(|| format!("--advertise is ignored, because {} exists", path.display())))
}

/// Writes what an agent needs, and starts it.
async fn agent(
    args: &JoinArgs,
    before: &Before,
    joined: &Joined,
    mut keys: NodeKeys,
    out: &Out,
) -> Result<String, Failure> {
    let is_new = keys.cluster().is_none();
    let saved = keys.save_cluster(joined.cluster, &joined.authorities);
    saved.map_err(|error| Failure::new(Code::Conflict, chain(&error)))?;
    let path = args.places.config_dir.join("agent.toml");
    if File::read(&path)?.is_none() {
        let mut masters = masters(joined, &args.addresses.0);
        // Here the name of this machine's master may resolve to a loopback address on which it does not listen.
        let local = before
            .master
            .as_ref()
            .filter(|it| masters.contains(&it.advertise) && !it.local.ip().is_loopback());
        masters.extend(local.map(|it| it.local.to_string()).filter(|it| !masters.contains(it)));
        let mut settings = vec![("masters", list(masters))];
        let dirs = [("work-dir", &args.work_dir), ("runtime-dir", &args.runtime_dir)];
        settings.extend(dirs.into_iter().filter_map(|(key, dir)| Some((key, path_value(dir.as_ref()?)))));
        settings.extend(args.listen.map(|listen| ("listen", Value::from(listen.to_string()))));
        settings.extend(exposure(args).map(|flag| (flag, Value::from(true))));
        settings.extend(agent_address(args)?.map(|it| ("advertise", Value::from(it.to_string()))));
        if let Some(former) = &before.former_agent {
            former.carry_over(&mut settings, &[]);
        }
        File::write(&path, "join", &settings)?;
    } else if let Some(warning) = ignored_address(args)? {
        tell!("proffer: warning: {warning}: set `advertise` there");
    }
    let agent = Agent::read(&args.places.config_dir)?.expect("it was read or written just now");
    let health = http::health(agent.local).await;
    if health == Health::In && !is_new {
        return Ok("; it had already joined".into());
    }
    let runs = !matches!(health, Health::Absent(_));
    let mut service = Service::start("agent", &args.places, runs)?.with_progress(out);
    if runs && is_new {
        service.restart()?;
    }
    loop {
        match http::health(agent.local).await {
            Health::In => return Ok(String::new()),
            Health::Troubled(reason) => return Ok(format!(", but {reason}")),
            Health::Out(why) | Health::Absent(why) => service.pause(&why).await?,
        }
    }
}

/// The keys that the cluster has given to a master, with its own.
pub(crate) fn keyring(joined: &Joined, keys: &MasterKeys, staged: &Staged) -> Result<Keyring, Failure> {
    let (cluster_key, authority) = shared(keys)?;
    Ok(Keyring::new(joined.cluster, MasterId(keys.master_id), cluster_key, staged.key()?, authority))
}

/// What all masters of a cluster know: its key, and the newest authority.
fn shared(keys: &MasterKeys) -> Result<(ClusterKey, Authority), Failure> {
    let unreadable =
        |what: &str| Failure::new(Code::Failed, format!("cannot decode the master's response: {what}"));
    let cluster_key = ClusterKey::parse(&keys.cluster_key).map_err(|error| unreadable(&error.to_string()))?;
    let authority = keys.authority.as_ref().ok_or_else(|| unreadable("it has no CA"))?;
    let sealed_with =
        seal::key_number(&authority.sealed_key).ok_or_else(|| unreadable("the CA has no key"))?;
    let authority = Authority {
        number: authority.number,
        certificate: authority.certificate.to_vec(),
        cross: authority.cross.to_vec(),
        key: authority.sealed_key.to_vec(),
        sealed_with,
    };
    Ok((cluster_key, authority))
}

/// Where masters are: by their own word, and as they were typed.
fn masters(joined: &Joined, typed: &[String]) -> Vec<String> {
    let mut masters: Vec<String> = joined.masters.iter().map(|master| master.address.clone()).collect();
    let more: Vec<String> = typed.iter().filter(|address| !masters.contains(address)).cloned().collect();
    masters.extend(more);
    masters
}

fn list(items: Vec<String>) -> Value {
    Value::Array(items.into_iter().map(Value::from).collect())
}

fn path_value(path: &Path) -> Value {
    Value::from(path.to_string_lossy().into_owned())
}
