//! The dashboard's pages of services. Their data and their actions go through the API of `proffer-services`, as the reader.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proffer_client::api::Request;
use proffer_marathon::status::{Service, ServiceDetail, Status, VersionInfo};
use proffer_pages::data::{Frame, Output};
use proffer_pages::{self as html, GroupSums, Page, ServicePage, Services, service_url};
use proffer_types::{Action, ErrorReason, Object, Role};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::Connection;
use super::pages::{TaskAddress, choose};
use super::problem::Problem;
use super::proxy::{Answer, AnswerBody, Base, FAILOVER_WAIT, MARATHON};
use super::{Fault, Web, background, gather, ids, packages, service, service_actions, sort};
use proffer_queries::seen::Seen;

const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// How long a page waits for its data.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
pub(super) struct ServiceList {
    pub(super) services: Vec<Service>,
}

#[derive(Deserialize)]
pub(super) struct VersionList {
    pub(super) versions: Vec<VersionInfo>,
}

/// The response of `proffer-services`.
pub(super) struct Reply {
    pub(super) status: u16,
    body: Bytes,
}

impl Reply {
    /// The record, or the error as a problem.
    pub(super) fn parse<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        if self.status >= 300 {
            let (message, fields) = self.error();
            let fields = fields.iter().map(|(path, why)| format!("{path} {why}").trim().to_owned());
            let problem = Problem::new(self.status, ErrorReason::Refused, message);
            return Err(problem.advice(fields.collect::<Vec<_>>().join("; ")));
        }
        serde_json::from_slice(&self.body).map_err(|error| {
            Problem::new(
                502,
                ErrorReason::BadResponse,
                format!("cannot parse the response of proffer-services: {error}"),
            )
        })
    }

    /// The message of an error in Marathon's format, and the path and text of each detail.
    pub(super) fn error(&self) -> (String, Vec<(String, String)>) {
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let remarks = ["details", "advice"].into_iter().filter_map(|key| body[key].as_str());
        let mut fields = Vec::from_iter(remarks.map(|why| (String::new(), why.to_owned())));
        for detail in body["details"].as_array().into_iter().flatten() {
            let errors = detail["errors"].as_array().into_iter().flatten();
            fields.extend(errors.map(|why| (text(&detail["path"]), text(why))));
        }
        let unexplained = || format!("proffer-services responded with status {}", self.status);
        (body["message"].as_str().map_or_else(unexplained, str::to_owned), fields)
    }
}

/// Sends a request below `/proffer/v1`. A page does not wait for a failover, because it updates itself; an action does.
pub(super) async fn send(web: &Web, connection: &Connection, mut request: Request) -> Result<Reply, Fault> {
    let method = if request.method == "GET" { Method::GET } else { Method::POST };
    let wait = if method == Method::GET { Duration::ZERO } else { FAILOVER_WAIT };
    request.path.insert_str(0, "/proffer/v1");
    let exchange = async {
        let host = web.master.leader();
        let base = Base { host, ..Base::default() };
        let Answer { head, body } =
            connection.call_framework(connection.from(), MARATHON, request.into(), base, wait).await?;
        let status = head.status as u16;
        let mut pieces = match body {
            AnswerBody::Whole(body) => return Ok(Reply { status, body }),
            AnswerBody::Streamed(pieces) => pieces,
        };
        let mut body = Vec::new();
        while let Some(piece) = pieces.next().await {
            body.extend_from_slice(&piece?);
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(Problem::new(
                    502,
                    ErrorReason::BadResponse,
                    "the response of proffer-services is too large",
                )
                .into());
            }
        }
        Ok::<_, Fault>(Reply { status, body: body.into() })
    };
    let patience = if method == Method::GET { READ_TIMEOUT } else { 2 * READ_TIMEOUT + wait };
    let late =
        |_| Problem::new(504, ErrorReason::OutcomeUnknown, "proffer-services did not respond in time").into();
    timeout(patience, exchange).await.map_err(late).and_then(|reply| reply).map_err(|fault| match fault {
        Fault::Problem(problem) => service::gateway_problem(problem, &method).into(),
        other => other,
    })
}

pub(super) async fn get<T: DeserializeOwned + Send + 'static>(
    web: &Web,
    connection: &Connection,
    path: &str,
) -> Result<T, Fault> {
    let reply = send(web, connection, Request::new("GET", path)).await?;
    Ok(background::run(move || reply.parse()).await??)
}

/// The users of all `secrets`, `networks` or `volumes`, by name. Their pages must also work without `proffer-services`.
pub(super) async fn used_by(web: &Web, connection: &Connection, kind: &str) -> BTreeMap<String, Vec<String>> {
    let all: Result<Value, _> = Box::pin(get(web, connection, &format!("/used-by/{kind}"))).await;
    serde_json::from_value(all.unwrap_or_default()["used_by"].clone()).unwrap_or_default()
}

/// The path of a service in the API.
pub(super) fn api_path(id: &str) -> Result<String, Problem> {
    // `::` would start the name of an action.
    if id.contains(':') || id.trim_matches('/').is_empty() {
        return Err(unknown_service());
    }
    Ok(service_url(id).replacen("/ui", "", 1))
}

fn unknown_service() -> Problem {
    Problem::new(404, ErrorReason::UnknownService, "there is no such service")
}

pub(super) async fn detail(web: &Web, connection: &Connection, id: &str) -> Result<ServiceDetail, Fault> {
    let detail: ServiceDetail = get(web, connection, &api_path(id)?).await?;
    // `ID/explain` is a route too.
    if detail.service.id.is_empty() { Err(unknown_service().into()) } else { Ok(detail) }
}

/// Whether to offer actions on a service in this role, or in any. `proffer-services` has the last word.
pub(super) fn may_act(connection: &Connection, role: Option<&str>) -> bool {
    let role = role.and_then(|role| Role::new(role).ok());
    let object = role.as_ref().map_or(Object::Any, |role| Object::Role { role, own: true, user: None });
    connection.sight().rights().allow(Action::Launch, object)
}

/// A problem as whole sentences.
pub(super) fn sentences(problem: &Problem) -> String {
    let text = html::statement(&problem.detail);
    problem.advice.iter().fold(text, |text, advice| format!("{text} {}", html::statement(advice)))
}

/// Gives an error page a heading that is shorter than the master's explanation.
pub(super) fn titled(fault: Fault) -> Fault {
    match fault {
        Fault::Problem(problem) if problem.status == 503 => {
            let text = sentences(&problem);
            Problem::new(503, problem.reason, "services are not available").advice(text).into()
        }
        other => other,
    }
}

/// `/ui/services`, or the page of `group` unless that is empty.
pub(super) async fn list(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    group: String,
    q: String,
    page: usize,
    link: impl Fn(usize) -> String + Send + 'static,
) -> Result<Page, Fault> {
    let project = match api_path(&group) {
        Ok(path) => get(web, connection, &path.replacen("/services", "/projects", 1)).await.ok(),
        Err(_) => None,
    };
    let (mut all, problem) = match get::<ServiceList>(web, connection, "/services").await {
        Ok(list) => (list.services, String::new()),
        Err(Fault::Problem(problem)) => (Vec::new(), sentences(&problem)),
        Err(other) => return Err(other),
    };
    all.retain(|service| service.id.strip_prefix(&group).is_some_and(|rest| rest.starts_with('/')));
    // A project that starts with a job has no services yet.
    if all.is_empty() && project.is_none() && problem.is_empty() && !group.is_empty() {
        return Err(unknown_service().into());
    }
    let mut actions = Vec::new();
    if !group.is_empty() && all.iter().all(|service| may_act(connection, Some(&service.role))) {
        actions = service_actions::dialogs(web, connection, &group, &Vec::from_iter(&all)).await?;
    }
    let has_packages = all.iter().any(|service| service.kind == "package");
    let packages = if has_packages { packages::installed(web, connection).await } else { Vec::new() };
    let frame = Frame { may_act: group.is_empty() && may_act(connection, None), ..frame };
    background::run(move || {
        let mut statuses = BTreeMap::new();
        for service in &all {
            *statuses.entry(html::shown_status(service)).or_default() += 1;
        }
        let wanted = q.trim().to_lowercase();
        let matches = |service: &&Service| {
            let texts = [
                service.id.as_str(),
                service.role.as_str(),
                service.image.as_deref().unwrap_or_default(),
                html::shown_status(service),
            ];
            texts.iter().any(|text: &&str| text.to_lowercase().contains(&wanted))
        };
        let mut found: Vec<&Service> = all.iter().filter(matches).collect();
        sort::services(&mut found, &frame.sort);
        let is_tree = matches!(frame.sort.text().as_str(), "" | "name");
        let groups = if is_tree { sums(&found) } else { BTreeMap::new() };
        let (range, page) = gather::pages(page, gather::PAGE_ROWS, found.len(), link);
        let services = found[range].iter().map(|service| (*service).clone()).collect();
        html::services(
            &frame,
            &Services { services, packages, page, statuses, q, problem, group, groups, project, actions },
        )
    })
    .await
}

/// The sums of the groups that these services are in.
fn sums(services: &[&Service]) -> BTreeMap<String, GroupSums> {
    let mut groups = BTreeMap::<String, GroupSums>::new();
    for service in services {
        for id in html::ancestors(&service.id) {
            let GroupSums { services, total } = groups.entry(id.to_owned()).or_default();
            let add = |sum: u64, each: u64| sum.saturating_add(each.saturating_mul(service.instances.into()));
            *services += 1;
            *total = Service {
                id: id.to_owned(),
                instances: total.instances + service.instances,
                // The surplus of one service during its deployment must not hide what another lacks.
                healthy: total.healthy + service.healthy.min(service.instances),
                unhealthy: total.unhealthy + service.unhealthy,
                has_health_checks: total.has_health_checks || service.has_health_checks,
                cpus_milli: add(total.cpus_milli, service.cpus_milli),
                mem_bytes: add(total.mem_bytes, service.mem_bytes),
                version: total.version.as_str().max(&service.version).to_owned(),
                ..Service::default()
            };
        }
    }
    groups
}

/// What was asked of a service's page.
pub(super) struct ServiceQuery {
    pub(super) id: String,
    pub(super) task: String,
    pub(super) log: String,
    pub(super) live: bool,
}

/// `/ui/services/ID`.
pub(super) async fn one(
    web: &Web,
    connection: &Connection,
    mut frame: Frame,
    registry: &Seen,
    asked: ServiceQuery,
) -> Result<Page, Fault> {
    let versions = format!("{}::versions", api_path(&asked.id)?);
    let (detail, versions) =
        tokio::join!(detail(web, connection, &asked.id), get::<VersionList>(web, connection, &versions));
    // A service that is being removed has no versions.
    let versions = versions.map(|list| list.versions).unwrap_or_default();
    let detail = match detail {
        Ok(detail) if detail.service.kind == "package" => {
            return packages::one(web, connection, frame, registry, &asked.id).await;
        }
        Ok(detail) => detail,
        Err(fault) => return Err(titled(fault)),
    };
    let output_of = if asked.task.is_empty() { default_task(&detail).to_owned() } else { asked.task };
    let shown = Shown {
        page: &service_url(&detail.service.id),
        framework: &detail.framework,
        task: &output_of,
        log: &asked.log,
        has_failed: detail.last_failure.as_ref().is_some_and(|failure| failure.task == output_of),
    };
    let output = self::output(web, connection, registry, &mut frame, shown, asked.live).await;
    frame.may_act = may_act(connection, Some(&detail.service.role));
    let usage = web.usage.history(registry, &detail.framework, &detail.service.id);
    let members = Vec::from_iter(frame.may_act.then_some(&detail.service));
    let actions = service_actions::dialogs(web, connection, &detail.service.id, &members).await?;
    background::run(move || {
        html::service(&frame, &ServicePage { detail, versions, output_of, output, actions, usage })
    })
    .await
}

/// The task whose output a page shows.
pub(super) struct Shown<'a> {
    /// The page's path.
    pub(super) page: &'a str,
    pub(super) framework: &'a str,
    /// Empty for none.
    pub(super) task: &'a str,
    /// The stream that was asked for.
    pub(super) log: &'a str,
    pub(super) has_failed: bool,
}

/// Reads the end of a task's output, unless the page is `live`, and makes the page's stream continue it.
pub(super) async fn output(
    web: &Web,
    connection: &Connection,
    registry: &Seen,
    frame: &mut Frame,
    shown: Shown<'_>,
    live: bool,
) -> Output {
    let output = match ids::framework(registry, shown.framework) {
        _ if live || shown.task.is_empty() => Output::default(),
        Ok(framework) => {
            let task = TaskAddress { framework, task: shown.task };
            let (stdout, stderr) = tokio::join!(
                web.output(connection, &task, "stdout"),
                web.output(connection, &task, "stderr")
            );
            choose(stdout, stderr, shown.log, shown.has_failed)
        }
        Err(_) => Output { problem: "you have no permission to view this task".into(), ..Output::default() },
    };
    let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    // Updates are about the task that this page shows, also once another one is the default.
    let address = format!("{}?task={}", shown.page, encoded(shown.task));
    frame.stream = format!("/ui/stream?page={}", encoded(&address));
    if let Some(bytes) = output.bytes {
        let task = encoded(&format!("{}/{}", encoded(shown.framework), encoded(shown.task)));
        frame.stream += &format!("&from={bytes}&log={}&task={task}", output.stream);
    }
    output
}

/// The task whose output is shown unless another was chosen: the newest that has started. It is the last that failed if
/// there is none, or if failures are what the service is waiting for.
fn default_task(detail: &ServiceDetail) -> &str {
    let started = detail.tasks.iter().filter(|task| task.started_ms.is_some());
    let newest = started.max_by_key(|task| (task.current, task.started_ms)).map(|task| &task.id);
    let failed = detail.last_failure.as_ref().map(|failure| &failure.task);
    let chosen = if detail.service.status == Status::Delayed { failed.or(newest) } else { newest.or(failed) };
    chosen.map_or("", String::as_str)
}
