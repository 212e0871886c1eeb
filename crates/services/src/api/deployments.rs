//! `/v2/deployments` and `/proffer/v1/deployments`.

use std::sync::Arc;

use proffer_client::api::Response;
use proffer_deployments::{Deployment, State, Step, StepAction, progress};
use proffer_marathon::PathId;
use proffer_marathon::status::Changed;
use proffer_types::checks::CheckKind;
use serde_json::{Value, json};

use super::call::Call;
use super::change::Outcome;
use super::fault::{Fault, Reply, ok, wrap};
use super::tasks;
use crate::View;

/// How many ended deployments `?ended=true` adds to the list.
const ENDED_LISTED: usize = 20;

fn running(call: &Call) -> impl Iterator<Item = &Arc<Deployment>> {
    call.view.desired.deployments().filter(|deployment| call.access.sees_deployment(deployment))
}

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    match path {
        [] => call
            .only("GET")
            .and_then(|()| ok(&Value::from_iter(running(call).map(|it| render(&call.view, it))))),
        [id] => {
            call.only("DELETE")?;
            let found = running(call).find(|deployment| deployment.id == *id);
            let outcome = cancel(call, found.ok_or_else(|| Fault::missing("DeploymentPlan", id))?).await?;
            Ok(outcome.map_or_else(|| Response::new(202), |outcome| outcome.response(200)))
        }
        _ => Err(call.no_route()),
    }
}

pub(super) async fn route_progress(call: &Call, path: &[&str]) -> Reply {
    let record =
        |view: &View, deployment: &Deployment| progress(&view.desired, &view.actual, deployment, call.now);
    match (call.method(), path) {
        ("GET", []) => {
            let ended = call.view.desired.ended().rev().map(|ended| &ended.deployment);
            let ended = ended.filter(|it| !it.changes.is_empty() && call.access.sees_deployment(it));
            let all =
                running(call).chain(ended.take(if call.flag("ended", false)? { ENDED_LISTED } else { 0 }));
            ok(&wrap("deployments", json!(Vec::from_iter(all.map(|it| record(&call.view, it))))))
        }
        ("GET", [id]) => ok(&record(&call.view, find(call, id)?)),
        ("DELETE", [id]) => {
            let deployment = find(call, id)?;
            let stopped = || Changed {
                version: deployment.version.to_string(),
                services: deployment.changes.keys().map(PathId::to_string).collect(),
                ..Changed::default()
            };
            ok(&cancel(call, deployment).await?.map_or_else(stopped, |it| it.record()))
        }
        ("POST", [id, verb @ ("promote" | "pause" | "resume")]) => {
            let deployment = find(call, id)?;
            require(call, deployment)?;
            let (id, verb) = (deployment.id.clone(), (*verb).to_owned());
            let adjusted = call.adjust(move |view, now| {
                Ok(match verb.as_str() {
                    "promote" => view.desired.promote(&id, &view.actual, now)?,
                    "pause" => view.desired.pause(&id)?,
                    _ => view.desired.resume(&id, now)?,
                })
            });
            adjusted.await?;
            let view = call.services.view();
            ok(&record(&view, view.desired.deployment(&deployment.id).unwrap_or(deployment)))
        }
        _ => Err(call.no_route()),
    }
}

/// A running or recently ended deployment by its id or a unique prefix of it, or the one that changes a service.
pub(super) fn find<'a>(call: &'a Call, name: &str) -> Result<&'a Arc<Deployment>, Fault> {
    let desired = &call.view.desired;
    let ended = desired.ended().map(|ended| &ended.deployment).filter(|it| call.access.sees_deployment(it));
    let of_service =
        name.parse::<PathId>().ok().and_then(|id| running(call).find(|it| it.changes.contains_key(&id)));
    let mut found = running(call).chain(ended).filter(|deployment| deployment.id.starts_with(name));
    match (of_service, found.next(), found.next()) {
        (Some(deployment), _, _) | (None, Some(deployment), None) => Ok(deployment),
        (None, None, _) => Err(Fault::missing("Deployment", name)),
        _ => Err(Fault::new(400, format!("Several deployments start with '{name}': give more of the id"))),
    }
}

fn require(call: &Call, deployment: &Deployment) -> Result<(), Fault> {
    deployment.changes.values().try_for_each(|change| call.access.require(&change.role))
}

/// Reverts a deployment, or with `?force=true` only stops it.
async fn cancel(call: &Call, deployment: &Deployment) -> Result<Option<Outcome>, Fault> {
    if !call.flag("force", false)? {
        return revert(call, deployment).await.map(Some);
    }
    require(call, deployment)?;
    let id = deployment.id.clone();
    call.adjust(move |view, _| Ok(view.desired.stop_deployment(&id)?)).await?;
    Ok(None)
}

pub(super) async fn revert(call: &Call, deployment: &Deployment) -> Result<Outcome, Fault> {
    require(call, deployment)?;
    let id = deployment.id.clone();
    call.derive(true, move |desired, request| Ok(desired.roll_back(&id, request)?)).await
}

fn action(action: &StepAction) -> Value {
    json!({"action": action.name(), (if action.pod { "pod" } else { "app" }): action.service})
}

pub(super) fn step(step: &Step) -> Value {
    wrap("actions", Value::from_iter(step.actions.iter().map(action)))
}

pub(super) fn steps(steps: &[Step]) -> Value {
    steps.iter().map(step).collect()
}

fn render(view: &View, deployment: &Deployment) -> Value {
    let (all, current) = (deployment.steps(), deployment.current_step());
    let affected =
        |pod| Vec::from_iter(deployment.changes.iter().filter(|(_, it)| it.pod == pod).map(|(id, _)| id));
    let actions = all.get(current).into_iter().flat_map(|step| &step.actions).map(|it| {
        let mut value = action(it);
        value["readinessCheckResults"] = readiness(view, &it.service);
        value
    });
    json!({
        "id": deployment.id,
        "version": deployment.version,
        "affectedApps": affected(false),
        "affectedPods": affected(true),
        "steps": steps(&all),
        "currentActions": Value::from_iter(actions),
        "currentStep": current + 1,
        "totalSteps": all.len(),
    })
}

/// The readiness of the tasks that a deployment has started. Load balancers take a task without a result as ready.
pub(super) fn readiness(view: &View, id: &PathId) -> Value {
    let service = view.desired.tree().get(id).filter(|_| view.desired.deployment_of(id).is_some());
    let found = service.and_then(|service| Some((service, service.spec.as_app()?.readiness_checks.first()?)));
    let Some((service, check)) = found else { return json!([]) };
    let current =
        view.actual.instances(id).filter(|instance| instance.id.config() == service.last_config_change_at);
    let running = current.flat_map(|instance| &instance.tasks).filter(|task| task.state == State::Running);
    let results = running.map(|task| {
        let mut value = json!({"name": check.name, "taskId": task.id.to_string(), "ready": task.was_ready});
        let status =
            tasks::results(view, &task.id, CheckKind::Readiness).first().and_then(|result| result.code);
        if let Some(status) = status.filter(|_| check.preserve_last_response) {
            value["lastResponse"] = json!({"status": status, "contentType": "", "body": ""});
        }
        value
    });
    results.collect()
}
