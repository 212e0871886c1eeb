//! The master's settings: flags over `PROFFER_…` variables over the configuration file over defaults.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Parser;
use proffer_broker::preemption;
use proffer_identity::keyring;
use proffer_support::settings::{Problems, Reader, parse_bool, parse_dir, parse_number};
use proffer_support::telemetry::Format;
use proffer_types::limits;
use proffer_types::network;
use proffer_types::text::{bare, parse_address, parse_listen};

use crate::recovery::KeyOptions;

/// Read if `--config` does not name another file and this one is there.
const CONFIG_FILE: &str = "/etc/proffer/master.toml";
/// Where masters listen unless they are told otherwise.
const PORT: u16 = 5050;

/// A proffer master: replicates the cluster's state and offers its resources to frameworks.
///
/// Every flag is also a key of the configuration file (`data-dir = "…"`), and a variable (`PROFFER_DATA_DIR`).
#[derive(Clone, Debug, Default, Parser)]
#[command(name = "proffer-master", version)]
pub struct Flags {
    /// This master's id, a positive integer that never changes [default: 1]
    #[arg(long, env = "PROFFER_ID", value_name = "N", global = true)]
    id: Option<String>,
    /// Listen address: one port for clients, agents and the other masters [default: 127.0.0.1:5050]
    #[arg(long, env = "PROFFER_LISTEN", value_name = "IP:PORT")]
    listen: Option<String>,
    /// Address at which clients, agents and other masters reach this master [default: the listen address]
    #[arg(long, env = "PROFFER_ADVERTISE", value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Directory for the replicated log and its snapshots [default: /var/lib/proffer/master]
    #[arg(long, env = "PROFFER_DATA_DIR", value_name = "DIR", global = true)]
    data_dir: Option<String>,
    /// All masters, with or without this one; omit for a single master. The cluster bootstraps once all have connected
    #[arg(long, env = "PROFFER_PEERS", value_name = "ID=HOST:PORT,…")]
    peers: Option<String>,
    /// Join an existing cluster: wait for `proffer master add` instead of bootstrapping. Ignored once this master is
    /// a member
    #[arg(long, env = "PROFFER_JOIN", num_args = 0..=1, default_missing_value = "true", value_name = "true|false")]
    join: Option<String>,
    /// Accept plaintext and anonymous callers on an address that is not loopback: everyone who can reach the port can
    /// then run anything on every node
    #[arg(long, env = "PROFFER_INSECURE", num_args = 0..=1, default_missing_value = "true", value_name = "true|false")]
    insecure: Option<String>,
    /// Require TLS and authentication. A new cluster generates its own keys; `proffer init` sets this
    #[arg(long, env = "PROFFER_SECURE", num_args = 0..=1, default_missing_value = "true", value_name = "true|false")]
    secure: Option<String>,
    /// Accept secrets although the cluster is not secured, and store them in plain text; `proffer dev` sets this
    #[arg(long, env = "PROFFER_UNENCRYPTED_SECRETS", num_args = 0..=1, default_missing_value = "true", value_name = "true|false")]
    unencrypted_secrets: Option<String>,
    /// Directory for this master's keys [default: `DATA_DIR-keys`, next to the data directory]
    #[arg(long, env = "PROFFER_KEYS_DIR", value_name = "DIR")]
    keys_dir: Option<String>,
    /// Directory in which this master keeps the token of proffer-services up to date, if the directory exists [default:
    /// `DATA_DIR-services`, next to the data directory]
    #[arg(long, env = "PROFFER_SERVICES_DIR", value_name = "DIR")]
    services_dir: Option<String>,
    /// Time between pings to agents and heartbeats to frameworks, in milliseconds; after five unanswered pings an agent
    /// is unreachable [default: 15000]
    #[arg(long, env = "PROFFER_HEARTBEAT_MS", value_name = "MS")]
    heartbeat_ms: Option<String>,
    /// How long an offer may stay unanswered, in milliseconds [default: 30000]
    #[arg(long, env = "PROFFER_OFFER_TIMEOUT_MS", value_name = "MS")]
    offer_timeout_ms: Option<String>,
    /// Time between a task's preemption notice and its SIGTERM, in milliseconds [default: 10000]
    #[arg(long, env = "PROFFER_PREEMPTION_NOTICE_MS", value_name = "MS")]
    preemption_notice_ms: Option<String>,
    /// The longest grace period of a preempted task, in milliseconds [default: 30000]
    #[arg(long, env = "PROFFER_PREEMPTION_GRACE_MAX_MS", value_name = "MS")]
    preemption_grace_max_ms: Option<String>,
    /// The range from which named networks get their subnets, such as 10.64.0.0/10. No node may have a route into it
    /// [default: none]
    #[arg(long, env = "PROFFER_NETWORK_POOL", value_name = "ADDRESS/PREFIX")]
    network_pool: Option<String>,
    /// The most named networks that a team can create for itself [default: 8]
    #[arg(long, env = "PROFFER_NETWORKS_PER_TEAM", value_name = "N")]
    networks_per_team: Option<String>,
    /// The UDP port of the agents' tunnel. A change takes effect once no overlay network is left [default: 4789]
    #[arg(long, env = "PROFFER_NETWORK_PORT", value_name = "PORT")]
    network_port: Option<String>,
    /// Additional host names under which browsers reach this master, such as that of a reverse proxy. Browser
    /// requests for other names are refused, to prevent DNS rebinding
    #[arg(long, env = "PROFFER_WEB_HOSTS", value_name = "NAME,…")]
    web_hosts: Option<String>,
    /// A TLS certificate (PEM) from a CA that browsers trust. The master serves it when the client's SNI matches one
    /// of its names
    #[arg(long, env = "PROFFER_BROWSER_CERT", value_name = "FILE")]
    browser_cert: Option<String>,
    /// The private key of --browser-cert (PEM)
    #[arg(long, env = "PROFFER_BROWSER_KEY", value_name = "FILE")]
    browser_key: Option<String>,
    #[command(flatten)]
    scaling: crate::scaling::Flags,
    /// What to log: error, warn, info, debug, trace, or target=level pairs [default: info]
    #[arg(long, env = "PROFFER_LOG", value_name = "FILTER")]
    log: Option<String>,
    /// Log as JSON, one object per line
    #[arg(long, env = "PROFFER_LOG_JSON", num_args = 0..=1, default_missing_value = "true", value_name = "true|false")]
    log_json: Option<String>,
    /// A TOML file with these settings [default: /etc/proffer/master.toml if there is one]
    #[arg(long, env = "PROFFER_CONFIG", value_name = "FILE", global = true)]
    config: Option<OsString>,
    #[command(subcommand)]
    pub verb: Option<Verb>,
}

/// What to do instead of running a master.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Verb {
    /// Create this master's data directory from a backup, as the only member of the cluster.
    ///
    /// Then start it without --peers, and add others to it. Everything after the backup is lost.
    Restore {
        /// A file written by `proffer admin snapshot save`.
        file: PathBuf,
        /// Counts how often the cluster was restored or recovered. If that happened after this backup was made,
        /// specify one more than was printed then: agents follow the highest [default: one more than in the backup]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        generation: Option<u16>,
        /// Revoke the tokens of all accounts. Otherwise tokens revoked after the backup become valid again
        #[arg(long)]
        revoke_tokens: bool,
        /// Remove all agents, and suspend all workloads. `proffer init --restore` passes this
        #[arg(long)]
        new_machines: bool,
        #[command(flatten)]
        keys: KeyOptions,
    },
    /// Verify a backup and describe it, without restoring it.
    Inspect {
        /// A file written by `proffer admin snapshot save`, or the data directory of a stopped master.
        file: PathBuf,
        /// Also verify that the recovery key in this file decrypts it; `-` for standard input; may be repeated
        #[arg(long, value_name = "PATH")]
        recovery_key_file: Vec<PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Recover the cluster from this master's data directory after quorum is permanently lost.
    ///
    /// All other masters of the cluster must be stopped. Then start this one without --peers, and add others to it.
    Recover {
        #[command(flatten)]
        keys: KeyOptions,
    },
    /// Print this master's id and the addresses of the masters that it knows of; used by `proffer reset`.
    #[command(hide = true)]
    Members,
}

/// The settings in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This master's id.
    pub id: u64,
    /// Where to listen.
    pub listen: SocketAddr,
    /// Where others reach this master.
    pub advertise: String,
    /// Where the log and its snapshots are kept.
    pub data_dir: PathBuf,
    /// The masters as configured.
    pub peers: Vec<(u64, String)>,
    /// Whether it waits to be added to a cluster that runs.
    pub join: bool,
    /// Whether anonymous callers are accepted from elsewhere.
    pub insecure: bool,
    /// Whether plaintext is refused from the first moment.
    pub secure: bool,
    /// Accepts secrets although the cluster is not secured.
    pub unencrypted_secrets: bool,
    /// Where this master's keys are kept.
    pub keys_dir: PathBuf,
    /// Where `proffer-services` finds its token and the masters.
    pub services_dir: PathBuf,
    /// Time between pings and heartbeats (milliseconds).
    pub heartbeat_ms: u64,
    /// How long an offer may stay unanswered (milliseconds).
    pub offer_timeout_ms: u64,
    /// The notice period and the longest grace period of preempted tasks.
    pub preemption: preemption::Settings,
    /// The pool, the cap and the port of named networks.
    pub networks: network::Settings,
    /// Other names under which browsers reach this master.
    pub web_hosts: Vec<String>,
    /// The files with the certificate that browsers are shown, and with its key.
    pub browser_cert: Option<(PathBuf, PathBuf)>,
    /// The provider and autoscaling; `None` without a provider.
    pub scaling: Option<crate::scaling::Config>,
    /// What to log.
    pub log: String,
    pub log_format: Format,
}

impl Config {
    /// Reads the configuration file, if there is one, and puts the flags over it.
    ///
    /// # Errors
    /// Everything that is wrong with the settings.
    pub fn load(flags: &Flags) -> Result<Self, Problems> {
        Self::resolve(Reader::open(
            flags.list(),
            flags.config.as_deref().map(Path::new),
            Path::new(CONFIG_FILE),
        )?)
    }

    fn resolve(mut reader: Reader<'_>) -> Result<Self, Problems> {
        let listen = reader.get("listen", |text| parse_listen(text, PORT));
        let listen = listen.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], PORT)));
        let advertise = reader.get("advertise", |text| parse_address(text, listen.port()));
        if listen.ip().is_unspecified() && advertise.is_none() {
            reader
                .problem(format!("advertise: other machines cannot connect to {listen}: specify HOST:PORT"));
        }
        let data_dir: PathBuf =
            reader.get("data-dir", parse_dir).unwrap_or_else(|| "/var/lib/proffer/master".into());
        let file = |text: &str| match PathBuf::from(text) {
            path if path.is_absolute() => Ok(path),
            _ => Err(format!("`{text}` is not an absolute path")),
        };
        let browser_cert = match (reader.get("browser-cert", file), reader.get("browser-key", file)) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            (certificate, _) => {
                let missing = if certificate.is_some() { "browser-key" } else { "browser-cert" };
                reader.problem(format!(
                    "{missing}: it is missing; browser-cert and browser-key must be set together"
                ));
                None
            }
        };
        let config = Self {
            id: reader.get("id", |text| parse_number(text, 1, u64::MAX)).unwrap_or(1),
            listen,
            advertise: advertise.unwrap_or_else(|| listen.to_string()),
            keys_dir: reader.get("keys-dir", parse_dir).unwrap_or_else(|| keyring::dir_of(&data_dir)),
            services_dir: reader
                .get("services-dir", parse_dir)
                .unwrap_or_else(|| keyring::services_dir_of(&data_dir)),
            data_dir,
            peers: reader.get("peers", parse_peers).unwrap_or_default(),
            join: reader.get("join", parse_bool).unwrap_or(false),
            insecure: reader.get("insecure", parse_bool).unwrap_or(false),
            secure: reader.get("secure", parse_bool).unwrap_or(false),
            unencrypted_secrets: reader.get("unencrypted-secrets", parse_bool).unwrap_or(false),
            heartbeat_ms: reader
                .get("heartbeat-ms", |text| parse_number(text, 100, 600_000))
                .unwrap_or(limits::HEARTBEAT_MS),
            offer_timeout_ms: reader
                .get("offer-timeout-ms", |text| parse_number(text, 100, 86_400_000))
                .unwrap_or(limits::OFFER_TIMEOUT_MS),
            preemption: preemption::Settings {
                notice_ms: reader
                    .get("preemption-notice-ms", |text| parse_number(text, 0, 3_600_000))
                    .unwrap_or(preemption::NOTICE_MS),
                grace_max_ms: reader
                    .get("preemption-grace-max-ms", |text| parse_number(text, 0, 3_600_000))
                    .unwrap_or(preemption::GRACE_MAX_MS),
            },
            networks: network::Settings {
                pool: reader.get("network-pool", network::parse_subnet),
                per_team: (reader
                    .get("networks-per-team", |text| parse_number(text, 0, network::NETWORKS_MAX as u64)))
                .map_or_else(|| network::Settings::default().per_team, |count| count as u32),
                port: (reader.get("network-port", |text| parse_number(text, 1, u16::MAX.into())))
                    .map_or(network::TUNNEL_PORT, |port| port as u16),
            },
            web_hosts: reader.get("web-hosts", parse_names).unwrap_or_default(),
            browser_cert,
            scaling: crate::scaling::Config::read(&mut reader),
            log: reader
                .get("log", |text| {
                    proffer_support::telemetry::check(text)
                        .map(|()| text.to_owned())
                        .map_err(|error| error.to_string())
                })
                .unwrap_or_else(|| proffer_support::telemetry::DEFAULT_FILTER.into()),
            log_format: match reader.get("log-json", parse_bool) {
                Some(true) => Format::Json,
                Some(false) | None => Format::Text,
            },
        };
        config.check(&mut reader);
        reader.finish(config)
    }

    /// What each setting cannot know by itself.
    fn check(&self, reader: &mut Reader<'_>) {
        if !self.listen.ip().is_loopback() && !self.insecure && !self.secure {
            reader.problem(format!(
                "listen: {} is not a loopback address, and this cluster has no authentication: anyone who can reach \
                 the port could run anything on every node. Create a secured cluster with `proffer init`, listen on \
                 127.0.0.1, or pass --insecure on a trusted private network",
                self.listen
            ));
        }
        // A master that belongs to a cluster knows the others from its log.
        if self.data_dir.join("identity").exists() {
            return;
        }
        let masters = self.masters().len();
        if self.secure && !self.join && masters > 1 {
            reader.problem(
                "peers: a secured cluster starts with one master; add the others with \
                 `proffer join`",
            );
            return;
        }
        if self.join && masters == 1 {
            reader.problem("join: list the cluster's masters in --peers");
        } else if !self.join && !matches!(masters, 1 | 3 | 5) {
            reader.problem(format!(
                "peers: {masters} masters; a cluster starts with 1, 3 or 5 (an even number adds no fault tolerance). \
                 To add this master to an existing cluster, pass --join"
            ));
        }
    }

    /// The addresses and names under which browsers may reach this master.
    pub fn hosts(&self) -> Vec<String> {
        let own = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let masters = self.masters().into_iter().map(|(_, address)| address);
        let peers = self.peers.iter().map(|(_, address)| address.clone());
        let names = self.web_hosts.iter().cloned().chain(CLUSTER_NAMES.map(str::to_owned));
        masters.chain(peers).chain([own.trim().to_owned()]).chain(names).collect()
    }

    /// The hosts by which others reach this master, for its certificate.
    pub fn names(&self) -> Vec<String> {
        let host = |address: &str| {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            host.trim_start_matches('[').trim_end_matches(']').to_owned()
        };
        let own = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let mut names = vec![host(&self.advertise), host(&self.listen.to_string()), own.trim().to_owned()];
        names.extend(self.web_hosts.iter().cloned().chain(CLUSTER_NAMES.map(str::to_owned)));
        let is_name = |name: &String| {
            let name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
            name.parse::<IpAddr>().is_ok_and(|address| !address.is_unspecified())
                || !name.is_empty() && name.parse::<IpAddr>().is_err() && name.chars().all(name_char)
        };
        names.retain(is_name);
        names.dedup();
        names
    }

    /// All masters, this one included, by id.
    pub fn masters(&self) -> Vec<(u64, String)> {
        let mut masters: Vec<_> = self.peers.iter().filter(|(id, _)| *id != self.id).cloned().collect();
        masters.push((self.id, self.advertise.clone()));
        masters.sort();
        masters
    }
}

impl Flags {
    /// The configuration file, which may not exist.
    pub(crate) fn config_file(&self) -> &Path {
        self.config
            .as_deref()
            .filter(|path| !path.is_empty())
            .unwrap_or_else(|| CONFIG_FILE.as_ref())
            .as_ref()
    }

    /// Every key with what flag or variable said.
    fn list(&self) -> proffer_support::settings::Flags<'_> {
        [
            ("id", &self.id),
            ("listen", &self.listen),
            ("advertise", &self.advertise),
            ("data-dir", &self.data_dir),
            ("peers", &self.peers),
            ("join", &self.join),
            ("insecure", &self.insecure),
            ("secure", &self.secure),
            ("unencrypted-secrets", &self.unencrypted_secrets),
            ("keys-dir", &self.keys_dir),
            ("services-dir", &self.services_dir),
            ("heartbeat-ms", &self.heartbeat_ms),
            ("offer-timeout-ms", &self.offer_timeout_ms),
            ("preemption-notice-ms", &self.preemption_notice_ms),
            ("preemption-grace-max-ms", &self.preemption_grace_max_ms),
            ("network-pool", &self.network_pool),
            ("networks-per-team", &self.networks_per_team),
            ("network-port", &self.network_port),
            ("web-hosts", &self.web_hosts),
            ("browser-cert", &self.browser_cert),
            ("browser-key", &self.browser_key),
            ("log", &self.log),
            ("log-json", &self.log_json),
        ]
        .into_iter()
        .chain(self.scaling.list())
        .map(|(key, value)| (key, value.as_deref()))
        .collect()
    }
}

/// The names under which tasks find the masters in the cluster's DNS.
const CLUSTER_NAMES: [&str; 3] = ["leader.mesos", "master.mesos", "marathon.mesos"];

fn parse_names(text: &str) -> Result<Vec<String>, String> {
    let names = bare(text).split(',').map(str::trim).filter(|name| !name.is_empty());
    let name = |name: &str| {
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_'));
        if is_name {
            Ok(name.to_owned())
        } else {
            Err(format!("`{name}` is not a host name, such as m1.example.org"))
        }
    };
    names.map(name).collect()
}

fn parse_peers(text: &str) -> Result<Vec<(u64, String)>, String> {
    let mut peers: Vec<(u64, String)> = Vec::new();
    for item in bare(text).split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let (id, address) = item.split_once('=').ok_or_else(|| format!("`{item}` is not ID=HOST:PORT"))?;
        let id = parse_number(id.trim(), 1, u64::MAX)?;
        if peers.iter().any(|(known, _)| *known == id) {
            return Err(format!("master {id} is listed twice"));
        }
        peers.push((id, parse_address(address, PORT)?));
    }
    Ok(peers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(list: &[&str], file: &str) -> Result<Config, Problems> {
        let flags = Flags::try_parse_from(["proffer-master"].iter().chain(list)).expect("flags");
        Config::resolve(Reader::over(flags.list(), file, Path::new("master.toml")))
    }

    #[test]
    fn all_problems_are_told_at_once() {
        let list = ["--id", "0", "--listen", "0.0.0.0:5050", "--peers", "1=a:1,1=b:2"];
        let file = "heartbeat-ms = 1\npeer = \"x\"\n";
        let problems = resolve(&list, file).expect_err("problems").to_string();
        let parts = [
            "id: `0`",
            "listen: 0.0.0.0",
            "advertise:",
            "master 1 is listed twice",
            "heartbeat-ms: `1`",
            "`peer`",
        ];
        for part in parts {
            assert!(problems.contains(part), "{part} in {problems}");
        }
    }

    #[test]
    fn a_master_may_be_among_its_peers() {
        let peers = "1=127.0.0.1:1,2=127.0.0.1:2,3=127.0.0.1:3";
        let config =
            resolve(&["--id", "2", "--listen", "127.0.0.1:2", "--peers", peers], "").expect("settings");
        assert_eq!(config.masters().len(), 3);
        let two = ["--peers", "2=127.0.0.1:2"];
        let problems = resolve(&two, "").expect_err("two masters").to_string();
        assert!(problems.contains("--join"), "{problems}");
        assert!(resolve(&[&two[..], &["--join"]].concat(), "").is_ok_and(|config| config.join));
        assert!(resolve(&["--join"], "").is_err(), "nobody to join");
    }

    #[test]
    fn a_certificate_for_browsers_needs_its_key() {
        let both = "browser-cert = \"/a\"\nbrowser-key = \"/b\"\n";
        let config = resolve(&[], both).expect("settings");
        assert_eq!(config.browser_cert, Some(("/a".into(), "/b".into())));
        let problems = resolve(&["--browser-cert", "/a"], "").expect_err("no key").to_string();
        assert!(problems.contains("browser-key: it is missing"), "{problems}");
        let problems = resolve(&["--browser-key", "b"], "").expect_err("no path").to_string();
        assert!(problems.contains("`b` is not an absolute path"), "{problems}");
    }

    #[test]
    fn a_peer_is_an_id_and_an_address() {
        for wrong in ["1", "x=a:1", "1=a:b", "1=", "1=a:0", "1=a:70000", "0=a:1"] {
            assert!(parse_peers(wrong).is_err(), "{wrong}");
        }
        let peers = parse_peers("\"1 = http://a:1/ , 2=b\"").expect("peers");
        assert_eq!(peers, [(1, "a:1".to_owned()), (2, "b:5050".to_owned())]);
    }
}
