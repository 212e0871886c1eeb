//! The bodies of Metronome's responses.

use serde_json::{Value, json};

use crate::{Entry, Report, Run, Scheduled, cron};

fn time(ms: u64) -> String {
    cron::utc(ms, "%Y-%m-%dT%H:%M:%S%.3f+0000")
}

/// A job without its schedules. Viewers get neither its variables nor the text of its files.
pub(crate) fn definition(entry: &Entry, is_editor: bool) -> Value {
    let mut job = entry.record.definition.job.clone();
    if !is_editor {
        job.labels = job.labels.visible(false).into();
        job.run.env.clear();
        job.run.docker.iter_mut().for_each(|docker| docker.parameters.retain(|it| it.key != "env"));
    }
    json!(job)
}

/// A schedule, with its next time.
pub fn schedule(scheduled: &Scheduled) -> Value {
    let mut value = json!(scheduled.schedule);
    if let Some(next) = scheduled.next_ms {
        value["nextRunAt"] = time(next).into();
    }
    value
}

/// `embeds` tells whether the request names `activeRuns`, `history` or `historySummary`.
pub fn job(report: &Report, entry: &Entry, is_editor: bool, embeds: impl Fn(&str) -> bool) -> Value {
    let (mut value, record) = (definition(entry, is_editor), &entry.record);
    value["schedules"] = record.schedules.iter().map(schedule).collect();
    if embeds("activeRuns") {
        value["activeRuns"] = entry.active.iter().map(|active| run(report, active)).collect();
    }
    for key in ["history", "historySummary"].into_iter().filter(|key| embeds(key)) {
        value[key] = json!({
            "successCount": record.successes.count, "lastSuccessAt": record.successes.last_ms.map(time),
            "failureCount": record.failures.count, "lastFailureAt": record.failures.last_ms.map(time),
        });
    }
    if embeds("history") {
        for (key, has_failed) in [("successfulFinishedRuns", false), ("failedFinishedRuns", true)] {
            let runs = entry.history.iter().filter(|run| run.failure.is_some() == has_failed).map(|run| {
                let tasks = Value::from_iter(report.attempts(run).iter().map(|attempt| attempt.task(run)));
                let (created, finished) = (time(run.created_ms), run.ended_ms.map(time));
                json!({"id": run.id, "createdAt": created, "finishedAt": finished, "tasks": tasks})
            });
            value["history"][key] = runs.collect();
        }
    }
    value
}

/// A run, with its tasks.
pub fn run(report: &Report, run: &Run) -> Value {
    let tasks = report.attempts(run).into_iter().map(|attempt| {
        json!({
            "id": attempt.task(run), "status": format!("TASK_{}", attempt.state),
            "startedAt": attempt.started_ms.map(time), "completedAt": attempt.ended_ms.map(time),
        })
    });
    // Metronome knows no run that is stopping.
    let status = if run.failure.is_some() { crate::status::Status::Failed } else { report.status(run) };
    json!({
        "id": run.id, "jobId": run.job, "status": status, "tasks": Value::from_iter(tasks),
        "createdAt": time(run.created_ms), "completedAt": run.ended_ms.map(time),
    })
}

/// The runs that wait for room; `None` if there are none.
pub fn queued(report: &Report, entry: &Entry) -> Option<Value> {
    let waits = |run: &&std::sync::Arc<Run>| {
        !crate::place::launchable(entry, run, report.tasks, report.now).is_empty()
    };
    let runs = Vec::from_iter(entry.active.iter().filter(waits).map(|run| json!({"runId": run.id})));
    (!runs.is_empty()).then(|| json!({"jobId": entry.id(), "runs": runs}))
}
