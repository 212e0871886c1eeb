//! The gRPC stream to the leading master: finds the leader, carries messages both ways, and reconnects.
//!
//! One worker does this while the agent runs. It passes messages on without interpreting them. The driver closes a
//! stream by dropping its end.

pub mod compact;
pub(crate) mod masters;

use std::time::Duration;

use proffer_client::channel::{self, Channel, Habits};
use proffer_client::leader::{Connections, Leader};
pub(crate) use proffer_containerizer::chain;
use proffer_types::event::AgentOrder;
use proffer_types::{ClusterId, Epoch, LaunchId};
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::agent_service_client::AgentServiceClient;
use proffer_wire::agent::v1::master_item::Item;
use proffer_wire::from_proto;
use proffer_wire::status::Problem;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::discovery::Discovery;
use crate::keys::Keys;

/// The trailer in which a master that does not lead names the one that does.
const LEADER_TRAILER: &str = "proffer-leader";
/// How long a master may take to answer a new stream. The kernel accepts connections for a stopped process too, so the
/// limit for opening one does not find that.
const FIRST_ANSWER: Duration = Duration::from_secs(5);
/// HTTP/2 pings find dead connections. They are rare because each costs the master about 30 µs, for tens of thousands
/// of agents.
const HABITS: Habits =
    Habits { ping_every: Duration::from_secs(10), ping_timeout: Duration::from_secs(5), stream_window: None };
/// Most redirects in a row: masters may name each other in a circle.
const HOPS_MAX: u32 = 3;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Why there is no session is logged again after this time, and sooner if the reason has changed.
const COMPLAIN: Duration = Duration::from_secs(60);
const COMPLAIN_CHANGED: Duration = Duration::from_secs(5);
/// Messages to the master that may be queued. The driver never blocks: it closes a stream whose queue stays full, and
/// sends everything again on the next.
const OUTBOUND_MESSAGES: usize = 1_024;
/// Largest message accepted: the default of other gRPC clients, which masters stay below.
const INBOUND_BYTES_MAX: usize = 4 << 20;

/// Why a stream was left.
const REPLACED: &str = "is no longer the leader: another master was elected";
const ENROLLED: &str = "was disconnected to switch to TLS";

/// Sent by the worker to the driver.
#[derive(Debug)]
pub(crate) enum Event {
    /// A stream is open, and `outbound` waits for the Hello. Dropping `guard` closes the stream.
    Connected {
        stream: u64,
        address: String,
        /// The local address of the route to the masters.
        local: Option<std::net::IpAddr>,
        outbound: mpsc::Sender<pb::AgentMessage>,
        guard: oneshot::Sender<()>,
    },
    /// A message of the master.
    Orders { stream: u64, epoch: Epoch, orders: Vec<Order> },
    /// The stream has ended.
    Lost { stream: u64, why: String },
}

/// An order, or what identifies a launch that this version cannot parse.
#[derive(Debug)]
pub(crate) enum Order {
    Known(AgentOrder),
    UnreadableLaunch { agent_seq: u64, launch: LaunchId, why: String },
}

/// Connects to the leader again and again, while the driver runs.
pub(crate) struct Worker {
    masters: Vec<String>,
    /// Takes the masters to remember across a restart.
    learned: watch::Sender<Vec<String>>,
    next: usize,
    streams: u64,
    backoff: Duration,
    /// The next attempt waits a random time up to this, so that not all agents reach a new leader at once.
    spread_ms: u64,
    /// Until then a master with a standby session is not dialled: it calls this agent if it is elected.
    call_deadline: Option<Instant>,
    /// The master to try first.
    preferred: Option<String>,
    keys: Keys,
    discovery: Discovery,
    /// Whether this agent encrypts, now that `leader` is asked for.
    encrypts: bool,
    connections: Connections,
    /// The newest leader that the masters tell of.
    leader: watch::Receiver<Option<Leader>>,
    /// The cluster that has welcomed this agent.
    cluster: Option<ClusterId>,
    /// The newest leadership that this agent has followed or looked for.
    epoch: Epoch,
    /// What became of each address that was tried in this round.
    failures: Vec<(String, String)>,
    /// When it was last logged that there is no session, and why there was none.
    complained: Option<(Instant, String)>,
    events: mpsc::Sender<Event>,
    wanted: watch::Receiver<bool>,
}

/// How an attempt ended.
enum Outcome {
    /// The master named this address as the leader's.
    Redirect(String),
    /// The leader wants the next attempt after this time.
    Busy(u64),
    /// No session was opened.
    Nowhere,
    /// A session was open, and has ended.
    Served,
    /// The driver has ended.
    DriverGone,
}

impl Worker {
    /// A worker that connects while `wanted` is true.
    pub(crate) fn new(
        configured: Vec<String>,
        keys: Keys,
        discovery: Discovery,
        events: mpsc::Sender<Event>,
        wanted: watch::Receiver<bool>,
    ) -> Self {
        let masters = masters::known(keys.work_dir(), &configured);
        let connections = connections(&masters, &keys);
        Self {
            learned: masters::store(keys.work_dir(), configured),
            encrypts: keys.have_joined(),
            leader: connections.leader(),
            connections,
            keys,
            discovery,
            cluster: None,
            epoch: Epoch::default(),
            masters,
            next: 0,
            streams: 0,
            backoff: BACKOFF_MIN,
            spread_ms: 0,
            call_deadline: None,
            preferred: None,
            failures: Vec::new(),
            complained: None,
            events,
            wanted,
        }
    }

    /// Runs until the driver has ended.
    pub(crate) async fn run(mut self) {
        loop {
            if self.wanted.wait_for(|wanted| *wanted).await.is_err() {
                return;
            }
            tokio::select! {
                () = pause(std::mem::take(&mut self.spread_ms)) => {}
                () = self.connections.called() => {}
            }
            if self.seek().await.is_none() {
                return;
            }
        }
    }

    /// Tries every master once, following redirects, then backs off. `None` if the driver has ended.
    async fn seek(&mut self) -> Option<()> {
        self.failures.clear();
        if let Err(error) = self.keys.refresh() {
            let master = self.masters[self.next].clone();
            self.note_failure(&master, format!("was not contacted: {}", chain(&error)));
            self.back_off().await;
            return Some(());
        }
        if self.keys.have_joined() && !std::mem::replace(&mut self.encrypts, true) {
            // The connection on which the masters told it so far is not encrypted.
            self.connections = connections(&self.masters, &self.keys);
            self.leader = self.connections.leader();
        }
        self.learn_masters();
        for _ in 0..self.masters.len() {
            let preferred = self.preferred.take();
            let mut address =
                self.next_leader().or(preferred).unwrap_or_else(|| self.masters[self.next].clone());
            for hop in 0..=HOPS_MAX {
                if !*self.wanted.borrow() {
                    return Some(());
                }
                match self.attempt(&address).await {
                    Outcome::Redirect(leader) if hop < HOPS_MAX => address = leader,
                    Outcome::Redirect(_) | Outcome::Nowhere => break,
                    Outcome::Busy(retry_ms) => {
                        self.complain();
                        (self.spread_ms, self.preferred) = (retry_ms, Some(address));
                        sleep(Duration::from_millis(retry_ms)).await;
                        return Some(());
                    }
                    Outcome::Served => {
                        // It may be stopped, and keep this agent waiting. The others know more.
                        if self.masters[self.next] == address {
                            self.next = (self.next + 1) % self.masters.len();
                        }
                        // If only this session has failed, no other master will call.
                        self.preferred = self.call_deadline.map(|_| address);
                        self.backoff = BACKOFF_MIN;
                        self.complained = None;
                        return Some(());
                    }
                    Outcome::DriverGone => return None,
                }
            }
            self.next = (self.next + 1) % self.masters.len();
        }
        self.back_off().await;
        Some(())
    }

    async fn back_off(&mut self) {
        self.complain();
        // A fully random backoff spreads agents that lost the same leader.
        tokio::select! {
            () = pause(self.backoff.as_millis() as u64) => {}
            () = elected(self.leader.clone(), self.epoch, "") => {}
        }
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    /// Masters may have joined the cluster since this agent was told where they are.
    fn learn_masters(&mut self) {
        if let Some(leader) = &*self.leader.borrow() {
            let new = leader.masters.iter().filter(|master| !self.masters.contains(master)).cloned();
            let new: Vec<String> = new.collect();
            self.masters.extend(new);
        }
    }

    /// Stores the masters of the leadership that has welcomed this agent. Those of another could be another cluster's.
    fn remember_masters(&self) {
        let leader = self.leader.borrow();
        if let Some(leader) = leader.as_ref().filter(|l| l.epoch == self.epoch && !l.masters.is_empty()) {
            self.learned.send_replace(leader.masters.clone());
            self.discovery.follow(leader);
        }
    }

    /// The address of a leader that was elected since this agent followed one. It is returned once: if it cannot be
    /// reached, the masters are tried in turn.
    fn next_leader(&mut self) -> Option<String> {
        let leader = self.leader.borrow().clone().filter(|leader| leader.epoch > self.epoch)?;
        self.epoch = leader.epoch;
        Some(leader.address)
    }

    /// Logs why no master has opened a session, unless that was done a moment ago.
    fn complain(&mut self) {
        let why: Vec<String> = self.failures.iter().map(|(master, why)| format!("{master} {why}")).collect();
        let why = why.join("; ");
        let is_due = self.complained.as_ref().is_none_or(|(at, before)| {
            at.elapsed() >= if *before == why { COMPLAIN } else { COMPLAIN_CHANGED }
        });
        // Without a failure, the agent has only replaced a session that was still opening.
        if is_due && !why.is_empty() {
            tracing::warn!(masters = self.masters.join(","), why, "no session with a master; trying again");
            self.complained = Some((Instant::now(), why));
        }
    }

    fn note_failure(&mut self, master: &str, why: String) {
        if !self.failures.iter().any(|(known, _)| known == master) {
            self.failures.push((master.to_owned(), why));
        }
    }

    /// Connects to one master and serves the stream until it ends.
    async fn attempt(&mut self, address: &str) -> Outcome {
        let credentials = self.keys.credentials();
        let encrypted = credentials.is_some();
        let dial = async {
            let standby = self.connections.standby(address, credentials.as_ref(), self.call_deadline).await;
            (standby, self.connections.connect(address, credentials.as_ref()).await)
        };
        let (standby, dialled) = tokio::select! {
            dialled = dial => dialled,
            () = elected(self.leader.clone(), self.epoch, address) => return Outcome::Nowhere,
        };
        let channel = match dialled {
            Ok(channel) => channel,
            Err(error) => {
                self.note_failure(address, unreachable(&error));
                return Outcome::Nowhere;
            }
        };
        let mut client = AgentServiceClient::new(channel).max_decoding_message_size(INBOUND_BYTES_MAX);
        self.streams += 1;
        let stream = self.streams;
        let (outbound, from_driver) = mpsc::channel(OUTBOUND_MESSAGES);
        let (guard, mut closed) = oneshot::channel();
        let local = crate::advertise::detect(&[&[address.to_owned()], &self.masters[..]].concat()).await;
        let connected = Event::Connected { stream, address: address.to_owned(), local, outbound, guard };
        if self.events.send(connected).await.is_err() {
            return Outcome::DriverGone;
        }
        let discovery = self.discovery.clone();
        let messages = ReceiverStream::new(from_driver)
            .map(move |message| discovery.complete(compact::announce(message)));
        let open = async {
            match standby {
                Some(standby) => {
                    tracing::info!(master = address, "resuming the standby session");
                    Ok(standby.resume(messages))
                }
                None => client.session(messages).await.map(tonic::Response::into_inner),
            }
        };
        // The master answers after the Hello, which the driver sends now.
        let opened = tokio::select! {
            opened = timeout(FIRST_ANSWER, open) => opened,
            _ = &mut closed => return Outcome::Nowhere,
            () = elected(self.leader.clone(), self.epoch, address) => Ok(Err(Status::unavailable(REPLACED))),
        };
        let (outcome, why) = match opened {
            Err(_) => {
                self.connections.forget(address);
                (Outcome::Nowhere, format!("does not respond within {} s", FIRST_ANSWER.as_secs()))
            }
            Ok(Err(status)) => self.failed(address, &status),
            Ok(Ok(inbound)) => {
                let ended = self.serve(address, (stream, encrypted), inbound, closed).await;
                // A leader that hands over names its successor to all agents at once.
                self.call_deadline = self.connections.call_deadline();
                ended
            }
        };
        self.discovery.set_session(false);
        if !matches!(outcome, Outcome::Served) {
            self.note_failure(address, why.clone());
        }
        match self.events.send(Event::Lost { stream, why }).await {
            Ok(()) => outcome,
            Err(_) => Outcome::DriverGone,
        }
    }

    /// Passes the master's messages to the driver until the stream ends.
    async fn serve(
        &mut self,
        address: &str,
        (stream, encrypted): (u64, bool),
        mut inbound: tonic::Streaming<pb::MasterMessage>,
        mut closed: oneshot::Receiver<()>,
    ) -> (Outcome, String) {
        let mut served = false;
        let mut endpoints = pb::EndpointTable::default();
        let mut news = self.leader.clone();
        news.mark_changed();
        let over = |served| if served { Outcome::Served } else { Outcome::Nowhere };
        loop {
            let message = tokio::select! {
                message = inbound.message() => message,
                Ok(()) = news.changed(), if served => {
                    self.remember_masters();
                    continue;
                }
                _ = &mut closed => return (over(served), "was disconnected by this agent (see the previous log \
                 line)".into()),
                () = elected(self.leader.clone(), self.epoch, address) => return (over(served), REPLACED.into()),
                () = self.keys.joined(), if !encrypted => return (over(served), ENROLLED.into()),
            };
            match message {
                Ok(Some(mut message)) => {
                    if let Err(error) = compact::expand(&mut message) {
                        return (Outcome::Nowhere, format!("sent endpoints that cannot be read: {error}"));
                    }
                    let other_items = take_other_items(&mut message);
                    let Some((epoch, orders)) = read(message) else {
                        let why = "sent a message without an epoch: it is not a compatible master";
                        return (Outcome::Nowhere, why.into());
                    };
                    if epoch >= self.epoch {
                        for item in other_items {
                            match item {
                                Item::Endpoints(part) => self.discovery.receive(&mut endpoints, part),
                                item => self.on_about_keys(item, address, encrypted),
                            }
                        }
                    }
                    self.epoch = self.epoch.max(epoch);
                    self.note(&orders, &mut served);
                    if self.events.send(Event::Orders { stream, epoch, orders }).await.is_err() {
                        return (Outcome::DriverGone, String::new());
                    }
                }
                Ok(None) => return (over(served), "closed the stream".into()),
                Err(status) => {
                    let (outcome, why) = self.failed(address, &status);
                    return (if matches!(outcome, Outcome::Nowhere) { over(served) } else { outcome }, why);
                }
            }
        }
    }

    /// Keeps the connection unless it has failed itself: a master that refuses a session may be elected in a moment.
    fn failed(&self, address: &str, status: &Status) -> (Outcome, String) {
        if std::error::Error::source(status).is_some() || status.code() == Code::Unauthenticated {
            self.connections.forget(address);
        }
        refused(status)
    }

    fn note(&mut self, orders: &[Order], served: &mut bool) {
        for order in orders {
            if let Order::Known(AgentOrder::Welcome { reattach_spread_ms, cluster, .. }) = order {
                self.spread_ms = *reattach_spread_ms;
                self.cluster = Some(*cluster);
                *served = true;
                self.discovery.set_session(true);
            }
        }
    }

    /// Does what a master says about keys, beside the session. On a connection that is not encrypted anybody could say
    /// whom to trust; and an agent that has joined has nothing to enrol for.
    fn on_about_keys(&self, item: Item, address: &str, encrypted: bool) {
        match item {
            Item::Enrol(pb::Enrol { token }) if !encrypted => {
                let others = self.masters.iter().filter(|master| *master != address).cloned();
                let masters = std::iter::once(address.to_owned()).chain(others).collect();
                tokio::spawn(self.keys.clone().enrol(masters, token, self.cluster));
            }
            Item::Authorities(pb::Authorities { certificates }) if encrypted => {
                tokio::spawn(self.keys.clone().trust(certificates));
            }
            _ => tracing::warn!(
                master = address,
                encrypted,
                "ignoring a key message that is not allowed on this connection"
            ),
        }
    }
}

fn connections(masters: &[String], keys: &Keys) -> Connections {
    let keys = keys.clone();
    Connections::of_agent(masters, HABITS, None, move || {
        if !keys.have_joined() {
            keys.refresh().map_err(drop)?;
        }
        Ok(keys.credentials())
    })
}

/// Takes out what is for this worker and no order for the driver.
fn take_other_items(message: &mut pb::MasterMessage) -> Vec<Item> {
    let is_other = |item: &mut pb::MasterItem| {
        matches!(item.item, Some(Item::Enrol(_) | Item::Authorities(_) | Item::Endpoints(_)))
    };
    message.items.extract_if(.., is_other).filter_map(|item| item.item).collect()
}

/// Waits until a master at another address is known to lead, under a newer leadership than `epoch`. A leader that is
/// stopped, or cut off from the other masters, does not end its streams.
async fn elected(mut leader: watch::Receiver<Option<Leader>>, epoch: Epoch, address: &str) {
    let newer = |leader: &Leader| leader.epoch > epoch && leader.address != address;
    if leader.wait_for(|leader| leader.as_ref().is_some_and(newer)).await.is_err() {
        std::future::pending().await
    }
}

/// A connection to a master, for data.
pub(crate) async fn dial(address: &str, keys: &Keys) -> Result<Channel, tonic::transport::Error> {
    channel::connect(address, &HABITS, keys.credentials().as_ref()).await
}

/// Parses a message item by item: the agent can then refuse a single launch that it cannot parse, and follow the rest.
/// `None` if the message has no epoch.
fn read(message: pb::MasterMessage) -> Option<(Epoch, Vec<Order>)> {
    let given = message.epoch?;
    let leadership = pb::MasterMessage { epoch: Some(given), items: Vec::new() };
    let (epoch, _) = from_proto::master_message(leadership).ok()?;
    let mut orders = Vec::with_capacity(message.items.len());
    for item in message.items {
        let launch = match &item.item {
            Some(Item::Launch(launch)) => Some((launch.agent_seq, LaunchId(launch.launch_id))),
            _ => None,
        };
        match (
            from_proto::master_message(pb::MasterMessage { epoch: Some(given), items: vec![item] }),
            launch,
        ) {
            (Ok((_, known)), _) => orders.extend(known.into_iter().map(Order::Known)),
            (Err(error), Some((agent_seq, launch))) => {
                orders.push(Order::UnreadableLaunch { agent_seq, launch, why: error.to_string() });
            }
            (Err(error), None) => tracing::warn!(%error, "ignoring an order that this version does not know"),
        }
    }
    Some((epoch, orders))
}

/// What to do after a master has refused a stream, and why it has.
fn refused(status: &Status) -> (Outcome, String) {
    let leader = status.metadata().get(LEADER_TRAILER).and_then(|value| value.to_str().ok());
    if let Some(leader) = leader.filter(|leader| !leader.is_empty()) {
        return (Outcome::Redirect(leader.to_owned()), format!("follows {leader}"));
    }
    // Such a status was made on this side: the connection broke, or what answers does not speak HTTP/2.
    if let Some(error) = std::error::Error::source(status) {
        let why = format!("does not respond like a master ({}): is the address correct?", cause(error));
        return (Outcome::Nowhere, why);
    }
    let message = status.message();
    if let Problem::Busy { retry_ms, .. } = Problem::from_status(status) {
        let retry_ms = retry_ms.clamp(BACKOFF_MIN.as_millis() as u64, BACKOFF_MAX.as_millis() as u64);
        return (Outcome::Busy(retry_ms), format!("is busy: {message}"));
    }
    let why = match status.code() {
        Code::Unimplemented if message.is_empty() => "serves no agents: is it a master's address?".to_owned(),
        Code::Unimplemented => format!("does not support this agent's version: {message}"),
        Code::InvalidArgument | Code::OutOfRange => format!("refuses this agent: {message}"),
        Code::Unavailable => format!("cannot open a session now: {message}"),
        // The agent keeps its key and goes on trying: it may be known again.
        Code::Unauthenticated => {
            format!(
                "rejects this agent's credentials: {message}. If the node was revoked, run `proffer reset` on it; then \
                 run `proffer join` with a new token"
            )
        }
        code => format!("refuses the session: {message} ({code:?})"),
    };
    (Outcome::Nowhere, why)
}

/// Why a master cannot be reached, and what helps.
fn unreachable(error: &(dyn std::error::Error + 'static)) -> String {
    if channel::is_untrusted(error) {
        let why = cause(error);
        return format!(
            "is not trusted: {why}. If the address and the clocks are correct, run `proffer join` on this node again"
        );
    }
    format!("cannot be reached: {}", cause(error))
}

/// Sleeps for a random time of at most `most_ms`.
async fn pause(most_ms: u64) {
    if most_ms > 0 {
        let random = getrandom::u64().expect("the system's random numbers never run out");
        sleep(Duration::from_millis(random % most_ms.saturating_add(1))).await;
    }
}

/// The first cause of an error: what came of it says little to people.
fn cause(mut error: &(dyn std::error::Error + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// The kernel accepts connections for a stopped process too, so the agent notices only by hearsay.
    #[tokio::test]
    async fn a_silent_master_is_left_for_one_that_is_elected() {
        let listen = async || TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let (silent, elected) = (listen().await, listen().await);
        let [silent, elected] = [&silent, &elected].map(|at| at.local_addr().expect("bound").to_string());
        let (events, mut heard) = mpsc::channel(1);
        let (_wish, wanted) = watch::channel(true);
        let dir = tempfile::Builder::new().prefix("proffer-agent").tempdir().expect("a directory");
        let keys = Keys::open(dir.path(), "node", false).expect("there are none");
        let (told, leader) = watch::channel(None);
        let worker = Worker {
            leader,
            ..Worker::new(vec![silent.clone()], keys, Discovery::default(), events, wanted)
        };
        tokio::spawn(worker.run());
        let first = heard.recv().await;
        assert!(matches!(&first, Some(Event::Connected { address, .. }) if *address == silent), "{first:?}");
        told.send_replace(Some(Leader {
            address: elected.clone(),
            epoch: Epoch { generation: 0, term: 1 },
            masters: Vec::new(),
        }));
        let lost = heard.recv().await;
        assert!(matches!(&lost, Some(Event::Lost { why, .. }) if why.contains("another master")), "{lost:?}");
        let next = heard.recv().await;
        assert!(matches!(&next, Some(Event::Connected { address, .. }) if *address == elected), "{next:?}");
    }

    #[test]
    fn a_refusal_leads_to_the_leader_or_says_what_is_wrong() {
        let why = |status: Status| match refused(&status) {
            (Outcome::Nowhere, why) => why,
            (_, why) => panic!("it leads somewhere: {why}"),
        };
        assert_eq!(why(Status::invalid_argument("ports: 70000")), "refuses this agent: ports: 70000");
        assert!(why(Status::unimplemented("")).contains("address"));
        assert!(why(Status::unimplemented("volumes")).contains("version: volumes"));
        let busy = proffer_wire::status::busy(proffer_types::ErrorReason::Busy, String::new(), 700);
        assert!(matches!(refused(&busy), (Outcome::Busy(700), _)));
        let mut follows = Status::unavailable("no");
        follows.metadata_mut().insert(LEADER_TRAILER, "a:1".parse().expect("a value"));
        assert!(matches!(refused(&follows), (Outcome::Redirect(leader), _) if leader == "a:1"));
    }
}
