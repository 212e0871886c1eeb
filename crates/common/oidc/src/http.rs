//! Requests to a provider. Redirects are not followed, because another server would get the client's secret.

use std::pin::Pin;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use openidconnect::http::header::{CONTENT_LENGTH, HOST, USER_AGENT};
use openidconnect::http::{HeaderValue, Method, Request, Response};
use openidconnect::url::{Host, Position, Url};
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use proffer_support::http::Stream;
use proffer_support::tls::{connector, is_unknown_issuer};
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::Error;

const TIMEOUT: Duration = Duration::from_secs(5);
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
/// Three tokens with thousands of groups each.
const BODY_BYTES_MAX: usize = 2 << 20;

#[derive(Clone)]
pub(crate) struct Http {
    tls: TlsConnector,
    timeout: Duration,
}

impl Http {
    /// Trusts the machine's CA certificates, and those in the PEM text `ca`.
    pub(crate) async fn new(ca: String) -> Result<Self, Error> {
        let tls = tokio::task::spawn_blocking(move || connector(&ca, "--ca")).await;
        let tls = tls.map_err(|error| Error::Provider(error.to_string()))?;
        tls.map(|tls| Self { tls, timeout: TIMEOUT }).map_err(|error| Error::Provider(format!("{error:#}")))
    }

    /// For a request that cannot be repeated, and that nobody waits for.
    pub(crate) fn patient(&self) -> Self {
        Self { timeout: LONG_TIMEOUT, ..self.clone() }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, Error> {
        let request =
            Request::get(url).body(Vec::new()).map_err(|_| Error::Provider(format!("{url} is not a URL")))?;
        let response = self.call(request).await?;
        if !response.status().is_success() {
            return Err(Error::Provider(format!("{url} responds with {}", response.status())));
        }
        serde_json::from_slice(response.body())
            .map_err(|error| Error::Provider(format!("cannot parse {url}: {error}")))
    }

    async fn exchange(
        &self,
        request: HttpRequest,
    ) -> Result<HttpResponse, Box<dyn std::error::Error + Send + Sync>> {
        let (mut head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string())?;
        let (host, is_local) = match url.host().ok_or("it has no host")? {
            Host::Domain(name) => (name.to_owned(), name == "localhost"),
            Host::Ipv4(address) => (address.to_string(), address.is_loopback()),
            Host::Ipv6(address) => (address.to_string(), address.is_loopback()),
        };
        if url.scheme() != "https" && !(url.scheme() == "http" && is_local) {
            return Err("only a provider on the master's own machine may lack https".into());
        }
        let socket = TcpStream::connect((&*host, url.port_or_known_default().unwrap_or(443))).await?;
        let stream: Box<dyn Stream> = match url.scheme() {
            "http" => Box::new(socket),
            _ => match self.tls.connect(ServerName::try_from(host)?, socket).await {
                Err(error) if is_unknown_issuer(&error) => {
                    return Err("its certificate is from an unknown CA: install ca-certificates on the masters, or add the \
                                provider with --ca FILE"
                        .into());
                }
                connected => Box::new(connected?),
            },
        };
        head.uri = url[Position::BeforePath..Position::AfterQuery].parse()?;
        head.headers.insert(HOST, url[Position::BeforeHost..Position::AfterPort].parse()?);
        head.headers
            .insert(USER_AGENT, HeaderValue::from_static(concat!("proffer/", env!("CARGO_PKG_VERSION"))));
        if head.method == Method::POST {
            head.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        let (head, body) =
            proffer_support::http::send(stream, Request::from_parts(head, body.into())).await?.into_parts();
        if head.status.is_server_error() || head.status.is_redirection() || head.status == 429 {
            return Err(format!("the response is {}", head.status).into());
        }
        Ok(Response::from_parts(head, Limited::new(body, BODY_BYTES_MAX).collect().await?.to_bytes().into()))
    }
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, Error>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        let url = request.uri().to_string();
        Box::pin(async move {
            let response = tokio::time::timeout(self.timeout, self.exchange(request)).await;
            let response =
                response.unwrap_or_else(|_| Err(format!("no response within {:?}", self.timeout).into()));
            response.map_err(|error| Error::Provider(format!("cannot reach {url}: {error}")))
        })
    }
}
