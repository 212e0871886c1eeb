//! Which server certificates are trusted.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::error::{Error, printable};

/// How long the node's trust store is cached. A CA that was removed from it stays trusted for this long.
const CACHED_FOR: Duration = Duration::from_secs(10);

/// What to do about a certificate that is rejected.
pub(crate) const CERTIFICATE_REMEDY: &str = "the certificate must be valid, list the host in subjectAltName, and it or its \
    CA must be in the node's trust store (update-ca-certificates, or SSL_CERT_FILE for the agent)";

/// The certificates that a client trusts.
pub(super) enum Trust {
    /// The node's trust store, reloaded as it changes.
    Node(Mutex<Option<(Instant, Arc<ClientConfig>)>>),
    Fixed(Arc<ClientConfig>),
}

impl Trust {
    pub(super) fn fixed(trusted: Vec<CertificateDer<'static>>) -> Self {
        Self::Fixed(client_config(trusted))
    }

    pub(super) async fn config(&self) -> Result<Arc<ClientConfig>, Error> {
        let cache = match self {
            Self::Fixed(config) => return Ok(Arc::clone(config)),
            Self::Node(cache) => cache,
        };
        let cached = cache.lock().expect("no panic inside").clone();
        if let Some((_, config)) = cached.filter(|(loaded, _)| loaded.elapsed() < CACHED_FOR) {
            return Ok(config);
        }
        let config = crate::worker::run("trust", || Ok(client_config(node_certificates()))).await?;
        *cache.lock().expect("no panic inside") = Some((Instant::now(), Arc::clone(&config)));
        Ok(config)
    }

    /// Drops the cache. Returns whether the next configuration may differ.
    pub(super) fn reload(&self) -> bool {
        let Self::Node(cache) = self else { return false };
        *cache.lock().expect("no panic inside") = None;
        true
    }
}

/// Reads the node's trust store, or what `SSL_CERT_FILE` and `SSL_CERT_DIR` name. Blocks.
pub(super) fn node_certificates() -> Vec<CertificateDer<'static>> {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "cannot read some of the node's CA certificates");
    }
    found.certs
}

fn client_config(trusted: Vec<CertificateDer<'static>>) -> Arc<ClientConfig> {
    // rustls wants providers with post-quantum key exchange, which ring does not have.
    #[expect(deprecated)]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let verifier = Verifier { roots, trusted, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has TLS 1.2 and 1.3");
    let mut config =
        builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Arc::new(config)
}

/// The standard verification, which also accepts a server certificate that is itself in the trust store, as Go does.
///
/// `openssl req -x509` marks a self-signed certificate as a CA, and webpki refuses a CA as a server's certificate.
#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Whether the only known fault is a missing chain to a CA. webpki checks the validity period before either case.
fn lacks_chain(error: &CertificateError) -> bool {
    match error {
        CertificateError::UnknownIssuer => true,
        CertificateError::Other(other) => {
            matches!(other.0.downcast_ref::<webpki::Error>(), Some(webpki::Error::CaUsedAsEndEntity))
        }
        _ => false,
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let is_trusted = || self.trusted.iter().any(|trusted| trusted[..] == certificate[..]);
        let algorithms = self.algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)
        {
            Err(rustls::Error::InvalidCertificate(error)) if lacks_chain(&error) && is_trusted() => {}
            verified => verified?,
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The error for a failed TLS handshake with `host`.
pub(super) fn handshake_error(host: &str, source: io::Error) -> Error {
    let why = match source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(error)) if lacks_chain(error) => {
            "it is self-signed or issued by an unknown CA".to_owned()
        }
        Some(rustls::Error::InvalidCertificate(error)) => printable(&error.to_string()),
        _ => return Error::unreachable(host, source),
    };
    Error::Certificate { host: host.to_owned(), why }
}
