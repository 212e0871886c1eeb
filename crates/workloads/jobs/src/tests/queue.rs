//! The order of the queue, and the agents that attempts avoid.

use proffer_cluster::testing::{agent, unreserved};
use proffer_cluster::{Agent, quantities};

use super::World;
use crate::status::Status;
use crate::{requests, wants};

impl World {
    fn order(&self) -> String {
        self.started.iter().map(|it| &*it.name.job).collect()
    }
}

#[test]
fn higher_priorities_come_first_and_equal_ones_take_turns() {
    let mut world = World::new(1);
    for (id, labels) in
        [("a", "ARRAY=3"), ("l", "PRIORITY=-1"), ("b", "ARRAY=3"), ("h", "ARRAY=2 PRIORITY=1")]
    {
        world.submit(id, "10", labels);
        world.run_for(1);
    }
    world.run_for(100);
    assert_eq!(world.order(), "ahhbababl");

    let mut world = World::new(4);
    ["a", "b"].into_iter().for_each(|id| world.submit(id, "10", "ARRAY=9"));
    world.settle();
    assert_eq!(world.order(), "aabb");
}

#[test]
fn waiting_raises_the_priority() {
    let mut world = World::new(1);
    world.submit("h", "250", "ARRAY=100 PRIORITY=2");
    world.submit("l", "1", "");
    world.run_for(1_300);
    assert_eq!(world.order(), "hhhhhlh");
}

#[test]
fn later_runs_of_a_kind_are_stated_behind_a_gang() {
    let mut world = World::new(0);
    for (id, labels) in [("a", ""), ("b", "ARRAY=2"), ("c", "GANG=5"), ("d", "ARRAY=9")] {
        world.submit(id, "1", labels);
    }
    let all = requests(&wants(&world.jobs, &world.tasks, &world.cluster(), world.now), &world.cluster());
    let counts = all
        .queues
        .values()
        .flatten()
        .map(|it| (it.demand.shapes.iter().map(|shape| shape.count).sum(), it.demand.gang));
    assert_eq!(Vec::from_iter(counts), [(3, false), (5, true), (9, false)]);
}

#[test]
fn the_queue_names_what_is_missing_and_when_limits_make_room() {
    let mut world = World::new(2);
    for (id, labels) in
        [("a", "TIMEOUT=55s"), ("b", "TIMEOUT=115s"), ("c", "GANG=2 TIMEOUT=55s"), ("d", "GANG=2"), ("e", "")]
    {
        world.submit(id, "50", labels);
        world.settle();
    }
    let rows = world.report("a", |report, _| report.queue());
    let shown = rows.iter().map(|it| {
        format!(
            "{} {} {} {}",
            it.position,
            it.job,
            it.missing.concat(),
            it.expected_start_at.as_ref().map_or("-", |it| &it[11..19])
        )
    });
    assert_eq!(Vec::from_iter(shown), ["1 c CPUs 10:02:00", "2 d CPUs 10:03:00", "3 e CPUs -"]);
}

#[test]
fn a_broken_agent_costs_few_attempts_and_no_retried_index() {
    for (labels, failed) in [("ARRAY=20 RETRIES=1", 0), ("ARRAY=20", 5)] {
        let mut world = World { broken: Some(1), ..World::new(3) };
        world.submit("a", "5", labels);
        world.run_for(59);
        let run = &world.runs("a").runs[0];
        assert_eq!((run.failed, run.succeeded), (failed, 20 - failed));
    }
    let mut world = World { broken: Some(1), ..World::new(1) };
    world.submit("a", "5", "ARRAY=20 RETRIES=1");
    world.run_for(5);
    assert_eq!(world.runs("a").runs[0].status, Status::Failed, "the only agent is not avoided");
}

#[test]
fn a_long_job_avoids_announced_maintenance() {
    let mut world = World::new(0);
    world.masters.join(Agent {
        maintenance_ms: Some(world.now + 600_000),
        ..agent(1, unreserved(quantities([4_000, 1 << 30, 0, 0])))
    });
    world.submit("l", "5", "TIMEOUT=1h");
    world.submit("s", "5", "TIMEOUT=1m");
    world.settle();
    assert_eq!(world.order(), "s");
    assert!(world.report("l", |report, entry| report.explain(entry)).runs[0].message.contains("maintenance"));
}

#[test]
fn a_retry_does_not_wait_for_an_agent_that_services_fill() {
    let mut world = World::new(2);
    world.submit("a", "0 1", "RETRIES=1");
    world.settle();
    let mut cluster = world.cluster();
    for avoided in [1, 0] {
        assert_eq!(wants(&world.jobs, &world.tasks, &cluster, world.now + 1_000)[0].avoided.len(), avoided);
        cluster.set_agent(Agent { free: Default::default(), ..cluster.agents().last().unwrap().clone() });
    }
}

#[test]
fn a_gang_keeps_its_agents_until_its_retry() {
    let mut world = World::new(2);
    world.submit("g", "3 1", "GANG=2 RETRIES=1");
    world.submit("l", "900", "ARRAY=2");
    world.run_for(10);
    assert_eq!(world.order(), "ggggll");
}

#[test]
fn a_preempted_gang_is_stated_before_others_may_take_its_agents() {
    let mut world = World::new(2);
    world.submit("g", "900", "GANG=2 RETRIES=0");
    world.submit("l", "900", "");
    world.settle();
    world.masters.join(Agent { closed: true, ..agent(1, Default::default()) });
    world
        .end(&world.alive()[0], proffer_types::TaskState::Killed)
        .set_preempted(&proffer_types::Role::star());
    world.run_for(1);
    assert_eq!(world.order(), "gg");
}

#[test]
fn a_held_run_starts_no_task_and_outlasts_its_starting_deadline() {
    let mut world = World::new(1);
    world.submit("a", "100", "ARRAY=2");
    world
        .define(&super::job("b", "1", &serde_json::json!({"schedules": super::every("1 * * * *", "ALLOW")})))
        .unwrap();
    world.run_for(70);
    for (by, order, queued) in [(Some("ann"), "a", 2), (None, "aab", 0)] {
        for id in ["a", "b"] {
            world.write(id, Some(world.jobs.get(id).unwrap().hold(None, by, world.now)));
        }
        world.fail_over();
        world.run_for(1_000);
        let rows = world.report("a", |report, _| report.queue());
        assert_eq!(
            (&*world.order(), rows.iter().filter(|it| it.missing == ["held by ann"]).count()),
            (order, queued)
        );
    }
}

#[test]
fn retries_of_long_tasks_stay_away_from_a_broken_agent() {
    let mut world = World { broken: Some(1), ..World::new(3) };
    world.submit("a", "200", "ARRAY=10 RETRIES=1");
    world.run_for(1_100);
    assert_eq!(world.runs("a").runs[0].status, Status::Success);
}
