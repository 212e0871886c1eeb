//! A job as a step of another command.

use std::time::Duration;

use proffer_jobs::status::{Runs, Saved};
use serde_json::Value;

use super::{api, call, route, start, unsupported, wait};
use crate::args::Format;
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{Out, tell};

/// Defines a job in `role`, runs it, and fails unless it succeeds. Prints only to standard error.
pub(in crate::cmd) async fn run_once(
    cluster: &Cluster,
    definition: &Value,
    role: &str,
    timeout: Duration,
) -> Result<(), Failure> {
    let (id, out) = (definition["id"].as_str().unwrap_or_default(), Out::new(Format::Table, cluster.quiet));
    let request = route("PUT", id, &format!("?role={role}")).with_json(definition.to_string());
    let saved: Saved = api::call(cluster, request).await.map_err(unsupported)?;
    for warning in &saved.warnings {
        tell!("proffer: warning: {id}: {}", clean(warning));
    }
    // An interrupted command leaves its run active, and two migrations must not overlap.
    let Runs { runs, .. } = call(cluster, "GET", id, "/runs").await?;
    for run in runs.into_iter().filter(|run| !wait::has_ended(run)) {
        tell!("waiting for the earlier run {} of {id}; `proffer job stop {id}` stops it", clean(&run.id));
        match wait::wait(cluster, run, Some(timeout), &out).await {
            Err(failure) if failure.code != Code::Failed => return Err(failure),
            _ => {}
        }
    }
    let run = start(cluster, id).await?;
    if !cluster.quiet {
        tell!("run {} of {id} started", clean(&run.id));
    }
    wait::wait(cluster, run, Some(timeout), &out).await
}
