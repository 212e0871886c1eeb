//! Compares the launch rate of the Mesos JSON API with that of gRPC, in alternating rounds on the same cluster. It uses the
//! binaries in its own directory, and prints one JSON object per kind of agent. See `cargo xtask bench mesos --help`.

#![allow(clippy::print_stdout, reason = "results are printed")]

use std::time::{Duration, Instant};

use clap::Parser;
use proffer_tests::cluster::rate::{TASK_CPUS_MILLI, summary, through_grpc};
use proffer_tests::cluster::{Cluster, Failure, Identity, Options, PlayedAgent, mesos};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const LIMIT: Duration = Duration::from_secs(300);
const SIMULATED_AGENTS: usize = 10;

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, default_value_t = 500)]
    tasks: usize,
    #[arg(long, default_value_t = 5_000)]
    simulated_tasks: usize,
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    connections: u16,
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    // Dropping the measurement stops its cluster and removes its files.
    tokio::select! {
        result = Box::pin(measure(Args::parse())) => result,
        _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
    }
}

async fn measure(args: Args) -> Result<(), Failure> {
    let containerizer = if rustix::process::geteuid().is_root() { "linux" } else { "process" };
    for (agents, tasks) in [(1, args.tasks), (0, args.simulated_tasks)] {
        let cluster = Cluster::start(Options { agents, containerizer, ..Options::default() }).await;
        let master = &cluster.masters[0].address;
        let mut simulated = JoinSet::new();
        for n in 0..if agents == 0 { SIMULATED_AGENTS } else { 0 } {
            let mut me = Identity::new(n);
            let mut agent = PlayedAgent::open(master, None, &mut me).await?;
            simulated.spawn(async move { agent.run(&mut me, |_| ()).await });
        }
        let (mut grpc, mut json) = (Vec::new(), Vec::new());
        for _ in 0..args.rounds {
            grpc.push(tasks as f64 / through_grpc(master, tasks, 1).await?.as_secs_f64());
            cluster.all_free(LIMIT).await;
            json.push(tasks as f64 / through_json(master, tasks, args.connections).await?.as_secs_f64());
            cluster.all_free(LIMIT).await;
        }
        let ratios = json.iter().zip(&grpc).map(|(json, grpc)| json / grpc).collect();
        let result = json!({
            "bench": "mesos", "agents": if agents == 0 { "simulated" } else { containerizer }, "tasks": tasks,
            "connections": args.connections, "debug_build": cfg!(debug_assertions),
            "grpc_per_s": summary(grpc), "json_per_s": summary(json), "ratio": summary(ratios),
        });
        println!("{result}");
    }
    Ok(())
}

/// The time from subscribing until all tasks have finished and every status is acknowledged, one per request.
async fn through_json(master: &str, tasks: usize, connections: u16) -> Result<Duration, Failure> {
    let begun = Instant::now();
    let mut framework = mesos::Scheduler::subscribe(master, json!({})).await;
    let (mut workers, mut queues) = (JoinSet::new(), Vec::new());
    for _ in 0..connections {
        let (queue, mut statuses) = mpsc::unbounded_channel::<Value>();
        let mut caller = framework.caller.another(master).await;
        workers.spawn(async move {
            while let Some(status) = statuses.recv().await {
                caller.acknowledge(&status).await;
            }
        });
        queues.push(queue);
    }
    let (mut launched, mut finished, mut updates) = (0, 0, 0);
    while finished < tasks {
        if !framework.step().await {
            return Err("the stream ended".into());
        }
        while let Some(offer) = framework.offers.pop_front() {
            let cpus = offer["resources"].as_array().into_iter().flatten().find(|of| of["name"] == "cpus");
            let cpus = cpus.and_then(|cpus| cpus["scalar"]["value"].as_f64()).unwrap_or_default();
            let count = usize::try_from((cpus * 1e3).round() as u64 / TASK_CPUS_MILLI)?.min(tasks - launched);
            if count > 0 {
                let tasks: Vec<Value> =
                    (launched..launched + count).map(|n| mesos::task(&format!("t{n}"), "true")).collect();
                framework.caller.tell("ACCEPT", mesos::accept(&offer, &[mesos::launch(&tasks)])).await;
                launched += count;
            }
        }
        for mut event in framework.events.drain(..) {
            let status = event["update"]["status"].take();
            match status["state"].as_str() {
                Some("TASK_FINISHED") => finished += 1,
                Some("TASK_STARTING" | "TASK_RUNNING") => {}
                _ => return Err(format!("unexpected: {event} {status}").into()),
            }
            updates += 1;
            queues[updates % queues.len()].send(status)?;
        }
    }
    drop(queues);
    workers.join_all().await;
    let took = begun.elapsed();
    framework.teardown().await;
    Ok(took)
}
