//! One process of simulated agents. They keep their connections, and reconnect, as real ones do.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_client::access;
use proffer_client::credentials::Credentials;
use proffer_client::leader::Connections;
use proffer_identity::authority::Key;
use proffer_identity::{Credentials as KeyPair, Trust};
use proffer_types::event::AgentOrder;
use proffer_types::{AttributeValue, Resources};
use proffer_wire::agent::v1::EndpointTable;
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;

use crate::cluster::{Failure, HABITS, Identity, PlayedAgent, Refused};

/// Agents that share a source address. A master allows 1,024 connections per address.
const AGENTS_PER_ADDRESS: usize = 250;
/// Agents of one process that register, and that join, at once.
const REGISTERING_MAX: usize = 64;
const JOINING_MAX: usize = 4;
/// A join is idempotent, and times out on a busy machine.
const JOIN_ATTEMPTS: u32 = 5;
/// Handing out the tables is not measured, and must not overload the leader.
const COPY_SPREADS: u64 = 6;
const BACKOFF_MIN_MS: u64 = 50;
const BACKOFF_MAX_MS: u64 = 2_000;
/// The resolution of all times that are measured by the reports.
const REPORT_EVERY: Duration = Duration::from_millis(10);
/// Counting connections visits every agent, so only every so many reports do it.
const COUNT_EVERY: u64 = 20;

/// The first line of a process's standard input.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Share {
    pub(super) masters: Vec<String>,
    pub(super) agents: std::ops::Range<usize>,
    pub(super) per_connection: usize,
    pub(super) resources: String,
    pub(super) features: BTreeSet<String>,
    pub(super) join_token: Option<String>,
    pub(super) defers_tables: bool,
}

/// A line of a process's standard output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The newest term in which an agent was welcomed, and how many were.
    pub(super) term: u64,
    pub(super) welcomed: usize,
    /// Agents with a connection to every master.
    pub(super) prepared: usize,
    pub(super) launches: u64,
    /// The tasks in the first agent's endpoint table, and the agents that have the same table.
    pub(super) endpoints: usize,
    pub(super) in_sync: usize,
    /// What all agents together have received of that table.
    pub(super) endpoint_bytes: u64,
    pub(super) whole_tables: u64,
    /// Sessions for which a new stream was requested.
    pub(super) streams: u64,
}

#[derive(Default)]
struct State {
    report: Report,
    /// Only the first agent keeps its table. The others keep its digest.
    table: BTreeSet<u64>,
    digest: u64,
    agents_by_digest: BTreeMap<u64, usize>,
    connections: Vec<Connections>,
}

struct Process {
    share: Share,
    state: Mutex<State>,
    joining: Semaphore,
    /// Whether the agents after the first follow the endpoint table.
    have_tables: watch::Sender<bool>,
}

/// Runs agents until standard input is closed. A second line gives them their deferred tables.
pub(super) async fn serve() -> Result<(), Failure> {
    let mut input = BufReader::new(tokio::io::stdin()).lines();
    let share: Share = serde_json::from_str(&input.next_line().await?.ok_or("no agents were described")?)?;
    let process = Arc::new(Process {
        have_tables: watch::Sender::new(!share.defers_tables),
        share,
        state: Mutex::default(),
        joining: Semaphore::new(JOINING_MAX),
    });
    let commands = async {
        while let Ok(Some(_)) = input.next_line().await {
            process.have_tables.send_replace(true);
        }
    };
    tokio::select! {
        () = commands => Ok(()),
        failed = process.report() => failed,
        failed = process.run() => failed,
    }
}

impl Process {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn report(&self) -> Result<(), Failure> {
        let (mut output, mut last) = (tokio::io::stdout(), Report::default());
        for tick in 0.. {
            tokio::time::sleep(REPORT_EVERY).await;
            let report = {
                let mut state = self.state();
                if tick % COUNT_EVERY == 0 {
                    let has_all = |it: &&Connections| it.count() == self.share.masters.len();
                    state.report.prepared = state.connections.iter().filter(has_all).count();
                }
                let in_sync = state.agents_by_digest.get(&state.digest).copied().unwrap_or(0);
                Report { in_sync, ..state.report.clone() }
            };
            if report != last {
                output.write_all((serde_json::to_string(&report)? + "\n").as_bytes()).await?;
                output.flush().await?;
                last = report;
            }
        }
        Ok(())
    }

    /// Returns only if an agent fails.
    async fn run(self: &Arc<Self>) -> Result<(), Failure> {
        let (mut agents, registering) = (JoinSet::new(), Arc::new(Semaphore::new(REGISTERING_MAX)));
        let mut shared = None;
        self.state().agents_by_digest.insert(0, self.share.agents.len());
        for (place, n) in self.share.agents.clone().enumerate() {
            let turn = tokio::select! {
                turn = registering.clone().acquire_owned() => turn?,
                Some(ended) = agents.join_next() => return ended?,
            };
            if self.share.per_connection > 1 && place % self.share.per_connection == 0 {
                let connections = self.connections(n, None);
                // Otherwise each of its agents would dial.
                for master in &self.share.masters {
                    connections.connect(master, None).await?;
                }
                shared = Some(connections);
            }
            let (process, shared) = (self.clone(), shared.clone());
            agents.spawn(async move {
                let credentials = Box::pin(process.join()).await?;
                let connections = shared.unwrap_or_else(|| process.connections(n, credentials.clone()));
                process.state().connections.push(connections.clone());
                process.stay_connected(n, &connections, credentials.as_ref(), Some(turn)).await
            });
        }
        agents.join_next().await.ok_or("there are no agents")??
    }

    fn connections(&self, n: usize, credentials: Option<Credentials>) -> Connections {
        let open = if self.share.per_connection > 1 { Connections::watch } else { Connections::of_agent };
        open(&self.share.masters, HABITS, Some(address(n)), move || Ok(credentials.clone()))
    }

    async fn join(&self) -> Result<Option<Credentials>, Failure> {
        let Some(token) = &self.share.join_token else { return Ok(None) };
        let _turn = self.joining.acquire().await?;
        let key = KeyPair::node(&Key::generate());
        let mut attempts = 0;
        let joined = loop {
            attempts += 1;
            match access::join(&self.share.masters, token, &key, "node", None).await {
                Err(_) if attempts < JOIN_ATTEMPTS => pause(BACKOFF_MAX_MS).await,
                joined => break joined?,
            }
        };
        Ok(Some(Credentials::node(Trust::authorities(joined.authorities).of_cluster(joined.cluster), &key)))
    }

    fn identity(&self, n: usize) -> Result<Identity, Failure> {
        let mut me = Identity::new(n);
        me.info.hostname = format!("r{}-node{n:04}", n % 40);
        me.info.address = Some(address(n));
        me.info.resources = Resources::parse(&self.share.resources)?;
        me.info.attributes.insert("rack".to_owned(), AttributeValue::Text(format!("r{}", n % 40)));
        me.info.features.clone_from(&self.share.features);
        me.endpoints_digest = (n == self.share.agents.start || !self.share.defers_tables).then_some(0);
        Ok(me)
    }

    /// Keeps a session with the leader. Returns only if that refuses the agent.
    async fn stay_connected(
        &self,
        n: usize,
        connections: &Connections,
        credentials: Option<&Credentials>,
        mut registering: Option<OwnedSemaphorePermit>,
    ) -> Result<(), Failure> {
        let (masters, mut me, elected) = (&self.share.masters, self.identity(n)?, connections.leader());
        let (mut master, mut backoff_ms, mut failures, mut term) = (0, BACKOFF_MIN_MS, 0, 0);
        let (mut deadline, mut is_copied) = (None, false);
        loop {
            if let Some(leader) = elected.borrow().as_ref().filter(|leader| leader.epoch > me.epoch_seen) {
                me.epoch_seen = leader.epoch;
                master = masters.iter().position(|address| *address == leader.address).unwrap_or(master);
            }
            let (mut news, seen, at) = (elected.clone(), me.epoch_seen, &masters[master]);
            let standby = tokio::select! {
                biased;
                standby = connections.standby(at, credentials, deadline) => standby,
                _ = news.wait_for(|it| it.as_ref().is_some_and(|it| it.epoch > seen)) => continue,
            };
            let mut spread_ms = None;
            let session = async {
                let channel = connections.connect(at, credentials).await?;
                self.state().report.streams += u64::from(standby.is_none());
                let mut agent = Box::pin(PlayedAgent::over(channel, standby, &mut me)).await?;
                if let Some(digest) = me.endpoints_digest.filter(|_| std::mem::take(&mut is_copied)) {
                    self.state().moved(0, digest);
                }
                let (mut have_tables, lacks_table) =
                    (self.have_tables.subscribe(), me.endpoints_digest.is_none());
                spread_ms = Some(agent.spread_ms);
                drop(registering.take());
                if std::mem::replace(&mut term, agent.epoch.term) != term {
                    self.state().welcome(term);
                }
                loop {
                    let count = |order: &AgentOrder| {
                        self.state().report.launches += u64::from(matches!(order, AgentOrder::Launch(_)));
                    };
                    let parts = tokio::select! {
                        parts = agent.step(&mut me, count) => parts?,
                        _ = have_tables.wait_for(|it| *it), if lacks_table => {
                            (me.endpoints_digest, is_copied) = (Some(self.state().digest), true);
                            return Err("it reconnects with a copy of the first agent's table".into());
                        }
                    };
                    for part in parts {
                        self.state().receive(&mut me, part, n == self.share.agents.start)?;
                    }
                }
            };
            let Err(error): Result<std::convert::Infallible, Failure> = session.await;
            if error.is::<Refused>() {
                return Err(format!("an agent was refused: {error}").into());
            }
            let status = error.downcast_ref::<tonic::Status>();
            if status.is_some_and(|status| std::error::Error::source(status).is_some()) {
                connections.forget(&masters[master]);
            }
            let leader = status.and_then(|status| status.metadata().get("proffer-leader")?.to_str().ok());
            let leader = masters.iter().position(|address| Some(address.as_str()) == leader);
            if spread_ms.is_some() {
                deadline = connections.call_deadline();
            }
            let stays = is_copied || (spread_ms.is_some() && deadline.is_some());
            master = leader.unwrap_or_else(|| (master + usize::from(!stays)) % masters.len());
            failures += 1;
            if let Some(spread_ms) = spread_ms {
                (backoff_ms, failures) = (BACKOFF_MIN_MS, 0);
                tokio::select! {
                    () = pause(spread_ms * if is_copied { COPY_SPREADS } else { 1 }) => {}
                    () = connections.called() => {}
                }
            } else if failures > masters.len() {
                let mut elected = elected.clone();
                tokio::select! {
                    () = pause(backoff_ms) => {}
                    _ = elected.wait_for(|it| it.as_ref().is_some_and(|it| it.epoch > me.epoch_seen)) => {}
                }
                (backoff_ms, failures) = ((backoff_ms * 2).min(BACKOFF_MAX_MS), 0);
            }
        }
    }
}

impl State {
    fn welcome(&mut self, term: u64) {
        if term > self.report.term {
            (self.report.term, self.report.welcomed) = (term, 0);
        }
        self.report.welcomed += usize::from(term == self.report.term);
    }

    fn receive(
        &mut self,
        me: &mut Identity,
        mut part: EndpointTable,
        keeps_table: bool,
    ) -> Result<(), Failure> {
        self.report.whole_tables += u64::from(part.reset);
        self.report.endpoint_bytes += part.encoded_len() as u64;
        if keeps_table {
            proffer_agent::compact::decompress(&mut part)?;
            if part.reset {
                self.table.clear();
            }
            part.removed.iter().for_each(|id| _ = self.table.remove(id));
            self.table.extend(part.records.iter().filter(|it| !it.framework.is_empty()).map(|it| it.id));
        }
        let Some(digest) = part.digest else { return Ok(()) };
        if keeps_table {
            (self.digest, self.report.endpoints) = (digest, self.table.len());
        }
        self.moved(me.endpoints_digest.replace(digest).unwrap_or(0), digest);
        Ok(())
    }

    fn moved(&mut self, from: u64, to: u64) {
        *self.agents_by_digest.entry(from).or_default() -= 1;
        *self.agents_by_digest.entry(to).or_default() += 1;
    }
}

fn address(n: usize) -> IpAddr {
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 0, 1, 1).to_bits() + (n / AGENTS_PER_ADDRESS) as u32).into()
}

/// Sleeps for a random time up to this.
async fn pause(most_ms: u64) {
    let random = RandomState::new().hash_one(());
    tokio::time::sleep(Duration::from_millis(random % (most_ms + 1))).await;
}
