//! Commits changes of reservations and volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_types::claim::{ClaimOrder, Claims, MoveStep};
use proffer_types::command::Rejection;
use proffer_types::volume::{PersistentVolume, VolumeCondition, VolumeInfo, VolumeState};
use proffer_types::{AgentId, Reason, Resources, VolumeName};

use super::Step;
use super::calls::Reply;
use crate::Change;
use crate::claims::{Draft, Edits, after_report};

impl Step<'_> {
    pub(super) fn order_claim(&mut self, order: &ClaimOrder) -> Reply {
        let mut draft = Draft::new(self.state, None, self.now(), self.entry.wall_ms);
        if let Err(refusal) = draft.order(order) {
            return Reply { outcomes: vec![Some(refusal)], ..Err(Rejection::ClaimRefused).into() };
        }
        let edits = draft.edits;
        self.commit(edits);
        match order {
            ClaimOrder::Grow { name, .. } => _ = self.grow_holder(name),
            ClaimOrder::Move { name, step: MoveStep::Start { force, .. } } => self.stop_users(name, *force),
            _ => {}
        }
        Reply::default()
    }

    fn stop_users(&mut self, name: &VolumeName, force: bool) {
        let users = self.state.volume(name).into_iter().flat_map(|volume| self.state.volume_users(volume));
        let users = users.filter(|task| force || !self.state.is_guarded(task));
        for launch in Vec::from_iter(users.map(|task| task.launch_id)) {
            self.order_kill(launch, None, Reason::KilledByOperator);
        }
    }

    pub(super) fn expire_moves(&mut self, agent: AgentId) {
        let incoming = self.state.agent(agent).into_iter().flat_map(|record| &record.claims.incoming);
        let expired = incoming.filter(|it| it.expires <= self.now());
        for name in Vec::from_iter(expired.map(|it| it.copy.info.name.clone())) {
            self.order_claim(&ClaimOrder::Move { name, step: MoveStep::Cancel(None) });
        }
    }

    /// The resources of an exclusive volume's user include the volume.
    fn grow_holder(&mut self, name: &VolumeName) -> Option<()> {
        let volume = self.state.volume(name)?;
        let task = self.state.volume_users(volume).find(|task| task.resources.volume(name).is_some())?;
        let (launch, agent, before) = (task.launch_id, task.agent, task.resources.clone());
        let grown = |held: &Resources| {
            held.filter(|it| it.volume_name().as_ref() != Some(name)).checked_add(&volume.resources()).ok()
        };
        let (resources, used) = (grown(&before)?, grown(&self.state.agent(agent)?.used)?);
        self.state.tasks.get_mut(&launch)?.resources = resources;
        self.state.agents.get_mut(&agent)?.used = used;
        self.tell(Change::TaskGrew { launch, before });
        Some(())
    }

    pub(super) fn report_volumes(
        &mut self,
        agent: AgentId,
        attachment: u64,
        held: &[(VolumeInfo, VolumeCondition)],
    ) -> Result<(), Rejection> {
        let record = self.state.agent(agent).ok_or(Rejection::UnknownAgent)?;
        if record.attachment != attachment || self.check_agent_key(agent).is_err() {
            return Err(Rejection::Stale);
        }
        self.set_claims(agent, after_report(record, held, self.entry.wall_ms));
        Ok(())
    }

    pub(super) fn commit(&mut self, edits: Edits) {
        self.state.meta.last_id += edits.minted;
        if let Some(volume) = edits.forgotten.and_then(|name| self.state.lost.remove(&name)) {
            self.tell_volume(&volume, None);
        }
        for (agent, claims) in edits.claims {
            self.set_claims(agent, claims);
        }
    }

    fn set_claims(&mut self, agent: AgentId, claims: Claims) {
        let Some(record) = self.state.agents.get_mut(&agent).filter(|record| *record.claims != claims) else {
            return;
        };
        let claims = Arc::new(claims);
        let before = std::mem::replace(&mut record.claims, claims.clone());
        self.unindex_volumes(&before);
        self.state.index_volumes(agent, &claims);
        self.tell(Change::ClaimsChanged { agent });
        let mut old: BTreeMap<_, _> =
            before.volumes.iter().map(|volume| (volume.info.key(), volume)).collect();
        for volume in &claims.volumes {
            if old.remove(&volume.info.key()) != Some(volume) {
                self.tell_volume(volume, Some(volume.state));
            }
        }
        old.into_values().for_each(|volume| self.tell_volume(volume, None));
    }

    /// Keeps the records of a removed agent's volumes, so that no empty volume takes their names unnoticed.
    pub(super) fn lose_volumes(&mut self, claims: &Claims) {
        self.unindex_volumes(claims);
        let (claimed, others): (Vec<_>, Vec<_>) =
            claims.volumes.iter().partition(|volume| volume.state.holds_disk());
        for volume in claimed.into_iter().chain(others) {
            let name = &volume.info.name;
            let is_only =
                volume.state == VolumeState::Unclaimed && self.state.volumes_named(name).next().is_none();
            let is_kept = volume.state.holds_disk() || is_only;
            if is_kept {
                self.state
                    .lost
                    .insert(name.clone(), PersistentVolume { state: VolumeState::Lost, ..volume.clone() });
            }
            self.tell_volume(volume, is_kept.then_some(VolumeState::Lost));
        }
    }

    fn unindex_volumes(&mut self, claims: &Claims) {
        for volume in claims.with_copies() {
            self.state.index.volumes.remove(&(volume.info.name.clone(), volume.agent));
        }
    }

    fn tell_volume(&mut self, volume: &PersistentVolume, state: Option<VolumeState>) {
        let VolumeInfo { name, uid, .. } = &volume.info;
        self.tell(Change::VolumeChanged { name: name.clone(), uid: *uid, agent: volume.agent, state });
    }
}
