//! A job as a step of another command.

use std::time::Duration;

use super::{call, wait};
use crate::args::Format;
use crate::cmd::Cluster;
use crate::fail::Failure;
use crate::render::text::clean;
use crate::render::{Out, tell};

/// Waits for a run to succeed.
pub(in crate::cmd) async fn follow_run(
    cluster: &Cluster,
    job: &str,
    id: &str,
    timeout: Duration,
) -> Result<(), Failure> {
    let run = call(cluster, "GET", job, &format!("/runs/{id}")).await?;
    if !cluster.quiet {
        tell!("run {} of {} started", clean(id), clean(job));
    }
    wait::wait(cluster, run, Some(timeout), &Out::new(Format::Table, cluster.quiet)).await
}
