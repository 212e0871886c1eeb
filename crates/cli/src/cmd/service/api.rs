//! Requests to `proffer-services`, through the masters.

use std::time::{Duration, Instant};

use proffer_client::api::{Request, Response};
use proffer_marathon::PathId;
use proffer_marathon::status::{Deployment, Service};
use proffer_types::ErrorReason;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::nearest::nearest;
use crate::render::tell;
use crate::render::text::clean;

/// How long a request waits for `proffer-services` to start or fail over.
const STARTUP: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A request for a route below `/proffer/v1`.
pub(crate) fn request(method: &str, route: &str) -> Request {
    Request::new(method, &format!("/proffer/v1/{route}"))
}

/// Sends a request, and turns an error response into a failure.
pub(crate) async fn call<T: DeserializeOwned>(cluster: &Cluster, request: Request) -> Result<T, Failure> {
    let started = Instant::now();
    let mut notified = cluster.quiet;
    let response = loop {
        let result = cluster.admin.call_framework("marathon", request.clone()).await;
        let retry = started.elapsed() < STARTUP;
        match result {
            Ok(response) if response.status == 503 && request.method == "GET" && retry => {}
            Ok(response) => break response,
            Err(error) => {
                match error.refused().and_then(|it| Some((ErrorReason::from_name(&it.reason)?, &it.message)))
                {
                    // The request has not reached the daemon, so a write is safe to retry too.
                    Some((ErrorReason::NoSuchService | ErrorReason::NotServing, _)) if retry => {}
                    Some((
                        ErrorReason::NoSuchService
                        | ErrorReason::NotServing
                        | ErrorReason::OutcomeUnknown
                        | ErrorReason::Interrupted
                        | ErrorReason::NotLeader
                        | ErrorReason::Busy,
                        message,
                    )) => {
                        return Err(Failure::new(Code::Unavailable, clean(message)));
                    }
                    _ => return Err(error.into()),
                }
            }
        }
        if !notified && started.elapsed() > Duration::from_secs(1) {
            notified = true;
            tell!("proffer: waiting for proffer-services");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    if !(200..300).contains(&response.status) {
        return Err(refusal(&response));
    }
    serde_json::from_slice(&response.body).map_err(malformed)
}

/// As [`call`]; `None` if the object or the route does not exist.
pub(super) async fn find<T: DeserializeOwned>(
    cluster: &Cluster,
    request: Request,
) -> Result<Option<T>, Failure> {
    match call(cluster, request).await {
        Err(failure) if failure.code == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn malformed(error: serde_json::Error) -> Failure {
    Failure::new(
        Code::Failed,
        format!("cannot read the response of proffer-services: {}", clean(&error.to_string())),
    )
    .next("compare the versions of `proffer` and `proffer-services`")
}

/// The list under `key` in a response.
pub(crate) fn items<T: DeserializeOwned>(mut body: Value, key: &str) -> Result<Vec<T>, Failure> {
    serde_json::from_value(body.get_mut(key).map(Value::take).unwrap_or_default()).map_err(malformed)
}

/// The services that the caller may see.
pub(crate) async fn services(cluster: &Cluster) -> Result<Vec<Service>, Failure> {
    items(call(cluster, request("GET", "services")).await?, "services")
}

/// The apps and pods in a group, at any depth.
pub(crate) async fn members(cluster: &Cluster, group: &PathId) -> Result<Vec<PathId>, Failure> {
    let all = services(cluster).await?.into_iter().filter(|it| it.kind != "package");
    Ok(all
        .filter_map(|it| it.id.parse::<PathId>().ok())
        .filter(|id| id.ancestors().any(|it| it == *group))
        .collect())
}

/// The deployments in progress that the caller may see.
pub(crate) async fn deployments(cluster: &Cluster) -> Result<Vec<Deployment>, Failure> {
    items(call(cluster, request("GET", "deployments")).await?, "deployments")
}

/// As [`call`], for a request about one service. If that does not exist, the failure suggests a similar id.
pub(super) async fn about<T: DeserializeOwned>(
    cluster: &Cluster,
    id: &PathId,
    request: Request,
) -> Result<T, Failure> {
    let failure = match call(cluster, request).await {
        Err(failure) if failure.code == Code::NotFound => failure,
        other => return other,
    };
    let all = services(cluster).await.unwrap_or_default();
    let ids = || all.iter().map(|service| service.id.as_str());
    let similar = ids().find(|other| other.ends_with(id.as_str())).or_else(|| nearest(id.as_str(), ids()));
    Err(match similar {
        Some(same) if same == id.as_str() => failure,
        Some(similar) => failure.next(format!("did you mean {}?", clean(similar))),
        None => failure.next("`proffer service list` shows the services"),
    })
}

/// The failure for one of Marathon's error bodies.
fn refusal(response: &Response) -> Failure {
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let code = match response.status {
        400 | 413 | 422 => Code::Usage,
        401 | 403 => Code::Denied,
        404 => Code::NotFound,
        409 => Code::Conflict,
        502..=504 => Code::Unavailable,
        _ => Code::Failed,
    };
    let mut what = body["message"]
        .as_str()
        .map_or_else(|| format!("proffer-services responded with status {}", response.status), clean);
    match &body["details"] {
        Value::String(details) => what = format!("{what}: {}", clean(details)),
        Value::Array(details) if !details.is_empty() => {
            what = "the definition is not valid".into();
            for detail in details {
                let errors = detail["errors"].as_array().into_iter().flatten().filter_map(Value::as_str);
                // Codes such as `error.expected.jsstring` are for programs, and are followed by a message.
                for error in errors.filter(|error| !error.starts_with("error.")) {
                    let problem =
                        proffer_marathon::Problem::new(detail["path"].as_str().unwrap_or("/"), error);
                    what = format!("{what}\n  {}", clean(&problem.to_string()));
                }
            }
        }
        _ => {}
    }
    let failure = Failure::new(code, what);
    match body["deployments"][0]["id"].as_str() {
        Some(id) => failure
            .next(format!("`proffer deployment show {}` shows its progress; --force replaces it", clean(id))),
        None => failure.next(body["advice"].as_str().map(clean).unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use proffer_marathon::parse_app;
    use serde_json::json;

    use super::*;

    #[test]
    fn error_bodies_become_messages_with_exit_codes() {
        let failure = |status, body: Value| refusal(&Response::json(status, body.to_string()));
        let invalid = failure(422, parse_app(&json!({"id": 5}), &PathId::root()).unwrap_err().body());
        assert_eq!(
            (invalid.code, &*invalid.what),
            (Code::Usage, "the definition is not valid\n  /id: got 5, expected a string")
        );
        let locked = failure(409, json!({"message": "locked\u{1b}[2J", "deployments": [{"id": "d1"}]}));
        assert_eq!((locked.code, &*locked.what), (Code::Conflict, r"locked\u{1b}[2J"));
        assert!(locked.next.contains("deployment show d1") && locked.next.contains("--force"));
        assert_eq!(failure(502, Value::Null).code, Code::Unavailable);
    }
}
