//! Connections: the name is looked up, the addresses are judged, and only then a socket is opened.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::reach::Reach;
use crate::Error;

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

/// A byte stream, with TLS or without.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Opens connections.
#[derive(Clone)]
pub(crate) struct Connector {
    network: Arc<dyn Network>,
    tls: Arc<OnceLock<Arc<ClientConfig>>>,
    /// How long each step may take.
    silence: Duration,
}

impl Connector {
    pub(crate) fn new(network: Arc<dyn Network>, silence: Duration) -> Self {
        Self { network, tls: Arc::default(), silence }
    }

    /// Reads the machine's authorities now, and not when the first server with TLS is met.
    pub(crate) fn load_authorities(&self) {
        self.tls.get_or_init(|| client_config(host_roots()));
    }

    /// Trusts these authorities instead of the machine's.
    #[cfg(test)]
    pub(crate) fn trusting(self, roots: RootCertStore) -> Self {
        Self { tls: Arc::new(OnceLock::from(client_config(roots))), ..self }
    }

    /// Whether the registry is on this machine's loopback, which decides what it may lead to.
    ///
    /// # Errors
    /// If its name leads to no address.
    pub(crate) async fn reach_of(&self, host: &str, port: u16) -> Result<Reach, Error> {
        let addresses = self.lookup(host, port).await?;
        let home = addresses.iter().all(|address| address.ip().to_canonical().is_loopback());
        Ok(if home { Reach::Loopback } else { Reach::Others })
    }

    /// Connects to the first address that answers, of those within reach.
    pub(crate) async fn open(
        &self,
        host: &str,
        port: u16,
        tls: bool,
        reach: Reach,
    ) -> Result<Box<dyn Stream>, Error> {
        let addresses = self.lookup(host, port).await?;
        let mut failure = None;
        for address in addresses {
            // The very address that is connected to is judged: a second look-up could have another answer.
            if let Some(why) = reach.forbids(address.ip()) {
                let error = Error::Forbidden { host: host.to_owned(), address: address.ip(), why };
                failure.get_or_insert(error);
                continue;
            }
            match self.connect(host, address, tls).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.expect("a look-up gives an address or fails"))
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

    async fn connect(&self, host: &str, address: SocketAddr, tls: bool) -> Result<Box<dyn Stream>, Error> {
        let connected = self.timed(host, self.network.connect(address)).await?;
        let stream = connected.map_err(|source| Error::unreachable(host, source))?;
        if !tls {
            return Ok(Box::new(stream));
        }
        let name = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(name)
            .map_err(|_| Error::unreachable(host, io::Error::other("not a valid TLS server name")))?;
        let config = self.tls.get_or_init(|| client_config(host_roots()));
        let handshake = TlsConnector::from(Arc::clone(config)).connect(name, stream);
        let secured = self.timed(host, handshake).await?;
        Ok(Box::new(secured.map_err(|source| Error::unreachable(host, source))?))
    }

    async fn timed<T>(&self, host: &str, step: impl Future<Output = T>) -> Result<T, Error> {
        let timed = tokio::time::timeout(self.silence, step).await;
        timed.map_err(|_| Error::Silent { host: host.to_owned(), after: self.silence })
    }
}

fn client_config(roots: RootCertStore) -> Arc<ClientConfig> {
    // rustls wants providers with post-quantum key exchange, which ring does not have.
    #[expect(deprecated)]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has TLS 1.2 and 1.3");
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Arc::new(config)
}

/// The authorities that this machine trusts.
fn host_roots() -> RootCertStore {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "some of this machine's certificates of authorities cannot be read");
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    roots
}
