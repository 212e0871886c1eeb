//! The output of all tasks of a service, read as the reader of the page.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use proffer_marathon::status::ServiceDetail;
use proffer_pages::data::Frame;
use proffer_pages::{self as html, Labelled, MergedLogs, Page};
use proffer_queries::seen::Seen;
use proffer_types::TaskState;
use proffer_types::text::hex;
use proffer_wire::admin::v1 as pb;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tokio_stream::{StreamExt, StreamMap, StreamNotifyClose};
use tonic::{Status, Streaming};

use super::events::send;
use super::pages::TaskAddress;
use super::service_pages::detail;
use super::session::field;
use super::{Connection, Fault, Web, api, ids, live};

/// Each stream of each task takes a connection from its agent.
const TASKS_MAX: usize = 20;
/// The lines of each stream that the page begins with.
const TAIL_LINES: usize = 40;
/// A longer line is broken.
const LINE_BYTES_MAX: usize = 16 << 10;
/// How often new tasks are looked for.
const POLL: Duration = Duration::from_secs(2);

/// The tasks that have output: those that have started, or else the last one that failed.
fn tasks(detail: &ServiceDetail) -> Vec<&str> {
    let started = detail.tasks.iter().filter(|task| {
        !matches!(TaskState::from_name(&task.state), Some(TaskState::Staging | TaskState::Unreachable))
    });
    let ids = Vec::from_iter(started.map(|task| task.id.as_str()));
    if ids.is_empty() {
        detail.last_failure.iter().map(|failure| failure.task.as_str()).collect()
    } else {
        ids
    }
}

/// A stream of a task.
type Source = (String, &'static str);

fn sources(detail: &ServiceDetail, wanted: &str) -> Vec<Source> {
    let streams = ["stdout", "stderr"].into_iter().filter(|stream| wanted.is_empty() || wanted == *stream);
    let of_task = |task: &str| Vec::from_iter(streams.clone().map(|stream| (task.to_owned(), stream)));
    tasks(detail).into_iter().take(TASKS_MAX).flat_map(of_task).collect()
}

/// A short name for a source, because the positions of all of them must fit into an address.
fn key((task, stream): &Source) -> String {
    hex(&Sha256::new().chain_update(task).chain_update(stream).finalize()[..6])
}

fn positions_text(positions: &BTreeMap<String, u64>) -> String {
    Vec::from_iter(positions.iter().map(|(key, offset)| format!("{key}-{offset}"))).join(".")
}

/// `/ui/service-logs`. `live` is a request for updates, which [`follow`] sends.
pub(super) async fn page(
    web: &Web,
    connection: &Connection,
    mut frame: Frame,
    registry: &Seen,
    (service, stream): (String, String),
    live: bool,
) -> Result<Page, Fault> {
    let mut data = MergedLogs { service, stream, ..MergedLogs::default() };
    if live {
        return Ok(html::merged_logs(&frame, &data));
    }
    let detail = detail(web, connection, &data.service).await?;
    let framework = ids::framework(registry, &detail.framework)?;
    let mut reads = JoinSet::new();
    for (at, source) in sources(&detail, &data.stream).into_iter().enumerate() {
        let (web, connection) = (web.clone(), connection.clone());
        reads.spawn(async move {
            let output = web.output(&connection, &TaskAddress { framework, task: &source.0 }, source.1).await;
            (at, output, source)
        });
    }
    let (mut outputs, mut positions) = (reads.join_all().await, BTreeMap::new());
    outputs.sort_by_key(|(at, ..)| *at);
    for (_, output, source) in outputs {
        let Some(end) = output.bytes else {
            data.problems.push((source.0, output.problem));
            continue;
        };
        positions.insert(key(&source), end);
        let start =
            output.text.trim_end().rmatch_indices('\n').nth(TAIL_LINES - 1).map_or(0, |(at, _)| at + 1);
        data.tails.push((source.0, output.text[start..].to_owned()));
    }
    data.problems.dedup();
    data.left_out = tasks(&detail).len().saturating_sub(TASKS_MAX);
    frame.stream += &format!("&from={}", positions_text(&positions));
    Ok(html::merged_logs(&frame, &data))
}

/// Sends new lines, also of tasks that start later, until the reader is gone. `from` has the positions that the page
/// has reached. `None` if the reader is there and does not read.
pub(super) async fn follow(
    web: &Web,
    connection: &Connection,
    query: &str,
    from: &str,
    sender: &mpsc::Sender<Bytes>,
) -> Option<()> {
    let (service, wanted) = (field(query.as_bytes(), "service"), field(query.as_bytes(), "log"));
    let position = |text: &str| {
        text.split_once('-').and_then(|(key, offset)| Some((key.to_owned(), offset.parse().ok()?)))
    };
    let mut merger =
        Merger { positions: from.split('.').filter_map(position).collect(), ..Merger::default() };
    let mut polls = interval(POLL);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let next = tokio::select! {
            Some(next) = merger.streams.next() => Some(next),
            _ = polls.tick() => None,
        };
        let Some((name, piece)) = next else {
            // While the service cannot be read, the open streams continue.
            let _ = merger.open(web, connection, &service, &wanted).await;
            continue;
        };
        let html = merger.take(name, piece);
        let event =
            format!("id: {}\n{}", positions_text(&merger.positions), live::event("add", "log", &html));
        if !html.is_empty() && !send(sender, event).await? {
            return Some(());
        }
    }
}

/// The streams that one reader follows, each by its [`key`].
#[derive(Default)]
struct Merger {
    streams: StreamMap<String, StreamNotifyClose<Streaming<pb::ReadLogsResponse>>>,
    /// Each open stream's converter, and its incomplete last line.
    lines: BTreeMap<String, (Labelled, Vec<u8>)>,
    /// The offsets up to which lines were sent.
    positions: BTreeMap<String, u64>,
    ended: BTreeSet<String>,
}

impl Merger {
    /// Opens the streams that are missing, and forgets those of tasks that are gone.
    async fn open(
        &mut self,
        web: &Web,
        connection: &Connection,
        service: &str,
        wanted: &str,
    ) -> Result<(), Fault> {
        let detail = detail(web, connection, service).await?;
        let framework_id = ids::framework(&web.seen(connection).await?, &detail.framework)?.0;
        let current =
            BTreeMap::from_iter(sources(&detail, wanted).into_iter().map(|source| (key(&source), source)));
        // A task that fails comes back as the last failure, and must not be shown twice.
        let failed =
            detail.last_failure.map(|it| ["stdout", "stderr"].map(|stream| key(&(it.task.clone(), stream))));
        let failed = failed.unwrap_or_default();
        self.positions.retain(|name, _| {
            current.contains_key(name) || failed.contains(name) || self.lines.contains_key(name)
        });
        self.ended.retain(|name| self.positions.contains_key(name));
        for (name, (task_id, stream)) in current {
            if self.lines.contains_key(&name)
                || self.ended.contains(&name)
                || self.lines.len() >= 2 * TASKS_MAX
            {
                continue;
            }
            let offset = self.positions.get(&name).map_or(-(LINE_BYTES_MAX as i64), |at| *at as i64);
            let (labelled, stream) = (Labelled::new(&task_id), stream.to_owned());
            let request = pb::ReadLogsRequest {
                framework_id,
                task_id,
                stream,
                offset,
                follow: true,
                ..Default::default()
            };
            if let Ok(pieces) = web.admin().read_logs(api::request(request, connection)).await {
                self.lines.insert(name.clone(), (labelled, Vec::new()));
                self.streams.insert(name, StreamNotifyClose::new(pieces.into_inner()));
            }
        }
        Ok(())
    }

    /// The lines that a piece completes, as HTML. `None` is the end of the stream.
    fn take(&mut self, name: String, piece: Option<Result<pb::ReadLogsResponse, Status>>) -> String {
        let Some((labelled, rest)) = self.lines.get_mut(&name) else { return String::new() };
        let html = match piece {
            Some(Ok(piece)) => {
                rest.extend_from_slice(&piece.data);
                let partial = rest.iter().rev().take_while(|byte| **byte != b'\n').count();
                let partial = if partial > LINE_BYTES_MAX { 0 } else { partial };
                self.positions
                    .insert(name, (piece.offset + piece.data.len() as u64).saturating_sub(partial as u64));
                return labelled
                    .push(&String::from_utf8_lossy(rest.drain(..rest.len() - partial).as_slice()));
            }
            // The next poll continues at the position.
            Some(Err(_)) => String::new(),
            None => {
                *self.positions.entry(name.clone()).or_default() += rest.len() as u64;
                self.ended.insert(name.clone());
                labelled.push(&String::from_utf8_lossy(rest))
            }
        };
        self.streams.remove(&name);
        self.lines.remove(&name);
        html
    }
}
