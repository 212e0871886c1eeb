//! `cargo xtask sim`: the simulator over many seeds, and over planted bugs.
//!
//! A simulator that never failed proves nothing. Each patch in `tests/planted` puts one classic mistake into a copy of
//! the product's code; the simulator, unchanged, has to find it by its general invariants.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::process::{self, Limit, Read};
use crate::workspace;

/// The simulator's binary, in package `proffer-tests`.
const PROGRAM: &str = "proffer-sim";
/// In how many seeds a planted bug must be caught.
pub(crate) const PLANT_SEEDS: u64 = 200;
/// The directory in `tests/planted` with the bugs of the plan engine.
const PLANS: &str = "plans/";
/// The one with the bugs of the planner for projects.
const PROJECTS: &str = "projects/";
/// The one with the bugs of the agent's core.
const AGENT: &str = "agent/";
/// The flags of a build for many seeds.
const OPTIMIZED: [&str; 4] = ["--profile", "sim", "-p", "proffer-tests"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How many seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed; a run of one seed is the same byte for byte.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Plant this bug first, one of `tests/planted`, or `all` of them; it must be caught within the seeds.
    #[arg(long, value_name = "NAME|all")]
    plant: Option<String>,
}

/// Runs the simulator; whether it found nothing, or the planted bugs.
pub(crate) fn run(args: &Args) -> Result<bool> {
    match args.plant.as_deref() {
        None => {
            let program = build(workspace::cargo(), &OPTIMIZED, &workspace::target().join("sim"))?;
            Ok(process::show(command(&program, args.seed, args.seeds), Limit::NONE)?.ok())
        }
        Some("all") => plant_all_from(args.seed, args.seeds),
        Some(name) => plant_one(name, args.seed, args.seeds),
    }
}

/// The call of the simulator for `seeds` seeds from `seed` on.
pub(crate) fn command(program: &Path, seed: u64, seeds: u64) -> Command {
    let mut command = Command::new(program);
    command.args(["--seeds", &seeds.to_string(), "--seed", &seed.to_string()]);
    command
}

/// Plants each bug in turn; whether all were caught.
pub(crate) fn plant_all(seeds: u64) -> Result<bool> {
    plant_all_from(1, seeds)
}

fn plant_all_from(seed: u64, seeds: u64) -> Result<bool> {
    let mut all = true;
    let mut names = plants()?;
    // A patch starts with its file's path. Within one crate, one build both removes a bug and adds the next.
    names.sort_by_cached_key(|name| (name.contains('/'), std::fs::read(patch(name)).ok()));
    for name in names {
        all &= plant_one(&name, seed, seeds)?;
    }
    Ok(all)
}

/// The names of the planted bugs.
pub(crate) fn plants() -> Result<Vec<String>> {
    let mut names = Vec::new();
    for prefix in ["", PLANS, PROJECTS, AGENT] {
        let dir = workspace::root().join("tests/planted").join(prefix);
        for entry in std::fs::read_dir(&dir).with_context(|| format!("read {}", dir.display()))? {
            let path = entry?.path();
            if path.extension().is_some_and(|kind| kind == "patch") {
                names.extend(path.file_stem().map(|name| format!("{prefix}{}", name.to_string_lossy())));
            }
        }
    }
    names.sort();
    Ok(names)
}

/// The file of a planted bug.
pub(crate) fn patch(name: &str) -> PathBuf {
    workspace::root().join("tests/planted").join(format!("{name}.patch"))
}

/// Plants one bug in a copy of the tree and looks for it; whether it was caught.
fn plant_one(name: &str, first: u64, seeds: u64) -> Result<bool> {
    if !plants()?.iter().any(|plant| plant == name) {
        bail!("there is no planted bug `{name}`; there are: {}", plants()?.join(" "));
    }
    if name.starts_with(PLANS) {
        return plant_in_planner(name, "proffer-packages", "PROFFER_PLAN_SEEDS", first, seeds);
    }
    if name.starts_with(PROJECTS) {
        return plant_in_planner(name, "proffer-projects", "PROFFER_PROJECT_SEEDS", first, seeds);
    }
    if name.starts_with(AGENT) {
        return plant_in_agent(name);
    }
    let program = build_copy(Some(&patch(name))).with_context(|| format!("planted bug {name}"))?;
    let mut command = command(&program, first, seeds);
    command.arg("--fail-fast");
    let (ended, text) = process::text(command, Limit::NONE, Read::Both)?;
    if ended.ok() {
        println!("{name}: MISSED by {seeds} seeds from {first} on");
        return Ok(false);
    }
    let Some((seed, violation)) = violation(&text) else {
        bail!("planted bug {name}: the simulator itself failed: {}\n{text}", ended.how());
    };
    println!("{name}: caught by seed {seed} after {} seeds: {violation}", seed - first + 1);
    Ok(true)
}

/// The command that runs the unit tests of a package in a copy of the tree that has the bug.
fn planted_tests(name: &str, package: &str, filter: &str) -> Result<Command> {
    let mut command = cargo_in_copy(Some(&patch(name)))?;
    command.args(["test", "-p", package, "--lib", filter]);
    Ok(command)
}

/// The same for a bug in the agent's core, which its random histories have to find. They have no seeds to replay.
fn plant_in_agent(name: &str) -> Result<bool> {
    let command = planted_tests(name, "proffer-agent", "core::model::")?;
    let (ended, text) = process::text(command, Limit::NONE, Read::Both)?;
    match text.lines().find_map(|line| line.strip_prefix("Test failed: ")) {
        Some(why) => println!("{name}: caught by a random history: {why}"),
        None if ended.ok() => println!("{name}: MISSED by the random histories"),
        None => bail!("planted bug {name}: the tests themselves failed: {}\n{text}", ended.how()),
    }
    Ok(!ended.ok())
}

/// The same for a bug in a planner, whose random histories take their seeds from `variable`.
fn plant_in_planner(name: &str, package: &str, variable: &str, first: u64, seeds: u64) -> Result<bool> {
    let mut command = planted_tests(name, package, "histories")?;
    command.env(variable, format!("{first}..{}", first + seeds));
    let (ended, text) = process::text(command, Limit::NONE, Read::Both)?;
    match text.lines().find_map(|line| Some(line.split_once(": ")?.0).filter(|it| it.contains(", seed "))) {
        Some(history) => println!("{name}: caught by the history {history}"),
        None if ended.ok() => println!("{name}: MISSED by {seeds} seeds from {first} on"),
        None => bail!("planted bug {name}: the tests themselves failed: {}\n{text}", ended.how()),
    }
    Ok(!ended.ok())
}

/// The first failing seed in the simulator's output, and what it violated: `seed N: what`.
fn violation(text: &str) -> Option<(u64, String)> {
    text.lines().find_map(|line| {
        let (seed, what) = line.strip_prefix("seed ")?.split_once(": ")?;
        Some((seed.parse().ok()?, what.to_owned()))
    })
}

/// Builds the simulator from a copy of the repository, to which `patch` is applied.
///
/// With a patch it is built as for the tests: a few seeds find most bugs, so optimizing would cost more than it saves.
pub(crate) fn build_copy(patch: Option<&Path>) -> Result<PathBuf> {
    // The example selects the tests' features; see `workspace::programs`.
    let as_tested = [&workspace::PACKAGES[..], &["--example", "first_offer"]].concat();
    let (flags, dir) = if patch.is_some() { (&as_tested[..], "debug") } else { (&OPTIMIZED[..], "sim") };
    build(cargo_in_copy(patch)?, flags, &workspace::target().join("planted/target").join(dir))
}

/// Builds the simulator, which `cargo` with these flags puts into `dir`.
fn build(mut cargo: Command, flags: &[&str], dir: &Path) -> Result<PathBuf> {
    cargo.args(["build", "--bin", PROGRAM]).args(flags);
    finish(cargo).context("build the simulator")?;
    Ok(dir.join(PROGRAM))
}

/// Cargo in a copy of the repository, to which `patch` is applied. All calls share the copy and its target directory.
fn cargo_in_copy(patch: Option<&Path>) -> Result<Command> {
    let [copy, target] = ["planted/tree", "planted/target"].map(|dir| workspace::target().join(dir));
    mirror(&copy)?;
    if let Some(patch) = patch {
        apply(patch, &copy)?;
        copy_dependencies(&workspace::target().join("debug"), &target.join("debug"))?;
    }
    let mut command = workspace::cargo();
    // A patch changes a few lines, so incremental builds pay off even in CI.
    command.current_dir(copy).env("CARGO_TARGET_DIR", target).env("CARGO_INCREMENTAL", "1");
    Ok(command)
}

/// Starts a new target directory with the compiled third-party crates of another.
///
/// The directory itself cannot be shared: cargo would take a crate with a planted bug for the repository's.
fn copy_dependencies(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        return Ok(());
    }
    let entries = std::fs::read_dir(from.join("build")).into_iter().flatten().flatten();
    let packages = entries.map(|entry| entry.path());
    let packages: Vec<_> = packages
        .filter(|it| it.file_name().is_some_and(|name| !name.to_string_lossy().starts_with("proffer")))
        .collect();
    if packages.is_empty() {
        return Ok(());
    }
    // Cargo would trust the fingerprints of an interrupted copy.
    let partial = to.with_extension("partial");
    std::fs::create_dir_all(partial.join("build"))
        .with_context(|| format!("create {}", partial.display()))?;
    let mut command = Command::new("cp");
    command.arg("-a").args(packages).arg(partial.join("build"));
    finish(command).with_context(|| format!("copy compiled crates to {}", partial.display()))?;
    std::fs::rename(&partial, to).with_context(|| format!("create {}", to.display()))
}

/// Runs a command, whose output matters only if it fails.
fn finish(command: Command) -> Result<()> {
    let (ended, text) = process::text(command, Limit::NONE, Read::Both)?;
    ensure!(ended.ok(), "{}\n{text}", ended.how());
    Ok(())
}

/// Makes `copy` hold exactly the repository's files; those that are equal keep their time, so that cargo does not
/// build them again.
fn mirror(copy: &Path) -> Result<()> {
    let tracked = BTreeSet::from_iter(workspace::tracked()?);
    for file in &tracked {
        let (from, to) = (workspace::root().join(file), copy.join(file));
        let text = std::fs::read(&from).with_context(|| format!("read {}", from.display()))?;
        if std::fs::read(&to).is_ok_and(|there| there == text) {
            continue;
        }
        let dir = to.parent().expect("it is below the copy");
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        std::fs::write(&to, text).with_context(|| format!("write {}", to.display()))?;
    }
    let mut dirs = vec![copy.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).with_context(|| format!("read {}", dir.display()))? {
            let path = entry?.path();
            let name = path.strip_prefix(copy).expect("it is below the copy");
            if path.is_dir() {
                dirs.push(path);
            } else if !tracked.contains(name) {
                std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
            }
        }
    }
    Ok(())
}

fn apply(patch: &Path, copy: &Path) -> Result<()> {
    let mut command = Command::new("git");
    // Below a clone git would look for the files in that clone; the ceiling hides it.
    command.current_dir(copy).arg("apply").arg(patch).env("GIT_CEILING_DIRECTORIES", workspace::target());
    finish(command).with_context(|| format!("apply {}", patch.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_violation_is_found() {
        let text = "seed 8: I-03: launch 4 started twice (x.rs:1)\nmore\nseed 9: x\nper seed   min\n";
        assert_eq!(violation(text), Some((8, "I-03: launch 4 started twice (x.rs:1)".into())));
        assert_eq!(violation("10 seeds green, 0 failed\n"), None);
    }
}
