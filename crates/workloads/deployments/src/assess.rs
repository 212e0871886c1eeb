//! Compares one service with its target. Plans and explanations both derive from this, so they cannot disagree.

use std::sync::Arc;

use proffer_marathon::{DeployPolicy, PathId, Service, Sizing, Spec, UnreachableStrategy, Version};
use proffer_types::agent::Contact;

use crate::desired::Delay;
use crate::instance::Fitness;
use crate::order::is_blocked;
use crate::pinned::Pin;
use crate::rebalance::Move;
use crate::resident::Residents;
use crate::rolling::{Bounds, Counts, step};
use crate::{
    Actual, Change, Deployment, Desired, Failure, Instance, Route, Sharing, State, Stop, Want, victims,
};

/// The progress deadline of a service that reverts automatically and names none.
const DEFAULT_DEADLINE_MS: u64 = 600_000;
/// The default minimum healthy time of a service without checks.
const UNCHECKED_MIN_HEALTHY_MS: u64 = 5_000;

pub(crate) fn deadline_ms(policy: DeployPolicy) -> Option<u64> {
    policy.progress_deadline_ms.or_else(|| policy.auto_revert.then_some(DEFAULT_DEADLINE_MS))
}

fn is_unchecked(spec: &Spec) -> bool {
    spec.policy().min_healthy_ms == 0 && !spec.has_health_checks() && !spec.has_readiness_checks()
}

/// Without checks, a process that exits at once is good for a moment, and would end its deployment before any deadline.
fn min_healthy_ms(spec: &Spec) -> u64 {
    let policy = spec.policy();
    let unchecked = is_unchecked(spec);
    match deadline_ms(policy) {
        Some(deadline) if unchecked => UNCHECKED_MIN_HEALTHY_MS.min(deadline / 2),
        // Its old instances stop first, so a broken upgrade would otherwise reach every agent.
        None if unchecked && spec.sizing() == Sizing::PerAgent => UNCHECKED_MIN_HEALTHY_MS,
        _ => policy.min_healthy_ms,
    }
}

/// Whether its upgrade strategy says that an additional instance does harm.
pub(crate) fn forbids_overlap(spec: &Spec) -> bool {
    let strategy = spec.upgrade_strategy();
    let stops_first =
        strategy.maximum_over_capacity.mul_ceil(1) == 0 && strategy.minimum_health_capacity.mul_floor(1) == 0;
    // In a project, these stop first only because two instances on one node would need the same port.
    let is_for_port =
        spec.settings().project.is_some() && (spec.network_of().is_some() || spec.has_fixed_host_port());
    stops_first && !is_for_port
}

/// Whether a replacement may start while the instance is possibly still running.
pub(crate) fn is_replaced_early(spec: &Spec) -> bool {
    !forbids_overlap(spec)
        && spec.unreachable_strategy() == UnreachableStrategy::default()
        && spec.sizing() != Sizing::PerAgent
        && !spec.is_resident()
        && spec.written_directories().next().is_none()
}

/// What may be done to a service now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// It is brought to its target.
    Active,
    /// This many new instances run beside the old ones.
    Canary(u32),
    /// Its deployment was stopped. In this and the following modes, only the dead are replaced.
    Held,
    Paused,
    /// Other services are deployed first.
    Blocked,
}

/// An instance, classified.
pub(crate) struct Member<'a> {
    pub instance: &'a Instance,
    pub fitness: Fitness,
    /// It has the target's configuration.
    pub current: bool,
    /// It has neither the target's configuration nor the stable one.
    pub leftover: bool,
    pub draining: bool,
    /// A service that uses its network cannot run on its agent.
    pub misplaced: bool,
    /// It must be withdrawn and killed.
    pub doomed: bool,
    pub ending: bool,
    /// It is unreachable, and is replaced as if it did not exist.
    pub lost: bool,
}

impl Member<'_> {
    pub(crate) fn is_active(&self) -> bool {
        !self.ending && !self.lost
    }

    fn must_move(&self) -> bool {
        self.draining || self.misplaced
    }

    pub(crate) fn is_good(&self) -> bool {
        self.fitness == Fitness::Good && !self.ending
    }

    /// Whether its agent is suspect or unreachable.
    pub(crate) fn is_unknown(&self) -> bool {
        self.instance.silent || self.is_unreachable()
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.instance.unreachable_ms().is_some()
    }
}

/// A service, and what to do about it.
pub(crate) struct Assessment<'a> {
    pub id: &'a PathId,
    /// `None` for a removed service.
    pub target: Option<&'a Arc<Service>>,
    /// Its change, unless that is finished.
    pub change: Option<(&'a Arc<Deployment>, &'a Change)>,
    pub mode: Mode,
    pub members: Vec<Member<'a>>,
    /// Good instances of the target's configuration.
    pub good_new: u32,
    /// Those of them that have exited, and are not restarted.
    pub succeeded: u32,
    /// An instance has failed, and is not restarted.
    pub has_given_up: bool,
    /// For a per-agent service: how many agents should have an instance.
    pub matching: Option<u32>,
    pub wants: Vec<Want>,
    /// What would be wanted without the backoff.
    pub delayed: Vec<(Want, Delay)>,
    /// The UUIDs of newly chosen victims.
    pub victims: Vec<u128>,
    pub wake_ms: Option<u64>,
    pub residents: Residents,
    /// The pins as they should be stored.
    pub pins: Vec<Pin>,
    /// The move as it should be stored.
    pub moving: Option<Move>,
    pub desired: &'a Desired,
    pub actual: &'a Actual,
    pub now: u64,
}

/// Instances that are replaced as a unit.
struct Pool<'a> {
    /// What to launch.
    service: &'a Arc<Service>,
    wanted: u32,
    /// More new instances than this are stopped.
    most: u32,
    ceiling: u32,
}

/// The part that an instance has in a pool.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    New,
    Old,
    /// It only counts towards the ceiling.
    Room,
    None,
}

/// Uses what the last plan has found out about shared directories.
pub(crate) fn assess<'a>(
    desired: &'a Desired,
    actual: &'a Actual,
    id: &'a PathId,
    now: u64,
) -> Assessment<'a> {
    assess_with(&actual.sharing, desired, actual, id, now)
}

pub(crate) fn assess_with<'a>(
    sharing: &Sharing,
    desired: &'a Desired,
    actual: &'a Actual,
    id: &'a PathId,
    now: u64,
) -> Assessment<'a> {
    let change = desired.unfinished(id);
    let mode = match change {
        Some((deployment, _)) if deployment.paused => Mode::Paused,
        Some((deployment, change)) if is_blocked(desired, deployment, change) => Mode::Blocked,
        Some((_, change)) if change.canaries > 0 => Mode::Canary(change.canaries),
        None if desired.is_held(id) => Mode::Held,
        _ => Mode::Active,
    };
    let mut it = Assessment {
        id,
        target: desired.tree.get(id),
        change,
        mode,
        members: Vec::new(),
        good_new: 0,
        succeeded: 0,
        has_given_up: false,
        matching: None,
        wants: Vec::new(),
        delayed: Vec::new(),
        victims: Vec::new(),
        wake_ms: None,
        residents: Residents::default(),
        pins: Vec::new(),
        moving: desired.facts.get(id).and_then(|facts| facts.moving),
        desired,
        actual,
        now,
    };
    it.classify();
    it.load_pins();
    it.mark_misplaced(sharing);
    match it.target {
        Some(target) => it.decide(target),
        None => it.number_instances(0),
    }
    it.honour_exits();
    it.follow_directories(sharing);
    it.follow_owner();
    it.follow_guests(sharing);
    it
}

impl<'a> Assessment<'a> {
    /// The target's number of instances.
    pub(crate) fn size(&self) -> u32 {
        self.target.map_or(0, |target| target.spec.instances()).min(self.matching.unwrap_or(u32::MAX))
    }

    /// How many good new instances the running phase of the deployment needs.
    pub(crate) fn needed(&self) -> u32 {
        if let Mode::Canary(count) = self.mode { count } else { self.size() }
    }

    pub(crate) fn count(&self, which: impl Fn(&Member) -> bool) -> u32 {
        self.members.iter().filter(|member| which(member)).count() as u32
    }

    /// Whether all instances are good and nothing else runs. A kill on an unreachable agent is not waited for.
    pub(crate) fn is_at_target(&self) -> bool {
        let settled = |it: &Member| if it.ending { it.lost || it.is_unreachable() } else { it.current };
        self.good_new >= self.size() && self.victims.is_empty() && self.members.iter().all(settled)
    }

    /// A restarting agent that may have clients of the service. It learns of no change in a named network until it is back.
    pub(crate) fn outdated_client(&self) -> Option<&'a proffer_cluster::Agent> {
        let network = self.target.filter(|_| self.size() > 0)?.spec.network()?;
        let is_routed = self.members.iter().any(|it| it.instance.route != Route::NotRouted);
        let peers = self
            .desired
            .tree
            .services()
            .iter()
            .filter(|(id, it)| *id != self.id && it.spec.network() == Some(network));
        self.actual.agents().filter(|agent| agent.is_restarting()).find(|agent| {
            (is_routed && agent.edge_pool().is_some())
                || peers.clone().flat_map(|(id, _)| self.actual.instances(id)).any(|it| it.agent == agent.id)
        })
    }

    fn wake_at(&mut self, at_ms: u64) {
        self.wake_ms = Some(self.wake_ms.map_or(at_ms, |known| known.min(at_ms)));
    }

    /// Whether `at_ms` has come. If not, asks to be woken then.
    pub(crate) fn is_due(&mut self, at_ms: u64) -> bool {
        if at_ms > self.now {
            self.wake_at(at_ms);
        }
        at_ms <= self.now
    }

    /// How long a new instance must have been good before it counts.
    pub(crate) fn probation_ms(&self) -> u64 {
        self.change.and(self.target).map_or(0, |target| match min_healthy_ms(&target.spec) {
            0 if self.is_unproven(target) => UNCHECKED_MIN_HEALTHY_MS,
            stated => stated,
        })
    }

    /// Whether a release without checks is replacing another, and may yet crash during its start.
    /// One instance that lasts or succeeds settles that, so an upgrade waits once and not for each batch.
    fn is_unproven(&self, target: &Service) -> bool {
        let config = target.last_config_change_at;
        let has_lasted = |it: &Instance| {
            it.id.config() == config
                && it.fitness(Some(&target.spec)) == Fitness::Good
                && it.changed_ms() + UNCHECKED_MIN_HEALTHY_MS <= self.now
        };
        let has_succeeded = |it: &Failure| it.state == State::Finished && it.task.instance.config() == config;
        is_unchecked(&target.spec)
            && self
                .desired
                .stable(self.id)
                .is_some_and(|it| it.last_config_change_at != config && it.spec.instances() > 0)
            && !self.desired.last_failure(self.id).is_some_and(has_succeeded)
            && !self.actual.instances(self.id).any(|it| has_lasted(it))
    }

    fn classify(&mut self) {
        let (desired, actual, target) = (self.desired, self.actual, self.target);
        let victims = desired.facts.get(self.id).map(|facts| &facts.victims);
        let config = target.map(|target| target.last_config_change_at);
        let stable = desired.stable(self.id).map(|stable| stable.last_config_change_at);
        let min_healthy_ms = self.probation_ms();
        let removed = target.is_none() && !matches!(self.mode, Mode::Paused | Mode::Blocked);
        // Instances are sorted by configuration.
        let mut known: Option<(Version, Option<&Arc<Service>>)> = config.map(|config| (config, target));
        let instances = actual.instances(self.id);
        self.members.reserve(instances.size_hint().0);
        let mut expired = Vec::new();
        for instance in instances {
            let own = instance.id.config();
            if known.is_none_or(|(config, _)| config != own) {
                known = Some((own, desired.configuration(self.id, own)));
            }
            let current = config == Some(own);
            let doomed = instance.stop == Some(Stop::Withdrawn)
                || instance.is_broken()
                || victims.is_some_and(|victims| victims.contains(&instance.id.uuid));
            if removed && !doomed {
                self.victims.push(instance.id.uuid);
            }
            let ending = doomed || instance.is_ending();
            let mut fitness = instance.fitness(known.and_then(|(_, service)| service).map(|it| &it.spec));
            if fitness == Fitness::Good && !ending {
                if current && min_healthy_ms > 0 && !self.is_due(instance.changed_ms() + min_healthy_ms) {
                    fitness = Fitness::Recent;
                } else if !matches!(instance.route, Route::NotRouted | Route::In) {
                    fitness = Fitness::Joining;
                }
            }
            let mut lost = false;
            if fitness == Fitness::Unreachable
                && !self.is_pinned()
                && let Some(spec) = target.map(|it| &it.spec)
                && let UnreachableStrategy::Enabled(times) = spec.unreachable_strategy()
            {
                let mut is_expired = true;
                if let Some(since_ms) = instance.unreachable_ms() {
                    lost = self.is_due(since_ms + u64::from(times.inactive_after_seconds) * 1000);
                    is_expired = lost
                        && ((!current && self.mode == Mode::Active)
                            || self.is_due(since_ms + u64::from(times.expunge_after_seconds) * 1000));
                } else if actual.agent(instance.agent).is_some_and(|it| it.contact == Contact::Missing) {
                    let own = known.and_then(|(_, service)| service);
                    lost = is_replaced_early(spec) && own.is_some_and(|it| is_replaced_early(&it.spec));
                }
                expired.extend((lost && is_expired && !ending).then_some(instance.id.uuid));
            }
            let leftover = !current && stable != Some(own);
            let draining = !actual.draining.is_empty() && actual.draining.contains(&instance.agent);
            let member = Member {
                instance,
                fitness,
                current,
                leftover,
                draining,
                misplaced: false,
                doomed,
                ending,
                lost,
            };
            self.good_new += u32::from(current && member.is_good());
            self.members.push(member);
        }
        // A kill withdraws an instance's names, and it may be the only one that serves.
        let keeps_last = || self.size() > 0 && target.is_some_and(|it| is_replaced_early(&it.spec));
        if !expired.is_empty() && (!keeps_last() || self.members.iter().any(Member::is_good)) {
            self.victims.append(&mut expired);
        }
    }

    fn decide(&mut self, target: &'a Arc<Service>) {
        if target.spec.sizing() == Sizing::PerAgent {
            self.number_instances(0);
            return self.converge_per_agent(target);
        }
        let size = self.size();
        let bounds = |size| Bounds::new(size, target.spec.upgrade_strategy());
        if self.mode == Mode::Active {
            self.number_instances(size);
            if target.spec.is_resident() {
                return self.converge_resident(target);
            }
            if self.is_pinned() {
                return self.converge_pinned(target, size);
            }
            if self.continue_move(target) {
                return;
            }
            let calm = |it: &Member| it.current && it.is_active() && !it.must_move();
            if self.members.len() == size as usize && self.members.iter().all(calm) {
                return;
            }
            let pool = Pool { service: target, wanted: size, most: size, ceiling: bounds(size).ceiling };
            return self
                .converge(pool, |it| if it.current && !it.must_move() { Part::New } else { Part::Old });
        }
        // A service that was removed and added again may have had other volumes.
        let stable = (self.desired.stable(self.id)).filter(|it| {
            it.spec.instances() > 0
                && it.spec.is_resident() == target.spec.is_resident()
                && Spec::changed_bindings(&it.spec, &target.spec).is_empty()
        });
        let from = self.change.and_then(|(_, change)| self.desired.version(self.id, change.from?));
        let most = stable.into_iter().chain(from).map(|it| it.spec.instances()).fold(size, u32::max);
        let grows = self.desired.facts.get(self.id).is_some_and(|it| it.held.is_some() && !it.before_turn);
        let keep = if grows { size } else { stable.map_or(0, |it| it.spec.instances().min(size)) };
        let base =
            stable.filter(|it| it.last_config_change_at != target.last_config_change_at).unwrap_or(target);
        self.number_instances(keep);
        if target.spec.is_resident() {
            return self.converge_resident(base);
        }
        if self.is_pinned() && !matches!(self.mode, Mode::Canary(_)) {
            return self.converge_pinned(base, keep);
        }
        let part = |it: &Member| if it.draining { Part::Old } else { Part::New };
        let ceiling = bounds(most).ceiling;
        if let Mode::Canary(count) = self.mode {
            let old = Pool { service: base, wanted: keep, most, ceiling };
            self.converge(old, |it| if it.current { Part::None } else { part(it) });
            let new = Pool { service: target, wanted: count, most: size, ceiling: bounds(count).ceiling };
            return self.converge(new, |it| if it.current { part(it) } else { Part::None });
        }
        // Instances that were upgraded already stay. The base version makes up the number, and the floor.
        let upgrading = !Arc::ptr_eq(base, target);
        let ahead = |it: &Member| upgrading && it.current && !it.draining;
        let for_number = keep.saturating_sub(self.count(|it| ahead(it) && it.is_active()));
        let for_floor = bounds(keep).floor.saturating_sub(self.count(|it| ahead(it) && it.is_good()));
        let most = most + self.count(|it| it.leftover && it.is_active());
        let pool = Pool { service: base, wanted: for_number.max(for_floor), most, ceiling };
        self.converge(pool, |it| if ahead(it) { Part::Room } else { part(it) });
    }

    fn converge(&mut self, pool: Pool<'a>, part: impl Fn(&Member) -> Part) {
        let spec = &self.target.unwrap_or(pool.service).spec;
        let (mut new, mut old, mut counts, mut room) = (Vec::new(), Vec::new(), Counts::default(), 0);
        for member in self.members.iter().filter(|member| !member.lost) {
            match part(member) {
                Part::None => {}
                Part::Room => room += 1,
                _ if member.ending => counts.ending += 1,
                part => {
                    counts.add(member, part == Part::New);
                    if part == Part::New { &mut new } else { &mut old }.push(member);
                }
            }
        }
        let ceiling = pool.ceiling.saturating_sub(room);
        // A drain replaces first and then stops, unless the ceiling leaves no room for that.
        let only_drains = self.mode != Mode::Active || old.iter().all(|member| member.current);
        let floor = match Bounds::new(pool.wanted, spec.upgrade_strategy()).floor {
            _ if only_drains && counts.old > 0 && ceiling > pool.wanted => pool.wanted,
            floor => floor,
        };
        let (start, stop) = step(pool.wanted, Bounds { floor, ceiling }, counts);
        let stop_good = stop.saturating_sub(counts.old - counts.old_good);
        let mut chosen = victims::choose(spec, self.actual, old, stop, stop_good);
        let spare = (counts.new_good + counts.old_good).saturating_sub(stop_good + floor);
        chosen.extend(victims::choose(spec, self.actual, new, counts.new.saturating_sub(pool.most), spare));
        self.victims.extend(chosen.iter().map(|member| member.instance.id.uuid));
        if start > 0 {
            self.want(pool.service, start);
        }
    }

    pub(crate) fn want(&mut self, service: &Arc<Service>, count: u32) {
        let mut want = Want { avoided: self.desired.avoided(service, self.now), ..Want::new(service, count) };
        for member in self.members.iter().filter(|member| !member.lost && !member.must_move()) {
            let same = member.instance.id.config() == service.last_config_change_at;
            if same { &mut want.placed } else { &mut want.others }.push(member.instance.agent);
        }
        self.request(want);
    }

    pub(crate) fn request(&mut self, want: Want) {
        match self.desired.delay(&want.service, self.now) {
            Some(delay) if !self.is_due(delay.until_ms) => self.delayed.push((want, delay)),
            _ => self.wants.push(want),
        }
    }
}
