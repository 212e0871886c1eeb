//! Translates a framework's events and writes them to its stream.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use proffer_mesos_wire::v1::capability::Type as Capability;
use proffer_mesos_wire::v1::scheduler::{self, Event, event::Type};
use proffer_mesos_wire::v1::{self, TaskState as State};
use proffer_queries::seen::Seen;
use proffer_types::call::Call;
use proffer_types::command::Ack;
use proffer_types::event::{FrameworkEvent, StreamEnd, Update};
use proffer_types::record::{Payload, Status};
use proffer_types::{LaunchId, Offer, Sight, Source, TaskState};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::session::{Held, Session, error, event, update};
use crate::convert::{ids, offer, status};
use crate::{Adapter, Events, Item};

/// Clients tell the two errors apart by these texts.
pub(super) const REMOVED: &str = "Framework has been removed";
const FAILED_OVER: &str = "Framework failed over";
/// How long a client may read nothing once its stream has ended or its backlog is large.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const STALLED_BACKLOG_BYTES_MAX: usize = 4 << 20;
/// The filter for offers that a framework's capabilities or constraints exclude. An agent's attributes may change.
const UNWANTED_FILTER_MS: u64 = 60_000;
/// Keeps a record well below the 4 MiB that some clients accept.
const OFFERS_PER_EVENT: usize = 200;

/// The client is gone, or this master no longer leads.
struct Gone;

pub(super) struct Pump {
    pub(super) adapter: Adapter,
    /// The subscriber's permissions, for calls on its behalf.
    pub(super) sight: Sight,
    pub(super) session: Arc<Session>,
    pub(super) events: Box<dyn Events>,
    pub(super) records: mpsc::Sender<Vec<u8>>,
}

impl Pump {
    pub(super) async fn run(mut self, first: Vec<Item>) {
        let end = self.forward(first).await;
        self.adapter.sessions.remove(&self.session);
        // Clients abort on an ERROR, and subscribe again if the stream just ends.
        let text = match end {
            Ok(StreamEnd::SessionFenced | StreamEnd::Replaced) => FAILED_OVER,
            Ok(StreamEnd::FrameworkCompleted) if !self.session.is_leaving.load(Ordering::Relaxed) => REMOVED,
            _ => return,
        };
        let _ = self.send(&error(text)).await;
    }

    async fn forward(&mut self, mut items: Vec<Item>) -> Result<StreamEnd, Gone> {
        loop {
            self.items(std::mem::take(&mut items)).await?;
            while let Some(record) = { self.session.state().take_record() } {
                self.write(record).await?;
            }
            tokio::select! {
                next = self.events.next() => match next {
                    Ok(next) => items = next,
                    Err(end) => return Ok(end),
                },
                () = self.session.has_backlog.notified() => {}
                () = self.records.closed() => return Err(Gone),
            }
        }
    }

    async fn items(&self, items: Vec<Item>) -> Result<(), Gone> {
        if items.iter().all(|item| matches!(item, Item::Event(FrameworkEvent::Heartbeat))) {
            return Ok(());
        }
        let seen = self.adapter.master.seen(Sight::master()).await.map_err(|_| Gone)?;
        let framework = self.session.header.framework;
        for item in items {
            match item {
                Item::Open { state, .. } => {
                    let launches: Vec<LaunchId> = state
                        .tasks_of_framework(framework)
                        .filter(|task| !task.pending.is_empty())
                        .map(|task| task.launch_id)
                        .collect();
                    for task in launches.into_iter().filter_map(|launch| state.task(launch)) {
                        for pending in &task.pending {
                            let converted =
                                status::to_mesos(&state, task, pending, self.session.is_partition_aware());
                            self.update(task.launch_id, &task.pending, pending, converted).await?;
                        }
                    }
                }
                Item::Tasks(state) => {
                    let launches: Vec<LaunchId> =
                        state.tasks_of_framework(framework).map(|task| task.launch_id).collect();
                    for task in launches.into_iter().filter_map(|launch| state.task(launch)) {
                        self.reconciled(status::to_mesos(
                            &state,
                            task,
                            &task.status,
                            self.session.is_partition_aware(),
                        ))
                        .await?;
                    }
                }
                Item::Event(event) => self.event(&seen, event).await?,
            }
        }
        let is_pending = |launch| seen.task(launch).is_some_and(|task| !task.pending.is_empty());
        self.session.state().delivered.prune(is_pending);
        Ok(())
    }

    async fn event(&self, seen: &Seen, given: FrameworkEvent) -> Result<(), Gone> {
        let cell = self.session.cell;
        let failure = |failure| Event { failure: Some(failure), ..event(Type::Failure) };
        let converted = match given {
            FrameworkEvent::Offers(offers) => return self.offers(seen, &offers).await,
            FrameworkEvent::Update(given) => return self.status(seen, given).await,
            FrameworkEvent::Rescind(offers) => {
                for id in offers {
                    if self.session.state().offers.remove(&id).is_none() {
                        continue;
                    }
                    let rescind = Some(scheduler::Rescind { offer_id: id.text(cell).into() });
                    self.send(&Event { rescind, ..event(Type::Rescind) }).await?;
                }
                return Ok(());
            }
            FrameworkEvent::Failure { agent, .. } => {
                failure(scheduler::Failure { agent_id: Some(agent.text(cell).into()), ..Default::default() })
            }
            FrameworkEvent::ExecutorEnded { agent, executor, status } => failure(scheduler::Failure {
                agent_id: Some(agent.text(cell).into()),
                executor_id: Some(executor.as_str().into()),
                status: Some(status::wait_status(&status)),
            }),
            FrameworkEvent::Message { agent, executor, data } => {
                let message = scheduler::Message {
                    agent_id: agent.text(cell).into(),
                    executor_id: executor.as_str().into(),
                    data,
                };
                Event { message: Some(message), ..event(Type::Message) }
            }
            _ => return Ok(()),
        };
        self.send(&converted).await
    }

    async fn offers(&self, seen: &Seen, offers: &[Offer]) -> Result<(), Gone> {
        let (session, profile) = (&self.session, self.session.profile());
        for offers in offers.chunks(OFFERS_PER_EVENT) {
            let (mut wanted, mut unwanted) = (Vec::new(), Vec::new());
            for offer in offers {
                // If the agent was removed meanwhile, the offer is rescinded already.
                let Some(agent) = seen.agent(offer.agent) else { continue };
                let Some(converted) =
                    offer::to_mesos(offer, &agent.info, (&session.framework_id, &profile), seen)
                else {
                    unwanted.push(offer.id);
                    continue;
                };
                let held = Held {
                    agent: offer.agent,
                    role: offer.role.clone(),
                    info: Arc::new(agent.info.clone()),
                    level: seen.level(),
                };
                session.state().offers.insert(offer.id, held);
                wanted.push(converted);
            }
            if !unwanted.is_empty() {
                let (framework, session) = (session.header.framework, session.header.session);
                self.call(Call::Decline {
                    framework,
                    session,
                    offers: unwanted,
                    filter_ms: UNWANTED_FILTER_MS,
                })
                .await;
            }
            if !wanted.is_empty() {
                self.send(&Event {
                    offers: Some(scheduler::Offers { offers: wanted }),
                    ..event(Type::Offers)
                })
                .await?;
            }
        }
        Ok(())
    }

    async fn status(&self, seen: &Seen, given: Update) -> Result<(), Gone> {
        let (task_id, aware) = (given.task_id.as_str(), self.session.is_partition_aware());
        let Some((launch, status)) = given.launch.zip(given.status.as_ref()) else {
            return self.send(&update(status::unknown(seen, task_id.into(), None, aware))).await;
        };
        let converted =
            status::of_launch(seen, (launch, task_id, given.agent), seen.task(launch), status, aware);
        if given.acknowledge {
            let pending = seen.task(launch).map_or(&[][..], |task| &task.pending);
            self.update(launch, pending, status, converted).await
        } else {
            self.reconciled(converted).await
        }
    }

    fn knows_killing(&self) -> bool {
        self.session.profile().info.has(Capability::TaskKillingState)
    }

    /// Sends a status that the client must acknowledge, or acknowledges one that Mesos would not send.
    async fn update(
        &self,
        launch: LaunchId,
        pending: &[Status],
        status: &Status,
        mut converted: v1::TaskStatus,
    ) -> Result<(), Gone> {
        if is_hidden(status, self.knows_killing()) {
            // The leader repeats the status, so it is acknowledged later.
            if covers_visible(status, pending, self.knows_killing()) {
                return Ok(());
            }
            let acks = vec![Ack { launch, master_seq: status.master_seq, task_seq: status.task_seq }];
            let (driver, sight, call) =
                (self.adapter.driver.clone(), self.sight.clone(), self.session.header);
            // Waiting for each commit would slow down the stream when many tasks are killed.
            tokio::spawn(async move { driver.call(sight, Call::Acknowledge { call, acks }).await });
            return Ok(());
        }
        if !self.session.state().delivered.advance(launch, status) {
            return Ok(());
        }
        if converted.state() == State::TaskKilling && !self.knows_killing() {
            converted.set_state(State::TaskRunning);
        }
        self.send(&update(v1::TaskStatus { uuid: Some(ids::uuid(launch, status)), ..converted })).await
    }

    async fn reconciled(&self, mut status: v1::TaskStatus) -> Result<(), Gone> {
        if status.state() == State::TaskKilling && !self.knows_killing() {
            status.set_state(State::TaskRunning);
        }
        status.set_source(v1::Source::Master);
        status.set_reason(v1::Reason::Reconciliation);
        self.send(&update(status)).await
    }

    /// If it fails, the stream ends or the offers expire.
    async fn call(&self, call: Call) {
        let _ = self.adapter.driver.call(self.sight.clone(), call).await;
    }

    fn send(&self, event: &Event) -> impl Future<Output = Result<(), Gone>> + use<'_> {
        self.write(self.session.media.record(event))
    }

    /// The master ends the stream of a client that falls too far behind. Only closing its connection then frees the rest.
    async fn write(&self, record: Vec<u8>) -> Result<(), Gone> {
        loop {
            match timeout(STALL_TIMEOUT, self.records.reserve()).await {
                Ok(room) => return room.map(|room| room.send(record)).map_err(|_| Gone),
                Err(_)
                    if self.events.has_ended()
                        || self.session.state().backlog_bytes > STALLED_BACKLOG_BYTES_MAX =>
                {
                    tracing::warn!(
                        framework.id = self.session.framework_id,
                        "a Mesos framework does not read its events"
                    );
                    self.session.hang_up.notify_one();
                    return Err(Gone);
                }
                Err(_) => {}
            }
        }
    }
}

/// Whether Mesos would not send this status. An executor's RUNNING is recorded as KILLING after a kill order.
fn is_hidden(status: &Status, knows_killing: bool) -> bool {
    let is_from_executor = status.source == Source::Task
        || matches!(status.payload, Payload::Data(_) | Payload::MesosDetails(_));
    status.state == TaskState::Staging
        || (status.state == TaskState::Killing && !knows_killing && !is_from_executor)
}

/// Whether acknowledging `status` would also acknowledge one that the client may not have received.
fn covers_visible(status: &Status, pending: &[Status], knows_killing: bool) -> bool {
    pending.iter().any(|earlier| earlier.position() < status.position() && !is_hidden(earlier, knows_killing))
}

#[cfg(test)]
mod tests {
    use proffer_types::Reason;

    use super::*;

    #[test]
    fn hiding_killing_loses_no_status_of_an_executor() {
        let pending = [
            (1, TaskState::Running, Source::Task),
            (2, TaskState::Killing, Source::Agent),
            (3, TaskState::Killing, Source::Task),
        ]
        .map(|(task_seq, state, source)| Status { task_seq, ..Status::new(state, Reason::None, source) });
        assert_eq!(pending.each_ref().map(|status| is_hidden(status, false)), [false, true, false]);
        assert!(covers_visible(&pending[1], &pending, false));
        assert!(!covers_visible(&pending[1], &pending[1..], false));
    }
}
