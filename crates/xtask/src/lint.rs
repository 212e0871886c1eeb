//! `cargo xtask lint`: format, clippy, the released API, house rules, Python, Java, dependencies' licences and advisories.
//!
//! What cannot be checked here, because its tool is missing, is reported as skipped.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use crate::process::{self, Limit, Read};
use crate::test::cargo_has;
use crate::test::output::Report;
use crate::{api, install, java, tidy, workspace};

pub(crate) const LIMIT: Limit = Limit::NONE;
const DOWNLOAD_LIMIT: Duration = Duration::from_secs(20 * 60);
const PYTHON_LIMIT: Duration = Duration::from_secs(120);
/// From PyPI, because a distribution's mypy only parses the syntax of the distribution's Python.
const MYPY: &str = "mypy==2.5.0";
/// Compiles each file that it is given, and writes nothing.
const COMPILE: &str = "import sys\nfor name in sys.argv[1:]: compile(open(name, 'rb').read(), name, 'exec')";
pub(crate) const CLIPPY: [&str; 9] = [
    "clippy",
    "--workspace",
    "--all-targets",
    "--features=proffer-tests/bench",
    "--keep-going",
    "--quiet",
    "--",
    "-D",
    "warnings",
];

/// Runs all of it; whether everything is clean.
pub(crate) fn run() -> Result<bool> {
    let mut report = Report::default();
    check(&mut report)?;
    println!("\n{report}");
    Ok(report.failed == 0)
}

/// Runs all of it; each check counts as one test.
pub(crate) fn check(report: &mut Report) -> Result<()> {
    if has_component("fmt", "rustfmt", report)? {
        cargo("format", &["fmt", "--all", "--", "--check"], report)?;
    }
    if has_component("clippy", "clippy", report)? {
        cargo("clippy", &CLIPPY, report)?;
        api::check(&api::Args::default(), report)?;
    }
    for (rule, check) in tidy::RULES {
        let problems = check()?;
        tell(rule, if problems.is_empty() { Ok(()) } else { Err(problems.join("\n  ")) }, report);
    }
    python(report)?;
    match java::tools() {
        Ok(()) => tell("Java", java::lint().map_err(|error| format!("{error:#}")), report),
        Err(why) => skip("Java", &format!("{why:#}"), report),
    }
    dependencies(report)
}

/// Whether `cargo SUBCOMMAND` is there; a part of the toolchain that is missing is added where rustup can.
fn has_component(subcommand: &str, component: &str, report: &mut Report) -> Result<bool> {
    if cargo_has(subcommand) {
        return Ok(true);
    }
    if !install::allowed() {
        skip(component, &format!("not installed: `rustup component add {component}`"), report);
        return Ok(false);
    }
    let mut add = Command::new("rustup");
    add.current_dir(workspace::root()).args(["component", "add", component]);
    // Without rustup there is nothing to add it with.
    let why = match process::text(add, DOWNLOAD_LIMIT, Read::Both) {
        Ok((ended, _)) if ended.ok() && cargo_has(subcommand) => return Ok(true),
        Ok((_, text)) => text.lines().last().unwrap_or_default().to_owned(),
        Err(error) => format!("{error:#}"),
    };
    skip(component, &format!("not installed, and `rustup component add {component}` failed: {why}"), report);
    Ok(false)
}

fn python(report: &mut Report) -> Result<()> {
    let files = workspace::tracked()?;
    let files: Vec<_> =
        files.iter().filter(|file| file.extension().is_some_and(|kind| kind == "py")).collect();
    let python = |args: &[&str]| {
        let mut command = Command::new("python3");
        command.current_dir(workspace::root()).args(args);
        command
    };
    let there = |args: &[&str]| {
        process::text(python(args), PYTHON_LIMIT, Read::Both).is_ok_and(|(ended, _)| ended.ok())
    };
    if !there(&["--version"]) {
        skip("Python", "there is no python3", report);
        return Ok(());
    }
    let mut compile = python(&["-c", COMPILE]);
    compile.args(&files);
    command("Python compiles", compile, report)?;
    let bin = match install::pip("mypy", &[MYPY]) {
        Ok(bin) => bin,
        Err(why) => {
            skip("types in Python", &format!("{why:#}"), report);
            return Ok(());
        }
    };
    // The generated stubs and gRPC are not there.
    let mut types = Command::new(bin.join("mypy"));
    types.current_dir(workspace::root()).args(["--cache-dir=/dev/null", "--ignore-missing-imports"]);
    types.args(files.iter().filter(|file| !file.starts_with("tests")));
    command("types in Python", types, report)
}

fn dependencies(report: &mut Report) -> Result<()> {
    if !cargo_has("deny") {
        skip("dependencies", "there is no cargo-deny (`cargo install cargo-deny --locked`)", report);
        return Ok(());
    }
    cargo("dependencies", &["deny", "--workspace", "check", "licenses", "bans", "sources"], report)?;
    let mut fetch = workspace::cargo();
    fetch.args(["deny", "--workspace", "fetch", "db"]);
    if process::show(fetch, DOWNLOAD_LIMIT)?.ok() {
        cargo("advisories", &["deny", "--workspace", "check", "advisories"], report)
    } else {
        skip("advisories", "their list cannot be fetched", report);
        Ok(())
    }
}

fn cargo(what: &str, args: &[&str], report: &mut Report) -> Result<()> {
    let mut cargo = workspace::cargo();
    cargo.args(args);
    command(what, cargo, report)
}

fn command(what: &str, command: Command, report: &mut Report) -> Result<()> {
    let ended = process::show(command, LIMIT)?;
    tell(what, if ended.ok() { Ok(()) } else { Err(ended.how()) }, report);
    Ok(())
}

pub(crate) fn tell(what: &str, result: Result<(), String>, report: &mut Report) {
    match &result {
        Ok(()) => println!("{what}: ok"),
        Err(why) => println!("{what}: FAILED\n  {why}"),
    }
    report.add_one(&format!("lint: {what}"), result.is_ok());
}

fn skip(what: &str, why: &str, report: &mut Report) {
    println!("{what}: skipped: {why}");
    report.skip(&format!("lint: {what}"), why);
}
