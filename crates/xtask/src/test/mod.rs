//! `cargo xtask test`: every test, counted.
//!
//! Everything is built once, in one profile. Then each test program runs by itself. One in which no test has ended for long
//! hangs: it fails, and the rest still runs. How long all of its tests take together depends on their number and on the
//! machine, and has no limit. A test that cannot run here says so with a line `SKIPPED: <test>: <reason>` and is counted
//! as skipped. A test that ran a container says on which version of cgroups with a line `RAN: cgroup v1` or
//! `RAN: cgroup v2`.
//!
//! The tests of containers run again on pure cgroup v2 in a virtual machine (`vm`), which uses one processor, beside the
//! other test programs. The stories of whole clusters, some of which measure, come when it is done. The simulator and the
//! tests that only compute get the CPU time that the others leave: see [`Lane`]. `--long` adds what takes long and seldom
//! finds anything new: see [`Part`].

mod lanes;
mod long;
pub(crate) mod output;
mod packages;
pub(crate) mod prerequisites;
mod skips;

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::process::{self, Limit, Read};
use crate::workspace::{self, Built};
use crate::{install, java, sim, vm};
use lanes::Lane;
use long::Part;
use output::Report;
pub(crate) use prerequisites::cargo_has;

/// From cold on two slow cores.
const BUILD_LIMIT: Duration = Duration::from_secs(40 * 60);
/// From one test of a program to the next.
const PROGRAM_LIMIT: Duration = Duration::from_secs(5 * 60);
/// The same for those with whole clusters, one of which first makes images of real software.
const STORIES_LIMIT: Duration = Duration::from_secs(12 * 60);
/// The CPU time of a test program in the background.
const CPU_LIMIT: Duration = Duration::from_secs(15 * 60);
const SEEDS: u64 = 40;
const STORIES: &str = "proffer-tests";
/// With this variable the test programs of a stable toolchain take unstable flags.
const UNSTABLE: (&str, &str) = ("RUSTC_BOOTSTRAP", "1");

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Args {
    /// Also run the slow tests, as before a release. With a PART, run only that part of them.
    #[arg(long, value_name = "PART")]
    long: Option<Option<Part>>,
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

impl Args {
    /// The parts that run one at a time, after any other tests.
    fn parts(&self) -> Result<Vec<Part>> {
        Ok(match self.long {
            Some(Some(part)) => {
                ensure!(
                    self.package.is_empty() && !self.planted,
                    "--long PART runs alone: omit -p and --planted"
                );
                ensure!(self.seeds.is_none() || part == Part::Sim, "--seeds applies only to the part `sim`");
                vec![part]
            }
            _ if !self.package.is_empty() => Vec::new(),
            // The other parts repeat or extend runs that the ordinary tests have anyway.
            Some(None) => vec![Part::Sim, Part::Planted, Part::Spark, Part::Dist, Part::Toil, Part::Fuzz],
            None => Vec::from_iter(self.planted.then_some(Part::Planted)),
        })
    }
}

/// Runs everything; whether nothing failed. `report` has what ran before. With `strict`, unexpected skips are failures.
pub(crate) fn run(args: &Args, mut report: Report, strict: bool) -> Result<bool> {
    if let Some(names) = &args.packages {
        return packages::run(names, report);
    }
    let expected = strict.then(skips::Expected::read).transpose()?;
    let parts = args.parts()?;
    if args.long.flatten().is_none() {
        run_ordinary(args, &mut report)?;
    }
    for part in parts {
        part.run(args.seeds, &mut report)?;
    }
    if let Some(expected) = &expected {
        report.fail_skips_except(expected);
    }
    println!("\n{report}");
    Ok(report.failed == 0)
}

/// Runs the tests of the crates. With `--long` they include the parts `stories` and `cgroup-v2`.
fn run_ordinary(args: &Args, report: &mut Report) -> Result<()> {
    let long = args.long.is_some();
    prerequisites::check(&args.package);
    let (kernel, built) = std::thread::scope(|scope| {
        // Its downloads need no processor, which the compiler does.
        let kernel = vm::has_tests_of(&args.package, long).then(|| scope.spawn(vm::prepare));
        if args.package.is_empty() || args.package.iter().any(|package| package == STORIES) {
            scope.spawn(prepare_images);
        }
        let built = build(&args.package);
        (kernel.map(|kernel| kernel.join().expect("it does not panic")), built)
    });
    let (built, start) = (built?, Instant::now());
    let in_machine = || match kernel {
        Some(kernel) => vm::test(&built, kernel, long),
        None => Ok(Report::default()),
    };
    std::thread::scope(|scope| -> Result<()> {
        let machine = scope.spawn(in_machine);
        let simulate = || {
            let simulator = built.iter().find(|built| built.name == sim::PROGRAM && !built.test);
            run_sim(&simulator.context("the simulator was not built")?.program, args.seeds.unwrap_or(SEEDS))
        };
        let simulator = (args.package.is_empty() && !long).then(|| scope.spawn(simulate));
        let background = scope.spawn(|| {
            let mut report = Report::default();
            run_programs(&built, Lane::Background, None, &mut report)?;
            run_docs(args, &built, &mut report).map(|()| report)
        });
        run_programs(&built, Lane::Crates, None, report)?;
        report.join(machine.join().expect("it does not panic")?);
        run_programs(&built, Lane::Clusters, long.then_some("--include-ignored"), report)?;
        if args.package.is_empty() {
            report.join(java::test(&built)?);
        }
        report.join(background.join().expect("it does not panic")?);
        if let Some(simulator) = simulator {
            report.join(simulator.join().expect("it does not panic")?);
        }
        println!("tested in {} s after the build", start.elapsed().as_secs());
        Ok(())
    })
}

/// Builds the images of real software, for which several cluster tests would otherwise wait at once.
fn prepare_images() {
    if !nix::unistd::geteuid().is_root() {
        return;
    }
    let mut command = Command::new("sh");
    command.arg(workspace::root().join("tests/tests/software/layout.sh"));
    command.arg(workspace::target().join("software-layout")).env("PATH", install::path());
    // After a failure, the first test that needs the images tries again and reports the cause.
    drop(process::text(command, STORIES_LIMIT, Read::Both));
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

/// Runs the test programs of a lane. `ignored` is the flag that selects their ignored tests.
fn run_programs(built: &[Built], lane: Lane, ignored: Option<&str>, report: &mut Report) -> Result<()> {
    let mut programs: Vec<&Built> =
        built.iter().filter(|built| built.test && Lane::of(built) == lane).collect();
    programs.sort_by_key(|built| (&built.package, &built.kind, &built.name));
    let time = match lane {
        Lane::Background => sim::PATIENCE,
        Lane::Crates => PROGRAM_LIMIT,
        Lane::Clusters => STORIES_LIMIT,
    };
    // A test has two such lines at most: one after a minute, and one at its end.
    let limit = Limit { time, renewed_by: Some("test ") };
    for program in programs {
        for args in lanes::runs(program) {
            let mut command = Command::new(&program.program);
            // As cargo does it: in the package's directory.
            command.current_dir(&program.dir).env("CARGO_MANIFEST_DIR", &program.dir);
            command.env("PATH", install::path()).args(args).args(ignored);
            command.arg("--show-output").args(time_flags(&program.program)).env(UNSTABLE.0, UNSTABLE.1);
            if lane == Lane::Background {
                command = in_background(&command, CPU_LIMIT);
            }
            let (ended, text) = process::text(command, limit, Read::Both)?;
            output::tell(&program.title(), &ended, &text, report);
        }
    }
    Ok(())
}

/// The same command at the lowest priority. Its limit is CPU time, because other programs delay it for as long as they run.
fn in_background(inner: &Command, cpu: Duration) -> Command {
    let mut command = Command::new("nice");
    command.args(["-n", "19", "prlimit", &format!("--cpu={}", cpu.as_secs())]);
    command.arg(inner.get_program()).args(inner.get_args());
    command.current_dir(inner.get_current_dir().unwrap_or_else(|| workspace::root()));
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command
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
        command.args(["--workspace", "--exclude", "proffer"]);
    } else {
        let mut libraries = built.iter().filter(|built| built.test && built.kind == "lib").peekable();
        if libraries.peek().is_none() {
            return Ok(());
        }
        libraries.for_each(|library| {
            command.args(["-p", &library.package]);
        });
    }
    let (ended, text) = process::text(in_background(&command, CPU_LIMIT), sim::PATIENCE, Read::Both)?;
    output::tell("examples in the documentation", &ended, &text, report);
    Ok(())
}

/// Runs the simulator at the lowest priority.
fn run_sim(program: &Path, seeds: u64) -> Result<Report> {
    let command = in_background(&sim::command(program, 1, seeds), sim::limit(seeds));
    let (ended, text) = process::text(command, sim::PATIENCE.max(sim::limit(seeds)), Read::Both)?;
    println!("{text}simulator, {seeds} seeds: {} ({:.1} s)", ended.how(), ended.took.as_secs_f64());
    let mut report = Report::default();
    report.add_one("simulator", ended.ok());
    Ok(report)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn parts(flags: &str) -> Result<Vec<Part>> {
        #[derive(Parser)]
        struct Test {
            #[command(flatten)]
            args: Args,
        }
        Test::try_parse_from(["test"].into_iter().chain(flags.split_whitespace()))?.args.parts()
    }

    #[test]
    fn flags_select_the_long_parts() {
        for (flags, expected) in [
            ("", &[][..]),
            ("--planted", &[Part::Planted]),
            (
                "--long --planted",
                &[Part::Sim, Part::Planted, Part::Spark, Part::Dist, Part::Toil, Part::Fuzz],
            ),
            ("--long -p proffer-wal", &[]),
            ("--long cgroup-v2", &[Part::CgroupV2]),
            ("--long sim --seeds 5", &[Part::Sim]),
        ] {
            assert_eq!(parts(flags).expect(flags), expected, "{flags}");
        }
    }

    #[test]
    fn unknown_parts_and_flags_without_effect_are_refused() {
        for (flags, expected) in [
            ("--long vm", "stories, cgroup-v2, sim, planted, java, spark, dist, toil, fuzz"),
            ("--long fuzz -p proffer-wal", "runs alone"),
            ("--long fuzz --seeds 5", "only to the part `sim`"),
        ] {
            let error = parts(flags).expect_err(flags).to_string();
            assert!(error.contains(expected), "{flags}: {error}");
        }
    }
}
