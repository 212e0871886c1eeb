//! `cargo xtask test`: every test, counted.
//!
//! Everything is built once, in one profile. Then each test program runs by itself. One in which no test has ended for long
//! hangs: it fails, and the rest still runs. How long all of its tests take together depends on their number and on the
//! machine, and has no limit. A test that cannot run here says so with a line `SKIPPED: <test>: <reason>` and is counted
//! as skipped. A test that ran a container says on which version of cgroups with a line `RAN: cgroup v1` or
//! `RAN: cgroup v2`.
//!
//! The tests of containers run again on pure cgroup v2 in a virtual machine (`vm`), which uses one processor, beside the
//! other test programs. The stories of whole clusters, some of which measure, come when it is done. The simulator has
//! what processor time the others leave, at the lowest priority. `--long` adds what takes long and seldom finds anything
//! new: see [`Args::long`].

pub(crate) mod output;
mod packages;
pub(crate) mod prerequisites;
mod skips;

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::process::{self, Limit, Read};
use crate::workspace::{self, Built};
use crate::{dist, install, sim, vm};
use output::Report;
pub(crate) use prerequisites::cargo_has;

/// From cold on two slow cores.
const BUILD_LIMIT: Duration = Duration::from_secs(20 * 60);
/// From one test of a program to the next.
const PROGRAM_LIMIT: Duration = Duration::from_secs(5 * 60);
/// The same for those with whole clusters, one of which first makes images of real software.
const STORIES_LIMIT: Duration = Duration::from_secs(12 * 60);
const DOCS_LIMIT: Duration = Duration::from_secs(6 * 60);
const SEEDS: u64 = 40;
const LONG_SEEDS: u64 = 1_000;
const STORIES: &str = "proffer-tests";
/// With this variable the test programs of a stable toolchain take unstable flags.
const UNSTABLE: (&str, &str) = ("RUSTC_BOOTSTRAP", "1");

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Args {
    /// Also run what takes long, as before a release: 1,000 seeds of the simulator, every planted bug, all tests of
    /// containers on cgroup v2, an image with a million files, and the Debian package.
    #[arg(long)]
    long: bool,
    /// How many seeds the simulator runs [default: 40, or 1000 with --long].
    #[arg(long)]
    seeds: Option<u64>,
    /// Plant each known bug and see it caught: builds once more per bug.
    #[arg(long)]
    planted: bool,
    /// Only the tests of these packages, as in `-p proffer-wal`; without the simulator.
    #[arg(short, long, value_name = "PACKAGE")]
    package: Vec<String>,
    /// Instead, test the catalog's packages with their real software, one at a time: all, or those named.
    #[arg(long, num_args = 0.., value_name = "NAME", conflicts_with_all = ["long", "seeds", "planted", "package"])]
    packages: Option<Vec<String>>,
}

/// Runs everything; whether nothing failed. `report` has what ran before. With `strict`, unexpected skips are failures.
pub(crate) fn run(args: &Args, mut report: Report, strict: bool) -> Result<bool> {
    if let Some(names) = &args.packages {
        return packages::run(names, report);
    }
    let expected = strict.then(skips::Expected::read).transpose()?;
    prerequisites::check(&args.package);
    let (kernel, built) = std::thread::scope(|scope| {
        // Its downloads need no processor, which the compiler does.
        let kernel = vm::has_tests_of(&args.package, args.long).then(|| scope.spawn(vm::prepare));
        let built = build(&args.package);
        (kernel.map(|kernel| kernel.join().expect("it does not panic")), built)
    });
    let built = built?;
    let in_machine = || match kernel {
        Some(kernel) => vm::test(&built, kernel, args.long),
        None => Ok(Report::default()),
    };
    std::thread::scope(|scope| -> Result<()> {
        let machine = scope.spawn(in_machine);
        let simulator =
            (args.package.is_empty() && !args.long).then(|| scope.spawn(|| run_sim(args, &built)));
        run_programs(args, &built, false, &mut report)?;
        run_docs(args, &built, &mut report)?;
        report.join(machine.join().expect("it does not panic")?);
        run_programs(args, &built, true, &mut report)?;
        if let Some(simulator) = simulator {
            report.join(simulator.join().expect("it does not panic")?);
        }
        Ok(())
    })?;
    let whole = args.package.is_empty();
    if whole && args.long {
        report.join(run_sim(args, &built)?);
    }
    if whole && (args.long || args.planted) {
        let caught = sim::plant_all(sim::PLANT_SEEDS)?;
        report.add_one("planted bugs", caught);
    }
    if whole && args.long {
        report.join(dist::trial::test(&built)?);
    }
    if let Some(expected) = &expected {
        report.fail_skips_except(expected);
    }
    println!("\n{report}");
    Ok(report.failed == 0)
}

/// Builds the programs and their tests; examples are for `lint` to look at.
fn build(packages: &[String]) -> Result<Vec<Built>> {
    println!("building everything, tests included");
    let start = Instant::now();
    let mut flags = vec!["--bins", "--tests"];
    if packages.is_empty() {
        flags.push("--workspace");
    }
    packages.iter().for_each(|package| flags.extend(["-p", package]));
    let built = workspace::build(&flags, BUILD_LIMIT)?;
    println!("built in {} s", start.elapsed().as_secs());
    Ok(built)
}

/// Runs the test programs: those of whole clusters, or all others.
fn run_programs(args: &Args, built: &[Built], stories: bool, report: &mut Report) -> Result<()> {
    let is_story = |built: &Built| built.package == STORIES && built.kind == "test";
    let mut programs: Vec<&Built> =
        built.iter().filter(|built| built.test && is_story(built) == stories).collect();
    programs.sort_by_key(|built| (&built.package, &built.kind, &built.name));
    let time = if stories { STORIES_LIMIT } else { PROGRAM_LIMIT };
    // A test has two such lines at most: one after a minute, and one at its end.
    let limit = Limit { time, renewed_by: Some("test ") };
    for program in programs {
        let mut command = Command::new(&program.program);
        // As cargo does it: in the package's directory.
        command.current_dir(&program.dir).env("CARGO_MANIFEST_DIR", &program.dir);
        command.env("PATH", install::path());
        command.arg("--show-output").args(time_flags(&program.program)).env(UNSTABLE.0, UNSTABLE.1);
        if stories {
            // They wait more than they work.
            let cpus = std::thread::available_parallelism().map_or(1, usize::from);
            command.arg(format!("--test-threads={}", cpus + 2));
            command.args(args.long.then_some("--include-ignored"));
        }
        let (ended, text) = process::text(command, limit, Read::Both)?;
        output::tell(&program.title(), &ended, &text, report);
    }
    Ok(())
}

/// The flags with which a test program prints how long each test took, if it knows them: they are not stable. All
/// programs are of one toolchain, so one is asked.
pub(crate) fn time_flags(program: &Path) -> &'static [&'static str] {
    const FLAGS: [&str; 2] = ["-Zunstable-options", "--report-time"];
    static KNOWN: OnceLock<bool> = OnceLock::new();
    let known = KNOWN.get_or_init(|| {
        let mut command = Command::new(program);
        command.args(FLAGS).arg("--list").env(UNSTABLE.0, UNSTABLE.1).stdin(Stdio::null());
        command.output().is_ok_and(|output| output.status.success())
    });
    if *known { &FLAGS } else { &[] }
}

/// Examples in the documentation of libraries; cargo refuses to look for them in a package that has none.
fn run_docs(args: &Args, built: &[Built], report: &mut Report) -> Result<()> {
    let mut command = workspace::cargo();
    command.args(["test", "--doc", "--no-fail-fast"]);
    if args.package.is_empty() {
        command.arg("--workspace");
    } else {
        let mut libraries = built.iter().filter(|built| built.test && built.kind == "lib").peekable();
        if libraries.peek().is_none() {
            return Ok(());
        }
        libraries.for_each(|library| {
            command.args(["-p", &library.package]);
        });
    }
    let (ended, text) = process::text(command, DOCS_LIMIT, Read::Both)?;
    output::tell("examples in the documentation", &ended, &text, report);
    Ok(())
}

/// Runs the simulator: beside other tests, or with `--long` alone.
fn run_sim(args: &Args, built: &[Built]) -> Result<Report> {
    let seeds = args.seeds.unwrap_or(if args.long { LONG_SEEDS } else { SEEDS });
    // Many seeds are worth a build that runs them faster.
    let program = match built.iter().find(|built| built.name == sim::PROGRAM && !built.test) {
        Some(built) if !args.long => built.program.clone(),
        _ => sim::build(workspace::root(), None)?,
    };
    let simulate = sim::command(&program, 1, seeds);
    let mut command = Command::new("nice");
    // Its limit is of the processor's time: what runs beside it comes first, for as long as it takes.
    let limit = format!("--cpu={}", sim::limit(seeds).as_secs());
    command.args(["-n", "19", "prlimit", &limit]).arg(simulate.get_program()).args(simulate.get_args());
    let (ended, text) = process::text(command, sim::PATIENCE, Read::Both)?;
    println!("{text}simulator, {seeds} seeds: {} ({:.1} s)", ended.how(), ended.took.as_secs_f64());
    let mut report = Report::default();
    report.add_one("simulator", ended.ok());
    Ok(report)
}
