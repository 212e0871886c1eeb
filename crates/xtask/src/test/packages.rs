//! `cargo xtask test --packages`: each package with its real software, on a secured cluster of its own.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::output::Report;
use crate::images::Registry;
use crate::{dev, install, process, workspace};

const LIMIT: Duration = Duration::from_secs(40 * 60);

/// Tests these packages, or all if there are no names, one at a time.
pub(super) fn run(names: &[String], official: bool, mut report: Report) -> Result<bool> {
    install::need(&[
        ("mkfs.btrfs", "btrfs-progs", "to enforce the size of volumes"),
        ("restic", "conda-forge::restic", "to take backups"),
        ("mvn", "maven", "to build the tests' Java jobs"),
    ])?;
    let programs = dev::build()?;
    let registry = (!official).then(|| Registry::start(names, 0)).transpose()?;
    let agent_flag = registry.as_ref().map(Registry::agent_flag).unwrap_or_default();
    let files = std::fs::read_dir(workspace::root().join("tests/packages"))?.flatten();
    let mut files: Vec<_> = files.map(|file| file.path()).collect();
    files.sort();
    for file in files {
        let name =
            file.file_name().and_then(|name| name.to_str()?.strip_prefix("test_")?.strip_suffix(".py"));
        let Some(name) = name.map(|name| name.replace('_', "-")) else { continue };
        if names.is_empty() || names.contains(&name) {
            let mut test = Command::new("python3");
            test.env("PATH", install::path()).arg("-Bu").arg(&file).arg(&programs.cli).arg(&agent_flag);
            let ended = process::show(test, LIMIT)?;
            println!("package {name}: {} ({:.0} s)", ended.how(), ended.took.as_secs_f64());
            report.add_one(&format!("package {name}"), ended.ok());
        }
    }
    ensure!(report.passed + report.failed > 0, "no test in tests/packages has such a name");
    println!("\n{report}");
    Ok(report.failed == 0)
}
