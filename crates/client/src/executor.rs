//! The SDK for executors: programs of a framework that run its tasks on a node, inside one container.
//!
//! Implement [`Executor`] and pass it to [`run`]. That finds the agent by an environment variable, subscribes,
//! reconnects when the agent was restarted, and repeats each status until the agent has stored it.
//!
//! ```no_run
//! use proffer_client::executor::{Executor, ExecutorTask, Handle, Status, run};
//! use proffer_types::{LaunchId, TaskState};
//! use std::time::Duration;
//!
//! struct Instant;
//!
//! impl Executor for Instant {
//!     fn on_launch(&mut self, handle: &Handle, tasks: Vec<ExecutorTask>) {
//!         for task in tasks {
//!             let handle = handle.clone();
//!             tokio::spawn(async move { handle.update(task.launch, Status::new(TaskState::Finished)).await });
//!         }
//!     }
//!
//!     fn on_kill(&mut self, _: &Handle, _: LaunchId, _: Duration) {}
//!
//!     fn on_shutdown(&mut self, handle: &Handle, _: Duration) {
//!         handle.stop();
//!     }
//! }
//!
//! # async fn example() -> Result<(), proffer_client::executor::Ended> {
//! run(Instant).await
//! # }
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use proffer_types::executor::{ExecutorEvent, ExecutorUpdate};
use proffer_types::limits::{EXECUTOR_MESSAGE_BYTES_MAX, EXECUTOR_UPDATES_MAX, STATUS_DATA_BYTES_MAX};
use proffer_types::recent::Recent;
use proffer_types::{AgentId, ClusterId, ErrorReason, ExecutorId, FrameworkId, LaunchId, TaskState};
use proffer_wire::executor::v1 as pb;
use proffer_wire::executor::v1::executor_service_client::ExecutorServiceClient;
use proffer_wire::http2::CONNECTION_WINDOW;
use proffer_wire::status::Problem;
use proffer_wire::{from_proto, to_proto};
use tokio::net::UnixStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::transport::{Channel, Endpoint};

pub use proffer_types::executor::ExecutorTask;

/// The environment variable with the path of the agent's socket.
const SOCKET: &str = "PROFFER_EXECUTOR_SOCKET";
/// Largest message that the agent sends: the tasks of one group.
const RECEIVE_BYTES_MAX: usize = 16 << 20;
/// Length of the queue between handles and the driver.
const ASKED_MAX: usize = 1_024;
/// Ended launches that are remembered, so that they are not started again if they are delivered once more.
const DONE_MAX: usize = 16_384;
/// Largest message with statuses in bytes. The agent accepts 256 KiB.
const UPDATE_BYTES: usize = 192 << 10;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Retry delay if the agent does not name one.
const RETRY: Duration = Duration::from_millis(100);
/// A call without an answer in this time is repeated on a new connection.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the tasks of a framework. The methods are called one after the other and must not block. Do the work in Tokio
/// tasks or threads, and report from there through the [`Handle`].
pub trait Executor: Send {
    /// The executor is connected to the agent, for the first time or again.
    fn on_subscribed(&mut self, handle: &Handle, told: &Subscribed) {
        let _ = (handle, told);
    }

    /// Run these tasks. The members of a group arrive together. No launch arrives twice.
    fn on_launch(&mut self, handle: &Handle, tasks: Vec<ExecutorTask>);

    /// End a task within `grace`. This may be called again with the same or a shorter time, also for a task that has
    /// ended meanwhile.
    fn on_kill(&mut self, handle: &Handle, launch: LaunchId, grace: Duration);

    /// Bytes from the framework's scheduler.
    fn on_message(&mut self, handle: &Handle, data: Vec<u8>) {
        let _ = (handle, data);
    }

    /// End all tasks within `grace`, then call [`Handle::stop`]. After that time everything in the container is killed.
    fn on_shutdown(&mut self, handle: &Handle, grace: Duration);
}

/// The ids of this executor and its surroundings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribed {
    pub framework: FrameworkId,
    /// The executor's id, as its framework chose it.
    pub executor: ExecutorId,
    /// The executor's own launch.
    pub launch: LaunchId,
    pub agent: AgentId,
    /// The node's host name.
    pub hostname: String,
    pub cluster: ClusterId,
}

/// A new status of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Its state: STARTING, RUNNING, KILLING, FINISHED, FAILED, KILLED or ERROR.
    pub state: TaskState,
    /// An explanation for people.
    pub message: String,
    /// The exit code, if the task has one.
    pub exit_code: Option<i32>,
    /// The signal that ended the task, if one did.
    pub signal: Option<i32>,
    /// Whether the task is healthy.
    pub healthy: Option<bool>,
    /// Whether it is ready to serve.
    pub ready: Option<bool>,
    /// Opaque bytes for the framework; at most 4 KiB.
    pub data: Vec<u8>,
}

impl Status {
    /// A status with a state and nothing else.
    pub fn new(state: TaskState) -> Self {
        let (message, data) = Default::default();
        Self { state, message, exit_code: None, signal: None, healthy: None, ready: None, data }
    }
}

/// Why the executor must end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// The environment variable of the agent's socket is not set, so this program was not started as an executor.
    #[error(
        "{SOCKET} is not set: this process must be started by a proffer agent, as the executor of a task"
    )]
    NotAnExecutor,
    /// The executor broke the protocol, and the agent kills it.
    #[error("the agent is shutting down this executor: {0}")]
    Misbehaved(String),
    /// The agent has asked the executor to shut down.
    #[error("the agent is shutting down this executor")]
    Ending,
}

/// Why a status was not reported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpdateError {
    /// The executor does not have this launch, or has reported its end already.
    #[error("launch {} is unknown, or its terminal status was already sent", .0.0)]
    UnknownLaunch(LaunchId),
    /// Executors may not report this state, or not after the last one.
    #[error("{next} cannot follow {}", before.map_or("nothing", TaskState::name))]
    Impossible {
        /// The last reported state.
        before: Option<TaskState>,
        /// The new state.
        next: TaskState,
    },
    /// More than 4 KiB of data.
    #[error("the data is longer than {STATUS_DATA_BYTES_MAX} bytes")]
    TooLong,
    /// The executor has ended.
    #[error("the executor has shut down")]
    Ended,
}

/// Why bytes were not sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MessageError(String);

/// Reports to the agent. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    commands: mpsc::Sender<Command>,
    stop: std::sync::Arc<Notify>,
}

impl Handle {
    /// Reports a task's new status. Returns when the agent has stored it. Statuses are sent in the order in which the
    /// returned futures are first polled.
    ///
    /// This waits while the task's backlog on the agent is full; other tasks are not delayed.
    pub async fn update(&self, launch: LaunchId, status: Status) -> Result<(), UpdateError> {
        if status.data.len() > STATUS_DATA_BYTES_MAX {
            return Err(UpdateError::TooLong);
        }
        self.update_unchecked(launch, status).await
    }

    /// For the Mesos relay, which has a higher limit on data and checks it itself.
    #[doc(hidden)]
    pub async fn update_unchecked(&self, launch: LaunchId, status: Status) -> Result<(), UpdateError> {
        let (answer, result) = oneshot::channel();
        let command = Command::Update(launch, status, answer);
        self.commands.send(command).await.map_err(|_| UpdateError::Ended)?;
        result.await.unwrap_or(Err(UpdateError::Ended))
    }

    /// Sends at most 64 KiB to the framework's scheduler. `Ok` does not mean that the bytes arrive.
    pub async fn send_message(&self, data: Vec<u8>) -> Result<(), MessageError> {
        if data.len() > EXECUTOR_MESSAGE_BYTES_MAX {
            return Err(MessageError(format!("it is longer than {EXECUTOR_MESSAGE_BYTES_MAX} bytes")));
        }
        let (answer, result) = oneshot::channel();
        let gone = || MessageError("the executor has shut down".into());
        self.commands.send(Command::Message(data, answer)).await.map_err(|_| gone())?;
        result.await.map_err(|_| gone())?
    }

    /// Ends [`run`] after all earlier reports are stored.
    pub fn stop(&self) {
        self.stop.notify_one();
    }
}

#[derive(Debug)]
enum Command {
    Update(LaunchId, Status, oneshot::Sender<Result<(), UpdateError>>),
    Message(Vec<u8>, oneshot::Sender<Result<(), MessageError>>),
}

/// Runs an executor until it calls [`Handle::stop`].
///
/// # Errors
/// This program was not started as an executor, or the agent ends it.
pub async fn run(executor: impl Executor) -> Result<(), Ended> {
    let socket = std::env::var_os(SOCKET).filter(|path| !path.is_empty()).ok_or(Ended::NotAnExecutor)?;
    run_at(&PathBuf::from(socket), executor).await
}

/// Like [`run`], with the path of the agent's socket.
///
/// # Errors
/// The agent ends the executor.
pub async fn run_at(socket: &Path, mut executor: impl Executor) -> Result<(), Ended> {
    let (to_driver, commands) = mpsc::channel(ASKED_MAX);
    let handle = Handle { commands: to_driver, stop: std::sync::Arc::default() };
    let mut driver = Driver { handle, commands, tasks: Tasks::default() };
    let mut backoff = BACKOFF_MIN;
    loop {
        match driver.session(socket, &mut executor).await {
            Ok(()) => return Ok(()),
            Err(Lost::Over(ended)) => return Err(ended),
            Err(Lost::Session { served, why }) => {
                tracing::debug!(why, "the agent is not connected");
                backoff = if served { BACKOFF_MIN } else { (backoff * 2).min(BACKOFF_MAX) };
                sleep(backoff).await;
            }
        }
    }
}

/// What the executor has, and what it has to say.
#[derive(Debug)]
struct Tasks {
    live: BTreeMap<LaunchId, Said>,
    done: Recent<LaunchId>,
    /// Not yet answered, in order.
    queue: VecDeque<(ExecutorUpdate, oneshot::Sender<Result<(), UpdateError>>)>,
    /// [`Handle::stop`] was called.
    stopping: bool,
}

/// What was said of a task.
#[derive(Debug, Default)]
struct Said {
    seq: u32,
    state: Option<TaskState>,
    stall: Option<Stall>,
}

/// The agent defers a task's statuses, because its backlog is full.
#[derive(Clone, Copy, Debug)]
struct Stall {
    /// The first deferred status, and when it was first deferred.
    seq: u32,
    since: Instant,
    retry_at: Instant,
}

impl Default for Tasks {
    fn default() -> Self {
        Self { live: BTreeMap::new(), done: Recent::new(DONE_MAX), queue: VecDeque::new(), stopping: false }
    }
}

impl Tasks {
    /// Takes the new ones of these tasks.
    fn take_new(&mut self, tasks: Vec<ExecutorTask>) -> Vec<ExecutorTask> {
        let mut new = Vec::with_capacity(tasks.len());
        for task in tasks {
            if self.done.contains(&task.launch) || self.live.contains_key(&task.launch) {
                continue;
            }
            self.live.insert(task.launch, Said::default());
            new.push(task);
        }
        new
    }

    fn say(&mut self, launch: LaunchId, status: Status, answer: oneshot::Sender<Result<(), UpdateError>>) {
        match self.number(launch, status) {
            Ok(update) => self.queue.push_back((update, answer)),
            // Whoever asked may have stopped waiting.
            Err(why) => drop(answer.send(Err(why))),
        }
    }

    fn number(&mut self, launch: LaunchId, status: Status) -> Result<ExecutorUpdate, UpdateError> {
        let Status { state, message, exit_code, signal, healthy, ready, data } = status;
        let said = self.live.get_mut(&launch).ok_or(UpdateError::UnknownLaunch(launch))?;
        let sayable = !matches!(
            state,
            TaskState::Staging | TaskState::Unreachable | TaskState::Dropped | TaskState::GoneByOperator
        );
        if !sayable || said.state.is_some_and(|before| !before.may_become(state)) {
            return Err(UpdateError::Impossible { before: said.state, next: state });
        }
        said.seq += 1;
        said.state = Some(state);
        if state.is_terminal() {
            // The agent has more room for a task that ends.
            said.stall = None;
        }
        Ok(ExecutorUpdate { launch, seq: said.seq, state, message, exit_code, signal, healthy, ready, data })
    }

    /// The first statuses that are due, as many as go into one message. Retries come last, and those that have waited
    /// longest first among them, so that no task's backlog keeps another task out.
    fn next(&self, now: Instant) -> Vec<ExecutorUpdate> {
        let all = self.queue.iter().map(|(update, _)| (self.retry_at(update.launch), update));
        let fresh = all.clone().filter(|(at, _)| at.is_none());
        let mut due: Vec<_> = fresh.take(EXECUTOR_UPDATES_MAX).collect();
        if due.len() < EXECUTOR_UPDATES_MAX {
            due.extend(all.filter(|(at, _)| at.is_some_and(|at| at <= now)));
        }
        // A task's statuses stay together: the agent has more room for those that come with their terminal one.
        due.sort_by_key(|(at, update)| at.map(|at| (at, update.launch)));
        let mut bytes = 0;
        let fits = |update: &&ExecutorUpdate| {
            bytes += update.message.len() + update.data.len() + 64;
            bytes <= UPDATE_BYTES
        };
        due.into_iter()
            .map(|(_, update)| update)
            .take(EXECUTOR_UPDATES_MAX)
            .take_while(fits)
            .cloned()
            .collect()
    }

    fn retry_at(&self, launch: LaunchId) -> Option<Instant> {
        Some(self.live.get(&launch)?.stall?.retry_at)
    }

    /// The agent has responded to a call with the statuses `sent`.
    fn answered(&mut self, sent: &[ExecutorUpdate], response: &pb::UpdateResponse, now: Instant) {
        let mut stored: BTreeMap<_, _> = sent.iter().map(|update| (update.launch, update.seq)).collect();
        for (launch, last) in &mut stored {
            let Some(said) = self.live.get_mut(launch) else { continue };
            let before = said.stall.take();
            let Some(&seq) = response.deferred.get(&launch.0) else { continue };
            let since = before.filter(|stall| stall.seq == seq).map_or(now, |stall| stall.since);
            said.stall =
                Some(Stall { seq, since, retry_at: now + (now - since).clamp(BACKOFF_MIN, BACKOFF_MAX) });
            *last = seq.saturating_sub(1);
        }
        for (update, answer) in std::mem::take(&mut self.queue) {
            let (launch, is_terminal) = (update.launch, update.state.is_terminal());
            if stored.get(&launch).is_some_and(|last| update.seq <= *last) {
                let _ = answer.send(Ok(()));
                if is_terminal {
                    self.live.remove(&launch);
                    self.done.insert(launch);
                }
            } else {
                self.queue.push_back((update, answer));
            }
        }
    }
}

/// How a session ended.
enum Lost {
    /// For now.
    Session { served: bool, why: String },
    /// For good.
    Over(Ended),
}

struct Driver {
    handle: Handle,
    commands: mpsc::Receiver<Command>,
    tasks: Tasks,
}

impl Driver {
    /// One stream, from its beginning to its end; `Ok` if the executor has stopped.
    async fn session(&mut self, socket: &Path, executor: &mut impl Executor) -> Result<(), Lost> {
        let lost = |served| move |why: String| Lost::Session { served, why };
        let channel = connect(socket).await.map_err(lost(false))?;
        let mut client = ExecutorServiceClient::new(channel).max_decoding_message_size(RECEIVE_BYTES_MAX);
        let request = to_proto::executor_subscribe(self.tasks.live.keys().copied());
        let mut stream = client.subscribe(request).await.map_err(|s| ended(&s, false))?.into_inner();
        let mut saying: Option<Saying> = None;
        loop {
            let now = Instant::now();
            // Looking at a long queue after each of many commands would take quadratic time.
            for _ in 0..self.commands.len() {
                let Ok(command) = self.commands.try_recv() else { break };
                self.on_command(command, &client);
            }
            if saying.is_none() {
                saying = Saying::begin_after(Duration::ZERO, &client, self.tasks.next(now));
            }
            let is_stalled = saying.is_none() && !self.tasks.queue.is_empty();
            if self.tasks.stopping && self.tasks.queue.is_empty() && self.commands.is_empty() {
                return Ok(());
            }
            tokio::select! {
                // What was asked for before a stop is said before it.
                biased;
                said = Saying::wait(&mut saying) => {
                    saying = None;
                    match said {
                        Ok((sent, response)) => self.tasks.answered(&sent, &response, Instant::now()),
                        Err(status) => match Problem::from_status(&status) {
                            Problem::Busy { retry_ms, .. } => {
                                let wait = Duration::from_millis(retry_ms).max(RETRY);
                                saying = Saying::begin_after(wait, &client, self.tasks.next(Instant::now()));
                            }
                            _ => return Err(ended(&status, true)),
                        },
                    }
                }
                Some(command) = self.commands.recv() => self.on_command(command, &client),
                message = stream.message() => match message {
                    Ok(Some(events)) => {
                        let events = from_proto::executor_events(events)
                            .map_err(|error| lost(true)(format!("a malformed event: {error}")))?;
                        for event in events {
                            self.on_event(event, executor)?;
                        }
                    }
                    Ok(None) => return Err(lost(true)("the stream ended".into())),
                    Err(status) => return Err(ended(&status, true)),
                },
                () = self.handle.stop.notified() => self.tasks.stopping = true,
                () = sleep_until(now + BACKOFF_MIN), if is_stalled => {}
            }
        }
    }

    fn on_command(&mut self, command: Command, client: &ExecutorServiceClient<Channel>) {
        match command {
            Command::Update(launch, status, answer) => self.tasks.say(launch, status, answer),
            Command::Message(data, answer) => {
                let mut client = client.clone();
                tokio::spawn(async move {
                    let sent = client.send_message(pb::SendMessageRequest { data: data.into() }).await;
                    let sent = sent.map(drop).map_err(|status| MessageError(status.message().to_owned()));
                    let _ = answer.send(sent);
                });
            }
        }
    }

    fn on_event(&mut self, event: ExecutorEvent, executor: &mut impl Executor) -> Result<(), Lost> {
        let handle = &self.handle;
        match event {
            ExecutorEvent::Subscribed { framework, executor: name, launch, agent, hostname, cluster } => {
                let told = Subscribed { framework, executor: name, launch, agent, hostname, cluster };
                executor.on_subscribed(handle, &told);
            }
            ExecutorEvent::Launch(tasks) => {
                let new = self.tasks.take_new(tasks);
                if !new.is_empty() {
                    executor.on_launch(handle, new);
                }
            }
            ExecutorEvent::Kill { launch, grace_ms } => {
                executor.on_kill(handle, launch, Duration::from_millis(grace_ms));
            }
            ExecutorEvent::Message(data) => executor.on_message(handle, data),
            ExecutorEvent::Shutdown { grace_ms } => {
                executor.on_shutdown(handle, Duration::from_millis(grace_ms));
            }
            ExecutorEvent::Error { message } => return Err(Lost::Over(Ended::Misbehaved(message))),
        }
        Ok(())
    }
}

/// The statuses of a call, and the agent's response.
type Answered = (Vec<ExecutorUpdate>, pb::UpdateResponse);

/// A call that reports statuses.
struct Saying {
    call: tokio::task::JoinHandle<Result<Answered, tonic::Status>>,
}

impl Saying {
    /// `None` if there is nothing to report.
    fn begin_after(
        wait: Duration,
        client: &ExecutorServiceClient<Channel>,
        updates: Vec<ExecutorUpdate>,
    ) -> Option<Self> {
        if updates.is_empty() {
            return None;
        }
        let mut client = client.clone();
        let call = tokio::spawn(async move {
            sleep(wait).await;
            let request = pb::UpdateRequest { allow_partial: true, ..to_proto::executor_updates(&updates) };
            match tokio::time::timeout(CALL_TIMEOUT, client.update(request)).await {
                Ok(response) => Ok((updates, response?.into_inner())),
                Err(_) => Err(tonic::Status::unavailable("no answer")),
            }
        });
        Some(Self { call })
    }

    /// Waits for the call that is under way, for ever without one.
    async fn wait(saying: &mut Option<Self>) -> Result<Answered, tonic::Status> {
        let Some(saying) = saying else { return std::future::pending().await };
        (&mut saying.call).await.unwrap_or_else(|_| Err(tonic::Status::unavailable("the call was cancelled")))
    }
}

impl Drop for Saying {
    fn drop(&mut self) {
        self.call.abort();
    }
}

async fn connect(socket: &Path) -> Result<Channel, String> {
    let path = socket.to_owned();
    // The name is for the form: the connector knows where to go.
    let endpoint = Endpoint::from_static("http://agent").initial_connection_window_size(CONNECTION_WINDOW);
    let connector = tower::service_fn(move |_| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector(connector).await.map_err(|error| crate::channel::chain(&error))
}

fn ended(status: &tonic::Status, served: bool) -> Lost {
    match Problem::from_status(status) {
        Problem::Refused { reason, .. } if reason == ErrorReason::ExecutorEnding => Lost::Over(Ended::Ending),
        problem => Lost::Session { served, why: problem.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::{Resources, Role, TaskId};

    use super::*;

    fn task(launch: u64) -> ExecutorTask {
        ExecutorTask {
            launch: LaunchId(launch),
            task_id: TaskId::new("t").unwrap(),
            role: Role::star(),
            resources: Resources::default(),
            data: Vec::new(),
            env: BTreeMap::new(),
            labels: BTreeMap::new(),
            kill_grace_ms: 0,
            group: None,
        }
    }

    /// Whether it was refused at once, and how.
    fn say(tasks: &mut Tasks, launch: u64, status: Status) -> Result<(), UpdateError> {
        let (answer, mut result) = oneshot::channel();
        tasks.say(LaunchId(launch), status, answer);
        result.try_recv().unwrap_or(Ok(()))
    }

    #[test]
    fn what_cannot_be_is_not_said() {
        let mut tasks = Tasks::default();
        assert_eq!(tasks.take_new(vec![task(1), task(2)]).len(), 2);
        assert!(tasks.take_new(vec![task(1)]).is_empty(), "handed over once more");
        let unknown = say(&mut tasks, 9, Status::new(TaskState::Running));
        assert_eq!(unknown, Err(UpdateError::UnknownLaunch(LaunchId(9))));
        say(&mut tasks, 1, Status::new(TaskState::Finished)).unwrap();
        let after = say(&mut tasks, 1, Status::new(TaskState::Running));
        assert!(matches!(after, Err(UpdateError::Impossible { before: Some(TaskState::Finished), .. })));
        assert!(say(&mut tasks, 2, Status::new(TaskState::Dropped)).is_err());
        say(&mut tasks, 2, Status::new(TaskState::Running)).unwrap();
        assert_eq!(call(&mut tasks, Instant::now(), &[]), [(1, 1), (2, 1)]);
        assert_eq!(tasks.live.keys().collect::<Vec<_>>(), [&LaunchId(2)]);
        assert!(tasks.take_new(vec![task(1)]).is_empty(), "its end was said");
    }

    #[tokio::test]
    async fn too_much_data_is_refused_before_it_is_sent() {
        let handle = Handle { commands: mpsc::channel(1).0, stop: Default::default() };
        let long = Status { data: vec![0; STATUS_DATA_BYTES_MAX + 1], ..Status::new(TaskState::Running) };
        assert_eq!(handle.update(LaunchId(1), long).await, Err(UpdateError::TooLong));
    }

    #[test]
    fn a_message_takes_what_goes_into_it() {
        let mut tasks = Tasks::default();
        tasks.take_new(vec![task(1)]);
        for _ in 0..100 {
            let data = vec![0; STATUS_DATA_BYTES_MAX];
            say(&mut tasks, 1, Status { data, ..Status::new(TaskState::Running) }).unwrap();
        }
        let first = call(&mut tasks, Instant::now(), &[]).len();
        assert!(first > 10 && first < 100, "{first}");
        assert_eq!(tasks.next(Instant::now())[0].seq, first as u32 + 1);
    }

    /// Makes a call to which the agent responds with `deferred`. Returns the launch and `seq` of what was sent.
    fn call(tasks: &mut Tasks, now: Instant, deferred: &[(u64, u32)]) -> Vec<(u64, u32)> {
        let sent = tasks.next(now);
        tasks.answered(&sent, &pb::UpdateResponse { deferred: deferred.iter().copied().collect() }, now);
        sent.iter().map(|update| (update.launch.0, update.seq)).collect()
    }

    #[test]
    fn deferred_statuses_are_retried_and_do_not_delay_other_tasks() {
        let (mut tasks, now) = (Tasks::default(), Instant::now());
        tasks.take_new(vec![task(1), task(2)]);
        for _ in 0..2 * EXECUTOR_UPDATES_MAX {
            say(&mut tasks, 1, Status::new(TaskState::Running)).unwrap();
        }
        call(&mut tasks, now, &[(1, 3)]);
        assert_eq!(call(&mut tasks, now, &[]), []);
        say(&mut tasks, 2, Status::new(TaskState::Finished)).unwrap();
        assert_eq!(call(&mut tasks, now + BACKOFF_MAX, &[(1, 3)])[..3], [(2, 1), (1, 3), (1, 4)]);
        assert!(tasks.done.contains(&LaunchId(2)));
    }

    #[test]
    fn stalled_statuses_outlast_a_long_outage() {
        let (mut tasks, start) = (Tasks::default(), Instant::now());
        let at = |hours| start + Duration::from_secs(3_600) * hours;
        tasks.take_new(vec![task(1)]);
        say(&mut tasks, 1, Status::new(TaskState::Running)).unwrap();
        let (answer, mut second) = oneshot::channel();
        tasks.say(LaunchId(1), Status::new(TaskState::Running), answer);
        call(&mut tasks, at(0), &[(1, 1)]);
        call(&mut tasks, at(1), &[(1, 1)]);
        say(&mut tasks, 1, Status::new(TaskState::Killed)).unwrap();
        call(&mut tasks, at(2), &[(1, 1)]);
        assert_eq!(call(&mut tasks, at(3), &[(1, 2)]).len(), 3);
        assert_eq!(call(&mut tasks, at(4), &[(1, 2)]), [(1, 2), (1, 3)]);
        assert_eq!(call(&mut tasks, at(5), &[]), [(1, 2), (1, 3)]);
        assert_eq!(second.try_recv(), Ok(Ok(())));
    }
}
