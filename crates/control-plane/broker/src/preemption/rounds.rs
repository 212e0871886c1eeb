//! Carries plans out: earmarks, rescinded offers, notices and kills.

use std::collections::{BTreeMap, BTreeSet};

use proffer_allocator::Event;
use proffer_registry::Registry;
use proffer_types::command::Command;
use proffer_types::preemption::PreemptionOrder;
use proffer_types::{AgentId, ClusterTime, LaunchId, Quantities, Role};

use super::scene::unreserved;
use super::wants::Appetites;
use super::{Obstacle, Plan, Situation, plan};
use crate::timers::Timer;
use crate::{Broker, Tag, reattach_spread_ms};

/// The shortest time between plans.
const PERIOD_MS: u64 = 200;
/// Each so much work of a plan adds a millisecond to the period, which keeps planning to a small part of the leader's time.
const WORK_PER_MS: u64 = 100;
/// A new leader waits this long, plus the time over which agents reconnect, until it knows who wants what.
const STARTUP_MS: u64 = 3_000;
/// How long freed resources are kept for a role that launches nothing.
const HOLD_MS: u64 = 10_000;
/// The first pause of a role that did not use what was freed for it. Each further one is four times as long.
const PAUSE_MIN_MS: u64 = 60_000;
const PAUSE_MAX_MS: u64 = 24 * 3_600_000;

/// What preemption is doing for a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleState {
    /// Tasks and executors have a notice; the first are killed at `kill_at`.
    Noticed { tasks: usize, kill_at: ClusterTime },
    /// Tasks and executors are in their grace period.
    Killing { tasks: usize },
    /// Resources are free and earmarked for it.
    Holding { until: ClusterTime },
    /// It did not use what was freed for it.
    Paused { until: ClusterTime },
    /// It wants more than preemption can get it.
    Blocked(Obstacle),
}

/// The leader's memory between plans.
#[derive(Debug, Default)]
pub(crate) struct Preemptor {
    /// Roles with a guarantee of their own.
    pub(super) guaranteed: BTreeSet<Role>,
    pub(super) appetites: Appetites,
    handovers: BTreeMap<Role, Handover>,
    pauses: BTreeMap<Role, Pause>,
    earmarks: BTreeMap<(Role, AgentId), Quantities>,
    states: BTreeMap<Role, RoleState>,
    /// No plan is made before this time.
    not_before: u64,
    /// Whether a timer is set.
    is_armed: bool,
    /// The newest proposal. The next plan waits for it.
    proposal: Option<Tag>,
}

/// Lasts from the first notice or rescinded offer for a role until it has used the resources.
#[derive(Debug, Default)]
struct Handover {
    /// The last time that it had victims or launched something.
    active_at: u64,
    /// What was killed for it, as far as it wanted that much.
    freed: Quantities,
    launched: Quantities,
}

impl Handover {
    /// Whether at least half of one freed kind was used.
    fn was_used(&self) -> bool {
        self.freed.amounts().any(|(kind, freed)| self.launched.amount(kind) >= freed.div_ceil(2))
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Pause {
    until: u64,
    /// The length of the last pause for unused resources; 0 if there was none.
    length_ms: u64,
}

impl Preemptor {
    /// Whether the role or one above it has a guarantee.
    pub(super) fn is_guaranteed(&self, role: &Role) -> bool {
        role.lineage().any(|role| self.guaranteed.contains(&role))
    }

    pub(super) fn is_paused(&self, role: &Role, now: u64) -> bool {
        self.pauses.get(role).is_some_and(|pause| pause.until > now)
    }

    /// Until when resources of an agent are kept for a role, if any were freed for it there.
    pub(crate) fn held_until(&self, role: &Role, agent: AgentId) -> Option<u64> {
        let handover = self.handovers.get(role)?;
        self.earmarks.contains_key(&(role.clone(), agent)).then_some(handover.active_at + HOLD_MS)
    }

    pub(crate) fn note_launch(&mut self, role: &Role, amounts: &Quantities, now: u64) {
        if let Some(handover) = self.handovers.get_mut(role) {
            handover.launched = handover.launched.saturating_add(amounts);
            handover.active_at = now;
        }
    }

    /// Ends the handovers that are complete or overdue, and pauses roles that left the resources unused. Roles
    /// with notices that are being `withdrawn` keep theirs, because the proposal may be lost.
    fn end_handovers(&mut self, plan: &Plan, withdrawn: &BTreeSet<&Role>, now: u64) {
        let placed: BTreeSet<&Role> = plan.places.keys().map(|(role, _)| role).collect();
        let Self { handovers, pauses, .. } = self;
        handovers.retain(|role, handover| {
            let is_wasted = !handover.freed.is_empty() && !handover.was_used();
            let is_complete = !is_wasted && !placed.contains(role);
            if withdrawn.contains(role) || !is_complete && now < handover.active_at + HOLD_MS {
                return true;
            }
            if is_wasted {
                let pause = pauses.entry(role.clone()).or_default();
                pause.length_ms = (pause.length_ms * 4).clamp(PAUSE_MIN_MS, PAUSE_MAX_MS);
                pause.until = now + pause.length_ms;
            } else if handover.was_used() {
                pauses.remove(role);
            } else if !is_complete {
                // Nothing was killed, but others' offers must not be rescinded over and over.
                pauses.entry(role.clone()).or_default().until = now + HOLD_MS;
            }
            false
        });
        pauses.retain(|_, pause| now < pause.until + PAUSE_MAX_MS);
    }
}

impl Broker {
    /// What preemption is doing for each role that it concerns, as of the last plan.
    pub fn preemption_states(&self) -> BTreeMap<Role, RoleState> {
        self.preemptor.states.clone()
    }

    /// Takes over the previous leader's preemptions. What they free stays earmarked until the first plan.
    pub(crate) fn load_preemption(&mut self, registry: &Registry) {
        self.preemptor.not_before = self.now + STARTUP_MS + reattach_spread_ms(registry);
        let mut earmarks: BTreeMap<(Role, AgentId), Quantities> = BTreeMap::new();
        for task in registry.launches().filter(|task| !task.is_terminal()) {
            let Some(preemption) = &task.preemption else { continue };
            let earmark = earmarks.entry((preemption.role.clone(), task.agent)).or_default();
            *earmark = earmark.saturating_add(&unreserved(&task.resources).only_scalars());
            let handover = Handover { active_at: self.preemptor.not_before, ..Handover::default() };
            self.preemptor.handovers.insert(preemption.role.clone(), handover);
        }
        self.set_earmarks(registry, earmarks, self.preemptor.not_before + HOLD_MS);
        self.guarantees_changed(registry);
    }

    /// Starts planning if a role has a guarantee now.
    pub(crate) fn guarantees_changed(&mut self, registry: &Registry) {
        let guaranteed = registry.roles().filter(|(_, settings)| !settings.quota.guarantee.is_empty());
        self.preemptor.guaranteed = guaranteed.map(|(role, _)| role.clone()).collect();
        if self.preemptor.guaranteed.is_empty() {
            self.preemptor.appetites.clear();
        }
        self.arm_preemption(self.now);
    }

    fn arm_preemption(&mut self, due: u64) {
        let preemptor = &mut self.preemptor;
        if preemptor.guaranteed.is_empty() && preemptor.handovers.is_empty() {
            preemptor.states.clear();
        } else if !std::mem::replace(&mut preemptor.is_armed, true) {
            let due = due.max(preemptor.not_before);
            preemptor.not_before = due;
            self.at(due, Timer::Preemption);
        }
    }

    pub(crate) fn preemption_is_due(&mut self, registry: &Registry) {
        // The retry of a lost proposal: the periodic timer covers it.
        if self.now < self.preemptor.not_before {
            return;
        }
        self.timers.remove(&(self.preemptor.not_before, Timer::Preemption));
        self.preemptor.is_armed = false;
        let mut due = self.now + PERIOD_MS;
        if self.preemptor.proposal.is_none_or(|tag| !self.waiting.contains_key(&tag)) {
            due = self.run_preemption(registry);
        }
        self.arm_preemption(due);
    }

    /// Makes a plan and acts on it. Returns when the next one is due.
    fn run_preemption(&mut self, registry: &Registry) -> u64 {
        self.settle_appetites();
        let (now, wants) = (self.now, self.wants());
        let plan = if wants.is_empty() {
            Plan::default()
        } else {
            plan(registry, &wants, &self.situation(registry))
        };
        let mut due = now + PERIOD_MS + plan.work / WORK_PER_MS;
        let mut states: BTreeMap<Role, RoleState> = BTreeMap::new();
        let needed =
            plan.victims.iter().map(|victim| &victim.role).chain(plan.rescinds.iter().map(|(_, role)| role));
        for role in needed {
            self.preemptor
                .handovers
                .entry(role.clone())
                .or_insert_with(|| Handover { active_at: now, ..Handover::default() });
        }
        // Every notice belongs to a handover.
        if !self.preemptor.handovers.is_empty() {
            let order = self.order(registry, &plan, &mut states);
            for (role, state) in &states {
                self.preemptor.handovers.entry(role.clone()).or_default().active_at = now;
                if let RoleState::Noticed { kill_at, .. } = state {
                    due = due.min(kill_at.0.max(now + PERIOD_MS / 4 + plan.work / WORK_PER_MS));
                }
            }
            let is_empty = order.notices.is_empty() && order.withdrawals.is_empty() && order.kills.is_empty();
            let withdrawn =
                order.withdrawals.iter().filter_map(|launch| registry.task(*launch)?.preemption.as_deref());
            self.preemptor.end_handovers(&plan, &withdrawn.map(|notice| &notice.role).collect(), now);
            if !is_empty {
                self.propose_own(Command::Preempt(order), Timer::Preemption);
                self.preemptor.proposal = Some(Tag(self.tags));
            }
        }
        let preemptor = &mut self.preemptor;
        for (role, handover) in &preemptor.handovers {
            states
                .entry(role.clone())
                .or_insert(RoleState::Holding { until: ClusterTime(handover.active_at + HOLD_MS) });
        }
        for (role, pause) in preemptor.pauses.iter().filter(|(_, pause)| pause.until > now) {
            states.insert(role.clone(), RoleState::Paused { until: ClusterTime(pause.until) });
        }
        for (role, obstacle) in plan.unmet {
            states.entry(role).or_insert(RoleState::Blocked(obstacle));
        }
        preemptor.states = states;
        let mut places = plan.places;
        // A role keeps what was freed for it while it considers the offer, or changes from a demand to whole offers.
        let is_kept = |(role, agent): &(Role, AgentId)| {
            let is_offered = |id: &_| self.offers[id].offer.role == *role;
            self.is_settling(role) || self.offers_of_agent(*agent).iter().any(is_offered)
        };
        for (key, amounts) in self.preemptor.earmarks.iter().filter(|(key, _)| is_kept(key)) {
            places.entry(key.clone()).or_insert_with(|| amounts.clone());
        }
        places.retain(|(role, _), _| self.preemptor.handovers.contains_key(role));
        self.set_earmarks(registry, places, due + HOLD_MS);
        self.rescind_all(plan.rescinds.into_iter().map(|(offer, _)| offer).collect());
        due
    }

    fn situation(&self, registry: &Registry) -> Situation {
        let is_ready =
            |agent: &AgentId| self.agents.get(agent).is_some_and(|it| it.is_open() && it.is_clean());
        Situation {
            offers: self.offers.values().chain(self.in_flight()).map(|live| live.offer.clone()).collect(),
            disconnected: registry.agents().map(|agent| agent.id).filter(|agent| !is_ready(agent)).collect(),
            earmarks: self.preemptor.earmarks.clone(),
            grace_max_ms: self.settings.preemption.grace_max_ms,
        }
    }

    /// The difference between a plan and the notices in the registry. `states` gets the roles that have victims.
    fn order(
        &mut self,
        registry: &Registry,
        plan: &Plan,
        states: &mut BTreeMap<Role, RoleState>,
    ) -> PreemptionOrder {
        let super::Settings { notice_ms, grace_max_ms } = self.settings.preemption;
        let mut order = PreemptionOrder { notice_ms, grace_max_ms, ..PreemptionOrder::default() };
        let notice_of = |launch: &LaunchId| registry.task(*launch)?.preemption.as_deref();
        let mut wanted: BTreeMap<&Role, Quantities> = BTreeMap::new();
        for ((role, _), amounts) in &plan.places {
            let sum = wanted.entry(role).or_default();
            *sum = sum.saturating_add(amounts);
        }
        for victim in &plan.victims {
            let has_notice =
                |launch: &LaunchId| notice_of(launch).is_some_and(|notice| notice.role == victim.role);
            let fresh = victim.launches.iter().filter(|launch| !has_notice(launch));
            order.notices.extend(fresh.map(|launch| (*launch, victim.role.clone())));
            // A task that joins an executor does not extend the executor's notice.
            let first =
                victim.launches.iter().filter_map(|launch| Some((notice_of(launch)?.kill_at, *launch))).min();
            if let Some((_, launch)) = first.filter(|(kill_at, _)| kill_at.0 <= self.now) {
                order.kills.push(launch);
                let handover = self.preemptor.handovers.entry(victim.role.clone()).or_default();
                let most =
                    wanted.get(&victim.role).cloned().unwrap_or_default().saturating_add(&handover.launched);
                handover.freed = handover.freed.saturating_add(&victim.frees).intersection(&most);
            }
            let due = first.map_or(ClusterTime(self.now + notice_ms), |(kill_at, _)| kill_at);
            let state =
                states.entry(victim.role.clone()).or_insert(RoleState::Noticed { tasks: 0, kill_at: due });
            if let RoleState::Noticed { tasks, kill_at } = state {
                (*tasks, *kill_at) = (*tasks + victim.launches.len(), due.min(*kill_at));
            }
        }
        let victims: BTreeSet<&LaunchId> = plan.victims.iter().flat_map(|victim| &victim.launches).collect();
        for task in registry.launches().filter(|task| !task.is_terminal()) {
            let Some(preemption) = &task.preemption else { continue };
            if !preemption.killed && !victims.contains(&task.launch_id) {
                order.withdrawals.push(task.launch_id);
            } else if preemption.killed && self.agent_connection(task.agent).is_some() {
                let state = states.entry(preemption.role.clone()).or_insert(RoleState::Killing { tasks: 0 });
                if let RoleState::Killing { tasks } = state {
                    *tasks += 1;
                }
            }
        }
        order
    }

    fn set_earmarks(
        &mut self,
        registry: &Registry,
        earmarks: BTreeMap<(Role, AgentId), Quantities>,
        until_ms: u64,
    ) {
        let before = std::mem::replace(&mut self.preemptor.earmarks, earmarks.clone());
        let cancelled = before.into_keys().filter(|key| !earmarks.contains_key(key));
        let cancelled: Vec<_> = cancelled.map(|key| (key, Quantities::default())).collect();
        for ((role, agent), amount) in cancelled.into_iter().chain(earmarks) {
            if registry.agent(agent).is_some() {
                self.tell(Event::Earmarked { agent, role, amount, until_ms });
            }
        }
    }
}
