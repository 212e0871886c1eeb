//! Forwards queries for other names to the node's DNS servers.
//!
//! The servers are asked in their configured order, because a later one may not know the private names of the first.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hickory_server::proto::op::{Message, MessageType, Query, ResponseCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::cache::Cache;

/// After this time without a response, the next server is asked as well.
const STAGGER: Duration = Duration::from_millis(800);
/// The same for a server that is down.
const STAGGER_DOWN: Duration = Duration::from_millis(200);
/// Until then, a negative response waits for the servers that come before its own.
const PATIENCE: Duration = Duration::from_millis(2_400);
/// Below the 5 s after which C libraries give up on a query.
const TIMEOUT: Duration = Duration::from_millis(4_500);
/// A server is down after this many timeouts in a row. A lookup of one broken name causes two, for A and AAAA.
const TIMEOUTS_MAX: u32 = 3;
/// A server that is down is asked last, except by one query in this time.
const RETRY: Duration = Duration::from_secs(2);
/// The most queries that hold sockets.
const QUERIES_MAX: usize = 2_048;
/// The most different queries in flight for one question. This ends a loop through a server that alters queries and
/// forwards them back to this one. Unaltered ones wait for themselves until they time out.
const SAME_MAX: usize = 128;
/// The most clients that wait for one query.
const CLIENTS_MAX: usize = 8_192;

#[derive(Clone, Default)]
pub(crate) struct Forwarder(Arc<Mutex<State>>);

/// A request without its id, whether it came over TCP, and its servers: one task's must not respond for another's.
pub(super) type Key = (Vec<u8>, bool, Vec<SocketAddr>);

#[derive(Default)]
struct State {
    cache: Cache,
    /// Where the response to each query in flight will be published.
    flights: HashMap<Query, HashMap<Key, watch::Sender<Option<Message>>>>,
    /// The queries that hold sockets. Those that have a response still wait for the servers that have not responded.
    total: usize,
    /// By address, and whether over TCP.
    servers: HashMap<(SocketAddr, bool), Health>,
}

#[derive(Default)]
struct Health {
    /// Since the last response.
    timeouts: u32,
    responded_at: Option<Instant>,
    retried_at: Option<Instant>,
}

/// How useful a response is, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Worth {
    Records,
    Negative,
    Failure,
}

impl Worth {
    fn of(response: &Message) -> Self {
        match response.metadata.response_code {
            ResponseCode::ServFail | ResponseCode::Refused | ResponseCode::NotImp => Self::Failure,
            _ if response.answers.is_empty() && !response.metadata.truncation => Self::Negative,
            _ => Self::Records,
        }
    }
}

impl Forwarder {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The best response to `request`, which asks `question`; `None` if there is none in time. Identical requests in
    /// flight share one query.
    pub(crate) async fn ask(
        &self,
        request: &[u8],
        question: &Query,
        tcp: bool,
        servers: Vec<SocketAddr>,
    ) -> Option<Message> {
        let (id, rest) = request.split_first_chunk::<2>()?;
        let key = (rest.to_vec(), tcp, servers);
        let mut published = {
            let mut state = self.lock();
            if let Some(mut response) = state.cache.get(&key, Instant::now()) {
                response.metadata.id = u16::from_be_bytes(*id);
                return Some(response);
            }
            let same = state.flights.get(question);
            match same.and_then(|same| same.get(&key)) {
                Some(flight) => (flight.receiver_count() < CLIENTS_MAX).then(|| flight.subscribe())?,
                None if state.total >= QUERIES_MAX || same.is_some_and(|it| it.len() >= SAME_MAX) => {
                    return None;
                }
                None => {
                    // A task that knew the id could forge a response, which others would get from the cache.
                    let request = [&getrandom::u32().ok()?.to_ne_bytes()[..2], rest].concat();
                    let (flight, published) = watch::channel(None);
                    state.flights.entry(question.clone()).or_default().insert(key.clone(), flight);
                    state.total += 1;
                    tokio::spawn(self.clone().fly(request, question.clone(), key));
                    published
                }
            }
        };
        published.changed().await.ok()?;
        let mut response = published.borrow().clone()?;
        response.metadata.id = u16::from_be_bytes(*id);
        Some(response)
    }

    async fn fly(self, request: Vec<u8>, question: Query, key: Key) {
        let (began, tcp) = (Instant::now(), key.1);
        let mut servers = self.order(key.2.clone(), tcp).into_iter().enumerate();
        let (mut attempts, mut awaited, mut responses) = (JoinSet::new(), BTreeSet::new(), BTreeMap::new());
        loop {
            let best: Option<(Worth, usize)> = responses.keys().next().copied();
            let next = match best {
                Some((Worth::Records, _)) => break,
                Some((Worth::Negative, rank)) if awaited.range(..rank).next().is_none() => break,
                Some((Worth::Negative, _)) if began.elapsed() >= PATIENCE => break,
                Some((Worth::Negative, _)) => None,
                _ if began.elapsed() >= TIMEOUT => break,
                _ => servers.next(),
            };
            let mut pause = STAGGER;
            if let Some((rank, (server, is_down))) = next {
                let attempt = self.clone().attempt(server, request.clone(), question.clone(), tcp);
                attempts.spawn(async move { (rank, attempt.await) });
                awaited.extend((!is_down).then_some(rank));
                pause = if is_down { STAGGER_DOWN } else { STAGGER };
            }
            match timeout_at((Instant::now() + pause).min(began + TIMEOUT), attempts.join_next()).await {
                Ok(None) => break,
                Ok(Some(Ok((rank, response)))) => {
                    awaited.remove(&rank);
                    responses.extend(response.map(|response| ((Worth::of(&response), rank), response)));
                }
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
        // A later server may have responded only because the first was slow this once.
        if let Some(((_, 0), response)) = responses.first_key_value() {
            self.lock().cache.put(&key, response.clone(), began);
        }
        self.publish(&question, &key, responses.into_values().next());
        // A slow server must not be taken for one that is down.
        while attempts.join_next().await.is_some() {}
        self.lock().total -= 1;
    }

    fn publish(&self, question: &Query, key: &Key, response: Option<Message>) {
        let mut state = self.lock();
        let Some(same) = state.flights.get_mut(question) else { return };
        if let Some(flight) = same.remove(key) {
            flight.send_replace(response);
        }
        if same.is_empty() {
            state.flights.remove(question);
        }
    }

    /// The servers in the order in which to ask them, and whether each is down.
    fn order(&self, servers: Vec<SocketAddr>, tcp: bool) -> Vec<(SocketAddr, bool)> {
        let (mut state, mut first, mut last) = (self.lock(), Vec::new(), Vec::new());
        for server in servers {
            let health = state.servers.entry((server, tcp)).or_default();
            if health.timeouts < TIMEOUTS_MAX {
                first.push((server, false));
            } else if health.retried_at.is_none_or(|at| at.elapsed() >= RETRY) {
                health.retried_at = Some(Instant::now());
                first.push((server, true));
            } else {
                last.push((server, true));
            }
        }
        [first, last].concat()
    }

    async fn attempt(
        self,
        server: SocketAddr,
        request: Vec<u8>,
        question: Query,
        tcp: bool,
    ) -> Option<Message> {
        let began = Instant::now();
        let result = timeout(TIMEOUT, exchange(server, &request, &question, tcp)).await;
        let mut state = self.lock();
        let health = state.servers.entry((server, tcp)).or_default();
        match &result {
            Ok(Ok(_)) => (health.timeouts, health.responded_at) = (0, Some(Instant::now())),
            Err(_) if health.responded_at.is_none_or(|at| at < began) => {
                health.timeouts = health.timeouts.saturating_add(1);
            }
            // An error is immediate, and delays no query.
            Ok(Err(_)) | Err(_) => {}
        }
        result.ok()?.ok()
    }
}

async fn exchange(server: SocketAddr, request: &[u8], question: &Query, tcp: bool) -> io::Result<Message> {
    if tcp {
        let mut stream = TcpStream::connect(server).await?;
        let length = u16::try_from(request.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes(), request].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        return parse(&response, request, question).ok_or_else(|| io::ErrorKind::InvalidData.into());
    }
    // A socket per query has a random port, which makes forging a response hard.
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(request).await?;
    let mut buffer = Vec::with_capacity(u16::MAX.into());
    loop {
        buffer.clear();
        socket.recv_buf(&mut buffer).await?;
        if let Some(response) = parse(&buffer, request, question) {
            return Ok(response);
        }
    }
}

/// `None` unless it is the response to `request`.
fn parse(response: &[u8], request: &[u8], question: &Query) -> Option<Message> {
    const HEADER_BYTES: usize = 12;
    const TRUNCATED: u8 = 0x02;
    if response.len() < HEADER_BYTES || response.get(..2) != request.get(..2) {
        return None;
    }
    let message = match Message::from_vec(response) {
        Ok(message) => message,
        // Some servers cut a response in the middle of a record. The header alone makes the client retry over TCP.
        Err(_) if response[2] & TRUNCATED != 0 => {
            Message::from_vec(&[&response[..4], &[0; 8]].concat()).ok()?
        }
        Err(_) => return None,
    };
    let is_response = message.metadata.message_type == MessageType::Response;
    (is_response && message.queries.iter().all(|asked| asked == question)).then_some(message)
}
