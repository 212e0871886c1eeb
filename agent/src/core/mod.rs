//! The agent's state machine: its tasks, the statuses it has reported, and the leader's epoch that it follows.
//!
//! It is pure: no clock, randomness, files or sockets. Inputs arrive through the `on_…` methods. [`Core::take_effects`]
//! returns what must be done about them, as one list. The caller performs the list strictly in order and stops at the
//! first failure. That order makes a crash safe: a launch is checkpointed before the containerizer gets it, a status
//! before it is sent, and a new epoch before its orders are followed.
//!
//! After a crash, [`Core::recover`] starts from the checkpoint. The containerizer then reports what became of each
//! launch.
//!
//! ```text
//! launch order ─► staged ─► launching ─► running ─► ended ─(terminal status confirmed)─► forgotten
//!                   │ ▲ needs: images, files, secrets, persistent volumes, devices
//!                   │ crash     │ crash    │ crash
//!                   └───────────┴──────────┴─► recovering ─► launching (only if it never started), running, ended
//! ```

mod checkpoint;
mod container;
mod devices;
mod executors;
mod groups;
mod idle;
mod needs;
mod offer;
mod revocable;
mod session;
mod shared_networks;
mod shutdown;
mod task;
mod updates;
mod volumes;

#[cfg(test)]
mod model;
#[cfg(test)]
pub(crate) mod stories;

pub use container::{Place, container_spec, executor_task, is_mesos_executor};
pub(crate) use devices::amount as device_amount;
pub use devices::{Device, DeviceGrant, DeviceMount, Edits, Inventory, Pool};
pub use executors::{Accepted, ExecutorRefusal};
pub use idle::{NodeMemory, Oversubscription, Sample};
pub use proffer_containerizer::Need;
pub use session::{Disconnect, Fatal, Identity};
pub use task::{HeldView, Phase};
pub(crate) use updates::truncate;

use std::collections::{BTreeMap, BTreeSet};

use proffer_containerizer::{CheckKind, Event, InstanceId, Known};
use proffer_types::agent::holdings_digest;
use proffer_types::checks::CheckResult;
use proffer_types::command::Held;
use proffer_types::event::{AgentOrder, AgentReport, DataAction};
use proffer_types::executor::ExecutorEvent;
use proffer_types::record::{LaunchOrder, Status};
use proffer_types::task::KillOrder;
use proffer_types::{AgentInfo, BootId, Epoch, FrameworkId, LaunchId, Reason, RequestId, Source, TaskState};

use executors::Link;
use session::Session;
use task::Task;
use volumes::Volumes;

/// The node's facts at the agent's start.
#[derive(Clone, Debug)]
pub struct Config {
    /// What the agent is configured to tell the masters about the node.
    pub info: AgentInfo,
    /// Changes with each boot of the host.
    pub boot_id: BootId,
    /// How long an executor may be without a stream (milliseconds).
    pub registration_ms: u64,
}

/// An entry of the checkpoint. It is written without fsync, so it survives a crash of the agent but not of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A launch was ordered. Its order number counts as seen.
    Launch(Box<LaunchOrder>),
    /// Only this supervisor may start the launch, unless the containerizer reports that it never did.
    Assigned { launch: LaunchId, instance: InstanceId },
    /// These launches have these exclusive devices until they have ended. One record has a whole group, so that a crash cannot
    /// leave it with a part.
    Devices(Vec<(LaunchId, Vec<DeviceGrant>)>),
    /// A kill was ordered. Its order number counts as seen. Of several orders, the shortest grace and the first reason
    /// hold.
    Kill { launch: LaunchId, order: KillOrder },
    /// Orders up to this number count as seen.
    Seen(u64),
    /// The launch has a new status.
    Status { launch: LaunchId, status: Status },
    /// The launch must be killed and forgotten, without another status.
    Forget(LaunchId),
    /// The launch is forgotten: all earlier records of it are void.
    Forgotten(LaunchId),
    /// The task was handed to its executor.
    Handed(LaunchId),
    /// The executor's status updates of a task were processed up to its number `seq`.
    Heard { launch: LaunchId, seq: u32 },
    /// The agent ends an executor for this reason.
    Condemned { launch: LaunchId, reason: Reason },
}

/// Something that the caller must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Write the identity file durably.
    PersistIdentity(Identity),
    /// Append to the checkpoint.
    Checkpoint(Record),
    /// Send this to the master, if the session is still open.
    Send(AgentReport),
    /// Have the containerizer find the containers that an earlier agent process left, and let go of what was made for other
    /// launches than those that live. Comes once, before any other effect for the containerizer.
    Recover { known: Vec<Known>, living: BTreeSet<LaunchId> },
    /// Make something that a launch needs before it can start. What is there already is found.
    Make { launch: LaunchId, need: Need },
    /// Stop making things for a launch, and let go of what was made.
    Unmake(LaunchId),
    /// Change and scan the persistent volumes, then call [`Core::on_volumes`]. One job is out at a time.
    Volumes(proffer_disks::volumes::Job),
    /// Start a container under this supervisor.
    Launch { order: Box<LaunchOrder>, instance: InstanceId },
    /// Start the containers of a group under this supervisor: all of them, or none.
    LaunchGroup { orders: Vec<LaunchOrder>, instance: InstanceId },
    /// Accept connections of an executor: its container runs.
    Listen(LaunchId),
    /// Accept no more connections of an executor: it has ended.
    EndListening(LaunchId),
    /// Hand a task, or a group of tasks, to an executor.
    Hand { executor: LaunchId, orders: Vec<LaunchOrder> },
    /// Send this to an executor, if it is still connected.
    ToExecutor { executor: LaunchId, event: ExecutorEvent },
    /// Change the limits of a running container.
    Resize { launch: LaunchId, cpus_milli: u64, memory_bytes: u64 },
    /// Send SIGTERM to a container, and SIGKILL after the grace. A repeated order may only shorten the grace.
    Kill { launch: LaunchId, grace_ms: u64 },
    /// Remove what is left of an ended container.
    Forget(LaunchId),
    /// Open a data connection to the master for an operator. `launch` is 0 if the request is about the whole agent. The
    /// ticket is void after `expires_ms`.
    OpenData { ticket: [u8; 16], principal: String, action: DataAction, launch: LaunchId, expires_ms: u64 },
    /// Enforce this on running and later containers.
    Metadata(std::sync::Arc<proffer_types::metadata::Policy>),
    /// Close the stream. If [`Core::wants_session`] is true then, connect again.
    Reconnect(Disconnect),
    /// End the agent with this error. Tasks go on.
    Stop(Fatal),
}

/// The agent's state machine. See the module's documentation.
#[derive(Clone, Debug)]
pub struct Core {
    info: AgentInfo,
    identity: Identity,
    session: Session,
    held: BTreeMap<LaunchId, Task>,
    /// Connections of the executors whose containers run.
    links: BTreeMap<LaunchId, Link>,
    /// The held tasks of each executor. The executor itself may be gone.
    tasks_of: BTreeMap<LaunchId, BTreeSet<LaunchId>>,
    /// The launches that use another one's network.
    guests: BTreeSet<LaunchId>,
    volumes: Volumes,
    devices: devices::Devices,
    lending: revocable::Lending,
    shutdown: Option<shutdown::Shutdown>,
    /// How long an executor may be without a stream (milliseconds).
    registration_ms: u64,
    /// The greatest order number that counts as seen.
    last_seq: u64,
    /// New launches, in order. They start in the next [`Core::take_effects`], unless a kill comes first.
    staged: Vec<LaunchId>,
    /// The cluster has removed this agent. It ends all tasks, then registers as a new agent.
    starting_anew: bool,
    /// The containerizer has reported on everything that an earlier agent process left.
    recovered: bool,
    /// A random number, in case the agent needs a new identity.
    fresh: RequestId,
    now_ms: u64,
    wall_ms: u64,
    /// Why no task can be started here now.
    problem: Option<String>,
    /// Whether the advertised address follows the route to the masters.
    detects_address: bool,
    /// What the last Hello said of the node.
    offered: AgentInfo,
    /// When a session was last ended only to change the offer.
    renewed_ms: Option<u64>,
    /// No master is sought before.
    rests_until_ms: u64,
    effects: Vec<Effect>,
}

impl Core {
    /// Starts from what an earlier agent process left: its identity and its checkpoint. `instance` is a random number,
    /// which is used if there is no identity.
    ///
    /// The checkpoint is ignored if the host has rebooted since: the containers it describes are gone.
    pub fn recover(
        config: Config,
        identity: Option<Identity>,
        records: impl IntoIterator<Item = Record>,
        instance: RequestId,
    ) -> Self {
        let known = identity.clone();
        let mut now = identity.unwrap_or_else(|| Identity::new(instance, config.boot_id));
        let rebooted = now.boot_id != config.boot_id;
        now.boot_id = config.boot_id;
        let mut core = Self {
            info: config.info,
            identity: now,
            session: Session::Closed,
            held: BTreeMap::new(),
            links: BTreeMap::new(),
            tasks_of: BTreeMap::new(),
            guests: BTreeSet::new(),
            volumes: Volumes::default(),
            devices: devices::Devices::default(),
            lending: revocable::Lending::default(),
            shutdown: None,
            registration_ms: config.registration_ms,
            last_seq: 0,
            staged: Vec::new(),
            starting_anew: false,
            recovered: false,
            fresh: instance,
            now_ms: 0,
            wall_ms: 0,
            problem: None,
            detects_address: false,
            offered: AgentInfo::default(),
            renewed_ms: None,
            rests_until_ms: 0,
            effects: Vec::new(),
        };
        if known.as_ref() != Some(&core.identity) {
            core.persist_identity();
        }
        if !rebooted && known.is_some() {
            records.into_iter().for_each(|record| core.restore(record));
        }
        core.take_back_halves();
        // No supervisor ever got these, so there is nothing to ask the containerizer.
        core.staged = core.held.iter().filter(|(_, t)| t.phase == Phase::Staged).map(|(l, _)| *l).collect();
        let known = core.held.iter().filter_map(|(launch, task)| task.known(*launch)).collect();
        let living = core.held.iter().filter(|(_, task)| task.phase != Phase::Ended);
        let living = living.map(|(launch, _)| *launch).collect();
        core.effects.push(Effect::Recover { known, living });
        core
    }

    /// What must be done about all inputs so far, in order. Launches start here and not earlier, so a task whose kill
    /// arrived in the same batch never starts. `assign` is the containerizer's
    /// [`assign`](proffer_containerizer::Containerizer::assign).
    pub fn take_effects(&mut self, assign: &mut dyn FnMut(FrameworkId) -> InstanceId) -> Vec<Effect> {
        self.tend_shutdown();
        while !self.staged.is_empty() {
            for launch in std::mem::take(&mut self.staged) {
                self.release(launch, assign);
            }
        }
        self.tend_volumes();
        self.finish_starting_anew();
        std::mem::take(&mut self.effects)
    }

    /// Advances the time: `now_ms` is monotonic, `wall_ms` is Unix time for display.
    pub fn on_time(&mut self, now_ms: u64, wall_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.wall_ms = wall_ms;
        if self.session.is_silent(self.now_ms) {
            self.disconnect(Disconnect::Silent);
        }
        self.on_executors_time();
    }

    /// The next `now_ms` at which [`Core::on_time`] has something to do.
    pub fn deadline_ms(&self) -> Option<u64> {
        let rest = Some(self.rests_until_ms).filter(|until| *until > self.now_ms);
        let all =
            [self.session.deadline_ms(), self.executors_deadline_ms(), self.shutdown_deadline_ms(), rest];
        all.into_iter().flatten().min()
    }

    /// Whether the agent should connect to a master.
    pub fn wants_session(&self) -> bool {
        let rests = self.now_ms < self.rests_until_ms;
        self.session == Session::Closed && !self.starting_anew && self.recovered && !rests
    }

    /// Who this agent is.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// How long an executor may take to subscribe (milliseconds).
    pub fn registration_ms(&self) -> u64 {
        self.registration_ms
    }

    /// What it is configured to tell masters of its node.
    pub fn info(&self) -> &AgentInfo {
        &self.info
    }

    /// Why no task can be started here now, if none can.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// The leader's epoch, if a session is open.
    pub fn session_epoch(&self) -> Option<Epoch> {
        match self.session {
            Session::Open { epoch, .. } => Some(epoch),
            Session::Closed | Session::Opening { .. } => None,
        }
    }

    /// The greatest order number that counts as seen.
    pub fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// All launches that the agent holds.
    pub fn held(&self) -> impl Iterator<Item = HeldView<'_>> {
        self.held.iter().map(|(launch, task)| task.view(*launch))
    }

    /// One held launch.
    pub fn launch(&self, launch: LaunchId) -> Option<HeldView<'_>> {
        self.held.get(&launch).map(|task| task.view(launch))
    }

    fn on_launch(&mut self, order: LaunchOrder) {
        // An order that counts as seen is not followed twice: its launch may have ended and been forgotten.
        if order.agent_seq <= self.last_seq || self.held.contains_key(&order.launch) {
            return self.count_seen(order.agent_seq);
        }
        let launch = order.launch;
        self.last_seq = order.agent_seq;
        self.effects.push(Effect::Checkpoint(Record::Launch(Box::new(order.clone()))));
        self.hold(order);
        self.staged.push(launch);
    }

    /// The terminal status of a launch that needs a feature this agent lacks. The masters check that too, but the agent
    /// may have been replaced by an older version since.
    fn unsupported(&self, task: &Task) -> Option<Status> {
        let needs = task.order.iter().flat_map(|order| &order.spec.needs).map(String::as_str);
        let missing: Vec<&str> = needs.filter(|need| !self.info.satisfies(need)).collect();
        if missing.is_empty() {
            return None;
        }
        let mut status = Status::new(TaskState::Dropped, Reason::Unsupported, Source::Agent);
        status.message =
            format!("this agent does not support features that the task needs: {}", missing.join(", "));
        Some(status)
    }

    /// A launch order arrived that this version cannot parse: the task is dropped, and the order counts as seen.
    pub fn on_unreadable_launch(&mut self, epoch: Epoch, agent_seq: u64, launch: LaunchId, why: &str) {
        if !self.follows(epoch) {
            return;
        }
        if agent_seq > self.last_seq && !self.held.contains_key(&launch) {
            let mut status = Status::new(TaskState::Dropped, Reason::Unsupported, Source::Agent);
            status.message = format!("this agent cannot read the launch: {why}");
            self.held.insert(launch, Task::new(None, Phase::Staged));
            self.say(launch, status);
        }
        self.count_seen(agent_seq);
    }

    fn on_kill(&mut self, launch: LaunchId, order: KillOrder) {
        let seen = order.agent_seq;
        let Some(task) = self.held.get_mut(&launch) else { return self.count_seen(seen) };
        let Some(order) = task.accept_kill(order) else { return self.count_seen(seen) };
        self.last_seq = self.last_seq.max(seen);
        self.effects.push(Effect::Checkpoint(Record::Kill { launch, order }));
        self.enforce_kill(launch);
    }

    /// Carries out the kill order of a launch, if it has one.
    fn enforce_kill(&mut self, launch: LaunchId) {
        let Some(task) = self.held.get(&launch) else { return };
        let Some(kill) = task.kill else { return };
        let (phase, executor, is_executor) = (task.phase, task.executor(), task.is_executor());
        match phase {
            // `release` decides, also for a task that waits for its group or its executor.
            Phase::Staged => return self.staged.push(launch),
            Phase::Ended => return,
            // Waits for the containerizer's report.
            Phase::Recovering if !self.recovered => return,
            // Recovery is over and there is still no report: its supervisor hangs, and the containerizer kills past it.
            Phase::Recovering | Phase::Launching => {}
            Phase::Running => {
                let said = task.updates.state() == Some(TaskState::Killing);
                if !said && !task.forget {
                    self.say(launch, Status::new(TaskState::Killing, kill.reason, Source::Agent));
                }
            }
        }
        if self.awaits_traffic(launch, kill) {
            return;
        }
        if let Some(executor) = executor {
            return self.tell_to_kill(executor, launch, kill.grace_ms);
        }
        if is_executor && phase == Phase::Running && self.shut_down(launch, kill.grace_ms) {
            return;
        }
        self.effects.push(Effect::Kill { launch, grace_ms: kill.grace_ms });
    }

    fn on_confirm(&mut self, launch: LaunchId, task_seq: u32) {
        let Some(task) = self.held.get_mut(&launch) else { return };
        task.updates.confirm(task_seq);
        if task.phase == Phase::Ended && task.updates.is_confirmed() {
            // Tasks that arrived in this batch need their executor's status before it is dropped.
            self.fail_late_tasks(launch);
            self.drop_launch(launch);
        }
    }

    fn on_forget(&mut self, launch: LaunchId) {
        let Some(task) = self.held.get(&launch) else {
            return self.send(AgentReport::Cleaned(vec![launch]));
        };
        if task.phase == Phase::Ended {
            self.drop_launch(launch);
            return self.send(AgentReport::Cleaned(vec![launch]));
        }
        self.end_unsaid(launch);
    }

    /// Kills a launch and reports nothing about it.
    fn end_unsaid(&mut self, launch: LaunchId) {
        let Some(task) = self.held.get_mut(&launch) else { return };
        if !task.forget {
            task.forget = true;
            self.effects.push(Effect::Checkpoint(Record::Forget(launch)));
        }
        task.accept_kill_unsaid();
        self.enforce_kill(launch);
    }

    /// Takes an event of the containerizer. The same event may come twice.
    pub fn on_container_event(&mut self, event: Event) {
        if event == Event::Recovered {
            self.recovered = true;
            self.retry_mounting();
            self.retry_devices();
            let unheard = self.held.iter().filter(|(_, task)| task.phase == Phase::Recovering);
            let unheard = unheard.map(|(launch, task)| (*launch, task.condemned.is_some()));
            for (launch, condemned) in unheard.collect::<Vec<_>>() {
                if condemned {
                    self.effects.push(Effect::Kill { launch, grace_ms: 0 });
                }
                self.enforce_kill(launch);
            }
            self.evict_if_disabled();
        }
        if let Event::Health { problem } = event {
            if !self.is_shutting_down() {
                self.problem = problem;
            }
            return self.renew_offer();
        }
        let Some(launch) = event.launch() else { return };
        let Some(task) = self.held.get(&launch) else { return self.on_stray_event(launch, &event) };
        match event {
            Event::Started { isolation, started_unix_ms, .. } => {
                self.on_started(launch, isolation, started_unix_ms);
            }
            Event::Ended { end, .. } => {
                let status = task.ended(&end);
                self.on_ended(launch, status);
            }
            Event::LaunchFailed { reason, message, exit_code, .. } => {
                let mut status = task.launch_failed(reason, message, exit_code);
                if reason == Reason::GroupNotStarted && self.has_dropped_member(task) {
                    status.state = TaskState::Dropped;
                }
                self.on_ended(launch, status);
            }
            Event::NotStarted { .. } => self.on_not_started(launch),
            Event::StuckKill { processes, .. } => self.on_stuck(launch, processes),
            Event::Unanswered { .. } => self.on_unanswered(launch),
            Event::Checked { kind, ok, message, details, .. } => {
                self.on_checked(launch, kind, ok, message, &details)
            }
            Event::Gone { .. } | Event::OrphanRemoved { .. } | Event::Health { .. } | Event::Recovered => {}
        }
    }

    /// An event of a launch that the agent has forgotten but the containerizer has not, because of a crash in between.
    fn on_stray_event(&mut self, launch: LaunchId, event: &Event) {
        match event {
            Event::Started { .. } | Event::Ended { .. } | Event::LaunchFailed { .. } => {
                self.effects.push(Effect::Forget(launch));
            }
            Event::NotStarted { .. }
            | Event::Checked { .. }
            | Event::StuckKill { .. }
            | Event::Unanswered { .. }
            | Event::Gone { .. }
            | Event::OrphanRemoved { .. }
            | Event::Health { .. }
            | Event::Recovered => {}
        }
    }

    fn on_started(&mut self, launch: LaunchId, isolation: &str, wall_ms: u64) {
        let Some(task) = self.held.get_mut(&launch) else { return };
        match task.phase {
            Phase::Running | Phase::Ended => return,
            Phase::Staged | Phase::Launching | Phase::Recovering => task.phase = Phase::Running,
        }
        let said = task.updates.has_started();
        let is_executor = task.is_executor();
        if !said && !task.forget {
            // An executor is RUNNING only after it has subscribed.
            let state = if is_executor { TaskState::Starting } else { TaskState::Running };
            let mut status = Status::new(state, Reason::None, Source::Agent);
            status.isolation = Some(isolation.into());
            status.wall_ms = wall_ms;
            self.say(launch, status);
        }
        if is_executor {
            self.on_executor_started(launch);
        }
        self.enforce_kill(launch);
    }

    /// A check has a new result.
    fn on_checked(
        &mut self,
        launch: LaunchId,
        kind: CheckKind,
        ok: bool,
        message: String,
        details: &[CheckResult],
    ) {
        let Some(task) = self.held.get(&launch).filter(|task| task.phase == Phase::Running) else { return };
        let Some(newest) = task.updates.newest().filter(|_| !task.forget) else { return };
        let mut status = Status::new(newest.state, Reason::CheckChanged, Source::Agent);
        let has_flipped = match kind {
            CheckKind::Health => *status.healthy.insert(ok) != newest.healthy.unwrap_or(!ok),
            CheckKind::Readiness => *status.ready.insert(ok) != newest.ready.unwrap_or(!ok),
            CheckKind::Report => false,
        };
        // Times alone are no news: supervisors repeat their results to each new agent process.
        let gist = |of: &CheckResult| (of.kind, of.index, of.passing, of.code, of.consecutive_failures);
        if !has_flipped && details.iter().map(gist).eq(newest.checks().iter().map(gist)) {
            return;
        }
        status.set_checks(details);
        // Another check's news must not hide why the task is unhealthy or not ready.
        status.message =
            if kind == CheckKind::Report && newest.is_check() { newest.message.clone() } else { message };
        self.say(launch, status);
    }

    fn on_ended(&mut self, launch: LaunchId, status: Status) {
        let Some(task) = self.held.get(&launch) else { return };
        match task.phase {
            // Repeated after a recovery: the first status stays.
            Phase::Ended => {}
            _ => self.conclude(launch, status),
        }
    }

    fn on_not_started(&mut self, launch: LaunchId) {
        let Some(task) = self.held.get_mut(&launch) else { return };
        match task.phase {
            Phase::Staged | Phase::Ended => {}
            Phase::Recovering | Phase::Launching | Phase::Running if task.updates.has_started() => {
                // It has run before, so it must not start again, whatever the containerizer knows of it.
                let message = "the containerizer lost it after it had started".to_owned();
                let status = task.launch_failed(Reason::SupervisorLost, message, None);
                self.on_ended(launch, status);
            }
            Phase::Recovering | Phase::Launching | Phase::Running => {
                task.phase = Phase::Staged;
                self.staged.push(launch);
            }
        }
    }

    fn on_stuck(&mut self, launch: LaunchId, processes: usize) {
        let Some(task) = self.held.get(&launch) else { return };
        let Some(kill) = task.kill.filter(|_| task.phase == Phase::Running && !task.forget) else { return };
        let mut status = Status::new(TaskState::Killing, kill.reason, Source::Agent);
        status.message = format!(
            "{processes} of its processes survive SIGKILL; its resources stay allocated until they exit"
        );
        self.say(launch, status);
    }

    /// The supervisor does not answer, so nobody knows whether the task has started. Reports that, and waits.
    fn on_unanswered(&mut self, launch: LaunchId) {
        let Some(task) = self.held.get(&launch).filter(|task| !task.forget) else { return };
        let waits = matches!(task.phase, Phase::Launching | Phase::Recovering);
        if !waits || task.updates.has_started() {
            return;
        }
        let mut status = Status::new(TaskState::Staging, Reason::None, Source::Agent);
        let ends = if task.kill.is_some() { "; it is killed as soon as that is known" } else { "" };
        status.message = format!(
            "its supervisor is unresponsive and still runs other tasks: it is unknown whether this task started{ends}"
        );
        self.say(launch, status);
    }

    /// Makes the terminal status of a launch of which nothing runs. The tasks of an executor get theirs first.
    fn conclude(&mut self, launch: LaunchId, status: Status) {
        let Some(task) = self.held.get(&launch) else { return };
        let forget = task.forget;
        if task.is_executor() {
            self.end_tasks_of(launch, &status);
        }
        self.stop_guests_of(launch);
        if forget { self.finish_forget(launch) } else { self.say(launch, status) }
    }

    /// Checkpoints a new status, then sends it.
    fn say(&mut self, launch: LaunchId, mut status: Status) {
        let devices =
            self.devices_of(launch).iter().map(|grant| format!("{}={}", grant.resource, grant.name));
        let devices: Vec<String> = devices.collect();
        let Some(task) = self.held.get_mut(&launch) else { return };
        if status.wall_ms == 0 {
            status.wall_ms = self.wall_ms;
        }
        status.image = status.image.or(task.image);
        let address = task
            .address
            .or_else(|| task.updates.newest()?.network_address())
            .filter(|_| task.executor().is_none());
        if let Some(cause) = task.eviction
            && matches!(status.state, TaskState::Killing | TaskState::Killed)
        {
            status.set_evicted(cause.message());
        }
        task.blame_shutdown(&mut status);
        let ends = status.state.is_terminal();
        if ends {
            task.phase = Phase::Ended;
        }
        let (group, status) = (task.group().filter(|_| ends), task.updates.push(status, address, &devices));
        self.look_at(group);
        self.effects.push(Effect::Checkpoint(Record::Status { launch, status: status.clone() }));
        if ends {
            self.unmake(launch);
            self.free_volumes(launch);
            self.retry_devices();
        }
        if ends && self.offers_otherwise() {
            self.renew_offer();
        }
        self.send(AgentReport::Status { launch, status });
    }

    fn hold(&mut self, order: LaunchOrder) {
        let launch = order.launch;
        self.guests.extend((!order.spec.options.network_of.is_empty()).then_some(launch));
        let task = Task::new(Some(order), Phase::Staged);
        if let Some(executor) = task.executor() {
            self.tasks_of.entry(executor).or_default().insert(launch);
        }
        self.volumes.mounting.extend((!task.mounts().is_empty()).then_some(launch));
        self.held.insert(launch, task);
    }

    /// Removes a launch. Returns the executor that ran it, if one did.
    fn let_go(&mut self, launch: LaunchId) -> Option<LaunchId> {
        let task = self.held.remove(&launch)?;
        self.guests.remove(&launch);
        self.look_at(task.group());
        self.free_volumes(launch);
        if self.devices.granted.remove(&launch).is_some() {
            self.retry_devices();
        }
        let executor = task.executor()?;
        if let Some(tasks) = self.tasks_of.get_mut(&executor) {
            tasks.remove(&launch);
            if tasks.is_empty() {
                self.tasks_of.remove(&executor);
            }
        }
        Some(executor)
    }

    fn finish_forget(&mut self, launch: LaunchId) {
        self.drop_launch(launch);
        self.send(AgentReport::Cleaned(vec![launch]));
    }

    fn drop_launch(&mut self, launch: LaunchId) {
        self.unmake(launch);
        let executor = self.let_go(launch);
        self.effects.push(Effect::Checkpoint(Record::Forgotten(launch)));
        match executor {
            // An executor's task has no container of its own.
            Some(executor) => self.remember_ended(executor, launch),
            None => self.effects.push(Effect::Forget(launch)),
        }
    }

    fn count_seen(&mut self, seq: u64) {
        if seq > self.last_seq {
            self.set_seen(seq);
        }
    }

    fn set_seen(&mut self, seq: u64) {
        if seq != self.last_seq {
            self.last_seq = seq;
            self.effects.push(Effect::Checkpoint(Record::Seen(seq)));
        }
    }

    fn send(&mut self, report: AgentReport) {
        if matches!(self.session, Session::Open { .. }) {
            self.effects.push(Effect::Send(report));
        }
    }

    fn listing(&self) -> Vec<Held> {
        self.held.iter().map(|(&launch, task)| Held { launch, status: task.updates.listed() }).collect()
    }

    fn digest(&self) -> u64 {
        holdings_digest(self.held.iter().map(|(launch, task)| (*launch, task.updates.task_seq())))
    }

    fn persist_identity(&mut self) {
        self.effects.push(Effect::PersistIdentity(self.identity.clone()));
    }
}

impl Core {
    fn on_order(&mut self, order: AgentOrder) {
        match order {
            AgentOrder::Launch(order) => self.on_launch(*order),
            AgentOrder::LaunchGroup(orders) => orders.into_iter().for_each(|order| self.on_launch(order)),
            AgentOrder::Message { launch, data } => self.on_message(launch, data),
            AgentOrder::Kill { agent_seq, launch, grace_ms, reason } => {
                self.on_kill(launch, KillOrder { grace_ms, agent_seq, reason });
            }
            AgentOrder::Confirm { launch, task_seq } => self.on_confirm(launch, task_seq),
            AgentOrder::Volumes(records) => self.on_volume_records(records),
            AgentOrder::Metadata(policy) => self.effects.push(Effect::Metadata(policy)),
            AgentOrder::Forget { launch } => self.on_forget(launch),
            AgentOrder::OpenData { ticket, principal, action, launch, expires_ms } => {
                self.effects.push(Effect::OpenData { ticket, principal, action, launch, expires_ms });
            }
            AgentOrder::Ping { n } => {
                self.effects.push(Effect::Send(AgentReport::Pong { n }));
                // A launch may have been on its way while the session was opened.
                self.renew_offer();
            }
            AgentOrder::SendListing => {
                let held = self.listing();
                self.effects.push(Effect::Send(AgentReport::Listing(held)));
            }
            // The stream's worker applies the reattach spread.
            AgentOrder::Welcome { agent, cluster, ping_ms, reattach_spread_ms: _, last_seq } => {
                self.on_welcome(agent, cluster, ping_ms, last_seq);
                self.lending.reported = None;
                // It may have changed while the Hello was on its way.
                self.report_conditions();
            }
            AgentOrder::Refused(refusal) => self.on_refused(refusal),
        }
    }
}
