//! Runs a chaos test with the binaries in its own directory. `cargo xtask chaos` builds and starts it.

#![allow(clippy::print_stdout, reason = "the result is printed")]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use proffer_tests::chaos::{self, Config, Error};
use tokio::signal::unix::{SignalKind, signal};

/// Exits with 0 if the run passed, 1 if it found a violation, and 2 if it has no verdict.
#[derive(Debug, Parser)]
struct Args {
    /// How long to inject faults. A run continues until every kind of fault has occurred.
    #[arg(long, default_value_t = 1)]
    minutes: u32,
    /// The seed of the schedule.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of masters: 3 or 5.
    #[arg(long, default_value_t = 3, value_parser = masters)]
    masters: usize,
    /// The number of agents.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=50))]
    agents: u8,
    /// Leave out power loss, reboots, slow disks and clock jumps, which need loop devices.
    #[arg(long)]
    no_hardware: bool,
    /// Run every other machine with the master, agent, supervisor and services daemon in this directory, which are of the
    /// previous release.
    #[arg(long, value_name = "DIR")]
    previous: Option<PathBuf>,
}

fn masters(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|count| [3, 5].contains(count)).ok_or("must be 3 or 5")
}

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let Args { minutes, seed, masters, agents, no_hardware, previous } = Args::parse();
    let config = Config {
        seed,
        duration: Duration::from_mins(minutes.into()),
        masters,
        agents: agents.into(),
        hardware: !no_hardware,
        previous,
    };
    let [mut interrupt, mut terminate, mut hangup] =
        [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()]
            .map(|kind| signal(kind).expect("these signals can be caught"));
    // A signal drops the run, which removes its processes, mounts and namespaces.
    let result = tokio::select! {
        result = chaos::run(config) => Some(result),
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        _ = hangup.recv() => None,
    };
    match result {
        Some(Ok(report)) => {
            println!("{}", report.summary);
            return ExitCode::from(u8::from(!report.violations.is_empty()));
        }
        Some(Err(Error::Unsupported(why))) => eprintln!("proffer-chaos: cannot run on this machine: {why}"),
        Some(Err(Error::Failed(why))) => eprintln!("proffer-chaos: {why}"),
        None => eprintln!("proffer-chaos: interrupted"),
    }
    ExitCode::from(2)
}
