//! What needs a person.

use std::cmp::Reverse;

use proffer_wire::problems::v1 as pb;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::optional;

/// The kinds of problems. The first word is the type of the object.
pub mod kind {
    pub const MASTER_UNREACHABLE: &str = "master_unreachable";
    pub const MASTER_NO_LEADER: &str = "master_no_leader";
    pub const MASTER_DISK_SPACE: &str = "master_disk_space";
    pub const AGENT_UNREACHABLE: &str = "agent_unreachable";
    pub const AGENT_CANNOT_START_TASKS: &str = "agent_cannot_start_tasks";
    pub const AGENT_DISK_SPACE: &str = "agent_disk_space";
    pub const AGENT_DEVICES: &str = "agent_devices";
    pub const AGENT_FIREWALL: &str = "agent_firewall";
    pub const AGENT_ISOLATED: &str = "agent_isolated";
    pub const AGENT_PATH_BROKEN: &str = "agent_path_broken";
    pub const AGENT_ENCRYPTION: &str = "agent_encryption";
    pub const AGENT_DRAINING: &str = "agent_draining";
    pub const VOLUME_UNAVAILABLE: &str = "volume_unavailable";
    pub const VOLUME_SPACE: &str = "volume_space";
    pub const VOLUME_UNCLAIMED: &str = "volume_unclaimed";
    pub const SETTING_UNSAFE: &str = "setting_unsafe";
    pub const FRAMEWORK_STARVED: &str = "framework_starved";
    pub const PROVIDER_FAILING: &str = "provider_failing";
    pub const DAEMON_UNAVAILABLE: &str = "daemon_unavailable";
    pub const SERVICE_UNHEALTHY: &str = "service_unhealthy";
    pub const SERVICE_MAY_OVERLAP: &str = "service_may_overlap";
    pub const SERVICE_NOT_SPREAD: &str = "service_not_spread";
    pub const PROJECT_INCOMPLETE: &str = "project_incomplete";
    pub const PACKAGE_UNHEALTHY: &str = "package_unhealthy";
    pub const JOB_FAILING: &str = "job_failing";
    pub const CERTIFICATE_INVALID: &str = "certificate_invalid";
    pub const EDGE_UNAVAILABLE: &str = "edge_unavailable";
    pub const BACKUP_FAILING: &str = "backup_failing";
    pub const BACKUP_TARGET: &str = "backup_target";
    pub const DESTINATION_FAILING: &str = "destination_failing";
}

/// How urgent a problem is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// Planned or harmless. It causes no notification.
    Notice,
    #[default]
    Warning,
    /// Something does not serve.
    Critical,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// Something that needs a person. Its kind and object identify it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
// `Problem` is the schema of an error's body.
#[schema(as = ClusterProblem)]
#[non_exhaustive]
pub struct Problem {
    /// Such as `agent_unreachable`. The first word is the type of the object.
    pub kind: String,
    pub object: String,
    /// Null if the object belongs to the cluster.
    pub role: Option<String>,
    #[serde(rename = "since", with = "crate::text::rfc3339")]
    #[schema(value_type = String)]
    pub since_ms: u64,
    pub severity: Severity,
    pub summary: String,
    pub cause: String,
    pub remedy: String,
    /// The host name of the machine that is the cause, if one is.
    pub machine: Option<String>,
}

impl Problem {
    pub fn new(kind: &str, object: impl Into<String>, severity: Severity, summary: String) -> Self {
        Self { kind: kind.into(), object: object.into(), severity, summary, ..Self::default() }
    }

    #[must_use]
    pub fn because(self, cause: &str, remedy: &str) -> Self {
        Self { cause: sentence(cause), remedy: sentence(remedy), ..self }
    }

    #[must_use]
    pub fn of(self, role: &str) -> Self {
        Self { role: Some(role.into()), ..self }
    }

    #[must_use]
    pub fn on(self, machine: Option<&str>) -> Self {
        Self { machine: machine.map(Into::into), ..self }
    }

    pub fn key(&self) -> String {
        format!("{} {}", self.kind, self.object)
    }

    /// The type of its object, such as `service`.
    pub fn subject(&self) -> &str {
        self.kind.split('_').next().unwrap_or_default()
    }

    /// Whether the masters find it, and not `proffer-services`.
    pub fn is_of_masters(&self) -> bool {
        matches!(self.subject(), "master" | "agent" | "volume" | "setting" | "framework" | "provider")
    }

    /// Whether it explains the other problems of its machine.
    pub fn is_root_cause(&self) -> bool {
        [kind::AGENT_UNREACHABLE, kind::AGENT_CANNOT_START_TASKS].contains(&self.kind.as_str())
    }

    /// Sorts by severity, with causes before their effects.
    pub fn sort(all: &mut [Self]) {
        all.sort_by_cached_key(|it| (Reverse(it.severity), !it.is_root_cause(), it.since_ms, it.key()));
    }
}

/// Adds a full stop. The first letter stays, because it may be that of a name.
fn sentence(text: &str) -> String {
    let text = text.trim();
    if text.is_empty() || text.ends_with('.') { text.into() } else { format!("{text}.") }
}

impl From<pb::Problem> for Problem {
    fn from(it: pb::Problem) -> Self {
        let pb::Problem { kind, object, role, since_ms, severity, summary, cause, remedy, machine } = it;
        let severity = [Severity::Notice, Severity::Critical].into_iter().find(|it| it.name() == severity);
        let [role, machine] = [role, machine].map(|text| optional(&text));
        let severity = severity.unwrap_or_default();
        Self { kind, object, role, since_ms, severity, summary, cause, remedy, machine }
    }
}

impl From<Problem> for pb::Problem {
    fn from(it: Problem) -> Self {
        let Problem { kind, object, role, since_ms, severity, summary, cause, remedy, machine } = it;
        let [role, machine] = [role, machine].map(Option::unwrap_or_default);
        let severity = severity.name().into();
        Self { kind, object, role, since_ms, severity, summary, cause, remedy, machine }
    }
}

/// Where notifications go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Destination {
    pub name: String,
    /// In a response only the scheme, host and port, because the rest may be a secret.
    pub url: String,
    /// By default it follows from the URL.
    pub format: Option<Format>,
    /// It gets only the problems of this role and its sub-roles.
    pub role: Option<String>,
    /// How long a problem must last.
    pub after_ms: Option<u64>,
    /// The recipients and the sender of e-mail.
    pub to: Vec<String>,
    pub from: Option<String>,
    /// Whether e-mail may be sent without TLS.
    pub plaintext: bool,
    /// Certificates to trust besides the machine's, as PEM.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ca: String,
    /// Why the last delivery has failed.
    pub error: Option<String>,
    /// The messages that are not delivered yet.
    pub waiting: usize,
}

/// What a destination expects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Format {
    /// JSON with `text` and the problems.
    #[default]
    Webhook,
    /// JSON with only `text`.
    Slack,
    Discord,
    Alertmanager,
    Email,
    /// A periodic GET request.
    Heartbeat,
}

impl Format {
    pub const ALL: [Self; 6] =
        [Self::Webhook, Self::Slack, Self::Discord, Self::Alertmanager, Self::Email, Self::Heartbeat];

    pub fn name(self) -> &'static str {
        ["webhook", "slack", "discord", "alertmanager", "email", "heartbeat"][self as usize]
    }
}
