//! Install, scale, update and uninstall on a cluster without faults.

use serde_json::json;

use super::cluster::Cluster;
use super::{LOG, WEB};
use crate::plan::records::{PodState, State, Status};
use crate::plan::{Error, Verb};

const REMOVE: Verb = Verb::Remove { delete_data: false, force: false };

pub(super) fn three_brokers() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.install(LOG, json!({"brokers": 3})).log.clear();
    cluster.fewest_ready = 3;
    cluster
}

#[test]
fn all_pods_are_placed_before_the_first_starts_and_phases_keep_their_order() {
    let mut cluster = Cluster::new(3);
    cluster.install(LOG, json!({"controllers": 2, "brokers": 2}));
    let log = cluster.took(&["reserve", "launch", "ready", "lead", "raise"]);
    assert!(log[..4].iter().all(|entry| entry.starts_with("reserve")), "{log:?}");
    let expected = "launch controller-0, launch controller-1, ready controller-0, lead controller-0, ready controller-1, \
        launch broker-0, ready broker-0, raise broker-0 2, launch broker-1, ready broker-1, raise broker-1 2";
    assert_eq!(log[4..].join(", "), expected);

    let address =
        |name| format!("{}:{} ", cluster.pod(name).address.unwrap(), cluster.pod(name).ports["peer"]);
    let peers = address("controller-0") + &address("controller-1");
    assert_eq!(cluster.task("controller-0").1.spec.argv.last(), Some(&peers));
    let (first, second) = (cluster.pod("broker-0"), cluster.pod("broker-1"));
    assert_ne!(first.host, second.host);
    assert_eq!(first.ports["client"] + 1, first.ports["admin"]);
    let summary = cluster.detail().summary;
    assert_eq!(
        (summary.status, summary.settled, summary.healthy, summary.waiting),
        (Status::Running, true, 4, None)
    );
}

#[test]
fn it_is_idle_until_a_broker_is_started_and_new_brokers_restart_no_other() {
    let mut cluster = Cluster::new(3);
    cluster.install(LOG, json!({})).log.clear();
    cluster.order("broker-0", Verb::Add { start: false });
    assert_eq!(
        (cluster.detail().summary.status, cluster.pod("broker-0").state),
        (Status::Idle, PodState::Stopped)
    );
    assert_eq!(cluster.log, [""; 0]);

    cluster.order("broker-0", Verb::Start).order("broker-7", Verb::Add { start: true });
    let expected = ["launch broker-0", "raise broker-0 1", "launch broker-7", "raise broker-7 2"];
    assert_eq!(cluster.took(&["launch", "kill", "raise"]), expected);
    let detail = cluster.detail();
    assert_eq!((detail.summary.status, detail.endpoints.len()), (Status::Running, 2));
    assert_eq!(detail.endpoints[1].dns, "broker-7.log.marathon.mesos");

    // An update that leaves the count alone keeps them, and a restart renews the file.
    cluster.update(json!({"motto": "new"}));
    assert_eq!(cluster.task("broker-0").1.spec.container.files[0].content, b"motto=new\nbrokers=2\n");
}

#[test]
fn stop_and_restart_keep_the_place_and_replace_does_not() {
    let mut cluster = three_brokers();
    let before = cluster.pod("broker-1");
    cluster.order("broker-1", Verb::Stop);
    assert_eq!(cluster.took(&[""]), ["flush broker-1", "kill broker-1"]);
    cluster.order("broker-1", Verb::Start).order("broker-1", Verb::Restart);
    let after = cluster.pod("broker-1");
    assert_eq!((&after.agent, &after.ports, &after.volume), (&before.agent, &before.ports, &before.volume));
    assert_eq!(cluster.took(&["launch", "reserve"]), ["launch broker-1"; 2]);

    cluster.order("broker-1", Verb::Replace { delete_data: false });
    let detail = cluster.detail();
    assert_eq!(cluster.pod("broker-1").volume.unwrap(), "services/log/broker-1.1");
    assert_eq!(detail.context["pods"]["broker"][1]["replaces"]["ports"], json!(before.ports));
    assert_eq!(Vec::from_iter(detail.left.iter().map(|it| &it.name)), ["services/log/broker-1"]);
    assert!(detail.summary.settled);
    cluster.order("broker-1", Verb::Replace { delete_data: true });
    assert_eq!(cluster.took(&["destroy"]), ["destroy services/log/broker-1.1"]);
}

#[test]
fn scaling_down_empties_one_pod_at_a_time_and_keeps_the_volumes() {
    let mut cluster = three_brokers();
    cluster.order("broker-1", Verb::Stop).log.clear();
    cluster.update(json!({"brokers": 1}));
    let expected = "empty broker-2, launch broker-1, kill broker-2, unregister broker-2, \
        empty broker-1, kill broker-1, unregister broker-1";
    assert_eq!(cluster.took(&["launch", "empty", "kill", "unregister", "destroy"]).join(", "), expected);
    assert_eq!((cluster.detail().pods.len(), cluster.masters.volumes.len()), (2, 4));
    assert_eq!(cluster.listed().agents().map(|agent| agent.reserved.len()).sum::<usize>(), 2);
    cluster.update(json!({"brokers": 2}));
    assert_eq!(
        cluster.took(&["create"]),
        ["create services/log/broker-1.1"],
        "the emptied volume is not reused"
    );
}

#[test]
fn a_removal_waits_for_its_hook_unless_it_is_forced() {
    let mut cluster = three_brokers();
    cluster.failing.insert("empty");
    cluster.order("broker-0", REMOVE);
    let (pod, log) = (cluster.pod("broker-0"), cluster.took(&[""]));
    assert!(
        pod.waiting.unwrap().starts_with("before_remove has failed: exited with 1; removing it with --force")
    );
    assert!((3..15).contains(&log.len()) && log.iter().all(|entry| entry == "empty broker-0"), "{log:?}");
    cluster.order("broker-0", Verb::Remove { delete_data: true, force: true });
    assert_eq!(
        cluster.took(&["kill", "unregister", "destroy"]),
        ["kill broker-0", "destroy services/log/broker-0"]
    );
}

#[test]
fn an_update_restarts_only_what_differs_one_at_a_time_and_adjusts_the_reservations() {
    let mut cluster = three_brokers();
    cluster.update(json!({"mem": 1024, "disk": 200}));
    let each = |n| format!("kill broker-{n}, launch broker-{n}, ready broker-{n}");
    assert_eq!(cluster.took(&["kill", "launch", "ready"]).join(", "), [0, 1, 2].map(each).join(", "));
    assert_eq!(cluster.masters.volumes["services/log/broker-2"].bytes, 200 << 20);
    cluster.update(json!({"mem": 128}));
    let (_, task) = cluster.task("broker-2");
    assert_eq!(
        Some(&cluster.listed().agents[&task.agent].reserved[&crate::plan::holder(&task.claim)]),
        task.spec.resources.unreserved_part()
    );
    assert_eq!(
        (task.spec.resources.memory_bytes(), &*task.spec.container.image),
        (128 << 20, "broker:1@sha256:d1")
    );
    assert_eq!((cluster.fewest_ready, cluster.installed().releases.len()), (2, 2));

    cluster.log.clear();
    cluster.update(json!({"args": ["unused"]}));
    assert!(cluster.log.is_empty() && cluster.detail().pods.iter().all(|pod| pod.current));
}

#[test]
fn a_pinned_digest_is_dropped_only_if_its_registry_has_deleted_it() {
    for (message, image) in [
        ("a.example responded with 429", "broker:1@sha256:d1"),
        ("the registry denies access to broker", "broker:1@sha256:d1"),
        ("the registry has no broker", "broker:1"),
    ] {
        let mut cluster = Cluster::new(3);
        cluster.install(LOG, json!({"brokers": 1}));
        for name in Vec::from_iter(cluster.tasks.keys().cloned()) {
            cluster.set(&name, crate::plan::TaskState::Ended { message: message.into(), image_failed: true });
        }
        assert_eq!(cluster.run().task("broker-0").1.spec.container.image, image);
    }
}

#[test]
fn pods_that_name_a_new_peer_restart_with_the_leader_last() {
    let mut cluster = Cluster::new(3);
    cluster.install(LOG, json!({"controllers": 2})).log.clear();
    cluster.update(json!({"controllers": 3}));
    let expected = ["launch controller-2", "launch controller-1", "lead controller-1", "launch controller-0"];
    assert_eq!(cluster.took(&["launch", "lead"]), expected);
}

#[test]
fn uninstall_leaves_only_volumes_and_a_new_install_takes_them_over() {
    let mut cluster = three_brokers();
    let before = cluster.detail();
    cluster.change(|it| it.uninstall(false, 0));
    assert_eq!(cluster.took(&["kill", "empty", "destroy"])[3..], ["kill controller-0"]);
    let detail = cluster.detail();
    assert_eq!(detail.summary.state, State::Uninstalled);
    assert_eq!(Vec::from_iter(detail.left.iter().map(|it| &it.kind)), ["volume"; 4]);
    assert!(cluster.tasks.is_empty() && cluster.listed().agents().all(|agent| agent.reserved.is_empty()));

    cluster.install(LOG, json!({"brokers": 3}));
    assert_eq!(cluster.took(&["create"]), [""; 0]);
    assert_eq!((cluster.detail().context, cluster.detail().secrets), (before.context, before.secrets));

    cluster.change(|it| it.uninstall(false, 0)).change(|it| it.uninstall(true, 0));
    assert!(
        cluster.stored.is_none()
            && cluster.listed().agents().all(|agent| agent.unreserved() == Cluster::total())
    );
}

#[test]
fn a_preview_says_how_much_is_missing_and_what_changes() {
    let mut cluster = Cluster::new(1);
    let actual = cluster.observed();
    let preview = cluster.candidate(WEB, json!({"mem": 1536})).unwrap().preview(None, &actual, 0);
    let expected =
        "web-1: no agent has room; the closest, n1, lacks 1GiB of memory (1.5GiB needed, 512MiB free)";
    assert_eq!((preview.fits, preview.mem_bytes), (false, 3 << 30));
    assert_eq!(preview.missing, [expected]);

    let mut cluster = three_brokers();
    let actual = cluster.observed();
    let preview = |over| cluster.updated(&over).preview(cluster.stored.as_ref(), &actual, 0);
    let changes = preview(json!({"motto": "bye", "brokers": 4})).changes;
    assert_eq!((changes.len(), &*changes[0].part, &*changes[3].part), (4, "/etc/broker.properties", "added"));
    assert!(changes[0].before.starts_with("motto=hello") && changes[0].after.starts_with("motto=bye"));
    assert_eq!(preview(json!({"mem": 2048})).missing.len(), 1, "only the controller's neighbor cannot grow");
}

#[test]
fn a_pod_of_a_fixed_number_can_only_be_replaced() {
    let mut cluster = Cluster::new(1);
    cluster.install(&LOG.replacen("min = 1", "min = 1\nmax = 1", 1), json!({}));
    let refusal = cluster.ordered("controller-0", REMOVE, false).unwrap_err().to_string();
    assert!(refusal.ends_with(" replace controller 0`"), "{refusal}");
}

#[test]
fn orders_that_do_not_apply_are_refused() {
    let mut cluster = three_brokers();
    cluster.order("broker-3", Verb::Add { start: false });
    let refusal = |pod, verb| cluster.ordered(pod, verb, false).unwrap_err().to_string();
    assert!(refusal("broker-4", Verb::Add { start: true }).contains("at most 4 broker pods"));
    assert!(refusal("broker-0", Verb::Add { start: true }).contains("already has"));
    assert!(refusal("broker-9", Verb::Start).contains("add it first"));
    assert!(refusal("broker-3", Verb::Restart).contains("start it instead"));
    assert!(refusal("controller-0", REMOVE).contains("at least 1"));
    assert!(refusal("zookeeper-0", Verb::Stop).contains("it has broker, controller"));
    assert!(matches!(cluster.candidate(LOG, json!({})), Err(Error::Conflict(_))));
    assert!(matches!(cluster.installed().rollback(0), Err(Error::Conflict(_))));
}

#[test]
fn a_plan_can_give_its_pods_longer_to_start() {
    for (key, grace_ms) in [("", 120_000), ("health_grace = 600", 600_000)] {
        let plan = format!(
            "[pod.web]\ncpus = 0.1\nmem = 32\nargv = ['web']\nhealth = {{ command = ['true'] }}\n{key}"
        );
        let mut cluster = Cluster::new(1);
        let health = cluster.install(&plan, json!({})).task("web-0").1.spec.health.clone();
        assert_eq!(health.map(|it| it.grace_ms), Some(grace_ms));
    }
}
