//! Frameworks that state their demand: gangs, and `run --constraint`.

use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

use proffer_client::{CallError, Demand, Event, Launch, Operation, Part, Scheduler, Shape};
use proffer_tests::cluster::{Cluster, Options, info, named, spec, until};
use proffer_types::{Resources, Role, TaskState};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

use super::services::Services;
use super::{LIMIT, good, json};

/// A whole agent's CPUs.
const MEMBER: &str = "cpus:4;mem:64MiB";

/// Runs two tasks at once on a cluster with room for three. Like a naive gang scheduler it never declines, so a part of
/// what it needs would be a deadlock.
async fn gang(masters: &[String], name: &str, subscribed: &AtomicUsize) {
    let (handle, mut events) = {
        let options = proffer_client::Options { suppressed: [Role::star()].into(), ..Default::default() };
        Scheduler::connect(masters, info(name), options).await.expect("connected")
    };
    let demand =
        Demand { shapes: vec![Shape::new(Resources::parse(MEMBER).expect("resources"), 2)], gang: true };
    handle.set_demand(&Role::star(), Some(demand)).await.expect("stated");
    subscribed.fetch_add(1, Ordering::SeqCst);
    until("the other gang", LIMIT, async || (subscribed.load(Ordering::SeqCst) == 2).then_some(())).await;
    handle.revive(Vec::new()).await.expect("revived");
    let (mut finished, mut held, mut was_rescinded) = (0, Vec::new(), false);
    while finished < 2 {
        match events.next().await.expect("an event") {
            Event::Offers(offers) => {
                assert!(was_rescinded || offers.len() == 2, "the whole gang in one event: {offers:?}");
                held.extend(offers);
                if held.len() < 2 {
                    continue;
                }
                let part = |offer: &proffer_client::Offer| {
                    let tasks = vec![named(&format!("on-{}", offer.agent.0))];
                    let launch = Launch { spec: spec(MEMBER, &["/bin/true"]), tasks };
                    Part { offers: vec![offer.id], operations: vec![Operation::Launch(launch)] }
                };
                match handle.accept(held.iter().map(part).collect(), true, None).await {
                    Ok(accepted) => {
                        assert_eq!(accepted.refusals().next(), None);
                        held.clear();
                    }
                    // On a busy machine, an offer is recalled for the other gang. Its rescind follows.
                    Err(CallError::Refused(refused)) if refused.reason == "INVALID_OFFER" => {}
                    Err(error) => panic!("{error}"),
                }
            }
            Event::Rescinded(ids) => {
                was_rescinded = true;
                held.retain(|offer| !ids.contains(&offer.id));
            }
            Event::Update(view) => finished += usize::from(view.status.state == TaskState::Finished),
            _ => {}
        }
    }
    handle.teardown().await.expect("torn down");
}

/// Whether some framework has a demand with this summary.
async fn waits_for(cluster: &Cluster, summary: &str) -> Option<()> {
    good(cluster.run(LIMIT, &["framework", "list", "-o", "json"]).await).contains(summary).then_some(())
}

#[tokio::test]
async fn gangs_take_turns_and_constraints_select_agents() {
    let mut cluster = Cluster::prepare(&Options { masters: 3, agents: 3, ..Options::default() });
    for (agent, zone) in cluster.agents.iter_mut().zip(["a", "b", "c"]) {
        agent.flag("--attributes", &format!("zone:{zone}"));
    }
    let mut cluster = cluster.started().await;
    let (masters, subscribed) = (cluster.addresses(), AtomicUsize::new(0));
    let both = async { tokio::join!(gang(&masters, "one", &subscribed), gang(&masters, "two", &subscribed)) };
    timeout(LIMIT, both).await.expect("both gangs finish");

    let agents = json(cluster.run(LIMIT, &["agent", "list", "-o", "json"]).await);
    for (constraint, zone) in [("zone=b", "b"), ("zone:UNLIKE:[ab]", "c")] {
        let run = [
            "run",
            "-d",
            "--name",
            zone,
            "--array",
            "1-4",
            "--constraint",
            constraint,
            "--",
            "sleep",
            "3600",
        ];
        good(cluster.run(LIMIT, &run).await);
        let agent =
            agents["agents"].as_array().expect("agents").iter().find(|it| it["attributes"]["zone"] == zone);
        let id = agent.expect("its agent")["agent_id"].as_str().expect("an id");
        let tasks = json(
            cluster
                .run(
                    LIMIT,
                    &["task", "list", "--agent", id, "--state", "STAGING,STARTING,RUNNING", "-o", "json"],
                )
                .await,
        );
        assert_eq!(tasks["tasks"].as_array().expect("tasks").len(), 4, "{constraint}: {tasks}");
    }
    let nested =
        cluster.run(LIMIT, &["run", "--constraint", "a:LIKE:((a{999}){999}){999}", "--", "true"]).await;
    assert!(nested.code == Some(2) && nested.stderr.contains("too complex"), "{nested:?}");

    let mut run =
        cluster.proffer(&masters, &["run", "--name", "lost", "--constraint", "zone=x", "--", "true"]);
    let mut run = run.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut notices = BufReader::new(run.stderr.take().expect("a pipe")).lines();
    let why = async {
        while let Some(line) = notices.next_line().await.expect("text") {
            if line.contains("waiting") {
                return line;
            }
        }
        panic!("it has exited")
    };
    let why = timeout(LIMIT, why).await.expect("it says why");
    assert!(why.contains("no agent meets the constraint zone=x"), "{why}");

    // The next leader learns the demand from the SDK.
    let leader = cluster.leader().await;
    cluster.masters[leader].kill();
    until("the demand", LIMIT, async || {
        waits_for(&cluster, "1 x cpus 0.1, mem 64MiB in role *; zone=x").await
    })
    .await;
    run.kill().await.expect("killed");
    assert_eq!(cluster.end(), Vec::<String>::new());
}

#[tokio::test]
async fn a_service_without_room_states_its_demand_and_gets_what_is_freed() {
    let services = Services::start(Options::default(), 1).await;
    let run =
        async |line: &str| good(services.cluster.run(LIMIT, &line.split(' ').collect::<Vec<_>>()).await);
    run("run -d --name batch --cpus 3.5 -- sleep 3600").await;
    run("service run web --cpus 1 --instances 2 --ports 1 --constraint rack!=r.1 -- sleep 3600").await;
    until("the demand", LIMIT, async || waits_for(&services.cluster, "2 x cpus 1, mem 64MiB").await).await;
    run("kill batch").await;
    let runs = async || run("service show web -o json").await.contains("\"running\": 2");
    until("both instances", LIMIT, async || runs().await.then_some(())).await;
    assert_eq!(services.cluster.end(), Vec::<String>::new());
}
