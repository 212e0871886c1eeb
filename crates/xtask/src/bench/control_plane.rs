//! `cargo xtask bench control-plane`: runs `proffer-control-plane` for each case, in turn with Kubernetes.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{LIMIT, Medians, commit, go_on, number, tell};
use crate::process::{self, Read};
use crate::workspace;

const PROGRAM: &str = "proffer-control-plane";
const PEER: &str = "kubernetes";
const PEER_PROGRAMS: [&str; 3] = ["etcd", "kube-apiserver", "kube-scheduler"];
/// Nodes and pods. More pods would only take longer.
const PEER_SIZE: [&str; 2] = ["1000", "3000"];

/// The results that are compared with a baseline's.
const COMPARED: [&str; 4] =
    ["/launch/per_cpu_s", "/idle_cpus", "/failover/leader_cpu_s/p50", "/failover/first_offer_ms/p50"];

/// The name and the flags of each case. The defaults are one master, 1,000 agents, 20,000 tasks and one framework.
const CASES: [(&str, &str); 21] = [
    ("1k", ""),
    ("1k-serial", "--in-flight=1"),
    ("1k-finish", "--finish"),
    ("1k-frameworks", "--frameworks=100"),
    ("1k-masters", "--masters=3"),
    ("1k-tls", "--tls"),
    ("1k-tls-single", "--tls --per-accept=1"),
    ("1k-tls-idle", "--tls --idle"),
    ("1k-tls-frameworks", "--tls --frameworks=100"),
    ("1k-tls-few", "--tls --tasks=5000 --per-accept=5"),
    ("1k-tls-endpoints", "--tls --tasks=5000 --per-accept=5 --services"),
    ("1k-tls-failover", "--tasks=10000 --per-accept=10 --masters=3 --tls --services --failovers=1"),
    ("10k-tls-services", "--agents=10000 --tasks=100000 --per-accept=10 --tls --services"),
    ("10k-tls", "--agents=10000 --tasks=100000 --tls --idle"),
    ("5k", "--agents=5000 --tasks=100000"),
    ("10k-failover", "--agents=10000 --tasks=100000 --masters=3 --idle --failovers=3"),
    (
        "10k-tls-failover",
        "--agents=10000 --tasks=100000 --per-accept=10 --masters=3 --tls --services --failovers=1",
    ),
    ("50k", "--agents=50000 --tasks=500000"),
    ("50k-shared", "--agents=50000 --tasks=500000 --per-connection=200"),
    ("50k-serial", "--agents=50000 --tasks=500000 --in-flight=1"),
    ("50k-snapshot", "--agents=50000 --tasks=500000 --idle --snapshots=3"),
];

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The cases to run [default: all]. `kubernetes` needs etcd, kube-apiserver and kube-scheduler on PATH.
    #[arg(value_parser = names())]
    cases: Vec<String>,
    /// How often each case runs, in turn with the others.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// A directory with `proffer-master` and `proffer-control-plane`, instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// A directory with the `proffer-master` of another release, which runs each case in turn with this one.
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
}

fn names() -> Vec<&'static str> {
    std::iter::once(PEER).chain(CASES.map(|(name, _)| name)).collect()
}

pub(super) fn run(args: &Args) -> Result<bool> {
    let is_wanted = |name: &str| args.cases.is_empty() || args.cases.iter().any(|case| case == name);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = |name: &&str| !std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
    let missing = PEER_PROGRAMS.into_iter().find(is_missing).filter(|_| is_wanted(PEER));
    if let Some(missing) = missing {
        ensure!(
            args.cases.is_empty(),
            "{missing} is not on PATH: install Kubernetes' server binaries and etcd"
        );
        tell(&json!({ "case": PEER, "skipped": format!("{missing} is not on PATH") }));
    }
    let program = match &args.programs {
        Some(dir) => dir.join(PROGRAM),
        None => build(PROGRAM)?,
    };
    let mut medians = Medians::default();
    for _ in 0..args.rounds {
        let mut peer = None;
        if is_wanted(PEER) && missing.is_none() {
            let mut command = Command::new("python3");
            command.arg("-B").arg(workspace::root().join("tests/peers/kubernetes.py")).args(PEER_SIZE);
            peer = Some(number(&measure(PEER, command)?, "per_cpu_s")?);
        }
        let mut rates = std::collections::BTreeMap::new();
        for (name, flags) in CASES.into_iter().filter(|(name, _)| is_wanted(name)) {
            let mut command = Command::new(&program);
            command.args(flags.split_whitespace());
            let result = measure(name, command)?;
            if let Some(dir) = &args.baseline {
                let mut command = Command::new(&program);
                command.args(flags.split_whitespace()).env("PROFFER_BASELINE", dir.canonicalize()?);
                let baseline = measure(&format!("{name}, baseline"), command)?;
                for path in COMPARED {
                    if let [Some(own), Some(other)] =
                        [&result, &baseline].map(|it| it.pointer(path)?.as_f64())
                    {
                        medians.note(&format!("{name}: {path}, relative to the baseline"), own / other);
                    }
                }
            }
            let rate = number(&result["launch"], "per_cpu_s")?;
            medians.note(&format!("{name}: launches per CPU-second"), rate);
            rates.insert(name, rate);
        }
        for suffix in ["", "-serial", "-tls", "-tls-single"] {
            let Some(small) = rates.get(&*format!("1k{suffix}")) else { continue };
            if let Some(peer) = peer {
                medians.note(&format!("1k{suffix}: relative to Kubernetes"), small / peer);
            }
            if let Some(many) = rates.get(&*format!("1k{suffix}-frameworks")) {
                medians.note(&format!("1k{suffix}-frameworks: relative to 1k{suffix}"), many / small);
            }
            if let Some(large) = rates.get(&*format!("50k{suffix}")) {
                medians
                    .note(&format!("50k{suffix}: cost of a launch, relative to 1k{suffix}"), small / large);
            }
        }
    }
    tell(&json!({ "commit": commit(), "summary": medians.json() }));
    Ok(true)
}

/// Builds the master and a program of `proffer-tests` that puts load on it.
pub(super) fn build(name: &str) -> Result<PathBuf> {
    let packages =
        ["--profile=dist", "-p", "proffer-master", "-p", "proffer-tests", "--features=proffer-tests/bench"];
    let built = workspace::build(&[&packages[..], &["--bin", "proffer-master", "--bin", name]].concat())?;
    let program = built.into_iter().find(|built| built.name == name);
    Ok(program.with_context(|| format!("cargo built no {name}"))?.program)
}

/// Runs one case, and prints its result.
fn measure(name: &str, command: Command) -> Result<Value> {
    go_on()?;
    let (ended, text) = process::text(command, LIMIT, Read::Both)?;
    ensure!(ended.ok(), "{name}: {}\n{text}", ended.how());
    let mut result: Value = serde_json::from_str(text.lines().last().unwrap_or_default())
        .with_context(|| format!("{name} printed no result:\n{text}"))?;
    result["case"] = name.into();
    tell(&result);
    Ok(result)
}
