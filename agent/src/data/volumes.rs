//! A volume as a tar archive, on its way to or from an operator.

use std::io::{self, BufWriter, Read, Write};
use std::time::Duration;

use bytes::{Buf, Bytes};
use proffer_disks::volumes::Transfer;
use proffer_images::{RestoreError, Totals};
use proffer_types::ErrorReason;
use proffer_types::volume::{VolumeInfo, VolumeName};
use proffer_wire::admin::v1 as admin;
use proffer_wire::agent::v1::DataRequest;
use proffer_wire::agent::v1::data_chunk::Answer;
use proffer_wire::agent::v1::data_request::Ask;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Streaming;

use super::{CHUNK_BYTES, CHUNKS_QUEUED, Gone, Outbound, Refusal, blocking, next_ask};
use crate::volumes::{Lease, Volumes};

/// A transfer keeps tasks from their volume, so one that makes no progress for this long is given up.
const STALL_MAX: Duration = Duration::from_secs(300);

async fn lease(volumes: &Volumes, name: &str, uid: u64, transfer: Transfer) -> Result<Lease, Refusal> {
    let name: VolumeName =
        name.parse().map_err(|why| Refusal::new(ErrorReason::Invalid, format!("name: {why}")))?;
    volumes.begin(&name, uid, transfer).await.map_err(|why| Refusal::new(ErrorReason::VolumeNotCopied, why))
}

pub(super) fn failed(error: impl ToString) -> Refusal {
    Refusal::new(ErrorReason::VolumeNotCopied, error.to_string())
}

fn totals(Totals { files, bytes }: Totals) -> Option<admin::VolumeTotals> {
    Some(admin::VolumeTotals { files, bytes })
}

/// Sends a volume's files.
pub(super) async fn back_up(
    volumes: &Volumes,
    request: admin::BackupVolumeRequest,
    outbound: &Outbound,
) -> Result<(), Gone> {
    let packed = async {
        let transfer = if request.live { Transfer::LiveBackup } else { Transfer::Backup };
        let lease = lease(volumes, &request.name, request.uid, transfer).await?;
        let (store, chunks) =
            (volumes.store.clone(), Chunks { outbound: outbound.clone(), runtime: Handle::current() });
        blocking(move || {
            // Moves the whole lease here, so that it lasts as long as the files are read.
            let lease = lease;
            let VolumeInfo { name, bytes, shared, labels, .. } = &lease.volume;
            let about = serde_json::json!({ "volume": name.to_string(), "bytes": bytes, "shared": shared, "labels": labels });
            let root = store.open(&lease.volume).map_err(failed)?;
            let output = BufWriter::with_capacity(CHUNK_BYTES, chunks);
            match request.manifest {
                true => proffer_images::manifest(root, output).map_err(failed),
                false => proffer_images::back_up(root, &about.to_string(), output).map_err(failed),
            }
        })
        .await
    };
    match packed.await {
        Ok(sum) => {
            let last = admin::BackupVolumeResponse { data: Bytes::new(), totals: totals(sum) };
            outbound.answer(Answer::BackupVolume(last), true).await
        }
        Err(refusal) => outbound.refuse(refusal).await,
    }
}

/// Sends what a blocking thread writes.
struct Chunks {
    outbound: Outbound,
    runtime: Handle,
}

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let data = Bytes::copy_from_slice(&bytes[..bytes.len().min(CHUNK_BYTES)]);
        let length = data.len();
        let chunk = Answer::BackupVolume(admin::BackupVolumeResponse { data, totals: None });
        match self.runtime.block_on(async { timeout(STALL_MAX, self.outbound.answer(chunk, false)).await }) {
            Ok(Ok(())) => Ok(length),
            Ok(Err(Gone)) => Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read the backup")),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Fills a volume from the archive that follows the first message. A message without data ends it.
pub(super) async fn restore(
    volumes: &Volumes,
    first: admin::RestoreVolumeRequest,
    outbound: &Outbound,
    requests: &mut Streaming<DataRequest>,
) -> Result<(), Gone> {
    let lease = match lease(volumes, &first.name, first.uid, Transfer::Restore).await {
        Ok(lease) => lease,
        Err(refusal) => return outbound.refuse(refusal).await,
    };
    let (pieces, received) = mpsc::channel(CHUNKS_QUEUED);
    let store = volumes.store.clone();
    let unpacked = blocking(move || -> Result<Totals, Refusal> {
        let lease = lease;
        let staged = store.stage(&lease.volume).map_err(failed)?;
        let input = Box::new(Pieces { current: first.data, received });
        let sum = proffer_images::restore(input, staged.open().map_err(failed)?, lease.volume.bytes);
        let sum = sum.map_err(|error| match error {
            RestoreError::TooLarge | RestoreError::Full => {
                Refusal::new(ErrorReason::VolumeFull, error.to_string())
            }
            error => failed(error),
        })?;
        staged.commit().map_err(failed)?;
        tracing::info!(volume = %lease.volume.name, files = sum.files, bytes = sum.bytes, "restored a volume");
        Ok(sum)
    });
    // However the data ends, the archive's own end marker decides whether it is complete.
    let passed_on = async move {
        while let Ok(Some(Ask::RestoreVolume(more))) = timeout(STALL_MAX, next_ask(requests)).await
            && !more.data.is_empty()
            && pieces.send(more.data).await.is_ok()
        {}
        drop(pieces);
        std::future::pending().await
    };
    let result = tokio::select! {
        result = unpacked => result,
        never = passed_on => never,
    };
    match result {
        Ok(sum) => {
            outbound
                .answer(
                    Answer::RestoreVolume(admin::RestoreVolumeResponse { totals: totals(sum), upload: None }),
                    true,
                )
                .await
        }
        Err(refusal) => outbound.refuse(refusal).await,
    }
}

/// What has arrived, for a blocking thread.
struct Pieces {
    current: Bytes,
    received: mpsc::Receiver<Bytes>,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            self.current = self.received.blocking_recv().unwrap_or_default();
        }
        let length = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
