//! The records of jobs: `job/ID/PART` for each part of a job. `jobs` has the generation of the masters that stored them.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_jobs::{Entry, Jobs};
use proffer_types::limits::{STATE_PUT_BYTES_MAX, STATE_WRITES_MAX};

use super::{Error, Store, decode, encode, record, unreadable};

const GENERATION: &str = "jobs";
const PREFIX: &str = "job/";

#[derive(Debug)]
pub(crate) struct JobRecords {
    store: Store,
    generation: u16,
}

impl JobRecords {
    pub(crate) async fn load(store: &Store, now: u64) -> Result<(Self, Jobs), Error> {
        let generation = store.backend.generation();
        let stored = store.get_plain(GENERATION).await?.remove("");
        let stored = stored.map_or(Ok(generation), |value| decode(GENERATION, &value))?;
        let mut jobs = Jobs::new(proffer_jobs::system_zones().clone());
        let all = record::join(store.backend.get_state(PREFIX).await?);
        for parts in all.chunk_by(|one, next| split(&one.0).0 == split(&next.0).0) {
            let values =
                parts.iter().map(|(key, it)| Ok((split(key).1.to_owned(), record::unpack(key, it)?)));
            let values = values.collect::<Result<_, Error>>()?;
            let entry = Entry::load(&values, &jobs.zones).map_err(|why| unreadable(&parts[0].0, why))?;
            parts.iter().for_each(|(key, it)| store.ledger().set(key.clone(), entry.team(), it.len()));
            jobs.set(&entry.id().into(), Some(Arc::new(entry)));
        }
        let records = Self { store: store.clone(), generation: stored };
        if stored != generation {
            tracing::info!("the masters were restored from a backup; jobs skip what may have run since");
            let mut draft = jobs.clone();
            let changed = draft.after_restore(now);
            records.commit(&mut jobs, &draft, changed).await?.into_values().try_for_each(Err)?;
            store.put_plain(vec![(GENERATION.into(), Some(encode(&generation)))]).await?;
        }
        Ok((Self { generation, ..records }, jobs))
    }

    /// Whether the masters have been restored from a backup since the jobs were loaded.
    pub(crate) fn is_outdated(&self) -> bool {
        self.generation != self.store.backend.generation()
    }

    /// Stores the changed jobs of `draft`, each atomically, and copies them to `stored`. Returns those that were refused.
    pub(crate) async fn commit(
        &self,
        stored: &mut Jobs,
        draft: &Jobs,
        changed: impl IntoIterator<Item = Arc<str>>,
    ) -> Result<BTreeMap<Arc<str>, Error>, Error> {
        let (mut refused, mut changed) = (BTreeMap::new(), changed.into_iter().peekable());
        while changed.peek().is_some() {
            let (mut batch, mut ids, mut bytes) = (self.store.batch(), Vec::new(), 0);
            batch.writes.push((GENERATION.into(), Some(encode(&self.generation))));
            // A batch that fits one call needs no journal.
            while bytes < STATE_PUT_BYTES_MAX / 4
                && batch.writes.len() < STATE_WRITES_MAX / 2
                && let Some(id) = changed.next()
            {
                let (old, new) = (stored.get(&id), draft.get(&id));
                let Some(entry) = new.or(old) else { continue };
                let records =
                    Vec::from_iter(proffer_jobs::writes(old, new).into_iter().map(|(part, value)| {
                        (
                            format!("{PREFIX}{id}/{part}"),
                            value.as_deref().map(record::pack).unwrap_or_default(),
                        )
                    }));
                bytes += records.iter().map(|(key, packed)| key.len() + packed.len()).sum::<usize>();
                match batch.set_all(entry.team(), records, new.is_some_and(|new| new.extends(old))) {
                    Ok(()) => ids.push(id),
                    Err(error) => drop(refused.insert(id, error)),
                }
            }
            match batch.commit().await {
                Ok(()) => ids.iter().for_each(|id| stored.set(id, draft.entries.get(id).cloned())),
                Err(Error::Refused(why)) => {
                    refused.extend(ids.into_iter().map(|id| (id, Error::Refused(why.clone()))));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(refused)
    }
}

/// The job and the part that a key names.
fn split(key: &str) -> (&str, &str) {
    key[PREFIX.len()..].split_once('/').unwrap_or_default()
}
