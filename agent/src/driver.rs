//! The agent's main loop: it passes each event to the core and performs the core's effects.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proffer_containerizer::{self as containers, Containerizer, GcPolicy};
use proffer_support::telemetry::service;
use proffer_types::RequestId;
use proffer_types::agent::firewall::Chain;
use proffer_types::event::AgentOrder;
use proffer_wire::agent::v1 as pb;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use crate::core::{Accepted, Core, ExecutorRefusal, Inventory, NodeMemory, Oversubscription, Phase, Sample};
use crate::data::Wish;
use crate::effects::{Effects, Error, Stream};
use crate::executors::{Answer, Ears, Refusal, Said, Served};
use crate::keys::Keys;
use crate::make::{Makers, News};
use crate::metrics::{Figures, Meter};
use crate::recover::Store;
use crate::session::{self, Order};
use crate::volumes;

/// Messages of the master that may be queued. Beyond that, the stream is not read (back-pressure).
const MESSAGES_QUEUED: usize = 64;
/// Requests through [`Handle`] that may be queued.
const QUESTIONS_QUEUED: usize = 16;
/// Events of one kind that are read before their effects are performed. A batch keeps a launch from starting if its
/// kill follows at once. The limit keeps a long replay from delaying the first launches.
const BATCH: usize = 256;
/// How long a stopping agent waits for the leader.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often old sandboxes and logs are collected.
const GC_PERIOD: Duration = Duration::from_secs(600);

/// A request through [`Handle`].
enum Question {
    View(oneshot::Sender<View>),
    Figures(oneshot::Sender<Figures>),
    Alive(oneshot::Sender<()>),
    Firewall(Vec<Chain>),
    LowDisk(Option<String>),
    Feature(&'static str),
    Devices(Box<Inventory>),
    Usage(Oversubscription, Vec<Sample>, NodeMemory),
    Stop,
    StopAnnounced,
    ShutDown,
}

/// Controls a running driver. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    questions: mpsc::Sender<Question>,
    meter: Arc<Meter>,
}

impl Handle {
    /// The agent's present state; `None` if the driver has ended.
    pub async fn view(&self) -> Option<View> {
        let (reply, answer) = oneshot::channel();
        self.questions.send(Question::View(reply)).await.ok()?;
        answer.await.ok()
    }

    /// The agent's metrics as Prometheus reads them; `None` if the driver has ended.
    pub async fn metrics(&self) -> Option<String> {
        let (reply, answer) = oneshot::channel();
        self.questions.send(Question::Figures(reply)).await.ok()?;
        Some(self.meter.text(&answer.await.ok()?))
    }

    /// Returns once the driver has got to this question; `false` if it has ended.
    pub async fn is_alive(&self) -> bool {
        let (reply, answer) = oneshot::channel();
        self.questions.send(Question::Alive(reply)).await.is_ok() && answer.await.is_ok()
    }

    /// Passes on which firewall chains drop container traffic. Blocks, so it must not be called from async code.
    pub(crate) fn report_firewall(&self, chains: Vec<Chain>) {
        let _ = self.questions.blocking_send(Question::Firewall(chains));
    }

    /// Passes on the directory whose disk will soon be full, or that there is none any more.
    pub(crate) async fn report_low_disk(&self, dir: Option<String>) {
        let _ = self.questions.send(Question::LowDisk(dir)).await;
    }

    /// Passes on that a missing feature works now.
    pub(crate) async fn report_feature(&self, feature: &'static str) {
        let _ = self.questions.send(Question::Feature(feature)).await;
    }

    /// Passes on that the node's devices have changed.
    pub(crate) async fn report_devices(&self, inventory: Inventory) {
        let _ = self.questions.send(Question::Devices(Box::new(inventory))).await;
    }

    /// Passes on a measurement for oversubscription.
    pub(crate) async fn report_usage(
        &self,
        settings: Oversubscription,
        samples: Vec<Sample>,
        memory: NodeMemory,
    ) {
        let _ = self.questions.send(Question::Usage(settings, samples, memory)).await;
    }

    /// Like [`stop`](Self::stop), and tells the leader that the silence which follows is no failure.
    pub(crate) async fn stop_announced(&self) {
        let _ = self.questions.send(Question::StopAnnounced).await;
    }

    /// Stops all tasks because the machine is shutting down, and then ends the driver.
    pub(crate) async fn shut_down(&self) {
        let _ = self.questions.send(Question::ShutDown).await;
    }

    /// Ends the driver. Tasks and their supervisors go on.
    pub async fn stop(&self) {
        let _ = self.questions.send(Question::Stop).await;
    }
}

/// The agent's state, as `/state` serves it.
#[derive(Clone, Debug, Serialize)]
pub struct View {
    /// Assigned by the cluster when the agent registers.
    pub agent_id: Option<String>,
    /// The cluster that it registered with.
    pub cluster_id: Option<String>,
    /// The address of the master that it is connected to.
    pub master: Option<String>,
    /// That master's Raft term, once the session is open.
    pub term: Option<u64>,
    /// The node's name.
    pub hostname: String,
    /// How tasks are isolated.
    pub isolation: String,
    /// What the agent offers while it can start tasks.
    pub resources: String,
    /// Why it can start no tasks, and therefore offers nothing.
    pub problem: Option<String>,
    /// The greatest order number that counts as seen.
    pub last_seq: u64,
    /// All launches that the agent holds.
    pub launches: Vec<LaunchView>,
}

/// A launch, as `/state` serves it.
#[derive(Clone, Debug, Serialize)]
pub struct LaunchView {
    /// Unique in the cluster.
    pub launch_id: String,
    /// The task's name in its framework.
    pub task_id: String,
    /// The framework that launched it.
    pub framework_id: String,
    /// How far the agent is with it.
    pub phase: &'static str,
    /// The state in its newest status.
    pub state: Option<&'static str>,
    /// The reason in its newest status.
    pub reason: Option<&'static str>,
    /// Statuses that no master has confirmed yet.
    pub unconfirmed: usize,
}

/// The main loop and all that it owns.
pub struct Driver {
    core: Core,
    effects: Effects,
    session: mpsc::Receiver<session::Event>,
    container: mpsc::UnboundedReceiver<containers::Event>,
    /// What becomes of things that launches wait for.
    made: mpsc::UnboundedReceiver<News>,
    questions: mpsc::Receiver<Question>,
    /// Requests of data connections.
    wished: mpsc::Receiver<Wish>,
    executors: Ears,
    /// Answers to executors. They are sent after the next checkpoint.
    answers: Vec<(Answer<Accepted>, Result<Accepted, Refusal>)>,
    wanted: watch::Sender<bool>,
    begun: Instant,
}

impl Driver {
    /// A driver that connects `core` to the leader among `masters`. `container` brings the containerizer's events. That
    /// channel needs no bound, because a launch has few events, and the node's resources bound the launches.
    pub fn new(
        core: Core,
        store: Store,
        containerizer: Box<dyn Containerizer>,
        container: mpsc::UnboundedReceiver<containers::Event>,
        masters: Vec<String>,
        keys: Keys,
        (makers, made): (Makers, mpsc::UnboundedReceiver<News>),
    ) -> (Self, Handle) {
        let (to_driver, session) = mpsc::channel(MESSAGES_QUEUED);
        let (wanted, wish) = watch::channel(false);
        tokio::spawn(
            session::Worker::new(masters, keys.clone(), makers.discovery.clone(), to_driver, wish).run(),
        );
        let (ask, questions) = mpsc::channel(QUESTIONS_QUEUED);
        let (served, executors) = Served::new();
        let (effects, wished) = Effects::new(store, containerizer, served, keys, makers);
        let begun = Instant::now();
        let answers = Vec::new();
        let meter = effects.meter.clone();
        let inherited = core.held().map(|held| held.launch).max().unwrap_or_default();
        tokio::spawn(meter.clone().measure(effects.wishes.clone(), inherited));
        let driver = Self {
            core,
            effects,
            session,
            container,
            made,
            questions,
            wished,
            executors,
            answers,
            wanted,
            begun,
        };
        (driver, Handle { questions: ask, meter })
    }

    /// Starts to estimate idle resources and to evict revocable tasks.
    pub(crate) fn oversubscribe(&self, settings: Oversubscription, handle: Handle) {
        tokio::spawn(crate::oversubscribe::measure(settings, self.effects.wishes.clone(), handle));
    }

    /// Runs until [`Handle::stop`], or until an error ends the agent.
    pub async fn run(mut self) -> Result<(), Error> {
        let mut gc = interval(GC_PERIOD);
        gc.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut scan = interval(volumes::SCAN_PERIOD);
        scan.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut files = interval(Duration::from_secs(1));
        files.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.look_at_the_clock();
            self.effects.perform(&mut self.core)?;
            self.effects.makers.networks.identify(self.core.identity().agent);
            for (answer, result) in self.answers.drain(..) {
                let _ = answer.send(result);
            }
            if self.core.has_shut_down() {
                let left = self.core.held().filter(|held| held.phase != Phase::Ended).count();
                tracing::info!(left, "proffer-agent has stopped its tasks, and is exiting");
                return Ok(());
            }
            // The worker connects again only after the old stream is closed.
            let wanted = self.core.wants_session() || self.effects.stream.is_some();
            self.wanted.send_if_modified(|before| std::mem::replace(before, wanted) != wanted);
            let deadline = self.core.deadline_ms().map(|ms| self.begun + Duration::from_millis(ms + 1));
            let deadline = deadline.into_iter().chain(self.effects.deadline()).min();
            tokio::select! {
                Some(event) = self.session.recv() => {
                    self.look_at_the_clock();
                    self.on_session(event)?;
                    for _ in 1..BATCH {
                        let Ok(event) = self.session.try_recv() else { break };
                        self.on_session(event)?;
                    }
                }
                Some(event) = self.container.recv() => {
                    self.on_container(event);
                    for _ in 1..BATCH {
                        let Ok(event) = self.container.try_recv() else { break };
                        self.on_container(event);
                    }
                }
                Some(news) = self.made.recv() => {
                    self.look_at_the_clock();
                    self.on_news(news);
                    for _ in 1..BATCH {
                        let Ok(news) = self.made.try_recv() else { break };
                        self.on_news(news);
                    }
                }
                Some(said) = self.executors.said.recv() => {
                    self.look_at_the_clock();
                    self.on_said(said)?;
                    for _ in 1..BATCH {
                        let Ok(said) = self.executors.said.try_recv() else { break };
                        self.on_said(said)?;
                    }
                }
                Some((executor, stream)) = self.executors.lost.recv() => {
                    self.look_at_the_clock();
                    tracing::debug!(launch.id = executor.0, "an executor's stream closed");
                    self.effects.served.close(executor, stream);
                    self.core.on_executor_lost(executor, stream);
                }
                Some(wish) = self.wished.recv() => self.effects.grant(&self.core, wish),
                Some(question) = self.questions.recv() => match question {
                    Question::View(reply) => drop(reply.send(self.view())),
                    Question::Figures(reply) => {
                        let in_session = self.core.session_epoch().is_some();
                        let told = self.effects.meter.figures(&self.core);
                        drop(reply.send(Figures { told, in_session }));
                    }
                    Question::Alive(reply) => drop(reply.send(())),
                    Question::Firewall(chains) => {
                        self.look_at_the_clock();
                        self.core.on_firewall(chains);
                    }
                    Question::LowDisk(dir) => {
                        self.look_at_the_clock();
                        self.core.on_low_disk(dir.as_deref());
                    }
                    Question::Feature(feature) => {
                        self.look_at_the_clock();
                        self.core.on_feature(feature);
                    }
                    Question::Devices(inventory) => {
                        self.look_at_the_clock();
                        self.core.on_devices(*inventory);
                    }
                    Question::Usage(settings, samples, memory) => {
                        self.look_at_the_clock();
                        self.core.on_usage(settings, &samples, memory);
                    }
                    Question::Stop => return Ok(()),
                    Question::ShutDown => {
                        tracing::info!("the machine is shutting down: stopping all tasks");
                        self.look_at_the_clock();
                        self.core.on_shutdown();
                    }
                    Question::StopAnnounced => {
                        tracing::info!("proffer-agent is exiting; its tasks keep running");
                        let _ = tokio::time::timeout(ANNOUNCE_TIMEOUT, self.announce_stop()).await;
                        return Ok(());
                    }
                },
                () = sleep_until(deadline.unwrap_or(self.begun)), if deadline.is_some() => {}
                _ = files.tick() => {
                    self.restore_files(false);
                    if self.core.is_shutting_down() {
                        service::still_stopping();
                    }
                }
                _ = scan.tick() => self.core.on_volumes_tick(),
                _ = gc.tick() => {
                    self.effects.containerizer.gc(GcPolicy::default());
                    self.effects.makers.collect();
                }
            }
        }
    }

    /// Returns when the leader has closed the session. Orders that arrive meanwhile are repeated in the next one.
    async fn announce_stop(&mut self) {
        let (Some(stream), Some(epoch)) = (&self.effects.stream, self.core.session_epoch()) else { return };
        self.wanted.send_replace(false);
        let mut message = proffer_wire::to_proto::agent_message(self.core.identity().agent, Some(epoch), &[]);
        let pong = pb::Pong { stopping: true, ..pb::Pong::default() };
        message.items.push(pb::AgentItem { item: Some(pb::agent_item::Item::Pong(pong)) });
        if stream.outbound.send(message).await.is_ok() {
            while let Some(session::Event::Orders { .. }) = self.session.recv().await {}
        }
    }

    fn restore_files(&self, all: bool) {
        self.effects.makers.discovery.restore_files(&self.core, self.effects.containerizer.as_ref(), all);
    }

    fn look_at_the_clock(&mut self) {
        let now_ms = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.core.on_time(now_ms, wall_ms());
    }

    fn on_news(&mut self, news: News) {
        match news {
            News::Resolved { launch, digest } => self.core.on_image_resolved(launch, digest),
            News::Making { launch, message } => self.core.on_making(launch, message),
            News::Networks(underlay) => self.core.on_networks(underlay),
            News::Isolated(is_isolated) => self.core.on_isolated(is_isolated),
            News::Encryption(report) => self.core.on_encryption(report),
            News::Made { launch, need, made } => {
                if let crate::make::Made::Attachment(named) = &made {
                    self.core.on_attached(launch, named.address);
                }
                if self.effects.makers.take_in(launch, need, made) {
                    let _span = self.effects.history.enter(&self.core, launch);
                    tracing::debug!(target: proffer_support::telemetry::launch::TARGET, "provisioned {need:?}");
                    self.core.on_made(launch, need);
                }
            }
            News::NotMade { launch, reason, message } => self.core.on_not_made(launch, reason, message),
            News::Volumes(volumes::Event::Done(inventory)) => self.core.on_volumes(inventory),
            News::Volumes(volumes::Event::Begin { name, uid, transfer, reply }) => {
                let begun = self.core.begin_transfer(&name, uid, transfer);
                // If nobody takes the lease, dropping it ends the transfer.
                let _ = reply.send(begun.map(|volume| self.effects.makers.volumes.lease(volume)));
            }
            News::Volumes(volumes::Event::Locate { name, reply }) => {
                drop(reply.send(self.core.ready_volume(&name)))
            }
            News::Volumes(volumes::Event::End(name)) => self.core.end_transfer(&name),
        }
    }

    /// Effects do not name their stream: they reach the one that is open when they are performed. So those of a batch are
    /// performed before it opens another.
    fn end_batch(&mut self) -> Result<(), Error> {
        self.effects.perform(&mut self.core)
    }

    fn on_session(&mut self, event: session::Event) -> Result<(), Error> {
        match event {
            session::Event::Connected { stream: number, address, local, outbound, guard } => {
                self.end_batch()?;
                if !self.core.wants_session() {
                    // Dropping the guard closes the stream.
                    return Ok(());
                }
                self.effects.open_stream(Stream {
                    number,
                    address,
                    outbound,
                    overflow: Default::default(),
                    _guard: guard,
                });
                self.core.on_local_address(local);
                self.core.on_connected(fresh_instance());
            }
            session::Event::Orders { stream, epoch, orders } => {
                if self.effects.stream.as_ref().is_none_or(|open| open.number != stream) {
                    return Ok(());
                }
                let was_open = self.core.session_epoch().is_some();
                let mut known = Vec::with_capacity(orders.len());
                for order in orders {
                    match order {
                        Order::Known(order) => {
                            if let AgentOrder::Confirm { launch, task_seq } = order {
                                self.effects.confirmed(launch, task_seq);
                            }
                            known.push(order);
                        }
                        Order::UnreadableLaunch { agent_seq, launch, why } => {
                            self.core.on_orders(epoch, std::mem::take(&mut known));
                            self.core.on_unreadable_launch(epoch, agent_seq, launch, &why);
                        }
                    }
                }
                self.core.on_orders(epoch, known);
                if let (false, Some(epoch), Some(stream)) =
                    (was_open, self.core.session_epoch(), &self.effects.stream)
                {
                    tracing::info!(master = stream.address, raft.term = epoch.term, "session open");
                }
            }
            session::Event::Lost { stream, why } => {
                let ours = self.effects.stream.as_ref().is_some_and(|open| open.number == stream);
                if let Some(lost) = ours.then(|| self.effects.close_stream()).flatten() {
                    if self.core.session_epoch().is_some() {
                        tracing::warn!(master = lost.address, why, "session lost");
                    } else {
                        tracing::debug!(master = lost.address, why, "no session");
                    }
                    self.core.on_session_lost();
                }
            }
        }
        Ok(())
    }

    fn on_container(&mut self, event: containers::Event) {
        let _span = event.launch().and_then(|launch| self.effects.history.enter(&self.core, launch));
        match &event {
            containers::Event::Ended { launch, .. } | containers::Event::LaunchFailed { launch, .. } => {
                self.effects.wakers.ended(*launch);
            }
            containers::Event::Recovered => {
                tracing::info!("recovery is complete");
                // Not when a master is reached: tasks need the agent also while there is none.
                service::ready();
                self.restore_files(true);
            }
            containers::Event::OrphanRemoved { launch } => {
                tracing::warn!(launch.id = launch.0, "removed a container that the agent has no record of");
            }
            containers::Event::StuckKill { launch, processes } => {
                tracing::error!(launch.id = launch.0, processes, "processes survive SIGKILL");
            }
            containers::Event::Health { problem: Some(problem) } => {
                tracing::error!(
                    problem,
                    "no task can be started here: this agent offers nothing until that is fixed"
                );
            }
            containers::Event::Health { problem: None } => {
                tracing::info!("tasks can be started again: this agent offers its resources");
            }
            _ => {}
        }
        self.core.on_container_event(event);
    }

    fn on_said(&mut self, said: Said) -> Result<(), Error> {
        match said {
            Said::Subscribe { executor, launches, events, answer } => {
                self.end_batch()?;
                let stream = self.effects.served.open(executor, events);
                let taken = self.core.on_executor_subscribed(executor, stream, &launches);
                tracing::info!(
                    launch.id = executor.0,
                    launches = launches.len(),
                    ?taken,
                    "an executor subscribed"
                );
                if taken.is_err() {
                    self.effects.served.close(executor, stream);
                }
                // The stream is open. Its events follow after the next checkpoint.
                let lease = taken.map(|()| self.effects.served.lease(executor, stream));
                let _ = answer.send(lease.map_err(Refusal::Core));
            }
            Said::Updates { executor, updates, allow_partial, answer } => {
                let taken = self.core.on_executor_updates(executor, updates, allow_partial);
                if let Err(why @ ExecutorRefusal::Misbehaved(_)) = &taken {
                    tracing::warn!(launch.id = executor.0, %why, "an executor violated the protocol");
                }
                self.answers.push((answer, taken.map_err(Refusal::Core)));
            }
            Said::Message { executor, data, answer } => {
                let taken = match self.effects.has_room() {
                    true => self.core.on_executor_message(executor, data).map_err(Refusal::Core),
                    false => Err(Refusal::Full),
                };
                let _ = answer.send(taken);
            }
            Said::Peer { executor, pid, answer } => {
                let _ = answer.send(self.effects.containerizer.holds(executor, pid));
            }
            Said::Listen(executor) => {
                let containerizer = self.effects.containerizer.as_mut();
                self.effects.served.listen_again(executor, containerizer);
            }
        }
        Ok(())
    }

    fn view(&self) -> View {
        let identity = self.core.identity();
        let cell = identity.cluster.map(|c| c.tag()).unwrap_or_default();
        let info = self.core.info();
        let launches = self.core.held().map(|held| LaunchView {
            launch_id: held.launch.text(cell),
            task_id: held.order.map_or_else(String::new, |order| order.task_id.to_string()),
            framework_id: held.order.map_or_else(String::new, |order| order.framework.text(cell)),
            phase: held.phase.name(),
            state: held.status.map(|status| status.state.name()),
            reason: held.status.map(|status| status.reason.name()).filter(|reason| !reason.is_empty()),
            unconfirmed: held.unconfirmed,
        });
        View {
            agent_id: identity.agent.map(|agent| agent.text(cell)),
            cluster_id: identity.cluster.map(|cluster| cluster.to_string()),
            master: self.effects.stream.as_ref().map(|stream| stream.address.clone()),
            term: self.core.session_epoch().map(|epoch| epoch.term),
            hostname: info.hostname.clone(),
            isolation: info.isolation.clone(),
            resources: self.core.resources().to_string(),
            problem: self.core.problem().map(str::to_owned),
            last_seq: self.core.last_seq(),
            launches: launches.collect(),
        }
    }
}

/// Unix time in milliseconds, for display.
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// A random number for a new identity.
pub fn fresh_instance() -> RequestId {
    let (high, low) = (random(), random());
    RequestId(u128::from(high) << 64 | u128::from(low))
}

fn random() -> u64 {
    getrandom::u64().expect("the system's random numbers never run out")
}

#[cfg(test)]
#[path = "driver_tests.rs"]
mod tests;
