//! Current and stale volumes: who leads, what is removed, and what needs a person.

use proffer_cluster::AgentId;
use serde_json::{Value, json};

use super::cluster::{Cluster, ended, running};
use super::lifecycle::three_brokers;
use super::{LOG, WEB, package};
use crate::plan::records::{PodData, PodState, Status};
use crate::plan::{Installation, Release, Verb};

const REPLACE: Verb = Verb::Replace { delete_data: true };
pub(super) const PAIR: &str = r#"
phases = ["db:serial"]
[pod.db]
count = "{{controllers}}"
cpus = 0.1
mem = 32
argv = ["db", "{{motto}}"]
volume = { path = "/data", size = 1 }
lead = { command = ["lead", "{{pod.name}}"] }
caught_up = { command = ["follow", "{{pod.name}}"] }
"#;
pub(super) const CHECKED: &str = "synchronous = true\nready = { command = ['ready'] }\nhealth = { command = ['probe'] }\n\
    before_switchover = { command = ['has_end'] }";

pub(super) fn pair(more: &str) -> Cluster {
    let mut cluster = Cluster::new(2);
    cluster.install(&format!("{PAIR}{more}"), json!({"controllers": 2}));
    assert_eq!(cluster.took(&["lead", "follow"]), ["lead db-0", "follow db-1"]);
    cluster
}

fn data(cluster: &Cluster) -> Vec<PodData> {
    cluster.detail().pods.iter().filter_map(|pod| pod.data).collect()
}

fn told(cluster: &Cluster, pod: &str) -> String {
    cluster.task(pod).1.spec.env["POD_DATA"].clone()
}

#[test]
fn a_stale_pod_leads_only_if_a_person_accepts_the_loss() {
    let mut cluster = pair("");
    assert_eq!([told(&cluster, "db-0"), told(&cluster, "db-1")], ["first", "stale"]);
    cluster.order("db-1", Verb::Stop).order("db-0", Verb::Stop).order("db-1", Verb::Start);
    assert_eq!((cluster.took(&["lead"]).len(), data(&cluster)), (0, vec![PodData::Current, PodData::Stale]));
    let why = cluster.pod("db-1").waiting.unwrap();
    assert!(why.ends_with("run `proffer package pod log promote db 1 --accept-data-loss`"), "{why}");
    for (pod, verb) in [("db-1", Verb::Promote), ("db-0", REPLACE)] {
        assert!(cluster.ordered(pod, verb, false).unwrap_err().to_string().contains("--accept-data-loss"));
    }

    cluster.stored = cluster.ordered("db-1", Verb::Promote, true).ok();
    cluster.run().order("db-0", Verb::Start);
    assert_eq!(cluster.took(&["lead", "follow"]), ["lead db-1", "follow db-0"]);
}

#[test]
fn a_synchronous_follower_that_was_down_does_not_replace_a_stopped_leader() {
    for fault in ["stop", "crash", "unreachable", "disconnected", "unready", "unreported"] {
        let mut cluster = pair(CHECKED);
        let (task, agent) = (cluster.task("db-1").0.clone(), cluster.task("db-1").1.agent);
        cluster.failing.insert("follow");
        match fault {
            "stop" => _ = cluster.order("db-1", Verb::Stop),
            "crash" => _ = cluster.crash("db-1"),
            "unreachable" => cluster.set_away(agent, true),
            "disconnected" => cluster.masters.agent(agent).unreachable = true,
            "unready" => cluster.set(&task, running(Some(false))),
            _ => cluster.failing.extend(["probe", "has_end"]),
        }
        cluster.run().order("db-0", Verb::Stop);
        if fault == "unreported" {
            cluster.crash("db-1");
        }
        cluster.failing.clear();
        cluster.disconnect(agent, false).order("db-1", Verb::Start);
        assert_eq!(cluster.took(&["lead"]), [""; 0], "{fault}");
        cluster.order("db-0", Verb::Start);
        assert_eq!(cluster.took(&["lead", "follow"]), ["lead db-0", "follow db-1"], "{fault}");
    }
}

#[test]
fn a_follower_that_has_lost_its_leader_takes_over() {
    let mut cluster = pair(CHECKED);
    cluster.set(&cluster.task("db-1").0.clone(), running(Some(false)));
    cluster.failing.insert("probe");
    cluster.run().log.clear();
    cluster.failing.clear();
    assert_eq!(cluster.crash("db-0").run().took(&["probe", "lead"]), ["probe", "lead db-1"]);
}

#[test]
fn an_unready_follower_becomes_stale_only_if_its_leader_responds() {
    let mut cluster = pair(CHECKED);
    let task = cluster.task("db-1").0.clone();
    cluster.set(&task, running(Some(false)));
    assert_eq!(data(cluster.run()), [PodData::Current, PodData::Stale]);
    assert_eq!(cluster.clone().crash("db-0").run().took(&["lead"]), ["lead db-0"]);
    cluster.set(&task, running(Some(true)));
    assert_eq!(cluster.run().took(&["kill", "follow"]), ["follow db-1"]);

    cluster.failing.insert("probe");
    cluster.set(&task, running(Some(false)));
    assert_eq!(data(cluster.run()), [PodData::Current; 2]);
}

#[test]
fn an_update_passes_the_lead_unless_the_follower_cannot_catch_up() {
    let mut cluster = pair(CHECKED);
    let log = cluster.update(json!({"motto": "new"})).took(&["kill", "follow", "lead"]);
    assert_eq!(log[..3], ["kill db-1", "follow db-1", "kill db-0"]);
    assert!(cluster.pod("db-1").leads);
    cluster.failing.insert("follow");
    let log = cluster.update(json!({"motto": "newer"})).took(&["kill", "lead"]);
    assert_eq!(log, ["kill db-0", "kill db-1", "kill db-0", "lead db-1"]);
}

#[test]
fn a_leader_keeps_its_volume_until_another_pod_leads() {
    for verb in [REPLACE, Verb::Remove { delete_data: true, force: false }] {
        let mut cluster = pair(CHECKED);
        cluster.stored = cluster.ordered("db-0", verb, false).ok();
        while cluster.took(&["kill db-0"]).is_empty() {
            assert!(cluster.event());
        }
        let log = cluster.crash("db-1").run().took(&["lead", "destroy"]);
        assert_eq!(log, ["lead db-0", "lead db-1", "destroy services/log/db-0"]);
    }
}

#[test]
fn a_follower_with_a_shared_log_stays_current_while_it_is_stopped() {
    let mut cluster = pair("synchronous = true\nshared_log = true");
    cluster.order("db-1", Verb::Stop).order("db-0", Verb::Stop).order("db-1", Verb::Start);
    assert_eq!(
        (cluster.took(&["lead"]), told(&cluster, "db-1")),
        (vec!["lead db-1".into()], "current".into())
    );
    assert_eq!(data(&cluster), [PodData::Stale, PodData::Current]);
}

#[test]
fn a_drain_moves_the_lead_and_scaling_down_keeps_the_leader() {
    let mut cluster = pair("synchronous = true");
    let agent = cluster.task("db-0").1.agent;
    cluster.masters.agent(agent).draining = true;
    assert_eq!(cluster.run().took(&["kill", "lead"]), ["kill db-0", "lead db-1"]);
    cluster.update(json!({"controllers": 1}));
    assert_eq!(Vec::from_iter(cluster.detail().pods.into_iter().map(|pod| pod.name)), ["db-1"]);

    cluster.masters.agent(agent).draining = false;
    cluster.update(json!({"controllers": 2}));
    assert_eq!(
        (cluster.took(&["lead", "follow"]), told(&cluster, "db-0")),
        (vec!["follow db-0".into()], "stale".into())
    );
    cluster.order("db-0", Verb::Promote);
    assert_eq!(
        cluster.took(&["kill", "lead", "follow"]),
        ["follow db-0", "kill db-1", "lead db-0", "follow db-1"]
    );
}

#[test]
fn a_reinstall_starts_pods_with_data_together_and_keeps_the_leader() {
    let mut cluster = pair("");
    cluster.order("db-0", Verb::Stop).change(|it| it.uninstall(false, 0)).log.clear();
    cluster.install(PAIR, json!({"controllers": 2}));
    assert_eq!(cluster.took(&["launch", "lead"]), ["launch db-0", "launch db-1", "lead db-1"]);
    cluster.order("db-0", Verb::Stop).change(|it| it.uninstall(false, 0)).log.clear();
    assert_eq!(cluster.install(PAIR, json!({})).took(&["launch"]), ["launch db-1"]);
}

#[test]
fn volumes_without_a_record_need_a_decision_unless_there_is_one() {
    let mut cluster = Cluster::new(2);
    cluster.put_volume("services/log/db-0", AgentId(1), 1 << 20);
    assert_eq!(cluster.clone().install(PAIR, json!({"controllers": 2})).took(&["lead"]), ["lead db-0"]);
    cluster.put_volume("services/log/db-1.2", AgentId(2), 1 << 20);
    let summary = cluster.install(PAIR, json!({})).detail().summary;
    assert_eq!((summary.needs_decision, summary.status), (true, Status::Waiting));
    assert!(summary.waiting.unwrap().contains("the volume of db-1 may have later writes"));
    assert_eq!(cluster.took(&["lead", "create"]), [""; 0]);
}

#[test]
fn after_a_restore_of_the_masters_only_a_leader_that_still_runs_is_trusted() {
    let mut cluster = pair("synchronous = true");
    let backup = cluster.stored.clone();
    cluster.generation = 1;
    assert!(cluster.run().detail().summary.settled && cluster.pod("db-0").leads);

    cluster.order("db-1", Verb::Promote).log.clear();
    (cluster.stored, cluster.generation) = (backup, 2);
    assert!(cluster.run().detail().summary.needs_decision);
    assert_eq!((cluster.took(&["lead"]).len(), data(&cluster)), (0, vec![PodData::Unknown; 2]));
}

#[test]
fn neither_a_restore_nor_a_lower_count_makes_the_decision_for_the_user() {
    let mut cluster = pair("");
    cluster
        .order("db-1", Verb::Promote)
        .update(json!({"controllers": 1}))
        .change(|it| it.uninstall(false, 0));
    cluster.masters.volumes.remove("services/log/db-1");
    cluster.run().install(PAIR, json!({})).log.clear();
    cluster.generation = 1;
    assert!(cluster.run().detail().summary.needs_decision && cluster.took(&["lead"]).is_empty());

    let mut cluster = Cluster::new(2);
    cluster.put_volume("services/log/db-0", AgentId(1), 1 << 20);
    cluster.put_volume("services/log/db-1", AgentId(2), 1 << 20);
    cluster.install(PAIR, json!({"controllers": 2})).update(json!({"controllers": 1}));
    for pod in ["db-0", "db-1"] {
        let refusal =
            cluster.ordered(pod, Verb::Remove { delete_data: true, force: false }, false).unwrap_err();
        assert!(refusal.to_string().ends_with("--accept-data-loss"), "{refusal}");
    }
}

#[test]
fn an_update_of_peers_waits_until_the_last_pod_has_caught_up() {
    let mut cluster = Cluster::new(3);
    cluster.install(&PAIR.replace("lead = ", "before_stop = "), json!({"controllers": 3})).log.clear();
    cluster.failing.insert("follow");
    cluster.update(json!({"motto": "new"}));
    assert_eq!(cluster.took(&["kill"]), ["kill db-0"]);
    assert!(
        cluster.ordered("db-1", REPLACE, false).unwrap_err().to_string().contains("db-0 has not caught up")
    );
    cluster.failing.clear();
    assert_eq!(cluster.run().took(&["kill"]), ["kill db-1", "kill db-2"]);

    // Nothing tells which of them ended last.
    cluster.failing.insert("follow");
    for name in Vec::from_iter(cluster.tasks.keys().cloned()) {
        cluster.set(&name, ended("terminated by signal 9"));
    }
    assert_eq!(data(cluster.run()), [PodData::Unknown; 3]);
}

#[test]
fn a_pod_is_not_replaced_if_other_pods_cannot_do_without_it() {
    let refusal =
        |cluster: &Cluster, pod| cluster.ordered(pod, REPLACE, false).err().map(|it| it.to_string());
    assert!(refusal(&three_brokers(), "controller-0").unwrap().contains("is the only controller pod"));
    assert!(refusal(Cluster::new(1).install(LOG, json!({})), "controller-0").unwrap().contains("only copy"));

    let (mut cluster, plan) = (Cluster::new(3), PAIR.replace("lead = ", "quorum = true\nbefore_stop = "));
    assert!(refusal(cluster.install(&plan, json!({"controllers": 2})), "db-0").unwrap().contains("majority"));
    assert_eq!(refusal(cluster.update(json!({"controllers": 3})), "db-0"), None);
}

#[test]
fn an_uninstall_keeps_a_volume_that_was_not_handed_over_and_a_reinstall_continues() {
    let mut cluster = three_brokers();
    cluster.failing.insert("empty");
    let removal =
        cluster.ordered("broker-1", Verb::Remove { delete_data: true, force: false }, false).unwrap();
    let actual = cluster.observed();
    assert_eq!(removal.preview(cluster.stored.as_ref(), &actual, 0).destroys, ["services/log/broker-1"]);
    cluster.change(|_| removal).change(|it| it.uninstall(false, 0));
    assert_eq!(cluster.took(&["destroy"]), [""; 0]);

    cluster.failing.clear();
    cluster.install(LOG, json!({"brokers": 1}));
    assert_eq!(cluster.took(&["empty", "destroy"]), ["empty broker-2", "empty broker-1"]);
}

#[test]
fn a_new_image_is_pulled_before_a_pod_is_stopped() {
    let with = |cluster: &mut Cluster, tag: &str| {
        let release = Release::new(package(&format!("{WEB}image = 'web:{tag}'")), json!({})).unwrap();
        cluster.change(|it| it.update(release, true, it.changed_ms).unwrap()).took(&["pull", "kill"])
    };
    let mut cluster = Cluster::new(2);
    cluster.install(&format!("{WEB}image = 'web:1'"), json!({})).log.clear();
    assert!(with(&mut cluster, "missing").iter().all(|entry| entry.starts_with("pull")));
    let pod = cluster.pod("web-0");
    assert_eq!(
        (pod.state, pod.waiting.unwrap()),
        (PodState::Ready, "its new image cannot be pulled: no such tag".into())
    );
    cluster.stored.as_mut().unwrap().changed_ms = cluster.now;
    let log = with(&mut cluster, "2");
    assert_eq!(log[log.len() - 4..], ["pull web-0", "pull web-1", "kill web-0", "kill web-1"]);
}

#[test]
fn a_preview_hides_passwords_and_a_volume_cannot_shrink() {
    let mut cluster = three_brokers();
    let (actual, old) = (cluster.observed(), cluster.installed());
    let release = Release::new(package(&LOG.replace("PASSWORD", "KEY")), json!({"brokers": 3})).unwrap();
    let changes =
        json!(old.update(release, true, 0).unwrap().preview(Some(old), &actual, 0).changes).to_string();
    let password = cluster.detail().secrets["admin"].as_str().unwrap().to_owned();
    assert!(changes.contains("KEY=********") && !changes.contains(&password), "{changes}");

    let refusal = cluster.updated(&json!({"disk": 50})).check_sizes(old, &actual).unwrap_err().to_string();
    assert!(refusal.contains("broker-0 has 100MiB and cannot shrink to 50MiB"), "{refusal}");
    assert_eq!(cluster.updated(&json!({"disk": 200})).check_sizes(old, &actual), Ok(()));
}

/// The records are of `LOG` with two controllers, of which the second led last, and two brokers.
#[test]
fn records_of_release_ffd024bd_keep_their_tasks_passwords_and_leader() {
    let all: Value =
        serde_json::from_str(include_str!("../../../../../../tests/data/ffd024bd/installations.json"))
            .unwrap();
    let read = |name: &str| serde_json::from_value::<Installation>(all[name]["installation"].clone()).ok();
    let mut cluster = Cluster::new(3);
    cluster
        .install(LOG, json!({"controllers": 2, "brokers": 2}))
        .order("controller-0", Verb::Restart)
        .log
        .clear();
    // The same commands give the same places. Only the numbers in the task ids differ.
    let mut stored = read("installed").unwrap();
    stored.leaders.get_mut("controller").unwrap().task = cluster.task("controller-1").0.to_string();
    for (id, pod) in &mut stored.pods {
        let (task, _) = cluster.task(&id.to_string());
        assert!(
            all["installed"]["tasks"].to_string().contains(&format!(".{:x}.", task.fingerprint)),
            "{task}"
        );
        pod.epoch = task.epoch;
    }
    let detail = cluster.change(|_| stored).detail();
    assert_eq!((&cluster.log, detail.summary.settled), (&Vec::new(), true));
    assert_eq!(detail.secrets, all["installed"]["secrets"]);

    cluster.change(|it| it.uninstall(false, 0)).log.clear();
    cluster.stored = read("uninstalled");
    let detail = cluster.install(LOG, json!({"brokers": 2})).detail();
    assert_eq!(cluster.took(&["lead", "create"]), ["lead controller-1"]);
    assert_eq!(
        (&detail.secrets, &detail.context["generated"]),
        (&all["installed"]["secrets"], &all["installed"]["generated"])
    );
}
