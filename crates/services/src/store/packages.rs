//! The records of packages: `package:NAME` for each installation, sealed for its role as soon as the cluster can encrypt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_client::Handle;
use proffer_client::sealed::{Sealed, role_of};
use proffer_packages::plan::Installation;
use proffer_types::Role;
use proffer_types::discovery::FloatingVip;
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
    /// The keys and values of the floating VIPs.
    vips: BTreeMap<String, Vec<u8>>,
}

impl PackageRecords {
    pub(crate) fn new(store: &Store) -> Self {
        Self { store: store.clone(), plain: BTreeSet::new(), asked_ms: 0, vips: BTreeMap::new() }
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
        self.vips
            .extend(handle.get_state(FloatingVip::PREFIX).await?.into_iter().map(|it| (it.key, it.value)));
        Ok(installations)
    }

    /// Tells the masters which tasks lead. They cannot read the installations.
    pub(crate) async fn put_vips(
        &mut self,
        installations: &BTreeMap<String, Arc<Installation>>,
    ) -> Result<(), Error> {
        let vips = BTreeMap::from_iter(
            installations.values().flat_map(|it| it.floating_vips()).map(|it| it.to_state()),
        );
        let changed = BTreeSet::from_iter(
            vips.keys().chain(self.vips.keys()).filter(|key| vips.get(*key) != self.vips.get(*key)),
        );
        let writes = changed.into_iter().map(|key| (key.clone(), vips.get(key).cloned())).collect();
        match self.store.put_plain(writes).await {
            Ok(()) => self.vips = vips,
            Err(error @ Error::Refused(_)) => tracing::warn!(%error, "cannot store the VIPs of packages"),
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
