//! The queue: what waits for room, in which order, and how it is stated to the masters.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_cluster::{Cluster, Requests, Scalars, tag};
use proffer_types::Role;
use proffer_types::demand::{COUNT_MAX, Demand, QueueEntry, Shape};

use crate::avoid::{Avoided, Chooser};
use crate::place::launchable;
use crate::{Definition, Entry, Jobs, Run, Tasks};

/// A run without tasks gains one level of priority in this time.
const AGING_MS: u64 = 600_000;
/// The entries of a role that keep their exact order. Behind them, all wants of one kind are one entry.
const ORDERED_MAX: usize = 32;
const ENTRIES_MAX: usize = 256;
/// The wants of one run. Retries that avoid still other agents wait until these have started.
const WANTS_MAX: usize = 8;

/// Attempts of a run that wait for room, and accept the same agents.
#[derive(Clone, Debug)]
pub struct Want {
    pub run: Arc<Run>,
    pub definition: Arc<Definition>,
    /// Lowest first. Never empty.
    pub indexes: Vec<u32>,
    /// Equal for wants that can use each other's offers.
    pub tag: u64,
    pub(crate) avoided: Arc<Avoided>,
    pub(crate) turn: Turn,
    /// Without what it has gained by waiting.
    pub(crate) priority: i64,
    /// What one attempt adds to [`Turn::share`].
    pub(crate) share: u64,
}

/// The position in the queue. Less is earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    pub(crate) priority: Reverse<i64>,
    /// The job's part of the cluster.
    pub(crate) share: u64,
    /// When the run was created, or else when its job was last served.
    since_ms: u64,
    created_ms: u64,
}

impl Want {
    /// How many attempts must start together.
    pub(crate) fn together(&self) -> u64 {
        self.run.layout.together().into()
    }

    fn entry(&self, cluster: &Cluster) -> Option<QueueEntry> {
        let fit = self.definition.fit()?;
        let unsuitable = cluster
            .agents()
            .filter(|agent| self.avoided.contains_key(&agent.id) || !fit.violations(agent).is_empty());
        let mut member = fit.shape(self.indexes.len() as u32, unsuitable.map(|agent| agent.id).collect());
        if self.definition.policy().is_revocable {
            member.resources = member.resources.as_revocable();
        }
        let leader = self.needs_port().then(|| Shape { ports: 1, count: 1, ..member.clone() });
        member.count -= u32::from(leader.is_some());
        let shapes = leader.into_iter().chain([member]).filter(|shape| shape.count > 0).collect();
        let mut entry = QueueEntry::new(self.tag, Demand { shapes, gang: self.run.layout.is_gang() });
        entry.time_limit_ms = self.definition.time_limit_ms();
        Some(entry)
    }

    /// Whether rank 0 listens on a port of its node.
    pub(crate) fn needs_port(&self) -> bool {
        self.run.layout.is_gang() && self.definition.meaning().is_ok_and(|(spec, _)| spec.network().is_none())
    }
}

/// All wants, in the order of the queue.
pub fn wants(jobs: &Jobs, tasks: &Tasks, cluster: &Cluster, now: u64) -> Vec<Want> {
    let mut active = jobs.all().filter(|entry| !entry.active.is_empty()).peekable();
    if active.peek().is_none() {
        return Vec::new();
    }
    let pools = cluster.agents().flat_map(|agent| agent.total.values()).map(|it| it.scalar_array());
    let total = pools
        .fold([0; 4], |sum: Scalars, more| [0, 1, 2, 3].map(|kind| sum[kind].saturating_add(more[kind])));
    let (mut wants, mut chooser) = (Vec::new(), Chooser::new(cluster, jobs, tasks, now));
    for entry in active {
        let mut service = None;
        for run in entry.active.iter().filter(|run| run.held_by.is_none()) {
            let indexes = launchable(entry, run, tasks, now);
            let Some(definition) = run.definition.as_ref().filter(|_| !indexes.is_empty()) else { continue };
            let (held, served_ms) = *service.get_or_insert_with(|| service_of(entry, tasks, total));
            let since_ms = run.released_ms.unwrap_or(run.created_ms).max(served_ms);
            let age = if tasks.of(&run.job, &run.id).next().is_none() {
                now.saturating_sub(since_ms) / AGING_MS
            } else {
                0
            };
            // That of the present definition, so that a run that waits can be moved.
            let priority = i64::from(entry.record.definition.policy().priority);
            let turn = Turn {
                priority: Reverse(priority + age as i64),
                share: held,
                since_ms,
                created_ms: run.created_ms,
            };
            let mut groups: Vec<(_, Vec<u32>)> = Vec::new();
            let broken = tasks.broken_agents(run, &definition.role, now);
            for index in indexes {
                let (failed_on, is_full) = (
                    run.retry(index).avoids(now, |agent| broken.contains(&agent)),
                    groups.len() >= WANTS_MAX,
                );
                match groups.iter_mut().find(|(other, _)| *other == failed_on) {
                    Some((_, own)) => own.push(index),
                    None if is_full && failed_on.iter().any(Option::is_some) => {}
                    None => groups.push((failed_on, vec![index])),
                }
            }
            wants.extend(groups.into_iter().map(|(failed_on, indexes)| {
                let mut avoided = chooser.avoided(run, definition, failed_on);
                let tag = tag((definition.kind(), &avoided));
                chooser.spare_gangs(&mut avoided, run, &definition.role, priority + age as i64);
                Want {
                    run: Arc::clone(run),
                    definition: Arc::clone(definition),
                    indexes,
                    tag,
                    avoided,
                    turn,
                    priority,
                    share: share(run, total),
                }
            }));
        }
    }
    wants.sort_by_key(|want| want.turn);
    wants
}

/// The dominant share of one attempt, in billionths.
fn share(run: &Run, total: Scalars) -> u64 {
    let amounts = run.amounts().into_iter().zip(total);
    amounts
        .filter_map(|(own, all)| (u128::from(own.min(all)) * 1_000_000_000).checked_div(all.into()))
        .max()
        .unwrap_or(0) as u64
}

/// The share of a job's tasks, and when one last started or ended.
fn service_of(entry: &Entry, tasks: &Tasks, total: Scalars) -> (u64, u64) {
    let recent = entry
        .active
        .iter()
        .chain(entry.history.front())
        .flat_map(|run| run.successes.back().into_iter().chain(run.failures.back()));
    let (mut held, mut served_ms) = (0, recent.filter_map(|attempt| attempt.ended_ms).max().unwrap_or(0));
    for run in &entry.active {
        let each = share(run, total);
        for (_, task) in tasks.of(&run.job, &run.id) {
            (held, served_ms) = (held + each, served_ms.max(task.started_ms.unwrap_or(0)));
        }
    }
    (held, served_ms)
}

/// The queues to state for these wants.
pub fn requests(wants: &[Want], cluster: &Cluster) -> Requests {
    let mut requests = Requests::default();
    let mut last: BTreeMap<(&Role, u64), usize> = BTreeMap::new();
    for want in wants {
        let role = &want.definition.role;
        let queue = requests.queues.get_mut(role).map_or(&mut [][..], Vec::as_mut_slice);
        let length = queue.len();
        match last.get(&(role, want.tag)).filter(|at| **at + 1 == length || **at >= ORDERED_MAX) {
            // It is stated once the gang before it has started.
            Some(_) if want.run.layout.is_gang() => {}
            Some(at) => {
                let count = &mut queue[*at].demand.shapes[0].count;
                *count = (*count + want.indexes.len() as u32).min(COUNT_MAX);
            }
            None => {
                if let Some(entry) = (length < ENTRIES_MAX).then(|| want.entry(cluster)).flatten() {
                    last.insert((role, want.tag), length);
                    requests.enqueue(role, entry);
                }
            }
        }
    }
    requests
}
