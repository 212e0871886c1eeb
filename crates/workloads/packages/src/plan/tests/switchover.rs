//! A planned stop of a leader loses neither writes nor the service.

use proffer_types::AgentId;
use proffer_types::agent::Contact;
use serde_json::json;

use super::cluster::Cluster;
use super::copies::{CHECKED, PAIR, pair};
use crate::plan::records::PodData;
use crate::plan::{Verb, holder};
use proffer_cluster::testing::unreserved;

const REPLACE: Verb = Verb::Replace { delete_data: true };

fn stop_leader(cluster: &mut Cluster, how: &str) {
    let agent = cluster.task("db-0").1.agent;
    let (pod, verb) = match how {
        "drain" => return cluster.masters.agent(agent).draining = true,
        "update" => return cluster.stored = Some(cluster.updated(&json!({"motto": "new"}))),
        "promote" => ("db-1", Verb::Promote),
        "restart" => ("db-0", Verb::Restart),
        "stop" => ("db-0", Verb::Stop),
        "replace" => ("db-0", REPLACE),
        _ => ("db-0", Verb::Remove { delete_data: true, force: how == "force" }),
    };
    cluster.stored = cluster.ordered(pod, verb, false).ok();
}

#[test]
fn a_follower_without_the_last_writes_is_not_promoted() {
    for how in ["restart", "update", "promote", "replace", "remove", "force", "stop", "drain"] {
        let mut cluster = pair(CHECKED);
        let agent = cluster.task("db-0").1.agent;
        stop_leader(&mut cluster, how);
        assert!(cluster.clone().run().pod("db-1").leads, "{how}");
        while cluster.took(&["kill db-0"]).is_empty() {
            assert!(cluster.event(), "{how}");
        }
        cluster.failing.extend(["follow", "has_end"]);
        cluster.fail_over();
        assert_eq!(cluster.run().pod("db-1").data, Some(PodData::Stale), "{how}");
        match how {
            "force" => _ = cluster.order("db-0", Verb::Add { start: true }),
            "stop" => _ = cluster.order("db-0", Verb::Start),
            _ => cluster.masters.agent(agent).draining = false,
        }
        assert_eq!(cluster.run().took(&["lead", "destroy"]), ["lead db-0"], "{how}");
        assert!(cluster.pod("db-0").serves, "{how}");
    }
}

#[test]
fn a_kill_by_an_operator_is_checked_and_a_later_crash_is_not() {
    for (more, keeps_lead) in [(CHECKED, false), ("synchronous = true", true)] {
        let mut cluster = pair(more);
        cluster.kill(&cluster.task("db-0").0.clone());
        assert_eq!(cluster.clone().run().pod("db-0").leads, keeps_lead);
        cluster.failing.insert("has_end");
        assert_eq!(cluster.run().took(&["lead"]), ["lead db-0"]);
        assert_eq!(cluster.crash("db-0").run().took(&["lead"]), ["lead db-1"]);
    }
}

#[test]
fn a_leader_serves_until_its_successor_responds() {
    for more in [CHECKED, "", "synchronous = true\nshared_log = true"] {
        for how in ["promote", "replace", "remove", "drain"] {
            let mut cluster = pair(more);
            cluster.failing.insert("follow");
            stop_leader(&mut cluster, how);
            assert_eq!(cluster.run().took(&["kill"]), [""; 0], "{how}");
            assert!(cluster.pod("db-0").serves && !cluster.detail().summary.settled, "{how}");
            cluster.failing.clear();
            assert!(cluster.run().pod("db-1").leads, "{how}");
        }
    }
}

#[test]
fn a_replaced_leader_keeps_its_volume_until_lead_has_succeeded() {
    let mut cluster = pair(CHECKED);
    cluster.failing.insert("lead");
    assert_eq!(cluster.order("db-0", REPLACE).took(&["create", "destroy"]), [""; 0]);
}

#[test]
fn without_the_hook_a_synchronous_leader_keeps_the_lead_through_a_restart() {
    let mut cluster = pair("synchronous = true");
    cluster.order("db-0", Verb::Restart).update(json!({"motto": "new"}));
    assert_eq!(cluster.took(&["lead"]), ["lead db-0"; 2]);
    assert!(cluster.order("db-0", Verb::Stop).pod("db-1").leads);
}

#[test]
fn an_order_for_a_lost_leader_does_not_prevent_the_failover() {
    for verb in [Verb::Restart, Verb::Stop, REPLACE] {
        let mut cluster = pair(CHECKED);
        let agent = cluster.task("db-0").1.agent;
        cluster.failing.insert("has_end");
        cluster.disconnect(agent, true).order("db-0", verb).remove_agent(agent);
        assert!(cluster.pod("db-1").leads, "{verb:?}");
    }
}

#[test]
fn the_hook_needs_caught_up_and_is_unknown_to_release_0_4() {
    assert!(pair(CHECKED).installed().unknown_to_0_4().is_some());
    assert!(super::release(&PAIR.replace("caught_up", "before_switchover"), json!({})).is_err());
}

#[test]
fn a_leader_that_came_back_is_not_stopped_again_for_the_same_follower() {
    let mut cluster = pair(&format!("{CHECKED}\nshared_log = true"));
    stop_leader(&mut cluster, "replace");
    while cluster.took(&["kill"]).is_empty() {
        assert!(cluster.event());
    }
    cluster.failing.extend(["follow", "has_end"]);
    assert_eq!(cluster.run().took(&["kill", "lead"]), ["lead db-0"]);
}

#[test]
fn a_planned_stop_waits_for_a_stopped_agent_with_clients() {
    for how in ["promote", "drain", "update"] {
        let mut cluster = Cluster::new(2);
        for agent in cluster.masters.agents.values_mut() {
            agent.features.get_or_insert_default().extend(["volumes", "named_networks"].map(String::from));
        }
        let mut installation =
            cluster.candidate(&format!("{PAIR}{CHECKED}"), json!({"controllers": 2})).unwrap();
        installation.network = Some("shop".into());
        cluster.stored = Some(installation);
        cluster.run().join(3);
        assert_eq!(cluster.detail().summary.waiting, None);
        cluster.masters.reserve(AgentId(3), holder("shop/client"), &unreserved(Cluster::total()));
        let client = cluster.masters.agent(AgentId(3));
        (client.disconnected, client.contact) = (true, Contact::Restarting);
        stop_leader(&mut cluster, how);
        let stopped = cluster.run().took(&["kill"]);
        let why = cluster.detail().summary.waiting.unwrap_or_default();
        assert!(stopped.is_empty() && why.contains("clients on n3"), "{how}: {stopped:?}, {why}");
        cluster.masters.agent(AgentId(3)).unreachable = true;
        assert!(cluster.run().took(&["kill"]).contains(&"kill db-0".to_owned()), "{how}");
    }
}
