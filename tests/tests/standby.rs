//! A new leader continues the sessions and the endpoint tables that it prepared as a follower.

use std::time::Duration;

use proffer_agent::compact::decompress;
use proffer_tests::cluster::{Cluster, Failure, Identity, Options, PlayedAgent, READY_LIMIT, until};
use proffer_tests::load::{Job, Launcher};
use proffer_types::Resources;
use tokio::time::timeout;

use super::masters::founded;

#[tokio::test]
async fn an_agent_resumes_its_standby_session() {
    let mut cluster = Cluster::start(Options { masters: 3, ..Options::default() }).await;
    // An agent dials instead if its standby session is not open yet, or if the election is slow.
    until("a resumed session", 4 * READY_LIMIT, async || {
        let leader = cluster.leader().await;
        cluster.masters[leader].kill();
        let ran = cluster.run(READY_LIMIT, &["run", "--", "true"]).await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
        cluster.masters[leader].start();
        cluster.ready(READY_LIMIT).await;
        cluster.agents[0].log_text().contains("resuming the standby session").then_some(())
    })
    .await;
}

/// Obeys orders until this many endpoints have arrived. Returns whether the table was reset.
async fn receive(agent: &mut PlayedAgent, me: &mut Identity, tasks: usize) -> Result<bool, Failure> {
    let (mut received, mut was_reset) = (0, false);
    while received < tasks {
        for mut part in timeout(READY_LIMIT, agent.step(me, |_| {})).await?? {
            decompress(&mut part)?;
            received += part.records.iter().filter(|it| !it.framework.is_empty()).count();
            (me.endpoints_digest, was_reset) = (part.digest, was_reset || part.reset);
        }
    }
    assert_eq!(received, tasks);
    Ok(was_reset)
}

#[tokio::test]
async fn a_new_leader_sends_only_the_endpoints_that_an_agent_has_missed() -> Result<(), Failure> {
    let mut cluster = Cluster::start(Options { masters: 3, agents: 0, ..Options::default() }).await;
    founded(&cluster).await;
    let (leader, mut me) = (cluster.leader().await, Identity::new(1));
    (me.info.address, me.endpoints_digest) = (Some([127, 0, 0, 1].into()), Some(0));
    me.info.resources = Resources::parse("cpus:100;mem:200GiB")?;
    let mut agent = PlayedAgent::open(&cluster.masters[leader].address, None, &mut me).await?;
    let (mut framework, mut digests) = (Launcher::of_services(&cluster.addresses(), None).await?, Vec::new());
    for tasks in [100, 3, 4] {
        framework.hold(1).await?;
        let job = Job { tasks, per_accept: tasks, in_flight: 1, finish: false };
        tokio::try_join!(framework.run(job), receive(&mut agent, &mut me, tasks))?;
        digests.push(me.endpoints_digest);
    }
    cluster.masters[leader].kill();
    me.endpoints_digest = digests[0];
    let mut agent =
        PlayedAgent::open(&cluster.masters[cluster.leader().await].address, None, &mut me).await?;
    assert!(!receive(&mut agent, &mut me, 7).await?);
    assert_eq!(me.endpoints_digest, digests[2]);
    timeout(Duration::from_secs(60), framework.offered_again()).await??;
    assert_eq!(framework.tasks(), 107);
    Ok(())
}
