//! What preemption, lost machines and failed runs mean for a job and for its children.

use proffer_cluster::Need;
use proffer_types::{Role, TaskState};
use serde_json::json;

use super::{World, every, job};
use crate::status::{Start, Status};
use crate::{Definition, Guarantee};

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
fn a_gang_of_0_5_is_retried_without_an_unreachable_member_unless_all_are_cut_off() {
    for (lost, starts) in [(1, 4), (2, 2)] {
        let mut world = World { has_0_6_defaults: false, ..World::new(4) };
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
fn an_unreachable_index_of_0_5_is_replaced_only_if_it_has_a_retry() {
    for (labels, starts) in [("ARRAY=2 RETRIES=1", 3), ("ARRAY=2", 2), ("RETRIES=1", 1)] {
        let mut world = World { has_0_6_defaults: false, ..World::new(4) };
        world.submit("a", "9000", labels);
        world.settle();
        let before = world.started.len();
        world.end(&world.alive()[0], TaskState::Unreachable);
        world.run_for(290);
        assert_eq!(world.started.len(), before, "{labels}");
        let message = world.report("a", |report, entry| report.explain(entry)).runs.remove(0).message;
        assert_eq!(message.contains("runs again"), starts > before, "{message}");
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

/// One new instance of a service.
pub(super) fn need(role: &str, size: &str) -> Need {
    let shape = proffer_types::demand::Shape::new(proffer_types::Resources::parse(size).unwrap(), 1);
    let role = Role::new(role).unwrap();
    Need { owner: role.clone(), role, tag: 1, shape, is_at_limit: false, lost: 0 }
}

impl World {
    fn guarantees(&self) -> [Guarantee; 1] {
        let running =
            self.processes.values().filter(|it| it.task.status.state == TaskState::Running).count() as u64;
        let [amounts, consumed] = [self.guaranteed_cpus, running].map(|cpus| [cpus * 1_000, 0, 0, 0]);
        [Guarantee { role: Role::new("jobs").unwrap(), amounts, consumed }]
    }

    /// Returns whether a task was chosen. The daemon then fails over.
    pub(super) fn displace(&mut self, displacer: &mut crate::Displacer, needs: &[Need]) -> bool {
        let (mut draft, guarantees) =
            (self.jobs.clone(), self.guarantees().map(|it| it.without_jobs(&self.jobs, &self.tasks)));
        let changed =
            displacer.advance(&mut draft, needs, &guarantees, &self.tasks, &self.cluster(), self.now);
        for id in &changed {
            self.write(id, draft.get(id).cloned());
            self.fail_over();
        }
        !changed.is_empty()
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
        for _ in 0..80 {
            world.run_for(1);
            world.displace(&mut displacer, &[need(role, size)]);
        }
        assert_eq!(
            (world.started.len(), world.runs("a").runs[0].status),
            (starts, Status::Success),
            "{role} {size} {labels}"
        );
    }
}

#[test]
fn only_a_lost_instance_within_its_guarantee_stops_a_task_without_retries() {
    let (gang, none) = (json!({"PROFFER_GANG": "1", "PROFFER_RETRIES": "1"}), json!({}));
    let migration = json!({proffer_marathon::labels::PROJECT: "shop", "PROFFER_RETRIES": "1"});
    for (labels, guaranteed_cpus, lost, has_0_6_defaults, is_stopped) in [
        (&none, 1, 1, true, true),
        (&none, 0, 1, true, false),
        (&none, 1, 0, true, false),
        (&none, 1, 1, false, false),
        (&gang, 1, 0, true, true),
        (&gang, 0, 1, true, false),
        (&migration, 1, 1, true, false),
    ] {
        let (mut world, mut displacer) =
            (World { guaranteed_cpus, has_0_6_defaults, ..World::new(1) }, Default::default());
        world.define(&job("a", "900", &json!({"labels": labels}))).unwrap();
        world.start("a");
        let stops = (0..60).any(|_| {
            world.run_for(1);
            world.displace(&mut displacer, &[Need { lost, ..need("jobs", "cpus:1") }])
        });
        assert_eq!(stops, is_stopped, "{labels} {guaranteed_cpus} {lost} {has_0_6_defaults}");
    }
}

#[test]
fn a_task_that_must_not_overlap_waits_for_its_machine_and_is_reported() {
    let directory = |mode| json!([{"containerPath": "/data", "hostPath": "/srv/data", "mode": mode}]);
    for (more, seconds) in [
        (json!({}), Some(300)),
        (json!({"volumes": directory("RO")}), Some(300)),
        (json!({"volumes": directory("RW")}), None),
        (json!({"volumes": directory("RW"), "restart": {"giveUpAfter": "1m"}}), Some(60)),
        (json!({"restart": {"giveUpAfter": "never"}}), None),
        (json!({"schedules": every("0 0 * * *", "FORBID")}), None),
        (json!({"labels": {proffer_marathon::labels::PROJECT: "shop"}}), None),
    ] {
        let mut world = World::new(2);
        world.define(&job("a", "900", &more)).unwrap();
        world.start("a");
        world.settle();
        world.power(1, false);
        world.run_for(seconds.unwrap_or(400));
        let shown = world.report("a", |report, entry| report.job(entry));
        assert_eq!((shown.active_runs, shown.blocked.is_none()), (1, seconds.is_some()), "{more}");
        world.run_for(1);
        assert_eq!(world.runs("a").runs[0].status == Status::Failed, seconds.is_some(), "{more}");
    }
}

#[test]
fn a_stored_job_keeps_its_defaults_and_reboots_are_forgiven_ten_times() {
    for (has_0_6_defaults, attempts) in [(false, 2), (true, 12)] {
        let mut world = World { has_0_6_defaults, ..World::new(1) };
        world.define(&job("a", "900", &json!({}))).unwrap();
        world.fail_over();
        world.has_0_6_defaults = !has_0_6_defaults;
        world.submit("a", "900", "RETRIES=1");
        for _ in 0..20 {
            world.run_for(3);
            world.power(1, true);
        }
        assert_eq!((world.started.len(), world.runs("a").runs[0].status), (attempts, Status::Failed));
    }
}

#[test]
fn a_guarantee_is_named_only_if_it_is_what_leaves_no_room() {
    let mut world = World { guaranteed_cpus: 2, ..World::new(4) };
    world.submit("a", "900", "ARRAY=9");
    world.settle();
    for (role, members, named) in [("ml", "2", 0), ("ml", "3", 1), ("ml", "5", 0), ("jobs", "3", 0)] {
        let gang = crate::parse_job(
            &job("g", "1", &json!({"labels": {"PROFFER_GANG": members}})),
            None,
            &world.jobs.zones,
        );
        let gang = Definition::new(gang.unwrap().job, Role::new(role).unwrap());
        let roles = world.report("a", |report, _| report.guarantees_in_the_way(&gang, &world.guarantees()));
        assert_eq!(roles.len(), named, "{role} {members}");
    }
}
