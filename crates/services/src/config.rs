//! Settings: flags over `PROFFER_…` variables over the configuration file over defaults.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Parser;
use proffer_support::settings::{Problems, Reader, parse_bool, parse_number};
use proffer_support::telemetry::Format;
use proffer_types::Role;
use proffer_types::settings::{parse_networks, parse_secret};
use proffer_types::text::{parse_addresses, parse_listen};

/// Read if it exists and `--config` names no other file.
const CONFIG_FILE: &str = "/etc/proffer/services.toml";
const MASTER_PORT: u16 = 5050;
const METRICS_PORT: u16 = 5052;

/// The addresses of its agent on which the edge proxy listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EdgeBind {
    /// All of them.
    All,
    /// The one that it advertises.
    Advertised,
    /// 127.0.0.1.
    Loopback,
}

/// Keeps the services of a proffer cluster running, and serves Marathon's REST API through the masters.
///
/// Run one on each master machine: one instance is active, and the others stand by. Every flag is also a key of the
/// configuration file (`token-file = "…"`), and a variable (`PROFFER_TOKEN_FILE`).
#[derive(Clone, Debug, Default, Parser)]
#[command(name = "proffer-services", version)]
pub struct Flags {
    /// Addresses of the masters; one that is running is enough [default: those in masters.env beside the token
    /// file, or 127.0.0.1:5050]
    #[arg(long, env = "PROFFER_MASTERS", value_name = "HOST:PORT,…")]
    masters: Option<String>,
    /// File with the token of this daemon's account, for a secured cluster. While there is no such file,
    /// PROFFER_TOKEN is used if it is set, or else plaintext
    #[arg(long, env = "PROFFER_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<String>,
    /// Serve /metrics on this address, without authentication, also as a standby
    #[arg(long, env = "PROFFER_METRICS_LISTEN", value_name = "IP:PORT")]
    metrics_listen: Option<String>,
    /// The edge proxy's HTTP port, which its agents must offer [default: 80]
    #[arg(long, env = "PROFFER_EDGE_HTTP_PORT", value_name = "PORT")]
    edge_http_port: Option<String>,
    /// The edge proxy's HTTPS port, which its agents must offer [default: 443]
    #[arg(long, env = "PROFFER_EDGE_HTTPS_PORT", value_name = "PORT")]
    edge_https_port: Option<String>,
    /// Whether the edge proxy listens on all addresses of its agent, on its advertised one, or on 127.0.0.1 [default: all]
    #[arg(long, env = "PROFFER_EDGE_BIND", value_name = "all|advertised|loopback")]
    edge_bind: Option<String>,
    /// A secret with the edge proxy's certificate chain and key, as PEM, such as proffer/edge [default: a self-signed certificate]
    #[arg(long, env = "PROFFER_EDGE_CERTIFICATE", value_name = "ROLE/NAME")]
    edge_certificate: Option<String>,
    /// Load balancers in front of the edge proxy, as addresses or networks, or `none`. Their X-Forwarded-* headers are
    /// kept, and those of other clients removed [default: X-Forwarded-Proto and -Port are replaced, the others kept]
    #[arg(long, env = "PROFFER_EDGE_TRUSTED_PROXIES", value_name = "CIDR,…")]
    edge_trusted_proxies: Option<String>,
    /// What to log: error, warn, info, debug, trace, or target=level pairs [default: info]
    #[arg(long, env = "PROFFER_LOG", value_name = "FILTER")]
    log: Option<String>,
    /// Log as JSON, one object per line
    #[arg(long, env = "PROFFER_LOG_JSON", num_args = 0..=1, default_missing_value = "true", value_name = "true|false")]
    log_json: Option<String>,
    /// A TOML file with these settings [default: /etc/proffer/services.toml if there is one]
    #[arg(long, env = "PROFFER_CONFIG", value_name = "FILE")]
    config: Option<OsString>,
}

/// The settings in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub masters: Vec<String>,
    pub token_file: Option<PathBuf>,
    pub metrics_listen: Option<SocketAddr>,
    pub edge_http_port: u16,
    pub edge_https_port: u16,
    pub edge_bind: EdgeBind,
    /// The role and name of a secret.
    pub edge_certificate: Option<(Role, String)>,
    /// Networks with their prefix lengths.
    pub edge_trusted_proxies: Option<Vec<(IpAddr, u8)>>,
    pub log: String,
    pub log_format: Format,
}

impl Config {
    /// Reads the configuration file, if there is one, and applies the flags over it.
    ///
    /// # Errors
    /// Everything that is wrong with the settings.
    pub fn load(flags: &Flags) -> Result<Self, Problems> {
        let config = flags.config.as_deref().map(Path::new);
        Self::resolve(Reader::open(flags.list(), config, Path::new(CONFIG_FILE))?)
    }

    fn resolve(mut reader: Reader<'_>) -> Result<Self, Problems> {
        let file = |text: &str| match PathBuf::from(text) {
            path if path.is_absolute() => Ok(path),
            // The value is not repeated: it may be the token itself.
            _ => Err("must be the absolute path of a file that contains the token".to_owned()),
        };
        let filter = |text: &str| {
            proffer_support::telemetry::check(text)
                .map(|()| text.to_owned())
                .map_err(|error| error.to_string())
        };
        let port = |text: &str| parse_number(text, 1, u16::MAX.into()).map(|port| port as u16);
        let bind = |text: &str| match text {
            "all" => Ok(EdgeBind::All),
            "advertised" => Ok(EdgeBind::Advertised),
            "loopback" => Ok(EdgeBind::Loopback),
            _ => Err(format!("`{text}` is not all, advertised or loopback")),
        };
        let token_file = reader.get("token-file", file);
        let config = Self {
            masters: reader
                .get("masters", |text| parse_addresses(text, MASTER_PORT))
                .or_else(|| masters_beside(token_file.as_deref()?))
                .unwrap_or_else(|| vec![format!("127.0.0.1:{MASTER_PORT}")]),
            token_file,
            metrics_listen: reader.get("metrics-listen", |text| parse_listen(text, METRICS_PORT)),
            edge_http_port: reader.get("edge-http-port", port).unwrap_or(80),
            edge_https_port: reader.get("edge-https-port", port).unwrap_or(443),
            edge_bind: reader.get("edge-bind", bind).unwrap_or(EdgeBind::All),
            edge_certificate: reader.get("edge-certificate", parse_secret),
            edge_trusted_proxies: reader.get("edge-trusted-proxies", parse_networks),
            log: reader
                .get("log", filter)
                .unwrap_or_else(|| proffer_support::telemetry::DEFAULT_FILTER.into()),
            log_format: match reader.get("log-json", parse_bool) {
                Some(true) => Format::Json,
                Some(false) | None => Format::Text,
            },
        };
        if config.edge_http_port == config.edge_https_port {
            reader.problem("edge-https-port: must differ from edge-http-port");
        }
        reader.finish(config)
    }
}

/// The addresses that this machine's master has written. The unit passes them too, but SELinux may hide the file from systemd.
fn masters_beside(token_file: &Path) -> Option<Vec<String>> {
    let text = std::fs::read_to_string(token_file.with_file_name("masters.env")).ok()?;
    parse_addresses(text.trim().strip_prefix("PROFFER_MASTERS=")?, MASTER_PORT).ok()
}

impl Flags {
    /// Every key with the value of its flag or variable.
    fn list(&self) -> proffer_support::settings::Flags<'_> {
        [
            ("masters", &self.masters),
            ("token-file", &self.token_file),
            ("metrics-listen", &self.metrics_listen),
            ("edge-http-port", &self.edge_http_port),
            ("edge-https-port", &self.edge_https_port),
            ("edge-bind", &self.edge_bind),
            ("edge-certificate", &self.edge_certificate),
            ("edge-trusted-proxies", &self.edge_trusted_proxies),
            ("log", &self.log),
            ("log-json", &self.log_json),
        ]
        .map(|(key, value)| (key, value.as_deref()))
        .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(flags: &Flags, file: &str) -> Result<Config, Problems> {
        Config::resolve(Reader::over(flags.list(), file, Path::new("services.toml")))
    }

    #[test]
    fn the_masters_are_found_without_the_environment_of_the_unit() {
        let dir = tempfile::tempdir().unwrap();
        let flags =
            Flags { token_file: Some(dir.path().join("token").display().to_string()), ..Flags::default() };
        assert_eq!(resolve(&flags, "").unwrap().masters, ["127.0.0.1:5050"]);
        std::fs::write(dir.path().join("masters.env"), "PROFFER_MASTERS=a:1,b:2\n").unwrap();
        assert_eq!(resolve(&flags, "").unwrap().masters, ["a:1", "b:2"]);
        assert_eq!(resolve(&flags, "masters = \"c:3\"").unwrap().masters, ["c:3"]);
    }

    #[test]
    fn flags_override_the_file() {
        let flags = Flags { log: Some("debug".into()), ..Flags::default() };
        let file = "masters = [\"a\", \"b:1\"]\nlog = \"warn\"\nmetrics-listen = \"localhost\"\n";
        let config = resolve(&flags, file).unwrap();
        assert_eq!((config.masters, config.log), (vec!["a:5050".into(), "b:1".into()], "debug".into()));
        assert_eq!(config.metrics_listen, Some(([127, 0, 0, 1], METRICS_PORT).into()));
    }

    #[test]
    fn trusted_proxies_are_addresses_or_networks() {
        let read = |value: &str| {
            let config = resolve(&Flags::default(), &format!("edge-trusted-proxies = {value}"));
            config.map(|config| config.edge_trusted_proxies.unwrap())
        };
        let expected = vec![([10, 1, 0, 0].into(), 16), (std::net::Ipv6Addr::LOCALHOST.into(), 128)];
        assert_eq!(read(r#"["10.1.2.3/16", "::1"]"#), Ok(expected));
        assert_eq!(read(r#""none""#), Ok(Vec::new()));
        assert!(read(r#""lb.example""#).unwrap_err().to_string().contains("`lb.example` is neither"));
    }

    #[test]
    fn a_token_in_place_of_its_file_is_refused_and_not_printed() {
        let flags = Flags { token_file: Some("pft_secret".into()), ..Flags::default() };
        let problems = resolve(&flags, "").unwrap_err().to_string();
        assert!(problems.contains("token-file: must be") && !problems.contains("pft_secret"), "{problems}");
    }
}
