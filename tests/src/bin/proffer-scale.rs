//! Measures a master with many agents that only pretend to run tasks, with and without dashboards and reads of `/state`:
//! `proffer-scale [--agents N] [--tasks N] [--dashboards N]`. The master is the one that was built beside this. Prints one
//! JSON object per figure.

#![allow(clippy::print_stdout, reason = "figures are printed")]

use std::time::{Duration, Instant};

use clap::Parser;
use proffer_tests::cluster::{Cluster, Failure, Options as ClusterOptions, open_many_files};
use proffer_tests::load::{Fleet, Job, Launcher, Shape, Usage, percentile, serve_if_started_by_fleet};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Launches that are timed in each round, and rounds of each kind.
const TIMED: usize = 60;
const ROUNDS: usize = 5;
const PAGES: [&str; 12] = [
    "/ui",
    "/ui/agents",
    "/ui/agents?view=table",
    "/ui/tasks",
    "/ui/tasks?q=task-77",
    "/ui/frameworks",
    "/ui/roles",
    "/ui/events",
    "/ui/masters",
    "/state",
    "/state-summary",
    "/metrics/snapshot",
];

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, default_value_t = 5_000)]
    agents: usize,
    #[arg(long, default_value_t = 100_000)]
    tasks: usize,
    #[arg(long, default_value_t = 10)]
    dashboards: usize,
}

fn main() -> Result<(), Failure> {
    serve_if_started_by_fleet();
    run(Args::parse())
}

#[tokio::main]
async fn run(args: Args) -> Result<(), Failure> {
    // Each agent and each dashboard needs a stream, here and in the master.
    open_many_files()?;
    let mut cluster = Cluster::prepare(&ClusterOptions { agents: 0, ..ClusterOptions::default() });
    cluster.masters[0].start();
    cluster.leader().await;
    let (master, pid) = (cluster.masters[0].address.clone(), cluster.masters[0].pid().as_raw());
    measure(&args, &master, pid).await
}

async fn measure(args: &Args, master: &str, pid: i32) -> Result<(), Failure> {
    let begun = Instant::now();
    let masters = [master.to_owned()];
    let _fleet = Fleet::start(&masters, Shape::new(args.agents), None).await?;
    figure("agents", json!({ "agents": args.agents, "seconds": begun.elapsed().as_secs_f64() }));

    let mut framework = Launcher::connect(&masters, None, "scale", usize::MAX).await?;
    let begun = Instant::now();
    framework.run(Job { tasks: args.tasks, per_accept: 20, in_flight: 1, finish: false }).await?;
    figure("tasks", json!({ "tasks": args.tasks, "seconds": begun.elapsed().as_secs_f64() }));
    framework.idle(Duration::from_secs(3)).await?;

    for page in PAGES {
        let mut times = Vec::new();
        let mut bytes = 0;
        for _ in 0..7 {
            let begun = Instant::now();
            bytes = get(master, page).await?;
            times.push(begun.elapsed().as_secs_f64() * 1e3);
        }
        figure("page", json!({ "page": page, "median_ms": median(&mut times), "bytes": bytes }));
    }

    // In turn, so that whatever else the machine does hits both alike.
    let closed_memory = Usage::of(pid).rss_kib;
    let (mut closed, mut open) = (Vec::new(), Vec::new());
    let (mut open_memory, mut polled) = (0, Vec::new());
    for _ in 0..ROUNDS {
        closed.push(latency(&mut framework).await?);
        let watched = ["%2Fui", "%2Fui%2Fagents", "%2Fui%2Ftasks", "%2Fui%2Fframeworks", "%2Fui%2Fevents"];
        let streams = (0..args.dashboards).map(|n| {
            let (master, page) = (master.to_owned(), watched[n % watched.len()]);
            tokio::spawn(async move { get(&master, &format!("/ui/stream?page={page}")).await })
        });
        let streams: Vec<_> = streams.collect();
        framework.idle(Duration::from_secs(2)).await?;
        open.push(latency(&mut framework).await?);
        open_memory = open_memory.max(Usage::of(pid).rss_kib);
        streams.iter().for_each(tokio::task::JoinHandle::abort);
        let address = master.to_owned();
        let poller = tokio::spawn(async move { while get(&address, "/state").await.is_ok() {} });
        polled.push(latency(&mut framework).await?);
        poller.abort();
        framework.idle(Duration::from_secs(1)).await?;
    }
    figure(
        "launch",
        json!({
            "median_ms": median(&mut closed),
            "median_ms_with_dashboards": median(&mut open),
            "median_ms_with_state_reads": median(&mut polled),
            "dashboards": args.dashboards,
            "master_mib": closed_memory >> 10,
            "master_mib_with_dashboards": open_memory >> 10,
        }),
    );
    Ok(())
}

fn figure(name: &str, value: serde_json::Value) {
    println!("{}", json!({ "figure": name, "value": value }));
}

fn median(values: &mut [f64]) -> f64 {
    percentile(values, 0.5)
}

/// The median time from a single launch until its task is seen running (milliseconds).
async fn latency(framework: &mut Launcher) -> Result<f64, Failure> {
    let mut times = Vec::with_capacity(TIMED);
    for _ in 0..TIMED {
        times.extend(framework.run(Job { tasks: 1, per_accept: 1, in_flight: 1, finish: false }).await?);
        // Spread over several reads of a page.
        framework.idle(Duration::from_millis(10)).await?;
    }
    Ok(median(&mut times))
}

/// Reads what is at a path to its end; returns its length.
async fn get(master: &str, path: &str) -> Result<usize, Failure> {
    let mut stream = TcpStream::connect(master).await?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: {master}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let (mut buffer, mut bytes) = (vec![0; 64 << 10], 0);
    loop {
        match stream.read(&mut buffer).await? {
            0 => return Ok(bytes),
            read => bytes += read,
        }
    }
}
