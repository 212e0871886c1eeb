//! Settings that must be equal on all masters, and so are in the log.

use core::net::IpAddr;

use ipnet::IpNet;

use crate::canonical::{Canonical, Sink};
use crate::{Role, acme, metadata, names, network};

/// The value that selects the built-in behavior, whatever the configuration files say.
pub const DEFAULT: &str = "default";
/// `proffer-services` stores what it imports from its configuration under this prefix and the setting's name.
pub const IMPORT_PREFIX: &str = "setting:";
const VALUE_BYTES_MAX: usize = 16 << 10;
/// The longest [`Name::EdgeStopDelay`], which is part of the proxy's grace period.
pub const EDGE_STOP_DELAY_MAX_MS: u64 = 120_000;

named_enum!(
    /// A cluster-wide setting.
    Name {
        /// The range from which named networks get their subnets.
        NetworkPool = 1 "network-pool",
        /// The secret with the edge proxy's default certificate.
        EdgeCertificate = 2 "edge-certificate",
        /// The load balancers in front of the edge proxy.
        EdgeTrustedProxies = 3 "edge-trusted-proxies",
        /// Whether the edge proxy logs requests.
        EdgeAccessLog = 4 "edge-access-log",
        /// The release whose defaults new services and jobs get.
        Defaults = 5 "defaults",
        /// How long the edge proxy keeps an idle HTTP connection.
        EdgeKeepAlive = 7 "edge-keep-alive",
        /// The load balancers whose connections to the edge proxy start with a PROXY header.
        EdgeProxyProtocol = 8 "edge-proxy-protocol",
        /// Where the edge proxy reports its health.
        EdgeHealthPath = 9 "edge-health-path",
        /// How long the edge proxy fails that check before it stops.
        EdgeStopDelay = 10 "edge-stop-delay",
        /// The roles whose tasks may connect to the cloud's metadata service.
        MetadataRoles = 20 "metadata-roles",
        /// The addresses of that service.
        MetadataAddresses = 21 "metadata-addresses",
        /// The certificate authority from which the edge proxy's certificates are ordered.
        AcmeDirectory = 30 "acme-directory",
        /// The contact address of the cluster's account there.
        AcmeEmail = 31 "acme-email",
        /// The CA certificates that its API is verified with, besides the machine's.
        AcmeCa = 32 "acme-ca",
        /// The domains in which each role gets such certificates.
        AcmeDomains = 33 "acme-domains",
        /// The host name for which the masters serve such a certificate.
        AcmeDashboard = 34 "acme-dashboard",
        /// Whether the traffic of named networks is encrypted between nodes.
        NetworkEncryption = 40 "network-encryption",
    }
);

/// The value of [`Name::Defaults`]. An upgrade does not change it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Defaults {
    #[default]
    V0_5,
    V0_6,
}

impl Defaults {
    pub const LATEST: Self = Self::V0_6;

    pub fn name(self) -> &'static str {
        match self {
            Self::V0_5 => "0.5",
            Self::V0_6 => "0.6",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        [Self::V0_5, Self::V0_6].into_iter().find(|it| it.name() == name)
    }
}

impl Name {
    /// The canonical form of a value.
    ///
    /// # Errors
    /// What the value must be.
    pub fn normalize(self, value: &str) -> Result<String, String> {
        match (self, value.trim()) {
            (Self::Defaults, DEFAULT) => Ok(Defaults::LATEST.name().into()),
            (Self::Defaults, value) => Defaults::from_name(value.strip_suffix(".0").unwrap_or(value))
                .map(|it| it.name().into())
                .ok_or_else(|| "must be the release 0.5 or 0.6".into()),
            (Self::MetadataRoles, DEFAULT) => Ok(metadata::Roles::NONE.to_string()),
            (_, DEFAULT) => Ok(DEFAULT.into()),
            (_, "") => Err(format!("is empty: use `{DEFAULT}` for the built-in behavior")),
            (_, value) if value.len() > VALUE_BYTES_MAX => {
                Err(format!("is longer than {VALUE_BYTES_MAX} bytes"))
            }
            (Self::MetadataRoles, value) => metadata::Roles::parse(value).map(|roles| roles.to_string()),
            (Self::MetadataAddresses, value) => {
                metadata::parse_addresses(value).map(|_| value.split_whitespace().collect())
            }
            (Self::AcmeDirectory, value) => acme::directory_url(value).map(|_| value.into()),
            (Self::AcmeEmail, value) => acme::check_email(value).map(|()| value.into()),
            (Self::AcmeDashboard, value) => acme::host_name(value),
            (Self::AcmeCa, value) => acme::check_ca(value).map(|()| value.into()),
            (Self::AcmeDomains, value) => acme::Domains::parse(value).map(|domains| domains.to_string()),
            (Self::NetworkPool, value) => network::parse_subnet(value).map(|pool| pool.to_string()),
            (Self::EdgeCertificate, value) => parse_secret(value).map(|_| value.into()),
            (Self::EdgeKeepAlive, value) => match crate::text::parse_duration_ms(value) {
                Ok(1_000..=7_200_000) => Ok(value.into()),
                _ => Err("must be a duration from 1s to 2h, such as 620s".into()),
            },
            (Self::EdgeStopDelay, value) => match crate::text::parse_duration_ms(value) {
                Ok(..=EDGE_STOP_DELAY_MAX_MS) => Ok(value.into()),
                _ => Err("must be a duration from 0s to 2m, such as 30s".into()),
            },
            (Self::EdgeHealthPath, value) => {
                // It becomes a word of HAProxy's configuration.
                let is_plain = value.bytes().all(|it| it.is_ascii_alphanumeric() || b"/-._~".contains(&it));
                (is_plain && value.starts_with('/') && value.len() <= 200).then(|| value.into()).ok_or_else(
                    || "must be a path of up to 200 letters, digits and /-._~, such as /healthz".into(),
                )
            }
            (Self::EdgeTrustedProxies | Self::EdgeProxyProtocol, value) => {
                parse_networks(value).map(|all| format_networks(&all))
            }
            (Self::EdgeAccessLog | Self::NetworkEncryption, "true" | "on") => Ok("true".into()),
            (Self::EdgeAccessLog | Self::NetworkEncryption, "false" | "off") => Ok("false".into()),
            (Self::EdgeAccessLog | Self::NetworkEncryption, _) => Err("must be true or false".into()),
        }
    }
}

/// The stored values of a setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Setting {
    /// By `proffer cluster set`.
    pub set: Option<String>,
    /// From a daemon's configuration, or from `proffer init`.
    pub imported: Option<String>,
}

impl Setting {
    /// The value in force; `None` for the built-in behavior.
    pub fn value(&self) -> Option<&str> {
        self.set.as_deref().or(self.imported.as_deref()).filter(|value| *value != DEFAULT)
    }

    /// Whether a daemon with this configured value must store it. A missing value erases none that is in force, because
    /// the files of a new or restored master may lack it.
    pub fn must_import(&self, configured: Option<&str>) -> bool {
        self.imported.as_deref() != configured && (configured.is_some() || self.set.is_some())
    }
}

/// Replaces one of a setting's two values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingOrder {
    pub name: Name,
    pub value: Option<String>,
    pub is_import: bool,
}

/// Parses `ROLE/NAME`.
///
/// # Errors
/// What the text must be.
pub fn parse_secret(text: &str) -> Result<(Role, String), String> {
    let parts = text.rsplit_once('/').filter(|(_, name)| names::check_name(name).is_ok());
    let secret = parts.and_then(|(role, name)| Some((Role::new(role).ok()?, name.to_owned())));
    secret.ok_or_else(|| "must name a secret as ROLE/NAME, such as proffer/edge".to_owned())
}

/// Parses addresses and networks that are separated by commas, or `none`.
///
/// # Errors
/// The first invalid item.
pub fn parse_networks(text: &str) -> Result<Vec<(IpAddr, u8)>, String> {
    let network = |word: &str| match word.parse().or_else(|_| word.parse::<IpAddr>().map(IpNet::from)) {
        Ok(network) => Ok((network.network(), network.prefix_len())),
        Err(_) => Err(format!("`{word}` is neither an IP address nor a network such as 10.0.0.0/24")),
    };
    text.split(',').map(str::trim).filter(|word| !["", "none"].contains(word)).map(network).collect()
}

/// The inverse of [`parse_networks`].
pub fn format_networks(networks: &[(IpAddr, u8)]) -> String {
    let words = Vec::from_iter(networks.iter().map(|(address, bits)| format!("{address}/{bits}")));
    if words.is_empty() { "none".into() } else { words.join(",") }
}

impl Canonical for Setting {
    fn encode(&self, out: &mut dyn Sink) {
        (&self.set, &self.imported).encode(out);
    }
}
