//! The rules for one app or pod in canonical form, including what proffer cannot run.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::Serialize;

use crate::id::is_label;
use crate::invalid::{printable, quote};
use crate::lenient::{Warnings, nearest};
use crate::parse::NAMED_NETWORK;
use crate::{
    App, Artifact, Backoff, Command, CommandCheck, Constraint, ContainerResources, Decimal, DeployPolicy,
    DockerOptions, EndpointCheck, Env, EnvValue, HealthProtocol, Invalid, InvalidKind, IpcMode, Labels,
    Limit, LinuxInfo, Network, NetworkMode, Operator, PathId, Pod, PodContainer, Port, PortCheck, Problem,
    PullConfig, ResourceLimits, Secrets, UnreachableStrategy, UpgradeStrategy, limits,
};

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

/// Paths are relative to the app. `prefix` is its place in the document, for warnings.
pub(crate) fn app(app: &App, prefix: &str, warnings: &Warnings) -> Result<(), Invalid> {
    let mut rules = Rules::new(app, &app.secrets, prefix, warnings)?;
    rules.service(&app.id, &app.labels, &app.networks);
    rules.instances("/instances", app.instances, &app.labels);
    let has_args = !app.args.is_empty();
    rules.require(app.cmd.is_none() || !has_args, "/cmd", "cannot be combined with args");
    rules.require(
        app.cmd.is_some() || has_args || app.docker().is_some(),
        "/cmd",
        "one of cmd, args and container.docker.image is required",
    );
    rules.require(matches!(&*app.executor, "" | "//cmd"), "/executor", "custom executors are not supported");
    rules.user("/user", app.user.as_deref());
    rules.env("/env", &app.env);
    let request = ContainerResources { cpus: app.cpus, mem: app.mem, disk: app.disk, gpus: app.gpus };
    rules.resources("", request, "/resourceLimits", app.resource_limits);
    rules.constraints("/constraints", &app.constraints, "(2)");
    rules.artifacts("/fetch", &app.fetch);
    rules.upgrade("/upgradeStrategy", app.upgrade_strategy, &app.labels);
    rules.unreachable("/unreachableStrategy", app.unreachable_strategy);
    rules.backoff(
        ["/backoffSeconds", "/backoffFactor", "/maxLaunchDelaySeconds"],
        Backoff {
            backoff: app.backoff_seconds,
            backoff_factor: app.backoff_factor,
            max_launch_delay: app.max_launch_delay_seconds,
        },
    );
    rules.range("/taskKillGracePeriodSeconds", app.task_kill_grace_period_seconds.unwrap_or(0), 0, DAY);
    rules.app_container(app);
    let list = if app.port_definitions.is_some() { "/portDefinitions" } else { "/container/portMappings" };
    let keys = if app.port_definitions.is_some() { ["port", "port"] } else { ["hostPort", "servicePort"] };
    rules.ports(list, &app.ports(), keys, |index| format!("{list}({index})"));
    rules.app_checks(app);
    rules.finish()
}

/// As [`app`].
pub(crate) fn pod(pod: &Pod, prefix: &str, warnings: &Warnings) -> Result<(), Invalid> {
    let mut rules = Rules::new(pod, &pod.secrets, prefix, warnings)?;
    rules.service(&pod.id, &pod.labels, &pod.networks);
    rules.instances("/scaling/instances", pod.scaling.instances, &pod.labels);
    rules.user("/user", pod.user.as_deref());
    rules.env("/environment", &pod.environment);
    rules.linux("/linuxInfo", pod.linux_info.as_ref());
    rules.require(
        pod.legacy_shared_cgroups != Some(true),
        "/legacySharedCgroups",
        "is not supported: each container has its own limits",
    );
    let scheduling = &pod.scheduling;
    rules.constraints("/scheduling/placement/constraints", &scheduling.placement.constraints, "/value");
    rules.upgrade("/scheduling/upgrade", scheduling.upgrade, &pod.labels);
    rules.unreachable("/scheduling/unreachableStrategy", scheduling.unreachable_strategy);
    rules.backoff(
        [
            "/scheduling/backoff/backoff",
            "/scheduling/backoff/backoffFactor",
            "/scheduling/backoff/maxLaunchDelay",
        ],
        scheduling.backoff,
    );

    let mut names = BTreeSet::new();
    rules.count("/volumes", pod.volumes.len(), limits::VOLUMES);
    for (index, volume) in pod.volumes.iter().enumerate() {
        let at = format!("/volumes({index})");
        rules.name(&format!("{at}/name"), &volume.name, &mut names);
        rules.require(
            volume.host.is_none() || volume.secret.is_none(),
            &at,
            "cannot have both host and secret",
        );
        rules.source(&format!("{at}/host"), volume.host.as_deref());
        rules.secret(&format!("{at}/secret"), volume.secret.as_deref());
    }

    let mut names = BTreeSet::new();
    let mut places = Vec::new();
    rules.require(!pod.containers.is_empty(), "/containers", "a pod needs at least one container");
    rules.count("/containers", pod.containers.len(), limits::CONTAINERS);
    for (index, container) in pod.containers.iter().enumerate() {
        let at = format!("/containers({index})");
        rules.name(&format!("{at}/name"), &container.name, &mut names);
        rules.pod_container(&at, pod, container);
        places.extend((0..container.endpoints.len()).map(|number| format!("{at}/endpoints({number})")));
    }
    rules.ports("/containers", &pod.ports(), ["hostPort", ""], |index| places[index].clone());
    rules.finish()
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

    fn service(&mut self, id: &PathId, labels: &Labels, networks: &[Network]) {
        self.require(!id.is_root(), "/id", "must not be empty or '/'");
        let reserved = matches!(id.name(), "restart" | "tasks" | "versions");
        self.require(
            !reserved,
            "/id",
            "must not end in restart, tasks or versions, which are routes of the API",
        );
        self.problems.extend(DeployPolicy::parse(labels).1);
        for key in labels.keys() {
            self.require(
                !key.is_empty() && !key.contains(char::is_control),
                "/labels",
                "a key is empty or has a control character",
            );
            if key.starts_with("PROFFER_")
                && let Some(meant) =
                    nearest(&printable(key), &DeployPolicy::LABELS).filter(|meant| meant != key)
            {
                self.warnings.add(
                    format!("{}/labels/{}", self.prefix, printable(key)),
                    format!("has no effect; did you mean '{meant}'?"),
                );
            }
        }
        for (name, secret) in self.secrets {
            self.require(
                !secret.source.is_empty(),
                &format!("/secrets/{}/source", printable(name)),
                "must not be empty",
            );
        }
        let named = networks.iter().position(|network| network.mode == NetworkMode::Container);
        match named {
            Some(index) => self.refuse(&format!("/networks({index})/mode"), NAMED_NETWORK),
            None if networks.len() > 1 => {
                self.refuse("/networks", "must have one entry: host or container/bridge")
            }
            None => self.require(
                networks.iter().all(|n| n.name.is_none()),
                "/networks(0)/name",
                "host and container/bridge networks have no name",
            ),
        }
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
        self.require(request.gpus == 0, &format!("{at}/gpus"), "GPUs are not supported");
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
        let parts: Vec<&str> = target.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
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

    fn app_container(&mut self, app: &App) {
        let Some(container) = &app.container else { return };
        self.linux("/container/linuxInfo", container.linux_info.as_ref());
        if let Some(docker) = &container.docker {
            self.image(
                "/container/docker/image",
                &docker.image,
                "/container/docker",
                docker.pull_config.as_ref(),
            );
            self.require(
                !docker.privileged,
                "/container/docker/privileged",
                "privileged containers are not supported",
            );
            for (index, parameter) in docker.parameters.iter().enumerate() {
                let path = format!("/container/docker/parameters({index})");
                let mut options = DockerOptions::default();
                if let Err(message) = options.add(parameter) {
                    self.refuse(&path, message);
                }
                self.user(&path, options.user.as_deref());
            }
        }
        let mut targets = BTreeSet::new();
        self.count("/container/volumes", container.volumes.len(), limits::VOLUMES);
        for (index, volume) in container.volumes.iter().enumerate() {
            let at = format!("/container/volumes({index})");
            self.require(
                volume.host_path.is_some() != volume.secret.is_some(),
                &at,
                "needs either hostPath or secret",
            );
            self.mount_point(&format!("{at}/containerPath"), &volume.container_path, &mut targets);
            self.source(&format!("{at}/hostPath"), volume.host_path.as_deref());
            self.secret(&format!("{at}/secret"), volume.secret.as_deref());
        }
        if app.networks.iter().all(|network| network.mode != NetworkMode::Container) {
            for (index, mapping) in app.port_mappings().iter().enumerate() {
                self.require(
                    mapping.network_names.is_empty(),
                    &format!("/container/portMappings({index})/networkNames"),
                    NAMED_NETWORK,
                );
            }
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

    fn port_index(&mut self, at: &str, index: Option<u16>, ports: usize) {
        if let Some(index) = index.filter(|index| usize::from(*index) >= ports) {
            self.refuse(
                &format!("{at}/portIndex"),
                format!("got {index}, expected an index below {ports}, the number of the app's ports"),
            );
        }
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

    fn app_checks(&mut self, app: &App) {
        let ports = app.ports();
        self.count("/healthChecks", app.health_checks.len(), limits::HEALTH_CHECKS);
        for (index, check) in app.health_checks.iter().enumerate() {
            let at = format!("/healthChecks({index})");
            self.timing(
                &at,
                check.interval_seconds,
                check.timeout_seconds,
                check.delay_seconds,
                check.grace_period_seconds,
            );
            self.http_path(&at, check.path.as_deref());
            self.port_index(&at, check.port_index, ports.len());
            let has_command = check.command.as_ref().is_some_and(|command| !command.value.is_empty());
            self.require(
                has_command || check.protocol != HealthProtocol::Command,
                &format!("{at}/command"),
                "is required with the protocol COMMAND",
            );
            let ipv4 =
                check.ip_protocol.as_ref().is_none_or(|protocol| protocol.eq_ignore_ascii_case("IPv4"));
            self.require(ipv4, &format!("{at}/ipProtocol"), "only IPv4 checks are supported");
        }
        if let Some(check) = &app.check {
            self.timing("/check", check.interval_seconds, check.timeout_seconds, check.delay_seconds, 0);
            self.one_probe("/check", check.http.is_some(), check.tcp.is_some(), check.exec.as_ref());
            for (at, target) in [("/check/http", &check.http), ("/check/tcp", &check.tcp)] {
                let Some(PortCheck { port, port_index, path, .. }) = target else { continue };
                self.require(
                    port.is_none() || port_index.is_none(),
                    at,
                    "cannot have both port and portIndex",
                );
                self.range(&format!("{at}/port"), port.unwrap_or(1), 1, u16::MAX);
                self.port_index(at, *port_index, ports.len());
                self.http_path(at, path.as_deref());
            }
        }
        self.count("/readinessChecks", app.readiness_checks.len(), 1);
        if let Some(check) = app.readiness_checks.first() {
            let at = "/readinessChecks(0)";
            self.timing(at, check.interval_seconds, check.timeout_seconds, 0, 0);
            self.require(
                check.timeout_seconds < check.interval_seconds,
                &format!("{at}/timeoutSeconds"),
                "must be less than intervalSeconds",
            );
            self.http_path(at, Some(&check.path));
            let exists = ports.iter().any(|port| port.name == Some(&check.port_name));
            self.expect(
                exists,
                &format!("{at}/portName"),
                &check.port_name,
                "the name of one of the app's ports",
            );
            let codes = &check.http_status_codes_for_ready;
            let valid =
                (1..=64).contains(&codes.len()) && codes.iter().all(|code| (100..=999).contains(code));
            self.require(
                valid,
                &format!("{at}/httpStatusCodesForReady"),
                "must list 1 to 64 codes from 100 to 999",
            );
            if check.preserve_last_response {
                self.warnings.add(
                    format!("{}{at}/preserveLastResponse", self.prefix),
                    "has no effect: results have no response body",
                );
            }
        }
    }

    fn pod_container(&mut self, at: &str, pod: &Pod, container: &PodContainer) {
        // The task id is `SAFE_ID.instance-UUID.NAME.ATTEMPT`.
        let task_id = pod.id.safe().len() + ".instance-".len() + 36 + container.name.len() + 2 + 10;
        if task_id > limits::TASK_ID_BYTES {
            let message = format!(
                "with the pod's id, task ids would have {task_id} bytes; the limit is {}",
                limits::TASK_ID_BYTES
            );
            self.refuse(&format!("{at}/name"), message);
        }
        self.require(
            container.exec.is_some() || container.image.is_some(),
            &format!("{at}/exec"),
            "one of exec and image is required",
        );
        if let Some(exec) = &container.exec {
            self.command(&format!("{at}/exec/command"), &exec.command);
        }
        if let Some(image) = &container.image {
            self.image(
                &format!("{at}/image/id"),
                &image.id,
                &format!("{at}/image"),
                image.pull_config.as_ref(),
            );
        }
        self.resources(
            &format!("{at}/resources"),
            container.resources,
            &format!("{at}/resourceLimits"),
            container.resource_limits,
        );
        self.user(&format!("{at}/user"), container.user.as_deref());
        self.env(&format!("{at}/environment"), &container.environment);
        self.artifacts(&format!("{at}/artifacts"), &container.artifacts);
        self.linux(&format!("{at}/linuxInfo"), container.linux_info.as_ref());
        let private = container
            .linux_info
            .as_ref()
            .and_then(|info| info.ipc_info)
            .is_some_and(|ipc| ipc.mode == IpcMode::Private);
        let message =
            "a private IPC namespace inside a pod is not supported; set linuxInfo.ipcInfo on the pod";
        self.require(!private || pod.containers.len() == 1, &format!("{at}/linuxInfo/ipcInfo/mode"), message);
        if let Some(grace) = container.lifecycle.and_then(|lifecycle| lifecycle.kill_grace_period_seconds) {
            self.range(
                &format!("{at}/lifecycle/killGracePeriodSeconds"),
                grace,
                Decimal::ZERO,
                Decimal::whole(DAY),
            );
        }
        if pod.networks.iter().all(|network| network.mode != NetworkMode::Container) {
            for (index, endpoint) in container.endpoints.iter().enumerate() {
                self.require(
                    endpoint.network_names.is_empty(),
                    &format!("{at}/endpoints({index})/networkNames"),
                    NAMED_NETWORK,
                );
            }
        }
        for (index, endpoint) in container.endpoints.iter().enumerate() {
            let sctp = endpoint.protocol.iter().any(|name| name.eq_ignore_ascii_case("sctp"));
            self.require(!sctp, &format!("{at}/endpoints({index})/protocol"), "SCTP is not supported");
        }
        let mut targets = BTreeSet::new();
        self.count(&format!("{at}/volumeMounts"), container.volume_mounts.len(), limits::VOLUMES);
        for (index, mount) in container.volume_mounts.iter().enumerate().take(limits::VOLUMES) {
            let at = format!("{at}/volumeMounts({index})");
            let exists = pod.volumes.iter().any(|volume| volume.name == mount.name);
            self.expect(exists, &format!("{at}/name"), &mount.name, "the name of one of the pod's volumes");
            self.mount_point(&format!("{at}/mountPath"), &mount.mount_path, &mut targets);
        }
        if let Some(check) = &container.health_check {
            let at = format!("{at}/healthCheck");
            self.timing(
                &at,
                check.interval_seconds,
                check.timeout_seconds,
                check.delay_seconds,
                check.grace_period_seconds,
            );
            self.pod_probe(&at, container, [&check.http, &check.tcp], check.exec.as_ref());
        }
        if let Some(check) = &container.check {
            let at = format!("{at}/check");
            self.timing(&at, check.interval_seconds, check.timeout_seconds, check.delay_seconds, 0);
            self.pod_probe(&at, container, [&check.http, &check.tcp], check.exec.as_ref());
        }
    }

    fn pod_probe(
        &mut self,
        at: &str,
        container: &PodContainer,
        [http, tcp]: [&Option<EndpointCheck>; 2],
        exec: Option<&CommandCheck>,
    ) {
        self.one_probe(at, http.is_some(), tcp.is_some(), exec);
        for (key, target) in [("http", http), ("tcp", tcp)] {
            let Some(target) = target else { continue };
            let exists = container.endpoints.iter().any(|endpoint| endpoint.name == target.endpoint);
            self.expect(
                exists,
                &format!("{at}/{key}/endpoint"),
                &target.endpoint,
                "the name of one of the container's endpoints",
            );
            self.http_path(&format!("{at}/{key}"), target.path.as_deref());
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
