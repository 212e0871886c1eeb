//! Operators' orders. They draw on what tasks leave free, whether it is offered or not.

use proffer_types::claim::ClaimOrder;
use proffer_types::command::Refusal;
use proffer_types::resources::ScalarKind;
use proffer_types::volume::{Labels, NewVolume, PersistentVolume, VolumeState, check_labels};
use proffer_types::{
    Agent, AgentId, Attribution, ClusterTime, Quantities, Resources, Role, VolumeName, features, level,
};

use super::draft::{Draft, Edit, is_replaceable, require, reserve, unreserve};
use crate::roles::counts_for;
use crate::{Registry, amounts};

impl Registry {
    /// Whether an operator's order would succeed at `now`.
    ///
    /// # Errors
    /// Why not.
    pub fn check_order(&self, order: &ClaimOrder, now: ClusterTime) -> Result<(), Refusal> {
        Draft::new(self, None, now, 0).order(order)
    }

    /// What an order would add to the consumption of each role with a limit. Empty if it would be refused.
    pub fn growth_under_limits(&self, order: &ClaimOrder, now: ClusterTime) -> Vec<(Role, Quantities)> {
        let mut draft = Draft::new(self, None, now, 0);
        if self.limits_of(order.role()).next().is_none() || draft.order(order).is_err() {
            return Vec::new();
        }
        let reserved = |limited: &Role, after: bool| {
            let agents =
                draft.edits.claims.iter().filter_map(|(id, claims)| Some((self.agent(*id)?, claims)));
            agents.fold(Quantities::default(), |sum, (agent, claims)| {
                let claims = if after { claims } else { &*agent.claims };
                let total = claims.total(&agent.info.resources);
                let own = total.filter(|given| given.role().is_some_and(|role| counts_for(role, limited)));
                sum.saturating_add(&amounts(&own))
            })
        };
        let growth = |(role, _): (Role, _)| {
            let more = reserved(&role, true).without(&reserved(&role, false));
            (!more.is_empty()).then_some((role, more))
        };
        self.limits_of(order.role()).filter_map(growth).collect()
    }

    /// The agent with the most room for a volume, among those in service for which `is_candidate` is true.
    pub fn agent_for_volume(
        &self,
        volume: &NewVolume,
        disk: Option<&str>,
        is_candidate: impl Fn(AgentId) -> bool,
    ) -> Option<AgentId> {
        let role = volume.name.role();
        let room = |agent: &Agent| {
            let free = agent.free()?;
            let source = free.disk_for(role, disk, volume.bytes)?;
            let bytes = free.part(&source).scalar(ScalarKind::Disk);
            Some((source.role() == Some(role), bytes, std::cmp::Reverse(agent.id)))
        };
        let able = |agent: &&Agent| {
            agent.takes_tasks() && agent.info.features.contains(features::PERSISTENT_VOLUMES)
        };
        let best = self.agents().filter(able).filter(|agent| is_candidate(agent.id)).filter_map(room).max();
        best.map(|(.., agent)| agent.0)
    }
}

impl<'s> Draft<'s> {
    /// Adds an operator's order. After a refusal the draft must be dropped.
    pub(crate) fn order(&mut self, order: &ClaimOrder) -> Result<(), Refusal> {
        let state = self.state;
        let agent_of = |id: AgentId| state.agent(id).ok_or(Refusal::AgentUnavailable);
        let (agent, edit) = match order {
            ClaimOrder::Reserve { agent, role, resources, labels } => {
                let agent = agent_of(*agent)?;
                let is_valid = !resources.is_empty() && check_labels(labels).is_ok();
                require(is_valid && resources.reserve(role, labels).is_some(), Refusal::InvalidOperation)?;
                let can_refine = |source: &Attribution| {
                    source.labels().is_none() && source.reserve(role, labels).is_some()
                };
                let from = gather(&self.free(agent).filter(can_refine), resources).ok_or(Refusal::NoRoom)?;
                (agent, reserve(from, role, labels)?)
            }
            ClaimOrder::Unreserve { agent, role, resources, labels } => {
                let agent = agent_of(*agent)?;
                (agent, unreserve(idle_part(agent, role, labels, resources)?)?)
            }
            ClaimOrder::Create { volume, agent, disk, restore } => {
                self.check_new(volume, *restore)?;
                self.replace(&volume.name)?;
                let chosen = agent.or_else(|| state.agent_for_volume(volume, disk.as_deref(), |_| true));
                // The space of a replaced volume may be the only room there is.
                let chosen = chosen.or_else(|| self.edits.claims.keys().next().copied());
                let agent = agent_of(chosen.ok_or(Refusal::NoRoom)?)?;
                require(agent.is_reachable(), Refusal::AgentUnavailable)?;
                require(agent.info.features.contains(features::PERSISTENT_VOLUMES), Refusal::FeatureUnknown)?;
                let from = self.free(agent).disk_for(volume.name.role(), disk.as_deref(), volume.bytes);
                let first = if *restore { VolumeState::Restoring } else { VolumeState::Creating };
                (agent, self.create(agent, volume, &from.ok_or(Refusal::NoRoom)?, first)?)
            }
            ClaimOrder::Grow { name, bytes } => {
                let volume = state.volume(name).ok_or(Refusal::UnknownVolume)?;
                let agent = agent_of(volume.agent).map_err(|_| Refusal::VolumeUnavailable)?;
                let edit = self.grow(volume, *bytes, &self.free(agent), state.level() >= level::V0_5);
                (agent, edit.map_err(|why| if why == Refusal::NotOffered { Refusal::NoRoom } else { why })?)
            }
            ClaimOrder::Destroy { name, agent } => {
                let on_agent = |volume: &&PersistentVolume| agent.is_none_or(|agent| agent == volume.agent);
                let mut all: Vec<_> = state.volumes_named(name).filter(on_agent).collect();
                require(!all.is_empty(), Refusal::UnknownVolume)?;
                all.retain(|volume| volume.state != VolumeState::Destroying);
                // A missing record hides no data, so it goes before an unclaimed volume on the same agent.
                let volume = match all[..] {
                    [] => return Ok(()),
                    [only] => only,
                    [a, b] if agent.is_some() && a.state.holds_disk() != b.state.holds_disk() => {
                        if a.state.holds_disk() { a } else { b }
                    }
                    _ => return Err(Refusal::InvalidOperation),
                };
                if volume.state == VolumeState::Lost {
                    self.edits.forgotten = Some(name.clone());
                    return Ok(());
                }
                (agent_of(volume.agent)?, self.destroy(volume)?)
            }
            ClaimOrder::Adopt { name, agent } => self.adopt(name, *agent)?,
            ClaimOrder::Move { name, step } => return self.move_volume(name, step),
        };
        let claims = self.preview(agent, &edit)?;
        self.keep(agent.id, edit, claims);
        Ok(())
    }

    fn adopt(&mut self, name: &VolumeName, agent: Option<AgentId>) -> Result<(&'s Agent, Edit), Refusal> {
        let state = self.state;
        let is_taken =
            state.volumes_named(name).any(|other| other.state.holds_disk() && !is_replaceable(other));
        require(!is_taken, Refusal::VolumeExists)?;
        let mut found = state.volumes_named(name).filter(|volume| {
            volume.state == VolumeState::Unclaimed && agent.is_none_or(|agent| agent == volume.agent)
        });
        let volume = found.next().ok_or(Refusal::UnknownVolume)?;
        require(found.next().is_none(), Refusal::InvalidOperation)?;
        self.replace(name)?;
        let agent = state.agent(volume.agent).ok_or(Refusal::AgentUnavailable)?;
        let from = self.free(agent).disk_for(name.role(), Some(&volume.info.disk), volume.info.bytes);
        Ok((
            agent,
            self.claim(agent, volume.info.clone(), &from.ok_or(Refusal::NoRoom)?, VolumeState::Ready)?,
        ))
    }

    /// Drops the lost or missing record with this name. Its agent deletes nothing: data that turns up is unclaimed.
    fn replace(&mut self, name: &VolumeName) -> Result<(), Refusal> {
        let state = self.state;
        let Some(old) = state.volumes_named(name).find(|volume| is_replaceable(volume)) else {
            return Ok(());
        };
        let Some(agent) = state.agent(old.agent) else {
            self.edits.forgotten = Some(name.clone());
            return Ok(());
        };
        let mut claims = self.preview(agent, &self.destroy(old)?)?;
        claims.volumes.retain(|volume| volume.info.key() != old.info.key());
        self.edits.claims.insert(agent.id, claims);
        Ok(())
    }

    /// Nothing is free on an agent whose tasks hold more than it has.
    pub(super) fn free(&self, agent: &Agent) -> Resources {
        self.claims(agent).total(&agent.info.resources).checked_sub(&agent.used).unwrap_or_default()
    }
}

/// Takes `wanted` from `pool`, beginning with the least reserved parts. An amount with a role, or on an extra disk, comes
/// only from there.
fn gather(pool: &Resources, wanted: &Resources) -> Option<Resources> {
    let (mut left, mut taken) = (pool.clone(), Resources::new());
    for entry in wanted.entries().iter().rev() {
        let asked = &entry.attribution;
        let mut missing = entry.quantities.clone();
        let sources = left.filter(|source| {
            source.disk_name() == asked.disk_name()
                && asked.role().is_none_or(|role| source.role() == Some(role))
        });
        for source in sources.entries() {
            let part = Resources::of(source.attribution.clone(), source.quantities.intersection(&missing));
            missing = missing.without(&source.quantities);
            left.sub(&part).and_then(|()| taken.add(&part)).ok()?;
        }
        missing.is_empty().then_some(())?;
    }
    Some(taken)
}

/// The part of a reservation that an operator may unreserve: `wanted`, or all of it.
fn idle_part(agent: &Agent, role: &Role, labels: &Labels, wanted: &Resources) -> Result<Resources, Refusal> {
    let is_meant = |given: &Attribution| {
        given.is_dynamic() && given.role() == Some(role) && given.labels().unwrap_or(&Labels::new()) == labels
    };
    let reservations = || agent.claims.reservations.iter().filter(|(given, _)| is_meant(given));
    let sum = |without_used: bool| -> Resources {
        let parts = reservations().map(|(given, reservation)| {
            let used = if without_used { agent.used.part(given) } else { Default::default() };
            (given.clone(), reservation.quantities.without(&used))
        });
        parts.collect::<std::collections::BTreeMap<_, _>>().into()
    };
    let (all, idle) = (sum(false), sum(true));
    let has_volume =
        agent.claims.volumes.iter().any(|volume| volume.state.holds_disk() && is_meant(&volume.reservation));
    if wanted.is_empty() {
        require(all == idle && !(all.is_empty() && has_volume), Refusal::InUse)?;
        return Ok(all);
    }
    let is_busy = || gather(&all, wanted).is_some() || (has_volume && wanted.scalar(ScalarKind::Disk) > 0);
    gather(&idle, wanted).ok_or_else(|| if is_busy() { Refusal::InUse } else { Refusal::NotReserved })
}
