//! What people and programs are shown: the records that `-o json` prints, that REST answers with, and that the pages of
//! the dashboard are made of. Each is defined once, here. A record is made from a row of the API and does nothing.

mod advice;
mod amounts;
mod audit;
pub mod backup;
mod cluster;
mod endpoint;
mod event;
mod explain;
mod file;
mod framework;
mod history;
mod image;
mod network;
mod new_task;
mod node;
pub mod problem;
mod reason;
mod role;
pub mod run;
mod scaling;
mod setting;
mod task;
pub mod text;
mod usage;
mod volume;
mod what_if;

pub use advice::advice;
pub use amounts::Amounts;
pub use audit::{AuditFault, AuditLine, audit_hash, verify_audit};
pub use cluster::{AgentCounts, Master, Pool, Status};
pub use endpoint::{Endpoint, TaskEndpoint};
pub use event::Event;
pub use explain::{Cause, Explanation};
pub use file::{File, shown};
pub use framework::{Framework, Offer, Wanted};
pub use history::{Happening, History, HistoryEntry, Repeats};
pub use image::Image;
pub use network::{
    NamedNetwork, NetworkAgent, NetworkCheck, NetworkDetails, NetworkProblem, NetworkRule, NetworkTask,
};
pub use new_task::{Launched, LaunchedTask, NewFile, NewTask};
pub use node::{Agent, Drain, Window};
pub use reason::{meaning, outcome};
pub use role::{Limits, Role, RoleAmounts};
pub use scaling::{Machine, Scaling};
pub use setting::{ClusterSetting, EDGE_ENCRYPTED_KEY};
pub use task::{CheckResult, Executor, PublishedPort, Task};
pub use usage::{NodeUsage, TaskUsage, Usage};
pub use volume::{Loss, Reservation, Volume, VolumeUser, affected};
pub use what_if::{Changed, Placement, Prediction, Stopped};

fn optional(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
