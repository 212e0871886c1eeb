//! EASY backfill with best fit: jobs start in order, and a later one may start if it does not delay the first that waits.

use crate::{AGENT_CPUS, Job};

struct Task {
    agent: usize,
    cpus: u64,
    end: u64,
    limit: u64,
}

fn fits(job: &Job, free: &[u64]) -> bool {
    free.iter().map(|cpus| cpus / job.cpus).sum::<u64>() >= job.members
}

/// When the first job fits according to the limits, and what is free then.
fn shadow(job: &Job, free: &[u64], running: &mut [Task]) -> (u64, Vec<u64>) {
    running.sort_by_key(|task| task.limit);
    let mut later = free.to_vec();
    let last = running.chunk_by(|one, next| one.limit == next.limit).find(|tasks| {
        tasks.iter().for_each(|task| later[task.agent] += task.cpus);
        fits(job, &later)
    });
    (last.expect("each job fits the empty cluster")[0].limit, later)
}

/// The agents of a job's members. `reserved` is the first job with what will be free for it, if this one would still run then.
fn place(job: &Job, free: &[u64], reserved: Option<(&Job, &mut Vec<u64>)>) -> Option<Vec<usize>> {
    let (mut free, mut later) = (
        fits(job, free).then(|| free.to_vec())?,
        reserved.as_ref().map(|(first, later)| (*first, Vec::clone(later))),
    );
    let mut agents = Vec::new();
    for _ in 0..job.members {
        let spare = later.as_ref().map_or(0, |(first, later)| {
            later.iter().map(|cpus| cpus / first.cpus).sum::<u64>() - first.members
        });
        let is_harmless = |at: &usize| {
            later.as_ref().is_none_or(|(first, later)| {
                later[*at] / first.cpus - (later[*at] - job.cpus) / first.cpus <= spare
            })
        };
        let agent = (0..free.len())
            .filter(|at| free[*at] >= job.cpus)
            .filter(is_harmless)
            .min_by_key(|at| free[*at])?;
        free[agent] -= job.cpus;
        later.iter_mut().for_each(|(_, later)| later[agent] -= job.cpus);
        agents.push(agent);
    }
    if let Some(((_, old), (_, new))) = reserved.zip(later) {
        *old = new;
    }
    Some(agents)
}

/// The start of each job.
pub(crate) fn play(jobs: &[Job], agents: u64) -> Vec<u64> {
    let (mut free, mut starts) = (vec![AGENT_CPUS; agents as usize], vec![0; jobs.len()]);
    let (mut arrivals, mut queue, mut running) =
        (jobs.iter().enumerate().peekable(), Vec::new(), Vec::<Task>::new());
    while let Some(now) =
        running.iter().map(|task| task.end).chain(arrivals.peek().map(|(_, job)| job.arrival)).min()
    {
        running.extract_if(.., |task| task.end <= now).for_each(|task| free[task.agent] += task.cpus);
        queue.extend(std::iter::from_fn(|| arrivals.next_if(|(_, job)| job.arrival <= now)));
        let mut first: Option<(&Job, (u64, Vec<u64>))> = None;
        queue.retain(|&(number, job)| {
            let reserved = first
                .as_mut()
                .filter(|(_, (start, _))| now + job.limit > *start)
                .map(|(first, (_, later))| (*first, later));
            let Some(agents) = place(job, &free, reserved) else {
                first.get_or_insert_with(|| (job, shadow(job, &free, &mut running)));
                return true;
            };
            for agent in agents {
                free[agent] -= job.cpus;
                running.push(Task { agent, cpus: job.cpus, end: now + job.length, limit: now + job.limit });
            }
            starts[number] = now;
            false
        });
    }
    starts
}
