//! Builds the records of `/proffer/v1`.

use proffer_deployments::{Deployment, Instance, explain, progress, summary};
use proffer_marathon::status::{Cause, Endpoint, Explanation, Failure, ServiceDetail, Setup, Task};
use proffer_marathon::{PathId, Service};
use proffer_types::discovery::names_of_path;

use super::call::Call;
use super::change::unfit;
use super::tasks::host;
use crate::{View, task_spec};

pub(super) fn explanation(call: &Call, id: &PathId) -> Explanation {
    let own = explain(&call.view.desired, &call.view.actual, id, call.now);
    let deployment = call.view.desired.deployment_of(id).filter(|_| own.cause == Cause::None);
    deployment
        .and_then(|it| lock(call, it))
        .map_or(own, |lock| Explanation { service: id.to_string(), ..lock })
}

/// Why a deployment still locks those of its services that are at their targets. `None` if it is about to end.
pub(super) fn lock(call: &Call, deployment: &Deployment) -> Option<Explanation> {
    const NAMED_MAX: usize = 3;
    let cause = |id| explain(&call.view.desired, &call.view.actual, id, call.now).cause;
    let mut late = Vec::from_iter(deployment.changes.iter().map(|(id, change)| (cause(id), id, change)));
    late.retain(|(cause, ..)| *cause != Cause::None);
    if late.is_empty() {
        return None;
    }
    // Those that only wait for others come last.
    late.sort_by_key(|(cause, ..)| *cause == Cause::Dependency);
    late.retain(|(.., change)| call.access.sees(&change.role));
    let names = Vec::from_iter(late.iter().take(NAMED_MAX).map(|(_, id, _)| id.as_str())).join(", ");
    let names = match late.len() {
        0 => "other services".to_owned(),
        1..=NAMED_MAX => names,
        all => format!("{names} and {} more", all - NAMED_MAX),
    };
    Some(Explanation {
        cause: Cause::Dependency,
        message: format!("Its deployment waits for {names}. It is at its target, and locked until then."),
        would_help: late
            .first()
            .map(|(_, id, _)| format!("whatever `proffer service explain {id}` suggests")),
        ever: true,
        ..Explanation::default()
    })
}

pub(super) fn detail(call: &Call, service: &Service) -> ServiceDetail {
    let (view, id) = (&call.view, service.id());
    let (desired, actual) = (&view.desired, &view.actual);
    let deployment = desired.deployment_of(id).filter(|deployment| call.access.sees_deployment(deployment));
    let mut setup = Setup::of(&service.spec, call.access.changes(service.spec.role()));
    if let Ok(Some(membership)) = task_spec::membership(&service.spec) {
        setup.aliases = membership.aliases;
    }
    ServiceDetail {
        service: summary(desired, actual, id, call.now).unwrap_or_default(),
        setup,
        tasks: actual.instances(id).flat_map(|instance| tasks(view, service, instance)).collect(),
        volumes: super::volumes::records(view, service),
        endpoints: endpoints(view, service),
        progress: deployment.map(|deployment| progress(desired, actual, deployment, call.now)),
        explanation: explanation(call, id),
        last_failure: desired.last_failure(id).map(|failure| Failure {
            task: failure.task.to_string(),
            state: failure.state.name().to_owned(),
            message: failure.message.clone(),
            host: failure.host.clone(),
            at_ms: failure.at_ms,
        }),
        warnings: unfit(view, &service.spec).into_iter().chain(view.edge.problems(id)).collect(),
        labels: call.access.labels(service),
        definition: call.access.definition(service),
        resolved_images: service.resolved_images(),
        framework: view.framework.clone(),
    }
}

fn tasks(view: &View, service: &Service, instance: &Instance) -> Vec<Task> {
    let one = |task: &proffer_deployments::Task| Task {
        id: task.id.to_string(),
        container: task.id.container.clone(),
        leads: false,
        state: if instance.silent && task.state == proffer_deployments::State::Running {
            "UNKNOWN"
        } else {
            task.state.name()
        }
        .to_owned(),
        agent: view.agent_text(instance.agent),
        host: view.actual.agent(instance.agent).map(|agent| agent.host.clone()).unwrap_or_default(),
        address: host(view, instance).to_owned(),
        network_address: task.address.map(|ip| ip.to_string()),
        ports: task.ports.clone(),
        healthy: task.healthy.filter(|_| !instance.silent),
        ready: task.ready.filter(|_| !instance.silent),
        version: instance.id.config().to_string(),
        current: instance.id.config() == service.last_config_change_at,
        started_ms: task.started_ms,
    };
    instance.tasks.iter().map(one).collect()
}

pub(super) fn endpoints(view: &View, current: &Service) -> Vec<Endpoint> {
    let id = current.id();
    let dns =
        names_of_path(id.as_str()).first().map(|name| format!("{name}.marathon.mesos")).unwrap_or_default();
    let mut endpoints = Vec::new();
    for instance in view.actual.instances(id) {
        let spec = &view.desired.configuration(id, instance.id.config()).map_or(current, |it| it).spec;
        let ports = spec.ports();
        for task in &instance.tasks {
            let mut containers = spec.as_pod().into_iter().flat_map(|pod| &pod.containers);
            let container =
                containers.position(|it| Some(&it.name) == task.id.container.as_ref()).unwrap_or(0);
            let own = ports.iter().filter(|port| port.container == container);
            endpoints.extend(own.zip(&task.ports).enumerate().map(|(index, (port, number))| {
                Endpoint {
                    name: port.name.map_or_else(|| format!("port{index}"), str::to_owned),
                    address: task
                        .address
                        .filter(|_| !port.published)
                        .map_or_else(|| host(view, instance).to_owned(), |ip| ip.to_string()),
                    port: *number,
                    dns: dns.clone(),
                    healthy: instance.serves(spec),
                    protocol: serde_json::json!(port.protocol).as_str().unwrap_or_default().to_owned(),
                    task: Some(task.id.to_string()),
                }
            }));
        }
    }
    endpoints.extend(view.edge.endpoints(id));
    endpoints
}
