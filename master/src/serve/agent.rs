//! Agents' sessions, and the data that they bring.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proffer_types::call::{Call, ConnectionId};
use proffer_types::event::{AgentOrder, AgentReport, Refused, StreamEnd};
use proffer_types::record::{Status as TaskStatus, Task};
use proffer_types::{AgentId, CallerKind, Epoch, ErrorReason, LaunchId, Sight};
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::agent_service_server::AgentService;
use proffer_wire::{from_proto, status, to_proto};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::agent_keys::{KeyNews, News};
use super::body::Budget;
use super::listing::Listing;
use super::pack::{Gone, ITEMS_MAX, Messages, Outlet, Packer};
use super::relay::carry;
use super::{connection, leader, sealed};
use crate::audit::Audit;
use crate::driver::{AgentStream, Handle};
use crate::endpoints::{Publisher, Subscription};
use crate::security::Keeper;

/// How long a new session or data connection may take to say who it is.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a session may take to open: the agent's listing, and a commit on a slow disk.
const OPENING_TIMEOUT: Duration = Duration::from_secs(60);
/// Sessions that may be opening at once: each costs about 130 µs of a core, so this is a quarter of a second.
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
    /// What is held of listings that are not complete.
    listings: Budget,
    audit: Option<Audit>,
}

impl Agents {
    pub(super) fn new(handle: Handle, keeper: Keeper, keys: KeyNews, audit: Option<Audit>) -> Self {
        let endpoints = Publisher::start(handle.clone());
        Self { handle, keeper, keys, endpoints, openings: Arc::default(), listings: Budget::new(), audit }
    }
}

#[tonic::async_trait]
impl AgentService for Agents {
    type SessionStream = Messages<pb::MasterMessage>;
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
        // Only a leader has sessions, and a session belongs to one leadership.
        let epoch = self.handle.state().await.map_err(|refused| status::refused(&refused))?.epoch;
        let (id, stream) = self.handle.open_agent();
        let (outlet, messages) = Outlet::new(client.hang_up());
        let (failed, failure) = oneshot::channel();
        let (subscribe, endpoints) = self.endpoints.subscribe(epoch);
        let listener = Listener {
            handle: self.handle.clone(),
            sight: client.sight(),
            connection: id,
            epoch,
            agent: None,
            greeted: false,
            subscribe: Some(subscribe),
            listing: Listing::new(self.listings.for_connection()),
            inbound: request.into_inner(),
        };
        tokio::spawn(Box::new(listener).run(failed));
        let keys = self.keys.listen(client.proof());
        let (handle, keeper) = (self.handle.clone(), self.keeper.clone());
        let teller = Teller { handle, keeper, epoch, stream, outlet, failure, keys, endpoints };
        tokio::spawn(Box::new(teller).run(opening));
        Ok(Response::new(messages))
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

/// Hears what an agent says.
struct Listener {
    handle: Handle,
    sight: Sight,
    connection: ConnectionId,
    epoch: Epoch,
    /// Who it said it is, once it has an id.
    agent: Option<AgentId>,
    greeted: bool,
    /// Starts the feed of endpoints, until the first message has come.
    subscribe: Option<oneshot::Sender<u64>>,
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
        let (mut figures, mut is_stopping, mut peers) = (None, false, Vec::new());
        for item in &mut message.items {
            if let Some(pb::agent_item::Item::Pong(pong)) = &mut item.item {
                figures = pong.figures.take().or(figures);
                is_stopping |= pong.stopping;
                peers.extend(pong.lost_agent_ids.drain(..).map(AgentId));
            }
        }
        if let Some(subscribe) = self.subscribe.take()
            && let Some(pb::AgentItem { item: Some(pb::agent_item::Item::Hello(hello)) }) =
                message.items.first()
            && let Some(digest) = hello.endpoints_digest
        {
            let _ = subscribe.send(digest);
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
        if !peers.is_empty() {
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
    outlet: Outlet<pb::MasterMessage>,
    /// What the listener met with.
    failure: oneshot::Receiver<Box<Status>>,
    /// What it is to be told of keys.
    keys: News,
    endpoints: Subscription,
}

/// What there is to tell.
enum Turn {
    Orders(Result<Vec<AgentOrder>, StreamEnd>),
    /// About keys or endpoints, which are not orders.
    Item(Box<pb::MasterItem>),
}

impl Teller {
    /// Kept small like [`Listener::run`].
    async fn run(mut self: Box<Self>, opening: Opening) {
        let mut opening = Some(opening);
        let mut welcomed = false;
        let late = tokio::time::sleep(OPENING_TIMEOUT);
        tokio::pin!(late);
        let status = loop {
            let turn = tokio::select! {
                orders = self.stream.next(ITEMS_MAX) => Turn::Orders(orders),
                () = late.as_mut(), if opening.is_some() => {
                    let text = format!("the session did not open within {} s", OPENING_TIMEOUT.as_secs());
                    break status::deadline(text);
                }
                // Only what has been welcomed belongs to this cluster.
                item = self.keys.next(), if opening.is_none() => Turn::Item(item),
                Some(item) = self.endpoints.next(), if welcomed => Turn::Item(Box::new(item)),
                () = self.outlet.closed() => return,
                failure = &mut self.failure => {
                    // The agent has ended its half, or the listener has reason to end the session.
                    match failure {
                        Ok(status) if status.code() != Code::Ok => break *status,
                        _ => return,
                    }
                }
            };
            match turn {
                Turn::Item(item) => {
                    if Box::pin(self.send(vec![*item])).await.is_err() {
                        return;
                    }
                }
                Turn::Orders(Ok(mut orders)) => {
                    if let Err(status) = Box::pin(sealed::open_launches(&self.keeper, &mut orders)).await {
                        break status;
                    }
                    welcomed |= orders.iter().any(|order| matches!(order, AgentOrder::Welcome { .. }));
                    if orders
                        .iter()
                        .any(|order| matches!(order, AgentOrder::Welcome { .. } | AgentOrder::Refused(_)))
                    {
                        opening = None;
                    }
                    if Box::pin(self.tell(orders)).await.is_err() {
                        return;
                    }
                }
                Turn::Orders(Err(StreamEnd::NotLeader)) => {
                    let leader = Box::pin(leader(&self.handle)).await;
                    break status::stream_end(StreamEnd::NotLeader, leader.as_deref());
                }
                Turn::Orders(Err(end)) => break status::stream_end(end, None),
            }
        };
        drop(opening);
        Box::pin(self.outlet.end(None, status)).await;
    }

    async fn tell(&mut self, orders: Vec<AgentOrder>) -> Result<(), Gone> {
        let mut packer = Packer::new();
        for order in &orders {
            // The launches of a group go in one message.
            if let Some(full) = packer.push_together(to_proto::agent_order(order)) {
                self.send(full).await?;
            }
        }
        self.send(packer.take()).await
    }

    async fn send(&mut self, items: Vec<pb::MasterItem>) -> Result<(), Gone> {
        let stream = &self.stream;
        self.outlet.send(to_proto::master_message(self.epoch, items), || stream.ended().is_some()).await
    }
}
