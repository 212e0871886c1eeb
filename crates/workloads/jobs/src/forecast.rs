//! The queue as users see it: positions, what is missing, and when time limits will have made room.

use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::{Agent, AgentId, Fit, Scalars, Usable};

use crate::cron::rfc3339;
use crate::status::Queued;
use crate::{Report, Want, wants};

const NAMES: [&str; 4] = ["CPUs", "memory", "disk", "GPUs"];
/// Pairs of runs and agents that are examined. Later runs get only their position.
const PAIRS_MAX: usize = 200_000;
const RUNS_MAX: usize = 500;

/// The agents that could run an attempt if they were empty.
fn eligible<'a>(want: &Want, fit: &Fit, agents: impl Iterator<Item = &'a Agent>) -> Vec<&'a Agent> {
    agents
        .filter(|it| !want.avoided.contains_key(&it.id) && it.takes_tasks() && fit.violations(it).is_empty())
        .collect()
}

/// What tasks will free on an agent, or with a negative sign take, and when.
type Changes = Vec<(u64, i128, Scalars)>;

/// The times from which each of up to `most` attempts has room on an agent, once everything before them has started.
fn times(free: Scalars, changes: &Changes, wanted: Scalars, most: u64, now: u64) -> Vec<u64> {
    let mut steps = vec![(now, free.map(i128::from))];
    for (time, sign, amounts) in changes {
        let (_, before) = steps[steps.len() - 1];
        steps.push((*time, [0, 1, 2, 3].map(|kind| before[kind] + sign * i128::from(amounts[kind]))));
    }
    let (mut times, mut lasting) = (Vec::new(), most as usize);
    for (time, free) in steps.into_iter().rev() {
        let room = free
            .into_iter()
            .zip(wanted)
            .filter_map(|(free, each)| free.max(0).checked_div(each.into()))
            .min();
        lasting = lasting.min(room.unwrap_or(0) as usize);
        times.resize(times.len().max(lasting), 0);
        times[..lasting].fill(time);
    }
    times
}

impl Report<'_> {
    /// The runs that wait for room, by role and position, with the held ones last. Roles are assumed to take turns.
    pub fn queue(&self) -> Vec<Queued> {
        let wants = wants(self.jobs, self.tasks, self.cluster, self.now);
        let (mut positions, mut rows) = (BTreeMap::new(), Vec::new());
        for own in wants.chunk_by(|one, next| std::sync::Arc::ptr_eq(&one.run, &next.run)) {
            let Want { run, definition, turn, .. } = &own[0];
            let position = *positions.entry(&definition.role).and_modify(|it| *it += 1).or_insert(1);
            rows.push((
                &own[0],
                Queued {
                    job: run.job.to_string(),
                    run: run.id.to_string(),
                    role: definition.role.to_string(),
                    position,
                    priority: turn.priority.0,
                    waiting: own.iter().map(|it| it.indexes.len() as u32).sum(),
                    created_at: rfc3339(run.created_ms),
                    ..Queued::default()
                },
            ));
        }
        rows.sort_by_key(|(want, row)| (row.position, want.turn.share, want.run.created_ms));
        let mut changes = self.limits();
        for (want, row) in rows.iter_mut().take((PAIRS_MAX / self.cluster.agents.len().max(1)).min(RUNS_MAX))
        {
            row.missing = self.missing(want);
            if crate::fit_warning(&want.definition, self.cluster).is_some() {
                row.missing.push("never fits".into());
            }
            let start = self.reserve(want, &mut changes);
            row.expected_start_at = start.filter(|time| *time > self.now).map(rfc3339);
        }
        let mut rows = Vec::from_iter(rows.into_iter().map(|(_, row)| row));
        for (entry, run) in self.jobs.all().flat_map(|entry| entry.active.iter().map(move |run| (entry, run)))
        {
            let Some(by) = run.held_by.as_ref().filter(|_| run.failure.is_none()) else { continue };
            rows.push(Queued {
                job: run.job.to_string(),
                run: run.id.to_string(),
                role: entry.role().to_string(),
                position: *positions.entry(entry.role()).and_modify(|it| *it += 1).or_insert(1),
                priority: entry.record.definition.policy().priority.into(),
                waiting: crate::place::launchable(entry, run, self.tasks, self.now).len() as u32,
                created_at: rfc3339(run.created_ms),
                missing: vec![format!("held by {by}")],
                expected_start_at: None,
            });
        }
        rows.sort_by(|one, other| one.role.cmp(&other.role));
        rows
    }

    /// When the running tasks will reach their time limits.
    fn limits(&self) -> BTreeMap<AgentId, Changes> {
        let mut all: BTreeMap<AgentId, Changes> = BTreeMap::new();
        for run in self.jobs.all().flat_map(|entry| &entry.active).filter(|run| !run.policy().is_revocable) {
            let Some(limit_ms) = run.definition.as_ref().and_then(|it| it.time_limit_ms()) else { continue };
            for (_, task) in self.tasks.of(&run.job, &run.id) {
                let ends_ms = task.started_ms.unwrap_or(self.now).saturating_add(limit_ms);
                all.entry(task.agent).or_default().push((ends_ms.max(self.now), 1, run.amounts()));
            }
        }
        all.values_mut().for_each(|changes| changes.sort_unstable());
        all
    }

    /// Books the want's next start, and returns its time.
    fn reserve(&self, want: &Want, changes: &mut BTreeMap<AgentId, Changes>) -> Option<u64> {
        let fit = want.definition.fit().filter(|_| !want.run.policy().is_revocable)?;
        let mut slots = Vec::new();
        for agent in eligible(want, &fit, self.cluster.agents()) {
            let own = times(
                Usable(fit.accepts, &agent.free).scalars(),
                changes.entry(agent.id).or_default(),
                fit.wanted,
                want.together(),
                self.now,
            );
            slots.extend(own.into_iter().map(|time| (time, agent.id)));
        }
        slots.sort_unstable();
        let slots = slots.get(..want.together() as usize)?;
        let (start_ms, _) = *slots.last()?;
        for (_, agent) in slots {
            let own = changes.entry(*agent).or_default();
            own.push((start_ms, -1, fit.wanted));
            own.extend(
                want.definition
                    .time_limit_ms()
                    .map(|limit_ms| (start_ms.saturating_add(limit_ms), 1, fit.wanted)),
            );
            own.sort_by_key(|(time, sign, _)| (*time, -sign));
        }
        Some(start_ms)
    }

    /// The names of what keeps a want from starting. None if there is room, which is then others' turn.
    pub(crate) fn missing(&self, want: &Want) -> Vec<String> {
        let Some(fit) = want.definition.fit() else { return Vec::new() };
        let agents = eligible(want, &fit, self.cluster.agents());
        let room = |agent: &Agent, kind: usize| {
            Usable(fit.accepts, &agent.free).scalars()[kind].checked_div(fit.wanted[kind]).unwrap_or(u64::MAX)
        };
        let is_short = |room: &dyn Fn(&Agent) -> u64| {
            agents.iter().map(|it| room(it)).fold(0, u64::saturating_add) < want.together()
        };
        if agents.is_empty() {
            return vec!["a suitable agent".into()];
        }
        if want.run.policy().is_revocable {
            return vec!["revocable resources".into()];
        }
        if want.needs_port() && agents.iter().all(|it| Usable(fit.accepts, &it.free).dynamic_ports(&[]) == 0)
        {
            return vec!["a port".into()];
        }
        let mut kinds =
            BTreeSet::from_iter((0..NAMES.len()).filter(|kind| is_short(&|agent| room(agent, *kind))));
        if kinds.is_empty() && is_short(&|agent| fit.room(&agent.free)) {
            // There is enough of each, but not on the same agents.
            kinds.extend(
                agents.iter().filter_map(|agent| (0..NAMES.len()).min_by_key(|kind| room(agent, *kind))),
            );
        }
        kinds.into_iter().map(|kind| NAMES[kind].into()).collect()
    }
}
