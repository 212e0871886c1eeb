//! Shows the progress of the revision of a project or a set.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_marathon::PathId;
use proffer_marathon::project::{DeployPlan, Overview, Rollout};
use proffer_marathon::status::{Changed, Deployment, DeploymentState};
use tokio::time::{sleep, timeout};

use crate::args::service::WaitArgs;
use crate::cmd::service::api::{self, request};
use crate::cmd::service::wait;
use crate::cmd::{Cluster, job};
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{tell, warn};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONTINUES: &str =
    "the cluster deploys the rest of the project if this step succeeds and your account keeps its grants";

pub(in crate::cmd::service) struct Follower<'a> {
    cluster: &'a Cluster,
    group: &'a PathId,
    pub(in crate::cmd::service) status: Rollout,
}

/// What a revision has done.
pub(super) struct Followed {
    pub(super) changed: Changed,
    /// The services and jobs that it has pruned.
    pub(super) removed: Vec<String>,
    /// The exit code of `--wait`.
    pub(super) waited: Result<u8, Failure>,
}

/// Returns once the last deployment has started, or with `--wait` once it has finished, and the project is pruned.
/// `optional` has the steps that may fail.
pub(super) async fn follow(
    cluster: &Cluster,
    plan: &DeployPlan,
    optional: &BTreeSet<usize>,
    args: WaitArgs,
    awaits_pruning: bool,
) -> Result<Followed, Failure> {
    let (mut follower, limit) = (Follower::new(cluster, &plan.group, &plan.rollout)?, args.timeout);
    let late = |_| Err(Failure::new(Code::Timeout, format!("timed out after {limit:?}")));
    for index in 0..follower.status.steps {
        let step = timeout(limit, Box::pin(follower.step(index, optional.contains(&index)))).await;
        if let Err(failure) = step.unwrap_or_else(late) {
            let rest = if follower.status.error.is_some() { incomplete(plan) } else { CONTINUES.into() };
            return Err(Failure { what: format!("{}\n  {rest}", failure.what), ..failure });
        }
    }
    let mut all = Changed::default();
    for changed in follower.status.changes.values().cloned() {
        all.version = changed.version;
        all.deployment = changed.deployment.or(all.deployment);
        let new = Vec::from_iter(changed.services.into_iter().filter(|id| !all.services.contains(id)));
        all.services.extend(new);
        all.created.extend(changed.created);
        changed.fields.into_iter().for_each(|(id, fields)| all.fields.entry(id).or_default().extend(fields));
        all.warnings.extend(changed.warnings);
        all.kept_volumes.extend(changed.kept_volumes);
    }
    let mut waited = if args.wait { wait::wait(cluster, &all, limit).await } else { Ok(0) };
    if awaits_pruning && matches!(waited, Ok(0)) && !follower.awaits_promotion(all.deployment.as_ref()).await
    {
        waited = timeout(limit, follower.pruning()).await.unwrap_or_else(late).map(|()| 0);
    }
    let Rollout { to_prune, pruned, kept_volumes, error, .. } = follower.status;
    if !to_prune.is_empty() && error.is_none() {
        let ids = Vec::from_iter(to_prune).join(", ");
        all.warnings.push(format!("the cluster removes {ids} once the project's services work"));
    }
    all.kept_volumes.extend(kept_volumes);
    let removed = plan.orphans.iter().filter(|id| plan.replaced.contains(*id) || pruned.contains(*id));
    Ok(Followed { changed: all, removed: removed.cloned().collect(), waited })
}

fn incomplete(plan: &DeployPlan) -> String {
    let stopped = String::from_iter(
        plan.suspended.iter().map(|id| format!("; {id} may have been stopped for its successor")),
    );
    format!(
        "the rest of the project was not deployed{stopped}\n  adding it again continues, and `proffer service rollback {}` \
         returns to the last revision that worked",
        plan.group
    )
}

impl<'a> Follower<'a> {
    pub(in crate::cmd::service) fn new(
        cluster: &'a Cluster,
        group: &'a PathId,
        status: &Option<Rollout>,
    ) -> Result<Self, Failure> {
        let status = status.clone().ok_or_else(super::old_daemon)?;
        status.warnings.iter().for_each(|it| warn(it));
        Ok(Self { cluster, group, status })
    }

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

    /// Whether pruning waits for a person to promote this deployment.
    pub(in crate::cmd::service) async fn awaits_promotion(&self, deployment: Option<&String>) -> bool {
        let Some(id) = deployment.filter(|_| !self.status.to_prune.is_empty()) else {
            return false;
        };
        let found = api::call::<Deployment>(self.cluster, request("GET", &format!("deployments/{id}"))).await;
        found.is_ok_and(|it| it.state == DeploymentState::AwaitingPromotion)
    }

    pub(in crate::cmd::service) async fn pruning(&mut self) -> Result<(), Failure> {
        self.until(|it| it.to_prune.is_empty()).await?;
        let Some(why) = &self.status.prune_error else { return Ok(()) };
        Err(Failure::new(Code::Failed, format!("everything was deployed, but not pruned: {}", clean(why))))
    }

    pub(in crate::cmd::service) async fn until(
        &mut self,
        is_so: impl Fn(&Rollout) -> bool,
    ) -> Result<(), Failure> {
        while !is_so(&self.status) {
            if let Some(why) = &self.status.error {
                return Err(Failure::new(Code::Failed, clean(why)));
            }
            sleep(POLL_INTERVAL).await;
            match self.poll().await {
                Err(failure) if failure.code == Code::Unavailable => {}
                other => other?,
            }
        }
        Ok(())
    }

    /// Whether the cluster still has something to do.
    pub(in crate::cmd::service) async fn continues(&mut self) -> bool {
        // A set learns of its project's failure a moment after its client.
        _ = timeout(Duration::from_secs(2), self.until(|_| false)).await;
        self.status.is_active() || !self.status.to_prune.is_empty()
    }

    async fn poll(&mut self) -> Result<(), Failure> {
        let found =
            api::find::<Overview>(self.cluster, request("GET", &format!("projects{}", self.group))).await?;
        match found.and_then(|it| it.rollout) {
            Some(status) if status.id == self.status.id => {
                let new = status.warnings.iter().skip(self.status.warnings.len());
                new.for_each(|it| tell!("proffer: warning: {}", clean(it)));
                self.status = status;
            }
            Some(other) => {
                self.status.error = Some(format!("{} has added another version of the project", other.author))
            }
            None => self.status.error = Some("it was removed, or you may no longer see it".into()),
        }
        Ok(())
    }
}
