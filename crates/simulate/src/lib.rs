//! A simulated cluster for testing schedulers: the real masters and the real agent state machine on one Tokio runtime.
//! The replicated log, the hosts with their tasks, and the connections are simulated, with faults from a seed.
//!
//! `proffer-testkit` runs it in virtual time, and the program `proffer-simulate` serves it on TCP ports.

mod agent;
mod cluster;
mod faults;
mod findings;
mod host;
mod links;
mod log;
mod program;
mod rng;
mod state;

pub use cluster::{Cluster, Node, Settings};
pub use faults::{Chaos, Fault};
pub use findings::{Finding, Kind, OfferWatch, leftovers};
pub use program::Program;
pub use rng::Rng;
pub use state::{Run, State};
