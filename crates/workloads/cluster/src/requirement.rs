//! What a task requires of an agent, other than resources and attributes.

use proffer_types::host_access::Consent;
use proffer_types::legacy;
use serde::{Deserialize, Serialize};

/// Stored as the feature that an agent publishes for it, which released daemons can read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub enum Requirement {
    Feature(String),
    Consent(Consent),
}

impl Requirement {
    pub fn feature(name: &str) -> Self {
        Self::Feature(name.to_owned())
    }
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Stored(String);

impl From<Stored> for Requirement {
    fn from(Stored(name): Stored) -> Self {
        legacy::agent::consent(&name).map_or(Self::Feature(name), Self::Consent)
    }
}

impl From<Requirement> for Stored {
    fn from(requirement: Requirement) -> Self {
        Self(match requirement {
            Requirement::Feature(name) => name,
            Requirement::Consent(consent) => legacy::agent::feature(&consent),
        })
    }
}
