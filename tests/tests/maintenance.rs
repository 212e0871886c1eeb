//! Nodes that are taken out of service: their frameworks hear of it in time, and nothing is killed before it must be.

use std::sync::Arc;
use std::time::Duration;

use proffer_client::rows::AgentRow;
use proffer_client::{Launch, Operation};
use proffer_tests::cluster::{Cluster, Framework, Options, Ran, info, named, shell, until};
use proffer_types::{AgentId, Reason, TaskSpec, TaskState};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use super::{LIMIT, good, json};

/// Tasks of the node that is drained.
const TASKS: usize = 50;

async fn cluster(agents: usize) -> Cluster {
    Cluster::start(Options { agents, resources: "cpus:8;mem:8GiB", ..Options::default() }).await
}

async fn row(cluster: &Cluster, agent: AgentId) -> AgentRow {
    cluster.admin().agent(agent).await.expect("the agent is there")
}

/// An agent's id as people write it.
async fn text(cluster: &Cluster, agent: AgentId) -> String {
    let admin = cluster.admin();
    admin.agent(agent).await.expect("the agent is there");
    agent.text(admin.cell())
}

fn many(names: &[String], spec: &Arc<TaskSpec>) -> Operation {
    Operation::Launch(Launch { spec: spec.clone(), tasks: names.iter().map(|name| named(name)).collect() })
}

async fn launch_all(framework: &mut Framework, names: &[String], spec: &Arc<TaskSpec>, agent: AgentId) {
    let outcomes = framework.operate(LIMIT, "cpus:6;mem:2GiB", many(names, spec), Some(agent)).await;
    for outcome in outcomes {
        outcome.unwrap_or_else(|refused| panic!("{refused}"));
    }
    for name in names {
        framework.state(LIMIT, name, TaskState::Running).await;
    }
}

#[tokio::test]
async fn a_framework_moves_its_tasks_before_anything_is_killed() {
    let cluster = cluster(2).await;
    let mut framework = Framework::connect(&cluster.addresses(), info("mover")).await;
    let agents: Vec<AgentId> = cluster.agent_rows().await.iter().map(|row| row.id).collect();
    let [from, to] = agents[..] else { panic!("{agents:?}") };
    let spec = shell("exec sleep 3600");
    let names = |kind: &str| (0..TASKS).map(|n| format!("{kind}-{n}")).collect::<Vec<_>>();
    let (old, new) = (names("old"), names("new"));
    launch_all(&mut framework, &old, &spec, from).await;

    let id = text(&cluster, from).await;
    let drain = cluster.proffer(&cluster.addresses(), &["agent", "drain", &id, "--wait"]).spawn();
    let mut drain = drain.expect("proffer starts");
    let mut progress = BufReader::new(drain.stderr.take().expect("a pipe"));
    let mut said = String::new();
    // It polls, and so would miss the full count if tasks left first.
    while !said.contains("50 tasks left") {
        let read = tokio::time::timeout(LIMIT, progress.read_line(&mut said)).await;
        assert!(read.expect("in time").expect("text") > 0, "{said}");
    }
    let heard = |framework: &Framework| framework.unavailable.get(&from).copied().flatten();
    let heard = framework.until("news of the drain", LIMIT, heard).await;
    assert!(heard.begins_in > Duration::from_secs(60), "{heard:?}");
    let running = cluster.admin().tasks(&Default::default()).await.expect("the tasks");
    assert!(running.iter().all(|task| task.status.state == TaskState::Running), "nothing was killed");

    launch_all(&mut framework, &new, &spec, to).await;
    for name in &old {
        framework.kill(name).await;
    }
    for name in &old {
        let ended = framework.end_of(LIMIT, name).await;
        assert_eq!((ended.state, ended.reason), (TaskState::Killed, Reason::KillRequested), "{ended:?}");
    }
    tokio::time::timeout(LIMIT, progress.read_to_string(&mut said)).await.expect("in time").expect("text");
    let ended =
        tokio::time::timeout(LIMIT, drain.wait_with_output()).await.expect("in time").expect("an end");
    assert!(
        ended.status.success() && said.contains("50 tasks left") && said.contains("is drained"),
        "{said}"
    );
    let drained = row(&cluster, from).await;
    assert_eq!((drained.service.as_str(), drained.live_tasks), ("DRAINED", 0));
    let left = drained.drain.expect("it was drained").remaining_ms;
    assert!(left > 0, "within its deadline");
    for name in &new {
        assert_eq!(framework.status(name).map(|status| status.state), Some(TaskState::Running), "{name}");
    }

    good(cluster.run(LIMIT, &["agent", "reactivate", &id]).await);
    framework.launch(LIMIT, "back", &spec, Some(from)).await;
    framework.state(LIMIT, "back", TaskState::Running).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn what_does_not_leave_is_killed_and_restarts_change_nothing() {
    let mut cluster = cluster(1).await;
    let mut framework = Framework::connect(&cluster.addresses(), info("stayer")).await;
    let agent = cluster.agent_rows().await[0].id;
    framework.launch(LIMIT, "stays", &shell("exec sleep 3600"), None).await;
    framework.state(LIMIT, "stays", TaskState::Running).await;
    let id = text(&cluster, agent).await;
    let drain = ["agent", "drain", &id, "--deadline", "8s", "-o", "json"];
    assert_eq!(json(cluster.run(LIMIT, &drain).await)["service"], "DRAINING");
    let ended = framework.end_of(LIMIT, "stays").await;
    assert_eq!((ended.state, ended.reason), (TaskState::Killed, Reason::AgentDraining), "{ended:?}");
    until("it is drained", LIMIT, async || (row(&cluster, agent).await.service == "DRAINED").then_some(()))
        .await;

    for daemon in [&mut cluster.masters[0], &mut cluster.agents[0]] {
        daemon.kill();
        daemon.start();
    }
    cluster.ready(LIMIT).await;
    assert_eq!(row(&cluster, agent).await.service, "DRAINED");
    let explained = good(cluster.run(LIMIT, &["agent", "explain", &id]).await);
    assert!(
        explained.contains("is drained") && explained.contains("proffer agent reactivate"),
        "{explained}"
    );
    good(cluster.run(LIMIT, &["agent", "reactivate", &id]).await);
    framework.launch(LIMIT, "again", &shell("exit 0"), Some(agent)).await;
    assert_eq!(framework.end_of(LIMIT, "again").await.state, TaskState::Finished);
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_planned_window_is_in_the_offers_and_passes_by_itself() {
    let cluster = cluster(1).await;
    let mut framework = Framework::connect(&cluster.addresses(), info("planner")).await;
    let agent = cluster.agent_rows().await[0].id;
    let id = text(&cluster, agent).await;
    let plan = ["agent", "drain", &id, "--at", "5s", "--for", "1s", "--deadline", "1s"];
    good(cluster.run(LIMIT, &plan).await);
    let planned = |framework: &Framework| framework.offers.iter().find_map(|offer| offer.unavailability);
    let planned = framework.until("an offer that says so", LIMIT, planned).await;
    assert_eq!(planned.length, Some(Duration::from_secs(1)));
    until("it is over", LIMIT, async || {
        let row = row(&cluster, agent).await;
        (row.service == "ACTIVE" && row.windows.is_empty()).then_some(())
    })
    .await;
    let events = good(cluster.run(LIMIT, &["events", "-o", "jsonl"]).await);
    let of_service = events.lines().filter(|line| line.contains("AGENT_SERVICE"));
    let states: Vec<String> = of_service
        .map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON")["state"].to_string())
        .collect();
    assert_eq!(states, ["\"ACTIVE\"", "\"DRAINED\"", "\"ACTIVE\""], "planned, begun, over");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

/// What is refused, with which code, and what the answer must name.
type Refused = (&'static [&'static str], i32, &'static [&'static str]);

/// `{A}` is an agent that takes tasks and has one, `{D}` one that is being drained.
const REFUSED: &[Refused] = &[
    (&["drain", "ffff"], 3, &["there is no agent `ffff`", "proffer agent list"]),
    (&["drain", "agt_0000_1"], 3, &["agt_0000_1"]),
    (&["drain", ""], 2, &["is a variable not set?"]),
    (&["drain", "{D}"], 6, &["agent {D} is already draining", "show {D}", "proffer agent reactivate {D}"]),
    (&["drain", "{A}", "--deadline", "soon"], 2, &["--deadline"]),
    (&["drain", "{A}", "--at", "2001-01-01T00:00:00Z", "--for", "1h"], 6, &["has already started", "--at"]),
    (&["drain", "{A}", "--at", "tomorrow", "--for", "1h"], 2, &["`tomorrow`", "2026-12-24T02:00:00Z"]),
    (&["drain", "{A}", "--at", "1h"], 2, &["--for"]),
    (&["drain", "{A}", "--at", "1h", "--for", "0s"], 2, &["window.length_ms"]),
    (&["drain", "{A}", "--gone", "--at", "1h", "--for", "1h"], 2, &["--gone"]),
    (&["reactivate", "{A}"], 6, &["agent {A} is already active", "proffer agent show {A}"]),
    (&["reactivate", "ffff"], 3, &["there is no agent `ffff`"]),
    (&["deactivate", "ffff"], 3, &["there is no agent `ffff`"]),
    (&["gone", "ffff"], 3, &["there is no agent `ffff`"]),
    (&["gone", "{A}"], 6, &["agent {A} is connected", "proffer agent drain {A} --gone"]),
    (&["gone", "{A}", "--yes"], 6, &["agent {A} is connected"]),
];

#[tokio::test]
async fn what_makes_no_sense_is_refused_and_changes_nothing() {
    let cluster = cluster(2).await;
    let mut framework = Framework::connect(&cluster.addresses(), info("refusals")).await;
    let rows = cluster.agent_rows().await;
    for row in &rows {
        let task = format!("task-{}", row.id.0);
        framework.launch(LIMIT, &task, &shell("exec sleep 3600"), Some(row.id)).await;
        framework.state(LIMIT, &task, TaskState::Running).await;
    }
    let [takes, drains] = [text(&cluster, rows[0].id).await, text(&cluster, rows[1].id).await];
    good(cluster.run(LIMIT, &["agent", "drain", &drains, "--deadline", "1h"]).await);
    let state = async || {
        let mut rows = cluster.agent_rows().await;
        for row in &mut rows {
            row.offered = Default::default();
            row.drain.iter_mut().for_each(|drain| drain.remaining_ms = 0);
        }
        rows
    };
    let before = state().await;
    let mut wrong = Vec::new();
    for (args, code, says) in REFUSED {
        let named = |text: &&str| text.replace("{A}", &takes).replace("{D}", &drains);
        let args: Vec<String> = ["agent"].iter().chain(*args).map(named).collect();
        let line: Vec<&str> = args.iter().map(String::as_str).collect();
        let Ran { code: got, stderr, .. } = cluster.run(LIMIT, &line).await;
        if got != Some(*code) || !says.iter().map(named).all(|part| stderr.contains(&part)) {
            wrong.push(format!("{line:?}: {code} {says:?} was expected: {got:?} {stderr}"));
        }
        if state().await != before {
            wrong.push(format!("{line:?} changed something"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_node_that_is_gone_is_said_to_be_gone() {
    let mut cluster = cluster(2).await;
    let mut framework = Framework::connect(&cluster.addresses(), info("gone")).await;
    let agent = cluster.agent_rows().await[0].id;
    framework.launch(LIMIT, "lost", &shell("exec sleep 3600"), Some(agent)).await;
    framework.state(LIMIT, "lost", TaskState::Running).await;
    let id = text(&cluster, agent).await;
    cluster.agents.iter_mut().for_each(|daemon| daemon.kill());
    until("it is out of contact", LIMIT, async || (!row(&cluster, agent).await.connected).then_some(()))
        .await;

    let refused = cluster.run(LIMIT, &["agent", "gone", &id]).await;
    assert_eq!(refused.code, Some(6), "{refused:?}");
    assert!(refused.stderr.contains(&format!("proffer agent gone {id} --yes")), "{refused:?}");
    good(cluster.run(LIMIT, &["agent", "gone", &id, "--yes"]).await);
    let ended = framework.end_of(LIMIT, "lost").await;
    assert_eq!((ended.state, ended.reason), (TaskState::GoneByOperator, Reason::AgentGone), "{ended:?}");
    for verb in ["drain", "deactivate", "reactivate", "gone", "show"] {
        let refused = cluster.run(LIMIT, &["agent", verb, &id]).await;
        assert_eq!(refused.code, Some(3), "{refused:?}");
        let says = ["is gone: an operator has removed it", "proffer agent list"];
        assert!(says.iter().all(|part| refused.stderr.contains(part)), "{refused:?}");
    }

    // If it returns after all, it ends what it had and is a new one.
    cluster.agents.iter_mut().for_each(|daemon| daemon.start());
    cluster.ready(LIMIT).await;
    assert!(cluster.agent_rows().await.iter().all(|row| row.id != agent));
    cluster.all_free(LIMIT).await;
    assert_eq!(cluster.end(), Vec::<String>::new());
}
