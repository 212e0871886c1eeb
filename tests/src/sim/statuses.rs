//! Every status that an agent has accepted from an executor reaches the framework, in order.

use std::collections::{BTreeMap, BTreeSet};

use proffer_client::core::TaskView;
use proffer_types::{LaunchId, Reason, TaskState};

/// The `seq` of executors' statuses, which they also put into the data.
#[derive(Default)]
pub(crate) struct Statuses {
    /// Tasks that started at a cluster version that keeps backlogs.
    pub(crate) covered: BTreeSet<LaunchId>,
    pub(crate) accepted: BTreeMap<LaunchId, u32>,
    delivered: BTreeMap<LaunchId, u32>,
}

impl Statuses {
    /// Any instance of the task's framework has received an update.
    pub(crate) fn on_update(&mut self, TaskView { launch, status, .. }: &TaskView) {
        if !self.covered.contains(launch) {
            return;
        }
        let delivered = self.delivered.entry(*launch).or_default();
        if let Ok(seq) = status.data[..].try_into().map(u32::from_be_bytes) {
            assert!(seq <= *delivered + 1, "{launch:?}: status {seq} follows {delivered}");
            *delivered = seq.max(*delivered);
        }
        let is_checkpoint_lost = status.state == TaskState::GoneByOperator
            || matches!(status.reason, Reason::HostRebooted | Reason::LaunchLost);
        if status.state.is_terminal() && !is_checkpoint_lost {
            let accepted = self.accepted.get(launch).copied().unwrap_or(0);
            assert!(accepted <= *delivered, "{launch:?} ends after {delivered} of {accepted} statuses");
        }
    }
}
