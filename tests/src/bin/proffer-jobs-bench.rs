//! Measures jobs on simulated agents. It uses the binaries in its own directory, and prints one JSON object per result.
//! See `cargo xtask bench jobs --help`.

#![allow(clippy::print_stdout, reason = "results are printed")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::Parser;
use proffer_client::AdminClient;
use proffer_client::api::Request;
use proffer_tests::cluster::rate::{summary, through_grpc};
use proffer_tests::cluster::{Cluster, Failure, Identity, Options, PlayedAgent, open_many_files, until};
use proffer_types::event::AgentOrder;
use serde_json::{Value, json};
use tokio::task::JoinSet;

const LIMIT: Duration = Duration::from_secs(600);
const DEFINITIONS_AT_ONCE: usize = 16;

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, default_value_t = 100_000)]
    tasks: usize,
    #[arg(long, default_value_t = 5_000)]
    schedules: u64,
    #[arg(long, default_value_t = 250)]
    agents: usize,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
}

/// The launches that the agents have received.
#[derive(Default)]
struct Launches {
    count: AtomicU64,
    last_ms: AtomicU64,
}

fn wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    open_many_files()?;
    // Dropping the measurement stops its cluster and removes its files.
    tokio::select! {
        result = Box::pin(measure(Args::parse())) => result,
        _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
    }
}

async fn measure(args: Args) -> Result<(), Failure> {
    let mut cluster = Cluster::start(Options { agents: 0, ..Options::default() }).await;
    let (launches, mut agents) = (Arc::new(Launches::default()), JoinSet::new());
    for n in 0..args.agents {
        let (mut me, launches) = (Identity::new(n), Arc::clone(&launches));
        let mut agent = PlayedAgent::open(&cluster.masters[0].address, None, &mut me).await?;
        let count = move |order: &AgentOrder| {
            if matches!(order, AgentOrder::Launch(_)) {
                launches.last_ms.store(wall_ms(), Relaxed);
                launches.count.fetch_add(1, Relaxed);
            }
        };
        agents.spawn(async move { agent.run(&mut me, count).await });
    }
    cluster.add_services().start();
    let admin = cluster.admin().with_deadline(LIMIT);
    until("the daemon", LIMIT, async || call(&admin, "GET", "", None).await.ok()).await;
    let print = |what: &str, result: Value| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.services[0].pid()))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
        let line = json!({
            "bench": "jobs", "what": what, "agents": args.agents, "debug_build": cfg!(debug_assertions),
            "result": result, "daemon_peak_mib": peak.ok_or("no VmHWM")?.parse::<u64>()? >> 10,
        });
        println!("{line}");
        Ok::<_, Failure>(())
    };

    call(&admin, "PUT", "/array", Some(job("labels", json!({"PROFFER_ARRAY": args.tasks.to_string()}))))
        .await?;
    let (mut plain, mut array) = (Vec::new(), Vec::new());
    for _ in 0..args.rounds {
        plain.push(
            args.tasks as f64
                / through_grpc(&cluster.masters[0].address, args.tasks, args.agents).await?.as_secs_f64(),
        );
        cluster.all_free(LIMIT).await;
        array.push(args.tasks as f64 / run_array(&admin).await?.as_secs_f64());
        cluster.all_free(LIMIT).await;
    }
    let ratios = summary(array.iter().zip(&plain).map(|(array, plain)| array / plain).collect());
    let (plain, array) = (summary(plain), summary(array));
    print(
        "array",
        json!({"tasks": args.tasks, "plain_per_s": plain, "array_per_s": array, "ratio": ratios}),
    )?;

    let (before, due_ms) = (launches.count.load(Relaxed), (wall_ms() / 60_000 + 2) * 60_000);
    let defined = define_schedules(&admin, args.schedules, due_ms).await?;
    until("all runs", LIMIT, async || {
        (launches.count.load(Relaxed) - before >= args.schedules).then_some(())
    })
    .await;
    let last_ms = launches.last_ms.load(Relaxed) - due_ms;
    cluster.all_free(LIMIT).await;
    let launched = launches.count.load(Relaxed) - before;
    let (jobs, define_ms) = (args.schedules, defined.as_millis());
    print(
        "schedules",
        json!({"jobs": jobs, "define_ms": define_ms, "launches": launched, "last_launch_ms": last_ms}),
    )?;

    // Runs of ten tasks each, in 500 sizes of which none fits.
    for n in 0..args.tasks.div_ceil(200).min(500) {
        let mut job = job("labels", json!({"PROFFER_ARRAY": "10"}));
        job["run"]["cpus"] = (100 + n).into();
        call(&admin, "PUT", &format!("/waiting{n}"), Some(job)).await?;
        let path = format!("/waiting{n}/runs");
        let mut starts = JoinSet::new();
        tokio::task::LocalSet::new()
            .run_until(async {
                for _ in 0..20 {
                    let (admin, path) = (admin.clone(), path.clone());
                    starts.spawn_local(async move { call(&admin, "POST", &path, None).await });
                }
                starts.join_all().await.into_iter().try_for_each(|result| result.map(drop))
            })
            .await?;
    }
    let began = Instant::now();
    let queue = call(&admin, "GET", "", None).await?;
    let runs: u64 =
        queue["jobs"].as_array().into_iter().flatten().filter_map(|job| job["active_runs"].as_u64()).sum();
    print("waiting", json!({"runs": runs, "tasks": runs * 10, "list_ms": began.elapsed().as_millis()}))
}

/// A job whose tasks are those of the plain framework, with one more key.
fn job(key: &str, value: Value) -> Value {
    json!({"run": {"cmd": "true", "cpus": 0.1, "mem": 32}, key: value})
}

async fn call(admin: &AdminClient, method: &str, path: &str, body: Option<Value>) -> Result<Value, Failure> {
    let request = Request::new(method, &format!("/proffer/v1/jobs{path}"));
    let request = body.into_iter().fold(request, |request, body| request.with_json(body.to_string()));
    let response = admin.call_framework("marathon", request).await?;
    match response.status {
        200..300 => Ok(serde_json::from_slice(&response.body)?),
        status => {
            Err(format!("{method} {path}: {status} {}", String::from_utf8_lossy(&response.body)).into())
        }
    }
}

/// The time from the request until the run has succeeded.
async fn run_array(admin: &AdminClient) -> Result<Duration, Failure> {
    let begun = Instant::now();
    call(admin, "POST", "/array/runs", None).await?;
    let ended = async || call(admin, "GET", "/array", None).await.ok().filter(|job| job["active_runs"] == 0);
    let run = until("the end of the array", LIMIT, ended).await["last_run"].take();
    if run["status"] == "SUCCESS" { Ok(begun.elapsed()) } else { Err(run.to_string().into()) }
}

async fn define_schedules(admin: &AdminClient, count: u64, due_ms: u64) -> Result<Duration, Failure> {
    let job =
        job("schedules", json!([{"id": "hourly", "cron": format!("{} * * * *", due_ms / 60_000 % 60)}]));
    let (begun, mut calls) = (Instant::now(), JoinSet::new());
    for first in 0..DEFINITIONS_AT_ONCE as u64 {
        let (admin, job) = (admin.clone(), job.clone());
        calls.spawn(async move {
            for n in (first..count).step_by(DEFINITIONS_AT_ONCE) {
                call(&admin, "PUT", &format!("/job-{n}"), Some(job.clone())).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    calls.join_all().await.into_iter().collect::<Result<(), _>>()?;
    if wall_ms() < due_ms { Ok(begun.elapsed()) } else { Err("the jobs were not defined in time".into()) }
}
