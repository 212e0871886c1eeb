//! Installations in the masters' state store: one [`record`] `package:NAME` each.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_client::{Expect, Handle, StateWrite};
use proffer_plans::Installation;

use crate::store::{Error, decode, encode, record, unreadable};

const PREFIX: &str = "package:";

/// The size of each record.
#[derive(Debug, Default)]
pub(super) struct Store(BTreeMap<String, usize>);

impl Store {
    pub(super) async fn load(handle: &Handle) -> Result<(Self, BTreeMap<String, Arc<Installation>>), Error> {
        let (mut store, mut installations) = (Self::default(), BTreeMap::new());
        for (key, stored) in record::join(handle.get_state(PREFIX).await?) {
            let value = record::unpack(&stored).map_err(|error| unreadable(&key, error))?;
            let installation: Installation = decode(&key, &value)?;
            store.0.insert(installation.name.clone(), stored.len());
            installations.insert(installation.name.clone(), Arc::new(installation));
        }
        Ok((store, installations))
    }

    /// Replaces or deletes a record atomically. The session fences other writers.
    pub(super) async fn put(
        &mut self,
        handle: &Handle,
        name: &str,
        new: Option<&Installation>,
    ) -> Result<(), Error> {
        let (mut writes, old) = (Vec::new(), self.0.get(name).copied().unwrap_or(0));
        let bytes = record::write(&mut writes, &format!("{PREFIX}{name}"), old, new.map(encode).as_deref());
        let writes = writes.into_iter().map(|(key, value)| StateWrite { key, value, expect: Expect::Any });
        handle.put_state(writes.collect()).await?;
        _ = if bytes == 0 { self.0.remove(name) } else { self.0.insert(name.to_owned(), bytes) };
        Ok(())
    }
}
