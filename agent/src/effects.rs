//! Performs the core's effects, strictly in order.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use proffer_containerizer::{ContainerSpec, Containerizer, InstanceId};
use proffer_types::event::{AgentReport, DataAction, LaunchKind};
use proffer_types::executor::ExecutorEvent;
use proffer_types::record::LaunchOrder;
use proffer_types::{AgentId, CellTag, Epoch, ErrorReason, LaunchId, limits};
use proffer_wire::agent::v1 as pb;
use proffer_wire::agent::v1::agent_item::Item;
use proffer_wire::to_proto;
use prost::Message;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::batching::Batching;
use crate::core::{Core, Disconnect, Effect, Fatal, Place, Record, container_spec, executor_task};
use crate::data::{self, Ticket, Wakers, Wish};
use crate::delayed_kills::DelayedKills;
use crate::devices::with_devices;
use crate::executors::Served;
use crate::history::History;
use crate::keys::Keys;
use crate::make::Makers;
use crate::metrics::Meter;
use crate::recover::{self, Store};

/// Limits of one message to the master. The second is exceeded by at most one report.
const REPORTS_MAX: usize = 256;
const MESSAGE_BYTES: usize = 128 << 10;
/// Most bytes of a listing in one message. Masters accept messages of up to 4 MiB.
const LISTING_BYTES: usize = 1 << 20;
/// How often a full stream is tried again, and for how long.
const SEND_RETRY: Duration = Duration::from_millis(20);
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Data connections for operators (logs, exec, files) at once.
const READERS_MAX: usize = 128;
/// Connections opened at once only to answer that there are too many.
const REFUSALS_MAX: usize = 8;
/// Requests of data connections to the driver that may be queued.
const WISHES_QUEUED: usize = 64;

/// Why the agent ends.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The masters refuse this agent for good.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// The checkpoint or the identity cannot be written. Nothing that depends on them may be done.
    #[error("write to the work directory")]
    Store(#[from] recover::Error),
}

/// The open stream to a master.
pub(crate) struct Stream {
    pub(crate) number: u64,
    pub(crate) address: String,
    pub(crate) outbound: mpsc::Sender<pb::AgentMessage>,
    pub(crate) overflow: Overflow,
    /// Closes the stream when it is dropped.
    pub(crate) _guard: oneshot::Sender<()>,
}

/// Messages that wait for room in the stream. A new session sends all backlogs at once, which may not fit.
#[derive(Default)]
pub(crate) struct Overflow {
    messages: VecDeque<pb::AgentMessage>,
    /// Since when none has found room.
    stalled_since: Option<Instant>,
}

impl Overflow {
    /// Sends what fits. Returns false if the master has stopped reading.
    fn drain(&mut self, outbound: &mpsc::Sender<pb::AgentMessage>, now: Instant) -> bool {
        while let Some(message) = self.messages.pop_front() {
            // If the stream is closed, the driver will hear of it.
            if let Err(mpsc::error::TrySendError::Full(message)) = outbound.try_send(message) {
                self.messages.push_front(message);
                return now - *self.stalled_since.get_or_insert(now) < SEND_TIMEOUT;
            }
            self.stalled_since = None;
        }
        true
    }
}

/// Everything that effects act on: the work directory, the containerizer, the streams.
pub(crate) struct Effects {
    pub(crate) store: Store,
    pub(crate) containerizer: Box<dyn Containerizer>,
    pub(crate) stream: Option<Stream>,
    keys: Keys,
    pub(crate) makers: Makers,
    /// The connections of custom executors.
    pub(crate) served: Served,
    readers: Arc<Semaphore>,
    refusals: Arc<Semaphore>,
    /// Wakes connections that follow a task's output.
    pub(crate) wakers: Wakers,
    pub(crate) wishes: mpsc::Sender<Wish>,
    pub(crate) meter: Arc<Meter>,
    pub(crate) history: History,
    /// Reports that will go in the next message.
    reports: Vec<AgentReport>,
    batching: Batching,
    /// When they are sent at the latest.
    send_at: Option<Instant>,
    delayed_kills: DelayedKills,
}

impl Effects {
    pub(crate) fn new(
        store: Store,
        containerizer: Box<dyn Containerizer>,
        served: Served,
        keys: Keys,
        makers: Makers,
    ) -> (Self, mpsc::Receiver<Wish>) {
        let (wishes, wished) = mpsc::channel(WISHES_QUEUED);
        let effects = Self {
            store,
            containerizer,
            stream: None,
            keys,
            makers,
            served,
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            refusals: Arc::new(Semaphore::new(REFUSALS_MAX)),
            wakers: Wakers::new(),
            wishes,
            meter: Arc::default(),
            history: History::default(),
            reports: Vec::new(),
            batching: Batching::default(),
            send_at: None,
            delayed_kills: DelayedKills::default(),
        };
        (effects, wished)
    }

    /// Replaces the stream to the master.
    pub(crate) fn open_stream(&mut self, stream: Stream) {
        self.close_stream();
        self.stream = Some(stream);
    }

    /// Closes the stream and drops the reports for it. The next session begins with the agent's whole state.
    pub(crate) fn close_stream(&mut self) -> Option<Stream> {
        self.reports.clear();
        self.batching = Batching::default();
        self.stream.take()
    }

    /// The master has committed the statuses of a launch up to `task_seq`.
    pub(crate) fn confirmed(&mut self, launch: LaunchId, task_seq: u32) {
        self.batching.confirmed(launch, task_seq);
    }

    /// Whether the stream has room for an executor's message. Those may be dropped, so half of the room is kept for
    /// statuses.
    pub(crate) fn has_room(&self) -> bool {
        let half = |stream: &Stream| stream.outbound.capacity() > stream.outbound.max_capacity() / 2;
        self.stream.as_ref().is_none_or(half) && self.reports.len() < REPORTS_MAX
    }

    /// Performs all effects that the core has. After an error the agent must end.
    pub(crate) fn perform(&mut self, core: &mut Core) -> Result<(), Error> {
        for (launch, grace_ms) in self.delayed_kills.take_due(core, &self.makers.discovery) {
            self.containerizer.kill(launch, grace_ms);
        }
        let containerizer = &mut self.containerizer;
        let effects = core.take_effects(&mut |framework| containerizer.assign(framework));
        let mut records: Vec<Record> = Vec::new();
        log_starts(&effects);
        for effect in effects {
            let _span = self.history.log(core, &effect);
            // Consecutive records are written together.
            if let Effect::Checkpoint(record) = effect {
                self.meter.note(&record);
                records.push(record);
                continue;
            }
            self.write(&mut records)?;
            self.act(core, effect)?;
        }
        self.write(&mut records)?;
        self.send_at = self.batching.holds(&self.reports, REPORTS_MAX, Instant::now());
        if self.send_at.is_none() {
            self.flush(core);
        }
        if self.store.wants_rewriting() {
            self.store.rewrite(&core.records())?;
        }
        Ok(())
    }

    fn write(&mut self, records: &mut Vec<Record>) -> Result<(), Error> {
        if !records.is_empty() {
            self.store.append(records)?;
            records.clear();
        }
        Ok(())
    }

    fn act(&mut self, core: &mut Core, effect: Effect) -> Result<(), Error> {
        match effect {
            Effect::Checkpoint(_) => unreachable!("written in batches by the caller"),
            Effect::PersistIdentity(identity) => self.store.write_identity(&identity)?,
            Effect::Send(report) => self.reports.push(report),
            Effect::Recover { known, living } => {
                self.makers.keep(living);
                tracing::info!(
                    launches = known.len(),
                    "recovering the containers of the previous agent process"
                );
                self.containerizer.recover(known);
            }
            Effect::Make { launch, need } => {
                if let Some(order) = core.launch(launch).and_then(|held| held.order) {
                    self.makers.make(order, need);
                }
            }
            Effect::Unmake(launch) => self.makers.unmake(launch),
            Effect::Metadata(policy) => {
                if let Some(cloud) = &mut self.makers.cloud {
                    cloud.set_policy(policy, core, &mut *self.containerizer);
                }
            }
            Effect::Volumes(job) => self.makers.volumes.run(job),
            Effect::Launch { order, instance } => self.launch(core, &order, instance),
            Effect::LaunchGroup { orders, instance } => self.launch_group(core, &orders, instance),
            Effect::Listen(executor) => {
                let order = core.launch(executor).and_then(|held| held.order);
                let data_max = match order.is_some_and(|order| order.spec.is_mesos_executor()) {
                    true => limits::MESOS_STATUS_DATA_BYTES_MAX,
                    false => limits::STATUS_DATA_BYTES_MAX,
                };
                self.served.listen(executor, data_max, self.containerizer.as_mut());
            }
            Effect::EndListening(executor) => self.served.end(executor),
            Effect::Hand { executor, orders } => self.hand(core, executor, &orders),
            Effect::ToExecutor { executor, event } => self.served.tell(executor, &event),
            Effect::Resize { launch, cpus_milli, memory_bytes } => {
                self.containerizer.resize(launch, cpus_milli, memory_bytes);
            }
            Effect::Kill { launch, grace_ms } => {
                tracing::info!(launch.id = launch.0, grace_ms, "killing a task");
                if !self.delayed_kills.delay(core, launch, grace_ms) {
                    self.containerizer.kill(launch, grace_ms);
                }
            }
            Effect::Forget(launch) => {
                self.delayed_kills.forget(launch);
                self.containerizer.forget(launch);
            }
            Effect::OpenData { ticket, principal, action, launch, expires_ms } => {
                self.open_data(core, ticket, &principal, action, launch, expires_ms);
            }
            Effect::Reconnect(why) => match (self.close_stream(), why) {
                (Some(stream), Disconnect::OfferChanged) => {
                    tracing::info!(master = stream.address, %why, "opening another session");
                }
                (Some(stream), _) => tracing::warn!(master = stream.address, %why, "closing the session"),
                (None, _) => {}
            },
            Effect::Stop(fatal) => return Err(fatal.into()),
        }
        Ok(())
    }

    /// When [`perform`](Self::perform) must be called again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.delayed_kills.deadlines().chain(self.send_at).min()
    }

    fn launch(&mut self, core: &Core, order: &LaunchOrder, instance: InstanceId) {
        let spec = self.spec(core, order, instance);
        self.batching.launched(order.launch);
        self.containerizer.launch(spec);
    }

    fn launch_group(&mut self, core: &Core, orders: &[LaunchOrder], instance: InstanceId) {
        if let Some(first) = orders.first() {
            tracing::info!(launch.id = first.launch.0, tasks = orders.len(), "starting a group of tasks");
        }
        let specs = orders.iter().map(|order| self.spec(core, order, instance)).collect();
        orders.iter().for_each(|order| self.batching.launched(order.launch));
        self.containerizer.launch_group(specs);
    }

    fn spec(&self, core: &Core, order: &LaunchOrder, instance: InstanceId) -> ContainerSpec {
        let spec = self.in_place(core, order, Some(instance), |place| container_spec(order, instance, place));
        let spec = with_devices(core, order, self.makers.complete(core, order, spec));
        crate::mesos::with_relay(core, order, spec)
    }

    fn hand(&mut self, core: &Core, executor: LaunchId, orders: &[LaunchOrder]) {
        let task =
            |order: &LaunchOrder| self.in_place(core, order, None, |place| executor_task(order, place));
        let tasks = orders.iter().map(task).collect();
        tracing::info!(launch.id = executor.0, tasks = orders.len(), "handing tasks to an executor");
        // A task that allocates at once would be killed at the container's old memory limit.
        let (done, resized) = oneshot::channel();
        self.containerizer.after_resizes(Box::new(move || done.send(()).unwrap_or_default()));
        self.served.tell_after(executor, &ExecutorEvent::Launch(tasks), Some(resized));
    }

    /// Calls `of` with the ids and paths that the launch's environment names.
    fn in_place<T>(
        &self,
        core: &Core,
        order: &LaunchOrder,
        instance: Option<InstanceId>,
        of: impl FnOnce(Place<'_>) -> T,
    ) -> T {
        let identity = core.identity();
        let container = match order.kind {
            LaunchKind::TaskOf(executor) => executor,
            LaunchKind::Task | LaunchKind::Executor(_) => order.launch,
        };
        let sandbox = self.containerizer.sandbox_path(container);
        let own = instance.filter(|_| matches!(order.kind, LaunchKind::Executor(_)));
        let socket = own.map(|instance| self.containerizer.executor_socket(order.launch, instance));
        let grouped = order.group.filter(|_| instance.is_some());
        let group = grouped.map(|group| self.containerizer.group_path(group.first));
        of(Place {
            agent: identity.agent.unwrap_or_default(),
            address: core.info().address,
            cell: identity.cluster.map_or_else(CellTag::default, |cluster| cluster.tag()),
            sandbox: &sandbox,
            group: group.as_deref(),
            executor_socket: socket.as_deref(),
        })
    }

    fn open_data(
        &self,
        core: &Core,
        ticket: [u8; 16],
        principal: &str,
        action: DataAction,
        launch: LaunchId,
        expires_ms: u64,
    ) {
        let Some(stream) = &self.stream else { return };
        let (permit, full) = match Arc::clone(&self.readers).try_acquire_owned() {
            Ok(permit) => (permit, false),
            // The operator gets an answer, but only over a limited number of connections.
            Err(_) => match Arc::clone(&self.refusals).try_acquire_owned() {
                Ok(permit) => (permit, true),
                Err(_) => {
                    return tracing::warn!(principal, launch.id = launch.0, %action, "too many data connections");
                }
            },
        };
        tracing::debug!(principal, launch.id = launch.0, %action, "opening a data connection");
        let container = data::place_of(core, launch);
        let logs = self.containerizer.logs(container);
        let tools = data::Tools {
            container,
            logs_dir: logs.dir().map(Path::to_owned),
            logs,
            sandbox: self.containerizer.sandbox_dir(container),
            mounts: data::mounts_in_sandbox(core, container),
            wakers: self.wakers.clone(),
            images: self.makers.images(),
            preflight: self.makers.preflight(),
            volumes: self.makers.volumes.clone(),
            networks: self.makers.networks.clone(),
            work_dir: self.makers.work_dir.clone(),
            wishes: self.wishes.clone(),
        };
        let busy = || {
            data::Refusal::new(
                ErrorReason::Busy,
                format!("the agent is already serving {READERS_MAX} clients: retry later"),
            )
        };
        let ticket = Ticket {
            ticket,
            action,
            launch,
            expires: Instant::now() + Duration::from_millis(expires_ms),
            master: stream.address.clone(),
            keys: self.keys.clone(),
            tools: if full { Err(busy()) } else { Ok(tools) },
        };
        tokio::spawn(async move {
            data::serve(ticket).await;
            drop(permit);
        });
    }

    /// Carries out a request of a data connection.
    pub(crate) fn grant(&mut self, core: &Core, wish: Wish) {
        let environment = core
            .launch(match &wish {
                Wish::Exec { launch, .. } => data::container_of(core, *launch),
                _ => LaunchId(0),
            })
            .and_then(|held| held.order)
            .map(|order| {
                self.in_place(core, order, Some(InstanceId(0)), |place| {
                    with_devices(core, order, container_spec(order, InstanceId(0), place)).env
                })
            });
        data::grant(wish, core, self.containerizer.as_mut(), environment);
    }

    /// Sends the waiting reports.
    fn flush(&mut self, core: &mut Core) {
        let reports = std::mem::take(&mut self.reports);
        let Some(stream) = &mut self.stream else { return };
        let mut messages = messages(core.identity().agent, core.session_epoch(), &reports);
        for item in messages.iter_mut().flat_map(|message| &mut message.items) {
            if let Some(Item::Pong(pong)) = &mut item.item {
                pong.figures = Some(self.meter.figures(core));
                pong.lost_agent_ids.extend(self.makers.discovery.lost());
            }
        }
        let now = Instant::now();
        self.batching.sent(&reports, now);
        stream.overflow.messages.extend(messages);
        if !stream.overflow.drain(&stream.outbound, now) {
            // The next session sends everything again.
            tracing::warn!(master = stream.address, "the master is not reading: closing the session");
            self.close_stream();
            core.on_session_lost();
        } else if !stream.overflow.messages.is_empty() {
            self.send_at = Some(now + SEND_RETRY);
        }
    }
}

/// Logs one line for all tasks that start together: a line for each would slow a busy node down.
fn log_starts(effects: &[Effect]) {
    let mut starting = effects.iter().filter_map(|effect| match effect {
        Effect::Launch { order, .. } => Some(order),
        _ => None,
    });
    match (starting.next(), starting.next_back()) {
        (Some(order), None) => {
            tracing::info!(launch.id = order.launch.0, task.id = %order.task_id, "starting a task");
        }
        (Some(first), Some(last)) => {
            let tasks = 2 + starting.count();
            tracing::info!(tasks, first = first.launch.0, last = last.launch.0, "starting tasks");
        }
        (None, _) => {}
    }
}

/// Packs reports into as few messages as possible. A Hello goes alone, because its message has no epoch.
fn messages(agent: Option<AgentId>, epoch: Option<Epoch>, reports: &[AgentReport]) -> Vec<pb::AgentMessage> {
    let mut messages = Vec::new();
    let mut message = to_proto::agent_message(agent, epoch, &[]);
    let mut bytes = 0;
    for report in reports {
        if let AgentReport::Hello(hello) = report {
            push(&mut messages, &mut message, &mut bytes);
            messages.push(to_proto::agent_message(hello.agent, None, std::slice::from_ref(report)));
            continue;
        }
        for item in divided(to_proto::agent_report(report)) {
            bytes += item.encoded_len();
            message.items.push(item);
            if message.items.len() >= REPORTS_MAX || bytes >= MESSAGE_BYTES {
                push(&mut messages, &mut message, &mut bytes);
            }
        }
    }
    push(&mut messages, &mut message, &mut bytes);
    messages
}

/// Splits a listing that is too large for one message.
fn divided(item: pb::AgentItem) -> Vec<pb::AgentItem> {
    let Some(Item::Listing(listing)) = item.item else { return vec![item] };
    let (mut parts, mut part, mut bytes) = (Vec::new(), pb::Listing::default(), 0);
    for status in listing.held {
        let size = status.encoded_len();
        if bytes + size > LISTING_BYTES {
            parts.push(pb::AgentItem { item: Some(Item::ListingPart(std::mem::take(&mut part))) });
            bytes = 0;
        }
        bytes += size;
        part.held.push(status);
    }
    parts.push(pb::AgentItem { item: Some(Item::Listing(part)) });
    parts
}

/// Moves the message to `messages` unless it is empty, and starts the next one.
fn push(messages: &mut Vec<pb::AgentMessage>, message: &mut pb::AgentMessage, bytes: &mut usize) {
    if !message.items.is_empty() {
        let next = pb::AgentMessage { items: Vec::new(), ..message.clone() };
        messages.push(std::mem::replace(message, next));
        *bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::command::Held;
    use proffer_types::limits::STATUS_DATA_BYTES_MAX;
    use proffer_types::record::Status;
    use proffer_types::{Reason, Source, TaskState};
    use proffer_wire::from_proto;

    use super::*;

    /// A master ends the session if a message has more than 4 MiB.
    #[test]
    fn a_full_stream_is_given_up_only_without_progress() {
        let ((outbound, mut sent), start) = (mpsc::channel(1), Instant::now());
        let messages = (0..9).map(|agent_id| pb::AgentMessage { agent_id, ..Default::default() }).collect();
        let mut overflow = Overflow { messages, stalled_since: None };
        for n in 0..3 {
            assert!(overflow.drain(&outbound, start + SEND_TIMEOUT * n));
            assert_eq!(sent.try_recv().unwrap().agent_id, u64::from(n));
        }
        assert_eq!([3, 4].map(|n| overflow.drain(&outbound, start + SEND_TIMEOUT * n)), [true, false]);
    }

    #[test]
    fn much_that_is_held_is_listed_in_parts() {
        let status = Status {
            payload: proffer_types::record::Payload::Data([7; STATUS_DATA_BYTES_MAX].into()),
            ..Status::new(TaskState::Running, Reason::None, Source::Agent)
        };
        let held: Vec<Held> =
            (1..=1_100).map(|n| Held { launch: LaunchId(n), status: status.clone() }).collect();
        let sent = messages(Some(AgentId(1)), None, &[AgentReport::Listing(held.clone())]);
        assert!(sent.iter().all(|message| message.encoded_len() <= LISTING_BYTES + 1_024));
        let mut listed = Vec::new();
        let last = sent.len() - 1;
        for (n, message) in sent.into_iter().enumerate() {
            match from_proto::agent_message(message).expect("it can be read").reports.remove(0) {
                AgentReport::ListingPart(mut part) if n < last => listed.append(&mut part),
                AgentReport::Listing(mut rest) if n == last => listed.append(&mut rest),
                other => panic!("message {n} is {other:?}"),
            }
        }
        assert!(listed == held && last > 0);
        let little = messages(Some(AgentId(1)), None, &[AgentReport::Listing(held[..9].to_vec())]);
        assert_eq!(little.len(), 1);
    }
}
