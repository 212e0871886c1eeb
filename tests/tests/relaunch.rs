//! `proffer run` launches tasks again: elsewhere if their node is broken, and with `--retries` if they fail.

use nix::sys::signal::Signal;
use proffer_tests::cluster::{Cluster, Options, until};

use super::{LIMIT, good, json};

/// State and reason of all tasks.
async fn ends(cluster: &Cluster) -> Vec<String> {
    let listed = json(cluster.run(LIMIT, &["-o", "json", "ps", "--all"]).await);
    let end = |task: &serde_json::Value| format!("{} {}", task["state"], task["reason"]).replace('"', "");
    listed["tasks"].as_array().expect("a list").iter().map(end).collect()
}

#[tokio::test]
async fn tasks_that_a_broken_node_drops_run_elsewhere() {
    let mut cluster = Cluster::prepare(&Options { agents: 2, ..Options::default() });
    cluster.agents[0].flag("--executor", "/bin/false");
    cluster.agents[1].replace_flag("--resources", "cpus:0.4;mem:1GiB");
    let cluster = cluster.started().await;
    let typed = ["run", "--array", "1-20", "--cpus", "0.1", "--mem", "16MiB", "--", "echo", "ran"];
    assert_eq!(good(cluster.run(LIMIT, &typed).await), "ran\n".repeat(20));
    let before = ends(&cluster).await;
    assert!(before.contains(&"DROPPED launch_failed".to_owned()), "{before:?}");
    assert!(!before.iter().any(|end| end.starts_with("FAILED")), "{before:?}");

    // A task's own fault is final.
    let ran = cluster.run(LIMIT, &["run", "--cpus", "0.1", "--", "/no/such/program"]).await;
    assert_eq!(ran.code, Some(127), "{ran:?}");
    assert_eq!(ends(&cluster).await.iter().filter(|end| *end == "FAILED exec_failed").count(), 1);
}

#[tokio::test]
async fn a_failed_task_is_retried_as_often_as_asked() {
    let cluster = Cluster::start(Options::default()).await;
    let ran = cluster.run(LIMIT, &["run", "--retries", "2", "--", "sh", "-c", "echo try; exit 7"]).await;
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(7), "try\ntry\ntry\n"), "{ran:?}");
    assert!(ran.stderr.contains("exit code 7; retry 2 of 2"), "{ran:?}");
    let second = "echo try; [ $PROFFER_TASK_ID = sh-2 ]";
    assert_eq!(
        good(cluster.run(LIMIT, &["run", "--retries", "5", "--", "sh", "-c", second]).await),
        "try\ntry\n"
    );
    let detached = cluster.run(LIMIT, &["run", "--retries", "1", "--detach", "--", "true"]).await;
    assert!(detached.code == Some(2) && detached.stderr.contains("--detach"), "{detached:?}");
}

#[tokio::test]
async fn a_task_on_an_unreachable_agent_is_given_up_and_retried() {
    let cluster = Cluster::start(Options { agents: 2, heartbeat_ms: 1_000, ..Options::default() }).await;
    let script = "[ $PROFFER_TASK_ID = sh-2 ] || exec sleep 3600";
    let typed = ["run", "--retries", "1", "--give-up-after", "1s", "--", "sh", "-c", script];
    let freeze = async {
        let busy = until("the first attempt runs", LIMIT, async || {
            ends(&cluster).await.iter().find(|it| it.starts_with("RUNNING"))?;
            (0..2).find(|agent| !cluster.supervisors(*agent).is_empty())
        })
        .await;
        cluster.agents[busy].signal(Signal::SIGSTOP);
        busy
    };
    let (ran, frozen) = tokio::join!(cluster.run(LIMIT, &typed), freeze);
    cluster.agents[frozen].signal(Signal::SIGCONT);
    assert!(ran.code == Some(0) && ran.stderr.contains("retry 1 of 1"), "{ran:?}");
    cluster.all_free(LIMIT).await;
}
