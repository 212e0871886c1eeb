//! Invariants of reservations and volumes.

use std::collections::BTreeSet;

use proffer_types::claim::{ClaimOrder, Conversion};
use proffer_types::command::{Command, Operation};
use proffer_types::volume::{PersistentVolume, VolumeState};
use proffer_types::{Agent, VolumeName};

use super::{Violation, ensure};
use crate::Registry;

fn describe(volume: &PersistentVolume) -> String {
    format!("{} ({:x}) on {:?} is {}", volume.info.name, volume.info.uid, volume.agent, volume.state)
}

/// Whether the masters claim it, so that its record must not simply disappear.
fn is_claimed(volume: &PersistentVolume) -> bool {
    volume.state.holds_disk() || volume.state == VolumeState::Lost
}

impl Registry {
    pub(super) fn check_claims(&self) -> Result<(), Violation> {
        let mut names = BTreeSet::new();
        let held = self.agents().flat_map(|agent| &agent.claims.volumes);
        for volume in held.chain(self.lost.values()).filter(|volume| is_claimed(volume)) {
            ensure("a volume's name is claimed once", names.insert(&volume.info.name), || describe(volume))?;
        }
        for (name, volume) in self.lost.iter() {
            let is_lost = *name == volume.info.name
                && volume.state == VolumeState::Lost
                && self.agent(volume.agent).is_none();
            ensure("a lost volume has no agent", is_lost, || describe(volume))?;
        }
        self.agents().try_for_each(|agent| self.check_claims_of(agent))
    }

    fn check_claims_of(&self, agent: &Agent) -> Result<(), Violation> {
        let claims = &agent.claims;
        let sorted = claims.volumes.windows(2).all(|two| two[0].info.key() < two[1].info.key());
        ensure("volumes are sorted", sorted, || format!("{:?}", agent.id))?;
        for (attribution, reservation) in &claims.reservations {
            let is_valid =
                attribution.is_dynamic() && !attribution.is_volume() && !reservation.quantities.is_empty();
            ensure("a reservation is dynamic and not empty", is_valid, || {
                format!("{:?}: {attribution}", agent.id)
            })?;
        }
        for entry in agent.used.filter(|given| given.is_dynamic() && !given.is_volume()).entries() {
            let reserved = claims.reservations.get(&entry.attribution);
            let stays =
                reserved.is_some_and(|reservation| reservation.quantities.contains(&entry.quantities));
            ensure("what is in use stays reserved", stays, || {
                format!("{:?}: {}", agent.id, entry.attribution)
            })?;
        }
        for volume in &claims.volumes {
            let is_reserved =
                volume.reservation.role() == Some(volume.info.name.role()) || !volume.state.holds_disk();
            let is_here = volume.agent == agent.id && volume.state != VolumeState::Lost;
            ensure("a volume is reserved for its role on its agent", is_reserved && is_here, || {
                describe(volume)
            })?;
            let users: Vec<_> = self.volume_users(volume).collect();
            ensure("no exclusive volume has two users", volume.info.shared || users.len() <= 1, || {
                describe(volume)
            })?;
            let holds =
                users.iter().all(|task| task.resources.contains(&volume.resources()) != volume.info.shared);
            ensure("a task holds its exclusive volumes, and no shared one", holds, || describe(volume))?;
        }
        for task in self.launches_on_agent(agent.id) {
            for name in task.spec.container.persistent.iter().map(|mount| &mount.volume) {
                let is_own = *name.role() == task.role && claims.volume(name).is_some();
                ensure("a task mounts existing volumes of its role", is_own, || {
                    format!("{:?}: {name}", task.launch_id)
                })?;
            }
        }
        Ok(())
    }

    /// Checks that one command took no volume away unless it named it. Only a DESTROY leads to a deletion; a restore or an
    /// adoption may drop the record of a volume that is lost or missing.
    pub fn check_volumes_kept(
        before: &Registry,
        command: &Command,
        after: &Registry,
    ) -> Result<(), Violation> {
        let same = |state: &'_ Registry,
                    volume: &PersistentVolume,
                    test: &dyn Fn(&PersistentVolume) -> bool| {
            let is_same =
                |other: &PersistentVolume| (other.info.uid, other.agent) == (volume.info.uid, volume.agent);
            state.volumes_named(&volume.info.name).any(|other| is_same(other) && test(other))
        };
        let is_destroying = |volume: &PersistentVolume| volume.state == VolumeState::Destroying;
        // A move deletes one of its two volumes, and only if the other one has the data.
        let is_redundant = |volume: &PersistentVolume| {
            before.volume_move(&volume.info.name).zip(after.volume(&volume.info.name)).is_some_and(
                |(moved, kept)| {
                    let pair = BTreeSet::from([moved.source_uid, moved.copy.info.uid]);
                    kept.state == VolumeState::Ready && pair == [volume.info.uid, kept.info.uid].into()
                },
            )
        };
        for moved in before.agents().flat_map(|agent| &agent.claims.incoming) {
            let source = after.volume(&moved.copy.info.name).filter(|it| it.info.uid == moved.source_uid);
            let mut users = source.into_iter().flat_map(|it| after.volume_users(it));
            let is_fenced = users.all(|task| before.task(task.launch_id).is_some());
            ensure("a volume gets no user while it is being moved", is_fenced, || describe(&moved.copy))?;
        }
        for volume in after.volumes().filter(|volume| is_destroying(volume) && !is_redundant(volume)) {
            let is_asked = same(before, volume, &is_destroying) || destroys(command, &volume.info.name);
            ensure("no volume is deleted without a DESTROY", is_asked, || describe(volume))?;
        }
        for volume in before.volumes().filter(|volume| is_claimed(volume)) {
            let name = &volume.info.name;
            let replaces = match command {
                Command::Claim { order: ClaimOrder::Adopt { name: named, .. }, .. } => named == name,
                Command::Claim { order: ClaimOrder::Create { volume, restore: true, .. }, .. } => {
                    volume.name == *name
                }
                _ => false,
            };
            let is_replaced = replaces && matches!(volume.state, VolumeState::Lost | VolumeState::Missing);
            let is_kept = same(after, volume, &|now| is_claimed(now) && now.info.bytes >= volume.info.bytes);
            let is_explained = is_kept || is_replaced || is_redundant(volume) || destroys(command, name);
            ensure("no volume is forgotten without a DESTROY", is_explained, || describe(volume))?;
        }
        Ok(())
    }
}

fn destroys(command: &Command, volume: &VolumeName) -> bool {
    match command {
        Command::Claim { order: ClaimOrder::Destroy { name, .. }, .. } => name == volume,
        Command::Accept { parts, .. } => parts.iter().flat_map(|part| &part.operations).any(
            |operation| matches!(operation, Operation::Convert(Conversion::Destroy { name }) if name == volume),
        ),
        _ => false,
    }
}
