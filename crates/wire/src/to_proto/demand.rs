//! What a framework wants to launch.

use proffer_types::Role;
use proffer_types::command::CallId;
use proffer_types::demand::{Demand, Purpose, QueueEntry, Shape};

use crate::common::v1 as pb;
use crate::scheduler::v1::{self as scheduler, SetDemandRequest};

/// A SetDemand.
pub fn set_demand(
    call: &CallId,
    role: &Role,
    stated: Option<&Demand>,
    queue: &[QueueEntry],
) -> SetDemandRequest {
    let entry = |entry: &QueueEntry| scheduler::QueueEntry {
        tag: entry.tag,
        demand: Some(demand(&entry.demand)),
        time_limit_ms: entry.time_limit_ms,
        purpose: match entry.purpose {
            Purpose::Replacement => scheduler::Purpose::Replacement,
            Purpose::Service => scheduler::Purpose::Service,
            _ => scheduler::Purpose::Unspecified,
        }
        .into(),
    };
    SetDemandRequest {
        call: Some(super::call_header(call)),
        role: role.to_string(),
        demand: stated.map(demand),
        queue: queue.iter().map(entry).collect(),
    }
}

pub(crate) fn demand(demand: &Demand) -> pb::Demand {
    let shape = |shape: &Shape| pb::Shape {
        resources: super::resources(&shape.resources),
        count: shape.count,
        constraints: shape.constraints.iter().map(ToString::to_string).collect(),
        ports: shape.ports,
        one_per_agent: shape.one_per_agent,
        agent_id: shape.agent.map_or(0, |agent| agent.0),
        avoid_agent_ids: shape.avoid.iter().map(|agent| agent.0).collect(),
    };
    pb::Demand { shapes: demand.shapes.iter().map(shape).collect(), gang: demand.gang }
}
