//! Registries with TLS.

use std::sync::Arc;

use rcgen::{Certificate, CertifiedKey, generate_simple_self_signed};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{RootCertStore, ServerConfig};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::registry::{Manners, Server};
use super::{Place, Wires, chain, is_root, pull, small};
use crate::Store;

/// Puts TLS before a server. Gives the address, and the certificate, which is its own authority.
pub(crate) async fn secure(server: &Server, name: &str) -> (std::net::SocketAddr, Certificate) {
    let CertifiedKey { cert, signing_key } = generate_simple_self_signed([name.to_owned()]).unwrap();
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
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone()).unwrap();
    let mut setup = place.setup();
    setup.connector = setup.connector.trusting(roots);
    let store = Store::open_with(&place.path(), place.options.clone(), setup).unwrap();

    let other = chain(&pull(&store, "other.example/a:1").await.map(|image| image.digest).unwrap_err());
    assert!(other.contains("no response from other.example") && other.contains("certificate"), "{other}");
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
