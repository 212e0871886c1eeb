//! The platforms of a release, and their programs.
//!
//! Zig compiles the C code and links. It knows the symbols of old glibc versions and of macOS, so any Linux machine builds all of them.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use super::tree::tool;
use super::{PROGRAMS, one};
use crate::{install, workspace};

/// The oldest glibc with which the programs start.
pub(super) const GLIBC: &str = "2.28";
const ZIGBUILD: &str = "cargo-zigbuild";
/// From PyPI.
const LINKER: [&str; 2] = ["cargo-zigbuild==0.25.1", "ziglang==0.17.1"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Platform {
    #[value(name = "linux-x86-64")]
    LinuxX86_64,
    LinuxArm64,
    /// Only the client.
    MacosArm64,
}

impl Platform {
    pub(super) const HOST: Self =
        if cfg!(target_arch = "aarch64") { Self::LinuxArm64 } else { Self::LinuxX86_64 };

    pub(super) fn is_linux(self) -> bool {
        self != Self::MacosArm64
    }

    /// As Rust and RPM name it.
    pub(super) fn architecture(self) -> &'static str {
        if self == Self::LinuxX86_64 { "x86_64" } else { "aarch64" }
    }

    pub(super) fn debian_architecture(self) -> &'static str {
        if self == Self::LinuxX86_64 { "amd64" } else { "arm64" }
    }

    fn target(self) -> String {
        format!(
            "{}-{}",
            self.architecture(),
            if self.is_linux() { "unknown-linux-gnu" } else { "apple-darwin" }
        )
    }

    /// Installs the platform's standard library, unless it is there.
    pub(super) fn prepare(self) -> Result<()> {
        let target = self.target();
        let dir = tool(workspace::tool("rustc").args(["--print=target-libdir", "--target", &target]))?;
        let added =
            || install::allowed() && tool(workspace::tool("rustup").args(["target", "add", &target])).is_ok();
        ensure!(
            PathBuf::from(dir.trim()).is_dir() || added(),
            "Rust's standard library for {target} is missing: run `rustup target add {target}`"
        );
        Ok(())
    }

    /// Builds the optimized and stripped programs.
    pub(super) fn build(self) -> Result<Vec<PathBuf>> {
        let (target, programs) = if self.is_linux() {
            (format!("{}.{GLIBC}", self.target()), &PROGRAMS[..])
        } else {
            (self.target(), &PROGRAMS[..1])
        };
        let mut command = workspace::tool(ZIGBUILD);
        command.env("PATH", linker_path()?).args([
            "zigbuild",
            "--locked",
            "--profile=dist",
            "--target",
            &target,
        ]);
        command.envs([("CARGO_PROFILE_DIST_DEBUG", "false"), ("CARGO_PROFILE_DIST_STRIP", "symbols")]);
        command.args(programs.iter().flat_map(|(_, package)| ["-p", package]));
        let built = workspace::build_with(command)?;
        programs.iter().map(|(name, _)| one(&built, name)).collect()
    }
}

/// A `PATH` with cargo-zigbuild and Zig. Unless the machine has them, they are installed below the target directory.
fn linker_path() -> Result<OsString> {
    if install::exists(ZIGBUILD) {
        return Ok(install::path());
    }
    let bin = install::pip(ZIGBUILD, &LINKER)
        .with_context(|| format!("the linker is missing: run `pip install {}`", LINKER.join(" ")))?;
    Ok(std::env::join_paths([bin].into_iter().chain(std::env::split_paths(&install::path())))?)
}
