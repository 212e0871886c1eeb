//! Timers, and what happens when they fire.

use proffer_registry::Registry;
use proffer_types::command::{Command, CompletionReason};
use proffer_types::event::{AgentOrder, FrameworkEvent, StreamEnd};
use proffer_types::maintenance::{AfterDrain, Drain};
use proffer_types::{
    AgentId, AgentService, AgentState, Caller, ClusterTime, FrameworkId, FrameworkState, LaunchId, OfferId,
    limits,
};

use crate::frameworks::GONE;
use crate::{Broker, Effect, Then, Waiting};

/// The most updates that are repeated to one framework per second. The rest follows in later seconds, so that a
/// framework that returns is not flooded.
const REPEATS_AT_ONCE: usize = 512;

/// The most agents that are pinged at once. Their responses delay other calls by some milliseconds.
const PINGS_AT_ONCE: usize = 100;

/// Delay before a decision or proposal is tried again (milliseconds).
pub(crate) const AGAIN_MS: u64 = 1_000;

/// A timer. Whether it still applies is checked when it fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A framework that counts as connected, such as one of the previous leader, has not reconnected.
    Reconnect(FrameworkId),
    /// A framework's failover timeout ends.
    Complete(FrameworkId),
    /// An offer was not answered.
    Offer(OfferId),
    /// A framework may have stopped working through its offers.
    Queue(FrameworkId),
    /// A framework that does not answer is tried again.
    Trial(FrameworkId),
    /// A status was not acknowledged.
    Retry(LaunchId),
    /// An agent has been silent.
    Silence(AgentId),
    /// Look for suspect agents, and for settings to import.
    Probe,
    /// A missing agent's tasks stop counting towards limits.
    Discount(AgentId),
    /// An agent has been unreachable for too long.
    Expiry(AgentId),
    /// An attached agent has not answered, while a second one with its identity waits.
    Newcomer(AgentId),
    /// Something that was decided or planned for an agent is due.
    Service(AgentId),
    /// The next plan of preemption is due.
    Preemption,
    /// Send pings to agents and heartbeats to frameworks.
    Heartbeat,
    /// Continue the pings of a heartbeat, from this agent on.
    Pings(AgentId),
    /// Commit the cluster time, if no other entry has.
    Tick,
}

/// When to repeat a launch's unacknowledged statuses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retry {
    pub(crate) due: u64,
    /// The delay before the repetition after that.
    pub(crate) pause: u64,
}

impl Broker {
    /// When [`Self::on_time`] must be called next, in cluster time.
    pub fn next_deadline(&self) -> Option<ClusterTime> {
        let timer = self.timers.first().map(|(due, _)| *due);
        let offers =
            self.allocator.next_wakeup_ms().into_iter().chain(self.revocable.allocator.next_wakeup_ms());
        timer.into_iter().chain(offers).chain(self.next_recall()).min().map(ClusterTime)
    }

    /// Runs the timers that are due, then makes offers.
    pub fn on_time(&mut self, registry: &Registry, now: ClusterTime) {
        self.advance(now);
        let mut repeats = std::collections::BTreeMap::new();
        while let Some(&(due, timer)) = self.timers.first().filter(|(due, _)| *due <= self.now) {
            self.timers.remove(&(due, timer));
            self.on_timer(registry, due, timer, &mut repeats);
        }
        self.recall_wanted();
        self.make_offers(registry);
    }

    /// Sets a timer. `u64::MAX` means never: a framework that ends with its tasks has no deadline.
    pub(crate) fn at(&mut self, due: u64, timer: Timer) {
        if due < u64::MAX {
            self.timers.insert((due, timer));
        }
    }

    fn on_timer(
        &mut self,
        registry: &Registry,
        due: u64,
        timer: Timer,
        repeats: &mut std::collections::BTreeMap<FrameworkId, usize>,
    ) {
        match timer {
            Timer::Reconnect(framework) => self.give_up_on(registry, framework),
            Timer::Complete(framework) => self.complete_overdue(registry, framework),
            Timer::Offer(offer) => self.offer_is_due(offer),
            Timer::Queue(framework) => self.queue_is_due(framework),
            Timer::Trial(framework) => self.trial_is_due(framework),
            Timer::Retry(launch) => self.repeat_statuses(registry, due, launch, repeats),
            Timer::Silence(agent) => self.check_silence(registry, agent),
            Timer::Probe => {
                self.probe(registry);
                self.import_settings(registry);
            }
            Timer::Discount(agent) => self.discount(registry, agent),
            Timer::Expiry(agent) => self.remove_expired(registry, agent),
            Timer::Newcomer(agent) => self.admit_newcomer(registry, agent),
            Timer::Service(agent) => self.service_is_due(registry, agent),
            Timer::Preemption => self.preemption_is_due(registry),
            Timer::Heartbeat => self.beat(),
            Timer::Pings(first) => self.ping_from(due, first),
            Timer::Tick => {
                let due = self.last_applied_ms + limits::TICK_MS;
                if due > self.now {
                    return self.at(due, Timer::Tick);
                }
                let again = self.now + limits::TICK_MS;
                self.propose_own(Command::Tick, Timer::Tick);
                self.at(again, Timer::Tick);
            }
        }
    }

    /// Proposes a command for which no caller waits. If it is lost, the timer `again` runs again.
    pub(crate) fn propose_own(&mut self, command: Command, again: Timer) {
        let waiting = Waiting { replies: Vec::new(), then: Then::Own { again } };
        self.propose(Caller::master(), command, waiting);
    }

    /// Disconnects a framework that counts as connected but has no stream. This waits while a Subscribe is on its way:
    /// otherwise the Disconnect could apply to the new stream.
    pub(crate) fn give_up_on(&mut self, registry: &Registry, framework: FrameworkId) {
        let Some(record) = registry.framework(framework) else { return };
        if record.state != FrameworkState::Connected || self.subscribers.contains_key(&framework) {
            return;
        }
        let subscribes = self.waiting.values().any(|waiting| match &waiting.then {
            Then::Subscribe { framework: whose, origin, connection, .. } => {
                let same = whose.map_or(*origin == record.origin, |whose| whose == framework);
                same && *connection != GONE
            }
            _ => false,
        });
        let again = Timer::Reconnect(framework);
        if subscribes {
            return self.at(self.now + AGAIN_MS, again);
        }
        if let Some(&until) = self.spared_until.get(&framework).filter(|until| **until > self.now) {
            return self.at(until, again);
        }
        self.propose_own(Command::Disconnect { framework, session: record.session }, again);
    }

    fn complete_overdue(&mut self, registry: &Registry, framework: FrameworkId) {
        let Some(record) = registry.framework(framework) else { return };
        let FrameworkState::Disconnected { deadline } = record.state else { return };
        if deadline.0 > self.now {
            return self.at(deadline.0, Timer::Complete(framework));
        }
        let command = Command::Complete {
            framework,
            session: record.session,
            reason: CompletionReason::FailoverTimeout,
        };
        self.propose_own(command, Timer::Complete(framework));
    }

    fn repeat_statuses(
        &mut self,
        registry: &Registry,
        due: u64,
        launch: LaunchId,
        repeats: &mut std::collections::BTreeMap<FrameworkId, usize>,
    ) {
        let Some(retry) = self.retries.get(&launch).copied().filter(|retry| retry.due == due) else { return };
        let Some(task) = registry.task(launch).filter(|task| !task.pending.is_empty()) else {
            self.retries.remove(&launch);
            return;
        };
        let Some(connection) = self.subscribers.get(&task.framework).map(|s| s.connection) else {
            self.retries.remove(&launch);
            return;
        };
        let before = repeats.entry(task.framework).or_default();
        let seconds = (*before / REPEATS_AT_ONCE) as u64;
        *before += task.pending.len();
        if seconds > 0 {
            return self.arm_retry(launch, seconds * 1_000, retry.pause);
        }
        for status in task.pending.clone() {
            self.send_update(connection, task, status);
        }
        let pause = (retry.pause * 2).min(limits::UPDATE_RETRY_MAX_MS);
        self.arm_retry(launch, retry.pause, pause);
    }

    /// Repeats a launch's unacknowledged statuses after `wait` milliseconds, and then after `pause`.
    pub(crate) fn arm_retry(&mut self, launch: LaunchId, wait: u64, pause: u64) {
        let due = self.now + wait;
        if let Some(before) = self.retries.insert(launch, Retry { due, pause }) {
            self.timers.remove(&(before.due, Timer::Retry(launch)));
        }
        self.at(due, Timer::Retry(launch));
    }

    pub(crate) fn disarm_retry(&mut self, launch: LaunchId) {
        if let Some(before) = self.retries.remove(&launch) {
            self.timers.remove(&(before.due, Timer::Retry(launch)));
        }
    }

    fn check_silence(&mut self, registry: &Registry, agent: AgentId) {
        let Some(session) = self.agents.get(&agent) else { return };
        let due = session.heard_at + self.settings.agent_silence_ms();
        if due > self.now {
            return self.at(due, Timer::Silence(agent));
        }
        if let Some(connection) = session.open_connection() {
            self.effects.push(Effect::Close { connection, end: StreamEnd::Silent });
            self.drop_agent_connection(registry, connection);
        }
        if let Some(record) = registry.agent(agent).filter(|record| record.is_reachable()) {
            let command = Command::MarkUnreachable { agent, attachment: record.attachment };
            self.propose_own(command, Timer::Silence(agent));
        }
    }

    pub(crate) fn arm_expiry(&mut self, registry: &Registry, agent: AgentId, since: ClusterTime) {
        if let Some(patience) = self.patience_ms(registry, agent) {
            self.at(since.plus_ms(patience).0, Timer::Expiry(agent));
        }
    }

    /// How long an agent may be unreachable before it is removed; `None` for ever.
    fn patience_ms(&self, registry: &Registry, agent: AgentId) -> Option<u64> {
        // It may hold volumes that were lost from the records in a restore.
        if registry.agent(agent).is_some_and(|record| record.claims.unreported) {
            return None;
        }
        let service = registry.agent(agent).map(|record| record.service);
        if let Some(AgentService::Drained(Drain { then: AfterDrain::Remove, .. })) = service {
            return Some(0);
        }
        // No timeout gives up a volume.
        let has_volumes = registry.volumes_on(agent).next().is_some();
        Some(self.settings.agent_expiry_ms).filter(|ms| *ms > 0 && !has_volumes)
    }

    fn remove_expired(&mut self, registry: &Registry, agent: AgentId) {
        let Some(AgentState::Unreachable { since }) = registry.agent(agent).map(|record| record.state) else {
            return;
        };
        let patience = self.patience_ms(registry, agent);
        if patience.is_some_and(|patience| since.plus_ms(patience).0 <= self.now) {
            self.propose_own(Command::RemoveAgent { agent }, Timer::Expiry(agent));
        }
    }

    fn beat(&mut self) {
        for subscriber in self.subscribers.values() {
            let connection = subscriber.connection;
            self.effects.push(Effect::ToFramework { connection, event: FrameworkEvent::Heartbeat });
        }
        self.ping_from(self.now, AgentId(0));
        self.at(self.now + self.settings.heartbeat_ms, Timer::Heartbeat);
    }

    /// Pings a batch of agents and schedules the next, so that all are pinged within half a heartbeat period. A batch is
    /// scheduled from when the last was `due`, so that delays do not add up.
    fn ping_from(&mut self, due: u64, first: AgentId) {
        let pause_ms =
            self.settings.heartbeat_ms / 2 / self.agents.len().div_ceil(PINGS_AT_ONCE).max(1) as u64;
        let mut agents = self.agents.range_mut(first..);
        for (_, session) in agents.by_ref().take(PINGS_AT_ONCE) {
            if let Some(connection) = session.open_connection() {
                session.pings += 1;
                self.effects
                    .push(Effect::ToAgent { connection, order: AgentOrder::Ping { n: session.pings } });
            }
        }
        if let Some((&next, _)) = agents.next() {
            self.at(due + pause_ms, Timer::Pings(next));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proffer_registry::Change;
    use proffer_types::call::ConnectionId;
    use proffer_types::command::{AcceptPart, CallId, Entry, Launch, Operation};
    use proffer_types::record::{Status, TaskSpec};
    use proffer_types::{
        AgentInfo, BootId, Epoch, FrameworkInfo, Reason, RequestId, Resources, Role, Source, TaskId,
        TaskLaunch, TaskState,
    };

    use super::*;
    use crate::Settings;

    fn apply(registry: &mut Registry, command: Command) -> Vec<Change> {
        let (time, caller) = (ClusterTime(0), Caller::anonymous());
        registry.apply(registry.applied() + 1, 1, &Entry { term: 1, time, wall_ms: 1, caller, command })
    }

    /// A framework with this many tasks, each with an unacknowledged status.
    fn unacknowledged(tasks: usize) -> (Registry, FrameworkId) {
        let mut registry = Registry::new();
        let resources = Resources::parse("cpus:1000").expect("resources");
        let info = AgentInfo { resources: resources.clone(), ..AgentInfo::default() };
        apply(&mut registry, Command::RegisterAgent { instance: RequestId(1), info, boot_id: BootId(1) });
        let info = FrameworkInfo { roles: vec![Role::star()], ..FrameworkInfo::default() };
        apply(&mut registry, Command::OpenSession { framework: None, origin: RequestId(2), info });
        let agent = registry.agents().next().expect("an agent").id;
        let (framework, session) = registry.frameworks().map(|f| (f.id, f.session)).next().expect("one");
        let spec = TaskSpec {
            argv: vec!["true".into()],
            resources: Resources::parse("cpus:0.1").expect("resources"),
            ..TaskSpec::default()
        };
        let task = |n: usize| TaskLaunch {
            task_id: TaskId::new(&n.to_string()).expect("a name"),
            name: String::new(),
            env: Default::default(),
            array: None,
        };
        let launch = Launch { spec: Arc::new(spec), tasks: (0..tasks).map(|n| Ok(task(n))).collect() };
        let operations = vec![Operation::Launch(launch)];
        let part = AcceptPart { agent, role: Role::star(), offered: resources, operations };
        let call = CallId { framework, session, seq: 1, done_below: 0, content: 1 };
        apply(&mut registry, Command::Accept { call, atomic: false, parts: vec![part] });
        let running = Status { task_seq: 1, ..Status::new(TaskState::Running, Reason::None, Source::Agent) };
        let statuses = registry.tasks().map(|task| (task.launch_id, running.clone())).collect();
        let attachment = registry.agent(agent).expect("an agent").attachment;
        apply(&mut registry, Command::Statuses { agent, attachment, statuses });
        assert_eq!(registry.tasks().filter(|task| task.pending.len() == 1).count(), tasks);
        (registry, framework)
    }

    #[test]
    fn what_is_repeated_later_is_put_off_once() {
        let rounds = 8;
        let (registry, framework) = unacknowledged(rounds * REPEATS_AT_ONCE);
        let epoch = Epoch { generation: 0, term: 1 };
        let mut broker = Broker::begin(Settings::default(), epoch, 0, ClusterTime(0), &registry);
        let session = registry.framework(framework).expect("it is there").session;
        broker.open_stream(&registry, framework, session, ConnectionId(1), &Default::default());
        for round in 0..rounds as u64 {
            broker.take_effects();
            let now = limits::UPDATE_RETRY_MIN_MS + 1_000 * round;
            broker.on_time(&registry, ClusterTime(now));
            let updates = broker.take_effects().into_iter().filter(|effect| {
                matches!(effect, Effect::ToFramework { event: FrameworkEvent::Update(_), .. })
            });
            assert_eq!(updates.count(), REPEATS_AT_ONCE);
            let next = broker.retries.values().filter(|retry| retry.due == now + 1_000).count();
            let last = round + 1 == rounds as u64;
            assert_eq!(next, if last { 0 } else { REPEATS_AT_ONCE });
        }
    }
}
