//! Services with persistent volumes. Their instances have numbers, from which the names of their volumes and the
//! labels of their reservations follow. Where an instance runs is therefore read from the masters' records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_marathon::status::Cause;
use proffer_marathon::{PathId, Service, Spec};
use proffer_types::states::VolumeUse;
use serde::{Deserialize, Serialize};

use crate::assess::{Assessment, Member, Mode};
use crate::rolling::{Bounds, Counts, step};
use crate::{Actual, AgentId, Desired, InstanceId, Owner, Volume, VolumeState, victims};

/// What is stored about the instances of a resident service. It outlives the service while volumes exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Residency {
    /// Instance numbers. A service of n instances runs the first n, so a failed one is never replaced by a detached
    /// one with stale data.
    pub order: Vec<u16>,
    /// The uids of the volumes that a user has wiped, until they are gone.
    pub wiping: BTreeSet<u64>,
    /// The volumes that have passed to its Compose project, by full name, each with its name there.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub adopted: BTreeMap<String, String>,
}

impl Residency {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn dooms(&self, volume: &Volume) -> bool {
        volume.state == VolumeState::Destroying || self.wiping.contains(&volume.uid)
    }

    /// The numbers that nothing has, lowest first. A volume that is about to be deleted does not keep its number: users
    /// restore backups by it.
    fn unused(&self, actual: &Actual, id: &PathId) -> impl Iterator<Item = u16> + use<> {
        let is_leaving =
            |it: &Volume| it.state == VolumeState::Destroying && actual.cluster.takes_tasks(it.agent);
        let staying = actual.volumes(id).filter(|(_, volume)| !is_leaving(volume));
        let mut taken: BTreeSet<u16> = staying.map(|(owner, _)| owner.number).collect();
        taken.extend(actual.instances(id).filter_map(|it| it.id.number()).chain(self.order.iter().copied()));
        (0..=u16::MAX).filter(move |number| !taken.contains(number))
    }

    /// Forgets what is gone, and numbers `size` instances. Those that have volumes come before new ones.
    fn updated(
        &self,
        desired: &Desired,
        actual: &Actual,
        id: &PathId,
        role: Option<&str>,
        size: usize,
    ) -> Self {
        let mut next = self.clone();
        // An unclaimed volume is only found again after a recovery. An operator who adopts it wants to keep it.
        let known = actual.volumes(id).map(|(_, it)| it).filter(|it| it.state != VolumeState::Unclaimed);
        next.wiping = known.map(|it| it.uid).filter(|uid| self.wiping.contains(uid)).collect();
        let kept = actual
            .volumes(id)
            .filter(|(owner, it)| !self.dooms(it) && role.is_none_or(|own| own == owner.role.as_str()));
        let mut kept: BTreeSet<u16> = kept.map(|(owner, _)| owner.number).collect();
        // On mounted volumes, a replica that is suspended or still stopping must come back as itself, and not beside itself.
        if desired.last_known(id).is_some_and(|it| it.spec.claims().next().is_none() && it.spec.is_resident())
        {
            kept.extend(
                actual.instances(id).filter_map(|it| it.id.number()).chain(desired.named_numbers(id)),
            );
        }
        let detached = next.order.split_off(size.min(next.order.len()));
        next.order.extend(detached.into_iter().filter(|number| kept.contains(number)));
        next.order.iter().for_each(|number| _ = kept.remove(number));
        let missing = size.saturating_sub(next.order.len());
        if missing > 0 {
            let more = kept.into_iter().chain(next.unused(actual, id));
            next.order.extend(more.take(missing));
        }
        next
    }
}

/// An instance that has no task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Vacancy {
    pub number: u16,
    /// The agent of its volumes; `None` if it has none yet.
    pub home: Option<AgentId>,
}

/// Why an instance cannot start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub cause: Cause,
    pub message: String,
    pub help: Option<String>,
}

/// What an [`Assessment`] knows about residency.
#[derive(Default)]
pub(crate) struct Residents {
    /// The facts as they should be stored.
    pub facts: Residency,
    /// The instances that should run.
    pub attached: BTreeSet<u16>,
    pub obstacles: Vec<Obstacle>,
    /// The room that instances need on their agents in order to grow.
    pub growth: Vec<proffer_types::demand::Shape>,
}

impl<'a> Assessment<'a> {
    /// For every service, because one that is removed or no longer resident still has its volumes.
    pub(crate) fn number_instances(&mut self, size: u32) {
        let role = self.target.map(|target| &target.spec).filter(|spec| spec.is_resident()).map(Spec::role);
        let stored = self.desired.residency(self.id);
        if role.is_some() || !stored.is_empty() {
            let size = role.map_or(0, |_| size as usize);
            self.residents.facts = stored.updated(self.desired, self.actual, self.id, role, size);
            self.residents.attached = self.residents.facts.order.iter().take(size).copied().collect();
        }
    }

    /// Stops the instances that are detached or due for their upgrade, and starts `service` for those without a task.
    pub(crate) fn converge_resident(&mut self, service: &'a Arc<Service>) {
        self.adopt_resident(service);
        if self.mode == Mode::Active {
            self.stop_residents(&service.spec);
        }
        let busy: BTreeSet<u16> = self.members.iter().filter_map(|it| it.instance.id.number()).collect();
        // A number is stored before it is used, so that a standby runs the same instances.
        let stored = self.desired.residency(self.id).order.iter().zip(&self.residents.facts.order);
        let numbers = stored.take(self.residents.attached.len()).filter(|(old, new)| old == new);
        let (mut vacancies, mut placed) = (Vec::new(), Vec::new());
        for number in numbers.map(|(number, _)| *number).collect::<Vec<_>>() {
            let owner = Owner::new(&service.spec, number);
            let running = || self.members.iter().find(|it| it.instance.id.number() == Some(number));
            let home = home(self.actual, &service.spec, &owner);
            placed.extend(home.or_else(|| Some(running()?.instance.agent)));
            if !busy.contains(&number) {
                match self.obstacle(&service.spec, &owner).or_else(|| self.mount_obstacle(&service.spec)) {
                    Some(obstacle) => self.residents.obstacles.push(obstacle),
                    None => vacancies.push(Vacancy { number, home }),
                }
            }
        }
        if !vacancies.is_empty() {
            let count = vacancies.len() as u32;
            self.request(crate::Want { placed, vacancies, ..crate::Want::new(service, count) });
        }
    }

    fn stop_residents(&mut self, spec: &Spec) {
        let (mut old, mut counts) = (Vec::new(), Counts::default());
        for member in &self.members {
            // An instance from before the service had volumes is upgraded in turn, unless it shares a host directory with the new ones.
            let is_upgraded = !member.ending && !spec.is_pinned();
            if !member
                .instance
                .id
                .number()
                .map_or(is_upgraded, |number| self.residents.attached.contains(&number))
            {
                self.victims.extend((!member.ending).then_some(member.instance.id.uuid));
            } else if member.ending {
                counts.ending += 1;
            } else {
                counts.add(member, member.current);
                old.extend(Some(member).filter(|it: &&Member| !it.current));
            }
        }
        let (_, stop) = step(self.size(), Bounds::resident(self.size(), spec.upgrade_strategy()), counts);
        let stop_good = stop.saturating_sub(counts.old - counts.old_good);
        let chosen = victims::choose(spec, self.actual, old, stop, stop_good);
        let (victims, obstacles) = self.with_room(spec, &chosen);
        self.residents.growth = self.growth(spec, &chosen);
        self.victims.extend(victims);
        self.residents.obstacles.extend(obstacles);
    }

    fn obstacle(&self, spec: &Spec, owner: &Owner) -> Option<Obstacle> {
        let (id, number, facts) = (self.id, owner.number, &self.residents.facts);

        let home = home(self.actual, spec, owner);
        volumes_of(self.actual, spec, owner).find_map(|volume| {
            let (name, agent) = (&volume.name, self.actual.agent(volume.agent));
            let restore = format!("`proffer backup restore {name}` or `proffer volume restore {name} FILE`");
            let destroy = format!("`proffer volume destroy {name}` to start empty");
            let wipe = match spec.mounts().any(|(mounted, _)| mounted == *name) {
                true => destroy.clone(),
                false => format!("`proffer service wipe {id} {number}` to discard its data and start empty"),
            };
            let (cause, state, help) = match volume.state {
                VolumeState::Unclaimed => (
                    Cause::Volume,
                    "which the masters have no record of",
                    Some(format!("`proffer volume adopt {name}`")),
                ),
                VolumeState::Lost => {
                    (Cause::Volume, "whose agent was removed", Some(format!("{restore}, or {destroy}")))
                }
                _ if agent.is_none_or(|agent| agent.is_silent()) => (
                    Cause::AgentUnreachable,
                    "whose agent is unreachable",
                    Some(format!(
                        "the agent's return; or `proffer agent gone {:x}` and {restore}; or {wipe}",
                        volume.agent.0
                    )),
                ),
                _ if volume.moving => (Cause::Volume, "which is being moved", None),
                _ if agent.is_some_and(|agent| agent.draining || agent.closed) => (
                    Cause::Volume,
                    "whose agent takes no tasks",
                    Some(format!(
                        "`proffer agent reactivate {:x}`, `proffer volume move {name} --to AGENT`, or {wipe}",
                        volume.agent.0
                    )),
                ),
                _ if facts.dooms(volume) => (Cause::Volume, "which is being destroyed", None),
                VolumeState::Restoring => (Cause::Volume, "which is being restored", None),
                VolumeState::Missing => (
                    Cause::Volume,
                    "whose data is missing",
                    Some(format!("mounting its disk again; or {restore}; or {wipe}")),
                ),
                _ if home != Some(volume.agent) => (
                    Cause::Volume,
                    "while its other volumes are on another agent",
                    Some("moving them to one agent with `proffer volume move`".into()),
                ),
                _ => return None,
            };
            let message =
                format!("Instance {number} waits for its volume {name} on {}, {state}.", volume.host);
            Some(Obstacle { cause, message, help })
        })
    }

    /// Whether a reservation on `agent` is in use, or is needed for the owner's next task.
    pub(crate) fn needs(&self, owner: &Owner, agent: AgentId) -> bool {
        let runs = |it: &Member| it.instance.id.number() == Some(owner.number) && it.instance.agent == agent;
        let spec = self.target.map(|target| &target.spec).filter(|spec| spec.role() == owner.role.as_str());
        let is_wanted =
            || self.wants.iter().flat_map(|want| &want.vacancies).any(|it| it.number == owner.number);
        self.members.iter().any(runs)
            || spec.filter(|_| self.residents.attached.contains(&owner.number)).is_some_and(|spec| {
                home(self.actual, spec, owner).map_or_else(is_wanted, |home| home == agent)
            })
    }
}

/// The agent of an instance's first volume.
pub(crate) fn home(actual: &Actual, spec: &Spec, owner: &Owner) -> Option<AgentId> {
    volumes_of(actual, spec, owner).next().map(|volume| volume.agent)
}

/// Those of an instance's volumes that exist: the mounted ones, and then its own.
pub(crate) fn volumes_of<'a>(
    actual: &'a Actual,
    spec: &Spec,
    owner: &Owner,
) -> impl Iterator<Item = &'a Volume> {
    let mounted = spec.mounts().filter_map(|(name, _)| actual.cluster.volumes.get(&name));
    mounted.chain(spec.claims().filter_map(|claim| actual.volume(owner, claim)))
}

impl Desired {
    pub(crate) fn residency(&self, id: &PathId) -> &Residency {
        static NONE: Residency =
            Residency { order: Vec::new(), wiping: BTreeSet::new(), adopted: BTreeMap::new() };
        self.facts.get(id).map_or(&NONE, |facts| &facts.residency)
    }

    /// Puts the numbers of `instances` behind the `size` that keep running.
    pub(crate) fn detach(&mut self, id: &PathId, instances: &[&InstanceId], size: usize) {
        let numbers: BTreeSet<u16> = instances.iter().filter_map(|it| it.number()).collect();
        self.change_facts(id, |facts| {
            let order = &mut facts.residency.order;
            order.retain(|number| !numbers.contains(number));
            let at = size.min(order.len());
            order.splice(at..at, numbers);
        });
    }

    /// Stops the instances with these numbers and destroys their volumes. Those that are not detached start again
    /// with empty ones. The error says why one of them cannot be wiped.
    pub fn wipe(
        &self,
        actual: &Actual,
        id: &PathId,
        role: &str,
        numbers: &BTreeSet<u16>,
    ) -> Result<Desired, String> {
        let mut residency = self.residency(id).clone();
        for &number in numbers {
            let own =
                actual.volumes(id).filter(|(owner, _)| owner.number == number && owner.role.as_str() == role);
            let own: Vec<&Volume> = own
                .map(|(_, volume)| volume)
                .filter(|it| !residency.adopted.contains_key(&it.name))
                .collect();
            if let Some((name, _)) =
                self.tree.get(id).and_then(|it| it.spec.mounts().next()).filter(|_| own.is_empty())
            {
                return Err(format!(
                    "the volumes of {id} are not an instance's own; stop their users, and run `proffer volume destroy {name}`"
                ));
            }
            if own.is_empty() {
                return Err(format!(
                    "instance {number} of {id} has no volume; `proffer service show {id}` lists them"
                ));
            }
            if own.iter().all(|it| matches!(it.state, VolumeState::Lost | VolumeState::Unclaimed)) {
                let (name, state) = (&own[0].name, own[0].state.name());
                return Err(format!(
                    "the volume {name} is {state}; remove it with `proffer volume destroy {name}`"
                ));
            }
            residency.wiping.extend(own.iter().filter(|it| it.state.is_offered()).map(|it| it.uid));
            // The names stay taken until the agent has deleted the data, so the successor gets another number.
            if own.iter().any(|it| !actual.cluster.takes_tasks(it.agent))
                && let Some(at) = residency.order.iter().position(|it| *it == number)
                && let Some(unused) = residency.unused(actual, id).next()
            {
                residency.order[at] = unused;
            }
        }
        let running =
            actual.instances(id).filter(|it| it.id.number().is_some_and(|own| numbers.contains(&own)));
        let mut next = self.kill(&Vec::from_iter(running.map(|it| it.id.clone())));
        next.change_facts(id, |facts| facts.residency = residency);
        next.clear_delays(id);
        Ok(next)
    }
}

/// The volumes of a service in `role`, each with the word that describes it to users.
pub fn volumes<'a>(
    desired: &Desired,
    actual: &'a Actual,
    id: &PathId,
    role: &str,
) -> Vec<(&'a Owner, &'a Volume, &'static str)> {
    let spec = desired.tree.get(id).map(|service| &service.spec).filter(|spec| spec.role() == role);
    let size = spec.map_or(0, |spec| spec.instances() as usize);
    let facts = desired.residency(id).updated(desired, actual, id, Some(role), size);
    let state = |owner: &Owner, volume: &Volume| {
        let is_claimed = spec.is_some_and(|spec| spec.claims().any(|it| owner.volume(it) == volume.name));
        match volume.state {
            _ if facts.dooms(volume) => VolumeUse::Wiping.name(),
            VolumeState::Ready if is_claimed && facts.order[..size].contains(&owner.number) => {
                VolumeUse::Attached.name()
            }
            VolumeState::Ready => VolumeUse::Detached.name(),
            state => state.name(),
        }
    };
    let own = actual
        .volumes(id)
        .filter(|(owner, it)| owner.role.as_str() == role && !facts.adopted.contains_key(&it.name));
    own.map(|(owner, volume)| (owner, volume, state(owner, volume))).collect()
}
