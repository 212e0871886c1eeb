//! The REST interface. Each route makes the call of the gRPC interface that does the same, within this process, so that
//! both check and answer alike.

use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, StatusCode, header};
use proffer_types::{CellTag, TaskState};
use proffer_view as view;
use proffer_wire::admin::v1 as pb;
use proffer_wire::admin::v1::explain_request::Subject;
use proffer_wire::from_proto;
use proffer_wire::malformed::Malformed;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::Connection;
use super::problem::Problem;
use super::query::{Query, invalid};
use super::routes::{Found, Op, Route, find};
use super::{Fault, Web, events, ids, openapi, run};
use proffer_reads::seen::Seen;

/// Where the document is that describes all others.
const DOCUMENT: &str = "/api/v1/openapi.json";

/// How long the first bytes of a stream are awaited: a task may print nothing for hours.
const FIRST_PIECE: Duration = Duration::from_millis(500);

/// A request to a route.
struct Asked<'a> {
    web: &'a Web,
    connection: &'a Connection,
    registry: Seen,
    query: Query,
    /// The parts of the path that are in braces.
    path: Vec<String>,
}

/// Answers a request below `/api`.
pub(super) async fn serve(
    web: &Web,
    connection: &Connection,
    parts: &Parts,
    body: &Bytes,
) -> Result<Response, Fault> {
    if parts.uri.path() == DOCUMENT {
        return Ok(json_response(&openapi::document()));
    }
    let (route, path) = match find(&parts.method, parts.uri.path()) {
        Found::Route(route, path) => (route, path),
        Found::OtherMethod(methods) => {
            return Err(Problem::new(405, "METHOD", format!("this route only accepts {methods}")).into());
        }
        Found::Nothing => {
            let problem = Problem::new(404, "UNKNOWN_ROUTE", "there is no such route");
            return Err(problem.advice(format!("{DOCUMENT} lists all routes")).into());
        }
    };
    let query = Query::parse(parts.uri.query().unwrap_or_default(), route.query)?;
    let _place = connection.admit(route.rpc)?;
    if route.op == Op::Events {
        // Every master has them.
        return events::serve(web, connection, parts, &query).await;
    }
    let registry = web.seen(connection).await?;
    Asked { web, connection, registry, query, path }.answer(route, parts, body).await
}

impl Asked<'_> {
    async fn answer(self, route: &Route, parts: &Parts, body: &Bytes) -> Result<Response, Fault> {
        match route.op {
            Op::Status => {
                let request = pb::GetStatusRequest { read: None };
                let answer = self.web.admin().get_status(self.request(request)).await?.into_inner();
                let (stamp, summary) = parsed(from_proto::status_summary(answer))?;
                Ok(json_response(&view::Status::new(stamp.cluster, summary)))
            }
            Op::ListTasks => self.tasks().await,
            Op::GetTask => {
                let (framework_id, task_id) = self.task()?;
                let request = pb::GetTaskRequest { read: None, framework_id, task_id };
                let answer = self.web.admin().get_task(self.request(request)).await?.into_inner();
                let row = parsed(from_proto::task_row(answer.task.unwrap_or_default()))?;
                Ok(json_response(&view::Task::new(row, self.cell())))
            }
            Op::Run => {
                let fields = object(parts, body)?;
                let task = serde_json::from_value(Value::Object(fields));
                let task =
                    task.map_err(|error| Problem::new(400, "INVALID_FIELD", format!("the body: {error}")))?;
                Ok(json_response(&run::run(self.web, self.connection, parts, task).await?))
            }
            Op::KillTask => {
                let mut fields = fields(parts, body, route)?;
                let grace_ms = match fields.remove("grace_ms") {
                    None | Some(Value::Null) => None,
                    Some(value) => {
                        Some(value.as_u64().ok_or_else(|| invalid("grace_ms", "must be an integer"))?)
                    }
                };
                let (framework_id, task_id) = self.task()?;
                self.web.kill(self.connection, framework_id, task_id, grace_ms, None).await?;
                Ok(json_response(&json!({})))
            }
            Op::Output => self.output().await,
            Op::ListFiles => self.files().await,
            Op::ReadFile => self.file().await,
            Op::ExplainTask => {
                let (framework_id, task_id) = self.task()?;
                self.explain(Subject::Task(pb::TaskName { framework_id, task_id })).await
            }
            Op::ListAgents => {
                let request = pb::ListAgentsRequest { read: None, page: self.page()? };
                let answer = self.web.admin().list_agents(self.request(request)).await?.into_inner();
                let rows = rows(answer.agents, from_proto::agent_row)?;
                let agents = rows.into_iter().map(|row| view::Agent::new(row, self.cell()));
                Ok(list("agents", agents, &answer.next, answer.view))
            }
            Op::GetAgent => {
                let request = pb::GetAgentRequest { read: None, agent_id: self.agent()? };
                let answer = self.web.admin().get_agent(self.request(request)).await?.into_inner();
                let row = parsed(from_proto::agent_row(answer.agent.unwrap_or_default()))?;
                Ok(json_response(&view::Agent::new(row, self.cell())))
            }
            Op::DrainAgent | Op::DeactivateAgent | Op::ReactivateAgent | Op::RemoveAgent => {
                let fields = fields(parts, body, route)?;
                self.web.order_service(self.connection, route.op, self.agent()?, &fields).await?;
                Ok(json_response(&json!({})))
            }
            Op::Usage => {
                Ok(json_response(&self.web.usage(self.connection, &self.registry, self.agent()?).await?))
            }
            Op::ExplainAgent => self.explain(Subject::AgentId(self.agent()?)).await,
            Op::ListFrameworks => {
                let completed = self.query.yes("completed");
                let request = pb::ListFrameworksRequest { read: None, page: self.page()?, completed };
                let answer = self.web.admin().list_frameworks(self.request(request)).await?.into_inner();
                let rows = rows(answer.frameworks, from_proto::framework_row)?;
                let frameworks = rows.into_iter().map(|row| view::Framework::new(row, self.cell()));
                Ok(list("frameworks", frameworks, &answer.next, answer.view))
            }
            Op::GetFramework => {
                let request = pb::GetFrameworkRequest { read: None, framework_id: self.framework()? };
                let answer = self.web.admin().get_framework(self.request(request)).await?.into_inner();
                let row = parsed(from_proto::framework_row(answer.framework.unwrap_or_default()))?;
                Ok(json_response(&view::Framework::new(row, self.cell())))
            }
            Op::Teardown => {
                fields(parts, body, route)?;
                self.web.teardown(self.connection, self.framework()?, None).await?;
                Ok(json_response(&json!({})))
            }
            Op::ExplainFramework => self.explain(Subject::FrameworkId(self.framework()?)).await,
            Op::ListEndpoints => {
                let request = pb::ListEndpointsRequest {
                    read: None,
                    page: self.page()?,
                    framework_id: self.filter("framework", ids::framework)?.map_or(0, |id| id.0),
                    dns: self.query.text("dns").unwrap_or_default().to_owned(),
                };
                let answer = self.web.admin().list_endpoints(self.request(request)).await?.into_inner();
                let rows = answer.tasks.into_iter().flat_map(from_proto::endpoint_rows);
                let endpoints = rows.map(|row| view::TaskEndpoint::new(row, self.cell()));
                Ok(list("endpoints", endpoints, &answer.next, answer.view))
            }
            Op::ListExecutors => {
                let request = pb::ListExecutorsRequest {
                    read: None,
                    page: self.page()?,
                    framework_id: self.filter("framework", ids::framework)?.map_or(0, |id| id.0),
                    ended: self.query.yes("ended"),
                };
                let answer = self.web.admin().list_executors(self.request(request)).await?.into_inner();
                let rows = rows(answer.executors, from_proto::executor_row)?;
                let executors = rows.into_iter().map(|row| view::Executor::new(row, self.cell()));
                Ok(list("executors", executors, &answer.next, answer.view))
            }
            Op::ListOffers => {
                let answer =
                    self.web.admin().list_offers(self.request(pb::ListOffersRequest {})).await?.into_inner();
                let rows = rows(answer.offers, from_proto::offer_row)?;
                Ok(list(
                    "offers",
                    rows.into_iter().map(|row| view::Offer::new(row, self.cell())),
                    "",
                    answer.view,
                ))
            }
            Op::ListMasters => {
                let request = self.request(pb::ListMastersRequest {});
                let answer = self.web.admin().list_masters(request).await?.into_inner();
                let masters = answer.masters.into_iter().map(from_proto::master_row).map(view::Master::from);
                Ok(list("masters", masters, "", answer.view))
            }
            Op::Events => Err(Problem::new(500, "", "events are answered before").into()),
        }
    }

    async fn explain(&self, subject: Subject) -> Result<Response, Fault> {
        Ok(json_response(&self.web.explanation(self.connection, subject).await?))
    }

    fn cell(&self) -> CellTag {
        self.registry.cluster().unwrap_or_default().tag()
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        request(message, self.connection)
    }

    fn framework(&self) -> Result<u64, Problem> {
        ids::framework(&self.registry, self.part(0)).map(|id| id.0)
    }

    fn agent(&self) -> Result<u64, Problem> {
        ids::agent(&self.registry, self.part(0)).map(|id| id.0)
    }

    fn task(&self) -> Result<(u64, String), Problem> {
        Ok((self.framework()?, self.part(1).to_owned()))
    }

    fn part(&self, at: usize) -> &str {
        self.path.get(at).map_or("", String::as_str)
    }

    fn filter<I>(
        &self,
        name: &str,
        find: impl FnOnce(&Seen, &str) -> Result<I, Problem>,
    ) -> Result<Option<I>, Problem> {
        self.query.text(name).map(|given| find(&self.registry, given)).transpose()
    }

    fn page(&self) -> Result<Option<pb::Page>, Problem> {
        let size = self.query.count("page_size")?.unwrap_or(0);
        let size = u32::try_from(size).map_err(|_| invalid("page_size", "must be at most 1000"))?;
        Ok(Some(pb::Page { size, token: self.query.text("page_token").unwrap_or_default().to_owned() }))
    }

    async fn tasks(&self) -> Result<Response, Fault> {
        let names = self.query.text("state").unwrap_or_default();
        let names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
        let state = |name: &str| {
            let found = TaskState::ALL.iter().copied().find(|state| state.name().eq_ignore_ascii_case(name));
            let known = || TaskState::ALL.iter().map(|state| state.name()).collect::<Vec<_>>().join(", ");
            found.ok_or_else(|| invalid("state", "unknown state").advice(format!("use one of {}", known())))
        };
        let states = names.map(state).collect::<Result<_, _>>()?;
        let filter = proffer_wire::rows::TaskFilter {
            framework: self.filter("framework", ids::framework)?,
            agent: self.filter("agent", ids::agent)?,
            states,
            task_id: None,
        };
        let mut request = proffer_wire::to_proto::list_tasks(Default::default(), "", &filter);
        request.page = self.page()?;
        request.task_id = self.query.text("task_id").unwrap_or_default().to_owned();
        let answer = self.web.admin().list_tasks(self.request(request)).await?.into_inner();
        let rows = rows(answer.tasks, from_proto::task_row)?;
        let tasks = rows.into_iter().map(|row| view::Task::new(row, self.cell()));
        Ok(list("tasks", tasks, &answer.next, answer.view))
    }

    async fn output(&self) -> Result<Response, Fault> {
        let (framework_id, task_id) = self.task()?;
        let request = pb::ReadLogsRequest {
            framework_id,
            task_id,
            stream: self.query.text("stream").unwrap_or("stdout").to_owned(),
            offset: self.query.integer("offset").unwrap_or(0),
            limit: self.query.count("limit")?.unwrap_or(0),
            follow: self.query.yes("follow"),
        };
        let answer = self.web.admin().read_logs(self.request(request)).await?.into_inner();
        stream("text/plain; charset=utf-8", None, answer.map(|piece| piece.map(|piece| piece.data))).await
    }

    async fn files(&self) -> Result<Response, Fault> {
        let (framework_id, task_id) = self.task()?;
        let size = self.query.count("page_size")?.unwrap_or(0);
        let request = pb::ListFilesRequest {
            framework_id,
            task_id,
            path: self.query.text("path").unwrap_or_default().to_owned().into(),
            size: u32::try_from(size).map_err(|_| invalid("page_size", "must be at most 1000"))?,
            token: token_bytes(self.query.text("page_token").unwrap_or_default())?.into(),
        };
        let answer = self.web.admin().list_files(self.request(request)).await?.into_inner();
        let next: String = answer.next.iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(list("files", answer.entries.into_iter().map(view::File::from), &next, None))
    }

    async fn file(&self) -> Result<Response, Fault> {
        let (framework_id, task_id) = self.task()?;
        let path = self.query.text("path").unwrap_or_default();
        if path.is_empty() {
            return Err(invalid("path", "is required").into());
        }
        let request = pb::ReadFilesRequest { framework_id, task_id, path: path.to_owned().into() };
        let answer = self.web.admin().read_files(self.request(request)).await?.into_inner();
        let name = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        let mut is_directory = false;
        let pieces = answer.map(move |piece| {
            let mut data = Vec::new();
            for item in piece?.items {
                match item.item {
                    Some(pb::file_item::Item::Head(head)) => {
                        is_directory |= head.kind() == pb::FileKind::Directory
                    }
                    Some(pb::file_item::Item::Data(bytes)) => data.extend_from_slice(&bytes),
                    Some(pb::file_item::Item::Skipped(skipped)) => {
                        return Err(Status::failed_precondition(skipped.why));
                    }
                    Some(pb::file_item::Item::End(_)) | None => {}
                }
            }
            if is_directory {
                return Err(Status::failed_precondition(
                    "the path is a directory: copy it with `proffer task cp`",
                ));
            }
            Ok(Bytes::from(data))
        });
        stream("application/octet-stream", Some(name), pieces).await
    }
}

/// A call of this process to itself, on behalf of a client.
pub(super) fn request<T>(message: T, connection: &Connection) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    connection.identify(request.extensions_mut());
    request
}

pub(super) fn parsed<T>(result: Result<T, Malformed>) -> Result<T, Status> {
    result.map_err(|error| Status::internal(error.to_string()))
}

pub(super) fn rows<M, R>(
    messages: Vec<M>,
    row: impl Fn(M) -> Result<R, Malformed>,
) -> Result<Vec<R>, Status> {
    parsed(messages.into_iter().map(row).collect())
}

pub(super) fn json_response(value: &impl Serialize) -> Response {
    let body = serde_json::to_vec(value).expect("records have text keys and finite numbers only");
    let mut response = Response::new(Body::from(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn list<R: Serialize>(
    key: &'static str,
    rows: impl Iterator<Item = R>,
    next: &str,
    view: Option<pb::View>,
) -> Response {
    json_response(&List { key, rows: rows.collect(), next, index: view.map(|view| view.index) })
}

/// A list, under its own key.
struct List<'a, R> {
    key: &'static str,
    rows: Vec<R>,
    next: &'a str,
    index: Option<u64>,
}

impl<R: Serialize> Serialize for List<'_, R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry(self.key, &self.rows)?;
        if !self.next.is_empty() {
            object.serialize_entry("next", self.next)?;
        }
        if let Some(index) = self.index {
            object.serialize_entry("index", &index)?;
        }
        object.end()
    }
}

/// The body of an action: a JSON object with no other fields than the route has, or nothing.
fn fields(parts: &Parts, body: &Bytes, route: &Route) -> Result<Map<String, Value>, Problem> {
    let fields = object(parts, body)?;
    match fields.keys().find(|name| route.body.iter().all(|param| param.name != **name)) {
        None => Ok(fields),
        Some(name) => {
            let name: String = name.chars().take(80).collect();
            Err(invalid(&name, "unknown field"))
        }
    }
}

/// A JSON object, or nothing. A form of another website cannot send this type.
fn object(parts: &Parts, body: &Bytes) -> Result<Map<String, Value>, Problem> {
    let kind =
        parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if !kind.trim_start().to_ascii_lowercase().starts_with("application/json") {
        return Err(Problem::new(415, "NOT_JSON", "the request needs `Content-Type: application/json`"));
    }
    if body.is_empty() {
        return Ok(Map::new());
    }
    serde_json::from_slice(body).map_err(|error| Problem::new(400, "NOT_JSON", format!("the body: {error}")))
}

/// A token that is bytes, written as hexadecimal digits.
fn token_bytes(text: &str) -> Result<Vec<u8>, Problem> {
    let pairs = text.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
    let bytes: Option<Vec<u8>> = pairs.map(|pair| byte(pair).filter(|_| pair.len() == 2)).collect();
    bytes.ok_or_else(|| invalid("page_token", "is not the `next` value of the previous page"))
}

/// Streams bytes. The first piece is awaited for a moment, so that an error before it has a status of its own; a later one
/// cuts the body off, which clients notice.
async fn stream(
    kind: &'static str,
    file: Option<&str>,
    mut pieces: impl Stream<Item = Result<Bytes, Status>> + Send + Unpin + 'static,
) -> Result<Response, Fault> {
    let first = timeout(FIRST_PIECE, pieces.next()).await.unwrap_or_default().transpose()?;
    let rest = tokio_stream::iter(first.map(Ok)).chain(pieces);
    let mut response = Response::new(Body::from_stream(rest));
    *response.status_mut() = StatusCode::OK;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    if let Some(file) = file {
        let name = percent_encoding::utf8_percent_encode(file, percent_encoding::NON_ALPHANUMERIC);
        if let Ok(value) = HeaderValue::try_from(format!("attachment; filename*=UTF-8''{name}")) {
            headers.insert(header::CONTENT_DISPOSITION, value);
        }
    }
    Ok(events::unbuffered(response))
}
