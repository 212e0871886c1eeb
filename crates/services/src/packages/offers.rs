//! Turns the engine's steps into operations on offers. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_client::{Conversion, Labels, Launch, NewVolume, Offer, Plan, VolumeName};
use proffer_packages::plan::{Operation, Step};
use proffer_types::{Attribution, Quantities, Resources, TaskId, TaskLaunch};

use super::observe::labels;

/// Operations on the offers of one agent in one role.
pub(super) struct Draft {
    pub(super) plan: Plan,
    /// What the operations have left.
    offered: Resources,
}

impl Draft {
    pub(super) fn new(offers: &[Offer]) -> Self {
        let offered = offers.iter().try_fold(Resources::new(), |sum, it| sum.checked_add(&it.resources));
        Self {
            plan: Plan::new(offers.iter().map(|offer| offer.id).collect()),
            offered: offered.unwrap_or_default(),
        }
    }

    /// Adds the operations of `step`; `None` if the offers lack something for it.
    pub(super) fn add(&mut self, step: &Step) -> Option<()> {
        let name: VolumeName = step.claim.parse().ok()?;
        let (labels, steps) = (labels(name.name()), &mut self.plan.steps);
        let disk = |bytes| Quantities::scalars(0, 0, bytes, 0);
        match &step.operation {
            Operation::Reserve { amount, create } => {
                let all = amount.saturating_add(&disk(create.unwrap_or(0)));
                self.offered = self.offered.checked_sub(&all.into()).ok()?;
                if !amount.is_empty() {
                    steps.push(Conversion::Reserve { resources: amount.clone().into(), labels }.into());
                }
                if let Some(bytes) = *create {
                    let volume = NewVolume { name, bytes, shared: false, labels: Labels::new() };
                    steps.push(Conversion::Create { volume, from: Attribution::unreserved() }.into());
                }
            }
            Operation::Grow(bytes) => {
                let more = disk(*bytes).without(&self.offered.volume(&name)?.quantities);
                self.offered = self.offered.checked_sub(&more.into()).ok()?;
                steps.push(Conversion::Grow { name, bytes: *bytes }.into());
            }
            Operation::Launch(launch) => {
                let mut spec = launch.spec.clone();
                if !launch.task.is_pull() {
                    spec.resources = spec.resources.reserve(name.role(), &labels)?;
                }
                spec.container
                    .persistent
                    .iter()
                    .try_for_each(|mount| self.offered.volume(&mount.volume).map(drop))?;
                let prefix = if launch.task.is_pull() { "pull." } else { "" };
                let task = TaskLaunch {
                    task_id: TaskId::new(&launch.task.to_string()).ok()?,
                    name: format!("{prefix}{}.{}", launch.task.pod, launch.task.package),
                    env: BTreeMap::new(),
                    array: None,
                };
                self.offered = self.offered.checked_sub(&spec.resources).ok()?;
                steps.push(Launch { spec: Arc::new(spec), tasks: vec![task] }.into());
            }
        }
        Some(())
    }
}
