//! The service daemon: see `proffer-services --help`.

use std::process::ExitCode;

use clap::Parser;
use proffer_services::config::{Config, Flags};

fn main() -> ExitCode {
    proffer_client::credentials::keep_memory_private();
    if std::env::args_os().skip(1).eq(["edge"]) {
        return proffer_services::run_router();
    }
    let flags = Flags::parse();
    let config = match Config::load(&flags) {
        Ok(config) => config,
        Err(problems) => {
            eprintln!("proffer-services: {problems}");
            return ExitCode::from(2);
        }
    };
    match proffer_services::daemon::run(&flags, &config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("proffer-services: {error:#}");
            ExitCode::FAILURE
        }
    }
}
