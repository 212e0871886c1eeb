//! The REST handlers for reads. Each calls the equivalent gRPC method in process, so that both check and respond alike.

use bytes::Bytes;
use http::header;
use http::request::Parts;
use proffer_queries::seen::Seen;
use proffer_records as view;
use proffer_types::{CellTag, ErrorReason, TaskState};
use proffer_wire::admin::v1 as pb;
use proffer_wire::admin::v1::explain_request::Subject;
use proffer_wire::from_proto;
use proffer_wire::malformed::Malformed;
use serde_json::{Map, Value};
use tokio_stream::StreamExt;
use tonic::Status;

use super::problem::Problem;
use super::query::{Query, invalid};
use super::reply::{Download, List, One, list, stream};
use super::routes::Path;
use super::{Connection, Fault, Web, ids};

/// A request to a route, on the leader.
pub(super) struct Asked {
    pub(super) web: Web,
    pub(super) connection: Connection,
    pub(super) parts: Parts,
    pub(super) body: Bytes,
    pub(super) registry: Seen,
    pub(super) query: Query,
    pub(super) path: Path,
}

impl Asked {
    pub(super) fn cell(&self) -> CellTag {
        self.registry.cluster().unwrap_or_default().tag()
    }

    pub(super) fn request<T>(&self, message: T) -> tonic::Request<T> {
        request(message, &self.connection)
    }

    pub(super) fn framework(&self) -> Result<u64, Problem> {
        ids::framework(&self.registry, self.part("framework")).map(|id| id.0)
    }

    pub(super) fn agent(&self) -> Result<u64, Problem> {
        ids::agent(&self.registry, self.part("agent")).map(|id| id.0)
    }

    pub(super) fn task(&self) -> Result<(u64, String), Problem> {
        Ok((self.framework()?, self.part("task").to_owned()))
    }

    pub(super) fn part(&self, name: &str) -> &str {
        self.path.iter().find(|(known, _)| known == name).map_or("", |(_, part)| part)
    }

    pub(super) fn filter<I>(
        &self,
        name: &str,
        find: impl FnOnce(&Seen, &str) -> Result<I, Problem>,
    ) -> Result<Option<I>, Problem> {
        self.query.text(name).map(|given| find(&self.registry, given)).transpose()
    }

    pub(super) fn page(&self) -> Result<Option<pb::Page>, Problem> {
        let size = self.query.count("page_size")?.unwrap_or(0);
        let size = u32::try_from(size).map_err(|_| invalid("page_size", "must be at most 1000"))?;
        Ok(Some(pb::Page { size, token: self.query.text("page_token").unwrap_or_default().to_owned() }))
    }

    /// A JSON object, or nothing. A form of another website cannot send this type.
    pub(super) fn object(&self) -> Result<Map<String, Value>, Problem> {
        let Self { parts, body, .. } = self;
        let kind =
            parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        if !kind.trim_start().to_ascii_lowercase().starts_with("application/json") {
            return Err(Problem::new(
                415,
                ErrorReason::NotJson,
                "the request needs `Content-Type: application/json`",
            ));
        }
        if body.is_empty() {
            return Ok(Map::new());
        }
        serde_json::from_slice(body)
            .map_err(|error| Problem::new(400, ErrorReason::NotJson, format!("the body: {error}")))
    }
}

pub(super) async fn status(asked: Asked) -> Result<One<view::Status>, Fault> {
    let answer = asked.web.admin().get_status(asked.request(pb::GetStatusRequest { read: None })).await?;
    let (stamp, summary) = parsed(from_proto::status_summary(answer.into_inner()))?;
    Ok(One(view::Status::new(stamp.cluster, summary)))
}

pub(super) async fn tasks(asked: Asked) -> Result<List<view::Task>, Fault> {
    let names = asked.query.text("state").unwrap_or_default();
    let names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
    let state = |name: &str| {
        let found = TaskState::ALL.iter().copied().find(|state| state.name().eq_ignore_ascii_case(name));
        let known = || TaskState::ALL.iter().map(|state| state.name()).collect::<Vec<_>>().join(", ");
        found.ok_or_else(|| invalid("state", "unknown state").advice(format!("use one of {}", known())))
    };
    let states = names.map(state).collect::<Result<_, _>>()?;
    let filter = proffer_wire::rows::TaskFilter {
        framework: asked.filter("framework", ids::framework)?,
        agent: asked.filter("agent", ids::agent)?,
        states,
        task_id: None,
    };
    let mut request = proffer_wire::to_proto::list_tasks(Default::default(), "", &filter);
    request.page = asked.page()?;
    request.task_id = asked.query.text("task_id").unwrap_or_default().to_owned();
    let answer = asked.web.admin().list_tasks(asked.request(request)).await?.into_inner();
    let rows = rows(answer.tasks, from_proto::task_row)?;
    let tasks = rows.into_iter().map(|row| view::Task::new(row, asked.cell()));
    Ok(list(tasks, answer.next, answer.view))
}

pub(super) async fn task(asked: Asked) -> Result<One<view::Task>, Fault> {
    let (framework_id, task_id) = asked.task()?;
    let request = pb::GetTaskRequest { read: None, framework_id, task_id };
    let answer = asked.web.admin().get_task(asked.request(request)).await?.into_inner();
    Ok(One(view::Task::new(parsed(from_proto::task_row(answer.task.unwrap_or_default()))?, asked.cell())))
}

pub(super) async fn run(asked: Asked) -> Result<One<view::Launched>, Fault> {
    let task = serde_json::from_value(Value::Object(asked.object()?));
    let task =
        task.map_err(|error| Problem::new(400, ErrorReason::InvalidField, format!("the body: {error}")))?;
    Ok(One(super::run::run(&asked.web, &asked.connection, &asked.parts, task).await?))
}

pub(super) async fn output(asked: Asked) -> Result<Download, Fault> {
    let (framework_id, task_id) = asked.task()?;
    let request = pb::ReadLogsRequest {
        framework_id,
        task_id,
        stream: asked.query.text("stream").unwrap_or("stdout").to_owned(),
        offset: asked.query.integer("offset").unwrap_or(0),
        limit: asked.query.count("limit")?.unwrap_or(0),
        follow: asked.query.yes("follow"),
        max_age_ms: 0,
        times: false,
        since_ms: 0,
    };
    let answer = asked.web.admin().read_logs(asked.request(request)).await?.into_inner();
    stream("text/plain; charset=utf-8", None, answer.map(|piece| piece.map(|piece| piece.data))).await
}

pub(super) async fn files(asked: Asked) -> Result<List<view::File>, Fault> {
    let (framework_id, task_id) = asked.task()?;
    let size = asked.query.count("page_size")?.unwrap_or(0);
    let request = pb::ListFilesRequest {
        framework_id,
        task_id,
        path: asked.query.text("path").unwrap_or_default().to_owned().into(),
        size: u32::try_from(size).map_err(|_| invalid("page_size", "must be at most 1000"))?,
        token: token_bytes(asked.query.text("page_token").unwrap_or_default())?.into(),
    };
    let answer = asked.web.admin().list_files(asked.request(request)).await?.into_inner();
    let next: String = answer.next.iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(list(answer.entries.into_iter().map(view::File::from), next, None))
}

pub(super) async fn file(asked: Asked) -> Result<Download, Fault> {
    let (framework_id, task_id) = asked.task()?;
    let path = asked.query.text("path").unwrap_or_default();
    if path.is_empty() {
        return Err(invalid("path", "is required").into());
    }
    let request =
        pb::ReadFilesRequest { in_container: false, framework_id, task_id, path: path.to_owned().into() };
    let answer = asked.web.admin().read_files(asked.request(request)).await?.into_inner();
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

pub(super) async fn explain(asked: Asked) -> Result<One<view::Explanation>, Fault> {
    let subject = match (asked.part("agent"), asked.part("task")) {
        ("", "") => Subject::FrameworkId(asked.framework()?),
        ("", task) => Subject::Task(pb::TaskName { framework_id: asked.framework()?, task_id: task.into() }),
        _ => Subject::AgentId(asked.agent()?),
    };
    Ok(One(asked.web.explanation(&asked.connection, subject).await?))
}

pub(super) async fn agents(asked: Asked) -> Result<List<view::Agent>, Fault> {
    let request = pb::ListAgentsRequest { read: None, page: asked.page()? };
    let answer = asked.web.admin().list_agents(asked.request(request)).await?.into_inner();
    let rows = rows(answer.agents, from_proto::agent_row)?;
    Ok(list(rows.into_iter().map(|row| view::Agent::new(row, asked.cell())), answer.next, answer.view))
}

pub(super) async fn agent(asked: Asked) -> Result<One<view::Agent>, Fault> {
    let request = pb::GetAgentRequest { read: None, agent_id: asked.agent()? };
    let answer = asked.web.admin().get_agent(asked.request(request)).await?.into_inner();
    Ok(One(view::Agent::new(parsed(from_proto::agent_row(answer.agent.unwrap_or_default()))?, asked.cell())))
}

pub(super) async fn usage(asked: Asked) -> Result<One<view::Usage>, Fault> {
    Ok(One(asked.web.usage(&asked.connection, &asked.registry, asked.agent()?).await?))
}

pub(super) async fn frameworks(asked: Asked) -> Result<List<view::Framework>, Fault> {
    let completed = asked.query.yes("completed");
    let request = pb::ListFrameworksRequest { read: None, page: asked.page()?, completed };
    let answer = asked.web.admin().list_frameworks(asked.request(request)).await?.into_inner();
    let rows = rows(answer.frameworks, from_proto::framework_row)?;
    Ok(list(rows.into_iter().map(|row| view::Framework::new(row, asked.cell())), answer.next, answer.view))
}

pub(super) async fn framework(asked: Asked) -> Result<One<view::Framework>, Fault> {
    let request = pb::GetFrameworkRequest { read: None, framework_id: asked.framework()? };
    let answer = asked.web.admin().get_framework(asked.request(request)).await?.into_inner();
    let row = parsed(from_proto::framework_row(answer.framework.unwrap_or_default()))?;
    Ok(One(view::Framework::new(row, asked.cell())))
}

pub(super) async fn endpoints(asked: Asked) -> Result<List<view::TaskEndpoint>, Fault> {
    let request = pb::ListEndpointsRequest {
        read: None,
        page: asked.page()?,
        framework_id: asked.filter("framework", ids::framework)?.map_or(0, |id| id.0),
        dns: asked.query.text("dns").unwrap_or_default().to_owned(),
    };
    let answer = asked.web.admin().list_endpoints(asked.request(request)).await?.into_inner();
    let rows = answer.tasks.into_iter().flat_map(from_proto::endpoint_rows);
    Ok(list(rows.map(|row| view::TaskEndpoint::new(row, asked.cell())), answer.next, answer.view))
}

pub(super) async fn executors(asked: Asked) -> Result<List<view::Executor>, Fault> {
    let request = pb::ListExecutorsRequest {
        read: None,
        page: asked.page()?,
        framework_id: asked.filter("framework", ids::framework)?.map_or(0, |id| id.0),
        ended: asked.query.yes("ended"),
    };
    let answer = asked.web.admin().list_executors(asked.request(request)).await?.into_inner();
    let rows = rows(answer.executors, from_proto::executor_row)?;
    Ok(list(rows.into_iter().map(|row| view::Executor::new(row, asked.cell())), answer.next, answer.view))
}

pub(super) async fn offers(asked: Asked) -> Result<List<view::Offer>, Fault> {
    let answer = asked.web.admin().list_offers(asked.request(pb::ListOffersRequest {})).await?.into_inner();
    let rows = rows(answer.offers, from_proto::offer_row)?;
    Ok(list(rows.into_iter().map(|row| view::Offer::new(row, asked.cell())), String::new(), answer.view))
}

pub(super) async fn masters(asked: Asked) -> Result<List<view::Master>, Fault> {
    let answer = asked.web.admin().list_masters(asked.request(pb::ListMastersRequest {})).await?.into_inner();
    let masters = answer.masters.into_iter().map(from_proto::master_row).map(view::Master::from);
    Ok(list(masters, String::new(), answer.view))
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

/// A token that is bytes, written as hexadecimal digits.
fn token_bytes(text: &str) -> Result<Vec<u8>, Problem> {
    let pairs = text.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
    let bytes: Option<Vec<u8>> = pairs.map(|pair| byte(pair).filter(|_| pair.len() == 2)).collect();
    bytes.ok_or_else(|| invalid("page_token", "is not the `next` value of the previous page"))
}
