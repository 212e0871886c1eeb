//! `cargo xtask site --vm`: the release files on emulated machines. The test itself is in `tests/vm`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::dist::{self, Platform};
use crate::install::{self, Needed};
use crate::process::{self, Limit};
use crate::workspace;

const TOOLS: [Needed; 9] = [
    ("debootstrap", "debootstrap", "to create a clean Debian"),
    ("dpkg-scanpackages", "dpkg-dev", "to give the machines a mirror"),
    ("depmod", "kmod", "to index their kernel modules"),
    ("mke2fs", "e2fsprogs", "to create their disks"),
    ("busybox", "busybox-static", "to pack their initramfs"),
    ("ip", "iproute2", "to connect them"),
    ("openssl", "openssl", "to create the site's certificate"),
    ("curl", "curl", "to visit the site"),
    ("python3", "python3", "to run the test"),
];

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Emulated machines")]
pub(super) struct Options {
    /// Install the release files on emulated machines with Debian 13, and check outcomes instead of times.
    #[arg(long, conflicts_with_all = ["minutes", "churn", "database", "seed", "programs"])]
    pub(super) vm: bool,
    /// Test the release files in this directory instead of building them in target/dist.
    #[arg(long, value_name = "DIR", requires = "vm")]
    files: Option<PathBuf>,
    /// Set up the site with this package, and upgrade from it [default: reinstall the same version].
    #[arg(long, value_name = "DEB", requires = "vm")]
    earlier: Option<PathBuf>,
    /// Only take one clean machine of this architecture to a running service, in three commands.
    #[arg(long, value_parser = ["amd64", "arm64"], requires = "vm", conflicts_with_all = ["earlier", "only"])]
    single: Option<String>,
    /// Keep the machines running after the test until Ctrl-C, and print how to get a shell on them.
    #[arg(long, requires = "vm")]
    keep: bool,
}

/// Returns whether every check passed.
pub(super) fn run(options: &Options, only: Option<&str>) -> Result<bool> {
    let (platform, qemu, package) = match options.single.as_deref() {
        Some("arm64") => (Platform::LinuxArm64, "qemu-system-aarch64", "qemu-system-arm"),
        _ => (Platform::LinuxX86_64, "qemu-system-x86_64", "qemu-system-x86"),
    };
    install::need(&[&TOOLS[..], &[(qemu, package, "to emulate the machines")]].concat())?;
    let files = options.files.clone().map_or_else(|| dist::release(&[platform]), Ok)?;
    let mut command = Command::new("python3");
    command.arg("-uB").arg(workspace::root().join("tests/vm/run.py")).env("PATH", install::path());
    command.arg("--files").arg(files).arg("--work").arg(workspace::scratch("site-vm")?);
    if let Some(architecture) = &options.single {
        command.args(["--single", architecture]);
    } else {
        drop(crate::images::Registry::start(&["postgresql-15".into()], 0)?);
        command.arg("--images").arg(workspace::scratch("images/storage")?);
    }
    if let Some(package) = &options.earlier {
        command.arg("--earlier").arg(package);
    }
    command.args(only.map(|events| format!("--only={events}"))).args(options.keep.then_some("--keep"));
    Ok(process::show(command, Limit::NONE)?.ok())
}
