//! The whole daemon and the real masters in virtual time, on a cluster that two teams' arrays keep full.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use proffer_jobs::{Definition, TaskName, parse_job};
use proffer_testkit::{Node, Program, Scenario, State};
use proffer_types::{Resources, Role};
use serde_json::json;

use crate::now_ms;
use crate::simulated::{Fallible, deploy, scenario};
use crate::store::Store;
use crate::store::jobs::JobRecords;

const LARGE: [&str; 3] = ["ml.node", "lab.gang", "ml.gpus"];
/// The time limit of the arrays' tasks, with their grace period.
const SWEEP_MS: u64 = 65_000;

/// The arrays start after the services, and the large jobs after the arrays.
async fn define(store: Store) -> Fallible {
    let web = json!({"id": "/ml/web", "role": "ml", "cmd": "serve", "cpus": 1, "instances": 2, "backoffSeconds": 8, "backoffFactor": 1, "constraints": [["zone", "IS", "zone-2"]]});
    deploy(
        &store,
        &[web, json!({"id": "/logs", "backoffFactor": 1, "cmd": "serve", "cpus": 1, "labels": {"PROFFER_PER_AGENT": "true"}})],
    )
    .await?;
    let (records, mut stored) = JobRecords::load(&store, now_ms()).await?;
    let (mut draft, sweep) = (stored.clone(), json!({"PROFFER_ARRAY": "100"}));
    for (id, parent, seconds, cpus, gpus, mut labels) in [
        ("ml.first", "", 5, 0.1, 0, json!({})),
        ("eng.first", "", 5, 0.1, 0, json!({})),
        ("ml.later", "", 15, 0.1, 0, json!({})),
        ("lab.later", "", 15, 0.1, 0, json!({})),
        ("ml.sweep", "ml.first", 0, 1.0, 0, sweep.clone()),
        ("eng.sweep", "eng.first", 0, 1.0, 0, sweep),
        ("ml.node", "ml.later", 5, 3.0, 0, json!({})),
        ("lab.gang", "lab.later", 5, 3.0, 0, json!({"PROFFER_GANG": "2"})),
        ("ml.gpus", "ml.later", 5, 1.0, 1, json!({"PROFFER_GANG": "2"})),
        ("eng.never", "eng.first", 5, 4.0, 0, json!({"PROFFER_PRIORITY": "9"})),
    ] {
        labels["PROFFER_TIMEOUT"] = "60s".into();
        let run = json!({"cmd": format!("sleep {seconds}"), "cpus": cpus, "gpus": gpus, "restart": {"policy": "ON_FAILURE"}});
        let parents = Vec::from_iter((!parent.is_empty()).then(|| json!({"id": parent})));
        let job = parse_job(
            &json!({"id": id, "labels": labels, "run": run, "dependencies": parents}),
            None,
            &draft.zones,
        )?
        .job;
        let mut entry = draft
            .define(Definition::new(job, Role::new(id.split('.').next().unwrap())?), None, now_ms())
            .unwrap();
        if parent.is_empty() && entry.runs().next().is_none() {
            entry = draft.start(&entry, "test".into(), Default::default(), now_ms()).unwrap();
        }
        draft.set(&id.into(), Some(Arc::new(entry)));
    }
    records.commit(&mut stored, &draft, draft.entries.keys().cloned()).await?;
    Ok(())
}

/// The name of each task, and when it started.
type Starts = Arc<Mutex<Vec<(String, u64)>>>;

/// Services crash after `crash_seconds`.
fn full_cluster(crash_seconds: u64, starts: Starts) -> Scenario {
    let mut nodes = Node::standard(4);
    nodes[3].resources.add(&Resources::parse("gpus:2").unwrap()).unwrap();
    let has_succeeded = |state: &State, job| {
        state.runs().iter().any(|it| it.exit_code == Some(0) && it.task.as_str().contains(job))
    };
    scenario(define)
        .agents(nodes)
        .settle_within(Duration::from_secs(300))
        .program(move |order| {
            starts.lock().unwrap().push((order.task_id.to_string(), now_ms()));
            match TaskName::parse(order.task_id.as_str()) {
                Some(name) if name.job.ends_with("sweep") => {
                    Program::Exit { after: Duration::from_secs((30 + name.index * 7 % 30).into()), code: 0 }
                }
                Some(_) => Program::of_command(&order.spec.argv),
                None => Program::Exit { after: Duration::from_secs(crash_seconds), code: 1 },
            }
        })
        .goal("the large jobs have succeeded", move |state| {
            LARGE.iter().all(|job| has_succeeded(state, *job))
        })
        .goal("all services run", |state| {
            state.tasks().filter(|it| !it.task_id.as_str().starts_with("job:")).count() == 6
        })
        .goal("no room stays idle", |state| {
            state.tasks().map(|it| it.resources.cpus_milli()).sum::<u64>() >= 15_000
        })
}

#[test]
fn services_keep_their_room_and_large_jobs_start_in_time() {
    let starts = Starts::default();
    full_cluster(40, Arc::clone(&starts)).chaos_for(Duration::ZERO).check([0]);
    let starts = starts.lock().unwrap().clone();
    let of = |name: &str| {
        Vec::from_iter(starts.iter().filter(|(task, _)| task.contains(name)).map(|(_, at)| at - starts[0].1))
    };
    for (service, instances, delay_ms) in [("ml_web", 2, 8_000), ("logs", 4, 1_000)] {
        let times = of(service);
        assert!(
            times.len() >= 2 * instances
                && times.iter().zip(&times[instances..]).all(|(one, next)| next - one < 42_000 + delay_ms),
            "{service}: {times:?}"
        );
    }
    // One role's two requests are held one after the other.
    for (job, rounds) in LARGE.into_iter().zip([2, 1, 2]) {
        assert!(of(job)[0] <= 15_000 + rounds * SWEEP_MS, "{job}: {:?}", of(job));
    }
}

#[test]
fn a_full_cluster_recovers_from_every_fault() {
    let seeds = std::env::var("PROFFER_JOB_SEEDS").unwrap_or_else(|_| "0..2".into());
    let (first, end) = seeds.split_once("..").unwrap();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        full_cluster(9_000, Starts::default()).check([seed]);
    }
}
