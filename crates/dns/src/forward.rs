//! Forwards queries for other names to the node's DNS servers. Nothing is cached.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hickory_server::proto::op::{Message, MessageType, Query, ResponseCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// After this time without a response, the next server is asked as well.
const STAGGER: Duration = Duration::from_millis(800);
/// Below the 5 s after which C libraries give up on a query.
const TIMEOUT: Duration = Duration::from_millis(4_500);
/// The most queries in flight. Each holds sockets.
const QUERIES_MAX: usize = 2_048;
/// The most queries in flight for one question. This ends a loop through a server that forwards back to this one.
const SAME_MAX: usize = 128;

#[derive(Default)]
pub(crate) struct Forwarder(Mutex<Flights>);

#[derive(Default)]
struct Flights {
    by_question: HashMap<Query, usize>,
    total: usize,
    /// The server that responded last is asked first, so that a dead one delays few queries.
    preferred: Option<SocketAddr>,
}

/// Counts a query as in flight until it is dropped.
struct Flight<'a>(&'a Forwarder, &'a Query);

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        let mut flights = self.0.lock();
        flights.total -= 1;
        match flights.by_question.get_mut(self.1) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(flights.by_question.remove(self.1)),
        }
    }
}

impl Forwarder {
    fn lock(&self) -> MutexGuard<'_, Flights> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admit<'a>(&'a self, question: &'a Query) -> Option<Flight<'a>> {
        let mut flights = self.lock();
        if flights.total >= QUERIES_MAX || flights.by_question.get(question).is_some_and(|n| *n >= SAME_MAX) {
            return None;
        }
        flights.total += 1;
        *flights.by_question.entry(question.clone()).or_default() += 1;
        Some(Flight(self, question))
    }

    /// The first usable response to `request`, which asks `question`. `None` if there is none in time.
    pub(crate) async fn ask(
        &self,
        request: &[u8],
        question: &Query,
        tcp: bool,
        mut servers: Vec<SocketAddr>,
    ) -> Option<Message> {
        let _flight = self.admit(question)?;
        let preferred = self.lock().preferred;
        servers.sort_by_key(|server| Some(*server) != preferred);
        let (mut servers, mut attempts) = (servers.into_iter(), JoinSet::new());
        let first_usable = async {
            let mut failure = None;
            loop {
                if let Some(server) = servers.next() {
                    let (request, question) = (request.to_vec(), question.clone());
                    attempts.spawn(async move { (server, exchange(server, &request, &question, tcp).await) });
                }
                match timeout(STAGGER, attempts.join_next()).await {
                    Ok(None) => return failure,
                    Ok(Some(Ok((server, Ok(response))))) => match response.metadata.response_code {
                        ResponseCode::ServFail | ResponseCode::Refused | ResponseCode::NotImp => {
                            failure = Some(response);
                        }
                        _ => {
                            self.lock().preferred = Some(server);
                            return Some(response);
                        }
                    },
                    Ok(Some(_)) | Err(_) => {}
                }
            }
        };
        timeout(TIMEOUT, first_usable).await.ok()?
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
