//! Whether the programs are installed, and in which versions.

use std::path::{Path, PathBuf};
use std::process::Command;

use proffer_support::finding::{Check, Finding};

use super::{complaint, run};
use crate::args::access::Places;
use crate::args::reset::Daemon;
use crate::node::{install, service};

pub(super) const REINSTALL: &str = "install all programs of one release; after `cargo install`, run `proffer admin install` from its directory";
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Where the edge proxy's task looks for HAProxy.
const TASK_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const HAPROXY_MIN: (u32, u32) = (2, 4);

/// The copy of a program that a daemon will use, which under systemd need not be beside this one.
pub(super) fn path(daemon: Daemon, name: &str, places: &Places) -> PathBuf {
    let unit = (service::is_systemd(places) && !install::is_due(places)).then(|| service::unit(daemon));
    let unit = unit.flatten().unwrap_or_default();
    let started = unit.lines().rev().find_map(|line| line.strip_prefix("ExecStart=")?.split(' ').next());
    let own = format!("proffer-{}", daemon.name());
    let started = started.map(Path::new).filter(|it| it.is_absolute() && it.ends_with(&own));
    started.map_or_else(|| service::beside(name), |it| it.with_file_name(name))
}

pub(super) async fn of(daemon: Daemon, places: &Places) -> Vec<Finding> {
    let check = Check("programs");
    let names: &[&str] = match daemon {
        Daemon::Master => &["proffer-master", "proffer-services"],
        Daemon::Agent => &["proffer-agent", "proffer-executor", "proffer-services"],
    };
    let mut findings = Vec::new();
    if install::is_due(places) {
        findings.extend(install::source().err().map(|it| check.fatal(it.what, it.next)));
    } else if service::is_systemd(places) && service::unit(daemon).is_none() {
        findings.push(check.fatal(format!("systemd has no unit {}", names[0]), "install proffer's package"));
    }
    for name in names {
        let path = path(daemon, name, places);
        match version(Command::new(&path), "--version").await {
            Ok(found) if found == VERSION => {}
            Ok(found) => findings.push(check.failed(
                format!("{} is version {found}, but this command is {VERSION}", path.display()),
                REINSTALL,
            )),
            Err(why) => {
                let finding = check.failed(format!("cannot run {}: {why}", path.display()), REINSTALL);
                findings.push(Finding { fatal: *name == names[0], ..finding });
            }
        }
    }
    if findings.is_empty() {
        findings.push(check.ok(format!("the {}'s programs are version {VERSION}", daemon.name())));
    }
    findings
}

async fn version(mut command: Command, flag: &str) -> Result<String, String> {
    command.arg(flag);
    let output = run(command).await?;
    let text = String::from_utf8_lossy(&output.stdout);
    let found = text.split_whitespace().find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    found.map(str::to_owned).ok_or_else(|| complaint(&output))
}

pub(crate) async fn haproxy() -> Finding {
    let mut command = Command::new("haproxy");
    command.env("PATH", TASK_PATH);
    judge_haproxy(version(command, "-v").await)
}

fn judge_haproxy(version: Result<String, String>) -> Finding {
    let (check, (major, minor)) = (Check("haproxy"), HAPROXY_MIN);
    let remedy = format!(
        "install HAProxy {major}.{minor} or later (`apt-get install haproxy` or `dnf install haproxy`), then run `systemctl \
         disable --now haproxy`"
    );
    let numbers = |text: &str| {
        let mut numbers = text.split(['.', '-']).map(|it| it.parse::<u32>().ok());
        numbers.next()?.zip(numbers.next()?)
    };
    match version {
        Ok(found) if numbers(&found).is_some_and(|it| it < HAPROXY_MIN) => {
            check.failed(format!("HAProxy {found} is too old for the edge proxy"), remedy)
        }
        Ok(found) => check.ok(format!("HAProxy {found}")),
        Err(why) => check.failed(format!("the edge proxy cannot run haproxy: {why}"), remedy),
    }
}

#[test]
fn haproxy_versions_are_compared_as_numbers() {
    let works = |version: &str| judge_haproxy(Ok(version.into())).remedy.is_none();
    assert_eq!(
        ["1.8.27-493ce0b", "2.2.9", "2.6.12-1+deb12u1", "2.10-dev1", "3.0"].map(works),
        [false, false, true, true, true]
    );
}
