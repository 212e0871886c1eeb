//! The model cluster's volumes and reservations. It checks that a volume has one user, is never replaced by an empty
//! one, and is destroyed only after a user has wiped it.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::Cluster;
use super::path;
use crate::*;

#[derive(Clone, Default)]
pub(super) struct Claims {
    pub volumes: Vec<Volume>,
    pub reserved: BTreeMap<(AgentId, Owner), Pools>,
    /// The uids that a user has wiped.
    pub wiped: BTreeSet<u64>,
    /// How many volumes were created.
    pub created: u64,
}

impl Cluster {
    /// What reservations and volumes take from an agent.
    pub(super) fn claimed(&self, agent: AgentId) -> Vec<Pools> {
        let volumes = self.claims.volumes.iter().filter(|it| it.agent == agent);
        let disk = Amounts { disk_bytes: volumes.map(|it| it.bytes).sum(), ..Amounts::default() };
        let reserved = self.claims.reserved.iter().filter(|((on, _), _)| *on == agent);
        let disk = (disk.disk_bytes > 0).then(|| Pools::from([("*".into(), disk)]));
        reserved.map(|(_, pools)| pools.clone()).chain(disk).collect()
    }

    fn has_task(&self, agent: AgentId, service: &proffer_marathon::PathId, number: u16) -> bool {
        let mut there = self.tasks.iter().filter(|(_, record)| record.status.agent == agent);
        there.any(|(id, _)| id.instance.service == *service && id.instance.number() == Some(number))
    }

    fn is_used(&self, volume: &Volume) -> bool {
        let (service, number) =
            proffer_marathon::Claim::owner(volume.name.split_once('/').unwrap().1).unwrap();
        self.has_task(volume.agent, &service, number)
    }

    pub(super) fn idle(&self, agent: &Agent) -> Storage {
        let own = self.claims.reserved.iter().filter(|((on, _), _)| *on == agent.id);
        let idle = own.filter(|((_, owner), _)| !self.has_task(agent.id, &owner.service, owner.number));
        let reserved = idle.map(|((_, owner), pools)| (owner.clone(), pools.clone())).collect();
        Storage { reserved, disks: agent.storage.disks.clone() }
    }

    pub(super) fn offered(&self, agent: AgentId) -> BTreeSet<String> {
        let own = self.claims.volumes.iter().filter(|it| it.agent == agent && it.state.is_offered());
        own.filter(|it| !self.is_used(it)).map(|it| it.name.clone()).collect()
    }

    /// Reserves and creates what a launch asks for.
    pub(super) fn bind(&mut self, launch: &Launch, agent: AgentId) {
        let spec = &launch.service.spec;
        assert_eq!(launch.binding.is_some(), spec.is_resident());
        let Some(Binding { owner, create }) = &launch.binding else { return };
        for new in create {
            assert!(self.claims.volumes.iter().all(|it| it.name != new.name), "{} is replaced", new.name);
            self.claims.created += 1;
            let (name, uid, host) = (new.name.clone(), self.claims.created, format!("n{agent}"));
            let bytes = if new.disk.is_some() { 0 } else { new.bytes };
            self.claims.volumes.push(Volume { name, uid, agent, host, bytes, state: VolumeState::Ready });
        }
        for name in spec.claims().map(|claim| owner.volume(claim)) {
            let volume = self.claims.volumes.iter().find(|it| it.name == name).unwrap();
            assert_eq!((volume.agent, volume.state), (agent, VolumeState::Ready), "{name}");
            assert!(!self.is_used(volume) && !self.claims.wiped.contains(&volume.uid), "{name} is not free");
        }
        let mut pools = Pools::new();
        for (pool, amounts) in launch.tasks.iter().flat_map(|task| &task.resources) {
            pools.entry(pool.clone()).or_default().add(amounts);
        }
        let former = self.claims.reserved.insert((agent, owner.clone()), pools.clone());
        assert!(
            former.is_none_or(|former| former["*"].ports == pools["*"].ports),
            "{owner:?} has other ports"
        );
    }

    pub(super) fn perform(&mut self, Chore { agent, owner, destroy }: &Chore) {
        assert!(!self.has_task(*agent, &owner.service, owner.number), "{owner:?} is in use");
        let Some(name) = destroy else { return drop(self.claims.reserved.remove(&(*agent, owner.clone()))) };
        let volume = self.claims.volumes.iter_mut().find(|it| it.name == *name).unwrap();
        assert!(self.claims.wiped.contains(&volume.uid), "nobody has wiped {name}");
        volume.state = VolumeState::Destroying;
    }

    /// Lets an agent finish deleting a volume. Returns false if none has to.
    pub(super) fn delete_volume(&mut self) -> bool {
        let due =
            |it: &Volume| it.state == VolumeState::Destroying && !self.agents[it.agent as usize].unreachable;
        let Some(at) = self.claims.volumes.iter().position(due) else { return false };
        self.claims.volumes.remove(at);
        self.cycle();
        true
    }

    pub(super) fn wipe(&mut self, id: &str, number: u16) -> Result<(), String> {
        let desired = self.desired.wipe(&self.actual, &path(id), "services", &[number].into())?;
        let prefix = format!("services/{}.{number}.", path(id).safe());
        let own = self.claims.volumes.iter().filter(|it| it.name.starts_with(&prefix));
        self.claims.wiped.extend(own.map(|it| it.uid));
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
