//! One raft node as a synchronous state machine, without threads, sockets, files or a clock.
//!
//! The driver passes inputs by calling functions, then calls [`Core::poll`] and performs the [`Output`]: it
//! delivers `events`, sends `messages`, gives `writes` to the owner of the [`Store`](crate::store::Store), starts
//! or stops the `fetch`, and unpins the segments in `release`. Events and writes keep their order; otherwise the
//! order is free. It reports durable writes with [`Core::on_persisted`].
//!
//! Time is an input as well: [`Core::tick`] and [`Core::advance_clock`]. The same inputs give the same outputs,
//! byte for byte.
//!
//! Before each tick the driver must pass all messages that have arrived, and it must not make up for missed ticks.
//! Otherwise a node that got no processor time would conclude that the leader is silent.

mod campaign;
mod members;
mod proposals;
mod reads;
#[cfg(test)]
mod sim;
mod snapshots;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use proffer_wal::SegmentRef;
use raft::eraftpb::{self, EntryType, Message, MessageType};
use raft::{INVALID_ID, RawNode, ReadOnlyOption, StateRole};

use crate::message::{BadMessage, Decoded, decode, encode_raft};
use crate::store::{Recovered, Write, WriteOp};
use crate::types::{Conf, Entry, HardState, Outcome, Refused, Role, RoleChange, Snapshot};

use campaign::FastCampaign;
use proposals::Proposals;
use reads::Reads;
use snapshots::Snapshots;
use view::View;

/// Entries of about this many bytes share a message.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Unacknowledged append messages to one follower. With the limit above these are 256 MiB at most, which only a
/// follower with a long round-trip time reaches.
const IN_FLIGHT_MAX: usize = 256;
/// Limit of the bytes that are proposed but not committed, and of those that are delivered but not applied.
const BACKLOG_BYTES_MAX: u64 = 64 << 20;
/// Entries of about this many bytes are delivered together. A node that campaigns scans all committed entries that
/// it has not applied (raft-rs looks for membership changes), so these must stay few.
const DELIVERY_BYTES_MAX: u64 = 1 << 20;
/// The largest entry that can be proposed.
pub const ENTRY_BYTES_MAX: usize = 32 << 20;
/// [`Event::SnapshotWanted`] is repeated if no snapshot was offered after this many ticks.
const SNAPSHOT_PATIENCE_TICKS: u64 = 1000;

/// The settings of a node.
#[derive(Debug, Clone)]
pub struct Config {
    /// This node, above 0.
    pub id: u64,
    /// The voters with which the log begins. Later ones follow from the log.
    pub founders: Vec<u64>,
    /// Seed of the election jitter.
    pub seed: u64,
    /// Must differ at each start of the node, so that late replies to an earlier process are recognised.
    pub incarnation: u64,
    /// The least number of ticks without a leader before an election; the jitter adds up to as many again.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// A snapshot is taken after this many bytes of entries,
    pub snapshot_bytes: u64,
    /// or after this many entries, whichever comes first.
    pub snapshot_entries: u64,
    /// After a snapshot at most this many bytes of the entries that it covers are kept,
    pub tail_bytes: u64,
    /// and at most this many entries, so that a follower that was away shortly needs no snapshot.
    pub tail_entries: u64,
    /// A follower that reports no progress with a snapshot for this many ticks is offered another one.
    pub fetch_patience_ticks: u64,
}

impl Config {
    /// The defaults: for a tick of 10 ms an election timeout of 200 to 400 ms and a heartbeat every 30 ms.
    pub fn new(id: u64, founders: Vec<u64>) -> Config {
        Config {
            id,
            founders,
            seed: 0,
            incarnation: 0,
            election_ticks: 20,
            heartbeat_ticks: 3,
            snapshot_bytes: 64 << 20,
            snapshot_entries: 500_000,
            tail_bytes: 32 << 20,
            tail_entries: 250_000,
            fetch_patience_ticks: 1200,
        }
    }
}

/// Something that happened, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The role, the term, the leader or [`RoleChange::gate_open`] changed.
    Role(RoleChange),
    /// The next entries of the log, committed and durable on this node. An entry without data counts as an index but
    /// changes nothing.
    Committed(Vec<Entry>),
    /// The outcome of a proposal.
    Proposal {
        /// The tag given to [`Core::propose`].
        tag: u64,
        /// Committed, failed, refused or unknown.
        outcome: Outcome,
    },
    /// The answer to [`Core::read_index`]. With an index, the read may be answered from the state machine: it has
    /// everything that was acknowledged to anyone before the read began. `None`: no leader confirmed it; try again.
    Read {
        /// The context given to [`Core::read_index`].
        ctx: u64,
        /// The confirmed index, delivered before this event.
        index: Option<u64>,
    },
    /// The members are these from now on. Comes at the start, too.
    Members(Conf),
    /// The leader knows that this node acknowledged more than its log holds: its files are an older copy of themselves,
    /// or its disk has lost what it had stored. It must not go on, because others rely on what it has lost.
    Outdated {
        /// The last entry that it had acknowledged, at least.
        acknowledged: u64,
        /// The last entry that it holds.
        last: u64,
    },
    /// Replace the state machine by this snapshot, whose segments are all on this node. The entries after it follow.
    Restore(Snapshot),
    /// The log has grown: take a snapshot of the state machine, as of this index or later.
    SnapshotWanted {
        /// The last index delivered.
        index: u64,
    },
}

/// What to do about a snapshot that the leader has offered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fetch {
    /// Pin the snapshot's segments and fetch the missing ones, then call [`Core::snapshot_fetched`] or
    /// [`Core::snapshot_failed`]. This replaces a fetch that is under way.
    Start {
        /// The leader that offered it.
        from: u64,
        /// The snapshot to fetch.
        snapshot: Snapshot,
    },
    /// Stop the fetch that is under way and unpin its segments.
    Stop,
}

/// What the driver has to do after the inputs since the last poll.
#[derive(Debug, Default)]
pub struct Output {
    /// To deliver, in order.
    pub events: Vec<Event>,
    /// To send, each with the id of its receiver. The network may lose, repeat and reorder them.
    pub messages: Vec<(u64, Bytes)>,
    /// To make durable, in order.
    pub writes: Vec<Write>,
    /// A fetch to start or stop.
    pub fetch: Option<Fetch>,
    /// Segments given by [`Core::offer_snapshot`] that need no pin any more.
    pub release: Vec<Vec<SegmentRef>>,
}

impl Output {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
            && self.messages.is_empty()
            && self.writes.is_empty()
            && self.fetch.is_none()
            && self.release.is_empty()
    }
}

/// A node's state, for operators and tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoreStatus {
    /// Role, term and leader.
    pub role: RoleChange,
    /// The first entry held.
    pub first_index: u64,
    /// The last entry held; it need not be durable yet.
    pub last_index: u64,
    /// The last entry known to be committed.
    pub commit: u64,
    /// The last entry delivered.
    pub delivered: u64,
    /// The last entry that the state machine says it applied.
    pub applied: u64,
    /// Index of the current snapshot; 0 if there is none.
    pub snapshot: u64,
    /// Bytes of the entries held.
    pub log_bytes: u64,
    /// Proposals without an outcome yet.
    pub open_proposals: usize,
    /// On a leader: each other member and the last entry it is known to hold.
    pub matched: Vec<(u64, u64)>,
    /// The members.
    pub conf: Conf,
}

/// One raft node. See the [module](self).
pub struct Core {
    config: Config,
    node: RawNode<View>,
    out: Output,
    /// Readys whose writes are not durable yet, oldest first.
    pending: VecDeque<Pending>,
    next_write: u64,
    /// The index of a snapshot that is being installed: given to the state machine, not yet durable.
    installing: Option<u64>,
    /// The newest term in which this node, as its leader, has applied the empty entry that begins the term. The gate
    /// for proposals and reads is open in that term only: from then on this node has applied all that earlier leaders
    /// committed.
    gate_term: u64,
    /// The index of that entry.
    gate_index: u64,
    role: RoleChange,
    ticks: u64,
    now_ms: u64,
    /// Number of election timeouts so far, an input of the jitter.
    fired: u64,
    fast: Option<FastCampaign>,
    proposals: Proposals,
    reads: Reads,
    delivered: u64,
    applied: u64,
    /// Last index and bytes of each delivery that the state machine has not applied yet.
    unapplied: VecDeque<(u64, u64)>,
    unapplied_bytes: u64,
    snapshots: Snapshots,
    /// The members now.
    conf: Conf,
    /// The members from an entry on, oldest first, beginning with those of the current snapshot.
    confs: VecDeque<(u64, Conf)>,
    /// The masters that the state machine wants, if it has said so.
    stay: Option<BTreeSet<u64>>,
}

/// A raft-rs `Ready` whose write is not durable yet.
struct Pending {
    ready: u64,
    /// Its write. `None` if it has none and only waits for those before it.
    write: Option<u64>,
    /// Votes and acknowledgements: sent once the write is durable, since they promise that it is.
    messages: Vec<Message>,
    installs: Option<u64>,
    tick: u64,
}

impl Core {
    /// Starts a node from what was read from its disk ([`Recovered::default`] for a new one).
    ///
    /// # Errors
    /// Settings that raft-rs refuses.
    pub fn new(config: Config, recovered: Recovered) -> Result<Core, raft::Error> {
        let applied = recovered.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let raft_config = raft::Config {
            id: config.id,
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied,
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            // With leases a leader that was just cut off would answer reads from old state.
            read_only_option: ReadOnlyOption::Safe,
            max_uncommitted_size: BACKLOG_BYTES_MAX,
            max_committed_size_per_ready: DELIVERY_BYTES_MAX,
            ..raft::Config::default()
        };
        let restore = recovered.snapshot.clone();
        let view = View::new(recovered, config.founders.clone());
        let conf = view.conf().clone();
        let node = RawNode::new(&raft_config, view, &crate::logger::bridge())?;
        let role = RoleChange { term: 0, role: Role::Follower, leader: None, gate_open: false };
        let mut core = Core {
            reads: Reads::new(config.id, config.incarnation),
            config,
            node,
            out: Output::default(),
            pending: VecDeque::new(),
            next_write: 0,
            installing: None,
            gate_term: 0,
            gate_index: 0,
            role,
            ticks: 0,
            now_ms: 0,
            fired: 0,
            fast: None,
            proposals: Proposals::default(),
            delivered: applied,
            applied: 0,
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            snapshots: Snapshots::default(),
            conf: conf.clone(),
            confs: VecDeque::from([(applied, conf.clone())]),
            stay: None,
        };
        core.out.events.push(Event::Members(conf));
        core.out.events.extend(restore.map(Event::Restore));
        if core.is_alone() {
            // The only voter need not wait for a timeout.
            let _ = core.node.campaign();
        }
        Ok(core)
    }

    /// Processes a message from the member `from`. This node may not know it yet: it learns of members from the log.
    ///
    /// # Errors
    /// The message was not processed. The node goes on.
    pub fn step(&mut self, from: u64, message: &Bytes) -> Result<(), BadMessage> {
        if from == self.config.id || from == INVALID_ID {
            return Err(BadMessage { from, what: "from one that is not another member" });
        }
        match decode(from, self.config.id, message)? {
            Decoded::FetchNews(news) => self.on_fetch_news(from, news),
            Decoded::Raft(message) => match message.get_msg_type() {
                MessageType::MsgSnapshot => self.on_snapshot_offer(from, message)?,
                // A follower in raft-rs would forward it under the sender's id.
                MessageType::MsgReadIndex if self.node.raft.state != StateRole::Leader => {}
                // It makes raft-rs campaign.
                MessageType::MsgTimeoutNow if !self.may_campaign() => {}
                MessageType::MsgHeartbeat if self.is_outdated(&message) => {}
                kind => {
                    let vote = [MessageType::MsgRequestPreVote, MessageType::MsgRequestVote].contains(&kind);
                    if vote
                        && from < self.config.id
                        && let Some(fast) = &mut self.fast
                    {
                        fast.step_back(self.now_ms);
                    }
                    self.step_raft(message);
                }
            },
        }
        Ok(())
    }

    /// Whether a heartbeat says that this node acknowledged entries that it does not have: a leader sends nobody a commit
    /// index above what that node acknowledged. raft-rs would panic.
    fn is_outdated(&mut self, heartbeat: &Message) -> bool {
        let raft = &self.node.raft;
        let (acknowledged, last) = (heartbeat.commit, raft.raft_log.last_index());
        let outdated = heartbeat.term >= raft.term && acknowledged > last;
        if outdated {
            self.out.events.push(Event::Outdated { acknowledged, last });
        }
        outdated
    }

    /// An error of raft-rs here means that the message is out of date.
    fn step_raft(&mut self, message: Message) {
        if let Err(error) = self.node.step(message) {
            tracing::trace!(%error, "message ignored");
        }
    }

    /// Advances the node's timers by one tick.
    pub fn tick(&mut self) {
        self.ticks += 1;
        self.tick_snapshots();
        self.plan_members();
        let patience = 2 * self.config.election_ticks as u64;
        let given_up = self.reads.give_up(self.ticks.saturating_sub(patience), false);
        self.out.events.extend(given_up.into_iter().map(|ctx| Event::Read { ctx, index: None }));
        // A campaign reads the log from the applied index on. While a snapshot is being installed the log begins
        // later, and raft-rs would panic.
        if self.installing.is_some() {
            return;
        }
        let may_campaign = self.may_campaign();
        let Config { seed, id, election_ticks, .. } = self.config;
        let raft = &mut self.node.raft;
        let timeout = campaign::election_timeout(seed, id, raft.term, self.fired, election_ticks);
        raft.set_randomized_election_timeout(timeout);
        let leads = raft.state == StateRole::Leader;
        if !leads && !may_campaign && raft.election_elapsed + 1 >= timeout {
            // The timeout has passed, but this node must not campaign. It forgets the leader, as a campaign would,
            // so that it can vote for others.
            raft.election_elapsed = 0;
            if raft.state == StateRole::Follower {
                raft.leader_id = INVALID_ID;
            }
            return;
        }
        if self.node.tick() && !leads {
            self.fired += 1;
        }
    }

    /// How many of the next ticks can wait for the one after them, or for an input. None of them sends a heartbeat or
    /// starts an election, so an idle node wakes once for each heartbeat.
    pub fn deferrable_ticks(&self) -> u32 {
        let (raft, heartbeat) = (&self.node.raft, self.config.heartbeat_ticks);
        let ticks = match raft.state {
            StateRole::Leader => heartbeat.saturating_sub(raft.heartbeat_elapsed() + 1),
            // Once a heartbeat is late, each tick counts only if the node was running.
            StateRole::Follower if raft.leader_id != INVALID_ID => {
                (heartbeat + 1).saturating_sub(raft.election_elapsed)
            }
            _ => 0,
        };
        ticks.try_into().unwrap_or(0)
    }

    /// Sets the time, in milliseconds of a monotonic clock. Call it at [`Core::next_deadline_ms`], and before other
    /// inputs.
    pub fn advance_clock(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        let Some(mut fast) = self.fast.filter(|fast| fast.next_ms() <= self.now_ms) else { return };
        let raft = &self.node.raft;
        if raft.state == StateRole::Leader || raft.leader_id != INVALID_ID {
            self.fast = None;
            return;
        }
        if raft.state != StateRole::Candidate && self.may_campaign() {
            let _ = self.node.campaign();
        }
        self.fast = fast.attempted(self.now_ms).then_some(fast);
    }

    /// When [`Core::advance_clock`] must be called next.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.fast.map(|fast| fast.next_ms())
    }

    /// Reports that a peer's process has certainly ended. If it was the leader, this node campaigns without waiting
    /// for the election timeout.
    pub fn peer_process_gone(&mut self, peer: u64) {
        let raft = &mut self.node.raft;
        if raft.state != StateRole::Follower || !raft.promotable() || raft.leader_id != peer {
            return;
        }
        // While a leader is known, raft-rs refuses votes for others.
        raft.leader_id = INVALID_ID;
        let rank = self.conf.voters.iter().filter(|&&v| v != peer && v < self.config.id).count();
        self.fast = Some(FastCampaign::new(self.now_ms, rank as u64));
        self.advance_clock(self.now_ms);
    }

    /// Reports that messages to a peer were lost.
    pub fn peer_unreachable(&mut self, peer: u64) {
        self.node.report_unreachable(peer);
    }

    /// Proposes entries made for `term`, each with a tag for its [`Event::Proposal`]. They are refused unless this
    /// node leads that term and its gate is open. Nothing is forwarded to another node.
    pub fn propose(&mut self, term: u64, batch: Vec<(u64, Bytes)>) {
        let refused = self.refuse_all(term);
        let mut chunk: Vec<(u64, Bytes)> = Vec::new();
        let mut bytes = 0;
        for (tag, data) in batch {
            let refused = refused.or(match data.len() {
                0 => Some(Refused::Empty),
                len if len > ENTRY_BYTES_MAX => Some(Refused::TooLarge),
                _ => None,
            });
            if let Some(reason) = refused {
                self.push_refused(tag, reason);
                continue;
            }
            bytes += data.len() as u64;
            chunk.push((tag, data));
            if bytes >= MESSAGE_BYTES_MAX {
                self.propose_chunk(std::mem::take(&mut chunk));
                bytes = 0;
            }
        }
        if !chunk.is_empty() {
            self.propose_chunk(chunk);
        }
    }

    fn refuse_all(&self, term: u64) -> Option<Refused> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            Some(Refused::NotLeader)
        } else if raft.term != term {
            Some(Refused::OtherTerm)
        } else if self.gate_term != raft.term {
            Some(Refused::GateClosed)
        } else if self.unapplied_bytes > BACKLOG_BYTES_MAX {
            Some(Refused::Busy)
        } else {
            None
        }
    }

    fn propose_chunk(&mut self, chunk: Vec<(u64, Bytes)>) {
        let mut message = Message { from: self.config.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        let entry = |data: &Bytes| eraftpb::Entry { data: data.clone(), ..eraftpb::Entry::default() };
        message.set_entries(chunk.iter().map(|(_, data)| entry(data)).collect());
        // `RawNode::propose` takes a single entry and copies its data.
        match self.node.raft.step(message) {
            Ok(()) => {
                let term = self.node.raft.term;
                let first = self.node.raft.raft_log.last_index() + 1 - chunk.len() as u64;
                for ((tag, _), index) in chunk.into_iter().zip(first..) {
                    self.proposals.insert(index, term, tag);
                }
            }
            Err(_) => chunk.into_iter().for_each(|(tag, _)| self.push_refused(tag, Refused::Busy)),
        }
    }

    fn push_refused(&mut self, tag: u64, reason: Refused) {
        self.out.events.push(Event::Proposal { tag, outcome: Outcome::Refused(reason) });
    }

    /// Begins a linearizable read, on any node. Reads that begin before the same poll share one round of messages.
    pub fn read_index(&mut self, ctx: u64) {
        self.reads.queue(ctx);
    }

    /// Reports that the state machine has applied all entries up to `index`.
    pub fn applied(&mut self, index: u64) {
        self.applied = self.applied.max(index);
        while let Some((_, bytes)) = self.unapplied.pop_front_if(|(last, _)| *last <= index) {
            self.unapplied_bytes -= bytes;
        }
    }

    /// Reports that all writes up to `number` are durable.
    pub fn on_persisted(&mut self, number: u64) {
        let mut last_ready = None;
        let mut messages = Vec::new();
        let mut installed = None;
        while let Some(done) = self.pending.pop_front_if(|p| p.write.is_none_or(|write| write <= number)) {
            last_ready = Some(done.ready);
            messages.extend(done.messages);
            installed = done.installs.or(installed);
        }
        if let Some(ready) = last_ready {
            // Tell raft-rs before sending: it panics if the reply to one of these messages arrives while it still
            // takes its own log for unstored.
            self.node.on_persist_ready(ready);
            if let Some(index) = installed {
                self.node.advance_apply_to(index);
                self.installing = None;
            }
            self.send(messages);
            if installed.is_some() {
                self.on_install_durable();
            }
        }
        self.on_publish_durable(number);
    }

    /// Returns what the inputs since the last call require.
    pub fn poll(&mut self) -> Output {
        self.ask_reads();
        self.drain();
        self.note_role();
        let due = self.reads.take_due(self.delivered);
        self.out.events.extend(due.into_iter().map(|(ctx, index)| Event::Read { ctx, index: Some(index) }));
        self.want_snapshot();
        std::mem::take(&mut self.out)
    }

    /// Ends the node: open proposals end as unknown, open reads unconfirmed.
    pub fn stop(&mut self) -> Output {
        let mut outcomes = Vec::new();
        self.proposals.on_stop(&mut outcomes);
        self.push_outcomes(outcomes);
        let given_up = self.reads.give_up(u64::MAX, true);
        self.out.events.extend(given_up.into_iter().map(|ctx| Event::Read { ctx, index: None }));
        std::mem::take(&mut self.out)
    }

    /// The node's current state.
    pub fn status(&self) -> CoreStatus {
        let raft = &self.node.raft;
        let view = self.node.store();
        let leads = raft.state == StateRole::Leader;
        let others: BTreeSet<u64> = self.conf.members().filter(|id| leads && *id != self.config.id).collect();
        CoreStatus {
            role: self.role_now(),
            first_index: raft.raft_log.first_index(),
            last_index: raft.raft_log.last_index(),
            commit: raft.raft_log.committed,
            delivered: self.delivered,
            applied: self.applied,
            snapshot: view.current().map_or(0, |snapshot| snapshot.index),
            log_bytes: view.bytes(),
            open_proposals: self.proposals.len(),
            matched: others
                .into_iter()
                .map(|id| (id, raft.prs().get(id).map_or(0, |peer| peer.matched)))
                .collect(),
            conf: self.conf.clone(),
        }
    }

    fn is_alone(&self) -> bool {
        self.conf.voters == [self.config.id] && self.conf.outgoing.is_empty()
    }

    /// Whether this node may campaign now. Not without a vote. Not while a snapshot is being installed. Not while the disk
    /// hangs, because requests for votes wait for it. And not as the only voter with entries that are not durable: it would
    /// win at once, and raft-rs requires a new leader's log to be stored.
    fn may_campaign(&self) -> bool {
        let half = self.config.election_ticks as u64 / 2;
        let hangs = self.pending.front().is_some_and(|oldest| self.ticks - oldest.tick > half);
        let is_stored = !self.is_alone() || self.pending.is_empty();
        self.node.raft.promotable() && self.installing.is_none() && !hangs && is_stored
    }

    /// Processes raft-rs's `Ready`s until there are none. Between `ready()` and `advance_append_async` raft-rs allows no
    /// step, proposal or tick.
    fn drain(&mut self) {
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            self.note_role();
            let leads = self.node.raft.state == StateRole::Leader;
            let at_once = ready.take_messages();
            assert!(leads || at_once.is_empty(), "only a leader sends before its disk has answered");
            self.send(at_once);
            for state in ready.take_read_states() {
                self.reads.on_confirmed(&state.request_ctx, state.index);
            }
            let install = self.take_install(&ready);
            let entries = ready.take_entries();
            let previous_term = entries.first().map_or(0, |first| self.term_before(first));
            let stored = entries.iter().map(from_raft).collect();
            self.node.mut_store().append(entries);
            self.deliver(ready.take_committed_entries());
            let (early, kept) = split_early(ready.take_persisted_messages());
            self.send(early);
            let (number, must_sync) = (ready.number(), ready.must_sync());
            self.node.advance_append_async(ready);
            let installs = install.as_ref().map(|snapshot| snapshot.index);
            let write = must_sync.then(|| {
                let hard_state = self.hard_state();
                self.push_write(WriteOp::Append { hard_state, install, previous_term, entries: stored })
            });
            if write.is_none() && self.pending.is_empty() {
                self.node.on_persist_ready(number);
                self.send(kept);
            } else {
                let tick = self.ticks;
                self.pending.push_back(Pending { ready: number, write, messages: kept, installs, tick });
            }
            if self.installing.is_none() && self.delivered > self.node.raft.raft_log.applied {
                // Not `advance_apply`, which would count a snapshot in this Ready as applied.
                self.node.advance_apply_to(self.delivered);
            }
        }
    }

    fn term_before(&self, first: &eraftpb::Entry) -> u64 {
        self.node.store().term_at(first.index - 1).expect("entries continue the log")
    }

    fn push_write(&mut self, op: WriteOp) -> u64 {
        self.next_write += 1;
        self.out.writes.push(Write { number: self.next_write, op });
        self.next_write
    }

    fn hard_state(&self) -> HardState {
        let eraftpb::HardState { term, vote, commit, .. } = self.node.raft.hard_state();
        HardState { term, vote, commit }
    }

    fn deliver(&mut self, committed: Vec<eraftpb::Entry>) {
        let Some(last) = committed.last() else { return };
        let (last, bytes) = (last.index, committed.iter().map(view::size).sum::<u64>());
        let mut outcomes = Vec::new();
        let mut entries = Vec::with_capacity(committed.len());
        for entry in &committed {
            assert_eq!(entry.index, self.delivered + 1, "entries are delivered in order and once");
            self.delivered = entry.index;
            let raft = &self.node.raft;
            let begins = entry.data.is_empty() && entry.get_entry_type() == EntryType::EntryNormal;
            if begins && raft.state == StateRole::Leader && entry.term == raft.term {
                self.gate_term = entry.term;
                self.gate_index = entry.index;
            }
            if entry.get_entry_type() == EntryType::EntryConfChangeV2 {
                self.apply_change(entry.index, &entry.data);
            }
            self.proposals.on_applied(entry.index, entry.term, &mut outcomes);
            entries.push(from_raft(entry));
        }
        self.snapshots.on_delivered(entries.len() as u64, bytes);
        self.unapplied.push_back((last, bytes));
        self.unapplied_bytes += bytes;
        self.out.events.push(Event::Committed(entries));
        self.push_outcomes(outcomes);
        self.note_role();
    }

    fn push_outcomes(&mut self, outcomes: Vec<(u64, Outcome)>) {
        self.out.events.extend(outcomes.into_iter().map(|(tag, outcome)| Event::Proposal { tag, outcome }));
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            match message.get_msg_type() {
                // A follower forwards proposals. The proposer was told that it is refused, so it must not be
                // committed elsewhere.
                MessageType::MsgPropose => continue,
                MessageType::MsgSnapshot => self.on_snapshot_sent(&message),
                _ => {}
            }
            self.out.messages.push((message.to, encode_raft(&message)));
        }
    }

    fn ask_reads(&mut self) {
        let now = self.role_now();
        if now.leader.is_none() || (now.role == Role::Leader && !now.gate_open) {
            // raft-rs would drop the requests without an error.
            let given_up = self.reads.give_up(0, true);
            self.out.events.extend(given_up.into_iter().map(|ctx| Event::Read { ctx, index: None }));
        } else if let Some(context) = self.reads.ask(self.ticks) {
            self.node.read_index(context);
        }
    }

    fn role_now(&self) -> RoleChange {
        let raft = &self.node.raft;
        let role = match raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        };
        let leader = (raft.leader_id != INVALID_ID).then_some(raft.leader_id);
        let gate_open = role == Role::Leader && self.gate_term == raft.term;
        RoleChange { term: raft.term, role, leader, gate_open }
    }

    fn note_role(&mut self) {
        let now = self.role_now();
        if now == self.role {
            return;
        }
        if (now.term, now.leader) != (self.role.term, self.role.leader) {
            // The leader to which the requests went may not answer any more.
            let given_up = self.reads.give_up(self.ticks, false);
            self.out.events.extend(given_up.into_iter().map(|ctx| Event::Read { ctx, index: None }));
        }
        if now.role == Role::Leader && self.role.role != Role::Leader {
            self.drop_snapshot_offer();
        }
        if now.role != Role::Leader {
            self.snapshots.on_follower();
        }
        self.role = now;
        self.out.events.push(Event::Role(now));
    }
}

fn from_raft(entry: &eraftpb::Entry) -> Entry {
    let change = entry.get_entry_type() == EntryType::EntryConfChangeV2;
    assert!(change || entry.get_entry_type() == EntryType::EntryNormal, "no other kind enters the log");
    Entry { index: entry.index, term: entry.term, data: entry.data.clone(), change }
}

/// Splits off the messages that promise nothing about the disk; they are sent at once. If replies to heartbeats waited
/// for a slow fsync, the leader would take this node for dead.
fn split_early(messages: Vec<Message>) -> (Vec<Message>, Vec<Message>) {
    messages.into_iter().partition(|message| {
        matches!(
            message.get_msg_type(),
            MessageType::MsgHeartbeatResponse
                | MessageType::MsgRequestPreVote
                | MessageType::MsgRequestPreVoteResponse
                | MessageType::MsgReadIndex
        )
    })
}
