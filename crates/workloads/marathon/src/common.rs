//! The parts that apps and pods share.

use std::collections::BTreeMap;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error as _, Expected, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::Decimal;
use crate::invalid::quote;

/// Labels of a service, container, port or network.
pub type Labels = BTreeMap<String, String>;
/// Environment variables.
pub type Env = BTreeMap<String, EnvValue>;
/// Secrets, by the name under which the definition refers to them.
pub type Secrets = BTreeMap<String, Secret>;

/// The value of an environment variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum EnvValue {
    /// Plain text.
    Text(String),
    /// The value of a secret.
    Secret {
        /// A key of the service's `secrets`.
        secret: String,
    },
}

impl<'de> Deserialize<'de> for EnvValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(text) => Ok(Self::Text(text)),
            // A fraction is refused: 1.10 would become 1.1.
            value @ (Value::Number(_) | Value::Bool(_)) if !value.is_f64() => {
                Ok(Self::Text(value.to_string()))
            }
            value => match value["secret"].as_str() {
                Some(secret) => Ok(Self::Secret { secret: secret.into() }),
                None => Err(D::Error::custom(r#"expected a string or {"secret": NAME}"#)),
            },
        }
    }
}

/// A reference to a secret of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Secret {
    /// The secret's name in the cluster.
    pub source: String,
}

/// Registry credentials for one image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PullConfig {
    /// A key of the service's `secrets`, whose value is a Docker `config.json`.
    pub secret: String,
}

/// A file that is downloaded into the sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Artifact {
    /// An HTTP or HTTPS URL.
    pub uri: String,
    /// Whether to unpack the file if its name is that of an archive.
    pub extract: bool,
    /// Whether to make the file executable.
    pub executable: bool,
    /// Has no effect: agents cache only files with a digest.
    pub cache: bool,
    /// The file's path in the sandbox.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_path: Option<String>,
}

impl Default for Artifact {
    fn default() -> Self {
        Self { uri: String::new(), extract: true, executable: false, cache: false, dest_path: None }
    }
}

/// The kind of network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NetworkMode {
    /// A named network.
    #[default]
    Container,
    /// The agent's network.
    Host,
    /// A network namespace with mapped ports.
    #[serde(rename = "container/bridge")]
    Bridge,
}

/// A network that the service joins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Network {
    /// Only for named networks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The kind.
    pub mode: NetworkMode,
    /// Kept, without effect.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
}

/// The name of the named network among `networks`.
pub(crate) fn named(networks: &[Network]) -> Option<&str> {
    networks.iter().find(|network| network.mode == NetworkMode::Container)?.name.as_deref()
}

/// The transport protocols of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
    /// Both, on one port number.
    #[serde(rename = "udp,tcp", alias = "tcp,udp")]
    Both,
}

impl Protocol {
    /// Whether the port serves TCP.
    pub fn tcp(self) -> bool {
        self != Self::Udp
    }

    /// Whether the port serves UDP.
    pub fn udp(self) -> bool {
        self != Self::Tcp
    }
}

/// The scheme of an HTTP check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Scheme {
    /// Plain HTTP.
    #[default]
    Http,
    /// TLS, without certificate verification.
    Https,
}

/// A command of a pod container or of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Command {
    /// A line for `/bin/sh -c`.
    Shell(String),
    /// An executable and its arguments.
    Argv(Vec<String>),
}

/// A check that runs a command in the container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CommandCheck {
    /// Passes with exit code 0.
    pub command: Command,
}

/// How far a deployment may go below and above the number of instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpgradeStrategy {
    /// The fraction of instances that stays healthy.
    pub minimum_health_capacity: Decimal,
    /// The fraction of instances that may run in addition.
    pub maximum_over_capacity: Decimal,
}

impl Default for UpgradeStrategy {
    fn default() -> Self {
        Self { minimum_health_capacity: Decimal::ONE, maximum_over_capacity: Decimal::ONE }
    }
}

/// Which of otherwise equal instances is stopped first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum KillSelection {
    /// The one that started last.
    #[default]
    YoungestFirst,
    /// The one that started first.
    OldestFirst,
}

/// What happens to an instance whose agent is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreachableStrategy {
    /// It is never replaced.
    Disabled,
    /// It is replaced, and later given up.
    Enabled(UnreachableTimes),
}

/// Times counted from when an instance became unreachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UnreachableTimes {
    /// When a replacement starts.
    pub inactive_after_seconds: u32,
    /// When the instance is given up, and killed if it returns.
    pub expunge_after_seconds: u32,
}

impl Default for UnreachableStrategy {
    fn default() -> Self {
        Self::Enabled(UnreachableTimes::default())
    }
}

impl Serialize for UnreachableStrategy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Disabled => serializer.serialize_str("disabled"),
            Self::Enabled(times) => times.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for UnreachableStrategy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Either;

        impl<'de> Visitor<'de> for Either {
            type Value = UnreachableStrategy;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(r#""disabled" or {"inactiveAfterSeconds": N, "expungeAfterSeconds": N}"#)
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Self::Value, E> {
                if text.eq_ignore_ascii_case("disabled") {
                    return Ok(UnreachableStrategy::Disabled);
                }
                Err(E::custom(format!("got {}, expected {}", quote(text), &self as &dyn Expected)))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
                UnreachableTimes::deserialize(MapAccessDeserializer::new(map))
                    .map(UnreachableStrategy::Enabled)
            }
        }

        deserializer.deserialize_any(Either)
    }
}

/// How much of a resource a container may use beyond its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Whatever the agent has free.
    Unlimited,
    /// CPUs or MiB, including the request.
    Amount(Decimal),
}

impl Serialize for Limit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Unlimited => serializer.serialize_str("unlimited"),
            Self::Amount(amount) => amount.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Limit {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let amount = match Value::deserialize(deserializer)? {
            Value::String(text) if text.eq_ignore_ascii_case("unlimited") => return Ok(Self::Unlimited),
            Value::String(text) => text.parse().ok(),
            value => Decimal::deserialize(value).ok(),
        };
        amount.map(Self::Amount).ok_or_else(|| D::Error::custom(r#"expected a number or "unlimited""#))
    }
}

/// Limits above the request. A missing limit equals the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResourceLimits {
    /// CPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<Limit>,
    /// Memory in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mem: Option<Limit>,
}

/// Kept, without effect: the supervisor needs no resources of the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExecutorResources {
    /// CPUs.
    pub cpus: Decimal,
    /// MiB.
    pub mem: Decimal,
    /// MiB.
    pub disk: Decimal,
}

impl Default for ExecutorResources {
    fn default() -> Self {
        Self { cpus: Decimal::milli(100), mem: Decimal::whole(32), disk: Decimal::whole(10) }
    }
}

/// Linux settings of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LinuxInfo {
    /// The system call filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seccomp: Option<Seccomp>,
    /// The IPC namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipc_info: Option<IpcInfo>,
}

/// The system call filter of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Seccomp {
    /// A profile that the agent knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile_name: Option<String>,
    /// Never true in a valid definition.
    pub unconfined: bool,
}

/// Whose IPC namespace a container uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum IpcMode {
    /// Its own.
    #[default]
    Private,
    /// That of its pod.
    ShareParent,
}

/// The IPC namespace of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct IpcInfo {
    /// Whose namespace.
    pub mode: IpcMode,
    /// The size of `/dev/shm` in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shm_size: Option<u32>,
}
