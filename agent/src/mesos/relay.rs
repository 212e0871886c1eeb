//! Translates between the agent's executor protocol and Mesos's, and remembers what the executor has been told.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_client::executor::{Executor, ExecutorTask, Handle, Status, Subscribed, UpdateError};
use proffer_mesos_wire::Media;
use proffer_mesos_wire::v1::executor::event::{self, Type};
use proffer_mesos_wire::v1::executor::{Event, Handover, call};
use proffer_mesos_wire::v1::{self, TaskInfo, TaskStatus};
use proffer_types::limits::{KILL_GRACE_MS, MESOS_STATUS_DATA_BYTES_MAX};
use proffer_types::recent::Recent;
use proffer_types::{LaunchId, TaskState};
use tokio::sync::{oneshot, watch};

/// Acknowledged updates that are remembered, so that a repeated one is only acknowledged again.
const ACKNOWLEDGED_MAX: usize = 4_096;
/// Messages are dropped while this many events wait for the executor.
const QUEUED_MAX: usize = 128;

/// Who the executor is.
#[derive(Clone)]
pub(super) struct Identity(event::Subscribed);

impl Identity {
    pub(super) fn framework_id(&self) -> &str {
        self.0.framework_info.id.as_ref().map_or("", |id| &id.value)
    }

    pub(super) fn executor_id(&self) -> &str {
        &self.0.executor_info.executor_id.value
    }

    pub(super) fn agent_id(&self) -> &str {
        self.0.agent_info.id.as_ref().map_or("", |id| &id.value)
    }

    pub(super) fn shutdown_grace(&self) -> Duration {
        let given =
            self.0.executor_info.shutdown_grace_period.and_then(|grace| grace.nanoseconds.try_into().ok());
        given.map_or(Duration::from_millis(KILL_GRACE_MS), Duration::from_nanos)
    }
}

/// A task whose end the executor has not reported.
struct Task {
    launch: LaunchId,
    /// The first launch of its group.
    group: Option<LaunchId>,
    /// Until its first status. Executors forget a task when that is acknowledged, and would run it again.
    info: Option<TaskInfo>,
    was_sent: bool,
    takes_details: bool,
    kill: Option<Duration>,
}

/// Why a call of the executor is refused: an HTTP status and a text.
pub(super) type Refusal = (u16, String);

/// Cheap to clone. It must be used on a single thread, which polls new tasks in order and so keeps statuses in order.
#[derive(Clone)]
pub(super) struct Relay(Arc<Mutex<State>>);

struct State {
    agent: Option<(Handle, Subscribed)>,
    identified: Option<oneshot::Sender<Identity>>,
    identity: Option<Identity>,
    tasks: BTreeMap<String, Task>,
    /// The uuids of updates that the agent has not stored yet, and of those that it has.
    storing: BTreeSet<[u8; 16]>,
    acknowledged: Recent<[u8; 16]>,
    /// What the current stream has yet to send.
    queue: VecDeque<Event>,
    /// The number of the current stream, from 1. It also notifies of a longer queue.
    stream: watch::Sender<u64>,
    is_shutting_down: bool,
}

impl Relay {
    pub(super) fn new(identified: oneshot::Sender<Identity>) -> Self {
        Self(Arc::new(Mutex::new(State {
            agent: None,
            identified: Some(identified),
            identity: None,
            tasks: BTreeMap::new(),
            storing: BTreeSet::new(),
            acknowledged: Recent::new(ACKNOWLEDGED_MAX),
            queue: VecDeque::new(),
            stream: watch::Sender::new(0),
            is_shutting_down: false,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_subscribed(&self) -> bool {
        self.lock().has_subscribed()
    }

    pub(super) fn subscribed(&self) -> Option<event::Subscribed> {
        self.lock().identity.as_ref().map(|identity| identity.0.clone())
    }

    pub(super) fn is(&self, framework: &str, executor: &str) -> bool {
        self.lock()
            .identity
            .as_ref()
            .is_some_and(|own| (own.framework_id(), own.executor_id()) == (framework, executor))
    }

    /// Replaces the current stream. Returns the new one's number, and a watch for [`Self::next`].
    pub(super) fn subscribe(&self, call: call::Subscribe) -> Result<(u64, watch::Receiver<u64>), Refusal> {
        call.unacknowledged_updates.iter().try_for_each(|update| reported_state(&update.status).map(drop))?;
        let mut state = self.lock();
        let subscribed = state.identity.as_ref().map(|identity| identity.0.clone());
        state.queue.retain(|event| event.message.is_some());
        state.queue.push_front(Event { subscribed, ..of_type(Type::Subscribed) });
        state.stream.send_modify(|number| *number += 1);
        let stream = (*state.stream.borrow(), state.stream.subscribe());
        drop(state);
        call.unacknowledged_updates.into_iter().try_for_each(|update| self.update(update.status))?;

        let mut state = self.lock();
        let listed: BTreeSet<&str> =
            call.unacknowledged_tasks.iter().map(|task| &*task.task_id.value).collect();
        let mut missed: Vec<(LaunchId, String)> = Vec::new();
        for (id, task) in state.tasks.iter().filter(|(id, _)| !listed.contains(id.as_str())) {
            missed.push((task.launch, id.clone()));
        }
        missed.sort();
        state.send_launches(missed.iter().map(|(_, id)| id));
        let kills: Vec<Event> =
            state.tasks.iter().filter_map(|(id, task)| Some(kill(id, task.kill?))).collect();
        state.queue.extend(kills);
        if state.is_shutting_down {
            state.send(of_type(Type::Shutdown));
        }
        Ok(stream)
    }

    /// The next event of a stream, unless it was replaced.
    pub(super) fn next(&self, stream: u64) -> Option<Event> {
        let mut state = self.lock();
        let is_current = *state.stream.borrow() == stream;
        is_current.then(|| state.queue.pop_front()).flatten()
    }

    /// Passes a status to the agent, and acknowledges it once that has stored it.
    pub(super) fn update(&self, given: TaskStatus) -> Result<(), Refusal> {
        let mut status = Status::new(reported_state(&given)?);
        let uuid: [u8; 16] = given.uuid().try_into().unwrap_or_default();
        let id = given.task_id.clone();
        status.healthy = given.healthy;
        let mut state = self.lock();
        let takes_details = state.tasks.get(&id.value).is_some_and(|task| task.takes_details);
        (status.message, status.data) = super::details::message_and_data(given, takes_details);
        if state.storing.contains(&uuid) {
            return Ok(());
        }
        let is_new = !state.acknowledged.contains(&uuid);
        let launch = state.tasks.get_mut(&id.value).filter(|_| is_new).map(|task| {
            task.info = None;
            task.launch
        });
        if launch.is_some() && status.data.len() > MESOS_STATUS_DATA_BYTES_MAX {
            if !status.state.is_terminal() {
                state.send(kill(&id.value, Duration::ZERO));
            }
            let message = format!(
                "status.data: the executor sent {} bytes, and the limit is {MESOS_STATUS_DATA_BYTES_MAX}",
                status.data.len()
            );
            status = Status { message, ..Status::new(TaskState::Failed) };
        }
        if launch.is_some() && status.state.is_terminal() {
            state.tasks.remove(&id.value);
        }
        state.storing.insert(uuid);
        let (relay, handle) = (self.clone(), state.handle());
        tokio::spawn(async move {
            if let Some((handle, launch)) = handle.zip(launch)
                && let Err(error) = handle.update_unchecked(launch, status).await
            {
                eprintln!("proffer: ignoring a status of task {}: {error}", id.value);
                // An impossible status must not be repeated. Any other is not stored, and must not be acknowledged.
                if !matches!(error, UpdateError::Impossible { .. }) {
                    return;
                }
            }
            let mut state = relay.lock();
            state.storing.remove(&uuid);
            state.acknowledged.insert(uuid);
            let acknowledged = Some(event::Acknowledged { task_id: id, uuid: uuid.into() });
            state.send(Event { acknowledged, ..of_type(Type::Acknowledged) });
        });
        Ok(())
    }

    /// Sends bytes to the scheduler, without a guarantee of delivery.
    pub(super) async fn message(&self, data: Vec<u8>) {
        let Some(handle) = self.lock().handle() else { return };
        // While the agent is down this would wait, and some executors make their calls one after the other.
        let sent = tokio::spawn(async move { handle.send_message(data).await });
        let _ = tokio::time::timeout(Duration::from_secs(1), sent).await;
    }

    /// Ends the session with the agent after the last statuses. With a `failure`, all tasks fail with that message.
    pub(super) async fn finish(&self, failure: Option<String>) {
        if let Some(message) = failure {
            self.lock().end(|_| true, &Status { message, ..Status::new(TaskState::Failed) });
        }
        let handle = self.lock().handle();
        // As a task of its own, it runs after those that report statuses have started.
        let _ = tokio::spawn(async move { handle.inspect(Handle::stop) }).await;
    }
}

impl State {
    fn has_subscribed(&self) -> bool {
        *self.stream.borrow() > 0
    }

    fn handle(&self) -> Option<Handle> {
        self.agent.as_ref().map(|(handle, _)| handle.clone())
    }

    fn send(&mut self, event: Event) {
        self.queue.push_back(event);
        self.stream.send_modify(|_| {});
    }

    /// Sends those of these tasks that have had no status. The members of a group must be adjacent.
    fn send_launches<'a>(&mut self, ids: impl Iterator<Item = &'a String>) {
        let mut launches = Vec::new();
        for id in ids {
            let Some(task) = self.tasks.get_mut(id) else { continue };
            task.was_sent = true;
            launches.extend(task.info.clone().map(|info| (task.group, info)));
        }
        for members in launches.chunk_by(|a, b| a.0.is_some() && a.0 == b.0) {
            self.send(match members {
                [(None, task)] => {
                    Event { launch: Some(event::Launch { task: task.clone() }), ..of_type(Type::Launch) }
                }
                _ => {
                    let task_group =
                        v1::TaskGroupInfo { tasks: members.iter().map(|(_, task)| task.clone()).collect() };
                    Event {
                        launch_group: Some(event::LaunchGroup { task_group }),
                        ..of_type(Type::LaunchGroup)
                    }
                }
            });
        }
    }

    /// Reports the end of tasks in place of the executor.
    fn end(&mut self, which: impl Fn(&Task) -> bool, status: &Status) {
        let Some(handle) = self.handle() else { return };
        for (_, task) in self.tasks.extract_if(.., |_, task| which(task)) {
            report(&handle, task.launch, status.clone());
        }
    }

    fn identify(&mut self, Handover { framework, mut executor, .. }: Handover) {
        let Some((_, told)) = &self.agent else { return };
        let cell = told.cluster.tag();
        executor.framework_id.clone_from(&framework.id);
        let (hostname, id) = (told.hostname.clone(), Some(told.agent.text(cell).into()));
        let identity = Identity(event::Subscribed {
            executor_info: executor,
            framework_info: framework,
            agent_info: v1::AgentInfo { hostname, id, port: Some(5051), ..Default::default() },
            container_id: Some(v1::ContainerId { value: told.launch.text(cell), parent: None }),
        });
        if let Some(identified) = self.identified.take() {
            let _ = identified.send(identity.clone());
        }
        self.identity = Some(identity);
    }
}

impl Executor for Relay {
    fn on_subscribed(&mut self, handle: &Handle, told: &Subscribed) {
        self.lock().agent = Some((handle.clone(), told.clone()));
    }

    fn on_launch(&mut self, handle: &Handle, tasks: Vec<ExecutorTask>) {
        let mut state = self.lock();
        let mut ids = Vec::new();
        for ExecutorTask { launch, task_id, group, data, .. } in tasks {
            let mut handover: Handover = match Media::Protobuf.decode(&data) {
                Ok(handover) => handover,
                Err(error) => {
                    let message = format!("the task was not launched through the Mesos API: {error}");
                    report(handle, launch, Status { message, ..Status::new(TaskState::Error) });
                    continue;
                }
            };
            let mut info = std::mem::take(&mut handover.task);
            // The members of a group must not name their executor.
            info.executor = group.is_none().then(|| handover.executor.clone());
            let takes_details = handover.takes_details();
            state.identify(handover);
            info.agent_id = state.identity.as_ref().map(|identity| identity.agent_id().into());
            let group = group.map(|group| group.first);
            ids.push(task_id.to_string());
            state.tasks.insert(
                task_id.to_string(),
                Task { launch, group, info: Some(info), was_sent: false, takes_details, kill: None },
            );
        }
        if state.has_subscribed() {
            state.send_launches(ids.iter());
        }
    }

    fn on_kill(&mut self, _: &Handle, launch: LaunchId, grace: Duration) {
        let mut state = self.lock();
        let Some((id, task)) = state.tasks.iter_mut().find(|(_, task)| task.launch == launch) else { return };
        task.kill = Some(grace);
        let (event, group) = (kill(id, grace), task.group);
        if task.was_sent {
            return state.send(event);
        }
        let status = Status {
            message: "killed before its executor subscribed".into(),
            ..Status::new(TaskState::Killed)
        };
        state.end(|task| task.launch == launch || (group.is_some() && task.group == group), &status);
    }

    fn on_message(&mut self, _: &Handle, data: Vec<u8>) {
        let mut state = self.lock();
        if state.queue.len() < QUEUED_MAX {
            state.send(Event { message: Some(event::Message { data }), ..of_type(Type::Message) });
        }
    }

    fn on_shutdown(&mut self, handle: &Handle, _: Duration) {
        let mut state = self.lock();
        state.is_shutting_down = true;
        state.send(of_type(Type::Shutdown));
        if state.identity.is_none() {
            handle.stop();
        }
    }
}

pub(super) fn of_type(kind: Type) -> Event {
    Event { r#type: Some(kind.into()), ..Event::default() }
}

fn kill(task: &str, grace: Duration) -> Event {
    let grace_period = Some(v1::Nanos { nanoseconds: grace.as_nanos().try_into().unwrap_or(i64::MAX) });
    let kill = event::Kill { task_id: task.into(), kill_policy: Some(v1::KillPolicy { grace_period }) };
    Event { kill: Some(kill), ..of_type(Type::Kill) }
}

fn report(handle: &Handle, launch: LaunchId, status: Status) {
    let handle = handle.clone();
    tokio::spawn(async move { handle.update(launch, status).await });
}

/// Validates a status, and translates its state.
fn reported_state(status: &TaskStatus) -> Result<TaskState, Refusal> {
    use v1::TaskState as Mesos;
    let invalid = |why: &str| Err((400, format!("Failed to validate the call: update.status.{why}")));
    if status.uuid().len() != 16 {
        return invalid("uuid must have 16 bytes");
    }
    if status.source() != v1::Source::Executor {
        return invalid("source must be SOURCE_EXECUTOR");
    }
    Ok(match status.state() {
        Mesos::TaskStaging | Mesos::TaskUnreachable | Mesos::TaskUnknown => {
            return invalid(&format!("state must not be {}", status.state().as_str_name()));
        }
        Mesos::TaskStarting => TaskState::Starting,
        Mesos::TaskRunning => TaskState::Running,
        Mesos::TaskKilling => TaskState::Killing,
        Mesos::TaskFinished => TaskState::Finished,
        Mesos::TaskKilled => TaskState::Killed,
        Mesos::TaskError => TaskState::Error,
        Mesos::TaskFailed
        | Mesos::TaskLost
        | Mesos::TaskDropped
        | Mesos::TaskGone
        | Mesos::TaskGoneByOperator => TaskState::Failed,
    })
}
