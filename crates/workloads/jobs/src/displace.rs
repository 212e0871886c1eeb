//! Makes room for a role's services by stopping its own youngest attempts, those that lose least first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_cluster::{Accepts, Agent, AgentId, Cluster, Need, Requests, Scalars, Usable, tag};
use proffer_types::TaskState;
use proffer_types::demand::{Demand, Purpose, QueueEntry, Shape};

use crate::{Guarantee, Jobs, Run, TaskName, Tasks};

/// Tasks may end by themselves meanwhile, and a guarantee takes its room from other roles first.
const PATIENCE_MS: u64 = 20_000;
/// The room is claimed this long before it is freed, or a role with a smaller share would get it.
const CLAIM_MS: u64 = 1_000;
/// The instances of one service that get room in one step.
const INSTANCES_MAX: u32 = 16;

/// Not stored: after a failover, the services wait once more.
#[derive(Debug, Default)]
pub struct Displacer(BTreeMap<u64, Wait>);

#[derive(Debug)]
struct Wait {
    need: Need,
    due_ms: u64,
    /// Grows with each step that has not helped.
    pause_ms: u64,
    /// The instances for which room is claimed.
    claimed: u32,
}

/// What stopping a task costs its run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cost {
    /// It runs again.
    Restart,
    /// Its whole gang runs again.
    GangRestart,
    Failure,
}

impl Cost {
    /// `None` if the run's tasks are never stopped.
    fn of(run: &Run, now: u64) -> Option<Self> {
        let (definition, policy) = (run.definition.as_ref()?, run.policy());
        let is_retried = policy.retries.is_some()
            && !run.is_restored
            && policy.deadline_ms.is_none_or(|it| now + PATIENCE_MS < run.created_ms + it);
        let cost = match (is_retried, run.layout.is_gang()) {
            (true, false) => Self::Restart,
            (true, true) => Self::GangRestart,
            (false, _) => Self::Failure,
        };
        let is_spared = match definition.has_0_6_defaults {
            true => {
                definition.is_migration()
                    || !definition.job.labels.settings().mounts.is_empty()
                    || (cost == Self::Failure && definition.writes_storage())
            }
            false => cost > Self::Restart,
        };
        (!is_spared && !policy.is_revocable).then_some(cost)
    }
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    cost: Cost,
    name: &'a TaskName,
    agent: AgentId,
    launch: u64,
    amounts: Scalars,
}

impl Displacer {
    /// Marks attempts to be killed. Returns the ids of the jobs that have changed.
    /// `guarantees` are [without jobs](Guarantee::without_jobs).
    pub fn advance(
        &mut self,
        jobs: &mut Jobs,
        needs: &[Need],
        guarantees: &[Guarantee],
        tasks: &Tasks,
        cluster: &Cluster,
        now: u64,
    ) -> Vec<Arc<str>> {
        let (mut earlier, mut changed) = (std::mem::take(&mut self.0), Vec::new());
        for need in needs {
            let known = earlier
                .remove(&need.tag)
                .filter(|it| it.need.shape.count <= need.shape.count)
                .map(|it| Wait { need: need.clone(), ..it });
            let wait = self.0.entry(need.tag).or_insert_with(|| {
                known.unwrap_or_else(|| Wait {
                    need: need.clone(),
                    due_ms: now + PATIENCE_MS,
                    pause_ms: PATIENCE_MS,
                    claimed: 0,
                })
            });
            if now < wait.due_ms {
                continue;
            }
            let Some(candidates) = candidates(jobs, need, tasks, now) else { continue };
            let each = need.shape.resources.unreserved_part().map(|it| it.scalar_array()).unwrap_or_default();
            let own = guarantees.iter().filter(|it| need.role.is_within(&it.role));
            let guaranteed = own.map(|it| it.room(each)).max().unwrap_or(0);
            let allowed = [
                (Cost::Restart, u64::MAX),
                (Cost::GangRestart, guaranteed),
                (Cost::Failure, guaranteed.min(need.lost.into())),
            ];
            let mut choices = allowed.into_iter().map(|(cost, most)| {
                let most = most.min(need.shape.count.min(INSTANCES_MAX).into()) as u32;
                choose(need, most, candidates.iter().filter(|it| it.cost <= cost).copied().collect(), cluster)
            });
            let (instances, victims) = choices.find(|(instances, _)| *instances > 0).unwrap_or_default();
            if instances == 0 || wait.claimed == 0 {
                (wait.claimed, wait.due_ms) =
                    (instances, now + if instances == 0 { PATIENCE_MS } else { CLAIM_MS });
                continue;
            }
            wait.pause_ms *= 4;
            wait.due_ms = now + wait.pause_ms;
            for name in victims {
                let runs = jobs
                    .entries
                    .get_mut(&name.job)
                    .into_iter()
                    .flat_map(|entry| &mut Arc::make_mut(entry).active);
                runs.filter(|run| run.id == name.run)
                    .for_each(|run| _ = Arc::make_mut(run).displaced.insert(name.index));
                changed.push(Arc::clone(&name.job));
            }
        }
        changed
    }

    /// Adds the holds for the room that is being freed.
    pub fn claim(&self, requests: &mut Requests) {
        for Wait { need, claimed, .. } in self.0.values().filter(|it| it.claimed > 0) {
            let mut entry = QueueEntry::new(
                tag(need.tag),
                Demand { shapes: vec![Shape { count: *claimed, ..need.shape.clone() }], gang: false },
            );
            entry.purpose = Purpose::Replacement;
            requests.enqueue(&need.role, entry);
        }
    }
}

/// The cheapest first, and then the youngest. `None` while earlier victims are still ending.
fn candidates<'a>(jobs: &Jobs, need: &Need, tasks: &'a Tasks, now: u64) -> Option<Vec<Candidate<'a>>> {
    let mut all = Vec::new();
    for run in jobs.all().filter(|entry| entry.role().is_within(&need.owner)).flat_map(|entry| &entry.active)
    {
        let Some(cost) = Cost::of(run, now) else { continue };
        for (name, task) in tasks
            .of(&run.job, &run.id)
            .filter(|(_, it)| !it.has_ended() && it.status.state != TaskState::Unreachable)
        {
            if run.displaced.contains(&name.index) {
                return None;
            }
            all.push(Candidate {
                cost,
                name,
                agent: task.agent,
                launch: task.launch,
                amounts: run.amounts(),
            });
        }
    }
    all.sort_by_key(|it| (it.cost, Reverse(it.launch)));
    Some(all)
}

/// The first candidates that together free `lack`.
fn cover<'a>(mut lack: Scalars, candidates: &[Candidate<'a>]) -> Option<Vec<Candidate<'a>>> {
    let helps = |it: &&Candidate| {
        let rest = less(lack, it.amounts);
        std::mem::replace(&mut lack, rest) != rest
    };
    let victims = candidates.iter().filter(helps).copied().collect();
    (lack == [0; 4]).then_some(victims)
}

pub(crate) fn less(all: Scalars, part: Scalars) -> Scalars {
    [0, 1, 2, 3].map(|kind| all[kind].saturating_sub(part[kind]))
}

/// How many instances get room, up to `most`, and by the end of which tasks.
fn choose<'a>(
    need: &Need,
    most: u32,
    mut candidates: Vec<Candidate<'a>>,
    cluster: &Cluster,
) -> (u32, BTreeSet<&'a TaskName>) {
    let (shape, accepts) = (&need.shape, Accepts { role: need.role.as_str(), listed: &[] });
    let wanted = shape.resources.unreserved_part().cloned().unwrap_or_default();
    let (ports, wanted) =
        (Vec::from_iter(wanted.ports().values().map(|it| it as u16)), wanted.scalar_array());
    let is_eligible = |agent: &&Agent| {
        let free = Usable(accepts, &agent.free);
        agent.takes_tasks()
            && !shape.excludes(agent.id)
            && ports.iter().all(|it| free.has_port(*it))
            && free.dynamic_ports(&ports) >= shape.ports.into()
    };
    let mut free = BTreeMap::from_iter(
        cluster.agents().filter(is_eligible).map(|it| (it.id, Usable(accepts, &it.free).scalars())),
    );
    if free.values().any(|it| less(wanted, *it) == [0; 4]) {
        // Without a limit, something else keeps it from that room, and would keep it from more.
        // Which kind is limited is not known. CPUs come first, and the pause bounds the harm of a wrong guess.
        let mut counts = (1..=most).rev().filter(|_| need.is_at_limit);
        let (count, taken) = counts
            .find_map(|count| {
                Some((
                    count,
                    cover(
                        [wanted[0], 0, 0, wanted[3]].map(|it| it.saturating_mul(count.into())),
                        &candidates,
                    )?,
                ))
            })
            .unwrap_or_default();
        return (count, taken.iter().map(|it| it.name).collect());
    }
    if need.is_at_limit && cover([wanted[0], 0, 0, 0], &candidates).is_none() {
        return Default::default();
    }
    // One instance for each agent, as most constraints that count instances ask.
    candidates.sort_by_key(|it| it.agent);
    let on_agents = candidates.chunk_by(|one, next| one.agent == next.agent);
    let mut options =
        Vec::from_iter(on_agents.filter_map(|own| cover(less(wanted, free.remove(&own[0].agent)?), own)));
    options.sort_by_key(|taken| (taken.len(), Reverse(taken.last().map(|it| it.launch))));
    options.truncate(most as usize);
    (options.len() as u32, options.iter().flatten().map(|it| it.name).collect())
}
