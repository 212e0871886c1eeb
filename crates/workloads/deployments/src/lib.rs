//! Decides what to start and stop so that services reach their targets. No I/O, clock or randomness.
//!
//! [`Desired`] is what users asked for, and is stored. [`Actual`] is what the masters report, and is rebuilt after a
//! failover. [`plan`] compares the two, and [`place`] matches the missing instances with offers. No action is
//! remembered: what remains to be done is computed again at every event.

mod actual;
mod assess;
mod autoscale;
mod changes;
mod conflicts;
mod deployment;
mod desired;
mod directories;
mod display;
mod drain;
mod exits;
mod explain;
mod host_names;
mod ids;
mod instance;
mod mounts;
mod order;
mod per_agent;
mod pinned;
mod place;
mod plan;
pub mod project;
mod queue;
mod rebalance;
mod reserve;
mod resident;
mod resize;
mod rolling;
mod shared_networks;
mod sharing;
mod shortfall;
mod spread;
mod stored;
mod teardown;
#[cfg(test)]
mod tests;
mod unmet;
mod victims;
mod volumes;

pub use actual::Actual;
pub use autoscale::{Autoscaler, Resize, Sample};
pub use changes::{DEPLOYMENTS_MAX, Refusal, Request};
pub use deployment::{Action, Change, Deployment, Ended, Notice, Step, StepAction};
pub use desired::Desired;
pub use display::{progress, status, summary};
pub use explain::{explain, overlap};
pub use ids::{InstanceId, TaskId};
pub use instance::{Failure, Instance, Report, Route, Stop, Task};
pub use mounts::Group;
pub use place::{Launch, Offer, TaskLaunch, place, ports_in_order};
pub use plan::{Plan, Want, plan};
use proffer_cluster::{Agent, AgentId, Pools, Storage, Volume, VolumeState};
pub use proffer_types::TaskState as State;
pub use queue::{OfferStats, Queued, Rejection, Unused, queue};
pub use reserve::Binding;
pub use resident::{Obstacle, volumes};
pub use sharing::Sharing;
pub use shortfall::can_ever_fit;
pub use unmet::requests;
pub use volumes::{Chore, Owner};

/// The role for which the resources of public agents are reserved.
const PUBLIC_ROLE: &str = "slave_public";

/// The role in which a service runs on public agents. The masters count it towards the limit of the service's own.
pub fn public_role(spec: &proffer_marathon::Spec) -> String {
    format!("{PUBLIC_ROLE}/{}", spec.role())
}
