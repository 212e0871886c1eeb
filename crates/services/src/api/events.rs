//! `/v2/events`: Marathon's events as a stream of server-sent events.

use std::time::Duration;

use proffer_client::api::{Responder, Response};
use proffer_deployments::{Deployment, Notice, State};
use proffer_marathon::{PathId, Service};
use proffer_types::Reason;
use serde_json::{Value, json};
use tokio::time::{Instant, interval_at};

use super::access::{Access, group_role, redact};
use super::call::Call;
use super::change::Outcome;
use super::fault::Fault;
use super::{deployments, tasks};
use crate::{About, Event, Services, now_ms};

const KEEP_ALIVE: Duration = Duration::from_secs(10);

type Named = (&'static str, Value);

pub(super) async fn stream(call: Call, responder: Responder) {
    if !call.accepts("text/event-stream") {
        let fault = Fault::new(405, "Send the header `Accept: text/event-stream`");
        return responder.send(call.finish(Err(fault))).await;
    }
    let wanted: Vec<String> = call.parameters("event_type").map(str::to_owned).collect();
    let head = call.finish(Ok(Response::event_stream()));
    // The rest of the call would keep an old state alive.
    let (services, access, client) =
        (call.services.clone(), call.access.clone(), call.incoming.client.clone());
    drop(call);
    let frames = |events: Vec<Named>| -> String {
        let events =
            events.into_iter().filter(|(name, _)| wanted.is_empty() || wanted.iter().any(|it| it == name));
        events.map(frame).collect()
    };
    let reader = json!({"remoteAddress": client});
    publish(&services, "event_stream_attached", &[], reader.clone());
    let mut events = services.events();
    let mut body = responder.stream(head).await;
    let mut keep_alive = interval_at(Instant::now() + KEEP_ALIVE, KEEP_ALIVE);
    let mut text = format!("\n{}", frames(vec![("event_stream_attached", reader.clone())]));
    while text.is_empty() || body.write(text).await.is_ok() {
        text = tokio::select! {
            event = events.recv() => match event {
                Ok(event) => frames(render(&access, &event)),
                // A reader that has missed events must reconnect and read the state again.
                Err(_) => break,
            },
            _ = keep_alive.tick() => "\n".to_owned(),
            () = body.closed() => break,
        };
    }
    publish(&services, "event_stream_detached", &[], reader);
}

fn frame((name, mut body): Named) -> String {
    body["eventType"] = name.into();
    body["timestamp"] = tasks::time(now_ms());
    format!("event: {name}\ndata: {body}\n\n")
}

/// Without roles, an event is for those who see everything.
fn publish(services: &Services, name: &'static str, roles: &[&str], body: Value) {
    services.publish(Event::Api { name, roles: roles.iter().map(|role| (*role).to_owned()).collect(), body });
}

/// Publishes the events of a committed change.
pub(super) fn announce(call: &Call, outcome: &Outcome) {
    let (client, uri) = (&call.incoming.client, &call.incoming.request.path);
    let changed = outcome.new.changed_since(&outcome.old);
    let mut roles = Vec::new();
    for id in &changed {
        let (old, new) = (outcome.old.get(id), outcome.new.get(id));
        let Some(service) = new.or(old) else { continue };
        let role = service.spec.role();
        roles.push(role);
        let publish = |name, body| publish(&call.services, name, &[role], body);
        if service.spec.as_pod().is_some() {
            let name = match (old, new) {
                (None, _) => "pod_created_event",
                (_, None) => "pod_deleted_event",
                _ => "pod_updated_event",
            };
            publish(name, json!({"clientIp": client, "uri": uri}));
        } else if let Some(new) = new {
            publish(
                "api_post_event",
                json!({"clientIp": client, "uri": uri, "appDefinition": new.to_json()}),
            );
        }
        let [before, after] =
            [old, new].map(|it| it.and_then(|it| it.spec.as_app()).map_or(&[][..], |app| &app.health_checks));
        if before != after {
            before.iter().for_each(|_| publish("remove_health_check_event", json!({"appId": id})));
            for check in after {
                publish(
                    "add_health_check_event",
                    json!({"appId": id, "version": service.version, "healthCheck": check}),
                );
            }
        }
    }
    roles.sort_unstable();
    roles.dedup();
    let Some(first) = changed.first() else { return };
    let group = first.ancestors().find(|group| changed.iter().all(|id| id.is_child_of(group)));
    let body = json!({"groupId": group, "version": outcome.deployment.version});
    publish(&call.services, "group_change_success", &roles, body);
}

pub(super) fn announce_group_failure(call: &Call, id: &PathId, fault: &Fault) {
    let desired = &call.view.desired;
    let reason = serde_json::from_slice::<Value>(&fault.0.body).unwrap_or_default()["message"].take();
    let body = json!({"groupId": id, "version": tasks::time(call.now), "reason": reason});
    let role = (!id.is_root()).then(|| group_role(desired.tree(), desired.options(), id));
    publish(&call.services, "group_change_failed", role.as_slice(), body);
}

/// The events of Marathon that an event stands for, as far as the reader may see them.
fn render(access: &Access, event: &Event) -> Vec<Named> {
    match event {
        Event::Task { about, .. }
        | Event::Instance { about, .. }
        | Event::Health { about, .. }
        | Event::CheckFailed { about, .. } => {
            let visible =
                about.service.as_ref().map_or_else(|| access.sees_all(), |it| access.sees(it.spec.role()));
            if visible { of_instance(about, event) } else { Vec::new() }
        }
        Event::Notice(notice) => of_notice(access, notice).into_iter().collect(),
        Event::Api { name, roles, body } => {
            if !access.sees_all() && (roles.is_empty() || !roles.iter().all(|role| access.sees(role))) {
                return Vec::new();
            }
            let mut body = body.clone();
            if let Some(app) =
                body.get_mut("appDefinition").filter(|_| !roles.iter().all(|it| access.changes(it)))
            {
                redact(app);
            }
            vec![(name, body)]
        }
    }
}

fn of_instance(about: &About, event: &Event) -> Vec<Named> {
    let (id, version) = (&about.instance.service, about.instance.config());
    let app = about.service.as_deref().and_then(|service: &Service| service.spec.as_app());
    let instance = about.instance.to_string();
    let mut events = Vec::new();
    match event {
        Event::Task { task, state, reason, message, ports, .. } => {
            let task = task.to_string();
            if *reason == Reason::Unhealthy && state.is_terminal() {
                let body = json!({
                    "appId": id, "taskId": task, "instanceId": instance, "version": version,
                    "reason": message, "host": about.host, "slaveId": about.agent,
                });
                events.push(("unhealthy_instance_kill_event", body));
            }
            let body = json!({
                "slaveId": about.agent, "taskId": task, "taskStatus": tasks::state_name(*state), "message": message,
                "appId": id, "host": about.host, "ports": ports, "version": version,
                "ipAddresses": tasks::ip_addresses(&about.host),
            });
            events.push(("status_update_event", body));
        }
        Event::Instance { state, .. } => {
            let body = json!({
                "instanceId": instance, "condition": condition(*state), "runSpecId": id, "runSpecVersion": version,
                "agentId": about.agent, "host": about.host,
            });
            let is_unknown = about.service.is_none() && state.is_terminal();
            events.push((
                if is_unknown { "unknown_instance_terminated_event" } else { "instance_changed_event" },
                body,
            ));
        }
        Event::Health { healthy, .. } => {
            let body = json!({"instanceId": instance, "runSpecId": id, "runSpecVersion": version, "healthy": healthy});
            events.push(("instance_health_changed_event", body));
            if let Some(alive) = healthy.filter(|_| app.is_some()) {
                let body = json!({"appId": id, "instanceId": instance, "version": version, "alive": alive});
                events.push(("health_status_changed_event", body));
            }
        }
        Event::CheckFailed { task, index, .. } => {
            if let Some(check) = app.and_then(|app| app.health_checks.get(*index)) {
                let body = json!({"appId": id, "instanceId": instance, "taskId": task.to_string(), "healthCheck": check});
                events.push(("failed_health_check_event", body));
            }
        }
        Event::Notice(_) | Event::Api { .. } => {}
    }
    events
}

/// `Running` for `TASK_RUNNING`.
fn condition(state: State) -> String {
    let name = tasks::state_name(state);
    let (first, rest) = name.trim_start_matches("TASK_").split_at(1);
    format!("{first}{}", rest.to_lowercase())
}

fn of_notice(access: &Access, notice: &Notice) -> Option<Named> {
    let plan = |it: &Deployment| {
        access.sees_deployment(it).then(|| {
            // Clients require these two trees, whose members would make each event as large as all definitions.
            let (original, target) = (json!({"id": "/"}), json!({"id": "/", "version": it.version}));
            let steps = deployments::steps(&it.steps());
            json!({"id": it.id, "version": it.version, "steps": steps, "original": original, "target": target})
        })
    };
    let step = |it: &Deployment, at: usize| {
        Some(json!({"plan": plan(it)?, "currentStep": deployments::step(it.steps().get(at)?)}))
    };
    Some(match notice {
        Notice::Started(_) => return None,
        Notice::StepStarted(it, at) => ("deployment_info", step(it, *at)?),
        Notice::StepSucceeded(it, at) => ("deployment_step_success", step(it, *at)?),
        Notice::Succeeded(it) => ("deployment_success", json!({"id": it.id, "plan": plan(it)?})),
        Notice::Failed(it, reason) => {
            ("deployment_failed", json!({"id": it.id, "plan": plan(it)?, "reason": reason}))
        }
        Notice::Removed(service) => (
            "app_terminated_event",
            access.sees(service.spec.role()).then(|| json!({"appId": service.id()}))?,
        ),
    })
}

#[cfg(test)]
mod tests {
    use proffer_types::Caller;
    use proffer_types::record::{Grant, Rights};

    use super::*;

    #[test]
    fn only_editors_get_files_in_events() {
        let body = json!({"appDefinition": {"labels": {"PROFFER_FILE:a": "hunter2"}}});
        let event = Event::Api { name: "api_post_event", roles: vec!["eng".into()], body };
        for (grant, reads) in [("viewer:/", false), ("logs:eng", false), ("framework:eng", true)] {
            let access =
                Access::new(Caller::default(), Rights::Granted([Grant::parse(grant).unwrap()].into()));
            assert_eq!(render(&access, &event)[0].1.to_string().contains("hunter2"), reads, "{grant}");
        }
    }
}
