//! `POST /api/v1/executor`, and the routing of the other endpoints.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use proffer_mesos_wire::Media;
use proffer_mesos_wire::v1::executor::call::Type;
use proffer_mesos_wire::v1::executor::{Call, event};
use proffer_types::limits::EXECUTOR_MESSAGE_BYTES_MAX;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::relay::{Refusal, Relay, of_type};
use super::{endpoints, peer};

const BODY_BYTES_MAX: usize = 8 << 20;
const HEARTBEAT: Duration = Duration::from_secs(15);
/// Clients that read by line see a record only when the next one starts, so a heartbeat follows the last one.
const NUDGE: Duration = Duration::from_millis(100);

pub(super) async fn serve(listener: TcpListener, relay: Relay, has_private_users: bool) {
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(NUDGE).await;
            continue;
        };
        if !stream.local_addr().is_ok_and(|local| peer::is_own(from, local, has_private_users)) {
            continue;
        }
        let _ = stream.set_nodelay(true);
        let relay = relay.clone();
        let service = service_fn(move |request| {
            let relay = relay.clone();
            async move { Ok::<_, Infallible>(answer(relay, request).await.unwrap_or_else(refused)) }
        });
        // Some clients parse the names of headers as text.
        tokio::spawn(
            http1::Builder::new().title_case_headers(true).serve_connection(TokioIo::new(stream), service),
        );
    }
}

fn refused((status, text): Refusal) -> Response {
    let allow = (status == 405).then_some([(header::ALLOW, "POST")]);
    (StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_REQUEST), allow, text).into_response()
}

async fn answer(relay: Relay, request: Request<Incoming>) -> Result<Response, Refusal> {
    let (parts, body) = request.into_parts();
    let refusal = |status: u16, text: &str| (status, text.to_owned());
    let value = |name| parts.headers.get(name).map(|value| value.to_str().unwrap_or_default());
    if !parts.uri.path().trim_end_matches('/').ends_with("/api/v1/executor") {
        let document = relay.subscribed().and_then(|own| endpoints::document(parts.uri.path(), &own));
        let served =
            "only /api/v1/executor, /state, /version, /health, /flags and /metrics/snapshot are served here";
        let document = document.ok_or_else(|| refusal(404, served))?;
        return Ok(([("content-type", Media::Json.name())], document.to_string()).into_response());
    }
    if parts.method != Method::POST {
        return Err(refusal(405, "only POST is allowed"));
    }
    let types = "application/json or application/x-protobuf";
    let media = value(header::CONTENT_TYPE).ok_or_else(|| refusal(400, "Content-Type is missing"))?;
    let media = Media::of(media).ok_or_else(|| (415, format!("Content-Type must be {types}")))?;
    let body = to_bytes(Body::new(body), BODY_BYTES_MAX).await;
    let body =
        body.map_err(|_| (413, format!("Failed to read the body: the limit is {BODY_BYTES_MAX} bytes")))?;
    let call: Call = media.decode(&body).map_err(|error| (400, error.to_string()))?;
    let missing = |field: &str| (400, format!("Failed to validate the call: {field} is missing"));
    call.r#type.ok_or_else(|| missing("type"))?;
    if !relay.is(&call.framework_id.value, &call.executor_id.value) {
        return Err(refusal(
            400,
            "framework_id and executor_id must be MESOS_FRAMEWORK_ID and MESOS_EXECUTOR_ID",
        ));
    }
    match call.r#type() {
        Type::Unknown => return Err(refusal(501, "the call's type is UNKNOWN")),
        Type::Subscribe => {
            let media = Media::accepted(value(header::ACCEPT))
                .ok_or_else(|| (406, format!("Accept must allow {types}")))?;
            let (number, changes) = relay.subscribe(call.subscribe.unwrap_or_default())?;
            let (sender, records) = mpsc::channel(1);
            tokio::spawn(stream(relay, number, changes, media, sender));
            let id = format!("00000000-0000-4000-8000-{number:012x}");
            let body = Body::from_stream(ReceiverStream::new(records).map(Ok::<_, Infallible>));
            return Ok(
                ([("content-type", media.name()), ("mesos-stream-id", id.as_str())], body).into_response()
            );
        }
        _ if !relay.has_subscribed() => return Err(refusal(403, "the executor is not subscribed")),
        Type::Update => relay.update(call.update.ok_or_else(|| missing("update"))?.status)?,
        Type::Message => match call.message.ok_or_else(|| missing("message"))?.data {
            data if data.len() <= EXECUTOR_MESSAGE_BYTES_MAX => relay.message(data).await,
            _ => {
                let limit = EXECUTOR_MESSAGE_BYTES_MAX;
                return Err((
                    400,
                    format!("Failed to validate the call: message.data is longer than {limit} bytes"),
                ));
            }
        },
        Type::Heartbeat => {}
    }
    Ok(StatusCode::ACCEPTED.into_response())
}

/// Sends each event as one chunk, until the executor disconnects or subscribes again.
async fn stream(
    relay: Relay,
    number: u64,
    mut changes: watch::Receiver<u64>,
    media: Media,
    sender: mpsc::Sender<Vec<u8>>,
) {
    let mut silence = HEARTBEAT;
    while let Ok(place) = sender.reserve().await {
        if *changes.borrow_and_update() != number {
            return;
        }
        if let Some(event) = relay.next(number) {
            place.send(media.record(&event));
            silence = NUDGE;
        } else if timeout(silence, changes.changed()).await.is_err() {
            place.send(media.record(&of_type(event::Type::Heartbeat)));
            silence = HEARTBEAT;
        }
    }
}
