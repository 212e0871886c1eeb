//! HTTP APIs of frameworks, which clients reach through the masters at `/service/NAME`.
//!
//! A framework that owns its name calls [`Handle::serve_api`](crate::Handle::serve_api). It needs no listening port and
//! no certificate. The masters authenticate each caller, but the framework must authorize them, for example with
//! [`Responder::authorize`]. Clients use HTTP or [`AdminClient::call_framework`](crate::AdminClient::call_framework).
//!
//! ```no_run
//! # async fn example(handle: proffer_client::Handle) {
//! use proffer_client::api::Response;
//!
//! let mut server = handle.serve_api();
//! while let Some((incoming, responder)) = server.next().await {
//!     tokio::spawn(responder.send(Response::text(200, format!("hello, {}\n", incoming.caller))));
//! }
//! # }
//! ```

mod call;
mod serve;

use bytes::Bytes;
use proffer_types::{Caller, Rights};
use proffer_wire::proxy::v1 as pb;

pub use call::BodyReader;
pub use serve::{ApiServer, BodyWriter, Closed, Responder};

/// The largest body of a request.
pub const BODY_BYTES_MAX: usize = proffer_wire::operations::API_BODY_BYTES_MAX;

/// An HTTP request.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// GET, HEAD, POST, PUT, PATCH or DELETE.
    pub method: String,
    /// The path below the framework's prefix, percent-encoded. Starts with `/`.
    pub path: String,
    /// The query, percent-encoded, without `?`.
    pub query: String,
    /// Names are in lower case. The masters pass on only `accept`, `content-type`, `if-match`, `if-none-match`,
    /// `last-event-id` and `user-agent`.
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

impl Request {
    /// A request without a body. `target` is a path with an optional query.
    pub fn new(method: &str, target: &str) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Self { method: method.into(), path: path.into(), query: query.into(), ..Self::default() }
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_ascii_lowercase(), value.into()));
        self
    }

    /// Sets a JSON body.
    #[must_use]
    pub fn with_json(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self.with_header("content-type", "application/json") }
    }

    /// The first value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        values(&self.headers, name).next()
    }
}

impl From<Request> for pb::HttpRequest {
    fn from(Request { method, path, query, headers, body }: Request) -> Self {
        Self { method, path, query, headers: encode(headers), body }
    }
}

/// A request as a framework receives it.
#[derive(Clone, Debug)]
pub struct Incoming {
    pub request: Request,
    /// The authenticated caller. Every account is let through.
    pub caller: Caller,
    /// The caller's permissions, without the grants that have modifiers. [`Responder::authorize`] checks all grants.
    pub rights: Rights,
    /// The client's IP address.
    pub client: String,
    /// What the master has removed from the start of the path, such as `/service/NAME`.
    pub prefix: String,
    /// The host and port that the client used.
    pub host: String,
    /// Whether the client used TLS.
    pub https: bool,
    /// The address of the leading master.
    pub leader: String,
}

/// A request of an anonymous caller on an insecure cluster.
impl Default for Incoming {
    fn default() -> Self {
        Self {
            request: Request::default(),
            caller: Caller::anonymous(),
            rights: Rights::Open,
            client: String::new(),
            prefix: String::new(),
            host: String::new(),
            https: false,
            leader: String::new(),
        }
    }
}

impl Incoming {
    /// The URL at which the client sees the root of the API, without a trailing slash.
    pub fn base_url(&self) -> String {
        format!("{}://{}{}", if self.https { "https" } else { "http" }, self.host, self.prefix)
    }
}

/// An HTTP response.
#[derive(Clone, Debug, Default)]
pub struct Response {
    pub status: u16,
    /// Names are in lower case. The masters pass on `content-type` (JSON, plain text or an event stream), `allow`, `etag`,
    /// `location`, `retry-after`, and names that start with `marathon-`, `x-marathon-` or `proffer-`: at most 64 headers
    /// and 32 KiB. A value with a control character is dropped.
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

impl Response {
    /// A response without a body.
    pub fn new(status: u16) -> Self {
        Self { status, ..Self::default() }
    }

    /// A response with a JSON body.
    pub fn json(status: u16, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..Self::new(status) }.with_header("content-type", "application/json")
    }

    /// A response with a body of UTF-8 text.
    pub fn text(status: u16, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..Self::new(status) }.with_header("content-type", "text/plain")
    }

    /// The head of a stream of server-sent events, for [`Responder::stream`].
    pub fn event_stream() -> Self {
        Self::new(200).with_header("content-type", "text/event-stream")
    }

    /// Adds a header, also if there is one of this name.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_ascii_lowercase(), value.into()));
        self
    }

    /// The first value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        values(&self.headers, name).next()
    }

    /// All values of a header.
    pub fn header_values(&self, name: &str) -> impl Iterator<Item = &str> {
        values(&self.headers, name)
    }
}

fn values<'a>(headers: &'a [(String, String)], name: &str) -> impl Iterator<Item = &'a str> {
    headers.iter().filter(move |(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

fn encode(headers: Vec<(String, String)>) -> Vec<pb::Header> {
    headers.into_iter().map(|(name, value)| pb::Header { name, value }).collect()
}

fn decode(headers: Vec<pb::Header>) -> Vec<(String, String)> {
    headers.into_iter().map(|header| (header.name, header.value)).collect()
}
