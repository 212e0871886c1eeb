//! `proffer job` and the dashboard's pages of jobs.

use proffer_tests::cluster::{Options, until};
use serde_json::{Value, json};

use super::Services;
use super::cli::Cli;
use crate::volumes::web::{page, send, submit};
use crate::{LIMIT, good};

/// Creates a job that runs a shell script.
pub(super) async fn create(cli: &Cli<'_>, flags: &str, script: &str) -> String {
    let words = ["job", "create"].into_iter().chain(flags.split(' ')).chain(["--", "sh", "-c", script]);
    good(cli.0.run(LIMIT, &Vec::from_iter(words)).await)
}

/// Waits until the newest run of a job has this status, and returns it.
pub(super) async fn newest(cli: &Cli<'_>, job: &str, status: &str) -> Value {
    until(&format!("a run of {job} that is {status}"), LIMIT, async || {
        let run = cli.json(&format!("job runs {job}")).await["runs"].get(0)?.clone();
        (run["status"] == status).then_some(run)
    })
    .await
}

#[tokio::test]
async fn a_job_is_defined_run_and_read_from_the_cli_and_the_dashboard() {
    let services = Services::start(Options::default(), 1).await;
    let (cli, master) = (Cli(&services.cluster), &services.cluster.masters[0].address);

    // The year keeps the schedule from starting a run during the test.
    let file = cli.file(
        "\u{feff}// nightly\r\n{\"id\": \"eng.hello\", \"description\": \"<b>\", \"run\": {\"cmd\": \"echo hello\", \"cpus\": 0.1, \
         \"memory\": 1}, \"schedules\": [{\"id\": \"a\", \"cron\": \"30 2 * * * 2090\", \"timezone\": \"Asia/Tokyo\"}],}",
    );
    let (out, err) = cli.exits(0, &format!("job add {file}")).await;
    let times =
        String::from_iter((1..=3).map(|day| format!("  2090-01-0{day}T02:30:00+09:00 (Asia/Tokyo)\n")));
    assert_eq!(out, format!("eng.hello created\nnext runs:\n{times}"));
    assert!(err.contains("warning") && err.contains("memory"), "{err}");
    let definition = cli.exits(0, "job show eng.hello --definition").await.0;
    assert_eq!(cli.json(&format!("job add {}", cli.file(&definition))).await["warnings"], json!([]));
    assert!(cli.exits(6, "job create eng.hello -- true").await.1.contains("--force"));
    assert!(cli.exits(2, "job create x --cron @daily --timezone Mars -- true").await.1.contains("timezone"));
    assert!(cli.exits(3, "job run hello").await.1.contains("did you mean eng.hello?"));
    assert!(cli.exits(3, "job logs eng.hello").await.1.contains("has not run yet"));
    assert_eq!(cli.json("job run eng.hello --wait").await["status"], "SUCCESS");
    assert_eq!(cli.exits(0, "job logs eng.hello").await.0, "hello\n");
    for path in ["/v1/jobs", "/metronome/v1/jobs", "/service/metronome/v1/jobs"] {
        let (status, body) = send(master, &format!("GET {path}"), "application/json", "").await;
        assert!(status == 200 && body.contains("eng.hello"), "{path}: {status} {body}");
    }

    let script = "[ ${MARATHON_APP_ID##*/} = $PROFFER_RUN_ID ] && echo $PROFFER_ARRAY_INDEX.$PROFFER_ATTEMPT; \
        [ $PROFFER_ARRAY_INDEX != 2 ]";
    create(&cli, "frames --array 3 --retries 1", script).await;
    let err = cli.exits(1, "job run frames --wait").await.1;
    let command = err.split('`').find_map(|part| part.strip_prefix("proffer job logs ")).expect(&err);
    assert!(err.contains("failed indexes: 2\n"), "{err}");
    for (arguments, output) in [
        (command, "2.2\n"),
        ("frames", "2.2\n"),
        ("frames --attempt 1", "2.1\n"),
        ("frames --index 3", "3.1\n"),
    ] {
        assert_eq!(cli.exits(0, &format!("job logs {arguments}")).await.0, output, "{arguments}");
    }
    let html = page(master, "/ui/jobs/frames").await;
    let link =
        html.split("#output\">Output of index 2, attempt 2").next().and_then(|it| it.rsplit('"').next());
    assert!(page(master, link.expect("a link")).await.contains("data-follow>2.2\n"), "{html}");

    let act = async |job: &str, action: &str, typed: &str| {
        submit(master, &page(master, &format!("/ui/jobs/{job}")).await, action, typed).await.0
    };
    assert_eq!(act("eng.hello", "pause", "").await, 303);
    assert!(cli.exits(0, "job list").await.0.contains("PAUSED"));
    assert!(page(master, "/ui/jobs?q=paused").await.contains(">eng.hello<"));
    assert_eq!(cli.json("job resume eng.hello").await["paused"], false);

    create(&cli, "huge --cpus 999", "true").await;
    assert_eq!(act("huge", "run", "").await, 303);
    assert_eq!(cli.json("job explain huge").await["runs"][0]["cause"], "no_room");
    assert!(page(master, "/ui/jobs/huge").await.contains("What each agent lacks"));
    assert!(cli.exits(6, "job remove huge").await.1.contains("proffer job remove --stop huge"));
    assert_eq!((act("huge", "remove", "").await, act("huge", "stop", "").await), (409, 303));
    newest(&cli, "huge", "FAILED").await;
    cli.exits(124, "job run huge --wait --timeout 100ms").await;
    assert_eq!(act("huge", "remove", "stop=on").await, 303);
    for job in ["eng.hello", "frames"] {
        cli.exits(0, &format!("job remove {job}")).await;
    }
    until("no jobs", LIMIT, async || (cli.json("job list").await == json!({"jobs": []})).then_some(())).await;
    services.cluster.all_free(LIMIT).await;
}

#[tokio::test]
async fn waiting_for_a_run_outlasts_a_failover() {
    let mut services = Services::start(Options::default(), 2).await;
    let script = "echo began; until [ -e go ]; do sleep 0.1; done";
    create(&Cli(&services.cluster), "slow", script).await;
    let waiter = services.cluster.proffer(&services.cluster.addresses(), &["job", "run", "slow", "--wait"]);
    let waiter = tokio::spawn(proffer_tests::cluster::ran(waiter, LIMIT));
    let run = newest(&Cli(&services.cluster), "slow", "ACTIVE").await;
    let active = services.active().await;
    services.cluster.services[active].kill();

    let cli = Cli(&services.cluster);
    let shown = until("the standby", LIMIT, async || {
        let ran = cli.0.run(LIMIT, &["-o", "json", "job", "show", "slow", run["id"].as_str()?]).await;
        serde_json::from_str::<Value>(&ran.stdout).ok()
    });
    let task = shown.await["attempts"][0]["task"].as_str().expect("a task").to_owned();
    assert!(!waiter.is_finished());
    // The task may exit, and take this command with it, before the command reports its success.
    cli.0.run(LIMIT, &["exec", &task, "--", "touch", "go"]).await;
    good(waiter.await.expect("the command ran"));
    assert_eq!(cli.exits(0, "job logs slow -f").await.0, "began\n");
    assert_eq!(cli.json("job runs slow").await["runs"].as_array().map(Vec::len), Some(1));
}
