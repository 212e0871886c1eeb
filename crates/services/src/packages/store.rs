//! Installations in the masters' state store: one [`record`] `package:NAME` each, sealed for the installation's role as soon
//! as the cluster can encrypt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_client::sealed::{Sealed, role_of};
use proffer_client::{Expect, Handle, StateWrite, admin};
use proffer_packages::plan::Installation;
use proffer_types::Role;
use proffer_types::team::team_of;

use crate::store::budget::{Accounts, Budget};
use crate::store::record::Usage;
use crate::store::{Error, decode, encode, record, unreadable};

const PREFIX: &str = "package:";
/// How often the masters are asked whether they can encrypt by now. No event reports the end of an upgrade.
const SEAL_PERIOD_MS: u64 = 5_000;

/// What is known about the stored records.
#[derive(Debug, Default)]
pub(super) struct Store {
    sizes: BTreeMap<String, usize>,
    /// The records that are not encrypted.
    plain: BTreeSet<String>,
    asked_ms: u64,
    budget: Budget,
}

impl From<admin::Error> for Error {
    fn from(error: admin::Error) -> Self {
        match error {
            admin::Error::Refused { .. } => Self::Refused(error.to_string()),
            _ => Self::Lost(error.to_string()),
        }
    }
}

impl Store {
    pub(super) fn new(budget: Budget) -> Self {
        Self { budget, ..Self::default() }
    }

    pub(super) async fn load(
        &mut self,
        handle: &Handle,
    ) -> Result<BTreeMap<String, Arc<Installation>>, Error> {
        let (mut store, mut installations) = (Self::new(self.budget.clone()), BTreeMap::new());
        let mut used = Accounts::default();
        for (key, stored) in record::join(handle.get_state(PREFIX).await?) {
            let (size, is_plain) = (stored.len(), role_of(&stored).is_none());
            let packed = match is_plain {
                true => stored,
                false => handle.unseal(&stored).await.map_err(|error| unreadable(&key, error))?,
            };
            let value = record::unpack(&packed).map_err(|error| unreadable(&key, error))?;
            let installation: Installation = decode(&key, &value)?;
            used.replace(team_of(&installation.role), Usage::default(), Usage::of(&key, size));
            store.sizes.insert(installation.name.clone(), size);
            store.plain.extend(is_plain.then(|| installation.name.clone()));
            installations.insert(installation.name.clone(), Arc::new(installation));
        }
        store.budget.packages.set(used);
        *self = store;
        Ok(installations)
    }

    /// Replaces or deletes a record atomically, within its team's share if `is_limited`. The session fences other writers.
    pub(super) async fn put(
        &mut self,
        handle: &Handle,
        Installation { name, role, .. }: &Installation,
        new: Option<&Installation>,
        is_limited: bool,
    ) -> Result<(), Error> {
        let (mut stored, mut is_plain) = (Vec::new(), false);
        if let Some(new) = new {
            let packed = record::pack(&encode(new));
            (stored, is_plain) = match seal(handle, new, vec![packed.clone()]).await? {
                Sealed::Values(values) => (values.concat(), false),
                _ => (packed, true),
            };
        }
        let (mut writes, old) = (Vec::new(), self.sizes.get(name).copied().unwrap_or(0));
        let (key, before) = (format!("{PREFIX}{name}"), self.budget.packages.get());
        let mut used = before.clone();
        used.replace(team_of(role), Usage::of(&key, old), Usage::of(&key, stored.len()));
        if is_limited {
            used.check(&before, &self.budget.besides_packages(), team_of(role))?;
        }
        record::write_packed(&mut writes, &key, old, &stored);
        let writes = writes.into_iter().map(|(key, value)| StateWrite { key, value, expect: Expect::Any });
        handle.put_state(writes.collect()).await?;
        self.budget.packages.set(used);
        _ = if new.is_none() {
            self.sizes.remove(name)
        } else {
            self.sizes.insert(name.to_owned(), stored.len())
        };
        _ = if is_plain { self.plain.insert(name.to_owned()) } else { self.plain.remove(name) };
        Ok(())
    }

    /// Encrypts the records that were written before the cluster was secured or upgraded.
    pub(super) async fn seal_plain(
        &mut self,
        handle: &Handle,
        installations: &BTreeMap<String, Arc<Installation>>,
        now: u64,
    ) -> Result<(), Error> {
        if now.abs_diff(self.asked_ms) < SEAL_PERIOD_MS {
            return Ok(());
        }
        self.asked_ms = now;
        for installation in self.plain.clone().iter().filter_map(|name| installations.get(name)) {
            let Ok(Sealed::Values(_)) = seal(handle, installation, Vec::new()).await else { break };
            match self.put(handle, installation, Some(installation), false).await {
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
