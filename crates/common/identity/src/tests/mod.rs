//! Real handshakes, in memory or over loopback, for each right and each wrong certificate.

mod openssl;
mod peers;
mod rotation;
mod servers;
mod sessions;
mod site;
mod year;

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proffer_types::{ClusterId, MasterId};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType};
use rustls::pki_types::CertificateDer;
use tokio::io::DuplexStream;
use tokio_rustls::{client, server};

use crate::authority::{Authority, Key};
use crate::client::Client;
use crate::server::Server;
use crate::{Credentials, Trust, Why};

const CLUSTER: ClusterId = ClusterId([7; 16]);
const MASTER: MasterId = MasterId(3);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn now() -> SystemTime {
    SystemTime::now()
}

fn authority(number: u32) -> Authority {
    Authority::new(CLUSTER, number, now()).expect("the clock is right")
}

fn trust(authority: &Authority) -> Trust {
    Trust::authorities(vec![authority.certificate().clone()]).of_cluster(CLUSTER)
}

/// The credentials of a master that made its certificate at this time.
fn master_at(authority: &Authority, time: SystemTime) -> Arc<Credentials> {
    let key = Key::generate();
    let own = authority.sign_master(MASTER, &[], &key, time).expect("no further names");
    Credentials::new(authority.chain(own, &[]), &key).expect("the key is the certificate's")
}

fn master(authority: &Authority) -> Arc<Credentials> {
    master_at(authority, now())
}

/// A certificate that the CA would never sign, and did.
fn signed_with(authority: &Authority, uris: &[&str]) -> Arc<Credentials> {
    let mut params = CertificateParams::default();
    params.subject_alt_names =
        uris.iter().map(|uri| SanType::URI((*uri).try_into().expect("ASCII"))).collect();
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = Key::generate();
    let own = params.signed_by(&key.0, &authority.issuer()).expect("the CA can sign").der().clone();
    Credentials::new(authority.chain(own, &[]), &key).expect("the key is the certificate's")
}

type Accepted = io::Result<server::TlsStream<DuplexStream>>;
type Connected = io::Result<client::TlsStream<DuplexStream>>;

/// Both sides of a handshake in memory.
async fn handshake(server: &Server, client: &Client) -> (Accepted, Connected) {
    let (near, far) = tokio::io::duplex(1 << 16);
    tokio::join!(server.accept(far), client.connect(near))
}

/// What a client finds wrong with a server; `None` if it connects.
async fn refusal(credentials: &Arc<Credentials>, trust: Trust) -> Option<Why> {
    let (_, connected) = handshake(&Server::new(credentials), &Client::new(trust)).await;
    let error = connected.err()?;
    Some(Why::within(&error).unwrap_or_else(|| panic!("no reason in {error:?}")).clone())
}

fn sent(stream: &client::TlsStream<DuplexStream>) -> &[CertificateDer<'static>] {
    stream.get_ref().1.peer_certificates().expect("a server always has one")
}
