//! The volumes on the agents' disks, and the two promises about them: no volume is deleted without a DESTROY, and no
//! exclusive volume has two users.
//!
//! Both are checked on what the hosts hold and run. The masters' records only say which volume a DESTROY meant.

use std::collections::{BTreeMap, BTreeSet};

use proffer_disks::volumes::{Held, Inventory, Job, Step};
use proffer_registry::Registry;
use proffer_types::claim::{ClaimOrder, Conversion};
use proffer_types::command::{Command, Entry, Operation};
use proffer_types::record::LaunchOrder;
use proffer_types::volume::{VolumeInfo, VolumeName, VolumeState};
use proffer_types::{AgentInfo, LaunchId, Quantities, Resources, features};

use super::claims::is_shared;
use super::world::{Happening, World};

/// The name of each host's extra disk.
pub(super) const EXTRA_DISK: &str = "ssd";

/// A volume's name and uid.
type Key = (VolumeName, u64);

fn key(volume: &VolumeInfo) -> Key {
    (volume.name.clone(), volume.uid)
}

/// The disks of a host. They survive the agent's process, its removal from the cluster, and a reboot.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    volumes: BTreeMap<Key, VolumeInfo>,
    /// The extra disk was not mounted at this boot.
    pub(crate) is_unmounted: bool,
    /// The volumes that each launch was given.
    mounts: BTreeMap<LaunchId, Vec<Key>>,
}

impl Disks {
    pub(crate) fn has_volumes(&self) -> bool {
        !self.volumes.is_empty()
    }

    fn is_visible(&self, volume: &VolumeInfo) -> bool {
        volume.disk.is_empty() || !self.is_unmounted
    }

    fn visible(&self) -> impl Iterator<Item = &VolumeInfo> {
        self.volumes.values().filter(|volume| self.is_visible(volume))
    }
}

/// What the log and the operators have done to volumes.
#[derive(Default)]
pub(crate) struct Fates {
    /// Named by a committed DESTROY.
    destroyed: BTreeSet<Key>,
    /// Deleted by hand.
    vanished: BTreeSet<Key>,
}

/// An event of an agent's disk worker.
pub(crate) enum DiskEvent {
    /// It performs the steps of a job.
    Work(Job),
    /// It has scanned the disks after a job.
    Done(Inventory),
    Tick,
}

impl World {
    /// Adds a host's disks to what its agent declares at a start. Sizes vary, and the fourth host has an earlier version.
    pub(crate) fn declare_disks(&mut self, n: usize, info: &mut AgentInfo) {
        if !self.is_stateful() {
            return;
        }
        let bytes = self.rng.one_of(&[1 << 30, 1 << 30, 1 << 30, 256 << 20]);
        info.resources.add(&Quantities::scalars(0, 0, bytes, 0).into()).expect("it has no disk yet");
        if n == 3 {
            return;
        }
        if !self.agents[n].disks.is_unmounted {
            info.resources
                .add(&Resources::extra_disk(EXTRA_DISK, 512 << 20))
                .expect("it has no such disk yet");
        }
        info.features.insert(features::PERSISTENT_VOLUMES.into());
        self.disk_soon(n, DiskEvent::Tick);
    }

    pub(crate) fn disk_soon(&mut self, n: usize, event: DiskEvent) {
        let delay = match event {
            DiskEvent::Tick => 10_000,
            _ => self.rng.one_of(&[1, 5, 20, 600]),
        };
        self.at(delay, Happening::Disk { agent: n, life: self.agents[n].life, event: Box::new(event) });
    }

    pub(crate) fn disk_event(&mut self, n: usize, life: u64, event: DiskEvent) {
        let node = &mut self.agents[n];
        let Some(live) = node.live.as_mut().filter(|_| node.life == life) else { return };
        match event {
            DiskEvent::Work(job) => {
                let inventory = self.work(n, job);
                return self.disk_soon(n, DiskEvent::Done(inventory));
            }
            DiskEvent::Done(inventory) => live.core.on_volumes(inventory),
            DiskEvent::Tick => {
                live.core.on_volumes_tick();
                self.disk_soon(n, DiskEvent::Tick);
            }
        }
        self.flush_agent(n);
    }

    fn work(&mut self, n: usize, job: Job) -> Inventory {
        let mut inventory = Inventory::default();
        for step in job.steps {
            if !self.calm && self.rng.percent(5) {
                inventory.failed.push((step, "the disk is full".into()));
            } else {
                self.perform(n, step);
            }
        }
        let disks = &self.agents[n].disks;
        let held = |info: &VolumeInfo| Held { info: info.clone(), used_bytes: None, enforced: true };
        inventory.held = disks.visible().map(held).collect();
        inventory.disks.insert(EXTRA_DISK.into(), disks.is_unmounted.then(|| "it is not mounted".into()));
        inventory
    }

    fn perform(&mut self, n: usize, step: Step) {
        let key = key(step.volume());
        let users = self.users(n, &key);
        let (disks, checker) = (&mut self.agents[n].disks, &mut self.checker);
        assert!(disks.is_visible(step.volume()), "agent {n} writes below an unmounted disk: {step:?}");
        match step {
            Step::Create(volume) => {
                assert!(!checker.fates.vanished.contains(&key), "volume {key:?} is replaced by an empty one");
                let before = disks.volumes.insert(key, volume);
                assert_eq!(before, None, "a volume is overwritten by an empty one");
                checker.counts.volumes_made += 1;
            }
            Step::Grow(volume) => {
                // It may have been deleted by hand since the last scan.
                let Some(held) = disks.volumes.get_mut(&key) else { return };
                assert!(volume.bytes >= held.bytes, "volume {key:?} shrinks");
                held.bytes = volume.bytes;
                checker.counts.volumes_grown += 1;
            }
            Step::Destroy(_) => {
                assert!(
                    checker.fates.destroyed.contains(&key),
                    "volume {key:?} is deleted without a DESTROY"
                );
                assert!(users.is_empty(), "volume {key:?} is deleted while {users:?} use it");
                checker.counts.volumes_deleted += u64::from(disks.volumes.remove(&key).is_some());
            }
        }
    }

    /// The launches that run with a volume.
    fn users(&self, n: usize, volume: &Key) -> Vec<LaunchId> {
        let node = &self.agents[n];
        let given = node.disks.mounts.iter().filter(|(_, volumes)| volumes.contains(volume));
        given.map(|(launch, _)| *launch).filter(|launch| node.runs(*launch)).collect()
    }

    /// A launch is handed to the containerizer, which mounts the directories that have the names of its volumes.
    pub(crate) fn mount_volumes(&mut self, n: usize, order: &LaunchOrder) {
        let disks = &mut self.agents[n].disks;
        let mut volumes = Vec::new();
        for name in order.spec.container.persistent.iter().map(|mount| &mount.volume) {
            assert_eq!(*name.role(), order.role, "{:?} mounts {name}", order.launch);
            let found = disks.visible().filter(|volume| volume.name == *name).map(key);
            let before = volumes.len();
            volumes.extend(found);
            let has_vanished = self.checker.fates.vanished.iter().any(|(vanished, _)| vanished == name);
            assert!(
                volumes.len() > before || has_vanished,
                "{:?} starts without volume {name}",
                order.launch
            );
        }
        if !volumes.is_empty() {
            disks.mounts.insert(order.launch, volumes);
        }
    }

    /// A launch has started.
    pub(crate) fn check_volume_users(&mut self, n: usize, launch: LaunchId) {
        for volume in self.agents[n].disks.mounts.get(&launch).cloned().unwrap_or_default() {
            let mut others = self.users(n, &volume);
            others.retain(|other| *other != launch);
            assert!(
                others.is_empty() || is_shared(&volume.0),
                "exclusive volume {volume:?} has two users: {launch:?} and {others:?}"
            );
            self.checker.counts.volume_users += 1;
            self.checker.counts.volume_sharers += u64::from(!others.is_empty());
        }
    }

    /// An operator deletes the directory of a volume that the masters know to be ready.
    pub(crate) fn delete_by_hand(&mut self, n: usize) {
        let is_ready = |volume: &Key| {
            let mut records =
                self.leader().into_iter().flat_map(|registry| registry.volumes_named(&volume.0));
            records.any(|record| record.info.uid == volume.1 && record.state == VolumeState::Ready)
        };
        let mut volumes = self.agents[n].disks.volumes.keys();
        let Some(volume) = volumes.find(|volume| is_ready(volume)).cloned() else { return };
        self.agents[n].disks.volumes.remove(&volume);
        self.checker.fates.vanished.insert(volume);
    }

    /// Notes the volumes that an entry destroys: it must name them, and must have been applied.
    pub(crate) fn note_destroyed(&mut self, entry: &Entry, before: &Registry, after: &Registry) {
        let names: Vec<&VolumeName> = match &entry.command {
            Command::Claim { order: ClaimOrder::Destroy { name, .. }, .. } => vec![name],
            Command::Accept { parts, .. } => {
                let destroyed =
                    parts.iter().flat_map(|part| &part.operations).filter_map(|operation| match operation {
                        Operation::Convert(Conversion::Destroy { name }) => Some(name),
                        _ => None,
                    });
                destroyed.collect()
            }
            _ => Vec::new(),
        };
        let doomed = |registry: &Registry, name| -> BTreeSet<Key> {
            let volumes =
                registry.volumes_named(name).filter(|volume| volume.state == VolumeState::Destroying);
            volumes.map(|volume| key(&volume.info)).collect()
        };
        for name in names {
            self.checker.fates.destroyed.extend(&doomed(after, name) - &doomed(before, name));
        }
    }

    /// Without faults, the masters' records come to agree with the disks.
    pub(crate) fn volumes_have_settled(&self, registry: &Registry) -> Result<(), String> {
        for (n, node) in self.agents.iter().enumerate() {
            let records = || node.agent_id().into_iter().flat_map(|agent| registry.volumes_on(agent));
            let is_listed = |held: &&VolumeInfo| records().any(|record| record.info.key() == held.key());
            if let Some(held) = node.disks.visible().find(|held| !is_listed(held)) {
                return Err(format!("agent {n} holds {held:?}, which is not listed"));
            }
            for record in records().filter(|record| node.disks.is_visible(&record.info)) {
                let held = node.disks.volumes.get(&key(&record.info));
                let agrees = match record.state {
                    VolumeState::Ready => held.is_some_and(|held| held.bytes >= record.info.bytes),
                    VolumeState::Unclaimed => held.is_some(),
                    VolumeState::Missing | VolumeState::Restoring => held.is_none(),
                    VolumeState::Creating | VolumeState::Destroying | VolumeState::Lost => false,
                };
                if !agrees {
                    return Err(format!("agent {n} holds {held:?} for {record:?}"));
                }
            }
        }
        Ok(())
    }
}
