//! Backups in restic repositories: derives their passwords, and relays jobs from `proffer-services` to agents.

use proffer_types::access::SERVICES_ACCOUNT;
use proffer_types::event::Refused;
use proffer_types::{Action, AgentId, Object, Sight};
use proffer_wire::agent::v1::data_chunk::Answer;
use proffer_wire::agent::v1::data_request::Ask;
use proffer_wire::backups::v1 as pb;
use proffer_wire::backups::v1::backup_service_server::BackupService;
use proffer_wire::backups::v1::run_backup_job_request::Job;
use proffer_wire::status;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::access::refused;
use super::connection;
use super::relay::{self, Answers, Relay};
use crate::backup;
use crate::driver::Handle;
use crate::security::Keeper;

const PIECE_BYTES: usize = 64 << 10;

pub(crate) struct BackupJobs {
    pub(super) handle: Handle,
    pub(super) keeper: Keeper,
    pub(super) relay: Relay,
}

/// A job runs as root on an agent, and can send any volume anywhere.
fn authorize<T>(request: &Request<T>) -> Result<(), Status> {
    let caller = connection(request)?;
    let is_daemon = &*caller.caller().principal == SERVICES_ACCOUNT;
    caller.may(if is_daemon { Action::Launch } else { Action::ChangeMasters }, Object::Cluster)
}

fn not_secured() -> Status {
    let reason = "backups are encrypted with the recovery key, which only a secured cluster has: run `sudo proffer init` \
                  on one of its masters";
    status::refused(&Refused::NotNow { reason: reason.into() })
}

fn piece(data: bytes::Bytes) -> Ask {
    let job = Some(Job::SaveState(pb::SaveState { data, ..Default::default() }));
    Ask::BackupJob(pb::RunBackupJobRequest { job, ..Default::default() })
}

impl BackupJobs {
    /// The number of the key that encrypts the state, and its pieces. The agent never sees it unencrypted.
    async fn state(&self) -> Result<(u32, Answers<bytes::Bytes>), Status> {
        // The key must be the one that the saved state names.
        let _turn = self.keeper.hold_keys().await;
        let view = self.handle.view(Sight::master(), true, 0).await.map_err(|it| status::refused(&it))?;
        let registry = view.registry.whole().expect("a master sees everything").clone();
        let key = self.keeper.backup_key(&registry).await.map_err(refused)?.ok_or_else(not_secured)?;
        let (number, (sender, pieces)) = (key.number(), mpsc::channel(4));
        tokio::task::spawn_blocking(move || {
            backup::encode(&registry, view.epoch.term, Some(&key), |bytes| {
                bytes.chunks(PIECE_BYTES).all(|part| sender.blocking_send(Ok(bytes.slice_ref(part))).is_ok())
            });
        });
        Ok((number, ReceiverStream::new(pieces)))
    }
}

#[tonic::async_trait]
impl BackupService for BackupJobs {
    type RunBackupJobStream = Answers<pb::RunBackupJobResponse>;

    async fn get_backup_keys(
        &self,
        request: Request<pb::GetBackupKeysRequest>,
    ) -> Result<Response<pb::GetBackupKeysResponse>, Status> {
        authorize(&request)?;
        let _turn = self.keeper.hold_keys().await;
        let registry = self.handle.state().await.map_err(|it| status::refused(&it))?.registry;
        let key = self.keeper.backup_key(&registry).await.map_err(refused)?.ok_or_else(not_secured)?;
        let passwords = request.get_ref().repositories.iter().map(|name| key.backup_password(name)).collect();
        let series = registry.access().master_authority();
        Ok(Response::new(pb::GetBackupKeysResponse { key: key.number(), series, passwords }))
    }

    async fn run_backup_job(
        &self,
        request: Request<pb::RunBackupJobRequest>,
    ) -> Result<Response<Self::RunBackupJobStream>, Status> {
        authorize(&request)?;
        let (mut request, mut pieces) = (request.into_inner(), None);
        if let Some(Job::SaveState(save)) = &mut request.job {
            let (key, state) = self.state().await?;
            (save.key, pieces) = (key, Some(state));
        }
        let mut link = self.relay.open_own(AgentId(request.agent_id), Ask::BackupJob(request)).await?;
        if let Some(pieces) = pieces {
            relay::pass_on(pieces, &mut link, piece, Some(piece(bytes::Bytes::new())));
        }
        Ok(Response::new(relay::show(link, |chunk| match chunk.answer? {
            Answer::BackupJob(response) => Some(response),
            _ => None,
        })))
    }
}
