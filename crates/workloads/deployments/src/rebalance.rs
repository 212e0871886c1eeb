//! Spreads stateless instances again after they have come to share an agent.
//!
//! An instance moves only to an agent that has at least two fewer. Each move therefore lowers the sum of the squared
//! counts, and none is ever undone.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_cluster::{AgentState, Fit, Pools};
use proffer_marathon::{PathId, Service, labels};
use serde::{Deserialize, Serialize};

use crate::assess::{Assessment, Member, Mode, is_replaced_early};
use crate::explain::{duration, time_of_day};
use crate::rolling::Bounds;
use crate::spread::Spread;
use crate::{Actual, Agent, AgentId, Want};

/// How long an agent must have been in service before it gets instances, and an instance before it moves.
const STEADY_MS: u64 = 600_000;
/// How long the new instance must have been good before the old one stops.
const PROOF_MS: u64 = 10_000;
/// A move is given up if its instance is not launched, or is not good, after these times.
const LAUNCH_MS: u64 = 30_000;
const START_MS: u64 = 900_000;
/// The pause after a failed move doubles this often.
const DOUBLINGS_MAX: u32 = 5;
/// An agent gets no instances this long before its maintenance.
const MAINTENANCE_MS: u64 = 3_600_000;
/// Searching compares services with all agents, which is too slow for every plan.
const SEARCH_PERIOD_MS: u64 = 5_000;
const PAIRS_PER_MS: usize = 20;

/// A running move, or the last one if it has failed. It is stored, or a standby would stop the new instance as surplus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Move {
    /// The UUID of the instance that leaves; `None` after a failure.
    old: Option<u128>,
    #[serde(with = "proffer_cluster::stored::AgentNumber")]
    to: AgentId,
    /// When it began or failed.
    at_ms: u64,
    failures: u32,
}

pub(crate) fn is_steady(agent: &Agent) -> bool {
    agent.state() == AgentState::Open && agent.takes_tasks() && agent.problem.is_none()
}

/// One plan's search for moves. An agent gets one, because its free resources do not reflect that yet.
#[derive(Default)]
pub(crate) struct Search {
    targets: BTreeSet<AgentId>,
    pairs: usize,
    /// The moves that are due, but lack room. Jobs would take all that becomes free unless it is held.
    pub(crate) cramped: BTreeMap<PathId, Want>,
}

impl Search {
    /// Starts a move if one is due.
    pub(crate) fn visit(&mut self, service: &mut Assessment) {
        let (actual, now) = (service.actual, service.now);
        let Some(target) = service.target.filter(|it| it.rebalances() && service.is_crowded()) else {
            return;
        };
        self.cramped.extend(actual.cramped.get(service.id).map(|it| (service.id.clone(), it.clone())));
        if !service.is_due(actual.next_search_ms) {
            return;
        }
        self.pairs += actual.cluster.agents.len();
        match service.best_move(target, None, |it| &it.free).filter(|it| service.is_due(it.at_ms)) {
            Some(next) if self.targets.insert(next.to) => service.moving = Some(next),
            Some(_) => _ = service.is_due(now + SEARCH_PERIOD_MS),
            None => {
                self.cramped.remove(service.id);
                self.cramped.extend(service.cramped_successor(target).map(|it| (service.id.clone(), it)));
            }
        }
    }

    pub(crate) fn next_ms(&self, actual: &Actual, now: u64) -> u64 {
        match self.pairs {
            0 => actual.next_search_ms,
            pairs => now + SEARCH_PERIOD_MS.max((pairs / PAIRS_PER_MS) as u64),
        }
    }
}

impl<'a> Assessment<'a> {
    /// Without the instances of dead machines, which have been replaced and stay listed for days.
    fn present(&self) -> impl Iterator<Item = &Member<'a>> {
        self.members.iter().filter(|it| !(it.is_unreachable() && (it.lost || it.ending)))
    }

    /// Whether one more instance may run for a while, and nothing else is happening to the service.
    fn may_move(&self) -> bool {
        let Some(spec) = self.target.map(|it| &it.spec).filter(|it| it.instances() > 1) else { return false };
        let is_calm = |it: &Member| it.current && it.is_active() && !it.draining && !it.is_unknown();
        self.mode == Mode::Active
            && self.change.is_none()
            && is_replaced_early(spec)
            && !spec.is_pinned()
            && spec.shared_directories().next().is_none()
            && spec.settings().restarts != Some(0)
            && Bounds::new(self.size(), spec.upgrade_strategy()).ceiling > self.size()
            && self.present().all(is_calm)
    }

    /// Whether a move could begin, and some instances share an agent.
    fn is_crowded(&self) -> bool {
        let mut agents = BTreeSet::new();
        self.moving.is_none_or(|it| it.old.is_none())
            && self.present().count() == self.size() as usize
            && self.succeeded == 0
            && self.is_at_target()
            && self.may_move()
            && !self.present().all(|it| agents.insert(it.instance.agent))
    }

    /// The instance that would replace `old`.
    fn successor(&self, target: &Arc<Service>, old: Option<u128>) -> Want {
        let staying = self.present().map(|it| it.instance).filter(|it| Some(it.id.uuid) != old);
        Want { placed: staying.map(|it| it.agent).collect(), is_optional: true, ..Want::new(target, 1) }
    }

    /// The successor in a move that would be due if there were room. Only the masters know where jobs will end, so it allows
    /// all agents that are as good as the best.
    fn cramped_successor(&mut self, target: &Arc<Service>) -> Option<Want> {
        let next = self.best_move(target, None, |it| &it.total).filter(|it| self.is_due(it.at_ms))?;
        let spread = Spread::new(&self.successor(target, None), &self.actual.cluster);
        let best = spread.load(self.actual.agent(next.to)?);
        let alike = self
            .actual
            .agents()
            .filter(|it| spread.load(it) == best && self.opens_at(target, it.id) <= self.now);
        Some(Want { only: Some(alike.map(|it| it.id).collect()), ..self.successor(target, next.old) })
    }

    /// From when an instance may move to an agent.
    fn opens_at(&self, target: &Arc<Service>, to: AgentId) -> u64 {
        let steady_ms = self.actual.steady_since_ms.get(&to).unwrap_or(&self.now) + STEADY_MS;
        steady_ms.max(self.desired.unfit_until_ms(target, to))
    }

    /// The next move, with the time from which it is due. With `only`, no other is considered.
    fn best_move(
        &self,
        target: &Arc<Service>,
        only: Option<Move>,
        room: fn(&Agent) -> &Pools,
    ) -> Option<Move> {
        let (actual, now) = (self.actual, self.now);
        let spread = Spread::new(&self.successor(target, None), &actual.cluster);
        let mut oldest: BTreeMap<AgentId, (u64, u128)> = BTreeMap::new();
        for it in self.present().map(|it| it.instance) {
            if only.is_none_or(|only| only.old == Some(it.id.uuid)) {
                let own = (it.born_ms(), it.id.uuid);
                oldest.entry(it.agent).and_modify(|known| *known = own.min(*known)).or_insert(own);
            }
        }
        let mut sources =
            Vec::from_iter(oldest.into_iter().filter_map(|(id, it)| Some((actual.agent(id)?, it))));
        sources.sort_by_key(|(agent, it)| (Reverse(spread.load(agent).1), *it));
        let most = spread.load(sources.first()?.0).1;
        let any = Fit::of(&target.spec, actual.needs(self.id, target.last_config_change_at));
        let targets = Vec::from_iter(actual.agents().filter(|it| {
            only.is_none_or(|only| only.to == it.id)
                && spread.load(it).1 + 1 < most
                && is_steady(it)
                && it.maintenance_ms.is_none_or(|at| at > now + MAINTENANCE_MS)
                && any.lacks(it, room(it)).is_empty()
        }));
        let failed = self.moving.filter(|it| it.old.is_none());
        let paused_ms = failed.map_or(0, |it| {
            it.at_ms.min(now) + (STEADY_MS << it.failures.saturating_sub(1).min(DOUBLINGS_MAX))
        });
        let mut best: Option<Move> = None;
        for (from, (born_ms, old)) in sources {
            let earliest_ms = (born_ms + STEADY_MS).max(paused_ms).max(now);
            let helps =
                |to: &&&Agent| spread.improves(from, to) && (any.wastes_gpus(from) || !any.wastes_gpus(to));
            let mut better = targets.iter().filter(helps).peekable();
            if best.is_some_and(|it| it.at_ms <= earliest_ms) || better.peek().is_none() {
                continue;
            }
            let want = self.successor(target, Some(old));
            let fit = want.fit(actual);
            let rank = |to: &&Agent| {
                let due_ms = earliest_ms.max(self.opens_at(target, to.id));
                (due_ms, failed.is_some_and(|it| it.to == to.id), spread.load(to), to.id)
            };
            let found = better.filter(|to| fit.violations(to).is_empty()).map(rank).min();
            let failures = failed.map_or(0, |it| it.failures);
            let found = found.map(|(at_ms, .., to)| Move { old: Some(old), to, at_ms, failures });
            best = best.into_iter().chain(found).min_by_key(|it| it.at_ms);
        }
        best
    }

    /// Takes the next step of the stored move. Returns false if the usual rules apply, which stop a surplus instance.
    pub(crate) fn continue_move(&mut self, target: &Arc<Service>) -> bool {
        let Some(running @ Move { old: Some(old), to, at_ms, failures }) = self.moving else { return false };
        let (size, now) = (self.size() as usize, self.now);
        let has_crashed = self.desired.last_failure(self.id).is_some_and(|it| it.at_ms >= at_ms);
        let is_valid = target.rebalances()
            && !has_crashed
            && at_ms <= now
            && self.may_move()
            && self.present().any(|it| it.instance.id.uuid == old);
        let arrived =
            self.present().filter(|it| it.instance.agent == to).map(|it| it.instance.changed_ms()).max();
        if is_valid && self.present().count() == size {
            if !self.is_due(at_ms + LAUNCH_MS)
                && self.best_move(target, Some(running), |it| &it.free).is_some()
            {
                self.wants.push(Want { only: Some([to].into()), ..self.successor(target, Some(old)) });
                return true;
            }
        } else if let Some(since_ms) = arrived.filter(|_| is_valid && self.present().count() == size + 1) {
            let proof_ms = PROOF_MS.max(target.spec.policy().min_healthy_ms);
            if self.present().all(Member::is_good) && self.is_due(since_ms + proof_ms) {
                self.victims.push(old);
                self.moving = None;
                return true;
            } else if !self.is_due(at_ms + START_MS + proof_ms) {
                return true;
            }
        }
        self.moving = Some(Move { old: None, to, at_ms: now, failures: failures.saturating_add(1) });
        false
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.moving.is_some_and(|it| it.old.is_some())
    }

    /// Tells users of the running move, or of the next one.
    pub(crate) fn move_note(&self) -> Option<String> {
        let (target, cluster) = (self.target?, &self.actual.cluster);
        let is_cramped = self.actual.cramped.contains_key(self.id);
        let next = match self.moving {
            Some(running) if self.is_moving() => running,
            _ => self.is_crowded().then(|| {
                self.best_move(target, None, if is_cramped { |it| &it.total } else { |it| &it.free })
            })??,
        };
        let from = self.present().find(|it| Some(it.instance.id.uuid) == next.old)?.instance.agent;
        let (count, from, to) =
            (self.count(|it| it.instance.agent == from), cluster.host(from), cluster.host(next.to));
        let at = time_of_day(next.at_ms);
        let rest = match self.moving {
            _ if !target.rebalances() => format!(
                "They are not spread again; `proffer service update {} --rebalance true` or the label {}=true allows that",
                self.id,
                labels::REBALANCE
            ),
            _ if self.is_moving() => {
                format!("To spread them, one is moving to {to}, and stops once its successor is good")
            }
            _ if is_cramped => format!("To spread them, one waits for room on {to}"),
            Some(failed) => format!(
                "A move to {} was given up: a further instance found no room there or in its role's limit, failed, or was \
                 interrupted. The next attempt to spread them is at {at} UTC",
                cluster.host(failed.to)
            ),
            None => format!(
                "To spread them, one moves to {to} at {at} UTC, when both have been steady for {}",
                duration(STEADY_MS)
            ),
        };
        Some(format!("{count} instances share {from}. {rest}."))
    }
}
