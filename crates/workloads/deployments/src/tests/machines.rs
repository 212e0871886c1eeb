//! Reboots, spreading again, and the end of a drain.

use proffer_cluster::{Defaults, DrainStage};
use proffer_marathon::labels::{PINNED, REBALANCE};
use proffer_marathon::status::{Cause, Status};
use serde_json::{Value, json};

use super::cluster::{Cluster, agent};
use super::properties::disturb;
use super::{app, path, resident, strategy};
use crate::*;

const MINUTE: u64 = 60_000;

fn without_zone(id: u64) -> Agent {
    Agent { attributes: Default::default(), ..agent(id, 16, "*") }
}

/// Six instances run on agent 2, and two others have just returned.
fn crowded(defaults: Defaults, cmd: &str, more: Value) -> Cluster {
    let mut cluster = Cluster::with(vec![without_zone(2)], 1);
    cluster.desired.defaults = defaults;
    cluster.deploy(app("/a", cmd, 6, more));
    cluster.wait(60 * MINUTE);
    (0..2).for_each(|id| cluster.masters.join(without_zone(id)));
    cluster.cycle();
    cluster
}

#[test]
fn a_reboot_is_shown_but_delays_and_avoids_nothing() {
    let mut cluster = Cluster::new(2, 8);
    cluster.deploy(app("/a", "v1", 4, json!({})));
    for _ in 0..3 {
        cluster.reboot(1);
        cluster.settle();
        assert_eq!((cluster.spread(), cluster.desired.delay_until(&path("/a"))), (vec![2, 2], None));
    }
    assert_eq!(cluster.desired.last_failure(&path("/a")).unwrap().message, "host_rebooted");
    cluster.put([app("/a", "v1", 6, json!({}))]);
    cluster.reboot(1);
    assert!(!cluster.desired.is_failing(&path("/a")));
    assert_eq!(cluster.spread(), [3, 3]);
}

#[test]
fn crashes_choose_only_among_equally_spread_agents() {
    let mut cluster = Cluster::new(2, 8);
    cluster.deploy(app("/a", "v1", 2, json!({})));
    for _ in 0..5 {
        let task = cluster.tasks.iter().find(|(_, it)| it.status.agent.0 == 0).unwrap().0.clone();
        cluster.report(&task, |it| it.state = State::Failed);
        cluster.wait(3_000);
        assert_eq!(cluster.spread(), [1, 1]);
    }
    cluster.deploy(app("/a", "v1", 5, json!({})));
    assert_eq!(cluster.spread(), [2, 3]);
}

#[test]
fn instances_spread_again_one_at_a_time_after_ten_steady_minutes() {
    let mut start = crowded(Defaults::V0_6, "v1", json!({"labels": {"ROUTED": "true"}}));
    start.wait(5 * MINUTE);
    start.set_unreachable(1, true);
    start.set_unreachable(1, false);
    start.wait(5 * MINUTE - 1_000);
    assert_eq!(start.spread(), [0, 0, 6]);
    assert!(start.why("/a").message.contains("6 instances share n2. To spread them, one moves to n0 at "));
    let mut cluster = start.clone();
    cluster.wait(2_000);
    assert!(cluster.why("/a").message.contains("one is moving to n0"));
    for spread in [[3, 0, 3], [2, 2, 2], [2, 2, 2]] {
        for _ in 0..280 {
            cluster.wait(1_000);
            assert!(
                cluster.tasks.len() <= 7
                    && cluster.proxy.len() >= 6
                    && cluster.status("/a") == Status::Running
            );
        }
        assert_eq!(cluster.spread(), spread);
        cluster.wait(if spread[1] == 0 { 5 * MINUTE } else { 0 });
    }
    for event in start.events + 1..=cluster.events {
        let mut other = Cluster { fail_over_at: Some(event), ..start.clone() };
        other.wait(600 * MINUTE);
        assert!(
            other.spread() == [2, 2, 2] && other.launched.len() <= 11 && other.store.is_empty(),
            "{event}"
        );
    }
}

#[test]
fn only_stateless_services_that_ask_for_it_move() {
    let directory =
        json!({"container": {"volumes": [{"containerPath": "/d", "hostPath": "/srv/a", "mode": "RW"}]}});
    for (defaults, more, launches) in [
        (Defaults::V0_6, json!({}), 10),
        (Defaults::V0_5, json!({}), 6),
        (Defaults::V0_5, json!({"labels": {REBALANCE: "true"}}), 10),
        (Defaults::V0_6, json!({"labels": {REBALANCE: "false"}}), 6),
        (Defaults::V0_6, json!({"unreachableStrategy": "disabled"}), 6),
        (Defaults::V0_6, json!({"constraints": [["hostname", "CLUSTER"]]}), 6),
        (Defaults::V0_6, json!({"constraints": [["hostname", "UNLIKE", "n0"]]}), 9),
        (Defaults::V0_6, strategy(0.5, 0.0), 6),
        (Defaults::V0_6, directory, 6),
    ] {
        let (mut cluster, mut edited) = (crowded(defaults, "v1", more.clone()), more.clone());
        (cluster.desired.defaults, edited["backoffSeconds"]) = (Defaults::V0_6, json!(2));
        cluster.put([app("/a", "v1", 6, edited)]);
        cluster.wait(600 * MINUTE);
        assert_eq!(cluster.launched.len(), launches, "{defaults:?} {more}");
    }
}

#[test]
fn a_move_that_fails_stops_nothing_and_is_retried_ever_more_rarely() {
    let mut cluster =
        crowded(Defaults::V0_6, "picky", json!({"constraints": [["hostname", "UNLIKE", "n1"]]}));
    let before = cluster.tasks_of("/a");
    cluster.wait(600 * MINUTE);
    assert_eq!(cluster.tasks_of("/a"), before);
    assert!((8..=12).contains(&cluster.launched.len()), "{}", cluster.launched.len());
    assert!(cluster.why("/a").message.contains("A move to n0 was given up"));
}

#[test]
fn a_move_makes_no_room_for_itself_and_gives_up_without_offers() {
    let Cluster { desired, actual, now, .. } = crowded(Defaults::V0_6, "v1", json!({}));
    let desired = plan(&desired, &actual, now + 10 * MINUTE).desired.unwrap();
    let [moving, late] = [10, 11].map(|minutes| plan(&desired, &actual, now + minutes * MINUTE));
    let asked = requests(&moving, &actual);
    assert!(moving.wants.len() == 1 && asked.needs.is_empty() && late.wants.is_empty());
}

#[test]
fn room_is_held_for_a_move_to_full_agents() {
    let mut cluster = crowded(Defaults::V0_6, "v1", json!({}));
    let filler = |instances| app("/b", "v1", instances, json!({"cpus": 16}));
    cluster.deploy(filler(2));
    cluster.wait(11 * MINUTE);
    let asked = requests(&cluster.plan, &cluster.actual);
    let held = Vec::from_iter(asked.queues.values().flatten().flat_map(|it| &it.demand.shapes));
    assert_eq!(
        Vec::from_iter(held.iter().map(|it| (it.count, it.avoid.clone()))),
        [(1, [AgentId(2)].into())]
    );
    assert!(asked.needs.is_empty() && cluster.why("/a").message.contains("waits for room on n0"));
    cluster.deploy(filler(0));
    cluster.wait(5 * MINUTE);
    assert!(cluster.spread() == [2, 2, 2] && requests(&cluster.plan, &cluster.actual).queues.is_empty());
}

/// Once the faults end, the instances become evenly spread, and then stay where they are.
pub(super) fn history(seed: u64) {
    let new = |id| if seed.is_multiple_of(2) { without_zone(id) } else { agent(id, 16, "*") };
    let mut cluster = Cluster::with((0..4).map(new).collect(), seed);
    cluster.desired.defaults = Defaults::V0_6;
    let labels = if seed.is_multiple_of(3) { json!({"ROUTED": "true"}) } else { json!({}) };
    let web = |size: usize| app("/a", "v1", 2 + size as u32, json!({"labels": labels}));
    cluster.deploy(web(4));
    for _ in 0..120 {
        let (index, size) = (cluster.below(4), cluster.below(8));
        match cluster.below(20) {
            0 => drop(cluster.put([web(size)])),
            1..4 => disturb(&mut cluster),
            4 => cluster.set_unreachable(index, true),
            5..8 => cluster.reboot(index),
            8..15 => {
                cluster.settle();
                cluster.now = cluster.plan.wake_ms.unwrap_or(cluster.now);
                cluster.cycle();
            }
            _ => drop(cluster.step()),
        }
    }
    for index in 0..4 {
        cluster.agent(index).draining = false;
        cluster.set_unreachable(index, false);
    }
    cluster.cycle();
    cluster.wait(400 * MINUTE);
    let (spread, launched) = (cluster.spread(), cluster.launched.len());
    assert!(spread.iter().all(|a| spread.iter().all(|b| a.abs_diff(*b) <= 1)), "property 9: {spread:?}");
    cluster.fail_over();
    cluster.cycle();
    cluster.wait(400 * MINUTE);
    assert_eq!(cluster.launched.len(), launched, "property 9");
}

fn volume() -> Value {
    json!({"container": {"volumes": [{"containerPath": "data", "persistent": {"size": 1}}]}})
}

fn drain(cluster: &mut Cluster, index: usize, stage: DrainStage) {
    (cluster.agent(index).draining, cluster.agent(index).drain_stage) = (true, stage);
    cluster.cycle();
}

#[test]
fn a_drain_stops_what_nothing_can_replace_last() {
    let mut cluster = resident::cluster(1, 8, 1);
    let pinned = json!({"labels": {PINNED: "true"}, "dependencies": ["/db"],
        "container": {"volumes": [{"containerPath": "/d", "hostPath": "/srv/a", "mode": "RW"}]}});
    let bound = json!({"constraints": [["hostname", "IS", "n0"]], "dependencies": ["/pinned"]});
    let all = [("db", volume()), ("pinned", pinned), ("bound", bound), ("web", json!({}))];
    cluster.put(all.map(|(name, more)| app(&format!("/{name}"), name, 1, more)));
    cluster.settle();
    cluster.masters.join(Agent { closed: true, ..agent(1, 8, "*") });
    for (stage, spread) in [(DrainStage::Services, [4, 0]), (DrainStage::Others, [3, 1])] {
        drain(&mut cluster, 0, stage);
        cluster.wait(MINUTE);
        assert_eq!(cluster.spread(), spread);
        cluster.agent(1).closed = false;
    }
    assert!(cluster.why("/db").message.contains("once the other tasks have left"));
    drain(&mut cluster, 0, DrainStage::Services);
    let mut seen = Vec::from_iter(std::iter::from_fn(|| cluster.step().then(|| cluster.census())));
    seen.dedup();
    assert_eq!(seen, ["bound=1 db=1 pinned=1 web=1", "db=1 pinned=1 web=1", "db=1 web=1", "web=1"]);
    cluster.agent(0).draining = false;
    cluster.cycle();
    assert_eq!(cluster.spread(), [3, 1]);
}

#[test]
fn a_drain_replaces_the_instances_of_a_role_at_its_limit_one_by_one() {
    let mut cluster = Cluster { limit: 4, ..Cluster::new(2, 8) };
    cluster.deploy(app("/a", "v1", 4, json!({})));
    let limit = Obstacle { cause: Cause::Limit, message: String::new(), help: None };
    cluster.actual.obstacles = std::sync::Arc::new([(path("/a"), limit)].into());
    drain(&mut cluster, 0, DrainStage::Services);
    cluster.wait(MINUTE - 1_000);
    assert_eq!(cluster.spread(), [2, 2]);
    for _ in 0..200 {
        cluster.now += 1_000;
        cluster.cycle();
        cluster.step();
        assert!(
            cluster.tasks.values().filter(|it| it.status.state == State::Running && !it.kill_ordered).count()
                >= 3
        );
    }
    assert_eq!(cluster.spread(), [0, 4]);
}

#[test]
fn a_second_drain_waits_for_the_replica_that_the_first_has_stopped() {
    let mut cluster = resident::cluster(2, 8, 1);
    cluster.deploy(app("/db", "db", 2, volume()));
    (cluster.agent(1).draining, cluster.agent(1).drain_stage) = (true, DrainStage::Services);
    drain(&mut cluster, 0, DrainStage::Services);
    cluster.fail_over();
    cluster.wait(MINUTE);
    assert_eq!(cluster.spread(), [0, 1]);
    assert!(cluster.why("/db").message.contains("once the other replicas serve"));
    cluster.agent(0).draining = false;
    cluster.cycle();
    cluster.settle();
    assert_eq!(cluster.spread(), [1, 0]);
}

#[test]
fn the_instances_of_a_dead_machine_do_not_keep_the_others_from_spreading() {
    let mut cluster = Cluster::with(vec![without_zone(0), without_zone(1)], 1);
    cluster.desired.defaults = Defaults::V0_6;
    cluster.deploy(app("/a", "v1", 4, json!({})));
    cluster.set_unreachable(0, true);
    cluster.wait(MINUTE);
    cluster.masters.join(without_zone(2));
    cluster.cycle();
    cluster.wait(15 * MINUTE);
    assert_eq!(cluster.spread()[1..], [2, 2]);
}

#[test]
fn a_possible_second_copy_of_a_service_that_stops_first_is_named() {
    for (more, is_named) in [(strategy(0.0, 0.0), true), (json!({}), false)] {
        let mut cluster = Cluster::new(2, 8);
        cluster.deploy(app("/a", "v1", 1, more));
        let agent = cluster.tasks.values().next().unwrap().status.agent.0 as usize;
        cluster.set_unreachable(agent, true);
        cluster.wait(MINUTE);
        assert_eq!(cluster.launched.len(), 2);
        let message = cluster.why("/a").message;
        assert_eq!(message.contains(&format!("on n{agent} may still run")), is_named, "{message}");
        cluster.set_unreachable(agent, false);
        cluster.wait(MINUTE);
        assert_eq!(cluster.why("/a").message, "It is at its target.");
    }
}
