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
    /// The ports of the services outside it.
    pub taken_ports: BTreeSet<crate::FixedPort>,
    /// The caller may not publish further ports below 1024.
    pub denies_low_ports: bool,
    /// The rollouts up to this id have ended.
    pub ended_rollout: u64,
    /// `None` unless this release has deployed it.
    pub identity: Option<Identity>,
}

/// What tells a project's volumes and secrets from others of the same names. Like them, it outlives the project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    /// Its name before `_` and `.` were replaced.
    pub name: String,
    /// The secrets that it has stored.
    pub secrets: BTreeSet<String>,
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

/// A part of a project's deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Apps in Marathon's JSON.
    Deploy(Vec<Value>),
    /// A job in Metronome's JSON, which must succeed.
    Run(Value),
}

/// The deployment of a project with jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolloutRequest {
    /// Each must be complete before the next starts.
    pub steps: Vec<Step>,
    /// The apps whose health checks no job waits for.
    pub only_started: BTreeSet<PathId>,
    /// The indexes of the jobs that must follow a service to its host directory.
    pub unplaced: BTreeSet<usize>,
    /// The indexes of the jobs that may fail.
    pub optional: BTreeSet<usize>,
    /// The services that stop before a step, because it takes their volumes. Each has that step's index.
    pub suspend: BTreeMap<PathId, usize>,
    /// Those that are removed before it, because it takes their ports.
    pub remove: BTreeMap<PathId, usize>,
    /// Whether tags that have moved are deployed.
    pub pull: bool,
}

/// How far such a deployment is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// Increases with each rollout of a project.
    pub id: u64,
    /// Who has started it.
    pub author: String,
    /// The number of its steps.
    pub steps: usize,
    /// How many are complete. The last one is once its deployment has started.
    pub done: usize,
    /// What the steps with apps have changed, by index.
    pub changes: BTreeMap<usize, crate::status::Changed>,
    /// The job and the run of each other step that has started.
    pub runs: BTreeMap<usize, (String, String)>,
    /// What the daemon has said about its jobs.
    pub warnings: Vec<String>,
    /// Why it has ended early.
    pub error: Option<String>,
}

impl Rollout {
    /// Whether the daemon still works on it.
    pub fn is_active(&self) -> bool {
        self.error.is_none() && self.done < self.steps
    }
}

/// The parts of a project besides its services.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// The ids of its jobs.
    pub jobs: Vec<String>,
    /// The volumes that its services and jobs mount, with their role.
    pub volumes: BTreeSet<String>,
    /// The name of its network.
    pub network: Option<String>,
    /// Its published ports.
    pub ports: Vec<PortStatus>,
    /// Its newest deployment with jobs.
    pub rollout: Option<Rollout>,
}

/// Where a published port is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortStatus {
    /// The service's id.
    pub service: String,
    /// The port that the service listens on.
    pub container_port: u16,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// Its number on the edge proxy, or on the loopback.
    pub edge_port: u16,
    /// Whether it is on the loopback of the instances' nodes.
    pub loopback: bool,
    /// The addresses at which a proxy listens, or the host names of those nodes.
    pub addresses: Vec<String>,
    /// Whether a proxy has yet to report on it.
    pub pending: bool,
    /// Whether proxies run, and none of them can open it.
    pub refused: bool,
}

impl PortStatus {
    /// `80`, or `53/udp`.
    pub fn inside(&self) -> String {
        crate::FixedPort { number: self.container_port, udp: self.protocol == "udp" }.to_string()
    }

    /// Where it is reached, for people.
    pub fn outside(&self) -> String {
        let (port, addresses) = (self.edge_port, self.addresses.join(", "));
        match (self.loopback, addresses.is_empty()) {
            (true, true) => "not published until an instance runs".into(),
            (true, false) => format!("127.0.0.1:{port} on {addresses}"),
            (false, true) => format!("not published{}", if self.pending { " yet" } else { "" }),
            (false, false) => format!("port {port} of the edge proxy: {addresses}"),
        }
    }
}
