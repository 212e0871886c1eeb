//! A pod hands its data over before it is replaced.

use serde_json::json;

use super::cluster::Cluster;
use super::lifecycle::three_brokers;
use super::{LOG, WEB};
use crate::plan::records::PodData;
use crate::plan::{Verb, Volume, VolumeState};

const REPLACE: Verb = Verb::Replace { delete_data: true };

fn refusal(cluster: &Cluster, pod: &str, verb: Verb) -> String {
    cluster.ordered(pod, verb, false).map(drop).unwrap_err().to_string()
}

#[test]
fn before_replace_or_else_before_remove_runs_first() {
    let own = LOG.replace("after_remove =", "before_replace = { command = ['move'] }\nafter_remove =");
    for (plan, hook) in [(LOG, "empty broker-1"), (own.as_str(), "move")] {
        let mut cluster = Cluster::new(3);
        cluster.install(plan, json!({"brokers": 2})).order("broker-1", REPLACE);
        let log = cluster.took(&["empty", "move", "kill", "destroy"]);
        assert_eq!(log, [hook, "kill broker-1", "destroy services/log/broker-1"]);
        assert!(cluster.detail().summary.settled);
    }
}

#[test]
fn a_failing_hand_over_is_retried_cancelled_or_skipped() {
    let mut cluster = three_brokers();
    cluster.failing.insert("empty");
    cluster.order("broker-1", REPLACE).fail_over();
    assert_eq!(cluster.run().pod("broker-1").data, Some(PodData::HandingOver));
    assert_eq!(cluster.took(&["kill", "destroy"]), [""; 0]);
    for verb in [REPLACE, Verb::Remove { delete_data: false, force: false }] {
        assert!(refusal(&cluster, "broker-2", verb).contains("together with broker-1"));
    }

    assert!(cluster.clone().order("broker-1", Verb::Restart).detail().summary.settled);
    assert_eq!(cluster.clone().change(|it| it.uninstall(false, 0)).took(&["destroy"]), [""; 0]);
    let skipped = cluster.ordered("broker-1", Verb::Replace { delete_data: false }, true).unwrap();
    let log = cluster.clone().change(|_| skipped).took(&["create", "destroy"]);
    assert_eq!(log, ["create services/log/broker-1.1"]);
    cluster.failing.clear();
    assert_eq!(cluster.run().took(&["destroy"]), ["destroy services/log/broker-1"]);
}

#[test]
fn a_hand_over_and_its_hook_are_unknown_to_release_0_4() {
    let is_unknown =
        |it: &Cluster, verb| it.ordered("broker-1", verb, false).unwrap().unknown_to_0_4().is_some();
    assert_eq!([Verb::Restart, REPLACE].map(|verb| is_unknown(&three_brokers(), verb)), [false, true]);
    for key in ["before_replace = { command = ['move'] }", "shared_log = false"] {
        let plan = LOG.replace("after_remove =", &format!("{key}\nafter_remove ="));
        assert!(is_unknown(Cluster::new(3).install(&plan, json!({"brokers": 2})), Verb::Restart), "{key}");
    }
}

#[test]
fn data_that_cannot_move_needs_consent() {
    let mut cluster = Cluster::new(2);
    cluster.install(&format!("{WEB}volume = {{ path = 'data', size = 1 }}"), json!({}));
    assert!(refusal(&cluster, "web-0", REPLACE).contains("cannot move it"));
    let mut cluster = Cluster::new(2);
    assert!(refusal(cluster.install(LOG, json!({"brokers": 1})), "broker-0", REPLACE).contains("only copy"));
    assert!(refusal(three_brokers().order("broker-0", Verb::Stop), "broker-0", REPLACE).contains("Start it"));
    Cluster::new(2).install(WEB, json!({})).order("web-0", REPLACE);
}

#[test]
fn a_pod_on_an_unreachable_agent_is_replaced_at_once() {
    let mut cluster = three_brokers();
    let agent = cluster.task("broker-2").1.agent;
    cluster.disconnect(agent, true).order("broker-2", REPLACE);
    assert_eq!(cluster.took(&["empty", "create"]), ["create services/log/broker-2.1"]);
}

#[test]
fn a_volume_that_can_be_adopted_is_abandoned_only_with_consent() {
    let mut cluster = Cluster::new(2);
    cluster.install(&format!("{WEB}volume = {{ path = 'data', size = 1 }}"), json!({}));
    let [gone, agent] = ["web-0", "web-1"].map(|pod| cluster.task(pod).1.agent);
    let (name, adopt) = ("services/log/web-0", "`proffer volume adopt services/log/web-0`");
    assert!(cluster.remove_agent(gone).pod("web-0").waiting.unwrap().contains(adopt));
    let found = Volume { agent, state: VolumeState::Unclaimed, ..cluster.masters.volumes[name].clone() };
    // Beside the lost record, or in its place.
    for key in ["copy", name] {
        let mut cluster = cluster.clone();
        cluster.masters.volumes.insert(key.into(), found.clone());
        let hint = cluster.run().pod("web-0").waiting.unwrap();
        assert!(hint.contains(adopt) && !hint.contains("replace"), "{hint}");
        assert!(refusal(&cluster, "web-0", REPLACE).contains(adopt));
        assert!(cluster.ordered("web-0", REPLACE, true).is_ok());
    }
}
