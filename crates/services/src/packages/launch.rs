//! Turns the engine's steps into operations on offers. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_client::{Conversion, VolumeName};
use proffer_packages::plan::{Operation, Step, holder};
use proffer_types::resources::ScalarKind;
use proffer_types::{Resources, TaskId, TaskLaunch};

use crate::offers::Stock;

/// The operations of `step`; `None` if what is `left` of the offers lacks something for it.
pub(super) fn operations(step: &Step, left: &mut Stock) -> Option<Vec<proffer_client::Step>> {
    let name: VolumeName = step.claim.parse().ok()?;
    let labels = holder(&step.claim).labels();
    match &step.operation {
        Operation::Reserve { amount, create } => {
            let resources = amount.clone().into();
            left.free.sub(&resources).ok()?;
            let create = create.as_ref().map(|volume| left.create(volume)).transpose().ok()?;
            let reserve = (!amount.is_empty()).then_some(Conversion::Reserve { resources, labels });
            Some(reserve.into_iter().chain(create).map(Into::into).collect())
        }
        Operation::Grow(bytes) => {
            let volume = left.free.volume(&name)?;
            let more = bytes.saturating_sub(volume.quantities.scalar(ScalarKind::Disk));
            left.free.sub(&Resources::extra_disk(volume.attribution.disk_name(), more)).ok()?;
            Some(vec![Conversion::Grow { name, bytes: *bytes }.into()])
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
            Some(vec![proffer_client::Step::of_spec(Arc::new(spec), vec![task])])
        }
    }
}
