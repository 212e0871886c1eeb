//! The connection of a framework to its cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use proffer_types::command::Ack;
use proffer_types::demand::{Demand, DemandError, QueueEntry};
use proffer_types::limits::OPEN_CALLS_MAX;
use proffer_types::resources::Attribution;
use proffer_types::{
    AgentId, ClusterId, ErrorReason, ExecutorId, FrameworkId, FrameworkInfo, OfferId, RequestId, Role,
    SessionId, TaskId,
};
use tokio::sync::{mpsc, oneshot, watch};

use crate::admin::AdminClient;
use crate::core::{
    Accepted, CallError, Config, Core, Ended, Event, Launch, Member, Offer, Operation, Part, Plan, Refused,
    RefusedKind, Reply, Request, TaskView,
};
use crate::credentials::Credentials;
use crate::driver::{Command, Delivered, Driver};
use crate::leader::Leader;

/// Length of the queue between the driver and [`EventStream`].
const EVENTS_WAITING: usize = 64;

/// Options for [`Scheduler::connect`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The id of an existing framework, to take it over after a restart. Another running instance of the framework is
    /// disconnected, and its calls are refused.
    pub framework: Option<FrameworkId>,
    /// Roles that start without offers, as after [`Handle::suppress`].
    pub suppressed: BTreeSet<Role>,
    /// The demand that roles start with, as after [`Handle::set_demand`].
    pub demand: BTreeMap<Role, Demand>,
    /// How long [`Scheduler::connect`] tries to find a leader. Default 10 seconds.
    pub connect_timeout: Duration,
    /// Whether offers show persistent volumes, labelled reservations and extra disks. Ordinary tasks cannot use these,
    /// so they are hidden by default, and the sum of an offer is what such tasks can get.
    pub volumes: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            framework: None,
            suppressed: BTreeSet::new(),
            demand: BTreeMap::new(),
            connect_timeout: Duration::from_secs(10),
            volumes: false,
        }
    }
}

/// Why [`Scheduler::connect`] failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ConnectError {
    /// The list of masters is empty.
    #[error("no master address was specified")]
    NoMasters,
    /// No leader was found in time.
    #[error("no leader found within {waited:?}: {}", masters.iter().map(|(m, why)| format!("{m}: {why}")).collect::<Vec<_>>().join("; "))]
    NoLeader {
        /// How long the search took.
        waited: Duration,
        /// Each master's address, and why it was not usable.
        masters: Vec<(String, String)>,
    },
    /// The leader refused the framework.
    #[error(transparent)]
    Ended(#[from] Ended),
    /// The operating system returned no random numbers.
    #[error("cannot generate a random number: {0}")]
    Random(String),
}

/// The ids of a connected framework.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The framework's id. Store it, to take the framework over after a restart.
    pub framework: FrameworkId,
    /// The id of the current session.
    pub session: SessionId,
    pub cluster: ClusterId,
}

/// Connects frameworks to a cluster.
#[derive(Debug)]
pub struct Scheduler;

impl Scheduler {
    /// Finds the leader and registers the framework. `masters` are addresses as `host:port`; one master that is
    /// running is enough, as it names the leader. The first event is [`Event::Subscribed`].
    ///
    /// Must be called in a Tokio runtime. The connection is closed when the handles and the stream are dropped.
    pub async fn connect(
        masters: &[String],
        info: FrameworkInfo,
        options: Options,
    ) -> Result<(Handle, EventStream), ConnectError> {
        Self::connect_as(None, masters, info, options).await
    }

    /// Like [`Scheduler::connect`], with other [`credentials`] than this process's, if any are given.
    pub async fn connect_as(
        given: Option<Credentials>,
        masters: &[String],
        info: FrameworkInfo,
        options: Options,
    ) -> Result<(Handle, EventStream), ConnectError> {
        let timeout = options.connect_timeout;
        Self::start(Core::new, timeout, given, masters, info, options).await
    }

    /// Waits as a standby until this process is the active instance of the caller's framework named `info.name`. The
    /// framework is created, or taken over with its tasks and state. There is no time limit, and `options.framework` is
    /// not used. Cancel safe.
    ///
    /// The active instance renews a lease every second. If it exits, or does not renew the lease for 3 seconds, a
    /// standby takes over, and its stream ends with [`Ended::Fenced`].
    pub async fn standby(
        masters: &[String],
        info: FrameworkInfo,
        options: Options,
    ) -> Result<(Handle, EventStream), ConnectError> {
        Self::standby_as(None, masters, info, options).await
    }

    /// Like [`Scheduler::standby`], with other [`credentials`] than this process's, if any are given.
    pub async fn standby_as(
        given: Option<Credentials>,
        masters: &[String],
        info: FrameworkInfo,
        options: Options,
    ) -> Result<(Handle, EventStream), ConnectError> {
        Self::start(Core::standby, Duration::MAX, given, masters, info, options).await
    }

    async fn start(
        new_core: fn(Config) -> Core,
        timeout: Duration,
        given: Option<Credentials>,
        masters: &[String],
        info: FrameworkInfo,
        options: Options,
    ) -> Result<(Handle, EventStream), ConnectError> {
        if masters.is_empty() {
            return Err(ConnectError::NoMasters);
        }
        let checked = options.demand.values().try_for_each(check_demand);
        checked.map_err(|refused| ConnectError::Ended(Ended::Refused(refused)))?;
        let given = Credentials::simulated(masters).or(given);
        let mut random = [0; 24];
        match given.as_ref().and_then(Credentials::network) {
            Some(network) => random.fill_with(|| network.random() as u8),
            None => getrandom::fill(&mut random).map_err(|error| ConnectError::Random(error.to_string()))?,
        }
        let number = |bytes: &[u8]| bytes.iter().fold(0u128, |n, byte| n << 8 | u128::from(*byte));
        let core = new_core(Config {
            masters: masters.to_vec(),
            info,
            framework: options.framework,
            suppressed: options.suppressed,
            origin: RequestId(number(&random[..16]).max(1)),
            seed: number(&random[16..]) as u64,
        })
        .with_demand(options.demand);
        let (commands, commands_in) = mpsc::channel(OPEN_CALLS_MAX);
        let (events_out, events) = mpsc::channel(EVENTS_WAITING);
        let (identity_out, mut identity) = watch::channel(None);
        let admin = AdminClient::new(masters);
        let admin = match &given {
            Some(credentials) => admin.with_credentials(credentials.clone()),
            None => admin,
        };
        let driver = Driver::new(core, commands_in, events_out, identity_out, masters, given);
        let leader = driver.leader.clone();
        let admin = admin.following_leader(leader.clone());
        let tags = driver.tags.clone();
        let (addresses, generation) = (driver.addresses.clone(), Arc::clone(&driver.generation));
        tokio::spawn(driver.run());

        let handle = Handle {
            commands: commands.clone(),
            identity: identity.clone(),
            generation,
            leader,
            admin,
            addresses,
            tags,
        };
        let stream = EventStream {
            events,
            commands,
            waiting: None,
            tasks: BTreeMap::new(),
            ended: None,
            volumes: options.volumes,
        };
        let known = async { identity.wait_for(Option::is_some).await.is_ok() };
        match tokio::time::timeout(timeout, known).await {
            Ok(true) => Ok((handle, stream)),
            Ok(false) => Err(stream.into_end().await.into()),
            Err(_) => {
                let masters = handle.seek_report().await;
                Err(ConnectError::NoLeader { waited: timeout, masters })
            }
        }
    }
}

/// Makes calls to the leader. Cheap to clone.
///
/// Each call returns when a leader has decided it. If the connection or the leader is lost, or a proxy on the way
/// returns an error, the call is repeated; it is executed once at most. There is no time limit. Use
/// `tokio::time::timeout` for one, but note that it ends only the waiting: the call itself goes on.
#[derive(Clone, Debug)]
pub struct Handle {
    commands: mpsc::Sender<Command>,
    pub(crate) identity: watch::Receiver<Option<Identity>>,
    generation: Arc<AtomicU16>,
    pub(crate) leader: watch::Receiver<Option<Leader>>,
    /// For what is done in running tasks.
    pub(crate) admin: AdminClient,
    pub(crate) tags: crate::tags::Tags,
    pub(crate) addresses: crate::addresses::Addresses,
}

impl Handle {
    /// The ids of this framework and its session.
    pub fn identity(&self) -> Identity {
        self.identity.borrow().expect("connect returns a handle only after the first Subscribed")
    }

    /// Increases when the masters are restored from a backup. The state store may then have lost its latest writes.
    pub fn generation(&self) -> u16 {
        self.generation.load(Ordering::SeqCst)
    }

    /// Launches tasks on offered resources. Resources that the tasks do not use are declined, and not offered to this
    /// framework again for the time of `filter` (default 5 seconds). With `atomic`, one refused task refuses the whole
    /// call, and nothing is launched.
    pub async fn accept(
        &self,
        parts: Vec<Part>,
        atomic: bool,
        filter: Option<Duration>,
    ) -> Result<Accepted, CallError> {
        self.call_accept(Request::Accept { parts, atomic, filter_ms: filter.map(milliseconds) }).await
    }

    /// Like [`Handle::accept`], but can also reserve and unreserve resources, and create, grow and destroy volumes. Each
    /// step succeeds or is refused on its own, unless `atomic` is set. Set [`Options::volumes`] to find the results in
    /// later offers.
    pub async fn accept_plans(
        &self,
        plans: Vec<Plan>,
        atomic: bool,
        filter: Option<Duration>,
    ) -> Result<Accepted, CallError> {
        self.call_accept(Request::AcceptPlans { plans, atomic, filter_ms: filter.map(milliseconds) }).await
    }

    async fn call_accept(&self, request: Request) -> Result<Accepted, CallError> {
        match self.call(request).await? {
            Reply::Accepted(accepted) => Ok(accepted),
            Reply::Done { index } => Ok(Accepted { index, ..Accepted::default() }),
            Reply::State(_) => Err(CallError::Lost),
        }
    }

    /// Launches tasks on a single offer. See [`Handle::accept`].
    pub async fn launch(
        &self,
        offer: &Offer,
        launch: Launch,
        filter: Option<Duration>,
    ) -> Result<Accepted, CallError> {
        let operations = vec![Operation::Launch(launch)];
        self.accept(vec![Part { offers: vec![offer.id], operations }], false, filter).await
    }

    /// Launches a group of tasks on a single offer. Either all of them start or none does.
    pub async fn launch_group(
        &self,
        offer: &Offer,
        members: Vec<Member>,
        filter: Option<Duration>,
    ) -> Result<Accepted, CallError> {
        let operations = vec![Operation::LaunchGroup(members)];
        self.accept(vec![Part { offers: vec![offer.id], operations }], false, filter).await
    }

    /// Declines offers. Their resources are not offered to this framework again for the time of `filter` (default 5
    /// seconds).
    pub async fn decline(&self, offers: Vec<OfferId>, filter: Option<Duration>) -> Result<(), CallError> {
        self.call(Request::Decline { offers, filter_ms: filter.map(milliseconds) }).await.map(drop)
    }

    /// Stops offers in these roles (empty: all roles) until [`Handle::revive`].
    pub async fn suppress(&self, roles: Vec<Role>) -> Result<(), CallError> {
        self.call(Request::Suppress(roles)).await.map(drop)
    }

    /// Resumes offers in these roles (empty: all roles) and clears their filters.
    pub async fn revive(&self, roles: Vec<Role>) -> Result<(), CallError> {
        self.call(Request::Revive(roles)).await.map(drop)
    }

    /// States what is still to be launched in a role, so that only offers that fit are made. Count the tasks of an Accept
    /// that has not returned yet: each launch is subtracted. A task that ends is not added again. `None` returns to offers
    /// of whatever is free. [`Handle::suppress`] takes precedence.
    ///
    /// The SDK states what is left again after each reconnect. Masters before version 0.3 ignore the demand, so check
    /// each offer all the same.
    pub async fn set_demand(&self, role: &Role, demand: Option<Demand>) -> Result<(), CallError> {
        self.set_queue(role, demand, Vec::new()).await
    }

    /// As [`set_demand`](Self::set_demand), with further demands that are served in order after it. Pass `Some(Demand::default())`
    /// to get only the queue's offers. [`offer_tag`](Self::offer_tag) tells which entry an offer is for.
    ///
    /// After a reconnect the SDK repeats the last queue, so state it again after each launch. Masters before version 0.5 ignore it.
    pub async fn set_queue(
        &self,
        role: &Role,
        demand: Option<Demand>,
        queue: Vec<QueueEntry>,
    ) -> Result<(), CallError> {
        demand.iter().try_for_each(check_demand)?;
        QueueEntry::validate(&queue).map_err(|error| invalid("queue: ", &error))?;
        match self.ask(|answer| Command::SetQueue(role.clone(), demand, queue, answer)).await {
            Err(CallError::Refused(refused)) if refused.kind == RefusedKind::Unimplemented => Ok(()),
            result => result.map(drop),
        }
    }

    /// Kills a task. Returns when the order is committed; the end of the task follows as an [`Event::Update`]. `grace`
    /// is the time between SIGTERM and SIGKILL, instead of the task's own. Another call can only shorten it.
    pub async fn kill(&self, task: &TaskId, grace: Option<Duration>) -> Result<(), CallError> {
        self.call(Request::Kill { task: task.clone(), grace_ms: grace.map(milliseconds) }).await.map(drop)
    }

    /// Shuts an executor down, and with it its tasks. Returns when the order is committed. The executor has the kill
    /// grace of its spec to exit.
    pub async fn shutdown_executor(&self, agent: AgentId, executor: &ExecutorId) -> Result<(), CallError> {
        self.call(Request::ShutdownExecutor { agent, executor: executor.clone() }).await.map(drop)
    }

    /// Sends at most 64 KiB to an executor. The bytes arrive at most once. `Ok` means that they were sent to the agent;
    /// [`CallError::Lost`] means that it is not known whether they were.
    pub async fn send_message(
        &self,
        agent: AgentId,
        executor: &ExecutorId,
        data: Vec<u8>,
    ) -> Result<(), CallError> {
        self.call(Request::SendMessage { agent, executor: executor.clone(), data }).await.map(drop)
    }

    /// Replaces the framework's info. Every field but `user` can change.
    pub async fn update_framework(&self, info: FrameworkInfo) -> Result<(), CallError> {
        self.call(Request::UpdateFramework(info)).await.map(drop)
    }

    /// Requests the newest status of tasks (empty: all tasks), which follow as [`Event::Reconciled`]. This is rarely
    /// needed, as [`Event::Synced`] follows after each reconnect.
    pub async fn reconcile(&self, tasks: Vec<TaskId>) -> Result<(), CallError> {
        self.call(Request::Reconcile(tasks)).await.map(drop)
    }

    /// Ends the framework and kills all its tasks. The event stream then ends with [`Ended::TornDown`].
    pub async fn teardown(&self) -> Result<(), CallError> {
        self.call(Request::Teardown).await.map(drop)
    }

    /// Closes the session and leaves the framework, its tasks and its state to a standby, which takes over at once. The
    /// event stream then ends with [`Ended::Closed`].
    pub async fn step_down(&self) {
        drop(self.commands.send(Command::Close).await);
    }

    /// While there is no leader: each master's address, and why it was not usable.
    pub async fn seek_report(&self) -> Vec<(String, String)> {
        let (answer, report) = oneshot::channel();
        match self.commands.send(Command::Report(answer)).await {
            Ok(()) => report.await.unwrap_or_default(),
            Err(_) => Vec::new(),
        }
    }

    pub(crate) async fn call(&self, request: Request) -> Result<Reply, CallError> {
        self.ask(|answer| Command::Call(request, answer)).await
    }

    async fn ask(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<Reply, CallError>>) -> Command,
    ) -> Result<Reply, CallError> {
        let (answer, reply) = oneshot::channel();
        let gone = || CallError::Ended(Ended::Closed);
        self.commands.send(command(answer)).await.map_err(|_| gone())?;
        reply.await.unwrap_or_else(|_| Err(gone()))
    }
}

/// A task status that is not acknowledged yet. Until it is, the masters keep the task, and repeat the status to the next
/// instance of the framework. Acknowledging a later status of the same task includes this one.
#[derive(Debug)]
#[must_use = "the masters keep the task until the acknowledgement is sent"]
pub struct Acknowledgement {
    ack: Ack,
    commands: mpsc::Sender<Command>,
}

impl Acknowledgement {
    /// Queues the acknowledgement. It has no effect if the session has ended.
    pub async fn send(self) {
        drop(self.commands.send(Command::Handed(self.ack)).await);
    }
}

/// The events of a framework.
#[derive(Debug)]
pub struct EventStream {
    events: mpsc::Receiver<Delivered>,
    commands: mpsc::Sender<Command>,
    /// What must be acknowledged and removed for the last event, once the caller asks for the next one.
    waiting: Option<(Option<Ack>, Option<TaskId>)>,
    tasks: BTreeMap<TaskId, TaskView>,
    ended: Option<Ended>,
    /// [`Options::volumes`].
    volumes: bool,
}

impl EventStream {
    /// Waits for the next event.
    ///
    /// This also acknowledges the task status in the previous event. So process an event completely before you call
    /// this again: if your program dies before that, it receives the status again after its restart. Cancel safe, as
    /// needed in `select!`.
    pub async fn next(&mut self) -> Result<Event, Ended> {
        self.settle().await;
        if let Some(ended) = &self.ended {
            return Err(ended.clone());
        }
        match self.events.recv().await {
            Some(Delivered::Event { mut event, ack }) => {
                if let (Event::Offers(offers), false) = (&mut event, self.volumes) {
                    for offer in offers {
                        // Revocable resources are offered only to a framework that asked for them.
                        let is_shown =
                            |given: &Attribution| given.is_interchangeable() || given.is_revocable();
                        offer.resources = offer.resources.filter(is_shown);
                    }
                }
                let ended_task = self.learn(&event);
                self.waiting = Some((ack, ended_task));
                Ok(event)
            }
            Some(Delivered::End(why)) => Err(self.ended.insert(why).clone()),
            None => Err(self.ended.insert(Ended::Closed).clone()),
        }
    }

    /// The framework's tasks as of the last event, without those whose end has been processed.
    pub fn tasks(&self) -> &BTreeMap<TaskId, TaskView> {
        &self.tasks
    }

    /// Keeps [`next`](Self::next) from acknowledging the task status in the last event, so that you can first store what
    /// follows from it. `None` if that event has nothing to acknowledge.
    pub fn defer_acknowledgement(&mut self) -> Option<Acknowledgement> {
        let ack = self.waiting.as_mut()?.0.take()?;
        Some(Acknowledgement { ack, commands: self.commands.clone() })
    }

    /// Acknowledges the last event. Cancel safe.
    async fn settle(&mut self) {
        let Some((ack, _)) = &self.waiting else { return };
        if let Some(ack) = *ack {
            // If the driver is gone there is nobody left who could acknowledge.
            if let Ok(permit) = self.commands.reserve().await {
                permit.send(Command::Handed(ack));
            }
        }
        if let Some((_, Some(ended_task))) = self.waiting.take() {
            self.tasks.remove(&ended_task);
        }
    }

    /// Updates the map of tasks. Returns the task to remove once this event is processed, if it reports an end.
    fn learn(&mut self, event: &Event) -> Option<TaskId> {
        match event {
            Event::Synced { changed, gone } => {
                for view in gone {
                    if self.tasks.get(&view.task).is_some_and(|known| known.launch == view.launch) {
                        self.tasks.remove(&view.task);
                    }
                }
                self.tasks.extend(changed.iter().map(|view| (view.task.clone(), view.clone())));
                None
            }
            Event::Update(view) => {
                let newer = |known: &TaskView| {
                    (known.launch, known.status.position()) > (view.launch, view.status.position())
                };
                if !self.tasks.get(&view.task).is_some_and(newer) {
                    self.tasks.insert(view.task.clone(), view.clone());
                }
                view.status.state.is_terminal().then(|| view.task.clone())
            }
            _ => None,
        }
    }

    /// Skips all events and returns why the stream ended.
    async fn into_end(mut self) -> Ended {
        loop {
            if let Err(ended) = self.next().await {
                return ended;
            }
        }
    }
}

/// Refuses what the leader would refuse, because the core keeps a demand and states it again.
fn check_demand(demand: &Demand) -> Result<(), Refused> {
    demand.validate().map_err(|error| invalid("demand.", &error))
}

fn invalid(prefix: &str, error: &DemandError) -> Refused {
    Refused {
        kind: RefusedKind::Invalid,
        reason: ErrorReason::InvalidField.into(),
        message: format!("{prefix}{error}"),
    }
}

fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}
