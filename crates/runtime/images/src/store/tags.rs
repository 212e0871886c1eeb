//! What each tag last led to, so that a cached image starts while its registry is down.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Inner, Pinned, Store};
use crate::digest::Digest;
use crate::reference::Reference;
use crate::{Error, worker};

pub(super) const FILE: &str = "tags";
/// How long a registry may take if the cache can respond in its place.
const TIMEOUT: Duration = Duration::from_secs(15);
/// With more entries, those without a cached image are dropped.
const TAGS_MAX: usize = 1_024;

impl Inner {
    fn tags_file(&self) -> std::path::PathBuf {
        self.scope_mark.with_file_name(FILE)
    }

    /// A damaged file only costs the fallback.
    fn tags(&self) -> BTreeMap<String, Digest> {
        serde_json::from_slice(&std::fs::read(self.tags_file()).unwrap_or_default()).unwrap_or_default()
    }

    /// Records a registry's response. A reference with a digest says nothing about its tag.
    pub(super) fn note_tag(&self, reference: &Reference, named: Digest) {
        if reference.digest().is_some() || reference.path().is_some() {
            return;
        }
        let state = self.state();
        let (mut tags, key) = (self.tags(), reference.to_string());
        if tags.remove(&key) == Some(named) {
            return;
        }
        if tags.len() >= TAGS_MAX {
            tags.retain(|_, it| {
                state.images.iter().any(|(image, record)| image == it || record.indexes.contains(it))
            });
        }
        tags.insert(key, named);
        let (file, new) = (self.tags_file(), self.tags_file().with_extension("new"));
        let written = std::fs::write(&new, serde_json::to_vec(&tags).unwrap_or_default());
        if written.and_then(|()| std::fs::rename(new, &file)).is_err() {
            // No fallback is better than an outdated one.
            let _ = std::fs::remove_file(file);
        }
    }
}

impl Store {
    /// What a tag last led to, if the caller may use that.
    async fn cached(&self, reference: &Reference) -> Result<Option<Pinned>, Error> {
        let (store, key) = (self.clone(), reference.to_string());
        let named = worker::read(move || Ok(store.inner.tags().remove(&key))).await?;
        let cached = named
            .and_then(|it| Some(Pinned { image: self.inner.known(it)?, name: reference.with_digest(it) }));
        Ok(cached.filter(|cached| self.permits(reference, cached.image)))
    }

    /// Like [`pin_or_cached`](Self::pin_or_cached), but many calls in a row share the registry's response.
    ///
    /// # Errors
    /// The same.
    pub async fn pin_for_launch(&self, reference: &Reference) -> Result<(Pinned, Option<Error>), Error> {
        if reference.digest().is_some() || reference.path().is_some() {
            return self.pin_or_cached(reference).await;
        }
        let key = format!("{reference} {:?}", self.access);
        let standing = self.inner.state().pace.standing(&key, Instant::now());
        if let Some(response) = standing
            && let Some(cached) = self.cached(reference).await?
        {
            return Ok((cached, response.err()));
        }
        let pinned = self.pin_or_cached(reference).await;
        let failure = pinned.as_ref().map_or_else(Some, |(_, outage)| outage.as_ref());
        self.inner.state().pace.note(key, failure, Instant::now());
        pinned
    }

    /// Like [`pin`](Self::pin). If the registry or its credential helper is down, returns the cached image that the tag last led to, and the failure.
    ///
    /// # Errors
    /// As for `pin`, unless there is such an image that the caller may use.
    pub async fn pin_or_cached(&self, reference: &Reference) -> Result<(Pinned, Option<Error>), Error> {
        let Some(cached) = self.cached(reference).await? else {
            return Ok((Box::pin(self.pin(reference)).await?, None));
        };
        let late = |_| Err(Error::Silent { host: "the registry".into(), after: TIMEOUT });
        match tokio::time::timeout(TIMEOUT, Box::pin(self.pin(reference))).await.unwrap_or_else(late) {
            Err(
                error @ (Error::Unreachable { .. }
                | Error::Silent { .. }
                | Error::Helper { .. }
                | Error::Answer { status: 408 | 429 | 500.., .. }),
            ) => Ok((cached, Some(error))),
            pinned => Ok((pinned?, None)),
        }
    }
}
