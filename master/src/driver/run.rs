//! The event loop of a master.

mod reads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_broker::{Effect, Settings, reply_of};
use proffer_raft::{Event as RaftEvent, Outcome, Role};
use proffer_registry::Registry;
use proffer_types::call::{Call, ConnectionId, ReplyId};
use proffer_types::command::AdminId;
use proffer_types::event::{AgentOrder, FrameworkEvent, Refused, Reply, StreamEnd};
use proffer_types::{AgentId, Caller, ClusterId, Epoch, MasterId, Sight};
use tokio::sync::oneshot;
use tracing::{debug, info, warn};

use self::reads::Glance;
use super::data::{CHUNKS_QUEUED, REQUESTS_QUEUED, TICKET_MS, TICKETS_MAX, find_target};
use super::figures::Waits;
use super::handover::{Handover, Signals};
use super::masters::{self, Action, Wish};
use super::outbox::Outbox;
use super::simulated::{Proposals, Simulated};
use super::wakes::Wakes;
use super::{
    Ask, DataLink, DataOrder, FrameworkItem, Handle, Inbox, Notice, PendingData, Progress, View, channel,
};
use crate::audit::Audit;
use crate::events::Feed;
use crate::meter::Meter;
use crate::replica::{Now, Output, Replica, connection_of};
use crate::security::Known;
use crate::seen::Seen;
use crate::stopwatch::Stopwatch;

/// The configuration of a driver.
#[derive(Clone, Debug)]
pub struct MasterSettings {
    /// The id of this master.
    pub id: u64,
    /// The address of this master for clients.
    pub advertise: String,
    /// The ids and addresses of all masters, as configured.
    pub masters: Vec<(u64, String)>,
    /// Time limits and allocation policy.
    pub broker: Settings,
}

/// Events and requests that are handled before timers are checked again. They take some milliseconds.
const SLICE: usize = 1_024;

/// Retry delay for a message to an agent whose queue is full.
const DELIVER_RETRY_MS: u64 = 50;

/// How often a leader looks whether a master has moved or left.
const MASTERS_PERIOD: Duration = Duration::from_millis(500);

/// How long a read waits until its log index is applied. After a change of leaders that takes an election and a few
/// commits.
const READ_PATIENCE: Duration = Duration::from_secs(10);

/// A data request whose agent has not connected yet.
struct Ticket {
    agent: AgentId,
    data: PendingData,
    expires: Instant,
}

/// A read that waits until `min_index` is applied.
struct WaitingView {
    sight: Sight,
    min_index: u64,
    until: Instant,
    reply: oneshot::Sender<Result<View, Refused>>,
}

/// Where the answer to a call goes.
type Answer = oneshot::Sender<Result<Reply, Refused>>;

/// The event loop with its state.
pub struct Driver {
    pub(super) settings: MasterSettings,
    pub(super) replica: Replica,
    pub(super) inbox: Inbox,
    pub(super) raft: Option<proffer_raft::Handle>,
    /// Replaces `raft` and the wall clock in a simulation.
    pub(super) simulated: Option<Simulated>,
    /// Tokio's clock, which a simulation controls.
    pub(super) started: tokio::time::Instant,
    pub(super) frameworks: BTreeMap<ConnectionId, Arc<Outbox<FrameworkItem>>>,
    pub(super) agents: BTreeMap<ConnectionId, Arc<Outbox<AgentOrder>>>,
    replies: BTreeMap<ReplyId, Answer>,
    next_reply: u64,
    reads: BTreeMap<u64, WaitingView>,
    /// Requests that arrived between the election of this master and the start of its leadership, in that order.
    pub(super) early_asks: Vec<Ask>,
    /// Reads whose index is not applied yet. Their leadership is confirmed, if they asked for that.
    early: Vec<WaitingView>,
    next_read: u64,
    glance: Option<Glance>,
    tickets: BTreeMap<[u8; 16], Ticket>,
    feed: Feed,
    /// Where what people have done is written.
    audit: Option<Audit>,
    pub(super) meter: Arc<Meter>,
    /// Proposals whose outcome is not known, by tag, and when they were made.
    pub(super) proposed: BTreeMap<u64, Instant>,
    pub(super) waits: Waits,
    /// The proposals of this turn.
    unsent: Vec<Proposals>,
    wakes: Wakes,
    pub(super) handover: Handover,
    pub(super) signals: Arc<Signals>,
    epoch: Epoch,
    /// When to look at the masters again.
    masters_due: Instant,
    /// Peers that belong to another cluster.
    strangers: BTreeSet<u64>,
    /// Shared with the snapshot that is being written, if there is one.
    snapshotting: Arc<()>,
    /// An error after which the process must stop.
    fault: Option<String>,
    stop: bool,
}

impl Driver {
    /// Creates a driver and a handle for it. Raft is started with [`Handle::raft_events`] as its callback, and then
    /// passed to [`Self::run`].
    pub fn new(settings: MasterSettings) -> (Handle, Self) {
        let (handle, inbox) = channel();
        let mut replica = Replica::new(settings.broker.clone());
        replica.watch(Box::new(Stopwatch::new(handle.meter().clone())));
        replica.watch(Box::new(crate::history::History));
        let driver = Self {
            replica,
            settings,
            inbox,
            raft: None,
            simulated: None,
            started: tokio::time::Instant::now(),
            frameworks: BTreeMap::new(),
            agents: BTreeMap::new(),
            replies: BTreeMap::new(),
            next_reply: 0,
            reads: BTreeMap::new(),
            early_asks: Vec::new(),
            early: Vec::new(),
            next_read: 0,
            glance: None,
            tickets: BTreeMap::new(),
            feed: handle.feed().clone(),
            audit: None,
            meter: handle.meter().clone(),
            proposed: BTreeMap::new(),
            waits: Waits::default(),
            unsent: Vec::new(),
            wakes: Wakes::default(),
            handover: Handover::default(),
            signals: handle.signals().clone(),
            epoch: Epoch::default(),
            masters_due: Instant::now(),
            strangers: BTreeSet::new(),
            snapshotting: Arc::default(),
            fault: None,
            stop: false,
        };
        (handle, driver)
    }

    /// Writes down what people and programs do.
    pub fn audit_to(&mut self, audit: Audit) {
        self.audit = Some(audit);
    }

    /// Names the runtime that serves the connections.
    pub(crate) fn wake_on(&mut self, runtime: tokio::runtime::Handle) {
        self.wakes.runtime = Some(runtime);
    }

    /// Runs until [`Handle::stop`].
    ///
    /// # Errors
    /// The log or a snapshot cannot be decoded, or Raft has failed.
    pub fn run(mut self, raft: proffer_raft::Handle) -> anyhow::Result<()> {
        self.raft = Some(raft);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        runtime.block_on(self.turns())
    }

    pub(super) async fn turns(mut self) -> anyhow::Result<()> {
        while !self.stop {
            self.turn().await;
            if let Some(fault) = self.fault.take() {
                anyhow::bail!("{fault}; no files were changed");
            }
        }
        Ok(())
    }

    async fn turn(&mut self) {
        let deadline = self.replica.next_deadline().map(|due| self.started + Duration::from_millis(due));
        let idle = tokio::time::Instant::now() + Duration::from_secs(1);
        let wake = deadline.map_or(idle, |d| d.min(idle));
        let mut notices = Vec::new();
        let mut asks = Vec::new();
        tokio::select! {
            biased;
            n = self.inbox.notices.recv_many(&mut notices, SLICE) => self.stop = n == 0,
            n = self.inbox.asks.recv_many(&mut asks, SLICE) => self.stop = n == 0,
            () = tokio::time::sleep_until(wake) => {}
        }
        self.meter.notices_wait(notices.len() + self.inbox.notices.len());
        for notice in notices {
            self.on_notice(notice);
            self.perform();
        }
        self.take_early();
        for ask in asks {
            self.take(ask);
        }
        // `select!` prefers notices. Take requests here as well, so that many notices cannot starve them.
        for _ in 0..SLICE {
            let Ok(ask) = self.inbox.asks.try_recv() else { break };
            self.take(ask);
        }
        self.replica.on_time(self.now());
        self.perform();
        let now = Instant::now();
        if now >= self.masters_due {
            self.masters_due = now + MASTERS_PERIOD;
            self.tend_masters();
            self.tend_leadership();
        }
        self.tickets.retain(|_, ticket| ticket.expires > now && !ticket.data.chunks.is_closed());
        self.end_reads(now);
        for Proposals { term, entries } in std::mem::take(&mut self.unsent) {
            self.propose(term, entries);
        }
        self.wakes.flush();
    }

    /// Handles a request after all notices that were sent before it. A Subscribe must find its stream registered, and a
    /// call whose stream has ended must be dropped.
    pub(super) fn take(&mut self, ask: Ask) {
        for _ in 0..self.inbox.notices.len() {
            let Ok(notice) = self.inbox.notices.try_recv() else { break };
            self.on_notice(notice);
            self.perform();
        }
        self.take_early();
        if let Some(ask) = self.keep_early(ask) {
            self.on_ask(ask);
            self.perform();
        }
    }

    /// Has the log say what this leader notices of the masters.
    fn tend_masters(&mut self) {
        let (Some(raft), Some(_)) = (&self.raft, self.replica.broker()) else { return };
        let news = masters::news(&raft.status(), &self.settings.advertise, self.replica.registry());
        for news in news {
            self.replica.on_call(&Sight::master(), None, Call::MasterNews(news), self.now());
        }
        self.perform();
    }

    fn change_masters(&mut self, sight: &Sight, call: AdminId, wish: Wish, reply: Answer) {
        // What it did the first time may be why it would be refused now.
        if let Some(answer) = self.replica.registry().admin_answer(call.request) {
            return drop(reply.send(reply_of(answer)));
        }
        let (Some(raft), Some(_)) = (&self.raft, self.replica.broker()) else {
            return drop(reply.send(Err(self.not_leader())));
        };
        let index = self.replica.registry().applied();
        match masters::decide(wish, &raft.status(), self.replica.registry()) {
            Ok(Action::Propose(change)) => {
                let reply = self.wait_for(reply);
                let call = Call::ChangeMasters { call, change };
                self.replica.on_call(sight, Some(reply), call, self.now());
            }
            Ok(Action::Transfer(to)) => {
                raft.transfer(to);
                let _ = reply.send(Ok(Reply::Done { index }));
            }
            Ok(Action::Nothing) => drop(reply.send(Ok(Reply::Done { index }))),
            Err(refused) => drop(reply.send(Err(refused))),
        }
    }

    fn wait_for(&mut self, reply: Answer) -> ReplyId {
        self.next_reply += 1;
        self.replies.insert(ReplyId(self.next_reply), reply);
        ReplyId(self.next_reply)
    }

    fn on_notice(&mut self, notice: Notice) {
        let now = self.now();
        match notice {
            Notice::Framework { connection, outbox } => drop(self.frameworks.insert(connection, outbox)),
            Notice::Agent { connection, outbox } => drop(self.agents.insert(connection, outbox)),
            Notice::FrameworkGone { connection } => {
                self.frameworks.remove(&connection);
                self.replica.on_call(&Sight::master(), None, Call::SubscriberGone { connection }, now);
            }
            Notice::AgentGone { connection } => {
                self.agents.remove(&connection);
                self.replica.on_call(&Sight::master(), None, Call::AgentGone { connection }, now);
            }
            Notice::Raft(event) => self.on_raft(event, now),
            Notice::Stop => self.stop = true,
        }
    }

    pub(super) fn on_raft(&mut self, event: RaftEvent, now: Now) {
        match event {
            RaftEvent::Formed { cluster_id, is_new } => {
                let cluster = ClusterId(cluster_id.0);
                info!(cluster.id = %cluster, "the cluster is formed");
                let masters =
                    self.settings.masters.iter().map(|(id, at)| (MasterId(*id), at.clone())).collect();
                self.replica.on_formed(cluster, masters, is_new, now);
            }
            RaftEvent::Role(role) => {
                let known = role.leader.and_then(|id| self.address_of(id));
                self.publish_leader(&role, known.clone().unwrap_or_default());
                self.replica.on_leader_address(known);
                debug!(raft.term = role.term, role = ?role.role, leader = ?role.leader, "role");
                self.replica.on_role(role, now);
            }
            RaftEvent::Committed(entries) => {
                let last = entries.last().map_or(0, |entry| entry.index);
                self.replica.on_committed(&entries, now);
                // Raft must hear of the masters before it hears that the entries are applied.
                self.perform();
                if let Some(raft) = &self.raft {
                    raft.applied(last);
                }
                self.answer_early();
            }
            RaftEvent::Proposal { tag, outcome } => {
                let proposed = self.proposed.remove(&tag);
                if let Some(at) = proposed.filter(|_| matches!(outcome, Outcome::Committed(_))) {
                    self.meter.committed(at.elapsed());
                }
                self.replica.on_proposal(tag, outcome, now);
            }
            RaftEvent::Read { ctx, index } => {
                let Some(mut waiting) = self.reads.remove(&ctx) else { return };
                match index {
                    Some(index) => {
                        waiting.min_index = waiting.min_index.max(index);
                        self.early.push(waiting);
                        self.answer_early();
                    }
                    None => drop(waiting.reply.send(Err(self.not_leader()))),
                }
            }
            RaftEvent::Restore { index, segments, .. } => self.restore(index, segments),
            RaftEvent::SnapshotWanted { .. } => self.snapshot(),
            RaftEvent::Level(level) => self.replica.on_known_level(level.unwrap_or(0).into(), now),
            // `Status` has them, too.
            RaftEvent::Members(_) => {}
            RaftEvent::PeerRefused { peer, reason, other_cluster } => {
                self.peer_refused(peer, &reason, other_cluster)
            }
            RaftEvent::Note { from, data } => self.handover.on_report(from, &data, now.mono_ms),
            RaftEvent::Fault { error } => self.fault = Some(error),
        }
    }

    /// If one peer belongs to another cluster, that peer is misconfigured. If all do, this master is, and stops.
    fn peer_refused(&mut self, peer: u64, reason: &str, other_cluster: bool) {
        warn!(master.id = peer, reason, "peer connection refused");
        // A peer's own refusal of this master says nothing about its cluster. Only a working connection clears a peer.
        if !other_cluster {
            return;
        }
        let peers = self.raft.as_ref().map(|raft| raft.status().peers).unwrap_or_default();
        self.strangers.retain(|id| !peers.iter().any(|peer| peer.id == *id && peer.connected));
        self.strangers.insert(peer);
        let peers = self.settings.masters.iter().filter(|(id, _)| *id != self.settings.id).count();
        if self.strangers.len() == peers {
            self.fault = Some(format!(
                "every other master belongs to another cluster than this one's data directory ({reason}): check \
                 --data-dir and --peers"
            ));
        }
    }

    fn restore(&mut self, index: u64, segments: proffer_raft::SegmentLoader) {
        let load = || -> anyhow::Result<Registry> {
            let mut decoded = Vec::with_capacity(segments.len());
            for bytes in segments.load() {
                decoded.push(proffer_wire::log::decode_segment(&bytes?)?);
            }
            Ok(Registry::from_image(decoded)?)
        };
        match load() {
            Ok(registry) => {
                info!(raft.index = index, "state restored from a snapshot");
                // At its start a master reads its own.
                if let Some(audit) = self.audit.as_ref().filter(|_| self.replica.registry().applied() > 0) {
                    audit.gap(index);
                }
                self.feed.restored(index, registry.cluster());
                self.replica.on_restore(registry);
            }
            Err(error) => self.fault = Some(format!("snapshot at index {index}: {error:#}")),
        }
    }

    fn snapshot(&mut self) {
        let Some(raft) = &self.raft else { return };
        // Raft asks again if a large one takes long.
        if Arc::strong_count(&self.snapshotting) > 1 {
            return;
        }
        // Cloning the registry is cheap. Encoding it is not, and would block the loop.
        let registry = self.replica.registry().clone();
        let (audit, snapshotting) = (self.audit.clone(), self.snapshotting.clone());
        info!(raft.index = registry.applied(), "taking a snapshot");
        raft.provide_snapshot(registry.applied(), move |store| {
            if let Some(audit) = audit {
                audit.flush();
            }
            registry
                .image()
                .for_each(|segment| store(proffer_wire::log::encode_segment(&segment, registry.level())));
            drop(snapshotting);
        });
    }

    pub(super) fn on_ask(&mut self, ask: Ask) {
        let now = self.now();
        match ask {
            Ask::Call { call, .. } if self.is_late(&call) => {}
            Ask::Call { sight, call, reply } => {
                if matches!(call, Call::AgentAlive { .. } | Call::AgentStatuses { .. }) {
                    self.signals.agent_request();
                }
                if matches!(call, Call::AgentRevocable { .. } | Call::AgentLostPeers { .. }) {
                    // It changes what readers see, even if it has no effect.
                    self.glance = None;
                }
                if let Some(audit) = &self.audit {
                    audit.called(self.replica.registry(), sight.caller(), &call);
                }
                let reply = reply.map(|reply| self.wait_for(reply));
                self.replica.on_call(&sight, reply, call, now);
            }
            Ask::Masters { sight, call, wish, reply } => self.change_masters(&sight, call, wish, reply),
            Ask::View { sight, linearizable, min_index, reply } => {
                if self.replica.broker().is_none() {
                    return drop(reply.send(Err(self.not_leader())));
                }
                let until = Instant::now() + READ_PATIENCE;
                let waiting = WaitingView { sight, min_index, reply, until };
                if linearizable && let Some(raft) = &self.raft {
                    self.next_read += 1;
                    self.reads.insert(self.next_read, waiting);
                    raft.read_index(self.next_read);
                } else {
                    self.early.push(waiting);
                    self.answer_early();
                }
            }
            Ask::State { reply } => self.wakes.reply(reply, self.state().ok_or_else(|| self.not_leader())),
            Ask::Progress { reply } => {
                let (ticks, epoch) = (self.replica.take_ticks(), self.replica.broker().map(|_| self.epoch));
                self.wakes.reply(reply, Progress { ticks, registry: self.replica.registry().clone(), epoch });
            }
            Ask::Verdicts { framework, after, most, reply } => {
                let _ = reply.send(self.verdicts(framework, after, most).ok_or_else(|| self.not_leader()));
            }
            Ask::Wanting { reply } => {
                let _ =
                    reply.send(self.replica.broker().map(|it| it.wanting()).ok_or_else(|| self.not_leader()));
            }
            Ask::Registry { reply } => drop(reply.send(self.replica.registry().clone())),
            Ask::Figures { reply } => drop(reply.send(self.figures())),
            Ask::Open { sight, order, reply } => {
                let result = self.open_data(sight, *order);
                let _ = reply.send(result);
            }
            Ask::Data { caller, ticket, reply } => drop(reply.send(self.redeem(&caller, ticket))),
        }
    }

    /// Whether the stream of a call has ended. The call is dropped then, as nobody would get its results.
    fn is_late(&self, call: &Call) -> bool {
        match call {
            Call::Subscribe { connection, .. } | Call::SubscribeByName { connection, .. } => {
                !self.frameworks.contains_key(connection)
            }
            _ => connection_of(call).is_some_and(|connection| !self.agents.contains_key(&connection)),
        }
    }

    /// A master's address. The address that it advertises takes precedence over what the log says, and that over the
    /// settings.
    fn address_of(&self, id: u64) -> Option<String> {
        if id == self.settings.id {
            return Some(self.settings.advertise.clone());
        }
        let status = self.raft.as_ref().map(proffer_raft::Handle::status);
        let said = status.and_then(|s| s.peers.into_iter().find(|p| p.id == id)).map(|p| p.advertise);
        let logged = || self.replica.registry().master(MasterId(id)).map(|master| master.address.clone());
        let configured = || self.settings.masters.iter().find(|(m, _)| *m == id).map(|(_, at)| at.clone());
        said.filter(|address| !address.is_empty()).or_else(logged).or_else(configured)
    }

    fn not_leader(&self) -> Refused {
        let leads = self.replica.role().role == Role::Leader;
        Refused::NotLeader { leader: self.replica.leader_address().filter(|_| !leads).map(str::to_owned) }
    }

    fn open_data(&mut self, sight: Sight, order: DataOrder) -> Result<DataLink, Refused> {
        let Some(broker) = self.replica.broker() else { return Err(self.not_leader()) };
        let registry = Seen::new(self.replica.registry().clone(), sight);
        let (launch, agent) = find_target(&registry, &order)?;
        match registry.agent(agent) {
            None => {
                let what = "the task's agent was removed, so its data is".into();
                return Err(Refused::NotFound { what });
            }
            Some(agent) if agent.is_silent() => {
                return Err(Refused::AgentUnreachable { agent: agent.id });
            }
            Some(_) => {}
        }
        // The agent may be about to connect to this leader.
        let away = || Refused::Busy { retry_ms: super::AGENT_AWAY_RETRY_MS };
        let outbox = broker.agent_connection(agent).and_then(|at| self.agents.get(&at)).ok_or_else(away)?;
        if self.tickets.len() >= TICKETS_MAX {
            return Err(away());
        }
        let mut ticket = [0; 16];
        getrandom::fill(&mut ticket).map_err(|_| Refused::Busy { retry_ms: 1_000 })?;
        let (chunks, read) = tokio::sync::mpsc::channel(CHUNKS_QUEUED);
        let (say, requests) = tokio::sync::mpsc::channel(REQUESTS_QUEUED);
        outbox.push(AgentOrder::OpenData {
            ticket,
            principal: registry.sight().caller().principal.to_string(),
            action: order.action,
            launch,
            expires_ms: TICKET_MS,
        });
        let expires = Instant::now() + Duration::from_millis(TICKET_MS);
        let first = proffer_wire::agent::v1::DataRequest { launch_id: launch.0, ..order.first };
        self.tickets.insert(ticket, Ticket { agent, data: PendingData { first, requests, chunks }, expires });
        Ok(DataLink { chunks: read, requests: say })
    }

    /// What a ticket is for, if it is this agent's. Where agents have keys, the key tells. Another's stays good.
    fn redeem(&mut self, caller: &Caller, ticket: [u8; 16]) -> Option<PendingData> {
        let agent = self.tickets.get(&ticket)?.agent;
        let registry = self.replica.registry();
        if registry.access().key_of_agent(agent) != caller.key() {
            if let Some(audit) = &self.audit {
                audit.claimed(registry, caller, agent, format_args!("data"));
            }
            return None;
        }
        self.tickets.remove(&ticket).map(|ticket| ticket.data)
    }

    /// Performs the replica's actions.
    pub(super) fn perform(&mut self) {
        let outputs = self.replica.take_outputs();
        if !outputs.is_empty() {
            self.glance = None;
            self.publish_spread();
        }
        for output in outputs {
            match output {
                Output::Propose { term, tag, data } => match self.unsent.last_mut() {
                    Some(last) if last.term == term => last.entries.push((tag, data)),
                    _ => self.unsent.push(Proposals { term, entries: vec![(tag, data)] }),
                },
                Output::Effect(effect) => self.effect(effect),
                Output::Told { applied, events } => {
                    self.feed.push(applied, self.replica.registry().cluster(), events);
                }
                Output::Masters { index, masters } => {
                    if let Some(raft) = &self.raft {
                        raft.set_members(index, masters::members(masters));
                    }
                    let leader = self.replica.leader_address().unwrap_or_default().to_owned();
                    self.publish_leader(&self.replica.role(), leader);
                }
                Output::Access { affects_connections } => self.publish_access(affects_connections),
                Output::Audited(lines) => {
                    if let Some(audit) = &self.audit {
                        audit.applied(lines);
                    }
                }
                Output::Leads { epoch } => {
                    self.epoch = epoch;
                    info!(raft.term = epoch.term, "this master is the leader");
                }
                Output::Follows => {
                    info!("this master is no longer the leader");
                    // The broker closes the streams that it knows. Streams without a first message belong to the old
                    // leadership as well.
                    let end = StreamEnd::NotLeader;
                    std::mem::take(&mut self.frameworks).into_values().for_each(|outbox| outbox.close(end));
                    std::mem::take(&mut self.agents).into_values().for_each(|outbox| outbox.close(end));
                    for (_, waiting) in std::mem::take(&mut self.reads) {
                        let _ = waiting.reply.send(Err(self.not_leader()));
                    }
                    for waiting in std::mem::take(&mut self.early) {
                        let _ = waiting.reply.send(Err(self.not_leader()));
                    }
                }
                Output::Fatal { message } => self.fault = Some(message),
            }
        }
    }

    /// Tells the port who may come in.
    fn publish_access(&self, affects_connections: bool) {
        let registry = self.replica.registry();
        let (cluster, access) = (registry.cluster(), registry.access().clone());
        let (time, at) = (self.replica.time(self.now()), Some(Instant::now()));
        let revision = self.inbox.known.borrow().revision + u64::from(affects_connections);
        let _ = self.inbox.known.send(Known { cluster, access, revision, time, at });
    }

    fn effect(&mut self, effect: Effect) {
        match effect {
            Effect::Propose { .. } => unreachable!("the replica turns proposals into entries"),
            Effect::Answer { reply, result } => {
                if let Some(waiting) = self.replies.remove(&reply) {
                    self.wakes.reply(waiting, result.map_err(|refused| self.with_leader(refused)));
                }
            }
            Effect::ToFramework { connection, event } => {
                let state = || self.state().map(Box::new);
                let item = match event {
                    FrameworkEvent::Subscribed { framework, session, last_seq } => {
                        state().map(|state| FrameworkItem::Open { framework, session, last_seq, state })
                    }
                    FrameworkEvent::Tasks { framework } => {
                        state().map(|state| FrameworkItem::Tasks { framework, state })
                    }
                    event => Some(FrameworkItem::Event(event)),
                };
                let Some(item) = item else { return };
                if let FrameworkItem::Event(FrameworkEvent::Offers(offers)) = &item {
                    offers.iter().for_each(|offer| self.meter.offer_made(&offer.role));
                }
                if let Some(outbox) = self.frameworks.get(&connection) {
                    match item {
                        FrameworkItem::Event(FrameworkEvent::Message { .. }) => {
                            // Delivered at most once, so it may be dropped if the framework reads too slowly.
                            let _ = outbox.push_if_room(item);
                        }
                        item => outbox.push_deferred(item, &mut self.wakes),
                    }
                }
            }
            Effect::ToAgent { connection, order } => {
                if let Some(outbox) = self.agents.get(&connection) {
                    outbox.push_deferred(order, &mut self.wakes);
                }
            }
            Effect::Deliver { reply, connection, order } => {
                let delivered = self.agents.get(&connection).is_some_and(|outbox| outbox.push_if_room(order));
                let index = self.replica.registry().applied();
                let result = match delivered {
                    true => Ok(Reply::Done { index }),
                    false => Err(Refused::Busy { retry_ms: DELIVER_RETRY_MS }),
                };
                if let Some(waiting) = reply.and_then(|reply| self.replies.remove(&reply)) {
                    let _ = waiting.send(result);
                }
            }
            Effect::Close { connection, end } => self.close(connection, end),
            Effect::Alarm { message } => warn!(alarm = message, "internal invariant violated"),
        }
    }

    fn close(&mut self, connection: ConnectionId, end: StreamEnd) {
        if let Some(outbox) = self.frameworks.remove(&connection) {
            outbox.close(end);
        }
        if let Some(outbox) = self.agents.remove(&connection) {
            outbox.close(end);
        }
    }

    /// Adds the leader's address to a refusal, if it has become known.
    fn with_leader(&self, refused: Refused) -> Refused {
        match refused {
            Refused::NotLeader { leader: None } => self.not_leader(),
            other => other,
        }
    }
}

#[cfg(test)]
#[path = "run_tests.rs"]
pub(super) mod tests;
