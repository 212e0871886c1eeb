//! Atomic commits of any size, from calls of a limited size.

use proffer_client::{Expect, StateWrite};
use proffer_types::limits::{STATE_PUT_BYTES_MAX, STATE_WRITES_MAX};
use tracing::{error, warn};

use super::budget::CAPACITY;
use super::record::{self, Usage, Write};
use super::services::HISTORY;
use super::{Backend, Error, encode, format, unconditional, unreadable};

pub(super) const JOURNAL: &str = "journal";

#[derive(Debug)]
pub(super) struct Writer<B> {
    pub(super) backend: B,
    /// The value and the revision of the key `format`.
    pub(super) format: u32,
    pub(super) revision: Expect,
}

impl<B: Backend> Writer<B> {
    /// `after` is what the store holds with these writes.
    pub(super) async fn commit(&mut self, writes: Vec<Write>, after: Usage) -> Result<(), Error> {
        if call_length(&writes) == writes.len() {
            return self.put(writes).await;
        }
        let result = self.journal(writes, after).await;
        if let Err(Error::Lost(_)) = result {
            // This fails all further commits, which could overwrite the journal before the next term has applied it.
            self.revision = Expect::Absent;
        }
        result
    }

    /// Commits a change that takes several calls: stores it as one record, and then applies it.
    async fn journal(&mut self, mut writes: Vec<Write>, after: Usage) -> Result<(), Error> {
        // Deletions first, so that the store never holds more than before or after the change.
        writes.sort_by_key(|(_, value)| value.is_some());
        let (mut parts, packed) = (Vec::new(), record::pack(&record::serialize(&writes)));
        record::write(&mut parts, JOURNAL, 0, &packed);
        // Once the journal is committed, the store must not refuse any of its writes.
        if after.plus(Usage::of(JOURNAL, packed.len())).exceeds(CAPACITY) {
            return Err(Error::Refused("it is full; remove definitions, or change fewer at once".into()));
        }
        let removals: Vec<Write> = parts.iter().map(|(key, _)| (key.clone(), None)).collect();
        // The record exists once its first part does.
        parts.reverse();
        let lost = |error: Error| Error::Lost(error.to_string());
        match self.put_all(parts).await {
            Ok(()) => self.put_all(writes).await.map_err(lost)?,
            Err(refusal @ Error::Refused(_)) => {
                self.put(removals).await.map_err(lost)?;
                return Err(refusal);
            }
            Err(error) => return Err(error),
        }
        self.put(removals).await.map_err(lost)
    }

    /// Applies a journal that was committed, and deletes one that was not.
    pub(super) async fn replay(&mut self) -> Result<(), Error> {
        let parts = self.backend.get(JOURNAL).await?;
        let removals: Vec<Write> = parts.iter().map(|part| (part.key.clone(), None)).collect();
        if let Some((_, stored)) = record::join(parts).pop() {
            let bytes = record::unpack(JOURNAL, &stored)?;
            let writes = record::deserialize(&bytes).ok_or_else(|| unreadable(JOURNAL, "it is truncated"))?;
            match self.put_all(writes.clone()).await {
                Err(Error::Refused(_)) => return self.replay_when_full(writes, removals).await,
                other => other?,
            }
        }
        self.put_all(removals).await
    }

    /// Makes room for a journal that does not fit beside its own record, which earlier versions could commit. First the
    /// record goes, then the earlier versions of services.
    async fn replay_when_full(&mut self, writes: Vec<Write>, removals: Vec<Write>) -> Result<(), Error> {
        self.put_all(removals).await?;
        let mut result = self.put_all(writes.clone()).await;
        if matches!(result, Err(Error::Refused(_))) {
            warn!("the state store is full: deleting the earlier versions of services");
            let history = self.backend.get(HISTORY).await?.into_iter().map(|entry| (entry.key, None));
            self.put_all(history.collect()).await?;
            let current = writes.into_iter().filter(|(key, _)| !key.starts_with(HISTORY));
            result = self.put_all(current.collect()).await;
        }
        if let Err(refusal @ Error::Refused(_)) = &result {
            error!(%refusal, "the last change of services is stored only in part; review `proffer service list`");
            return Ok(());
        }
        result
    }

    async fn put_all(&mut self, mut writes: Vec<Write>) -> Result<(), Error> {
        while !writes.is_empty() {
            let call = writes.drain(..call_length(&writes)).collect();
            self.put(call).await?;
        }
        Ok(())
    }

    async fn put(&mut self, writes: Vec<Write>) -> Result<(), Error> {
        self.put_as(self.format, writes).await
    }

    pub(super) async fn put_as(&mut self, format: u32, writes: Vec<Write>) -> Result<(), Error> {
        let mut call = vec![StateWrite::put(format::KEY, encode(&format), self.revision)];
        call.extend(writes.into_iter().map(unconditional));
        (self.revision, self.format) = (Expect::Revision(self.backend.put(call).await?), format);
        Ok(())
    }
}

/// How many of the writes fit in one call, beside `format`.
pub(super) fn call_length(writes: &[Write]) -> usize {
    let mut bytes = 0;
    let fits = |(key, value): &&Write| {
        bytes += key.len() + value.as_ref().map_or(0, Vec::len);
        bytes < STATE_PUT_BYTES_MAX / 2
    };
    writes.iter().take(STATE_WRITES_MAX - 1).take_while(fits).count()
}
