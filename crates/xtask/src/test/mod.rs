//! `cargo xtask test`: every test, counted.
//!
//! Everything is built once, in one profile. Then all tests run in one [`queue`], each in its own process. A test that cannot
//! run here prints `SKIPPED: <test>: <reason>` and is counted as skipped. One that ran a container prints `RAN: cgroup v1` or
//! `RAN: cgroup v2`. `--long` adds what takes long and seldom finds anything new: see [`Part`].

mod junit;
mod long;
pub(crate) mod output;
mod packages;
pub(crate) mod prerequisites;
mod queue;
mod skips;
mod suites;

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::process::{self, Read};
use crate::{install, java, vm, workspace};
use long::Part;
use output::Report;
pub(crate) use prerequisites::cargo_has;

/// Building the images downloads packages, which can hang.
const IMAGES_LIMIT: Duration = Duration::from_secs(30 * 60);
/// The package with the [`suites`].
const XTASK: &str = "proffer-xtask";
/// nextest's flags for the cluster tests that are ignored because they take long.
const SLOW_STORIES: [&str; 2] =
    ["--run-ignored=only", "--filterset=package(proffer-tests) | test(certificates::)"];
const STORIES: &str = "proffer-tests";
/// With this variable the test programs of a stable toolchain take unstable flags.
const UNSTABLE: (&str, &str) = ("RUSTC_BOOTSTRAP", "1");

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Args {
    /// Also run the slow tests, as before a release. With a PART, run only that part of them.
    #[arg(long, value_name = "PART")]
    long: Option<Option<Part>>,
    /// Also run this many seeds in an optimized simulator [default with --long: 1000].
    #[arg(long)]
    seeds: Option<u64>,
    /// Plant each known bug and see it caught: builds once more per bug.
    #[arg(long)]
    planted: bool,
    /// Only the tests of these packages, as in `-p proffer-wal`.
    #[arg(short, long, value_name = "PACKAGE")]
    package: Vec<String>,
    /// Instead, test the catalog's packages with their real software, one at a time: all, or those named.
    #[arg(long, num_args = 0.., value_name = "NAME", conflicts_with_all = ["long", "seeds", "planted", "package"])]
    packages: Option<Vec<String>>,
    /// With --packages: pull the official images from Docker Hub and Quay, instead of building test images.
    #[arg(long, requires = "packages")]
    official: bool,
    /// Only the tests whose name contains one of these.
    #[arg(last = true, value_name = "NAME", conflicts_with_all = ["long", "seeds", "planted", "packages"])]
    names: Vec<String>,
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
            Some(None) => {
                vec![Part::Sim, Part::Planted, Part::Spark, Part::Dist, Part::Toil, Part::Airflow, Part::Fuzz]
            }
            None => self
                .seeds
                .map(|_| Part::Sim)
                .into_iter()
                .chain(self.planted.then_some(Part::Planted))
                .collect(),
        })
    }
}

/// Runs everything; whether nothing failed. `report` has what ran before. With `strict`, unexpected skips are failures.
pub(crate) fn run(args: &Args, mut report: Report, strict: bool) -> Result<bool> {
    if let Some(names) = &args.packages {
        return packages::run(names, args.official, report);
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
    let selected = |name: &str| args.package.is_empty() || args.package.iter().any(|package| package == name);
    let packages: Vec<&str> = match args.package.is_empty() {
        true => workspace::PACKAGES.into(),
        false => args.package.iter().flat_map(|package| ["-p", package]).chain(["-p", XTASK]).collect(),
    };
    let start = Instant::now();
    let (nextest, built) = std::thread::scope(|scope| {
        // Downloads need little CPU time. The suites report what is missing afterwards.
        scope.spawn(|| {
            drop(vm::has_tests_of(&args.package, long).then(vm::prepare));
            drop(args.package.is_empty().then(java::tools));
        });
        if selected(STORIES) {
            scope.spawn(prepare_images);
        }
        let nextest = scope.spawn(queue::obtain);
        println!("building everything, tests included");
        let built = workspace::build(&[&packages[..], &["--bins", "--tests"]].concat());
        (nextest.join().expect("it does not panic"), built)
    });
    let (built, nextest) = (built?, nextest?);
    println!("built in {} s", start.elapsed().as_secs());

    let start = Instant::now();
    let input = suites::Input { built, packages: packages.iter().map(ToString::to_string).collect(), long };
    let targets = [&packages[..], &["--tests"]].concat();
    let filter = match (args.package.is_empty(), selected(XTASK)) {
        (true, _) => "all()",
        (false, true) => "not test(java_drivers)",
        (false, false) => "not package(proffer-xtask) | (test(suites::) - test(java_drivers))",
    };
    let names: Vec<&str> = args.names.iter().map(String::as_str).collect();
    queue::run(&nextest, &[&targets[..], &["--filterset", filter], &names].concat(), &input, report)?;
    if long && selected(STORIES) {
        queue::run(&nextest, &[&targets[..], &SLOW_STORIES].concat(), &input, report)?;
    }
    for program in input.built.iter().filter(|built| built.test && names.is_empty()) {
        if !(long && program.package == STORIES) {
            queue::count_ignored(program, report)?;
        }
    }
    println!("tested in {} s after the build", start.elapsed().as_secs());
    Ok(())
}

/// Builds the images of real software, for which several cluster tests would otherwise wait at once.
pub(crate) fn prepare_images() {
    if !nix::unistd::geteuid().is_root() {
        return;
    }
    let mut command = Command::new("sh");
    command.arg(workspace::root().join("tests/tests/software/layout.sh"));
    command.arg(workspace::target().join("software-layout")).env("PATH", install::path());
    // After a failure, the first test that needs the images tries again and reports the cause.
    drop(process::text(command, IMAGES_LIMIT, Read::Both));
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
            ("--seeds 5", &[Part::Sim]),
            ("--planted", &[Part::Planted]),
            (
                "--long --planted",
                &[Part::Sim, Part::Planted, Part::Spark, Part::Dist, Part::Toil, Part::Airflow, Part::Fuzz],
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
            (
                "--long vm",
                "stories, cgroup-v2, sim, planted, java, spark, dist, upgrade, toil, airflow, fuzz",
            ),
            ("--long fuzz -p proffer-wal", "runs alone"),
            ("--long fuzz --seeds 5", "only to the part `sim`"),
        ] {
            let error = parts(flags).expect_err(flags).to_string();
            assert!(error.contains(expected), "{flags}: {error}");
        }
    }
}
