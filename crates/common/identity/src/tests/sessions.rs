//! What a server learns about its clients.

use rustls::client::Resumption;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, HandshakeKind, NamedGroup};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::server::{peer_key, peer_master};

/// Somebody who has copied a certificate, which is no secret, and has another key.
pub(super) fn without_its_key(chain: Vec<CertificateDer<'static>>) -> Arc<Credentials> {
    let key =
        crate::provider().key_provider.load_private_key(Key::generate().for_rustls()).expect("a P-256 key");
    Arc::new(Credentials::from_certified(CertifiedKey::new(chain, key)))
}

pub(super) fn assert_bad_signature(error: &io::Error) {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    assert_eq!(inner, Some(&rustls::Error::InvalidCertificate(CertificateError::BadSignature)));
}

#[tokio::test]
async fn a_node_proves_its_key() {
    let authority = authority(1);
    let server = Server::new(&master(&authority));
    let key = Key::generate();
    let client = Client::node(trust(&authority), &Credentials::node(&key));
    let (accepted, connected) = handshake(&server, &client).await;
    connected.expect("it is a master");
    let accepted = accepted.expect("each key is welcome");
    let chain = accepted.get_ref().1.peer_certificates().expect("nodes are asked for one");
    assert_eq!(peer_key(&chain[0]), Some(key.public_hash()));
    let trusted = [authority.certificate().clone()];
    assert_eq!(peer_master(chain, &trusted, CLUSTER, now()), Err(Why::NoMaster));
}

#[tokio::test]
async fn a_node_must_have_the_key_of_its_certificate() {
    let authority = authority(1);
    let copied = without_its_key(vec![crate::authority::node_certificate(&Key::generate())]);
    let client = Client::node(trust(&authority), &copied);
    let (accepted, _) = handshake(&Server::new(&master(&authority)), &client).await;
    assert_bad_signature(&accepted.expect_err("it has another key"));
}

#[tokio::test]
async fn a_master_can_be_a_client() {
    let (ours, theirs) = (authority(1), authority(1));
    let server = Server::new(&master(&ours));
    let trusted = [ours.certificate().clone()];
    let mut judged = Vec::new();
    for credentials in [master(&ours), master(&theirs), master_at(&ours, now() - 91 * DAY)] {
        let (accepted, _) = handshake(&server, &Client::node(trust(&ours), &credentials)).await;
        let accepted = accepted.expect("each key is welcome");
        let chain = accepted.get_ref().1.peer_certificates().expect("nodes are asked for one");
        assert!(peer_master(chain, &trusted, ClusterId([8; 16]), now()).is_err());
        judged.push(peer_master(chain, &trusted, CLUSTER, now()));
    }
    assert_eq!(judged[0], Ok(MASTER));
    assert_eq!(judged[1], Err(Why::Stranger { says: CLUSTER, expected: Some(CLUSTER) }));
    assert!(matches!(judged[2], Err(Why::Clock { .. })), "{judged:?}");
}

#[tokio::test]
async fn only_nodes_are_asked_for_a_certificate() {
    let authority = authority(1);
    let server = Server::new(&master(&authority));
    let node = Client::node(trust(&authority), &Credentials::node(&Key::generate()));
    let person = Client { server_name: Client::new(trust(&authority)).server_name, ..node.clone() };
    // It has a certificate, and a browser would show a dialog now.
    let (accepted, _) = handshake(&server, &person).await;
    assert!(accepted.expect("a person").get_ref().1.peer_certificates().is_none());
    // A node without a certificate is refused later, with a reason.
    let bare = Client { server_name: node.server_name, ..Client::new(trust(&authority)) };
    let (accepted, connected) = handshake(&server, &bare).await;
    assert!(accepted.expect("it is told later").get_ref().1.peer_certificates().is_none());
    connected.expect("it is told later");
}

#[tokio::test]
async fn no_session_is_resumed() {
    let authority = authority(1);
    let server = Server::new(&master(&authority));
    // Ours never ask for it. Others do, if they get a ticket.
    let ours = Client::new(trust(&authority));
    let mut config = (*ours.config).clone();
    config.resumption = Resumption::in_memory_sessions(16);
    let others = Client { config: Arc::new(config), ..ours.clone() };
    for client in [ours, others] {
        for _ in 0..3 {
            let (accepted, connected) = handshake(&server, &client).await;
            let (mut accepted, mut connected) = (accepted.expect("a client"), connected.expect("a master"));
            // Tickets would arrive before this byte.
            accepted.write_all(b"x").await.expect("it is connected");
            accepted.flush().await.expect("it is connected");
            connected.read_exact(&mut [0]).await.expect("it was sent");
            let connection = connected.get_ref().1;
            assert_eq!(connection.tls13_tickets_received(), 0);
            assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
        }
    }
}

#[tokio::test]
async fn our_clients_use_x25519_and_clients_that_prefer_p384_need_no_retry() {
    let authority = authority(1);
    let (server, ours) = (Server::new(&master(&authority)), Client::new(trust(&authority)));
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.certificate().clone()).expect("a CA");
    let config = rustls::ClientConfig::builder_with_provider(crate::provider_arc())
        .with_protocol_versions(&crate::TLS13);
    let config = config.expect("TLS 1.3").with_root_certificates(roots).with_no_client_auth();
    let older = Client { config: Arc::new(config), ..ours.clone() };
    for (client, group) in [(ours, NamedGroup::X25519), (older, NamedGroup::secp384r1)] {
        let connected = handshake(&server, &client).await.1.expect("a master");
        let connection = connected.get_ref().1;
        assert_eq!(connection.negotiated_key_exchange_group().map(|it| it.name()), Some(group));
        assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
    }
}

#[tokio::test]
async fn certificates_change_under_running_connections() {
    let authority = authority(1);
    let credentials = master(&authority);
    let (server, client) = (Server::new(&credentials), Client::new(trust(&authority)));
    let (accepted, connected) = handshake(&server, &client).await;
    let (mut accepted, mut before) = (accepted.expect("a client"), connected.expect("a master"));

    let key = Key::generate();
    let own = authority.sign_master(MASTER, &[], &key, now()).expect("no further names");
    assert!(credentials.replace(vec![own.clone()], &Key::generate()).is_err());
    credentials.replace(authority.chain(own.clone(), &[]), &key).expect("its key");

    let (_, connected) = handshake(&server, &client).await;
    assert_eq!(sent(&connected.expect("a master"))[0], own);
    assert_ne!(sent(&before)[0], own);
    accepted.write_all(b"still here").await.expect("it is connected");
    accepted.flush().await.expect("it is connected");
    let mut read = [0; 10];
    before.read_exact(&mut read).await.expect("it is connected");
    assert_eq!(&read, b"still here");
}
