//! `proffer dev --simulate`. The simulation contains a master and an agent, so it is a program of its own.

use std::os::unix::process::CommandExt;
use std::process::Command;

use super::programs;
use crate::args::DevArgs;
use crate::fail::{Code, Failure};

const PROGRAM: &str = "proffer-simulate";

/// Replaces this process, so that signals reach the simulation. Returns only if that fails.
pub(super) fn exec(agents: u16, args: &DevArgs) -> Failure {
    let path = match programs::beside([PROGRAM].into_iter()) {
        Ok(dir) => dir.join(PROGRAM),
        Err(failure) => return failure,
    };
    let error = Command::new(&path)
        .arg(format!("--agents={agents}"))
        .args(args.masters.map(|masters| format!("--masters={masters}")))
        .args(args.port.map(|port| format!("--port={port}")))
        .args(args.seed.map(|seed| format!("--seed={seed}")))
        .args(args.chaos.then_some("--chaos"))
        .exec();
    Failure::new(Code::Failed, format!("cannot start {}: {error}", path.display()))
}
