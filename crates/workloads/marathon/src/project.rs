//! What the CLI and the daemon exchange before a Compose project is deployed. Volume names are without the role.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::PathId;

/// What the cluster has of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    /// All volumes of its role.
    pub volumes: BTreeSet<String>,
    /// Release 0.4 named a volume after its service and path. These are in use under a project's names, which are the keys.
    pub adopted: BTreeMap<String, String>,
    /// The other such volumes, by the name that instance 0 would give them.
    pub legacy: BTreeMap<String, String>,
    /// The definitions of its services.
    pub deployed: BTreeMap<PathId, Value>,
    /// Those that have instances.
    pub running: BTreeSet<PathId>,
}

/// What an image declares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageFacts {
    /// The paths of its `VOLUME` instructions.
    pub volumes: Vec<String>,
    /// Docker's `Healthcheck` object, or null.
    pub health_check: Value,
    /// The highest resource limits on the agent that has read it.
    pub rlimits: BTreeMap<String, u64>,
}

/// A project's parts, and the volumes that they need.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageRequest {
    /// In Marathon's JSON.
    pub apps: Vec<Value>,
    /// In Metronome's JSON.
    pub jobs: Vec<Value>,
    /// Services of inactive profiles, which are left alone.
    pub inactive: BTreeSet<PathId>,
    /// The size in bytes of each volume, in case it has to be created.
    pub sizes: BTreeMap<String, u64>,
    /// New entries of [`Survey::adopted`].
    pub adopt: BTreeMap<String, String>,
}

/// What must happen before the project's parts are deployed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoragePlan {
    /// The volumes to create, each with the number of its agent.
    pub create: BTreeMap<String, u64>,
    /// The services to stop, because others take over their volumes.
    pub suspend: BTreeSet<PathId>,
}
