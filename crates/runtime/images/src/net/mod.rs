//! Registries over the network.

mod connect;
mod credentials;
mod download;
mod helper;
mod http;
mod location;
mod proxy;
mod reach;
mod registry;
mod retry;
mod tls;

pub(crate) use connect::{Connector, HostNetwork};
pub(crate) use credentials::{CredentialsFile, Grant};
pub(crate) use download::download;
pub(crate) use http::{Answer, Ask, Client, PACE_BYTES, PACE_SILENCES, origin};
pub(crate) use proxy::Proxies;
pub use reach::set_metadata_addresses;
pub(crate) use reach::{Reach, metadata_addresses};
pub(crate) use registry::{Head, Registry};
pub(crate) use retry::{Backoff, is_temporary};
pub(crate) use tls::CERTIFICATE_REMEDY;

#[cfg(test)]
pub(crate) use connect::{Eventually, Network};
