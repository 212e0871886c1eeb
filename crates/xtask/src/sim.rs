//! `cargo xtask sim`: the simulator over many seeds, and over planted bugs.
//!
//! A simulator that never failed proves nothing. Each patch in `tests/planted` puts one classic mistake into a copy of
//! the product's code; the simulator, unchanged, has to find it by its general invariants.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::process::{self, Read};
use crate::workspace;

/// The simulator's binary, in package `proffer-tests`.
pub(crate) const PROGRAM: &str = "proffer-sim";
/// In how many seeds a planted bug must be caught.
pub(crate) const PLANT_SEEDS: u64 = 200;
/// The directory in `tests/planted` with the bugs of the plan engine.
const PLANS: &str = "plans/";
/// The one with the bugs of the agent's core.
const AGENT: &str = "agent/";
const BUILD_LIMIT: Duration = Duration::from_secs(30 * 60);
const SEED_LIMIT: Duration = Duration::from_secs(30);
/// How long the simulator may take beside other programs.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60 * 60);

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
            let program = build(workspace::root(), None)?;
            Ok(process::show(command(&program, args.seed, args.seeds), limit(args.seeds))?.ok())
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
    for name in plants()? {
        all &= plant_one(&name, seed, seeds)?;
    }
    Ok(all)
}

/// The names of the planted bugs.
pub(crate) fn plants() -> Result<Vec<String>> {
    let mut names = Vec::new();
    for prefix in ["", PLANS, AGENT] {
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
        return plant_in_plans(name, first, seeds);
    }
    if name.starts_with(AGENT) {
        return plant_in_agent(name);
    }
    let program = build_copy(Some(&patch(name))).with_context(|| format!("planted bug {name}"))?;
    let mut command = command(&program, first, seeds);
    command.arg("--fail-fast");
    let (ended, text) = process::text(command, limit(seeds), Read::Both)?;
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
    let copy = workspace::target().join("planted/tree");
    mirror(&copy)?;
    apply(&patch(name), &copy)?;
    let mut command = workspace::cargo();
    command.current_dir(&copy).args(["test", "--profile", "sim", "-p", package, "--lib", filter]);
    command.env("CARGO_TARGET_DIR", workspace::target().join("planted/target"));
    Ok(command)
}

/// The same for a bug in the agent's core, which its random histories have to find. They have no seeds to replay.
fn plant_in_agent(name: &str) -> Result<bool> {
    let command = planted_tests(name, "proffer-agent", "core::model::")?;
    let (ended, text) = process::text(command, BUILD_LIMIT, Read::Both)?;
    match text.lines().find_map(|line| line.strip_prefix("Test failed: ")) {
        Some(why) => println!("{name}: caught by a random history: {why}"),
        None if ended.ok() => println!("{name}: MISSED by the random histories"),
        None => bail!("planted bug {name}: the tests themselves failed: {}\n{text}", ended.how()),
    }
    Ok(!ended.ok())
}

/// The same for a bug in the plan engine.
fn plant_in_plans(name: &str, first: u64, seeds: u64) -> Result<bool> {
    let mut command = planted_tests(name, "proffer-packages", "histories")?;
    command.env("PROFFER_PLAN_SEEDS", format!("{first}..{}", first + seeds));
    let (ended, text) = process::text(command, BUILD_LIMIT, Read::Both)?;
    match text.lines().find_map(|line| Some(line.split_once(": ")?.0).filter(|it| it.contains(", seed "))) {
        Some(history) => println!("{name}: caught by the history {history}"),
        None if ended.ok() => println!("{name}: MISSED by {seeds} seeds from {first} on"),
        None => bail!("planted bug {name}: the tests themselves failed: {}\n{text}", ended.how()),
    }
    Ok(!ended.ok())
}

pub(crate) fn limit(seeds: u64) -> Duration {
    SEED_LIMIT.saturating_mul(u32::try_from(seeds.max(2)).unwrap_or(u32::MAX))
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
/// All calls share the copy and its target directory, so only the first is a cold build.
pub(crate) fn build_copy(patch: Option<&Path>) -> Result<PathBuf> {
    let copy = workspace::target().join("planted/tree");
    mirror(&copy)?;
    if let Some(patch) = patch {
        apply(patch, &copy)?;
    }
    build(&copy, Some(&workspace::target().join("planted/target")))
}

/// Builds the simulator in the profile made for it, from the workspace at `root`.
fn build(root: &Path, target: Option<&Path>) -> Result<PathBuf> {
    let mut command = workspace::cargo();
    command.current_dir(root).args(["build", "--profile", "sim", "-p", "proffer-tests", "--bin", PROGRAM]);
    if let Some(target) = target {
        command.env("CARGO_TARGET_DIR", target);
        // A patch changes a few lines, so incremental builds pay off even in CI. Violations need no debug info.
        command.env("CARGO_INCREMENTAL", "1").env("CARGO_PROFILE_SIM_DEBUG", "false");
    }
    let (ended, text) = process::text(command, BUILD_LIMIT, Read::Both)?;
    if !ended.ok() {
        bail!("build the simulator: {}\n{text}", ended.how());
    }
    Ok(target.map_or_else(workspace::target, Path::to_owned).join("sim").join(PROGRAM))
}

/// Makes `copy` hold exactly the repository's files; those that are equal keep their time, so that cargo does not
/// build them again.
fn mirror(copy: &Path) -> Result<()> {
    let tracked = workspace::tracked()?;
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
            } else if !tracked.iter().any(|file| file == name) {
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
    let (ended, text) = process::text(command, Duration::from_secs(60), Read::Both)?;
    if !ended.ok() {
        bail!("apply {}: {}\n{text}", patch.display(), ended.how());
    }
    Ok(())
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
