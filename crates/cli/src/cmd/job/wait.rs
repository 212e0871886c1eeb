//! `job run --wait`: follows a run until it ends.

use std::time::{Duration, Instant};

use proffer_jobs::status::{Explanation, Run, Status};

use super::call;
use crate::args::Format;
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{Out, job as render, tell};

/// How long polling may fail, as during a failover or an upgrade.
const OUTAGE: Duration = Duration::from_secs(300);
/// How long a run may have no task, or an unreachable one, before the cause is printed.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);
/// The shortest time between two lines with counts.
const PROGRESS_PERIOD: Duration = Duration::from_secs(2);

/// Fails unless the run succeeds. With JSON output, prints the run as it was last seen.
pub(super) async fn wait(
    cluster: &Cluster,
    mut run: Run,
    timeout: Option<Duration>,
    out: &Out,
) -> Result<(), Failure> {
    let limit = timeout.unwrap_or(Duration::MAX);
    let followed = tokio::time::timeout(limit, Box::pin(follow(cluster, &mut run))).await;
    if out.format() != Format::Table {
        out.document(&run)?;
    }
    let (job, id) = (clean(&run.job), clean(&run.id));
    let continues = format!("the run continues: see `proffer job show {job} {id}`");
    match followed {
        Err(_) => Err(Failure::new(Code::Timeout, format!("timed out after {limit:?}")).next(continues)),
        Ok(Err(failure)) if failure.code == Code::Unavailable => Err(failure.next(continues)),
        Ok(Err(failure)) => Err(failure),
        Ok(Ok(())) if run.status == Status::Success => {
            if !cluster.quiet {
                tell!("run {id} succeeded in {}", render::duration(run.duration_ms));
            }
            Ok(())
        }
        Ok(Ok(())) => Err(failed(&run)),
    }
}

async fn follow(cluster: &Cluster, run: &mut Run) -> Result<(), Failure> {
    let started = Instant::now();
    let (mut busy_at, mut printed_at) = (started, started);
    let (mut counts, mut cause) = (render::counts(run), String::new());
    while !has_ended(run) {
        *run = poll(cluster, run, started).await?;
        if cluster.quiet || has_ended(run) {
            continue;
        }
        if run.size > 1 && render::counts(run) != counts && printed_at.elapsed() >= PROGRESS_PERIOD {
            (counts, printed_at) = (render::counts(run), Instant::now());
            tell!("{counts}");
        }
        if run.running > 0 && run.unreachable == 0 {
            busy_at = Instant::now();
        } else if busy_at.elapsed() >= EXPLAIN_AFTER {
            busy_at = Instant::now();
            let all: Explanation = call(cluster, "GET", &run.job, "/explain").await.unwrap_or_default();
            if let Some(waiting) = all.runs.iter().find(|it| it.run == run.id && it.cause != cause) {
                cause.clone_from(&waiting.cause);
                tell!("{}", render::waiting(waiting));
            }
        }
    }
    Ok(())
}

pub(super) fn has_ended(run: &Run) -> bool {
    matches!(run.status, Status::Success | Status::Failed)
}

/// Reads a run again after a pause, which grows with the time since `started`.
pub(super) async fn poll(cluster: &Cluster, run: &Run, started: Instant) -> Result<Run, Failure> {
    let asked = Instant::now();
    loop {
        let pause = (started.elapsed() / 10).clamp(Duration::from_millis(50), Duration::from_secs(2));
        tokio::time::sleep(pause).await;
        match call(cluster, "GET", &run.job, &format!("/runs/{}", run.id)).await {
            Err(failure) if failure.code == Code::Unavailable && asked.elapsed() < OUTAGE => {}
            other => return other,
        }
    }
}

fn failed(run: &Run) -> Failure {
    let (job, id) = (clean(&run.job), clean(&run.id));
    let mut what = format!("run {id} of {job} failed");
    what.extend(run.message.iter().map(|message| format!(": {}", clean(message))));
    for (label, value) in render::failures(run) {
        what += &format!("\n  {label}: {value}");
    }
    let failure = Failure::new(Code::Failed, what);
    match &run.last_failure {
        Some(attempt) if run.size > 1 => {
            failure.next(format!("`proffer job logs {job} {id} --index {}` shows its output", attempt.index))
        }
        None if run.started_at.is_none() => failure,
        _ => failure.next(format!("`proffer job logs {job} {id}` shows its output")),
    }
}
