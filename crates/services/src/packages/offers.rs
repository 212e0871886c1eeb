//! Turns the engine's steps into operations on offers. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_client::{Conversion, Labels, Launch, NewVolume, Offer, Plan, VolumeName};
use proffer_plans::{Operation, Step};
use proffer_types::{Attribution, Quantities, Resources, TaskId, TaskLaunch};

use super::observe::labels;

/// The operations of `step` on the offers of its agent and role; `None` if these lack something.
pub(super) fn plan(step: &Step, offers: &[Offer]) -> Option<Plan> {
    let name: VolumeName = step.claim.parse().ok()?;
    let offered =
        offers.iter().try_fold(Resources::new(), |sum, offer| sum.checked_add(&offer.resources).ok())?;
    let (labels, mut plan) = (labels(name.name()), Plan::new(offers.iter().map(|offer| offer.id).collect()));
    let has = |amount: &Quantities| offered.part(&Attribution::unreserved()).contains(amount);
    let disk = |bytes| Quantities::scalars(0, 0, bytes, 0);
    match &step.operation {
        Operation::Reserve { amount, create } => {
            has(&amount.saturating_add(&disk(create.unwrap_or(0)))).then_some(())?;
            if !amount.is_empty() {
                plan = plan.then(Conversion::Reserve { resources: amount.clone().into(), labels });
            }
            if let Some(bytes) = *create {
                let volume = NewVolume { name, bytes, shared: false, labels: Labels::new() };
                plan = plan.then(Conversion::Create { volume, from: Attribution::unreserved() });
            }
            Some(plan)
        }
        Operation::Grow(bytes) => {
            let more = disk(*bytes).without(&offered.volume(&name)?.quantities);
            has(&more).then(|| plan.then(Conversion::Grow { name, bytes: *bytes }))
        }
        Operation::Launch(launch) => {
            let mut spec = launch.spec.clone();
            spec.resources =
                spec.resources.reserve(name.role(), &labels).filter(|it| offered.contains(it))?;
            spec.container.persistent.iter().try_for_each(|mount| offered.volume(&mount.volume).map(drop))?;
            let task = TaskLaunch {
                task_id: TaskId::new(&launch.task.to_string()).ok()?,
                name: format!("{}.{}", launch.task.pod, launch.task.package),
                env: BTreeMap::new(),
                array: None,
            };
            Some(plan.then(Launch { spec: Arc::new(spec), tasks: vec![task] }))
        }
    }
}
