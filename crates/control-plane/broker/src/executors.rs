//! Executors: messages between them and their frameworks, and their end.
//!
//! Messages are neither replicated nor repeated: each is delivered at most once, in order.

use proffer_registry::Registry;
use proffer_types::call::{ConnectionId, ReplyId};
use proffer_types::command::{CallId, Command};
use proffer_types::event::{AgentOrder, FrameworkEvent, LaunchKind, Refused};
use proffer_types::record::Status;
use proffer_types::{AgentId, Caller, ExecutorId, FrameworkId, LaunchId, SessionId};

use crate::{Broker, Effect};

/// When a caller should retry a message to an agent that is out of contact (milliseconds).
const RETRY_MS: u64 = 1_000;

impl Broker {
    pub(crate) fn shutdown_executor(
        &mut self,
        registry: &Registry,
        caller: Caller,
        reply: Option<ReplyId>,
        call: CallId,
        agent: AgentId,
        executor: ExecutorId,
    ) -> Result<(), Refused> {
        self.check_session(registry, call.framework, call.session)?;
        find(registry, call.framework, agent, &executor)?;
        self.propose_call(caller, reply, call, Command::ShutdownExecutor { call, agent, executor });
        Ok(())
    }

    /// Forwards a message to the agent of an executor.
    pub(crate) fn send_message(
        &mut self,
        registry: &Registry,
        reply: Option<ReplyId>,
        (framework, session): (FrameworkId, SessionId),
        (agent, executor): (AgentId, &ExecutorId),
        data: Vec<u8>,
    ) -> Result<(), Refused> {
        self.check_session(registry, framework, session)?;
        let launch = find(registry, framework, agent, executor)?;
        let connection = self.agent_connection(agent).ok_or(Refused::Busy { retry_ms: RETRY_MS })?;
        let order = AgentOrder::Message { launch, data };
        self.effects.push(Effect::Deliver { reply, connection, order });
        Ok(())
    }

    /// Forwards a message from an executor to its framework, if that is connected.
    pub(crate) fn executor_message(
        &mut self,
        registry: &Registry,
        connection: ConnectionId,
        launch: LaunchId,
        data: Vec<u8>,
    ) {
        let Some((agent, _)) = self.agent_of(connection) else { return };
        let Some(task) = registry.task(launch).filter(|task| task.agent == agent) else { return };
        let LaunchKind::Executor(executor) = task.kind.clone() else { return };
        let event = FrameworkEvent::Message { agent, executor, data };
        self.tell_framework(task.framework, event);
    }

    pub(crate) fn executor_ended(
        &mut self,
        framework: FrameworkId,
        agent: AgentId,
        executor: &ExecutorId,
        status: &Status,
    ) {
        let (executor, status) = (executor.clone(), Box::new(status.clone()));
        self.tell_framework(framework, FrameworkEvent::ExecutorEnded { agent, executor, status });
    }

    fn tell_framework(&mut self, framework: FrameworkId, event: FrameworkEvent) {
        if let Some(connection) = self.subscribers.get(&framework).map(|s| s.connection) {
            self.effects.push(Effect::ToFramework { connection, event });
        }
    }
}

fn find(
    registry: &Registry,
    framework: FrameworkId,
    agent: AgentId,
    executor: &ExecutorId,
) -> Result<LaunchId, Refused> {
    match registry.executor(framework, agent, executor) {
        Some(found) => Ok(found.launch_id),
        None => Err(Refused::NotFound { what: format!("executor `{executor}` on this agent") }),
    }
}
