//! `/v2/info`, `/v2/leader`, `/v2/plugins` and the metrics.

use proffer_client::api::Response;
use proffer_types::Action;
use serde_json::json;

use super::call::Call;
use super::fault::{Fault, Reply, ok, reply};

/// The Marathon release whose API is served. Clients choose field names by this number.
pub(super) const MARATHON_VERSION: &str = "1.11.0";

pub(super) fn info(call: &Call) -> Response {
    let options = call.view.desired.options();
    let body = json!({
        "name": "marathon",
        "version": MARATHON_VERSION,
        "buildref": concat!("proffer-", env!("CARGO_PKG_VERSION")),
        "elected": true,
        "leader": call.incoming.leader,
        "frameworkId": call.view.framework,
        "marathon_config": {
            "framework_name": "marathon",
            "ha": true,
            "checkpoint": true,
            "master": call.incoming.leader,
            "mesos_role": options.default_role,
            "features": ["vips", "secrets", "task_killing"],
        },
        "http_config": {},
        "zookeeper_config": {},
    });
    reply(200, &body)
}

pub(super) fn leader(call: &Call) -> Reply {
    match call.method() {
        "GET" => ok(&json!({"leader": call.incoming.leader})),
        "DELETE" => {
            call.access.require_for_cluster(Action::EndFramework)?;
            if call.parameter("backup").or_else(|| call.parameter("restore")).is_some() {
                return Err(Fault::new(
                    400,
                    "Services are in the cluster's backup: use `proffer admin snapshot`",
                ));
            }
            call.services.abdicate();
            ok(&json!({"message": "Leadership abdicated"}))
        }
        _ => Err(Fault::method("GET, DELETE")),
    }
}

pub(super) fn ping(call: &Call) -> Response {
    let wants_json = call.accepts("application/json") && !call.accepts("text/");
    if wants_json { Response::json(200, r#""pong""#) } else { Response::text(200, "pong") }
}

pub(super) fn plugins() -> Response {
    reply(200, &json!({"plugins": []}))
}

pub(super) fn metrics(call: &Call) -> Reply {
    call.only("GET")?;
    call.access.require_for_cluster(Action::ViewTasks)?;
    Ok(Response::text(200, call.services.metrics()))
}
