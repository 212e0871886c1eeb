//! The host names of replicas with storage.

use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::NewVolume;
use proffer_marathon::{PathId, Spec, labels, parse_pod};
use serde_json::json;

use super::cluster::Cluster;
use super::properties::disturb;
use super::{app, path, resident};
use crate::*;

const KINDS: [&str; 4] = ["claim", "pod", "mount", "directory"];

fn service(kind: &str, id: &str, cmd: &str, size: u32) -> Spec {
    let mut more = json!({"networks": [{"mode": "container/bridge"}], "container": {"portMappings": [{"containerPort": 80}]}});
    match kind {
        "claim" => {
            more["container"]["volumes"] = json!([{"containerPath": "data", "persistent": {"size": 1}}])
        }
        "mount" => more["labels"][format!("{}/data", labels::VOLUME)] = json!("data"),
        "pod" => {
            let container = json!({"name": "a", "resources": {"cpus": 1, "mem": 32}, "exec": {"command": {"shell": cmd}},
                "volumeMounts": [{"name": "data", "mountPath": "data"}]});
            let pod = json!({"id": id, "networks": more["networks"], "scaling": {"kind": "fixed", "instances": size},
                "containers": [container], "volumes": [{"name": "data", "persistent": {"size": 1}}]});
            return parse_pod(&pod, &PathId::root()).unwrap().0.into();
        }
        _ => {
            more["labels"][labels::PINNED] = json!("true");
            more["container"]["volumes"] =
                json!([{"containerPath": "/data", "hostPath": "/srv/mq", "mode": "RW"}]);
            more["constraints"] =
                json!(Vec::from_iter(kind.strip_prefix("on ").map(|host| ["hostname", "IS", host])));
        }
    }
    app(id, cmd, size, more)
}

fn create(cluster: &mut Cluster, agent: u64, name: &str, origin: Option<&str>) {
    cluster
        .masters
        .create(AgentId(agent), NewVolume { name: name.into(), bytes: 1 << 20, ..Default::default() });
    cluster.masters.volumes.get_mut(name).unwrap().origin = origin.map(Into::into);
}

fn running(kind: &str, size: u32, is_of_0_5: bool, seed: u64) -> Cluster {
    let mut cluster = Cluster { names_hosts: !is_of_0_5, ..resident::cluster(4, 8, seed) };
    create(&mut cluster, 0, "services/data", None);
    cluster.deploy(service(kind, "/mq", "v1", size));
    Cluster { names_hosts: true, ..cluster }
}

fn names(cluster: &Cluster) -> BTreeSet<String> {
    cluster.tasks.values().map(|it| it.host_name.clone()).collect()
}

fn remove(cluster: &mut Cluster, id: &str) {
    cluster.try_edit(true, |edit| _ = edit.remove(&path(id))).unwrap();
}

fn forget_names(cluster: &mut Cluster) {
    cluster.store.retain(|key, _| !key.starts_with("hostnames:"));
    cluster.fail_over();
}

#[test]
fn a_replica_keeps_its_name_in_random_histories() {
    for seed in 0..64 {
        let kind = KINDS[seed as usize % 4];
        let (mut cluster, mut id) = (running(kind, 2, seed % 8 < 4, seed), "/mq");
        let replicas = |cluster: &Cluster| {
            let tasks = cluster.tasks.iter();
            Vec::from_iter(
                tasks.map(|(id, it)| ((id.instance.number(), it.status.agent), it.host_name.clone())),
            )
        };
        let first = BTreeMap::from_iter(replicas(&cluster));
        forget_names(&mut cluster);
        cluster.cycle();
        cluster.settle();
        assert_eq!((names(&cluster).len(), cluster.launched.len()), (2, 2));
        for _ in 0..100 {
            let (cmd, size) = (cluster.pick(&["v1", "v2", "crash"]).unwrap(), cluster.below(3) as u32);
            match cluster.below(16) {
                0..2 => drop(cluster.put([service(kind, id, cmd, size)])),
                2 => {
                    remove(&mut cluster, id);
                    id = if seed % 4 < 2 { id } else { cluster.pick(&["/mq", "/broker", "/queue"]).unwrap() };
                    cluster.put([service(kind, id, cmd, 2)]);
                }
                3 | 4 => disturb(&mut cluster),
                5 => cluster.wait(5_000),
                6 => cluster.fail_over_at = Some(cluster.events + 1 + u64::from(size)),
                7 => cluster.reboot(size as usize),
                _ => drop(cluster.step()),
            }
            for (replica, name) in replicas(&cluster) {
                assert_eq!(first.get(&replica), Some(&name), "{kind}, seed {seed}");
            }
        }
    }
}

#[test]
fn a_name_follows_its_data_to_another_agent_and_service() {
    for is_of_0_5 in [false, true] {
        let mut cluster = running("on n1", 1, is_of_0_5, 1);
        let first = names(&cluster);
        cluster.deploy(service("on n2", "/mq", "v1", 1));
        assert_eq!((names(&cluster), cluster.spread()), (first, vec![0, 0, 1, 0]));

        let mut cluster = running("claim", 1, is_of_0_5, 1);
        let (first, mut old) = (names(&cluster), "/mq");
        for (agent, id, origin) in [(2, "/mq", None), (3, "/copy", Some("services/mq.0.data"))] {
            remove(&mut cluster, std::mem::replace(&mut old, id));
            cluster.settle();
            cluster.masters.volumes.clear();
            cluster.cycle();
            assert_eq!(cluster.store.is_empty(), !is_of_0_5);
            create(&mut cluster, agent, &format!("services{id}.0.data"), origin);
            cluster.deploy(service("claim", id, "v1", 1));
            assert_eq!(names(&cluster), first);
        }
    }
}

#[test]
fn first_names_are_the_same_in_every_cluster_and_release() {
    let all = KINDS.map(|kind| names(&running(kind, 1, false, 1)).pop_first().unwrap());
    assert_eq!(all, ["c86bf7439c53", "c86bf7439c53", "e332a32a98cd", "abedf69809e8"]);
}

#[test]
fn services_that_share_storage_have_names_of_their_own() {
    for kind in ["mount", "directory"] {
        let mut cluster = running(kind, 1, false, 1);
        cluster.put(["/a", "/b"].map(|id| service(kind, id, "v1", 1)));
        cluster.settle();
        let first = names(&cluster);
        // A project suspends the service that has left its file.
        cluster.deploy(service(kind, "/b", "v1", 0));
        cluster.put(["/a", "/renamed", "/mq"].map(|id| service(kind, id, "v2", 1)));
        cluster.settle();
        assert_eq!((first.len(), names(&cluster)), (3, first));
    }
}

#[test]
fn a_replica_that_was_stopped_before_the_upgrade_gets_its_last_name() {
    for (kind, is_removed) in KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let (mut cluster, mut started) =
            (Cluster { names_hosts: false, ..running(kind, 1, true, 1) }, Vec::new());
        for cmd in ["v2", "v3"] {
            cluster.deploy(service(kind, "/mq", cmd, 1));
            started.extend(cluster.actual.all_instances().map(|it| (it.id.clone(), it.agent)));
        }
        let last = names(&cluster);
        cluster.deploy(service(kind, "/mq", "v3", 0));
        if is_removed {
            remove(&mut cluster, "/mq");
        }
        forget_names(&mut cluster);
        let mut desired = cluster.desired.clone();
        desired.recall_host_names(&cluster.actual, started.into_iter().rev());
        cluster.change(desired);
        cluster.names_hosts = true;
        cluster.deploy(service(kind, "/mq", "v3", 1));
        assert_eq!(names(&cluster), last, "{kind} {is_removed}");
    }
}
