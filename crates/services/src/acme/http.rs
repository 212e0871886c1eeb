//! HTTPS requests to the authority.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::bail;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::header::{CONTENT_LENGTH, HOST, RETRY_AFTER};
use axum::http::{Method, Request};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use proffer_support::tls::{connector, is_unknown_issuer};

const TIMEOUT: Duration = Duration::from_secs(30);
/// A certificate chain must also fit a secret.
const BODY_BYTES_MAX: usize = 60 << 10;

#[derive(Clone)]
pub(super) struct Client {
    tls: TlsConnector,
    /// The last `Retry-After` of a refusal, which the library does not pass on.
    retry_after_s: Arc<AtomicU64>,
}

impl Client {
    /// Trusts the machine's CA certificates, and those in the PEM text `ca`. Blocks.
    pub(super) fn new(ca: &str) -> anyhow::Result<Self> {
        Ok(Self { tls: connector(ca, "acme-ca")?, retry_after_s: Arc::default() })
    }

    pub(super) fn retry_after_ms(&self) -> Option<u64> {
        Some(self.retry_after_s.load(Ordering::Relaxed).saturating_mul(1_000)).filter(|ms| *ms > 0)
    }

    async fn exchange(&self, request: Request<BodyWrapper<Bytes>>) -> anyhow::Result<BytesResponse> {
        let (mut head, body) = request.into_parts();
        let Some(authority) =
            head.uri.authority().filter(|_| head.uri.scheme_str() == Some("https")).cloned()
        else {
            bail!("it is not an https:// URL");
        };
        let host = authority.host().trim_matches(['[', ']']);
        let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(443))).await?;
        let stream = match self.tls.connect(ServerName::try_from(host.to_owned())?, stream).await {
            Err(error) if is_unknown_issuer(&error) => bail!(
                "its certificate is from an unknown CA: install ca-certificates on the masters, or run `proffer cluster set acme-ca FILE`"
            ),
            connected => connected?,
        };
        let body = to_bytes(Body::new(body), usize::MAX).await?;
        head.uri = head.uri.path_and_query().map_or("/", |it| it.as_str()).parse()?;
        head.headers.insert(HOST, authority.as_str().parse()?);
        if head.method == Method::POST {
            head.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        let (parts, body) =
            proffer_support::http::send(stream, Request::from_parts(head, body)).await?.into_parts();
        let body = to_bytes(Body::new(body), BODY_BYTES_MAX).await?;
        if !parts.status.is_success() {
            let seconds = parts.headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.trim().parse().ok());
            self.retry_after_s.store(seconds.unwrap_or(0), Ordering::Relaxed);
            // The library would report only that a gateway's error page is not JSON.
            if !body.trim_ascii_start().starts_with(b"{") {
                bail!("the response is {}", parts.status);
            }
        }
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (client, url) = (self.clone(), request.uri().to_string());
        Box::pin(async move {
            let response = tokio::time::timeout(TIMEOUT, client.exchange(request)).await;
            let response = response.unwrap_or_else(|_| bail!("no response within {TIMEOUT:?}"));
            response.map_err(|error| Error::Other(format!("cannot reach {url}: {error:#}").into()))
        })
    }
}
