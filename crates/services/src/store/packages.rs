//! The records of packages: `package:NAME` for each installation, sealed for its role as soon as the cluster can encrypt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_client::Handle;
use proffer_client::sealed::{Sealed, role_of};
use proffer_packages::plan::Installation;
use proffer_types::Role;
use proffer_types::discovery::FloatingVip;
use proffer_types::maintenance::GUARD_PREFIX;
use proffer_types::team::team_of;

use super::{Error, Store, decode, encode, record, unreadable};

const PREFIX: &str = "package:";
/// How often the masters are asked whether they can encrypt by now. No event reports the end of an upgrade.
const SEAL_PERIOD_MS: u64 = 5_000;

#[derive(Debug)]
pub(crate) struct PackageRecords {
    store: Store,
    /// The records that are not encrypted.
    plain: BTreeSet<String>,
    asked_ms: u64,
    /// The keys and values that the masters read.
    published: BTreeMap<String, Vec<u8>>,
}

impl PackageRecords {
    pub(crate) fn new(store: &Store) -> Self {
        Self { store: store.clone(), plain: BTreeSet::new(), asked_ms: 0, published: BTreeMap::new() }
    }

    pub(crate) async fn load(&mut self) -> Result<BTreeMap<String, Arc<Installation>>, Error> {
        *self = Self::new(&self.store);
        let (handle, mut installations) = (&self.store.backend, BTreeMap::new());
        for (key, stored) in record::join(handle.get_state(PREFIX).await?) {
            let (size, is_plain) = (stored.len(), role_of(&stored).is_none());
            let packed = match is_plain {
                true => stored,
                false => handle.unseal(&stored).await.map_err(|error| unreadable(&key, error))?,
            };
            let installation: Installation = decode(&key, &record::unpack(&key, &packed)?)?;
            self.store.ledger().set(key, team_of(&installation.role), size);
            self.plain.extend(is_plain.then(|| installation.name.clone()));
            installations.insert(installation.name.clone(), Arc::new(installation));
        }
        for prefix in [FloatingVip::PREFIX, GUARD_PREFIX] {
            self.published.extend(handle.get_state(prefix).await?.into_iter().map(|it| (it.key, it.value)));
        }
        Ok(installations)
    }

    /// Tells the masters which tasks lead, and which they must leave running. They cannot read the installations.
    pub(crate) async fn publish(
        &mut self,
        installations: &BTreeMap<String, Arc<Installation>>,
    ) -> Result<(), Error> {
        let vips = installations.values().flat_map(|it| it.floating_vips()).map(|it| it.to_state());
        let guarded = installations.values().filter(|it| !it.is_uninstalled());
        let guards = guarded.map(|it| (format!("{GUARD_PREFIX}{}", it.role), vec![1]));
        let (old, new) = (&self.published, BTreeMap::from_iter(vips.chain(guards)));
        let changed =
            BTreeSet::from_iter(new.keys().chain(old.keys()).filter(|key| new.get(*key) != old.get(*key)));
        let writes = changed.into_iter().map(|key| (key.clone(), new.get(key).cloned())).collect();
        match self.store.put_plain(writes).await {
            Ok(()) => self.published = new,
            Err(error @ Error::Refused(_)) => {
                tracing::warn!(%error, "cannot store the VIPs and guards of packages")
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Replaces or deletes a record atomically, within its team's share if `is_limited`.
    pub(crate) async fn put(
        &mut self,
        Installation { name, role, .. }: &Installation,
        new: Option<&Installation>,
        is_limited: bool,
    ) -> Result<(), Error> {
        let (mut stored, mut is_plain) = (Vec::new(), false);
        if let Some(new) = new {
            let packed = record::pack(&encode(new));
            (stored, is_plain) = match seal(&self.store.backend, new, vec![packed.clone()]).await? {
                Sealed::Values(values) => (values.concat(), false),
                _ => (packed, true),
            };
        }
        let mut batch = self.store.batch();
        batch.set_all(team_of(role), [(format!("{PREFIX}{name}"), stored)], is_limited)?;
        batch.commit().await?;
        _ = if is_plain { self.plain.insert(name.to_owned()) } else { self.plain.remove(name) };
        Ok(())
    }

    /// Encrypts the records that were written before the cluster was secured or upgraded.
    pub(crate) async fn seal_plain(
        &mut self,
        installations: &BTreeMap<String, Arc<Installation>>,
        now: u64,
    ) -> Result<(), Error> {
        if now.abs_diff(self.asked_ms) < SEAL_PERIOD_MS {
            return Ok(());
        }
        self.asked_ms = now;
        for installation in self.plain.clone().iter().filter_map(|name| installations.get(name)) {
            let Ok(Sealed::Values(_)) = seal(&self.store.backend, installation, Vec::new()).await else {
                break;
            };
            match self.put(installation, Some(installation), false).await {
                Err(error @ Error::Refused(_)) => {
                    tracing::warn!(package = installation.name, %error, "cannot encrypt the state of a package");
                }
                other => other?,
            }
        }
        Ok(())
    }
}

async fn seal(handle: &Handle, installation: &Installation, values: Vec<Vec<u8>>) -> Result<Sealed, Error> {
    let role = Role::new(&installation.role).map_err(|error| Error::Refused(error.to_string()))?;
    Ok(handle.seal(&role, values).await?)
}
