//! Services in another service's network.

use proffer_marathon::Spec;
use proffer_marathon::status::Cause;
use serde_json::{Value, json};

use super::app;
use super::cluster::Cluster;
use crate::AgentId;

fn guest(id: &str, volumes: Value, mut more: Value) -> Spec {
    let docker = json!({"image": "app", "parameters": [{"key": "network", "value": "container:/vpn"}]});
    more["container"] = json!({"type": "DOCKER", "docker": docker, "volumes": volumes});
    app(id, "v1", 1, more)
}

fn agent_of(cluster: &Cluster, id: &str) -> Option<AgentId> {
    cluster.tasks_of(id).last().map(|task| cluster.tasks[task].status.agent)
}

fn on(host: &str) -> Value {
    json!({"constraints": [["hostname", "IS", host]]})
}

#[test]
fn a_guest_waits_for_its_owner_which_starts_where_both_can() {
    let mut cluster = Cluster::new(3, 4);
    cluster.deploy(guest("/a", json!([]), on("n2")));
    assert_eq!((agent_of(&cluster, "/a"), cluster.why("/a").cause), (None, Cause::Dependency));
    cluster.deploy(app("/vpn", "v1", 1, json!({})));
    cluster.deploy(guest("/b", json!([]), json!({})));
    assert_eq!(cluster.spread(), [0, 0, 3]);
}

#[test]
fn an_owner_moves_for_a_guest_of_its_own_role_only() {
    for (id, role, expected) in [("/a", "services", [0, 0, 2]), ("/ads/a", "ads", [1, 0, 0])] {
        let mut cluster = Cluster::new(3, 4);
        cluster.deploy(app("/vpn", "v1", 1, json!({})));
        let mut more = on("n2");
        more["role"] = role.into();
        cluster.deploy(guest(id, json!([]), more));
        cluster.wait(60_000);
        assert_eq!(cluster.spread(), expected, "{role}");
    }
}

#[test]
fn an_owner_returns_to_the_data_of_its_guest() {
    let mut cluster = Cluster::new(3, 4);
    cluster.deploy(app("/vpn", "v1", 1, json!({})));
    let volumes = json!([{"containerPath": "/data", "hostPath": "/srv/data", "mode": "RW"}]);
    cluster.deploy(guest("/a", volumes, json!({"labels": {"PROFFER_PINNED": "true"}})));
    for version in ["v2", "v3"] {
        cluster.deploy(app("/vpn", version, 1, json!({})));
        assert_eq!(cluster.spread(), [2, 0, 0], "an update otherwise prefers another agent");
    }
}
