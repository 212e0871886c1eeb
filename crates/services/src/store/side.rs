//! The records of the [monitor](crate::monitor) and of [backups](crate::backups). They have their own limits, and count towards
//! no team's share.

pub(crate) use super::record::{pack, unpack};
use super::{Error, Store, record};

pub(crate) const MONITOR: &str = "monitor/";
pub(crate) const BACKUPS: &str = "backup/";

/// All records with a prefix, by the rest of their keys.
pub(crate) async fn load(store: &Store, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, Error> {
    let read = |(key, value): (String, Vec<u8>)| {
        store.ledger().set(key.clone(), "", value.len());
        (key[prefix.len()..].to_owned(), value)
    };
    Ok(record::join(store.backend.get_state(prefix).await?).into_iter().map(read).collect())
}

/// Replaces records atomically. An empty value deletes one.
pub(crate) async fn commit(
    store: &Store,
    prefix: &str,
    records: Vec<(String, Vec<u8>)>,
) -> Result<(), Error> {
    let mut batch = store.batch();
    records.into_iter().for_each(|(key, value)| batch.set(format!("{prefix}{key}"), "", &value));
    batch.commit().await
}
