//! The project's verbs: `cargo xtask test`, `test-vm`, `test-dist`, `dist`, `dev`, `demo`, `images`, `lint`, `ci`,
//! `api`, `sim`, `chaos`, `site`, `conformance`, `fuzz`, `bench`, `java`.
//!
//! This crate refuses to know what the product knows: it builds and runs the programs, and looks at the machine from
//! outside. It links none of the product's crates, so that it works while they do not compile.

#![allow(clippy::print_stdout, reason = "a command line tool speaks on standard output")]

mod api;
#[cfg_attr(not(any(feature = "bench", test)), path = "bench_launcher.rs")]
mod bench;
mod chaos;
mod conformance;
mod demo;
mod dev;
mod dist;
mod fuzz;
mod images;
mod install;
mod interrupt;
mod java;
mod lint;
mod process;
mod sim;
mod site;
mod test;
mod tidy;
mod vm;
mod workspace;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::test::output::Report;

#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
    /// Install no Debian package and no toolchain component. Tests that need a missing one are skipped.
    #[arg(long, global = true)]
    no_install: bool,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run the tests: unit and property tests, real clusters, the simulator.
    ///
    /// As root, this installs the Debian packages that the selected tests need, unless --no-install is given.
    Test(test::Args),
    /// Run the tests of containers on pure cgroup v2, in a virtual machine.
    TestVm(vm::Args),
    /// Make the packages, tarballs, checksums and install script of a release, in target/dist.
    Dist(dist::Args),
    /// Install, upgrade and remove the Debian package on a clean Debian, in a virtual machine.
    TestDist,
    /// Build the jars that replace Mesos's Java drivers: proffer-mesos.jar and proffer-mesos-shaded.jar.
    Java(java::Args),
    /// Check format, lints and house rules.
    Lint,
    /// Compare the public API with that of the last release. `lint` does this too.
    Api(api::Args),
    /// `lint`, then `test`, counted together. A skip that .ci/expected-skips does not list is a failure.
    Ci(test::Args),
    /// Start a local cluster of three masters and two agents and show what it does.
    Dev(dev::Args),
    /// Run the data pipeline `crime-demo` on a local cluster: Kafka, Spark, InfluxDB, Redis, a graph and a map.
    Demo(demo::Args),
    /// Build the packages' test images from Debian, Maven Central and PyPI, and serve them.
    Images(images::Args),
    /// Run the simulator over many seeds, or show that it catches planted bugs.
    Sim(sim::Args),
    /// Inject faults into a real cluster in network namespaces, and check what its clients and tasks observed.
    Chaos(chaos::Args),
    /// Build the manual's site of three machines, inject faults, and measure the outages that its visitors see.
    Site(site::Args),
    /// Give the same Compose projects to a private Docker engine and to proffer, and compare the results.
    Conformance(conformance::Args),
    /// Fuzz the parsers with cargo-fuzz, one at a time.
    Fuzz(fuzz::Args),
    /// Measure; one JSON object per result.
    Bench(bench::Args),
}

fn main() -> ExitCode {
    let Cli { verb, no_install } = Cli::parse();
    if no_install {
        install::forbid();
    }
    interrupt::catch();
    let result = match verb {
        Verb::Test(args) => test::run(&args, Report::default(), in_ci()),
        Verb::TestVm(args) => vm::run(&args),
        Verb::Dist(args) => dist::run(&args),
        Verb::TestDist => dist::trial::run(),
        Verb::Java(args) => java::run(&args),
        Verb::Lint => lint::run(),
        Verb::Api(args) => api::run(&args),
        Verb::Ci(args) => ci(&args),
        Verb::Dev(args) => dev::run(&args),
        Verb::Demo(args) => demo::run(&args),
        Verb::Images(args) => images::run(&args),
        Verb::Sim(args) => sim::run(&args),
        Verb::Chaos(args) => chaos::run(&args),
        Verb::Site(args) => site::run(&args),
        Verb::Conformance(args) => conformance::run(&args),
        Verb::Fuzz(args) => fuzz::run(&args),
        Verb::Bench(args) => bench::run(&args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn ci(args: &test::Args) -> anyhow::Result<bool> {
    let mut report = Report::default();
    lint::check(&mut report)?;
    test::run(args, report, true)
}

/// CI services set this variable.
fn in_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.as_str()))
}
