//! Dynamic reservations and persistent volumes: queries, and the decisions that `apply` commits.

mod draft;
mod guarantees;
mod moves;
mod orders;
mod report;

use std::ops::Bound;

use proffer_types::access::machine_name;
use proffer_types::claim::Claims;
use proffer_types::limits::RECOVERY_VOLUMES_MS;
use proffer_types::record::Task;
use proffer_types::volume::{PersistentVolume, VolumeState};
use proffer_types::{Agent, AgentId, ClusterTime, FrameworkId, VolumeName};

pub(crate) use draft::{Draft, Edits};
pub(crate) use report::after_report;

use crate::Registry;

impl Registry {
    /// The volume with this name. If the masters claim none, an unclaimed one, or one that is being destroyed.
    pub fn volume(&self, name: &VolumeName) -> Option<&PersistentVolume> {
        let rank = |volume: &&PersistentVolume| match volume.state {
            VolumeState::Destroying => 2,
            VolumeState::Unclaimed => 1,
            _ => 0,
        };
        self.volumes_named(name).min_by_key(rank)
    }

    /// The volumes with this name, in any state. At most one of them is neither unclaimed nor being destroyed.
    pub fn volumes_named<'a>(
        &'a self,
        name: &VolumeName,
    ) -> impl Iterator<Item = &'a PersistentVolume> + use<'a> {
        let keys = (name.clone(), AgentId(0))..=(name.clone(), AgentId(u64::MAX));
        let holders =
            self.index.volumes.range(keys).filter_map(|(name, agent)| Some((name, self.agent(*agent)?)));
        holders.flat_map(|(name, agent)| agent.claims.named(name)).chain(self.lost.get(name))
    }

    /// All volumes by name, in any state.
    pub fn volumes(&self) -> impl Iterator<Item = &PersistentVolume> + '_ {
        let after = |name: Option<&VolumeName>| {
            let key =
                name.map_or(Bound::Unbounded, |name| Bound::Excluded((name.clone(), AgentId(u64::MAX))));
            let held = self.index.volumes.range((key, Bound::Unbounded)).next().map(|(name, _)| name);
            let key = name.cloned().map_or(Bound::Unbounded, Bound::Excluded);
            held.into_iter()
                .chain(self.lost.range((key, Bound::Unbounded)).next().map(|(name, _)| name))
                .min()
        };
        std::iter::successors(after(None), move |name| after(Some(name)))
            .flat_map(|name| self.volumes_named(name))
    }

    /// The volumes on an agent, or those that were lost with it.
    pub fn volumes_on(&self, agent: AgentId) -> impl Iterator<Item = &PersistentVolume> + '_ {
        let record = self.agent(agent);
        let lost = record.is_none().then(|| self.lost.values().filter(move |volume| volume.agent == agent));
        record.into_iter().flat_map(|record| &record.claims.volumes).chain(lost.into_iter().flatten())
    }

    /// The live tasks and executors that mount a volume.
    pub fn volume_users<'a>(&'a self, volume: &'a PersistentVolume) -> impl Iterator<Item = &'a Task> + 'a {
        let mounts = |task: &&Task| {
            task.spec.container.persistent.iter().any(|mount| mount.volume == volume.info.name)
        };
        self.launches_on_agent(volume.agent).filter(|_| volume.state.holds_disk()).filter(mounts)
    }

    /// Whether the framework that made a reservation or a volume is completed or forgotten.
    pub fn is_orphan(&self, creator: Option<FrameworkId>) -> bool {
        creator.is_some_and(|id| self.framework(id).is_none_or(|framework| framework.is_completed()))
    }

    /// The agents that have not reported their volumes since a disaster recovery.
    pub fn unreported_agents(&self) -> impl Iterator<Item = &Agent> + '_ {
        let all = self.meta.recovered_at.map(|_| self.agents());
        all.into_iter().flatten().filter(|agent| agent.claims.unreported)
    }

    /// Whether an agent may hold a volume that the masters forgot in a disaster recovery. An empty one must not take its
    /// name then.
    pub(crate) fn is_recovering(&self, now: ClusterTime) -> bool {
        self.meta.recovered_at.is_some_and(|at| now < at.plus_ms(RECOVERY_VOLUMES_MS))
            || self.access.unknown_agents().is_some_and(|agents| !agents.is_empty())
            || self.unreported_agents().next().is_some()
    }

    /// Whether the provider may be deleting an agent's machine at `now`. A new volume would be deleted with it.
    pub fn is_being_deleted(&self, agent: &Agent, now: ClusterTime) -> bool {
        self.access
            .machine(machine_name(&agent.info.hostname))
            .is_some_and(|record| now < record.fenced_until)
    }

    pub(crate) fn index_volumes(&mut self, agent: AgentId, claims: &Claims) {
        for volume in claims.with_copies() {
            self.index.volumes.insert((volume.info.name.clone(), agent));
        }
    }
}
