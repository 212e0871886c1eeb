//! Compose projects: shared volumes and restart policies.

use std::collections::BTreeMap;

use proffer_cluster::NewVolume;
use proffer_marathon::project::{StoragePlan, StorageRequest};
use proffer_marathon::status::Status;
use proffer_marathon::{Spec, labels};
use serde_json::json;

use super::cluster::Cluster;
use super::resident::cluster;
use super::{app, path};
use crate::project::Project;
use crate::*;

const VOLUMES: [&str; 3] = ["shop__a", "shop__b", "shop__c"];

fn member(name: &str, instances: u32, volumes: &[&str]) -> Spec {
    let mut all = json!({labels::PROJECT: "shop"});
    volumes.iter().for_each(|volume| all[format!("{}/{volume}", labels::VOLUME)] = json!(volume));
    app(&format!("/shop/{name}"), "v1", instances, json!({"role": "shop", "labels": all}))
}

/// As `proffer service add` does.
fn add(cluster: &mut Cluster, specs: &[Spec]) -> Result<StoragePlan, String> {
    cluster.cycle();
    let request =
        StorageRequest { sizes: VOLUMES.map(|name| (name.to_owned(), 1 << 20)).into(), ..Default::default() };
    let project = Project { group: &path("/shop"), desired: &cluster.desired, actual: &cluster.actual };
    let plan =
        project.plan(&request, &Group { apps: specs.iter().collect(), jobs: Vec::new() }, |_| Vec::new())?;
    for (name, agent) in &plan.create {
        cluster.masters.create(
            AgentId(*agent),
            NewVolume { name: format!("shop/{name}"), bytes: 1 << 20, ..Default::default() },
        );
    }
    for id in &plan.suspend {
        cluster.try_edit(true, |edit| _ = edit.scale(id, 0)).unwrap();
        cluster.settle();
    }
    cluster.put(specs.to_vec());
    Ok(plan)
}

#[test]
fn services_that_share_a_volume_need_one_agent_with_room_for_all() {
    let ([a, b, _], mut cluster) = (VOLUMES, cluster(2, 4, 1));
    assert!(
        add(&mut cluster, &[member("x", 3, &[a]), member("y", 2, &[a])])
            .unwrap_err()
            .contains("4 of the 5 CPUs")
    );
    add(&mut cluster, &[member("x", 3, &[a]), member("y", 2, &[b])]).unwrap();
    cluster.settle();
    assert_eq!(cluster.spread(), [3, 2]);
    assert!(add(&mut cluster, &[member("x", 1, &[a, b])]).unwrap_err().contains("proffer volume move"));
    assert_eq!(add(&mut cluster, &[member("renamed", 3, &[a])]).unwrap().suspend, [path("/shop/x")].into());
}

/// The model checks at each launch that the volumes are on its agent, and that their removed users have stopped.
#[test]
fn random_edits_of_a_project_end_with_all_services_on_their_volumes() {
    for seed in 0..60 {
        let (mut cluster, mut file) = (cluster(3, 32, seed), BTreeMap::new());
        for _ in 0..12 {
            let name = cluster.pick(&["w", "x", "y", "z"]).unwrap();
            match cluster.below(6) {
                0 => {
                    file.remove(name);
                    cluster.try_edit(true, |edit| _ = edit.remove(&path(&format!("/shop/{name}")))).unwrap();
                }
                1 => cluster.fail_over(),
                2 => drop(file.remove(name)),
                _ => {
                    let volumes = Vec::from_iter(VOLUMES.into_iter().filter(|_| cluster.below(2) == 0));
                    file.insert(name, member(name, 1 + cluster.below(2) as u32, &volumes));
                }
            }
            add(&mut cluster, &Vec::from_iter(file.values().cloned())).unwrap();
            (0..cluster.below(8)).for_each(|_| _ = cluster.step());
        }
        cluster.settle();
        for spec in file.values() {
            assert_eq!(
                cluster.status(spec.id().as_str()),
                Status::Running,
                "seed {seed}: {:?}",
                cluster.why(spec.id().as_str())
            );
        }
    }
}

#[test]
fn a_restart_policy_counts_only_the_exits_of_the_process() {
    for (policy, state, reason, starts, status) in [
        ("no", State::Finished, "", 1, Status::Suspended),
        ("no", State::Failed, "exit_code", 1, Status::Waiting),
        ("no", State::Failed, "host_rebooted", 5, Status::Running),
        ("on-failure", State::Finished, "", 1, Status::Suspended),
        ("on-failure:2", State::Failed, "exit_code", 3, Status::Waiting),
    ] {
        let (mut cluster, mut seen) = (cluster(1, 4, 1), 0);
        cluster.deploy(app("/once", "v1", 1, json!({"labels": {labels::RESTART: policy}})));
        while let Some(task) = cluster.tasks_of("/once").pop().filter(|_| seen < 5) {
            seen += 1;
            cluster.report(&task, |it| (it.state, it.reason) = (state, reason.into()));
            cluster.fail_over();
            cluster.wait(60_000);
        }
        assert_eq!((seen, cluster.status("/once")), (starts, status), "{policy} {reason}");
    }
}

#[test]
fn a_service_with_a_loopback_port_stays_on_its_node() {
    let mut cluster = Cluster::new(3, 4);
    let spreads = ["v1", "v2", "v3"].map(|version| {
        cluster.deploy(app("/a", version, 1, json!({"labels": {labels::LOOPBACK_PORTS: "8080:80"}})));
        cluster.spread()
    });
    assert!(spreads.iter().all(|it| *it == spreads[0]), "{spreads:?}");
}

#[test]
fn a_worker_that_exits_after_a_while_is_restarted_promptly() {
    let mut cluster = Cluster::new(1, 4);
    cluster.deploy(app("/a", "crash", 1, json!({"labels": {labels::PROJECT: "shop"}})));
    let delays = [false, true].map(|had_settled| {
        let mut desired = cluster.desired.clone();
        let mut failure =
            Failure { had_settled, has_exited: true, ..desired.last_failure(&path("/a")).unwrap().clone() };
        failure.task.attempt += 1;
        desired.record_failure(failure.clone());
        desired.failures[&path("/a")].delays[&failure.task.instance.config()].until_ms - failure.at_ms
    });
    assert_eq!(delays, [1_150, 1_000]);
}

#[test]
fn a_renamed_service_serves_until_its_successor_works() {
    let web = |name: &str, cmd: &str, more: serde_json::Value| {
        let mut labels = json!({labels::PROJECT: "shop"});
        labels.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        app(name, cmd, 1, json!({"ports": [15_001], "labels": labels}))
    };
    let rename = |cluster: &mut Cluster, new: Spec| {
        let edit = cluster.try_edit(true, |edit| {
            edit.remove(&path("/old"));
            edit.put(new);
        });
        edit.unwrap();
        cluster.wait(30_000);
        cluster.fail_over();
        cluster.wait(30_000);
    };
    let mut cluster = Cluster::new(2, 4);
    cluster.deploy(web("/old", "v1", json!({})));
    let first = cluster.tasks_of("/old");
    rename(&mut cluster, web("/new", "sick1", json!({labels::PROGRESS_DEADLINE: "10s"})));
    assert_eq!((cluster.census(), cluster.status("/old")), ("v1=1".into(), Status::Running));
    // The second replaces the deployment of the first.
    for cmd in ["sick2", "sick3"] {
        rename(&mut cluster, web("/new", cmd, json!({})));
        assert_eq!(cluster.tasks_of("/old"), first);
    }
    rename(&mut cluster, web("/new", "v2", json!({})));
    assert!(cluster.census() == "v2=1" && cluster.is_idle(), "{}", cluster.census());
}

#[test]
fn a_renamed_service_whose_versions_must_not_overlap_stops_first() {
    let strategy = json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0});
    let labels = json!({labels::PROJECT: "shop"});
    let mut cluster = Cluster::new(2, 4);
    cluster.deploy(app(
        "/old",
        "v1",
        1,
        json!({"ports": [0], "labels": labels, "upgradeStrategy": strategy}),
    ));
    let edit = cluster.try_edit(true, |edit| {
        edit.remove(&path("/old"));
        edit.put(app("/other", "sick1", 1, json!({"ports": [0], "labels": labels})));
    });
    edit.unwrap();
    cluster.wait(30_000);
    assert_eq!(cluster.tasks_of("/old"), []);
}
