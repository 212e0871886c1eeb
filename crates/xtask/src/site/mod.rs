//! `cargo xtask site`: the test of the reference site, for longer and with its targets, or on emulated machines.

mod emulated;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::process::{self, Limit};
use crate::test::prerequisites;
use crate::{install, workspace};

const TEST: &str = "reference::three_machines_recover_and_lose_no_row";
/// Parts of the names of tests.
const BACKUP_TESTS: [&str; 4] = ["destroyed", "databases_open", "kills", "cost_of"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How long to inject faults. Unless it is 0, a run continues until every kind has occurred, and then idles for a tenth of this time.
    #[arg(long, default_value_t = 20)]
    minutes: u32,
    /// Then fill the masters' histories, run this many thousand more short tasks, and check that no daemon grows.
    #[arg(long, default_value_t = 0)]
    churn: u32,
    /// Run only the rounds of these kinds, separated by commas: `partition`, `power_cut`, `shutdown`, `full_disk` and so on.
    /// With --vm: `upgrade`, `reboot`, `late_disk`, `full_disk`, `power_cut` and `encryption`.
    #[arg(long, value_name = "KIND")]
    only: Option<String>,
    /// Add a PostgreSQL pair, and inject faults on its machines instead. Needs `psql`.
    #[arg(long, conflicts_with = "churn")]
    database: bool,
    /// Test the backups instead: destroy all machines and restore the site, back up databases under writes, kill daemons
    /// during backups, and measure their cost. --only takes one of `destroyed`, `databases_open`, `kills` and `cost_of`.
    #[arg(long, conflicts_with_all = ["churn", "database"])]
    backups: bool,
    /// The seed of the schedule.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Test the programs in this directory instead of those that are built.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    #[command(flatten)]
    emulated: emulated::Options,
}

/// Returns whether every target was met.
pub(crate) fn run(args: &Args) -> Result<bool> {
    ensure!(nix::unistd::geteuid().is_root(), "the site's machines need namespaces: run this as root");
    if args.emulated.vm {
        return emulated::run(&args.emulated, args.only.as_deref());
    }
    let mut command = Command::new(workspace::root().join("tests/isolate.sh"));
    if let Some(dir) = &args.programs {
        command.env(
            "PROFFER_SITE_PROGRAMS",
            dir.canonicalize().with_context(|| format!("open {}", dir.display()))?,
        );
    }
    if args.database || args.backups {
        let names = ["postgresql".into()].into_iter().chain(args.backups.then(|| "mariadb".into()));
        drop(crate::images::Registry::start(&Vec::from_iter(names), 0)?);
        command.env("PROFFER_SITE_IMAGES", workspace::scratch("images/storage")?);
    } else {
        prerequisites::check(&["proffer-tests"]);
        crate::test::prepare_images();
        command.env("PROFFER_SITE_LAYOUT", workspace::target().join("software-layout/made/layout"));
    }
    prerequisites::check(&["proffer-cli"]);
    let built = workspace::build(&[&workspace::PACKAGES[..], &["--bins", "--test", "machines"]].concat())?;
    let tests = built.iter().find(|it| it.name == "machines").context("the test was not built")?;
    command.arg(&tests.program).args(["--nocapture", "--test-threads=1"]).env("PATH", install::path());
    match args.only.as_deref() {
        _ if !args.backups => command.args([TEST, "--exact"]),
        Some(only) => {
            ensure!(BACKUP_TESTS.contains(&only), "--only takes one of {}", BACKUP_TESTS.join(", "));
            command.arg(only)
        }
        None => command.args(BACKUP_TESTS),
    };
    command
        .env("PROFFER_SITE_MINUTES", args.minutes.to_string())
        .envs(args.only.iter().map(|kind| ("PROFFER_SITE_ONLY", kind)))
        .env("PROFFER_SITE_CHURN", args.churn.to_string())
        .env("PROFFER_SITE_SEED", args.seed.to_string());
    Ok(process::show(command, Limit::NONE)?.ok())
}
