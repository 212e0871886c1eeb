//! Full disks.

use proffer_cluster::AgentId;
use serde_json::json;

use super::WEB;
use super::cluster::Cluster;
use super::copies::{CHECKED, pair};
use super::failover_histories::FAILOVER;
use super::upkeep::move_pod;
use crate::plan::Verb;
use crate::plan::records::{PodData, Status};

fn failover_pair() -> (Cluster, [AgentId; 2]) {
    let cluster = pair(&format!("{CHECKED}\n{FAILOVER}"));
    let agents = ["db-0", "db-1"].map(|pod| cluster.task(pod).1.agent);
    (cluster, agents)
}

#[test]
fn a_full_leader_hands_over_and_rejoins_once_it_has_room() {
    let (mut cluster, [first, second]) = failover_pair();
    cluster.failing.extend(["has_end", "follow"]);
    assert_eq!(cluster.set_full(first, true).run().took(&["lead"]), ["lead db-1"]);
    assert_eq!(cluster.pod("db-0").data, Some(PodData::Stale));
    cluster.failing.clear();
    let freed_ms = cluster.now;
    assert_eq!(cluster.set_full(first, false).run().took(&["lead", "follow"]), ["follow db-0"]);
    assert_eq!(cluster.detail().summary.status, Status::Running);
    assert_eq!(cluster.set_full(second, true).run().took(&["lead"]), ["lead db-0"]);
    assert!(cluster.now >= freed_ms + 30_000);
}

#[test]
fn a_full_leader_keeps_running_without_a_fit_follower() {
    let unfit: [fn(&mut Cluster, AgentId); 5] = [
        |cluster, agent| _ = cluster.set_full(agent, true),
        |cluster, _| {
            cluster.masters.volumes.get_mut("services/log/db-1").unwrap().free_bytes = Some(80 << 10)
        },
        |cluster, agent| cluster.set_away(agent, true),
        |cluster, _| _ = cluster.failing.insert("probe"),
        |cluster, _| _ = cluster.crash("db-1").failing.insert("follow"),
    ];
    for (case, make_unfit) in unfit.into_iter().enumerate() {
        let (mut cluster, [first, second]) = failover_pair();
        make_unfit(&mut cluster, second);
        assert_eq!(cluster.set_full(first, true).run().took(&["lead", "kill"]), [""; 0], "{case}");
        assert!(cluster.pod("db-0").cannot_write.is_some(), "{case}");
    }
}

#[test]
fn a_full_leader_moves_although_its_follower_cannot_catch_up() {
    let (mut cluster, [first, _]) = failover_pair();
    cluster.join(3);
    cluster.crash("db-1").failing.insert("follow");
    cluster.run().set_full(first, true).run().took(&[]);
    assert!(cluster.detail().summary.waiting.unwrap().contains("no room to write"));
    cluster.masters.volumes.get_mut("services/log/db-0").unwrap().moving = true;
    assert_eq!(cluster.run().took(&["kill", "lead"]), ["kill db-0"]);
    assert!(!format!("{:?}", cluster.detail()).contains("accept-data-loss"));
    cluster.failing.clear();
    cluster.set_full(first, false).end_move("services/log/db-0", AgentId(3));
    assert_eq!(cluster.run().took(&["lead"]), ["lead db-0"]);
    assert_eq!(cluster.detail().summary.status, Status::Running);
}

#[test]
fn a_followers_move_restarts_the_leader_only_if_that_uses_its_address() {
    for (table, restarts) in [("env", true), ("follower_env", false)] {
        let peers = "{ PEERS = '{{#pods.db}}{{host}} {{/pods.db}}' }";
        let mut cluster = pair(&format!("{CHECKED}\n{FAILOVER}\n{table} = {peers}"));
        cluster.join(3);
        let (leader, before) =
            (cluster.task("db-0").0.clone(), cluster.task("db-1").1.spec.env["PEERS"].clone());
        move_pod(&mut cluster, "db-1", 3);
        assert_eq!(*cluster.task("db-0").0 != leader, restarts);
        assert_eq!(cluster.detail().summary.status, Status::Running);
        assert_ne!(cluster.order("db-1", Verb::Promote).task("db-0").1.spec.env["PEERS"], before);
    }
}

#[test]
fn a_disk_that_is_full_for_a_moment_moves_nothing() {
    let (mut cluster, [first, _]) = failover_pair();
    cluster.set_full(first, true).event();
    assert_eq!(cluster.set_full(first, false).run().took(&["lead", "kill"]), [""; 0]);
}

#[test]
fn a_full_follower_leads_only_as_a_last_resort() {
    let (mut cluster, [first, second]) = failover_pair();
    let actual = cluster.set_full(second, true).observed();
    let promoted = cluster.ordered("db-1", Verb::Promote, false).unwrap();
    assert!(promoted.check_successors(cluster.installed(), &actual, cluster.now).is_err());
    assert_eq!(cluster.clone().crash("db-0").run().took(&["lead"]), ["lead db-0"]);
    assert_eq!(cluster.disconnect(first, true).took(&["lead"]), ["lead db-1"]);
}

#[test]
fn a_full_pod_is_reported_and_still_takes_commands() {
    let (mut stateful, mut stateless) = (pair(CHECKED), Cluster::new(2));
    stateful.set_full(stateful.task("db-0").1.agent, true);
    let agent = stateless.install(WEB, json!({})).task("web-0").1.agent;
    stateless.masters.agent(agent).problem = Some(proffer_types::volume::full("the disk", "nothing is free"));
    for mut cluster in [stateful, stateless] {
        assert_eq!(cluster.run().took(&["kill"]), [""; 0]);
        let detail = cluster.detail();
        let summary = &detail.summary;
        assert_eq!((summary.status, summary.healthy, summary.settled), (Status::Waiting, 1, true));
        assert!(summary.cannot_write[0].contains("the disk is full") && detail.pods[0].serves, "{detail:?}");
        assert_eq!([summary.waiting.as_ref(), detail.warnings.first()], [summary.cannot_write.first(); 2]);
    }
}
