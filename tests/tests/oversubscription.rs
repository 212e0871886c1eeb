//! Oversubscription with real cgroups and real load.

use proffer_tests::cluster::{Cluster, Framework, Options, info, is_root, ran, spec, until};
use proffer_types::TaskState;
use serde_json::Value;

use super::metrics::get;
use super::{LIMIT, good, json};

/// Idles until the file `wake` appears in its sandbox, then fills most of its memory.
const OWNER: &str = "until [ -e wake ]; do sleep 0.1; done; (head -c 240M /dev/zero; sleep 3600) | tail";
/// Prints its OOM score and CPU class, and spins. Kernels before 5.15 have no `cpu.idle`.
const BORROWER: &str = "cd /sys/fs/cgroup; cd cpu 2>/dev/null; \
    echo oom=$(cat /proc/self/oom_score_adj) idle=$(cat cpu.idle 2>/dev/null || echo 1); \
    exec timeout 300 sh -c 'while :; do :; done'";

async fn tasks(cluster: &Cluster, state: &str) -> Vec<Value> {
    let list = json(cluster.run(LIMIT, &["task", "list", "--state", state, "-o", "json"]).await);
    let is_wanted = |task: &&Value| task["name"] == "batch" && task["state"] == state;
    list["tasks"].as_array().expect("a list").iter().filter(is_wanted).cloned().collect()
}

#[tokio::test]
async fn idle_resources_are_lent_and_taken_back_from_as_few_tasks_as_needed() {
    if !is_root("oversubscription") {
        return;
    }
    let cluster = Cluster::start(Options {
        containerizer: "linux",
        resources: "cpus:1;mem:400MiB",
        agent_flags: &["--oversubscribe", "--oversubscribe-window", "2s"],
        ..Options::default()
    })
    .await;
    let mut owner = Framework::connect(&cluster.addresses(), info("owner")).await;
    owner.launch(LIMIT, "cache", &spec("cpus:1;mem:400MiB", &["sh", "-c", OWNER]), None).await;
    owner.state(LIMIT, "cache", TaskState::Running).await;

    // The agent is full, and about 320 MiB of it is idle beyond the margin.
    let line = "run --name batch --revocable --retries 5 --array 1-3 --cpus 0.05 --mem 96MiB sh -c";
    let args: Vec<&str> = line.split(' ').chain([BORROWER]).collect();
    let batch = tokio::spawn(ran(cluster.proffer(&cluster.addresses(), &args), LIMIT));
    until("three revocable tasks", LIMIT, async || {
        (tasks(&cluster, "RUNNING").await.len() == 3).then_some(())
    })
    .await;
    let row = cluster.agent_rows().await.remove(0);
    assert_eq!((&row.used, row.revocable_used.memory_bytes()), (&row.total, 288 << 20));
    let agent = good(cluster.run(LIMIT, &["--quiet", "agent", "list"]).await);
    let shown = good(cluster.run(LIMIT, &["agent", "show", agent.trim()]).await);
    assert!(shown.contains("revocable used") && shown.contains("cpus 0.15, mem 288MiB"), "{shown}");
    let score = |pid| std::fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap_or_default();
    assert!(cluster.supervisors(0).into_iter().all(|pid| score(pid).trim() != "1000"));

    // An eviction would end a task that has not printed yet.
    for task in tasks(&cluster, "RUNNING").await {
        let logs = ["task", "logs", task["task_id"].as_str().expect("an id")];
        until("its score", LIMIT, async || {
            cluster.run(LIMIT, &logs).await.stdout.contains("oom=").then_some(())
        })
        .await;
    }

    // 240 MiB and half the margin leave room for one.
    good(cluster.run(LIMIT, &["exec", "cache", "--", "touch", "wake"]).await);
    let evicted = until("two evictions", LIMIT, async || {
        Some(tasks(&cluster, "KILLED").await).filter(|all| all.len() >= 2)
    })
    .await;
    assert!(evicted.iter().all(|task| task["reason"] == "evicted"), "{evicted:?}");
    assert_eq!((evicted.len(), tasks(&cluster, "RUNNING").await.len()), (2, 1));
    let (_, metrics) = get(&cluster.agents[0].address, "/metrics").await.expect("metrics");
    assert!(metrics.contains("proffer_agent_evictions_total{cause=\"memory\"} 2"), "{metrics}");

    // The owner was unharmed. Once it is gone, the evicted tasks run again on regular resources.
    owner.kill("cache").await;
    assert_eq!(owner.end_of(LIMIT, "cache").await.state, TaskState::Killed);
    assert!(owner.offers.iter().all(|offer| !offer.resources.has_revocable()), "it did not opt in");
    owner.handle.teardown().await.expect("torn down");
    let running = until("the relaunches", LIMIT, async || {
        Some(tasks(&cluster, "RUNNING").await).filter(|all| all.len() == 3)
    })
    .await;
    let framework = running[0]["framework_id"].as_str().expect("an id");
    good(cluster.run(LIMIT, &["framework", "teardown", framework]).await);
    let output = batch.await.expect("it does not panic");
    assert!(output.stdout.matches("oom=1000 idle=1").count() >= 3, "{output:?}");
    cluster.all_free(LIMIT).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}
