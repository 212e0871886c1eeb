//! `cargo xtask dist`: the files of a release.

mod package;
mod platform;
#[cfg(test)]
mod tests;
mod tree;
pub(crate) mod trial;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::ValueEnum;

use package::Packer;
pub(crate) use platform::Platform;
use tree::{Tree, tool};

use crate::install::{self, Needed};
use crate::workspace::{self, Built};

/// The released programs, with their packages. The first is the client.
const PROGRAMS: [(&str, &str); 5] = [
    ("proffer", "proffer-cli"),
    ("proffer-master", "proffer-master"),
    ("proffer-agent", "proffer-agent"),
    ("proffer-executor", "proffer-executor"),
    ("proffer-services", "proffer-services"),
];

const VERSION: &str = env!("CARGO_PKG_VERSION");
const INSTALLER: &str = "install.sh";
const DPKG: Needed = ("dpkg-deb", "dpkg", "to make the Debian package");
const RPM: Needed = ("rpmbuild", "rpm", "to make the RPM");

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The default is every platform whose standard library can be installed.
    platforms: Vec<Platform>,
}

pub(crate) fn run(args: &Args) -> Result<bool> {
    let mut platforms = args.platforms.clone();
    if platforms.is_empty() {
        for &platform in Platform::value_variants() {
            if is_available(platform.prepare())? {
                platforms.push(platform);
            }
        }
    }
    release(&platforms).map(|_| true)
}

/// Builds and packs, and returns the directory with the files.
pub(crate) fn release(platforms: &[Platform]) -> Result<PathBuf> {
    platforms.iter().try_for_each(|platform| platform.prepare())?;
    let (has_dpkg, has_rpm) = (is_available(install::need(&[DPKG]))?, is_available(install::need(&[RPM]))?);
    let dir = workspace::target().join("dist");
    for &platform in platforms {
        let programs = platform.build()?;
        let tree = if platform.is_linux() {
            Tree::node(&programs, &man_page_generator()?)?
        } else {
            Tree::client(&programs)?
        };
        let packer = Packer { tree: &tree, platform, version: VERSION, to: &dir, is_quick: false };
        let mut files = vec![packer.tarball()?];
        if platform.is_linux() {
            files.extend(has_dpkg.then(|| packer.deb()).transpose()?);
            files.extend(has_rpm.then(|| packer.rpm()).transpose()?);
        }
        for file in files {
            println!("{} ({:.1} MB)", file.display(), file.metadata()?.len() as f64 / 1e6);
        }
        add_checksums(&dir, VERSION)?;
    }
    Ok(dir)
}

/// A missing tool only costs the files that need it, except in CI, whose releases must be complete.
fn is_available(prepared: Result<()>) -> Result<bool> {
    match prepared {
        Err(why) if !crate::in_ci() => {
            println!("skipped: {why:#}");
            Ok(false)
        }
        other => other.map(|()| true),
    }
}

/// Adds the install script and `SHA256SUMS`, which lists all files of the version, so that platforms can be built one at a time.
fn add_checksums(dir: &Path, version: &str) -> Result<()> {
    fs::copy(workspace::root().join("deploy").join(INSTALLER), dir.join(INSTALLER)).context(INSTALLER)?;
    let names =
        Platform::value_variants().iter().flat_map(|&platform| package::file_names(platform, version));
    let mut command = Command::new("sha256sum");
    command.current_dir(dir).arg(INSTALLER).args(names.filter(|name| dir.join(name).exists()));
    fs::write(dir.join("SHA256SUMS"), tool(&mut command)?).context("write SHA256SUMS")
}

/// Builds it without optimization, which would take as long as for all released programs. With the workspace's features, it shares the tests' crates.
fn man_page_generator() -> Result<PathBuf> {
    one(&workspace::build(&["--workspace", "--example", "man-pages"])?, "man-pages")
}

/// The released programs among what was built.
fn find(built: &[Built]) -> Result<Vec<PathBuf>> {
    PROGRAMS.iter().map(|(name, _)| one(built, name)).collect()
}

/// A program among what was built.
fn one(built: &[Built], name: &str) -> Result<PathBuf> {
    let found = built.iter().find(|built| !built.test && built.name == name);
    found.map(|built| built.program.clone()).with_context(|| format!("cargo built no {name}"))
}
