//! Many simulated agents. They reconnect as real ones do, with the same spread and backoff.

use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use proffer_client::leader::{Leader, watch_leader_as};
use proffer_identity::client::Client;
use proffer_types::{AttributeValue, Resources};
use proffer_wire::http2::CONNECTION_WINDOW;
use tokio::net::TcpSocket;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use super::Keys;
use crate::cluster::{Failure, Identity, PlayedAgent, Refused};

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
                stay_connected(identity(n)?, &masters, &route, &elected, &count).await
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

fn identity(n: usize) -> Result<Identity, Failure> {
    let mut me = Identity::new(n);
    me.info.hostname = format!("r{}-node{n:04}", n % 40);
    me.info.resources = Resources::parse("cpus:32;mem:128GiB;disk:1TiB;ports:[31000-32000]")?;
    me.info.attributes.insert("rack".to_owned(), AttributeValue::Text(format!("r{}", n % 40)));
    me.info.features.clear();
    Ok(me)
}

/// Keeps a session with the leader. Returns only if that refuses the agent.
async fn stay_connected(
    mut me: Identity,
    masters: &[String],
    route: &Route,
    elected: &watch::Receiver<Option<Leader>>,
    opened: &watch::Sender<usize>,
) -> Result<(), Failure> {
    let (mut master, mut backoff_ms, mut failures) = (0, BACKOFF_MIN_MS, 0);
    loop {
        if let Some(leader) = elected.borrow().as_ref().filter(|leader| leader.epoch > me.epoch_seen) {
            me.epoch_seen = leader.epoch;
            master = masters.iter().position(|address| *address == leader.address).unwrap_or(master);
        }
        let mut spread_ms = None;
        let session = async {
            let mut agent = PlayedAgent::over(route.connect(masters, master).await?, &mut me).await?;
            spread_ms = Some(agent.spread_ms);
            opened.send_modify(|opened| *opened += 1);
            agent.run(&mut me, |_| ()).await
        };
        let Err(error) = session.await;
        if error.is::<Refused>() {
            return Err(format!("an agent was refused: {error}").into());
        }
        let status = error.downcast_ref::<tonic::Status>();
        let leader = status.and_then(|status| status.metadata().get("proffer-leader")?.to_str().ok());
        let leader = masters.iter().position(|address| Some(address.as_str()) == leader);
        master = leader.unwrap_or((master + 1) % masters.len());
        failures += 1;
        if let Some(spread_ms) = spread_ms {
            (backoff_ms, failures) = (BACKOFF_MIN_MS, 0);
            pause(spread_ms).await;
        } else if failures > masters.len() {
            pause(backoff_ms).await;
            (backoff_ms, failures) = ((backoff_ms * 2).min(BACKOFF_MAX_MS), 0);
        }
    }
}

/// Sleeps for a random time up to this.
async fn pause(most_ms: u64) {
    let random = RandomState::new().hash_one(());
    tokio::time::sleep(Duration::from_millis(random % (most_ms + 1))).await;
}
