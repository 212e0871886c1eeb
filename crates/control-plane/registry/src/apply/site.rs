//! The state of a site that is restored on new machines.

use proffer_types::command::{Command, Entry};
use proffer_types::framework::{SERVICES_NAME, SERVICES_RESTORED_KEY, SERVICES_TEARDOWN_KEY};
use proffer_types::{Caller, Reason};

use super::Step;
use crate::Registry;

impl Registry {
    /// Removes all agents and revokes their keys, so that their volumes are lost, and has `proffer-services` suspend its
    /// workloads. Only before [`recovered`](Self::recovered): other masters would not know of it.
    pub fn abandon_machines(&mut self, wall_ms: u64) {
        let entry = Entry {
            term: 0,
            time: self.meta.time,
            wall_ms,
            caller: Caller::master(),
            command: Command::Tick,
        };
        let (index, agents) = (self.meta.applied, Vec::from_iter(self.agents().map(|agent| agent.id)));
        let mut step = Step { state: self, index, entry: &entry, changes: Vec::new() };
        for agent in agents {
            if let Some(key) = step.state.access.key_of_agent(agent) {
                _ = step.revoke_node(key);
            }
            step.remove_for_good(agent, Reason::AgentGone);
        }
        if let Some(services) = self.name_owner(SERVICES_NAME) {
            let mut store = self.store(services);
            for key in [SERVICES_TEARDOWN_KEY, SERVICES_RESTORED_KEY] {
                store.set(key, Some((self.meta.last_id + 1).to_string().into_bytes()), index);
            }
            self.stores.insert(services, store);
        }
    }
}
