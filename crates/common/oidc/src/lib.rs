//! The masters as an OpenID Connect client. This crate proves who somebody is, and decides nothing about their rights.

mod claims;
mod flows;
mod http;
mod issuer;

pub use claims::Claims;
pub use flows::{Client, CodeRequest, DeviceRequest, Polled, Proof};
pub use issuer::{Issuer, unverified_issuer};

/// Why nobody was identified. The text has no token, but may quote the provider.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The provider is down or set up wrongly. This says nothing about the person.
    #[error("{0}")]
    Provider(String),
    /// The provider or the verification has refused this person or token.
    #[error("{0}")]
    Refused(String),
}

/// An error with its causes.
fn describe(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    Vec::from_iter(chain.map(ToString::to_string)).join(": ")
}
