//! The daemon's data in the masters' state store. Services, packages and jobs share one [`Store`], and each has a module
//! that maps its state to records.
//!
//! | Key | Value |
//! |---|---|
//! | `format` | the [`mod@format`] of all keys. Every commit expects its revision, so a restored backup is noticed |
//! | `journal` | a committed batch that is too large for one call, until all of it is applied |
//! | `state/…`, `history/…` | the [`record`]s of [`services`] |
//! | `package:NAME` | those of [`packages`] |
//! | `job/ID/PART`, `jobs` | those of [`jobs`], and their generation |
//! | `project/GROUP`, `rollout/GROUP`, `releases/GROUP`, `set/TEAM/ID` | those of [`projects`] |
//! | `acme:HOST` | the orders and the back-off of an [automatic certificate](crate::acme) |
//! | `pushed:ROLE DIGEST`, `pushed-tag:ROLE NAME` | the catalog of [pushed images](crate::pushed), which the masters read |
//! | `monitor/…` | the problems, destinations and histories of the [monitor](crate::monitor) |
//! | `backup/…` | the target, the catalog and the restores of [backups](crate::backups) |
//! | `edge:CLAIM`, `suspended:NAME`, `teardown` | plain values of the edge proxy and of a [teardown](crate::teardown) |

mod budget;
mod digests;
pub(crate) mod format;
pub(crate) mod jobs;
mod journal;
pub(crate) mod packages;
pub(crate) mod projects;
mod record;
pub(crate) mod services;
pub(crate) mod side;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proffer_client::{CallError, Expect, Handle, StateEntry, StateWrite, admin};
use serde::Serialize;
use serde::de::DeserializeOwned;

use budget::{Accounts, Ledger};
use journal::{Writer, call_length};
use record::{Usage, Write};

/// Why the state could not be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Nothing has changed.
    #[error("the state store refused the change: {0}")]
    Refused(String),
    /// Nothing has changed, and the same write without the user's change would succeed.
    #[error(
        "{team} would have {} MiB of definitions, which is more than its share of the state store; remove some of its \
         services, packages or jobs",
        bytes >> 20
    )]
    OverShare { team: String, bytes: usize },
    /// What is stored is unknown, and must be loaded again.
    #[error("{0}")]
    Lost(String),
    #[error("cannot read `{key}` from the state store: {why}")]
    Unreadable { key: String, why: String },
    #[error(
        "the stored services, packages and jobs have format {0}, and this version reads formats up to {LATEST}; upgrade \
         proffer-services on this node",
        LATEST = format::LATEST
    )]
    LaterFormat(u32),
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(refused) if refused.is_state_conflict() => {
                Self::Lost("the stored state has changed, as after a restore from a backup".into())
            }
            CallError::Refused(refused) => Self::Refused(refused.to_string()),
            other => Self::Lost(other.to_string()),
        }
    }
}

impl From<admin::Error> for Error {
    fn from(error: admin::Error) -> Self {
        match error {
            admin::Error::Refused { .. } => Self::Refused(error.to_string()),
            _ => Self::Lost(error.to_string()),
        }
    }
}

fn unreadable(key: &str, why: impl ToString) -> Error {
    Error::Unreadable { key: key.to_owned(), why: why.to_string() }
}

/// The calls of the state store.
pub(crate) trait Backend: Clone {
    async fn put(&self, writes: Vec<StateWrite>) -> Result<u64, CallError>;
    async fn get(&self, prefix: &str) -> Result<Vec<StateEntry>, CallError>;
}

impl Backend for Handle {
    async fn put(&self, writes: Vec<StateWrite>) -> Result<u64, CallError> {
        self.put_state(writes).await
    }

    async fn get(&self, prefix: &str) -> Result<Vec<StateEntry>, CallError> {
        self.get_state(prefix).await
    }
}

/// The state store during one term. Clones share it, and their commits take turns. Each key must have a single writer.
#[derive(Clone, Debug)]
pub(crate) struct Store<B = Handle> {
    backend: B,
    writer: Arc<tokio::sync::Mutex<Writer<B>>>,
    ledger: Arc<Mutex<Ledger>>,
}

impl<B: Backend> Store<B> {
    /// Checks the format, and then completes any interrupted commit.
    pub(crate) async fn open(backend: B) -> Result<Self, Error> {
        let (format, revision) = format::read(&backend).await?;
        let mut writer = Writer { backend: backend.clone(), format, revision };
        writer.replay().await?;
        Ok(Self { backend, writer: Arc::new(writer.into()), ledger: Arc::default() })
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What all records take.
    pub(crate) fn used(&self) -> Accounts {
        self.ledger().used.clone()
    }

    fn batch(&self) -> Batch<'_, B> {
        Batch { store: self, writes: Vec::new(), sizes: Vec::new(), used: self.used() }
    }

    /// The plain values under a prefix, by the rest of their keys.
    pub(crate) async fn get_plain(&self, prefix: &str) -> Result<BTreeMap<String, Vec<u8>>, Error> {
        let entries = self.backend.get(prefix).await?.into_iter();
        Ok(entries.map(|entry| (entry.key[prefix.len()..].to_owned(), entry.value)).collect())
    }

    /// Writes small values that count towards no team's share. Unlike a commit, this is not atomic.
    pub(crate) async fn put_plain(&self, mut writes: Vec<Write>) -> Result<(), Error> {
        while !writes.is_empty() {
            let call = writes.drain(..call_length(&writes)).map(unconditional).collect();
            self.backend.put(call).await?;
        }
        Ok(())
    }
}

/// Changes of records that are committed atomically.
struct Batch<'a, B> {
    store: &'a Store<B>,
    writes: Vec<Write>,
    /// The key, team and new size of each record.
    sizes: Vec<(String, String, usize)>,
    /// The accounts with these changes.
    used: Accounts,
}

impl<B: Backend> Batch<'_, B> {
    /// Replaces a record, or deletes it if `packed` is empty.
    fn set(&mut self, key: String, team: &str, packed: &[u8]) {
        let (owner, old) = self.store.ledger().records.get(&key).cloned().unwrap_or_default();
        record::write(&mut self.writes, &key, old, packed);
        self.used.replace((&owner, Usage::of(&key, old)), (team, Usage::of(&key, packed.len())));
        self.sizes.push((key, team.to_owned(), packed.len()));
    }

    /// Sets all of a team's `records`, or none if it `is_limited` to its share and would exceed that.
    fn set_all(
        &mut self,
        team: &str,
        records: impl IntoIterator<Item = (String, Vec<u8>)>,
        is_limited: bool,
    ) -> Result<(), Error> {
        let (writes, sizes, before) = (self.writes.len(), self.sizes.len(), self.used.clone());
        records.into_iter().for_each(|(key, packed)| self.set(key, team, &packed));
        if is_limited && let Err(error) = self.used.check(&before, team) {
            self.writes.truncate(writes);
            self.sizes.truncate(sizes);
            self.used = before;
            return Err(error);
        }
        Ok(())
    }

    async fn commit(self) -> Result<(), Error> {
        let mut writer = self.store.writer.lock().await;
        // Others may have committed since `used` was copied.
        let after = self.store.ledger().total_with(&self.sizes);
        writer.commit(self.writes, after).await?;
        let mut ledger = self.store.ledger();
        self.sizes.into_iter().for_each(|(key, team, bytes)| ledger.set(key, &team, bytes));
        Ok(())
    }
}

fn unconditional((key, value): Write) -> StateWrite {
    StateWrite { key, value, expect: Expect::Any }
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are strings")
}

pub(crate) fn decode<T: DeserializeOwned>(key: &str, value: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(value).map_err(|error| unreadable(key, error))
}
