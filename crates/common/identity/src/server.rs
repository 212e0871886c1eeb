//! TLS of a master's port.
//!
//! The handshake proves only that a client has the key of its certificate. Who that is, and what it may do, the master
//! decides afterwards: a refusal within the handshake would reach the client late and without a reason.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use proffer_types::{ClusterId, MasterId};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{Acceptor, ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::{DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::authority::NODE_NAME;
use crate::site::{ByName, Site};
use crate::trust::Side;
use crate::{Credentials, TLS13, Trust, Why, provider_arc, public_key_hash};

/// What clients of the port may speak within TLS.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The two ways in which a master greets clients: nodes are asked for their certificate, others are not, because a
/// browser would then ask its user for one.
#[derive(Clone, Debug)]
pub struct Server {
    nodes: Arc<ServerConfig>,
    others: Arc<ServerConfig>,
}

impl Server {
    /// `credentials` are the master's, and can be replaced while this is in use.
    pub fn new(credentials: &Arc<Credentials>) -> Self {
        Self::with_site(credentials, Site::default())
    }

    /// The same, with a certificate for browsers.
    pub fn with_site(credentials: &Arc<Credentials>, site: Site) -> Self {
        let greeting = |resolver: Arc<dyn ResolvesServerCert>, verifier| {
            let mut config = config(resolver, verifier);
            config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
            Arc::new(config)
        };
        // A node without a certificate is told so after the handshake, too.
        let by_name = ByName { own: credentials.clone(), site };
        Self {
            nodes: greeting(credentials.clone(), Some(AnyKey { mandatory: false })),
            others: greeting(Arc::new(by_name), None),
        }
    }

    /// How to greet this client.
    pub fn greeting(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let node = hello.server_name().is_some_and(|name| name.eq_ignore_ascii_case(NODE_NAME));
        Arc::clone(if node { &self.nodes } else { &self.others })
    }

    /// Does the handshake. It has no time limit of its own.
    ///
    /// # Errors
    /// If the connection ends, or the client speaks something else than TLS 1.3, or does not have the key of its
    /// certificate.
    pub async fn accept<S>(&self, socket: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let started = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let config = self.greeting(&started.client_hello());
        started.into_stream(config).await
    }
}

/// What a node is known by: the SHA-256 of the public key in the certificate with which it connected.
pub fn peer_key(certificate: &CertificateDer<'_>) -> Option<[u8; 32]> {
    public_key_hash(certificate)
}

/// The master that has connected with this certificate. `chain` is all that it sent, its own certificate first.
///
/// # Errors
/// If it is not a master of this cluster, by one of the trusted CAs.
pub fn peer_master(
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'static>],
    cluster: ClusterId,
    now: SystemTime,
) -> Result<MasterId, Why> {
    let trust = Trust::authorities(trusted.to_vec()).of_cluster(cluster);
    trust.judge_as(Side::Client, chain, now).map(|seen| seen.master)
}

/// A configuration without resumption: a resumed session would skip the client's proof.
pub(crate) fn config(resolver: Arc<dyn ResolvesServerCert>, verifier: Option<AnyKey>) -> ServerConfig {
    let builder = ServerConfig::builder_with_provider(provider_arc())
        .with_protocol_versions(&TLS13)
        .expect("the provider has TLS 1.3");
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(resolver);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}

/// Accepts each certificate, if the client has its key.
#[derive(Debug)]
pub(crate) struct AnyKey {
    pub(crate) mandatory: bool,
}

impl ClientCertVerifier for AnyKey {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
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
