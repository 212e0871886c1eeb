//! Waiting for a change of an installed package, with its progress.

use std::time::{Duration, Instant};

use proffer_client::{LogRequest, LogStream};
use proffer_packages::plan::records::{Detail, Pod, PodState};
use proffer_types::FrameworkId;

use super::find;
use crate::args::package::WaitArgs;
use crate::cmd::Cluster;
use crate::cmd::logs::tail;
use crate::cmd::service::logs::task_id;
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

const POLL: Duration = Duration::from_millis(150);
/// A pod can fail once or twice while it races its peers.
const FAILURES_MAX: u32 = 3;
/// A pod that waits for a person says so once it runs, and a volume that is being adopted or restored returns by itself.
const UNDECIDED: Duration = Duration::from_secs(10);
/// How long a sub-command waits for a pod. A JVM on a busy node can take a minute to restart.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const OUTPUT_LINES: usize = 10;
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until a pod of this type is ready, unless none is meant to run.
pub(super) async fn ready_pod(cluster: &Cluster, detail: Detail, kind: &str) -> Result<Detail, Failure> {
    let is_decided = |detail: &Detail| {
        let pods = || detail.pods.iter().filter(|pod| pod.kind == kind);
        pods().any(serves) || pods().all(is_stopped)
    };
    if is_decided(&detail) {
        return Ok(detail);
    }
    match until(cluster, &detail.summary.name, WaitArgs { timeout: READY_TIMEOUT }, is_decided).await {
        Err(failure) if failure.code != Code::Timeout => Err(failure),
        other => other.ok().flatten().ok_or_else(|| none_ready(&detail, kind)),
    }
}

/// Whether a sub-command can run in the pod. One without a leader counts while it catches up, which can take hours.
pub(super) fn serves(pod: &Pod) -> bool {
    pod.state == PodState::Ready || pod.serves
}

fn is_stopped(pod: &Pod) -> bool {
    pod.state == PodState::Stopped
}

/// Why a sub-command cannot run in a pod of this type.
pub(super) fn none_ready(detail: &Detail, kind: &str) -> Failure {
    let name = &detail.summary.name;
    let is_idle = detail.pods.iter().filter(|pod| pod.kind == kind).all(is_stopped);
    let state = if is_idle { "started" } else { "ready" };
    Failure::new(Code::Unavailable, format!("no {} of {name} is {state}", clean(kind)))
        .next(format!("`proffer package show {name}` shows its pods"))
}

/// Waits until nothing remains to be done.
pub(super) async fn settled(cluster: &Cluster, name: &str, args: WaitArgs) -> Result<Detail, Failure> {
    let detail = until(cluster, name, args, |detail| detail.summary.settled).await?;
    detail.ok_or_else(|| Failure::new(Code::Conflict, format!("{name} was uninstalled meanwhile")))
}

/// Waits until `is_done`, or until the installation is gone. Fails when a pod keeps failing.
pub(super) async fn until(
    cluster: &Cluster,
    name: &str,
    args: WaitArgs,
    is_done: impl Fn(&Detail) -> bool,
) -> Result<Option<Detail>, Failure> {
    let (started, mut shown) = (Instant::now(), String::new());
    let (mut first, mut undecided) = (None::<Detail>, None::<Instant>);
    loop {
        let waiting = match find(cluster, name).await {
            Ok(Some(detail)) if !is_done(&detail) => {
                let first = first.get_or_insert_with(|| detail.clone());
                Box::pin(check_failures(cluster, name, first, &detail)).await?;
                undecided = undecided.filter(|_| detail.summary.needs_decision);
                if detail.summary.needs_decision
                    && undecided.get_or_insert_with(Instant::now).elapsed() > UNDECIDED
                {
                    let advice = detail
                        .pods
                        .iter()
                        .filter_map(|pod| Some(clean(&format!("{}: {}", pod.name, pod.waiting.as_ref()?))));
                    let what = format!("{name} cannot choose a leader without risking a loss of data");
                    return Err(Failure::new(Code::Conflict, what).next(Vec::from_iter(advice).join("\n  ")));
                }
                detail.summary.waiting
            }
            // The masters or the daemon are failing over, and the change continues afterwards.
            Err(failure) if failure.code == Code::Unavailable => Some(failure.what),
            other => return other,
        };
        if let Some(waiting) = waiting.map(|text| clean(&text)).filter(|text| *text != shown) {
            if !cluster.quiet {
                tell!("{:4}s {name}: {waiting}", started.elapsed().as_secs());
            }
            shown = waiting;
        }
        if started.elapsed() >= args.timeout {
            return Err(Failure::new(Code::Timeout, format!("timed out waiting for {name}: {shown}"))
                .next(format!("the change continues; `proffer package show {name}` shows its progress")));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Failures from before the wait, when `first` was read, do not count: the change may be their fix.
async fn check_failures(cluster: &Cluster, name: &str, first: &Detail, now: &Detail) -> Result<(), Failure> {
    let before = |name: &str| first.pods.iter().find(|pod| pod.name == name).map_or(0, |pod| pod.failures);
    let pulls =
        |name: &str| first.pods.iter().find(|pod| pod.name == name).map_or(0, |pod| pod.pull_failures);
    let unpulled = now
        .pods
        .iter()
        .find(|pod| pod.pull_failures >= FAILURES_MAX && pod.pull_failures != pulls(&pod.name));
    if let Some(Pod { name: pod, waiting: Some(why), .. }) = unpulled {
        let next = "the pod keeps running with its old image, and the pull is retried in the background";
        return Err(Failure::new(Code::Failed, clean(&format!("{pod} of {name}: {why}"))).next(next));
    }
    let mut failing = now
        .pods
        .iter()
        .filter(|pod| pod.state == PodState::Failing && (pod.current || now.rolled_back.is_none()));
    let Some(pod) = failing.find(|pod| pod.failures >= FAILURES_MAX && pod.failures != before(&pod.name))
    else {
        return Ok(());
    };
    if let (Some(task), None) = (&pod.last_task, &pod.task) {
        show_errors(cluster, now, task).await;
    }
    let what = format!(
        "{} of {name} keeps failing: {}",
        pod.name,
        pod.waiting.as_deref().unwrap_or("no cause is known")
    );
    let logs = pod.last_task.iter().map(|task| format!("`proffer logs {}` shows its output; ", clean(task)));
    Err(Failure::new(Code::Failed, clean(&what))
        .next(format!("{}it is retried in the background", logs.collect::<String>())))
}

/// Prints the end of a failed task's standard error, because only the program knows why it exits.
pub(super) async fn show_errors(cluster: &Cluster, detail: &Detail, task: &str) -> Option<()> {
    let request = LogRequest {
        framework: FrameworkId::parse(&detail.framework).ok()?.1,
        task: task_id(task).ok()?,
        stream: LogStream::Stderr,
        offset: 0,
        follow: false,
        patience: Duration::ZERO,
    };
    let output = tokio::time::timeout(OUTPUT_TIMEOUT, tail(cluster, &request, OUTPUT_LINES)).await;
    for line in String::from_utf8_lossy(&output.ok()?.ok()?.0).lines() {
        tell!("[stderr] {:.1000}", clean(line));
    }
    Some(())
}
