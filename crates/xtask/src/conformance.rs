//! `cargo xtask conformance`: proffer beside a real Docker engine. The test itself is in `tests/compose/conformance`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::install::{self, Needed};
use crate::process::{self, Limit};
use crate::{dev, workspace};

/// From PyPI, because only a distribution's own Python finds its package.
const PYYAML: &str = "pyyaml==6.0.5";
const TOOLS: [Needed; 8] = [
    ("python3", "python3 python3-venv", "to run the test"),
    ("busybox", "busybox-static", "as the content of its images"),
    ("mmdebstrap", "mmdebstrap", "to build an image with sudo"),
    ("ip", "iproute2", "to create network namespaces"),
    ("mke2fs", "e2fsprogs", "to give both sides a disk"),
    ("iptables", "iptables", "for Docker's networks"),
    ("haproxy", "haproxy", "as the edge proxy"),
    ("curl", "curl", "to visit the published ports"),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Test the programs in this directory instead of those that are built.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Flags of the test, such as `--seeds 4,5,6` or `--only inside`. `-- --help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

/// Returns whether every difference is listed.
pub(crate) fn run(args: &Args) -> Result<bool> {
    install::need(&TOOLS)?;
    let cli = match &args.programs {
        Some(dir) => dir.join("proffer"),
        None => dev::build()?.cli,
    };
    let mut command = Command::new(install::pip("PyYAML", &[PYYAML])?.join("python3"));
    command.arg("-uB").arg(workspace::root().join("tests/compose/conformance/run.py"));
    command.arg("--proffer").arg(cli).args(&args.flags).env("PATH", install::path());
    Ok(process::show(command, Limit::NONE)?.ok())
}
