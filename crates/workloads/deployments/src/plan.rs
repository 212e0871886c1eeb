//! What to do now, for all services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_cluster::Fit;
use proffer_marathon::{PathId, Service, Version};
use proffer_types::Role;

use crate::assess::{Assessment, Mode, assess_with, deadline_ms};
use crate::desired::{Mark, Suspect};
use crate::directories::Released;
use crate::drain::Drains;
use crate::explain::duration;
use crate::order::Dependencies;
use crate::rebalance::Search;
use crate::resident::Vacancy;
use crate::sharing::{Affinity, Sharing};
use crate::{Actual, AgentId, Chore, Desired, InstanceId, Owner, PUBLIC_ROLE, Route, State, Stop, TaskId};

/// Instances that should be launched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Want {
    /// Their definition.
    pub service: Arc<Service>,
    /// How many.
    pub count: u32,
    /// The agent of each instance that counts for the constraints.
    pub(crate) placed: Vec<AgentId>,
    /// The agent of each instance with another configuration.
    pub(crate) others: Vec<AgentId>,
    /// The agents on which this configuration has failed repeatedly, and how often.
    pub(crate) avoided: BTreeMap<AgentId, Suspect>,
    /// Which instances they are, if the service is resident.
    pub(crate) vacancies: Vec<Vacancy>,
    /// For a per-agent or pinned service: the agents that lack an instance.
    pub(crate) only: Option<BTreeSet<AgentId>>,
    pub(crate) affinity: Affinity,
    /// The last instance does not join all others on one agent, because other work may free room elsewhere.
    pub(crate) seeks_second_host: bool,
    /// It only improves the spread, so no task is stopped for it.
    pub(crate) is_optional: bool,
}

impl Want {
    pub(crate) fn new(service: &Arc<Service>, count: u32) -> Self {
        let (placed, others, avoided, vacancies, only, affinity) = Default::default();
        Self {
            service: service.clone(),
            count,
            placed,
            others,
            avoided,
            vacancies,
            only,
            affinity,
            seeks_second_host: false,
            is_optional: false,
        }
    }

    pub(crate) fn key(&self) -> (PathId, Version) {
        (self.service.id().clone(), self.service.last_config_change_at)
    }

    pub(crate) fn allows(&self, agent: AgentId) -> bool {
        self.crowded() != Some(agent)
            && self.only.as_ref().is_none_or(|only| only.contains(&agent))
            && self.affinity.agents.as_ref().is_none_or(|it| it.contains(&agent))
    }

    /// What its next instance needs.
    pub(crate) fn fit<'a>(&'a self, actual: &'a Actual) -> Fit<'a> {
        let spec = &self.service.spec;
        let features = actual.needs(spec.id(), self.service.last_config_change_at);
        let claims = Vec::from_iter(spec.claims());
        Fit::of(spec, features).among(spec.instances(), &claims, &actual.cluster, &self.placed)
    }

    /// The roles whose offers it can use.
    pub(crate) fn roles(&self) -> impl Iterator<Item = Role> {
        let spec = &self.service.spec;
        let own = self.own_role().map(str::to_owned);
        own.into_iter()
            .chain(spec.accepts(PUBLIC_ROLE).then(|| crate::public_role(spec)))
            .filter_map(|role| Role::new(&role).ok())
    }

    /// The service's role, unless it runs only on public agents.
    pub(crate) fn own_role(&self) -> Option<&str> {
        let spec = &self.service.spec;
        (spec.accepts("*") || spec.accepts(spec.role())).then(|| spec.role())
    }
}

/// The actions that are due. Perform them, call [`Actual::apply`], and plan again at the next event.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// A new state to commit.
    pub desired: Option<Desired>,
    /// What to [`place`](crate::place), longest waiting first.
    pub wants: Vec<Want>,
    /// What waits for its launch delay. Room is held for it meanwhile.
    pub(crate) delayed: Vec<Want>,
    /// The room that resident instances need in order to grow.
    pub(crate) growth: Vec<(Arc<Service>, Vec<proffer_types::demand::Shape>)>,
    /// The services whose wants replace instances that they have had.
    pub(crate) replacing: BTreeSet<proffer_marathon::PathId>,
    /// How many instances a service with wants has lost, also during a deployment.
    pub(crate) lost: BTreeMap<PathId, u32>,
    /// Instances to remove from the edge proxy.
    pub withdraw: Vec<InstanceId>,
    /// Tasks to kill.
    pub kill: Vec<TaskId>,
    /// What to destroy and unreserve when it is offered.
    pub chores: BTreeSet<Chore>,
    /// The roles in which offers are wanted.
    pub roles: BTreeSet<Role>,
    /// The roles in which declined offers may have become useful.
    pub revive: BTreeSet<Role>,
    /// When to plan again if nothing happens.
    pub wake_ms: Option<u64>,
    pub(crate) next_search_ms: u64,
    /// The successors that would spread a service again if they had room.
    pub(crate) cramped: Arc<BTreeMap<PathId, Want>>,
    /// Which services share host directories, for explanations.
    pub sharing: Arc<Sharing>,
}

/// Decides what to do at the time `now`.
pub fn plan(desired: &Desired, actual: &Actual, now: u64) -> Plan {
    let mut planner = Planner {
        desired,
        actual,
        now,
        next: desired.clone(),
        plan: Plan { sharing: Arc::new(Sharing::new(desired, actual)), ..Plan::default() },
        busy: BTreeSet::new(),
        overdue: BTreeMap::new(),
    };
    let mut idle: BTreeMap<&PathId, Vec<(&Owner, AgentId)>> = BTreeMap::new();
    actual
        .idle
        .iter()
        .for_each(|(owner, agent)| idle.entry(&owner.service).or_default().push((owner, *agent)));
    let others = actual.services().chain(desired.facts.keys()).chain(idle.keys().copied());
    let removed: BTreeSet<&PathId> = others.filter(|id| desired.tree.get(id).is_none()).collect();
    let mut dependencies = Dependencies::default();
    let (mut search, mut drains) = (Search::default(), Drains::default());
    for id in desired.tree.services().keys().chain(removed) {
        let mut service = assess_with(&planner.plan.sharing, desired, actual, id, now);
        search.visit(&mut service);
        drains.add(&mut service);
        planner.storage(&service, idle.get(id).map_or(&[], Vec::as_slice));
        dependencies.add(&service);
        planner.service(service);
    }
    planner.plan.next_search_ms = search.next_ms(actual, now);
    planner.plan.cramped = Arc::new(search.cramped);
    planner.next = planner.next.kill(&drains.due(desired, actual));
    planner.next.store_host_names(actual);
    dependencies.unblock(desired, &mut planner.next);
    planner.deployments();
    planner.forget_versions();
    let Planner { next, mut plan, .. } = planner;
    plan.wants.sort_by_cached_key(|want| actual.waiting.get(&want.key()).map_or(now, |it| it.since_ms));
    crate::spread::seek_second_hosts(&mut plan, desired, actual, now);
    let same = next.same_tree(desired)
        && Arc::ptr_eq(&next.deployments, &desired.deployments)
        && Arc::ptr_eq(&next.facts, &desired.facts)
        && Arc::ptr_eq(&next.host_names, &desired.host_names)
        && Arc::ptr_eq(&next.earlier, &desired.earlier);
    if !same {
        (plan.desired, plan.wake_ms) = (Some(next), Some(now));
    }
    plan
}

struct Planner<'a> {
    desired: &'a Desired,
    actual: &'a Actual,
    now: u64,
    next: Desired,
    plan: Plan,
    /// Deployments whose running stage is not complete.
    busy: BTreeSet<&'a str>,
    /// Deployments that have missed a deadline: the reason, and whether to revert them.
    overdue: BTreeMap<&'a str, (String, bool)>,
}

impl<'a> Planner<'a> {
    fn wake_at(&mut self, at_ms: u64) {
        self.plan.wake_ms = Some(self.plan.wake_ms.map_or(at_ms, |known| known.min(at_ms)));
    }

    fn service(&mut self, service: Assessment<'a>) {
        if let Some(at_ms) = service.wake_ms {
            self.wake_at(at_ms);
        }
        self.stop(&service);
        if service.pins != self.desired.pins(service.id) {
            self.next.change_facts(service.id, |facts| facts.pins.clone_from(&service.pins));
        }
        if service.moving != self.desired.facts.get(service.id).and_then(|facts| facts.moving) {
            self.next.change_facts(service.id, |facts| facts.moving = service.moving);
        }
        let exists = |it: &Released| {
            it.pins.iter().any(|pin| self.actual.agent(pin.refreshed(self.actual).agent).is_some())
        };
        if self.desired.facts.get(service.id).is_some_and(|facts| !facts.released.iter().all(exists)) {
            self.next.change_facts(service.id, |facts| facts.released.retain(exists));
        }
        let is_resized = self.follow_agents(&service);
        if let Some((deployment, change)) = service.change {
            if change.stage == deployment.reached
                && (is_resized || !(service.mode == Mode::Active && service.is_at_target()))
            {
                self.busy.insert(&deployment.id);
            }
            self.watch_progress(&service);
            if service.has_given_up {
                let is_one_role = deployment.changes.values().all(|it| it.role == change.role);
                let reason = format!(
                    "has stopped, because {} failed and is not restarted",
                    if is_one_role { service.id.as_str() } else { "a service" }
                );
                self.overdue.entry(&deployment.id).or_insert((reason, false));
            }
        } else if service.mode == Mode::Held && service.is_at_target() {
            self.next.change_facts(service.id, |facts| facts.release(None));
        }
        if service.desired.unfinished(service.id).is_none()
            && !(service.wants.is_empty() && service.delayed.is_empty())
        {
            self.plan.replacing.insert(service.id.clone());
        }
        if !service.wants.is_empty() {
            self.plan.lost.extend(service.lost().map(|count| (service.id.clone(), count)));
        }
        if !service.residents.growth.is_empty() {
            self.plan.growth.extend(
                service.desired.tree.get(service.id).map(|it| (Arc::clone(it), service.residents.growth)),
            );
        }
        self.plan.delayed.extend(service.delayed.into_iter().map(|(want, _)| want));
        for want in service.wants {
            let known = self.actual.waiting.get(&want.key());
            let grown = known.is_none_or(|known| {
                want.count > known.count
                    || want.placed.len() < known.placed
                    || want.affinity != known.affinity
            });
            for role in want.roles() {
                self.plan.revive.extend(grown.then(|| role.clone()));
                self.plan.roles.insert(role);
            }
            self.plan.wants.push(want);
        }
    }

    /// Keeps the number of matching agents in the definition of a per-agent service, where the team's limit counts it.
    /// It is at least 1, because 0 means suspended. Returns whether it has changed.
    fn follow_agents(&mut self, service: &Assessment) -> bool {
        let (Some(target), Some(matching)) = (service.target, service.matching) else { return false };
        let (old, wanted) = (target.spec.instances(), matching.max(1));
        if old == 0 || old == wanted {
            return false;
        }
        let new = wanted.min(self.next.most_instances(target));
        if new != old {
            self.next.set_size(target, new);
        }
        new != old
    }

    /// Stores the numbers of resident instances, destroys wiped volumes, and releases the `idle` reservations that no
    /// instance needs. Nothing else ever destroys a volume.
    fn storage(&mut self, service: &Assessment, idle: &[(&Owner, AgentId)]) {
        let facts = &service.residents.facts;
        if facts != self.desired.residency(service.id) {
            self.next.change_facts(service.id, |stored| stored.residency = facts.clone());
        }
        if idle.is_empty() && facts.wiping.is_empty() {
            return;
        }
        let unneeded = idle.iter().filter(|(owner, agent)| !service.needs(owner, *agent));
        let runs =
            |owner: &Owner| service.members.iter().any(|it| it.instance.id.number() == Some(owner.number));
        let wiped = (self.actual.volumes(service.id))
            .filter(|(owner, it)| facts.wiping.contains(&it.uid) && it.state.is_offered() && !runs(owner))
            .map(|(owner, volume)| (owner, volume.agent, Some(volume.name.clone())));
        for (owner, agent, destroy) in unneeded.map(|&(owner, agent)| (owner, agent, None)).chain(wiped) {
            let chore = Chore { agent, owner: owner.clone(), destroy };
            if self.actual.cluster.takes_tasks(agent) {
                self.plan.roles.insert(owner.role.clone());
                self.plan.revive.extend((!self.actual.chores.contains(&chore)).then(|| owner.role.clone()));
                self.plan.chores.insert(chore);
            }
        }
    }

    /// Stores the new victims, and withdraws or kills those that are stored.
    fn stop(&mut self, service: &Assessment) {
        let doomed = || service.members.iter().filter(|member| member.doomed).map(|member| member.instance);
        let is_held = std::cell::LazyCell::new(|| service.outdated_client().is_some());
        for instance in doomed().filter(|instance| instance.stop != Some(Stop::Killed)) {
            let running = instance.state() == State::Running;
            match instance.route {
                _ if running && instance.stop.is_none() && *is_held => {}
                Route::Joining | Route::In if running => self.plan.withdraw.push(instance.id.clone()),
                Route::Leaving if running => {}
                _ => {
                    let tasks = instance.tasks.iter().filter(|task| !task.state.is_terminal());
                    self.plan.kill.extend(tasks.map(|task| task.id.clone()));
                }
            }
        }
        // Victims that are gone are dropped together, and not with a write for each.
        let stored = self.desired.facts.get(service.id).is_some_and(|facts| !facts.victims.is_empty());
        if !service.victims.is_empty() || (stored && doomed().next().is_none()) {
            let victims = doomed().map(|instance| instance.id.uuid).chain(service.victims.iter().copied());
            self.next.change_facts(service.id, |facts| facts.victims = victims.collect());
        }
    }

    /// Progress is a new highest number of good instances, so a crash loop makes none.
    fn watch_progress(&mut self, service: &Assessment<'a>) {
        let (Some((deployment, _)), Some(target)) = (service.change, service.target) else { return };
        let policy = target.spec.policy();
        let Some(deadline) = deadline_ms(policy).filter(|_| deployment.reverts.is_none()) else { return };
        let needed = service.needed();
        let good = service.good_new.min(needed);
        let known = self.desired.facts.get(service.id).and_then(|facts| facts.mark);
        let mark = match known {
            _ if matches!(service.mode, Mode::Paused | Mode::Blocked) => None,
            // The time starts again if a service that had all its instances loses one.
            Some(mark) if good == mark.good || (good < mark.good && mark.good < needed) => {
                // It is in the future if the clock has been set back.
                Some(Mark { at_ms: mark.at_ms.min(self.now), ..mark })
            }
            _ => Some(Mark { good, at_ms: self.now }),
        };
        if mark != known {
            self.next.change_facts(service.id, |facts| facts.mark = mark);
        }
        let Some(due_ms) = mark.filter(|_| good < needed).map(|mark| mark.at_ms + deadline) else { return };
        if due_ms > self.now {
            return self.wake_at(due_ms);
        }
        // The reason is shown for all services of the deployment, also to those who can see only one role.
        let one_role = || deployment.changes.values().all(|change| change.role == target.spec.role());
        let reason = || {
            let name = if one_role() { service.id.as_str() } else { "a service" };
            let time = duration(deadline);
            format!(
                "made no progress for {time} ({good} of {needed} new instances of {name} passed their checks)"
            )
        };
        let revert = policy.auto_revert && self.desired.stable(service.id).is_some();
        self.overdue.entry(&deployment.id).or_insert_with(|| (reason(), false)).1 |= revert;
    }

    fn deployments(&mut self) {
        for deployment in self.desired.deployments() {
            if let Some((reason, revert)) = self.overdue.get(deployment.id.as_str()) {
                // A failure would stop the predecessor, which is the one that serves.
                let revert = *revert || deployment.has_predecessor();
                match revert.then(|| self.next.revert_automatically(deployment, reason, self.now)) {
                    Some(Ok((next, _))) => self.next = next,
                    Some(Err(why)) => {
                        self.next.fail(deployment, &format!("{reason}, and cannot be reverted: {why}"))
                    }
                    None => self.next.fail(deployment, reason),
                }
            } else if !deployment.paused && !self.busy.contains(deployment.id.as_str()) {
                let Some(advanced) = self.next.deployment_mut(&deployment.id) else { continue };
                (advanced.reached, advanced.since_ms) = (advanced.reached + 1, self.now);
                if advanced.reached >= advanced.stages() {
                    self.next.end(&deployment.id, None);
                }
            }
        }
    }

    /// Drops the earlier versions that no instance runs and no rollback needs.
    fn forget_versions(&mut self) {
        let next = &self.next;
        let unused = next.earlier.iter().filter(|((id, version), service)| {
            let config = service.last_config_change_at;
            let from = next.deployment_of(id).and_then(|it| it.changes.get(id)?.from);
            let needed = from == Some(*version)
                || next.facts.get(id).is_some_and(|facts| facts.stable == Some(*version))
                || (next.configuration(id, config).is_some_and(|it| Arc::ptr_eq(it, service))
                    && self.actual.instances(id).any(|instance| instance.id.config() == config));
            !needed
        });
        for key in unused.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            Arc::make_mut(&mut self.next.earlier).remove(&key);
        }
    }
}
