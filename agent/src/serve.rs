//! Diagnostics for the node's own use: whether the agent is well, and what it holds.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HeaderName};
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::driver::Handle;
use crate::keys::Keys;

/// Connections at once; more wait to be accepted.
const CONNECTIONS_MAX: usize = 32;
/// How long a connection may last.
const CONNECTION_MAX: Duration = Duration::from_secs(10);
/// Between two attempts to accept where one has failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a busy port is tried: a predecessor that was killed while it started a process leaves the port to that for
/// the moment until its execve.
pub(crate) const BUSY: Duration = Duration::from_secs(1);
/// Between two of those attempts.
pub(crate) const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// Why diagnostics cannot be served.
#[derive(Debug, thiserror::Error)]
#[error("listen on {address} (choose another port with --listen)")]
pub struct Error {
    address: SocketAddr,
    #[source]
    source: std::io::Error,
}

/// Takes the port: to be done early, so that a busy one is told before anything has begun.
pub async fn listen(address: SocketAddr) -> Result<TcpListener, Error> {
    let given_up = Instant::now() + BUSY;
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < given_up => {
                sleep(BUSY_PAUSE).await;
            }
            bound => return bound.map_err(|source| Error { address, source }),
        }
    }
}

/// Serves `/healthz` (200 while the driver answers), `/readyz` (200 while the agent is of use), `/state` and `/metrics`
/// until the process ends. A task reaches this port: it must not be able to take all descriptors of the agent.
///
/// Once the node has joined a secured cluster, `/state` says only where it has gone: it names every task, and all tasks
/// of the node reach this port.
pub async fn serve(listener: TcpListener, handle: Handle, keys: Keys, socket: PathBuf) {
    let state = async move |from: State<Handle>| {
        if keys.have_joined() { moved(&socket) } else { state(from).await }
    };
    let router = Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/state", get(state))
        .route("/metrics", get(metrics))
        .with_state(handle);
    accept(&listener, &router).await;
}

/// Serves `/state` on a socket that only this agent's user reaches, once the node has joined.
pub async fn serve_state(socket: PathBuf, handle: Handle, keys: Keys) {
    keys.joined().await;
    let listen = || {
        match std::fs::remove_file(&socket) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(&socket)?;
        std::fs::set_permissions(&socket, Permissions::from_mode(0o600))?;
        Ok(listener)
    };
    match listen() {
        Ok(listener) => {
            accept(&listener, &Router::new().route("/state", get(state)).with_state(handle)).await
        }
        Err(error) => tracing::warn!(socket = %socket.display(), %error, "/state is not served"),
    }
}

/// Where connections come from.
trait Port {
    type Connection: AsyncRead + AsyncWrite + Unpin + Send + 'static;
    fn next(&self) -> impl Future<Output = std::io::Result<Self::Connection>> + Send;
}

impl Port for TcpListener {
    type Connection = TcpStream;
    async fn next(&self) -> std::io::Result<TcpStream> {
        self.accept().await.map(|(connection, _)| connection)
    }
}

impl Port for UnixListener {
    type Connection = UnixStream;
    async fn next(&self) -> std::io::Result<UnixStream> {
        self.accept().await.map(|(connection, _)| connection)
    }
}

async fn accept(port: &impl Port, router: &Router) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let place = Arc::clone(&room).acquire_owned().await.expect("the semaphore is never closed");
        let connection = match port.next().await {
            Ok(connection) => TokioIo::new(connection),
            Err(error) => {
                tracing::debug!(%error, "accept on the diagnostics port");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let service = TowerToHyperService::new(router.clone());
        tokio::spawn(async move {
            let served = http1::Builder::new().serve_connection(connection, service);
            // Whatever became of it: it was one question.
            let _ = timeout(CONNECTION_MAX, served).await;
            drop(place);
        });
    }
}

async fn healthz(State(handle): State<Handle>) -> Answer {
    match handle.view().await {
        Some(view) => answer(StatusCode::OK, &json!({ "ok": true, "master": view.master })),
        None => answer(StatusCode::SERVICE_UNAVAILABLE, &json!({ "ok": false })),
    }
}

async fn readyz(State(handle): State<Handle>) -> Answer {
    let Some(view) = handle.view().await else {
        return answer(
            StatusCode::SERVICE_UNAVAILABLE,
            &json!({ "ready": false, "reason": "the agent is shutting down" }),
        );
    };
    let reason = match view.problem {
        Some(problem) => Some(format!("no task can be started: {problem}")),
        None if view.term.is_none() => Some("no session with a master is open".to_owned()),
        None => None,
    };
    match reason {
        None => answer(StatusCode::OK, &json!({ "ready": true })),
        Some(reason) => answer(StatusCode::SERVICE_UNAVAILABLE, &json!({ "ready": false, "reason": reason })),
    }
}

async fn metrics(State(handle): State<Handle>) -> Answer {
    match handle.metrics().await {
        Some(text) => {
            (StatusCode::OK, [(CONTENT_TYPE, proffer_support::telemetry::metrics::CONTENT_TYPE)], text)
        }
        None => answer(StatusCode::SERVICE_UNAVAILABLE, &Value::Null),
    }
}

async fn state(State(handle): State<Handle>) -> Answer {
    match handle.view().await.map(serde_json::to_value) {
        Some(Ok(view)) => answer(StatusCode::OK, &view),
        Some(Err(_)) | None => answer(StatusCode::SERVICE_UNAVAILABLE, &Value::Null),
    }
}

fn moved(socket: &Path) -> Answer {
    let command = format!("sudo curl --unix-socket {} http://agent/state", socket.display());
    let why = "every task of this node reaches this port, and the cluster is secured";
    answer(StatusCode::FORBIDDEN, &json!({ "error": why, "instead": command }))
}

/// JSON, one line.
type Answer = (StatusCode, [(HeaderName, &'static str); 1], String);

fn answer(status: StatusCode, body: &Value) -> Answer {
    (status, [(CONTENT_TYPE, "application/json")], format!("{body}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_that_is_let_go_soon_is_taken() {
        let held = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut listening = std::pin::pin!(listen(held.local_addr().expect("its address")));
        let early = std::future::poll_fn(|context| std::task::Poll::Ready(listening.as_mut().poll(context)));
        assert!(early.await.is_pending(), "the first attempt fails and is not the last");
        drop(held);
        listening.await.expect("free now");
    }
}
