//! Connections to masters. There is no other place that opens any.

use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use proffer_identity::Why;
use proffer_identity::client::Client;
use proffer_types::ErrorReason;
use proffer_wire::http2::CONNECTION_WINDOW;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls;
use tonic::body::Body;
use tonic::codegen::http::header::{AUTHORIZATION, HeaderValue};
use tonic::codegen::http::{Request, Response, Uri};
use tonic::codegen::{Service, StdError as BoxError};
use tonic::transport::{self, Endpoint};
use tower::ServiceExt;

use crate::core::{Failure, Refused, RefusedKind};
use crate::credentials::{self, Credentials, RELAYED_FROM, TOKEN_VARIABLE};
use crate::in_process;

/// Largest message that is received: masters send at most 1 MiB.
pub(crate) const RECEIVE_BYTES_MAX: usize = 4 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than for the connection, which the kernel accepts: a master that starts has thousands of handshakes to do.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How a connection is watched and buffered.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// A connection that answers no ping for this time and [`ping_timeout`](Self::ping_timeout) is dead: the kernel of
    /// a stopped master still completes connections, so no other time-out would notice.
    pub ping_every: Duration,
    pub ping_timeout: Duration,
    /// What one stream may have in flight; `None` for HTTP/2's own limit.
    pub stream_window: Option<u32>,
}

/// Of the SDK. The window bounds what a slow author holds in memory.
pub(crate) const BUSY: Habits = Habits {
    ping_every: Duration::from_secs(5),
    ping_timeout: Duration::from_secs(3),
    stream_window: Some(256 << 10),
};
/// The same for a connection on which nothing is missed for long if it is dead.
pub(crate) const IDLE: Habits = Habits { ping_every: Duration::from_secs(30), ..BUSY };

/// A connection to a master, for the generated clients. Shows the token with each call, if there is one.
#[derive(Clone, Debug)]
pub struct Channel {
    inner: transport::Channel,
    /// Belongs to this connection: credentials that are set later must not be shown to whoever is at its other end.
    bearer: Option<HeaderValue>,
    relayed_from: Option<HeaderValue>,
}

impl Channel {
    fn new(inner: transport::Channel, credentials: Option<&Credentials>) -> Self {
        let bearer = credentials.and_then(Credentials::bearer).cloned();
        let relayed_from = credentials.and_then(Credentials::relayed_from).cloned();
        Self { inner, bearer, relayed_from }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = transport::Error;
    type Future = <transport::Channel as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::poll_ready(&mut self.inner, context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(bearer) = &self.bearer {
            request.headers_mut().insert(AUTHORIZATION, bearer.clone());
        }
        if let Some(address) = &self.relayed_from {
            request.headers_mut().insert(RELAYED_FROM, address.clone());
        }
        self.inner.call(request)
    }
}

/// Connects to a master, `host:port`. Encrypted if there are credentials, and only then.
///
/// # Errors
/// If the address is none, nobody answers, or it is no master to be trusted. See [`reason`].
pub async fn connect(
    master: &str,
    habits: &Habits,
    credentials: Option<&Credentials>,
) -> Result<Channel, transport::Error> {
    connect_from(None, master, habits, credentials).await
}

/// Like [`connect`], from a chosen local address.
pub(crate) async fn connect_from(
    local: Option<IpAddr>,
    master: &str,
    habits: &Habits,
    credentials: Option<&Credentials>,
) -> Result<Channel, transport::Error> {
    let endpoint = endpoint(master, habits)?.local_address(local);
    let inner = match credentials {
        None => endpoint.connect_timeout(CONNECT_TIMEOUT).connect().await?,
        Some(credentials) => match credentials.network() {
            Some(network) => endpoint.connect_with_connector(in_process::connector(network)).await?,
            None => endpoint.connect_with_connector(connector(credentials.tls(), local)).await?,
        },
    };
    Ok(Channel::new(inner, credentials))
}

/// A connection that is opened with the first call on it. Fails only if the address is none, or the token.
pub(crate) fn lazy(master: &str, credentials: Option<&Credentials>) -> Result<Channel, Failure> {
    let endpoint = endpoint(master, &BUSY).map_err(|error| Failure::Transport(reason(&error)))?;
    let inner = match credentials {
        None => endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy(),
        Some(credentials) => match credentials.network() {
            Some(network) => endpoint.connect_with_connector_lazy(in_process::connector(network)),
            None => endpoint.connect_with_connector_lazy(connector(credentials.tls(), None)),
        },
    };
    Ok(Channel::new(inner, credentials))
}

/// A connection that is silent most of the time.
pub(crate) async fn idle(
    master: &str,
    credentials: Option<&Credentials>,
) -> Result<Channel, transport::Error> {
    connect(master, &IDLE, credentials).await
}

/// These credentials, or this process's. A wrong token is a refusal, because no master would take it.
pub(crate) fn credentials_for(given: Option<&Credentials>) -> Result<Option<Credentials>, Failure> {
    credentials::or_own(given).map_err(|why| {
        Failure::Refused(Refused {
            kind: RefusedKind::Denied,
            reason: ErrorReason::InvalidToken.into(),
            message: format!("{TOKEN_VARIABLE}: {why}"),
        })
    })
}

fn endpoint(master: &str, habits: &Habits) -> Result<Endpoint, transport::Error> {
    // tonic refuses `https` without its own TLS.
    Ok(Endpoint::from_shared(format!("http://{master}"))?
        .tcp_nodelay(true)
        .http2_keep_alive_interval(habits.ping_every)
        .keep_alive_timeout(habits.ping_timeout)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(habits.stream_window)
        .initial_connection_window_size(CONNECTION_WINDOW))
}

/// Opens encrypted connections.
fn connector(
    tls: &Client,
    local: Option<IpAddr>,
) -> impl Service<Uri, Response = TokioIo<TlsStream<TcpStream>>, Error = BoxError, Future: Send> + Send + 'static
{
    let mut http = HttpConnector::new();
    http.set_nodelay(true);
    http.set_local_address(local);
    http.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let tls = tls.clone();
    tower::service_fn(move |uri: Uri| {
        let (http, tls) = (http.clone(), tls.clone());
        async move {
            let socket = http.oneshot(uri).await?.into_inner();
            let greeted = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.connect(socket)).await;
            let stream = greeted.map_err(|_| Stranger::Silent)?.map_err(|error| Stranger::new(&error))?;
            Ok(TokioIo::new(stream))
        }
    })
}

/// Why the other side is not spoken to.
#[derive(Debug)]
enum Stranger {
    /// It is no master to be trusted.
    Untrusted(Why),
    /// It speaks something else.
    Plaintext,
    Closed,
    Silent,
    Other(String),
}

impl Stranger {
    fn new(error: &io::Error) -> Self {
        if let Some(why) = Why::within(error) {
            return Self::Untrusted(why.clone());
        }
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        match (tls, error.kind()) {
            (Some(rustls::Error::InvalidMessage(_)), _) => Self::Plaintext,
            (None, io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => Self::Closed,
            _ => Self::Other(chain(error)),
        }
    }
}

impl StdError for Stranger {}

impl fmt::Display for Stranger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Untrusted(why) => write!(f, "{why}"),
            Self::Plaintext => f.write_str(
                "does not speak TLS, so no request was sent: this cluster is not secured, or this is not a master's \
                 address",
            ),
            Self::Closed => f.write_str(
                "closed the connection during the TLS handshake: perhaps this is not a master's address",
            ),
            Self::Silent => {
                write!(f, "did not finish the TLS handshake within {} s", HANDSHAKE_TIMEOUT.as_secs())
            }
            Self::Other(text) => write!(f, "the TLS handshake failed: {text}"),
        }
    }
}

/// Why there is no connection, in one line for people.
pub fn reason(error: &(dyn StdError + 'static)) -> String {
    stranger(error).map_or_else(|| chain(error), ToString::to_string)
}

/// Whether the other side was reached and is no master to be trusted.
pub fn is_untrusted(error: &(dyn StdError + 'static)) -> bool {
    matches!(stranger(error), Some(Stranger::Untrusted(_)))
}

fn stranger<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Stranger> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(stranger) = error.downcast_ref() {
            return Some(stranger);
        }
        next = error.source();
    }
    None
}

/// An error with its causes, in one line.
pub(crate) fn chain(error: &dyn StdError) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}
