//! The records of Compose projects, each under a prefix and the project's group.

use std::collections::BTreeMap;

use proffer_marathon::PathId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Error, Store, decode, encode, record, unreadable};

pub(crate) const ROLLOUT: &str = "rollout/";
pub(crate) const IDENTITY: &str = "project/";

fn team(group: &PathId) -> &str {
    group.segments().next().unwrap_or_default()
}

pub(crate) async fn load<T: DeserializeOwned>(
    store: &Store,
    prefix: &str,
) -> Result<BTreeMap<PathId, T>, Error> {
    let read = |(key, packed): (String, Vec<u8>)| {
        let group: PathId = key[prefix.len()..].parse().map_err(|why: String| unreadable(&key, why))?;
        store.ledger().set(key.clone(), team(&group), packed.len());
        Ok((group, decode(&key, &record::unpack(&key, &packed)?)?))
    };
    record::join(store.backend.get_state(prefix).await?).into_iter().map(read).collect()
}

/// Replaces or deletes a record. Only a user's change `is_limited` to the team's share.
pub(crate) async fn put<T: Serialize>(
    store: &Store,
    prefix: &str,
    group: &PathId,
    value: Option<&T>,
    is_limited: bool,
) -> Result<(), Error> {
    let (mut batch, packed) = (store.batch(), value.map(|it| record::pack(&encode(it))).unwrap_or_default());
    batch.set_all(team(group), [(format!("{prefix}{}", &group.as_str()[1..]), packed)], is_limited)?;
    batch.commit().await
}
