//! `cargo xtask test-vm`: the tests that run containers, on a machine that has nothing but cgroup v2.
//!
//! A host is on v1 or on v2, and half of the code for containers is for the other one. So these tests run a second time
//! in a small virtual machine: Debian's cloud kernel, booted by qemu from an image that is made here from the host's own
//! shell, tools and libraries. It is emulated in software, since a machine that is virtual itself seldom lends its
//! processor on; there everything takes several times as long. So `cargo xtask test` runs [`SHORT`] there, at least one
//! test for each controller, and `cargo xtask test --long` and `cargo xtask test-vm` run all.

mod image;
mod kernel;
mod run;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
pub(crate) use image::{Image, Staging, pack};
pub(crate) use run::machine;

use crate::install::{self, Needed};
use crate::test::output::{self, Report};
use crate::test::prerequisites;
use crate::workspace::{self, Built};

/// The packages whose tests run in the machine, in order, and with which arguments: names of tests, if not all. Those
/// that hold many processes at once need the one emulated processor to themselves.
const TESTS: [(&str, &[&str]); 6] = [
    ("proffer-disks", &[]),
    ("proffer-images", &["tests::layers::", "tests::refusals::files_run_out"]),
    ("proffer-network", &["--test-threads=1"]),
    ("proffer-launcher", &[]),
    ("proffer-containerizer", &["--test-threads=1"]),
    ("proffer-tests", STORIES_THERE),
];
/// Package, test program and tests that are enough to see that each controller of cgroup v2 does what is promised:
/// `cgroup::` has memory, cpu, pids, devices, io, cpuset, hugetlb and the end of a whole group. And that disks have limits by
/// projects, and that the kernel's WireGuard works, both of which the host's kernel may lack.
const SHORT: [(&str, &str, &[&str]); 5] = [
    ("proffer-disks", "limits", &["every::ext4::an_overlay", "every::ext4::keys", "every::xfs::an_overlay"]),
    ("proffer-network", "proffer_network", &["meshes::"]),
    (
        "proffer-launcher",
        "container",
        &["inside::the_clone_enters_its_v2_group", "escape::nothing_of_the_host"],
    ),
    ("proffer-containerizer", "proffer_containerizer", &["--test-threads=1", "cgroup::"]),
    (
        "proffer-containerizer",
        "contract",
        &[
            "--test-threads=1",
            "features::a_disk_limit_slows",
            "linux::a_fork_bomb",
            "linux::a_memory_hog",
            "linux::a_task_that_ignores_sigterm",
            "linux::half_a_cpu",
            "sockets::",
        ],
    ),
];
/// The stories in which the version of cgroups, or what a container may do, is part.
const STORIES_THERE: &[&str] = &[
    "--test-threads=1",
    "containers::",
    "devices::",
    "escape",
    "checks::a_task_that_is_not_well",
    "executors::an_executors_container",
    "files::a_hostile_sandbox",
    "software::hostile::",
    "images::networks::",
    "images::two_tasks_listen",
    "disk::",
];
/// Of the test programs of a package with stories, the one that has those above.
const STORIES: &str = "main";
/// The programs that tests start, with their packages.
const PRODUCTS: [(&str, &str); 6] = [
    ("proffer-executor", "proffer-executor"),
    ("proffer-agent", "proffer-agent"),
    ("proffer-master", "proffer-master"),
    ("proffer", "proffer-cli"),
    ("proffer-test-executor", "proffer-tests"),
    ("proffer-test-program", "proffer-tests"),
];
/// Of the whole machine, booting included. All tests take about 45 minutes beside a build.
const LIMIT: Duration = Duration::from_secs(60 * 60);

/// What making and running the machine takes.
const PROGRAMS: [Needed; 5] = [
    ("depmod", "kmod", "to load modules into the emulated machine's kernel"),
    ("qemu-system-x86_64", "qemu-system-x86", "to emulate a machine with cgroup v2"),
    ("mke2fs", "e2fsprogs", "to make that machine's disk"),
    ("strip", "binutils", "to make the programs on it smaller"),
    ("ip", "iproute2", "to bring up that machine's loopback"),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Stop the machine after so many seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = LIMIT.as_secs())]
    limit: u64,
    /// Only the tests of these packages, as in `-p proffer-launcher`.
    #[arg(short, long, value_name = "PACKAGE")]
    package: Vec<String>,
    /// Only tests whose name contains one of these; more arguments for the test programs.
    #[arg(last = true)]
    filter: Vec<String>,
}

impl Default for Args {
    fn default() -> Self {
        Self { limit: LIMIT.as_secs(), package: Vec::new(), filter: Vec::new() }
    }
}

/// `cargo xtask test-vm`; whether nothing failed.
pub(crate) fn run(args: &Args) -> Result<bool> {
    let report = build_and_test(args)?;
    println!("\n{report}");
    Ok(report.failed == 0)
}

/// Builds the selected tests, and runs them in the machine.
///
/// # Errors
/// If they or the machine's disk cannot be built.
pub(crate) fn build_and_test(args: &Args) -> Result<Report> {
    let asked = |name: &str| args.package.is_empty() || args.package.iter().any(|package| package == name);
    let packages: Vec<&str> = TESTS.into_iter().map(|(name, _)| name).filter(|name| asked(name)).collect();
    ensure!(!packages.is_empty(), "the machine has no tests of {}", args.package.join(", "));
    // The machine gets its tools from this one.
    prerequisites::check(&packages);
    let mut flags = vec!["--bins", "--lib", "--tests"];
    packages.iter().for_each(|package| flags.extend(["-p", package]));
    // The containerizer's tests start the supervisor, the stories everything.
    let stories = packages.contains(&"proffer-tests");
    let products = &PRODUCTS[..if stories { PRODUCTS.len() } else { 1 }];
    products.iter().for_each(|(_, package)| flags.extend(["-p", package]));
    let built = workspace::build(&flags)?;
    let mut programs = programs(&built);
    programs.retain(|program| packages.contains(&program.built.package.as_str()));
    if !args.filter.is_empty() {
        programs.iter_mut().for_each(|program| {
            program.args.retain(|arg| arg.starts_with("--"));
            program.args.extend(args.filter.iter().cloned());
        });
    }
    let mut report = Report::default();
    match prepare() {
        Ok(kernel) => {
            let machine = Machine { kernel, limit: Duration::from_secs(args.limit), show: true };
            machine.test(&programs, &mut report)?;
        }
        Err(why) => report.skip("cgroup v2 in a virtual machine", &format!("{why:#}")),
    }
    Ok(report)
}

/// Whether any of these packages has tests for the machine; no names stand for all packages.
pub(crate) fn has_tests_of(packages: &[String], long: bool) -> bool {
    let in_all = |name: &String| TESTS.iter().any(|(package, _)| name == package);
    let in_short = |name: &String| SHORT.iter().any(|(package, _, _)| name == package);
    packages.is_empty() || packages.iter().any(|name| if long { in_all(name) } else { in_short(name) })
}

/// The part of `cargo xtask test` that runs in the machine, with what was built for it: all of it, or [`SHORT`].
///
/// # Errors
/// As [`run`].
#[cfg(test)]
pub(crate) fn test(built: &[Built], long: bool) -> Result<Report> {
    let mut report = Report::default();
    let programs = if long { programs(built) } else { short(built) };
    if programs.is_empty() {
        return Ok(report);
    }
    match prepare() {
        Ok(kernel) => Machine { kernel, limit: LIMIT, show: false }.test(&programs, &mut report)?,
        Err(why) => {
            println!("cgroup v2, in a virtual machine: skipped: {why:#}");
            for program in programs {
                report.skip(&format!("cgroup v2: {}", program.built.title()), &format!("{why:#}"));
            }
        }
    }
    Ok(report)
}

/// A test program, and which of its tests run.
struct Program<'a> {
    built: &'a Built,
    args: Vec<String>,
}

/// The test programs that are run in the machine.
fn programs(built: &[Built]) -> Vec<Program<'_>> {
    let mut programs = Vec::new();
    for (package, args) in TESTS {
        let wanted = |built: &&Built| {
            let stories = package != "proffer-tests" || (built.kind == "test" && built.name == STORIES);
            built.test && built.package == package && stories
        };
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let mut of_it: Vec<&Built> = built.iter().filter(wanted).collect();
        of_it.sort_by_key(|built| (&built.kind, &built.name));
        programs.extend(of_it.into_iter().map(|built| Program { built, args: args.clone() }));
    }
    programs
}

/// The test programs of [`SHORT`].
#[cfg(test)]
fn short(built: &[Built]) -> Vec<Program<'_>> {
    let find = |(package, name, args): (&str, &str, &[&str])| {
        let built =
            built.iter().find(|built| built.test && built.package == package && built.name == name)?;
        Some(Program { built, args: args.iter().map(|arg| (*arg).to_owned()).collect() })
    };
    SHORT.into_iter().filter_map(find).collect()
}

/// The programs that tests start, where tests look for them: above their own directory, `build/PACKAGE/HASH/out`.
fn products(programs: &[Program<'_>]) -> Vec<PathBuf> {
    let mut dirs: Vec<&Path> =
        programs.iter().filter_map(|program| program.built.program.ancestors().nth(5)).collect();
    dirs.sort_unstable();
    dirs.dedup();
    // Only stories start more than the supervisor.
    let stories = programs.iter().any(|program| program.built.package == "proffer-tests");
    let names = &PRODUCTS[..if stories { PRODUCTS.len() } else { 1 }];
    let places = dirs.into_iter().flat_map(|dir| names.iter().map(|(name, _)| dir.join(name)));
    places.filter(|program| program.is_file()).collect()
}

/// Gets what the machine needs of this one; an error is the reason why there can be none.
pub(crate) fn prepare() -> Result<kernel::Kernel> {
    install::need(&PROGRAMS)?;
    kernel::get()
}

struct Machine {
    kernel: kernel::Kernel,
    limit: Duration,
    /// Whether the tests' output goes to ours as it comes.
    show: bool,
}

impl Machine {
    fn test(&self, programs: &[Program<'_>], report: &mut Report) -> Result<()> {
        let image = image::make(programs, &products(programs), &self.kernel.modules)?;
        let outcome = run::machine(&self.kernel, &image, self.limit, self.show)?;
        println!(
            "booted in {:.1} s, ran for {:.1} s",
            outcome.boot.as_secs_f64(),
            outcome.took.as_secs_f64()
        );
        for (index, program) in programs.iter().enumerate() {
            let title = format!("cgroup v2: {}", program.built.title());
            let Some(ran) = outcome.ran.iter().find(|ran| ran.index == index) else {
                println!("{title}: never ended");
                report.add_one(&title, false);
                continue;
            };
            output::tell(&title, &ran.ended, &ran.text, report);
        }
        if let Some(why) = &outcome.failed {
            println!("the machine itself failed: {why}");
            report.add_one("the virtual machine", false);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A name that no test has would run nothing, and nobody would notice.
    #[test]
    fn every_test_that_is_named_is_there() {
        let mut sources = String::new();
        for file in workspace::tracked().expect("a clone") {
            let ours = [
                "crates/runtime/disks",
                "crates/runtime/launcher",
                "crates/runtime/network",
                "crates/runtime/containerizer",
                "tests/tests",
            ];
            if ours.iter().any(|dir| file.starts_with(dir)) {
                sources.push_str(&std::fs::read_to_string(workspace::root().join(file)).unwrap_or_default());
            }
        }
        let short = SHORT.iter().flat_map(|(_, _, names)| names.iter());
        for name in short.chain(STORIES_THERE).filter(|name| !name.starts_with("--")) {
            let module = name.split("::").next().unwrap_or_default();
            let function = name.rsplit_once("::").map_or("", |(_, function)| function);
            let there =
                sources.contains(&format!("mod {module};")) && sources.contains(&format!("fn {function}"));
            assert!(there, "{name}");
        }
    }
}
