//! TLS of everybody who connects to a master.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::X25519;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::authority::{MASTER_NAME, NODE_NAME};
use crate::{Credentials, Seen, TLS13, Trust, Why, provider};

/// How a client connects to masters: the configuration, and the server name that belongs to it.
#[derive(Clone, Debug)]
pub struct Client {
    pub config: Arc<ClientConfig>,
    pub server_name: ServerName<'static>,
    pub(crate) trust: Trust,
}

impl Client {
    /// For people and programs, who show a token with each call.
    pub fn new(trust: Trust) -> Self {
        Self::with(trust, None, MASTER_NAME)
    }

    /// For a node, which proves who it is with its key. Also for a master that calls another one.
    pub fn node(trust: Trust, credentials: &Arc<Credentials>) -> Self {
        Self::with(trust, Some(credentials), NODE_NAME)
    }

    /// Which masters it accepts.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// For HTTP/1.1 instead of HTTP/2.
    #[must_use]
    pub fn http1(mut self) -> Self {
        Arc::make_mut(&mut self.config).alpn_protocols = vec![b"http/1.1".to_vec()];
        self
    }

    fn with(trust: Trust, credentials: Option<&Arc<Credentials>>, name: &'static str) -> Self {
        let mut config = config(trust.clone(), credentials);
        config.alpn_protocols = vec![b"h2".to_vec()];
        Self { config: Arc::new(config), server_name: server_name(name), trust }
    }

    /// Does the handshake. It has no time limit of its own.
    ///
    /// # Errors
    /// If the connection ends, or the other side is not a master to be trusted: [`Why::within`] finds
    /// the reason.
    pub async fn connect<S>(&self, socket: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        TlsConnector::from(Arc::clone(&self.config)).connect(self.server_name.clone(), socket).await
    }

    /// The master at the other end, its cluster and its CA: what a machine that joins stores.
    ///
    /// # Errors
    /// If this is no connection of this client's.
    pub fn seen<S>(&self, stream: &TlsStream<S>) -> Result<Seen, Why> {
        let chain = stream.get_ref().1.peer_certificates().ok_or(Why::Unreadable)?;
        self.trust.judge(chain, SystemTime::now())
    }
}

pub(crate) fn server_name(name: &'static str) -> ServerName<'static> {
    ServerName::try_from(name).expect("a host name")
}

/// A configuration without resumption: a resumed session would skip the check of the master.
pub(crate) fn config(trust: Trust, credentials: Option<&Arc<Credentials>>) -> ClientConfig {
    // Every master has X25519. A rustls server picks P-384 whenever it is offered, which is most of a handshake's CPU time.
    let provider = CryptoProvider { kx_groups: vec![X25519], ..provider().clone() };
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&TLS13)
        .expect("the provider has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(OnlyMasters(trust)));
    let mut config = match credentials {
        Some(credentials) => builder.with_client_cert_resolver(credentials.clone()),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config
}

/// Accepts masters that are trusted, whatever name they were dialled by.
#[derive(Debug)]
struct OnlyMasters(Trust);

impl ServerCertVerifier for OnlyMasters {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let chain: Vec<CertificateDer<'_>> = std::iter::once(own).chain(others).cloned().collect();
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs());
        self.0.judge(&chain, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(crate::only_tls13())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crate::verify_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crate::signature_schemes()
    }
}
