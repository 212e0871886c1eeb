//! The APIs of frameworks: `/service/NAME/…`, and Marathon's and Metronome's own paths for the framework `marathon`.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use proffer_client::api::BODY_BYTES_MAX;
use proffer_types::record::Rights;
use proffer_types::{Action, ErrorReason, Object};
use proffer_wire::proxy::v1 as pb;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::forward::{self, FORWARDED, Forwarded};
use super::problem::Problem;
use super::proxy::{Answer, AnswerBody, Base, FAILOVER_WAIT, HEAD_TIMEOUT, MARATHON, METHODS};
use super::{Budget, Connection};
use super::{Fault, Web, guard};

/// The scheme and host that the client of a forwarded request used.
const RELAYED_ORIGIN: HeaderName = HeaderName::from_static("proffer-relayed-origin");
/// The reason of an error that is the master's and not the framework's. Frameworks cannot send this header.
const REASON: HeaderName = HeaderName::from_static("x-proffer-reason");
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request waits for an election.
const ELECTION_WAIT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);
/// The paths that `proffer-services` receives unchanged.
const OF_SERVICES: [&str; 7] =
    ["/v2", "/ping", "/proffer/v1", "/metronome", "/v1/jobs", "/v1/queue", "/v0/scheduled-jobs"];

/// A path, divided between the master and a framework.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Route<'a> {
    /// Percent-encoded.
    name: &'a str,
    prefix: &'a str,
    rest: &'a str,
}

impl<'a> Route<'a> {
    /// `None` for the master's own paths.
    pub(crate) fn of(path: &'a str) -> Option<Self> {
        // Tools append `/v2/…` to a base URL that may end with a slash.
        let single =
            |path: &'a str| path.strip_prefix('/').filter(|rest| rest.starts_with('/')).unwrap_or(path);
        let path = single(path);
        let is_under =
            |top| path.strip_prefix(top).is_some_and(|rest: &str| rest.is_empty() || rest.starts_with('/'));
        let (name, length) = match path.strip_prefix("/service/") {
            // Not to the owner of that name: any account can take it, and would receive the jobs of others.
            Some(_) if is_under("/service/metronome") => (MARATHON, "/service".len()),
            Some(rest) => rest.split('/').next().map(|name| (name, "/service/".len() + name.len()))?,
            None if is_under("/marathon") => (MARATHON, "/marathon".len()),
            None if OF_SERVICES.into_iter().any(is_under) => (MARATHON, 0),
            None => return None,
        };
        let (prefix, rest) = path.split_at(length);
        Some(Self { name, prefix, rest: if rest.is_empty() { "/" } else { single(rest) } })
    }
}

/// The token in the forms that Marathon's tools use: `token=T`, or the password of Basic authentication.
pub(crate) fn marathon_token(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    if let Some(token) = value.strip_prefix("token=") {
        return Some(token.trim().trim_matches('"').to_owned());
    }
    let (_, encoded) = value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let pair = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    pair.split_once(':').map(|(_, password)| password.to_owned())
}

/// Responds with what the framework responds, on whichever master the request has arrived.
pub(super) async fn serve(
    web: &Web,
    route: &Route<'_>,
    parts: &Parts,
    body: Incoming,
    connection: &Connection,
    identified: &Result<Connection, Status>,
) -> Result<Response, Problem> {
    let caller = identified.as_ref().map_err(Status::clone);
    let caller = caller.and_then(|caller| caller.may(Action::CallFramework, Object::Any).map(|()| caller));
    let caller = match caller.map_err(Fault::from) {
        Ok(caller) => Some(caller),
        // The leader may know a token that this master does not know yet.
        Err(Fault::NotLeader(_)) => None,
        Err(Fault::Problem(problem)) => return Err(problem),
    };
    check(parts)?;
    let (body, _held) = read_body(body, connection).await?;
    let base = base(parts, connection, route.prefix);
    let name = percent_encoding::percent_decode_str(route.name).decode_utf8_lossy();
    let is_forwarded = parts.headers.contains_key(FORWARDED);
    let until = Instant::now() + ELECTION_WAIT;
    loop {
        let leader = match caller {
            Some(caller) => {
                let (from, request) = (client_address(caller, parts), request(route, parts, body.clone()));
                let answer = caller.call_framework(from, &name, request, base.clone(), FAILOVER_WAIT).await;
                match answer.map_err(Fault::from) {
                    Ok(answer) => return Ok(response(answer)),
                    Err(Fault::Problem(problem)) => return Err(gateway_problem(problem, &parts.method)),
                    Err(Fault::NotLeader(leader)) => leader,
                }
            }
            None => forward::known(&*web.master).await,
        };
        if let Some(leader) = leader.filter(|_| !is_forwarded) {
            let (parts, patience) = (with_origin(parts, &base), 2 * FAILOVER_WAIT + HEAD_TIMEOUT);
            match forward::to_leader(web, &leader, connection, &parts, body.clone(), patience).await {
                Forwarded::Answered(response)
                    if response.headers().get(REASON).is_none_or(|r| r != ErrorReason::NoLeader.name()) =>
                {
                    return Ok(response);
                }
                Forwarded::Unanswered if !parts.method.is_safe() => {
                    let problem = Problem::new(
                        502,
                        ErrorReason::OutcomeUnknown,
                        "the leader was lost before it responded",
                    );
                    return Err(gateway_problem(problem, &parts.method));
                }
                _ => {}
            }
        }
        if is_forwarded || Instant::now() >= until {
            let advice = "retry, and check that a majority of the masters is running";
            return Err(Problem::new(502, ErrorReason::NoLeader, "the cluster has no leader").advice(advice));
        }
        sleep(POLL).await;
    }
}

/// Refuses unknown methods, and what a form on another website could send.
fn check(parts: &Parts) -> Result<(), Problem> {
    if !METHODS.contains(&parts.method.as_str()) {
        return Err(Problem::new(
            405,
            ErrorReason::Method,
            format!("the method must be one of {}", METHODS.join(", ")),
        ));
    }
    let has = |name: &str| parts.headers.contains_key(name);
    // Browsers send one of the first two headers with every POST. `curl -d` sends the type of a form, but none of them.
    let is_browser = has("origin") || has("sec-fetch-site") || (has("cookie") && !has("authorization"));
    let content_type = parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let essence = content_type.and_then(|value| value.split(';').next()).unwrap_or_default();
    if is_browser && parts.method == Method::POST && !essence.trim().eq_ignore_ascii_case("application/json")
    {
        return Err(Problem::new(
            415,
            ErrorReason::NotJson,
            "a POST from a browser needs `Content-Type: application/json`",
        ));
    }
    Ok(())
}

async fn read_body(mut body: Incoming, connection: &Connection) -> Result<(Bytes, Budget), Problem> {
    let too_large = || {
        Problem::new(
            413,
            ErrorReason::TooLarge,
            format!("the body is larger than {} MiB", BODY_BYTES_MAX >> 20),
        )
    };
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let (mut bytes, mut held) = (BytesMut::new(), connection.budget());
    let read = async {
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                Problem::new(400, ErrorReason::BadBody, format!("cannot read the body: {error}"))
            })?;
            let Ok(data) = frame.into_data() else { continue };
            if bytes.len() + data.len() > BODY_BYTES_MAX {
                return Err(too_large());
            }
            held(data.len())?;
            bytes.extend_from_slice(&data);
        }
        Ok(())
    };
    let late = |_| {
        Problem::new(
            408,
            ErrorReason::Timeout,
            format!("the body was not sent within {} s", BODY_TIMEOUT.as_secs()),
        )
    };
    timeout(BODY_TIMEOUT, read).await.map_err(late)??;
    Ok((bytes.freeze(), held))
}

/// The URL that the client used. A client that forges it misleads only itself.
pub(super) fn base(parts: &Parts, connection: &Connection, prefix: &str) -> Base {
    let relayed = parts.headers.get(RELAYED_ORIGIN).filter(|_| parts.headers.contains_key(FORWARDED));
    let relayed = relayed.and_then(|origin| origin.to_str().ok()?.split_once("://"));
    let (https, host) = match relayed {
        Some((scheme, host)) => (scheme == "https", host),
        None => (connection.is_encrypted(), guard::host(parts).unwrap_or_default()),
    };
    let host = Some(host).filter(|host| host.len() <= 300 && host.parse::<Authority>().is_ok());
    Base { https, host: host.unwrap_or_default().to_owned(), prefix: prefix.to_owned() }
}

fn with_origin(parts: &Parts, base: &Base) -> Parts {
    let mut parts = parts.clone();
    let origin = format!("{}://{}", if base.https { "https" } else { "http" }, base.host);
    parts
        .headers
        .insert(RELAYED_ORIGIN, HeaderValue::try_from(origin).expect("the host is a valid authority"));
    parts
}

/// The caller's own address. On an insecure cluster a master cannot prove that it forwards a request, but the
/// address decides nothing there.
fn client_address(caller: &Connection, parts: &Parts) -> IpAddr {
    let relayed = parts.headers.get(FORWARDED).filter(|_| *caller.sight().rights() == Rights::Open);
    relayed.and_then(|address| address.to_str().ok()?.parse().ok()).unwrap_or_else(|| caller.from())
}

fn request(route: &Route<'_>, parts: &Parts, body: Bytes) -> pb::HttpRequest {
    let header = |(name, value): (&HeaderName, &HeaderValue)| {
        Some(pb::Header { name: name.as_str().into(), value: value.to_str().ok()?.into() })
    };
    pb::HttpRequest {
        method: parts.method.as_str().into(),
        path: route.rest.into(),
        query: parts.uri.query().unwrap_or_default().into(),
        headers: parts.headers.iter().filter_map(header).collect(),
        body,
    }
}

fn response(Answer { head, body }: Answer) -> Response {
    let mut response = Response::new(match body {
        AnswerBody::Whole(bytes) => Body::from(bytes),
        AnswerBody::Streamed(pieces) => Body::from_stream(pieces),
    });
    *response.status_mut() = StatusCode::from_u16(head.status as u16).unwrap_or(StatusCode::BAD_GATEWAY);
    let headers = response.headers_mut();
    for pb::Header { name, value } in head.headers {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_ref())) {
            headers.append(name, value);
        }
    }
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'"));
    // Makes nginx pass events on at once.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Gives the proxy's errors the statuses of a gateway.
pub(super) fn gateway_problem(problem: Problem, method: &Method) -> Problem {
    let status = match ErrorReason::from_name(&problem.reason) {
        Some(ErrorReason::NoSuchService | ErrorReason::NotServing) => 503,
        Some(ErrorReason::BadResponse) => 502,
        Some(ErrorReason::OutcomeUnknown) if problem.status == 504 => 504,
        Some(ErrorReason::OutcomeUnknown) => 502,
        _ => return problem,
    };
    let advice = match status {
        503 => "",
        _ if method.is_safe() => "retry",
        _ => "check whether the request took effect before you retry",
    };
    let retry_after_ms = (status == 503).then_some(1_000);
    Problem { retry_after_ms, ..Problem::new(status, problem.reason, problem.detail).advice(advice) }
}

/// An error in Marathon's format.
pub(super) fn problem_response(problem: &Problem) -> Response {
    let message = match &problem.advice {
        Some(advice) => format!("{}: {advice}", problem.detail),
        None => problem.detail.clone(),
    };
    let mut response =
        problem.response().map(|_| Body::from(serde_json::json!({ "message": message }).to_string()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.extend(HeaderValue::try_from(&problem.reason).ok().map(|reason| (REASON, reason)));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frameworks_header_keeps_utf_8() {
        let headers = vec![pb::Header { name: "location".into(), value: "/größe".into() }];
        let answer =
            Answer { head: pb::ResponseHead { status: 201, headers }, body: AnswerBody::Whole(Bytes::new()) };
        assert_eq!(response(answer).headers()[header::LOCATION], "/größe".as_bytes());
    }

    #[test]
    fn paths_are_divided_between_master_and_framework() {
        for (path, name, prefix, rest) in [
            ("/v2/apps//a", "marathon", "", "/v2/apps//a"),
            ("//v2/apps", "marathon", "", "/v2/apps"),
            ("/ping", "marathon", "", "/ping"),
            ("/proffer/v1/services", "marathon", "", "/proffer/v1/services"),
            ("/marathon//v2/info", "marathon", "/marathon", "/v2/info"),
            ("/service/marathon/metrics", "marathon", "/service/marathon", "/metrics"),
            ("/service/a%20b", "a%20b", "/service/a%20b", "/"),
            ("//v1/jobs/a.b/runs", "marathon", "", "/v1/jobs/a.b/runs"),
            ("/v0/scheduled-jobs", "marathon", "", "/v0/scheduled-jobs"),
            ("/v1/queue", "marathon", "", "/v1/queue"),
            ("/metronome/ping", "marathon", "", "/metronome/ping"),
            ("/service/metronome/v1/jobs", "marathon", "/service", "/metronome/v1/jobs"),
            ("/service/metronome2/v1", "metronome2", "/service/metronome2", "/v1"),
            ("/service/%6Detronome/v1", "%6Detronome", "/service/%6Detronome", "/v1"),
        ] {
            assert_eq!(Route::of(path), Some(Route { name, prefix, rest }));
        }
        for own in [
            "/",
            "/metrics",
            "/v22",
            "/pings",
            "/marathons",
            "/api/v1/tasks",
            "/ui/services",
            "/v1",
            "/v1/jobs2",
        ] {
            assert_eq!(Route::of(own), None, "{own}");
        }
    }
}
