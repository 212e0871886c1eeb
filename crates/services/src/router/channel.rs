//! How the daemon reaches a router whose agent is stopped: through HAProxy's HTTP port, which firewalls already allow.
//!
//! The router sends a random key and host name with its reports. Requests and responses are encrypted with that key. A
//! replayed request has no effect, because a router never returns to an earlier table.

use std::io;
use std::net::SocketAddr;

use axum::body::{Body, Bytes};
use axum::http::{Request, StatusCode};
use proffer_types::limits::EXECUTOR_MESSAGE_BYTES_MAX;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, UnixListener};

/// The router's socket, in its directory.
pub(super) const SOCKET: &str = "channel.sock";

/// How the daemon reaches a router whose agent is stopped.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    pub(super) host: String,
    port: u16,
    key: [u8; 32],
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Channel(..)")
    }
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the kernel has random numbers");
    bytes
}

impl Channel {
    pub(crate) fn new(port: u16) -> Self {
        Self { host: format!("{:032x}.invalid", u128::from_ne_bytes(random())), port, key: random() }
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &self.key).expect("a key of this cipher's size"))
    }

    /// `request` binds a response to its request. It is empty for a request.
    fn seal(&self, request: &[u8], mut data: Vec<u8>) -> Vec<u8> {
        let nonce = random();
        let sealed = self.cipher().seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(request),
            &mut data,
        );
        sealed.expect("messages are far below the cipher's limit");
        [&nonce[..], &data].concat()
    }

    fn open(&self, request: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, data) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        Some(self.cipher().open_in_place(nonce, Aad::from(request), &mut data.to_vec()).ok()?.to_vec())
    }

    /// Sends a message to the router at `address`, and returns its response.
    pub(crate) async fn exchange(&self, address: std::net::IpAddr, message: Vec<u8>) -> io::Result<Vec<u8>> {
        let (address, sealed) = (SocketAddr::new(address, self.port), Bytes::from(self.seal(&[], message)));
        if let Ok(response) = self.post(TcpStream::connect(address).await?, &sealed).await {
            return Ok(response);
        }
        // This machine may be in the range of `edge-proxy-protocol`, as that router last knew it.
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"PROXY UNKNOWN\r\n").await?;
        self.post(stream, &sealed).await
    }

    async fn post(&self, stream: TcpStream, sealed: &Bytes) -> io::Result<Vec<u8>> {
        let request =
            Request::post("/").header("host", &self.host).body(sealed.clone()).map_err(io::Error::other)?;
        let response = proffer_support::http::send(stream, request).await?;
        let body =
            axum::body::to_bytes(Body::new(response.into_body()), 2 * EXECUTOR_MESSAGE_BYTES_MAX).await;
        self.open(sealed, &body.map_err(io::Error::other)?).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    pub(super) async fn serve(
        self,
        listener: UnixListener,
        respond: impl Fn(&[u8]) -> Vec<u8> + Clone + Send + Sync + 'static,
    ) {
        let handler = move |request: Bytes| {
            let response = self.open(&[], &request).map(|message| self.seal(&request, respond(&message)));
            std::future::ready(response.ok_or(StatusCode::FORBIDDEN))
        };
        drop(axum::serve(listener, axum::Router::new().fallback(handler)).await);
    }
}

#[test]
fn only_the_key_opens_a_message_and_only_for_its_request() {
    let channel = Channel::new(80);
    let response = channel.seal(b"request", b"report".to_vec());
    assert_eq!(channel.open(b"request", &response), Some(b"report".to_vec()));
    assert_eq!([channel.open(b"", &response), Channel::new(80).open(b"request", &response)], [None, None]);
}
