//! `/v2/pods`.

use proffer_client::api::Response;
use proffer_deployments::{Instance, State, Task};
use proffer_marathon::{PathId, Pod, Service, parse_pod};
use serde_json::{Value, json};

use super::call::{Call, Kind, parse_version, split_verb};
use super::fault::{Fault, Reply, ok, reply};
use super::tasks::{self, time};
use super::volumes;
use crate::View;

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    let (id, verb) = split_verb(path)?;
    let pods = || call.visible(Kind::Pod);
    match (call.method(), id.is_root(), verb.as_slice()) {
        ("GET", true, []) => ok(&Value::from_iter(pods().map(|pod| call.access.definition(pod)))),
        ("GET", true, ["status"]) => ok(&Value::from_iter(pods().map(|pod| status(call, pod)))),
        ("POST", true, []) => put(call, None).await,
        (_, true, []) => Err(Fault::method("GET, POST")),
        ("GET", _, []) => ok(&call.access.definition(call.service(Kind::Pod, &id)?)),
        ("PUT", _, []) => put(call, Some(id)).await,
        ("DELETE", _, []) => Ok(call.remove(Kind::Pod, id).await?.headers(Response::new(202))),
        (_, _, []) => Err(Fault::method("GET, PUT, DELETE")),
        ("GET", _, ["status"]) => ok(&status(call, call.service(Kind::Pod, &id)?)),
        ("GET", _, ["versions"]) => {
            ok(&Vec::from_iter(call.versions(Kind::Pod, &id).await?.iter().map(|pod| pod.version)))
        }
        ("GET", _, ["versions", version]) => {
            let pod = call.version(Kind::Pod, &id, parse_version(version)?).await?;
            ok(&call.access.definition(&pod))
        }
        ("DELETE", _, ["instances"]) => ok(&kill(call, &id, &tasks::strings(&call.body()?, "/")?).await?),
        ("DELETE", _, ["instances", instance]) => {
            ok(&kill(call, &id, &[(*instance).to_owned()]).await?.pop())
        }
        _ => Err(call.no_route()),
    }
}

/// Creates a pod, or with `at` replaces that one.
async fn put(call: &Call, at: Option<PathId>) -> Reply {
    let (pod, warnings) = parse_pod(&call.body()?, &PathId::root())?;
    let (id, creates) = (pod.id.clone(), at.is_none());
    if let Some(at) = at.filter(|at| *at != id) {
        return Err(Fault::new(400, format!("'{id}' does not match the id in the URL, '{at}'")));
    }
    let outcome = call.deploy(call.flag("force", false)?, move |draft| {
        draft.warn(warnings);
        if creates { draft.create(pod.into()) } else { draft.put(pod.into()) }
    });
    let outcome = outcome.await?;
    let pod = outcome.new.get(&id).ok_or_else(|| Kind::Pod.missing(&id))?;
    let response = outcome.headers(reply(if creates { 201 } else { 200 }, &pod.to_json()));
    Ok(response.with_header("location", &format!("{}/v2/pods{id}", call.incoming.base_url())))
}

async fn kill(call: &Call, id: &PathId, names: &[String]) -> Result<Vec<Value>, Fault> {
    let pod = call.service(Kind::Pod, id)?;
    call.access.require(pod.spec.role())?;
    let find = |name: &String| {
        let found = tasks::find(call, name).filter(|(owner, _)| owner.id() == id);
        found.map(|(_, instance)| instance).ok_or_else(|| Fault::missing("Instance", name))
    };
    let instances = names.iter().map(find).collect::<Result<Vec<_>, _>>()?;
    volumes::kill(call, &instances, Vec::new()).await?;
    Ok(instances.iter().map(|instance| instance_status(&call.view, pod, instance)).collect())
}

fn changed_ms(instance: &Instance) -> u64 {
    instance.tasks.iter().map(|task| task.since_ms.max(task.healthy_ms.unwrap_or(0))).max().unwrap_or(0)
}

fn with_times(mut value: Value, ms: u64) -> Value {
    for key in ["statusSince", "lastUpdated", "lastChanged"] {
        value[key] = time(ms);
    }
    value
}

fn status(call: &Call, pod: &Service) -> Value {
    let view = &call.view;
    let instances = || view.actual.instances(pod.id());
    let statuses: Vec<Value> = instances().map(|instance| instance_status(view, pod, instance)).collect();
    let stable = statuses.iter().filter(|status| status["status"] == "STABLE").count();
    let history = view.desired.last_failure(pod.id()).into_iter().map(|failure| {
        json!({
            "instanceID": failure.task.instance.to_string(),
            "startedAt": time(failure.at_ms),
            "terminatedAt": time(failure.at_ms),
            "message": failure.message,
            "containers": [{
                "containerId": failure.task.to_string(),
                "lastKnownState": tasks::state_name(failure.state),
                "termination": {"message": failure.message},
            }],
        })
    });
    let value = json!({
        "id": pod.id(),
        "spec": call.access.definition(pod),
        "status": if stable >= pod.spec.instances() as usize { "STABLE" } else { "DEGRADED" },
        "instances": statuses,
        "terminationHistory": Value::from_iter(history),
    });
    with_times(value, instances().map(|instance| changed_ms(instance)).fold(pod.version.0, u64::max))
}

fn instance_status(view: &View, current: &Service, instance: &Instance) -> Value {
    let service = view.desired.configuration(current.id(), instance.id.config()).map_or(current, |it| it);
    let is_healthy =
        !instance.silent && (!service.spec.has_health_checks() || instance.healthy() == Some(true));
    let status = match instance.state() {
        State::Staging | State::Starting => "STAGING",
        State::Running if is_healthy => "STABLE",
        State::Running | State::Unreachable => "DEGRADED",
        _ => "TERMINAL",
    };
    let address = view.actual.agent(instance.agent).map(|agent| &agent.address);
    let containers = service
        .spec
        .as_pod()
        .into_iter()
        .flat_map(|pod| instance.tasks.iter().map(move |task| container_status(pod, task)));
    let total = service.spec.resources();
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let value = json!({
        "id": instance.id.to_string(),
        "status": status,
        "conditions": [],
        "agentHostname": tasks::host(view, instance),
        "agentId": view.agent_text(instance.agent),
        "resources": {
            "cpus": total.milli_cpus as f64 / 1e3,
            "mem": mib(total.mem_bytes),
            "disk": mib(total.disk_bytes),
            "gpus": total.milli_gpus / 1_000,
        },
        "networks": [{"addresses": Vec::from_iter(address)}],
        "containers": Value::from_iter(containers),
        "specReference": format!("/v2/pods{}::versions/{}", service.id(), service.version),
        "localVolumes": volumes::local(service, instance),
        "role": service.spec.role(),
    });
    with_times(value, changed_ms(instance))
}

fn container_status(pod: &Pod, task: &Task) -> Value {
    let container =
        pod.containers.iter().find(|container| Some(&container.name) == task.id.container.as_ref());
    let endpoints = container.iter().flat_map(|container| &container.endpoints).zip(&task.ports);
    let endpoints = endpoints.map(|(endpoint, port)| {
        let mut value = match endpoint.host_port {
            Some(_) => json!({"name": endpoint.name, "allocatedHostPort": port}),
            None => json!({"name": endpoint.name}),
        };
        if let Some(healthy) = task.healthy {
            value["healthy"] = healthy.into();
        }
        value
    });
    let conditions = task.healthy.into_iter().map(|healthy| {
        let at = time(task.healthy_ms.unwrap_or(task.since_ms));
        json!({"name": "healthy", "value": healthy.to_string(), "lastChanged": at, "lastUpdated": at})
    });
    let value = json!({
        "name": task.id.container,
        "status": tasks::state_name(task.state),
        "message": task.message,
        "containerId": task.id.to_string(),
        "conditions": Value::from_iter(conditions),
        "endpoints": Value::from_iter(endpoints),
        "resources": container.map(|container| container.resources),
    });
    with_times(value, task.since_ms)
}
