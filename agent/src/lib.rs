//! The agent: one per node, between the masters and the node's containers.
//!
//! It refuses to decide what runs (masters and frameworks do) and to clone (supervisors do). What it must remember is
//! in [`core`], which has no clock, no files and no sockets; everything else is the shell around that.

mod advertise;
mod backups;
mod batching;
pub mod check;
mod cloud;
pub mod config;
pub mod core;
mod data;
mod delayed_kills;
pub mod detect;
mod devices;
pub mod discovery;
pub mod dns;
pub mod driver;
mod effects;
mod executors;
mod firewall;
mod history;
pub mod keys;
mod low_disk;
pub mod make;
pub mod mesos;
mod metrics;
mod networks;
mod oversubscribe;
mod probe;
mod public;
mod pushed;
pub mod recover;
pub mod serve;
mod session;
pub mod start;
pub mod volumes;

pub use effects::Error;
pub use proffer_containerizer::thaw_process;
pub use session::compact;
