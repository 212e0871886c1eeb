//! Constraints and extra disks.

use proffer_cluster::testing::unreserved;
use proffer_cluster::{AgentId, quantities};
use serde_json::json;

use super::cluster::Cluster;
use crate::plan::Verb;

/// The option `motto` has the constraints, and `flavor` the disk.
const DB: &str = r#"
[pod.db]
count = "{{brokers}}"
cpus = 0.1
mem = 64
argv = ["db"]
constraints = "{{motto}}"
volume = { path = "/data", size = "{{disk}}", disk = "{{flavor}}" }
"#;

/// n1 and n3 are in the zone z1, and n2 is in z0.
fn installed(count: u32, constraints: &str) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.install(DB, json!({"brokers": count, "motto": constraints, "flavor": ""}));
    cluster
}

fn spread(cluster: &Cluster) -> [usize; 3] {
    [1, 2, 3].map(|number| cluster.on(AgentId(number)).len())
}

#[test]
fn constraints_choose_the_agents() {
    for (constraints, expected) in [
        ("", [2, 1, 1]),
        ("zone:GROUP_BY", [1, 2, 1]),
        (" zone : is : z1, hostname:MAX_PER:2, ", [2, 0, 2]),
        (r#"[["hostname", "LIKE", "n2{1,2}"]]"#, [0, 4, 0]),
        ("hostname:CLUSTER", [4, 0, 0]),
    ] {
        assert_eq!(spread(&installed(4, constraints)), expected, "{constraints}");
    }
}

#[test]
fn a_new_constraint_applies_to_waiting_and_replaced_pods_only() {
    let mut cluster = installed(3, "zone:UNIQUE");
    assert_eq!(cluster.pod("db-2").waiting.unwrap(), "every agent is excluded by the constraint zone UNIQUE");
    assert_eq!(spread(cluster.update(json!({"motto": "hostname:IS:n3"}))), [1, 1, 1]);
    cluster.stored = Some(cluster.ordered("db-0", Verb::Replace { delete_data: false }, true).unwrap());
    assert_eq!(spread(cluster.run()), [0, 1, 2]);
}

#[test]
fn volumes_are_created_and_grow_on_a_matching_disk() {
    let mut cluster = Cluster::new(2);
    let disks = [("hdd", 9_000), ("ssd0", 3_000), ("ssd1", 2_500)];
    cluster.masters.agent(AgentId(2)).storage.disks =
        disks.map(|(name, mib)| (name.into(), unreserved(quantities([0, 0, mib << 20, 0])))).into();
    let volumes = |cluster: &Cluster| {
        let all = cluster.masters.volumes.values();
        Vec::from_iter(all.map(|it| format!("{} {}", it.disk.as_ref().unwrap(), it.bytes >> 20)))
    };
    cluster.install(DB, json!({"brokers": 2, "motto": "", "flavor": "ssd.*", "disk": 2_000}));
    assert_eq!(volumes(&cluster), ["ssd0 2000", "ssd1 2000"]);
    let preview = cluster.updated(&json!({"brokers": 3})).preview(None, &cluster.observed(), 0);
    assert_eq!(preview.missing, ["db-2: every agent lacks 2000 MiB free on a matching extra disk"]);

    // A volume stays on its disk, whatever the option says later.
    cluster.update(json!({"disk": 2_600, "flavor": ""}));
    assert_eq!(volumes(&cluster), ["ssd0 2600", "ssd1 2000"]);
    assert_eq!(cluster.pod("db-1").waiting.unwrap(), "its agent n2 lacks 100MiB on the disk ssd1");
    assert_eq!(cluster.tasks.len(), 2);
}

#[test]
fn group_by_counts_only_agents_with_the_disk() {
    let mut cluster = Cluster::new(3);
    for (agent, name) in [(1, "ssd"), (2, "hdd"), (3, "ssd")] {
        let disk = (name.into(), unreserved(quantities([0, 0, 200 << 20, 0])));
        cluster.masters.agent(AgentId(agent)).storage.disks = [disk].into();
    }
    cluster.install(DB, json!({"brokers": 4, "motto": "hostname:GROUP_BY", "flavor": "ssd"}));
    assert_eq!(spread(&cluster), [2, 0, 2]);
}

#[test]
fn a_replacement_fits_into_what_the_old_pod_releases() {
    for (flavor, delete_data) in [("", false), ("", true), ("ssd", false), ("ssd", true)] {
        let mut cluster = Cluster::new(1);
        let agent = cluster.masters.agent(AgentId(1));
        agent.total = unreserved(quantities([100, 64 << 20, 150 << 20, 0]));
        agent.storage.disks = [("ssd".into(), unreserved(quantities([0, 0, 150 << 20, 0])))].into();
        cluster.install(DB, json!({"brokers": 1, "motto": "", "flavor": flavor}));
        let new = cluster.ordered("db-0", Verb::Replace { delete_data }, true).unwrap();
        let (actual, released) = cluster.observed().after_replacements(cluster.installed(), &new);
        assert_eq!(released, quantities([100, 64 << 20, if delete_data { 100 << 20 } else { 0 }, 0]));
        let fits = new.preview(Some(cluster.installed()), &actual, cluster.now).fits;
        cluster.stored = Some(new);
        assert_eq!([fits, spread(cluster.run()) == [1, 0, 0]], [delete_data; 2], "{flavor}");
    }
}

#[test]
fn invalid_rules_are_refused_with_the_cause() {
    for (constraints, disk, expected) in [
        ("rack", "", "as in `hostname:UNIQUE"),
        ("rack:NEAR:r1", "", "unknown variant `NEAR`"),
        ("rack:MAX_PER", "", "MAX_PER needs a value"),
        ("", "ssd(", "pod.db.volume.disk"),
    ] {
        let error =
            super::release(DB, json!({"motto": constraints, "flavor": disk})).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
