//! Registries with TLS.

use std::sync::Arc;

use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::registry::{Manners, Server};
use super::{Place, Wires, chain, is_root, pull, small};
use crate::Store;

/// Puts TLS before a server. Gives the address, and the certificate, which is its own authority.
pub(crate) async fn secure(server: &Server, name: &str) -> (std::net::SocketAddr, Certificate) {
    secure_with(server, CertificateParams::new([name.to_owned()]).unwrap()).await
}

async fn secure_with(server: &Server, params: CertificateParams) -> (std::net::SocketAddr, Certificate) {
    let signing_key = KeyPair::generate().unwrap();
    let cert = params.self_signed(&signing_key).unwrap();
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(signing_key.serialize_der()));
    #[expect(deprecated)]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_no_client_auth().with_single_cert(vec![cert.der().clone()], key).unwrap();
    let (acceptor, behind) = (TlsAcceptor::from(Arc::new(config)), server.address);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Ok(mut secured) = acceptor.accept(stream).await else { return };
                let mut plain = TcpStream::connect(behind).await.unwrap();
                let _ = copy_bidirectional(&mut secured, &mut plain).await;
            });
        }
    });
    (address, cert)
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_checked_and_nothing_leaves_tls() {
    if !is_root("certificates_are_checked_and_nothing_leaves_tls") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let (address, certificate) = secure(&server, "registry.example").await;
    let mut wires =
        Wires::default().name("registry.example", &["198.51.100.7"]).name("other.example", &["198.51.100.7"]);
    wires.servers.insert("198.51.100.7:443".parse().unwrap(), address);
    wires.servers.insert("198.51.100.7:80".parse().unwrap(), server.address);
    let place = Place::new(wires);
    let mut setup = place.setup();
    setup.connector = setup.connector.trusting(vec![certificate.der().clone()]);
    let store = Store::open_with(&place.path(), place.options.clone(), setup).unwrap();

    let other = chain(&pull(&store, "other.example/a:1").await.map(|image| image.digest).unwrap_err());
    assert!(other.contains("the TLS certificate of other.example is rejected"), "{other}");
    for redirect in ["http://registry.example/x", "http://198.51.100.7/x"] {
        server.behave(Manners { redirect: Some(redirect.to_owned()), ..Manners::default() });
        let plain = chain(&pull(&store, "registry.example/a:1").await.map(|image| image.digest).unwrap_err());
        assert!(plain.contains("registry.example redirects from HTTPS to unencrypted HTTP"), "{plain}");
    }
    // The server's own address for tokens is unencrypted.
    server.behave(Manners { token: Some(None), ..Manners::default() });
    let plain = chain(&pull(&store, "registry.example/b:1").await.map(|image| image.digest).unwrap_err());
    assert!(plain.contains("for a token to unencrypted HTTP"), "{plain}");
    server.behave(Manners::default());
    pull(&store, "registry.example/a:1").await.unwrap();
    assert!(place.wires.dialed().iter().all(|address| address.port() == 443));
}

/// As `openssl req -x509` makes them.
fn own_ca(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

#[tokio::test(flavor = "multi_thread")]
async fn a_self_signed_certificate_must_be_trusted_valid_and_for_the_host() {
    if !is_root("a_self_signed_certificate_must_be_trusted_valid_and_for_the_host") {
        return;
    }
    let server = Server::start().await;
    server.add("1", &small());
    let mut expired = own_ca("registry.example");
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let (_, other) = secure_with(&server, own_ca("registry.example")).await;
    for (params, is_trusted, why) in [
        (own_ca("registry.example"), true, None),
        (own_ca("registry.example"), false, Some("self-signed")),
        (own_ca("other.example"), true, Some("not valid for name")),
        (expired, true, Some("expired")),
    ] {
        let (address, certificate) = secure_with(&server, params).await;
        let mut wires = Wires::default().name("registry.example", &["198.51.100.7"]);
        wires.servers.insert("198.51.100.7:443".parse().unwrap(), address);
        let place = Place::new(wires);
        let mut setup = place.setup();
        let trusted = if is_trusted { &certificate } else { &other };
        setup.connector = setup.connector.trusting(vec![trusted.der().clone()]);
        let store = Store::open_with(&place.path(), place.options.clone(), setup).unwrap();
        let error = pull(&store, "registry.example/a:1").await.err().map(|error| error.to_string());
        match why {
            Some(why) => assert!(error.as_ref().is_some_and(|error| error.contains(why)), "{why}: {error:?}"),
            None => assert_eq!(error, None),
        }
    }
}

/// The trust store is named by a variable, so the test runs in a process of its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_ca_applies_without_a_restart() {
    const NAME: &str = "tests::secured::a_new_ca_applies_without_a_restart";
    const IS_CHILD: &str = "PROFFER_IMAGES_TEST_TRUST";
    if !is_root("a_new_ca_applies_without_a_restart") {
        return;
    }
    let Some(file) = std::env::var_os(IS_CHILD) else {
        let file = tempfile::Builder::new().prefix("proffer-images-").tempfile().unwrap();
        let mut child = tokio::process::Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", NAME]).env(IS_CHILD, file.path()).env("SSL_CERT_FILE", file.path());
        let output = child.output().await.unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains(" 1 passed"), "{said}");
        return;
    };
    let server = Server::start().await;
    server.add("1", &small());
    let (address, certificate) = secure(&server, "registry.example").await;
    let mut wires = Wires::default().name("registry.example", &["198.51.100.7"]);
    wires.servers.insert("198.51.100.7:443".parse().unwrap(), address);
    let place = Place::new(wires);
    let store = place.open();
    let error = pull(&store, "registry.example/a:1").await.unwrap_err();
    assert!(error.remedy().is_some_and(|remedy| remedy.contains("update-ca-certificates")), "{error}");
    std::fs::write(file, certificate.pem()).unwrap();
    pull(&store, "registry.example/a:1").await.unwrap();
}
