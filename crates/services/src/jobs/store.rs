//! Jobs in the masters' state store: a [`record`] `job/ID/PART` for each part of a job, and `jobs` with the generation of
//! the masters that wrote them. Every write expects the revision of `jobs`, so a restored backup is noticed.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_client::{Expect, Handle, StateWrite};
use proffer_jobs::{Entry, Jobs, Room};
use proffer_types::limits::{STATE_PUT_BYTES_MAX, STATE_WRITES_MAX};

use crate::store::budget::{Accounts, Budget};
use crate::store::record::{self, Usage, Write};
use crate::store::{Error, decode, encode, unreadable};

const HEAD: &str = "jobs";
const PREFIX: &str = "job/";

/// What is known about the stored records.
#[derive(Debug)]
pub(super) struct Store {
    revision: Expect,
    generation: u16,
    sizes: BTreeMap<String, usize>,
    used: Accounts,
    budget: Budget,
}

/// The writes of whole jobs, for one call.
#[derive(Default)]
struct Batch {
    ids: Vec<Arc<str>>,
    writes: Vec<Write>,
    sizes: Vec<(String, usize)>,
    bytes: usize,
}

impl Store {
    pub(super) async fn load(handle: &Handle, budget: Budget, now: u64) -> Result<(Self, Jobs), Error> {
        let generation = handle.generation();
        let head = handle.get_state(HEAD).await?.into_iter().find(|entry| entry.key == HEAD);
        let mut store = Self {
            revision: head.as_ref().map_or(Expect::Absent, |head| Expect::Revision(head.revision)),
            generation: head.map_or(Ok(generation), |head| decode(HEAD, &head.value))?,
            sizes: BTreeMap::new(),
            used: Accounts::default(),
            budget,
        };
        let mut jobs = Jobs::new(proffer_jobs::system_zones().clone());
        let records = record::join(handle.get_state(PREFIX).await?);
        for parts in records.chunk_by(|one, next| split(&one.0).0 == split(&next.0).0) {
            let unpack = |(key, stored): &(String, Vec<u8>)| {
                Ok((split(key).1.to_owned(), record::unpack(stored).map_err(|error| unreadable(key, error))?))
            };
            let values = parts.iter().map(unpack).collect::<Result<_, Error>>()?;
            let entry = Entry::load(&values, &jobs.zones).map_err(|why| unreadable(&parts[0].0, why))?;
            for (key, stored) in parts {
                store.used.replace(entry.team(), Usage::default(), Usage::of(key, stored.len()));
                store.sizes.insert(key.clone(), stored.len());
            }
            jobs.set(&entry.id().into(), Some(Arc::new(entry)));
        }
        store.budget.jobs.set(store.used.clone());
        if store.generation != generation {
            tracing::info!("the masters were restored from a backup; jobs skip what may have run since");
            let mut draft = jobs.clone();
            let changed = draft.after_restore(now);
            store
                .commit(handle, &mut jobs, &draft, changed)
                .await?
                .into_values()
                .next()
                .map_or(Ok(()), Err)?;
            store.generation = generation;
            store.put(handle, Vec::new()).await?;
        }
        Ok((store, jobs))
    }

    /// Whether the masters have been restored from a backup since the jobs were loaded.
    pub(super) fn is_outdated(&self, handle: &Handle) -> bool {
        self.generation != handle.generation()
    }

    /// How much more history each job may keep.
    pub(super) fn room(&self) -> impl Fn(&Entry) -> Room {
        let others = self.budget.besides_jobs();
        move |entry| if self.used.is_large(&others, entry.team()) { Room::Tight } else { Room::Ample }
    }

    /// Stores the changed jobs of `draft`, each atomically, and copies them to `stored`. Returns those that were refused.
    pub(super) async fn commit(
        &mut self,
        handle: &Handle,
        stored: &mut Jobs,
        draft: &Jobs,
        changed: impl IntoIterator<Item = Arc<str>>,
    ) -> Result<BTreeMap<Arc<str>, Error>, Error> {
        let (mut refused, mut changed) = (BTreeMap::new(), changed.into_iter().peekable());
        while changed.peek().is_some() {
            let (mut batch, mut used, others) =
                (Batch::default(), self.used.clone(), self.budget.besides_jobs());
            // What one more job adds stays within the limits of a call.
            while batch.bytes < STATE_PUT_BYTES_MAX / 4
                && batch.writes.len() < STATE_WRITES_MAX / 2
                && let Some(id) = changed.next()
            {
                match self.add(&mut batch, (&mut used, &others), stored.get(&id), draft.get(&id)) {
                    Ok(()) => batch.ids.push(id),
                    Err(error) => drop(refused.insert(id, error)),
                }
            }
            match self.put(handle, batch.writes).await {
                Ok(()) => {}
                Err(Error::Refused(why)) => {
                    refused.extend(batch.ids.into_iter().map(|id| (id, Error::Refused(why.clone()))));
                    continue;
                }
                Err(error) => return Err(error),
            }
            batch.ids.iter().for_each(|id| stored.set(id, draft.entries.get(id).cloned()));
            for (key, bytes) in batch.sizes {
                _ = if bytes == 0 { self.sizes.remove(&key) } else { self.sizes.insert(key, bytes) };
            }
            self.budget.jobs.set(used.clone());
            self.used = used;
        }
        Ok(refused)
    }

    /// Adds the writes of one job, unless they take its team past its share.
    fn add(
        &self,
        batch: &mut Batch,
        (used, others): (&mut Accounts, &Accounts),
        old: Option<&Entry>,
        new: Option<&Entry>,
    ) -> Result<(), Error> {
        let Some(entry) = new.or(old) else { return Ok(()) };
        let (mut writes, mut sizes, mut after) = (Vec::new(), Vec::new(), used.clone());
        for (part, value) in proffer_jobs::writes(old, new) {
            let key = format!("{PREFIX}{}/{part}", entry.id());
            let before = self.sizes.get(&key).copied().unwrap_or(0);
            let size = record::write(&mut writes, &key, before, value.as_deref());
            after.replace(old.unwrap_or(entry).team(), Usage::of(&key, before), Usage::default());
            after.replace(entry.team(), Usage::default(), Usage::of(&key, size));
            sizes.push((key, size));
        }
        if new.is_some_and(|new| new.extends(old)) {
            after.check(used, others, entry.team())?;
        }
        *used = after;
        batch.bytes += sizes.iter().map(|(key, size)| key.len() + size).sum::<usize>();
        batch.writes.append(&mut writes);
        batch.sizes.append(&mut sizes);
        Ok(())
    }

    async fn put(&mut self, handle: &Handle, writes: Vec<Write>) -> Result<(), Error> {
        let mut call = vec![StateWrite::put(HEAD, encode(&self.generation), self.revision)];
        call.extend(writes.into_iter().map(|(key, value)| StateWrite { key, value, expect: Expect::Any }));
        self.revision = Expect::Revision(handle.put_state(call).await?);
        Ok(())
    }
}

/// The job and the part that a key names.
fn split(key: &str) -> (&str, &str) {
    key[PREFIX.len()..].split_once('/').unwrap_or_default()
}
