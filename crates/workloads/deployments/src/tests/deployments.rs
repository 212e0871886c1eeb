//! Order, locks, force, rollbacks, canaries and deadlines.

use proffer_marathon::status::{Cause, DeploymentState, Status};
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::{app, path, strategy};
use crate::*;

fn running(more: Value) -> Cluster {
    let mut cluster = Cluster::new(3, 20);
    cluster.deploy(app("/web", "v1", 4, more));
    cluster
}

fn names(steps: &[Step]) -> Vec<String> {
    let name = |it: &StepAction| format!("{} {}", it.name(), it.service);
    steps.iter().map(|step| step.actions.iter().map(name).collect::<Vec<_>>().join(", ")).collect()
}

fn state(cluster: &Cluster, id: &str) -> (DeploymentState, String) {
    let ended = cluster.desired.ended().map(|ended| &ended.deployment);
    let deployment = cluster.desired.deployments().chain(ended).find(|it| it.id == id).unwrap();
    let progress = progress(&cluster.desired, &cluster.actual, deployment, cluster.now);
    (progress.state, progress.reason.unwrap_or_default())
}

#[test]
fn teams_and_projects_resume_separately() {
    let mut cluster = Cluster::new(2, 20);
    cluster.put([
        app("/a/x/db", "db", 1, json!({"role": "a"})),
        app("/a/y/web", "web", 1, json!({"role": "a", "dependencies": ["/a/x/db"]})),
        app("/b/x/db", "db", 1, json!({"role": "b"})),
        app("/b/y/db", "db", 1, json!({"role": "b"})),
        app("/b/y/idle", "idle", 0, json!({"role": "b"})),
    ]);
    assert_eq!(
        cluster.desired.suspend_all().resume_batches(),
        [vec![path("/b/x/db")], vec![path("/b/y/db")], vec![path("/a/x/db"), path("/a/y/web")]]
    );
}

#[test]
fn a_service_that_cannot_resume_locks_only_its_dependants_group() {
    let mut cluster = Cluster::new(2, 20);
    cluster.put([
        app("/db", "db", 1, json!({})),
        app("/files", "files", 1, json!({})),
        app("/shop/db", "db", 1, json!({})),
        app("/shop/web", "web", 1, json!({"dependencies": ["/shop/db"]})),
    ]);
    assert_eq!(
        cluster.desired.suspend_all().resume_batches(),
        [vec![path("/db")], vec![path("/files")], vec![path("/shop/db"), path("/shop/web")]]
    );
}

#[test]
fn dependencies_start_first_and_stop_last() {
    let mut cluster = Cluster::new(2, 20);
    let id = cluster
        .put([app("/web", "web", 2, json!({"dependencies": ["/db"]})), app("/db", "db", 1, json!({}))]);
    let deployment = cluster.desired.deployment(&id).unwrap();
    let steps =
        ["StartApplication /db, StartApplication /web", "ScaleApplication /db", "ScaleApplication /web"];
    assert_eq!(
        (names(&deployment.steps()), deployment.current_step()),
        (steps.map(String::from).to_vec(), 1)
    );
    assert_eq!(cluster.census(), "db=1");
    assert_eq!(cluster.why("/web").message, "Waiting for /db, which must be deployed first.");
    cluster.settle();
    assert_eq!((cluster.census().as_str(), cluster.status("/web")), ("db=1 web=2", Status::Running));
    let empty = proffer_marathon::Tree::default();
    assert_eq!(names(&cluster.desired.dry_run(&empty)), ["StopApplication /web", "StopApplication /db"]);

    cluster.notices.clear();
    cluster.try_edit(false, |edit| assert!(edit.remove(&path("/db")) && edit.remove(&path("/web")))).unwrap();
    while cluster.census().contains("web") {
        assert!(!cluster.tasks[&cluster.tasks_of("/db")[0]].kill_ordered);
        assert!(cluster.step());
    }
    cluster.settle();
    let notices = cluster.notices.iter().map(|notice| match notice {
        Notice::Started(_) => "started".into(),
        Notice::StepStarted(_, step) => format!("{step}?"),
        Notice::StepSucceeded(_, step) => format!("{step}!"),
        Notice::Removed(service) => service.id().to_string(),
        Notice::Succeeded(_) => "succeeded".into(),
        Notice::Failed(_, reason) => reason.clone(),
    });
    assert_eq!(notices.collect::<Vec<_>>().join(" "), "started 0? /web 0! 1? /db 1! succeeded");
    assert!(cluster.tasks.is_empty() && cluster.store.is_empty(), "{:?}", cluster.store.keys());
}

#[test]
fn a_new_service_waits_for_a_dependency_in_another_deployment() {
    let mut cluster = Cluster::new(2, 20);
    cluster.deploy(app("/db", "sick", 1, json!({})));
    cluster.deploy(app("/web", "web", 1, json!({"dependencies": ["/db"]})));
    assert_eq!((cluster.census().as_str(), cluster.why("/web").cause), ("sick=1", Cause::Dependency));
    cluster.deploy(app("/db", "db", 1, json!({})));
    assert_eq!(cluster.census(), "db=1 web=1");
}

#[test]
fn a_compose_service_waits_only_for_its_own_dependencies() {
    let member = |name: &str, needs: &[&str], after_start: &str| {
        let labels = json!({"com.docker.compose.project": "shop", "PROFFER_AFTER_START": after_start});
        app(&format!("/{name}"), name, 1, json!({"dependencies": needs, "labels": labels}))
    };
    let mut cluster = Cluster::new(2, 20);
    cluster.deploy(member("old", &["/sick"], ""));
    cluster.put([
        member("sick", &[], ""),
        member("db", &[], ""),
        member("api", &["/db"], ""),
        member("web", &["/api", "/sick"], "/sick"),
        member("strict", &["/sick"], ""),
        member("indirect", &["/old"], ""),
    ]);
    assert_eq!(cluster.census(), "db=1 old=1 sick=1");
    assert_eq!(cluster.why("/api").message, "Waiting for /db, which must be deployed first.");
    cluster.settle();
    assert_eq!(cluster.census(), "api=1 db=1 old=1 sick=1 web=1");
    cluster.fail_over();
    cluster.deploy(app("/sick", "well", 1, json!({})));
    assert!(cluster.census() == "api=1 db=1 indirect=1 old=1 strict=1 web=1 well=1" && cluster.is_idle());
}

#[test]
fn explanations_do_not_name_services_of_other_roles() {
    let mut cluster = Cluster::new(2, 20);
    let ads = json!({"role": "ads", "labels": {"PROFFER_PROGRESS_DEADLINE": "1m"}});
    let web = app("/web", "web", 1, json!({"dependencies": ["/db"]}));
    cluster.put([app("/ads/secret", "sick", 1, ads), app("/db", "db", 1, json!({})), web]);
    for cause in [Cause::Dependency, Cause::Held] {
        cluster.wait(40_000);
        let why = cluster.why("/web");
        assert!(why.cause == cause && !format!("{why:?}").contains("secret"), "{why:?}");
    }
    assert_eq!(cluster.status("/web"), Status::Idle, "a failed deployment does not start its later steps");
}

#[test]
fn settings_that_no_task_notices_restart_nothing() {
    let mut cluster = running(json!({}));
    let before = cluster.tasks_of("/web");
    cluster.deploy(app("/web", "v1", 4, strategy(0.5, 0.0)));
    let unchanged = cluster.deploy(app("/web", "v1", 4, strategy(0.5, 0.0)));
    assert_eq!(
        (cluster.tasks_of("/web"), state(&cluster, &unchanged).0),
        (before.clone(), DeploymentState::Succeeded)
    );
    cluster.try_edit(false, |edit| assert!(edit.restart(&path("/web")))).unwrap();
    cluster.settle();
    assert!(cluster.census() == "v1=4" && before.iter().all(|task| !cluster.tasks.contains_key(task)));
}

#[test]
fn force_cancels_a_deployment_and_its_other_services_continue() {
    let mut cluster = running(json!({}));
    let stuck = cluster
        .put([app("/web", "sick", 4, json!({})), app("/ui", "ui", 1, json!({"dependencies": ["/web"]}))]);
    cluster.settle();
    let locked = cluster.try_edit(false, |edit| edit.put(app("/web", "v3", 4, json!({}))));
    assert_eq!(
        locked,
        Err(Refusal::Locked { deployments: vec![stuck.clone()], services: vec![path("/web")] })
    );
    cluster.try_edit(false, |edit| edit.put(app("/other", "other", 1, json!({})))).unwrap();
    let forced = cluster.put([app("/web", "v3", 4, json!({}))]);
    assert_eq!(
        state(&cluster, &stuck),
        (DeploymentState::Failed, format!("cancelled by deployment {forced} of ada"))
    );
    assert_eq!(cluster.why("/ui").cause, Cause::Dependency);
    cluster.settle();
    assert!(cluster.census() == "other=1 ui=1 v3=4" && cluster.is_idle());
}

#[test]
fn deployments_are_limited_but_removal_is_always_possible() {
    let mut cluster = running(json!({}));
    let mut desired = cluster.desired.clone();
    for index in 0..=DEPLOYMENTS_MAX {
        let mut edit = desired.edit(cluster.now);
        edit.put(app(&format!("/a{index}"), "a", 1, json!({"portDefinitions": [], "healthChecks": []})));
        match desired.submit(edit.finish().unwrap(), &cluster.request(false)) {
            Ok((next, _)) if index < DEPLOYMENTS_MAX => desired = next,
            result => assert_eq!((index, result.err()), (DEPLOYMENTS_MAX, Some(Refusal::TooMany))),
        }
    }
    let mut edit = desired.edit(cluster.now);
    edit.put(app("/ads/web", "a", 1, json!({"role": "ads"})));
    desired.submit(edit.finish().unwrap(), &cluster.request(false)).expect("another team has its own limit");
    cluster.desired = desired;
    let mut edit = cluster.desired.edit(cluster.now);
    edit.remove(&path("/web"));
    assert!(cluster.desired.submit(edit.finish().unwrap(), &cluster.request(false)).is_ok());
}

#[test]
fn going_back_keeps_the_instances_that_still_run() {
    for by_rollback in [true, false] {
        let mut cluster = running(strategy(0.5, 0.0));
        let id =
            cluster.put([app("/web", "sick", 4, strategy(0.5, 0.0)), app("/new/app", "new", 1, json!({}))]);
        cluster.settle();
        assert_eq!(cluster.census(), "new=1 sick=2 v1=2");
        let survivors: Vec<_> =
            cluster.tasks.iter().filter(|(_, it)| it.cmd() == "v1").map(|(id, _)| id.clone()).collect();
        if by_rollback {
            cluster.change(cluster.desired.roll_back(&id, &cluster.request(false)).unwrap().0);
            assert!(cluster.desired.tree().group(&path("/new")).is_none());
        } else {
            cluster.put([app("/web", "v1", 4, strategy(0.5, 0.0))]);
        }
        cluster.settle();
        assert_eq!(cluster.census(), if by_rollback { "v1=4" } else { "new=1 v1=4" });
        assert!(survivors.iter().all(|task| cluster.tasks.contains_key(task)));
    }
}

#[test]
fn instances_that_a_removal_has_killed_are_replaced_after_its_rollback_and_a_failover() {
    let mut cluster = running(json!({}));
    let id = cluster.try_edit(false, |edit| assert!(edit.remove(&path("/web")))).unwrap();
    cluster.fail_over();
    cluster.change(cluster.desired.roll_back(&id, &cluster.request(false)).unwrap().0);
    assert_eq!((cluster.census().as_str(), cluster.is_idle()), ("v1=8", false));
    cluster.settle();
    assert_eq!((cluster.census().as_str(), cluster.is_idle()), ("v1=4", true));
}

#[test]
fn a_held_service_replaces_its_dead_with_the_stable_version() {
    let mut cluster = running(json!({}));
    let id = cluster.deploy(app("/web", "sick", 4, json!({})));
    cluster.change(cluster.desired.stop_deployment(&id).unwrap());
    assert!(cluster.is_idle() && cluster.why("/web").cause == Cause::Held);
    for task in cluster.tasks_of("/web") {
        cluster.report(&task, |status| status.state = State::GoneByOperator);
    }
    cluster.settle();
    assert_eq!(cluster.census(), "v1=4");
    let again = Request { named: vec![path("/web")], ..cluster.request(false) };
    cluster.change(cluster.desired.submit(cluster.desired.tree().clone(), &again).unwrap().0);
    assert_eq!(cluster.census(), "sick=4 v1=4");
}

#[test]
fn a_paused_deployment_neither_moves_nor_expires() {
    let labels = json!({"labels": {"PROFFER_PROGRESS_DEADLINE": "1m"}});
    let mut cluster = running(json!({}));
    let id = cluster.put([app("/web", "v2", 4, labels)]);
    cluster.change(cluster.desired.pause(&id).unwrap());
    cluster.wait(600_000);
    assert_eq!((cluster.census().as_str(), cluster.why("/web").cause), ("v1=4 v2=4", Cause::Paused));
    cluster.change(cluster.desired.resume(&id, cluster.now).unwrap());
    cluster.settle();
    assert_eq!((cluster.census().as_str(), state(&cluster, &id).0), ("v2=4", DeploymentState::Succeeded));
}

#[test]
fn a_change_of_the_canaries_applies_to_the_running_upgrade() {
    let web = |canaries: &str| {
        let mut more = strategy(1.0, 0.25);
        more["labels"] = json!({"PROFFER_CANARY": canaries});
        app("/web", "v2", 4, more)
    };
    let mut cluster = running(strategy(1.0, 0.25));
    cluster.put([web("0")]);
    let first = cluster.tasks_of("/web").into_iter().max().unwrap();
    for (canaries, census) in [("1", "v1=4 v2=1"), ("2", "v1=4 v2=2"), ("0", "v2=4")] {
        cluster.deploy(web(canaries));
        assert_eq!(cluster.census(), census);
        assert!(cluster.tasks_of("/web").contains(&first));
    }
}

#[test]
fn canaries_and_green_instances_wait_for_promotion() {
    for (label, value, waiting) in
        [("PROFFER_CANARY", "1", "v1=4 v2=1"), ("PROFFER_BLUE_GREEN", "true", "v1=4 v2=4")]
    {
        let mut more = strategy(0.5, 0.0);
        more["labels"] = json!({label: value, "PROFFER_AUTO_REVERT": "true"});
        let mut cluster = running(more.clone());
        assert!(cluster.is_idle(), "a new service needs no promotion");
        let id = cluster.put([app("/web", "v2", 4, more)]);
        assert!(matches!(
            cluster.desired.promote(&id, &cluster.actual, cluster.now),
            Err(Refusal::NotPromotable(_))
        ));
        cluster.wait(3_600_000);
        for task in cluster.tasks_of("/web") {
            cluster.report(&task, |status| status.state = State::GoneByOperator);
        }
        cluster.settle();
        assert_eq!((cluster.census().as_str(), cluster.why("/web").cause), (waiting, Cause::Promotion));
        assert_eq!(state(&cluster, &id).0, DeploymentState::AwaitingPromotion);
        cluster.change(cluster.desired.promote(&id, &cluster.actual, cluster.now).unwrap());
        cluster.settle();
        assert_eq!((cluster.census().as_str(), state(&cluster, &id).0), ("v2=4", DeploymentState::Succeeded));
    }
}

#[test]
fn a_rollback_skips_a_version_that_was_never_promoted() {
    for labels in [json!({"PROFFER_CANARY": "1"}), json!({"PROFFER_BLUE_GREEN": "true"})] {
        for case in ["scaled", "replaced", "held", "rolled back", "promoted"] {
            let web = |cmd, size| app("/web", cmd, size, json!({"labels": labels}));
            let roll_back = |cluster: &mut Cluster| {
                let id = &cluster.desired.deployment_of(&path("/web")).unwrap().id;
                cluster.change(cluster.desired.roll_back(id, &cluster.request(false)).unwrap().0);
            };
            let mut cluster = running(json!({}));
            let id = cluster.deploy(web("v2", 4));
            match case {
                "held" => cluster.change(cluster.desired.stop_deployment(&id).unwrap()),
                "promoted" => {
                    cluster.change(cluster.desired.promote(&id, &cluster.actual, cluster.now).unwrap())
                }
                _ => {}
            }
            cluster.settle();
            match case {
                "scaled" | "held" => drop(cluster.deploy(web("v2", 3))),
                "rolled back" => roll_back(&mut cluster),
                _ => drop(cluster.deploy(web("v3", 4))),
            }
            roll_back(&mut cluster);
            cluster.settle();
            let expected = if case == "promoted" { "v2=4" } else { "v1=4" };
            assert_eq!((cluster.census().as_str(), cluster.is_idle()), (expected, true), "{labels} {case}");
        }
    }
}

#[test]
fn a_missed_deadline_reverts_once_or_holds() {
    let labels =
        |revert: &str| json!({"labels": {"PROFFER_PROGRESS_DEADLINE": "1m", "PROFFER_AUTO_REVERT": revert}});
    let mut cluster = running(labels("true"));
    cluster.deploy(app("/web", "sick", 4, json!({})));
    // The revert skips the version that never worked, and a failover does not extend the deadline.
    let id = cluster.put([app("/web", "crash", 4, labels("true"))]);
    cluster.wait(59_000);
    cluster.fail_over();
    cluster.cycle();
    assert_eq!(state(&cluster, &id).0, DeploymentState::Running);
    cluster.wait(2000);
    let reason = "the deployment made no progress for 1m (0 of 4 new instances of /web passed their checks), and was reverted";
    assert_eq!(state(&cluster, &id), (DeploymentState::Failed, reason.into()));
    assert!(cluster.census() == "v1=4" && cluster.is_idle());

    // The stable version cannot start either: the revert keeps waiting, and is not reverted.
    cluster.put([app("/web", "sick", 4, labels("true"))]);
    (0..3).for_each(|agent| cluster.set_unreachable(agent, true));
    cluster.wait(61_000);
    let revert = cluster.desired.deployment_of(&path("/web")).unwrap().clone();
    cluster.wait(3_600_000);
    assert!(revert.reverts.is_some() && cluster.desired.deployment(&revert.id).is_some());

    for (mut cluster, revert) in [(running(json!({})), "false"), (Cluster::new(3, 20), "true")] {
        cluster.put([app("/web", "sick", 4, labels(revert))]);
        cluster.wait(61_000);
        assert!(
            cluster.is_idle()
                && cluster.why("/web").message.starts_with("Its deployment made no progress for 1m")
        );
    }
}

#[test]
fn a_crash_loop_is_reverted_without_health_checks() {
    let more = json!({"healthChecks": [], "labels": {"PROFFER_AUTO_REVERT": "true"}});
    let mut cluster = running(more.clone());
    cluster.wait(5000);
    let before = cluster.tasks_of("/web");
    let id = cluster.put([app("/web", "crash", 4, more)]);
    cluster.wait(601_000);
    assert_eq!((cluster.tasks_of("/web"), state(&cluster, &id).0), (before, DeploymentState::Failed));
}

#[test]
fn new_instances_count_after_their_minimum_healthy_time_and_their_readiness_check() {
    let mut cluster = running(json!({}));
    let more =
        json!({"labels": {"PROFFER_MIN_HEALTHY": "10s"}, "readinessChecks": [{"portName": "default"}]});
    cluster.put([app("/web", "sick", 4, more)]);
    cluster.settle();
    let new = cluster.tasks_of("/web").split_off(4);
    new.iter().for_each(|task| cluster.report(task, |status| status.healthy = Some(true)));
    cluster.wait(60_000);
    assert_eq!((cluster.census().as_str(), cluster.why("/web").cause), ("sick=4 v1=4", Cause::NotReady));
    new.iter().for_each(|task| cluster.report(task, |status| status.ready = Some(true)));
    cluster.wait(9_999);
    assert_eq!(cluster.census(), "sick=4 v1=4");
    cluster.wait(1);
    assert!(cluster.census() == "sick=4" && cluster.is_idle());
}

#[test]
fn scaling_down_stops_the_named_then_the_unhealthy_then_by_age() {
    for (selection, last) in [("YOUNGEST_FIRST", 0), ("OLDEST_FIRST", 3)] {
        let mut cluster = Cluster::new(2, 20);
        cluster.deploy(app("/web", "sick", 4, json!({"killSelection": selection})));
        let tasks = cluster.tasks_of("/web");
        tasks.iter().for_each(|task| cluster.report(task, |status| status.healthy = Some(true)));
        cluster.report(&tasks[2], |status| status.healthy = Some(false));
        let named = [tasks[1].instance.clone()];
        cluster.named.extend(named.clone());
        for _retry in 0..2 {
            cluster.change(cluster.desired.kill_and_scale(&named, &cluster.request(true)).unwrap().0);
        }
        cluster.settle();
        assert_eq!(cluster.tasks_of("/web"), [0, 2, 3].map(|index| tasks[index].clone()));
        for (size, left) in [(2, vec![0, 3]), (1, vec![last]), (0, vec![])] {
            cluster.try_edit(true, |edit| assert!(edit.scale(&path("/web"), size))).unwrap();
            cluster.settle();
            assert_eq!(
                cluster.tasks_of("/web"),
                left.iter().map(|&index| tasks[index].clone()).collect::<Vec<_>>()
            );
        }
        assert_eq!(cluster.status("/web"), Status::Suspended);
    }
}

#[test]
fn a_release_without_checks_must_last_once_before_it_replaces_another() {
    let unchecked =
        |cmd| app("/web", cmd, 4, json!({"healthChecks": [], "upgradeStrategy": {"maximumOverCapacity": 0}}));
    for (end, census) in [(State::Failed, "v1=4 v2=1"), (State::Finished, "v2=4")] {
        let mut cluster = Cluster::new(2, 20);
        cluster.deploy(unchecked("v1"));
        cluster.put([unchecked("v2")]);
        cluster.wait(4_000);
        assert_eq!(cluster.census(), "v1=4 v2=1");
        cluster.report(&cluster.tasks_of("/web")[4], |status| status.state = end);
        cluster.wait(4_000);
        assert_eq!(cluster.census(), census);
        cluster.wait(3_000);
        assert!(cluster.census() == "v2=4" && cluster.is_idle());
    }
}

#[test]
fn a_minimum_of_zero_skips_the_probation_of_a_release_without_checks() {
    let mut cluster = Cluster::new(2, 20);
    for cmd in ["v1", "v2"] {
        cluster.put([app(
            "/web",
            cmd,
            4,
            json!({"healthChecks": [], "labels": {"PROFFER_MIN_HEALTHY": "0s"}}),
        )]);
        cluster.wait(4_000);
        assert_eq!(cluster.census(), format!("{cmd}=4"));
    }
}
