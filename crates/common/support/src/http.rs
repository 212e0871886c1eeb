//! The HTTP client: one HTTP/1.1 request on a connection of its own. Callers open the connection, because each has its own rules
//! for addresses, proxies and TLS.

use std::io;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Sends a request and waits for the head of the response. Dropping this future or the response's body closes the connection.
pub async fn send(stream: impl Stream, request: Request<Bytes>) -> io::Result<Response<Incoming>> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(io::Error::other)?;
    // Its error is also the request's or the body's.
    tokio::spawn(connection.with_upgrades());
    sender.send_request(request.map(Full::new)).await.map_err(io::Error::other)
}

/// The tunnel that a successful response to `CONNECT` has opened.
pub async fn tunnel(response: Response<Incoming>) -> io::Result<impl Stream> {
    hyper::upgrade::on(response).await.map(TokioIo::new).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn an_abandoned_request_closes_its_connection() {
        for head in ["", "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nabc"] {
            let (client, mut server) = tokio::io::duplex(1_024);
            let request = tokio::spawn(send(client, Request::default()));
            server.read_u8().await.unwrap();
            server.write_all(head.as_bytes()).await.unwrap();
            if head.is_empty() {
                request.abort();
            }
            drop(request.await);
            let mut rest = Vec::new();
            tokio::time::timeout(Duration::from_secs(30), server.read_to_end(&mut rest))
                .await
                .unwrap()
                .unwrap();
        }
    }
}
