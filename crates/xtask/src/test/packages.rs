//! `cargo xtask test --packages`: each package with its real software, on a secured cluster of its own.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::output::Report;
use crate::images::Registry;
use crate::{dev, install, process, workspace};

const LIMIT: Duration = Duration::from_secs(40 * 60);

/// Tests these packages, or all if there are no names, one at a time.
pub(super) fn run(names: &[String], mut report: Report) -> Result<bool> {
    install::need(&[
        ("mkfs.btrfs", "btrfs-progs", "to enforce the size of volumes"),
        ("restic", "conda-forge::restic", "to take backups"),
    ])?;
    let programs = dev::build()?;
    let registry = Registry::start(names, 0)?;
    let files = std::fs::read_dir(workspace::root().join("tests/packages"))?.flatten();
    let mut files: Vec<_> = files.map(|file| file.path()).collect();
    files.sort();
    for file in files {
        let name =
            file.file_name().and_then(|name| name.to_str()?.strip_prefix("test_")?.strip_suffix(".py"));
        let Some(name) = name.map(|name| name.replace('_', "-")) else { continue };
        if names.is_empty() || names.contains(&name) {
            let mut test = Command::new("python3");
            test.env("PATH", install::path())
                .arg("-Bu")
                .arg(&file)
                .arg(&programs.cli)
                .arg(registry.agent_flag());
            let ended = process::show(test, LIMIT)?;
            println!("package {name}: {} ({:.0} s)", ended.how(), ended.took.as_secs_f64());
            report.add_one(&format!("package {name}"), ended.ok());
        }
    }
    println!("\n{report}");
    Ok(report.failed == 0)
}
