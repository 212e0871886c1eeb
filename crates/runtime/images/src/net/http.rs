//! One HTTP request at a time, each on a connection of its own.
//!
//! Redirects are followed here and not by a library, because each may lead elsewhere, and [`Reach`] is asked each time.

use std::io;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::header::{
    AUTHORIZATION, CONTENT_TYPE, HOST, HeaderMap, HeaderValue, LOCATION, PROXY_AUTHORIZATION, USER_AGENT,
};
use http::response::Parts;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use super::connect::{Connector, Opened};
use super::location::join;
use super::proxy::Proxy;
use super::reach::Reach;
use super::retry::retry_after;
use crate::Error;

const REDIRECTS_MAX: usize = 10;
/// The value of `User-Agent`.
pub(super) const PRODUCT: &str = concat!("proffer/", env!("CARGO_PKG_VERSION"));

/// A transfer is given up if it brings less than so many bytes in so many times the allowed silence.
pub(crate) const PACE_BYTES: usize = 64 << 10;
pub(crate) const PACE_SILENCES: u32 = 10;

/// What a transfer has brought lately, in one answer or several.
pub(crate) struct Pace {
    since: Instant,
    bytes: usize,
}

impl Default for Pace {
    fn default() -> Self {
        Self { since: Instant::now(), bytes: 0 }
    }
}

/// Sends requests.
#[derive(Clone)]
pub(crate) struct Client {
    connector: Connector,
    /// How long the other side may say nothing.
    silence: Duration,
}

/// What is asked for.
#[derive(Clone, Debug)]
pub(crate) struct Ask {
    pub(crate) method: Method,
    pub(crate) url: Uri,
    pub(crate) headers: HeaderMap,
    /// The body of a POST.
    pub(crate) form: Option<String>,
}

/// An answer, whose body still arrives.
pub(crate) struct Answer {
    pub(crate) head: Parts,
    /// The URL that responded, after redirects.
    pub(crate) url: Uri,
    /// Whether a redirect led to another scheme, host or port. The request's credentials were dropped there.
    pub(crate) is_foreign: bool,
    body: Incoming,
    host: String,
    silence: Duration,
}

impl Client {
    pub(crate) fn new(connector: Connector, silence: Duration) -> Self {
        Self { connector, silence }
    }

    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Sends a request, and follows redirects as far as `reach` allows.
    pub(crate) async fn send(&self, mut ask: Ask, reach: Reach) -> Result<Answer, Error> {
        let mut is_foreign = false;
        for _ in 0..=REDIRECTS_MAX {
            let answer = Box::pin(self.send_once(&ask, reach)).await?;
            let moved = matches!(answer.head.status.as_u16(), 301 | 302 | 303 | 307 | 308);
            let Some(location) = answer.head.headers.get(LOCATION).filter(|_| moved) else {
                return Ok(Answer { is_foreign, ..answer });
            };
            let target = join(&ask.url, location.as_bytes());
            let refuse = |why| Error::Redirect { host: answer.host.clone(), why };
            let target = target.ok_or_else(|| refuse("to an invalid HTTP URL"))?;
            if ask.url.scheme_str() == Some("https") && target.scheme_str() != Some("https") {
                return Err(refuse("from HTTPS to unencrypted HTTP"));
            }
            // A password or token is for the server that asked for it. Forms have one in them.
            if origin(&target) != origin(&ask.url) {
                if ask.form.is_some() {
                    return Err(refuse("a request with credentials to another server"));
                }
                ask.headers.remove(AUTHORIZATION);
                is_foreign = true;
            }
            ask.url = target;
        }
        let host = ask.url.host().unwrap_or_default().to_owned();
        Err(Error::Redirect { host, why: "too many times" })
    }

    async fn send_once(&self, ask: &Ask, reach: Reach) -> Result<Answer, Error> {
        let (tls, host, port) = origin(&ask.url)
            .ok_or_else(|| Error::Redirect { host: ask.url.to_string(), why: "to an invalid HTTP URL" })?;
        let Opened { stream, forwarder } = self.connector.open(tls, host, port, reach).await?;
        let sent = proffer_support::http::send(stream, request(ask, forwarder.as_ref()));
        let answer = tokio::time::timeout(self.silence, sent).await;
        let silent = |_| Error::Silent { host: host.to_owned(), after: self.silence };
        let (head, body) =
            answer.map_err(silent)?.map_err(|source| Error::unreachable(host, source))?.into_parts();
        if let Some(proxy) = forwarder.filter(|_| head.status == StatusCode::PROXY_AUTHENTICATION_REQUIRED) {
            return Err(proxy.refusal(head.status.as_u16(), host));
        }
        Ok(Answer {
            head,
            url: ask.url.clone(),
            is_foreign: false,
            body,
            host: host.to_owned(),
            silence: self.silence,
        })
    }
}

fn request(ask: &Ask, forwarder: Option<&Proxy>) -> Request<Bytes> {
    let authority = ask.url.authority().expect("an address with an origin has an authority");
    let host = authority.as_str().rsplit('@').next().unwrap_or_default();
    let origin = if forwarder.is_some() { format!("http://{host}") } else { String::new() };
    let query = ask.url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let body = Bytes::from(ask.form.clone().unwrap_or_default());
    let request = Request::builder().method(&ask.method).uri(format!("{origin}{}{query}", ask.url.path()));
    let mut request = request.body(body).expect("parts of a valid address");
    let headers = request.headers_mut();
    *headers = ask.headers.clone();
    headers.insert(HOST, HeaderValue::from_str(host).expect("part of a valid address"));
    headers.insert(USER_AGENT, HeaderValue::from_static(PRODUCT));
    if let Some(authorization) = forwarder.and_then(|proxy| proxy.authorization.clone()) {
        headers.insert(PROXY_AUTHORIZATION, authorization);
    }
    if ask.form.is_some() {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
    }
    request
}

impl Answer {
    /// How long the server asks the client to wait before it retries.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        retry_after(&self.head.headers, SystemTime::now())
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// The next piece of the body, or `None` at its end.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            let frame = tokio::time::timeout(self.silence, self.body.frame()).await;
            let silent = |_| Error::Silent { host: self.host.clone(), after: self.silence };
            match frame.map_err(silent)? {
                None => return Ok(None),
                Some(Err(source)) => return Err(Error::unreachable(&self.host, io::Error::other(source))),
                // Trailers say nothing here.
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
            }
        }
    }

    /// The same, unless the transfer is too slow ever to end.
    pub(crate) async fn paced_chunk(&mut self, pace: &mut Pace) -> Result<Option<Bytes>, Error> {
        let Some(chunk) = self.chunk().await? else { return Ok(None) };
        pace.bytes += chunk.len();
        let within = self.silence * PACE_SILENCES;
        if pace.bytes >= PACE_BYTES {
            *pace = Pace::default();
        } else if pace.since.elapsed() > within {
            return Err(Error::Slow { host: self.host.clone(), bytes: pace.bytes, within });
        }
        Ok(Some(chunk))
    }

    /// The whole body, or `None` if it is longer than `bytes_max`.
    pub(crate) async fn whole(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, Error> {
        let (mut whole, mut pace) = (Vec::new(), Pace::default());
        while let Some(chunk) = self.paced_chunk(&mut pace).await? {
            if whole.len() + chunk.len() > bytes_max {
                return Ok(None);
            }
            whole.extend_from_slice(&chunk);
        }
        Ok(Some(whole))
    }
}

/// Whether an address has TLS, its host and its port. `None` if it is no HTTP address.
pub(crate) fn origin(url: &Uri) -> Option<(bool, &str, u16)> {
    let tls = match url.scheme_str()? {
        "https" => true,
        "http" => false,
        _ => return None,
    };
    let host = url.host().filter(|host| !host.is_empty())?;
    Some((tls, host, url.port_u16().unwrap_or(if tls { 443 } else { 80 })))
}
