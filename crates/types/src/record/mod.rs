//! The daemons' own records. They may change in every release, unlike the SDK's frozen types of the same names.
//!
//! A new setting or fact is a field here. [`crate::legacy`] converts between the two.

mod backlog;
mod grant;
mod network_options;
mod options;
mod spec;
mod status;
mod task;

pub use backlog::Backlog;
pub use grant::{Grant, GrantExpression, Rights};
pub use network_options::{DEFAULT_SEGMENT, LoopbackPort, NetworkOptions};
pub use options::{HOST_GATEWAY, MountOptions, RunOptions, is_subpath};
pub use spec::{ExecutorSpec, Lifetime, TaskSpec};
pub(crate) use status::DEVICES_BYTES_MAX;
pub use status::{Observed, Payload, Status};
pub(crate) use task::status_accessors;
pub use task::{AgentStatus, Assignment, LaunchOrder, Link, Task};
