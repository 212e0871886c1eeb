//! The predicted effect of hypothetical changes.

use proffer_types::{CellTag, FrameworkId, Quantities};
use proffer_wire::admin::v1 as pb;
use serde::Serialize;

use crate::role::{amounts, quantities};
use crate::{Amounts, Role, optional};

/// What `proffer what-if` reports.
#[derive(Clone, Debug, Serialize)]
pub struct Prediction {
    /// Whether every new, waiting and lost task would be launched.
    pub fits: bool,
    /// The resources of the reachable agents.
    pub capacity: Changed<Amounts>,
    pub placements: Vec<Placement>,
    /// How many tasks would be lost with their agents.
    pub lost: u64,
    /// How many tasks would be preempted.
    pub preempted: u64,
    /// The first of those tasks.
    pub stopped: Vec<Stopped>,
    /// The roles whose settings, share or use would change.
    pub roles: Vec<Changed<Role>>,
    pub warnings: Vec<String>,
    /// `capacity` for text.
    #[serde(skip)]
    pub exact_capacity: Changed<Quantities>,
}

/// A value now, and after the changes.
#[derive(Clone, Debug, Serialize)]
pub struct Changed<T> {
    pub before: T,
    pub after: T,
}

/// Whether equal tasks would fit.
#[derive(Clone, Debug, Serialize)]
pub struct Placement {
    /// Their service or framework.
    pub name: String,
    /// `new`, `waiting` or `lost`.
    pub source: String,
    pub role: String,
    /// Of each task.
    pub resources: Amounts,
    pub count: u64,
    /// How many would be launched.
    pub fit: u64,
    /// How many of those only after preemption.
    pub by_preemption: u64,
    /// Why the rest would not.
    pub cause: Option<String>,
    /// `resources` for text.
    #[serde(skip)]
    pub exact: Quantities,
}

/// A task that would be lost or preempted.
#[derive(Clone, Debug, Serialize)]
pub struct Stopped {
    pub framework_id: String,
    pub task_id: String,
    pub role: String,
    pub hostname: String,
    /// Absent if it would be lost with its agent.
    pub preempted_for: Option<String>,
}

impl Prediction {
    /// The record of a response.
    pub fn new(given: pb::WhatIfResponse, cell: CellTag) -> Self {
        let placement = |one: pb::what_if_response::Placement| {
            let exact = quantities(one.resources.as_ref());
            let pb::what_if_response::Placement { name, source, role, count, fit, by_preemption, .. } = one;
            let (resources, cause) = (amounts(&exact), optional(&one.cause));
            Placement { name, source, role, resources, count, fit, by_preemption, cause, exact }
        };
        let stopped = |task: pb::what_if_response::Stopped| Stopped {
            framework_id: FrameworkId(task.framework_id).text(cell),
            task_id: task.task_id,
            role: task.role,
            hostname: task.hostname,
            preempted_for: optional(&task.preempted_for),
        };
        let [before, after] = [given.capacity_before, given.capacity_after].map(|it| quantities(it.as_ref()));
        let roles = given.roles_before.into_iter().zip(given.roles_after);
        Self {
            fits: given.placements.iter().all(|one| one.fit == one.count),
            capacity: Changed { before: amounts(&before), after: amounts(&after) },
            placements: given.placements.into_iter().map(placement).collect(),
            lost: given.lost,
            preempted: given.preempted,
            stopped: given.stopped.into_iter().map(stopped).collect(),
            roles: roles
                .map(|(before, after)| Changed { before: before.into(), after: after.into() })
                .collect(),
            warnings: given.warnings,
            exact_capacity: Changed { before, after },
        }
    }
}
