//! The read-only endpoints of a Mesos agent, as far as they concern one executor.

use proffer_mesos_wire::VERSION;
use proffer_mesos_wire::v1::executor::event::Subscribed;
use serde_json::{Value, json};

/// The document at `path`, if there is one. It shows nothing of other containers.
pub(super) fn document(path: &str, own: &Subscribed) -> Option<Value> {
    let path = path.trim_end_matches('/').trim_end_matches(".json");
    let path = ["/slave(1)", "/slave%281%29"].iter().find_map(|id| path.strip_prefix(id)).unwrap_or(path);
    let Subscribed { framework_info: framework, agent_info: agent, .. } = own;
    Some(match path {
        "/health" | "/metrics/snapshot" => json!({}),
        "/version" => json!({ "version": VERSION }),
        "/flags" => json!({ "flags": {} }),
        "/state" => {
            let executor = json!({
                "id": own.executor_info.executor_id.value,
                "container": own.container_id.as_ref().map(|id| &id.value),
                "directory": std::env::var("PROFFER_SANDBOX").ok(),
            });
            let framework = json!({
                "id": framework.id.as_ref().map(|id| &id.value), "name": framework.name, "user": framework.user,
                "executors": [executor], "completed_executors": [],
            });
            json!({
                "version": VERSION, "id": agent.id.as_ref().map(|id| &id.value), "hostname": agent.hostname,
                "flags": {}, "frameworks": [framework], "completed_frameworks": [],
            })
        }
        _ => return None,
    })
}
