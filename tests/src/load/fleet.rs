//! Starts the processes of simulated agents, and follows their reports.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::agents::{self, Report, Share};
use super::{Keys, Usage};
use crate::cluster::Failure;

/// The argument with which a benchmark's binary runs agents instead.
const AGENTS_COMMAND: &str = "simulated-agents";
/// Keeps a process within its limit of open files, also with five masters.
const AGENTS_PER_PROCESS: usize = 2_500;
/// Descriptors that a master needs for other things than agents.
const SPARE_DESCRIPTORS: u64 = 1_000;
/// A master allows 256 streams on a connection.
const PER_CONNECTION_MAX: usize = 200;
const WAIT_LIMIT: Duration = Duration::from_secs(900);

/// Runs agents and exits, if [`Fleet::start`] has started this process. Must be called first in `main`, outside a runtime.
pub fn serve_if_started_by_fleet() {
    if std::env::args().nth(1).is_none_or(|argument| argument != AGENTS_COMMAND) {
        return;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let served = runtime
        .as_ref()
        .map_err(|error| error.to_string().into())
        .and_then(|it| it.block_on(agents::serve()));
    std::process::exit(served.inspect_err(|error| eprintln!("simulated agents: {error}")).map_or(1, |()| 0));
}

/// What a [`Fleet`] consists of.
#[derive(Clone, Debug)]
pub struct Shape {
    pub agents: usize,
    /// By default one per CPU, or more if each would have too many agents.
    pub processes: Option<usize>,
    /// Agents that share their connections. By default as few as the masters' limit of open files allows.
    pub per_connection: Option<usize>,
    pub resources: String,
    pub features: BTreeSet<String>,
    /// Only one agent of each process follows the endpoint table, until [`Fleet::copy_tables`].
    pub defers_tables: bool,
}

impl Shape {
    /// Large machines without optional features.
    pub fn new(agents: usize) -> Self {
        let resources = "cpus:32;mem:128GiB;disk:1TiB;ports:[31000-32000]".into();
        Self {
            agents,
            processes: None,
            per_connection: None,
            resources,
            features: BTreeSet::new(),
            defers_tables: false,
        }
    }
}

/// Simulated agents, which stop when this is dropped.
#[derive(Debug)]
pub struct Fleet {
    /// Agents that share their connections. Real agents do not.
    pub per_connection: usize,
    size: usize,
    processes: Vec<Child>,
    reports: watch::Receiver<Vec<Report>>,
    readers: JoinSet<Result<(), Failure>>,
}

impl Fleet {
    /// Starts agents, and waits until each has a session. With `keys` each has a key of its own.
    ///
    /// # Errors
    /// One was refused, or the machine's limits do not allow that many.
    pub async fn start(masters: &[String], shape: Shape, keys: Option<&Keys>) -> Result<Self, Failure> {
        let Shape { agents: size, processes, per_connection, resources, features, defers_tables } = shape;
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let room = usize::try_from(files.saturating_sub(SPARE_DESCRIPTORS).max(files / 2))?;
        let per_connection = per_connection.unwrap_or_else(|| size.div_ceil(room));
        if !(1..=if keys.is_some() { 1 } else { PER_CONNECTION_MAX }).contains(&per_connection) {
            return Err(format!(
                "{per_connection} agents cannot share a connection: at most {PER_CONNECTION_MAX} can, and none with TLS. The \
                 limit of open files (`ulimit -Hn`) is {files}"
            )
            .into());
        }
        let cpus = std::thread::available_parallelism()?.get();
        let each =
            size.div_ceil(processes.unwrap_or_else(|| cpus.max(size.div_ceil(AGENTS_PER_PROCESS))).max(1));
        let (reported, reports) = watch::channel(vec![Report::default(); size.div_ceil(each)]);
        let mut fleet =
            Self { per_connection, size, processes: Vec::new(), reports, readers: JoinSet::new() };
        for (index, first) in (0..size).step_by(each).enumerate() {
            let share = Share {
                masters: masters.to_vec(),
                agents: first..size.min(first + each),
                per_connection,
                resources: resources.clone(),
                features: features.clone(),
                defers_tables,
                join_token: keys.map(|keys| keys.join_token.clone()),
            };
            let mut command = Command::new(std::env::current_exe()?);
            command.arg(AGENTS_COMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
            let mut child = command.spawn()?;
            let line = serde_json::to_string(&share)? + "\n";
            child.stdin.as_mut().ok_or("no pipe")?.write_all(line.as_bytes()).await?;
            let (mut lines, reported) =
                (BufReader::new(child.stdout.take().ok_or("no pipe")?).lines(), reported.clone());
            fleet.readers.spawn(async move {
                while let Some(line) = lines.next_line().await? {
                    let report = serde_json::from_str(&line)?;
                    reported.send_modify(|reports| reports[index] = report);
                }
                Err("a process of simulated agents has exited".into())
            });
            fleet.processes.push(child);
        }
        fleet.welcomed_after(0).await?;
        Ok(fleet)
    }

    /// The CPU time of each process so far.
    pub fn cpu_s(&self) -> Vec<f64> {
        let pids = self.processes.iter().filter_map(|child| i32::try_from(child.id()?).ok());
        pids.map(|pid| Usage::of(pid).cpu_s).collect()
    }

    /// The term of the newest leader that has welcomed an agent.
    pub fn term(&self) -> u64 {
        self.reports.borrow().iter().map(|report| report.term).max().unwrap_or(0)
    }

    /// The launches that all agents have received.
    pub fn launches(&self) -> u64 {
        self.reports.borrow().iter().map(|report| report.launches).sum()
    }

    /// The bytes of the endpoint table that an agent has received, on average.
    pub fn endpoint_bytes(&self) -> u64 {
        self.reports.borrow().iter().map(|report| report.endpoint_bytes).sum::<u64>() / self.size as u64
    }

    /// How many whole tables all agents have begun to receive, and how many streams they have requested for sessions.
    pub fn exchanges(&self) -> [u64; 2] {
        self.reports
            .borrow()
            .iter()
            .fold([0; 2], |[tables, streams], it| [tables + it.whole_tables, streams + it.streams])
    }

    /// Gives every agent the table with this many tasks, as if it had followed from the start.
    ///
    /// # Errors
    /// As [`Fleet::welcomed_after`].
    pub async fn copy_tables(&mut self, tasks: usize) -> Result<(), Failure> {
        let complete = self.reports.wait_for(|all| all.iter().all(|it| it.endpoints == tasks));
        drop(tokio::time::timeout(WAIT_LIMIT, complete).await??);
        for child in &mut self.processes {
            child.stdin.as_mut().ok_or("no pipe")?.write_all(b"\n").await?;
        }
        self.resolving(tasks).await
    }

    /// Waits until one leader of a later term has welcomed every agent.
    ///
    /// # Errors
    /// One was refused, or it takes too long.
    pub async fn welcomed_after(&mut self, term: u64) -> Result<(), Failure> {
        let count = |it: &Report, all: &[Report]| {
            if it.term > term && it.term == all[0].term { it.welcomed } else { 0 }
        };
        self.until("a session", count).await
    }

    /// Waits until every agent has a connection to every master.
    ///
    /// # Errors
    /// As [`Fleet::welcomed_after`].
    pub async fn prepared(&mut self) -> Result<(), Failure> {
        self.until("a connection to every master", |report, _| report.prepared).await
    }

    /// Waits until every agent's endpoint table has exactly this many tasks.
    ///
    /// # Errors
    /// As [`Fleet::welcomed_after`].
    pub async fn resolving(&mut self, tasks: usize) -> Result<(), Failure> {
        self.until("the endpoints", |report, _| if report.endpoints == tasks { report.in_sync } else { 0 })
            .await
    }

    async fn until(
        &mut self,
        what: &str,
        count: impl Fn(&Report, &[Report]) -> usize,
    ) -> Result<(), Failure> {
        let is_done = |all: &Vec<Report>| all.iter().map(|it| count(it, all)).sum::<usize>() == self.size;
        tokio::select! {
            biased;
            Some(ended) = self.readers.join_next() => ended?,
            done = self.reports.wait_for(is_done) => Ok(done.map(drop)?),
            () = tokio::time::sleep(WAIT_LIMIT) => Err(format!("not every agent has {what} after {WAIT_LIMIT:?}").into()),
        }
    }
}
