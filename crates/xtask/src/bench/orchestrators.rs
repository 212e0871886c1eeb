//! `cargo xtask bench peers`: proffer beside Docker Swarm and Patroni. The measurements are in `tests/peers`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::install::{self, Needed};
use crate::process::{self, Limit};
use crate::workspace;

const TOOLS: [Needed; 7] = [
    ("python3", "python3", "to run the measurements"),
    ("/usr/lib/python3/dist-packages/pip/__init__.py", "python3-pip", "to fetch Patroni"),
    ("mmdebstrap", "mmdebstrap", "to build the images"),
    ("ip", "iproute2", "to create the machines"),
    ("mke2fs", "e2fsprogs", "to give them a disk"),
    ("iptables", "iptables", "for Docker's networks"),
    ("haproxy", "haproxy", "as the edge proxy"),
];

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Measure the programs in this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Flags of the measurements, such as `--only deploy idle` or `--rounds 1`. `-- --help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

pub(super) fn run(args: &Args) -> Result<bool> {
    install::need(&TOOLS)?;
    let programs = args.programs.clone().map_or_else(build, Ok)?;
    let mut command = Command::new("python3");
    command.arg("-uB").arg(workspace::root().join("tests/peers/run.py"));
    command.arg("--programs").arg(programs).args(&args.flags).env("PATH", install::path());
    Ok(process::show(command, Limit::NONE)?.ok())
}

/// Returns the directory of the programs.
fn build() -> Result<PathBuf> {
    let built = workspace::build(&["--profile=dist", "-p", "proffer", "--bins"])?;
    Ok(built.first().and_then(|it| it.program.parent()).context("cargo built no program")?.to_owned())
}
