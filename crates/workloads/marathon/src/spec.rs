//! One view of apps and pods.

use serde::{Deserialize, Serialize};

use crate::common::named;
use crate::labels::{ParsedLabels, Settings};
use crate::{
    App, Backoff, Constraint, Decimal, KillSelection, Labels, NetworkMode, PathId, Pod, Protocol, Secrets,
    UnreachableStrategy, UpgradeStrategy,
};

/// The definition of a service. Stored as `{"app": …}` or `{"pod": …}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(clippy::large_enum_variant, reason = "most services are apps, and a tree shares them behind an Arc")]
pub enum Spec {
    /// One container per instance.
    App(App),
    /// A group of containers per instance.
    Pod(Pod),
}

/// What one instance needs, rounded up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Thousandths of a CPU.
    pub milli_cpus: u64,
    /// Memory.
    pub mem_bytes: u64,
    /// Disk space.
    pub disk_bytes: u64,
    /// Thousandths of a GPU.
    pub milli_gpus: u64,
}

impl From<crate::ContainerResources> for Resources {
    fn from(amounts: crate::ContainerResources) -> Self {
        Self::new(amounts.cpus, amounts.mem, amounts.disk, amounts.gpus)
    }
}

impl Resources {
    /// From CPUs, MiB and whole GPUs.
    pub fn new(cpus: Decimal, mem: Decimal, disk: Decimal, gpus: u32) -> Self {
        Self {
            milli_cpus: cpus.to_milli(),
            mem_bytes: mem.mib_to_bytes(),
            disk_bytes: disk.mib_to_bytes(),
            milli_gpus: u64::from(gpus) * 1_000,
        }
    }
}

/// A port of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port<'a> {
    /// Whether it takes a host port. Only in a named network can it do without.
    pub published: bool,
    /// The host port that it requires; 0 for any.
    pub host_port: u16,
    /// On a bridge, the port in the container. 0 means the number of the host port.
    pub container_port: u16,
    /// The port on the edge proxy; 0 for none, as in pods.
    pub service_port: u16,
    /// Its name.
    pub name: Option<&'a str>,
    /// TCP, UDP or both.
    pub protocol: Protocol,
    /// Its labels.
    pub labels: &'a Labels,
    /// The index of its container in a pod; 0 in an app.
    pub container: usize,
}

/// The deployment settings in a service's labels. All are off by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeployPolicy {
    /// A deployment fails after this long without progress.
    pub progress_deadline_ms: Option<u64>,
    /// A failed deployment is rolled back.
    pub auto_revert: bool,
    /// How many new instances start before a deployment waits for promotion.
    pub canary: u32,
    /// How long a new instance must be healthy before it counts.
    pub min_healthy_ms: u64,
    /// All new instances start, and the deployment waits for promotion before any old one stops.
    pub blue_green: bool,
}

impl DeployPolicy {
    /// Whether an upgrade waits for promotion.
    pub fn needs_promotion(self) -> bool {
        self.canary > 0 || self.blue_green
    }
}

/// A duration such as `1m30s`, or a number of seconds. At most a year.
pub fn duration_ms(text: &str) -> Option<u64> {
    let ms = match text.parse::<Decimal>() {
        Ok(seconds) => seconds.to_milli(),
        Err(_) => u64::try_from(text.parse::<jiff::SignedDuration>().ok()?.as_millis()).ok()?,
    };
    (ms <= 365 * 86_400_000).then_some(ms)
}

/// Evaluates the first expression for an app and the second for a pod.
macro_rules! either {
    ($spec:expr, $it:ident => $both:expr) => {
        either!($spec, $it => $both, $both)
    };
    ($spec:expr, $it:ident => $app:expr, $pod:expr) => {
        match $spec {
            Spec::App($it) => $app,
            Spec::Pod($it) => $pod,
        }
    };
}

impl Spec {
    /// The app, if this is one.
    pub fn as_app(&self) -> Option<&App> {
        if let Self::App(app) = self { Some(app) } else { None }
    }

    /// The pod, if this is one.
    pub fn as_pod(&self) -> Option<&Pod> {
        if let Self::Pod(pod) = self { Some(pod) } else { None }
    }

    /// The canonical JSON, without a version.
    pub fn to_json(&self) -> serde_json::Value {
        either!(self, it => serde_json::to_value(it)).expect("all keys are strings")
    }

    /// The service's path.
    pub fn id(&self) -> &PathId {
        either!(self, it => &it.id)
    }

    /// How many instances to keep running.
    pub fn instances(&self) -> u32 {
        either!(self, it => it.instances, it.scaling.instances)
    }

    /// Changes the number of instances.
    pub fn set_instances(&mut self, instances: u32) {
        either!(self, it => it.instances = instances, it.scaling.instances = instances);
    }

    /// What one instance needs. For a pod, the sum of its containers, each rounded up.
    pub fn resources(&self) -> Resources {
        match self {
            Self::App(app) => Resources::new(app.cpus, app.mem, app.disk, app.gpus),
            Self::Pod(pod) => pod.containers.iter().fold(Resources::default(), |sum, container| {
                let one = Resources::from(container.resources);
                Resources {
                    milli_cpus: sum.milli_cpus.saturating_add(one.milli_cpus),
                    mem_bytes: sum.mem_bytes.saturating_add(one.mem_bytes),
                    disk_bytes: sum.disk_bytes.saturating_add(one.disk_bytes),
                    milli_gpus: sum.milli_gpus.saturating_add(one.milli_gpus),
                }
            }),
        }
    }

    /// Whether instances have a network namespace of their own, on the bridge or in a named network.
    pub fn is_bridge(&self) -> bool {
        either!(self, it => &it.networks).iter().any(|network| network.mode != NetworkMode::Host)
    }

    /// The name of the named network that instances join.
    pub fn network(&self) -> Option<&str> {
        named(either!(self, it => &it.networks))
    }

    /// The ports in the order of `PORT0`, `PORT1` and `portIndex`. For a pod, container by container.
    pub fn ports(&self) -> Vec<Port<'_>> {
        either!(self, it => it.ports())
    }

    /// Where it may run.
    pub fn constraints(&self) -> &[Constraint] {
        either!(self, it => &it.constraints, &it.scheduling.placement.constraints)
    }

    /// The role whose resources it uses. Never empty in a tree.
    pub fn role(&self) -> &str {
        either!(self, it => &it.role)
    }

    pub(crate) fn set_role(&mut self, role: String) {
        either!(self, it => it.role = role);
    }

    /// The `acceptedResourceRoles` as written. Empty means unreserved resources and those of its own role.
    pub fn accepted_roles(&self) -> &[String] {
        either!(self, it => it.accepted_resource_roles.as_deref().unwrap_or_default(), &it.scheduling.placement.accepted_resource_roles)
    }

    /// Whether it may use resources reserved for `role`, or unreserved ones if `role` is `*`.
    pub fn accepts(&self, role: &str) -> bool {
        Self::role_accepts(self.role(), self.accepted_roles(), role)
    }

    /// The rule of [`accepts`](Self::accepts) for any workload: the `listed` roles, or else `*` and its `own`.
    pub fn role_accepts(own: &str, listed: &[String], role: &str) -> bool {
        match listed {
            [] => role == "*" || role == own,
            roles => roles.iter().any(|accepted| accepted == role),
        }
    }

    /// The bounds of a rolling deployment.
    pub fn upgrade_strategy(&self) -> UpgradeStrategy {
        either!(self, it => it.upgrade_strategy, it.scheduling.upgrade)
    }

    /// The launch delay after failures.
    pub fn backoff(&self) -> Backoff {
        either!(self, it => Backoff { backoff: it.backoff_seconds, backoff_factor: it.backoff_factor, max_launch_delay: it.max_launch_delay_seconds }, it.scheduling.backoff)
    }

    /// When instances on unreachable agents are replaced.
    pub fn unreachable_strategy(&self) -> UnreachableStrategy {
        either!(self, it => it.unreachable_strategy, it.scheduling.unreachable_strategy)
    }

    /// Which instances stop first.
    pub fn kill_selection(&self) -> KillSelection {
        either!(self, it => it.kill_selection, it.scheduling.kill_selection)
    }

    /// Whether any container has a health check.
    pub fn has_health_checks(&self) -> bool {
        either!(self, it => !it.health_checks.is_empty(), it.containers.iter().any(|c| c.health_check.is_some()))
    }

    /// Whether deployments wait for a readiness check. Pods have none.
    pub fn has_readiness_checks(&self) -> bool {
        self.as_app().is_some_and(|app| !app.readiness_checks.is_empty())
    }

    /// Its own dependencies, without those of its groups. Pods have none.
    pub fn dependencies(&self) -> &[PathId] {
        self.as_app().map_or(&[], |app| &app.dependencies)
    }

    /// The service's labels.
    pub fn labels(&self) -> &ParsedLabels {
        either!(self, it => &it.labels)
    }

    /// The settings in its labels.
    pub fn settings(&self) -> &Settings {
        self.labels().settings()
    }

    /// The secrets that it declares.
    pub fn secrets(&self) -> &Secrets {
        either!(self, it => &it.secrets)
    }

    /// The deployment settings in its labels. A pinned service gets no additional instances.
    pub fn policy(&self) -> DeployPolicy {
        let policy = self.settings().deploy;
        if self.is_pinned() { DeployPolicy { canary: 0, blue_green: false, ..policy } } else { policy }
    }

    /// Whether instances of `old` must be replaced to become instances of `new`.
    ///
    /// No task can notice the number of instances, the upgrade strategy, the kill selection, the backoff, the
    /// dependencies or the unreachable strategy. Each of the [`labels`](crate::labels) has its own rule.
    pub fn needs_restart(old: &Spec, new: &Spec) -> bool {
        match (old, new) {
            _ if old.labels().restarting().ne(new.labels().restarting()) => true,
            (Self::App(old), Self::App(new)) => {
                *old != App {
                    instances: old.instances,
                    upgrade_strategy: old.upgrade_strategy,
                    kill_selection: old.kill_selection,
                    backoff_seconds: old.backoff_seconds,
                    backoff_factor: old.backoff_factor,
                    max_launch_delay_seconds: old.max_launch_delay_seconds,
                    dependencies: old.dependencies.clone(),
                    unreachable_strategy: old.unreachable_strategy,
                    labels: old.labels.clone(),
                    ..new.clone()
                }
            }
            (Self::Pod(old), Self::Pod(new)) => {
                let placement = new.scheduling.placement.clone();
                let scheduling = crate::Scheduling { placement, ..old.scheduling };
                *old != Pod { scaling: old.scaling, scheduling, labels: old.labels.clone(), ..new.clone() }
            }
            _ => true,
        }
    }
}

impl Backoff {
    /// The delay after `failures` failures in a row, in milliseconds.
    pub fn delay_ms(&self, failures: u32) -> u64 {
        // Nanoseconds keep the rounding of each step far below a millisecond.
        let most = self.max_launch_delay.mul_floor(1_000_000_000);
        let mut delay = if failures == 0 { 0 } else { self.backoff.mul_floor(1_000_000_000) };
        for _ in 1..failures.min(10_000) {
            if delay >= most {
                break;
            }
            delay = self.backoff_factor.mul_floor(delay);
        }
        delay.min(most) / 1_000_000
    }
}

impl App {
    /// See [`Spec::ports`].
    pub fn ports(&self) -> Vec<Port<'_>> {
        let defined = self.port_definitions.iter().flatten().map(|port| Port {
            published: true,
            host_port: if self.require_ports { port.port } else { 0 },
            container_port: 0,
            service_port: port.port,
            name: port.name.as_deref(),
            protocol: port.protocol,
            labels: &port.labels,
            container: 0,
        });
        let mapped = self.port_mappings().iter().map(|port| Port {
            published: port.host_port.is_some() || named(&self.networks).is_none(),
            host_port: port.host_port.unwrap_or(0),
            container_port: port.container_port,
            service_port: port.service_port,
            name: port.name.as_deref(),
            protocol: port.protocol,
            labels: &port.labels,
            container: 0,
        });
        defined.chain(mapped).collect()
    }
}

impl Pod {
    /// See [`Spec::ports`].
    pub fn ports(&self) -> Vec<Port<'_>> {
        let mut ports = Vec::new();
        for (container, definition) in self.containers.iter().enumerate() {
            ports.extend(definition.endpoints.iter().map(|endpoint| {
                Port {
                    published: endpoint.host_port.is_some() || named(&self.networks).is_none(),
                    host_port: endpoint.host_port.unwrap_or(0),
                    container_port: endpoint.container_port.unwrap_or(0),
                    service_port: 0,
                    name: Some(&endpoint.name),
                    protocol: (endpoint.protocol.iter().flat_map(|names| names.split(',')))
                        .map(
                            |name| {
                                if name.eq_ignore_ascii_case("udp") { Protocol::Udp } else { Protocol::Tcp }
                            },
                        )
                        .reduce(|a, b| if a == b { a } else { Protocol::Both })
                        .unwrap_or_default(),
                    labels: &endpoint.labels,
                    container,
                }
            }));
        }
        ports
    }
}

impl From<App> for Spec {
    fn from(app: App) -> Self {
        Self::App(app)
    }
}

impl From<Pod> for Spec {
    fn from(pod: Pod) -> Self {
        Self::Pod(pod)
    }
}
