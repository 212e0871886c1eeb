//! SetDemand. Like Suppress and Revive it changes only the leader's memory, and is ordered by its sequence number.

use std::collections::BTreeMap;

use proffer_allocator::Event;
use proffer_registry::Registry;
use proffer_types::command::{CallId, Rejection};
use proffer_types::demand::{Demand, QueueEntry};
use proffer_types::event::Refused;
use proffer_types::{AgentId, FrameworkId, Role, Sight};

use crate::Broker;

/// What frameworks still want and have not been offered, in the roles in which they have stated it.
pub type Demands = BTreeMap<FrameworkId, BTreeMap<Role, Vec<Demand>>>;

impl Broker {
    pub(crate) fn set_demand(
        &mut self,
        registry: &Registry,
        sight: &Sight,
        call: &CallId,
        role: Role,
        demand: Option<Demand>,
        entries: Vec<QueueEntry>,
    ) -> Result<(), Refused> {
        let framework = call.framework;
        self.check_session(registry, framework, call.session)?;
        let roles = registry.framework(framework).map(|f| f.info.roles.as_slice()).unwrap_or_default();
        if !roles.contains(&role) {
            let reason = format!("the framework is not in role `{role}`");
            return Err(Refused::Invalid { field: "role".into(), reason });
        }
        if call.seq > 0 && call.seq < registry.done_below(call.session) {
            return Err(Refused::Rejected(Rejection::Stale));
        }
        // A demand lasts as long as its stream, and is stated again on the next one.
        let Some(subscriber) = self.subscribers.get(&framework) else { return Ok(()) };
        if subscriber.session != call.session {
            return Ok(());
        }
        if call.seq > 0 {
            let calls = self.demand_calls.entry(framework).or_default();
            calls.retain(|role, _| roles.contains(role));
            match calls.get(&role) {
                Some(newest) if newest.seq == call.seq && newest.content != call.content => {
                    return Err(Refused::Rejected(Rejection::ContentDiffers));
                }
                // Also a retry: it must not undo what launches have subtracted since.
                Some(newest) if newest.seq >= call.seq => return Ok(()),
                _ => drop(calls.insert(role.clone(), *call)),
            }
        }
        // Otherwise a team could call all its work a service, and take what is held for others.
        let is_trusted = !entries.is_empty() && sight.check_every_role("a queue").is_ok();
        self.tell(Event::QueueStated { framework, role: role.clone(), entries, is_trusted });
        self.tell(Event::DemandStated { framework, role, demand });
        Ok(())
    }

    /// Tells the allocator what constraints are matched against.
    pub(crate) fn describe(&mut self, registry: &Registry, agent: AgentId) {
        if let Some(info) = registry.agent(agent).map(|record| &record.info) {
            let (hostname, attributes) =
                (info.hostname.clone(), info.published_attributes().into_owned().into());
            self.tell(Event::AgentDescribed { agent, hostname, attributes });
        }
    }

    /// The unmet demand of all frameworks that want offers.
    pub fn demands(&self) -> Demands {
        let mut demands = Demands::new();
        for wanting in self.allocator.wanting_clients() {
            if let Some(unmet) = wanting.unmet {
                demands.entry(wanting.framework).or_default().entry(wanting.role).or_default().push(unmet);
            }
        }
        demands
    }
}
