//! Moving a volume. The copy is kept apart from its agent's volumes until one entry exchanges it for the original.

use proffer_types::claim::{Claims, MOVE_LEASE_MS, Move, MoveStep};
use proffer_types::command::Refusal;
use proffer_types::resources::ScalarKind;
use proffer_types::volume::{NewVolume, PersistentVolume, VolumeInfo, VolumeState};
use proffer_types::{Agent, AgentId, VolumeName};

use super::draft::{Draft, Edit, require};
use crate::Registry;

impl Registry {
    /// The move of the volume with this name, while it is in progress.
    pub fn volume_move(&self, name: &VolumeName) -> Option<&Move> {
        let keys = (name.clone(), AgentId(0))..=(name.clone(), AgentId(u64::MAX));
        let agents = self.index.volumes.range(keys).filter_map(|(_, agent)| self.agent(*agent));
        agents.flat_map(|agent| &agent.claims.incoming).find(|it| it.copy.info.name == *name)
    }

    pub(crate) fn is_moving(&self, volume: &PersistentVolume) -> bool {
        self.volume_move(&volume.info.name).is_some_and(|it| it.source_uid == volume.info.uid)
    }

    /// The original and its agent, unless it has been lost.
    fn source(&self, of: &Move) -> Option<(&PersistentVolume, &Agent)> {
        let volume = self.volume(&of.copy.info.name)?;
        (volume.info.uid == of.source_uid && volume.state == VolumeState::Ready)
            .then_some((volume, self.agent(volume.agent)?))
    }
}

impl Draft<'_> {
    pub(super) fn move_volume(&mut self, name: &VolumeName, step: &MoveStep) -> Result<(), Refusal> {
        let state = self.state;
        let Some(current) = state.volume_move(name) else {
            let MoveStep::Start { to, disk, force } = step else { return Err(Refusal::UnknownVolume) };
            let target = state.agent(*to).ok_or(Refusal::AgentUnavailable)?;
            return self.start_move(name, target, disk.as_deref(), *force);
        };
        let (copy, target) =
            (&current.copy, state.agent(current.copy.agent).ok_or(Refusal::AgentUnavailable)?);
        match step {
            MoveStep::Start { to, disk, .. } => {
                require(
                    *to == copy.agent && disk.iter().all(|it| *it == copy.info.disk),
                    Refusal::VolumeExists,
                )?;
            }
            MoveStep::Renew(uid) | MoveStep::Commit(uid) | MoveStep::Cancel(Some(uid)) => {
                require(*uid == copy.info.uid, Refusal::UnknownVolume)?;
            }
            MoveStep::Cancel(None) => {}
        }
        self.edit(target).incoming.retain(|it| it != current);
        match step {
            MoveStep::Commit(_) => self.commit_move(current, target),
            MoveStep::Cancel(_) => self.cancel_move(current, target),
            MoveStep::Start { .. } | MoveStep::Renew(_) => {
                let mut renewed = Move { expires: self.now.plus_ms(MOVE_LEASE_MS), ..current.clone() };
                if let MoveStep::Start { force: true, .. } = step {
                    (renewed.cpus_milli, renewed.mem_bytes) = (0, 0);
                }
                self.edit(target).incoming.push(renewed);
                Ok(())
            }
        }
    }

    fn edit(&mut self, agent: &Agent) -> &mut Claims {
        self.edits.claims.entry(agent.id).or_insert_with(|| Claims::clone(&agent.claims))
    }

    fn apply(&mut self, agent: &Agent, edit: &Edit) -> Result<&mut Claims, Refusal> {
        *self.edit(agent) = self.preview(agent, edit)?;
        Ok(self.edit(agent))
    }

    fn start_move(
        &mut self,
        name: &VolumeName,
        target: &Agent,
        disk: Option<&str>,
        force: bool,
    ) -> Result<(), Refusal> {
        let state = self.state;
        let source = state.volume(name).ok_or(Refusal::UnknownVolume)?;
        require(source.state == VolumeState::Ready, Refusal::VolumeUnavailable)?;
        require(target.claims.named(name).next().is_none(), Refusal::VolumeExists)?;
        require(state.agent(source.agent).is_some_and(|it| !it.is_silent()), Refusal::AgentUnavailable)?;
        let VolumeInfo { name, uid, bytes, shared, labels, .. } = source.info.clone();
        let from = self.free(target).disk_for(name.role(), disk, bytes).ok_or(Refusal::NoRoom)?;
        let edit =
            self.create(target, &NewVolume { name, bytes, shared, labels }, &from, VolumeState::Restoring)?;
        let made = edit.volume.clone().ok_or(Refusal::InvalidOperation)?;
        let used = |kind| {
            let users = state.volume_users(source).filter(|_| !force);
            users.fold(0u64, |sum, task| sum.saturating_add(task.resources.scalar(kind)))
        };
        let started = Move {
            copy: PersistentVolume {
                creator: source.creator,
                created_wall_ms: source.created_wall_ms,
                ..made
            },
            source_uid: uid,
            expires: self.now.plus_ms(MOVE_LEASE_MS),
            cpus_milli: used(ScalarKind::Cpus),
            mem_bytes: used(ScalarKind::Memory),
        };
        self.check_target(&started, target)?;
        let claims = self.apply(target, &edit)?;
        claims.volumes.retain(|it| it.info.key() != started.copy.info.key());
        claims.incoming.push(started);
        self.edits.minted += 1;
        Ok(())
    }

    /// Whether the users could start on the agent now.
    fn check_target(&self, of: &Move, target: &Agent) -> Result<(), Refusal> {
        let is_open =
            target.takes_tasks() && !target.is_silent() && !self.state.is_being_deleted(target, self.now);
        require(is_open, Refusal::AgentUnavailable)?;
        let role = of.copy.info.name.role();
        let free = self
            .free(target)
            .filter(|it| it.labels().is_none() && it.role().is_none_or(|it| role.is_within(it)));
        let fits =
            free.scalar(ScalarKind::Cpus) >= of.cpus_milli && free.scalar(ScalarKind::Memory) >= of.mem_bytes;
        require(fits, Refusal::NotOffered)
    }

    fn commit_move(&mut self, current: &Move, target: &Agent) -> Result<(), Refusal> {
        let (source, origin) = self.state.source(current).ok_or(Refusal::VolumeUnavailable)?;
        require(current.copy.state == VolumeState::Ready, Refusal::VolumeUnavailable)?;
        self.check_target(current, target)?;
        let first = self.apply(origin, &self.release(source)?)?.first_uids.remove(&source.info.uid);
        let claims = self.edit(target);
        claims.first_uids.insert(current.copy.info.uid, first.unwrap_or(source.info.uid));
        let at = claims.volumes.partition_point(|it| it.info.key() < current.copy.info.key());
        claims.volumes.insert(at, current.copy.clone());
        Ok(())
    }

    fn cancel_move(&mut self, current: &Move, target: &Agent) -> Result<(), Refusal> {
        let has_original = self.state.source(current).is_some_and(|(_, agent)| !agent.is_silent());
        let claims = self.apply(target, &super::draft::deletion(&current.copy))?;
        // The copy may have the only data. Without a record, its agent reports it as unclaimed.
        claims.volumes.retain(|it| has_original || it.info.key() != current.copy.info.key());
        Ok(())
    }
}
