//! Installation of the Debian, conda-forge and PyPI packages that tests and benchmarks need.
//!
//! No service is started: servers are only unpacked under the target directory, and other packages are installed with the
//! service manager switched off.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::unistd::geteuid;

use crate::process::{self, Read};
use crate::workspace;

/// Executable, its Debian packages, and its purpose.
pub(crate) type Needed = (&'static str, &'static str, &'static str);

/// Installing these would enable a service that listens on the network after the next boot.
const SERVERS: [&str; 3] = ["prometheus", "prometheus-alertmanager", "docker-registry"];
/// Marks the packages that Debian 12 lacks, or has in too old a version. They are installed under the target directory.
const CONDA: &str = "conda-forge::";
/// `systemctl` ignores start requests with the first, and `invoke-rc.d` starts nothing in single-user mode.
const NO_SERVICES: [(&str, &str); 2] = [("SYSTEMD_OFFLINE", "1"), ("RUNLEVEL", "1")];
const LIMIT: Duration = Duration::from_secs(600);

static FORBIDDEN: AtomicBool = AtomicBool::new(false);

/// `--no-install`
pub(crate) fn forbid() {
    FORBIDDEN.store(true, Ordering::Relaxed);
}

/// Whether anything may be installed on this machine.
pub(crate) fn allowed() -> bool {
    !FORBIDDEN.load(Ordering::Relaxed)
}

/// Installs what is missing, if that is allowed and possible.
///
/// # Errors
/// If something is still missing: what, its purpose, and the command that installs it.
pub(crate) fn need(needed: &[Needed]) -> Result<()> {
    let missing = || needed.iter().filter(|(program, _, _)| !exists(program)).collect::<Vec<_>>();
    let by_source = || packages(&missing()).into_iter().partition::<Vec<_>, _>(|it| it.starts_with(CONDA));
    if allowed() && exists("micromamba") {
        by_source().0.into_iter().try_for_each(conda)?;
    }
    if allowed() && geteuid().is_root() && exists("apt-get") {
        let (servers, others): (Vec<&str>, Vec<&str>) =
            by_source().1.into_iter().partition(|package| SERVERS.contains(package));
        if !others.is_empty() {
            println!("installing Debian packages (--no-install prevents this): {}", others.join(" "));
            apt(&[&["install", "-y", "--no-install-recommends"][..], &others].concat(), workspace::root())?;
        }
        servers.into_iter().try_for_each(unpack)?;
    }
    let left = missing();
    let list: Vec<String> =
        left.iter().map(|(program, _, purpose)| format!("{program} ({purpose})")).collect();
    let (conda, debian) = by_source();
    let commands = [("On Debian: apt-get install", debian), ("With conda: micromamba install", conda)];
    let commands =
        commands.iter().filter(|(_, it)| !it.is_empty()).map(|(how, it)| format!("{how} {}", it.join(" ")));
    ensure!(left.is_empty(), "missing: {}. {}", list.join(", "), Vec::from_iter(commands).join(". "));
    Ok(())
}

/// Installs `requirements` into a virtual environment under the target directory, and returns the directory of its programs.
pub(crate) fn pip(name: &str, requirements: &[&str]) -> Result<PathBuf> {
    // A change of version gets an environment of its own.
    let dir = workspace::scratch(&format!("pip/{}", requirements.join("+").replace("==", "-")))?;
    let (bin, stamp) = (dir.join("bin"), dir.join("installed"));
    if !stamp.exists() {
        ensure!(allowed(), "{name} is missing, and --no-install prevents its installation from PyPI");
        let (mut create, mut install) = (Command::new("python3"), Command::new(bin.join("pip")));
        create.args(["-m", "venv"]).arg(&dir);
        install.args(["install", "--quiet"]).args(requirements);
        for command in [create, install] {
            let (ended, text) = process::text(command, LIMIT, Read::Both)?;
            ensure!(ended.ok(), "cannot install {}: {text}", requirements.join(" "));
        }
        std::fs::write(stamp, "")?;
    }
    Ok(bin)
}

/// `PATH`, followed by the directories of administrators' tools and of the unpacked servers.
pub(crate) fn path() -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let more = ["/usr/sbin".into(), "/sbin".into(), unpacked().join("usr/bin"), conda_dir().join("bin")];
    std::env::join_paths(std::env::split_paths(&path).chain(more)).unwrap_or(path)
}

pub(crate) fn exists(program: &str) -> bool {
    std::env::split_paths(&path()).any(|dir| dir.join(program).is_file())
}

fn packages(needed: &[&Needed]) -> Vec<&'static str> {
    needed.iter().flat_map(|(_, packages, _)| packages.split(' ')).collect()
}

fn unpacked() -> PathBuf {
    workspace::target().join("xtask/servers")
}

fn conda_dir() -> PathBuf {
    workspace::target().join("xtask/conda")
}

/// A failure is only printed: the caller reports what is missing afterwards.
fn conda(package: &str) -> Result<()> {
    println!("installing {package} into {}", conda_dir().display());
    let mut command = Command::new("micromamba");
    command.arg(if conda_dir().join("conda-meta").exists() { "install" } else { "create" });
    command
        .args([
            "--yes",
            "--override-channels",
            "--channel=conda-forge",
            package.trim_start_matches(CONDA),
            "--prefix",
        ])
        .arg(conda_dir());
    let (ended, text) = process::text(command, LIMIT, Read::Both)?;
    if !ended.ok() {
        println!("micromamba: {}\n{text}", ended.how());
    }
    Ok(())
}

/// Extracts a package's files without running its scripts.
fn unpack(package: &str) -> Result<()> {
    println!("unpacking the Debian package {package} into {}", unpacked().display());
    let dir = unpacked().join("download");
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    apt(&["download", package], &dir)?;
    for file in fs::read_dir(&dir).with_context(|| format!("read {}", dir.display()))?.flatten() {
        let mut extract = Command::new("dpkg");
        extract.arg("--extract").arg(file.path()).arg(unpacked());
        let (ended, text) = process::text(extract, LIMIT, Read::Both)?;
        ensure!(ended.ok(), "cannot unpack {package}: {text}");
    }
    fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))
}

/// A failure is only printed: the caller reports what is missing afterwards.
fn apt(args: &[&str], dir: &Path) -> Result<()> {
    let run = |args: &[&str]| {
        let mut command = Command::new("apt-get");
        command.arg("-q").args(args).current_dir(dir);
        command.env("DEBIAN_FRONTEND", "noninteractive").envs(NO_SERVICES);
        process::text(command, LIMIT, Read::Both)
    };
    if run(args)?.0.ok() {
        return Ok(());
    }
    // The package lists may be missing or outdated.
    run(&["update"])?;
    let (ended, text) = run(args)?;
    if !ended.ok() {
        println!("apt-get {}: {}\n{text}", args.join(" "), ended.how());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_install_reports_the_command_instead_of_running_it() {
        forbid();
        let needed = [("sh", "dash", "a shell"), ("proffer-absent", "proffer-a proffer-b", "for a test")];
        assert_eq!(
            need(&needed).expect_err("one is missing").to_string(),
            "missing: proffer-absent (for a test). On Debian: apt-get install proffer-a proffer-b"
        );
    }
}
