//! Measures the instances of autoscaled services, and stores the autoscaler's decisions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use proffer_client::AdminClient;
use proffer_deployments::{Autoscaler, Resize, Sample, TaskId};
use proffer_marathon::Spec;
use proffer_marathon::status::Cause;
use proffer_types::AgentId;
use tokio::time::{sleep, timeout};

use crate::active::{Outcome, Term};
use crate::{Services, now_ms, quota};

const PERIOD: Duration = Duration::from_secs(5);
const AT_ONCE: usize = 16;
/// Each measurement costs the leader a connection, so many agents are measured less often.
const PER_AGENT: Duration = Duration::from_millis(80);

pub(crate) async fn run(term: Term, services: Services) -> std::convert::Infallible {
    let (mut scaler, mut reported, mut pause) = (Autoscaler::default(), BTreeMap::new(), PERIOD);
    let framework = services.handle.identity().framework.0;
    loop {
        sleep(pause).await;
        let view = services.view();
        let agents = Autoscaler::agents(&view.desired, &view.actual);
        pause = PERIOD.max(PER_AGENT * agents.len() as u32);
        let calls = stream::iter(agents).map(|agent| measure(&term.admin, framework, agent));
        let samples = calls.buffer_unordered(AT_ONCE).concat().await.into_iter().collect();
        let view = services.view();
        for mut change in scaler.review(&view.desired, &view.actual, samples, now_ms()) {
            let (id, from) = (change.service.id().clone(), change.service.spec.instances());
            if change.to > from {
                let more = change.to.min(view.desired.most_instances(&change.service)).saturating_sub(from);
                let unplaced = from.saturating_sub(view.actual.instances(&id).count() as u32);
                change.to = from + within_limit(&term.admin, &change.service.spec, unplaced, more).await;
                if change.to == from {
                    scaler.limited(&id, if more == 0 { "its team's limit" } else { "its role's limit" });
                    continue;
                }
            }
            if store(&services, change.clone()).await {
                tracing::info!(%id, from, to = change.to, "autoscaled");
                scaler.applied(&change, now_ms());
            }
        }
        let notes = scaler.notes();
        if notes != reported {
            reported.clone_from(&notes);
            term.report(Outcome::Scaling(notes));
        }
    }
}

/// Empty if the agent does not answer.
async fn measure(admin: &AdminClient, framework: u64, agent: AgentId) -> Vec<(TaskId, Sample)> {
    let call = async { admin.watch_usage(agent, None).await.ok()?.next().await.ok()? };
    let (tasks, _) = timeout(PERIOD, call).await.ok().flatten().unwrap_or_default();
    let own = tasks.into_iter().filter(|task| task.framework_id == framework);
    own.filter_map(|it| {
        let sample = Sample { at_usec: it.at_usec, cpu_usec: it.cpu_usec, memory_bytes: it.memory_bytes };
        Some((it.task_id.parse().ok()?, sample))
    })
    .collect()
}

/// How many of `more` instances the role's limit allows, besides those that wait already.
async fn within_limit(admin: &AdminClient, spec: &Spec, unplaced: u32, mut more: u32) -> u32 {
    while more > 0
        && let Some(question) = quota::question(spec, (unplaced + more).into())
        && quota::ask(admin, &question).await.is_some_and(|it| it.cause == Cause::Limit)
    {
        more /= 2;
    }
    more
}

async fn store(services: &Services, change: Resize) -> bool {
    let apply = move |view: &crate::View, _| view.desired.resize(&change).map(|it| (it, ())).ok_or(());
    services.change(apply).await == Ok(Ok(()))
}
