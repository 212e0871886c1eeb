//! What a task runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::RunOptions;
use crate::container::{Burst, Check, Container, HealthCheck, Network, Probe, UserNamespace};
use crate::discovery::{Discovery, Traffic};
use crate::host_access::HostAccess;
use crate::legacy::Spelling;
use crate::limits::{KILL_GRACE_MS, SPEC_BYTES_MAX};
use crate::network::Membership;
use crate::{ExecutorId, Resources, features, level};

/// What to run, and with which resources. [`crate::TaskSpec`] documents the fields that it has too.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TaskSpec {
    pub argv: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub user: String,
    pub resources: Resources,
    pub kill_grace_ms: u64,
    pub pids_max: u64,
    pub needs: Vec<String>,
    pub labels: BTreeMap<String, String>,
    pub discovery: Discovery,
    pub container: Container,
    pub burst: Burst,
    pub health: Option<HealthCheck>,
    pub readiness: Option<Check>,
    pub max_completion_ms: u64,
    pub executor: Option<ExecutorSpec>,
    pub data: Vec<u8>,
    pub more_health: Vec<HealthCheck>,
    pub report_checks: Vec<Check>,
    /// Its named network. Set it with [`Self::join_network`].
    pub membership: Option<Membership>,
    /// Its shared devices, capabilities and privileges. Set them with [`Self::set_host_access`].
    pub host_access: HostAccess,
    pub traffic: Traffic,
    pub lifetime: Lifetime,
    pub options: RunOptions,
    pub spelling: Spelling,
}

/// A framework's own executor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExecutorSpec {
    pub id: ExecutorId,
    pub spec: Arc<TaskSpec>,
}

/// An empty command with the default settings.
/// Whether a task is meant to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lifetime {
    Unknown = 0,
    /// Room can be held for others where it runs.
    Job = 1,
    /// Its room is kept for its successor.
    Service = 2,
}

impl From<i32> for Lifetime {
    fn from(number: i32) -> Self {
        [Self::Job, Self::Service].into_iter().find(|it| *it as i32 == number).unwrap_or(Self::Unknown)
    }
}

impl Default for TaskSpec {
    fn default() -> Self {
        Self {
            argv: Vec::new(),
            env: BTreeMap::new(),
            user: String::new(),
            resources: Resources::default(),
            kill_grace_ms: KILL_GRACE_MS,
            pids_max: 0,
            needs: Vec::new(),
            labels: BTreeMap::new(),
            discovery: Discovery::default(),
            container: Container::default(),
            burst: Burst::default(),
            health: None,
            readiness: None,
            max_completion_ms: 0,
            executor: None,
            data: Vec::new(),
            more_health: Vec::new(),
            report_checks: Vec::new(),
            membership: None,
            host_access: HostAccess::default(),
            traffic: Traffic::default(),
            lifetime: Lifetime::Unknown,
            options: RunOptions::default(),
            spelling: Spelling::default(),
        }
    }
}

impl TaskSpec {
    /// Replaces the shared devices, capabilities and privileges. An elevated task has the node's user ids.
    pub fn set_host_access(&mut self, access: &HostAccess) {
        self.host_access = access.clone();
        self.spelling.forget_host_access();
        if access.is_elevated() {
            self.container.users = UserNamespace::Host;
        }
        self.set_need(features::HOST_ACCESS, *access != HostAccess::default());
    }

    /// Puts the task into a named network. Its ports are published as in a bridge network.
    pub fn join_network(&mut self, membership: &Membership) {
        self.membership = Some(membership.clone());
        self.spelling.forget_membership();
        self.container.network = Network::Bridge;
        self.set_need(features::NAMED_NETWORKS, true);
    }

    /// Masters that do not know a setting would ignore it, but they refuse a need that no agent has.
    fn set_need(&mut self, feature: &str, is_needed: bool) {
        self.needs.retain(|need| need != feature);
        if is_needed {
            self.needs.push(feature.to_owned());
            self.needs.sort();
        }
    }

    pub(crate) fn has_need(&self, feature: &str) -> bool {
        self.needs.iter().any(|need| need == feature)
    }

    /// How long it can run, including the grace period of its kill.
    pub fn time_limit_ms(&self) -> Option<u64> {
        (self.max_completion_ms > 0).then(|| self.max_completion_ms.saturating_add(self.kill_grace_ms))
    }

    /// The lowest level of a log that may have it.
    pub fn level(&self) -> u32 {
        let executor = self.executor.as_ref().map_or(level::FIRST, |executor| executor.spec.level());
        let own = match &self.container {
            _ if self.options.are_of_0_6() => level::V0_6,
            _ if self.lifetime != Lifetime::Unknown => level::V0_5,
            _ if self.traffic != Traffic::default() || self.options != RunOptions::default() => level::V0_5,
            _ if self.has_need(features::NAMED_NETWORKS) || self.has_need(features::HOST_ACCESS) => {
                level::V0_4
            }
            container if container.has_v0_3_settings() || self.has_group() => level::V0_3,
            _ if !self.discovery.is_empty() || self.resources.is_dynamic() => level::V0_3,
            _ if self.has_passive_checks() || self.has_https_checks() => level::V0_3,
            // By its needs, because the log has always been able to store such paths and resources.
            _ if self.needs.iter().any(|need| need == features::MOUNTS || need == features::REVOCABLE) => {
                level::V0_3
            }
            _ if self.is_mesos_executor() => level::V0_3,
            _ if self.has_large_files() => level::LARGE_FILES,
            _ if self.has_new_checks() => level::VOLUMES,
            container if container.has_volume_settings() => level::VOLUMES,
            container if container.has_image_settings() => level::IMAGES,
            _ => level::FIRST,
        };
        own.max(executor)
    }

    /// Whether it is an executor that speaks Mesos's API. Such an executor needs no resources of its own.
    pub fn is_mesos_executor(&self) -> bool {
        self.has_need(features::MESOS_EXECUTOR)
    }

    /// Whether a Mesos executor runs it. Such a task needs no memory of its own, and may have more data.
    pub fn has_mesos_executor(&self) -> bool {
        self.executor.as_ref().is_some_and(|executor| executor.spec.is_mesos_executor())
    }

    /// Whether its user names a group too.
    fn has_group(&self) -> bool {
        self.user.contains(':')
    }

    /// Whether masters below [`level::LARGE_FILES`] would find it too large for its files or data.
    fn has_large_files(&self) -> bool {
        self.opaque_bytes() > 0 && self.encoded_bytes() - self.container.file_bytes() > SPEC_BYTES_MAX as u64
    }

    /// Its health checks.
    pub fn health_checks(&self) -> impl Iterator<Item = &HealthCheck> {
        self.health.iter().chain(&self.more_health)
    }

    /// Whether it has several health checks, or codes that are a success.
    fn has_new_checks(&self) -> bool {
        !self.more_health.is_empty() || self.probes().any(|probe| matches!(probe, Probe::Codes { .. }))
    }

    fn probes(&self) -> impl Iterator<Item = &Probe> {
        let health = self.health_checks().map(|health| &health.check);
        health.chain(&self.readiness).chain(&self.report_checks).map(|check| &check.probe)
    }

    /// Whether it has a health check that never kills, or a check that only reports.
    fn has_passive_checks(&self) -> bool {
        !self.report_checks.is_empty() || self.health_checks().any(|health| health.failures == 0)
    }

    fn has_https_checks(&self) -> bool {
        self.probes().any(|probe| match probe {
            Probe::Codes { of, .. } => matches!(**of, Probe::Https { .. }),
            other => matches!(other, Probe::Https { .. }),
        })
    }

    /// What a scheduler looks for in an agent's row, which lacks `images` while the agent cannot mount one.
    pub fn placement_needs(&self) -> impl Iterator<Item = &'static str> + use<> {
        // Every agent with `volumes` knows the other settings that `images` covers.
        let own = if self.container.image.is_empty() { features::VOLUMES } else { features::IMAGES };
        let all = self.implied_needs().map(|need| if need == features::IMAGES { own } else { need });
        std::collections::BTreeSet::from_iter(all).into_iter()
    }

    /// The features that an agent needs for the fields that this spec uses.
    pub fn implied_needs(&self) -> impl Iterator<Item = &'static str> + use<> {
        let checked = self.probes().next().is_some();
        [
            (self.container != Container::default() || self.burst != Burst::default(), features::CONTAINMENT),
            (self.container.has_image_settings(), features::IMAGES),
            (!self.container.downloads.is_empty(), features::DOWNLOADS),
            (!self.container.volumes.is_empty(), features::VOLUMES),
            (self.container.no_init, features::NO_INIT),
            (!self.container.secret_env.is_empty(), features::SECRET_ENV),
            (self.container.has_free_mounts(), features::MOUNTS),
            (self.container.shm_bytes > 0, features::SHM_SIZE),
            (!self.container.dual_ports.is_empty(), features::DUAL_PORTS),
            (self.container.pull_secret.is_some(), features::PULL_SECRET),
            (self.container.group_network, features::GROUP_NETWORK),
            (self.membership.is_some(), features::NAMED_NETWORKS),
            (self.host_access != HostAccess::default(), features::HOST_ACCESS),
            (!self.container.group_volumes.is_empty(), features::GROUP_VOLUMES),
            (!self.container.persistent.is_empty(), features::PERSISTENT_VOLUMES),
            (self.has_passive_checks(), features::CHECK_RESULTS),
            (self.has_https_checks(), features::HTTPS_CHECKS),
            (self.has_group(), features::USER_GROUP),
            (self.resources.has_revocable(), features::REVOCABLE),
            (checked, features::CHECKS),
            (self.has_new_checks(), features::MORE_CHECKS),
            (self.max_completion_ms > 0, features::MAX_COMPLETION),
            (self.executor.is_some(), features::EXECUTOR),
            (self.options.are_required(), features::RUN_OPTIONS),
            (self.options.are_of_0_6(), features::DOCKER_DEFAULTS),
        ]
        .into_iter()
        .filter_map(|(used, feature)| used.then_some(feature))
        .chain(features::of_architecture(&self.options.architecture))
    }
}
