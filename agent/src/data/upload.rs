//! Receives a client's files for a volume.

use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use bytes::Buf;
use proffer_images::upload::{Options, Report, Upload, Version};
use proffer_types::record::is_subpath;
use proffer_types::volume::VolumeName;
use proffer_wire::admin::v1::{self as admin, RestoreVolumeRequest};
use proffer_wire::agent::v1::DataRequest;
use proffer_wire::agent::v1::data_chunk::Answer;
use proffer_wire::agent::v1::data_request::Ask;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Streaming;

use super::volumes::failed;
use super::{CHUNKS_QUEUED, Gone, Outbound, Refusal, blocking, next_ask};
use crate::volumes::{ASK_LIMIT, Volumes};

/// An upload delays others to its volume.
const STALL_MAX: Duration = Duration::from_secs(60);

pub(super) async fn receive(
    volumes: &Volumes,
    first: RestoreVolumeRequest,
    outbound: &Outbound,
    requests: &mut Streaming<DataRequest>,
) -> Result<(), Gone> {
    let (sender, received) = mpsc::channel(CHUNKS_QUEUED);
    let merged = async {
        let name: VolumeName = first.name.parse().map_err(failed)?;
        let dir = volumes.locate(&name, ASK_LIMIT).await.map_err(failed)?;
        let admin::UploadOptions { dry_run, overwrite, delete, checkout, prune } =
            first.upload.unwrap_or_default();
        let messages = Messages { current: RestoreVolumeRequest::default(), received };
        blocking(move || merge(&dir, Options { dry_run, overwrite, delete, checkout, prune }, messages)).await
    };
    let forwarded = async move {
        // The leader sends an empty message when the client has gone.
        while let Ok(Some(Ask::RestoreVolume(more))) = timeout(STALL_MAX, next_ask(requests)).await
            && more != RestoreVolumeRequest::default()
            && sender.send(more).await.is_ok()
        {}
        drop(sender);
        std::future::pending().await
    };
    let result = tokio::select! {
        result = merged => result,
        never = forwarded => never,
    };
    match result {
        Ok(Report { changed, conflicts, absent, set_aside }) => {
            let upload = Some(admin::UploadResult { changed, conflicts, absent, set_aside });
            outbound
                .answer(Answer::RestoreVolume(admin::RestoreVolumeResponse { totals: None, upload }), true)
                .await
        }
        Err(refusal) => outbound.refuse(refusal).await,
    }
}

fn merge(dir: &Path, options: Options, mut messages: Messages) -> Result<Report, Refusal> {
    let mut upload = Upload::open(dir, options).map_err(failed)?;
    loop {
        io::copy(&mut messages, &mut io::sink()).map_err(failed)?;
        let Some(admin::UploadedFile { path, mode, uid, gid, content }) = messages.current.file.take() else {
            return upload.finish().map_err(failed);
        };
        if !is_subpath(&path) {
            return Err(failed("a path of the upload is not relative and canonical"));
        }
        // A container's user namespace has no higher ids.
        let owner = [uid, gid].map(|id| if id > u16::MAX.into() { 0 } else { id });
        upload
            .add(&path, Version { mode, content }, owner.into(), &mut messages)
            .map_err(|error| failed(format!("{path}: {error}")))?;
    }
}

/// Reads the content of one file, up to the next entry or the end of the upload.
struct Messages {
    current: RestoreVolumeRequest,
    received: mpsc::Receiver<RestoreVolumeRequest>,
}

impl Read for Messages {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.file.is_none() && !self.current.upload_complete {
            if !self.current.data.is_empty() {
                let length = buffer.len().min(self.current.data.len());
                self.current.data.copy_to_slice(&mut buffer[..length]);
                return Ok(length);
            }
            self.current = self
                .received
                .blocking_recv()
                .ok_or_else(|| io::Error::other("the upload was interrupted"))?;
        }
        Ok(0)
    }
}
