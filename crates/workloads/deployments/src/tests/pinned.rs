//! Services that write to a host directory.

use proffer_marathon::Spec;
use proffer_marathon::labels::{PINNED, PROJECT};
use proffer_marathon::status::{Cause, Status};
use serde_json::{Value, json};

use super::cluster::{Cluster, agent};
use super::properties::{control_randomly, disturb};
use super::{app, path};
use crate::*;

/// A service of a Compose project, with the default strategies.
fn db(cmd: &str, instances: u32, mut more: Value) -> Spec {
    more["labels"][PROJECT] = json!("shop");
    more["container"] = json!({"type": "MESOS", "volumes": [{"containerPath": "/data", "hostPath": "/srv/db", "mode": "RW"}]});
    app("/db", cmd, instances, more)
}

pub(super) fn on(host: &str) -> Value {
    json!({"constraints": [["hostname", "IS", host]]})
}

/// It runs on agent 1, which placement alone would not choose again.
fn running() -> Cluster {
    let mut cluster = Cluster::new(3, 4);
    cluster.agent(0).draining = true;
    cluster.deploy(db("v1", 1, json!({})));
    cluster.agent(0).draining = false;
    cluster.cycle();
    assert_eq!(cluster.spread(), [0, 1, 0]);
    cluster
}

#[test]
fn a_service_that_was_stored_without_a_pin_is_pinned_where_it_runs() {
    let mut cluster = running();
    cluster.store.clear();
    cluster.fail_over();
    cluster.cycle();
    cluster.settle();
    assert_eq!(cluster.launched.len(), 1);
    cluster.put([db("v2", 1, json!({}))]);
    assert_eq!(cluster.census(), "v1=1");
    cluster.settle();
    assert_eq!((cluster.census(), cluster.spread()), ("v2=1".into(), vec![0, 1, 0]));
    assert!(cluster.why("/db").message.ends_with("It stays on n1, where it writes to /srv/db."));
}

#[test]
fn it_waits_for_its_agent_until_a_constraint_moves_it() {
    let mut cluster = running();
    cluster.set_unreachable(1, true);
    cluster.wait(3_600_000);
    assert_eq!((cluster.spread(), cluster.why("/db").cause), (vec![0, 1, 0], Cause::AgentUnreachable));
    cluster.masters.remove(AgentId(1));
    cluster.report(&cluster.tasks_of("/db")[0], |it| it.state = State::GoneByOperator);
    assert_eq!(cluster.status("/db"), Status::Waiting);
    assert!(cluster.why("/db").would_help.unwrap().contains("hostname"));

    let mut rejoined = cluster.clone();
    rejoined.masters.join(Agent { host: "n1".into(), ..agent(7, 4, "*") });
    rejoined.cycle();
    assert_eq!(rejoined.spread(), [0, 0, 1]);

    for (more, spread) in [(on("typo"), [0, 0]), (json!({}), [0, 0]), (on("n2"), [0, 1]), (json!({}), [0, 1])]
    {
        cluster.deploy(db("v1", 1, more));
        assert_eq!(cluster.spread(), spread);
    }
}

#[test]
fn a_launch_that_never_started_pins_nothing() {
    let mut cluster = Cluster::new(2, 4);
    cluster.put([db("v1", 1, json!({}))]);
    cluster.report(&cluster.tasks_of("/db")[0], |it| it.state = State::Failed);
    cluster.agent(0).draining = true;
    cluster.wait(10_000);
    assert_eq!(cluster.spread(), [0, 1]);
}

#[test]
fn the_label_restores_rolling_upgrades() {
    let mut cluster = running();
    cluster.put([db("v2", 1, json!({"labels": {PINNED: "false"}}))]);
    assert_eq!(cluster.census(), "v1=1 v2=1");
    cluster.settle();
    assert!(cluster.store.is_empty());
}

/// With even seeds there is at most one instance, which must never leave its agent.
pub(super) fn history(seed: u64) {
    let (mut cluster, id) = (Cluster::with((0..4).map(|id| agent(id, 8, "*")).collect(), seed), path("/db"));
    let (most, mut home) = (if seed.is_multiple_of(2) { 1 } else { 5 }, None);
    for _ in 0..200 {
        let size = (cluster.below(most + 3) as u32).min(most as u32);
        let cmd = cluster.pick(&["v1", "v2", "v3", "sick", "crash"]).unwrap();
        let labels = [json!({}), json!({"PROFFER_CANARY": "1"}), json!({"PROFFER_AUTO_REVERT": "true"})];
        let labels = cluster.pick(&labels);
        match cluster.below(30) {
            0..3 => drop(cluster.put([db(cmd, size, json!({"labels": labels}))])),
            3 => drop(cluster.try_edit(true, |edit| _ = edit.restart(&id)).unwrap()),
            4 => drop(cluster.try_edit(true, |edit| _ = edit.scale(&id, size)).unwrap()),
            5 if size == 0 => drop(cluster.try_edit(true, |edit| _ = edit.remove(&id)).unwrap()),
            6 if size == 0 => tear_down(&mut cluster),
            7 => control_randomly(&mut cluster),
            8..12 => disturb(&mut cluster),
            12 => cluster.wait(5_000),
            13 => cluster.fail_over_at = Some(cluster.events + 1 + cluster.below(8) as u64),
            _ => drop(cluster.step()),
        }
        assert!(cluster.tasks.len() <= most || most > 1, "two writers");
        for task in cluster.tasks.values().filter(|it| most == 1 && it.status.started_ms.is_some()) {
            assert_eq!(*home.get_or_insert(task.status.agent), task.status.agent, "it has left its data");
        }
    }
    for index in 0..4 {
        cluster.agent(index).draining = false;
        cluster.set_unreachable(index, false);
    }
    cluster.deploy(db("next", most as u32, json!({})));
    let spread = cluster.spread();
    cluster.deploy(db("last", most as u32, json!({})));
    assert_eq!((cluster.census(), cluster.spread()), (format!("last={most}"), spread));
}

fn tear_down(cluster: &mut Cluster) {
    let (id, launched) = (path("/db"), cluster.launched.len());
    let size = cluster.desired.tree().get(&id).map(|it| it.spec.instances()).filter(|size| *size > 0);
    let size = size.or_else(|| cluster.desired.size_before_teardown(&id));
    cluster.tasks.values_mut().for_each(|task| task.kill_ordered = true);
    cluster.change(cluster.desired.suspend_all().suspend_all());
    cluster.fail_over();
    cluster.cycle();
    cluster.wait(5_000);
    assert_eq!((cluster.desired.size_before_teardown(&id), cluster.launched.len()), (size, launched));
}
