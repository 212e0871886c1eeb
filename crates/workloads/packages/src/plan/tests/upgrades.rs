//! A bad update stops nothing, and a good one reaches the pod that needs it.

use serde_json::json;

use super::cluster::Cluster;
use super::copies::{CHECKED, PAIR};
use super::{WEB, package, release};
use crate::plan::records::State;
use crate::plan::{Actual, Installation, Release, Verb};

fn pair(more: &str) -> Cluster {
    let plan =
        format!("auto_rollback = true\n{PAIR}{CHECKED}\n{more}").replace("size = 1", "size = '{{disk}}'");
    let mut cluster = Cluster::new(2);
    cluster.install(&plan, json!({"controllers": 2})).log.clear();
    cluster
}

#[test]
fn a_bad_update_is_rolled_back_without_stopping_the_leader() {
    for (motto, kills, cause) in
        [("typo", &[][..], "its check in db-"), ("crashing", &["kill db-1"], "db-1 did not start")]
    {
        let mut cluster = pair("before_update = { command = ['{{motto}}'] }");
        cluster.update(json!({"motto": "good"})).order("db-0", Verb::Promote).log.clear();
        cluster.failing.insert("typo");
        assert_eq!(cluster.update(json!({"motto": motto})).took(&["kill"]), kills);
        let detail = cluster.detail();
        assert!(detail.summary.settled && detail.rolled_back.unwrap().starts_with(cause));
        let detail = cluster.change(|it| it.rollback(0).unwrap()).detail();
        assert_eq!((&detail.options["motto"], detail.rolled_back), (&json!("good"), None));
    }
}

#[test]
fn a_warning_of_after_ready_lasts_until_the_next_start() {
    let mut cluster = Cluster::new(2);
    let plan = format!("{WEB}after_ready = {{ command = ['{{{{motto}}}}'] }}");
    let notices = |cluster: &mut Cluster| Vec::from_iter(cluster.installed().notices());
    assert_eq!(
        notices(cluster.install(&plan, json!({"motto": "warning: slow"}))),
        ["web-0: slow", "web-1: slow"]
    );
    assert_eq!(notices(cluster.order("web-0", Verb::Stop)), ["web-1: slow"]);
    assert!(notices(cluster.update(json!({"motto": "fine", "mem": 256}))).is_empty());
}

#[test]
fn a_leader_can_keep_its_lead_through_an_update() {
    for (more, leader) in [("", "lead db-1"), ("keep_lead = true", "lead db-0")] {
        assert_eq!(pair(more).update(json!({"motto": "new"})).took(&["lead"]), [leader]);
    }
}

#[test]
fn a_full_volume_is_reported_and_grows_under_its_task() {
    let mut cluster = pair("");
    cluster.masters.volumes.get_mut("services/log/db-0").unwrap().used_percent = 97;
    assert!(cluster.run().detail().warnings[0].starts_with("db-0: its volume is 97% full"));
    let done = cluster.update(json!({"disk": 200})).took(&["kill", "grow"]);
    assert_eq!(done, ["grow services/log/db-1", "grow services/log/db-0"]);
    assert!(cluster.detail().summary.settled);
}

#[test]
fn an_update_reaches_a_failing_pod_that_another_waits_for() {
    let mut cluster = pair("");
    cluster.update(json!({"motto": "stuck"}));
    assert!(!cluster.crash("db-0").run().pod("db-0").current);
    assert!(cluster.crash("db-0").run().crash("db-0").run().pod("db-0").current);
}

#[test]
fn a_replaced_pod_keeps_its_ports() {
    for agents in [2, 3] {
        let mut cluster = pair("ports = ['sql', 'admin']\nkeep_ports = true");
        (3..=agents).for_each(|agent| cluster.join(agent));
        let before = cluster.pod("db-1");
        let after = cluster.order("db-1", Verb::Replace { delete_data: true }).pod("db-1");
        assert!(after.serves && after.volume != before.volume);
        assert_eq!(after.ports, before.ports);
    }
}

#[test]
fn a_new_option_keeps_the_earlier_behavior_unless_it_is_set() {
    let plan = format!("upgrade_defaults = {{ motto = 'as before' }}\n{PAIR}");
    let mut earlier = release(PAIR, json!({})).unwrap();
    let motto = |given, earlier: &_| {
        release(&plan, given).unwrap().following(earlier).unwrap().options["motto"].clone()
    };
    assert_eq!(motto(json!({}), &earlier), "hello");
    earlier.options.as_object_mut().unwrap().remove("motto");
    assert_eq!([motto(json!({}), &earlier), motto(json!({"motto": "set"}), &earlier)], ["as before", "set"]);
}

#[test]
fn a_kept_option_ignores_a_new_default_in_an_upgrade_and_a_reinstall() {
    let files = json!(package(&format!("keep_options = ['motto']\n{PAIR}"))).to_string();
    let files = files.replace("hello", "newer").replace("good", "better");
    let newer = |given| Release::new(serde_json::from_str(&files).unwrap(), given).unwrap();
    let install = |release, earlier| {
        Installation::new(("log", "services"), release, earlier, [0; 32], (&Actual::default(), 0)).unwrap()
    };
    let old = install(release(PAIR, json!({})).unwrap(), None);
    let uninstalled = Installation { state: State::Uninstalled, ..old.clone() };
    let upgraded = old.update(newer(json!({})), false, 0).unwrap();
    for (new, before) in [(&upgraded, &old), (&install(newer(json!({})), Some(&uninstalled)), &uninstalled)] {
        let options = &new.release().options;
        assert_eq!([&options["motto"], &options["flavor"]], ["hello", "better"]);
        let warnings = new.preview(Some(before), &Actual::default(), 0).warnings;
        assert_eq!(warnings, [r#"log keeps its motto "hello"; new installations get "newer""#]);
        assert_eq!(new.newest_feature().unwrap().1, proffer_types::level::V0_6);
    }
    assert!(upgraded.preview(Some(&upgraded), &Actual::default(), 0).warnings.is_empty());
    let chosen = old.update(newer(json!({"motto": "newer"})), false, 0).unwrap();
    assert_eq!(chosen.release().options["motto"], "newer");
    assert_eq!(install(newer(json!({})), None).release().options["motto"], "newer");
    let typo = release(&format!("keep_options = ['moto']\n{PAIR}"), json!({})).unwrap_err();
    assert!(typo.to_string().contains("no top-level option `moto`"), "{typo}");
}

#[test]
fn an_update_whose_pod_never_becomes_ready_is_rolled_back() {
    let mut cluster = pair("");
    assert_eq!(cluster.update(json!({"motto": "stuck"})).detail().rolled_back, None);
    cluster.now += 600_000;
    let detail = cluster.run().detail();
    assert!(detail.summary.settled && detail.rolled_back.unwrap().starts_with("db-1 was not ready"));
}

#[test]
fn reboots_are_no_failures_of_an_update() {
    let mut cluster = pair("");
    cluster.stored = Some(cluster.updated(&json!({"motto": "new"})));
    let mut reboots = 0;
    while cluster.event() {
        let starting = cluster.tasks.iter().find(|(_, it)| it.state == crate::plan::TaskState::Starting);
        if let Some(name) = starting.map(|(name, _)| name.clone()).filter(|_| reboots < 4) {
            cluster.interrupt(&name);
            reboots += 1;
        }
    }
    let detail = cluster.detail();
    assert_eq!((detail.rolled_back, detail.pods[1].failures, reboots), (None, 0, 4));
}
