//! Which certificate a client is shown.

use std::fs;
use std::path::Path;

use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::ServerName;

use super::*;
use crate::server::config;
use crate::site::{ByName, Site};

/// Writes a certificate with these names, and its key.
fn write(dir: &Path, names: &[&str]) -> CertificateDer<'static> {
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
        .expect("names");
    let certificate = params.self_signed(&key).expect("signed");
    fs::write(dir.join("cert.pem"), certificate.pem()).expect("written");
    fs::write(dir.join("key.pem"), key.serialize_pem()).expect("written");
    certificate.der().clone()
}

/// The certificate that a client of this name is shown.
async fn shown(server: &rustls::ServerConfig, name: &'static str) -> CertificateDer<'static> {
    /// Accepts each certificate: only which it is counts here.
    #[derive(Debug)]
    struct Anybody;
    impl rustls::client::danger::ServerCertVerifier for Anybody {
        fn verify_server_cert(
            &self,
            _: &CertificateDer<'_>,
            _: &[CertificateDer<'_>],
            _: &ServerName<'_>,
            _: &[u8],
            _: rustls::pki_types::UnixTime,
        ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
            Ok(rustls::client::danger::ServerCertVerified::assertion())
        }
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            Err(crate::only_tls13())
        }
        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            crate::verify_signature(message, certificate, signed)
        }
        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            crate::signature_schemes()
        }
    }
    let client = rustls::ClientConfig::builder_with_provider(crate::provider_arc())
        .with_protocol_versions(&crate::TLS13)
        .expect("TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anybody))
        .with_no_client_auth();
    let (near, far) = tokio::io::duplex(1 << 16);
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(server.clone()));
    let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
    let name = ServerName::try_from(name).expect("a name");
    let (accepted, connected) = tokio::join!(acceptor.accept(far), connector.connect(name, near));
    accepted.expect("accepted");
    sent(&connected.expect("connected"))[0].clone()
}

#[tokio::test]
async fn browsers_are_shown_the_certificate_that_has_the_name_they_ask_for() {
    let dir = tempfile::tempdir().expect("a directory");
    let (authority, site) = (authority(1), Site::default());
    let own = master(&authority);
    let server = config(Arc::new(ByName { own, site: site.clone() }), None);
    let masters_own = shown(&server, "m1.cluster.example").await;
    let read = || site.read(&dir.path().join("cert.pem"), &dir.path().join("key.pem"));

    let first = write(dir.path(), &["*.cluster.example"]);
    read().expect("good files");
    assert_eq!(shown(&server, "m1.cluster.example").await, first);
    for other in ["cluster.elsewhere", "master.proffer", "10.0.0.1"] {
        assert_eq!(shown(&server, other).await, masters_own, "{other}");
    }
    // It can be replaced while the server runs. A name of ours is never anybody else's.
    let second = write(dir.path(), &["web.proffer", "master.proffer"]);
    read().expect("good files");
    assert_eq!(shown(&server, "web.proffer").await, second);
    assert_eq!(shown(&server, "master.proffer").await, masters_own);
    site.clear();
    assert_eq!(shown(&server, "web.proffer").await, masters_own);
}

#[test]
fn a_wrong_file_is_named_and_the_former_ones_stay() {
    let dir = tempfile::tempdir().expect("a directory");
    let (certificate, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
    let site = Site::default();
    let wrong = |file: &Path, part: &str| {
        let unusable = site.read(&certificate, &key).expect_err(part);
        assert!(unusable.file == file && unusable.to_string().contains(part), "{unusable}");
    };
    wrong(&certificate, "cannot be read");
    write(dir.path(), &["a.example"]);
    site.read(&certificate, &key).expect("good files");
    let good = fs::read(&key).expect("a key");
    fs::write(&key, "").expect("written");
    wrong(&key, "has no private key");
    fs::write(&key, &good).expect("written");
    fs::write(&certificate, &good).expect("written");
    wrong(&certificate, "has no certificate");
    write(dir.path(), &["b.example"]);
    fs::write(&key, &good).expect("written");
    wrong(&key, "is not the key of the certificate");
    assert!(site.for_name("a.example").is_some() && site.for_name("b.example").is_none());
}
