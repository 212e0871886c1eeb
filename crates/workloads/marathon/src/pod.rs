//! Pods, in canonical form.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Artifact, Command, CommandCheck, Constraint, Decimal, Env, ExecutorResources, KillSelection, Labels,
    LinuxInfo, Network, NetworkMode, ParsedLabels, PathId, Persistent, PullConfig, ResourceLimits, Scheme,
    Secrets, UnreachableStrategy, UpgradeStrategy,
};

/// A service whose instances are groups of containers. `Deserialize` reads stored JSON and validates nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Pod {
    /// The pod's path.
    pub id: PathId,
    /// Metadata for tools, the edge proxy and deployments.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: ParsedLabels,
    /// The Unix user of containers that name none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Variables for all containers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: Env,
    /// At least one. They start and stop together, on one agent.
    pub containers: Vec<PodContainer>,
    /// The secrets that variables, volumes and `pullConfig` refer to.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: Secrets,
    /// The volumes that containers can mount.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<PodVolume>,
    /// Exactly one: the host's or a bridge.
    pub networks: Vec<Network>,
    /// The number of instances.
    pub scaling: Scaling,
    /// Placement, upgrades and failures.
    pub scheduling: Scheduling,
    /// Kept, without effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub executor_resources: Option<ExecutorResources>,
    /// The role whose resources it uses. Filled in when the pod enters a tree.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub role: String,
    /// Settings for containers that have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub linux_info: Option<LinuxInfo>,
    /// Never true in a valid definition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub legacy_shared_cgroups: Option<bool>,
}

impl Default for Pod {
    fn default() -> Self {
        Self {
            id: PathId::default(),
            labels: ParsedLabels::default(),
            user: None,
            environment: BTreeMap::new(),
            containers: Vec::new(),
            secrets: BTreeMap::new(),
            volumes: Vec::new(),
            networks: vec![Network { mode: NetworkMode::Host, ..Network::default() }],
            scaling: Scaling::default(),
            scheduling: Scheduling::default(),
            executor_resources: None,
            role: String::new(),
            linux_info: None,
            legacy_shared_cgroups: None,
        }
    }
}

/// How the number of instances is chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ScalingKind {
    /// By the definition.
    #[default]
    Fixed,
}

/// The number of a pod's instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Scaling {
    /// Always `fixed`.
    pub kind: ScalingKind,
    /// How many instances to keep running.
    pub instances: u32,
}

impl Default for Scaling {
    fn default() -> Self {
        Self { kind: ScalingKind::default(), instances: 1 }
    }
}

/// Placement, upgrades and failures of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Scheduling {
    /// The delay after failures.
    pub backoff: Backoff,
    /// The bounds of a rolling deployment.
    pub upgrade: UpgradeStrategy,
    /// Where it may run.
    pub placement: Placement,
    /// Which instances stop first.
    pub kill_selection: KillSelection,
    /// When instances on unreachable agents are replaced.
    pub unreachable_strategy: UnreachableStrategy,
}

/// The launch delay after failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backoff {
    /// Seconds after the first failure.
    pub backoff: Decimal,
    /// The growth with each further failure.
    pub backoff_factor: Decimal,
    /// The longest delay, in seconds.
    pub max_launch_delay: Decimal,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            backoff: Decimal::ONE,
            backoff_factor: Decimal::milli(1150),
            max_launch_delay: Decimal::whole(300),
        }
    }
}

/// Where a pod may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Placement {
    /// Rules about agents.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<Constraint>,
    /// The reservations it may use; `*` is unreserved resources.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accepted_resource_roles: Vec<String>,
}

/// A host directory, a secret file, a persistent volume or, with none of them, an empty directory that the containers share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodVolume {
    /// The name that mounts refer to.
    pub name: String,
    /// A directory on the agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// A key of the pod's `secrets`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Storage that outlives the tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent: Option<Persistent>,
}

/// One container of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodContainer {
    /// Unique in the pod, and part of the task id.
    pub name: String,
    /// The command; the image's if missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exec: Option<Exec>,
    /// What it requests.
    #[serde(default)]
    pub resources: ContainerResources,
    /// Limits above the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_limits: Option<ResourceLimits>,
    /// Its ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<Endpoint>,
    /// Its image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<Image>,
    /// Variables, which override the pod's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: Env,
    /// The Unix user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Its health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_check: Option<PodHealthCheck>,
    /// A check that is only reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<PodCheck>,
    /// Where the pod's volumes appear.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_mounts: Vec<VolumeMount>,
    /// Files to download.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<Artifact>,
    /// Metadata.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: ParsedLabels,
    /// How it stops.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lifecycle: Option<Lifecycle>,
    /// Whether it has a terminal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tty: Option<bool>,
    /// Seccomp and IPC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub linux_info: Option<LinuxInfo>,
}

/// The command of a pod container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Exec {
    /// A shell line replaces the image's entrypoint; `argv` follows it.
    pub command: Command,
    /// Whether `argv` replaces the entrypoint too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub override_entrypoint: Option<bool>,
}

/// The request of a pod container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerResources {
    /// CPUs.
    pub cpus: Decimal,
    /// Memory in MiB.
    pub mem: Decimal,
    /// Disk space in MiB.
    pub disk: Decimal,
    /// Whole GPUs.
    pub gpus: u32,
}

impl Default for ContainerResources {
    fn default() -> Self {
        Self { cpus: Decimal::ONE, mem: Decimal::whole(128), disk: Decimal::ZERO, gpus: 0 }
    }
}

/// A port of a pod container. Each endpoint has a host port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Endpoint {
    /// Unique in the pod.
    pub name: String,
    /// The port inside a bridge network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_port: Option<u16>,
    /// Missing or 0 means any port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_port: Option<u16>,
    /// `tcp`, `udp` or both. Any other name, such as `http`, is a protocol on top of TCP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub protocol: Vec<String>,
    /// Metadata, such as `VIP_0`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// Always empty in a valid definition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub network_names: Vec<String>,
}

/// The format of an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ImageKind {
    /// A Docker or OCI image.
    #[default]
    Docker,
}

/// The image of a pod container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    /// The format.
    #[serde(default)]
    pub kind: ImageKind,
    /// The image reference.
    pub id: String,
    /// Registry credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pull_config: Option<PullConfig>,
    /// Whether each launch resolves the tag again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub force_pull: Option<bool>,
    /// Kept, without effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
}

/// The target of an HTTP or TCP check in a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EndpointCheck {
    /// The name of one of the container's endpoints.
    pub endpoint: String,
    /// HTTP only; `/` if missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// HTTP only; plain HTTP if missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheme: Option<Scheme>,
}

/// A health check of a pod container. Exactly one of `http`, `tcp` and `exec` is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodHealthCheck {
    /// An HTTP request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<EndpointCheck>,
    /// A TCP connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tcp: Option<EndpointCheck>,
    /// A command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exec: Option<CommandCheck>,
    /// Failures are ignored for this long, or until the first success.
    pub grace_period_seconds: u32,
    /// The time between probes.
    pub interval_seconds: u32,
    /// The timeout of one probe.
    pub timeout_seconds: u32,
    /// The time before the first probe.
    pub delay_seconds: u32,
    /// Failures in a row that kill the instance; 0 means never.
    pub max_consecutive_failures: u32,
}

impl Default for PodHealthCheck {
    fn default() -> Self {
        Self {
            http: None,
            tcp: None,
            exec: None,
            grace_period_seconds: 300,
            interval_seconds: 60,
            timeout_seconds: 20,
            delay_seconds: 15,
            max_consecutive_failures: 3,
        }
    }
}

/// A check that is only reported. Exactly one of `http`, `tcp` and `exec` is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodCheck {
    /// An HTTP request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<EndpointCheck>,
    /// A TCP connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tcp: Option<EndpointCheck>,
    /// A command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exec: Option<CommandCheck>,
    /// The time between probes.
    pub interval_seconds: u32,
    /// The timeout of one probe.
    pub timeout_seconds: u32,
    /// The time before the first probe.
    pub delay_seconds: u32,
}

impl Default for PodCheck {
    fn default() -> Self {
        Self {
            http: None,
            tcp: None,
            exec: None,
            interval_seconds: 60,
            timeout_seconds: 20,
            delay_seconds: 15,
        }
    }
}

/// Where a pod's volume appears in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeMount {
    /// The volume's name.
    pub name: String,
    /// Absolute, or relative to the sandbox.
    pub mount_path: String,
    /// Writable if missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_only: Option<bool>,
}

/// How a pod container stops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Lifecycle {
    /// The time from SIGTERM to SIGKILL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kill_grace_period_seconds: Option<Decimal>,
}
