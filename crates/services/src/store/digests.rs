//! Finds the digests of images in all records, so that no kind of stored version can be overlooked.

use std::collections::BTreeSet;

use proffer_client::sealed::role_of;
use proffer_types::pushed::{IMAGES, TAGS, is_digest};

use super::projects::RELEASES;
use super::services::HISTORY;
use super::{Error, Store, record, unreadable};

const DIGEST_BYTES: usize = "sha256:".len() + 64;

impl Store {
    /// The digests that any definition, rollout, job or package names, and `with_history` any earlier version. Reads the whole store.
    pub(crate) async fn named_digests(&self, with_history: bool) -> Result<BTreeSet<String>, Error> {
        let mut entries = self.backend.get_state("").await?;
        entries.retain(|it| {
            ![IMAGES, TAGS, super::side::MONITOR, super::side::BACKUPS]
                .iter()
                .any(|prefix| it.key.starts_with(prefix))
        });
        entries.retain(|it| with_history || !(it.key.starts_with(HISTORY) || it.key.starts_with(RELEASES)));
        let mut found = BTreeSet::new();
        for (key, mut value) in record::join(entries) {
            if role_of(&value).is_some() {
                value = self.backend.unseal(&value).await.map_err(|error| unreadable(&key, error))?;
            }
            let value = record::unpack(&key, &value).unwrap_or(value);
            let text = String::from_utf8_lossy(&value);
            let digests = text.match_indices("sha256:").filter_map(|(at, _)| text.get(at..at + DIGEST_BYTES));
            found.extend(digests.filter(|it| is_digest(it)).map(str::to_owned));
            // This shares its thread with the event loop.
            tokio::task::yield_now().await;
        }
        Ok(found)
    }
}
