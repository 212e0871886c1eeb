//! A prediction as a response.

use proffer_broker::Wanting;
use proffer_broker::what_if::{Placement, Source, predict};
use proffer_registry::Registry;
use proffer_types::event::Refused;
use proffer_types::what_if::Scenario;
use proffer_types::{LaunchId, Role};
use proffer_wire::admin::v1 as pb;
use proffer_wire::admin::v1::what_if_response as part;
use proffer_wire::to_proto::quota;

use crate::roles::Ledger;

/// The most placements, lost tasks and preempted tasks in a response, which must stay below 1 MiB.
const ROWS_MAX: usize = 500;
const ROLES_MAX: usize = 200;

/// Predicts a scenario. It takes as long as loading a new leader, so call it on a thread that may block.
pub fn respond(
    now: &Registry,
    wanting: Vec<Wanting>,
    scenario: &Scenario,
) -> Result<pb::WhatIfResponse, Refused> {
    let mut predicted = predict(now, wanting, scenario)?;
    predicted.placements.sort_by_key(|one| one.fit == one.count);
    let stopped = |launch: &LaunchId, preempted_for: Option<&Role>| {
        let task = now.task(*launch)?;
        Some(part::Stopped {
            framework_id: task.framework.0,
            task_id: task.task_id.to_string(),
            role: task.role.to_string(),
            hostname: now.agent(task.agent)?.info.hostname.clone(),
            preempted_for: preempted_for.map(Role::to_string).unwrap_or_default(),
        })
    };
    let lost = predicted.lost.iter().take(ROWS_MAX).filter_map(|launch| stopped(launch, None));
    let preempted =
        predicted.preempted.iter().take(ROWS_MAX).filter_map(|(it, role)| stopped(it, Some(role)));
    let before = Ledger::new(now, &[]);
    let after = Ledger { usage: predicted.usage, ..Ledger::new(&predicted.registry, &[]) };
    let mut names = [before.names(), after.names()].concat();
    names.sort_by(|a, b| a.components().cmp(b.components()));
    names.dedup();
    let rows = names.iter().map(|role| (before.row(role), after.row(role)));
    let (roles_before, roles_after) = rows.filter(|(before, after)| before != after).take(ROLES_MAX).unzip();
    Ok(pb::WhatIfResponse {
        view: None,
        capacity_before: Some(quota(before.capacity.amounts())),
        capacity_after: Some(quota(after.capacity.amounts())),
        placements: predicted.placements.into_iter().take(ROWS_MAX).map(placement).collect(),
        stopped: lost.chain(preempted).collect(),
        lost: predicted.lost.len() as u64,
        preempted: predicted.preempted.len() as u64,
        roles_before,
        roles_after,
        warnings: predicted.warnings,
    })
}

fn placement(one: Placement) -> part::Placement {
    let source = match one.source {
        Source::New => "new",
        Source::Waiting => "waiting",
        Source::Lost => "lost",
    };
    part::Placement {
        name: one.name,
        source: source.into(),
        role: one.role.to_string(),
        resources: Some(quota(one.resources.amounts())),
        count: one.count,
        fit: one.fit,
        by_preemption: one.by_preemption,
        cause: one.cause.into(),
    }
}
