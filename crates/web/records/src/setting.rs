//! Cluster-wide settings.

use proffer_types::metadata::Roles;
use proffer_types::settings::{DEFAULT, Defaults, Name};
use proffer_wire::admin::v1 as pb;
use serde::Serialize;
use utoipa::ToSchema;

/// A setting that is equal on all masters.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ClusterSetting {
    pub name: String,
    /// `default` for the built-in behavior.
    pub value: String,
    /// `set`, `imported` or `built-in`.
    pub source: String,
    /// Present if a configuration file has another value, or the setting needs attention.
    pub warning: Option<String>,
    /// For `network-encryption`, what is in effect: `off`, `switching_on`, `on`, `rotating` or `switching_off`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
}

/// `proffer-services` stores this key once no edge proxy reaches an encrypted network through a host port.
pub const EDGE_ENCRYPTED_KEY: &str = "edge-encrypted";

impl From<pb::ClusterSetting> for ClusterSetting {
    fn from(given: pb::ClusterSetting) -> Self {
        let (value, source, ignored) = match (given.set, given.imported) {
            (Some(set), imported) => (set, "set", imported),
            (None, Some(imported)) => (imported, "imported", None),
            (None, None) if given.name == Name::Defaults.name() => {
                (Defaults::default().name().to_owned(), "built-in", None)
            }
            (None, None) if given.name == Name::MetadataRoles.name() => {
                (Roles::HostNetwork.to_string(), "built-in", None)
            }
            (None, None) => (DEFAULT.to_owned(), "built-in", None),
        };
        let warning = (ignored.filter(|ignored| *ignored != value)).map(|ignored| {
            format!("{ignored} in a master machine's configuration is ignored: remove it there")
        });
        Self {
            name: given.name,
            value,
            source: source.into(),
            warning: given.warning.or(warning),
            state: given.state,
        }
    }
}
