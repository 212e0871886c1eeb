//! The model cluster's volumes and reservations. It checks that a volume has one user, is never replaced by an empty
//! one, and is destroyed only after a user has wiped it.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::Cluster;
use super::path;
use crate::*;

impl Cluster {
    fn has_task(&self, agent: AgentId, service: &proffer_marathon::PathId, number: u16) -> bool {
        let mut there = self.tasks.iter().filter(|(_, record)| record.status.agent == agent);
        there.any(|(id, _)| id.instance.service == *service && id.instance.number() == Some(number))
    }

    fn is_used(&self, volume: &Volume) -> bool {
        let owner = proffer_marathon::Claim::owner(volume.name.split_once('/').unwrap().1);
        owner.is_some_and(|(service, number)| self.has_task(volume.agent, &service, number))
    }

    pub(super) fn offered(&self, agent: AgentId) -> BTreeSet<String> {
        let own = self.masters.volumes.values().filter(|it| it.agent == agent && it.state.is_offered());
        own.filter(|it| !self.is_used(it)).map(|it| it.name.clone()).collect()
    }

    /// Reserves and creates what a launch asks for.
    pub(super) fn bind(&mut self, launch: &Launch, agent: AgentId) {
        let spec = &launch.service.spec;
        assert_eq!(launch.binding.is_some(), spec.is_resident());
        let Some(Binding { owner, create }) = &launch.binding else { return };
        create.iter().for_each(|new| self.masters.create(agent, new.clone()));
        for name in spec.claims().map(|claim| owner.volume(claim)) {
            let volume = self.masters.volumes.values().find(|it| it.name == name).unwrap();
            assert_eq!((volume.agent, volume.state), (agent, VolumeState::Ready), "{name}");
            assert!(!self.is_used(volume) && !self.wiped.contains(&volume.uid), "{name} is not free");
        }
        for (name, _) in spec.mounts() {
            assert_eq!(self.masters.volumes[&name].agent, agent, "{name}");
            let mounts = |spec: &proffer_marathon::Spec| spec.mounts().any(|(own, _)| own == name);
            for other in self.tasks.values().filter(|it| mounts(&it.service.spec)).map(|it| it.service.id()) {
                assert!(
                    self.desired.tree().get(other).is_some(),
                    "{} starts on {name} beside the removed {other}",
                    spec.id()
                );
            }
        }
        let key = (agent, owner.holder());
        let former = self.masters.reserved.remove(&key);
        launch.tasks.iter().for_each(|task| self.masters.reserve(agent, owner.holder(), &task.resources));
        assert!(
            former.is_none_or(|former| former[&super::role("*")].ports()
                == self.masters.reserved[&key][&super::role("*")].ports()),
            "{owner:?} has other ports"
        );
    }

    pub(super) fn perform(&mut self, Chore { agent, owner, destroy }: &Chore) {
        assert!(!self.has_task(*agent, &owner.service, owner.number), "{owner:?} is in use");
        let Some(name) = destroy else {
            return drop(self.masters.reserved.remove(&(*agent, owner.holder())));
        };
        let volume = self.masters.volumes.values_mut().find(|it| it.name == *name).unwrap();
        assert!(self.wiped.contains(&volume.uid), "nobody has wiped {name}");
        volume.state = VolumeState::Destroying;
    }

    /// Lets an agent finish deleting a volume. Returns false if none has to.
    pub(super) fn delete_volume(&mut self) -> bool {
        let due =
            |it: &Volume| it.state == VolumeState::Destroying && !self.masters.agents[&it.agent].unreachable;
        let Some(volume) = self.masters.volumes.values().find(|it| due(it)).cloned() else { return false };
        self.masters.volumes.remove(&volume.name);
        self.cycle();
        true
    }

    pub(super) fn wipe(&mut self, id: &str, number: u16) -> Result<(), String> {
        let desired = self.desired.wipe(&self.actual, &path(id), "services", &[number].into())?;
        let prefix = format!("services/{}.{number}.", path(id).safe());
        let own = self.masters.volumes.values().filter(|it| it.name.starts_with(&prefix));
        self.wiped.extend(own.map(|it| it.uid));
        let running = self.tasks.keys().filter(|task| task.instance.number() == Some(number));
        self.named.extend(running.map(|task| task.instance.clone()));
        self.change(desired);
        Ok(())
    }

    /// The agent and the ports of each instance that has a task.
    pub(super) fn seats(&self) -> BTreeMap<u16, (AgentId, Vec<u16>)> {
        let mut seats = BTreeMap::new();
        for (id, record) in &self.tasks {
            let Some(number) = id.instance.number() else { continue };
            let seat = seats.entry(number).or_insert((record.status.agent, Vec::new()));
            seat.1.extend(record.status.ports.iter().flatten());
        }
        seats
    }

    /// Each volume's instance and state, as in `0 ATTACHED, 1 DETACHED`.
    pub(super) fn volume_states(&self, id: &str) -> String {
        let all = volumes(&self.desired, &self.actual, &path(id), "services");
        Vec::from_iter(all.iter().map(|(owner, _, state)| format!("{} {state}", owner.number))).join(", ")
    }
}
