//! Agents that take no tasks: what operators decide, when the rest of it is due, and what frameworks are told.

use std::collections::BTreeSet;

use proffer_allocator::Event;
use proffer_registry::Registry;
use proffer_types::call::{ConnectionId, ReplyId};
use proffer_types::command::{AdminId, Command, Rejection};
use proffer_types::event::{FrameworkEvent, Refused};
use proffer_types::maintenance::{DEFAULT_DEADLINE_MS, NO_DEADLINE, ServiceOrder};
use proffer_types::{AgentId, AgentState, Caller, ClusterTime, FrameworkId, level};

use crate::timers::Timer;
use crate::{Broker, Effect};

impl Broker {
    pub(crate) fn order_service(
        &mut self,
        registry: &Registry,
        caller: Caller,
        reply: Option<ReplyId>,
        call: AdminId,
        (agent, mut order): (AgentId, ServiceOrder),
    ) {
        if let ServiceOrder::Drain { deadline_ms: deadline_ms @ NO_DEADLINE, .. } = &mut order
            && registry.level() < level::V0_5
        {
            *deadline_ms = DEFAULT_DEADLINE_MS;
        }
        // What was executed already has its answer.
        let is_new = registry.admin_answer(call.request).is_none();
        let removes = matches!(order, ServiceOrder::Remove { .. });
        if is_new && removes && self.agent_connection(agent).is_some() {
            return self.answer(reply, Err(Refused::Rejected(Rejection::AgentConnected)));
        }
        self.propose_admin(registry, caller, reply, call, Command::OrderService { call, agent, order });
    }

    /// Offers an agent's resources again, if it is attached, clean and in service.
    pub(crate) fn resume(&mut self, registry: &Registry, agent: AgentId) {
        let ready = self.agents.get(&agent).is_some_and(|session| session.is_open() && session.is_clean());
        if ready && registry.agent(agent).is_some_and(|record| record.takes_tasks()) {
            self.tell(Event::AgentResumed { agent });
        }
    }

    pub(crate) fn service_changed(&mut self, registry: &Registry, agent: AgentId) {
        let Some(record) = registry.agent(agent) else { return };
        // Even if only something was planned: new offers tell of it.
        self.rescind_of_agent(agent);
        if !record.is_silent() && !record.takes_tasks() {
            self.tell(Event::AgentPaused { agent });
        }
        self.resume(registry, agent);
        self.arm_service(registry, agent);
        if let AgentState::Unreachable { since } = record.state {
            self.arm_expiry(registry, agent, since);
        }
        let frameworks: BTreeSet<FrameworkId> =
            registry.launches_on_agent(agent).map(|task| task.framework).collect();
        for framework in frameworks {
            if let Some(connection) = self.subscribers.get(&framework).map(|s| s.connection) {
                self.tell_unavailability(registry, agent, connection);
            }
        }
    }

    /// Tells a framework that has just connected which of its agents will be without tasks.
    pub(crate) fn tell_unavailabilities(
        &mut self,
        registry: &Registry,
        framework: FrameworkId,
        connection: ConnectionId,
    ) {
        let planned: Vec<AgentId> = registry
            .agents()
            .filter(|agent| agent.service.drain().is_some() || !agent.windows.is_empty())
            .filter(|agent| registry.launches_on_agent(agent.id).any(|task| task.framework == framework))
            .map(|agent| agent.id)
            .collect();
        for agent in planned {
            self.tell_unavailability(registry, agent, connection);
        }
    }

    pub(crate) fn tell_unavailability(
        &mut self,
        registry: &Registry,
        agent: AgentId,
        connection: ConnectionId,
    ) {
        let unavailability =
            registry.agent(agent).and_then(|record| record.unavailability(ClusterTime(self.now)));
        let event = FrameworkEvent::Unavailability { agent, unavailability };
        self.effects.push(Effect::ToFramework { connection, event });
    }

    /// Sets the timer for what is due next for an agent.
    pub(crate) fn arm_service(&mut self, registry: &Registry, agent: AgentId) {
        if let Some(due) = registry.service_due(agent) {
            self.at(due.0, Timer::Service(agent));
        }
    }

    pub(crate) fn service_is_due(&mut self, registry: &Registry, agent: AgentId) {
        match registry.service_due(agent) {
            Some(due) if due.0 <= self.now => {
                self.propose_own(Command::AgentDue { agent }, Timer::Service(agent));
            }
            // It was put off. The timer for the new time may have been set for another reason, and then fires once more.
            Some(due) => self.at(due.0, Timer::Service(agent)),
            None => {}
        }
    }
}
