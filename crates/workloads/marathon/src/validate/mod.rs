//! The rules for one app or pod in canonical form, including what proffer cannot run. This file has those of both.

mod app;
mod pod;
mod resident;

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::Serialize;

use crate::id::is_label;
use crate::invalid::{printable, quote};
use crate::labels::{ParsedLabels, Scope};
use crate::lenient::Warnings;
use crate::parse::NETWORK_NAME;
use crate::{
    Artifact, Backoff, Command, CommandCheck, Constraint, ContainerResources, Decimal, Env, EnvValue,
    Invalid, InvalidKind, Labels, Limit, LinuxInfo, Network, NetworkMode, Operator, PathId, Port, Problem,
    PullConfig, ResourceLimits, Secrets, UnreachableStrategy, UpgradeStrategy, limits,
};

pub(crate) use {app::app, pod::pod};

const DAY: u32 = 86_400;
const YEAR: u32 = 365 * DAY;
const NAME: &str = "1 to 63 characters from a-z, 0-9 and '-', starting and ending with a letter or digit";

/// Whether the labels ask for at most one instance at any time.
pub(crate) fn is_single_instance(labels: &Labels) -> bool {
    labels.get("MARATHON_SINGLE_INSTANCE_APP").is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Why a service with these labels cannot have that many instances.
pub(crate) fn too_many_instances(instances: u32, labels: &Labels) -> Option<String> {
    if instances > limits::INSTANCES {
        return Some(format!("got {instances}, expected at most {}", limits::INSTANCES));
    }
    (instances > 1 && is_single_instance(labels)).then(|| {
        format!("got {instances}, expected at most 1 because of the label MARATHON_SINGLE_INSTANCE_APP")
    })
}

/// The labels of a port that declare VIPs, each with the VIP's name as it appears in DNS.
pub(crate) fn vips<'a>(port: &Port<'a>) -> impl Iterator<Item = (&'a String, String, Option<u16>)> + use<'a> {
    port.labels.iter().filter(|(key, _)| key.starts_with("VIP_") || key.starts_with("vip_")).map(
        |(key, value)| {
            let (name, port) = value.trim().rsplit_once(':').unwrap_or((value, ""));
            (key, name.replace('/', "").to_ascii_lowercase(), port.parse().ok())
        },
    )
}

impl Constraint {
    /// Applies the rules for the constraints of a service.
    pub fn check(constraints: &[Self]) -> Result<(), String> {
        let (secrets, warnings) = &Default::default();
        let mut rules = Rules { problems: Vec::new(), secrets, prefix: "", warnings };
        rules.constraints("", constraints, "");
        rules.problems.into_iter().next().map_or(Ok(()), |problem| Err(problem.message))
    }
}

struct Rules<'a> {
    problems: Vec<Problem>,
    secrets: &'a Secrets,
    prefix: &'a str,
    warnings: &'a Warnings,
}

impl<'a> Rules<'a> {
    /// The size comes first, because it bounds the work of the other rules.
    fn new(
        spec: &impl Serialize,
        secrets: &'a Secrets,
        prefix: &'a str,
        warnings: &'a Warnings,
    ) -> Result<Self, Invalid> {
        let size = serde_json::to_vec(spec).expect("all keys are strings").len();
        if size > limits::SPEC_BYTES {
            let message = format!(
                "the definition has {} KiB; the limit is {} KiB",
                size.div_ceil(1024),
                limits::SPEC_BYTES >> 10
            );
            return Err(Invalid::rule("/", message));
        }
        Ok(Self { problems: Vec::new(), secrets, prefix, warnings })
    }

    fn finish(self) -> Result<(), Invalid> {
        if self.problems.is_empty() {
            Ok(())
        } else {
            Err(Invalid { kind: InvalidKind::Rule, problems: self.problems })
        }
    }

    fn refuse(&mut self, path: &str, message: impl Into<String>) {
        if self.problems.len() < limits::PROBLEMS {
            self.problems.push(Problem::new(path, message));
        }
    }

    fn require(&mut self, holds: bool, path: &str, message: &str) {
        if !holds {
            self.refuse(path, message);
        }
    }

    fn expect(&mut self, holds: bool, path: &str, got: &str, expected: &str) {
        if !holds {
            self.refuse(path, format!("got {}, expected {expected}", quote(got)));
        }
    }

    fn range<T: PartialOrd + std::fmt::Display>(&mut self, path: &str, got: T, min: T, max: T) {
        if got < min || got > max {
            self.refuse(path, format!("got {got}, expected {min} to {max}"));
        }
    }

    fn count(&mut self, path: &str, count: usize, max: usize) {
        if count > max {
            self.refuse(path, format!("has {count} entries; the limit is {max}"));
        }
    }

    fn name<'n>(&mut self, path: &str, name: &'n str, seen: &mut BTreeSet<&'n str>) {
        self.expect(is_label(name) && name.len() <= 63, path, name, NAME);
        if !seen.insert(name) {
            self.refuse(path, format!("the name {} is used twice", quote(name)));
        }
    }

    fn service(&mut self, id: &PathId, labels: &ParsedLabels, networks: &[Network]) {
        self.require(!id.is_root(), "/id", "must not be empty or '/'");
        let reserved = matches!(id.name(), "restart" | "tasks" | "versions");
        self.require(
            !reserved,
            "/id",
            "must not end in restart, tasks or versions, which are routes of the API",
        );
        self.problems.extend_from_slice(labels.problems());
        self.placeholders("", labels);
        for key in labels.keys() {
            self.require(
                !key.is_empty() && !key.contains(char::is_control),
                "/labels",
                "a key is empty or has a control character",
            );
        }
        for warning in labels.misspelled(Scope::Services) {
            self.warnings.add(format!("{}{}", self.prefix, warning.path), warning.message);
        }
        for (name, secret) in self.secrets {
            self.require(
                !secret.source.is_empty(),
                &format!("/secrets/{}/source", printable(name)),
                "must not be empty",
            );
        }
        match networks {
            [_, _, ..] => self.refuse("/networks", "must have one entry: a task joins one network"),
            [Network { mode: NetworkMode::Container, name, .. }] => {
                self.require(name.as_deref().is_some_and(is_label), "/networks(0)/name", NETWORK_NAME);
            }
            _ => self.require(
                networks.iter().all(|n| n.name.is_none()),
                "/networks(0)/name",
                "host and container/bridge networks have no name",
            ),
        }
    }

    fn placeholders(&mut self, at: &str, labels: &ParsedLabels) {
        labels.placeholders().for_each(|it| self.refuse(&format!("{at}{}", it.path), it.message));
    }

    /// A port can name only the network that the service joins.
    fn network_names(&mut self, path: &str, names: &[String], networks: &[Network]) {
        let is_joined = names.iter().all(|name| Some(name.as_str()) == crate::common::named(networks));
        self.require(is_joined, path, "can list only the name in networks");
    }

    fn instances(&mut self, path: &str, instances: u32, labels: &Labels) {
        if let Some(message) = too_many_instances(instances, labels) {
            self.refuse(path, message);
        }
    }

    fn user(&mut self, path: &str, user: Option<&str>) {
        let Some(user) = user else { return };
        let part = |part: &str| {
            !part.is_empty() && !part.contains(|c: char| c.is_whitespace() || c.is_control() || c == '/')
        };
        self.expect(
            user.len() <= 255 && user.split(':').count() <= 2 && user.split(':').all(part),
            path,
            user,
            "a name, UID or UID:GID",
        );
    }

    fn env(&mut self, at: &str, env: &Env) {
        for (name, value) in env {
            let path = format!("{at}/{}", printable(name));
            self.expect(
                !name.is_empty() && !name.contains(['=', '\0']),
                &path,
                name,
                "a variable name without '='",
            );
            match value {
                EnvValue::Text(text) => {
                    self.require(!text.contains('\0'), &path, "must not contain a NUL character")
                }
                EnvValue::Secret { secret } => self.secret(&format!("{path}/secret"), Some(secret)),
            }
        }
    }

    fn secret(&mut self, path: &str, name: Option<&str>) {
        if let Some(name) = name.filter(|name| !self.secrets.contains_key(*name)) {
            self.refuse(path, format!("{} is not declared in secrets", quote(name)));
        }
    }

    fn resources(
        &mut self,
        at: &str,
        request: ContainerResources,
        limits_at: &str,
        limits: Option<ResourceLimits>,
    ) {
        self.range(&format!("{at}/cpus"), request.cpus, Decimal::milli(1), Decimal::whole(1_000_000));
        self.range(&format!("{at}/mem"), request.mem, Decimal::ZERO, Decimal::whole(1 << 30));
        self.range(&format!("{at}/disk"), request.disk, Decimal::ZERO, Decimal::whole(u32::MAX));
        self.range(&format!("{at}/gpus"), request.gpus, 0, 1_024);
        let limits = limits.unwrap_or_default();
        for (key, limit, request) in [("cpus", limits.cpus, request.cpus), ("mem", limits.mem, request.mem)] {
            if let Some(Limit::Amount(limit)) = limit
                && limit < request
            {
                self.refuse(
                    &format!("{limits_at}/{key}"),
                    format!("got {limit}, expected at least the request of {request}"),
                );
            }
        }
    }

    fn constraints(&mut self, at: &str, constraints: &[Constraint], value_at: &str) {
        self.count(at, constraints.len(), limits::CONSTRAINTS);
        for (index, constraint) in constraints.iter().enumerate().take(limits::CONSTRAINTS) {
            let field = constraint.field();
            let known = matches!(field, "@hostname" | "@region" | "@zone")
                || !(field.is_empty() || field.starts_with('@'));
            self.expect(known, &format!("{at}({index})"), field, "@hostname, @region, @zone or an attribute");
            let path = format!("{at}({index}){value_at}");
            let name = constraint.operator().as_str();
            match (constraint.operator(), constraint.value()) {
                (_, Some(value)) if value.len() > limits::PATTERN_BYTES => {
                    self.refuse(
                        &path,
                        format!("has {} bytes; the limit is {}", value.len(), limits::PATTERN_BYTES),
                    );
                }
                (Operator::Unique, Some(_)) => {
                    self.refuse(&path, "UNIQUE takes no value; use MAX_PER for a number")
                }
                (Operator::MaxPer | Operator::Like | Operator::Unlike | Operator::Is, None) => {
                    self.refuse(&path, format!("{name} needs a value"))
                }
                (Operator::GroupBy | Operator::MaxPer, Some(value)) => {
                    self.expect(
                        constraint.count().is_some_and(|count| count > 0),
                        &path,
                        value,
                        "a positive whole number",
                    );
                }
                (Operator::Like | Operator::Unlike, Some(pattern)) => match constraint.regex() {
                    Ok(regex) => self.require(
                        !backtracks(regex, pattern),
                        &path,
                        "the regular expression backtracks too much; simplify it",
                    ),
                    Err(error) => self.refuse(
                        &path,
                        format!("the regular expression is invalid or too large: {}", printable(error)),
                    ),
                },
                _ => {}
            }
        }
    }

    fn artifacts(&mut self, at: &str, artifacts: &[Artifact]) {
        self.count(at, artifacts.len(), limits::DOWNLOADS);
        for (index, artifact) in artifacts.iter().enumerate() {
            let path = format!("{at}({index})/uri");
            // The URL may hold a password, so messages do not repeat it.
            match artifact.uri.split_once("://") {
                Some(("http" | "https", rest)) => {
                    let valid =
                        !rest.is_empty() && !rest.contains(|c: char| c.is_whitespace() || c.is_control());
                    self.require(valid, &path, "is not a valid URL; write a space as %20");
                }
                _ if artifact.uri.ends_with("docker.tar.gz") => {
                    self.refuse(
                        &path,
                        "only http and https URLs are supported; for registry credentials use pullConfig",
                    );
                }
                _ => self.refuse(&path, "only http and https URLs are supported"),
            }
            if let Some(dest) = &artifact.dest_path {
                let valid = !dest.starts_with('/') && !climbs(dest);
                self.expect(valid, &format!("{at}({index})/destPath"), dest, "a relative path without '..'");
            }
        }
    }

    fn upgrade(&mut self, at: &str, strategy: UpgradeStrategy, labels: &Labels) {
        for (key, value) in [
            ("minimumHealthCapacity", strategy.minimum_health_capacity),
            ("maximumOverCapacity", strategy.maximum_over_capacity),
        ] {
            let path = format!("{at}/{key}");
            if is_single_instance(labels) && value != Decimal::ZERO {
                self.refuse(
                    &path,
                    format!("got {value}, expected 0.0 because of the label MARATHON_SINGLE_INSTANCE_APP"),
                );
            } else {
                self.range(&path, value, Decimal::ZERO, Decimal::ONE);
            }
        }
    }

    fn unreachable(&mut self, at: &str, strategy: UnreachableStrategy) {
        if let UnreachableStrategy::Enabled(times) = strategy {
            let ordered = times.inactive_after_seconds <= times.expunge_after_seconds;
            self.require(
                ordered,
                &format!("{at}/inactiveAfterSeconds"),
                "must not exceed expungeAfterSeconds",
            );
        }
    }

    fn backoff(&mut self, [first, factor, most]: [&str; 3], backoff: Backoff) {
        self.range(first, backoff.backoff, Decimal::ZERO, Decimal::whole(YEAR));
        self.range(factor, backoff.backoff_factor, Decimal::ONE, Decimal::whole(1_000_000));
        self.range(most, backoff.max_launch_delay, Decimal::ZERO, Decimal::whole(YEAR));
    }

    fn linux(&mut self, at: &str, info: Option<&LinuxInfo>) {
        let unconfined =
            info.and_then(|info| info.seccomp.as_ref()).is_some_and(|seccomp| seccomp.unconfined);
        self.require(
            !unconfined,
            &format!("{at}/seccomp/unconfined"),
            "unconfined containers are not supported",
        );
    }

    fn image(&mut self, path: &str, image: &str, pull_at: &str, pull: Option<&PullConfig>) {
        let valid = !image.is_empty()
            && image.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-/:@+[]".contains(&b));
        self.expect(valid, path, image, "an image reference such as nginx:1.27");
        self.secret(&format!("{pull_at}/pullConfig/secret"), pull.map(|pull| pull.secret.as_str()));
    }

    fn source(&mut self, path: &str, source: Option<&str>) {
        if let Some(source) = source {
            self.expect(!source.is_empty() && !climbs(source), path, source, "a path without '..'");
        }
    }

    fn mount_point(&mut self, path: &str, target: &str, seen: &mut BTreeSet<String>) {
        let parts: Vec<&str> = crate::resident::parts(target).collect();
        let absolute = target.starts_with('/');
        self.expect(
            !parts.is_empty() && !climbs(target),
            path,
            target,
            "a path below the root or the sandbox, without '..'",
        );
        if absolute && matches!(parts[..], ["proc" | "sys" | "dev", ..] | ["mnt"] | ["mnt", "proffer", ..]) {
            self.refuse(path, "volumes at /mnt or in /proc, /sys, /dev and /mnt/proffer are not supported");
        }
        if !seen.insert(format!("{absolute}{}", parts.join("/"))) {
            self.refuse(path, format!("{} is used twice", quote(target)));
        }
    }

    fn ports(
        &mut self,
        list: &str,
        ports: &[Port],
        [host_key, service_key]: [&str; 2],
        place: impl Fn(usize) -> String,
    ) {
        self.count(list, ports.len(), limits::PORTS);
        let (mut names, mut host_ports, mut service_ports) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for (index, port) in ports.iter().enumerate() {
            let at = place(index);
            if let Some(name) = port.name {
                self.name(&format!("{at}/name"), name, &mut names);
            }
            let twice = |number: u16| {
                format!(r#"port {number} is used twice; for both protocols use one entry with "udp,tcp""#)
            };
            if port.host_port != 0 && !host_ports.insert(port.host_port) {
                self.refuse(&format!("{at}/{host_key}"), twice(port.host_port));
            } else if port.service_port != 0 && !service_ports.insert(port.service_port) {
                self.refuse(&format!("{at}/{service_key}"), twice(port.service_port));
            }
            for (key, name, number) in vips(port) {
                let path = format!("{at}/labels/{}", printable(key));
                let named = name.len() <= 128
                    && name.split('.').all(|part| part.len() <= 63 && is_label(&part.replace('_', "-")));
                if name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
                    self.refuse(
                        &path,
                        "VIPs with an IP address are not supported; use a name, as in /web:80",
                    );
                } else {
                    self.expect(
                        named && number.is_some_and(|number| number > 0),
                        &path,
                        &port.labels[key],
                        "NAME:PORT, such as /web:80",
                    );
                    self.require(port.protocol.tcp(), &path, "VIPs are not supported on UDP ports");
                }
            }
        }
    }

    fn timing(&mut self, at: &str, interval: u32, timeout: u32, delay: u32, grace: u32) {
        self.range(&format!("{at}/intervalSeconds"), interval, 1, YEAR);
        self.range(&format!("{at}/timeoutSeconds"), timeout, 1, YEAR);
        self.range(&format!("{at}/delaySeconds"), delay, 0, YEAR);
        self.range(&format!("{at}/gracePeriodSeconds"), grace, 0, YEAR);
    }

    fn http_path(&mut self, at: &str, path: Option<&str>) {
        let path = path.unwrap_or("/");
        self.expect(
            path.bytes().all(|b| b.is_ascii_graphic()),
            &format!("{at}/path"),
            path,
            "a percent-encoded path without spaces",
        );
    }

    fn command(&mut self, path: &str, command: &Command) {
        let empty = match command {
            Command::Shell(line) => line.is_empty(),
            Command::Argv(argv) => argv.is_empty(),
        };
        self.require(!empty, path, "must not be empty");
    }

    fn one_probe(&mut self, at: &str, http: bool, tcp: bool, exec: Option<&CommandCheck>) {
        let given = [http, tcp, exec.is_some()].into_iter().filter(|given| *given).count();
        self.require(given == 1, at, "needs exactly one of http, tcp and exec");
        if let Some(exec) = exec {
            self.command(&format!("{at}/exec/command"), &exec.command);
        }
    }
}

fn climbs(path: &str) -> bool {
    path.split('/').any(|part| part == "..")
}

/// Whether a near miss exceeds the backtracking limit. Only look-around and back-references backtrack at all.
///
/// This cannot find every such expression. Those that it misses are stopped by the same limit when they are matched.
fn backtracks(regex: &fancy_regex::Regex, pattern: &str) -> bool {
    let letters: BTreeSet<char> =
        pattern.chars().filter(char::is_ascii_alphanumeric).take(8).chain(['a', '0']).collect();
    letters.into_iter().any(|letter| regex.is_match(&format!("{}!", letter.to_string().repeat(40))).is_err())
}
