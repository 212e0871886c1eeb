//! The jobs that `proffer-services` has agents run on backup repositories.

use std::time::Duration;

use proffer_wire::backups::v1::backup_service_client::BackupServiceClient;
use proffer_wire::backups::v1::{
    GetBackupKeysRequest, GetBackupKeysResponse, Outcome, RunBackupJobRequest, RunBackupJobResponse,
};
use tokio::time::timeout;

use crate::admin::{AdminClient, Error};
use crate::interactive::{error, unavailable};

/// An agent reports its progress every second.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// # Errors
/// There is no leader, or the cluster is not secured.
pub async fn keys(client: &AdminClient, repositories: Vec<String>) -> Result<GetBackupKeysResponse, Error> {
    let request = GetBackupKeysRequest { repositories };
    let call = async |channel| BackupServiceClient::new(channel).get_backup_keys(request.clone()).await;
    client.ask_any("read the keys of backups", call).await
}

/// Runs a job, and passes each response to `each`. Dropping the future cancels the job.
///
/// # Errors
/// The agent cannot be reached, or the connection was lost. The job's own failure is in its outcome.
pub async fn run(
    client: &AdminClient,
    request: &RunBackupJobRequest,
    mut each: impl FnMut(RunBackupJobResponse),
) -> Result<Outcome, Error> {
    const WHAT: &str = "run a backup job";
    let call = async |channel| BackupServiceClient::new(channel).run_backup_job(request.clone()).await;
    let mut responses = client.ask_for(WHAT, client.deadline(), call).await?;
    loop {
        let next = timeout(SILENCE_MAX, responses.message()).await.unwrap_or(Ok(None));
        let next = next.map_err(|status| error(WHAT, &status))?;
        let mut response =
            next.ok_or_else(|| unavailable(WHAT, "the agent has stopped responding".into()))?;
        let outcome = response.outcome.take();
        each(response);
        if let Some(outcome) = outcome {
            return Ok(outcome);
        }
    }
}
