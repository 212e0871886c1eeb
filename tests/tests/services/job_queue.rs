//! Batch work on a full cluster, and what remains of it afterwards.

use proffer_tests::cluster::{Options, until};
use serde_json::json;

use super::Services;
use super::cli::Cli;
use super::job_commands::{create, newest};
use crate::LIMIT;
use crate::volumes::web::page;

#[tokio::test]
async fn a_large_run_holds_room_that_only_short_runs_may_use() {
    let services =
        Services::start(Options { agents: 1, resources: "cpus:4;mem:1GiB", ..Options::default() }, 1).await;
    let cli = Cli(&services.cluster);
    create(&cli, "first --cpus 1 --timeout 1h", "exec sleep 3600").await;
    cli.exits(0, "job run first").await;
    newest(&cli, "first", "ACTIVE").await;
    for (id, flags) in [
        ("big", "--cpus 4"),
        ("long", "--cpus 1 --priority -1"),
        ("short", "--cpus 1 --timeout 1m --priority -2"),
    ] {
        create(&cli, &format!("{id} {flags}"), "true").await;
        cli.exits(0, &format!("job run {id}")).await;
    }
    newest(&cli, "short", "SUCCESS").await;
    let queue = until("the missing CPUs", LIMIT, async || {
        Some(cli.json("job queue").await["queue"].take())
            .filter(|it| it[0]["missing"] == json!(["CPUs"]) && it[0]["expected_start_at"].is_string())
    })
    .await;
    assert_eq!(json!([queue[0]["job"], queue[1]["job"], queue[1]["position"]]), json!(["big", "long", 2]));
    assert!(page(&cli.0.masters[0].address, "/ui/jobs").await.contains(">CPUs<"));
    cli.exits(0, "job stop first").await;
    newest(&cli, "long", "SUCCESS").await;
    assert_eq!(cli.json("job show big").await["success_count"], 1);
}

#[tokio::test]
async fn failed_indexes_run_again_and_their_last_lines_outlive_the_agent() {
    let mut services = Services::start(Options { agents: 1, ..Options::default() }, 1).await;
    let cli = Cli(&services.cluster);
    create(
        &cli,
        "ml.sweep --role ml/alice --array 3 --env DAY=none",
        "echo $DAY $BAD; [ $PROFFER_ARRAY_INDEX != $BAD ]",
    )
    .await;
    assert!(
        cli.exits(2, "job create eng.x --role ml/alice -- true").await.1.contains("must begin with `ml.`")
    );
    assert!(cli.exits(2, "job run ml.sweep --env PROFFER_RANK=1").await.1.contains("reserved"));
    cli.exits(1, "job run ml.sweep --env DAY=mon --env BAD=2 --wait").await;
    let failed = newest(&cli, "ml.sweep", "FAILED").await;
    let again = cli.json("job run ml.sweep --failed --env BAD=1 --wait").await;
    assert_eq!(
        (again["attempts"].as_array().map(Vec::len), cli.exits(0, "job logs ml.sweep").await.0.as_str()),
        (Some(1), "mon 1\n")
    );
    cli.exits(6, "job run ml.sweep --failed").await;

    let text = |path| failed.pointer(path).and_then(|it| it.as_str()).expect("text");
    let (_, framework) = proffer_types::FrameworkId::parse(text("/framework")).expect("an id");
    let route = format!(
        "/proffer/v1/jobs/ml.sweep/output?framework={}&task={}",
        framework.0,
        text("/last_failure/task")
    );
    until("the stored lines", LIMIT, async || {
        services.api.get(&route).await["last_lines"].is_array().then_some(())
    })
    .await;
    services.cluster.agents[0].kill();
    let (out, err) = Cli(&services.cluster).exits(0, &format!("job logs ml.sweep {}", text("/id"))).await;
    assert!(out == "mon 2\n" && err.contains("only the last lines"), "{out} {err}");
    services.cluster.agents[0].start();
}

#[tokio::test]
async fn output_is_readable_after_the_masters_have_forgotten_its_task() {
    let services =
        Services::start(Options { agents: 1, containerizer: "process", ..Options::default() }, 1).await;
    let cli = Cli(&services.cluster);
    for (id, flags) in [("nightly", ""), ("sweep", " --array 1100")] {
        create(&cli, &format!("{id}{flags}"), "echo done").await;
        crate::good(cli.0.run(3 * LIMIT, &["job", "run", id, "--wait"]).await);
    }
    assert!(!cli.exits(0, "-q ps -a").await.0.contains("nightly"));
    assert_eq!(cli.exits(0, "job logs nightly").await.0, "done\n");
}

#[tokio::test]
async fn a_new_service_takes_room_from_its_own_array_and_no_other_team_gets_it() {
    let services =
        Services::start(Options { agents: 1, resources: "cpus:2;mem:1GiB", ..Options::default() }, 1).await;
    let cli = Cli(&services.cluster);
    for (team, status) in [("ml", "ACTIVE"), ("ads", "INITIAL")] {
        create(&cli, &format!("{team}.fill --role {team} --array 9 --cpus 1 --retries 1"), "exec sleep 3600")
            .await;
        cli.exits(0, &format!("job run {team}.fill")).await;
        newest(&cli, &format!("{team}.fill"), status).await;
    }
    cli.exits(0, "service run ml/api --role ml --cpus 1 --wait -- sleep 3600").await;
    let run = newest(&cli, "ml.fill", "ACTIVE").await;
    assert_eq!(json!([run["running"], run["failed"]]), json!([1, 0]));
}

#[tokio::test]
async fn a_held_array_starts_when_released_and_is_queued_again_after_a_drain() {
    let services = Services::start(Options { agents: 1, ..Options::default() }, 1).await;
    let cli = Cli(&services.cluster);
    let script = "[ $PROFFER_ATTEMPT = 2 ] || exec sleep 3600";
    create(&cli, "sweep --array 1", script).await;
    create(&cli, "once --array 1 --retries 0", script).await;
    cli.exits(0, "cluster set defaults 0.5").await;
    create(&cli, "old --array 1", script).await;

    cli.exits(6, "job hold sweep").await;
    let run = cli.json("job run sweep --hold").await;
    for id in ["once", "old"] {
        cli.exits(0, &format!("job run {id}")).await;
        newest(&cli, id, "ACTIVE").await;
    }
    assert_eq!(cli.json("job show sweep").await["last_run"]["status"], "INITIAL");
    let path = format!("/ui/jobs/sweep/runs/{}", run["id"].as_str().expect("an id"));
    assert!(page(&cli.0.masters[0].address, &path).await.contains(">Release<"));
    cli.exits(0, "job release sweep").await;
    newest(&cli, "sweep", "ACTIVE").await;

    let agents = cli.json("agent list").await;
    let agent = agents["agents"][0]["agent_id"].as_str().expect("an id");
    cli.exits(0, &format!("agent drain {agent} --deadline 1s --wait")).await;
    cli.exits(0, &format!("agent reactivate {agent}")).await;
    for (id, status) in [("sweep", "SUCCESS"), ("once", "FAILED"), ("old", "FAILED")] {
        newest(&cli, id, status).await;
    }
}
