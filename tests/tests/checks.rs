//! What watches a task: whether it is well, whether it is ready, and how long it may run.

use std::fs;
use std::sync::Arc;

use proffer_tests::cluster::{Cluster, Framework, Options, Visible, info, is_root, shell, spec, until_true};
use proffer_types::container::{Check, HealthCheck, Probe, ProbePort};
use proffer_types::{Reason, TaskSpec, TaskState};

use super::{LIMIT, best, ran_on};

async fn cluster() -> (Cluster, Framework) {
    let options = Options {
        containerizer: best(),
        resources: "cpus:4;mem:4GiB;ports:[27100-27199]",
        ..Options::default()
    };
    let cluster = Cluster::start(options).await;
    let framework = Framework::connect(&cluster.addresses(), info("checks")).await;
    (cluster, framework)
}

fn check(probe: Probe) -> Check {
    Check { probe, delay_ms: 0, interval_ms: 100, timeout_ms: 20_000 }
}

fn command(script: &str) -> Check {
    check(Probe::Command(["/bin/sh", "-c", script].map(str::to_owned).into()))
}

/// Failures before the first success count only after a while: the machine may be slow.
fn with_health(of: &Arc<TaskSpec>, check: Check, failures: u32, grace_ms: u64) -> Arc<TaskSpec> {
    Arc::new(TaskSpec { health: Some(HealthCheck { check, grace_ms, failures }), ..(**of).clone() })
}

fn with_readiness(of: &Arc<TaskSpec>, check: Check) -> Arc<TaskSpec> {
    Arc::new(TaskSpec { readiness: Some(check), ..(**of).clone() })
}

/// Makes a file in every sandbox of the agent, or removes it.
fn put(cluster: &Cluster, name: &str, there: bool) {
    for sandbox in fs::read_dir(cluster.agents[0].dir.join("sandboxes")).expect("sandboxes").flatten() {
        let path = sandbox.path().join(name);
        if there {
            fs::write(path, "").expect("a file in a sandbox");
        } else {
            let _ = fs::remove_file(path);
        }
    }
}

#[tokio::test]
async fn a_task_that_is_not_well_is_ended() {
    let (cluster, mut framework) = cluster().await;
    let sleeps = shell("touch well; exec sleep 3600");
    framework.launch(LIMIT, "watched", &with_health(&sleeps, command("[ -e well ]"), 3, 20_000), None).await;
    let well = |f: &Framework| f.status("watched").filter(|s| s.healthy == Some(true)).cloned();
    let status = framework.until("it is well", LIMIT, well).await;
    assert_eq!((status.state, status.reason), (TaskState::Running, Reason::CheckChanged));
    put(&cluster, "well", false);
    let ended = framework.end_of(LIMIT, "watched").await;
    assert_eq!((ended.state, ended.reason), (TaskState::Failed, Reason::Unhealthy), "{ended:?}");
    assert_eq!(ended.healthy, Some(false));

    // A check that hangs has failed, and does not keep its neighbour from ending at once.
    let hangs = Check { timeout_ms: 300, ..command("exec sleep 3600") };
    framework.launch(LIMIT, "neighbour", &shell("exec sleep 3600"), None).await;
    framework.state(LIMIT, "neighbour", TaskState::Running).await;
    framework.launch(LIMIT, "hangs", &with_health(&sleeps, hangs, 2, 0), None).await;
    framework.state(LIMIT, "hangs", TaskState::Running).await;
    framework.kill("neighbour").await;
    framework.end_of(LIMIT, "neighbour").await;
    let ended = framework.end_of(LIMIT, "hangs").await;
    assert_eq!((ended.state, ended.reason), (TaskState::Failed, Reason::Unhealthy), "{ended:?}");
    cluster.all_free(LIMIT).await;
    ran_on();
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_task_is_well_when_all_its_checks_say_so() {
    let (cluster, mut framework) = cluster().await;
    let good = |of: Check, good: &[u16]| Check {
        probe: Probe::Codes { of: Box::new(of.probe.clone()), good: good.to_vec() },
        ..of
    };
    let health = |check, failures| HealthCheck { check, grace_ms: 20_000, failures };
    let both = Arc::new(TaskSpec {
        health: Some(health(command("[ -e one ]"), u32::MAX)),
        // Without the file it is 3, which is a success.
        more_health: vec![health(good(command("[ -e two ] && exit 4; exit 3"), &[0, 3]), 3)],
        ..(*shell("exec sleep 3600")).clone()
    });
    framework.launch(LIMIT, "watched", &both, None).await;
    framework.state(LIMIT, "watched", TaskState::Running).await;
    put(&cluster, "one", true);
    for well in [true, false, true] {
        put(&cluster, "one", well);
        let says = |f: &Framework| f.status("watched").is_some_and(|s| s.healthy == Some(well)).then_some(());
        framework.until(&format!("healthy: {well}"), LIMIT, says).await;
    }

    // The framework does something in its own task.
    let argv = |script: &str| ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
    let task = proffer_types::TaskId::new("watched").expect("a name");
    let handle = framework.handle.clone();
    let done = handle.run_in(&task, argv("echo out; echo err >&2; exit 7")).await.expect("it runs");
    assert_eq!((done.exit_code, &*done.stdout, &*done.stderr), (Some(7), &b"out\n"[..], &b"err\n"[..]));
    let missing = handle.run_in(&task, vec!["/no/such/program".into()]).await.expect("it is told");
    assert_eq!((missing.exit_code, missing.is_success()), (Some(127), false), "{missing:?}");

    put(&cluster, "two", true);
    let ended = framework.end_of(LIMIT, "watched").await;
    assert_eq!((ended.state, ended.reason), (TaskState::Failed, Reason::Unhealthy), "{ended:?}");
    handle.run_in(&task, argv("true")).await.expect_err("it has ended");
    cluster.all_free(LIMIT).await;
    ran_on();
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn readiness_comes_and_goes_and_ends_nobody() {
    let (mut cluster, mut framework) = cluster().await;
    let sleeps = shell("exec sleep 3600");
    framework.launch(LIMIT, "serves", &with_readiness(&sleeps, command("[ -e ready ]")), None).await;
    for ready in [false, true, false] {
        framework.state(LIMIT, "serves", TaskState::Running).await;
        put(&cluster, "ready", ready);
        let says = |f: &Framework| f.status("serves").is_some_and(|s| s.ready == Some(ready)).then_some(());
        framework.until(&format!("ready: {ready}"), LIMIT, says).await;
    }
    // What changes while the agent is away is told when it is back.
    cluster.agents[0].kill();
    put(&cluster, "ready", true);
    cluster.agents[0].start();
    let says = |f: &Framework| f.status("serves").is_some_and(|s| s.ready == Some(true)).then_some(());
    framework.until("ready again", LIMIT, says).await;
    framework.kill("serves").await;
    let ended = framework.end_of(LIMIT, "serves").await;
    assert_eq!((ended.state, ended.healthy, ended.ready), (TaskState::Killed, None, Some(true)), "{ended:?}");
    cluster.all_free(LIMIT).await;
    ran_on();
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_check_asks_at_the_port_that_the_task_was_given() {
    if !is_root("a_check_asks_at_the_port_that_the_task_was_given") {
        return;
    }
    let (cluster, mut framework) = cluster().await;
    let program = Visible::program("proffer-test-program");
    let program = program.path();
    let script = format!("touch well; exec {program} health $PORT0 $PROFFER_SANDBOX/well");
    let port = ProbePort::Index(0);
    // Whatever answers at that port speaks HTTP/2 only: what asks for HTTP/1.1 is not satisfied.
    let probes = [
        ("grpc", Probe::Grpc { port, service: String::new() }, true),
        ("tcp", Probe::Tcp { port }, true),
        ("other", Probe::Grpc { port, service: "nobody.knows".into() }, false),
        ("http", Probe::Http { port, path: "/".into() }, false),
    ];
    for (n, (task, probe, good)) in probes.iter().enumerate() {
        let resources = format!("cpus:0.1;mem:64MiB;ports:[{}]", 27_100 + n);
        let serves = spec(&resources, &["/bin/sh", "-c", &script]);
        framework.launch(LIMIT, task, &with_readiness(&serves, check(probe.clone())), None).await;
        let says = |f: &Framework| f.status(task).is_some_and(|s| s.ready == Some(*good)).then_some(());
        framework.until(&format!("{task}: ready is {good}"), LIMIT, says).await;
    }
    put(&cluster, "well", false);
    let says = |f: &Framework| f.status("grpc").is_some_and(|s| s.ready == Some(false)).then_some(());
    framework.until("it is not serving any more", LIMIT, says).await;
    for (task, ..) in &probes {
        framework.kill(task).await;
        framework.end_of(LIMIT, task).await;
    }
    cluster.all_free(LIMIT).await;
    ran_on();
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_task_runs_no_longer_than_it_may() {
    let (cluster, mut framework) = cluster().await;
    // It ignores SIGTERM, so SIGKILL ends it after the grace.
    let stays = shell("trap '' TERM; touch began; while :; do sleep 1; done");
    let limited = Arc::new(TaskSpec { max_completion_ms: 700, kill_grace_ms: 500, ..(*stays).clone() });
    framework.launch(LIMIT, "long", &limited, None).await;
    let ended = framework.end_of(LIMIT, "long").await;
    assert_eq!((ended.state, ended.reason), (TaskState::Failed, Reason::MaxCompletion), "{ended:?}");
    let short = Arc::new(TaskSpec { max_completion_ms: 20_000, ..(*shell("exit 0")).clone() });
    framework.launch(LIMIT, "short", &short, None).await;
    assert_eq!(framework.end_of(LIMIT, "short").await.state, TaskState::Finished);
    let writes = shell("head -c 100000 /dev/zero");
    framework.launch(LIMIT, "writes", &writes, None).await;
    let ended = framework.end_of(LIMIT, "writes").await;
    assert_eq!((ended.state, ended.output_dropped_bytes), (TaskState::Finished, Some(0)), "{ended:?}");
    until_true("nothing is left of it", LIMIT, || cluster.supervisors(0).len() <= 1).await;
    cluster.all_free(LIMIT).await;
    ran_on();
    assert_eq!(cluster.end(), Vec::<String>::new());
}
