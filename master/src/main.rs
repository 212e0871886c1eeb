//! The master's program: see `proffer-master --help`.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use proffer_master::config::{Config, Flags, Verb};
use proffer_master::recovery;

/// glibc's allocator took a quarter of the master's CPU time, and more as the heap grew.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    proffer_identity::keep_memory_private();
    let flags = Flags::parse();
    let done = match (&flags.verb, Config::load(&flags)) {
        // Works on any machine, whatever its configuration.
        (Some(Verb::Inspect { file, recovery_key_file, json }), _) => {
            recovery::inspect(file, recovery_key_file, *json).and_then(tell)
        }
        (_, Err(problems)) => {
            eprintln!("proffer-master: {problems}");
            return ExitCode::from(2);
        }
        (Some(Verb::Restore { file, generation, revoke_tokens, new_machines, keys }), Ok(config)) => {
            let (revoke_tokens, new_machines) = (*revoke_tokens, *new_machines);
            recovery::restore(
                &config,
                file,
                *generation,
                recovery::Discard { revoke_tokens, new_machines },
                keys,
            )
            .and_then(tell)
        }
        (Some(Verb::Recover { keys }), Ok(config)) => recovery::recover(&config, keys).and_then(tell),
        (Some(Verb::Members), Ok(config)) => proffer_master::daemon::members(&config).and_then(tell),
        (None, Ok(config)) => proffer_master::daemon::run(flags, &config),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("proffer-master: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn tell(report: String) -> anyhow::Result<()> {
    Ok(writeln!(std::io::stdout(), "{report}")?)
}
