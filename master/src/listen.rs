//! The one port: accepts connections and tells by the first byte who comes. Masters are handed to Raft's runtime, all
//! others to HTTP, after TLS if they begin with it.
//!
//! The loop is our own because a library's hides what a master in trouble needs: it goes on when descriptors run out,
//! closes what says nothing, and can end a single connection whose reader has stopped.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use proffer_types::access::Protection;
use proffer_wire::http2::CONNECTION_WINDOW;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use crate::crowd::{Crowd, Place};
use crate::handshakes::{Client, HANDSHAKES};
use crate::head_timer::{HeadTimer, IDLE_TIMEOUT};
use crate::security::{Proof, Security};
use crate::serve::Server;

/// The first byte of a connection between masters. It starts no HTTP method, no HTTP/2 preface and no TLS record.
pub const RAFT_BYTE: u8 = 0xB7;
/// The first byte of a TLS connection: a handshake record.
const TLS_BYTE: u8 = 0x16;
/// How much of a connection's first message is examined: enough for the ClientHello of a node.
pub(crate) const PEEK_BYTES: usize = 1_024;
/// How long a connection may take to say its first byte, to finish a TLS handshake, and then to say the rest of HTTP/2's
/// preface.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(3);
/// The length of HTTP/2's preface: whoever has said less in [`PREFACE_TIMEOUT`] is not going to speak.
const PREFACE_BYTES: u64 = 24;
/// HTTP/2 pings find dead peers in the sum of both.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Calls in flight on one connection; more wait in the client.
const STREAMS_MAX: u32 = 256;
/// What a stream that is not read may hold here.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// How long a connection may take until its other side has proved who it is, in a cluster that asks.
const STRANGER_TIMEOUT: Duration = Duration::from_secs(10);
/// Descriptors that the log, the peers and the process need for themselves.
const OWN_DESCRIPTORS: usize = 128;
/// A master that has no descriptors left says so this often.
const WARNING_PAUSE: Duration = Duration::from_secs(10);
/// How long answers may take that are on their way when a caller loses a right, such as the one to whoever has signed out.
const FAREWELL: Duration = Duration::from_secs(1);
/// How long what is open may take to end once the master stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves connections until `stop` becomes true, then lets what is open end for a moment. `to_raft` gets the
/// connections of other masters, nothing of them read yet.
pub async fn listen(
    listener: TcpListener,
    server: Server,
    security: Security,
    to_raft: impl Fn(std::net::TcpStream) + Send + Sync + 'static,
    mut stop: watch::Receiver<bool>,
) {
    let mut reserve = std::fs::File::open("/dev/null").ok();
    let mut last_warning = None;
    let to_raft: Arc<dyn Fn(std::net::TcpStream) + Send + Sync> = Arc::new(to_raft);
    let crowd = Arc::new(Crowd::new(descriptors_max().saturating_sub(OWN_DESCRIPTORS).max(16)));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stop.wait_for(|stop| *stop) => break,
        };
        match accepted {
            Ok((stream, peer)) => {
                let Some(place) = crowd.enter(peer.ip(), std::time::Instant::now()) else {
                    debug!(peer = %peer, "connection limit reached; closing a connection");
                    let _ = stream.set_zero_linger();
                    continue;
                };
                let (to_raft, stop) = (to_raft.clone(), stop.clone());
                let port = Port { server: server.clone(), security: security.clone(), stop };
                tokio::spawn(async move {
                    let hang_up = place.hang_up.clone();
                    tokio::select! {
                        () = welcome(stream, place, port, to_raft) => {}
                        () = hang_up.notified() => {}
                    }
                });
            }
            Err(error) if is_exhausted(&error) => {
                // The kernel keeps what cannot be accepted readable: without the reserve this loop would spin.
                drop(reserve.take());
                if let Ok(Ok((stream, _))) = timeout(Duration::from_millis(1), listener.accept()).await {
                    let _ = stream.set_zero_linger();
                }
                reserve = std::fs::File::open("/dev/null").ok();
                if last_warning.is_none_or(|at: Instant| at.elapsed() > WARNING_PAUSE) {
                    warn!("out of file descriptors, closing connections: raise the limit of open files");
                    last_warning = Some(Instant::now());
                }
                sleep(Duration::from_millis(5)).await;
            }
            Err(error)
                if matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted) => {}
            Err(error) => {
                warn!(%error, "accept");
                sleep(Duration::from_millis(10)).await;
            }
        }
    }
    drop(listener);
    let _ = timeout(DRAIN_TIMEOUT, crowd.emptied()).await;
}

/// Serves one connection without TLS that no listener of this master has accepted.
pub(crate) async fn serve_plain<S>(stream: S, server: Server, security: Security)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (_running, stop) = watch::channel(false);
    let crowd = Arc::new(Crowd::new(16));
    if let Some(place) = crowd.enter([127, 0, 0, 1].into(), std::time::Instant::now()) {
        let hang_up = place.hang_up.clone();
        tokio::select! {
            () = serve(stream, Proof::Plain, place, Port { server, security, stop }) => {}
            () = hang_up.notified() => {}
        }
    }
}

/// What every connection needs.
struct Port {
    server: Server,
    security: Security,
    stop: watch::Receiver<bool>,
}

/// One connection, from its first byte to its end.
async fn welcome(
    stream: TcpStream,
    place: Place,
    port: Port,
    to_raft: Arc<dyn Fn(std::net::TcpStream) + Send + Sync>,
) {
    if stream.set_nodelay(true).is_err() {
        return;
    }
    let (first, client) = {
        let mut start = [0; PEEK_BYTES];
        // One byte decides. Waiting for more by peeking would spin: what was peeked stays readable.
        let Ok(Ok(length @ 1..)) = timeout(PREFACE_TIMEOUT, stream.peek(&mut start)).await else { return };
        (start[0], Client::of(&start[..length]))
    };
    match first {
        RAFT_BYTE => {
            // Masters do not count among the clients of their address.
            drop(place);
            match stream.into_std() {
                Ok(stream) => to_raft(stream),
                Err(error) => warn!(%error, "hand a connection to Raft"),
            }
        }
        TLS_BYTE => {
            let Some(tls) = port.security.current().tls.clone() else { return };
            // Boxed, or the future of every connection would have room for it, also without TLS.
            let accept = async move { tls.greeter.accept(stream).await.map(Box::new) };
            // The time in the queue is not the client's fault.
            let Some(mut handshake) =
                HANDSHAKES.start(client, async { timeout(PREFACE_TIMEOUT, accept).await })
            else {
                debug!(peer = %place.from, "too many TLS handshakes are waiting; closing a connection");
                return;
            };
            let Some(Ok(result)) = handshake.join_next().await else { return };
            drop(handshake);
            match result {
                Ok(Ok(stream)) => {
                    let proof = port.security.proof(stream.get_ref().1.peer_certificates());
                    serve(stream, proof, place, port).await;
                }
                Ok(Err(error)) => debug!(peer = %place.from, %error, "a TLS handshake failed"),
                Err(_) => debug!(peer = %place.from, "a TLS handshake timed out"),
            }
        }
        _ => serve(stream, Proof::Plain, place, port).await,
    }
}

/// `stream` is decrypted: a client that says nothing after its handshake is silent, too.
async fn serve<S>(stream: S, proof: Proof, place: Place, port: Port)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let Port { server, security, mut stop } = port;
    let is_plain = matches!(proof, Proof::Plain);
    let connection = server.connection(place.hang_up.clone(), proof, place.from);
    let used = connection.used();
    let place = Arc::new(place);
    let read = Arc::new(AtomicU64::new(0));
    let is_open = security.current().protection == Protection::Off;
    // Where nobody is asked who he is, whoever speaks is no stranger.
    let stranger = is_open.then(|| place.clone());
    let io = TokioIo::new(Counted { stream, read: read.clone(), stranger });
    let asked = Arc::new(AtomicBool::new(false));
    let has_asked = asked.clone();
    let service = hyper::service::service_fn(move |request: hyper::Request<Incoming>| {
        has_asked.store(true, Ordering::Relaxed);
        server.call(request, connection.clone())
    });
    let builder = builder(HeadTimer::new(read.clone()));
    let mut http = pin!(builder.serve_connection(io, service));
    let mut silence = pin!(sleep(PREFACE_TIMEOUT));
    let proof_of = used.clone();
    let mut proven = pin!(proof_of.proven());
    let mut is_stranger = !is_open;
    let mut strangers_end = pin!(sleep(STRANGER_TIMEOUT));
    let mut lost_right = pin!(used.lost(&security));
    let mut plaintext_ends = pin!(security.plaintext_ends());
    let mut said_enough = false;
    let mut stopping = false;
    let mut leaves = false;
    let mut farewell = pin!(sleep(FAREWELL));
    loop {
        tokio::select! {
            result = http.as_mut() => {
                if let Err(error) = result {
                    debug!(%error, "a connection ended");
                }
                return;
            }
            () = proven.as_mut(), if is_stranger => {
                is_stranger = false;
                place.know();
            }
            // Whoever only asks for this master's health may stay, until there are too many.
            () = strangers_end.as_mut(), if is_stranger && !asked.load(Ordering::Relaxed) => return,
            () = plaintext_ends.as_mut(), if is_plain => return,
            () = lost_right.as_mut(), if !leaves => {
                leaves = true;
                farewell.as_mut().reset(Instant::now() + FAREWELL);
                http.as_mut().graceful_shutdown();
            }
            () = farewell.as_mut(), if leaves => return,
            () = silence.as_mut(), if !said_enough => {
                if read.load(Ordering::Relaxed) < PREFACE_BYTES {
                    return;
                }
                said_enough = true;
            }
            _ = stop.wait_for(|stop| *stop), if !stopping => {
                stopping = true;
                http.as_mut().graceful_shutdown();
            }
        }
    }
}

fn builder(head_timer: HeadTimer) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    // Some Mesos clients compare header names with their case.
    builder.http1().timer(head_timer).header_read_timeout(IDLE_TIMEOUT).title_case_headers(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(SEND_BUFFER_BYTES);
    builder
}

fn is_exhausted(error: &io::Error) -> bool {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

/// The soft limit of open files, as the kernel tells it.
fn descriptors_max() -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(1_024)
}

/// A stream that counts what is read of it.
struct Counted<S> {
    stream: S,
    read: Arc<AtomicU64>,
    /// Whose other side is no stranger once it has said as much as HTTP/2's preface.
    stranger: Option<Arc<Place>>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        let length = (buf.filled().len() - before) as u64;
        let read = self.read.fetch_add(length, Ordering::Relaxed) + length;
        if read >= PREFACE_BYTES
            && let Some(place) = self.stranger.take()
        {
            place.know();
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_open_files_is_known() {
        assert!(descriptors_max() >= 16);
    }
}
