//! Turns the engine's steps into operations on offers. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_client::{Conversion, Offer, Plan, VolumeName};
use proffer_packages::plan::{Operation, Step, holder};
use proffer_types::resources::ScalarKind;
use proffer_types::{Resources, TaskId, TaskLaunch};

use crate::stock::Stock;

/// Operations on the offers of one agent in one role.
pub(super) struct Draft {
    pub(super) plan: Plan,
    stock: Stock,
}

impl Draft {
    pub(super) fn new(offers: &[Offer]) -> Self {
        let offered = offers.iter().try_fold(Resources::new(), |sum, it| sum.checked_add(&it.resources));
        Self {
            plan: Plan::new(offers.iter().map(|offer| offer.id).collect()),
            stock: Stock { role: offers[0].role.clone(), free: offered.unwrap_or_default() },
        }
    }

    /// Adds the operations of `step`; `None` if the offers lack something for it.
    pub(super) fn add(&mut self, step: &Step) -> Option<()> {
        let name: VolumeName = step.claim.parse().ok()?;
        let (labels, steps) = (holder(&step.claim).labels(), &mut self.plan.steps);
        let mut left = self.stock.clone();
        match &step.operation {
            Operation::Reserve { amount, create } => {
                let resources = amount.clone().into();
                left.free.sub(&resources).ok()?;
                let create = create.as_ref().map(|volume| left.create(volume)).transpose().ok()?;
                let reserve = (!amount.is_empty()).then_some(Conversion::Reserve { resources, labels });
                steps.extend(reserve.into_iter().chain(create).map(Into::into));
            }
            Operation::Grow(bytes) => {
                let volume = left.free.volume(&name)?;
                let more = bytes.saturating_sub(volume.quantities.scalar(ScalarKind::Disk));
                left.free.sub(&Resources::extra_disk(volume.attribution.disk_name(), more)).ok()?;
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
                    .try_for_each(|mount| left.free.volume(&mount.volume).map(drop))?;
                let prefix = if launch.task.is_pull() { "pull." } else { "" };
                let task = TaskLaunch {
                    task_id: TaskId::new(&launch.task.to_string()).ok()?,
                    name: format!("{prefix}{}.{}", launch.task.pod, launch.task.package),
                    env: BTreeMap::new(),
                    array: None,
                };
                left.free.sub(&spec.resources).ok()?;
                steps.push(proffer_client::Step::of_spec(Arc::new(spec), vec![task]));
            }
        }
        self.stock = left;
        Some(())
    }
}
