//! The real host of the node's core: reads what it asks for, and does what it decides.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use proffer_launcher::seqpacket::Receiver;
use proffer_lifecycle::{Counters, Effect, Facts, Host, Input, Recorded, Warning};
use proffer_types::LaunchId;
use rustix::process::{Signal, pidfd_send_signal};

use super::Shared;
use super::attach::Attachments;
use super::confine::Confinement;
use super::dirs::Dirs;
use super::health::Health;
use super::link::Link;
use super::lock::RuntimeLock;
use super::make::Parts;
use super::replies::Replies;
use super::requests::Requests;
use super::user::Accounts;
use crate::{Event, GcPolicy, InstanceId, Options, gc};

/// Most events that wait for the end of a turn, which may be long.
const TOLD_MAX: usize = 32;

pub(super) struct Machine {
    pub(super) options: Options,
    pub(super) dirs: Dirs,
    pub(super) confinement: Confinement,
    pub(super) socket_rules: Option<super::socket_rules::Enforcer>,
    pub(super) attachments: Attachments,
    pub(super) accounts: Accounts,
    pub(super) shared: Arc<Shared>,
    /// Where the core's clock begins.
    pub(super) opened: Instant,
    /// What the core is to hear next.
    pub(super) heard: VecDeque<Input>,
    /// To the supervisors that live.
    pub(super) links: BTreeMap<InstanceId, Link>,
    pub(super) receiver: Receiver,
    /// Of launches that may still have to be sent.
    pub(super) parts: BTreeMap<LaunchId, Box<Parts>>,
    /// Launches that are known to be of no group.
    pub(super) single: BTreeSet<LaunchId>,
    pub(super) replies: Replies,
    pub(super) requests: Requests,
    pub(super) health: Health,
    /// When it is looked for new sockets.
    pub(super) look_at: Instant,
    collecting: Arc<AtomicBool>,
    sink: Box<dyn FnMut(Event) + Send>,
    /// What is to be told at the end of the turn: whoever hears it is woken once.
    told: Vec<Event>,
}

impl Machine {
    pub(super) fn new(
        options: Options,
        (dirs, lock): (Dirs, RuntimeLock),
        confinement: Confinement,
        shared: Arc<Shared>,
        sink: Box<dyn FnMut(Event) + Send>,
    ) -> Self {
        Self {
            attachments: Attachments::new(&options),
            replies: Replies::new(shared.clone()),
            options,
            dirs,
            confinement,
            socket_rules: None,
            accounts: Accounts::default(),
            shared,
            opened: Instant::now(),
            heard: VecDeque::new(),
            links: BTreeMap::new(),
            receiver: Receiver::default(),
            parts: BTreeMap::new(),
            single: BTreeSet::new(),
            requests: Requests::default(),
            health: Health::new(lock),
            look_at: Instant::now(),
            collecting: Arc::default(),
            sink,
            told: Vec::new(),
        }
    }

    /// Waits for the makers: the next containerizer must find nobody at work.
    pub(super) fn stop(mut self) {
        self.tell();
        self.parts.clear();
        self.replies.wait_for_all();
    }

    pub(super) fn emit(&mut self, event: Event) {
        tracing::debug!(?event, "container event");
        match event {
            Event::Started { launch, .. } => drop(self.parts.remove(&launch)),
            Event::Ended { launch, .. }
            | Event::LaunchFailed { launch, .. }
            | Event::NotStarted { launch } => {
                self.parts.remove(&launch);
                self.shared.writes_no_more(launch);
            }
            _ => {}
        }
        self.told.push(event);
        if self.told.len() >= TOLD_MAX {
            self.tell();
        }
    }

    pub(super) fn tell(&mut self) {
        self.told.drain(..).for_each(&mut self.sink);
    }

    /// Has old sandboxes removed in the background.
    pub(super) fn collect(&mut self, policy: GcPolicy) {
        if self.collecting.swap(true, Ordering::AcqRel) {
            return;
        }
        let (dirs, collecting) = (self.dirs.clone(), self.collecting.clone());
        let spawned = std::thread::Builder::new().name("collect".into()).spawn(move || {
            gc::collect(&dirs.work, policy);
            collecting.store(false, Ordering::Release);
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "old sandboxes are not collected: no thread");
            self.collecting.store(false, Ordering::Release);
        }
    }
}

impl Facts for Machine {
    fn now_ms(&self) -> u64 {
        self.opened.elapsed().as_millis() as u64
    }

    fn unix_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
    }

    fn recorded(&self, instance: InstanceId, launch: LaunchId) -> Recorded {
        super::from_proto::recorded(self.dirs.record(instance, launch))
    }

    fn population(&self, launch: LaunchId) -> Option<usize> {
        self.confinement.population(launch)
    }

    fn counters(&self, launch: LaunchId) -> Counters {
        self.confinement.counters(launch)
    }
}

impl Host for Machine {
    fn perform(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Make { launch, need } => return self.make(launch, need),
            Effect::Cancel(launch) => self.close(launch),
            Effect::Release { launch, need } => return self.release(launch, need),
            Effect::KillProcesses(launch) => self.confinement.kill(launch),
            Effect::Resize { launch, size } => return self.resize(launch, size),
            Effect::StartSupervisor { instance, framework } => self.start(instance, framework),
            Effect::Deliver { instance, launches } => return self.deliver(instance, launches),
            Effect::Send { instance, order } => return self.send(instance, order),
            Effect::Unassign(instance) => self.shared.current().retain(|_, current| *current != instance),
            Effect::KillSupervisor(instance) => {
                // Its end is told by its process.
                let _ = pidfd_send_signal(self.links.get(&instance)?.process.as_ref()?, Signal::KILL);
            }
            Effect::RemoveRecord { instance, launch } => self.dirs.remove_record(instance, launch),
            Effect::RemoveSupervisor(instance) => self.dirs.remove_instance(instance),
            Effect::RemoveSpares(framework) => self.confinement.remove_idle(framework),
            Effect::MakeRoom => self.on_full_disk(),
            Effect::CheckHealth => self.suspect_health(),
            Effect::Tell(event) => self.emit(event),
            Effect::Warn(warning) => log(warning),
        }
        None
    }
}

fn log(warning: Warning) {
    match warning {
        Warning::Orphan(launch) => {
            tracing::warn!(launch.id = launch.0, "found leftovers of an unknown launch");
        }
        Warning::LateKill(launch) => {
            tracing::warn!(launch.id = launch.0, "a supervisor did not stop a container in time");
        }
        Warning::SupervisorGone { instance, launches } => {
            tracing::warn!(%instance, launches, "a supervisor is gone")
        }
        Warning::SupervisorSilent { instance, launches, spared } => {
            tracing::error!(%instance, launches, spared, "a supervisor is unresponsive");
        }
        Warning::SupervisorAnswers(instance) => tracing::info!(%instance, "a supervisor is responding again"),
        Warning::RecoveredWithout(instance) => {
            tracing::error!(%instance, "a supervisor is unresponsive: continuing without it");
        }
    }
}
