//! Measures the masters of one cluster under simulated agents and frameworks. The master is the one that was built beside
//! this program. Prints one JSON object.

#![allow(clippy::print_stdout, reason = "results are printed")]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Parser;
use proffer_client::{Expect, StateWrite};
use proffer_tests::cluster::{Cluster, Daemon, Failure, Handshakes, Options, open_many_files};
use proffer_tests::load::{
    Fleet, Job, Keys, Launcher, Shape, Usage, percentile, secure, serve_if_started_by_fleet,
};
use proffer_types::limits::{HEARTBEAT_MS, STATE_VALUE_BYTES_MAX};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// The load generator shares the CPUs with the masters, and glibc's allocator would take a fifth of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Offers that the framework which times single launches holds.
const PROBE_OFFERS: usize = 500;
/// The pause between its launches.
const PROBE_PAUSE: Duration = Duration::from_millis(2);
/// How long it measures when nothing else happens.
const PROBE_TIME: Duration = Duration::from_secs(3);
/// A master has finished a phase when it uses less than this part of a CPU for this long, beyond what its connections cost.
const QUIET_CPUS: f64 = 0.25;
/// An upper bound for the pings of one idle connection.
const CPUS_PER_CONNECTION: f64 = 0.000_03;
const QUIET_TIME: Duration = Duration::from_millis(400);
const QUIET_LIMIT: Duration = Duration::from_secs(120);
/// The instances that start before a failover, and the pause after each.
const DEPLOYED: usize = 50;
const DEPLOY_PAUSE: Duration = Duration::from_millis(20);
/// How long the tables may take after the last agent is back.
const TABLES_LIMIT: Duration = Duration::from_secs(20);
/// Lines of the master's log.
const SNAPSHOT_STARTED: &str = "taking a snapshot";
const SNAPSHOT_STORED: &str = "snapshot stored";

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, default_value_t = 1)]
    masters: usize,
    #[arg(long, default_value_t = 1_000, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    agents: usize,
    /// The processes that run the agents [default: one per CPU, and at least one per 2,500 agents].
    #[arg(long)]
    processes: Option<usize>,
    /// Agents that share their connections [default: as few as the limit of open files allows].
    #[arg(long)]
    per_connection: Option<usize>,
    #[arg(long, default_value_t = 20_000)]
    tasks: usize,
    #[arg(long, default_value_t = 1)]
    frameworks: usize,
    /// Tasks per Accept.
    #[arg(long, default_value_t = 20)]
    per_accept: usize,
    /// Accepts that await their response, divided among the frameworks.
    #[arg(long, default_value_t = 16)]
    in_flight: usize,
    /// Tasks finish as soon as they run.
    #[arg(long)]
    finish: bool,
    /// The tasks are endpoints of one framework. In a failover it is deploying more, and its first offer is timed.
    #[arg(long, conflicts_with_all = ["finish", "frameworks", "snapshots"])]
    services: bool,
    /// Secure the cluster. Each agent then has its own key.
    #[arg(long)]
    tls: bool,
    /// Measure the leader's CPU use while nothing is launched.
    #[arg(long)]
    idle: bool,
    /// How often to cause a snapshot.
    #[arg(long, default_value_t = 0)]
    snapshots: usize,
    /// How often to kill the leader. A single master is restarted.
    #[arg(long, default_value_t = 0)]
    failovers: usize,
}

fn main() -> Result<(), Failure> {
    serve_if_started_by_fleet();
    run(Args::parse())
}

#[tokio::main(flavor = "current_thread")]
async fn run(args: Args) -> Result<(), Failure> {
    open_many_files()?;
    let mut cluster =
        Cluster::start(Options { masters: args.masters, agents: 0, ..Options::default() }).await;
    let keys = if args.tls { Some(secure(&mut cluster, args.agents).await?) } else { None };
    let masters = cluster.addresses();
    let mut result = json!({
        "masters": args.masters, "agents": args.agents, "tasks": args.tasks, "frameworks": args.frameworks,
        "per_accept": args.per_accept, "in_flight": args.in_flight, "finish": args.finish, "tls": args.tls,
        "services": args.services,
    });

    let (empty, begun) = (usage(leader(&cluster)?), Instant::now());
    let shape = Shape {
        processes: args.processes,
        per_connection: args.per_connection,
        defers_tables: args.services && args.failovers > 0,
        ..Shape::new(args.agents)
    };
    let mut fleet = Fleet::start(&masters, shape, keys.as_ref()).await?;
    result["register_s"] = rounded(begun.elapsed().as_secs_f64());
    result["agent_processes"] = fleet.cpu_s().len().into();
    result["agents_per_connection"] = fleet.per_connection.into();
    fleet.prepared().await?;
    let registered = usage(leader(&cluster)?);
    let mut retired = JoinSet::new();
    let mut owner;
    (result["launch"], owner) = launch(&args, &cluster, &fleet, keys.as_ref(), &mut retired).await?;
    if let Some(owner) = &mut owner {
        owner.hold(PROBE_OFFERS).await?;
        tokio::select! {
            ended = owner.idle(Duration::MAX) => ended?,
            copied = fleet.copy_tables(args.tasks) => copied?,
        }
    }
    let loaded = usage(leader(&cluster)?);
    let per = |after: Usage, before: Usage, count: usize| {
        rounded(after.rss_kib.saturating_sub(before.rss_kib) as f64 / count as f64)
    };
    result["memory"] = json!({
        "mib": loaded.rss_kib >> 10,
        "kib_per_agent": per(registered, empty, args.agents),
        "loaded_kib_per_agent": per(loaded, empty, args.agents),
        "kib_per_task": per(loaded, registered, args.tasks),
    });

    if args.idle {
        let (period, before) = (Duration::from_millis(HEARTBEAT_MS), usage(leader(&cluster)?));
        tokio::time::sleep(period).await;
        result["idle_cpus"] = rounded((usage(leader(&cluster)?).cpu_s - before.cpu_s) / period.as_secs_f64());
    }
    if args.snapshots + args.failovers > 0 {
        let credentials = keys.as_ref().map(|keys| keys.framework.clone());
        let mut probe = match owner {
            Some(owner) => owner,
            None => Launcher::connect(&masters, credentials, "probe", PROBE_OFFERS).await?,
        };
        probe.idle(PROBE_TIME).await?;
        if args.snapshots > 0 {
            result["snapshot"] = snapshots(args.snapshots, leader(&cluster)?, &mut probe).await?;
        }
        result["memory"]["peak_mib"] = (usage(leader(&cluster)?).peak_kib >> 10).into();
        if args.failovers > 0 {
            result["failover"] =
                failovers(&args, &mut cluster, &mut fleet, keys.as_ref(), &mut probe).await?;
        }
    }
    if let Some(ended) = retired.try_join_next() {
        ended??;
    }
    result["disk_mib"] = (bytes_below(&leader(&cluster)?.dir) >> 20).into();
    println!("{result}");
    Ok(())
}

/// Launches all tasks. The frameworks stay connected, in `retired`; that of services is returned.
async fn launch(
    args: &Args,
    cluster: &Cluster,
    fleet: &Fleet,
    keys: Option<&Keys>,
    retired: &mut JoinSet<Result<(), Failure>>,
) -> Result<(Value, Option<Launcher>), Failure> {
    let (leader, services, mut owner) = (leader(cluster)?, args.services, None);
    let cpu = || [usage(leader).cpu_s, cluster.masters.iter().map(|it| usage(it).cpu_s).sum()];
    let (before, load, begun) = (cpu(), load_cpu_s(fleet), Instant::now());
    let mut running = JoinSet::new();
    for n in 0..args.frameworks {
        let (masters, credentials) = (cluster.addresses(), keys.map(|keys| keys.framework.clone()));
        let job = Job {
            tasks: (args.tasks + n) / args.frameworks,
            per_accept: args.per_accept,
            in_flight: args.in_flight.div_ceil(args.frameworks),
            finish: args.finish,
        };
        running.spawn(async move {
            let mut launcher = if services {
                Launcher::of_services(&masters, credentials).await?
            } else {
                Launcher::connect(&masters, credentials, &format!("load-{n}"), usize::MAX).await?
            };
            let times = launcher.run(job).await?;
            Ok::<_, Failure>((launcher, times))
        });
    }
    let mut times = Vec::with_capacity(args.tasks);
    while let Some(done) = running.join_next().await {
        let (launcher, own_times) = done??;
        times.extend(own_times);
        if services {
            owner = Some(launcher);
        } else {
            retired.spawn(launcher.retire());
        }
    }
    let seconds = begun.elapsed().as_secs_f64();
    // The last acknowledgements and declines belong to the cost.
    until_quiet(leader).await?;
    let after = cpu();
    let [leader_s, masters_s] = [0, 1].map(|n| after[n] - before[n]);
    let [load_s, busiest_s] = load_cpu_s_since(&load, fleet);
    let result = json!({
        "per_s": (args.tasks as f64 / seconds).round(),
        "per_cpu_s": (args.tasks as f64 / leader_s).round(),
        "per_cpu_s_of_all_masters": (args.tasks as f64 / masters_s).round(),
        "leader_cpu_s": rounded(leader_s),
        "load_cpu_s": rounded(load_s),
        "busiest_load_process_cpu_s": rounded(busiest_s),
        "latency_ms": percentiles(&mut times),
    });
    Ok((result, owner))
}

/// Times single launches while the leader takes snapshots, and between them.
async fn snapshots(rounds: usize, leader: &Daemon, probe: &mut Launcher) -> Result<Value, Failure> {
    let count = |line: &str| leader.log_text().matches(line).count();
    let (mut quiet, mut during, mut seconds) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let begun = Instant::now();
        quiet.extend(time_launches(probe, || begun.elapsed() > PROBE_TIME).await?);
        // A snapshot is due when the log has grown enough.
        let started = count(SNAPSHOT_STARTED);
        while count(SNAPSHOT_STARTED) == started {
            let filler = StateWrite::put("filler", vec![0; STATE_VALUE_BYTES_MAX], Expect::Any);
            probe.handle.put_state(vec![filler]).await?;
        }
        let begun = Instant::now();
        during.extend(time_launches(probe, || count(SNAPSHOT_STORED) > started).await?);
        seconds.push(begun.elapsed().as_secs_f64());
        probe.idle(PROBE_TIME).await?;
    }
    Ok(json!({
        "seconds": rounded(percentile(&mut seconds, 0.5)),
        "p99_ratio": rounded(percentile(&mut during, 0.99) / percentile(&mut quiet, 0.99)),
        "latency_ms": percentiles(&mut during),
        "latency_ms_otherwise": percentiles(&mut quiet),
    }))
}

async fn time_launches(probe: &mut Launcher, is_over: impl Fn() -> bool) -> Result<Vec<f64>, Failure> {
    let mut times = Vec::new();
    loop {
        times.extend(probe.run(Job { tasks: 1, per_accept: 1, in_flight: 1, finish: true }).await?);
        probe.idle(PROBE_PAUSE).await?;
        if is_over() {
            return Ok(times);
        }
    }
}

/// Kills the leader, and times the first offer of the next one and the return of the last agent.
async fn failovers(
    args: &Args,
    cluster: &mut Cluster,
    fleet: &mut Fleet,
    keys: Option<&Keys>,
    probe: &mut Launcher,
) -> Result<Value, Failure> {
    let mut results: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    let is_alone = cluster.masters.len() == 1;
    for round in 1..=args.failovers {
        let old = leader_index(cluster)?;
        let mut counters = Vec::new();
        for (_, master) in cluster.masters.iter().enumerate().filter(|(n, _)| *n != old) {
            if let Some(keys) = keys {
                counters.push(Handshakes::from_now(&master.address, &keys.token).await?);
            }
        }
        if args.services {
            probe.hold(PROBE_OFFERS).await?;
            probe.idle(PROBE_TIME).await?;
            for _ in 0..DEPLOYED {
                probe.idle(DEPLOY_PAUSE).await?;
                probe.run(Job { tasks: 1, per_accept: 1, in_flight: 1, finish: false }).await?;
            }
        }
        let exchanges = fleet.exchanges();
        let mut masters_s: Vec<f64> = cluster.masters.iter().map(|master| usage(master).cpu_s).collect();
        let (term, load, begun) = (fleet.term(), load_cpu_s(fleet), Instant::now());
        cluster.masters[old].kill();
        if is_alone {
            cluster.masters[old].start();
            masters_s[old] = 0.0;
        }
        let (offered, first_offer) = oneshot::channel();
        let framework = async {
            probe.offered_again().await?;
            let _ = offered.send(begun.elapsed());
            probe.idle(Duration::MAX).await
        };
        let measure = async {
            fleet.welcomed_after(term).await?;
            let (back, new) = (begun.elapsed(), leader_index(cluster)?);
            let leader_s = usage(&cluster.masters[new]).cpu_s - masters_s[new];
            let [load_s, busiest_s] = load_cpu_s_since(&load, fleet);
            let mut note = |name, value| results.entry(name).or_default().push(value);
            note("all_agents_back_ms", back.as_secs_f64() * 1e3);
            note("leader_cpu_s", leader_s);
            note("load_cpu_s", load_s);
            note("busiest_load_process_cpu_s", busiest_s);
            let mut is_current = true;
            if args.services {
                let tables =
                    tokio::time::timeout(TABLES_LIMIT, fleet.resolving(args.tasks + round * DEPLOYED)).await;
                is_current = tables.ok().transpose()?.is_some();
                note(
                    if is_current { "tables_current_ms" } else { "tables_not_current_after_ms" },
                    begun.elapsed().as_secs_f64() * 1e3,
                );
                note("leader_cpu_s_with_tables", usage(&cluster.masters[new]).cpu_s - masters_s[new]);
            }
            for (n, name) in ["whole_tables", "new_streams"].into_iter().enumerate() {
                note(name, (fleet.exchanges()[n] - exchanges[n]) as f64);
            }
            let offered = tokio::time::timeout(QUIET_LIMIT, first_offer).await;
            note(
                "first_offer_ms",
                offered.map_err(|_| "all agents were back, but no offer was made")??.as_secs_f64() * 1e3,
            );
            if !is_current {
                return Ok(false);
            }
            until_quiet(&cluster.masters[new]).await?;
            let mut handshakes = None;
            for counter in counters {
                *handshakes.get_or_insert(0) += counter.count().await?.iter().sum::<u64>();
            }
            handshakes.into_iter().for_each(|count| note("handshakes", count as f64));
            if !is_alone && round < args.failovers {
                cluster.masters[old].start();
                // It replays its log and accepts every agent's connection, which would slow the next failover down.
                fleet.prepared().await?;
                until_quiet(&cluster.masters[old]).await?;
            }
            Ok::<_, Failure>(true)
        };
        tokio::select! {
            ended = framework => ended?,
            measured = measure => if !measured? { break },
        }
    }
    Ok(results.iter_mut().map(|(name, values)| (*name, percentiles(values))).collect())
}

/// The CPU time of each process of the load generator. This one runs the frameworks.
fn load_cpu_s(fleet: &Fleet) -> Vec<f64> {
    let own = Usage::of(nix::unistd::getpid().as_raw()).cpu_s;
    fleet.cpu_s().into_iter().chain([own]).collect()
}

/// Of all processes together, and of the busiest.
fn load_cpu_s_since(before: &[f64], fleet: &Fleet) -> [f64; 2] {
    let used = load_cpu_s(fleet).into_iter().zip(before).map(|(after, before)| after - before);
    used.fold([0.0; 2], |[sum, most], used| [sum + used, most.max(used)])
}

async fn until_quiet(master: &Daemon) -> Result<(), Failure> {
    let deadline = Instant::now() + QUIET_LIMIT;
    let connections = std::fs::read_dir(format!("/proc/{}/fd", master.pid()))?.count();
    let quiet_cpus = QUIET_CPUS + CPUS_PER_CONNECTION * connections as f64;
    while Instant::now() < deadline {
        let before = usage(master).cpu_s;
        tokio::time::sleep(QUIET_TIME).await;
        if usage(master).cpu_s - before < quiet_cpus * QUIET_TIME.as_secs_f64() {
            return Ok(());
        }
    }
    Err(format!("a master is still busy after {QUIET_LIMIT:?}").into())
}

/// Read from the logs, because asking would cost the leader CPU time.
fn leader_index(cluster: &Cluster) -> Result<usize, Failure> {
    let elected = |master: &Daemon| {
        let text = master.log_text();
        // A line starts with its time.
        text.lines().rfind(|line| line.contains("this master is the leader")).map(str::to_owned)
    };
    let latest =
        cluster.masters.iter().enumerate().filter_map(|(n, master)| Some((elected(master)?, n))).max();
    Ok(latest.ok_or("no master has led")?.1)
}

fn leader(cluster: &Cluster) -> Result<&Daemon, Failure> {
    Ok(&cluster.masters[leader_index(cluster)?])
}

fn usage(master: &Daemon) -> Usage {
    Usage::of(master.pid().as_raw())
}

fn bytes_below(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_below(&entry.path())).sum(),
        Err(_) => std::fs::metadata(path).map_or(0, |metadata| metadata.len()),
    }
}

fn percentiles(values: &mut [f64]) -> Value {
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|fraction| rounded(percentile(values, fraction)));
    json!({ "p50": p50, "p99": p99, "max": max, "of": values.len() })
}

fn rounded(value: f64) -> Value {
    ((value * 1e3).round() / 1e3).into()
}
