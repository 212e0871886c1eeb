//! The requests and responses of `/proffer/v1/packages`.

use std::collections::BTreeMap;

use crate::Package;
pub use proffer_marathon::status::Status;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Installs a package.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Install {
    /// The installation's name; by default the package's.
    pub name: Option<String>,
    /// The role above the installation's own; by default `services`.
    pub role: Option<String>,
    /// The named network that its pods join, or `host`. By default the nodes' network, or over kept volumes the earlier one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// The package's files.
    pub package: Package,
    /// The options that differ from the defaults. Over kept volumes, they are merged over the earlier ones.
    #[serde(default)]
    pub options: Value,
    /// Whether to drop the earlier options.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace_options: bool,
}

/// Upgrades a package or changes its options.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Update {
    /// The files of the new version.
    pub package: Option<Package>,
    /// Merged over the options that were given earlier.
    pub options: Value,
    /// Whether to drop the options that were given earlier.
    pub replace_options: bool,
}

/// How much is left of an installation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum State {
    /// All of it.
    #[default]
    Installed,
    /// Tasks, reservations or volumes are being removed.
    Uninstalling,
    /// Only volumes that were kept.
    Uninstalled,
}

/// An installation in a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The installation's name.
    pub name: String,
    /// The package's name.
    pub package: String,
    /// The version that all pods are to run.
    pub version: String,
    /// The role of its tasks and volumes.
    pub role: String,
    /// How much is left of it.
    pub state: State,
    /// As for services.
    pub status: Status,
    /// Whether nothing remains to be done.
    pub settled: bool,
    /// Whether no pod can lead until a person has restored a volume or accepted a loss.
    pub needs_decision: bool,
    /// The pods that should run.
    pub instances: u32,
    /// The pods that run.
    pub running: u32,
    /// The pods that are ready.
    pub healthy: u32,
    /// The CPUs of all pods, in thousandths.
    pub cpus_milli: u64,
    /// The memory of all pods.
    pub mem_bytes: u64,
    /// The size of all pods' volumes.
    pub disk_bytes: u64,
    /// What it waits for.
    pub waiting: Option<String>,
    /// Each pod whose disk or volume is full, with the cause and the remedy.
    pub cannot_write: Vec<String>,
    /// By agent id, what is lost with its tasks there.
    pub drain_loses: BTreeMap<String, Vec<String>>,
    /// The URL of its own web interface.
    pub ui: Option<String>,
    /// The number of the release that all pods are to run.
    pub revision: u32,
    /// When a user last changed it, in milliseconds since 1970.
    pub changed_ms: u64,
}

/// Everything about an installation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Detail {
    /// Its row in a list.
    #[serde(flatten)]
    pub summary: Summary,
    /// The id of the framework that has its tasks.
    pub framework: String,
    /// Its pods, in the order of the phases.
    pub pods: Vec<Pod>,
    /// Where it is reached.
    pub endpoints: Vec<Endpoint>,
    /// What no pod uses any longer; during an uninstall, everything.
    pub left: Vec<Left>,
    /// The package's files.
    pub files: BTreeMap<String, String>,
    /// The options with their defaults. Null for callers who may only view.
    pub options: Value,
    /// What templates see, without `pod` and `secret`. Null for callers who may only view.
    pub context: Value,
    /// The generated passwords. Null for callers who may only view.
    pub secrets: Value,
    /// The options that the user gave. Null for callers who may only view.
    pub given: Value,
    /// The installations whose options name its pods.
    pub used_by: Vec<String>,
    /// What an uninstall loses although it keeps the volumes.
    pub uninstall_loses: Vec<String>,
    /// What its operator should know, or the author of the change that this is the response to.
    pub warnings: Vec<String>,
    /// Why the last update was undone.
    pub rolled_back: Option<String>,
}

/// What a pod's volume contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PodData {
    /// Every acknowledged write.
    Current,
    /// Its pod was absent while others could accept writes.
    Stale,
    /// It started empty, and has not caught up.
    New,
    /// Its pod is being removed.
    HandingOver,
    /// The volume is lost, missing or not adopted.
    Unavailable,
    /// It may be current or stale.
    #[serde(other)]
    Unknown,
}

/// A pod's state in one word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum PodState {
    /// It lacks an agent, resources or its volume.
    Placing,
    /// It waits for another pod.
    #[default]
    Pending,
    /// It is not ready yet.
    Starting,
    /// It serves.
    Ready,
    /// Its last task or hook has failed.
    Failing,
    /// Its agent is not connected.
    Unreachable,
    /// Its task is ending.
    Stopping,
    /// A user has stopped it, or not started it.
    Stopped,
    /// It is being removed.
    Removing,
}

/// A pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pod {
    /// `TYPE-INDEX`.
    pub name: String,
    /// Its type.
    #[serde(rename = "type")]
    pub kind: String,
    /// Its number among the pods of that type.
    pub index: u32,
    /// Its state.
    pub state: PodState,
    /// What it waits for.
    pub waiting: Option<String>,
    /// Whether no update is due for it.
    pub current: bool,
    /// Whether `lead` has succeeded in its task.
    pub leads: bool,
    /// Whether it takes requests. Unless it is a follower, it does so while it catches up.
    pub serves: bool,
    /// Its agent's id.
    pub agent: Option<String>,
    /// Its agent's host name.
    pub host: Option<String>,
    /// Where it is reached.
    pub address: Option<String>,
    /// Its ports by name.
    pub ports: BTreeMap<String, u16>,
    /// Its volume, as `ROLE/NAME`.
    pub volume: Option<String>,
    /// The id of its task.
    pub task: Option<String>,
    /// That task's state: `STARTING`, `RUNNING`, `KILLING` or `UNREACHABLE`.
    pub task_state: Option<String>,
    /// How many of its tasks have failed in a row.
    pub failures: u32,
    /// The id of the last one of those.
    pub last_task: Option<String>,
    /// How often in a row the pull of its next image has failed.
    pub pull_failures: u32,
    /// What its volume contains.
    pub data: Option<PodData>,
    /// The cause and the remedy, if its disk or volume is full.
    pub cannot_write: Option<String>,
}

/// A port of a pod that the package publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// Its name in the plan.
    pub name: String,
    /// The agent's address.
    pub address: String,
    /// The port on that address.
    pub port: u16,
    /// The pod's DNS name.
    pub dns: String,
    /// Whether the pod is ready.
    pub healthy: bool,
    /// The pod's name.
    pub pod: String,
    /// Set if the plan gives a scheme.
    pub url: Option<String>,
    /// The `HOST:PORT` at which tasks reach this port of whichever pod leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_vip: Option<String>,
    /// The `HOST:PORT` at which tasks reach this port of any ready pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vip: Option<String>,
}

/// Something that still exists in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Left {
    /// `task`, `reservation` or `volume`.
    pub kind: String,
    /// Its id or name.
    pub name: String,
    /// Its agent's host name.
    pub host: String,
    /// Why it is left.
    pub note: String,
}

/// What an install or an update would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Preview {
    /// The installation's name.
    pub name: String,
    /// The role of its tasks and volumes.
    pub role: String,
    /// Its pod types, in the order of the phases.
    pub pods: Vec<PodNeeds>,
    /// The CPUs of all pods, in thousandths.
    pub cpus_milli: u64,
    /// The memory of all pods.
    pub mem_bytes: u64,
    /// The size of all pods' volumes.
    pub disk_bytes: u64,
    /// Whether the cluster has room for the change now.
    pub fits: bool,
    /// Whether it fits only after tasks that borrow its role's guarantee have been preempted.
    pub preempts: bool,
    /// What each pod without room lacks.
    pub missing: Vec<String>,
    /// What an update changes.
    pub changes: Vec<Change>,
    /// The volumes that the change destroys.
    pub destroys: Vec<String>,
    /// What is lost with the tasks that the change stops. Clients ask for a confirmation.
    pub loses: Vec<String>,
    /// What its author should know.
    pub warnings: Vec<String>,
}

/// What each pod of a type uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodNeeds {
    /// The type.
    #[serde(rename = "type")]
    pub kind: String,
    /// How many are to run.
    pub count: u32,
    /// CPUs, in thousandths.
    pub cpus_milli: u64,
    /// Memory.
    pub mem_bytes: u64,
    /// Absent without GPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u64>,
    /// The size of its volume.
    pub disk_bytes: u64,
    /// How many ports.
    pub ports: u32,
    /// Empty for the node's files.
    pub image: String,
}

/// A difference in one pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Change {
    /// The pod's name.
    pub pod: String,
    /// `added`, `removed`, `argv`, `env`, `image`, `resources`, `settings` or the path of a file.
    pub part: String,
    /// The old text.
    pub before: String,
    /// The new text.
    pub after: String,
}
