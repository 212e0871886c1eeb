//! Makes, keeps and renews this master's keys.

mod dashboard;
mod rotation;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proffer_identity::authority::{Authority, Key};
use proffer_identity::keyring::{self, DataKeys, Keyring, record_of};
use proffer_identity::seal::{ClusterKey, Context};
use proffer_identity::token::{Kind, Token};
use proffer_registry::{Access, Registry};
use proffer_types::access::{
    AccessOrder, Authority as Record, JoinToken, KeyId, NodeKind, NodeRole, Protection, Secret,
};
use proffer_types::event::Refused;
use proffer_types::record::Rights;
use proffer_types::{Caller, ClusterId, MasterId, Role, Sight, level};
use proffer_wire::access::v1 as pb;
use tokio::sync::{Mutex, MutexGuard, watch};
use tracing::{info, warn};

use super::{Current, Known, Security, Tls};
use crate::driver::Handle;

/// A certificate lasts 90 days.
const RENEW_EVERY: Duration = Duration::from_secs(24 * 60 * 60);
/// Before something that failed is tried again.
const PAUSE: Duration = Duration::from_secs(1);

/// Why keys cannot be made or changed now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the cluster is not formed yet")]
    NotFormed,
    #[error("this master does not have the cluster's keys: run `proffer join` on its machine")]
    NoKeys,
    /// What somebody made now would still let him in when the cluster has keys.
    #[error(
        "this cluster is not secured, so it has no accounts, tokens or secrets: run `sudo proffer init` on one of its masters"
    )]
    Open,
    #[error("the cluster is already secured")]
    HasKeys,
    #[error(
        "a previous CA is still trusted, and another rotation could lock out its clients. Nothing has changed: replace the \
         tokens that pin it (`proffer auth status`), then run `proffer auth retire-ca`"
    )]
    Unretired,
    #[error(
        "the keys were replaced, but master {master} does not use them yet ({why}), so masters still trust the previous CA"
    )]
    Unfinished { master: u64, why: String },
    #[error(
        "master {master} cannot take the new keys ({why}), so no key was replaced: start it, or remove it with `proffer \
         master remove {master} --stolen`"
    )]
    Away { master: u64, why: String },
    #[error(
        "master {master} does not use the newest CA yet ({why}): start it, or remove it with `proffer master remove \
         {master}`, and run this again"
    )]
    Behind { master: u64, why: String },
    #[error(transparent)]
    Keys(#[from] keyring::Error),
    #[error("cannot decrypt the secret {name}: {why}")]
    Sealed { name: String, why: String },
    #[error("{0}")]
    Refused(#[from] Refused),
}

/// See the module's documentation. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Keeper {
    security: Security,
    handle: Handle,
    /// One change at a time.
    busy: Arc<Mutex<()>>,
    /// Held while the file with the keys is read and written.
    file: Arc<std::sync::Mutex<()>>,
}

impl Keeper {
    pub(crate) fn new(security: Security, handle: Handle) -> Self {
        Self { security, handle, busy: Arc::default(), file: Arc::default() }
    }

    /// Follows what the log says until the master stops.
    pub(crate) async fn run(self, known: watch::Receiver<Known>) {
        // Side by side: a revocation must not wait for thousands of secrets to be re-encrypted.
        tokio::select! {
            () = self.follow(known.clone()) => {}
            () = self.serve_dashboard_certificate(known) => {}
            () = self.keep_resealing() => {}
        }
    }

    async fn follow(&self, mut known: watch::Receiver<Known>) {
        loop {
            let news = known.borrow_and_update().clone();
            let mut pause = RENEW_EVERY;
            if let Err(error) = self.take_up(news) {
                warn!(%error, "cannot update this master's keys from the replicated state");
                pause = PAUSE;
            }
            if self.awaits_keys() {
                pause = PAUSE;
            }
            if let Some(protection) = self.is_to_begin() {
                match self.secure(&Caller::master(), protection).await {
                    Ok(()) => info!("the cluster is secured: connections use TLS"),
                    Err(Refusal::HasKeys) => {}
                    Err(error) => {
                        warn!(%error, "cannot create the cluster's keys yet");
                        pause = PAUSE;
                    }
                }
            }
            tokio::select! {
                changed = known.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Whether the cluster has keys and this master has not: `proffer join` writes them a moment after the log has changed.
    fn awaits_keys(&self) -> bool {
        let current = self.security.current();
        current.tls.is_none() && !current.known.access.authorities().is_empty()
    }

    /// Makes the picture anew.
    fn take_up(&self, known: Known) -> Result<(), keyring::Error> {
        let current = self.security.current();
        // Before this master has read its log, it goes on with what it began with. What was refused once is not accepted
        // because a log says so: an older one may have been put in its place.
        let protection = match current.protection {
            before if known.cluster.is_none() || before == Protection::Required => before,
            _ => known.access.protection(),
        };
        let (tls, result) = match self.renew(&known, current.tls.as_ref()) {
            Ok(tls) => (tls, Ok(())),
            // What was revoked must not wait for a disk.
            Err(error) => (current.tls.clone(), Err(error)),
        };
        self.security.replace(Current { protection, known, tls });
        let dir = &self.security.settings().keys_dir;
        if protection == Protection::Required && !keyring::is_encryption_required(dir) {
            keyring::require_encryption(dir)?;
        }
        result
    }

    /// What this master proves itself with from now on: the same as before, unless there is reason for a new certificate.
    fn renew(&self, known: &Known, own: Option<&Arc<Tls>>) -> Result<Option<Arc<Tls>>, keyring::Error> {
        let settings = self.security.settings();
        let dir = &settings.keys_dir;
        let _file = self.lock_file();
        let Some(mut keyring) = Keyring::open(dir)? else { return Ok(own.cloned()) };
        known.cluster.map_or(Ok(()), |cluster| keyring.check_cluster(cluster))?;
        let authorities = known.access.authorities();
        if keyring.has_lost(authorities) {
            // With them it could not join.
            warn!(
                "another master created the cluster's keys: run `proffer join` on this machine to get them"
            );
            if let Err(error) = keyring::set_aside(dir) {
                warn!(%error, "cannot move this master's unused keys aside");
            }
            return Ok(None);
        }
        // While the log is replayed, it is behind the keys: its authorities may be retired by now.
        let newest = |authorities: &[Record]| authorities.last().map(|last| last.number);
        let is_current = !authorities.is_empty() && newest(authorities) >= newest(&keyring.authorities);
        let learned = is_current && keyring.learn(authorities, known.access.master_authority());
        let tls = match own {
            Some(own) if !learned && own.made.elapsed().is_ok_and(|age| age < RENEW_EVERY) => own.clone(),
            _ => Arc::new(Tls::new(&keyring, &settings.names, self.security.site())?),
        };
        let forgets = is_current && keyring.forget_keys(&sealed_with(&known.access));
        if learned || forgets {
            // Only now is it certain that this master can open them.
            keyring.save(dir)?;
        }
        Ok(Some(tls))
    }

    fn lock_file(&self) -> std::sync::MutexGuard<'_, ()> {
        self.file.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Stores a cluster key that the log may soon name.
    pub(crate) fn prepare(&self, key: ClusterKey) -> Result<(), Refusal> {
        let dir = &self.security.settings().keys_dir;
        let _file = self.lock_file();
        let mut keyring = Keyring::open(dir)?.ok_or(Refusal::NoKeys)?;
        keyring.prepare(key);
        Ok(keyring.save(dir)?)
    }

    /// The number of the authority that has signed this master's certificate.
    pub(crate) fn signed_by(&self) -> u32 {
        self.security.current().tls.as_ref().map_or(0, |tls| tls.signer)
    }

    /// Whether this master is to give the cluster its keys: a new one that is to be secure, or one where that was begun and
    /// not ended.
    fn is_to_begin(&self) -> Option<Protection> {
        let current = self.security.current();
        let known = &current.known;
        let open = known.cluster.is_some() && known.access.protection() == Protection::Off;
        if !open || !self.handle.leader().borrow().is_self {
            return None;
        }
        match self.security.settings().secure {
            true => Some(Protection::Required),
            false => current.tls.is_some().then_some(Protection::Optional),
        }
    }

    /// Gives the cluster an authority and a key that only masters have. From then on connections may be encrypted.
    pub(crate) async fn secure(&self, caller: &Caller, protection: Protection) -> Result<(), Refusal> {
        let _turn = self.busy.lock().await;
        let state = self.handle.state().await?;
        let cluster = state.registry.cluster().ok_or(Refusal::NotFormed)?;
        let access = state.registry.access();
        if access.protection() != Protection::Off {
            return Err(Refusal::HasKeys);
        }
        if state.registry.level() < level::ACCESS {
            return Err(Refused::Rejected(proffer_types::command::Rejection::UpgradeUnfinished).into());
        }
        let leader = self.handle.leader().borrow().clone();
        if !leader.is_self {
            // It could not tell the log of its keys.
            let leader = Some(leader.address).filter(|address| !address.is_empty());
            return Err(Refused::NotLeader { leader }.into());
        }
        let settings = self.security.settings();
        // Keys of an attempt that did not reach the log are as good as new ones.
        let keyring = match Keyring::open(&settings.keys_dir)? {
            Some(keyring) => keyring.check_cluster(cluster).map(|()| keyring)?,
            // Another master has begun this.
            None if !access.authorities().is_empty() => return Err(Refusal::HasKeys),
            None => {
                let keyring = first_keys(cluster, settings.master)?;
                keyring.save(&settings.keys_dir)?;
                keyring
            }
        };
        let authority = keyring.authorities.last().ok_or(keyring::Error::Empty)?.clone();
        match access.authorities().last() {
            None => self.order(caller, AccessOrder::AddAuthority(authority)).await?,
            Some(known) if known.certificate == authority.certificate => {}
            Some(_) => return Err(Refusal::HasKeys),
        }
        let name = settings.names.first().cloned().unwrap_or_default();
        let key = KeyId(keyring.key.public_hash());
        let admit = AccessOrder::Admit {
            key,
            kind: NodeKind::Master,
            name,
            token: None,
            master: Some(settings.master),
        };
        self.order(caller, admit).await?;
        self.order(caller, AccessOrder::Protect(protection)).await
    }

    /// Keeps the cluster key from being replaced. A value that is sealed must be proposed before that happens: afterwards
    /// masters forget the keys that no secret needs.
    pub(crate) async fn hold_keys(&self) -> MutexGuard<'_, ()> {
        self.busy.lock().await
    }

    /// Whether plaintext can be refused without locking anybody out, as far as this master knows.
    pub(crate) fn is_ready_to_require(&self, registry: &Registry) -> Result<(), String> {
        let without: Vec<String> = masters_without_keys(registry).iter().map(|id| id.0.to_string()).collect();
        if !without.is_empty() {
            let list = without.join(", ");
            return Err(format!(
                "these masters have no keys yet: {list}. Run `proffer join` on each of them"
            ));
        }
        let callers = self.plain_callers();
        let Some(last) = callers.first() else { return Ok(()) };
        let (count, address) = (callers.len(), &last.address);
        Err(format!(
            "{count} addresses connected without TLS within the last day, {address} most recently: `proffer auth status` lists \
             them. To lock them out, pass --force"
        ))
    }

    /// Who came in plaintext within the last day.
    pub(crate) fn plain_callers(&self) -> Vec<pb::PlainCaller> {
        self.security.plain().list(self.security.current().known.now().wall_ms)
    }

    /// This master's keys, with the authorities that the leader's log has.
    pub(crate) async fn keyring(&self) -> Result<Keyring, Refusal> {
        let state = self.handle.state().await?;
        let access = state.registry.access();
        let keyring = {
            let _file = self.lock_file();
            Keyring::open(&self.security.settings().keys_dir)?
        };
        let mut keyring = keyring.ok_or(Refusal::NoKeys)?;
        keyring.learn(access.authorities(), access.master_authority());
        Ok(keyring)
    }

    /// A join token for one agent that runs already, while the cluster is being secured.
    pub(crate) async fn enrolment_token(&self, lasts: Duration) -> Result<String, Refusal> {
        let keyring = self.keyring().await?;
        let state = self.handle.state().await?;
        // A leader without keys could not be reached by an agent that has joined.
        if let Some(master) = masters_without_keys(&state.registry).first() {
            return Err(Refused::NotNow { reason: format!("master {} has no keys yet", master.0) }.into());
        }
        let token = Token::new(Kind::Join, keyring.signer()?.pin());
        let until = self.security.current().known.now().plus_ms(lasts.as_millis() as u64);
        let order = AccessOrder::AddJoinToken(JoinToken {
            id: token.id(),
            secret: token.secret_hash(),
            node: NodeKind::Agent,
            uses: 1,
            until,
            revoked: false,
        });
        self.order(&Caller::master(), order).await?;
        Ok(token.text())
    }

    /// Whether the cluster is not secured, and accepts secrets all the same.
    pub(crate) fn stores_unencrypted(&self) -> bool {
        self.security.settings().unencrypted_secrets && self.security.current().protection == Protection::Off
    }

    /// Seals a secret for the log. The version is not part of it: the log counts it when the entry is applied.
    pub(crate) async fn seal(
        &self,
        role: &Role,
        name: &str,
        value: &[u8],
    ) -> Result<(Vec<u8>, u32), Refusal> {
        if self.stores_unencrypted() {
            return Ok((value.to_vec(), Secret::UNENCRYPTED));
        }
        let keyring = self.keyring().await?;
        let name = format!("{role}/{name}");
        let context = Context { cluster: keyring.cluster, kind: "secret", name: &name, version: 0 };
        Ok((keyring.cluster_key.seal(&context, value), keyring.cluster_key.number()))
    }

    /// The keys that open frameworks' values; `None` if this master has no keys.
    pub(crate) async fn data_keys(&self) -> Result<Option<DataKeys>, Refusal> {
        match self.keyring().await {
            Ok(keyring) => Ok(Some(keyring.data_keys()?)),
            Err(Refusal::NoKeys) => Ok(None),
            Err(refusal) => Err(refusal),
        }
    }

    /// The same keys without asking the leader, and so also on a follower.
    pub(crate) fn own_data_keys(&self) -> Result<DataKeys, Refusal> {
        let _file = self.lock_file();
        Ok(Keyring::open(&self.security.settings().keys_dir)?.ok_or(Refusal::NoKeys)?.data_keys()?)
    }

    /// The same keys, if every master that may lead later can open what they seal.
    pub(crate) async fn sealing_keys(&self, registry: &Registry) -> Result<Option<DataKeys>, Refusal> {
        let is_secured = registry.access().protection() != Protection::Off;
        // A master that was added without keys to a cluster that requires TLS cannot lead.
        let is_shared = registry.access().protection() == Protection::Required
            || masters_without_keys(registry).is_empty();
        if !is_secured || !is_shared || registry.level() < level::V0_4 {
            return Ok(None);
        }
        // A rotation that began before `finish-upgrade` does not keep the current data key.
        let _turn = self.hold_keys().await;
        self.data_keys().await
    }

    /// The key that encrypts a backup of this state. Before cluster version 8, older masters must be able to restore it.
    pub(crate) async fn backup_key(&self, registry: &Registry) -> Result<Option<ClusterKey>, Refusal> {
        if registry.access().authorities().is_empty() || registry.level() < level::V0_4 {
            return Ok(None);
        }
        match self.keyring().await {
            Ok(keyring) => keyring.signer().map(|_| Some(keyring.cluster_key)).map_err(Refusal::Keys),
            // The cluster is still being secured.
            Err(Refusal::NoKeys) if registry.access().protection() != Protection::Required => Ok(None),
            Err(refusal) => Err(refusal),
        }
    }

    /// **The value** of a secret.
    pub(crate) async fn open_secret(&self, secret: &Secret) -> Result<Vec<u8>, Refusal> {
        if secret.sealed_with == Secret::UNENCRYPTED {
            return Ok(secret.sealed.clone());
        }
        open_secret(&self.keyring().await?, secret)
    }

    async fn order(&self, caller: &Caller, order: AccessOrder) -> Result<(), Refusal> {
        // What the caller may change was asked before: this makes it so.
        Ok(self.handle.change_access(Sight::new(caller.clone(), Rights::Master), order).await?)
    }
}

fn open_secret(keyring: &Keyring, secret: &Secret) -> Result<Vec<u8>, Refusal> {
    if secret.sealed_with == Secret::UNENCRYPTED {
        return Ok(secret.sealed.clone());
    }
    let name = format!("{}/{}", secret.role, secret.name);
    let context = Context { cluster: keyring.cluster, kind: "secret", name: &name, version: 0 };
    let value = keyring.open_sealed(&context, &secret.sealed);
    value.map(|value| value.to_vec()).map_err(|error| Refusal::Sealed { name, why: error.to_string() })
}

/// The numbers of the cluster keys that something needs.
fn sealed_with(access: &Access) -> BTreeSet<u32> {
    access.secrets().map(|secret| secret.sealed_with).collect()
}

/// The masters that cannot speak TLS yet.
fn masters_without_keys(registry: &Registry) -> Vec<MasterId> {
    let access = registry.access();
    let has_keys = |id| access.nodes().any(|node| node.role == NodeRole::Master(id) && !node.revoked);
    registry.masters().iter().map(|master| master.id).filter(|id| !has_keys(*id)).collect()
}

/// The keys with which a cluster begins.
fn first_keys(cluster: ClusterId, master: MasterId) -> Result<Keyring, keyring::Error> {
    let cluster_key = ClusterKey::new(1);
    let authority = Authority::new(cluster, 1, SystemTime::now())?;
    let record: Record = record_of(&authority, None, &cluster_key, cluster);
    Ok(Keyring::new(cluster, master, cluster_key, Key::generate(), record))
}
