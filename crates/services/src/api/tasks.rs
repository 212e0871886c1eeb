//! The tasks of apps: `/v2/tasks` and `/v2/apps/ID/tasks`.

use std::fmt::Write;

use proffer_client::api::Response;
use proffer_deployments::{Instance, InstanceId, State, Task, TaskId};
use proffer_marathon::{Invalid, InvalidKind, PathId, Service, Version};
use proffer_types::checks::{CheckKind, CheckResult};
use serde_json::{Value, json};

use super::call::{Call, Kind};
use super::fault::{Fault, Reply, ok, wrap};
use super::volumes;
use crate::View;

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    match path {
        [] => call.only("GET").and_then(|()| list(call, call.visible(Kind::App).map(|app| &**app).collect())),
        ["delete"] => {
            call.only("POST")?;
            let ids = strings(&call.body()?["ids"], "/ids")?;
            // As in Marathon, a task that has ended meanwhile is no error.
            let found = ids.iter().filter_map(|id| find(call, id));
            kill(call, found.collect(), Vec::new(), false).await
        }
        _ => Err(call.no_route()),
    }
}

pub(super) fn strings(value: &Value, path: &str) -> Result<Vec<String>, Invalid> {
    serde_json::from_value(value.clone())
        .map_err(|_| Invalid::new(InvalidKind::Type, path, "expected a list of strings"))
}

/// The visible instance that a task id or an instance id names.
pub(super) fn find<'a>(call: &'a Call, id: &str) -> Option<(&'a Service, &'a Instance)> {
    let id = id.parse::<InstanceId>().ok().or_else(|| id.parse::<TaskId>().ok().map(|task| task.instance))?;
    Some((call.service(Kind::Any, &id.service).ok()?, call.view.actual.instance(&id)?))
}

pub(super) fn list(call: &Call, apps: Vec<&Service>) -> Reply {
    let view = &call.view;
    if call.accepts("text/plain") && !call.accepts("application/json") {
        return Ok(Response::text(200, apps.iter().map(|app| lines(view, app)).collect::<String>()));
    }
    let wanted: Vec<&str> = call.parameters("status").chain(call.parameters("status[]")).collect();
    let is_wanted = |instance: &Instance| {
        let status = match instance.state() {
            State::Starting => State::Staging.name(),
            state => state.name(),
        };
        wanted.is_empty() || wanted.iter().any(|name| name.eq_ignore_ascii_case(status))
    };
    let tasks = apps.iter().flat_map(|app| {
        let instances = view.actual.instances(app.id()).filter(|instance| is_wanted(instance));
        instances.flat_map(|instance| render(view, app, instance))
    });
    ok(&wrap("tasks", Value::from_iter(tasks)))
}

/// The format that load balancers read: per service port a line with the addresses of the running tasks.
fn lines(view: &View, app: &Service) -> String {
    let running =
        || view.actual.instances(app.id()).filter(|it| it.state() == State::Running && !it.is_ending());
    let (name, ports) = (app.id().safe(), app.spec.ports());
    if ports.is_empty() {
        return running().fold(format!("{name}\t "), |line, it| line + "\t" + host(view, it)) + "\n";
    }
    let mut text = String::new();
    for (index, port) in ports.iter().enumerate() {
        let _ = write!(text, "{name}\t{}", port.service_port);
        for instance in running() {
            if let Some((task, number)) =
                instance.tasks.first().and_then(|task| Some((task, task.ports.get(index)?)))
            {
                let own = task.address.filter(|_| !port.published).map(|ip| ip.to_string());
                let _ = write!(text, "\t{}:{number}", own.as_deref().unwrap_or_else(|| host(view, instance)));
            }
        }
        text.push('\n');
    }
    text
}

pub(super) async fn kill_of_app(call: &Call, id: &PathId, task: Option<&str>) -> Reply {
    let app = &**call.service(Kind::App, id)?;
    if let Some(task) = task {
        let found = find(call, task).filter(|(owner, _)| owner.id() == id);
        return kill(call, vec![found.ok_or_else(|| Fault::missing("Task", task))?], Vec::new(), true).await;
    }
    let wanted = call.parameter("host").filter(|host| *host != "*");
    let is_wanted = |agent| {
        let agent = call.view.actual.agent(agent);
        wanted.is_none_or(|wanted| agent.is_some_and(|agent| agent.host == wanted || agent.address == wanted))
    };
    let instances = call.view.actual.instances(id).filter(|instance| is_wanted(instance.agent));
    let volumes = call
        .view
        .actual
        .volumes(id)
        .filter(|(owner, it)| owner.role.as_str() == app.spec.role() && is_wanted(it.agent));
    let numbers = volumes.map(|(owner, _)| (id.clone(), owner.number)).collect();
    kill(call, instances.map(|instance| (app, &**instance)).collect(), numbers, false).await
}

/// `others` are the instances, with or without a task, that `?wipe=true` also applies to.
async fn kill(
    call: &Call,
    victims: Vec<(&Service, &Instance)>,
    others: Vec<(PathId, u16)>,
    single: bool,
) -> Reply {
    let scale = call.flag("scale", false)?;
    if scale && call.flag("wipe", false)? {
        return Err(Fault::new(400, "You cannot use scale and wipe at the same time."));
    }
    victims.iter().try_for_each(|(service, _)| call.access.require(service.spec.role()))?;
    if scale {
        let ids: Vec<InstanceId> = victims.iter().map(|(_, instance)| instance.id.clone()).collect();
        let force = call.flag("force", false)?;
        let outcome = call.derive(force, move |desired, request| Ok(desired.kill_and_scale(&ids, request)?));
        return Ok(outcome.await?.response(200));
    }
    volumes::kill(call, &Vec::from_iter(victims.iter().map(|(_, instance)| *instance)), others).await?;
    let mut tasks = victims.iter().flat_map(|(app, instance)| render(&call.view, app, instance));
    ok(&if single { wrap("task", tasks.next()) } else { wrap("tasks", Value::from_iter(tasks)) })
}

/// The address of an instance's agent. Load balancers connect to `host`, and the agent's name need not resolve for them.
pub(super) fn host<'a>(view: &'a View, instance: &Instance) -> &'a str {
    view.actual.agent(instance.agent).map_or("", |agent| &agent.address)
}

pub(super) fn time(ms: u64) -> Value {
    json!(Version(ms))
}

pub(super) fn state_name(state: State) -> String {
    if state == State::GoneByOperator { "TASK_GONE".into() } else { format!("TASK_{}", state.name()) }
}

/// The newest result of a task's checks of one kind.
pub(super) fn results<'a>(view: &'a View, task: &TaskId, kind: CheckKind) -> Vec<&'a CheckResult> {
    view.checks(task).iter().filter(|result| result.kind == kind).collect()
}

/// The tasks of an instance: one for an app.
pub(super) fn render(view: &View, app: &Service, instance: &Instance) -> Vec<Value> {
    let agent = view.actual.agent(instance.agent);
    let service_ports: Vec<u16> = app.spec.ports().iter().map(|port| port.service_port).collect();
    let config = view.desired.configuration(app.id(), instance.id.config()).map_or(&app.spec, |it| &it.spec);
    let defined = config.ports();
    let one = |task: &Task| {
        let is_published = |(index, _): &(usize, &u16)| defined.get(*index).is_none_or(|port| port.published);
        let ports: Vec<u16> =
            task.ports.iter().enumerate().filter(is_published).map(|(_, port)| *port).collect();
        let address = match config.network() {
            Some(_) => task.address.map(|ip| ip.to_string()),
            None => agent.map(|agent| agent.address.clone()),
        };
        let mut value = json!({
            "id": task.id.to_string(),
            "appId": app.id(),
            "state": state_name(task.state),
            "host": host(view, instance),
            "slaveId": view.agent_text(instance.agent),
            "ipAddresses": ip_addresses(&address.unwrap_or_default()),
            "ports": ports,
            "servicePorts": service_ports,
            "stagedAt": time(task.staged_ms),
            "version": instance.id.config(),
            "localVolumes": volumes::local(app, instance),
            "role": app.spec.role(),
            "healthCheckResults": health(view, task),
        });
        if let Some(started) = task.started_ms {
            value["startedAt"] = time(started);
        }
        for key in ["region", "zone"] {
            if let Some(text) = agent.and_then(|agent| agent.attributes.get(key)) {
                value[key] = text.as_str().into();
            }
        }
        let check = app.spec.as_app().and_then(|app| app.check.as_ref());
        if let Some((check, result)) = check.zip(results(view, &task.id, CheckKind::Report).first()) {
            value["checkResult"] = match (&check.http, &check.tcp) {
                (Some(_), _) => json!({"http": {"statusCode": result.code}}),
                (_, Some(_)) => json!({"tcp": {"succeeded": result.passing}}),
                _ => json!({"command": {"exitCode": result.code}}),
            };
        }
        value
    };
    instance.tasks.iter().map(one).collect()
}

/// Marathon's list of a task's addresses; empty if `address` is none.
pub(super) fn ip_addresses(address: &str) -> Value {
    let address = address.parse::<std::net::IpAddr>().into_iter();
    address
        .map(|ip| json!({"ipAddress": ip, "protocol": if ip.is_ipv4() { "IPv4" } else { "IPv6" }}))
        .collect()
}

fn health(view: &View, task: &Task) -> Value {
    if view.actual.instance(&task.id.instance).is_some_and(|instance| instance.silent) {
        return json!([]);
    }
    // An agent before 0.3 reports only one result for all checks.
    let whole = task.healthy.map(|passing| CheckResult { passing, ..CheckResult::default() });
    let mut results = results(view, &task.id, CheckKind::Health);
    if results.is_empty() {
        results.extend(&whole);
    }
    let one = |result: &CheckResult| {
        json!({
            "instanceId": task.id.instance.to_string(),
            "alive": result.passing,
            "consecutiveFailures": result.consecutive_failures,
            "firstSuccess": result.first_success_ms.map(Version),
            "lastSuccess": result.last_success_ms.map(Version),
            "lastFailure": result.last_failure_ms.map(Version),
            "lastFailureCause": Some(&result.last_failure).filter(|cause| !cause.is_empty()),
        })
    };
    results.into_iter().map(one).collect()
}
