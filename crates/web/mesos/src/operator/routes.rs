//! Which path is which endpoint.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{Method, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use proffer_mesos_wire::Media;
use proffer_types::{Action, AgentId, Object};
use proffer_web::Connection;
use proffer_wire::operations::Rpc;
use serde_json::{Value, json};
use tokio::time::{Duration, timeout};
use tonic::Status;

use super::endpoints::Endpoint;
use super::files::{self, File};
use super::output::Json;
use super::{Asked, calls, orders, records, reply};
use crate::{Adapter, Failure, transport};

const FORM_BYTES_MAX: usize = 4 << 10;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// The endpoints by which Mesos changed things before its operator API, and what replaces them.
const UNSUPPORTED: [(&str, &str); 8] = [
    ("/reserve", "use the call RESERVE_RESOURCES on /api/v1"),
    ("/unreserve", "use the call UNRESERVE_RESOURCES on /api/v1"),
    ("/create-volumes", "use the call CREATE_VOLUMES on /api/v1"),
    ("/destroy-volumes", "use the call DESTROY_VOLUMES on /api/v1"),
    ("/quota", "use the calls GET_QUOTA and UPDATE_QUOTA on /api/v1"),
    ("/weights", "use the calls GET_WEIGHTS and UPDATE_WEIGHTS on /api/v1"),
    ("/machine/down", orders::DRAIN),
    ("/machine/up", orders::DRAIN),
];

/// An endpoint for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Version,
    Health,
    Redirect,
    Metrics,
    Api,
    State,
    StateSummary,
    Agents,
    Frameworks,
    Tasks,
    Roles,
    Flags,
    Maintenance,
    AgentState(AgentId),
    Browse,
    Read,
    Download,
    Teardown,
    Unsupported(&'static str, &'static str),
}

impl Route {
    pub(crate) fn of(path: &str) -> Option<Self> {
        let path = path.strip_suffix('/').unwrap_or(path);
        let path = path.strip_prefix("/master").unwrap_or(path);
        Some(match path.strip_suffix(".json").unwrap_or(path) {
            "/version" => Self::Version,
            "/health" => Self::Health,
            "/redirect" => Self::Redirect,
            "/metrics/snapshot" => Self::Metrics,
            "/api/v1" | "/api/v1/operator" => Self::Api,
            "/state" => Self::State,
            "/state-summary" => Self::StateSummary,
            "/slaves" => Self::Agents,
            "/frameworks" => Self::Frameworks,
            "/tasks" => Self::Tasks,
            "/roles" => Self::Roles,
            "/flags" => Self::Flags,
            "/maintenance/schedule" | "/maintenance/status" => Self::Maintenance,
            "/files/browse" => Self::Browse,
            "/files/read" => Self::Read,
            "/files/download" => Self::Download,
            "/teardown" => Self::Teardown,
            other => {
                if let Some((path, advice)) = UNSUPPORTED.into_iter().find(|(path, _)| *path == other) {
                    return Some(Self::Unsupported(path, advice));
                }
                let agent = other.strip_prefix("/slave(").and_then(|rest| rest.split_once(')'));
                match agent.or_else(|| other.strip_prefix("/slave%28")?.split_once("%29"))? {
                    (number, "/state") => Self::AgentState(AgentId(number.parse().ok()?)),
                    (_, "/api/v1") => Self::Api,
                    _ => return None,
                }
            }
        })
    }
}

/// The parameters of a URL or a form.
pub(super) struct Query(BTreeMap<String, String>);

impl Query {
    fn parse(bytes: &[u8]) -> Self {
        Self(form_urlencoded::parse(bytes).into_owned().collect())
    }

    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    pub(super) fn integer(&self, name: &str) -> Result<Option<i64>, Failure> {
        let parsed = self.0.get(name).map(|text| text.parse()).transpose();
        parsed.map_err(|_| Failure::new(400, format!("Failed to parse `{name}`: it must be an integer")))
    }
}

/// Serves a request that does not come from another website.
pub(crate) async fn serve(
    adapter: &Adapter,
    route: Route,
    parts: &Parts,
    body: Incoming,
    identified: &Result<Connection, Status>,
) -> Result<Response, Failure> {
    let query = Query::parse(parts.uri.query().unwrap_or_default().as_bytes());
    if query.text("jsonp").is_some() {
        adapter.refuse("jsonp");
        return Err(Failure::new(
            400,
            "`jsonp` is not supported, because it lets other websites read the response: omit it",
        ));
    }
    match route {
        // Probes have no token.
        Route::Health => return Ok(StatusCode::OK.into_response()),
        Route::Version => return Ok(reply(Media::Json, &records::version())),
        _ => {}
    }
    let asked = match admit(adapter, route, identified) {
        Ok(asked) => asked,
        Err(failure) => return Err(transport::discard(body, failure).await),
    };
    let is_post = parts.method == Method::POST;
    let (rpc, endpoint) = match route {
        Route::Metrics => return Ok(json_reply(&json!(asked.metrics().await?))),
        Route::Redirect => return redirect(&asked),
        Route::Api => return Box::pin(calls::serve(&asked, parts, body)).await,
        Route::Unsupported(path, advice) => {
            return Err(transport::discard(body, asked.unsupported(path, advice)).await);
        }
        Route::Maintenance if is_post => {
            return Err(
                transport::discard(body, asked.unsupported("/maintenance/schedule", orders::DRAIN)).await
            );
        }
        Route::Teardown if is_post => return teardown(&asked, body).await,
        Route::Teardown => return Ok(wrong_method("POST")),
        _ if !matches!(parts.method, Method::GET | Method::HEAD) => return Ok(wrong_method("GET")),
        Route::State => (Rpc::ListTasks, Endpoint::State),
        Route::StateSummary => (Rpc::ListFrameworks, Endpoint::StateSummary),
        Route::Agents => (Rpc::ListAgents, Endpoint::Agents { only: query.text("slave_id") }),
        Route::Frameworks => (Rpc::ListFrameworks, Endpoint::Frameworks { only: query.text("framework_id") }),
        Route::Tasks => (Rpc::ListTasks, Endpoint::tasks(&query)?),
        Route::Roles => (Rpc::ListRoles, Endpoint::Roles),
        Route::AgentState(agent) if asked.seen().await?.agent(agent).is_some() => {
            (Rpc::ListTasks, Endpoint::AgentState(agent))
        }
        Route::AgentState(_) => {
            return Err(Failure::new(404, "there is no such agent: use the start of a `pid` in /slaves"));
        }
        Route::Browse | Route::Read | Route::Download => return Box::pin(file(&asked, route, &query)).await,
        Route::Flags => return Ok(json_reply(&json!({ "flags": {} }))),
        _ => return Ok(json_reply(&json!({}))),
    };
    let room = asked.room(rpc, 1).await?;
    let snapshot = asked.snapshot().await?;
    let master = adapter.master_info(&snapshot.view.registry);
    Ok(asked.stream(Media::Json.name(), room, |chunks| async move {
        endpoint.write(&snapshot, &master, Json::new(chunks)).await
    }))
}

fn admit(adapter: &Adapter, route: Route, identified: &Result<Connection, Status>) -> Result<Asked, Failure> {
    let caller = identified.clone()?;
    caller.may(Action::Reflect, Object::Any)?;
    if !matches!(route, Route::Metrics | Route::Redirect) {
        adapter.driver.check_leader()?;
    }
    Ok(Asked { adapter: adapter.clone(), caller })
}

fn json_reply(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, Media::Json.name())], value.to_string()).into_response()
}

fn wrong_method(allowed: &'static str) -> Response {
    (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, allowed)], format!("only {allowed} is allowed"))
        .into_response()
}

fn redirect(asked: &Asked) -> Result<Response, Failure> {
    let leader = asked.adapter.master.leader();
    if leader.is_empty() {
        return Err(Failure::new(503, "the cluster has no leader: retry"));
    }
    let scheme = if asked.caller.is_encrypted() { "https" } else { "http" };
    Ok((StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, format!("{scheme}://{leader}"))]).into_response())
}

async fn teardown(asked: &Asked, body: Incoming) -> Result<Response, Failure> {
    let form =
        timeout(FORM_TIMEOUT, Limited::new(body, FORM_BYTES_MAX).collect()).await.ok().and_then(Result::ok);
    let id = form.and_then(|form| Query::parse(&form.to_bytes()).text("frameworkId"));
    orders::teardown(asked, &id.ok_or_else(|| Failure::new(400, "the body must be `frameworkId=ID`"))?)
        .await?;
    Ok(StatusCode::OK.into_response())
}

async fn file(asked: &Asked, route: Route, query: &Query) -> Result<Response, Failure> {
    let file = File::at(asked, query.text("path").as_deref()).await?;
    if route == Route::Browse {
        return Ok(json_reply(&file.list().await?.iter().map(files::to_json).collect()));
    }
    let size = file.size().await?;
    if route == Route::Download {
        // A task chose the name and the contents, so a browser must not show it as a page of this site.
        let name = file.name().replace(|c: char| !c.is_ascii_alphanumeric() && !".-_".contains(c), "_");
        let disposition = [(header::CONTENT_DISPOSITION, format!("attachment; filename={name}"))];
        let body = Body::from_stream(file.contents().await?);
        return Ok(([(header::CONTENT_TYPE, "application/octet-stream")], disposition, body).into_response());
    }
    let count = |name| match query.integer(name)? {
        None | Some(-1) => Ok(None),
        Some(count) => u64::try_from(count)
            .map(Some)
            .map_err(|_| Failure::new(400, format!("`{name}` must be -1 or more"))),
    };
    let (offset, data) = file.read(size, count("offset")?.unwrap_or(size), count("length")?).await?;
    // One byte for each invalid one, because clients add the length of the data to their offset.
    let data: String =
        data.utf8_chunks().map(|part| part.valid().to_owned() + &"?".repeat(part.invalid().len())).collect();
    Ok(json_reply(&json!({ "offset": offset, "data": data })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_are_served_and_the_masters_own_paths_are_not_taken() {
        for path in ["/state", "/state/", "/state.json", "/master/state", "/master/state.json"] {
            assert_eq!(Route::of(path), Some(Route::State), "{path}");
        }
        for path in ["/slave(12)/state.json", "/slave%2812%29/state"] {
            assert_eq!(Route::of(path), Some(Route::AgentState(AgentId(12))));
        }
        for path in [
            "/",
            "/ui",
            "/ui/tasks",
            "/metrics",
            "/healthz",
            "/api/v1/tasks",
            "/api/v1/openapi.json",
            "/masterstate",
            "/v2/tasks",
        ] {
            assert_eq!(Route::of(path), None, "{path}");
        }
    }
}
