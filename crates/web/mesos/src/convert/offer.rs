//! Offers.

use proffer_mesos_wire::v1;
use proffer_mesos_wire::v1::capability::Type as Capability;
use proffer_queries::seen::Seen;
use proffer_types::resources::ScalarKind;
use proffer_types::{AgentInfo, Offer};

use super::framework::Profile;
use super::resources::{self, Format};
use super::{ids, ms_to_nanos};

/// Clients read an agent's IP address from the URL in its offers. Nothing listens on this port.
const AGENT_PORT: i32 = 5051;

/// How a framework's capabilities want resources of an offer or task in `role`.
pub(crate) fn format<'a>(
    info: &v1::FrameworkInfo,
    role: &'a proffer_types::Role,
    seen: &'a Seen,
) -> Format<'a> {
    let role = info.has(Capability::MultiRole).then_some(role);
    Format { role, refined: info.has(Capability::ReservationRefinement), seen: Some(seen) }
}

/// `None` if Mesos would not make the offer to this framework.
pub(crate) fn to_mesos(
    offer: &Offer,
    agent: &AgentInfo,
    (framework_id, profile): (&str, &Profile),
    seen: &Seen,
) -> Option<v1::Offer> {
    let (info, cell) = (&profile.info, ids::cell(seen));
    if agent.resources.scalar(ScalarKind::Gpus) > 0 && !info.has(Capability::GpuResources) {
        return None;
    }
    let format = format(info, &offer.role, seen);
    let understood = offer.resources.filter(|attribution| {
        attribution.parts().is_none_or(|parts| {
            (!parts.shared || info.has(Capability::SharedResources))
                && (parts.reservation.len() < 2 || format.refined)
        })
    });
    let resources = resources::to_mesos(&understood, format);
    if resources.is_empty() || !profile.constraints.allows(&offer.role, agent, &resources) {
        return None;
    }
    let executors =
        seen.whole().into_iter().flat_map(|state| state.executors_on(offer.framework, offer.agent));
    let executors = executors.filter(|executor| !executor.is_terminal() && executor.kill.is_none());
    let (hostname, ip) = (Some(agent.hostname.clone()), agent.address.map(|ip| ip.to_string()));
    Some(v1::Offer {
        id: offer.id.text(cell).into(),
        framework_id: framework_id.into(),
        agent_id: offer.agent.text(cell).into(),
        hostname: agent.hostname.clone(),
        resources,
        executor_ids: executors.map(|executor| executor.task_id.as_str().into()).collect(),
        attributes: resources::attributes(agent),
        url: Some(v1::Url {
            scheme: "http".into(),
            address: v1::Address { hostname, ip, port: AGENT_PORT },
            path: None,
        }),
        unavailability: offer.unavailability.map(|window| v1::Unavailability {
            start: ms_to_nanos(window.begins_wall_ms),
            duration: window.length_ms.map(ms_to_nanos),
        }),
        allocation_info: format.role.map(|role| v1::AllocationInfo { role: Some(role.to_string()) }),
    })
}
