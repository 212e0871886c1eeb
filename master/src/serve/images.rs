//! Has an agent read an image's configuration for a role.

use proffer_types::event::DataAction;
use proffer_types::{Action, Object, Role, Sight};
use proffer_wire::admin::v1 as pb;
use proffer_wire::agent::v1::data_chunk::Answer;
use proffer_wire::agent::v1::data_request::Ask;
use proffer_wire::status;
use tonic::Status;

use super::relay::{self, Relay};

pub(super) async fn inspect(
    relay: &Relay,
    sight: Sight,
    request: pb::InspectImageRequest,
) -> Result<pb::InspectImageResponse, Status> {
    let role = Role::new(&request.role).map_err(|why| Status::invalid_argument(format!("role: {why}")))?;
    // The agent uses the role's registry credentials.
    let object = Object::Role { role: &role, own: true, user: None };
    sight.check(Action::Launch, object).map_err(|denied| status::denied(&denied))?;
    let target = relay::agent(request.agent_id)?;
    let link = relay.open(sight, target, DataAction::ReadImages, Ask::InspectImage(request)).await?;
    let pick = |answer| if let Answer::InspectImage(image) = answer { Some(image) } else { None };
    relay::answer(link, pick).await
}
