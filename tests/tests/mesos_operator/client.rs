//! An HTTP client that follows no redirect and reads only when it is asked to.

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use proffer_identity::Trust;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::LIMIT;

pub(super) const STREAMED: [(&str, &str); 2] =
    [("content-type", "application/recordio"), ("message-content-type", "application/json")];

#[derive(Clone, Default)]
pub(super) struct Client {
    pub(super) address: String,
    pub(super) trust: Option<Trust>,
    /// Sent with each request.
    pub(super) headers: Vec<(&'static str, String)>,
}

pub(super) struct Answer {
    pub(super) status: u16,
    headers: HeaderMap,
    body: Incoming,
    unread: Vec<u8>,
}

impl Client {
    pub(super) fn new(address: &str) -> Self {
        Self { address: address.into(), ..Self::default() }
    }

    pub(super) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Answer {
        let stream = TcpStream::connect(&self.address).await.expect("the port is open");
        let mut sender = if let Some(trust) = &self.trust {
            let stream = proffer_identity::client::Client::new(trust.clone())
                .http1()
                .connect(stream)
                .await
                .expect("TLS");
            let (sender, connection) = handshake(TokioIo::new(stream)).await.expect("HTTP");
            tokio::spawn(connection);
            sender
        } else {
            let (sender, connection) = handshake(TokioIo::new(stream)).await.expect("HTTP");
            tokio::spawn(connection);
            sender
        };
        let request = Request::builder().method(method).uri(path).header("host", &self.address);
        let headers =
            self.headers.iter().map(|(name, value)| (*name, &**value)).chain(headers.iter().copied());
        let request = headers.fold(request, |request, (name, value)| request.header(name, value));
        let sent = sender.send_request(request.body(Full::new(body.into())).expect("a request"));
        let (parts, body) = timeout(LIMIT, sent).await.expect("in time").expect("a response").into_parts();
        Answer { status: parts.status.as_u16(), headers: parts.headers, body, unread: Vec::new() }
    }

    pub(super) async fn get(&self, path: &str) -> Answer {
        self.send("GET", path, &[], "").await
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Answer {
        self.send("POST", path, &[("content-type", "application/json")], body.to_string()).await
    }

    pub(super) async fn json(&self, path: &str) -> Value {
        self.get(path).await.json(path).await
    }

    /// An operator's call that must succeed. Returns the body of its response.
    pub(super) async fn call(&self, kind: &str, body: Value) -> Value {
        let member = kind.to_lowercase();
        self.post("/api/v1", &json!({ "type": kind, &member: body })).await.json(kind).await[member].clone()
    }
}

impl Answer {
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("text"))
    }

    pub(super) async fn bytes(self) -> Bytes {
        timeout(LIMIT, self.body.collect()).await.expect("in time").expect("the whole body").to_bytes()
    }

    pub(super) async fn text(self) -> String {
        String::from_utf8_lossy(&self.bytes().await).into_owned()
    }

    async fn json(self, what: &str) -> Value {
        let (status, text) = (self.status, self.text().await);
        assert!(matches!(status, 200 | 202), "{what}: {status} {text}");
        if text.is_empty() { Value::Null } else { serde_json::from_str(&text).expect("JSON") }
    }

    /// The next record of a stream in JSON.
    pub(super) async fn record(&mut self) -> Value {
        assert_eq!(self.status, 200);
        loop {
            if let Some(record) = take_record(&mut self.unread) {
                return record;
            }
            let frame = timeout(LIMIT, self.body.frame()).await.expect("a record in time");
            self.unread.extend(frame.expect("a record").expect("a chunk").into_data().expect("data"));
        }
    }

    /// The body of the next event of a type.
    pub(super) async fn until(&mut self, kind: &str) -> Value {
        let found = async {
            loop {
                let event = self.record().await;
                if event["type"] == kind {
                    return event[kind.to_lowercase()].clone();
                }
            }
        };
        timeout(LIMIT, found).await.unwrap_or_else(|_| panic!("no {kind}"))
    }
}

/// Removes the first RecordIO record, if it is complete.
pub(super) fn take_record(bytes: &mut Vec<u8>) -> Option<Value> {
    let digits = bytes.iter().position(|byte| *byte == b'\n')?;
    let end = digits + 1 + String::from_utf8_lossy(&bytes[..digits]).parse::<usize>().expect("a length");
    let record = serde_json::from_slice(bytes.get(digits + 1..end)?).expect("JSON");
    bytes.drain(..end);
    Some(record)
}
