//! Edge proxies that keep running after an upgrade, and ignore newer settings.

use proffer_types::settings::{EDGE_STOP_DELAY_MAX_MS, Name};

use crate::seen::Seen;

const SINCE_0_6: [Name; 4] =
    [Name::EdgeKeepAlive, Name::EdgeProxyProtocol, Name::EdgeHealthPath, Name::EdgeStopDelay];

impl Seen {
    /// Why a setting has no effect yet, and the remedy.
    pub(crate) fn edge_warning(&self, name: Name) -> Option<String> {
        if !SINCE_0_6.contains(&name) || self.registry.setting(name).value().is_none() {
            return None;
        }
        // A task does not record its program's version, but since 0.6 its grace period includes the stop delay.
        let executors =
            self.executors().filter(|it| it.role.is_edge() && it.spec.kill_grace_ms < EDGE_STOP_DELAY_MAX_MS);
        let tasks = executors
            .flat_map(|it| self.tasks_on_agent(it.agent))
            .filter(|it| it.role.is_edge() && it.spec.executor.is_some());
        let commands = Vec::from_iter(tasks.map(|it| format!("`proffer kill {}`", it.task_id)));
        (!commands.is_empty()).then(|| {
            format!(
                "Edge proxies that were started before 0.6 ignore {name}. Replace them one at a time: {}",
                commands.join(", ")
            )
        })
    }
}
