//! One layer: downloaded, unpacked and given its place.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Inner;
use crate::digest::Digest;
use crate::document::Blob;
use crate::source::Source;
use crate::unpack::{Failure, Refusal, Section, Watch, unpack};
use crate::{Error, worker};

/// How far a layer is, in bytes of its blob.
#[derive(Debug, Default)]
pub(super) struct LayerProgress {
    pub(super) downloaded: AtomicU64,
    pub(super) unpacking: Arc<Watch>,
}

/// Ends an unpacking for which nobody waits any more.
struct Cancel(Arc<Watch>);

impl Drop for Cancel {
    fn drop(&mut self) {
        self.0.cancelled.store(true, Ordering::Relaxed);
    }
}

impl Inner {
    /// Gets a layer and unpacks it. Gives the digest of the uncompressed layer, under which it is then found.
    pub(super) async fn layer(
        self: Arc<Self>,
        source: Source,
        blob: Blob,
        progress: Arc<LayerProgress>,
    ) -> Result<Digest, Error> {
        let part = self.disk.part(self.key(&source, blob.digest));
        let permit = self.downloads.acquire().await.expect("never closed");
        if matches!(source, Source::Registry(_)) {
            let there = std::fs::metadata(&part).map_or(0, |part| part.len());
            self.disk.check_room(blob.bytes.saturating_sub(there))?;
        }
        let section = source.layer(blob, part.clone(), &progress.downloaded).await;
        let section = section.map_err(|error| self.or_full(error))?;
        drop(permit);

        let _permit = self.unpackings.acquire().await.expect("never closed");
        let watch = Arc::clone(&progress.unpacking);
        let _cancel = Cancel(Arc::clone(&watch));
        let inner = Arc::clone(&self);
        let layer = worker::run("unpack", move || {
            let unpacked = inner.unpack(section, blob.digest, &watch);
            // Once it is unpacked, or found to be something that never will be, the blob is of no use.
            if matches!(unpacked, Ok(_) | Err(Error::Layer { .. }))
                && let Err(error) = std::fs::remove_file(&part)
                && error.kind() != std::io::ErrorKind::NotFound
            {
                tracing::warn!(%error, path = %part.display(), "cannot remove a downloaded layer; it stays until the next prune");
            }
            unpacked
        })
        .await?;
        self.note_layer(&source, layer);
        Ok(layer)
    }

    /// Unpacks a layer into the store. Blocks.
    pub(super) fn unpack(&self, layer: Section, blob: Digest, watch: &Arc<Watch>) -> Result<Digest, Error> {
        let scratch = self.disk.scratch()?;
        let target = self.disk.target(&scratch)?;
        let unpacked = unpack(layer, target, &self.limits, watch);
        let unpacked =
            unpacked.map_err(|failure| self.failure(failure, |why| Error::Layer { layer: blob, why }))?;
        self.disk.describe_layer(&scratch, &unpacked).map_err(|error| self.or_full(error))?;
        // At once, so that nobody removes the layer between the two.
        let mut state = self.state();
        self.disk.place_layer(&scratch, unpacked.digest)?;
        state.layers.entry(unpacked.digest).or_default();
        Ok(unpacked.digest)
    }

    pub(super) fn failure(&self, failure: Failure, refused: impl FnOnce(Refusal) -> Error) -> Error {
        match failure {
            Failure::Refused(why) => refused(why),
            Failure::Full => self.disk.full(self.disk.free_bytes().unwrap_or_default()),
            Failure::Cancelled => Error::system("unpack a layer", std::io::Error::other("it was cancelled")),
            Failure::Io { operation, source } => Error::system(operation, source),
        }
    }

    /// A full disk is told as such, whatever failed because of it.
    pub(super) fn or_full(&self, error: Error) -> Error {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        match &error {
            Error::Path { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded) => {
                self.disk.full(self.disk.free_bytes().unwrap_or_default())
            }
            _ => error,
        }
    }
}
