//! `cargo xtask test-dist`: the package on a clean Debian with systemd, in a virtual machine without a network.
//!
//! `trial.sh` has the steps. The machine is emulated, and is that of `test-vm` but for its disk, which is a Debian of the
//! host's release. Its packages are downloaded once.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::tree::{Tree, mode, tool};
use super::{DPKG, Packer, Platform, RPM, VERSION, add_checksums, find, man_page_generator};
use crate::install::{self, Needed};
use crate::process::{self, Read};
use crate::test::output::Report;
use crate::vm::{self, Image};
use crate::workspace;

/// What `trial.sh` does, by its numbers.
const STEPS: [&str; 17] = [
    "install: nothing starts",
    "verify the units",
    "start a master and an agent",
    "run a task",
    "run 100 tasks",
    "upgrade: the daemons restart, no task does",
    "daemons that hang are restarted",
    "the unit for tasks dies: the node goes on",
    "secure the cluster: no task notices",
    "run a service, and scale it after a restart",
    "remove: no process is left",
    "purge: only volumes are left",
    "init works after cargo install, and a package takes over",
    "the RPM runs tasks, and the tarball a service",
    "the daemons wait for their disk, and refuse to start without it",
    "tasks get their stop signal although the agent is down",
    "a reboot stops tasks before the master, the disk and the network",
];
/// What the package depends on, and what the steps call.
const PACKAGES: &str =
    "systemd,systemd-sysv,init-system-helpers,passwd,ca-certificates,libgcc-s1,diffutils,findutils,rpm";
/// Names a directory with the last release's programs, which then go into the first package.
const RELEASED_BIN: &str = "PROFFER_RELEASED_BIN";
const TOOLS: [Needed; 4] = [
    DPKG,
    RPM,
    ("strip", "binutils", "to make the programs smaller"),
    ("debootstrap", "debootstrap", "to make a clean Debian"),
];
const DEBOOTSTRAP_LIMIT: Duration = Duration::from_secs(15 * 60);
/// The steps take about 50 minutes beside a build.
const LIMIT: Duration = Duration::from_secs(90 * 60);

const UNIT: &str = "\
[Unit]
Description=trial of the package

[Service]
ExecStart=/root/trial.sh

[Install]
WantedBy=multi-user.target
";

/// `cargo xtask test-dist`. Returns whether nothing failed.
pub(crate) fn run() -> Result<bool> {
    let report = build_and_test()?;
    println!("\n{report}");
    Ok(report.failed == 0)
}

/// Builds the binaries as for other tests, and tests their package. It is skipped if a tool is missing.
///
/// # Errors
/// If the package or the machine cannot be made.
pub(crate) fn build_and_test() -> Result<Report> {
    let built = &workspace::programs()?;
    let mut report = Report::default();
    let needed = install::need(&TOOLS);
    let (kernel, debian) = match needed.and_then(|()| Ok((vm::prepare()?, debian()?))) {
        Ok(prepared) => prepared,
        Err(why) => {
            report.skip("the Debian package in a virtual machine", &format!("{why:#}"));
            return Ok(report);
        }
    };
    let manual = man_page_generator()?;
    let earlier = match std::env::var_os(RELEASED_BIN) {
        Some(dir) => super::PROGRAMS.map(|(name, _)| Path::new(&dir).join(name)).into(),
        None => {
            println!("upgrading from this build, because {RELEASED_BIN} is not set");
            find(built)?
        }
    };
    let root = vm::Staging::new("dist")?;
    tool(Command::new("cp").args(["--archive", "--no-target-directory"]).arg(debian).arg(root.dir()))?;
    for (programs, version, to) in
        [(earlier, &*format!("{VERSION}-earlier"), "root/first"), (find(built)?, VERSION, "root/second")]
    {
        let (tree, to) = (&Tree::node(&programs, &manual)?.stripped()?, &root.dir().join(to));
        let packer = Packer { tree, platform: Platform::HOST, version, to, is_quick: true };
        packer.deb()?;
        if version == VERSION {
            packer.rpm()?;
            packer.tarball()?;
        }
        add_checksums(to, version)?;
    }
    let image = image(&root)?;
    let outcome = vm::machine(&kernel, &image, LIMIT, false)?;
    println!("the package, in a virtual machine: booted in {:.1} s", outcome.boot.as_secs_f64());
    for (index, step) in STEPS.iter().enumerate() {
        let title = format!("package: {step}");
        // The first that fails is the last.
        let Some(ran) = outcome.ran.iter().find(|ran| ran.index == index) else {
            report.add_one(&title, false);
            break;
        };
        let passed = ran.ended.ok();
        println!("{:7.1} s  {step}: {}", ran.ended.took.as_secs_f64(), if passed { "ok" } else { "FAILED" });
        report.add_one(&title, passed);
        if !passed {
            println!("{}", ran.text);
            break;
        }
    }
    println!("{:7.1} s  in all", outcome.took.as_secs_f64());
    if let Some(why) = &outcome.failed {
        println!("the machine itself failed: {why}");
        report.add_one("the package's virtual machine", false);
    }
    Ok(report)
}

/// A Debian of the host's release that was never booted; made once.
fn debian() -> Result<PathBuf> {
    let release = fs::read_to_string("/etc/os-release").context("/etc/os-release")?;
    let name = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    let name = name.context("this is no release of Debian")?;
    let dir = workspace::scratch(&format!("dist/debian-{name}"))?;
    if fs::read_to_string(dir.join("root/packages")).is_ok_and(|list| list == PACKAGES) {
        return Ok(dir);
    }
    let _ = fs::remove_dir_all(&dir);
    // From where the host has its own packages.
    let mut targets = Command::new("apt-get");
    targets.args(["indextargets", "--format", "$(REPO_URI)", "Created-By: Packages", "Component: main"]);
    let targets = tool(targets.arg(format!("Codename: {name}")))?;
    let mirror = targets.lines().next().with_context(|| format!("apt has no packages of {name}"))?;
    println!("making a clean Debian {name}");
    let own = dir.with_extension(format!("new-{}", std::process::id()));
    let mut command = Command::new("debootstrap");
    command.args(["--variant=minbase", &format!("--include={PACKAGES}"), name]).arg(&own).arg(mirror);
    let (ended, text) = process::text(command, DEBOOTSTRAP_LIMIT, Read::Both)?;
    if !ended.ok() {
        let _ = fs::remove_dir_all(&own);
        anyhow::bail!("debootstrap: {}: {}", ended.how(), text.lines().last().unwrap_or_default());
    }
    // Packages that are installed already.
    let _ = fs::remove_dir_all(own.join("var/cache/apt/archives"));
    fs::write(own.join("root/packages"), PACKAGES).context("record its packages")?;
    fs::rename(&own, &dir).context("put the clean Debian in its place")?;
    Ok(dir)
}

/// The disk of a machine that tries both packages and ends.
fn image(root: &vm::Staging) -> Result<Image> {
    let at = |path: &str| root.dir().join(path);
    fs::write(at("root/trial.sh"), include_str!("trial.sh")).context("write the steps")?;
    mode(&at("root/trial.sh"), 0o755)?;
    fs::write(at("etc/systemd/system/trial.service"), UNIT).context("write their unit")?;
    let link = std::os::unix::fs::symlink;
    let wants = at("etc/systemd/system/multi-user.target.wants");
    fs::create_dir_all(&wants).context("multi-user.target.wants")?;
    link("/etc/systemd/system/trial.service", wants.join("trial.service")).context("enable their unit")?;
    // Nobody logs in, and without udev its device never appears.
    link("/dev/null", at("etc/systemd/system/getty.target")).context("mask getty.target")?;
    link("/lib/systemd/systemd", at("init")).context("link to systemd")?;
    fs::write(at("etc/hostname"), "proffer-vm\n").context("write hostname")?;
    vm::pack(root.dir())
}
