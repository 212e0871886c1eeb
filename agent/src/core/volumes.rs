//! Persistent volumes as a need of a launch. The [`Ledger`] knows their condition; this module knows who uses them.
//!
//! A launch gets its volumes in the step that hands it to the containerizer, and has them until its container is empty. Both
//! follow from its phase, which the checkpoint restores, so there is no lock to store or to leak.

use std::collections::{BTreeMap, BTreeSet};

use proffer_disks::volumes::{Access, Inventory, Ledger, Transfer};
use proffer_types::event::AgentReport;
use proffer_types::record::Status;
use proffer_types::volume::{VolumeInfo, VolumeName, VolumeRecord};
use proffer_types::{LaunchId, Reason, Source, TaskState};

use super::task::Task;
use super::{Core, Effect, Phase};

#[derive(Clone, Debug, Default)]
pub(super) struct Volumes {
    pub(super) ledger: Ledger,
    /// The held launches that mount a persistent volume.
    pub(super) mounting: BTreeSet<LaunchId>,
}

/// Whether a container that mounts a volume may have a process. Until recovery has removed the containers that the checkpoint
/// lacks, that is true of every volume.
fn is_used(
    name: &VolumeName,
    mounting: &BTreeSet<LaunchId>,
    held: &BTreeMap<LaunchId, Task>,
    recovered: bool,
) -> bool {
    let mut tasks = mounting.iter().filter_map(|launch| held.get(launch));
    let has_container = |task: &Task| !matches!(task.phase, Phase::Staged | Phase::Ended);
    !recovered || tasks.any(|task| has_container(task) && task.mounts().iter().any(|it| it.volume == *name))
}

impl Core {
    /// The job of the last [`Effect::Volumes`] is done.
    pub fn on_volumes(&mut self, inventory: Inventory) {
        self.volumes.ledger.on_done(inventory);
        self.retry_mounting();
    }

    /// It is time to scan the disks again, and to retry failed steps.
    pub fn on_volumes_tick(&mut self) {
        self.volumes.ledger.on_tick();
    }

    /// The stored volume that launches get under this name.
    pub fn volume(&self, name: &VolumeName) -> Option<&VolumeInfo> {
        self.volumes.ledger.find(name)
    }

    /// The stored volume, if files can be added to it now. Tasks may be using it.
    ///
    /// # Errors
    /// Why a launch could not have it either.
    pub fn ready_volume(&self, name: &VolumeName) -> Result<VolumeInfo, Access> {
        let access = self.volumes.ledger.access(name, name.role(), false);
        self.volume(name).filter(|_| access == Access::Ready).cloned().ok_or(access)
    }

    /// Begins a backup or a restore of a volume.
    ///
    /// # Errors
    /// As [`Ledger::begin`].
    pub fn begin_transfer(
        &mut self,
        name: &VolumeName,
        uid: u64,
        transfer: Transfer,
    ) -> Result<VolumeInfo, Access> {
        let is_used = self.is_used(name);
        self.volumes.ledger.begin((name, uid), transfer, is_used)
    }

    /// A backup or a restore has ended. Launches that wait for the volume are retried after the scan that follows.
    pub fn end_transfer(&mut self, name: &VolumeName) {
        self.volumes.ledger.end(name);
    }

    pub(super) fn on_volume_records(&mut self, records: Vec<VolumeRecord>) {
        self.volumes.ledger.on_records(records);
        self.retry_mounting();
    }

    fn is_used(&self, name: &VolumeName) -> bool {
        is_used(name, &self.volumes.mounting, &self.held, self.recovered)
    }

    /// Has the staged launches with volumes considered again, oldest first.
    pub(super) fn retry_mounting(&mut self) {
        let is_staged =
            |launch: &&LaunchId| self.held.get(launch).is_some_and(|it| it.phase == Phase::Staged);
        self.staged.extend(self.volumes.mounting.iter().filter(is_staged));
    }

    /// A launch has ended or is forgotten, so others may get its volumes.
    pub(super) fn free_volumes(&mut self, launch: LaunchId) {
        if self.volumes.mounting.remove(&launch) {
            self.retry_mounting();
        }
    }

    /// Whether these launches can have all their volumes now. One that never can fails. If `is_last_need`, one that has to wait
    /// reports why.
    pub(super) fn can_mount(&mut self, members: &[LaunchId], is_last_need: bool) -> bool {
        let Some((launch, access)) = self.obstacle(members) else { return true };
        let newest = self.held.get(&launch).and_then(|task| task.updates.newest());
        match access {
            Access::Refused(message) => {
                let status = Status::new(TaskState::Failed, Reason::ContainerRefused, Source::Agent);
                self.conclude(launch, Status { message, ..status });
            }
            // Once for each cause, because every status is an entry in the masters' log.
            Access::Wait(message) if is_last_need && newest.is_none_or(|it| it.message != message) => {
                let status = Status::new(TaskState::Staging, Reason::None, Source::Agent);
                self.say(launch, Status { message, ..status });
            }
            Access::Wait(_) | Access::Ready => {}
        }
        false
    }

    /// The first launch that is refused a volume, or else the first that has to wait.
    fn obstacle(&self, members: &[LaunchId]) -> Option<(LaunchId, Access)> {
        let mut waiting = None;
        for &launch in members {
            let Some(order) = self.held.get(&launch).and_then(|task| task.order.as_ref()) else { continue };
            for mount in &order.spec.container.persistent {
                match self.volumes.ledger.access(&mount.volume, &order.role, self.is_used(&mount.volume)) {
                    Access::Ready => {}
                    wait @ Access::Wait(_) => waiting = waiting.or(Some((launch, wait))),
                    refused @ Access::Refused(_) => return Some((launch, refused)),
                }
            }
        }
        waiting
    }

    /// Emits the ledger's next job and its report.
    pub(super) fn tend_volumes(&mut self) {
        let Volumes { ledger, mounting } = &mut self.volumes;
        let job = ledger.next_job(|name| is_used(name, mounting, &self.held, self.recovered));
        self.effects.extend(job.map(Effect::Volumes));
        if let Some(reports) = ledger.take_report() {
            self.send(AgentReport::Volumes(reports));
        }
    }
}
