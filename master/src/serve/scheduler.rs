//! The service for frameworks: their calls and their event stream.

use std::time::Duration;

use proffer_types::call::{Call, ConnectionId};
use proffer_types::event::{FrameworkEvent, Reply, StreamEnd, Update};
use proffer_types::{FrameworkId, LaunchId, Offer, SessionId};
use proffer_wire::malformed::Malformed;
use proffer_wire::messages::Subscribed;
use proffer_wire::scheduler::v1 as pb;
use proffer_wire::scheduler::v1::scheduler_service_server::SchedulerService;
use proffer_wire::{checksums, from_proto, status, to_proto};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::pack::{Gone, ITEMS_MAX, Messages, Outlet, Packer};
use super::{connection, leader, sealed, store};
use crate::driver::{FrameworkItem, FrameworkStream, Handle, State};
use crate::security::Keeper;

/// Largest age of the host names and attributes that are sent with offers.
const HOSTS_AGE_MAX: Duration = Duration::from_secs(1);

/// The gRPC service for frameworks.
#[derive(Clone)]
pub(crate) struct Scheduler {
    handle: Handle,
    keeper: Keeper,
    heartbeat_ms: u64,
}

impl Scheduler {
    pub(crate) fn new(handle: Handle, keeper: Keeper, heartbeat_ms: u64) -> Self {
        Self { handle, keeper, heartbeat_ms }
    }

    /// Subscribes, and opens the event stream.
    async fn open(
        &self,
        mut request: Request<pb::SubscribeRequest>,
        parse: fn(pb::SubscribeRequest, ConnectionId) -> Result<Call, Malformed>,
    ) -> Result<Response<Messages<pb::Events>>, Status> {
        let client = connection(&request)?;
        let mut known = std::mem::take(&mut request.get_mut().task_checksums);
        known.truncate(checksums::BUCKETS_MAX);
        let (id, stream) = self.handle.open_framework();
        self.ask(request, |request| parse(request, id)).await?;
        let (outlet, events) = Outlet::new(client.hang_up());
        let teller = Teller {
            handle: self.handle.clone(),
            heartbeat_ms: self.heartbeat_ms,
            stream,
            outlet,
            packer: Packer::new(),
            hosts: None,
            known,
        };
        tokio::spawn(teller.run());
        Ok(Response::new(events))
    }

    /// Parses a request, makes the call and waits for its answer.
    async fn ask<T>(
        &self,
        request: Request<T>,
        parse: impl FnOnce(T) -> Result<Call, Malformed>,
    ) -> Result<Reply, Status> {
        let sight = connection(&request)?.sight();
        let call = parse(request.into_inner()).map_err(|error| status::malformed(&error))?;
        settle(self.handle.call(sight, call).await.map_err(|refused| status::refused(&refused))?)
    }
}

/// Turns a stored answer that rejects the whole call into an error.
pub(crate) fn settle(reply: Reply) -> Result<Reply, Status> {
    match reply {
        Reply::Accepted(answer) => match answer.rejected {
            Some(rejection) => Err(status::rejected(rejection)),
            None => Ok(Reply::Accepted(answer)),
        },
        done => Ok(done),
    }
}

#[tonic::async_trait]
impl SchedulerService for Scheduler {
    type SubscribeStream = Messages<pb::Events>;

    async fn subscribe(
        &self,
        request: Request<pb::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        self.open(request, from_proto::subscribe).await
    }

    type SubscribeByNameStream = Self::SubscribeStream;

    async fn subscribe_by_name(
        &self,
        request: Request<pb::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        self.open(request, from_proto::subscribe_by_name).await
    }

    async fn keep_alive(
        &self,
        request: Request<pb::KeepAliveRequest>,
    ) -> Result<Response<pb::KeepAliveResponse>, Status> {
        self.ask(request, from_proto::keep_alive).await?;
        Ok(Response::new(pb::KeepAliveResponse {}))
    }

    async fn put_state(
        &self,
        request: Request<pb::PutStateRequest>,
    ) -> Result<Response<pb::PutStateResponse>, Status> {
        let revision = self.ask(request, from_proto::put_state).await?.index();
        Ok(Response::new(pb::PutStateResponse { revision }))
    }

    async fn get_state(
        &self,
        request: Request<pb::GetStateRequest>,
    ) -> Result<Response<pb::GetStateResponse>, Status> {
        let sight = connection(&request)?.sight();
        store::get(&self.handle, sight, request.into_inner()).await.map(Response::new)
    }

    async fn seal(&self, request: Request<pb::SealRequest>) -> Result<Response<pb::SealResponse>, Status> {
        let client = connection(&request)?;
        sealed::seal(&self.handle, &self.keeper, &client, request.into_inner()).await.map(Response::new)
    }

    async fn get_certificates(
        &self,
        request: Request<pb::GetCertificatesRequest>,
    ) -> Result<Response<pb::GetCertificatesResponse>, Status> {
        let client = connection(&request)?;
        sealed::certificates(&self.handle, &self.keeper, &client, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn unseal(
        &self,
        request: Request<pb::UnsealRequest>,
    ) -> Result<Response<pb::UnsealResponse>, Status> {
        let client = connection(&request)?;
        sealed::unseal(&self.keeper, &client, request.into_inner()).await.map(Response::new)
    }

    type WatchStateStream = Messages<pb::WatchStateResponse>;

    async fn watch_state(
        &self,
        request: Request<pb::WatchStateRequest>,
    ) -> Result<Response<Self::WatchStateStream>, Status> {
        let client = connection(&request)?;
        let pb::WatchStateRequest { framework_id, prefix } = request.into_inner();
        let (handle, sight) = (self.handle.clone(), client.sight());
        let watch = store::Watch { handle, sight, framework: FrameworkId(framework_id), prefix };
        let first = watch.read().await?;
        let (outlet, changes) = Outlet::new(client.hang_up());
        tokio::spawn(watch.run(first, outlet));
        Ok(Response::new(changes))
    }

    async fn accept(
        &self,
        request: Request<pb::AcceptRequest>,
    ) -> Result<Response<pb::AcceptResponse>, Status> {
        let mut shape = Vec::new();
        let reply = self
            .ask(request, |request| {
                let call = from_proto::accept(request)?;
                if let Call::Accept { parts, .. } = &call {
                    shape = to_proto::shape(parts);
                }
                Ok(call)
            })
            .await?;
        match reply {
            Reply::Accepted(answer) => Ok(Response::new(to_proto::accept_response(&answer, &shape))),
            // The call had no operations, so nothing was logged.
            Reply::Done { index } => {
                let operations =
                    |launches: &Vec<usize>| vec![pb::OperationOutcome::default(); launches.len()];
                let parts = shape.iter().map(|launches| pb::PartOutcome { operations: operations(launches) });
                Ok(Response::new(pb::AcceptResponse { index, parts: parts.collect() }))
            }
        }
    }

    async fn decline(
        &self,
        request: Request<pb::DeclineRequest>,
    ) -> Result<Response<pb::DeclineResponse>, Status> {
        self.ask(request, from_proto::decline).await?;
        Ok(Response::new(pb::DeclineResponse {}))
    }

    async fn suppress(
        &self,
        request: Request<pb::SuppressRequest>,
    ) -> Result<Response<pb::SuppressResponse>, Status> {
        self.ask(request, from_proto::suppress).await?;
        Ok(Response::new(pb::SuppressResponse {}))
    }

    async fn revive(
        &self,
        request: Request<pb::ReviveRequest>,
    ) -> Result<Response<pb::ReviveResponse>, Status> {
        self.ask(request, from_proto::revive).await?;
        Ok(Response::new(pb::ReviveResponse {}))
    }

    async fn set_demand(
        &self,
        request: Request<pb::SetDemandRequest>,
    ) -> Result<Response<pb::SetDemandResponse>, Status> {
        self.ask(request, from_proto::set_demand).await?;
        Ok(Response::new(pb::SetDemandResponse {}))
    }

    async fn kill(&self, request: Request<pb::KillRequest>) -> Result<Response<pb::KillResponse>, Status> {
        let index = self.ask(request, from_proto::kill).await?.index();
        Ok(Response::new(pb::KillResponse { index }))
    }

    async fn acknowledge(
        &self,
        request: Request<pb::AcknowledgeRequest>,
    ) -> Result<Response<pb::AcknowledgeResponse>, Status> {
        let index = self.ask(request, from_proto::acknowledge).await?.index();
        Ok(Response::new(pb::AcknowledgeResponse { index }))
    }

    async fn reconcile(
        &self,
        request: Request<pb::ReconcileRequest>,
    ) -> Result<Response<pb::ReconcileResponse>, Status> {
        self.ask(request, from_proto::reconcile).await?;
        Ok(Response::new(pb::ReconcileResponse {}))
    }

    async fn shutdown_executor(
        &self,
        request: Request<pb::ShutdownExecutorRequest>,
    ) -> Result<Response<pb::ShutdownExecutorResponse>, Status> {
        let index = self.ask(request, from_proto::shutdown_executor).await?.index();
        Ok(Response::new(pb::ShutdownExecutorResponse { index }))
    }

    async fn send_message(
        &self,
        request: Request<pb::SendMessageRequest>,
    ) -> Result<Response<pb::SendMessageResponse>, Status> {
        self.ask(request, from_proto::send_message).await?;
        Ok(Response::new(pb::SendMessageResponse {}))
    }

    async fn update_framework(
        &self,
        request: Request<pb::UpdateFrameworkRequest>,
    ) -> Result<Response<pb::UpdateFrameworkResponse>, Status> {
        let index = self.ask(request, from_proto::update_framework).await?.index();
        Ok(Response::new(pb::UpdateFrameworkResponse { index }))
    }

    async fn teardown(
        &self,
        request: Request<pb::TeardownRequest>,
    ) -> Result<Response<pb::TeardownResponse>, Status> {
        let index = self.ask(request, from_proto::teardown).await?.index();
        Ok(Response::new(pb::TeardownResponse { index }))
    }
}

/// Sends the driver's events for one framework to its stream.
struct Teller {
    handle: Handle,
    heartbeat_ms: u64,
    stream: FrameworkStream,
    outlet: Outlet<pb::Events>,
    packer: Packer<pb::Event>,
    /// The checksums of the tasks that the framework knows, until the snapshot is sent.
    known: Vec<u64>,
    /// The state from which the host names and attributes for offers are taken, and when it was read.
    hosts: Option<(Box<State>, Instant)>,
}

impl Teller {
    async fn run(mut self) {
        let end = loop {
            let items = tokio::select! {
                items = self.stream.next(ITEMS_MAX) => items,
                () = self.outlet.closed() => return,
            };
            let items = match items {
                Ok(items) => items,
                Err(end) => break end,
            };
            for item in items {
                if self.tell(item).await.is_err() {
                    return;
                }
            }
            if self.flush().await.is_err() {
                return;
            }
            // An old state keeps memory of everything that was replaced since. Drop it at the next heartbeat at the
            // latest.
            if self.hosts.as_ref().is_some_and(|(_, read_at)| read_at.elapsed() > HOSTS_AGE_MAX) {
                self.hosts = None;
            }
        };
        let leader = match end {
            StreamEnd::NotLeader => leader(&self.handle).await,
            _ => None,
        };
        let last = pb::Events { events: vec![to_proto::error(end)] };
        self.outlet.end(Some(last), status::stream_end(end, leader.as_deref())).await;
    }

    async fn tell(&mut self, item: FrameworkItem) -> Result<(), Gone> {
        match item {
            FrameworkItem::Open { framework, session, last_seq, state } => {
                self.open(framework, session, last_seq, state).await
            }
            FrameworkItem::Tasks { framework, state } => self.tasks(framework, &state).await,
            FrameworkItem::Event(FrameworkEvent::Offers(offers)) => self.offers(offers).await,
            FrameworkItem::Event(event) => {
                let event = match event {
                    FrameworkEvent::Rescind(offers) => to_proto::rescind(&offers),
                    FrameworkEvent::Update(update) => to_proto::update(&update),
                    FrameworkEvent::Failure { agent, removed } => to_proto::failure(agent, removed),
                    FrameworkEvent::Unavailability { agent, unavailability } => {
                        to_proto::agent_unavailability(agent, unavailability)
                    }
                    FrameworkEvent::ExecutorEnded { agent, executor, status } => {
                        to_proto::executor_ended(agent, &executor, &status)
                    }
                    FrameworkEvent::Message { agent, executor, data } => {
                        to_proto::message(agent, &executor, data)
                    }
                    FrameworkEvent::Error(end) => to_proto::error(end),
                    FrameworkEvent::Heartbeat => to_proto::heartbeat(self.applied().await),
                    // The driver sends the first two as separate items; offers are handled above.
                    FrameworkEvent::Subscribed { .. }
                    | FrameworkEvent::Tasks { .. }
                    | FrameworkEvent::Offers(_) => return Ok(()),
                };
                self.push(event).await
            }
        }
    }

    /// Sends the start of a stream: Subscribed, a snapshot of all tasks, and every status that is not acknowledged.
    async fn open(
        &mut self,
        framework: FrameworkId,
        session: SessionId,
        last_seq: u64,
        state: Box<State>,
    ) -> Result<(), Gone> {
        let subscribed = Subscribed {
            framework,
            session,
            heartbeat_ms: self.heartbeat_ms,
            cluster: state.registry.cluster().unwrap_or_default(),
            epoch: state.epoch,
            last_seq,
        };
        self.push(to_proto::subscribed(&subscribed)).await?;
        self.flush().await?;
        let known = std::mem::take(&mut self.known);
        let (mut sums, mut launches, mut pending) = (vec![0; known.len()], Vec::new(), Vec::new());
        for task in state.registry.tasks_of_framework(framework) {
            checksums::add(&mut sums, task.launch_id, task.status.position(), task.status.state);
            launches.push(task.launch_id);
            pending.extend((!task.pending.is_empty()).then_some(task.launch_id));
        }
        let unchanged = Vec::from_iter(sums.iter().zip(&known).map(|(own, theirs)| own == theirs));
        launches.retain(|it| checksums::bucket(*it, unchanged.len()).is_none_or(|at| !unchanged[at]));
        let mut tasks: Packer<to_proto::SnapshotTask> = Packer::new();
        for launch in &launches {
            let Some(task) = state.registry.task(*launch) else { continue };
            if let Some(full) = tasks.push(to_proto::snapshot_task(task)) {
                self.push(to_proto::snapshot(full)).await?;
            }
        }
        let rest = tasks.take();
        if !rest.is_empty() {
            self.push(to_proto::snapshot(rest)).await?;
        }
        self.push(to_proto::snapshot_end(state.registry.applied(), unchanged)).await?;
        for launch in &pending {
            let Some(task) = state.registry.task(*launch) else { continue };
            for status in &task.pending {
                let update = Update {
                    launch: Some(task.launch_id),
                    task_id: task.task_id.clone(),
                    agent: task.agent,
                    status: Some(status.clone()),
                    acknowledge: true,
                };
                self.push(to_proto::update(&update)).await?;
            }
        }
        self.hosts = Some((state, Instant::now()));
        self.flush().await
    }

    /// Answers a Reconcile of all tasks.
    async fn tasks(&mut self, framework: FrameworkId, state: &State) -> Result<(), Gone> {
        for launch in launches_of(state, framework) {
            let Some(task) = state.registry.task(launch) else { continue };
            let update = Update {
                launch: Some(launch),
                task_id: task.task_id.clone(),
                agent: task.agent,
                status: Some(task.status.clone()),
                acknowledge: false,
            };
            self.push(to_proto::update(&update)).await?;
        }
        Ok(())
    }

    async fn offers(&mut self, offers: Vec<Offer>) -> Result<(), Gone> {
        let stale = |hosts: &(Box<State>, Instant)| {
            hosts.1.elapsed() > HOSTS_AGE_MAX
                || offers.iter().any(|o| hosts.0.registry.agent(o.agent).is_none())
        };
        if self.hosts.as_ref().is_none_or(stale)
            && let Ok(state) = self.handle.state().await
        {
            self.hosts = Some((Box::new(state), Instant::now()));
        }
        let Some((state, _)) = &self.hosts else { return Ok(()) };
        let mut events = Vec::new();
        let mut packer = Packer::new();
        let event = |offers| pb::Event { event: Some(pb::event::Event::Offers(pb::Offers { offers })) };
        for offer in &offers {
            // The agent was removed meanwhile. The offer is rescinded by an event that follows.
            let Some(agent) = state.registry.agent(offer.agent) else { continue };
            events.extend(packer.push(to_proto::offer(offer, &agent.info)).map(event));
        }
        events.extend(Some(packer.take()).filter(|rest| !rest.is_empty()).map(event));
        for event in events {
            self.push(event).await?;
        }
        Ok(())
    }

    async fn applied(&mut self) -> u64 {
        self.handle.state().await.map_or(0, |state| state.registry.applied())
    }

    async fn push(&mut self, event: pb::Event) -> Result<(), Gone> {
        match self.packer.push(event) {
            Some(full) => self.send(full).await,
            None => Ok(()),
        }
    }

    async fn flush(&mut self) -> Result<(), Gone> {
        let events = self.packer.take();
        if events.is_empty() { Ok(()) } else { self.send(events).await }
    }

    async fn send(&self, events: Vec<pb::Event>) -> Result<(), Gone> {
        self.outlet.send(pb::Events { events }, || self.stream.ended().is_some()).await
    }
}

fn launches_of(state: &State, framework: FrameworkId) -> Vec<LaunchId> {
    state.registry.tasks_of_framework(framework).map(|task| task.launch_id).collect()
}
