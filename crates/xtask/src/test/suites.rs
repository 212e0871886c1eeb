//! Suites with runners of their own, as test cases, so that they share the queue with all other tests.

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::workspace::{self, Built};

/// The variable with the path of the saved [`Input`].
pub(super) const INPUT: &str = "XTASK_SUITES";
/// The start of the line in which a suite prints its report as JSON.
pub(super) const REPORT: &str = "REPORT: ";

/// What `cargo xtask test` passes to the suites.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Input {
    pub(super) built: Vec<Built>,
    /// The flags with which cargo selected the packages.
    pub(super) packages: Vec<String>,
    pub(super) long: bool,
}

impl Input {
    pub(super) fn save(&self) -> Result<PathBuf> {
        let path = workspace::scratch("suites.json")?;
        std::fs::write(&path, serde_json::to_vec(self)?)
            .with_context(|| format!("write {}", path.display()))?;
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{self, Limit, Read};
    use crate::test::output::{self, Report};
    use crate::{install, interrupt, java, vm};

    fn run(suite: impl FnOnce(&Input) -> Result<Report>) -> Result<()> {
        let Some(path) = std::env::var_os(INPUT) else {
            println!("SKIPPED: only `cargo xtask test` runs this");
            return Ok(());
        };
        // The parent has installed what it was allowed to.
        install::forbid();
        interrupt::catch();
        let report = suite(&serde_json::from_slice(&std::fs::read(path)?)?)?;
        println!("\n{REPORT}{}", serde_json::to_string(&report)?);
        assert_eq!(report.failed, 0);
        Ok(())
    }

    #[test]
    fn cgroup_v2() -> Result<()> {
        run(|input| vm::test(&input.built, input.long))
    }

    #[test]
    fn java_drivers() -> Result<()> {
        run(|input| java::test(&input.built, input.long))
    }

    #[test]
    fn doc_examples() -> Result<()> {
        run(|input| {
            let mut report = Report::default();
            // Cargo refuses to look for examples where there is no library.
            if input.built.iter().any(|built| built.kind == "lib") {
                let mut command = workspace::cargo();
                command.args(["test", "--doc", "--no-fail-fast"]).args(&input.packages);
                let (ended, text) = process::text(command, Limit::NONE, Read::Both)?;
                output::tell("examples in the documentation", &ended, &text, &mut report);
            }
            Ok(report)
        })
    }
}
