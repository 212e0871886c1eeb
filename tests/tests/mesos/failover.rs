//! Redirects, lost leaders and unreachable agents.

use nix::sys::signal::Signal;
use proffer_tests::cluster::mesos::{Http, JSON, PATH, Scheduler, accept, launch, subscription, task};
use proffer_tests::cluster::{Cluster, Options, until};
use serde_json::{Value, json};

use super::capabilities;
use crate::LIMIT;

async fn leader(cluster: &Cluster) -> String {
    cluster.masters[cluster.leader().await].address.clone()
}

/// MV-2, MV-3, MV-22 and MV-23.
#[tokio::test]
async fn a_framework_keeps_its_id_and_tasks_when_masters_fail() {
    let mut cluster = Cluster::start(Options { masters: 3, ..Options::default() }).await;
    let (first, follower) =
        (leader(&cluster).await, cluster.masters[cluster.follower().await].address.clone());
    let get = async |address: &str| {
        Http::connect(address).await.request(&format!("GET {PATH}?a=ü"), &[], b"").await
    };
    let reply = get(&first).await;
    assert_eq!((reply.status, reply.header("Allow")), (405, Some("POST")));
    let reply = get(&follower).await;
    assert_eq!((reply.status, reply.header("Location")), (307, Some(&*format!("http://{first}{PATH}?a=ü"))));
    let info = json!({"id": {"value": "20f2-0007"}});
    let reply = Http::connect(&follower).await.post(&[JSON], subscription(info.clone()).to_string()).await;
    assert_eq!((reply.status, reply.header("Location")), (307, Some(&*format!("http://{first}{PATH}"))));

    let mut framework = Scheduler::subscribe(&first, info.clone()).await;
    assert_eq!(framework.caller.framework_id, info["id"]);
    let operations = [launch(&[task("alive", "exec sleep 3600"), task("ended", "true")])];
    let offer = framework.operate(&operations).await;
    framework.state("alive", "TASK_RUNNING").await;
    let mut unacknowledged = framework.update("ended").await;
    while unacknowledged["state"] != "TASK_FINISHED" {
        framework.caller.acknowledge(&unacknowledged).await;
        unacknowledged = framework.update("ended").await;
    }
    let index = cluster.leader().await;
    cluster.masters[index].kill();
    assert_eq!(framework.end().await, None);

    let mut framework = Scheduler::subscribe(&leader(&cluster).await, info.clone()).await;
    assert_eq!(framework.caller.framework_id, info["id"]);
    // A client that lost the response retries at the new leader.
    framework.caller.tell("ACCEPT", accept(&offer, &operations)).await;
    assert_eq!(framework.state("ended", "TASK_FINISHED").await["uuid"], unacknowledged["uuid"]);
    assert_eq!(framework.drain().await, Vec::<Value>::new());

    cluster
        .masters
        .iter_mut()
        .enumerate()
        .filter(|(other, _)| *other != index)
        .for_each(|(_, master)| master.kill());
    cluster.masters[index].start();
    until("a master", LIMIT, async || tokio::net::TcpStream::connect(&first).await.ok()).await;
    assert_eq!(get(&first).await.status, 503);
    cluster
        .masters
        .iter_mut()
        .enumerate()
        .filter(|(other, _)| *other != index)
        .for_each(|(_, master)| master.start());
    let mut framework = Scheduler::subscribe(&leader(&cluster).await, info.clone()).await;
    assert_eq!(framework.caller.framework_id, info["id"]);
    framework.caller.tell("RECONCILE", json!({})).await;
    framework.state("alive", "TASK_RUNNING").await;
    framework.teardown().await;
    cluster.all_free(LIMIT).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// MV-31.
#[tokio::test]
async fn tasks_of_an_unreachable_agent_are_reported_by_capability() {
    let cluster = Cluster::start(Options { heartbeat_ms: 500, ..Options::default() }).await;
    let mut frameworks = Vec::new();
    for (declared, state) in [(&["PARTITION_AWARE"][..], "TASK_UNREACHABLE"), (&[], "TASK_LOST")] {
        let info = json!({"capabilities": capabilities(declared)});
        let mut framework = Scheduler::subscribe(&cluster.masters[0].address, info).await;
        let offer = framework.offer().await;
        framework.caller.tell("SUPPRESS", Value::Null).await;
        framework.caller.tell("ACCEPT", accept(&offer, &[launch(&[task("t", "exec sleep 3600")])])).await;
        framework.state("t", "TASK_RUNNING").await;
        frameworks.push((framework, state));
    }
    cluster.agents[0].signal(Signal::SIGSTOP);
    for (framework, state) in &mut frameworks {
        let status = framework.state("t", state).await;
        assert_eq!(status["reason"], "REASON_AGENT_REMOVED");
        assert!(status["unreachable_time"]["nanoseconds"].as_u64() > Some(0), "{status}");
        assert_eq!(framework.event("FAILURE", |_| true).await["agent_id"], status["agent_id"]);
    }
    cluster.agents[0].signal(Signal::SIGCONT);
    for (mut framework, _) in frameworks {
        assert_eq!(framework.state("t", "TASK_RUNNING").await["reason"], "REASON_AGENT_REREGISTERED");
        framework.teardown().await;
    }
    cluster.all_free(LIMIT).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}
