//! `proffer join`

use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use proffer_client::access::{self, JoinError, Joined, MasterKeys};
use proffer_client::node::NodeKeys;
use proffer_client::{AdminClient, admin};
use proffer_identity::keyring::Keyring;
use proffer_identity::seal::{self, ClusterKey};
use proffer_identity::token::{Kind, Token, TokenError};
use proffer_identity::{Trust, Why};
use proffer_types::MasterId;
use proffer_types::access::Authority;
use tokio::task::JoinSet;
use tokio_rustls::rustls;
use toml::Value;

use crate::args::access::JoinArgs;
use crate::fail::{Code, Failure};
use crate::node::http::{self, Glimpse, Health};
use crate::node::service::Service;
use crate::node::settings::{Agent, File, Master, keys_beside};
use crate::node::staged::{Staged, chain};
use crate::node::{self, root};
use crate::render::{Out, tell};

/// Clocks that differ by more are worth a word.
const CLOCKS_DIFFER: Duration = Duration::from_secs(60);
const WORK_DIR: &str = "/var/lib/proffer/agent";
const DATA_DIR: &str = "/var/lib/proffer/master";
const MASTER_PORT: u16 = 5050;
/// A token of the other kind than the node is already.
const OTHER_KIND: [&str; 2] = ["NODE_OF_OTHER_KIND", "JOIN_TOKEN_FOR_OTHER"];

pub(crate) async fn join(args: JoinArgs, out: &Out) -> Result<(), Failure> {
    node::needs_root(&args.places, "join")?;
    let text = token(&args)?;
    let token = Token::parse_as(Kind::Join, &text).map_err(|error| mistyped(&error))?;
    let before = Before::read(&args)?;
    let glimpse = reach(&args.addresses.0, Trust::pin(token.pin()).at_any_date()).await?;
    if let Some(difference) = glimpse.clock.and_then(difference).filter(|_| !out.is_quiet()) {
        tell!(
            "proffer: this machine's clock is {difference} that of the master: synchronize it, or TLS certificates \
             will be rejected"
        );
    }
    let (joined, key) = ask(&args, &text, &before).await?;
    if let Some(problem) = &joined.problem {
        tell!("proffer: the node is registered, but will not be able to connect: {problem}");
    }
    let node = match (&joined.master, key) {
        (Some(keys), key) => {
            Node::Master(keys.master_id, master(&args, &joined, keys, key, glimpse.from).await?)
        }
        (None, Key::Staged(Staged { keys, .. }) | Key::Agent(keys)) => {
            Node::Agent(agent(&args, &joined, keys).await?)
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
    let record = serde_json::json!({ "node": kind, "master_id": id, "cluster_id": cluster });
    out.said(&record, &sentence)
}

/// What the machine has become, with what there is to add.
enum Node {
    Master(u64, String),
    Agent(String),
}

/// What this machine was before.
struct Before {
    work_dir: PathBuf,
    agent: Option<NodeKeys>,
    master: Option<Master>,
    keyring: Option<Keyring>,
}

impl Before {
    fn read(args: &JoinArgs) -> Result<Self, Failure> {
        let config_dir = &args.places.config_dir;
        let work_dir = Agent::read(config_dir)?.map(|agent| agent.work_dir).or_else(|| args.work_dir.clone());
        let work_dir = work_dir.unwrap_or_else(|| WORK_DIR.into());
        let agent = NodeKeys::open(&work_dir).map_err(|error| Failure::new(Code::Failed, chain(&error)))?;
        let master = Master::read(config_dir)?;
        let keys_dir =
            master.as_ref().map_or_else(|| keys_beside(&data_dir(args)), |master| master.keys_dir.clone());
        let keyring = Keyring::open(&keys_dir).map_err(root::unusable)?;
        Ok(Self { work_dir, agent, master, keyring })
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
    if before.agent.is_some() {
        // Opened once more, because it is to be changed.
        let keys = Staged::make(&before.work_dir)?.keys;
        let joined = access::join(addresses, token, keys.key(), &host, None).await;
        return joined.map(|joined| (joined, Key::Agent(keys))).map_err(|error| refused(error, "an agent"));
    }
    if let Some(keyring) = &before.keyring {
        let key = keyring.credentials(&[], SystemTime::now()).map_err(root::unusable)?;
        match access::join(addresses, token, &key, &host, None).await {
            Ok(joined) => return Ok((joined, Key::Master)),
            // A master's machine may be an agent besides.
            Err(JoinError::Call(error)) if is_for_other(&error) => {}
            Err(error) => return Err(refused(error, "a master")),
        }
    }
    // A master from before the cluster was secured keeps its id.
    let id = before.master.as_ref().filter(|_| before.keyring.is_none()).map(|master| MasterId(master.id));
    let staged = Staged::make(&before.work_dir)?;
    match access::join(addresses, token, staged.keys.key(), &host, id).await {
        Ok(joined) => Ok((joined, Key::Staged(staged))),
        Err(error) => {
            // Otherwise the answer may have been lost: then the key counts, and is shown again the next time.
            if !matches!(error, JoinError::Call(admin::Error::Unavailable { .. })) {
                staged.discard();
            }
            Err(refused(error, if id.is_some() { "a master" } else { "a new machine" }))
        }
    }
}

fn is_for_other(error: &admin::Error) -> bool {
    error.refused().is_some_and(|refused| OTHER_KIND.contains(&refused.reason.as_str()))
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

/// How this clock stands to another, if that matters.
fn difference(there: SystemTime) -> Option<String> {
    let (apart, word) = match SystemTime::now().duration_since(there) {
        Ok(ahead) => (ahead, "ahead of"),
        Err(error) => (error.duration(), "behind"),
    };
    (apart > CLOCKS_DIFFER).then(|| format!("{} s {word}", apart.as_secs()))
}

/// Writes what an agent needs, and starts it.
async fn agent(args: &JoinArgs, joined: &Joined, mut keys: NodeKeys) -> Result<String, Failure> {
    let is_new = keys.cluster().is_none();
    let saved = keys.save_cluster(joined.cluster, &joined.authorities);
    saved.map_err(|error| Failure::new(Code::Conflict, chain(&error)))?;
    let path = args.places.config_dir.join("agent.toml");
    if File::read(&path)?.is_none() {
        let mut settings = vec![("masters", list(masters(joined, &args.addresses.0)))];
        let dirs = [("work-dir", &args.work_dir), ("runtime-dir", &args.runtime_dir)];
        settings.extend(dirs.into_iter().filter_map(|(key, dir)| Some((key, path_value(dir.as_ref()?)))));
        settings.extend(args.listen.map(|listen| ("listen", Value::from(listen.to_string()))));
        File::write(&path, "join", &settings)?;
    }
    let agent = Agent::read(&args.places.config_dir)?.expect("it was read or written just now");
    let before = http::health(agent.local).await;
    if before == Health::In && !is_new {
        return Ok("; it had already joined".into());
    }
    let runs = !matches!(before, Health::Absent(_));
    let mut service = Service::start("agent", &args.places, runs)?;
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

/// Writes what a master needs, starts it and has the others add it.
async fn master(
    args: &JoinArgs,
    joined: &Joined,
    keys: &MasterKeys,
    key: Key,
    from: IpAddr,
) -> Result<String, Failure> {
    let id = MasterId(keys.master_id);
    let config_dir = &args.places.config_dir;
    let path = config_dir.join("master.toml");
    let known = Master::read(config_dir)?;
    let data_dir = known.as_ref().map_or_else(|| data_dir(args), |master| master.data_dir.clone());
    let keys_dir = known.as_ref().map_or_else(|| keys_beside(&data_dir), |master| master.keys_dir.clone());
    if let Some(other) = known.as_ref().filter(|master| master.id != id.0) {
        let what = format!(
            "{} has `id = {}`, but the cluster knows this machine as master {}",
            path.display(),
            other.id,
            id.0
        );
        return Err(Failure::new(Code::Conflict, what)
            .next(format!("write `id = {}` there, and run this again", id.0)));
    }
    let is_new = matches!(key, Key::Staged(_));
    let mut caught_up = false;
    if let Key::Staged(staged) = key {
        keyring(joined, keys, &staged)?.save(&keys_dir).map_err(root::unusable)?;
        staged.discard();
    } else if let Some(mut keyring) = Keyring::open(&keys_dir).map_err(root::unusable)? {
        // It was off while the others got new keys.
        let (cluster_key, authority) = shared(keys)?;
        caught_up = keyring.catch_up(cluster_key, authority);
        if caught_up {
            keyring.save(&keys_dir).map_err(root::unusable)?;
        }
    }
    // Also if an earlier join has ended here.
    node::give_to_owner_of(&data_dir, &keys_dir)?;
    if known.is_none() {
        let listen = args.listen.unwrap_or_else(|| node::everywhere(from, MASTER_PORT));
        let advertise =
            args.advertise.clone().unwrap_or_else(|| SocketAddr::new(from, listen.port()).to_string());
        let peers = joined
            .masters
            .iter()
            .filter(|peer| peer.id != id.0)
            .map(|peer| format!("{}={}", peer.id, peer.address));
        let mut settings = vec![
            ("id", Value::Integer(i64::try_from(id.0).unwrap_or(i64::MAX))),
            ("listen", Value::from(listen.to_string())),
            ("advertise", Value::from(advertise)),
            ("peers", list(peers.collect())),
            ("join", Value::from(true)),
            ("secure", Value::from(true)),
        ];
        settings.extend(args.places.data_dir.as_ref().map(|dir| ("data-dir", path_value(dir))));
        File::write(&path, "join", &settings)?;
    }
    let keyring = Keyring::open(&keys_dir).map_err(root::unusable)?;
    let keyring = keyring
        .ok_or_else(|| Failure::new(Code::Failed, format!("there are no keys in {}", keys_dir.display())))?;
    let others: Vec<String> = masters(joined, &args.addresses.0);
    let admin = AdminClient::new(&others).with_credentials(root::credentials(&keyring)?);
    let is_member = async || Ok::<_, Failure>(admin.masters().await?.iter().any(|row| row.id == id));
    if !is_new && !caught_up && is_member().await? {
        return Ok("; it had already joined".into());
    }
    let local = Master::read(config_dir)?.expect("it was read or written just now").local;
    let runs = http::listens(local).await;
    let mut service = Service::start("master", &args.places, runs)?;
    if caught_up && runs {
        service.restart()?;
    }
    while !is_member().await? {
        // Refused until the new master answers the others.
        if let Err(error) = admin.add_master(id, None).await {
            service.pause(&error.to_string()).await?;
        }
    }
    let count = admin.masters().await?.len();
    Ok(match count % 2 {
        0 => "; it becomes a voter when one more master joins".into(),
        _ => String::new(),
    })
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

fn data_dir(args: &JoinArgs) -> PathBuf {
    args.places.data_dir.clone().unwrap_or_else(|| DATA_DIR.into())
}

fn list(items: Vec<String>) -> Value {
    Value::Array(items.into_iter().map(Value::from).collect())
}

fn path_value(path: &Path) -> Value {
    Value::from(path.to_string_lossy().into_owned())
}
