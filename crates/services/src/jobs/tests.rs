//! Jobs in the whole daemon under the test kit's faults, with a standby.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proffer_jobs::{Definition, TaskName, parse_job};
use proffer_testkit::State;
use proffer_types::Role;
use serde_json::json;

use crate::now_ms;
use crate::simulated::{Fallible, scenario};
use crate::store::Store;
use crate::store::jobs::JobRecords;

async fn define(store: Store) -> Fallible {
    let role = Role::new("jobs")?;
    let (records, mut stored) = JobRecords::load(&store, now_ms()).await?;
    let (mut draft, retried) = (stored.clone(), json!({"policy": "ON_FAILURE"}));
    for mut job in [
        json!({"id": "array", "labels": {"PROFFER_ARRAY": "40", "PROFFER_PARALLELISM": "3"}}),
        json!({"id": "gang", "labels": {"PROFFER_GANG": "3"}, "dependencies": [{"id": "array"}]}),
        json!({"id": "tick", "schedules": [{"id": "s", "cron": "* * * * *"}]}),
    ] {
        job["run"] = json!({"cmd": "sleep 5", "cpus": 0.5, "restart": retried});
        let parsed = parse_job(&job, None, &draft.zones)?;
        let entry = draft.define(Definition::new(parsed.job, role.clone()), Some(parsed.schedules), now_ms());
        let mut entry = entry.expect("a valid job");
        if entry.id() == "array" && entry.runs().next().is_none() {
            entry = draft.start(&entry, "test".into(), Default::default(), now_ms()).expect("room for a run");
        }
        draft.set(&entry.id().into(), Some(Arc::new(entry)));
    }
    records.commit(&mut stored, &draft, draft.entries.keys().cloned()).await?;
    Ok(())
}

/// The processes of a job that have exited with 0.
fn succeeded(state: &State, job: &str) -> Vec<TaskName> {
    let runs = state.runs().iter().filter(|run| run.exit_code == Some(0));
    runs.filter_map(|run| TaskName::parse(run.task.as_str())).filter(|name| &*name.job == job).collect()
}

#[test]
fn jobs_recover_from_every_fault() {
    let seeds = std::env::var("PROFFER_JOB_SEEDS").unwrap_or_else(|_| "0..3".into());
    let (first, end) = seeds.split_once("..").expect("FIRST..END");
    for seed in first.parse().expect("a seed")..end.parse().expect("a seed") {
        scenario(define)
            .chaos_for(Duration::from_secs(130))
            .settle_within(Duration::from_secs(300))
            .goal("each index has succeeded", |state| {
                BTreeSet::from_iter(succeeded(state, "array").iter().map(|name| name.index)).len() == 40
            })
            .goal("the gang has succeeded in one run", |state| {
                let members = succeeded(state, "gang");
                members.len() >= 3 && members.iter().all(|name| name.run == members[0].run)
            })
            .goal("the schedule runs", |state| succeeded(state, "tick").len() > 1)
            .goal("no attempt has started twice", |state| {
                BTreeSet::from_iter(state.runs().iter().map(|run| &run.task)).len() == state.runs().len()
            })
            .check([seed]);
    }
}
