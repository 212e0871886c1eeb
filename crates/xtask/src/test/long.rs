//! The parts of `cargo xtask test --long`. Each builds only what it needs, so it can run alone.

use anyhow::Result;
use clap::ValueEnum;

use super::output::Report;
use super::{SLOW_STORIES, prerequisites, queue, suites};
use crate::process::{self, Limit};
use crate::{dist, fuzz, interrupt, java, sim, vm, workspace};

/// How many seeds the part `sim` runs by default.
const SEEDS: u64 = 1_000;
/// nextest's flags for the part `upgrade`.
const UPGRADE: [&str; 2] = ["--run-ignored=only", "--filterset=test(/^upgrade::/)"];

/// A group of slow tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Part {
    /// The cluster tests that are ignored because they take long.
    Stories,
    /// All container tests on cgroup v2, in a virtual machine.
    CgroupV2,
    /// 1,000 seeds of the simulator, or as many as --seeds says.
    Sim,
    /// Every planted bug, which the simulator must find.
    Planted,
    /// The tests of the Java drivers, also with older Mesos jars and with Fenzo.
    Java,
    /// Spark on the Java drivers, through the loss of the leader and of an agent.
    Spark,
    /// The Debian package, in a virtual machine.
    Dist,
    /// A rolling upgrade and a rollback, with the last release's programs in the directory `$PROFFER_RELEASED_BIN`.
    Upgrade,
    /// A workflow of Toil from PyPI, through the Mesos API.
    Toil,
    /// A DAG of Airflow with its Mesos provider from PyPI.
    Airflow,
    /// Every fuzz target, for ten minutes each.
    Fuzz,
}

impl Part {
    /// Runs the part. If it cannot be built or started, that is one failure, and later parts still run.
    ///
    /// # Errors
    /// After an interrupt.
    pub(super) fn run(self, seeds: Option<u64>, report: &mut Report) -> Result<()> {
        match self.test(seeds) {
            Ok(part) => report.join(part),
            Err(error) if interrupt::asked() => return Err(error),
            Err(error) => {
                let name = self.to_possible_value().expect("no variant is skipped");
                println!("{}: {error:#}", name.get_name());
                report.add_one(name.get_name(), false);
            }
        }
        Ok(())
    }

    fn test(self, seeds: Option<u64>) -> Result<Report> {
        let mut report = Report::default();
        match self {
            Self::Stories | Self::Upgrade => {
                prerequisites::check(&[super::STORIES]);
                let input = suites::Input { built: workspace::programs()?, packages: Vec::new(), long: true };
                let (target, selection) = match self {
                    Self::Upgrade => ("--test=machines", UPGRADE),
                    _ => ("--test=main", SLOW_STORIES),
                };
                let flags = [&workspace::PACKAGES[..], &[target], &selection].concat();
                queue::run(&queue::obtain()?, &flags, &input, &mut report)?;
            }
            Self::CgroupV2 => report = vm::build_and_test(&vm::Args::default())?,
            // Many seeds are worth a build that runs them faster.
            Self::Sim => {
                let command = sim::command(&sim::build_copy(None)?, 1, seeds.unwrap_or(SEEDS));
                report.add_one("simulator", process::show(command, Limit::NONE)?.ok());
            }
            Self::Planted => report.add_one("planted bugs", sim::plant_all(sim::PLANT_SEEDS)?),
            Self::Java => report = java::test(&workspace::programs()?, true)?,
            Self::Spark => report = java::test_spark(&workspace::programs()?)?,
            Self::Dist => report = dist::trial::build_and_test()?,
            Self::Toil | Self::Airflow => {
                let name = if matches!(self, Self::Toil) { "toil" } else { "airflow" };
                let built = workspace::programs()?;
                let proffer = built.iter().find(|built| built.name == "proffer");
                let mut command = std::process::Command::new("python3");
                command.arg(workspace::root().join(format!("tests/{name}/run.py")));
                command.arg(&anyhow::Context::context(proffer, "`proffer` was not built")?.program);
                report.add_one(name, command.status()?.success());
            }
            Self::Fuzz => report = fuzz::test()?,
        }
        Ok(report)
    }
}
