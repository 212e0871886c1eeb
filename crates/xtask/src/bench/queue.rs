//! `cargo xtask bench queue`: runs `proffer-queue-bench`, or the comparison with Slurm.

use std::process::Command;

use anyhow::{Context, Result};

use super::LIMIT;
use crate::{process, workspace};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The number of jobs.
    #[arg(long, default_value_t = 10_000, conflicts_with = "slurm")]
    jobs: u32,
    /// The number of simulated agents, with 16 CPUs each.
    #[arg(long, default_value_t = 100, conflicts_with = "slurm")]
    agents: u32,
    /// Selects the trace.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Play ten minutes of real jobs on proffer and on Slurm instead. Needs root, munge, slurmctld and slurmd.
    #[arg(long)]
    slurm: bool,
    /// The Cargo profile of the binaries.
    #[arg(long, default_value = "dist")]
    profile: String,
}

pub(super) fn run(args: &Args) -> Result<bool> {
    let name = if args.slurm { "proffer" } else { "proffer-queue-bench" };
    let mut flags = vec![
        "--profile",
        &args.profile,
        "--workspace",
        "--exclude=proffer",
        "--features=proffer-tests/bench",
        "--bin",
        name,
    ];
    if args.slurm {
        flags.extend([
            "--bin=proffer-master",
            "--bin=proffer-agent",
            "--bin=proffer-executor",
            "--bin=proffer-services",
        ]);
    }
    let program = workspace::build(&flags)?
        .into_iter()
        .find(|built| built.name == name)
        .with_context(|| format!("cargo built no {name}"))?
        .program;
    let mut command = Command::new(if args.slurm { "unshare".into() } else { program.clone() });
    match args.slurm {
        true => {
            command.args(["--net", "python3"]).arg(workspace::root().join("tests/jobs/slurm.py")).arg(program)
        }
        false => command.args([format!("--jobs={}", args.jobs), format!("--agents={}", args.agents)]),
    };
    command.arg(format!("--seed={}", args.seed));
    Ok(process::show(command, LIMIT)?.ok())
}
