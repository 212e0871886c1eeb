//! Apps, in canonical form.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::resident::parts;
use crate::{
    Artifact, CommandCheck, Constraint, Decimal, Env, ExecutorResources, KillSelection, Labels, LinuxInfo,
    Network, NetworkMode, ParsedLabels, PathId, Persistent, Protocol, PullConfig, ResourceLimits, Scheme,
    Secrets, UnreachableStrategy, UpgradeStrategy,
};

/// A service whose instances are single containers. `Deserialize` reads stored JSON and validates nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct App {
    /// The app's path.
    pub id: PathId,
    /// A line for `/bin/sh -c`, which replaces the image's entrypoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cmd: Option<String>,
    /// An executable and its arguments, or arguments for the image's entrypoint.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// The Unix user: a name, `uid` or `uid:gid`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Environment variables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: Env,
    /// How many instances to keep running.
    pub instances: u32,
    /// CPUs per instance.
    pub cpus: Decimal,
    /// Memory per instance, in MiB.
    pub mem: Decimal,
    /// Disk space per instance, in MiB.
    pub disk: Decimal,
    /// Whole GPUs.
    pub gpus: u32,
    /// Limits above `cpus` and `mem`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_limits: Option<ResourceLimits>,
    /// Empty or `//cmd`, which mean the same.
    pub executor: String,
    /// Kept, without effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub executor_resources: Option<ExecutorResources>,
    /// The role whose resources it uses. Filled in when the app enters a tree.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub role: String,
    /// The reservations it may use; `*` is unreserved resources.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accepted_resource_roles: Option<Vec<String>>,
    /// Where it may run.
    #[serde(with = "crate::constraint::arrays", skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<Constraint>,
    /// Files to download.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fetch: Vec<Artifact>,
    /// The image, volumes and port mappings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<Container>,
    /// Exactly one: the host's or a bridge.
    pub networks: Vec<Network>,
    /// Ports on the host's network. `None` on a bridge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_definitions: Option<Vec<PortDefinition>>,
    /// Whether the numbers in `port_definitions` are also the host ports.
    pub require_ports: bool,
    /// An instance is healthy if all pass.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub health_checks: Vec<HealthCheck>,
    /// A check that is only reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// At most one. A deployment waits for it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub readiness_checks: Vec<ReadinessCheck>,
    /// Services and groups that are deployed first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<PathId>,
    /// The bounds of a rolling deployment.
    pub upgrade_strategy: UpgradeStrategy,
    /// Which instances stop first.
    pub kill_selection: KillSelection,
    /// When instances on unreachable agents are replaced.
    pub unreachable_strategy: UnreachableStrategy,
    /// The delay after the first failure.
    pub backoff_seconds: Decimal,
    /// The growth of the delay with each further failure.
    pub backoff_factor: Decimal,
    /// The longest delay.
    pub max_launch_delay_seconds: Decimal,
    /// The time from SIGTERM to SIGKILL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_kill_grace_period_seconds: Option<u32>,
    /// Metadata for tools, the edge proxy and deployments.
    pub labels: ParsedLabels,
    /// The secrets that `env`, volumes and `pullConfig` refer to.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: Secrets,
    /// Whether the container has a terminal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tty: Option<bool>,
}

impl Default for App {
    fn default() -> Self {
        Self {
            id: PathId::default(),
            cmd: None,
            args: Vec::new(),
            user: None,
            env: BTreeMap::new(),
            instances: 1,
            cpus: Decimal::ONE,
            mem: Decimal::whole(128),
            disk: Decimal::ZERO,
            gpus: 0,
            resource_limits: None,
            executor: String::new(),
            executor_resources: None,
            role: String::new(),
            accepted_resource_roles: None,
            constraints: Vec::new(),
            fetch: Vec::new(),
            container: None,
            networks: vec![Network { mode: NetworkMode::Host, ..Network::default() }],
            port_definitions: None,
            require_ports: false,
            health_checks: Vec::new(),
            check: None,
            readiness_checks: Vec::new(),
            dependencies: Vec::new(),
            upgrade_strategy: UpgradeStrategy::default(),
            kill_selection: KillSelection::default(),
            unreachable_strategy: UnreachableStrategy::default(),
            backoff_seconds: Decimal::ONE,
            backoff_factor: Decimal::milli(1150),
            max_launch_delay_seconds: Decimal::whole(300),
            task_kill_grace_period_seconds: None,
            labels: ParsedLabels::default(),
            secrets: BTreeMap::new(),
            tty: None,
        }
    }
}

impl App {
    /// The `container.docker` section.
    pub fn docker(&self) -> Option<&Docker> {
        self.container.as_ref()?.docker.as_ref()
    }

    /// The container's volumes.
    pub fn volumes(&self) -> &[Volume] {
        self.container.as_ref().map_or(&[], |container| &container.volumes)
    }

    /// The persistent volume that `volume` is, or that its `hostPath` names.
    pub fn claim<'a>(&'a self, volume: &'a Volume) -> Option<crate::Claim<'a>> {
        let is_named = |other: &&Volume| {
            let host = volume.host_path.as_deref().filter(|host| !host.starts_with('/'));
            host.is_some_and(|host| parts(host).eq(parts(&other.container_path)))
                && !other.container_path.starts_with('/')
        };
        let mut candidates = std::iter::once(volume)
            .chain(self.volumes().iter().take(crate::limits::VOLUMES).filter(is_named));
        candidates.find_map(|it| {
            Some(crate::Claim { path: &it.container_path, persistent: it.persistent.as_ref()? })
        })
    }

    /// The port mappings; empty on the host's network.
    pub fn port_mappings(&self) -> &[PortMapping] {
        self.container.as_ref().and_then(|container| container.port_mappings.as_deref()).unwrap_or_default()
    }
}

/// Marathon's container engine. Both run the same way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ContainerType {
    /// Docker.
    #[default]
    Docker,
    /// The Mesos containerizer.
    Mesos,
}

/// The container of an app.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Container {
    /// Marathon's engine.
    #[serde(rename = "type")]
    pub kind: ContainerType,
    /// The image and its options.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub docker: Option<Docker>,
    /// Host directories, secret files and persistent volumes.
    pub volumes: Vec<Volume>,
    /// Ports on a bridge. `None` on the host's network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_mappings: Option<Vec<PortMapping>>,
    /// Seccomp and IPC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub linux_info: Option<LinuxInfo>,
}

/// An image and its options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Docker {
    /// The image reference.
    pub image: String,
    /// Whether each launch resolves the tag again.
    #[serde(default)]
    pub force_pull_image: bool,
    /// Whether it is root on its node.
    #[serde(default)]
    pub privileged: bool,
    /// Flags of `docker run`. [`Docker::options`] parses them.
    #[serde(default)]
    pub parameters: Vec<Parameter>,
    /// Registry credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pull_config: Option<PullConfig>,
}

/// A flag of `docker run`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Parameter {
    /// The flag, without dashes.
    pub key: String,
    /// Its value.
    #[serde(default)]
    pub value: String,
}

/// Whether a volume is writable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    /// Read-only.
    #[default]
    Ro,
    /// Writable.
    Rw,
}

/// A host directory, a secret file or a persistent volume. Exactly one of `host_path`, `secret` and `persistent` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// Absolute, or relative to the sandbox.
    pub container_path: String,
    /// Absolute on the agent, or relative to the sandbox, where it may name a persistent volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_path: Option<String>,
    /// A key of the app's `secrets`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Storage that outlives the task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent: Option<Persistent>,
    /// Set for host directories and persistent volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
}

/// A port on the host's network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PortDefinition {
    /// The service port. With `requirePorts` it is also the host port, and 0 stays 0.
    pub port: u16,
    /// The name, for checks, DNS and `PORT_NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// TCP, UDP or both.
    pub protocol: Protocol,
    /// Metadata, such as `VIP_0`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
}

/// A host port that maps to a port of the container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PortMapping {
    /// 0 means the number of the host port.
    pub container_port: u16,
    /// Missing or 0 means any port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_port: Option<u16>,
    /// The port on the edge proxy.
    pub service_port: u16,
    /// The name, for checks, DNS and `PORT_NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// TCP, UDP or both.
    pub protocol: Protocol,
    /// Metadata, such as `VIP_0`.
    pub labels: Labels,
    /// Always empty in a valid definition.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub network_names: Vec<String>,
}

/// How a health check probes. The agent runs all kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum HealthProtocol {
    /// An HTTP request.
    #[default]
    Http,
    /// An HTTPS request.
    Https,
    /// A TCP connection.
    Tcp,
    /// A shell line in the container.
    Command,
    /// As `Http`.
    MesosHttp,
    /// As `Https`.
    MesosHttps,
    /// As `Tcp`.
    MesosTcp,
}

impl HealthProtocol {
    /// The scheme, if the check is an HTTP or HTTPS request.
    pub fn scheme(self) -> Option<Scheme> {
        match self {
            Self::Http | Self::MesosHttp => Some(Scheme::Http),
            Self::Https | Self::MesosHttps => Some(Scheme::Https),
            Self::Tcp | Self::MesosTcp | Self::Command => None,
        }
    }
}

/// The command of a `COMMAND` health check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShellCommand {
    /// A line for `/bin/sh -c`.
    pub value: String,
}

/// A health check of an app. Except for `COMMAND`, exactly one of `port` and `port_index` is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HealthCheck {
    /// The kind of probe.
    pub protocol: HealthProtocol,
    /// The path of an HTTP request; `/` if missing. It may lack the leading slash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// A port number in the container's network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// An index into the app's ports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_index: Option<u16>,
    /// The command of `COMMAND`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<ShellCommand>,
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
    /// Kept, without effect: informational responses are always skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_http1xx: Option<bool>,
    /// Only `IPv4` is valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip_protocol: Option<String>,
}

impl Default for HealthCheck {
    fn default() -> Self {
        Self {
            protocol: HealthProtocol::default(),
            path: None,
            port: None,
            port_index: None,
            command: None,
            grace_period_seconds: 300,
            interval_seconds: 60,
            timeout_seconds: 20,
            delay_seconds: 15,
            max_consecutive_failures: 3,
            ignore_http1xx: None,
            ip_protocol: None,
        }
    }
}

/// The target of an HTTP or TCP `check`. Exactly one of `port` and `port_index` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PortCheck {
    /// A port number in the container's network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// An index into the app's ports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_index: Option<u16>,
    /// HTTP only; `/` if missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// HTTP only; plain HTTP if missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheme: Option<Scheme>,
}

/// A check that is only reported. Exactly one of `http`, `tcp` and `exec` is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Check {
    /// An HTTP request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<PortCheck>,
    /// A TCP connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tcp: Option<PortCheck>,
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

impl Default for Check {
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

/// An HTTP request that must succeed once before a deployment continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReadinessCheck {
    /// The name in results.
    pub name: String,
    /// HTTP or HTTPS.
    pub protocol: Scheme,
    /// The request's path.
    pub path: String,
    /// The name of one of the app's ports.
    pub port_name: String,
    /// The time between probes.
    pub interval_seconds: u32,
    /// The timeout of one probe.
    pub timeout_seconds: u32,
    /// The status codes that mean ready.
    pub http_status_codes_for_ready: Vec<u16>,
    /// Kept, without effect: results have no response body.
    pub preserve_last_response: bool,
}

impl Default for ReadinessCheck {
    fn default() -> Self {
        Self {
            name: "readinessCheck".into(),
            protocol: Scheme::default(),
            path: "/".into(),
            port_name: "http-api".into(),
            interval_seconds: 30,
            timeout_seconds: 10,
            http_status_codes_for_ready: vec![200],
            preserve_last_response: false,
        }
    }
}
