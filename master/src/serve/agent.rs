//! Agents' sessions, and the data that they bring.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use proffer_types::call::{Call, ConnectionId};
use proffer_types::event::{AgentOrder, AgentReport, Refused, StreamEnd};
use proffer_types::record::{Status as TaskStatus, Task};
use proffer_types::{AgentId, CallerKind, Epoch, ErrorReason, LaunchId, Sight};
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::agent_service_server::AgentService;
use proffer_wire::{from_proto, status, to_proto};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::agent_keys::{KeyNews, News};
use super::body::Budget;
use super::listing::Listing;
use super::pack::{Gone, ITEMS_MAX, Outlet, Packer};
use super::relay::carry;
use super::{Connection, connection, frames, leader, pushed, sealed, standby};
use crate::audit::Audit;
use crate::driver::{AgentStream, Handle};
use crate::endpoints::{Position, Publisher, Subscription};
use crate::security::{Keeper, Proof};

/// How long a new session or data connection may take to say who it is.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a session may take to open: the agent's listing, and a commit on a slow disk.
const OPENING_TIMEOUT: Duration = Duration::from_secs(60);
/// Sessions that open at once. They are all that a framework's call can find ahead of it in a queue: some milliseconds of work.
const TURNS: usize = 128;
/// A silent agent or a slow disk keeps a turn no longer than this.
const TURN_TIMEOUT: Duration = Duration::from_millis(250);
/// New streams that may be opening or waiting for their turn. The last gets it before its agent gives up.
const OPENINGS_MAX: usize = 2_000;
/// When an agent that was refused for that may come again (milliseconds).
const RETRY_MS: u64 = 1_000;

/// Serves agents.
#[derive(Clone)]
pub(crate) struct Agents {
    handle: Handle,
    keeper: Keeper,
    keys: KeyNews,
    endpoints: Publisher,
    openings: Arc<AtomicUsize>,
    /// For new streams and for standby sessions. Only the latter can wait for long.
    turns: [Arc<Semaphore>; 2],
    /// What is held of listings that are not complete.
    listings: Budget,
    audit: Option<Audit>,
}

impl Agents {
    pub(super) fn new(handle: Handle, keeper: Keeper, keys: KeyNews, audit: Option<Audit>) -> Self {
        let endpoints = Publisher::start(handle.clone());
        let turns = [(); 2].map(|()| Arc::new(Semaphore::new(TURNS)));
        Self {
            handle,
            keeper,
            keys,
            endpoints,
            openings: Arc::default(),
            turns,
            listings: Budget::new(),
            audit,
        }
    }

    /// Only a leader has sessions, and a session belongs to one leadership.
    async fn register(&self) -> Result<(Epoch, ConnectionId, AgentStream), Status> {
        let epoch = self.handle.state().await.map_err(|refused| status::refused(&refused))?.epoch;
        let (id, stream) = self.handle.open_agent();
        Ok((epoch, id, stream))
    }

    /// Runs both halves of a session.
    fn start(
        self,
        client: &Connection,
        (epoch, id, stream): (Epoch, ConnectionId, AgentStream),
        (inbound, outlet): (Streaming<pb::AgentMessage>, Outlet<Bytes>),
        opening: Option<Opening>,
        turn: OwnedSemaphorePermit,
    ) {
        let ((failed, failure), (greet, greeting)) = (oneshot::channel(), oneshot::channel());
        let listener = Listener {
            handle: self.handle.clone(),
            sight: client.sight(),
            connection: id,
            epoch,
            agent: None,
            greeted: false,
            has_lost_peers: false,
            greet: Some(greet),
            listing: Listing::new(self.listings.for_connection()),
            inbound,
        };
        tokio::spawn(Box::new(listener).run(failed));
        let teller = Teller {
            handle: self.handle,
            keeper: self.keeper,
            epoch,
            stream,
            outlet,
            failure,
            greeting,
            keys: self.keys.listen(client.proof()),
            endpoints: self.endpoints.subscribe(),
            is_encrypted: !matches!(client.proof(), Proof::Plain),
            is_compact: false,
        };
        tokio::spawn(Box::new(teller).run(opening, turn));
    }
}

#[tonic::async_trait]
impl AgentService for Agents {
    type SessionStream = tokio_stream::Empty<Result<pb::MasterMessage, Status>>;
    type StandbyStream = Self::SessionStream;
    type DataStream = ReceiverStream<Result<pb::DataRequest, Status>>;

    async fn get_secrets(
        &self,
        request: Request<pb::GetSecretsRequest>,
    ) -> Result<Response<pb::GetSecretsResponse>, Status> {
        let connection = connection(&request)?;
        let launch = LaunchId(request.into_inner().launch_id);
        let state = self.handle.state().await.map_err(|refused| status::refused(&refused))?;
        let registry = &state.registry;
        // Only for the agent that has proved the key of the launch's node. To others it does not exist.
        let key = connection.caller().key().filter(|_| connection.caller().kind == CallerKind::Agent);
        let is_own = |task: &&Task| {
            self.keeper.stores_unencrypted()
                || (key.is_some() && registry.access().key_of_agent(task.agent) == key)
        };
        let task = registry.task(launch);
        if let (Some(audit), Some(task)) = (&self.audit, task) {
            let what = format_args!("secrets of task {}", task.task_id);
            audit.claimed(registry, connection.caller(), task.agent, what);
        }
        let task = task.filter(is_own).filter(|task| !task.status.state.is_terminal());
        let task = task.ok_or_else(|| status::refused(&Refused::NotFound { what: "this launch".into() }))?;
        let mut values = Vec::with_capacity(task.spec.container.secrets.len());
        for (role, name) in task.spec.container.all_secrets() {
            let secret = registry.access().secret(role, name).ok_or_else(|| {
                status::refused(&Refused::NotFound { what: format!("the secret {role}/{name}") })
            })?;
            let value = self.keeper.open_secret(secret).await.map_err(|refusal| {
                status::status(Code::Unavailable, ErrorReason::Keys, refusal.to_string(), &[])
            })?;
            values.push(value.into());
        }
        Ok(Response::new(pb::GetSecretsResponse { values }))
    }

    async fn session(
        &self,
        request: Request<Streaming<pb::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let opening = Opening::begin(&self.openings).ok_or_else(|| {
            status::busy(ErrorReason::Busy, "too many agents are opening sessions".into(), RETRY_MS)
        })?;
        let client = connection(&request)?;
        self.handle.signals().agent_request();
        let (agents, registered) = (self.clone(), self.register().await?);
        let (outlet, messages) = Outlet::new(client.hang_up());
        tokio::spawn(async move {
            if let Ok(turn) = agents.turns[0].clone().acquire_owned().await {
                agents.start(&client, registered, (request.into_inner(), outlet), Some(opening), turn);
            }
        });
        Ok(frames::respond(messages))
    }

    async fn standby(
        &self,
        request: Request<Streaming<pb::AgentMessage>>,
    ) -> Result<Response<Self::StandbyStream>, Status> {
        let (agents, client, inbound) = (self.clone(), connection(&request)?, request.into_inner());
        let (outlet, messages) = Outlet::new(client.hang_up());
        tokio::spawn(async move {
            let turn = tokio::select! {
                turn = standby::until_resumed(agents.handle.leader(), &outlet, &agents.turns[1]) => turn,
                () = outlet.closed() => None,
            };
            let Some(turn) = turn else { return };
            match Box::pin(agents.register()).await {
                Ok(registered) => agents.start(&client, registered, (inbound, outlet), None, turn),
                Err(status) => Box::pin(outlet.end(None, status)).await,
            }
        });
        Ok(frames::respond(messages))
    }

    async fn data(
        &self,
        request: Request<Streaming<pb::DataChunk>>,
    ) -> Result<Response<Self::DataStream>, Status> {
        let caller = connection(&request)?.caller().clone();
        let mut inbound = request.into_inner();
        let first = timeout(FIRST_MESSAGE_TIMEOUT, inbound.message()).await;
        let first = first.map_err(|_| status::deadline("no ticket received".into()))??;
        let (ticket, _) = from_proto::data_chunk(first.unwrap_or_default());
        let void = || {
            status::status(
                Code::NotFound,
                ErrorReason::UnknownTicket,
                "the ticket is invalid or already used".into(),
                &[],
            )
        };
        let ticket: [u8; 16] = ticket.as_ref().try_into().map_err(|_| void())?;
        let data = self.handle.data_connection(caller, ticket).await.ok_or_else(void)?;
        let (requests, stream) = mpsc::channel(1);
        tokio::spawn(carry(inbound, data, requests));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// A session that is not open yet.
struct Opening(Arc<AtomicUsize>);

impl Opening {
    fn begin(openings: &Arc<AtomicUsize>) -> Option<Self> {
        let opening = Self(openings.clone());
        (openings.fetch_add(1, Ordering::Relaxed) < OPENINGS_MAX).then_some(opening)
    }
}

impl Drop for Opening {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What a Hello says about the stream itself.
struct Greeting {
    endpoints_digest: Option<u64>,
    compact: bool,
}

/// Hears what an agent says.
struct Listener {
    handle: Handle,
    sight: Sight,
    connection: ConnectionId,
    epoch: Epoch,
    /// Who it said it is, once it has an id.
    agent: Option<AgentId>,
    greeted: bool,
    /// Whether its last pong named lost peers. The broker must then learn of an empty list too.
    has_lost_peers: bool,
    /// Until the first message has come.
    greet: Option<oneshot::Sender<Greeting>>,
    /// What it has begun to list.
    listing: Listing,
    inbound: Streaming<pb::AgentMessage>,
}

impl Listener {
    /// This future lives as long as the session, so it is kept small: `self` and the rarely used parts are boxed.
    async fn run(mut self: Box<Self>, mut failed: oneshot::Sender<Box<Status>>) {
        let result = loop {
            let message = tokio::select! {
                message = self.message() => message,
                // The teller is gone, and the session with it.
                () = failed.closed() => return,
            };
            let outcome = match message {
                Ok(Some(message)) => Box::pin(self.hear(message)).await,
                Ok(None) => break Status::ok(""),
                Err(status) => Err(status),
            };
            if let Err(status) = outcome {
                break status;
            }
        };
        let _ = failed.send(Box::new(result));
    }

    async fn message(&mut self) -> Result<Option<pb::AgentMessage>, Status> {
        if self.greeted {
            return self.inbound.message().await;
        }
        let first = timeout(FIRST_MESSAGE_TIMEOUT, self.inbound.message()).await;
        first.map_err(|_| status::deadline("no hello received".into()))?
    }

    async fn hear(&mut self, mut message: pb::AgentMessage) -> Result<(), Status> {
        let (mut figures, mut is_stopping, mut peers) = (None, false, None::<Vec<_>>);
        for item in &mut message.items {
            if let Some(pb::agent_item::Item::Pong(pong)) = &mut item.item {
                figures = pong.figures.take().or(figures);
                is_stopping |= pong.stopping;
                peers.get_or_insert_default().extend(pong.lost_agent_ids.drain(..).map(AgentId));
            }
        }
        if let Some(greet) = self.greet.take()
            && let Some(pb::AgentItem { item: Some(pb::agent_item::Item::Hello(hello)) }) =
                message.items.first()
        {
            let _ = greet.send(Greeting { endpoints_digest: hello.endpoints_digest, compact: hello.compact });
        }
        let message = from_proto::agent_message(message).map_err(|error| status::malformed(&error))?;
        let opens = matches!(message.reports.first(), Some(AgentReport::Hello(_)));
        if !self.greeted && !opens {
            return Err(out_of_place("a session must start with a hello"));
        }
        // A hello and the listing that answers it come before the agent follows this leadership.
        let lists =
            |report: &AgentReport| matches!(report, AgentReport::Listing(_) | AgentReport::ListingPart(_));
        let opening = opens || message.reports.first().is_some_and(lists);
        if message.epoch.map_or(!opening, |epoch| epoch != self.epoch) {
            return Err(out_of_place("the message is for another leadership"));
        }
        // An agent gets its id within its first session, and keeps it.
        if self.agent.is_some() && message.agent != self.agent {
            return Err(out_of_place("the message is from another agent"));
        }
        self.agent = message.agent;
        self.greeted = true;
        if let (Some(agent), Some(figures)) = (self.agent, figures) {
            self.handle.meter().node(agent, figures);
        }
        let connection = self.connection;
        let mut statuses: Vec<(LaunchId, TaskStatus)> = Vec::new();
        for report in message.reports {
            let call = match report {
                AgentReport::Status { launch, status } => {
                    statuses.push((launch, status));
                    continue;
                }
                AgentReport::ListingPart(part) => {
                    self.listing.add(part)?;
                    continue;
                }
                AgentReport::Hello(hello) => Call::AgentHello { connection, hello },
                AgentReport::Listing(rest) => {
                    Call::AgentListing { connection, held: self.listing.end(rest)? }
                }
                AgentReport::Pong { n } => Call::AgentAlive { connection, ping: n },
                AgentReport::Volumes(volumes) => Call::AgentVolumes { connection, volumes },
                AgentReport::Revocable { cpus_milli, memory_bytes } => {
                    Call::AgentRevocable { connection, cpus_milli, memory_bytes }
                }
                AgentReport::Cleaned(launches) => Call::AgentCleaned { connection, launches },
                AgentReport::Message { launch, data } => Call::AgentMessage { connection, launch, data },
            };
            self.tell_statuses(&mut statuses).await?;
            self.tell(call).await?;
        }
        self.tell_statuses(&mut statuses).await?;
        if let Some(peers) = peers.filter(|it| self.has_lost_peers || !it.is_empty()) {
            self.has_lost_peers = !peers.is_empty();
            self.tell(Call::AgentLostPeers { connection, peers }).await?;
        }
        if is_stopping { self.tell(Call::AgentStopping { connection }).await } else { Ok(()) }
    }

    async fn tell_statuses(&self, statuses: &mut Vec<(LaunchId, TaskStatus)>) -> Result<(), Status> {
        if statuses.is_empty() {
            return Ok(());
        }
        let statuses = std::mem::take(statuses);
        self.tell(Call::AgentStatuses { connection: self.connection, statuses }).await
    }

    async fn tell(&self, call: Call) -> Result<(), Status> {
        self.handle.tell(self.sight.clone(), call).await.map_err(|refused: Refused| status::refused(&refused))
    }
}

fn out_of_place(text: &str) -> Status {
    status::status(Code::FailedPrecondition, ErrorReason::OutOfPlace, text.to_owned(), &[])
}

/// Tells an agent what the driver has for it.
struct Teller {
    handle: Handle,
    keeper: Keeper,
    epoch: Epoch,
    stream: AgentStream,
    outlet: Outlet<Bytes>,
    greeting: oneshot::Receiver<Greeting>,
    is_encrypted: bool,
    is_compact: bool,
    /// What the listener met with.
    failure: oneshot::Receiver<Box<Status>>,
    /// What it is to be told of keys.
    keys: News,
    endpoints: Subscription,
}

/// What a session sends next.
enum Outgoing {
    Orders(Result<Vec<AgentOrder>, StreamEnd>),
    Frame(Bytes),
}

impl Teller {
    /// Kept small like [`Listener::run`].
    async fn run(mut self: Box<Self>, mut opening: Option<Opening>, permit: OwnedSemaphorePermit) {
        let (mut permit, mut answered, mut welcomed) = (Some(permit), false, false);
        let late = tokio::time::sleep(TURN_TIMEOUT);
        tokio::pin!(late);
        let status = loop {
            let outgoing = tokio::select! {
                orders = self.stream.next(ITEMS_MAX) => Outgoing::Orders(orders),
                () = late.as_mut(), if !answered => {
                    if permit.take().is_some() {
                        late.as_mut().reset(Instant::now() + OPENING_TIMEOUT);
                        continue;
                    }
                    let text = format!("the session did not open within {} s", OPENING_TIMEOUT.as_secs());
                    break status::deadline(text);
                }
                // Only what has been welcomed belongs to this cluster.
                item = self.keys.next(), if answered => Outgoing::Frame(self.frame(vec![*item])),
                Some(frame) = self.endpoints.next(), if welcomed => Outgoing::Frame(frame),
                () = self.outlet.closed() => return,
                failure = &mut self.failure => {
                    // The agent has ended its half, or the listener has reason to end the session.
                    match failure {
                        Ok(status) if status.code() != Code::Ok => break *status,
                        _ => return,
                    }
                }
            };
            match outgoing {
                Outgoing::Frame(frame) => {
                    if Box::pin(self.send(frame)).await.is_err() {
                        return;
                    }
                }
                Outgoing::Orders(Ok(mut orders)) => {
                    if let Err(status) = Box::pin(sealed::open_launches(&self.keeper, &mut orders)).await {
                        break status;
                    }
                    if let Err(status) = Box::pin(pushed::resolve_launches(&self.handle, &mut orders)).await {
                        break status;
                    }
                    if let Ok(Greeting { endpoints_digest, compact }) = self.greeting.try_recv() {
                        self.is_compact = compact;
                        self.endpoints.position =
                            endpoints_digest.map(|digest| Position { epoch: self.epoch, digest, compact });
                    }
                    let welcomes = orders.iter().any(|order| matches!(order, AgentOrder::Welcome { .. }));
                    welcomed |= welcomes;
                    if welcomes || orders.iter().any(|order| matches!(order, AgentOrder::Refused(_))) {
                        (opening, permit, answered) = (None, None, true);
                    }
                    // The CAs would otherwise take a write of their own.
                    let keys =
                        (welcomes && self.is_encrypted).then(|| self.keys.next().now_or_never()).flatten();
                    if Box::pin(self.tell(orders, keys)).await.is_err() {
                        return;
                    }
                }
                Outgoing::Orders(Err(StreamEnd::NotLeader)) => {
                    let leader = Box::pin(leader(&self.handle)).await;
                    break status::stream_end(StreamEnd::NotLeader, leader.as_deref());
                }
                Outgoing::Orders(Err(end)) => break status::stream_end(end, None),
            }
        };
        drop((opening, permit));
        Box::pin(self.outlet.end(None, status)).await;
    }

    async fn tell(&mut self, orders: Vec<AgentOrder>, keys: Option<Box<pb::MasterItem>>) -> Result<(), Gone> {
        let (mut packer, mut previous) = (Packer::new(), None);
        for order in &orders {
            let repeated = previous
                .replace(order)
                .filter(|_| self.is_compact)
                .and_then(|it| to_proto::repeated_launch(it, order));
            // The launches of a group go in one message.
            if !repeated.is_some_and(|it| packer.append(it))
                && let Some(full) = packer.push_together(to_proto::agent_order(order))
            {
                self.send(self.frame(full)).await?;
            }
        }
        let mut rest = packer.take();
        rest.extend(keys.map(|item| *item));
        self.send(self.frame(rest)).await
    }

    fn frame(&self, items: Vec<pb::MasterItem>) -> Bytes {
        frames::frame(&to_proto::master_message(self.epoch, items))
    }

    async fn send(&mut self, frame: Bytes) -> Result<(), Gone> {
        let stream = &self.stream;
        self.outlet.send(frame, || stream.ended().is_some()).await
    }
}
