//! The Rust SDK for frameworks, executors and operators' tools. It uses nothing but the public gRPC protocol.
//!
//! - [`Scheduler`] connects a framework. It finds the leader and follows it when it changes, repeats calls whose answer
//!   was lost, and acknowledges task statuses once the framework has processed them.
//! - [`executor`] is for programs that run a framework's tasks on the nodes.
//! - [`AdminClient`] lists tasks, agents and frameworks, kills tasks, and reads output.
//! - [`api`] lets a framework serve an HTTP API through the masters, and clients call it.
//! - [`credentials`] tell masters who this is. With the variable `PROFFER_TOKEN` a program needs to do nothing.
//! - [`leader`] tells which master leads.
//! - [`core`] is the state machine behind [`Scheduler`], without clocks and sockets. Most programs do not need it.
//!
//! A framework that declines every offer:
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use proffer_client::{Event, Options, Scheduler};
//! use proffer_types::{FrameworkInfo, Role};
//!
//! let info = FrameworkInfo { name: "mine".into(), roles: vec![Role::star()], ..FrameworkInfo::default() };
//! let (handle, mut events) = Scheduler::connect(&["127.0.0.1:5050".into()], info, Options::default()).await?;
//! while let Event::Offers(offers) = events.next().await? {
//!     handle.decline(offers.iter().map(|offer| offer.id).collect(), None).await?;
//! }
//! # Ok(())
//! # }
//! ```

pub mod access;
mod addresses;
pub mod admin;
pub mod api;
#[doc(hidden)]
pub mod backup_jobs;
pub mod backups;
#[doc(hidden)]
pub mod blobs;
mod change;
pub mod channel;
mod convert;
pub mod core;
pub mod credentials;
#[doc(hidden)]
pub mod delegation;
mod driver;
pub mod errand;
pub mod events;
pub mod executor;
mod tags;
/// Why something is as it is.
pub mod explain {
    pub use proffer_wire::admin::v1::explain_request::Subject as ExplainSubject;
    pub use proffer_wire::admin::v1::{Cause, ExplainResponse as Explanation, TaskName};
}
mod extensible;
mod failure;
pub mod images;
#[doc(hidden)]
pub mod in_process;
pub mod interactive;
pub mod leader;
pub mod logs;
pub mod networks;
pub mod node;
#[doc(hidden)]
pub mod problems;
pub mod roles;
pub mod scaling;
pub mod scheduler;
pub mod sealed;
pub mod settings;
#[doc(hidden)]
pub mod sign_in;
mod store;
pub mod volumes;

/// The former name of [`interactive`].
#[deprecated(note = "renamed to `interactive`")]
pub mod hands {
    pub use crate::interactive::*;
}

pub use admin::AdminClient;
pub use core::{
    Accepted, CallError, Definitions, Ended, Event, Launch, Member, Offer, Operation, Part, Plan, Refused,
    RefusedKind, RefusedTask, Step, TaskView, Unavailability,
};
pub use events::EventReader;
pub use logs::{LogReader, LogRequest};
pub use proffer_types::claim::Conversion;
pub use proffer_types::constraint::Constraint;
pub use proffer_types::demand::{Demand, Purpose, QueueEntry, Shape};
pub use proffer_types::discovery::{Discovery, Endpoint, NamedPort, Vip};
pub use proffer_types::extensible::{ContainerOptions, Permission, TaskDefinition, TaskStatus};
pub use proffer_types::host_access::HostAccess;
pub use proffer_types::store::{Expect, StateEntry, StatePage, StateWrite};
pub use proffer_types::volume::{Labels, Mount, NewVolume, VolumeName};
pub use proffer_wire::messages::{LogChunk, LogStream};
pub use proffer_wire::operations::orders;
pub use proffer_wire::rows;
pub use scheduler::{Acknowledgement, ConnectError, EventStream, Handle, Identity, Options, Scheduler};
pub use store::{StateChanges, StateWatcher};
