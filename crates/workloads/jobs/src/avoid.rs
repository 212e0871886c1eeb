//! The agents that an attempt stays away from although it would fit: for earlier failures, or for announced maintenance.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use proffer_cluster::{AgentId, Cluster, Scalars, add, quantities};
use proffer_types::{Quantities, Role};

use crate::{Definition, Jobs, Run, Tasks};

/// Failures in a row after which an agent is avoided.
const STREAK: u32 = 5;
/// It is avoided for as long as it has been failing, within these bounds.
const PAUSE_MIN_MS: u64 = 60_000;
const PAUSE_MAX_MS: u64 = 3_600_000;
/// The list of agents may be this much older than that of tasks.
const LISTING_MS: u64 = 10_000;
/// How long the agents of a gang that has failed are kept for its next attempt.
const RESTART_MS: u64 = 15_000;
/// The time until the masters know that it is due, and hold its room.
const STATING_MS: u64 = 2_000;
const STREAKS_MAX: usize = 100_000;
/// How long a task without a time limit is assumed to run.
const UNLIMITED_MS: u64 = 3_600_000;

/// The agents of an index's last failures, the newest first.
pub(crate) type FailedOn = [Option<u64>; 3];
pub(crate) type Avoided = BTreeMap<AgentId, Why>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Why {
    Maintenance,
    Retry,
    Failing,
    Gang,
}

impl Why {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Maintenance => "its maintenance could begin before the task ends",
            Self::Retry => "the task has failed there",
            Self::Gang => "a gang is about to restart there",
            Self::Failing => "tasks keep failing there",
        }
    }
}

/// A role, and one of its jobs or all of them. One team's failures say nothing to another.
type Scope = (Role, Option<Arc<str>>);

/// The failures on each agent since its last success. Not stored.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failures(OrdMap<(Scope, AgentId), Streak>);

/// What tasks have just freed on each agent, and since when. Not stored.
#[derive(Clone, Debug, Default)]
pub(crate) struct Freed(OrdMap<AgentId, (u64, Quantities)>);

impl Freed {
    pub(crate) fn record(&mut self, agent: AgentId, amounts: Scalars, now: u64) {
        let (since_ms, sum) = self
            .0
            .remove(&agent)
            .filter(|(since_ms, _)| now < since_ms + LISTING_MS / 2)
            .unwrap_or_else(|| (now, Quantities::default()));
        self.0.insert(agent, (since_ms, sum.saturating_add(&quantities(amounts))));
    }
}

#[derive(Clone, Copy, Debug)]
struct Streak {
    count: u32,
    first_ms: u64,
    last_ms: u64,
}

impl Failures {
    pub(crate) fn record(&mut self, role: &Role, job: &Arc<str>, agent: AgentId, has_failed: bool, now: u64) {
        if self.0.len() >= STREAKS_MAX {
            self.0.clear();
        }
        for job in [Some(Arc::clone(job)), None] {
            let key = ((role.clone(), job), agent);
            let old = self.0.remove(&key).filter(|it| now < it.last_ms + 2 * PAUSE_MAX_MS);
            if has_failed {
                let (count, first_ms) = old.map_or((1, now), |it| (it.count + 1, it.first_ms));
                self.0.insert(key, Streak { count, first_ms, last_ms: now });
                // For the role each job counts once, so that one broken job keeps nobody else from an agent.
                if count > 1 {
                    break;
                }
            }
        }
    }

    fn agents(&self, scope: Scope, now: u64) -> impl Iterator<Item = AgentId> {
        let own = self.0.range((scope.clone(), AgentId(0))..=(scope, AgentId(u64::MAX)));
        let is_paused = move |it: &Streak| {
            it.count >= STREAK
                && now < it.last_ms + it.last_ms.saturating_sub(it.first_ms).clamp(PAUSE_MIN_MS, PAUSE_MAX_MS)
        };
        own.filter(move |(_, streak)| is_paused(streak)).map(|((_, agent), _)| *agent)
    }
}

impl Tasks {
    /// The agents on which a run's tasks keep failing, while it has tasks on others, or one has just succeeded.
    pub(crate) fn broken_agents(&self, run: &Run, role: &Role, now: u64) -> Vec<u64> {
        let scope = (role.clone(), Some(Arc::clone(&run.job)));
        let streaks = self.failures.0.range((scope.clone(), AgentId(0))..=(scope, AgentId(u64::MAX)));
        let failing = streaks.filter(|(_, it)| it.count >= STREAK).map(|((_, agent), _)| agent.0);
        let has_succeeded =
            run.successes.back().and_then(|it| it.ended_ms).is_some_and(|at| now < at + PAUSE_MIN_MS);
        failing
            .filter(|agent| has_succeeded || self.of(&run.job, &run.id).any(|(_, it)| it.agent.0 != *agent))
            .collect()
    }
}

/// Decides once for all runs of a kind.
pub(crate) struct Chooser<'a> {
    cluster: &'a Cluster,
    jobs: &'a Jobs,
    tasks: &'a Tasks,
    now: u64,
    /// What jobs hold on each agent.
    held: OnceCell<BTreeMap<AgentId, Quantities>>,
    restarting: Vec<&'a Run>,
    maintenance: Vec<(u64, AgentId)>,
    known: BTreeMap<(u64, bool, FailedOn, Vec<AgentId>), Arc<Avoided>>,
}

impl<'a> Chooser<'a> {
    pub(crate) fn new(cluster: &'a Cluster, jobs: &'a Jobs, tasks: &'a Tasks, now: u64) -> Self {
        let maintenance = cluster.agents().filter_map(|it| Some((it.maintenance_ms?, it.id))).collect();
        let restarts = |run: &&Run| {
            run.layout.is_gang()
                && run.failure.is_none()
                && run.policy().retries.is_some()
                && (run.verdict.is_some()
                    || (now < run.retry(0).due_ms + STATING_MS
                        && tasks.of(&run.job, &run.id).next().is_none()))
                && run
                    .last_failure
                    .as_ref()
                    .and_then(|it| it.ended_ms)
                    .is_some_and(|at| now < at + RESTART_MS)
        };
        let restarting =
            jobs.all().flat_map(|entry| &entry.active).map(Arc::as_ref).filter(restarts).collect();
        Self {
            cluster,
            jobs,
            tasks,
            held: OnceCell::new(),
            restarting,
            now,
            maintenance,
            known: BTreeMap::new(),
        }
    }

    pub(crate) fn avoided(
        &mut self,
        run: &Run,
        definition: &Definition,
        failed_on: FailedOn,
    ) -> Arc<Avoided> {
        let scopes = [Some(Arc::clone(&run.job)), None].map(|job| (definition.role.clone(), job));
        let failing =
            Vec::from_iter(scopes.into_iter().flat_map(|scope| self.tasks.failures.agents(scope, self.now)));
        // A scheduled run would miss its starting deadline, and may well end long before its limit.
        let can_wait = run.start_by_ms.is_none() && definition.time_limit_ms().is_some();
        let chosen = self.known.entry((definition.kind(), can_wait, failed_on, failing)).or_insert_with_key(
            |(.., failing)| {
                let ends_ms = self.now.saturating_add(definition.time_limit_ms().unwrap_or(UNLIMITED_MS));
                let closing = Vec::from_iter(
                    self.maintenance.iter().filter(|(begins_ms, _)| *begins_ms < ends_ms).map(|(_, id)| *id),
                );
                let retries = failed_on.into_iter().flatten().map(|id| (Why::Retry, vec![AgentId(id)]));
                let mut avoided = Avoided::new();
                for (why, agents) in [(Why::Maintenance, closing), (Why::Failing, failing.clone())]
                    .into_iter()
                    .chain(retries)
                    .filter(|(_, agents)| !agents.is_empty())
                {
                    let more =
                        Avoided::from_iter(agents.into_iter().map(|id| (id, why)).chain(avoided.clone()));
                    if (can_wait && why == Why::Maintenance)
                        || fits_elsewhere(
                            definition,
                            &more,
                            self.cluster,
                            self.held.get_or_init(|| held(self.jobs, self.tasks, self.now)),
                        )
                    {
                        avoided = more;
                    }
                }
                Arc::new(avoided)
            },
        );
        Arc::clone(chosen)
    }

    /// Adds the agents of the role's gangs that are about to restart, unless their priority is lower.
    pub(crate) fn spare_gangs(&self, avoided: &mut Arc<Avoided>, own: &Run, role: &Role, priority: i64) {
        let is_ahead = |run: &&&Run| {
            run.definition
                .as_ref()
                .is_some_and(|it| it.role == *role && i64::from(it.policy().priority) >= priority)
        };
        for run in
            self.restarting.iter().filter(is_ahead).filter(|it| (&it.job, &it.id) != (&own.job, &own.id))
        {
            let attempt = run.last_failure.as_ref().map(|it| it.attempt);
            let ended = run.failures.iter().chain(&run.successes).filter(|it| Some(it.attempt) == attempt);
            let agents = ended
                .map(|it| AgentId(it.agent))
                .chain(self.tasks.of(&run.job, &run.id).map(|(_, it)| it.agent));
            Arc::make_mut(avoided).extend(agents.map(|id| (id, Why::Gang)));
        }
    }
}

fn held(jobs: &Jobs, tasks: &Tasks, now: u64) -> BTreeMap<AgentId, Quantities> {
    let recent = tasks.freed.0.iter().filter(|(_, (since_ms, _))| now < since_ms + LISTING_MS);
    let mut held = tasks.held(jobs, |_| true);
    for (agent, (_, amounts)) in recent {
        let sum = held.entry(*agent).or_default();
        *sum = sum.saturating_add(amounts);
    }
    held
}

/// Whether the other agents will have room once their jobs have ended.
fn fits_elsewhere(
    definition: &Definition,
    avoided: &Avoided,
    cluster: &Cluster,
    held: &BTreeMap<AgentId, Quantities>,
) -> bool {
    let Some(fit) = definition.fit() else { return false };
    let mut others =
        cluster.agents().filter(|it| !avoided.contains_key(&it.id) && fit.lacks(it, &it.total).is_empty());
    let mut room = 0;
    others.any(|agent| {
        let mut free = agent.free.clone();
        add(&mut free, Role::star(), &held.get(&agent.id).cloned().unwrap_or_default());
        room += fit.room(&free).min(fit.room(&agent.total));
        room >= definition.policy().layout.together().into()
    })
}
