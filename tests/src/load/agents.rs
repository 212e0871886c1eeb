//! Simulated agents. They reconnect as real ones do, with the same spread and backoff.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use proffer_client::leader::{Leader, watch_leader_as};
use proffer_identity::client::Client;
use proffer_types::command::Held;
use proffer_types::event::{AgentOrder, AgentReport, Hello};
use proffer_types::{
    AgentId, AgentInfo, AttributeValue, BootId, ClusterId, Epoch, LaunchId, Reason, RequestId, Resources,
    Source, Status, TaskState,
};
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::agent_service_client::AgentServiceClient;
use proffer_wire::agent::v1::master_item::Item;
use proffer_wire::http2::CONNECTION_WINDOW;
use proffer_wire::{from_proto, to_proto};
use tokio::net::TcpSocket;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::{Channel, Endpoint};

use super::Keys;
use crate::cluster::Failure;

/// Sessions that share a connection without TLS, which saves file descriptors. A master allows 256 streams.
const SESSIONS_PER_CONNECTION: usize = 200;
/// Agents that share a source address. A master allows 1,024 connections per address.
const AGENTS_PER_ADDRESS: usize = 500;
/// Agents that register, and that join, at once.
const REGISTERING_MAX: usize = 500;
const JOINING_MAX: usize = 16;
/// Real agents perform their TLS handshakes in parallel. One thread that interleaves thousands finishes none in time.
static HANDSHAKES: Semaphore = Semaphore::const_new(128);
const BACKOFF_MIN_MS: u64 = 50;
const BACKOFF_MAX_MS: u64 = 2_000;
/// The command of a task that finishes as soon as it runs. All others run for ever.
pub(super) const FINISHES: &str = "true";

/// Simulated agents, which stop when this is dropped.
#[derive(Debug)]
pub struct Fleet {
    size: usize,
    /// How many sessions were opened so far.
    opened: watch::Receiver<usize>,
    agents: JoinSet<Result<(), Failure>>,
}

impl Fleet {
    /// Starts agents, and waits until each has a session. With `keys` each has a key and a TLS connection of its own.
    ///
    /// # Errors
    /// One was refused.
    pub async fn start(masters: &[String], size: usize, keys: Option<&Keys>) -> Result<Self, Failure> {
        let (count, opened) = watch::channel(0);
        let mut fleet = Self { size, opened, agents: JoinSet::new() };
        let (masters, joining): (Arc<[String]>, _) = (masters.into(), Arc::new(Semaphore::new(JOINING_MAX)));
        // Each real agent has such a watch, on a connection to a follower.
        let credentials = keys.map(|keys| keys.framework.clone());
        let elected = watch_leader_as(&masters, move || Ok(credentials.clone()));
        let mut shared: Arc<[Channel]> = Arc::new([]);
        for n in 0..size {
            if keys.is_none() && n % SESSIONS_PER_CONNECTION == 0 {
                let lazy = |master: &String| Ok(endpoint(master)?.connect_lazy());
                shared = masters.iter().map(lazy).collect::<Result<_, Failure>>()?;
            }
            let (masters, shared, count) = (masters.clone(), shared.clone(), count.clone());
            let (keys, joining, elected) = (keys.cloned(), joining.clone(), elected.clone());
            fleet.agents.spawn(async move {
                let route = match keys {
                    None => Route::Shared(shared),
                    Some(keys) => {
                        let _turn = joining.acquire().await?;
                        Route::Own(keys.join(&masters).await?, source_address(n))
                    }
                };
                Agent::new(n)?.run(&masters, &route, &elected, &count).await
            });
            fleet.opened(n.saturating_sub(REGISTERING_MAX)).await?;
        }
        fleet.opened(size).await?;
        Ok(fleet)
    }

    /// How many sessions were opened so far.
    pub fn sessions(&self) -> usize {
        *self.opened.borrow()
    }

    /// Waits until every agent has opened a session since there were `before` of them.
    ///
    /// # Errors
    /// One was refused.
    pub async fn reconnected(&mut self, before: usize) -> Result<(), Failure> {
        self.opened(before + self.size).await
    }

    async fn opened(&mut self, sessions: usize) -> Result<(), Failure> {
        tokio::select! {
            biased;
            opened = self.opened.wait_for(|opened| *opened >= sessions) => Ok(opened.map(drop)?),
            Some(ended) = self.agents.join_next() => ended?,
        }
    }
}

fn endpoint(master: &str) -> Result<Endpoint, Failure> {
    let endpoint = Endpoint::from_shared(format!("http://{master}"))?;
    Ok(endpoint.initial_connection_window_size(CONNECTION_WINDOW))
}

fn source_address(n: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 0, 1, 1).to_bits() + (n / AGENTS_PER_ADDRESS) as u32)
}

/// How an agent reaches the masters.
enum Route {
    /// One connection to each, shared with other agents.
    Shared(Arc<[Channel]>),
    Own(Client, Ipv4Addr),
}

impl Route {
    async fn connect(&self, masters: &[String], master: usize) -> Result<Channel, Failure> {
        let (tls, from) = match self {
            Self::Shared(channels) => return Ok(channels[master].clone()),
            Self::Own(tls, from) => (tls.clone(), *from),
        };
        let _turn = HANDSHAKES.acquire().await?;
        let to: SocketAddr = masters[master].parse()?;
        let connector = tower::service_fn(move |_| {
            let tls = tls.clone();
            async move {
                let socket = TcpSocket::new_v4()?;
                socket.bind((from, 0).into())?;
                let stream = socket.connect(to).await?;
                stream.set_nodelay(true)?;
                tls.connect(stream).await.map(TokioIo::new)
            }
        });
        let endpoint = endpoint(&masters[master])?.http2_keep_alive_interval(Duration::from_secs(10));
        Ok(endpoint.connect_with_connector(connector).await?)
    }
}

/// A launch that the masters still count as live.
struct Task {
    task_seq: u32,
    finishes: bool,
}

impl Task {
    fn status(&self) -> Status {
        let state = if self.task_seq == 1 { TaskState::Running } else { TaskState::Finished };
        let isolation = Some("linux".to_owned());
        Status { task_seq: self.task_seq, isolation, ..Status::new(state, Reason::None, Source::Agent) }
    }
}

struct Agent {
    instance: RequestId,
    info: AgentInfo,
    known: Option<(AgentId, ClusterId)>,
    epoch: Epoch,
    last_seq: u64,
    tasks: BTreeMap<LaunchId, Task>,
    /// The time over which the next reconnect is spread. `Some` once a session is open.
    spread_ms: Option<u64>,
}

impl Agent {
    fn new(n: usize) -> Result<Self, Failure> {
        let info = AgentInfo {
            hostname: format!("r{}-node{n:04}", n % 40),
            resources: Resources::parse("cpus:32;mem:128GiB;disk:1TiB;ports:[31000-32000]")?,
            attributes: [("rack".to_owned(), AttributeValue::Text(format!("r{}", n % 40)))].into(),
            isolation: "linux".into(),
            version: env!("CARGO_PKG_VERSION").into(),
            ..AgentInfo::default()
        };
        let (instance, epoch, tasks) = (RequestId(n as u128 + 1), Epoch::default(), BTreeMap::new());
        Ok(Self { instance, info, known: None, epoch, last_seq: 0, tasks, spread_ms: None })
    }

    /// Keeps a session with the leader. Returns only if that refuses the agent.
    async fn run(
        mut self,
        masters: &[String],
        route: &Route,
        elected: &watch::Receiver<Option<Leader>>,
        opened: &watch::Sender<usize>,
    ) -> Result<(), Failure> {
        let (mut master, mut backoff_ms, mut failures) = (0, BACKOFF_MIN_MS, 0);
        loop {
            if let Some(leader) = elected.borrow().as_ref().filter(|leader| leader.epoch > self.epoch) {
                self.epoch = leader.epoch;
                master = masters.iter().position(|address| *address == leader.address).unwrap_or(master);
            }
            let ended = match route.connect(masters, master).await {
                Ok(channel) => self.session(channel, opened).await,
                Err(error) => Err(error),
            };
            let error = match ended {
                Ok(Some(refusal)) => return Err(format!("an agent was refused: {refusal}").into()),
                Ok(None) => None,
                Err(error) => Some(error),
            };
            let status = error.as_ref().and_then(|error| error.downcast_ref::<tonic::Status>());
            let leader = status.and_then(|status| status.metadata().get("proffer-leader")?.to_str().ok());
            let leader = masters.iter().position(|address| Some(address.as_str()) == leader);
            master = leader.unwrap_or((master + 1) % masters.len());
            failures += 1;
            if let Some(spread_ms) = self.spread_ms.take() {
                (backoff_ms, failures) = (BACKOFF_MIN_MS, 0);
                pause(spread_ms).await;
            } else if failures > masters.len() {
                pause(backoff_ms).await;
                (backoff_ms, failures) = ((backoff_ms * 2).min(BACKOFF_MAX_MS), 0);
            }
        }
    }

    /// Serves one session until it ends. Returns the master's refusal, if there is one.
    async fn session(
        &mut self,
        channel: Channel,
        opened: &watch::Sender<usize>,
    ) -> Result<Option<&'static str>, Failure> {
        // Boxed, because a channel allocates room for 32 items at once.
        let (to_master, outbound) = mpsc::unbounded_channel();
        to_master.send(Box::new(self.hello()))?;
        let outbound = UnboundedReceiverStream::new(outbound).map(|message| *message);
        let mut inbound = AgentServiceClient::new(channel).session(outbound).await?.into_inner();
        while let Some(mut message) = inbound.message().await? {
            message.items.retain(|item| !matches!(item.item, Some(Item::Authorities(_))));
            let (epoch, orders) = from_proto::master_message(message)?;
            self.epoch = epoch;
            let mut reports = Vec::new();
            for order in orders {
                match order {
                    AgentOrder::Refused(refusal) => return Ok(Some(refusal.code())),
                    AgentOrder::Welcome { agent, cluster, .. } if self.known.is_none() => {
                        self.known = Some((agent, cluster));
                        to_master.send(Box::new(self.hello()))?;
                    }
                    AgentOrder::Welcome { reattach_spread_ms, .. } => {
                        self.spread_ms = Some(reattach_spread_ms);
                        opened.send_modify(|opened| *opened += 1);
                    }
                    order => reports.extend(self.obey(order)),
                }
            }
            if !reports.is_empty() {
                let me = self.known.map(|(agent, _)| agent);
                to_master.send(Box::new(to_proto::agent_message(me, Some(epoch), &reports)))?;
            }
        }
        Ok(None)
    }

    fn hello(&self) -> pb::AgentMessage {
        let (agent, cluster) = self.known.unzip();
        let held = self.tasks.iter().map(|(launch, task)| (*launch, task.task_seq));
        let hello = Hello {
            agent,
            instance: self.instance,
            info: self.info.clone(),
            boot_id: BootId(1),
            last_seq: self.last_seq,
            digest: proffer_types::agent::holdings_digest(held),
            epoch_seen: self.epoch,
            cluster,
        };
        to_proto::agent_message(agent, None, &[AgentReport::Hello(Box::new(hello))])
    }

    fn obey(&mut self, order: AgentOrder) -> Option<AgentReport> {
        match order {
            AgentOrder::Ping { n } => Some(AgentReport::Pong { n }),
            AgentOrder::SendListing => {
                let held =
                    |(launch, task): (&LaunchId, &Task)| Held { launch: *launch, status: task.status() };
                Some(AgentReport::Listing(self.tasks.iter().map(held).collect()))
            }
            AgentOrder::Launch(order) => {
                self.last_seq = order.agent_seq;
                let task = Task { task_seq: 1, finishes: order.spec.argv == [FINISHES] };
                let status = task.status();
                self.tasks.insert(order.launch, task);
                Some(AgentReport::Status { launch: order.launch, status })
            }
            AgentOrder::Confirm { launch, task_seq: 1 } => {
                let task = self.tasks.get_mut(&launch).filter(|task| task.finishes)?;
                task.task_seq = 2;
                Some(AgentReport::Status { launch, status: task.status() })
            }
            AgentOrder::Confirm { launch, .. } => {
                self.tasks.remove(&launch);
                None
            }
            AgentOrder::Forget { launch } => {
                self.tasks.remove(&launch);
                Some(AgentReport::Cleaned(vec![launch]))
            }
            _ => None,
        }
    }
}

/// Sleeps for a random time up to this.
async fn pause(most_ms: u64) {
    let random = RandomState::new().hash_one(());
    tokio::time::sleep(Duration::from_millis(random % (most_ms + 1))).await;
}
