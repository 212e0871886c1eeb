//! Chaos tests: real daemons under a seeded schedule of faults, and a checker for what their clients and tasks observed.
//!
//! `docs/chaos.md` describes the method. `schedule`, `history` and `check` do no I/O.

#![allow(clippy::print_stdout, reason = "the schedule is printed while it runs")]

mod check;
mod converge;
mod disk;
mod history;
mod host;
mod inject;
mod schedule;
mod testbed;
mod workload;

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cluster::Cluster;
use history::History;
use inject::Round;
use schedule::{Kind, Schedule};
use testbed::Testbed;
use workload::Workload;

/// A fault can miss, for example if another one has killed its target. When the time is up, the kinds that have had no
/// effect yet are taken from at most so many further rounds.
const EXTRA_ROUNDS_MAX: u64 = 50;
/// The report lists so many violations. The history file has all.
const LISTED_MAX: usize = 20;

type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Config {
    pub seed: u64,
    /// Rounds of faults are started for at least this long.
    pub duration: Duration,
    /// 3 or 5.
    pub masters: usize,
    pub agents: usize,
    /// Whether machines also lose power, reboot, and have slow disks and wrong clocks. Otherwise a disk is a tmpfs.
    pub hardware: bool,
    /// A directory with the programs of the previous release, which every other machine then runs.
    pub previous: Option<PathBuf>,
}

/// Why a run has no verdict.
#[derive(Debug)]
pub enum Error {
    /// The machine lacks this.
    Unsupported(String),
    /// The cluster could not be set up, or the results could not be read or saved.
    Failed(String),
}

/// The verdict of a run.
#[derive(Debug)]
pub struct Report {
    /// Empty if the run passed.
    pub violations: Vec<String>,
    /// The parameters, the counts of faults and operations, and where the logs of a failed run are.
    pub summary: Value,
}

/// Runs a chaos test. Needs a multi-threaded runtime, because injecting a fault blocks. Dropping the future removes the
/// cluster.
///
/// # Errors
/// If there is no verdict.
pub async fn run(config: Config) -> Result<Report, Error> {
    check_machine(config.hardware).map_err(Error::Unsupported)?;
    let cluster = Testbed::prepare(config.masters, config.agents).map_err(Error::Unsupported)?;
    // A kernel can have the namespaces and lack nftables.
    cluster.net().set_losses(&[]).map_err(Error::Unsupported)?;
    Box::pin(run_on(cluster, &config)).await.map_err(|error| Error::Failed(error.to_string()))
}

fn check_machine(hardware: bool) -> Result<(), String> {
    if !nix::unistd::geteuid().is_root() {
        return Err("needs root".into());
    }
    let more =
        [("mkfs.ext4", "e2fsprogs"), ("xfs_io", "xfsprogs"), ("fsfreeze", "util-linux"), ("cc", "gcc")];
    let tools = [(testbed::REDIS, "redis-tools"), ("flock", "util-linux")];
    for (program, package) in tools.into_iter().chain(more.into_iter().filter(|_| hardware)) {
        let found = Command::new(program).arg("--version").output();
        found.map_err(|error| format!("{program} (Debian package {package}): {error}"))?;
    }
    Ok(())
}

fn run_tool(command: &mut Command) -> Result<()> {
    // Ctrl-C must not keep a frozen disk from being thawed.
    let output = command.process_group(0).output().map_err(|error| format!("{command:?}: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()).into()),
    }
}

async fn run_on(cluster: Cluster, config: &Config) -> Result<Report> {
    let mut testbed = Testbed::start(cluster, config).await?;
    let mut workload = Workload::new(&testbed)?;
    let (start, mut recoveries) = (Instant::now(), Vec::new());
    if let Err(error) = exercise(&mut testbed, &mut workload, config, &mut recoveries).await {
        workload.violation(error.to_string());
    }
    let seconds = start.elapsed().as_secs();
    let (history, notes, mut violations) = workload.finish().await?;
    drop(testbed.hosts);
    let cluster = testbed.cluster;
    let daemons = cluster.masters.iter().chain(&cluster.agents).chain(&cluster.services);
    let logs: Vec<(String, String)> =
        daemons.map(|daemon| (daemon.name.clone(), daemon.log_text())).collect();
    for (name, log) in &logs {
        let panic = log.lines().find(|line| line.contains("panicked at"));
        violations.extend(panic.map(|line| format!("{name}: {line}")));
    }
    violations.extend(cluster.end().into_iter().map(|left| format!("left behind: {left}")));
    violations.extend(check::check(&history));

    let kept = if violations.is_empty() { None } else { Some(keep(&history, notes, &violations, &logs)?) };
    let faults = history.faults.iter().map(|(kind, count)| (kind.name().to_owned(), json!(count)));
    recoveries.sort_unstable();
    let summary = json!({
        "name": "chaos", "seed": config.seed, "masters": config.masters, "agents": config.agents,
        "hardware": config.hardware, "previous": config.previous,
        "seconds": seconds, "rounds": recoveries.len(),
        "faults": serde_json::Map::from_iter(faults), "faults_total": history.faults.values().sum::<u64>(),
        "recovery_ms": {"p50": recoveries.get(recoveries.len() / 2), "max": recoveries.last()},
        "succeeded": check::counts(&history), "calls_checked": history.calls.len(),
        "calls_with_unknown_outcome": history.calls.iter().filter(|call| call.end_us.is_none()).count(),
        "violations": violations.len(), "first_violations": violations[..violations.len().min(LISTED_MAX)],
        "logs": kept,
    });
    Ok(Report { violations, summary })
}

/// Runs the rounds, and notes how many milliseconds the cluster took to recover from each.
async fn exercise(
    testbed: &mut Testbed,
    workload: &mut Workload,
    config: &Config,
    recoveries: &mut Vec<u64>,
) -> Result<()> {
    workload.start(testbed, config.seed).await?;
    converge::recover(&mut Round::new(testbed, workload), workload).await?;
    let kinds = Kind::of_run(config.hardware);
    workload.record(|history| history.kinds.clone_from(&kinds));
    let (start, mut schedule) =
        (Instant::now(), Schedule::new(config.seed, config.masters, config.agents, kinds.clone()));
    let mut extra_rounds = 0;
    for number in 1.. {
        let mut faults = schedule.round();
        if start.elapsed() >= config.duration {
            let injected = workload.record(|history| history.faults.clone());
            extra_rounds += 1;
            if injected.len() == kinds.len() || extra_rounds > EXTRA_ROUNDS_MAX {
                break;
            }
            faults.retain(|fault| !injected.contains_key(&fault.kind));
            if faults.is_empty() {
                continue;
            }
        }
        println!("round {number} of seed {} at {} s", config.seed, start.elapsed().as_secs());
        faults.iter().for_each(|fault| println!("  {fault}"));
        let mut round = Round::new(testbed, workload);
        let healed = round.run(&faults).await?;
        converge::recover(&mut round, workload).await?;
        recoveries.push(healed.elapsed().as_millis() as u64);
        workload.note(&format!("recovered from round {number} in {:?}", healed.elapsed()));
    }
    converge::settle(testbed, workload).await?;
    workload.await_terminal_statuses().await?;
    Round::new(testbed, workload).reap();
    workload.read_back().await
}

/// Saves the evidence of a failed run in a new temporary directory.
fn keep(
    history: &History,
    mut lines: Vec<(u64, String)>,
    violations: &[String],
    logs: &[(String, String)],
) -> Result<PathBuf> {
    let dir = tempfile::Builder::new().prefix("proffer-chaos-").tempdir()?.keep();
    lines.extend(history.calls.iter().map(|call| {
        (call.start_us, format!("{} {:?} returned at {:?}", call.object, call.operation, call.end_us))
    }));
    lines.sort();
    save(&dir, "history", lines.iter().map(|(time_us, line)| format!("{time_us} {line}")))?;
    save(&dir, "statuses", history.updates.iter().map(|update| format!("{update:?}")))?;
    save(&dir, "violations", violations.iter().cloned())?;
    fs::write(dir.join("journal"), &history.journal)?;
    for (name, log) in logs {
        fs::write(dir.join(format!("{}.log", name.replace(' ', "-"))), log)?;
    }
    Ok(dir)
}

fn save(dir: &Path, name: &str, lines: impl Iterator<Item = String>) -> Result<()> {
    Ok(fs::write(dir.join(name), lines.map(|line| line + "\n").collect::<String>())?)
}
