//! What happens to services, for the event stream.

use std::sync::Arc;

use proffer_deployments::{InstanceId, Notice, State, TaskId};
use proffer_marathon::Service;
use proffer_types::Reason;

/// A change that the current [`View`](crate::View) already includes.
#[derive(Clone, Debug)]
pub enum Event {
    /// A task has a new state.
    Task { about: About, task: TaskId, state: State, reason: Reason, message: String, ports: Vec<u16> },
    /// An instance has a new state.
    Instance { about: About, state: State },
    /// The combined result of an instance's health checks has changed.
    Health { about: About, healthy: Option<bool> },
    /// The health check at `index` has failed again.
    CheckFailed { about: About, task: TaskId, index: usize },
    /// A deployment has moved on, or a service is gone.
    Notice(Notice),
    /// An event of the REST API, for readers who may see all of `roles`.
    Api { name: &'static str, roles: Vec<String>, body: serde_json::Value },
}

/// The instance that an event concerns.
#[derive(Clone, Debug)]
pub struct About {
    pub instance: InstanceId,
    /// Its configuration, or else the last known one of its service.
    pub service: Option<Arc<Service>>,
    /// The agent's id, as text.
    pub agent: String,
    /// The agent's address.
    pub host: String,
}
