//! From values to generated messages. Nothing here can fail.

mod access;
mod admin;
pub(crate) mod agents;
mod calls;
pub(crate) mod commands;
mod conditions;
pub(crate) mod container;
pub(crate) mod demand;
pub(crate) mod discovery;
mod encryption;
mod events;
mod executors;
mod frameworks;
mod networks;
mod offers;
mod options;
mod preemption;
mod providers;
pub(crate) mod records;
mod resources;
mod roles;
pub(crate) mod snapshot;
mod store;
mod tasks;
pub(crate) mod volumes;

use bytes::Bytes;
use proffer_types::{ClusterId, Epoch};

use crate::common::v1 as pb;

pub use admin::*;
pub use agents::{
    agent_message, agent_order, agent_report, data_chunk, data_request, master_message, repeated_launch,
};
pub use calls::{
    accept, acknowledge, call_header, decline, kill, reconcile, revive, send_message, shutdown_executor,
    subscribe, suppress, teardown, update_framework,
};
pub use commands::entry;
pub use demand::set_demand;
pub use discovery::{endpoint, endpoint_record};
pub use events::{
    SnapshotTask, accept_response, agent_unavailability, error, executor_ended, failure, heartbeat, message,
    offer, rescind, shape, snapshot, snapshot_end, snapshot_task, subscribed, update,
};
pub use executors::{executor_event, executor_subscribe, executor_updates};
pub use frameworks::framework_info;
pub use offers::offer_id;
pub use resources::resources;
pub use roles::{quota, role_change};
pub use snapshot::segment;
pub use store::{put_state, state_entry};
pub use tasks::{host_access, membership, status, task_launch, task_spec, task_state, unknown_status};
pub use volumes::{claim_order, move_step};

/// A leadership.
pub fn epoch(epoch: Epoch) -> pb::Epoch {
    pb::Epoch { generation: epoch.generation.into(), term: epoch.term }
}

pub(crate) fn sixteen(number: u128) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

pub(crate) fn cluster_id(cluster: ClusterId) -> Bytes {
    Bytes::copy_from_slice(&cluster.0)
}

/// An IP address as text; empty for none.
fn ip_address(address: Option<std::net::IpAddr>) -> String {
    address.map(|address| address.to_string()).unwrap_or_default()
}
