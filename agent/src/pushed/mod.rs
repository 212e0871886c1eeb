//! The blobs of pushed images: the copies that this node keeps for the cluster, and downloads from other nodes.

mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use proffer_client::blobs::{self, Blob, GetBlobRequest, KeepBlobsRequest};
use proffer_client::{AdminClient, admin};
use proffer_images::{Digest, Opening, PushedBlobs};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::keys::Keys;
use files::{Files, Slot};

/// The directory of the blobs, in the work directory.
pub(crate) const DIR: &str = "pushed";
/// A transfer without data for this long is given up.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(60);
/// Failures in a row of one download. Each attempt starts with another holder.
const ATTEMPTS: u32 = 6;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Longer than a push can take to enter the catalog that the leader lists.
const GRACE: Duration = Duration::from_secs(3_600);
/// What one collection verifies: about 36 GiB a day.
const SCRUB_BYTES: u64 = 256 << 20;
const PIECES_QUEUED: usize = 16;

pub(crate) struct Pushed {
    pub(crate) kept: Arc<Files>,
    /// The last file that was verified in the background.
    scrubbed: Mutex<OsString>,
    /// Downloads for the image cache, until they are opened.
    borrowed: Files,
    masters: Vec<String>,
    keys: Keys,
}

/// Stores the pieces that are sent, on a thread of its own. It ends once the sender is dropped.
pub(crate) fn store(
    slot: Arc<Slot>,
    range: (u64, u64),
    is_durable: bool,
) -> (mpsc::Sender<Bytes>, JoinHandle<std::io::Result<()>>) {
    let (sender, mut pieces) = mpsc::channel(PIECES_QUEUED);
    (
        sender,
        spawn_blocking(move || slot.write(range, std::iter::from_fn(|| pieces.blocking_recv()), is_durable)),
    )
}

impl Pushed {
    pub(crate) fn new(work_dir: &Path, masters: Vec<String>, keys: Keys) -> Self {
        let dir = work_dir.join(DIR);
        Self {
            borrowed: Files::new(work_dir.join("pushed-downloads")),
            kept: Arc::new(Files::new(dir)),
            scrubbed: Mutex::default(),
            masters,
            keys,
        }
    }

    fn client(&self) -> AdminClient {
        crate::session::masters::client(&self.keys, &self.masters)
    }

    /// The blobs of an image that this node lacks, with what it has of each.
    pub(crate) async fn keep(
        self: &Arc<Self>,
        request: KeepBlobsRequest,
    ) -> anyhow::Result<BTreeMap<String, u64>> {
        let KeepBlobsRequest { role, image, fetch, blobs, discard, .. } = request;
        let (own, owner, sizes) = (Arc::clone(self), role.clone(), blobs.clone());
        let check = move || {
            discard.iter().try_for_each(|digest| own.kept.discard(&owner, digest))?;
            let states = sizes.into_iter().map(|(digest, bytes)| {
                Ok(own.kept.check(&owner, &digest, bytes)?.map(|received| (digest, received)))
            });
            states.filter_map(Result::transpose).collect::<std::io::Result<BTreeMap<_, _>>>()
        };
        let missing = spawn_blocking(check).await??;
        if !missing.is_empty() {
            self.kept.check_room(missing.iter().map(|(digest, received)| blobs[digest] - received).sum())?;
        }
        if !fetch {
            return Ok(missing);
        }
        let client = self.client();
        for digest in missing.into_keys() {
            let slot = Arc::new(self.kept.slot(&role, &digest).await?);
            // The copy of another image may have brought it meanwhile.
            if self.kept.check(&role, &digest, blobs[&digest])?.is_some() {
                let blob = Blob { role: role.clone(), image: image.clone(), digest };
                download(&client, blob, &slot, true, &AtomicU64::default()).await?;
            }
        }
        Ok(BTreeMap::new())
    }

    async fn read(&self, blob: Blob, done: &AtomicU64) -> anyhow::Result<File> {
        let (kept, own) = (Arc::clone(&self.kept), blob.clone());
        if let Ok(file) =
            spawn_blocking(move || kept.read((&own.role, &own.digest), 0, |_, _| Ok(()))).await?
        {
            done.store(file.metadata()?.len(), Ordering::Relaxed);
            return Ok(file);
        }
        let slot = Arc::new(self.borrowed.slot(&blob.role, &blob.digest).await?);
        download(&self.client(), blob, &slot, false, done).await?;
        let file = File::open(slot.path())?;
        std::fs::remove_file(slot.path())?;
        Ok(file)
    }

    /// Deletes the blobs that no image of the cluster has, and abandoned downloads. Verifies some of the others.
    pub(crate) async fn collect(self: Arc<Self>) {
        let collected = async {
            let wanted = match self.kept.is_empty() {
                true => None,
                false => Some(BTreeSet::from_iter(blobs::list(&self.client()).await?)),
            };
            let sweep = move || {
                if !self.borrowed.is_empty() {
                    self.borrowed.sweep(&BTreeSet::new(), GRACE)?;
                }
                let Some(wanted) = wanted else { return Ok(0) };
                let freed = self.kept.sweep(&wanted, GRACE)?;
                if let Ok(mut last) = self.scrubbed.try_lock() {
                    *last = self.kept.scrub(&last, SCRUB_BYTES)?;
                }
                std::io::Result::Ok(freed)
            };
            anyhow::Ok(spawn_blocking(sweep).await??)
        };
        match collected.await {
            Ok(0) => {}
            Ok(bytes) => tracing::info!(bytes, "deleted the blobs of removed pushed images"),
            Err(error) => tracing::warn!(error = format!("{error:#}"), "cannot collect pushed images"),
        }
    }
}

/// Continues after failures, as long as it makes progress. Waits while no master leads.
async fn download(
    client: &AdminClient,
    blob: Blob,
    slot: &Arc<Slot>,
    is_durable: bool,
    done: &AtomicU64,
) -> anyhow::Result<()> {
    // Readers start with different holders.
    let mut request =
        GetBlobRequest { blob: Some(blob), offset: 0, attempt: getrandom::u32().unwrap_or(0) >> 8 };
    let mut failures = 0;
    loop {
        request.offset = slot.received();
        let Err(error) = Box::pin(attempt(client, &request, slot, is_durable, done)).await else {
            return Ok(());
        };
        let is_leaderless = matches!(error.downcast_ref(), Some(admin::Error::Unavailable { .. }));
        let is_full =
            error.downcast_ref().is_some_and(|it: &std::io::Error| it.kind() == ErrorKind::StorageFull);
        failures = if slot.received() > request.offset { 0 } else { failures + u32::from(!is_leaderless) };
        if is_full || failures == ATTEMPTS {
            return Err(error);
        }
        request.attempt += 1;
        sleep(RETRY_PAUSE).await;
    }
}

async fn attempt(
    client: &AdminClient,
    request: &GetBlobRequest,
    slot: &Arc<Slot>,
    is_durable: bool,
    done: &AtomicU64,
) -> anyhow::Result<()> {
    let mut pieces = blobs::get(client, request).await?;
    let mut next =
        async || anyhow::Ok(timeout(STALL_MAX, pieces.next()).await.context("the download has stalled")??);
    let Some(mut piece) = next().await? else { bail!("the download is empty") };
    let (sender, stored) = store(Arc::clone(slot), (request.offset, piece.bytes), is_durable);
    done.store(request.offset, Ordering::Relaxed);
    let received = loop {
        done.fetch_add(piece.data.len() as u64, Ordering::Relaxed);
        if sender.send(piece.data).await.is_err() {
            break Ok(());
        }
        match next().await {
            Ok(Some(more)) => piece = more,
            ended => break ended.map(drop),
        }
    };
    drop(sender);
    stored.await?.or_else(|error| received.and(Err(error.into())))
}

impl PushedBlobs for Pushed {
    fn open<'a>(&'a self, owner: &'a str, image: Digest, blob: Digest, done: &'a AtomicU64) -> Opening<'a> {
        let blob = Blob { role: owner.into(), image: image.to_string(), digest: blob.to_string() };
        Box::pin(async move { self.read(blob, done).await.map_err(|error| format!("{error:#}")) })
    }
}
