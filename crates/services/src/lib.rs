//! `proffer-services`: the framework that keeps services running. `proffer-deployments` makes its decisions; this crate
//! stores the desired state, feeds the planner with the cluster's events, and performs the plans.

mod acme;
mod active;
mod agents;
mod api;
mod autoscale;
mod backups;
pub mod config;
pub mod daemon;
mod digests;
mod edge;
mod event;
mod growth;
mod handle;
mod jobs;
mod launch;
mod metrics;
mod monitor;
mod observe;
mod offers;
mod packages;
mod pushed;
mod quota;
pub mod router;
#[cfg(test)]
mod simulated;
mod store;
pub mod task_spec;
mod tasks;
mod teardown;

pub use edge::{EdgeStatus, run_router};
pub use event::{About, Event};
pub use handle::{Error, Services, View};
pub use store::services::VERSIONS_MAX;

/// The wall time in milliseconds since 1970.
#[cfg(not(test))]
pub fn now_ms() -> u64 {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
pub use proffer_testkit::wall_ms as now_ms;
