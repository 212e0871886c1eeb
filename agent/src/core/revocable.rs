//! Oversubscription: reports the estimate of idle resources, and evicts revocable tasks.

use std::collections::BTreeMap;

use proffer_types::event::AgentReport;
use proffer_types::task::KillOrder;
use proffer_types::{LaunchId, Reason, features};

use super::idle::{self, Amount, History, NodeMemory, Oversubscription, Owner, Sample};
use super::task::Task;
use super::{Core, Effect, Phase, Record};

/// The estimate is repeated this often, because the leader discards it whenever it pauses the agent's offers.
const REPEAT_MS: u64 = 10_000;
/// In between, it is reported only if it has changed by more than one part in so many.
const CHANGE_PARTS: u64 = 16;
/// The longest grace period of an eviction.
const GRACE_MAX_MS: u64 = 10_000;

/// Why a task is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Eviction {
    Cpu,
    Memory,
    Pressure,
    Disabled,
    /// The checkpoint keeps the kill order, but not its cause.
    Restored,
}

impl Eviction {
    pub(super) fn message(self) -> &'static str {
        match self {
            Self::Cpu => "the owners of its revocable CPU need it back",
            Self::Memory => "the owners of its revocable memory need it back",
            Self::Pressure => "the node is running out of memory",
            Self::Disabled => "the agent no longer oversubscribes",
            Self::Restored => "its revocable resources were taken back",
        }
    }

    /// A task that only competes for CPU can take its time, because it has the lowest weight.
    fn grace_max_ms(self) -> u64 {
        match self {
            Self::Cpu | Self::Disabled | Self::Restored => GRACE_MAX_MS,
            Self::Memory => 1_000,
            Self::Pressure => 0,
        }
    }

    /// Recognizes an eviction in the checkpoint: the masters number their orders from 1.
    pub(super) fn of_order(order: KillOrder) -> Option<Self> {
        (order.agent_seq == 0 && order.reason == Reason::KilledByOperator).then_some(Self::Restored)
    }
}

/// What the agent remembers for oversubscription. None of it is checkpointed.
#[derive(Clone, Debug, Default)]
pub(super) struct Lending {
    histories: BTreeMap<LaunchId, History>,
    /// The last estimate that was sent in this session, and when.
    pub(super) reported: Option<(Amount, u64)>,
    evictions: BTreeMap<Eviction, u64>,
}

/// Launches that can only be evicted together: a task, a group, or an executor with its tasks.
#[derive(Default)]
struct Unit {
    launches: Vec<LaunchId>,
    revocable: Amount,
    memory_used: u64,
    /// Whether it is being killed already, and at least as fast as an eviction would.
    is_leaving: bool,
}

impl Core {
    /// Takes a measurement of all containers. Evicts what no longer fits, and reports the new estimate.
    pub fn on_usage(&mut self, settings: Oversubscription, samples: &[Sample], node: NodeMemory) {
        let mut histories = BTreeMap::new();
        for &sample in samples {
            let mut history =
                self.lending.histories.remove(&sample.launch).unwrap_or_else(|| History::new(sample));
            history.add(sample, settings.window_ms);
            histories.insert(sample.launch, history);
        }
        self.lending.histories = histories;
        let (owners, borrowed) = self.owners();
        let room = idle::room(Amount::of(&self.info.resources).minus(borrowed), &owners, settings);
        let estimate = idle::estimate(&owners, settings);
        let shortage = node.shortage();
        self.evict_beyond(room, shortage);
        let is_unfit = shortage > 0 || self.problem.is_some();
        self.report_estimate(if is_unfit { Amount::default() } else { estimate });
    }

    /// The number of evictions since the agent started, by cause.
    pub fn evictions(&self) -> BTreeMap<String, u64> {
        use Eviction::{Cpu, Disabled, Memory, Pressure};
        let causes = [(Cpu, "cpu"), (Memory, "memory"), (Pressure, "pressure"), (Disabled, "disabled")];
        causes
            .map(|(cause, name)| (name.to_owned(), self.lending.evictions.get(&cause).copied().unwrap_or(0)))
            .into()
    }

    /// Evicts all revocable tasks if the agent was restarted without oversubscription: nothing would protect the owners.
    pub(super) fn evict_if_disabled(&mut self) {
        if !self.info.features.contains(features::REVOCABLE) {
            self.units().into_values().for_each(|unit| self.evict(&unit.launches, Eviction::Disabled));
        }
    }

    fn live(&self) -> impl Iterator<Item = (LaunchId, &Task)> {
        self.held.iter().filter(|(_, task)| task.phase != Phase::Ended).map(|(launch, task)| (*launch, task))
    }

    /// The containers that lend, and the regular resources of revocable ones, which are not lent again.
    fn owners(&self) -> (Vec<Owner<'_>>, Amount) {
        let mut allocated: BTreeMap<LaunchId, Amount> = BTreeMap::new();
        let mut borrowed = Amount::default();
        for (launch, task) in self.live() {
            let Some(order) = &task.order else { continue };
            let sum = match order.resources.has_revocable() {
                true => &mut borrowed,
                false => allocated.entry(task.executor().unwrap_or(launch)).or_default(),
            };
            *sum = sum.plus(Amount::of(&order.resources.without_revocable()));
        }
        let owner = |(launch, allocated)| Owner { allocated, history: self.lending.histories.get(&launch) };
        (allocated.into_iter().map(owner).collect(), borrowed)
    }

    fn units(&self) -> BTreeMap<LaunchId, Unit> {
        let mut units: BTreeMap<LaunchId, Unit> = BTreeMap::new();
        for (launch, task) in self.live() {
            let Some(order) = task.order.as_ref().filter(|order| order.resources.has_revocable()) else {
                continue;
            };
            let first = task.executor().or_else(|| task.group().map(|group| group.first)).unwrap_or(launch);
            let unit = units.entry(first).or_insert_with(|| Unit { is_leaving: true, ..Unit::default() });
            let used = self.lending.histories.get(&launch).map_or(0, |history| history.last.memory_bytes);
            let burst =
                Amount { cpus_milli: 0, memory_bytes: used.saturating_sub(order.resources.memory_bytes()) };
            unit.launches.push(launch);
            unit.revocable = unit.revocable.plus(Amount::of(&order.resources.revocable_part()));
            // An executor's memory includes that of its tasks, so it is not a burst.
            if !task.is_executor() {
                unit.revocable = unit.revocable.plus(burst);
            }
            unit.memory_used += used;
            unit.is_leaving &= task.kill.is_some_and(|kill| kill.grace_ms <= GRACE_MAX_MS);
        }
        units
    }

    /// Evicts until revocable tasks hold no more than `room`, and `shortage` bytes of the node's memory are freed.
    fn evict_beyond(&mut self, room: Amount, shortage: u64) {
        let mut staying = self.units();
        let leaving: u64 =
            staying.extract_if(.., |_, unit| unit.is_leaving).map(|(_, unit)| unit.memory_used).sum();
        let memory = |memory_bytes| Amount { cpus_milli: 0, memory_bytes };
        let candidates: Vec<_> =
            staying.iter().map(|(first, unit)| (*first, memory(unit.memory_used))).collect();
        for first in idle::victims(&candidates, memory(shortage.saturating_sub(leaving))) {
            let unit = staying.remove(&first).unwrap_or_default();
            self.evict(&unit.launches, Eviction::Pressure);
        }
        let candidates: Vec<_> = staying.iter().map(|(first, unit)| (*first, unit.revocable)).collect();
        let excess = candidates.iter().fold(Amount::default(), |sum, (_, held)| sum.plus(*held)).minus(room);
        let cause = if excess.memory_bytes > 0 { Eviction::Memory } else { Eviction::Cpu };
        for first in idle::victims(&candidates, excess) {
            self.evict(&staying[&first].launches, cause);
        }
    }

    fn evict(&mut self, launches: &[LaunchId], cause: Eviction) {
        // An executor has the lowest id, and is killed after its tasks.
        for &launch in launches.iter().rev() {
            let Some(task) = self.held.get_mut(&launch) else { continue };
            let grace_ms =
                task.order.as_ref().map_or(0, |order| order.spec.kill_grace_ms).min(cause.grace_max_ms());
            // A task that is being killed already keeps its reason, and only gets less time.
            let agent_seq = task.kill.map_or(0, |kill| kill.agent_seq);
            let is_first = task.kill.is_none();
            let kill = KillOrder { grace_ms, agent_seq, reason: Reason::KilledByOperator };
            let Some(order) = task.accept_kill(kill) else { continue };
            if is_first {
                task.eviction = Some(cause);
                *self.lending.evictions.entry(cause).or_default() += 1;
            }
            self.effects.push(Effect::Checkpoint(Record::Kill { launch, order }));
            self.enforce_kill(launch);
        }
    }

    fn report_estimate(&mut self, exact: Amount) {
        let estimate =
            Amount { cpus_milli: exact.cpus_milli / 10 * 10, memory_bytes: exact.memory_bytes >> 20 << 20 };
        let is_news = self.lending.reported.is_none_or(|(sent, at_ms)| {
            let differs = |sent: u64, now: u64| sent.abs_diff(now) > sent / CHANGE_PARTS;
            differs(sent.cpus_milli, estimate.cpus_milli)
                || differs(sent.memory_bytes, estimate.memory_bytes)
                || self.now_ms >= at_ms + REPEAT_MS
        });
        if is_news && self.session_epoch().is_some() {
            self.lending.reported = Some((estimate, self.now_ms));
            self.send(AgentReport::Revocable {
                cpus_milli: estimate.cpus_milli,
                memory_bytes: estimate.memory_bytes,
            });
        }
    }
}
