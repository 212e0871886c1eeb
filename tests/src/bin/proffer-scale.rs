//! Measures a master with many agents that only pretend to run tasks, with and without dashboards and reads of `/state`:
//! `proffer-scale [--agents N] [--tasks N] [--dashboards N]`. The master is the one that was built beside this. Prints one
//! JSON object per figure.

#![allow(clippy::print_stdout, reason = "figures are printed")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Parser;
use proffer_client::{Event, EventStream, Handle, Launch, Operation, Options, Part, Scheduler};
use proffer_tests::cluster::{Cluster, Options as ClusterOptions, open_many_files};
use proffer_types::event::{AgentOrder, AgentReport, Hello};
use proffer_types::{
    AgentId, AgentInfo, BootId, Epoch, FrameworkInfo, Reason, RequestId, Resources, Role, Source, Status,
    TaskId, TaskLaunch, TaskSpec, TaskState,
};
use proffer_wire::agent::v1::agent_service_client::AgentServiceClient;
use proffer_wire::{from_proto, to_proto};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

/// Sessions on one connection: a master takes 256 streams.
const SESSIONS_PER_CONNECTION: usize = 200;
/// Tasks of one call.
const TASKS_PER_LAUNCH: usize = 20;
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

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Parser)]
struct Args {
    #[arg(long, default_value_t = 5_000)]
    agents: usize,
    #[arg(long, default_value_t = 100_000)]
    tasks: usize,
    #[arg(long, default_value_t = 10)]
    dashboards: usize,
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let args = Args::parse();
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
    let mut channel = None;
    let (opened, mut opening) = mpsc::channel(64);
    for n in 0..args.agents {
        if n % SESSIONS_PER_CONNECTION == 0 {
            channel = Some(Endpoint::new(format!("http://{}", master))?.connect().await?);
        }
        tokio::spawn(agent(channel.clone().ok_or("no connection")?, n, opened.clone()));
        // A master opens so many at once.
        if n >= 500 {
            opening.recv().await;
        }
    }
    for _ in 0..args.agents.min(500) {
        opening.recv().await;
    }
    figure("agents", json!({ "agents": args.agents, "seconds": begun.elapsed().as_secs_f64() }));

    let mut framework = Framework::connect(master).await?;
    let begun = Instant::now();
    let mut launched = 0;
    while launched < args.tasks {
        launched += framework.launch(TASKS_PER_LAUNCH).await?;
    }
    figure("tasks", json!({ "tasks": launched, "seconds": begun.elapsed().as_secs_f64() }));
    framework.settle(Duration::from_secs(3)).await;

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
    let closed_memory = memory(pid);
    let (mut closed, mut open) = (Vec::new(), Vec::new());
    let (mut open_memory, mut polled) = (0, Vec::new());
    for _ in 0..ROUNDS {
        closed.push(framework.latency(TIMED).await?);
        let watched = ["%2Fui", "%2Fui%2Fagents", "%2Fui%2Ftasks", "%2Fui%2Fframeworks", "%2Fui%2Fevents"];
        let streams = (0..args.dashboards).map(|n| {
            let (master, page) = (master.to_owned(), watched[n % watched.len()]);
            tokio::spawn(async move { get(&master, &format!("/ui/stream?page={page}")).await })
        });
        let streams: Vec<_> = streams.collect();
        framework.settle(Duration::from_secs(2)).await;
        open.push(framework.latency(TIMED).await?);
        open_memory = open_memory.max(memory(pid));
        streams.iter().for_each(tokio::task::JoinHandle::abort);
        let address = master.to_owned();
        let poller = tokio::spawn(async move { while get(&address, "/state").await.is_ok() {} });
        polled.push(framework.latency(TIMED).await?);
        poller.abort();
        framework.settle(Duration::from_secs(1)).await;
    }
    figure(
        "launch",
        json!({
            "median_ms": median(&mut closed),
            "median_ms_with_dashboards": median(&mut open),
            "median_ms_with_state_reads": median(&mut polled),
            "dashboards": args.dashboards,
            "master_mib": closed_memory >> 20,
            "master_mib_with_dashboards": open_memory >> 20,
        }),
    );
    Ok(())
}

fn figure(name: &str, value: serde_json::Value) {
    println!("{}", json!({ "figure": name, "value": value }));
}

fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

fn memory(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|kib| kib.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) << 10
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

/// An agent whose tasks run at once, and for ever.
async fn agent(channel: Channel, n: usize, opened: mpsc::Sender<()>) -> Result<(), Failure> {
    let (to_master, stream) = mpsc::channel(1_024);
    let mut client = AgentServiceClient::new(channel).max_decoding_message_size(16 << 20);
    let info = AgentInfo {
        hostname: format!("r{}-node{:04}", n % 40, n),
        resources: Resources::parse("cpus:32;mem:128GiB;disk:1TiB;ports:[31000-32000]")?,
        attributes: [("rack".to_owned(), proffer_types::AttributeValue::Text(format!("r{}", n % 40)))].into(),
        isolation: "linux".into(),
        version: env!("CARGO_PKG_VERSION").into(),
        ..AgentInfo::default()
    };
    let hello = |agent: Option<AgentId>, cluster| {
        let hello = Hello {
            agent,
            instance: RequestId(n as u128 + 1),
            info: info.clone(),
            boot_id: BootId(1),
            last_seq: 0,
            digest: proffer_types::agent::holdings_digest([]),
            epoch_seen: Epoch::default(),
            cluster,
        };
        to_proto::agent_message(agent, None, &[AgentReport::Hello(Box::new(hello))])
    };
    to_master.send(hello(None, None)).await?;
    let mut orders = client.session(ReceiverStream::new(stream)).await?.into_inner();
    let mut me = None;
    while let Some(message) = orders.message().await? {
        let (epoch, orders) = from_proto::master_message(message)?;
        let mut reports = Vec::new();
        for order in orders {
            match order {
                AgentOrder::Welcome { agent, cluster, .. } if me.is_none() => {
                    me = Some(agent);
                    to_master.send(hello(me, Some(cluster))).await?;
                }
                AgentOrder::Welcome { .. } => opened.send(()).await?,
                AgentOrder::Ping { n } => reports.push(AgentReport::Pong { n }),
                AgentOrder::Launch(order) => {
                    let status = Status::new(TaskState::Running, Reason::None, Source::Agent);
                    let status = Status { task_seq: 1, ..status };
                    reports.push(AgentReport::Status { launch: order.launch, status });
                }
                _ => {}
            }
        }
        if !reports.is_empty() {
            to_master.send(to_proto::agent_message(me, Some(epoch), &reports)).await?;
        }
    }
    Ok(())
}

/// A framework that launches and never ends anything.
struct Framework {
    handle: Handle,
    events: EventStream,
    offers: Vec<proffer_client::Offer>,
    spec: Arc<TaskSpec>,
    next: usize,
}

impl Framework {
    async fn connect(master: &str) -> Result<Self, Failure> {
        let info = FrameworkInfo {
            name: "scale".into(),
            roles: vec![Role::star()],
            failover_timeout_ms: 600_000,
            ..FrameworkInfo::default()
        };
        let (handle, events) = Scheduler::connect(&[master.to_owned()], info, Options::default()).await?;
        let spec = Arc::new(TaskSpec {
            argv: vec!["sleep".into(), "1000".into()],
            resources: Resources::parse("cpus:0.5;mem:1GiB")?,
            ..TaskSpec::default()
        });
        Ok(Self { handle, events, offers: Vec::new(), spec, next: 0 })
    }

    /// Launches tasks on the next offer; the rest of it comes again later.
    async fn launch(&mut self, count: usize) -> Result<usize, Failure> {
        while self.offers.is_empty() {
            self.step().await?;
        }
        let offer = self.offers.swap_remove(0);
        let task = |n: usize| TaskLaunch {
            task_id: TaskId::new(&format!("task-{n}")).expect("a name"),
            name: String::new(),
            env: BTreeMap::new(),
            array: None,
        };
        let tasks = (self.next..self.next + count).map(task).collect();
        self.next += count;
        let operations = vec![Operation::Launch(Launch { spec: self.spec.clone(), tasks })];
        let parts = vec![Part { offers: vec![offer.id], operations }];
        match self.handle.accept(parts, false, Some(Duration::from_secs(60))).await {
            Ok(accepted) => Ok(accepted.tasks().filter(|task| task.is_ok()).count()),
            Err(proffer_client::CallError::Refused(refused)) if refused.reason == "INVALID_OFFER" => Ok(0),
            Err(error) => Err(error.into()),
        }
    }

    async fn step(&mut self) -> Result<Option<TaskId>, Failure> {
        match self.events.next().await? {
            Event::Offers(offers) => self.offers.extend(offers),
            Event::Rescinded(ids) => self.offers.retain(|offer| !ids.contains(&offer.id)),
            Event::Update(view) if view.status.state == TaskState::Running => return Ok(Some(view.task)),
            _ => {}
        }
        Ok(None)
    }

    /// Takes what comes for a while.
    async fn settle(&mut self, time: Duration) {
        let _ = tokio::time::timeout(time, async { while self.step().await.is_ok() {} }).await;
    }

    /// The median time from a launch until its task is told to run (milliseconds).
    async fn latency(&mut self, count: usize) -> Result<f64, Failure> {
        let mut times = Vec::with_capacity(count);
        while times.len() < count {
            // Not what the next offer takes.
            while self.offers.is_empty() {
                self.step().await?;
            }
            let wanted = format!("task-{}", self.next);
            let begun = Instant::now();
            if self.launch(1).await? == 0 {
                continue;
            }
            while self.step().await?.is_none_or(|task| task.as_str() != wanted) {}
            times.push(begun.elapsed().as_secs_f64() * 1e3);
        }
        Ok(median(&mut times))
    }
}
