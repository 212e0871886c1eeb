//! `cargo xtask bench sharing`: a compressed day of a web service, a cache and a batch backlog on one agent with two CPUs.
//!
//! The web role is guaranteed enough for two nginx instances, but runs the second only by day. Batch has no guarantee: it
//! borrows what is unallocated until it is preempted, and uses what is allocated but idle until it is evicted.

mod chart;
mod traffic;

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::cluster::{Cluster, Programs, Shape, Which, free_ports};
use super::{Medians, commit, go_on, http, look, tell};
use crate::process::{self, Background, Read};
use crate::workspace;
use traffic::{Traffic, percentile};

const CPUS: usize = 2;
const WAIT_LIMIT: Duration = Duration::from_secs(30);
/// The hours in which the second nginx instance runs.
const DAYTIME: std::ops::Range<usize> = 8..19;
/// The CPUs that the web requests cost at night and at the peak.
const WEB_CPUS: (f64, f64) = (0.08, 0.9);
const CACHE_REQUESTS_PER_S: f64 = 1_000.0;
/// Periods are compressed like the day.
const MASTER_FLAGS: &str = "--preemption-notice-ms 200";
const AGENT_FLAGS: &str = "--oversubscribe --oversubscribe-window 3s";
const BATCH: &str = "--role batch --revocable --retries 100 --array 1-5000 --cpus 0.25 --mem 32MiB";
/// A fixed amount of work, about half a CPU second.
const JOB: &str = r#"awk 'BEGIN { for (i = 0; i < 2e7; i++) s += i; print "job-finished" }'"#;
/// Compressing a page of 60 kB makes a request expensive for the server, and cheap for the client on the same CPUs.
const NGINX: &str = r#"seq 12000 > page.txt; echo "daemon off; master_process off; pid nginx.pid; events {} http {
    access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
    gzip on; gzip_types *; gzip_comp_level 6; gzip_http_version 1.0; server { listen LISTEN; root .; } }" > nginx.conf
    PATH=$PATH:/usr/sbin exec nginx -e stderr -p "$PWD" -c nginx.conf"#;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    which: Which,
    /// Seconds per hour of the day.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(2..=3_600))]
    hour: u64,
    /// Rounds at the peak load, each with one period beside batch and one alone.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Where the chart is written [default: target/sharing.svg]
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
}

/// What was measured in one hour of the day.
#[derive(Default)]
struct Hour {
    /// The mean CPUs that web, cache and batch used.
    cpus: [f64; 3],
    /// Batch jobs that finished, were preempted, and were evicted.
    jobs: [usize; 3],
    web_p99_ms: f64,
}

/// The cluster with its three workloads.
struct Site<'a> {
    cluster: &'a Cluster,
    web: [SocketAddr; 2],
    traffic: Traffic,
    /// The CPU time of one web request.
    request_s: f64,
}

pub(super) fn run(args: &Args) -> Result<bool> {
    for (tool, package) in [("nginx", "nginx"), ("redis-server", "redis-server"), ("awk", "mawk")] {
        let is_installed =
            ["/usr/bin", "/usr/sbin", "/usr/local/bin"].iter().any(|dir| Path::new(dir).join(tool).exists());
        ensure!(is_installed, "{tool} is not installed: run `apt-get install {package}`");
    }
    let programs = Programs::find(&args.which)?;
    use_two_cpus()?;
    let load_before = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let shape = Shape { masters: 1, containerizer: "linux", resources: "cpus:2;mem:2GiB" };
    let cluster = Cluster::start_with(&programs, &shape, MASTER_FLAGS, AGENT_FLAGS)?;
    let logs = || format!("logs: {}", cluster.dir().display());
    let (day, latency) = measure(&cluster, args).with_context(logs)?;
    cluster.stop()?;

    let mean = |of: fn(&Hour) -> f64| round(day.iter().map(of).sum::<f64>() / (day.len() * CPUS) as f64);
    let jobs = |kind: usize| day.iter().map(|hour| hour.jobs[kind]).sum::<usize>();
    tell(&json!({
        "bench": "sharing", "result": "day", "commit": commit(), "profile": programs.profile, "hour_s": args.hour,
        "utilization": mean(|hour| hour.cpus.iter().sum()),
        "utilization_by_services": mean(|hour| hour.cpus[0] + hour.cpus[1]),
        "jobs_finished": jobs(0), "jobs_preempted": jobs(1), "jobs_evicted": jobs(2),
        "load_before": load_before.split(' ').next(),
    }));
    tell(&latency);
    let path = args.chart.clone().unwrap_or_else(|| workspace::target().join("sharing.svg"));
    fs::write(&path, chart::svg(&day)).with_context(|| format!("write {}", path.display()))?;
    Ok(true)
}

/// Restricts this process, and so the whole cluster, to as many CPUs as the agent offers.
fn use_two_cpus() -> Result<()> {
    let allowed = sched_getaffinity(Pid::this()).context("read the CPU affinity")?;
    let first: Vec<usize> =
        (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)).take(CPUS).collect();
    ensure!(first.len() == CPUS, "this benchmark needs {CPUS} CPUs");
    let mut set = CpuSet::new();
    first.into_iter().try_for_each(|cpu| set.set(cpu))?;
    sched_setaffinity(Pid::this(), &set).context("set the CPU affinity")
}

fn measure(cluster: &Cluster, args: &Args) -> Result<(Vec<Hour>, Value)> {
    // A guarantee is refused until the agent has registered.
    for role in ["web --guarantee cpus:1.5;mem:256MiB", "cache --guarantee cpus:0.25;mem:256MiB"] {
        process::until(&format!("`role set {role}`"), WAIT_LIMIT, || {
            Ok(process::text(cluster.proffer(&format!("role set {role}")), WAIT_LIMIT, Read::Both)?
                .0
                .ok()
                .then_some(()))
        })?;
    }
    let port = free_ports()?;
    let [first, second, cache] = [0, 1, 2].map(|n| SocketAddr::from(([127, 0, 0, 1], port + n)));
    let redis = format!("exec redis-server --bind 127.0.0.1 --port {} --save ''", cache.port());
    let _cache = start(cluster, "cache", "--role cache --cpus 0.25 --mem 256MiB", &redis)?;
    let _web = start_web(cluster, "web-1", first)?;
    for address in [cache, first] {
        process::until("nginx and Redis", WAIT_LIMIT, || Ok(TcpStream::connect(address).ok()))?;
    }
    let request_s = request_cost(cluster, first)?;
    let cache_traffic = Traffic::start(traffic::redis, 2);
    cache_traffic.set(&[cache], CACHE_REQUESTS_PER_S);
    let site = Site { cluster, web: [first, second], traffic: Traffic::start(traffic::http, 8), request_s };
    let day = site.day(Duration::from_secs(args.hour))?;
    let latency = site.latency(args.rounds)?;
    ensure!(cache_traffic.take().1 == 0, "requests to Redis failed");
    Ok((day, latency))
}

/// A `proffer run`. Dropping it kills its tasks.
struct Run(Background);

impl Drop for Run {
    fn drop(&mut self) {
        self.0.stop(WAIT_LIMIT);
    }
}

fn start(cluster: &Cluster, name: &str, flags: &str, script: &str) -> Result<Run> {
    let mut command = cluster.proffer(&format!("run --name {name} {flags} sh -c"));
    command.arg(script);
    Background::start(command, &cluster.dir().join(format!("{name}.log"))).map(Run)
}

fn start_web(cluster: &Cluster, name: &str, address: SocketAddr) -> Result<Run> {
    start(
        cluster,
        name,
        "--role web --cpus 0.75 --mem 128MiB",
        &NGINX.replace("LISTEN", &address.to_string()),
    )
}

/// Measures the CPU time of a request, so that the load is the same part of any machine.
fn request_cost(cluster: &Cluster, web: SocketAddr) -> Result<f64> {
    const REQUESTS: u32 = 400;
    let mut meter = CpuMeter::default();
    meter.read(cluster);
    (0..REQUESTS).try_for_each(|_| traffic::http(web, &mut None)).context("request a page from nginx")?;
    let used = meter.read(cluster)[0];
    ensure!(used > 0.0, "nginx used no measurable CPU time");
    Ok(used / f64::from(REQUESTS))
}

/// The CPUs that the web load costs at a time of day: flat at night, with a peak at 13:30.
fn web_cpus(hour: f64) -> f64 {
    let daylight = ((hour - 5.5) / 16.0).clamp(0.0, 1.0);
    WEB_CPUS.0 + (WEB_CPUS.1 - WEB_CPUS.0) * (daylight * std::f64::consts::PI).sin().powi(2)
}

impl Site<'_> {
    /// Sends requests that cost so many CPUs to the first `instances`.
    fn load(&self, instances: usize, cpus: f64) {
        self.traffic.set(&self.web[..instances], cpus / self.request_s);
    }

    fn day(&self, length: Duration) -> Result<Vec<Hour>> {
        let _batch = start(self.cluster, "batch", BATCH, JOB)?;
        // The night before: the agent needs a window of measurements.
        self.load(1, WEB_CPUS.0);
        std::thread::sleep(Duration::from_secs(6));
        let (mut meter, mut second, mut instances) = (CpuMeter::default(), None, 1);
        meter.read(self.cluster);
        self.traffic.take();
        let mut jobs_before = self.jobs();
        let mut day = Vec::new();
        for hour in 0..24 {
            let begun = Instant::now();
            if hour == DAYTIME.start {
                second = Some(start_web(self.cluster, "web-2", self.web[1])?);
            }
            while begun.elapsed() < length {
                go_on()?;
                if instances == 1 && DAYTIME.contains(&hour) && TcpStream::connect(self.web[1]).is_ok() {
                    instances = 2;
                    tell(&json!({"bench": "sharing", "result": "scale_up", "hour": hour, "s": round(
                        (length * (hour - DAYTIME.start) as u32 + begun.elapsed()).as_secs_f64()
                    )}));
                }
                let time = hour as f64 + begun.elapsed().div_duration_f64(length);
                // The second instance is drained before it is killed.
                self.load(if time > DAYTIME.end as f64 - 0.2 { 1 } else { instances }, web_cpus(time));
                std::thread::sleep(Duration::from_millis(50));
            }
            let seconds = begun.elapsed().as_secs_f64();
            let cpus = meter.read(self.cluster).map(|used| used / seconds);
            let (mut latencies, failed) = self.traffic.take();
            let jobs_now = self.jobs();
            let jobs = std::array::from_fn(|kind| jobs_now[kind] - jobs_before[kind]);
            jobs_before = jobs_now;
            let web_p99_ms = percentile(&mut latencies, 99);
            tell(&json!({
                "bench": "sharing", "result": "hour", "hour": hour,
                "utilization": round(cpus.iter().sum::<f64>() / CPUS as f64),
                "cpus": {"web": round(cpus[0]), "cache": round(cpus[1]), "batch": round(cpus[2])},
                "jobs_finished": jobs[0], "jobs_preempted": jobs[1], "jobs_evicted": jobs[2],
                "web_requests": latencies.len(), "web_failed": failed, "web_p99_ms": round(web_p99_ms),
            }));
            day.push(Hour { cpus, jobs, web_p99_ms });
            if hour + 1 == DAYTIME.end {
                drop(second.take());
            }
        }
        ensure!(instances == 2, "the second nginx instance never started");
        Ok(day)
    }

    /// Batch jobs that have finished, been preempted and been evicted so far, from the output of `proffer run`.
    fn jobs(&self) -> [usize; 3] {
        let log = fs::read_to_string(self.cluster.dir().join("batch.log")).unwrap_or_default();
        ["job-finished", "preempted", "evicted"].map(|word| {
            let counts =
                |line: &&str| line.contains(word) && (word == "job-finished" || line.contains("; retry "));
            log.lines().filter(counts).count()
        })
    }

    /// The web latency at the peak load, in alternating periods with and without batch.
    fn latency(&self, rounds: u32) -> Result<Value> {
        const PERIOD: Duration = Duration::from_secs(3);
        let _second = start_web(self.cluster, "web-2", self.web[1])?;
        process::until("the second nginx", WAIT_LIMIT, || Ok(TcpStream::connect(self.web[1]).ok()))?;
        self.load(2, WEB_CPUS.1);
        // Until the estimate reflects this load.
        std::thread::sleep(Duration::from_secs(5));
        let (mut per_round, mut all, mut failed) = (Medians::default(), BTreeMap::<_, Vec<f64>>::new(), 0);
        let mut meter = CpuMeter::default();
        for _ in 0..rounds {
            for side in ["beside_batch", "alone"] {
                go_on()?;
                let batch =
                    (side != "alone").then(|| start(self.cluster, "batch", BATCH, JOB)).transpose()?;
                process::until("batch to start or stop", WAIT_LIMIT, || {
                    Ok(((self.batch_tasks()? > 0) == batch.is_some()).then_some(()))
                })?;
                meter.read(self.cluster);
                self.traffic.take();
                std::thread::sleep(PERIOD);
                let (mut latencies, errors) = self.traffic.take();
                failed += errors;
                per_round.note(&format!("{side}_p99_ms"), percentile(&mut latencies, 99));
                per_round
                    .note(&format!("{side}_batch_cpus"), meter.read(self.cluster)[2] / PERIOD.as_secs_f64());
                all.entry(side).or_default().extend(latencies);
            }
        }
        self.load(0, 0.0);
        let mut summary = |side| {
            let list = all.entry(side).or_default();
            json!({"requests": list.len(), "p50_ms": round(percentile(list, 50)), "p99_ms": round(percentile(list, 99))})
        };
        Ok(json!({
            "bench": "sharing", "result": "web_latency", "beside_batch": summary("beside_batch"), "alone": summary("alone"),
            "rounds": per_round.json(), "failed": failed, "requests_per_s": (WEB_CPUS.1 / self.request_s).round(),
            "realtime_client": self.traffic.is_realtime(),
        }))
    }

    /// The live tasks besides nginx and Redis.
    fn batch_tasks(&self) -> Result<u64> {
        let agents = http::get(self.cluster.addresses.parse()?, "/api/v1/agents", WAIT_LIMIT)?;
        Ok(agents["agents"][0]["live_tasks"].as_u64().context("the agent is listed")?.saturating_sub(3))
    }
}

/// Attributes CPU time to web, cache and batch. Each `proffer run` has a supervisor, whose process tree has all of it.
#[derive(Default)]
struct CpuMeter {
    /// By supervisor: its workload, and its CPU seconds at the last reading.
    trees: BTreeMap<u32, (usize, f64)>,
}

impl CpuMeter {
    /// CPU seconds since the last reading.
    fn read(&mut self, cluster: &Cluster) -> [f64; 3] {
        let parents: Vec<(u32, u32)> =
            look::pids().into_iter().filter_map(|pid| Some((pid, look::parent(pid)?))).collect();
        let mut used = [0.0; 3];
        for supervisor in cluster.supervisors() {
            let mut tree = vec![supervisor];
            let mut next = 0;
            while let Some(&parent) = tree.get(next) {
                tree.extend(parents.iter().filter(|(_, of)| *of == parent).map(|(pid, _)| *pid));
                next += 1;
            }
            let (workload, before) = self.trees.entry(supervisor).or_insert((2, 0.0));
            let runs = |name: &&str| tree.iter().any(|pid| look::command_line(*pid).starts_with(*name));
            *workload = ["nginx", "redis-server"].iter().position(runs).unwrap_or(*workload);
            let now = look::cpu_ms(&tree).values().sum::<f64>() / 1_000.0;
            used[*workload] += (now - *before).max(0.0);
            *before = now.max(*before);
        }
        used
    }
}

fn round(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}
