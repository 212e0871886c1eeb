//! What changed, as JSON or as server-sent events.

use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};
use proffer_records::Event;
use proffer_types::{CellTag, ErrorReason, Sight};
use proffer_wire::from_proto;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::Fault;
use super::problem::Problem;
use super::query::{Query, invalid};
use super::reply::{Events, json_response};
use super::routes::Call;
use proffer_queries::events::{Batch, Cursor, Feed, HIDDEN_MAX, Lost};

/// The most events in one answer.
const EVENTS_MAX: u64 = 1_000;
/// How often something is sent on a stream on which nothing happens.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// A client that takes nothing for so long loses its connection.
const PATIENCE: Duration = Duration::from_secs(30);
/// Tells reverse proxies to pass each piece on at once. By default, nginx waits until its buffer is full.
pub(super) const UNBUFFERED: [(&str, &str); 1] = [("x-accel-buffering", "no")];

/// Answers `/api/v1/events`.
pub(super) async fn serve(Call { web, connection, parts, .. }: Call, query: Query) -> Result<Events, Fault> {
    let feed = web.master.feed().clone();
    let after = start(&parts.headers, &query)?;
    let streams = query.yes("follow") || accepts(&parts.headers, "text/event-stream");
    let most = query.count("limit")?.unwrap_or(EVENTS_MAX).min(EVENTS_MAX) as usize;
    if most == 0 {
        return Err(invalid("limit", "must be at least 1").into());
    }
    let sight = connection.sight();
    let batch = feed.read(&sight, after, if streams { 0 } else { most }).map_err(|lost| gone(&lost))?;
    if !streams {
        let next = if batch.events.len() == most {
            batch.events.last().map_or(batch.cursor, |e| e.at)
        } else {
            batch.cursor
        };
        let cell = cell(&batch);
        let events: Vec<Event> = batch.events.iter().map(|event| record(event, cell)).collect();
        return Ok(Events(json_response(&json!({ "events": events, "next": next.to_string() }))));
    }
    let (sender, pieces) = mpsc::channel(1);
    let hang_up = connection.hang_up();
    tokio::spawn(async move {
        if tell(feed, &sight, after, &sender).await.is_none() {
            hang_up.notify_one();
        }
    });
    Ok(Events(event_stream(pieces)))
}

/// A response that sends these pieces as they come.
pub(super) fn event_stream(pieces: mpsc::Receiver<Bytes>) -> Response {
    let pieces = ReceiverStream::new(pieces).map(Ok::<_, std::convert::Infallible>);
    ([(CONTENT_TYPE, "text/event-stream")], UNBUFFERED, Body::from_stream(pieces)).into_response()
}

/// Sends a piece. `Some(false)` if the client is gone; `None` if it is there and does not read.
pub(super) async fn send(sender: &mpsc::Sender<Bytes>, piece: String) -> Option<bool> {
    timeout(PATIENCE, sender.send(piece.into())).await.ok().map(|sent| sent.is_ok())
}

/// Sends events until the client is gone. `None` if it does not read.
async fn tell(
    feed: Feed,
    sight: &Sight,
    mut after: Option<Cursor>,
    sender: &mpsc::Sender<Bytes>,
) -> Option<()> {
    let mut changed = feed.watch();
    let mut hidden = 0;
    loop {
        changed.mark_unchanged();
        let batch = match feed.read(sight, after, EVENTS_MAX as usize) {
            Ok(batch) => batch,
            Err(lost) => {
                // The browser would come back with the same position for ever.
                let problem = serde_json::to_string(&gone(&lost)).unwrap_or_default();
                send(sender, format!("event: problem\ndata: {problem}\n\n")).await?;
                return Some(());
            }
        };
        let cell = cell(&batch);
        let mut text = String::new();
        for event in &batch.events {
            let data = serde_json::to_string(&record(event, cell)).unwrap_or_default();
            text.push_str(&format!("id: {}\ndata: {data}\n\n", event.at));
        }
        hidden += batch.hidden;
        if hidden >= HIDDEN_MAX {
            hidden = 0;
            // An id without data tells a client only where to go on.
            text.push_str(&format!("id: {}\n\n", batch.cursor));
        }
        if !text.is_empty() && !send(sender, text).await? {
            return Some(());
        }
        after = Some(batch.cursor);
        if !batch.last {
            continue;
        }
        tokio::select! {
            changed = changed.changed() => if changed.is_err() { return Some(()) },
            () = sender.closed() => return Some(()),
            () = tokio::time::sleep(HEARTBEAT) => if !send(sender, ":\n\n".into()).await? { return Some(()) },
        }
    }
}

/// Where to begin: after what the client had, or where it says.
fn start(headers: &HeaderMap, query: &Query) -> Result<Option<Cursor>, Problem> {
    let last = headers.get("last-event-id").and_then(|value| value.to_str().ok()).filter(|id| !id.is_empty());
    let Some(given) = last.or_else(|| query.text("after")) else { return Ok(None) };
    let at = Cursor::parse(given);
    at.map(Some).ok_or_else(|| invalid("after", "must be a log index, or `next` from an earlier response"))
}

fn gone(lost: &Lost) -> Problem {
    let problem = Problem::new(410, ErrorReason::Resync, lost.to_string());
    problem.advice(format!("start with after={}, or omit it to get all retained events", lost.floor.index))
}

pub(super) fn cell(batch: &Batch) -> CellTag {
    batch.cluster.unwrap_or_default().tag()
}

pub(super) fn record(event: &proffer_queries::events::Event, cell: CellTag) -> Event {
    Event::new(from_proto::event_row(event.told()), cell)
}

/// Whether a header of the request names this type.
pub(super) fn accepts(headers: &HeaderMap, kind: &str) -> bool {
    let accepted = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    accepted.split(',').any(|one| one.split(';').next().is_some_and(|one| one.trim() == kind))
}

/// Whether the dashboard lists an event for this choice of `kind`. Normal starts would crowd out what needs attention.
pub(super) fn is_listed(event: &proffer_queries::events::Event, kind: &str) -> bool {
    kind == "all" || ((kind.is_empty() || event.topic() == kind) && !event.is_normal_start())
}
