//! Who is who in a secured cluster: keys, certificates, tokens, and TLS that checks them.
//!
//! A master has a certificate from the cluster's own CA. A node is known by its public key alone; nothing else in its
//! certificate is read. People and programs have tokens. This crate decides nobody's rights and stores nothing: it
//! makes and checks, and the caller keeps.
//!
//! TLS is version 1.3 with P-256 keys. Sessions are never resumed, because a resumed one skips the check of the
//! certificate. The crypto provider is always named, so that a dependency that brings a second one breaks nothing.

pub mod authority;
pub mod client;
pub mod keyring;
pub mod seal;
pub mod server;
pub mod site;
pub mod stream;
pub mod token;

mod base32;
mod credentials;
mod memory;
#[cfg(test)]
mod tests;
mod trust;

use std::sync::{Arc, LazyLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::{DigitallySignedStruct, PeerIncompatible, SignatureScheme, SupportedProtocolVersion};

pub use credentials::Credentials;
pub use memory::keep_memory_private;
pub use token::Pin;
pub use trust::{Seen, Trust, Why};

/// rustls wants providers with post-quantum key exchange, which ring does not have.
#[expect(deprecated)]
static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));
static TLS13: [&SupportedProtocolVersion; 1] = [&rustls::version::TLS13];

fn provider() -> &'static CryptoProvider {
    &PROVIDER
}

fn provider_arc() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}

/// The SHA-256 of the public key (SubjectPublicKeyInfo) in a certificate; `None` if that is no certificate.
fn public_key_hash(certificate: &CertificateDer<'_>) -> Option<[u8; 32]> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    Some(sha256(&certificate.subject_public_key_info()))
}

/// Whether the other side has the key of the certificate that it sent.
fn verify_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let algorithms = &provider().signature_verification_algorithms;
    rustls::crypto::verify_tls13_signature(message, certificate, signed, algorithms)
}

fn signature_schemes() -> Vec<SignatureScheme> {
    provider().signature_verification_algorithms.supported_schemes()
}

/// rustls demands an answer for TLS 1.2, and is never configured to speak it.
fn only_tls13() -> rustls::Error {
    PeerIncompatible::Tls12NotOffered.into()
}

/// Fills an array with random bytes of the kernel's.
fn random<const N: usize>() -> [u8; N] {
    use ring::rand::SecureRandom;
    let mut bytes = [0; N];
    ring::rand::SystemRandom::new().fill(&mut bytes).expect("the kernel always has random bytes");
    bytes
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}
