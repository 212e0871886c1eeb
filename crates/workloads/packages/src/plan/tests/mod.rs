mod cluster;
mod copies;
mod disruptions;
mod failover_histories;
mod failures;
mod full;
mod histories;
mod lifecycle;
mod losses;
mod placement;
mod rendering;
mod replacement;
mod switchover;
mod system;
mod upgrades;
mod upkeep;

use crate::Package;
use serde_json::{Value, json};

use crate::plan::{Error, PodId, Release};

/// Controllers that must know each other, and brokers that join them one by one.
const LOG: &str = r#"
phases = ["controller", "broker:serial"]
idle_without = "broker"
generate = { cluster = "id", admin = "password" }

[pod.controller]
count = "{{controllers}}"
min = 1
cpus = 0.5
mem = 256
argv = ["controller", "{{#pods.controller}}{{host}}:{{ports.peer}} {{/pods.controller}}"]
ports = ["peer"]
volume = { path = "/data", size = 100 }
once = ["format", "{{generated.cluster}}"]
ready = { tcp = "peer" }
lead = { command = ["lead", "{{pod.name}}"] }

[pod.broker]
count = "{{brokers}}"
max = 4
cpus = 0.5
mem = "{{mem}}"
image = "broker:1"
argv = ["broker", "{{flavor}}"]
env = { PASSWORD = "{{secret.admin}}" }
ports = ["client", "admin"]
volume = { path = "/data", size = "{{disk}}" }
files = { "/etc/broker.properties" = "files/broker.properties" }
ready = { tcp = "client" }
after_ready = { command = ["raise", "{{pod.name}}", "{{count.broker}}"] }
before_stop = { command = ["flush", "{{pod.name}}"] }
before_remove = { command = ["empty", "{{pod.name}}"] }
after_remove = { command = ["unregister", "{{pod.name}}"] }

[endpoints]
broker = { pod = "broker", port = "client" }
"#;

/// Stateless pods without a check.
const WEB: &str = r#"
[pod.web]
count = 2
cpus = 0.5
mem = "{{mem}}"
argv = ["web", "{{flavor}}"]
ports = ["http"]
"#;

fn package(plan: &str) -> Package {
    let option = |kind: &str, default: Value| json!({"type": kind, "default": default});
    let config = json!({"type": "object", "properties": {
        "controllers": option("integer", json!(1)),
        "brokers": option("integer", json!(0)),
        "mem": option("integer", json!(512)),
        "disk": option("integer", json!(100)),
        "flavor": option("string", json!("good")),
        "motto": option("string", json!("hello")),
        "args": option("array", json!([])),
    }});
    let files = [
        ("package.json", json!({"name": "log", "version": "1"}).to_string()),
        ("config.json", config.to_string()),
        ("plan.toml", plan.to_owned()),
        ("files/broker.properties", "motto={{motto}}\nbrokers={{count.broker}}\n".to_owned()),
    ];
    Package::from_files(files.into_iter().map(|(path, text)| (path.to_owned(), text)).collect()).unwrap()
}

fn release(plan: &str, options: Value) -> Result<Release, Error> {
    Release::new(package(plan), options)
}

fn id(name: &str) -> PodId {
    name.to_owned().try_into().unwrap()
}
