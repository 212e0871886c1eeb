//! Scenarios and random histories on a model cluster.

mod cluster;
mod deployments;
mod failures;
mod host_names;
mod machines;
mod pinned;
mod placement;
mod projects;
mod properties;
mod resident;
mod shared_networks;
mod sharing;
mod sizing;
mod storage;
mod vectors;

use proffer_marathon::{PathId, Spec, parse_app};
use serde_json::{Value, json};

fn role(name: &str) -> proffer_types::Role {
    proffer_types::Role::new(name).unwrap()
}

fn path(id: &str) -> PathId {
    id.parse().unwrap()
}

/// An app with a health check and one CPU. Its command decides what the model cluster does with it.
fn app(id: &str, cmd: &str, instances: u32, more: Value) -> Spec {
    let mut value =
        json!({"id": id, "cmd": cmd, "instances": instances, "healthChecks": [{"protocol": "MESOS_TCP"}]});
    value.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    parse_app(&value, &PathId::root()).unwrap().0.into()
}

fn strategy(min: f64, over: f64) -> Value {
    json!({"upgradeStrategy": {"minimumHealthCapacity": min, "maximumOverCapacity": over}})
}
