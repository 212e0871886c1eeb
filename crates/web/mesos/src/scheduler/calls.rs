//! The calls of a subscribed framework, except ACCEPT.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use proffer_mesos_wire::v1::scheduler::{self, call::Type};
use proffer_mesos_wire::v1::{self, Filters, OperationState};
use proffer_queries::seen::Seen;
use proffer_types::call::Call;
use proffer_types::command::{CallId, Rejection};
use proffer_types::event::Refused;
use proffer_types::limits::{
    EXECUTOR_MESSAGE_BYTES_MAX, FILTER_DEFAULT_MS, FILTER_MAX_MS, KILL_GRACE_MAX_MS,
};
use proffer_types::record::Task;
use proffer_types::{ExecutorId, Role, Sight, TaskId};
use proffer_wire::scheduler::v1 as native;
use proffer_wire::{from_proto, to_proto};

use super::session::{operation_update, update};
use super::{Request, failure};
use crate::Failure;
use crate::convert::framework::{Profile, parse_roles};
use crate::convert::{bad, ids, nanos_to_ms, seconds_to_ms, status, task};

pub(super) fn filter_ms(filters: Option<Filters>) -> u64 {
    let seconds = filters.and_then(|filters| filters.refuse_seconds).filter(|seconds| *seconds >= 0.0);
    seconds.map_or(FILTER_DEFAULT_MS, |seconds| seconds_to_ms(seconds).min(FILTER_MAX_MS))
}

impl Request {
    /// The call is validated, so it has the body for its type.
    pub(super) async fn execute(&self, given: scheduler::Call) -> Result<(), Failure> {
        let call = self.session.header;
        match given.r#type() {
            Type::Accept => self.accept(given.accept.unwrap_or_default()).await,
            Type::Decline => {
                let request = given.decline.unwrap_or_default();
                self.decline(&request.offer_ids, filter_ms(request.filters)).await
            }
            Type::Acknowledge => {
                let ack = ids::acknowledgement(&given.acknowledge.unwrap_or_default().uuid);
                let Some(ack) = ack.filter(|ack| ack.launch.0 > 0) else { return Ok(()) };
                self.tell(Call::Acknowledge { call, acks: vec![ack] }).await
            }
            Type::Revive => self.for_roles(given.revive, |roles| Call::Revive { call, roles }).await,
            Type::Suppress => self.for_roles(given.suppress, |roles| Call::Suppress { call, roles }).await,
            Type::Kill => self.kill(given.kill.unwrap_or_default()).await,
            Type::Reconcile => self.reconcile(given.reconcile.unwrap_or_default().tasks).await,
            Type::Shutdown => self.shutdown(given.shutdown.unwrap_or_default()).await,
            Type::Message => self.message(given.message.unwrap_or_default()).await,
            Type::UpdateFramework => self.update_framework(given.update_framework.unwrap_or_default()).await,
            Type::Teardown => {
                self.session.is_leaving.store(true, Ordering::Relaxed);
                let result = self.tell(Call::Teardown { call }).await;
                result.inspect_err(|_| self.session.is_leaving.store(false, Ordering::Relaxed))
            }
            Type::ReconcileOperations => {
                for asked in given.reconcile_operations.unwrap_or_default().operations {
                    self.session.send(&operation_update(v1::OperationStatus {
                        operation_id: Some(asked.operation_id),
                        state: OperationState::OperationUnknown.into(),
                        agent_id: asked.agent_id,
                        ..Default::default()
                    }));
                }
                Ok(())
            }
            Type::Request
            | Type::AcceptInverseOffers
            | Type::DeclineInverseOffers
            | Type::AcknowledgeOperationStatus => Ok(()),
            Type::Unknown | Type::Subscribe => Err(Failure::new(501, "The call's type is UNKNOWN")),
        }
    }

    pub(super) async fn seen(&self) -> Result<Seen, Failure> {
        Ok(self.adapter.master.seen(Sight::master()).await?)
    }

    pub(super) fn task<'a>(&self, seen: &'a Seen, id: &v1::Id) -> Option<&'a Task> {
        seen.task_by_name(self.session.header.framework, &TaskId::new(&id.value).ok()?)
    }

    pub(super) async fn decline(&self, given: &[v1::Id], filter_ms: u64) -> Result<(), Failure> {
        let CallId { framework, session, .. } = self.session.header;
        // Rescinded offers are passed on too: a late response tells the broker that the framework is slow, and not stuck.
        let offers: Vec<_> = given.iter().filter_map(|id| ids::offer(&id.value, self.session.cell)).collect();
        self.forget_offers(&offers);
        self.tell(Call::Decline { framework, session, offers, filter_ms }).await
    }

    /// Mesos ignores the whole call if one role is not the framework's.
    async fn for_roles(
        &self,
        given: Option<scheduler::Roles>,
        call: impl FnOnce(Vec<Role>) -> Call,
    ) -> Result<(), Failure> {
        let own = &self.session.profile().roles;
        match parse_roles(&given.unwrap_or_default().roles) {
            Ok(roles) if !own.is_empty() && roles.is_subset(own) => {
                self.tell(call(roles.into_iter().collect())).await
            }
            _ => Ok(()),
        }
    }

    async fn kill(&self, request: scheduler::Kill) -> Result<(), Failure> {
        let seen = self.seen().await?;
        let Some(task) = self.task(&seen, &request.task_id) else {
            let aware = self.session.is_partition_aware();
            self.session.send(&update(status::unknown(&seen, request.task_id, request.agent_id, aware)));
            return Ok(());
        };
        if request.agent_id.is_some_and(|id| ids::agent(&id.value, self.session.cell) != Some(task.agent)) {
            return Ok(());
        }
        let grace = request.kill_policy.and_then(|policy| policy.grace_period);
        let grace_ms = grace.map(|grace| nanos_to_ms(grace).min(KILL_GRACE_MAX_MS));
        let call = Call::Kill { call: self.session.header, task: task.task_id.clone(), grace_ms };
        drop(seen);
        self.tell(call).await
    }

    /// The broker responds for known tasks, so that its response is ordered with their updates.
    async fn reconcile(&self, asked: Vec<scheduler::reconcile::Task>) -> Result<(), Failure> {
        let CallId { framework, session, .. } = self.session.header;
        let mut tasks = Vec::new();
        if !asked.is_empty() {
            let (seen, aware) = (self.seen().await?, self.session.is_partition_aware());
            for asked in asked {
                match self.task(&seen, &asked.task_id) {
                    Some(task) => tasks.push(task.task_id.clone()),
                    None => self.session.send(&update(status::unknown(
                        &seen,
                        asked.task_id,
                        asked.agent_id,
                        aware,
                    ))),
                }
                tokio::task::consume_budget().await;
            }
            if tasks.is_empty() {
                return Ok(());
            }
        }
        self.tell(Call::Reconcile { framework, session, tasks }).await
    }

    async fn shutdown(&self, request: scheduler::Shutdown) -> Result<(), Failure> {
        let (call, id) = (self.session.header, &request.executor_id.value);
        let agent = ids::agent(&request.agent_id.value, self.session.cell);
        let Some((agent, executor)) = agent.zip(ExecutorId::new(id).ok()) else { return Ok(()) };
        // The default executor has no process, so its tasks are killed instead.
        let is_member = |task: &&Task| {
            let label =
                task.spec.labels.get(task::DEFAULT_EXECUTOR).map_or(task.task_id.as_str(), String::as_str);
            task.framework == call.framework && task.spec.executor.is_none() && label == id
        };
        let members: Vec<TaskId> = self
            .seen()
            .await?
            .tasks_on_agent(agent)
            .filter(is_member)
            .map(|task| task.task_id.clone())
            .collect();
        for task in members {
            self.tell(Call::Kill { call, task, grace_ms: None }).await?;
        }
        self.tell(Call::ShutdownExecutor { call, agent, executor }).await
    }

    async fn message(&self, request: scheduler::Message) -> Result<(), Failure> {
        if request.data.len() > EXECUTOR_MESSAGE_BYTES_MAX {
            self.adapter.refuse("message.data");
            return Err(Failure::invalid(format!(
                "message.data: the limit is {EXECUTOR_MESSAGE_BYTES_MAX} bytes"
            )));
        }
        let CallId { framework, session, .. } = self.session.header;
        let agent = ids::agent(&request.agent_id.value, self.session.cell);
        let Some((agent, executor)) = agent.zip(ExecutorId::new(&request.executor_id.value).ok()) else {
            return Ok(());
        };
        match self.call(Call::SendMessage { framework, session, agent, executor, data: request.data }).await {
            // Delivery is best effort.
            Ok(_) | Err(Refused::NotFound { .. } | Refused::Busy { .. }) => Ok(()),
            Err(refused) => Err(failure(refused)),
        }
    }

    async fn update_framework(&self, request: scheduler::Subscribe) -> Result<(), Failure> {
        let (call, old) = (self.session.header, self.session.profile());
        let refuse = |field: crate::convert::BadField| {
            self.adapter.refuse(field.path);
            Failure::invalid(field)
        };
        let new = Profile::new(request).map_err(refuse)?;
        let changed = [
            (new.info.id != old.info.id, "framework_info.id"),
            (new.info.user != old.info.user, "framework_info.user"),
            (new.info.checkpoint() != old.info.checkpoint(), "framework_info.checkpoint"),
            (new.info.principal != old.info.principal, "framework_info.principal"),
        ];
        if let Some((_, path)) = changed.into_iter().find(|(changed, _)| *changed) {
            return Err(refuse(bad(path, "cannot change")));
        }
        let gone = || Failure::new(409, "The framework was removed or has subscribed again");
        let info = {
            let seen = self.seen().await?;
            let record = seen.framework(call.framework).ok_or_else(gone)?;
            new.to_native(&record.info.user, ids::alias(record, self.session.cell))
        };
        let request =
            native::UpdateFrameworkRequest { call: Some(to_proto::call_header(&call)), info: Some(info) };
        let update =
            from_proto::update_framework(request).map_err(|why| refuse(bad("framework_info", why)))?;
        let new = Arc::new(new);
        // Offers in a new role may be sent before the response.
        self.session.state().profile = new.clone();
        if let Err(refused) = self.call(update).await {
            self.session.state().profile = old.clone();
            return Err(match refused {
                Refused::Rejected(
                    Rejection::UnknownFramework | Rejection::FrameworkCompleted | Rejection::SessionFenced,
                ) => gone(),
                other => failure(other),
            });
        }
        let active: Vec<Role> = new.roles.difference(&new.suppressed).cloned().collect();
        if !new.suppressed_roles().is_empty() {
            self.tell(Call::Suppress { call, roles: new.suppressed_roles() }).await?;
        }
        // This also clears the filters of offers that the old constraints excluded.
        if !active.is_empty() {
            self.tell(Call::Revive { call, roles: active }).await?;
        }
        Ok(())
    }
}
