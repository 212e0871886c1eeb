//! Crashes of pods and of the engine, broken releases and lost agents.

use std::collections::BTreeSet;

use serde_json::json;

use super::cluster::Cluster;
use super::lifecycle::three_brokers;
use super::{LOG, WEB};
use crate::plan::Verb;
use crate::plan::records::{PodState, State, Status};

/// Runs `story` once for each of its events, with the engine killed there. The outcome must always be the same.
fn with_every_kill<T: PartialEq + std::fmt::Debug>(
    start: fn() -> Cluster,
    story: impl Fn(&mut Cluster) -> T,
) {
    let start = start();
    let mut cluster = start.clone();
    let (first, expected) = (cluster.events, story(&mut cluster));
    assert!(cluster.events > first + 10);
    for event in first..cluster.events {
        let mut cluster = start.clone();
        cluster.kill_at = Some(event);
        assert_eq!(story(&mut cluster), expected, "killed at {event}");
    }
}

#[test]
fn an_install_ends_the_same_wherever_the_engine_is_killed() {
    with_every_kill(
        || Cluster::new(3),
        |cluster| {
            cluster.install(LOG, json!({"controllers": 2, "brokers": 2}));
            let hooks = BTreeSet::from_iter(cluster.log.iter().filter(|it| it.starts_with("raise")).cloned());
            let detail = cluster.detail();
            assert!(detail.summary.settled);
            (detail.context, hooks, cluster.took(&["create", "reserve", "launch", "kill"]))
        },
    );
}

#[test]
fn an_install_ends_on_the_same_volumes_and_ports_wherever_its_pods_crash() {
    let outcome = |crash_at| {
        let mut cluster = Cluster::new(2);
        cluster.crash_at = crash_at;
        let detail = cluster.install(LOG, json!({"controllers": 2, "brokers": 2})).detail();
        assert!(detail.summary.settled && detail.pods.iter().any(|pod| pod.leads), "{crash_at:?}");
        (cluster.events, (detail.endpoints, cluster.took(&["create", "reserve", "kill"])))
    };
    let (events, expected) = outcome(None);
    for crash_at in (0..events).flat_map(|event| [(event, "controller"), (event, "broker")]) {
        assert_eq!(outcome(Some(crash_at)).1, expected, "{crash_at:?}");
    }
}

#[test]
fn a_broken_update_stops_at_the_first_pod_and_rolls_back_wherever_the_engine_is_killed() {
    with_every_kill(three_brokers, |cluster| {
        cluster.update(json!({"flavor": "stuck"}));
        let waiting = cluster.detail().summary.waiting;
        assert_eq!(waiting.unwrap(), "broker-0: its readiness check does not pass yet");
        assert_eq!(cluster.pod("broker-1").waiting.unwrap(), "its update waits for broker-0");
        cluster.change(|it| it.rollback(0).unwrap());
        assert_eq!(cluster.took(&["launch"]), ["launch broker-0"; 2]);
        assert_eq!((cluster.fewest_ready, cluster.detail().summary.settled), (2, true));
        cluster.detail().options
    });
}

#[test]
fn scaling_down_and_uninstalling_leave_nothing_wherever_the_engine_is_killed() {
    with_every_kill(three_brokers, |cluster| {
        cluster.update(json!({"brokers": 2}));
        let mut log = cluster.took(&["empty", "kill", "unregister"]);
        log.dedup();
        cluster.change(|it| it.uninstall(true, 0));
        assert!(
            cluster.stored.is_none()
                && cluster.listed().agents().all(|agent| agent.unreserved() == Cluster::total())
        );
        log
    });
}

#[test]
fn a_pod_that_crashes_during_a_broken_update_keeps_its_old_release() {
    let mut cluster = three_brokers();
    cluster.update(json!({"flavor": "crashing"}));
    assert_eq!(cluster.detail().summary.status, Status::Delayed);
    let launches = cluster.took(&["launch"]).len();
    assert!((5..15).contains(&launches), "{launches} launches in two minutes");
    assert!(cluster.pod("broker-0").waiting.unwrap().ends_with("exited with code 1"));
    cluster.crash("broker-2").run();
    assert_eq!(cluster.task("broker-2").1.spec.argv, ["broker", "good"]);
    cluster.update(json!({"flavor": "better"}));
    assert!(cluster.detail().summary.settled);
    cluster.change(|it| it.rollback(0).unwrap());
    assert_eq!(cluster.detail().options["flavor"], "good", "the broken release is skipped");
}

#[test]
fn a_program_without_a_check_that_exits_at_once_stops_the_update() {
    let mut cluster = Cluster::new(2);
    cluster.install(WEB, json!({})).update(json!({"flavor": "crashing"}));
    assert_eq!(cluster.took(&["kill"]), ["kill web-0"]);
}

#[test]
fn a_new_leader_is_chosen_only_once_the_old_one_has_ended() {
    let mut cluster = Cluster::new(2);
    cluster.install(LOG, json!({"controllers": 2})).log.clear();
    let agent = cluster.task("controller-0").1.agent;
    cluster.disconnect(agent, true);
    assert_eq!((cluster.pod("controller-0").state, cluster.log.len()), (PodState::Unreachable, 0));
    cluster.remove_agent(agent);
    assert_eq!(cluster.log, ["lead controller-1"]);
    assert!(cluster.pod("controller-1").leads);
}

#[test]
fn a_lost_volume_is_never_replaced_by_an_empty_one_unless_that_is_asked_for() {
    let mut cluster = three_brokers();
    let agent = cluster.task("broker-2").1.agent;
    cluster.remove_agent(agent);
    assert_eq!((cluster.took(&["create"]).len(), cluster.detail().summary.status), (0, Status::Waiting));
    assert!(cluster.pod("broker-2").waiting.unwrap().contains("services/log/broker-2 is gone"));

    // Restored from a backup on another agent.
    let other = cluster.task("broker-1").1.agent;
    cluster.put_volume("services/log/broker-2", other, 100 << 20);
    assert_eq!(cluster.run().task("broker-2").1.agent, other);

    cluster.crash("broker-2").masters.volumes.remove("services/log/broker-2");
    assert!(cluster.run().pod("broker-2").waiting.unwrap().contains("no longer exists"));
    cluster.order("broker-2", Verb::Replace { delete_data: false });
    assert_eq!(cluster.took(&["create"]), ["create services/log/broker-2.1"]);

    let mut cluster = Cluster::new(2);
    cluster.install(&format!("{WEB}volume = {{ path = 'data', size = 1 }}\nauto_replace = true"), json!({}));
    let agent = cluster.task("web-0").1.agent;
    assert_eq!(cluster.disconnect(agent, true).masters.volumes.len(), 2);
    assert_eq!(cluster.remove_agent(agent).pod("web-0").volume.unwrap(), "services/log/web-0.1");
}

#[test]
fn a_stateless_pod_leaves_an_agent_that_stays_away() {
    let mut cluster = Cluster::new(2);
    let agent = cluster.install(WEB, json!({})).task("web-0").1.agent;
    let since = cluster.now;
    cluster.disconnect(agent, true);
    assert!(cluster.now >= since + 60_000 && cluster.task("web-0").1.agent != agent);
    assert_eq!((cluster.detail().summary.status, cluster.tasks.len()), (Status::Running, 3));
    cluster.disconnect(agent, false);
    assert_eq!((cluster.tasks.len(), &cluster.listed().agents[&agent].unreserved()), (2, &Cluster::total()));
}

#[test]
fn an_uninstall_waits_for_an_agent_that_is_away_and_says_so() {
    let mut cluster = three_brokers();
    let agent = cluster.task("broker-2").1.agent;
    cluster.disconnect(agent, true).change(|it| it.uninstall(true, 0));
    let detail = cluster.detail();
    assert_eq!((detail.summary.state, cluster.tasks.len()), (State::Uninstalling, 1));
    assert_eq!(Vec::from_iter(detail.left.iter().map(|it| &it.kind)), ["task", "reservation", "volume"]);
    assert!(detail.summary.waiting.unwrap().contains(&format!("until the agent n{} returns", agent.0)));
    assert!(cluster.disconnect(agent, false).stored.is_none());
}
