//! The operator's event stream: the whole state, then its changes.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::time::Duration;

use proffer_mesos_wire::v1::master::event::{self, Type};
use proffer_mesos_wire::v1::master::{Event, Task};
use proffer_mesos_wire::{Media, v1};
use proffer_queries::events::Cursor;
use proffer_queries::rows::offered_by_agent;
use proffer_registry::Change;
use proffer_web::Master;
use tokio::time::{Instant, sleep, sleep_until};

use super::document::Document;
use super::output::{Chunks, Gone};
use super::records;
use super::snapshot::{Held, Snapshot};
use crate::transport::HEARTBEAT;

/// Clients that read by line see a record only when the next one starts, so a heartbeat follows the last one.
const NUDGE: Duration = Duration::from_millis(100);
/// The pause after each batch, which limits what a subscriber asks of the leader.
const PAUSE: Duration = Duration::from_millis(25);
const BATCH_MAX: usize = 1_024;

/// The first event, without its frame.
pub(super) fn subscribed(snapshot: &Snapshot, media: Media) -> Vec<u8> {
    Document::encode(media, (Type::Subscribed.as_str_name(), Type::Subscribed.into()), |event| {
        event.message(("subscribed", 2), |subscribed| {
            subscribed.message(("get_state", 1), |state| records::write_state(snapshot, state));
            subscribed.double(("heartbeat_interval_seconds", 2), HEARTBEAT.as_secs_f64());
        });
    })
}

/// Sends the changes after `snapshot`. It ends if this master stops leading, or if the client has fallen so far behind that
/// they are no longer retained. The client then subscribes again.
pub(super) async fn follow(
    master: &dyn Master,
    mut snapshot: Snapshot,
    media: Media,
    chunks: Chunks,
) -> Result<(), Gone> {
    let (sight, epoch) = (snapshot.view.registry.sight().clone(), snapshot.view.epoch);
    let mut after = Cursor { index: snapshot.view.registry.applied(), ordinal: u32::MAX };
    let mut changed = master.feed().watch();
    let mut heartbeat_at = Instant::now();
    loop {
        changed.mark_unchanged();
        let Ok(batch) = master.feed().read(&sight, Some(after), BATCH_MAX) else { return Ok(()) };
        after = batch.cursor;
        let changes: Vec<&Change> = batch.events.iter().filter_map(|event| event.change()).collect();
        if batch.events.iter().all(|event| event.launch().is_some()) {
            let Ok(registry) = master.seen(sight.clone()).await else { return Ok(()) };
            snapshot.view.registry = registry;
        } else {
            let Some(view) = master.view(sight.clone()).await.ok().filter(|view| view.epoch == epoch) else {
                return Ok(());
            };
            snapshot.view = view;
        }
        for record in records_of(&snapshot, &changes, media) {
            chunks.send(record.into()).await?;
            heartbeat_at = Instant::now() + NUDGE;
        }
        if Instant::now() >= heartbeat_at {
            chunks.send(media.record(&of_type(Type::Heartbeat)).into()).await?;
            heartbeat_at = Instant::now() + HEARTBEAT;
        }
        if batch.last {
            sleep(PAUSE).await;
            tokio::select! {
                changed = changed.changed() => changed.map_err(|_| Gone)?,
                () = sleep_until(heartbeat_at) => {}
                () = chunks.closed() => return Err(Gone),
            }
        }
    }
}

fn of_type(kind: Type) -> Event {
    Event { r#type: Some(kind.into()), ..Event::default() }
}

/// `snapshot` is from after the changes, and possibly after later ones.
fn records_of(snapshot: &Snapshot, changes: &[&Change], media: Media) -> Vec<Vec<u8>> {
    let registry = &snapshot.view.registry;
    let retired =
        LazyCell::new(|| registry.history().map(|task| (task.launch_id, task)).collect::<BTreeMap<_, _>>());
    let held = LazyCell::new(|| snapshot.held(|framework, _| framework));
    let offered = LazyCell::new(|| offered_by_agent(&snapshot.view));
    let task = |launch| {
        registry.task(launch).or_else(|| retired.get(&launch).copied()).filter(|task| !task.is_executor())
    };
    let changed = |id, held: Option<&Held<'_>>| {
        let nothing = Held::default();
        let framework = records::framework(snapshot, registry.framework(id)?, held.unwrap_or(&nothing));
        Some(event::FrameworkChanged { framework })
    };
    let event = |change: &Change| {
        Some(match *change {
            Change::TaskLaunched { launch, .. } => {
                let state = v1::TaskState::TaskStaging.into();
                let task = Task { state, statuses: Vec::new(), ..records::task(snapshot, task(launch)?) };
                Event { task_added: Some(event::TaskAdded { task }), ..of_type(Type::TaskAdded) }
            }
            Change::StatusChanged { launch, framework, ref status, .. } => {
                let status = records::task_status(snapshot, task(launch)?, status);
                let framework_id = snapshot.framework_id(framework).into();
                let task_updated = Some(event::TaskUpdated { framework_id, state: status.state, status });
                Event { task_updated, ..of_type(Type::TaskUpdated) }
            }
            Change::AgentRegistered { agent, .. } | Change::AgentAttached { agent, returned: true, .. } => {
                let agent = records::agent(snapshot, registry.agent(agent)?, &offered);
                Event { agent_added: Some(event::AgentAdded { agent }), ..of_type(Type::AgentAdded) }
            }
            Change::AgentUnreachable { agent } | Change::AgentRemoved { agent } => {
                let agent_removed = Some(event::AgentRemoved { agent_id: agent.text(snapshot.cell).into() });
                Event { agent_removed, ..of_type(Type::AgentRemoved) }
            }
            Change::FrameworkAdded { framework } => {
                Event { framework_added: Some(changed(framework, None)?), ..of_type(Type::FrameworkAdded) }
            }
            Change::FrameworkUpdated { framework }
            | Change::FrameworkReconnected { framework }
            | Change::FrameworkDisconnected { framework } => {
                let framework_updated = Some(changed(framework, held.get(&framework))?);
                Event { framework_updated, ..of_type(Type::FrameworkUpdated) }
            }
            Change::FrameworkCompleted { framework, .. } => {
                let framework_info = snapshot.framework_info(registry.framework(framework)?);
                let framework_removed = Some(event::FrameworkRemoved { framework_info });
                Event { framework_removed, ..of_type(Type::FrameworkRemoved) }
            }
            _ => return None,
        })
    };
    changes.iter().filter_map(|change| event(change)).map(|event| media.record(&event)).collect()
}
