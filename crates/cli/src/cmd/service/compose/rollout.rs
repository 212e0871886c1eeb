//! Hands a project with jobs or renames to the daemon, and shows its progress.

use std::time::Duration;

use proffer_compose::Project;
use proffer_marathon::project::{Overview, Rollout, RolloutRequest};
use proffer_marathon::status::Changed;
use proffer_marathon::{ParsedLabels, Spec, parse_app};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::orphans::call;
use crate::args::service::ChangeArgs;
use crate::cmd::service::api::{self, request};
use crate::cmd::service::wait;
use crate::cmd::{Cluster, job};
use crate::fail::{Code, Failure};
use crate::render::tell;
use crate::render::text::clean;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const INCOMPLETE: &str = "the rest of the project was not deployed; adding it again continues";
const CONTINUES: &str = "the cluster deploys the rest of the project if this step succeeds";

struct Follower<'a> {
    cluster: &'a Cluster,
    route: String,
    status: Rollout,
}

/// Returns what has changed, once the last deployment has started. The rollouts up to `since` had ended when the command began.
pub(super) async fn run(
    cluster: &Cluster,
    project: &Project,
    steps: &RolloutRequest,
    since: u64,
    change: ChangeArgs,
) -> Result<Changed, Failure> {
    let (route, limit) = (format!("projects{}", project.group), change.wait.timeout);
    let submission = request("POST", &format!("{route}::rollout?force={}&since={since}", change.force));
    let status = api::call(cluster, submission.with_json(json!(steps).to_string())).await?;
    let mut follower = Follower { cluster, route, status };
    for index in 0..steps.steps.len() {
        let late = |_| Err(Failure::new(Code::Timeout, format!("timed out after {limit:?}")));
        if let Err(failure) = timeout(limit, Box::pin(follower.step(index, steps.optional.contains(&index))))
            .await
            .unwrap_or_else(late)
        {
            let has_ended = follower.status.error.is_some();
            return Err(Failure {
                what: format!("{}\n  {}", failure.what, if has_ended { INCOMPLETE } else { CONTINUES }),
                ..failure
            });
        }
    }
    let mut all = Changed::default();
    for changed in follower.status.changes.into_values() {
        all.version = changed.version;
        all.deployment = changed.deployment.or(all.deployment);
        all.services.extend(changed.services);
        all.created.extend(changed.created);
        all.fields.extend(changed.fields);
        all.warnings.extend(changed.warnings);
        all.kept_volumes.extend(changed.kept_volumes);
    }
    Ok(all)
}

/// The first step that changes the deployed app `old`, or mounts one of its volumes.
pub(super) fn taker(project: &Project, old: &Value) -> usize {
    let Ok(old) = parse_app(old, &project.group).map(|it| Spec::from(it.0)) else { return 0 };
    let takes = |part: &Value| {
        let labels: ParsedLabels = serde_json::from_value(part["labels"].clone()).unwrap_or_default();
        // The volumes of release 0.4 have no label.
        let is_its = |name: String| {
            old.mounts().any(|(own, _)| own == name) || old.claims().any(|it| !it.is_anonymous())
        };
        part["id"] == old.id().as_str()
            || labels.settings().mounts.iter().any(|it| is_its(it.full_name(project.role())))
    };
    // Jobs run beside a service in any update, so a rename need not stop it for them.
    project
        .step_of(|part| part["run"].is_null() && takes(part))
        .or_else(|| project.step_of(takes))
        .unwrap_or(0)
}

impl Follower<'_> {
    async fn step(&mut self, index: usize, is_optional: bool) -> Result<(), Failure> {
        self.until(|it| it.changes.contains_key(&index) || it.runs.contains_key(&index)).await?;
        let (cluster, is_done) = (self.cluster, |it: &Rollout| it.done > index);
        if let Some((job, run)) = self.status.runs.get(&index) {
            let result = job::follow_run(cluster, job, run, Duration::MAX).await;
            if result.as_ref().is_err_and(|failure| failure.code == Code::Failed) {
                // Otherwise an immediate retry could join this rollout, and fail with it.
                _ = self.until(is_done).await;
            }
            match result {
                Err(failure) if is_optional && is_done(&self.status) => {
                    tell!("proffer: warning: {}", failure.what)
                }
                other => other?,
            }
        } else if let Some(changed) =
            self.status.changes.get(&index).cloned().filter(|_| !is_done(&self.status))
        {
            tokio::select! {
                done = self.until(is_done) => return done,
                waited = wait::wait(cluster, &changed, Duration::MAX) => waited.map(drop)?,
            }
        }
        self.until(is_done).await
    }

    async fn until(&mut self, is_so: impl Fn(&Rollout) -> bool) -> Result<(), Failure> {
        while !is_so(&self.status) {
            if let Some(why) = &self.status.error {
                return Err(Failure::new(Code::Failed, clean(why)));
            }
            sleep(POLL_INTERVAL).await;
            let found = match call::<Overview>(self.cluster, "GET", &self.route).await {
                Err(failure) if failure.code == Code::Unavailable => continue,
                other => other?.and_then(|it| it.rollout),
            };
            match found {
                Some(status) if status.id == self.status.id => {
                    status
                        .warnings
                        .iter()
                        .skip(self.status.warnings.len())
                        .for_each(|it| tell!("proffer: warning: {}", clean(it)));
                    self.status = status;
                }
                Some(other) => {
                    self.status.error =
                        Some(format!("{} has added another version of the project", other.author))
                }
                None => self.status.error = Some("the project was removed".into()),
            }
        }
        Ok(())
    }
}
