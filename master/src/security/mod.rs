//! Who may come in at this master's port: keys and certificates, and what the log says of tokens and accounts.
//!
//! Serving threads read an immutable picture, which is replaced when something has changed. They never wait for it.

mod alone;
mod identify;
mod keeper;
mod peers;
mod plain;
pub(crate) mod services;
mod used;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use proffer_identity::keyring::{self, Keyring};
use proffer_identity::seal::ClusterKey;
use proffer_identity::server::{Server as Greeter, peer_key, peer_master};
use proffer_identity::site::{Site, Unusable};
use proffer_identity::{Credentials, Trust};
use proffer_registry::Access;
use proffer_types::access::{KeyId, Protection};
use proffer_types::maintenance::Moment;
use proffer_types::{CallerKind, ClusterId, ClusterTime, ErrorReason, MasterId};
use proffer_wire::status;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tonic::{Code, Status};

use crate::audit::Audit;

pub(crate) use alone::follow;
pub(crate) use identify::{Party, Proof, Shown, Stranger, identify};
pub(crate) use keeper::{Keeper, Refusal as KeyRefusal};
pub(crate) use plain::PlainCallers;
pub(crate) use used::Used;

/// What this master is told at its start.
#[derive(Clone, Debug)]
pub struct Settings {
    pub master: MasterId,
    /// Refuses plaintext, whatever the log says.
    pub secure: bool,
    /// Accepts secrets while the cluster has no keys.
    pub unencrypted_secrets: bool,
    /// Where its keys are.
    pub keys_dir: PathBuf,
    /// The hosts by which it is reached.
    pub names: Vec<String>,
}

/// What the driver publishes whenever it has changed.
#[derive(Clone, Debug, Default)]
pub struct Known {
    pub cluster: Option<ClusterId>,
    pub access: Access,
    /// Counts the changes of `access` that may concern open connections.
    pub revision: u64,
    /// The cluster's time, and when it was that.
    pub time: ClusterTime,
    pub at: Option<Instant>,
}

impl Known {
    /// Both clocks. Cluster time goes on as fast as any steady clock.
    pub(crate) fn now(&self) -> Moment {
        let since = self.at.map_or(0, |at| at.elapsed().as_millis() as u64);
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Moment { at: self.time.plus_ms(since), wall_ms: wall.as_millis() as u64 }
    }
}

/// What this master proves itself with, and whom it believes.
pub(crate) struct Tls {
    pub(crate) greeter: Greeter,
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) trust: Trust,
    cluster: ClusterId,
    authorities: Vec<CertificateDer<'static>>,
    /// The lowest number of an authority by which masters are believed.
    since: u32,
    /// The lowest one that there is of those.
    pub(crate) lowest: u32,
    /// The number of the authority that has signed this master's certificate.
    signer: u32,
    /// When it has.
    made: SystemTime,
    /// This master's own key, and the key from which the tokens of services daemons are derived.
    key: KeyId,
    cluster_key: ClusterKey,
}

/// The picture.
pub(crate) struct Current {
    pub(crate) protection: Protection,
    pub(crate) known: Known,
    pub(crate) tls: Option<Arc<Tls>>,
}

/// Who may come in. Cheap to clone.
#[derive(Clone)]
pub struct Security {
    settings: Arc<Settings>,
    current: Arc<ArcSwap<Current>>,
    plain: PlainCallers,
    site: Site,
    /// There was no leader for too long.
    alone: Arc<AtomicBool>,
    /// Counts the changes of the picture.
    changes: watch::Sender<u64>,
    /// Counts those that may concern open connections. Each wakes all of them, so a node that joins must not be one.
    revisions: watch::Sender<u64>,
    /// Opened later than the keys.
    audit: Arc<OnceLock<Audit>>,
}

impl Security {
    /// Reads this master's keys, if it has any.
    ///
    /// # Errors
    /// They cannot be used.
    pub fn open(settings: Settings) -> anyhow::Result<Self> {
        let keyring = Keyring::open(&settings.keys_dir)?;
        if let Some(keyring) = keyring.as_ref().filter(|keyring| keyring.master != settings.master) {
            let (dir, id) = (settings.keys_dir.display(), keyring.master.0);
            anyhow::bail!("{dir} has the keys of master {id}, but this is master {}", settings.master.0);
        }
        let site = Site::default();
        let required = settings.secure || keyring::is_encryption_required(&settings.keys_dir);
        let protection = match (required, keyring.is_some()) {
            (true, _) => Protection::Required,
            // Until the log is read: it may have been secured.
            (false, true) => Protection::Optional,
            (false, false) => Protection::Off,
        };
        let tls = keyring.map(|keyring| Tls::new(&keyring, &settings.names, &site)).transpose()?;
        let current = Current { protection, known: Known::default(), tls: tls.map(Arc::new) };
        let current = Arc::new(ArcSwap::from_pointee(current));
        Ok(Self {
            settings: Arc::new(settings),
            current,
            plain: PlainCallers::default(),
            site,
            alone: Arc::default(),
            changes: watch::channel(0).0,
            revisions: watch::channel(0).0,
            audit: Arc::default(),
        })
    }

    /// For a cluster that asks nobody who he is.
    pub(crate) fn none() -> Self {
        let (master, keys_dir) = (MasterId(1), "/nonexistent/proffer-keys".into());
        Self::open(Settings {
            master,
            secure: false,
            unencrypted_secrets: false,
            keys_dir,
            names: Vec::new(),
        })
        .expect("no keys to read")
    }

    /// Reads the certificate for browsers, and its key.
    ///
    /// # Errors
    /// Which file cannot be used, and why; what was there before then stays.
    pub fn read_site(&self, files: Option<&(PathBuf, PathBuf)>) -> Result<(), Unusable> {
        match files {
            Some((certificate, key)) => self.site.read(certificate, key),
            None => {
                self.site.clear();
                Ok(())
            }
        }
    }

    /// Names the log that [`check_audit`](Self::check_audit) looks at.
    pub(crate) fn audit_to(&self, audit: Audit) {
        let _ = self.audit.set(audit);
    }

    /// Refuses a change of access that this master could not record.
    pub(crate) async fn check_audit(&self) -> Result<(), Status> {
        let Some(audit) = self.audit.get() else { return Ok(()) };
        audit.check().await.map_err(|why| {
            let text = format!(
                "master {} cannot write its audit log ({why}), so it accepts no changes of access: fix that on its machine, or \
                 let another master lead with `proffer master transfer`",
                self.settings.master.0
            );
            status::status(Code::FailedPrecondition, ErrorReason::AuditUnwritable, text, &[])
        })
    }

    pub(crate) fn site(&self) -> &Site {
        &self.site
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The picture as it is now.
    pub(crate) fn current(&self) -> Arc<Current> {
        self.current.load_full()
    }

    /// Waits until the picture shows what the log has already: it follows a moment later.
    pub(crate) async fn until(&self, is_so: impl Fn(&Access) -> bool + Send) {
        let mut changes = self.changes();
        while !is_so(&self.current().known.access) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Changes whenever the picture does.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Changes when a caller may have lost a right, and when the protection or the CAs change.
    pub(crate) fn revisions(&self) -> watch::Receiver<u64> {
        self.revisions.subscribe()
    }

    /// What a connection has proved by the certificates that it has sent.
    pub(crate) fn proof(&self, chain: Option<&[CertificateDer<'static>]>) -> Proof {
        let current = self.current.load();
        let (Some(tls), Some(chain)) = (&current.tls, chain) else { return Proof::Encrypted };
        let Some(id) = chain.first().and_then(peer_key).map(KeyId) else { return Proof::Encrypted };
        let master = peer_master(chain, &tls.authorities, tls.cluster, SystemTime::now());
        Proof::Key { id, master, since: tls.since }
    }

    /// Who makes a call.
    pub(crate) fn identify(
        &self,
        proof: &Proof,
        token: Option<&str>,
        from: IpAddr,
    ) -> Result<Party, Stranger> {
        let current = self.current.load();
        let shown = Shown { token, from, now: current.known.now() };
        let party = match identify(current.protection, &current.known.access, proof, &shown) {
            Err(unknown @ Stranger::UnknownToken(_)) => {
                services::identify(&current, token).unwrap_or(Err(unknown))?
            }
            other => other?,
        };
        match party.caller.kind == CallerKind::Account && self.is_alone() {
            true => Err(Stranger::Alone),
            false => Ok(party),
        }
    }

    fn is_alone(&self) -> bool {
        self.alone.load(Ordering::Relaxed)
    }

    fn set_alone(&self, alone: bool) {
        if self.alone.swap(alone, Ordering::Relaxed) != alone {
            self.changes.send_modify(|count| *count += 1);
            self.revisions.send_modify(|count| *count += 1);
        }
    }

    /// Notes a call in plaintext.
    pub(crate) fn note_plain(&self, from: IpAddr, path: &str) {
        self.plain.note(from, path, self.current.load().known.now().wall_ms);
    }

    /// Those who still come in plaintext.
    pub(crate) fn plain(&self) -> &PlainCallers {
        &self.plain
    }

    /// Returns when plaintext is refused, if it was not before.
    pub(crate) async fn plaintext_ends(&self) {
        let mut changes = self.revisions();
        if self.current.load().protection == Protection::Required {
            // What it may ask for has been so little from its beginning.
            return std::future::pending().await;
        }
        while self.current.load().protection != Protection::Required {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Whether a party may still do what it could when it was let in.
    pub(crate) fn stands(&self, party: &Party) -> bool {
        let current = self.current.load();
        let is_known = party.caller.kind != CallerKind::Account || !self.is_alone();
        is_known && party.stands(&current.known.access, current.known.now())
    }

    fn replace(&self, current: Current) {
        let revision = (current.protection, current.known.revision);
        let before = self.current.swap(Arc::new(current));
        self.changes.send_modify(|count| *count += 1);
        if (before.protection, before.known.revision) != revision {
            self.revisions.send_modify(|count| *count += 1);
        }
    }
}

impl Tls {
    fn new(keyring: &Keyring, names: &[String], site: &Site) -> Result<Self, keyring::Error> {
        let made = SystemTime::now();
        let credentials = keyring.credentials(names, made)?;
        let numbers = || keyring.authorities.iter().map(|authority| authority.number);
        Ok(Self {
            greeter: Greeter::with_site(&credentials, site.clone()),
            credentials,
            trust: keyring.trust(),
            cluster: keyring.cluster,
            authorities: keyring.certificates(),
            since: keyring.master_authority,
            lowest: numbers().find(|number| *number >= keyring.master_authority).unwrap_or(0),
            signer: numbers().next_back().unwrap_or(0),
            made,
            key: KeyId(keyring.key.public_hash()),
            cluster_key: keyring.cluster_key.clone(),
        })
    }
}
