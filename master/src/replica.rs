//! The state machine of a master, without clocks, threads and sockets. It owns the registry, which every master has,
//! and the broker, which only the leader has. The broker's commands go through the Raft log to the registry, and the
//! registry's changes go back to the broker. The simulator runs this code as it is.

use std::collections::VecDeque;

use bytes::Bytes;
use proffer_broker::{Broker, Effect, EndedOffer, Lost, Settings, Tag};
use proffer_raft::{Entry as LogEntry, Outcome, Role as RaftRole, RoleChange};
use proffer_records::AuditLine;
use proffer_registry::{AccessChange, Change, Registry};
use proffer_types::call::{Call, ConnectionId, MasterChange, ReplyId};
use proffer_types::command::{AdminId, Command, Entry};
use proffer_types::event::{Refused, StreamEnd};
use proffer_types::{Caller, ClusterId, ClusterTime, Epoch, Master, MasterId, Sight, level};

use crate::audit;
use crate::events::{self, Event};

/// The current time of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds of a monotonic clock.
    pub mono_ms: u64,
    /// Milliseconds since 1970, for display only.
    pub wall_ms: u64,
}

/// An action for the driver.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Propose an entry to Raft.
    Propose {
        /// The term in which the entry is valid.
        term: u64,
        /// Identifies the proposal in [`Replica::on_proposal`].
        tag: u64,
        /// The encoded entry.
        data: Bytes,
    },
    /// Perform an effect of the broker. Never [`Effect::Propose`].
    Effect(Effect),
    /// Publish events to those who watch the cluster.
    Told {
        /// The newest applied log index.
        applied: u64,
        /// The events since the last time; may be empty.
        events: Vec<Event>,
    },
    /// The masters, or the level of their log, are these from now on.
    Masters {
        /// The log index as of which they are.
        index: u64,
        masters: Vec<Master>,
    },
    /// What the state says of who may come in has changed.
    Access {
        /// Whether that may concern open connections.
        affects_connections: bool,
    },
    /// What people and programs have done, for the audit log.
    Audited(Vec<AuditLine>),
    /// This master has become the leader and may serve calls.
    Leads {
        /// The epoch of the new leader.
        epoch: Epoch,
    },
    /// This master is no longer the leader.
    Follows,
    /// The log has an entry that this program cannot decode. The process must stop and leave all files unchanged.
    Fatal {
        /// A description of the entry and the problem.
        message: String,
    },
}

/// Watches what happens while this master leads, to count it. The leader alone counts, so that sums over all masters are
/// right.
pub trait Watch: Send {
    /// An entry was applied. `registry` is the state right after it.
    fn applied(&mut self, term: u64, registry: &Registry, changes: &[Change]);
    fn offer_ended(&mut self, _: &EndedOffer) {}
}

/// The state that only a leader has.
struct Leadership {
    broker: Broker,
    term: u64,
    /// The cluster time when the leadership began. `mono_ms` is the same moment on the clock of this process.
    cluster_ms: u64,
    mono_ms: u64,
    /// Tags of the proposals that are not applied yet, in the order of the log.
    queue: VecDeque<Tag>,
    /// This leader has taken part in founding the cluster, whose log therefore needs to suit no earlier version of the program.
    founded: bool,
}

impl Leadership {
    fn time(&self, now: Now) -> ClusterTime {
        ClusterTime(self.cluster_ms + now.mono_ms.saturating_sub(self.mono_ms))
    }
}

/// See the module's documentation.
pub struct Replica {
    settings: Settings,
    registry: Registry,
    role: RoleChange,
    leader_address: Option<String>,
    leadership: Option<Leadership>,
    /// The id and the first masters of a new cluster, until they are in the registry.
    founding: Option<(ClusterId, Vec<(MasterId, String)>)>,
    /// Whether this master has started with an empty log.
    is_new: bool,
    /// The highest log level that all masters know; 0 while one of them has not said so.
    known_level: u32,
    tags_used: u64,
    outputs: Vec<Output>,
    watches: Vec<Box<dyn Watch>>,
    /// The states after recent ticks, from the first [`Self::take_ticks`] on.
    ticks: Option<VecDeque<Registry>>,
}

impl Replica {
    /// A master with an empty registry.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            registry: Registry::new(),
            role: RoleChange { term: 0, role: RaftRole::Follower, leader: None, gate_open: false },
            leader_address: None,
            leadership: None,
            founding: None,
            is_new: false,
            known_level: 0,
            tags_used: 0,
            outputs: Vec::new(),
            watches: Vec::new(),
            ticks: None,
        }
    }

    /// Has its leaderships watched.
    pub fn watch(&mut self, watch: Box<dyn Watch>) {
        self.watches.push(watch);
    }

    /// The replicated state, as far as this master has applied the log.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// The states after the ticks that were applied since the last call, oldest first.
    pub(crate) fn take_ticks(&mut self) -> VecDeque<Registry> {
        self.ticks.replace(VecDeque::new()).unwrap_or_default()
    }

    /// The broker, if this master leads.
    pub fn broker(&self) -> Option<&Broker> {
        self.leadership.as_ref().map(|l| &l.broker)
    }

    /// The cluster time. On a follower it is the time of the last applied entry.
    pub fn time(&self, now: Now) -> ClusterTime {
        self.leadership
            .as_ref()
            .map_or_else(|| self.registry.time(), |l| l.time(now).max(self.registry.time()))
    }

    /// The last role that Raft reported.
    pub fn role(&self) -> RoleChange {
        self.role
    }

    /// The leader's address, if known.
    pub fn leader_address(&self) -> Option<&str> {
        self.leader_address.as_deref()
    }

    /// Takes the pending actions, to be performed in order.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// When [`Self::on_time`] must be called next, in milliseconds of the monotonic clock.
    pub fn next_deadline(&self) -> Option<u64> {
        let leadership = self.leadership.as_ref()?;
        let due = leadership.broker.next_deadline()?;
        Some(leadership.mono_ms + due.0.saturating_sub(leadership.cluster_ms))
    }

    /// The cluster was formed by these masters. With `is_new`, this one has started with an empty log.
    pub fn on_formed(
        &mut self,
        cluster: ClusterId,
        masters: Vec<(MasterId, String)>,
        is_new: bool,
        now: Now,
    ) {
        self.is_new = is_new;
        self.founding = Some((cluster, masters));
        self.found(now);
    }

    /// All masters know this log level; 0 if one of them has not said what it knows.
    pub fn on_known_level(&mut self, level: u32, now: Now) {
        self.known_level = level;
        self.flush(now);
    }

    /// The leader's address has changed.
    pub fn on_leader_address(&mut self, address: Option<String>) {
        self.leader_address = address;
    }

    /// Raft reports a new role.
    pub fn on_role(&mut self, role: RoleChange, now: Now) {
        self.role = role;
        let lost = self.leadership.as_ref().is_some_and(|l| !role.gate_open || l.term != role.term);
        if lost && let Some(leadership) = self.leadership.take() {
            self.tags_used = leadership.broker.tags_end();
            let effects = leadership.broker.end();
            self.outputs.extend(effects.into_iter().map(Output::Effect));
            self.outputs.push(Output::Follows);
        }
        if role.gate_open && self.leadership.is_none() {
            let epoch = Epoch { generation: self.registry.generation(), term: role.term };
            let cluster_ms = self.registry.time().0;
            let broker = Broker::begin(
                self.settings.clone(),
                epoch,
                self.tags_used,
                ClusterTime(cluster_ms),
                &self.registry,
            );
            self.leadership = Some(Leadership {
                broker,
                term: role.term,
                cluster_ms,
                mono_ms: now.mono_ms,
                queue: VecDeque::new(),
                // No master can join at the first level, so a new one is a founder.
                founded: self.is_new
                    && self.registry.cluster().is_some()
                    && self.registry.level() == level::FIRST,
            });
            self.outputs.push(Output::Leads { epoch });
            self.found(now);
            self.flush(now);
        }
    }

    /// Proposes the first entry of a new cluster, if there is none yet.
    fn found(&mut self, now: Now) {
        let Some((cluster, masters)) = self.founding.clone() else { return };
        if self.registry.cluster().is_some() {
            self.founding = None;
            return;
        }
        let Some(leadership) = &mut self.leadership else { return };
        let time = leadership.time(now).max(self.registry.time());
        let entry = Entry {
            term: leadership.term,
            time,
            wall_ms: now.wall_ms,
            caller: Caller::master(),
            command: Command::Form { cluster, masters },
        };
        // The broker does not know this tag, and nobody waits for the entry.
        leadership.queue.push_back(Tag(FOUNDING_TAG));
        let data = proffer_wire::log::encode_entry(&entry, self.registry.level());
        self.outputs.push(Output::Propose { term: leadership.term, tag: FOUNDING_TAG, data });
    }

    /// Applies committed entries.
    pub fn on_committed(&mut self, entries: &[LogEntry], now: Now) {
        let mut told = Vec::new();
        let mut audited = Vec::new();
        let mut masters_changed = false;
        let (mut access_changed, mut affects_connections) = (false, false);
        for (place, entry) in entries.iter().enumerate() {
            if entry.data.is_empty() || entry.change {
                // An empty entry for each new leader, or a change of Raft's members. A linearizable read may wait for its
                // index.
                self.registry.pass(entry.index);
                if !entry.change {
                    let leader = self.role.leader.filter(|_| self.role.term == entry.term);
                    // The entry has no time. When a log is replayed, the next command's is closer than the present.
                    let mut later =
                        entries[place..].iter().filter(|entry| !entry.data.is_empty() && !entry.change);
                    let next = later.next().and_then(|next| proffer_wire::log::decode_entry(&next.data).ok());
                    let wall_ms = next.map_or(now.wall_ms, |next| next.wall_ms);
                    told.extend(events::elected(&self.registry, entry.index, entry.term, leader, wall_ms));
                }
                continue;
            }
            let decoded = match proffer_wire::log::decode_entry(&entry.data) {
                Ok(decoded) => decoded,
                Err(error) => {
                    let message = format!("log entry {}: {error}", entry.index);
                    self.outputs.push(Output::Fatal { message });
                    return;
                }
            };
            let changes = self.registry.apply(entry.index, entry.term, &decoded);
            if let (Command::Tick, Some(ticks)) = (&decoded.command, &mut self.ticks) {
                if ticks.len() == TICKS_KEPT {
                    ticks.pop_front();
                }
                ticks.push_back(self.registry.clone());
            }
            let cell = self.registry.cluster().unwrap_or_default().tag();
            audited.extend(audit::line(entry.index, cell, &decoded, &changes));
            audited.extend(audit::privileged(entry.index, &decoded, &changes, &self.registry));
            masters_changed |= changes.iter().any(|change| matches!(change, Change::Masters(_)));
            access_changed |=
                changes.iter().any(|change| matches!(change, Change::Access(_) | Change::Formed));
            affects_connections |= changes.iter().any(may_affect_connections);
            if let Some(leadership) = &mut self.leadership {
                let own = entry.term == leadership.term;
                let tag = if own { leadership.queue.pop_front() } else { None };
                leadership.founded |= tag == Some(Tag(FOUNDING_TAG));
                let tag = tag.filter(|tag| tag.0 != FOUNDING_TAG);
                let time = leadership.time(now).max(self.registry.time());
                leadership.broker.on_applied(&self.registry, time, tag, entry.index, &changes);
                for watch in &mut self.watches {
                    watch.applied(leadership.term, &self.registry, &changes);
                }
            }
            told.append(&mut events::of(&self.registry, entry.index, &decoded, changes));
        }
        if masters_changed {
            self.tell_masters();
        }
        if !audited.is_empty() {
            self.outputs.push(Output::Audited(audited));
        }
        if access_changed {
            self.outputs.push(Output::Access { affects_connections });
        }
        if let Some(last) = entries.last() {
            self.outputs.push(Output::Told { applied: last.index, events: told });
        }
        self.flush(now);
    }

    /// Handles the outcome of a proposal. A committed one was handled when its entry was applied.
    pub fn on_proposal(&mut self, tag: u64, outcome: Outcome, now: Now) {
        let Some(leadership) = &mut self.leadership else { return };
        let lost = match outcome {
            Outcome::Committed(_) => return,
            Outcome::Refused(_) | Outcome::Failed => Lost::Failed,
            Outcome::Unknown => Lost::Unknown,
        };
        leadership.queue.retain(|waiting| waiting.0 != tag);
        if tag != FOUNDING_TAG {
            leadership.broker.on_lost(&self.registry, Tag(tag), lost);
        }
        self.flush(now);
    }

    /// Replaces the state with that of a snapshot. Only followers receive snapshots.
    pub fn on_restore(&mut self, registry: Registry) {
        self.registry = registry;
        self.tell_masters();
        self.outputs.push(Output::Access { affects_connections: true });
    }

    /// Before the log has the level for it, the masters cannot change.
    fn tell_masters(&mut self) {
        if self.registry.level() > level::FIRST {
            let (index, masters) = (self.registry.applied(), self.registry.masters().to_vec());
            self.outputs.push(Output::Masters { index, masters });
        }
    }

    /// Handles a call of a client or an agent.
    pub fn on_call(&mut self, sight: &Sight, reply: Option<ReplyId>, call: Call, now: Now) {
        match &mut self.leadership {
            Some(leadership) if self.registry.cluster().is_some() => {
                let time = leadership.time(now).max(self.registry.time());
                leadership.broker.on_call(&self.registry, time, sight, reply, call);
                self.flush(now);
            }
            _ => {
                let leader = self.leader_address.clone().filter(|_| self.leadership.is_none());
                if let Some(connection) = connection_of(&call) {
                    self.outputs
                        .push(Output::Effect(Effect::Close { connection, end: StreamEnd::NotLeader }));
                }
                if let Some(reply) = reply {
                    let result = Err(Refused::NotLeader { leader });
                    self.outputs.push(Output::Effect(Effect::Answer { reply, result }));
                }
            }
        }
    }

    /// Runs the timers that are due.
    pub fn on_time(&mut self, now: Now) {
        if let Some(leadership) = &mut self.leadership {
            let time = leadership.time(now).max(self.registry.time());
            leadership.broker.on_time(&self.registry, time);
            self.flush(now);
        }
    }

    /// Encodes the broker's proposals as log entries and passes its other effects on.
    fn flush(&mut self, now: Now) {
        let Some(leadership) = &mut self.leadership else { return };
        if leadership.founded && self.known_level > 0 {
            leadership.founded = false;
            if self.known_level > self.registry.level() {
                let call = AdminId { request: level::FOUNDING_REQUEST, time: self.registry.time() };
                let change = MasterChange::FinishUpgrade { level: self.known_level };
                let time = leadership.time(now).max(self.registry.time());
                let call = Call::ChangeMasters { call, change };
                leadership.broker.on_call(&self.registry, time, &Sight::master(), None, call);
            }
        }
        let ended = leadership.broker.take_ended_offers();
        for watch in &mut self.watches {
            ended.iter().for_each(|offer| watch.offer_ended(offer));
        }
        let time = leadership.time(now).max(self.registry.time());
        for effect in leadership.broker.take_effects() {
            match effect {
                Effect::Propose { tag, caller, command } => {
                    let entry = Entry {
                        term: leadership.term,
                        time,
                        wall_ms: now.wall_ms,
                        caller,
                        command: *command,
                    };
                    let data = proffer_wire::log::encode_entry(&entry, self.registry.level());
                    leadership.queue.push_back(tag);
                    self.outputs.push(Output::Propose { term: leadership.term, tag: tag.0, data });
                }
                other => self.outputs.push(Output::Effect(other)),
            }
        }
    }
}

/// More ticks accumulate only while a log is replayed. Each keeps the records that have changed since.
const TICKS_KEPT: usize = 64;
/// The tag of the first entry of a cluster. The broker's tags start at 1.
const FOUNDING_TAG: u64 = u64::MAX;

/// The stream that a call opens or was received on; `None` for unary calls.
pub(crate) fn connection_of(call: &Call) -> Option<ConnectionId> {
    match call {
        Call::AgentHello { connection, .. }
        | Call::AgentListing { connection, .. }
        | Call::AgentStatuses { connection, .. }
        | Call::AgentAlive { connection, .. }
        | Call::AgentStopping { connection }
        | Call::AgentVolumes { connection, .. }
        | Call::AgentRevocable { connection, .. }
        | Call::AgentCleaned { connection, .. }
        | Call::AgentMessage { connection, .. }
        | Call::SubscribeByName { connection, .. }
        | Call::Subscribe { connection, .. } => Some(*connection),
        _ => None,
    }
}

/// Whether open connections must be checked again. The exceptions are frequent in a large cluster, and end no right.
fn may_affect_connections(change: &Change) -> bool {
    match change {
        Change::Access(
            AccessChange::JoinTokenAdded { .. }
            | AccessChange::NodeJoined { .. }
            | AccessChange::AgentBound { .. }
            | AccessChange::FrameworkTaken { .. }
            | AccessChange::SignedIn { .. }
            | AccessChange::SessionRenewed
            | AccessChange::SecretPut { .. }
            | AccessChange::SecretResealed { .. }
            | AccessChange::Audited { .. },
        ) => false,
        change => matches!(change, Change::Access(_) | Change::Formed),
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::access::{AccessOrder, KeyId, NodeKind};

    use super::*;

    /// Otherwise the time to join a cluster's agents would be quadratic in their number.
    #[test]
    fn a_join_does_not_affect_connections_but_a_revocation_does() {
        let (mut replica, key) = (Replica::new(Settings::default()), KeyId([1; 32]));
        let mut affects = |order| {
            let index = replica.registry().applied() + 1;
            let call = AdminId { request: proffer_types::RequestId(index.into()), time: ClusterTime(0) };
            let (caller, command) = (Caller::master(), Command::ChangeAccess { call, order });
            let entry = Entry { term: 1, time: ClusterTime(0), wall_ms: 0, caller, command };
            let data = proffer_wire::log::encode_entry(&entry, proffer_types::level::KNOWN);
            replica.on_committed(&[LogEntry { index, term: 1, data, change: false }], Now::default());
            replica.take_outputs().into_iter().find_map(|output| match output {
                Output::Access { affects_connections } => Some(affects_connections),
                _ => None,
            })
        };
        let join =
            AccessOrder::Admit { key, kind: NodeKind::Agent, name: "n".into(), token: None, master: None };
        assert_eq!(affects(join), Some(false));
        assert_eq!(affects(AccessOrder::RevokeNode { key }), Some(true));
    }

    /// A master that has started with a log must not raise it: its cluster may have to return to the first release.
    #[test]
    fn a_founder_raises_the_version_if_the_first_leader_has_not() {
        let (cluster, masters) = (ClusterId([7; 16]), vec![(MasterId(1), "a:1".to_owned())]);
        for is_new in [true, false] {
            let (mut replica, now) = (Replica::new(Settings::default()), Now::default());
            replica.on_formed(cluster, masters.clone(), is_new, now);
            let command = Command::Form { cluster, masters: masters.clone() };
            let form = Entry { term: 1, time: ClusterTime(0), wall_ms: 0, caller: Caller::master(), command };
            let data = proffer_wire::log::encode_entry(&form, level::FIRST);
            replica.on_committed(&[LogEntry { index: 1, term: 1, data, change: false }], now);
            replica.on_known_level(level::KNOWN, now);
            replica.on_role(
                RoleChange { term: 2, role: RaftRole::Leader, leader: Some(1), gate_open: true },
                now,
            );
            for output in replica.take_outputs() {
                if let Output::Propose { term, data, .. } = output {
                    replica.on_committed(&[LogEntry { index: 2, term, data, change: false }], now);
                }
            }
            assert_eq!(replica.registry().level(), if is_new { level::KNOWN } else { level::FIRST });
        }
    }

    /// On an idle cluster, the empty entry of a new leader may be the last one for a long time.
    #[test]
    fn an_empty_entry_counts_as_applied() {
        let form = Entry {
            term: 1,
            time: ClusterTime(0),
            wall_ms: 0,
            caller: Caller::master(),
            command: Command::Form {
                cluster: ClusterId([7; 16]),
                masters: vec![(MasterId(1), "a:1".into())],
            },
        };
        let formed = LogEntry {
            index: 1,
            term: 1,
            data: proffer_wire::log::encode_entry(&form, proffer_types::level::KNOWN),
            change: false,
        };
        let empty = LogEntry { index: 2, term: 2, data: Bytes::new(), change: false };
        let mut together = Replica::new(Settings::default());
        together.on_committed(&[formed.clone(), empty.clone()], Now::default());
        assert_eq!(together.registry().applied(), 2);
        let mut one_by_one = Replica::new(Settings::default());
        one_by_one.on_committed(&[formed], Now::default());
        one_by_one.on_committed(&[empty], Now::default());
        assert_eq!(one_by_one.registry().state_hash(), together.registry().state_hash());
    }
}
