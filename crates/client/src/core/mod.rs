//! The state machine of a framework's session, without clocks, sockets and threads.
//!
//! ```text
//! Seeking ──Subscribed──► Live (snapshot) ──SnapshotEnd──► Live ──loss, NOT_LEADER, RESYNC──► Seeking
//!    └────────── fenced, completed, refused, torn down ──────────────┴────────────────────► Ended
//! ```
//!
//! The driver passes it the messages of the masters, the results of calls and the time (milliseconds of any monotonic
//! clock), and performs its [`Output`]s in order. Calls of the framework are kept until a leader has decided them. If
//! the leader is lost, they are repeated at the next one, in the same order and with the same sequence numbers.

mod demand;
mod plan;
mod seek;
#[cfg(test)]
mod seek_tests;
mod tasks;
#[cfg(test)]
mod tests;
mod value;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use proffer_types::command::Ack;
use proffer_types::task::{Reason, Source};
use proffer_types::{
    AgentId, Epoch, ErrorReason, FrameworkId, FrameworkInfo, OfferId, RequestId, Role, SessionId, Status,
    TaskId, TaskState, limits,
};

pub use plan::{Definitions, Plan, Step};
use seek::Seek;
use tasks::Tasks;
pub use value::*;

/// First pause before a new subscription, if the master has repeatedly closed the stream for a slow reader.
const RESYNC_PAUSE_MIN_MS: u64 = 100;
/// Longest such pause.
const RESYNC_PAUSE_MAX_MS: u64 = 5_000;
/// Attempts to subscribe whose info is remembered, as their refusal may arrive after later ones were started.
const DIALS_REMEMBERED: u64 = 64;
/// After a stream that lasted longer, the pauses start anew.
const RESYNC_CALM_MS: u64 = 60_000;
/// How often a standby asks whether it can take over (milliseconds).
const STANDBY_MS: u64 = 250;
/// Calls with a sequence number that may be open at once. Below the masters' limit, so that they never refuse one for
/// it.
const WINDOW: u64 = limits::OPEN_CALLS_MAX as u64 - 24;

/// The configuration of a core.
#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses of masters, `host:port`. One that is running is enough.
    pub masters: Vec<String>,
    /// The framework's description.
    pub info: FrameworkInfo,
    /// An existing framework to take over. A new session is opened, and the calls of the old one are refused.
    pub framework: Option<FrameworkId>,
    /// Roles that start without offers.
    pub suppressed: BTreeSet<Role>,
    /// A random number. Two new frameworks with the same number would be taken for one.
    pub origin: RequestId,
    /// The seed for random pauses.
    pub seed: u64,
}

/// The progress of an open call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Not sent yet, or to be sent again.
    Parked,
    /// Sent while this subscription was in force.
    Sent(DialId),
    /// To be sent again at this time, because the leader was busy.
    Resting(u64),
}

#[derive(Clone, Debug)]
struct OpenCall {
    /// Of a SetDemand, whose released type has no field for it.
    queue: Arc<[proffer_types::demand::QueueEntry]>,
    seq: u64,
    request: Arc<Request>,
    stage: Stage,
    /// Made by the core itself, so that nobody waits for the answer.
    own: bool,
    /// For an Accept: the agent and role of each part's offers when the call was made.
    places: Vec<Option<(AgentId, Role)>>,
}

/// The subscription in force.
#[derive(Clone, Debug)]
struct Live {
    dial: DialId,
    master: String,
    since: u64,
    heard_at: u64,
    /// The stream is dead after this time without a message (milliseconds).
    silence_ms: u64,
    /// When the lease is renewed next, if there is one.
    renew_at: Option<u64>,
}

/// The state of one framework's session.
#[derive(Clone, Debug)]
pub struct Core {
    config: Config,
    by_name: bool,
    framework: Option<FrameworkId>,
    session: Option<SessionId>,
    epoch: Epoch,
    seek: Seek,
    live: Option<Live>,
    ended: Option<Ended>,
    next_dial: u64,
    next_ticket: u64,
    next_seq: u64,
    open: BTreeMap<Ticket, OpenCall>,
    /// Whether an Acknowledge is under way.
    acking: bool,
    tasks: Tasks,
    offers: BTreeMap<OfferId, (AgentId, Role)>,
    /// Number of subscriptions that were refused for their info while it was being changed.
    infos_tried: usize,
    /// The info that the newest subscriptions were sent with.
    infos_said: BTreeMap<DialId, FrameworkInfo>,
    /// The infos that were refused since the last change was answered.
    infos_refused: Vec<FrameworkInfo>,
    /// The log index at which the info in `config` took effect; 0 for the info of the first Subscribe.
    info_index: u64,
    suppressed: BTreeSet<Role>,
    demands: demand::Demands,
    resyncs: u32,
    outputs: VecDeque<Output>,
}

impl Core {
    /// Creates a core. It starts to search for the leader with the first [`Core::on_time`].
    pub fn new(config: Config) -> Self {
        let mut seek = Seek::new(&config.masters, config.seed);
        seek.begin(0, None);
        Self {
            framework: config.framework,
            by_name: false,
            session: None,
            epoch: Epoch::default(),
            seek,
            live: None,
            ended: None,
            next_dial: 1,
            next_ticket: 1,
            next_seq: 1,
            open: BTreeMap::new(),
            acking: false,
            tasks: Tasks::default(),
            offers: BTreeMap::new(),
            infos_tried: 0,
            infos_said: BTreeMap::new(),
            infos_refused: Vec::new(),
            info_index: 0,
            suppressed: config.suppressed.clone(),
            demands: demand::Demands::default(),
            resyncs: 0,
            outputs: VecDeque::new(),
            config,
        }
    }

    /// Creates a core that subscribes by name, and waits as a standby while another instance is active.
    /// `config.framework` is not used.
    pub fn standby(config: Config) -> Self {
        Self { by_name: true, framework: None, ..Self::new(config) }
    }

    /// Takes the next action for the driver.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The latest time for the next [`Core::on_time`].
    pub fn next_deadline(&self) -> Option<u64> {
        if self.ended.is_some() {
            return None;
        }
        let resting = self.open.values().filter_map(|call| match call.stage {
            Stage::Resting(until) => Some(until),
            _ => None,
        });
        match &self.live {
            None => self.seek.next_at(),
            Some(live) => resting.chain([live.heard_at + live.silence_ms]).chain(live.renew_at).min(),
        }
    }

    /// The framework's id, once it is registered.
    pub fn framework(&self) -> Option<FrameworkId> {
        self.framework
    }

    pub(crate) fn generation(&self) -> u16 {
        self.epoch.generation
    }

    /// The framework's tasks, as far as they are known.
    pub fn tasks(&self) -> &BTreeMap<TaskId, TaskView> {
        self.tasks.views()
    }

    /// Whether the framework is connected to a leader.
    pub fn is_live(&self) -> bool {
        self.live.is_some()
    }

    /// Why the session has ended, if it has.
    pub fn ended(&self) -> Option<&Ended> {
        self.ended.as_ref()
    }

    /// While there is no leader: each master's address, and why it was not usable.
    pub fn seek_report(&self) -> Vec<(String, String)> {
        self.seek.report()
    }

    /// Makes a call. Its result is an [`Output::Answer`] with the returned ticket.
    pub fn call(&mut self, now: u64, request: Request) -> Ticket {
        match &request {
            Request::Suppress(roles) => self.suppressed.extend(self.roles(roles)),
            Request::Revive(roles) => {
                let roles = self.roles(roles);
                self.suppressed.retain(|role| !roles.contains(role));
            }
            Request::SetDemand { role, demand } => {
                drop(self.demands.by_role.insert(role.clone(), demand.clone()))
            }
            _ => {}
        }
        self.open_call(now, request, false)
    }

    /// The framework has processed a status.
    pub fn handed(&mut self, now: u64, ack: Ack) {
        self.tasks.handed(ack);
        self.flush_acks(now);
    }

    /// Handles everything that is due.
    pub fn on_time(&mut self, now: u64) {
        if self.ended.is_some() {
            return;
        }
        if let Some(live) = &self.live {
            if live.heard_at + live.silence_ms <= now {
                let why = format!("no heartbeat for {} ms", now - live.heard_at);
                self.lose(now, Failure::Transport(why));
            } else {
                self.renew_lease(now);
                self.send_ready(now);
                return;
            }
        }
        for dial in self.seek.overdue(now) {
            self.seek.failed(now, dial, true, 0, "timed out".into());
            self.outputs.push_back(Output::Hang { dial });
        }
        for master in self.seek.due(now) {
            self.dial(now, master);
        }
    }

    /// Handles a message on an event stream.
    pub fn on_heard(&mut self, now: u64, dial: DialId, heard: Heard) {
        if self.ended.is_some() {
            return;
        }
        if let Heard::End(failure) = heard {
            return self.on_stream_end(now, dial, failure);
        }
        if let Heard::Subscribed { framework, session, heartbeat_ms, cluster, epoch, last_seq } = heard {
            let Some(master) = self.seek.master_of(dial).map(str::to_owned) else { return };
            if epoch < self.epoch {
                // A former leader that does not know yet that it was replaced.
                self.outputs.push_back(Output::Hang { dial });
                return self.seek.failed(now, dial, false, 0, "is a stale leader (older epoch)".into());
            }
            let resumed = self.session == Some(session);
            (self.epoch, self.framework, self.session) = (epoch, Some(framework), Some(session));
            self.next_seq = self.next_seq.max(last_seq + 1);
            for other in self.seek.end(dial) {
                self.outputs.push_back(Output::Hang { dial: other });
            }
            let silence_ms = heartbeat_ms.max(1) * 5 / 2;
            let renew_at = self.by_name.then_some(now + limits::KEEP_ALIVE_MS);
            self.live = Some(Live { dial, master, since: now, heard_at: now, silence_ms, renew_at });
            self.tasks.begin_snapshot();
            self.deliver(Event::Subscribed { framework, session, cluster, resumed });
            self.restate_demand(now);
            return self.send_ready(now);
        }
        let Some(live) = self.live.as_mut().filter(|live| live.dial == dial) else { return };
        live.heard_at = now;
        self.on_event(now, heard);
    }

    /// What a subscription says of the known tasks.
    pub(crate) fn checksums(&mut self) -> Vec<u64> {
        self.tasks.checksums().to_vec()
    }

    /// Which checksums have matched. Precedes [`Heard::SnapshotEnd`], whose released type has no field for it.
    pub(crate) fn on_unchanged(&mut self, dial: DialId, unchanged: Vec<bool>) {
        if self.live.as_ref().is_some_and(|live| live.dial == dial) {
            self.tasks.unchanged = unchanged;
        }
    }

    /// The driver has stopped reading because the framework is slow. The stream is not dead then, however silent it is.
    pub fn on_reading_paused(&mut self, now: u64) {
        if let Some(live) = &mut self.live {
            live.heard_at = now;
        }
    }

    /// The cluster has these masters. They are tried besides those that the framework was given.
    pub fn on_masters(&mut self, masters: &[String]) {
        self.seek.add(masters);
    }

    /// A master says that `master` leads since `epoch`. It replaces the leader of every earlier epoch, even if that one
    /// has not ended its stream: it may be stopped or cut off.
    pub fn on_leader(&mut self, now: u64, master: &str, epoch: Epoch) {
        if self.ended.is_some() || epoch <= self.epoch {
            return;
        }
        self.epoch = epoch;
        if self.live.is_some() {
            self.lose(now, Failure::Transport("another master was elected".into()));
        }
        self.seek.elected(now, master);
        self.on_time(now);
    }

    /// Handles the end of an event stream, or of the attempt to open it.
    pub fn on_stream_end(&mut self, now: u64, dial: DialId, failure: Failure) {
        if self.ended.is_some() {
            return;
        }
        if self.live.as_ref().is_some_and(|live| live.dial == dial) {
            return self.lose(now, failure);
        }
        let Some(master) = self.seek.master_of(dial).map(str::to_owned) else { return };
        let text = failure_text(&failure);
        match failure {
            Failure::Fenced => return self.end(Ended::Fenced),
            Failure::Completed(why) => return self.on_completed(now, why),
            // While the info is being changed, it is not known which one the masters have. The answer comes only after
            // a subscription, so try each.
            Failure::Refused(refused)
                if refused.kind == RefusedKind::Invalid && self.may_be_called_otherwise(dial) =>
            {
                self.infos_tried += 1;
                self.seek.failed(now, dial, false, 0, text);
            }
            Failure::Refused(refused) if refused.reason == ErrorReason::FrameworkActive => {
                self.seek.stand_by(now, dial, STANDBY_MS, text);
            }
            Failure::Refused(refused) => return self.end(Ended::Refused(refused)),
            Failure::NotLeader { leader } => {
                self.seek.failed(now, dial, false, 0, text);
                if let Some(leader) = leader.filter(|leader| *leader != master) {
                    self.seek.named(now, &leader);
                }
            }
            Failure::Busy { retry_after_ms } => self.seek.failed(now, dial, false, retry_after_ms, text),
            Failure::Transport(_) => {
                self.seek.failed(now, dial, false, 0, text);
                self.outputs.push_back(Output::Forget { master });
            }
            Failure::OutcomeUnknown | Failure::Resync => self.seek.failed(now, dial, false, 0, text),
        }
        self.on_time(now);
    }

    /// Handles the result of a call that was sent while the subscription `dial` was in force.
    pub fn on_reply(&mut self, now: u64, dial: DialId, ticket: Ticket, result: Result<Reply, Failure>) {
        let Some(call) = self.open.get(&ticket) else { return };
        let current = call.stage == Stage::Sent(dial);
        match result {
            // A success is final, whichever master reports it. A refusal counts only from the leader that was asked
            // last.
            Ok(reply) => self.finish(now, ticket, Ok(reply)),
            Err(_) if !current || self.ended.is_some() => {}
            Err(Failure::Refused(refused)) => self.finish(now, ticket, Err(refused.into())),
            Err(Failure::Busy { retry_after_ms }) => {
                let rest = retry_after_ms.max(1) + self.seek.below(retry_after_ms.max(1) / 2 + 1);
                self.set_stage(ticket, Stage::Resting(now + rest));
            }
            Err(Failure::Fenced) => self.end(Ended::Fenced),
            Err(Failure::Completed(why)) => self.on_completed(now, why),
            Err(failure) => {
                let once = matches!(*call.request, Request::SendMessage { .. });
                match once {
                    true => self.finish(now, ticket, Err(CallError::Lost)),
                    false => self.set_stage(ticket, Stage::Parked),
                }
                self.lose(now, failure);
            }
        }
    }

    /// The framework was completed. If that was requested with Teardown, the end of the stream may arrive before the
    /// answer to the call.
    fn on_completed(&mut self, now: u64, why: String) {
        let asked =
            self.open.iter().find(|(_, call)| *call.request == Request::Teardown).map(|(ticket, _)| *ticket);
        match asked {
            Some(ticket) => self.finish(now, ticket, Ok(Reply::Done { index: 0 })),
            None => self.end(Ended::Completed(why)),
        }
    }

    /// Ends the session, because the framework has dropped its handles.
    pub fn close(&mut self) {
        self.end(Ended::Closed);
    }

    fn on_event(&mut self, now: u64, heard: Heard) {
        match heard {
            Heard::Snapshot(tasks) => self.tasks.add_snapshot(tasks),
            Heard::SnapshotEnd { index } => {
                let difference = self.tasks.end_snapshot(index);
                self.deliver(Event::Synced { changed: difference.changed, gone: difference.gone });
                self.flush_acks(now);
            }
            Heard::Offers(offers) => {
                self.offers.extend(offers.iter().map(|offer| (offer.id, (offer.agent, offer.role.clone()))));
                self.deliver(Event::Offers(offers));
            }
            Heard::Rescind(ids) => {
                ids.iter().for_each(|id| drop(self.offers.remove(id)));
                self.deliver(Event::Rescinded(ids));
            }
            Heard::Update(update) => {
                let (launch, (master_seq, task_seq)) = (update.launch, update.status.position());
                if let Some(view) = self.tasks.update(update) {
                    let ack = Some(Ack { launch, master_seq, task_seq });
                    self.outputs.push_back(Output::Deliver { event: Event::Update(view), ack });
                }
                self.flush_acks(now);
            }
            Heard::Reconciled { task, update } => {
                let known = self.tasks.views().get(&task);
                let view = update.map(|update| TaskView {
                    role: known.and_then(|view| view.role.clone()),
                    resources: known.and_then(|view| view.resources.clone()),
                    launch: update.launch,
                    task: update.task,
                    agent: update.agent,
                    status: update.status,
                });
                self.deliver(Event::Reconciled { task, view });
            }
            Heard::AgentLost { agent, removed } => self.deliver(Event::AgentLost { agent, removed }),
            Heard::AgentUnavailability { agent, unavailability } => {
                self.deliver(Event::AgentUnavailability { agent, unavailability });
            }
            Heard::ExecutorEnded { agent, executor, status } => {
                self.deliver(Event::ExecutorEnded { agent, executor, status });
            }
            Heard::Message { agent, executor, data } => {
                self.deliver(Event::Message { agent, executor, data });
            }
            Heard::Heartbeat | Heard::Subscribed { .. } | Heard::End(_) => {}
        }
    }

    /// Handles the loss of the subscription.
    fn lose(&mut self, now: u64, failure: Failure) {
        match failure {
            Failure::Fenced => return self.end(Ended::Fenced),
            Failure::Completed(why) => return self.on_completed(now, why),
            Failure::Refused(refused) => return self.end(Ended::Refused(refused)),
            _ => {}
        }
        let Some(live) = self.live.take() else { return };
        self.outputs.push_back(Output::Hang { dial: live.dial });
        let mut lost = Vec::new();
        for (ticket, call) in self.open.iter_mut().filter(|(_, call)| call.stage == Stage::Sent(live.dial)) {
            call.stage = Stage::Parked;
            lost.extend(matches!(*call.request, Request::SendMessage { .. }).then_some(*ticket));
        }
        lost.into_iter().for_each(|ticket| self.finish(now, ticket, Err(CallError::Lost)));
        self.deliver(Event::Disconnected);
        let offers: Vec<OfferId> = std::mem::take(&mut self.offers).into_keys().collect();
        if !offers.is_empty() {
            self.deliver(Event::Rescinded(offers));
        }
        let suspect = matches!(failure, Failure::Transport(_)).then_some(live.master.as_str());
        self.seek.begin(now, suspect);
        if suspect.is_some() {
            self.outputs.push_back(Output::Forget { master: live.master.clone() });
        }
        match failure {
            Failure::NotLeader { leader: Some(leader) } if leader != live.master => {
                self.seek.named(now, &leader)
            }
            Failure::Resync => {
                self.resyncs = if now - live.since > RESYNC_CALM_MS { 0 } else { self.resyncs + 1 };
                if self.resyncs > 1 {
                    let pause = (RESYNC_PAUSE_MIN_MS << (self.resyncs - 2).min(6)).min(RESYNC_PAUSE_MAX_MS);
                    self.seek.pause_until(now + pause);
                }
            }
            Failure::Busy { retry_after_ms } => self.seek.pause_until(now + retry_after_ms),
            _ => {}
        }
        self.on_time(now);
    }

    fn end(&mut self, why: Ended) {
        if self.ended.is_some() {
            return;
        }
        let live = self.live.take().map(|live| live.dial);
        let dials = self.seek.end(DialId(0)).into_iter().chain(live);
        self.outputs.extend(dials.map(|dial| Output::Hang { dial }));
        for (ticket, call) in std::mem::take(&mut self.open) {
            if !call.own {
                let result = Err(CallError::Ended(why.clone()));
                self.outputs.push_back(Output::Answer { ticket, result });
            }
        }
        self.ended = Some(why.clone());
        self.outputs.push_back(Output::End(why));
    }

    fn dial(&mut self, now: u64, master: String) {
        let dial = DialId(self.next_dial);
        self.next_dial += 1;
        self.seek.dialled(now, &master, dial);
        let count = self.infos().count();
        let info = self.infos().nth(self.infos_tried % count).unwrap_or(&self.config.info).clone();
        self.infos_said.retain(|before, _| before.0 + DIALS_REMEMBERED > dial.0);
        self.infos_said.insert(dial, info.clone());
        // A role that the framework has left since it was suppressed would be refused.
        let waits = |role: &&Role| self.suppressed.contains(role) || self.demands.by_role.contains_key(role);
        let suppressed = info.roles.iter().filter(waits).cloned().collect();
        let subscribe = Box::new(Subscribe {
            info,
            framework: self.framework,
            session: self.session,
            origin: self.config.origin,
            suppressed,
            last_seq: self.next_seq - 1,
            by_name: self.by_name && self.framework.is_none(),
        });
        self.outputs.push_back(Output::Dial { dial, master, subscribe });
    }

    /// Whether a refused subscription can be tried with another info, because the info is being changed.
    fn may_be_called_otherwise(&mut self, dial: DialId) -> bool {
        self.infos_refused.extend(self.infos_said.remove(&dial));
        self.infos().any(|info| !self.infos_refused.contains(info))
    }

    /// The infos that the masters may have: the last confirmed one and those of open UpdateFramework calls.
    fn infos(&self) -> impl Iterator<Item = &FrameworkInfo> {
        let changes = self.open.values().filter_map(|call| match &*call.request {
            Request::UpdateFramework(info) => Some(info),
            _ => None,
        });
        std::iter::once(&self.config.info).chain(changes)
    }

    fn open_call(&mut self, now: u64, request: Request, own: bool) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        if let Some(ended) = &self.ended {
            let result = Err(CallError::Ended(ended.clone()));
            self.outputs.push_back(Output::Answer { ticket, result });
            return ticket;
        }
        let seq = if request.is_protected() { self.next_seq } else { 0 };
        self.next_seq += u64::from(seq > 0);
        let place = |offers: &[OfferId]| offers.first().and_then(|id| self.offers.get(id)).cloned();
        let places = request.accepted_offers().into_iter().map(place).collect();
        self.acking |= own && matches!(request, Request::Acknowledge(_));
        let queue = self.demands.queue_for(&request);
        self.open.insert(
            ticket,
            OpenCall { seq, queue, request: Arc::new(request), stage: Stage::Parked, own, places },
        );
        self.send_ready(now);
        ticket
    }

    /// Sends all calls that wait, in the order in which they were made.
    fn send_ready(&mut self, now: u64) {
        let (Some(live), Some(framework), Some(session)) = (&self.live, self.framework, self.session) else {
            return;
        };
        let done_below =
            self.open.values().map(|call| call.seq).filter(|seq| *seq > 0).min().unwrap_or(self.next_seq);
        for (ticket, call) in &mut self.open {
            let waits = match call.stage {
                Stage::Parked => true,
                Stage::Resting(until) => until <= now,
                Stage::Sent(_) => false,
            };
            if !waits || call.seq >= done_below + WINDOW {
                continue;
            }
            call.stage = Stage::Sent(live.dial);
            let header = Header { framework, session, seq: call.seq, done_below };
            self.outputs.push_back(Output::Send {
                dial: live.dial,
                master: live.master.clone(),
                ticket: *ticket,
                header,
                request: call.request.clone(),
            });
        }
    }

    fn finish(&mut self, now: u64, ticket: Ticket, result: Result<Reply, CallError>) {
        let Some(call) = self.open.remove(&ticket) else { return };
        if let Ok(Reply::Accepted(accepted)) = &result {
            self.on_accepted(&call, accepted);
        }
        // A malformed call leaves its offers alive.
        let malformed =
            matches!(&result, Err(CallError::Refused(refused)) if refused.kind == RefusedKind::Invalid);
        match &*call.request {
            Request::Accept { .. } | Request::AcceptPlans { .. } if !malformed => {
                let offers = call.request.accepted_offers().into_iter().flatten();
                offers.for_each(|id| drop(self.offers.remove(id)));
            }
            Request::Decline { offers, .. } if !malformed => {
                offers.iter().for_each(|id| drop(self.offers.remove(id)));
            }
            Request::Acknowledge(acks) if result.is_ok() => self.tasks.acknowledged(acks),
            Request::UpdateFramework(info) => {
                // Two concurrent changes may take effect, and be answered, in any order.
                if let Ok(Reply::Done { index }) = result
                    && index > self.info_index
                {
                    self.info_index = index;
                    self.config.info.clone_from(info);
                    self.demands.by_role.retain(|role, _| info.roles.contains(role));
                    self.demands.queues.retain(|role, _| info.roles.contains(role));
                }
                self.infos_tried = 0;
                self.infos_refused.clear();
            }
            _ => {}
        }
        self.acking &= !call.own || !matches!(*call.request, Request::Acknowledge(_));
        self.continue_restating(now, ticket, &call.request, call.own);
        let torn_down = *call.request == Request::Teardown && result.is_ok();
        if !call.own {
            self.outputs.push_back(Output::Answer { ticket, result });
        }
        if torn_down {
            return self.end(Ended::TornDown);
        }
        self.flush_acks(now);
        self.send_ready(now);
    }

    fn on_accepted(&mut self, call: &OpenCall, accepted: &Accepted) {
        let parts = call.request.accepted_parts();
        for ((part, place), outcomes) in parts.iter().zip(&call.places).zip(&accepted.parts) {
            let Some((agent, role)) = place else { continue };
            for (operation, outcomes) in part.operations.iter().zip(outcomes) {
                self.demands.launched(role, operation, outcomes);
                for ((spec, task), outcome) in operation.tasks().zip(outcomes) {
                    let (Ok(id), Ok(task)) = (outcome, task) else { continue };
                    let view = TaskView {
                        launch: *id,
                        task: task.task_id.clone(),
                        agent: *agent,
                        role: Some(role.clone()),
                        resources: Some(spec.resources.clone()),
                        status: Status::new(TaskState::Staging, Reason::None, Source::Master),
                    };
                    if let Some(view) = self.tasks.launched(view, accepted.index) {
                        self.deliver(Event::Update(view));
                    }
                }
            }
        }
    }

    /// Sends a KeepAlive if one is due and the last one has been answered.
    fn renew_lease(&mut self, now: u64) {
        let due = self.live.as_mut().and_then(|live| live.renew_at.as_mut()).filter(|at| **at <= now);
        let Some(at) = due else { return };
        *at = now + limits::KEEP_ALIVE_MS;
        if !self.open.values().any(|call| *call.request == Request::KeepAlive) {
            self.open_call(now, Request::KeepAlive, true);
        }
    }

    /// Only one Acknowledge is open at a time. Statuses that are processed meanwhile go into the next one together.
    fn flush_acks(&mut self, now: u64) {
        if self.live.is_none() || self.acking {
            return;
        }
        let acks = self.tasks.take_acks();
        if !acks.is_empty() {
            self.open_call(now, Request::Acknowledge(acks), true);
        }
    }

    fn deliver(&mut self, event: Event) {
        self.outputs.push_back(Output::Deliver { event, ack: None });
    }

    fn set_stage(&mut self, ticket: Ticket, stage: Stage) {
        if let Some(call) = self.open.get_mut(&ticket) {
            call.stage = stage;
        }
    }

    fn roles(&self, asked: &[Role]) -> Vec<Role> {
        if asked.is_empty() { self.config.info.roles.clone() } else { asked.to_vec() }
    }
}

fn failure_text(failure: &Failure) -> String {
    match failure {
        Failure::Transport(why) => why.clone(),
        Failure::NotLeader { leader: Some(leader) } => format!("is not the leader; redirects to {leader}"),
        Failure::NotLeader { leader: None } => "is not the leader and knows no leader".into(),
        Failure::OutcomeUnknown => "lost its leadership".into(),
        Failure::Fenced => ErrorReason::SessionFenced.into(),
        Failure::Completed(why) => format!("the framework is completed: {why}"),
        Failure::Resync => "disconnected a slow reader".into(),
        Failure::Busy { retry_after_ms } => format!("busy, retry after {retry_after_ms} ms"),
        Failure::Refused(refused) => refused.to_string(),
    }
}
