//! What the allocator's holds need of the leader: when tasks will end, and that backfilled tasks do end in time.

use proffer_allocator::Occupant;
use proffer_registry::{Registry, is_leaving};
use proffer_types::command::Operation;
use proffer_types::record::{Lifetime, Task};
use proffer_types::{AgentId, Offer};

use crate::preemption::GRACE_MAX_MS;

/// After this time, a task that has not said whether it ends is taken for a service. Room must not stay idle for ever behind one.
const UNKNOWN_LIFETIME_MS: u64 = 600_000;

pub(crate) fn occupants(registry: &Registry, agent: AgentId, now: u64) -> Vec<Occupant<'_>> {
    let live = registry.launches_on_agent(agent).filter(|task| !task.is_terminal());
    live.filter_map(|task| {
        Some(Occupant {
            role: &task.role,
            resources: &task.resources,
            launched_ms: task.created_at.0,
            ends_ms: ends_ms(task, now)?,
        })
    })
    .collect()
}

/// A limit counts from the launch. If it counted from the start, each slow download would move a hold's start, and admit more backfill.
fn ends_ms(task: &Task, now: u64) -> Option<u64> {
    match (task.spec.lifetime, task.spec.time_limit_ms()) {
        _ if task.preemption.is_some() => Some(now),
        (Lifetime::Service, _) => None,
        _ if is_leaving(task, GRACE_MAX_MS) => Some(now),
        (_, Some(limit_ms)) => Some(task.created_at.0.saturating_add(limit_ms)),
        (Lifetime::Job, None) => Some(u64::MAX),
        (Lifetime::Unknown, None) => {
            (task.spec.health.is_none() && now < task.created_at.0 + UNKNOWN_LIFETIME_MS).then_some(u64::MAX)
        }
    }
}

/// Whether the operations could keep an offer's resources past the time at which a held request needs them.
pub(crate) fn overstays(offer: &Offer, operations: &[Operation], now: u64) -> bool {
    let Some(allotment) = offer.allotment.as_ref().filter(|it| it.deadline_ms < u64::MAX) else {
        return false;
    };
    let is_late =
        |limit_ms: Option<u64>| limit_ms.is_none_or(|it| now.saturating_add(it) > allotment.deadline_ms);
    // The agent enforces no limit on an executor's tasks.
    operations.iter().any(|it| {
        matches!(it, Operation::Convert(_))
            || it.specs().any(|spec| spec.executor.is_some() || is_late(spec.time_limit_ms()))
    })
}
