//! Service discovery on the node: keeps the endpoint table, the DNS server's process, and the files that lead tasks to it.
//!
//! ```text
//! <runtime>/dns/
//!   server     which process serves, and at which address
//!   table      the endpoint table (journal.rs)
//!   masters    the masters' addresses
//!   lost       the agents that this node cannot reach
//!   outdated   exists while it cannot reach a leader either
//!   log        the server's errors, which the agent copies to its own log
//!   etc/       `hosts` and `resolv.conf` of tasks without an image
//! <work>/endpoints   a recent copy of the table, for a reboot
//! ```

mod journal;
mod process;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::dns::{Addresses, DNS_PORT};
use proffer_client::leader::Leader;
use proffer_containerizer::{Isolation, Options};
use proffer_types::container::Network;
use proffer_types::discovery::Record;
use proffer_wal::{FsDisk, write_atomic};
use proffer_wire::agent::v1 as pb;
use proffer_wire::from_proto;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::config::Config;
use crate::make::Names;
use journal::Table;
pub(crate) use journal::replace;
pub use process::dns_process;
use process::{Identity, Server, Sockets};

/// How often the agent and the server check each other and the node's files.
const TICK: Duration = Duration::from_secs(1);
/// The shortest time between two copies of the table in the work directory.
const SAVE_PERIOD: Duration = Duration::from_secs(5);
/// How often the masters' host names are resolved again.
const RESOLVE_PERIOD: Duration = Duration::from_secs(60);
/// The copy's name in the work directory.
const SAVED: &str = "endpoints";

/// Parses the setting `dns-servers`.
pub(crate) fn parse_servers(text: &str) -> Result<Vec<SocketAddr>, String> {
    let parse = |word: &str| {
        let server = word.parse().or_else(|_| word.parse().map(|ip: IpAddr| SocketAddr::new(ip, DNS_PORT)));
        server.map_err(|_| format!("`{word}` is not an IP address with an optional port, as in 10.0.0.2:53"))
    };
    text.split([',', ' ']).filter(|word| !word.is_empty()).map(parse).collect()
}

/// The paths under a runtime directory.
#[derive(Clone)]
struct Files {
    runtime: PathBuf,
}

impl Files {
    fn new(runtime_dir: &Path) -> Self {
        Self { runtime: std::path::absolute(runtime_dir).unwrap_or_else(|_| runtime_dir.to_owned()) }
    }

    fn dir(&self) -> PathBuf {
        self.runtime.join("dns")
    }

    fn identity(&self) -> PathBuf {
        self.dir().join("server")
    }

    fn table(&self) -> PathBuf {
        self.dir().join("table")
    }

    fn masters(&self) -> PathBuf {
        self.dir().join("masters")
    }

    fn lost(&self) -> PathBuf {
        self.dir().join("lost")
    }

    fn outdated(&self) -> PathBuf {
        self.dir().join("outdated")
    }

    fn log(&self) -> PathBuf {
        self.dir().join("log")
    }

    fn etc(&self) -> PathBuf {
        self.dir().join("etc")
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Masters {
    leader: Vec<SocketAddr>,
    all: Vec<SocketAddr>,
}

/// Stops the server of an agent that will not return, and removes its files.
pub(crate) fn clean_up(runtime_dir: &Path) {
    let files = Files::new(runtime_dir);
    if let Some(server) = Identity::read(&files) {
        server.stop(&files);
    }
    let _ = fs::remove_dir_all(files.dir());
}

/// The server's address, chosen before the containerizer opens because bridge networks need it. Until that has locked the runtime
/// directory, nothing there may be changed.
pub(crate) struct Claim {
    files: Files,
    is_contained: bool,
    server: Option<(Ipv4Addr, Option<Sockets>)>,
}

impl Claim {
    /// Chooses the address, and completes `options`.
    pub(crate) fn new(config: &Config, options: &mut Options) -> Self {
        let (files, is_contained) = (Files::new(&config.runtime_dir), options.isolation == Isolation::Linux);
        let server =
            (is_contained && config.dns).then(|| Self::choose(&files, &options.agent_instance)).flatten();
        options.etc_dir = is_contained.then(|| files.etc());
        options.bridge_redirects =
            server.iter().flat_map(|(address, _)| process::bridge_redirects(*address)).collect();
        Self { files, is_contained, server }
    }

    /// Whether the agent will have a DNS server, and with it the endpoint table.
    pub(crate) fn has_server(&self) -> bool {
        self.server.is_some()
    }

    /// Running tasks know the last address, so that comes first.
    fn choose(files: &Files, instance: &str) -> Option<(Ipv4Addr, Option<Sockets>)> {
        let last = Identity::read(files);
        if let Some(running) = last.filter(|last| last.is_running(files)) {
            return Some((running.address, None));
        }
        let others = Addresses::candidates(instance).map(Addresses::server);
        let mut failure = None;
        for address in last.map(|last| last.address).into_iter().chain(others) {
            match Sockets::bind(address) {
                Ok(sockets) => return Some((address, Some(sockets))),
                Err(error) => failure = Some(error),
            }
        }
        tracing::warn!(
            error = failure.map(|error| error.to_string()),
            "tasks cannot resolve service names, because port 53 is not available on any address of 127.64.0.0/10; they use \
             the node's DNS servers. If `ss -lnup 'sport = :53'` shows a server on all addresses, bind it to specific ones \
             (dnsmasq: bind-interfaces) and restart the agent. Set `dns = false` to silence this"
        );
        None
    }

    /// Starts or adopts the server, and keeps it and the files current while the agent runs.
    pub(crate) fn start(self, config: &Config, hostname: String, address: Option<IpAddr>) -> Discovery {
        let Self { files, is_contained, server } = self;
        let dns = server.as_ref().map(|(address, _)| *address);
        let mut server = server.map(|(address, sockets)| Server::new(address, sockets, &config.dns_servers));
        match (&mut server, Identity::read(&files)) {
            // If its file cannot be written, the first tick reports that.
            (Some(server), Some(found)) => drop(server.adopt(&files, found)),
            (None, Some(found)) => found.stop(&files),
            (_, None) => {}
        }
        if !is_contained {
            return Discovery::default();
        }
        if let Some(address) = dns {
            tracing::info!(%address, "serving DNS to tasks");
        }
        let saved = config.work_dir.join(SAVED);
        let table = Table::load(&files.table()).or_else(|| Table::load(&saved)).unwrap_or_default();
        let (leader, leaders) = watch::channel(Leader::default());
        let _ = fs::remove_file(files.lost());
        let _ = fs::remove_file(files.outdated());
        let node = Arc::new(Node {
            lost: Mutex::default(),
            current_from: Mutex::default(),
            overlay: watch::Sender::new(overlay_records(table.records())),
            names: Mutex::new(Names { hostname, address, dns }),
            serving: server.map(|server| Mutex::new(Serving { server, table, masters: None })),
            files,
            leader,
        });
        let mut keeper =
            Keeper { node: node.clone(), saved, last_save: None, etc_of: None, logged: 0, failure: None };
        // Now, because the first task may start at once.
        keeper.tick();
        tokio::spawn(keeper.run());
        tokio::spawn(node.clone().follow_masters(leaders));
        Discovery(Some(node))
    }
}

/// The agent's handle on service discovery. The default does nothing. Cheap to clone.
#[derive(Clone, Default)]
pub struct Discovery(Option<Arc<Node>>);

struct Node {
    files: Files,
    names: Mutex<Names>,
    lost: Mutex<BTreeSet<u64>>,
    /// From when the table is taken to be the leader's. `None` without a session.
    current_from: Mutex<Option<Instant>>,
    serving: Option<Mutex<Serving>>,
    leader: watch::Sender<Leader>,
    /// The records of networks, tunnels, and the tasks that need rules.
    overlay: watch::Sender<BTreeMap<u64, Record>>,
}

struct Serving {
    server: Server,
    table: Table,
    masters: Option<Masters>,
}

fn overlay_records<'a>(all: impl IntoIterator<Item = &'a pb::EndpointRecord>) -> BTreeMap<u64, Record> {
    let has_rules = |it: &pb::MemberRecord| {
        !it.stable_names.is_empty() || !it.edge_ports.is_empty() || it.options.is_some()
    };
    let wanted = all.into_iter().filter(|it| {
        it.network.is_some()
            || it.tunnel.is_some()
            || it.encryption.is_some()
            || it.member.as_ref().is_some_and(|member| has_rules(member) || !it.ports.is_empty())
    });
    wanted.filter_map(|record| Some((record.id, from_proto::endpoint_record(record.clone()).ok()?))).collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Discovery {
    /// What containers need to resolve names; `None` unless they have their own view of the files.
    pub(crate) fn names(&self) -> Option<Names> {
        Some(lock(&self.0.as_ref()?.names).clone())
    }

    /// The records of networks and tunnels; `None` without a table.
    pub(crate) fn overlay(&self) -> Option<watch::Receiver<BTreeMap<u64, Record>>> {
        Some(self.0.as_ref().filter(|node| node.serving.is_some())?.overlay.subscribe())
    }

    /// The agents that this node cannot reach.
    pub(crate) fn lost(&self) -> BTreeSet<u64> {
        self.0.as_ref().map(|node| lock(&node.lost).clone()).unwrap_or_default()
    }

    /// Notes that a session has opened or ended. The leader sends nothing if the table is current, so it gets a moment.
    pub(crate) fn set_session(&self, is_open: bool) {
        if let Some(node) = &self.0 {
            *lock(&node.current_from) = is_open.then(|| Instant::now() + TICK);
        }
    }

    /// Whether the table follows a leader's.
    pub(crate) fn is_current(&self) -> bool {
        self.0.as_ref().is_some_and(|node| node.is_current())
    }

    /// Makes names and stable addresses avoid the tasks of these agents.
    pub(crate) fn set_lost(&self, agents: BTreeSet<u64>) {
        let Some(node) = self.0.as_ref().filter(|_| self.lost() != agents) else { return };
        // After a failure, the next call tries again.
        if replace(&node.files.lost(), serde_json::json!(agents).to_string().as_bytes()).is_ok() {
            tracing::info!(?agents, "the agents that do not respond through the tunnel have changed");
            *lock(&node.lost) = agents;
            node.overlay.send_modify(|_| {});
            if let Some(serving) = node.serving() {
                serving.server.notify(&node.files);
            }
        }
    }

    /// Whether another good task has the main name of this killed launch. `None` until the table shows the kill: orders
    /// overtake changes of the table, so it may lack the successor too.
    pub(crate) fn has_substitute(&self, order: &proffer_types::record::LaunchOrder) -> Option<bool> {
        fn main_name(record: &pb::EndpointRecord) -> Option<&String> {
            record.discovery.as_ref()?.names.first()
        }
        let Some(serving) = self.0.as_ref().and_then(|node| node.serving()) else { return Some(false) };
        let is_withdrawn = serving.table.get(order.launch.0).and_then(main_name).is_none();
        let mut names = serving.table.records().filter(|it| it.good).filter_map(main_name);
        is_withdrawn.then(|| names.any(|name| Some(name) == order.spec.discovery.names.first()))
    }

    /// Adds the request for the table to a Hello, and notes the address that it advertises.
    pub(crate) fn complete(&self, mut message: pb::AgentMessage) -> pb::AgentMessage {
        if let Some(node) = &self.0
            && let Some(pb::AgentItem { item: Some(pb::agent_item::Item::Hello(hello)) }) =
                message.items.first_mut()
        {
            hello.endpoints_digest = node.serving().map(|serving| serving.table.digest);
            lock(&node.names).address = hello.info.as_ref().and_then(|info| info.address.parse().ok());
        }
        message
    }

    /// Takes a part of a change of the table. `partial` holds the earlier parts from the same stream.
    pub(crate) fn receive(&self, partial: &mut pb::EndpointTable, mut part: pb::EndpointTable) {
        partial.reset |= part.reset;
        partial.records.append(&mut part.records);
        partial.removed.append(&mut part.removed);
        if part.digest.is_some() {
            let change = pb::EndpointTable { digest: part.digest, ..std::mem::take(partial) };
            let Some((node, mut serving)) = self.0.as_ref().and_then(|node| Some((node, node.serving()?)))
            else {
                return;
            };
            let (mut changed, reset, removed) =
                (overlay_records(&change.records), change.reset, change.removed.clone());
            serving.table.apply(change);
            // The next tick tries again, and reports a failure.
            let _ = serving.table.sync(&node.files.table());
            *lock(&node.current_from) = Some(Instant::now());
            let _ = fs::remove_file(node.files.outdated());
            serving.server.notify(&node.files);
            node.overlay.send_if_modified(|records| {
                let (count, has_news) = (records.len(), !changed.is_empty());
                if reset {
                    records.clear();
                }
                removed.iter().for_each(|id| drop(records.remove(id)));
                records.append(&mut changed);
                has_news || records.len() != count
            });
        }
    }

    /// Notes the leader that has welcomed this agent.
    pub(crate) fn follow(&self, leader: &Leader) {
        if let Some(node) = &self.0 {
            node.leader.send_replace(leader.clone());
        }
    }
}

impl Node {
    fn serving(&self) -> Option<MutexGuard<'_, Serving>> {
        self.serving.as_ref().map(lock)
    }

    fn is_current(&self) -> bool {
        lock(&self.current_from).is_some_and(|from| from <= Instant::now())
    }

    async fn follow_masters(self: Arc<Self>, mut leaders: watch::Receiver<Leader>) {
        let resolve = async |address: String| tokio::net::lookup_host(address).await.into_iter().flatten();
        while self.serving.is_some() {
            let _ = tokio::time::timeout(RESOLVE_PERIOD, leaders.changed()).await;
            let Leader { address, masters, .. } = leaders.borrow_and_update().clone();
            let mut found = Masters { leader: resolve(address).await.collect(), all: Vec::new() };
            for master in masters {
                found.all.extend(resolve(master).await);
            }
            if let Some(mut serving) = self.serving().filter(|_| !found.leader.is_empty()) {
                serving.masters = Some(found);
                let _ = serving.write_masters(&self.files);
            }
        }
    }
}

impl Serving {
    fn write_masters(&self, files: &Files) -> io::Result<()> {
        if let Some(masters) = &self.masters {
            replace(&files.masters(), &serde_json::to_vec(masters)?)?;
            self.server.notify(files);
        }
        Ok(())
    }
}

/// Repairs what has changed or failed, once per [`TICK`].
struct Keeper {
    node: Arc<Node>,
    saved: PathBuf,
    /// When the table was last copied to `saved`, and its digest then.
    last_save: Option<(Instant, u64)>,
    /// What the files in `etc/` were made from.
    etc_of: Option<(Names, [Vec<u8>; 2])>,
    /// How much of the server's log was passed on (bytes).
    logged: usize,
    /// The failure that was last reported.
    failure: Option<String>,
}

impl Keeper {
    async fn run(mut self) {
        loop {
            tokio::time::sleep(TICK).await;
            let ticked = tokio::task::spawn_blocking(move || {
                self.tick();
                self
            });
            let Ok(keeper) = ticked.await else { return };
            self = keeper;
        }
    }

    fn tick(&mut self) {
        let failure = [self.write_etc(), self.serve(), self.save()].into_iter().find_map(Result::err);
        let failure = failure.map(|error| error.to_string());
        if let Some(error) = failure.as_ref().filter(|_| failure != self.failure) {
            let dir = self.node.files.dir();
            tracing::warn!(error, dir = %dir.display(), "cannot keep DNS for tasks up to date; trying again");
        }
        self.failure = failure;
        let log = fs::read(self.node.files.log()).unwrap_or_default();
        for line in String::from_utf8_lossy(log.get(self.logged..).unwrap_or(&log)).lines() {
            tracing::warn!("DNS server: {line}");
        }
        self.logged = log.len();
    }

    /// Supervisors have mounted these files, so they are changed in place. Running tasks then see the change too.
    fn write_etc(&mut self) -> io::Result<()> {
        let (dir, names) = (self.node.files.etc(), lock(&self.node.names).clone());
        let sources = Some((
            names.clone(),
            ["/etc/hosts", "/etc/resolv.conf"].map(|path| fs::read(path).unwrap_or_default()),
        ));
        if self.etc_of == sources && dir.exists() {
            return Ok(());
        }
        // The containerizer recreates a missing runtime directory, and takes its lock.
        for dir in [self.node.files.dir(), dir.clone()].iter().filter(|dir| !dir.exists()) {
            fs::create_dir(dir)?;
        }
        for (name, text) in
            [("hosts", names.hosts(Network::Host, "")), ("resolv.conf", names.resolver(Network::Host))]
        {
            let file = File::options().create(true).write(true).truncate(false).open(dir.join(name))?;
            file.set_permissions(fs::Permissions::from_mode(0o644))?;
            file.write_all_at(text.as_bytes(), 0)?;
            file.set_len(text.len() as u64)?;
        }
        self.etc_of = sources;
        Ok(())
    }

    fn serve(&self) -> io::Result<()> {
        let (files, Some(mut serving)) = (&self.node.files, self.node.serving()) else { return Ok(()) };
        let synced = serving.table.sync(&files.table());
        serving.server.ensure(files)?;
        if !files.masters().exists() {
            serving.write_masters(files)?;
        }
        match (!self.node.is_current() && !lock(&self.node.lost).is_empty(), files.outdated().exists()) {
            (true, false) => fs::write(files.outdated(), "")?,
            (false, true) => fs::remove_file(files.outdated())?,
            _ => {}
        }
        synced
    }

    fn save(&mut self) -> io::Result<()> {
        let is_due = |digest| match self.last_save {
            Some((at, saved)) => saved != digest && at.elapsed() >= SAVE_PERIOD,
            None => digest != 0 || self.saved.exists(),
        };
        let serving = self.node.serving().filter(|serving| is_due(serving.table.digest));
        let Some((digest, bytes)) = serving.map(|serving| (serving.table.digest, serving.table.encode()))
        else {
            return Ok(());
        };
        write_atomic(&FsDisk, &self.saved, &bytes).map_err(io::Error::other)?;
        self.last_save = Some((Instant::now(), digest));
        Ok(())
    }
}
