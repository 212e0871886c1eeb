//! Logs each committed step of a launch in its [span](proffer_support::telemetry::launch), on the leader.

use proffer_registry::{Change, Registry};
use proffer_support::telemetry::launch::{TARGET, is_logged, span};
use tracing::debug;

use crate::replica::Watch;

pub(crate) struct History;

impl Watch for History {
    fn applied(&mut self, _: u64, registry: &Registry, changes: &[Change]) {
        if is_logged() {
            changes.iter().for_each(|change| log(registry, change));
        }
    }
}

fn log(registry: &Registry, change: &Change) {
    let (launch, framework) = match *change {
        Change::KillOrdered { launch, .. } => (launch, None),
        Change::TaskLaunched { launch, framework, .. }
        | Change::StatusChanged { launch, framework, .. }
        | Change::Acknowledged { launch, framework } => (launch, Some(framework)),
        _ => return,
    };
    // The same entry may have moved the task to the history.
    let retired = || registry.history_of_framework(framework?).find(|task| task.launch_id == launch);
    let task = registry.task(launch).or_else(retired);
    let cell = registry.cluster().unwrap_or_default().tag();
    let framework = framework.or_else(|| task.map(|task| task.framework)).unwrap_or_default().text(cell);
    let _span = span(launch.0, &task.map_or("?", |task| task.task_id.as_str()), &framework).entered();
    match change {
        Change::TaskLaunched { agent, resources, .. } => {
            debug!(target: TARGET, { agent.id = %agent.text(cell), %resources }, "launch committed");
        }
        Change::KillOrdered { .. } => debug!(target: TARGET, "kill committed"),
        Change::StatusChanged { status, .. } => {
            let (state, reason) = (status.state.name(), status.reason_word());
            debug!(target: TARGET, state, reason, detail = status.message, "status committed");
        }
        _ => debug!(target: TARGET, "status acknowledged"),
    }
}
