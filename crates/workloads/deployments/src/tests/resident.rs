//! Services with persistent volumes.

use proffer_cluster::quantities;
use proffer_cluster::testing::unreserved;
use proffer_marathon::status::{Cause, Status};
use proffer_marathon::{PathId, Spec, parse_pod};
use serde_json::{Value, json};

use super::cluster::{Cluster, agent};
use super::{app, path, strategy};
use crate::*;

fn db(cmd: &str, instances: u32, mut more: Value) -> Spec {
    more["portDefinitions"] = json!([{}, {}]);
    if more["container"].is_null() {
        more["container"] = json!({"volumes": [{"containerPath": "data", "persistent": {"size": 100}}]});
    }
    app("/db", cmd, instances, more)
}

pub(super) fn cluster(agents: u64, cpus: u64, seed: u64) -> Cluster {
    let with_disk = |id| {
        let mut agent = agent(id, cpus, "*");
        agent
            .total
            .values_mut()
            .for_each(|amounts| *amounts = amounts.saturating_add(&quantities([0, 0, 1 << 32, 0])));
        agent
    };
    Cluster::with((0..agents).map(with_disk).collect(), seed)
}

fn running(instances: u32) -> Cluster {
    let mut cluster = cluster(3, 4, 1);
    cluster.deploy(db("v1", instances, json!({})));
    cluster
}

fn task(cluster: &Cluster, number: u16) -> TaskId {
    cluster.tasks.keys().find(|task| task.instance.number() == Some(number)).unwrap().clone()
}

fn fail(cluster: &mut Cluster, number: u16) {
    cluster.report(&task(cluster, number), |status| status.state = State::Failed);
}

fn scale(cluster: &mut Cluster, instances: u32) {
    cluster.try_edit(true, |edit| _ = edit.scale(&path("/db"), instances)).unwrap();
    cluster.settle();
}

#[test]
fn an_upgrade_stops_one_and_starts_it_again_in_place() {
    let mut cluster = cluster(3, 4, 1);
    cluster.deploy(db("v1", 3, strategy(1.0, 0.0)));
    let seats = cluster.seats();
    cluster.put([db("v2", 3, strategy(1.0, 0.0))]);
    let killed = cluster.tasks.values().filter(|record| record.kill_ordered).count();
    assert_eq!((killed, cluster.census()), (1, "v1=3".into()), "SV-6");
    cluster.settle();
    assert_eq!(
        (cluster.census(), cluster.seats(), cluster.masters.created),
        ("v2=3".into(), seats, 3),
        "SV-6"
    );
}

#[test]
fn a_resize_keeps_agents_ports_and_volumes() {
    let start = running(3);
    let run = |fail_over_at| {
        let mut cluster = Cluster { fail_over_at, ..start.clone() };
        for (cmd, cpus, mem) in [("big", 3, 256), ("small", 2, 64)] {
            cluster.deploy(db(cmd, 3, json!({"cpus": cpus, "mem": mem})));
            let state = (cluster.census(), cluster.seats(), cluster.masters.created);
            assert_eq!(state, (format!("{cmd}=3"), start.seats(), 3), "{fail_over_at:?}");
            let mut reserved = cluster.masters.reserved.values().map(|pools| &pools[&super::role("*")]);
            assert!(reserved.all(|it| it.scalar_array()[..2] == [cpus * 1_000, mem << 20]));
        }
        cluster.events
    };
    (start.events + 1..=run(None)).for_each(|event| _ = run(Some(event)));
}

#[test]
fn an_instance_keeps_running_until_its_agent_has_room_to_grow() {
    let mut cluster = cluster(1, 4, 1);
    cluster.deploy(db("v1", 2, strategy(0.0, 0.0)));
    cluster.deploy(app("/other", "other", 1, json!({})));
    let mut larger = strategy(0.0, 0.0);
    larger["cpus"] = json!(2);
    // The one free CPU is enough for either instance, but not for both.
    cluster.deploy(db("v2", 2, larger));
    assert_eq!(cluster.census(), "other=1 v1=1 v2=1");
    let why = cluster.why("/db");
    assert!(why.cause == Cause::Volume && why.message.contains("keeps its old size: n0"), "{why:?}");
    cluster.deploy(app("/other", "other", 0, json!({})));
    assert_eq!((cluster.census(), cluster.masters.created), ("v2=2".into(), 2));
}

#[test]
fn a_rollback_restarts_an_instance_that_failed_before_it_could_grow() {
    let mut cluster = running(1);
    let seats = cluster.seats();
    cluster.deploy(db("v2", 1, json!({"cpus": 5})));
    fail(&mut cluster, 0);
    cluster.wait(1 << 30);
    assert_eq!((cluster.census(), cluster.masters.reserved.len()), (String::new(), 1));
    cluster.deploy(db("v1", 1, json!({})));
    assert_eq!((cluster.census(), cluster.seats(), cluster.masters.created), ("v1=1".into(), seats, 1));
}

#[test]
fn instances_without_volumes_take_the_lowest_free_number() {
    let mut cluster = cluster(2, 4, 1);
    let numbers = |cluster: &Cluster| {
        Vec::from_iter(
            cluster.tasks.keys().filter_map(|task| proffer_marathon::instance_number(task.instance.uuid)),
        )
    };
    cluster.deploy(app("/web", "v1", 3, json!({})));
    assert_eq!(numbers(&cluster), [1, 2, 3]);
    let second = cluster.tasks.keys().nth(1).unwrap().clone();
    cluster.report(&second, |status| status.state = State::Failed);
    cluster.wait(5_000);
    assert!(numbers(&cluster) == [1, 2, 3] && !cluster.tasks.contains_key(&second));
}

#[test]
fn nobody_takes_the_place_of_a_failed_instance() {
    let mut cluster = cluster(1, 2, 1);
    cluster.deploy(db("v1", 1, json!({})));
    cluster.deploy(app("/greedy", "greedy", 2, json!({})));
    let seats = cluster.seats();
    fail(&mut cluster, 0);
    assert_eq!(cluster.why("/db").cause, Cause::Backoff);
    cluster.wait(5_000);
    assert_eq!((cluster.census(), cluster.seats()), ("greedy=1 v1=1".into(), seats));

    scale(&mut cluster, 0);
    assert_eq!((cluster.census(), cluster.volume_states("/db")), ("greedy=2".into(), "0 DETACHED".into()));
    scale(&mut cluster, 1);
    let why = cluster.why("/db");
    assert!(
        why.message.starts_with("Instance 0 does not fit on n0, which has its volumes (cpus:"),
        "{why:?}"
    );
}

#[test]
fn scaling_down_and_removal_keep_only_the_volumes() {
    let mut cluster = running(3);
    let homes = |cluster: &Cluster| Vec::from_iter(cluster.seats().into_values().map(|seat| seat.0));
    let before = homes(&cluster);
    scale(&mut cluster, 1);
    assert_eq!(cluster.volume_states("/db"), "0 ATTACHED, 1 DETACHED, 2 DETACHED");
    assert_eq!(cluster.masters.reserved.len(), 1);
    cluster.try_edit(true, |edit| _ = edit.remove(&path("/db"))).unwrap();
    cluster.wait(1 << 40);
    assert!(cluster.is_idle() && cluster.masters.reserved.is_empty() && cluster.plan.roles.is_empty());
    assert_eq!(cluster.volume_states("/db"), "0 DETACHED, 1 DETACHED, 2 DETACHED");
    // Constraints apply only to instances without volumes.
    cluster.deploy(db("v2", 3, json!({"cpus": 2, "constraints": [["hostname", "IS", "n0"]]})));
    assert_eq!((homes(&cluster), cluster.masters.created), (before, 3));
}

#[test]
fn a_detached_instance_does_not_replace_a_failed_one() {
    let mut cluster = running(3);
    let first = task(&cluster, 0).instance;
    cluster.named.insert(first.clone());
    cluster.change(cluster.desired.kill_and_scale(&[first], &cluster.request(false)).unwrap().0);
    cluster.settle();
    fail(&mut cluster, 2);
    cluster.fail_over();
    cluster.cycle();
    cluster.wait(5_000);
    assert_eq!(cluster.volume_states("/db"), "0 DETACHED, 1 ATTACHED, 2 ATTACHED");
    assert_eq!(Vec::from_iter(cluster.seats().into_keys()), [1, 2]);
}

#[test]
fn an_unusable_volume_is_waited_for() {
    for (state, command) in [
        (VolumeState::Unclaimed, "`proffer volume adopt services/db.0.data`"),
        (VolumeState::Missing, "`proffer service wipe /db 0`"),
        (VolumeState::Lost, "`proffer volume restore services/db.0.data FILE`"),
    ] {
        let mut cluster = running(1);
        cluster.masters.volumes.get_mut("services/db.0.data").unwrap().state = state;
        fail(&mut cluster, 0);
        cluster.wait(1 << 40);
        let why = cluster.why("/db");
        assert_eq!(
            (cluster.census(), why.cause, cluster.status("/db")),
            (String::new(), Cause::Volume, Status::Waiting)
        );
        assert!(why.would_help.unwrap().contains(command) && cluster.plan.roles.is_empty());
        assert_eq!(cluster.clone().wipe("/db", 0).is_ok(), state == VolumeState::Missing);
        cluster.masters.volumes.get_mut("services/db.0.data").unwrap().state = VolumeState::Ready;
        cluster.cycle();
        assert_eq!((cluster.census(), cluster.masters.created), ("v1=1".into(), 1));
    }
}

#[test]
fn an_instance_leaves_its_agent_only_by_a_wipe() {
    let mut cluster = running(1);
    let home = cluster.seats()[&0].0.0 as usize;
    cluster.agent(home).draining = true;
    cluster.cycle();
    cluster.settle();
    assert_eq!(cluster.launched.len(), 1);
    fail(&mut cluster, 0);
    cluster.set_unreachable(home, true);
    cluster.wait(1 << 40);
    assert_eq!((cluster.census(), cluster.why("/db").cause), (String::new(), Cause::AgentUnreachable));

    cluster.wipe("/db", 0).unwrap();
    cluster.settle();
    assert_eq!(cluster.volume_states("/db"), "0 WIPING, 1 ATTACHED");
    cluster.agent(home).draining = false;
    cluster.set_unreachable(home, false);
    cluster.settle();
    assert_eq!((cluster.volume_states("/db"), cluster.masters.reserved.len()), ("1 ATTACHED".into(), 1));
}

#[test]
fn new_volumes_need_room_on_the_right_disk() {
    let mut cluster = cluster(2, 4, 1);
    let disk = |mib: u64| unreserved(quantities([0, 0, mib << 20, 0]));
    cluster.agent(0).storage.disks = [("hdd".into(), disk(900)), ("ssd0".into(), disk(150))].into();
    let volume = |path| json!({"containerPath": path, "persistent": {"size": 100, "type": "path", "constraints": [["path", "LIKE", "ssd.*"]]}});
    cluster.deploy(db("v1", 1, json!({"container": {"volumes": [volume("a"), volume("b")]}})));
    assert_eq!(cluster.why("/db").agents[0].short, ["volume b: no 100 MiB free on a matching extra disk"]);
    cluster.agent(0).storage.disks.insert("ssd1".into(), disk(100));
    cluster.cycle();
    assert_eq!((cluster.spread(), cluster.masters.created), (vec![1, 0], 2));
}

#[test]
fn group_by_counts_only_agents_with_the_disk() {
    let mut cluster = cluster(3, 8, 1);
    for index in [0, 2] {
        cluster.agent(index).storage.disks =
            [("ssd".into(), unreserved(quantities([0, 0, 200 << 20, 0])))].into();
    }
    let volume = json!({"containerPath": "a", "persistent": {"size": 100, "type": "path"}});
    let more = json!({"container": {"volumes": [volume]}, "constraints": [["hostname", "GROUP_BY"]]});
    cluster.deploy(db("v1", 4, more));
    assert_eq!(cluster.spread(), [2, 0, 2]);
}

#[test]
fn the_containers_of_a_pod_keep_their_ports() {
    let container = |name: &str| {
        json!({"name": name, "exec": {"command": {"shell": "x"}}, "resources": {"cpus": 0.1},
            "endpoints": [{"name": name}], "volumeMounts": [{"name": "v", "mountPath": "v"}]})
    };
    let pod = json!({"id": "db", "volumes": [{"name": "v", "persistent": {"size": 1}}], "containers": (["c", "b", "a"].map(container))});
    let mut cluster = cluster(2, 4, 1);
    cluster.deploy(parse_pod(&pod, &PathId::root()).unwrap().0.into());
    let seats = cluster.seats();
    fail(&mut cluster, 0);
    cluster.wait(5_000);
    assert_eq!((cluster.launched.len(), cluster.seats()), (6, seats));
}

#[test]
fn a_failover_at_any_event_changes_nothing() {
    let start = running(3);
    let run = |fail_over_at| {
        let mut cluster = Cluster { fail_over_at, ..start.clone() };
        cluster.deploy(db("v2", 4, json!({})));
        let upgraded = cluster.seats();
        assert!(start.seats().iter().all(|(number, seat)| upgraded[number] == *seat), "{fail_over_at:?}");
        scale(&mut cluster, 2);
        cluster.wipe("/db", 0).unwrap();
        cluster.wipe("/db", 2).unwrap();
        cluster.settle();
        scale(&mut cluster, 3);
        assert_eq!(cluster.volume_states("/db"), "0 ATTACHED, 1 ATTACHED, 3 ATTACHED", "{fail_over_at:?}");
        let counts = (cluster.launched.len(), cluster.masters.created, cluster.masters.reserved.len());
        assert_eq!(counts, (9, 5, 3), "{fail_over_at:?}");
        cluster.events
    };
    (start.events + 1..=run(None)).for_each(|event| _ = run(Some(event)));
}

/// The model cluster checks what must never happen. This checks that nothing is left over or stuck.
pub(super) fn history(seed: u64) {
    let mut cluster = cluster(3, 3 + seed % 4, seed);
    for _ in 0..150 {
        let (size, agent, on) = (cluster.below(5) as u32, cluster.below(3), cluster.below(3) == 0);
        let running = cluster.tasks.iter().filter(|(_, record)| record.status.state == State::Running);
        let running: Vec<TaskId> = running.map(|(id, _)| id.clone()).collect();
        let deployment = cluster.desired.deployments().next().map(|it| it.id.clone());
        match (cluster.below(30), cluster.pick(&running), deployment) {
            (0..3, ..) => {
                let cmd = cluster.pick(&["v1", "v2", "v3", "sick", "crash"]).unwrap();
                let mut more = strategy(cluster.pick(&[0.0, 0.5, 1.0]).unwrap(), 0.0);
                more["labels"] =
                    if on { json!({"PROFFER_AUTO_REVERT": "true", "ROUTED": "true"}) } else { json!({}) };
                (more["cpus"], more["mem"]) = (json!(1 + agent), json!(64 << size.min(2)));
                cluster.put([db(cmd, size, more)]);
            }
            (3, ..) => drop(cluster.try_edit(true, |edit| _ = edit.scale(&path("/db"), size))),
            (4, ..) => drop(cluster.try_edit(true, |edit| _ = edit.remove(&path("/db")))),
            (5, ..) => drop(cluster.put([app("/other", "other", size, json!({}))])),
            (6, ..) => drop(cluster.wipe("/db", size as u16)),
            (7, Some(task), _) => cluster.report(&task, |status| status.state = State::Failed),
            (8, Some(task), _) => {
                cluster.named.insert(task.instance.clone());
                cluster.change(
                    cluster.desired.kill_and_scale(&[task.instance], &cluster.request(true)).unwrap().0,
                );
            }
            (9, _, Some(id)) if on => cluster.change(cluster.desired.pause(&id).unwrap()),
            (9, _, Some(id)) => cluster.change(cluster.desired.stop_deployment(&id).unwrap()),
            (10, ..) => cluster.set_unreachable(agent, on),
            (11, ..) => cluster.agent(agent).draining = on,
            (12, ..) => cluster.wait(u64::from(size) * 200_000),
            (13, ..) => cluster.fail_over_at = Some(cluster.events + 1 + u64::from(size)),
            (14 | 15, ..) => {
                let state = cluster.pick(&[VolumeState::Unclaimed, VolumeState::Missing, VolumeState::Ready]);
                let claims = &mut cluster.masters;
                let mut kept = claims.volumes.values_mut().filter(|it| !cluster.wiped.contains(&it.uid));
                kept.nth(agent).into_iter().for_each(|volume| volume.state = state.unwrap());
            }
            _ => drop(cluster.step()),
        }
        cluster.cycle();
    }
    let kept = cluster.masters.volumes.values_mut().filter(|it| it.state != VolumeState::Destroying);
    kept.for_each(|volume| volume.state = VolumeState::Ready);
    for index in 0..3 {
        cluster.agent(index).draining = false;
        cluster.agent(index).total = self::cluster(1, 40, 1).agent(0).total.clone();
        cluster.set_unreachable(index, false);
    }
    cluster.put([db("last", 3, json!({})), app("/other", "other", 0, json!({}))]);
    cluster.wait(1_000_000);
    let claims = &cluster.masters;
    assert_eq!((cluster.census(), claims.reserved.len()), ("last=3".into(), 3));
    assert_eq!(
        (claims.volumes.len() + cluster.wiped.len()) as u64,
        claims.created,
        "exactly the wiped ones are gone"
    );
}

#[test]
fn a_service_that_is_added_while_its_old_volume_is_destroyed_keeps_its_number() {
    let mut cluster = running(1);
    cluster.try_edit(true, |edit| _ = edit.remove(&path("/db"))).unwrap();
    cluster.wait(1 << 40);
    cluster.masters.volumes.get_mut("services/db.0.data").unwrap().state = VolumeState::Destroying;
    cluster.cycle();
    cluster.deploy(db("v2", 1, json!({})));
    assert_eq!((cluster.volume_states("/db"), cluster.masters.created), ("0 ATTACHED".into(), 2));
}
