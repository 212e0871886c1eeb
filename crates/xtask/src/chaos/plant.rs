//! Builds a master with a planted bug, without changing the repository or its target directory.
//!
//! The build runs in a private mount namespace, in which an overlay covers the repository. All paths stay the same, so
//! Cargo rebuilds only what the patch changes, and everything that it writes disappears with the namespace.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::build_flags;
use crate::{process, workspace};

/// Cargo's lock is taken outside the overlay, so that no other build changes the lower layer.
const SCRIPT: &str = r#"
root=$1 target=$2 patch=$3 out=$4
shift 4
exec 9< "$target/debug/.cargo-build-lock"
flock 9
mkdir "$out/overlay"
mount -t tmpfs proffer-planted "$out/overlay"
mkdir "$out/overlay/upper" "$out/overlay/work"
mount -t overlay -o "lowerdir=$root,upperdir=$out/overlay/upper,workdir=$out/overlay/work" proffer-planted "$root"
cd "$root"
git apply "$patch"
"$@"
cp "$target/debug/proffer-master" "$out"
"#;

/// A known bug.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plant {
    pub(super) name: &'static str,
    /// The start of the violation that it causes.
    violation: &'static str,
}

/// The bugs in `tests/planted/chaos`.
pub(crate) const PLANTS: [Plant; 1] =
    [Plant { name: "stale_state_read", violation: "not linearizable: key-" }];

impl Plant {
    pub(super) fn named(name: &str) -> Result<Self> {
        let plant = PLANTS.into_iter().find(|plant| plant.name == name);
        let names = PLANTS.map(|plant| plant.name).join(" ");
        plant.with_context(|| format!("there is no planted bug `{name}`; there are: {names}"))
    }

    pub(crate) fn patch(&self) -> PathBuf {
        workspace::root().join(format!("tests/planted/chaos/{}.patch", self.name))
    }

    /// Whether this bug causes such a violation. Any other one does not count as catching it.
    pub(super) fn explains(&self, violation: &str) -> bool {
        violation.starts_with(self.violation)
    }

    /// Replaces the master in `programs`.
    pub(super) fn build_master(&self, programs: &Path) -> Result<()> {
        let root = workspace::root().canonicalize().context("resolve the repository's path")?;
        let target = workspace::target().canonicalize().context("resolve the target directory")?;
        ensure!(
            target.starts_with(&root),
            "the planted bug would stay in {}: use a target directory inside the repository",
            target.display()
        );
        let cargo = workspace::cargo();
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-ec", SCRIPT, "sh"]);
        command.args([&root, &target, &self.patch(), programs]);
        command.arg(cargo.get_program()).arg("build").args(build_flags(&["proffer-master"]));
        cargo
            .get_envs()
            .filter(|(_, value)| value.is_none())
            .for_each(|(name, _)| _ = command.env_remove(name));
        let ended = process::show(command, process::Limit::NONE)?;
        ensure!(ended.ok(), "build the master with {}: {}", self.name, ended.how());
        Ok(())
    }
}
