//! Plays a trace of jobs in virtual time, on proffer's allocator and job policy and on a model of EASY backfill.
//! A second trace has no time limits, three teams with guarantees, and machines that fail. See `cargo xtask bench queue --help`.
#![allow(clippy::print_stdout, reason = "results are printed")]

mod easy;
mod real;

use clap::Parser;
use proffer_simulate::Rng;
use serde_json::json;

const AGENT_CPUS: u64 = 16;
const LOAD: f64 = 0.9;
/// The largest jobs have at least this many CPUs in all.
const LARGEST_CPUS: u64 = 16 * AGENT_CPUS;

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1_000..))]
    jobs: u32,
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(32..))]
    agents: u64,
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Times are seconds.
#[derive(Clone, Copy)]
struct Job {
    arrival: u64,
    members: u64,
    cpus: u64,
    length: u64,
    limit: u64,
}

/// Poisson arrivals. Run times are log-uniform from 1 to 120 minutes, and limits one to three times as long.
fn trace(args: &Args) -> Vec<Job> {
    let mut random = Rng(args.seed);
    let fraction = |random: &mut Rng| (random.below(1_000_000) + 1) as f64 / 1e6;
    let mut jobs = Vec::from_iter((0..args.jobs).map(|_| {
        let (members, cpus) = match random.below(100) {
            0..70 => (1, 1 << random.below(4)),
            70..87 => (1, AGENT_CPUS),
            87..97 => (2 << random.below(3), AGENT_CPUS),
            _ => (16 << random.below(2), AGENT_CPUS),
        };
        let length = (60.0 * 120_f64.powf(fraction(&mut random))) as u64;
        Job { arrival: 0, members, cpus, length, limit: length + random.below(2 * length) }
    }));
    let work: u64 = jobs.iter().map(|job| job.members * job.cpus * job.length).sum();
    let (gap, mut time) =
        (work as f64 / (LOAD * (args.agents * AGENT_CPUS) as f64) / f64::from(args.jobs), 0.0);
    for job in &mut jobs {
        time -= gap * fraction(&mut random).ln();
        job.arrival = time as u64;
    }
    jobs
}

/// Prints and returns the utilization up to the last arrival, and the 99th percentile of the largest jobs' waits.
fn report(scheduler: &str, args: &Args, jobs: &[Job], starts: &[u64]) -> (f64, f64) {
    let (end, all) = (jobs[jobs.len() - 1].arrival, || jobs.iter().zip(starts));
    let work: u64 =
        all().map(|(job, start)| job.members * job.cpus * end.saturating_sub(*start).min(job.length)).sum();
    let utilization = work as f64 / (end * args.agents * AGENT_CPUS) as f64;
    let mut waits = Vec::from_iter(
        all()
            .filter(|(job, _)| job.members * job.cpus >= LARGEST_CPUS)
            .map(|(job, start)| start - job.arrival),
    );
    waits.sort_unstable();
    let (p99, mean) = (
        waits[waits.len() * 99 / 100],
        all().map(|(job, start)| start - job.arrival).sum::<u64>() / jobs.len() as u64,
    );
    println!(
        "{}",
        json!({"bench": "queue", "scheduler": scheduler, "seed": args.seed, "jobs": args.jobs, "utilization": utilization, "largest_jobs": waits.len(), "largest_p99_wait_s": p99, "mean_wait_s": mean})
    );
    (utilization, p99 as f64)
}

fn main() {
    let args = Args::parse();
    let jobs = trace(&args);
    let model = report("easy", &args, &jobs, &easy::play(&jobs, args.agents));
    let own = report("proffer", &args, &jobs, &real::play(&jobs, args.agents, None).starts);
    println!(
        "{}",
        json!({"bench": "queue", "seed": args.seed, "utilization_ratio": own.0 / model.0, "largest_p99_wait_ratio": own.1 / model.1})
    );
    for (defaults, has_0_6_defaults) in [("0.5", false), ("0.6", true)] {
        let played = real::play(&jobs, args.agents, Some(real::Faults { seed: args.seed, has_0_6_defaults }));
        let capacity_ms = (jobs[jobs.len() - 1].arrival * 1_000 * args.agents * AGENT_CPUS) as f64;
        let waits = Vec::from_iter(jobs.iter().zip(&played.starts).map(|(job, start)| start - job.arrival));
        println!(
            "{}",
            json!({
                "bench": "queue", "trace": "faults", "defaults": defaults, "seed": args.seed, "jobs": args.jobs,
                "machine_faults": played.faults, "stalled_runs": played.stalled, "failed_runs": played.failed,
                "utilization": played.busy_cpu_ms as f64 / capacity_ms,
                "mean_wait_s": waits.iter().sum::<u64>() / waits.len() as u64, "max_wait_s": waits.iter().max(),
            })
        );
        assert!(played.stalled == 0 || !has_0_6_defaults, "runs have stalled");
    }
}
