//! Retries, arrays, dependencies and gangs.

use std::collections::BTreeSet;

use proffer_types::{Role, TaskState};
use serde_json::json;

use super::{World, agent, job, port_ranges, quantities, unreserved};
use crate::limits;
use crate::status::Status;

fn started(agents: u64, command: &str, more: &serde_json::Value) -> World {
    let mut world = World::new(agents);
    world.define(&job("a", command, more)).unwrap();
    world.start("a");
    world.settle();
    world
}

#[test]
fn retries_back_off_until_the_deadline() {
    let mut world =
        started(1, "0 1", &json!({"restart": {"policy": "ON_FAILURE", "activeDeadlineSeconds": 10}}));
    assert_eq!(world.report("a", |report, entry| report.explain(entry)).runs[0].cause, "backoff");
    world.run_for(60);
    assert_eq!((world.starts(), world.runs("a").runs[0].status), (vec![0, 1, 3, 7, 15], Status::Failed));
}

#[test]
fn only_failures_of_the_command_use_up_retries() {
    for (labels, attempts) in [(json!({}), 2), (json!({"PROFFER_RETRIES": "0"}), 3)] {
        let mut world = started(1, "5", &json!({"labels": labels}));
        world.end(&world.alive()[0], TaskState::Dropped);
        world.run_for(1);
        world.end(&world.alive()[0], TaskState::Killed).set_preempted(&Role::new("eng").unwrap());
        world.run_for(10);
        let run = &world.runs("a").runs[0];
        assert_eq!(
            (world.started.len(), run.status == Status::Success),
            (attempts, attempts == 3),
            "{run:?}"
        );
    }
}

#[test]
fn an_unreachable_task_is_not_replaced() {
    let mut world = started(2, "500", &json!({"labels": {"PROFFER_RETRIES": "5"}}));
    world.end(&world.alive()[0], TaskState::Unreachable);
    world.fail_over();
    world.run_for(100);
    assert_eq!(world.report("a", |report, entry| report.explain(entry)).runs[0].cause, "unreachable");
    assert_eq!(world.started.len(), 1);
}

#[test]
fn a_failed_index_does_not_stop_the_others() {
    let labels = json!({"PROFFER_ARRAY": "10", "PROFFER_PARALLELISM": "3", "PROFFER_RETRIES": "1"});
    let mut world = started(8, "2 4", &json!({"labels": labels}));
    assert_eq!(Vec::from_iter(world.alive().iter().map(|name| name.index)), [1, 2, 3]);
    for _ in 0..20 {
        world.run_for(1);
        assert!(world.alive().len() <= 3);
    }
    let run = &world.runs("a").runs[0];
    assert_eq!((world.started.len(), run.status, run.succeeded), (11, Status::Failed, 9));
    assert_eq!(run.message.as_deref(), Some("index 4 failed: exit code 1"));
}

#[test]
fn a_long_array_and_a_long_history_stay_small() {
    let mut world = started(50, "0", &json!({"labels": {"PROFFER_ARRAY": "2000"}}));
    assert_eq!(world.runs("a").runs[0].succeeded, 2_000);
    assert!(world.store["a"].values().map(Vec::len).sum::<usize>() < 64 << 10);
    world.define(&job("a", "0", &json!({}))).unwrap();
    for _ in 0..120 {
        world.start("a");
        world.run_for(1);
    }
    assert_eq!(world.store["a"].len(), limits::HISTORY + 2);
}

#[test]
fn a_child_runs_once_all_parents_have_a_new_success() {
    let mut world = World::new(3);
    for (id, parents) in [("a", json!([])), ("b", json!([])), ("c", json!([{"id": "a"}, {"id": "b"}]))] {
        world.define(&job(id, "1", &json!({"dependencies": parents}))).unwrap();
    }
    for (parent, runs) in [("a", 0), ("a", 0), ("b", 1), ("b", 1), ("a", 2)] {
        world.fail_over();
        world.start(parent);
        world.run_for(5);
        assert_eq!(world.runs("c").runs.len(), runs);
    }
    for parents in [json!([]), json!([{"id": "a"}, {"id": "b"}])] {
        world.define(&job("c", "1", &json!({"dependencies": parents}))).unwrap();
        world.run_for(5);
    }
    assert_eq!(world.runs("c").runs.len(), 2);
    assert!(world.jobs.check_removal(world.jobs.get("a").unwrap(), true).is_err());
}

#[test]
fn gangs_start_and_retry_as_a_whole() {
    let mut world = started(4, "10", &json!({"labels": {"PROFFER_GANG": "3", "PROFFER_RETRIES": "1"}}));
    world.run_for(1);
    world.start("a");
    world.run_for(1);
    let waiting = world.report("a", |report, entry| report.explain(entry)).runs.remove(1);
    assert_eq!(
        waiting.message,
        "3 tasks wait. The agents have room for 1 of the gang's 3 members, for lack of CPUs"
    );
    world.end(&world.alive()[1], TaskState::Killed);
    world.run_for(30);
    assert_eq!(world.starts(), [0, 0, 0, 3, 3, 3, 13, 13, 13]);
    let retry = &world.started[3..6];
    let values = |name| Vec::from_iter(retry.iter().map(|it| it.env[name].as_str()));
    assert_eq!((values("RANK"), values("PROFFER_ATTEMPT")), (vec!["0", "1", "2"], vec!["2"; 3]));
    assert_eq!(BTreeSet::from_iter(values("MASTER_PORT")).len(), 1);
    assert_eq!(values("PROFFER_GANG_HOSTS"), ["10.0.0.1,10.0.0.3,10.0.0.4"; 3], "it failed on the second");
    assert!(world.runs("a").runs.iter().all(|run| run.status == Status::Success));
}

#[test]
fn the_leader_of_a_gang_can_decide_its_result() {
    let mut world =
        started(3, "100", &json!({"labels": {"PROFFER_GANG": "3", "PROFFER_GANG_SUCCESS": "leader"}}));
    world.end(&world.alive()[0], TaskState::Finished);
    world.settle();
    assert_eq!((world.runs("a").runs[0].status, world.alive()), (Status::Success, vec![]));
}

#[test]
fn a_run_from_a_backup_gets_no_new_task() {
    for (labels, tasks, status) in [
        (json!({}), 1, Status::Success),
        (json!({"PROFFER_ARRAY": "8", "PROFFER_PARALLELISM": "2"}), 2, Status::Failed),
        (json!({"PROFFER_GANG": "3", "PROFFER_RETRIES": "5"}), 3, Status::Failed),
    ] {
        let mut world = started(4, "3 0", &json!({"labels": labels}));
        world.jobs.after_restore(world.now);
        world.run_for(10);
        assert_eq!((world.started.len(), world.runs("a").runs[0].status), (tasks, status));
    }
}

#[test]
fn torchrun_starts_a_process_for_each_gpu() {
    for (gpus, processes) in [(0, "1"), (2, "2")] {
        let mut world = World::new(0);
        let total = quantities([2_000, 1 << 30, 0, 4_000]).with_ports(port_ranges(31000..=31099));
        world.masters.join(agent(1, unreserved(total)));
        let more = json!({"run": {"cmd": "9", "gpus": gpus}, "labels": {"PROFFER_GANG": "2"}});
        world.define(&job("a", "9", &more)).unwrap();
        world.start("a");
        world.settle();
        assert_eq!(world.started[1].env["PET_NPROC_PER_NODE"], processes);
    }
}
