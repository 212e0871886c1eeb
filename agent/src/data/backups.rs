//! Runs a backup job for as long as its connection lasts, and reports its progress.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use proffer_restic::Progress;
use proffer_types::ErrorReason;
use proffer_wire::agent::v1::DataRequest;
use proffer_wire::agent::v1::data_chunk::Answer;
use proffer_wire::agent::v1::data_request::Ask;
use proffer_wire::backups::v1::run_backup_job_request::Job;
use proffer_wire::backups::v1::{RunBackupJobRequest, RunBackupJobResponse};
use tokio::sync::mpsc;
use tonic::Streaming;

use super::{CHUNKS_QUEUED, Gone, Outbound, Refusal, next_ask};
use crate::backups::{self, Node};

const REPORT_PERIOD: Duration = Duration::from_secs(1);

/// Cancels the job when it is dropped.
struct Cancellation(Arc<Progress>);

impl Drop for Cancellation {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Ordering::Relaxed);
    }
}

pub(super) async fn run(
    node: Node,
    request: RunBackupJobRequest,
    outbound: &Outbound,
    requests: &mut Streaming<DataRequest>,
) -> Result<(), Gone> {
    let progress = Cancellation(Arc::default());
    let ((pieces, input), (results, mut responses)) = (mpsc::channel(CHUNKS_QUEUED), mpsc::channel(1));
    if let Err(error) = backups::start(node, request, Arc::clone(&progress.0), (input, results)) {
        return outbound
            .refuse(Refusal::new(ErrorReason::IoError, format!("cannot start a thread: {error}")))
            .await;
    }
    let listen = async {
        while let Some(Ask::BackupJob(RunBackupJobRequest { job: Some(Job::SaveState(piece)), .. })) =
            next_ask(requests).await
        {
            // The job's outcome says why it reads no more.
            _ = pieces.send(piece.data).await;
        }
    };
    let report = async {
        loop {
            let response = match tokio::time::timeout(REPORT_PERIOD, responses.recv()).await {
                Ok(response) => response.ok_or(Gone)?,
                Err(_) => RunBackupJobResponse::default(),
            };
            let [done_bytes, total_bytes] =
                [&progress.0.done_bytes, &progress.0.total_bytes].map(|it| it.load(Ordering::Relaxed));
            let is_last = response.outcome.is_some();
            let response = RunBackupJobResponse { done_bytes, total_bytes, ..response };
            outbound.answer(Answer::BackupJob(response), is_last).await?;
            if is_last {
                return Ok(());
            }
        }
    };
    tokio::select! {
        reported = report => reported,
        () = listen => Err(Gone),
    }
}
