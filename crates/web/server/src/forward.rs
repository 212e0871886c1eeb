//! Requests that only the leader can answer are sent on to it, so that a browser can stay with any master.
//!
//! Between masters that have keys they are encrypted, and the leader knows by its key which master sends them on. It then
//! believes what that says of the browser's address, and nothing else: whose a request is, its own token proves.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderName, Request, header};
use http_body_util::BodyExt;
use proffer_client::credentials::RELAYED_FROM;
use proffer_identity::client::Client;
use proffer_support::http::Stream;
use proffer_types::event::Refused;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tracing::debug;

use super::Connection;
use super::Master;
use super::Web;
use super::proxy::STALL;
use super::service::Route;
use proffer_types::Sight;

/// Marks a request that another master has sent on, and has the address from which it came. It is never sent on again: two
/// masters may each take the other for the leader.
pub const FORWARDED: HeaderName = HeaderName::from_static(RELAYED_FROM);
/// How long the leader may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often it is looked whether the leader has changed.
const LOOK: Duration = Duration::from_millis(500);
/// A header of every answer that a master gives.
pub(super) const MARK: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
/// Of the caller's connection, or checked already.
const DROPPED: [&str; 10] = [
    "expect",
    "connection",
    "keep-alive",
    "te",
    "transfer-encoding",
    "upgrade",
    "origin",
    "sec-fetch-site",
    "sec-fetch-mode",
    "content-length",
];

/// What became of a request that was sent on.
pub(super) enum Forwarded {
    Answered(Response),
    /// There was no connection: nothing has happened.
    NotSent,
    /// The leader has changed, or is silent. It may have done what was asked.
    Unanswered,
}

/// Sends a request to the leader. Gives up when there is another one: this one may hang.
pub(super) async fn to_leader(
    web: &Web,
    leader: &str,
    caller: &Connection,
    request: &Parts,
    body: Bytes,
    patience: Duration,
) -> Forwarded {
    let is_plain = !caller.is_encrypted();
    let mut stream = match web.master.tls() {
        Some((trust, credentials)) => connect(leader, Some(Client::node(trust, &credentials).http1())).await,
        None => None,
    };
    // What came in plaintext may go on so, while the cluster allows it: the leader may have no keys yet.
    if stream.is_none() && is_plain && !web.master.requires_tls() {
        stream = connect(leader, None).await;
    }
    let Some(stream) = stream else { return Forwarded::NotSent };
    let path = request.uri.path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
    let mut forwarded = Request::builder().method(request.method.clone()).uri(path);
    for (name, value) in &request.headers {
        // A token counts for nothing where it came in plaintext.
        let is_token = *name == header::AUTHORIZATION || *name == header::COOKIE;
        if !DROPPED.contains(&name.as_str()) && *name != header::HOST && !(is_token && is_plain) {
            forwarded = forwarded.header(name, value);
        }
    }
    let forwarded = forwarded.header(header::HOST, leader).header(FORWARDED, caller.from().to_string());
    let Ok(forwarded) = forwarded.body(body) else { return Forwarded::NotSent };
    let answer = tokio::select! {
        answer = timeout(patience, proffer_support::http::send(stream, forwarded)) => answer,
        () = has_changed(&*web.master, leader) => return Forwarded::Unanswered,
    };
    let Ok(Ok(response)) = answer else { return Forwarded::Unanswered };
    let (mut parts, mut body) = response.into_parts();
    if !parts.headers.contains_key(MARK) {
        // A master of a release without REST, during an upgrade. What it says of this address means nothing.
        return Forwarded::NotSent;
    }
    for name in DROPPED {
        if name != "content-length" {
            parts.headers.remove(name);
        }
    }
    let (pieces, stream) = mpsc::channel(4);
    let (master, leader, hang_up) = (web.master.clone(), leader.to_owned(), caller.hang_up());
    // As on the leader, a client of a framework's API is cut off if it stops reading.
    let stall = if Route::of(request.uri.path()).is_some() { STALL } else { Duration::MAX };
    tokio::spawn(async move {
        let copy = async {
            while let Some(frame) = body.frame().await {
                // An error is passed on, so that the client does not take a truncated body for a complete one.
                let piece =
                    frame.map(|frame| frame.into_data().unwrap_or_default()).map_err(io::Error::other);
                let is_last = piece.is_err();
                let Ok(sent) = timeout(stall, pieces.send(piece)).await else { return hang_up.notify_one() };
                if sent.is_err() || is_last {
                    return;
                }
            }
        };
        tokio::select! {
            () = copy => {}
            () = pieces.closed() => {}
            // Whoever follows a stream connects again, and gets to the new leader.
            () = has_changed(&*master, &leader) => drop(pieces.send(Err(io::ErrorKind::ConnectionAborted.into())).await),
        }
    });
    Forwarded::Answered(Response::from_parts(
        parts,
        Body::from_stream(ReceiverStream::<io::Result<Bytes>>::new(stream)),
    ))
}

async fn connect(leader: &str, tls: Option<Client>) -> Option<Box<dyn Stream>> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(leader)).await.ok()?.ok()?;
    let _ = stream.set_nodelay(true);
    let Some(client) = tls else { return Some(Box::new(stream)) };
    match timeout(CONNECT_TIMEOUT, client.connect(stream)).await.ok()? {
        Ok(stream) => Some(Box::new(stream)),
        Err(error) => {
            debug!(leader, %error, "cannot connect to the leader over TLS");
            None
        }
    }
}

/// Waits until this master knows another leader, or none.
async fn has_changed(master: &dyn Master, leader: &str) {
    loop {
        sleep(LOOK).await;
        if known(master).await.as_deref() != Some(leader) {
            return;
        }
    }
}

/// The leader, if it is another master.
pub(super) async fn known(master: &dyn Master) -> Option<String> {
    match master.seen(Sight::master()).await {
        Err(Refused::NotLeader { leader }) => leader,
        _ => None,
    }
}
