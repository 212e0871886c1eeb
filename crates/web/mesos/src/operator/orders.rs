//! Operators' calls that change something. Each becomes one order of the admin service, so it is atomic.

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use proffer_mesos_wire::v1;
use proffer_mesos_wire::v1::master::call::{self, Type};
use proffer_mesos_wire::v1::master::{Call, weights};
use proffer_types::Resources;
use proffer_types::resources::ScalarKind;
use proffer_types::volume::Labels;
use proffer_wire::admin::v1 as pb;
use proffer_wire::operations::Rpc;
use proffer_wire::to_proto;

use super::calls::missing;
use super::{Asked, roles};
use crate::Failure;
use crate::convert::{ids, resources};

pub(super) const DRAIN: &str =
    "use the calls DRAIN_AGENT and REACTIVATE_AGENT, or `proffer agent drain` for a window";

/// Sends an order: `order!(asked, Rpc, method, Request { fields })`.
macro_rules! order {
    ($asked:expr, $rpc:ident, $method:ident, $request:ident { $($fields:tt)* }) => {{
        let _place = $asked.caller.admit(Rpc::$rpc)?;
        let request = pb::$request { call: Some(admin_call($asked).await?), $($fields)* };
        Box::pin($asked.admin().$method($asked.request(request))).await?;
    }};
}

pub(super) async fn serve(asked: &Asked, call: Call) -> Result<Response, Failure> {
    let kind = call.r#type();
    let body = || missing(&kind.as_str_name().to_ascii_lowercase());
    match kind {
        Type::Teardown => teardown(asked, &call.teardown.ok_or_else(body)?.framework_id.value).await?,
        Type::MarkAgentGone => {
            let agent_id = agent(asked, &call.mark_agent_gone.ok_or_else(body)?.agent_id).await?;
            order!(asked, RemoveAgent, remove_agent, RemoveAgentRequest { agent_id, with_tasks: true });
        }
        Type::DrainAgent => {
            let drain = call.drain_agent.ok_or_else(body)?;
            let (agent_id, remove) = (agent(asked, &drain.agent_id).await?, drain.mark_gone());
            let ms = |grace: call::Duration| {
                grace.seconds().saturating_mul(1_000).saturating_add((grace.nanos() / 1_000_000).into())
            };
            let grace_max_ms = drain.max_grace_period.map(|grace| u64::try_from(ms(grace)).unwrap_or(0));
            // Mesos kills the tasks at once.
            order!(
                asked,
                DrainAgent,
                drain_agent,
                DrainAgentRequest { agent_id, deadline_ms: 0, grace_max_ms, remove, window: None }
            );
        }
        Type::DeactivateAgent => {
            let agent_id = agent(asked, &call.deactivate_agent.ok_or_else(body)?.agent_id).await?;
            order!(asked, DeactivateAgent, deactivate_agent, DeactivateAgentRequest { agent_id });
        }
        Type::ReactivateAgent => {
            let agent_id = agent(asked, &call.reactivate_agent.ok_or_else(body)?.agent_id).await?;
            order!(
                asked,
                ReactivateAgent,
                reactivate_agent,
                ReactivateAgentRequest { agent_id, windows: false }
            );
        }
        Type::UpdateWeights => {
            let change = |weights::Weight { role, weight }| pb::RoleChange {
                role: role.unwrap_or_default(),
                weight: Some(weight),
                ..Default::default()
            };
            let roles = call.update_weights.ok_or_else(body)?.weight_infos.into_iter().map(change).collect();
            order!(asked, SetRoles, set_roles, SetRolesRequest { roles, force: false });
        }
        Type::UpdateQuota => {
            let update = call.update_quota.ok_or_else(body)?;
            let force = update.force();
            let roles =
                update.quota_configs.into_iter().map(roles::quota_change).collect::<Result<_, _>>()?;
            order!(asked, SetRoles, set_roles, SetRolesRequest { roles, force });
        }
        _ => return Box::pin(claim(asked, call)).await.map(|()| StatusCode::ACCEPTED.into_response()),
    }
    Ok(StatusCode::OK.into_response())
}

/// Reservations and volumes.
async fn claim(asked: &Asked, call: Call) -> Result<(), Failure> {
    let kind = call.r#type();
    let body = || missing(&kind.as_str_name().to_ascii_lowercase());
    match kind {
        Type::ReserveResources => {
            let given = call.reserve_resources.ok_or_else(body)?;
            if !given.source.is_empty() {
                return Err(asked
                    .unsupported("reserve_resources.source", "unreserve the resources, then reserve them"));
            }
            let (agent_id, (role, labels, reserved)) =
                (agent(asked, &given.agent_id).await?, reservation(asked, &given.resources)?);
            let resources = to_proto::resources(&reserved.unreserve().unwrap_or_default());
            order!(
                asked,
                AddReservation,
                add_reservation,
                AddReservationRequest { agent_id, role, resources, labels }
            );
        }
        Type::UnreserveResources => {
            let given = call.unreserve_resources.ok_or_else(body)?;
            let (agent_id, (role, labels, reserved)) =
                (agent(asked, &given.agent_id).await?, reservation(asked, &given.resources)?);
            let resources = to_proto::resources(&reserved.unreserve().unwrap_or_default());
            order!(
                asked,
                RemoveReservation,
                remove_reservation,
                RemoveReservationRequest { agent_id, role, resources, labels }
            );
        }
        Type::CreateVolumes => {
            let given = call.create_volumes.ok_or_else(body)?;
            let (agent_id, (resource, volume)) =
                (agent(asked, &given.agent_id).await?, volume(asked, &given.volumes)?);
            let (name, labels, size_bytes) = (volume.name.to_string(), volume.labels, bytes(resource)?);
            let disk = Some(
                resources::attribution(resource)
                    .map_err(Failure::invalid)?
                    .disk
                    .map(|disk| disk.id)
                    .unwrap_or_default(),
            );
            let (shared, restore) = (resource.shared.is_some(), false);
            order!(
                asked,
                CreateVolume,
                create_volume,
                CreateVolumeRequest { name, size_bytes, agent_id, shared, disk, labels, restore }
            );
        }
        Type::DestroyVolumes => {
            let given = call.destroy_volumes.ok_or_else(body)?;
            let (agent_id, name) =
                (agent(asked, &given.agent_id).await?, volume(asked, &given.volumes)?.1.name.to_string());
            order!(asked, DestroyVolume, destroy_volume, DestroyVolumeRequest { name, agent_id });
        }
        Type::GrowVolume => {
            let given = call.grow_volume.ok_or_else(body)?;
            let size_bytes = bytes(&given.volume)?.saturating_add(bytes(&given.addition)?);
            let name = volume(asked, &[given.volume])?.1.name.to_string();
            order!(asked, GrowVolume, grow_volume, GrowVolumeRequest { name, size_bytes });
        }
        other => {
            let advice = match other {
                Type::SetQuota | Type::RemoveQuota => "use UPDATE_QUOTA",
                _ if other.as_str_name().contains("MAINTENANCE") => DRAIN,
                _ => "docs/mesos.md lists the calls that are",
            };
            return Err(asked.unsupported(other.as_str_name(), advice));
        }
    }
    Ok(())
}

pub(super) async fn teardown(asked: &Asked, framework: &str) -> Result<(), Failure> {
    let framework_id = asked.framework(framework, 400).await?;
    order!(asked, TeardownFramework, teardown_framework, TeardownFrameworkRequest { framework_id });
    Ok(())
}

async fn admin_call(asked: &Asked) -> Result<pb::AdminCall, Failure> {
    let mut id = vec![0; 16];
    getrandom::fill(&mut id).map_err(|error| Failure::new(500, error.to_string()))?;
    Ok(pb::AdminCall { request_id: id.into(), cluster_time_ms: asked.seen().await?.time().0 })
}

async fn agent(asked: &Asked, id: &v1::Id) -> Result<u64, Failure> {
    let parsed = ids::agent(&id.value, ids::cell(&asked.seen().await?)).map(|agent| agent.0);
    parsed.ok_or_else(|| Failure::new(404, "there is no agent with this id: /slaves lists them"))
}

/// The role and labels of the one dynamic reservation that these resources have.
fn reservation(asked: &Asked, given: &[v1::Resource]) -> Result<(String, Labels, Resources), Failure> {
    if given.iter().any(|one| one.disk.as_ref().is_some_and(|disk| disk.persistence.is_some())) {
        return Err(Failure::invalid("resources has a persistent volume: destroy it first"));
    }
    let resources = resources::from_mesos(given).map_err(Failure::invalid)?;
    let mut keys = resources.entries().iter().map(|entry| &entry.attribution).map(|part| {
        let role = part.role().filter(|_| part.is_dynamic());
        role.map(|role| (role.to_string(), part.labels().cloned().unwrap_or_default()))
    });
    let invalid = || Failure::invalid("resources must have a dynamic reservation");
    let (role, labels) = keys.next().flatten().ok_or_else(invalid)?;
    if !keys.all(|key| key.is_some_and(|key| (&key.0, &key.1) == (&role, &labels))) {
        return Err(
            asked.unsupported("resources.reservations", "send one call for each role and set of labels")
        );
    }
    Ok((role, labels, resources))
}

fn bytes(given: &v1::Resource) -> Result<u64, Failure> {
    Ok(resources::quantities(given).map_err(Failure::invalid)?.scalar(ScalarKind::Disk))
}

/// The only resource of a list, and the volume that it is.
fn volume<'a>(
    asked: &Asked,
    given: &'a [v1::Resource],
) -> Result<(&'a v1::Resource, resources::Volume), Failure> {
    if given.len() > 1 {
        return Err(asked.unsupported("volumes", "send one call for each volume"));
    }
    let only = given.first().ok_or_else(|| missing("volumes"))?;
    Ok((only, resources::volume(only).map_err(Failure::invalid)?.ok_or_else(|| missing("disk.persistence"))?))
}
