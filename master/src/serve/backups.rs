//! Backups and restores of persistent volumes, which this master relays between an operator and the volume's agent.

use proffer_types::Sight;
use proffer_types::event::DataAction;
use proffer_wire::admin::v1 as pb;
use proffer_wire::agent::v1::DataChunk;
use proffer_wire::agent::v1::data_chunk::Answer;
use proffer_wire::agent::v1::data_request::Ask;
use proffer_wire::{InvalidField, Malformed, status};
use tonic::{Status, Streaming};

use super::relay::{self, Answers, Relay};
use crate::driver::Target;

fn target(name: &str, uid: u64) -> Result<Target, Status> {
    let name = name.parse().map_err(|why| {
        let field = InvalidField { path: "name".into(), reason: format!("{why}") };
        status::malformed(&Malformed::Invalid { fields: vec![field], more: 0 })
    })?;
    Ok(Target::Volume { name, uid })
}

pub(super) async fn back_up(
    relay: &Relay,
    sight: Sight,
    request: pb::BackupVolumeRequest,
) -> Result<Answers<pb::BackupVolumeResponse>, Status> {
    let target = target(&request.name, request.uid)?;
    let link = relay.open(sight, target, DataAction::BackupVolume, Ask::BackupVolume(request)).await?;
    let pick =
        |chunk: DataChunk| if let Answer::BackupVolume(piece) = chunk.answer? { Some(piece) } else { None };
    Ok(relay::show(link, pick))
}

pub(super) async fn restore(
    relay: &Relay,
    sight: Sight,
    mut inbound: Streaming<pb::RestoreVolumeRequest>,
) -> Result<pb::RestoreVolumeResponse, Status> {
    let first = relay::first(&mut inbound).await?;
    let target = target(&first.name, first.uid)?;
    // The agent reads the volume's name from the first message only, so later ones need no check.
    let mut link = relay.open(sight, target, DataAction::RestoreVolume, Ask::RestoreVolume(first)).await?;
    let end = Ask::RestoreVolume(pb::RestoreVolumeRequest::default());
    relay::pass_on(inbound, &mut link, Ask::RestoreVolume, Some(end));
    relay::answer(link, |answer| if let Answer::RestoreVolume(done) = answer { Some(done) } else { None })
        .await
}
