//! The loop that owns a [`Core`] and performs its outputs over gRPC.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use proffer_types::Role;
use proffer_types::command::Ack;
use proffer_types::demand::{Demand, QueueEntry};
use proffer_wire::scheduler::v1 as pb;
use proffer_wire::scheduler::v1::scheduler_service_client::SchedulerServiceClient;
use proffer_wire::{from_proto, to_proto};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::addresses::Addresses;
use crate::channel::{self, Channel, RECEIVE_BYTES_MAX};
use crate::convert;
use crate::core::{
    CallError, Core, DialId, Ended, Event, Failure, Header, Heard, Output, Reply, Request, Subscribe, Ticket,
};
use crate::credentials::{self, Credentials};
use crate::failure::{call_failure, failure};
use crate::leader::{Connections, Leader};
use crate::scheduler::Identity;
use crate::tags::Tags;

/// Events queued for a slow author; above this nothing more is read from the master, who then cuts the stream.
const BACKLOG_MAX: usize = 1_024;
/// Messages between a stream's reader and the loop.
const MESSAGES_WAITING: usize = 16;
/// A call without an answer for so long is lost: the connection answers pings, but nobody works behind it.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// What the author's side asks of the loop.
#[derive(Debug)]
pub(crate) enum Command {
    /// A call, and where its answer goes.
    Call(Request, oneshot::Sender<Result<Reply, CallError>>),
    SetQueue(Role, Option<Demand>, Vec<QueueEntry>, oneshot::Sender<Result<Reply, CallError>>),
    /// A status was dealt with.
    Handed(Ack),
    /// Close the session without a teardown.
    Close,
    /// Why there is no leader.
    Report(oneshot::Sender<Vec<(String, String)>>),
}

/// What the loop hands to the author's side.
#[allow(clippy::large_enum_variant, reason = "there is one End in the life of a stream")]
#[derive(Debug)]
pub(crate) enum Delivered {
    Event { event: Event, ack: Option<Ack> },
    End(Ended),
}

/// One message of an event stream.
struct Received {
    heard: Vec<Heard>,
    /// Of its SnapshotEnd, if it has one.
    unchanged: Vec<bool>,
}

type StreamItem = (DialId, Result<Received, Failure>);
type CallEnd = (DialId, Ticket, Result<Reply, Failure>);

/// What the loop waits for.
enum Happening {
    Asked(Option<Command>),
    Heard(DialId, Result<Received, Failure>),
    Answered(DialId, Ticket, Result<Reply, Failure>),
    /// Another master leads.
    Elected,
    Due,
}

pub(crate) struct Driver {
    core: Core,
    began: Instant,
    commands: mpsc::Receiver<Command>,
    events: mpsc::Sender<Delivered>,
    /// `None` once the session has ended: who still waits for an identity hears so.
    identity: Option<watch::Sender<Option<Identity>>>,
    /// Of the leader of the last subscription.
    pub(crate) generation: Arc<AtomicU16>,
    pub(crate) leader: watch::Receiver<Option<Leader>>,
    masters: Vec<String>,
    /// For event streams. Calls do not share them, because a master closes a slow reader's whole connection.
    for_events: Connections,
    /// Opened by the first call.
    for_calls: Option<Connections>,
    /// Instead of this process's.
    credentials: Option<Credentials>,
    pub(crate) addresses: Addresses,
    pub(crate) tags: Tags,
    streams: mpsc::Receiver<StreamItem>,
    streams_in: mpsc::Sender<StreamItem>,
    replies: mpsc::UnboundedReceiver<CallEnd>,
    replies_in: mpsc::UnboundedSender<CallEnd>,
    dials: BTreeMap<DialId, AbortHandle>,
    /// Those of `for_calls` that this subscription has used, which spares each call the lookup of its credentials.
    channels: BTreeMap<String, Channel>,
    waiting: BTreeMap<Ticket, oneshot::Sender<Result<Reply, CallError>>>,
    backlog: VecDeque<Delivered>,
    over: bool,
}

impl Driver {
    pub(crate) fn new(
        core: Core,
        commands: mpsc::Receiver<Command>,
        events: mpsc::Sender<Delivered>,
        identity: watch::Sender<Option<Identity>>,
        masters: &[String],
        credentials: Option<Credentials>,
    ) -> Self {
        let for_events = connections(masters, credentials.clone());
        let (streams_in, streams) = mpsc::channel(MESSAGES_WAITING);
        // Bounded by the core's window of open calls.
        let (replies_in, replies) = mpsc::unbounded_channel();
        Self {
            core,
            began: Instant::now(),
            commands,
            events,
            identity: Some(identity),
            generation: Arc::default(),
            leader: for_events.leader(),
            masters: masters.to_vec(),
            for_events,
            for_calls: None,
            credentials,
            addresses: Addresses::default(),
            tags: Tags::default(),
            streams,
            streams_in,
            replies,
            replies_in,
            dials: BTreeMap::new(),
            channels: BTreeMap::new(),
            waiting: BTreeMap::new(),
            backlog: VecDeque::new(),
            over: false,
        }
    }

    pub(crate) async fn run(mut self) {
        self.core.on_time(self.now());
        loop {
            self.perform();
            if self.over && self.backlog.is_empty() {
                return self.answer_the_rest().await;
            }
            let paused = self.backlog.len() >= BACKLOG_MAX;
            let deadline = self.core.next_deadline().map(|at| self.began + Duration::from_millis(at));
            let happening = tokio::select! {
                // A fixed order lets the test kit repeat a run. No branch starves a later one: each needs a message on a
                // stream or a response before it is ready again.
                biased;
                () = sleep_until(deadline) => Happening::Due,
                Ok(()) = self.leader.changed() => Happening::Elected,
                Some((dial, ticket, result)) = self.replies.recv() => Happening::Answered(dial, ticket, result),
                permit = self.events.reserve(), if !self.backlog.is_empty() => {
                    match permit {
                        Ok(permit) => if let Some(item) = self.backlog.pop_front() { permit.send(item) },
                        // The author listens no more; what he was not told stays unacknowledged.
                        Err(_) => self.backlog.clear(),
                    }
                    continue;
                }
                command = self.commands.recv() => Happening::Asked(command),
                Some((dial, item)) = self.streams.recv(), if !paused => Happening::Heard(dial, item),
            };
            self.on_happening(happening, paused);
        }
    }

    fn on_happening(&mut self, happening: Happening, paused: bool) {
        let now = self.now();
        match happening {
            Happening::Asked(Some(command)) => self.on_command(command),
            Happening::Asked(None) => self.core.close(),
            Happening::Heard(dial, item) => self.on_stream(dial, item),
            Happening::Answered(dial, ticket, result) => self.core.on_reply(now, dial, ticket, result),
            Happening::Elected => {
                let leader = self.leader.borrow_and_update().clone();
                if let Some(Leader { address, epoch, masters }) = leader {
                    self.core.on_masters(&masters);
                    self.core.on_leader(now, &address, epoch);
                }
            }
            Happening::Due => {
                if paused {
                    self.core.on_reading_paused(now);
                }
                self.core.on_time(now);
            }
        }
    }

    /// The subscription is over; whoever still asks is told so.
    async fn answer_the_rest(mut self) {
        for dial in std::mem::take(&mut self.dials).into_values() {
            dial.abort();
        }
        while let Some(command) = self.commands.recv().await {
            self.on_command(command);
            self.perform();
        }
    }

    fn now(&self) -> u64 {
        self.began.elapsed().as_millis().try_into().unwrap_or(u64::MAX)
    }

    fn on_command(&mut self, command: Command) {
        let now = self.now();
        match command {
            Command::SetQueue(role, demand, queue, answer) => {
                self.waiting.insert(self.core.set_queue(now, role, demand, queue), answer);
            }
            Command::Call(request, answer) => {
                self.tags.forget_answered(&request);
                let ticket = self.core.call(now, request);
                self.waiting.insert(ticket, answer);
            }
            Command::Handed(ack) => self.core.handed(now, ack),
            Command::Close => self.core.close(),
            Command::Report(answer) => drop(answer.send(self.core.seek_report())),
        }
    }

    fn on_stream(&mut self, dial: DialId, item: Result<Received, Failure>) {
        let now = self.now();
        match item {
            Ok(Received { heard, mut unchanged }) => {
                for heard in heard {
                    if matches!(heard, Heard::SnapshotEnd { .. }) {
                        self.core.on_unchanged(dial, std::mem::take(&mut unchanged));
                    }
                    self.core.on_heard(now, dial, heard);
                }
            }
            Err(failure) => {
                // The core hangs up only on streams that are still open, and a handle keeps its ended task's memory.
                self.dials.remove(&dial);
                self.core.on_stream_end(now, dial, failure);
            }
        }
    }

    fn perform(&mut self) {
        while let Some(output) = self.core.poll() {
            match output {
                Output::Dial { dial, master, subscribe } => {
                    tracing::debug!(%master, "subscribing");
                    let (credentials, out) = (self.credentials.clone(), self.streams_in.clone());
                    let (addresses, connections) = (self.addresses.clone(), self.for_events.clone());
                    let (tags, checksums) = (self.tags.clone(), self.core.checksums());
                    let reader = tokio::spawn(async move {
                        let stream = async {
                            let credentials = channel::credentials_for(credentials.as_ref())?;
                            let channel = connections.connect(&master, credentials.as_ref()).await;
                            let channel =
                                channel.map_err(|error| Failure::Transport(channel::reason(&error)))?;
                            read(dial, &master, channel, (&subscribe, checksums), &addresses, &tags, &out)
                                .await
                        };
                        let end = stream
                            .await
                            .err()
                            .unwrap_or_else(|| Failure::Transport("the stream ended".into()));
                        drop(out.send((dial, Err(end))).await);
                    });
                    self.dials.insert(dial, reader.abort_handle());
                }
                Output::Hang { dial } => {
                    self.dials.remove(&dial).into_iter().for_each(|reader| reader.abort())
                }
                Output::Forget { master } => {
                    self.channels.remove(&master);
                    self.for_calls.iter().chain([&self.for_events]).for_each(|it| it.forget(&master));
                }
                Output::Send { dial, master, ticket, header, request } => {
                    self.send(dial, &master, ticket, header, request);
                }
                Output::Answer { ticket, result } => {
                    // Whoever asked may have stopped waiting.
                    self.waiting
                        .remove(&ticket)
                        .into_iter()
                        .for_each(|answer| drop(answer.send(result.clone())));
                }
                Output::Deliver { event, ack } => {
                    if let (Event::Subscribed { framework, session, cluster, .. }, Some(known)) =
                        (&event, &self.identity)
                    {
                        let (framework, session, cluster) = (*framework, *session, *cluster);
                        self.channels.clear();
                        self.generation.store(self.core.generation(), Ordering::SeqCst);
                        known.send_replace(Some(Identity { framework, session, cluster }));
                    }
                    self.backlog.push_back(Delivered::Event { event, ack });
                }
                Output::End(why) => {
                    self.over = true;
                    self.identity = None;
                    self.for_calls = None;
                    self.backlog.push_back(Delivered::End(why));
                }
            }
        }
    }

    fn send(&mut self, dial: DialId, master: &str, ticket: Ticket, header: Header, request: Arc<Request>) {
        let (replies, queue) = (self.replies_in.clone(), self.core.queue_of(ticket));
        let channel = match self.channels.get(master) {
            Some(channel) => Ok(channel.clone()),
            None => channel::credentials_for(self.credentials.as_ref()).and_then(|credentials| {
                let open = || connections(&self.masters, self.credentials.clone());
                self.for_calls.get_or_insert_with(open).lazy(master, credentials.as_ref())
            }),
        };
        match channel {
            Ok(channel) => {
                self.channels.insert(master.to_owned(), channel.clone());
                tokio::spawn(async move {
                    let result =
                        match tokio::time::timeout(CALL_TIMEOUT, call(channel, header, &request, &queue))
                            .await
                        {
                            Ok(result) => result.map_err(|status| call_failure(&status, &request)),
                            Err(_) => Err(Failure::Transport(format!("no response within {CALL_TIMEOUT:?}"))),
                        };
                    drop(replies.send((dial, ticket, result)));
                });
            }
            Err(failure) => drop(replies.send((dial, ticket, Err(failure)))),
        }
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

fn connections(masters: &[String], given: Option<Credentials>) -> Connections {
    Connections::watch(masters, channel::BUSY, None, move || {
        credentials::or_own(given.as_ref()).map_err(drop)
    })
}

/// Opens an event stream, and passes its events on.
async fn read(
    dial: DialId,
    master: &str,
    channel: Channel,
    (subscribe, task_checksums): (&Subscribe, Vec<u64>),
    addresses: &Addresses,
    tags: &Tags,
    out: &mpsc::Sender<StreamItem>,
) -> Result<(), Failure> {
    let mut client = SchedulerServiceClient::new(channel).max_decoding_message_size(RECEIVE_BYTES_MAX);
    let Subscribe { info, framework, session, origin, suppressed, last_seq, by_name } = subscribe;
    let request = to_proto::subscribe(info, *framework, *session, *origin, suppressed, *last_seq);
    let request = pb::SubscribeRequest { task_checksums, ..request };
    let opened =
        if *by_name { client.subscribe_by_name(request).await } else { client.subscribe(request).await };
    let mut stream = opened.map_err(|status| failure(&status))?.into_inner();
    while let Some(message) = stream.message().await.map_err(|status| failure(&status))? {
        let unchanged = message
            .events
            .iter()
            .find_map(|it| match &it.event {
                Some(pb::event::Event::SnapshotEnd(end)) => Some(end.unchanged.clone()),
                _ => None,
            })
            .unwrap_or_default();
        let told = from_proto::events(message);
        let told =
            told.map_err(|error| Failure::Transport(format!("{master} sent a malformed event: {error}")))?;
        told.iter().for_each(|event| addresses.learn(event));
        told.iter().for_each(|event| tags.learn(event));
        let heard = told.into_iter().filter_map(convert::heard).collect();
        if out.send((dial, Ok(Received { heard, unchanged }))).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

async fn call(
    channel: Channel,
    header: Header,
    request: &Request,
    queue: &[QueueEntry],
) -> Result<Reply, tonic::Status> {
    let mut client = SchedulerServiceClient::new(channel).max_decoding_message_size(RECEIVE_BYTES_MAX);
    let id = convert::call_id(header);
    let unlogged = Reply::Done { index: 0 };
    Ok(match request {
        Request::Accept { parts, atomic, filter_ms } => {
            let request = to_proto::accept(&id, *atomic, &convert::parts(parts), *filter_ms);
            let response = client.accept(request).await?.into_inner();
            Reply::Accepted(convert::accepted(from_proto::accept_response(response), &[]))
        }
        Request::AcceptPlans { plans, atomic, filter_ms } => {
            let request = to_proto::accept(&id, *atomic, &convert::plans(plans), *filter_ms);
            let response = client.accept(request).await?.into_inner();
            Reply::Accepted(convert::accepted(from_proto::accept_response(response), plans))
        }
        Request::Decline { offers, filter_ms } => {
            client.decline(to_proto::decline(&id, offers, *filter_ms)).await.map(|_| unlogged)?
        }
        Request::Suppress(roles) => {
            client.suppress(to_proto::suppress(&id, roles)).await.map(|_| unlogged)?
        }
        Request::Revive(roles) => client.revive(to_proto::revive(&id, roles)).await.map(|_| unlogged)?,
        Request::SetDemand { role, demand } => client
            .set_demand(to_proto::set_demand(&id, role, demand.as_ref(), queue))
            .await
            .map(|_| unlogged)?,
        Request::Kill { task, grace_ms } => {
            let response = client.kill(to_proto::kill(&id, task, *grace_ms)).await?.into_inner();
            Reply::Done { index: response.index }
        }
        Request::ShutdownExecutor { agent, executor } => {
            let request = to_proto::shutdown_executor(&id, *agent, executor);
            let response = client.shutdown_executor(request).await?.into_inner();
            Reply::Done { index: response.index }
        }
        Request::SendMessage { agent, executor, data } => {
            let data = bytes::Bytes::copy_from_slice(data);
            let request = to_proto::send_message(&id, *agent, executor, data);
            client.send_message(request).await.map(|_| unlogged)?
        }
        Request::UpdateFramework(info) => {
            let request = to_proto::update_framework(&id, info);
            let response = client.update_framework(request).await?.into_inner();
            Reply::Done { index: response.index }
        }
        Request::Acknowledge(acks) => {
            let response = client.acknowledge(to_proto::acknowledge(&id, acks)).await?.into_inner();
            Reply::Done { index: response.index }
        }
        Request::Reconcile(tasks) => {
            client.reconcile(to_proto::reconcile(&id, tasks)).await.map(|_| unlogged)?
        }
        Request::PutState(writes) => {
            let response = client.put_state(to_proto::put_state(&id, writes)).await?.into_inner();
            Reply::Done { index: response.revision }
        }
        Request::GetState { prefix, after, limit } => {
            let call = Some(to_proto::call_header(&id));
            let request =
                pb::GetStateRequest { call, prefix: prefix.clone(), after: after.clone(), limit: *limit };
            Reply::State(from_proto::state_page(client.get_state(request).await?.into_inner()))
        }
        Request::KeepAlive => {
            let request = pb::KeepAliveRequest { call: Some(to_proto::call_header(&id)) };
            client.keep_alive(request).await.map(|_| unlogged)?
        }
        Request::Teardown => {
            let response = client.teardown(to_proto::teardown(&id)).await?.into_inner();
            Reply::Done { index: response.index }
        }
    })
}

#[cfg(test)]
mod tests {
    use proffer_types::RequestId;

    use super::*;
    use crate::core::Config;

    /// Nothing is awaited, so no reader runs and no connection is made.
    #[tokio::test]
    async fn failed_subscriptions_are_not_retained() {
        let core = Core::standby(Config {
            masters: vec!["master.invalid:1".into()],
            info: Default::default(),
            framework: None,
            suppressed: Default::default(),
            origin: RequestId(1),
            seed: 1,
        });
        let (commands, events, identity) = (mpsc::channel(1).1, mpsc::channel(1).0, watch::channel(None).0);
        let mut driver = Driver::new(core, commands, events, identity, &[], None);
        let failures = [
            Failure::NotLeader { leader: None },
            Failure::Busy { retry_after_ms: 1 },
            Failure::Transport("refused".into()),
        ];
        for failure in failures {
            driver.core.on_time(driver.core.next_deadline().unwrap());
            driver.perform();
            let dial = *driver.dials.keys().next().unwrap();
            driver.on_stream(dial, Err(failure));
            assert!(driver.dials.is_empty(), "{:?}", driver.dials);
        }
    }
}
