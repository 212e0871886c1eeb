//! Backups of persistent volumes, as tar archives. A transfer is not resumed when its connection is lost; start it again.

use bytes::Bytes;
use proffer_wire::admin::v1 as pb;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use crate::admin::{AdminClient, Error};
use crate::interactive::{DATA_BYTES_MAX, SAID_QUEUED, error, unavailable};
use crate::volumes::Volume;

pub use pb::VolumeTotals;
#[doc(hidden)]
pub use pb::{UploadOptions, UploadResult, UploadedFile};

const BACK_UP: &str = "back up a volume";
const RESTORE: &str = "restore a volume";

/// A piece of a backup.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum BackupPiece {
    /// The next bytes of the archive.
    Data(Bytes),
    /// The archive is complete.
    End(VolumeTotals),
}

/// A backup in progress. Dropping it ends the backup.
#[derive(Debug)]
pub struct BackupReader {
    stream: Streaming<pb::BackupVolumeResponse>,
}

impl BackupReader {
    /// Waits for the next piece.
    ///
    /// # Errors
    /// The agent refused or failed, or the connection was lost. The archive is then incomplete.
    pub async fn next(&mut self) -> Result<BackupPiece, Error> {
        let next = self.stream.message().await.map_err(|status| error(BACK_UP, &status))?;
        let piece = next.ok_or_else(|| unavailable(BACK_UP, "the archive ended early".into()))?;
        Ok(piece.totals.map_or(BackupPiece::Data(piece.data), BackupPiece::End))
    }
}

/// A restore in progress.
#[derive(Debug)]
pub struct RestoreWriter {
    requests: mpsc::Sender<pb::RestoreVolumeRequest>,
    done: JoinHandle<Result<Response<pb::RestoreVolumeResponse>, Status>>,
}

impl RestoreWriter {
    /// Sends the next bytes of the archive. `false` if the restore has failed; [`finish`](Self::finish) returns the reason.
    pub async fn send(&self, mut bytes: Bytes) -> bool {
        while !bytes.is_empty() {
            let data = bytes.split_to(bytes.len().min(DATA_BYTES_MAX));
            let request = pb::RestoreVolumeRequest { data, ..pb::RestoreVolumeRequest::default() };
            if self.done.is_finished() || self.requests.send(request).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Ends the archive, and waits until the agent has synced the files.
    ///
    /// # Errors
    /// The agent refused the archive or failed, or the connection was lost. The volume then has all of the files or none.
    pub async fn finish(self) -> Result<VolumeTotals, Error> {
        Ok(self.response().await?.totals.unwrap_or_default())
    }

    /// Starts the next entry of an upload. `false` as for [`send`](Self::send).
    #[doc(hidden)]
    pub async fn send_entry(&self, file: UploadedFile) -> bool {
        let request = pb::RestoreVolumeRequest { file: Some(file), ..Default::default() };
        !self.done.is_finished() && self.requests.send(request).await.is_ok()
    }

    /// Ends an upload, and waits until the agent has synced the files.
    #[doc(hidden)]
    pub async fn finish_upload(self) -> Result<UploadResult, Error> {
        if !self.done.is_finished() {
            _ = self
                .requests
                .send(pb::RestoreVolumeRequest { upload_complete: true, ..Default::default() })
                .await;
        }
        self.response().await?.upload.ok_or_else(|| unavailable(RESTORE, "the agent takes no uploads".into()))
    }

    async fn response(self) -> Result<pb::RestoreVolumeResponse, Error> {
        drop(self.requests);
        match self.done.await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(error(RESTORE, &status)),
            Err(died) => Err(unavailable(RESTORE, died.to_string())),
        }
    }
}

impl AdminClient {
    /// Starts a backup. Unless it is `live`, a volume in use is refused, and tasks wait for its end.
    ///
    /// # Errors
    /// The volume does not exist any more, the caller may not read it, or its agent is unreachable.
    pub async fn back_up_volume(&self, volume: &Volume, live: bool) -> Result<BackupReader, Error> {
        self.read_volume(volume, live, false).await
    }

    /// Reads pieces that are equal for idle volumes with the same files.
    #[doc(hidden)]
    pub async fn volume_manifest(&self, volume: &Volume) -> Result<BackupReader, Error> {
        self.read_volume(volume, false, true).await
    }

    async fn read_volume(&self, volume: &Volume, live: bool, manifest: bool) -> Result<BackupReader, Error> {
        let request = pb::BackupVolumeRequest { name: volume.name.clone(), uid: volume.uid, live, manifest };
        let stream = self.ask(BACK_UP, async |mut c| c.backup_volume(request.clone()).await).await?;
        Ok(BackupReader { stream })
    }

    /// Starts to fill a volume that is `RESTORING` or empty.
    ///
    /// # Errors
    /// No leader was found.
    pub async fn restore_volume(&self, volume: &Volume) -> Result<RestoreWriter, Error> {
        self.write_volume(volume, None).await
    }

    /// Starts a restore, or with `upload` a merge of single files.
    #[doc(hidden)]
    pub async fn write_volume(
        &self,
        volume: &Volume,
        upload: Option<UploadOptions>,
    ) -> Result<RestoreWriter, Error> {
        let mut client = self.leading(RESTORE).await?;
        let (requests, queued) = mpsc::channel(SAID_QUEUED);
        let first = pb::RestoreVolumeRequest {
            name: volume.name.clone(),
            uid: volume.uid,
            upload,
            ..Default::default()
        };
        // The queue is empty.
        let _ = requests.try_send(first);
        let done = tokio::spawn(async move { client.restore_volume(ReceiverStream::new(queued)).await });
        Ok(RestoreWriter { requests, done })
    }
}
