//! A certificate with its key, as TLS uses it.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::authority::{Key, node_certificate};
use crate::provider;

/// What one side proves its identity with. It can be replaced at any time: connections that exist go on, and new ones
/// use the new certificate.
#[derive(Debug)]
pub struct Credentials(ArcSwap<CertifiedKey>);

impl Credentials {
    /// `chain` begins with the certificate that belongs to the key.
    ///
    /// # Errors
    /// If it does not.
    pub fn new(chain: Vec<CertificateDer<'static>>, key: &Key) -> Result<Arc<Self>, rustls::Error> {
        Ok(Arc::new(Self(ArcSwap::from_pointee(certified(chain, key)?))))
    }

    /// A node's: its key, in a certificate that it signs itself.
    pub fn node(key: &Key) -> Arc<Self> {
        Self::new(vec![node_certificate(key)], key).expect("the certificate was made with this key")
    }

    /// Without the check that key and certificate belong together.
    #[cfg(test)]
    pub(crate) fn from_certified(certified: CertifiedKey) -> Self {
        Self(ArcSwap::from_pointee(certified))
    }

    /// The SHA-256 of the public key, by which masters know a node.
    pub fn public_hash(&self) -> Option<[u8; 32]> {
        self.0.load().cert.first().and_then(crate::public_key_hash)
    }

    /// Replaces the certificate, and the key if it is another one.
    ///
    /// # Errors
    /// If they do not belong together; the former ones then stay.
    pub fn replace(&self, chain: Vec<CertificateDer<'static>>, key: &Key) -> Result<(), rustls::Error> {
        self.0.store(Arc::new(certified(chain, key)?));
        Ok(())
    }
}

fn certified(chain: Vec<CertificateDer<'static>>, key: &Key) -> Result<CertifiedKey, rustls::Error> {
    CertifiedKey::from_der(chain, key.for_rustls(), provider())
}

impl ResolvesServerCert for Credentials {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }
}

impl ResolvesClientCert for Credentials {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
