//! Sessions of agents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_allocator::Event;
use proffer_registry::{Change, Order, Registry};
use proffer_types::access::KeyId;
use proffer_types::agent::Contact;
use proffer_types::call::ConnectionId;
use proffer_types::command::{Attach, Command, Held};
use proffer_types::event::{ALL_SEEN, AgentOrder, AgentRefusal, FrameworkEvent, Hello, StreamEnd, grouped};
use proffer_types::record::{ExecutorSpec, LaunchOrder, Task, TaskSpec};
use proffer_types::{AgentId, Caller, ClusterTime, FrameworkId, LaunchId};

use crate::timers::Timer;
use crate::{Broker, Effect, Peer, Then, Waiting};

/// How many agents may reconnect per second after a failover. It determines the spread that they are given.
const REATTACH_PER_SECOND: u64 = 8_000;
/// The longest spread (milliseconds).
const REATTACH_SPREAD_MAX_MS: u64 = 10_000;
/// How long an attached agent may take to answer a ping when a second one says hello with its identity (milliseconds).
/// The second one waits for twice as long.
const ANSWER_MS: u64 = 5_000;
/// An agent with a new boot id waits until the known one has been detached for this long, or this leader has led for
/// this long (milliseconds). An agent that restarts or looks for the new leader is back by then. A reboot takes longer.
const ABSENCE_MS: u64 = 3_000;

/// Agents wait a random time up to this before they connect to a new leader (milliseconds).
pub fn reattach_spread_ms(registry: &Registry) -> u64 {
    (registry.agents_len() as u64 * 1_000 / REATTACH_PER_SECOND).min(REATTACH_SPREAD_MAX_MS)
}

/// An agent as this leader sees it.
#[derive(Clone, Debug)]
pub(crate) struct AgentSession {
    /// The time of its last message, or of the start of this leadership.
    pub(crate) heard_at: u64,
    /// Pings sent to it.
    pub(crate) pings: u64,
    /// The agents that have reported, during its present silence, that their nodes cannot reach its node.
    pub(crate) lost_by: BTreeSet<AgentId>,
    /// The agents whose nodes it cannot reach although they respond to this leader, and since when.
    pub(crate) broken_paths: BTreeMap<AgentId, u64>,
    connection: Option<ConnectionId>,
    /// Its current attachment; `None` until the session is open.
    attachment: Option<u64>,
    /// Launches that it must still clean up. Until then its resources are not offered.
    cleaning: BTreeSet<LaunchId>,
    /// It, or the cluster, has lost records, so it knows nothing of tasks that it was sent.
    pub(crate) forgetful: bool,
    /// When it was detached, or this leader began.
    absent_since: u64,
    /// A second connection with this agent's identity.
    newcomer: Option<Newcomer>,
}

/// A connection that said hello with the identity of an agent that is attached, or was a moment ago. It is the same
/// agent after a restart, or a copy: a cloned machine, or a copied work directory. Its hello stays in
/// [`Broker::greeting`] until that is decided.
#[derive(Clone, Debug)]
struct Newcomer {
    connection: ConnectionId,
    caller: Caller,
    /// The number of the ping that the attached agent must answer; 0 if no agent is attached.
    ping: u64,
    /// Then it is accepted.
    until: u64,
}

impl AgentSession {
    pub(crate) fn absent(now: u64) -> Self {
        Self {
            heard_at: now,
            lost_by: BTreeSet::new(),
            broken_paths: BTreeMap::new(),
            pings: 0,
            connection: None,
            attachment: None,
            cleaning: BTreeSet::new(),
            forgetful: false,
            absent_since: now,
            newcomer: None,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.attachment.is_some() && self.connection.is_some()
    }

    /// Whether nothing is left on it that it was told to forget.
    pub(crate) fn is_clean(&self) -> bool {
        self.cleaning.is_empty()
    }

    pub(crate) fn open_connection(&self) -> Option<ConnectionId> {
        self.connection.filter(|_| self.attachment.is_some())
    }
}

/// The result of an agent's attachment.
pub(crate) struct Attached<'a> {
    pub(crate) agent: AgentId,
    pub(crate) attachment: u64,
    pub(crate) forget: &'a [LaunchId],
    pub(crate) confirm: &'a [(LaunchId, u32)],
    pub(crate) info_changed: bool,
}

impl Broker {
    pub(crate) fn agent_hello(
        &mut self,
        registry: &Registry,
        caller: Caller,
        connection: ConnectionId,
        mut hello: Box<Hello>,
    ) {
        // This comes first because epochs of two clusters cannot be compared.
        if hello.cluster.is_some() && hello.cluster != registry.cluster() {
            return self.refuse_agent(connection, AgentRefusal::WrongCluster);
        }
        if hello.epoch_seen > self.epoch {
            // The agent has followed a later leader than this one.
            return self.effects.push(Effect::Close { connection, end: StreamEnd::NotLeader });
        }
        if crate::rights::hold_back_agent(registry.level(), &mut hello.info) {
            self.held_back.insert(connection);
        }
        let Some(agent) = hello.agent else {
            let waiting = Waiting { replies: Vec::new(), then: Then::Agent { connection } };
            let command = Command::RegisterAgent {
                instance: hello.instance,
                info: hello.info.clone(),
                boot_id: hello.boot_id,
            };
            self.greeting.insert(connection, hello);
            self.propose(caller, command, waiting);
            return;
        };
        let Some(record) = registry.agent(agent) else {
            return self.refuse_agent(connection, AgentRefusal::UnknownAgent);
        };
        // This comes before the session of the known agent is closed for the new one.
        if record.instance != hello.instance || !registry.access().may_be(&caller, agent) {
            return self.refuse_agent(connection, AgentRefusal::WrongInstance);
        }
        // After a disaster the log may have lost what this agent was sent last.
        let recovered =
            hello.epoch_seen.generation < self.epoch.generation && hello.last_seq > record.last_seq;
        let forgetful = hello.last_seq == ALL_SEEN || recovered;
        if forgetful {
            hello.last_seq = record.last_seq;
        }
        if let Some(session) = self.agents.get_mut(&agent) {
            session.forgetful = forgetful;
        }
        let rebooted = record.is_reachable() && record.boot_id != hello.boot_id;
        self.greeting.insert(connection, hello);
        if !self.has_to_wait(registry, &caller, agent, connection, rebooted) {
            self.open_agent(registry, caller, agent, connection);
        }
    }

    /// Whether an agent that said hello must wait, because another one with its identity is attached or may be about to
    /// return. Sends the attached one a ping.
    fn has_to_wait(
        &mut self,
        registry: &Registry,
        caller: &Caller,
        agent: AgentId,
        connection: ConnectionId,
        rebooted: bool,
    ) -> bool {
        let Some(session) = self.agents.get_mut(&agent) else { return false };
        let other = session.connection.filter(|other| *other != connection);
        let (ping, until) = match other {
            Some(attached) if session.attachment.is_some() => {
                session.pings += 1;
                let order = AgentOrder::Ping { n: session.pings };
                self.effects.push(Effect::ToAgent { connection: attached, order });
                (session.pings, self.now + ANSWER_MS)
            }
            // The other one can be sent a ping once it is attached.
            Some(_) if rebooted => (0, self.now + ABSENCE_MS),
            None if rebooted && self.now < session.absent_since + ABSENCE_MS => {
                (0, session.absent_since + ABSENCE_MS)
            }
            _ => return false,
        };
        let newcomer = Newcomer { connection, caller: caller.clone(), ping, until };
        let before = session.newcomer.replace(newcomer).map(|before| before.connection);
        self.at(until, Timer::Newcomer(agent));
        if let Some(before) = before.filter(|before| *before != connection) {
            self.send_away(registry, before);
        }
        true
    }

    /// An agent answered a ping. If another connection with its identity waits, that one is refused as a copy.
    pub(crate) fn agent_answered(&mut self, registry: &Registry, connection: ConnectionId, ping: u64) {
        self.heard(connection);
        let Some((agent, _)) = self.agent_of(connection) else { return };
        let Some(session) = self.agents.get_mut(&agent) else { return };
        let Some(copy) = session.newcomer.take_if(|newcomer| newcomer.ping > 0 && ping >= newcomer.ping)
        else {
            return;
        };
        if self.greeting.remove(&copy.connection).is_some() {
            let host = registry.agent(agent).map(|record| record.info.hostname.clone()).unwrap_or_default();
            let host = if host.is_empty() { "without a name".to_owned() } else { host };
            self.refuse_agent(copy.connection, AgentRefusal::Duplicate { host });
        }
    }

    /// Accepts a newcomer whose time has come: the attached agent has not answered.
    pub(crate) fn admit_newcomer(&mut self, registry: &Registry, agent: AgentId) {
        let now = self.now;
        let Some(session) = self.agents.get_mut(&agent) else { return };
        let Some(newcomer) = session.newcomer.take_if(|newcomer| newcomer.until <= now) else { return };
        let Newcomer { connection, caller, ping, .. } = newcomer;
        // It may have left. If it waited for the known agent to return, that may be attached now and can be sent a
        // ping.
        if self.greeting.contains_key(&connection)
            && (ping > 0 || !self.has_to_wait(registry, &caller, agent, connection, true))
        {
            self.open_agent(registry, caller, agent, connection);
        }
    }

    /// Opens the session of an agent whose hello was accepted.
    fn open_agent(&mut self, registry: &Registry, caller: Caller, agent: AgentId, connection: ConnectionId) {
        let Some(hello) = self.greeting.remove(&connection) else { return };
        let Some(record) = registry.agent(agent) else {
            return self.refuse_agent(connection, AgentRefusal::UnknownAgent);
        };
        if let Some(old) = self.agents.get(&agent).and_then(|s| s.connection).filter(|old| *old != connection)
        {
            self.effects.push(Effect::Close { connection: old, end: StreamEnd::Replaced });
            self.detach(registry, old);
        }
        self.pause(registry, agent);
        let session = self.agents.entry(agent).or_insert_with(|| AgentSession::absent(self.now));
        session.heard_at = self.now;
        session.connection = Some(connection);
        session.attachment = None;
        self.watch(agent);
        self.peers.insert(connection, Peer::Agent(agent));
        let resume = crate::resume::of(registry, record, &caller, &hello);
        self.greeting.insert(connection, hello);
        match resume {
            Some(resume) => self.queue_resume(connection, resume),
            None => self.attach_in_full(registry, caller, agent, connection),
        }
    }

    pub(crate) fn attach_in_full(
        &mut self,
        registry: &Registry,
        caller: Caller,
        agent: AgentId,
        connection: ConnectionId,
    ) {
        let (Some(hello), Some(record)) = (self.greeting.get(&connection), registry.agent(agent)) else {
            return;
        };
        if hello.boot_id == record.boot_id && hello.digest == registry.digest_of_agent(agent, hello.last_seq)
        {
            let waiting = Waiting { replies: Vec::new(), then: Then::Agent { connection } };
            self.propose(caller, Command::AttachAgent(attach(agent, hello, None)), waiting);
        } else {
            self.ask_for_listing(connection);
        }
    }

    pub(crate) fn agent_listing(&mut self, caller: Caller, connection: ConnectionId, held: Vec<Held>) {
        let (Some(hello), Some(Peer::Agent(agent))) =
            (self.greeting.get(&connection), self.peers.get(&connection))
        else {
            return;
        };
        let attach = attach(*agent, hello, Some(held));
        self.heard(connection);
        let waiting = Waiting { replies: Vec::new(), then: Then::Agent { connection } };
        self.propose(caller, Command::AttachAgent(attach), waiting);
    }

    fn refuse_agent(&mut self, connection: ConnectionId, refusal: AgentRefusal) {
        self.effects.push(Effect::ToAgent { connection, order: AgentOrder::Refused(refusal) });
    }

    /// Advances the time. Steps are at most a heartbeat long while this process runs. After a longer one it had been
    /// stopped or starved, which must not count as silence of the agents.
    pub(crate) fn advance(&mut self, now: ClusterTime) {
        let step = now.0.saturating_sub(self.now);
        self.now += step;
        if step > self.settings.heartbeat_ms {
            self.agents.values_mut().for_each(|session| session.heard_at += step);
        }
    }

    /// The agent whose session uses this connection, if the session is open.
    pub(crate) fn agent_of(&self, connection: ConnectionId) -> Option<(AgentId, u64)> {
        let Some(Peer::Agent(agent)) = self.peers.get(&connection) else { return None };
        let session = self.agents.get(agent)?;
        let attachment = session.attachment?;
        (session.connection == Some(connection)).then_some((*agent, attachment))
    }

    pub(crate) fn heard(&mut self, connection: ConnectionId) {
        if let Some(Peer::Agent(agent)) = self.peers.get(&connection)
            && let Some(session) = self.agents.get_mut(agent)
            && session.connection == Some(connection)
        {
            session.heard_at = self.now;
        }
    }

    pub(crate) fn agent_cleaned(
        &mut self,
        registry: &Registry,
        connection: ConnectionId,
        launches: &[LaunchId],
    ) {
        let Some((agent, _)) = self.agent_of(connection) else { return };
        let Some(session) = self.agents.get_mut(&agent).filter(|s| !s.cleaning.is_empty()) else { return };
        for launch in launches {
            session.cleaning.remove(launch);
        }
        if session.cleaning.is_empty() {
            self.resume(registry, agent);
        }
    }

    /// An agent's connection has ended. A newcomer that waited for its answer is accepted.
    pub(crate) fn drop_agent_connection(&mut self, registry: &Registry, connection: ConnectionId) {
        let Some(agent) = self.detach(registry, connection) else { return };
        let now = self.now;
        let newcomer = self.agents.get_mut(&agent).and_then(|session| session.newcomer.as_mut());
        if let Some(newcomer) = newcomer.filter(|newcomer| newcomer.ping > 0) {
            newcomer.until = now;
            self.admit_newcomer(registry, agent);
        }
    }

    /// Forgets an agent's connection. Returns the agent if it was that of its session.
    fn detach(&mut self, registry: &Registry, connection: ConnectionId) -> Option<AgentId> {
        self.greeting.remove(&connection);
        self.held_back.remove(&connection);
        let Some(Peer::Agent(agent)) = self.peers.get(&connection).copied() else { return None };
        self.peers.remove(&connection);
        let session = self.agents.get_mut(&agent).filter(|s| s.connection == Some(connection))?;
        session.connection = None;
        if session.attachment.take().is_some() {
            session.absent_since = self.now;
        }
        session.cleaning.clear();
        session.broken_paths.clear();
        self.pause(registry, agent);
        Some(agent)
    }

    /// Stops offering an agent that is not attached.
    fn pause(&mut self, registry: &Registry, agent: AgentId) {
        self.rescind_of_agent(agent);
        if registry.agent(agent).is_some_and(|it| it.is_reachable() && it.contact != Contact::Missing) {
            self.tell(Event::AgentPaused { agent });
        }
    }

    pub(crate) fn agent_registered(
        &mut self,
        registry: &Registry,
        agent: AgentId,
        connection: Option<ConnectionId>,
    ) {
        if !self.agents.contains_key(&agent) {
            if let Some(record) = registry.agent(agent) {
                let total = record.total().into_owned();
                self.tell(Event::AgentAdded { agent, total });
                self.describe(registry, agent);
                self.tell(Event::AgentPaused { agent });
            }
            self.agents.insert(agent, AgentSession::absent(self.now));
            self.watch(agent);
        }
        let Some(connection) = connection else { return };
        if self.greeting.remove(&connection).is_some() {
            self.welcome(registry, agent, connection, 0);
        }
    }

    fn welcome(&mut self, registry: &Registry, agent: AgentId, connection: ConnectionId, last_seq: u64) {
        let Some(cluster) = registry.cluster() else { return };
        let order = AgentOrder::Welcome {
            agent,
            cluster,
            ping_ms: self.settings.heartbeat_ms,
            reattach_spread_ms: reattach_spread_ms(registry),
            last_seq,
        };
        self.effects.push(Effect::ToAgent { connection, order });
    }

    pub(crate) fn agent_attached(
        &mut self,
        registry: &Registry,
        what: &Attached<'_>,
        connection: Option<ConnectionId>,
    ) {
        let agent = what.agent;
        let Some(record) = registry.agent(agent) else { return };
        // It was lost or paused before; now it is at most paused.
        self.tell(Event::AgentPaused { agent });
        if what.info_changed {
            self.rescind_of_agent(agent);
            self.tell(Event::AgentChanged { agent, total: record.total().into_owned() });
            self.describe(registry, agent);
        }
        let Some(session) = self.agents.get_mut(&agent) else { return };
        let Some(connection) = connection.filter(|c| session.connection == Some(*c)) else { return };
        // An agent that sent two Hellos is attached twice, and gets only one answer.
        let Some(hello) = self.greeting.remove(&connection) else {
            return self.send_away(registry, connection);
        };
        session.attachment = Some(what.attachment);
        session.heard_at = self.now;
        session.cleaning = what.forget.iter().copied().collect();
        let seen = hello.last_seq;
        self.welcome(registry, agent, connection, seen);
        self.send_volumes(registry, agent);
        self.send_metadata(registry, agent);
        for launch in what.forget {
            self.effects.push(Effect::ToAgent { connection, order: AgentOrder::Forget { launch: *launch } });
        }
        for (launch, task_seq) in what.confirm {
            self.send_confirm(registry, agent, *launch, *task_seq);
        }
        let orders = registry.orders_for(agent, seen);
        for order in grouped(orders.iter().filter_map(|order| agent_order(registry, order))) {
            self.effects.push(Effect::ToAgent { connection, order });
        }
        self.resume(registry, agent);
    }

    /// Sends a launch that was just committed. Launches of a group are sent together, with the last one.
    pub(crate) fn send_launch(&mut self, registry: &Registry, agent: AgentId, launch: LaunchId) {
        let Some(connection) = self.agent_connection(agent) else { return };
        let Some(task) = registry.task(launch) else { return };
        if task.group.is_some_and(|group| group.launches().last() != Some(launch)) {
            return;
        }
        let earlier = task.group.into_iter().flat_map(|group| group.launches()).filter(|it| *it != launch);
        let tasks = earlier.filter_map(|launch| registry.task(launch)).chain([task]);
        for order in grouped(tasks.filter_map(|task| launch_order(registry, task))) {
            self.effects.push(Effect::ToAgent { connection, order });
        }
    }

    /// Sends a kill that was just committed.
    pub(crate) fn send_kill(&mut self, registry: &Registry, agent: AgentId, launch: LaunchId) {
        let Some(connection) = self.agent_connection(agent) else { return };
        if let Some(order) = registry.task(launch).and_then(kill_order) {
            self.effects.push(Effect::ToAgent { connection, order });
        }
    }

    pub(crate) fn send_confirm(
        &mut self,
        registry: &Registry,
        agent: AgentId,
        launch: LaunchId,
        reported: u32,
    ) {
        let Some(connection) = self.agent_connection(agent) else { return };
        let task_seq = registry.confirmable(launch, reported);
        self.effects.push(Effect::ToAgent { connection, order: AgentOrder::Confirm { launch, task_seq } });
    }

    /// Asks the agent for a list of its launches, because its digest did not match the record.
    pub(crate) fn ask_for_listing(&mut self, connection: ConnectionId) {
        if self.greeting.contains_key(&connection) {
            self.effects.push(Effect::ToAgent { connection, order: AgentOrder::SendListing });
        }
    }

    pub(crate) fn attach_refused(&mut self, connection: ConnectionId, refusal: AgentRefusal) {
        if self.greeting.remove(&connection).is_some() {
            self.refuse_agent(connection, refusal);
        }
    }

    /// Sets the timer that checks whether the agent has been silent for too long.
    pub(crate) fn watch(&mut self, agent: AgentId) {
        let due = self.now + self.settings.agent_silence_ms();
        self.at(due, Timer::Silence(agent));
    }

    /// Closes an agent's connection. The agent then opens a new one.
    pub(crate) fn send_away(&mut self, registry: &Registry, connection: ConnectionId) {
        self.drop_agent_connection(registry, connection);
        self.effects.push(Effect::Close { connection, end: StreamEnd::Resync });
    }

    /// An upgrade is finished. Agents whose description was recorded only in part reconnect, and so send it again.
    pub(crate) fn reattach_held_back(&mut self, registry: &Registry) {
        for connection in std::mem::take(&mut self.held_back) {
            self.send_away(registry, connection);
        }
    }

    /// A key was revoked: whoever has it gets no more orders.
    pub(crate) fn part_with(&mut self, registry: &Registry, key: KeyId) {
        let connections: Vec<ConnectionId> = (self.agents.iter())
            .filter(|(agent, _)| registry.access().key_of_agent(**agent) == Some(key))
            .filter_map(|(_, session)| session.connection)
            .collect();
        connections.into_iter().for_each(|connection| self.send_away(registry, connection));
    }

    pub(crate) fn agent_lost(
        &mut self,
        registry: &Registry,
        agent: AgentId,
        since: proffer_types::ClusterTime,
        changes: &[Change],
    ) {
        self.rescind_of_agent(agent);
        self.tell(Event::AgentLost { agent });
        self.arm_expiry(registry, agent, since);
        self.tell_frameworks_of(agent, false, changes);
    }

    pub(crate) fn agent_removed(&mut self, agent: AgentId, changes: &[Change]) {
        self.rescind_of_agent(agent);
        for waiting in self.waiting.values_mut() {
            if let Then::Accept { offers, .. } = &mut waiting.then {
                offers.iter_mut().for_each(|part| part.retain(|live| live.offer.agent != agent));
            }
        }
        self.tell(Event::AgentRemoved { agent });
        self.reported.remove(&agent);
        if let Some(connection) = self.agents.remove(&agent).and_then(|session| session.connection) {
            self.peers.remove(&connection);
            self.greeting.remove(&connection);
            self.refuse_agent(connection, AgentRefusal::UnknownAgent);
        }
        self.tell_frameworks_of(agent, true, changes);
    }

    fn tell_frameworks_of(&mut self, agent: AgentId, removed: bool, changes: &[Change]) {
        let frameworks: BTreeSet<FrameworkId> = changes
            .iter()
            .filter_map(|change| match change {
                Change::StatusChanged { framework, agent: at, .. } if *at == agent => Some(*framework),
                _ => None,
            })
            .collect();
        for framework in frameworks {
            if let Some(connection) = self.subscribers.get(&framework).map(|s| s.connection) {
                let event = FrameworkEvent::Failure { agent, removed };
                self.effects.push(Effect::ToFramework { connection, event });
            }
        }
    }
}

fn attach(agent: AgentId, hello: &Hello, held: Option<Vec<Held>>) -> Attach {
    Attach {
        agent,
        instance: hello.instance,
        info: hello.info.clone(),
        boot_id: hello.boot_id,
        last_seq: hello.last_seq,
        digest: hello.digest,
        held,
    }
}

fn agent_order(registry: &Registry, order: &Order) -> Option<AgentOrder> {
    match order {
        Order::Launch { launch, .. } => launch_order(registry, registry.task(*launch)?),
        Order::Kill { launch, .. } => kill_order(registry.task(*launch)?),
    }
}

fn launch_order(registry: &Registry, task: &Task) -> Option<AgentOrder> {
    if task.is_terminal() {
        return None;
    }
    let framework_user = registry.framework(task.framework).map(|f| f.info.user.clone()).unwrap_or_default();
    Some(AgentOrder::Launch(Box::new(LaunchOrder {
        agent_seq: task.agent_seq,
        launch: task.launch_id,
        framework: task.framework,
        task_id: task.task_id.clone(),
        role: task.role.clone(),
        spec: as_declared(&task.spec),
        framework_user,
        resources: task.resources.without_claims(),
        env: task.env.clone(),
        assignment: task.assignment.clone(),
        array: task.array,
        group: task.group,
        kind: task.kind.clone(),
    })))
}

/// Agents know only the resources that they declared. Older ones cannot even read dynamic reservations.
fn as_declared(spec: &Arc<TaskSpec>) -> Arc<TaskSpec> {
    let executor = spec.executor.as_ref();
    if !spec.resources.is_dynamic() && executor.is_none_or(|executor| !executor.spec.resources.is_dynamic()) {
        return spec.clone();
    }
    let executor =
        executor.map(|given| ExecutorSpec { id: given.id.clone(), spec: as_declared(&given.spec) });
    Arc::new(TaskSpec { resources: spec.resources.as_declared(), executor, ..TaskSpec::clone(spec) })
}

fn kill_order(task: &Task) -> Option<AgentOrder> {
    let kill = task.kill.filter(|_| !task.is_terminal())?;
    Some(AgentOrder::Kill {
        agent_seq: kill.agent_seq,
        launch: task.launch_id,
        grace_ms: kill.grace_ms,
        reason: kill.reason,
    })
}
