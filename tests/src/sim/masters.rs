//! Masters: Raft's core on a simulated disk, and the replica on top of it.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use proffer_allocator::Policy;
use proffer_broker::{Effect, Settings};
use proffer_master::replica::{Now, Output as ReplicaOutput, Replica};
use proffer_raft::core::{Config, Core, Event, Fetch, Output};
use proffer_raft::store::{Store, StoreOptions, Write};
use proffer_raft::{Conf, Outcome, Role, Snapshot};
use proffer_registry::Registry;
use proffer_types::call::{Call, ConnectionId, MasterChange, MasterNews, ReplyId};
use proffer_types::command::AdminId;
use proffer_types::event::{FrameworkEvent, Refused, Reply};
use proffer_types::record::Rights;
use proffer_types::{ClusterId, ClusterTime, Epoch, MasterId, RequestId, Sight, level};
use proffer_wal::{Disk, Fault, SegmentRef, SimDisk};

use super::frameworks::{self, SentReply};
use super::links::{Client, Down};
use super::world::{Happening, Place, World};

const DIR: &str = "/master";

/// The cluster that the masters found.
pub(crate) const CLUSTER: ClusterId = ClusterId([0x5e; 16]);

pub(crate) struct MasterNode {
    pub(crate) disk: SimDisk,
    pub(crate) live: Option<Live>,
    /// Counts the lives of the process.
    pub(crate) life: u64,
    /// What its steady clock shows at time 0.
    offset: u64,
}

pub(crate) struct Live {
    core: Core,
    store: Store,
    pub(crate) replica: Replica,
    /// A clone of the replica's state, to compare the next one with.
    checked: Rc<Registry>,
    waiting: Vec<Write>,
    writing: VecDeque<Write>,
    fetching: Vec<SegmentRef>,
    /// The replica has had input since its broker was last checked.
    is_unchecked: bool,
    replies: BTreeMap<ReplyId, (usize, u64, frameworks::Asked)>,
    next_reply: u64,
    epoch: Epoch,
    clock_at: Option<u64>,
    replica_at: Option<u64>,
}

impl Live {
    /// The members of Raft, as this master knows them.
    pub(crate) fn conf(&self) -> Conf {
        self.core.status().conf
    }
}

impl MasterNode {
    pub(crate) fn new(n: usize) -> Self {
        Self { disk: SimDisk::new(), live: None, life: 0, offset: 1_000 * n as u64 }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.live.is_some()
    }
}

pub(crate) fn address(n: usize) -> String {
    format!("m{n}")
}

pub(crate) fn master_at(address: &str) -> Option<usize> {
    address.strip_prefix('m')?.parse().ok()
}

/// Patience in proportion to the length of a run.
pub(crate) fn settings() -> Settings {
    Settings {
        heartbeat_ms: 1_000,
        pings_missed_max: 5,
        offer_timeout_ms: 4_000,
        reconnect_grace_ms: 8_000,
        agent_expiry_ms: 30_000,
        policy: Policy::default(),
        preemption: super::sharing::PREEMPTION,
        networks: Default::default(),
    }
}

fn raft_config(id: u64, voters: Vec<u64>) -> Config {
    Config {
        snapshot_bytes: 60_000,
        snapshot_entries: 150,
        tail_bytes: 20_000,
        tail_entries: 40,
        fetch_patience_ticks: 300,
        ..Config::new(id, voters)
    }
}

impl World {
    pub(crate) fn start_master(&mut self, n: usize) {
        if self.masters[n].is_up() {
            return;
        }
        let voters: Vec<u64> = (1..=self.founders as u64).collect();
        let founding = voters.iter().map(|id| (MasterId(*id), address(*id as usize - 1))).collect();
        let seed = self.seed;
        let node = &mut self.masters[n];
        node.life += 1;
        node.disk.create_dir_all(Path::new(DIR)).expect("directories are made without a fault");
        let disk: Arc<dyn Disk> = Arc::new(node.disk.clone());
        let opened = Store::open(&disk, Path::new(DIR), StoreOptions { segment_bytes: 16_384 });
        let (store, recovered) = match opened {
            Ok(opened) => opened,
            Err(proffer_wal::Error::Io { .. }) => return self.restart_after_fault(n),
            Err(error) => panic!("master {n} does not open: {error}"),
        };
        let config = Config { seed, incarnation: node.life, ..raft_config(n as u64 + 1, voters) };
        let core = Core::new(config, recovered).expect("the settings are good");
        node.live = Some(Live {
            core,
            store,
            replica: Replica::new(settings()),
            checked: Rc::default(),
            waiting: Vec::new(),
            writing: VecDeque::new(),
            fetching: Vec::new(),
            is_unchecked: true,
            replies: BTreeMap::new(),
            next_reply: 0,
            epoch: Epoch::default(),
            clock_at: None,
            replica_at: None,
        });
        let now = self.master_now(n);
        if let Some(live) = &mut self.masters[n].live {
            live.replica.on_formed(CLUSTER, founding, live.core.status().last_index == 0, now);
            live.replica.on_known_level(level::KNOWN, now);
        }
        self.pump(n);
    }

    fn master_now(&self, n: usize) -> Now {
        Now { mono_ms: self.now + self.masters[n].offset, wall_ms: 1_000_000 + self.now }
    }

    /// Ends a master's process; in most cases its machine loses power too.
    pub(crate) fn crash_master(&mut self, n: usize) {
        let power = self.rng.percent(70);
        self.stop_master(n, power);
    }

    /// Ends a master's process, with or without a loss of power.
    pub(crate) fn stop_master(&mut self, n: usize, loses_power: bool) {
        if self.calm {
            return;
        }
        let disk = self.masters[n].disk.clone();
        if let Some(mut live) = self.masters[n].live.take() {
            self.checker.counts.crashes += 1;
            let writing: Vec<Write> = live.writing.drain(..).collect();
            if !writing.is_empty() {
                // Death comes in the middle of the write.
                disk.stop_after(self.rng.below(6));
                let _ = live.store.write(&writing);
            }
            self.end_master(n, live);
        }
        let seed = self.rng.draw();
        if loses_power {
            self.checker.counts.lossy_crashes += u64::from(disk.crash(seed) > 0);
        } else {
            disk.kill();
        }
    }

    /// What others notice of a master's end.
    fn end_master(&mut self, n: usize, live: Live) {
        for peer in 0..self.masters.len() {
            if peer != n && self.rng.percent(70) {
                let delay = 1 + self.rng.below(4);
                self.at(delay, Happening::ProcessGone { master: peer, peer: n as u64 + 1 });
            }
        }
        for (framework, life, asked) in live.replies.into_values() {
            let delay = self.delay();
            let reply = SentReply::lost(asked);
            self.at(delay, Happening::FrameworkReply { framework, life, reply: Box::new(reply) });
        }
        self.break_links(|link| link.master == n && link.client_open);
    }

    /// One of the next operations on a master's disk fails.
    pub(crate) fn plan_disk_fault(&mut self, n: usize) {
        let op = self.rng.one_of(&["sync", "sync", "sync", "sync_dir", "write", "create", "rename"]);
        let after = self.rng.below(4);
        self.masters[n].disk.fail(op, after, Fault::Eio);
    }

    /// A master whose disk failed ends; its machine lives on, and soon starts it again. Some lose power later.
    fn restart_after_fault(&mut self, n: usize) {
        self.checker.counts.disk_faults += 1;
        if let Some(live) = self.masters[n].live.take() {
            self.end_master(n, live);
        }
        self.masters[n].disk.kill();
        let delay = 1 + self.rng.below(400);
        self.at(delay, Happening::StartMaster(n));
        if self.rng.percent(60) {
            let later = delay + self.rng.below(1_500);
            let again = later + 100 + self.rng.below(500);
            self.at(later, Happening::CutPower(n));
            self.at(again, Happening::StartMaster(n));
        }
    }

    fn live(&mut self, n: usize, life: u64) -> Option<&mut Live> {
        let node = &mut self.masters[n];
        node.live.as_mut().filter(|_| node.life == life)
    }

    pub(crate) fn tick_master(&mut self, n: usize) {
        self.at(10, Happening::Tick(n));
        if let Some(live) = &mut self.masters[n].live {
            live.core.tick();
            self.pump(n);
        }
    }

    pub(crate) fn arrive(&mut self, from: usize, to: usize, message: &Bytes) {
        if self.blocked.contains(&(Place::Master(from), Place::Master(to))) {
            return;
        }
        let Some(live) = &mut self.masters[to].live else { return };
        live.core.step(from as u64 + 1, message).expect("our own messages are good");
        self.pump(to);
    }

    pub(crate) fn written(&mut self, n: usize, life: u64) {
        let Some(live) = self.live(n, life) else { return };
        let writes: Vec<Write> = std::mem::take(&mut live.writing).into();
        let Ok(number) = live.store.write(&writes) else { return self.restart_after_fault(n) };
        let number = number.expect("not empty");
        let delay = self.rng.below(2);
        self.at(delay, Happening::Reported { master: n, life, number });
        self.pump(n);
    }

    pub(crate) fn reported(&mut self, n: usize, life: u64, number: u64) {
        let Some(live) = self.live(n, life) else { return };
        live.core.on_persisted(number);
        self.pump(n);
    }

    pub(crate) fn image(&mut self, n: usize, life: u64) {
        let Some(live) = self.live(n, life) else { return };
        let registry = live.replica.registry().clone();
        let store = live.store.snapshots();
        let segments = registry
            .image()
            .map(|segment| store.put(&proffer_wire::log::encode_segment(&segment, registry.level())))
            .collect();
        // Without an image the log goes on, and another is asked for.
        if let Ok(segments) = segments {
            live.core.offer_snapshot(registry.applied(), segments);
            self.checker.counts.images += 1;
        }
        self.checker.replicas.check_whole(&registry);
        self.pump(n);
    }

    pub(crate) fn process_gone(&mut self, n: usize, peer: u64) {
        if let Some(live) = &mut self.masters[n].live {
            live.core.peer_process_gone(peer);
            self.pump(n);
        }
    }

    pub(crate) fn clock(&mut self, n: usize, life: u64) {
        let at = Some(self.now);
        if let Some(live) = self.live(n, life).filter(|live| live.clock_at == at) {
            live.clock_at = None;
            self.pump(n);
        }
    }

    pub(crate) fn replica_time(&mut self, n: usize, life: u64) {
        let (at, now) = (Some(self.now), self.master_now(n));
        if let Some(live) = self.live(n, life).filter(|live| live.replica_at == at) {
            live.replica_at = None;
            live.replica.on_time(now);
            live.is_unchecked = true;
            self.pump(n);
        }
    }

    /// A call reaches a master, perhaps of an agent that has `joined`.
    pub(crate) fn master_call(
        &mut self,
        n: usize,
        asked: Option<(usize, u64, frameworks::Asked)>,
        call: Call,
        joined: Option<usize>,
    ) {
        let now = self.master_now(n);
        let caller = joined.map_or_else(|| self.caller_at(n, &call), Self::agent_caller);
        let Some(live) = &mut self.masters[n].live else { return };
        let reply = asked.map(|asked| {
            live.next_reply += 1;
            live.replies.insert(ReplyId(live.next_reply), asked);
            ReplyId(live.next_reply)
        });
        live.replica.on_call(&Sight::new(caller, Rights::Open), reply, call, now);
        live.is_unchecked = true;
        self.pump(n);
    }

    /// An operator adds a master or removes one; and the leader notices who has left.
    pub(crate) fn change_masters(&mut self) {
        let delay = 500 + self.rng.below(6_000);
        self.at(delay, Happening::ChangeMasters);
        let leads = |master: &MasterNode| master.live.as_ref().is_some_and(|l| l.replica.broker().is_some());
        let Some(n) = self.masters.iter().position(leads) else { return };
        let now = self.master_now(n);
        let Some(live) = &mut self.masters[n].live else { return };
        let registry = live.replica.registry();
        let conf = live.core.status().conf;
        let masters = registry.masters().to_vec();
        let gone = masters.iter().filter(|m| m.leaves && conf.members().all(|id| id != m.id.0));
        let mut calls: Vec<Call> =
            gone.map(|m| Call::MasterNews(MasterNews::Left { master: m.id })).collect();
        if !self.calm {
            let new = (1..=self.masters.len() as u64).find(|id| !self.served.contains(id)).map(MasterId);
            let any = masters[self.rng.below(masters.len() as u64) as usize].id;
            let change = match new {
                Some(master) if self.rng.percent(60) => MasterChange::Add {
                    master,
                    address: address(master.0 as usize - 1),
                    nonce: [7; 16],
                    replaces: self.rng.percent(50).then_some(any),
                },
                _ => MasterChange::Remove { master: any },
            };
            let time = self.masters[n].live.as_ref().map_or(ClusterTime(0), |l| l.replica.registry().time());
            let call = AdminId { request: RequestId(u128::from(self.rng.draw())), time };
            calls.push(Call::ChangeMasters { call, change });
        }
        let Some(live) = &mut self.masters[n].live else { return };
        for call in calls {
            live.replica.on_call(&Sight::master(), None, call, now);
            live.is_unchecked = true;
        }
        self.pump(n);
    }

    /// Polls a master until it is quiet, doing what it says.
    fn pump(&mut self, n: usize) {
        loop {
            let now = self.now;
            let Some(live) = &mut self.masters[n].live else { return };
            live.core.advance_clock(now);
            let outputs = live.replica.take_outputs();
            if !outputs.is_empty() {
                self.perform_replica(n, outputs);
                continue;
            }
            let output = live.core.poll();
            live.is_unchecked |= !output.events.is_empty();
            if output.is_empty() {
                if std::mem::take(&mut live.is_unchecked) {
                    self.check_leader(n);
                }
                break;
            }
            self.perform_raft(n, output);
        }
        self.start_write(n);
        self.arm(n);
    }

    fn arm(&mut self, n: usize) {
        let life = self.masters[n].life;
        let offset = self.masters[n].offset;
        let now = self.now;
        let Some(live) = &mut self.masters[n].live else { return };
        let clock = Self::advance_timer(&mut live.clock_at, live.core.next_deadline_ms(), now);
        let due = live.replica.next_deadline().map(|due| due.saturating_sub(offset));
        let replica = Self::advance_timer(&mut live.replica_at, due, now);
        if let Some(delay) = clock {
            self.at(delay, Happening::Clock { master: n, life });
        }
        if let Some(delay) = replica {
            self.at(delay, Happening::Replica { master: n, life });
        }
    }

    fn perform_raft(&mut self, n: usize, output: Output) {
        let life = self.masters[n].life;
        for event in output.events {
            self.on_raft_event(n, event);
        }
        for (to, message) in output.messages {
            self.send_raft(n, to as usize - 1, message);
        }
        let live = self.masters[n].live.as_mut().expect("it was polled");
        live.waiting.extend(output.writes);
        for segments in output.release {
            live.store.unpin(&segments);
        }
        match output.fetch {
            None => {}
            Some(Fetch::Stop) => {
                let fetching = std::mem::take(&mut live.fetching);
                live.store.unpin(&fetching);
            }
            Some(Fetch::Start { from, snapshot }) => {
                live.store.snapshots().pin(&snapshot.segments);
                let older = std::mem::replace(&mut live.fetching, snapshot.segments.clone());
                live.store.unpin(&older);
                let delay = if self.calm { 20 } else { self.rng.below(2_000) };
                let fails = !self.calm && self.rng.percent(30);
                self.at(
                    delay,
                    Happening::Fetched { master: n, life, from, snapshot: Box::new(snapshot), fails },
                );
            }
        }
    }

    fn on_raft_event(&mut self, n: usize, event: Event) {
        let life = self.masters[n].life;
        let now = self.master_now(n);
        match event {
            Event::Role(role) => {
                if role.role == Role::Leader {
                    self.checker.on_leader(role.term, n, role.gate_open);
                }
                let live = self.masters[n].live.as_mut().expect("it was polled");
                live.replica.on_leader_address(role.leader.map(|id| address(id as usize - 1)));
                live.replica.on_role(role, now);
                if let Some(leader) = role.leader {
                    let epoch = Epoch { generation: 0, term: role.term };
                    self.tell_leader(n, leader as usize - 1, epoch);
                }
            }
            Event::Committed(entries) => {
                for entry in &entries {
                    let live = self.masters[n].live.as_mut().expect("it was polled");
                    live.replica.on_committed(std::slice::from_ref(entry), now);
                    let after = Rc::new(live.replica.registry().clone());
                    let before = std::mem::replace(&mut live.checked, after.clone());
                    self.on_applied(entry, &before, &after);
                }
                let live = self.masters[n].live.as_mut().expect("it was polled");
                if let Some(last) = entries.last() {
                    live.core.applied(last.index);
                }
            }
            Event::Proposal { tag, outcome } => {
                if outcome == Outcome::Failed {
                    self.checker.counts.failed += 1;
                }
                let live = self.masters[n].live.as_mut().expect("it was polled");
                live.replica.on_proposal(tag, outcome, now);
            }
            Event::Read { .. } => {}
            Event::Restore(snapshot) => {
                let live = self.masters[n].live.as_mut().expect("it was polled");
                let segments = snapshot.segments.iter().map(|segment| {
                    let bytes = live.store.snapshots().read(segment).expect("every segment is here");
                    proffer_wire::log::decode_segment(&bytes).expect("our own segments are good")
                });
                let registry =
                    Registry::from_image(segments.collect::<Vec<_>>()).expect("our own image is good");
                live.replica.on_restore(registry.clone());
                live.core.applied(snapshot.index);
                self.checker.counts.installs += 1;
                self.checker.replicas.check_restored(&registry);
                live.checked = Rc::new(registry);
            }
            Event::Members(_) => {}
            Event::Outdated { .. } => panic!("master {n} has lost what it had acknowledged"),
            Event::SnapshotWanted { .. } => {
                let delay = self.rng.below(300);
                self.at(delay, Happening::Image { master: n, life });
            }
        }
    }

    fn send_raft(&mut self, from: usize, to: usize, message: Bytes) {
        let copies = 1 + u64::from(self.rng.percent(self.weather.duplicates));
        for _ in 0..copies {
            if self.rng.percent(self.weather.loss) {
                continue;
            }
            let delay = self.delay();
            self.at(delay, Happening::Arrive { from, to, message: message.clone() });
        }
    }

    /// The log writer: takes all that waits, one append, one sync, some time later.
    fn start_write(&mut self, n: usize) {
        let MasterNode { live: Some(live), life, .. } = &mut self.masters[n] else { return };
        if !live.waiting.is_empty() && live.writing.is_empty() {
            live.writing = std::mem::take(&mut live.waiting).into();
            let (life, stall) = (*life, self.rng.percent(self.weather.stalls));
            let delay = if stall { self.rng.below(800) } else { self.rng.below(3) };
            self.at(delay, Happening::Written { master: n, life });
        }
    }

    pub(crate) fn fetched(&mut self, n: usize, life: u64, from: u64, snapshot: &Snapshot, fails: bool) {
        let source = self.masters[from as usize - 1].live.as_ref().map(|live| live.store.snapshots().clone());
        let Some(live) = self.live(n, life) else { return };
        if live.fetching != snapshot.segments {
            return;
        }
        let store = live.store.snapshots().clone();
        let get = |segment: &SegmentRef| {
            if store.has(segment) {
                return true;
            }
            let chunk = source.as_ref().and_then(|source| {
                source.read_chunk(segment.hash, 0, segment.bytes as usize).expect("reading has no faults")
            });
            chunk.is_some_and(|bytes| {
                store.extend_partial(segment.hash, 0, &bytes).is_ok()
                    && store.finish_partial(segment).unwrap_or(false)
            })
        };
        if !fails && snapshot.segments.iter().all(get) {
            live.core.snapshot_fetched(snapshot.index, snapshot.term);
        } else {
            live.core.snapshot_progress();
            live.core.snapshot_failed(snapshot.index, snapshot.term);
        }
        self.pump(n);
    }

    fn perform_replica(&mut self, n: usize, outputs: Vec<ReplicaOutput>) {
        for output in outputs {
            let live = self.masters[n].live.as_mut().expect("it was polled");
            match output {
                ReplicaOutput::Propose { term, tag, data } => live.core.propose(term, vec![(tag, data)]),
                ReplicaOutput::Leads { epoch } => live.epoch = epoch,
                ReplicaOutput::Masters { masters, .. } => {
                    let stay = masters.iter().filter(|master| !master.leaves).map(|master| master.id.0);
                    live.core.set_members(stay.collect());
                }
                // Nobody here watches what is told of the log.
                ReplicaOutput::Told { .. }
                | ReplicaOutput::Access { .. }
                | ReplicaOutput::Audited(_)
                | ReplicaOutput::Follows => {}
                ReplicaOutput::Fatal { message } => panic!("master {n}: {message}"),
                ReplicaOutput::Effect(effect) => self.effect(n, effect),
            }
        }
    }

    fn effect(&mut self, n: usize, effect: Effect) {
        let live = self.masters[n].live.as_mut().expect("it was polled");
        let leader = live.replica.leader_address().map(str::to_owned);
        match effect {
            Effect::Propose { .. } => unreachable!("the replica makes entries of proposals"),
            Effect::Answer { reply, result } => {
                if let Some((framework, life, asked)) = live.replies.remove(&reply) {
                    self.answer(framework, life, asked, result);
                }
            }
            Effect::ToAgent { connection, order } => {
                let epoch = live.epoch;
                self.send_down(connection.0, Down::Orders { epoch, orders: vec![order] });
            }
            Effect::Deliver { reply, connection, order } => {
                let epoch = live.epoch;
                let index = live.replica.registry().applied();
                let asked = reply.and_then(|reply| live.replies.remove(&reply));
                self.send_down(connection.0, Down::Orders { epoch, orders: vec![order] });
                if let Some((framework, life, asked)) = asked {
                    self.answer(framework, life, asked, Ok(Reply::Done { index }));
                }
            }
            Effect::ToFramework { connection, event } => self.tell_framework(n, connection, event),
            Effect::Close { connection, end } => self.master_closes(connection.0, end, leader),
            Effect::Alarm { message } => panic!("master {n}: alarm: {message}"),
        }
    }

    fn answer(
        &mut self,
        framework: usize,
        life: u64,
        asked: frameworks::Asked,
        result: Result<Reply, Refused>,
    ) {
        if let Ok(reply) = &result {
            self.checker.on_answer(reply);
        }
        let delay = self.delay();
        let reply = Box::new(SentReply::new(asked, result));
        self.at(delay, Happening::FrameworkReply { framework, life, reply });
    }

    fn tell_framework(&mut self, n: usize, connection: ConnectionId, event: FrameworkEvent) {
        let live = self.masters[n].live.as_ref().expect("it was polled");
        let heard = super::protocol::heard(event, live.replica.registry(), live.epoch);
        let is_framework =
            self.links.get(&connection.0).is_some_and(|l| matches!(l.client, Client::Framework { .. }));
        if is_framework && !heard.is_empty() {
            self.send_down(connection.0, Down::Heard(heard));
        }
    }
}
