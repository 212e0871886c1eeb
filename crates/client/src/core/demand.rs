//! The framework's demand, which a leader forgets with the subscription.
//!
//! The core subscribes with the roles that have a demand suppressed, states the demand, and then revives them. So the
//! framework gets no offers that ignore its demand in between.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_types::command::Operation;
use proffer_types::demand::{Demand, QueueEntry, Shape};
use proffer_types::{Resources, Role};

use super::{Core, Request, Ticket};

/// The latest demand in each role, less what was launched since. `None` if it was withdrawn.
#[derive(Clone, Debug, Default)]
pub(super) struct Demands {
    pub(super) by_role: BTreeMap<Role, Option<Demand>>,
    pub(super) queues: BTreeMap<Role, Arc<[QueueEntry]>>,
    /// Calls below this ticket were made before the current subscription.
    resumed_at: Ticket,
}

impl Demands {
    pub(super) fn queue_for(&self, request: &Request) -> Arc<[QueueEntry]> {
        let Request::SetDemand { role, .. } = request else { return Arc::default() };
        self.queues.get(role).cloned().unwrap_or_default()
    }

    /// Subtracts launched tasks, as the leader does: a group is one instance, and shapes are matched by their amounts.
    pub(super) fn launched<T, E>(&mut self, role: &Role, operation: &Operation, outcomes: &[Result<T, E>]) {
        // The launch may be the queue's, and the framework states both again after it.
        if self.queues.get(role).is_some_and(|queue| !queue.is_empty()) {
            return;
        }
        let Some(Some(demand)) = self.by_role.get_mut(role) else { return };
        let launched = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
        let (each, instances) = match operation {
            Operation::Convert(_) => return,
            Operation::Launch(launch) => (amounts([&launch.spec.resources]), launched),
            Operation::LaunchGroup(members) => {
                (amounts(members.iter().map(|member| &member.spec.resources)), launched.min(1))
            }
        };
        let mut left = u32::try_from(instances).unwrap_or(u32::MAX);
        for Shape { count, .. } in
            demand.shapes.iter_mut().filter(|shape| amounts([&shape.resources]) == each)
        {
            let taken = left.min(*count);
            (*count, left) = (*count - taken, left - taken);
        }
    }
}

/// The sums of the scalars, reserved or not.
fn amounts<'a>(all: impl IntoIterator<Item = &'a Resources>) -> BTreeMap<&'a str, u64> {
    let mut sums: BTreeMap<&str, u64> = BTreeMap::new();
    for (kind, amount) in
        all.into_iter().flat_map(Resources::entries).flat_map(|entry| entry.quantities.amounts())
    {
        let sum = sums.entry(kind).or_default();
        *sum = sum.saturating_add(amount);
    }
    sums
}

impl Core {
    pub(crate) fn set_queue(
        &mut self,
        now: u64,
        role: Role,
        demand: Option<Demand>,
        queue: Vec<QueueEntry>,
    ) -> Ticket {
        self.demands.queues.insert(role.clone(), queue.into());
        self.call(now, Request::SetDemand { role, demand })
    }

    pub(crate) fn queue_of(&self, ticket: Ticket) -> Arc<[QueueEntry]> {
        self.open.get(&ticket).map(|call| Arc::clone(&call.queue)).unwrap_or_default()
    }

    /// States this demand with the first subscription.
    #[must_use]
    pub fn with_demand(mut self, demand: BTreeMap<Role, Demand>) -> Self {
        self.demands.by_role = demand.into_iter().map(|(role, demand)| (role, Some(demand))).collect();
        self
    }

    /// Whether the core is restating the demand after subscribing. Until then the leader has its roles suppressed.
    pub fn is_restating_demand(&self) -> bool {
        let restates = |request: &Request| matches!(request, Request::SetDemand { .. } | Request::Revive(_));
        self.open.values().any(|call| call.own && restates(&call.request))
    }

    /// A subscription has begun.
    pub(super) fn restate_demand(&mut self, now: u64) {
        self.demands.resumed_at = Ticket(self.next_ticket);
        for (role, demand) in self.demands.by_role.clone() {
            self.open_call(now, Request::SetDemand { role, demand }, true);
        }
    }

    /// A call has been answered.
    pub(super) fn continue_restating(&mut self, now: u64, ticket: Ticket, request: &Request, own: bool) {
        match request {
            // Also if it was refused, as by a master that does not know the call.
            Request::SetDemand { .. } if own => {
                // All roles at once, or the first would take the room that was held for the others.
                let is_last = !self.open.iter().any(|(other, call)| {
                    *other != ticket && call.own && matches!(*call.request, Request::SetDemand { .. })
                });
                let is_due = |role: &&Role| {
                    is_last && !self.suppressed.contains(role) && self.config.info.roles.contains(role)
                };
                let roles = Vec::from_iter(self.demands.by_role.keys().filter(is_due).cloned());
                if !roles.is_empty() {
                    self.open_call(now, Request::Revive(roles), true);
                }
            }
            // An earlier leader may have committed it, so that this one has not subtracted its tasks.
            Request::Accept { .. } | Request::AcceptPlans { .. } if ticket < self.demands.resumed_at => {
                self.restate_demand(now);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {

    use proffer_types::LaunchId;
    use proffer_types::command::Launch;
    use proffer_types::record::TaskSpec;

    use super::super::tests::{config, dials, drain, subscribed};
    use super::super::{Failure, Output, Refused, RefusedKind};
    use super::*;

    fn sent(core: &mut Core) -> Vec<(Ticket, Request)> {
        let sent = |output| match output {
            Output::Send { ticket, request, .. } => Some((ticket, Request::clone(&request))),
            _ => None,
        };
        drain(core).into_iter().filter_map(sent).collect()
    }

    #[test]
    fn each_subscription_states_what_is_left_before_it_takes_offers() {
        let (role, resources) = (Role::star(), Resources::parse("cpus:1;mem:1GiB").unwrap());
        let demand = |count| Demand { shapes: vec![Shape::new(resources.clone(), count)], gang: false };
        let mut core = Core::new(config(&["a"])).with_demand([(role.clone(), demand(3))].into());
        core.on_time(0);
        for (term, left) in [(1, 3), (2, 2)] {
            let outputs = drain(&mut core);
            let is_held = |it: &Output| matches!(it, Output::Dial { subscribe, .. } if subscribe.suppressed.contains(&role));
            assert!(outputs.iter().any(is_held));
            let dial = dials(&outputs)["a"];
            core.on_heard(0, dial, subscribed(term));
            let [(ticket, request)] = &sent(&mut core)[..] else { panic!("one call") };
            assert_eq!(*request, Request::SetDemand { role: role.clone(), demand: Some(demand(left)) });
            // A master that does not know the call must make offers all the same.
            let unknown =
                Refused { kind: RefusedKind::Unimplemented, reason: String::new(), message: String::new() };
            core.on_reply(0, dial, *ticket, Err(Failure::Refused(unknown)));
            let [(ticket, request)] = &sent(&mut core)[..] else { panic!("one call") };
            assert_eq!(*request, Request::Revive(vec![role.clone()]));
            core.on_reply(0, dial, *ticket, Ok(super::super::Reply::Done { index: 0 }));

            let spec = Arc::new(TaskSpec { resources: resources.clone(), ..TaskSpec::default() });
            let launch = Operation::Launch(Launch { spec, tasks: Vec::new() });
            core.demands.launched(&role, &launch, &[Ok(LaunchId(1)), Err(())]);
            core.on_stream_end(0, dial, Failure::Resync);
        }
    }
}
