//! What preemption, lost machines and failed runs mean for a job and for its children.

use proffer_types::{Role, TaskState};
use serde_json::json;

use super::{World, every, job};
use crate::status::{Start, Status};

#[test]
fn a_preempted_gang_has_not_failed_although_a_peer_ends_first() {
    let mut world = World::new(2);
    world.submit("a", "5", "GANG=2 RETRIES=0");
    world.settle();
    world.end(&world.alive()[0], TaskState::Failed);
    world.end(&world.alive()[0], TaskState::Killed).set_preempted(&Role::star());
    world.run_for(10);
    assert_eq!(world.runs("a").runs[0].status, Status::Success);
}

#[test]
fn an_unreachable_task_is_given_up_after_its_limit_or_a_stop() {
    let mut world = World::new(2);
    world.submit("a", "900", "TIMEOUT=30s");
    world.submit("b", "900", "");
    world.settle();
    world.alive().iter().for_each(|name| _ = world.end(name, TaskState::Unreachable));
    for (seconds, status) in [(45, Status::Active), (1, Status::Failed)] {
        world.run_for(seconds);
        assert_eq!(world.runs("a").runs[0].status, status);
    }
    let name = world.alive().remove(0);
    world.write("b", Some(world.jobs.get("b").unwrap().stop(None, "test")));
    for is_killed in [false, true] {
        world.tasks.give_up(&world.jobs, world.now);
        assert_eq!(world.tasks.by_name[&name].has_ended(), is_killed);
        world.tasks.killed(&name);
    }
}

#[test]
fn a_gang_is_retried_without_an_unreachable_member_unless_all_are_cut_off() {
    for (lost, starts) in [(1, 4), (2, 2)] {
        let mut world = World::new(4);
        world.submit("a", "9000", "GANG=2 RETRIES=1");
        world.settle();
        world.alive().iter().take(lost).for_each(|name| _ = world.end(name, TaskState::Unreachable));
        world.run_for(290);
        assert_eq!(world.started.len(), 2);
        world.run_for(30);
        assert_eq!(world.started.len(), starts);
    }
}

#[test]
fn an_unreachable_index_is_replaced_only_if_it_has_a_retry() {
    for (labels, starts) in [("ARRAY=2 RETRIES=1", 3), ("ARRAY=2", 2), ("RETRIES=1", 1)] {
        let mut world = World::new(4);
        world.submit("a", "9000", labels);
        world.settle();
        let before = world.started.len();
        world.end(&world.alive()[0], TaskState::Unreachable);
        world.run_for(290);
        assert_eq!(world.started.len(), before, "{labels}");
        let message = world.report("a", |report, entry| report.explain(entry)).runs.remove(0).message;
        assert_eq!(message.contains("retries apply"), starts > before, "{message}");
        world.run_for(30);
        assert_eq!((world.started.len(), world.alive().len()), (starts, before), "{labels}");
    }
}

#[test]
fn a_repeated_run_keeps_its_scheduled_time() {
    let mut world = World::new(1);
    world.define(&job("a", "1 1", &json!({"schedules": every("1 * * * *", "ALLOW")}))).unwrap();
    world.run_for(90);
    world.start_with("a", Start { failed: true, ..Start::default() }).unwrap();
    world.run_for(5);
    assert_eq!(
        Vec::from_iter(world.started.iter().map(|it| &it.env["PROFFER_SCHEDULED_TIME"][11..16])),
        ["10:01"; 2]
    );
}

#[test]
fn an_array_stops_at_its_cap_and_continues_with_what_is_left() {
    let (mut world, again) = (World::new(1), || Start { failed: true, ..Start::default() });
    world.submit("a", "1 3", "ARRAY=5 MAX_FAILURES=1");
    assert!(world.start_with("a", again()).is_err());
    world.run_for(10);
    world.define(&job("a", "1", &json!({"labels": {"PROFFER_ARRAY": "5"}}))).unwrap();
    world.start_with("a", again()).unwrap();
    world.run_for(10);
    assert_eq!(Vec::from_iter(world.started.iter().map(|it| it.name.index)), [1, 2, 3, 3, 4, 5]);
    assert!(world.runs("a").runs[0].status == Status::Success && world.start_with("a", again()).is_err());
}

/// The parents `a` and `b` with their commands and schedules, and their child `c`.
fn family(parents: [(&str, &str); 2]) -> World {
    let mut world = World::new(9);
    for (id, (command, cron)) in ["a", "b"].into_iter().zip(parents) {
        world.define(&job(id, command, &json!({"schedules": every(cron, "ALLOW")}))).unwrap();
    }
    world.define(&job("c", "1", &json!({"dependencies": [{"id": "a"}, {"id": "b"}]}))).unwrap();
    world
}

fn child_starts(world: &World) -> Vec<u64> {
    world
        .starts()
        .into_iter()
        .zip(&world.started)
        .filter(|(_, it)| &*it.name.job == "c")
        .map(|(at, _)| at)
        .collect()
}

#[test]
fn a_child_follows_parents_whose_runs_overlap() {
    let mut world = family([("90", "* * * * *"), ("100", "* * * * *")]);
    world.run_for(300);
    assert_eq!(child_starts(&world), [160, 220, 280]);
}

#[test]
fn parents_stay_in_step_after_one_has_failed() {
    for (cron, offset) in [("1-59/5 * * * *", 80), ("2-59/5 * * * *", 140)] {
        for (failing, round) in [("a", 0), ("a", 1), ("b", 0), ("b", 1)] {
            let mut world = family([("10", "1-59/5 * * * *"), ("20", cron)]);
            for second in 0..1_200 {
                let doomed =
                    world.alive().into_iter().filter(|it| &*it.job == failing && second / 300 == round);
                doomed.for_each(|name| _ = world.end(&name, TaskState::Failed));
                world.run_for(1);
            }
            let expected = Vec::from_iter((0..4).filter(|it| *it != round).map(|it| it * 300 + offset));
            assert_eq!(child_starts(&world), expected, "{cron}: {failing} fails in round {round}");
        }
    }
}

#[test]
fn a_service_displaces_only_retried_tasks_of_its_role_and_only_if_that_helps() {
    for (role, size, labels, starts) in [
        ("jobs", "cpus:1", "RETRIES=0", 3),
        ("jobs", "cpus:1", "", 2),
        ("jobs", "cpus:2", "RETRIES=0", 2),
        ("eng", "cpus:1", "RETRIES=0", 2),
    ] {
        let (mut world, mut displacer) = (World::new(2), crate::Displacer::default());
        world.submit("a", "50", &format!("ARRAY=2 {labels}"));
        let shape = proffer_types::demand::Shape::new(proffer_types::Resources::parse(size).unwrap(), 1);
        let needs = [proffer_cluster::Need {
            role: Role::new(role).unwrap(),
            owner: Role::new(role).unwrap(),
            tag: 1,
            shape,
            is_at_limit: false,
        }];
        for _ in 0..80 {
            world.run_for(1);
            let mut draft = world.jobs.clone();
            for id in displacer.advance(&mut draft, &needs, &world.tasks, &world.cluster(), world.now) {
                world.write(&id, draft.get(&id).cloned());
                world.fail_over();
            }
        }
        assert_eq!(
            (world.started.len(), world.runs("a").runs[0].status),
            (starts, Status::Success),
            "{role} {size} {labels}"
        );
    }
}
