//! Event streams of frameworks.

use proffer_allocator::Event;
use proffer_registry::Registry;
use proffer_types::call::{ConnectionId, ReplyId};
use proffer_types::command::{CallId, Command, Rejection};
use proffer_types::event::{FrameworkEvent, Refused, Reply, StreamEnd, Update};
use proffer_types::record::{Status, Task};
use proffer_types::{
    Caller, Framework, FrameworkId, FrameworkInfo, FrameworkState, RequestId, SessionId, TaskId, limits,
};

use crate::roles::Suppressed;
use crate::timers::Timer;
use crate::{Broker, Effect, Peer, Then, Waiting};

/// Within this time a framework whose session was lost has subscribed again (milliseconds).
const SUBSCRIBE_MS: u64 = 200;
/// A framework that knows the leader by two addresses may open two streams at once, and end the one that has replaced the
/// other. It has this long after that replacement to notice, and to subscribe again (milliseconds).
const REPLACEMENT_MS: u64 = 2_000;

/// A framework's open stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscriber {
    pub(crate) connection: ConnectionId,
    pub(crate) session: SessionId,
}

/// The content of a Subscribe.
pub(crate) struct Subscribe {
    pub(crate) connection: ConnectionId,
    pub(crate) framework: Option<FrameworkId>,
    pub(crate) session: Option<SessionId>,
    pub(crate) origin: RequestId,
    pub(crate) info: FrameworkInfo,
    pub(crate) suppressed: Suppressed,
}

/// Whether a session is newer than the one in its framework's record: the log lost its end in a disaster.
fn is_lost(registry: &Registry, record: &Framework, session: SessionId) -> bool {
    record.session < session && session.generation() < registry.generation()
}

impl Broker {
    pub(crate) fn subscribe(
        &mut self,
        registry: &Registry,
        caller: Caller,
        reply: Option<ReplyId>,
        ask: Subscribe,
    ) {
        let Subscribe { connection, framework, session, origin, info, suppressed } = ask;
        let then = Then::Subscribe { framework, origin, connection, suppressed: suppressed.clone() };
        let waiting = Waiting { replies: reply.into_iter().collect(), then };
        let (Some(framework), Some(session)) = (framework, session) else {
            let command = Command::OpenSession { framework, origin, info };
            self.propose(caller, command, waiting);
            return;
        };
        // A new owner does not know what the last one's session has done.
        let anew = |record: &Framework| is_lost(registry, record, session) || record.is_given_to(&caller);
        if registry.framework(framework).is_some_and(anew) {
            let command = Command::OpenSession { framework: Some(framework), origin, info };
            self.propose(caller, command, waiting);
            return;
        }
        let refused = match registry.framework(framework) {
            None => Some(Rejection::UnknownFramework),
            Some(record) if record.is_completed() => Some(Rejection::FrameworkCompleted),
            Some(record) if record.session != session => Some(Rejection::SessionFenced),
            Some(_) => None,
        };
        if let Some(rejection) = refused {
            return self.answer(reply, Err(Refused::Rejected(rejection)));
        }
        if registry.framework(framework).is_some_and(|record| record.info != info) {
            let reason = "differs from what the session was opened with: omit `session` to open a new one";
            return self.answer(reply, Err(Refused::Invalid { field: "info".into(), reason: reason.into() }));
        }
        // Without a stream, a Disconnect may be on its way through the log. The Reconnect must come after it.
        let connected = registry.framework(framework).is_some_and(|r| r.state == FrameworkState::Connected);
        if connected && self.subscribers.contains_key(&framework) {
            self.open_stream(registry, framework, session, connection, &suppressed);
            self.answer(reply, Ok(Reply::Done { index: registry.applied() }));
        } else {
            self.propose(caller, Command::Reconnect { framework, session }, waiting);
        }
    }

    /// Opens the framework's stream on `connection`, and closes an older one.
    pub(crate) fn open_stream(
        &mut self,
        registry: &Registry,
        framework: FrameworkId,
        session: SessionId,
        connection: ConnectionId,
        suppressed: &Suppressed,
    ) {
        let Some(record) = registry.framework(framework) else { return };
        self.spared_until.remove(&framework);
        if record.by_name {
            self.renew_lease(framework);
        }
        if let Some(old) = self.subscribers.remove(&framework) {
            if old.session == session {
                self.spared_until.insert(framework, self.now + REPLACEMENT_MS);
            }
            let end = if old.session == session { StreamEnd::Replaced } else { StreamEnd::SessionFenced };
            self.end_stream(framework, old.connection, end);
        }
        let roles = record.info.roles.clone();
        let suppressed = self.suppressed_on_subscribe(framework, session, &roles, suppressed);
        self.tell(Event::FrameworkChanged { framework, roles, suppressed });
        self.set_takes_revocable(framework, record.info.revocable);
        self.demand_calls.remove(&framework);
        self.expect_answers(framework, session);
        self.tell(Event::FrameworkActivated { framework });
        self.subscribers.insert(framework, Subscriber { connection, session });
        self.peers.insert(connection, Peer::Framework(framework));
        let last_seq = registry.last_seq(session);
        let event = FrameworkEvent::Subscribed { framework, session, last_seq };
        self.effects.push(Effect::ToFramework { connection, event });
        self.tell_unavailabilities(registry, framework, connection);
        let unacknowledged: Vec<_> = registry
            .tasks_of_framework(framework)
            .filter(|t| !t.pending.is_empty())
            .map(|t| t.launch_id)
            .collect();
        for launch in unacknowledged {
            self.arm_retry(launch, limits::UPDATE_RETRY_MIN_MS, 2 * limits::UPDATE_RETRY_MIN_MS);
        }
    }

    /// Closes a framework's stream. Its offers are rescinded and its filters dropped.
    fn end_stream(&mut self, framework: FrameworkId, connection: ConnectionId, end: StreamEnd) {
        self.peers.remove(&connection);
        self.rescind_of_framework(framework);
        self.tell(Event::FrameworkDeactivated { framework });
        self.effects.push(Effect::Close { connection, end });
    }

    pub(crate) fn subscriber_gone(&mut self, registry: &Registry, connection: ConnectionId) {
        for waiting in self.waiting.values_mut() {
            // The session will open without a stream, and is then disconnected at once.
            if let Then::Subscribe { connection: waits, .. } = &mut waiting.then
                && *waits == connection
            {
                *waits = GONE;
            }
        }
        let Some(Peer::Framework(framework)) = self.peers.get(&connection).copied() else { return };
        self.peers.remove(&connection);
        let Some(subscriber) = self.subscribers.get(&framework).copied() else { return };
        if subscriber.connection != connection {
            return;
        }
        self.subscribers.remove(&framework);
        self.rescind_of_framework(framework);
        self.tell(Event::FrameworkDeactivated { framework });
        self.give_up_on(registry, framework);
    }

    /// A session was opened, or resumed after a disconnect.
    pub(crate) fn session_opened(
        &mut self,
        registry: &Registry,
        framework: FrameworkId,
        connection: ConnectionId,
        suppressed: &Suppressed,
    ) {
        let Some(session) = registry.framework(framework).map(|record| record.session) else { return };
        if connection == GONE {
            // The older session is fenced nevertheless.
            self.close_fenced_stream(registry, framework);
            return self.give_up_on(registry, framework);
        }
        self.open_stream(registry, framework, session, connection, suppressed);
    }

    /// Closes the framework's stream if it belongs to an earlier session.
    pub(crate) fn close_fenced_stream(&mut self, registry: &Registry, framework: FrameworkId) {
        let session = registry.framework(framework).map(|record| record.session);
        if let Some(old) =
            self.subscribers.get(&framework).copied().filter(|old| Some(old.session) != session)
        {
            self.subscribers.remove(&framework);
            self.end_stream(framework, old.connection, StreamEnd::SessionFenced);
        }
    }

    pub(crate) fn update_framework(
        &mut self,
        registry: &Registry,
        caller: Caller,
        reply: Option<ReplyId>,
        call: CallId,
        info: FrameworkInfo,
    ) -> Result<(), Refused> {
        self.check_session(registry, call.framework, call.session)?;
        if registry.framework(call.framework).is_some_and(|record| record.info.user != info.user) {
            let reason = "cannot change: tasks of the framework run as it".to_owned();
            return Err(Refused::Invalid { field: "info.user".into(), reason });
        }
        self.propose_call(caller, reply, call, Command::UpdateFramework { call, info });
        Ok(())
    }

    /// Handles a changed description. Offers in roles that the framework has left are rescinded. Suppressed roles stay
    /// suppressed.
    pub(crate) fn framework_updated(&mut self, registry: &Registry, framework: FrameworkId) {
        let Some(record) = registry.framework(framework) else { return };
        let roles = record.info.roles.clone();
        self.rescind(|offer| offer.framework == framework && !roles.contains(&offer.role));
        let suppressed = self.suppressed_roles(framework).into_iter().filter(|role| roles.contains(role));
        let suppressed = suppressed.collect();
        self.tell(Event::FrameworkChanged { framework, roles, suppressed });
        self.set_takes_revocable(framework, record.info.revocable);
        if let FrameworkState::Disconnected { deadline } = record.state {
            self.at(deadline.0, Timer::Complete(framework));
        }
    }

    pub(crate) fn framework_completed(&mut self, framework: FrameworkId) {
        if let Some(subscriber) = self.subscribers.remove(&framework) {
            self.end_stream(framework, subscriber.connection, StreamEnd::FrameworkCompleted);
        } else {
            self.rescind_of_framework(framework);
        }
        self.spared_until.remove(&framework);
        self.leases.remove(&framework);
        self.role_calls.remove(&framework);
        self.demand_calls.remove(&framework);
        self.forget_answers(framework);
        self.tell(Event::FrameworkRemoved { framework });
    }

    /// Refuses a call unless its session is the framework's current one.
    pub(crate) fn check_session(
        &self,
        registry: &Registry,
        framework: FrameworkId,
        session: SessionId,
    ) -> Result<(), Refused> {
        let rejection = match registry.framework(framework) {
            None => Rejection::UnknownFramework,
            Some(record) if record.is_completed() => Rejection::FrameworkCompleted,
            // The framework opens a new one when it subscribes.
            Some(record) if is_lost(registry, record, session) => {
                return Err(Refused::Busy { retry_ms: SUBSCRIBE_MS });
            }
            Some(record) if record.session != session => Rejection::SessionFenced,
            Some(_) => return Ok(()),
        };
        Err(Refused::Rejected(rejection))
    }

    pub(crate) fn send_update(&mut self, connection: ConnectionId, task: &Task, status: Status) {
        let update = Update {
            launch: Some(task.launch_id),
            task_id: task.task_id.clone(),
            agent: task.agent,
            status: Some(status),
            acknowledge: true,
        };
        self.effects.push(Effect::ToFramework { connection, event: FrameworkEvent::Update(update) });
    }

    pub(crate) fn reconcile(&mut self, registry: &Registry, framework: FrameworkId, tasks: &[TaskId]) {
        let Some(connection) = self.subscribers.get(&framework).map(|s| s.connection) else { return };
        if tasks.is_empty() {
            // These may be more than the stream's queue has room for.
            let event = FrameworkEvent::Tasks { framework };
            return self.effects.push(Effect::ToFramework { connection, event });
        }
        for name in tasks {
            let task = registry.task_by_name(framework, name);
            let update = Update {
                launch: task.map(|task| task.launch_id),
                task_id: name.clone(),
                agent: task.map(|task| task.agent).unwrap_or_default(),
                status: task.map(|task| task.status.clone()),
                acknowledge: false,
            };
            self.effects.push(Effect::ToFramework { connection, event: FrameworkEvent::Update(update) });
        }
    }
}

/// The connection of a stream that ended before its session was open.
pub(crate) const GONE: ConnectionId = ConnectionId(u64::MAX);
