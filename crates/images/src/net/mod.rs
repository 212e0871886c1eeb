//! Registries over the network.

mod connect;
mod credentials;
mod download;
mod http;
mod reach;
mod registry;

pub(crate) use connect::{Connector, HostNetwork};
pub(crate) use download::download;
pub(crate) use http::{Answer, Ask, Client, PACE_BYTES, PACE_SILENCES, origin};
pub(crate) use reach::Reach;
pub(crate) use registry::Registry;

#[cfg(test)]
pub(crate) use connect::{Eventually, Network};
