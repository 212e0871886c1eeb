//! TLS to servers outside the cluster.

use std::sync::Arc;

use anyhow::Context;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

/// Trusts the machine's CA certificates, and those in the PEM text `ca`, which errors call `name`. Blocks.
pub fn connector(ca: &str, name: &str) -> anyhow::Result<TlsConnector> {
    let (mut roots, damaged) = (RootCertStore::empty(), || format!("{name} is damaged"));
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    for certificate in CertificateDer::pem_slice_iter(ca.as_bytes()) {
        roots.add(certificate.with_context(damaged)?).with_context(damaged)?;
    }
    #[expect(deprecated, reason = "rustls wants post-quantum key exchange, which ring does not have")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into())
}

/// Whether a handshake failed because no trusted CA has signed the server's certificate.
pub fn is_unknown_issuer(error: &std::io::Error) -> bool {
    let inner = error.get_ref().and_then(|it| it.downcast_ref());
    matches!(inner, Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)))
}
