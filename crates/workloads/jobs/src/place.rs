//! What stored runs want launched and killed, and on which offers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_cluster::{Agent, AgentId, Cluster, Fit, Pools, Usable, quantities};
use proffer_types::Role;

use crate::{Definition, Entry, Jobs, Layout, Run, TaskName, Tasks, cron, limits};

/// The attempts of a run that wait for room.
#[derive(Clone, Debug)]
pub struct Want {
    pub run: Arc<Run>,
    pub definition: Arc<Definition>,
    /// Lowest first. Never empty.
    pub indexes: Vec<u32>,
}

/// Resources of one agent.
#[derive(Clone, Debug)]
pub struct Offer {
    pub agent: AgentId,
    pub role: Role,
    pub free: Pools,
    /// Its volumes, each with whether several tasks can mount it.
    pub volumes: BTreeMap<String, bool>,
}

/// One attempt on one offer.
#[derive(Clone, Debug)]
pub struct Launch {
    /// Positions in the lists of wants and of offers.
    pub want: usize,
    pub offer: usize,
    pub name: TaskName,
    pub resources: Pools,
    /// The variables that tell the task who it is.
    pub env: Vec<(&'static str, String)>,
}

/// The tasks to kill: those of runs that are ending, and those of no run.
pub fn kills(jobs: &Jobs, tasks: &Tasks) -> Vec<TaskName> {
    let alive = tasks.0.iter().filter(|(_, task)| !task.has_ended() && !task.is_killed);
    let is_unwanted =
        |name: &&TaskName| jobs.run_of(name).is_none_or(|run| run.is_ending() || !run.awaits(name));
    alive.map(|(name, _)| name).filter(is_unwanted).cloned().collect()
}

/// The oldest run first.
pub fn wants(jobs: &Jobs, tasks: &Tasks, now: u64) -> Vec<Want> {
    let runs = jobs.all().flat_map(|entry| entry.active.iter().map(move |run| (entry, run)));
    let mut wants = Vec::from_iter(runs.filter_map(|(entry, run)| {
        let indexes = Some(launchable(entry, run, tasks, now)).filter(|indexes| !indexes.is_empty())?;
        Some(Want { run: Arc::clone(run), definition: run.definition.clone()?, indexes })
    }));
    wants.sort_by_key(|want| want.run.created_ms);
    wants
}

/// An earlier run that must end before this one starts.
pub(crate) fn replaced<'a>(entry: &'a Entry, run: &Run) -> Option<&'a Arc<Run>> {
    entry.active.first().filter(|first| run.replaces && first.number < run.number)
}

pub(crate) fn launchable(entry: &Entry, run: &Run, tasks: &Tasks, now: u64) -> Vec<u32> {
    if run.is_ending() || run.is_restored || replaced(entry, run).is_some() {
        return Vec::new();
    }
    let busy = Vec::from_iter(tasks.of(&run.job, &run.id).map(|(name, _)| name.index));
    if let Layout::Gang(size) = run.layout {
        let is_ready = busy.is_empty() && !run.is_decided() && run.retry(0).due_ms <= now;
        return (0..if is_ready { size } else { 0 }).collect();
    }
    let is_idle = |index: &u32| busy.binary_search(index).is_err();
    let waiting = Vec::from_iter(run.retries.keys().copied().filter(is_idle));
    let room = (run.policy().parallelism as usize).saturating_sub(busy.len());
    let mut indexes =
        Vec::from_iter(waiting.iter().copied().filter(|index| run.retry(*index).due_ms <= now).take(room));
    // Indexes that wait for a retry are stored one by one, so their number is limited, too.
    let open = (limits::OPEN_INDEXES as usize).saturating_sub(busy.len() + waiting.len());
    let (most, mut index) = (room.min(indexes.len() + open), 1);
    while indexes.len() < most && index <= run.layout.size() {
        match run.succeeded.range_end(index).or_else(|| run.failed.range_end(index)) {
            Some(last) => index = last,
            None if is_idle(&index) && !run.retries.contains_key(&index) => indexes.push(index),
            None => {}
        }
        index += 1;
    }
    indexes.sort_unstable();
    indexes
}

/// Places gangs, each as a whole or not at all, and then the other attempts. `first` are the gangs whose demand is stated.
pub fn place(wants: &[Want], offers: &[Offer], cluster: &Cluster, first: &[TaskName]) -> Vec<Launch> {
    let usable = |(at, offer): (usize, &Offer)| Some((at, cluster.agent(offer.agent)?, offer.free.clone()));
    let mut stock = Vec::from_iter(offers.iter().enumerate().filter_map(usable));
    let mut order = Vec::from_iter(wants.iter().enumerate());
    order.sort_by_cached_key(|(_, Want { run, .. })| match run.layout {
        Layout::Gang(_) => u8::from(!first.contains(&run.task(0))),
        _ => 2,
    });
    let mut launches = Vec::new();
    // The exclusive volumes of these launches.
    let mut taken = BTreeSet::new();
    for (at, want) in order {
        let Some(fit) = want.definition.fit().filter(|_| !stock.is_empty()) else { continue };
        let is_gang = want.run.layout.is_gang();
        let before = is_gang.then(|| stock.clone());
        let (mut placed, mut port) = (Vec::new(), None);
        // Agents with GPUs come last, and get only the attempts for which the others have no room.
        let mut spill = want.indexes.len();
        if stock.iter().any(|(_, agent, _)| fit.wastes_gpus(agent)) {
            stock.sort_by_key(|(_, agent, _)| agent.has_gpus());
            let elsewhere = usize::try_from(fit.room_without_gpus(cluster)).unwrap_or(usize::MAX);
            if elsewhere >= spill || !is_gang {
                spill = spill.saturating_sub(elsewhere);
            }
        }
        let may_spill = spill > 0;
        let mounted =
            Vec::from_iter(fit.mounts_of.iter().flat_map(|spec| spec.mounts()).map(|(name, _)| name));
        let exclusive = Vec::from_iter(
            mounted.iter().filter(|name| offers.iter().any(|it| it.volumes.get(*name) == Some(&false))),
        );
        if exclusive.iter().any(|name| taken.contains(*name)) {
            continue;
        }
        let most = if exclusive.is_empty() { want.indexes.len() } else { 1 };
        let is_own = |(offer, agent, _): &&mut (usize, &Agent, Pools)| {
            offers[*offer].role == want.definition.role
                && mounted.iter().all(|name| offers[*offer].volumes.contains_key(name))
                && (may_spill || !fit.wastes_gpus(agent))
        };
        if is_gang {
            let leader = stock.iter_mut().filter(is_own).find_map(|(offer, agent, free)| {
                let port =
                    Usable(fit.accepts, free).pick_port(want.run.created_ms + want.run.retry(0).due_ms)?;
                let mut taken = take(&fit, agent, free)?;
                fit.accepts.take_port(free, port, &mut taken);
                Some(((*offer, *agent, taken), port))
            });
            let Some((leader, chosen)) = leader else { continue };
            placed.push(leader);
            port = Some(chosen);
        }
        for (offer, agent, free) in stock.iter_mut().filter(is_own) {
            let is_wasteful = fit.wastes_gpus(agent);
            let room = std::iter::from_fn(|| Some((*offer, *agent, take(&fit, agent, free)?)));
            let (had, missing) = (placed.len(), most - placed.len());
            placed.extend(room.take(if is_wasteful { missing.min(spill) } else { missing }));
            spill -= if is_wasteful { placed.len() - had } else { 0 };
            if placed.len() == most {
                break;
            }
        }
        if let Some(before) = before.filter(|_| placed.len() < want.indexes.len()) {
            stock = before;
            continue;
        }
        taken.extend(exclusive.into_iter().filter(|_| !placed.is_empty()).cloned());
        let hosts =
            Vec::from_iter(placed.iter().filter(|_| is_gang).map(|(_, agent, _)| agent.address.as_str()));
        for ((offer, _, resources), index) in placed.into_iter().zip(&want.indexes) {
            let name = want.run.task(*index);
            let env = variables(want, &name, &hosts, port);
            launches.push(Launch { want: at, offer, name, resources, env });
        }
        stock.retain(|(.., free)| free.values().any(|amounts| amounts.scalar_array()[0] > 0));
    }
    launches
}

/// Takes the resources of one attempt.
fn take(fit: &Fit, agent: &Agent, free: &mut Pools) -> Option<Pools> {
    let has_room =
        Usable(fit.accepts, free).scalars().iter().zip(fit.wanted).all(|(has, wanted)| *has >= wanted);
    (has_room && fit.violations(agent).is_empty()).then(|| {
        let mut taken = Pools::new();
        fit.accepts.take(free, quantities(fit.wanted), &mut taken);
        taken
    })
}

fn variables(want: &Want, name: &TaskName, hosts: &[&str], port: Option<u16>) -> Vec<(&'static str, String)> {
    let mut env = vec![
        ("PROFFER_JOB_ID", name.job.to_string()),
        ("PROFFER_RUN_ID", name.run.to_string()),
        ("PROFFER_ATTEMPT", name.attempt.to_string()),
    ];
    env.extend(want.run.scheduled_ms.map(|time| ("PROFFER_SCHEDULED_TIME", cron::rfc3339(time))));
    let Some(port) = port else { return env };
    let (rank, size) = (name.index.to_string(), hosts.len().to_string());
    env.extend([
        ("PROFFER_RANK", rank.clone()),
        ("PROFFER_WORLD_SIZE", size.clone()),
        ("PROFFER_GANG_HOSTS", hosts.join(",")),
    ]);
    let conventional = [
        (["RANK", "PET_NODE_RANK"], rank),
        (["WORLD_SIZE", "PET_NNODES"], size),
        (["MASTER_ADDR", "PET_MASTER_ADDR"], hosts[0].to_owned()),
        (["MASTER_PORT", "PET_MASTER_PORT"], port.to_string()),
    ];
    let defaults =
        conventional.into_iter().flat_map(|(names, value)| names.map(|name| (name, value.clone())));
    let own = &want.definition.job.run.env;
    env.extend(
        defaults.chain([("PET_NPROC_PER_NODE", "1".into())]).filter(|(name, _)| !own.contains_key(*name)),
    );
    env
}
