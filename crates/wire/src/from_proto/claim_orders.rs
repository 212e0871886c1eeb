//! Operators' requests about volumes and reservations. The broker checks sizes and labels, as it does for frameworks.

use proffer_types::call::Call;
use proffer_types::claim::ClaimOrder;
use proffer_types::volume::{NewVolume, VolumeName};
use proffer_types::{AgentId, Resources, Role};

use super::admin::admin_id;
use super::resources::{Attributions, resources};
use super::{id, role};
use crate::admin::v1 as pb;
use crate::common::v1 as common;
use crate::malformed::{Malformed, Path, Problems, parse};

const ROOT: Path<'static> = Path::Root;

/// An operator creates a volume.
pub fn create_volume(request: pb::CreateVolumeRequest) -> Result<Call, Malformed> {
    let pb::CreateVolumeRequest { call, name, size_bytes: bytes, agent_id, shared, disk, labels, restore } =
        request;
    claim(call, |problems| {
        let volume = NewVolume { name: volume(&name, problems)?, bytes, shared, labels };
        Some(ClaimOrder::Create { volume, agent: agent(agent_id), disk, restore })
    })
}

/// An operator grows a volume.
pub fn grow_volume(request: pb::GrowVolumeRequest) -> Result<Call, Malformed> {
    let pb::GrowVolumeRequest { call, name, size_bytes: bytes } = request;
    claim(call, |problems| Some(ClaimOrder::Grow { name: volume(&name, problems)?, bytes }))
}

/// An operator adopts a volume.
pub fn adopt_volume(request: pb::AdoptVolumeRequest) -> Result<Call, Malformed> {
    let pb::AdoptVolumeRequest { call, name, agent_id } = request;
    claim(call, |problems| Some(ClaimOrder::Adopt { name: volume(&name, problems)?, agent: agent(agent_id) }))
}

/// An operator takes a step of moving a volume.
pub fn move_volume(request: pb::MoveVolumeRequest) -> Result<Call, Malformed> {
    let pb::MoveVolumeRequest { call, name, step } = request;
    claim(call, |problems| {
        Some(ClaimOrder::Move {
            name: volume(&name, problems)?,
            step: super::volumes::move_step(step, &ROOT, problems)?,
        })
    })
}

/// An operator destroys a volume.
pub fn destroy_volume(request: pb::DestroyVolumeRequest) -> Result<Call, Malformed> {
    let pb::DestroyVolumeRequest { call, name, agent_id } = request;
    claim(call, |problems| {
        Some(ClaimOrder::Destroy { name: volume(&name, problems)?, agent: agent(agent_id) })
    })
}

/// An operator reserves resources.
pub fn add_reservation(request: pb::AddReservationRequest) -> Result<Call, Malformed> {
    let pb::AddReservationRequest { call, agent_id, role, resources, labels } = request;
    claim(call, |problems| {
        let (agent, role, resources) = reserved(agent_id, &role, resources, problems)?;
        Some(ClaimOrder::Reserve { agent, role, resources, labels })
    })
}

/// An operator unreserves resources.
pub fn remove_reservation(request: pb::RemoveReservationRequest) -> Result<Call, Malformed> {
    let pb::RemoveReservationRequest { call, agent_id, role, resources, labels } = request;
    claim(call, |problems| {
        let (agent, role, resources) = reserved(agent_id, &role, resources, problems)?;
        Some(ClaimOrder::Unreserve { agent, role, resources, labels })
    })
}

/// The `name` of a request.
pub fn named_volume(name: &str) -> Result<VolumeName, Malformed> {
    parse(|problems| volume(name, problems))
}

/// The `role` by which a list is filtered; empty for all.
pub fn role_filter(given: &str) -> Result<Option<Role>, Malformed> {
    parse(
        |problems| {
            if given.is_empty() { Some(None) } else { role(given, ROOT.field("role"), problems).map(Some) }
        },
    )
}

/// The amounts of a reservation's record.
pub fn reserved_amounts(list: Vec<common::Resource>) -> Result<Resources, Malformed> {
    parse(|problems| resources(list, &ROOT, "resources", Attributions::Allowed, problems))
}

fn claim(
    call: Option<pb::AdminCall>,
    order: impl FnOnce(&mut Problems) -> Option<ClaimOrder>,
) -> Result<Call, Malformed> {
    parse(|problems| {
        let (call, order) = (admin_id(call, problems), order(problems));
        Some(Call::Claim { call: call?, order: order? })
    })
}

fn volume(name: &str, problems: &mut Problems) -> Option<VolumeName> {
    name.parse().map_or_else(|error| problems.invalid(ROOT.field("name"), error), Some)
}

fn agent(number: u64) -> Option<AgentId> {
    (number > 0).then_some(AgentId(number))
}

fn reserved(
    agent: u64,
    name: &str,
    amounts: Vec<common::Resource>,
    problems: &mut Problems,
) -> Option<(AgentId, Role, Resources)> {
    let agent = id(agent, ROOT.field("agent_id"), problems);
    let role = role(name, ROOT.field("role"), problems);
    let amounts = resources(amounts, &ROOT, "resources", Attributions::Allowed, problems);
    Some((AgentId(agent?), role?, amounts?))
}
