//! marathon-lb's labels. Only values that pass the checks here ever reach HAProxy's configuration.

use std::collections::BTreeSet;

use proffer_marathon::{FixedPort, Spec, Warning, duration_ms, limits};
use proffer_types::Role;
use proffer_types::settings::parse_secret;
use serde::{Deserialize, Serialize};

const PREFIX: &str = "HAPROXY_";
/// The group that the edge serves.
const GROUP: &str = "external";
/// The warning for a service in another group.
pub(crate) const NOT_SELECTED: &str =
    "the edge proxy does not route this service: it needs a TCP port and HAPROXY_GROUP=external";
/// Most host names, and most paths, of one port.
const NAMES_MAX: usize = 32;
/// Most combinations of host name and path of one service. Each is a rule that every request may be compared with.
const RULES_MAX: usize = 256;
const HOST_BYTES_MAX: usize = 253;
const TIMEOUTS_MS: std::ops::RangeInclusive<u64> = 1_000..=86_400_000;
const PATH_BYTES_MAX: usize = 200;

/// What HAProxy understands of the traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// It balances connections.
    #[default]
    Tcp,
    /// It balances requests.
    Http,
}

/// The algorithms with which HAProxy can add servers at run time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Balance {
    #[default]
    RoundRobin,
    LeastConn,
    Random,
    Source,
    Uri,
}

/// How a backend treats its traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Behaviour {
    pub(crate) mode: Mode,
    pub(crate) balance: Balance,
    pub(crate) sticky: bool,
    pub(crate) redirect_to_https: bool,
    /// How long a server may be silent.
    #[serde(default)]
    pub(crate) timeout_ms: Option<u64>,
}

/// What the labels ask for one port of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Exposed {
    pub(crate) index: usize,
    pub(crate) hosts: Vec<String>,
    pub(crate) paths: Vec<String>,
    pub(crate) port: Option<u16>,
    /// A further listener, with any number.
    pub(crate) published: Option<FixedPort>,
    /// It gets the TLS connections for the host names of its service.
    pub(crate) passthrough: bool,
    /// The secret with the certificate for its host names.
    pub(crate) certificate: Option<(Role, String)>,
    pub(crate) behaviour: Behaviour,
}

/// Whether a service has any of marathon-lb's labels.
pub(crate) fn has_labels(spec: &Spec) -> bool {
    spec.labels().keys().any(|label| label.starts_with(PREFIX))
}

pub(crate) fn warning(label: &str, message: impl Into<String>) -> Warning {
    let label: String = label.chars().take(80).map(|c| if c.is_control() { '?' } else { c }).collect();
    Warning { path: format!("/labels/{label}"), message: message.into() }
}

/// The port index and the rest of a label such as `HAPROXY_0_VHOST`.
fn indexed(label: &str) -> Option<(usize, &str)> {
    let (index, name) = label.strip_prefix(PREFIX)?.split_once('_')?;
    Some((index.parse().ok()?, name))
}

/// `internal` and names like `external2` are usual for the groups of other proxies.
fn is_misspelled(group: &str) -> bool {
    !group.starts_with(GROUP) && proffer_marathon::nearest(group, &[GROUP, "internal"]) == Some(GROUP)
}

/// The ports that a service exposes.
pub(crate) fn read(spec: &Spec) -> (Vec<Exposed>, Vec<Warning>) {
    let (labels, mut all, mut warnings) = (spec.labels(), Vec::new(), Vec::new());
    if !has_labels(spec) {
        return (all, warnings);
    }
    let ports = spec.ports();
    for label in labels.keys().filter(|label| label.starts_with(PREFIX)) {
        let is_known =
            matches!(&label[PREFIX.len()..], "GROUP" | "APP_ID") || label.starts_with("HAPROXY_DEPLOYMENT_");
        match indexed(label) {
            Some((index, _)) if index >= ports.len() => {
                warnings.push(warning(
                    label,
                    format!("has no effect: the service has no port with index {index}"),
                ));
            }
            None if !is_known => warnings.push(warning(label, "is not supported, and has no effect")),
            _ => {}
        }
    }
    let (mut is_selected, mut rules) = (false, 0);
    let published = std::collections::BTreeMap::from_iter(spec.published());
    for (index, port) in
        ports.iter().enumerate().filter(|(index, port)| port.protocol.tcp() || published.contains_key(index))
    {
        let groups = labels.get(&format!("{PREFIX}{index}_GROUP")).or_else(|| labels.get("HAPROXY_GROUP"));
        if !groups.is_some_and(|groups| words(groups).any(|group| group == GROUP || group == "*")) {
            if let Some(group) = groups.and_then(|groups| words(groups).find(|group| is_misspelled(group))) {
                let message = format!("port {index} is in the group `{group}`; did you mean `{GROUP}`?");
                warnings.push(warning("HAPROXY_GROUP", message));
            }
            continue;
        }
        is_selected = true;
        match read_port(spec, index, port, published.get(&index).copied(), &mut warnings) {
            Ok(None) => {}
            Ok(Some(exposed)) => {
                rules += exposed.hosts.len() * exposed.paths.len().max(1);
                if rules > RULES_MAX && !exposed.hosts.is_empty() {
                    let message = format!(
                        "a service can have {RULES_MAX} combinations of host name and path; port {index} is not routed"
                    );
                    warnings.push(warning(&format!("{PREFIX}{index}_VHOST"), message));
                } else {
                    all.push(exposed);
                }
            }
            Err(mut wrong) => {
                wrong.message += &format!("; port {index} is not routed");
                warnings.push(wrong);
            }
        }
    }
    if !is_selected {
        warnings.push(warning("HAPROXY_GROUP", NOT_SELECTED));
    }
    (all, warnings)
}

/// The same without the warnings.
pub(crate) fn exposed(spec: &Spec) -> Vec<Exposed> {
    read(spec).0
}

fn read_port(
    spec: &Spec,
    index: usize,
    own: &proffer_marathon::Port<'_>,
    published: Option<FixedPort>,
    warnings: &mut Vec<Warning>,
) -> Result<Option<Exposed>, Warning> {
    let label = |name: &str| format!("{PREFIX}{index}_{name}");
    let mut exposed = Exposed { index, published, ..Exposed::default() };
    let (mut mode, mut port) = (None, own.service_port);
    for (key, value) in spec.labels().iter() {
        let Some((_, name)) = indexed(key).filter(|(of, _)| *of == index) else { continue };
        let wrong = |message: &str| warning(key, message);
        let word = value.trim().to_ascii_lowercase();
        let flag = || flag(value).ok_or_else(|| wrong("must be true or false"));
        match name {
            "GROUP" => {}
            "ENABLED" if flag()? => {}
            "ENABLED" => return Ok(None),
            "PUBLISH" if published.is_none_or(|it| it.number == 0) => {
                return Err(wrong("must be a port number"));
            }
            "PUBLISH" if !own.protocol.tcp() && !own.published => {
                return Err(wrong("needs a hostPort for UDP"));
            }
            "PUBLISH" => {}
            _ if !own.protocol.tcp() => return Err(wrong("is only for TCP ports")),
            "VHOST" => {
                let message = "must be 1 to 32 host names separated by commas, such as www.example.com or *.example.com";
                exposed.hosts = list(&word, is_host).ok_or_else(|| wrong(message))?;
            }
            "PATH" => {
                let message = "must be 1 to 32 path prefixes of letters, digits and /-._~%+:@=, such as /api";
                exposed.paths = list(value, is_path).ok_or_else(|| wrong(message))?;
            }
            "PORT" => port = word.parse().map_err(|_| wrong("must be a port number"))?,
            "MODE" if word == "http" => mode = Some(Mode::Http),
            "MODE" if word == "tcp" => mode = Some(Mode::Tcp),
            "MODE" => return Err(wrong("must be http or tcp")),
            "BALANCE" => {
                exposed.behaviour.balance = match word.as_str() {
                    "roundrobin" | "static-rr" => Balance::RoundRobin,
                    "leastconn" => Balance::LeastConn,
                    "random" => Balance::Random,
                    "source" => Balance::Source,
                    "uri" => Balance::Uri,
                    _ => return Err(wrong("must be roundrobin, leastconn, random, source or uri")),
                }
            }
            "TIMEOUT" => {
                let timeout = duration_ms(&word).filter(|ms| TIMEOUTS_MS.contains(ms));
                exposed.behaviour.timeout_ms =
                    Some(timeout.ok_or_else(|| wrong("must be a duration from 1s to 24h, such as 5m"))?);
            }
            "SSL_CERT" => {
                let is_own =
                    |(role, _): &(Role, _)| Role::new(spec.role()).is_ok_and(|own| own.team() == role.team());
                let message = "must name a secret of the service's team as ROLE/NAME";
                exposed.certificate =
                    Some(parse_secret(value.trim()).ok().filter(is_own).ok_or_else(|| wrong(message))?);
            }
            "PASSTHROUGH" => exposed.passthrough = flag()?,
            "STICKY" => exposed.behaviour.sticky = flag()?,
            "REDIRECT_TO_HTTPS" => exposed.behaviour.redirect_to_https = flag()?,
            // It may be an access restriction, so the port must not be exposed without it.
            _ => return Err(wrong("is not supported: labels cannot add HAProxy configuration")),
        }
    }
    if !own.protocol.tcp() {
        return Ok(Some(exposed));
    }
    let has_hosts = !exposed.hosts.is_empty();
    let is_on = |number| published.is_some_and(|it| it.number == number);
    let behaviour = &mut exposed.behaviour;
    let usual = if has_hosts || is_on(80) { Mode::Http } else { Mode::Tcp };
    behaviour.mode = mode.unwrap_or(usual);
    if exposed.passthrough && behaviour.mode == Mode::Http {
        return Err(warning(&label("PASSTHROUGH"), "needs the mode tcp; put the host names on another port"));
    }
    if is_on(if behaviour.mode == Mode::Http { 443 } else { 80 }) {
        return Err(warning(&label("PUBLISH"), "needs the mode http for port 80, and tcp for port 443"));
    }
    if behaviour.mode == Mode::Tcp && (has_hosts || behaviour.sticky || behaviour.balance == Balance::Uri) {
        return Err(warning(
            &label("MODE"),
            "must be http for a virtual host, sticky sessions or balancing by URI",
        ));
    }
    if !has_hosts
        && (exposed.certificate.is_some() || behaviour.redirect_to_https || !exposed.paths.is_empty())
    {
        warnings.push(warning(
            &label("VHOST"),
            "is missing, so PATH, SSL_CERT and REDIRECT_TO_HTTPS have no effect",
        ));
    }
    exposed.port = Some(port).filter(|port| limits::EDGE_PORTS.contains(port));
    if exposed.port.is_none() && (port != 0 || !(has_hosts || published.is_some())) {
        let message = format!(
            "the edge proxy cannot listen on service port {port}: set this label to a port from 10000 to 20000"
        );
        warnings.push(warning(&label("PORT"), message));
    }
    Ok((has_hosts || exposed.port.is_some() || published.is_some()).then_some(exposed))
}

/// What the labels name, even if they are invalid, without the host names that nobody holds. It must never be routed.
pub(crate) fn named(spec: &Spec, is_held: impl Fn(&str) -> bool) -> Vec<Exposed> {
    let ports = if has_labels(spec) { spec.ports() } else { Vec::new() };
    let all = ports.iter().enumerate().filter_map(|(index, port)| {
        let label =
            |name: &str| spec.labels().get(&format!("{PREFIX}{index}_{name}")).map_or("", |it| it.trim());
        let hosts = BTreeSet::from_iter(words(label("VHOST")).map(str::to_ascii_lowercase));
        (flag(label("ENABLED")) != Some(false)).then(|| Exposed {
            index,
            hosts: hosts.into_iter().filter(|host| is_held(host)).collect(),
            paths: words(label("PATH")).filter(|it| is_path(it)).take(NAMES_MAX).map(str::to_owned).collect(),
            port: Some(label("PORT").parse().unwrap_or(port.service_port)),
            ..Exposed::default()
        })
    });
    all.collect()
}

fn flag(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "0" => Some(false),
        _ => None,
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', ' ']).filter(|word| !word.is_empty())
}

fn list(text: &str, is_valid: fn(&str) -> bool) -> Option<Vec<String>> {
    let items: BTreeSet<&str> = words(text.trim()).collect();
    let is_valid = (1..=NAMES_MAX).contains(&items.len()) && items.iter().all(|item| is_valid(item));
    is_valid.then(|| items.into_iter().map(str::to_owned).collect())
}

/// A leading `-` would be read as a flag of the ACL.
fn is_host(host: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let name = host.strip_prefix("*.").filter(|domain| domain.contains('.')).unwrap_or(host);
    host.len() <= HOST_BYTES_MAX && name.split('.').all(is_label)
}

/// The wildcard that covers a host name. As in certificates, it stands for exactly one label.
pub(crate) fn wildcard_of(host: &str) -> Option<String> {
    Some(format!("*.{}", host.split_once('.').filter(|(first, _)| *first != "*")?.1))
}

fn is_path(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%+:@=".contains(&byte);
    path.starts_with('/') && path.len() <= PATH_BYTES_MAX && path.bytes().all(is_plain)
}
