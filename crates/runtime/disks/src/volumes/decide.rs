//! What follows from the leader's records and the contents of the disks: steps to take, and conditions to report.

use std::collections::BTreeMap;

use proffer_types::volume::{VolumeCondition, VolumeGoal, VolumeInfo, VolumeName, VolumeRecord};

use crate::volumes::{directory_name, parse_directory_name};

/// A volume on a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// As stored beside its data, with the disk on which it was found.
    pub info: VolumeInfo,
    /// The size of its files, if that is known.
    pub used_bytes: Option<u64>,
    /// Whether the file system enforces its size.
    pub enforced: bool,
}

/// What the disks hold after a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The volumes that have their data.
    pub held: Vec<Held>,
    /// The declared disks, each with the reason if it cannot be used. The work directory's, named "", may be left out.
    pub disks: BTreeMap<String, Option<String>>,
    /// Directories of volumes that are not intact, by name, with the reason.
    pub damaged: BTreeMap<String, String>,
    /// Directories of volumes that have no room for writes, by name, with the reason.
    pub full: BTreeMap<String, String>,
    /// Directories of volumes whose data was deleted by hand, or is restored only in part.
    pub emptied: Vec<String>,
    /// The steps of the job that failed, with the reason.
    pub failed: Vec<(Step, String)>,
}

/// A change of a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Make an empty volume.
    Create(VolumeInfo),
    /// Raise a volume's size to this one.
    Grow(VolumeInfo),
    /// Delete a volume with its data.
    Destroy(VolumeInfo),
}

/// Steps to take in order, after which the disks are scanned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Job {
    /// May be empty.
    pub steps: Vec<Step>,
}

impl Step {
    /// The volume that it changes.
    pub fn volume(&self) -> &VolumeInfo {
        let (Self::Create(volume) | Self::Grow(volume) | Self::Destroy(volume)) = self;
        volume
    }
}

/// The steps that bring the disks in line with the records. `in_use` says whether a container or a transfer has a volume.
pub fn decide(
    records: &[VolumeRecord],
    inventory: &Inventory,
    in_use: impl Fn(&VolumeName) -> bool,
) -> Vec<Step> {
    let step = |VolumeRecord { info, goal }: &VolumeRecord| {
        let held = inventory.find(info).map(|held| &held.info);
        match (goal, held) {
            (VolumeGoal::Destroy, _) if in_use(&info.name) => None,
            (VolumeGoal::Destroy, Some(held)) => Some(Step::Destroy(held.clone())),
            (VolumeGoal::Destroy, None) => inventory.has_remains(info).then(|| Step::Destroy(info.clone())),
            // A smaller size comes from masters that were restored from a backup.
            (_, Some(held)) => (info.bytes > held.bytes)
                .then(|| Step::Grow(VolumeInfo { bytes: info.bytes, ..held.clone() })),
            (VolumeGoal::Create, None) => {
                inventory.obstacle(info).is_none().then(|| Step::Create(info.clone()))
            }
            (VolumeGoal::Restore | VolumeGoal::Keep, None) => None,
        }
    };
    records.iter().filter_map(step).collect()
}

impl Inventory {
    /// The volume with this name and uid.
    pub fn find(&self, volume: &VolumeInfo) -> Option<&Held> {
        self.held.iter().find(|held| held.info.uid == volume.uid && held.info.name == volume.name)
    }

    fn damage(&self, volume: &VolumeInfo) -> Option<&String> {
        self.damaged.get(&directory_name(volume))
    }

    fn has_remains(&self, volume: &VolumeInfo) -> bool {
        self.damage(volume).is_some() || self.emptied.contains(&directory_name(volume))
    }

    /// Why a disk cannot be used.
    pub(crate) fn unavailable(&self, disk: &str) -> Option<String> {
        match self.disks.get(disk) {
            Some(why) => why.clone(),
            None if disk.is_empty() => None,
            None => Some(format!("disk {disk} is unavailable: it is not in the agent's --volume-disks")),
        }
    }

    /// Why no empty directory may be made for a volume.
    fn obstacle(&self, volume: &VolumeInfo) -> Option<String> {
        if self.held.iter().any(|held| held.info.name == volume.name) {
            return Some("the agent holds an earlier volume with this name: adopt or destroy that".into());
        }
        // Its role cannot be known, so it may be an earlier volume with this name.
        let is_namesake = |directory: &str| {
            parse_directory_name(directory).is_some_and(|(name, _)| name == volume.name.name())
        };
        let damaged = self.damaged.iter().find(|(directory, _)| is_namesake(directory));
        damaged.map(|(_, why)| why.clone()).or_else(|| self.unavailable(&volume.disk))
    }

    /// The condition of a record's volume with its explanation; `None` while a step is to come. `failure` is that of its last step.
    pub(crate) fn condition(
        &self,
        VolumeRecord { info, goal }: &VolumeRecord,
        failure: Option<&String>,
    ) -> Option<(VolumeCondition, String)> {
        use VolumeCondition::{Deleted, Failed, Incomplete, Missing, Ready};
        let failure = failure.cloned();
        let unavailable = self.unavailable(&info.disk);
        match (goal, self.find(info).is_some()) {
            (VolumeGoal::Destroy, is_held) if is_held || self.has_remains(info) => {
                failure.map(|why| (Failed, why))
            }
            (VolumeGoal::Destroy, _) => {
                Some(unavailable.map_or((Deleted, String::new()), |why| (Failed, why)))
            }
            (_, true) => {
                let full = self.full.get(&directory_name(info)).cloned();
                Some((Ready, Vec::from_iter(full.into_iter().chain(failure)).join("; ")))
            }
            (VolumeGoal::Create, false) => self.obstacle(info).or(failure).map(|why| (Failed, why)),
            (VolumeGoal::Restore, false) => {
                let advice = || {
                    format!(
                        "it has no data yet: run `proffer backup restore {0}` or `proffer volume restore {0} FILE`",
                        info.name
                    )
                };
                Some((Incomplete, unavailable.unwrap_or_else(advice)))
            }
            (VolumeGoal::Keep, false) => {
                let advice = || {
                    format!(
                        "its directory is gone: put it back, or run `proffer backup restore {0}`, `proffer volume restore {0} FILE` or `proffer volume \
                         destroy {0}`",
                        info.name
                    )
                };
                Some((Missing, unavailable.or_else(|| self.damage(info).cloned()).unwrap_or_else(advice)))
            }
        }
    }
}
