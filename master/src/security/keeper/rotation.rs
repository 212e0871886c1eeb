//! Rotation of the CA and of the cluster key.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use proffer_client::access;
use proffer_client::credentials::Credentials;
use proffer_identity::authority::cut_off_by_rotation;
use proffer_identity::seal::{ClusterKey, Context};
use proffer_registry::{Access, Registry};
use proffer_types::access::{AccessOrder, Authority as Record, Secret};
use proffer_types::call::Call;
use proffer_types::command::{AdminId, Rejection};
use proffer_types::event::Refused;
use proffer_types::record::Rights;
use proffer_types::states::Standing;
use proffer_types::{Caller, MasterId, Sight, level};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{Keeper, PAUSE, Refusal, open_secret};

/// How long all masters may take to use a new authority. They need some milliseconds.
const TAKE_UP_TIMEOUT: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long a rotation waits for secrets to be re-encrypted. Beyond that, this continues in the background.
const RESEAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Masters that did not do as asked, and why.
type Absent = BTreeMap<MasterId, String>;

impl Keeper {
    /// Makes the next authority, which signs from now on. Clients that trust the previous one accept it.
    pub(crate) async fn rotate(&self, caller: &Caller) -> Result<AccessOrder, Refusal> {
        let _turn = self.busy.lock().await;
        let keyring = self.keyring().await?;
        if keyring.authorities.len() > 1 {
            return Err(Refusal::Unretired);
        }
        let authority = keyring.successor(&keyring.cluster_key, false, SystemTime::now())?;
        info!(%caller, number = authority.number, "rotating the CA");
        Ok(AccessOrder::AddAuthority(authority))
    }

    /// Gives the cluster another cluster key, and another authority whose key is sealed with it. Each master stores the key
    /// before the log names it.
    ///
    /// After a theft, masters then trust each other only by the new authority, and nothing but the loss of a majority stands in
    /// the way. Returns the masters that were left without the new keys because of that.
    pub(crate) async fn replace_keys(
        &self,
        caller: &Caller,
        call: AdminId,
        stolen: bool,
    ) -> Result<Vec<MasterId>, Refusal> {
        let _turn = self.busy.lock().await;
        let registry = self.handle.state().await?.registry;
        if registry.level() < level::KEYS {
            return Err(Refused::Rejected(Rejection::UpgradeUnfinished).into());
        }
        let masters: Vec<MasterId> = registry.masters_with_keys().into_iter().collect();
        let keyring = self.keyring().await?;
        let mut number = keyring.authorities.last().map_or(0, |last| last.number);
        let mut absent = Absent::new();
        // An earlier leader may have committed this request already.
        if registry.admin_answer(call.request).is_none_or(|answer| answer.rejected.is_some()) {
            if !stolen && locks_out(&keyring.authorities) {
                return Err(Refusal::Unretired);
            }
            let next = ClusterKey::new(keyring.cluster_key.number() + 1);
            absent = self.ask_all(&registry, &masters, Some(&next), 0).await;
            if let Some((master, why)) = self.obstacle(&masters, &absent, stolen).await? {
                return Err(Refusal::Away { master, why });
            }
            let authority = keyring.successor(&next, registry.level() >= level::V0_4, SystemTime::now())?;
            number = authority.number;
            info!(%caller, key = next.number(), authority = number, "rotating the cluster key and the CA");
            let order = AccessOrder::ReplaceKey { authority, masters: masters.clone() };
            let sight = Sight::new(caller.clone(), Rights::Master);
            self.handle.call(sight, Call::ChangeAccess { call, order }).await?;
        }
        // Also without a theft: `auth recovery-key` on any master must print the new key as soon as this returns.
        let present: Vec<MasterId> = masters.iter().copied().filter(|id| !absent.contains_key(id)).collect();
        absent.extend(self.ask_all(&registry, &present, None, number).await);
        if stolen {
            if let Some((master, why)) = self.obstacle(&masters, &absent, true).await? {
                return Err(Refusal::Unfinished { master, why });
            }
            self.order(caller, AccessOrder::TrustMasters { from: number }).await?;
        }
        // A backup that is saved next must need only the new key.
        let _ = timeout(RESEAL_TIMEOUT, self.security.until(|access| stale(access).next().is_none())).await;
        Ok(if stolen { absent.into_keys().collect() } else { Vec::new() })
    }

    /// A master whose absence stops a rotation: any, or after a theft one that is needed for a majority.
    async fn obstacle(
        &self,
        masters: &[MasterId],
        absent: &Absent,
        stolen: bool,
    ) -> Result<Option<(u64, String)>, Refusal> {
        let Some((master, why)) = absent.first_key_value() else { return Ok(None) };
        let view = self.handle.view(Sight::master(), false, 0).await?;
        let voters =
            view.masters.iter().filter(|one| one.standing != Standing::Learner).map(|one| MasterId(one.id));
        let ready = voters.clone().filter(|id| masters.contains(id) && !absent.contains_key(id)).count();
        Ok((!stolen || 2 * ready <= voters.count()).then(|| (master.0, why.clone())))
    }

    /// Waits a moment until the certificates of all masters are signed by this authority, or a later one. Masters that were
    /// removed, or never added, do not count.
    pub(crate) async fn is_taken_up(&self, registry: &Registry, authority: u32) -> Result<(), Refusal> {
        let stays = |id: &MasterId| registry.master(*id).is_some_and(|master| !master.leaves);
        let masters: Vec<MasterId> = registry.masters_with_keys().into_iter().filter(stays).collect();
        match self.ask_all(registry, &masters, None, authority).await.pop_first() {
            Some((master, why)) => Err(Refusal::Behind { master: master.0, why }),
            None => Ok(()),
        }
    }

    /// Gives masters the next cluster key, if there is one, and waits until their certificates are signed by `authority` or a
    /// later one. They are asked at the same time, so that those that are down delay this only once.
    async fn ask_all(
        &self,
        registry: &Registry,
        masters: &[MasterId],
        key: Option<&ClusterKey>,
        authority: u32,
    ) -> Absent {
        let until = Instant::now() + TAKE_UP_TIMEOUT;
        let mut asked = JoinSet::new();
        for master in masters.iter().copied() {
            let (keeper, key) = (self.clone(), key.cloned());
            let address = registry.master(master).map(|known| known.address.clone());
            asked.spawn(async move {
                loop {
                    let why = match keeper.ask(master, address.as_deref(), key.as_ref()).await {
                        Ok(signer) if signer >= authority => return None,
                        Ok(signer) => format!("its certificate is signed by CA {signer}"),
                        Err(why) => why,
                    };
                    if key.is_some() || Instant::now() > until {
                        return Some((master, why));
                    }
                    sleep(LOOK_EVERY).await;
                }
            });
        }
        asked.join_all().await.into_iter().flatten().collect()
    }

    /// Gives a master the next cluster key, if there is one, and returns the number of the authority behind its certificate.
    async fn ask(
        &self,
        master: MasterId,
        address: Option<&str>,
        key: Option<&ClusterKey>,
    ) -> Result<u32, String> {
        if master == self.security.settings().master {
            if let Some(key) = key {
                self.prepare(key.clone()).map_err(|error| error.to_string())?;
            }
            return Ok(self.signed_by());
        }
        let address = address.ok_or("it has joined, but was not added")?;
        let current = self.security.current();
        let tls = current.tls.as_ref().ok_or_else(|| Refusal::NoKeys.to_string())?;
        let credentials = Credentials::node(tls.trust.clone(), &tls.credentials);
        let text = key.map(ClusterKey::text).unwrap_or_default();
        let answer = access::prepare_keys(address, credentials, &text).await;
        answer.map(|answer| answer.authority).map_err(|error| error.to_string())
    }

    /// Re-encrypts secrets whenever this master leads and some are sealed with a previous cluster key. Never returns.
    pub(super) async fn keep_resealing(&self) {
        let (mut changes, mut leader) = (self.security.changes(), self.handle.leader());
        loop {
            if let Err(error) = self.reseal().await {
                warn!(%error, "secrets are not all encrypted with the newest cluster key yet");
                sleep(PAUSE).await;
                continue;
            }
            tokio::select! {
                _ = changes.changed() => {}
                Ok(()) = leader.changed() => {}
            }
        }
    }

    async fn reseal(&self) -> Result<(), Refusal> {
        let current = self.security.current();
        let secrets: Vec<&Secret> = stale(&current.known.access).collect();
        if secrets.is_empty() || !self.handle.leader().borrow().is_self {
            return Ok(());
        }
        let keyring = self.keyring().await?;
        let mut result = Ok(());
        for secret in secrets {
            let name = format!("{}/{}", secret.role, secret.name);
            let context = Context { cluster: keyring.cluster, kind: "secret", name: &name, version: 0 };
            let sealed = match open_secret(&keyring, secret) {
                Ok(value) => keyring.cluster_key.seal(&context, &value),
                // One that cannot be read must not keep the others under the previous key.
                Err(error) => {
                    result = Err(error);
                    continue;
                }
            };
            let secret = Secret { sealed, sealed_with: keyring.cluster_key.number(), ..secret.clone() };
            self.order(&Caller::master(), AccessOrder::Reseal(secret)).await?;
        }
        result
    }
}

/// The secrets that are sealed with a previous cluster key.
fn stale(access: &Access) -> impl Iterator<Item = &Secret> {
    let newest = access.authorities().last().map_or(0, |newest| newest.sealed_with);
    access.secrets().filter(move |secret| secret.sealed_with < newest)
}

/// Whether one more authority would lock out clients of one that is still trusted.
fn locks_out(authorities: &[Record]) -> bool {
    let listed: Vec<_> =
        authorities.iter().map(|one| (one.number, &one.certificate[..], &one.cross[..])).collect();
    !cut_off_by_rotation(&listed).is_empty()
}
