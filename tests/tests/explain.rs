//! Why a framework gets no offers: each cause is made to happen, and must be named first.

use std::time::Duration;

use proffer_tests::cluster::{Cluster, Framework, Options, info, shell, spec, until};
use proffer_types::{FrameworkInfo, TaskState};
use serde_json::Value;

use super::{LIMIT, good, json};

/// What an agent has.
const ALL: &str = "cpus:4;mem:4GiB";

fn id(framework: &Framework) -> String {
    framework.id().text(framework.handle.identity().cluster.tag())
}

async fn explained(cluster: &Cluster, framework: &str) -> Value {
    json(cluster.run(LIMIT, &["framework", "explain", framework, "-o", "json"]).await)
}

/// Waits until this is the first cause for the framework.
async fn first_cause(cluster: &Cluster, framework: &str, kind: &str) -> Value {
    until(kind, LIMIT, async || {
        let explanation = explained(cluster, framework).await;
        (explanation["causes"][0]["kind"] == kind).then_some(explanation)
    })
    .await
}

/// Declines the next offer with a long filter. Otherwise the offers of others are recalled for it after a second.
async fn decline_next(framework: &mut Framework) {
    framework.until("an offer", LIMIT, |it| it.offers.first().map(drop)).await;
    framework.decline_all(Duration::from_secs(600)).await;
}

#[tokio::test]
async fn whatever_keeps_a_framework_from_offers_is_named_first() {
    let options = Options { resources: ALL, offer_timeout_ms: 600_000, ..Options::default() };
    let cluster = Cluster::start(options).await;
    let masters = cluster.addresses();

    let wants = |resources: &str| FrameworkInfo {
        labels: [("wants".to_owned(), resources.to_owned())].into(),
        ..info("greedy")
    };
    let greedy = Framework::connect(&masters, wants("cpus:500;mem:1GiB")).await;
    let why = first_cause(&cluster, &id(&greedy), "too_large").await;
    assert_eq!(why["advice"], "request 4 CPUs or fewer: no agent has more");
    assert_eq!(why["causes"][0]["agents"], 1);
    greedy.handle.teardown().await.expect("torn down");

    let mut picky = Framework::connect(&masters, info("picky")).await;
    decline_next(&mut picky).await;
    let why = first_cause(&cluster, &id(&picky), "declined").await;
    assert!(why["causes"][0]["text"].as_str().expect("a text").contains("4 CPUs"), "{why}");

    picky.handle.suppress(Vec::new()).await.expect("suppressed");
    let why = first_cause(&cluster, &id(&picky), "suppressed").await;
    assert!(why["causes"][0]["since"].is_string(), "{why}");

    let mut busy = Framework::connect(&masters, info("busy")).await;
    decline_next(&mut busy).await;
    let holder = Framework::connect(&masters, info("holder")).await;
    let why = first_cause(&cluster, &id(&busy), "held_by_others").await;
    assert!(why["causes"][0]["text"].as_str().expect("a text").contains("holder"), "{why}");
    holder.handle.teardown().await.expect("torn down");

    // With a task it has a larger share than a newcomer.
    busy.handle.revive(Vec::new()).await.expect("revived");
    busy.launch(LIMIT, "one", &shell("exec sleep 3600"), None).await;
    busy.state(LIMIT, "one", TaskState::Running).await;
    decline_next(&mut busy).await;
    let newcomer = Framework::connect(&masters, info("newcomer")).await;
    first_cause(&cluster, &id(&busy), "behind_others").await;
    newcomer.handle.teardown().await.expect("torn down");

    busy.handle.revive(Vec::new()).await.expect("revived");
    busy.launch(LIMIT, "rest", &spec("cpus:3.9;mem:4048MiB", &["sleep", "3600"]), None).await;
    busy.state(LIMIT, "rest", TaskState::Running).await;
    let late = Framework::connect(&masters, info("late")).await;
    first_cause(&cluster, &id(&late), "below_smallest_offer").await;

    let busy_id = id(&busy);
    drop(busy);
    let why = first_cause(&cluster, &busy_id, "not_connected").await;
    assert!(why["summary"].as_str().expect("a text").contains("not connected"), "{why}");

    // The same words for people, and for those who ask about the agent or the task.
    let text = good(cluster.run(LIMIT, &["framework", "explain", &busy_id]).await);
    assert!(text.starts_with("busy gets no offers") && text.contains("To change that: "), "{text}");
    let text = good(cluster.run(LIMIT, &["task", "explain", "rest"]).await);
    assert!(text.starts_with("rest runs on "), "{text}");
    let agents = json(cluster.run(LIMIT, &["agent", "list", "-o", "json"]).await);
    let agent = agents["agents"][0]["agent_id"].as_str().expect("an id").to_owned();
    let text = good(cluster.run(LIMIT, &["agent", "explain", &agent]).await);
    assert!(text.contains("2 tasks use a part"), "{text}");
    assert_eq!(cluster.end(), Vec::<String>::new());
}
