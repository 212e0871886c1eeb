//! Copies the last lines of failed attempts into their runs, so that they outlive the machine.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use proffer_client::{LogReader, LogRequest, LogStream};
use proffer_jobs::TaskName;
use proffer_jobs::limits::LAST_LINES_BYTES;
use proffer_types::{FrameworkId, TaskId};
use tokio::time::{sleep, timeout};

use super::Client;
use crate::now_ms;

const PERIOD: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const READS_AT_ONCE: usize = 16;
/// Runs that ended before this are not examined.
const RECENT_MS: u64 = 600_000;

pub(crate) async fn keep_last_lines(client: Client, framework: FrameworkId) -> Infallible {
    let mut tried = BTreeSet::new();
    loop {
        sleep(PERIOD).await;
        let (snapshot, since_ms) = (client.snapshot(), Some(now_ms().saturating_sub(RECENT_MS)));
        let runs = snapshot
            .jobs
            .all()
            .flat_map(|it| it.history.iter().take_while(|run| run.ended_ms > since_ms).chain(&it.active));
        let unsaved = Vec::from_iter(runs.filter_map(|run| run.unsaved_failure()));
        tried = &tried & &unsaved.iter().map(|(_, launch)| *launch).collect();
        let due = unsaved.into_iter().filter(|(_, launch)| tried.insert(*launch)).take(READS_AT_ONCE);
        join_all(
            due.map(|(name, launch)| timeout(READ_TIMEOUT, Box::pin(keep(&client, framework, name, launch)))),
        )
        .await;
    }
}

async fn keep(client: &Client, framework: FrameworkId, name: TaskName, launch: u64) -> Option<()> {
    let (task, mut lines) = (TaskId::new(&name.to_string()).ok()?, <[String; 2]>::default());
    for (stream, text) in [LogStream::Stdout, LogStream::Stderr].into_iter().zip(&mut lines) {
        let request = LogRequest {
            framework,
            task: task.clone(),
            stream,
            offset: -(LAST_LINES_BYTES as i64),
            follow: false,
            patience: READ_TIMEOUT,
        };
        let (mut reader, mut bytes) = (LogReader::new(client.admin.clone(), request), Vec::new());
        while bytes.len() < LAST_LINES_BYTES
            && let Some(chunk) = reader.next().await.ok()?
        {
            bytes.extend(chunk.data);
        }
        bytes.truncate(LAST_LINES_BYTES);
        *text = String::from_utf8_lossy(&bytes).into_owned();
    }
    let id = name.job.to_string();
    client
        .change(&id, move |jobs, _| {
            jobs.get(&name.job).map(|it| (Some(it.with_last_lines(&name.run, launch, lines)), ())).ok_or(())
        })
        .await
        .ok()?
        .ok()
}
