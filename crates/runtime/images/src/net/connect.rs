//! Connections: the name is looked up, the addresses are judged, and only then a socket is opened.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::Request;
use http::header::{HOST, PROXY_AUTHORIZATION, USER_AGENT};
use proffer_support::http::Stream;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::http::PRODUCT;
use super::proxy::{Proxies, Proxy};
use super::reach::Reach;
use super::tls::{self, Trust};
use crate::Error;

/// How long an address gets before the next one is tried in parallel (Happy Eyeballs, RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// How long to wait for DNS when a proxy connects. Nodes behind a proxy often cannot resolve external names.
const PROXIED_LOOKUP_MAX: Duration = Duration::from_secs(1);

pub(crate) type Eventually<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Name service and TCP. Tests have one that leads nowhere but to their own servers.
pub(crate) trait Network: Send + Sync {
    fn lookup<'a>(&'a self, host: &'a str, port: u16) -> Eventually<'a, io::Result<Vec<SocketAddr>>>;
    fn connect(&self, address: SocketAddr) -> Eventually<'_, io::Result<TcpStream>>;
}

/// This machine's.
pub(crate) struct HostNetwork;

impl Network for HostNetwork {
    fn lookup<'a>(&'a self, host: &'a str, port: u16) -> Eventually<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(tokio::net::lookup_host((host, port)).await?.collect()) })
    }

    fn connect(&self, address: SocketAddr) -> Eventually<'_, io::Result<TcpStream>> {
        Box::pin(TcpStream::connect(address))
    }
}

/// An open connection.
pub(super) struct Opened {
    pub(super) stream: Box<dyn Stream>,
    /// The proxy at the other end, if it forwards requests instead of tunnelling them.
    pub(super) forwarder: Option<Proxy>,
}

/// Opens connections.
#[derive(Clone)]
pub(crate) struct Connector {
    network: Arc<dyn Network>,
    trust: Arc<Trust>,
    proxies: Arc<Proxies>,
    /// How long each step may take.
    silence: Duration,
}

impl Connector {
    pub(crate) fn new(network: Arc<dyn Network>, silence: Duration) -> Self {
        Self { network, trust: Arc::new(Trust::Node(Mutex::default())), proxies: Arc::default(), silence }
    }

    /// Connects through these proxies.
    pub(crate) fn through(self, proxies: Proxies) -> Self {
        Self { proxies: Arc::new(proxies), ..self }
    }

    /// Reads the node's trust store now and never again, for a process that is about to lose access to it.
    pub(crate) fn with_current_trust(self) -> Self {
        self.trusting(tls::node_certificates())
    }

    /// Trusts these certificates instead of the node's.
    pub(crate) fn trusting(self, trusted: Vec<CertificateDer<'static>>) -> Self {
        Self { trust: Arc::new(Trust::fixed(trusted)), ..self }
    }

    /// Whether the registry is on this machine's loopback, which decides what it may lead to.
    ///
    /// # Errors
    /// If its name leads to no address.
    pub(crate) async fn reach_of(&self, tls: bool, host: &str, port: u16) -> Result<Reach, Error> {
        if self.proxies.select(tls, host, port)?.is_some() {
            return Ok(Reach::Others);
        }
        let addresses = self.lookup(host, port).await?;
        let home = addresses.iter().all(|address| address.ip().to_canonical().is_loopback());
        Ok(if home { Reach::Loopback } else { Reach::Others })
    }

    /// Connects to a server that is within reach, directly or through its proxy.
    pub(super) async fn open(&self, tls: bool, host: &str, port: u16, reach: Reach) -> Result<Opened, Error> {
        let open = || Box::pin(self.open_once(tls, host, port, reach));
        match open().await {
            // The operator may just have installed the CA.
            Err(Error::Certificate { .. }) if self.trust.reload() => open().await,
            opened => opened,
        }
    }

    async fn open_once(&self, tls: bool, host: &str, port: u16, reach: Reach) -> Result<Opened, Error> {
        let forbidden = |address: &SocketAddr| {
            let why = reach.forbids(address.ip())?;
            Some(Error::Forbidden { host: host.to_owned(), address: address.ip(), why })
        };
        let Some(proxy) = self.proxies.select(tls, host, port)? else {
            // The very address that is connected to is judged: a second look-up could have another answer.
            let mut addresses = self.lookup(host, port).await?;
            let refusal = addresses.iter().find_map(forbidden);
            addresses.retain(|address| forbidden(address).is_none());
            return match refusal.filter(|_| addresses.is_empty()) {
                Some(refusal) => Err(refusal),
                None => Ok(Opened { stream: self.connect(tls, host, addresses).await?, forwarder: None }),
            };
        };

        // The proxy resolves the name itself and may pick any address, so none that is known here may be forbidden.
        if let Ok(Ok(addresses)) = tokio::time::timeout(PROXIED_LOOKUP_MAX, self.lookup(host, port)).await
            && let Some(refusal) = addresses.iter().find_map(forbidden)
        {
            return Err(refusal);
        }
        let connected = async {
            let addresses = self.lookup(&proxy.host, proxy.port).await?;
            self.connect(proxy.tls, &proxy.host, addresses).await
        };
        let stream = connected.await.map_err(|error| match error {
            Error::Unreachable { source, .. } => Error::Unreachable { host: proxy.name(), source },
            Error::Silent { after, .. } => Error::Silent { host: proxy.name(), after },
            other => other,
        })?;
        if !tls {
            return Ok(Opened { stream, forwarder: Some(proxy) });
        }
        let tunnel = self.timed(&proxy.name(), tunnel(stream, &proxy, host, port)).await??;
        Ok(Opened { stream: self.secure(host, tunnel).await?, forwarder: None })
    }

    async fn lookup(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, Error> {
        // Addresses need no look-up; in a URL, those of version 6 have brackets.
        let literal = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let Ok(address) = literal.parse::<IpAddr>() {
            return Ok(vec![(address, port).into()]);
        }
        let found = self.timed(host, self.network.lookup(host, port)).await?;
        let addresses = found.map_err(|source| Error::unreachable(host, source))?;
        if addresses.is_empty() {
            return Err(Error::unreachable(host, io::Error::other("DNS returned no address")));
        }
        Ok(addresses)
    }

    /// Connects to one of a host's addresses, of which there is at least one.
    async fn connect(
        &self,
        tls: bool,
        host: &str,
        mut addresses: Vec<SocketAddr>,
    ) -> Result<Box<dyn Stream>, Error> {
        loop {
            let connected = self.timed(host, self.race(&addresses)).await?;
            let (address, stream) = connected.map_err(|source| Error::unreachable(host, source))?;
            if !tls {
                return Ok(Box::new(stream));
            }
            addresses.retain(|other| *other != address);
            match self.secure(host, Box::new(stream)).await {
                Err(Error::Unreachable { .. } | Error::Silent { .. }) if !addresses.is_empty() => {}
                secured => return secured,
            }
        }
    }

    /// Returns the first connection that succeeds. Each attempt starts when the previous one fails or is slow.
    async fn race(&self, addresses: &[SocketAddr]) -> io::Result<(SocketAddr, TcpStream)> {
        let mut waiting = alternating(addresses).into_iter();
        let mut attempts = FuturesUnordered::new();
        loop {
            if let Some(address) = waiting.next() {
                attempts
                    .push(async move { self.network.connect(address).await.map(|stream| (address, stream)) });
            }
            match tokio::time::timeout(ATTEMPT_DELAY, attempts.next()).await {
                Ok(Some(Ok(connected))) => return Ok(connected),
                Ok(Some(Err(error))) if attempts.is_empty() && waiting.len() == 0 => return Err(error),
                Ok(None) => return Err(io::ErrorKind::AddrNotAvailable.into()),
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
    }

    async fn secure(&self, host: &str, stream: Box<dyn Stream>) -> Result<Box<dyn Stream>, Error> {
        let name = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(name)
            .map_err(|_| Error::unreachable(host, io::Error::other("not a valid TLS server name")))?;
        let connector = TlsConnector::from(self.trust.config().await?);
        let secured = self.timed(host, connector.connect(name, stream)).await?;
        Ok(Box::new(secured.map_err(|source| tls::handshake_error(host, source))?))
    }

    async fn timed<T>(&self, host: &str, step: impl Future<Output = T>) -> Result<T, Error> {
        let timed = tokio::time::timeout(self.silence, step).await;
        timed.map_err(|_| Error::Silent { host: host.to_owned(), after: self.silence })
    }
}

/// Alternates between IPv6 and IPv4, so that a broken family costs one delay. Keeps the resolver's order otherwise.
fn alternating(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut seen = [0; 2];
    let rank = |address: &SocketAddr| {
        let count = &mut seen[usize::from(address.is_ipv6())];
        *count += 1;
        (*count, *address)
    };
    let mut ranked: Vec<(usize, SocketAddr)> = addresses.iter().map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// Turns a connection to a proxy into one to a server, with `CONNECT`.
async fn tunnel(
    stream: Box<dyn Stream>,
    proxy: &Proxy,
    host: &str,
    port: u16,
) -> Result<Box<dyn Stream>, Error> {
    let broken = |source| Error::unreachable(&proxy.name(), source);
    let target = format!("{host}:{port}");
    let mut request = Request::connect(&target).header(HOST, &target).header(USER_AGENT, PRODUCT);
    if let Some(authorization) = &proxy.authorization {
        request = request.header(PROXY_AUTHORIZATION, authorization);
    }
    let request = request.body(Bytes::new()).expect("parts of a valid URL");
    let response = proffer_support::http::send(stream, request).await.map_err(broken)?;
    if !response.status().is_success() {
        return Err(proxy.refusal(response.status().as_u16(), host));
    }
    Ok(Box::new(proffer_support::http::tunnel(response).await.map_err(broken)?))
}
