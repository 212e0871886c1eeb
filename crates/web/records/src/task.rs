//! Tasks and executors.

use proffer_types::ports::PortMapping;
use proffer_types::preemption::Reclaim;
use proffer_types::{CellTag, Reason};
use proffer_wire::rows::{ExecutorRow, TaskRow};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{Amounts, Endpoint, optional, text};

/// A task.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Task {
    pub task_id: String,
    pub framework_id: String,
    pub agent_id: String,
    pub launch_id: String,
    pub name: String,
    pub role: String,
    pub state: &'static str,
    pub reason: Option<&'static str>,
    pub source: &'static str,
    pub message: String,
    /// The role that needs its resources. Present with a preemption notice, and with the reason `preempted`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preempted_for: Option<String>,
    pub exit_code: Option<i32>,
    pub signal: Option<i32>,
    pub cpus: f64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    /// The node's ports that are allocated to it, as inclusive ranges.
    pub ports: Vec<[u64; 2]>,
    /// How those map to ports of its container. Empty unless it uses the bridge network.
    pub published_ports: Vec<PublishedPort>,
    /// Where its ports are reached, in the order of `PORT0`, `PORT1` and so on.
    pub endpoints: Vec<Endpoint>,
    pub memory_peak_bytes: Option<u64>,
    pub output_dropped_bytes: Option<u64>,
    pub healthy: Option<bool>,
    pub ready: Option<bool>,
    /// The result of each check that has had one. Absent if there is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<CheckResult>,
    pub group: Option<String>,
    pub group_size: Option<u32>,
    pub executor_id: Option<String>,
    pub terminal: bool,
    pub isolation: Option<String>,
    /// Its exclusive devices, each as `RESOURCE=NAME`; absent if it has none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    pub created_at: String,
    pub started_at: Option<String>,
    pub finished_at: Option<String>,
    pub hostname: String,
    /// The agent's advertised IP address, if it is known.
    pub agent_address: Option<String>,
    /// `None` if its image says who.
    pub user: Option<String>,
    pub image: Option<String>,
    /// The digest of its image's manifest, once it is known.
    pub image_digest: Option<String>,
    /// How many of its downloads have no SHA-256.
    pub unverified_downloads: u32,
    pub command: Vec<String>,
    /// The row that it was made of.
    #[serde(skip)]
    #[schema(ignore)]
    pub row: TaskRow,
}

/// The state of one check of a task, as of the task's newest status.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct CheckResult {
    /// `health`, `readiness` or `report`.
    pub kind: &'static str,
    /// Its position among the task's checks of this kind.
    pub index: u32,
    pub passing: bool,
    pub consecutive_failures: u32,
    /// The HTTP status or exit code of the newest probe.
    pub code: Option<u32>,
    /// The cause of the newest failure, which is kept after a recovery.
    pub last_failure: Option<String>,
    pub first_success_at: Option<String>,
    pub last_success_at: Option<String>,
    pub last_failure_at: Option<String>,
}

impl From<proffer_types::checks::CheckResult> for CheckResult {
    fn from(result: proffer_types::checks::CheckResult) -> Self {
        Self {
            kind: result.kind.name(),
            index: result.index,
            passing: result.passing,
            consecutive_failures: result.consecutive_failures,
            code: result.code,
            last_failure: optional(&result.last_failure),
            first_success_at: result.first_success_ms.map(text::time),
            last_success_at: result.last_success_ms.map(text::time),
            last_failure_at: result.last_failure_ms.map(text::time),
        }
    }
}

/// A port of a node that maps to a port of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct PublishedPort {
    /// The agent's advertised address, or its host name if it has none.
    pub host: String,
    pub host_port: u16,
    pub container_port: u16,
    /// `tcp` or `udp`.
    pub protocol: &'static str,
}

impl Task {
    pub fn new(row: TaskRow, cell: CellTag) -> Self {
        let amounts = Amounts::from(&row.resources);
        let status = &row.status;
        let agent_address = row.agent_address.map(|address| address.to_string());
        let published = |port: &PortMapping| PublishedPort {
            host: agent_address.clone().unwrap_or_else(|| row.hostname.clone()),
            host_port: port.host,
            container_port: port.container,
            protocol: if port.udp { "udp" } else { "tcp" },
        };
        Self {
            task_id: row.task_id.to_string(),
            framework_id: row.framework.text(cell),
            agent_id: row.agent.text(cell),
            launch_id: row.launch.text(cell),
            name: if row.name.is_empty() { row.task_id.to_string() } else { row.name.clone() },
            role: row.role.to_string(),
            state: status.state.name(),
            reason: Some(status.reason_word()).filter(|reason| !reason.is_empty()),
            source: status.source.name(),
            preempted_for: match status.reclaim() {
                Some(Reclaim::Notice { role, .. } | Reclaim::Preempted { role }) => Some(role.to_string()),
                _ => None,
            },
            message: status.message.clone(),
            exit_code: status.exit_code,
            signal: status.signal,
            cpus: amounts.cpus,
            memory_bytes: amounts.memory_bytes,
            disk_bytes: amounts.disk_bytes,
            ports: amounts.ports,
            published_ports: row.published.iter().map(published).collect(),
            endpoints: row.endpoints.iter().map(Endpoint::from).collect(),
            memory_peak_bytes: status.memory_peak_bytes,
            output_dropped_bytes: status.output_dropped_bytes,
            healthy: status.healthy,
            ready: status.ready,
            checks: status.checks().into_iter().map(CheckResult::from).collect(),
            group: row.group.map(|group| group.first.text(cell)),
            group_size: row.group.map(|group| group.size),
            executor_id: optional(&row.executor),
            terminal: row.terminal,
            isolation: status.isolation.clone(),
            devices: status.devices(),
            created_at: text::time(row.created_ms),
            started_at: row.started_ms.map(text::time),
            finished_at: row.finished_ms.map(text::time),
            hostname: row.hostname.clone(),
            agent_address,
            user: optional(&row.user).or_else(|| row.image.is_empty().then(|| "nobody".to_owned())),
            image: optional(&row.image),
            image_digest: status.image.map(|digest| format!("sha256:{}", proffer_types::text::hex(&digest))),
            unverified_downloads: row.unverified_downloads,
            command: row.argv.clone(),
            row,
        }
    }

    /// The host part of its endpoints: the agent's address, or its host name if it has none.
    pub fn host(&self) -> String {
        let host = self.agent_address.as_ref().unwrap_or(&self.hostname);
        if host.contains(':') { format!("[{host}]") } else { host.clone() }
    }

    /// Where the task is reached: `10.0.0.4:31000->80/tcp` for each published port, or `10.0.0.4:31000-31002` on the
    /// node's network.
    pub fn endpoints(&self) -> Vec<String> {
        let host = self.host();
        if self.published_ports.is_empty() {
            let range = |[first, last]: &[u64; 2]| {
                if first == last { format!("{host}:{first}") } else { format!("{host}:{first}-{last}") }
            };
            return self.ports.iter().map(range).collect();
        }
        let mapping = |port: &PublishedPort| {
            format!("{host}:{}->{}/{}", port.host_port, port.container_port, port.protocol)
        };
        self.published_ports.iter().map(mapping).collect()
    }

    /// Its main DNS name.
    pub fn dns(&self) -> Option<&str> {
        self.endpoints.first()?.dns.as_deref()
    }

    /// One line for each endpoint; none unless a port has a name or a VIP, because they would only repeat its ports.
    pub fn named_endpoints(&self) -> Vec<String> {
        let is_named =
            self.endpoints.iter().any(|endpoint| endpoint.name.is_some() || !endpoint.vips.is_empty());
        self.endpoints.iter().filter(|_| is_named).map(Endpoint::line).collect()
    }

    /// What is to be known of its downloads, if some were taken as they came.
    pub fn waiver(&self) -> Option<String> {
        let unverified = self.unverified_downloads;
        (unverified > 0).then(|| format!("{unverified} unverified, without a SHA-256"))
    }

    /// Why it is in its state, in a few words: `exit 7`, `oom`, `signal 9`, or a failing check of a running task.
    pub fn why(&self) -> String {
        if let Some(role) = &self.preempted_for {
            let what = if self.row.status.is_reclaimed() { "preempted" } else { "to be preempted" };
            return format!("{what} for {role}");
        }
        if !self.row.status.state.is_terminal() {
            match (self.healthy, self.ready) {
                (Some(false), _) => return "unhealthy".into(),
                (_, Some(false)) => return "not ready".into(),
                _ => {}
            }
        }
        let reason = self.reason.unwrap_or_default();
        match (self.exit_code, self.signal, Reason::from_name(reason)) {
            (Some(code), _, Some(Reason::ExitCode | Reason::None)) if code != 0 => format!("exit {code}"),
            (_, Some(signal), Some(Reason::Signal | Reason::None)) => format!("signal {signal}"),
            _ => reason.to_owned(),
        }
    }
}

/// An executor of a framework on an agent.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Executor {
    pub executor_id: String,
    pub framework_id: String,
    pub agent_id: String,
    pub launch_id: String,
    pub role: String,
    pub state: &'static str,
    pub reason: Option<&'static str>,
    pub message: String,
    pub exit_code: Option<i32>,
    pub signal: Option<i32>,
    pub cpus: f64,
    pub memory_bytes: u64,
    pub live_tasks: u64,
    pub isolation: Option<String>,
    pub created_at: String,
    pub started_at: Option<String>,
    pub finished_at: Option<String>,
    pub hostname: String,
    pub user: String,
    pub command: Vec<String>,
    /// The row that it was made of.
    #[serde(skip)]
    #[schema(ignore)]
    pub row: ExecutorRow,
}

impl Executor {
    pub fn new(row: ExecutorRow, cell: CellTag) -> Self {
        let amounts = Amounts::from(&row.resources);
        let status = &row.status;
        Self {
            executor_id: row.executor.clone(),
            framework_id: row.framework.text(cell),
            agent_id: row.agent.text(cell),
            launch_id: row.launch.text(cell),
            role: row.role.to_string(),
            state: status.state.name(),
            reason: Some(status.reason_word()).filter(|reason| !reason.is_empty()),
            message: status.message.clone(),
            exit_code: status.exit_code,
            signal: status.signal,
            cpus: amounts.cpus,
            memory_bytes: amounts.memory_bytes,
            live_tasks: row.live_tasks,
            isolation: status.isolation.clone(),
            created_at: text::time(row.created_ms),
            started_at: row.started_ms.map(text::time),
            finished_at: row.finished_ms.map(text::time),
            hostname: row.hostname.clone(),
            user: if row.user.is_empty() { "nobody".into() } else { row.user.clone() },
            command: row.argv.clone(),
            row,
        }
    }
}
