//! How long a run waits for a task on an unreachable agent, where it may still be running.

use std::sync::Arc;

use proffer_types::{Reason, TaskState};

use crate::{Concurrency, Entry, Jobs, Layout, Run, Task, TaskName, Tasks};

/// Added to a time limit before the task counts as ended, for the differences between clocks.
const LIMIT_MARGIN_MS: u64 = 10_000;
/// The default wait for an unreachable task. Often only the agent is down, and the task still works.
pub const GIVE_UP_MS: u64 = 300_000;

/// When a task is given up, or why it never is.
pub(crate) type Deadline = Result<u64, &'static str>;

impl Tasks {
    /// Ends the unreachable tasks that no run should wait for any longer. They are killed if their agent returns.
    pub fn give_up(&mut self, jobs: &Jobs, now: u64) {
        let is_unreachable = |task: &Task| task.status.state == TaskState::Unreachable;
        let ended = Vec::from_iter(self.by_name.iter().filter(|(_, task)| is_unreachable(task)).filter_map(
            |(name, task)| {
                let awaiting = jobs.get(&name.job).zip(jobs.run_of(name).filter(|run| run.awaits(name)));
                let why = match awaiting {
                    Some((_, run)) if time_limit(run, task).is_some_and(|it| now > it) => {
                        "the task's time limit has passed"
                    }
                    Some((entry, run))
                        if self.deadline(entry, run, name, task, now).is_ok_and(|it| now > it) =>
                    {
                        "the task was given up; it may still run"
                    }
                    None if task.is_killed => "the task may still run",
                    _ => return None,
                };
                Some((name.clone(), format!("{} is unreachable, and {why}", task.host)))
            },
        ));
        for (name, message) in ended {
            self.end(&name, TaskState::Failed, message, now);
            Arc::make_mut(&mut self.by_name[&name]).status.reason = Reason::AgentUnreachable;
        }
    }

    /// The run's unreachable task that is given up last, and when.
    pub(crate) fn last_unreachable<'a>(
        &'a self,
        entry: &Entry,
        run: &Run,
        now: u64,
    ) -> Option<(&'a TaskName, &'a Task, Deadline)> {
        let deadlines = self.unreachable(run).map(|(name, task)| {
            let own = self.deadline(entry, run, name, task, now);
            (name, task, time_limit(run, task).map_or(own, |it| own.min(Ok(it))))
        });
        deadlines.max_by_key(|(.., deadline)| *deadline)
    }

    /// Whether a run of the job waits without a deadline for an unreachable agent.
    pub fn is_blocked(&self, entry: &Entry, now: u64) -> bool {
        self.blocked_run(entry, now).is_some()
    }

    pub(crate) fn blocked_run<'a>(&self, entry: &'a Entry, now: u64) -> Option<&'a Run> {
        let mut runs = entry.active.iter().map(Arc::as_ref);
        runs.find(|run| {
            self.last_unreachable(entry, run, now).is_some_and(|(.., deadline)| deadline.is_err())
        })
    }

    pub(crate) fn unreachable<'a>(
        &'a self,
        run: &Run,
    ) -> impl Iterator<Item = (&'a TaskName, &'a Task)> + use<'a> {
        self.of(&run.job, &run.id).filter(|(_, task)| task.status.state == TaskState::Unreachable)
    }

    fn deadline(&self, entry: &Entry, run: &Run, name: &TaskName, task: &Task, now: u64) -> Deadline {
        let definition = run.definition.as_ref().unwrap_or(&entry.record.definition);
        // A gang that is cut off as a whole may still be working.
        let is_split_gang =
            matches!(run.layout, Layout::Gang(size) if self.unreachable(run).count() < size as usize);
        let forbids =
            || entry.record.schedules.iter().any(|it| it.schedule.concurrency_policy == Concurrency::Forbid);
        // That of the present definition, so that a run that waits can be freed.
        let wait_ms = match entry.record.definition.policy().give_up_ms {
            _ if run.is_stopped && task.is_killed => return Ok(0),
            Some(u64::MAX) => return Err("its giveUpAfter is never"),
            Some(chosen) => chosen,
            None if !definition.has_0_6_defaults => match is_split_gang || run.repeats_index(name.index, now)
            {
                true => GIVE_UP_MS,
                false => return Err("the job has the defaults of 0.5, and no giveUpAfter"),
            },
            None if definition.is_migration() => return Err("a project's migrations must not overlap"),
            None if definition.writes_storage() => return Err("it may still be writing to its storage"),
            None if forbids() => return Err("its schedule forbids concurrent runs"),
            None => GIVE_UP_MS,
        };
        Ok(if is_split_gang && task.is_killed { 0 } else { task.status.wall_ms.saturating_add(wait_ms) })
    }
}

/// When its supervisor will have killed the task, even without its agent.
fn time_limit(run: &Run, task: &Task) -> Option<u64> {
    let started_ms = task.started_ms.unwrap_or(task.status.wall_ms);
    Some(run.definition.as_ref()?.time_limit_ms()?.saturating_add(started_ms + LIMIT_MARGIN_MS))
}
