//! `cargo xtask conformance`: proffer beside a real Docker engine. The test itself is in `tests/compose/conformance`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::install::{self, Needed};
use crate::process::{self, Limit};
use crate::{dev, workspace};

const TOOLS: [Needed; 9] = [
    ("python3", "python3", "to run the test"),
    ("/usr/lib/python3/dist-packages/yaml/__init__.py", "python3-yaml", "to list the keys of its cases"),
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
    let mut command = Command::new("python3");
    command.arg("-uB").arg(workspace::root().join("tests/compose/conformance/run.py"));
    command.arg("--proffer").arg(cli).args(&args.flags).env("PATH", install::path());
    Ok(process::show(command, Limit::NONE)?.ok())
}
