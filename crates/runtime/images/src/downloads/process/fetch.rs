//! Gets a file from a server.

use std::io::Write;
use std::net::IpAddr;

use http::header::{
    ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, HeaderMap, HeaderValue, RANGE,
};
use http::{Method, StatusCode};

use super::super::message::{Failure, Fetch, Loopback, Report};
use super::system;
use crate::Error;
use crate::net::{Answer, Ask, Backoff, Client, Connector, Reach, origin};

/// A file on its way.
struct Transfer<'a> {
    order: &'a Fetch,
    client: Client,
    ask: Ask,
    reach: Reach,
    /// Of the file, as far as it was written.
    at: u64,
    announced: Option<u64>,
    /// Everything that came, also what was there already.
    received: u64,
}

/// Writes a file to `pipe`, from the wanted byte to its end, with as many requests as that takes.
pub(in super::super) async fn fetch(
    connector: Connector,
    order: &Fetch,
    pipe: &mut impl Write,
    tell: &mut dyn FnMut(Report),
) -> Result<(), Failure> {
    let url = order.url.parse().map_err(|error| system("read a URL", error))?;
    crate::set_metadata_addresses(order.metadata_addresses.iter().filter_map(|it| it.parse().ok()).collect());
    let connector = connector.through(order.proxies.clone());
    let (tls, host, port) = origin(&url).ok_or_else(|| system("read a URL", "no host"))?;
    let reach = match order.loopback {
        Loopback::Refused => Reach::Others,
        Loopback::Allowed => Reach::Loopback,
        Loopback::Followed => connector.reach_of(tls, host, port).await.map_err(|error| failure(&error))?,
    };
    let mut headers = HeaderMap::new();
    headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    // The digest is that of the file as it is stored.
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    if let Some(password) = &order.password {
        let value = HeaderValue::from_str(&format!("Basic {password}"));
        let mut value = value.map_err(|error| system("write a header", error))?;
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
    let mut transfer = Transfer {
        order,
        client: Client::new(connector, order.silence),
        ask: Ask { method: Method::GET, url, headers, form: None },
        reach,
        at: order.from,
        announced: None,
        received: 0,
    };

    let mut backoff = Backoff::new(order.pause);
    loop {
        let before = transfer.at;
        let Err(failure) = transfer.request(pipe, tell).await else { return Ok(()) };
        let is_new = transfer.at > before;
        let mixed = !order.resumes && transfer.at > 0;
        if is_new {
            backoff = Backoff::new(order.pause);
        }
        let delay = match &failure {
            _ if mixed => None,
            // A timeout without progress has already taken its time.
            Failure::Silent { .. } if is_new => backoff.next(None, None),
            Failure::Unreachable { .. } | Failure::Short { .. } => backoff.next(None, None),
            Failure::Answer { status, retry_after } => backoff.next(Some(*status), *retry_after),
            _ => None,
        };
        tokio::time::sleep(delay.ok_or(failure)?).await;
    }
}

impl Transfer<'_> {
    /// Sends one request, and takes what comes.
    async fn request(&mut self, pipe: &mut impl Write, tell: &mut dyn FnMut(Report)) -> Result<(), Failure> {
        let mut ask = self.ask.clone();
        if self.at > 0 {
            let range = HeaderValue::from_str(&format!("bytes={}-", self.at)).expect("digits");
            ask.headers.insert(RANGE, range);
        }
        let mut answer = self.client.send(ask, self.reach).await.map_err(|error| failure(&error))?;
        let mut skip = self.begins(&answer)?;
        let length = answer.head.headers.get(CONTENT_LENGTH);
        let length = length.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        self.announced = length.map(|length| length.saturating_add(self.at - skip));
        if let Some(announced) = self.announced {
            self.check(announced)?;
            tell(Report::Length(announced));
        }

        loop {
            let piece = match answer.chunk().await {
                Ok(None) => return Ok(()),
                Ok(Some(piece)) => piece,
                // It has answered, and then stopped.
                Err(Error::Unreachable { .. }) => {
                    return Err(Failure::Short { bytes: self.at, announced: self.announced });
                }
                Err(error) => return Err(failure(&error)),
            };
            self.received += piece.len() as u64;
            let known = skip.min(piece.len() as u64);
            skip -= known;
            let new = &piece[usize::try_from(known).expect("no more than its length")..];
            self.check(self.at + new.len() as u64)?;
            // Its other end is closed when the file cannot be written, which the agent hears from there.
            pipe.write_all(new).map_err(|error| system("write to a pipe", error))?;
            self.at += new.len() as u64;
            tell(Report::Bytes(self.received));
        }
    }

    /// How many bytes of an answer are there already. A server that does not know ranges begins again.
    fn begins(&self, answer: &Answer) -> Result<u64, Failure> {
        let range = answer.head.headers.get(CONTENT_RANGE).and_then(|value| value.to_str().ok());
        let status = answer.head.status;
        match status {
            StatusCode::PARTIAL_CONTENT => match range {
                Some(range) if range.starts_with(&format!("bytes {}-", self.at)) => Ok(0),
                _ => Err(Failure::Answer { status: status.as_u16(), retry_after: None }),
            },
            _ if status.is_success() => Ok(self.at),
            StatusCode::RANGE_NOT_SATISFIABLE if self.at > 0 => Err(Failure::Range),
            StatusCode::NOT_FOUND | StatusCode::GONE => Err(Failure::NotFound),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(Failure::Denied { status: status.as_u16(), shown: self.order.password.is_some() })
            }
            _ => Err(Failure::Answer { status: status.as_u16(), retry_after: answer.retry_after() }),
        }
    }

    fn check(&self, bytes: u64) -> Result<(), Failure> {
        let bytes_max = self.order.bytes_max;
        if bytes > bytes_max { Err(Failure::Long { bytes_max }) } else { Ok(()) }
    }
}

fn failure(error: &Error) -> Failure {
    let own = |address: &IpAddr| address.to_canonical().is_loopback();
    match error {
        Error::Unreachable { host, source } => {
            let mut why = source.to_string();
            let mut cause = std::error::Error::source(&**source);
            while let Some(error) = cause {
                why += &format!(": {error}");
                cause = error.source();
            }
            Failure::Unreachable { host: host.clone(), why }
        }
        Error::Certificate { host, why } => Failure::Certificate { host: host.clone(), why: why.clone() },
        Error::Proxy { why } => Failure::Proxy(why.clone()),
        Error::Silent { host, after } => Failure::Silent { host: host.clone(), after: *after },
        Error::Forbidden { host, address, why } => {
            let why = if own(address) {
                "a loopback address, which only the node's operator can allow"
            } else {
                why
            };
            Failure::Forbidden { host: host.clone(), address: address.to_string(), why: why.to_owned() }
        }
        Error::Redirect { host, why } => Failure::Redirect { host: host.clone(), why: (*why).to_owned() },
        other => system("send a request", other),
    }
}
