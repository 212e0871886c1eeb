//! A job that runs every minute. Its task ids derive from the scheduled time, so the journal shows one that runs twice.

use std::time::Duration;

use proffer_client::api::Request;
use serde_json::{Value, json};

use super::services::call;
use super::{SHARED, script_prefix};
use crate::chaos::Result;
use crate::chaos::testbed::{Testbed, retry};

const PATH: &str = "/proffer/v1/jobs/minutely";
/// The newest times that are certain to be in the history.
const KEPT: usize = 50;
const DAY_MINUTES: u64 = 24 * 60;

pub(super) async fn define(testbed: &Testbed) -> Result<()> {
    let job = json!({
        "labels": {"PROFFER_RETRIES": "3"}, "schedules": [{"id": "minute", "cron": "* * * * *"}],
        "run": {
            "cmd": format!("{} sleep 5", script_prefix(false)), "cpus": 0.1, "mem": 64,
            "volumes": [{"containerPath": SHARED, "hostPath": testbed.shared, "mode": "RW"}],
        },
    });
    let put = async || call(&testbed.admin, Request::new("PUT", PATH).with_json(job.to_string())).await;
    retry("define the job", put).await.map(drop)
}

/// Pauses the job. Fails while it has an active run, or unless each scheduled time has one run or one omission.
pub(super) async fn finish(testbed: &Testbed, elapsed: Duration) -> Result<()> {
    let job = call(&testbed.admin, Request::new("POST", &format!("{PATH}/pause"))).await?;
    let history = call(&testbed.admin, Request::new("GET", &format!("{PATH}/runs"))).await?;
    let records = ["runs", "omitted"].into_iter().flat_map(|key| history[key].as_array()).flatten();
    let mut records = Vec::from_iter(records.filter_map(minutes));
    records.sort_unstable_by(|one, next| next.cmp(one));
    records.truncate(KEPT);
    let is_whole = records.windows(2).all(|pair| (pair[1].1 + pair[0].2) % DAY_MINUTES == pair[0].1);
    let counted: u64 = records.iter().map(|(.., count)| count).sum();
    // The job is defined after the start, and paused before the end.
    let least = (elapsed.as_secs() / 120).saturating_sub(1).min(KEPT as u64);
    match job["active_runs"] == 0 && is_whole && counted >= least {
        true => Ok(()),
        false => Err(format!("the job has the history {history}").into()),
    }
}

/// The time of a record, its minute of the day, and how many scheduled times end there.
fn minutes(record: &Value) -> Option<(&str, u64, u64)> {
    let time = record["scheduled_at"].as_str()?;
    let (hour, minute): (u64, u64) = (time.get(11..13)?.parse().ok()?, time.get(14..16)?.parse().ok()?);
    Some((time, hour * 60 + minute, record["count"].as_u64().unwrap_or(1)))
}
