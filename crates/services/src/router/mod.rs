//! The edge proxy: configures and controls HAProxy.
//!
//! The service daemon turns marathon-lb labels into [`Routes`], adds the addresses of instances, and sends the [`Table`]
//! to a *router* on each public agent. A router is an executor ([`run`]) that supervises the node's HAProxy and sends
//! back a [`Report`].

mod config;
mod executor;
mod haproxy;
mod labels;
mod message;
mod routes;
mod supervisor;
#[cfg(test)]
mod tests;

pub use executor::run;
pub use labels::Mode;
pub(crate) use labels::has_labels;
pub use message::{Generation, Report, Settings, Table};
pub use routes::{Claims, Route, Routes};
