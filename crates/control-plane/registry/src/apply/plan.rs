//! Decides which tasks and conversions of an Accept are possible, before anything is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_types::claim::Conversion;
use proffer_types::command::{AcceptPart, Operation, Refusal};
use proffer_types::limits::{LIVE_TASKS_PER_FRAMEWORK, SPEC_BYTES_MAX, SPEC_BYTES_PER_FRAMEWORK};
use proffer_types::record::{Task, TaskSpec};
use proffer_types::resources::Entry;
use proffer_types::{
    Agent, AgentId, ExecutorId, FrameworkId, LaunchId, Resources, Role, SpecDigest, TaskId, TaskLaunch,
    TaskState, VolumeName, features, level,
};

use crate::Registry;
use crate::claims::Draft;
use crate::networks::{Addresses, Place};
use crate::state::SpecUse;

/// A spec with its digest and encoded size.
#[derive(Clone, Copy)]
pub(super) struct Measured<'a> {
    pub(super) spec: &'a Arc<TaskSpec>,
    pub(super) digest: SpecDigest,
    pub(super) bytes: u64,
    is_too_large: bool,
}

impl<'a> Measured<'a> {
    fn of(spec: &'a Arc<TaskSpec>) -> Self {
        let is_too_large = spec.limited_bytes() > SPEC_BYTES_MAX as u64;
        Self { spec, digest: spec.digest(), bytes: spec.encoded_bytes(), is_too_large }
    }
}

/// Tasks that share a spec.
pub(super) struct Batch<'a> {
    pub(super) spec: Measured<'a>,
    executor: Option<(&'a ExecutorId, Measured<'a>)>,
    pub(super) tasks: &'a [Result<TaskLaunch, Refusal>],
}

impl<'a> Batch<'a> {
    fn of(spec: &'a Arc<TaskSpec>, tasks: &'a [Result<TaskLaunch, Refusal>]) -> Self {
        let executor = spec.executor.as_ref().map(|executor| (&executor.id, Measured::of(&executor.spec)));
        Self { spec: Measured::of(spec), executor, tasks }
    }

    fn executor_name(&self) -> Option<&'a ExecutorId> {
        self.executor.map(|(id, _)| id)
    }

    /// The tasks of an operation, in the order in which outcomes are reported.
    pub(super) fn all(operation: &'a Operation) -> Vec<Self> {
        match operation {
            Operation::Launch(launch) => vec![Self::of(&launch.spec, &launch.tasks)],
            Operation::Convert(_) => Vec::new(),
            Operation::LaunchGroup(members) => {
                let one = std::slice::from_ref;
                members.iter().map(|member| Self::of(&member.spec, one(&member.task))).collect()
            }
        }
    }
}

/// What will run a task.
#[derive(Clone, Copy)]
pub(super) enum Runner {
    /// The agent itself.
    Agent,
    /// An existing executor.
    Executor(LaunchId),
    /// The new executor with this position in [`Plan::made`].
    Made(usize),
}

/// A task for which there is room.
pub(super) struct Placed {
    pub(super) runner: Runner,
    /// What it gets of the offer: the amounts of its spec, with the reservations that they come from, and its
    /// exclusive volumes.
    pub(super) resources: Resources,
    pub(super) network: Option<Place>,
}

/// An executor that the call creates.
pub(super) struct Made<'a> {
    pub(super) agent: AgentId,
    pub(super) role: &'a Role,
    pub(super) id: &'a ExecutorId,
    pub(super) spec: Measured<'a>,
    /// What it gets of the offer.
    pub(super) resources: Resources,
    pub(super) network: Option<Place>,
}

/// The state as it would be after the tasks that were placed so far.
pub(super) struct Plan<'s, 'a> {
    state: &'s Registry,
    framework: FrameworkId,
    /// Free and used resources of each agent that takes tasks.
    agents: BTreeMap<AgentId, (Resources, Resources)>,
    names: BTreeSet<&'a TaskId>,
    specs: BTreeSet<SpecDigest>,
    tasks: u64,
    spec_bytes: u64,
    /// Before the call. Computed only at the limit, because it reads all tasks of the framework.
    spec_bytes_by_team: std::cell::OnceCell<BTreeMap<&'s str, u64>>,
    executors: BTreeMap<(AgentId, &'a ExecutorId), usize>,
    pub(super) made: Vec<Made<'a>>,
    pub(super) draft: Draft<'s>,
    /// The volumes of the tasks that were placed.
    mounted: BTreeSet<VolumeName>,
    addresses: Addresses<'s>,
}

impl<'s, 'a> Plan<'s, 'a> {
    pub(super) fn new(
        state: &'s Registry,
        framework: FrameworkId,
        parts: &[AcceptPart],
        draft: Draft<'s>,
    ) -> Self {
        let agents =
            parts.iter().filter_map(|part| state.agent(part.agent)).filter(|agent| agent.takes_tasks());
        Self {
            state,
            framework,
            agents: agents
                .filter_map(|agent| Some((agent.id, (agent.free()?, agent.used.clone()))))
                .collect(),
            names: BTreeSet::new(),
            specs: BTreeSet::new(),
            tasks: state.counts(framework).tasks,
            spec_bytes: state.framework(framework).map_or(0, |f| f.spec_bytes),
            spec_bytes_by_team: Default::default(),
            executors: BTreeMap::new(),
            made: Vec::new(),
            draft,
            mounted: BTreeSet::new(),
            addresses: Addresses::new(state),
        }
    }

    /// Changes reservations or volumes. What that produces is left for the operations after it.
    pub(super) fn convert(
        &mut self,
        part: &AcceptPart,
        remaining: &mut Resources,
        conversion: &Conversion,
    ) -> Result<(), Refusal> {
        let agent = self.state.agent(part.agent).ok_or(Refusal::AgentUnavailable)?;
        let edit = self.draft.convert(agent, (&part.role, remaining), &self.mounted, conversion)?;
        let left = remaining.checked_sub(&edit.from).and_then(|left| left.checked_add(&edit.to));
        let left = left.map_err(|_| Refusal::NotOffered)?;
        let room = self.agents.get_mut(&part.agent).filter(|(free, _)| free.contains(&edit.from));
        let (free, used) = room.ok_or(Refusal::AgentUnavailable)?;
        let claims = self.draft.preview(agent, &edit)?;
        let is_checked = self.state.level() >= level::V0_4
            && edit.from.entries().iter().any(|it| it.attribution.role().is_none());
        if is_checked && self.draft.taken_from_guarantees(&part.role, Some((agent.id, &claims))).is_some() {
            return Err(Refusal::NoRoom);
        }
        // Not simply `to` for `from`: an agent that declares less than is reserved has only a part of each.
        *free =
            claims.total(&agent.info.resources).checked_sub(used).map_err(|_| Refusal::AgentUnavailable)?;
        *remaining = left;
        self.draft.keep(agent.id, edit, claims);
        Ok(())
    }

    /// Places each task that has room, independently of the others.
    pub(super) fn place_each(
        &mut self,
        part: &'a AcceptPart,
        remaining: &mut Resources,
        batches: &[Batch<'a>],
        outcomes: &mut Vec<Result<Placed, Refusal>>,
    ) {
        for batch in batches {
            for task in batch.tasks {
                outcomes.push(match task {
                    Ok(task) => self.place(part, remaining, batch, task, None),
                    Err(refusal) => Err(*refusal),
                });
            }
        }
    }

    /// Places all tasks of a group, or none.
    pub(super) fn place_all(
        &mut self,
        part: &'a AcceptPart,
        remaining: &mut Resources,
        batches: &[Batch<'a>],
        outcomes: &mut Vec<Result<Placed, Refusal>>,
    ) {
        let before = (remaining.clone(), self.agents.get(&part.agent).cloned(), self.tasks, self.spec_bytes);
        let made = self.made.len();
        let mounted = self.mounted.clone();
        let knows_groups =
            self.state.agent(part.agent).is_none_or(|agent| knows(agent, features::TASK_GROUP));
        let mut group: Vec<Result<Placed, Refusal>> = Vec::with_capacity(batches.len());
        let mut new_specs = Vec::new();
        let name = |batch: &Batch<'_>| {
            batch.spec.spec.membership.as_ref().map(|membership| membership.network.clone())
        };
        let first_sharing = batches.iter().position(|batch| batch.spec.spec.container.group_network);
        for batch in batches {
            let new_spec = !self.specs.contains(&batch.spec.digest);
            let shares_with = first_sharing.filter(|_| batch.spec.spec.container.group_network);
            let shared = shares_with.and_then(|first| group.get(first)?.as_ref().ok()?.network);
            for task in batch.tasks {
                group.push(match task {
                    Err(refusal) => Err(*refusal),
                    Ok(_) if !knows_groups => Err(Refusal::FeatureUnknown),
                    // Members can start together only if the same executor, or the agent itself, runs all of them.
                    Ok(_) if batch.executor_name() != batches[0].executor_name() => Err(Refusal::InvalidSpec),
                    Ok(_) if shares_with.is_some_and(|first| name(&batches[first]) != name(batch)) => {
                        Err(Refusal::InvalidSpec)
                    }
                    Ok(task) => self.place(part, remaining, batch, task, shared),
                });
            }
            if new_spec {
                new_specs.push(batch.spec.digest);
            }
        }
        if group.iter().any(Result::is_err) {
            let (remaining_before, agent, tasks, spec_bytes) = before;
            *remaining = remaining_before;
            self.mounted = mounted;
            if let Some(agent) = agent {
                self.agents.insert(part.agent, agent);
            }
            (self.tasks, self.spec_bytes) = (tasks, spec_bytes);
            if let Some(executor) = self.made.drain(made..).next() {
                self.executors.remove(&(executor.agent, executor.id));
                new_specs.push(executor.spec.digest);
            }
            self.specs.retain(|digest| !new_specs.contains(digest));
            let tasks = batches.iter().flat_map(|batch| batch.tasks);
            for (outcome, task) in group.iter_mut().zip(tasks) {
                if let (Ok(_), Ok(task)) = (&*outcome, task) {
                    self.names.remove(&task.task_id);
                    *outcome = Err(Refusal::Group);
                }
            }
        }
        outcomes.extend(group);
    }

    /// Counts the task in, with the executor that it needs if that is not there, or says why not. `shared` is the
    /// address that it shares with its group.
    fn place(
        &mut self,
        part: &'a AcceptPart,
        remaining: &mut Resources,
        batch: &Batch<'a>,
        task: &'a TaskLaunch,
        shared: Option<Place>,
    ) -> Result<Placed, Refusal> {
        let spec = &batch.spec;
        // An executor's tasks run in its container, so they cannot mount anything.
        let mounts_in_vain = batch.executor.is_some() && !spec.spec.container.persistent.is_empty();
        if spec.spec.resources.is_empty() || spec.is_too_large || mounts_in_vain {
            return Err(Refusal::InvalidSpec);
        }
        let in_use = self.state.task_by_name(self.framework, &task.task_id).is_some();
        if in_use || self.names.contains(&task.task_id) {
            return Err(Refusal::TaskIdInUse);
        }
        let agent = self.state.agent(part.agent).ok_or(Refusal::AgentUnavailable)?;
        let (runner, new) = self.runner(part, batch)?;
        let specs = || [Some(spec), new.as_ref().map(|made| &made.spec)].into_iter().flatten();
        // Masters of 0.5 accept such a launch, which then fails on the agent.
        let lacks_images = self.state.level() >= level::V0_6 && agent.info.cannot_mount_images();
        if !specs().flat_map(|measured| &measured.spec.needs).all(|feature| knows(agent, feature))
            || (lacks_images && specs().any(|it| !it.spec.container.image.is_empty()))
        {
            return Err(Refusal::FeatureUnknown);
        }
        let (free, used) = self.agents.get(&part.agent).ok_or(Refusal::AgentUnavailable)?;
        let (mut left, mut free, mut used) = (remaining.clone(), free.clone(), used.clone());
        let mut take = |spec: &Measured<'_>| {
            let volumes = self.volumes(agent, &part.role, spec.spec, &left)?;
            let mut drawn = left.draw(&spec.spec.resources).ok_or(Refusal::NotOffered)?;
            if !volumes.is_empty() {
                drawn.add(&volumes).map_err(|_| Refusal::InvalidSpec)?;
            }
            left.sub(&drawn).map_err(|_| Refusal::NotOffered)?;
            // Only the offer limits revocable resources: the agent's estimate is not replicated.
            let counted = drawn.without_revocable();
            free.sub(&counted).map_err(|_| Refusal::AgentUnavailable)?;
            used.add(&counted).map_err(|_| Refusal::AgentUnavailable)?;
            Ok::<_, Refusal>(drawn)
        };
        let resources = take(spec)?;
        let of_executor = new.as_ref().map(|made| take(&made.spec)).transpose()?;
        let spec_bytes = self.spec_bytes + specs().map(|measured| self.new_bytes(measured)).sum::<u64>();
        let tasks = self.tasks + specs().count() as u64;
        let own = || self.spec_bytes_of(&part.role, spec_bytes) as usize;
        if tasks > LIVE_TASKS_PER_FRAMEWORK as u64
            || !self.state.has_room(SPEC_BYTES_PER_FRAMEWORK, spec_bytes as usize, own)
        {
            return Err(Refusal::LimitReached);
        }
        let mut assign = |spec: &Measured<'_>| self.addresses.assign(agent, &part.role, spec.spec);
        let network = if shared.is_some() { shared } else { assign(spec)? };
        let executor_network = new.as_ref().map(|made| assign(&made.spec)).transpose()?.flatten();
        self.specs.extend(specs().map(|measured| measured.digest));
        let mounts = specs().flat_map(|measured| &measured.spec.container.persistent);
        self.mounted.extend(mounts.map(|mount| mount.volume.clone()));
        *remaining = left;
        self.agents.insert(part.agent, (free, used));
        self.names.insert(&task.task_id);
        (self.tasks, self.spec_bytes) = (tasks, spec_bytes);
        if let Some((made, resources)) = new.zip(of_executor) {
            self.executors.insert((made.agent, made.id), self.made.len());
            self.made.push(Made { resources, network: executor_network, ..made });
        }
        Ok(Placed { runner, resources, network })
    }

    /// Checks the volumes that a spec mounts, and returns the exclusive ones. Shared ones are not used up.
    fn volumes(
        &self,
        agent: &Agent,
        role: &Role,
        spec: &TaskSpec,
        offered: &Resources,
    ) -> Result<Resources, Refusal> {
        let names_disk =
            |entry: &Entry| entry.attribution.is_volume() || !entry.attribution.disk_name().is_empty();
        if spec.resources.entries().iter().any(names_disk) {
            return Err(Refusal::InvalidSpec);
        }
        let mut exclusive = Resources::new();
        for name in spec.container.persistent.iter().map(|mount| &mount.volume) {
            if name.role() != role {
                return Err(Refusal::OtherRole);
            }
            let volume = self.draft.claims(agent).volume(name).ok_or_else(|| self.draft.why_absent(name))?;
            let resources = volume.resources();
            let is_used = || self.mounted.contains(name) || self.state.volume_users(volume).next().is_some();
            match () {
                () if !volume.is_usable() || self.state.is_moving(volume) => {
                    return Err(Refusal::VolumeUnavailable);
                }
                () if !knows(agent, features::PERSISTENT_VOLUMES) => return Err(Refusal::FeatureUnknown),
                () if !offered.contains(&resources) && !volume.info.shared && is_used() => {
                    return Err(Refusal::InUse);
                }
                () if !offered.contains(&resources) => return Err(Refusal::NotOffered),
                () if volume.info.shared || exclusive.contains(&resources) => {}
                () => exclusive.add(&resources).map_err(|_| Refusal::InvalidSpec)?,
            }
        }
        Ok(exclusive)
    }

    /// Who will run the task, and what is to be made for it.
    fn runner(&self, part: &'a AcceptPart, batch: &Batch<'a>) -> Result<(Runner, Option<Made<'a>>), Refusal> {
        let Some((id, spec)) = batch.executor else { return Ok((Runner::Agent, None)) };
        let same = |digest| if digest == spec.digest { Ok(()) } else { Err(Refusal::ExecutorDiffers) };
        if let Some(number) = self.executors.get(&(part.agent, id)) {
            same(self.made[*number].spec.digest)?;
            return Ok((Runner::Made(*number), None));
        }
        let there = self.state.executor(self.framework, part.agent, id);
        // Its agent may end it without an order.
        let stays = |executor: &&Task| executor.kill.is_none() && executor.status.state != TaskState::Killing;
        if let Some(there) = there.filter(stays) {
            same(there.digest)?;
            return Ok((Runner::Executor(there.launch_id), None));
        }
        if (spec.spec.resources.is_empty() && !spec.spec.is_mesos_executor()) || spec.spec.executor.is_some()
        {
            return Err(Refusal::InvalidSpec);
        }
        let made = Made {
            agent: part.agent,
            role: &part.role,
            id,
            spec,
            resources: Resources::new(),
            network: None,
        };
        Ok((Runner::Made(self.made.len()), Some(made)))
    }

    /// A team's part of `total`, counting all that this call adds.
    fn spec_bytes_of(&self, role: &Role, total: u64) -> u64 {
        let others = self.spec_bytes_by_team.get_or_init(|| {
            let (mut seen, mut teams) = (BTreeSet::new(), BTreeMap::new());
            for task in self.state.tasks_of_framework(self.framework).filter(|task| seen.insert(task.digest))
            {
                let bytes = self.state.specs.get(&(self.framework, task.digest)).map_or(0, |used| used.bytes);
                *teams.entry(task.role.team()).or_default() += bytes;
            }
            teams
        });
        total - others.iter().filter(|(team, _)| **team != role.team()).map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// What the spec adds to those that the framework has in use.
    fn new_bytes(&self, spec: &Measured<'_>) -> u64 {
        let is_new = |used: &SpecUse| used.tasks == 0;
        let new = self.state.specs.get(&(self.framework, spec.digest)).is_none_or(is_new)
            && !self.specs.contains(&spec.digest);
        if new { spec.bytes } else { 0 }
    }
}

fn knows(agent: &Agent, feature: &str) -> bool {
    agent.info.satisfies(feature)
}
