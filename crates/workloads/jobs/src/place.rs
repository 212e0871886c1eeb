//! What stored runs want launched and killed, and on which offers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;

use proffer_cluster::{Agent, AgentId, Cluster, Fit, Pools, Usable, quantities};
use proffer_types::Role;

use crate::{Entry, Jobs, Layout, Run, TaskName, Tasks, Want, cron, limits};

/// PyTorch's default. In a named network each member has all ports to itself.
const GANG_PORT: u16 = 29500;

/// Resources of one agent.
#[derive(Clone, Debug)]
pub struct Offer {
    pub agent: AgentId,
    pub role: Role,
    pub free: Pools,
    /// The wants that it is for; `None` for any.
    pub tag: Option<u64>,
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
    /// The name of a member of a gang in its network.
    pub alias: Option<String>,
}

/// The tasks to kill: those of runs that are ending, displaced ones, and those of no run.
pub fn kills(jobs: &Jobs, tasks: &Tasks) -> Vec<TaskName> {
    let alive = tasks.by_name.iter().filter(|(_, task)| !task.has_ended() && !task.is_killed);
    let is_unwanted = |name: &&TaskName| {
        jobs.run_of(name)
            .is_none_or(|run| run.is_ending() || !run.awaits(name) || run.displaced.contains(&name.index))
    };
    alive.map(|(name, _)| name).filter(is_unwanted).cloned().collect()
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

/// Places gangs, each as a whole or not at all, and then the other attempts in turn. Those of one want are adjacent in the result.
pub fn place(wants: &[Want], offers: &[Offer], cluster: &Cluster) -> Vec<Launch> {
    let mut stock = Stock {
        offers,
        cluster,
        free: offers.iter().map(|it| it.free.clone()).collect(),
        taken: BTreeSet::new(),
    };
    let mut by_tag: BTreeMap<_, VecDeque<usize>> = BTreeMap::new();
    offers
        .iter()
        .enumerate()
        .for_each(|(at, it)| by_tag.entry((&it.role, it.tag)).or_default().push_back(at));
    // For each tag, the offers that may have room left.
    let mut open: BTreeMap<u64, VecDeque<usize>> = BTreeMap::new();
    let (mut launches, mut turns) = (Vec::new(), BinaryHeap::new());
    for (at, want) in wants.iter().enumerate() {
        let own = open.entry(want.tag).or_insert_with(|| {
            [Some(want.tag), None]
                .into_iter()
                .filter_map(|tag| by_tag.get(&(&want.definition.role, tag)))
                .flatten()
                .copied()
                .collect()
        });
        if own.is_empty() {
            continue;
        } else if !want.run.layout.is_gang() {
            turns.push(Reverse((want.turn, at, 0)));
            continue;
        }
        let mut draft = stock.clone();
        match draft.gang(at, want, own.clone()) {
            Some(members) => {
                stock = draft;
                launches.extend(members);
            }
            None => own.clear(),
        }
    }
    while let Some(Reverse((mut turn, at, next))) = turns.pop() {
        let want = &wants[at];
        let Some((offer, resources)) = stock.next(want, open.entry(want.tag).or_default()) else { continue };
        let name = want.run.task(want.indexes[next]);
        launches.push(Launch {
            want: at,
            offer,
            env: variables(want, &name, &[], None),
            name,
            resources,
            alias: None,
        });
        // It is no longer waiting, so what it has gained by that is spent.
        (turn.share, turn.priority) = (turn.share + want.share, Reverse(want.priority));
        turns.extend((next + 1 < want.indexes.len()).then_some(Reverse((turn, at, next + 1))));
    }
    launches.sort_by_key(|launch| (!wants[launch.want].run.layout.is_gang(), launch.want));
    launches
}

/// What is left of the offers.
#[derive(Clone)]
struct Stock<'a> {
    offers: &'a [Offer],
    cluster: &'a Cluster,
    free: Vec<Pools>,
    /// The exclusive volumes that have a task.
    taken: BTreeSet<String>,
}

impl Stock<'_> {
    /// Takes the resources and volumes of one attempt from an offer.
    fn draw(&mut self, want: &Want, at: usize) -> Option<Pools> {
        let (offer, fit) = (&self.offers[at], want.definition.fit()?);
        let mounted = Vec::from_iter(fit.mounts_of?.mounts().map(|(name, _)| name));
        let has_volumes =
            mounted.iter().all(|name| offer.volumes.contains_key(name) && !self.taken.contains(name));
        let is_usable = has_volumes
            && !want.avoided.contains_key(&offer.agent)
            && (offer.tag.is_some() || !want.run.policy().is_revocable);
        let resources =
            take(&fit, self.cluster.agent(offer.agent).filter(|_| is_usable)?, &mut self.free[at])?;
        self.taken.extend(mounted.into_iter().filter(|name| !offer.volumes[name]));
        Some(resources)
    }

    /// The same from the first of `open` that has room. Those before it are dropped.
    fn next(&mut self, want: &Want, open: &mut VecDeque<usize>) -> Option<(usize, Pools)> {
        loop {
            let at = *open.front()?;
            if let Some(resources) = self.draw(want, at) {
                return Some((at, resources));
            }
            open.pop_front();
        }
    }

    fn gang(&mut self, number: usize, want: &Want, mut open: VecDeque<usize>) -> Option<Vec<Launch>> {
        let (mut placed, mut port, accepts) = (Vec::new(), GANG_PORT, want.definition.fit()?.accepts);
        if want.needs_port() {
            placed.push(open.iter().find_map(|&at| {
                port = Usable(accepts, &self.free[at])
                    .pick_port(want.run.created_ms + want.run.retry(0).due_ms)?;
                let mut taken = self.draw(want, at)?;
                accepts.take_port(&mut self.free[at], port, &mut taken);
                Some((at, taken))
            })?);
        }
        while placed.len() < want.indexes.len() {
            placed.push(self.next(want, &mut open)?);
        }
        // The attempt is part of the name, so that no cached address leads to an earlier one.
        let host = |((at, _), rank): (&(usize, Pools), u32)| match want.needs_port() {
            true => Some(self.cluster.agent(self.offers[*at].agent)?.address.clone()),
            false => Some(format!("rank{rank}-{}-{}", want.run.id, want.run.task(rank).attempt)),
        };
        let hosts = placed.iter().zip(0..).map(host).collect::<Option<Vec<_>>>()?;
        let launch = |((offer, resources), rank): (_, u32)| {
            let (name, alias) =
                (want.run.task(rank), (!want.needs_port()).then(|| hosts[rank as usize].clone()));
            Launch {
                want: number,
                offer,
                env: variables(want, &name, &hosts, Some(port)),
                name,
                resources,
                alias,
            }
        };
        Some(placed.into_iter().zip(0..).map(launch).collect())
    }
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

fn variables(
    want: &Want,
    name: &TaskName,
    hosts: &[String],
    port: Option<u16>,
) -> Vec<(&'static str, String)> {
    let mut env = vec![
        ("PROFFER_JOB_ID", name.job.to_string()),
        ("PROFFER_RUN_ID", name.run.to_string()),
        ("PROFFER_ATTEMPT", name.attempt.to_string()),
    ];
    env.extend(
        want.run
            .scheduled_ms
            .or(want.run.repeats_ms)
            .map(|time| ("PROFFER_SCHEDULED_TIME", cron::rfc3339(time))),
    );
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
        (["MASTER_ADDR", "PET_MASTER_ADDR"], hosts[0].clone()),
        (["MASTER_PORT", "PET_MASTER_PORT"], port.to_string()),
    ];
    let defaults =
        conventional.into_iter().flat_map(|(names, value)| names.map(|name| (name, value.clone())));
    let own = &want.definition.job.run.env;
    let processes = want.definition.job.run.gpus.max(1);
    env.extend(
        defaults
            .chain([("PET_NPROC_PER_NODE", processes.to_string())])
            .filter(|(name, _)| !own.contains_key(*name)),
    );
    env
}
