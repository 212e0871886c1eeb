//! Request bodies and event streams.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::request::Parts;
use http::{Method, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Frame, Incoming};
use proffer_mesos_wire::Media;
use proffer_web::{Budget, Connection};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::Failure;

/// The interval of heartbeats on event streams.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(15);
/// Clients that read by line see a record only when the next one begins, so a heartbeat follows the last one of a burst.
const TRAILING_HEARTBEAT: Duration = Duration::from_millis(50);
/// The largest body of a call, as for a gRPC Accept.
const BODY_BYTES_MAX: usize = 16 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Larger bodies are decoded off the threads that serve connections.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Reads and drops a body, and returns `failure`. Closing a connection with unread data would reset it, and the client could
/// lose the response.
pub(crate) async fn discard(body: Incoming, failure: Failure) -> Failure {
    let mut body = Limited::new(body, BODY_BYTES_MAX);
    let _ = timeout(BODY_TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} }).await;
    failure
}

/// The value of a header, if it is text.
pub(crate) fn header<'a>(parts: &'a Parts, name: &str) -> Option<&'a str> {
    parts.headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Reads and decodes the body of a POST.
pub(crate) async fn read_call<M: prost::Name + Default + 'static>(
    parts: &Parts,
    body: Incoming,
    caller: &Connection,
) -> Result<M, Failure> {
    let (media, bytes, budget) = read_body(parts, body, caller).await?;
    if bytes.len() <= INLINE_BYTES_MAX {
        return Ok(media.decode(&bytes)?);
    }
    let decoded = tokio::task::spawn_blocking(move || (media.decode(&bytes), budget).0).await;
    Ok(decoded.map_err(|_| Failure::new(503, "The master is shutting down"))??)
}

/// Reads the body of a POST. It counts towards the caller's memory budget until that is dropped.
pub(crate) async fn read_body(
    parts: &Parts,
    body: Incoming,
    caller: &Connection,
) -> Result<(Media, Vec<u8>, Budget), Failure> {
    let media = match header(parts, "content-type") {
        _ if parts.method != Method::POST => Err(Failure::new(405, "Expecting a POST request")),
        None => Err(Failure::new(400, "Expecting 'Content-Type' to be present")),
        Some(name) => Media::of(name).ok_or_else(|| {
            Failure::new(415, "Expecting 'Content-Type' of application/json or application/x-protobuf")
        }),
    };
    let media = match media {
        Ok(media) => media,
        Err(failure) => return Err(discard(body, failure).await),
    };
    let mut budget = caller.budget();
    let late = |_| Failure::new(408, format!("Failed to read the body within {} s", BODY_TIMEOUT.as_secs()));
    let bytes = timeout(BODY_TIMEOUT, read(body, &mut budget)).await.map_err(late)??;
    Ok((media, bytes, budget))
}

async fn read(mut body: Incoming, budget: &mut Budget) -> Result<Vec<u8>, Failure> {
    let too_large =
        || Failure::new(413, format!("Failed to read the body: the limit is {} MiB", BODY_BYTES_MAX >> 20));
    if hyper::body::Body::size_hint(&body).lower() > BODY_BYTES_MAX as u64 {
        tokio::spawn(discard(body, too_large()));
        return Err(too_large());
    }
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Failure::new(400, format!("Failed to read the body: {error}")))?;
        let Some(data) = frame.data_ref() else { continue };
        if bytes.len() + data.len() > BODY_BYTES_MAX {
            tokio::spawn(discard(body, too_large()));
            return Err(too_large());
        }
        budget(data.len())?;
        bytes.extend_from_slice(data);
    }
    Ok(bytes)
}

/// The media type for the response's body.
pub(crate) fn accepted(parts: &Parts) -> Result<Media, Failure> {
    Media::accepted(header(parts, "accept")).ok_or_else(|| {
        Failure::new(406, "Expecting 'Accept' to allow application/json or application/x-protobuf")
    })
}

/// A response that streams framed records, one per chunk, and adds the record `heartbeat`. It ends with `records`.
pub(crate) fn stream(media: Media, records: mpsc::Receiver<Vec<u8>>, heartbeat: Vec<u8>) -> Response {
    let paced = Paced {
        records,
        heartbeat: heartbeat.into(),
        sent: 0,
        periodic: Box::pin(sleep(HEARTBEAT)),
        trailing: Box::pin(sleep(HEARTBEAT)),
        needs_trailing: false,
    };
    ([(header::CONTENT_TYPE, media.name()), (header::CACHE_CONTROL, "no-store")], Body::new(paced))
        .into_response()
}

struct Paced {
    records: mpsc::Receiver<Vec<u8>>,
    heartbeat: Bytes,
    sent: u64,
    periodic: Pin<Box<Sleep>>,
    trailing: Pin<Box<Sleep>>,
    needs_trailing: bool,
}

impl Paced {
    fn poll_record(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let is_second = self.sent == 1 && !self.records.is_closed();
        if self.periodic.as_mut().poll(cx).is_ready() {
            self.periodic.as_mut().reset(Instant::now() + HEARTBEAT);
        } else if !is_second {
            if let Poll::Ready(record) = self.records.poll_recv(cx) {
                self.needs_trailing = true;
                self.trailing.as_mut().reset(Instant::now() + TRAILING_HEARTBEAT);
                return Poll::Ready(record.map(Bytes::from));
            }
            if !self.needs_trailing {
                return Poll::Pending;
            }
            ready!(self.trailing.as_mut().poll(cx));
        }
        self.needs_trailing = false;
        Poll::Ready(Some(self.heartbeat.clone()))
    }
}

impl hyper::body::Body for Paced {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let record = ready!(self.poll_record(cx));
        self.sent += 1;
        Poll::Ready(record.map(|record| Ok(Frame::data(record))))
    }
}
