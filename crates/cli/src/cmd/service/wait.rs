//! `--wait`: follows a deployment until it finishes, or until it is clear that it will not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use proffer_client::{LogRequest, LogStream};
use proffer_marathon::status::{
    self, Cause, Changed, Deployment, DeploymentState, Progress, Service, ServiceDetail, Status,
};

use super::api::{self, request};
use super::logs;
use crate::cmd::Cluster;
use crate::cmd::logs::tail;
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{service as render, tell};

const TIMED_OUT: u8 = 124;
/// How long a service may fit no agent. Agents of a cluster that has just started need a moment to register.
const NEVER_FITS: Duration = Duration::from_secs(3);
/// Rounds of failures after which a service is considered broken.
const FAILURES_MAX: u32 = 3;
/// Failures closer together are one round: instances that start together also fail together.
const ROUND_MS: u64 = 900;
/// How long instances without a health check must keep running. Shorter than the default backoff.
const SETTLE: Duration = Duration::from_millis(500);
/// How long an unchanged service may stay down after a deployment, which may have repaired what it depends on.
const RECOVERY: Duration = Duration::from_secs(20);
/// How long polling may fail, as during a failover.
const OUTAGE: Duration = Duration::from_secs(60);
/// Services whose failures are read in one poll.
const INSPECTED_MAX: usize = 3;
/// What is shown of each stream of a failed task, and how long reading it may take.
const OUTPUT_LINES: usize = 20;
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the exit code.
pub(super) async fn wait(cluster: &Cluster, changed: &Changed, timeout: Duration) -> Result<u8, Failure> {
    let mut waiter =
        Waiter { cluster, changed, services: BTreeMap::new(), followed: BTreeSet::new(), started_ms: 0 };
    let Ok(result) = tokio::time::timeout(timeout, waiter.run()).await else {
        let unfinished = waiter.services.values().filter(|watch| !watch.is_done());
        let causes: String =
            unfinished.take(10).map(|watch| format!("\n  {}", render::progress(&watch.progress))).collect();
        tell!("proffer: timed out after {timeout:?}; the deployment continues{causes}");
        waiter.show_output().await;
        return Ok(TIMED_OUT);
    };
    if result.as_ref().is_err_and(|failure| failure.code == Code::Failed) {
        waiter.show_output().await;
    }
    result.map(|()| 0)
}

/// What was seen of one service.
#[derive(Default)]
struct Watch {
    progress: Progress,
    never_fits_since: Option<Instant>,
    failures: u32,
    last_failure_ms: u64,
}

impl Watch {
    fn is_done(&self) -> bool {
        self.progress.good == self.progress.target && self.progress.old == 0
    }

    /// Returns whether the progress is worth a new line.
    fn update(&mut self, progress: &Progress, now: Instant) -> bool {
        let shown = |p: &Progress| (p.id.is_empty(), p.good, p.old, p.explanation.cause);
        let is_news = shown(progress) != shown(&self.progress);
        let never_fits = progress.explanation.cause == Cause::NoAgentFits && !progress.explanation.ever;
        self.never_fits_since = never_fits.then(|| self.never_fits_since.unwrap_or(now));
        self.progress = progress.clone();
        is_news
    }

    /// Counts a failure of this deployment. Returns whether the service is considered broken.
    fn failed(&mut self, at_ms: u64) -> bool {
        if at_ms >= self.last_failure_ms + ROUND_MS {
            (self.failures, self.last_failure_ms) = (self.failures + 1, at_ms);
        }
        self.failures >= FAILURES_MAX
    }
}

struct Waiter<'a> {
    cluster: &'a Cluster,
    changed: &'a Changed,
    services: BTreeMap<String, Watch>,
    followed: BTreeSet<String>,
    /// When the deployment began.
    started_ms: u64,
}

impl Waiter<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        let mut patience = Duration::ZERO;
        if let Some(id) = &self.changed.deployment {
            self.follow(id).await?;
            patience = RECOVERY;
        }
        // An earlier deployment of the unchanged definitions may be unfinished.
        for id in
            BTreeSet::from_iter(self.unchanged().await?.into_iter().filter_map(|service| service.deployment))
        {
            self.follow(&id).await?;
        }
        let started = Instant::now();
        loop {
            let result = self.unchanged().await?.iter().try_for_each(at_target);
            if result.is_ok() || started.elapsed() >= patience {
                return result;
            }
            tokio::time::sleep(SETTLE).await;
        }
    }

    /// The named services that no followed deployment has changed.
    async fn unchanged(&self) -> Result<Vec<Service>, Failure> {
        let is_unchanged = |id: &String| !self.followed.contains(id) && !self.changed.skipped.contains(id);
        let mut named =
            if self.changed.services.iter().any(is_unchanged) { self.named().await? } else { Vec::new() };
        named.retain(|service| is_unchanged(&service.id));
        Ok(named)
    }

    async fn named(&self) -> Result<Vec<Service>, Failure> {
        let ids = BTreeSet::from_iter(&self.changed.services);
        Ok(api::services(self.cluster)
            .await?
            .into_iter()
            .filter(|service| ids.contains(&service.id))
            .collect())
    }

    /// Prints the last lines of the tasks that have failed or are not ready, because the log of a CI job is all that its reader has.
    async fn show_output(&self) {
        let show = async {
            let is_late = |it: &&Service| {
                it.status != Status::Running
                    || self.services.get(&it.id).is_some_and(|watch| !watch.is_done())
            };
            let mut shown = 0;
            for service in self.named().await?.iter().filter(is_late) {
                let detail: ServiceDetail =
                    api::call(self.cluster, request("GET", &format!("services{}", service.id))).await?;
                let failed =
                    detail.last_failure.as_ref().filter(|it| it.at_ms >= self.started_ms).map(|it| &it.task);
                let is_unready = |it: &&status::Task| {
                    it.current
                        && it.started_ms.is_some()
                        && (it.ready == Some(false)
                            || (service.has_health_checks && it.healthy != Some(true)))
                };
                let Some(task) = failed.or_else(|| detail.tasks.iter().find(is_unready).map(|it| &it.id))
                else {
                    continue;
                };
                for stream in [LogStream::Stdout, LogStream::Stderr] {
                    let request = LogRequest {
                        framework: logs::framework(&detail)?,
                        task: logs::task_id(task)?,
                        stream,
                        offset: 0,
                        follow: false,
                        patience: Duration::ZERO,
                    };
                    for line in
                        String::from_utf8_lossy(&tail(self.cluster, &request, OUTPUT_LINES).await?.0).lines()
                    {
                        tell!("[{} {}] {:.1000}", clean(&service.id), stream.name(), clean(line));
                    }
                }
                shown += 1;
                if shown == INSPECTED_MAX {
                    break;
                }
            }
            Ok::<_, Failure>(())
        };
        if let Ok(Err(Failure { code: Code::Denied, what, .. })) =
            tokio::time::timeout(OUTPUT_TIMEOUT, Box::pin(show)).await
        {
            tell!("proffer: cannot show its output: {what}");
        }
    }

    fn notify(&self, text: &str) {
        if !self.cluster.quiet {
            tell!("{text}");
        }
    }

    async fn follow(&mut self, id: &str) -> Result<(), Failure> {
        let (started, name) = (Instant::now(), clean(id));
        let mut answered = started;
        loop {
            let deployment: Deployment =
                match api::call(self.cluster, request("GET", &format!("deployments/{id}"))).await {
                    Ok(deployment) => deployment,
                    Err(failure) if failure.code == Code::NotFound => {
                        return self.judge_by_services(&name).await;
                    }
                    Err(failure) if failure.code == Code::Unavailable && answered.elapsed() < OUTAGE => {
                        tokio::time::sleep(Duration::from_secs(1)).await;
                        continue;
                    }
                    Err(failure) => return Err(failure),
                };
            (answered, self.started_ms) = (Instant::now(), deployment.started_ms);
            self.followed.extend(deployment.services.iter().map(|it| it.id.clone()));
            match deployment.state {
                DeploymentState::Succeeded => {
                    self.check_early_exits(&deployment).await?;
                    self.notify(&format!(
                        "deployment {name} finished in {:.1} s",
                        started.elapsed().as_secs_f32()
                    ));
                    return Ok(());
                }
                DeploymentState::Failed => {
                    let reason = clean(deployment.reason.as_deref().unwrap_or("it was cancelled"));
                    return Err(Failure::new(Code::Failed, format!("deployment {name} failed: {reason}")));
                }
                DeploymentState::AwaitingPromotion => {
                    self.notify(&format!(
                        "the new instances are ready: continue with `proffer deployment promote {name}`, or revert with \
                         `proffer deployment cancel {name}`"
                    ));
                    return Ok(());
                }
                DeploymentState::Running | DeploymentState::Paused => self.inspect(&deployment).await?,
            }
            // Most deployments finish within seconds, and a long one needs no close watch.
            tokio::time::sleep(
                (started.elapsed() / 10).clamp(Duration::from_millis(50), Duration::from_millis(500)),
            )
            .await;
        }
    }

    /// Prints what changed, and fails if a service cannot reach its target.
    async fn inspect(&mut self, deployment: &Deployment) -> Result<(), Failure> {
        let stuck = |what: String| {
            let id = clean(&deployment.id);
            Failure::new(Code::Failed, what)
                .next(format!("the deployment continues: replace it with a corrected definition, or revert it with `proffer deployment cancel {id}`"))
        };
        for progress in &deployment.services {
            let watch = self.services.entry(progress.id.clone()).or_default();
            if watch.update(progress, Instant::now()) && !self.cluster.quiet {
                tell!("{}", render::progress(progress));
            }
            if watch.never_fits_since.is_some_and(|since| since.elapsed() >= NEVER_FITS) {
                let full =
                    api::call(self.cluster, request("GET", &format!("services{}::explain", progress.id)))
                        .await;
                return Err(stuck(render::explanation(full.as_ref().unwrap_or(&progress.explanation))));
            }
        }
        let failing =
            deployment.services.iter().filter(|progress| progress.explanation.cause == Cause::Backoff);
        for progress in failing.take(INSPECTED_MAX) {
            let Some(failure) = self.last_failure(&progress.id, deployment).await else { continue };
            if self.services.entry(progress.id.clone()).or_default().failed(failure.at_ms) {
                return Err(stuck(crashed(&progress.id, "keeps failing", &failure)));
            }
        }
        Ok(())
    }

    /// Without a health check an instance is ready once it runs, even if it exits a moment later.
    async fn check_early_exits(&self, deployment: &Deployment) -> Result<(), Failure> {
        let unchecked = |service: &Service| !service.has_health_checks && service.instances > 0;
        if !self.named().await.unwrap_or_default().iter().any(unchecked) {
            return Ok(());
        }
        self.notify("without a health check, only an early exit shows that an instance does not work");
        tokio::time::sleep(SETTLE).await;
        for service in self
            .named()
            .await
            .unwrap_or_default()
            .iter()
            .filter(|service| matches!(service.status, Status::Delayed | Status::Waiting))
        {
            if let Some(failure) = self.last_failure(&service.id, deployment).await {
                return Err(Failure::new(
                    Code::Failed,
                    crashed(&service.id, "started, but failed", &failure),
                )
                .next(if service.status == Status::Delayed {
                    "it is restarted until you change or remove it"
                } else {
                    "correct it, and add it again"
                }));
            }
        }
        Ok(())
    }

    /// The last failure of a service, if it happened during or after `deployment`.
    async fn last_failure(&self, id: &str, deployment: &Deployment) -> Option<status::Failure> {
        let detail: ServiceDetail =
            api::call(self.cluster, request("GET", &format!("services{id}"))).await.ok()?;
        detail.last_failure.filter(|failure| failure.at_ms >= deployment.started_ms)
    }

    /// A daemon that has taken over does not know the deployments that ended before.
    async fn judge_by_services(&self, name: &str) -> Result<(), Failure> {
        let named = self.named().await?;
        let reverted = |id: &str| {
            Failure::new(
                Code::Failed,
                format!("deployment {name} was reverted or replaced: {} has changed again", clean(id)),
            )
        };
        for id in &self.changed.services {
            let expected = self.changed.created.contains(id)
                || self.services.get(id).is_some_and(|watch| watch.progress.action != "stop");
            match named.iter().find(|service| service.id == *id) {
                Some(service) if service.version > self.changed.version => return Err(reverted(id)),
                Some(service) => at_target(service)?,
                None if expected => return Err(reverted(id)),
                None => {}
            }
        }
        self.notify(&format!("deployment {name} finished"));
        Ok(())
    }
}

fn crashed(id: &str, how: &str, failure: &status::Failure) -> String {
    let (id, cause) = (clean(id), render::failure(failure));
    format!("{id} {how}: {cause}\n  `proffer service logs {id}` shows its output")
}

fn at_target(service: &Service) -> Result<(), Failure> {
    if matches!(service.status, Status::Running | Status::Suspended) {
        return Ok(());
    }
    let id = clean(&service.id);
    let cause = service.waiting.as_ref().map(|cause| format!(": {}", clean(cause))).unwrap_or_default();
    Err(Failure::new(Code::Failed, format!("{id} is {}{cause}", service.status.name()))
        .next(format!("see `proffer service explain {id}`")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_that_fail_together_count_once() {
        let mut watch = Watch::default();
        let broken = [5_000, 5_000, 5_010, 5_020, 6_100, 6_100, 7_400].map(|at_ms| watch.failed(at_ms));
        assert_eq!(broken, [false, false, false, false, false, false, true]);
    }
}
