//! Logs each step of a launch in its [span](proffer_support::telemetry::launch).

use std::collections::BTreeMap;

use proffer_support::telemetry::launch::{TARGET, is_logged, span};
use proffer_types::LaunchId;
use proffer_types::record::LaunchOrder;
use tracing::span::EnteredSpan;
use tracing::{Span, debug};

use crate::core::{Core, Effect, Record};

/// The spans of held launches. They are kept here, because the core has dropped a launch before its last effects are performed.
#[derive(Default)]
pub(crate) struct History {
    spans: BTreeMap<LaunchId, Span>,
}

impl History {
    /// Enters a launch's span, if the history is logged.
    pub(crate) fn enter(&mut self, core: &Core, launch: LaunchId) -> Option<EnteredSpan> {
        if !is_logged() {
            return None;
        }
        if let Some(order) = core.launch(launch).and_then(|held| held.order) {
            self.open(core, order);
        }
        self.spans.get(&launch).cloned().map(Span::entered)
    }

    fn open(&mut self, core: &Core, order: &LaunchOrder) {
        let cell = core.identity().cluster.unwrap_or_default().tag();
        let new = || span(order.launch.0, &order.task_id, &order.framework.text(cell));
        self.spans.entry(order.launch).or_insert_with(new);
    }

    /// Logs an effect. Returns the span in which to perform it.
    pub(crate) fn log(&mut self, core: &Core, effect: &Effect) -> Option<EnteredSpan> {
        let span = if is_logged() { self.log_step(core, effect) } else { None };
        // Also if the level was lowered since the span was opened.
        if let Effect::Checkpoint(Record::Forgotten(launch)) = effect {
            self.spans.remove(launch);
        }
        span
    }

    fn log_step(&mut self, core: &Core, effect: &Effect) -> Option<EnteredSpan> {
        let (launch, step) = match effect {
            Effect::Recover { living, .. } => {
                for launch in living {
                    let _span = self.enter(core, *launch);
                    debug!(target: TARGET, "recovering after a restart of the agent");
                }
                return None;
            }
            Effect::Make { launch, need } => (*launch, format!("provisioning {need:?}")),
            Effect::Kill { launch, .. } => return self.enter(core, *launch),
            Effect::Checkpoint(record) => match record {
                Record::Launch(order) => {
                    self.open(core, order);
                    (order.launch, "launch checkpointed".into())
                }
                Record::Assigned { launch, instance } => {
                    (*launch, format!("assigned to supervisor {instance}"))
                }
                Record::Handed(launch) => (*launch, "handed to its executor".into()),
                Record::Kill { launch, order } => (*launch, format!("kill ordered ({})", order.reason)),
                Record::Condemned { launch, reason } => (*launch, format!("killed by the agent ({reason})")),
                Record::Forget(launch) => (*launch, "unknown to the masters: killing it".into()),
                Record::Forgotten(launch) => (*launch, "forgotten".into()),
                Record::Status { launch, status } => {
                    let _span = self.enter(core, *launch);
                    let (state, reason) = (status.state.name(), status.reason.name());
                    debug!(target: TARGET, state, reason, detail = status.message, "status checkpointed");
                    return None;
                }
                Record::Seen(_) | Record::Heard { .. } | Record::Devices(_) => return None,
            },
            _ => return None,
        };
        let span = self.enter(core, launch);
        debug!(target: TARGET, "{step}");
        span
    }
}
