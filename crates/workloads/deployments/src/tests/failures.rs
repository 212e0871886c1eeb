//! Backoff, unreachable agents, drains and pods.

use proffer_marathon::status::{Cause, Status};
use proffer_marathon::{PathId, parse_pod};
use serde_json::json;

use super::cluster::{Cluster, agent};
use super::{app, path, strategy};
use crate::*;

fn delay_left(cluster: &Cluster) -> Option<u64> {
    queue(&cluster.desired, &cluster.actual, cluster.now).first().map(|queued| queued.delay_left_ms)
}

#[test]
fn backoff_grows_survives_a_failover_and_ends() {
    let mut cluster = Cluster::new(1, 4);
    cluster.deploy(app("/a", "crash", 1, json!({})));
    assert_eq!((delay_left(&cluster), cluster.status("/a")), (Some(1000), Status::Delayed));
    assert!(cluster.why("/a").message.starts_with("Failed on n0: exit code 1. The next launch is at "));
    assert!(cluster.plan.roles.is_empty());
    for failures in 2..=42 {
        cluster.fail_over();
        cluster.cycle();
        cluster.wait(delay_left(&cluster).unwrap());
        assert_eq!(cluster.launched.len(), failures);
        assert_eq!(delay_left(&cluster) == Some(300_000), failures == 42);
        assert_eq!(delay_left(&cluster) == Some(1150), failures == 2);
    }
    let mut twice = cluster.desired.clone();
    twice.record_failure(cluster.desired.last_failure(&path("/a")).unwrap().clone());
    assert!(twice.writes_since(&cluster.desired).is_empty(), "a status that is delivered again counts once");
    cluster.change(cluster.desired.reset_delay(&path("/a")));
    cluster.settle();
    assert_eq!((cluster.launched.len(), delay_left(&cluster)), (43, Some(1000)));
    cluster.deploy(app("/a", "v2", 1, json!({})));
    assert_eq!(cluster.census(), "v2=1");
}

#[test]
fn only_the_services_own_failures_delay_it_and_quiet_resets_the_count() {
    let mut cluster = Cluster::new(1, 4);
    cluster.deploy(app("/a", "v1", 1, json!({})));
    for (state, reason, quiet_ms, delay) in [
        (State::Killed, "killed_by_operator", 0, None),
        (State::Killed, "preempted", 0, None),
        (State::Killed, "evicted", 0, None),
        (State::Dropped, "", 0, None),
        (State::Failed, "agent_draining", 0, None),
        (State::Failed, "host_rebooted", 0, None),
        (State::GoneByOperator, "agent_gone", 0, None),
        (State::Finished, "", 0, Some(1000)),
        (State::Killed, "unhealthy", 0, Some(1150)),
        (State::Failed, "oom", 301_000, Some(1000)),
        (State::Dropped, "launch_failed", 0, Some(1150)),
        (State::Dropped, "unsupported", 301_000, Some(1000)),
    ] {
        cluster.wait(2000 + quiet_ms);
        cluster.report(&cluster.tasks_of("/a")[0], |status| {
            (status.state, status.reason) = (state, reason.into())
        });
        assert_eq!(delay_left(&cluster), delay, "{state:?} {reason}");
    }
}

#[test]
fn an_unreachable_instance_is_replaced_and_then_given_up() {
    let times = json!({"unreachableStrategy": {"inactiveAfterSeconds": 60, "expungeAfterSeconds": 600}});
    for (away_ms, launches, survives) in [(59_000, 1, true), (61_000, 2, true), (601_000, 2, false)] {
        let mut cluster = Cluster::new(2, 4);
        cluster.deploy(app("/a", "v1", 1, times.clone()));
        let first = cluster.tasks_of("/a").remove(0);
        let agent = cluster.tasks[&first].status.agent.0 as usize;
        cluster.set_unreachable(agent, true);
        assert_eq!(
            (cluster.why("/a").cause, cluster.status("/a")),
            (Cause::AgentUnreachable, Status::Waiting)
        );
        cluster.wait(30_000);
        cluster.fail_over();
        cluster.cycle();
        cluster.wait(away_ms - 30_000);
        cluster.set_unreachable(agent, false);
        cluster.settle();
        assert_eq!((cluster.launched.len(), cluster.tasks.len()), (launches, 1));
        assert_eq!(cluster.tasks.contains_key(&first), survives);
    }
}

#[test]
fn a_single_instance_app_never_runs_twice_and_can_be_removed_while_unreachable() {
    let mut more = strategy(0.0, 0.0);
    more["unreachableStrategy"] = json!("disabled");
    let mut cluster = Cluster::new(2, 4);
    cluster.deploy(app("/a", "v1", 1, more.clone()));
    cluster.set_unreachable(cluster.spread().iter().position(|count| *count == 1).unwrap(), true);
    cluster.put([app("/a", "v2", 1, more)]);
    cluster.wait(86_400_000);
    assert_eq!((cluster.census().as_str(), cluster.why("/a").cause), ("v1=1", Cause::AgentUnreachable));
    cluster.try_edit(true, |edit| assert!(edit.remove(&path("/a")))).unwrap();
    assert!(cluster.is_idle() && cluster.tasks.values().all(|task| task.kill_ordered));
}

#[test]
fn a_drain_replaces_first_and_says_so_if_there_is_no_room() {
    let mut cluster = Cluster::new(2, 2);
    cluster.deploy(app("/a", "v1", 4, strategy(0.5, 1.0)));
    cluster.agent(0).draining = true;
    cluster.cycle();
    cluster.wait(600_000);
    let why = cluster.why("/a");
    assert_eq!((cluster.spread(), why.cause, why.missing), (vec![2, 2], Cause::NoAgentFits, 2));
    assert!(
        why.message.contains("2 instances, such as one on n0, are kept running until"),
        "{}",
        why.message
    );
    assert_eq!(cluster.status("/a"), Status::Waiting);
    cluster.masters.join(agent(2, 2, "*"));
    cluster.cycle();
    while cluster.step() {
        assert!(
            cluster.tasks.values().filter(|it| it.status.healthy == Some(true) && !it.kill_ordered).count()
                >= 4
        );
    }
    assert_eq!(cluster.spread(), [0, 2, 2]);
}

fn pod_of_three() -> Cluster {
    let container = |name: &str| {
        json!({"name": name, "resources": {"cpus": 1, "mem": 32}, "exec": {"command": {"shell": "true"}},
               "endpoints": [{"name": name, "hostPort": 0}]})
    };
    let pod = json!({"id": "/p", "containers": [container("a"), container("b"), container("c")]});
    let mut cluster = Cluster::new(2, 3);
    cluster.deploy(parse_pod(&pod, &PathId::root()).unwrap().0.into());
    cluster
}

#[test]
fn a_dropped_member_neither_hides_nor_doubles_a_pods_failure() {
    for reason in ["", "group_not_started", "launch_failed"] {
        let mut cluster = pod_of_three();
        let tasks = cluster.tasks_of("/p");
        cluster.report(&tasks[0], |status| (status.state, status.reason) = (State::Dropped, reason.into()));
        for task in &tasks[1..] {
            cluster.report(task, |status| status.state = State::Failed);
        }
        let blamed = &tasks[usize::from(reason != "launch_failed")];
        assert_eq!(cluster.desired.last_failure(&path("/p")).map(|it| &it.task), Some(blamed), "{reason:?}");
    }
}

#[test]
fn a_pod_outlives_a_finished_member_and_ends_with_a_failed_one() {
    let mut cluster = pod_of_three();
    assert_eq!(cluster.spread(), [3, 0]);
    let tasks = cluster.tasks_of("/p");
    cluster.report(&tasks[0], |status| status.state = State::Finished);
    cluster.fail_over();
    cluster.cycle();
    assert_eq!((cluster.launched.len(), cluster.status("/p")), (3, Status::Running));
    cluster.report(&tasks[1], |status| status.state = State::Failed);
    assert!(cluster.tasks[&tasks[2]].kill_ordered);
    cluster.report(&tasks[2], |status| status.state = State::Failed);
    assert_eq!(delay_left(&cluster), Some(1000), "the pod has failed once");
    cluster.wait(1000);
    assert_eq!((cluster.launched.len(), cluster.tasks.len()), (6, 3));
}

#[test]
fn a_kill_that_failed_is_repeated() {
    let mut cluster = Cluster::new(1, 4);
    cluster.deploy(app("/a", "v1", 1, json!({})));
    cluster.put([app("/a", "v1", 0, json!({}))]);
    let tasks = cluster.tasks_of("/a");
    assert!(plan(&cluster.desired, &cluster.actual, cluster.now).kill.is_empty());
    cluster.actual.retry_kill(&tasks[0].instance);
    assert_eq!(plan(&cluster.desired, &cluster.actual, cluster.now).kill, tasks);
}

#[test]
fn retries_avoid_the_agent_on_which_they_fail() {
    let mut cluster = Cluster::new(3, 4);
    cluster.deploy(app("/a", "picky", 3, json!({})));
    cluster.wait(1000);
    assert_eq!(cluster.launched.len(), 4, "one failure is no reason to move");
    cluster.wait(1200);
    assert_eq!(cluster.launched.len(), 5, "two do not outrank the spread");
    assert!(cluster.why("/a").message.contains("failed on n0 (3 times)"), "{}", cluster.why("/a").message);
    cluster.fail_over();
    cluster.cycle();

    // The offer of that agent arrives alone, and is used only if no other follows.
    let (mut actual, now) = (cluster.actual.clone(), cluster.now + 2000);
    let wanted = plan(&cluster.desired, &actual, now);
    actual.apply(&wanted, now);
    let offer = [Offer {
        role: super::role("services"),
        resources: cluster.agent(0).total.clone(),
        ..Offer::default()
    }];
    assert_eq!([0, 10_000].map(|ms| place(&wanted.wants, &offer, &mut actual, now + ms).len()), [0, 1]);

    cluster.wait(2000);
    assert_eq!((cluster.launched.len(), cluster.spread()[0], cluster.is_idle()), (6, 0, true));
    cluster.wait(3_600_000);
    assert!(!cluster.why("/a").message.contains("failed"));
}

#[test]
fn timers_do_not_wait_for_a_clock_that_was_set_back() {
    let mut cluster = Cluster::new(1, 4);
    cluster.deploy(app("/a", "crash", 1, json!({"labels": {"PROFFER_PROGRESS_DEADLINE": "20s"}})));
    cluster.now -= 3_600_000;
    cluster.fail_over();
    cluster.cycle();
    assert_eq!(cluster.launched.len(), 2);
    cluster.wait(21_000);
    assert_eq!(cluster.why("/a").cause, Cause::Held);
}

#[test]
fn only_a_stateless_instance_is_replaced_before_its_agent_is_unreachable() {
    let directory =
        json!({"container": {"volumes": [{"containerPath": "/data", "hostPath": "/srv/a", "mode": "RW"}]}});
    let stated = json!({"unreachableStrategy": {"inactiveAfterSeconds": 0, "expungeAfterSeconds": 600}});
    for (agents, more, launches) in
        [(2, json!({}), 2), (1, json!({}), 1), (2, strategy(0.0, 0.0), 1), (2, directory, 1), (2, stated, 1)]
    {
        let mut cluster = Cluster::new(agents, 4);
        cluster.deploy(app("/a", "v1", 1, more));
        let first = cluster.tasks_of("/a").remove(0);
        let agent = cluster.tasks[&first].status.agent.0 as usize;
        for launches in [1, launches] {
            cluster.silence(agent);
            cluster.settle();
            let healthy =
                crate::summary(&cluster.desired, &cluster.actual, &path("/a"), cluster.now).unwrap().healthy;
            assert_eq!((cluster.launched.len(), healthy as usize), (launches, launches - 1));
            assert_eq!(cluster.tasks[&first].kill_ordered, launches == 2);
        }
    }
}
